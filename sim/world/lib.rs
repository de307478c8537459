//! The simulated world: machines, their disks and clocks, a network and an object store. It
//! implements the broker's `Env`, and knows nothing of plans, workloads or checkers.
//!
//! Invariants:
//! - Each part keeps what its contract in `src/base/env/` promises, and may break all else.
//! - Chance comes only from a stream of `prng`, and time only from `scheduler`.
//! - All that happens enters the `trace`, so two runs of a seed must have the same hash.
//!
//! Start at `world`, which starts, pauses and kills processes. `env` gives each process its
//! `clock`, `disk`, `net` and `store`. `triggers` tells faults when a sensitive moment has come.
//! `history` holds what clients were told, and `fields` reads their traffic by the schema.

#![cfg(madsim)]

pub mod clock;
pub mod disk;
pub mod env;
pub mod fields;
pub mod history;
pub mod lateness;
pub mod net;
pub mod prng;
pub mod scheduler;
pub mod store;
pub mod trace;
pub mod triggers;
pub mod world;
