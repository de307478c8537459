//! Opens listeners, accepts connections, and closes them at a shutdown when their responses are sent.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use tracing::{debug, info, warn};

use crate::api::{ClientInfo, ListenerInfo};
use crate::broker::Broker;
use crate::config::listener::{BindAddress, Endpoint, ListenerRole, Listeners};
use crate::env::clock::Clock;
use crate::env::net::{Conn, Listener, Net};
use crate::env::{ConnOf, Env};
use crate::types::address::format_address;

use self::connection::Connection;
use self::connections::{ConnectionSlot, Connections, Origin, TooManyConnections};
use self::log_limiter::LogLimiter;
use self::memory::RequestMemory;
use self::shutdown::Shutdown;

mod close_reason;
mod connection;
mod connections;
pub mod format;
mod incoming;
mod log_limiter;
mod memory;
pub mod node;
mod offloaded;
pub mod recover_quorum;
pub mod shutdown;
#[cfg(test)]
mod tests;

/// How long to wait after the system refused a connection, for example for lack of file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// How long a connection above the limits of clients may take to show that it comes from a node.
const IDENTIFICATION_WAIT_MAX: Duration = Duration::from_secs(1);

/// How often a free port is drawn, if the other address family has it in use.
const FREE_PORT_ATTEMPTS_MAX: usize = 8;

#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {name}://{}: {error}{}", format_address(.host, *.port), advice(.error))]
pub struct ListenError {
    pub name: String,
    pub host: String,
    pub port: u16,
    pub error: io::Error,
}

impl ListenError {
    fn new(at: &Endpoint, error: io::Error) -> ListenError {
        let Endpoint { listener: name, host, port } = at.clone();
        ListenError { name, host, port, error }
    }
}

fn advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrInUse => {
            ". Another process uses this port: stop it, or choose another with --listen HOST:PORT"
        }
        io::ErrorKind::PermissionDenied => ". Ports below 1024 need privileges: choose another",
        io::ErrorKind::AddrNotAvailable => ". This machine has no such address",
        _ => "",
    }
}

/// A listener that has its port. It refuses connections until `listen` is called.
pub struct BoundListener<E: Env> {
    pub info: ListenerInfo,
    at: Endpoint,
    sockets: Vec<<E::Net as Net>::Listener>,
}

