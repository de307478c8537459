//! Producers: bursts of batches while faults strike, and one more when all is well.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::{ProducerId, TopicId};
use ottla_client::producer::batch::{Outcome, ProducerBatch};
use ottla_client::producer::{Producer, ProducerOptions};
use ottla_client::{CallError, Topic};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::records::build::NewRecord;
use ottla_protocol::records::compression::{Codec, Compression};
use ottla_sim_invariants::Invariant;
use ottla_sim_plan::clients::{Burst, ProducerPlan};
use ottla_sim_world::history::{HistoryEvent, Sequence};

use super::calm::{News, PACE};
use super::record::{RecordWriter, hash_new_record};
use super::{RETRY, SeenTopics, Workload, topic_label};

/// Once healed, a batch must find its fate within this.
const DELIVERY_MS_MAX: u64 = 60_000;

/// Acknowledged batches that are kept to be sent once more.
const RESENDABLE_MAX: usize = 8;

/// The burst after all faults. Every broker must accept it.
const LAST_BURST: Burst =
    Burst { after_ms: 0, batches: vec![], value_bytes: 20, resend: 0, renew: false };

pub async fn run<E: Env>(env: &E, workload: &Workload, name: &str, index: usize) {
    workload.wait_for_topics(env).await;
    let ours = &workload.plan.producers[index];
    let mut work = ProducerClient::new(env, workload, name, index);
    for burst in &ours.bursts {
        workload.pause(env, Duration::from_millis(burst.after_ms)).await;
        if workload.is_healed() {
            break;
        }
        if let Some(topic) = work.find_topic().await {
            work.send(&topic, burst).await;
            work.resend(burst.resend).await;
            if burst.renew {
                work.producer.bump_epoch();
            }
        }
    }
    while !workload.is_healed() {
        env.clock().sleep(RETRY).await;
    }
    while workload.is_calm() {
        work.keep_up().await;
        env.clock().sleep(PACE).await;
    }
    work.finish().await;
}

/// A batch and what became of it.
type Failed = (u64, Option<Outcome>);

struct ProducerClient<'a, E: Env> {
    env: &'a E,
    workload: &'a Workload,
    name: &'a str,
    ours: &'a ProducerPlan,
    producer: Producer<E>,
    /// Whether the broker must recognise a batch that is sent again.
    is_deduplicated: bool,
    writer: RecordWriter,
    seen_topics: SeenTopics,
    /// As far as is known.
    topic: Option<Topic>,
    batches: u64,
    /// The latest that were acknowledged, with their numbers, the last one first.
    acknowledged: VecDeque<(u64, ProducerBatch)>,
    /// Whether all batches so far were acknowledged: by topic, partition, producer id and epoch.
    is_gapless: BTreeMap<(TopicId, u32, ProducerId, i16), bool>,
}

