//! Serves Kafka requests: decodes each one, and turns it into calls on the broker.
//!
//! Each API has a file with its name in the protocol. Requests that the controller decides have their files
//! in `controller`. `table` lists all APIs with their versions, and `private_table` Ottla's own.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::env::erased::disk::DynFile;
use ottla_base::types::{NodeId, Offset, TopicIdPartition};
use ottla_client::envelope::Caller;
use ottla_config::values::listener::ListenerRole;
use ottla_controller::heartbeat_connections::HeartbeatGuard;
use ottla_controller::mutation_quota::OverQuota;
use ottla_controller::quorum::driver::service::ResponseSlice;
use ottla_controller::request::{ControllerError, ControllerRequest, Requester};
use ottla_metadata::image::{self, Endpoint, MetadataImage};
use ottla_metadata::topic::{PartitionRegistration, Topic};
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::frame::{self, RequestFrame};
use ottla_protocol::messages::response_header::ResponseHeader;
use ottla_protocol::wire::writer::{Encoded, Writer};
use ottla_protocol::wire::{DecodeError, EncodeError, Message, Request, Text};
use ottla_security::budget::Spender;
use ottla_security::principal::Principal;
use ottla_storage::partition::Partition;

use self::meter::{ConnectionThrottle, Meter};
use crate::Broker;
use crate::clients::ConnectionRecord;
use crate::fetches::suspended_fetches::FetchMemory;
use crate::to_code::ToCode;

mod add_offsets_to_txn;
mod add_partitions_to_txn;
mod add_raft_voter;
mod alter_configs;
mod alter_replica_log_dirs;
mod alter_share_group_offsets;
mod api_versions;
pub mod authorization;
mod broker_loggers;
mod clients;
pub mod console;
mod consumer_group_describe;
mod consumer_group_heartbeat;
mod delete_groups;
mod delete_records;
mod delete_share_group_offsets;
mod describe_acls;
mod describe_client_quotas;
mod describe_cluster;
mod describe_configs;
mod describe_delegation_token;
mod describe_groups;
mod describe_log_dirs;
mod describe_producers;
mod describe_quorum;
mod describe_share_group_offsets;
mod describe_topic_partitions;
mod describe_transactions;
mod describe_user_scram_credentials;
pub mod docs;
mod end_txn;
mod envelope;
pub mod error;
mod fetch;
mod fetch_snapshot;
mod find_coordinator;
mod get_telemetry_subscriptions;
mod group_request;
mod heartbeat;
mod init_producer_id;
mod join_group;
mod leave_group;
mod list_config_resources;
mod list_groups;
mod list_offsets;
mod list_transactions;
mod metadata;
mod meter;
mod mirror;
mod object_store;
pub mod offloaded;
mod offset_commit;
mod offset_delete;
mod offset_fetch;
mod offset_for_leader_epoch;
mod peer_call;
pub mod private_table;
mod produce;
mod push_telemetry;
mod refusals;
mod remove_raft_voter;
mod report;
pub mod response_size;
mod sasl;
mod schemas;
mod share_acknowledge;
mod share_fetch;
mod share_group_describe;
mod share_group_heartbeat;
mod share_group_state;
mod share_in_flight;
mod share_member;
mod streams_group_describe;
mod streams_group_heartbeat;
mod streams_group_topology_description_update;
mod sync_group;
pub mod table;
mod txn_offset_commit;
mod vote;
mod write_txn_markers;

#[derive(Clone, Debug)]
pub struct ListenerInfo {
    pub name: Arc<str>,
    pub role: ListenerRole,
}

