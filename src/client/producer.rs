//! Sends batches in pipelined requests, and retries until each batch is known to be stored or not.
//!
//! With idempotence a batch keeps its sequence in each retry, so that the broker stores it once and in
//! order. If there is no response in the end, the outcome is `Unknown`: the batch may be stored, now or
//! later. The producer then requests a new producer id, because the sequences of the old one have a gap. A
//! batch belongs to one topic id, so it is never stored in a later topic of the same name.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::{NodeId, ProducerId, TopicId};
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::init_producer_id_request::InitProducerIdRequest;
use ottla_protocol::messages::produce_request::{
    PartitionProduceData, ProduceRequest, TopicProduceData,
};
use ottla_protocol::messages::produce_response::{PartitionProduceResponse, ProduceResponse};
use ottla_protocol::records::batch::sequence_plus;
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord, Producer as Origin};
use ottla_protocol::records::compression::Compression;
use ottla_protocol::wire::{Records, Text};
use tracing::debug;

use self::batch::ProducerBatch;
use super::fetch::leader;
use super::retry::Backoff;
use super::{CallError, Client, Topic, check_error_code};

pub mod batch;

/// The transaction timeout. The protocol requires a value, although there is no transaction.
const TRANSACTION_MS_MAX: i32 = 60_000;

#[derive(Clone, Debug)]
pub struct ProducerOptions {
    /// `acks`: 0, 1, or -1 for all.
    pub acks: i16,
    pub idempotent: bool,
    pub compression: Compression,
    /// The most requests in flight. A broker remembers five batches of a producer.
    pub in_flight_max: usize,
    /// How often a batch is sent, at most.
    pub attempts_max: u32,
    /// The pause before the first retry.
    pub retry_backoff_ms: u64,
    /// The time limit for a batch, with all its retries.
    pub delivery_timeout_ms: u64,
    /// The sequence of the first batch of a new producer id in each partition. A broker accepts any.
    pub first_sequence: i32,
}

impl Default for ProducerOptions {
    fn default() -> ProducerOptions {
        ProducerOptions {
            acks: -1,
            idempotent: true,
            compression: Compression::default(),
            in_flight_max: 5,
            attempts_max: u32::MAX,
            retry_backoff_ms: 100,
            delivery_timeout_ms: 120_000,
            first_sequence: 0,
        }
    }
}

pub struct Producer<E: Env> {
    client: Client<E>,
    options: ProducerOptions,
    identity: Option<(ProducerId, i16)>,
    /// The sequence of the next batch for each partition, with the current producer id.
    sequences: BTreeMap<(TopicId, u32), i32>,
    /// The topics, as the last metadata response described them.
    topics: BTreeMap<TopicId, Topic>,
    /// Set after an error: the topics must be looked up again.
    needs_metadata_refresh: bool,
    last_error: Option<CallError>,
}

impl<E: Env> Producer<E> {
    pub fn new(client: Client<E>, options: ProducerOptions) -> Producer<E> {
        assert!(options.in_flight_max > 0, "one request must be allowed");
        assert!(options.attempts_max > 0, "one attempt must be allowed");
        Producer {
            client,
            options,
            identity: None,
            sequences: BTreeMap::new(),
            topics: BTreeMap::new(),
            needs_metadata_refresh: false,
            last_error: None,
        }
    }

    pub fn client(&mut self) -> &mut Client<E> {
        &mut self.client
    }

    pub fn options(&mut self) -> &mut ProducerOptions {
        &mut self.options
    }

    /// Why the last attempt of `deliver` got no response, if it got none.
    pub fn take_last_error(&mut self) -> Option<CallError> {
        self.last_error.take()
    }

    /// Requests a producer id, if the producer is idempotent and has none. Returns a new one.
    pub async fn init_producer_id(&mut self) -> Result<Option<(ProducerId, i16)>, CallError> {
        if !self.options.idempotent || self.identity.is_some() {
            return Ok(None);
        }
        let request = InitProducerIdRequest {
            transactional_id: None,
            transaction_timeout_ms: TRANSACTION_MS_MAX,
            ..InitProducerIdRequest::default()
        };
        let response = self.client.call(None, &request).await?;
        check_error_code(response.error_code)?;
        self.identity = Some((ProducerId(response.producer_id), response.producer_epoch));
        Ok(self.identity)
    }

    /// Raises the epoch of the producer id. Brokers then reject batches that were built before.
    pub fn bump_epoch(&mut self) {
        self.sequences.clear();
        self.identity = self.identity.and_then(|(id, epoch)| Some((id, epoch.checked_add(1)?)));
    }

