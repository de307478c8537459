//! One log on disk, in Kafka's format. It knows nothing of its topic but the id, which is checked when the
//! log is opened.
//!
//! A [`Log`] has one owner, who protects it with a short lock. The methods on `&mut self` only write to the
//! page cache, and never wait for a device. Operations that may wait (opening, searching, syncing,
//! deleting) return a plan, which the caller executes outside the lock.
//!
//! Each part of a log has its own state: `segments` the files of records and their indexes, `offsets` the
//! start and end of the log, `epochs` and `producer_state` the leaders and producers, `pending_flush` and
//! `pending_checkpoint` what is not durable yet. `Log` updates them in the right order: `append` for new
//! records, `recovery` for a log that is opened.

use std::io;
use std::num::NonZeroU32;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::env::disk::File;
use ottla_base::env::erased::DynEnv;
use ottla_base::env::erased::disk::DynFile;
use ottla_base::env::{Branches, Env};
use ottla_base::limits::bound::{Bound, Work};
use ottla_base::types::{Instant, LeaderEpoch, Offset};
use serde::{Deserialize, Serialize};

use crate::log::checkpoint::{
    CompletedCheckpoint, LEADER_EPOCH_FILE, LogCheckpoint, PendingCheckpoint,
};
use crate::log::checksums::SMALL_SEGMENT_BYTES_MAX;
use crate::log::deleted_files::remove_if_exists;
use crate::log::deletion::{Measurement, Measurements, SegmentDeletion, SegmentMeasurement};
use crate::log::epochs::{EpochEndOffset, LeaderEpochs, StaleLeaderEpoch};
use crate::log::flush_batch::FlushBatch;
use crate::log::largest_timestamp::TimeCheck;
use crate::log::offsets::LogOffsets;
use crate::log::pending_flush::PendingFlush;
use crate::log::producer_state::ProducerStates;
use crate::log::read::{OffsetOutOfRange, ReadError, ReadPlan, ReadRequest};
use crate::log::recovery::replay::RestoredProducers;
use crate::log::segments::Segments;
use crate::log::small_appends::{SmallFlush, Unflushed};
use crate::log::timestamp_lookup::TimestampLookup;
use crate::log::truncate::{PreparedTruncation, TruncateError, Truncation};
use crate::log::write_error::is_out_of_resources;

mod active_segment;
pub mod append;
pub mod atomic_write;
pub mod checkpoint;
pub mod checkpoint_file;
pub mod checksums;
pub mod cleaner;
pub mod deleted_files;
pub mod deletion;
pub mod derive;
pub mod epochs;
pub mod flush_batch;
mod forgotten_producers;
mod handles;
pub mod index;
pub mod index_check;
mod largest_timestamp;
mod offsets;
pub mod old_format;
pub mod packed;
pub mod parallel;
pub mod partition_metadata;
pub mod patch;
mod pending_flush;
pub mod probes;
pub mod producer_snapshot;
pub mod producer_state;
pub mod read;
pub mod recovery;
pub mod retention;
pub mod scan;
pub mod segment;
mod segments;
pub mod small_appends;
pub mod timestamp_lookup;
pub mod truncate;
mod txn_blocks;
pub mod txn_index;
pub mod txn_marker;
mod unopened;
pub mod unwritten_indexes;
mod upload;
pub mod verify;
pub mod write_error;
pub mod writeback;

#[cfg(test)]
mod tests;

/// The records of one partition, and their state.
pub struct Log {
    config: Arc<LogConfig>,
    segments: Segments,
    offsets: LogOffsets,
    epochs: LeaderEpochs,
    producers: ProducerStates,
    pending_flush: PendingFlush<DynFile>,
    pending_checkpoint: PendingCheckpoint<DynFile>,
    /// Everything below was cleaned. `None` if the log was never cleaned: then no offsets are missing
    /// between batches, unless the topic is compacted.
    cleaned_end: Option<Offset>,
    /// After a failed write, memory and disk may differ. Then nothing more is appended.
    failed: bool,
    /// When the disk first failed an append. `None` again once one has succeeded. These are
    /// milliseconds that wrap around, because an `Instant` would take 16 bytes in every log.
    appends_fail_since: Option<NonZeroU32>,
}

