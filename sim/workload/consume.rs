//! Consumers: one follows to the end, others seek and restart.
//!
//! Each moves from record to record in sessions, as the history calls them: a partition's position
//! begins with one entry and goes on without a gap until the next.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{NodeId, Offset, TopicId};
use ottla_client::consumer::READ_COMMITTED;
use ottla_client::fetch::{
    EARLIEST, FetchOptions, FetchTarget, Fetched, FetchedPartition, LATEST, OffsetAndTimestamp,
    fetched_partitions,
};
use ottla_client::fetch_session::FetchSession;
use ottla_client::{CallError, Client, Topic, check_error_code};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use ottla_protocol::messages::metadata_request::{MetadataRequest, MetadataRequestTopic};
use ottla_protocol::records::batch::Batch;
use ottla_protocol::wire::Text;
use ottla_sim_invariants::{Invariant, fetch_sessions};
use ottla_sim_plan::clients::{ConsumerPlan, Seek};
use ottla_sim_world::history::HistoryEvent;

use super::calm::ReadingGoal;
use super::model::is_calm;
use super::record::{RecordHashes, hash_records};
use super::{SeenTopics, Workload, topic_label};

/// Between looks at the topics: they may grow, or be others.
const REFRESH_NANOS: u64 = 5_000_000_000;
/// A fetch gets one segment. A consumer that is still behind after so many may have thousands to go.
const FETCHES_BEFORE_HURRY: u32 = 300;

pub async fn run<E: Env>(env: &E, workload: &Workload, name: &str, index: usize) {
    workload.wait_for_topics(env).await;
    let ours = &workload.plan.consumers[index];
    let mut reader = ConsumerClient::new(env, workload, name, ours);
    let mut turns = ours.turns.iter().peekable();
    loop {
        if workload.is_load_over() && !ours.follows {
            return;
        }
        let quiet = workload.is_quiet();
        let ended = match reader.fetch().await {
            Ok(got_something) if workload.is_calm() => {
                if !reader.has_reached_goal() && got_something {
                    continue;
                }
                Ok(false)
            }
            Ok(got_something) if !quiet || got_something => Ok(false),
            Ok(_) => reader.is_at_end().await,
            Err(error) => Err(error),
        };
        match ended {
            Ok(true) => return reader.close().await,
            Ok(false) if quiet => {
                reader.quiet_fetches += 1;
                continue;
            }
            Ok(false) => {}
            Err(error) => {
                reader.needs_refresh = true;
                workload.back_off(env, name, &error).await;
            }
        }
        workload.pause(env, Duration::from_millis(ours.pause_ms)).await;
        while !workload.is_healed()
            && let Some(turn) = turns.next_if(|turn| turn.at_ms * 1_000_000 <= workload.now())
        {
            if let Err(error) = reader.seek(&turn.to).await {
                // The partition may have another leader by now.
                reader.needs_refresh = true;
                workload.back_off(env, name, &error).await;
                break;
            }
        }
    }
}

struct ConsumerClient<'a, E: Env> {
    env: &'a E,
    workload: &'a Workload,
    name: &'a str,
    ours: &'a ConsumerPlan,
    client: Client<E>,
    fetching: BTreeMap<Option<NodeId>, Fetching>,
    /// Partitions of topics that are no more: asked for beside the others until the next look.
    deleted: Vec<FetchTarget>,
    seen_topics: SeenTopics,
    topics: BTreeMap<TopicId, Topic>,
    positions: BTreeMap<(TopicId, u32), Position>,
    /// Followers in its own rack that serve it instead of the leader, until the next look.
    near: BTreeMap<(TopicId, u32), NodeId>,
    sessions: u64,
    refreshed_at: u64,
    /// After an error, look at the topics again.
    needs_refresh: bool,
    /// Fetches since the producers have ended.
    quiet_fetches: u32,
    goal: ReadingGoal,
}

/// A fetch session and its checker.
#[derive(Default)]
struct Fetching {
    session: FetchSession,
    checker: fetch_sessions::SessionChecker,
}

#[derive(Clone, Copy)]
pub struct Position {
    pub session: u64,
    pub at: Offset,
}

