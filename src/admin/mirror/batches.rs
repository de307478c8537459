//! Decides which batches of the source continue a copy, and whether both still agree. Pure.
//!
//! **Invariant.** A copy has no gap between its offsets. Where the source has one, the copy gets an
//! empty batch, a filler. Clients know such batches from compaction.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use ottla_base::types::Offset;
use ottla_protocol::mirror::{OFFSETS_MAX, is_filler, mirrored_id};
use ottla_protocol::records::batch::{Batch, BatchError};
use ottla_protocol::records::build::{BatchBuilder, BatchOptions};
use ottla_protocol::records::record::{Record, RecordError};

use super::trouble::Stop;

/// A filler has at most so many offsets.
const FILLER_OFFSETS_MAX: i64 = 1 << 30;

/// Where a copy goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Position {
    pub end: i64,
    /// The end of the copy, or the start of the source if that is later.
    pub fetch_offset: i64,
    /// Whether the copy has ever had more than fillers. Until then it may begin anywhere.
    pub has_records: bool,
}

/// What the source has answered to a fetch at a position.
pub(super) struct Response<'a> {
    pub records: &'a Bytes,
    pub high_watermark: i64,
    /// Whether the source may have removed tombstones or markers that the copy has not seen.
    pub may_lack_tombstones: bool,
}

/// The batches for one append.
#[derive(Debug)]
pub(super) struct Chunk {
    records: BytesMut,
    base: i64,
    /// The position behind the batches.
    pub next: Position,
}

/// The batches of `response` that can be appended at `position`, with fillers. It may be empty.
pub(super) fn next_chunk(position: Position, response: &Response<'_>) -> Result<Chunk, Stop> {
    let mut chunk = Chunk::at(position);
    let mut rest = response.records.clone();

    loop {
        let batch = match next_batch(&mut rest, chunk.next.end, response.high_watermark) {
            Ok(Some(batch)) => batch,
            Ok(None) => break,
            // The batches before a bad one are copied, so that the stop names its offset.
            Err(_) if !chunk.is_empty() => break,
            Err(stop) => return Err(stop),
        };
        if chunk.is_empty() && batch.next_offset().0 <= position.end {
            continue;
        }

        chunk.check_follows(position, &batch, response)?;
        if !chunk.fill_to(batch.base_offset().0) || !chunk.push(&batch) {
            break;
        }
    }

    // A source that has deleted all its records has no batch that would show its end.
    let is_emptied = position.fetch_offset == response.high_watermark;
    if chunk.is_empty() && is_emptied {
        check_nothing_deleted(position, response.high_watermark)?;
        chunk.fill_to(response.high_watermark);
    }
    Ok(chunk)
}

fn next_batch(rest: &mut Bytes, offset: i64, high_watermark: i64) -> Result<Option<Batch>, Stop> {
    let batch = first_batch(rest, offset)?;

    // No checksum covers the offset of a batch.
    if batch.as_ref().is_some_and(|batch| batch.next_offset().0 > high_watermark) {
        return Err(Stop::Corrupt { offset, why: "it lies behind the high watermark".to_owned() });
    }
    Ok(batch)
}

/// Takes the first batch, unless the limit of the fetch has cut it. `offset` is for the error.
pub(super) fn first_batch(records: &mut Bytes, offset: i64) -> Result<Option<Batch>, Stop> {
    let stop = |error| match error {
        BatchError::Magic { magic: 0 | 1 } => Stop::OldFormat { offset },
        error => Stop::Corrupt { offset, why: error.to_string() },
    };

    let batch = Batch::split_complete(records).map_err(stop)?;
    batch.iter().try_for_each(Batch::verify_crc).map_err(stop)?;
    Ok(batch)
}

/// `next` is the first offset that the source still has.
fn check_nothing_deleted(position: Position, next: i64) -> Result<(), Stop> {
    if position.has_records && position.fetch_offset > position.end && next > position.end {
        return Err(Stop::RecordsDeleted { copy_end: position.end, next });
    }
    Ok(())
}

impl Chunk {
    pub(super) fn at(position: Position) -> Chunk {
        Chunk { records: BytesMut::new(), base: position.end, next: position }
    }

