//! Says what the next start would cut or rebuild in a log directory that was not closed cleanly.
//! It changes no file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ottla_base::env::Env;
use ottla_base::env::disk::Disk;
use ottla_base::env::erased::DynEnv;
use ottla_base::types::{DirectoryId, Offset, TopicId};
use serde::Serialize;

use super::error::{DirectoryError, io_error};
use super::files::{DirectoryFiles, LOCK, StoredOffsets};
use super::journal::replay::journaled_logs;
use super::meta_properties::{Access, MetaProperties};
use super::name::{LogState, METADATA_TOPIC, TopicPartition};
use super::offset_checkpoint::{CheckpointOffsets, OffsetCheckpoint};
use super::startup::Copies;
use super::{from_kafka, read_checkpoint};
use crate::log::recovery::{CheckpointState, OpenError, Preview, PreviewEnding};
use crate::log::{Log, LogConfig};

/// What the files of the directory alone do not tell.
pub struct Node<'a> {
    pub directories: &'a [PathBuf],
    pub copies: Copies,
    /// The end of the newest snapshot of the metadata.
    pub metadata_snapshot_end: Offset,
    /// How far the node has seen the metadata committed.
    pub metadata_committed_end: Offset,
    pub replica: &'a (dyn Fn(&TopicPartition) -> Replica + Sync),
}

/// What the node's metadata says of a log.
pub enum Replica {
    Assigned { topic_id: TopicId, config: LogConfig },
    NotAssigned,
    MetadataUnreadable,
}

/// A log of which a start would change something, or might.
#[derive(Debug, Default, Serialize)]
pub struct LogPreview {
    pub log: String,
    pub steps: Vec<String>,
    /// One of the steps removes records.
    pub has_cut: bool,
    /// One of the steps reports records as missing or corrupt.
    #[serde(skip)]
    pub has_damage: bool,
    /// The replay of the journal comes first. Nothing else is known of the log then.
    pub depends_on_journal: bool,
    /// Why the log would not be served after the steps.
    pub refusal: Option<String>,
    /// Why nothing is known of what follows the steps.
    pub unknown: Option<String>,
}

type Checkpoints = BTreeMap<OffsetCheckpoint, StoredOffsets>;

/// The file that the process which uses `directory` keeps locked.
pub fn lock_path(directory: &Path) -> PathBuf {
    directory.join(LOCK)
}

/// For a directory that no process uses. `None` if it was closed cleanly, or has only been
/// formatted. The logs that would be refused, cut or found damaged come first.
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
    if files.access() == Access::Unlocked && files.has_clean_shutdown().await? {
        return Ok(None);
    }

    let journaled = journaled_logs(&files, node.copies).await?;
    let mut checkpoints = Checkpoints::new();
    for which in OffsetCheckpoint::ALL {
        checkpoints.extend(read_checkpoint(&files, which).await?.map(|stored| (which, stored)));
    }

    let is_foreign = |which| checkpoints.get(&which).is_some_and(|stored| stored.is_foreign);
    let is_left_by_kafka = from_kafka::is_last_user(&files, is_foreign)?;

    let mut grave = Vec::new();
    let mut others = Vec::new();
    for name in logs_to_open(&files, &checkpoints, is_left_by_kafka, node)? {
        let state = replica_state(&checkpoints, &name, is_left_by_kafka);
        let log = name.to_string();
        let mut preview = if journaled.contains(&log) {
            LogPreview::of_journaled_log()
        } else {
            preview_log(&files, &name, state, node).await
        };
        preview.log = log;

        if preview.has_cut || preview.has_damage || preview.refusal.is_some() {
            grave.push(preview);
        } else if preview.has_news() {
            others.push(preview);
        }
    }

    grave.append(&mut others);

    // A format leaves no mark of a clean stop, although nothing has crashed.
    let is_only_formatted = files.access() == Access::Unlocked
        && checkpoints.is_empty()
        && node.metadata_committed_end == Offset(0);
    Ok(Some(grave).filter(|logs| !(is_only_formatted && logs.is_empty())))
}

