//! One connection of a client. It negotiates the versions first. Then responses come in the order of the
//! requests.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::Boxed;
use ottla_base::env::net::{Conn, Net};
use ottla_base::env::{ConnOf, Env, ReaderOf, WriterOf};
use ottla_base::text::address::format_address;
use ottla_base::types::{Instant, NodeId};
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::frame::{correlation_id, decode_response};
use ottla_protocol::messages::api_versions_request::ApiVersionsRequest;
use ottla_protocol::messages::api_versions_response::ApiVersionsResponse;
use ottla_protocol::messages::envelope_request::EnvelopeRequest;
use ottla_protocol::wire::{Request, Text};
use tokio::io::{AsyncBufRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};

use super::any_request::{AnyRequest, AnyResponse};
use super::login::Login;
use super::security::ClientSecurity;
use super::{CallError, ClientOptions, check_error_code, older_brokers};

/// The buffer of a response grows in steps of this size, so that a large length field alone allocates little.
/// A follower's response fits in one, and is neither zeroed nor moved.
const READ_BYTES: usize = 16 << 20;

/// A response of this size takes one system call, with its length. Larger ones pass the buffer by.
const BUFFER_BYTES: usize = 4 << 10;

/// Fetch responses of this size share one buffer. A new one would be fresh pages each time, because the allocator
/// gives freed memory back at once.
const REUSED_BYTES_MIN: usize = 64 << 10;
/// That buffer is freed by the first response that comes this long after its last use.
const REUSED_IDLE_MAX: Duration = Duration::from_secs(1);

/// A notice has no response, so it uses up no id.
const NOTICE_CORRELATION_ID: i32 = -1;

