//! A member of a share group (KIP-932): it gets records under a lock, and says what has become of each.
//!
//! Each leader has one fetch at a time, and a poll returns the response of one leader. A record that is not
//! acknowledged goes to the group again when its lock runs out, or when the consumer is closed or dropped.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use self::session::ShareSession;
use super::consumer::ConsumedRecord;
use super::pool::ConnectionPool;
use super::retry::Backoff;
use super::{CallError, Client, Topic, check_error_code};
use crate::env::Env;
use crate::env::clock::Clock;
use crate::protocol::error::ErrorCode;
use crate::protocol::messages::share_fetch_response::{PartitionData, ShareFetchResponse};
use crate::protocol::messages::share_group_heartbeat_request::ShareGroupHeartbeatRequest;
use crate::protocol::records::batch::Batch;
use crate::protocol::wire::{Records, Text};
use crate::types::cold::ColdSort;
use crate::types::{Instant, NodeId, TopicId, TopicIdPartition, Uuid};

mod session;

const DECOMPRESSED_BYTES_MAX: usize = 1 << 30;
/// The first assignment comes a moment after the join.
const UNASSIGNED_INTERVAL: Duration = Duration::from_millis(200);
const LEAVE_EPOCH: i32 = -1;
const LEAVE_WAIT: Duration = Duration::from_secs(2);
/// The type of acknowledgement for an offset without a record.
const GAP: i8 = 0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acknowledge {
    /// The record was processed.
    Accept = 1,
    /// It is to be delivered again.
    Release = 2,
    /// It cannot be processed, and goes to the group's dead-letter topic if there is one.
    Reject = 3,
    /// Its lock begins again.
    Renew = 4,
}

#[derive(Clone, Debug)]
pub struct ShareRecord {
    pub consumed: ConsumedRecord,
    /// 1 at the first delivery.
    pub delivery_count: i16,
    /// The broker that has the lock.
    leader: NodeId,
}

pub struct ShareConsumer<E: Env> {
    client: Client<E>,
    pool: ConnectionPool<E>,
    /// With the group, the member and its epoch.
    heartbeat: ShareGroupHeartbeatRequest,
    heartbeat_at: Instant,
    coordinator: Option<NodeId>,
    assignment: BTreeSet<TopicIdPartition>,
    topics: BTreeMap<TopicId, Topic>,
    needs_metadata_refresh: bool,
    sessions: BTreeMap<NodeId, ShareSession<E>>,
    last_leader: NodeId,
    lock_duration: Duration,
    failing_since: Option<Instant>,
}

impl<E: Env> ShareConsumer<E> {
    /// Joins the group with the first poll.
    pub fn new(client: Client<E>, group: &str, topics: &[String]) -> ShareConsumer<E> {
        ShareConsumer {
            pool: ConnectionPool::new(&client.env, client.options.clone())
                .with_security(client.security.clone()),
            heartbeat: ShareGroupHeartbeatRequest {
                group_id: Text::new(group),
                member_id: Uuid::random(|| client.env.random_u64()).to_string().into(),
                subscribed_topic_names: Some(topics.iter().map(|it| Text::new(it)).collect()),
                ..ShareGroupHeartbeatRequest::default()
            },
            client,
            heartbeat_at: Instant::default(),
            coordinator: None,
            assignment: BTreeSet::new(),
            topics: BTreeMap::new(),
            needs_metadata_refresh: true,
            sessions: BTreeMap::new(),
            last_leader: NodeId(-1),
            lock_duration: Duration::ZERO,
            failing_since: None,
        }
    }

    pub fn client(&mut self) -> &mut Client<E> {
        &mut self.client
    }

    /// For how long the records of the last poll are locked.
    pub fn lock_duration(&self) -> Duration {
        self.lock_duration
    }