/// The options of one log, in Kafka's words and units.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogConfig {
    pub segment_bytes: u32,
    pub segment_ms: u64,
    /// Subtracted from `segment_ms`, so that many logs do not roll at the same time. The owner chooses a
    /// random value.
    pub segment_jitter_ms: u64,
    pub segment_index_bytes: u32,
    pub index_interval_bytes: u32,
    /// `None` means for ever.
    pub retention_ms: Option<u64>,
    /// `None` means no limit.
    pub retention_bytes: Option<u64>,
    /// `cleanup.policy` names `delete`.
    pub cleanup_delete: bool,
    /// `cleanup.policy` names `compact`.
    pub cleanup_compact: bool,
    /// How long the files of a deleted segment remain, because readers may still use them.
    pub file_delete_delay_ms: u64,
    pub producer_id_expiration_ms: i64,
}

impl Default for LogConfig {
    fn default() -> LogConfig {
        LogConfig {
            segment_bytes: 1 << 30,
            segment_ms: 7 * 24 * 3600 * 1000,
            segment_jitter_ms: 0,
            segment_index_bytes: 10 << 20,
            index_interval_bytes: 4096,
            retention_ms: Some(7 * 24 * 3600 * 1000),
            retention_bytes: None,
            cleanup_delete: true,
            cleanup_compact: false,
            file_delete_delay_ms: 60_000,
            producer_id_expiration_ms: 24 * 3600 * 1000,
        }
    }
}

/// The state of the log.
impl Log {
    pub fn env(&self) -> &DynEnv {
        self.segments.env()
    }

    pub fn dir(&self) -> &Path {
        self.segments.dir()
    }

    pub fn config(&self) -> &LogConfig {
        &self.config
    }

    /// To be called when the directory of the log was renamed.
    pub fn on_renamed(&mut self, dir: &Path) {
        self.segments.on_renamed(dir);
    }

    /// The number of truncations. After another one, a copy may have records that this log has not.
    pub fn truncations(&self) -> u32 {
        self.offsets.truncations()
    }

    /// Takes effect with the next append or retention pass.
    pub fn set_config(&mut self, config: Arc<LogConfig>) {
        self.config = config;
    }

    /// The first offset that may be read.
    pub fn start(&self) -> Offset {
        self.offsets.start()
    }

    /// The next offset to assign.
    pub fn end(&self) -> Offset {
        self.offsets.end()
    }

    /// Everything below survives a power loss.
    pub fn durable_end(&self) -> Offset {
        self.offsets.durable_end()
    }

    /// Everything below is durable without the journal.
    pub(crate) fn in_place_end(&self) -> Offset {
        self.offsets.in_place_end()
    }

    /// The recovery point for the checkpoint: everything below it is durable with its indexes.
    pub fn recovery_point(&self) -> Offset {
        self.offsets.recovery_point()
    }

    /// The entry for `log-start-offset-checkpoint`. `None` if the log starts with its first segment.
    pub fn start_to_checkpoint(&self) -> Option<Offset> {
        (self.start() > self.first_base()).then_some(self.start())
    }

    /// Whether files stay open only because the next checkpoint has to sync them.
    pub fn holds_files_for_checkpoint(&self) -> bool {
        self.pending_checkpoint.holds_files()
    }

    /// Bytes written since the last checkpoint: what recovery would read after a crash.
    pub fn bytes_since_checkpoint(&self) -> u64 {
        self.pending_checkpoint.bytes_since_checkpoint()
    }

    /// Whether a write has failed, so that nothing can be appended until the log is opened again.
    pub fn is_failed(&self) -> bool {
        self.failed
    }

