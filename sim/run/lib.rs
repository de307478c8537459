//! Carries out one plan: it starts brokers and clients in a world, lets the faults strike, and
//! connects the checkers.
//!
//! Invariants:
//! - A run is a function of its plan. A process has only one run.
//! - A fault that destroys data needs a permit of the `budget`.
//! - A run that has tried nothing is reported as vacuous, never as passed.
//!
//! Start at `scenario` in `run`, which has the phases in their order. `broker` boots a node, and
//! `operator` restarts it. `nemesis`, `lasting` and `proxy` bring the faults. `harness` and
//! `traffic` connect clients and connections to the checkers, and `error_lines` judges the nodes'
//! log. `leaks`, `idle`, `drills` and `restore` are the last phases, in a cluster that has healed.
//! `file_sweep` needs no plan: it damages each kind of file in a fixed cluster. A plan with two
//! clusters has other phases, which `mirror` describes.
//!
//! For the time of the plan, faults strike while the clients work. The rest of a run goes in this
//! order:
//!
//! - All faults end, and administrators stop. In a plan with a `calm` stretch the load goes on, until
//!   every party has shown its progress. Producers wait for the results of their batches and send
//!   a last burst, and consumers must reach the end. One run in eight is idle for a while then
//!   (`run/idle.rs`): all background work must end. In clusters that allow it a broker gets an
//!   empty disk, and a killed one must be fenced early. Then there is one more power loss, and a
//!   last reader reads every partition from start to end.
//! - During the run `check/state.rs` has checked every probe, and `invariants/fetch_sessions.rs`
//!   every response in a fetch session (`FetchWaitsOnlyForNews` `FetchSessionComplete`). The
//!   answers to producers and consumers were checked each simulated second, and less often late in
//!   a long run (`run/runner/history_watch.rs`), so a wrong one ends the run early. Now
//!   `check/history.rs` checks the whole history, with losses, transactions and administration.
//! - Unless the plan has `ends_early`, the cluster is left alone until its background work is done.
//!   Two drills may follow.
//! - Some plans have an object store, with tiers, a backup or both (`plan/store.rs`).
//!   `check/state/stored` compares each change of the store with what is committed. At the end
//!   `run/restore.rs` restores a random point into a second cluster, where the copying transactor
//!   goes on. The checkers of records and transactions judge the history up to the instant of that
//!   point, followed by the history of the second cluster. Earlier attempts of that restore may
//!   lose their power, and must not start. The drill `restored_cluster` compares topics, options,
//!   users, ACLs, quotas and offsets through Kafka's protocol, and lets a producer outlive the
//!   restore. `old_disk_with_store` and `differing_backup_options` make an operator's other
//!   mistakes. The checkers decode the objects by themselves (`check/objects`), so a new format of
//!   the store must be added there. The metadata of each point must be one that was committed since
//!   the point before.
//! - Half of the plans with a store copy all disks and the store at two times. After the run,
//!   `run/restore/old_disks.rs` starts the earlier disks with the later store, the same as a clone
//!   beside the later disks, or the later disks with the earlier store. The nodes start at
//!   different times, the store may be away, and producers may run. If a broker's mark is later
//!   than the disks, they must change nothing in the store, and health must say so. Then the
//!   operator accepts them. No tiered record or restore point may be lost, and health must name
//!   each partition that is not served whole.
//!
//! When the faults are over only a core of the nodes is healed: a majority of the controllers, and
//! with them whoever is needed so that each partition can be led and written
//! (`StateChecker::core_with`). The others are cut off, until the clients have been served. Then
//! they are healed, too, and all replicas must be in sync again within a minute. A broker that
//! restarts after a crash may leave the in-sync sets of topics that do not sync each record. If the
//! core is not enough any more, it grows. A long run may leave a backlog for which no fixed time is
//! enough. So followers and the copying client get more time as long as they advance every 10 s,
//! and the cleaner as long as it does every 150 s (`run/deadline.rs`).
//!
//! A broker may stop after a disk error. The simulated operator starts it again later, sometimes
//! after a power cycle (`run/operator.rs`). A broker that stops, or does not serve a log, without a
//! disk error breaks `NoFailureWithoutCause`. A full disk is no reason to stop. The operator also
//! stops brokers cleanly, and sometimes turns the machine off before the next start. If the disk
//! and the logs are undamaged, such a stop must be marked as clean, and everything that the next
//! start relies on must be true.
//!
//! A batch prints what share of its runs reached each milestone. One with 300 large plans or more
//! fails if a milestone is missing.

#![cfg(madsim)]

mod broker;
mod calm;
mod coverage;
mod deadline;
pub mod drills;
pub mod error_lines;
mod expiry;
pub mod file_sweep;
mod harness;
mod idle;
mod lasting;
mod leaks;
mod mirror;
mod nemesis;
mod operator;
mod proxy;
mod restore;
pub mod runner;
mod traffic;
