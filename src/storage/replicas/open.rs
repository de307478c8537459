//! Opens the log of a replica, or creates it.
//!
//! | Durable step | A start after it finds |
//! |---|---|
//! | 1. The checkpoints lose the entries of an earlier log with this name | no log, or the earlier one |
//! | 2. What remains of the earlier log is renamed as a stray | no log |
//! | 3. `log/recovery` repairs or creates the files, and syncs them | the log, and recovers it again |
//! | 4. A log of a crashed Kafka gets a checkpoint, and loses its mark | a log of Ottla |
//!
//! Only then is the replica served. A damaged one answers KAFKA_STORAGE_ERROR until it was copied again. On a full
//! disk it waits for space.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use ottla_base::cause;
use ottla_base::env::clock::Clock;
use ottla_base::env::counter::Counter;
use ottla_base::env::disk::Disk;
use ottla_base::env::{Branches, Env, probe};
use ottla_base::limits::bound::Bound;
use ottla_base::limits::retry_warning::RetryWarning;
use ottla_base::types::{Offset, TopicIdPartition};
use ottla_config::tables::topic::TopicConfig;
use ottla_metadata::image::MetadataImage;
use ottla_metadata::topic::{self, Topic};
use tokio::sync::mpsc;
use tracing::{error, warn};

use crate::directory::LogDirectory;
use crate::directory::name::TopicPartition;
use crate::directory::startup::{LocatedLog, LocatedLogs, take_log};
use crate::log::Log;
use crate::log::recovery::{CheckpointState, OpenError, RecoveredLog};
use crate::log::write_error::{WriteError, is_out_of_resources};
use crate::partition::Partition;
use crate::partition::maintenance::log_config;
use crate::partition::replica::confirmation::LastStop;
use crate::replicas::checkpoint::CheckpointOutcome;
use crate::replicas::state::ReplicaEvent;
use crate::replicas::table::HostedPartition;
use crate::replicas::topic_configs::TopicConfigs;
use crate::replicas::{Change, Storage};

/// One partition to open.
#[derive(Clone)]
pub struct LogToOpen {
    pub topic: Arc<Topic>,
    pub index: i32,
    pub(super) located: LocatedLog,
    config: Arc<TopicConfig>,
    /// `None` if the replica is new, and so has acknowledged nothing.
    pub(super) last_stop: Option<LastStop>,
    /// Why the damaged log could not be set aside.
    pub(super) last_error: Option<String>,
}

impl LogToOpen {
    pub fn id(&self) -> TopicIdPartition {
        (self.topic.id, self.index)
    }

    pub(super) fn name(&self) -> TopicPartition {
        TopicPartition::new(&*self.topic.name, self.index)
    }
}

struct OpenedLog {
    log: Log,
    high_watermark: Offset,
    corrupt_segments: Vec<Offset>,
}

/// Partitions to open. Each is opened only once, because two logs on the same files would overwrite each
/// other.
pub(super) type LogsToOpen = BTreeMap<TopicIdPartition, LogToOpen>;

/// Logs that are opened or created, in about a millisecond, before other tasks run.
const OPENED_AT_ONCE: u32 = 8;

impl Storage {
    /// Tries again to open the logs that wait for their disk.
    pub async fn retry_opening(self: &Arc<Self>) {
        let image = self.image();
        let mut configs = TopicConfigs::new(self.settings(), &image);
        let current = |log: LogToOpen| {
            let topic =
                image.topic_by_id(log.topic.id).expect("a removed replica does not wait").clone();
            (log.id(), LogToOpen { config: configs.get(&topic.name), topic, ..log })
        };
        let openings = self.partitions.waiting().into_iter().map(current).collect();
        self.open_all(openings, &image).await;
    }

