//! A consumer group of the inspector's own: the coordinator gives all partitions of a topic to its only member.

use std::time::Duration;

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_client::CallError;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::consumer_group_describe_request::ConsumerGroupDescribeRequest;
use ottla_protocol::messages::consumer_group_describe_response::Assignment;
use ottla_protocol::messages::consumer_group_heartbeat_request::{
    ConsumerGroupHeartbeatRequest, TopicPartitions,
};
use ottla_protocol::messages::metadata_response::MetadataResponseTopic;
use ottla_protocol::messages::offset_fetch_request::{OffsetFetchRequest, OffsetFetchRequestGroup};
use ottla_protocol::wire::Text;

use super::group::{GROUP, GROUP_OPERATIONS, OwnGroup};
use super::{InspectError, Inspector, NOT_ASKED, check_coordinator, expect_equal};

const JOIN: i32 = 0;
const LEAVE: i32 = -1;

/// The new protocol, in ConsumerGroupDescribe.
const CONSUMER_MEMBER: i8 = 1;

const HEARTBEAT_OPTION: &str = "group.consumer.heartbeat.interval.ms";
const HEARTBEAT_MS: i32 = 5000;

/// How often the assignment is asked for: a coordinator may compute it later.
const LOOKS_MAX: u32 = 100;
const LOOK_PAUSE: Duration = Duration::from_millis(50);

/// What the member has said of itself.
struct Said {
    rack: Option<Text>,
    assignor: &'static str,
    topic: MetadataResponseTopic,
}

impl Said {
    fn partitions(&self) -> Vec<i32> {
        (0..self.topic.partitions.len() as i32).collect()
    }
}

