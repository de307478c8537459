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
//! 1. `client` finds the brokers, and `client/connection` speaks to one of them. `client/retry`
//!    repeats calls, and `client/failover` gets past a silent broker.
//! 2. `client/producer`, `client/consumer`, `client/group`, `client/queue` and `client/admin` build
//!    on that.
//! 3. Nodes call each other through `client/pool`, and forward requests in a `client/envelope`.
//!
//! # Example
//!
//! ```
//! use ottla_base::env::Env;
//! use ottla_client::client::{CallError, Client, ClientOptions};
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

pub mod client;

/// What the log targets of this crate begin with.
const LOG_ROOT: &str = "ottla";