    /// Builds a batch for `topic` with the next sequence. It must be delivered, because otherwise later
    /// batches are out of order.
    pub fn build_batch(
        &mut self,
        topic: &Topic,
        partition: u32,
        records: Vec<NewRecord>,
    ) -> ProducerBatch {
        assert!(!records.is_empty(), "a batch has records");
        let idempotent = self.options.idempotent;
        assert!(!idempotent || self.identity.is_some(), "init_producer_id comes first");
        self.topics.entry(topic.id).or_insert_with(|| topic.clone());
        let compression = self.options.compression;
        let mut options = BatchOptions { compression, ..BatchOptions::default() };
        if let Some((id, epoch)) = self.identity {
            // Sequences start from 0 in a raised epoch.
            let first = if epoch == 0 { self.options.first_sequence } else { 0 };
            let next = self.sequences.entry((topic.id, partition)).or_insert(first);
            options.producer = Some(Origin { id, epoch, base_sequence: *next });
            *next = sequence_plus(*next, records.len() as u32);
        }
        let origin = options.producer;
        let mut builder = BatchBuilder::new(options);
        records.into_iter().for_each(|record| builder.push(record));
        ProducerBatch::new(topic.id, partition, builder.build(), origin)
    }

    /// Sends `requests` in order, and retries until the outcome of each batch is known or the time is over.
    pub async fn deliver(&mut self, requests: &mut [Vec<ProducerBatch>]) {
        let clock = self.client.env.clock().clone();
        let deadline = clock.now().after(Duration::from_millis(self.options.delivery_timeout_ms));
        let mut backoff = Backoff::new(self.options.retry_backoff_ms);
        loop {
            let round = self.send_round(requests).await;
            self.needs_metadata_refresh = !matches!(round, Ok(true));
            self.last_error = round.err();
            if let Some(error) = &self.last_error {
                debug!(%error, "retry");
            }
            let attempts_max = self.options.attempts_max;
            let batches = || requests.iter().flatten();
            let is_over =
                |batch: &ProducerBatch| batch.is_complete() || batch.attempts >= attempts_max;
            if batches().all(is_over) || clock.now() >= deadline {
                break;
            }
            if self.needs_metadata_refresh {
                clock.sleep(backoff.next(self.client.env.random_u64())).await;
            }
        }
        requests.iter_mut().flatten().for_each(ProducerBatch::give_up);
        if requests.iter().flatten().any(ProducerBatch::leaves_sequence_gap) {
            self.identity = None;
            self.sequences.clear();
        }
    }

    /// Sends as many requests as may be in flight, and waits for the responses. Returns whether all their
    /// batches are complete.
    async fn send_round(&mut self, requests: &mut [Vec<ProducerBatch>]) -> Result<bool, CallError> {
        if self.needs_metadata_refresh {
            self.refresh_topics(requests).await?;
        }
        let attempts_max = self.options.attempts_max;
        let open =
            |batch: &&mut ProducerBatch| !batch.is_complete() && batch.attempts < attempts_max;
        let mut node = None;
        let mut window: Vec<Vec<&mut ProducerBatch>> = vec![];
        for request in requests.iter_mut() {
            let mut together = vec![];
            for batch in request.iter_mut().filter(open) {
                let topic =
                    self.topics.get(&batch.topic_id).ok_or(CallError::IncompleteResponse)?;
                let leads = leader(topic, batch.partition)?;
                if leads.is_none() && self.client.has_failover {
                    // Another broker would answer NOT_LEADER_OR_FOLLOWER, which leaves the batch in doubt.
                    return Err(CallError::ErrorResponse { code: ErrorCode::LeaderNotAvailable });
                }
                // Batches for other leaders are sent in later rounds.
                if *node.get_or_insert(leads) == leads {
                    together.push(batch);
                }
            }
            if !together.is_empty() {
                window.push(together);
            }
            if window.len() == self.options.in_flight_max {
                break;
            }
        }
        let Some(node) = node else { return Ok(true) };
        let clock = self.client.env.clock().clone();
        let limit = self.client.options.request_timeout();
        let watch = self.client.watch(node, ApiKey::Produce);
        let exchange = clock.timeout(limit, self.exchange(node, &mut window));
        let timed_out = CallError::Io(std::io::ErrorKind::TimedOut.into());
        tokio::select! {
            biased;
            done = exchange => done.unwrap_or(Err(timed_out))?,
            error = watch.silence() => return Err(error),
        }
        Ok(window.iter().flatten().all(|batch| batch.is_complete()))
    }

