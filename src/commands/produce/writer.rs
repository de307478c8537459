//! Writes records in the order of the input, and keeps the outcome of each one.
//!
//! A round sends the next records, one batch for each partition. So a refused batch has no later one in
//! flight behind it. If it is too large, or has an invalid record, it is split and sent again, until the
//! record at fault is alone. Writing ends at that record, after all records before it.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_client::producer::Producer;
use ottla_client::producer::batch::{Outcome, ProducerBatch};
use ottla_client::retry::Backoff;
use ottla_client::{CallError, Client, Topic};
use ottla_os::TokioEnv;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_configs_request::{
    DescribeConfigsRequest, DescribeConfigsResource,
};
use ottla_protocol::records::batch::HEADER_BYTES;
use ottla_protocol::records::build::NewRecord;
use ottla_protocol::wire::Text;
use serde::Serialize;

use super::report::{Delivery, Names, Place, Report};
use crate::failure::Failure;
use crate::refusal::{failed, refused};
use crate::table::Printer;

/// Before compression. A larger record has a batch of its own.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// The records that are queued together, which bounds a request.
const QUEUE_BYTES_MAX: usize = 4 << 20;
/// The most bytes that the encoding adds to a record, and to each of its headers.
const RECORD_OVERHEAD_BYTES: usize = 36;
const HEADER_OVERHEAD_BYTES: usize = 10;
const TOPIC_RESOURCE: i8 = 2;

/// A line of `--json`.
#[derive(Serialize)]
struct Written<'a> {
    topic: &'a str,
    partition: u32,
    /// `None` if the broker did not say.
    offset: Option<i64>,
    records: usize,
}

struct Queued {
    /// Its index in `Writer::outcomes`.
    index: usize,
    partition: u32,
    record: NewRecord,
}

/// What is known about the batches that the topic accepts.
#[derive(Clone, Copy, Debug, Default)]
struct Limits {
    message_bytes_max: Option<usize>,
    is_compacted: bool,
}

pub struct Writer {
    producer: Producer<TokioEnv>,
    topic: Topic,
    names: Names,
    limits: Limits,
    /// These shrink when batches are refused.
    batch_bytes_max: usize,
    round_records_max: usize,
    queue: VecDeque<Queued>,
    queued_bytes: usize,
    /// The records that are not in `report` yet. It is right at every await, so `flush` may be dropped.
    outcomes: Vec<(Place, Delivery)>,
    report: Report,
}

impl Writer {
    pub async fn new(mut producer: Producer<TokioEnv>, topic: Topic, names: Names) -> Writer {
        let limits = Limits::of(producer.client(), &topic.name).await;
        Writer {
            producer,
            topic,
            names,
            limits,
            batch_bytes_max: limits.message_bytes_max.unwrap_or(usize::MAX).min(BATCH_BYTES_MAX),
            round_records_max: usize::MAX,
            queue: VecDeque::new(),
            queued_bytes: 0,
            outcomes: Vec::new(),
            report: Report::default(),
        }
    }

    pub fn is_full(&self) -> bool {
        self.queued_bytes >= QUEUE_BYTES_MAX
    }

    pub fn push(&mut self, place: Place, partition: u32, record: NewRecord) {
        self.queued_bytes += size_bytes(&record);
        self.queue.push_back(Queued { index: self.outcomes.len(), partition, record });
        self.skip(place);
    }

    /// Notes a record that is not written.
    pub fn skip(&mut self, place: Place) {
        self.outcomes.push((place, Delivery::NotWritten));
    }

    /// The beginning of an error about the record at `place`.
    pub fn stopped_at(&self, place: Place) -> String {
        format!("writing to topic '{}' stopped at {}", self.topic.name, self.names.of(place))
    }

    pub fn into_report(mut self) -> Report {
        self.update_report();
        self.report
    }

    fn update_report(&mut self) {
        self.outcomes.drain(..).for_each(|(place, delivery)| self.report.add(place, delivery));
    }

