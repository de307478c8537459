//! Serves the calls of a console, in the name of its user.
//!
//! A console calls its own node directly. For another broker it puts the call into an Envelope that begins with
//! `MARK`, and sends that to a listener of that broker (`api/private_table`).
//! **Invariant.** A call is judged and charged as its user. Only a peer with ClusterAction may name a user.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::disk::File;
use ottla_base::env::erased::DynEnv;
use ottla_base::types::Offset;
use ottla_base::types::cold::ColdCollect;
use ottla_client::envelope::{Caller, LENGTH_BYTES};
use ottla_config::values::listener::ListenerRole;
use ottla_metadata::authorizer::Access;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::frame::RequestFrame;
use ottla_protocol::wire::EncodeError;
use ottla_protocol::wire::writer::Chunk;
use ottla_schema::rest;
use ottla_security::acl::Operation;
use ottla_security::budget::{ConsoleMemory, Spender};
use ottla_storage::partition::next_record::NextRecord;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use self::scan::decoding::Decodings;
use self::scan::{Depth, Details, ScanRequest, Scanned};
use super::offloaded::poll_offloaded;
use super::private_table::{self, PrivateCall};
use super::{ClientInfo, EncodedResponse, ListenerInfo, RequestError, Response, Stage, meter};
use crate::Broker;
use crate::coordination::schemas::User;
use crate::metrics::console::Sample;
use crate::tiers::tiering::usage::{BackupStatus, Usage};

pub mod scan;

pub const CLIENT_ID: &str = "ottla-console";
/// No request of Kafka begins so. The digit is the version of `Call` and `Reply`.
pub(super) const MARK: &[u8] = b"\xff\xffconsole1";

/// The core is offered to others after each read.
const READ_BYTES_MAX: u64 = 128 << 10;

/// A console keeps a description in several forms, so a larger one would not fit into its request.
const DESCRIPTION_GROWTH: usize = 6;

/// What a console sends. Nothing else may be sent in the name of another principal.
const APIS: &[ApiKey] = &[
    ApiKey::AlterClientQuotas,
    ApiKey::AlterShareGroupOffsets,
    ApiKey::AlterUserScramCredentials,
    ApiKey::ConsumerGroupDescribe,
    ApiKey::CreateAcls,
    ApiKey::CreatePartitions,
    ApiKey::CreateTopics,
    ApiKey::DeleteAcls,
    ApiKey::DeleteGroups,
    ApiKey::DeleteRecords,
    ApiKey::DeleteTopics,
    ApiKey::DescribeAcls,
    ApiKey::DescribeClientQuotas,
    ApiKey::DescribeCluster,
    ApiKey::DescribeConfigs,
    ApiKey::DescribeGroups,
    ApiKey::DescribeLogDirs,
    ApiKey::DescribeProducers,
    ApiKey::DescribeQuorum,
    ApiKey::DescribeShareGroupOffsets,
    ApiKey::DescribeTransactions,
    ApiKey::DescribeUserScramCredentials,
    ApiKey::Fetch,
    ApiKey::FindCoordinator,
    ApiKey::IncrementalAlterConfigs,
    ApiKey::ListGroups,
    ApiKey::ListOffsets,
    ApiKey::ListPartitionReassignments,
    ApiKey::ListTransactions,
    ApiKey::Metadata,
    ApiKey::OffsetCommit,
    ApiKey::OffsetFetch,
    ApiKey::Produce,
    ApiKey::ShareGroupDescribe,
    ApiKey::StreamsGroupDescribe,
];

