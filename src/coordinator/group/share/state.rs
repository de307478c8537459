//! For which partitions a share group has state at the share coordinators, and the changes of that.
//!
//! A change has three steps: the group's log names it, the broker asks the share coordinators, and the log gets the
//! result. So the next coordinator knows of all state that may exist, and finishes a deletion. A group has one change
//! at a time, so that a deletion cannot overtake the initialization that follows it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{TopicId, TopicIdPartition};
use ottla_metadata::image::MetadataImage;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::wire::Text;

use crate::group::assigned::change::Change;
use crate::group::assigned::draft::Draft;
use crate::group::share::{Share, ShareGroup};
use crate::group::{GroupContext, GroupError, GroupTimer, Groups, size};
use crate::memory::Growth;
use crate::runtime::WriteError;

const RETRY_MS: u64 = 1000;
/// As a start offset: the leader of the partition decides, by `share.auto.offset.reset`.
const UNDECIDED: i64 = -1;
const PARTITION_BYTES: usize = 12;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StateTopics(pub(super) BTreeMap<TopicId, StateTopic>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct StateTopic {
    pub name: Text,
    /// These may have state.
    pub initializing: BTreeSet<i32>,
    pub initialized: BTreeSet<i32>,
    /// Then both sets are empty, and any partition may have state.
    pub is_deleting: bool,
}

/// None of it is in the log.
#[derive(Clone, Debug, Default)]
pub(super) struct StateProgress {
    is_changing: bool,
    waits_for_retry: bool,
    /// In this epoch of the group, nothing was left to do.
    complete_in: Option<i32>,
}

/// Work for the share coordinators. It must not begin before the records of its decision are committed, and must
/// come back to `Groups::on_state_changed`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StateChange {
    pub group_id: Text,
    pub state_epoch: i32,
    /// With their start offsets.
    pub initialize: BTreeMap<TopicIdPartition, i64>,
    /// Topics, with their numbers of partitions.
    pub delete: BTreeMap<TopicId, i32>,
    /// An operator has chosen the start offsets.
    is_reset: bool,
}

#[derive(Clone, Debug, Default)]
pub struct StateOutcome {
    pub errors: BTreeMap<TopicIdPartition, ErrorCode>,
    /// The highest state epoch that has fenced an initialization: an earlier group of this name has left state.
    pub fenced_by: Option<i32>,
}

impl StateOutcome {
    pub fn error_of(&self, topic: TopicId) -> Option<ErrorCode> {
        self.errors.range((topic, i32::MIN)..=(topic, i32::MAX)).next().map(|(_, code)| *code)
    }
}

impl StateTopics {
    pub(super) fn initialized(&self) -> impl Iterator<Item = TopicIdPartition> {
        self.0.iter().flat_map(|(&id, topic)| topic.initialized.iter().map(move |&i| (id, i)))
    }

    pub(super) fn is_initialized(&self, (id, index): &TopicIdPartition) -> bool {
        self.0.get(id).is_some_and(|topic| topic.initialized.contains(index))
    }

    pub(super) fn entry(&mut self, id: TopicId, name: &str) -> &mut StateTopic {
        self.0
            .entry(id)
            .or_insert_with(|| StateTopic { name: Text::new(name), ..StateTopic::default() })
    }

    pub(super) fn size_bytes(&self) -> usize {
        let partitions = self.0.values().map(|it| it.initializing.len() + it.initialized.len());
        size::of_names(self.0.values().map(|it| &it.name))
            + PARTITION_BYTES * partitions.sum::<usize>()
    }

    /// The share coordinators forget a deleted topic by themselves, so it has no partitions here.
    fn with_sizes(
        &self,
        image: &MetadataImage,
        is_wanted: impl Fn(&TopicId, &StateTopic) -> bool,
    ) -> BTreeMap<TopicId, i32> {
        let wanted = self.0.iter().filter(|(id, topic)| is_wanted(id, topic));
        wanted
            .map(|(&id, _)| (id, image.topic_by_id(id).map_or(0, |it| it.partition_count())))
            .cold_collect()
    }
}

impl Groups {
    /// Marks a share group if it may have state to initialize or to delete.
    pub(in crate::group) fn check_share_state(&mut self, id: &str) {
        if let Some((group, _)) = self.assigned::<Share>(id).filter(|it| it.0.is_change_due()) {
            let id = group.id.clone();
            self.state_changes_due.insert(id);
        }
    }

