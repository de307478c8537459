//! The second pass over a log that is cleaned: keeps only the latest record of each key.
//!
//! Pure. The batches come in the order of the log. Each one is kept, loses some records, or is removed.
//! Offsets, sequences and epochs do not change. Tombstones, and markers of transactions without data, are
//! kept for `delete.retention.ms` after the first cleaning that found them, for slow consumers. The batch
//! header has the end of this time (the delete horizon).
//!
//! The first batch of each leader epoch stays, if only as a header. From it a replica that copies the cleaned
//! log learns where the epoch before has ended (docs/decisions/0028).

use std::collections::BTreeMap;
use std::fmt;

use ottla_base::types::{LeaderEpoch, Offset, ProducerId};
use ottla_protocol::records::batch::{Batch, BatchHeader};
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, Producer};
use ottla_protocol::records::record::Record;

use crate::log::cleaner::hashed_records::HashedRecords;
use crate::log::cleaner::offset_map::{KeyHash, OffsetMap};
use crate::log::cleaner::transactions::Transactions;

/// The most bytes of one batch after decompression.
const DECOMPRESSED_BYTES_MAX: usize = 256 << 20;

/// The result for a batch.
#[derive(Clone, Debug, PartialEq)]
pub enum Filtered {
    Kept,
    Rewritten(Batch),
    Removed,
}

/// The last batch of a producer. It must be kept, because recovery reads the producer's sequence and epoch
/// from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastOfProducer {
    Data(Offset),
    /// The producer has only a marker of this epoch.
    Marker {
        epoch: i16,
    },
}

/// The log cannot be cleaned, because an unreadable record may be the latest of its key.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("the batch at offset {at} cannot be read: {why}")]
pub struct UnreadableBatch {
    pub at: Offset,
    pub why: String,
}

pub struct Filter {
    pub latest: OffsetMap,
    /// All keys below this offset are in `latest`. Later records are kept.
    pub mapped_end: Offset,
    /// Records from here on have not removed the older ones of their keys yet.
    pub first_dirty: Offset,
    pub now_ms: i64,
    pub delete_retention_ms: i64,
    /// No delete horizon has passed, whatever the time is.
    pub keeps_tombstones: bool,
    /// Something would have been removed without that.
    pub has_kept_expired: bool,
    pub producers: BTreeMap<ProducerId, LastOfProducer>,
    pub transactions: Transactions,
    /// Of the previous batch; 0 before the first.
    pub last_epoch: LeaderEpoch,
}

/// The remaining batches, in the format of the log.
#[derive(Default)]
pub struct FilteredBatches {
    pub bytes: Vec<u8>,
    pub headers: Vec<BatchHeader>,
    pub has_rewritten: bool,
    /// The last batch, without its records, if it was removed.
    pub removed_last: Option<Batch>,
}

impl UnreadableBatch {
    pub fn new(batch: &Batch, error: &dyn fmt::Display) -> UnreadableBatch {
        UnreadableBatch { at: batch.base_offset(), why: error.to_string() }
    }

    pub fn records(batch: &Batch) -> impl Iterator<Item = Result<Record, UnreadableBatch>> + '_ {
        let records = batch.records(DECOMPRESSED_BYTES_MAX);
        records.map(|record| record.map_err(|error| UnreadableBatch::new(batch, &error)))
    }
}

impl Filter {
    pub fn on_batches(
        mut self,
        batches: &[Batch],
    ) -> Result<(Filter, FilteredBatches), UnreadableBatch> {
        let mut output = FilteredBatches::default();
        for batch in batches {
            batch.verify_crc().map_err(|error| UnreadableBatch::new(batch, &error))?;
            output.removed_last = None;
            match self.filter(batch)? {
                Filtered::Kept => output.push(batch),
                Filtered::Rewritten(batch) => {
                    output.has_rewritten = true;
                    output.push(&batch);
                }
                Filtered::Removed => output.removed_last = Some(without_records(batch)),
            }
        }
        Ok((self, output))
    }

