//! controller.

#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::disallowed_types))]
#![cfg_attr(not(test), deny(clippy::unwrap_used))]

use ottla_base::{env, metrics, types};
use ottla_client::client;
use ottla_config::{config, metadata, security};
use ottla_protocol as protocol;
use ottla_storage::{directory, log};

pub mod controller;
pub mod quorum;

/// What the log targets of this crate begin with.
const LOG_ROOT: &str = "ottla";
