//! The options of a node, a topic and a group: their names, types, defaults and sources. The keys
//! are Kafka's. Pure, with its submodules.
//!
//! # Invariants
//!
//! - The crate reads no file. Text comes in as an argument.
//! - A key is in the table of options only if the code honours it. Kafka's other keys are in lists,
//!   with what happens when one is set, so none is ignored silently.
//!
//! # The way through the files
//!
//! The tables in `config/tables/broker` and `config/tables/topic` make the typed structs, the parser, the
//! response to DescribeConfigs and `docs/configuration.md`. `config/sources/builder` joins files, variables
//! and flags. `config/checks/security` finds the mistakes that stop every start, and `config/checks/doubt` the
//! likely ones that stop only a new node.
//!
//! # Example
//!
//! ```
//! use ottla_config::sources::builder::ConfigBuilder;
//! use ottla_config::layers::Origin;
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

pub mod checks;
pub mod describe;
pub mod docs;
pub mod layers;
pub mod option;
pub mod per_listener;
pub mod settings;
pub mod sources;
pub mod suggest;
pub mod tables;
#[cfg(test)]
mod tests;
pub mod values;
