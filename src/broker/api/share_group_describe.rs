//! ShareGroupDescribe (key 77), version 1: state, members and assignments of share groups.

use ottla_coordinator::group::GroupError;
use ottla_coordinator::share::FEATURE;
use ottla_metadata::authorizer::Access;
use ottla_protocol::messages::share_group_describe_request::ShareGroupDescribeRequest as Request;
use ottla_protocol::messages::share_group_describe_response::{
    DescribedGroup, ShareGroupDescribeResponse as Response,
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
    let mut group = broker
        .groups()
        .read(broker.partition_of_group(id), |it, _| it.describe_share(id, &image))??;
    let topics = group.members.iter().flat_map(|it| &it.assignment.topic_partitions);
    check_visible(topics.map(|it| &it.topic_name), access)?;
    if request.include_authorized_operations {
        group.authorized_operations = access.authorized_operations(ResourceType::Group, id);
    }
    Ok(group)
}