impl<'a, E: Env> ConsumerClient<'a, E> {
    fn new(
        env: &'a E,
        workload: &'a Workload,
        name: &'a str,
        ours: &'a ConsumerPlan,
    ) -> ConsumerClient<'a, E> {
        ConsumerClient {
            env,
            workload,
            name,
            ours,
            client: workload.client(env, name),
            fetching: BTreeMap::new(),
            deleted: Vec::new(),
            seen_topics: SeenTopics::default(),
            topics: BTreeMap::new(),
            positions: BTreeMap::new(),
            near: BTreeMap::new(),
            sessions: 0,
            refreshed_at: 0,
            needs_refresh: true,
            quiet_fetches: 0,
            goal: ReadingGoal::default(),
        }
    }

    fn has_reached_goal(&mut self) -> bool {
        let position = |(&(id, index), own): (&(_, u32), &Position)| ((id, index as i32), own.at);
        let positions: Vec<_> = self.positions.iter().map(position).collect();
        self.goal.on_read(self.workload, self.name, &positions)
    }

    fn options(&self) -> FetchOptions {
        let ConsumerPlan { wait_ms, bytes_min, bytes_max, .. } = *self.ours;
        if self.workload.is_calm() {
            // A response that has room for one batch would starve the later partitions.
            return FetchOptions { wait_ms_max: wait_ms.min(20), bytes_min, bytes_max: 64 << 10 };
        }

        // It asks one broker after another. To wait for news of one would delay what others still have.
        let wait_ms_max = match self.workload.is_quiet() {
            false => wait_ms,
            true if self.quiet_fetches < FETCHES_BEFORE_HURRY => wait_ms.min(20),
            true => 0,
        };
        FetchOptions { wait_ms_max, bytes_min, bytes_max }
    }

    /// Looks at the topics when it is time. What is new is read from its start.
    async fn refresh_topics(&mut self) -> Result<(), CallError> {
        if !self.needs_refresh && self.workload.now() < self.refreshed_at + REFRESH_NANOS {
            return Ok(());
        }
        self.deleted.clear();
        self.near.clear();
        for index in &self.ours.topics {
            let name = &self.workload.plan.topics[*index].name;
            let found = match self.client.topic(name).await {
                Err(CallError::ErrorResponse { code: ErrorCode::UnknownTopicOrPartition }) => None,
                found => Some(found?),
            };
            let is_other = |other: &Topic| found.as_ref().is_none_or(|found| found.id != other.id);
            let gone = self.topics.values().find(|other| other.name == *name && is_other(other));
            if let Some(gone) = gone.map(|other| other.id)
                && self.workload.plan.is_deleted(*index)
            {
                if let Some(topic) = self.topics.remove(&gone) {
                    let wanted = |at| FetchTarget::new(&topic, at, Offset(0));
                    self.deleted.extend((0..topic.leaders.len() as u32).map(wanted));
                }
                self.positions.retain(|(id, _), _| *id != gone);
            }
            let Some(topic) = found else { continue };
            self.seen_topics.note(self.workload, self.name, &topic);
            for partition in 0..topic.leaders.len() as u32 {
                if !self.positions.contains_key(&(topic.id, partition)) {
                    self.start_session(&topic, partition, Offset(0));
                }
            }
            self.topics.insert(topic.id, topic);
        }
        (self.needs_refresh, self.refreshed_at) = (false, self.workload.now());
        Ok(())
    }

    /// A session on a partition begins.
    fn start_session(&mut self, topic: &Topic, partition: u32, at: Offset) {
        let position = Position { session: self.sessions, at };
        self.sessions += 1;
        self.positions.insert((topic.id, partition), position);
        record_position(self.workload, self.name, topic, partition, position);
    }

    /// One fetch from each broker. Did it bring anything?
    async fn fetch(&mut self) -> Result<bool, CallError> {
        self.refresh_topics().await?;
        let mut got_something = false;
        let mut by_node: BTreeMap<Option<NodeId>, Vec<FetchTarget>> = BTreeMap::new();
        for ((id, partition), position) in &self.positions {
            let Some(topic) = self.topics.get(id) else { continue };
            let leader = topic.leaders.get(*partition as usize).copied().flatten();
            let near = self.near.get(&(*id, *partition)).copied();
            if leader.is_none() {
                self.needs_refresh = true;
                continue;
            }
            by_node.entry(near.or(leader)).or_default().push(FetchTarget::new(
                topic,
                *partition,
                position.at,
            ));
        }
        for (node, wanted) in by_node {
            let asked = self.workload.now();
            let served = match self.ours.sessions {
                true => self.fetch_in_session(node, &wanted).await?,
                false => self.client.fetch_partitions(node, &wanted, &self.options(), None).await?,
            };
            for FetchedPartition { index: place, fetched } in served {
                // What a nearer replica has comes with the next fetch.
                got_something |= fetched.as_ref().is_ok_and(|fetched| {
                    !fetched.records.is_empty() || fetched.preferred_replica.is_some()
                });
                self.on_fetched(&wanted[place], fetched, asked).await?;
            }
        }
        Ok(got_something)
    }

    async fn fetch_in_session(
        &mut self,
        node: Option<NodeId>,
        wanted: &[FetchTarget],
    ) -> Result<Vec<FetchedPartition>, CallError> {
        let options = self.options();
        let Fetching { session, checker: told } = self.fetching.entry(node).or_default();
        let mut request = session.request(&[wanted, &self.deleted].concat(), &options);
        request.session_epoch =
            self.workload.plan.first_values.epoch_in_session(request.session_epoch);
        request.rack_id = self.ours.rack.as_deref().map(Text::new).unwrap_or_default();
        // In a cluster the broker may not have heard of the deletion.
        let heard_of = self.deleted.iter().filter(|_| self.workload.plan.nodes.len() == 1);
        let gone = heard_of.map(|wanted| wanted.topic_id).cold_collect();
        self.workload.send_ahead(&mut self.client, node, &request).await?;
        let (starts, asked) = (self.workload.starts(), self.workload.now());
        let answer = self.client.fetch_in_session(session, node, &request).await?;
        let took = Duration::from_nanos(self.workload.now() - asked);
        let sent = fetch_sessions::SentFetch {
            starts,
            gone,
            took,
            has_store: self.workload.plan.store.is_some(),
        };
        if let Err(violation) = told.on_answer(&request, &answer, &sent) {
            self.workload.harness.broken(violation);
        }
        for topic in &answer.responses {
            for data in &topic.partitions {
                let place = (topic.topic_id, data.partition_index);
                self.workload.on_fetched_start(place, data.log_start_offset);
            }
        }
        Ok(fetched_partitions(answer, wanted))
    }

    /// Ends its sessions. There is nothing to wait for.
    async fn close(&mut self) {
        let options = FetchOptions { wait_ms_max: 4000, ..self.options() };
        for (node, Fetching { session, .. }) in &self.fetching {
            let asked = self.workload.now();
            if is_calm(&self.workload.plan)
                && session.is_established()
                && self.client.call(*node, &session.close(&options)).await.is_ok()
                && self.workload.now() - asked > 3_000_000_000
            {
                let evidence = format!("{}: to close a fetch session took its wait", self.name);
                self.workload.broken(Invariant::FetchWaitsOnlyForNews, evidence);
            }
        }
    }

    async fn on_fetched(
        &mut self,
        wanted: &FetchTarget,
        fetched: Result<Fetched, ErrorCode>,
        asked: u64,
    ) -> Result<(), CallError> {
        let place = (wanted.topic_id, wanted.partition);
        let Some(topic) = self.topics.get(&wanted.topic_id).cloned() else { return Ok(()) };
        let Some(position) = self.positions.get_mut(&place) else { return Ok(()) };
        match fetched {
            Ok(fetched) => {
                if self.workload.plan.flips_batches() {
                    // Until a damaged batch is repaired, a consumer gets it with a wrong checksum.
                    fetched.batches()?;
                }
                self.near.extend(fetched.preferred_replica.map(|replica| (place, replica)));
                let (session, at) = (position.session, position.at);
                let sessioned = Some(session);
                let next = record_fetched(
                    self.workload,
                    self.name,
                    &topic,
                    wanted,
                    &fetched,
                    asked,
                    sessioned,
                );
                position.at = next.max(at);
                Ok(())
            }
            // The follower may be behind: the leader knows whether the offset exists.
            Err(ErrorCode::OffsetOutOfRange) if self.near.remove(&place).is_some() => Ok(()),
            Err(ErrorCode::OffsetOutOfRange) => {
                let partition = wanted.partition;
                record_out_of_range(self.workload, self.name, &topic, partition, *position, asked);
                self.positions.remove(&place);
                let start = self.offset_at(&topic, partition, EARLIEST).await?;
                let start = start.ok_or(CallError::IncompleteResponse)?.offset;
                self.start_session(&topic, partition, start);
                Ok(())
            }
            Err(code) => {
                self.needs_refresh = true;
                Err(CallError::ErrorResponse { code })
            }
        }
    }

    /// Where a time is found, what is found there is asked for once more by its own time.
    async fn offset_at(
        &mut self,
        topic: &Topic,
        partition: u32,
        timestamp: i64,
    ) -> Result<Option<OffsetAndTimestamp>, CallError> {
        let found = self.list(topic, partition, timestamp).await?;
        let exact_ms = found.and_then(|found| found.timestamp_ms).filter(|&ms| ms > timestamp);
        if let Some(ms) = exact_ms.filter(|_| timestamp >= 0) {
            self.list(topic, partition, ms).await?;
        }
        Ok(found)
    }

    /// Asks ListOffsets, which goes by name: the answer counts only if the name is still the same
    /// incarnation's.
    async fn list(
        &mut self,
        topic: &Topic,
        partition: u32,
        timestamp: i64,
    ) -> Result<Option<OffsetAndTimestamp>, CallError> {
        self.check_incarnation(topic, partition).await?;
        let asked = self.workload.now();
        let found = self.client.list_offset(topic, partition, timestamp).await?;
        self.check_incarnation(topic, partition).await?;
        let (offset, found_ms) =
            (found.map(|found| found.offset.0), found.and_then(|found| found.timestamp_ms));
        let place = (topic.id, partition as i32);
        let is_volatile = timestamp == EARLIEST
            && offset.is_some_and(|start| self.workload.durable_start(place, start) < start);

        let topic = topic_label(topic);
        let listed = HistoryEvent::Listed {
            topic,
            partition,
            timestamp,
            offset,
            found_ms,
            asked,
            is_volatile,
        };
        self.workload.add(self.name, listed);
        Ok(found)
    }

    /// These topics have no transactions, so the last stable offset is the high watermark.
    async fn list_stable_end(&mut self, topic: &Topic, partition: u32) -> Result<(), CallError> {
        let wanted = ListOffsetsPartition {
            partition_index: partition as i32,
            current_leader_epoch: topic.leader_epoch(partition).0,
            timestamp: LATEST,
        };
        let request = ListOffsetsRequest {
            replica_id: -1,
            isolation_level: READ_COMMITTED,
            topics: vec![ListOffsetsTopic {
                name: Text::new(&topic.name),
                partitions: vec![wanted],
            }],
            ..ListOffsetsRequest::default()
        };
        let leader = topic.leaders.get(partition as usize).ok_or(CallError::IncompleteResponse)?;

        let asked = self.workload.now();
        let response = self.client.call(*leader, &request).await?;
        let found = response.topics.first().and_then(|topic| topic.partitions.first());
        let found = found.ok_or(CallError::IncompleteResponse)?;
        check_error_code(found.error_code)?;

        let listed = HistoryEvent::Listed {
            topic: topic_label(topic),
            partition,
            timestamp: LATEST,
            offset: Some(found.offset),
            found_ms: None,
            asked,
            is_volatile: false,
        };
        self.workload.add(self.name, listed);
        Ok(())
    }

    /// Fails if the name is another topic's at the leader. What other brokers know may be older or newer.
    async fn check_incarnation(&mut self, topic: &Topic, partition: u32) -> Result<(), CallError> {
        let index = self.workload.plan.topics.iter().position(|other| other.name == topic.name);
        if !index.is_some_and(|index| self.workload.plan.is_deleted(index)) {
            return Ok(());
        }
        let named =
            MetadataRequestTopic { name: Some(Text::new(&topic.name)), ..Default::default() };
        let (topics, allow_auto_topic_creation) = (Some(vec![named]), false);
        let request = MetadataRequest { topics, allow_auto_topic_creation, ..Default::default() };
        let leader = topic.leaders.get(partition as usize).copied().flatten();
        let response = self.client.call(leader, &request).await?;
        let is_same = response.topics.first().is_some_and(|found| found.topic_id == topic.id);
        self.needs_refresh |= !is_same;
        is_same.then_some(()).ok_or(CallError::IncompleteResponse)
    }

    /// Seeks in every partition.
    async fn seek(&mut self, to: &Seek) -> Result<(), CallError> {
        self.workload.add(self.name, HistoryEvent::Note { text: format!("{to:?}") });
        if *to == Seek::Restart {
            self.client = self.workload.client(self.env, self.name);
            self.fetching.clear();
            self.needs_refresh = true;
            self.refresh_topics().await?;
        }
        let places: Vec<_> = self.positions.iter().map(|(place, at)| (*place, *at)).collect();
        for ((id, partition), position) in places {
            let Some(topic) = self.topics.get(&id).cloned() else { continue };
            let found = match to {
                Seek::Restart => Some(position.at),
                Seek::LookAtEnds => {
                    self.list(&topic, partition, EARLIEST).await?;
                    self.list_stable_end(&topic, partition).await?;
                    None
                }
                Seek::Start => self.place_at(&topic, partition, EARLIEST).await?,
                Seek::End => self.place_at(&topic, partition, LATEST).await?,
                Seek::Back { ms } => {
                    let since_ms = self.env.clock().wall_ms() - *ms as i64;
                    self.place_at(&topic, partition, since_ms).await?
                }
                Seek::Between { percent } => {
                    let start = self.place_at(&topic, partition, EARLIEST).await?;
                    let end = self.place_at(&topic, partition, LATEST).await?;
                    start.zip(end).map(|(start, end)| {
                        Offset(start.0 + (end.0 - start.0) * i64::from(*percent) / 100)
                    })
                }
            };
            if let Some(at) = found {
                self.start_session(&topic, partition, at);
            }
        }
        Ok(())
    }

    async fn place_at(
        &mut self,
        topic: &Topic,
        partition: u32,
        timestamp: i64,
    ) -> Result<Option<Offset>, CallError> {
        let found = self.offset_at(topic, partition, timestamp).await?;
        Ok(found.map(|found| found.offset))
    }

    /// Has everything been read that is there?
    async fn is_at_end(&mut self) -> Result<bool, CallError> {
        self.needs_refresh = true;
        self.refresh_topics().await?;
        let places: Vec<_> = self.positions.iter().map(|(place, at)| (*place, *at)).collect();
        for ((id, partition), position) in places {
            let Some(topic) = self.topics.get(&id).cloned() else { return Ok(false) };
            let end = self.place_at(&topic, partition, LATEST).await?;
            if end.is_none_or(|end| position.at < end) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

pub fn record_position(
    workload: &Workload,
    name: &str,
    topic: &Topic,
    partition: u32,
    position: Position,
) {
    let Position { session, at: Offset(offset) } = position;
    let topic = topic_label(topic);
    workload.add(name, HistoryEvent::Position { topic, partition, session, offset });
}

pub fn record_out_of_range(
    workload: &Workload,
    name: &str,
    topic: &Topic,
    partition: u32,
    position: Position,
    asked: u64,
) {
    let Position { session, at: Offset(offset) } = position;
    let topic = topic_label(topic);
    workload.add(name, HistoryEvent::OutOfRange { topic, partition, session, offset, asked });
}

/// Writes down what was served from `wanted.from` on, and gives the offset behind it. Without a
/// session it is the last reading's.
pub fn record_fetched(
    workload: &Workload,
    name: &str,
    topic: &Topic,
    wanted: &FetchTarget,
    fetched: &Fetched,
    asked: u64,
    session: Option<u64>,
) -> Offset {
    let mut at = wanted.fetch_offset;
    for batch in batches(workload, fetched, wanted) {
        let RecordHashes { base, records, append_ms } = hash_records(&batch, at);
        at = at.max(batch.header().next_offset());
        if records.is_empty() {
            continue;
        }
        let read = HistoryEvent::Read {
            topic: topic_label(topic),
            partition: wanted.partition,
            session: session.unwrap_or_default(),
            base,
            records,
            append_ms,
            high_watermark: fetched.high_watermark.0,
            asked,
            last: session.is_none(),
        };
        workload.add(name, read);
    }
    at
}

fn batches(workload: &Workload, fetched: &Fetched, wanted: &FetchTarget) -> Vec<Batch> {
    fetched.batches().unwrap_or_else(|error| {
        let FetchTarget { name, partition, fetch_offset: from, .. } = wanted;
        let len = fetched.records.len();
        let evidence = format!("{name}-{partition} served {len} bytes at offset {from}: {error}");
        workload.broken(Invariant::RecordsIntact, evidence);
        vec![]
    })
}
