//! Chooses the threads on which a request runs: that of its connection, or others within the share of its peer.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use super::Connection;
use crate::api::offloaded::poll_offloaded;
use crate::api::table::Class;
use crate::api::{ClientInfo, Response, ResponseFuture};
use crate::broker::Broker;
use crate::config::listener::ListenerRole;
use crate::env::Env;
use crate::env::clock::Clock;
use crate::protocol::api::ApiKey;
use crate::security::acl::Operation;
use crate::server::incoming::IncomingFrame;
use crate::server::memory::RequestMemory;

struct Job {
    broker: Arc<Broker>,
    client: Arc<ClientInfo>,
    memory: Arc<RequestMemory>,
    api: i16,
    is_broker: bool,
}

impl Connection {
    pub(super) fn schedule(
        &self,
        api: i16,
        incoming: IncomingFrame,
        response: ResponseFuture,
    ) -> ResponseFuture {
        let job = || Job {
            broker: self.shared.broker.clone(),
            client: self.client.clone(),
            memory: self.memory.clone(),
            api,
            is_broker: self.is_broker,
        };
        if incoming.is_expensive() {
            return Box::pin(job().run_offloaded(response));
        }
        // Records have bounds of their own, and votes and heartbeats never wait for a turn.
        if incoming.class != Class::Plain || self.client.listener.role == ListenerRole::Controller {
            return response;
        }

        Box::pin(job().run_in_place(response))
    }
}

impl Job {
    /// Moves to other threads as soon as a step of its peer has taken too long.
    async fn run_in_place(self, mut response: ResponseFuture) -> Response {
        let env = self.broker.env();
        let threads = self.broker.threads();
        let spender = || self.client.spender();
        let answered = poll_fn(|cx| {
            let now = env.clock().now();
            if threads.is_demoted(spender, now) {
                return Poll::Ready(None);
            }
            let before = env.thread_time();
            let polled = response.as_mut().poll(cx);
            threads.on_step(spender, env.thread_time().saturating_sub(before), now);
            polled.map(Some)
        })
        .await;

        match answered {
            Some(answer) => answer,
            // Boxed, because it is rare, and larger than the rest.
            None => Box::pin(self.run_offloaded(response)).await,
        }
    }

    async fn run_offloaded(self, response: ResponseFuture) -> Response {
        let threads = self.broker.threads();
        let budget = if self.may_be_of_node() { &threads.nodes } else { &threads.requests };
        let spender = self.client.spender();
        let turn = || async {
            let turn = budget.take(&spender).await;
            self.memory.wait_for_response_room().await;
            turn
        };
        poll_offloaded(self.broker.env(), turn, response).await
    }

    fn may_be_of_node(&self) -> bool {
        let client = &self.client;
        let between_brokers = [
            ApiKey::Fetch,
            ApiKey::OffsetForLeaderEpoch,
            ApiKey::WriteTxnMarkers,
            ApiKey::Envelope,
        ];
        let is_sent_by_nodes = client.listener.role == ListenerRole::Controller
            || (self.is_broker && between_brokers.map(ApiKey::code).contains(&self.api));
        is_sent_by_nodes
            && self
                .broker
                .access(client.principal(), client.peer.ip(), "")
                .allows_cluster(Operation::ClusterAction)
    }
}
