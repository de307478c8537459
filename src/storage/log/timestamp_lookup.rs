//! ListOffsets by time: the first record at or after a timestamp, and the one with the largest.
//!
//! The time index gives a position before the record, the headers from there on give its batch, and the
//! batch is decompressed. All of it happens outside the lock, on a view of the log.

use ottla_base::env::erased::disk::DynFile;
use ottla_base::types::{LeaderEpoch, Offset, TopicId};
use ottla_protocol::records::batch::Batch;
use ottla_protocol::records::compression::demand;
use ottla_protocol::records::iter::RecordTime;
use ottla_security::budget::Spender;
use ottla_security::codec_memory::{CodecMemory, Reservation};

use crate::log::index::{self, UNINDEXED_BYTES_MAX};
use crate::log::index_check::IndexFault;
use crate::log::largest_timestamp::TimeCheck;
use crate::log::read::{LogView, ReadError, SegmentView, ignore_unreadable};
use crate::log::scan::BatchScanner;
use crate::log::segment::FileKind;

/// If the record lies further within its decompressed batch, the result is the first offset of that.
const DECOMPRESSED_BYTES_MAX: usize = 64 << 20;
const BATCH_BYTES_MAX: u32 = 128 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OffsetAndTimestamp {
    pub offset: Offset,
    pub timestamp_ms: i64,
    pub leader_epoch: LeaderEpoch,
}

/// Where a search reserves the memory of a codec. The topic pays, because its writers decide how
/// much that is.
#[derive(Clone, Copy)]
pub(crate) struct SearchMemory<'a> {
    pub pool: &'a CodecMemory,
    pub topic: TopicId,
}

/// Searches a view of the log, without its lock.
pub struct TimestampLookup {
    view: LogView,
    start: Offset,
    /// Compaction may have removed records.
    has_gaps: bool,
}

impl TimestampLookup {
    pub(super) fn new(view: LogView, start: Offset, has_gaps: bool) -> TimestampLookup {
        TimestampLookup { view, start, has_gaps }
    }

    /// The start of the log when this was created.
    pub fn start(&self) -> Offset {
        self.start
    }

    /// To be asked after a search.
    pub(crate) fn index_fault(&self) -> Option<IndexFault> {
        self.view.index_fault.get().copied()
    }

    /// The first record below `limit` with a timestamp of `timestamp_ms` or later. `None` when
    /// the first such record is not below the limit.
    pub async fn at_or_after(
        &self,
        timestamp_ms: i64,
        limit: Offset,
    ) -> Result<Option<OffsetAndTimestamp>, ReadError> {
        self.at_or_after_within(timestamp_ms, limit, None).await
    }

    pub(crate) async fn at_or_after_within(
        &self,
        timestamp_ms: i64,
        limit: Offset,
        memory: Option<SearchMemory<'_>>,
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
            if let Some(found) = self.find(&part, timestamp_ms, memory).await? {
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
        self.largest_timestamp_within(limit, None).await
    }

    pub(crate) async fn largest_timestamp_within(
        &self,
        limit: Offset,
        memory: Option<SearchMemory<'_>>,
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
            let found = self.at_or_after_within(0, limit, memory).await?;
            return Ok(found.filter(|found| found.timestamp_ms == 0));
        };
        let found = self.find(&part, timestamp_ms, memory).await?;
        Ok(found.filter(|found| found.offset < limit))
    }

    /// The largest timestamp of a segment; `None` when no record has one.
    async fn largest(&self, part: &SegmentView) -> Result<Option<i64>, ReadError> {
        if part.is_active {
            return Ok(self.view.active.max_timestamp_ms);
        }
        let largest = self.view.largest_timestamp(part, self.has_gaps, TimeCheck::Quick).await;
        let largest_ms = match largest {
            Ok(largest) => largest.ms,
            // The records are damaged, and not their index. Searches for other times go on.
            Err(error @ (ReadError::Damaged { .. } | ReadError::SegmentMissing)) => {
                self.view.last_time_entry(part.base).await?.ok_or(error)?.timestamp_ms
            }
            Err(error) => return Err(error),
        };
        Ok((largest_ms >= 0).then_some(largest_ms))
    }

