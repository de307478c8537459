//! Compares the log of a follower with that of the leader, by leader epochs (KIP-595). Pure.

use ottla_base::types::{LeaderEpoch, Offset};
use ottla_storage::log::epochs::{EpochEndOffset, LeaderEpochs};

use crate::quorum::raft::messages::FetchCheck;
use crate::quorum::snapshot::SnapshotId;

/// The part of a log that the comparison needs.
pub struct LogSummary<'a> {
    pub start: Offset,
    pub end: Offset,
    pub epochs: &'a LeaderEpochs,
    /// The snapshots, oldest first. If the log does not start at 0, it starts at the end of one of them.
    pub snapshots: &'a [SnapshotId],
}

impl LogSummary<'_> {
    /// The epoch of the last record, which may be in a snapshot.
    pub fn last_epoch(&self) -> LeaderEpoch {
        let snapshot = self.snapshots.last().map(|snapshot| snapshot.epoch);
        self.epochs.latest().or(snapshot).unwrap_or(LeaderEpoch(0))
    }

    /// Compares the log of a replica that ends at `offset`, with a last record of `last_epoch`.
    pub fn check_fetch(&self, offset: Offset, last_epoch: LeaderEpoch) -> FetchCheck {
        let start = self.start;
        // The log start moves before the older snapshots are deleted, and these say nothing of the record before it.
        let first = self.snapshots.iter().find(|snapshot| snapshot.end >= start);
        if let (Some(first), Some(latest)) = (first, self.snapshots.last()) {
            let needs_snapshot = match offset {
                Offset(0) => latest.end > Offset(0),
                // A whole log knows all epochs. Kafka sends a snapshot here if the replica's epoch is
                // before that of the first one, but a broker needs the records of the moves that it has missed.
                _ if start == Offset(0) => false,
                _ => {
                    offset < start
                        || (offset == start && last_epoch != first.epoch)
                        || last_epoch < first.epoch
                }
            };
            if needs_snapshot {
                return FetchCheck::NeedsSnapshot(*latest);
            }
        }
        let ours = self.end_offset_for(last_epoch);
        if offset == Offset(0) || (ours.epoch == last_epoch && offset <= ours.end) {
            FetchCheck::Agrees
        } else {
            FetchCheck::Diverges(ours)
        }
    }

    /// The offset at which this log must be truncated, and the epoch of the record before it. `leader` is
    /// the end of the epoch of our last record in the leader's log.
    pub fn truncation(&self, leader: EpochEndOffset) -> (Offset, LeaderEpoch) {
        let ours = self.end_offset_for(leader.epoch);
        let end = if ours.epoch == leader.epoch { ours.end.min(leader.end) } else { ours.end };
        let before = self.epochs.epoch_for_offset(Offset(end.0 - 1));
        let snapshot = self.snapshots.iter().find(|snapshot| snapshot.end == end);
        let last_epoch = before.or(snapshot.map(|snapshot| snapshot.epoch));
        (end, last_epoch.unwrap_or(LeaderEpoch(0)))
    }

    fn end_offset_for(&self, epoch: LeaderEpoch) -> EpochEndOffset {
        let known = self.epochs.end_offset_for(epoch, self.end);
        known.unwrap_or(EpochEndOffset { epoch: self.last_epoch(), end: self.end })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_replica_gets_any_snapshot_that_has_records() {
        let (epochs, epoch) = (LeaderEpochs::default(), LeaderEpoch(0));
        for end in [Offset(0), Offset(1)] {
            let id = SnapshotId { end, epoch };
            let log = LogSummary { epochs: &epochs, snapshots: &[id], start: end, end };
            let needs_it = log.check_fetch(Offset(0), epoch) == FetchCheck::NeedsSnapshot(id);
            assert_eq!(needs_it, end > Offset(0));
        }
    }

    #[test]
    fn a_snapshot_below_the_log_start_does_not_vouch_for_a_diverged_replica() {
        let (start, mut epochs) = (Offset(7), LeaderEpochs::default());
        epochs.assign(LeaderEpoch(2), start);
        let older = SnapshotId { end: Offset(5), epoch: LeaderEpoch(1) };
        let latest = SnapshotId { end: start, epoch: LeaderEpoch(2) };
        let log =
            LogSummary { epochs: &epochs, snapshots: &[older, latest], start, end: Offset(9) };
        for offset in [start, Offset(8)] {
            assert_eq!(log.check_fetch(offset, older.epoch), FetchCheck::NeedsSnapshot(latest));
            assert_eq!(log.check_fetch(offset, latest.epoch), FetchCheck::Agrees);
        }
    }

    #[test]
    fn a_whole_log_is_compared_by_its_epochs_whatever_its_first_snapshot() {
        let (earlier, later, mut epochs) =
            (LeaderEpoch(1), LeaderEpoch(2), LeaderEpochs::default());
        epochs.assign(earlier, Offset(0));
        epochs.assign(later, Offset(5));
        let snapshots = &[SnapshotId { end: Offset(7), epoch: later }];
        let log = LogSummary { epochs: &epochs, snapshots, start: Offset(0), end: Offset(9) };

        assert_eq!(log.check_fetch(Offset(5), earlier), FetchCheck::Agrees);

        let ours = EpochEndOffset { epoch: earlier, end: Offset(5) };
        assert_eq!(log.check_fetch(Offset(6), earlier), FetchCheck::Diverges(ours));
    }

    #[test]
    fn a_log_that_loses_everything_has_epoch_0_in_elections() {
        let mut epochs = LeaderEpochs::default();
        epochs.assign(LeaderEpoch(2), Offset(0));
        let log = LogSummary { epochs: &epochs, snapshots: &[], start: Offset(0), end: Offset(3) };
        let leader = EpochEndOffset { epoch: LeaderEpoch(1), end: Offset(5) };
        assert_eq!(log.truncation(leader), (Offset(0), LeaderEpoch(0)));
    }

    #[test]
    fn an_empty_log_ends_before_the_first_epoch() {
        let (epochs, start) = (LeaderEpochs::default(), Offset(0));
        let log = LogSummary { epochs: &epochs, snapshots: &[], start, end: start };
        assert_eq!(log.last_epoch(), LeaderEpoch(0));
    }
}
