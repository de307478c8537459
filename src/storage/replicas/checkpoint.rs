//! Writes checkpoints, which bound how much a start after a crash has to read.
//!
//! | Durable step | A start after it |
//! |---|---|
//! | 1. Segments with records in the journal; then indexes, leader epochs and producers of each log | recovers from the old recovery point |
//! | 2. The recovery points of the directory | recovers from the new one |
//! | 3. The cleaned offsets | accepts gaps below them |
//! | 4. The log starts | does not serve deleted records, so only now does the start of a log move |
//!
//! On a full disk a checkpoint waits for space: nothing is lost, but the next start has to read more.

use std::io;
use std::sync::Arc;

use ottla_base::cause;
use ottla_base::env::disk::Disk;
use ottla_base::env::{Branches, Env};
use ottla_base::limits::bound::Bound;
use tracing::error;

use crate::directory::LogDirectory;
use crate::directory::disk_errors::Remedy;
use crate::directory::error::DirectoryError;
use crate::directory::flusher::Flushable;
use crate::directory::name::TopicPartition;
use crate::directory::offset_checkpoint::{OffsetCheckpoint, Offsets};
use crate::directory::reserve::ReserveUse;
use crate::log::checkpoint::{self, Pace};
use crate::log::write_error::WriteError;
use crate::partition::Partition;
use crate::replicas::Storage;

/// So many logs share the commits of a gentle checkpoint. Each keeps a few descriptors meanwhile.
const GENTLE_LOGS_MAX: usize = 128;

/// So many logs are closed together on a disk without inodes.
const LOGS_ON_RESERVE_MAX: usize = 4;

/// The result of writing a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CheckpointOutcome {
    /// The checkpoint is durable.
    Written,
    /// The disk is full. The old checkpoint remains valid, and the write is tried again later.
    DiskFull,
    /// The directory is offline, and takes no more writes.
    Offline,
}

impl std::fmt::Display for CheckpointOutcome {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            CheckpointOutcome::Written => "written",
            CheckpointOutcome::DiskFull => "out of disk space",
            CheckpointOutcome::Offline => "the log directory is offline",
        })
    }
}

impl Storage {
    /// Writes a checkpoint of the logs: first their indexes, epochs and producers, then the checkpoint
    /// files of the directory. An error takes the directory offline, except when the disk is full.
    pub(super) async fn checkpoint(
        &self,
        directory: &LogDirectory,
        logs: &[Arc<Partition>],
    ) -> CheckpointOutcome {
        let begin = |partition: &Arc<Partition>| partition.begin_checkpoint();
        self.checkpoint_logs(directory, logs, begin, None).await
    }

    /// Writes the last checkpoint of logs that take no more records, so that the next start need not scan
    /// them.
    pub(super) async fn close_logs(
        &self,
        directory: &LogDirectory,
        logs: &[Arc<Partition>],
    ) -> CheckpointOutcome {
        // A log may lack two indexes, a snapshot, and the files of its epochs and its checksums.
        let has_inodes = directory.flusher.reserve().usable_files() / 5 >= logs.len();
        let begin = |partition: &Arc<Partition>| partition.begin_close(has_inodes);
        self.checkpoint_logs(directory, logs, begin, Some(ReserveUse::Shutdown)).await
    }

    /// Only segments below the recovery point are compacted, so those that were just closed get a checkpoint early.
    pub(super) async fn checkpoint_for_cleaner(
        &self,
        directory: &LogDirectory,
        logs: &[Arc<Partition>],
    ) -> CheckpointOutcome {
        let logs: Vec<_> =
            logs.iter().filter(|it| it.needs_checkpoint_to_clean()).cloned().collect();
        match logs.is_empty() {
            true => CheckpointOutcome::Written,
            false => self.checkpoint(directory, &logs).await,
        }
    }

    /// Writes the missing indexes, with the help of the disk reserve. A log without them cannot begin a
    /// segment, and retention may need a new segment to free space.
    pub(super) async fn write_missing_indexes(
        &self,
        directory: &LogDirectory,
        logs: &[Arc<Partition>],
    ) {
        let begin = |partition: &Arc<Partition>| partition.begin_checkpoint();
        for one in logs.chunks(1).filter(|one| one[0].has_unwritten_indexes()) {
            if self.checkpoint_logs(directory, one, begin, Some(ReserveUse::Shutdown)).await
                != CheckpointOutcome::Written
            {
                return;
            }
        }
    }

