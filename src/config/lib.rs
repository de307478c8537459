//! The options of a node, a topic and a group: their names, types, defaults and sources.
//!
//! # Invariants
//!
//! - The crate reads no file. Text comes in as an argument.
//! - A key is in the table of options only if the code honours it. Kafka's other keys are in lists,
//!   with what happens when one is set, so none is ignored silently.
//!
//! # The way through the files
//!
//! The tables in `config/broker` and `config/topic` make the typed structs, the parser, the
//! response to DescribeConfigs and `docs/configuration.md`. `config/builder` joins files, variables
//! and flags. `config/security` finds the mistakes that stop every start, and `config/doubt` the
//! likely ones that stop only a new node.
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

pub mod config;
