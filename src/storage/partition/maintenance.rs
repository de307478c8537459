//! Maintains the log of a partition: checkpoints, retention, DeleteRecords, and closing.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::disk::File;
use ottla_base::env::probe::Cause;
use ottla_base::types::{LeaderEpoch, Offset};
use ottla_config::tables::topic::TopicConfig;
use tokio::sync::{OwnedMutexGuard, OwnedRwLockReadGuard};

use crate::directory::disk_errors::Remedy;
use crate::directory::flusher::Flushable;
use crate::directory::offset_checkpoint::CheckpointOffsets;
use crate::directory::removal_delay::RemovalDelay;
use crate::directory::reserve::ReserveUse;
use crate::log::LogConfig;
use crate::log::checkpoint::{CompletedCheckpoint, LogCheckpoint};
use crate::log::deletion::{Measurements, SegmentDeletion};
use crate::log::producer_state::ProducerStates;
use crate::log::read::ReadError;
use crate::log::write_error::is_disk_full;
use crate::partition::fetch::FetchError;
use crate::partition::{Partition, Unavailable};

/// In DeleteRecords this offset stands for the high watermark.
pub const HIGH_WATERMARK: i64 = -1;

/// The age of a segment is checked so long before it expires, because the deletion reads the clock
/// later than the check.
const AGE_CHECK_LEAD_MS: i64 = 60_000;

impl Partition {
    pub fn log_start(&self) -> Offset {
        self.lock().log.start()
    }

    pub(crate) fn log_end(&self) -> Offset {
        self.lock().log.end()
    }

    /// The checkpoint entries of this log. `None` if it was deleted.
    pub fn offsets_to_checkpoint(&self) -> Option<CheckpointOffsets> {
        let mut state = self.lock();
        state.is_changed = false;
        let mut recovery_point = state.log.recovery_point();
        let mut synced_end = state.log.durable_end();
        let mut log_start = state.log.start_to_checkpoint().max(state.replica.pending_log_start());
        if let Some(truncation) = &state.truncation {
            // If the sync of the new length fails, only a start that scans the segment sets that again.
            recovery_point = recovery_point.min(Offset((truncation.end_min.0 - 1).max(0)));
            synced_end = synced_end.min(truncation.end_min);
            log_start = truncation.log_start.or(log_start);
        }

        // A start takes damage below this entry for corruption, so it names only synced records. An
        // emptied log has none to damage, and would forget its producers with a lower entry.
        let mut high_watermark = state.replica.high_watermark();
        if log_start != Some(state.log.end()) {
            high_watermark = high_watermark.min(synced_end);
        }

        (!state.is_deleted()).then(|| CheckpointOffsets {
            recovery_point,
            log_start,
            high_watermark,
            cleaned_end: state.log.cleaned_end(),
        })
    }

    pub fn has_pending_log_start(&self) -> bool {
        self.lock_if_unpacked().is_some_and(|state| state.replica.pending_log_start().is_some())
    }

    /// Whether the pending start of the log is its end.
    pub fn is_being_emptied(&self) -> bool {
        let state = self.lock_if_unpacked();
        state.is_some_and(|state| state.replica.pending_log_start() == Some(state.log.end()))
    }

    pub fn has_unwritten_indexes(&self) -> bool {
        self.lock_if_unpacked().is_some_and(|state| state.log.has_unwritten_indexes())
    }

    pub fn bytes_since_checkpoint(&self) -> u64 {
        self.lock_if_unpacked().map_or(0, |state| state.log.bytes_since_checkpoint())
    }

    /// On a full disk, deleted files are removed at once.
    pub fn file_delete_delay(&self) -> RemovalDelay {
        if self.flusher.is_full() {
            return RemovalDelay::NONE;
        }

        let delay_ms = self.lock().config.file_delete_delay_ms.max(0) as u64;
        self.disk().removal_delay(Duration::from_millis(delay_ms))
    }

    /// See `Log::expire_producers`.
    pub fn expire_producers(&self, elapsed: Duration) {
        let now_ms = self.env.clock().wall_ms();
        let mut state = self.lock();
        state.log.expire_producers(elapsed);
        self.report_producers(&state, Some(now_ms));
    }

    /// While this lock is held, the directory of the log is not renamed. A task holds it while it opens or
    /// renames files there. `None` if the log is being deleted.
    pub fn hold_directory(&self) -> Option<OwnedRwLockReadGuard<()>> {
        self.lock().directory_in_use.clone().try_read_owned().ok()
    }

