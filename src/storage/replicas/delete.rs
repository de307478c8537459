//! Deletes the logs of replicas that have left this node.
//!
//! | Durable step | A start after it finds |
//! |---|---|
//! | 0. Only on a full disk: the log is marked, and loses some files | a marked log, which it never opens |
//! | 1. The checkpoints lose the entries of the log | a stray log, which it quarantines |
//! | 2. The log is renamed to `-delete` | a deleted log, which it removes |
//! | 3. Its files are removed | nothing |

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use ottla_base::cause;
use ottla_base::env::clock::Clock;
use ottla_base::env::disk::Disk;
use ottla_base::env::{Env, probe};
use ottla_base::limits::bound::Bound;
use ottla_base::types::{DirectoryId, TopicId, TopicIdPartition};
use ottla_metadata::image::MetadataImage;
use ottla_metadata::topic::Topic;
use tracing::{error, warn};

use crate::directory::LogDirectory;
use crate::directory::disk_errors::DISK_FULL_RETRY_INTERVAL;
use crate::directory::flusher::Flushable;
use crate::directory::name::{LogState, TopicPartition};
use crate::directory::removal_delay::RemovalDelay;
use crate::log::deleted_files::free_space_of_log;
use crate::log::write_error::WriteError;
use crate::partition::{Partition, Unavailable};
use crate::replicas::checkpoint::CheckpointOutcome;
use crate::replicas::state::{ReplicaEvent, UndeletedLog};
use crate::replicas::table::HostedPartition;
use crate::replicas::{Change, Storage};

/// This is room for the checkpoints of a directory with very many logs, and for its reserve.
const FREED_BYTES_PER_ATTEMPT: u64 = 64 << 20;

/// A log that is not served any more, and has to lose its name.
struct Removal {
    topic_id: TopicId,
    name: TopicPartition,
    rename_to: LogState,
    /// Set if it was open: tasks may still use its files.
    partition: Option<Arc<Partition>>,
    /// Set if a blocked write has kept the partition from being closed.
    pending_close: Option<Unavailable>,
}

/// How many deletions are under way for each name. No log may take such a name, not even one of another topic.
#[derive(Default)]
pub(super) struct Deletions(Mutex<BTreeMap<(DirectoryId, TopicPartition), u32>>);

impl Deletions {
    pub fn has(&self, directory: &LogDirectory, name: &TopicPartition) -> bool {
        let names = self.lock();
        !names.is_empty() && names.contains_key(&(directory.files.id(), name.clone()))
    }

    fn count(&self, directory: &LogDirectory, logs: &[Removal], change: i32) {
        let mut names = self.lock();
        for log in logs {
            let count = names.entry((directory.files.id(), log.name.clone())).or_default();
            *count = count.checked_add_signed(change).expect("a deletion ends once");
        }
        names.retain(|_, count| *count > 0);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<(DirectoryId, TopicPartition), u32>> {
        self.0.lock().expect("nothing panics while it holds the names")
    }
}

impl Storage {
    /// Deletes the partitions of all topics together, so that the checkpoints and directories are written
    /// only once.
    pub(super) async fn delete_topics(self: &Arc<Self>, topics: &[Arc<Topic>]) {
        if topics.is_empty() {
            return;
        }
        let mut ids = Vec::new();
        for topic in topics {
            for (&index, _) in topic.partitions.iter() {
                let (id, name) = ((topic.id, index), TopicPartition::new(&*topic.name, index));
                self.directories.iter().for_each(|directory| directory.remove_entries(&name));
                if let Some(directory) = self.partitions.directory_of_unopened(id)
                    && !self.partitions.is_waiting(id)
                {
                    // Nothing is known of its files, so they are kept.
                    self.partitions.apply(&directory, id, ReplicaEvent::Removed);
                    self.on_undeleted(&directory, topic.id, name, LogState::Stray);
                }
                ids.push(id);
            }
        }
        self.delete_partitions(ids, &Unavailable::Deleted).await;
    }

    /// Deletes the files of partitions that have left this node before they could be opened.
    pub(super) async fn delete_unopened(self: &Arc<Self>, image: &MetadataImage) {
        let mut removed = [self.partitions.waiting(), self.partitions.damaged()].concat();
        removed.retain(|log| {
            image
                .partition(log.topic.id, log.index)
                .is_none_or(|it| !it.replicas.contains(&self.node))
        });
        for log in &removed {
            self.partitions.apply(&log.located.directory, log.id(), ReplicaEvent::Removed);
            log.located.directory.remove_entries(&log.name());
            self.env
                .probe(|| probe::Event::LogDeleted { topic: log.topic.id, partition: log.index });
        }
        for directory in &self.directories {
            let mut logs = Vec::new();
            for log in removed.iter().filter(|it| Arc::ptr_eq(&it.located.directory, directory)) {
                let (topic_id, name) = (log.topic.id, log.name());
                match self.env.disk().exists(&directory.files.log_path(&name)) {
                    Ok(false) => self.partitions.apply(directory, log.id(), ReplicaEvent::Deleted),
                    _ => logs.push(Removal {
                        topic_id,
                        name,
                        rename_to: LogState::Deleted,
                        partition: None,
                        pending_close: None,
                    }),
                }
            }
            if !logs.is_empty() {
                self.delete_logs(directory, logs).await;
            }
        }
    }

