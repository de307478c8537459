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
//!
//! What each part breaks:
//!
//! - `disk.rs`, `disk/`: Page cache and disk apart. A sync covers what was written before it began;
//!   names need a sync of their directory; a power loss keeps, loses, tears or garbles each
//!   unsynced sector, in order or not; a failed sync leaves clean pages. Errors, a full disk, too
//!   few open files, stalls, rot, bad sectors.
//!   Files may stand for large ones, whose removals queue for minutes (`disk/sizes.rs`).
//! - `net.rs`, `net/`: Connections with windows, latency, bandwidth; short and split reads and
//!   writes; cuts one way with TCP's retries; hanging connects; a crash ends a connection, a power
//!   loss is silent.
//! - `clock.rs`: Drift, wall clock jumps, late sleeps.
//! - `store.rs`: Slow and silent calls, errors before and after the effect, writes and deletions
//!   that land after their process has died, 409, 503, 507, expired credentials, short and corrupt
//!   bodies, old and unordered listings.
//! - `world.rs`: Nodes: start, crash, power loss, pause, clean stop, restart. The remaining tasks
//!   of a killed process cannot change anything.
//! - `scheduler.rs`: Everything that will happen, by virtual time.
//! - `prng.rs`: One stream of randomness for each purpose, so that dropping one fault does not
//!   change the others.
//! - `trace.rs`: Everything that happened, hashed.
//!
//! The lists at the head of `src/base/env/*.rs` have everything that the broker may rely on. The
//! simulator breaks everything else. Without faults the disk is tested against a real file system,
//! operation by operation.
//!
//! madsim gives the executor, the virtual clock and the seeding of the standard library; its
//! network and file system are not used. One process runs one seed.
//!
//! A sync of the whole file system would hide every missing sync before it, so some plans have none
//! (`world/disk/device.rs`). All directories of a simulated node are on one file system.

#![cfg(madsim)]

pub mod clock;
pub mod disk;
pub mod env;
pub mod fields;
pub mod first_values;
pub mod history;
pub mod lateness;
pub mod net;
pub mod prng;
pub mod scheduler;
pub mod store;
pub mod trace;
pub mod triggers;
pub mod world;
