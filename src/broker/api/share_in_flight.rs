//! The locked and the delayed records of a share group on this broker, for `ottla queue`.
//!
//! Kafka has no request for them, so this one comes in an Envelope (`protocol/queue`). It acts in nobody else's name:
//! its sender needs what DescribeShareGroupOffsets needs.

use bytes::Bytes;

use crate::api::private_table::PrivateCall;
use crate::api::{RequestContext, Stage};
use crate::protocol::api::ApiKey;
use crate::protocol::error::ErrorCode;
use crate::protocol::wire::Text;
use crate::security::acl::Operation;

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
    Ok(serde_json::to_vec(&all).expect("it has only names and numbers").into())
}
