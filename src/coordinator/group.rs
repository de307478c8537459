//! The groups of one partition of `__consumer_offsets`: their members and their offsets. Pure, with its submodules.
//!
//! A group is of one `kind`. In a `classic` one the leader assigns (JoinGroup, SyncGroup). In `consumer`, `share`
//! and `streams` groups the coordinator does, and `assigned` has what these three have in common. `offsets` is what
//! members committed, and `pending` what transactions did that have not ended yet; `uncommitted` hides from readers
//! what the log has not committed; `admin` is what operators see and delete; `record` how all of it is stored.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_base::types::{Offset, ProducerId};
use ottla_metadata::image::MetadataImage;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::heartbeat_request::HeartbeatRequest;
use ottla_protocol::messages::join_group_request::JoinGroupRequest;
use ottla_protocol::messages::join_group_response::JoinGroupResponse;
use ottla_protocol::messages::leave_group_request::MemberIdentity;
use ottla_protocol::messages::leave_group_response::MemberResponse;
use ottla_protocol::messages::sync_group_request::SyncGroupRequest;
use ottla_protocol::messages::sync_group_response::SyncGroupResponse;
use ottla_protocol::wire::Text;

use self::assigned::settings::MembershipConfig;
use self::classic::ClassicGroup;
use self::consumer::ConsumerGroup;
use self::consumer::settings::ConsumerConfig;
use self::join::Joiner;
use self::kind::GroupKind;
use self::offsets::Offsets;
use self::pending::PendingOffsets;
use self::record::GroupRecord;
use self::streams::settings::StreamsConfig;
use self::uncommitted::UncommittedChanges;
use crate::runtime::{Context, Record, ReplayError, RequestId, StateMachine, WriteError};

pub mod admin;
pub mod assigned;
pub mod classic;
pub mod consumer;
pub mod expiration;
pub mod job;
pub mod join;
pub mod kind;
pub mod member;
pub mod offsets;
pub mod pending;
mod rebalance;
pub mod record;
mod session;
pub mod share;
mod size;
pub mod streams;
#[cfg(test)]
pub mod tests;
pub mod uncommitted;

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
    pub share: MembershipConfig,
    pub streams: StreamsConfig,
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
    /// Groups that have a job to start.
    jobs_due: BTreeSet<Text>,
    jobs_started: u64,
    /// Share groups whose state at the share coordinators is to be initialized or deleted.
    state_changes_due: BTreeSet<Text>,
}

#[derive(Clone)]
pub struct Group {
    pub id: Text,
    pub kind: GroupKind,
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
    /// A member takes long to give up partitions or tasks, or to join again.
    Rebalance(Text, Text),
    /// Old offsets are looked for.
    Expiration,
    /// The log has refused to delete the offsets of deleted topics.
    DeletedTopics,
    /// A streams group has waited for more members after its first one.
    InitialDelay(Text),
    /// A share group repeats a change of its state that has failed.
    ShareState(Text),
}

impl Group {
    fn new(id: Text, now_ms: i64) -> Group {
        let (offsets, pending) = (Offsets::default(), PendingOffsets::default());
        Group { kind: GroupKind::empty(&id, now_ms), id, offsets, pending }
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

    fn invalid(message: &str) -> GroupError {
        GroupError::new(ErrorCode::InvalidRequest, message)
    }

    /// Refuses a request for the first of these defects that it has.
    fn first_of(defects: &[(bool, &str)]) -> Result<(), GroupError> {
        let found = defects.iter().find(|(is_present, _)| *is_present);
        found.map_or(Ok(()), |(_, message)| Err(GroupError::invalid(message)))
    }

    fn missing(group_id: &str) -> GroupError {
        GroupError::not_found(&format!("Group {group_id} not found."))
    }

    fn other_kind(group_id: &str, expected: &str) -> GroupError {
        GroupError::not_found(&format!("Group {group_id} is not a {expected} group."))
    }

    fn unknown(member_id: &str, group_id: &str) -> GroupError {
        let message = format!("Member {member_id} is not a member of group {group_id}.");
        GroupError::new(ErrorCode::UnknownMemberId, &message)
    }

    fn full(kind: &str, size_max: usize) -> GroupError {
        let message =
            format!("The {kind} group has reached its maximum capacity of {size_max} members.");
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
                let classic = ClassicGroup::from_record(group.id.clone(), value);
                group.kind = GroupKind::Classic(Box::new(classic));
            }
            GroupRecord::Group(key, None) => {
                if self.classic(&key.group).is_some() {
                    self.replay_end(&key.group);
                }
            }
            GroupRecord::Consumer(id, change) => self.replay_change(&id, change),
            GroupRecord::Share(id, change) => self.replay_change(&id, change),
            GroupRecord::Streams(id, change) => self.replay_change(&id, change),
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
            let id = group.id.clone();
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
        let image = self.image();
        self.groups.values_mut().for_each(|group| group.on_loaded(&image, ctx));
        // The policy may have changed, or the last coordinator has left a downgrade or other work undone.
        let assigned = self.groups.values().filter(|group| group.classic().is_none());
        for id in assigned.map(|group| group.id.clone()).collect::<Vec<Text>>() {
            self.after_member_event(&id, ctx);
            self.check_share_state(&id);
        }
        ctx.schedule(ctx.after_ms(ctx.config.expiration_interval_ms), GroupTimer::Expiration);
    }

