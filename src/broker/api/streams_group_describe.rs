//! StreamsGroupDescribe (key 89), versions 0 to 1: state, topology, members and tasks of streams groups.
//!
//!    1  the topology's description, and the assignor

use ottla_coordinator::group::GroupError;
use ottla_coordinator::group::streams::FEATURE;
use ottla_metadata::authorizer::Access;
use ottla_protocol::messages::streams_group_describe_request::StreamsGroupDescribeRequest as Request;
use ottla_protocol::messages::streams_group_describe_response::{
    DescribedGroup, StreamsGroupDescribeResponse as Response,
};
use ottla_security::acl::{Operation, ResourceType};

use crate::api::RequestContext;
use crate::api::group_request::{check_id, check_visible, silent};

pub async fn handle(ctx: RequestContext, request: Request, access: Access) -> Response {
    let groups = request.group_ids.iter().map(|id| {
        describe(&ctx, id, &request, &access).unwrap_or_else(|error| {
            let (error_code, error_message) = error.fields();
            DescribedGroup { error_code, error_message, group_id: id.clone(), ..Default::default() }
        })
    });
    Response { groups: groups.collect(), ..Response::default() }
}

fn describe(
    ctx: &RequestContext,
    id: &str,
    request: &Request,
    access: &Access,
) -> Result<DescribedGroup, GroupError> {
    ctx.require_feature(FEATURE)?;
    access.check_group(Operation::Describe, id).and(check_id(id)).map_err(silent)?;
    let (broker, image) = (&ctx.broker, ctx.broker.image());
    let mut group = broker.groups().read(broker.partition_of_group(id), |it, _| {
        it.describe_streams(id, request.include_topology_description, &image)
    })??;
    for it in group.topology.iter().flat_map(|it| it.subtopologies.iter().flatten()) {
        let internal = it.repartition_source_topics.iter().chain(&it.state_changelog_topics);
        let named = it.source_topics.iter().chain(&it.repartition_sink_topics);
        check_visible(named.chain(internal.map(|it| &it.name)), access)?;
    }
    if request.include_authorized_operations {
        group.authorized_operations = access.authorized_operations(ResourceType::Group, id);
    }
    Ok(group)
}
