//! Members of a consumer group that speak the older protocol, while their application is updated.
//!
//! They join again to learn of a change, and SyncGroup tells them what they have. Nobody of them leads:
//! the coordinator assigns.

use std::sync::Arc;

use bytes::Bytes;
use ottla_base::types::cold::ColdCollect;
use ottla_metadata::image::MetadataImage;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::consumer_group_member_metadata_value::{
    ClassicMemberMetadata, ClassicProtocol, ConsumerGroupMemberMetadataValue,
};
use ottla_protocol::messages::consumer_protocol_assignment::{
    ConsumerProtocolAssignment, TopicPartition,
};
use ottla_protocol::messages::consumer_protocol_subscription::ConsumerProtocolSubscription;
use ottla_protocol::messages::heartbeat_request::HeartbeatRequest;
use ottla_protocol::messages::join_group_request::{JoinGroupRequest, JoinGroupRequestProtocol};
use ottla_protocol::messages::join_group_response::JoinGroupResponse;
use ottla_protocol::messages::leave_group_request::MemberIdentity;
use ottla_protocol::messages::leave_group_response::MemberResponse;
use ottla_protocol::messages::sync_group_request::SyncGroupRequest;
use ottla_protocol::messages::sync_group_response::SyncGroupResponse;
use ottla_protocol::wire::reader::Reader;
use ottla_protocol::wire::writer::Writer;
use ottla_protocol::wire::{Message, Text};

use crate::group::assigned::draft::Draft;
use crate::group::assigned::reconcile::{MemberState, PartitionSet, by_topic};
use crate::group::classic::CONSUMER;
use crate::group::consumer::{ConsumerGroup, ConsumerMember};
use crate::group::join::{Joiner, MEMBER_ID_REQUIRED_SINCE};
use crate::group::member::have_common_protocol;
use crate::group::{GroupContext, GroupError};
use crate::notice::LEFT;

/// The newest format of subscriptions and assignments that we know. Newer ones begin like it.
const FORMAT_MAX: i16 = 3;

impl ConsumerGroup {
    pub fn on_classic_join(
        &mut self,
        request: &JoinGroupRequest,
        joiner: &Joiner,
        image: &Arc<MetadataImage>,
        ctx: &mut GroupContext<'_>,
    ) -> JoinGroupResponse {
        let joined = self.classic_join(request, joiner, image, ctx);
        joined.unwrap_or_else(|(code, member_id)| JoinGroupResponse {
            error_code: code.code(),
            member_id,
            ..JoinGroupResponse::default()
        })
    }

    fn classic_join(
        &mut self,
        request: &JoinGroupRequest,
        joiner: &Joiner,
        image: &Arc<MetadataImage>,
        ctx: &mut GroupContext<'_>,
    ) -> Result<JoinGroupResponse, (ErrorCode, Text)> {
        let refused = |code| (code, request.member_id.clone());
        let (instance, is_new) = (request.group_instance_id.as_ref(), request.member_id.is_empty());
        if self.is_full_for(&request.member_id, instance, ctx.config.consumer.membership.size_max) {
            return Err(refused(ErrorCode::GroupMaxSizeReached));
        }
        let first = request.protocols.first().filter(|_| self.supports(request, ctx));
        let subscription = first.and_then(|first| read_subscription(&first.metadata));
        let (Some(first), Some(subscription)) = (first, subscription) else {
            return Err(refused(ErrorCode::InconsistentGroupProtocol));
        };
        if is_new && instance.is_none() && joiner.version >= MEMBER_ID_REQUIRED_SINCE {
            return Err((ErrorCode::MemberIdRequired, Text::from(joiner.unique.to_string())));
        }
        let member_id = match is_new {
            true => Text::from(joiner.unique.to_string()),
            false => request.member_id.detach(),
        };
        if !is_new && instance.is_some() {
            self.find(&member_id, instance).map_err(|error| refused(error.code))?;
        }
        let settings = ctx.config.consumer.of_group(&self.id, image);
        let predecessor = self.predecessor(&member_id, instance);
        let before = self.members.get(&member_id).map(|member| member.current.clone());
        let mut draft = Draft::new(self, image, ctx);
        if is_new {
            draft.join(&member_id, instance, true).map_err(|error| refused(error.code))?;
        }
        let owned = owned_partitions(&subscription, image);
        let is_changed = draft.update_member(&member_id, about(request, joiner, subscription));
        draft.update_epoch(is_changed);
        draft.update_targets(&settings, ctx.wall_ms);
        draft.reconcile(&member_id, Some(&owned));
        draft.commit(Vec::new(), ctx).map_err(|error| refused(error.code()))?;
        self.end_sessions(predecessor.as_slice(), ctx);
        self.refresh(&member_id, session_ms(request.session_timeout_ms), before.as_ref(), ctx);
        self.expect_progress(&member_id, ctx);
        Ok(JoinGroupResponse {
            generation_id: self.members[&member_id].current.epoch,
            protocol_type: Some(Text::from(CONSUMER)),
            protocol_name: Some(first.name.detach()),
            member_id,
            ..JoinGroupResponse::default()
        })
    }

