//! Connections to the other nodes of a cluster, kept between calls: one for each node and purpose.
//!
//! A node answers the requests of one connection in their order, so requests that may wait long have a
//! purpose of their own. Each call is made once, because only the caller knows whether it may be repeated
//! after an error.
//!
//! An address may lead to another node than it did, so a new connection says which node it expects
//! (KIP-1242). A peer that cannot confirm that gets a new connection from time to time.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard};
use std::task::Poll;
use std::time::Duration;
use std::{fmt, io};

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::Boxed;
use ottla_base::env::shards::Shards;
use ottla_base::limits::bound::Bound;
use ottla_base::metrics::Counter;
use ottla_base::text::address::format_address;
use ottla_base::types::{Instant, NodeId};
use ottla_protocol::api::ApiKey;
use ottla_protocol::messages::response_header::ResponseHeader;
use ottla_protocol::wire::{Request, Text};
use tokio::sync::Notify;

use super::any_request::{AnyRequest, AnyResponse};
use super::connection::{Connection, Identity, Notices};
use super::security::ClientSecurity;
use super::{CallError, ClientOptions};

/// Host and port.
pub type Address = (String, u16);

/// A node, and where it is expected.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Peer {
    /// Negative if any node will do, as for a bootstrap server.
    pub id: NodeId,
    pub address: Address,
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format_address(&self.address.0, self.address.1))
    }
}

/// A handle; clones share the connections.
pub struct ConnectionPool<E: Env> {
    shared: Arc<Shared<E>>,
}

struct Shared<E: Env> {
    env: E,
    options: ClientOptions,
    security: ClientSecurity,
    /// Set if this is the pool of a node.
    cluster_id: Option<Text>,
    is_cluster_confirmed: AtomicBool,
    slots: Shards<Slots<E>>,
    traffic: PoolTraffic,
}

/// Of all calls of a pool. Bytes count when their call has a response.
#[derive(Debug, Default)]
pub struct PoolTraffic {
    pub requests: Counter,
    pub responses: Counter,
    pub sent_bytes: Counter,
    pub received_bytes: Counter,
}

