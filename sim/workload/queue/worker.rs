//! A member of the share group. It polls the leaders of its partitions in turn, as its plan says. When the faults are
//! over it accepts everything.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{Instant, NodeId};
use ottla_client::{CallError, Client, ClientOptions, Topic, check_error_code};
use ottla_coordinator::delivery::acknowledgement::Acknowledgement;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::share_fetch_response::PartitionData;
use ottla_protocol::messages::share_group_heartbeat_request::ShareGroupHeartbeatRequest;
use ottla_protocol::messages::{share_acknowledge_request as ack, share_fetch_request as fetch};
use ottla_protocol::records::batch::Batch;
use ottla_protocol::wire::{Records, Text};
use ottla_sim_invariants::Invariant::{
    AcknowledgementsAtomic, MembersSurvive, OnlyReadableIsAcquired,
};
use ottla_sim_invariants::queues::{ACCEPT, GAP, RENEW};
use ottla_sim_plan::queue::{
    GROUP, HEARTBEAT_MS, Oddity, PlannedPoll, QueuePlan, TOPIC, WorkerPlan,
};

use super::requests::Group;
use super::{DECOMPRESSED_BYTES_MAX, check_codes};
use crate::calm::News;
use crate::{RETRY, Workload};

/// By partition.
type Answers = BTreeMap<i32, Vec<Acknowledgement>>;

struct Worker<'a, E: Env> {
    env: &'a E,
    workload: &'a Workload,
    name: &'a str,
    queue: &'a QueuePlan,
    plan: &'a WorkerPlan,
    /// For the coordinator and the metadata. Each session has a client of its own.
    client: Client<E>,
    topic: Topic,
    member_epoch: i32,
    heartbeat_at: Instant,
    assigned: BTreeSet<i32>,
}

struct Session<E: Env> {
    client: Client<E>,
    leader: Option<NodeId>,
    epoch: i32,
    partitions: BTreeSet<i32>,
    /// Partition and offset, with whether there is a record.
    held: BTreeMap<(i32, i64), bool>,
}

pub async fn run<E: Env>(env: &E, workload: &Workload, name: &str, index: usize) {
    let queue = workload.plan.queue.as_ref().expect("the role comes from it");
    while workload.queue().topic.is_none() {
        env.clock().sleep(RETRY).await;
    }
    let (plan, topic) = (&queue.workers[index], workload.queue().topic.clone().expect("it is set"));
    let client = client(env, workload, name, plan);
    let (member_epoch, heartbeat_at, assigned) = Default::default();
    let mut worker = Worker {
        env,
        workload,
        name,
        queue,
        plan,
        client,
        topic,
        member_epoch,
        heartbeat_at,
        assigned,
    };
    let draining = PlannedPoll {
        pause_ms: 1,
        wait_ms: 50,
        bytes_min: 1,
        bytes_max: 1 << 20,
        records_max: 500,
        batch_size: 500,
        is_exact: false,
        answers: vec![ACCEPT],
        piggybacks: true,
        oddity: None,
    };
    let (mut sessions, mut polls) = (BTreeMap::new(), plan.polls.iter().cycle());
    while !workload.queue().is_drained {
        let poll = polls.next().filter(|_| !workload.is_healed()).unwrap_or(&draining);
        workload.pause(env, Duration::from_millis(poll.pause_ms)).await;
        // A member without its coordinator goes on fetching.
        let beaten = Box::pin(worker.heartbeat(poll)).await;
        let polled = beaten.and(Box::pin(worker.poll_all(&mut sessions, poll)).await);
        workload.report(name, News::of(&polled));
        if let Err(error) = polled {
            workload.note(name, format!("is told: {error}"));
            worker.client = self::client(env, workload, name, plan);
            env.clock().sleep(2 * RETRY).await;
            worker.heartbeat_at = Instant::default();
        }
    }
}

fn client<E: Env>(env: &E, workload: &Workload, name: &str, plan: &WorkerPlan) -> Client<E> {
    let version = if plan.is_old { 1 } else { 2 };
    let versions_max = [(ApiKey::ShareFetch, version), (ApiKey::ShareAcknowledge, version)].into();
    workload.client_with(env, name, ClientOptions { versions_max, ..ClientOptions::default() })
}

