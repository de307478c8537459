//! The groups of one partition of `__consumer_offsets`: their members and their offsets.
//!
//! `classic` and its parts are groups whose leader assigns (JoinGroup, SyncGroup); `consumer` are those
//! for which the coordinator does (ConsumerGroupHeartbeat); `offsets` is what they committed, and `pending`
//! what transactions did that have not ended yet; `uncommitted` hides from readers what the log has not committed;
//! `admin` what operators see and delete; `record` how all
//! of it is stored.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use self::classic::ClassicGroup;
use self::consumer::ConsumerGroup;
use self::consumer::record::ConsumerRecord;
use self::consumer::settings::ConsumerConfig;
use self::join::Joiner;
use self::offsets::Offsets;
use self::pending::PendingOffsets;
use self::record::GroupRecord;
use self::uncommitted::UncommittedChanges;
use crate::coordinator::runtime::{
    Context, Record, ReplayError, RequestId, StateMachine, WriteError,
};
use crate::metadata::image::MetadataImage;
use crate::protocol::error::ErrorCode;
use crate::protocol::messages::heartbeat_request::HeartbeatRequest;
use crate::protocol::messages::join_group_request::JoinGroupRequest;
use crate::protocol::messages::join_group_response::JoinGroupResponse;
use crate::protocol::messages::leave_group_request::MemberIdentity;
use crate::protocol::messages::leave_group_response::MemberResponse;
use crate::protocol::messages::sync_group_request::SyncGroupRequest;
use crate::protocol::messages::sync_group_response::SyncGroupResponse;
use crate::protocol::wire::Text;
use crate::types::{Offset, ProducerId};

pub mod admin;
pub mod classic;
pub mod consumer;
pub mod expiration;
pub mod join;
pub mod member;
pub mod offsets;
pub mod pending;
mod rebalance;
pub mod record;
mod session;
mod size;
#[cfg(test)]
pub mod tests;
pub(crate) mod uncommitted;

/// The topic that keeps groups.
pub const TOPIC: &str = "__consumer_offsets";

/// The next check for old offsets comes after this time if the log has refused a deletion.
const EXPIRATION_RETRY_MS: u64 = 60_000;

pub type GroupContext<'a> = Context<'a, Groups>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupConfig {
    pub session_timeout_min_ms: i32,
    pub session_timeout_max_ms: i32,
    pub initial_rebalance_delay_ms: u64,
    /// Members of one group.
    pub size_max: usize,
    pub offset_metadata_max: usize,
    pub offsets_retention_ms: i64,
    pub expiration_interval_ms: u64,
    pub consumer: ConsumerConfig,
}

#[derive(Clone, Default)]
pub struct Groups {
    groups: BTreeMap<Text, Group>,
    /// The newest that this coordinator has seen.
    image: Option<Arc<MetadataImage>>,
    /// Where open transactions have offsets.
    in_transactions: BTreeMap<ProducerId, BTreeSet<Text>>,
    uncommitted: UncommittedChanges,
    /// Topics that were deleted, each with the end of the log at that time, until their offsets are deleted.
    deleted_topics: BTreeMap<Text, Offset>,
    /// Consumer groups that have a job to start.
    jobs_due: BTreeSet<Text>,
    jobs_started: u64,
}

#[derive(Clone)]
pub struct Group {
    pub members: ClassicGroup,
    /// Its members speak the newer protocol, some of them at least. `members` has none then.
    pub consumer: Option<Box<ConsumerGroup>>,
    pub offsets: Offsets,
    pub pending: PendingOffsets,
}

#[derive(Clone, Debug, PartialEq)]
pub enum GroupResponse {
    Join(JoinGroupResponse),
    Sync(SyncGroupResponse),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum GroupTimer {
    /// A member of a group was silent for long.
    Session(Text, Text),
    /// Ends a rebalance, or stores an empty group that the log has refused.
    Join(Text),
    Sync(Text),
    /// A member of a consumer group takes long to give up partitions, or to join again.
    Rebalance(Text, Text),
    /// Old offsets are looked for.
    Expiration,
    /// The log has refused to delete the offsets of deleted topics.
    DeletedTopics,
}

impl Group {
    fn new(id: Text, now_ms: i64) -> Group {
        let (offsets, pending) = (Offsets::default(), PendingOffsets::default());
        Group { members: ClassicGroup::new(id, now_ms), consumer: None, offsets, pending }
    }
}

/// Why a request of the newer protocol is refused, as its sender is told.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct GroupError {
    pub code: ErrorCode,
    pub message: String,
}

