//! Renames logs that must not be served, and that an operator may still want: strays and damaged replicas.
//!
//! | Durable step | A start after it finds |
//! |---|---|
//! | 1. The checkpoints lose the entries of the log | the stray again, or a replica that is out of sync |
//! | 2. The log is renamed to `-stray` | no log |

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_base::{error, warn};

use crate::directory::LogDirectory;
use crate::directory::name::{LogState, TopicPartition};
use crate::directory::startup::LocatedLogs;
use crate::env::disk::Disk;
use crate::env::{Env, probe};
use crate::log::recovery::OpenError;
use crate::metadata::image::MetadataImage;
use crate::storage::Storage;
use crate::storage::checkpoint::CheckpointOutcome;
use crate::storage::open::LogToOpen;
use crate::storage::state::ReplicaEvent;
use crate::types::cold::ColdCollect;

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
            match directory.files.rename_log(name, LogState::Stray) {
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
                Err(error) => error!(log = %name, %error, "cannot rename a stray log"),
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
