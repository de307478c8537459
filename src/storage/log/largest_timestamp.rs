//! The largest timestamp of a closed segment, by which retention deletes it and a search skips it.
//!
//! The last entry of the time index has it, but that file has no checksum. So the batch that the
//! entry names must have its timestamp, and the later batches are read in case entries were lost.
//! There are hardly any of those if timestamps grow. If there are many, only the last ones are read,
//! and the others wait until the age of the segment is about to cost records.

use ottla_base::env::erased::disk::DynFile;
use ottla_base::types::Offset;

use crate::log::index::{self, TimeEntry};
use crate::log::read::{LogView, ReadError, SegmentView, ignore_unreadable};
use crate::log::scan::{BatchScanner, Step};
use crate::log::segment::{FileKind, LargestTimestamp};

/// The largest timestamp of records that have none.
pub(super) const NO_TIMESTAMP: i64 = -1;

/// How far a start looks for larger timestamps behind the last entry of a time index.
pub(super) const TIME_CHECK_BYTES_MAX: u64 = 64 << 10;

/// Which of the batches behind the last entry of a time index are read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TimeCheck {
    /// Only the last ones, if they are many and agree with the entry.
    Quick,
    Full,
}

impl LogView {
    pub(super) async fn largest_timestamp(
        &self,
        segment: &SegmentView,
        has_gaps: bool,
        check: TimeCheck,
    ) -> Result<LargestTimestamp, ReadError> {
        let base = segment.base;
        let is_enough = |known: &LargestTimestamp| known.is_checked || check == TimeCheck::Quick;
        if let Some(known) = segment.largest_timestamp.filter(is_enough) {
            return Ok(known);
        }
        if let Some(index) = self.unwritten.get(&base) {
            return Ok(LargestTimestamp::checked(index.largest_timestamp_ms()));
        }

        let last = self.last_time_entry(base).await?;
        let indexed_ms = last.map_or(NO_TIMESTAMP, |entry| entry.timestamp_ms);
        if segment.expected_timestamp_ms == Some(indexed_ms) {
            return Ok(LargestTimestamp::checked(indexed_ms));
        }

        let (log, size) = self.open_log(segment)?;
        let confirmed_end = match last {
            Some(entry) => self.confirm_time(segment, &log, size, entry).await?,
            None => None,
        };
        if confirmed_end.is_none() {
            self.check_end(base, &log, has_gaps).await?;
        }

        // A recorded timestamp that the index lacks shows that the index is wrong.
        let is_in_doubt = segment.expected_timestamp_ms.is_some();
        // Records without timestamps leave the index empty.
        let unread_from = if last.is_some() { confirmed_end } else { Some(0) };
        if check == TimeCheck::Quick
            && !is_in_doubt
            && let Some(from) = unread_from.filter(|from| size - from > TIME_CHECK_BYTES_MAX)
            && let Some(tail) = self.last_indexed_position(segment, &log, size).await?
            && tail > from
        {
            let scanner = BatchScanner::new(log.clone(), tail, size);
            if Self::largest_in(scanner, base, Some(indexed_ms)).await? == indexed_ms {
                return Ok(LargestTimestamp { ms: indexed_ms, is_checked: false });
            }
        }

        let scanner = BatchScanner::new(log, confirmed_end.unwrap_or(0), size);
        let largest_ms = Self::largest_in(scanner, base, confirmed_end.map(|_| indexed_ms)).await?;
        Ok(LargestTimestamp::checked(largest_ms))
    }

    /// The position of the batch that the last entry of the offset index names.
    async fn last_indexed_position(
        &self,
        segment: &SegmentView,
        log: &DynFile,
        size: u64,
    ) -> Result<Option<u64>, ReadError> {
        let Some(entry) = self.floor(segment, u32::MAX).await? else { return Ok(None) };

        let mut scanner = BatchScanner::new(log.clone(), 0, size);
        let named = self.confirm_entry(segment, &mut scanner, entry).await?;
        Ok(named.map(|_| scanner.at()))
    }

    /// The largest of `indexed_ms` and the timestamps from the scanner's position on.
    async fn largest_in(
        mut scanner: BatchScanner<DynFile>,
        base: Offset,
        indexed_ms: Option<i64>,
    ) -> Result<i64, ReadError> {
        let mut largest_ms = indexed_ms.unwrap_or(NO_TIMESTAMP);
        loop {
            let batch = match scanner.header().await? {
                Step::Batch(batch) => batch,
                Step::End => return Ok(largest_ms),
                Step::Invalid(_) => return Err(ReadError::Damaged { base, at: scanner.at() }),
            };
            // Where the index and a batch disagree, only the checksum tells which is right.
            if indexed_ms.is_none() || batch.max_timestamp_ms() > largest_ms {
                scanner.verified_header(base).await?;
            }
            largest_ms = largest_ms.max(batch.max_timestamp_ms());
            scanner.skip(&batch);
        }
    }

    /// The position after the batch that `entry` names. `None` unless that has its timestamp.
    pub(super) async fn confirm_time(
        &self,
        segment: &SegmentView,
        log: &DynFile,
        size: u64,
        entry: TimeEntry,
    ) -> Result<Option<u64>, ReadError> {
        let named = segment.base.plus(entry.last.into());
        let found = self.position(segment, log, size, named).await?;
        let confirmed = found.filter(|(_, batch)| batch.max_timestamp_ms() == entry.timestamp_ms);
        Ok(confirmed.map(|(at, batch)| at + u64::from(batch.size_bytes())))
    }

    /// It is not checked.
    pub(super) async fn last_time_entry(
        &self,
        base: Offset,
    ) -> Result<Option<TimeEntry>, ReadError> {
        let Some(file) = self.open_index(base, FileKind::TimeIndex)? else { return Ok(None) };
        let last = ignore_unreadable(index::floor_time(&file, u32::MAX, |_| true).await)?;
        Ok(last.map(|(_, entry)| entry))
    }
}
