//! Compaction of one partition: decides whether it is worth it, and replaces segments under the lock.
//!
//! `log/cleaner` does the work without the partition's lock. A deletion of the topic or a truncation
//! interrupts it. Retention waits for it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::probe::CleaningRules;
use ottla_base::limits::bound::Bound;
use tokio::sync::OwnedRwLockReadGuard;

use crate::directory::reserve::ReserveUse;
use crate::log::cleaner::cleanable::CleanableRange;
use crate::log::cleaner::cleaning::LogCleaning;
use crate::log::cleaner::replacement::SegmentReplacement;
use crate::log::cleaner::throttle::Throttle;
use crate::log::cleaner::{CleanError, CleanerOptions};
use crate::log::write_error::WriteError;
use crate::partition::{Partition, State};

/// A log that can be cleaned, and how dirty it is.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct DirtyLog {
    range: CleanableRange,
    pub dirty_ratio: f64,
    /// When `range` was found, and by which lag.
    found_ms: i64,
    min_compaction_lag_ms: i64,
    /// Of the log. After another one the range may not be in closed segments any more.
    truncations: u32,
}

/// While this exists, retention deletes nothing of a log.
pub(crate) struct RetentionPause<'a>(&'a AtomicBool);

impl Drop for RetentionPause<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

/// A partition that is being cleaned.
pub struct PartitionCleaning<'a> {
    partition: &'a Arc<Partition>,
    /// While this is held, the directory of the log is not renamed.
    _stays: OwnedRwLockReadGuard<()>,
    cleaning: LogCleaning,
    rules: CleaningRules,
}

impl State {
    pub(super) fn may_need_cleaning(&self) -> bool {
        self.is_compacted() && self.log.has_dirty_segments()
    }

    /// When the active segment exceeds `max.compaction.lag.ms`. `None` if it never does.
    pub(super) fn roll_due_ms(&self) -> Option<i64> {
        let lag_ms = self.config.max_compaction_lag_ms;
        if !self.is_compacted() || lag_ms == i64::MAX {
            return None;
        }

        self.log.active_since_ms()?.checked_add(lag_ms)
    }

    fn is_compacted(&self) -> bool {
        self.config.cleanup_policy.compact && self.unavailable.is_none()
    }
}

