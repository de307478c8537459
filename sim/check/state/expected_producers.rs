//! What a partition must remember of its producers, derived from its batches alone (`NoDuplicates`, `SequencesContiguous`, `ProducerStateMatchesLog`).
//!
//! A producer numbers its records; in one epoch each number is there once, in order and without a
//! gap. A retry of one of its last five batches is answered with the place of the first attempt.
//! What is forgotten is told: producers that were silent for too long, and after a restart those
//! whose records were deleted.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use ottla_base::env::probe::{BatchSequence, ProducerBatch, ProducerState, ProducerStates};
use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{Offset, ProducerId};
use ottla_protocol::records::batch::sequence_plus;
use ottla_sim_invariants::Invariant::{NoDuplicates, ProducerStateMatchesLog, SequencesContiguous};

use super::batches::Batches;
use super::image::Batch;
use super::{Log, Verdict, broken};

/// A retry is recognized among so many of a producer's latest batches.
const REMEMBERED: usize = 5;

#[derive(Clone, Default)]
pub struct ExpectedProducers {
    by_id: BTreeMap<ProducerId, ExpectedProducer>,
    /// The log was cut, and the broker read anew what it remembers. The log started here then.
    rebuilt: Option<Offset>,
    /// Where a forgotten producer wrote again. Later snapshots lack its earlier batches.
    forgotten_ends: BTreeMap<ProducerId, Offset>,
    expiry: Expiry,
    /// The log was copied from its leader's start, so it may have a marker without its batches.
    has_restarted: bool,
}

/// When the broker has last forgotten idle producers. They are not in its snapshots either.
#[derive(Clone, Copy, Default)]
struct Expiry {
    /// `Timing::elapsed` at the latest check or start.
    at: Option<Duration>,
    /// The latest wall time of a start, which goes by the age of a snapshot.
    start_ms: Option<i64>,
    /// That age may have been wrong.
    has_wall_jumped: bool,
}

/// Whether the clock of a node may count `expiration_ms` in `elapsed`. It may run a little fast.
pub fn may_expire_in(elapsed: Duration, expiration_ms: i64) -> bool {
    let elapsed_ms = elapsed.as_millis() as i64;
    elapsed_ms + elapsed_ms / 10 + 2 >= expiration_ms
}

#[derive(Clone, Debug, PartialEq)]
struct ExpectedProducer {
    epoch: i16,
    timestamp_ms: i64,
    /// `Timing::elapsed` at its last append. `None` if the batch was only found in the log.
    appended_at: Option<Duration>,
    /// The latest of the epoch, oldest first.
    batches: VecDeque<ProducerBatch>,
    /// The broker does not remember it. A restart may bring it back.
    forgotten: bool,
}

impl ExpectedProducers {
    pub fn on_appended(&mut self, log: Log, batch: &Batch) -> Verdict {
        if let Some(sent) = batch.sent.filter(|_| !batch.is_control)
            && let Some(known) = self.by_id.get(&sent.producer).filter(|known| !known.forgotten)
            && !(self.has_restarted && known.epoch == sent.epoch && known.batches.is_empty())
        {
            known.check(log, &sent, batch.base)?;
        }
        self.apply(batch);
        Ok(())
    }

    /// The batch is in the log, whoever was told so.
    pub fn apply(&mut self, batch: &Batch) {
        let Some(sent) = batch.sent else { return };
        // A mirror may copy a marker of which compaction has left only the header. That ends nothing.
        if batch.is_control && batch.records().is_empty() {
            return;
        }

        let fresh = || ExpectedProducer {
            epoch: sent.epoch,
            timestamp_ms: batch.max_timestamp_ms,
            appended_at: None,
            batches: VecDeque::new(),
            forgotten: false,
        };
        let known = self.by_id.entry(sent.producer).or_insert_with(fresh);
        if known.forgotten {
            self.forgotten_ends.insert(sent.producer, batch.base);
        }
        if known.forgotten || known.epoch != sent.epoch {
            *known = fresh();
        }
        known.timestamp_ms = batch.max_timestamp_ms;
        known.appended_at = None;
        if batch.is_control {
            // The end of a transaction, perhaps in a later epoch.
            return;
        }
        if known.batches.len() == REMEMBERED {
            known.batches.pop_front();
        }
        known.batches.push_back(ProducerBatch {
            first_sequence: sent.first_sequence,
            last_sequence: sent.last_sequence,
            base: batch.base,
            end: batch.end,
        });
    }