impl GroupError {
    pub fn new(code: ErrorCode, message: &str) -> GroupError {
        GroupError { code, message: message.to_owned() }
    }

    pub fn not_found(message: &str) -> GroupError {
        GroupError::new(ErrorCode::GroupIdNotFound, message)
    }

    fn not_consumer(group_id: &str) -> GroupError {
        GroupError::not_found(&format!("Group {group_id} is not a consumer group."))
    }

    fn unknown(member_id: &str, group_id: &str) -> GroupError {
        let message = format!("Member {member_id} is not a member of group {group_id}.");
        GroupError::new(ErrorCode::UnknownMemberId, &message)
    }

    fn full(size_max: usize) -> GroupError {
        let message =
            format!("The consumer group has reached its maximum capacity of {size_max} members.");
        GroupError::new(ErrorCode::GroupMaxSizeReached, &message)
    }
}

impl From<WriteError> for GroupError {
    fn from(error: WriteError) -> GroupError {
        GroupError::new(error.code(), &error.to_string())
    }
}

impl StateMachine for Groups {
    type Response = GroupResponse;
    type Timer = GroupTimer;
    type Config = GroupConfig;

    const HAS_READS_WITHOUT_COMMIT: bool = true;

    fn replay(&mut self, at: Offset, record: Record) -> Result<(), ReplayError> {
        match record::decode(record)? {
            GroupRecord::Offset(key, Some(value)) => {
                // A group that only has offsets has no record of its own.
                let group = self.group_or_new(&key.group, value.commit_timestamp);
                group.offsets.replay(&key.topic, key.partition, value, at);
            }
            GroupRecord::Offset(key, None) => {
                if let Some(group) = self.groups.get_mut(&key.group) {
                    group.offsets.remove(&key.topic, key.partition);
                    group.pending.remove(&key.topic, key.partition);
                }
            }
            GroupRecord::Group(key, Some(value)) => {
                let group = self.group_or_new(&key.group, value.current_state_timestamp);
                group.members = ClassicGroup::from_record(group.members.id.clone(), value);
                group.consumer = None;
            }
            GroupRecord::Group(key, None) => {
                // Kafka also deletes this record when the group changes to the newer protocol. Its
                // offsets stay valid then.
                let has_offsets = |group: &Group| {
                    !group.offsets.is_empty()
                        || !group.pending.is_empty()
                        || group.consumer.is_some()
                };
                if self.groups.get(&key.group).is_some_and(has_offsets) {
                    let group = self.group_or_new(&key.group, 0);
                    group.members = ClassicGroup::new(group.members.id.clone(), 0);
                } else {
                    self.groups.remove(&key.group);
                }
            }
            GroupRecord::Consumer(id, record) => self.replay_consumer(&id, record),
        }
        Ok(())
    }

    fn replay_in_transaction(
        &mut self,
        producer: ProducerId,
        at: Offset,
        record: Record,
    ) -> Result<(), ReplayError> {
        // Nothing but offsets is committed in transactions.
        if let GroupRecord::Offset(key, Some(value)) = record::decode(record)? {
            let group = self.group_or_new(&key.group, value.commit_timestamp);
            let id = group.members.id.clone();
            group.pending.add(producer, &key.topic, key.partition, value, at);
            self.in_transactions.entry(producer).or_default().insert(id);
        }
        Ok(())
    }

    fn on_transaction_end(&mut self, producer: ProducerId, aborts: bool) {
        for id in self.in_transactions.remove(&producer).into_iter().flatten() {
            let Some(group) = self.groups.get_mut(&id) else { continue };
            let decided = group.pending.take(producer);
            if !aborts {
                group.offsets.merge(decided);
            }
        }
    }

