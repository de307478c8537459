//! Transactions over partitions of several leaders, some of which die.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::env::Task;
use ottla_base::types::ProducerId;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::end_txn_request::EndTxnRequest;
use ottla_protocol::messages::find_coordinator_request::FindCoordinatorRequest;
use ottla_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use ottla_protocol::messages::init_producer_id_request::InitProducerIdRequest;
use ottla_protocol::records::batch::Batch;
use ottla_protocol::records::build;

use super::*;

pub(super) struct Transactional {
    id: Text,
    client: Client<MemoryEnv>,
    producer: (i64, i16),
    sequences: BTreeMap<String, i32>,
    /// The node that gets all requests. Without it, each request asks for the metadata first.
    pub(super) node: Option<NodeId>,
}

impl Transactional {
    fn new(cluster: &Cluster, id: &str) -> Transactional {
        let (client, sequences) = (cluster.client(), BTreeMap::new());
        Transactional { id: Text::new(id), client, producer: (-1, -1), sequences, node: None }
    }

    pub(super) async fn begin(cluster: &Cluster, id: &str) -> Transactional {
        let mut new = Transactional::new(cluster, id);
        let begun = new.ask(None, &new.init_request(), |response| response.error_code).await;
        assert_eq!(begun.error_code, 0, "{begun:?}");
        new.producer = (begun.producer_id, begun.producer_epoch);
        new
    }

    fn init_request(&self) -> InitProducerIdRequest {
        InitProducerIdRequest {
            transactional_id: Some(self.id.clone()),
            transaction_timeout_ms: 60_000,
            producer_id: -1,
            producer_epoch: -1,
            ..InitProducerIdRequest::default()
        }
    }

