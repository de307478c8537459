//! All log directories of a node at startup: opens them, finds the logs in them, checks that they fit
//! together.
//!
//! Nothing is changed before all checks have passed. The checks find directories of another node, a log
//! that exists twice, and a metadata log that is missing or in another directory.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ottla_base::env::Env;
use ottla_base::env::disk::Disk;
use ottla_base::env::erased::DynEnv;
use ottla_base::types::{BrokerEpoch, DirectoryId, NodeId, Offset, TopicId};
use ottla_config::sources::builder::{ExpectedCluster, StartupConfig};
use ottla_config::tables::broker::BrokerConfig;
use ottla_config::values::quorum::Membership;
use tracing::{info, warn};

use crate::directory::error::{DirectoryError, io_error};
use crate::directory::files::{CleanShutdown, DirectoryFiles, FoundLog, read_text};
use crate::directory::journal::lockout;
use crate::directory::journal::replay::replay;
use crate::directory::name::{LogState, METADATA_LOG, METADATA_TOPIC, TopicPartition};
use crate::directory::open::{Owner, open_all, open_some};
use crate::directory::{LogDirectory, from_kafka};
use crate::log::partition_metadata::{self, PARTITION_METADATA_FILE};
use crate::log::verify::UNKNOWN_END;

/// The directory in which a log was found at startup, and its state.
#[derive(Clone)]
pub struct LocatedLog {
    pub directory: Arc<LogDirectory>,
    pub clean_shutdown: bool,
    /// The log was there when the broker started.
    pub found: bool,
}

impl LocatedLog {
    /// The offset below which the batches of the log are known to have been synced.
    pub(crate) fn synced_end(&self, name: &TopicPartition) -> Offset {
        let checkpointed = self.directory.startup_offsets(name).unwrap_or_default();

        if self.clean_shutdown && checkpointed.recovery_point == Offset(0) {
            // A clean shutdown has synced all, and the entry that says how much may be lost.
            UNKNOWN_END
        } else {
            // The entry of a marked log is still Kafka's, whoever has written the file.
            let is_own = !self.directory.has_kafka_mark(name);
            checkpointed.synced_end(self.directory.has_synced_high_watermarks && is_own)
        }
    }

    /// Whether Kafka has written the log last. After its clean stop the log needs no mark, because
    /// the recovery point covers all records.
    pub(crate) fn is_from_kafka(&self, name: &TopicPartition) -> bool {
        (self.clean_shutdown && self.directory.is_left_by_kafka)
            || self.directory.has_kafka_mark(name)
    }
}

/// The logs that were found at startup. Each partition takes its log; the remaining ones are stray. A topic may have
/// been deleted and created again while a directory was offline. Then two logs have its name, and the ids of their
/// topics beside it.
pub type LocatedLogs = BTreeMap<(TopicPartition, Option<TopicId>), LocatedLog>;

/// The log of this name that belongs to topic `id`.
pub fn take_log(logs: &mut LocatedLogs, name: &TopicPartition, id: TopicId) -> Option<LocatedLog> {
    [None, Some(id)].into_iter().find_map(|id| logs.remove(&(name.clone(), id)))
}

/// Logs that share their names with others, by their paths.
type Namesakes = BTreeMap<PathBuf, TopicId>;

/// Logs that are now in another directory, each with the index of the old one.
type MovedLogs = Vec<(usize, TopicPartition)>;

/// Who has what these disks have. With other nodes, a start does without a disk that was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Copies {
    OnlyHere,
    OnOtherNodes,
}

impl Copies {
    pub fn of(start: &StartupConfig) -> Copies {
        // A controller that names only one controller may name itself.
        let Membership { is_controller, voters, bootstrap_servers, .. } = &start.membership;
        let has_others = voters.len().max(bootstrap_servers.len()) > usize::from(*is_controller);
        if has_others { Copies::OnOtherNodes } else { Copies::OnlyHere }
    }
}

/// The directories, with their locks. `check_and_format` formats those that are new.
pub struct LogDirectories {
    pub directories: Vec<Arc<LogDirectory>>,
    /// A directory is new.
    pub is_fresh: bool,
    /// The last shutdown of each directory; `None` if it was not clean.
    clean_shutdowns: Vec<Option<CleanShutdown>>,
    /// Deleted logs that the last process has not removed completely.
    deleted: Vec<(Arc<LogDirectory>, PathBuf)>,
    /// Logs that the last process was moving, with the directories where they should be.
    unfinished_moves: Vec<(TopicPartition, Arc<LogDirectory>)>,
    pub logs: LocatedLogs,
}