impl<'a, E: Env> ProducerClient<'a, E> {
    fn new(
        env: &'a E,
        workload: &'a Workload,
        name: &'a str,
        index: usize,
    ) -> ProducerClient<'a, E> {
        let ours = &workload.plan.producers[index];
        let options = ProducerOptions {
            acks: ours.acks,
            idempotent: ours.idempotent,
            compression: compression(&ours.compression),
            in_flight_max: ours.in_flight,
            attempts_max: if ours.retries { u32::MAX } else { 1 },
            retry_backoff_ms: RETRY.as_millis() as u64,
            delivery_timeout_ms: ours.delivery_ms,
            // A broker takes another one than 0 only at the second attempt.
            first_sequence: if ours.retries { ours.first_sequence } else { 0 },
        };
        let expected = workload.plan.expected(ours.topic);
        // With the last of a producer's batches a broker may forget the producer when it restarts.
        let forgets = expected.producers_expire || expected.retention || expected.records_deleted;
        let (seed, shape) = (workload.plan.seed, ours.shape);
        ProducerClient {
            env,
            workload,
            name,
            ours,
            producer: Producer::new(workload.client(env, name), options),
            is_deduplicated: ours.idempotent && !forgets,
            writer: RecordWriter { name: name.to_string(), index, seed, shape, records: 0 },
            seen_topics: SeenTopics::default(),
            topic: None,
            batches: 0,
            acknowledged: VecDeque::new(),
            is_gapless: BTreeMap::new(),
        }
    }

    /// Looks the topic up, unless it is known. One that may be deleted is not waited for.
    async fn find_topic(&mut self) -> Option<Topic> {
        while self.topic.is_none() {
            let name = &self.workload.plan.topics[self.ours.topic].name;
            match self.producer.client().topic(name).await {
                Ok(topic) => {
                    self.seen_topics.note(self.workload, self.name, &topic);
                    self.topic = Some(topic);
                }
                Err(error) => {
                    self.workload.back_off(self.env, self.name, &error).await;
                    if self.workload.plan.is_deleted(self.ours.topic) {
                        return None;
                    }
                }
            }
        }
        self.topic.clone()
    }

    async fn init_producer_id(&mut self) {
        loop {
            match self.producer.init_producer_id().await {
                Ok(Some((id, epoch))) => {
                    (0..self.ours.first_epoch).for_each(|_| self.producer.bump_epoch());
                    return self.record(HistoryEvent::Identity { producer_id: id.0, epoch });
                }
                Ok(None) => return,
                Err(CallError::ErrorResponse { code }) if !code.is_retriable() => {
                    let evidence = format!("{} got {code} to InitProducerId", self.name);
                    self.workload.broken(Invariant::FatalErrorsHaveCause, evidence);
                    self.env.clock().sleep(RETRY).await;
                }
                Err(error) => self.workload.back_off(self.env, self.name, &error).await,
            }
        }
    }

    /// Gives the first batch that was not acknowledged, if any.
    async fn send(&mut self, topic: &Topic, burst: &Burst) -> Option<Failed> {
        self.init_producer_id().await;
        let partitions: Vec<u32> = self
            .ours
            .partitions
            .iter()
            .copied()
            .filter(|partition| (*partition as usize) < topic.leaders.len())
            .collect();
        let (first, mut requests): (_, Vec<Vec<ProducerBatch>>) = (self.batches, vec![]);
        for (count, partition) in burst.batches.iter().zip(partitions.iter().cycle()) {
            let parcel = self.write(topic, *partition, *count, burst.value_bytes);
            // A request has one batch for each partition.
            let fits = |request: &&mut Vec<ProducerBatch>| request.len() < partitions.len();
            match requests.last_mut().filter(fits) {
                Some(request) if self.ours.together => request.push(parcel),
                _ => requests.push(vec![parcel]),
            }
        }
        self.producer.deliver(&mut requests).await;
        let mut failed = None;
        let parcels = requests.into_iter().flatten().zip(partitions.iter().cycle());
        for (batch, (parcel, partition)) in (first..).zip(parcels) {
            self.record(outcome_event(batch, &parcel));
            self.check_survival(batch, (topic.id, *partition), &parcel);
            match parcel.outcome() {
                Some(Outcome::Acknowledged { .. }) => {
                    self.acknowledged.push_front((batch, parcel));
                }
                outcome => {
                    failed.get_or_insert((batch, outcome));
                }
            }
        }
        self.acknowledged.truncate(RESENDABLE_MAX);
        if failed.is_some() {
            // The topic may have been deleted and created again.
            self.topic = None;
        }
        failed
    }

    /// This client takes a new epoch after any failure. Real idempotent ones end after an error about their
    /// identity, and librdkafka also after a gap in the sequence that it did not cause.
    fn check_survival(&mut self, batch: u64, log: (TopicId, u32), parcel: &ProducerBatch) {
        let Some(origin) = parcel.producer() else { return };
        let numbering = (log.0, log.1, origin.id, origin.epoch);
        let follows_acknowledged = self.is_gapless.get(&numbering) == Some(&true);
        let is_acknowledged = matches!(parcel.outcome(), Some(Outcome::Acknowledged { .. }));
        *self.is_gapless.entry(numbering).or_insert(true) &= is_acknowledged;
        let Some(Outcome::Failed { code: Some(code) } | Outcome::Unknown { code: Some(code) }) =
            parcel.outcome()
        else {
            return;
        };
        let is_fatal = match code {
            // In a cluster a former leader may not know the earlier batches.
            ErrorCode::OutOfOrderSequenceNumber => {
                let is_kept = self.is_deduplicated && self.ours.acks == -1;
                follows_acknowledged && is_kept && self.workload.plan.nodes.len() == 1
            }
            ErrorCode::InvalidProducerEpoch
            | ErrorCode::InvalidProducerIdMapping
            | ErrorCode::InvalidTxnState
            | ErrorCode::TransactionalIdAuthorizationFailed
            | ErrorCode::UnsupportedVersion => true,
            _ => false,
        };
        if is_fatal {
            let evidence = format!("batch {batch} of {} ({origin:?}) got {code}", self.name);
            self.workload.broken(Invariant::FatalErrorsHaveCause, evidence);
        }
    }

    fn write(
        &mut self,
        topic: &Topic,
        partition: u32,
        count: u32,
        value_bytes: u32,
    ) -> ProducerBatch {
        let now_ms = self.env.clock().wall_ms();
        let records: Vec<NewRecord> =
            (0..count).map(|_| self.writer.record(now_ms, value_bytes)).collect();
        let names = records.iter().map(hash_new_record).collect();
        let times = records.iter().map(|record| record.timestamp_ms).collect();
        let ours = self.ours;
        let parcel = self.producer.build_batch(topic, partition, records);
        let sequence = parcel.producer().map(|origin| Sequence {
            producer_id: origin.id.0,
            epoch: origin.epoch,
            base: origin.base_sequence,
        });
        let produce = HistoryEvent::Produce {
            topic: topic_label(topic),
            partition,
            batch: self.batches,
            records: names,
            times,
            acks: ours.acks,
            idempotent: ours.idempotent,
            once: self.is_deduplicated || !ours.retries,
            ordered: self.is_deduplicated
                || (!ours.idempotent && (ours.in_flight == 1 || !ours.retries)),
            sequence,
            bytes: parcel.bytes().len() as u32,
        };
        self.batches += 1;
        self.record(produce);
        parcel
    }

    /// Sends a batch byte by byte as it was sent before; 0 is none, 1 the last. Only where the
    /// broker must know it.
    async fn resend(&mut self, which: u32) {
        if !self.is_deduplicated {
            return;
        }
        let Some(place) = (which as usize).checked_sub(1) else { return };
        let Some((batch, parcel)) = self.acknowledged.get(place) else { return };
        let batch = *batch;
        self.workload.add(self.name, HistoryEvent::Resend { batch });
        match self.producer.resend(parcel).await {
            Ok(answer) => {
                let base = (answer.base_offset >= 0).then_some(answer.base_offset);
                let append_ms =
                    (answer.log_append_time_ms >= 0).then_some(answer.log_append_time_ms);
                self.record(HistoryEvent::Resent {
                    batch,
                    code: answer.error_code,
                    base,
                    append_ms,
                });
            }
            Err(error) => self.workload.back_off(self.env, self.name, &error).await,
        }
    }

    /// One record for each partition, in the calm stretch.
    async fn keep_up(&mut self) {
        self.producer.options().delivery_timeout_ms = DELIVERY_MS_MAX;
        let burst = Burst { batches: vec![1; self.ours.partitions.len()], ..LAST_BURST };
        let failed = match self.find_topic().await {
            Some(topic) => self.send(&topic, &burst).await,
            None => None,
        };

        // With acks=0 no batch is acknowledged.
        if failed.is_none() || self.ours.acks == 0 {
            self.workload.report(self.name, News::Advanced);
        }
    }

    /// One burst more than the faults lasted: the broker must take it.
    async fn finish(&mut self) {
        self.producer.options().delivery_timeout_ms = DELIVERY_MS_MAX;
        self.topic = None;
        loop {
            let Some(topic) = self.find_topic().await else { return };
            let batches = vec![1; self.ours.partitions.len()];
            let Some((batch, outcome)) = self.send(&topic, &Burst { batches, ..LAST_BURST }).await
            else {
                return;
            };
            // The topic may be gone, and with acks=0 there is no answer that says so.
            if self.ours.acks == 0 || self.workload.plan.is_deleted(self.ours.topic) {
                return;
            }
            // A leader that is gone took batches with it, and others do not follow without them.
            let is_cluster = self.workload.plan.nodes.len() > 1;
            let lacks_earlier = self.ours.acks == 1 && is_cluster && !self.workload.plan.is_gate;
            // A former leader that has not heard of its successor yet does not know the latest batches either.
            // Clients of real producers take a new epoch and try again, and so does this one.
            let out_of_order = Some(ErrorCode::OutOfOrderSequenceNumber);
            let is_behind = is_cluster
                && matches!(outcome, Some(Outcome::Failed { code } | Outcome::Unknown { code })
                    if code == out_of_order);
            if self.ours.retries && !lacks_earlier && !is_behind {
                let evidence = format!(
                    "batch {batch} of {} was sent to a healed broker and came to {outcome:?}",
                    self.name
                );
                return self.workload.broken(Invariant::ServesOnceHealed, evidence);
            }
            self.env.clock().sleep(RETRY).await;
        }
    }

    fn record(&self, what: HistoryEvent) {
        self.workload.add(self.name, what);
    }
}

fn outcome_event(batch: u64, parcel: &ProducerBatch) -> HistoryEvent {
    let attempts = parcel.attempts();
    match parcel.outcome() {
        Some(Outcome::Acknowledged { base, append_ms }) => {
            HistoryEvent::Produced { batch, base: base.map(|offset| offset.0), append_ms, attempts }
        }
        Some(Outcome::Failed { code }) => {
            HistoryEvent::Refused { batch, code: code.map_or(0, ErrorCode::code), attempts }
        }
        Some(Outcome::Unknown { code }) => {
            HistoryEvent::Unknown { batch, code: code.map(ErrorCode::code), attempts }
        }
        None => HistoryEvent::Unknown { batch, code: None, attempts },
    }
}

fn compression(name: &str) -> Compression {
    match name {
        "gzip" => Codec::Gzip.into(),
        "snappy" => Codec::Snappy.into(),
        "lz4" => Codec::Lz4.into(),
        "zstd" => Codec::Zstd.into(),
        _ => Codec::None.into(),
    }
}