    async fn find(
        &self,
        part: &SegmentView,
        timestamp_ms: i64,
        memory: Option<SearchMemory<'_>>,
    ) -> Result<Option<OffsetAndTimestamp>, ReadError> {
        let (log, size) = self.view.open_log(part)?;
        let from = self.earlier(part, timestamp_ms).await?.max(self.start);
        let Some((at, _)) = self.view.position(part, &log, size, from).await? else {
            return self.check_whole(part, &log).await.map(|()| None);
        };
        let mut scanner = BatchScanner::new(log.clone(), at, size);
        let mut next = None;
        loop {
            let Some(header) = scanner.verified_header(part.base).await? else {
                return self.check_whole(part, &log).await.map(|()| None);
            };
            // The checksum of a batch does not cover its offset.
            let is_early = header.base_offset() < next.unwrap_or(part.base);
            let is_late = header.base_offset() > next.unwrap_or(from) && !self.has_gaps;
            if is_early || is_late || header.next_offset() > part.end {
                return Err(ReadError::Damaged { base: part.base, at: scanner.at() });
            }
            next = Some(header.next_offset());

            if header.max_timestamp_ms() >= timestamp_ms {
                let batch = scanner.batch(&header, BATCH_BYTES_MAX).await?;
                let reservation = reserve(memory, batch.as_ref()).await;
                let found = batch.and_then(|batch| first_record(&batch, timestamp_ms, self.start));
                drop(reservation);

                if found.is_some() {
                    if scanner.at() - at > UNINDEXED_BYTES_MAX {
                        self.check_time_index(part, header.max_timestamp_ms()).await?;
                    }
                    return Ok(found);
                }
            }
            scanner.skip(&header);
        }
    }

    /// After a long way to a batch with `timestamp_ms`. Unordered timestamps explain that too, but
    /// not a time index that ends before it, or with another timestamp than the largest.
    async fn check_time_index(
        &self,
        part: &SegmentView,
        timestamp_ms: i64,
    ) -> Result<(), ReadError> {
        if part.is_active || self.view.unwritten.contains_key(&part.base) {
            return Ok(());
        }

        let last = self.view.last_time_entry(part.base).await?;
        let indexed_ms = last.map_or(0, |entry| entry.timestamp_ms);
        if indexed_ms < timestamp_ms || Some(indexed_ms) != self.largest(part).await? {
            self.view.note_wrong_index(part);
        }
        Ok(())
    }

    /// A search that found nothing must not go on behind lost records.
    async fn check_whole(&self, part: &SegmentView, log: &DynFile) -> Result<(), ReadError> {
        match part.is_active {
            true => Ok(()),
            false => self.view.check_end(part.base, log, self.has_gaps).await,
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
        let Some(file) = self.view.open_index(part.base, FileKind::TimeIndex)? else {
            return Ok(part.base);
        };
        let earlier = |entry: index::TimeEntry| entry.timestamp_ms < timestamp_ms;
        let found = index::floor_time(&file, entries_max, earlier).await;
        let Some((_, entry)) = ignore_unreadable(found)? else { return Ok(part.base) };

        let (log, size) = self.view.open_log(part)?;
        let confirmed = self.view.confirm_time(part, &log, size, entry).await?;
        if confirmed.is_none() {
            self.view.note_wrong_index(part);
        }
        Ok(if confirmed.is_some() { after(entry) } else { part.base })
    }
}

async fn reserve(memory: Option<SearchMemory<'_>>, batch: Option<&Batch>) -> Option<Reservation> {
    let SearchMemory { pool, topic } = memory?;
    Some(pool.reserve(&Spender::Topic(topic), demand::to_stream(batch?)).await)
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
