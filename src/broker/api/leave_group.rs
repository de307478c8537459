//! LeaveGroup (key 13), versions 0 to 5: members leave a classic group, or are taken from it.
//!
//!    3  several at once, static ones by their instance

use ottla_metadata::authorizer::Access;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::leave_group_request::{LeaveGroupRequest, MemberIdentity};
use ottla_protocol::messages::leave_group_response::LeaveGroupResponse;
use ottla_security::acl::Operation;

use crate::api::RequestContext;

const SEVERAL_SINCE: i16 = 3;

pub async fn handle(
    ctx: RequestContext,
    request: LeaveGroupRequest,
    access: Access,
) -> LeaveGroupResponse {
    let LeaveGroupRequest { group_id, member_id, mut members } = request;
    if ctx.version < SEVERAL_SINCE {
        members = vec![MemberIdentity { member_id, ..MemberIdentity::default() }];
    }
    if let Err(code) = access.check_group(Operation::Read, &group_id) {
        return failed(code);
    }
    if group_id.is_empty() {
        return failed(ErrorCode::InvalidGroupId);
    }
    let partition = ctx.broker.partition_of_group(&group_id);
    let members = ctx
        .broker
        .groups()
        .decide(partition, |groups, ctx| groups.on_leave(&group_id, &members, ctx));
    match members.await {
        Err(unavailable) => failed(unavailable.to_code()),
        Ok(members) if ctx.version < SEVERAL_SINCE => LeaveGroupResponse {
            error_code: members.first().map_or(0, |member| member.error_code),
            ..LeaveGroupResponse::default()
        },
        Ok(members) => LeaveGroupResponse { members, ..LeaveGroupResponse::default() },
    }
}

fn failed(error: ErrorCode) -> LeaveGroupResponse {
    LeaveGroupResponse { error_code: error.code(), ..LeaveGroupResponse::default() }
}
