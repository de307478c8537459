//! What the tests of several crates share. `cfg(test)` ends at a crate's border, so it stands here.
//!
//! # Invariants
//!
//! - Only tests depend on this crate. It is no part of the binary.
//! - The disk in memory passes the same `disk_conformance` as the real and the simulated one, so a
//!   test on it relies on the promises of `env/disk`.
//!
//! # The way through the files
//!
//! 1. `memory` has `MemoryEnv`. Its disk can lose unsynced sectors, be full and read slowly, its
//!    network counts reads and writes, and its clock can stand still. `erased` makes the `DynEnv`
//!    of it that the broker's layers take.
//! 2. `with_disk` is the real environment with another disk.
//! 3. `fake_node` is a listener that answers only ApiVersions.
//!
//! These are for one chosen fault at one chosen moment. Random faults belong in the simulator.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

pub mod disk_conformance;
pub mod fake_node;
pub mod memory;
#[cfg(test)]
mod tests;
pub mod with_disk;