    /// Waits until no other task deletes, truncates or replaces segments.
    pub(super) async fn hold_segments(&self) -> OwnedMutexGuard<()> {
        let segment_changes = self.lock().segment_changes.clone();
        segment_changes.lock_owned().await
    }

    /// See `Flusher::leave_journal`. A partition that is unavailable, or has a pending truncation,
    /// also stays out of the journal afterwards.
    pub(super) async fn leave_journal(self: &Arc<Self>) -> io::Result<()> {
        let logs: [Arc<dyn Flushable>; 1] = [self.clone()];
        Box::pin(self.flusher.leave_journal(&logs)).await.map_err(io::Error::other)
    }

    /// Whether some records are durable only through the journal.
    pub(crate) fn needs_writeback(&self) -> bool {
        let state = self.lock_if_unpacked();
        state.is_some_and(|state| state.log.in_place_end() < state.log.durable_end())
    }

    /// After `on_deleted`: returns when no task uses the directory any more, so that it can be renamed.
    pub async fn wait_until_unused(self: &Arc<Self>) {
        // An offline directory keeps its journal, and the next start keeps what fits no log.
        _ = self.leave_journal().await;
        let directory_in_use = self.lock().directory_in_use.clone();
        drop(directory_in_use.write().await);
    }

    /// Begins a checkpoint, so that recovery starts at a later offset. `None` if nothing has changed since
    /// the last one. Then the log is idle, and its files are closed.
    pub fn begin_checkpoint(self: &Arc<Self>) -> io::Result<Option<LogCheckpoint>> {
        let mut state = self.lock();
        if state.is_deleted() {
            return Ok(None);
        }
        if state.log.durable_end() < state.log.end() {
            // In relaxed topics nothing else requests this flush. The next checkpoint includes the records,
            // and reports an error.
            let _ = self.flusher.request_flush(self);
        }
        self.report_producers(&state, None);
        let checkpoint = state.log.begin_checkpoint()?;
        if checkpoint.is_none() {
            state.log.release();
            state.effects = Vec::new();
        }
        Ok(checkpoint)
    }

    pub fn on_checkpointed(self: &Arc<Self>, done: CompletedCheckpoint) {
        let mut state = self.lock();
        state.log.on_checkpointed(done);
        self.mark_changed(&mut state);
    }

    /// To be called when a checkpoint has failed. The next one includes this log again.
    pub fn on_checkpoint_failed(self: &Arc<Self>) {
        self.mark_changed(&mut self.lock());
    }

    pub fn on_checkpoint_abandoned(&self, abandoned: LogCheckpoint) {
        self.lock().log.on_checkpoint_abandoned(abandoned);
    }

    /// Rejects further writes, and requests the last flush.
    pub fn begin_stop(self: &Arc<Self>) {
        let mut state = self.lock();
        if state.unavailable.is_some() {
            return;
        }
        state.unavailable = Some(Unavailable::Stopping);
        if state.log.is_dirty() || state.log.in_place_end() < state.log.end() {
            // An error means that the directory is offline, which the close reports.
            let _ = self.flusher.request_flush(self);
        }
    }

    /// Completes the files of the log at a shutdown, after its last flush. Unless the disk
    /// `has_inodes` for the files of all its logs, none is created that a start can do without.
    pub fn begin_close(&self, has_inodes: bool) -> io::Result<Option<LogCheckpoint>> {
        let mut state = self.lock();
        let stopping = matches!(state.unavailable, Some(Unavailable::Stopping));
        if !stopping || state.log.in_place_end() < state.log.end() {
            return Err(io::Error::other("its last records are not durable"));
        }
        if !has_inodes {
            state.log.leave_out_new_files()?;
        }
        state.log.begin_close(!has_inodes || !self.flusher.reserve().has_free_space())
    }
}

impl Partition {
    /// Bytes of records on the disk.
    pub async fn size_bytes(&self) -> io::Result<u64> {
        if let Some(bytes) = self.gauges_if_packed().and_then(|gauges| gauges.size_bytes) {
            return Ok(bytes);
        }

        if let Some(bytes) = self.lock().log.known_size_bytes() {
            return Ok(bytes);
        }

        self.measure().await?;
        Ok(self.lock().log.size_bytes())
    }

