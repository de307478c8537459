//! All batches that were appended to the log and not truncated. Deletions and compactions leave the
//! list alone, and only move the bounds that say what the log may lack.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use ottla::log::txn_index;
use ottla::protocol::records::batch::Batch;
use ottla::types::{Offset, ProducerId};

#[derive(Clone, Default)]
pub struct List {
    pub batches: Vec<Batch>,
    /// The log has claimed that the records below survive a power loss.
    pub durable_end: Offset,
    /// Nothing below is truncated, and nothing above is deleted or compacted.
    pub high_watermark: Offset,
    pub start: Offset,
    /// The start after the deletion that is under way.
    pub next_start: Offset,
    /// A compaction may have removed records below.
    pub cleaned_end: Offset,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Record {
    pub offset: Offset,
    pub timestamp_ms: i64,
    pub key: Option<Bytes>,
    pub value: Option<Bytes>,
}

impl Record {
    pub fn all_of(batch: &Batch) -> impl Iterator<Item = Record> {
        batch.records(1 << 20).map(|record| {
            let record = record.expect("the batch has passed its checksum");
            Record {
                offset: batch.offset_of(&record),
                timestamp_ms: batch.timestamp_ms_of(&record),
                key: record.key,
                value: record.value,
            }
        })
    }
}

impl List {
    pub fn end(&self) -> Offset {
        self.batches.last().map_or(Offset(0), |batch| batch.next_offset())
    }

    /// The offsets in `range` at which a batch ends.
    pub fn batch_ends(&self, range: RangeInclusive<Offset>) -> Vec<Offset> {
        let ends = self.batches.iter().map(|batch| batch.next_offset());
        ends.filter(|end| range.contains(end)).collect()
    }

    /// The batches that have records at or after `from`.
    pub fn batches_from(&self, from: Offset) -> &[Batch] {
        &self.batches[self.batches.partition_point(|batch| batch.next_offset() <= from)..]
    }

    pub fn truncate(&mut self, end: Offset) {
        self.batches.retain(|batch| batch.next_offset() <= end);
    }

    /// Takes over what a crash may have left either way.
    pub fn on_recovered(&mut self, start: Offset, end: Offset) -> Result<(), String> {
        if end < self.durable_end {
            return Err(format!(
                "the log ends at {end}, and was durable up to {}",
                self.durable_end
            ));
        }
        if start < self.start || start > self.start.max(self.next_start) {
            return Err(format!("the log starts at {start}, and has started at {}", self.start));
        }

        self.truncate(end);
        if self.end() != end {
            return Err(format!("the log ends at {end}, where no batch of the list ends"));
        }

        self.start = start;
        self.durable_end = end;
        Ok(())
    }

    pub fn last_data_of(&self, producer: ProducerId) -> Option<&Batch> {
        self.batches.iter().rfind(|batch| is_data_of(batch, producer))
    }

    /// The first offsets of the transactions that have begun below `end`, and not ended there.
    pub fn open_transactions(&self, end: Offset) -> BTreeMap<ProducerId, Offset> {
        let mut open = BTreeMap::new();
        for batch in self.batches.iter().take_while(|batch| batch.base_offset() < end) {
            let Some(producer) = transaction_of(batch) else { continue };

            if batch.is_control() {
                open.remove(&producer);
            } else {
                open.entry(producer).or_insert(batch.base_offset());
            }
        }
        open
    }

    /// The last stable offset.
    pub fn stable_end(&self) -> Offset {
        let open = self.open_transactions(self.high_watermark);
        open.into_values().min().unwrap_or(self.high_watermark)
    }

    /// What a `read_committed` consumer gets from `from` on, if nothing is compacted.
    pub fn committed_records(&self, from: Offset) -> Vec<Record> {
        let stable_end = self.stable_end();
        let mut next_marker_aborts = BTreeMap::new();
        let mut committed = Vec::new();

        for batch in self.batches_from(from).iter().rev() {
            if let Some(marker) = txn_index::marker(batch) {
                next_marker_aborts.insert(transaction_of(batch), marker.aborts);
            } else if batch.base_offset() < stable_end
                && next_marker_aborts.get(&transaction_of(batch)) != Some(&true)
            {
                committed.push(batch);
            }
        }

        let records = committed.into_iter().rev().flat_map(Record::all_of);
        records.filter(|record| record.offset >= from).collect()
    }
}

pub fn transaction_of(batch: &Batch) -> Option<ProducerId> {
    batch.producer_id().filter(|_| batch.is_transactional())
}

fn is_data_of(batch: &Batch, producer: ProducerId) -> bool {
    batch.producer_id() == Some(producer) && !batch.is_control()
}
