//! The part of a log that is not durable yet.
//!
//! A flush syncs records: the active segment, segments that were closed since the last flush, and the
//! directory entries of these files. A log is in one flush at a time, so it always covers a prefix of the log.
//! If a few appended bytes are all that has changed, the flush may copy them to the journal instead.

use std::io::IoSlice;
use std::path::Path;

use ottla_base::types::Offset;
use ottla_protocol::records::batch::BatchHeader;
use serde::{Deserialize, Serialize};

use crate::log::flush_batch::FlushBatch;
use crate::log::packed::no_files;
use crate::log::partition_metadata::PARTITION_METADATA_FILE;
use crate::log::small_appends::{AppendedBytes, BatchMark, SmallAppends};

/// What the next flush of one log has to sync.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub struct PendingFlush<F> {
    /// Closed segments with unsynced records.
    #[serde(serialize_with = "no_files", skip_deserializing)]
    closed_segments: Vec<F>,
    /// The active segment has unsynced records.
    active_segment: bool,
    uses_journal: bool,
    small_appends: Option<Box<SmallAppends>>,
    /// The latest flush went to the journal, so the segments lack records that count as durable.
    is_journaled: bool,
    /// The active segment after a failed write. The disk may have a part of the batch after the last
    /// record, and a wrong length.
    #[serde(serialize_with = "no_files", skip_deserializing)]
    partial_write: Option<F>,
    /// `partition.metadata` is not synced. The records depend on it. The file is closed.
    partition_metadata: bool,
    /// The entries in the log's directory are not synced.
    directory: bool,
    /// The entry of the log's directory itself is not synced.
    parent: bool,
    /// The end offset of the current flush.
    flushing: Option<Offset>,
    /// The last truncation that was synced, and the one that the current flush includes.
    truncations_flushed: u32,
    truncations_flushing: u32,
}

impl<F: Clone> PendingFlush<F> {
    /// The state of a log that was opened. `directory` is set if entries in its directory may not be
    /// durable, `parent` if the directory itself and `partition.metadata` may not be.
    pub fn recovered(directory: bool, parent: bool) -> PendingFlush<F> {
        PendingFlush {
            closed_segments: Vec::new(),
            active_segment: false,
            uses_journal: false,
            small_appends: None,
            is_journaled: false,
            partial_write: None,
            partition_metadata: parent,
            directory,
            parent,
            flushing: None,
            truncations_flushed: 0,
            truncations_flushing: 0,
        }
    }

    /// The state of a new log.
    pub fn created() -> PendingFlush<F> {
        PendingFlush::recovered(true, true)
    }

    pub fn is_dirty(&self) -> bool {
        self.active_segment || self.partition_metadata || !self.closed_segments.is_empty()
    }

    pub fn is_flushing(&self) -> bool {
        self.flushing.is_some()
    }

    pub fn is_journaled(&self) -> bool {
        self.is_journaled
    }

    /// Whether the active segment has all that the journal holds, and needs no other file or name.
    pub(super) fn has_only_journaled_appends(&self) -> bool {
        self.is_journaled && !self.needs_more_than_appends()
    }

    /// A replay creates no file. Nor does it overwrite a batch, which a failed write may have left.
    fn needs_more_than_appends(&self) -> bool {
        self.directory || self.parent || self.partition_metadata || self.partial_write.is_some()
    }

    /// To be called when the segments have all records below the durable end.
    pub(super) fn on_written_back(&mut self) {
        // A flush through the journal that is under way adds records that the segments may lack.
        self.is_journaled &= self.is_flushing();
    }

    pub fn use_journal(&mut self, is_used: bool) {
        self.uses_journal = is_used;
    }