    pub(super) fn log_to_open(
        &self,
        topic: &Arc<Topic>,
        index: i32,
        partition: &topic::PartitionRegistration,
        config: Arc<TopicConfig>,
        located_logs: &mut LocatedLogs,
        logs: &mut [usize],
    ) -> Option<LogToOpen> {
        if !partition.replicas.contains(&self.node) {
            return None;
        }
        let name = TopicPartition::new(&*topic.name, index);
        // Nothing is published before the first image is applied.
        let is_old = self.metadata.published_end() == Offset(0)
            || self.partitions.is_unopened((topic.id, index));
        let last_stop = is_old.then_some(self.last_stop);
        let located = take_log(located_logs, &name, topic.id).unwrap_or_else(|| {
            // The log is new, or could not be opened before. In the second case its records are still where they
            // were, and it is recovered as after a crash.
            let unopened = self.partitions.directory_of_unopened((topic.id, index));
            let known =
                unopened.or_else(|| self.partitions.directory_of_undeleted((topic.id, index)));
            let directory = known.unwrap_or_else(|| self.directory_for(&name, partition, logs));
            LocatedLog { directory, clean_shutdown: false, found: false }
        });
        Some(LogToOpen {
            topic: topic.clone(),
            index,
            located,
            config,
            last_error: None,
            last_stop,
        })
    }

    /// The directory that had the log, or that the controller knows, or the one with the fewest logs. The last
    /// is an offline, cordoned or unhealthy one only if there is no other.
    fn directory_for(
        &self,
        name: &TopicPartition,
        partition: &topic::PartitionRegistration,
        logs: &mut [usize],
    ) -> Arc<LogDirectory> {
        let mine = partition.replicas.iter().position(|node| *node == self.node);
        let id = mine.and_then(|at| partition.directories.get(at));
        let named = self.directories.iter().position(|each| Some(&each.files.id()) == id);
        let fewest = || {
            let is_offline = |at: usize| self.directories[at].flusher.offline().is_some();
            let is_cordoned = |at: usize| self.directories[at].is_cordoned(&self.settings().config);
            let health = |at: usize| self.directories[at].condition().health();
            // A separate `metadata.log.dir` comes after the others.
            let is_for_metadata = |at: usize| at >= self.settings().config.data_dirs().len();
            (0..self.directories.len()).min_by_key(|&at| {
                (is_offline(at), is_for_metadata(at), is_cordoned(at), health(at), logs[at])
            })
        };
        // The controller learns late where a log is. If the log is gone, only the checkpoint of its directory
        // shows that records are missing: anywhere else it would begin empty, and still count as in sync.
        let had_records = |directory: &Arc<LogDirectory>| {
            directory.startup_offsets(name).is_some_and(|it| it.recovery_point > Offset(0))
        };
        let previous = self.directories.iter().position(had_records);
        // A log that a start has not found may be on the disk that it could not read. There must be no second one.
        let is_start = self.metadata.published_end() == Offset(0);
        let unread = |at: &usize| is_start && self.directories[*at].files.has_failed_at_start();
        let unread = named.filter(unread).or_else(|| (0..self.directories.len()).find(unread));
        let at =
            previous.or(unread).or(named).or_else(fewest).expect("a broker has a log directory");
        logs[at] += 1;
        self.directories[at].clone()
    }

    /// Opens logs in parallel, because recovery may read much.
    pub(super) async fn open_all(
        self: &Arc<Self>,
        openings: LogsToOpen,
        image: &Arc<MetadataImage>,
    ) {
        let crashed = self.crashed_directories(&openings);
        self.sync_directories(&crashed).await;
        let threads = self.settings().config.num_recovery_threads_per_data_dir.max(1) as usize;
        let workers = (threads * self.directories.len()).min(openings.len());
        let queued_max = self.env.fit(Bound::OpenedLogs, openings.len().max(1));
        let queue = Arc::new(Mutex::new(openings));
        let (sender, mut opened) = mpsc::channel(queued_max);
        for _ in 0..workers {
            let (storage, queue, sender) = (self.clone(), queue.clone(), sender.clone());
            let (image, crashed) = (image.clone(), crashed.clone());
            self.env.spawn("open-logs", async move {
                for count in 1_u32.. {
                    let next = queue.lock().expect("nobody panics over the queue").pop_first();
                    let Some((key, opening)) = next else { break };
                    let directory = &opening.located.directory;
                    let synced = crashed.iter().any(|crashed| Arc::ptr_eq(crashed, directory));
                    let outcome = storage.open(opening, &image, synced).await;
                    // The loop below receives this, unless the broker has stopped.
                    let _ = sender.send((key, outcome)).await;
                    // Thousands of logs may be created here, each with several system calls, so other tasks
                    // run in between.
                    if count.is_multiple_of(OPENED_AT_ONCE) {
                        storage.env.yield_now().await;
                    }
                }
            });
        }
        drop(sender);
        let mut open = Vec::new();
        // The channel closes when the last worker is done.
        while let Some((key, outcome)) = opened.recv().await {
            open.extend(outcome.map(|(hosted, name)| (key, hosted, name)));
        }
        self.sync_directories(&crashed).await;
        for directory in &self.directories {
            let is_here = |hosted: &HostedPartition| Arc::ptr_eq(&hosted.directory, directory);
            let marked = open
                .iter()
                .filter(|(_, hosted, name)| is_here(hosted) && directory.has_kafka_mark(name));
            let logs = Vec::from_iter(marked.map(|(_, hosted, _)| hosted.partition.clone()));
            if !logs.is_empty() {
                Box::pin(self.take_over_from_kafka(directory, &logs)).await;
            }
        }
        open.into_iter().for_each(|(key, hosted, name)| self.host(key, hosted, &name));
    }

