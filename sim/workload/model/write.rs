//! Produce and InitProducerId: batches good and bad, of producers that number theirs and others.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::{ProducerId, TopicId};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::init_producer_id_request::InitProducerIdRequest;
use ottla_protocol::messages::init_producer_id_response::InitProducerIdResponse;
use ottla_protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use ottla_protocol::messages::produce_request::{
    PartitionProduceData, ProduceRequest, TopicProduceData,
};
use ottla_protocol::messages::produce_response::{
    PartitionProduceResponse, ProduceResponse, TopicProduceResponse,
};
use ottla_protocol::records::batch::BatchHeader;
use ottla_protocol::records::build::{NewRecord, Producer};
use ottla_protocol::records::compression::Codec;
use ottla_protocol::wire::{Records, Text};
use ottla_sim_plan::clients::RecordShape;
use ottla_sim_world::history::HistoryEvent;
use ottla_sim_world::prng::Prng;

use super::batch::{ODDITIES, Oddity, Refusal, encode, refusal};
use super::call::{Caller, Failure, check_codes, compare};
use super::log::Stored;
use super::{ModelClient, RETRY, Workload};

const IDS_SINCE: i16 = 13;
const ZSTD_SINCE: i16 = 7;
const LOG_START_SINCE: i16 = 5;

/// So many batches of a producer a broker knows again. After a restart it is the last one, as in Kafka: its
/// snapshots have no more.
const KNOWN_AGAIN: usize = 5;

/// A first sequence that soon wraps around. A broker takes it at the second attempt.
const LATE_SEQUENCE: i32 = i32::MAX - 3;

/// Looks at a record that is being written.
const WATCHES: usize = 6;
const LATEST: i64 = -1;

/// What is larger takes too long on a slow link.
const TOO_LARGE_MAX: u32 = 100_000;

/// A record that was written must be readable after so many looks.
const LOOKS_MAX: usize = 600;

/// What an idempotent producer wrote to one topic.
#[derive(Default)]
pub struct Sequences {
    producer: Option<(i64, i16)>,
    written: BTreeMap<i32, Written>,
    /// Partitions that have refused `LATE_SEQUENCE` once.
    refused: BTreeSet<i32>,
}

/// To one partition.
#[derive(Default)]
struct Written {
    epoch: i16,
    next: i32,
    /// With their offsets, the last one first.
    latest: VecDeque<(Bytes, i64)>,
}

struct Attempt {
    partition: i32,
    bytes: Bytes,
    outcome: Outcome,
}

enum Outcome {
    Stored(Stored),
    /// It is there already, from this offset on.
    Known(i64),
    Refused(Refusal),
}

