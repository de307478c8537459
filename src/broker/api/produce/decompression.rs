//! Keeps the decompression of a request's batches within the producer's share of the threads, and
//! of the memory for codecs.

use std::collections::VecDeque;
use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_protocol::records::batch::{Batch, BatchHeader};
use ottla_protocol::records::compression::Codec;
use ottla_protocol::records::validate::ValidationError;
use ottla_security::budget::STEP_TIME_MAX;
use ottla_storage::partition::validation::Validation;

use crate::api::RequestContext;

/// The appends of one request on a thread that serves connections. Each is quick, but there may be thousands.
pub(super) struct InlineStep<'a> {
    pub ctx: &'a RequestContext,
    /// The time of the thread when it met its first compressed batch.
    begun: OnceLock<Duration>,
}

impl<'a> InlineStep<'a> {
    pub fn new(ctx: &'a RequestContext) -> Self {
        InlineStep { ctx, begun: OnceLock::new() }
    }

    pub fn has_time_for(&self, records: &Bytes) -> bool {
        if BatchHeader::parse(records).is_ok_and(|header| matches!(header.codec(), Ok(Codec::None)))
        {
            return true;
        }

        let RequestContext { broker, client, .. } = self.ctx;
        let now = broker.env().clock().now();
        let used = broker.env().thread_time();
        used.saturating_sub(*self.begun.get_or_init(|| used)) <= STEP_TIME_MAX
            && !broker.threads().is_demoted(|| client.spender(), now)
    }
}

impl Drop for InlineStep<'_> {
    fn drop(&mut self) {
        if let Some(begun) = self.begun.get() {
            let RequestContext { broker, client, .. } = self.ctx;
            let time = broker.env().thread_time().saturating_sub(*begun);
            broker.threads().on_step(|| client.spender(), time, broker.env().clock().now());
        }
    }
}

/// Runs the checks on other threads, and gives the turn back between long ones.
pub(super) async fn validate(
    ctx: &RequestContext,
    mut checks: VecDeque<Validation>,
) -> Vec<Result<Batch, ValidationError>> {
    let turns = ctx.broker.request_turns(ctx.client.spender());
    let mut results = Vec::with_capacity(checks.len());
    while let Some(first) = checks.front() {
        let reservation =
            ctx.broker.codec_memory().reserve(&turns.spender, first.codec_bytes()).await;
        let clock = turns.env.clock().clone();
        let step = move || {
            let begun = clock.now();
            while clock.now().since(begun) <= STEP_TIME_MAX
                && let Some(check) =
                    checks.pop_front_if(|check| reservation.covers(check.codec_bytes()))
            {
                results.push(check.run());
            }
            (checks, results)
        };
        (checks, results) = turns.run(step).await;
    }
    results
}