    /// Replaces Kafka's checkpoint entries before the logs change, because the rules for Kafka's
    /// files would overlook what a power loss does to Ottla's. On a full disk the logs are served
    /// all the same, and keep their marks until a later checkpoint.
    async fn take_over_from_kafka(&self, directory: &LogDirectory, logs: &[Arc<Partition>]) {
        let name = |log: &Partition| TopicPartition::new(&*log.topic, log.index);
        for log in logs {
            directory.mark_kafka_end(&name(log), log.log_end());
        }

        self.checkpoint(directory, logs).await;
        let entries = |log: &Arc<Partition>| Some((name(log), log.offsets_to_checkpoint()?));
        directory.update_offsets(|| logs.iter().filter_map(entries).collect());
        self.rewrite_checkpoints(directory).await;
    }

    /// The directories with many logs that a crash left open. Without syncfs, a sync of the whole
    /// directory would also cover every old segment.
    fn crashed_directories(&self, openings: &LogsToOpen) -> Arc<[Arc<LogDirectory>]> {
        let has_many = |directory: &&Arc<LogDirectory>| {
            let is_inside = |log: &LocatedLog| Arc::ptr_eq(&log.directory, directory);
            let logs = openings.values().map(|opening| &opening.located);
            let crashed = logs.filter(|log| log.found && !log.clean_shutdown && is_inside(log));
            let together = self.env.bound(Bound::CrashedLogsSyncedTogether);
            crashed.take(together).count() == together
                && self.env.disk().has_syncfs(directory.files.path())
        };
        self.directories.iter().filter(has_many).cloned().collect()
    }

    async fn sync_directories(&self, directories: &[Arc<LogDirectory>]) {
        for directory in directories {
            let synced = self.env.disk().sync_all(directory.files.path()).await;
            let _ = directory.flusher.check_sync(synced);
        }
    }

    /// Adds an opened partition, whose log is durable, to those that are served.
    pub(super) fn host(
        self: &Arc<Self>,
        key: TopicIdPartition,
        hosted: HostedPartition,
        name: &TopicPartition,
    ) {
        let HostedPartition { partition, directory } = hosted;
        self.cuts.iter().for_each(|gate| partition.join_cuts(gate));
        self.partitions.apply(&directory, key, ReplicaEvent::Opened(partition.clone()));
        directory.claim(name);
        // An interrupted move leaves entries in another directory. They would later pass for a lost log.
        let others = self.directories.iter().filter(|other| !Arc::ptr_eq(other, &directory));
        for other in others.filter(|other| other.startup_offsets(name).is_some()) {
            other.remove_entries(name);
        }
        partition.on_hosted(self.partitions.changes_in(&directory), self.isr_changes.clone());
        if let Some(offline) = directory.flusher.offline() {
            // `watch_directory` may have run before this partition was inserted.
            partition.on_offline(offline);
        }
        self.report(Change::Role(&partition));
    }

