//! Writes the records of a queue, each batch once. The log says afterwards which of them exist.

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::{NodeId, ProducerId};
use ottla_client::{CallError, Client, Topic, check_error_code};
use ottla_protocol::messages::end_txn_request::EndTxnRequest;
use ottla_protocol::messages::find_coordinator_request::FindCoordinatorRequest;
use ottla_protocol::messages::init_producer_id_request::InitProducerIdRequest;
use ottla_protocol::messages::produce_request::{
    PartitionProduceData, ProduceRequest, TopicProduceData,
};
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord, Producer};
use ottla_protocol::records::record::Header;
use ottla_protocol::wire::{Records, Text};
use ottla_sim_plan::queue::TOPIC;

use super::check_codes;

const TRANSACTIONAL_ID: &str = "queue-writer";

#[derive(Default)]
pub struct Writer {
    batches: u32,
    coordinator: Option<NodeId>,
    /// For the next transaction, if the last one has ended.
    producer: Option<Producer>,
}

impl Writer {
    pub fn next_value(&self) -> Bytes {
        self.batches.to_string().into()
    }

    pub async fn init<E: Env>(&mut self, client: &mut Client<E>) -> Result<Producer, CallError> {
        client.topic(TOPIC).await?;
        let coordinator_keys = vec![TRANSACTIONAL_ID.into()];
        let find = FindCoordinatorRequest { key_type: 1, coordinator_keys, ..Default::default() };
        let found = client.call(None, &find).await?.coordinators;
        check_codes(found.iter().map(|it| it.error_code))?;
        self.coordinator = found.first().map(|it| NodeId(it.node_id));
        let request = InitProducerIdRequest {
            transactional_id: Some(TRANSACTIONAL_ID.into()),
            transaction_timeout_ms: 5000,
            ..InitProducerIdRequest::default()
        };
        let it = client.call(self.coordinator, &request).await?;
        check_error_code(it.error_code).map(|()| producer(it.producer_id, it.producer_epoch))
    }

    pub async fn begin<E: Env>(&mut self, client: &mut Client<E>) -> Result<Producer, CallError> {
        match self.producer.take() {
            Some(producer) => Ok(producer),
            None => self.init(client).await,
        }
    }

    pub async fn end<E: Env>(
        &mut self,
        client: &mut Client<E>,
        Producer { id, epoch, .. }: Producer,
        committed: bool,
    ) -> Result<(), CallError> {
        let transactional_id = TRANSACTIONAL_ID.into();
        let request =
            EndTxnRequest { transactional_id, producer_id: id.0, producer_epoch: epoch, committed };
        let it = client.call(self.coordinator, &request).await?;
        check_error_code(it.error_code)?;
        self.producer = Some(producer(it.producer_id, it.producer_epoch));
        Ok(())
    }

    pub async fn write<E: Env>(
        &mut self,
        client: &mut Client<E>,
        (topic, index): (&Topic, u32),
        records: u32,
        producer: Option<Producer>,
    ) -> Result<(), CallError> {
        let transactional = producer.is_some();
        let mut batch =
            BatchBuilder::new(BatchOptions { producer, transactional, ..BatchOptions::default() });
        for at in 0..records.max(1) {
            // Compaction removes small batches whole, and parts of the others.
            let key = if at % 3 == 2 { format!("{}.{at}", self.batches) } else { at.to_string() };
            batch.push(NewRecord {
                timestamp_ms: client.env().clock().wall_ms(),
                key: Some(key.into()),
                value: Some(self.next_value()),
                headers: vec![Header { key: "at".into(), value: Some(at.to_string().into()) }],
            });
        }
        self.batches += 1;
        let records = Some(Records::Bytes(batch.build()));
        let partition_data = vec![PartitionProduceData { index: index as i32, records }];
        let request = ProduceRequest {
            transactional_id: transactional.then(|| Text::from(TRANSACTIONAL_ID)),
            acks: -1,
            timeout_ms: 2000,
            topic_data: vec![TopicProduceData {
                name: TOPIC.into(),
                topic_id: topic.id,
                partition_data,
            }],
        };
        let leader = topic.leaders.get(index as usize).copied().flatten();
        let topics = client.call(leader, &request).await?.responses;
        check_codes(topics.iter().flat_map(|it| &it.partition_responses).map(|it| it.error_code))
    }
}

fn producer(id: i64, epoch: i16) -> Producer {
    Producer { id: ProducerId(id), epoch, base_sequence: 0 }
}
