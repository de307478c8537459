//! Coordinators: state machines that store their state in the partitions of an internal topic.
//!
//! The leader of a partition is the coordinator of everything in it. `runtime` is the pure part that all
//! coordinators share. `driver` starts and stops them as the leaders of partitions change. `group` has
//! consumer groups and their offsets, `transaction` the transactions of producers, `share` what was delivered
//! to share groups.

pub mod driver;
pub mod group;
pub mod memory;
pub mod notice;
mod replay;
pub mod runtime;
pub mod schemas;
pub mod share;
pub mod transaction;
