//! ListOffsets by time: the first record at or after a timestamp, and the one with the largest.
//!
//! The time index gives a position before the record, the headers from there on give its batch, and the
//! batch is decompressed. All of it happens outside the lock, on a view of the log.

use std::io;

use crate::env::Env;
use crate::env::disk::File;
use crate::log::index;
use crate::log::read::{LogView, ReadError, SegmentView};
use crate::log::scan::{BatchScanner, Step};
use crate::log::segment::FileKind;
use crate::protocol::records::batch::Batch;
use crate::protocol::records::iter::RecordTime;
use crate::types::{LeaderEpoch, Offset};

/// If the record lies further within its decompressed batch, the result is the first offset of that.
const DECOMPRESSED_BYTES_MAX: usize = 64 << 20;
const BATCH_BYTES_MAX: u32 = 128 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OffsetAndTimestamp {
    pub offset: Offset,
    pub timestamp_ms: i64,
    pub leader_epoch: LeaderEpoch,
}

/// Searches a view of the log, without its lock.
pub struct TimestampLookup<E: Env> {
    view: LogView<E>,
    start: Offset,
    /// Compaction may have removed records.
    has_gaps: bool,
}

impl<E: Env> TimestampLookup<E> {
    pub(super) fn new(view: LogView<E>, start: Offset, has_gaps: bool) -> TimestampLookup<E> {
        TimestampLookup { view, start, has_gaps }
    }

    /// The start of the log when this was created.
    pub fn start(&self) -> Offset {
        self.start
    }

    /// The first record below `limit` with a timestamp of `timestamp_ms` or later. `None` when
    /// the first such record is not below the limit.
    pub async fn at_or_after(
        &self,
        timestamp_ms: i64,
        limit: Offset,
    ) -> Result<Option<OffsetAndTimestamp>, ReadError> {
        let parts = self.view.closed.len() + 1;
        for (at, part) in (0..parts).map(|at| (at, self.view.segment(at))) {
            if part.end <= self.start && !part.is_active {
                continue;
            }
            if part.base >= limit {
                break;
            }
            // An index that has only timestamp 0 looks empty.
            if self.largest(&part).await?.unwrap_or(0) < timestamp_ms {
                continue;
            }
            if let Some(found) = self.find(&part, timestamp_ms).await? {
                if found.offset == part.base && part.base > self.start && !self.has_gaps {
                    self.check_records_before(at).await?;
                }
                return Ok(Some(found).filter(|found| found.offset < limit));
            }
        }
        Ok(None)
    }

    /// If the records right before a segment are lost, one of them may be the one that is sought. A consumer
    /// that began with this segment would never learn of the loss.
    async fn check_records_before(&self, at: usize) -> Result<(), ReadError> {
        let before = self.view.segment(at.checked_sub(1).ok_or(ReadError::SegmentMissing)?);
        let (log, _) = self.view.open_log(&before)?;
        self.view.check_end(before.base, &log, self.has_gaps).await
    }

    /// The first record with the largest timestamp. `None` if it is not below the limit.
    pub async fn largest_timestamp(
        &self,
        limit: Offset,
    ) -> Result<Option<OffsetAndTimestamp>, ReadError> {
        let mut best: Option<(i64, SegmentView)> = None;
        for part in (0..=self.view.closed.len()).map(|at| self.view.segment(at)) {
            if part.end <= self.start && !part.is_active {
                continue;
            }
            let Some(largest) = self.largest(&part).await? else { continue };
            if best.is_none_or(|(timestamp_ms, _)| timestamp_ms < largest) {
                best = Some((largest, part));
            }
        }
        let Some((timestamp_ms, part)) = best.filter(|(timestamp_ms, _)| *timestamp_ms > 0) else {
            // The indexes do not tell which segment is the first with timestamp 0.
            let found = self.at_or_after(0, limit).await?;
            return Ok(found.filter(|found| found.timestamp_ms == 0));
        };
        let found = self.find(&part, timestamp_ms).await?;
        Ok(found.filter(|found| found.offset < limit))
    }