/// The directories of a node: those for data, and the one of the metadata log if it is separate.
pub fn paths(config: &BrokerConfig) -> Vec<PathBuf> {
    let mut paths: Vec<PathBuf> = config.data_dirs().iter().map(PathBuf::from).collect();
    let metadata = PathBuf::from(config.metadata_dir());
    if !paths.contains(&metadata) {
        paths.push(metadata);
    }
    paths
}

/// Whether any directory of the node has a metadata log. Changes nothing.
pub fn has_metadata_log(env: &DynEnv, config: &BrokerConfig) -> Result<bool, DirectoryError> {
    for path in paths(config).into_iter().map(|path| path.join(METADATA_LOG)) {
        if has_entries(env, &path)? {
            return Ok(true);
        }
    }
    Ok(false)
}

pub(super) fn has_entries(env: &DynEnv, path: &Path) -> Result<bool, DirectoryError> {
    let exists = env.disk().exists(path).map_err(io_error("look at", path))?;
    Ok(exists && !env.disk().list(path).map_err(io_error("list", path))?.is_empty())
}

/// What `format` did.
pub struct Formatted {
    /// The directories that were new.
    pub new: Vec<PathBuf>,
    /// The id of the directory for the metadata log.
    pub metadata_id: DirectoryId,
}

/// Formats the new directories, without using any. The one for the metadata log gets the id `given`, or must
/// have it already.
pub async fn format(
    env: &DynEnv,
    config: &BrokerConfig,
    cluster: &ExpectedCluster,
    given: Option<DirectoryId>,
) -> Result<Formatted, DirectoryError> {
    let metadata = PathBuf::from(config.metadata_dir());
    let given_id = given.map(|id| (metadata.clone(), id));
    let owner = Owner { given_id, ..owner(config, cluster) };
    let directories = open_all(env, &paths(config), &owner).await?;
    let found = directories.iter().find(|directory| directory.path() == metadata);
    let metadata_id = found.expect("it was opened with the others").id();
    if let Some(expected) = given.filter(|given| *given != metadata_id) {
        return Err(DirectoryError::OtherId { path: metadata, found: metadata_id, expected });
    }
    let mut new = Vec::new();
    for directory in directories {
        if !directory.is_formatted() {
            directory.format().await?;
            new.push(directory.path().to_owned());
        }
    }
    Ok(Formatted { new, metadata_id })
}

/// Writes the journals of a stopped node into its segments, and lets other programs use its
/// directories again. The next start recovers the logs as after any crash.
pub async fn replay_and_unlock(env: &DynEnv, config: &BrokerConfig) -> Result<(), DirectoryError> {
    let owner = owner(config, &ExpectedCluster::Formatted);
    let mut directories = Vec::new();
    for files in open_all(env, &paths(config), &owner).await? {
        directories.push(Arc::new(LogDirectory::open(env, files).await?));
    }

    lockout::replay_and_unlock(directories, Path::new(config.metadata_dir())).await
}

/// Two logs of one name must be of different topics.
async fn namesakes(
    env: &DynEnv,
    directories: &[Arc<LogDirectory>],
    found: &[Vec<FoundLog>],
) -> Result<Namesakes, DirectoryError> {
    let has_recovery_point = |name: &TopicPartition, path: &Path| {
        let inside = directories.iter().find(|it| Some(it.files.path()) == path.parent());
        inside.and_then(|it| it.startup_offsets(name)).is_some_and(|it| it.recovery_point.0 > 0)
    };
    let mut places: BTreeMap<&TopicPartition, Vec<&PathBuf>> = BTreeMap::new();
    for FoundLog { name, state, path } in found.iter().flatten() {
        if *state == LogState::Live && name.topic != METADATA_TOPIC {
            places.entry(name).or_default().push(path);
        }
    }
    let mut namesakes = Namesakes::new();
    for (name, paths) in places.into_iter().filter(|(_, paths)| paths.len() > 1) {
        let mut seen: BTreeMap<TopicId, &PathBuf> = BTreeMap::new();
        for path in &paths {
            let file = path.join(PARTITION_METADATA_FILE);
            let text = read_text(env.disk(), &file).await?;
            let id = text.as_deref().and_then(partition_metadata::parse);
            // The id is synced with the first records. So a log without it was only begun, and is nobody's.
            let id = match id {
                None if !has_recovery_point(name, path) => Some(TopicId::ZERO),
                known => known,
            };
            if id == Some(TopicId::ZERO) {
                namesakes.insert(path.to_path_buf(), TopicId::ZERO);
                continue;
            }
            let other = paths.iter().copied().find(|other| other != path);
            if let Some(other) = id.map_or(other, |id| seen.insert(id, path)) {
                let (first, second) = (other.clone(), path.to_path_buf());
                return Err(DirectoryError::DuplicateLog { first, second });
            }
        }
        namesakes.extend(seen.into_iter().map(|(id, path)| (path.clone(), id)));
    }
    Ok(namesakes)
}

