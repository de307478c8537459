//! What is committed in a partition, whichever node says so: a list that only grows (`OffsetNeverChanges`, `CommittedNeverChanges`, `OffsetsContiguous`).
//!
//! It is extended by the batches that a high watermark covers, at the moment it does. A node that
//! would show other records at an offset is caught before any consumer sees them.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::types::{LeaderEpoch, Offset};
use ottla_sim_invariants::Invariant::{CommittedNeverChanges, OffsetsContiguous};

use super::contents::Contents;
use super::image::Batch;
use super::{Log, Verdict, broken};

#[derive(Default)]
pub struct CommittedLog {
    /// By first offset, without overlaps.
    committed: BTreeMap<Offset, CommittedBatch>,
    /// Every batch that was ever written, also those that a crash took: an epoch has one leader,
    /// who writes each offset once.
    written: BTreeMap<(LeaderEpoch, Offset), u64>,
    /// Somebody said that all below is committed.
    end: Offset,
    /// What compaction made of batches on some node, by first offset.
    cleaned: BTreeMap<Offset, Cleaned>,
    /// Only of topics that set `cleanup.policy`.
    pub contents: Contents,
}

/// A batch that lost records, or all of them.
#[derive(Debug, Default)]
struct Cleaned {
    hashes: BTreeSet<u64>,
    is_removed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct CommittedBatch {
    end: Offset,
    epoch: LeaderEpoch,
    hash: u64,
}

impl CommittedLog {
    pub fn on_written(&mut self, log: Log, batch: &Batch) -> Verdict {
        let before = *self.written.entry((batch.epoch, batch.base)).or_insert(batch.hash);
        if before != batch.hash && !self.is_same(batch.base, before, batch.hash) {
            let evidence = format!(
                "{log} wrote two different batches at offset {} in epoch {}",
                batch.base, batch.epoch.0
            );
            return broken(OffsetsContiguous, evidence);
        }
        Ok(())
    }

    pub fn end(&self) -> Offset {
        self.end
    }

    /// A node replaces the batches `old` by `new`: others may have the old or the new ones.
    pub fn on_cleaned<'a>(&mut self, old: impl Iterator<Item = &'a Batch>, new: &[Batch]) {
        for batch in old {
            let after = new.iter().find(|after| after.base == batch.base);
            if after.is_some_and(|after| after.hash == batch.hash) {
                continue;
            }
            let cleaned = self.cleaned.entry(batch.base).or_default();
            cleaned.hashes.extend([batch.hash].into_iter().chain(after.map(|after| after.hash)));
            cleaned.is_removed |= after.is_none();
        }
    }

    /// Whether two replicas hold the same batch there, as far as compaction has left it.
    pub fn is_same(&self, base: Offset, one: u64, other: u64) -> bool {
        let are_known =
            |cleaned: &Cleaned| [one, other].iter().all(|it| cleaned.hashes.contains(it));
        one == other || self.cleaned.get(&base).is_some_and(are_known)
    }

    /// Whether compaction has removed all that was between two offsets.
    pub fn has_gap(&self, from: Offset, to: Offset) -> bool {
        let is_removed = |base: &Offset| self.cleaned.get(base).is_some_and(|it| it.is_removed);
        from == to || from < to && self.committed.range(from..to).all(|(base, _)| is_removed(base))
    }

    pub fn on_high_watermark(&mut self, offset: Offset) {
        self.end = self.end.max(offset);
    }

    /// Is it this very batch that is committed there?
    pub fn has(&self, batch: &Batch) -> bool {
        let Batch { base, end, epoch, hash, .. } = *batch;
        let is_it = |it: &CommittedBatch| {
            (it.end, it.epoch) == (end, epoch) && self.is_same(base, it.hash, hash)
        };
        self.committed.get(&base).is_some_and(is_it)
    }

    /// The high watermark of `log` covers the batch.
    pub fn on_committed(&mut self, log: Log, batch: &Batch) -> Verdict {
        let Batch { base, end, epoch, hash, .. } = *batch;
        let committed = CommittedBatch { end, epoch, hash };
        let before = self.committed.range(..end).next_back().map(|(base, known)| (*base, *known));
        match before {
            Some((at, _)) if at == base && self.has(batch) => Ok(()),
            Some((at, known)) if known.end > base => {
                let evidence = format!(
                    "{log} commits {base} to {end} of epoch {} (hash {hash:016x}); committed is {at} \
                     to {} of epoch {} (hash {:016x})",
                    epoch.0, known.end, known.epoch.0, known.hash
                );
                broken(CommittedNeverChanges, evidence)
            }
            _ => {
                self.committed.insert(base, committed);
                Ok(())
            }
        }
    }

    /// Nobody is bound to remember what lay at or after `end`: its topic does not sync.
    pub fn forget_from(&mut self, end: Offset) {
        self.committed.split_off(&end);
        self.contents.forget_from(end);
        self.end = self.end.min(end);
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{LOG, batch, broke};
    use super::*;

    #[test]
    fn what_is_committed_may_be_said_again() {
        let mut committed_log = CommittedLog::default();
        for _ in 0..2 {
            committed_log.on_committed(LOG, &batch(0, 5, 1, 7)).unwrap();
            committed_log.on_committed(LOG, &batch(5, 6, 2, 8)).unwrap();
        }
        assert_eq!(committed_log.committed.len(), 2);
    }

    #[test]
    fn another_batch_at_a_committed_offset_is_caught() {
        for other in [batch(0, 5, 1, 9), batch(0, 5, 2, 7), batch(0, 4, 1, 7), batch(3, 5, 1, 7)] {
            let mut committed_log = CommittedLog::default();
            committed_log.on_committed(LOG, &batch(0, 5, 1, 7)).unwrap();
            assert_eq!(
                broke(committed_log.on_committed(LOG, &other)),
                Some(CommittedNeverChanges),
                "{other:?}"
            );
        }
    }

    #[test]
    fn what_a_relaxed_topic_lost_may_be_written_anew() {
        let mut committed_log = CommittedLog::default();
        committed_log.on_committed(LOG, &batch(0, 5, 1, 7)).unwrap();
        committed_log.on_committed(LOG, &batch(5, 6, 1, 8)).unwrap();
        committed_log.forget_from(Offset(5));
        committed_log.on_committed(LOG, &batch(5, 8, 2, 9)).unwrap();
    }

    #[test]
    fn an_epoch_that_writes_an_offset_twice_is_caught() {
        let mut committed_log = CommittedLog::default();
        committed_log.on_written(LOG, &batch(0, 5, 1, 7)).unwrap();
        committed_log.on_written(LOG, &batch(0, 5, 2, 8)).unwrap();
        assert_eq!(
            broke(committed_log.on_written(LOG, &batch(0, 5, 1, 8))),
            Some(OffsetsContiguous)
        );
    }
}
