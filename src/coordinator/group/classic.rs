//! A classic group: its members, its leader, and its state.
//!
//! `join`, `rebalance` and `session` have the events; this file has what they share.
//!
//!   Empty -> PreparingRebalance -> CompletingRebalance -> Stable
//!
//! Every change of the members leads back to PreparingRebalance, and from there to Empty if there are no
//! members. Only the states Empty and Stable are in the log, so a new coordinator continues from the last
//! of these.

use std::collections::{BTreeMap, BTreeSet};

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::consumer_protocol_subscription::ConsumerProtocolSubscription;
use ottla_protocol::messages::group_metadata_value::GroupMetadataValue;
use ottla_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use ottla_protocol::wire::reader::Reader;
use ottla_protocol::wire::{Message, Text};

use crate::group::member::{Member, have_common_protocol};
use crate::group::{GroupContext, GroupTimer};
use crate::runtime::{Alarm, Record, WriteError};

/// The protocol type of consumers. Others (Connect, schema registries) are opaque to us.
pub const CONSUMER: &str = "consumer";

#[derive(Clone, Debug)]
pub struct ClassicGroup {
    pub id: Text,
    pub(super) state: State,
    /// When the group entered its state. `None` if the record is too old to have this field.
    pub(super) state_since_ms: Option<i64>,
    /// The protocol type of the members, also of those that left. `None` if the group only has offsets.
    pub(super) protocol_type: Option<Text>,
    /// The assignment strategy that the members voted for.
    pub(super) protocol: Option<Text>,
    pub(super) generation: i32,
    pub(super) leader: Option<Text>,
    pub(super) members: BTreeMap<Text, Member>,
    /// Static members' ids by their instance ids.
    pub(super) instances: BTreeMap<Text, Text>,
    /// Member ids that were assigned, but have not joined yet.
    pub(super) pending_joins: BTreeMap<Text, Alarm>,
    /// Members of this generation that have not requested their assignment yet.
    pub(super) pending_syncs: BTreeSet<Text>,
    /// The topics of all members. `None` if a subscription cannot be read.
    pub(super) subscribed: Option<BTreeSet<Text>>,
    /// Ends PreparingRebalance.
    pub(super) join_deadline: Alarm,
    /// When members that are still in `pending_syncs` are removed.
    pub(super) sync_deadline: Alarm,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Empty,
    /// Waits until all members joined. A group that was empty waits for more of them first.
    PreparingRebalance(Option<InitialDelay>),
    /// Waits for the leader's assignment.
    CompletingRebalance,
    Stable,
}

/// An empty group waits for more members after the first one, so that it rebalances only once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InitialDelay {
    /// Length of the current wait.
    pub delay_ms: u64,
    /// The rest of the rebalance timeout after the current wait.
    pub remaining_ms: u64,
    /// A member joined during the current wait, so another wait follows.
    pub has_new_member: bool,
}

impl State {
    pub fn name(self) -> &'static str {
        match self {
            State::Empty => "Empty",
            State::PreparingRebalance(_) => "PreparingRebalance",
            State::CompletingRebalance => "CompletingRebalance",
            State::Stable => "Stable",
        }
    }
}

impl ClassicGroup {
    pub fn new(id: Text, now_ms: i64) -> ClassicGroup {
        ClassicGroup {
            id,
            state: State::Empty,
            state_since_ms: Some(now_ms),
            protocol_type: None,
            protocol: None,
            generation: 0,
            leader: None,
            members: BTreeMap::new(),
            instances: BTreeMap::new(),
            pending_joins: BTreeMap::new(),
            pending_syncs: BTreeSet::new(),
            subscribed: None,
            join_deadline: Alarm::default(),
            sync_deadline: Alarm::default(),
        }
    }

    pub fn from_record(id: Text, record: GroupMetadataValue) -> ClassicGroup {
        let protocol = record.protocol.as_ref().map(Text::detach);
        let known = protocol.clone().unwrap_or_default();
        let mut group = ClassicGroup::new(id, record.current_state_timestamp);
        group.state_since_ms = Some(record.current_state_timestamp).filter(|&since| since != -1);
        group.state = if record.members.is_empty() { State::Empty } else { State::Stable };
        group.protocol_type = Some(record.protocol_type.detach()).filter(|kind| !kind.is_empty());
        group.generation = record.generation;
        for member in record.members {
            let id = member.member_id.detach();
            if group.members.contains_key(&id) {
                continue;
            }
            let mut member = Member::from_record(member, known.clone());
            // An instance id belongs to one member only, even if the log has two.
            let instance = member.instance_id.take();
            member.instance_id = instance.filter(|it| !group.instances.contains_key(it));
            group.instances.extend(member.instance_id.clone().map(|it| (it, id.clone())));
            group.members.insert(id, member);
        }
        let leader = record.leader.as_ref().map(Text::detach);
        group.leader = leader.filter(|leader| group.members.contains_key(leader));
        group.protocol = protocol;
        group.subscribed = group.read_subscriptions();
        group
    }

    /// The record of an empty or stable group.
    pub fn to_record(&self) -> GroupMetadataValue {
        let protocol = self.protocol.clone().unwrap_or_default();
        let members = self.members.iter().map(|(id, member)| member.to_record(id, &protocol));
        GroupMetadataValue {
            protocol_type: self.protocol_type.clone().unwrap_or_default(),
            generation: self.generation,
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            current_state_timestamp: self.state_since_ms.unwrap_or(-1),
            members: members.collect(),
        }
    }

