//! The replicas on this node's disks, from their creation to their removal: Kafka's LogManager.
//!
//! Each operation has a file, headed by its durable steps. This layer knows neither the network nor the
//! controller: it reports each [`Change`] to its owner.
//!
//! The order of locks is `applying_metadata`, a directory's `work`, and then a partition's `directory_in_use` and
//! `segment_changes`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use arc_swap::ArcSwap;
use ottla_base::env::erased::{DynEnv, DynTask};
use ottla_base::types::NodeId;
use ottla_config::settings::Settings;
use ottla_metadata::handle::MetadataHandle;
use ottla_metadata::image::MetadataImage;
use ottla_metadata::topic::Topic;

use self::delete::Deletions;
use self::ended_epochs::EndedEpochs;
use self::quarantine::StrayLog;
use self::table::Replicas;
use self::throttle::ReplicationThrottle;
use crate::directory::LogDirectory;
use crate::directory::name::TopicPartition;
use crate::directory::startup::LogDirectories;
use crate::partition::Partition;
use crate::partition::cut::CutGate;
use crate::partition::isr_changes::IsrChanges;
use crate::partition::replica::confirmation::LastStop;

mod apply;
mod checkpoint;
mod clean;
mod delete;
mod ended_epochs;
mod health;
pub mod maintenance;
pub mod open;
pub mod quarantine;
pub mod relocate;
mod repair;
mod shutdown;
mod state;
pub mod table;
#[cfg(test)]
mod tests;
pub mod throttle;
pub mod topic_configs;
mod truncate;
mod truncated_records;

/// Why this broker does not serve a partition of an existing topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotHosted {
    #[error("the topic has no such partition")]
    UnknownPartition,
    #[error("its log could not be opened, or its disk does not respond")]
    Unopened,
    /// The next metadata image does not have the partition.
    #[error("it is being deleted")]
    Deleting,
    #[error("other brokers hold it")]
    Elsewhere,
}

/// What the owner of the storage has to act on.
pub enum Change<'a> {
    /// The replica was opened or closed, went offline, or has another leader.
    Role(&'a Arc<Partition>),
    /// Retention has deleted records.
    LogStart(&'a Partition),
    /// A move has ended, and the replica was not served for a moment. It may be another `Partition` now.
    Moved(&'a TopicPartition),
    /// A directory has become suspect, impaired, healthy or offline.
    Health,
    /// Writes to an impaired directory hang, and with them the threads of some requests.
    Blocked,
}

pub type OnChange = Box<dyn Fn(Change<'_>) + Send + Sync>;

pub struct Storage {
    env: DynEnv,
    node: NodeId,
    last_stop: LastStop,
    metadata: MetadataHandle,
    settings: Arc<ArcSwap<Settings>>,
    on_change: OnChange,
    pub directories: Vec<Arc<LogDirectory>>,
    pub partitions: Replicas,
    pub ended_epochs: EndedEpochs,
    /// This broker reaches no other node, so any epoch may have ended.
    pub is_isolated: AtomicBool,
    pub isr_changes: Arc<IsrChanges>,
    /// Set with a backup.
    pub cuts: Option<Arc<CutGate>>,
    deletions: Deletions,
    /// The logs that this start has renamed to `-stray`. `None` once the start has taken them.
    new_strays: Mutex<Option<Vec<StrayLog>>>,
    /// Held by the directory whose logs are being cleaned.
    cleaner_turn: tokio::sync::Mutex<()>,
    /// One for each directory that is being cleaned.
    cleanings: Mutex<Vec<Arc<clean::History>>>,
    is_metadata_stalled: AtomicBool,
    /// A partition has missed a change of the metadata, because its disk was blocked.
    has_outdated: AtomicBool,
    copy_throttle: ReplicationThrottle,
    tasks: Mutex<Vec<DynTask>>,
    /// Held while partitions are opened, closed or replaced, and by a stop.
    applying_metadata: tokio::sync::Mutex<()>,
    /// Set when the broker stops. Tasks that wait for disk space give up then.
    stopping: AtomicBool,
}

impl Storage {
    /// No replica is open before `apply_metadata`.
    pub fn new(
        env: &DynEnv,
        disks: &LogDirectories,
        metadata: MetadataHandle,
        settings: Arc<ArcSwap<Settings>>,
        on_change: OnChange,
    ) -> Arc<Storage> {
        let node = NodeId(settings.load().config.node_id);
        let cuts = settings.load().config.backup_enable.then(|| Arc::new(CutGate::new()));
        Arc::new(Storage {
            cuts,
            cleanings: Mutex::default(),
            env: env.clone(),
            node,
            last_stop: disks.previous_epoch().map_or(LastStop::Crash, |_| LastStop::Clean),
            metadata,
            settings,
            on_change,
            directories: disks.directories.clone(),
            partitions: Replicas::new(&disks.directories),
            ended_epochs: EndedEpochs::default(),
            is_isolated: AtomicBool::new(false),
            isr_changes: Arc::default(),
            deletions: Deletions::default(),
            new_strays: Mutex::new(Some(Vec::new())),
            cleaner_turn: tokio::sync::Mutex::default(),
            is_metadata_stalled: AtomicBool::new(false),
            has_outdated: AtomicBool::new(false),
            copy_throttle: ReplicationThrottle::default(),
            tasks: Mutex::default(),
            applying_metadata: tokio::sync::Mutex::default(),
            stopping: AtomicBool::new(false),
        })
    }

    /// Whether another replica may lead by now, and this broker cannot find out.
    pub fn is_in_doubt(&self, topic: &Topic, index: i32) -> bool {
        self.is_isolated.load(Ordering::Relaxed)
            && topic.partition(index).is_some_and(|partition| partition.has_successor())
    }

    /// Finds the partition, if this broker serves it. `topic` is of the published image.
    pub fn partition(&self, topic: &Topic, index: i32) -> Result<Arc<Partition>, NotHosted> {
        let registered = topic.partition(index).ok_or(NotHosted::UnknownPartition)?;
        let id = (topic.id, index);
        if self.ended_epochs.contains(id, registered.leader_epoch) {
            return Err(NotHosted::Elsewhere);
        }
        match self.partitions.get(id) {
            // Each request would take a thread, only to wait for the lock.
            Some(partition) if partition.disk().is_blocked() => Err(NotHosted::Unopened),
            Some(partition) if partition.is_outdated() => Err(NotHosted::Unopened),
            Some(partition) => Ok(partition),
            None if self.partitions.is_unopened(id) => Err(NotHosted::Unopened),
            None if registered.replicas.contains(&self.node) => Err(NotHosted::Deleting),
            None => Err(NotHosted::Elsewhere),
        }
    }

    /// To be held while replicas are opened, configured or closed.
    pub async fn lock_replicas(&self) -> impl Send + '_ {
        self.applying_metadata.lock().await
    }

    /// Keeps a task that uses replicas, and so must end before they are closed.
    pub fn track_task(&self, task: DynTask) {
        self.tasks.lock().expect("nobody panics while holding the tasks").push(task);
    }

    pub fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    fn report(&self, change: Change<'_>) {
        (self.on_change)(change);
    }

    fn image(&self) -> Arc<MetadataImage> {
        self.metadata.image()
    }

    fn settings(&self) -> Arc<Settings> {
        self.settings.load_full()
    }
}
