//! Administration: what an operator asks of a cluster, and the rules behind the answers.
//!
//! The command line, the stand-ins for Kafka's tools and the console parse and print. The requests
//! and the rules that they share stand here, once. The crate reaches the brokers and the clock
//! through [`Transport`]: a Kafka client for the command line, and the node itself for the console.
//!
//! # Invariants
//!
//! - What a broker did not answer is unknown in the result, and never empty or zero.
//! - A request is retried only if it is safe to repeat, and only within the [`Limits`].
//! - Every request is sent in the name of one user, so the brokers apply that user's ACLs.
//! - The console runs this code inside a node, on what users have stored. Whatever can grow to many
//!   times the size of a response is charged first ([`Admin::charge`]).
//!
//! # The way through the files
//!
//! 1. [`Admin`], in this file, sends requests: once, with retries, or to many brokers side by side.
//! 2. `cluster`, `coordinators`, `offsets`, `logs` and `disks` find the facts that most operations need.
//! 3. Each kind of resource has a file: `topics`, `options`, `groups`, `queues`, `transactions`,
//!    `acls`, `users`, `quotas`, `clients` and `schemas`. `safeguards` refuses the steps that lock
//!    everybody out, or end all groups.
//! 4. `reassignment` plans and carries out moves of replicas, and `voters` changes the quorum.
//!    `survey` finds out which nodes are up, and `visibility` whether topics are hidden.
//! 5. `health` joins what the metadata shows with what each broker reports (`metrics/trouble`).
//! 6. `mirror` copies topics and groups from another cluster.

#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::disallowed_types))]
#![cfg_attr(not(test), deny(clippy::unwrap_used))]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::Boxed;
use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{Instant, NodeId};
use ottla_client::any_request::{AnyRequest, AnyResponse};
use ottla_client::retry::Backoff;
use ottla_client::shared::SharedClient;
use ottla_client::{CallError, Client};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::wire::{Request, Text};
use ottla_security::budget::ConsoleMemory;

pub mod acls;
pub mod clients;
pub mod cluster;
pub mod coordinators;
pub mod disks;
pub mod groups;
pub mod health;
mod logs;
pub mod mirror;
pub mod offsets;
pub mod options;
pub mod queues;
pub mod quorum;
pub mod quotas;
pub mod reassignment;
pub mod safeguards;
pub mod schemas;
pub mod survey;
pub mod topics;
pub mod transactions;
pub mod users;
pub mod visibility;
pub mod voters;
pub mod words;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// There is no usable response. A change may or may not have been made.
    #[error("{source}")]
    Call { node: Option<i32>, source: CallError },
    /// `message` has the broker's own words.
    #[error("the broker answered {code}")]
    Refused { code: ErrorCode, message: Option<Text> },
    /// The operation names something that the cluster does not have.
    #[error("{0}")]
    NotFound(String),
    /// The state of the cluster forbids the operation.
    #[error("{0}")]
    Conflict(String),
    /// A part of the cluster that the operation needs is down.
    #[error("{0}")]
    Unavailable(String),
    /// The user may not see enough to be sure.
    #[error("{0}")]
    NotAllowed(String),
}

impl Error {
    pub fn refused(code: ErrorCode) -> Error {
        Error::Refused { code, message: None }
    }

    pub fn of_call(node: Option<i32>, source: CallError) -> Error {
        match source {
            CallError::ErrorResponse { code } => Error::refused(code),
            source => Error::Call { node, source },
        }
    }

    pub fn is(&self, wanted: ErrorCode) -> bool {
        matches!(self, Error::Refused { code, .. } if *code == wanted)
    }

    /// Whether the same request may succeed a moment later.
    pub fn is_transient(&self) -> bool {
        match self {
            Error::Call { source, .. } => source.is_transient(),
            Error::Refused { code, .. } => CallError::ErrorResponse { code: *code }.is_transient(),
            Error::Unavailable(_) => true,
            Error::NotFound(_) | Error::Conflict(_) | Error::NotAllowed(_) => false,
        }
    }

    /// Whether the broker lacks the API, or has its feature turned off.
    pub fn is_unsupported(&self) -> bool {
        matches!(self, Error::Call { source: CallError::Unsupported { .. }, .. })
            || self.is(ErrorCode::UnsupportedVersion)
    }

