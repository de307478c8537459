//! A consumer group of the newer protocol (KIP-848): the coordinator assigns the partitions, and each
//! member moves to what it is to have by itself.
//!
//! `epoch` counts the changes of members, subscriptions and topics. `assignment_epoch` is the one that the
//! targets were computed for, and a member has that of the target it has reached.
//!
//! Here is what a group is. Its state changes only by [`ConsumerGroup::apply`], with the records that the
//! log gets, too. `draft` takes changes back when the log refuses them. `heartbeat` has the events of
//! members, `classic_member` those of members that speak the older protocol, `migration` turns a group of
//! one protocol into one of the other.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hasher;
use std::sync::Arc;

use bytes::Bytes;
use siphasher::sip::SipHasher13;

use self::assignor::{Assignor, Subscriber, TopicSizes};
use self::reconcile::{CurrentAssignment, PartitionSet};
use self::record::ConsumerRecord;
use crate::coordinator::group::{GroupTimer, size};
use crate::coordinator::runtime::Alarm;
use crate::metadata::image::MetadataImage;
use crate::metadata::map::CowMap;
use crate::metadata::topic::Topic;
use crate::protocol::messages::consumer_group_member_metadata_value::{
    ClassicMemberMetadata, ClassicProtocol, ConsumerGroupMemberMetadataValue,
};
use crate::protocol::messages::consumer_group_metadata_value::ConsumerGroupMetadataValue;
use crate::protocol::messages::consumer_group_regular_expression_value::ConsumerGroupRegularExpressionValue;
use crate::protocol::messages::consumer_group_target_assignment_metadata_value::ConsumerGroupTargetAssignmentMetadataValue;
use crate::protocol::wire::Text;
use crate::types::{Instant, TopicId, TopicIdPartition};

pub mod assignor;
mod classic_member;
pub mod describe;
mod draft;
pub mod heartbeat;
pub mod migration;
pub mod reconcile;
pub mod record;
pub mod regex;
pub mod settings;
#[cfg(test)]
pub mod tests;

/// The epochs of a group that has no record of them yet.
const FIRST_EPOCH: i32 = 1;

#[derive(Clone, Debug)]
pub struct ConsumerGroup {
    pub id: Text,
    epoch: i32,
    /// Of the topics that its members subscribed to: tells when they change.
    metadata_hash: i64,
    assignment_epoch: i32,
    /// When the targets were computed. 0: they may be computed again at once.
    assigned_at_ms: i64,
    /// Boxed, because a node of the map has room for eleven, and most groups are smaller.
    members: BTreeMap<Text, Box<ConsumerMember>>,
    /// What each member is to have.
    targets: BTreeMap<Text, PartitionSet>,
    /// The topics that match the regular expressions of members.
    regexes: BTreeMap<Text, ConsumerGroupRegularExpressionValue>,
    /// Static members' ids by their instance ids.
    instances: BTreeMap<Text, Text>,
    /// Who has each partition, or may still have it.
    owners: BTreeMap<TopicIdPartition, Text>,
    alarms: BTreeMap<Text, MemberAlarms>,
    /// How many members subscribe by each regular expression.
    regex_users: BTreeMap<Text, usize>,
    /// Those of them whose topics are not known yet.
    new_regexes: BTreeSet<Text>,
    regex_lookup: Option<RegexLookup>,
    /// Spares each heartbeat a look at all members.
    known_hash: Option<KnownHash>,
}

/// When topics were last looked up for regular expressions.
#[derive(Clone, Debug)]
struct RegexLookup {
    at: Instant,
    /// Of all topics that there were.
    names: CowMap<Arc<str>, TopicId>,
}

/// The hash of the topics that the members want. It is forgotten when one of them wants others.
#[derive(Clone, Debug)]
struct KnownHash {
    topics: CowMap<TopicId, Arc<Topic>>,
    hash: i64,
}

#[derive(Clone, Debug)]
struct ConsumerMember {
    /// What it said of itself, as the log has it.
    about: ConsumerGroupMemberMetadataValue,
    current: CurrentAssignment,
}