    /// To be called after each write at `position` of the active segment, before `on_appended`.
    pub fn on_written(
        &mut self,
        position: u32,
        parts: &[IoSlice<'_>],
        is_large: impl FnOnce(usize) -> bool,
    ) {
        let Some(small) = &mut self.small_appends else { return };
        if !self.active_segment {
            small.begin(position);
        }
        small.on_written(parts, is_large);
    }

    pub fn on_appended(&mut self, batch: &BatchHeader) {
        self.active_segment = true;
        if !self.uses_journal {
            self.small_appends = None;
            return;
        }

        let last_batch = BatchMark::of(batch);
        let new = || Box::new(SmallAppends { last_batch, copy: None, expected_bytes: 0 });
        self.small_appends.get_or_insert_with(new).last_batch = last_batch;
    }

    fn take_copy(&mut self) -> Option<AppendedBytes> {
        self.small_appends.as_mut()?.copy.take()
    }

    /// To be called when a write to the active segment has failed. This needs no flush at once, but the
    /// segment must be synced before the next one begins.
    pub fn on_partial_write(&mut self, file: F) {
        self.partial_write = Some(file);
    }

    /// A file was created or renamed in the log's directory.
    pub fn on_directory_changed(&mut self) {
        self.directory = true;
    }

    /// To be called when a segment was closed. `log` is its file, if it is open.
    pub fn on_segment_closed(&mut self, log: Option<&F>) {
        let partial_write = self.partial_write.take();
        self.small_appends = None;

        let is_unsynced = std::mem::take(&mut self.active_segment) || self.is_journaled;
        self.closed_segments.extend(match is_unsynced {
            true => log.cloned(),
            false => partial_write,
        });
        self.directory = true;
    }

    /// To be called when the log was truncated to `end`. The current flush then makes nothing after it
    /// durable.
    pub fn limit(&mut self, end: Offset) {
        self.flushing = self.flushing.map(|flushing| flushing.min(end));
    }

    /// To be called when records were removed. The active segment must be synced again.
    pub fn on_truncated(&mut self) {
        assert!(!self.is_journaled, "a log leaves the journal before it is truncated");
        self.small_appends = None;
        self.active_segment = true;
        self.directory = true;
    }

    /// Whether truncation number `truncations` is not durable yet. Until then removed records could appear
    /// again after a crash.
    pub fn is_truncation_pending(&self, truncations: u32) -> bool {
        self.truncations_flushed != truncations
    }

    /// Begins a flush through the journal, if nothing but a few appended bytes has changed.
    pub fn begin_small(&mut self, end: Offset) -> Option<AppendedBytes> {
        assert!(self.flushing.is_none(), "one flush at a time, so that it covers a prefix");
        if self.needs_more_than_appends() {
            return None;
        }

        let copy = self.take_copy()?;
        assert!(self.closed_segments.is_empty(), "a roll changes the directory");
        self.active_segment = false;
        self.is_journaled = true;
        self.flushing = Some(end);
        Some(copy)
    }

    /// The segments with records that only the journal has made durable. The caller syncs them.
    pub fn take_journaled(&mut self, active: Option<&F>) -> Vec<F> {
        if !std::mem::take(&mut self.is_journaled) {
            return Vec::new();
        }
        self.closed_segments.drain(..).chain(active.cloned()).collect()
    }

    /// Begins a flush in place: moves everything that was written up to `end` to `batch`.
    pub fn begin(
        &mut self,
        (end, truncations): (Offset, u32),
        dir: &Path,
        active: Option<&F>,
        batch: &mut FlushBatch<F>,
    ) {
        assert!(self.flushing.is_none(), "one flush at a time, so that it covers a prefix");
        self.closed_segments.drain(..).for_each(|file| batch.add_file(file));
        self.take_copy();

        let was_journaled = std::mem::take(&mut self.is_journaled);
        if std::mem::take(&mut self.active_segment) || was_journaled {
            self.partial_write = None;
            batch.add_file(active.expect("what was written to is open").clone());
        }
        if std::mem::take(&mut self.partition_metadata) {
            batch.add_closed_file(dir.join(PARTITION_METADATA_FILE));
        }
        if std::mem::take(&mut self.directory) {
            batch.add_directory(dir);
        }
        if std::mem::take(&mut self.parent) {
            batch.add_directory(dir.parent().unwrap_or(Path::new(".")));
        }
        self.flushing = Some(end);
        self.truncations_flushing = truncations;
    }

    /// Ends the flush for `end`. Returns the durable end, which is lower if the log was truncated
    /// meanwhile.
    pub fn finish(&mut self, end: Offset) -> Offset {
        let flushing = self.flushing.take().expect("a flush ends once");
        assert!(flushing <= end, "a flush covers no more than it was begun for");
        self.truncations_flushed = self.truncations_flushing;
        flushing
    }

    /// To be called when the log was deleted. Only what `take_journaled` returns is still synced.
    pub fn abandon(&mut self, active: Option<&F>) {
        (self.active_segment, self.partition_metadata, self.partial_write) = (false, false, None);
        self.small_appends = None;

        match self.is_journaled {
            true => self.closed_segments.extend(active.cloned()),
            false => self.closed_segments = Vec::new(),
        }
    }
}
