//! Runs the state machines of `coordinator` on the partitions that this broker leads, and calls those of other
//! brokers.

pub mod coordinators;
pub(crate) mod producer_ids;
pub mod schemas;
pub(crate) mod share_state;
pub mod transactions;
mod txn_markers;