    /// Whether somebody with these protocols can be a member beside the other classic ones.
    fn supports(&self, request: &JoinGroupRequest, ctx: &GroupContext<'_>) -> bool {
        let predecessor = self.predecessor(&request.member_id, request.group_instance_id.as_ref());
        let place = predecessor.as_ref().unwrap_or(&request.member_id);
        // The policy may have changed while the group had classic members. They can stay.
        let is_known = self.members.get(place).is_some_and(|member| member.is_classic());
        if !is_known && !ctx.config.consumer.migration.allows_mixed_groups() {
            return false;
        }
        let others = self.members.iter().filter(|(id, _)| *id != place);
        let classic = others.filter_map(|(_, it)| it.about.classic_member_metadata.as_ref());
        let supported = classic.map(|it| it.supported_protocols.iter().map(|it| &it.name));
        request.protocol_type == CONSUMER && have_common_protocol(&request.protocols, supported)
    }

    /// A classic member has to ask again within its rebalance timeout.
    fn expect_progress(&mut self, id: &Text, ctx: &mut GroupContext<'_>) {
        let timer = self.rebalance_timer(id);
        let wait_ms = session_ms(self.members[id].about.rebalance_timeout_ms);
        let alarms = self.alarms.entry(id.clone()).or_default();
        alarms.rebalance.set(ctx.after_ms(wait_ms), timer, ctx);
    }

    fn check_classic(
        &self,
        id: &Text,
        instance: Option<&Text>,
        generation: i32,
    ) -> Result<Text, ErrorCode> {
        let id = self.find(id, instance).map_err(|error| error.code)?;
        let member = &self.members[&id];
        if member.about.classic_member_metadata.is_none() {
            return Err(ErrorCode::UnknownMemberId);
        }
        if generation != member.current.epoch {
            return Err(ErrorCode::IllegalGeneration);
        }
        Ok(id)
    }

    pub fn on_classic_sync(
        &mut self,
        request: &SyncGroupRequest,
        image: &MetadataImage,
        ctx: &mut GroupContext<'_>,
    ) -> SyncGroupResponse {
        self.classic_sync(request, image, ctx).unwrap_or_else(|code| SyncGroupResponse {
            error_code: code.code(),
            ..SyncGroupResponse::default()
        })
    }