    /// The largest timestamp of a segment; `None` when no record has one.
    async fn largest(&self, part: &SegmentView) -> Result<Option<i64>, ReadError> {
        if part.is_active {
            return Ok(self.view.active.max_timestamp_ms);
        }
        Ok(largest_timestamp(&self.view, part.base).await?)
    }

    async fn find(
        &self,
        part: &SegmentView,
        timestamp_ms: i64,
    ) -> Result<Option<OffsetAndTimestamp>, ReadError> {
        let (log, size) = self.view.open_log(part)?;
        let from = self.earlier(part, timestamp_ms).await?.max(self.start);
        let Some((at, _)) = self.view.position(part, &log, size, from).await? else {
            return Ok(None);
        };
        let mut scanner = BatchScanner::new(log, at, size);
        loop {
            let header = match scanner.header().await? {
                // The checksum of a batch does not cover its offset.
                Step::Batch(header) if part.is_active || header.last_offset() < part.end => header,
                Step::End => return Ok(None),
                Step::Batch(_) | Step::Invalid(_) => {
                    return Err(ReadError::Damaged { base: part.base, at: scanner.at() });
                }
            };
            if header.max_timestamp_ms() >= timestamp_ms {
                let batch = scanner.batch(&header, BATCH_BYTES_MAX).await?;
                let found = batch.and_then(|batch| first_record(&batch, timestamp_ms, self.start));
                if found.is_some() {
                    return Ok(found);
                }
            }
            scanner.skip(&header);
        }
    }

    /// An offset in the segment. All earlier records have earlier timestamps.
    async fn earlier(&self, part: &SegmentView, timestamp_ms: i64) -> Result<Offset, ReadError> {
        let after = |entry: index::TimeEntry| part.base.plus(u64::from(entry.last) + 1);
        if let Some(index) = self.view.unwritten.get(&part.base) {
            return Ok(index.earlier_pending(timestamp_ms).map_or(part.base, after));
        }
        let entries_max = if part.is_active { self.view.active.times_written } else { u32::MAX };
        if entries_max == 0 {
            return Ok(part.base);
        }
        let file = match self.view.open(part.base, FileKind::TimeIndex) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(part.base),
            other => other?,
        };
        let earlier = |entry: index::TimeEntry| entry.timestamp_ms < timestamp_ms;
        let found = index::floor_time(&file, entries_max, earlier).await?;
        Ok(found.map_or(part.base, |(_, entry)| after(entry)))
    }
}

pub fn first_record(batch: &Batch, timestamp_ms: i64, start: Offset) -> Option<OffsetAndTimestamp> {
    let is_wanted =
        |record: RecordTime| record.timestamp_ms >= timestamp_ms && record.offset >= start;
    // If the records cannot be read, the result is the beginning of the batch.
    let beginning =
        RecordTime { offset: batch.base_offset(), timestamp_ms: batch.max_timestamp_ms() };

    let found = batch.find_time(DECOMPRESSED_BYTES_MAX, &is_wanted).unwrap_or(Some(beginning))?;
    Some(OffsetAndTimestamp {
        offset: found.offset,
        timestamp_ms: found.timestamp_ms,
        leader_epoch: batch.leader_epoch(),
    })
}

/// The largest timestamp of a closed segment, from the last entry of its time index. `None` if the index is
/// empty.
pub(super) async fn largest_timestamp<E: Env>(
    view: &LogView<E>,
    base: Offset,
) -> io::Result<Option<i64>> {
    if let Some(index) = view.unwritten.get(&base) {
        return Ok(index.max_time().map(|max| max.timestamp_ms));
    }
    let file = match view.open(base, FileKind::TimeIndex) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => other?,
    };
    if file.is_empty()? {
        return Ok(None);
    }
    let last = index::floor_time(&file, u32::MAX, |_| true).await?;
    Ok(last.map(|(_, entry)| entry.timestamp_ms))
}
