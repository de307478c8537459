//! SyncGroup (key 14), versions 0 to 5: a member of a classic group fetches its assignment. The leader of
//! the group sends the assignments of all members.
//!
//!    3  static members
//!    5  request and response have the protocol type and name
//!
//! The response is sent when the leader has sent the assignments.

use ottla_coordinator::group::GroupResponse;
use ottla_metadata::authorizer::Access;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::sync_group_request::SyncGroupRequest;
use ottla_protocol::messages::sync_group_response::SyncGroupResponse;
use ottla_security::acl::Operation;

use crate::api::RequestContext;
use crate::api::error::versions;

const PROTOCOL_SINCE: i16 = 5;

pub async fn handle(
    ctx: RequestContext,
    request: SyncGroupRequest,
    access: Access,
) -> SyncGroupResponse {
    let RequestContext { broker, version, .. } = ctx;
    let allowed = access.check_group(Operation::Read, &request.group_id);
    let submitted = allowed.and_then(|()| check(&request, version)).and_then(|()| {
        let partition = broker.partition_of_group(&request.group_id);
        let submitted = broker.groups().submit(partition, |groups, waiting, ctx| {
            groups.on_sync(&request, waiting, ctx);
        });
        submitted.map_err(|unavailable| unavailable.to_code())
    });
    drop(request);
    let response = match submitted {
        Ok(submitted) => broker.groups().response(submitted).await.map_err(|e| e.to_code()),
        Err(error) => Err(error),
    };
    let mut response = match response {
        Ok(GroupResponse::Sync(response)) => response,
        Ok(GroupResponse::Join(_)) => unreachable!("a sync is answered as one"),
        Err(error) => {
            SyncGroupResponse { error_code: error.code(), ..SyncGroupResponse::default() }
        }
    };
    versions::translate(ApiKey::SyncGroup, version, &mut response.error_code);
    response
}

fn check(request: &SyncGroupRequest, version: i16) -> Result<(), ErrorCode> {
    let names_protocol = request.protocol_type.is_some() && request.protocol_name.is_some();
    if version >= PROTOCOL_SINCE && !names_protocol {
        Err(ErrorCode::InconsistentGroupProtocol)
    } else if request.group_id.is_empty() {
        Err(ErrorCode::InvalidGroupId)
    } else {
        Ok(())
    }
}