#[derive(Debug, Serialize, Deserialize)]
pub enum Call {
    Kafka(Frame),
    /// A position that no node sends. The wire knows the later calls by their positions.
    Unused,
    /// The times of the first records from these topics, partitions and offsets on; `i64::MAX` where none follows.
    Times(Vec<(String, i32, i64)>),
    Samples,
    DetailedScan(ScanRequest),
    Tiers,
    Backup,
    DecodedScan(ScanRequest),
    Schemas(rest::Call),
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Reply {
    /// The user has exceeded a quota, and must wait so long.
    pub pause_ms: i32,
    pub answer: Answer,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Answer {
    Kafka(Frame),
    /// A position that no node sends. The wire knows the later answers by their positions.
    Unused,
    Times(Vec<Option<i64>>),
    Samples(Vec<Sample>),
    DetailedScan(Scanned, Details),
    /// All tiered topics, with the sums of the partitions that this broker leads.
    Tiers(BTreeMap<String, Usage>),
    Backup(BackupStatus),
    DecodedScan(Scanned, Details, Decodings),
    Schemas(rest::Reply),
}

/// A request or a response of Kafka, without its length.
#[derive(Debug)]
pub struct Frame(pub Bytes);

/// Postcard's form of a `Vec<u8>`, copied at once instead of byte by byte.
impl Serialize for Frame {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Frame {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Frame, D::Error> {
        <&[u8]>::deserialize(deserializer).map(|bytes| Frame(Bytes::copy_from_slice(bytes)))
    }
}

impl Call {
    /// The `request_data` of its Envelope.
    pub fn encode(&self) -> Bytes {
        let mut encoded = MARK.to_vec();
        postcard::to_extend(self, &mut encoded).expect("a vector takes all");
        encoded.into()
    }
}

pub async fn serve(broker: &Arc<Broker>, caller: &Caller, call: Call) -> Result<Reply, ErrorCode> {
    let access = |api| broker.access(&caller.principal(), caller.address, api);
    let answer = match call {
        Call::Kafka(Frame(frame)) => {
            let api = RequestFrame::decode(frame.clone())
                .ok()
                .filter(is_allowed)
                .ok_or(ErrorCode::InvalidRequest)?
                .api;
            if api == ApiKey::Produce {
                let user = caller.principal();
                meter::admit_write(
                    broker.client_throttle(),
                    (user.name(), CLIENT_ID),
                    broker.env().clock().now(),
                )?;
            }
            let (response, pause_ms) = respond(broker, caller, api, frame).await?;
            return Ok(Reply { pause_ms, answer: Answer::Kafka(Frame(response)) });
        }
        Call::Unused => return Err(ErrorCode::InvalidRequest),
        Call::DetailedScan(request) => {
            return scan::serve(broker, caller, request, Depth::Detailed).await;
        }
        Call::DecodedScan(request) => {
            return scan::serve(broker, caller, request, Depth::Decoded).await;
        }
        Call::Schemas(call) => {
            let user = User { principal: caller.principal(), host: caller.address };
            Answer::Schemas(Box::pin(broker.schemas().serve_any_registry(&user, &call)).await)
        }
        Call::Times(places) => {
            let (access, mut times) = (access("Console"), Vec::with_capacity(places.len()));
            for (topic, index, offset) in places {
                access.check_topic(Operation::Describe, &topic)?;
                times.push(time_at(broker, (&topic, index), Offset(offset)).await);
            }
            Answer::Times(times)
        }
        Call::Tiers => Answer::Tiers(tiers(broker, &access("Console"))?),
        Call::Backup => {
            // It names the URL of the store.
            access("Console").check_cluster(Operation::DescribeConfigs)?;
            Answer::Backup(Box::pin(broker.tiering().backup_status()).await)
        }
        Call::Samples => {
            access("Console").check_cluster(Operation::Describe)?;
            Answer::Samples(broker.console().samples())
        }
    };
    Ok(Reply { pause_ms: 0, answer })
}

fn is_allowed(frame: &RequestFrame) -> bool {
    APIS.contains(&frame.api) || private_table::is_for_console_users(frame)
}

fn tiers(broker: &Broker, access: &Access) -> Result<BTreeMap<String, Usage>, ErrorCode> {
    access.check_cluster(Operation::Describe)?;
    let image = broker.image();
    let usage = broker.tiering().usage();

    let names = image.topics.values().map(|topic| &*topic.name);
    let shown = names.filter(|name| {
        image.has_remote_storage(name) && access.allows_topic(Operation::Describe, name)
    });
    Ok(shown
        .map(|name| (name.to_owned(), usage.get(name).copied().unwrap_or_default()))
        .cold_collect())
}

fn memory_of(broker: &Broker, caller: &Caller) -> ConsoleMemory {
    let access = broker.access(&caller.principal(), caller.address, "Console");
    ConsoleMemory::of_user(access.allows_cluster(Operation::Describe))
}

/// Serves a request as if it had come on a connection of `caller`. Returns the response and its pause.
/// The error for a response above the caller's bound is MESSAGE_TOO_LARGE.
async fn respond(
    broker: &Arc<Broker>,
    caller: &Caller,
    api: ApiKey,
    frame: Bytes,
) -> Result<(Bytes, i32), ErrorCode> {
    // Every broker has this listener, so Metadata names all of them.
    let name = broker.settings().config.inter_broker_listener().into();
    let listener = ListenerInfo { name, role: ListenerRole::Client };
    let memory = memory_of(broker, caller);
    let bytes_max = match api {
        ApiKey::Fetch => memory.answer,
        _ => memory.answer.min(memory.request / DESCRIPTION_GROWTH),
    };
    let mut client = ClientInfo::new((caller.address, 0).into(), listener, caller.principal());
    client.response_bytes_max = Some(bytes_max);

    let mut stage = super::handle(broker.clone(), Arc::new(client), frame);
    poll_fn(|cx| stage.poll_answered(cx)).await;
    let response = match stage {
        Stage::Answered(Response::Send(response)) if response.encoded.len <= bytes_max as u64 => {
            response
        }
        Stage::Answered(
            Response::Send(_)
            | Response::Close(RequestError::InvalidResponse {
                error: EncodeError::TooLong { .. },
                ..
            }),
        ) => return Err(ErrorCode::MessageTooLarge),
        _ => return Err(ErrorCode::InvalidRequest),
    };

    let pause_ms = response.throttle_time_ms;
    let frame = read_whole(broker.env(), response).await.ok_or(ErrorCode::KafkaStorageError)?;
    Ok((frame.slice(LENGTH_BYTES..), pause_ms))
}

async fn read_whole(env: &DynEnv, response: EncodedResponse) -> Option<Bytes> {
    let mut frame = BytesMut::with_capacity(response.encoded.len as usize);
    let mut slices = response.file_slices.into_iter();
    for chunk in response.encoded.chunks {
        let Chunk::Bytes(bytes) = chunk else {
            let slice = slices.next().expect("each placeholder has its file slice");
            let (mut at, end) = (slice.at, slice.at + slice.len);
            while at < end {
                env.yield_core();
                let len = (end - at).min(READ_BYTES_MAX) as u32;
                at += match slice.file.try_read_at(at, len, &mut frame).ok()? {
                    Some(read) if read > 0 => u64::from(read),
                    _ => {
                        let read = slice.file.read_at(at, len).await.ok();
                        let read = read.filter(|read| !read.is_empty())?;
                        frame.extend_from_slice(&read);
                        read.len() as u64
                    }
                };
            }
            continue;
        };
        frame.extend_from_slice(&bytes);
    }
    Some(frame.freeze())
}

async fn time_at(broker: &Broker, (topic, index): (&str, i32), from: Offset) -> Option<i64> {
    let partition = broker.partition(broker.image().topic(topic)?, index).ok()?;
    match partition.next_record(from).await? {
        NextRecord::At { timestamp_ms, .. } => timestamp_ms,
        NextRecord::NoneBelow(_) => Some(i64::MAX),
        NextRecord::NotBefore(_) => None,
    }
}

/// Serves the console of another broker, on the user's share of the console's threads.
pub(super) fn handle(call: PrivateCall) -> Stage {
    let caller = match Caller::of_envelope(&call.envelope, Some(CLIENT_ID.into())) {
        Ok(caller) => caller,
        Err(code) => return Stage::Answered(call.respond(Err(code))),
    };
    let spender = Spender::of(&caller.principal(), caller.address);
    let broker = call.ctx.broker.clone();

    let serving = Box::pin(async move {
        call.respond(serve_encoded(&call.ctx.broker, &caller, &call.body).await)
    });
    Stage::Submitted(Box::pin(async move {
        poll_offloaded(broker.env(), || broker.console().threads.take(&spender), serving).await
    }))
}

async fn serve_encoded(
    broker: &Arc<Broker>,
    caller: &Caller,
    call: &[u8],
) -> Result<Bytes, ErrorCode> {
    let call = postcard::from_bytes(call).map_err(|_| ErrorCode::InvalidRequest)?;
    let reply = serve(broker, caller, call).await?;
    Ok(postcard::to_vec(&reply).expect("a vector takes all").into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_has_the_encoding_that_earlier_releases_read_and_write() {
        let bytes = Vec::from_iter(0..=u8::MAX);
        let earlier = postcard::to_vec(&bytes).unwrap();

        assert_eq!(postcard::from_bytes::<Frame>(&earlier).unwrap().0, bytes);
        assert_eq!(postcard::to_vec(&Frame(bytes.into())).unwrap(), earlier);
    }
}
