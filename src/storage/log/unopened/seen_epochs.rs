//! Works out the leader epochs of a damaged log from its batches. Pure.
//!
//! No checksum covers the epoch of a batch, so only its neighbours show that one is corrupt. A wrong
//! guess does no harm: the copies of other replicas then have other epochs, and are refused.

use crate::log::epochs::LeaderEpochs;
use crate::types::{LeaderEpoch, Offset};

/// The epochs of the batches with a right checksum, in the order of the log.
#[derive(Default)]
pub(super) struct SeenEpochs {
    runs: Vec<Run>,
    follows_hole: bool,
}

/// Batches in a row with the same epoch.
struct Run {
    epoch: LeaderEpoch,
    start: Offset,
    batches: u64,
    follows_hole: bool,
}

pub(super) struct LearnedEpochs {
    pub epochs: LeaderEpochs,
    /// The epochs that were first seen behind a hole, by the offset of that batch. They may have
    /// begun in the hole, so nothing tells its own batches from those of a diverged replica.
    pub uncertain_starts: Vec<Offset>,
}

impl SeenEpochs {
    pub fn on_batch(&mut self, start: Offset, epoch: LeaderEpoch) {
        let follows_hole = std::mem::take(&mut self.follows_hole);
        match self.runs.last_mut() {
            Some(run) if run.epoch == epoch => run.batches += 1,
            _ => self.runs.push(Run { epoch, start, batches: 1, follows_hole }),
        }
    }

    pub fn on_hole(&mut self) {
        self.follows_hole = true;
    }

    /// Adds the credible epochs to the `earlier` ones of a log that begins at `first_base`.
    pub fn learn(
        self,
        earlier: LeaderEpochs,
        first_base: Offset,
        max: LeaderEpoch,
    ) -> LearnedEpochs {
        let mut learned = LearnedEpochs { epochs: earlier, uncertain_starts: Vec::new() };
        let mut follows_corrupt_epoch = false;

        for (index, run) in self.runs.iter().enumerate() {
            let latest = learned.epochs.latest();
            let is_corrupt = !(0..=max.0).contains(&run.epoch.0)
                || latest.is_some_and(|latest| run.epoch < latest)
                || (latest < Some(run.epoch) && self.is_outvoted(index, latest));

            if !is_corrupt && latest < Some(run.epoch) {
                // No epoch comes before the first one, so a hole before its batches is of it, too.
                let is_first = run.epoch == LeaderEpoch(0);
                learned.epochs.assign(run.epoch, if is_first { first_base } else { run.start });
                if !is_first && (run.follows_hole || follows_corrupt_epoch) {
                    learned.uncertain_starts.push(run.start);
                }
            }
            follows_corrupt_epoch = is_corrupt;
        }
        learned
    }

    /// Whether the run is a single batch, and those behind it fall back to a possible epoch.
    fn is_outvoted(&self, index: usize, latest: Option<LeaderEpoch>) -> bool {
        let [run, next, rest @ ..] = &self.runs[index..] else { return false };
        let falls_back =
            next.epoch < run.epoch && Some(next.epoch) >= latest.max(Some(LeaderEpoch(0)));
        let is_confirmed =
            next.batches == 1 && rest.first().is_some_and(|it| it.epoch == run.epoch);
        run.batches == 1 && falls_back && !is_confirmed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOLE: i32 = i32::MIN;

    /// Each batch has one record.
    fn learn(batches: &[i32]) -> (String, Vec<Offset>) {
        let mut seen = SeenEpochs::default();
        for (offset, &epoch) in (0..).zip(batches) {
            match epoch {
                HOLE => seen.on_hole(),
                epoch => seen.on_batch(Offset(offset), LeaderEpoch(epoch)),
            }
        }

        let learned = seen.learn(LeaderEpochs::default(), Offset(0), LeaderEpoch(5));
        let entries = learned.epochs.entries().iter();
        let starts: Vec<_> =
            entries.map(|entry| format!("{}@{}", entry.epoch.0, entry.start)).collect();
        (starts.join(" "), learned.uncertain_starts)
    }

    #[test]
    fn one_corrupt_epoch_is_outvoted_by_its_neighbours() {
        for batches in [[1, 0, 0, 0], [0, 1, 0, 0], [0, 0, 1, 0], [0, 64, 0, 0], [HOLE, 0, -1, 0]] {
            assert_eq!(learn(&batches), ("0@0".to_owned(), vec![]), "{batches:?}");
        }
        assert_eq!(learn(&[0, 1, 0, 1]), ("0@0 1@1".to_owned(), vec![]));
    }

    #[test]
    fn an_epoch_that_is_first_seen_behind_damage_may_have_begun_in_it() {
        for batches in [[0, HOLE, 2, 2], [0, 66, 2, 2]] {
            assert_eq!(learn(&batches), ("0@0 2@2".to_owned(), vec![Offset(2)]), "{batches:?}");
        }
    }
}
