//! Coordinators: state machines that store their state in the partitions of an internal topic.
//!
//! The leader of a partition is the coordinator of everything in it. `runtime` is the pure part that all
//! coordinators share. `driver` starts and stops them as the leaders of partitions change. `group` has
//! consumer groups and their offsets, `transaction` the transactions of producers, `share` what was delivered
//! to share groups.

#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::disallowed_types))]
#![cfg_attr(not(test), deny(clippy::unwrap_used))]

use ottla_admin as admin;
use ottla_base::{env, types};
use ottla_client::{client, delivery};
use ottla_config::{config, metadata, security};
use ottla_protocol as protocol;
use ottla_schema::schema;
use ottla_storage::{log, partition};

pub mod driver;
mod error_codes;
pub mod group;
pub mod memory;
pub mod notice;
mod replay;
pub mod runtime;
pub mod schemas;
pub mod share;
pub mod transaction;

/// What the log targets of this crate begin with.
const LOG_ROOT: &str = "ottla::coordinator";
