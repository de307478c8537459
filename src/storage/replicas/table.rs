//! The table of the replicas on this node. Only `state` changes an entry.

use std::collections::BTreeSet;
use std::sync::{Arc, RwLock, RwLockReadGuard, RwLockWriteGuard};

use ottla_base::types::partition_map::PartitionMap;
use ottla_base::types::{DirectoryId, TopicId, TopicIdPartition};
use tokio::sync::Notify;

use crate::directory::LogDirectory;
use crate::directory::health::Health;
use crate::partition::Partition;
use crate::partition::changes::ChangedPartitions;
use crate::replicas::open::LogToOpen;
use crate::replicas::relocate::LogMove;
use crate::replicas::state::{ReplicaEvent, ReplicaState, UndeletedLog};

type State = ReplicaState<Arc<Partition>, Box<LogToOpen>, Arc<LogMove>>;
type Event = ReplicaEvent<Arc<Partition>, Box<LogToOpen>, Arc<LogMove>>;

pub struct Replicas {
    directories: RwLock<Vec<DirectoryReplicas>>,
    /// A replica has got another state than `Open`.
    unsettled: Notify,
}

struct DirectoryReplicas {
    directory: Arc<LogDirectory>,
    states: PartitionMap<TopicIdPartition, State>,
    /// An index of the few that are not `Open`.
    unsettled: BTreeSet<TopicIdPartition>,
    changes: Arc<ChangedPartitions>,
}

/// An open partition, and where its files are.
pub struct HostedPartition {
    pub partition: Arc<Partition>,
    pub directory: Arc<LogDirectory>,
}

impl Clone for HostedPartition {
    fn clone(&self) -> HostedPartition {
        HostedPartition { partition: self.partition.clone(), directory: self.directory.clone() }
    }
}

impl DirectoryReplicas {
    fn hosted(&self, state: &State) -> Option<HostedPartition> {
        Some(HostedPartition {
            partition: state.partition()?.clone(),
            directory: self.directory.clone(),
        })
    }

    fn unsettled(&self) -> impl Iterator<Item = (TopicIdPartition, &State)> {
        self.unsettled
            .iter()
            .map(|id| (*id, self.states.get(id).expect("the index follows the states")))
    }

    fn apply(&mut self, id: TopicIdPartition, event: Event) {
        let state = self.states.get(&id).cloned();
        let next = ReplicaState::next(state, event);
        match next {
            None | Some(ReplicaState::Open(_)) => self.unsettled.remove(&id),
            Some(_) => self.unsettled.insert(id),
        };
        match next {
            Some(state) => self.states.insert(&id, state),
            None => self.states.remove(&id),
        };
    }
}

/// Changes.
impl Replicas {
    pub fn new(directories: &[Arc<LogDirectory>]) -> Replicas {
        let empty = |directory| DirectoryReplicas {
            directory,
            states: PartitionMap::new(),
            unsettled: BTreeSet::new(),
            changes: Arc::default(),
        };
        let directories = RwLock::new(directories.iter().cloned().map(empty).collect());
        Replicas { directories, unsettled: Notify::new() }
    }

    pub(super) fn apply(&self, directory: &LogDirectory, id: TopicIdPartition, event: Event) {
        let mut all = self.write();
        let at = position(&all, directory);
        all[at].apply(id, event);
        let assigned = all.iter().filter(|it| it.states.get(&id).is_some_and(State::is_assigned));
        assert!(assigned.count() <= 1, "a replica belongs in one directory");
        if all[at].unsettled.contains(&id) {
            self.unsettled.notify_waiters();
        }
    }