    /// Looks up the topics of incomplete batches. If a topic has another id now, the old one was deleted,
    /// and its batches fail.
    async fn refresh_topics(
        &mut self,
        requests: &mut [Vec<ProducerBatch>],
    ) -> Result<(), CallError> {
        let open = requests.iter().flatten().filter(|batch| !batch.is_complete());
        let ids: BTreeSet<TopicId> = open.map(|batch| batch.topic_id).collect();
        for id in ids {
            let name = self.topics.get(&id).ok_or(CallError::IncompleteResponse)?.name.clone();
            let topic = self.client.topic(&name).await?;
            if topic.id == id {
                self.topics.insert(id, topic);
            } else {
                let lost = requests.iter_mut().flatten().filter(|batch| batch.topic_id == id);
                lost.for_each(|batch| batch.fail(ErrorCode::UnknownTopicId));
            }
        }
        Ok(())
    }

    async fn exchange(
        &mut self,
        node: Option<NodeId>,
        window: &mut [Vec<&mut ProducerBatch>],
    ) -> Result<(), CallError> {
        let (acks, limit_ms) = (self.options.acks, self.client.options.request_timeout_ms);
        let mut connection = self.client.take_connection(node).await?;
        let mut sent = Vec::with_capacity(window.len());
        for together in window.iter_mut() {
            let request = produce_request(&self.topics, together, acks, limit_ms);
            together.iter_mut().for_each(|batch| batch.on_send());
            if acks == 0 {
                connection.send_unanswered(&request).await?;
                together.iter_mut().for_each(|batch| batch.complete_unknown());
            } else {
                sent.push(connection.send(&request).await?);
            }
        }
        let mut behind: BTreeSet<(TopicId, u32)> = BTreeSet::new();
        for (together, sent) in window.iter_mut().zip(sent) {
            let answer = connection.receive(sent).await?;
            for batch in together {
                let place = (batch.topic_id, batch.partition);
                let response = find_response(&answer, &self.topics, batch)?;
                batch.on_response(response, behind.contains(&place));
                if !batch.is_complete() {
                    behind.insert(place);
                }
            }
        }
        self.client.put_back(node, connection);
        Ok(())
    }

    /// Sends the same bytes once more, and returns the response without using it.
    pub async fn resend(
        &mut self,
        batch: &ProducerBatch,
    ) -> Result<PartitionProduceResponse, CallError> {
        let topic = self.topics.get(&batch.topic_id).ok_or(CallError::IncompleteResponse)?;
        let node = leader(topic, batch.partition)?;
        let limit_ms = self.client.options.request_timeout_ms;
        let request = produce_request(&self.topics, &[batch], self.options.acks, limit_ms);
        let answer = self.client.call(node, &request).await?;
        find_response(&answer, &self.topics, batch).cloned()
    }
}

fn produce_request(
    topics: &BTreeMap<TopicId, Topic>,
    batches: &[impl Borrow<ProducerBatch>],
    acks: i16,
    limit_ms: u64,
) -> ProduceRequest {
    let mut topic_data: Vec<TopicProduceData> = vec![];
    for batch in batches.iter().map(Borrow::<ProducerBatch>::borrow) {
        let records = Some(Records::Bytes(batch.bytes().clone()));
        let data = PartitionProduceData { index: batch.partition as i32, records };
        match topic_data.iter_mut().find(|topic| topic.topic_id == batch.topic_id) {
            Some(topic) => topic.partition_data.push(data),
            None => topic_data.push(TopicProduceData {
                name: topics.get(&batch.topic_id).map(|t| Text::new(&t.name)).unwrap_or_default(),
                topic_id: batch.topic_id,
                partition_data: vec![data],
            }),
        }
    }
    let timeout_ms = i32::try_from(limit_ms).unwrap_or(i32::MAX);
    ProduceRequest { acks, timeout_ms, topic_data, ..ProduceRequest::default() }
}

fn find_response<'a>(
    response: &'a ProduceResponse,
    topics: &BTreeMap<TopicId, Topic>,
    batch: &ProducerBatch,
) -> Result<&'a PartitionProduceResponse, CallError> {
    let name = topics.get(&batch.topic_id).map(|topic| &topic.name[..]);
    let topics = response.responses.iter().filter(|topic| {
        topic.topic_id == batch.topic_id
            || (topic.topic_id == TopicId::ZERO && Some(topic.name.as_str()) == name)
    });
    topics
        .flat_map(|topic| &topic.partition_responses)
        .find(|answer| i64::from(answer.index) == i64::from(batch.partition))
        .ok_or(CallError::IncompleteResponse)
}
