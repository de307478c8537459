//! Random walks of the coordinators with running clocks: `explore --coordinators --walks 100`.
//!
//! The worlds of the search have clients that follow their protocol, and no time. Here clients skip
//! and repeat requests, lifetimes are short, counters start near their limits, and the log refuses
//! records and is compacted. After each step a model says what the coordinator must have and what
//! must have expired, and a coordinator that is loaded from the log must equal the live one.
//!
//! Each seed takes one walk of `groups`, `transactions` and `shares`. This file has what they
//! share. Share groups and streams groups have no walk here, and the wall clock never goes back.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::types::{Instant, Offset, ProducerId};
use ottla_coordinator::runtime::{
    Context, InTransaction, Journal, Moment, Record, RequestId, Shard, StateMachine, WriteError,
};
use ottla_metadata::image::MetadataImage;
use ottla_sim_world::prng::{Prng, Subsystem};
use ottla_storage::log::txn_marker::TxnMarker;

use super::log::{Walked, until_violation};
use super::search::without_panic;
use super::walk::Walks;

mod groups;
mod shares;
mod transactions;

/// The wall clock begins here, because records have 0 for a time that is not known.
const FIRST_WALL_MS: i64 = 1_800_000_000_000;

/// The share of the requests whose records the log refuses.
const REFUSES: f64 = 0.05;

type Verdict = Result<(), String>;

/// What a walk has done, which outlives a panic of the coordinator.
#[derive(Default)]
struct Trace {
    steps: Vec<String>,
    counts: BTreeMap<&'static str, usize>,
}

/// A coordinator with its timers and its log.
struct Timed<S: StateMachine> {
    shard: Shard<S>,
    config: S::Config,
    log: RecordLog,
    image: Arc<MetadataImage>,
    wall_ms: i64,
    /// When the coordinator was loaded. Its periodic checks count from then.
    loaded_ms: i64,
    responses: Vec<(RequestId, S::Response)>,
}

#[derive(Default)]
struct RecordLog {
    entries: Vec<(Offset, Entry)>,
    end: Offset,
    high_watermark: Offset,
    refuses: bool,
    /// The log has refused records since `refuses` was set.
    has_refused: bool,
}

enum Entry {
    Record(Record, Option<ProducerId>),
    Marker { producer: ProducerId, aborts: bool },
}

pub fn walk_all(seeds: Range<u64>) -> Walks {
    until_violation(seeds, |seed| {
        let prng = &mut Prng::stream(seed, Subsystem::Workload, 0, 0);
        let mut trace = Trace::default();
        let walks = [transactions::walk, shares::walk, groups::walk];
        let outcome = without_panic(|| walks.iter().try_for_each(|walk| walk(prng, &mut trace)));

        Walked { outcome, steps: trace.steps, counts: trace.counts }
    })
}

fn expect_equal<T: Debug + PartialEq>(what: &str, found: T, expected: T) -> Verdict {
    match found == expected {
        true => Ok(()),
        false => Err(format!("{what}: the coordinator has {found:?}\n  instead of {expected:?}")),
    }
}

fn ensure(holds: bool, why: impl FnOnce() -> String) -> Verdict {
    if holds { Ok(()) } else { Err(why()) }
}

/// Each step so many times as a weight that is drawn from its range.
fn draw_weighted<T: Copy>(weights: &[(T, Range<u64>)], prng: &mut Prng) -> Vec<T> {
    let repeated =
        |(step, range): &(T, Range<u64>)| vec![*step; prng.between(range.clone()) as usize];
    weights.iter().flat_map(repeated).collect()
}

impl Trace {
    fn note(&mut self, wall_ms: i64, step: impl Debug) {
        self.steps.push(format!("{} ms: {step:?}", wall_ms - FIRST_WALL_MS));
    }

    fn count(&mut self, what: &'static str, count: usize) {
        *self.counts.entry(what).or_default() += count;
    }
}

impl<S: StateMachine + Default> Timed<S> {
    /// A coordinator that has loaded `records`.
    fn new(config: S::Config, records: Vec<Record>) -> Timed<S> {
        let mut timed = Timed {
            shard: Shard::new(S::default(), config),
            config,
            log: RecordLog::default(),
            image: Arc::default(),
            wall_ms: FIRST_WALL_MS,
            loaded_ms: FIRST_WALL_MS,
            responses: Vec::new(),
        };
        timed.log.append(records, None).expect("a new log refuses nothing");
        timed.fail_over();
        timed
    }

    fn machine(&self) -> &S {
        self.shard.machine()
    }

