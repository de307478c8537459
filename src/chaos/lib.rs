//! A proxy between applications and brokers that does what Kafka may do, for `ottla chaos`.
//!
//! `fault` says what can be done, and when. `traffic` reads frames into the events of `history`, the pure `proxy`
//! decides about each frame, and `relay` moves the frames over `Env`.
//!
//! **Invariant.** The proxy says nothing that Kafka could not: a refused request is not forwarded, no success is
//! invented, and responses keep their order. No other layer names this one, so no option of a broker reaches it.

#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::disallowed_types))]
#![cfg_attr(not(test), deny(clippy::unwrap_used))]

use ottla_admin as admin;
use ottla_base::{env, types};
use ottla_client::client;
use ottla_protocol as protocol;
use ottla_schema::search;

#[cfg(feature = "engine")]
pub mod engine;
pub mod fault;
pub mod history;
pub mod ids;
pub mod proxy;
pub mod relay;
mod rewrite;
mod traffic;