/// The client of a connection.
#[derive(Debug)]
pub struct ClientInfo {
    pub peer: SocketAddr,
    /// The listener that accepted the connection.
    pub listener: ListenerInfo,
    /// Name and version of the client's software, if it sent them.
    pub software: OnceLock<(Text, Text)>,
    /// Set if a broker sends its heartbeats on this connection.
    pub heartbeat: Mutex<Option<HeartbeatGuard>>,
    pub throttle: ConnectionThrottle,
    pub share_sessions: share_member::ConnectionSessions,
    /// What the connection has done, for `ottla client list`.
    pub record: Arc<ConnectionRecord>,
    refused_batches: Mutex<produce::refusals::Refusals>,
    /// It never changes: a second login must be that of the same principal.
    principal: Principal,
    /// Set for a console, which keeps the whole response in memory.
    response_bytes_max: Option<usize>,
}

impl ClientInfo {
    pub fn new(peer: SocketAddr, listener: ListenerInfo, principal: Principal) -> ClientInfo {
        let (software, heartbeat, throttle, share_sessions) = Default::default();
        ClientInfo {
            peer,
            listener,
            software,
            heartbeat,
            throttle,
            share_sessions,
            record: Arc::default(),
            refused_batches: Mutex::default(),
            principal,
            response_bytes_max: None,
        }
    }

    pub fn spender(&self) -> Spender {
        Spender::of(&self.principal, self.peer.ip())
    }

    /// Who has opened the connection. A forwarded request has a caller of its own.
    pub fn principal(&self) -> &Principal {
        &self.principal
    }
}

/// What a connection does when a request was served.
pub enum Response {
    Send(EncodedResponse),
    /// A Produce request with acks=0 gets no response, because its client reads none.
    NoOp,
    /// The connection is closed without a response.
    Close(RequestError),
}

/// A whole frame. Each placeholder in it stands for the bytes of the next slice.
pub struct EncodedResponse {
    pub encoded: Encoded,
    pub file_slices: Vec<FileSlice>,
    /// For so long the connection starts no further request.
    pub throttle_time_ms: i32,
}

/// Bytes that go from a file to the peer.
#[derive(Clone)]
pub struct FileSlice {
    pub file: DynFile,
    pub at: u64,
    pub len: u64,
    /// The partition and the offset that were read. `None` for the metadata log.
    pub origin: Option<(TopicIdPartition, Offset)>,
}

impl FileSlice {
    /// One call reads and sends, so any error that is not the socket's may be a bad sector.
    pub fn on_send_failed(&self, broker: &Broker, error: &std::io::Error) {
        use std::io::ErrorKind::{
            BrokenPipe, ConnectionAborted, ConnectionReset, NotConnected, TimedOut,
        };
        if !matches!(
            error.kind(),
            BrokenPipe | ConnectionAborted | ConnectionReset | NotConnected | TimedOut
        ) && let Some((id, offset)) = self.origin
            && let Some(partition) = broker.storage().partitions.get(id)
        {
            partition.on_send_failed(offset, error);
        }
    }
}

impl From<ResponseSlice> for FileSlice {
    fn from(slice: ResponseSlice) -> FileSlice {
        FileSlice { file: slice.file, at: slice.at, len: slice.len, origin: None }
    }
}

/// Why a connection is closed instead of sending a response.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    #[error("a frame without a request header: {0}")]
    InvalidHeader(DecodeError),
    #[error("{api} version {version} is not served here")]
    UnsupportedVersion { api: ApiKey, version: i16 },
    #[error("{api} version {version} cannot be decoded: {error}")]
    InvalidRequest { api: ApiKey, version: i16, error: DecodeError },
    #[error("the response to {api} version {version} cannot be encoded: {error}")]
    InvalidResponse { api: ApiKey, version: i16, error: EncodeError },
    /// The envelope around the request gets this error, and its connection stays open.
    #[error("a forwarded request has reached a controller that is not active")]
    NotController,
    /// No error code makes a client ask another broker.
    #[error("this broker cannot follow the metadata, and would name former leaders")]
    OutdatedMetadata,
    #[error("a produce request with acks=0 failed: {0}")]
    ProduceWithoutAcks(ErrorCode),
}

