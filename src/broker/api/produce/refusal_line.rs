//! Logs a batch that is refused for good. Many producers do not look at the result, so the log may be
//! the only place that shows why records are missing.

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::TopicIdPartition;
use ottla_base::types::client_key::ClientKey;
use ottla_protocol::error::ErrorCode;
use tracing::info;

use crate::api::RequestContext;
use crate::api::error::ProduceFailure;

pub(super) fn write(
    ctx: &RequestContext,
    (topic_id, index): TopicIdPartition,
    bytes: u32,
    failure: &ProduceFailure,
) {
    // A retry overcomes the other errors, such as a change of the leader.
    let code = failure.code;
    if code.is_retriable() && code != ErrorCode::CorruptMessage {
        return;
    }

    let peer = ctx.client.peer;
    let client_id = ctx.client_id.as_deref().unwrap_or_default();
    let client = ClientKey::new(&peer.ip().to_string(), client_id);
    let now = ctx.broker.env().clock().now();
    let due = ctx.broker.refusal_lines.lock().check((code.code(), topic_id, client), now);
    let Some(again) = due else { return };

    let image = ctx.broker.image();
    let Some(topic) = image.topic_by_id(topic_id) else { return };
    let principal = Some(ctx.client.principal()).filter(|principal| !principal.is_anonymous());
    info!(
        partition = %format_args!("{}-{index}", topic.name),
        client_id = format!("{client_id:.255}"),
        %peer,
        principal = principal.map(ToString::to_string),
        bytes,
        error = %code,
        why = failure.message.as_deref(),
        again,
        "records refused"
    );
}
