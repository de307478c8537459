//! Renames logs that must not be served, and that an operator may still want: strays and damaged replicas.
//!
//! | Durable step | A start after it finds |
//! |---|---|
//! | 1. The checkpoints lose the entries of the log | the stray again, or a replica that is out of sync |
//! | 2. The log is renamed to `-stray` | no log |
//! | 3. Only if the metadata log records its removal: it is renamed to `-delete` | a deleted log, which it removes |

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, MutexGuard};

use ottla_base::cause;
use ottla_base::env::disk::Disk;
use ottla_base::env::{Env, probe};
use ottla_base::types::TopicIdPartition;
use ottla_base::types::cold::ColdCollect;
use ottla_metadata::image::MetadataImage;
use tracing::{error, info, warn};

use crate::directory::LogDirectory;
use crate::directory::files::read_text;
use crate::directory::name::{LogState, TopicPartition};
use crate::directory::removal_delay::RemovalDelay;
use crate::directory::startup::LocatedLogs;
use crate::log::partition_metadata::{self, PARTITION_METADATA_FILE};
use crate::log::recovery::OpenError;
use crate::replicas::Storage;
use crate::replicas::checkpoint::CheckpointOutcome;
use crate::replicas::open::LogToOpen;
use crate::replicas::state::ReplicaEvent;

/// A log that a start has renamed, because it is no replica of this node.
pub struct StrayLog {
    directory: Arc<LogDirectory>,
    name: TopicPartition,
    path: PathBuf,
}

impl Storage {
    /// Renames the logs that belong to no topic. Their checkpoint entries are removed first.
    pub async fn quarantine_stray_logs(
        &self,
        mut located_logs: LocatedLogs,
        image: &MetadataImage,
    ) {
        // A log may have been made anew in the place of one that was found.
        located_logs.retain(|(name, _), found| !self.is_name_in_use(&found.directory, name, image));
        for directory in &self.directories {
            let inside =
                located_logs.iter().filter(|(_, it)| Arc::ptr_eq(&it.directory, directory));
            let strays = inside.map(|((name, _), _)| name).cold_collect();
            self.set_aside_strays(directory, &strays, image).await;
        }
    }

    async fn set_aside_strays(
        &self,
        directory: &Arc<LogDirectory>,
        strays: &BTreeSet<&TopicPartition>,
        image: &MetadataImage,
    ) {
        let is_mine = |name: &TopicPartition| {
            let partition =
                image.topic(&name.topic).and_then(|topic| topic.partition(name.partition));
            partition.is_some_and(|partition| partition.replicas.contains(&self.node))
        };
        let is_forgotten = !directory.forget_unknown_logs(|it| is_mine(it) && !strays.contains(it))
            || self.rewrite_checkpoints(directory).await == CheckpointOutcome::Written;
        let mut renamed = BTreeSet::new();
        for &name in strays {
            if !is_forgotten {
                let path = directory.files.log_path(name);
                warn!(path = %path.display(), "stray log not renamed: its directory is full or offline");
                continue;
            }
            match self.rename_to_stray(directory, name) {
                Ok(path) => {
                    warn!(log = %name, renamed = %path.display(), "stray log renamed");
                    renamed.insert(name);
                    // Before the sync, in which the process may end. If the partition is on this node, the log
                    // was of an earlier topic, beside the log of this one.
                    if let Some(topic) = image.topic(&name.topic).filter(|_| !is_mine(name)) {
                        let (topic, partition) = (topic.id, name.partition);
                        self.env.probe(|| probe::Event::LogDeleted { topic, partition });
                    }
                }
                Err(error) => error!(name: cause::FAILED_OR_REFUSED_CALL, log = %name, %error,
                    "cannot rename a stray log"),
            }
        }
        // If a power loss brought one back beside a new log in another directory, the next start could not choose.
        if !renamed.is_empty() && directory.sync_names().await.is_err() {
            renamed.clear();
        }
        for name in strays.difference(&renamed) {
            let Some(topic) = image.topic(&name.topic) else { continue };
            self.on_undeleted(directory, topic.id, (*name).clone(), LogState::Stray);
        }
    }