impl RequestError {
    /// The kind of error and the API: errors with the same key are logged as one.
    pub fn log_key(&self) -> (&'static str, Option<ApiKey>) {
        match self {
            RequestError::InvalidHeader(_) => ("no header", None),
            RequestError::UnsupportedVersion { api, .. } => ("not served", Some(*api)),
            RequestError::InvalidRequest { api, .. } => ("undecodable", Some(*api)),
            RequestError::InvalidResponse { api, .. } => ("unencodable", Some(*api)),
            RequestError::NotController => ("not controller", None),
            RequestError::OutdatedMetadata => ("outdated metadata", None),
            RequestError::ProduceWithoutAcks(_) => ("silent", None),
        }
    }
}

/// The context of a request, for its handler.
pub struct RequestContext {
    pub broker: Arc<Broker>,
    pub client: Arc<ClientInfo>,
    pub version: i16,
    pub client_id: Option<Text>,
    /// Set if the request came in an envelope. Then `client` is the broker that forwarded it.
    forwarded_for: Option<Arc<Caller>>,
    /// Set if the client has a quota that counts this request.
    meter: Option<Arc<Meter>>,
    /// Set for a Fetch that has come over a connection.
    fetch_memory: Option<Arc<dyn FetchMemory>>,
}

/// A request whose header was read.
struct ReceivedRequest {
    ctx: RequestContext,
    frame: RequestFrame,
}

pub type ResponseFuture = Pin<Box<dyn Future<Output = Response> + Send>>;

/// The progress of a request.
pub enum Stage {
    /// No later request of the connection may begin before this future gives the next stage: records
    /// that take long to validate are appended in the order of their requests.
    Submitting(Pin<Box<dyn Future<Output = Stage> + Send>>),
    /// The request has its place: later requests of the connection may begin.
    Submitted(ResponseFuture),
    Answered(Response),
}

/// Serves one frame, without its length.
pub fn handle(broker: Arc<Broker>, client: Arc<ClientInfo>, frame: Bytes) -> Stage {
    handle_with(broker, client, frame, None)
}

/// As `handle`. With `fetch_memory`, a Fetch can give its memory back while it waits.
pub fn handle_with(
    broker: Arc<Broker>,
    client: Arc<ClientInfo>,
    frame: Bytes,
    fetch_memory: Option<Arc<dyn FetchMemory>>,
) -> Stage {
    let size = frame.len();
    let frame = match RequestFrame::decode(frame) {
        Ok(frame) => frame,
        Err(error) => return Stage::Answered(Response::Close(RequestError::InvalidHeader(error))),
    };
    if let Some(client_id) = &frame.client_id {
        client.record.on_client_id(client_id);
    }
    let names_leaders = matches!(
        frame.api,
        ApiKey::Metadata | ApiKey::DescribeTopicPartitions | ApiKey::FindCoordinator
    );
    if names_leaders && broker.has_outdated_image() {
        return Stage::Answered(Response::Close(RequestError::OutdatedMetadata));
    }
    let (version, client_id) = (frame.version, frame.client_id.clone());
    let ctx = RequestContext {
        broker,
        client,
        version,
        client_id,
        forwarded_for: None,
        meter: None,
        fetch_memory,
    };
    match ctx.broker.client_throttle().is_active() {
        true => meter::dispatch(ReceivedRequest { ctx, frame }, size),
        false => table::dispatch(ReceivedRequest { ctx, frame }),
    }
}

/// The response to a request that interrupts a login, if it gets one before its connection is closed.
pub fn refuse_during_login(frame: RequestFrame) -> Option<EncodedResponse> {
    sasl::refuse(frame)
}

impl Stage {
    /// Ready when later requests of the connection may begin.
    pub fn poll_submitted(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Stage::Submitting(submission) = self {
            *self = ready!(submission.as_mut().poll(cx));
            assert!(!matches!(self, Stage::Submitting(_)), "a request is submitted once");
        }
        Poll::Ready(())
    }

