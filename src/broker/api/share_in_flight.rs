//! The locked and the delayed records of a share group on this broker, for `ottla queue`.
//!
//! Kafka has no request for them, so this one comes in an Envelope (`protocol/queue`). It acts in nobody else's name:
//! its sender needs what DescribeShareGroupOffsets needs.
//!
//! The group's coordinator adds an entry without a topic if the group has topics that the sender
//! may not describe. Earlier releases pass over that entry.

use bytes::Bytes;
use ottla_metadata::authorizer::Access;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::queue::InFlight;
use ottla_protocol::wire::Text;
use ottla_security::acl::Operation;

use crate::api::private_table::PrivateCall;
use crate::api::{RequestContext, Stage};

/// The API that the audit log names for this call.
pub(super) const AUDITED_AS: ApiKey = ApiKey::DescribeShareGroupOffsets;

/// The body of a call is the name of a group.
pub(super) fn group_of(body: &[u8]) -> Result<&str, ErrorCode> {
    let name = str::from_utf8(body).ok().filter(|name| name.len() <= i16::MAX as usize);
    name.ok_or(ErrorCode::InvalidRequest)
}

pub(super) fn handle(call: PrivateCall) -> Stage {
    Stage::Submitted(Box::pin(async move { call.respond(serve(&call.ctx, &call.body)) }))
}

fn serve(ctx: &RequestContext, body: &[u8]) -> Result<Bytes, ErrorCode> {
    let group = Text::new(group_of(body)?);
    let access = ctx.access(AUDITED_AS);

    let mut all = ctx.broker.share_partitions().in_flight(&group, &ctx.broker.image());
    all.retain(|partition| access.allows_topic(Operation::Describe, &partition.topic));
    if has_hidden_topic(ctx, &group, &access) {
        all.push(InFlight::default());
    }
    Ok(serde_json::to_vec(&all).expect("it has only names and numbers").into())
}

/// Only the coordinator knows all topics of the group, so any other broker finds none.
fn has_hidden_topic(ctx: &RequestContext, group: &str, access: &Access) -> bool {
    let shard = ctx.broker.partition_of_group(group);
    let partitions = ctx.broker.groups().read(shard, |groups, _| groups.share_partitions(group));

    let image = ctx.broker.image();
    let mut topics = partitions.into_iter().flatten().filter_map(|(id, _)| image.topic_by_id(id));
    topics.any(|topic| !access.allows_topic(Operation::Describe, &topic.name))
}