    /// For a caller that does not hold `applying_metadata`: decides and applies in one step, if `partition` is
    /// still open.
    pub(super) fn change_move(
        &self,
        partition: &Arc<Partition>,
        decide: impl FnOnce(&Arc<LogDirectory>, Option<&Arc<LogMove>>) -> Option<Event>,
    ) {
        let (id, mut all) = ((partition.topic_id, partition.index), self.write());
        let is_it = |state: &State| state.partition().is_some_and(|it| Arc::ptr_eq(it, partition));
        let Some(here) = all.iter_mut().find(|it| it.states.get(&id).is_some_and(is_it)) else {
            return;
        };
        if let Some(event) = decide(&here.directory, here.states.get(&id).and_then(move_of)) {
            here.apply(id, event);
            self.unsettled.notify_waiters();
        }
    }

    /// Waits until `find` finds something among the replicas that are not `Open`.
    pub(super) async fn wait_for<T>(&self, find: impl Fn() -> Option<T>) -> T {
        loop {
            let changed = self.unsettled.notified();
            if let Some(found) = find() {
                return found;
            }
            changed.await;
        }
    }

    fn write(&self) -> RwLockWriteGuard<'_, Vec<DirectoryReplicas>> {
        self.directories.write().expect("nobody panics while holding the replicas")
    }
}

/// The open replicas.
impl Replicas {
    /// The partitions in `directory` that changed since the last checkpoint.
    pub fn changes_in(&self, directory: &LogDirectory) -> Arc<ChangedPartitions> {
        self.inside(directory, |it| it.changes.clone())
    }

    pub fn get(&self, id: TopicIdPartition) -> Option<Arc<Partition>> {
        self.read().iter().find_map(|it| it.states.get(&id)?.partition().cloned())
    }

    pub fn hosted(&self, id: TopicIdPartition) -> Option<HostedPartition> {
        self.read().iter().find_map(|it| it.hosted(it.states.get(&id)?))
    }

    pub fn directory_of(&self, id: TopicIdPartition) -> Option<Arc<LogDirectory>> {
        self.directory_where(id, |state| state.partition().is_some())
    }

    pub fn all(&self) -> Vec<HostedPartition> {
        self.read()
            .iter()
            .flat_map(|it| it.states.values().filter_map(|state| it.hosted(state)))
            .collect()
    }

    pub fn of_topic(&self, topic_id: TopicId) -> Vec<Arc<Partition>> {
        let all = self.read();
        let states = all.iter().flat_map(|it| it.states.of_topic(&topic_id));
        states.filter_map(State::partition).cloned().collect()
    }

    /// In the order of topic ids.
    pub fn in_directory(&self, directory: &LogDirectory) -> Vec<Arc<Partition>> {
        self.inside(directory, |it| {
            it.states.values().filter_map(State::partition).cloned().collect()
        })
    }

    pub fn count_in(&self, directory: &LogDirectory) -> usize {
        self.inside(directory, |it| it.states.len() - closed_count(it))
    }

    pub(super) fn move_of(&self, id: TopicIdPartition) -> Option<Arc<LogMove>> {
        self.read().iter().find_map(|it| move_of(it.states.get(&id)?).cloned())
    }

    pub(super) fn all_moves(&self) -> Vec<Arc<LogMove>> {
        self.unsettled(|state| move_of(state).cloned())
    }

    /// Where the replicas are that are open, or could not be opened because of their directory.
    pub fn directories(&self) -> Vec<(TopicIdPartition, DirectoryId)> {
        let mut found = Vec::new();
        for DirectoryReplicas { directory, states, .. } in self.read().iter() {
            let is_unusable = directory.flusher.offline().is_some()
                || directory.condition().health() != Health::Healthy;
            let is_reported = |state: &State| match state {
                ReplicaState::Waiting(_) | ReplicaState::Failed => {
                    is_unusable && directory.files.has_known_id()
                }
                state => state.partition().is_some(),
            };
            let reported = states.iter().filter(|(.., state)| is_reported(state));
            found.extend(reported.map(|(topic, index, _)| ((*topic, index), directory.files.id())));
        }
        found
    }
}

/// The others.
impl Replicas {
    pub fn is_unopened(&self, id: TopicIdPartition) -> bool {
        self.directory_of_unopened(id).is_some()
    }