    fn is_unreachable(&self) -> bool {
        matches!(self, Error::Call { source: CallError::Unreachable { .. }, .. })
    }
}

impl From<CallError> for Error {
    fn from(source: CallError) -> Error {
        Error::of_call(None, source)
    }
}

/// For the error code of a response, or of one of its items.
pub fn check(code: i16, message: Option<&Text>) -> Result<(), Error> {
    match ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError) {
        ErrorCode::None => Ok(()),
        code => Err(Error::Refused { code, message: message.cloned() }),
    }
}

/// The only item of a response.
pub fn only<T>(items: impl IntoIterator<Item = T>) -> Result<T, Error> {
    items.into_iter().next().ok_or_else(|| CallError::IncompleteResponse.into())
}

/// The way to the brokers, in the name of one user. Calls may run side by side.
pub trait Transport: Send + Sync {
    /// Sends the request once, to `node` or to any broker.
    fn exchange<'a>(
        &'a self,
        node: Option<i32>,
        request: &'a dyn AnyRequest,
        limit: Duration,
    ) -> Boxed<'a, Result<AnyResponse, Error>>;
    /// Whether a broker has ever responded. If none has, the address is likely wrong, and retries are useless.
    fn has_connected(&self) -> bool;
    fn now(&self) -> Instant;
    fn wall_ms(&self) -> i64;
    fn sleep(&self, time: Duration) -> Boxed<'_, ()>;

    /// Takes memory from the bound of the operation. A command has its own process, and no bound.
    fn charge(&self, _bytes: usize) -> Result<(), Error> {
        Ok(())
    }

    /// For a batch of records, when decompressed.
    fn batch_bytes_max(&self) -> usize {
        ConsoleMemory::of_user(true).batch
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// For the response to a request that only reads.
    pub read: Duration,
    pub change: Duration,
    /// For how long transient errors are retried.
    pub retry: Duration,
}

/// By node id.
pub type Responses<T> = BTreeMap<i32, Result<T, Error>>;

/// A cluster, as one user sees it. Clones share their connections.
#[derive(Clone)]
pub struct Admin {
    transport: Arc<dyn Transport>,
    limits: Limits,
    /// Gets the requests that any broker can serve.
    pinned: Option<i32>,
}

impl Admin {
    /// Has the settings of `client`, and connections of its own.
    pub fn new<E: Env>(client: &Client<E>) -> Admin {
        let shared = SharedClient::new(client);
        let timeout = shared.request_timeout();
        Admin::over(Arc::new(shared), Limits { read: timeout, change: timeout, retry: timeout })
    }

    pub fn over(transport: Arc<dyn Transport>, limits: Limits) -> Admin {
        Admin { transport, limits, pinned: None }
    }

    /// The same cluster, with reads and retries that end after `limit` at the latest.
    pub fn within(&self, limit: Duration) -> Admin {
        let read = self.limits.read.min(limit);
        let retry = self.limits.retry.min(limit);
        Admin { limits: Limits { read, retry, ..self.limits }, ..self.clone() }
    }

    /// The cluster as this broker knows it now. Nothing is retried.
    pub fn at(&self, node: i32) -> Admin {
        let limits = Limits { retry: Duration::ZERO, ..self.limits };
        Admin { limits, pinned: Some(node), ..self.clone() }
    }

    /// For requests that have a timeout.
    pub fn timeout_ms(&self) -> i32 {
        i32::try_from(self.limits.change.as_millis()).unwrap_or(i32::MAX)
    }

    pub fn now(&self) -> Instant {
        self.transport.now()
    }

    pub fn wall_ms(&self) -> i64 {
        self.transport.wall_ms()
    }

    pub async fn sleep(&self, time: Duration) {
        self.transport.sleep(time).await;
    }

    /// To be called before so much memory is taken. The transport charges for each response and for
    /// a few copies of it by itself.
    pub fn charge(&self, bytes: usize) -> Result<(), Error> {
        self.transport.charge(bytes)
    }

    /// Sends a request that only reads, once, to `node` or to any broker.
    pub async fn call<R: Request>(
        &self,
        node: Option<i32>,
        request: &R,
    ) -> Result<R::Response, Error> {
        let node = node.or(self.pinned);
        Ok(self.transport.exchange(node, request, self.limits.read).await?.into_body::<R>())
    }

