//! The clients of both clusters: producers of each kind, and the administrator of the source.
//!
//! They take leaders and ends from the checker, and begin anew after any error. Other plans judge
//! what clients are told; these only give the mirror something to copy.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_admin::cluster::PartitionId;
use ottla_admin::coordinators::Coordinators::{Groups, Transactions};
use ottla_admin::{Admin, Error, check, only};
use ottla_base::env::Env;
use ottla_base::env::erased::DynEnv;
use ottla_base::types::{Offset, ProducerId};
use ottla_client::group::share_offsets::alter_request;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::add_offsets_to_txn_request::AddOffsetsToTxnRequest;
use ottla_protocol::messages::add_partitions_to_txn_request::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnTopic,
};
use ottla_protocol::messages::end_txn_request::EndTxnRequest;
use ottla_protocol::messages::init_producer_id_request::InitProducerIdRequest;
use ottla_protocol::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ottla_protocol::messages::produce_request::{
    PartitionProduceData, ProduceRequest, TopicProduceData,
};
use ottla_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord, Producer};
use ottla_protocol::wire::{Records, Text};
use ottla_sim_check::mirror::OWN_KEY;
use ottla_sim_check::mirror::transactions::TransactionBatch;
use ottla_sim_plan::mirror::{Change, Side, WriterKind, WriterPlan};

use super::Scene;

pub(super) const GROUP: &str = "copier";
pub(super) const QUEUE: &str = "workers";

/// So many keys are in use at a time. Each second one of them is retired, perhaps with a tombstone.
const KEYS: u64 = 4;
const RETRY: Duration = Duration::from_millis(100);
/// A transaction that a killed writer has left stays open until the run ends it.
const TRANSACTION_TIMEOUT_MS: i32 = 900_000;
/// A copy must not take this over. Its own leaders have lower epochs.
const COMMITTED_EPOCH: i32 = 40;

/// The last versions that have the names of topics, for each transaction version.
const V1: [(ApiKey, i16); 4] = [
    (ApiKey::AddPartitionsToTxn, 3),
    (ApiKey::Produce, 11),
    (ApiKey::EndTxn, 4),
    (ApiKey::TxnOffsetCommit, 4),
];
const V2: [(ApiKey, i16); 2] = [(ApiKey::Produce, 12), (ApiKey::TxnOffsetCommit, 5)];

pub(super) struct Writer<'a> {
    scene: &'a Scene,
    env: &'a DynEnv,
    side: Side,
    kind: WriterKind,
    admin: Admin,
    transactional_id: Option<Text>,
    producer_id: i64,
    epoch: i16,
    sequences: BTreeMap<PartitionId, i32>,
}

pub(super) async fn write(scene: Arc<Scene>, env: DynEnv, number: usize) {
    let planned = &scene.planned.writers[number];
    let mut writer = Writer::new(&scene, &env, planned.side, planned.kind, number);
    loop {
        let mut result = writer.init().await;
        while result.is_ok() {
            writer.pause(planned.pause_ms).await;
            let quiet = &scene.planned.quiet_ms;
            if planned.side == Side::Source
                && quiet.contains(&(scene.world.now().as_millis() as u64))
            {
                scene.sleep_until(quiet.end).await;
            }
            result = writer.step(planned).await;
        }
        scene.world.sleep(RETRY).await;
    }
}

