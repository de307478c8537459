//! StreamsGroupTopologyDescriptionUpdate (key 93), version 0: a member that was asked for it describes the
//! processors of its topology (KIP-1331).

use crate::api::RequestContext;
use crate::coordinator::group::GroupError;
use crate::coordinator::group::streams::FEATURE;
use crate::coordinator::group::streams::description::Description;
use crate::metadata::authorizer::Access;
use crate::protocol::messages::streams_group_topology_description_update_request::StreamsGroupTopologyDescriptionUpdateRequest as Request;
use crate::protocol::messages::streams_group_topology_description_update_response::StreamsGroupTopologyDescriptionUpdateResponse as Response;
use crate::security::acl::Operation;

pub async fn handle(ctx: RequestContext, request: Request, access: Access) -> Response {
    update(&ctx, &request, &access).await.unwrap_or_else(|error| {
        let (error_code, error_message) = error.fields();
        Response { error_code, error_message, ..Response::default() }
    })
}

async fn update(
    ctx: &RequestContext,
    request: &Request,
    access: &Access,
) -> Result<Response, GroupError> {
    ctx.require_feature(FEATURE)?;
    access.check_group(Operation::Read, &request.group_id)?;
    let (broker, description) = (&ctx.broker, Description::from_request(request)?);
    let partition = broker.partition_of_group(&request.group_id);
    let decided = broker
        .groups()
        .decide(partition, |it, ctx| it.on_topology_description(request, description, ctx));
    decided.await?.map(|()| Response::default())
}