    async fn checkpoint_logs(
        &self,
        directory: &LogDirectory,
        logs: &[Arc<Partition>],
        begin: impl Fn(&Arc<Partition>) -> io::Result<Option<checkpoint::LogCheckpoint>>,
        room: Option<ReserveUse>,
    ) -> CheckpointOutcome {
        let mut done = CheckpointOutcome::Written;
        let gives_way = || room.is_none() && self.is_stopping();
        let is_gentle = room.is_none() && directory.flusher.is_journal_in_use();
        let pace = if is_gentle { Pace::Gentle } else { Pace::Quick };

        // A recovery point stays below the records that only the journal has.
        let journaled = logs.iter().filter(|partition| partition.needs_writeback());
        let journaled: Vec<Arc<dyn Flushable>> = journaled.map(|log| log.clone() as _).collect();
        let at_once = self.env.bound(Bound::WrittenBackLogs);
        for some in journaled.chunks(at_once).take_while(|_| !gives_way()) {
            if directory.flusher.write_back_gently(some).await.is_err() {
                done = CheckpointOutcome::Offline;
            }
        }

        // A stop writes one checkpoint of all logs, because each sync costs time, and no client waits any
        // more.
        let together_max = match room {
            _ if !self.env.disk().has_syncfs(directory.files.path()) => {
                checkpoint::SYNCED_SINGLY_WITHOUT_SYNCFS_MAX
            }
            Some(_) => logs.len().max(1),
            None if is_gentle => GENTLE_LOGS_MAX.min(self.env.bound(Bound::LogsPerCheckpoint)),
            None => self.env.fit(Bound::LogsPerCheckpoint, logs.len().max(1)),
        };
        // A checkpoint has several unsynced files for each log.
        let together_max = together_max.min(directory.unsynced_logs_max.div_ceil(2));

        // Each log needs two inodes while it replaces its files. The reserve has those for a few.
        let together_max = match room {
            Some(_) => {
                let usable_files = directory.flusher.reserve().usable_files();
                together_max.min(LOGS_ON_RESERVE_MAX + usable_files / 2)
            }
            None => together_max,
        };

        for some in logs.chunks(together_max) {
            if gives_way() {
                break;
            }
            if done == CheckpointOutcome::Written {
                done = self.checkpoint_chunk(directory, some, &begin, room, pace).await;
                some.iter().for_each(|partition| partition.pack());
            }
        }
        if done == CheckpointOutcome::Written {
            done = self.write_recovery_checkpoints(directory, logs).await;
        }
        if done != CheckpointOutcome::Written {
            logs.iter().for_each(|partition| partition.on_checkpoint_failed());
        }
        done
    }

    async fn checkpoint_chunk(
        &self,
        directory: &LogDirectory,
        logs: &[Arc<Partition>],
        begin: impl Fn(&Arc<Partition>) -> io::Result<Option<checkpoint::LogCheckpoint>>,
        room: Option<ReserveUse>,
        pace: Pace,
    ) -> CheckpointOutcome {
        let done = loop {
            match self.checkpoint_batch(directory, logs, &begin, pace).await {
                Err(error @ WriteError::DiskFull(_))
                    if directory.flusher.on_error(&error, room) == Remedy::Retry => {}
                done => break done,
            }
        };
        if directory.flusher.offline().is_some() {
            return CheckpointOutcome::Offline;
        }
        match done {
            Ok(()) => CheckpointOutcome::Written,
            Err(error) => self.on_write_error(directory, error),
        }
    }

    /// Nothing is changed if the disk is full. The caller must check whether the directory went offline.
    async fn checkpoint_batch(
        &self,
        directory: &LogDirectory,
        logs: &[Arc<Partition>],
        begin: impl Fn(&Arc<Partition>) -> io::Result<Option<checkpoint::LogCheckpoint>>,
        pace: Pace,
    ) -> Result<(), WriteError> {
        if directory.flusher.offline().is_some() {
            return Ok(());
        }
        let mut stay = Vec::with_capacity(logs.len());
        let (mut begun, mut members, mut failed) = (Vec::new(), Vec::new(), None);
        for partition in logs {
            let Some(stays) = partition.hold_directory() else { continue };
            stay.push(stays);
            // Each iteration writes to the disk, so other tasks run in between.
            self.env.yield_now().await;
            match begin(partition).map_err(WriteError::of_write) {
                Ok(None) => {}
                Ok(Some(checkpoint)) => {
                    begun.push(checkpoint);
                    members.push(partition);
                }
                Err(error) => failed = Some(error),
            }
        }
        let path = directory.files.path();
        let done = match failed {
            None => checkpoint::write_checkpoints_at(pace, &self.env, path, &mut begun).await,
            Some(error) => Err(error),
        };
        match done {
            // After a failed sync elsewhere, these syncs may have succeeded without writing the pages.
            Ok(_) if directory.flusher.offline().is_some() => Ok(()),
            Ok(done) => {
                let each = members.into_iter().zip(done);
                each.for_each(|(partition, done)| partition.on_checkpointed(done));
                Ok(())
            }
            Err(error) => {
                let each = members.into_iter().zip(begun);
                each.for_each(|(partition, begun)| partition.on_checkpoint_abandoned(begun));
                Err(error)
            }
        }
    }

