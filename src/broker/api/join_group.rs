//! JoinGroup (key 11), versions 0 to 9: a member of a classic group joins the next generation.
//!
//!    1  a timeout for rebalances of its own
//!    4  a new member gets its id first, and joins with it
//!    5  static members
//!    7  the response has the protocol type, and its protocol name may be null
//!    9  the response tells a returning leader that it need not assign
//!
//! The response is sent when all members have joined.

use ottla_base::env::Env;
use ottla_base::types::Uuid;
use ottla_coordinator::group::join::Joiner;
use ottla_coordinator::group::{GroupConfig, GroupResponse};
use ottla_metadata::authorizer::Access;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::join_group_request::JoinGroupRequest;
use ottla_protocol::messages::join_group_response::JoinGroupResponse;
use ottla_protocol::wire::Text;
use ottla_security::acl::Operation;

use crate::api::RequestContext;
use crate::api::error::versions;

const NULL_PROTOCOL_SINCE: i16 = 7;

pub async fn handle(
    ctx: RequestContext,
    request: JoinGroupRequest,
    access: Access,
) -> JoinGroupResponse {
    let RequestContext { broker, client, version, client_id, .. } = ctx;
    let allowed = access.check_group(Operation::Read, &request.group_id);
    let member_id = if allowed.is_ok() { request.member_id.detach() } else { Text::default() };
    let checked = allowed.and_then(|()| check(broker.groups().options().machine, &request));
    let submitted = checked.and_then(|()| {
        let joiner = |request| Joiner {
            request,
            version,
            client_id: client_id.unwrap_or_default(),
            // Java writes an address without a host name like this.
            client_host: Text::from(format!("/{}", client.peer.ip())),
            unique: Uuid::random(|| broker.env().random_u64()),
        };
        client.record.on_group(&request.group_id);
        let partition = broker.partition_of_group(&request.group_id);
        let submitted = broker.groups().submit(partition, |groups, waiting, ctx| {
            groups.on_join(&request, &joiner(waiting), ctx);
        });
        submitted.map_err(|unavailable| unavailable.to_code())
    });
    // The response may take minutes, and the request would keep its whole frame in memory.
    drop(request);
    let response = match submitted {
        Ok(submitted) => broker.groups().response(submitted).await.map_err(|e| e.to_code()),
        Err(error) => Err(error),
    };
    let mut response = match response {
        Ok(GroupResponse::Join(response)) => response,
        Ok(GroupResponse::Sync(_)) => unreachable!("a join is answered as one"),
        Err(error) => {
            let error_code = error.code();
            JoinGroupResponse { error_code, member_id, ..JoinGroupResponse::default() }
        }
    };
    versions::translate(ApiKey::JoinGroup, version, &mut response.error_code);
    let protocol = response.protocol_name.take().filter(|name| !name.is_empty());
    response.protocol_name = match version {
        ..NULL_PROTOCOL_SINCE => Some(protocol.unwrap_or_default()),
        _ => protocol,
    };
    response
}

fn check(config: GroupConfig, request: &JoinGroupRequest) -> Result<(), ErrorCode> {
    let allowed = config.session_timeout_min_ms..=config.session_timeout_max_ms;
    if request.group_id.is_empty() {
        Err(ErrorCode::InvalidGroupId)
    } else if !allowed.contains(&request.session_timeout_ms) {
        Err(ErrorCode::InvalidSessionTimeout)
    } else {
        Ok(())
    }
}
