//! ListGroups (key 16), versions 0 to 5: the groups that this broker coordinates.
//!
//!    4  the client may filter by state
//!    5  the client may filter by type

use crate::api::RequestContext;
use crate::coordinator::driver::CoordinatorError;
use crate::metadata::authorizer::Access;
use crate::protocol::error::ErrorCode;
use crate::protocol::messages::list_groups_request::ListGroupsRequest;
use crate::protocol::messages::list_groups_response::ListGroupsResponse;
use crate::security::acl::{Operation, ResourceType};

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