    pub fn store(&self, ctx: &mut GroupContext<'_>) -> Result<(), WriteError> {
        let record: Record = super::record::group(&self.id, &self.to_record())?;
        ctx.append(vec![record]).map(drop)
    }

    pub fn state(&self) -> State {
        self.state
    }

    pub fn is_empty(&self) -> bool {
        self.state == State::Empty
    }

    pub fn has_consumers(&self) -> bool {
        self.protocol_type.as_ref().is_some_and(|kind| *kind == CONSUMER)
    }

    /// Whether members use offsets of `topic`. If a subscription cannot be read, all topics count as used.
    pub fn is_subscribed(&self, topic: &str) -> bool {
        match &self.subscribed {
            Some(topics) => topics.contains(topic),
            None => self.has_consumers(),
        }
    }

    pub(super) fn enter(&mut self, state: State, ctx: &GroupContext<'_>) {
        self.state = state;
        self.state_since_ms = Some(ctx.wall_ms);
    }

    pub(super) fn is_leader(&self, member_id: &str) -> bool {
        self.leader.as_ref().is_some_and(|leader| *leader == *member_id)
    }

    /// How long members may take to join again.
    pub(super) fn rebalance_timeout_ms(&self) -> u64 {
        let timeouts = self.members.values().map(|member| member.rebalance_timeout_ms);
        timeouts.max().unwrap_or(0).max(0) as u64
    }

    pub(super) fn all_joined(&self) -> bool {
        self.pending_joins.is_empty() && self.members.values().all(|it| it.joining.is_some())
    }

    /// Whether a member with this type and these protocols is compatible with the others.
    pub(super) fn supports(&self, kind: &str, protocols: &[JoinGroupRequestProtocol]) -> bool {
        if self.is_empty() {
            return !kind.is_empty() && !protocols.is_empty();
        }
        let supported = self.members.values().map(|it| it.protocols.iter().map(|it| &it.name));
        self.protocol_type.as_ref().is_some_and(|known| *known == *kind)
            && have_common_protocol(protocols, supported)
    }

    /// Chooses the protocol: of those that all members support, the one that most members prefer.
    pub(super) fn vote(&self) -> Option<Text> {
        let mut supporters: BTreeMap<&str, usize> = BTreeMap::new();
        for protocol in self.members.values().flat_map(|member| &member.protocols) {
            *supporters.entry(&protocol.name).or_default() += 1;
        }
        let mut votes: BTreeMap<&Text, usize> = BTreeMap::new();
        for member in self.members.values() {
            let is_common =
                |it: &&JoinGroupRequestProtocol| supporters[&*it.name] == self.members.len();
            if let Some(protocol) = member.protocols.iter().find(is_common) {
                *votes.entry(&protocol.name).or_default() += 1;
            }
        }
        votes.into_iter().max_by_key(|(_, votes)| *votes).map(|(name, _)| name.clone())
    }

    /// The topics of all subscriptions. `None` if the members are no consumers, or one has an unknown
    /// format.
    pub(super) fn read_subscriptions(&self) -> Option<BTreeSet<Text>> {
        if !self.has_consumers() {
            return None;
        }
        let mut topics = BTreeSet::new();
        for member in self.members.values() {
            let metadata = member.metadata(self.protocol.as_deref()?)?;
            let mut reader = Reader::new(metadata.clone());
            // All versions begin with the fields of the first one.
            reader.get::<i16>("version").ok()?;
            let subscription = ConsumerProtocolSubscription::decode(&mut reader, 0).ok()?;
            topics.extend(subscription.topics.iter().map(Text::detach));
        }
        Some(topics)
    }

    /// Whether the group knows the member, and no other member has taken over its instance id.
    pub(super) fn check_member(&self, id: &str, instance: Option<&Text>) -> Result<(), ErrorCode> {
        if let Some(instance) = instance {
            match self.instances.get(instance) {
                None => return Err(ErrorCode::UnknownMemberId),
                Some(current) if *current != *id => return Err(ErrorCode::FencedInstanceId),
                Some(_) => {}
            }
        }
        self.members.get(id).map(drop).ok_or(ErrorCode::UnknownMemberId)
    }

    /// Extends the session of a member.
    pub(super) fn refresh(&mut self, member_id: &Text, ctx: &mut GroupContext<'_>) {
        // The id in the request shares memory with the whole request, so the timer gets a copy.
        let Some((id, _)) = self.members.get_key_value(member_id) else { return };
        let timer = GroupTimer::Session(self.id.clone(), id.clone());
        let member = self.members.get_mut(member_id).expect("it was just found");
        let until = ctx.after_ms(member.session_timeout_ms.max(0) as u64);
        member.session.set(until, timer, ctx);
    }

    pub(super) fn assert_consistent(&self) {
        let statics = self.members.values().filter(|member| member.instance_id.is_some());
        assert_eq!(statics.count(), self.instances.len(), "a static member has one instance id");
        assert!(self.leader.as_ref().is_none_or(|leader| self.members.contains_key(leader)));
        assert!(!self.is_empty() || self.members.is_empty(), "an empty group has no member");
    }
}