    fn on_loaded(&mut self, ctx: &mut GroupContext<'_>) {
        let image = self.image.clone().unwrap_or_default();
        for group in self.groups.values_mut() {
            match &mut group.consumer {
                Some(consumer) => consumer.on_loaded(&image, ctx),
                None => group.members.on_loaded(ctx),
            }
        }
        // The policy may have changed, or the last coordinator has stopped just before a downgrade.
        let consumers = self.groups.iter().filter(|(_, group)| group.consumer.is_some());
        for id in consumers.map(|(id, _)| id.clone()).collect::<Vec<Text>>() {
            self.after_member_event(&id, ctx);
        }
        ctx.schedule(ctx.after_ms(ctx.config.expiration_interval_ms), GroupTimer::Expiration);
    }

    fn size_bytes(&self) -> usize {
        self.groups.values().map(size::of_group).sum()
    }

    fn has_work(&self) -> bool {
        !self.jobs_due.is_empty()
    }

    fn on_metadata(&mut self, image: &Arc<MetadataImage>) {
        self.image = Some(image.clone());
    }

    fn on_timer(&mut self, timer: GroupTimer, ctx: &mut GroupContext<'_>) {
        if let GroupTimer::Session(id, _) | GroupTimer::Rebalance(id, _) = &timer
            && self.groups.get(id).is_some_and(|group| group.consumer.is_some())
        {
            return self.on_consumer_timer(&timer, ctx);
        }
        let mut with = |id: &Text, then: &dyn Fn(&mut ClassicGroup, &mut GroupContext<'_>)| {
            if let Some(group) = self.groups.get_mut(id) {
                then(&mut group.members, ctx);
            }
        };
        match timer {
            GroupTimer::Session(id, member) => {
                with(&id, &|group, ctx| group.on_session_end(&member, ctx));
            }
            GroupTimer::Join(id) => with(&id, &ClassicGroup::on_join_deadline),
            GroupTimer::Sync(id) => with(&id, &ClassicGroup::on_sync_deadline),
            // Its group was one of consumers until just now.
            GroupTimer::Rebalance(..) => {}
            GroupTimer::DeletedTopics => self.delete_offsets_of_deleted_topics(ctx),
            GroupTimer::Expiration => {
                let interval_ms = ctx.config.expiration_interval_ms;
                let wait_ms = match self.expire_offsets(ctx) {
                    true => interval_ms,
                    false => interval_ms.min(EXPIRATION_RETRY_MS),
                };
                ctx.schedule(ctx.after_ms(wait_ms), GroupTimer::Expiration);
            }
        }
    }
}

impl Groups {
    fn group_or_new(&mut self, id: &Text, now_ms: i64) -> &mut Group {
        if !self.groups.contains_key(id) {
            let id = id.detach();
            self.groups.insert(id.clone(), Group::new(id, now_ms));
        }
        self.groups.get_mut(id).expect("it was just put there")
    }

    fn replay_consumer(&mut self, id: &Text, record: ConsumerRecord) {
        let (is_end, is_deletion) =
            (matches!(record, ConsumerRecord::Epoch(None)), record.is_deletion());
        let is_known = self.groups.get(id).is_some_and(|group| group.consumer.is_some());
        if !is_known && is_deletion {
            return;
        }
        let group = self.group_or_new(id, 0);
        let name = &group.members.id;
        let new = || Box::new(ConsumerGroup::new(name.clone()));
        group.consumer.get_or_insert_with(new).apply(record);
        if is_end {
            group.consumer = None;
            if group.offsets.is_empty() && group.pending.is_empty() {
                self.groups.remove(id);
            }
        }
    }

    /// The consumer group of a classic request, if it is one, and the topics that it needs.
    fn consumer(&mut self, id: &str) -> Option<(&mut ConsumerGroup, Arc<MetadataImage>)> {
        let consumer = self.groups.get_mut(id)?.consumer.as_mut()?;
        Some((consumer, self.image.clone().unwrap_or_default()))
    }

