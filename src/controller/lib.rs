//! The decisions about a cluster, and the consensus that makes them durable: Kafka's KRaft.
//!
//! `quorum` keeps the metadata log. The pure `quorum/raft` decides about elections, replication and
//! commits, `quorum/driver` executes that, and `quorum/wire` translates to Kafka's messages.
//!
//! The other files are the controller. A request (`controller/request`) looks at the metadata image,
//! and gives records and a response. The controller applies the records to its own image at once,
//! so that the next request sees them. Everybody else sees them when the quorum has committed them.
//! `controller/driver` follows the log on every node. While its node leads the quorum it has a
//! `controller/driver/term`, which decides.
//!
//! # Invariants
//!
//! - The quorum does not know what a record means.
//! - No message tells of a vote, an epoch or a log end that a power loss could take back.
//! - Committed records are never truncated, and replicas of different logs do not exchange epochs
//!   (`quorum/driver/mismatch`).
//! - A voter with an empty log withholds its vote (`quorum/raft/catch_up`), and a restarted
//!   majority waits for the rest (`quorum/raft/restart`).
//! - The controller sends a broker no request but ApiVersions, as a probe. It imports nothing of
//!   `partition`: the two meet in metadata records alone.
//!
//! # The ways through the files
//!
//! ## A change of metadata, on any node
//!
//! 1. `api/table` hands the request to `controller/handle`. If this node is the active controller,
//!    the request goes into the queue of `controller/driver`. If not, it is **forwarded**:
//!    `client/envelope` wraps a client's request, and `api/envelope` on the active controller puts
//!    it into the queue there. A node's own requests go unwrapped. The header of the response says
//!    where the records of the decision end.
//! 2. `controller/driver/term` decides one request after another. The request's own file
//!    (`controller/topics`, `controller/configs`, ...) looks at the image and gives records.
//! 3. `quorum/driver` appends the records. They are committed when a majority of the controllers
//!    has synced them.
//! 4. On every node `controller/driver` applies them to the image, `broker/lifecycle` gets the new
//!    image, and `replicas/apply` opens, configures or deletes partitions. Then `metadata/handle`
//!    publishes the image.
//! 5. The node that the client asked waits until it has published the change itself, and then
//!    responds.
//!
//! ## The failover of a broker
//!
//! 1. The active controller notices: `controller/driver/broker_watch` when the connection of the
//!    heartbeats has closed (`controller/heartbeat_connections`) and the broker's address refuses
//!    new ones, `controller/sessions` when no heartbeat comes in time. That time is short if the
//!    brokers that replicate with it do not hear it either (`peers/contacts`).
//! 2. `controller/broker_heartbeat` fences the broker, and `controller/elections` looks at each of
//!    its partitions, which `controller/topic_index` finds. `controller/partition_change` elects
//!    the next leader among the in-sync replicas.
//! 3. The records go the way of every change of metadata. On the new leader `partition/replica`
//!    begins the new leader epoch. On the others `replication/replica_fetchers` fetches from the
//!    new leader, and `partition/follower` truncates what that does not have.
//! 4. Clients that ask the old leader, or the wrong one, are told the new one (`api/error`,
//!    `api/fetch`, `api/produce`).
//! 5. The broker comes back with the next `membership/registration`, follows, and joins the in-sync
//!    sets again.
//!
//! ## A sick disk
//!
//! 1. `directory/condition` knows the running calls, and `replicas/health` samples them.
//! 2. `membership/registration` names the directory in its heartbeats, and
//!    `controller/elections/impaired` moves leaders and shrinks ISRs.
//! 3. The follower says in its fetches that it is impaired, so `partition/leader` does not add it
//!    again until it has recovered. A leader that misses the change learns of it by
//!    `membership/epoch_check`.
//!
//! ## The failover of the controller
//!
//! 1. The other controllers fetch from the leader of the quorum all the time. When it does not
//!    answer, `quorum/raft/ballot` asks the others whether an election would be won, and holds it.
//! 2. `quorum/driver/effects` writes the vote to disk before anybody hears of it. The winner
//!    appends the first record of its epoch. When that is committed, everything before it is, too.
//! 3. `controller/driver` begins a `controller/driver/term` with the image as it is then.
//!    `controller/handle` on the other nodes finds the new controller, and sends what has no
//!    response yet again.
//! 4. The new term gives each broker a whole session to be heard (`controller/sessions`), and
//!    deposes no leader before.

#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::disallowed_types))]
#![cfg_attr(not(test), deny(clippy::unwrap_used))]

pub mod acls;
pub mod alter_partition;
pub mod api_error;
pub mod assign_replicas_to_dirs;
mod audited;
pub mod bootstrap;
pub mod broker_heartbeat;
pub mod brokers;
pub mod client_quotas;
pub mod configs;
pub mod context;
mod cordon;
mod current_step;
pub mod driver;
pub mod elect_leaders;
pub mod elections;
pub mod features;
#[cfg(test)]
mod growth;
pub mod handle;
pub mod heartbeat_connections;
pub mod heartbeat_scans;
mod internal_topics;
pub mod min_isr;
mod mirrors;
pub mod mutation_quota;
pub mod partition_change;
pub mod partitions;
pub mod periodic;
pub mod placement;
pub mod producer_ids;
pub mod quorum;
pub mod reassignments;
pub mod replication_factor;
pub mod reports;
pub mod request;
mod schemas;
pub mod scram_credentials;
pub mod sessions;
pub mod snapshot_generator;
pub mod testing;
pub mod tokens;
mod topic_index;
pub mod topics;
pub mod update_features;