impl<E: Env> BoundListener<E> {
    /// The addresses, which share a port.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.sockets.iter().map(|socket| socket.local()).collect()
    }

    /// From now on connections wait to be accepted.
    fn listen(&mut self) -> Result<(), ListenError> {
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
struct Shared<E: Env> {
    env: E,
    broker: Arc<Broker<E>>,
    limits: Limits,
    memory: Arc<RequestMemory>,
    /// For the listeners of the controller: however busy clients keep a node, votes and heartbeats are read.
    controller_memory: Arc<RequestMemory>,
    connections: Connections,
    shutdown: Shutdown,
    log_limiter: LogLimiter,
}

/// Binds one of `listeners`. On a machine with one address family, that one is sufficient.
pub async fn bind<E: Env>(
    env: &E,
    listeners: &Listeners,
    at: &Endpoint,
    role: ListenerRole,
) -> Result<BoundListener<E>, ListenError> {
    let mut attempts = if at.port == 0 { FREE_PORT_ATTEMPTS_MAX } else { 1 };
    let sockets = loop {
        attempts -= 1;
        match bind_all::<E>(env, listeners.bind_address(at)).await {
            Err(error) if attempts > 0 && error.kind() == io::ErrorKind::AddrInUse => {}
            bound => break bound.map_err(|error| ListenError::new(at, error))?,
        }
    };
    let info = ListenerInfo { name: at.listener.as_str().into(), role };
    Ok(BoundListener { info, at: at.clone(), sockets })
}

/// Binds all sockets of a listener. They get the same port as the first one.
async fn bind_all<E: Env>(env: &E, at: BindAddress) -> io::Result<Vec<<E::Net as Net>::Listener>> {
    let addresses = match at {
        BindAddress::Addresses(addresses) => addresses,
        BindAddress::Name { host, port } => env.net().resolve(&host, port).await?,
    };
    let mut sockets: Vec<<E::Net as Net>::Listener> = Vec::new();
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
pub struct Server<E: Env> {
    shared: Arc<Shared<E>>,
}

impl<E: Env> Server<E> {
    /// A server that does not accept connections yet.
    pub fn new(env: &E, broker: Arc<Broker<E>>, limits: Limits) -> Server<E> {
        let shared = Arc::new(Shared {
            env: env.clone(),
            broker,
            memory: Arc::new(RequestMemory::new(limits.queued_bytes_max)),
            controller_memory: Arc::new(RequestMemory::new(limits.queued_bytes_max)),
            connections: Connections::default(),
            limits,
            shutdown: Shutdown::default(),
            log_limiter: LogLimiter::default(),
        });
        Server { shared }
    }

    /// Accepts on these listeners from now on.
    pub fn accept(
        &self,
        listeners: impl IntoIterator<Item = BoundListener<E>>,
    ) -> Result<(), ListenError> {
        for mut listener in listeners {
            listener.listen()?;
            let BoundListener { info, sockets, .. } = listener;
            for socket in sockets {
                let accepting = accept(self.shared.clone(), info.clone(), socket);
                self.shared.env.spawn("accept", accepting);
            }
        }
        Ok(())
    }

    /// Accepts no more connections, reads no more requests, writes the responses that are due, and returns
    /// when every connection is closed or `drain_max` is over.
    pub async fn stop(&self) {
        self.shared.shutdown.set();
        let drained = self.shared.connections.all_closed();
        let drain_max = self.shared.limits.drain_max;
        if self.shared.env.clock().timeout(drain_max, drained).await.is_err() {
            let seconds = drain_max.as_secs_f64();
            warn!(seconds, "connections are still open; shutting down without waiting for them");
        }
    }
}

async fn accept<E: Env>(
    shared: Arc<Shared<E>>,
    listener: ListenerInfo,
    socket: <E::Net as Net>::Listener,
) {
    loop {
        let accepted = tokio::select! {
            biased;
            () = shared.shutdown.wait() => return,
            accepted = socket.accept() => accepted,
        };
        match accepted {
            Ok(conn) => accept_connection(&shared, &listener, conn),
            Err(error) => {
                if let Some(again) =
                    shared.log_limiter.check(("accept", None), shared.env.clock().now())
                {
                    warn!(listener = %listener.name, %error, again, "cannot accept a connection");
                }
                shared.env.clock().sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

fn accept_connection<E: Env>(shared: &Arc<Shared<E>>, listener: &ListenerInfo, conn: ConnOf<E>) {
    let peer = conn.peer();
    match admit(shared, listener.role, peer) {
        Ok(admitted) => {
            debug!(%peer, listener = %listener.name, "connected");
            shared.env.spawn("connection", serve(shared.clone(), listener.clone(), conn, admitted));
        }
        Err(full) => log_refusal(shared, listener, peer, &full),
    }
}

/// A counted connection, and why it must be closed unless it comes from a node.
type Admitted = (ConnectionSlot, Option<TooManyConnections>);

fn admit<E: Env>(
    shared: &Shared<E>,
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

fn log_refusal<E: Env>(
    shared: &Shared<E>,
    listener: &ListenerInfo,
    peer: SocketAddr,
    full: &TooManyConnections,
) {
    if let Some(again) = shared.log_limiter.check(("full", None), shared.env.clock().now()) {
        warn!(%peer, listener = %listener.name, %full, again, "connection refused");
    }
}

async fn serve<E: Env>(
    shared: Arc<Shared<E>>,
    listener: ListenerInfo,
    conn: ConnOf<E>,
    (mut place, full): Admitted,
) {
    let (peer, software, heartbeat) = (conn.peer(), OnceLock::new(), Mutex::default());
    let client = Arc::new(ClientInfo { peer, listener, software, heartbeat });
    let mut connection = Connection::new(shared.clone(), conn, client.clone());
    if let Some(full) = full {
        let identified =
            shared.env.clock().timeout(IDENTIFICATION_WAIT_MAX, connection.is_from_node());
        if !identified.await.unwrap_or(false) {
            return log_refusal(&shared, &client.listener, peer, &full);
        }
        place.on_identified();
    }
    let closed = connection.run().await;
    drop(place);
    let software = || client.software.get().map(|(name, version)| format!("{name} {version}"));
    match closed.log_key() {
        None => debug!(%peer, software = software(), why = %closed, "disconnected"),
        Some(cause) => {
            if let Some(again) = shared.log_limiter.check(cause, shared.env.clock().now()) {
                info!(%peer, software = software(), why = %closed, again, "connection closed");
            }
        }
    }
}
