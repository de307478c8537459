//! server.

#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::disallowed_types))]
#![cfg_attr(not(test), deny(clippy::unwrap_used))]

use ottla_admin as admin;
use ottla_base::{env, metrics, types};
use ottla_broker::{api, broker, coordination, peers, queues, tiers};
use ottla_client::client;
use ottla_config::{config, metadata, security};
use ottla_controller::{controller, quorum};
use ottla_protocol as protocol;
use ottla_schema::{schema, search};
use ottla_storage::{directory, log, partition, remote, storage};

mod console;
#[deny(missing_docs)]
mod embed;
pub mod http;
pub mod server;

pub use embed::{
    cluster::{Cluster, ClusterBuilder},
    error::Error,
    node::{Node, NodeBuilder},
};
#[doc(hidden)]
pub use embed::{run_node, run_supervised_node};

/// What the log targets of this crate begin with.
const LOG_ROOT: &str = "ottla";
