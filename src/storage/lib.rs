//! The records of a node: logs in Kafka's format, the replicas around them, and the object store.
//!
//! The crate knows neither the network nor the controller. The crate `broker` brings it requests
//! and metadata images, and passes on what it reports.
//!
//! # Invariants
//!
//! Each one names what holds it. Names in CamelCase are checkers of the simulator, and "the sweep"
//! is `replicas/tests/sweep`.
//!
//! - A log knows nothing of its topic but the id in `partition.metadata`, which `check_identity`
//!   compares at each opening. Leader epochs never decrease along it: `log/epochs` asserts that.
//! - A full disk rejects appends and serves reads: `DrillsSucceed`, in the drill `full_disk`.
//! - Damage below the recovery point is reported and never truncated, and no reader gets past it:
//!   `DamageReported`. Damage below the checkpointed high watermark costs no intact batch:
//!   `LastCopyKept`.
//! - No index or checkpoint decides unchecked what is deleted or visible: `cargo sim files` damages
//!   each kind. `log/derive` makes all indexes of a segment from its batches: `IndexMatchesLog`.
//! - An open replica is never given up for damage, and a repair destroys no record that only this
//!   replica has: `LastCopyKept`.
//! - A crash at any point of a compaction or a repair leaves the old segments or the new one: the
//!   sweep's `clean` and `repair`.
//! - A recovery point never passes records that only the journal has: `log/offsets` asserts that.
//! - A log leaves the journal before it is truncated or renamed, and before segments are swapped:
//!   the sweep asserts that no deleted record comes back.
//! - A journal is created only where other programs are locked out: the sweep asserts that after
//!   each power loss.
//! - A failed sync of an open log is never repeated, and its directory is offline from then on:
//!   `FailedSyncNeverDurable`.
//! - A checkpoint never has an entry of a deleted log while another log of the same name exists:
//!   `RecoveryKeepsDurable`, and the sweep's `delete_and_create_again`.
//! - Nothing is awaited under the lock of a partition: its guard is not `Send`, as a task must be.
//! - An idle partition has no task, no timer and no buffer: `tests/allocations.rs` counts its
//!   bytes. It has no open file: `tests/node/descriptors.rs`.
//! - A replica belongs in at most one log directory: `replicas/table` asserts that.
//! - An object is stored before anything names it: `StoredObjectsComplete`. It is deleted only as
//!   the pure `remote/deletion` decides: `LastCopyKept` and `TiersKeepRetention`.
//!
//! # The way through the files
//!
//! The modules stand here from the lowest to the highest.
//!
//! **`log`** is one log on disk: segments, indexes, producers and leader epochs. `log/append`
//! writes, `log/read` finds records, `log/recovery` reads what a crash has left, and `log/cleaner`
//! compacts. By `log/handles`, a reader keeps its segment while that is deleted or replaced.
//!
//! **`directory`** is a log directory from its lock to its clean shutdown: `meta.properties`, the
//! checkpoints, the disk reserve, and finding, renaming and removing logs. `directory/flusher`
//! makes small appends durable through `directory/journal`, and syncs all else in place.
//! `directory/disk_errors` decides what an error means, and `directory/health` when a disk is
//! impaired.
//!
//! **`remote`** has the formats in the object store. `remote/manifest` lists the segments of a
//! partition, and `remote/point` is a restore point. `remote/bucket` adds deadlines, retries and
//! checks to `env/store`.
//!
//! **`partition`** is a short lock around a log and the pure `partition/replica`, which decides
//! what follows from each event. `partition/leader` knows how far the followers are,
//! `partition/isr` who is in sync, `partition/follower` what to fetch and where to truncate, and
//! `partition/replica/confirmation` when a restarted replica may serve. `partition/packed`
//! serializes the state of an idle partition.
//!
//! **`replicas`** is Kafka's LogManager. `replicas/table` has one state for each replica, and the
//! pure `replicas/state` decides its transitions. Each operation has a file that is headed by its
//! durable steps, and `replicas/tests/sweep` fails each of its disk calls.
//!
//! ## An append
//!
//! 1. `partition/produce` validates the records (`partition/validation`), and takes the lock.
//! 2. `log/append` checks the producer's sequence, and writes to the page cache.
//! 3. `directory/flusher` syncs the journal or the segment, and tells each partition how far it is
//!    durable.
//! 4. `partition/replica` moves the high watermark, and `partition/waiters` wakes the request.
//!
//! ## A corrupt batch
//!
//! 1. Whoever notices it reports its segment to `partition/corruption`.
//! 2. `log/verify` finds all holes of that segment. The crate `broker` fetches their batches, and
//!    the pure `log/patch` checks them.
//! 3. `log/cleaner/rewrite` copies the segment, and `replicas/repair` swaps the copy in.
//! 4. If no patch fits, `partition/recopy` replaces all closed segments by those of one peer.
//!
//! If the damage keeps the log from opening, `replicas/quarantine` makes way for a new copy.

#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::disallowed_types))]
#![cfg_attr(not(test), deny(clippy::unwrap_used))]

pub mod directory;
pub mod log;
pub mod partition;
pub mod remote;
pub mod replicas;