fn owner(config: &BrokerConfig, cluster: &ExpectedCluster) -> Owner {
    let (cluster_id, new_cluster_id) = match cluster.clone() {
        ExpectedCluster::Existing | ExpectedCluster::Formatted => (None, None),
        ExpectedCluster::ExistingOrNew(id) => (None, Some(id)),
        ExpectedCluster::Exactly(id) => (Some(id), None),
    };
    let founds_cluster = *cluster != ExpectedCluster::Formatted;
    let (node_id, given_id) = (NodeId(config.node_id), None);
    Owner { node_id, cluster_id, new_cluster_id, given_id, founds_cluster }
}

impl LogDirectories {
    /// Opens the directories, and finds their logs.
    pub async fn open(
        env: &DynEnv,
        config: &BrokerConfig,
        cluster: &ExpectedCluster,
    ) -> Result<LogDirectories, DirectoryError> {
        LogDirectories::open_with(env, config, cluster, Copies::OnlyHere).await
    }

    pub async fn open_with(
        env: &DynEnv,
        config: &BrokerConfig,
        cluster: &ExpectedCluster,
        copies: Copies,
    ) -> Result<LogDirectories, DirectoryError> {
        let metadata = PathBuf::from(config.metadata_dir());
        let paths = paths(config);
        let mut directories = Vec::with_capacity(paths.len());
        let may_fail = |path: &Path| copies == Copies::OnOtherNodes && path != metadata;
        let mut all = open_some(env, &paths, &owner(config, cluster), may_fail).await?;
        if all[..config.data_dirs().len()].iter().all(DirectoryFiles::has_failed_at_start)
            && let Some(error) = all[0].failure.take()
        {
            return Err(error);
        }

        let (failed, usable): (Vec<_>, Vec<_>) =
            all.into_iter().partition(DirectoryFiles::has_failed_at_start);
        for directory in usable {
            directories.push(Arc::new(LogDirectory::open(env, directory).await?));
        }
        let is_fresh = directories.iter().any(|each| !each.files.is_formatted());
        let mut opened = LogDirectories {
            directories,
            is_fresh,
            clean_shutdowns: Vec::new(),
            deleted: Vec::new(),
            unfinished_moves: Vec::new(),
            logs: BTreeMap::new(),
        };
        let (found, moved) = opened.find_logs(env)?;
        for (directory, logs) in opened.directories.iter().zip(&found) {
            from_kafka::check_formats(env, directory, logs).await?;
        }
        let namesakes = namesakes(env, &opened.directories, &found).await?;
        match opened.check_metadata(env, &metadata) {
            // It is fetched again. `check_metadata_end` has the last word.
            Err(DirectoryError::MetadataMissing { .. }) if copies == Copies::OnOtherNodes => {}
            checked => checked?,
        }
        opened.get(&metadata).files.format().await?;

        for directory in &opened.directories {
            match replay(directory, copies).await {
                Err(error) if may_fail(directory.files.path()) => {
                    directory.flusher.take_offline(std::io::Error::other(error));
                }
                replayed => replayed?,
            }
        }

        for (directory, logs) in opened.directories.iter().zip(&found) {
            let shutdown = match directory.flusher.offline() {
                Some(_) => None,
                None => directory.files.take_clean_shutdown().await?,
            };
            if shutdown.is_none() {
                from_kafka::mark_logs(directory, logs);
            }
            opened.clean_shutdowns.push(shutdown);
        }

        for (directory, name) in moved {
            let files = &opened.directories[directory].files;
            let path = files.log_path(&name);
            let renamed = files.rename_log(&name, LogState::Deleted);
            let renamed = renamed.map_err(io_error("rename", &path))?;
            files.sync_names().await.map_err(io_error("sync", files.path()))?;
            opened.deleted.push((opened.directories[directory].clone(), renamed));
        }
        opened.forget_logs_found_elsewhere(&found);
        opened.sort_logs(found, &namesakes);

        for files in failed {
            let at = paths.iter().position(|path| path == files.path()).expect("it is one of them");
            opened.directories.insert(at, Arc::new(LogDirectory::offline(env, files)));
            opened.clean_shutdowns.insert(at, None);
        }
        Ok(opened)
    }