    /// `synced_by_owner`: the directory is synced as a whole before and after.
    async fn open(
        self: &Arc<Self>,
        opening: LogToOpen,
        image: &MetadataImage,
        synced_by_owner: bool,
    ) -> Option<(HostedPartition, TopicPartition)> {
        let LogToOpen { ref topic, index, ref located, ref config, last_stop, .. } = opening;
        let key = (topic.id, index);
        let name = TopicPartition::new(&*topic.name, index);
        let directory = located.directory.clone();
        // The metadata does not wait for the checkpoints of a slow disk.
        let is_held_up = directory.condition().is_slow() && directory.has_stale_entries(&name);
        if is_held_up || directory.condition().is_blocked() || self.deletions.has(&directory, &name)
        {
            self.partitions.apply(&directory, key, ReplicaEvent::Postponed(Box::new(opening)));
            return None;
        }
        let event = match self.open_log(topic, &name, located, config, synced_by_owner).await {
            Ok(OpenedLog { log, high_watermark, corrupt_segments }) => {
                let partition = Partition::new(
                    &self.env,
                    (topic.name.clone(), topic.id, index),
                    self.node,
                    log,
                    high_watermark,
                    config.clone(),
                    located.directory.flusher.clone(),
                );
                partition.set_mirrored(image.mirror_source(&topic.name).is_some());
                corrupt_segments.into_iter().for_each(|base| partition.report_corruption(base));
                let registration = topic.partition(index).expect("it is being opened");
                let expiration_ms = i64::from(self.settings().config.producer_id_expiration_ms);
                partition.on_configured(config.clone(), expiration_ms);
                if let Some(last_stop) = last_stop {
                    partition.on_restarted(last_stop);
                }
                partition.on_registration(registration, |id| image.active_epoch(id));
                return Some((HostedPartition { partition, directory }, name));
            }
            Err(OpenError::Io { error, .. }) if is_out_of_resources(&error) => {
                located.directory.flusher.on_error(&WriteError::of_write(error), None);
                ReplicaEvent::Postponed(Box::new(opening))
            }
            Err(open_error) => {
                error!(name: cause::FAILED_CALL, topic = %topic.name, index, error = %open_error,
                    "partition not served");
                if let OpenError::Io { error, .. } = &open_error {
                    // A failed sync must not be repeated: it could succeed without writing the pages.
                    let error = io::Error::new(error.kind(), open_error.to_string());
                    located.directory.flusher.on_error(&WriteError::Failed(error), None);
                }
                self.env.probe(|| probe::Event::LogNotOpened {
                    topic: topic.id,
                    partition: index,
                    is_damaged: open_error.is_damaged(),
                    why: open_error.to_string(),
                });
                match open_error {
                    OpenError::Damaged { .. } => ReplicaEvent::DamageFound(Box::new(opening)),
                    _ => ReplicaEvent::OpenFailed,
                }
            }
        };
        self.partitions.apply(&directory, key, event);
        None
    }

    async fn open_log(
        &self,
        topic: &Topic,
        name: &TopicPartition,
        located: &LocatedLog,
        config: &TopicConfig,
        synced_by_owner: bool,
    ) -> Result<OpenedLog, OpenError> {
        let directory = &located.directory;
        let path = directory.files.log_path(name);
        if let Some(offline) = directory.flusher.offline() {
            return Err(OpenError::Io { dir: path, error: io::Error::other(offline.to_string()) });
        }
        let reserve = directory.flusher.reserve();
        if !reserve.is_intact() && !self.env.disk().exists(&path).unwrap_or(true) {
            // The remaining space is reserved for operations that free space.
            let error = io::ErrorKind::StorageFull.into();
            return Err(OpenError::Io { dir: path, error });
        }
        self.remove_stale_entries(directory, name, &path).await?;
        let mut checkpointed = directory.startup_offsets(name).unwrap_or_default();
        let mut known = CheckpointState {
            clean_shutdown: located.clean_shutdown,
            synced_by_owner,
            synced_end: located.synced_end(name),
            is_from_kafka: located.is_from_kafka(name),
            ..checkpointed.state()
        };
        let expiration_ms = i64::from(self.settings().config.producer_id_expiration_ms);
        let config = Arc::new(log_config(config, expiration_ms, self.env.random_u64()));
        let first_offset = Offset(self.env.first_value(Counter::Offset(&topic.name)));
        let mut retried = false;
        let (RecoveredLog { log, corrupt_segments, .. }, now_ms) = loop {
            let (env, now_ms) = (self.env.clone(), self.env.clock().wall_ms());
            known.log_start = known.log_start.max(first_offset);
            match Log::open(env, &path, topic.id, config.clone(), known, now_ms).await {
                Err(why @ (OpenError::TopicIdMismatch { .. } | OpenError::Deleted { .. }))
                    if !retried =>
                {
                    // The deletion of an earlier log of this name was interrupted.
                    warn!(%why, "orphaned log renamed");
                    directory.remove_entries(name);
                    self.remove_stale_entries(directory, name, &path).await?;
                    let renamed = self.rename_to_stray(directory, name);
                    renamed.map_err(|error| OpenError::Io { dir: path.clone(), error })?;
                    known = CheckpointState {
                        synced_by_owner,
                        is_from_kafka: known.is_from_kafka,
                        ..CheckpointState::default()
                    };
                    checkpointed = Default::default();
                    retried = true;
                }
                opened => {
                    let recovered = opened?;
                    let log = &recovered.log;
                    let epoch = topic.partition(name.partition).map(|it| it.leader_epoch);
                    let follows = epoch.map_or(Ok(()), |epoch| log.epochs().check_follows(epoch));
                    follows
                        .map_err(|older| OpenError::StaleMetadata { dir: path.clone(), older })?;
                    break (recovered, now_ms);
                }
            }
        };
        report_missing_end(name, &path, log.end(), known);
        self.report_opened((topic.id, name.partition), &log, path, Some(now_ms));
        Ok(OpenedLog { log, high_watermark: checkpointed.high_watermark, corrupt_segments })
    }

