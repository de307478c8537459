//! The start offset of each leader epoch: the file `leader-epoch-checkpoint` in memory.
//!
//! Pure. Invariants, checked after every change: epochs and start offsets both strictly grow, so the
//! records of a leader are between its entry and the next one.

use ottla_base::types::{LeaderEpoch, Offset};
use serde::{Deserialize, Serialize};

use crate::log::checkpoint_file;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderEpochs {
    entries: Vec<EpochEntry>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EpochEntry {
    pub epoch: LeaderEpoch,
    pub start: Offset,
}

/// The end offset of an epoch, for OffsetForLeaderEpoch and for the truncation of followers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct EpochEndOffset {
    pub epoch: LeaderEpoch,
    pub end: Offset,
}

/// The log has records of a newer leader epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("leader epoch {} is older than epoch {} of existing records", epoch.0, latest.0)]
pub struct StaleLeaderEpoch {
    pub epoch: LeaderEpoch,
    pub latest: LeaderEpoch,
}

/// Stands for an unknown epoch in Kafka's protocol.
const UNDEFINED: LeaderEpoch = LeaderEpoch(-1);

impl LeaderEpochs {
    pub fn latest(&self) -> Option<LeaderEpoch> {
        self.entries.last().map(|entry| entry.epoch)
    }

    pub fn entries(&self) -> &[EpochEntry] {
        &self.entries
    }

    /// Checks that epochs do not decrease along the log. Recovery would remove records of an older leader
    /// after those of a newer one, because it takes them for the remains of a truncation.
    pub fn check_follows(&self, epoch: LeaderEpoch) -> Result<(), StaleLeaderEpoch> {
        match self.latest() {
            Some(latest) if epoch < latest => Err(StaleLeaderEpoch { epoch, latest }),
            _ => Ok(()),
        }
    }

    /// Adds an entry: the leader of `epoch`, which is not older than the latest one, writes from `start`
    /// on. Entries without records are removed. Returns whether the entries changed.
    pub fn assign(&mut self, epoch: LeaderEpoch, start: Offset) -> bool {
        assert!(self.check_follows(epoch).is_ok(), "epochs never decrease along a log");
        match self.entries.last() {
            // Only the first batch of an epoch changes the entries.
            Some(last) if last.epoch == epoch && last.start <= start => return false,
            _ => {}
        }
        self.entries.retain(|entry| entry.epoch < epoch && entry.start < start);
        self.entries.push(EpochEntry { epoch, start });
        self.check();
        true
    }

    /// The end of the largest epoch that is not above `requested`. The latest epoch ends at the end of the
    /// log, and an epoch before the first entry ends at the start of that. `None` if there are no entries,
    /// or `requested` is above the latest epoch.
    pub fn end_offset_for(
        &self,
        requested: LeaderEpoch,
        log_end: Offset,
    ) -> Option<EpochEndOffset> {
        let above = self.entries.partition_point(|entry| entry.epoch <= requested);
        match (above.checked_sub(1).map(|at| self.entries[at]), self.entries.get(above)) {
            (Some(floor), Some(next)) => {
                Some(EpochEndOffset { epoch: floor.epoch, end: next.start })
            }
            (None, Some(next)) if requested != UNDEFINED => {
                Some(EpochEndOffset { epoch: requested, end: next.start })
            }
            (Some(last), None) if last.epoch == requested => {
                Some(EpochEndOffset { epoch: requested, end: log_end })
            }
            _ => None,
        }
    }

    /// The epoch that wrote `offset`.
    pub fn epoch_for_offset(&self, offset: Offset) -> Option<LeaderEpoch> {
        let above = self.entries.partition_point(|entry| entry.start <= offset);
        above.checked_sub(1).map(|at| self.entries[at].epoch)
    }

    /// To be called when the log was truncated to `end`. Returns whether the entries changed.
    pub fn truncate_end(&mut self, end: Offset) -> bool {
        let keep = self.entries.partition_point(|entry| entry.start < end);
        let changed = keep < self.entries.len();
        self.entries.truncate(keep);
        changed
    }

    /// To be called when the start of the log has moved. The epoch of the first record then begins at
    /// `start`. Returns whether the entries changed.
    pub fn truncate_start(&mut self, start: Offset) -> bool {
        let above = self.entries.partition_point(|entry| entry.start <= start);
        let Some(covering) = above.checked_sub(1) else { return false };
        let changed = covering > 0 || self.entries[covering].start < start;
        self.entries.drain(..covering);
        self.entries[0].start = start;
        self.check();
        changed
    }

    pub fn clear(&mut self) {
        self.entries.clear();
    }

