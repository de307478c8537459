//! Opens listeners, accepts connections, and closes them at a shutdown when their responses are sent.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_base::env::erased::net::{DynConn, DynListener};
use ottla_base::env::net::{Conn, Listener, Net};
use ottla_base::limits::bound::Bound;
use ottla_base::limits::log_limiter::LogLimiter;
use ottla_base::text::address::format_address;
use ottla_broker::Broker;
use ottla_broker::api::{ClientInfo, ListenerInfo};
use ottla_broker::clients::ClientEntry;
use ottla_config::values::listener::{BindAddress, Endpoint, ListenerRole, Listeners};
use ottla_security::acl::Operation;
use ottla_security::budget::{Budget, LARGE_LOGIN_FRAMES};
use tracing::{debug, info, warn};

use self::connections::{ConnectionSlot, Connections, Origin, TooManyConnections};
use self::pending::{Pending, PendingPeers};
use self::shutdown::Shutdown;
use crate::connection::Connection;
use crate::connection::close_reason::{CloseReason, LogKey};
use crate::connection::memory::RequestMemory;
use crate::login::handshake;
use crate::login::logins::Logins;
use crate::monitor;

mod connection_rates;
pub(crate) mod connections;
pub(crate) mod pending;
pub mod shutdown;

/// How long to wait after the system refused a connection, for example for lack of file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// How often a free port is drawn, if the other address family has it in use.
const FREE_PORT_ATTEMPTS_MAX: usize = 8;

#[derive(Debug, thiserror::Error)]
pub struct ListenError {
    pub name: String,
    pub host: String,
    pub port: u16,
    pub error: io::Error,
}

impl ListenError {
    pub(crate) fn new(at: &Endpoint, error: io::Error) -> ListenError {
        let Endpoint { listener: name, host, port } = at.clone();
        ListenError { name, host, port, error }
    }
}

impl std::fmt::Display for ListenError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let ListenError { name, host, port, error } = self;
        let address = format_address(host, *port);
        write!(f, "cannot listen on {name}://{address}: {error}{}", advice(name, error))
    }
}

fn advice(name: &str, error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrInUse if name == monitor::HTTP_NAME => {
            ". The port is taken: choose another with --http HOST:PORT, or none with --http off"
        }
        io::ErrorKind::AddrInUse if name == monitor::REGISTRY_NAME => {
            ". The port is taken: choose another with --schema-registry HOST:PORT"
        }
        io::ErrorKind::AddrInUse => {
            ". Another process uses this port: stop it, or choose another with --listen HOST:PORT"
        }
        io::ErrorKind::PermissionDenied => ". Ports below 1024 need privileges: choose another",
        io::ErrorKind::AddrNotAvailable => ". This machine has no such address",
        _ => "",
    }
}

/// A listener that has its port. It refuses connections until `listen` is called.
pub struct BoundListener {
    pub info: ListenerInfo,
    at: Endpoint,
    pub(crate) sockets: Vec<DynListener>,
}

impl BoundListener {
    /// The addresses, which share a port.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.sockets.iter().map(|socket| socket.local()).collect()
    }

    /// From now on connections wait to be accepted.
    pub(crate) fn listen(&mut self) -> Result<(), ListenError> {
        let listening = self.sockets.iter_mut().try_for_each(Listener::listen);
        listening.map_err(|error| ListenError::new(&self.at, error))
    }
}

/// Limits that hold for each connection or for all of them.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// `socket.request.max.bytes`.
    pub frame_bytes_max: i32,
    /// `connections.max.idle.ms`.
    pub idle_max: Duration,
    /// `queued.max.request.bytes`.
    pub queued_bytes_max: usize,
    /// How long a shutdown waits for clients to read their responses.
    pub drain_max: Duration,
    pub has_controller_listener: bool,
    /// Whether clients have another listener than the one that brokers use.
    pub has_separate_inter_broker_listener: bool,
}