    /// This log is used for the partition from now on. `expired_at_ms` is set if idle producers were removed just
    /// now.
    pub(super) fn report_opened(
        &self,
        (topic, partition): TopicIdPartition,
        log: &Log,
        dir: PathBuf,
        expired_at_ms: Option<i64>,
    ) {
        self.env.probe(|| probe::Event::LogOpened {
            topic,
            partition,
            dir,
            start: log.start(),
            end: log.end(),
            epochs: log.probe_epochs(),
            producers: log.probe_producers(expired_at_ms),
        });
    }

    /// Removes checkpoint entries of an earlier log with this name, before a new log takes the name.
    pub(super) async fn remove_stale_entries(
        &self,
        directory: &LogDirectory,
        name: &TopicPartition,
        path: &Path,
    ) -> Result<(), OpenError> {
        if !directory.has_stale_entries(name) {
            return Ok(());
        }
        let error = match self.rewrite_checkpoints(directory).await {
            CheckpointOutcome::Written => return Ok(()),
            CheckpointOutcome::DiskFull => io::ErrorKind::StorageFull.into(),
            CheckpointOutcome::Offline => io::Error::other("the log directory went offline"),
        };
        Err(OpenError::Io { dir: path.to_owned(), error })
    }

    pub fn warn_of_unopened(&self, warning: &mut RetryWarning) {
        let (damaged, waiting) = (self.partitions.damaged(), self.partitions.waiting());
        let Some(log) = damaged.first().or(waiting.first()) else {
            warning.on_success();
            return;
        };
        if let Some(time) = warning.on_failure(self.env.clock().now()) {
            let waits_for = match damaged.is_empty() {
                false => "an intact replica on another broker to replace the damaged one",
                true => "disk space, file descriptors, or a slow disk",
            };
            warn!(topic = %log.topic.name, index = log.index, partitions = damaged.len() + waiting.len(), waits_for,
                error = log.last_error.as_deref(), seconds = time.as_secs(), "partitions are not served");
        }
    }
}

fn report_missing_end(name: &TopicPartition, path: &Path, end: Offset, state: CheckpointState) {
    if !state.has_synced_beyond(end) {
        return;
    }

    let CheckpointState { synced_end, is_from_kafka, .. } = state;
    if is_from_kafka {
        warn!(log = %name, dir = %path.display(), %end, %synced_end,
            "a log ends before Kafka's recovery point. Unless Kafka was killed while it truncated \
            this replica, records are missing: check the disk");
    } else {
        error!(log = %name, dir = %path.display(), %end, %synced_end,
            "committed records at the end of a log are missing or corrupt: check the disk. \
            They are lost unless another replica has them");
    }
}