    /// The lines of `leader-epoch-checkpoint`.
    pub fn to_text(&self) -> String {
        let header = checkpoint_file::header(self.entries.len());
        let lines = self.entries.iter().map(|e| format!("{} {}\n", e.epoch.0, e.start));
        std::iter::once(header).chain(lines).collect()
    }

    /// Reads the format of `to_text`. `None` if the text is invalid.
    pub fn parse(contents: &str) -> Option<LeaderEpochs> {
        let mut epochs = LeaderEpochs::default();
        for (_, line) in checkpoint_file::entries(contents).ok()? {
            let (epoch, start) = line.split_once(' ')?;
            let entry = EpochEntry {
                epoch: LeaderEpoch(epoch.parse().ok()?),
                start: Offset(start.parse().ok()?),
            };
            let grows = epochs
                .entries
                .last()
                .is_none_or(|last| last.epoch < entry.epoch && last.start < entry.start);
            if !grows || entry.epoch.0 < 0 || entry.start.0 < 0 {
                return None;
            }
            epochs.entries.push(entry);
        }
        Some(epochs)
    }

    fn check(&self) {
        // The entries before the last two did not change since they were checked.
        if let [.., before, last] = self.entries[..] {
            assert!(before.epoch < last.epoch, "epochs grow along the log");
            assert!(before.start < last.start, "each epoch begins after the one before it");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn epochs(pairs: &[(i32, i64)]) -> LeaderEpochs {
        let entries = pairs
            .iter()
            .map(|&(e, s)| EpochEntry { epoch: LeaderEpoch(e), start: Offset(s) })
            .collect();
        LeaderEpochs { entries }
    }

    fn end(epoch: i32, end: i64) -> Option<EpochEndOffset> {
        Some(EpochEndOffset { epoch: LeaderEpoch(epoch), end: Offset(end) })
    }

    #[test]
    fn an_epoch_ends_where_the_next_begins() {
        let known = epochs(&[(2, 10), (4, 20), (7, 30)]);
        let ask = |epoch| known.end_offset_for(LeaderEpoch(epoch), Offset(35));
        assert_eq!(ask(7), end(7, 35), "the latest ends with the log");
        assert_eq!(ask(4), end(4, 30));
        assert_eq!(ask(5), end(4, 30), "an epoch that wrote nothing here: the one before it");
        assert_eq!(ask(1), end(1, 10), "before all that is known");
        assert_eq!(ask(8), None, "from the future");
        assert_eq!(ask(-1), None);
        assert_eq!(LeaderEpochs::default().end_offset_for(LeaderEpoch(0), Offset(0)), None);
    }

    #[test]
    fn a_new_epoch_replaces_an_older_one_that_wrote_nothing() {
        let mut known = epochs(&[(0, 0), (3, 5)]);
        assert!(known.assign(LeaderEpoch(4), Offset(5)));
        assert_eq!(known, epochs(&[(0, 0), (4, 5)]));
        assert!(!known.assign(LeaderEpoch(4), Offset(9)), "its first offset is known");
        assert!(known.assign(LeaderEpoch(5), Offset(9)));
        assert_eq!(known, epochs(&[(0, 0), (4, 5), (5, 9)]));
        assert_eq!(known.epoch_for_offset(Offset(8)), Some(LeaderEpoch(4)));
    }

    #[test]
    fn truncation_forgets_what_lies_outside_and_anchors_the_start() {
        let mut known = epochs(&[(0, 0), (4, 5), (5, 9)]);
        assert!(known.truncate_end(Offset(9)));
        assert!(!known.truncate_end(Offset(9)));
        assert!(known.truncate_start(Offset(7)));
        assert_eq!(known, epochs(&[(4, 7)]));
        assert!(!known.truncate_start(Offset(7)));
        assert!(known.truncate_start(Offset(12)));
        assert_eq!(known, epochs(&[(4, 12)]), "the last epoch stays known in an empty log");
    }

    #[test]
    fn the_file_reads_back_and_nonsense_does_not() {
        let known = epochs(&[(0, 60), (2, 100)]);
        assert_eq!(known.to_text(), "0\n2\n0 60\n2 100\n");
        assert_eq!(LeaderEpochs::parse(&known.to_text()), Some(known));
        assert_eq!(LeaderEpochs::parse("0\n0\n"), Some(LeaderEpochs::default()));
        for bad in ["", "1\n0\n", "0\n2\n0 60\n", "0\n1\n0\n", "0\n2\n2 5\n1 9\n", "0\n1\n-1 0\n"] {
            assert_eq!(LeaderEpochs::parse(bad), None, "{bad:?}");
        }
    }
}