/// By peer, purpose and lane.
type Slots<E> = BTreeMap<(Peer, &'static str, u32), Arc<Slot<E>>>;

struct Slot<E: Env> {
    /// `None` before the first call, and after a failed one.
    connection: tokio::sync::Mutex<Option<Pooled<E>>>,
    aborted: Notify,
}

struct Pooled<E: Env> {
    connection: Connection<E>,
    /// Set if it is unknown who answers.
    renew_at: Option<Instant>,
}

impl PoolTraffic {
    fn on_response(&self, (sent_bytes, received_bytes): (u64, u64)) {
        self.responses.add(1);
        self.sent_bytes.add(sent_bytes);
        self.received_bytes.add(received_bytes);
    }
}

impl<E: Env> Clone for ConnectionPool<E> {
    fn clone(&self) -> ConnectionPool<E> {
        ConnectionPool { shared: self.shared.clone() }
    }
}

impl<E: Env> ConnectionPool<E> {
    pub fn new(env: &E, options: ClientOptions) -> ConnectionPool<E> {
        ConnectionPool::with_cluster(env, options, ClientSecurity::default(), None)
    }

    /// A pool like this one whose connections use TLS, a login or both. It shares no connections with this one.
    pub fn with_security(self, security: ClientSecurity) -> ConnectionPool<E> {
        let Shared { env, options, cluster_id, .. } = &*self.shared;
        ConnectionPool::with_cluster(env, options.clone(), security, cluster_id.clone())
    }

    /// The pool of a node of this cluster.
    pub fn of_node(env: &E, options: ClientOptions, cluster_id: &str) -> ConnectionPool<E> {
        ConnectionPool::with_cluster(
            env,
            options,
            ClientSecurity::default(),
            Some(Text::new(cluster_id)),
        )
    }

    fn with_cluster(
        env: &E,
        options: ClientOptions,
        security: ClientSecurity,
        cluster_id: Option<Text>,
    ) -> Self {
        let env = env.clone();
        let slots = Shards::default();
        let is_cluster_confirmed = AtomicBool::new(false);
        let traffic = PoolTraffic::default();
        let shared =
            Shared { env, options, security, cluster_id, is_cluster_confirmed, slots, traffic };
        ConnectionPool { shared: Arc::new(shared) }
    }

    pub fn traffic(&self) -> &PoolTraffic {
        &self.shared.traffic
    }

    pub fn is_plaintext(&self) -> bool {
        self.shared.security.is_plaintext()
    }

    /// To be called when the quorum has accepted this node. Until then its own cluster id may be the wrong
    /// one, so a peer that denies the expected identity is called all the same: its response tells why.
    pub fn confirm_cluster(&self) {
        self.shared.is_cluster_confirmed.store(true, Ordering::Relaxed);
    }

    /// Sends one request to whoever answers at the address. `limit` bounds everything: waiting for earlier
    /// calls, connecting, and the response.
    pub async fn call<R: Request>(
        &self,
        to: &Address,
        purpose: &'static str,
        request: &R,
        limit: Duration,
    ) -> Result<(ResponseHeader, R::Response), CallError> {
        let anybody = Peer { id: NodeId(-1), address: to.clone() };
        self.call_node(&anybody, purpose, request, limit).await
    }

    /// As `call`, but fails if another node answers at the address.
    pub async fn call_node<R: Request>(
        &self,
        to: &Peer,
        purpose: &'static str,
        request: &R,
        limit: Duration,
    ) -> Result<(ResponseHeader, R::Response), CallError> {
        self.call_in_lane(to, purpose, 0, request, limit).await
    }

    /// As `call_node`. Each lane of a purpose has a connection of its own.
    pub async fn call_in_lane<R: Request>(
        &self,
        to: &Peer,
        purpose: &'static str,
        lane: u32,
        request: &R,
        limit: Duration,
    ) -> Result<(ResponseHeader, R::Response), CallError> {
        let response = self.call_any(to, purpose, lane, request, limit).await?;
        Ok((response.header.clone(), response.into_body::<R>()))
    }

    /// As `call_in_lane`, and sends `notices` on the same connection until the response begins.
    pub async fn call_with_notices<R: Request>(
        &self,
        to: &Peer,
        purpose: &'static str,
        lane: u32,
        request: &R,
        notices: Option<Notices<'_>>,
        limit: Duration,
    ) -> Result<R::Response, CallError> {
        let response = Box::pin(self.exchange(to, purpose, lane, request, notices, limit)).await?;
        Ok(response.into_body::<R>())
    }

    pub fn call_any<'a>(
        &'a self,
        to: &'a Peer,
        purpose: &'static str,
        lane: u32,
        request: &'a dyn AnyRequest,
        limit: Duration,
    ) -> Boxed<'a, Result<AnyResponse, CallError>> {
        Box::pin(self.exchange(to, purpose, lane, request, None, limit))
    }

    async fn exchange(
        &self,
        to: &Peer,
        purpose: &'static str,
        lane: u32,
        request: &dyn AnyRequest,
        notices: Option<Notices<'_>>,
        limit: Duration,
    ) -> Result<AnyResponse, CallError> {
        let clock = self.shared.env.clock();
        let slot = self.slot(to, purpose, lane);
        let exchange = async {
            let mut place = slot.connection.lock().await;
            // The peer closes a connection that is idle for long, and may have restarted since.
            place.take_if(|pooled| pooled.connection.is_closed());
            // The connection is put back only after its response was read. Otherwise the next call would
            // read the response to this one.
            let mut pooled = match place.take() {
                Some(open) if open.renew_at.is_none_or(|at| clock.now() < at) => open,
                // Boxed, because it is rare, and larger than all the rest of a call.
                old => Box::pin(self.renew(to, old)).await?,
            };
            if request.api() == ApiKey::Envelope {
                // Brokers serve it to each other without advertising it.
                pooled.connection.assume_served(request.api(), 0);
            }
            self.traffic().requests.add(1);
            let answer = pooled.connection.exchange(request, notices).await?;
            self.traffic().on_response(pooled.connection.take_traffic());
            *place = Some(pooled);
            Ok(answer)
        };
        let timed_out = CallError::TimedOut { api: request.api(), limit };
        tokio::select! {
            biased;
            answer = clock.timeout(limit, exchange) => answer.unwrap_or(Err(timed_out)),
            () = slot.aborted.notified() => {
                Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the node is gone").into())
            }
        }
    }

    /// A new connection. The `old` one stays if it turns out to be right, or while the peer accepts no other.
    async fn renew(&self, to: &Peer, mut old: Option<Pooled<E>>) -> Result<Pooled<E>, CallError> {
        let Shared { env, options, security, cluster_id, is_cluster_confirmed, .. } = &*self.shared;
        if let Some(Pooled { mut connection, renew_at }) = old.take() {
            match connection.verify(options.request_timeout()).await {
                Ok(true) => return Ok(Pooled { connection, renew_at: None }),
                Ok(false) => old = Some(Pooled { connection, renew_at }),
                Err(_) => {}
            }
        }
        let addresses = std::slice::from_ref(&to.address);
        let mut age_max = self.shared.env.duration(Bound::UnverifiedConnection);
        let connection = match (self.connect(to).await, old) {
            (Ok(connection), _) => connection,
            (Err(error), _)
                if error.is_other_node() && !is_cluster_confirmed.load(Ordering::Relaxed) =>
            {
                age_max = Duration::ZERO;
                Connection::connect_secure(env, addresses, options, security).await?
            }
            (Err(error), Some(old)) if !error.is_other_node() => old.connection,
            (Err(error), _) => return Err(error),
        };
        let is_doubtful = cluster_id.is_some() && !connection.is_verified();
        Ok(Pooled { connection, renew_at: is_doubtful.then(|| env.clock().now().after(age_max)) })
    }

    /// A connection to this node that is not kept here.
    pub async fn connect(&self, to: &Peer) -> Result<Connection<E>, CallError> {
        let Shared { env, options, security, cluster_id, .. } = &*self.shared;
        let cluster_id = cluster_id.clone().filter(|_| to.id.0 >= 0);
        let expected = cluster_id.map(|cluster_id| Identity { cluster_id, node: to.id });
        let addresses = std::slice::from_ref(&to.address);
        Connection::connect_to(env, addresses, expected.as_ref(), options, security).await
    }

    /// Whether a process at this address proves to be this node of this cluster.
    pub async fn is_running(&self, node: &Peer) -> bool {
        let Ok(mut connection) = self.connect(node).await else { return false };
        connection.verify(self.shared.options.request_timeout()).await.unwrap_or(false)
    }

    /// Returns when the peer closes the idle connection of this purpose. Another call on it meanwhile may
    /// make this miss the end.
    pub async fn closed(&self, to: &Peer, purpose: &'static str) {
        let slot = self.slot(to, purpose, 0);
        poll_fn(|cx| {
            let Ok(mut place) = slot.connection.try_lock() else { return Poll::Pending };
            let closed = place.take_if(|pooled| pooled.connection.poll_closed(cx).is_ready());
            closed.map_or(Poll::Pending, |_| Poll::Ready(()))
        })
        .await;
    }

    /// To be called when no call in this lane is expected for long.
    pub fn free_buffer(&self, node: NodeId, purpose: &'static str, lane: u32) {
        for ((peer, used_for, in_lane), slot) in self.slots_of(node).iter() {
            if (peer.id, *used_for, *in_lane) == (node, purpose, lane)
                && let Ok(mut place) = slot.connection.try_lock()
                && let Some(pooled) = &mut *place
            {
                pooled.connection.free_buffer();
            }
        }
    }

    /// Fails the calls that wait for this address, and closes its idle connections. To be called when the process
    /// there is known to be gone: a machine that lost its power has closed nothing, so calls would wait until their
    /// limit.
    pub fn abort_calls(&self, to: &Address) {
        self.abort_where(|peer| peer.address == *to);
    }

    /// As `abort_calls`, but calls to another node that has this address by now go on.
    pub fn abort_calls_to_node(&self, to: &Peer) {
        self.abort_where(|peer| peer == to);
    }

    fn abort_where(&self, is_lost: impl Fn(&Peer) -> bool) {
        for mut slots in self.shared.slots.each() {
            for (_, slot) in slots.extract_if(.., |(peer, ..), _| is_lost(peer)) {
                slot.aborted.notify_waiters();
            }
        }
    }

    fn slot(&self, to: &Peer, purpose: &'static str, lane: u32) -> Arc<Slot<E>> {
        let key = (to.clone(), purpose, lane);
        let mut slots = self.slots_of(to.id);
        if let Some(slot) = slots.get(&key) {
            return slot.clone();
        }
        // A node may have another address after each restart.
        let has_moved = |peer: &Peer| to.id.0 >= 0 && peer.id == to.id && peer != to;
        slots.retain(|(peer, used_for, _), _| *used_for != purpose || !has_moved(peer));
        let unused = Slot { connection: tokio::sync::Mutex::default(), aborted: Notify::new() };
        slots.entry(key).or_insert(Arc::new(unused)).clone()
    }

    fn slots_of(&self, node: NodeId) -> MutexGuard<'_, Slots<E>> {
        self.shared.slots.lock(node.0.cast_unsigned())
    }
}

#[cfg(test)]
mod tests;