    pub(in crate::group) fn on_share_state_timer(&mut self, id: &str) {
        if let Some((group, _)) = self.assigned::<Share>(id) {
            group.kind.progress.waits_for_retry = false;
            self.check_share_state(id);
        }
    }

    pub(in crate::group) fn forget_deleted_share_topics(
        &mut self,
        id: &str,
        ctx: &mut GroupContext<'_>,
    ) -> Result<(), WriteError> {
        let Some((group, image)) = self.assigned::<Share>(id) else { return Ok(()) };
        let mut topics = StateTopics::clone(&group.kind.topics);
        topics.0.retain(|&id, _| image.topic_by_id(id).is_some());
        let mut draft = Draft::new(group, &image, ctx);
        draft.set_topics(topics);
        draft.commit(Vec::new(), ctx)
    }

    /// The changes that subscriptions need, and the deletions that were left undone.
    pub fn take_state_changes(&mut self, ctx: &mut GroupContext<'_>) -> Vec<StateChange> {
        let due = std::mem::take(&mut self.state_changes_due);
        let begin = |id: Text| {
            let (group, image) = self.assigned::<Share>(&id).filter(|it| it.0.is_change_due())?;
            let initialize = group.missing_partitions(&image);
            let delete = group.kind.topics.with_sizes(&image, |_, topic| topic.is_deleting);
            if initialize.is_empty() && delete.is_empty() {
                group.kind.progress.complete_in = Some(group.epoch);
                return None;
            }
            let change = StateChange { initialize, delete, ..StateChange::default() };
            group.begin(change, &image, ctx).inspect_err(|_| group.retry_later(ctx)).ok()
        };
        due.into_iter().filter_map(begin).collect()
    }

    /// Sets the start offsets of a group without members. Creates the group if it is missing.
    pub fn begin_share_reset(
        &mut self,
        id: &Text,
        initialize: BTreeMap<TopicIdPartition, i64>,
        image: &Arc<MetadataImage>,
        ctx: &mut GroupContext<'_>,
    ) -> Result<StateChange, GroupError> {
        let image = &self.newest_image(image);
        let change = StateChange { initialize, is_reset: true, ..StateChange::default() };
        if !self.groups.contains_key(id) {
            if change.initialize.is_empty() {
                return Ok(StateChange::default());
            }
            self.reserve(id, 0, ctx)?;
            let mut group = ShareGroup::new(id.detach());
            let change = group.begin(change, image, ctx)?;
            self.install(group, image, ctx);
            return Ok(change);
        }
        let group = self.idle_share_group(id)?;
        if group.kind.topics.0.values().any(|topic| topic.is_deleting) {
            return Err(busy());
        }
        Ok(group.begin(change, image, ctx)?)
    }

    /// Deletes the state that a group without members has for `topics`, or for all.
    pub fn begin_share_deletion(
        &mut self,
        id: &Text,
        topics: Option<&BTreeSet<TopicId>>,
        ctx: &mut GroupContext<'_>,
    ) -> Result<StateChange, GroupError> {
        let image = &self.image();
        let group = self.idle_share_group(id)?;
        let delete =
            group.kind.topics.with_sizes(image, |id, _| topics.is_none_or(|it| it.contains(id)));
        Ok(group.begin(StateChange { delete, ..StateChange::default() }, image, ctx)?)
    }

    fn idle_share_group(&mut self, id: &str) -> Result<&mut ShareGroup, GroupError> {
        match self.find::<Share>(id)? {
            group if !group.is_empty() => {
                Err(GroupError::new(ErrorCode::NonEmptyGroup, "The group has members."))
            }
            group if group.kind.progress.is_changing => Err(busy()),
            group => Ok(group),
        }
    }

