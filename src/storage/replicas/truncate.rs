//! Removes the records of a follower that its leader does not have.
//!
//! | Durable step | A start after it finds |
//! |---|---|
//! | 1. The recovery point and the high watermark fall to the cut. If all segments go, the new start is checkpointed | the old log |
//! | 2. Later segments are removed, the last one first | a log that ends at or after the cut |
//! | 3. The segment with the cut is shortened, and synced | the new log |
//!
//! Nothing is appended before step 3 is durable. After an earlier crash the follower finds the divergence again.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::{LeaderEpoch, Offset};
use tracing::{info, warn};

use crate::directory::LogDirectory;
use crate::directory::disk_errors::Remedy;
use crate::log::read::ReadError;
use crate::log::truncate::TruncateError;
use crate::log::write_error::WriteError;
use crate::partition::Partition;
use crate::partition::follower::ReplicaFetch;
use crate::partition::replication::ReplicaTruncation;
use crate::replicas::Storage;
use crate::replicas::checkpoint::CheckpointOutcome;

/// The pause when the log has changed during an attempt.
const RETRY_BACKOFF: Duration = Duration::from_millis(50);

impl Storage {
    /// Has a leader pass over the offsets after its log, which the object store has. The steps are the same. It may
    /// change nothing, so the caller looks at the log again.
    pub async fn skip_offsets(
        &self,
        partition: &Arc<Partition>,
        epoch: LeaderEpoch,
        offsets: Range<Offset>,
    ) {
        let Some(directory) = self.partitions.directory_of((partition.topic_id, partition.index))
        else {
            return;
        };
        let _working = directory.work.read().await;
        if !partition.begin_skip(epoch, offsets.start) {
            return;
        }

        if self.write_recovery_checkpoints(&directory, &[]).await == CheckpointOutcome::Written
            && let Err(error) = partition.skip_to(epoch, offsets.end).await
        {
            warn!(%partition, %error, "cannot truncate a replica");
        }
        partition.end_skip(epoch);
    }

    /// Step 1. New records will take the offsets behind the cut, and must not pass for synced ones.
    async fn checkpoint_for_truncation(
        &self,
        directory: &LogDirectory,
        partition: &Partition,
        truncation: ReplicaTruncation,
    ) -> CheckpointOutcome {
        let (ReplicaTruncation::To(cut) | ReplicaTruncation::FullyAndStartAt(cut)) = truncation;
        if cut < partition.high_watermark() {
            self.rewrite_checkpoints(directory).await
        } else {
            self.write_recovery_checkpoints(directory, &[]).await
        }
    }

    /// Removes records that the leader does not have. First the checkpoints are prepared for a crash meanwhile.
    /// Returns the truncation if it has to wait for disk space, or for a repair.
    pub async fn truncate_replica(
        &self,
        partition: &Arc<Partition>,
        fetch: &ReplicaFetch,
        mut truncation: ReplicaTruncation,
    ) -> Option<ReplicaTruncation> {
        let directory = self.partitions.directory_of((partition.topic_id, partition.index))?;
        if partition.is_truncation_blocked() {
            return Some(truncation);
        }

        loop {
            let working = directory.work.read().await;
            partition.begin_truncation(fetch, truncation);
            match self.checkpoint_for_truncation(&directory, partition, truncation).await {
                CheckpointOutcome::Written => match partition.truncate(fetch, truncation).await {
                    Ok(()) => {
                        let (offset, whole_log) = match truncation {
                            ReplicaTruncation::To(offset) => (offset, false),
                            ReplicaTruncation::FullyAndStartAt(offset) => (offset, true),
                        };
                        info!(%partition, %offset, whole_log, "log truncated where it diverged from the leader");
                        return None;
                    }
                    Err(TruncateError::LogChanged) => {}
                    Err(TruncateError::EndsEarlier(end)) => truncation = ReplicaTruncation::To(end),
                    Err(TruncateError::Read(
                        error @ (ReadError::Damaged { .. } | ReadError::SegmentMissing),
                    )) => {
                        warn!(%partition, %error, "corrupt segment: the truncation of a replica waits for its repair");
                        partition.on_truncation_blocked(fetch, truncation, &error);
                        return Some(truncation);
                    }
                    Err(error) => {
                        let error = match partition.is_log_failed() {
                            true => WriteError::Failed(error.into_io()),
                            false => WriteError::of_write(error.into_io()),
                        };
                        if directory.flusher.on_error(&error, None) == Remedy::Wait {
                            return Some(truncation);
                        }
                        warn!(%partition, %error, "cannot truncate a replica");
                        return None;
                    }
                },
                CheckpointOutcome::Offline => return None,
                CheckpointOutcome::DiskFull => return Some(truncation),
            }
            drop(working);
            self.env.clock().sleep(RETRY_BACKOFF).await;
        }
    }
}
