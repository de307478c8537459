//! Periodic work: checkpoints, retention, expiration of idle producers.
//!
//! Checkpoints bound how much a start after a crash has to read. They are written every
//! `log.flush.offset.checkpoint.interval.ms` while there are new records, and earlier when there are many.
//! On a full disk they wait for space: nothing is lost, but the next start has to read more.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tracing::{debug, error, warn};

use crate::broker::Broker;
use crate::broker::partitions::HostedPartition;
use crate::directory::LogDirectory;
use crate::directory::error::DirectoryError;
use crate::directory::name::TopicPartition;
use crate::directory::offset_checkpoint::{OffsetCheckpoint, Offsets};
use crate::directory::reserve::ReserveUse;
use crate::env::Env;
use crate::env::clock::Clock;
use crate::log::checkpoint;
use crate::log::write_error::{WriteError, is_disk_full};
use crate::partition::Partition;
use crate::types::retry_warning::RetryWarning;

const CHECKPOINT_TICK: Duration = Duration::from_secs(1);
/// After this many bytes in one directory a checkpoint is written early. Recovery reads them in a fraction
/// of a second.
const UNCHECKPOINTED_BYTES_MAX: u64 = 256 << 20;
/// The most logs in one checkpoint. Each log has a few open files until they are synced.
const LOGS_PER_CHECKPOINT_MAX: usize = 500;
/// The first run of retention waits until the start is over.
const INITIAL_RETENTION_DELAY: Duration = Duration::from_secs(30);
const PRODUCER_EXPIRATION_INTERVAL: Duration = Duration::from_secs(600);
/// How long a task that found the disk full waits before it tries again.
pub(super) const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_secs(1);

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

impl<E: Env> Broker<E> {
    /// Starts the tasks; they end with the broker.
    pub(super) fn start_maintenance(self: &Arc<Self>) {
        let env = &self.env;
        self.track_task(env.spawn("reserve", self.clone().refill_reserves()));
        self.track_task(env.spawn("checkpoint", self.clone().checkpoint_periodically()));
        self.track_task(
            env.spawn("checkpoint-hw", self.clone().checkpoint_high_watermarks_periodically()),
        );
        self.track_task(env.spawn("retention", self.clone().delete_old_segments_periodically()));
        if self.settings().config.log_cleaner_enable {
            self.track_task(env.spawn("clean-logs", self.clone().clean_logs_periodically()));
        }
        self.track_task(
            env.spawn("expire-producers", self.clone().expire_producers_periodically()),
        );
    }

    /// Fills the disk reserve of each directory, and fills it again after it was used.
    async fn refill_reserves(self: Arc<Self>) {
        let mut first = true;
        let mut warnings = vec![RetryWarning::default(); self.directories.len()];
        loop {
            let working = self.disk_work.read().await;
            for (directory, warning) in self.directories.iter().zip(&mut warnings) {
                let reserve = directory.flusher.reserve().clone();
                if !first && reserve.is_intact() {
                    continue;
                }
                match self.env.offload(move || reserve.refill()).await {
                    Ok(()) => _ = warning.on_success(),
                    Err(error) if is_disk_full(&error) => directory.flusher.warn_disk_full(&error),
                    Err(error) => {
                        let path = directory.files.path().display();
                        match warning.on_failure(self.env.clock().now()) {
                            Some(time) => {
                                warn!(directory = %path, %error, seconds = time.as_secs(),
                                "cannot fill the disk reserve: records are rejected until it is full")
                            }
                            None => {
                                debug!(directory = %path, %error, "cannot fill the disk reserve")
                            }
                        }
                    }
                }
            }
            drop(working);
            first = false;
            self.env.clock().sleep(DISK_FULL_RETRY_INTERVAL).await;
        }
    }

    async fn checkpoint_periodically(self: Arc<Self>) {
        let clock = self.env.clock().clone();
        let interval_ms = self.settings().config.log_flush_offset_checkpoint_interval_ms;
        let interval = Duration::from_millis(interval_ms.max(0) as u64);
        let mut last = clock.now();
        let mut waits_for_room = vec![false; self.directories.len()];
        loop {
            clock.sleep(CHECKPOINT_TICK).await;
            let _working = self.disk_work.read().await;
            let due = clock.now().since(last) >= interval;
            if due {
                last = clock.now();
            }
            for (directory, waits) in self.directories.iter().zip(&mut waits_for_room) {
                self.pack_unused_partitions(directory);
                directory.sync_metadata_offset().await;
                let due = due || *waits;
                if !directory.has_flushed() && !due {
                    continue;
                }
                self.update_offsets(directory);
                let changes = self.partitions.changes_in(directory);
                let logs = changes.logs_changed();
                let bytes: u64 = logs.iter().map(|log| log.bytes_since_checkpoint()).sum();
                // A log that was opened on a full disk takes no records before its indexes are written.
                let awaited = logs.iter().any(|log| log.has_unwritten_indexes());
                if due || awaited || bytes >= UNCHECKPOINTED_BYTES_MAX {
                    let logs = changes.take_logs_changed();
                    *waits = self.checkpoint(directory, &logs).await == CheckpointOutcome::DiskFull;
                } else if self.settings().config.log_cleaner_enable {
                    *waits = self.checkpoint_for_cleaner(directory, &logs).await
                        == CheckpointOutcome::DiskFull;
                }
                if *waits && awaited {
                    self.write_missing_indexes(directory, &logs).await;
                }
            }
        }
    }

