//! The frames that faults make: error responses, a part of a write, and a smaller fetch. Pure.

use bytes::Bytes;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::frame::{RequestFrame, decode_response, encode_request, encode_response};
use ottla_protocol::messages::end_txn_response::EndTxnResponse;
use ottla_protocol::messages::fetch_request::FetchRequest;
use ottla_protocol::messages::offset_commit_request::OffsetCommitRequest;
use ottla_protocol::messages::offset_commit_response::{
    OffsetCommitResponse, OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use ottla_protocol::messages::produce_request::{ProduceRequest, TopicProduceData};
use ottla_protocol::messages::produce_response::{
    PartitionProduceResponse, ProduceResponse, TopicProduceResponse,
};
use ottla_protocol::messages::txn_offset_commit_request::TxnOffsetCommitRequest;
use ottla_protocol::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponse, TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use ottla_protocol::wire::Message;
use ottla_protocol::wire::writer::{Encoded, Writer};

use super::fault::{Action, Fault, Moment, Until};

const LENGTH_BYTES: usize = 4;
const ACKS_ALL: i16 = -1;
/// Libraries treat the better known errors specially. Java's producer splits and retries a batch
/// that is too large. After an error of authorization librdkafka fails the next call to `produce`,
/// which ends a program that would have ignored the failed delivery.
const DENIED: ErrorCode = ErrorCode::InvalidTimestamp;

pub(super) struct ErrorResponse {
    pub code: ErrorCode,
    pub frame: Bytes,
}

/// What a broker answers to all of `request` under `fault`. `None` where Kafka has no such error: then the
/// connection must end.
pub(super) fn error_response(request: &Bytes, fault: &Fault) -> Option<ErrorResponse> {
    let frame = RequestFrame::decode(request.clone()).ok()?;
    let is_loading = fault.action == Action::Refuse;
    let mut code = match frame.api {
        ApiKey::TxnOffsetCommit if frame.version < 2 => ErrorCode::CoordinatorNotAvailable,
        _ if is_loading => ErrorCode::CoordinatorLoadInProgress,
        _ => ErrorCode::CoordinatorNotAvailable,
    };

    let frame = match frame.api {
        ApiKey::Produce => {
            let body: ProduceRequest = frame.clone().body().ok()?;
            code = produce_error(body.acks, fault)?;
            encode(&frame, &refuse_produce(body, code))
        }
        ApiKey::OffsetCommit => encode(&frame, &refuse_commit(frame.clone().body().ok()?, code)),
        ApiKey::TxnOffsetCommit => {
            encode(&frame, &refuse_transactional_commit(frame.clone().body().ok()?, code))
        }
        ApiKey::EndTxn => {
            encode(&frame, &EndTxnResponse { error_code: code.code(), ..EndTxnResponse::default() })
        }
        _ => None,
    };
    Some(ErrorResponse { code, frame: frame? })
}

/// Only `acks=all` waits for replicas.
fn produce_error(acks: i16, fault: &Fault) -> Option<ErrorCode> {
    let is_lasting = fault.until != Until::Now;
    match (fault.action, acks) {
        (Action::Deny, ACKS_ALL | 1) => Some(DENIED),
        (Action::Refuse, ACKS_ALL) => Some(ErrorCode::NotEnoughReplicas),
        (Action::Refuse, 1) => Some(ErrorCode::NotLeaderOrFollower),
        (Action::TimeOut, ACKS_ALL) if is_lasting && fault.when.moment == Moment::Response => {
            Some(ErrorCode::NotEnoughReplicasAfterAppend)
        }
        (Action::TimeOut, ACKS_ALL) => Some(ErrorCode::RequestTimedOut),
        _ => None,
    }
}

/// A Produce request of which only some topics are denied.
pub(super) struct Split {
    /// The request for the broker, with the other topics.
    pub allowed: Bytes,
    pub denials: Vec<TopicProduceResponse>,
}

/// `None` if no topic is allowed, or if the request gets no response.
pub(super) fn split_produce(
    request: &Bytes,
    is_denied: &dyn Fn(&TopicProduceData) -> bool,
) -> Option<Split> {
    let frame = RequestFrame::decode(request.clone()).ok()?;
    let mut body: ProduceRequest = frame.clone().body().ok()?;
    let topic_data = body.topic_data.extract_if(.., |topic| is_denied(topic)).collect();
    if body.topic_data.is_empty() || body.acks == 0 {
        return None;
    }

    let denied = ProduceRequest { topic_data, ..ProduceRequest::default() };
    let RequestFrame { version, correlation_id, client_id, .. } = frame;
    let allowed =
        encode_request(&mut Writer::new(), version, correlation_id, client_id, &body).ok()?;
    Some(Split {
        allowed: without_length(allowed),
        denials: refuse_produce(denied, DENIED).responses,
    })
}

impl Split {
    /// The response to the whole request, made of the broker's response to the allowed part.
    pub fn join(self, response: &Bytes) -> Option<Bytes> {
        let request = RequestFrame::decode(self.allowed).ok()?;
        let (_, mut body) =
            decode_response::<ProduceRequest>(response.clone(), request.version).ok()?;

        body.responses.extend(self.denials);
        encode(&request, &body)
    }
}

fn refuse_produce(request: ProduceRequest, code: ErrorCode) -> ProduceResponse {
    let mut response = ProduceResponse::default();
    for topic in request.topic_data {
        let partitions = topic.partition_data.iter().map(|partition| PartitionProduceResponse {
            index: partition.index,
            error_code: code.code(),
            base_offset: -1,
            ..PartitionProduceResponse::default()
        });
        response.responses.push(TopicProduceResponse {
            partition_responses: partitions.collect(),
            name: topic.name,
            topic_id: topic.topic_id,
        });
    }
    response
}

fn refuse_commit(request: OffsetCommitRequest, code: ErrorCode) -> OffsetCommitResponse {
    let mut response = OffsetCommitResponse::default();
    for topic in request.topics {
        let partitions = topic.partitions.iter().map(|partition| OffsetCommitResponsePartition {
            partition_index: partition.partition_index,
            error_code: code.code(),
        });
        response.topics.push(OffsetCommitResponseTopic {
            partitions: partitions.collect(),
            name: topic.name,
            topic_id: topic.topic_id,
        });
    }
    response
}

fn refuse_transactional_commit(
    request: TxnOffsetCommitRequest,
    code: ErrorCode,
) -> TxnOffsetCommitResponse {
    let mut response = TxnOffsetCommitResponse::default();
    for topic in request.topics {
        let partitions =
            topic.partitions.iter().map(|partition| TxnOffsetCommitResponsePartition {
                partition_index: partition.partition_index,
                error_code: code.code(),
            });
        response.topics.push(TxnOffsetCommitResponseTopic {
            partitions: partitions.collect(),
            name: topic.name,
            topic_id: topic.topic_id,
        });
    }
    response
}

pub(super) fn encode(request: &RequestFrame, body: &impl Message) -> Option<Bytes> {
    let RequestFrame { api, version, correlation_id, .. } = *request;
    let encoded = encode_response(&mut Writer::new(), api, version, correlation_id, body);
    encoded.ok().map(without_length)
}

/// The same fetch with room for one byte. A broker then returns the first batch alone.
pub(super) fn fetch_one_batch(request: &Bytes) -> Option<Bytes> {
    let frame =
        RequestFrame::decode(request.clone()).ok().filter(|frame| frame.api == ApiKey::Fetch)?;
    let mut body: FetchRequest = frame.clone().body().ok()?;
    body.max_bytes = 1;
    body.min_bytes = body.min_bytes.min(1);

    let RequestFrame { version, correlation_id, client_id, .. } = frame;
    let encoded = encode_request(&mut Writer::new(), version, correlation_id, client_id, &body);
    encoded.ok().map(without_length)
}

fn without_length(encoded: Encoded) -> Bytes {
    encoded.to_bytes().slice(LENGTH_BYTES..)
}