/// The state that all connections share.
pub(crate) struct Shared {
    pub env: DynEnv,
    pub broker: Arc<Broker>,
    pub limits: Limits,
    pub memory: Arc<RequestMemory>,
    /// For the listeners of the controller: however busy clients keep a node, votes and heartbeats are read.
    pub controller_memory: Arc<RequestMemory>,
    /// For the connections of other brokers, so that replication waits for no client.
    pub broker_memory: Arc<RequestMemory>,
    pub connections: Connections,
    pub shutdown: Shutdown,
    /// Set if the metadata has other stores than those by which the first peers were admitted.
    pub first_trust_replaced: Shutdown,
    pub log_limiter: Mutex<LogLimiter<LogKey>>,
    pub logins: Arc<Logins>,
    pub large_login_frames: Budget,
    /// Connections above the quota of their address, which are closed in a moment.
    pub held_conns: AtomicUsize,
}

/// Binds one of `listeners`. On a machine with one address family, that one is sufficient.
pub async fn bind(
    env: &DynEnv,
    listeners: &Listeners,
    at: &Endpoint,
    role: ListenerRole,
) -> Result<BoundListener, ListenError> {
    let mut attempts = if at.port == 0 { FREE_PORT_ATTEMPTS_MAX } else { 1 };
    let sockets = loop {
        attempts -= 1;
        match bind_all(env, listeners.bind_address(at)).await {
            Err(error) if attempts > 0 && error.kind() == io::ErrorKind::AddrInUse => {}
            bound => break bound.map_err(|error| ListenError::new(at, error))?,
        }
    };
    let info = ListenerInfo { name: at.listener.as_str().into(), role };
    Ok(BoundListener { info, at: at.clone(), sockets })
}

/// Binds all sockets of a listener. They get the same port as the first one.
async fn bind_all(env: &DynEnv, at: BindAddress) -> io::Result<Vec<DynListener>> {
    let addresses = match at {
        BindAddress::Addresses(addresses) => addresses,
        BindAddress::Name { host, port } => env.net().resolve(&host, port).await?,
    };
    let mut sockets: Vec<DynListener> = Vec::new();
    for address in addresses {
        let port = sockets.first().map_or(address.port(), |first| first.local().port());
        let at = SocketAddr::new(address.ip(), port);
        if sockets.iter().any(|socket| socket.local() == at) {
            continue;
        }
        match env.net().bind(at).await {
            Ok(socket) => sockets.push(socket),
            Err(error) if !sockets.is_empty() && error.kind() != io::ErrorKind::AddrInUse => {
                debug!(%at, %error, "this machine lacks the address, listening without it");
            }
            Err(error) => return Err(error),
        }
    }
    if sockets.is_empty() {
        return Err(io::Error::new(io::ErrorKind::AddrNotAvailable, "the name has no address"));
    }
    Ok(sockets)
}

/// A server that accepts connections until it is stopped.
pub struct Server {
    pub(crate) shared: Arc<Shared>,
}

impl Server {
    /// A server that does not accept connections yet.
    pub(crate) fn new(env: &DynEnv, broker: Arc<Broker>, limits: Limits, logins: Logins) -> Server {
        let logins = Arc::new(logins);
        logins.start_tasks(&broker);
        let shared = Arc::new(Shared {
            env: env.clone(),
            broker,
            memory: Arc::new(RequestMemory::new(limits.queued_bytes_max)),
            controller_memory: Arc::new(RequestMemory::new(limits.queued_bytes_max)),
            broker_memory: Arc::new(RequestMemory::new(limits.queued_bytes_max)),
            connections: Connections::default(),
            limits,
            shutdown: Shutdown::default(),
            first_trust_replaced: Shutdown::default(),
            log_limiter: Mutex::default(),
            logins,
            large_login_frames: Budget::new(LARGE_LOGIN_FRAMES),
            held_conns: AtomicUsize::new(0),
        });
        Server { shared }
    }

    /// Accepts on these listeners from now on.
    pub fn accept(
        &self,
        listeners: impl IntoIterator<Item = BoundListener>,
    ) -> Result<(), ListenError> {
        for mut listener in listeners {
            listener.listen()?;
            let BoundListener { info, sockets, .. } = listener;
            let pending = handshake::is_needed(&self.shared, &info).then(Arc::default);
            for socket in sockets {
                let accepting = accept(self.shared.clone(), info.clone(), socket, pending.clone());
                spawn_for(info.role, &self.shared.env, "accept", accepting);
            }
        }
        Ok(())
    }

    /// Accepts no more connections, reads no more requests, writes the responses that are due, and returns
    /// when every connection is closed or `drain_max` is over.
    pub async fn stop(&self) {
        self.stop_within(self.shared.limits.drain_max).await;
    }

