//! Cleans the logs of compacted topics in the background: one at a time, the dirtiest first.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tracing::{debug, error};

use crate::broker::Broker;
use crate::broker::maintenance::CheckpointOutcome;
use crate::broker::partitions::HostedPartition;
use crate::config::broker::BrokerConfig;
use crate::env::Env;
use crate::env::clock::Clock;
use crate::log::cleaner::{CleanError, CleanerOptions};
use crate::log::read::ReadError;
use crate::log::write_error::{WriteError, is_out_of_resources};
use crate::partition::cleaning::DirtyLog;
use crate::types::{Instant, TopicIdPartition};

/// The pause for a log after an error of the disk, which may pass.
const READ_RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Logs that are left alone: until that time, or as long as the broker runs.
type Uncleanable = BTreeMap<TopicIdPartition, Option<Instant>>;

impl<E: Env> Broker<E> {
    pub(super) async fn clean_logs_periodically(self: Arc<Self>) {
        let mut uncleanable = Uncleanable::new();
        loop {
            let backoff_ms = self.settings().config.log_cleaner_backoff_ms;
            self.env.clock().sleep(Duration::from_millis(backoff_ms.max(1) as u64)).await;
            let now = self.env.clock().now();
            uncleanable.retain(|_, until| until.is_none_or(|until| now < until));
            while let Some((hosted, dirty)) = self.dirtiest_log(&uncleanable).await {
                if !self.clean_log(&hosted, &dirty, &mut uncleanable).await {
                    break;
                }
            }
        }
    }

    async fn dirtiest_log(
        &self,
        uncleanable: &Uncleanable,
    ) -> Option<(HostedPartition<E>, DirtyLog)> {
        let mut dirtiest: Option<(HostedPartition<E>, DirtyLog)> = None;
        for hosted in self.partitions.all() {
            let HostedPartition { partition, directory } = &hosted;
            let is_full = || !directory.flusher.reserve().is_intact();
            let key = (partition.topic_id, partition.index);
            // The copy of a log that moves would have to begin again.
            if uncleanable.contains_key(&key) || self.log_moves.has(key) {
                continue;
            }
            // A log that cannot be read now is tried again in the next round.
            let Ok(Some(dirty)) = partition.find_dirty_log().await else { continue };
            if directory.flusher.offline().is_some() || is_full() {
                continue;
            }
            if dirtiest.as_ref().is_none_or(|(_, other)| other.dirty_ratio < dirty.dirty_ratio) {
                dirtiest = Some((hosted, dirty));
            }
        }
        dirtiest
    }

    /// Returns false if the cleaner should pause before the next log.
    async fn clean_log(
        &self,
        hosted: &HostedPartition<E>,
        dirty: &DirtyLog,
        uncleanable: &mut Uncleanable,
    ) -> bool {
        let HostedPartition { partition, directory } = hosted;
        let begun = self.env.clock().now();
        match self.try_clean_log(hosted, dirty).await {
            Ok(()) => {
                let took_ms = self.env.clock().now().since(begun).as_millis() as u64;
                debug!(%partition, took_ms, "compacted");
                return true;
            }
            Err(CleanError::Interrupted) => {}
            Err(CleanError::Write(WriteError::DiskFull(error))) => {
                directory.flusher.warn_disk_full(&error);
            }
            Err(CleanError::Write(WriteError::Failed(error))) => {
                error!(%partition, %error, "cannot write a compacted segment");
                directory.flusher.take_offline(error);
            }
            Err(CleanError::Read(ReadError::Io(error))) if is_out_of_resources(&error) => {}
            Err(_) if partition.has_shrunk_since(dirty) => {}
            Err(CleanError::Read(ReadError::Io(error))) => {
                error!(%partition, %error, "cannot read a log for its compaction");
                let until = self.env.clock().now().after(READ_RETRY_INTERVAL);
                uncleanable.insert((partition.topic_id, partition.index), Some(until));
                return true;
            }
            Err(error) => {
                error!(%partition, %error, "the log is not compacted any more");
                uncleanable.insert((partition.topic_id, partition.index), None);
                return true;
            }
        }
        false
    }

    async fn try_clean_log(
        &self,
        hosted: &HostedPartition<E>,
        dirty: &DirtyLog,
    ) -> Result<(), CleanError> {
        let HostedPartition { partition, .. } = hosted;
        // The checkpoint must allow gaps before there are any: otherwise recovery would take them for
        // damage. It also raises the recovery point, because only records below that are cleaned.
        partition.allow_gaps();
        self.write_cleaner_checkpoint(hosted).await?;
        let settings = self.settings();
        let options = cleaner_options(&settings.config);
        let bytes_per_second = settings.config.log_cleaner_io_max_bytes_per_second;
        let begun = partition.begin_cleaning(dirty, options, bytes_per_second);
        let mut cleaning = begun.ok_or(CleanError::Interrupted)?;
        while let Some(segment) = cleaning.next_segment().await? {
            // This must not wait for the lock: a stop may hold it, and wait for a deletion that waits for
            // this cleaning.
            let Ok(_working) = self.disk_work.try_read() else {
                return Err(CleanError::Interrupted);
            };
            cleaning.replace(segment).await?;
        }
        cleaning.finish();
        self.write_cleaner_checkpoint(hosted).await
    }

    async fn write_cleaner_checkpoint(
        &self,
        hosted: &HostedPartition<E>,
    ) -> Result<(), CleanError> {
        let _working = self.disk_work.read().await;
        match self.write_recovery_checkpoints(&hosted.directory, &[]).await {
            CheckpointOutcome::Written => Ok(()),
            CheckpointOutcome::DiskFull => {
                let error = io::Error::from(io::ErrorKind::StorageFull);
                Err(WriteError::DiskFull(error).into())
            }
            CheckpointOutcome::Offline => Err(CleanError::Interrupted),
        }
    }
}

fn cleaner_options(config: &BrokerConfig) -> CleanerOptions {
    CleanerOptions {
        dedupe_bytes: usize::try_from(config.log_cleaner_dedupe_buffer_size).unwrap_or(0),
        load_factor: config.log_cleaner_io_buffer_load_factor,
        io_bytes: config.log_cleaner_io_buffer_size.max(0) as u32,
        // The options of the topic decide this.
        delete_retention_ms: 0,
        keeps_tombstones: false,
    }
}
