//! The broker: it connects storage, controller and coordinators, and serves Kafka's requests.
//!
//! A frame comes in at `api::handle`, and a response goes out. The crate `server` owns the
//! connections. The modules, from the lowest to the highest:
//!
//! - `peers` has what all parts share: the view of the cluster (`peers/cluster`), the calls to
//!   other brokers, the counters of traffic (`peers/meters`), and the creation of topics on first
//!   use (`peers/on_demand`).
//! - `replication` copies from leaders. `replication/scrubber` looks for corrupt batches, and
//!   `replication/corrupt_batches` replaces them by intact copies. `replication/damaged_replicas`
//!   copies a log again that cannot be opened, if another broker has all of it.
//! - `coordination` runs the coordinators on the partitions that this broker leads.
//! - `tiers` moves records to the object store and back, for tiered topics and backups.
//! - `queues` serves share groups.
//! - `broker` holds these parts, and `broker/lifecycle` passes each new image to them.
//!   `broker/metrics` computes what is not counted, when a scrape asks. `broker/clients` knows who
//!   is connected.
//! - `api` has one file for each API, named as the protocol names it; what the controller decides
//!   has its file in `controller`. `api/table` lists the APIs with their versions, listeners and
//!   permissions, and `api/private_table` Ottla's own protocols.
//!
//! # Invariants
//!
//! - Clients see an image only after its partitions were opened here.
//! - A damaged partition answers with an error, and the others are served. A fetcher never pauses
//!   for one partition.
//! - Each row of the two tables has its permissions, and a forwarded request is judged as its
//!   client.
//! - A version that is not complete is not advertised.
//! - A response has only codes that the clients of its version know (`api/error/versions`).
//!   `api/error` maps the errors of the data path to them; the coordinators, the controller and the
//!   quorum map their own.
//! - A scrape unpacks an idle partition only for a group that is behind in it.
//!
//! # The ways through the files
//!
//! ## A produce request with several replicas
//!
//! 1. `api/produce` appends to every partition of the request before it waits for any. The crate
//!    `storage` describes an append. The high watermark waits for every in-sync replica.
//! 2. On each follower `replication/replica_fetchers` has tasks for each leader and log directory.
//!    Each fetches its partitions in one request; `replication/replica_fetchers/session` leaves out
//!    those that did not change.
//! 3. On the leader `api/fetch/read/limits` passes the follower's offset to `partition/replication`,
//!    and `partition/leader` notes it: the follower holds every record before that offset. If the
//!    logs differ, the response says where, and `partition/follower` truncates there.
//! 4. The follower appends the records (`partition/replication`, `log/append`), and fetches the next
//!    ones at once. When they are synced, `replication/replica_fetchers/syncing` acknowledges them to
//!    `api/peer_call`, on the same connection. `partition/eviction` has the synced pages dropped.
//! 5. `partition/replica` of the leader moves the high watermark, and the producer gets its
//!    response.
//! 6. A follower that falls behind, or has caught up, changes the in-sync set: `partition/isr`
//!    proposes it, `replication/isr` asks the controller, and `controller/alter_partition` decides.
//!
//! ## A fetch request
//!
//! 1. `api/fetch` takes its session from `broker/fetch_sessions/cache`, and asks it which
//!    partitions are meant, and which of them may have news. Idle ones cost nothing.
//! 2. `api/fetch/read` reads them until there is enough or the time is up. `partition/watch` tells
//!    it which partitions changed while it waited.
//! 3. `partition/fetch` gives a slice of a file that `log/read` found. The slice ends at the high
//!    watermark, or at the last stable offset.
//! 4. `server/connection` sends the slice from the file, without a copy where the system can do
//!    that.
//!
//! ## A record of a queue
//!
//! 1. `api/share_fetch` finds the member's partitions in `queues/share_sessions`, and their windows
//!    in `queues/share_partitions`.
//! 2. For a new window `queues/share_partitions/task` reads the state through
//!    `coordination/share_state`. `coordinator/share` has it, on the broker that leads its
//!    partition of `__share_group_state`, and fences earlier leaders.
//! 3. `queues/share_partitions/read` scans the headers of the batches, `delivery/window/acquire`
//!    locks records, and their slice of the file is sent.
//! 4. `api/share_member` applies the acknowledgement, and responds when the task has written it to
//!    the coordinator.
//! 5. A rejected record stays in the window until `queues/share_partitions/dead_letters` has
//!    produced its letter.
//!
//! ## A record of a tiered topic
//!
//! 1. On the leader `tiers/tiering/claim` claims the manifest, and `tiers/tiering/upload` stores a
//!    closed segment and adds it.
//! 2. `partition/tier` lets local retention delete it. The followers follow the leader's local
//!    start.
//! 3. For a fetch below that start `tiers/tiering/read` begins a download, whose end wakes the
//!    fetch.
//! 4. Retention retires the segment, and `tiers/tiering/garbage` deletes its objects when no
//!    restore point needs them.
//!
//! ## A restore point
//!
//! 1. `tiers/backup` on one broker has all brokers hold their high watermarks for a moment
//!    (`partition/cut`).
//! 2. On each, `tiers/backup/pack` stores the records that the manifests lack. The point enters
//!    `remote/catalog`.
//! 3. `remote/point_reader` reads it without a cluster, and `server/restore` writes the directories
//!    of a new node.

#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::disallowed_types))]
#![cfg_attr(not(test), deny(clippy::unwrap_used))]

pub mod api;
pub mod broker;
pub mod coordination;
pub mod peers;
pub mod queues;
pub mod replication;
pub mod tiers;
mod to_code;

/// What the log targets of this crate begin with.
const LOG_ROOT: &str = "ottla";
