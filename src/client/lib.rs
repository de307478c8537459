//! A Kafka client.
//!
//! The client is a part of the broker: the quorum, the controller and replication call other nodes
//! with it. It also serves the command line, the simulator, and programs that embed Ottla. Those
//! bring their own `Env`, so the client is generic over it.
//!
//! # Invariants
//!
//! - Each call has a time limit. A call that fails or is dropped closes its connection, so no later
//!   call reads its response.
//! - `Client::call` sends once, because only the caller knows whether a request is safe to repeat.
//!
//! # The way through the files
//!
//! 1. [`Client`] finds the brokers by Metadata, and `client/connection` speaks to one of them, in
//!    the newest version that both sides support. `client/retry` repeats calls, and
//!    `client/failover` gets past a silent broker.
//! 2. `client/producer`, `client/consumer`, `client/group`, `client/queue` and `client/admin` build
//!    on that.
//! 3. Nodes call each other through `client/pool`, and forward requests in a `client/envelope`.
//!
//! # Example
//!
//! ```
//! use ottla_base::env::Env;
//! use ottla_client::{CallError, Client, ClientOptions};
//!
//! async fn count_partitions(env: impl Env, name: &str) -> Result<usize, CallError> {
//!     let bootstrap = vec![("localhost".to_owned(), 9092)];
//!     let mut client = Client::new(env, ClientOptions { bootstrap, ..ClientOptions::default() });
//!
//!     // Reading is safe to repeat.
//!     let topic = client.retry(async |client| client.topic(name).await).await?;
//!     Ok(topic.leaders.len())
//! }
//! ```

#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::disallowed_types))]
#![cfg_attr(not(test), deny(clippy::unwrap_used))]

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::erased::Boxed;
use ottla_base::types::{LeaderEpoch, NodeId, TopicId};
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::metadata_request::{MetadataRequest, MetadataRequestTopic};
use ottla_protocol::messages::metadata_response::{MetadataResponse, MetadataResponseTopic};
use ottla_protocol::records::batch::BatchError;
use ottla_protocol::records::record::RecordError;
use ottla_protocol::wire::{DecodeError, EncodeError, Request, Text};

use self::any_request::{AnyRequest, AnyResponse};
use self::connection::Connection;
use self::pool::Address;
use self::security::ClientSecurity;

pub mod aborted;
pub mod admin;
pub mod any_request;
pub mod connection;
pub mod consumer;
pub mod envelope;
mod failover;
pub mod fetch;
pub mod fetch_session;
pub mod group;
pub mod login;
pub mod offsets;
mod older_brokers;
pub mod partitioner;
pub mod pool;
pub mod producer;
pub mod queue;
pub mod retry;
pub mod security;
pub mod share;
pub mod shared;
pub mod store;
pub mod web;

#[derive(Clone, Debug)]
pub struct ClientOptions {
    pub client_id: String,
    /// Host and port of the brokers to connect to first.
    pub bootstrap: Vec<(String, u16)>,
    /// The time limit for connecting, and for each request with its response.
    pub request_timeout_ms: u64,
    /// The largest response that is read.
    pub frame_bytes_max: u32,
    /// APIs whose later versions are not used, as by an older client.
    pub versions_max: BTreeMap<ApiKey, i16>,
}

impl Default for ClientOptions {
    fn default() -> ClientOptions {
        ClientOptions {
            client_id: "ottla".to_string(),
            bootstrap: vec![("localhost".to_string(), 9092)],
            request_timeout_ms: 30_000,
            frame_bytes_max: 100 << 20,
            versions_max: BTreeMap::new(),
        }
    }
}

impl ClientOptions {
    fn request_timeout(&self) -> Duration {
        Duration::from_millis(self.request_timeout_ms)
    }
}

