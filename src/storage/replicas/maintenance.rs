//! Periodic work: the disk reserve, checkpoints, retention, expiration of idle producers.
//!
//! Checkpoints are written every `log.flush.offset.checkpoint.interval.ms` while there are new records, and earlier
//! when there are many.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::cause;
use ottla_base::env::clock::Clock;
use ottla_base::env::{Branches, Env};
use ottla_base::limits::bound::Bound;
use ottla_base::limits::retry_warning::RetryWarning;
use tracing::{debug, error, warn};

use crate::directory::LogDirectory;
use crate::directory::disk_errors::DISK_FULL_RETRY_INTERVAL;
use crate::log::write_error::{WriteError, is_disk_full};
use crate::partition::Partition;
use crate::replicas::checkpoint::CheckpointOutcome;
use crate::replicas::table::HostedPartition;
use crate::replicas::{Change, Storage};

const CHECKPOINT_TICK: Duration = Duration::from_secs(1);

impl Storage {
    /// Starts the tasks; they end with the broker. Each directory has its own, so that none waits for another disk.
    pub fn start_maintenance(self: &Arc<Self>) {
        for directory in &self.directories {
            self.spawn_for(directory, "watch-disk", Storage::watch_directory);
            if directory.files.has_failed_at_start() {
                continue;
            }
            self.spawn_for(directory, "disk-health", Storage::watch_health);
            self.spawn_for(directory, "reserve", Storage::refill_reserve);
            self.spawn_for(directory, "checkpoint", Storage::checkpoint_periodically);
            self.spawn_for(
                directory,
                "checkpoint-hw",
                Storage::checkpoint_high_watermarks_periodically,
            );
            self.spawn_for(directory, "retention", Storage::delete_old_segments_periodically);
            self.spawn_for(directory, "expire-producers", Storage::expire_producers_periodically);
            if self.settings().config.log_cleaner_enable {
                self.spawn_for(directory, "clean-logs", Storage::clean_logs_periodically);
            }
            if self.directories.len() > 1 {
                self.spawn_for(directory, "move-logs", Storage::move_logs);
            }
        }
    }