    /// As `stop`, for a shutdown that has less time for its clients.
    pub(super) async fn stop_within(&self, drain_max: Duration) {
        self.shared.shutdown.set();
        let drained = self.shared.connections.all_closed();
        if self.shared.env.clock().timeout(drain_max, drained).await.is_err() {
            let seconds = drain_max.as_secs_f64();
            warn!(seconds, "connections are still open; shutting down without waiting for them");
        }
    }
}

async fn accept(
    shared: Arc<Shared>,
    listener: ListenerInfo,
    socket: DynListener,
    pending: Option<Arc<PendingPeers>>,
) {
    let next = async || {
        let conn = connection_rates::admit(&shared, &listener, socket.accept().await?).await;
        if let Some(pending) = pending.as_ref().filter(|_| conn.is_some()) {
            let configured = shared.broker.settings().config.max_connections as usize;
            pending.make_room(shared.env.clock(), shared.env.conns_max().min(configured)).await;
        }
        io::Result::Ok(conn)
    };
    loop {
        let accepted = tokio::select! {
            biased;
            () = shared.shutdown.wait() => return,
            accepted = next() => accepted,
        };
        match accepted {
            Ok(Some(conn)) => accept_connection(&shared, &listener, conn, pending.as_ref()),
            Ok(None) => {}
            Err(error) => {
                if let Some(again) = shared.may_log(("accept", None)) {
                    warn!(listener = %listener.name, %error, again, "cannot accept a connection");
                }
                shared.env.clock().sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

fn accept_connection(
    shared: &Arc<Shared>,
    listener: &ListenerInfo,
    conn: DynConn,
    pending: Option<&Arc<PendingPeers>>,
) {
    let peer = conn.peer();
    match admit(shared, listener.role, peer) {
        Ok(admitted) => {
            debug!(%peer, listener = %listener.name, "connected");
            let pending = pending.map(|peers| peers.add(shared.env.clock().now()));
            let serving = serve(shared.clone(), listener.clone(), (conn, pending), admitted);
            let replaced = shared.first_trust_replaced.clone();
            // Only the listeners of controllers open before the metadata is known.
            if listener.role != ListenerRole::Controller
                || shared.broker.tls().server(&listener.name).is_none()
                || replaced.is_set()
            {
                spawn_for(listener.role, &shared.env, "connection", serving);
                return;
            }
            let serving = Box::pin(serving);
            shared.env.spawn_urgent("connection", async move {
                tokio::select! {
                    biased;
                    () = replaced.wait() => {}
                    () = serving => {}
                }
            });
        }
        Err(full) => log_refusal(shared, listener, peer, &full),
    }
}

/// Votes and heartbeats come in on the listeners of controllers.
fn spawn_for(
    role: ListenerRole,
    env: &DynEnv,
    name: &'static str,
    task: impl Future<Output = ()> + Send + 'static,
) {
    match role {
        ListenerRole::Controller => env.spawn_urgent(name, task),
        ListenerRole::Client | ListenerRole::InterBroker => env.spawn(name, task),
    };
}

impl Shared {
    /// See `LogLimiter::check`.
    pub(crate) fn may_log(&self, cause: LogKey) -> Option<u64> {
        let now = self.env.clock().now();
        self.log_limiter.lock().expect("nobody panics while counting").check(cause, now)
    }
}

/// A counted connection, and why it must be closed unless it comes from a node.
type Admitted = (ConnectionSlot, Option<TooManyConnections>);

fn admit(
    shared: &Shared,
    role: ListenerRole,
    peer: SocketAddr,
) -> Result<Admitted, TooManyConnections> {
    let (limits, settings) = (&shared.limits, shared.broker.settings());
    let has_other_brokers = shared.broker.image().brokers.len() > 1;
    let has_peers = limits.has_controller_listener || has_other_brokers;
    let acquire = |origin: Origin| {
        let conns_max = shared.env.conns_max();
        let conns_max = if has_peers { origin.share_of(conns_max) } else { conns_max };
        shared.connections.acquire(peer.ip(), origin, &settings.config, conns_max)
    };
    let origin = match role {
        ListenerRole::Controller => Origin::ControllerListener,
        ListenerRole::InterBroker if limits.has_separate_inter_broker_listener => Origin::Broker,
        ListenerRole::InterBroker | ListenerRole::Client => Origin::Client,
    };
    let is_shared = role == ListenerRole::InterBroker && origin == Origin::Client;
    match acquire(origin) {
        Err(full) if is_shared && has_other_brokers => match acquire(Origin::Unidentified) {
            Ok(slot) => Ok((slot, Some(full))),
            Err(_) => Err(full),
        },
        acquired => acquired.map(|slot| (slot, None)),
    }
}

/// Lets a connection that calls itself a broker's pass `full`, a limit of clients. Anybody can send
/// such a client id, so its user must also have the right of a broker.
pub(crate) fn admit_broker(
    shared: &Shared,
    client: &ClientInfo,
    place: &mut ConnectionSlot,
    full: TooManyConnections,
) -> Result<(), TooManyConnections> {
    let access = shared.broker.access(client.principal(), client.peer.ip(), "");
    if !access.allows_cluster(Operation::ClusterAction) {
        return Err(full);
    }

    place.on_identified(&shared.broker.settings().config)
}

fn log_refusal(
    shared: &Shared,
    listener: &ListenerInfo,
    peer: SocketAddr,
    full: &TooManyConnections,
) {
    if let Some(again) = shared.may_log(("full", None)) {
        warn!(%peer, listener = %listener.name, %full, again, "connection refused");
    }
}

/// The connection counts as open in `ottla client list` until the result is dropped.
fn list_client<'a>(shared: &'a Shared, client: &ClientInfo) -> ClientEntry<'a> {
    let ClientInfo { peer, listener, record, .. } = client;
    // Only nodes stay connected to a controller's listener. `Connection` recognizes the others.
    if listener.role == ListenerRole::Controller {
        record.on_node_recognized();
    }

    let now = shared.env.clock().now();
    shared.broker.clients().add(
        *peer,
        listener.name.clone(),
        client.principal(),
        record.clone(),
        now,
    )
}

async fn serve(
    shared: Arc<Shared>,
    listener: ListenerInfo,
    (conn, pending): (DynConn, Option<Pending>),
    (mut place, full): Admitted,
) {
    let peer = conn.peer();
    // Boxed, so that its state is no part of a connection that is served.
    let established = Box::pin(async {
        let establishing = handshake::establish(&shared, &listener, conn, full.is_some());
        let Some(pending) = pending else { return establishing.await };
        let wait_max = shared.env.duration(Bound::Login);
        tokio::select! {
            biased;
            done = pending.run(shared.env.clock(), wait_max, establishing) => done?,
            () = shared.shutdown.wait() => Err(CloseReason::Shutdown),
        }
    });
    let (closed, client) = match established.await {
        Ok(Some(mut established)) => {
            if let Some(full) = full
                && let Err(full) = admit_broker(&shared, &established.client, &mut place, full)
            {
                return log_refusal(&shared, &listener, peer, &full);
            }
            let client = established.client.clone();
            let mut entry =
                shared.broker.open_connections().add(listener.role, established.closer.take());
            let _listed = list_client(&shared, &client);
            let closed = tokio::select! {
                biased;
                () = entry.closed() => CloseReason::Stuck,
                closed = Connection::new(shared.clone(), established).run() => closed,
            };
            if closed.is_rejection() {
                client.record.on_rejected(&closed.to_string(), shared.env.clock().now());
            }
            (closed, Some(client))
        }
        Ok(None) => {
            return log_refusal(
                &shared,
                &listener,
                peer,
                &full.expect("only then must it be a node"),
            );
        }
        Err(closed) => (closed, None),
    };
    drop(place);
    let software = client.as_ref().and_then(|client| client.software.get());
    let software = || software.map(|(name, version)| format!("{name} {version}"));
    match closed.log_key() {
        None => debug!(%peer, software = software(), why = %closed, "disconnected"),
        Some(cause) => {
            if let Some(again) = shared.may_log(cause) {
                let principal =
                    client.as_ref().map(|it| it.principal()).filter(|it| !it.is_anonymous());
                let principal = principal.map(ToString::to_string);
                info!(%peer, principal, software = software(), why = %closed, again, "connection closed");
            }
        }
    }
}