    /// The batch that was just applied was appended at this `Timing::elapsed`.
    pub fn note_time(&mut self, batch: &Batch, at: Duration) {
        let is_applied = !(batch.is_control && batch.records().is_empty());
        if let Some(sent) = batch.sent.filter(|_| is_applied)
            && let Some(known) = self.by_id.get_mut(&sent.producer)
        {
            known.appended_at = Some(at);
        }
    }

    /// To be called before `on_producers`.
    pub fn on_check(&mut self, told: &ProducerStates, at: Duration) {
        if told.expired_at_ms.is_some() {
            self.expiry.at = Some(at);
        }
    }

    /// To be called before `on_recovered`, if the log was opened.
    pub fn on_start(&mut self, told: &ProducerStates, at: Duration, has_wall_jumped: bool) {
        let start_ms = self.expiry.start_ms.max(told.expired_at_ms);
        self.expiry = Expiry { at: Some(at), start_ms, has_wall_jumped };
    }

    /// A batch was answered with a place in the log, as a retry of what is there.
    pub fn on_duplicate(
        &self,
        log: Log,
        sent: &BatchSequence,
        place: (Offset, Offset),
        all: &Batches,
    ) -> Verdict {
        // A truncation brings expired producers back, and the broker may not have said yet which ones.
        let is_there =
            |batch: &Batch| (batch.base, batch.end) == place && batch.sent == Some(*sent);
        let was_there =
            || self.by_id.get(&sent.producer).and_then(|it| it.find(sent)) == Some(place);
        let is_remembered_again =
            self.rebuilt.is_some() && (all.appended().any(is_there) || was_there());
        let found = self.find(sent);
        if found != Some(place) && !is_remembered_again {
            let evidence = format!(
                "{log} answers {sent:?} with {place:?}, as a retry; the batch of these sequences is \
                 at {found:?}"
            );
            return broken(SequencesContiguous, evidence);
        }
        Ok(())
    }

    /// A batch was refused because its sequence does not follow.
    pub fn on_refused(&self, log: Log, sent: &BatchSequence) -> Verdict {
        // The broker has not said yet whom it remembers after a truncation.
        if self.rebuilt.is_some() {
            return Ok(());
        }
        if let Some(place) = self.find(sent) {
            let evidence = format!("{log} refuses {sent:?}, a retry of the batch at {place:?}");
            return broken(NoDuplicates, evidence);
        }
        let known = self.by_id.get(&sent.producer).filter(|known| !known.forgotten);
        let follows = known.is_none_or(|known| known.expected(sent) == sent.first_sequence);
        if follows {
            let evidence =
                format!("{log} refuses {sent:?}, which follows what it knows: {known:?}");
            return broken(SequencesContiguous, evidence);
        }
        Ok(())
    }

    fn find(&self, sent: &BatchSequence) -> Option<(Offset, Offset)> {
        self.by_id.get(&sent.producer).filter(|known| !known.forgotten)?.find(sent)
    }

    /// A crash took `lost`: what is known goes back to what the batches that are left say.
    pub fn on_truncated(&mut self, lost: &[Batch], left: &Batches) {
        for id in lost.iter().filter_map(|batch| Some(batch.sent?.producer)) {
            if self.by_id.remove(&id).is_none() {
                continue;
            }
            let of_producer = left.appended().filter(|b| b.sent.is_some_and(|s| s.producer == id));
            of_producer.for_each(|batch| self.apply(batch));
        }
    }

    /// Compaction removes the batches at these offsets. A restart may need the last one of each producer.
    pub fn on_removed(&self, log: Log, bases: &BTreeSet<Offset>) -> Verdict {
        let last = |known: &ExpectedProducer| known.batches.back().map(|batch| batch.base);
        let is_lost = |known: &ExpectedProducer| last(known).is_some_and(|it| bases.contains(&it));
        let mut remembered = self.by_id.iter().filter(|(_, known)| !known.forgotten);
        if let Some((id, known)) = remembered.find(|(_, known)| is_lost(known)) {
            let evidence = format!("{log} removes the last batch of {id:?}: {known:?}");
            return broken(ProducerStateMatchesLog, evidence);
        }
        Ok(())
    }