    pub fn on_state_changed(
        &mut self,
        change: &StateChange,
        outcome: &StateOutcome,
        ctx: &mut GroupContext<'_>,
    ) -> Result<(), WriteError> {
        let Some((group, image)) = self.assigned::<Share>(&change.group_id) else { return Ok(()) };
        assert!(std::mem::take(&mut group.kind.progress.is_changing), "a change ends once");
        let mut topics = StateTopics::clone(&group.kind.topics);
        topics.0.retain(|id, _| !change.delete.contains_key(id) || outcome.error_of(*id).is_some());
        for &(id, index) in change.initialize.keys() {
            // A new topic counts only as a whole. Its other partitions would pass for added ones, and start at 0.
            let has_failed = match change.is_reset {
                true => outcome.errors.contains_key(&(id, index)),
                false => outcome.error_of(id).is_some(),
            };
            if let Some(topic) = topics.0.get_mut(&id).filter(|_| !has_failed) {
                topic.initializing.remove(&index);
                topic.initialized.insert(index);
            }
        }
        let mut draft = Draft::new(group, &image, ctx);
        draft.set_topics(topics);
        if let Some(epoch) = outcome.fenced_by.filter(|epoch| *epoch >= draft.epoch) {
            draft.apply(Change::Epoch(Some((epoch, draft.inputs))));
            draft.raise_epoch(ctx.wall_ms);
        }
        let stored = draft.commit(Vec::new(), ctx);
        if stored.is_err() || !outcome.errors.is_empty() {
            group.retry_later(ctx);
        }
        self.check_share_state(&change.group_id);
        stored
    }
}

/// Clients repeat a request after this code.
fn busy() -> GroupError {
    GroupError::new(ErrorCode::CoordinatorLoadInProgress, "The group's offsets are being changed.")
}

impl ShareGroup {
    /// Whether the share coordinators may have anything of it.
    pub fn has_state(&self) -> bool {
        !self.kind.topics.0.is_empty() || self.kind.progress.is_changing
    }

    fn is_change_due(&self) -> bool {
        let StateProgress { is_changing, waits_for_retry, complete_in } = self.kind.progress;
        !is_changing && !waits_for_retry && complete_in != Some(self.epoch)
    }

    fn retry_later(&mut self, ctx: &mut GroupContext<'_>) {
        if !std::mem::replace(&mut self.kind.progress.waits_for_retry, true) {
            ctx.schedule(ctx.after_ms(RETRY_MS), GroupTimer::ShareState(self.id.clone()));
        }
    }

    /// The subscribed partitions without state, and where they start.
    fn missing_partitions(&self, image: &MetadataImage) -> BTreeMap<TopicIdPartition, i64> {
        let (mut missing, unknown) = (BTreeMap::new(), StateTopic::default());
        for topic in self.kind.subscriptions.topics().filter_map(|name| image.topic(name)) {
            let StateTopic { initialized, is_deleting, .. } =
                self.kind.topics.0.get(&topic.id).unwrap_or(&unknown);
            if !is_deleting && initialized.len() < topic.partitions.len() {
                // All records of a partition that was added later are news to the group (KAFKA-20742).
                let start = if initialized.is_empty() { UNDECIDED } else { 0 };
                let indexes = (0..topic.partition_count()).filter(|it| !initialized.contains(it));
                missing.extend(indexes.map(|index| ((topic.id, index), start)));
            }
        }
        missing
    }

    fn begin(
        &mut self,
        change: StateChange,
        image: &Arc<MetadataImage>,
        ctx: &mut GroupContext<'_>,
    ) -> Result<StateChange, WriteError> {
        let mut topics = StateTopics::clone(&self.kind.topics);
        for (_, topic) in topics.0.iter_mut().filter(|(id, _)| change.delete.contains_key(id)) {
            *topic =
                StateTopic { name: topic.name.clone(), is_deleting: true, ..StateTopic::default() };
        }
        for &(id, index) in change.initialize.keys() {
            if let Some(topic) =
                image.topic_by_id(id).filter(|_| !topics.is_initialized(&(id, index)))
            {
                topics.entry(id, &topic.name).initializing.insert(index);
            }
        }
        let bytes = topics.size_bytes().saturating_sub(self.kind.topics.size_bytes());
        ctx.reserve(Growth { bytes, is_new: false })?;
        let mut draft = Draft::new(self, image, ctx);
        draft.set_topics(topics);
        if change.is_reset {
            // The epoch fences the leaders that have loaded the state before this reset.
            draft.raise_epoch(ctx.wall_ms);
        }
        draft.commit(Vec::new(), ctx)?;
        (self.kind.progress.is_changing, self.kind.progress.complete_in) = (true, None);
        Ok(StateChange { group_id: self.id.clone(), state_epoch: self.epoch, ..change })
    }
}

impl Draft<'_, Share> {
    fn set_topics(&mut self, topics: StateTopics) {
        if topics != *self.kind.topics {
            self.apply(Change::Own((), Some(Arc::new(topics))));
        }
    }
}
