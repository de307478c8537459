//! All batches that were appended to the log and not truncated. Deletions and compactions leave the
//! list alone, and only move the bounds that say what the log may lack.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use ottla_base::types::{Offset, ProducerId};
use ottla_protocol::records::batch::Batch;
use ottla_storage::log::{LogConfig, txn_index};

use super::owner::PRODUCERS;

#[derive(Clone, Default)]
pub struct List {
    pub batches: Vec<Batch>,
    /// The offset of the first batch.
    pub base: Offset,
    /// The log has claimed that the records below survive a power loss.
    pub durable_end: Offset,
    /// Nothing below is truncated, and nothing above is deleted or compacted.
    pub high_watermark: Offset,
    pub start: Offset,
    /// The start after the deletion that is under way.
    pub next_start: Offset,
    /// A compaction may have removed records below.
    pub cleaned_end: Offset,
    /// The file of the leader epochs was lost or unreadable. Only it has those of removed batches.
    pub has_lost_epochs: bool,
    /// The end of the log when it last read its producers from its files.
    pub restored_end: Offset,
    /// The log may have forgotten the batches of an expired producer below this offset.
    pub expired_ends: BTreeMap<ProducerId, Offset>,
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
    pub fn starting_at(base: Offset) -> List {
        List { base, start: base, durable_end: base, high_watermark: base, ..List::default() }
    }

    pub fn end(&self) -> Offset {
        self.batches.last().map_or(self.base, |batch| batch.next_offset())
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
        self.restored_end = end;
        self.expired_ends.values_mut().for_each(|expired_end| *expired_end = end.min(*expired_end));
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

    /// The batches and markers of a producer, the newest first.
    pub fn batches_of(&self, producer: ProducerId) -> impl Iterator<Item = &Batch> {
        self.batches.iter().rev().filter(move |batch| batch.producer_id() == Some(producer))
    }

    /// The batches of data in the producer's latest epoch, the newest first.
    pub fn data_of(&self, producer: ProducerId) -> impl Iterator<Item = &Batch> {
        let epoch = self.batches_of(producer).next().map(|batch| batch.producer_epoch());
        let latest = self.batches_of(producer);
        let latest = latest.take_while(move |batch| Some(batch.producer_epoch()) == epoch);
        latest.filter(|batch| !batch.is_control())
    }

    /// Notes and returns the producers that have no open transaction, and no batch after `idle_ms`.
    pub fn expire_producers(&mut self, idle_ms: i64) -> Vec<ProducerId> {
        let end = self.end();
        let is_idle = |producer: &ProducerId| {
            self.batches_of(*producer).next().is_some_and(|last| {
                let is_open = last.is_transactional() && !last.is_control();
                !is_open && last.max_timestamp_ms() <= idle_ms
            })
        };

        let expired = Vec::from_iter(PRODUCERS.map(ProducerId).filter(is_idle));
        self.expired_ends.extend(expired.iter().map(|producer| (*producer, end)));
        expired
    }

    /// Where a log that was never compacted begins after retention. `bounds` has the base of each
    /// segment, and then the end of the log.
    pub fn retained_base(&self, bounds: &[Offset], config: &LogConfig, now_ms: i64) -> Offset {
        let bytes_from = |from: Offset| -> u64 {
            self.batches_from(from).iter().map(|batch| u64::from(batch.size_bytes())).sum()
        };
        let is_old = |batch: &Batch| {
            config.retention_ms.is_some_and(|ms| now_ms - batch.max_timestamp_ms() > ms as i64)
        };
        let is_expired = |segment: &&[Offset]| {
            let batches = self.batches_from(segment[0]).iter();
            batches.take_while(|batch| batch.base_offset() < segment[1]).all(is_old)
        };
        let is_excess = |segment: &&[Offset]| {
            config.retention_bytes.is_some_and(|bytes| bytes_from(segment[1]) >= bytes)
        };
        let active_base = bounds[bounds.len() - 2];
        let is_deleted = |segment: &&[Offset]| segment[1] <= self.start && segment[0] < active_base;

        let committed = bounds.windows(2).take_while(|segment| segment[1] <= self.high_watermark);
        let committed_end = committed.clone().last().map_or(bounds[0], |segment| segment[1]);
        let mut kept =
            committed.skip_while(is_expired).skip_while(is_excess).skip_while(is_deleted);
        kept.next().map_or(committed_end, |segment| segment[0])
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