    /// Notes that the disk has failed an append. If it has also failed the one before, this returns
    /// for how long it has failed them all.
    pub(crate) fn on_failed_append(&mut self, now: Instant) -> Option<Duration> {
        let now_ms = NonZeroU32::MIN.saturating_add(now.0.as_millis() as u32);
        let since_ms = self.appends_fail_since;
        self.appends_fail_since = since_ms.or(Some(now_ms));
        since_ms.map(|since| Duration::from_millis(now_ms.get().wrapping_sub(since.get()).into()))
    }

    pub fn latest_epoch(&self) -> Option<LeaderEpoch> {
        self.epochs.latest()
    }

    pub fn epochs(&self) -> &LeaderEpochs {
        &self.epochs
    }

    /// The end of the largest epoch at or below `requested`; see [`LeaderEpochs::end_offset_for`].
    pub fn end_offset_for(&self, requested: LeaderEpoch) -> Option<EpochEndOffset> {
        self.epochs.end_offset_for(requested, self.end())
    }

    /// Begins the epoch of a new leader at the end of the log. The file with the epochs is written only
    /// after the first record of the epoch, because recovery forgets epochs without records.
    pub fn begin_epoch(&mut self, epoch: LeaderEpoch) -> Result<(), StaleLeaderEpoch> {
        self.epochs.check_follows(epoch)?;
        self.epochs.assign(epoch, self.offsets.end());
        Ok(())
    }

    /// Forgets the last epoch if it has no records, because another broker leads now.
    pub fn forget_empty_epoch(&mut self) {
        if self.epochs.truncate_end(self.offsets.end()) {
            self.pending_checkpoint.on_epochs_changed();
        }
    }

    pub fn producers(&self) -> &ProducerStates {
        &self.producers
    }

    /// Forgets idle producers (`producer.id.expiration.ms`). To be called from time to time, with
    /// the time since the previous call, by a clock that does not jump.
    pub fn expire_producers(&mut self, elapsed: Duration) {
        self.producers.count_idle_time(elapsed);
        self.producers.remove_expired(self.config.producer_id_expiration_ms);
    }

    /// The last stable offset: `read_committed` consumers read up to here. An open transaction may have begun
    /// in records that are deleted.
    pub fn last_stable_offset(&self, high_watermark: Offset) -> Offset {
        self.producers.last_stable_offset(high_watermark).max(self.start().min(high_watermark))
    }

    /// To be called when the high watermark moved.
    pub fn on_high_watermark(&mut self, high_watermark: Offset) {
        self.producers.on_high_watermark(high_watermark);
    }

    pub fn segment_count(&self) -> usize {
        self.segments.closed_count() + 1
    }

    /// The segment whose range contains `offset`: its base, and the base of the next one.
    pub fn segment_of(&self, offset: Offset) -> (Offset, Offset) {
        self.segments.range_of(offset, self.end())
    }

    /// A truncation to this offset leaves no records. It is the start, unless the first segment is missing.
    pub fn first_offset(&self) -> Offset {
        self.start().max(self.first_base())
    }

    /// The base offset of the oldest segment.
    pub fn first_base(&self) -> Offset {
        self.segments.first_base()
    }

    /// Whether recovery rebuilt indexes that did not fit on the disk. Then the log takes no records before
    /// its next checkpoint.
    pub fn has_unwritten_indexes(&self) -> bool {
        self.segments.has_unwritten_indexes()
    }

    /// Whether offsets may be missing between batches. If not, a gap is damage.
    pub fn has_gaps(&self) -> bool {
        self.cleaned_end.is_some() || self.config.cleanup_compact
    }

    /// Closes the files of an idle log, and frees its buffers. The next append opens them again.
    pub fn release(&mut self) {
        let is_idle = self.is_flushed() && !self.has_unwritten_indexes();
        if is_idle && self.segments.write_index().is_ok() {
            self.segments.release();
        }
    }

