//! The checkers that watch a run: they see probes, disks, the store and the clients' history.
//!
//! Invariants:
//! - A checker names the `Invariant` that broke, and shows the least evidence that convinces.
//! - Lost data is excused only if `budget` has permitted the fault that destroyed its last copy.
//! - No workload depends on this crate, so a change here is quick to compile.
//!
//! Start at `state`, which watches from inside and compares every probe with the disk. `history`
//! judges from outside, by what clients were told, so it can judge any broker. `objects` reads the
//! store without the broker's code, and `damage` has what must hold after a loss. `last_copy` watches
//! each removal of records, under any faults. `progress` judges the calm stretch after them. `mirror`
//! compares the logs of two clusters. Each of the other files checks one rule.

#![cfg(madsim)]

pub mod addresses;
pub mod budget;
pub mod damage;
pub mod error_codes;
pub mod failed_syncs;
pub mod gauges;
pub mod history;
pub mod last_copy;
pub mod latency;
pub mod messages;
pub mod mirror;
pub mod objects;
pub mod progress;
pub mod small_files;
pub mod state;
pub mod stored_records;
pub mod strays;
