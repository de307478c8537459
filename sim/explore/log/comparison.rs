//! Reads a log as its clients do, and compares each answer with the list.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fmt::{Debug, Display, Formatter};
use std::ops::Range;

use bytes::Bytes;
use ottla_base::env::disk::File;
use ottla_base::types::{Offset, ProducerId};
use ottla_protocol::records::batch::Batch;
use ottla_sim_world::prng::Prng;
use ottla_storage::log::producer_state::{
    AppendOrigin, BATCHES_RETAINED, BatchMetadata, ProducerCheck,
};
use ottla_storage::log::read::ReadRequest;
use ottla_storage::log::{Log, txn_index};

use super::list::{List, Record, transaction_of};
use super::owner::{Outcome, PRODUCERS};

#[derive(Clone, Copy, PartialEq)]
enum Isolation {
    Committed,
    Uncommitted,
}

/// The log is wrong. Unlike another error, no fault of the disk explains that.
#[derive(Debug)]
pub struct Mismatch(String);

impl Error for Mismatch {}

impl Display for Mismatch {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

pub fn mismatch(what: String) -> Box<dyn Error + Send + Sync> {
    Box::new(Mismatch(what))
}

pub fn expect_equal<T: Debug + PartialEq>(what: &str, found: T, expected: T) -> Outcome {
    if found == expected {
        return Ok(());
    }
    Err(mismatch(format!("{what}: the log has {found:?}, and the list {expected:?}")))
}

/// Compares what the log keeps in memory.
pub fn compare_state(log: &Log, list: &List) -> Outcome {
    expect_equal("the offsets", log.start()..log.end(), list.start..list.end())?;

    compare_epochs(log, list)
        .map_err(|error| mismatch(format!("{error}, with {:?}", log.epochs().entries())))?;

    let open = list.open_transactions(list.end());
    for producer in PRODUCERS.map(ProducerId) {
        let first =
            log.producers().get(producer).and_then(|state| state.current_txn_first_offset());
        expect_equal("the start of an open transaction", first, open.get(&producer).copied())?;
        compare_producer(log, list, producer)?;
    }

    // No snapshot has the transactions whose markers are not committed yet.
    if list.high_watermark >= list.restored_end {
        let found = log.last_stable_offset(list.high_watermark);
        expect_equal("the last stable offset", found, list.stable_end().max(list.start))?;
    }
    Ok(())
}

fn compare_epochs(log: &Log, list: &List) -> Outcome {
    let from = if list.has_lost_epochs { list.start.max(list.cleaned_end) } else { list.start };
    let batches = list.batches_from(from);
    for of_epoch in batches.chunk_by(|one, next| one.leader_epoch() == next.leader_epoch()) {
        let epoch = of_epoch[0].leader_epoch();
        let first = log.epochs().epoch_for_offset(of_epoch[0].base_offset().max(list.start));
        expect_equal("the leader epoch of a batch", first, Some(epoch))?;

        let end = log.end_offset_for(epoch).map(|found| (found.epoch, found.end));
        let expected = of_epoch.last().map(|last| (epoch, last.next_offset()));
        expect_equal("the end of a leader epoch", end, expected)?;
    }

    let Some(last) = batches.last() else { return Ok(()) };
    expect_equal("the latest leader epoch", log.latest_epoch(), Some(last.leader_epoch()))
}

fn compare_producer(log: &Log, list: &List, producer: ProducerId) -> Outcome {
    let expired_end = list.expired_ends.get(&producer).copied().unwrap_or_default();
    let must_be_known = |batch: &&Batch| batch.base_offset() >= expired_end;
    let last = list.batches_of(producer).next();
    let Some(state) = log.producers().get(producer) else {
        let last = last.filter(must_be_known).map(|batch| batch.base_offset());
        return expect_equal("the last batch of a producer", None, last);
    };

    let expected = last.map(|batch| (batch.producer_epoch(), batch.max_timestamp_ms()));
    let found = Some((state.epoch(), state.timestamp_ms()));
    expect_equal("the epoch and the time of a producer", found, expected)?;

    let marker = list.batches_of(producer).find(|batch| batch.is_control());
    if let Some(marker) = marker.filter(must_be_known).and_then(txn_index::marker) {
        expect_equal("a coordinator epoch", state.coordinator_epoch(), marker.coordinator_epoch)?;
    }

    let mut known = state.batches().iter().rev().copied();
    for batch in list.data_of(producer).take(BATCHES_RETAINED) {
        let found = known.next();
        if found.is_none() && !must_be_known(&batch) {
            break;
        }

        // A snapshot has one time for a producer and its last batch, which may be that of a marker.
        let restored_ms =
            found.filter(|_| batch.is_transactional()).map(|found| found.timestamp_ms);
        let expected = BatchMetadata {
            last_sequence: batch.last_sequence(),
            last_offset: batch.last_offset(),
            offset_delta: batch.offset_count() as i32 - 1,
            timestamp_ms: restored_ms.unwrap_or(batch.max_timestamp_ms()),
        };
        expect_equal("a batch of a producer", found, Some(expected))?;

        let retry = log.producers().check(batch, AppendOrigin::Client);
        expect_equal("the answer to a retry", retry, Ok(ProducerCheck::Duplicate(expected)))?;
    }
    expect_equal("a batch of a producer", known.next(), None)
}

/// Compares what the log reads from its files.
pub async fn compare_records(log: &Log, list: &List, prng: &mut Prng) -> Outcome {
    let anywhere = Offset(prng.between(list.start.0 as u64..list.end().0 as u64 + 1) as i64);
    let from = *prng.pick(&[list.start, anywhere]);
    let bytes_max = *prng.pick(&[1, 500, 1 << 20, 1 << 20]);

    compare_records_from(log, list, from, bytes_max).await?;

    let batches = list.batches_from(list.start);
    if !batches.is_empty() {
        compare_lookup(log, list, prng.pick(batches).max_timestamp_ms()).await?;
    }
    Ok(())
}

/// Reads the whole log, and looks up its largest timestamp.
pub async fn compare_all_records(log: &Log, list: &List) -> Outcome {
    compare_records_from(log, list, list.start, 1 << 20).await?;

    let timestamps = list.batches_from(list.start).iter().map(|batch| batch.max_timestamp_ms());
    match timestamps.max() {
        Some(largest_ms) => compare_lookup(log, list, largest_ms).await,
        None => Ok(()),
    }
}

async fn compare_records_from(log: &Log, list: &List, from: Offset, bytes_max: u32) -> Outcome {
    let uncleaned = from.max(list.cleaned_end);
    let batches = read(log, uncleaned..list.end(), bytes_max, Isolation::Uncommitted).await?;
    if batches != list.batches_from(uncleaned) {
        return Err(mismatch(format!("the batches from {uncleaned} on differ from the list")));
    }

    let batches = read(log, from..list.stable_end(), bytes_max, Isolation::Committed).await?;
    let records = batches.iter().flat_map(Record::all_of).filter(|record| record.offset >= from);
    compare_committed(&Vec::from_iter(records), &list.committed_records(from), list.cleaned_end)
}

fn compare_committed(found: &[Record], expected: &[Record], cleaned_end: Offset) -> Outcome {
    let mut unmatched = found.iter().peekable();
    for record in expected {
        if unmatched.next_if_eq(&record).is_none() && record.offset >= cleaned_end {
            return expect_equal("a committed record", unmatched.next(), Some(record));
        }
    }

    expect_equal("a committed record", unmatched.next(), None)?;
    expect_equal("the offsets of the latest values", latest(found), latest(expected))
}

/// The offset of the latest value of each key that is not deleted.
fn latest(records: &[Record]) -> BTreeMap<&Option<Bytes>, Offset> {
    let mut offsets = BTreeMap::new();
    for Record { offset, key, value, .. } in records {
        match value {
            Some(_) => offsets.insert(key, *offset),
            None => offsets.remove(key),
        };
    }
    offsets
}

async fn compare_lookup(log: &Log, list: &List, timestamp_ms: i64) -> Outcome {
    // The list does not know which records a compaction has removed.
    if list.cleaned_end > list.start {
        return Ok(());
    }

    let batches = list.batches_from(list.start);
    let is_due =
        |record: &Record| record.offset >= list.start && record.timestamp_ms >= timestamp_ms;
    let expected = batches.iter().flat_map(Record::all_of).find(is_due).map(|record| record.offset);

    let found = log.timestamp_lookup().at_or_after(timestamp_ms, log.end()).await?;
    expect_equal("the offset of a timestamp", found.map(|found| found.offset), expected)
}

/// The batches that a consumer does not skip.
async fn read(
    log: &Log,
    offsets: Range<Offset>,
    bytes_max: u32,
    isolation: Isolation,
) -> Outcome<Vec<Batch>> {
    let mut request = ReadRequest {
        from: offsets.start,
        limit: offsets.end,
        bytes_max,
        at_least_one: true,
        include_aborted_txns: isolation == Isolation::Committed,
    };
    let mut batches = Vec::new();

    while request.from < request.limit {
        let mut slice = log.read(&request)?.resolve().await?;
        let Some(file) = slice.file else { break };
        let mut bytes = file.read_at(slice.at, slice.len).await?;
        let mut aborting = BTreeSet::new();
        let from = request.from;

        while let Ok(Some(batch)) = Batch::split(&mut bytes) {
            batch.verify_crc()?;
            request.from = batch.next_offset();

            let begun = slice.aborted_txns.extract_if(.., |txn| txn.first <= batch.last_offset());
            aborting.extend(begun.map(|txn| Some(txn.producer)));
            if isolation == Isolation::Committed && batch.is_control() {
                aborting.remove(&transaction_of(&batch));
            } else if !aborting.contains(&transaction_of(&batch)) {
                batches.push(batch);
            }
        }

        if request.from <= from {
            return Err(mismatch(format!("a read from {from} gets no further")));
        }
    }
    Ok(batches)
}