    /// A follower began its log anew: no producer is remembered.
    pub fn on_restarted(&mut self) {
        self.has_restarted = true;
        self.by_id.values_mut().for_each(|known| known.forgotten = true);
    }

    /// A follower cut its log.
    pub fn on_rebuilt(&mut self, start: Offset) {
        self.rebuilt = Some(start);
    }

    /// What the broker remembers while it runs: exactly what its log says, but for those that it
    /// forgets now.
    pub fn on_producers(&mut self, log: Log, told: &ProducerStates, batches: &Batches) -> Verdict {
        if let Some(start) = self.rebuilt.take() {
            // Records may have been deleted since.
            let start = batches.appended().next().map_or(start, |first| first.base.max(start));
            return self.on_recovered(log, told, batches, start);
        }
        let by_id: BTreeMap<ProducerId, &ProducerState> =
            told.known.iter().map(|p| (p.id, p)).cold_collect();
        for (id, known) in self.by_id.iter_mut().filter(|(_, known)| !known.forgotten) {
            match by_id.get(id) {
                Some(told) if known.matches(told) && known.batches == told.batches => {}
                None if told.expired_at_ms.is_some()
                    && known.is_expired(self.expiry, told.expiration_ms) =>
                {
                    known.forgotten = true
                }
                told => {
                    return broken(
                        ProducerStateMatchesLog,
                        format!("{log} remembers {told:?} of {id:?}: {known:?}"),
                    );
                }
            }
        }
        for (id, told) in by_id {
            if self.by_id.get(&id).is_none_or(|known| known.forgotten) {
                return broken(
                    ProducerStateMatchesLog,
                    format!("{log} remembers {told:?}, of whom nothing is there"),
                );
            }
        }
        Ok(())
    }

    /// What a log that was opened remembers of its `batches`: all that a producer may repeat, but for those that
    /// are deleted or were forgotten. An older snapshot than last time may bring these back.
    pub fn on_recovered(
        &mut self,
        log: Log,
        told: &ProducerStates,
        batches: &Batches,
        start: Offset,
    ) -> Verdict {
        self.rebuilt = None;
        let mut whole = ExpectedProducers::default();
        batches.appended().for_each(|batch| whole.apply(batch));
        for (id, known) in &mut self.by_id {
            if let Some(whole) = whole.by_id.remove(id) {
                known.batches = whole.batches;
            }
        }
        let by_id: BTreeMap<ProducerId, &ProducerState> =
            told.known.iter().map(|p| (p.id, p)).cold_collect();
        let is_cleaned = |batch: &ProducerBatch| batches.is_cleaned(batch.base);
        for (id, known) in &mut self.by_id {
            if let Some(told) = by_id.get(id) {
                known.allow_cleaned(told, is_cleaned);
            }
            let forgotten_end = self.forgotten_ends.get(id).copied().unwrap_or_default();
            let deleted = known.batches.back().is_none_or(|last| last.end <= start);
            match by_id.get(id) {
                Some(told)
                    if known.matches(told) && known.ends_with(told, forgotten_end, start) =>
                {
                    *known = ExpectedProducer {
                        appended_at: known.appended_at,
                        ..ExpectedProducer::from(told)
                    };
                }
                // Whoever is remembered as of an earlier batch would be refused the next.
                Some(told) if deleted && told.batches.last() == known.batches.back() => {
                    *known = ExpectedProducer {
                        appended_at: known.appended_at,
                        ..ExpectedProducer::from(told)
                    };
                }
                None if known.forgotten
                    || known.is_expired(self.expiry, told.expiration_ms)
                    || deleted =>
                {
                    known.forgotten = true;
                }
                told => {
                    let evidence = format!(
                        "{log} remembers {told:?} of {id:?} after a restart; its batches say {known:?}"
                    );
                    return broken(ProducerStateMatchesLog, evidence);
                }
            }
        }
        for (id, told) in by_id {
            // Its batches were deleted before anyone watched.
            self.by_id.entry(id).or_insert_with(|| ExpectedProducer::from(told));
        }
        Ok(())
    }
}