    fn classic_sync(
        &mut self,
        request: &SyncGroupRequest,
        image: &MetadataImage,
        ctx: &mut GroupContext<'_>,
    ) -> Result<SyncGroupResponse, ErrorCode> {
        let instance = request.group_instance_id.as_ref();
        let id = self.check_classic(&request.member_id, instance, request.generation_id)?;
        let member = &self.members[&id];
        let protocol = member.protocol();
        let is_other =
            |said: &Option<Text>, known: &str| said.as_ref().is_some_and(|it| **it != *known);
        if is_other(&request.protocol_type, CONSUMER)
            || is_other(&request.protocol_name, &protocol.name)
        {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        let is_revoking = member.current.state == MemberState::UnrevokedPartitions;
        if member.current.epoch != self.assignment_epoch && !is_revoking {
            return Err(ErrorCode::RebalanceInProgress);
        }
        let assignment = member.assignment(image);
        let response = SyncGroupResponse {
            protocol_type: Some(Text::from(CONSUMER)),
            protocol_name: Some(protocol.name.clone()),
            assignment,
            ..SyncGroupResponse::default()
        };
        if !is_revoking {
            let timer = self.rebalance_timer(&id);
            self.alarms.entry(id).or_default().rebalance.clear(&timer, ctx);
        }
        Ok(response)
    }

    pub fn on_classic_heartbeat(
        &mut self,
        request: &HeartbeatRequest,
        image: &Arc<MetadataImage>,
        ctx: &mut GroupContext<'_>,
    ) -> Result<(), ErrorCode> {
        let instance = request.group_instance_id.as_ref();
        let id = self.check_classic(&request.member_id, instance, request.generation_id)?;
        // If all members are classic ones, nobody else notices that a topic has grown.
        let settings = ctx.config.consumer.of_group(&self.id, image);
        let mut draft = Draft::new(self, image, ctx);
        draft.update_epoch(false);
        draft.update_targets(&settings, ctx.wall_ms);
        // If the log refuses that, the member keeps its session and its partitions.
        let is_stored = draft.commit(Vec::new(), ctx).is_ok();
        let member = &self.members[&id];
        let (timeout, current) = (member.session_timeout_ms(), &member.current);
        let target = self.targets.get(&id).into_iter().flatten();
        let is_free = |partition: &_| !self.kind.owners.contains_key(partition);
        // Another assignment is there, or can be had.
        let must_join = current.epoch != self.assignment_epoch
            || match current.state {
                MemberState::Stable => false,
                MemberState::UnrevokedPartitions => true,
                MemberState::UnreleasedPartitions => target.into_iter().any(is_free),
            };
        let timer = self.session_timer(&id);
        let alarms = self.alarms.entry(id.clone()).or_default();
        alarms.session.set(ctx.after_ms(timeout), timer, ctx);
        if !must_join || !is_stored {
            return Ok(());
        }
        if !alarms.rebalance.is_set() {
            self.expect_progress(&id, ctx);
        }
        Err(ErrorCode::RebalanceInProgress)
    }

    /// LeaveGroup. Operators remove members of either protocol with it, static ones by their instance alone.
    pub fn on_classic_leave(
        &mut self,
        leaving: &[MemberIdentity],
        image: &Arc<MetadataImage>,
        ctx: &mut GroupContext<'_>,
    ) -> Vec<MemberResponse> {
        let find = |member: &MemberIdentity| {
            let instance = member.group_instance_id.as_ref();
            if member.member_id.is_empty() {
                let named = instance.and_then(|instance| self.instances.get(instance));
                return named.cloned().ok_or(ErrorCode::UnknownMemberId);
            }
            self.find(&member.member_id, instance).map_err(|error| error.code)
        };
        let found: Vec<Result<Text, ErrorCode>> = leaving.iter().map(find).collect();
        let mut removed: Vec<Text> = found.iter().flatten().cloned().collect();
        removed.sort_unstable();
        removed.dedup();
        let fenced =
            if removed.is_empty() { Ok(()) } else { self.fence(&removed, LEFT, image, ctx) };
        let response = |(member, found): (&MemberIdentity, Result<Text, ErrorCode>)| {
            let error = found.err().or(fenced.as_ref().err().map(|error| error.code));
            MemberResponse {
                member_id: member.member_id.clone(),
                group_instance_id: member.group_instance_id.clone(),
                error_code: error.unwrap_or(ErrorCode::None).code(),
            }
        };
        leaving.iter().zip(found).map(response).collect()
    }
}

impl ConsumerMember {
    /// The one that a classic member was told to use.
    pub(super) fn protocol(&self) -> ClassicProtocol {
        let classic = self.about.classic_member_metadata.as_ref();
        classic.and_then(|classic| classic.supported_protocols.first().cloned()).unwrap_or_default()
    }

