//! Produce (key 0), versions 3 to 13 (advertised from 0): appends batches to partitions that this broker
//! leads.
//!
//! Each partition succeeds or fails by itself. With acks=0 there is no response, so an error closes the
//! connection.
//!
//!    3  magic-2 batches only; older formats are refused by the version range
//!    7  zstd
//!    8  errors list the invalid records
//!   10  the response names the leader if this broker is not it (KIP-951)
//!   11  a producer must abort if it did not add the partition to its transaction
//!   12  the broker adds the partitions to the transaction (KIP-890)
//!   13  topics named by id
//!
//! Before the first records of a transaction are appended to a partition, the coordinator is asked whether the
//! partition belongs to the transaction, or to take it into it.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context as TaskContext, Poll};
use std::time::Duration;

use bytes::Bytes;
use ottla_base::env::clock::Clock;
use ottla_base::env::{Env, probe};
use ottla_base::types::{Instant, ProducerId, ProducerIdAndEpoch, TopicId};
use ottla_config::values::schemas::SchemaRules;
use ottla_coordinator::transaction::TopicPartitions;
use ottla_coordinator::transaction::partitions::AddPartitions;
use ottla_coordinator::transaction::state::EPOCHS_RAISED_SINCE;
use ottla_metadata::authorizer::Access;
use ottla_metadata::image::MetadataImage;
use ottla_metadata::topic::Topic;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::produce_request::{
    PartitionProduceData, ProduceRequest, TopicProduceData,
};
use ottla_protocol::messages::produce_response::{
    LeaderIdAndEpoch, NodeEndpoint, PartitionProduceResponse, ProduceResponse, TopicProduceResponse,
};
use ottla_protocol::records::batch::Batch;
use ottla_protocol::wire::{Records, Text};
use ottla_security::acl::Operation;
use ottla_storage::partition::Partition;
use ottla_storage::partition::produce::{Acks, AppendOutcome, AppendTerms, Appended, ProduceError};
use ottla_storage::partition::validation::Validation;
use ottla_storage::partition::verification::Verification;
use ottla_storage::partition::waiters::WaiterId;

use self::decompression::InlineStep;
use self::refusals::Sequences;
use super::authorization::TopicRef;
use super::error::{self, ProduceFailure, versions};
use super::{ReceivedRequest, RequestContext, RequestError, Response, ResponseEncoder, Stage};
use crate::coordination::transactions::Join;
use crate::peers::meters::{Meters, TopicTraffic, Traffic};

mod client_record;
mod decompression;
mod refusal_line;
pub(super) mod refusals;
mod schemas;

/// Only this client may write to Kafka's internal topics.
const ADMIN_CLIENT_ID: &str = "__admin_client";
const ZSTD_SINCE: i16 = 7;
const CURRENT_LEADER_SINCE: i16 = 10;
const JOINS_SINCE: i16 = 12;
const IDS_SINCE: i16 = 13;

pub(super) fn handle(request: ReceivedRequest) -> Stage {
    let (ctx, request, encoder) = match request.decode::<ProduceRequest>() {
        Ok(decoded) => decoded,
        Err(error) => return Stage::Answered(Response::Close(error)),
    };
    let timeout = Duration::from_millis(request.timeout_ms.max(0) as u64);
    let has_response = request.acks != 0;
    let mut pending = submit(&ctx, request);
    // The client id shares memory with the frame, which must be freed for the next requests. Only
    // the line about a refusal needs a copy.
    let is_appended = |each: &PendingPartition| matches!(each.outcome, Outcome::Waiting(..));
    let may_refuse = !pending.partitions().all(is_appended);
    let client_id = ctx.client_id.as_ref().filter(|_| may_refuse).map(Text::detach);
    let ctx = RequestContext { client_id, ..ctx };
    let next = move |ctx: RequestContext, mut pending: PendingProduce| {
        pending.excuse_gaps(&ctx);
        pending.count(ctx.broker.meters());
        pending.log_refusals(&ctx);
        client_record::update(&ctx, &pending);
        match has_response {
            true => {
                // The timeout begins now, although the future runs only after all earlier responses.
                let deadline = ctx.broker.env().clock().now().after(timeout);
                Stage::Submitted(Box::pin(respond(ctx, encoder, pending, deadline)))
            }
            false => Stage::Answered(without_response(&pending)),
        }
    };
    if !pending.is_deferred() {
        return next(ctx, pending);
    }
    Stage::Submitting(Box::pin(async move {
        pending.verify(&ctx).await;
        pending.validate_offloaded(&ctx).await;
        next(ctx, pending)
    }))
}