    /// The first of `batches`, as many as one append takes, and how many these are. It has at least
    /// one, and no further one once it has `bytes_max`.
    pub(super) fn of_first(batches: &[Batch], bytes_max: usize) -> (Chunk, usize) {
        let end = batches[0].base_offset().0;
        let mut chunk = Chunk::at(Position { end, fetch_offset: end, has_records: true });
        let fits = |batch: &&Batch| {
            (chunk.is_empty() || chunk.records.len() < bytes_max) && chunk.push(batch)
        };
        let count = batches.iter().take_while(fits).count();
        assert!(count > 0, "one append takes the offsets of any batch");
        (chunk, count)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    pub(super) fn into_records(self) -> Bytes {
        self.records.freeze()
    }

    /// `position` is where the chunk begins.
    fn check_follows(
        &self,
        position: Position,
        batch: &Batch,
        response: &Response<'_>,
    ) -> Result<(), Stop> {
        let offset = self.next.end;
        let base = batch.base_offset().0;
        if base < offset && self.is_empty() {
            return Err(Stop::Straddles { offset });
        }
        if base < offset {
            let why = "the offsets of the batches are out of order".to_owned();
            return Err(Stop::Corrupt { offset: position.end, why });
        }
        if self.is_empty() {
            check_nothing_deleted(position, base)?;
        }

        // A tombstone that has come and gone leaves a gap, or a batch with fewer records.
        let is_compacted = base > offset || batch.record_count() < batch.offset_count();
        if is_compacted && position.has_records && response.may_lack_tombstones {
            return Err(Stop::TombstonesMissed { offset });
        }
        Ok(())
    }

    /// Returns whether one filler was enough. The rest of a larger gap goes into the next append.
    pub(super) fn fill_to(&mut self, end: i64) -> bool {
        let count = (end - self.next.end).min(FILLER_OFFSETS_MAX);
        if count > 0 {
            let base_offset = Offset(self.next.end);
            let mut filler = BatchBuilder::new(BatchOptions { base_offset, ..Default::default() });
            filler.extend_to((count - 1) as i32);
            self.push(&filler.build_batch());
        }
        self.next.end == end
    }

    /// Returns whether the append has room for the offsets of the batch.
    pub(super) fn push(&mut self, batch: &Batch) -> bool {
        assert_eq!(batch.base_offset().0, self.next.end, "a copy has no gap");
        let end = batch.next_offset().0;
        if end - self.base > OFFSETS_MAX {
            return false;
        }

        self.records.extend_from_slice(&batch.header().encode());
        self.records.extend_from_slice(batch.body());
        self.next = Position {
            end,
            fetch_offset: self.next.fetch_offset.max(end),
            has_records: self.next.has_records || !is_filler(batch),
        };
        true
    }
}

/// Whether a log from offset 0 that ends with this batch has only fillers: all before it are full.
pub(super) fn is_initial_filler(last: &Batch) -> bool {
    is_filler(last) && last.base_offset().0 % FILLER_OFFSETS_MAX == 0
}

/// Checks that the source still has the last batch of the copy. `at_source` is its first batch that
/// reaches the last offset of the copy. Compaction may have removed records from either.
pub(super) fn check_same(last: &Batch, at_source: &Batch, bytes_max: usize) -> Result<(), Stop> {
    let other_records = Stop::OtherRecords { offset: last.base_offset().0 };
    if at_source.base_offset() >= last.next_offset() {
        return Ok(());
    }

    // Compaction keeps these fields.
    let fields = |batch: &Batch| {
        let offsets = batch.base_offset()..batch.next_offset();
        (offsets, batch.producer_epoch(), batch.base_sequence(), batch.is_control())
    };
    let has_same_producer = at_source.producer_id().map(mirrored_id) == last.producer_id();
    if !has_same_producer || fields(last) != fields(at_source) {
        return Err(other_records);
    }

    let times = |batch: &Batch| (batch.base_timestamp_ms(), batch.max_timestamp_ms());
    if last.body() == at_source.body() && times(last) == times(at_source) {
        return Ok(());
    }

    let corrupt =
        |error: RecordError| Stop::Corrupt { offset: last.base_offset().0, why: error.to_string() };
    let copied: BTreeMap<i64, Content> =
        contents(last, bytes_max).collect::<Result<_, _>>().map_err(corrupt)?;
    for record in contents(at_source, bytes_max) {
        let (offset, content) = record.map_err(corrupt)?;
        if copied.get(&offset).is_some_and(|copied| *copied != content) {
            return Err(other_records);
        }
    }
    Ok(())
}

/// What a consumer sees of a record.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Content {
    timestamp_ms: i64,
    /// Without the fields that count from those of its batch.
    pub record: Record,
}

/// The records of a batch, with their offsets.
pub(super) fn contents(
    batch: &Batch,
    bytes_max: usize,
) -> impl Iterator<Item = Result<(i64, Content), RecordError>> + Send + use<> {
    let header = *batch.header();
    batch.records(bytes_max).map(move |record| {
        let record = record?;
        let offset = header.offset_of(&record).0;
        let timestamp_ms = header.timestamp_ms_of(&record);
        let record = Record { attributes: 0, timestamp_delta: 0, offset_delta: 0, ..record };
        Ok((offset, Content { timestamp_ms, record }))
    })
}

#[cfg(test)]
mod tests;
