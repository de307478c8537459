//! ShareGroupHeartbeat (key 76), version 1: a member of a share group joins, names its topics, and learns
//! which partitions it is to read (KIP-932).

use ottla_coordinator::group::GroupError;
use ottla_coordinator::group::share::heartbeat::check;
use ottla_coordinator::share::FEATURE;
use ottla_metadata::authorizer::Access;
use ottla_protocol::messages::share_group_heartbeat_request::ShareGroupHeartbeatRequest as Request;
use ottla_protocol::messages::share_group_heartbeat_response::ShareGroupHeartbeatResponse as Response;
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
    for topic in request.subscribed_topic_names.iter().flatten() {
        access.check_topic(Operation::Describe, topic).map_err(silent)?;
    }
    check(request)?;
    let (broker, image, client) = (&ctx.broker, ctx.broker.image(), ctx.heartbeat_client());
    let partition = broker.partition_of_group(&request.group_id);
    broker
        .groups()
        .decide(partition, |it, ctx| it.on_share_heartbeat(request, &client, &image, ctx))
        .await?
}