    /// Returns up to `count_max` records as soon as there are some, or none after `wait`. Temporary errors are
    /// retried for the time limit of a request. It also sends what was not committed, without reporting the result.
    pub async fn poll(
        &mut self,
        wait: Duration,
        count_max: usize,
    ) -> Result<Vec<ShareRecord>, CallError> {
        let clock = self.client.env.clock().clone();
        let (deadline, mut backoff) = (clock.now().after(wait), Backoff::default());
        let mut records = Vec::new();
        while records.is_empty() && clock.now() < deadline {
            let _ = self.commit().await;
            let Err(error) = self.advance(deadline, count_max, &mut records).await else {
                continue;
            };
            self.needs_metadata_refresh = true;
            let failing_for = clock.now().since(*self.failing_since.get_or_insert(clock.now()));
            let may_pass = error.is_transient()
                || matches!(error, CallError::ErrorResponse { code } if code.is_retriable());
            if !may_pass || failing_for >= self.client.options.request_timeout() {
                return Err(error);
            }
            clock.sleep(backoff.next(self.client.env.random_u64())).await;
        }
        // The fetch may be from an earlier poll, which wanted more.
        for surplus in records.split_off(count_max.min(records.len())) {
            self.acknowledge(&surplus, Acknowledge::Release);
        }
        Ok(records)
    }

    /// It is sent by the next `commit`.
    pub fn acknowledge(&mut self, record: &ShareRecord, how: Acknowledge) {
        let ConsumedRecord { topic_id, partition, offset, .. } = record.consumed;
        if let Some(session) = self.sessions.get_mut(&record.leader) {
            session.acknowledge((topic_id, partition as i32), offset.0..=offset.0, how as i8);
        }
    }

    /// Returns when the acknowledgements so far are stored. After an error some of their records may come again.
    pub async fn commit(&mut self) -> Result<(), CallError> {
        let mut committed = Ok(());
        for session in self.sessions.values_mut() {
            committed = committed.and(session.commit().await);
        }
        committed
    }

    /// Commits, releases all other records, and leaves the group.
    pub async fn close(mut self) -> Result<(), CallError> {
        let committed = self.commit().await;
        self.heartbeat.member_epoch = LEAVE_EPOCH;
        if self.coordinator.is_some() {
            // Otherwise its session times out.
            let _ = self.client.call_within(self.coordinator, &self.heartbeat, LEAVE_WAIT).await;
        }
        committed
    }

    /// Handles the next response of a leader, if one arrives in time.
    async fn advance(
        &mut self,
        deadline: Instant,
        count_max: usize,
        records: &mut Vec<ShareRecord>,
    ) -> Result<(), CallError> {
        let clock = self.client.env.clock().clone();
        if clock.now() >= self.heartbeat_at {
            self.send_heartbeat().await.inspect_err(|_| self.coordinator = None)?;
        }
        if self.needs_metadata_refresh {
            for name in self.heartbeat.subscribed_topic_names.iter().flatten() {
                let found = self.client.topic(name).await?;
                self.topics.entry(found.id).or_insert_with(|| found.clone()).update(found);
            }
            self.needs_metadata_refresh = false;
        }
        self.start_fetches(count_max);
        // The leaders take turns.
        let mut sessions = Vec::from_iter(&mut self.sessions);
        sessions.cold_sort_by_key(|(leader, _)| **leader <= self.last_leader);
        let next = poll_fn(|cx| {
            let mut polled = sessions.iter_mut().map(|(id, it)| it.poll(cx).map(|got| (**id, got)));
            polled.find(Poll::is_ready).unwrap_or(Poll::Pending)
        });
        let wait = deadline.min(self.heartbeat_at).since(clock.now());
        let Ok((leader, response)) = clock.timeout(wait, next).await else { return Ok(()) };
        self.last_leader = leader;
        self.on_response(response?, records)
    }