    /// Writes the queued records. The error is about the first one that failed.
    pub async fn flush(&mut self, output: &mut Printer) -> Result<(), Failure> {
        let mut first_failure: Option<(usize, Failure)> = None;
        while !self.queue.is_empty() {
            let round = self.next_round();
            for (index, failure) in self.send(round, output).await {
                if first_failure.as_ref().is_none_or(|(first, _)| index < *first) {
                    first_failure = Some((index, failure));
                }
            }
            if let Some((first, _)) = &first_failure {
                self.queue.retain(|queued| queued.index < *first);
            }
        }
        self.update_report();
        (self.queued_bytes, self.round_records_max) = (0, usize::MAX);
        first_failure.map_or(Ok(()), |(_, failure)| Err(failure))
    }

    /// Takes records until one batch is full. A record that may be refused has a round of its own, so that
    /// no later record is written to another partition meanwhile.
    fn next_round(&mut self) -> Vec<Vec<Queued>> {
        let mut batches: BTreeMap<u32, (usize, Vec<Queued>)> = BTreeMap::new();
        for taken in 0..self.round_records_max {
            let Some(next) = self.queue.front() else { break };
            let bytes = batches.get(&next.partition).map_or(HEADER_BYTES, |(bytes, _)| *bytes);
            let bytes = bytes + size_bytes(&next.record);
            let lacks_key = self.limits.is_compacted && next.record.key.is_none();
            let is_suspect = bytes > self.batch_bytes_max || lacks_key;
            if is_suspect && taken > 0 {
                break;
            }
            let batch = batches.entry(next.partition).or_default();
            batch.0 = bytes;
            batch.1.extend(self.queue.pop_front());
            if is_suspect {
                break;
            }
        }
        batches.into_values().map(|(_, records)| records).collect()
    }

    /// Returns the failures, each with the index of its first record.
    async fn send(
        &mut self,
        round: Vec<Vec<Queued>>,
        output: &mut Printer,
    ) -> Vec<(usize, Failure)> {
        let first =
            round.iter().map(|records| records[0].index).min().expect("a round has records");
        let what = self.stopped_at(self.outcomes[first].0);
        if let Err(error) = identify(&mut self.producer).await {
            return vec![(first, failed(&what)(error))];
        }
        let batches = round.iter().map(|queued| {
            let records = queued.iter().map(|queued| queued.record.clone()).collect();
            self.producer.build_batch(&self.topic, queued[0].partition, records)
        });
        let mut requests = [batches.collect::<Vec<_>>()];
        if let ([only], [batch]) = (&round[..], &requests[0][..])
            && only.len() == 1
            && let Some(why) = self.exceeds_limit(batch.bytes().len()).await
        {
            return vec![(first, refused(&what, ErrorCode::MessageTooLarge, Some(&why)))];
        }
        round.iter().for_each(|records| self.mark(records, Delivery::Unknown));
        self.producer.deliver(&mut requests).await;
        let mut error = self.producer.take_last_error();
        let is_unacknowledged = self.producer.options().acks == 0 && error.is_none();
        let mut failures = Vec::new();
        let mut settled: Vec<_> = round.into_iter().zip(&requests[0]).collect();
        settled.sort_by_key(|(records, _)| records[0].index);
        for (records, batch) in settled {
            let index = records[0].index;
            let done = self.settle(records, batch, is_unacknowledged, &mut error, output);
            failures.extend(done.err().map(|failure| (index, failure)));
        }
        failures
    }

    /// Why a batch of one record is not sent. A broker would close the connection instead of responding, if
    /// the request is very large or has acks=0.
    async fn exceeds_limit(&mut self, bytes: usize) -> Option<Text> {
        self.limits.message_bytes_max.filter(|&limit| bytes > limit)?;
        // The limit may have been raised since the start.
        self.limits = Limits::of(self.producer.client(), &self.topic.name).await;
        let limit = self.limits.message_bytes_max.filter(|&limit| bytes > limit)?;
        Some(Text::from(format!("the record takes {bytes} bytes, and the limit is {limit}")))
    }

