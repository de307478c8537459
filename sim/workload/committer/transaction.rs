//! The committer's transactions. Each has an epoch of its own, so a late request of an earlier one is fenced.

use ottla_base::env::Env;
use ottla_client::Topic;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::add_offsets_to_txn_request::AddOffsetsToTxnRequest;
use ottla_protocol::messages::end_txn_request::EndTxnRequest;
use ottla_protocol::messages::init_producer_id_request::InitProducerIdRequest;
use ottla_protocol::messages::offset_fetch_request::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use ottla_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use ottla_protocol::wire::Text;

use super::GROUP;
use crate::Workload;
use crate::transact::producer::{Recipient, TransactionalProducer};

const ID: &str = "committer";
const TIMEOUT_MS: i32 = 5000;

/// Its requests are not in the history, which is about records.
pub(super) struct Transaction<'a, E: Env> {
    producer: TransactionalProducer<'a, E>,
    producer_id: i64,
    producer_epoch: i16,
}

impl<'a, E: Env> Transaction<'a, E> {
    pub async fn begin(
        env: &'a E,
        workload: &'a Workload,
        name: &'a str,
    ) -> Result<Transaction<'a, E>, ErrorCode> {
        let mut producer = TransactionalProducer::new(env, workload, name, ID, 0, TIMEOUT_MS);
        let to = Recipient::TransactionCoordinator;
        let init = InitProducerIdRequest {
            transactional_id: Some(ID.into()),
            transaction_timeout_ms: TIMEOUT_MS,
            producer_id: -1,
            producer_epoch: -1,
            ..Default::default()
        };
        let begun = producer.ask(to, &init, u32::MAX, |it| it.error_code).await?;
        let (producer_id, producer_epoch) = (begun.producer_id, begun.producer_epoch);
        let (transactional_id, group_id) = (ID.into(), GROUP.into());
        let add =
            AddOffsetsToTxnRequest { transactional_id, producer_id, producer_epoch, group_id };
        producer.ask(to, &add, u32::MAX, |it| it.error_code).await?;
        Ok(Transaction { producer, producer_id, producer_epoch })
    }

    /// It is sent once, so its place among the other changes is known if it succeeds.
    pub async fn commit_offset(&mut self, topic: &Topic, partition: u32, offset: i64) -> bool {
        let partitions = vec![TxnOffsetCommitRequestPartition {
            partition_index: partition as i32,
            committed_offset: offset,
            ..Default::default()
        }];
        let (name, topic_id) = (Text::new(&topic.name), topic.id);
        let request = TxnOffsetCommitRequest {
            transactional_id: ID.into(),
            group_id: GROUP.into(),
            producer_id: self.producer_id,
            producer_epoch: self.producer_epoch,
            topics: vec![TxnOffsetCommitRequestTopic { name, topic_id, partitions }],
            ..Default::default()
        };
        let to = Recipient::GroupCoordinator(GROUP);
        self.producer.ask(to, &request, 1, |it| it.topics[0].partitions[0].error_code).await.is_ok()
    }

    /// Returns when the offset is stable. After an error the outcome is not known.
    pub async fn end(
        mut self,
        topic: &Topic,
        partition: u32,
        committed: bool,
    ) -> Result<(), ErrorCode> {
        let Transaction { producer_id, producer_epoch, .. } = self;
        let end =
            EndTxnRequest { transactional_id: ID.into(), producer_id, producer_epoch, committed };
        self.producer
            .ask(Recipient::TransactionCoordinator, &end, u32::MAX, |it| it.error_code)
            .await?;
        let topics = vec![OffsetFetchRequestTopics {
            name: Text::new(&topic.name),
            topic_id: topic.id,
            partition_indexes: vec![partition as i32],
        }];
        let group = OffsetFetchRequestGroup {
            group_id: GROUP.into(),
            topics: Some(topics),
            ..Default::default()
        };
        let fetch =
            OffsetFetchRequest { groups: vec![group], require_stable: true, ..Default::default() };
        let stable =
            self.producer.ask(Recipient::GroupCoordinator(GROUP), &fetch, u32::MAX, |it| {
                let group = &it.groups[0];
                group
                    .topics
                    .first()
                    .map_or(group.error_code, |topic| topic.partitions[0].error_code)
            });
        stable.await.map(drop)
    }
}