impl<E: Env> Worker<'_, E> {
    async fn heartbeat(&mut self, poll: &PlannedPoll) -> Result<(), CallError> {
        let (now, must_leave) = (self.env.clock().now(), self.workload.queue().must_leave);
        if now < self.heartbeat_at {
            return Ok(());
        }
        self.heartbeat_at = now.after(Duration::from_millis(HEARTBEAT_MS));
        if self.member_epoch > 0 && self.workload.skips(self.name, ApiKey::ShareGroupHeartbeat) {
            return Ok(());
        }
        if self.workload.is_healed() {
            // A broker that is cut off answers without an error.
            self.client = client(self.env, self.workload, self.name, self.plan);
        }
        self.topic.update(self.client.topic(TOPIC).await?);
        let member_epoch = match poll.oddity {
            _ if must_leave => -1,
            Some(Oddity::WrongMemberEpoch) if self.member_epoch > 0 => self.member_epoch + 1000,
            _ => self.member_epoch,
        };
        let request = ShareGroupHeartbeatRequest {
            group_id: GROUP.into(),
            member_id: Text::new(self.name),
            member_epoch,
            rack_id: self.plan.rack.as_deref().map(Text::new),
            subscribed_topic_names: (member_epoch == 0).then(|| vec![TOPIC.into()]),
        };
        // After any error it joins again, because the lost response may have had an assignment.
        self.member_epoch = 0;
        let response =
            Group { client: &mut self.client, id: GROUP, topic: TOPIC }.call(&request).await?;
        let code = ErrorCode::from_code(response.error_code);
        if member_epoch == 0 && !code.is_some_and(|it| it == ErrorCode::None || it.is_retriable()) {
            self.workload.broken(MembersSurvive, format!("{} cannot join: {code:?}", self.name));
        }
        check_error_code(response.error_code)?;
        self.member_epoch = response.member_epoch.max(0);
        if let Some(assignment) = response.assignment.filter(|_| !must_leave) {
            self.assigned =
                assignment.topic_partitions.into_iter().flat_map(|it| it.partitions).cold_collect();
        }
        Ok(())
    }

    async fn poll_all(
        &mut self,
        sessions: &mut BTreeMap<NodeId, Session<E>>,
        poll: &PlannedPoll,
    ) -> Result<(), CallError> {
        let mut by_leader = BTreeMap::<NodeId, BTreeSet<i32>>::new();
        for &index in &self.assigned {
            if let Some(Some(leader)) = self.topic.leaders.get(index as usize) {
                by_leader.entry(*leader).or_default().insert(index);
            }
        }
        if by_leader.is_empty() {
            self.env.clock().sleep(RETRY).await;
        }
        let mut result = Ok(());
        for (leader, mut wanted) in by_leader {
            let mut session = sessions.remove(&leader).unwrap_or_else(|| {
                let (epoch, partitions, held) = Default::default();
                Session {
                    client: self.client.duplicate(),
                    leader: Some(leader),
                    epoch,
                    partitions,
                    held,
                }
            });
            match poll.oddity.filter(|_| session.epoch > 0) {
                Some(Oddity::Disconnect) => session.client = self.client.duplicate(),
                Some(Oddity::CloseSession) => session.epoch = -1,
                Some(Oddity::ReplaceSession) => session.epoch = 0,
                Some(Oddity::WrongSessionEpoch) => session.epoch += 7,
                Some(Oddity::ForgetPartition) => wanted = wanted.into_iter().skip(1).cold_collect(),
                _ => {}
            }
            let answers = session.answers(poll);
            let polled = match poll.piggybacks || answers.is_empty() {
                true => self.fetch(&mut session, wanted, &answers, poll).await,
                false => self.acknowledge(&mut session, &answers).await,
            };
            session.epoch = if polled.is_ok() { session.epoch + 1 } else { 0 };
            if matches!(polled, Ok(()) | Err(CallError::ErrorResponse { .. })) {
                sessions.insert(leader, session);
            }
            result = result.and(polled);
        }
        result
    }

    async fn acknowledge(
        &mut self,
        session: &mut Session<E>,
        answers: &Answers,
    ) -> Result<(), CallError> {
        let batch = |it: &Acknowledgement| ack::AcknowledgementBatch {
            first_offset: it.first,
            last_offset: it.last,
            acknowledge_types: it.types.clone(),
        };
        let partitions = answers.iter().map(|(index, all)| ack::AcknowledgePartition {
            partition_index: *index,
            acknowledgement_batches: all.iter().map(batch).collect(),
        });
        let request = ack::ShareAcknowledgeRequest {
            group_id: Some(GROUP.into()),
            member_id: Some(Text::new(self.name)),
            share_session_epoch: self.workload.plan.first_values.epoch_in_session(session.epoch),
            is_renew_ack: renews(answers),
            topics: vec![ack::AcknowledgeTopic {
                topic_id: self.topic.id,
                partitions: partitions.collect(),
            }],
        };
        let response = self.workload.call(&mut session.client, session.leader, &request).await?;
        check_error_code(response.error_code)?;
        let results = response.responses.iter().flat_map(|it| &it.partitions);
        self.on_results(
            answers,
            &results.map(|it| (it.partition_index, it.error_code)).cold_collect(),
        );
        Ok(())
    }

    async fn fetch(
        &mut self,
        session: &mut Session<E>,
        wanted: BTreeSet<i32>,
        answers: &Answers,
        poll: &PlannedPoll,
    ) -> Result<(), CallError> {
        let batch = |it: &Acknowledgement| fetch::AcknowledgementBatch {
            first_offset: it.first,
            last_offset: it.last,
            acknowledge_types: it.types.clone(),
        };
        let mut named =
            if session.epoch == 0 { wanted.clone() } else { &wanted - &session.partitions };
        named.extend(answers.keys());
        let partitions = named.iter().map(|index| fetch::FetchPartition {
            partition_index: *index,
            acknowledgement_batches: answers.get(index).into_iter().flatten().map(batch).collect(),
        });
        let forgotten = Vec::from_iter(&(&session.partitions | &named) - &wanted);
        let (topic_id, is_renew_ack) = (self.topic.id, renews(answers));
        let limit = |limit: i32| if is_renew_ack { 0 } else { limit };
        let request = fetch::ShareFetchRequest {
            group_id: Some(GROUP.into()),
            member_id: Some(Text::new(self.name)),
            share_session_epoch: self.workload.plan.first_values.epoch_in_session(session.epoch),
            max_wait_ms: limit(poll.wait_ms),
            min_bytes: limit(poll.bytes_min),
            max_bytes: limit(poll.bytes_max),
            max_records: limit(poll.records_max),
            batch_size: poll.batch_size,
            share_acquire_mode: poll.is_exact.into(),
            is_renew_ack,
            topics: vec![fetch::FetchTopic { topic_id, partitions: partitions.collect() }],
            forgotten_topics_data: vec![fetch::ForgottenTopic { topic_id, partitions: forgotten }],
        };
        session.partitions = wanted;
        let response = self.workload.call(&mut session.client, session.leader, &request).await?;
        let has_room = self.queue.workers.len() <= self.workload.plan.share_sessions_max();
        if has_room && response.error_code == ErrorCode::ShareSessionLimitReached.code() {
            let evidence = format!("{} gets no share session, and all workers fit", self.name);
            self.workload.broken(MembersSurvive, evidence);
        }
        check_error_code(response.error_code)?;
        let all = Vec::from_iter(response.responses.into_iter().flat_map(|it| it.partitions));
        self.on_results(
            answers,
            &all.iter().map(|it| (it.partition_index, it.acknowledge_error_code)).cold_collect(),
        );
        let mut room = if poll.is_exact || is_renew_ack { request.max_records } else { i32::MAX };
        for data in all.iter().filter(|it| !it.acquired_records.is_empty()) {
            if let Err(why) = self.on_records(session, data, &mut room) {
                let (index, ranges) = (data.partition_index, &data.acquired_records);
                let evidence = format!("{} gets {ranges:?} of {TOPIC}-{index}: {why}", self.name);
                self.workload.broken(OnlyReadableIsAcquired, evidence);
            }
        }
        check_codes(all.iter().map(|it| it.error_code))
    }

    fn on_results(&self, answers: &Answers, codes: &BTreeMap<i32, i16>) {
        for (index, all) in answers {
            let is_malformed = all.windows(2).any(|it| it[1].first < it[0].last);
            match codes.get(index) {
                Some(0) if !is_malformed => {
                    let runs =
                        all.iter().flat_map(|it| it.runs()).map(|it| (it.0, it.1 as i8)).collect();
                    self.workload.check_queue((self.topic.id, *index), |it| {
                        it.on_confirmed(self.name, &runs)
                    });
                }
                code @ (Some(0) | None) => {
                    let evidence =
                        format!("{} gets {code:?} for {all:?} of {TOPIC}-{index}", self.name);
                    self.workload.broken(AcknowledgementsAtomic, evidence);
                }
                Some(_) => {}
            }
        }
    }

    fn on_records(
        &self,
        session: &mut Session<E>,
        data: &PartitionData,
        room: &mut i32,
    ) -> Result<(), Box<dyn std::error::Error>> {
        let (Records::Bytes(bytes), index) = (&data.records, data.partition_index) else {
            return Err("there are no records".into());
        };
        let mut values = BTreeMap::new();
        for batch in Batch::split_all(bytes.clone())?.iter().filter(|it| !it.is_control()) {
            batch.verify_crc()?;
            for record in batch.records(DECOMPRESSED_BYTES_MAX) {
                let record = record?;
                values.insert(batch.offset_of(&record).0, record.value.unwrap_or_default());
            }
        }
        let queue = &mut *self.workload.queue();
        let gaps = &mut queue.models.entry((self.topic.id, index)).or_default().gaps;
        for offset in data.acquired_records.iter().flat_map(|it| it.first_offset..=it.last_offset) {
            let value = values.get(&offset);
            *room -= 1;
            if *room < 0 || !session.partitions.contains(&index) {
                return Err("that is more than it has asked for".into());
            }
            if self.queue.read_committed && value.is_some_and(|it| queue.uncommitted.contains(it)) {
                return Err(format!("the transaction of offset {offset} is open or aborted").into());
            }
            gaps.extend(value.is_none().then_some(offset));
            session.held.insert((index, offset), value.is_some());
        }
        Ok(())
    }
}