    /// Only segments below the recovery point are compacted, so those that were just closed get a checkpoint early.
    async fn checkpoint_for_cleaner(
        &self,
        directory: &LogDirectory<E>,
        logs: &[Arc<Partition<E>>],
    ) -> CheckpointOutcome {
        let logs: Vec<_> =
            logs.iter().filter(|it| it.needs_checkpoint_to_clean()).cloned().collect();
        match logs.is_empty() {
            true => CheckpointOutcome::Written,
            false => self.checkpoint(directory, &logs).await,
        }
    }

    fn pack_unused_partitions(&self, directory: &LogDirectory<E>) {
        let changes = self.partitions.changes_in(directory);
        for id in changes.take_used().keys() {
            if self.partitions.get(id).is_some_and(|partition| partition.pack_if_unused()) {
                changes.add_used(id);
            }
        }
    }

    /// Writes the missing indexes, with the help of the disk reserve. A log without them cannot begin a
    /// segment, and retention may need a new segment to free space.
    async fn write_missing_indexes(&self, directory: &LogDirectory<E>, logs: &[Arc<Partition<E>>]) {
        let begin = |partition: &Arc<Partition<E>>| partition.begin_checkpoint();
        for one in logs.chunks(1).filter(|one| one[0].has_unwritten_indexes()) {
            if self.checkpoint_logs(directory, one, begin, Some(ReserveUse::Shutdown)).await
                != CheckpointOutcome::Written
            {
                return;
            }
        }
    }

    /// Writes a checkpoint of the logs: first their indexes, epochs and producers, then the checkpoint
    /// files of the directory. An error takes the directory offline, except when the disk is full.
    async fn checkpoint(
        &self,
        directory: &LogDirectory<E>,
        logs: &[Arc<Partition<E>>],
    ) -> CheckpointOutcome {
        let begin = |partition: &Arc<Partition<E>>| partition.begin_checkpoint();
        self.checkpoint_logs(directory, logs, begin, None).await
    }

    /// Writes the last checkpoint of logs that take no more records, so that the next start need not scan
    /// them.
    pub(super) async fn close_logs(
        &self,
        directory: &LogDirectory<E>,
        logs: &[Arc<Partition<E>>],
    ) -> CheckpointOutcome {
        let begin = |partition: &Arc<Partition<E>>| partition.begin_close();
        self.checkpoint_logs(directory, logs, begin, Some(ReserveUse::Shutdown)).await
    }

