//! A share fetch under `consumer_byte_rate` (decision 0092).
//!
//! A consumer pauses after its records, on a muted connection. A member must acknowledge meanwhile, so it waits
//! before it gets the next ones.

use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::Instant;
use ottla_protocol::messages::share_fetch_request::ShareFetchRequest;

use super::wait::{self, Results};
use crate::api::share_member::ShareMember;
use crate::queues::share_sessions::SessionFetch;

/// Of what a response names. It shows in the client's metrics, and slows one whose fetches do not wait.
const PAUSE_MAX: Duration = Duration::from_millis(250);

pub(super) struct Metered {
    pub results: Results,
    pub pause: Duration,
}

/// As `wait::acquire`, at the member's turn. The records are charged.
pub(super) async fn acquire(
    sender: &ShareMember<'_>,
    mut request: ShareFetchRequest,
    session: SessionFetch,
    deadline: Instant,
) -> Metered {
    let broker = &sender.ctx.broker;
    let clock = broker.env().clock();
    let meter = sender.ctx.meter.as_deref();
    let allowance = meter.and_then(|meter| meter.fetch_allowance(clock.now()));
    let Some((meter, allowance)) = meter.zip(allowance) else {
        let results = wait::acquire(sender, &request, session, deadline).await;
        return Metered { results, pause: Duration::ZERO };
    };

    if !allowance.pause.is_zero() {
        let debt_end = clock.now().after(allowance.pause);
        let turn = broker.share_partitions().sessions().turn(&sender.member, debt_end);
        clock.sleep_until(turn.min(deadline)).await;

        let remaining = turn.since(clock.now());
        if !remaining.is_zero() {
            return Metered { results: Vec::new(), pause: remaining.min(PAUSE_MAX) };
        }
    }

    request.max_bytes = request.max_bytes.min(allowance.bytes_max.try_into().unwrap_or(i32::MAX));
    let mut results = wait::acquire(sender, &request, session, deadline).await;
    let mut bytes = 0;
    for (_, result) in &mut results {
        if let Ok(delivered) = result {
            let turns = broker.record_turns(sender.ctx.client.spender());
            delivered.trim(turns, broker.codec_memory()).await;
            bytes += delivered.bytes.end - delivered.bytes.start;
        }
    }
    if bytes == 0 {
        return Metered { results, pause: Duration::ZERO };
    }

    broker.share_partitions().sessions().end_turn(&sender.member);
    let debt = Duration::from_millis(meter.on_fetched(bytes, clock.now()) as u64);
    Metered { results, pause: debt.min(PAUSE_MAX) }
}
