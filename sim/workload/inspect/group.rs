//! A group of the inspector's own. Nobody else is in it, so every answer about it is known.

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::types::{NodeId, TopicId};
use ottla_client::CallError;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::delete_groups_request::DeleteGroupsRequest;
use ottla_protocol::messages::describe_groups_request::DescribeGroupsRequest;
use ottla_protocol::messages::describe_groups_response::DescribedGroup;
use ottla_protocol::messages::heartbeat_request::HeartbeatRequest;
use ottla_protocol::messages::join_group_request::{JoinGroupRequest, JoinGroupRequestProtocol};
use ottla_protocol::messages::leave_group_request::{LeaveGroupRequest, MemberIdentity};
use ottla_protocol::messages::list_groups_request::ListGroupsRequest;
use ottla_protocol::messages::metadata_response::MetadataResponseTopic;
use ottla_protocol::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ottla_protocol::messages::offset_delete_request::{
    OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use ottla_protocol::messages::offset_fetch_request::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
};
use ottla_protocol::messages::sync_group_request::{SyncGroupRequest, SyncGroupRequestAssignment};
use ottla_protocol::wire::{Request, Text};

use super::{InspectError, Inspector, NOT_ASKED, check_coordinator, expect_equal};

/// Everything that may be done to a group, a bit for each (KIP-430).
pub const GROUP_OPERATIONS: i32 = 0b1101_0100_1000;

/// The protocols that the member offers, the better one first.
const PROTOCOLS: [&str; 2] = ["first", "second"];
const PROTOCOL_TYPE: &str = "inspection";

/// The names of its groups begin with this.
pub const PREFIX: &str = "inspected-";

/// Of a coordinator for groups.
pub(super) const GROUP: i8 = 0;

pub(super) struct OwnGroup {
    pub id: Text,
    pub coordinator: NodeId,
    pub member: Text,
    /// Of a static member.
    pub instance: Option<Text>,
    pub generation: i32,
    pub assignment: Bytes,
}

/// A committed offset: offset, leader epoch, metadata.
pub(super) type Committed<'a> = (i64, i32, &'a str);

pub(super) const NOT_COMMITTED: Committed<'static> = (-1, -1, "");

/// Newer versions name a topic by its id, older ones by its name.
pub(super) fn is_topic(topic: &MetadataResponseTopic, name: &Text, id: TopicId) -> bool {
    match name.is_empty() {
        true => id == topic.topic_id,
        false => topic.name.as_ref() == Some(name),
    }
}

