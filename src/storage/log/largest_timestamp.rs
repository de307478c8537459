//! The largest timestamp of a closed segment, by which retention deletes it and a search skips it.
//!
//! The last entry of the time index has it, but that file has no checksum. So the batch that the
//! entry names must have its timestamp, and the later batches are read in case entries were lost.
//! There are hardly any of those if timestamps grow.

use crate::env::{Env, FileOf};
use crate::log::index::{self, TimeEntry};
use crate::log::read::{LogView, ReadError, SegmentView, ignore_unreadable};
use crate::log::scan::{BatchScanner, Step};
use crate::log::segment::FileKind;
use crate::types::Offset;

/// The largest timestamp of records that have none.
pub(super) const NO_TIMESTAMP: i64 = -1;

impl<E: Env> LogView<E> {
    pub(super) async fn largest_timestamp(
        &self,
        segment: &SegmentView,
        has_gaps: bool,
    ) -> Result<i64, ReadError> {
        let base = segment.base;
        if let Some(index) = self.unwritten.get(&base) {
            return Ok(index.largest_timestamp_ms());
        }
        let last = self.last_time_entry(base).await?;
        let indexed_ms = last.map_or(NO_TIMESTAMP, |entry| entry.timestamp_ms);
        if segment.expected_timestamp_ms == Some(indexed_ms) {
            return Ok(indexed_ms);
        }

        let (log, size) = self.open_log(segment)?;
        let confirmed_end = match last {
            Some(entry) => self.confirm_time(segment, &log, size, entry).await?,
            None => None,
        };
        if confirmed_end.is_none() {
            self.check_end(base, &log, has_gaps).await?;
        }

        let mut largest_ms = if confirmed_end.is_some() { indexed_ms } else { NO_TIMESTAMP };
        let mut scanner = BatchScanner::new(log, confirmed_end.unwrap_or(0), size);
        loop {
            let batch = match scanner.header().await? {
                Step::Batch(batch) => batch,
                Step::End => return Ok(largest_ms),
                Step::Invalid(_) => return Err(ReadError::Damaged { base, at: scanner.at() }),
            };
            // Where the index and a batch disagree, only the checksum tells which is right.
            if confirmed_end.is_none() || batch.max_timestamp_ms() > largest_ms {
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
        log: &FileOf<E>,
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