/// With acks=0 there is no response. After an error the connection is closed, so that the client notices.
fn without_response(pending: &PendingProduce) -> Response {
    match pending.partitions().find_map(|partition| partition.outcome.failure()) {
        Some(failure) => Response::Close(RequestError::ProduceWithoutAcks(failure.code)),
        None => Response::NoOp,
    }
}

/// Responds when every partition is acknowledged or has failed, or at the deadline.
async fn respond(
    ctx: RequestContext,
    encoder: ResponseEncoder,
    mut pending: PendingProduce,
    deadline: Instant,
) -> Response {
    let timeout = deadline.since(ctx.broker.env().clock().now());
    let acknowledged = poll_fn(|cx| pending.poll(cx));
    if ctx.broker.env().clock().timeout(timeout, acknowledged).await.is_err() {
        pending.time_out();
    }
    encoder.encode(&pending.into_response(&ctx), Vec::new())
}

/// A request whose records are appended and not all acknowledged yet.
struct PendingProduce {
    acks: Acks,
    transactional_id: Option<Text>,
    topics: Vec<PendingTopic>,
    /// Our registration as a waiter of the first partition that is not acknowledged yet.
    ticket: WaiterId,
}

struct PendingTopic {
    /// `None` if it is unknown, or forbidden.
    id: Option<TopicId>,
    response: TopicProduceResponse,
    partitions: Vec<PendingPartition>,
}

struct PendingPartition {
    index: i32,
    /// Of its records.
    bytes: u32,
    sequences: Option<Sequences>,
    outcome: Outcome,
}

enum Outcome {
    /// Not appended yet: the coordinator of the transaction must confirm the partition first.
    Unverified(Arc<Partition>, Unverified),
    /// Not appended yet, because its records take long to validate.
    Deferred(Arc<Partition>, Deferred),
    Waiting(Arc<Partition>, Appended),
    Acknowledged(Arc<Partition>, Appended),
    /// The second field is set if the records were appended before the error.
    Failed(Box<ProduceFailure>, Option<Appended>),
}

/// The first records of a transaction in a partition.
struct Unverified {
    producer: ProducerIdAndEpoch,
    records: Bytes,
    verification: Verification,
}

struct Deferred {
    validation: Validation,
    verification: Option<Verification>,
    schemas: Option<SchemaRules>,
}

impl Outcome {
    fn failure(&self) -> Option<&ProduceFailure> {
        match self {
            Outcome::Failed(failure, _) => Some(failure),
            _ => None,
        }
    }

    fn validation(&self) -> Option<Validation> {
        match self {
            Outcome::Deferred(_, deferred) => Some(deferred.validation.clone()),
            _ => None,
        }
    }
}

impl PendingPartition {
    fn count(&self, traffic: &TopicTraffic) {
        if let Outcome::Waiting(_, appended) = &self.outcome {
            traffic.add(Traffic::MessagesIn, (appended.end.0 - appended.base.0) as u64);
            return traffic.add(Traffic::BytesIn, self.bytes.into());
        }
        match self.outcome.failure().map(|failure| failure.code) {
            Some(ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge) => {
                traffic.add(Traffic::BytesRejected, self.bytes.into());
            }
            code => {
                traffic.add(Traffic::FailedProduces, code.is_some_and(error::is_failure).into())
            }
        }
    }
}

