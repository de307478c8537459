//! The APIs of the share coordinator, which only brokers call: InitializeShareGroupState (key 83),
//! ReadShareGroupState (84), WriteShareGroupState (85), DeleteShareGroupState (86) and
//! ReadShareGroupStateSummary (87).
//!
//! Version 1 of a write and of a summary has the number of complete records, for the lag (KIP-1226).

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages as m;

use crate::api::RequestContext;
use crate::api::refusals::Refusable;
use crate::coordination::share_state::calls::{
    Delete, Read, ResponseOf, StateCall, Summarize, Write,
};
use crate::coordination::share_state::{Initialize, decide_here};

macro_rules! handlers {
    ($($handler:ident: $call:ty, $request:ty;)+) => {$(
        pub async fn $handler(ctx: RequestContext, request: $request) -> ResponseOf<$call> {
            // As in Kafka, a request with an empty part gets an empty response.
            let has_empty_part = request.group_id.is_empty()
                || request.topics.iter().any(|topic| topic.partitions.is_empty());
            let items = if has_empty_part { Vec::new() } else { <$call>::items(&request) };
            let results = decide_here(ctx.broker.coordinators(), items.iter().collect()).await;
            <$call>::response(&Vec::from_iter(items.into_iter().map(|it| it.0).zip(results)))
        }

        impl Refusable for $request {
            fn refused(&self, code: ErrorCode) -> Self::Response {
                let results = <$call>::items(self).into_iter().map(|(key, _)| (key, Err(code)));
                <$call>::response(&Vec::from_iter(results))
            }
        }
    )+};
}

handlers! {
    initialize: Initialize, m::initialize_share_group_state_request::InitializeShareGroupStateRequest;
    read: Read, m::read_share_group_state_request::ReadShareGroupStateRequest;
    write: Write, m::write_share_group_state_request::WriteShareGroupStateRequest;
    delete: Delete, m::delete_share_group_state_request::DeleteShareGroupStateRequest;
    summarize: Summarize, m::read_share_group_state_summary_request::ReadShareGroupStateSummaryRequest;
}
