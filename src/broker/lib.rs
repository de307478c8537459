//! broker.

#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::disallowed_types))]
#![cfg_attr(not(test), deny(clippy::unwrap_used))]

use ottla_admin as admin;
use ottla_base::{env, metrics, types};
use ottla_client::{client, delivery};
use ottla_config::{config, metadata, security};
use ottla_controller::{controller, quorum};
use ottla_coordinator as coordinator;
use ottla_protocol as protocol;
use ottla_schema::{schema, search};
use ottla_storage::{directory, log, partition, remote, storage};

pub mod api;
pub mod broker;
pub mod coordination;
pub mod peers;
pub mod queues;
pub mod replication;
pub mod tiers;
mod to_code;

/// What the log targets of this crate begin with.
const LOG_ROOT: &str = "ottla";