/// Appends to all partitions before it waits for any, so that they share one flush.
fn submit(ctx: &RequestContext, request: ProduceRequest) -> PendingProduce {
    let image = ctx.broker.image();
    let acks = match request.acks {
        -1 => Some(Acks::All),
        0 => Some(Acks::None),
        1 => Some(Acks::Leader),
        _ => None,
    };
    // A copy, because the text of the request would keep its whole frame in memory.
    let transactional_id = request.transactional_id.as_ref().map(Text::detach);
    let access = ctx.access(ApiKey::Produce);
    let allowed = check_transaction(&access, &request);
    let submitting =
        Submission { ctx, step: InlineStep::new(ctx), image: &image, acks, access, allowed };
    let mut topics: Vec<PendingTopic> = Vec::with_capacity(request.topic_data.len());
    let mut places = BTreeMap::new();
    for topic in request.topic_data {
        let submitted = submitting.topic(topic);
        let key = (submitted.response.name.clone(), submitted.response.topic_id);
        // A topic that is named twice gets one entry in the response.
        match places.get(&key) {
            Some(&place) => {
                let known: &mut PendingTopic = &mut topics[place];
                known.partitions.extend(submitted.partitions);
            }
            None => {
                places.insert(key, topics.len());
                topics.push(submitted);
            }
        }
    }
    let (acks, ticket) = (acks.unwrap_or(Acks::Leader), WaiterId::default());
    PendingProduce { acks, transactional_id, topics, ticket }
}

/// One transactional batch is enough for the whole request to need a transactional id that it may use.
fn check_transaction(access: &Access, request: &ProduceRequest) -> Result<(), ErrorCode> {
    let is_transactional = |it: &PartitionProduceData| matches!(&it.records, Some(Records::Bytes(bytes)) if error::transactional_header(bytes).is_some());
    if !request.topic_data.iter().flat_map(|topic| &topic.partition_data).any(is_transactional) {
        return Ok(());
    }
    let id = request.transactional_id.as_ref();
    access.check_transaction(
        Operation::Write,
        id.ok_or(ErrorCode::TransactionalIdAuthorizationFailed)?,
    )
}

struct Submission<'a> {
    ctx: &'a RequestContext,
    step: InlineStep<'a>,
    image: &'a MetadataImage,
    acks: Option<Acks>,
    access: Access,
    /// An error refuses all partitions.
    allowed: Result<(), ErrorCode>,
}

impl Submission<'_> {
    fn topic(&self, data: TopicProduceData) -> PendingTopic {
        let by_id = self.ctx.version >= IDS_SINCE;
        let named = TopicRef::new(by_id, data.topic_id, &data.name);
        let found =
            self.allowed.and_then(|()| named.find(self.image, &self.access, Operation::Write));
        // If a partition is named twice, only its last entry is appended.
        let mut places = BTreeMap::new();
        let mut requested: Vec<PartitionProduceData> =
            Vec::with_capacity(data.partition_data.len());
        for partition in data.partition_data {
            match places.insert(partition.index, requested.len()) {
                Some(place) => {
                    places.insert(partition.index, place);
                    requested[place] = partition;
                }
                None => requested.push(partition),
            }
        }
        let partitions = requested
            .into_iter()
            .map(|partition| {
                let records: &[u8] = match &partition.records {
                    Some(Records::Bytes(bytes)) => bytes,
                    Some(Records::Placeholder(_)) | None => &[],
                };
                let bytes = records.len() as u32;
                let sequences = Sequences::of(records);
                let outcome = found
                    .map_err(ProduceFailure::from)
                    .and_then(|topic| self.partition(topic, partition.index, partition.records));
                let outcome =
                    outcome.unwrap_or_else(|failure| Outcome::Failed(Box::new(failure), None));
                PendingPartition { index: partition.index, bytes, sequences, outcome }
            })
            .collect();
        let response = TopicProduceResponse {
            // A copy, because the text of the request would keep its whole frame in memory.
            name: Text::new(&data.name),
            topic_id: data.topic_id,
            ..TopicProduceResponse::default()
        };
        PendingTopic { id: found.ok().map(|topic| topic.id), response, partitions }
    }

    fn partition(
        &self,
        topic: &Topic,
        index: i32,
        records: Option<Records>,
    ) -> Result<Outcome, ProduceFailure> {
        let ctx = self.ctx;
        if Topic::is_internal(&topic.name) && ctx.client_id.as_deref() != Some(ADMIN_CLIENT_ID) {
            return Err(ErrorCode::InvalidTopicException.into());
        }
        if self.image.registry_owner(&topic.name).is_some() {
            let message = Some(Text::from("only the schema registry writes to this topic"));
            return Err(ProduceFailure { message, ..ErrorCode::InvalidTopicException.into() });
        }
        let partition = ctx.partition(topic, index)?;
        if ctx.broker.storage().is_in_doubt(topic, index) {
            return Err(ErrorCode::NotLeaderOrFollower.into());
        }
        let acks = self.acks.ok_or(ErrorCode::InvalidRequiredAcks)?;
        let records = match records {
            Some(Records::Bytes(bytes)) => bytes,
            Some(Records::Placeholder(_)) | None => Bytes::new(),
        };
        let Some(header) = error::transactional_header(&records) else {
            return Ok(append(partition, &records, acks, &self.step, None));
        };
        let id = header.producer_id().unwrap_or(ProducerId(-1));
        let producer = ProducerIdAndEpoch { id, epoch: header.producer_epoch() };
        // Since this version each transaction has its own producer epoch, and the sequences of an epoch
        // start at 0.
        let joins = ctx.version >= JOINS_SINCE;
        let sequence = if joins { 0 } else { header.base_sequence() };
        match partition.begin_verification(producer, sequence) {
            Some(verification)
                if joins
                    || ctx.broker.settings().config.transaction_partition_verification_enable =>
            {
                Ok(Outcome::Unverified(partition, Unverified { producer, records, verification }))
            }
            verification => Ok(append(partition, &records, acks, &self.step, verification)),
        }
    }
}

