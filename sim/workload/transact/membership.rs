//! A copying loop as a member of a group (KIP-447). Each loop has a transactional id of its own, so only the
//! generation or member epoch in TxnOffsetCommit keeps a former owner from copying a partition.

use std::collections::BTreeSet;

use ottla_base::env::Env;
use ottla_base::types::cold::ColdCollect;
use ottla_client::group::Committer;
use ottla_client::group::assignor::{
    RANGE, decode_assignment, encode_assignment, encode_subscription,
};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::consumer_group_heartbeat_request::{
    ConsumerGroupHeartbeatRequest, TopicPartitions,
};
use ottla_protocol::messages::heartbeat_request::HeartbeatRequest;
use ottla_protocol::messages::join_group_request::{JoinGroupRequest, JoinGroupRequestProtocol};
use ottla_protocol::messages::sync_group_request::{SyncGroupRequest, SyncGroupRequestAssignment};
use ottla_protocol::wire::Text;
use ottla_sim_plan::clients::GroupProtocol;

use super::PARTITIONS;
use super::producer::{Recipient, TransactionalProducer};

/// A rebalance is shorter than many pauses of a loop, so that it is often removed without knowing.
const REBALANCES_PER_SESSION: i32 = 6;

pub struct Membership<'a> {
    /// `None`: the loop assigns all partitions to itself.
    protocol: Option<GroupProtocol>,
    group: &'a str,
    topic: &'a str,
    session_ms: i32,
    pub committer: Committer,
    pub partitions: BTreeSet<u32>,
}

impl<'a> Membership<'a> {
    pub fn new(
        protocol: Option<GroupProtocol>,
        group: &'a str,
        topic: &'a str,
        session_ms: i32,
    ) -> Membership<'a> {
        let partitions = (0..PARTITIONS).filter(|_| protocol.is_none()).cold_collect();
        Membership {
            protocol,
            group,
            topic,
            session_ms,
            committer: Committer::administrator(),
            partitions,
        }
    }

    /// Joins, or sends a heartbeat. Returns whether others may have had its partitions since the last call.
    pub async fn refresh<E: Env>(
        &mut self,
        producer: &mut TransactionalProducer<'_, E>,
        name: &str,
    ) -> Result<bool, ErrorCode> {
        let before = (self.committer.generation, self.partitions.clone());
        let result = match self.protocol {
            None => Ok(()),
            Some(GroupProtocol::Classic) if self.committer.generation < 0 => {
                self.join(producer).await
            }
            Some(GroupProtocol::Classic) => self.heartbeat(producer).await,
            Some(GroupProtocol::Consumer) => self.consumer_heartbeat(producer, name).await,
        };
        if let Err(code) = result {
            (self.committer.generation, self.partitions) = (-1, BTreeSet::new());
            if code == ErrorCode::UnknownMemberId {
                self.committer.member_id = Text::default();
            }
        }
        result.map(|()| before.0 != self.committer.generation || before.1 != self.partitions)
    }

    async fn heartbeat<E: Env>(
        &self,
        producer: &mut TransactionalProducer<'_, E>,
    ) -> Result<(), ErrorCode> {
        let request = HeartbeatRequest {
            group_id: Text::new(self.group),
            generation_id: self.committer.generation,
            member_id: self.committer.member_id.clone(),
            group_instance_id: None,
        };
        let to = Recipient::GroupCoordinator(self.group);
        producer.ask(to, &request, u32::MAX, |it| it.error_code).await.map(drop)
    }

    async fn join<E: Env>(
        &mut self,
        producer: &mut TransactionalProducer<'_, E>,
    ) -> Result<(), ErrorCode> {
        let (to, id_required) =
            (Recipient::GroupCoordinator(self.group), ErrorCode::MemberIdRequired);
        let metadata = encode_subscription(&[self.topic.to_string()]).expect("it is short");
        let request = JoinGroupRequest {
            group_id: Text::new(self.group),
            session_timeout_ms: self.session_ms,
            rebalance_timeout_ms: self.session_ms / REBALANCES_PER_SESSION,
            member_id: self.committer.member_id.clone(),
            protocol_type: Text::from("consumer"),
            protocols: vec![JoinGroupRequestProtocol { name: Text::from(RANGE), metadata }],
            ..JoinGroupRequest::default()
        };
        let joined = producer.ask(to, &request, u32::MAX, |it| {
            if it.error_code == id_required.code() { 0 } else { it.error_code }
        });
        let joined = joined.await?;
        self.committer =
            Committer { member_id: joined.member_id, generation: joined.generation_id };
        if joined.error_code != 0 {
            return Err(id_required);
        }
        let assignments = joined.members.iter().zip(0..).map(|(member, at)| {
            let share = (0..PARTITIONS).filter(|it| it % joined.members.len() as u32 == at);
            let assignment = encode_assignment(&[(self.topic.to_string(), share.collect())].into());
            SyncGroupRequestAssignment {
                member_id: member.member_id.clone(),
                assignment: assignment.expect("it is short"),
            }
        });
        let request = SyncGroupRequest {
            group_id: Text::new(self.group),
            generation_id: joined.generation_id,
            member_id: self.committer.member_id.clone(),
            group_instance_id: None,
            protocol_type: joined.protocol_type,
            protocol_name: joined.protocol_name,
            assignments: assignments.collect(),
        };
        let synced = producer.ask(to, &request, 1, |it| it.error_code).await?;
        let assigned =
            decode_assignment(&synced.assignment).map_err(|_| ErrorCode::CorruptMessage)?;
        self.partitions = assigned.into_values().flatten().cold_collect();
        Ok(())
    }

    async fn consumer_heartbeat<E: Env>(
        &mut self,
        producer: &mut TransactionalProducer<'_, E>,
        name: &str,
    ) -> Result<(), ErrorCode> {
        let partitions = self.partitions.iter().map(|&it| it as i32).collect();
        let owned = TopicPartitions { topic_id: producer.topic_id(self.topic).await, partitions };
        let request = ConsumerGroupHeartbeatRequest {
            group_id: Text::new(self.group),
            member_id: Text::new(name),
            member_epoch: self.committer.generation.max(0),
            rebalance_timeout_ms: self.session_ms / REBALANCES_PER_SESSION,
            subscribed_topic_names: Some(vec![Text::new(self.topic)]),
            topic_partitions: Some(if self.partitions.is_empty() { vec![] } else { vec![owned] }),
            ..ConsumerGroupHeartbeatRequest::default()
        };
        let to = Recipient::GroupCoordinator(self.group);
        let response = producer.ask(to, &request, u32::MAX, |it| it.error_code).await?;
        self.committer =
            Committer { member_id: Text::new(name), generation: response.member_epoch };
        let topics = response.assignment.into_iter().flat_map(|it| it.topic_partitions);
        self.partitions = topics.flat_map(|it| it.partitions).map(|it| it as u32).cold_collect();
        Ok(())
    }
}