pub(super) async fn administer(scene: Arc<Scene>, env: DynEnv) {
    create_topics(&scene, &env).await;

    let name = &scene.plan.topics[0].name;
    let checker = scene.checker.cluster(Side::Source);
    for planned in &scene.planned.changes {
        scene.sleep_until(planned.at_ms).await;
        scene.world.record("administrator", format!("{:?}", planned.change));

        // A change that a fault defeats is left out.
        let mut client = scene.client(&env, Side::Source, &[]);
        let Ok(topic) = client.topic(name).await else { continue };
        let count = topic.leaders.len() as i32;
        match planned.change {
            Change::DeleteRecords { percent } => {
                for index in 0..count {
                    let end = scene.checker.committed_end(&(name.clone(), index));
                    let before = Offset(end * i64::from(percent) / 100);
                    let _ = client.delete_records(&topic, index as u32, Some(before)).await;
                }
            }
            Change::AddPartition => _ = client.create_partitions(name, count + 1).await,
            Change::CreateAgain => {
                // The topic is created again only when no deletion can arrive any more.
                while checker.image().topic_by_id(topic.id).is_some() {
                    let _ = client.delete_topic_by_id(topic.id).await;
                    scene.world.sleep(RETRY).await;
                }
                create_topics(&scene, &env).await;
            }
        }
    }
}

async fn create_topics(scene: &Scene, env: &DynEnv) {
    let mut client = scene.client(env, Side::Source, &[]);
    for topic in &scene.plan.topics {
        let configs = Vec::from_iter(topic.configs.iter().map(|(key, value)| (&**key, &**value)));
        while !scene.checker.cluster(Side::Source).has_topic(&topic.name) {
            if client.create_topic(&topic.name, topic.partitions as i32, &configs).await.is_err() {
                scene.world.sleep(RETRY).await;
            }
        }
    }
}

