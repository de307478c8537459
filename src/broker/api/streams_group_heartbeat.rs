//! StreamsGroupHeartbeat (key 88), versions 0 to 1: a member of a streams group joins with its topology, says
//! which tasks it has, and learns which it is to have (KIP-1071).
//!
//!    1  the broker may ask for the topology's description, and reports missing client tags

use ottla_base::env::Env;
use ottla_controller::mutation_quota::OverQuota;
use ottla_controller::request::Requester;
use ottla_controller::topics::check_name;
use ottla_coordinator::group::GroupError;
use ottla_coordinator::group::streams::FEATURE;
use ottla_coordinator::group::streams::heartbeat::Heartbeat;
use ottla_coordinator::group::streams::topology::Topology;
use ottla_metadata::authorizer::Access;
use ottla_metadata::topic::Topic;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::create_topics_request::{CreatableTopic, CreateTopicsRequest};
use ottla_protocol::messages::streams_group_heartbeat_request::StreamsGroupHeartbeatRequest as Request;
use ottla_protocol::messages::streams_group_heartbeat_response::StreamsGroupHeartbeatResponse as Response;
use ottla_protocol::wire::Text;
use ottla_security::acl::Operation;

use crate::api::RequestContext;
use crate::api::group_request::silent;

pub async fn handle(ctx: RequestContext, request: Request, access: Access) -> Response {
    heartbeat(&ctx, &request, &access).await.unwrap_or_else(|error| {
        let (error_code, error_message) = error.fields();
        Response { error_code, error_message, ..Response::default() }
    })
}

async fn heartbeat(
    ctx: &RequestContext,
    request: &Request,
    access: &Access,
) -> Result<Response, GroupError> {
    ctx.require_feature(FEATURE)?;
    access.check_group(Operation::Read, &request.group_id)?;
    ctx.client.record.on_group(&request.group_id);
    let topology = request.topology.as_ref().map(Topology::from_request);
    topology.as_ref().map_or(Ok(()), |it| check_topics(it, access))?;
    let (broker, image, client) = (&ctx.broker, ctx.broker.image(), ctx.heartbeat_client());
    let settings = broker.settings();
    let tags = &settings.config.group_streams_rack_aware_assignment_tags;
    let heartbeat = Heartbeat::new(request, topology, &client, tags)?;
    let partition = broker.partition_of_group(&request.group_id);
    let decided = broker
        .groups()
        .decide(partition, |it, ctx| it.on_streams_heartbeat(&heartbeat, &image, ctx));
    let response = decided.await??;
    if response.status.as_ref().is_some_and(|statuses| !statuses.is_empty()) {
        create_internal_topics(ctx, request.group_id.detach(), partition);
    }
    Ok(response)
}

fn check_topics(topology: &Topology, access: &Access) -> Result<(), GroupError> {
    let topics = topology.topics();
    if let Some(name) = topics.iter().find(|it| Topic::is_internal(it) || check_name(it).is_err()) {
        let message = format!("A topology cannot use the topic name {name}.");
        return Err(GroupError::new(ErrorCode::StreamsInvalidTopology, &message));
    }
    topics.iter().try_for_each(|it| access.check_topic(Operation::Describe, it)).map_err(silent)
}

/// With the rights and the quota of the client. It does not wait: a later heartbeat tells the result.
fn create_internal_topics(ctx: &RequestContext, group_id: Text, partition: Option<i32>) {
    let taken =
        ctx.broker.groups().begin(partition, |it, ctx| it.take_internal_topics(&group_id, ctx));
    let Some((topics, decision)) = taken.ok().filter(|(topics, _)| !topics.is_empty()) else {
        return;
    };
    let requester =
        Requester { caller: ctx.caller(), required: None, over_quota: OverQuota::Refuse };
    let broker = ctx.broker.clone();
    ctx.broker.env().spawn("create-internal-topics", async move {
        let request =
            CreateTopicsRequest { topics: first_batch(topics), ..CreateTopicsRequest::default() };
        let mut failures = Vec::new();
        for topic in broker.controller().handle_for(Some(requester), request).await.topics {
            let code =
                ErrorCode::from_code(topic.error_code).unwrap_or(ErrorCode::UnknownServerError);
            if !matches!(code, ErrorCode::None | ErrorCode::TopicAlreadyExists) {
                let why = topic.error_message.as_deref().unwrap_or(code.name());
                failures.push(format!("{} ({why})", topic.name));
            }
        }
        // The next coordinator of the group makes its own attempt.
        let _ = broker.groups().begin_after(&decision, |it, ctx| {
            it.on_internal_topics_created(&group_id, &failures, ctx)
        });
    });
}

/// The controller refuses a request with too many records as a whole. Later heartbeats create the rest.
fn first_batch(mut topics: Vec<CreatableTopic>) -> Vec<CreatableTopic> {
    const RECORDS_MAX: usize = 5000;
    let mut records = 0;
    let fitting = topics.iter().take_while(|topic| {
        records += 1 + topic.num_partitions as usize + topic.configs.len();
        records <= RECORDS_MAX
    });
    topics.truncate(fitting.count().max(1));
    topics
}
