//! Replaces a damaged segment by a copy whose holes are filled. The replica serves meanwhile.

use std::io;
use std::sync::Arc;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::disk::Disk;
use ottla_protocol::records::batch::Batch;
use tokio::sync::OwnedRwLockReadGuard;

use crate::log::cleaner::CleanError;
use crate::log::cleaner::replacement::SegmentReplacement;
use crate::log::cleaner::rewrite::SegmentRewrite;
use crate::log::patch::{Fit, PatchError};
use crate::log::verify::Hole;
use crate::log::write_error::WriteError;
use crate::partition::cleaning::RetentionPause;
use crate::partition::corruption::Survey;
use crate::partition::{Partition, State};

/// What a repair leaves free for the indexes, and for the writes of other partitions.
const SPARE_BYTES: u64 = 1 << 20;

#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    #[error("the log is being compacted, truncated, checkpointed or closed")]
    Busy,
    #[error("the disk has no room for the repair, which needs {0} bytes")]
    NoRoom(u64),
    #[error(transparent)]
    Patch(#[from] PatchError),
    #[error(transparent)]
    Rewrite(#[from] CleanError),
}

impl From<WriteError> for RepairError {
    fn from(error: WriteError) -> RepairError {
        RepairError::Rewrite(error.into())
    }
}

impl From<io::Error> for RepairError {
    fn from(error: io::Error) -> RepairError {
        RepairError::Rewrite(error.into())
    }
}

/// A segment that is being copied. Neither compaction nor retention changes the log meanwhile.
#[must_use = "`end` removes its files"]
pub struct SegmentRepair<'a> {
    partition: &'a Arc<Partition>,
    survey: &'a Survey,
    rewrite: SegmentRewrite,
    _paused: RetentionPause<'a>,
    /// While this is held, the directory of the log is not renamed.
    _stays: OwnedRwLockReadGuard<()>,
}

impl State {
    pub(super) fn check_unchanged_since(&self, survey: &Survey) -> Result<(), RepairError> {
        // Records that were about to be truncated are needed again under another leader.
        let needed_end = self.blocked_truncation().unwrap_or(survey.rules.expected.segment.end);
        let is_unchanged = self.unavailable.is_none()
            && !self.log.is_failed()
            && self.layout_version() == survey.version
            && self.log.first_base() <= survey.base
            && needed_end <= survey.rules.needed_end;
        if is_unchanged { Ok(()) } else { Err(RepairError::Busy) }
    }
}

impl Partition {
    /// Begins to copy the segment of `survey`. The active segment is closed for that.
    pub async fn begin_repair<'a>(
        self: &'a Arc<Self>,
        survey: &'a Survey,
    ) -> Result<SegmentRepair<'a>, RepairError> {
        self.check_room(survey.size_bytes)?;
        let paused = self.pause_retention().await.ok_or(RepairError::Busy)?;
        let stays = self.hold_directory().ok_or(RepairError::Busy)?;
        let _alone = self.hold_segments().await;

        let mut state = self.lock();
        state.check_unchanged_since(survey)?;
        let begun = state.log.begin_rewrite(survey.base, self.env.clock().wall_ms());

        // A roll has to be flushed, and a log that cannot roll yet waits for a flush.
        self.mark_changed(&mut state);
        if let Err(offline) = self.flusher.request_flush(self) {
            state.set_offline(offline);
        }

        let begun = begun.inspect_err(|error| self.take_offline_if_failed(&state, error))?;
        let rewrite = begun.ok_or(RepairError::Busy)?;
        Ok(SegmentRepair { partition: self, survey, rewrite, _paused: paused, _stays: stays })
    }

    /// A repair must not be the reason that a disk is full.
    pub(super) fn check_room(&self, bytes: u64) -> Result<(), RepairError> {
        let needed = bytes + SPARE_BYTES;
        let space = self.env.disk().space(self.flusher.directory());
        // If the disk does not tell its space, only the writes can show that it is full.
        let is_scarce = space.is_ok_and(|space| space.usable_bytes < needed);

        match self.flusher.reserve().is_intact() && !is_scarce {
            true => Ok(()),
            false => Err(RepairError::NoRoom(needed)),
        }
    }
}

impl SegmentRepair<'_> {
    /// Copies the intact batches up to the next hole. `None` at the end of the segment.
    pub async fn next_hole(&mut self) -> Result<Option<Hole>, RepairError> {
        Ok(self.rewrite.next_hole().await?)
    }

    /// Appends batches of the patch for the last hole.
    pub async fn fill(&mut self, batches: &[Batch]) -> Result<(), RepairError> {
        self.partition.lock().check_unchanged_since(self.survey)?;
        self.partition
            .check_room(batches.iter().map(|batch| u64::from(batch.size_bytes())).sum())?;
        Ok(self.rewrite.fill(batches).await?)
    }

    /// Copies the last hole as it is, because it has no patch.
    pub async fn keep(&mut self) -> Result<(), RepairError> {
        Ok(self.rewrite.keep().await?)
    }

    /// Removes the copy, unless it was swapped in.
    pub fn end(self) -> Result<(), RepairError> {
        Ok(self.rewrite.discard()?)
    }

    /// Prepares the log for the new segment. The checkpoints must be written before the swap.
    pub(crate) fn prepare_checkpoints(&self, fit: Fit) -> Result<(), RepairError> {
        let mut state = self.partition.lock();
        state.check_unchanged_since(self.survey)?;

        // Recovery cuts a log at a gap after its recovery point, which only a truncation may want.
        let is_checkpointed =
            state.log.segment_of(self.survey.base).1 <= state.log.recovery_point();
        if fit > Fit::Exact && !is_checkpointed && state.blocked_truncation().is_none() {
            return Err(RepairError::Busy);
        }
        self.partition.mark_changed(&mut state);
        Ok(())
    }

    /// Makes the new segment durable, and swaps it in. The caller removes the old files.
    pub(crate) async fn swap(&mut self) -> Result<SegmentReplacement, RepairError> {
        let partition = self.partition;
        let segment = self.rewrite.finish().await?;

        let _alone = partition.hold_segments().await;
        let unchanged = partition.lock().check_unchanged_since(self.survey);
        if let Err(error) = unchanged {
            segment.discard().await.map_err(WriteError::Failed)?;
            return Err(error);
        }
        partition.replace_segments(std::slice::from_ref(&segment)).await?;

        let mut state = partition.lock();
        state.damage_reported.remove(&self.survey.base);
        state.waiters.wake_all();
        Ok(segment)
    }
}