    /// Closes the files of a deleted log. It is not written or synced any more.
    pub fn abandon(&mut self) {
        self.pending_flush.abandon(self.segments.active().log_if_open());
        self.segments.release();
        self.segments.end_views();
        self.pending_checkpoint.abandon();
    }
}

/// Reading.
impl Log {
    /// Plans a read. For an offset between the limit and the end of the log, the result is empty, without
    /// an error.
    pub fn read(&self, wanted: &ReadRequest) -> Result<ReadPlan, OffsetOutOfRange> {
        let (requested, start, end) = (wanted.from, self.start(), self.end());
        if requested < start || requested > end {
            return Err(OffsetOutOfRange { requested, start, end });
        }
        Ok(ReadPlan::new(&self.segments, wanted, end, self.has_gaps()))
    }

    /// Leaves out the part of a batch with which a read of recent records ends. Its reader would fetch that again.
    pub(crate) fn cut_to_whole_batches(&self, plan: &mut ReadPlan) {
        if let ReadPlan::Ready(slice) = plan
            && slice.len < slice.available
            && let Ok(at) = u32::try_from(slice.at)
            && let Some(end) = self.segments.active().recent_batch_start(at + slice.len)
            && end > at
        {
            slice.len = end - at;
        }
    }

    /// As `read`, also below the start while a segment still has those records.
    pub(crate) fn read_undeleted(
        &self,
        wanted: &ReadRequest,
    ) -> Result<ReadPlan, OffsetOutOfRange> {
        match (self.first_base()..self.start()).contains(&wanted.from) {
            true => Ok(ReadPlan::new(&self.segments, wanted, self.end(), self.has_gaps())),
            false => self.read(wanted),
        }
    }

    /// Prepares a search by time.
    pub fn timestamp_lookup(&self) -> TimestampLookup {
        let (start, end) = (self.start(), self.end());
        TimestampLookup::new(self.segments.view(end, [start, end]), start, self.has_gaps())
    }
}

/// Flushes and checkpoints.
impl Log {
    /// Whether the log keeps a copy of small appends for `begin_small_flush`. A log that is seldom
    /// flushed would only hold memory with it.
    pub fn use_journal(&mut self, is_used: bool) {
        self.pending_flush.use_journal(is_used);
    }

    /// Begins a flush through the journal, if that is enough. It ends with `on_flushed`, too.
    pub fn begin_small_flush(&mut self) -> Unflushed<DynFile> {
        let end = self.end();
        if !self.is_dirty() && self.durable_end() == end {
            return Unflushed::Nothing;
        }
        let Some(copy) = self.pending_flush.begin_small(end) else { return Unflushed::InPlace };
        self.segments.on_flush_begun(end);

        let active = self.segments.active();
        let copy_end = copy.position as usize + copy.bytes.len();
        assert_eq!(copy_end, active.size() as usize, "the copy reaches the end of the segment");
        Unflushed::Small(SmallFlush {
            dir: self.segments.shared_dir(),
            segment: active.base(),
            file: active.log_if_open().expect("what was written to is open").clone(),
            copy,
            end,
        })
    }

    /// The active segment, if its next sync would write so much that it delays small ones.
    pub(crate) fn bulk_to_write(&self) -> Option<DynFile> {
        self.segments.active().log_if_open().filter(|file| file.needs_write_out()).cloned()
    }

    /// For a log that is flushed no more: adds the segments whose records are in the journal. Their
    /// directory may be kept under another name, where no replay finds it.
    pub(crate) fn add_journaled_segments(&mut self, batch: &mut FlushBatch<DynFile>) {
        let active = self.segments.active().log_if_open();
        self.pending_flush.take_journaled(active).into_iter().for_each(|file| batch.add_file(file));
    }