    pub fn filter(&mut self, batch: &Batch) -> Result<Filtered, UnreadableBatch> {
        let is_unneeded = self.transactions.on_batch(batch);
        let begins_epoch =
            std::mem::replace(&mut self.last_epoch, batch.leader_epoch()) < batch.leader_epoch();
        // A tombstone may come from the leader with its time over. Here it begins when the deleted value goes.
        let is_dirty = batch.last_offset() >= self.first_dirty && !batch.is_control();
        let horizon = batch.delete_horizon_ms().filter(|_| !is_dirty);
        let is_over =
            !self.keeps_tombstones && horizon.is_some_and(|horizon| horizon <= self.now_ms);
        let (mut kept, mut has_tombstone) = (Vec::new(), false);
        if !is_unneeded || batch.is_control() && !is_over {
            let mut records = HashedRecords::new(UnreadableBatch::records(batch));
            while let Some((record, key)) = records.next(&self.latest)? {
                if batch.is_control() || self.stays(batch, &record, key, is_over) {
                    has_tombstone |= record.value.is_none();
                    kept.push(record);
                }
            }
        }
        let had_records = batch.record_count() > 0;
        if kept.is_empty() {
            return Ok(match (begins_epoch || self.is_last_of_producer(batch), had_records) {
                (true, true) => Filtered::Rewritten(without_records(batch)),
                (true, false) => Filtered::Kept,
                (false, _) => Filtered::Removed,
            });
        }
        let has_expired = horizon.is_some_and(|horizon| horizon <= self.now_ms);
        self.has_kept_expired |=
            self.keeps_tombstones && has_expired && (has_tombstone || is_unneeded);
        let begins_to_go = horizon.is_none() && (has_tombstone || is_unneeded);
        if kept.len() == batch.record_count() as usize && !begins_to_go {
            return Ok(Filtered::Kept);
        }
        let until = self.now_ms.saturating_add(self.delete_retention_ms);
        let horizon = if begins_to_go { Some(until) } else { horizon };
        Ok(Filtered::Rewritten(with_records(batch, kept, horizon)))
    }

    fn stays(&self, batch: &Batch, record: &Record, key: Option<KeyHash>, is_over: bool) -> bool {
        let offset = batch.offset_of(record);
        if offset >= self.mapped_end {
            return true;
        }
        let Some(key) = key else { return false };
        let is_latest = self.latest.latest(key).is_none_or(|latest| offset >= latest);
        is_latest && (record.value.is_some() || !is_over)
    }

    fn is_last_of_producer(&self, batch: &Batch) -> bool {
        let known = batch.producer_id().and_then(|id| self.producers.get(&id));
        match known {
            Some(LastOfProducer::Data(offset)) => batch.last_offset() == *offset,
            Some(LastOfProducer::Marker { epoch }) => {
                batch.is_control() && batch.producer_epoch() == *epoch
            }
            None => false,
        }
    }
}

impl FilteredBatches {
    pub fn push(&mut self, batch: &Batch) {
        self.bytes.extend(batch.header().encode());
        self.bytes.extend_from_slice(batch.body());
        self.headers.push(*batch.header());
    }
}

/// The batch with only these `records`, compressed as before.
fn with_records(batch: &Batch, records: Vec<Record>, delete_horizon_ms: Option<i64>) -> Batch {
    let mut rewritten = BatchBuilder::new(BatchOptions {
        delete_horizon_ms,
        compression: batch.codec().unwrap_or_default().into(),
        ..options(batch)
    });
    for record in records {
        rewritten.push_record(batch.timestamp_ms_of(&record), record);
    }
    rewritten.extend_to(batch.offset_count() as i32 - 1);
    rewritten.build_batch()
}

/// The batch without records. Its header still has the offsets and the producer's state.
fn without_records(batch: &Batch) -> Batch {
    let mut empty = BatchBuilder::new(options(batch));
    empty.extend_to(batch.offset_count() as i32 - 1);
    empty.max_timestamp_ms(batch.max_timestamp_ms());
    empty.build_batch()
}

