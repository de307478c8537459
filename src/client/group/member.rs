//! A member of a consumer group, with the classic protocol and eager rebalances. It gets a part of the
//! partitions, and commits how far it has read.
//!
//! Records that one `poll` returned count as processed at the next `poll`. If the member dies in between,
//! the next owner reads them again, so each record is processed at least once.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::Instant;
use ottla_base::types::cold::ColdCollect;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::heartbeat_request::HeartbeatRequest;
use ottla_protocol::messages::join_group_request::{JoinGroupRequest, JoinGroupRequestProtocol};
use ottla_protocol::messages::join_group_response::JoinGroupResponse;
use ottla_protocol::messages::leave_group_request::{LeaveGroupRequest, MemberIdentity};
use ottla_protocol::messages::sync_group_request::{SyncGroupRequest, SyncGroupRequestAssignment};
use ottla_protocol::wire::Text;

use super::assignor::{
    RANGE, Subscriber, assign_ranges, decode_assignment, decode_subscription, encode_assignment,
    encode_subscription,
};
use super::{Assignment, Committer};
use crate::consumer::{ConsumedRecord, Consumer};
use crate::offsets::{PartitionOffsets, Position};
use crate::{CallError, Client, Topic, check_error_code};

const PROTOCOL_TYPE: &str = "consumer";
const SESSION_TIMEOUT_MS: i32 = 10_000;
/// How long the other members wait for this one during a rebalance.
const REBALANCE_TIMEOUT_MS: i32 = 30_000;
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(3);
const COMMIT_INTERVAL: Duration = Duration::from_secs(5);
/// Bounds the attempts to join: other members may interrupt each one.
const JOINS_MAX: u32 = 20;

pub struct GroupConsumer<E: Env> {
    consumer: Consumer<E>,
    membership: Membership,
    /// Where to begin in partitions without a committed offset.
    begin: Position,
    commits: bool,
    next_heartbeat: Instant,
    next_commit: Instant,
}

struct Membership {
    group: String,
    topics: Vec<String>,
    /// Empty before the first response.
    member_id: Text,
    /// `None` if the member has to join.
    generation: Option<i32>,
}

impl<E: Env> GroupConsumer<E> {
    /// Joins with the first `poll`.
    pub fn new(
        client: Client<E>,
        group: &str,
        topics: Vec<String>,
        begin: Position,
    ) -> GroupConsumer<E> {
        let membership = Membership {
            group: group.to_owned(),
            topics,
            member_id: Text::default(),
            generation: None,
        };
        let now = client.env().clock().now();
        let consumer = Consumer::new(client);
        let (next_heartbeat, next_commit) = (now, now);
        GroupConsumer { consumer, membership, begin, commits: true, next_heartbeat, next_commit }
    }

    /// Never commits, as with `enable.auto.commit=false`.
    pub fn disable_commits(&mut self) {
        self.commits = false;
    }

    /// Commits, and joins with these topics at the next `poll`. If this member leads the group, new partitions
    /// of the same topics are assigned, too.
    pub async fn subscribe(&mut self, topics: Vec<String>) -> Result<(), CallError> {
        self.commit().await?;
        (self.membership.topics, self.membership.generation) = (topics, None);
        Ok(())
    }

    pub fn consumer(&mut self) -> &mut Consumer<E> {
        &mut self.consumer
    }

    /// Whether the member has joined, and has its assignment.
    pub fn is_member(&self) -> bool {
        self.membership.generation.is_some()
    }

    /// As `Consumer::poll`. Commits the records of earlier calls from time to time.
    pub async fn poll(
        &mut self,
        wait: Duration,
        count_max: usize,
    ) -> Result<Vec<ConsumedRecord>, CallError> {
        let clock = self.consumer.client().env().clock().clone();
        if self.is_member() && clock.now() >= self.next_commit {
            self.commit().await?;
            self.next_commit = clock.now().after(COMMIT_INTERVAL);
        }
        if !self.is_member() {
            self.join().await?;
        }
        // Also after a join: looking up the positions may have taken longer than the session.
        if clock.now() >= self.next_heartbeat {
            self.heartbeat().await?;
            self.next_heartbeat = clock.now().after(HEARTBEAT_INTERVAL);
        }
        if !self.is_member() {
            return Ok(Vec::new());
        }
        self.consumer.poll(wait.min(HEARTBEAT_INTERVAL), count_max).await
    }

