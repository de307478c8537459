//! A model of one share partition, with one entry for each offset. It follows what the leaders report, and what the
//! members were told. The simulated runs and the exhaustive search both use it.
//!
//! A reset begins a new generation, which has another state epoch and owes nothing to the one before.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use ottla_base::env::probe::{ShareEvent, ShareState};
use ottla_base::types::Instant;
use ottla_base::types::cold::ColdCollect;
use ottla_sim_plan::queue::BACKOFF_MS_MAX;

use super::Invariant::{
    AcknowledgementsAtomic, CompletedNeverDelivered, DeadLettersComplete, DeliveryCountsRise,
    NoRecordSkipped, OnlyReadableIsAcquired, RecordLockedOnce, RetriesWait, ShareStateKept,
};
use super::{Invariant, Violation};

pub const GAP: i8 = 0;
pub const ACCEPT: i8 = 1;
pub const RELEASE: i8 = 2;
pub const REJECT: i8 = 3;
pub const RENEW: i8 = 4;
pub const GIVE_BACK: i8 = 64;

const AVAILABLE: i8 = 0;
const COMPLETE: [i8; 2] = [2, 4];

type Verdict = Result<(), Violation>;
/// Offsets with the type of their acknowledgement.
pub type Runs = Vec<(Range<i64>, i8)>;

#[derive(Clone, Default, Hash)]
pub struct QueueModel {
    /// The latest load in each leader epoch.
    loads: BTreeMap<i32, Load>,
    /// By state epoch.
    generations: BTreeMap<i32, Generation>,
    /// The last acknowledgement of each member, if it was applied.
    unconfirmed: BTreeMap<String, Applied>,
    /// No replica has committed more.
    pub high_watermark: i64,
    pub backoff_ms: u64,
    /// Acquired offsets for which the response had no record.
    pub gaps: BTreeSet<i64>,
}

#[derive(Clone, Default, Hash)]
struct Stored {
    start: i64,
    /// The delivery count and the state.
    outcomes: BTreeMap<i64, (i16, i8)>,
}

#[derive(Clone, Default, Hash)]
struct Load {
    state_epoch: i32,
    /// What was loaded, with the writes since.
    stored: Stored,
    counts: BTreeMap<i64, i16>,
    locks: BTreeMap<i64, (String, Instant)>,
    finished: BTreeSet<i64>,
    /// Only in a group with a backoff.
    released_at: BTreeMap<i64, Instant>,
}

#[derive(Clone, Default, Hash)]
struct Generation {
    /// From the first start offset to the highest one.
    passed: Range<i64>,
    /// The offsets and types of all applied acknowledgements.
    answers: BTreeSet<(i64, i8)>,
    counts_max: BTreeMap<i64, i16>,
    confirmed_accepts: BTreeSet<i64>,
    /// What each leader epoch knows to be stored.
    stored: BTreeMap<i32, Stored>,
}

#[derive(Clone, Hash)]
struct Applied {
    runs: Runs,
    epochs: (i32, i32),
    /// Offset, type and delivery count.
    held: Vec<(i64, i8, i16)>,
}

fn require(holds: bool, invariant: Invariant, evidence: impl FnOnce() -> String) -> Verdict {
    if holds { Ok(()) } else { Err(Violation::new(invariant, evidence())) }
}

fn each<T: Copy>(runs: &[(Range<i64>, T)]) -> impl Iterator<Item = (i64, T)> {
    runs.iter().flat_map(|(offsets, value)| offsets.clone().map(|offset| (offset, *value)))
}

impl Stored {
    fn merge(&mut self, state: &ShareState) {
        self.start = self.start.max(state.start);
        for (offset, outcome) in each(&state.outcomes) {
            let known = self.outcomes.entry(offset).or_default();
            *known = outcome.max(*known);
        }
        self.outcomes = self.outcomes.split_off(&self.start);
    }

    fn has(&self, offset: i64, at_least: (i16, i8)) -> bool {
        offset < self.start || self.outcomes.get(&offset).is_some_and(|it| *it >= at_least)
    }

    fn includes(&self, other: &Stored) -> bool {
        self.start >= other.start && other.outcomes.iter().all(|(at, it)| self.has(*at, *it))
    }

    fn is_finished(&self, offset: i64) -> bool {
        offset < self.start || self.outcomes.get(&offset).is_some_and(|it| it.1 != AVAILABLE)
    }
}