    async fn send_heartbeat(&mut self) -> Result<(), CallError> {
        if self.coordinator.is_none() {
            self.coordinator = Some(self.client.coordinator(&self.heartbeat.group_id).await?);
        }
        let response = self.client.call(self.coordinator, &self.heartbeat).await?;
        let fenced =
            [ErrorCode::FencedMemberEpoch, ErrorCode::UnknownMemberId].map(ErrorCode::code);
        if fenced.contains(&response.error_code) && self.heartbeat.member_epoch != 0 {
            self.heartbeat.member_epoch = 0;
            return Ok(());
        }
        check_error_code(response.error_code)?;
        self.heartbeat.member_epoch = response.member_epoch;
        if let Some(assignment) = response.assignment {
            self.assignment.clear();
            for topic in assignment.topic_partitions {
                self.assignment.extend(topic.partitions.iter().map(|it| (topic.topic_id, *it)));
            }
        }
        let interval = Duration::from_millis(response.heartbeat_interval_ms.max(0) as u64);
        let interval = if self.assignment.is_empty() { UNASSIGNED_INTERVAL } else { interval };
        self.heartbeat_at = self.client.env.clock().now().after(interval);
        Ok(())
    }

    fn start_fetches(&mut self, count_max: usize) {
        let mut by_leader = BTreeMap::<NodeId, BTreeSet<TopicIdPartition>>::new();
        for &(topic, index) in &self.assignment {
            let leader = self.topics.get(&topic).and_then(|it| *it.leaders.get(index as usize)?);
            match leader.filter(|it| self.client.brokers.contains_key(it)) {
                Some(leader) => drop(by_leader.entry(leader).or_default().insert((topic, index))),
                None => self.needs_metadata_refresh = true,
            }
        }
        for (leader, partitions) in by_leader {
            let names = (&self.heartbeat.group_id, &self.heartbeat.member_id);
            let new =
                || ShareSession::new(&self.pool, names, self.client.options.request_timeout());
            let session = self.sessions.entry(leader).or_insert_with(new);
            session.start_fetch(&self.client, leader, partitions, count_max);
        }
    }

    /// Returns the last error of a partition. The others may have records all the same.
    fn on_response(
        &mut self,
        response: ShareFetchResponse,
        records: &mut Vec<ShareRecord>,
    ) -> Result<(), CallError> {
        let lock_ms = response.acquisition_lock_timeout_ms.max(0) as u64;
        self.lock_duration = Duration::from_millis(lock_ms);
        let mut result = Ok(());
        for topic in response.responses {
            for data in topic.partitions {
                result = self.on_partition(topic.topic_id, data, records).and(result);
            }
        }
        result.inspect(|()| self.failing_since = None)
    }

    fn on_partition(
        &mut self,
        topic_id: TopicId,
        data: PartitionData,
        records: &mut Vec<ShareRecord>,
    ) -> Result<(), CallError> {
        check_error_code(data.error_code)?;
        let (leader, ranges) = (self.last_leader, &data.acquired_records);
        let (Some(topic), Some(session), Records::Bytes(bytes)) =
            (self.topics.get(&topic_id), self.sessions.get_mut(&leader), data.records)
        else {
            return Err(CallError::IncompleteResponse);
        };
        let (name, partition) = (Arc::<str>::from(&*topic.name), data.partition_index as u32);
        let mut found = BTreeSet::new();
        for batch in Batch::split_all(bytes)?.iter().filter(|it| !it.is_control()) {
            batch.verify_crc()?;
            for record in batch.records(DECOMPRESSED_BYTES_MAX) {
                let record = record?;
                let (offset, timestamp_ms) =
                    (batch.offset_of(&record), batch.timestamp_ms_of(&record));
                let range = ranges.get(ranges.partition_point(|it| it.last_offset < offset.0));
                let Some(range) = range.filter(|it| it.first_offset <= offset.0) else { continue };
                let topic = name.clone();
                let consumed =
                    ConsumedRecord { topic, topic_id, partition, offset, timestamp_ms, record };
                records.push(ShareRecord {
                    consumed,
                    delivery_count: range.delivery_count,
                    leader,
                });
                found.insert(offset.0);
            }
        }
        for range in ranges.iter().filter(|it| it.first_offset <= it.last_offset) {
            let (mut next, end) = (range.first_offset, range.last_offset.saturating_add(1));
            for &offset in found.range(next..end).chain([&end]) {
                if next < offset {
                    session.acknowledge((topic_id, data.partition_index), next..=offset - 1, GAP);
                }
                next = offset.saturating_add(1);
            }
        }
        Ok(())
    }
}