impl Default for ConsumerMember {
    fn default() -> ConsumerMember {
        let about = ConsumerGroupMemberMetadataValue {
            instance_id: None,
            rack_id: None,
            server_assignor: None,
            ..ConsumerGroupMemberMetadataValue::default()
        };
        ConsumerMember { about, current: CurrentAssignment::default() }
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct MemberAlarms {
    /// It was silent for long.
    session: Alarm,
    /// It takes long to give up partitions, or to join again.
    rebalance: Alarm,
}

/// The state that the log tells.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupState {
    Empty,
    /// The targets are out of date.
    Assigning,
    /// Some members have not reached their targets.
    Reconciling,
    Stable,
}

impl GroupState {
    pub fn name(self) -> &'static str {
        match self {
            GroupState::Empty => "Empty",
            GroupState::Assigning => "Assigning",
            GroupState::Reconciling => "Reconciling",
            GroupState::Stable => "Stable",
        }
    }
}

impl ConsumerGroup {
    pub fn new(id: Text) -> ConsumerGroup {
        ConsumerGroup {
            id,
            epoch: FIRST_EPOCH,
            metadata_hash: 0,
            assignment_epoch: FIRST_EPOCH,
            assigned_at_ms: 0,
            members: BTreeMap::new(),
            targets: BTreeMap::new(),
            regexes: BTreeMap::new(),
            instances: BTreeMap::new(),
            owners: BTreeMap::new(),
            alarms: BTreeMap::new(),
            regex_users: BTreeMap::new(),
            new_regexes: BTreeSet::new(),
            regex_lookup: None,
            known_hash: None,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// An estimate of its memory.
    pub(super) fn size_bytes(&self) -> usize {
        let of_member = |id: &Text, ConsumerMember { about, .. }: &ConsumerMember| {
            let optional = [&about.instance_id, &about.rack_id, &about.subscribed_topic_regex];
            let names = about.subscribed_topic_names.iter().chain([id, &about.client_id]);
            let protocols =
                about.classic_member_metadata.iter().flat_map(|it| &it.supported_protocols);
            size::MEMBER_BYTES
                + size::of_names(names.chain(optional.into_iter().flatten()))
                + protocols.map(|it| size::of_names([&it.name]) + it.metadata.len()).sum::<usize>()
        };
        self.members.iter().map(|(id, member)| of_member(id, member)).sum::<usize>()
            + size::of_names(self.regexes.values().flat_map(|regex| &regex.topics))
            + size::ENTRY_BYTES * self.owners.len()
    }

    pub fn state(&self) -> GroupState {
        if self.members.is_empty() {
            GroupState::Empty
        } else if self.epoch > self.assignment_epoch {
            GroupState::Assigning
        } else if self.members.values().all(|it| it.current.has_reached(self.assignment_epoch)) {
            GroupState::Stable
        } else {
            GroupState::Reconciling
        }
    }

    pub fn is_subscribed(&self, topic: &str) -> bool {
        let names = |topics: &[Text]| topics.iter().any(|name| *name == *topic);
        self.members.values().any(|member| names(&member.about.subscribed_topic_names))
            || self.regexes.values().any(|regex| names(&regex.topics))
    }

    /// The assignor that most members prefer; the first of the broker's where none does.
    fn assignor(&self, default: Assignor) -> Assignor {
        let mut votes: BTreeMap<Assignor, usize> = BTreeMap::new();
        let named = self.members.values().filter_map(|it| it.about.server_assignor.as_deref());
        for assignor in named.filter_map(Assignor::find) {
            *votes.entry(assignor).or_default() += 1;
        }
        votes.into_iter().max_by_key(|(_, votes)| *votes).map_or(default, |(assignor, _)| assignor)
    }

    /// The names of the topics that a member wants, whether they exist or not.
    fn subscription(&self, member_id: &str) -> BTreeSet<&Text> {
        let Some(about) = self.members.get(member_id).map(|member| &member.about) else {
            return BTreeSet::new();
        };
        let regex = about.subscribed_topic_regex.as_ref().and_then(|it| self.regexes.get(it));
        let matched = regex.into_iter().flat_map(|regex| &regex.topics);
        about.subscribed_topic_names.iter().chain(matched).collect()
    }

    /// The topics that a member wants and that exist.
    fn topics_of(&self, member_id: &str, image: &MetadataImage) -> BTreeSet<TopicId> {
        let names = self.subscription(member_id).into_iter();
        names.filter_map(|name| image.topic_ids.get(&**name).copied()).collect()
    }

    /// Changes when a topic that a member wants comes or goes, or gets partitions. 0: there is none.
    fn topics_hash(&mut self, image: &MetadataImage) -> i64 {
        if let Some(known) = &self.known_hash
            && known.topics.is_same(&image.topics)
        {
            return known.hash;
        }
        let hash = self.hash_topics(image);
        self.known_hash = Some(KnownHash { topics: image.topics.clone(), hash });
        hash
    }

    fn hash_topics(&self, image: &MetadataImage) -> i64 {
        let names: BTreeSet<&Text> =
            self.members.keys().flat_map(|id| self.subscription(id)).collect();
        let topics = names.into_iter().filter_map(|name| image.topic(name));
        let mut hasher = SipHasher13::new();
        let mut is_empty = true;
        for topic in topics {
            hasher.write(&topic.id.0);
            hasher.write_u64(topic.partitions.len() as u64);
            is_empty = false;
        }
        if is_empty { 0 } else { hasher.finish() as i64 }
    }

    /// What each member is to have from now on.
    fn assign(&self, image: &MetadataImage, default: Assignor) -> BTreeMap<Text, PartitionSet> {
        let mut sizes = TopicSizes::new();
        let subscriber = |id: &Text| Subscriber {
            topics: self.topics_of(id, image),
            previous: self.targets.get(id).cloned().unwrap_or_default(),
        };
        let members: BTreeMap<Text, Subscriber> =
            self.members.keys().map(|id| (id.clone(), subscriber(id))).collect();
        for topic in members.values().flat_map(|member| &member.topics) {
            let partitions = image.topic_by_id(*topic).map_or(0, |topic| topic.partitions.len());
            sizes.insert(*topic, partitions as i32);
        }
        self.assignor(default).assign(&members, &sizes)
    }

    /// Takes over what a record says. The group has memory of its own for it.
    pub fn apply(&mut self, record: ConsumerRecord) {
        match record {
            ConsumerRecord::Epoch(value) => {
                let value = value.unwrap_or(ConsumerGroupMetadataValue {
                    epoch: FIRST_EPOCH,
                    ..ConsumerGroupMetadataValue::default()
                });
                (self.epoch, self.metadata_hash) = (value.epoch, value.metadata_hash);
            }
            ConsumerRecord::TargetEpoch(value) => {
                let value = value.unwrap_or(ConsumerGroupTargetAssignmentMetadataValue {
                    assignment_epoch: FIRST_EPOCH,
                    ..ConsumerGroupTargetAssignmentMetadataValue::default()
                });
                self.assignment_epoch = value.assignment_epoch;
                self.assigned_at_ms = value.assignment_timestamp;
            }
            ConsumerRecord::Member(id, Some(about)) => self.set_member(&id, &about),
            ConsumerRecord::Member(id, None) => self.remove_member(&id),
            ConsumerRecord::Target(id, Some(target)) => {
                self.targets.insert(self.shared_id(&id), target);
            }
            ConsumerRecord::Target(id, None) => {
                self.targets.remove(&id);
            }
            ConsumerRecord::Current(id, current) => {
                // After compaction it may come before the record of its member.
                if current.is_some() || self.members.contains_key(&id) {
                    self.set_current(&id, current.unwrap_or_default());
                }
            }
            ConsumerRecord::Regex(regex, Some(found)) => {
                let topics = found.topics.iter().map(Text::detach).collect();
                let found = ConsumerGroupRegularExpressionValue { topics, ..found };
                self.new_regexes.remove(&regex);
                self.regexes.insert(regex.detach(), found);
                self.known_hash = None;
            }
            ConsumerRecord::Regex(regex, None) => {
                self.regexes.remove(&regex);
                if self.regex_users.contains_key(&regex) {
                    self.new_regexes.insert(regex.detach());
                }
                self.known_hash = None;
            }
        }
    }

    /// A member id in the group's own memory. All maps share one copy.
    fn shared_id(&self, id: &Text) -> Text {
        self.members.get_key_value(id).map_or_else(|| id.detach(), |(known, _)| known.clone())
    }

    fn set_member(&mut self, id: &Text, about: &ConsumerGroupMemberMetadataValue) {
        let (id, about) = (self.shared_id(id), detached(about));
        self.forget_instance(&id);
        self.instances.extend(about.instance_id.clone().map(|instance| (instance, id.clone())));
        self.known_hash = None;
        self.add_regex_user(&about);
        let before = std::mem::replace(&mut self.members.entry(id).or_default().about, about);
        self.remove_regex_user(&before);
    }

    fn add_regex_user(&mut self, about: &ConsumerGroupMemberMetadataValue) {
        let Some(regex) = regex_of(about) else { return };
        *self.regex_users.entry(regex.clone()).or_default() += 1;
        if !self.regexes.contains_key(regex) {
            self.new_regexes.insert(regex.clone());
        }
    }

    fn remove_regex_user(&mut self, about: &ConsumerGroupMemberMetadataValue) {
        let Some(regex) = regex_of(about) else { return };
        let users = self.regex_users.get_mut(regex).expect("it was counted with its member");
        *users -= 1;
        if *users == 0 {
            self.regex_users.remove(regex);
            self.new_regexes.remove(regex);
        }
    }

    fn remove_member(&mut self, id: &Text) {
        if self.members.contains_key(id) {
            self.set_current(id, CurrentAssignment::default());
            self.forget_instance(id);
            self.known_hash = None;
            let before = self.members.remove(id).unwrap_or_default();
            self.remove_regex_user(&before.about);
        }
    }

    /// Unless another member has taken it over.
    fn forget_instance(&mut self, id: &Text) {
        let instance = self.members.get(id).and_then(|member| member.about.instance_id.as_ref());
        if let Some(instance) = instance
            && self.instances.get(instance) == Some(id)
        {
            self.instances.remove(instance);
        }
    }

    fn set_current(&mut self, id: &Text, current: CurrentAssignment) {
        let id = self.shared_id(id);
        let member = self.members.entry(id.clone()).or_default();
        let before = std::mem::replace(&mut member.current, current);
        for partition in before.held() {
            if self.owners.get(partition) == Some(&id) {
                self.owners.remove(partition);
            }
        }
        let held = member.current.held();
        self.owners.extend(held.map(|partition| (*partition, id.clone())));
    }

    /// What the log has at the key of `record`.
    fn known(&self, record: &ConsumerRecord) -> ConsumerRecord {
        match record {
            ConsumerRecord::Epoch(_) => ConsumerRecord::Epoch(Some(ConsumerGroupMetadataValue {
                epoch: self.epoch,
                metadata_hash: self.metadata_hash,
            })),
            ConsumerRecord::TargetEpoch(_) => {
                ConsumerRecord::TargetEpoch(Some(ConsumerGroupTargetAssignmentMetadataValue {
                    assignment_epoch: self.assignment_epoch,
                    assignment_timestamp: self.assigned_at_ms,
                }))
            }
            ConsumerRecord::Member(id, _) => {
                let about = self.members.get(id).map(|member| member.about.clone());
                ConsumerRecord::Member(id.clone(), about)
            }
            ConsumerRecord::Target(id, _) => {
                ConsumerRecord::Target(id.clone(), self.targets.get(id).cloned())
            }
            ConsumerRecord::Current(id, _) => {
                let current = self.members.get(id).map(|member| member.current.clone());
                ConsumerRecord::Current(id.clone(), current)
            }
            ConsumerRecord::Regex(regex, _) => {
                ConsumerRecord::Regex(regex.clone(), self.regexes.get(regex).cloned())
            }
        }
    }

    /// The records that say all of the group, without their values: they delete it.
    pub fn deletion(&self) -> Vec<ConsumerRecord> {
        let mut records = Vec::new();
        records.extend(self.members.keys().map(|id| ConsumerRecord::Current(id.clone(), None)));
        records.extend(self.targets.keys().map(|id| ConsumerRecord::Target(id.clone(), None)));
        records.push(ConsumerRecord::TargetEpoch(None));
        records.extend(self.members.keys().map(|id| ConsumerRecord::Member(id.clone(), None)));
        records.extend(self.regexes.keys().map(|regex| ConsumerRecord::Regex(regex.clone(), None)));
        records.push(ConsumerRecord::Epoch(None));
        records
    }

    /// All that the log says of the group.
    #[cfg(test)]
    pub fn records(&self) -> Vec<ConsumerRecord> {
        self.deletion().iter().map(|record| self.known(record)).collect()
    }

    fn session_timer(&self, id: &Text) -> GroupTimer {
        GroupTimer::Session(self.id.clone(), id.clone())
    }

    fn rebalance_timer(&self, id: &Text) -> GroupTimer {
        GroupTimer::Rebalance(self.id.clone(), id.clone())
    }
}

/// The regular expression that a member subscribes by.
fn regex_of(about: &ConsumerGroupMemberMetadataValue) -> Option<&Text> {
    about.subscribed_topic_regex.as_ref().filter(|regex| !regex.is_empty())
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