impl QueueModel {
    pub fn observe(&mut self, epoch: i32, event: &ShareEvent) -> Verdict {
        match event {
            ShareEvent::Loaded { state_epoch, state } => self.on_loaded(epoch, *state_epoch, state),
            ShareEvent::Written { state } => self.on_written(epoch, state),
            ShareEvent::Acquired { member, ranges, limit, lock } => each(ranges)
                .try_for_each(|record| self.on_acquired(epoch, member, record, *limit, lock)),
            ShareEvent::Acknowledged { member, runs, start, is_applied, lock } => {
                self.on_acknowledged(epoch, member, (runs, *start), *is_applied, lock)
            }
            ShareEvent::SessionEnded { member } => {
                self.load(epoch).0.locks.retain(|_, (holder, _)| holder != member);
                Ok(())
            }
        }
    }

    /// The member was told that these acknowledgements have succeeded.
    pub fn on_confirmed(&mut self, member: &str, runs: &Runs) -> Verdict {
        // A request of an earlier connection may have come in between.
        let applied = self.unconfirmed.remove(member).filter(|it| it.runs == *runs);
        let Some(Applied { epochs: (state_epoch, epoch), held, .. }) = applied else {
            return Ok(());
        };
        let generation = self.generations.get_mut(&state_epoch).expect("it was loaded");
        for (offset, kind, count) in
            held.into_iter().filter(|it| ![RENEW, GIVE_BACK].contains(&it.1))
        {
            let stored = &generation.stored[&epoch];
            let (is_stored, invariant) = match kind {
                RELEASE => (stored.has(offset, (count, AVAILABLE)), DeliveryCountsRise),
                _ => (stored.is_finished(offset), CompletedNeverDelivered),
            };
            require(is_stored, invariant, || {
                format!("type {kind} for offset {offset} is confirmed to {member}, and not stored")
            })?;
            generation.confirmed_accepts.extend((kind == ACCEPT).then_some(offset));
        }
        Ok(())
    }

    /// `records`: the offsets of the log that the group has to deliver. `letters`: those that have a dead letter, if
    /// the group has a topic for them. No delivery limit was ever below `limit_min`.
    pub fn check_log(
        &self,
        records: &BTreeSet<i64>,
        letters: Option<&BTreeSet<i64>>,
        limit_min: i16,
    ) -> Verdict {
        let withheld = self.gaps.intersection(records).next();
        require(withheld.is_none(), OnlyReadableIsAcquired, || {
            format!("offset {withheld:?} was acquired, and its record was not in the response")
        })?;
        let has_failed = |it: &Generation, offset: i64| {
            it.answers.contains(&(offset, REJECT))
                || it.counts_max.get(&offset).is_some_and(|count| *count >= limit_min)
        };
        for (epoch, it) in &self.generations {
            let passed = records.range(it.passed.clone());
            for &offset in passed.filter(|at| !it.answers.contains(&(**at, ACCEPT))) {
                let what = format!("in state epoch {epoch} the start has passed offset {offset}");
                require(has_failed(it, offset), NoRecordSkipped, || {
                    format!("{what}, unprocessed")
                })?;
                require(
                    letters.is_none_or(|it| it.contains(&offset)),
                    DeadLettersComplete,
                    || format!("{what}, which has failed and has no dead letter"),
                )?;
            }
        }
        letters.into_iter().flatten().try_for_each(|&offset| {
            let explains =
                |it: &Generation| has_failed(it, offset) && !it.confirmed_accepts.contains(&offset);
            require(self.generations.values().any(explains), DeadLettersComplete, || {
                format!("offset {offset} has a dead letter, and was accepted or has not failed")
            })
        })
    }

    fn load(&mut self, epoch: i32) -> (&mut Load, &mut Generation) {
        let load = self.loads.get_mut(&epoch).expect("the first event of a leader is its load");
        let generation = self.generations.get_mut(&load.state_epoch).expect("it was loaded");
        (load, generation)
    }

    fn on_loaded(&mut self, epoch: i32, state_epoch: i32, state: &ShareState) -> Verdict {
        let new = || Generation { passed: state.start..state.start, ..Generation::default() };
        let generation = self.generations.entry(state_epoch).or_insert_with(new);
        let mut stored = Stored::default();
        stored.merge(state);
        for (earlier, known) in generation.stored.range(..=epoch) {
            require(stored.includes(known), ShareStateKept, || {
                let Stored { start, outcomes } = known;
                format!("epoch {epoch} loads {state:?}; epoch {earlier} had {start}, {outcomes:?}")
            })?;
        }
        generation.passed.end = generation.passed.end.max(state.start);
        generation.stored.insert(epoch, stored.clone());
        let counts = stored.outcomes.iter().map(|(offset, it)| (*offset, it.0)).cold_collect();
        self.loads.insert(epoch, Load { state_epoch, stored, counts, ..Load::default() });
        Ok(())
    }