    /// Ready when the response is there.
    pub fn poll_answered(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        ready!(self.poll_submitted(cx));
        if let Stage::Submitted(response) = self {
            *self = Stage::Answered(ready!(response.as_mut().poll(cx)));
        }
        Poll::Ready(())
    }
}

impl ReceivedRequest {
    /// Decodes the request, runs `handler`, encodes the response.
    async fn serve<Q, F>(self, handler: impl FnOnce(RequestContext, Q) -> F) -> Response
    where
        Q: Request,
        F: Future<Output = Q::Response>,
    {
        let (ctx, request, encoder) = match self.decode() {
            Ok(decoded) => decoded,
            Err(error) => return Response::Close(error),
        };
        let response = handler(ctx, request).await;
        encoder.encode(&response, Vec::new())
    }

    /// Serves a request that the controller decides.
    async fn serve_controller<Q: ControllerRequest>(self) -> Response {
        let (ctx, request, mut encoder) = match self.decode::<Q>() {
            Ok(decoded) => decoded,
            Err(error) => return Response::Close(error),
        };
        match ctx.decide(request, &mut encoder).await {
            Ok(response) => encoder.encode(&response, Vec::new()),
            Err(error) => Response::Close(error),
        }
    }

    fn decode<Q: Request>(self) -> Result<(RequestContext, Q, ResponseEncoder), RequestError> {
        let RequestFrame { api, version, correlation_id, .. } = self.frame;
        match self.frame.body() {
            Ok(request) => {
                let mut encoder = ResponseEncoder::new(api, version, correlation_id);
                encoder.throttle_time_ms =
                    self.ctx.meter.as_ref().map_or(0, |it| it.throttle_time_ms());
                encoder.bytes_max = self.ctx.client.response_bytes_max;
                Ok((self.ctx, request, encoder))
            }
            Err(error) => Err(RequestError::InvalidRequest { api, version, error }),
        }
    }
}

/// The fields of a request that its response needs.
#[derive(Clone, Copy)]
struct ResponseEncoder {
    api: ApiKey,
    version: i16,
    correlation_id: i32,
    /// The end offset of the records of a controller's decision; -1 for none.
    metadata_end: i64,
    /// The least pause that the response names.
    throttle_time_ms: i32,
    bytes_max: Option<usize>,
}

impl ResponseEncoder {
    fn new(api: ApiKey, version: i16, correlation_id: i32) -> ResponseEncoder {
        ResponseEncoder {
            api,
            version,
            correlation_id,
            metadata_end: -1,
            throttle_time_ms: 0,
            bytes_max: None,
        }
    }

    /// `file_slices` fill the placeholders that `response` leaves for records.
    fn encode<A: Message>(self, response: &A, file_slices: Vec<FileSlice>) -> Response {
        let ResponseEncoder {
            api, version, correlation_id, metadata_end, throttle_time_ms, ..
        } = self;
        let mut writer =
            Writer::with_throttle_time(throttle_time_ms).with_copied_bytes_max(self.bytes_max);
        let header = ResponseHeader { correlation_id, metadata_end };
        match frame::encode_response(&mut writer, api, version, header, response) {
            Ok(encoded) => Response::Send(EncodedResponse {
                encoded,
                file_slices,
                throttle_time_ms: writer.throttle_time_ms(),
            }),
            Err(error) => Response::Close(RequestError::InvalidResponse { api, version, error }),
        }
    }
}

