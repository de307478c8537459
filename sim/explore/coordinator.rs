//! A coordinator over a log in memory, for the worlds of groups and transactions.
//!
//! Each record is committed at once. Nobody hears of a decision before it is committed, so a decision that
//! is lost with its coordinator is the same as a request that is lost.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use ottla_base::types::{Instant, Offset};
use ottla_coordinator::runtime::{
    Context, Decided, InTransaction, Journal, Moment, Record, Shard, StateMachine, WriteError,
};
use ottla_storage::log::txn_marker::TxnMarker;

use super::search::Fingerprint;

#[derive(Clone)]
pub struct Coordinator<S: StateMachine> {
    shard: Shard<S>,
    config: S::Config,
    log: CompactedLog,
}

/// The latest record of each key, as the cleaner leaves it.
#[derive(Clone, Default)]
struct CompactedLog {
    latest: BTreeMap<Bytes, (Offset, Option<Bytes>)>,
    end: Offset,
}

impl Journal for CompactedLog {
    fn append(
        &mut self,
        records: Vec<Record>,
        _: Option<InTransaction>,
    ) -> Result<Offset, WriteError> {
        for Record { key, value } in records {
            self.latest.insert(key, (self.end, value));
            self.end = self.end.plus(1);
        }
        Ok(self.end)
    }

    fn append_marker(&mut self, _: &TxnMarker) -> Result<Offset, WriteError> {
        unreachable!("no world commits offsets in a transaction")
    }
}

impl<S: StateMachine + Default> Coordinator<S> {
    pub fn new(config: S::Config) -> Coordinator<S> {
        Coordinator {
            shard: Shard::new(S::default(), config),
            config,
            log: CompactedLog::default(),
        }
    }

    pub fn machine(&self) -> &S {
        self.shard.machine()
    }

    /// The time stands still: nothing times out by itself.
    pub fn decide<T>(
        &mut self,
        decide: impl FnOnce(&mut S, &mut Context<'_, S>) -> T,
    ) -> Decided<S, T> {
        self.decide_at(0, decide)
    }

    /// For one event it is so many hours later.
    pub fn decide_at<T>(
        &mut self,
        hours: u32,
        decide: impl FnOnce(&mut S, &mut Context<'_, S>) -> T,
    ) -> Decided<S, T> {
        self.shard.on_event(moment(hours), &mut self.log, decide)
    }

    /// Whether a timer was set without a delay.
    pub fn is_timer_due(&self) -> bool {
        self.shard.next_deadline() == Some(moment(0).now)
    }

    pub fn run_due_timers(&mut self) -> Decided<S, ()> {
        self.shard.on_time(moment(0), &mut self.log)
    }

    /// The next coordinator knows only the log.
    pub fn fail_over(&mut self) {
        let mut records: Vec<_> = self.log.latest.clone().into_iter().collect();
        records.sort_by_key(|(_, (at, _))| *at);
        self.shard = Shard::new(S::default(), self.config);
        for (key, (at, value)) in records {
            self.shard.replay(at, Record { key, value }, None).expect("it reads what it wrote");
        }
        self.shard.on_loaded(self.log.end, moment(0), &mut self.log);
    }

    pub fn add_log_to(&self, fingerprint: &mut Fingerprint) {
        for value in self.log.latest.values().filter_map(|(_, value)| value.as_ref()) {
            fingerprint.add_bytes(value);
        }
    }
}

fn moment(hours: u32) -> Moment {
    let passed = Duration::from_secs(3600) * hours;
    Moment { now: Instant(passed), wall_ms: passed.as_millis() as i64 }
}