    async fn checkpoint_logs(
        &self,
        directory: &LogDirectory<E>,
        logs: &[Arc<Partition<E>>],
        begin: impl Fn(&Arc<Partition<E>>) -> io::Result<Option<checkpoint::LogCheckpoint<E>>>,
        room: Option<ReserveUse>,
    ) -> CheckpointOutcome {
        let mut done = CheckpointOutcome::Written;
        // A stop writes one checkpoint of all logs, because each sync costs time, and no client waits any
        // more.
        let together_max = if room.is_some() { logs.len().max(1) } else { LOGS_PER_CHECKPOINT_MAX };
        for some in logs.chunks(together_max) {
            if room.is_none() && self.stopping.load(Ordering::Relaxed) {
                break;
            }
            if done == CheckpointOutcome::Written {
                done = self.checkpoint_chunk(directory, some, &begin, room).await;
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
        directory: &LogDirectory<E>,
        logs: &[Arc<Partition<E>>],
        begin: impl Fn(&Arc<Partition<E>>) -> io::Result<Option<checkpoint::LogCheckpoint<E>>>,
        room: Option<ReserveUse>,
    ) -> CheckpointOutcome {
        let reserve = directory.flusher.reserve();
        let done = loop {
            match self.checkpoint_batch(directory, logs, &begin).await {
                Err(WriteError::DiskFull(error))
                    if room.is_some_and(|room| reserve.release_if_full(&error, room)) => {}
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
        directory: &LogDirectory<E>,
        logs: &[Arc<Partition<E>>],
        begin: impl Fn(&Arc<Partition<E>>) -> io::Result<Option<checkpoint::LogCheckpoint<E>>>,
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
            None => checkpoint::write_checkpoints(&self.env, path, &mut begun).await,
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
        directory: &LogDirectory<E>,
        logs: &[Arc<Partition<E>>],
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
    pub(super) async fn rewrite_checkpoints(
        &self,
        directory: &LogDirectory<E>,
    ) -> CheckpointOutcome {
        match self.checkpoint_high_watermarks(directory).await {
            CheckpointOutcome::Written => self.write_recovery_checkpoints(directory, &[]).await,
            failed => failed,
        }
    }

    async fn checkpoint_log_starts(
        &self,
        directory: &LogDirectory<E>,
        logs: &[Arc<Partition<E>>],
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

    fn on_write_error(&self, directory: &LogDirectory<E>, error: WriteError) -> CheckpointOutcome {
        match error {
            WriteError::DiskFull(error) => {
                directory.flusher.warn_disk_full(&error);
                CheckpointOutcome::DiskFull
            }
            WriteError::Failed(error) => {
                let path = directory.files.path().display();
                error!(directory = %path, %error, "cannot write a checkpoint");
                directory.flusher.take_offline(error);
                CheckpointOutcome::Offline
            }
        }
    }

    /// Writes the new start offsets before DeleteRecords is answered, so that deleted records cannot come
    /// back after a crash. If the directory is offline or full, the start of the log does not move.
    pub async fn make_log_starts_durable(&self, partitions: &[Arc<Partition<E>>]) {
        let directory_of = |partition: &Arc<Partition<E>>| {
            self.partitions.directory_of((partition.topic_id, partition.index))
        };
        for directory in &self.directories {
            let is_here = |partition: &&Arc<Partition<E>>| {
                directory_of(partition).is_some_and(|found| Arc::ptr_eq(&found, directory))
            };
            let logs: Vec<Arc<Partition<E>>> = partitions.iter().filter(is_here).cloned().collect();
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
        directory: &LogDirectory<E>,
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

    fn update_offsets(&self, directory: &LogDirectory<E>) {
        let changes = self.partitions.changes_in(directory);
        directory.update_offsets(|| {
            let offsets = |partition: Arc<Partition<E>>| {
                let name = TopicPartition::new(&*partition.topic, partition.index);
                Some((name, partition.offsets_to_checkpoint()?))
            };
            changes.take_offsets_changed().into_iter().filter_map(offsets).collect()
        });
    }

    async fn checkpoint_high_watermarks_periodically(self: Arc<Self>) {
        let every = self.settings().config.replica_high_watermark_checkpoint_interval_ms;
        let every = Duration::from_millis(every.max(1) as u64);
        loop {
            self.env.clock().sleep(every).await;
            let _working = self.disk_work.read().await;
            for directory in &self.directories {
                self.checkpoint_high_watermarks(directory).await;
            }
        }
    }

    pub(super) async fn checkpoint_high_watermarks(
        &self,
        directory: &LogDirectory<E>,
    ) -> CheckpointOutcome {
        let done = self.write(directory, OffsetCheckpoint::Replication).await;
        done.map_or_else(|failed| failed, |_| CheckpointOutcome::Written)
    }

    async fn delete_old_segments_periodically(self: Arc<Self>) {
        let clock = self.env.clock().clone();
        let every = self.settings().config.log_retention_check_interval_ms;
        let every = Duration::from_millis(every.max(1) as u64);
        clock.sleep(INITIAL_RETENTION_DELAY.min(every)).await;
        loop {
            let working = self.disk_work.read().await;
            for hosted in self.partitions.all() {
                self.apply_retention(&hosted).await;
                hosted.partition.pack();
            }
            for directory in &self.directories {
                self.checkpoint_log_starts(directory, &[]).await;
            }
            drop(working);
            clock.sleep(every).await;
        }
    }

    /// The caller holds `disk_work`.
    pub(super) async fn apply_retention(&self, hosted: &HostedPartition<E>) {
        let HostedPartition { partition, directory } = hosted;
        if directory.flusher.offline().is_some() {
            return;
        }
        match partition.delete_old_segments().await {
            Ok(0) => {}
            Ok(segments) => {
                debug!(%partition, segments, "deleted old segments");
                self.send_log_start_to_leader(partition);
            }
            Err(error) => warn!(%partition, %error, "cannot delete old segments"),
        }
    }

    async fn expire_producers_periodically(self: Arc<Self>) {
        loop {
            self.env.clock().sleep(PRODUCER_EXPIRATION_INTERVAL).await;
            for HostedPartition { partition, .. } in self.partitions.all() {
                partition.expire_producers();
                partition.pack();
            }
        }
    }
}