    fn spawn_for<F: Future<Output = ()> + Send + 'static>(
        self: &Arc<Self>,
        directory: &Arc<LogDirectory>,
        name: &'static str,
        task: impl FnOnce(Arc<Self>, Arc<LogDirectory>) -> F,
    ) {
        self.track_task(self.env.spawn(name, task(self.clone(), directory.clone())));
    }

    /// Takes all partitions of a directory offline when it fails, also the idle ones.
    async fn watch_directory(self: Arc<Self>, directory: Arc<LogDirectory>) {
        let Some(offline) = directory.flusher.ended().await else { return };
        error!(name: cause::FAILED_OR_REFUSED_CALL, %offline,
            "log directory offline, its partitions are not served");
        for partition in self.partitions.in_directory(&directory) {
            partition.on_offline(&offline);
            self.report(Change::Role(&partition));
        }
        self.report(Change::Health);
    }

    /// Fills the disk reserve, and fills it again after it was used.
    async fn refill_reserve(self: Arc<Self>, directory: Arc<LogDirectory>) {
        let (mut is_first, mut warning) = (true, RetryWarning::default());
        loop {
            let reserve = directory.flusher.reserve().clone();
            if std::mem::take(&mut is_first) || !reserve.is_intact() {
                let _working = directory.work.read().await;
                match self.env.offload(move || reserve.refill()).await {
                    Ok(()) => _ = warning.on_success(),
                    Err(error) if is_disk_full(&error) => {
                        directory.flusher.on_error(&WriteError::of_write(error), None);
                    }
                    Err(error) => {
                        if let Some(time) = warning.on_failure(self.env.clock().now()) {
                            warn!(directory = %directory.files.path().display(), %error, seconds = time.as_secs(),
                                "cannot fill the disk reserve: records are rejected until it is full");
                        }
                    }
                }
            }
            self.env.clock().sleep(DISK_FULL_RETRY_INTERVAL).await;
        }
    }

    async fn checkpoint_periodically(self: Arc<Self>, directory: Arc<LogDirectory>) {
        let clock = self.env.clock().clone();
        let interval_ms = self.settings().config.log_flush_offset_checkpoint_interval_ms;
        let interval = Duration::from_millis(interval_ms.max(0) as u64);
        let mut last = clock.now();
        let (directory, mut waits) = (&*directory, false);
        loop {
            clock.sleep(CHECKPOINT_TICK).await;
            let _working = directory.work.read().await;
            let due = clock.now().since(last) >= interval;
            if due {
                last = clock.now();
            }

            self.pack_unused_partitions(directory);
            directory.sync_metadata_offset().await;
            let due = due || waits;
            if !directory.has_flushed() && !due {
                continue;
            }
            self.update_offsets(directory);
            let changes = self.partitions.changes_in(directory);
            let logs = changes.logs_changed();
            let bytes: u64 = logs.iter().map(|log| log.bytes_since_checkpoint()).sum();
            // A log that was opened on a full disk takes no records before its indexes are written.
            let awaited = logs.iter().any(|log| log.has_unwritten_indexes());
            if due || awaited || self.env.reaches(Bound::UncheckpointedBytes, bytes as usize) {
                let logs = changes.take_logs_changed();
                waits = self.checkpoint(directory, &logs).await == CheckpointOutcome::DiskFull;
            } else if self.settings().config.log_cleaner_enable {
                waits = self.checkpoint_for_cleaner(directory, &logs).await
                    == CheckpointOutcome::DiskFull;
            }
            if waits && awaited {
                self.write_missing_indexes(directory, &logs).await;
            }
        }
    }

    fn pack_unused_partitions(&self, directory: &LogDirectory) {
        let changes = self.partitions.changes_in(directory);
        for id in changes.take_used().keys() {
            if self.partitions.get(id).is_some_and(|partition| partition.pack_if_unused()) {
                changes.add_used(id);
            }
        }
    }

    async fn checkpoint_high_watermarks_periodically(
        self: Arc<Self>,
        directory: Arc<LogDirectory>,
    ) {
        let every = self.settings().config.replica_high_watermark_checkpoint_interval_ms;
        let every = Duration::from_millis(every.max(1) as u64);
        loop {
            self.env.clock().sleep(every).await;
            let _working = directory.work.read().await;
            self.checkpoint_high_watermarks(&directory).await;
        }
    }

    async fn delete_old_segments_periodically(self: Arc<Self>, directory: Arc<LogDirectory>) {
        let every = self.settings().config.log_retention_check_interval_ms;
        let every = Duration::from_millis(every.max(1) as u64);
        let first = self.env.duration(Bound::FirstRetentionDelay).min(every);
        self.wait_for_retention(&directory, first).await;
        loop {
            let working = directory.work.read().await;
            for partition in self.partitions.in_directory(&directory) {
                let hosted = HostedPartition { partition, directory: directory.clone() };
                self.apply_retention(&hosted).await;
                hosted.partition.pack();
            }
            self.checkpoint_log_starts(&directory, &[]).await;
            drop(working);
            self.wait_for_retention(&directory, every).await;
        }
    }

    /// The wait ends early on a full disk, where writes wait for the space that a trim or a lower
    /// retention frees.
    async fn wait_for_retention(&self, directory: &LogDirectory, interval: Duration) {
        let clock = self.env.clock();
        let due = clock.now().after(interval);
        let pause = self.env.duration(Bound::FullDiskRetentionInterval);
        while clock.now() < due {
            clock.sleep_until(due.min(clock.now().after(pause))).await;
            if directory.flusher.is_full() {
                return;
            }
        }
    }

    /// The caller holds the directory's `work`.
    pub(super) async fn apply_retention(&self, hosted: &HostedPartition) {
        let HostedPartition { partition, directory } = hosted;
        while directory.flusher.offline().is_none() {
            match self.delete_next_segments(partition).await {
                // Each check may read much of a segment, which a stop must not wait for.
                Ok(has_checked) if has_checked && !self.is_stopping() => {}
                Ok(_) => return,
                Err(error) => return warn!(%partition, %error, "cannot delete old segments"),
            }
        }
    }

    /// Deletes expired segments up to the second one whose age is unchecked. Returns whether it has
    /// checked one.
    async fn delete_next_segments(&self, partition: &Arc<Partition>) -> io::Result<bool> {
        let has_checked = !self.is_stopping() && partition.check_expiring_segment().await?;

        let segments = partition.delete_old_segments().await?;
        if segments > 0 {
            debug!(%partition, segments, "deleted old segments");
            self.report(Change::LogStart(partition));
        }
        Ok(has_checked)
    }

    async fn expire_producers_periodically(self: Arc<Self>, directory: Arc<LogDirectory>) {
        let clock = self.env.clock();
        loop {
            let previous_end = clock.now();
            clock.sleep(self.env.duration(Bound::ProducerExpirationInterval)).await;

            let elapsed = clock.now().since(previous_end);
            for partition in self.partitions.in_directory(&directory) {
                partition.expire_producers(elapsed);
                partition.pack();
            }
        }
    }
}
