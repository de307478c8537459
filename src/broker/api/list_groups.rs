//! ListGroups (key 16), versions 0 to 5: the groups that this broker coordinates.
//!
//!    4  the client may filter by state
//!    5  the client may filter by type

use ottla_coordinator::driver::CoordinatorError;
use ottla_metadata::authorizer::Access;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::list_groups_request::ListGroupsRequest;
use ottla_protocol::messages::list_groups_response::ListGroupsResponse;
use ottla_security::acl::{Operation, ResourceType};

use crate::api::RequestContext;

pub async fn handle(
    ctx: RequestContext,
    request: ListGroupsRequest,
    access: Access,
) -> ListGroupsResponse {
    let coordinator = ctx.broker.groups();
    if coordinator.has_blocked_shard() {
        let error_code = ErrorCode::CoordinatorLoadInProgress.code();
        return ListGroupsResponse { error_code, ..ListGroupsResponse::default() };
    }
    let mut response = ListGroupsResponse::default();
    for partition in coordinator.led().into_keys() {
        let listed = coordinator.read(Some(partition), |groups, _| {
            groups.list(&request.states_filter, &request.types_filter)
        });
        match listed {
            Ok(listed) => response.groups.extend(listed),
            // Another broker coordinates these groups now.
            Err(CoordinatorError::NotCoordinator) => {}
            Err(unavailable) => {
                let error_code = unavailable.to_code().code();
                return ListGroupsResponse { error_code, ..ListGroupsResponse::default() };
            }
        }
    }
    if !access.allows_cluster(Operation::Describe) {
        response
            .groups
            .retain(|it| access.allows(Operation::Describe, ResourceType::Group, &it.group_id));
    }
    response
}