    /// All logs, by directory. Then those that were moved to another directory, each with the place of its
    /// old one.
    fn find_logs(&self, env: &DynEnv) -> Result<(Vec<Vec<FoundLog>>, MovedLogs), DirectoryError> {
        let mut all = Vec::with_capacity(self.directories.len());
        let moved = self.moved_logs()?;
        for (at, directory) in self.directories.iter().enumerate() {
            let (root, mut found) = (directory.files.path(), directory.files.logs()?);
            let foreign = env.disk().foreign_dirs(root).map_err(io_error("look at", root))?;
            // One sync of the file system must cover all logs of the directory.
            if let Some(log) = found.iter().find(|log| foreign.contains(&log.path)) {
                return Err(DirectoryError::OtherFileSystem { path: log.path.clone() });
            }
            found.retain(|log| {
                log.state != LogState::Live || !moved.contains(&(at, log.name.clone()))
            });
            all.push(found);
        }
        Ok((all, moved))
    }

    /// Logs that are there twice because the last process ended between the two steps of a move. The older
    /// one of them is marked.
    fn moved_logs(&self) -> Result<MovedLogs, DirectoryError> {
        if self.directories.len() == 1 {
            return Ok(Vec::new());
        }
        let mut places: BTreeMap<TopicPartition, Vec<usize>> = BTreeMap::new();
        for (at, directory) in self.directories.iter().enumerate() {
            let logs = directory.files.logs()?.into_iter();
            for log in logs.filter(|log| log.state == LogState::Live) {
                places.entry(log.name).or_default().push(at);
            }
        }
        let mut moved = Vec::new();
        for (name, places) in places.into_iter().filter(|(_, places)| places.len() > 1) {
            let mut marked = Vec::new();
            for &at in &places {
                let files = &self.directories[at].files;
                let is_marked = files.is_marked_moved(&name);
                if is_marked.map_err(io_error("look at", &files.log_path(&name)))? {
                    marked.push(at);
                }
            }
            // A broker never marks the newest one.
            if marked.len() + 1 == places.len() {
                moved.extend(marked.into_iter().map(|at| (at, name.clone())));
            }
        }
        Ok(moved)
    }

    /// An interrupted move leaves checkpoint entries in both directories. A later log of that name would seem to
    /// have lost records.
    fn forget_logs_found_elsewhere(&self, found: &[Vec<FoundLog>]) {
        if self.directories.len() == 1 {
            return;
        }
        fn live(logs: &[FoundLog]) -> impl Iterator<Item = &TopicPartition> {
            logs.iter().filter(|log| log.state == LogState::Live).map(|log| &log.name)
        }
        let anywhere: BTreeSet<_> = found.iter().flat_map(|logs| live(logs)).collect();
        for (directory, logs) in self.directories.iter().zip(found) {
            let here: BTreeSet<_> = live(logs).collect();
            directory.forget_unknown_logs(|name| here.contains(name) || !anywhere.contains(name));
        }
    }

    /// Checks that the metadata log is in `expected` and nowhere else, or that the node is new.
    fn check_metadata(&self, env: &DynEnv, expected: &Path) -> Result<(), DirectoryError> {
        let mut found: Vec<PathBuf> = Vec::new();
        for directory in &self.directories {
            let path = directory.files.path().join(METADATA_LOG);
            if has_entries(env, &path)? {
                found.push(path);
            }
        }
        let expected = expected.join(METADATA_LOG);
        match &found[..] {
            [one] if *one == expected => Ok(()),
            [one] => Err(DirectoryError::MetadataElsewhere { found: one.clone(), expected }),
            [first, second, ..] => {
                Err(DirectoryError::DuplicateLog { first: first.clone(), second: second.clone() })
            }
            [] => {
                for directory in &self.directories {
                    if let Some(sign) = directory.files.sign_of_use(METADATA_LOG)? {
                        return Err(DirectoryError::MetadataMissing { path: expected, sign });
                    }
                }
                Ok(())
            }
        }
    }

    /// Sorts the logs into those in use, and those that were deleted.
    fn sort_logs(&mut self, found: Vec<Vec<FoundLog>>, namesakes: &Namesakes) {
        for ((directory, stopped), found) in
            self.directories.iter().zip(&self.clean_shutdowns).zip(found)
        {
            for FoundLog { name, state, path } in found {
                match state {
                    _ if name.topic == METADATA_TOPIC => {}
                    LogState::Live => {
                        let (directory, clean) = (directory.clone(), stopped.is_some());
                        let located = LocatedLog { directory, clean_shutdown: clean, found: true };
                        self.logs.insert((name, namesakes.get(&path).copied()), located);
                    }
                    LogState::Deleted => self.deleted.push((directory.clone(), path)),
                    // The copy begins again.
                    LogState::Future => {
                        self.unfinished_moves.push((name, directory.clone()));
                        self.deleted.push((directory.clone(), path));
                    }
                    LogState::Stray => info!(path = %path.display(), "stray log found, not used"),
                }
            }
        }
    }

