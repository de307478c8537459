//! What a node is told: its options, who its peers are, and the state of its cluster.
//!
//! # Invariants
//!
//! - The crate reads no file. Text, keys, records and the time come in as arguments.
//! - A key is in the table of options only if the code honours it. Kafka's other keys are in lists,
//!   with what happens when one is set, so none is ignored silently.
//! - A `security/secret` is never printed.
//! - Each peer has a bounded share of threads and memory (`security/budget`).
//! - A metadata image never changes once it is shared. Records that Ottla does not use are kept.
//!
//! # The way through the files
//!
//! **Options.** The tables in `config/broker` and `config/topic` make the typed structs, the
//! parser, the response to DescribeConfigs and `docs/configuration.md`. `config/builder` joins
//! files, variables and flags. `config/security` finds the mistakes that stop every start, and
//! `config/doubt` the likely ones that stop only a new node.
//!
//! **Security.** `security/tls` turns keystores into rustls' configuration, which `Env` takes.
//! `security/sasl` has each mechanism as a state machine, for both sides. On a broker,
//! `server/handshake` and `server/login` drive the two. `security/acl` says what an ACL covers.
//!
//! **Metadata.** `metadata/image` is the cluster at one offset of the metadata log, with its ACLs,
//! users, tokens and quotas. `metadata/apply` says how a record changes the image, `metadata/delta`
//! compares two images, and `metadata/handle` gives the newest published one. `metadata/authorizer`
//! decides what a principal may do.
//!
//! # Example
//!
//! ```
//! use ottla_config::config::builder::ConfigBuilder;
//! use ottla_config::config::layers::Origin;
//!
//! let with_partitions = |count| {
//!     let mut builder = ConfigBuilder::default();
//!     builder.set("num.partitions", count, Origin::CommandLine);
//!     builder.build("localhost", true)
//! };
//!
//! assert_eq!(with_partitions("3").unwrap().config.num_partitions, 3);
//! assert!(with_partitions("three").is_err());
//! ```

#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::disallowed_types))]
#![cfg_attr(not(test), deny(clippy::unwrap_used))]

use ottla_base::{env, types};
use ottla_protocol as protocol;

pub mod config;
pub mod metadata;
pub mod security;

/// What the log targets of this crate begin with.
const LOG_ROOT: &str = "ottla";
