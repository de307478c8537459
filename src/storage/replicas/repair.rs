//! Swaps a repaired segment in, with the steps of a compaction.
//!
//! | Durable step | A start after it finds |
//! |---|---|
//! | 1. The checkpoints allow the gaps of the copy | the damaged segment |
//! | 2. The new segment is written as `.cleaned` | the damaged segment, and removes the new one |
//! | 3. It is renamed to `.swap` | the new segment, and completes the swap |
//! | 4. The old segment loses its name, and the new one takes it | the new segment |
//!
//! The copy of a whole log takes each step for all its segments, and the oldest completes step 3.

use ottla_base::env::Env;

use crate::log::patch::Fit;
use crate::partition::recopy::PartitionRecopy;
use crate::partition::repair::{RepairError, SegmentRepair};
use crate::replicas::Storage;
use crate::replicas::checkpoint::CheckpointOutcome;
use crate::replicas::table::HostedPartition;

impl Storage {
    /// `fit` is the worst among the patches of the segment.
    pub async fn swap_repaired(
        &self,
        hosted: &HostedPartition,
        repair: &mut SegmentRepair<'_>,
        fit: Fit,
    ) -> Result<(), RepairError> {
        let HostedPartition { partition, directory } = hosted;
        // A stop may hold this lock, and wait for a deletion that waits for the repair.
        let working = directory.work.try_read().map_err(|_| RepairError::Busy)?;

        repair.prepare_checkpoints(fit)?;
        if fit > Fit::Exact
            && self.write_recovery_checkpoints(directory, &[]).await != CheckpointOutcome::Written
        {
            return Err(RepairError::Busy);
        }

        let replaced = repair.swap().await?;
        drop(working);

        // A reader holds the segment that it reads, so the old files need no delay. A follower may
        // wait for the next repair, which therefore must not wait for the queue of removals.
        self.env.spawn("remove-segments", replaced.remove_old());
        self.resume_cleaning(partition);
        Ok(())
    }

    pub async fn swap_recopied(
        &self,
        hosted: &HostedPartition,
        copy: &mut PartitionRecopy<'_>,
    ) -> Result<(), RepairError> {
        let HostedPartition { partition, directory } = hosted;
        let working = directory.work.try_read().map_err(|_| RepairError::Busy)?;

        copy.prepare_checkpoints();
        if self.write_recovery_checkpoints(directory, &[]).await != CheckpointOutcome::Written {
            return Err(RepairError::Busy);
        }

        let replaced = copy.swap().await?;
        drop(working);

        // The next repair, and the retention of this log, must not wait for the queue of removals.
        self.env.spawn("remove-segments", async move {
            for segment in replaced {
                segment.remove_old().await;
            }
        });
        self.resume_cleaning(partition);
        Ok(())
    }
}