impl<'a> Writer<'a> {
    /// A transactional writer takes over from earlier ones with the same `number`.
    pub(super) fn new(
        scene: &'a Scene,
        env: &'a DynEnv,
        side: Side,
        kind: WriterKind,
        number: usize,
    ) -> Writer<'a> {
        let versions: &[_] = if kind == WriterKind::TransactionsV1 { &V1 } else { &V2 };
        let is_transactional = !matches!(kind, WriterKind::Plain | WriterKind::Idempotent);
        Writer {
            scene,
            env,
            side,
            kind,
            admin: Admin::new(&scene.client(env, side, versions)),
            transactional_id: is_transactional.then(|| format!("writer-{number}").into()),
            producer_id: -1,
            epoch: -1,
            sequences: BTreeMap::new(),
        }
    }

    /// Aborts the open transaction, and gets a new id or epoch.
    pub(super) async fn init(&mut self) -> Result<(), Error> {
        let request = InitProducerIdRequest {
            transactional_id: self.transactional_id.clone(),
            transaction_timeout_ms: TRANSACTION_TIMEOUT_MS,
            producer_id: -1,
            producer_epoch: -1,
            ..Default::default()
        };
        let response = match &self.transactional_id {
            Some(id) => Transactions.submit(&self.admin, id, &request, Ok).await?,
            None => self.admin.change(None, &request).await?,
        };
        check(response.error_code, None)?;

        self.producer_id = response.producer_id;
        self.epoch = response.producer_epoch;
        self.sequences.clear();
        Ok(())
    }

    pub(super) async fn write_everywhere(&mut self) -> Result<(), Error> {
        self.init().await?;
        for topic in 0..self.scene.plan.topics.len() {
            for partition in self.partitions(topic) {
                self.produce(&partition).await?;
            }
        }
        Ok(())
    }

    async fn step(&mut self, planned: &WriterPlan) -> Result<(), Error> {
        let topics = self.scene.plan.topics.len();
        let mut batches = Vec::new();
        for _ in 0..=self.random(3) {
            let any = self.random(topics as u64) as usize;
            let partition =
                self.any_partition(if planned.commits_offsets { topics - 1 } else { any })?;
            let offset = self.produce(&partition).await?;
            batches.push(TransactionBatch { partition, offset });
        }
        if planned.commits_offsets {
            self.commit_offset().await?;
        }
        if planned.works_on_queue && self.random(4) == 0 {
            self.finish_jobs().await?;
        }

        let Some(id) = self.transactional_id.clone() else { return Ok(()) };
        self.pause(planned.pause_ms).await;
        let request = EndTxnRequest {
            transactional_id: id.clone(),
            producer_id: self.producer_id,
            producer_epoch: self.epoch,
            committed: self.random(4) > 0,
        };
        if request.committed && self.side == Side::Source {
            self.scene.checker.on_commit_requested(&batches);
        }

        // A request without an answer is not repeated, because it might end the next transaction.
        let ended = self.admin.retry(|| async {
            let coordinator = Transactions.find(&self.admin, &id).await?;
            let response = self.admin.change(Some(coordinator), &request).await;
            let response = response.map_err(|error| Error::Conflict(error.to_string()))?;
            check(response.error_code, None).map(|()| response)
        });

        let response = ended.await?;
        if self.kind == WriterKind::TransactionsV2 {
            self.producer_id = response.producer_id;
            self.epoch = response.producer_epoch;
            self.sequences.clear();
        }
        Ok(())
    }

    /// Returns the offset of the batch.
    async fn produce(&mut self, partition: &PartitionId) -> Result<i64, Error> {
        let (topic, index) = partition;
        self.add_partition(partition).await?;

        let value = Bytes::from(self.env.random_u64().to_string());
        let records = Some(Records::Bytes(self.batch(partition, &value)));
        let partition_data = vec![PartitionProduceData { index: *index, records }];
        let data =
            TopicProduceData { name: Text::new(topic), partition_data, ..Default::default() };
        let request = ProduceRequest {
            transactional_id: self.transactional_id.clone(),
            acks: -1,
            timeout_ms: self.admin.timeout_ms() / 2,
            topic_data: vec![data],
        };

        let image = self.scene.checker.cluster(self.side).image();
        let leader = image.topic(topic).and_then(|topic| topic.partition(*index)?.leader);
        let leader = leader.ok_or(Error::refused(ErrorCode::LeaderNotAvailable))?;
        let response = self.admin.change(Some(leader.0), &request).await?;
        let result = only(only(response.responses)?.partition_responses)?;
        check(result.error_code, None)?;

        if self.side == Side::Copy {
            self.scene.checker.on_acknowledged(partition, result.base_offset, &value);
        }
        Ok(result.base_offset)
    }

    /// Its first record has `value`. Each of the others may be a tombstone.
    fn batch(&mut self, partition: &PartitionId, value: &Bytes) -> Bytes {
        let count = 1 + self.random(3) as i32;
        let sequence = self.sequences.entry(partition.clone()).or_default();
        let id = ProducerId(self.producer_id);
        let producer = Producer { id, epoch: self.epoch, base_sequence: *sequence };
        *sequence += count;

        let mut batch = BatchBuilder::new(BatchOptions {
            producer: (self.kind != WriterKind::Plain).then_some(producer),
            transactional: self.transactional_id.is_some(),
            ..BatchOptions::default()
        });
        let prefix = if self.side == Side::Copy { OWN_KEY } else { "key" };
        let first_key = self.scene.world.now().as_secs();
        for at in 0..count {
            batch.push(NewRecord {
                timestamp_ms: self.admin.wall_ms(),
                key: Some(format!("{prefix}-{}", first_key + self.random(KEYS)).into()),
                value: (at == 0 || self.random(2) == 0).then(|| value.clone()),
                ..NewRecord::default()
            });
        }
        batch.build()
    }

    async fn add_partition(&self, (topic, index): &PartitionId) -> Result<(), Error> {
        let Some(id) = self.id_of_v1() else { return Ok(()) };
        let topic = AddPartitionsToTxnTopic { name: Text::new(topic), partitions: vec![*index] };
        let request = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: id.clone(),
            v3_and_below_producer_id: self.producer_id,
            v3_and_below_producer_epoch: self.epoch,
            v3_and_below_topics: vec![topic],
            ..Default::default()
        };

        let added = Transactions.submit(&self.admin, id, &request, |response| {
            let results = only(response.results_by_topic_v3_and_below)?.results_by_partition;
            check(only(results)?.partition_error_code, None)
        });
        added.await
    }

    /// The group has worked through half of a partition of the first topic.
    async fn commit_offset(&self) -> Result<(), Error> {
        let partition = self.any_partition(0)?;
        let name = Text::new(&partition.0);
        let committed_offset = self.scene.checker.committed_end(&partition) / 2;
        let committed_metadata = Some(self.scene.checker.on_commit().into());

        let Some(id) = &self.transactional_id else {
            let partitions = vec![OffsetCommitRequestPartition {
                partition_index: partition.1,
                committed_offset,
                committed_leader_epoch: COMMITTED_EPOCH,
                committed_metadata,
            }];
            let topics = vec![OffsetCommitRequestTopic { name, partitions, ..Default::default() }];
            let request =
                OffsetCommitRequest { group_id: Text::new(GROUP), topics, ..Default::default() };
            let committed = Groups.submit(&self.admin, GROUP, &request, |response| {
                check(only(only(response.topics)?.partitions)?.error_code, None)
            });
            return committed.await;
        };

        self.add_group().await?;
        let partitions = vec![TxnOffsetCommitRequestPartition {
            partition_index: partition.1,
            committed_offset,
            committed_leader_epoch: COMMITTED_EPOCH,
            committed_metadata,
        }];
        let request = TxnOffsetCommitRequest {
            transactional_id: id.clone(),
            group_id: Text::new(GROUP),
            producer_id: self.producer_id,
            producer_epoch: self.epoch,
            topics: vec![TxnOffsetCommitRequestTopic { name, partitions, ..Default::default() }],
            ..Default::default()
        };
        let committed = Groups.submit(&self.admin, GROUP, &request, |response| {
            check(only(only(response.topics)?.partitions)?.error_code, None)
        });
        committed.await
    }

    /// The queue has worked through half of a partition of the first topic.
    async fn finish_jobs(&self) -> Result<(), Error> {
        let partition = self.any_partition(0)?;
        let start = self.scene.checker.committed_end(&partition) / 2;
        let request =
            alter_request(QUEUE, [(partition.0.as_str(), partition.1, start)].into_iter());
        self.scene.checker.on_jobs_done(partition, start);

        let altered = Groups.submit(&self.admin, QUEUE, &request, |response| {
            check(response.error_code, None)?;
            check(only(only(response.responses)?.partitions)?.error_code, None)
        });
        altered.await
    }

    async fn add_group(&self) -> Result<(), Error> {
        let Some(id) = self.id_of_v1() else { return Ok(()) };
        let request = AddOffsetsToTxnRequest {
            transactional_id: id.clone(),
            producer_id: self.producer_id,
            producer_epoch: self.epoch,
            group_id: Text::new(GROUP),
        };
        Transactions
            .submit(&self.admin, id, &request, |response| check(response.error_code, None))
            .await
    }

    fn id_of_v1(&self) -> Option<&Text> {
        self.transactional_id.as_ref().filter(|_| self.kind == WriterKind::TransactionsV1)
    }

    /// Of the plan's topic with this number.
    fn partitions(&self, topic: usize) -> Vec<PartitionId> {
        let name = &self.scene.plan.topics[topic].name;
        let image = self.scene.checker.cluster(self.side).image();
        let count = image.topic(name).map_or(0, |topic| topic.partition_count());
        (0..count).map(|index| (name.clone(), index)).collect()
    }

    fn any_partition(&self, topic: usize) -> Result<PartitionId, Error> {
        let all = self.partitions(topic);
        let drawn = all.get(self.random(all.len().max(1) as u64) as usize).cloned();
        drawn.ok_or(Error::refused(ErrorCode::UnknownTopicOrPartition))
    }

    fn random(&self, end: u64) -> u64 {
        self.env.random_u64() % end
    }

    async fn pause(&self, ms_max: u64) {
        self.admin.sleep(Duration::from_millis(1 + self.random(ms_max.max(1)))).await;
    }
}
