//! schema.

#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::disallowed_types))]
#![cfg_attr(not(test), deny(clippy::unwrap_used))]

use ottla_base::types;
use ottla_config::{config, security};
use ottla_protocol as protocol;

pub mod schema;
pub mod search;
