//! DescribeGroups (key 15), versions 0 to 6: state and members of classic groups.
//!
//!    3  the operations that the client may use on the groups
//!    4  static members
//!    6  a group that is not there is an error

use ottla_metadata::authorizer::Access;
use ottla_protocol::messages::describe_groups_request::DescribeGroupsRequest;
use ottla_protocol::messages::describe_groups_response::{DescribeGroupsResponse, DescribedGroup};
use ottla_security::acl::{Operation, ResourceType};

use crate::api::RequestContext;

pub async fn handle(
    ctx: RequestContext,
    request: DescribeGroupsRequest,
    access: Access,
) -> DescribeGroupsResponse {
    let mut groups = Vec::new();
    for id in &request.groups {
        if let Err(code) = access.check_group(Operation::Describe, id) {
            let (group_id, error_code) = (id.clone(), code.code());
            groups.push(DescribedGroup { group_id, error_code, ..DescribedGroup::default() });
            continue;
        }
        let partition = ctx.broker.partition_of_group(id);
        let coordinator = ctx.broker.groups();
        let described = coordinator.read(partition, |groups, _| groups.describe(id, ctx.version));
        let mut group = described.unwrap_or_else(|unavailable| DescribedGroup {
            group_id: id.clone(),
            error_code: unavailable.to_code().code(),
            ..DescribedGroup::default()
        });
        if request.include_authorized_operations && group.error_code == 0 {
            group.authorized_operations = access.authorized_operations(ResourceType::Group, id);
        }
        groups.push(group);
    }
    DescribeGroupsResponse { groups, ..DescribeGroupsResponse::default() }
}
