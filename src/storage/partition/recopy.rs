//! Replaces closed segments by the batches of one whole peer, where no patch fits a hole. The
//! replica serves, and takes new records, until the copy is complete.
//!
//! A compacted log is replaced from its start to a new active segment. Its own later records were
//! never compacted, so no tombstone or marker is missing for what the peer has kept.
//!
//! If the damage blocks a truncation, the peer has other records behind the cut. The copy takes the
//! replica's own there, because the next leader may call the truncation off.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::disk::Disk;
use ottla_base::limits::bound::Bound;
use ottla_base::types::{Instant, Offset};
use tokio::sync::OwnedRwLockReadGuard;

use crate::log::cleaner::CleanError;
use crate::log::cleaner::recopy::Recopy;
use crate::log::cleaner::replacement::SegmentReplacement;
use crate::log::patch::Excerpt;
use crate::log::producer_state::ProducerStates;
use crate::log::write_error::WriteError;
use crate::partition::Partition;
use crate::partition::cleaning::RetentionPause;
use crate::partition::corruption::Survey;
use crate::partition::repair::RepairError;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A copy that is being written. Neither compaction nor retention changes the log meanwhile.
#[must_use = "`end` removes its files"]
pub struct PartitionRecopy<'a> {
    partition: &'a Arc<Partition>,
    survey: &'a Survey,
    offsets: Range<Offset>,
    /// The offset of the truncation that waits for the copy.
    cut: Option<Offset>,
    copy: Recopy,
    /// How far the source had compacted at its first answer.
    source_cleaned_end: Option<Offset>,
    /// A later compaction of the source may remove the tombstone of a value that is already copied.
    tombstones_kept_until: Instant,
    _paused: RetentionPause<'a>,
    /// While this is held, the directory of the log is not renamed.
    _stays: OwnedRwLockReadGuard<()>,
}

