//! Finds intact batches on this node's disks for the repair of another replica.
//!
//! A log that cannot be opened, and one that was quarantined, may have the last good copy of a batch.
//! So both are read where the open replica has nothing to give. Neither is changed.

use std::ops::Range;
use std::path::{Path, PathBuf};

use crate::directory::LogDirectory;
use crate::directory::files::read_text;
use crate::directory::name::{LogState, TopicPartition};
use crate::env::Env;
use crate::log::partition_metadata::{self, PARTITION_METADATA_FILE};
use crate::log::patch::Excerpt;
use crate::log::unopened::UnopenedLog;
use crate::partition::corruption::ReplicaExcerpt;
use crate::storage::Storage;
use crate::storage::topic_configs::TopicConfigs;
use crate::types::{Offset, TopicId, TopicIdPartition};

impl Storage {
    /// The first intact batches of `offsets`. `None` if this node has neither those, nor a replica
    /// that can be read now.
    pub async fn read_intact(
        &self,
        id: TopicIdPartition,
        offsets: Range<Offset>,
    ) -> Option<ReplicaExcerpt> {
        let of_replica = match self.partitions.get(id) {
            Some(partition) => partition.read_intact(offsets.clone()).await,
            None => None,
        };
        if of_replica.as_ref().is_some_and(|found| found.excerpt.end > offsets.start) {
            return of_replica;
        }

        let Some(excerpt) = self.read_unopened(id, offsets).await else { return of_replica };
        let log_end = of_replica.map_or(Offset(0), |found| found.log_end);
        Some(ReplicaExcerpt { excerpt, log_end, is_whole: false })
    }

    async fn read_unopened(&self, id: TopicIdPartition, offsets: Range<Offset>) -> Option<Excerpt> {
        let image = self.image();
        let topic = image.topic_by_id(id.0)?;
        let config = TopicConfigs::new(self.settings(), &image).get(&topic.name);
        let name = TopicPartition::new(&*topic.name, id.1);

        for directory in &self.directories {
            if directory.flusher.offline().is_some() || directory.condition().is_blocked() {
                continue;
            }

            for path in self.unopened_paths(directory, id, &name) {
                // An earlier topic may have had the same name, and the same leader epochs.
                if self.topic_id_in(&path).await == Some(id.0)
                    && let Ok(log) =
                        UnopenedLog::list(&self.env, &path, config.cleanup_policy.compact)
                    && let Ok(Some(excerpt)) = log.read_intact(offsets.clone()).await
                {
                    return Some(excerpt);
                }
            }
        }
        None
    }

    /// The logs in `directory` that may be of this partition, and that no `Partition` writes.
    fn unopened_paths(
        &self,
        directory: &LogDirectory,
        id: TopicIdPartition,
        name: &TopicPartition,
    ) -> Vec<PathBuf> {
        let is_unopened =
            self.partitions.is_unopened(id) || self.partitions.is_undeleted(directory, id);
        let mut logs = directory.files.logs().unwrap_or_default();

        logs.retain(|log| match log.state {
            LogState::Live => is_unopened && log.name == *name,
            // The name of a stray log may have only the beginning of a long topic name.
            LogState::Stray => {
                log.name.partition == name.partition && name.topic.starts_with(&log.name.topic)
            }
            LogState::Deleted | LogState::Future => false,
        });
        logs.into_iter().map(|log| log.path).collect()
    }

    async fn topic_id_in(&self, log: &Path) -> Option<TopicId> {
        let text = read_text(self.env.disk(), &log.join(PARTITION_METADATA_FILE)).await.ok()??;
        partition_metadata::parse(&text)
    }
}
