//! A consumer group of the newer protocol (KIP-848): each partition of the subscribed topics has one owner.
//!
//! `heartbeat` has the events of members, `classic_member` those of members that speak the older protocol,
//! `migration` turns a group of one protocol into one of the other. `lookup` resolves regular expressions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use ottla_base::types::TopicIdPartition;
use ottla_metadata::image::MetadataImage;
use ottla_protocol::messages::consumer_group_member_metadata_value::{
    ClassicMemberMetadata, ClassicProtocol, ConsumerGroupMemberMetadataValue,
};
use ottla_protocol::messages::consumer_group_regular_expression_value::ConsumerGroupRegularExpressionValue;
use ottla_protocol::messages::offset_commit_request::OffsetCommitRequestTopic;
use ottla_protocol::wire::{EncodeError, Text};

use self::assignor::Assignor;
use self::lookup::Lookups;
use self::record::ConsumerRecord;
use crate::group::assigned::commits::Commits;
use crate::group::assigned::settings::GroupSettings;
use crate::group::assigned::subscriptions::{Subscription, Subscriptions};
use crate::group::assigned::target::Assignment;
use crate::group::assigned::{AssignedGroup, Member, Protocol};
use crate::group::classic::CONSUMER;
use crate::group::kind::GroupKind;
use crate::group::{GroupConfig, GroupContext, size};
use crate::runtime::Record;

pub mod assignor;
mod classic_member;
pub mod describe;
pub mod heartbeat;
mod lookup;
pub mod migration;
pub mod record;
mod regex;
pub mod settings;
#[cfg(test)]
pub mod tests;

pub type ConsumerGroup = AssignedGroup<Consumers>;
type ConsumerMember = Member<Consumers>;

#[derive(Clone, Debug, Default)]
pub struct Consumers {
    subscriptions: Subscriptions,
    /// Who has each partition, or may still have it.
    owners: BTreeMap<TopicIdPartition, Text>,
    /// How many members speak the classic protocol.
    classic_count: usize,
    /// How many members prefer each assignor.
    votes: [usize; Assignor::ALL.len()],
    lookups: Lookups,
    /// The members that have not yet reported their latest assignment as their own. Not in the log.
    unconfirmed: BTreeSet<Text>,
}

impl ConsumerGroup {
    /// Any member may have missed the former coordinator's last response. librdkafka does not ask a
    /// new coordinator for everything if the former one has only been silent.
    pub(super) fn doubt_confirmations(&mut self) {
        self.kind.unconfirmed.extend(self.members.keys().cloned());
    }

    /// An estimate of its memory.
    pub(super) fn size_bytes(&self) -> usize {
        let of_member = |id: &Text, ConsumerMember { about, .. }: &ConsumerMember| {
            let optional = [&about.instance_id, &about.rack_id, &about.subscribed_topic_regex];
            let names = [id, &about.client_id].into_iter();
            let protocols =
                about.classic_member_metadata.iter().flat_map(|it| &it.supported_protocols);
            size::MEMBER_BYTES
                + size::of_names(names.chain(optional.into_iter().flatten()))
                + protocols.map(|it| size::of_names([&it.name]) + it.metadata.len()).sum::<usize>()
        };
        self.members.iter().map(|(id, member)| of_member(id, member)).sum::<usize>()
            + self.kind.subscriptions.size_bytes()
            + size::ENTRY_BYTES * self.kind.owners.len()
    }

    /// While the topics of a regular expression are not known, all topics count as subscribed.
    pub fn is_subscribed(&self, topic: &str) -> bool {
        self.kind.subscriptions.contains(topic) || !self.kind.subscriptions.unresolved().is_empty()
    }

    /// The assignor that most members prefer; the first of the broker's where none does.
    fn assignor(&self, default: Assignor) -> Assignor {
        let votes = |assignor: &Assignor| self.kind.votes[*assignor as usize];
        Assignor::ALL.into_iter().filter(|it| votes(it) > 0).max_by_key(votes).unwrap_or(default)
    }
}

impl Protocol for Consumers {
    const NAME: &'static str = CONSUMER;

    type Unit = TopicIdPartition;
    type Metadata = ConsumerGroupMemberMetadataValue;
    type Subscription = Arc<Subscription>;
    /// A hash of the subscribed topics and the assignor. 0: there is nothing to assign.
    type Inputs = i64;
    /// A regular expression, and the topics that it matched.
    type Key = Text;
    type Value = ConsumerGroupRegularExpressionValue;

    fn of(kind: &mut GroupKind) -> Option<&mut ConsumerGroup> {
        if let GroupKind::Consumer(group) = kind { Some(group) } else { None }
    }

    fn into_kind(group: ConsumerGroup) -> GroupKind {
        GroupKind::Consumer(Box::new(group))
    }

    fn encode(change: &ConsumerRecord, group_id: Text) -> Result<Record, EncodeError> {
        record::encode(change, group_id)
    }

    fn keys(&self) -> Vec<Text> {
        self.subscriptions.resolved().keys().cloned().collect()
    }

    fn get(&self, regex: &Text) -> Option<Self::Value> {
        self.subscriptions.resolved().get(regex).map(|it| (**it).clone())
    }

    fn set(&mut self, regex: &Text, resolved: Option<Self::Value>) {
        self.subscriptions.resolve(regex, resolved);
    }

    fn empty_metadata() -> Self::Metadata {
        Self::Metadata {
            instance_id: None,
            rack_id: None,
            server_assignor: None,
            ..Default::default()
        }
    }

