//! The controller decides about the cluster: topics, configurations, brokers, leaders, producer ids.
//!
//! A request reads the metadata image and returns records, which are the decision. The controller applies
//! them to its own image at once, so that the next request sees them. Everybody else sees them when the
//! quorum has committed them. The controller never calls a broker: brokers follow the image.
//!
//! `request` has the interface of requests, `handle` sends them to the active controller, and `driver`
//! decides one after another. The other files have the decisions, and are pure.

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