    /// Adds the unsynced files to `batch`. Returns the end offset that is durable once the batch is synced.
    /// `None` if there is nothing to sync.
    pub fn begin_flush(&mut self, batch: &mut FlushBatch<DynFile>) -> Option<Offset> {
        let end = self.end();
        if !self.is_dirty() && self.in_place_end() == end {
            return None;
        }
        let active = self.segments.active().log_if_open();
        if self.failed && active.is_none() {
            // A restart has removed the records, and could not create the next segment.
            return None;
        }
        let to = (end, self.offsets.truncations());
        self.pending_flush.begin(to, self.segments.dir(), active, batch);
        self.segments.on_flush_begun(end);
        Some(end)
    }

    /// To be called when the flush for `end` has succeeded. Returns the durable end.
    pub fn on_flushed(&mut self, end: Offset) -> Offset {
        let flushed = self.pending_flush.finish(end);
        if flushed < end {
            self.env().on_interrupted(Work::Flush);
        }

        match self.pending_flush.is_journaled() {
            true => self.offsets.on_journaled(flushed),
            false => self.offsets.on_flushed(flushed),
        }
        self.durable_end()
    }

    /// The file of the active segment, and how many of its bytes are durable, if that is known without a read.
    pub(crate) fn durable_bytes(&self) -> Option<(&DynFile, u32)> {
        let active = self.segments.active();
        let durable_end = Some(self.durable_end()).filter(|end| *end > active.base())?;
        active.log_if_open().zip(active.recent_position(durable_end, self.end()))
    }

    /// Syncs everything, for a log without a flusher.
    pub async fn flush(&mut self) -> io::Result<()> {
        let mut batch = FlushBatch::default();
        let Some(end) = self.begin_flush(&mut batch) else { return Ok(()) };
        batch.sync(self.env().disk(), self.dir()).await?;
        self.on_flushed(end);
        Ok(())
    }

    /// Whether the log needs a flush soon, even if nobody waits for it: nothing in the active segment is
    /// durable. Until then the previous segment keeps its file open, and the first segment cannot be
    /// closed.
    pub fn wants_flush(&self) -> bool {
        self.durable_end() <= self.segments.active().base()
    }

    /// Whether a truncation is not durable yet: nothing can be appended before it is.
    pub fn is_truncation_pending(&self) -> bool {
        self.pending_flush.is_truncation_pending(self.offsets.truncations())
    }

    /// Whether something waits for a flush.
    pub fn is_dirty(&self) -> bool {
        self.pending_flush.is_dirty()
    }

    /// Whether no flush is needed or under way.
    pub fn is_flushed(&self) -> bool {
        !self.is_dirty() && !self.pending_flush.is_flushing() && self.in_place_end() == self.end()
    }

    /// Begins a checkpoint, which bounds how much recovery has to read. To be called every few seconds
    /// while the log has new records, and after about 256 MiB in one directory. `None` if a checkpoint
    /// would change nothing.
    pub fn begin_checkpoint(&mut self) -> io::Result<Option<LogCheckpoint>> {
        let moves = self.recovery_point() < self.in_place_end() || self.has_unwritten_indexes();
        // The state of a log that has failed does not describe its records.
        if self.failed || (!moves && !self.pending_checkpoint.has_changes()) {
            return Ok(None);
        }
        if !self.has_unwritten_indexes() {
            self.segments.write_index()?;
        }
        let snapshot_bytes = || producer_snapshot::encoded_len(&self.producers) as u64;
        let record_bytes = self.pending_checkpoint.bytes_since_snapshot() as usize;
        let with_snapshot = self.env().reaches(Bound::BytesPerProducerSnapshot, record_bytes)
            && self.pending_checkpoint.justifies_snapshot(snapshot_bytes());
        self.checkpoint(with_snapshot).map(Some)
    }

