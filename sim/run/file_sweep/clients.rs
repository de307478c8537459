//! What the clients of the sweep write, and what they ask.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_base::types::{NodeId, Offset, ProducerId};
use ottla_client::aborted::AbortedTransactions;
use ottla_client::fetch::{EARLIEST, FetchOptions, FetchTarget, LATEST, fetched_partitions};
use ottla_client::fetch_session::request_without_session;
use ottla_client::group::Committer;
use ottla_client::{CallError, Client, ClientOptions, Topic, check_error_code};
use ottla_protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use ottla_protocol::messages::describe_cluster_request::DescribeClusterRequest;
use ottla_protocol::messages::elect_leaders_request::ElectLeadersRequest;
use ottla_protocol::messages::end_txn_request::EndTxnRequest;
use ottla_protocol::messages::find_coordinator_request::FindCoordinatorRequest;
use ottla_protocol::messages::init_producer_id_request::InitProducerIdRequest;
use ottla_protocol::messages::produce_request::{
    PartitionProduceData, ProduceRequest, TopicProduceData,
};
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord, Producer};
use ottla_protocol::wire::{Records, Text};
use ottla_sim_workload::BROKER_PORT;
use ottla_sim_world::net::address_of;
use ottla_sim_world::world::{id_of, node_of};

use super::Outcome;

/// Its start lies within a segment.
const TRIMMED: &str = "trimmed";
/// Every second transaction is aborted. It is also the transactional id.
const TRANSACTIONS: &str = "transactions";
const COMPACTED: &str = "compacted";
const TOPICS: [&str; 3] = [TRIMMED, TRANSACTIONS, COMPACTED];
const GROUP: &str = "readers";
/// It writes the compacted topic.
const IDEMPOTENT: ProducerId = ProducerId(1_000_000);

/// A segment is closed after a few batches.
const TOPIC_OPTIONS: [(&str, &str); 3] = [
    ("segment.index.bytes", "60"),
    ("index.interval.bytes", "1"),
    ("min.cleanable.dirty.ratio", "0"),
];
/// In each of two rounds.
const RECORDS: i64 = 7;
const TRIMMED_START: Offset = Offset(2);

