//! A transactional producer as real clients have it: it asks again until an answer is final, and knows
//! which of its requests may still be on their way.
//!
//! It speaks the protocol of two transaction versions. Up to version 1 it adds partitions and offsets
//! to its transaction before it uses them; since version 2 the brokers do that (KIP-890).

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{LeaderEpoch, NodeId, ProducerId};
use ottla_broker::api::table::APIS;
use ottla_client::group::Committer;
use ottla_client::{CallError, Client, ClientOptions};
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::add_offsets_to_txn_request::AddOffsetsToTxnRequest;
use ottla_protocol::messages::add_partitions_to_txn_request::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnTopic,
};
use ottla_protocol::messages::end_txn_request::EndTxnRequest;
use ottla_protocol::messages::find_coordinator_request::FindCoordinatorRequest;
use ottla_protocol::messages::init_producer_id_request::InitProducerIdRequest;
use ottla_protocol::messages::produce_request::{
    PartitionProduceData, ProduceRequest, TopicProduceData,
};
use ottla_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord, Producer};
use ottla_protocol::wire::{Records, Request, Text};
use ottla_sim_invariants::Invariant;
use ottla_sim_plan::clients::TransactorPlan;
use ottla_sim_world::history::HistoryEvent;

use super::super::{RETRY, Workload};
use super::fatal::{self, Circumstances};
use super::transactional_id;

/// Since this transaction version brokers add partitions to transactions, and each transaction has an
/// epoch of its own.
const EPOCHS_RAISED_SINCE: i16 = 2;

/// What a client of an older transaction version says at most.
const OLDER: [(ApiKey, i16); 3] =
    [(ApiKey::Produce, 11), (ApiKey::EndTxn, 4), (ApiKey::TxnOffsetCommit, 4)];

/// Later versions are for brokers.
const ADD_PARTITIONS: (ApiKey, i16) = (ApiKey::AddPartitionsToTxn, 3);

/// A request waits for the in-sync replicas for so long.
const PRODUCE_MS_MAX: i32 = 4000;

/// Whom a request is for.
#[derive(Clone, Copy, Debug)]
pub enum Recipient<'a> {
    /// Of the transactional id.
    TransactionCoordinator,
    GroupCoordinator(&'a str),
    Leader(&'a str, u32),
}

/// What a producer asks for, with how it appears in the history.
pub struct TransactionalProducer<'a, E: Env> {
    env: &'a E,
    workload: &'a Workload,
    name: &'a str,
    pub client: Client<E>,
    id: Text,
    version: i16,
    timeout_ms: i32,
    /// By API: older versions than `version` allows.
    versions_max: BTreeMap<String, i16>,
    /// Another producer may have the same id, or an InitProducerId got no response.
    may_be_fenced: bool,
    /// When the last InitProducerId was begun.
    init_at: u64,
    /// When the first request of this transaction was sent.
    begun_at: Option<Duration>,
    /// A real client would not have survived an error since the last `init`.
    is_dead: bool,
    /// It has asked for the end of a transaction since the last `init`.
    has_ended: bool,
    producer_id: i64,
    epoch: i16,
    sequences: BTreeMap<(String, u32), i32>,
    /// As far as is known.
    coordinator: Option<NodeId>,
    /// Of the history.
    transaction: u64,
    /// A request of this transaction may still be on its way.
    in_doubt: bool,
    /// By partition, the last key of a record that may be committed.
    keys: BTreeMap<u32, u64>,
    /// The last acknowledged Produce of this transaction.
    produced: Option<ProduceRequest>,
    /// The same of the last transaction that has ended, and its EndTxn.
    previous: Option<(ProduceRequest, EndTxnRequest)>,
}

/// The records of a transaction in one partition.
#[derive(Clone, Debug)]
pub struct Written<'a> {
    pub topic: &'a str,
    pub partition: u32,
    /// What names each of them, and no other.
    pub records: Vec<u64>,
    /// The record that each of them copies; none in a topic of originals.
    pub copied: Vec<u64>,
}

pub fn encode_value(number: u64, copied: Option<&u64>) -> Bytes {
    match copied {
        Some(copied) => format!("{number}/{copied}").into(),
        None => number.to_string().into(),
    }
}