impl<E: Env> ModelClient<'_, E> {
    pub async fn produce(&mut self, prng: &mut Prng) -> Result<(), Failure> {
        let version = prng.between(3..14) as i16;
        let stamps = self.topic().config("message.timestamp.type") == Some("LogAppendTime");
        let acks = *prng.pick(&[-1, -1, -1, -1, 1, if stamps { 1 } else { 0 }]);
        let is_idempotent =
            acks == -1 && !self.workload.plan.producers_expire() && prng.happens(0.5);
        if is_idempotent && self.sequences.producer.is_none() {
            self.init_producer_id(prng).await?;
        }
        let mut attempts = vec![];
        for partition in self.some_partitions(prng) {
            if self.topic().log(partition).is_some() || acks != 0 {
                attempts.push(self.attempt(partition, version, acks, is_idempotent, prng));
            }
        }
        // A transactional batch in a request without a transactional id refuses all partitions.
        let code = ErrorCode::TransactionalIdAuthorizationFailed;
        if attempts.iter().any(|it| matches!(&it.outcome, Outcome::Refused(it) if it.code == code))
        {
            for attempt in &mut attempts {
                attempt.outcome = Outcome::Refused(Refusal { code, names_start: false });
            }
        }
        let partition_data = attempts.iter().map(|attempt| PartitionProduceData {
            index: attempt.partition,
            records: Some(Records::Bytes(attempt.bytes.clone())),
        });
        let (name, topic_id) = match version >= IDS_SINCE {
            true => (Text::default(), self.topic().id),
            false => (Text::new(&self.topic().name), TopicId::ZERO),
        };
        let partition_data = partition_data.collect();
        let topic_data = vec![TopicProduceData { name: name.clone(), topic_id, partition_data }];
        let request =
            ProduceRequest { acks, timeout_ms: 30_000, topic_data, ..ProduceRequest::default() };
        self.is_changing = true;
        if acks == 0 {
            self.caller.send(self.workload, &request, version).await?;
            attempts.into_iter().for_each(|attempt| self.on_done(attempt, -1));
            return self.wait_until_readable().await;
        }
        let watched = attempts.first().filter(|_| prng.happens(0.3));
        let watched = watched.and_then(|attempt| self.watched(attempt));
        let answering = self.caller.call(self.workload, &request, version, 0);
        let mut answer = match watched {
            None => answering.await?,
            Some(watched) => {
                let watching = watched.until_readable(&mut self.observer, self.workload);
                let (answer, seen) = tokio::join!(answering, watching);
                seen.and(answer)?
            }
        };
        if is_idempotent {
            self.on_unknown_producer(&attempts, &mut answer)?;
        }
        let got = answer.responses.iter().flat_map(|topic| &topic.partition_responses);
        check_codes(got.clone().map(|each| each.error_code), &[ErrorCode::UnknownServerError])?;
        let times: Vec<i64> = got.map(|partition| partition.log_append_time_ms).collect();
        let told = |(attempt, time): (&Attempt, i64)| self.expected(attempt, time, stamps, version);
        let times = times.into_iter().chain(std::iter::repeat(-1));
        let partition_responses = attempts.iter().zip(times.clone()).map(told).collect();
        let responses = vec![TopicProduceResponse { name, topic_id, partition_responses }];
        let wanted = ProduceResponse { responses, ..ProduceResponse::default() };
        compare(&request, version, &answer, &wanted)?;
        attempts.into_iter().zip(times).for_each(|(attempt, time)| self.on_done(attempt, time));
        if acks == 1 {
            self.wait_until_readable().await?;
        }
        self.is_changing = false;
        Ok(())
    }

    /// A broker may forget a producer with its records, and at a restart that it has refused a batch. The
    /// refusal of a first batch that does not begin at 0 is the right response, and no trouble.
    fn on_unknown_producer(
        &mut self,
        attempts: &[Attempt],
        answer: &mut ProduceResponse,
    ) -> Result<(), Failure> {
        let got = answer.responses.iter_mut().flat_map(|topic| &mut topic.partition_responses);
        for refused in got.filter(|it| it.error_code == ErrorCode::NotEnoughReplicas.code()) {
            refused.error_message = None;
            let is_repeated = !self.sequences.refused.insert(refused.index);
            let has_deleted = self.topic().log(refused.index).is_some_and(|log| log.start > 0);
            let is_expected = attempts.iter().any(|attempt| {
                let code = ErrorCode::NotEnoughReplicas;
                attempt.partition == refused.index
                    && matches!(&attempt.outcome, Outcome::Refused(it) if it.code == code)
            });
            if !self.is_calm && !is_expected && (is_repeated || has_deleted) {
                return Err(Failure::Lost("its producer is unknown".into()));
            }
        }
        Ok(())
    }

    fn attempt(
        &mut self,
        partition: i32,
        version: i16,
        acks: i16,
        is_idempotent: bool,
        prng: &mut Prng,
    ) -> Attempt {
        let bytes_max =
            self.topic().config("max.message.bytes").and_then(|text| text.parse::<u32>().ok());
        let bytes_max = bytes_max.filter(|bytes_max| *bytes_max < TOO_LARGE_MAX);
        let too_large = bytes_max.filter(|_| acks != 0 && prng.happens(0.1));
        let records = self.records(too_large, prng);
        let codecs =
            [Codec::None, Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd];
        let codecs = if acks == 0 && version < ZSTD_SINCE { &codecs[..5] } else { &codecs };
        let codec = if too_large.is_some() { Codec::None } else { *prng.pick(codecs) };

        let topic = self.topic.as_ref().expect("it is written to");
        let Some(log) = topic.log(partition) else {
            let refused = Refusal { code: ErrorCode::UnknownTopicOrPartition, names_start: false };
            let bytes = encode(&records, codec, None, None).into();
            return Attempt { partition, bytes, outcome: Outcome::Refused(refused) };
        };
        let odd = *prng.pick(&ODDITIES);
        let is_odd = acks != 0 && !is_idempotent && too_large.is_none() && odd.suits(records.len());
        let oddity = (is_odd && prng.happens(0.2)).then_some(odd);
        let (producer, numbered) = match is_idempotent {
            true => self.sequences.next(partition, log.start > 0, self.known_again(), prng),
            false => (None, None),
        };
        if let Some(Outcome::Known(base)) = numbered {
            let written = &self.sequences.written[&partition];
            let sent = written.latest.iter().find(|(_, at)| *at == base);
            let bytes = sent.expect("it was found there").0.clone();
            let codec = BatchHeader::parse(&bytes).map(|header| header.codec());
            let is_refused = codec == Ok(Ok(Codec::Zstd)) && version < ZSTD_SINCE;
            let outcome = match refusal(ErrorCode::UnsupportedCompressionType, false) {
                Some(refused) if is_refused => Outcome::Refused(refused),
                _ => Outcome::Known(base),
            };
            return Attempt { partition, bytes, outcome };
        }
        let encoded = encode(&records, codec, producer, oddity);
        let sent = BatchHeader::parse(&encoded).expect("it was just encoded");
        let refused = if too_large.is_some() {
            refusal(ErrorCode::MessageTooLarge, false)
        } else if codec == Codec::Zstd && version < ZSTD_SINCE && !is_seen_before(oddity) {
            refusal(ErrorCode::UnsupportedCompressionType, false)
        } else {
            oddity.and_then(|oddity| oddity.refusal(codec))
        };
        let bytes = match oddity {
            Some(oddity) => oddity.apply(encoded, prng),
            None => encoded.into(),
        };
        let stored = Stored {
            base: log.end,
            leader_epoch: log.leader_epoch(),
            sent,
            records,
            append_ms: None,
            bytes: None,
        };
        let outcome = match (refused, numbered) {
            (Some(refused), _) => Outcome::Refused(refused),
            (None, Some(outcome)) => outcome,
            (None, None) => Outcome::Stored(stored),
        };
        Attempt { partition, bytes, outcome }
    }

    /// Some, or one that is larger than `too_large`.
    fn records(&mut self, too_large: Option<u32>, prng: &mut Prng) -> Vec<NewRecord> {
        let count = *prng.pick(&[1, 1, 2, 5, 30]);
        let (count, value_bytes) = match too_large {
            Some(bytes_max) => (1, bytes_max + 1),
            None => (count, *prng.pick(&[0, 20, 300])),
        };
        self.writer.shape = *prng.pick(&[
            RecordShape::Full,
            RecordShape::Bare,
            RecordShape::Tombstone,
            RecordShape::Headers,
        ]);
        let now_ms = self.env.clock().wall_ms();
        let mut record = |_| self.writer.record(now_ms - prng.between(0..3000) as i64, value_bytes);
        (0..count).map(&mut record).collect()
    }

    fn known_again(&self) -> usize {
        if self.is_calm { KNOWN_AGAIN } else { 1 }
    }

    /// What is watched while `attempt` is under way: a record that is younger than all others.
    fn watched(&self, attempt: &Attempt) -> Option<Watched> {
        let Outcome::Stored(stored) = &attempt.outcome else { return None };
        let topic = self.topic();
        let before = topic.log(attempt.partition)?.latest_record();
        let timestamp_ms = stored.records.iter().map(|record| record.timestamp_ms).max()?;
        let is_youngest = before.is_none_or(|before| before.timestamp_ms < timestamp_ms);
        let topic = Text::new(&topic.name);
        is_youngest.then_some(Watched { topic, partition: attempt.partition, timestamp_ms })
    }

    fn expected(
        &self,
        attempt: &Attempt,
        time: i64,
        stamps: bool,
        version: i16,
    ) -> PartitionProduceResponse {
        let log = self.topic().log(attempt.partition);
        let start = log.filter(|_| version >= LOG_START_SINCE).map_or(-1, |log| log.start);
        let answer = PartitionProduceResponse { index: attempt.partition, ..Default::default() };
        match &attempt.outcome {
            Outcome::Stored(stored) => PartitionProduceResponse {
                base_offset: stored.base,
                // Any time but none, where the broker stamps.
                log_append_time_ms: if stamps { time.max(0) } else { -1 },
                log_start_offset: start,
                ..answer
            },
            Outcome::Known(base) => PartitionProduceResponse {
                base_offset: *base,
                log_append_time_ms: time,
                log_start_offset: start,
                ..answer
            },
            Outcome::Refused(refused) => PartitionProduceResponse {
                error_code: refused.code.code(),
                base_offset: -1,
                log_start_offset: if refused.names_start { start } else { -1 },
                ..answer
            },
        }
    }

    fn on_done(&mut self, attempt: Attempt, time: i64) {
        let Attempt { partition, bytes, outcome: Outcome::Stored(mut stored) } = attempt else {
            return;
        };
        stored.append_ms = (time >= 0).then_some(time);
        self.sequences.on_stored(partition, bytes, &stored);
        self.log(partition).append(stored);
    }

    async fn init_producer_id(&mut self, prng: &mut Prng) -> Result<(), Failure> {
        let version = prng.between(0..6) as i16;
        let request = InitProducerIdRequest {
            transactional_id: None,
            transaction_timeout_ms: *prng.pick(&[0, 60_000, i32::MAX]),
            ..InitProducerIdRequest::default()
        };
        let answer = self.caller.call(self.workload, &request, version, 0).await?;
        check_codes([answer.error_code], &[])?;
        let producer_id = answer.producer_id.max(0);
        let wanted = InitProducerIdResponse { producer_id, ..InitProducerIdResponse::default() };
        compare(&request, version, &answer, &wanted)?;
        self.workload.add(self.name, HistoryEvent::Identity { producer_id, epoch: 0 });
        self.sequences = Sequences { producer: Some((producer_id, 0)), ..Sequences::default() };
        Ok(())
    }

    /// Nobody promises that records count at once when only the leader was to have them.
    async fn wait_until_readable(&mut self) -> Result<(), Failure> {
        for _ in 0..LOOKS_MAX {
            if self.is_readable().await? {
                self.is_changing = false;
                return Ok(());
            }
            self.env.clock().sleep(RETRY).await;
        }
        Err(Failure::Wrong("what the leader has is not readable a minute later".to_string()))
    }
}