fn options(batch: &Batch) -> BatchOptions {
    let producer = batch.producer_id().map(|id| Producer {
        id,
        epoch: batch.producer_epoch(),
        base_sequence: batch.base_sequence(),
    });
    BatchOptions {
        base_offset: batch.base_offset(),
        leader_epoch: batch.leader_epoch(),
        timestamp_type: batch.timestamp_type(),
        producer,
        transactional: batch.is_transactional(),
        control: batch.is_control(),
        ..BatchOptions::default()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use ottla_protocol::records::build::NewRecord;
    use ottla_protocol::records::control::ControlType;

    use super::*;
    use crate::log::cleaner::dirty_keys::DirtyKeys;
    use crate::log::producer_state::EndTxnMarker;
    use crate::log::txn_index::{self, AbortedTxn};

    const NOW_MS: i64 = 1_000_000;
    const RETENTION_MS: i64 = 5000;

    type Pairs<'a> = &'a [(&'a str, Option<&'a str>)];

    /// Records at `base` and on; each offset is its timestamp, too.
    fn batch(base: i64, records: Pairs<'_>, producer: Option<i64>) -> Batch {
        let mut batch = BatchBuilder::new(BatchOptions {
            base_offset: Offset(base),
            producer: producer.map(|id| Producer {
                id: ProducerId(id),
                epoch: 0,
                base_sequence: 0,
            }),
            transactional: producer.is_some_and(|id| id >= 100),
            ..BatchOptions::default()
        });
        for (i, (key, value)) in records.iter().enumerate() {
            let key = Some(Bytes::copy_from_slice(key.as_bytes()));
            let value = value.map(|value| Bytes::copy_from_slice(value.as_bytes()));
            let timestamp_ms = base + i as i64;
            batch.push(NewRecord { timestamp_ms, key, value, headers: vec![] });
        }
        batch.build_batch()
    }

    fn marker(base: i64, producer: i64, aborts: bool) -> Batch {
        let mut batch = BatchBuilder::new(BatchOptions {
            base_offset: Offset(base),
            producer: Some(Producer { id: ProducerId(producer), epoch: 0, base_sequence: -1 }),
            transactional: true,
            control: true,
            ..BatchOptions::default()
        });
        let kind = if aborts { ControlType::Abort } else { ControlType::Commit };
        batch.push_control(kind, base, Bytes::from_static(&[0; 6]));
        let batch = batch.build_batch();
        let expected = EndTxnMarker { aborts, coordinator_epoch: 0 };
        assert_eq!(txn_index::marker(&batch), Some(expected));
        batch
    }

    /// Cleans all of `log` as of `now_ms`.
    fn clean(
        log: &[Batch],
        now_ms: i64,
        producers: &BTreeMap<ProducerId, LastOfProducer>,
        aborted: &[AbortedTxn],
    ) -> Vec<Batch> {
        clean_from(Offset(i64::MAX), log, now_ms, producers, aborted)
    }

    fn clean_from(
        first_dirty: Offset,
        log: &[Batch],
        now_ms: i64,
        producers: &BTreeMap<ProducerId, LastOfProducer>,
        aborted: &[AbortedTxn],
    ) -> Vec<Batch> {
        let latest = OffsetMap::new(100, 1 << 20, 0.9, [7; 16]);
        let transactions = || Transactions::new(aborted.iter().copied());
        let keys = DirtyKeys::new(latest, transactions(), Offset(0)).on_batches(log).unwrap();
        assert!(!keys.is_full());
        let mut filter = Filter {
            mapped_end: keys.mapped_end(),
            first_dirty,
            latest: keys.latest,
            now_ms,
            delete_retention_ms: RETENTION_MS,
            keeps_tombstones: false,
            has_kept_expired: false,
            producers: producers.clone(),
            transactions: transactions(),
            last_epoch: LeaderEpoch(0),
        };
        let filtered = log.iter().map(|batch| match filter.filter(batch).unwrap() {
            Filtered::Kept => Some(batch.clone()),
            Filtered::Rewritten(batch) => Some(batch),
            Filtered::Removed => None,
        });
        filtered.flatten().collect()
    }

    fn view(log: &[Batch]) -> Vec<(i64, i64, String)> {
        let records = log.iter().flat_map(|batch| {
            batch.records(1 << 20).map(Result::unwrap).map(|record| {
                let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).unwrap();
                let value = record.value.as_ref().map_or("gone".into(), text);
                let text = format!("{}={value}", text(record.key.as_ref().unwrap()));
                (batch.offset_of(&record).0, batch.timestamp_ms_of(&record), text)
            })
        });
        records.collect()
    }

    fn offsets(log: &[Batch]) -> Vec<i64> {
        log.iter().map(|it| it.base_offset().0).collect()
    }

    #[test]
    fn of_each_key_the_latest_record_stays_where_it_was() {
        let log = [
            batch(0, &[("a", Some("1")), ("b", Some("1")), ("a", Some("2"))], None),
            batch(3, &[("a", Some("3"))], None),
            batch(4, &[("c", Some("1")), ("b", Some("2"))], None),
        ];
        let cleaned = clean(&log, NOW_MS, &BTreeMap::new(), &[]);
        let expected = [(3, "a=3"), (4, "c=1"), (5, "b=2")];
        assert_eq!(view(&cleaned), expected.map(|(at, text)| (at, at, text.to_owned())));
        assert_eq!(cleaned[1], log[2], "a batch that loses nothing stays as it is");
    }

    #[test]
    fn the_first_batch_of_an_epoch_keeps_its_header() {
        let in_epoch = |(offset, epoch)| {
            let (base_offset, leader_epoch) = (Offset(offset), LeaderEpoch(epoch));
            let mut batch = BatchBuilder::new(BatchOptions {
                base_offset,
                leader_epoch,
                ..BatchOptions::default()
            });
            let (key, value) = (Some(Bytes::from("a")), Some(Bytes::from("1")));
            batch.push(NewRecord { key, value, ..NewRecord::default() });
            batch.build_batch()
        };
        let mut log = [(0, 0), (1, 3), (2, 3), (3, 3)].map(in_epoch).to_vec();
        for _ in 0..2 {
            log = clean(&log, NOW_MS, &BTreeMap::new(), &[]);
            let kept = log.iter().map(|batch| (batch.base_offset().0, batch.record_count()));
            assert_eq!(kept.collect::<Vec<_>>(), [(1, 0), (3, 1)]);
        }
    }

    #[test]
    fn a_tombstone_goes_when_its_horizon_has_passed() {
        let log =
            [batch(0, &[("a", Some("1"))], None), batch(1, &[("a", None), ("b", Some("1"))], None)];
        let first = clean(&log, NOW_MS, &BTreeMap::new(), &[]);
        assert_eq!(first[0].delete_horizon_ms(), Some(NOW_MS + RETENTION_MS));
        assert_eq!(view(&first)[0], (1, 1, "a=gone".to_owned()));
        let soon = clean(&first, NOW_MS + RETENTION_MS - 1, &BTreeMap::new(), &[]);
        assert_eq!(soon, first);
        let late = clean(&first, NOW_MS + RETENTION_MS, &BTreeMap::new(), &[]);
        assert_eq!(view(&late), [(2, 2, "b=1".to_owned())]);
        assert_eq!(late[0].base_offset(), Offset(1));
        let copied = clean_from(Offset(1), &first, NOW_MS + RETENTION_MS, &BTreeMap::new(), &[]);
        assert_eq!(copied[0].delete_horizon_ms(), Some(NOW_MS + 2 * RETENTION_MS));
    }

    #[test]
    fn the_last_batch_of_a_producer_stays_without_its_records_while_the_producer_is_known() {
        let log = [batch(0, &[("a", Some("1"))], Some(7)), batch(1, &[("a", Some("2"))], None)];
        let last = BTreeMap::from([(ProducerId(7), LastOfProducer::Data(Offset(0)))]);
        let cleaned = clean(&log, NOW_MS, &last, &[]);
        assert_eq!((cleaned.len(), cleaned[0].record_count()), (2, 0));
        assert_eq!((cleaned[0].last_sequence(), cleaned[0].max_timestamp_ms()), (0, 0));
        assert_eq!(clean(&cleaned, NOW_MS, &last, &[]), cleaned);
        assert_eq!(offsets(&clean(&cleaned, NOW_MS, &BTreeMap::new(), &[])), [1]);
    }

    #[test]
    fn aborted_data_goes_and_its_marker_later() {
        let log = [
            batch(0, &[("a", Some("1"))], None),
            batch(1, &[("a", Some("2"))], Some(100)),
            batch(2, &[("b", Some("1"))], Some(101)),
            marker(3, 100, true),
            marker(4, 101, false),
        ];
        let aborted = [AbortedTxn {
            producer: ProducerId(100),
            first: Offset(1),
            last: Offset(3),
            last_stable_offset: Offset(2),
        }];
        let first = clean(&log, NOW_MS, &BTreeMap::new(), &aborted);
        assert_eq!(offsets(&first), [0, 2, 3, 4]);
        // The index no longer names it.
        let second = clean(&first, NOW_MS, &BTreeMap::new(), &[]);
        assert_eq!(offsets(&second), [0, 2, 3, 4]);
        let third = clean(&second, NOW_MS + RETENTION_MS, &BTreeMap::new(), &[]);
        assert_eq!(offsets(&third), [0, 2, 4], "a marker stays as long as its data");
    }

    #[test]
    fn the_marker_stays_while_a_batch_of_its_transaction_does() {
        let log = [batch(0, &[("a", Some("1"))], Some(100)), marker(1, 100, true)];
        let aborted = [AbortedTxn {
            producer: ProducerId(100),
            first: Offset(0),
            last: Offset(1),
            last_stable_offset: Offset(2),
        }];
        let last = BTreeMap::from([(ProducerId(100), LastOfProducer::Data(Offset(0)))]);
        let mut log = clean(&log, NOW_MS, &last, &aborted);
        for pass in 1..4 {
            log = clean(&log, NOW_MS + pass * 2 * RETENTION_MS, &last, &[]);
            // Otherwise the transaction would seem to be open.
            assert_eq!(offsets(&log), [0, 1]);
        }
    }

    #[test]
    fn a_rotten_batch_is_never_written_again_as_if_it_were_sound() {
        let mut bytes = batch(0, &[("a", Some("1"))], None).to_bytes().to_vec();
        *bytes.last_mut().unwrap() ^= 1;
        let rotten = Batch::parse(&bytes.into()).unwrap();
        let latest = OffsetMap::new(100, 1 << 20, 0.9, [7; 16]);
        let keys = DirtyKeys::new(latest, Transactions::default(), Offset(0));
        assert_eq!(keys.on_batches(&[rotten]).err().unwrap().at, Offset(0));
    }
}
