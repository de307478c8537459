//! The dead `letters` of a share group, and their `redrive`.

use std::ops::Range;

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::types::Offset;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_configs_request::{
    DescribeConfigsRequest, DescribeConfigsResource,
};
use ottla_protocol::messages::fetch_response::AbortedTransaction;
use ottla_protocol::messages::produce_request::{
    PartitionProduceData, ProduceRequest, TopicProduceData,
};
use ottla_protocol::records::batch::Batch;
use ottla_protocol::wire::{Records, Text};

use super::aborted::AbortedTransactions;
use super::consumer::ConsumedRecord;
use super::fetch::{FetchOptions, FetchTarget, fetched_partitions, leader};
use super::fetch_session::request_without_session;
use super::offsets::{Isolation, Position};
use super::{CallError, Client, Topic, admin, check_error_code};

mod history;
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
    isolation: Isolation,
    /// Those of the last fetch.
    aborted: Vec<AbortedTransaction>,
}

/// What has become of the transaction of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    /// Also a record without a transaction.
    Committed,
    Aborted,
    /// Its own transaction or an earlier one is open, so a broker does not tell yet.
    Undecided,
}

struct ScannedRecord {
    consumed: ConsumedRecord,
    outcome: Outcome,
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
        self.offset_with(topic, partition, position, Isolation::ReadUncommitted).await
    }

    async fn offset_with(
        &mut self,
        topic: &Topic,
        partition: u32,
        position: Position,
        isolation: Isolation,
    ) -> Result<i64, CallError> {
        let found = self.retry(async |client| {
            let topic = client.refreshed(topic).await?;
            client.resolve_with(&topic, Some(&[partition]), position, isolation).await
        });
        found.await?.get(&partition).map(|offset| offset.0).ok_or(CallError::IncompleteResponse)
    }
}

impl Scan {
    fn new(topic: &Topic, partition: u32, remaining: Range<i64>) -> Scan {
        let isolation = Isolation::ReadUncommitted;
        Scan { topic: topic.clone(), partition, remaining, isolation, aborted: Vec::new() }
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
        let wanted = [FetchTarget::new(&topic, self.partition, Offset(self.remaining.start))];
        let mut request = request_without_session(&wanted, &FetchOptions::default());
        request.isolation_level = self.isolation.level();

        let response = client.send_fetch(leader(&topic, self.partition)?, &request).await?;
        let served = fetched_partitions(response, &wanted).pop();
        let fetched = served.ok_or(CallError::IncompleteResponse)?.fetched;
        let fetched = fetched.map_err(|code| CallError::ErrorResponse { code })?;
        let batches = fetched.batches()?;

        // A quota, a download from the store or a new leader may hold the records back.
        let last = batches
            .last()
            .ok_or(CallError::ErrorResponse { code: ErrorCode::OffsetNotAvailable })?;
        self.remaining.start = last.next_offset().0;
        self.aborted = fetched.aborted;
        Ok(batches)
    }

    /// `None` at the end.
    async fn next_records<E: Env>(
        &mut self,
        client: &mut Client<E>,
    ) -> Result<Option<Vec<ConsumedRecord>>, CallError> {
        let page = self.next_scanned(client).await?;
        Ok(page.map(|page| page.into_iter().map(|scanned| scanned.consumed).collect()))
    }

    /// `None` at the end. The records of aborted transactions are among them.
    async fn next_scanned<E: Env>(
        &mut self,
        client: &mut Client<E>,
    ) -> Result<Option<Vec<ScannedRecord>>, CallError> {
        let wanted = self.remaining.clone();
        let Some(batches) = self.next_batches(client).await? else { return Ok(None) };

        let mut page = Vec::new();
        let mut bytes = 0;
        let mut aborted = AbortedTransactions::new(&self.aborted);
        for batch in &batches {
            let outcome = match self.isolation {
                Isolation::ReadUncommitted if batch.is_transactional() => Outcome::Undecided,
                _ if aborted.is_committed(batch.header()) => Outcome::Committed,
                _ => Outcome::Aborted,
            };
            if batch.is_control() {
                continue;
            }

            for record in batch.records(DECOMPRESSED_BYTES_MAX) {
                let record = record?;
                let offset = batch.offset_of(&record);
                if !wanted.contains(&offset.0) {
                    continue;
                }

                bytes += record.size_bytes();
                let consumed = ConsumedRecord {
                    topic: self.topic.name.as_str().into(),
                    topic_id: self.topic.id,
                    partition: self.partition,
                    offset,
                    timestamp_ms: batch.timestamp_ms_of(&record),
                    record,
                };
                page.push(ScannedRecord { consumed, outcome });
                if page.len() == PAGE_RECORDS || bytes >= PAGE_BYTES {
                    self.remaining.start = offset.0 + 1;
                    return Ok(Some(page));
                }
            }
        }
        Ok(Some(page))
    }
}
