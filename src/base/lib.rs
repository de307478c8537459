//! base.

#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::disallowed_types))]
#![cfg_attr(not(test), deny(clippy::unwrap_used))]

pub mod env;
pub mod logging;
pub mod metrics;
pub mod types;

/// What the log targets of this crate begin with.
#[cfg(test)]
const LOG_ROOT: &str = "ottla";
