//! A drill with a consumer group that has members of both protocols (KIP-848).

use ottla_protocol::error::ErrorCode::{
    self, FencedInstanceId, GroupIdNotFound, IllegalGeneration, InconsistentGroupProtocol,
    StaleMemberEpoch, UnknownMemberId,
};
use ottla_protocol::messages::consumer_group_describe_request::ConsumerGroupDescribeRequest;
use ottla_protocol::messages::consumer_group_heartbeat_request::{
    ConsumerGroupHeartbeatRequest, TopicPartitions,
};
use ottla_protocol::messages::heartbeat_request::HeartbeatRequest;
use ottla_protocol::messages::join_group_request::JoinGroupRequest;
use ottla_protocol::messages::leave_group_request::{LeaveGroupRequest, MemberIdentity};
use ottla_protocol::messages::offset_fetch_request::{OffsetFetchRequest, OffsetFetchRequestGroup};
use ottla_protocol::messages::sync_group_request::SyncGroupRequest;
use ottla_protocol::wire::Text;

use super::groups::{SESSION_MS, SMALL_OFFSETS_TOPIC};
use super::refusals::{Case, Target};
use super::{Drills, Outcome, expect};

const GROUP: &str = "drill-mixed";
/// The member of the newer protocol, and its instance.
const FIRST: &str = "first";

impl Drills {
    /// A classic member takes a partition from another one, which may still commit for the one that it keeps.
    pub(super) async fn mixed_group(&mut self) -> Outcome {
        let migrates = [("group.consumer.migration.policy", "bidirectional")];
        self.restart_with(&[&SMALL_OFFSETS_TOPIC[..], &migrates].concat()).await?;
        self.create_partitions(2, &[0], &[]).await?;
        self.wait_for_coordinator(GROUP).await?;
        let to = Target::broker(0);
        let mut first = ConsumerGroupHeartbeatRequest {
            group_id: GROUP.into(),
            member_id: FIRST.into(),
            instance_id: Some(FIRST.into()),
            rebalance_timeout_ms: SESSION_MS,
            subscribed_topic_regex: Some(Text::new(&format!("{}.*", self.topic))),
            topic_partitions: Some(vec![]),
            ..Default::default()
        };
        within!(self, 15_000, self.heartbeat(&mut first).await?.len() == 2);
        let old_epoch = first.member_epoch;
        let join =
            JoinGroupRequest { group_instance_id: Some("second".into()), ..self.join(GROUP) };
        let cases: &[Case<'_, JoinGroupRequest>] = &[
            (&|it| it.protocol_type = "other".into(), InconsistentGroupProtocol),
            (&|it| it.member_id = "nobody".into(), UnknownMemberId),
        ];
        self.expect_errors(to, &join, cases).await?;
        let joined = self.expect_ok(to, &join).await?;
        let (second, generation) = (joined.member_id, joined.generation_id);
        let mut kept;
        within!(self, 15_000, {
            kept = self.heartbeat(&mut first).await?;
            kept.len() == 1 && first.member_epoch > old_epoch
        });
        for (member, epoch, index, of_commit, of_fetch) in [
            (FIRST, old_epoch, kept[0], ErrorCode::None, StaleMemberEpoch),
            (FIRST, old_epoch, 1 - kept[0], StaleMemberEpoch, StaleMemberEpoch),
            (FIRST, first.member_epoch, kept[0], ErrorCode::None, ErrorCode::None),
            (&second, generation + 1, 0, IllegalGeneration, IllegalGeneration),
            ("", -1, 0, UnknownMemberId, ErrorCode::None),
        ] {
            let mut commit = self.commit(GROUP, member, epoch)?;
            commit.topics[0].partitions[0].partition_index = index;
            self.expect_error(to, &commit, of_commit).await?;
            let (group_id, member_id) = (GROUP.into(), Some(Text::new(member)));
            let group =
                OffsetFetchRequestGroup { group_id, member_id, member_epoch: epoch, topics: None };
            let fetch = OffsetFetchRequest { groups: vec![group], ..Default::default() };
            self.expect_error(to, &fetch, of_fetch).await?;
        }
        self.wrong_classic_requests(second, generation, first.member_epoch).await?;
        self.restart_with(&[]).await
    }

    /// Sends it, and makes it the next one, which confirms the assignment. Returns the assigned partitions.
    async fn heartbeat(&self, request: &mut ConsumerGroupHeartbeatRequest) -> Outcome<Vec<i32>> {
        let response = self.expect_ok(Target::broker(0), request).await?;
        request.member_epoch = response.member_epoch;
        if let Some(assignment) = response.assignment {
            let topics = assignment.topic_partitions.into_iter();
            let owned = topics
                .map(|it| TopicPartitions { topic_id: it.topic_id, partitions: it.partitions });
            request.topic_partitions = Some(owned.collect());
        }
        let topics = request.topic_partitions.iter().flatten();
        Ok(topics.flat_map(|topic| topic.partitions.clone()).collect())
    }

    /// In the end an operator removes the first member, and the group is a classic one.
    async fn wrong_classic_requests(&self, second: Text, generation: i32, epoch: i32) -> Outcome {
        let (to, group_id) = (Target::broker(0), Text::from(GROUP));
        let heartbeat = HeartbeatRequest {
            group_id: group_id.clone(),
            generation_id: generation,
            member_id: second.clone(),
            group_instance_id: None,
        };
        let cases: &[Case<'_, HeartbeatRequest>] = &[
            (&|it| (it.member_id, it.generation_id) = (FIRST.into(), epoch), UnknownMemberId),
            (&|it| it.group_instance_id = Some(FIRST.into()), FencedInstanceId),
            (&|it| it.generation_id += 1, IllegalGeneration),
        ];
        self.expect_errors(to, &heartbeat, cases).await?;
        let sync = SyncGroupRequest {
            group_id: group_id.clone(),
            generation_id: generation,
            member_id: second,
            protocol_type: Some("consumer".into()),
            protocol_name: Some("other".into()),
            ..Default::default()
        };
        self.expect_error(to, &sync, InconsistentGroupProtocol).await?;
        let group_ids = vec![group_id.clone()];
        let describe = ConsumerGroupDescribeRequest { group_ids, ..Default::default() };
        let groups = self.expect_ok(to, &describe).await?.groups;
        let members = groups.iter().flat_map(|group| &group.members);
        let mut types: Vec<_> = members.map(|it| (it.member_id == FIRST, it.member_type)).collect();
        types.sort_unstable();
        expect("types of the members (KIP-1099)", types, vec![(false, 0), (true, 1)])?;
        let leave = LeaveGroupRequest {
            group_id,
            members: vec![MemberIdentity::default()],
            ..Default::default()
        };
        let cases: &[Case<'_, LeaveGroupRequest>] = &[
            (&|it| it.members[0].member_id = "nobody".into(), UnknownMemberId),
            (&|it| it.members[0].group_instance_id = Some("none".into()), UnknownMemberId),
            (&|it| it.members[0].group_instance_id = Some(FIRST.into()), ErrorCode::None),
        ];
        self.expect_errors(to, &leave, cases).await?;
        self.expect_error(to, &describe, GroupIdNotFound).await.map(drop)
    }
}
