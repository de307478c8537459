//! The records that compaction may remove: all but the latest committed value of each key.
//!
//! When a tombstone or a marker may go is the subject of `CompactionKeepsLatest`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ottla_base::types::{Offset, ProducerId};
use ottla_protocol::records::batch::Batch;
use ottla_storage::log::txn_index;

use super::ledger::records_of;

#[derive(Default)]
pub struct Compaction {
    /// Most logs are never compacted, so their batches are never decoded.
    unread: Vec<Batch>,
    open_transactions: BTreeMap<ProducerId, Vec<Batch>>,
    latest: BTreeMap<Bytes, Offset>,
    removable: BTreeSet<Offset>,
}

impl Compaction {
    pub fn on_committed(&mut self, batch: Batch) {
        self.unread.push(batch);
    }

    pub fn removable(&mut self) -> &BTreeSet<Offset> {
        for batch in std::mem::take(&mut self.unread) {
            match batch.producer_id().filter(|_| batch.is_transactional()) {
                Some(producer) if batch.is_control() => self.on_marker(producer, &batch),
                Some(producer) => self.open_transactions.entry(producer).or_default().push(batch),
                None => self.on_visible(&batch),
            }
        }
        &self.removable
    }

    fn on_marker(&mut self, producer: ProducerId, marker: &Batch) {
        self.removable.insert(marker.base_offset());

        let aborts = txn_index::marker(marker).is_some_and(|marker| marker.aborts);
        for batch in self.open_transactions.remove(&producer).unwrap_or_default() {
            if aborts {
                self.removable.extend((batch.base_offset().0..batch.next_offset().0).map(Offset));
            } else {
                self.on_visible(&batch);
            }
        }
    }

    fn on_visible(&mut self, batch: &Batch) {
        for record in records_of(batch) {
            let offset = batch.offset_of(&record);
            if record.key.is_none() || record.value.is_none() {
                self.removable.insert(offset);
            }

            // A transaction may commit after a later record of the same key.
            let Some(key) = record.key else { continue };
            let latest = self.latest.entry(key).or_insert(offset);
            if *latest != offset {
                self.removable.insert(offset.min(*latest));
                *latest = offset.max(*latest);
            }
        }
    }
}
