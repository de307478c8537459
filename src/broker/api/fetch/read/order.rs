//! The order in which a fetch reads its partitions, which decides who gets the room of a response.
//!
//! As in Kafka, the partitions of a session take turns: the first one with records gets at least a
//! batch, and each one that gets records moves to the end. A live producer would thus wait for the
//! turns of all bulk partitions. So a follower first gets the partitions that had little to send at
//! their last read. While its disk has enough bulk, it asks for nothing else.
//!
//! **Invariant.** Nobody starves. The partitions that go ahead take at most half of the response,
//! and the first of the others still gets its batch. A response exceeds its limit only by that one.

use ottla_storage::partition::fetch::FetchParams;

use super::limits::FetchLimits;
use super::{ActivePartition, FetchRead, MISFITS_MAX, PartitionRead};
use crate::fetches::fetch_sessions::{FetchSession, RequestedPartition};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Turn {
    /// The partition gets all its records if they fit into these bytes, and otherwise none.
    Ahead {
        bytes_max: u32,
    },
    /// No partition has got records in its turn yet, so this one gets at least a batch.
    First,
    Ordinary,
}

impl Turn {
    pub(super) fn limit(self, params: &mut FetchParams) {
        match self {
            Turn::Ahead { bytes_max } => {
                params.bytes_max = params.bytes_max.min(bytes_max);
                params.at_least_one = false;
            }
            Turn::First => params.at_least_one = true,
            Turn::Ordinary => {}
        }
    }

    /// Notes whether the partition has little, and takes back what it must not get before its turn.
    pub(super) fn check(
        self,
        served: &mut PartitionRead,
        target: &RequestedPartition,
        limits: &FetchLimits,
    ) {
        // `available` ends at the partition's own limit, so reaching that limit means much.
        let partition_bytes_max = target.partition_bytes_max.max(0) as u32;
        served.has_little = served.available < limits.little_bytes.min(partition_bytes_max);

        let is_complete = served.len == served.available && (served.len > 0 || served.is_at_end);
        if matches!(self, Turn::Ahead { .. }) && !is_complete {
            served.drop_records();
            served.is_held_back = true;
        }
    }
}

impl FetchRead<'_> {
    /// Reads each partition for the first time in this request.
    pub(super) async fn read_in_order(&mut self, session: &FetchSession) {
        if self.limits.wants_only_little {
            for index in 0..self.partitions.len() {
                self.read(index, self.turn_ahead(index, session)).await;
            }
            return;
        }

        let had_little = |active: &ActivePartition| session.had_little(active.place);
        let is_mixed = self.limits.reader.follower.is_some()
            && self.partitions.iter().any(had_little)
            && !self.partitions.iter().all(had_little);
        let goes_ahead = |active: &ActivePartition| is_mixed && had_little(active);

        for index in 0..self.partitions.len() {
            if goes_ahead(&self.partitions[index]) {
                self.read(index, self.turn_ahead(index, session)).await;
            }
        }
        self.misfits = 0;

        let bytes_ahead = self.bytes;
        for index in 0..self.partitions.len() {
            let active = &self.partitions[index];
            if !goes_ahead(active) || active.served.is_held_back {
                let turn = if self.bytes == bytes_ahead { Turn::First } else { Turn::Ordinary };
                self.read(index, turn).await;
            }
        }
    }

    fn turn_ahead(&self, index: usize, session: &FetchSession) -> Turn {
        // A read of no bytes searches no index, and still learns the offsets of the partition.
        if !session.had_little(self.partitions[index].place) || self.misfits >= MISFITS_MAX {
            return Turn::Ahead { bytes_max: 0 };
        }

        let half = u64::from(self.limits.bytes_max / 2);
        let room = half.checked_sub(self.bytes).expect("those ahead take at most half");
        Turn::Ahead { bytes_max: self.limits.little_bytes.min(room as u32) }
    }
}
