//! Chooses the threads on which a request runs: that of its connection, or others within the share of its peer.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_broker::Broker;
use ottla_broker::api::offloaded::poll_offloaded;
use ottla_broker::api::response_size::ResponseSize;
use ottla_broker::api::table::Class;
use ottla_broker::api::{ClientInfo, Response, ResponseFuture};
use ottla_config::values::listener::ListenerRole;
use ottla_protocol::api::ApiKey;
use ottla_security::acl::Operation;
use tokio::sync::oneshot;

use super::Connection;
use crate::connection::incoming::IncomingFrame;
use crate::connection::memory::{MemoryPermit, RequestMemory};

struct Job {
    broker: Arc<Broker>,
    client: Arc<ClientInfo>,
    memory: Arc<RequestMemory>,
    api: i16,
    is_broker: bool,
}

impl Connection {
    pub(super) fn schedule(
        &mut self,
        api: i16,
        incoming: IncomingFrame,
        size: ResponseSize,
        response: ResponseFuture,
    ) -> ResponseFuture {
        let job = || Job {
            broker: self.shared.broker.clone(),
            client: self.client.clone(),
            memory: self.memory.clone(),
            api,
            is_broker: self.is_broker,
        };
        if let ResponseSize::Large(bytes) = size {
            let (reserved, receiver) = oneshot::channel();
            let running = job().run_with_memory(bytes, reserved, response);
            self.response_permit = Some(receiver);
            return Box::pin(running);
        }
        if incoming.is_expensive() || size == ResponseSize::Unknown {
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

    /// A request waits for memory before it takes a thread, so that peers who read slowly keep no
    /// thread from the records of producers. `Threads::responses` bounds how many requests have
    /// found room and not filled it yet.
    async fn run_offloaded(self, response: ResponseFuture) -> Response {
        let threads = self.broker.threads();
        let is_of_node = self.may_be_of_node();
        let spender = self.client.spender();

        let turn = || async {
            // Nothing else uses the threads of nodes, so their places are their threads.
            let places = if is_of_node { &threads.nodes } else { &threads.responses };
            let place = places.take(&spender).await;
            self.memory.wait_for_response_room().await;

            let thread =
                if is_of_node { None } else { Some(threads.requests.take(&spender).await) };
            (place, thread)
        };
        poll_offloaded(self.broker.env(), turn, response).await
    }

    /// Builds a response of about `bytes` only when it has that memory, which goes to `reserved`.
    async fn run_with_memory(
        self,
        bytes: usize,
        reserved: oneshot::Sender<MemoryPermit>,
        response: ResponseFuture,
    ) -> Response {
        let threads = self.broker.threads();
        let spender = self.client.spender();

        // The place keeps one peer from filling the queue of the pool.
        let _place = threads.responses.take(&spender).await;
        let permit = self.memory.reserve_expected_response(bytes).await;

        let answer =
            poll_offloaded(self.broker.env(), || threads.requests.take(&spender), response).await;
        // The connection owns this future, so it is there to receive the permit.
        let _ = reserved.send(permit);
        answer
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