    /// Checks the age of the next segment that seems to have expired, so that retention may delete
    /// it. Returns false if none needs that.
    pub(crate) async fn check_expiring_segment(&self) -> io::Result<bool> {
        self.measure().await?;

        let retention_ms = {
            let state = self.lock();
            let rules = state.log.config();
            match state.config.is_tiered() {
                true => state.config.local_retention().0,
                false => rules.retention_ms.filter(|_| rules.cleanup_delete),
            }
        };
        let Some(retention_ms) = retention_ms else { return Ok(false) };

        let soon_ms = self.env.clock().wall_ms().saturating_add(AGE_CHECK_LEAD_MS);
        self.check_age(Offset(0), soon_ms.saturating_sub_unsigned(retention_ms)).await
    }

    /// See `Log::begin_check_age`. Returns false if no segment needs that.
    pub(super) async fn check_age(&self, from: Offset, before_ms: i64) -> io::Result<bool> {
        let Some(_stays) = self.hold_directory() else { return Ok(false) };
        let checking = self.lock().log.begin_check_age(from, before_ms);
        let Some(checking) = checking else { return Ok(false) };

        self.on_measured(checking.execute().await?);
        Ok(true)
    }

    pub(super) async fn measure(&self) -> io::Result<()> {
        let measuring = self.lock().log.begin_measure();
        if let Some(measuring) = measuring {
            let measured = measuring.execute().await?;
            self.on_measured(measured);
        }
        Ok(())
    }

    /// To be called before batches below the segment at `base` leave the disk, with the segments held.
    /// Their producers may still retry, so the snapshot at `base` must have them.
    /// Corrupt segments go all the same, and so do those of a disk without a free byte.
    pub(super) async fn keep_producers(&self, base: Offset) -> io::Result<()> {
        let reading = self.lock().log.producers_at(base);
        let found = match reading.await {
            Ok(found) => found,
            Err(ReadError::Io(error)) => return Err(error),
            Err(_) => return Ok(()),
        };
        if found.snapshots.last() != Some(&base) {
            self.rewrite_snapshot(base, &found.producers).await?;
        }
        Ok(())
    }

    async fn rewrite_snapshot(&self, base: Offset, producers: &ProducerStates) -> io::Result<()> {
        loop {
            let written = self.lock().log.rewrite_snapshot(base, producers);
            match written {
                Err(error)
                    if self.flusher.reserve().release_if_full(&error, ReserveUse::Essential) => {}
                Err(error) if is_disk_full(&error) => return Ok(()),
                written => return self.flusher.check_sync(written?.sync().await),
            }
        }
    }

    /// Deletes expired segments. Returns how many.
    pub async fn delete_old_segments(self: &Arc<Self>) -> io::Result<usize> {
        self.measure().await?;
        let Some(_stays) = self.hold_directory() else { return Ok(0) };
        let _alone = self.hold_segments().await;
        let Some(removal) = self.begin_delete_old_segments()? else { return Ok(0) };

        // Tiered records stay readable, so their producers must be kept. Other segments go even if
        // they cannot be read.
        let kept = Box::pin(self.keep_producers(removal.next())).await;
        if self.config().is_tiered() || self.flusher.offline().is_some() {
            kept?;
        }

        if let Err(error) = removal.rename_files().await {
            return match self.flusher.on_error(&error, None) {
                Remedy::Offline => Err(error.into_io()),
                Remedy::Retry | Remedy::Wait => Ok(0),
            };
        }
        {
            let mut state = self.lock();
            state.log.on_segments_deleted(&removal);
            self.mark_changed(&mut state);
            self.report_log_start(state.log.start(), Cause::Retention);
            state.waiters.wake_all();

            // A segment that waits for a flush stays open, and so keeps its space. On a full disk
            // no append would ever request that flush.
            if state.log.is_dirty()
                && let Err(offline) = self.flusher.request_flush(self)
            {
                state.set_offline(offline);
            }
        }
        let (segments, delay) = (removal.bases().len(), self.file_delete_delay());
        let clock = self.env.clock().clone();
        self.env.spawn("remove-segments", async move {
            delay.pass(&clock).await;
            removal.remove_files().await;
        });
        Ok(segments)
    }