    /// Deletes open partitions whose topic was deleted, or that moved to other brokers.
    pub(super) async fn delete_partitions(
        self: &Arc<Self>,
        ids: Vec<TopicIdPartition>,
        why: &Unavailable,
    ) {
        let mut removed: BTreeMap<DirectoryId, Vec<Removal>> = BTreeMap::new();
        for id in ids {
            let Some(HostedPartition { partition, directory }) = self.partitions.hosted(id) else {
                continue;
            };
            self.partitions.apply(&directory, id, ReplicaEvent::Removed);
            let is_responsive = partition.is_responsive().await;
            if is_responsive {
                self.close_removed(&directory, &partition, why);
            }
            let name = TopicPartition::new(&*partition.topic, partition.index);
            let log = Removal {
                topic_id: id.0,
                name,
                rename_to: LogState::Deleted,
                partition: Some(partition),
                pending_close: (!is_responsive).then(|| why.clone()),
            };
            removed.entry(directory.files.id()).or_default().push(log);
        }
        // Other directories may have entries of the same names.
        for directory in &self.directories {
            let logs = removed.remove(&directory.files.id()).unwrap_or_default();
            if !logs.is_empty() || !directory.condition().is_slow() {
                self.delete_logs(directory, logs).await;
            }
        }
    }

    fn close_removed(
        &self,
        directory: &LogDirectory,
        partition: &Arc<Partition>,
        why: &Unavailable,
    ) {
        partition.on_deleted(why.clone());
        self.report(Change::Role(partition));
        directory.remove_entries(&TopicPartition::new(&*partition.topic, partition.index));
    }

    /// Retries the deletions that have failed. The caller holds `lock_replicas`.
    pub async fn retry_deletions(self: &Arc<Self>) {
        let (image, now) = (self.image(), self.env.clock().now());
        for directory in self.directories.iter().filter(|it| it.flusher.offline().is_none()) {
            let mut logs = Vec::new();
            for (topic_id, UndeletedLog { name, rename_to, failed_at }) in
                self.partitions.undeleted_in(directory)
            {
                let id = (topic_id, name.partition);
                if self.is_name_in_use(directory, &name, &image) {
                    // Opening the later log has set this one aside, or will.
                    self.partitions.apply(directory, id, ReplicaEvent::Deleted);
                } else if now.since(failed_at) >= self.env.duration(Bound::DeletionRetry) {
                    self.partitions.apply(directory, id, ReplicaEvent::Removed);
                    directory.remove_entries(&name);
                    logs.push(Removal {
                        topic_id,
                        name,
                        rename_to,
                        partition: None,
                        pending_close: None,
                    });
                }
            }
            if !logs.is_empty() {
                self.delete_logs(directory, logs).await;
            }
        }
    }

    /// Whether a replica of this name belongs in `directory`.
    pub(super) fn is_name_in_use(
        &self,
        directory: &Arc<LogDirectory>,
        name: &TopicPartition,
        image: &MetadataImage,
    ) -> bool {
        let Some(topic) = image.topic(&name.topic) else { return false };
        let id = (topic.id, name.partition);
        let used =
            self.partitions.directory_of(id).or_else(|| self.partitions.directory_of_unopened(id));
        used.is_some_and(|used| Arc::ptr_eq(&used, directory))
    }

    /// To be called when a log that is not needed keeps its name.
    pub(super) fn on_undeleted(
        &self,
        directory: &LogDirectory,
        topic_id: TopicId,
        name: TopicPartition,
        rename_to: LogState,
    ) {
        let (id, failed_at) = ((topic_id, name.partition), self.env.clock().now());
        let log = Box::new(UndeletedLog { name, rename_to, failed_at });
        self.partitions.apply(directory, id, ReplicaEvent::DeletionFailed(log));
    }