    pub(super) fn rename_to_stray(
        &self,
        directory: &Arc<LogDirectory>,
        name: &TopicPartition,
    ) -> io::Result<PathBuf> {
        let path = directory.files.rename_log(name, LogState::Stray)?;

        if let Some(strays) = &mut *self.new_strays() {
            let directory = directory.clone();
            strays.push(StrayLog { directory, name: name.clone(), path: path.clone() });
        }
        Ok(path)
    }

    /// The logs that this start has renamed, without those whose topic id cannot be read. Older
    /// strays are the operator's.
    pub async fn take_new_strays(&self) -> Vec<(TopicIdPartition, StrayLog)> {
        let strays = self.new_strays().take().unwrap_or_default();

        let mut identified = Vec::new();
        for stray in strays {
            let file = stray.path.join(PARTITION_METADATA_FILE);
            if let Ok(Some(text)) = read_text(self.env.disk(), &file).await
                && let Some(topic) = partition_metadata::parse(&text)
            {
                identified.push(((topic, stray.name.partition), stray));
            }
        }
        identified
    }

    /// Deletes strays whose removal from this node is recorded in the metadata log.
    pub async fn delete_strays(&self, strays: &[StrayLog]) {
        for directory in &self.directories {
            let mut deleted = Vec::new();
            for stray in strays.iter().filter(|stray| Arc::ptr_eq(&stray.directory, directory)) {
                let path = directory.files.new_path(&stray.name, LogState::Deleted);
                match self.env.disk().rename(&stray.path, &path) {
                    Ok(()) => {
                        info!(log = %stray.name,
                            "stray log deleted: it was moved away or deleted while this node was down");
                        deleted.push(path);
                    }
                    Err(error) => warn!(log = %stray.name, %error, "cannot delete a stray log"),
                }
            }

            // Without the sync, a power cut could bring a log back with a part of its files.
            if !deleted.is_empty() && directory.sync_names().await.is_ok() {
                for path in deleted {
                    directory.files.remove_log_later(path, RemovalDelay::NONE);
                }
            }
        }
    }

    fn new_strays(&self) -> MutexGuard<'_, Option<Vec<StrayLog>>> {
        self.new_strays.lock().expect("nothing panics while it holds the strays")
    }

    /// Sets a damaged log aside, so that an empty one can be opened. Another broker must have all of its
    /// committed records. The caller holds `lock_replicas`.
    pub async fn quarantine_damaged(&self, mut log: LogToOpen) {
        let (id, directory) = (log.id(), log.located.directory.clone());
        if directory.condition().is_slow() {
            return;
        }
        log.last_error = self.set_aside(&log).await.err().map(|error| error.to_string());
        let event = match log.last_error {
            Some(_) => ReplicaEvent::DamageFound(Box::new(log)),
            None => {
                (log.located.clean_shutdown, log.located.found) = (false, false);
                ReplicaEvent::Quarantined(Box::new(log))
            }
        };
        self.partitions.apply(&directory, id, event);
    }

    async fn set_aside(&self, opening: &LogToOpen) -> Result<(), OpenError> {
        let name = opening.name();
        let directory = &opening.located.directory;
        let path = directory.files.log_path(&name);
        directory.remove_entries(&name);
        self.remove_stale_entries(directory, &name, &path).await?;
        let failed = |error| OpenError::Io { dir: path.clone(), error };
        if !self.env.disk().exists(&path).map_err(failed)? {
            warn!(log = %name, "the directory of a replica is missing; replicating it from the leader");
            return Ok(());
        }
        let renamed = directory.files.rename_log(&name, LogState::Stray).map_err(failed)?;
        directory.sync_names().await.map_err(failed)?;
        warn!(log = %name, renamed = %renamed.display(), "corrupt replica quarantined; replicating it from the leader");
        Ok(())
    }
}
