//! Ottla is an event-streaming broker that speaks Kafka's protocol and keeps Kafka's files. This crate runs it
//! inside a Rust program or test, without Docker or a JVM. It is made for Linux, and compiles for macOS.
//!
//! ```
//! let node = ottla::Node::builder().option("num.partitions", "3").start()?;
//! let servers = node.bootstrap_servers(); // for any Kafka client
//! assert!(servers.starts_with("127.0.0.1:"));
//! node.stop()?;
//! # Ok::<(), ottla::Error>(())
//! ```
//!
//! A node has its own threads, a temporary directory and a free port, and removes them when it is dropped. It works
//! inside `#[tokio::test]` and without any runtime. It changes nothing global: no signal handler, resource limit,
//! allocator or `tracing` subscriber. Its log goes to the global `tracing` subscriber, if the program has one.
//!
//! | To | Use |
//! |---|---|
//! | run one broker; stop, kill and restart it | [`Node`] |
//! | run a replicated cluster, and test a failover | [`Cluster`] |
//! | produce, consume and administer without another client library | [`client`], with [`env::tokio::TokioEnv`] |
//! | encode and decode Kafka's requests, responses and record batches | [`protocol`], [`types`] |
//! | parse and validate broker options | [`config`] |
//! | give the client another clock, network or disk | [`env`](mod@env) |
//!
//! The other modules are the inner layers of the broker. They are hidden here, and may change in any release, except
//! for `server::node::run` and for reading a log with `log::Log`.

// `ARCHITECTURE.md` is the map. Imports point downward only; `tests/tidy.rs` holds that.

// Tests may stand on the real world.
#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::disallowed_types))]
// `expect` says why it cannot fail.
#![cfg_attr(not(any(test, fuzzing)), deny(clippy::unwrap_used))]
// `server` generates the code of the whole broker, and the targets of `ci/fuzz` need none of it.
#![cfg_attr(without_server, allow(dead_code))]

// Some files are also compiled into other test crates, so they use the same name for this crate.
#[cfg(test)]
extern crate self as ottla;

#[doc(hidden)]
pub mod admin;
#[doc(hidden)]
pub mod api;
#[doc(hidden)]
pub mod broker;
#[doc(hidden)]
pub mod chaos;
pub mod client;
pub mod config;
mod console;
#[doc(hidden)]
pub mod controller;
#[doc(hidden)]
pub mod coordination;
#[doc(hidden)]
pub mod coordinator;
#[doc(hidden)]
pub mod delivery;
#[doc(hidden)]
pub mod directory;
pub mod env;
#[doc(hidden)]
pub mod http;
#[doc(hidden)]
pub mod log;
#[doc(hidden)]
pub mod metadata;
#[doc(hidden)]
pub mod metrics;
#[doc(hidden)]
pub mod partition;
mod peers;
pub mod protocol;
#[doc(hidden)]
pub mod queues;
#[doc(hidden)]
pub mod quorum;
#[doc(hidden)]
pub mod remote;
mod replication;
#[doc(hidden)]
pub mod schema;
pub mod search;
pub mod security;
#[cfg(not(without_server))]
#[doc(hidden)]
pub mod server;
#[doc(hidden)]
pub mod storage;
mod tiers;
pub mod types;

#[cfg(not(without_server))]
#[deny(missing_docs)]
mod embed;

#[cfg(not(without_server))]
pub use embed::{
    cluster::{Cluster, ClusterBuilder},
    error::Error,
    node::{Node, NodeBuilder},
};
#[cfg(not(without_server))]
#[doc(hidden)]
pub use embed::{run_node, run_supervised_node};
