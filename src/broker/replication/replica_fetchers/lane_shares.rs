//! Divides the bytes of one response between the lanes that a node has by default. Pure.
//!
//! More lanes spread a copy over more cores. Together they should ask for what one lane would: less
//! costs round trips, and more costs memory, and lengthens the disk's queue before small appends.
//! So each lane has an even share, and may also ask for what the others have left unused.

use std::collections::BTreeMap;

/// Of the lanes of one leader and log directory. Those that catch up have their own.
#[derive(Debug, Default)]
pub(super) struct LaneShares {
    /// The bytes of the last response of each lane that has had one.
    used: BTreeMap<u8, usize>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct ResponseLimits {
    /// What all lanes together should get in one round.
    pub total_bytes: usize,
    /// What one partition may get in one round.
    pub partition_bytes: usize,
    pub lanes: usize,
}

impl LaneShares {
    /// The most bytes that the next response of `lane` may have.
    pub fn bytes_max(&self, lane: u8, limits: ResponseLimits) -> usize {
        let even_share = limits.total_bytes / limits.lanes;

        // Lanes often begin together, and each would find the whole unused.
        if !self.used.contains_key(&lane) {
            return even_share;
        }

        let others = self.used.iter().filter(|(other, _)| **other != lane);
        let used_by_others: usize = others.map(|(_, bytes)| bytes).sum();

        // A batch cannot be divided, so the lanes need some slack to use up the whole.
        let unused = (limits.total_bytes + limits.partition_bytes).saturating_sub(used_by_others);
        unused.clamp(even_share, limits.total_bytes)
    }

    pub fn on_response(&mut self, lane: u8, bytes: usize) {
        self.used.insert(lane, bytes);
    }

    /// The lane has nothing to fetch, or its request has failed.
    pub fn on_stopped(&mut self, lane: u8) {
        self.used.remove(&lane);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    struct Copy {
        rounds: usize,
        largest_round_bytes: usize,
    }

    /// Each lane has so many partitions that are 40 batches behind. The lanes take turns.
    fn copy(partitions: &[usize], batch_bytes: usize) -> Copy {
        let limits =
            ResponseLimits { total_bytes: 10 * MIB, partition_bytes: MIB, lanes: partitions.len() };
        let mut shares = LaneShares::default();
        let mut behind: Vec<usize> = partitions.iter().map(|count| 40 * count).collect();
        let mut copy = Copy { rounds: 0, largest_round_bytes: 0 };

        while behind.iter().any(|batches| *batches > 0) {
            let mut round_bytes = 0;
            for (lane, batches) in behind.iter_mut().enumerate() {
                let fitting = shares.bytes_max(lane as u8, limits) / batch_bytes;
                let sent = fitting.min(partitions[lane] * (MIB / batch_bytes)).min(*batches);

                shares.on_response(lane as u8, sent * batch_bytes);
                *batches -= sent;
                round_bytes += sent * batch_bytes;
            }
            copy.rounds += 1;
            copy.largest_round_bytes = copy.largest_round_bytes.max(round_bytes);
        }
        copy
    }

    #[test]
    fn eight_lanes_need_about_the_rounds_and_the_memory_of_one() {
        for batch_bytes in [16 << 10, 300_000, 700_000, 900_000] {
            for each in [1, 2, 3, 50] {
                let one = copy(&[8 * each], batch_bytes);
                let eight = copy(&[each; 8], batch_bytes);

                // Whole batches do not divide evenly, so some lanes end before the others.
                let rounds_max = one.rounds + one.rounds / 20;
                assert!(eight.rounds <= rounds_max, "{each} partitions, {batch_bytes} bytes");
                assert!(eight.largest_round_bytes <= 12 * MIB);
            }
        }
    }

    #[test]
    fn the_only_busy_lane_gets_the_whole_after_its_first_round() {
        let one = copy(&[30], 900_000);
        let eight = copy(&[0, 0, 0, 30, 0, 0, 0, 0], 900_000);
        assert!(eight.rounds <= one.rounds + 1);
    }

    #[test]
    fn a_lane_keeps_its_share_beside_one_that_has_taken_the_whole() {
        let limits = ResponseLimits { total_bytes: 8 * MIB, partition_bytes: 1, lanes: 8 };
        let mut shares = LaneShares::default();
        shares.on_response(0, 8 * MIB);
        shares.on_response(1, 0);
        assert_eq!(shares.bytes_max(1, limits), MIB);

        shares.on_stopped(0);
        assert_eq!(shares.bytes_max(1, limits), 8 * MIB);
    }
}