impl<E: Env> Inspector<'_, E> {
    pub(super) async fn own_consumer_group(
        &mut self,
        env: &E,
        topics: &[MetadataResponseTopic],
    ) -> Result<(), InspectError> {
        let Some(topic) = topics.iter().find(|topic| !topic.is_internal) else { return Ok(()) };
        let said = Said {
            rack: self.random_bool().then(|| Text::from("somewhere")),
            assignor: if self.random_bool() { "uniform" } else { "range" },
            topic: topic.clone(),
        };
        let group = self.join_consumers(env, &said).await?;
        self.describe_consumers(&group, &said, "Stable").await?;
        for (epoch, code) in [
            (group.generation, ErrorCode::None),
            (group.generation + 7, ErrorCode::StaleMemberEpoch),
        ] {
            self.fetch_as_member(&group, epoch, code).await?;
        }
        let request = ConsumerGroupHeartbeatRequest {
            group_id: group.id.clone(),
            member_id: group.member.clone(),
            member_epoch: LEAVE,
            instance_id: group.instance.clone(),
            ..ConsumerGroupHeartbeatRequest::default()
        };
        let answer = self.ask(&group, &request).await?;
        expect_equal("epoch that is left", (answer.error_code, answer.member_epoch), (0, LEAVE))?;
        self.describe_consumers(&group, &said, "Empty").await?;
        self.delete_unused(&group).await
    }

    async fn join_consumers(&mut self, env: &E, said: &Said) -> Result<OwnGroup, InspectError> {
        let id = Text::new(&format!("inspected-{}", self.prng.next_u64()));
        let coordinator = self.coordinator(&id, GROUP).await?;
        let member = Text::new(&format!("member-{}", self.prng.next_u64()));
        let instance = self.random_bool().then(|| Text::from("instance"));
        let (generation, assignment) = (JOIN, Bytes::new());
        let mut group = OwnGroup { id, coordinator, member, instance, generation, assignment };
        let mut request = ConsumerGroupHeartbeatRequest {
            group_id: group.id.clone(),
            member_id: group.member.clone(),
            instance_id: group.instance.clone(),
            rack_id: said.rack.clone(),
            rebalance_timeout_ms: self.prng.between(10_000..60_000) as i32,
            subscribed_topic_names: Some(Vec::from_iter(said.topic.name.clone())),
            server_assignor: Some(Text::from(said.assignor)),
            topic_partitions: Some(vec![]),
            ..ConsumerGroupHeartbeatRequest::default()
        };
        let options = &self.workload.plan.options;
        let interval = options.get(HEARTBEAT_OPTION).and_then(|value| value.parse().ok());
        let interval: i32 = interval.unwrap_or(HEARTBEAT_MS);
        let everything = vec![(said.topic.topic_id, said.partitions())];
        for _ in 0..LOOKS_MAX {
            let answer = self.ask(&group, &request).await?;
            check_coordinator(answer.error_code)?;
            let about = (answer.error_code, answer.member_id.as_ref());
            expect_equal("answer of ConsumerGroupHeartbeat", about, (0, Some(&group.member)))?;
            // It is shorter after a change of the group, and doubles from there.
            let mut intervals = (0..16).map(|doubled| interval.min(250 << doubled));
            let is_expected = intervals.any(|it| it == answer.heartbeat_interval_ms);
            expect_equal("heartbeat interval is a usual one", is_expected, true)?;
            expect_equal("epoch of a member", answer.member_epoch > JOIN, true)?;
            group.generation = answer.member_epoch;
            request = ConsumerGroupHeartbeatRequest {
                group_id: group.id.clone(),
                member_id: group.member.clone(),
                member_epoch: group.generation,
                instance_id: group.instance.clone(),
                rebalance_timeout_ms: -1,
                ..ConsumerGroupHeartbeatRequest::default()
            };
            let assigned = answer.assignment.into_iter().flat_map(|it| it.topic_partitions);
            let assigned: Vec<_> = assigned.map(|it| (it.topic_id, it.partitions)).collect();
            if assigned.is_empty() {
                env.clock().sleep(LOOK_PAUSE).await;
                continue;
            }
            expect_equal("assignment", &assigned, &everything)?;
            let owned =
                TopicPartitions { topic_id: said.topic.topic_id, partitions: said.partitions() };
            request.topic_partitions = Some(vec![owned]);
            let answer = self.ask(&group, &request).await?;
            let about = (answer.error_code, answer.member_epoch);
            expect_equal("answer to what it has", about, (0, group.generation))?;
            return Ok(group);
        }
        Err(InspectError::Mismatch("the only member of a group gets no partitions".to_string()))
    }

    async fn describe_consumers(
        &mut self,
        group: &OwnGroup,
        said: &Said,
        state: &str,
    ) -> Result<(), InspectError> {
        let include_authorized_operations = self.random_bool();
        let group_ids = vec![group.id.clone()];
        let request = ConsumerGroupDescribeRequest { group_ids, include_authorized_operations };
        let answer = self.ask(group, &request).await?;
        let [got] = &answer.groups[..] else { return Err(CallError::IncompleteResponse.into()) };
        check_coordinator(got.error_code)?;
        if state == "Empty" && self.has_unused_group_expired(got.error_code) {
            return Ok(());
        }

        let about = (got.error_code, &got.error_message, &got.group_id, &*got.group_state);
        expect_equal("described consumer group", about, (0, &None, &group.id, state))?;
        let operations = if include_authorized_operations { GROUP_OPERATIONS } else { NOT_ASKED };
        expect_equal("operations on a group", got.authorized_operations, operations)?;
        // Somebody who leaves raises the epoch.
        let epoch = group.generation + i32::from(state == "Empty");
        let about = (got.group_epoch, got.assignment_epoch, &*got.assignor_name);
        let assignor = if state == "Empty" { &*got.assignor_name } else { said.assignor };
        expect_equal("epochs and assignor", about, (epoch, epoch, assignor))?;
        if state == "Empty" {
            return expect_equal("members that are left", got.members.len(), 0);
        }
        let [member] = &got.members[..] else { return Err(CallError::IncompleteResponse.into()) };
        let about = (&member.member_id, &member.instance_id, &member.rack_id, member.member_epoch);
        let known = (&group.member, &group.instance, &said.rack, group.generation);
        expect_equal("described consumer", about, known)?;
        let client = (&*member.client_id, member.member_type);
        expect_equal("client of a consumer", client, (self.name, CONSUMER_MEMBER))?;
        self.check_address(&member.client_host)?;
        let names = Vec::from_iter(said.topic.name.clone());
        let subscribed = (&member.subscribed_topic_names, member.subscribed_topic_regex.as_deref());
        expect_equal("subscription", subscribed, (&names, Some("")))?;
        let everything = (said.topic.topic_id, names.into_iter().next(), said.partitions());
        let parts = |assignment: &Assignment| {
            let topics = assignment.topic_partitions.iter();
            let parts =
                topics.map(|it| (it.topic_id, Some(it.topic_name.clone()), it.partitions.clone()));
            parts.collect::<Vec<_>>()
        };
        expect_equal("assignment", parts(&member.assignment), vec![everything.clone()])?;
        expect_equal("target assignment", parts(&member.target_assignment), vec![everything])
    }

    /// Who has been replaced must not go on from offsets that it reads.
    async fn fetch_as_member(
        &mut self,
        group: &OwnGroup,
        epoch: i32,
        code: ErrorCode,
    ) -> Result<(), InspectError> {
        const MEMBERS_SINCE: i16 = 9;
        if self.version(ApiKey::OffsetFetch) < MEMBERS_SINCE {
            return Ok(());
        }
        let asked = OffsetFetchRequestGroup {
            group_id: group.id.clone(),
            member_id: Some(group.member.clone()),
            member_epoch: epoch,
            topics: None,
        };
        let request = OffsetFetchRequest { groups: vec![asked], ..OffsetFetchRequest::default() };
        let answer = self.ask(group, &request).await?;
        let got = answer.groups.iter().map(|it| (&it.group_id, it.error_code, it.topics.len()));
        let known = vec![(&group.id, code.code(), 0)];
        expect_equal("offsets for a member", got.collect::<Vec<_>>(), known)
    }
}