    fn size_bytes(&self) -> usize {
        self.groups.values().map(size::of_group).sum()
    }

    fn has_work(&self) -> bool {
        !self.jobs_due.is_empty() || !self.state_changes_due.is_empty()
    }

    fn on_metadata(&mut self, image: &Arc<MetadataImage>) {
        self.image = Some(image.clone());
    }

    fn on_timer(&mut self, timer: GroupTimer, ctx: &mut GroupContext<'_>) {
        match &timer {
            GroupTimer::Session(id, member) | GroupTimer::Rebalance(id, member) => {
                self.on_member_timer((id, member), &timer, ctx);
            }
            GroupTimer::Join(id) => {
                if let Some(group) = self.classic(id) {
                    group.on_join_deadline(ctx);
                }
            }
            GroupTimer::Sync(id) => {
                if let Some(group) = self.classic(id) {
                    group.on_sync_deadline(ctx);
                }
            }
            GroupTimer::InitialDelay(id) => self.on_initial_delay_end(id, ctx),
            GroupTimer::ShareState(id) => self.on_share_state_timer(id),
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

    fn image(&self) -> Arc<MetadataImage> {
        self.image.clone().unwrap_or_default()
    }

    /// A request may have waited while a newer image came, or bring one that is news here.
    fn newest_image(&mut self, image: &Arc<MetadataImage>) -> Arc<MetadataImage> {
        let known = self.image.take().filter(|known| known.provenance.end > image.provenance.end);
        self.image.insert(known.unwrap_or_else(|| image.clone())).clone()
    }

    /// The consumer group of a classic request, if it is one, and the topics that it needs.
    fn consumer(&mut self, id: &str) -> Option<(&mut ConsumerGroup, Arc<MetadataImage>)> {
        self.assigned(id)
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
        match self.classic_for_join(request, ctx) {
            Ok(group) => group.on_join(request, joiner, ctx),
            Err(code) => ctx.respond(joiner.request, response(code)),
        }
    }

    /// Creates the group if it is missing, or in the place of an empty streams group.
    fn classic_for_join(
        &mut self,
        request: &JoinGroupRequest,
        ctx: &mut GroupContext<'_>,
    ) -> Result<&mut ClassicGroup, ErrorCode> {
        let id = &request.group_id;
        if self.classic(id).is_none() {
            let deletion = match self.groups.get(id).map(|group| &group.kind) {
                None => Ok(Vec::new()),
                Some(GroupKind::Streams(streams)) if streams.is_empty() => streams.deletion(),
                Some(_) => return Err(ErrorCode::InconsistentGroupProtocol),
            };
            if !request.member_id.is_empty() {
                return Err(ErrorCode::UnknownMemberId);
            }
            let classic = ClassicGroup::new(id.detach(), ctx.wall_ms);
            let store = || {
                let mut records = deletion?;
                records.push(record::group(id, &classic.to_record())?);
                ctx.append(records)
            };
            store().map_err(WriteError::code)?;
            self.group_or_new(id, ctx.wall_ms).kind = GroupKind::Classic(Box::new(classic));
        }
        Ok(self.classic(id).expect("it is there now"))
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
        match self.classic(&request.group_id) {
            Some(group) => group.on_sync(request, waiting, ctx),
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
        let group = self.classic(&request.group_id).ok_or(ErrorCode::UnknownMemberId)?;
        group.on_heartbeat(request, ctx)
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
        match self.classic(group_id) {
            Some(group) => group.on_leave(leaving, ctx),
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
