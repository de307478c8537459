//! Compaction (`cleanup.policy=compact`): keeps only the latest record of each key.
//!
//! `cleanable` finds the part of a log that is worth cleaning. `cleaning` works outside the log's lock: it
//! collects the keys of the dirty part (`dirty_keys`, `offset_map`), and copies the remaining records of
//! all segments up to there (`filter`, `transactions`) to new ones (`cleaned_segment`). `replacement`
//! replaces the old segments by these.
//!
//! Only segments below the recovery point are cleaned. So recovery never has to compute epochs or producers
//! from incomplete records.

use std::io;

use ottla_base::types::{Offset, ProducerId};

use self::cleanable::CleanableRange;
use self::cleaning::LogCleaning;
use self::filter::{LastOfProducer, UnreadableBatch};
use self::replacement::SegmentReplacement;
use self::throttle::Throttle;
use crate::log::Log;
use crate::log::read::{LogView, ReadError};
use crate::log::scan::{BatchScanner, Step};
use crate::log::write_error::WriteError;

pub mod cleanable;
mod cleaned_segment;
pub mod cleaning;
mod dirty_keys;
mod filter;
mod hashed_records;
mod offset_map;
pub(crate) mod recopy;
pub mod replacement;
pub(crate) mod rewrite;
pub mod throttle;
mod transactions;

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct CleanerOptions {
    /// The memory for the map of keys.
    pub dedupe_bytes: usize,
    /// The part of the map that may be filled.
    pub load_factor: f64,
    /// Batches that are read at a time.
    pub io_bytes: u32,
    pub delete_retention_ms: i64,
    /// Tombstones and markers stay beyond their time, because a replica may not have copied them yet. It
    /// would keep the deleted values, or an open transaction, for ever.
    pub keeps_tombstones: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum CleanError {
    /// The log was deleted or truncated meanwhile, or the broker is stopping.
    #[error("the cleaning was interrupted")]
    Interrupted,
    #[error(transparent)]
    Read(ReadError),
    #[error(transparent)]
    Unreadable(#[from] UnreadableBatch),
    #[error("the keys of the batch at offset {at} do not fit in log.cleaner.dedupe.buffer.size")]
    TooManyKeys { at: Offset },
    #[error("segment {} would have more than 2 GiB", base.0)]
    SegmentTooLarge { base: Offset },
    #[error(transparent)]
    Write(#[from] WriteError),
}

impl From<ReadError> for CleanError {
    fn from(error: ReadError) -> CleanError {
        if error.is_overtaken() { CleanError::Interrupted } else { CleanError::Read(error) }
    }
}

impl From<std::io::Error> for CleanError {
    fn from(error: std::io::Error) -> CleanError {
        ReadError::from(error).into()
    }
}

/// The dirty segments of a log, for questions about their ages.
pub struct DirtySegments {
    view: LogView,
    range: CleanableRange,
}

impl Log {
    /// The entry for `cleaner-offset-checkpoint`: everything below was cleaned. `None` if the log never had
    /// gaps.
    pub fn cleaned_end(&self) -> Option<Offset> {
        self.cleaned_end
    }

    /// The first offset that was not cleaned yet. If the log was truncated below the cleaned part, cleaning
    /// starts from the beginning.
    pub(crate) fn first_dirty(&self) -> Offset {
        let cleaned = self.cleaned_end.filter(|end| *end <= self.end());
        cleaned.unwrap_or(self.start()).max(self.start())
    }

    /// Since when records wait in the active segment, which is never cleaned.
    pub(crate) fn active_since_ms(&self) -> Option<i64> {
        self.segments.active().begun_ms()
    }

    /// Closes the active segment, so that its records can be cleaned. Does nothing before its first
    /// record is durable, or while the log takes no appends.
    pub(crate) fn roll_for_cleaning(&mut self, now_ms: i64) -> io::Result<()> {
        let takes_appends =
            !self.is_failed() && !self.has_unwritten_indexes() && !self.is_truncation_pending();
        if !takes_appends || self.wants_flush() {
            return Ok(());
        }

        self.roll(self.end(), now_ms)
    }

    /// A quick check whether `cleanable` may find something.
    pub fn has_dirty_segments(&self) -> bool {
        self.first_dirty() < self.segments.active().base() && !self.has_unwritten_indexes()
    }

    /// The part of the log below `stable_end` that can be cleaned. Dirty segments with a record after
    /// `latest_ms` are not cleaned. `None` also if a segment was not measured yet.
    pub fn cleanable(&self, stable_end: Offset, latest_ms: Option<i64>) -> Option<CleanableRange> {
        if !self.has_dirty_segments() {
            return None;
        }
        let segments = self.checked_summaries()?;
        let (_, closed) = segments.split_last()?;
        let limit = stable_end.min(self.recovery_point());
        CleanableRange::find(closed, self.first_base(), self.first_dirty(), limit, latest_ms)
    }

    /// The part that is cleaned already, for a cleaning that only removes expired tombstones and markers.
    pub(crate) fn cleaned_range(&self, stable_end: Offset) -> Option<CleanableRange> {
        let segments = self.segments.summaries(self.end())?;
        let (_, closed) = segments.split_last().filter(|_| !self.has_unwritten_indexes())?;
        CleanableRange::cleaned(closed, self.first_dirty(), stable_end.min(self.recovery_point()))
    }

    /// Whether the next checkpoint would raise the recovery point past a closed segment.
    pub(crate) fn has_newly_closed_segment(&self) -> bool {
        let closed_end = self.segments.active().base();
        self.recovery_point() < closed_end && closed_end <= self.durable_end()
    }

    pub fn dirty_segments(&self, range: CleanableRange) -> DirtySegments {
        DirtySegments { view: self.segments.view(self.end(), [range.first_dirty; 2]), range }
    }

    /// Allows gaps between batches. Returns true if the checkpoint must be written before there are
    /// any.
    pub fn allow_gaps(&mut self) -> bool {
        let is_new = self.cleaned_end.is_none();
        self.cleaned_end.get_or_insert(self.offsets.start());
        is_new
    }

    pub fn begin_cleaning(
        &self,
        range: CleanableRange,
        options: CleanerOptions,
        throttle: Throttle,
        now_ms: i64,
    ) -> LogCleaning {
        assert!(self.cleaned_end.is_some(), "the checkpoint speaks of gaps before there are any");
        assert!(range.end <= self.segments.active().base(), "only closed segments are cleaned");

        // A cleaning may take hours, so its view holds none of the segments that it replaces.
        LogCleaning {
            view: self.segments.view(self.end(), [self.end(); 2]),
            config: self.config.clone(),
            range,
            producers: self.last_batches_of_producers(),
            options,
            throttle,
            now_ms,
            truncations: self.offsets.truncations(),
            filter: None,
            next: 0,
            reading: range.first_dirty,
        }
    }

    fn last_batches_of_producers(&self) -> std::collections::BTreeMap<ProducerId, LastOfProducer> {
        let last = self.producers.iter().map(|(id, producer)| {
            let marker = LastOfProducer::Marker { epoch: producer.epoch() };
            let data = producer.last().filter(|last| last.last_offset >= Offset(0));
            (id, data.map_or(marker, |last| LastOfProducer::Data(last.last_offset)))
        });
        last.collect()
    }

    /// Whether the segments that `replacement` was made from still exist.
    pub fn can_replace(&self, cleaning: &LogCleaning, replacement: &SegmentReplacement) -> bool {
        cleaning.truncations() == self.offsets.truncations()
            && self.segments.has_closed(replacement.old())
    }

    /// The base of the segment after those that `replacement` replaces.
    pub(crate) fn end_of_replaced(&self, replacement: &SegmentReplacement) -> Offset {
        let last = replacement.old().last().expect("it replaces at least one segment");
        self.segment_of(*last).1
    }

    /// The files of `replacement` are in place.
    pub fn on_replaced(&mut self, replacement: &SegmentReplacement) {
        let merged = &replacement.old()[1..];
        let checksums_before = self.segments.checksums(&self.epochs);
        self.segments.split_at(replacement.segment().base);
        self.segments.replace(replacement.old(), replacement.segment().clone());
        if self.segments.checksums(&self.epochs) != checksums_before {
            self.pending_checkpoint.on_checksums_changed();
        }
        self.pending_checkpoint.on_snapshots_deleted(merged);
    }

    /// To be called when all segments of a cleaning are in place.
    pub fn on_cleaned(&mut self, cleaning: &LogCleaning) {
        if cleaning.truncations() == self.offsets.truncations() {
            self.cleaned_end = self.cleaned_end.max(Some(cleaning.cleaned_end()));
        }
    }
}

impl DirtySegments {
    /// Whether one of the segments begins with a batch older than `before_ms`. A batch without a
    /// timestamp, or with one after `now_ms`, may have any age.
    pub async fn has_older(&self, before_ms: i64, now_ms: i64) -> Result<bool, ReadError> {
        let mut segment = self.view.segment_for(self.range.first_dirty);
        while segment.base < self.range.end {
            let (log, size) = self.view.open_log(&segment)?;
            if let Step::Batch(first) = BatchScanner::new(log, 0, size).header().await?
                && !(before_ms..=now_ms).contains(&first.max_timestamp_ms())
            {
                return Ok(true);
            }
            segment = self.view.segment_for(segment.end);
        }
        Ok(false)
    }
}
