//! Connections to the other nodes of a cluster, kept between calls: one for each address and purpose.
//!
//! A node answers the requests of one connection in their order, so requests that may wait long have a
//! purpose of their own. Each call is made once, because only the caller knows whether it may be repeated
//! after an error.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::Notify;

use super::connection::Connection;
use super::{CallError, ClientOptions};
use crate::env::Env;
use crate::env::clock::Clock;
use crate::protocol::messages::response_header::ResponseHeader;
use crate::protocol::wire::Request;

/// Host and port.
pub type Address = (String, u16);

/// A handle; clones share the connections.
pub struct ConnectionPool<E: Env> {
    shared: Arc<Shared<E>>,
}

struct Shared<E: Env> {
    env: E,
    options: ClientOptions,
    slots: Mutex<Slots<E>>,
}

type Slots<E> = BTreeMap<(Address, &'static str), Arc<Slot<E>>>;

struct Slot<E: Env> {
    /// `None` before the first call, and after a failed one.
    connection: tokio::sync::Mutex<Option<Connection<E>>>,
    aborted: Notify,
}

impl<E: Env> Clone for ConnectionPool<E> {
    fn clone(&self) -> ConnectionPool<E> {
        ConnectionPool { shared: self.shared.clone() }
    }
}

impl<E: Env> ConnectionPool<E> {
    pub fn new(env: &E, options: ClientOptions) -> ConnectionPool<E> {
        let shared = Shared { env: env.clone(), options, slots: Mutex::default() };
        ConnectionPool { shared: Arc::new(shared) }
    }

    /// Sends one request. `limit` bounds everything: waiting for earlier calls, connecting, and the
    /// response.
    pub async fn call<R: Request>(
        &self,
        to: &Address,
        purpose: &'static str,
        request: &R,
        limit: Duration,
    ) -> Result<(ResponseHeader, R::Response), CallError> {
        let Shared { env, options, .. } = &*self.shared;
        let slot = self.slot(to, purpose);
        let exchange = async {
            let mut place = slot.connection.lock().await;
            // The peer closes a connection that is idle for long, and may have restarted since.
            place.take_if(Connection::is_closed);
            // The connection is put back only after its response was read. Otherwise the next call would
            // read the response to this one.
            let mut connection = match place.take() {
                Some(open) => open,
                None => Connection::connect(env, std::slice::from_ref(to), options).await?,
            };
            let answer = connection.exchange(request).await?;
            *place = Some(connection);
            Ok(answer)
        };
        let timed_out = CallError::TimedOut { api: R::API, limit };
        tokio::select! {
            biased;
            answer = env.clock().timeout(limit, exchange) => answer.unwrap_or(Err(timed_out)),
            () = slot.aborted.notified() => {
                Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the node is gone").into())
            }
        }
    }

    /// Fails the calls that wait for this address, and closes its idle connections. To be called when the process
    /// there is known to be gone: a machine that lost its power has closed nothing, so calls would wait until their
    /// limit.
    pub fn abort_calls(&self, to: &Address) {
        for (_, slot) in self.slots().extract_if(.., |(address, _), _| address == to) {
            slot.aborted.notify_waiters();
        }
    }

    fn slot(&self, to: &Address, purpose: &'static str) -> Arc<Slot<E>> {
        let unused =
            || Arc::new(Slot { connection: tokio::sync::Mutex::default(), aborted: Notify::new() });
        self.slots().entry((to.clone(), purpose)).or_insert_with(unused).clone()
    }

    fn slots(&self) -> MutexGuard<'_, Slots<E>> {
        self.shared.slots.lock().expect("nothing panics while it holds the slots")
    }
}