    /// Writes the checkpoint files with the recovery points, the cleaned offsets and the log starts. `logs`
    /// may wait for a new start offset to become durable.
    pub(super) async fn write_recovery_checkpoints(
        &self,
        directory: &LogDirectory,
        logs: &[Arc<Partition>],
    ) -> CheckpointOutcome {
        for which in [OffsetCheckpoint::RecoveryPoint, OffsetCheckpoint::Cleaner] {
            if let Err(failed) = self.write(directory, which).await {
                return failed;
            }
        }
        self.checkpoint_log_starts(directory, logs).await
    }

    /// Writes all checkpoints, without the entries of deleted logs. The high watermarks come first: without its
    /// recovery point a damaged log is opened with fewer records, and must not have its former high watermark.
    pub(super) async fn rewrite_checkpoints(&self, directory: &LogDirectory) -> CheckpointOutcome {
        match self.checkpoint_high_watermarks(directory).await {
            CheckpointOutcome::Written => self.write_recovery_checkpoints(directory, &[]).await,
            failed => failed,
        }
    }

    pub(super) async fn checkpoint_high_watermarks(
        &self,
        directory: &LogDirectory,
    ) -> CheckpointOutcome {
        let done = self.write(directory, OffsetCheckpoint::Replication).await;
        done.map_or_else(|failed| failed, |_| CheckpointOutcome::Written)
    }

    pub(super) async fn checkpoint_log_starts(
        &self,
        directory: &LogDirectory,
        logs: &[Arc<Partition>],
    ) -> CheckpointOutcome {
        // An empty log that starts beyond its high watermark would forget its producers after a crash. That is no
        // reason to refuse a deletion on a full disk.
        if logs.iter().any(|partition| partition.is_being_emptied()) {
            self.checkpoint_high_watermarks(directory).await;
        }
        let starts = match self.write(directory, OffsetCheckpoint::LogStart).await {
            Ok(starts) => starts,
            Err(failed) => return failed,
        };
        for partition in logs.iter().filter(|partition| partition.has_pending_log_start()) {
            let name = TopicPartition::new(&*partition.topic, partition.index);
            if let Some(start) = starts.get(&name) {
                partition.on_log_start_checkpointed(*start);
            }
        }
        CheckpointOutcome::Written
    }

    fn on_write_error(&self, directory: &LogDirectory, error: WriteError) -> CheckpointOutcome {
        if directory.flusher.on_error(&error, None) == Remedy::Wait {
            return CheckpointOutcome::DiskFull;
        }
        error!(name: cause::FAILED_CALL, directory = %directory.files.path().display(), %error,
            "cannot write a checkpoint");
        CheckpointOutcome::Offline
    }

    /// Writes the new start offsets before DeleteRecords is answered, so that deleted records cannot come
    /// back after a crash. If the directory is offline or full, the start of the log does not move.
    pub async fn make_log_starts_durable(&self, partitions: &[Arc<Partition>]) {
        let directory_of = |partition: &Arc<Partition>| {
            self.partitions.directory_of((partition.topic_id, partition.index))
        };
        for directory in &self.directories {
            let is_here = |partition: &&Arc<Partition>| {
                directory_of(partition).is_some_and(|found| Arc::ptr_eq(&found, directory))
            };
            let logs: Vec<Arc<Partition>> = partitions.iter().filter(is_here).cloned().collect();
            if !logs.is_empty()
                && self.checkpoint_log_starts(directory, &logs).await != CheckpointOutcome::Written
            {
                logs.iter().for_each(|partition| partition.on_checkpoint_failed());
            }
        }
    }

    /// Collects the changed offsets, and writes the checkpoint file if it differs from the last one.
    pub(super) async fn write(
        &self,
        directory: &LogDirectory,
        which: OffsetCheckpoint,
    ) -> Result<Arc<Offsets>, CheckpointOutcome> {
        if directory.flusher.offline().is_some() {
            return Err(CheckpointOutcome::Offline);
        }
        self.update_offsets(directory);
        directory.write_checkpoint(which).await.map_err(|error| {
            let error = match error {
                DirectoryError::DiskFull { error, .. } => WriteError::DiskFull(error),
                error => WriteError::Failed(io::Error::other(error.to_string())),
            };
            self.on_write_error(directory, error)
        })
    }

    pub(super) fn update_offsets(&self, directory: &LogDirectory) {
        let changes = self.partitions.changes_in(directory);
        directory.update_offsets(|| {
            let offsets = |partition: Arc<Partition>| {
                let name = TopicPartition::new(&*partition.topic, partition.index);
                Some((name, partition.offsets_to_checkpoint()?))
            };
            changes.take_offsets_changed().into_iter().filter_map(offsets).collect()
        });
    }

    /// The topic may not be compacted any more. Then only the checkpoint keeps recovery from cutting the log at a gap.
    pub async fn checkpoint_gaps(&self, partition: &Partition) -> bool {
        let id = (partition.topic_id, partition.index);
        let Some(directory) = self.partitions.directory_of(id) else { return false };
        let _working = directory.work.read().await;
        self.write(&directory, OffsetCheckpoint::Cleaner).await.is_ok()
    }
}