impl<'a, E: Env> TransactionalProducer<'a, E> {
    pub fn new(
        env: &'a E,
        workload: &'a Workload,
        name: &'a str,
        id: &str,
        version: i16,
        timeout_ms: i32,
    ) -> TransactionalProducer<'a, E> {
        TransactionalProducer {
            env,
            workload,
            name,
            client: client(env, workload, name, version, &BTreeMap::new()),
            id: Text::new(id),
            version,
            timeout_ms,
            versions_max: BTreeMap::new(),
            may_be_fenced: true,
            init_at: 0,
            begun_at: None,
            is_dead: false,
            has_ended: false,
            producer_id: -1,
            epoch: -1,
            sequences: BTreeMap::new(),
            coordinator: None,
            transaction: 0,
            in_doubt: false,
            keys: BTreeMap::new(),
            produced: None,
            previous: None,
        }
    }

    pub fn of_transactor(
        env: &'a E,
        workload: &'a Workload,
        name: &'a str,
        ours: &TransactorPlan,
    ) -> TransactionalProducer<'a, E> {
        let (plan, id) = (&workload.plan, transactional_id(&workload.plan, ours));
        let users = plan.transactors.iter().filter(|it| transactional_id(plan, it) == id).count();
        let mut producer = Self::new(env, workload, name, &id, ours.version, ours.timeout_ms);
        (producer.may_be_fenced, producer.versions_max) = (users > 1, ours.versions_max.clone());
        producer.restart();
        producer
    }

    /// As a new process: it knows nothing but its transactional id.
    pub fn restart(&mut self) {
        self.client = client(self.env, self.workload, self.name, self.version, &self.versions_max);
        self.coordinator = None;
        self.forget_producer();
    }

    /// Goes on as a new process with another transactional id.
    pub fn rename(&mut self, id: &str) {
        (self.id, self.may_be_fenced) = (Text::new(id), false);
        self.restart();
    }

    fn forget_producer(&mut self) {
        (self.producer_id, self.epoch) = (-1, -1);
        self.sequences.clear();
    }

    /// It needs no `init` before the next transaction.
    pub fn is_ready(&self) -> bool {
        self.producer_id >= 0
    }

    /// Fences all others of its transactional id, and ends what they have begun.
    pub async fn init(&mut self) -> Result<(), ErrorCode> {
        self.forget_producer();
        (self.begun_at, self.is_dead) = (None, false);
        self.has_ended = false;
        self.init_at = self.workload.now();
        let request = InitProducerIdRequest {
            transactional_id: Some(self.id.clone()),
            transaction_timeout_ms: self.timeout_ms,
            producer_id: -1,
            producer_epoch: -1,
            ..InitProducerIdRequest::default()
        };
        let to = Recipient::TransactionCoordinator;
        let begun = self.ask(to, &request, u32::MAX, |response| response.error_code).await?;
        (self.producer_id, self.epoch) = (begun.producer_id, begun.producer_epoch);
        self.record(HistoryEvent::Fenced {
            id: self.id.to_string(),
            producer_id: self.producer_id,
            epoch: self.epoch,
        });
        self.in_doubt = false;
        Ok(())
    }

    /// Writes records in the current transaction, one batch for each partition. Each record that may be
    /// committed has a key of its own, so compaction must keep it. The others repeat such a key.
    pub async fn write(
        &mut self,
        written: &Written<'_>,
        may_commit: bool,
    ) -> Result<(), ErrorCode> {
        let Written { topic, partition, records, copied } = written;
        self.begun_at.get_or_insert(self.now());
        if self.version < EPOCHS_RAISED_SINCE && !self.skips(ApiKey::AddPartitionsToTxn) {
            self.add_partition(topic, *partition).await?;
        }
        self.record(HistoryEvent::Write {
            transaction: self.transaction,
            producer_id: self.producer_id,
            epoch: self.epoch,
            topic: topic.to_string(),
            partition: *partition,
            records: records.clone(),
            copied: copied.clone(),
        });
        let timestamp_ms = self.env.clock().wall_ms();
        let mut batch = vec![];
        for (at, number) in records.iter().enumerate() {
            let value = Some(encode_value(*number, copied.get(at)));
            if may_commit {
                self.keys.insert(*partition, *number);
            }
            let key = Some(encode_value(*self.keys.get(partition).unwrap_or(number), None));
            batch.push(NewRecord { timestamp_ms, key, value, ..NewRecord::default() });
        }
        self.send(topic, *partition, batch).await
    }

    /// Writes a batch in the current transaction that does not appear in the history.
    pub async fn write_unrecorded(
        &mut self,
        topic: &str,
        partition: u32,
        records: Vec<NewRecord>,
    ) -> Result<(), ErrorCode> {
        self.begun_at.get_or_insert(self.now());
        if self.version < EPOCHS_RAISED_SINCE {
            self.add_partition(topic, partition).await?;
        }
        self.send(topic, partition, records).await
    }

    async fn send(
        &mut self,
        topic: &str,
        partition: u32,
        records: Vec<NewRecord>,
    ) -> Result<(), ErrorCode> {
        let sequence = self.sequences.entry((topic.to_string(), partition)).or_default();
        let base_sequence = *sequence;
        *sequence += records.len() as i32;
        let mut batch = BatchBuilder::new(BatchOptions {
            producer: Some(Producer {
                id: ProducerId(self.producer_id),
                epoch: self.epoch,
                base_sequence,
            }),
            transactional: true,
            ..BatchOptions::default()
        });
        for record in records {
            batch.push(record);
        }
        let records = Some(Records::Bytes(batch.build()));
        let topic_id = self.topic_id(topic).await;
        let data = TopicProduceData {
            name: Text::new(topic),
            topic_id,
            partition_data: vec![PartitionProduceData { index: partition as i32, records }],
        };
        let request = ProduceRequest {
            transactional_id: Some(self.id.clone()),
            acks: -1,
            timeout_ms: PRODUCE_MS_MAX,
            topic_data: vec![data],
        };
        let to = Recipient::Leader(topic, partition);
        let code = |response: &<ProduceRequest as Request>::Response| {
            let topic = response.responses.first();
            let partition = topic.and_then(|topic| topic.partition_responses.first());
            partition.map_or(ErrorCode::UnknownServerError.code(), |it| it.error_code)
        };
        let answered = self.ask(to, &request, u32::MAX, code).await;
        // A refused batch leaves a gap in the sequence, which only the next epoch closes (KIP-360).
        self.in_doubt |= answered.is_err();
        answered?;
        self.produced = Some(request);
        Ok(())
    }

    /// Sends requests of an earlier transaction once more, as if the network had held copies of them.
    pub async fn repeat_previous(&mut self) {
        let Some((produce, end)) = self.previous.take() else { return };
        let topic = &produce.topic_data[0];
        let leader = Recipient::Leader(&topic.name, topic.partition_data[0].index as u32);
        // Nobody waits for the responses.
        let _ = self.ask(leader, &produce, 1, |_| 0).await;
        let _ = self.ask(Recipient::TransactionCoordinator, &end, 1, |_| 0).await;
    }

    /// Only in the first transaction of an epoch. Later, a partition that still waits for a marker
    /// takes the batch for one of the transaction before (KAFKA-17754).
    fn skips(&mut self, api: ApiKey) -> bool {
        let skips = !self.has_ended && self.workload.skips(self.name, api);
        self.is_dead |= skips;
        skips
    }

    async fn add_partition(&mut self, topic: &str, partition: u32) -> Result<(), ErrorCode> {
        let request = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: self.id.clone(),
            v3_and_below_producer_id: self.producer_id,
            v3_and_below_producer_epoch: self.epoch,
            v3_and_below_topics: vec![AddPartitionsToTxnTopic {
                name: Text::new(topic),
                partitions: vec![partition as i32],
            }],
            ..AddPartitionsToTxnRequest::default()
        };
        let code = |response: &<AddPartitionsToTxnRequest as Request>::Response| {
            let topic = response.results_by_topic_v3_and_below.first();
            let partition = topic.and_then(|topic| topic.results_by_partition.first());
            partition.map_or(ErrorCode::UnknownServerError.code(), |it| it.partition_error_code)
        };
        self.ask(Recipient::TransactionCoordinator, &request, u32::MAX, code).await.map(drop)
    }

    /// Commits the offsets of `group` in `topic` with the transaction.
    pub async fn commit_offsets(
        &mut self,
        group: &str,
        committer: &Committer,
        topic: &str,
        offsets: &BTreeMap<u32, i64>,
    ) -> Result<(), ErrorCode> {
        self.begun_at.get_or_insert(self.now());
        if self.version < EPOCHS_RAISED_SINCE && !self.skips(ApiKey::AddOffsetsToTxn) {
            let request = AddOffsetsToTxnRequest {
                transactional_id: self.id.clone(),
                producer_id: self.producer_id,
                producer_epoch: self.epoch,
                group_id: Text::new(group),
            };
            let to = Recipient::TransactionCoordinator;
            self.ask(to, &request, u32::MAX, |response| response.error_code).await?;
        }
        self.record(HistoryEvent::CommitOffsets {
            transaction: self.transaction,
            topic: topic.to_string(),
            offsets: offsets.iter().map(|(partition, offset)| (*partition, *offset)).collect(),
        });
        let partitions =
            offsets.iter().map(|(partition, offset)| TxnOffsetCommitRequestPartition {
                partition_index: *partition as i32,
                committed_offset: *offset,
                ..TxnOffsetCommitRequestPartition::default()
            });
        let topics = vec![TxnOffsetCommitRequestTopic {
            name: Text::new(topic),
            topic_id: self.topic_id(topic).await,
            partitions: partitions.collect(),
        }];
        let request = TxnOffsetCommitRequest {
            transactional_id: self.id.clone(),
            group_id: Text::new(group),
            producer_id: self.producer_id,
            producer_epoch: self.epoch,
            topics,
            member_id: committer.member_id.clone(),
            generation_id_or_member_epoch: committer.generation,
            ..TxnOffsetCommitRequest::default()
        };
        let code = |response: &<TxnOffsetCommitRequest as Request>::Response| {
            let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
            let failed = partitions.map(|it| it.error_code).find(|code| *code != 0);
            failed.unwrap_or_default()
        };
        self.ask(Recipient::GroupCoordinator(group), &request, u32::MAX, code).await.map(drop)
    }

    /// Commits the transaction or aborts it. It asks so often at most, and then starts anew without
    /// knowing.
    pub async fn end(&mut self, commits: bool, attempts_max: u32) -> Result<(), ErrorCode> {
        let (transaction, was_in_doubt) = (self.transaction, self.in_doubt);
        self.transaction += 1;
        self.has_ended = true;
        self.record(HistoryEvent::End { transaction, commits });
        let request = EndTxnRequest {
            transactional_id: self.id.clone(),
            producer_id: self.producer_id,
            producer_epoch: self.epoch,
            committed: commits,
        };
        self.in_doubt = false;
        let to = Recipient::TransactionCoordinator;
        let ended = self.ask(to, &request, attempts_max, |response| response.error_code).await;
        self.begun_at = None;
        self.previous = self.produced.take().zip(ended.is_ok().then_some(request));
        let committed = match &ended {
            Ok(_) => Some(commits),
            Err(_) if self.in_doubt && commits => None,
            Err(_) => Some(false),
        };
        self.record(HistoryEvent::Ended { transaction, committed });
        let is_in_doubt = was_in_doubt || self.in_doubt;
        self.in_doubt = false;
        match ended {
            Ok(next) if self.version >= EPOCHS_RAISED_SINCE => {
                (self.producer_id, self.epoch) = (next.producer_id, next.producer_epoch);
                self.sequences.clear();
                Ok(())
            }
            // In the same epoch a request that comes late is taken for one of the next transaction
            // (KAFKA-17754).
            Ok(_) if is_in_doubt => {
                self.forget_producer();
                Ok(())
            }
            Ok(_) => Ok(()),
            Err(code) => {
                self.forget_producer();
                Err(code)
            }
        }
    }

    /// Nobody will end the transaction, but its successor or its timeout.
    pub fn abandon(&mut self) {
        self.transaction += 1;
        self.restart();
    }

    pub async fn topic_id(&mut self, topic: &str) -> ottla_base::types::TopicId {
        loop {
            match self.client.topic(topic).await {
                Ok(found) => return found.id,
                Err(error) => self.pause(&error).await,
            }
        }
    }

    /// Asks until the answer is final, or so often.
    pub async fn ask<R: Request>(
        &mut self,
        to: Recipient<'_>,
        request: &R,
        attempts_max: u32,
        code: impl Fn(&R::Response) -> i16,
    ) -> Result<R::Response, ErrorCode> {
        for _ in 0..attempts_max {
            let (node, answered) = match self.find(to).await {
                Ok(node) => (node, self.workload.call(&mut self.client, Some(node), request).await),
                Err(error) => {
                    self.pause(&error).await;
                    continue;
                }
            };
            let error = match answered {
                Ok(response) => {
                    let code = code(&response);
                    match ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError) {
                        ErrorCode::None => return Ok(response),
                        // What comes before the answer need not be final.
                        code if code.is_retriable() => {
                            self.in_doubt |= code != ErrorCode::ConcurrentTransactions;
                            CallError::ErrorResponse { code }
                        }
                        code => {
                            self.in_doubt |= code == ErrorCode::UnknownServerError;
                            self.workload.note(self.name, format!("{} fails: {code}", R::API));
                            self.on_final_error(R::API, code, to, node);
                            return Err(code);
                        }
                    }
                }
                Err(error) => {
                    self.in_doubt |= !error.is_definite();
                    self.may_be_fenced |= R::API == ApiKey::InitProducerId && !error.is_definite();
                    error
                }
            };
            self.coordinator = None;
            self.pause(&error).await;
        }
        Err(ErrorCode::RequestTimedOut)
    }

    fn on_final_error(&mut self, api: ApiKey, code: ErrorCode, to: Recipient<'_>, from: NodeId) {
        // The end of an empty transaction, which a shrunk plan may have, is the client's mistake.
        let is_empty = api == ApiKey::EndTxn && self.begun_at.is_none();
        if self.is_dead || is_empty {
            return;
        }
        let (plan, now) = (&self.workload.plan, self.now());
        let coordinator = self.workload.harness.transaction_coordinator(&self.id);
        let first_epoch = LeaderEpoch(plan.first_values.leader_epoch);
        let has_moved = coordinator.is_none_or(|(_, epoch)| epoch > first_epoch);
        let has_moved = has_moved && plan.nodes.len() > 1;
        let open_for = now - self.begun_at.unwrap_or(now);
        let timeout = Duration::from_millis(self.timeout_ms as u64);
        // Clocks drift with the time of the run, and not with its leaps.
        let run_time = Duration::from_nanos(self.workload.now());
        let circumstances = Circumstances {
            has_expired: self.workload.expiries().has_id_expired(&self.id, self.init_at),
            may_be_fenced: self.may_be_fenced,
            may_have_timed_out: fatal::age_max(plan, open_for, run_time, has_moved) >= timeout,
            may_be_outdated: match to {
                Recipient::TransactionCoordinator => {
                    has_moved && coordinator.and_then(|(leader, _)| leader) != Some(from)
                }
                // Nobody knows whom that broker has asked.
                _ => has_moved,
            },
        };
        if !fatal::is_acceptable(api, code, circumstances) {
            let evidence = format!(
                "{} got {code} to {api} from {from:?}, as producer {} in epoch {}, after {open_for:?} \
                 of a transaction: {circumstances:?}",
                self.name, self.producer_id, self.epoch
            );
            self.workload.broken(Invariant::FatalErrorsHaveCause, evidence);
        }
        self.is_dead = !fatal::is_acceptable(api, code, Circumstances::default());
    }

    fn now(&self) -> Duration {
        self.workload.elapsed()
    }

    async fn pause(&self, error: &CallError) {
        self.workload.note(self.name, format!("is told: {error}"));
        self.env.clock().sleep(RETRY).await;
    }

    async fn find(&mut self, to: Recipient<'_>) -> Result<NodeId, CallError> {
        let (key_type, key) = match to {
            Recipient::Leader(topic, partition) => {
                let topic = self.client.topic(topic).await?;
                let leader = topic.leaders.get(partition as usize).copied().flatten();
                return leader.ok_or(CallError::IncompleteResponse);
            }
            Recipient::TransactionCoordinator => match self.coordinator {
                Some(known) => return Ok(known),
                None => (1, self.id.clone()),
            },
            Recipient::GroupCoordinator(group) => (0, Text::new(group)),
        };
        // So the addresses of the brokers are known.
        self.client.topics().await?;
        let request = FindCoordinatorRequest {
            key_type,
            coordinator_keys: vec![key],
            ..FindCoordinatorRequest::default()
        };
        let found = self.client.call(None, &request).await?;
        let found = found.coordinators.first().ok_or(CallError::IncompleteResponse)?;
        ottla_client::check_error_code(found.error_code)?;
        let node = NodeId(found.node_id);
        if key_type == 1 {
            self.coordinator = Some(node);
        }
        Ok(node)
    }

    fn record(&self, what: HistoryEvent) {
        self.workload.add(self.name, what);
    }
}

fn client<E: Env>(
    env: &E,
    workload: &Workload,
    name: &str,
    version: i16,
    planned: &BTreeMap<String, i16>,
) -> Client<E> {
    let older = OLDER.into_iter().filter(|_| version < EPOCHS_RAISED_SINCE);
    let planned = |key: ApiKey| Some((key, *planned.get(&key.to_string())?));
    let planned = APIS.iter().filter_map(|api| planned(api.key));
    let versions_max = older.chain([ADD_PARTITIONS]).chain(planned).cold_collect();
    workload.client_with(env, name, ClientOptions { versions_max, ..ClientOptions::default() })
}