impl ExpectedProducer {
    fn from(told: &ProducerState) -> ExpectedProducer {
        let batches = told.batches.iter().copied().collect();
        let ProducerState { epoch, timestamp_ms, .. } = *told;
        ExpectedProducer { epoch, timestamp_ms, appended_at: None, batches, forgotten: false }
    }

    /// The offsets of the batch that `sent` repeats.
    fn find(&self, sent: &BatchSequence) -> Option<(Offset, Offset)> {
        let same = |batch: &&ProducerBatch| {
            (self.epoch, batch.first_sequence, batch.last_sequence)
                == (sent.epoch, sent.first_sequence, sent.last_sequence)
        };
        self.batches.iter().find(same).map(|batch| (batch.base, batch.end))
    }

    /// The sequence that follows, for a batch of this epoch.
    fn expected(&self, sent: &BatchSequence) -> i32 {
        match self.batches.back() {
            Some(last) if self.epoch == sent.epoch => sequence_plus(last.last_sequence, 1),
            _ => 0,
        }
    }

    fn check(&self, log: Log, sent: &BatchSequence, at: Offset) -> Verdict {
        let expected = self.expected(sent);
        if sent.epoch >= self.epoch && sent.first_sequence == expected {
            return Ok(());
        }
        let ahead = (i64::from(sent.first_sequence) - i64::from(expected)).rem_euclid(1 << 31);
        let again = sent.epoch == self.epoch && ahead >= 1 << 30;
        let evidence =
            format!("{log} appended {sent:?} at {at} where {expected} is next: {self:?}");
        broken(if again { NoDuplicates } else { SequencesContiguous }, evidence)
    }

    fn matches(&self, told: &ProducerState) -> bool {
        (self.epoch, self.timestamp_ms) == (told.epoch, told.timestamp_ms)
    }

    /// A start that reads the batches again may miss those that compaction has removed, but not the last one.
    /// That may have lost its youngest records.
    fn allow_cleaned(&mut self, told: &ProducerState, is_cleaned: impl Fn(&ProducerBatch) -> bool) {
        let Some(last) = self.batches.back().copied() else { return };
        if is_cleaned(&last) {
            self.timestamp_ms = self.timestamp_ms.min(told.timestamp_ms);
        }

        // Compaction keeps no batch for an expired producer, so a start may find only its markers.
        let has_only_markers = self.forgotten && told.batches.is_empty();
        let may_lack =
            |batch: &ProducerBatch| (has_only_markers || *batch != last) && is_cleaned(batch);
        let count = self.batches.len();
        self.batches.retain(|batch| told.batches.contains(batch) || !may_lack(batch));
        // Then it remembers earlier ones instead.
        let known = self.batches.make_contiguous();
        if known.len() < count && told.batches.ends_with(known) {
            self.batches = told.batches.iter().copied().collect();
        }
    }

    /// A timestamp alone expires nobody. It only bounds what a start makes of the age of a snapshot,
    /// where the run does not tell the true age.
    fn is_expired(&self, expiry: Expiry, expiration_ms: i64) -> bool {
        let idle = |at: Duration| at.saturating_sub(self.appended_at.unwrap_or_default());
        let is_idle = expiry.at.is_some_and(|at| may_expire_in(idle(at), expiration_ms));

        let is_age_unknown = expiry.has_wall_jumped || self.appended_at.is_none();
        let seems_old = |start_ms: i64| start_ms.saturating_sub(self.timestamp_ms) >= expiration_ms;
        is_idle || (is_age_unknown && expiry.start_ms.is_some_and(seems_old))
    }