fn terms(ctx: &RequestContext, acks: Acks, verification: Option<&Verification>) -> AppendTerms {
    let guard = verification.map(|verification| verification.guard);
    AppendTerms {
        restarts_sequences: ctx.version >= JOINS_SINCE,
        ..AppendTerms::client(acks, guard)
    }
}

fn append(
    partition: Arc<Partition>,
    records: &Bytes,
    acks: Acks,
    step: &InlineStep<'_>,
    verification: Option<Verification>,
) -> Outcome {
    let terms = terms(step.ctx, acks, verification.as_ref());
    let zstd_allowed = step.ctx.version >= ZSTD_SINCE;
    let schemas = schemas::rules_of(step.ctx, &partition);
    let is_acceptable = |batch: &Batch| {
        schemas
            .is_none_or(|rules| schemas::passes_at_once(step.ctx, &partition.topic, batch, &rules))
    };
    let outcome = match step.has_time_for(records) {
        true => partition.append_if(records, terms, zstd_allowed, is_acceptable),
        false => partition.defer_append(records, terms, zstd_allowed),
    };
    match outcome {
        Ok(AppendOutcome::Appended(appended)) => Outcome::Waiting(partition, appended),
        Ok(AppendOutcome::Deferred(validation)) => {
            Outcome::Deferred(partition, Deferred { validation, verification, schemas })
        }
        Err(error) => Outcome::Failed(Box::new(failure(&partition, error)), None),
    }
}

fn failure(partition: &Partition, error: ProduceError) -> ProduceFailure {
    let tells_start = error::includes_log_start(&error);
    let log_start = tells_start.then(|| partition.starts().0).flatten();
    ProduceFailure { log_start, ..ProduceFailure::from(error) }
}

impl PendingProduce {
    fn partitions(&self) -> impl Iterator<Item = &PendingPartition> {
        self.topics.iter().flat_map(|topic| &topic.partitions)
    }

    /// To be called when all records are appended or refused.
    fn count(&self, meters: &Meters) {
        for topic in &self.topics {
            meters.count(topic.id, |traffic| {
                traffic.add(Traffic::Produces, topic.partitions.len() as u64);
                topic.partitions.iter().for_each(|partition| partition.count(traffic));
            });
        }
    }

    /// To be called when all records are appended or refused. The audit log has forbidden topics.
    fn log_refusals(&self, ctx: &RequestContext) {
        for topic in &self.topics {
            for partition in &topic.partitions {
                if let Some((id, failure)) = topic.id.zip(partition.outcome.failure()) {
                    refusal_line::write(ctx, (id, partition.index), partition.bytes, failure);
                }
            }
        }
    }

    /// To be called when all records are appended or refused, and before the next request of the connection.
    fn excuse_gaps(&mut self, ctx: &RequestContext) {
        let mut refusals =
            ctx.client.refused_batches.lock().expect("nothing panics while it holds them");
        for topic in &mut self.topics {
            for partition in &mut topic.partitions {
                let Some((id, batch)) = topic.id.zip(partition.sequences) else { continue };
                let code =
                    partition.outcome.failure().map_or(ErrorCode::None, |failure| failure.code);
                let code = refusals.on_batch((id, partition.index), batch, code);
                if let Outcome::Failed(failure, _) = &mut partition.outcome {
                    failure.code = code;
                }
            }
        }
    }

