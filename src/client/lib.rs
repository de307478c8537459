//! client.

#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::disallowed_types))]
#![cfg_attr(not(test), deny(clippy::unwrap_used))]

use ottla_base::{env, metrics, types};
use ottla_config::{config, security};
use ottla_protocol as protocol;

pub mod client;
pub mod delivery;

/// What the log targets of this crate begin with.
const LOG_ROOT: &str = "ottla";
