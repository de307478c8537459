//! Works out which records the requests of clients have given up.

use ottla_base::types::Offset;
use ottla_metadata::topic::PartitionRegistration;
use ottla_protocol::records::batch::Batch;

use super::ledger::{Ledger, Records};
use super::requests::Requested;

/// Compaction counts the timestamps of a batch from its delete horizon, which makes them longer.
const RECORD_GROWTH_BYTES_MAX: u64 = 10;

/// What is true of a partition at the moment of a removal.
pub struct Circumstances<'a> {
    pub requested: Requested,
    /// `None` if the committed metadata does not have the partition.
    pub registration: Option<&'a PartitionRegistration>,
    /// Whose disk loses the records. `None` for the store.
    pub node: Option<usize>,
    /// The latest time that any node's clock has shown.
    pub wall_ms: i64,
    /// Some node has lost its power, or a sync has failed.
    pub has_lost_unsynced: bool,
}

impl Circumstances<'_> {
    /// Takes the records out of `lost` whose loss was requested.
    pub fn subtract_requested(&self, ledger: &mut Ledger, lost: &mut Records) {
        let requested = &self.requested;
        let is_deleted = requested.deletion && self.registration.is_none();
        let leaves_store = requested.deletion_from_store && self.node.is_none();
        let is_unsynced = requested.relaxed_syncs && self.has_lost_unsynced;
        if is_deleted || leaves_store || is_unsynced || requested.pruning {
            return lost.clear();
        }

        lost.retain(|record| record.offset >= ledger.deleted_end);

        // Without its tiers a log starts where its leader's disk does, and a slower replica follows.
        let others = ledger.replicas.iter().filter(|(node, _)| Some(**node) != self.node);
        let local_start = others.map(|(_, replica)| replica.removed_end).max();
        let untiered_end = ledger.unstored_end.min(local_start.unwrap_or_default());
        lost.retain(|record| record.offset >= untiered_end);

        let excess_end = self.excess_end(ledger).unwrap_or_default();
        lost.retain(|record| record.batch.base >= excess_end);
        lost.retain(|record| !self.is_too_old(&ledger.written[&record.batch]));

        if requested.compaction {
            let removable = ledger.compaction.removable();
            lost.retain(|record| !removable.contains(&record.offset));
        }

        if requested.reassignment
            && let Some(replica) = self.node.and_then(|node| ledger.replicas.get(&node))
        {
            lost.retain(|record| record.offset >= replica.handed_over_end);
        }

        if requested.unclean_election
            && let Some(registration) = self.registration
        {
            lost.retain(|record| record.batch.epoch >= registration.leader_epoch);
        }
    }

    fn is_too_old(&self, batch: &Batch) -> bool {
        let age_ms = self.wall_ms.saturating_sub(batch.max_timestamp_ms());
        self.requested.retention_ms.is_some_and(|retention_ms| age_ms > retention_ms)
    }

    /// The log has `retention.bytes` without the batches below this offset.
    fn excess_end(&self, ledger: &Ledger) -> Option<Offset> {
        let retention_bytes = self.requested.retention_bytes? as u64;
        let growth = if self.requested.compaction { RECORD_GROWTH_BYTES_MAX } else { 0 };

        let mut later_bytes = 0;
        for batch in ledger.written.values().rev() {
            if later_bytes >= retention_bytes {
                return Some(batch.next_offset());
            }
            later_bytes += u64::from(batch.size_bytes()) + growth * u64::from(batch.record_count());
        }
        None
    }
}