impl Partition {
    /// Begins to copy all of a log with gaps, or else the segment of `survey`.
    pub async fn begin_recopy<'a>(
        self: &'a Arc<Self>,
        survey: &'a Survey,
    ) -> Result<PartitionRecopy<'a>, RepairError> {
        let paused = self.pause_retention().await.ok_or(RepairError::Busy)?;
        let stays = self.hold_directory().ok_or(RepairError::Busy)?;

        let expected = &survey.rules.expected;
        let cut = self.lock().blocked_truncation();
        let cut = cut.filter(|cut| expected.has_gaps && *cut == survey.rules.needed_end);

        // A snapshot may have a transaction open whose marker the source has compacted away.
        let (offsets, producers) = if expected.has_gaps {
            self.check_room(self.size_bytes().await?)?;
            (self.close_all_segments(survey, cut)?, ProducerStates::default())
        } else {
            let reading = self.lock().log.producers_at(survey.base);
            (expected.segment.clone(), reading.await.map_err(CleanError::from)?.producers)
        };
        self.wait_until_checkpointed(survey, offsets.end, cut).await?;

        let clock = self.env.clock();
        let state = self.lock();
        let copy = state.log.begin_recopy(offsets.clone(), producers, clock.wall_ms());
        let retention = Duration::from_millis(state.config.delete_retention_ms.max(0) as u64);
        Ok(PartitionRecopy {
            partition: self,
            survey,
            offsets,
            cut,
            copy: copy.ok_or(RepairError::Busy)?,
            source_cleaned_end: None,
            // The retention counts from the start of a cleaning, which may be under way.
            tombstones_kept_until: clock.now().after(retention / 2),
            _paused: paused,
            _stays: stays,
        })
    }

    /// Returns their offsets.
    fn close_all_segments(
        self: &Arc<Self>,
        survey: &Survey,
        cut: Option<Offset>,
    ) -> Result<Range<Offset>, RepairError> {
        let mut state = self.lock();
        state.check_unchanged_since(survey)?;

        let is_truncating =
            state.truncation.is_some() || (state.replica.must_truncate() && cut.is_none());
        if !is_truncating {
            let rolled = state.log.roll_for_cleaning(self.env.clock().wall_ms());
            let rolled = rolled.inspect_err(|error| self.take_offline_if_failed(&state, error));
            rolled.map_err(WriteError::of_write)?;
        }

        self.mark_changed(&mut state);
        if let Err(offline) = self.flusher.request_flush(self) {
            state.set_offline(offline);
        }

        let end = state.log.end();
        let (active_base, _) = state.log.segment_of(end);
        if is_truncating || active_base < end {
            return Err(RepairError::Busy);
        }
        Ok(state.log.start()..end)
    }

    /// Only committed records are the same on all replicas, and those before the leader's `cut`.
    /// Recovery must not replay the copy.
    async fn wait_until_checkpointed(
        &self,
        survey: &Survey,
        end: Offset,
        cut: Option<Offset>,
    ) -> Result<(), RepairError> {
        let is_reached = || {
            let state = self.lock();
            state.check_unchanged_since(survey)?;

            // The high watermark stands still from now on, so only a new attempt gets further.
            let is_shared = cut.is_some() || end <= state.replica.high_watermark();
            if !is_shared && state.blocked_truncation().is_some() {
                return Err(RepairError::Busy);
            }
            Ok(is_shared && end <= state.log.recovery_point())
        };

        let clock = self.env.clock();
        let deadline = clock.now().after(self.env.duration(Bound::RecopyCheckpointWait));
        while !is_reached()? {
            if clock.now() >= deadline {
                return Err(RepairError::Busy);
            }
            clock.sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

impl PartitionRecopy<'_> {
    /// The offsets to ask the source for. `None` if it has given all.
    pub fn missing(&self) -> Option<Range<Offset>> {
        let missing = self.copy.missing()?;
        let end = self.cut.map_or(missing.end, |cut| cut.min(missing.end));
        (missing.start < end).then_some(missing.start..end)
    }

    /// Appends the answer for the missing offsets. All answers must come from one replica.
    pub async fn append(&mut self, excerpt: Excerpt) -> Result<(), RepairError> {
        let partition = self.partition;
        partition.lock().check_unchanged_since(self.survey)?;
        partition.check_room(excerpt.batches.len() as u64)?;

        let first_cleaned_end = *self.source_cleaned_end.get_or_insert(excerpt.cleaned_end);
        if excerpt.cleaned_end != first_cleaned_end
            && partition.env.clock().now() >= self.tombstones_kept_until
        {
            return Err(RepairError::Busy);
        }

        self.write(excerpt).await
    }

    /// Completes the copy with this replica's intact batches behind the cut, if there is one.
    pub async fn append_divergent(&mut self) -> Result<(), RepairError> {
        while let Some(missing) = self.copy.missing() {
            let holes = &self.survey.holes;
            let excerpt = match holes.iter().find(|hole| hole.offsets.contains(&missing.start)) {
                Some(hole) => Excerpt { end: hole.offsets.end, ..Excerpt::default() },
                None => self.partition.read_intact(missing).await.ok_or(RepairError::Busy)?.excerpt,
            };
            self.write(excerpt).await?;
        }
        Ok(())
    }

    async fn write(&mut self, excerpt: Excerpt) -> Result<(), RepairError> {
        let end = excerpt.end;
        let batches = self.copy.check(excerpt)?;
        Ok(self.copy.append(&batches, end).await?)
    }

    /// Removes the copy, unless it was swapped in.
    pub async fn end(self) -> Result<(), RepairError> {
        Ok(self.copy.discard().await?)
    }

    /// The source may have compacted more or less. The checkpoints must say so before the swap.
    pub(crate) fn prepare_checkpoints(&self) {
        let mut state = self.partition.lock();
        if self.survey.rules.expected.has_gaps {
            state.log.allow_gaps();
            state.log.mark_dirty_from(self.offsets.start);
            self.partition.mark_changed(&mut state);
        }
    }

    /// Swaps all new segments in. The caller removes the old files.
    pub(crate) async fn swap(&mut self) -> Result<Vec<SegmentReplacement>, RepairError> {
        let partition = self.partition;
        let _alone = partition.hold_segments().await;
        partition.lock().check_unchanged_since(self.survey)?;
        Box::pin(partition.keep_producers(self.offsets.end)).await?;

        // The truncation will replay the copy, which may lack the marker of a transaction that is
        // open in a snapshot. So it has to begin without producers, as a new replica does.
        if self.cut.is_some() {
            let dir = partition.lock().log.remove_snapshots_before(self.offsets.end)?;
            partition.flusher.check_sync(partition.env.disk().sync_dir(&dir).await)?;
        }

        let segments = self.copy.finish();
        let replaced = partition.replace_segments(&segments).await;

        let mut state = partition.lock();
        state.damage_reported.remove(&self.survey.base);
        state.waiters.wake_all();
        replaced?;
        Ok(segments)
    }
}
