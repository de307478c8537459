//! What the tests of several crates share.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use ottla_base::{env, types};
use ottla_protocol as protocol;

pub mod disk_conformance;
pub mod fake_node;
pub mod memory;
#[cfg(test)]
mod tests;
pub mod with_disk;
