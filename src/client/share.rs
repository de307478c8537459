//! A member of a share group (KIP-932): it gets records under a lock, and says what has become of each.
//!
//! It reads nothing ahead: a poll asks the leaders in turn, and returns the response of one. A record that is not
//! acknowledged goes to the group again when its lock runs out, or when the consumer is closed or dropped.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::{Instant, NodeId, TopicId, TopicIdPartition, Uuid};
use ottla_protocol::acknowledge::AcknowledgeType;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::share_fetch_response::{PartitionData, ShareFetchResponse};
use ottla_protocol::messages::share_group_heartbeat_request::ShareGroupHeartbeatRequest;
use ottla_protocol::records::batch::Batch;
use ottla_protocol::wire::{Records, Text};

use self::requests::{Demand, Requests};
use self::session::ShareSession;
use super::consumer::ConsumedRecord;
use super::pool::ConnectionPool;
use super::retry::Backoff;
use super::{CallError, Client, Topic, check_error_code};

mod requests;
mod session;

const DECOMPRESSED_BYTES_MAX: usize = 1 << 30;
/// The first assignment comes a moment after the join.
const UNASSIGNED_INTERVAL: Duration = Duration::from_millis(200);
const LEAVE_EPOCH: i32 = -1;
const LEAVE_WAIT: Duration = Duration::from_secs(2);
/// The type of acknowledgement for an offset without a record.
const GAP: i8 = 0;
const GIVE_BACK: i8 = AcknowledgeType::GiveBack as i8;
/// Of a fetch from the only leader.
const FETCH_WAIT: Duration = Duration::from_millis(500);
/// Several idle leaders share this wait, so a new record is found within it.
const ROUND_WAIT: Duration = Duration::from_millis(200);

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
    /// Of the last fetch that was begun.
    last_leader: NodeId,
    /// Since the last records.
    fetches: usize,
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
            fetches: 0,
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
    /// If it is cancelled while it waits for records, these lose no attempt.
    pub async fn poll(
        &mut self,
        wait: Duration,
        count_max: usize,
    ) -> Result<Vec<ShareRecord>, CallError> {
        let clock = self.client.env.clock().clone();
        let (deadline, mut backoff) = (clock.now().after(wait), Backoff::default());
        let mut records = Vec::new();
        self.sessions.values_mut().for_each(|session| session.limit_to(count_max));
        while records.is_empty() && clock.now() < deadline {
            let _ = self.commit().await;
            let Err(error) = self.advance(deadline, count_max, &mut records).await else {
                continue;
            };
            self.needs_metadata_refresh = true;
            if !records.is_empty() {
                // The records of the other partitions are locked. The error comes again.
                break;
            }
            let failing_for = clock.now().since(*self.failing_since.get_or_insert(clock.now()));
            let may_pass = error.is_transient()
                || matches!(error, CallError::ErrorResponse { code } if code.is_retriable());
            if !may_pass || failing_for >= self.client.options.request_timeout() {
                return Err(error);
            }
            clock.sleep(backoff.next(self.client.env.random_u64())).await;
        }
        // A broker without the record limit sends whole batches.
        for surplus in records.split_off(count_max.min(records.len())) {
            self.give_back(&surplus);
        }
        Ok(records)
    }

    /// It is sent by the next `commit`.
    pub fn acknowledge(&mut self, record: &ShareRecord, how: Acknowledge) {
        self.note(record, how as i8);
    }

    /// For a record whose processing has not begun: it goes to the group again, and this attempt does not count.
    /// It is sent by the next `commit`. To Kafka it is a release.
    pub fn give_back(&mut self, record: &ShareRecord) {
        self.note(record, GIVE_BACK);
    }

    fn note(&mut self, record: &ShareRecord, kind: i8) {
        let ConsumedRecord { topic_id, partition, offset, .. } = record.consumed;
        if let Some(session) = self.sessions.get_mut(&record.leader) {
            session.acknowledge((topic_id, partition as i32), offset.0..=offset.0, kind);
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
        for session in self.sessions.values_mut() {
            let _ = self.client.env.clock().timeout(LEAVE_WAIT, session.finish()).await;
        }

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

        let until = deadline.min(self.heartbeat_at);
        if self.awaited_until().is_none() {
            self.start_fetch(count_max, until);
        }
        let until = self.awaited_until().unwrap_or(until.min(clock.now().after(FETCH_WAIT)));

        let sessions = &mut self.sessions;
        let next = poll_fn(|cx| {
            let mut polled = sessions
                .iter_mut()
                .map(|(leader, session)| session.poll(cx).map(|fetched| (*leader, fetched)));
            polled.find(Poll::is_ready).unwrap_or(Poll::Pending)
        });
        match clock.timeout(until.since(clock.now()), next).await {
            Ok((leader, Some(fetched))) => self.on_response(leader, fetched?, records),
            _ => Ok(()),
        }
    }

    /// `None` if no fetch is under way, or all are overdue.
    fn awaited_until(&self) -> Option<Instant> {
        let last = self.sessions.values().filter_map(ShareSession::overdue_at).max();
        last.filter(|until| *until > self.client.env.clock().now())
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

    /// Asks the next leader, which may wait for records until `until`.
    fn start_fetch(&mut self, count_max: usize, until: Instant) {
        let mut by_leader = BTreeMap::<NodeId, BTreeSet<TopicIdPartition>>::new();
        for &(topic, index) in &self.assignment {
            let leader = self.topics.get(&topic).and_then(|it| *it.leaders.get(index as usize)?);
            match leader.filter(|it| self.client.brokers.contains_key(it)) {
                Some(leader) => drop(by_leader.entry(leader).or_default().insert((topic, index))),
                None => self.needs_metadata_refresh = true,
            }
        }
        by_leader.retain(|leader, _| {
            self.sessions.get(leader).and_then(ShareSession::overdue_at).is_none()
        });

        let leaders = by_leader.len();
        let next = by_leader.into_iter().min_by_key(|(leader, _)| *leader <= self.last_leader);
        let Some((leader, partitions)) = next else { return };
        let wait = match leaders {
            1 => FETCH_WAIT,
            // None waits while another one may have records.
            _ if self.fetches < leaders => Duration::ZERO,
            _ => ROUND_WAIT / leaders as u32,
        };
        let demand =
            Demand { count_max, wait: wait.min(until.since(self.client.env.clock().now())) };
        self.last_leader = leader;
        self.fetches += 1;

        let session = self.sessions.entry(leader).or_insert_with(|| {
            let ShareGroupHeartbeatRequest { group_id, member_id, .. } = self.heartbeat.clone();
            ShareSession::new(Requests::new(
                self.pool.clone(),
                group_id,
                member_id,
                self.client.options.request_timeout(),
            ))
        });
        session.start_fetch(&self.client, leader, partitions, demand);
    }

    /// Returns the last error of a partition. The others may have records all the same.
    fn on_response(
        &mut self,
        leader: NodeId,
        response: ShareFetchResponse,
        records: &mut Vec<ShareRecord>,
    ) -> Result<(), CallError> {
        let lock_ms = response.acquisition_lock_timeout_ms.max(0) as u64;
        self.lock_duration = Duration::from_millis(lock_ms);
        let mut result = Ok(());
        for topic in response.responses {
            for data in topic.partitions {
                result = self.on_partition(leader, topic.topic_id, data, records).and(result);
            }
        }
        if !records.is_empty() {
            self.fetches = 0;
        }
        result.inspect(|()| self.failing_since = None)
    }

    fn on_partition(
        &mut self,
        leader: NodeId,
        topic_id: TopicId,
        data: PartitionData,
        records: &mut Vec<ShareRecord>,
    ) -> Result<(), CallError> {
        check_error_code(data.error_code)?;
        let ranges = &data.acquired_records;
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
