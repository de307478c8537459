//! The dead `letters` of a share group, and their `redrive`.

use std::ops::Range;

use bytes::Bytes;

use super::consumer::ConsumedRecord;
use super::fetch::{FetchOptions, leader};
use super::offsets::{Isolation, Position};
use super::{CallError, Client, Topic, admin, check_error_code};
use crate::env::Env;
use crate::protocol::error::ErrorCode;
use crate::protocol::messages::describe_configs_request::{
    DescribeConfigsRequest, DescribeConfigsResource,
};
use crate::protocol::messages::produce_request::{
    PartitionProduceData, ProduceRequest, TopicProduceData,
};
use crate::protocol::records::batch::Batch;
use crate::protocol::wire::{Records, Text};
use crate::types::Offset;

#[doc(hidden)]
pub mod journal;
pub mod letters;
pub mod redrive;

const DECOMPRESSED_BYTES_MAX: usize = 256 << 20;
/// A page of records ends at this size, or at this number.
const PAGE_BYTES: usize = 4 << 20;
const PAGE_RECORDS: usize = 5000;

/// Reads a range of one partition, a fetch at a time. Deleted offsets are skipped.
struct Scan {
    topic: Topic,
    partition: u32,
    remaining: Range<i64>,
}

impl<E: Env> Client<E> {
    /// Whether a record replaces earlier ones with its key.
    pub async fn is_compacted(&mut self, topic: &str) -> Result<bool, CallError> {
        Ok(self.option(admin::TOPIC, topic, "cleanup.policy").await?.contains("compact"))
    }

    /// The value in effect.
    async fn option(
        &mut self,
        resource_type: i8,
        resource: &str,
        key: &str,
    ) -> Result<String, CallError> {
        let resources = vec![DescribeConfigsResource {
            resource_type,
            resource_name: Text::new(resource),
            configuration_keys: Some(vec![Text::new(key)]),
        }];
        let request = DescribeConfigsRequest { resources, ..DescribeConfigsRequest::default() };
        let response = self.retry(async |client| client.call(None, &request).await).await?;

        let result = response.results.first().ok_or(CallError::IncompleteResponse)?;
        check_error_code(result.error_code)?;
        let value = result.configs.first().and_then(|config| config.value.as_deref());
        Ok(value.unwrap_or_default().trim().to_owned())
    }

    /// `None` if it does not exist.
    async fn find_topic(&mut self, name: &str) -> Result<Option<Topic>, CallError> {
        match self.retry(async |client| client.topic(name).await).await {
            Err(CallError::ErrorResponse { code: ErrorCode::UnknownTopicOrPartition }) => Ok(None),
            found => found.map(Some),
        }
    }

    /// The same topic, with its present leaders.
    async fn refreshed(&mut self, topic: &Topic) -> Result<Topic, CallError> {
        let found = Some(self.topic(&topic.name).await?).filter(|found| found.id == topic.id);
        found.ok_or(CallError::ErrorResponse { code: ErrorCode::UnknownTopicId })
    }

    /// Sends the batch once, and returns its offset.
    async fn append(
        &mut self,
        topic: &Topic,
        partition: u32,
        batch: Bytes,
    ) -> Result<i64, CallError> {
        let topic = self.refreshed(topic).await?;
        let partition_data = vec![PartitionProduceData {
            index: partition as i32,
            records: Some(Records::Bytes(batch)),
        }];
        let request = ProduceRequest {
            transactional_id: None,
            acks: -1,
            timeout_ms: self.timeout_ms(),
            topic_data: vec![TopicProduceData {
                name: Text::new(&topic.name),
                topic_id: topic.id,
                partition_data,
            }],
        };

        let response = self.call(leader(&topic, partition)?, &request).await?;
        let result = response.responses.first().and_then(|topic| topic.partition_responses.first());
        let result = result.ok_or(CallError::IncompleteResponse)?;
        check_error_code(result.error_code).map(|()| result.base_offset)
    }

    async fn offset_at(
        &mut self,
        topic: &Topic,
        partition: u32,
        position: Position,
    ) -> Result<i64, CallError> {
        let found = self.retry(async |client| {
            let topic = client.refreshed(topic).await?;
            client
                .resolve_with(&topic, Some(&[partition]), position, Isolation::ReadUncommitted)
                .await
        });
        found.await?.get(&partition).map(|offset| offset.0).ok_or(CallError::IncompleteResponse)
    }
}

impl Scan {
    fn new(topic: &Topic, partition: u32, remaining: Range<i64>) -> Scan {
        Scan { topic: topic.clone(), partition, remaining }
    }

    /// `None` at the end.
    async fn next_batches<E: Env>(
        &mut self,
        client: &mut Client<E>,
    ) -> Result<Option<Vec<Batch>>, CallError> {
        while !self.remaining.is_empty() {
            match client.retry(async |client| self.fetch(client).await).await {
                Err(CallError::ErrorResponse { code: ErrorCode::OffsetOutOfRange }) => {
                    let start =
                        client.offset_at(&self.topic, self.partition, Position::Start).await?;
                    self.remaining.start =
                        if start > self.remaining.start { start } else { self.remaining.end };
                }
                fetched => return fetched.map(Some),
            }
        }
        Ok(None)
    }

    async fn fetch<E: Env>(&mut self, client: &mut Client<E>) -> Result<Vec<Batch>, CallError> {
        let topic = client.refreshed(&self.topic).await?;
        let fetched = client
            .fetch(&topic, self.partition, Offset(self.remaining.start), &FetchOptions::default())
            .await?;
        let batches = fetched.batches()?;

        // A quota, a download from the store or a new leader may hold the records back.
        let last = batches
            .last()
            .ok_or(CallError::ErrorResponse { code: ErrorCode::OffsetNotAvailable })?;
        self.remaining.start = last.next_offset().0;
        Ok(batches)
    }

    /// `None` at the end.
    async fn next_records<E: Env>(
        &mut self,
        client: &mut Client<E>,
    ) -> Result<Option<Vec<ConsumedRecord>>, CallError> {
        let wanted = self.remaining.clone();
        let Some(batches) = self.next_batches(client).await? else { return Ok(None) };

        let mut page = Vec::new();
        let mut bytes = 0;
        for batch in batches.iter().filter(|batch| !batch.is_control()) {
            for record in batch.records(DECOMPRESSED_BYTES_MAX) {
                let record = record?;
                let offset = batch.offset_of(&record);
                if !wanted.contains(&offset.0) {
                    continue;
                }

                bytes += record.size_bytes();
                page.push(ConsumedRecord {
                    topic: self.topic.name.as_str().into(),
                    topic_id: self.topic.id,
                    partition: self.partition,
                    offset,
                    timestamp_ms: batch.timestamp_ms_of(&record),
                    record,
                });
                if page.len() == PAGE_RECORDS || bytes >= PAGE_BYTES {
                    self.remaining.start = offset.0 + 1;
                    return Ok(Some(page));
                }
            }
        }
        Ok(Some(page))
    }
}
