//! Kafka's protocol: every message, and its encoding. Pure, with its submodules.
//!
//! `schema/` lists the messages, and the build script generates `messages` from it. `wire` reads and writes
//! values, `frame` has the headers of requests and responses, `records` has record batches.

#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::disallowed_types))]
#![cfg_attr(not(test), deny(clippy::unwrap_used))]

use ottla_base::types;

pub mod api;
mod conversions;
pub mod error;
pub mod frame;
#[doc(hidden)]
pub mod layouts;
pub mod messages;
pub mod queue;
pub mod records;
pub mod wire;
