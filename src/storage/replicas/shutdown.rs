//! Stops the storage.
//!
//! | Durable step | A start after it |
//! |---|---|
//! | 1. All logs are synced, the journal is removed, and the directory is unlocked | recovers from the last checkpoint |
//! | 2. The checkpoints are written | recovers, and has nothing to read |
//! | 3. The directory is marked as clean | recovers no log |

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ottla_base::cause;
use ottla_base::env::clock::Clock;
use ottla_base::env::disk::Disk;
use ottla_base::env::{Env, Task};
use ottla_base::types::{BrokerEpoch, Offset};
use tokio::sync::OwnedRwLockWriteGuard;
use tracing::{error, warn};

use crate::directory::LogDirectory;
use crate::directory::error::DirectoryError;
use crate::directory::health::HANGING;
use crate::directory::journal::lockout;
use crate::directory::reserve::ReserveUse;
use crate::partition::replica::confirmation::LastStop;
use crate::replicas::Storage;
use crate::replicas::checkpoint::CheckpointOutcome;
use crate::replicas::open::LogToOpen;

const HANG_CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Storage {
    /// Syncs all logs and marks the directories as clean. `unclosed` is the directory of a metadata log
    /// that could not be closed, and is not marked. Clients must not be served any more.
    /// `durable` gives the end of the durable metadata, and the broker epoch if its registration is below that.
    pub async fn stop(
        &self,
        unclosed: Option<&Arc<LogDirectory>>,
        durable: impl FnOnce() -> (Offset, Option<BrokerEpoch>),
    ) {
        self.stopping.store(true, Ordering::Relaxed);
        let _locked = self.lock_replicas().await;
        let mut responsive = Vec::new();
        let mut nobody_works = Vec::new();
        for directory in &self.directories {
            if let Some(idle) =
                self.unless_hanging(directory, self.wait_until_idle(directory)).await
            {
                nobody_works.push(idle);
                responsive.push(directory);
            }
        }
        for task in self.tasks.lock().expect("nobody panics while holding the tasks").drain(..) {
            task.abort();
        }

        let partitions: Vec<_> = responsive
            .iter()
            .flat_map(|directory| self.partitions.in_directory(directory))
            .collect();
        for partition in &partitions {
            partition.begin_stop();
        }

        // A clean stop must not hide that a replica is unconfirmed since a crash. Without an epoch the next start
        // counts as one after a crash, but recovers no log.
        let is_suspect = partitions
            .iter()
            .any(|partition| partition.unconfirmed() == Some(LastStop::Crash))
            || self.partitions.waiting().iter().any(|log| log.last_stop == Some(LastStop::Crash));
        let (metadata_end, epoch) = durable();
        let epoch = epoch.filter(|_| !is_suspect);

        // The metadata directory can be unlocked only after all others.
        let metadata_dir = self.metadata_dir();
        responsive.sort_by_key(|directory| directory.files.path() == metadata_dir);
        for directory in responsive {
            self.unless_hanging(
                directory,
                self.close_directory(directory, unclosed, metadata_end, epoch),
            )
            .await;
        }
    }

    fn metadata_dir(&self) -> PathBuf {
        self.settings().config.metadata_dir().into()
    }

    async fn wait_until_idle(&self, directory: &LogDirectory) -> OwnedRwLockWriteGuard<()> {
        let idle = directory.work.clone().write_owned().await;
        while directory.condition().is_blocked() {
            self.env.clock().sleep(HANG_CHECK_INTERVAL).await;
        }
        idle
    }

    /// Gives a directory up if it would keep the others from being closed.
    async fn unless_hanging<T>(
        &self,
        directory: &LogDirectory,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let hangs = async {
            while !directory.condition().is_blocked() && directory.flusher.waiting_for() < HANGING {
                self.env.clock().sleep(HANG_CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            done = work => Some(done),
            () = hangs, if self.directories.len() > 1 => {
                let path = directory.files.path().display();
                error!(name: cause::SLOW_DISK, directory = %path,
                    "not shut down cleanly: its disk does not respond");
                None
            }
        }
    }

    /// How many logs wait to be opened in `directory`, and have no files yet that a start could recover.
    fn uncreated_in(&self, directory: &Arc<LogDirectory>) -> usize {
        let is_uncreated = |log: &&LogToOpen| {
            let exists = || self.env.disk().exists(&directory.files.log_path(&log.name()));
            Arc::ptr_eq(&log.located.directory, directory) && matches!(exists(), Ok(false))
        };
        self.partitions.waiting().iter().filter(is_uncreated).count()
    }

    async fn close_directory(
        &self,
        directory: &Arc<LogDirectory>,
        unclosed: Option<&Arc<LogDirectory>>,
        metadata_end: Offset,
        epoch: Option<BrokerEpoch>,
    ) {
        directory.record_metadata_offset(metadata_end).await;
        directory.sync_metadata_offset().await;
        if let Err(offline) = directory.flusher.close().await {
            error!(name: cause::FAILED_OR_REFUSED_CALL, %offline, "not shut down cleanly");
            return;
        }
        if let Err(error) =
            lockout::unlock(directory, &self.directories, &self.metadata_dir()).await
        {
            error!(name: cause::FAILED_OR_REFUSED_CALL, %error, "not shut down cleanly");
            return;
        }
        let mut done = self.close_logs(directory, &self.partitions.in_directory(directory)).await;
        if done == CheckpointOutcome::Written {
            done = self.checkpoint_high_watermarks(directory).await;
        }
        if done != CheckpointOutcome::Written {
            // Acknowledged records are durable anyway.
            let path = directory.files.path().display();
            error!(name: cause::FAILED_OR_REFUSED_CALL, directory = %path, why = %done,
                "not shut down cleanly: the next start takes longer");
            return;
        }
        // The next start must recover these, if it needs them.
        let logs = self.partitions.unclosed_in(directory) - self.uncreated_in(directory);
        if logs > 0 {
            let path = directory.files.path().display();
            warn!(directory = %path, logs, "not shut down cleanly: some logs could not be opened or deleted");
            return;
        }
        if unclosed.is_some_and(|unclosed| Arc::ptr_eq(unclosed, directory)) {
            return;
        }
        while let Err(error) = directory.files.close(epoch).await {
            if let DirectoryError::DiskFull { error, .. } = &error
                && directory.flusher.reserve().release_if_full(error, ReserveUse::Essential)
            {
                continue;
            }
            error!(name: cause::FAILED_OR_REFUSED_CALL, %error, "not shut down cleanly");
            break;
        }
    }
}