struct Watched {
    topic: Text,
    partition: i32,
    timestamp_ms: i64,
}

impl Watched {
    /// Nobody is told of a record before it may be read.
    async fn until_readable<E: Env>(
        &self,
        observer: &mut Caller<E>,
        workload: &Workload,
    ) -> Result<(), Failure> {
        for _ in 0..WATCHES {
            let found = self.list(observer, workload, self.timestamp_ms).await?;
            let end = self.list(observer, workload, LATEST).await?;
            if found >= end {
                let evidence =
                    format!("the record at {found} is found, and consumers read up to {end}");
                return Err(Failure::Wrong(evidence));
            }
            if found >= 0 {
                break;
            }
        }
        Ok(())
    }

    async fn list<E: Env>(
        &self,
        observer: &mut Caller<E>,
        workload: &Workload,
        timestamp: i64,
    ) -> Result<i64, Failure> {
        let partition_index = self.partition;
        let asked = ListOffsetsPartition { partition_index, timestamp, ..Default::default() };
        let topic = ListOffsetsTopic { name: self.topic.clone(), partitions: vec![asked] };
        let request =
            ListOffsetsRequest { replica_id: -1, topics: vec![topic], ..Default::default() };
        let answer = observer.call(workload, &request, 7, 0).await?;
        let found = answer.topics.iter().flat_map(|topic| &topic.partitions).next();
        let found = found.ok_or_else(|| Failure::Wrong("an answer without partitions".into()))?;
        check_codes([found.error_code], &[])?;
        Ok(found.offset)
    }
}