    /// Commits how far this member has read. If it was removed from the group, another member reads the
    /// records again.
    pub async fn commit(&mut self) -> Result<(), CallError> {
        let Some(generation) = self.membership.generation else { return Ok(()) };
        let mut offsets: BTreeMap<_, PartitionOffsets> = BTreeMap::new();
        for ((id, partition), offset) in self.consumer.positions() {
            offsets.entry(id).or_default().insert(partition, offset);
        }
        let topics = self.consumer.topics();
        let offsets: Vec<(Topic, PartitionOffsets)> =
            offsets.into_iter().map(|(id, offsets)| (topics[&id].clone(), offsets)).collect();
        if offsets.is_empty() || !self.commits {
            return Ok(());
        }
        let committer = Committer { member_id: self.membership.member_id.clone(), generation };
        let (group, client) = (&self.membership.group, self.consumer.client());
        let committed = client
            .retry(async |client| client.commit_offsets(group, &committer, &offsets).await)
            .await;
        self.membership.tolerate_expulsion(committed)
    }

    /// Keeps the session alive while the caller processes records, until it is dropped. Commits nothing.
    pub async fn keep_alive(&mut self) -> Infallible {
        let clock = self.consumer.client().env().clock().clone();
        loop {
            clock.sleep(HEARTBEAT_INTERVAL).await;
            // The heartbeat of the next `poll` gets the same error, and handles it.
            let _ = self.send_heartbeat().await;
        }
    }

    async fn send_heartbeat(&mut self) -> Result<(), CallError> {
        let Some(generation) = self.membership.generation else { return Ok(()) };
        let request = HeartbeatRequest {
            group_id: Text::new(&self.membership.group),
            generation_id: generation,
            member_id: self.membership.member_id.clone(),
            group_instance_id: None,
        };
        let group = &self.membership.group;
        let heard = self.consumer.client().retry(async |client| {
            let node = client.coordinator(group).await?;
            check_error_code(client.call(Some(node), &request).await?.error_code)
        });
        heard.await
    }

    async fn heartbeat(&mut self) -> Result<(), CallError> {
        let heard = self.send_heartbeat().await;
        if matches!(heard, Err(CallError::ErrorResponse { code: ErrorCode::RebalanceInProgress })) {
            // Commit before joining again, because the next owners of the partitions begin at the committed
            // offsets.
            self.commit().await?;
        }
        self.membership.tolerate_expulsion(heard)
    }

    async fn join(&mut self) -> Result<(), CallError> {
        // If the join is interrupted, the old positions must not be committed in the new generation.
        self.consumer.assign(Vec::new());
        let isolation = self.consumer.isolation;
        let (membership, client) = (&mut self.membership, self.consumer.client());
        let assignment = client.retry(async |client| membership.join(client).await).await?;
        let now = client.env().clock().now();
        self.next_heartbeat = now.after(HEARTBEAT_INTERVAL);
        self.next_commit = now.after(COMMIT_INTERVAL);
        let mut partitions = Vec::new();
        for (name, indexes) in assignment {
            let (group, begin) = (&self.membership.group, self.begin);
            let positions = client.retry(async |client| {
                let topic = client.topic(&name).await?;
                let committed = client.committed_offsets(group, Some(&topic)).await?;
                let committed = committed.into_iter().next().map(|(_, offsets)| offsets);
                let committed = committed.unwrap_or_default();
                let new = indexes.iter().copied().filter(|index| !committed.contains_key(index));
                let new: Vec<u32> = new.collect();
                let mut offsets = match new.is_empty() {
                    true => PartitionOffsets::new(),
                    false => client.resolve_with(&topic, Some(&new), begin, isolation).await?,
                };
                offsets.extend(committed);
                offsets.retain(|index, _| indexes.contains(index));
                Ok((topic, offsets))
            });
            partitions.push(positions.await?);
        }
        self.consumer.assign(partitions);
        Ok(())
    }

    /// Leaves the group, so that the others need not wait until its session ends. Records that were not
    /// committed are read again.
    pub async fn leave(mut self) {
        let Membership { group, member_id, .. } = &self.membership;
        if member_id.is_empty() {
            return;
        }
        let member = MemberIdentity { member_id: member_id.clone(), ..MemberIdentity::default() };
        let request = LeaveGroupRequest {
            group_id: Text::new(group),
            members: vec![member],
            ..LeaveGroupRequest::default()
        };
        let client = self.consumer.client();
        if let Ok(node) = client.coordinator(group).await {
            // If this request is lost, the session ends by itself.
            let _ = client.call(Some(node), &request).await;
        }
    }
}

