//! The commands that only ask brokers.

#![cfg_attr(not(test), deny(clippy::unwrap_used))]
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod acl;
mod apply;
pub mod ask;
mod bench;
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
mod schema;
pub mod session;
pub mod signals;
pub mod table;
mod top;
mod topic;
mod txn;
mod user;

/// What the log targets of this crate begin with.
const LOG_ROOT: &str = "ottla::cli";