    /// If the active segment has expired, too, a new one is begun, with the disk reserve if necessary.
    fn begin_delete_old_segments(&self) -> io::Result<Option<SegmentDeletion>> {
        let now_ms = self.env.clock().wall_ms();
        let mut state = self.lock();
        let is_paused = self.is_retention_paused.load(Ordering::Relaxed);
        if state.unavailable.is_some() || state.truncation.is_some() || is_paused {
            return Ok(None);
        }
        let high_watermark = state.replica.high_watermark();
        let removal = loop {
            let begun = match state.config.is_tiered() {
                true => state.begin_delete_tiered(now_ms),
                false => state.log.begin_delete_old_segments(high_watermark, now_ms),
            };
            match begun {
                // A new segment and its snapshot take at least as many inodes as the old one frees.
                // The reserve would never be whole again, and all writes would wait for it.
                Err(error)
                    if is_disk_full(&error)
                        && !state.log.is_failed()
                        && self.flusher.reserve().lacks_only_inodes() =>
                {
                    break None;
                }
                // The reserve does not help a log with unwritten indexes: it cannot roll.
                Err(error)
                    if !state.log.has_unwritten_indexes()
                        && !state.log.is_failed()
                        && self
                            .flusher
                            .reserve()
                            .release_if_full(&error, ReserveUse::Essential) => {}
                removal => {
                    break removal.inspect_err(|it| self.take_offline_if_failed(&state, it))?;
                }
            }
        };
        let first = removal.as_ref().map_or(state.log.first_base(), |removal| removal.next());
        self.report_segments_expired(&state, first, now_ms);
        Ok(removal)
    }

    /// Begins to delete the records below `to`; -1 stands for the high watermark. Returns the new start of
    /// the log, which becomes valid when it is in a checkpoint (`on_log_start_checkpointed`).
    pub fn delete_records(self: &Arc<Self>, to: i64) -> Result<Offset, DeleteRecordsError> {
        let mut state = self.lock();
        state.check_readable(LeaderEpoch(-1))?;
        let policy = state.config.cleanup_policy;
        // The source of a mirror may have allowed the deletion only for a moment.
        if policy.compact && !policy.delete && !self.is_mirrored() {
            return Err(DeleteRecordsError::Compacted);
        }
        let high_watermark = state.replica.high_watermark();
        let to = if to == HIGH_WATERMARK { high_watermark } else { Offset(to) };
        if to < Offset(0) || to > high_watermark {
            return Err(DeleteRecordsError::OutOfRange { to, high_watermark });
        }
        let log_start = state.log.start();
        if to > log_start || state.config.is_tiered() {
            self.report_delete_records(to);
            self.mark_changed(&mut state);
        }
        if state.config.is_tiered() {
            // The manifest comes first (`follow_manifest_start`). The next leader would take a gap after it for damage.
            return Ok(to.max(log_start));
        }
        Ok(state.replica.on_delete_records(to, log_start))
    }

    /// To be called when a durable checkpoint has the new start of the log.
    pub fn on_log_start_checkpointed(self: &Arc<Self>, start: Offset) {
        self.apply(&mut self.lock(), |replica, effects| {
            replica.on_log_start_checkpointed(start, effects);
        });
    }

    fn on_measured(&self, measurements: Measurements) {
        let mut state = self.lock();
        for (base, error) in state.log.on_measured(measurements) {
            self.report_damage(&mut state, base, &error);
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum DeleteRecordsError {
    #[error(transparent)]
    Fetch(#[from] FetchError),
    #[error("cannot delete up to {to}, consumers may read up to {high_watermark}")]
    OutOfRange { to: Offset, high_watermark: Offset },
    #[error("the topic is compacted, and records are not deleted")]
    Compacted,
}

/// Converts the topic's options for its log. `draw` is a random number that spreads the rolls of many logs
/// over time.
pub fn log_config(config: &TopicConfig, producer_id_expiration_ms: i64, draw: u64) -> LogConfig {
    let jitter_ms = config.segment_jitter_ms.max(0) as u64;
    let at_least_0 = |value: i64| u64::try_from(value).ok();
    // Only closed segments are compacted.
    let segment_ms = match config.cleanup_policy.compact {
        true => config.segment_ms.min(config.max_compaction_lag_ms),
        false => config.segment_ms,
    };
    LogConfig {
        segment_bytes: config.segment_bytes.max(0) as u32,
        segment_ms: segment_ms.max(0) as u64,
        segment_jitter_ms: if jitter_ms == 0 { 0 } else { draw % jitter_ms },
        segment_index_bytes: config.segment_index_bytes.max(0) as u32,
        index_interval_bytes: config.index_interval_bytes.max(0) as u32,
        retention_ms: at_least_0(config.retention_ms),
        retention_bytes: at_least_0(config.retention_bytes),
        cleanup_delete: config.cleanup_policy.delete,
        cleanup_compact: config.cleanup_policy.compact,
        file_delete_delay_ms: config.file_delete_delay_ms.max(0) as u64,
        producer_id_expiration_ms,
    }
}