    /// Of those that are not deleted, the last batches are told: at least all from `forgotten_end` on.
    fn ends_with(&self, told: &ProducerState, forgotten_end: Offset, start: Offset) -> bool {
        let left = |batch: &&ProducerBatch| batch.end > start;
        let told: Vec<_> = told.batches.iter().filter(left).collect();
        let known: Vec<_> = self.batches.iter().filter(left).collect();
        let needed = known.iter().filter(|batch| batch.base >= forgotten_end).count();
        told.len() >= needed && known.ends_with(&told)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{LOG, broke, numbered};
    use super::*;

    const P: ProducerId = ProducerId(7);

    /// Three batches of two records: sequences 0 to 5 at offsets 0 to 5.
    fn three() -> ExpectedProducers {
        let mut sequences = ExpectedProducers::default();
        for n in 0..3 {
            sequences.on_appended(LOG, &numbered(n, 7, 0, 2 * n as i32)).unwrap();
        }
        sequences
    }

    fn sent(epoch: i16, first: i32) -> BatchSequence {
        BatchSequence { producer: P, epoch, first_sequence: first, last_sequence: first + 1 }
    }

    fn remembered(batches: std::ops::Range<i64>) -> ProducerStates {
        let batches = batches.map(|n| ProducerBatch {
            first_sequence: 2 * n as i32,
            last_sequence: 2 * n as i32 + 1,
            base: Offset(2 * n),
            end: Offset(2 * n + 2),
        });
        let known =
            vec![ProducerState { id: P, epoch: 0, timestamp_ms: 0, batches: batches.collect() }];
        ProducerStates { expired_at_ms: None, expiration_ms: 1000, known }
    }

    #[test]
    fn a_sequence_that_comes_again_or_leaves_a_gap_is_caught() {
        for (epoch, first, expected) in [
            (0, 4, NoDuplicates),
            (0, 0, NoDuplicates),
            (0, 8, SequencesContiguous),
            (1, 6, SequencesContiguous),
        ] {
            let again = numbered(3, 7, epoch, first);
            assert_eq!(broke(three().on_appended(LOG, &again)), Some(expected), "{epoch} {first}");
        }
        three().on_appended(LOG, &numbered(3, 7, 0, 6)).unwrap();
        three().on_appended(LOG, &numbered(3, 7, 1, 0)).unwrap();
        three().on_appended(LOG, &numbered(3, 8, 0, 40)).unwrap();
    }

    #[test]
    fn sequences_wrap() {
        let mut sequences = ExpectedProducers::default();
        sequences.on_appended(LOG, &numbered(0, 7, 0, i32::MAX - 1)).unwrap();
        sequences.on_appended(LOG, &numbered(1, 7, 0, 0)).unwrap();
    }

    #[test]
    fn an_older_epoch_is_caught() {
        let mut sequences = three();
        sequences.on_appended(LOG, &numbered(3, 7, 1, 0)).unwrap();
        assert_eq!(
            broke(sequences.on_appended(LOG, &numbered(4, 7, 0, 6))),
            Some(SequencesContiguous)
        );
    }

    #[test]
    fn a_retry_gets_the_place_of_the_first_attempt() {
        three()
            .on_duplicate(LOG, &sent(0, 2), (Offset(2), Offset(4)), &Batches::default())
            .unwrap();
        let elsewhere =
            three().on_duplicate(LOG, &sent(0, 2), (Offset(4), Offset(6)), &Batches::default());
        assert_eq!(broke(elsewhere), Some(SequencesContiguous));
        let nothing =
            three().on_duplicate(LOG, &sent(0, 6), (Offset(4), Offset(6)), &Batches::default());
        assert_eq!(broke(nothing), Some(SequencesContiguous));
    }

    #[test]
    fn a_retry_or_a_successor_that_is_refused_is_caught() {
        assert_eq!(broke(three().on_refused(LOG, &sent(0, 2))), Some(NoDuplicates));
        assert_eq!(broke(three().on_refused(LOG, &sent(0, 6))), Some(SequencesContiguous));
        three().on_refused(LOG, &sent(0, 8)).unwrap();
        three().on_refused(LOG, &sent(1, 8)).unwrap();
    }

    #[test]
    fn what_is_remembered_is_what_was_written() {
        let none = &Batches::default();
        three().on_producers(LOG, &remembered(0..3), none).unwrap();
        for wrong in [remembered(0..2), remembered(1..3), remembered(0..0)] {
            assert_eq!(
                broke(three().on_producers(LOG, &wrong, none)),
                Some(ProducerStateMatchesLog)
            );
        }
        let nobody = ProducerStates { known: vec![], ..remembered(0..0) };
        assert_eq!(broke(three().on_producers(LOG, &nobody, none)), Some(ProducerStateMatchesLog));
        let checked = ProducerStates { expired_at_ms: Some(1 << 40), ..nobody };
        let mut expired = three();
        expired.note_time(&numbered(2, 7, 0, 4), Duration::from_secs(5));
        expired.on_check(&checked, Duration::from_millis(5900));
        let early = expired.clone().on_producers(LOG, &checked, none);
        assert_eq!(broke(early), Some(ProducerStateMatchesLog), "however old its timestamps are");
        expired.on_check(&checked, Duration::from_secs(6));
        expired.on_producers(LOG, &checked, none).unwrap();
        expired.on_appended(LOG, &numbered(3, 7, 0, 99)).unwrap();
        assert_eq!(
            broke(expired.on_producers(LOG, &remembered(0..3), none)),
            Some(ProducerStateMatchesLog)
        );
    }

    #[test]
    fn a_restart_keeps_all_batches_that_may_come_again() {
        let recovered = |told| three().on_recovered(LOG, &told, &Batches::default(), Offset(0));
        recovered(remembered(0..3)).unwrap();
        for wrong in [remembered(1..3), remembered(0..2), ProducerStates::default()] {
            assert_eq!(broke(recovered(wrong)), Some(ProducerStateMatchesLog));
        }
    }

    #[test]
    fn a_restart_may_bring_back_what_had_expired() {
        let batches: Batches = (0..4).map(|n| numbered(n, 7, 0, 2 * n as i32)).collect();
        let mut sequences = three();
        let nobody = ProducerStates { expired_at_ms: Some(1000), known: vec![], expiration_ms: 1 };
        sequences.on_check(&nobody, Duration::from_secs(1));
        sequences.on_producers(LOG, &nobody, &batches).unwrap();
        sequences.on_appended(LOG, &numbered(3, 7, 0, 6)).unwrap();
        let mut recovered = |told| sequences.on_recovered(LOG, &told, &batches, Offset(0));
        recovered(remembered(3..4)).unwrap();
        recovered(remembered(0..4)).unwrap();
        assert_eq!(broke(recovered(remembered(4..4))), Some(ProducerStateMatchesLog));
    }

    #[test]
    fn only_an_expired_producer_may_come_back_without_its_cleaned_batches() {
        let told = &remembered(0..0).known[0];
        let left = |forgotten, is_cleaned| {
            let mut known = ExpectedProducer { forgotten, ..three().by_id[&P].clone() };
            known.allow_cleaned(told, |_| is_cleaned);
            known.batches.len()
        };

        assert_eq!(left(true, true), 0);
        assert_eq!(left(false, true), 1);
        assert_eq!(left(true, false), 3);
    }

    #[test]
    fn a_snapshot_lacks_producers_that_had_expired() {
        let known = Vec::new;
        let nobody = |at| ProducerStates { expired_at_ms: at, known: known(), ..remembered(0..0) };
        let cut = |checked_ms| {
            let batches: Batches = (0..2).map(|n| numbered(n, 7, 0, 2 * n as i32)).collect();
            let mut sequences = three();
            sequences.on_check(&nobody(Some(0)), Duration::from_millis(checked_ms));
            sequences.on_producers(LOG, &nobody(Some(0)), &batches)?;
            sequences.on_truncated(&[numbered(2, 7, 0, 4)], &batches);
            sequences.on_rebuilt(Offset(0));
            sequences.on_producers(LOG, &nobody(None), &batches)
        };
        cut(1000).unwrap();
        assert_eq!(broke(cut(900)), Some(ProducerStateMatchesLog));
    }

    #[test]
    fn a_log_that_begins_anew_remembers_nobody() {
        let mut sequences = three();
        sequences.on_restarted();
        sequences.on_appended(LOG, &numbered(3, 7, 0, 4)).unwrap();
    }

    #[test]
    fn what_was_deleted_need_not_be_remembered() {
        three()
            .on_recovered(LOG, &ProducerStates::default(), &Batches::default(), Offset(6))
            .unwrap();
        let kept =
            three().on_recovered(LOG, &ProducerStates::default(), &Batches::default(), Offset(5));
        assert_eq!(broke(kept), Some(ProducerStateMatchesLog));
    }
}