impl Partition {
    /// Waits for a deletion that has begun. A later one would take the segments of a cleaning away, and a long
    /// cleaning would never end. `None` if a cleaning or a repair is under way, because both write the
    /// same files.
    pub(crate) async fn pause_retention(&self) -> Option<RetentionPause<'_>> {
        let _alone = self.hold_segments().await;
        let was_paused = self.is_retention_paused.swap(true, Ordering::Relaxed);
        (!was_paused).then(|| RetentionPause(&self.is_retention_paused))
    }

    /// Closes the active segment if it has exceeded `max.compaction.lag.ms`. An append does that
    /// too, but a quiet topic may never get one. A partition stays packed until its time has come.
    pub(crate) fn roll_if_compaction_due(self: &Arc<Self>) -> io::Result<()> {
        let now_ms = self.env.clock().wall_ms();

        // A segment that seems to begin more than the lag from now has the time of a wrong clock.
        let lag_ms = self.peek_config().max_compaction_lag_ms;
        let latest_ms = now_ms.saturating_add(lag_ms.saturating_mul(2));
        let is_due = |due_ms: Option<i64>| {
            due_ms.is_some_and(|due_ms| due_ms < now_ms || due_ms > latest_ms)
        };
        let due_ms = match self.gauges_if_packed() {
            Some(gauges) => gauges.roll_due_ms,
            None => self.lock_if_unpacked().and_then(|state| state.roll_due_ms()),
        };
        if !is_due(due_ms) {
            return Ok(());
        }

        let Some(_stays) = self.hold_directory() else { return Ok(()) };
        let mut state = self.lock();
        if !is_due(state.roll_due_ms()) || state.truncation.is_some() {
            return Ok(());
        }
        let rolled = state.log.roll_for_cleaning(now_ms);
        rolled.inspect_err(|error| self.take_offline_if_failed(&state, error))?;

        // The segment is cleaned only after a flush and a checkpoint. If the flush is refused, the
        // directory is offline, which it reports itself.
        self.mark_changed(&mut state);
        let _ = self.flusher.request_flush(self);
        Ok(())
    }

    /// Whether a closed segment waits for a checkpoint before it can be cleaned.
    pub(crate) fn needs_checkpoint_to_clean(&self) -> bool {
        let state = self.lock_if_unpacked();
        state.is_some_and(|state| state.may_need_cleaning() && state.log.has_newly_closed_segment())
    }

    /// Checks whether the log should be cleaned. `None` if the topic is not compacted, or if too little of
    /// the log is dirty by the topic's options. With `is_forced` it is cleaned even if nothing is dirty.
    pub async fn find_dirty_log(&self, is_forced: bool) -> Result<Option<DirtyLog>, CleanError> {
        let config = match if is_forced { Some(self.lock()) } else { self.lock_if_unpacked() } {
            Some(state) if state.may_need_cleaning() || (is_forced && state.is_compacted()) => {
                state.config.clone()
            }
            _ => return Ok(None),
        };
        self.measure().await?;
        let now_ms = self.env.clock().wall_ms();
        let before = |lag_ms: i64| now_ms.saturating_sub(lag_ms);
        let min_lag_ms = Some(config.min_compaction_lag_ms).filter(|lag_ms| *lag_ms > 0);
        if let Some(lag_ms) = min_lag_ms {
            let first_dirty = self.lock().log.first_dirty();
            while self.check_age(first_dirty, before(lag_ms).saturating_add(1)).await? {}
        }

        let (range, segments, truncations) = {
            let state = self.lock();
            let stable_end = state.log.last_stable_offset(state.replica.high_watermark());
            let (log, stable_end) = (&state.log, stable_end.min(state.cleaner_limit()));
            let dirty = log.cleanable(stable_end, min_lag_ms.map(before));
            match dirty.or_else(|| log.cleaned_range(stable_end).filter(|_| is_forced)) {
                Some(range) => (range, log.dirty_segments(range), log.truncations()),
                None => return Ok(None),
            }
        };
        let dirty_ratio = range.dirty_ratio();
        let max_lag_ms = config.max_compaction_lag_ms;
        let is_wanted = is_forced
            || dirty_ratio > config.min_cleanable_dirty_ratio
            || max_lag_ms < i64::MAX && segments.has_older(before(max_lag_ms), now_ms).await?;
        let (found_ms, min_compaction_lag_ms) = (now_ms, config.min_compaction_lag_ms);
        Ok(is_wanted.then_some(DirtyLog {
            range,
            dirty_ratio,
            found_ms,
            min_compaction_lag_ms,
            truncations,
        }))
    }

    /// Whether a truncation has removed records since `find_dirty_log`.
    pub fn is_truncated_since(&self, dirty: &DirtyLog) -> bool {
        self.lock().log.truncations() != dirty.truncations
    }

    /// Whether offsets may be missing between batches.
    pub fn may_have_gaps(&self) -> bool {
        self.lock().log.has_gaps()
    }

    /// Allows gaps between batches. To be called before a log is cleaned, and followed by a checkpoint.
    pub fn allow_gaps(self: &Arc<Self>) {
        let mut state = self.lock();
        if state.log.allow_gaps() {
            self.mark_changed(&mut state);
        }
    }

    /// Swaps complete segments in, all or none. The caller holds the segments.
    pub(super) async fn replace_segments(
        self: &Arc<Self>,
        segments: &[SegmentReplacement],
    ) -> Result<(), WriteError> {
        self.leave_journal().await.map_err(WriteError::Failed)?;

        self.swap(segments).await.inspect_err(|error| {
            // The next start may complete it, so retention and truncation must leave the old segments alone.
            if let WriteError::Failed(error) = error {
                let failed = WriteError::Failed(io::Error::new(error.kind(), error.to_string()));
                self.flusher.on_error(&failed, None);
                self.flusher.offline().inspect(|offline| self.on_offline(offline));
            }
        })?;

        let mut state = self.lock();
        state.replacements += 1;
        for segment in segments {
            state.log.on_replaced(segment);
            let (base, end) = state.log.segment_of(segment.segment().base);
            state.reported.forget_holes(base..end);
        }
        self.mark_changed(&mut state);
        Ok(())
    }

    async fn swap(&self, segments: &[SegmentReplacement]) -> Result<(), WriteError> {
        SegmentReplacement::prepare_all(segments).await?;
        for segment in segments {
            self.publish_segment(segment).await?;
        }
        Ok(())
    }

    async fn publish_segment(&self, segment: &SegmentReplacement) -> Result<(), WriteError> {
        let reserve = self.flusher.reserve();
        loop {
            match segment.publish().await {
                Err(WriteError::DiskFull(error))
                    if reserve.release_if_full(&error, ReserveUse::Essential) => {}
                // The replacement is half done, and cannot be taken back.
                Err(WriteError::DiskFull(error)) => return Err(WriteError::Failed(error)),
                done => return done,
            }
        }
    }

    /// Begins a cleaning. `None` if the log is being deleted, or was truncated since `find_dirty_log`.
    pub fn begin_cleaning(
        self: &Arc<Self>,
        dirty: &DirtyLog,
        options: CleanerOptions,
        bytes_per_second: f64,
    ) -> Option<PartitionCleaning<'_>> {
        let stays = self.hold_directory()?;
        let partition = self.clone();
        // The new segments must not take the space that the reserve has released.
        let is_wanted = Arc::new(move || {
            partition.unavailable().is_none() && partition.flusher.reserve().is_intact()
        });
        let throttle = Throttle::new(&self.env, bytes_per_second, is_wanted);
        let now_ms = self.env.clock().wall_ms();
        let state = self.lock();
        if state.unavailable.is_some() || state.log.truncations() != dirty.truncations {
            return None;
        }
        let delete_retention_ms = state.config.delete_retention_ms;
        let keeps_tombstones = state.is_under_replicated;
        let options = CleanerOptions { delete_retention_ms, keeps_tombstones, ..options };
        let cleaning = state.log.begin_cleaning(dirty.range, options, throttle, now_ms);
        let rules = CleaningRules {
            chosen_ms: dirty.found_ms,
            min_compaction_lag_ms: dirty.min_compaction_lag_ms,
            first_dirty: dirty.range.first_dirty,
            now_ms,
            delete_retention_ms,
        };
        Some(PartitionCleaning { partition: self, _stays: stays, cleaning, rules })
    }
}