    fn add_member(&mut self, mut about: Self::Metadata) -> (Self::Metadata, Arc<Subscription>) {
        let names = std::mem::take(&mut about.subscribed_topic_names);
        let subscription = Subscription::new(names, about.subscribed_topic_regex.as_ref());
        self.classic_count += usize::from(about.classic_member_metadata.is_some());
        if let Some(assignor) = vote(&about) {
            self.votes[assignor as usize] += 1;
        }
        (detached(&about), self.subscriptions.add(&subscription))
    }

    fn remove_member(&mut self, member: &ConsumerMember) {
        self.subscriptions.remove(&member.subscription);
        self.classic_count -= usize::from(member.is_classic());
        if let Some(assignor) = vote(&member.about) {
            self.votes[assignor as usize] -= 1;
        }
    }

    fn metadata(member: &ConsumerMember) -> Self::Metadata {
        let subscribed_topic_names = member.subscription.names.clone();
        Self::Metadata { subscribed_topic_names, ..member.about.clone() }
    }

    fn instance_id(about: &Self::Metadata) -> Option<&Text> {
        about.instance_id.as_ref()
    }

    fn rebalance_timeout_ms(about: &Self::Metadata) -> i32 {
        about.rebalance_timeout_ms
    }

    fn classic_session_timeout_ms(about: &Self::Metadata) -> Option<u64> {
        about.classic_member_metadata.as_ref().map(|it| it.session_timeout_ms.max(0) as u64)
    }

    fn unused_key(&self, subscription: &Arc<Subscription>) -> Option<Text> {
        let all = &self.subscriptions;
        subscription.regex.clone().filter(|it| !all.is_used(it) && all.resolved().contains_key(it))
    }

    fn on_removed(group: &mut ConsumerGroup, id: &Text, _ctx: &mut GroupContext<'_>) {
        group.kind.unconfirmed.remove(id);
    }

    fn set_held(&mut self, id: &Text, partition: &TopicIdPartition, is_held: bool) {
        if is_held {
            self.owners.insert(*partition, id.clone());
        } else if self.owners.get(partition) == Some(id) {
            self.owners.remove(partition);
        }
    }

    fn is_free(group: &ConsumerGroup, id: &Text, partition: &TopicIdPartition) -> bool {
        group.kind.owners.get(partition).is_none_or(|owner| owner == id)
    }

    fn is_wanted(&self, member: &ConsumerMember, unit: &Self::Unit, image: &MetadataImage) -> bool {
        let topic = image.topic_by_id(unit.0);
        topic.is_some_and(|topic| self.subscriptions.covers(&member.subscription, &topic.name))
    }

    fn settings(
        group: &ConsumerGroup,
        image: &MetadataImage,
        config: &GroupConfig,
    ) -> GroupSettings {
        config.consumer.of_group(&group.id, image)
    }

    fn inputs(group: &mut ConsumerGroup, image: &MetadataImage, config: &GroupConfig) -> i64 {
        let summary = group.kind.subscriptions.summary(image);
        let assignor = group.assignor(config.consumer.default_assignor());
        match summary.partitions {
            0 => 0,
            _ => summary.hash.wrapping_add(assignor as u64) as i64,
        }
    }

    fn unit_count(&mut self, image: &MetadataImage) -> usize {
        self.subscriptions.summary(image).partitions
    }

    fn assignment(
        group: &ConsumerGroup,
        image: Arc<MetadataImage>,
        config: &GroupConfig,
    ) -> Assignment<TopicIdPartition> {
        let input = group.assignment_input(&group.kind.subscriptions);
        let assignor = group.assignor(config.consumer.default_assignor());
        Box::new(move || input.assign(&image, |classes, members| assignor.assign(classes, members)))
    }
}

impl Commits for Consumers {
    fn unit_of(&self, topic: &OffsetCommitRequestTopic, partition: i32) -> Option<Self::Unit> {
        Some((topic.topic_id, partition))
    }
}

fn vote(about: &ConsumerGroupMemberMetadataValue) -> Option<Assignor> {
    about.server_assignor.as_deref().and_then(Assignor::find)
}

/// With memory of its own: a request is part of a whole frame.
fn detached(about: &ConsumerGroupMemberMetadataValue) -> ConsumerGroupMemberMetadataValue {
    let text = |text: &Option<Text>| text.as_ref().map(Text::detach);
    let protocol = |protocol: &ClassicProtocol| ClassicProtocol {
        name: protocol.name.detach(),
        metadata: Bytes::copy_from_slice(&protocol.metadata),
    };
    let classic = about.classic_member_metadata.as_ref().map(|classic| ClassicMemberMetadata {
        session_timeout_ms: classic.session_timeout_ms,
        supported_protocols: classic.supported_protocols.iter().map(protocol).collect(),
    });
    ConsumerGroupMemberMetadataValue {
        instance_id: text(&about.instance_id),
        rack_id: text(&about.rack_id),
        client_id: about.client_id.detach(),
        client_host: about.client_host.detach(),
        subscribed_topic_names: about.subscribed_topic_names.iter().map(Text::detach).collect(),
        subscribed_topic_regex: text(&about.subscribed_topic_regex),
        rebalance_timeout_ms: about.rebalance_timeout_ms,
        server_assignor: text(&about.server_assignor),
        classic_member_metadata: classic,
    }
}
