//! ConsumerGroupHeartbeat (key 68), versions 0 to 1: a member of a consumer group joins, says what it wants
//! and what it has, and learns what it is to have (KIP-848).
//!
//!    1  topics by a regular expression; a client makes its member id itself

use ottla_base::env::Env;
use ottla_base::types::Uuid;
use ottla_coordinator::group::GroupError;
use ottla_coordinator::group::consumer::heartbeat::check;
use ottla_metadata::authorizer::{Access, refusal_message};
use ottla_metadata::image::MetadataImage;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::consumer_group_heartbeat_request::ConsumerGroupHeartbeatRequest;
use ottla_protocol::messages::consumer_group_heartbeat_response::ConsumerGroupHeartbeatResponse;
use ottla_protocol::wire::Text;
use ottla_security::acl::Operation;

use crate::api::RequestContext;

/// Groups of the newer protocol are there from level 1 on.
const FEATURE: &str = "group.version";

pub async fn handle(
    ctx: RequestContext,
    request: ConsumerGroupHeartbeatRequest,
    access: Access,
) -> ConsumerGroupHeartbeatResponse {
    let mut topics = request.subscribed_topic_names.iter().flatten();
    let allowed = access.check_group(Operation::Read, &request.group_id);
    if let Err(code) =
        allowed.and_then(|()| topics.try_for_each(|it| access.check_topic(Operation::Describe, it)))
    {
        let (error_code, error_message) = (code.code(), refusal_message(code).map(Text::from));
        return ConsumerGroupHeartbeatResponse { error_code, error_message, ..Default::default() };
    }
    ctx.client.record.on_group(&request.group_id);
    heartbeat(&ctx, &request, access).await.unwrap_or_else(|error| ConsumerGroupHeartbeatResponse {
        error_code: error.code.code(),
        error_message: Some(Text::from(error.message)),
        ..ConsumerGroupHeartbeatResponse::default()
    })
}

async fn heartbeat(
    ctx: &RequestContext,
    request: &ConsumerGroupHeartbeatRequest,
    access: Access,
) -> Result<ConsumerGroupHeartbeatResponse, GroupError> {
    let (broker, image) = (&ctx.broker, ctx.broker.image());
    check_feature(&image)?;
    check(request, ctx.version, &broker.groups().options().machine.consumer)?;
    let mut client = ctx.heartbeat_client();
    if request.member_id.is_empty() {
        client.new_member_id = Text::from(Uuid::random(|| broker.env().random_u64()).to_string());
    }
    let partition = broker.partition_of_group(&request.group_id);
    let decided = broker.groups().decide(partition, |groups, ctx| {
        let response = groups.on_consumer_heartbeat(request, &client, &image, ctx)?;
        if let Some(member) =
            response.member_id.as_ref().filter(|_| broker.authorizer().is_enabled())
        {
            groups.on_subscriber((request.group_id.as_str(), member.as_str()), access, ctx);
        }
        Ok(response)
    });
    decided.await?
}

pub fn check_feature(image: &MetadataImage) -> Result<(), GroupError> {
    match image.feature(FEATURE) {
        0 => {
            let what = "The cluster does not support the new consumer group protocol.";
            Err(GroupError::new(ErrorCode::UnsupportedVersion, what))
        }
        _ => Ok(()),
    }
}
