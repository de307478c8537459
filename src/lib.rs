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

// This package only gives the crates of `src/` the paths that users know. `ARCHITECTURE.md` is the
// map of those crates.

#[doc(inline)]
pub use {
    ottla_base::types,
    ottla_client::client,
    ottla_config::config,
    ottla_protocol as protocol,
    ottla_schema::search,
    ottla_security as security,
    ottla_server::{Cluster, ClusterBuilder, Error, Node, NodeBuilder},
};

/// The environment of the broker: clock, network, disk, random numbers and tasks.
///
/// [`Env`](env::Env) is the way to all of them, and [`tokio`](env::tokio) has the real ones.
pub mod env {
    #[doc(inline)]
    pub use {ottla_base::env::*, ottla_os as tokio};
}

#[doc(hidden)]
pub use {
    ottla_admin as admin,
    ottla_base::metrics,
    ottla_broker::{api, broker, coordination, queues},
    ottla_chaos as chaos,
    ottla_controller::{controller, quorum},
    ottla_coordinator as coordinator,
    ottla_coordinator::delivery,
    ottla_metadata as metadata,
    ottla_schema::schema,
    ottla_server::{http, run_node, run_supervised_node, server},
    ottla_storage::{directory, log, partition, remote, storage},
};