    /// Completes the files of a log at a shutdown, after its last flush. The recovery point will be the end
    /// of the log, so the next start reads almost nothing. On a full disk, optional files are not created.
    pub fn begin_close(&mut self, disk_is_full: bool) -> io::Result<Option<LogCheckpoint>> {
        if self.failed {
            // Recovery will determine the state of the log.
            return Ok(None);
        }
        assert!(!self.is_dirty() && self.in_place_end() == self.end(), "flush before closing");
        let has_snapshot = self.pending_checkpoint.snapshots().last() == Some(&self.end());
        let snapshot = !has_snapshot && self.end() > self.first_base() && !disk_is_full;
        let is_complete = self.recovery_point() == self.end()
            && !self.pending_checkpoint.has_changes()
            && !self.pending_checkpoint.is_new_log()
            && !self.has_unwritten_indexes();
        if is_complete && !snapshot {
            return Ok(None);
        }
        let is_left_out = disk_is_full && self.segments.remove_unwritten_index()?;
        if !is_left_out && !self.has_unwritten_indexes() {
            self.segments.complete_index()?;
        }
        self.pending_checkpoint.on_index_completed();
        self.checkpoint(snapshot).map(Some)
    }

    /// Snapshots are written and removed here, under the lock of the log, so a truncation knows all of them. One
    /// that it missed would later pass for the state after other records.
    fn checkpoint(&mut self, with_snapshot: bool) -> io::Result<LogCheckpoint> {
        self.segments.cut_txn_index()?;
        let point = self.recovery_point();

        // A truncation may have removed the segment behind the cleaned batches. Its snapshot stays,
        // because a replay of those would miss sequences and markers.
        let is_base = |offset| self.segments.is_base(offset) || Some(offset) == self.cleaned_end;
        for offset in self.pending_checkpoint.obsolete_snapshots(point, is_base) {
            self.segments.remove_snapshot(offset)?;
            self.pending_checkpoint.on_snapshots_deleted(&[offset]);
        }
        if with_snapshot {
            let snapshot = producer_snapshot::encode(&self.producers);
            let file = self.segments.write_snapshot(self.end(), &snapshot)?;
            self.pending_checkpoint.on_snapshot(self.end(), file);
        }

        let active = self.segments.active();
        self.pending_checkpoint.on_indexes_open(active.base(), active.index_files().count());
        let changes = self.pending_checkpoint.begin(|| self.segments.checksums(&self.epochs));
        Ok(LogCheckpoint::new(&self.segments, &self.offsets, changes, &self.epochs))
    }

    /// To be called when the checkpoint is on the disk. The log may have new records by then. If it was
    /// truncated meanwhile, the checkpoint is ignored.
    pub fn on_checkpointed(&mut self, done: CompletedCheckpoint) {
        if done.truncations != self.offsets.truncations() {
            self.env().on_interrupted(Work::Checkpoint);
            self.pending_checkpoint.discard();
            return;
        }
        self.offsets.on_checkpointed(done.recovery_point);
        self.segments.on_indexes_written();
        self.pending_checkpoint.finish(done.bytes);
    }

    /// To be called when the disk was full. The next checkpoint then includes the work of this one.
    pub fn on_checkpoint_abandoned(&mut self, abandoned: LogCheckpoint) {
        self.pending_checkpoint.abandon_checkpoint(abandoned.into_changes());
    }
}

/// Deletions and truncations.
impl Log {
    /// Measures segments whose size and age are unknown. `None` if all are known.
    pub fn begin_measure(&self) -> Option<SegmentMeasurement> {
        SegmentMeasurement::new(self, self.segments.unmeasured(), TimeCheck::Quick)
    }

    /// Checks the age of the next segment from `from` on that seems to have only records before
    /// `before_ms`. Until then, its age lets neither retention nor compaction take it.
    pub(crate) fn begin_check_age(
        &self,
        from: Offset,
        before_ms: i64,
    ) -> Option<SegmentMeasurement> {
        let base = self.segments.first_unchecked(from, before_ms)?;
        SegmentMeasurement::new(self, vec![base], TimeCheck::Full)
    }