impl<E: Env> Session<E> {
    /// A range for each run of held offsets.
    fn answers(&mut self, poll: &PlannedPoll) -> Answers {
        let mut answers = Answers::new();
        let mut kinds = poll.answers.iter().cycle().take_while(|_| self.epoch != 0);
        self.held.retain(|&(index, offset), has_record| {
            let Some(kind) = kinds.next().map(|it| if *has_record { *it } else { GAP }) else {
                return true;
            };
            let all = answers.entry(index).or_default();
            match all.last_mut().filter(|it| it.last + 1 == offset) {
                Some(run) => {
                    run.last = offset;
                    run.types.push(kind);
                }
                None => {
                    all.push(Acknowledgement { first: offset, last: offset, types: vec![kind] })
                }
            }
            kind == RENEW
        });
        for all in answers.values_mut() {
            for run in all.iter_mut().filter(|it| it.types.iter().all(|kind| *kind == it.types[0]))
            {
                run.types.truncate(1);
            }
            let run = all[all.len() - 1].clone();
            match poll.oddity {
                Some(Oddity::Overlap) => all.push(run),
                Some(Oddity::Overreach(more)) => {
                    let (first, last) = (run.last + 1, run.last + i64::from(more));
                    all.push(Acknowledgement { first, last, types: vec![ACCEPT] });
                }
                _ => {}
            }
        }
        answers
    }
}

fn renews(answers: &Answers) -> bool {
    answers.values().flatten().any(|it| it.types.contains(&RENEW))
}
