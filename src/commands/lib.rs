//! The commands that only ask brokers, such as `ottla topic`, `ottla consume` and Kafka's tools.
//!
//! A command parses its flags, calls `admin` or the client, and prints. The crate does not depend
//! on the broker, so the two compile side by side. Commands that start a node or read its files are
//! in the crate `cli`.
//!
//! # Invariants
//!
//! - Data goes to standard output, and messages to standard error.
//! - A failure is one line that says what was not done and why, and an exit code of its kind.
//! - Scripts depend on flags, exit codes and the fields of `--json`, so those stay across releases.
//!
//! # The way through the files
//!
//! 1. `ask` lists the subcommands, and each has a file of its name. `topic` is a typical one.
//! 2. `session` has the common flags, and makes a client of them, of a `profile` and of
//!    `client_properties`.
//! 3. `table` prints rows for people, or JSON for programs. `record_format` prints records.
//! 4. `refusal` turns the error of a broker into a `failure`, with its advice and its exit code.
//! 5. `kafka` has the stand-ins for Kafka's tools, with their flags and their output.

#![cfg_attr(not(test), deny(clippy::unwrap_used))]
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod acl;
mod apply;
pub mod ask;
mod bench;
mod client;
mod client_properties;
pub mod cluster;
pub mod config;
pub mod config_file;
mod consume;
pub mod decoding;
pub mod escape;
pub mod failure;
mod filter;
mod freshness;
mod group;
pub mod kafka;
mod log_dirs;
mod mirror;
pub mod optimization;
pub mod output;
mod partitions;
mod pattern;
pub mod plan_file;
pub mod position;
pub mod produce;
pub mod profile;
pub mod progress;
mod queue;
mod quota;
pub mod record_format;
pub mod refusal;
pub mod registry;
mod safeguards;
mod schema;
pub mod session;
pub mod signals;
pub mod table;
mod top;
mod topic;
mod txn;
mod user;
