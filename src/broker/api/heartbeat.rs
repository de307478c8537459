//! Heartbeat (key 12), versions 0 to 4: a member of a classic group shows that it is alive, and learns
//! whether the group rebalances.
//!
//!    3  static members

use ottla_coordinator::driver::CoordinatorError;
use ottla_metadata::authorizer::Access;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::heartbeat_request::HeartbeatRequest;
use ottla_protocol::messages::heartbeat_response::HeartbeatResponse;
use ottla_security::acl::Operation;

use crate::api::RequestContext;
use crate::api::error::versions;

pub async fn handle(
    ctx: RequestContext,
    request: HeartbeatRequest,
    access: Access,
) -> HeartbeatResponse {
    if let Err(code) = access.check_group(Operation::Read, &request.group_id) {
        return HeartbeatResponse { error_code: code.code(), ..HeartbeatResponse::default() };
    }
    ctx.client.record.on_group(&request.group_id);
    let partition = ctx.broker.partition_of_group(&request.group_id);
    let heartbeat =
        ctx.broker.groups().notify(partition, |groups, ctx| groups.on_heartbeat(&request, ctx));
    let error = match heartbeat {
        _ if request.group_id.is_empty() => ErrorCode::InvalidGroupId,
        Ok(known) => known.err().unwrap_or(ErrorCode::None),
        // The member's session begins when the group is loaded.
        Err(CoordinatorError::Loading) => ErrorCode::None,
        Err(unavailable) => unavailable.to_code(),
    };
    let error = versions::for_version(ApiKey::Heartbeat, ctx.version, error);
    HeartbeatResponse { error_code: error.code(), ..HeartbeatResponse::default() }
}