    pub(super) fn session_timeout_ms(&self) -> u64 {
        let classic = self.about.classic_member_metadata.as_ref();
        classic.map_or(0, |classic| session_ms(classic.session_timeout_ms))
    }

    /// What it has, in the format of its subscription.
    pub(super) fn assignment(&self, image: &MetadataImage) -> Bytes {
        let topics = by_topic(self.current.assigned.keys()).into_iter();
        let topics = topics.filter_map(|(topic, partitions)| {
            let topic = Text::new(&image.topic_by_id(topic)?.name);
            Some(TopicPartition { topic, partitions })
        });
        let assigned =
            ConsumerProtocolAssignment { assigned_partitions: topics.collect(), user_data: None };
        let version = format_of(&self.protocol().metadata).unwrap_or(0);
        let mut writer = Writer::new();
        let written =
            writer.put("version", &version).and_then(|()| assigned.encode(&mut writer, version));
        written.map(|()| writer.finish().to_bytes()).unwrap_or_default()
    }
}

fn session_ms(timeout_ms: i32) -> u64 {
    timeout_ms.max(0) as u64
}

pub(super) fn format_of(metadata: &Bytes) -> Option<i16> {
    let version = Reader::new(metadata.clone()).get::<i16>("version").ok()?;
    (version >= 0).then_some(version.min(FORMAT_MAX))
}

pub(super) fn read_subscription(metadata: &Bytes) -> Option<ConsumerProtocolSubscription> {
    let version = format_of(metadata)?;
    let mut reader = Reader::new(metadata.clone());
    reader.get::<i16>("version").ok()?;
    ConsumerProtocolSubscription::decode(&mut reader, version).ok()
}

/// What a member brings along. One that rebalances eagerly has given up everything.
fn owned_partitions(
    subscription: &ConsumerProtocolSubscription,
    image: &MetadataImage,
) -> PartitionSet {
    let topics = subscription.owned_partitions.iter().filter_map(|owned| {
        let topic = image.topic_ids.get(&*owned.topic).copied()?;
        Some(owned.partitions.iter().map(move |&index| (topic, index)))
    });
    topics.flatten().cold_collect()
}

fn about(
    request: &JoinGroupRequest,
    joiner: &Joiner,
    subscription: ConsumerProtocolSubscription,
) -> ConsumerGroupMemberMetadataValue {
    let protocol = |protocol: &JoinGroupRequestProtocol| ClassicProtocol {
        name: protocol.name.clone(),
        metadata: protocol.metadata.clone(),
    };
    let mut topics = subscription.topics;
    topics.sort_unstable();
    topics.dedup();
    ConsumerGroupMemberMetadataValue {
        instance_id: request.group_instance_id.clone(),
        rack_id: subscription.rack_id,
        client_id: joiner.client_id.clone(),
        client_host: joiner.client_host.clone(),
        subscribed_topic_names: topics,
        subscribed_topic_regex: Some(Text::default()),
        // Version 0 has one timeout for both.
        rebalance_timeout_ms: match request.rebalance_timeout_ms {
            -1 => request.session_timeout_ms,
            requested => requested,
        },
        server_assignor: None,
        classic_member_metadata: Some(ClassicMemberMetadata {
            session_timeout_ms: request.session_timeout_ms,
            supported_protocols: request.protocols.iter().map(protocol).collect(),
        }),
    }
}

impl From<GroupError> for ErrorCode {
    fn from(error: GroupError) -> ErrorCode {
        error.code
    }
}