    async fn delete_logs(self: &Arc<Self>, directory: &Arc<LogDirectory>, logs: Vec<Removal>) {
        self.deletions.count(directory, &logs, 1);
        let mut deleting = Box::pin(self.clone().run_deletion(directory.clone(), logs));
        if !directory.condition().is_blocked() {
            let waiting = directory.condition().unless_slow(&mut deleting);
            let wait_max = self.env.duration(Bound::DeletionWait);
            if let Ok(Some(())) = self.env.clock().timeout(wait_max, waiting).await {
                return;
            }
        }
        // The metadata does not wait for a slow disk. A stop does.
        let Ok(working) = directory.work.clone().try_read_owned() else { return deleting.await };
        self.env.spawn("delete-logs", async move {
            deleting.await;
            drop(working);
        });
    }

    async fn run_deletion(self: Arc<Self>, directory: Arc<LogDirectory>, logs: Vec<Removal>) {
        for log in &logs {
            if let (Some(partition), Some(why)) = (&log.partition, &log.pending_close) {
                self.close_removed(&directory, partition, why);
            }
        }

        // One by one, each log would wait for two fsyncs. An error shows again in the next step.
        let open = logs.iter().filter_map(|log| log.partition.clone());
        let open: Vec<Arc<dyn Flushable>> = open.map(|partition| partition as _).collect();
        _ = directory.flusher.leave_journal(&open).await;

        let is_done =
            self.forget_logs(&directory, &logs).await && rename_logs(&directory, &logs).await;
        for Removal { topic_id, name, rename_to, .. } in &logs {
            match is_done {
                true => self.partitions.apply(
                    &directory,
                    (*topic_id, name.partition),
                    ReplicaEvent::Deleted,
                ),
                false => self.on_undeleted(&directory, *topic_id, name.clone(), *rename_to),
            }
        }
        self.deletions.count(&directory, &logs, -1);
    }

    /// Steps 0 and 1. The logs keep their names meanwhile, so that a later start knows whose entries these are.
    async fn forget_logs(&self, directory: &LogDirectory, logs: &[Removal]) -> bool {
        // A log that has moved must keep its mark as long as its name.
        let may_empty = |log: &&Removal| {
            log.rename_to == LogState::Deleted
                && (log.partition.is_some()
                    || directory.files.is_marked_moved(&log.name).is_ok_and(|it| !it))
        };
        let deleted: Vec<_> = logs.iter().filter(may_empty).collect();
        let mut done = self.rewrite_checkpoints(directory).await;
        while done == CheckpointOutcome::DiskFull && !deleted.is_empty() && !self.is_stopping() {
            self.free_some_space(directory, &deleted).await;
            self.env.clock().sleep(DISK_FULL_RETRY_INTERVAL).await;
            done = self.rewrite_checkpoints(directory).await;
        }
        done == CheckpointOutcome::Written
    }

    /// Step 0 for one attempt. The rest of the files go after the logs have lost their names, so
    /// that a new topic of such a name does not wait for them.
    async fn free_some_space(&self, directory: &LogDirectory, logs: &[&Removal]) {
        let mut wanted_bytes = FREED_BYTES_PER_ATTEMPT;

        for Removal { name, partition, .. } in logs {
            if let Some(partition) = partition {
                partition.wait_until_unused().await;
            }

            match free_space_of_log(&self.env, &directory.files.log_path(name), wanted_bytes).await
            {
                Ok(freed_bytes) if freed_bytes >= wanted_bytes => return,
                Ok(freed_bytes) => wanted_bytes -= freed_bytes,
                // An earlier attempt has renamed it.
                Err(WriteError::Failed(error)) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => _ = directory.flusher.on_error(&error, None),
            }
        }
    }
}

/// Steps 2 and 3. Returns false if some of the logs may still have their names after a restart.
async fn rename_logs(directory: &LogDirectory, logs: &[Removal]) -> bool {
    let (mut deleted, mut is_complete) = (Vec::with_capacity(logs.len()), true);
    for Removal { name, rename_to, partition, .. } in logs {
        if let Some(partition) = partition {
            partition.wait_until_unused().await;
        }
        let delay = partition.as_deref().map_or(RemovalDelay::NONE, Partition::file_delete_delay);
        match directory.files.rename_log(name, *rename_to) {
            Ok(path) if *rename_to == LogState::Deleted => deleted.push((path, delay)),
            Ok(path) => warn!(log = %name, renamed = %path.display(), "stray log renamed"),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                error!(name: cause::FAILED_OR_REFUSED_CALL, log = %name, %error, "cannot delete a log");
                is_complete = false;
            }
        }
    }
    if !logs.is_empty()
        && let Err(error) = directory.sync_names().await
    {
        let path = directory.files.path().display();
        error!(name: cause::FAILED_OR_REFUSED_CALL, directory = %path, %error,
            "cannot make the deletion of logs durable");
        return false;
    }
    for (path, delay) in deleted {
        directory.files.remove_log_later(path, delay);
    }
    is_complete
}