impl Membership {
    /// Turns errors which mean that this member has to join again into success.
    fn tolerate_expulsion(&mut self, done: Result<(), CallError>) -> Result<(), CallError> {
        match done {
            Err(CallError::ErrorResponse { code }) if self.must_rejoin(code) => Ok(()),
            other => other,
        }
    }

    fn must_rejoin(&mut self, code: ErrorCode) -> bool {
        match code {
            ErrorCode::UnknownMemberId | ErrorCode::FencedInstanceId => {
                self.member_id = Text::default();
            }
            ErrorCode::IllegalGeneration | ErrorCode::RebalanceInProgress => {}
            _ => return false,
        }
        self.generation = None;
        true
    }

    async fn join<E: Env>(&mut self, client: &mut Client<E>) -> Result<Assignment, CallError> {
        let mut joins = 0;
        loop {
            joins += 1;
            match self.try_join(client).await {
                Err(CallError::ErrorResponse { code })
                    if joins < JOINS_MAX
                        && (code == ErrorCode::MemberIdRequired || self.must_rejoin(code)) => {}
                done => return done,
            }
        }
    }

    async fn try_join<E: Env>(&mut self, client: &mut Client<E>) -> Result<Assignment, CallError> {
        let node = client.coordinator(&self.group).await?;
        let protocol = JoinGroupRequestProtocol {
            name: Text::from(RANGE),
            metadata: encode_subscription(&self.topics)?,
        };
        let request = JoinGroupRequest {
            group_id: Text::new(&self.group),
            session_timeout_ms: SESSION_TIMEOUT_MS,
            rebalance_timeout_ms: REBALANCE_TIMEOUT_MS,
            member_id: self.member_id.clone(),
            protocol_type: Text::from(PROTOCOL_TYPE),
            protocols: vec![protocol],
            ..JoinGroupRequest::default()
        };
        // The response comes when all members have joined.
        let limit = Duration::from_millis(2 * REBALANCE_TIMEOUT_MS as u64);
        let joined = client.call_within(Some(node), &request, limit).await?;
        if !joined.member_id.is_empty() {
            self.member_id = joined.member_id.detach();
        }
        check_error_code(joined.error_code)?;
        let leads = joined.leader == joined.member_id && !joined.skip_assignment;
        let assignments = if leads { share_out(client, &joined).await? } else { vec![] };
        let request = SyncGroupRequest {
            group_id: Text::new(&self.group),
            generation_id: joined.generation_id,
            member_id: self.member_id.clone(),
            group_instance_id: None,
            protocol_type: Some(Text::from(PROTOCOL_TYPE)),
            protocol_name: Some(Text::from(RANGE)),
            assignments,
        };
        let synced = client.call_within(Some(node), &request, limit).await?;
        check_error_code(synced.error_code)?;
        let assignment = decode_assignment(&synced.assignment)?;
        self.generation = Some(joined.generation_id);
        Ok(assignment)
    }
}

/// Computes the assignments of all members, as the leader of the group.
async fn share_out<E: Env>(
    client: &mut Client<E>,
    joined: &JoinGroupResponse,
) -> Result<Vec<SyncGroupRequestAssignment>, CallError> {
    let mut members = Vec::with_capacity(joined.members.len());
    for member in &joined.members {
        members.push(Subscriber {
            member_id: member.member_id.clone(),
            instance_id: member.group_instance_id.clone(),
            topics: decode_subscription(&member.metadata)?,
        });
    }
    let names: BTreeSet<&String> = members.iter().flat_map(|member| &member.topics).cold_collect();
    let names: Vec<String> = names.into_iter().cloned().collect();

    // JoinGroup may have used up the caller's time for retries, and a broker may have closed an idle connection
    // meanwhile. The whole group waits for this member.
    let topics = client.retry(async |client| client.describe_topics(Some(&names)).await).await?;
    let mut partition_counts = BTreeMap::new();
    for topic in topics {
        // A topic that does not exist has no partitions.
        if let Some(name) = topic.name.filter(|_| topic.error_code == 0) {
            partition_counts.insert(name.as_str().to_owned(), topic.partitions.len() as u32);
        }
    }
    let assigned = assign_ranges(&members, &partition_counts).into_iter();
    let assigned = assigned.map(|(member_id, assignment)| {
        let assignment = encode_assignment(&assignment)?;
        Ok(SyncGroupRequestAssignment { member_id, assignment })
    });
    assigned.collect()
}