/// The logs in the directory, and those of the node's replicas that only its checkpoint still has.
fn logs_to_open(
    files: &DirectoryFiles,
    checkpoints: &Checkpoints,
    is_left_by_kafka: bool,
    node: &Node<'_>,
) -> Result<BTreeSet<TopicPartition>, DirectoryError> {
    let found = files.logs()?;
    let live = found.iter().filter(|log| log.state == LogState::Live);
    let mut names = BTreeSet::from_iter(live.map(|log| log.name.clone()));
    let deleted = if is_left_by_kafka { from_kafka::deleted_logs(&found) } else { BTreeSet::new() };

    let recovery_points = checkpoints.get(&OffsetCheckpoint::RecoveryPoint);
    for name in recovery_points.iter().flat_map(|stored| stored.offsets.keys()) {
        let is_missing = !names.contains(&name)
            && !deleted.contains(&name)
            && matches!((node.replica)(&name), Replica::Assigned { .. })
            && !is_in_any(files, node.directories, &name)?;
        if is_missing {
            names.insert(name);
        }
    }
    Ok(names)
}

/// An interrupted move leaves the entries of a log in the directory that it has left.
fn is_in_any(
    files: &DirectoryFiles,
    directories: &[PathBuf],
    name: &TopicPartition,
) -> Result<bool, DirectoryError> {
    for path in directories.iter().map(|directory| directory.join(name.to_string())) {
        if files.env().disk().exists(&path).map_err(io_error("look at", &path))? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// `state` counts only for a replica.
async fn preview_log(
    files: &DirectoryFiles,
    name: &TopicPartition,
    state: CheckpointState,
    node: &Node<'_>,
) -> LogPreview {
    let env = files.env().clone();
    let path = files.log_path(name);
    let unknown = |why: &str| LogPreview { unknown: Some(why.to_owned()), ..LogPreview::default() };

    if name.topic == METADATA_TOPIC {
        let state = CheckpointState {
            recovery_point: node.metadata_snapshot_end,
            durable_end: node.metadata_committed_end,
            ..CheckpointState::default()
        };
        return Log::preview(env, &path, TopicId::METADATA, Arc::default(), state).await.into();
    }

    let (topic_id, config) = match (node.replica)(name) {
        Replica::Assigned { topic_id, config } => (topic_id, Arc::new(config)),
        Replica::NotAssigned => return unknown("the node's metadata does not assign it here"),
        Replica::MetadataUnreadable => return unknown("the node's metadata cannot be read"),
    };

    let preview = Log::preview(env, &path, topic_id, config, state).await;
    match &preview.ending {
        // The owner of a replica makes way for the log of the current topic.
        PreviewEnding::Fails(
            why @ (OpenError::TopicIdMismatch { .. } | OpenError::Deleted { .. }),
        ) => {
            let step = format!("rename the log to end in -stray, and begin an empty one: {why}");
            LogPreview { steps: vec![step], has_cut: true, ..LogPreview::default() }
        }
        _ => preview.into(),
    }
}

fn replica_state(
    checkpoints: &Checkpoints,
    name: &TopicPartition,
    is_left_by_kafka: bool,
) -> CheckpointState {
    let entry = |which: OffsetCheckpoint| checkpoints.get(&which)?.offsets.get(name).copied();
    let offsets = CheckpointOffsets::from_entries(entry);

    let has_mark =
        |stored: &StoredOffsets| stored.offsets.get(&from_kafka::mark_of(name)).is_some();
    let is_from_kafka =
        is_left_by_kafka || checkpoints.get(&OffsetCheckpoint::RecoveryPoint).is_some_and(has_mark);

    let high_watermarks = checkpoints.get(&OffsetCheckpoint::Replication);
    let has_synced_high_watermarks =
        !is_from_kafka && high_watermarks.is_none_or(|stored| !stored.is_foreign);
    CheckpointState {
        synced_end: offsets.synced_end(has_synced_high_watermarks),
        is_from_kafka,
        ..offsets.state()
    }
}

impl From<Preview> for LogPreview {
    fn from(Preview { mut steps, has_cut, damage, ending }: Preview) -> LogPreview {
        let has_damage = !damage.is_empty();
        steps.extend(damage);

        let mut preview = LogPreview { steps, has_cut, has_damage, ..LogPreview::default() };
        match ending {
            PreviewEnding::Opens => {}
            PreviewEnding::Undecided => {
                preview.unknown = Some("the rest can only be read after these steps".to_owned());
            }
            PreviewEnding::Fails(error) => preview.refusal = Some(error.to_string()),
        }
        preview
    }
}

impl LogPreview {
    /// After a power loss, the segment of a healthy log lacks what the journal has.
    fn of_journaled_log() -> LogPreview {
        let why =
            "the log can only be checked after the replay, which `ottla storage replay` also does";
        LogPreview {
            depends_on_journal: true,
            unknown: Some(why.to_owned()),
            ..LogPreview::default()
        }
    }

    fn has_news(&self) -> bool {
        self.unknown.is_some() || !self.steps.is_empty()
    }
}
