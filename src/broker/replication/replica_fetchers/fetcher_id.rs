//! Spreads the partitions of a leader over its fetchers. Pure.

use crate::types::{NodeId, TopicIdPartition};

/// Each task receives on one core, so a node with many cores gets more tasks by default.
const CORES_PER_FETCHER: usize = 4;
const FETCHERS_BY_DEFAULT_MAX: usize = 8;

/// The tasks for each leader and log directory, unless `num.replica.fetchers` is set.
pub(super) fn fetchers_by_default(cores: usize) -> i32 {
    (cores / CORES_PER_FETCHER).clamp(1, FETCHERS_BY_DEFAULT_MAX) as i32
}

/// A task that copies partitions. Each has its own connection and fetch session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FetcherId {
    pub leader: NodeId,
    /// The index of the log directory on this broker.
    pub directory: usize,
    pub lane: u8,
    /// Its replicas lack committed records. So they are not in the ISR, and no producer waits for
    /// them, while their reads may be large and cold.
    pub catches_up: bool,
}

/// Where a round has left a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// It lacks committed records.
    Behind,
    /// It has all committed records, but is outside the ISR, and the leader may have many more.
    Nearing,
    CaughtUp,
}

impl FetcherId {
    /// Whether a replica stays with this task, or goes to its twin. That takes a moment, in which
    /// a busy partition falls behind again. So one that is only near stays where it is.
    pub fn keeps(self, progress: Progress) -> bool {
        match progress {
            Progress::Behind => self.catches_up,
            Progress::Nearing => true,
            Progress::CaughtUp => !self.catches_up,
        }
    }

    /// `count` is `num.replica.fetchers`.
    pub fn of(
        leader: NodeId,
        directory: usize,
        (topic, index): TopicIdPartition,
        count: i32,
    ) -> FetcherId {
        assert!(count >= 1, "a leader has a fetcher");
        // A broker leads every n-th partition, so the index modulo n would put them all into one lane.
        let bytes = [&topic.0[..], &index.to_be_bytes()].concat();
        let lane = crc32c::crc32c(&bytes) % count.unsigned_abs().min(1 << u8::BITS);
        FetcherId { leader, directory, lane: lane as u8, catches_up: false }
    }

    /// The task that has the same partitions when they are catching up, or when they are not.
    pub fn twin(self) -> FetcherId {
        FetcherId { catches_up: !self.catches_up, ..self }
    }

    /// Distinguishes the connections to one leader.
    pub fn connection(self) -> u32 {
        (self.directory as u32 * 2 + u32::from(self.catches_up)) << u8::BITS | u32::from(self.lane)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::types::TopicId;

    #[test]
    fn a_replica_that_is_only_near_does_not_change_its_task() {
        let live = FetcherId::of(NodeId(1), 0, (TopicId([7; 16]), 0), 1);
        let kept_by = |id: FetcherId| {
            [Progress::Behind, Progress::Nearing, Progress::CaughtUp]
                .map(|progress| id.keeps(progress))
        };

        assert_eq!(kept_by(live), [false, true, true]);
        assert_eq!(kept_by(live.twin()), [true, true, false]);
    }

    #[test]
    fn a_node_with_more_cores_has_more_fetchers() {
        assert_eq!([1, 2, 7, 8, 32, 256].map(fetchers_by_default), [1, 1, 1, 2, 8, 8]);
    }

    #[test]
    fn the_partitions_of_one_leader_use_all_lanes_and_no_other() {
        for count in 1..=8 {
            let led = (0..64).map(|n| (TopicId([7; 16]), n * count));
            let lanes: BTreeSet<i32> =
                led.map(|id| FetcherId::of(NodeId(1), 0, id, count).lane.into()).collect();
            assert_eq!(lanes, (0..count).collect());
        }
    }
}