    /// Whether it waits for its disk, or for other replicas.
    pub(super) fn is_waiting(&self, id: TopicIdPartition) -> bool {
        self.directory_where(id, |it| {
            matches!(it, ReplicaState::Waiting(_) | ReplicaState::Damaged(_))
        })
        .is_some()
    }

    pub fn directory_of_unopened(&self, id: TopicIdPartition) -> Option<Arc<LogDirectory>> {
        self.directory_where(id, State::is_unopened)
    }

    /// Where a replica that comes back to this broker must be opened. A second log of it, in another
    /// directory, would prevent the next start.
    pub(super) fn directory_of_undeleted(&self, id: TopicIdPartition) -> Option<Arc<LogDirectory>> {
        self.directory_where(id, |state| !state.is_assigned())
    }

    /// How many logs in `directory` could not be opened, or not be deleted.
    pub fn unclosed_in(&self, directory: &LogDirectory) -> usize {
        self.inside(directory, closed_count)
    }

    pub fn unopened_count(&self) -> usize {
        self.unsettled(|state| state.is_unopened().then_some(())).len()
    }

    pub(super) fn waiting(&self) -> Vec<LogToOpen> {
        self.unsettled(|state| match state {
            ReplicaState::Waiting(log) => Some(LogToOpen::clone(log)),
            _ => None,
        })
    }

    /// Logs that lack synced records.
    pub fn damaged(&self) -> Vec<LogToOpen> {
        self.unsettled(|state| match state {
            ReplicaState::Damaged(log) => Some(LogToOpen::clone(log)),
            _ => None,
        })
    }

    pub(super) fn undeleted_in(&self, directory: &LogDirectory) -> Vec<(TopicId, UndeletedLog)> {
        let undeleted = |(id, state): (TopicIdPartition, &State)| match state {
            ReplicaState::Undeleted(log) => Some((id.0, UndeletedLog::clone(log))),
            _ => None,
        };
        self.inside(directory, |it| it.unsettled().filter_map(undeleted).collect())
    }

    /// Returns when a log waits to be opened or deleted.
    pub async fn wait_for_retries(&self) {
        let is_retried = |state: &State| {
            matches!(
                state,
                ReplicaState::Waiting(_) | ReplicaState::Damaged(_) | ReplicaState::Undeleted(_)
            )
            .then_some(())
        };
        self.wait_for(|| self.unsettled(is_retried).pop()).await;
    }

    fn unsettled<T>(&self, pick: impl Fn(&State) -> Option<T>) -> Vec<T> {
        self.read()
            .iter()
            .flat_map(|it| it.unsettled())
            .filter_map(|(_, state)| pick(state))
            .collect()
    }

    fn directory_where(
        &self,
        id: TopicIdPartition,
        fits: impl Fn(&State) -> bool,
    ) -> Option<Arc<LogDirectory>> {
        self.read()
            .iter()
            .find(|it| it.states.get(&id).is_some_and(&fits))
            .map(|it| it.directory.clone())
    }

    fn inside<T>(&self, directory: &LogDirectory, look: impl FnOnce(&DirectoryReplicas) -> T) -> T {
        let all = self.read();
        look(&all[position(&all, directory)])
    }

    fn read(&self) -> RwLockReadGuard<'_, Vec<DirectoryReplicas>> {
        self.directories.read().expect("nobody panics while holding the replicas")
    }
}

fn position(all: &[DirectoryReplicas], directory: &LogDirectory) -> usize {
    all.iter()
        .position(|it| std::ptr::eq(&*it.directory, directory))
        .expect("the directory is one of the broker's")
}

fn closed_count(replicas: &DirectoryReplicas) -> usize {
    replicas.unsettled().filter(|(_, state)| state.partition().is_none()).count()
}

fn move_of(state: &State) -> Option<&Arc<LogMove>> {
    match state {
        ReplicaState::Moving(_, moving) => Some(moving),
        _ => None,
    }
}
