//! One transaction of version 2 with a record and an offset. Its topic may be deleted and created
//! again while it is open, and its producer may be left from the life of an earlier topic.

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::{NodeId, Offset, ProducerId, ProducerIdAndEpoch};
use ottla_client::fetch::FetchOptions;
use ottla_client::{CallError, Topic, check_error_code};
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

use super::{NAMES, Reuser};

const TIMEOUT_MS: i32 = 1000;
const TRANSACTION_KEY: i8 = 1;
const RECORD_BYTES_MAX: usize = 1000;

struct Open {
    id: &'static str,
    producer: ProducerIdAndEpoch,
}

impl<E: Env> Reuser<'_, E> {
    /// Returns the topic that has the name afterwards.
    pub(super) async fn transact(
        &mut self,
        group: &'static str,
        mut topic: Topic,
    ) -> Result<Topic, CallError> {
        let id = *self.prng.pick(&NAMES);
        let producer = match self.producers.remove(id) {
            Some(producer) => producer,
            None => self.init(id).await?,
        };
        let open = Open { id, producer };
        self.write(&open, &topic).await?;

        let commits = self.prng.happens(0.7);
        self.commit_in(&open, group, &topic, commits).await?;
        if self.prng.happens(0.3) {
            self.delete_topic(topic.id).await?;
            topic = self.ensure_topic(&topic.name).await?;
        }

        // The others are left to their timeout, or to the next producer of this id.
        if self.prng.happens(0.9) {
            self.end(&open, commits).await?;
        }
        self.check_records(&topic).await?;
        Ok(topic)
    }

    async fn init(&mut self, id: &'static str) -> Result<ProducerIdAndEpoch, CallError> {
        let request = InitProducerIdRequest {
            transactional_id: Some(id.into()),
            transaction_timeout_ms: TIMEOUT_MS,
            producer_id: -1,
            producer_epoch: -1,
            ..Default::default()
        };
        let response = self.call_for_id(id, &request).await?;
        check_error_code(response.error_code)?;
        Ok(ProducerIdAndEpoch {
            id: ProducerId(response.producer_id),
            epoch: response.producer_epoch,
        })
    }

    /// The value of the record is the id of its topic.
    async fn write(&mut self, open: &Open, topic: &Topic) -> Result<(), CallError> {
        let ProducerIdAndEpoch { id, epoch } = open.producer;
        let producer = Some(Producer { id, epoch, base_sequence: 0 });
        let mut batch =
            BatchBuilder::new(BatchOptions { producer, transactional: true, ..Default::default() });
        let timestamp_ms = self.client.env().clock().wall_ms();
        batch.push(NewRecord { timestamp_ms, value: Some(value_of(topic)), ..Default::default() });

        let records = Some(Records::Bytes(batch.build()));
        let request = ProduceRequest {
            transactional_id: Some(open.id.into()),
            acks: -1,
            timeout_ms: TIMEOUT_MS,
            topic_data: vec![TopicProduceData {
                name: Text::new(&topic.name),
                topic_id: topic.id,
                partition_data: vec![PartitionProduceData { index: 0, records }],
            }],
        };
        let leader = topic.leaders[0].ok_or(CallError::IncompleteResponse)?;
        let response = self.client.call(Some(leader), &request).await?;
        let mut partitions = response.responses.iter().flat_map(|topic| &topic.partition_responses);
        partitions.try_for_each(|partition| check_error_code(partition.error_code))
    }

    async fn commit_in(
        &mut self,
        open: &Open,
        group: &'static str,
        topic: &Topic,
        commits: bool,
    ) -> Result<(), CallError> {
        let committed_offset = self.next_number();
        let partitions =
            vec![TxnOffsetCommitRequestPartition { committed_offset, ..Default::default() }];
        let name = Text::new(&topic.name);
        let request = TxnOffsetCommitRequest {
            transactional_id: open.id.into(),
            group_id: group.into(),
            producer_id: open.producer.id.0,
            producer_epoch: open.producer.epoch,
            topics: vec![TxnOffsetCommitRequestTopic { name, topic_id: topic.id, partitions }],
            ..Default::default()
        };
        let result = self.call(group, &request).await.and_then(|response| {
            let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
            partitions.try_for_each(|partition| check_error_code(partition.error_code))
        });
        let note = format!("commits {committed_offset} in {group} by {}: {result:?}", open.id);
        self.workload.note(self.name, note);

        let known = self.groups.entry(group).or_default();
        known.is_deleted = false;
        known.has_lost_change |= result.is_err();
        if commits && result.is_ok() {
            known.offsets.entry(topic.id).or_default().in_doubt.insert(Offset(committed_offset));
        }
        result
    }

    async fn end(&mut self, open: &Open, committed: bool) -> Result<(), CallError> {
        let request = EndTxnRequest {
            transactional_id: open.id.into(),
            producer_id: open.producer.id.0,
            producer_epoch: open.producer.epoch,
            committed,
        };
        let response = self.call_for_id(open.id, &request).await?;
        check_error_code(response.error_code)?;

        let id = ProducerId(response.producer_id);
        self.producers.insert(open.id, ProducerIdAndEpoch { id, epoch: response.producer_epoch });
        Ok(())
    }

    /// A topic has no record of an earlier one. Markers name a topic, so it may have those.
    async fn check_records(&mut self, topic: &Topic) -> Result<(), CallError> {
        let options = FetchOptions { wait_ms_max: 0, ..Default::default() };
        let fetched = self.client.fetch(topic, 0, Offset(0), &options).await?;

        let batches = fetched.batches().unwrap_or_default();
        let data = batches.iter().filter(|batch| !batch.is_control());
        let mut records = data.flat_map(|batch| batch.records(RECORD_BYTES_MAX)).flatten();
        if let Some(other) = records.find(|record| record.value != Some(value_of(topic))) {
            let evidence = format!("{} {} has the record {:?}", topic.name, topic.id, other.value);
            self.workload.broken(Invariant::ReusedNameStartsFresh, evidence);
        }
        Ok(())
    }

    /// Sends a request to the coordinator of a transactional id.
    async fn call_for_id<R: Request>(
        &mut self,
        id: &'static str,
        request: &R,
    ) -> Result<R::Response, CallError> {
        let find = FindCoordinatorRequest {
            key_type: TRANSACTION_KEY,
            coordinator_keys: vec![id.into()],
            ..Default::default()
        };
        let found = self.client.call(None, &find).await?;
        let found = found.coordinators.first().ok_or(CallError::IncompleteResponse)?;
        check_error_code(found.error_code)?;
        self.client.call(Some(NodeId(found.node_id)), request).await
    }
}

fn value_of(topic: &Topic) -> Bytes {
    topic.id.to_string().into()
}