    fn on_written(&mut self, epoch: i32, state: &ShareState) -> Verdict {
        let (Load { stored, .. }, generation) = self.load(epoch);
        stored.merge(state);
        let recount = stored.outcomes.values().filter(|it| COMPLETE.contains(&it.1)).count();
        require(recount as i32 == state.complete_count, ShareStateKept, || {
            format!("epoch {epoch} writes {state:?}, and {recount} records are complete")
        })?;
        for (later, known) in generation.stored.range(epoch + 1..) {
            require(known.includes(stored), RecordLockedOnce, || {
                format!("epoch {epoch} has written {state:?} after epoch {later} read the state")
            })?;
        }
        generation.passed.end = generation.passed.end.max(state.start);
        generation.stored.insert(epoch, stored.clone());
        Ok(())
    }

    fn on_acquired(
        &mut self,
        epoch: i32,
        member: &str,
        (offset, count): (i64, i16),
        limit: i16,
        lock: &Range<Instant>,
    ) -> Verdict {
        let but =
            |why: String| format!("{member} gets offset {offset} in epoch {epoch}, but {why}");
        let end = self.high_watermark;
        let delay =
            Duration::from_millis((self.backoff_ms << (count - 2).max(0)).min(BACKOFF_MS_MAX));
        require(offset < end, OnlyReadableIsAcquired, || but(format!("{end} is committed")))?;
        let (load, generation) = self.load(epoch);
        let is_finished = load.finished.contains(&offset) || load.stored.is_finished(offset);
        require(!is_finished, CompletedNeverDelivered, || but("it is finished".to_string()))?;
        let other = load.locks.insert(offset, (member.to_string(), lock.end));
        let is_free = other.as_ref().is_none_or(|(_, until)| *until <= lock.start);
        require(is_free, RecordLockedOnce, || but(format!("it is locked: {other:?}")))?;
        let failed_at = load.released_at.remove(&offset).or(other.map(|(_, until)| until));
        require(failed_at.is_none_or(|at| at.after(delay) <= lock.start), RetriesWait, || {
            but(format!("it has failed at {failed_at:?}, less than {delay:?} ago"))
        })?;
        let before = load.counts.insert(offset, count).unwrap_or(0);
        let highest = generation.counts_max.entry(offset).or_default();
        *highest = count.max(*highest);
        require(count == before + 1 && count <= limit, DeliveryCountsRise, || {
            but(format!("its count goes from {before} to {count}, with a limit of {limit}"))
        })
    }

    fn on_acknowledged(
        &mut self,
        epoch: i32,
        member: &str,
        (runs, start): (&Runs, i64),
        is_applied: bool,
        lock: &Range<Instant>,
    ) -> Verdict {
        self.unconfirmed.remove(member);
        let has_backoff = self.backoff_ms > 0;
        let (load, generation) = self.load(epoch);
        let inside = Vec::from_iter(each(runs).filter(|(offset, _)| *offset >= start));
        let held_until = |at: i64| load.locks.get(&at).filter(|it| it.0 == member).map(|it| it.1);
        let first_end = inside.iter().map(|it| held_until(it.0)).min().unwrap_or(Some(lock.end));
        let first_end = first_end.filter(|_| inside.is_sorted_by(|a, b| a.0 < b.0));
        // A lock that has run out may not have been noticed yet.
        let is_right = first_end.map_or(!is_applied, |until| is_applied || until <= lock.start);
        require(is_right, AcknowledgementsAtomic, || {
            format!("{runs:?} of {member}, applied: {is_applied}, with the locks {:?}", load.locks)
        })?;
        if !is_applied {
            return Ok(());
        }
        for &(offset, kind) in &inside {
            load.locks.remove(&offset);
            match kind {
                RENEW => drop(load.locks.insert(offset, (member.to_string(), lock.end))),
                RELEASE => load.released_at.extend(has_backoff.then_some((offset, lock.start))),
                GIVE_BACK => *load.counts.get_mut(&offset).expect("it was acquired") -= 1,
                _ => {
                    load.finished.insert(offset);
                    generation.answers.insert((offset, kind));
                }
            }
        }
        let held = inside.into_iter().map(|(at, kind)| (at, kind, load.counts[&at])).collect();
        let applied = Applied { runs: runs.clone(), epochs: (load.state_epoch, epoch), held };
        self.unconfirmed.insert(member.to_string(), applied);
        Ok(())
    }
}
