//! Drills with the group coordinator of one node: members that make mistakes, and limits.

use bytes::{BufMut, Bytes};
use ottla_base::types::TopicId;
use ottla_protocol::error::ErrorCode::{
    self, GroupIdNotFound, GroupMaxSizeReached, GroupSubscribedToTopic, IllegalGeneration,
    InconsistentGroupProtocol, InvalidGroupId, InvalidRegularExpression, InvalidRequest,
    InvalidSessionTimeout, NonEmptyGroup, OffsetMetadataTooLarge, RebalanceInProgress,
    StaleMemberEpoch, UnknownMemberId, UnknownTopicId, UnsupportedAssignor, UnsupportedVersion,
};
use ottla_protocol::messages::consumer_group_describe_request::ConsumerGroupDescribeRequest;
use ottla_protocol::messages::consumer_group_heartbeat_request::ConsumerGroupHeartbeatRequest;
use ottla_protocol::messages::delete_groups_request::DeleteGroupsRequest;
use ottla_protocol::messages::describe_groups_request::DescribeGroupsRequest;
use ottla_protocol::messages::heartbeat_request::HeartbeatRequest;
use ottla_protocol::messages::join_group_request::{JoinGroupRequest, JoinGroupRequestProtocol};
use ottla_protocol::messages::join_group_response::JoinGroupResponse;
use ottla_protocol::messages::leave_group_request::{LeaveGroupRequest, MemberIdentity};
use ottla_protocol::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ottla_protocol::messages::offset_delete_request::{
    OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use ottla_protocol::messages::sync_group_request::SyncGroupRequest;
use ottla_protocol::wire::Text;

use super::refusals::{Case, Target, errors};
use super::{Drills, Outcome, PATIENCE_MS, expect, text};

const CLASSIC: &str = "drill-classic";
const CONSUMER: &str = "drill-consumer";
/// No session ends during a drill.
pub const SESSION_MS: i32 = 600_000;

/// For a cluster of one node.
pub const SMALL_OFFSETS_TOPIC: [(&str, &str); 2] =
    [("offsets.topic.replication.factor", "1"), ("offsets.topic.num.partitions", "1")];

const NO_INITIAL_DELAY: (&str, &str) = ("group.initial.rebalance.delay.ms", "0");

const LIMITS: [(&str, &str); 7] = [
    NO_INITIAL_DELAY,
    ("group.max.size", "1"),
    ("group.consumer.max.size", "1"),
    ("group.consumer.max.session.timeout.ms", "600000"),
    ("group.consumer.session.timeout.ms", "600000"),
    ("offset.metadata.max.bytes", "10"),
    ("group.consumer.migration.policy", "disabled"),
];

impl Drills {
    /// The coordinator refuses wrong requests of members and administrators, and those beyond a limit.
    pub(super) async fn group_limits(&mut self) -> Outcome {
        self.restart_with(&[&SMALL_OFFSETS_TOPIC[..], &LIMITS].concat()).await?;
        self.create(&[0], &[]).await?;
        for group in [CLASSIC, CONSUMER] {
            self.wait_for_coordinator(group).await?;
        }
        let classic = self.classic_member().await?;
        let consumer = self.consumer_member().await?;
        self.wrong_group_admins().await?;
        self.expect_ok(Target::broker(0), &classic).await?;
        self.expect_ok(Target::broker(0), &consumer).await?;
        self.restart_with(&[]).await
    }

    /// A member that gets its assignment has a whole session from then on, also in a group that is stable already.
    pub(super) async fn late_sync_group(&mut self) -> Outcome {
        const GROUP: &str = "drill-late";
        self.restart_with(&[&SMALL_OFFSETS_TOPIC[..], &[NO_INITIAL_DELAY]].concat()).await?;
        self.create(&[0], &[]).await?;
        self.wait_for_coordinator(GROUP).await?;
        let join = JoinGroupRequest { session_timeout_ms: 10_000, ..self.join(GROUP) };
        let sync = sync(GROUP, self.expect_ok(Target::broker(0), &join).await?);
        for _ in 0..3 {
            self.expect_ok(Target::broker(0), &sync).await?;
            self.sleep(6000).await;
        }
        self.restart_with(&[]).await
    }

    /// New groups are refused before those that exist, and are taken again when others are gone.
    pub(super) async fn coordinator_memory(&mut self) -> Outcome {
        const METADATA_BYTES: usize = 30_000;
        let limits =
            [("coordinator.memory.max.bytes", "1048576"), ("offset.metadata.max.bytes", "30000")];
        self.restart_with(&[&SMALL_OFFSETS_TOPIC[..], &limits].concat()).await?;
        self.create_partitions(2, &[0], &[]).await?;
        let large = |group: usize, partition_index| {
            let mut request = self.commit(&format!("large-{group}"), "", -1)?;
            let partition = &mut request.topics[0].partitions[0];
            partition.committed_metadata = Some(Text::new(&"m".repeat(METADATA_BYTES)));
            partition.partition_index = partition_index;
            Outcome::Ok(request)
        };
        let mut groups = 0;
        while groups < 50 {
            self.wait_for_coordinator(&format!("large-{groups}")).await?;
            if !errors(&self.call(0, &large(groups, 0)?).await?).is_empty() {
                break;
            }
            groups += 1;
        }
        let fits = (1 << 19..=(1 << 20) * 3 / 4).contains(&(groups * METADATA_BYTES));
        expect(&format!("{groups} groups fill up to three quarters"), fits, true)?;
        self.sleep(3000).await;
        self.expect_ok(Target::broker(0), &large(0, 1)?).await?;
        expect("refused", errors(&self.call(0, &large(groups, 0)?).await?).is_empty(), false)?;
        let groups_names = (0..groups).map(|at| Text::new(&format!("large-{at}"))).collect();
        self.expect_ok(Target::broker(0), &DeleteGroupsRequest { groups_names }).await?;
        within!(self, 5000, errors(&self.call(0, &large(groups, 0)?).await?).is_empty());
        self.restart_with(&[]).await
    }

    /// Joins and commits, each after all its mistakes. Returns the request with which it leaves.
    async fn classic_member(&self) -> Outcome<LeaveGroupRequest> {
        let (to, join) = (Target::broker(0), self.join(CLASSIC));
        let cases: &[Case<'_, JoinGroupRequest>] = &[
            (&|it| it.group_id = "".into(), InvalidGroupId),
            (&|it| it.session_timeout_ms = 5999, InvalidSessionTimeout),
            (&|it| it.session_timeout_ms = 1_800_001, InvalidSessionTimeout),
            (&|it| it.member_id = "nobody".into(), UnknownMemberId),
            (&|it| it.protocols.clear(), InconsistentGroupProtocol),
        ];
        self.expect_errors(to, &join, cases).await?;
        let joined = self.expect_ok(to, &join).await?;
        let (member_id, generation_id) = (joined.member_id.clone(), joined.generation_id);
        let second = JoinGroupRequest { group_instance_id: Some("second".into()), ..join };
        self.expect_error(to, &second, GroupMaxSizeReached).await?;
        let commit = self.commit(CLASSIC, &member_id, generation_id)?;
        self.expect_error(to, &commit, RebalanceInProgress).await?;
        let sync = sync(CLASSIC, joined);
        let cases: &[Case<'_, SyncGroupRequest>] = &[
            (&|it| it.group_id = "".into(), InvalidGroupId),
            (&|it| it.group_id = "none".into(), UnknownMemberId),
            (&|it| it.generation_id += 1, IllegalGeneration),
            (&|it| it.protocol_type = None, InconsistentGroupProtocol),
            (&|it| it.protocol_type = Some("other".into()), InconsistentGroupProtocol),
            (&|it| it.protocol_name = Some("other".into()), InconsistentGroupProtocol),
            (&|_| (), ErrorCode::None),
        ];
        self.expect_errors(to, &sync, cases).await?;
        self.commits(&commit, IllegalGeneration).await?;
        self.expect_error(to, &HeartbeatRequest::default(), InvalidGroupId).await?;
        let members = vec![MemberIdentity { member_id, ..Default::default() }];
        let leave = LeaveGroupRequest { members, ..Default::default() };
        self.expect_error(to, &leave, InvalidGroupId).await?;
        Ok(LeaveGroupRequest { group_id: CLASSIC.into(), ..leave })
    }

    /// The same in the protocol of KIP-848.
    async fn consumer_member(&self) -> Outcome<ConsumerGroupHeartbeatRequest> {
        type R = ConsumerGroupHeartbeatRequest;
        let to = Target::broker(0);
        let join = R {
            group_id: CONSUMER.into(),
            member_id: "first".into(),
            instance_id: Some("first".into()),
            rebalance_timeout_ms: SESSION_MS,
            subscribed_topic_names: Some(vec![self.topic.clone()]),
            topic_partitions: Some(vec![]),
            ..Default::default()
        };
        let cases: &[Case<'_, R>] = &[
            (&|it| it.group_id = " ".into(), InvalidRequest),
            (&|it| it.member_id = "".into(), InvalidRequest),
            (&|it| it.instance_id = Some("".into()), InvalidRequest),
            (&|it| it.rack_id = Some("".into()), InvalidRequest),
            (&|it| it.rebalance_timeout_ms = -1, InvalidRequest),
            (&|it| it.topic_partitions = None, InvalidRequest),
            (&|it| it.subscribed_topic_names = None, InvalidRequest),
            (&|it| (it.member_epoch, it.instance_id) = (-2, None), InvalidRequest),
            (&|it| it.member_epoch = -3, InvalidRequest),
            (&|it| it.member_epoch = -1, GroupIdNotFound),
            (&|it| it.member_epoch = 1, GroupIdNotFound),
            (&|it| it.server_assignor = Some("none".into()), UnsupportedAssignor),
            (&|it| it.subscribed_topic_regex = Some("(".into()), InvalidRegularExpression),
            // A classic group with members is not upgraded here.
            (&|it| it.group_id = CLASSIC.into(), GroupIdNotFound),
            (&|it| (it.group_id, it.member_epoch) = (CLASSIC.into(), -1), GroupIdNotFound),
        ];
        self.expect_errors(to, &join, cases).await?;
        // In version 0 the coordinator makes the id.
        let nameless = R { member_id: "".into(), ..join.clone() };
        let joined = self.expect_ok(to.version(0), &nameless).await?;
        let member_id = joined.member_id.filter(|id| !id.is_empty()).ok_or("no member id")?;
        let second = R { instance_id: None, ..join.clone() };
        self.expect_error(to, &second, GroupMaxSizeReached).await?;
        // The static member takes its own place in the full group.
        self.expect_ok(to, &R { member_id, member_epoch: -2, ..join.clone() }).await?;
        let (joined, member_id) = (self.expect_ok(to, &join).await?, join.member_id.clone());
        let commit = self.commit(CONSUMER, &member_id, joined.member_epoch)?;
        self.commits(&commit, StaleMemberEpoch).await?;
        let mut old = commit;
        (old.topics[0].name, old.topics[0].topic_id) = (self.topic.clone(), TopicId::ZERO);
        self.expect_error(to.version(8), &old, UnsupportedVersion).await?;
        Ok(R { member_id, member_epoch: -1, ..join })
    }

    /// Only the last of these commits is valid.
    async fn commits(&self, valid: &OffsetCommitRequest, of_wrong_epoch: ErrorCode) -> Outcome {
        let with = |metadata: &'static str| {
            move |it: &mut OffsetCommitRequest| {
                it.topics[0].partitions[0].committed_metadata = Some(metadata.into());
            }
        };
        let cases: &[Case<'_, OffsetCommitRequest>] = &[
            (&|it| it.generation_id_or_member_epoch += 1, of_wrong_epoch),
            (&|it| it.member_id = "nobody".into(), UnknownMemberId),
            (
                &|it| (it.member_id, it.generation_id_or_member_epoch) = ("".into(), -1),
                UnknownMemberId,
            ),
            (&|it| it.group_id = "none".into(), GroupIdNotFound),
            (&|it| it.topics[0].topic_id = TopicId([7; 16]), UnknownTopicId),
            (&with("eleven long"), OffsetMetadataTooLarge),
        ];
        self.expect_errors(Target::broker(0), valid, cases).await?;
        expect("offsets after refused commits", self.has_offsets(&valid.group_id).await?, false)?;
        self.expect_errors(Target::broker(0), valid, &[(&with("ten, fits."), ErrorCode::None)])
            .await
    }

    async fn wrong_group_admins(&self) -> Outcome {
        let to = Target::broker(0);
        for (group, of_offsets, of_group, of_classic, of_consumer) in [
            (CLASSIC, GroupSubscribedToTopic, NonEmptyGroup, ErrorCode::None, GroupIdNotFound),
            (CONSUMER, GroupSubscribedToTopic, NonEmptyGroup, GroupIdNotFound, ErrorCode::None),
            ("none", GroupIdNotFound, GroupIdNotFound, GroupIdNotFound, GroupIdNotFound),
            ("", InvalidGroupId, GroupIdNotFound, GroupIdNotFound, InvalidGroupId),
        ] {
            let partitions = vec![OffsetDeleteRequestPartition { partition_index: 0 }];
            let topics = vec![OffsetDeleteRequestTopic { name: self.topic.clone(), partitions }];
            let (group_id, names) = (Text::new(group), vec![Text::new(group)]);
            self.expect_error(to, &OffsetDeleteRequest { group_id, topics }, of_offsets).await?;
            let deletion = DeleteGroupsRequest { groups_names: names.clone() };
            self.expect_error(to, &deletion, of_group).await?;
            self.expect_error(to, &describe(group), of_classic).await?;
            let request = ConsumerGroupDescribeRequest { group_ids: names, ..Default::default() };
            self.expect_error(to, &request, of_consumer).await?;
        }
        // Before version 6 a group that does not exist is a dead one (KIP-1043).
        let described = self.expect_ok(to.version(5), &describe("none")).await?.groups;
        expect("state", described.iter().map(|it| &*it.group_state).collect(), vec!["Dead"])
    }

    /// Of a static member that subscribes to the topic.
    pub(super) fn join(&self, group: &str) -> JoinGroupRequest {
        // Version 0 of a subscription: one topic, and no user data.
        let mut subscription = vec![0, 0, 0, 0, 0, 1];
        subscription.put_u16(self.topic.len() as u16);
        subscription.put_slice(self.topic.as_bytes());
        subscription.put_i32(-1);
        let (name, metadata) = ("range".into(), Bytes::from(subscription));
        JoinGroupRequest {
            group_id: Text::new(group),
            session_timeout_ms: SESSION_MS,
            group_instance_id: Some("first".into()),
            protocol_type: "consumer".into(),
            protocols: vec![JoinGroupRequestProtocol { name, metadata }],
            ..Default::default()
        }
    }

    pub(super) fn commit(
        &self,
        group: &str,
        member: &str,
        epoch: i32,
    ) -> Outcome<OffsetCommitRequest> {
        let partitions = vec![OffsetCommitRequestPartition::default()];
        let (name, topic_id) = (Text::default(), self.topic_id()?);
        Ok(OffsetCommitRequest {
            group_id: Text::new(group),
            member_id: Text::new(member),
            generation_id_or_member_epoch: epoch,
            topics: vec![OffsetCommitRequestTopic { name, topic_id, partitions }],
            ..Default::default()
        })
    }

    pub(super) async fn has_offsets(&self, group: &str) -> Outcome<bool> {
        Ok(!self.client(0).committed_offsets(group, None).await.map_err(text)?.is_empty())
    }

    pub(super) async fn wait_for_coordinator(&self, group: &str) -> Outcome {
        within!(self, PATIENCE_MS, self.has_offsets(group).await.is_ok());
        Ok(())
    }
}

fn sync(group: &str, joined: JoinGroupResponse) -> SyncGroupRequest {
    SyncGroupRequest {
        group_id: Text::new(group),
        generation_id: joined.generation_id,
        member_id: joined.member_id,
        protocol_type: joined.protocol_type,
        protocol_name: joined.protocol_name,
        ..Default::default()
    }
}

fn describe(group: &str) -> DescribeGroupsRequest {
    DescribeGroupsRequest { groups: vec![Text::new(group)], ..Default::default() }
}