    /// Whether some records are not appended yet.
    fn is_deferred(&self) -> bool {
        let is_deferred =
            |outcome: &Outcome| matches!(outcome, Outcome::Deferred(..) | Outcome::Unverified(..));
        self.partitions().any(|partition| is_deferred(&partition.outcome))
    }

    /// Asks the coordinators whether the partitions belong to the transactions, then appends the records of
    /// those that do.
    async fn verify(&mut self, ctx: &RequestContext) {
        let mut requested: BTreeMap<ProducerIdAndEpoch, TopicPartitions> = BTreeMap::new();
        for each in self.partitions() {
            if let Outcome::Unverified(partition, Unverified { producer, .. }) = &each.outcome {
                let topics = requested.entry(*producer).or_default();
                topics.entry(Text::new(&partition.topic)).or_default().insert(each.index);
            }
        }
        let Some(id) = self.transactional_id.clone().filter(|_| !requested.is_empty()) else {
            return;
        };
        let version = if ctx.version >= JOINS_SINCE { EPOCHS_RAISED_SINCE } else { 0 };
        let mut answers = BTreeMap::new();
        for (producer, partitions) in requested {
            let requested = AddPartitions { id: id.clone(), producer, partitions, version };
            let answer =
                ctx.broker.coordinators().join_transaction(requested, Join::by(version)).await;
            answers.insert(producer, answer);
        }
        let step = InlineStep::new(ctx);
        let acks = self.acks;
        for each in self.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
            let Outcome::Unverified(partition, Unverified { producer, .. }) = &each.outcome else {
                continue;
            };
            let is_missing = |missing: &TopicPartitions| {
                missing.get(&*partition.topic).is_some_and(|it| it.contains(&each.index))
            };
            let code = match &answers[producer] {
                Ok(missing) if !is_missing(missing) => ErrorCode::None,
                Ok(_) => ErrorCode::TransactionAbortable,
                Err(code) => error::of_verification(*code, ErrorCode::NotEnoughReplicas),
            };
            let code = versions::for_version(ApiKey::Produce, ctx.version, code);
            let mut failure = ProduceFailure::from(code);
            if code == ErrorCode::InvalidTxnState {
                failure.message =
                    Some(Text::from("the partition was not added to the transaction"));
            }
            let refused = Outcome::Failed(Box::new(failure), None);
            let before = std::mem::replace(&mut each.outcome, refused);
            if let (ErrorCode::None, Outcome::Unverified(partition, first)) = (code, before) {
                let Unverified { records, verification, .. } = first;
                each.outcome = append(partition, &records, acks, &step, Some(verification));
            }
        }
    }

    /// Validates the deferred records on another thread, then appends them.
    async fn validate_offloaded(&mut self, ctx: &RequestContext) {
        let acks = self.acks;
        let partitions = self.topics.iter_mut().flat_map(|topic| &mut topic.partitions);
        let long: Vec<&mut PendingPartition> =
            partitions.filter(|each| matches!(each.outcome, Outcome::Deferred(..))).collect();
        let checks: Vec<Validation> =
            long.iter().filter_map(|each| each.outcome.validation()).collect();
        for (answering, checked) in
            long.into_iter().zip(decompression::validate(ctx, checks.into()).await)
        {
            let Outcome::Deferred(partition, deferred) = &answering.outcome else {
                unreachable!("only these were taken")
            };
            if let (Ok(batch), Some(rules)) = (&checked, deferred.schemas)
                && let Err(refusal) = Box::pin(schemas::check(ctx, partition, batch, rules)).await
            {
                answering.outcome = Outcome::Failed(Box::new(refusal), None);
                continue;
            }

            let appended = checked.map_err(ProduceError::from).and_then(|batch| {
                let terms = terms(ctx, acks, deferred.verification.as_ref());
                partition.append_validated(&batch, &deferred.validation, terms)
            });
            answering.outcome = match appended {
                Ok(appended) => Outcome::Waiting(partition.clone(), appended),
                Err(error) => Outcome::Failed(Box::new(failure(partition, error)), None),
            };
        }
    }

    /// Ready when every partition has its outcome.
    fn poll(&mut self, cx: &mut TaskContext<'_>) -> Poll<()> {
        for submitted in self.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
            if let Outcome::Waiting(partition, appended) = &submitted.outcome {
                // Waiting for one partition is enough. The others are polled when this one is acknowledged.
                let outcome = match partition.poll_acked(appended, self.acks, &mut self.ticket, cx)
                {
                    Poll::Pending => return Poll::Pending,
                    Poll::Ready(Ok(())) => Outcome::Acknowledged(partition.clone(), *appended),
                    Poll::Ready(Err(error)) => {
                        Outcome::Failed(Box::new(ProduceFailure::from(error)), Some(*appended))
                    }
                };
                submitted.outcome = outcome;
                self.ticket = WaiterId::default();
            }
        }
        Poll::Ready(())
    }

    /// The time is up. The records stay in the log, and may be acknowledged later.
    fn time_out(&mut self) {
        for submitted in self.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
            if let Outcome::Waiting(partition, appended) = &submitted.outcome {
                partition.stop_waiting(std::mem::take(&mut self.ticket));
                let failure = Box::new(ErrorCode::RequestTimedOut.into());
                submitted.outcome = Outcome::Failed(failure, Some(*appended));
            }
        }
    }

    fn into_response(self, ctx: &RequestContext) -> ProduceResponse {
        let image = ctx.broker.image();
        let (mut leaders, acks) = (BTreeSet::new(), self.acks);
        let mut responses = Vec::with_capacity(self.topics.len());
        for PendingTopic { mut response, partitions, .. } in self.topics {
            let topic = match ctx.version >= IDS_SINCE {
                true => image.topic_by_id(response.topic_id),
                false => image.topic(&response.name),
            };
            for PendingPartition { index, outcome, .. } in partitions {
                let mut answered = partition_response(ctx, index, outcome, acks);
                let registration = topic.and_then(|topic| topic.partition(index));
                if let Some(partition) = registration
                    && ctx.version >= CURRENT_LEADER_SINCE
                    && error::includes_current_leader(answered.error_code)
                {
                    answered.current_leader = LeaderIdAndEpoch {
                        leader_id: partition.leader.map_or(-1, |leader| leader.0),
                        leader_epoch: partition.leader_epoch.0,
                    };
                    leaders.extend(partition.leader);
                }
                response.partition_responses.push(answered);
            }
            responses.push(response);
        }
        let endpoints =
            ctx.alive_brokers(&image).filter(|(broker, _)| leaders.contains(&broker.id));
        let node_endpoints = endpoints.map(|(broker, endpoint)| NodeEndpoint {
            node_id: broker.id.0,
            host: Text::new(&endpoint.host),
            port: i32::from(endpoint.port),
            rack: broker.rack.as_deref().map(Text::new),
        });
        let node_endpoints = node_endpoints.collect();
        ProduceResponse { responses, node_endpoints, ..ProduceResponse::default() }
    }
}

