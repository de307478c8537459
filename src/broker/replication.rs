//! Keeps the replicas of this broker in line with those of others: fetches from leaders, proposes changes of the
//! ISR, and has damaged replicas copied again. `partition` decides for each replica.

pub(crate) mod corrupt_batches;
pub(crate) mod damaged_replicas;
mod directory_assignments;
pub(crate) mod isr;
pub(crate) mod replica_fetchers;
pub(crate) mod scrubber;
