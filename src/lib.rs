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
//! | send any of Kafka's requests with the client, and read its records | [`protocol`], [`types`] |

// This package only gives users their paths. `ARCHITECTURE.md` is the map of the crates of `src/`.

#[doc(inline)]
pub use {
    ottla_base::types,
    ottla_client as client,
    ottla_server::{Cluster, ClusterBuilder, Error, Node, NodeBuilder},
};

/// The addresses that a client begins with.
pub mod config {
    /// Reads `HOST:PORT`, as [`Node::bootstrap_servers`](crate::Node::bootstrap_servers) has it.
    pub mod listener {
        #[doc(inline)]
        pub use ottla_config::values::listener::parse_address;
    }
}

/// What a client runs on: a clock, a network and tasks.
pub mod env {
    #[doc(inline)]
    pub use ottla_base::env::Env;

    /// The real ones, on Tokio.
    pub mod tokio {
        #[doc(inline)]
        pub use ottla_os::{Descriptors, TokioEnv};
    }
}

/// Kafka's requests, responses and records, as the client's calls take and return them.
pub mod protocol {
    #[doc(inline)]
    pub use ottla_protocol::{api, error, messages, records, wire};
}