impl PartitionCleaning<'_> {
    /// Writes the next cleaned segment. `None` when all is done.
    pub async fn next_segment(&mut self) -> Result<Option<SegmentReplacement>, CleanError> {
        let next = self.cleaning.next_segment().await;
        if let Err(CleanError::Read(error)) = &next
            && self.partition.repair_index_after(error).await
        {
            return Err(CleanError::Interrupted);
        }

        if let Err(CleanError::Read(_) | CleanError::Unreadable(_)) = next {
            self.partition.report_corruption(self.cleaning.reading);
        }
        next
    }

    /// Replaces old segments by a cleaned one. Readers of the old ones can continue.
    pub async fn replace(&mut self, segment: SegmentReplacement) -> Result<(), CleanError> {
        let partition = self.partition;
        let _alone = partition.hold_segments().await;
        if !partition.lock().log.can_replace(&self.cleaning, &segment) {
            segment.discard().await.map_err(WriteError::Failed)?;
            return Err(CleanError::Interrupted);
        }

        // An unreadable snapshot must not stop compaction, but a failed sync does.
        let end = partition.lock().log.end_of_replaced(&segment);
        let kept = Box::pin(partition.keep_producers(end)).await;
        if partition.flusher.offline().is_some() {
            kept.map_err(WriteError::Failed)?;
        }

        partition.report_cleaned(segment.old(), self.rules);
        partition.replace_segments(std::slice::from_ref(&segment)).await?;
        partition.report_replaced(segment.segment().base);

        let delay = partition.file_delete_delay();
        let delay_min = partition.env.duration(Bound::CleanedFilesDelay);
        let clock = partition.env.clock().clone();
        partition.env.spawn("remove-segments", async move {
            tokio::join!(biased; delay.pass(&clock), clock.sleep(delay_min));
            segment.remove_old().await;
        });
        Ok(())
    }

    /// To be called when every segment is replaced. Returns whether tombstones or markers were kept beyond their
    /// time, because a replica is out of sync.
    pub fn finish(self) -> bool {
        let mut state = self.partition.lock();
        state.log.on_cleaned(&self.cleaning);
        self.partition.mark_changed(&mut state);
        self.cleaning.has_kept_expired()
    }
}
