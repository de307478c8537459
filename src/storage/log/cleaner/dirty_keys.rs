//! The first pass over a log that is cleaned: finds the latest offset of each key in its dirty part. Pure.

use ottla_base::types::Offset;
use ottla_protocol::records::batch::Batch;

use crate::log::cleaner::filter::UnreadableBatch;
use crate::log::cleaner::hashed_records::HashedRecords;
use crate::log::cleaner::offset_map::OffsetMap;
use crate::log::cleaner::transactions::Transactions;

pub struct DirtyKeys {
    pub latest: OffsetMap,
    transactions: Transactions,
    from: Offset,
    /// The keys of all records from `from` up to here are in the map.
    mapped_end: Offset,
    is_full: bool,
}

impl DirtyKeys {
    pub fn new(latest: OffsetMap, transactions: Transactions, from: Offset) -> DirtyKeys {
        DirtyKeys { latest, transactions, from, mapped_end: from, is_full: false }
    }

    pub fn mapped_end(&self) -> Offset {
        self.mapped_end
    }

    /// Whether the map is full. Then the next cleaning continues with the rest of the log.
    pub fn is_full(&self) -> bool {
        self.is_full
    }

    /// Adds the keys of the next batches of the log.
    pub fn on_batches(mut self, batches: &[Batch]) -> Result<DirtyKeys, UnreadableBatch> {
        for batch in batches {
            batch.verify_crc().map_err(|error| UnreadableBatch::new(batch, &error))?;
            let is_unneeded = self.transactions.on_batch(batch);
            if !is_unneeded && !batch.is_control() && !self.map(batch)? {
                self.is_full = true;
                break;
            }
            self.mapped_end = self.mapped_end.max(batch.next_offset());
        }
        Ok(self)
    }

    fn map(&mut self, batch: &Batch) -> Result<bool, UnreadableBatch> {
        let mut records = HashedRecords::new(UnreadableBatch::records(batch));
        while let Some((record, key)) = records.next(&self.latest)? {
            let offset = batch.offset_of(&record);
            if let Some(key) = key
                && offset >= self.from
                && !self.latest.put(key, offset)
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// To be called at the end of a segment. The next one begins at `next`, and there are no records in
    /// between.
    pub fn on_segment_end(&mut self, next: Offset) {
        assert!(!self.is_full, "the rest of the segment was not read");
        self.mapped_end = self.mapped_end.max(next);
    }
}
