//! A share group (KIP-932): its members read the same partitions together, so nothing is ever revoked.
//!
//! The leaders of the partitions deliver the records, and the share coordinators store how far that has come.
//! The group only knows for which partitions such state exists (`state`), and assigns no others.

use std::sync::Arc;

use ottla_base::types::TopicIdPartition;
use ottla_metadata::image::MetadataImage;
use ottla_protocol::messages::share_group_member_metadata_value::ShareGroupMemberMetadataValue;
use ottla_protocol::wire::{EncodeError, Text};

use self::state::{StateProgress, StateTopics};
use crate::group::assigned::change::Change;
use crate::group::assigned::settings::GroupSettings;
use crate::group::assigned::subscriptions::{Subscription, Subscriptions};
use crate::group::assigned::target::Assignment;
use crate::group::assigned::{AssignedGroup, Member, Protocol};
use crate::group::kind::GroupKind;
use crate::group::{GroupConfig, size};
use crate::runtime::Record;

mod assignor;
mod describe;
pub mod heartbeat;
pub(super) mod record;
pub mod state;

pub type ShareGroup = AssignedGroup<Share>;

#[derive(Clone, Debug, Default)]
pub struct Share {
    subscriptions: Subscriptions,
    topics: Arc<StateTopics>,
    /// The partitions in `topics` that are initialized.
    initialized_count: usize,
    progress: StateProgress,
}

impl ShareGroup {
    pub fn is_subscribed(&self, topic: &str) -> bool {
        self.kind.subscriptions.contains(topic)
    }

    /// An estimate of its memory.
    pub(super) fn size_bytes(&self) -> usize {
        let members = self.members.iter().map(|(id, member)| {
            size::MEMBER_BYTES
                + size::of_names(member.about.rack_id.iter().chain([id, &member.about.client_id]))
                + size::ENTRY_BYTES * member.current.assigned.len()
        });
        members.sum::<usize>()
            + self.kind.subscriptions.size_bytes()
            + self.kind.topics.size_bytes()
    }
}

impl Protocol for Share {
    const NAME: &'static str = "share";
    const IS_EXCLUSIVE: bool = false;

    type Unit = TopicIdPartition;
    type Metadata = ShareGroupMemberMetadataValue;
    type Subscription = Arc<Subscription>;
    /// A hash of the subscribed topics, and of how many partitions have state.
    type Inputs = i64;
    type Key = ();
    type Value = Arc<StateTopics>;

    fn of(kind: &mut GroupKind) -> Option<&mut ShareGroup> {
        if let GroupKind::Share(group) = kind { Some(group) } else { None }
    }

    fn into_kind(group: ShareGroup) -> GroupKind {
        GroupKind::Share(Box::new(group))
    }

    fn encode(change: &Change<Share>, group_id: Text) -> Result<Record, EncodeError> {
        record::encode(change, group_id)
    }

    fn keys(&self) -> Vec<()> {
        vec![()]
    }

    fn get(&self, (): &()) -> Option<Arc<StateTopics>> {
        Some(self.topics.clone())
    }

    fn set(&mut self, (): &(), topics: Option<Arc<StateTopics>>) {
        self.topics = topics.unwrap_or_default();
        self.initialized_count = self.topics.initialized().count();
    }

    fn empty_metadata() -> Self::Metadata {
        Self::Metadata { rack_id: None, ..Default::default() }
    }

    fn add_member(&mut self, about: Self::Metadata) -> (Self::Metadata, Arc<Subscription>) {
        let own = Self::Metadata {
            rack_id: about.rack_id.as_ref().map(Text::detach),
            client_id: about.client_id.detach(),
            client_host: about.client_host.detach(),
            subscribed_topic_names: Vec::new(),
        };
        (own, self.subscriptions.add(&Subscription::new(about.subscribed_topic_names, None)))
    }

    fn remove_member(&mut self, member: &Member<Share>) {
        self.subscriptions.remove(&member.subscription);
    }

    fn metadata(member: &Member<Share>) -> Self::Metadata {
        let subscribed_topic_names = member.subscription.names.clone();
        Self::Metadata { subscribed_topic_names, ..member.about.clone() }
    }

    fn instance_id(_: &Self::Metadata) -> Option<&Text> {
        None
    }

    fn rebalance_timeout_ms(_: &Self::Metadata) -> i32 {
        0
    }

    fn set_held(&mut self, _: &Text, _: &TopicIdPartition, _: bool) {}

    fn is_free(_: &ShareGroup, _: &Text, _: &TopicIdPartition) -> bool {
        true
    }

    fn is_wanted(&self, member: &Member<Share>, unit: &Self::Unit, image: &MetadataImage) -> bool {
        let topic = image.topic_by_id(unit.0);
        topic.is_some_and(|topic| self.subscriptions.covers(&member.subscription, &topic.name))
    }

    fn settings(group: &ShareGroup, image: &MetadataImage, config: &GroupConfig) -> GroupSettings {
        group.without_idle_wait(config.share.of_group(Self::NAME, &group.id, image))
    }

    fn inputs(group: &mut ShareGroup, image: &MetadataImage, _: &GroupConfig) -> i64 {
        let summary = group.kind.subscriptions.summary(image);
        summary.hash.wrapping_add(group.kind.initialized_count as u64) as i64
    }

    fn unit_count(&mut self, image: &MetadataImage) -> usize {
        self.subscriptions.summary(image).partitions
    }

    fn assignment(
        group: &ShareGroup,
        image: Arc<MetadataImage>,
        _: &GroupConfig,
    ) -> Assignment<TopicIdPartition> {
        let input = group.assignment_input(&group.kind.subscriptions);
        let topics = group.kind.topics.clone();
        Box::new(move || {
            let has_state = |partition: &_| topics.is_initialized(partition);
            input.assign(&image, |classes, members| assignor::assign(classes, members, has_state))
        })
    }
}
