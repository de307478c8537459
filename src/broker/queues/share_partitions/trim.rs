//! Cuts the batches of a response down to the records that were acquired.
//!
//! That costs a copy, so it is done only under a quota. There a member that takes a batch in twenty parts would pay
//! for it twenty times.

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use ottla_coordinator::delivery::window::acquire::Acquired;
use ottla_protocol::records::batch::Batch;
use ottla_protocol::records::build::{BatchBuilder, BatchOptions};
use ottla_protocol::records::compression::demand;
use ottla_security::codec_memory::CodecMemory;
use ottla_storage::log::read::FileSlice;
use ottla_storage::partition::fetch::read_bytes;

use super::read::{BatchSource, Delivered};
use crate::peers::turns::Turns;

/// Of the slice, and of a batch after decompression. Larger ones are sent as they are.
const BYTES_MAX: usize = 16 << 20;
/// If fewer than one in so many offsets are not the member's, the copy does not pay.
const SURPLUS_SHARE: i64 = 50;

impl Delivered {
    /// Changes nothing if the batches cannot be read. The member then finds the damage.
    pub async fn trim(&mut self, turns: Turns<'_>, memory: &CodecMemory) {
        let offsets = self.offsets.end - self.offsets.start;
        let surplus = offsets - acquired_among(&self.ranges, self.offsets.clone());
        let Range { start, end } = self.bytes;
        if surplus <= offsets / SURPLUS_SHARE || end - start > BYTES_MAX as u64 {
            return;
        }

        let whole = match &self.source {
            BatchSource::Memory(bytes) => Ok(bytes.slice(start as usize..end as usize)),
            BatchSource::File(file) => {
                let slice = FileSlice {
                    file: Some(file.clone()),
                    at: start,
                    len: (end - start) as u32,
                    ..FileSlice::empty()
                };
                read_bytes(&slice).await
            }
        };
        let Ok(whole) = whole else { return };

        let ranges = self.ranges.clone();
        let codec_bytes = demand::to_decompress_each(&whole, BYTES_MAX);
        let trimmed =
            turns.run_codec(memory, codec_bytes, move || trim_batches(whole, &ranges)).await;
        if let Some(trimmed) = trimmed.filter(|trimmed| (trimmed.len() as u64) < end - start) {
            self.bytes = 0..trimmed.len() as u64;
            self.source = BatchSource::Memory(trimmed);
        }
    }
}

fn trim_batches(whole: Bytes, ranges: &[Acquired]) -> Option<Bytes> {
    let mut trimmed = BytesMut::new();
    for batch in Batch::split_all(whole).ok()? {
        let acquired = acquired_among(ranges, batch.base_offset().0..batch.next_offset().0);
        if acquired == i64::from(batch.offset_count()) {
            trimmed.extend_from_slice(&batch.to_bytes());
        } else if acquired > 0 {
            trimmed.extend_from_slice(&trim_batch(&batch, ranges)?);
        }
    }
    Some(trimmed.freeze())
}

/// The result looks as if compaction had removed the other records.
fn trim_batch(batch: &Batch, ranges: &[Acquired]) -> Option<Bytes> {
    // The new checksum must not cover up damage.
    batch.verify_crc().ok()?;
    let mut kept = BatchBuilder::new(BatchOptions {
        base_offset: batch.base_offset(),
        leader_epoch: batch.leader_epoch(),
        compression: batch.codec().ok()?.into(),
        timestamp_type: batch.timestamp_type(),
        ..BatchOptions::default()
    });

    let mut remaining = batch.base_offset().0..batch.next_offset().0;
    for record in batch.records(BYTES_MAX) {
        let record = record.ok()?;
        let offset = batch.offset_of(&record).0;
        if !remaining.contains(&offset) {
            return None;
        }
        remaining.start = offset + 1;

        if acquired_among(ranges, offset..offset + 1) > 0 {
            kept.push_record(batch.timestamp_ms_of(&record), record);
        }
    }
    kept.extend_to((batch.offset_count() - 1) as i32);
    Some(kept.build())
}

fn acquired_among(ranges: &[Acquired], offsets: Range<i64>) -> i64 {
    let first = ranges.partition_point(|range| range.offsets.end <= offsets.start);
    let inside = ranges[first..].iter().take_while(|range| range.offsets.start < offsets.end);
    inside
        .map(|range| range.offsets.end.min(offsets.end) - range.offsets.start.max(offsets.start))
        .sum()
}
