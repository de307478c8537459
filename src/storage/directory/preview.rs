//! Says what the next start would cut or rebuild in a log directory that was not closed cleanly.
//! It changes no file.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use serde::Serialize;

use super::error::{DirectoryError, io_error};
use super::files::{DirectoryFiles, FoundLog, LOCK, StoredOffsets};
use super::journal::replay::journaled_logs;
use super::meta_properties::{Access, MetaProperties};
use super::name::{LogState, METADATA_TOPIC, TopicPartition};
use super::offset_checkpoint::{CheckpointOffsets, OffsetCheckpoint};
use super::read_checkpoint;
use super::startup::Copies;
use crate::env::Env;
use crate::env::disk::Disk;
use crate::env::erased::DynEnv;
use crate::log::recovery::{CheckpointState, KnownState, Preview, PreviewEnding};
use crate::log::{Log, LogConfig};
use crate::types::{DirectoryId, Offset, TopicId};

/// What the files of the directory alone do not tell.
pub struct Node<'a> {
    pub copies: Copies,
    /// The end of the newest snapshot of the metadata, and the end that the node has seen committed.
    pub metadata_snapshot_end: Offset,
    pub metadata_committed_end: Offset,
    /// The id and the options of a topic. `None` if the node's metadata lacks it.
    pub topic: &'a (dyn Fn(&str) -> Option<(TopicId, LogConfig)> + Sync),
}

/// A log of which a start would change something, or might.
#[derive(Debug, Serialize)]
pub struct LogPreview {
    pub log: String,
    pub steps: Vec<String>,
    /// The replay of the journal comes first. It may restore records that `steps` would cut.
    pub depends_on_journal: bool,
    /// Why the log would not be served after the steps.
    pub refusal: Option<String>,
    /// Why nothing is known of what follows the steps.
    pub unknown: Option<String>,
}

type Checkpoints = BTreeMap<OffsetCheckpoint, StoredOffsets>;

/// `None` if the directory was closed cleanly, or if a process uses it.
pub async fn preview(
    env: &DynEnv,
    path: &Path,
    properties: &MetaProperties,
    node: &Node<'_>,
) -> Result<Option<Vec<LogPreview>>, DirectoryError> {
    // Only a journal needs the id, and a directory without one has no journal.
    let mut properties = properties.clone();
    properties.directory_id.get_or_insert(DirectoryId([0; 16]));
    let files = DirectoryFiles::new(env, path, None, properties, true);

    let is_closed = files.access() == Access::Unlocked && files.has_clean_shutdown().await?;
    if is_closed || is_in_use(env, path).map_err(io_error("look at", path))? {
        return Ok(None);
    }

    let journaled = journaled_logs(&files, node.copies).await?;
    let mut checkpoints = Checkpoints::new();
    for which in OffsetCheckpoint::ALL {
        checkpoints.extend(read_checkpoint(&files, which).await?.map(|stored| (which, stored)));
    }

    let mut previews = Vec::new();
    for log in files.logs()?.iter().filter(|log| log.state == LogState::Live) {
        let name = log.name.to_string();
        let mut preview = LogPreview {
            depends_on_journal: journaled.contains(&name),
            log: name,
            steps: Vec::new(),
            refusal: None,
            unknown: None,
        };

        match preview_log(env, log, &checkpoints, node).await {
            Some(found) => preview.take(found),
            None => preview.unknown = Some("the node's metadata lacks its topic".to_owned()),
        }
        if preview.has_news() {
            previews.push(preview);
        }
    }
    Ok(Some(previews))
}

/// A user who may only read cannot take the lock, and gets a preview in any case.
fn is_in_use(env: &DynEnv, directory: &Path) -> io::Result<bool> {
    let lock = directory.join(LOCK);
    let is_held = |error: io::Error| error.kind() == io::ErrorKind::WouldBlock;
    Ok(env.disk().exists(&lock)? && env.disk().lock(&lock).is_err_and(is_held))
}

async fn preview_log(
    env: &DynEnv,
    log: &FoundLog,
    checkpoints: &Checkpoints,
    node: &Node<'_>,
) -> Option<Preview> {
    let (topic_id, config, state) = if log.name.topic == METADATA_TOPIC {
        let checkpoints = CheckpointState {
            recovery_point: node.metadata_snapshot_end,
            durable_end: node.metadata_committed_end,
            ..CheckpointState::default()
        };
        (TopicId::METADATA, LogConfig::default(), KnownState { checkpoints, ..Default::default() })
    } else {
        let (topic_id, config) = (node.topic)(&log.name.topic)?;
        (topic_id, config, replica_state(checkpoints, &log.name))
    };

    Some(Log::preview(env.clone(), &log.path, topic_id, Arc::new(config), state).await)
}

fn replica_state(checkpoints: &Checkpoints, name: &TopicPartition) -> KnownState {
    let entry = |which: OffsetCheckpoint| checkpoints.get(&which)?.offsets.get(name).copied();
    let offsets = CheckpointOffsets::from_entries(entry);

    let high_watermarks = checkpoints.get(&OffsetCheckpoint::Replication);
    let has_synced_high_watermarks = high_watermarks.is_none_or(|stored| !stored.is_foreign);
    KnownState {
        checkpoints: offsets.state(),
        synced_end: offsets.synced_end(has_synced_high_watermarks),
        trusts_base_offsets: false,
    }
}

impl LogPreview {
    fn take(&mut self, Preview { steps, ending }: Preview) {
        self.steps = steps;
        match ending {
            PreviewEnding::Opens => {}
            PreviewEnding::Undecided => {
                self.unknown = Some("the rest can only be read after these steps".to_owned());
            }
            PreviewEnding::Fails(error) => self.refusal = Some(error.to_string()),
        }
    }

    fn has_news(&self) -> bool {
        let has_remark = self.refusal.is_some() || self.unknown.is_some();
        has_remark || self.depends_on_journal || !self.steps.is_empty()
    }
}