fn partition_response(
    ctx: &RequestContext,
    index: i32,
    outcome: Outcome,
    acks: Acks,
) -> PartitionProduceResponse {
    match outcome {
        Outcome::Acknowledged(partition, appended) => {
            ctx.broker.env().probe(|| probe::Event::Acknowledged {
                topic: partition.topic_id,
                partition: index,
                base: appended.base,
                end: appended.end,
                acks: if acks == Acks::Leader && appended.may_answer_early { 1 } else { -1 },
            });
            PartitionProduceResponse {
                index,
                base_offset: appended.base.0,
                log_append_time_ms: appended.log_append_time_ms,
                log_start_offset: appended.log_start.0,
                ..PartitionProduceResponse::default()
            }
        }
        Outcome::Unverified(..) | Outcome::Deferred(..) | Outcome::Waiting(..) => {
            unreachable!("given up or counted before")
        }
        Outcome::Failed(failure, appended) => PartitionProduceResponse {
            index,
            error_code: versions::for_version(ApiKey::Produce, ctx.version, failure.code).code(),
            base_offset: appended.map_or(-1, |appended| appended.base.0),
            log_append_time_ms: appended.map_or(-1, |appended| appended.log_append_time_ms),
            log_start_offset: match (appended, failure.log_start) {
                (Some(Appended { log_start, .. }), _) | (None, Some(log_start)) => log_start.0,
                (None, None) => -1,
            },
            record_errors: failure.records,
            error_message: failure.message,
            ..PartitionProduceResponse::default()
        },
    }
}