impl RequestContext {
    /// Lets the controller decide. If the request came in by a controller's listener, only this node may decide
    /// it, and the header of the response has the end offset of its records: the broker that forwarded the
    /// request needs that.
    async fn decide<Q: ControllerRequest>(
        &self,
        request: Q,
        encoder: &mut ResponseEncoder,
    ) -> Result<Q::Response, RequestError> {
        let controller = self.broker.controller();
        let required = table::Api::required_operation(Q::API);
        let is_old = Q::THROTTLED_SINCE.is_some_and(|since| self.version < since);
        let has_quotas = self.broker.client_throttle().is_active();
        let over_quota = if is_old && has_quotas { OverQuota::Pause } else { OverQuota::Refuse };
        let requester = Some(Requester { caller: self.caller(), required, over_quota });
        if self.client.listener.role != ListenerRole::Controller {
            return Ok(controller.handle_for(requester, request).await);
        }
        // The active controller checks again. Without ACLs it is not this one, and the sender tries another.
        let allowed = required.map_or(Ok(()), |_| self.check_whole(Q::API));
        if let (Err(code), Some(_)) = (allowed, self.broker.authorizer().acls()) {
            return Ok(request.error_response(&ControllerError::Refused { code }));
        }
        if let Some(it) = request.heartbeat().filter(|_| allowed.is_ok()) {
            let guard = controller.heartbeat_connections().on_heartbeat((it.broker, it.epoch));
            *self.client.heartbeat.lock().expect("nothing panics while it holds it") = Some(guard);
        }
        let request = Arc::new(request.upgraded());
        let mut response = match controller.commit_here(request.clone(), requester).await {
            Ok((response, end)) => {
                encoder.metadata_end = end.0;
                response
            }
            Err(error)
                if self.forwarded_for.is_some() && error.code() == ErrorCode::NotController =>
            {
                return Err(RequestError::NotController);
            }
            Err(error) => request.error_response(&error),
        };
        request.complete(&mut response);
        Ok(response)
    }

    /// Who sent the request.
    fn caller(&self) -> Arc<Caller> {
        let ClientInfo { principal, peer, .. } = &*self.client;
        let direct = || Arc::new(Caller::new(principal, peer.ip(), self.client_id.clone()));
        self.forwarded_for.clone().unwrap_or_else(direct)
    }

    /// Live brokers that have an endpoint on the listener of this client.
    fn alive_brokers<'a>(
        &self,
        image: &'a MetadataImage,
    ) -> impl Iterator<Item = (&'a image::BrokerRegistration, &'a Endpoint)> {
        let listener = self.client.listener.name.clone();
        image
            .brokers_alive()
            .filter_map(move |broker| Some((&**broker, broker.endpoint(&listener)?)))
    }

    /// A random live broker, to be named as the controller: every broker forwards requests to the real one.
    /// -1 if no broker is alive.
    fn any_broker(&self, image: &MetadataImage) -> i32 {
        let alive: Vec<NodeId> = self.alive_brokers(image).map(|(broker, _)| broker.id).collect();
        let draw = self.broker.env().random_u64() as usize;
        if alive.is_empty() { -1 } else { alive[draw % alive.len()].0 }
    }

    /// A partition of a topic that the image holds, if this broker hosts it.
    fn partition(&self, topic: &Topic, index: i32) -> Result<Arc<Partition>, ErrorCode> {
        self.broker.partition(topic, index).map_err(|error| error.to_code())
    }

    /// The leader of the partition, if this client can reach it.
    fn leader(
        &self,
        image: &MetadataImage,
        partition: &PartitionRegistration,
    ) -> Result<NodeId, ErrorCode> {
        let leader = partition.serving_leader().and_then(|leader| image.broker(leader));
        match leader.filter(|leader| !leader.fenced) {
            None => Err(ErrorCode::LeaderNotAvailable),
            Some(leader) if leader.endpoint(&self.client.listener.name).is_none() => {
                Err(ErrorCode::ListenerNotFound)
            }
            Some(leader) => Ok(leader.id),
        }
    }

    /// Replicas on brokers that are not alive.
    fn offline_replicas(
        &self,
        image: &MetadataImage,
        partition: &PartitionRegistration,
    ) -> Vec<i32> {
        let offline = |node: &&NodeId| image.broker(**node).is_none_or(|broker| broker.fenced);
        partition.replicas.iter().filter(offline).map(|node| node.0).collect()
    }
}
