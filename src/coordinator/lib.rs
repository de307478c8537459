//! Coordinators: state machines that store their state in the partitions of an internal topic.
//!
//! They keep groups and their offsets, transactions, what was delivered to share groups, and
//! schemas. The leader of a partition coordinates everything in it. The broker's `coordination`
//! connects them to its partitions and to other brokers.
//!
//! # Invariants
//!
//! - No member or producer learns of a decision before its records are committed. Only descriptions
//!   and lists of groups show the state in memory.
//! - The log alone gives the same state again.
//! - A request reserves memory before the state grows (`memory`).
//! - Outside of share groups, a partition or an active task goes to another member only when the
//!   last one has said that it gave it up, or is gone.
//! - The id of a schema is given out once.
//! - In `delivery` no change is rolled back, and writes merge in any order. The start offset passes
//!   no record that waits for its dead letter.
//!
//! # The ways through the files
//!
//! Start with `runtime`, the pure part that all coordinators share: one shard, its timers and the
//! end of its records. `driver` starts and stops shards as the leaders of partitions change, and
//! `replay` rebuilds one from its log. The state machines are `group`, `transaction`, `share` and
//! `schemas`.
//!
//! ## A group
//!
//! A group is of one `group/kind`. In a classic group a member assigns the partitions. In
//! `group/consumer`, `group/share` and `group/streams` the broker does, and `group/assigned` has
//! their epochs, targets, reconciliation and rollback. `lifecycle/group_jobs` assigns for large groups
//! on other threads, and `queues/share_groups` has the state of a share group initialized and
//! deleted.
//!
//! ## A record of a share group
//!
//! `delivery/window` has the locks and the delivery counts of one share group in one partition, and
//! `delivery/stored` what is durable of them. Both are pure. The broker's `queues` drives the
//! window on the partition's leader, and `share` keeps what is stored.
//!
//! ## A transaction
//!
//! 1. The producer gets its id from `coordinator/transaction/init`, on the broker that leads its
//!    partition of `__transaction_state`.
//! 2. Before the first records reach a partition, `api/produce` has `coordination/transactions` ask
//!    that coordinator whether the partition belongs to the transaction. `partition/verification`
//!    holds the permission until the append.
//! 3. `coordinator/transaction/end` decides, and the decision is in the log. Then
//!    `coordination/txn_markers` writes a marker into every partition of the transaction, however
//!    often brokers fail meanwhile.
//! 4. `log/producer_state` knows the open transactions of a log, so that `read_committed` consumers
//!    stop before them.

#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::disallowed_types))]
#![cfg_attr(not(test), deny(clippy::unwrap_used))]

pub mod delivery;
pub mod driver;
mod error_codes;
pub mod group;
pub mod memory;
pub mod notice;
mod replay;
pub mod runtime;
pub mod schemas;
pub mod share;
pub mod transaction;