    /// Sends a request that changes something, once.
    pub async fn change<R: Request>(
        &self,
        node: Option<i32>,
        request: &R,
    ) -> Result<R::Response, Error> {
        let node = node.or(self.pinned);
        Ok(self.transport.exchange(node, request, self.limits.change).await?.into_body::<R>())
    }

    /// Sends a request that is safe to repeat, until there is a response.
    pub async fn ask<R: Request>(
        &self,
        node: Option<i32>,
        request: &R,
    ) -> Result<R::Response, Error> {
        Ok(self.ask_any(node.or(self.pinned), request).await?.into_body::<R>())
    }

    fn ask_any<'a>(
        &'a self,
        node: Option<i32>,
        request: &'a dyn AnyRequest,
    ) -> Boxed<'a, Result<AnyResponse, Error>> {
        Box::pin(async move {
            let mut retries = self.retries();
            loop {
                match self.transport.exchange(node, request, self.limits.read).await {
                    Err(error) => retries.pause_after(error).await?,
                    response => return response,
                }
            }
        })
    }

    /// Sends a change that is safe to repeat, until `read` finds no transient error in the response.
    async fn submit<R: Request, T>(
        &self,
        node: Option<i32>,
        request: &R,
        read: fn(R::Response) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.retry(|| async { read(self.change(node, request).await?) }).await
    }

    /// Sends each request to its broker, once and side by side, so that a silent broker delays no other.
    pub async fn call_each<R: Request>(&self, requests: Vec<(i32, R)>) -> Responses<R::Response> {
        let mut calls = Vec::new();
        for (node, request) in &requests {
            calls.push(self.transport.exchange(Some(*node), request, self.limits.read));
        }

        let responses = join_all(calls).await.into_iter();
        let bodies = responses.map(|response| response.map(AnyResponse::into_body::<R>));
        requests.iter().map(|(node, _)| *node).zip(bodies).cold_collect()
    }

    /// Repeats `operation` until it succeeds, has a permanent error, or the time is over. It must be safe to repeat.
    pub async fn retry<T, F>(&self, mut operation: impl FnMut() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let mut retries = self.retries();
        loop {
            let error = match operation().await {
                Ok(done) => return Ok(done),
                Err(error) => error,
            };
            retries.pause_after(error).await?;
        }
    }

    fn retries(&self) -> Retries<'_> {
        Retries {
            admin: self,
            deadline: self.now().after(self.limits.retry),
            backoff: Backoff::default(),
        }
    }
}

struct Retries<'a> {
    admin: &'a Admin,
    deadline: Instant,
    backoff: Backoff,
}

impl Retries<'_> {
    /// Waits for the next attempt. Returns `error` if there is none.
    async fn pause_after(&mut self, error: Error) -> Result<(), Error> {
        let is_hopeless = error.is_unreachable() && !self.admin.transport.has_connected();
        if error.is_transient() && !is_hopeless && self.pause().await { Ok(()) } else { Err(error) }
    }

    /// Waits for the next attempt, and returns whether there is one.
    async fn pause(&mut self) -> bool {
        let has_time = self.admin.now() < self.deadline;
        if has_time {
            // Operators are few, so their retries need no jitter.
            self.admin.sleep(self.backoff.next(0)).await;
        }
        has_time
    }
}

impl<E: Env> Transport for SharedClient<E> {
    fn exchange<'a>(
        &'a self,
        node: Option<i32>,
        request: &'a dyn AnyRequest,
        limit: Duration,
    ) -> Boxed<'a, Result<AnyResponse, Error>> {
        Box::pin(async move {
            let response = self.call(node.map(NodeId), request, limit).await;
            response.map_err(|source| Error::of_call(node, source))
        })
    }

    fn has_connected(&self) -> bool {
        self.knows_a_broker()
    }

    fn now(&self) -> Instant {
        self.clock().now()
    }

    fn wall_ms(&self) -> i64 {
        self.clock().wall_ms()
    }

    fn sleep(&self, time: Duration) -> Boxed<'_, ()> {
        Box::pin(self.clock().sleep(time))
    }
}