    /// Stores the measurements. Returns the damaged segments.
    pub fn on_measured(&mut self, measurements: Measurements) -> Vec<(Offset, ReadError)> {
        let mut damaged = Vec::new();
        for Measurement { base, measured, largest_timestamp, damage } in measurements.0 {
            if !self.segments.set_measured(base, measured, largest_timestamp) {
                continue;
            }

            damaged.extend(damage.map(|damage| (base, damage)));
            if let Some(largest) = largest_timestamp.filter(|largest| largest.is_checked)
                && self.segments.set_largest_timestamp(base, largest.ms)
                && measured.bytes > SMALL_SEGMENT_BYTES_MAX
            {
                self.pending_checkpoint.on_checksums_changed();
            }
        }
        damaged
    }

    /// Bytes of records on the disk, without segments whose size is unknown.
    pub fn size_bytes(&self) -> u64 {
        self.segments.size_bytes()
    }

    /// `None` if the start could not look at a segment, until that is measured.
    pub(crate) fn known_size_bytes(&self) -> Option<u64> {
        self.segments.is_size_known().then(|| self.size_bytes())
    }

    /// Deletes the records below `to`, which must not be above the high watermark. The caller writes
    /// `start_to_checkpoint` before it tells a client. Returns false if the log starts there already.
    pub fn raise_start(&mut self, to: Offset) -> bool {
        let is_raised = self.offsets.raise_start(to);
        if is_raised && self.epochs.truncate_start(to) {
            self.pending_checkpoint.on_epochs_changed();
        }
        is_raised
    }

    /// Begins to delete the segments that have expired or lie before the start of the log. Segments that
    /// were not measured, and all later ones, remain.
    pub fn begin_delete_old_segments(
        &mut self,
        high_watermark: Offset,
        now_ms: i64,
    ) -> io::Result<Option<SegmentDeletion>> {
        let Some(segments) = self.checked_summaries() else { return Ok(None) };
        let (config, start) = (&self.config, self.start());
        let expired = retention::expired(&segments, config, start, high_watermark, now_ms);
        self.begin_delete_segments(expired, expired == segments.len(), now_ms)
    }

    /// Begins to delete the first segments. The active one must be rolled to be among them.
    pub(crate) fn begin_delete_segments(
        &mut self,
        expired: usize,
        rolls: bool,
        now_ms: i64,
    ) -> io::Result<Option<SegmentDeletion>> {
        let mut count = expired.min(self.segments.closed_count());
        if rolls {
            match self.roll(self.end(), now_ms) {
                Ok(()) => count = expired,
                // The deletion of the closed segments frees the space for it.
                Err(error) if count > 0 && is_out_of_resources(&error) => {}
                Err(error) => return Err(error),
            }
        }
        Ok((count > 0).then(|| SegmentDeletion::new(&self.segments, count)))
    }

    /// To be called when the files of `deletion` were renamed durably. The log then begins after them.
    pub fn on_segments_deleted(&mut self, deletion: &SegmentDeletion) {
        self.segments.delete_before(deletion.next());
        self.pending_checkpoint.on_snapshots_deleted(deletion.bases());
        self.pending_checkpoint.on_segments_deleted(deletion.next());
        self.raise_start(deletion.next());
        assert!(self.first_base() <= self.start(), "a deletion leaves the segment of the start");
    }

    /// Prepares the removal of all records from `to` on. `None` if there are none, or if all records must
    /// be removed: then the caller uses `truncate_fully_and_start_at`.
    pub fn begin_truncate(&mut self, to: Offset) -> io::Result<Option<Truncation>> {
        if to >= self.end() || to <= self.first_offset() {
            return Ok(None);
        }
        self.prepare_truncation(to).map(Some)
    }

    /// Prepares the removal of the segments that begin after `start`, if there are any. That must be durable
    /// before `truncate_fully_and_start_at`: a power loss could leave one of them alone, and the log would seem
    /// to start there.
    pub fn begin_truncate_segments_after(
        &mut self,
        start: Offset,
    ) -> io::Result<Option<Truncation>> {
        let start = start.max(self.first_offset());
        if self.segments.active().base() <= start {
            return Ok(None);
        }
        self.prepare_truncation(self.segment_of(start).1).map(Some)
    }