/// Yields the data of Envelopes that the peer does not respond to. They are sent while a request
/// waits for its response.
pub type Notices<'a> = &'a mut (dyn FnMut(&mut Context<'_>) -> Poll<Bytes> + Send);

pub struct Connection<E: Env> {
    env: E,
    peer: SocketAddr,
    /// The peer was told which node is expected, and did not object.
    has_accepted_identity: bool,
    reader: BufReader<ReaderOf<E>>,
    writer: WriterOf<E>,
    client_id: Text,
    frame_bytes_max: u32,
    versions_max: BTreeMap<ApiKey, i16>,
    /// What the broker advertises, up to `versions_max`.
    versions: BTreeMap<ApiKey, (i16, i16)>,
    next_correlation_id: i32,
    /// The correlation id of the next response.
    next_response_id: i32,
    sent_bytes: u64,
    received_bytes: u64,
    /// Set if the login must be renewed.
    session: Option<Box<Session>>,
    reused: Option<ReusedBuffer>,
}

struct ReusedBuffer {
    /// Empty. It gets its memory back when the last response in it is dropped.
    bytes: BytesMut,
    used: Instant,
}

struct Session {
    login: Arc<Login>,
    host: String,
    renew_at: Instant,
}

/// The node that a connection is meant for.
pub(crate) struct Identity {
    pub cluster_id: Text,
    pub node: NodeId,
}

/// The source of `CallError::Unreachable` if an address leads to the wrong node.
#[derive(Debug, thiserror::Error)]
#[error("the address leads to another node than node {} of cluster {cluster_id}", node.0)]
pub(crate) struct OtherNode {
    cluster_id: Text,
    node: NodeId,
}

/// A request that was sent. Responses are received in the order of the requests.
#[must_use]
#[derive(Debug)]
pub struct InFlightRequest<R> {
    correlation_id: i32,
    version: i16,
    request: PhantomData<R>,
}

impl InFlightRequest<()> {
    fn typed<R>(self) -> InFlightRequest<R> {
        InFlightRequest {
            correlation_id: self.correlation_id,
            version: self.version,
            request: PhantomData,
        }
    }
}

impl<E: Env> Connection<E> {
    /// Connects to the first of the addresses that answers.
    pub async fn connect(
        env: &E,
        candidates: &[(String, u16)],
        options: &ClientOptions,
    ) -> Result<Connection<E>, CallError> {
        Connection::connect_secure(env, candidates, options, &ClientSecurity::default()).await
    }

    /// As `connect`, with TLS, a login or both.
    pub async fn connect_secure(
        env: &E,
        candidates: &[(String, u16)],
        options: &ClientOptions,
        security: &ClientSecurity,
    ) -> Result<Connection<E>, CallError> {
        Connection::connect_to(env, candidates, None, options, security).await
    }

    /// With `expected`, passes over addresses at which another node answers, or a proxy without a node.
    pub(crate) async fn connect_to(
        env: &E,
        candidates: &[(String, u16)],
        expected: Option<&Identity>,
        options: &ClientOptions,
        security: &ClientSecurity,
    ) -> Result<Connection<E>, CallError> {
        let mut failures = Vec::new();
        for (host, port) in candidates {
            let addresses = match env.net().resolve(host, *port).await {
                Ok(addresses) => addresses,
                Err(error) => {
                    failures.push(error);
                    continue;
                }
            };
            // An address that swallows packets must leave time for the others.
            let limit = options.request_timeout() / addresses.len().max(1) as u32;
            for address in addresses {
                let attempt = async {
                    let conn = dial(env, host, address, security).await?;
                    let mut connection = Connection::new(env, conn, options);
                    if expected.is_some() {
                        let negotiated = connection.negotiate(expected, limit).await;
                        negotiated.map_err(|error| handshake_failure(error, expected))?;
                    }
                    Ok(connection)
                };
                match env.clock().timeout(limit, attempt).await {
                    Ok(Ok(mut connection)) => {
                        if expected.is_none() {
                            connection.negotiate(None, options.request_timeout()).await?;
                        }
                        connection.begin_session(security, host, options.request_timeout()).await?;
                        return Ok(connection);
                    }
                    Ok(Err(error)) => failures.push(error),
                    Err(_) => failures.push(io::ErrorKind::TimedOut.into()),
                }
            }
        }
        let tried: Vec<String> =
            candidates.iter().map(|(host, port)| format_address(host, *port)).collect();
        let source = failures.into_iter().max_by_key(significance);
        let source = source.unwrap_or_else(|| io::ErrorKind::NotFound.into());
        Err(CallError::Unreachable { tried: tried.join(", "), source })
    }

    pub async fn open(
        env: &E,
        conn: ConnOf<E>,
        options: &ClientOptions,
    ) -> Result<Connection<E>, CallError> {
        Connection::open_expecting(env, conn, None, options).await
    }

    /// As `open`, but fails if another node than `expected` answers, and can tell that.
    pub(crate) async fn open_expecting(
        env: &E,
        conn: ConnOf<E>,
        expected: Option<&Identity>,
        options: &ClientOptions,
    ) -> Result<Connection<E>, CallError> {
        let mut connection = Connection::new(env, conn, options);
        match connection.negotiate(expected, options.request_timeout()).await {
            Err(error @ CallError::ErrorResponse { code: ErrorCode::RebootstrapRequired }) => {
                let tried = connection.peer.to_string();
                Err(CallError::Unreachable { tried, source: handshake_failure(error, expected) })
            }
            negotiated => negotiated.map(|()| connection),
        }
    }

    fn new(env: &E, conn: ConnOf<E>, options: &ClientOptions) -> Connection<E> {
        let peer = conn.peer();
        let (reader, writer) = conn.split();
        Connection {
            env: env.clone(),
            peer,
            has_accepted_identity: false,
            reader: BufReader::with_capacity(BUFFER_BYTES, reader),
            writer,
            client_id: Text::new(&options.client_id),
            frame_bytes_max: options.frame_bytes_max,
            versions_max: options.versions_max.clone(),
            versions: BTreeMap::new(),
            next_correlation_id: 0,
            next_response_id: 0,
            sent_bytes: 0,
            received_bytes: 0,
            session: None,
            reused: None,
        }
    }

    async fn negotiate(
        &mut self,
        expected: Option<&Identity>,
        limit: Duration,
    ) -> Result<(), CallError> {
        let newest = *ApiKey::ApiVersions.stable_versions().end();
        let mut response = self.request_api_versions(newest, expected, limit).await?;
        self.has_accepted_identity =
            expected.is_some() && response.error_code == ErrorCode::None.code();
        if response.error_code == ErrorCode::UnsupportedVersion.code() {
            response = self.request_api_versions(0, None, limit).await?;
        }
        check_error_code(response.error_code)?;
        for api in response.api_keys {
            if let Some(key) = ApiKey::from_code(api.api_key) {
                let newest = self.versions_max.get(&key).copied().unwrap_or(i16::MAX);
                self.versions.insert(key, (api.min_version, api.max_version.min(newest)));
            }
        }
        Ok(())
    }

    /// Logs in, if that is configured. After an error no other request was sent.
    pub(crate) async fn begin_session(
        &mut self,
        security: &ClientSecurity,
        host: &str,
        limit: Duration,
    ) -> Result<(), CallError> {
        let Some(login) = &security.login else { return Ok(()) };
        let (clock, tried) = (self.env.clock().clone(), format_address(host, self.peer.port()));
        let done =
            clock.timeout(limit, Box::pin(self.log_in(login.clone(), host.to_owned()))).await;
        let done =
            done.unwrap_or(Err(CallError::TimedOut { api: ApiKey::SaslAuthenticate, limit }));
        done.map_err(|error| CallError::Unreachable {
            tried,
            source: handshake_failure(error, None),
        })
    }

    async fn log_in(&mut self, login: Arc<Login>, host: String) -> Result<(), CallError> {
        // A broker refuses a renewal within a second of the last.
        const INTERVAL_MIN: Duration = Duration::from_millis(1100);
        let (env, begun) = (self.env.clone(), self.env.clock().now());
        let lifetime = login.run(&env, self, &host).await?;
        let renew_at = lifetime.map(|lifetime| begun.after((lifetime / 5 * 4).max(INTERVAL_MIN)));
        self.session = renew_at.map(|renew_at| Box::new(Session { login, host, renew_at }));
        Ok(())
    }

    /// A request of a login, which does not look at the session.
    pub(crate) async fn call_unchecked<R: Request>(
        &mut self,
        request: &R,
    ) -> Result<R::Response, CallError> {
        let sent = self.send_version(request, self.version(R::API)?).await?;
        self.receive::<R>(sent.typed()).await
    }

    /// A broker that does not know the version responds in version 0, so both versions are tried.
    async fn request_api_versions(
        &mut self,
        version: i16,
        expected: Option<&Identity>,
        limit: Duration,
    ) -> Result<ApiVersionsResponse, CallError> {
        let request = ApiVersionsRequest {
            client_software_name: Text::new("ottla"),
            client_software_version: Text::new(env!("CARGO_PKG_VERSION")),
            cluster_id: expected.map(|it| it.cluster_id.clone()),
            node_id: expected.map_or(-1, |it| it.node.0),
        };
        let clock = self.env.clock().clone();
        let exchange = async {
            let sent = self.send_version(&request, version).await?;
            let frame = self.receive_frame(sent.correlation_id, ApiKey::ApiVersions).await?;
            let decoded = decode_response::<ApiVersionsRequest>(frame.clone(), version);
            let (_, response) =
                decoded.or_else(|_| decode_response::<ApiVersionsRequest>(frame, 0))?;
            Ok(response)
        };
        let timed_out = CallError::TimedOut { api: ApiKey::ApiVersions, limit };
        clock.timeout(limit, exchange).await.unwrap_or(Err(timed_out))
    }

    /// Whether no response is outstanding.
    pub(crate) fn is_idle(&self) -> bool {
        self.next_response_id == self.next_correlation_id
    }

    /// Whether the peer has ended the connection since the last response. No response may be outstanding.
    pub fn is_closed(&mut self) -> bool {
        self.poll_closed(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    pub(crate) fn poll_closed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        assert_eq!(self.next_response_id, self.next_correlation_id, "no response is outstanding");
        // Nothing but the end of the stream, or an error, comes without a request.
        pin!(self.reader.read_u8()).poll(cx).map(drop)
    }

    /// Whether the peer is known to be the expected node. Kafka's controllers accept any identity.
    pub(crate) fn is_verified(&self) -> bool {
        self.has_accepted_identity && !self.versions.contains_key(&ApiKey::BrokerHeartbeat)
    }

    /// Whether the peer has accepted the expected identity, and rejects a wrong one.
    pub(crate) async fn verify(&mut self, limit: Duration) -> Result<bool, CallError> {
        if !self.has_accepted_identity {
            return Ok(false);
        }
        let wrong = Identity { cluster_id: Text::new(""), node: NodeId(0) };
        let version = self.version(ApiKey::ApiVersions)?;
        let response = self.request_api_versions(version, Some(&wrong), limit).await?;
        Ok(response.error_code == ErrorCode::RebootstrapRequired.code())
    }

    /// Whether the peer passes changes on to the controller. A broker with ZooKeeper does not, and
    /// it has no quorum to describe.
    pub(crate) fn forwards_to_controller(&self) -> bool {
        self.versions.contains_key(&ApiKey::DescribeQuorum)
    }

    /// For an API that the peer serves without advertising it.
    pub fn assume_served(&mut self, api: ApiKey, version: i16) {
        self.versions.insert(api, (version, version));
    }

    /// The address that the name has led to.
    pub fn peer(&self) -> SocketAddr {
        self.peer
    }

    /// The newest version of `api` that both sides support.
    pub fn version(&self, api: ApiKey) -> Result<i16, CallError> {
        let ours = api.stable_versions();
        let spoken = self.versions.get(&api).and_then(|(low, high)| {
            let newest = *high.min(ours.end());
            (newest >= *low.max(ours.start())).then_some(newest)
        });
        spoken.ok_or(CallError::Unsupported { api })
    }

    /// After an error the connection must be dropped.
    pub async fn call<R: Request>(
        &mut self,
        request: &R,
        limit: Duration,
    ) -> Result<R::Response, CallError> {
        Ok(self.call_any(request, limit).await?.into_body::<R>())
    }

    pub(crate) fn call_any<'a>(
        &'a mut self,
        request: &'a dyn AnyRequest,
        limit: Duration,
    ) -> Boxed<'a, Result<AnyResponse, CallError>> {
        Box::pin(async move {
            let clock = self.env.clock().clone();
            let timed_out = CallError::TimedOut { api: request.api(), limit };
            clock.timeout(limit, self.exchange(request, None)).await.unwrap_or(Err(timed_out))
        })
    }

    /// As `call_any`, without a time limit.
    pub(crate) async fn exchange(
        &mut self,
        request: &dyn AnyRequest,
        notices: Option<Notices<'_>>,
    ) -> Result<AnyResponse, CallError> {
        let older = older_brokers::downgrade(request, self.version(request.api())?);
        let sent = match &older {
            Some(older) => self.send_any(&**older),
            None => self.send_any(request),
        };
        let sent = sent.await?;

        let mut unsent = Bytes::new();
        if let Some(notices) = notices {
            poll_fn(|cx| self.poll_response_sending(notices, &mut unsent, cx)).await?;
        }
        let frame = self.receive_frame(sent.correlation_id, request.api()).await?;
        // The peer reads nothing while it writes a response, so the rest of a notice had to wait.
        self.writer.write_all(&unsent).await?;

        let mut response = request.decode_response(frame, sent.version)?;
        if let Some(older) = older {
            older_brokers::upgrade(&*older, &mut response);
        }
        Ok(response)
    }

    /// Sends notices until the response begins. `unsent` is the rest of the last one.
    fn poll_response_sending(
        &mut self,
        notices: Notices<'_>,
        unsent: &mut Bytes,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), CallError>> {
        while Pin::new(&mut self.reader).poll_fill_buf(cx)?.is_pending() {
            if unsent.is_empty() {
                ready!(Pin::new(&mut self.writer).poll_flush(cx))?;

                let request_data = ready!(notices(cx));
                let notice = EnvelopeRequest { request_data, ..EnvelopeRequest::default() };
                let client_id = Some(self.client_id.clone());
                *unsent = notice.to_frame(0, NOTICE_CORRELATION_ID, client_id)?;
                self.sent_bytes += unsent.len() as u64;
            }

            match ready!(Pin::new(&mut self.writer).poll_write(cx, unsent))? {
                0 => return Poll::Ready(Err(io::Error::from(io::ErrorKind::WriteZero).into())),
                written => unsent.advance(written),
            }
        }
        Poll::Ready(Ok(()))
    }

    pub(crate) fn free_buffer(&mut self) {
        self.reused = None;
    }

    /// The bytes that were sent and received since the last call.
    pub(crate) fn take_traffic(&mut self) -> (u64, u64) {
        (std::mem::take(&mut self.sent_bytes), std::mem::take(&mut self.received_bytes))
    }

    /// Sends without waiting for the response. The caller bounds the time.
    pub async fn send<R: Request>(&mut self, request: &R) -> Result<InFlightRequest<R>, CallError> {
        Ok(self.send_any(request).await?.typed())
    }

    async fn send_any(
        &mut self,
        request: &dyn AnyRequest,
    ) -> Result<InFlightRequest<()>, CallError> {
        let version = self.version(request.api())?.min(older_brokers::version_max(request));
        let is_idle = self.is_idle();
        if let Some(due) =
            self.session.take_if(|it| is_idle && self.env.clock().now() >= it.renew_at)
        {
            Box::pin(self.log_in(due.login, due.host)).await?;
        }
        self.send_version(request, version).await
    }

    /// Sends a request that the broker does not respond to: a produce request with acks=0.
    pub async fn send_unanswered<R: Request>(&mut self, request: &R) -> Result<(), CallError> {
        assert_eq!(self.next_response_id, self.next_correlation_id, "no response is outstanding");
        let _ = self.send(request).await?;
        self.next_response_id = self.next_correlation_id;
        Ok(())
    }

    async fn send_version(
        &mut self,
        request: &dyn AnyRequest,
        version: i16,
    ) -> Result<InFlightRequest<()>, CallError> {
        let correlation_id = self.next_correlation_id;
        let frame = request.to_frame(version, correlation_id, Some(self.client_id.clone()))?;
        self.next_correlation_id = correlation_id.wrapping_add(1);
        self.sent_bytes += frame.len() as u64;

        self.writer.write_all(&frame).await?;
        self.writer.flush().await?;
        Ok(InFlightRequest { correlation_id, version, request: PhantomData })
    }

    pub async fn receive<R: Request>(
        &mut self,
        sent: InFlightRequest<R>,
    ) -> Result<R::Response, CallError> {
        let frame = self.receive_frame(sent.correlation_id, R::API).await?;
        let (_, response) = decode_response::<R>(frame, sent.version)?;
        Ok(response)
    }

    async fn receive_frame(&mut self, expected: i32, api: ApiKey) -> Result<Bytes, CallError> {
        assert_eq!(expected, self.next_response_id, "answers are received in the order of sending");
        let len = self.reader.read_u32().await?;
        if len > self.frame_bytes_max {
            let len_max = self.frame_bytes_max;
            return Err(CallError::TooLarge { len: u64::from(len), len_max });
        }

        let len = len as usize;
        let now = self.env.clock().now();
        let is_reused = api == ApiKey::Fetch && (REUSED_BYTES_MIN..=READ_BYTES).contains(&len);
        let reused =
            self.reused.take_if(|reused| is_reused || now.since(reused.used) >= REUSED_IDLE_MAX);
        let mut frame =
            reused.filter(|_| is_reused).map_or_else(BytesMut::new, |reused| reused.bytes);
        while frame.len() < len {
            let missing = len - frame.len();
            frame.reserve(missing.min(READ_BYTES));
            if self.reader.read_buf(&mut (&mut frame).limit(missing)).await? == 0 {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
            }
        }
        if is_reused {
            self.reused = Some(ReusedBuffer { bytes: frame.split_off(len), used: now });
        }

        let frame = frame.freeze();
        self.received_bytes += 4 + len as u64;
        let got = correlation_id(&frame)?;
        if got != expected {
            return Err(CallError::CorrelationMismatch { got, expected });
        }
        self.next_response_id = self.next_response_id.wrapping_add(1);
        Ok(frame)
    }
}

/// Connects to an address of `host`, with TLS if that is configured.
pub(crate) async fn dial<E: Env>(
    env: &E,
    host: &str,
    address: SocketAddr,
    security: &ClientSecurity,
) -> io::Result<ConnOf<E>> {
    let conn = env.net().connect(address).await?;
    match &security.tls {
        // Boxed, because its state is large, and would be part of every call.
        Some(tls) => Box::pin(conn.connect_tls(tls, host)).await,
        None => Ok(conn),
    }
}

fn handshake_failure(error: CallError, expected: Option<&Identity>) -> io::Error {
    match (error, expected) {
        (CallError::ErrorResponse { code: ErrorCode::RebootstrapRequired }, Some(expected)) => {
            let (cluster_id, node) = (expected.cluster_id.clone(), expected.node);
            io::Error::other(OtherNode { cluster_id, node })
        }
        (CallError::Io(error), _) => error,
        (other, _) => io::Error::other(other),
    }
}

/// Which of several failures is reported. Many names have an address of a family that this machine cannot
/// reach, and that says nothing of the peer. A refusal counts only if the peer cannot be behind another address.
fn significance(error: &io::Error) -> u8 {
    use io::ErrorKind::{AddrNotAvailable, ConnectionRefused, NetworkUnreachable, NotFound};
    match error.kind() {
        NotFound | AddrNotAvailable | NetworkUnreachable => 0,
        ConnectionRefused => 1,
        _ => 2,
    }
}
