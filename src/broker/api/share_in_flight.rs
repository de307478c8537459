//! The locked and the delayed records of a share group on this broker, for `ottla queue`.
//!
//! Kafka has no request for them, so this one comes in an Envelope (`protocol/queue`). It acts in nobody else's name:
//! its sender needs what DescribeShareGroupOffsets needs.

use crate::api::{ReceivedRequest, RequestContext, Stage};
use crate::protocol::api::ApiKey;
use crate::protocol::frame::RequestFrame;
use crate::protocol::messages::envelope_request::EnvelopeRequest;
use crate::protocol::messages::envelope_response::EnvelopeResponse;
use crate::protocol::queue::IN_FLIGHT_MARK;
use crate::protocol::wire::Text;
use crate::security::acl::Operation;

/// `None` if the Envelope is another request.
pub(super) fn group_of(frame: &RequestFrame) -> Option<Text> {
    if frame.version != 0 {
        return None;
    }

    let envelope: EnvelopeRequest = frame.clone().body().ok()?;
    let name = envelope.request_data.strip_prefix(IN_FLIGHT_MARK)?;
    str::from_utf8(name).ok().filter(|name| name.len() <= i16::MAX as usize).map(Text::new)
}

pub(super) fn handle(request: ReceivedRequest, group: Text) -> Stage {
    let serve = move |ctx, _: EnvelopeRequest| std::future::ready(respond(&ctx, &group));
    Stage::Submitted(Box::pin(request.serve(serve)))
}

fn respond(ctx: &RequestContext, group: &Text) -> EnvelopeResponse {
    let access = ctx.access(ApiKey::DescribeShareGroupOffsets);
    if let Err(code) = access.check_group(Operation::Describe, group) {
        return EnvelopeResponse { response_data: None, error_code: code.code() };
    }

    let mut all = ctx.broker.share_partitions().in_flight(group, &ctx.broker.image());
    all.retain(|partition| access.allows_topic(Operation::Describe, &partition.topic));
    let json = serde_json::to_vec(&all).expect("it has only names and numbers");
    EnvelopeResponse { response_data: Some(json.into()), error_code: 0 }
}
