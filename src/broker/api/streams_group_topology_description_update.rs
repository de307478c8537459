//! StreamsGroupTopologyDescriptionUpdate (key 93), version 0: a member that was asked for it describes the
//! processors of its topology (KIP-1331).

use ottla_coordinator::group::GroupError;
use ottla_coordinator::group::streams::FEATURE;
use ottla_coordinator::group::streams::description::Description;
use ottla_metadata::authorizer::Access;
use ottla_protocol::messages::streams_group_topology_description_update_request::StreamsGroupTopologyDescriptionUpdateRequest as Request;
use ottla_protocol::messages::streams_group_topology_description_update_response::StreamsGroupTopologyDescriptionUpdateResponse as Response;
use ottla_security::acl::Operation;

use crate::api::RequestContext;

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
