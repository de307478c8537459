//! The rules that involve several options, or what a cluster has stored.

pub mod alter;
pub(crate) mod doubt;
pub mod durability;
pub(crate) mod exposure;
pub mod lifetimes;
pub mod second_cluster;
pub(crate) mod security;
pub mod substitute;