    fn moment(&self) -> Moment {
        let passed = Duration::from_millis((self.wall_ms - FIRST_WALL_MS) as u64);
        Moment { now: Instant(passed), wall_ms: self.wall_ms }
    }

    fn decide<T>(&mut self, decide: impl FnOnce(&mut S, &mut Context<'_, S>) -> T) -> T {
        let decided = self.shard.on_event(self.moment(), &mut self.log, decide);
        self.responses.extend(decided.responses);
        decided.output
    }

    /// Lets the time pass until the next timers have run, or the next check of the model is due,
    /// but not beyond `end_ms`. The model checks at each multiple of `interval_ms` after the load.
    fn advance(&mut self, end_ms: i64, interval_ms: u64) {
        let interval_ms = interval_ms as i64;
        let check_ms = self.wall_ms + interval_ms - (self.wall_ms - self.loaded_ms) % interval_ms;
        let timer_ms = self.shard.next_deadline().map(|at| FIRST_WALL_MS + at.0.as_millis() as i64);
        self.wall_ms = timer_ms.unwrap_or(end_ms).min(check_ms).min(end_ms);

        let decided = self.shard.on_time(self.moment(), &mut self.log);
        self.responses.extend(decided.responses);
    }

    /// Whether a check with this interval is due at this very moment.
    fn is_due(&self, interval_ms: u64) -> bool {
        self.wall_ms > self.loaded_ms && (self.wall_ms - self.loaded_ms) % interval_ms as i64 == 0
    }

    /// What the log alone tells.
    fn replayed(&self) -> Shard<S> {
        let mut shard = Shard::new(S::default(), self.config);
        for (at, entry) in &self.log.entries {
            match entry {
                Entry::Record(record, producer) => {
                    shard.replay(*at, record.clone(), *producer).expect("it reads what it wrote");
                }
                Entry::Marker { producer, aborts } => shard.replay_marker(*producer, *aborts),
            }
        }
        shard
    }

    fn fail_over(&mut self) {
        self.log.high_watermark = self.log.end;
        self.loaded_ms = self.wall_ms;
        self.shard = self.replayed();

        let image = self.image.clone();
        self.decide(|machine, _| machine.on_metadata(&image));
        self.shard.on_loaded(self.log.end, self.moment(), &mut self.log);
    }
}

impl RecordLog {
    fn set_refusing(&mut self, refuses: bool) {
        self.refuses = refuses;
        self.has_refused = false;
    }

    fn push(&mut self, entries: impl IntoIterator<Item = Entry>) -> Result<Offset, WriteError> {
        if self.refuses {
            self.has_refused = true;
            return Err(WriteError::Unavailable);
        }

        for entry in entries {
            self.entries.push((self.end, entry));
            self.end = self.end.plus(1);
        }
        Ok(self.end)
    }

    /// Keeps the latest committed record of each key. No transaction may be open.
    fn compact(&mut self, keeps_tombstones: bool) {
        let mut aborting = BTreeMap::new();
        let mut keys = BTreeSet::new();

        for (at, entry) in std::mem::take(&mut self.entries).into_iter().rev() {
            match entry {
                Entry::Marker { producer, aborts } => drop(aborting.insert(producer, aborts)),
                Entry::Record(_, Some(producer)) if aborting.get(&producer) != Some(&false) => {}
                Entry::Record(record, _) => {
                    let is_latest = keys.insert(record.key.clone());
                    if is_latest && (keeps_tombstones || record.value.is_some()) {
                        self.entries.push((at, Entry::Record(record, None)));
                    }
                }
            }
        }
        self.entries.reverse();
    }
}

impl Journal for RecordLog {
    fn append(
        &mut self,
        records: Vec<Record>,
        transaction: Option<InTransaction>,
    ) -> Result<Offset, WriteError> {
        let producer = transaction.map(|transaction| transaction.producer.id);
        self.push(records.into_iter().map(|record| Entry::Record(record, producer)))
    }

    fn append_marker(&mut self, marker: &TxnMarker) -> Result<Offset, WriteError> {
        self.push([Entry::Marker { producer: marker.producer.id, aborts: marker.aborts }])
    }

    fn high_watermark(&self) -> Offset {
        self.high_watermark
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_walks_see_everything_expire_and_the_coordinators_equal_their_models() {
        let walks = walk_all(1..11);

        assert!(walks.violation.is_none(), "{:?}", walks.violation);
        for what in ["expired offsets", "expired members", "expired ids", "late transactions"] {
            assert!(walks.counts_max[what] > 0, "no {what}");
        }
    }
}