    /// Answers when the next generation begins, or at once.
    pub fn on_join(
        &mut self,
        request: &JoinGroupRequest,
        joiner: &Joiner,
        ctx: &mut GroupContext<'_>,
    ) {
        let response = |code: ErrorCode| {
            let (error_code, member_id) = (code.code(), request.member_id.clone());
            let response =
                JoinGroupResponse { error_code, member_id, ..JoinGroupResponse::default() };
            GroupResponse::Join(response)
        };
        let names = [&joiner.client_id, &request.protocol_type]
            .into_iter()
            .chain(&request.group_instance_id);
        let bytes =
            size::MEMBER_BYTES + size::of_names(names) + size::of_protocols(&request.protocols);
        if let Err(error) = self.reserve(&request.group_id, bytes, ctx) {
            return ctx.respond(joiner.request, response(error.code()));
        }
        if let Some((consumer, image)) = self.consumer(&request.group_id) {
            if !consumer.is_empty() {
                let response = consumer.on_classic_join(request, joiner, &image, ctx);
                self.after_member_event(&request.group_id, ctx);
                return ctx.respond(joiner.request, GroupResponse::Join(response));
            }
            if !request.member_id.is_empty() {
                return ctx.respond(joiner.request, response(ErrorCode::UnknownMemberId));
            }
            if let Err(error) = self.make_classic(&request.group_id, &image, ctx) {
                return ctx.respond(joiner.request, response(error.code()));
            }
        }
        if !self.groups.contains_key(&request.group_id) {
            if !request.member_id.is_empty() {
                return ctx.respond(joiner.request, response(ErrorCode::UnknownMemberId));
            }
            let group = Group::new(request.group_id.detach(), ctx.wall_ms);
            if let Err(error) = group.members.store(ctx) {
                return ctx.respond(joiner.request, response(error.code()));
            }
            self.groups.insert(group.members.id.clone(), group);
        }
        let group = self.groups.get_mut(&request.group_id).expect("it is there now");
        group.members.on_join(request, joiner, ctx);
    }

    /// Answers when the leader has assigned, or at once.
    pub fn on_sync(
        &mut self,
        request: &SyncGroupRequest,
        waiting: RequestId,
        ctx: &mut GroupContext<'_>,
    ) {
        if let Some((consumer, image)) = self.consumer(&request.group_id) {
            let response = consumer.on_classic_sync(request, &image, ctx);
            return ctx.respond(waiting, GroupResponse::Sync(response));
        }
        match self.groups.get_mut(&request.group_id) {
            Some(group) => group.members.on_sync(request, waiting, ctx),
            None => {
                let error_code = ErrorCode::UnknownMemberId.code();
                let response = SyncGroupResponse { error_code, ..SyncGroupResponse::default() };
                ctx.respond(waiting, GroupResponse::Sync(response));
            }
        }
    }

    pub fn on_heartbeat(
        &mut self,
        request: &HeartbeatRequest,
        ctx: &mut GroupContext<'_>,
    ) -> Result<(), ErrorCode> {
        if let Some((consumer, image)) = self.consumer(&request.group_id) {
            let result = consumer.on_classic_heartbeat(request, &image, ctx);
            self.after_member_event(&request.group_id, ctx);
            return result;
        }
        let group = self.groups.get_mut(&request.group_id).ok_or(ErrorCode::UnknownMemberId)?;
        group.members.on_heartbeat(request, ctx)
    }

    pub fn on_leave(
        &mut self,
        group_id: &str,
        leaving: &[MemberIdentity],
        ctx: &mut GroupContext<'_>,
    ) -> Vec<MemberResponse> {
        if let Some((consumer, image)) = self.consumer(group_id) {
            let left = consumer.on_classic_leave(leaving, &image, ctx);
            self.after_member_event(group_id, ctx);
            return left;
        }
        match self.groups.get_mut(group_id) {
            Some(group) => group.members.on_leave(leaving, ctx),
            None => {
                let unknown = leaving.iter().map(|member| MemberResponse {
                    member_id: member.member_id.clone(),
                    group_instance_id: member.group_instance_id.clone(),
                    error_code: ErrorCode::UnknownMemberId.code(),
                });
                unknown.collect()
            }
        }
    }
}