    /// Formats the new directories. Returns an error if a directory with logs is missing. `registered` are
    /// the directories in the last registration of this node, `assigned` its logs.
    pub async fn check_and_format(
        &self,
        registered: &[DirectoryId],
        assigned: impl Iterator<Item = TopicPartition>,
    ) -> Result<(), DirectoryError> {
        let is_here = |id| self.directories.iter().any(|each| each.files.id() == id);
        if let Some(&id) = registered.iter().find(|id| !is_here(**id)) {
            let here: BTreeSet<&TopicPartition> = self.logs.keys().map(|(name, _)| name).collect();
            let lost: Vec<_> = assigned.filter(|name| !here.contains(name)).collect();
            if let Some(log) = lost.first().cloned() {
                return Err(DirectoryError::DirectoryMissing { id, logs: lost.len(), log });
            }
        }
        for directory in &self.directories {
            directory.files.format().await?;
        }
        Ok(())
    }

    /// Returns the deleted logs that still have to be removed. This may take long, so the caller does it
    /// when the broker serves.
    pub fn take_deleted(&mut self) -> Vec<(Arc<LogDirectory>, PathBuf)> {
        std::mem::take(&mut self.deleted)
    }

    pub fn take_unfinished_moves(&mut self) -> Vec<(TopicPartition, Arc<LogDirectory>)> {
        std::mem::take(&mut self.unfinished_moves)
    }

    /// Undoes the start: directories that were shut down cleanly are marked so again.
    pub async fn restore_clean_shutdown(&self) {
        for (directory, stopped) in self.directories.iter().zip(&self.clean_shutdowns) {
            if let Some(CleanShutdown { broker_epoch }) = stopped
                && let Err(error) = directory.files.close(*broker_epoch).await
            {
                warn!(%error, "not marked as cleanly shut down: the next start takes longer");
            }
        }
    }

    /// The broker epoch of the last process, if it shut down cleanly in all directories.
    pub fn previous_epoch(&self) -> Option<BrokerEpoch> {
        let epoch =
            |stopped: &Option<CleanShutdown>| stopped.and_then(|shutdown| shutdown.broker_epoch);
        let first = self.clean_shutdowns.first().and_then(epoch);
        first.filter(|first| self.clean_shutdowns.iter().all(|each| epoch(each) == Some(*first)))
    }

    /// The metadata log is committed at least up to this offset.
    pub fn metadata_end_offset(&self) -> Offset {
        let written = self.directories.iter().map(|each| each.metadata_offset.get());
        // The epoch of a broker is the offset of the record that registered it.
        let epochs =
            self.clean_shutdowns.iter().flatten().filter_map(|stopped| stopped.broker_epoch);
        let registered = epochs.map(|BrokerEpoch(at)| Offset(at + 1));
        // No checksum covers an epoch, so it counts only in directories of Kafka, which lack the offset.
        written.max().filter(|end| *end > Offset(0)).or(registered.max()).unwrap_or_default()
    }

    /// Checks a metadata log that was fetched again, before any log is opened by it.
    pub fn check_metadata_end(&self, path: &Path, end: Offset) -> Result<(), DirectoryError> {
        let recorded = self.metadata_end_offset();
        if end >= recorded {
            return Ok(());
        }

        let why = format!(
            "the quorum's metadata ends at offset {end}, and this node has applied it up to {recorded}. \
             Its disks may have the only copy of newer records. Put its metadata log back; to join \
             without it, move all log directories aside, and start with new ones"
        );
        Err(io_error("replace", &path.join(METADATA_LOG))(std::io::Error::other(why)))
    }

    /// Whether the last process that used the directory at `path` shut down cleanly.
    pub fn was_clean_shutdown(&self, path: &Path) -> bool {
        let at = self.directories.iter().position(|opened| opened.files.path() == path);
        at.is_some_and(|at| self.clean_shutdowns[at].is_some())
    }

    pub fn cluster_id(&self) -> &str {
        self.directories[0].files.cluster_id()
    }

    /// The directory at `path`, one of those that were opened.
    pub fn get(&self, path: &Path) -> &Arc<LogDirectory> {
        let found = self.directories.iter().find(|opened| opened.files.path() == path);
        found.expect("the directory was opened with the others")
    }
}