/// Whether a broker looks for it before it looks at the codec.
fn is_seen_before(oddity: Option<Oddity>) -> bool {
    let before = [
        Oddity::NoBatch,
        Oddity::Cut,
        Oddity::OldFormat,
        Oddity::NewFormat,
        Oddity::Transactional,
        // It is no longer zstd.
        Oddity::Codec,
    ];
    oddity.is_some_and(|oddity| before.contains(&oddity))
}

impl Sequences {
    /// The number of the next batch, or one that is not right, and then what comes of it. Of records
    /// that were deleted a broker may have forgotten the producer.
    fn next(
        &mut self,
        partition: i32,
        may_be_forgotten: bool,
        known_again: usize,
        prng: &mut Prng,
    ) -> (Option<Producer>, Option<Outcome>) {
        let (id, mut epoch) = self.producer.expect("it has an id");
        if prng.happens(0.05) {
            epoch += 1;
            self.producer = Some((id, epoch));
        }
        let producer =
            |epoch, base_sequence| Some(Producer { id: ProducerId(id), epoch, base_sequence });
        let refused = |code| Some(Outcome::Refused(Refusal { code, names_start: true }));
        let Some(written) = self.written.get(&partition) else {
            let first = if epoch == 0 { *prng.pick(&[0, 0, LATE_SEQUENCE]) } else { 0 };
            if epoch == 0 && self.refused.contains(&partition) {
                return (producer(epoch, LATE_SEQUENCE), None);
            }
            return (
                producer(epoch, first),
                refused(ErrorCode::NotEnoughReplicas).filter(|_| first > 0),
            );
        };
        if written.epoch != epoch {
            let is_wrong = !may_be_forgotten && prng.happens(0.3);
            let refused = refused(ErrorCode::OutOfOrderSequenceNumber).filter(|_| is_wrong);
            return (producer(epoch, if is_wrong { 5 } else { 0 }), refused);
        }
        match prng.between(0..10) {
            _ if may_be_forgotten => {}
            0 => {
                let (_, base) = written.latest[prng.index(written.latest.len().min(known_again))];
                return (None, Some(Outcome::Known(base)));
            }
            1 => {
                let gap = written.next.wrapping_add(3) & i32::MAX;
                return (producer(epoch, gap), refused(ErrorCode::OutOfOrderSequenceNumber));
            }
            2 if epoch > 0 => {
                return (
                    producer(epoch - 1, written.next),
                    refused(ErrorCode::InvalidProducerEpoch),
                );
            }
            _ => {}
        }
        (producer(epoch, written.next), None)
    }

    fn on_stored(&mut self, partition: i32, bytes: Bytes, stored: &Stored) {
        if stored.sent.producer_id().is_none() {
            return;
        }
        let epoch = stored.sent.producer_epoch();
        let written = self.written.entry(partition).or_default();
        if written.epoch != epoch {
            *written = Written { epoch, ..Written::default() };
        }
        let next = i64::from(stored.sent.base_sequence()) + stored.records.len() as i64;
        written.next = (next & i64::from(i32::MAX)) as i32;
        written.latest.push_front((bytes, stored.base));
        written.latest.truncate(KNOWN_AGAIN);
    }
}