    fn prepare_truncation(&mut self, to: Offset) -> io::Result<Truncation> {
        self.segments.check_indexes_written()?;
        self.segments.cut_txn_index()?;
        self.segments.write_index()?;
        let snapshots = self.pending_checkpoint.snapshots();
        let snapshots = snapshots.iter().copied().filter(|at| *at <= to).collect();
        let view = self.segments.view(self.end(), [to, self.start()]);
        let truncations = self.offsets.truncations();
        Ok(Truncation::new(view, self.config.clone(), snapshots, to, truncations))
    }

    /// Removes the records. Nothing can be appended before that is flushed.
    pub fn truncate(&mut self, cut: PreparedTruncation, now_ms: i64) -> Result<(), TruncateError> {
        if cut.truncations != self.offsets.truncations() || cut.log_end != self.end() {
            return Err(TruncateError::LogChanged);
        }
        let end = cut.end();
        // All files are open before the first change, so that a lack of file descriptors changes nothing.
        let segment = self.segments.reopen(&cut.segment, cut.loaded, cut.txn_index, now_ms)?;
        // If this fails half-way, the log must not be appended to any more.
        self.failed = true;
        self.offsets.truncate(end);
        self.cleaned_end = self.cleaned_end.map(|cleaned| cleaned.min(end));
        self.pending_flush.limit(end);
        if self.epochs.truncate_end(end) {
            self.pending_checkpoint.on_epochs_changed();
        }
        for &offset in self.pending_checkpoint.snapshots().iter().filter(|at| **at > end) {
            self.segments.remove_snapshot(offset)?;
        }
        if self.segments.has_txn_index() {
            self.pending_checkpoint.on_checksums_changed();
        }
        let files = self.segments.truncate(segment)?;
        let RestoredProducers { producers, snapshots, replayed_bytes, .. } = cut.restored;
        self.producers = producers;
        self.pending_checkpoint.on_truncated(files, snapshots, replayed_bytes);
        self.pending_flush.on_truncated();
        self.failed = false;
        self.assert_nothing_past_end();
        Ok(())
    }

    /// Removes everything and starts again, empty, at `start`.
    pub fn truncate_fully_and_start_at(&mut self, start: Offset, now_ms: i64) -> io::Result<()> {
        // If there is no file descriptor for the new segment, nothing has changed yet.
        let reserved = self.segments.reserve_descriptor()?;
        self.failed = true;
        remove_if_exists(self.env(), &self.dir().join(LEADER_EPOCH_FILE))?;
        for &offset in self.pending_checkpoint.snapshots() {
            self.segments.remove_snapshot(offset)?;
        }
        self.segments.restart(start, reserved, now_ms)?;
        self.offsets.restart(start);
        self.cleaned_end = self.cleaned_end.map(|_| start);
        self.epochs.clear();
        self.producers = ProducerStates::default();
        self.pending_checkpoint.on_truncated(Vec::new(), Vec::new(), 0);
        self.pending_checkpoint.on_epochs_changed();
        self.pending_flush.limit(start);
        self.pending_flush.on_truncated();
        self.failed = false;
        self.assert_nothing_past_end();
        Ok(())
    }

    /// Holds after a truncation and a recovery. Other records will take the offsets behind the end,
    /// and anything that is left there would describe them wrongly.
    ///
    /// The producers are left out: their offsets come from bytes that no checksum covers.
    fn assert_nothing_past_end(&self) {
        let end = self.end();
        let last_epoch = self.epochs.entries().last();
        let last_snapshot = self.pending_checkpoint.snapshots().last();

        assert!(last_epoch.is_none_or(|epoch| epoch.start <= end), "no epoch begins past the end");
        assert!(last_snapshot.is_none_or(|offset| *offset <= end), "no snapshot is past the end");
    }
}