/// After any of these but `ErrorResponse` the request may or may not have been carried out.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    #[error("no broker answers at {tried}: {source}")]
    Unreachable { tried: String, source: io::Error },
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("no response to {api} within {}s", limit.as_secs_f64())]
    TimedOut { api: ApiKey, limit: Duration },
    #[error("the broker supports no version of {api} that this client knows")]
    Unsupported { api: ApiKey },
    #[error("a response of {len} bytes, at most {len_max} are allowed")]
    TooLarge { len: u64, len_max: u32 },
    #[error("a response with correlation id {got}, {expected} expected")]
    CorrelationMismatch { got: i32, expected: i32 },
    #[error("the response cannot be decoded: {0}")]
    Decode(#[from] DecodeError),
    #[error("the request cannot be encoded: {0}")]
    Encode(#[from] EncodeError),
    #[error("the broker answered {code}")]
    ErrorResponse { code: ErrorCode },
    #[error("the response lacks the requested item")]
    IncompleteResponse,
    #[error("damaged records: {0}")]
    Batch(#[from] BatchError),
    #[error("damaged records: {0}")]
    Record(#[from] RecordError),
}

impl CallError {
    /// Whether the address refuses connections: the process has ended or does not serve yet, or a proxy is down.
    pub fn is_refused_connection(&self) -> bool {
        let refused = io::ErrorKind::ConnectionRefused;
        matches!(self, CallError::Unreachable { source, .. } if source.kind() == refused)
    }

    /// Whether another node answers at the address than the expected one.
    pub fn is_other_node(&self) -> bool {
        let CallError::Unreachable { source, .. } = self else { return false };
        source.get_ref().is_some_and(|cause| cause.is::<connection::OtherNode>())
    }

    /// Whether a login or a certificate was refused, by either side.
    pub fn is_rejected(&self) -> bool {
        let (CallError::Unreachable { source, .. } | CallError::Io(source)) = self else {
            return false;
        };
        let is_of_tls = source.kind() == io::ErrorKind::InvalidData;
        is_of_tls || source.get_ref().is_some_and(|cause| cause.is::<login::Rejected>())
    }

    /// Whether the request was certainly not executed.
    pub fn is_definite(&self) -> bool {
        matches!(
            self,
            CallError::Unreachable { .. }
                | CallError::Unsupported { .. }
                | CallError::Encode(_)
                | CallError::ErrorResponse { .. }
        )
    }

    /// Whether the same request may succeed a moment later. An unknown topic counts as deleted here,
    /// although Kafka's clients retry.
    pub fn is_transient(&self) -> bool {
        match self {
            _ if self.is_rejected() => false,
            CallError::Unreachable { .. }
            | CallError::Io(_)
            | CallError::TimedOut { .. }
            | CallError::CorrelationMismatch { .. } => true,
            CallError::ErrorResponse { code } => {
                let is_deleted =
                    matches!(code, ErrorCode::UnknownTopicOrPartition | ErrorCode::UnknownTopicId);
                code.is_retriable() && !is_deleted
            }
            _ => false,
        }
    }
}

/// `Ok` for `None`.
pub fn check_error_code(code: i16) -> Result<(), CallError> {
    match ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError) {
        ErrorCode::None => Ok(()),
        code => Err(CallError::ErrorResponse { code }),
    }
}

/// A topic as the brokers describe it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    pub name: String,
    /// If the brokers have no ids, as before Kafka 2.8, this is derived from the name.
    pub id: TopicId,
    /// The leader of each partition, if it has one.
    pub leaders: Vec<Option<NodeId>>,
    /// The epoch of each leader; -1 if the broker does not tell it.
    pub leader_epochs: Vec<LeaderEpoch>,
}

impl Topic {
    pub fn leader_epoch(&self, partition: u32) -> LeaderEpoch {
        self.leader_epochs.get(partition as usize).copied().unwrap_or(LeaderEpoch(-1))
    }

    /// Takes over a newer description. A broker that is cut off from the others may still name an older
    /// leader of some partitions, which would serve an older log.
    pub fn update(&mut self, mut found: Topic) {
        let known = self.leaders.iter().zip(&self.leader_epochs);
        let newer = found.leaders.iter_mut().zip(&mut found.leader_epochs);
        for ((leader, epoch), (found_leader, found_epoch)) in known.zip(newer) {
            if (LeaderEpoch(0)..*epoch).contains(found_epoch) {
                (*found_leader, *found_epoch) = (*leader, *epoch);
            }
        }
        *self = found;
    }
}

pub struct Client<E: Env> {
    env: E,
    options: ClientOptions,
    security: ClientSecurity,
    brokers: BTreeMap<NodeId, Address>,
    /// From the response that has named `brokers`.
    cluster_id: Option<Text>,
    /// By node id. The connection to any broker has none.
    connections: BTreeMap<Option<NodeId>, Connection<E>>,
    /// Whether a connection that the broker has closed is replaced without an error.
    reconnects_silently: bool,
    /// Whether silent brokers are detected (`failover`).
    has_failover: bool,
    /// Where the connection to any broker leads. Only known with failover.
    any_peer: Option<failover::Target>,
}

impl<E: Env> Client<E> {
    /// Connects with the first call.
    pub fn new(env: E, options: ClientOptions) -> Client<E> {
        Client {
            env,
            options,
            security: ClientSecurity::default(),
            brokers: BTreeMap::new(),
            cluster_id: None,
            connections: BTreeMap::new(),
            reconnects_silently: true,
            has_failover: false,
            any_peer: None,
        }
    }

    /// Uses TLS, a login or both on the connections that are opened from now on.
    pub fn with_security(self, security: ClientSecurity) -> Client<E> {
        Client { security, ..self }
    }

    pub fn env(&self) -> &E {
        &self.env
    }

    /// A client with the same settings and known brokers, and no connection yet: for requests side by side.
    pub fn duplicate(&self) -> Client<E> {
        Client {
            security: self.security.clone(),
            env: self.env.clone(),
            options: self.options.clone(),
            brokers: self.brokers.clone(),
            cluster_id: self.cluster_id.clone(),
            connections: BTreeMap::new(),
            reconnects_silently: self.reconnects_silently,
            has_failover: self.has_failover,
            any_peer: None,
        }
    }

    /// Asks `node`, or any broker.
    pub async fn call<R: Request>(
        &mut self,
        node: Option<NodeId>,
        request: &R,
    ) -> Result<R::Response, CallError> {
        let limit = self.options.request_timeout();
        Ok(self.call_any(node, request, limit).await?.into_body::<R>())
    }

    /// As `call`, with another time limit, for requests that wait in the broker.
    pub async fn call_within<R: Request>(
        &mut self,
        node: Option<NodeId>,
        request: &R,
        limit: Duration,
    ) -> Result<R::Response, CallError> {
        Ok(self.call_any(node, request, limit).await?.into_body::<R>())
    }

    fn call_any<'a>(
        &'a mut self,
        node: Option<NodeId>,
        request: &'a dyn AnyRequest,
        limit: Duration,
    ) -> Boxed<'a, Result<AnyResponse, CallError>> {
        Box::pin(async move {
            let mut connection = self.take_connection(node).await?;
            if node.is_none()
                && older_brokers::needs_controller(request.api())
                && !connection.forwards_to_controller()
            {
                self.put_back(node, connection);
                let controller = self.controller().await?;
                return self.call_any(Some(controller), request, limit).await;
            }

            let watch = self.watch(node, request.api());
            let answer = tokio::select! {
                biased;
                answer = connection.call_any(request, limit) => answer?,
                error = watch.silence() => return Err(error),
            };

            self.put_back(node, connection);
            Ok(answer)
        })
    }

    /// The broker that is the controller of a cluster with ZooKeeper.
    async fn controller(&mut self) -> Result<NodeId, CallError> {
        let request = MetadataRequest { topics: Some(Vec::new()), ..MetadataRequest::default() };
        let response = self.call(None, &request).await?;
        self.learn_brokers(&response);

        match response.controller_id {
            id @ 0.. => Ok(NodeId(id)),
            _ => Err(CallError::ErrorResponse { code: ErrorCode::NotController }),
        }
    }

    /// The brokers that are known so far, and where they listen.
    pub fn brokers(&self) -> &BTreeMap<NodeId, Address> {
        &self.brokers
    }

    /// Takes the connection to `node`, or opens one. It is put back only after all responses were read. So a
    /// call may fail, or be dropped at any time, and the next one never reads the response to it.
    pub async fn take_connection(
        &mut self,
        node: Option<NodeId>,
    ) -> Result<Connection<E>, CallError> {
        if let Some(mut kept) = self.connections.remove(&node) {
            // A broker closes idle connections. A request on one would fail with an unknown
            // outcome, and a record without acks would be lost without an error.
            if !(kept.is_idle() && kept.is_closed()) {
                return Ok(kept);
            }
            if !self.reconnects_silently {
                return Err(io::Error::from(io::ErrorKind::ConnectionReset).into());
            }
        }
        self.connect(node).await
    }

    pub fn put_back(&mut self, node: Option<NodeId>, connection: Connection<E>) {
        self.connections.insert(node, connection);
    }

    async fn connect(&mut self, node: Option<NodeId>) -> Result<Connection<E>, CallError> {
        let candidates = match node {
            None => self.candidates(),
            // Only this broker can serve the request, so no other one is tried.
            Some(node) => {
                vec![self.brokers.get(&node).cloned().ok_or_else(|| CallError::Unreachable {
                    tried: format!("node {}, whose address is not known yet", node.0),
                    source: io::ErrorKind::NotFound.into(),
                })?]
            }
        };
        match self.has_failover {
            true => self.connect_with_failover(node, &candidates).await,
            false => {
                Connection::connect_secure(&self.env, &candidates, &self.options, &self.security)
                    .await
            }
        }
    }

    /// The bootstrap addresses, then those of the other known brokers.
    fn candidates(&self) -> Vec<Address> {
        let bootstrap = &self.options.bootstrap;
        let others = self.brokers.values().filter(|address| !bootstrap.contains(address));
        bootstrap.iter().chain(others).cloned().collect()
    }

    /// Describes a topic, and updates the addresses of the brokers.
    pub async fn topic(&mut self, name: &str) -> Result<Topic, CallError> {
        let found = self.metadata(Some(vec![named(name)]), false).await?;
        read_topic(found.first().ok_or(CallError::IncompleteResponse)?)
    }

    /// As `topic`, but lets the brokers create an unknown topic, if they are configured to. It exists a
    /// moment later.
    pub async fn topic_or_create(&mut self, name: &str) -> Result<Topic, CallError> {
        let found = self.metadata(Some(vec![named(name)]), true).await?;
        read_topic(found.first().ok_or(CallError::IncompleteResponse)?)
    }

    /// The topics with these names, or all, with their replicas.
    pub async fn describe_topics(
        &mut self,
        names: Option<&[String]>,
    ) -> Result<Vec<MetadataResponseTopic>, CallError> {
        let requested = names.map(|names| names.iter().map(|name| named(name)).collect());
        self.metadata(requested, false).await
    }

    /// Describes all topics, and learns the addresses of the brokers.
    pub async fn topics(&mut self) -> Result<Vec<Topic>, CallError> {
        self.metadata(None, false).await?.iter().map(read_topic).collect()
    }

    async fn metadata(
        &mut self,
        topics: Option<Vec<MetadataRequestTopic>>,
        allow_auto_topic_creation: bool,
    ) -> Result<Vec<MetadataResponseTopic>, CallError> {
        let request =
            MetadataRequest { topics, allow_auto_topic_creation, ..MetadataRequest::default() };
        let response = self.call(None, &request).await?;
        self.learn_brokers(&response);
        Ok(response.topics)
    }

    fn learn_brokers(&mut self, response: &MetadataResponse) {
        self.cluster_id = response.cluster_id.as_ref().map(Text::detach);
        for broker in &response.brokers {
            let port = u16::try_from(broker.port).unwrap_or_default();
            let (id, address) = (NodeId(broker.node_id), (broker.host.as_str().to_string(), port));
            if self.brokers.insert(id, address.clone()).is_some_and(|before| before != address) {
                self.connections.remove(&Some(id));
            }
        }
    }
}

fn named(name: &str) -> MetadataRequestTopic {
    MetadataRequestTopic { name: Some(Text::new(name)), ..MetadataRequestTopic::default() }
}

/// Reads one topic of a response. `Err` if it does not exist, or is not ready.
pub fn read_topic(topic: &MetadataResponseTopic) -> Result<Topic, CallError> {
    check_error_code(topic.error_code)?;
    let mut leaders = vec![None; topic.partitions.len()];
    let mut leader_epochs = vec![LeaderEpoch(-1); topic.partitions.len()];
    for partition in &topic.partitions {
        let index = usize::try_from(partition.partition_index).unwrap_or(usize::MAX);
        let leader = leaders.get_mut(index).ok_or(CallError::IncompleteResponse)?;
        *leader = (partition.leader_id >= 0).then_some(NodeId(partition.leader_id));
        leader_epochs[index] = LeaderEpoch(partition.leader_epoch);
    }
    let name = topic.name.as_ref().ok_or(CallError::IncompleteResponse)?.as_str().to_string();
    let has_id = topic.topic_id != TopicId::ZERO;
    let id = if has_id { topic.topic_id } else { older_brokers::stand_in_id(&name) };
    Ok(Topic { name, id, leaders, leader_epochs })
}