const MAX_TIMESTAMP: i64 = -3;
const READ_COMMITTED: i8 = 1;
const TRANSACTIONAL_ID: i8 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Question {
    /// The committed batches, and what a search for the time of each one finds.
    Records(&'static str),
    ListOffset(&'static str, i64),
    GroupOffset,
    ClusterId,
}

/// An error is a refusal.
pub type Answers = BTreeMap<Question, Outcome<Vec<String>>>;

type Called<T = ()> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

pub struct Clients {
    client: Client<DynEnv>,
    nodes: usize,
}

/// Repeats a step while coordinators load and leaders move.
macro_rules! patiently {
    ($clients:expr, $step:expr) => {{
        let mut attempts = 0..100;
        loop {
            match $step.await {
                Ok(done) => break done,
                Err(error) if attempts.next().is_none() => {
                    return Err(format!("{}: {error}", stringify!($step)));
                }
                Err(_) => {}
            }
            $clients.client.env().clock().sleep(Duration::from_millis(100)).await;
        }
    }};
}

/// The answers of intact nodes must show that the records, aborts, deletion and compaction are there.
pub fn check_written(answers: &Answers) -> Outcome {
    let batches = |topic| answers[&Question::Records(topic)].as_ref().map_or(0, Vec::len) as i64;
    let is_written =
        answers.values().all(|answer| answer.as_ref().is_ok_and(|all| !all.is_empty()))
            && batches(TRIMMED) == 2 * RECORDS - TRIMMED_START.0
            && batches(TRANSACTIONS) == RECORDS
            && batches(COMPACTED) < 2 * RECORDS;
    if is_written { Ok(()) } else { Err(format!("before any damage: {answers:?}")) }
}

impl Clients {
    pub fn new(env: &DynEnv, nodes: usize, first: usize) -> Clients {
        let bootstrap = vec![(address_of(first).to_string(), BROKER_PORT)];
        let options = ClientOptions { bootstrap, request_timeout_ms: 5000, ..Default::default() };
        Clients { client: Client::new(env.clone(), options), nodes }
    }

    /// Returns their leader, which is the coordinator of the group.
    pub async fn create_topics(&mut self) -> Outcome<usize> {
        let leader = node_of(patiently!(self, self.client.coordinator(GROUP)));
        let nodes = self.nodes;
        let topic = |name| {
            let policy = ("cleanup.policy", if name == COMPACTED { "compact" } else { "delete" });
            let config = |(name, value)| CreatableTopicConfig {
                name: Text::new(name),
                value: Some(Text::new(value)),
            };
            let broker_ids = (0..nodes).map(|nth| id_of((leader + nth) % nodes).0).collect();
            CreatableTopic {
                name: Text::new(name),
                num_partitions: -1,
                replication_factor: -1,
                assignments: vec![CreatableReplicaAssignment { partition_index: 0, broker_ids }],
                configs: TOPIC_OPTIONS.into_iter().chain([policy]).map(config).collect(),
            }
        };

        let request =
            CreateTopicsRequest { topics: TOPICS.map(topic).into(), ..Default::default() };
        patiently!(self, self.client.call(None, &request));
        Ok(leader)
    }

    pub async fn write(&mut self, round: i64) -> Outcome {
        for nth in round * RECORDS..(round + 1) * RECORDS {
            patiently!(self, self.produce(TRIMMED, nth, None));
            // Only the first keys repeat: replicas differ in how far they have compacted.
            let idempotent = Producer { id: IDEMPOTENT, epoch: 0, base_sequence: nth as i32 };
            patiently!(self, self.produce(COMPACTED, nth.max(2), Some(idempotent)));

            let (coordinator, producer) = patiently!(self, self.begin_transaction());
            patiently!(self, self.produce(TRANSACTIONS, nth, Some(producer)));
            patiently!(self, self.end_transaction(coordinator, producer, nth % 2 == 0));
        }

        let topic = patiently!(self, self.client.topic(TRIMMED));
        patiently!(self, self.client.delete_records(&topic, 0, Some(TRIMMED_START)));
        let offsets = [(topic, [(0, Offset(1234 + round))].into())];
        patiently!(self, self.client.commit_offsets(GROUP, &Committer::administrator(), &offsets));
        Ok(())
    }

    /// Asks for the preferred leaders. Returns whether `node` leads the topics and the group.
    pub async fn elect(&mut self, node: usize) -> bool {
        let all = ElectLeadersRequest { topic_partitions: None, ..Default::default() };
        let mut leads = self.client.call(None, &all).await.is_ok();
        for name in TOPICS {
            leads &= self
                .client
                .topic(name)
                .await
                .is_ok_and(|topic| leader(&topic).ok() == Some(id_of(node)));
        }
        leads && self.client.coordinator(GROUP).await.ok() == Some(id_of(node))
    }

    pub async fn ask(&mut self) -> Answers {
        let mut questions = vec![Question::GroupOffset, Question::ClusterId];
        for topic in TOPICS {
            questions.push(Question::Records(topic));
            questions.extend(
                [EARLIEST, LATEST, MAX_TIMESTAMP].map(|time| Question::ListOffset(topic, time)),
            );
        }

        let mut answers = Answers::new();
        for question in questions {
            answers
                .insert(question, self.answer(question).await.map_err(|error| error.to_string()));
        }
        answers
    }

    async fn answer(&mut self, question: Question) -> Called<Vec<String>> {
        match question {
            Question::Records(name) => self.read(name).await,
            Question::ListOffset(name, time) => {
                let topic = self.client.topic(name).await?;
                Ok(vec![format!("{:?}", self.client.list_offset(&topic, 0, time).await?)])
            }
            Question::GroupOffset => {
                let committed = self.client.committed_offsets(GROUP, None).await?;
                Ok(committed.iter().map(|(_, offsets)| format!("{offsets:?}")).collect())
            }
            Question::ClusterId => {
                let cluster = self.client.call(None, &DescribeClusterRequest::default()).await?;
                Ok(vec![cluster.cluster_id.to_string()])
            }
        }
    }

    async fn read(&mut self, name: &str) -> Called<Vec<String>> {
        let topic = self.client.topic(name).await?;
        let mut next =
            self.client.list_offset(&topic, 0, EARLIEST).await?.ok_or("no start")?.offset;
        let end = self.client.list_offset(&topic, 0, LATEST).await?.ok_or("no end")?.offset;

        let mut read = Vec::new();
        while next < end {
            let wanted = [FetchTarget::new(&topic, 0, next)];
            let mut request = request_without_session(&wanted, &FetchOptions::default());
            request.isolation_level = READ_COMMITTED;
            let response = self.client.call(Some(leader(&topic)?), &request).await?;
            let fetched =
                fetched_partitions(response, &wanted).pop().ok_or("no partition")?.fetched;
            let fetched = fetched.map_err(|code| CallError::ErrorResponse { code })?;

            let batches = fetched.batches()?;
            next = batches.last().ok_or("no records")?.next_offset();
            let mut aborted = AbortedTransactions::new(&fetched.aborted);
            for batch in batches {
                if aborted.is_committed(&batch) && !batch.is_control() && batch.record_count() > 0 {
                    let found =
                        self.client.list_offset(&topic, 0, batch.max_timestamp_ms()).await?;
                    let by_time = found.map_or(-1, |found| found.offset.0);
                    read.push(format!("{} {:08x} {by_time}", batch.base_offset(), batch.crc()));
                }
            }
        }
        Ok(read)
    }

    async fn produce(&mut self, name: &str, key: i64, producer: Option<Producer>) -> Called {
        let transactional = name == TRANSACTIONS;
        let options = BatchOptions { producer, transactional, ..Default::default() };
        let mut batch = BatchBuilder::new(options);
        batch.push(NewRecord {
            timestamp_ms: self.client.env().clock().wall_ms(),
            key: Some(key.to_string().into()),
            value: Some(vec![7; 200].into()),
            ..NewRecord::default()
        });

        let topic = self.client.topic(name).await?;
        let partition_data =
            vec![PartitionProduceData { index: 0, records: Some(Records::Bytes(batch.build())) }];
        let request = ProduceRequest {
            transactional_id: transactional.then(|| Text::new(TRANSACTIONS)),
            acks: -1,
            timeout_ms: 5000,
            topic_data: vec![TopicProduceData {
                name: Text::new(name),
                topic_id: topic.id,
                partition_data,
            }],
        };
        let response = self.client.call(Some(leader(&topic)?), &request).await?;
        Ok(check_error_code(response.responses[0].partition_responses[0].error_code)?)
    }

    async fn begin_transaction(&mut self) -> Called<(NodeId, Producer)> {
        let find = FindCoordinatorRequest {
            key_type: TRANSACTIONAL_ID,
            coordinator_keys: vec![Text::new(TRANSACTIONS)],
            ..Default::default()
        };
        let found = self.client.call(None, &find).await?.coordinators.remove(0);
        check_error_code(found.error_code)?;
        let coordinator = NodeId(found.node_id);

        let init = InitProducerIdRequest {
            transactional_id: Some(Text::new(TRANSACTIONS)),
            transaction_timeout_ms: 60_000,
            ..Default::default()
        };
        let given = self.client.call(Some(coordinator), &init).await?;
        check_error_code(given.error_code)?;
        Ok((
            coordinator,
            Producer {
                id: ProducerId(given.producer_id),
                epoch: given.producer_epoch,
                base_sequence: 0,
            },
        ))
    }

    async fn end_transaction(
        &mut self,
        node: NodeId,
        producer: Producer,
        committed: bool,
    ) -> Called {
        let end = EndTxnRequest {
            transactional_id: Text::new(TRANSACTIONS),
            producer_id: producer.id.0,
            producer_epoch: producer.epoch,
            committed,
        };
        Ok(check_error_code(self.client.call(Some(node), &end).await?.error_code)?)
    }
}

fn leader(topic: &Topic) -> Called<NodeId> {
    Ok(topic.leaders.first().copied().flatten().ok_or("no leader")?)
}