impl<E: Env> Inspector<'_, E> {
    pub(super) async fn own_group(
        &mut self,
        topics: &[MetadataResponseTopic],
    ) -> Result<(), InspectError> {
        let Some(topic) = topics.iter().find(|topic| !topic.is_internal) else { return Ok(()) };
        let group = self.join().await?;
        self.sync(&group).await?;
        for (generation, code) in
            [(group.generation, ErrorCode::None), (7777, ErrorCode::IllegalGeneration)]
        {
            let request = HeartbeatRequest {
                group_id: group.id.clone(),
                generation_id: generation,
                member_id: group.member.clone(),
                group_instance_id: group.instance.clone(),
            };
            let answer = self.ask(&group, &request).await?;
            expect_equal("error of Heartbeat", answer.error_code, code.code())?;
        }
        let offset = self.prng.between(0..1000) as i64;
        let committed = self.commit(&group, topic, offset).await?;
        self.fetch(&group, topic, committed).await?;
        self.describe(&group, "Stable").await?;
        self.list(&group, "Stable").await?;
        self.delete_offset(&group, topic, ErrorCode::NonEmptyGroup).await?;
        self.delete(&group, ErrorCode::NonEmptyGroup).await?;
        self.leave(&group).await?;
        self.describe(&group, "Empty").await?;
        self.list(&group, "Empty").await?;
        self.fetch(&group, topic, committed).await?;
        self.delete_offset(&group, topic, ErrorCode::None).await?;
        self.fetch(&group, topic, NOT_COMMITTED).await?;
        self.delete_unused(&group).await?;
        self.delete(&group, ErrorCode::GroupIdNotFound).await
    }

    pub(super) async fn ask<R: Request>(
        &mut self,
        group: &OwnGroup,
        request: &R,
    ) -> Result<R::Response, InspectError> {
        Ok(self.client.call(Some(group.coordinator), request).await?)
    }

    /// A member's first request is answered with its id, and the second one after the wait for others.
    pub(super) async fn join(&mut self) -> Result<OwnGroup, InspectError> {
        let id = Text::new(&format!("{PREFIX}{}", self.prng.next_u64()));
        let coordinator = self.coordinator(&id, GROUP).await?;
        let instance = self.random_bool().then(|| Text::new("instance"));
        let mut group = OwnGroup {
            id,
            coordinator,
            member: Text::default(),
            instance,
            generation: -1,
            assignment: Bytes::from_static(b"all of it"),
        };
        let protocols = PROTOCOLS.map(|name| JoinGroupRequestProtocol {
            name: Text::from(name),
            metadata: Bytes::from(name),
        });
        let mut request = JoinGroupRequest {
            group_id: group.id.clone(),
            session_timeout_ms: self.prng.between(6_000..30_000) as i32,
            rebalance_timeout_ms: self.prng.between(1_000..30_000) as i32,
            group_instance_id: group.instance.clone(),
            protocol_type: Text::from(PROTOCOL_TYPE),
            protocols: protocols.to_vec(),
            reason: self.random_bool().then(|| Text::new("to look at it")),
            ..JoinGroupRequest::default()
        };
        let session_timeout_ms = *self.prng.pick(&[-1, 1, i32::MAX]);
        let answer =
            self.ask(&group, &JoinGroupRequest { session_timeout_ms, ..request.clone() }).await?;
        let code = ErrorCode::InvalidSessionTimeout.code();
        expect_equal("error for a session out of bounds", answer.error_code, code)?;
        if group.instance.is_none() {
            let answer = self.ask(&group, &request).await?;
            check_coordinator(answer.error_code)?;
            let code = ErrorCode::MemberIdRequired.code();
            expect_equal("error without a member id", answer.error_code, code)?;
            request.member_id = answer.member_id.detach();
        }
        let answer = self.ask(&group, &request).await?;
        check_coordinator(answer.error_code)?;
        expect_equal("error of JoinGroup", answer.error_code, 0)?;
        group.member = answer.member_id.detach();
        group.generation = answer.generation_id;
        if group.instance.is_none() {
            expect_equal("id of the member", &group.member, &request.member_id)?;
        }
        let first_generation = self.workload.plan.first_values.group_epoch + 1;
        expect_equal("generation", answer.generation_id, first_generation)?;
        expect_equal("leader of the group", &answer.leader, &group.member)?;
        expect_equal("the leader assigns", answer.skip_assignment, false)?;
        let protocol = (answer.protocol_type.as_deref(), answer.protocol_name.as_deref());
        expect_equal("protocol", protocol, (Some(PROTOCOL_TYPE), Some(PROTOCOLS[0])))?;
        let members = answer.members.iter();
        let members = members.map(|it| (&it.member_id, &it.group_instance_id, &it.metadata[..]));
        let known = vec![(&group.member, &group.instance, PROTOCOLS[0].as_bytes())];
        expect_equal("members of the group", members.collect::<Vec<_>>(), known)?;
        Ok(group)
    }

    pub(super) async fn sync(&mut self, group: &OwnGroup) -> Result<(), InspectError> {
        let assignment = SyncGroupRequestAssignment {
            member_id: group.member.clone(),
            assignment: group.assignment.clone(),
        };
        let request = SyncGroupRequest {
            group_id: group.id.clone(),
            generation_id: group.generation,
            member_id: group.member.clone(),
            group_instance_id: group.instance.clone(),
            protocol_type: Some(Text::from(PROTOCOL_TYPE)),
            protocol_name: Some(Text::from(PROTOCOLS[0])),
            assignments: vec![assignment],
        };
        let answer = self.ask(group, &request).await?;
        expect_equal("error of SyncGroup", answer.error_code, 0)?;
        let protocol = (answer.protocol_type.as_deref(), answer.protocol_name.as_deref());
        expect_equal("protocol", protocol, (Some(PROTOCOL_TYPE), Some(PROTOCOLS[0])))?;
        expect_equal("assignment", &answer.assignment, &group.assignment)
    }

    /// Returns what a fetch must find.
    async fn commit(
        &mut self,
        group: &OwnGroup,
        topic: &MetadataResponseTopic,
        offset: i64,
    ) -> Result<Committed<'static>, InspectError> {
        const RETENTION_UNTIL: i16 = 4;
        const EPOCHS_SINCE: i16 = 6;
        const INSTANCES_SINCE: i16 = 7;
        let version = self.version(ApiKey::OffsetCommit);
        let has_epochs = version >= EPOCHS_SINCE;
        let epoch = if has_epochs { self.prng.between(0..5) as i32 } else { -1 };
        let partition = OffsetCommitRequestPartition {
            partition_index: 0,
            committed_offset: offset,
            committed_leader_epoch: epoch,
            committed_metadata: Some(Text::from("noted")),
        };
        let retention_time_ms = match version <= RETENTION_UNTIL {
            true => self.prng.between(3_600_000..7_200_000) as i64,
            false => -1,
        };
        let request = OffsetCommitRequest {
            group_id: group.id.clone(),
            generation_id_or_member_epoch: group.generation,
            member_id: group.member.clone(),
            group_instance_id: group.instance.clone().filter(|_| version >= INSTANCES_SINCE),
            retention_time_ms,
            topics: vec![OffsetCommitRequestTopic {
                name: topic.name.clone().unwrap_or_default(),
                topic_id: topic.topic_id,
                partitions: vec![partition],
            }],
        };
        let answer = self.ask(group, &request).await?;
        let got = answer.topics.iter().flat_map(|of| {
            let is_it = is_topic(topic, &of.name, of.topic_id);
            of.partitions.iter().map(move |it| (is_it, it.partition_index, it.error_code))
        });
        expect_equal("answer of OffsetCommit", got.collect::<Vec<_>>(), vec![(true, 0, 0)])?;
        Ok((offset, epoch, "noted"))
    }

    pub(super) async fn fetch(
        &mut self,
        group: &OwnGroup,
        topic: &MetadataResponseTopic,
        committed: Committed<'_>,
    ) -> Result<(), InspectError> {
        const ALL_SINCE: i16 = 2;
        const EPOCHS_SINCE: i16 = 5;
        const STABLE_SINCE: i16 = 7;
        const SEVERAL_SINCE: i16 = 8;
        let version = self.version(ApiKey::OffsetFetch);
        let (offset, mut epoch, metadata) = committed;
        if version < EPOCHS_SINCE {
            epoch = -1;
        }
        let name = topic.name.clone().unwrap_or_default();
        // All offsets of a group have no entry for one that was not committed.
        let asks_for_all = version >= ALL_SINCE && offset >= 0 && self.random_bool();
        let require_stable = version >= STABLE_SINCE && self.random_bool();
        let mut request = OffsetFetchRequest { require_stable, ..OffsetFetchRequest::default() };
        if version < SEVERAL_SINCE {
            let asked = OffsetFetchRequestTopic { name, partition_indexes: vec![0] };
            request.group_id = group.id.clone();
            request.topics = (!asks_for_all).then_some(vec![asked]);
            let answer = self.ask(group, &request).await?;
            expect_equal("error of OffsetFetch", answer.error_code, 0)?;
            let got = answer.topics.iter().flat_map(|of| {
                let is_it = is_topic(topic, &of.name, TopicId::ZERO);
                of.partitions.iter().map(move |it| {
                    let place = (is_it, it.partition_index, it.error_code);
                    (place, it.committed_offset, it.committed_leader_epoch, it.metadata.as_deref())
                })
            });
            let known = vec![((true, 0, 0), offset, epoch, Some(metadata))];
            return expect_equal("committed offsets", got.collect::<Vec<_>>(), known);
        }
        let partition_indexes = vec![0];
        let asked = OffsetFetchRequestTopics { name, topic_id: topic.topic_id, partition_indexes };
        request.groups = vec![OffsetFetchRequestGroup {
            group_id: group.id.clone(),
            topics: (!asks_for_all).then_some(vec![asked]),
            ..OffsetFetchRequestGroup::default()
        }];
        let answer = self.ask(group, &request).await?;
        let groups: Vec<_> = answer.groups.iter().map(|it| (&it.group_id, it.error_code)).collect();
        expect_equal("groups of OffsetFetch", groups, vec![(&group.id, 0)])?;
        let got = answer.groups[0].topics.iter().flat_map(|of| {
            let is_it = is_topic(topic, &of.name, of.topic_id);
            of.partitions.iter().map(move |it| {
                let place = (is_it, it.partition_index, it.error_code);
                (place, it.committed_offset, it.committed_leader_epoch, it.metadata.as_deref())
            })
        });
        let known = vec![((true, 0, 0), offset, epoch, Some(metadata))];
        expect_equal("committed offsets", got.collect::<Vec<_>>(), known)
    }

    async fn describe(&mut self, group: &OwnGroup, state: &str) -> Result<(), InspectError> {
        let include_authorized_operations = self.random_bool();
        let groups = vec![group.id.clone()];
        let request = DescribeGroupsRequest { groups, include_authorized_operations };
        let answer = self.ask(group, &request).await?;
        let [got] = &answer.groups[..] else { return Err(CallError::IncompleteResponse.into()) };
        let DescribedGroup { error_code, error_message, group_id, group_state, .. } = got;
        let about = (*error_code, error_message.as_deref(), &**group_id, &**group_state);
        expect_equal("described group", about, (0, None, &*group.id, state))?;
        expect_equal("type of the group's protocol", &*got.protocol_type, PROTOCOL_TYPE)?;
        let operations = if include_authorized_operations { GROUP_OPERATIONS } else { NOT_ASKED };
        expect_equal("operations on a group", got.authorized_operations, operations)?;
        let members = got.members.iter().map(|it| {
            let client = &*it.client_id;
            let data = (&it.member_metadata[..], &it.member_assignment[..]);
            (&it.member_id, &it.group_instance_id, client, data)
        });
        let client = self.name;
        let data = (PROTOCOLS[0].as_bytes(), &group.assignment[..]);
        let member = (&group.member, &group.instance, client, data);
        let is_stable = state == "Stable";
        let known = if is_stable { vec![member] } else { vec![] };
        expect_equal("described members", members.collect::<Vec<_>>(), known)?;
        for member in &got.members {
            self.check_address(&member.client_host)?;
        }
        let protocol = if is_stable { PROTOCOLS[0] } else { "" };
        expect_equal("protocol of the group", &*got.protocol_data, protocol)
    }

    async fn list(&mut self, group: &OwnGroup, state: &str) -> Result<(), InspectError> {
        for (states, types, is_listed) in [
            (vec![], vec![], true),
            (vec![state], vec!["classic"], true),
            (vec!["Dead", "PreparingRebalance"], vec![], false),
            (vec![], vec!["consumer"], false),
        ] {
            let texts = |all: Vec<&str>| all.into_iter().map(Text::new).collect();
            let request =
                ListGroupsRequest { states_filter: texts(states), types_filter: texts(types) };
            let answer = self.ask(group, &request).await?;
            expect_equal("error of ListGroups", answer.error_code, 0)?;
            let got = answer.groups.iter().filter(|it| it.group_id == group.id);
            let got = got.map(|it| (&*it.protocol_type, &*it.group_state, &*it.group_type));
            let known = is_listed.then_some((PROTOCOL_TYPE, state, "classic"));
            expect_equal("listed group", got.collect::<Vec<_>>(), Vec::from_iter(known))?;
        }
        Ok(())
    }

    pub(super) async fn leave(&mut self, group: &OwnGroup) -> Result<(), InspectError> {
        const SEVERAL_SINCE: i16 = 3;
        const REASONS_SINCE: i16 = 5;
        let (group_id, member_id) = (group.id.clone(), group.member.clone());
        let version = self.version(ApiKey::LeaveGroup);
        if version < SEVERAL_SINCE {
            let request = LeaveGroupRequest { group_id, member_id, members: vec![] };
            let answer = self.ask(group, &request).await?;
            return expect_equal("error of LeaveGroup", answer.error_code, 0);
        }
        let reason = (version >= REASONS_SINCE).then(|| Text::from("all seen"));
        let group_instance_id = group.instance.clone();
        let members = vec![MemberIdentity { member_id, group_instance_id, reason }];
        let request = LeaveGroupRequest { group_id, members, ..LeaveGroupRequest::default() };
        let answer = self.ask(group, &request).await?;
        expect_equal("error of LeaveGroup", answer.error_code, 0)?;
        let got = answer.members.iter();
        let got = got.map(|it| (&it.member_id, &it.group_instance_id, it.error_code));
        let known = vec![(&group.member, &group.instance, 0)];
        expect_equal("members that left", got.collect::<Vec<_>>(), known)
    }

    async fn delete_offset(
        &mut self,
        group: &OwnGroup,
        topic: &MetadataResponseTopic,
        code: ErrorCode,
    ) -> Result<(), InspectError> {
        let name = topic.name.clone().unwrap_or_default();
        let stranger = self.prng.between(1000..2000) as i32;
        let partitions = [0, stranger];
        let partitions =
            partitions.map(|partition_index| OffsetDeleteRequestPartition { partition_index });
        let partitions = partitions.to_vec();
        let request = OffsetDeleteRequest {
            group_id: group.id.clone(),
            topics: vec![OffsetDeleteRequestTopic { name: name.clone(), partitions }],
        };
        let answer = self.ask(group, &request).await?;
        expect_equal("error of OffsetDelete", answer.error_code, code.code())?;
        let got = answer.topics.iter().flat_map(|of| {
            of.partitions.iter().map(move |it| (&of.name, it.partition_index, it.error_code))
        });
        let unknown = ErrorCode::UnknownTopicOrPartition.code();
        let known = match code {
            ErrorCode::None => vec![(&name, 0, 0), (&name, stranger, unknown)],
            _ => vec![],
        };
        expect_equal("deleted offsets", got.collect::<Vec<_>>(), known)
    }

    pub(super) async fn delete(
        &mut self,
        group: &OwnGroup,
        code: ErrorCode,
    ) -> Result<(), InspectError> {
        expect_equal("error of DeleteGroups", self.ask_to_delete(group).await?, code.code())
    }

    /// Deletes a group that has neither members nor offsets.
    pub(super) async fn delete_unused(&mut self, group: &OwnGroup) -> Result<(), InspectError> {
        let code = self.ask_to_delete(group).await?;
        if self.has_unused_group_expired(code) {
            return Ok(());
        }

        expect_equal("error of DeleteGroups", code, 0)
    }

    /// A coordinator deletes a group without members and offsets at its next check of retention.
    /// With short lifetimes, that check can come between any two requests.
    pub(super) fn has_unused_group_expired(&self, code: i16) -> bool {
        self.workload.plan.lifetimes.is_some() && code == ErrorCode::GroupIdNotFound.code()
    }

    /// Returns the error code for the group.
    async fn ask_to_delete(&mut self, group: &OwnGroup) -> Result<i16, InspectError> {
        let request = DeleteGroupsRequest { groups_names: vec![group.id.clone()] };
        let answer = self.ask(group, &request).await?;
        let [got] = &answer.results[..] else { return Err(CallError::IncompleteResponse.into()) };

        expect_equal("group of DeleteGroups", &got.group_id, &group.id)?;
        Ok(got.error_code)
    }
}