    fn settle(
        &mut self,
        records: Vec<Queued>,
        batch: &ProducerBatch,
        is_unacknowledged: bool,
        error: &mut Option<CallError>,
        output: &mut Printer,
    ) -> Result<(), Failure> {
        let (delivery, code) = match batch.outcome().expect("deliver completes every batch") {
            Outcome::Acknowledged { base, .. } => {
                return self.on_written(&records, base.map(|base| base.0), output);
            }
            Outcome::Unknown { code: None } if is_unacknowledged => {
                return self.on_written(&records, None, output);
            }
            Outcome::Unknown { code } => (Delivery::Unknown, code),
            Outcome::Failed { code } => (Delivery::NotWritten, code),
        };
        self.mark(&records, delivery);
        if delivery == Delivery::NotWritten && self.shrink(&records, code) {
            self.queue.extend(records);
            self.queue.make_contiguous().sort_by_key(|queued| queued.index);
            return Ok(());
        }
        let what = self.stopped_at(self.outcomes[records[0].index].0);
        Err(match (code, error.take()) {
            (Some(code), None) => refused(&what, code, batch.error_message()),
            (Some(code), Some(_)) if !code.is_retriable() => {
                refused(&what, code, batch.error_message())
            }
            (_, Some(error)) => failed(&what)(error),
            (None, None) => refused(&what, ErrorCode::RequestTimedOut, None),
        })
    }

    /// Halves the limit that the refusal of `records` is about. Returns whether they can be sent again.
    fn shrink(&mut self, records: &[Queued], code: Option<ErrorCode>) -> bool {
        match code {
            _ if records.len() == 1 => return false,
            Some(ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge) => {
                let bytes: usize = records.iter().map(|queued| size_bytes(&queued.record)).sum();
                self.batch_bytes_max = self.batch_bytes_max.min(bytes / 2);
            }
            Some(ErrorCode::InvalidRecord | ErrorCode::InvalidTimestamp) => {
                self.round_records_max = self.round_records_max.min(records.len() / 2);
            }
            _ => return false,
        }
        true
    }

    fn on_written(
        &mut self,
        records: &[Queued],
        offset: Option<i64>,
        output: &mut Printer,
    ) -> Result<(), Failure> {
        self.mark(records, Delivery::Written);
        let (topic, partition) = (&self.topic.name, records[0].partition);
        let written = Written { topic, partition, offset, records: records.len() };
        match output.json.then(|| output.object(&written)) {
            // The input must still be written, or the exit code 0 would be wrong.
            None | Some(Err(Failure::OutputClosed)) => Ok(()),
            Some(printed) => printed,
        }
    }

    fn mark(&mut self, records: &[Queued], delivery: Delivery) {
        records.iter().for_each(|queued| self.outcomes[queued.index].1 = delivery);
    }
}

impl Limits {
    /// A user who may not read the options learns the limits from refusals instead.
    async fn of(client: &mut Client<TokioEnv>, topic: &str) -> Limits {
        let (size, policy) = ("max.message.bytes", "cleanup.policy");
        let resources = vec![DescribeConfigsResource {
            resource_type: TOPIC_RESOURCE,
            resource_name: Text::new(topic),
            configuration_keys: Some(vec![Text::from(size), Text::from(policy)]),
        }];
        let request = DescribeConfigsRequest { resources, ..DescribeConfigsRequest::default() };
        let Ok(response) = client.call(None, &request).await else { return Limits::default() };
        let value = |name: &str| {
            let mut configs = response.results.iter().flat_map(|result| &result.configs);
            configs.find(|config| config.name.as_str() == name)?.value.as_deref()
        };
        Limits {
            message_bytes_max: value(size).and_then(|bytes| bytes.parse().ok()),
            is_compacted: value(policy).is_some_and(|policy| policy.contains("compact")),
        }
    }
}

/// At least the bytes of the record in a batch.
pub fn size_bytes(record: &NewRecord) -> usize {
    let length = |part: &Option<Bytes>| part.as_ref().map_or(0, Bytes::len);
    let headers = record.headers.iter();
    let headers = headers.map(|it| HEADER_OVERHEAD_BYTES + it.key.len() + length(&it.value));
    RECORD_OVERHEAD_BYTES + length(&record.key) + length(&record.value) + headers.sum::<usize>()
}

/// Gets a producer id. A retry wastes an id at most.
async fn identify(producer: &mut Producer<TokioEnv>) -> Result<(), CallError> {
    let clock = producer.client().env().clock().clone();
    let limit = Duration::from_millis(producer.options().delivery_timeout_ms);
    let (deadline, mut backoff) = (clock.now().after(limit), Backoff::default());
    loop {
        match producer.init_producer_id().await {
            Ok(_) => return Ok(()),
            Err(error) if !error.is_transient() || clock.now() >= deadline => return Err(error),
            Err(_) => clock.sleep(backoff.next(producer.client().env().random_u64())).await,
        }
    }
}
