//! A client for calls that run side by side. Each call borrows the connection to its broker, or opens one.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::NodeId;
use ottla_protocol::api::ApiKey;
use ottla_protocol::messages::metadata_request::MetadataRequest;

use super::any_request::{AnyRequest, AnyResponse};
use super::{CallError, Client};

pub struct SharedClient<E: Env> {
    clock: E::Clock,
    /// Has the addresses of the brokers, and the connections that no call uses.
    idle: Mutex<Client<E>>,
    has_connected: AtomicBool,
}

impl<E: Env> SharedClient<E> {
    pub fn new(client: &Client<E>) -> SharedClient<E> {
        let mut idle = Client { reconnects_silently: true, ..client.duplicate() };
        for api in [ApiKey::OffsetCommit, ApiKey::OffsetFetch] {
            // Operators know topics by name, and later versions have only their ids.
            let newest = idle.options.versions_max.entry(api).or_insert(i16::MAX);
            *newest = (*newest).min(9);
        }

        let has_connected =
            AtomicBool::new(!client.brokers.is_empty() || !client.connections.is_empty());
        SharedClient { clock: client.env.clock().clone(), idle: Mutex::new(idle), has_connected }
    }

    /// A client with connections of its own, for one call at a time. Two calls to a broker have
    /// used the same connection, unless a call has failed between them.
    pub fn exclusive(&self) -> SharedClient<E> {
        let exclusive = SharedClient::new(&self.idle());
        exclusive.idle().reconnects_silently = false;
        exclusive
    }

    pub fn clock(&self) -> &E::Clock {
        &self.clock
    }

    pub fn request_timeout(&self) -> Duration {
        self.idle().options.request_timeout()
    }

    pub fn knows_a_broker(&self) -> bool {
        self.has_connected.load(Ordering::Relaxed)
    }

    /// For one particular broker, `limit` includes the time to connect.
    pub async fn call(
        &self,
        node: Option<NodeId>,
        request: &dyn AnyRequest,
        limit: Duration,
    ) -> Result<AnyResponse, CallError> {
        let Some(broker) = node else { return self.send(None, request, limit).await };

        let has_address = self.idle().brokers.contains_key(&broker);
        if !has_address {
            let brokers =
                MetadataRequest { topics: Some(Vec::new()), ..MetadataRequest::default() };
            self.send(None, &brokers, limit).await?;
        }

        tokio::select! {
            biased;
            response = self.send(node, request, limit) => response,
            () = self.clock.sleep(limit) => {
                let message = format!("no response within {}s", limit.as_secs_f64());
                Err(io::Error::new(io::ErrorKind::TimedOut, message).into())
            }
        }
    }

    async fn send(
        &self,
        node: Option<NodeId>,
        request: &dyn AnyRequest,
        limit: Duration,
    ) -> Result<AnyResponse, CallError> {
        let mut client = self.lend(node);
        if request.api() == ApiKey::Envelope {
            // Brokers serve Ottla's own calls in it, and do not advertise that.
            let mut connection = client.take_connection(node).await?;
            connection.assume_served(ApiKey::Envelope, 0);
            client.put_back(node, connection);
        }
        let response = client.call_any(node, request, limit).await;

        let mut idle = self.idle();
        if let (Some(broker), Err(CallError::Unreachable { .. })) = (node, &response) {
            // It may listen elsewhere now, so the next call asks for its address.
            idle.brokers.remove(&broker);
        }
        let response = response?;

        self.has_connected.store(true, Ordering::Relaxed);
        idle.connections.extend(client.connections);
        if node.is_none() {
            idle.any_peer = client.any_peer;
        }
        if let Some(metadata) = response.body::<MetadataRequest>() {
            idle.learn_brokers(metadata);
        }
        Ok(response)
    }

    fn lend(&self, node: Option<NodeId>) -> Client<E> {
        let mut idle = self.idle();
        let mut client = idle.duplicate();
        client.any_peer.clone_from(&idle.any_peer);

        if let Some(connection) = idle.connections.remove(&node) {
            client.put_back(node, connection);
        }
        client
    }

    fn idle(&self) -> MutexGuard<'_, Client<E>> {
        self.idle.lock().expect("nothing panics while it holds the client")
    }
}
