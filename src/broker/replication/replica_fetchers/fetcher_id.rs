//! Spreads the partitions of a leader over its fetchers. Pure.

use ottla_base::types::NodeId;

/// Each task receives on one core, so a node with many cores gets more tasks by default.
const CORES_PER_FETCHER: usize = 4;
const FETCHERS_BY_DEFAULT_MAX: usize = 8;

/// The tasks for each leader and log directory, unless `num.replica.fetchers` is set.
pub(super) fn fetchers_by_default(cores: usize) -> i32 {
    (cores / CORES_PER_FETCHER).clamp(1, FETCHERS_BY_DEFAULT_MAX) as i32
}

/// The lane of a partition: one that has the fewest others. A hash would not do, because a broker
/// leads few partitions of a topic, and those of one topic are busy together.
///
/// `count` is `num.replica.fetchers`, and `others_in` counts the other partitions of a lane.
pub(super) fn choose_lane(count: i32, current: Option<u8>, others_in: impl Fn(u8) -> usize) -> u8 {
    assert!(count >= 1, "a leader has a fetcher");
    let lanes = 0..=u8::try_from(count - 1).unwrap_or(u8::MAX);

    // A partition stays if it can, because a move costs a round.
    let cost = |lane: &u8| (others_in(*lane), Some(*lane) != current);
    lanes.min_by_key(cost).expect("there is a lane")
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
    use super::*;

    #[test]
    fn a_replica_that_is_only_near_does_not_change_its_task() {
        let live = FetcherId { leader: NodeId(1), directory: 0, lane: 0, catches_up: false };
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

    /// Assigns each partition in turn, as a new topic or a change of the option does.
    fn assign(lanes: &mut [Option<u8>], count: i32) -> Vec<usize> {
        let count_in =
            |lanes: &[Option<u8>], lane| lanes.iter().filter(|of| **of == Some(lane)).count();
        for partition in 0..lanes.len() {
            let current = lanes[partition].take();
            lanes[partition] = Some(choose_lane(count, current, |lane| count_in(lanes, lane)));
        }
        (0..count as u8).map(|lane| count_in(lanes, lane)).collect()
    }

    #[test]
    fn few_partitions_use_all_lanes_also_after_their_number_changes() {
        let mut lanes = [None; 8];
        assert_eq!(assign(&mut lanes, 8), [1; 8]);
        assert_eq!(assign(&mut lanes, 2), [4; 2]);
        assert_eq!(assign(&mut lanes, 4), [2; 4]);

        let before = lanes;
        assign(&mut lanes, 4);
        assert_eq!(lanes, before, "no partition moves without a need");
    }
}