    /// Sends to the leader of `topic`, or to the coordinator, until the answer is final.
    async fn ask<R: Request>(
        &mut self,
        topic: Option<&Topic>,
        request: &R,
        code: impl Fn(&R::Response) -> i16,
    ) -> R::Response {
        let answered = async {
            loop {
                let to = match topic {
                    _ if self.node.is_some() => self.node,
                    Some(topic) => self.leader(&topic.name).await,
                    None => self.coordinator().await,
                };
                if let Some(to) = to
                    && let Ok(response) = self.client.call(Some(to), request).await
                {
                    let code = ErrorCode::from_code(code(&response)).unwrap();
                    if !code.is_retriable() {
                        return response;
                    }
                }
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(PATIENCE, answered).await.expect("a final answer")
    }

    async fn leader(&mut self, topic: &str) -> Option<NodeId> {
        self.client.topic(topic).await.ok()?.leaders[0]
    }

    async fn coordinator(&mut self) -> Option<NodeId> {
        // This updates the addresses of all brokers.
        self.client.topics().await.ok()?;
        let request = FindCoordinatorRequest {
            key_type: 1,
            coordinator_keys: vec![self.id.clone()],
            ..FindCoordinatorRequest::default()
        };
        let found = self.client.call(None, &request).await.ok()?.coordinators.remove(0);
        (found.error_code == 0).then_some(NodeId(found.node_id))
    }

    pub(super) async fn produce(&mut self, topic: &Topic, value: &str) {
        let (id, epoch) = self.producer;
        let sequence = self.sequences.entry(topic.name.clone()).or_default();
        let base_sequence = std::mem::replace(sequence, *sequence + 1);
        let mut batch = BatchBuilder::new(BatchOptions {
            producer: Some(build::Producer { id: ProducerId(id), epoch, base_sequence }),
            transactional: true,
            ..BatchOptions::default()
        });
        let value = Some(Bytes::copy_from_slice(value.as_bytes()));
        batch.push(NewRecord { timestamp_ms: 1_767_225_600_000, value, ..NewRecord::default() });
        let records = Some(Records::Bytes(batch.build()));
        let data = TopicProduceData {
            topic_id: topic.id,
            partition_data: vec![PartitionProduceData { index: 0, records }],
            ..TopicProduceData::default()
        };
        let request = ProduceRequest {
            transactional_id: Some(self.id.clone()),
            acks: -1,
            timeout_ms: 2000,
            topic_data: vec![data],
        };
        let produced = self
            .ask(Some(topic), &request, |response| {
                response.responses[0].partition_responses[0].error_code
            })
            .await;
        assert_eq!(produced.responses[0].partition_responses[0].error_code, 0, "{produced:?}");
    }

    pub(super) async fn end(&mut self, committed: bool) {
        let (producer_id, producer_epoch) = self.producer;
        let transactional_id = self.id.clone();
        let request = EndTxnRequest { transactional_id, producer_id, producer_epoch, committed };
        let ended = self.ask(None, &request, |response| response.error_code).await;
        assert_eq!(ended.error_code, 0, "{ended:?}");
        self.producer = (ended.producer_id, ended.producer_epoch);
        self.sequences.clear();
    }

    /// Reads the committed records below `end`, when no transaction is open there.
    async fn read_committed(&mut self, topic: &Topic, end: i64) -> Vec<Bytes> {
        let deadline = now().after(PATIENCE);
        let (mut from, mut values, mut aborted) = (0, Vec::new(), Aborted::default());
        while from < end {
            assert!(now() < deadline, "stable up to {from} of {end}");
            let partition = FetchPartition {
                fetch_offset: from,
                partition_max_bytes: 1 << 20,
                ..FetchPartition::default()
            };
            let wanted = FetchTopic {
                topic_id: topic.id,
                partitions: vec![partition],
                ..FetchTopic::default()
            };
            let request = FetchRequest {
                max_wait_ms: 20,
                min_bytes: 1,
                max_bytes: 1 << 20,
                isolation_level: 1,
                session_epoch: -1,
                topics: vec![wanted],
                ..FetchRequest::default()
            };
            let mut read = self.ask(Some(topic), &request, |response| response.error_code).await;
            let read = read.responses.remove(0).partitions.remove(0);
            let begun = read.aborted_transactions.unwrap_or_default();
            aborted.later.extend(begun.iter().map(|txn| (txn.first_offset, txn.producer_id)));
            let Some(Records::Bytes(mut records)) = read.records else { continue };
            while let Some(batch) = Batch::split(&mut records).unwrap() {
                from = batch.next_offset().0;
                if !aborted.hides(&batch) {
                    let records = batch.records(1 << 20);
                    values.extend(records.map(|record| record.unwrap().value.unwrap()));
                }
            }
        }
        values
    }
}

#[derive(Default)]
struct Aborted {
    /// First offset and producer.
    later: BTreeSet<(i64, i64)>,
    open: BTreeSet<i64>,
}

impl Aborted {
    fn hides(&mut self, batch: &Batch) -> bool {
        while let Some(&(first, producer)) = self.later.first()
            && first <= batch.base_offset().0
        {
            self.later.pop_first();
            self.open.insert(producer);
        }
        let producer = batch.producer_id().unwrap().0;
        if batch.is_control() {
            self.open.remove(&producer);
        }
        batch.is_control() || self.open.contains(&producer)
    }
}

#[test]
fn a_decided_transaction_ends_everywhere_whoever_dies() {
    run(async {
        let mut cluster = Cluster::start().await;
        let topics = [cluster.create_topic("a").await, cluster.create_topic("b").await];
        let mut producer = Transactional::begin(&cluster, "one").await;
        let mut committed = Vec::new();
        for round in 0..5 {
            let (value, commits) = (format!("round {round}"), round != 2);
            for topic in &topics {
                producer.produce(topic, &value).await;
            }
            producer.end(commits).await;
            committed.extend(commits.then(|| Bytes::from(value)));
            let dies = match round {
                0 | 2 => producer.coordinator().await,
                1 | 3 => producer.leader("a").await,
                _ => None,
            };
            if let Some(NodeId(dies)) = dies {
                let disk = cluster.kill(dies as usize);
                cluster.start_node(dies as usize, disk.after_power_loss(|bound| round % bound));
            }
        }
        // Each round left a record and a marker.
        for topic in &topics {
            assert_eq!(producer.read_committed(topic, 10).await, committed, "{}", topic.name);
        }
    });
}

#[test]
fn producers_that_wait_for_a_marker_keep_no_other_producer_waiting() {
    run(async {
        // Whoever waited for a stuck producer would wait longer than this test does.
        let options = vec![
            ("transaction.state.log.num.partitions", "1"),
            ("add.partitions.to.txn.retry.backoff.max.ms", "600000"),
            ("min.insync.replicas", "1"),
        ];
        let mut cluster = Cluster::start_with(options).await;
        let mut healthy = Transactional::begin(&cluster, "healthy").await;
        let coordinator = healthy.coordinator().await.unwrap().0;
        let (other, dies) = (coordinator % 3 + 1, (coordinator + 1) % 3 + 1);
        let served = cluster.create_on("served", &[other]).await;
        let offline = cluster.create_on("offline", &[dies]).await;
        let mut stuck = Vec::new();
        for number in 0..5 {
            stuck.push(Transactional::begin(&cluster, &format!("stuck-{number}")).await);
            stuck[number].produce(&offline, "never marked").await;
        }
        cluster.kill(dies as usize);
        let mut waiting = Vec::new();
        for mut producer in stuck {
            producer.end(true).await;
            let served = served.clone();
            let producing = async move { producer.produce(&served, "too early").await };
            waiting.push(cluster.env.spawn("stuck-producer", producing));
        }
        for _ in 0..5 {
            healthy.produce(&served, "in time").await;
            healthy.end(true).await;
        }
        waiting.iter().for_each(Task::abort);
        assert_eq!(healthy.read_committed(&served, 10).await, ["in time"; 5]);
    });
}

#[test]
fn at_the_memory_limit_old_ids_survive_a_failover_and_a_higher_limit_takes_new_ones() {
    run(async {
        let mut cluster =
            Cluster::start_with(vec![("coordinator.memory.max.bytes", "1048576")]).await;
        let topic = cluster.create_topic("a").await;
        let mut old = Vec::new();
        // These names are in the three partitions of the coordinators.
        for id in ["old-0", "old-1", "old-2"] {
            old.push(Transactional::begin(&cluster, id).await);
        }
        let long = |number: u32| format!("{number:030000}");
        let (mut number, mut refused_in_a_row) = (0, 0);
        while refused_in_a_row < 9 {
            number += 1;
            let mut new = Transactional::new(&cluster, &long(number));
            let Some(coordinator) = new.coordinator().await else { continue };
            let Ok(begun) = new.client.call(Some(coordinator), &new.init_request()).await else {
                continue;
            };
            let is_refused = begun.error_code == ErrorCode::CoordinatorNotAvailable.code();
            refused_in_a_row = if is_refused { refused_in_a_row + 1 } else { 0 };
            assert!(number < 1000, "the limit is reached");
        }
        let stops = old[0].coordinator().await.unwrap();
        cluster.stop(stops.0 as usize).await;
        for producer in &mut old {
            producer.produce(&topic, "after the failover").await;
            producer.end(true).await;
        }

        let (name, value) = (Text::from("coordinator.memory.max.bytes"), Text::from("8388608"));
        let configs = vec![AlterableConfig { name, config_operation: 0, value: Some(value) }];
        let all_brokers = AlterConfigsResource { resource_type: 4, configs, ..Default::default() };
        let raise =
            IncrementalAlterConfigsRequest { resources: vec![all_brokers], validate_only: false };
        let raised = old[0].ask(None, &raise, |response| response.responses[0].error_code).await;
        assert_eq!(raised.responses[0].error_code, 0, "{raised:?}");
        Transactional::begin(&cluster, &long(number + 1)).await;
    });
}
