//! FindCoordinator (key 10), versions 0 to 6: which broker keeps a group, or a transactional id.
//!
//!    1  also for transactional ids
//!    4  several at once
//!    6  also for share partitions, which only brokers ask for
//!
//! The first request creates the internal topic of its kind.

use ottla_coordinator::runtime::partition_of;
use ottla_coordinator::share::{self, ShareKey};
use ottla_coordinator::{group, transaction};
use ottla_metadata::authorizer::{Access, refusal_message};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::find_coordinator_request::FindCoordinatorRequest;
use ottla_protocol::messages::find_coordinator_response::{Coordinator, FindCoordinatorResponse};
use ottla_protocol::wire::Text;
use ottla_security::acl::Operation;

use crate::api::RequestContext;

const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;
const SHARE: i8 = 2;
const SEVERAL_SINCE: i16 = 4;
const SHARE_SINCE: i16 = 6;

pub async fn handle(
    ctx: RequestContext,
    request: FindCoordinatorRequest,
    access: Access,
) -> FindCoordinatorResponse {
    let answer = |key: &Text| {
        let found = find(&ctx, &access, request.key_type, key);
        let error = found.as_ref().err().copied().unwrap_or(ErrorCode::None);
        let (node_id, host, port) = found.unwrap_or((-1, Text::default(), -1));
        Coordinator {
            key: key.clone(),
            node_id,
            host,
            port,
            error_code: error.code(),
            // Only an unknown key type gets an error message.
            error_message: Some(Text::from(if request.key_type > SHARE {
                "no such kind"
            } else {
                ""
            })),
        }
    };
    if ctx.version >= SEVERAL_SINCE {
        let coordinators = request.coordinator_keys.iter().map(answer).collect();
        return FindCoordinatorResponse { coordinators, ..FindCoordinatorResponse::default() };
    }
    let Coordinator { node_id, host, port, error_code, .. } = answer(&request.key);
    let name = ErrorCode::from_code(error_code)
        .map_or("", |code| refusal_message(code).unwrap_or(code.name()));
    FindCoordinatorResponse {
        error_code,
        error_message: Some(Text::from(name)),
        node_id,
        host,
        port,
        ..FindCoordinatorResponse::default()
    }
}

fn find(
    ctx: &RequestContext,
    access: &Access,
    kind: i8,
    key: &str,
) -> Result<(i32, Text, i32), ErrorCode> {
    let topic_name = match kind {
        GROUP => access.check_group(Operation::Describe, key).map(|()| group::TOPIC)?,
        TRANSACTION => {
            access.check_transaction(Operation::Describe, key).map(|()| transaction::TOPIC)?
        }
        SHARE if ctx.version >= SHARE_SINCE => {
            access.check_cluster(Operation::ClusterAction)?;
            ShareKey::parse(key).map(|_| share::TOPIC).ok_or(ErrorCode::InvalidRequest)?
        }
        _ => return Err(ErrorCode::InvalidRequest),
    };
    let image = ctx.broker.image();
    let Some(topic) = image.topic(topic_name) else {
        ctx.broker.create_missing_topics([topic_name].into_iter());
        return Err(ErrorCode::CoordinatorNotAvailable);
    };
    let partition = topic.partition(partition_of(key, topic.partition_count()));
    let leader = partition.and_then(|partition| partition.leader);
    let endpoint = ctx.alive_brokers(&image).find(|(broker, _)| Some(broker.id) == leader);
    let (broker, endpoint) = endpoint.ok_or(ErrorCode::CoordinatorNotAvailable)?;
    Ok((broker.id.0, Text::new(&endpoint.host), i32::from(endpoint.port)))
}
