//! Formats the log directories of a node before its first start, as `kafka-storage format` does.

use std::path::{Path, PathBuf};
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::disk::Disk;
use ottla_base::env::erased::{Boxed, DynEnv};
use ottla_base::types::{DirectoryId, NodeId};
use ottla_client::ClientOptions;
use ottla_client::pool::ConnectionPool;
use ottla_config::sources::builder::{ExpectedCluster, StartupConfig};
use ottla_config::values::quorum::{self, InitialController};
use ottla_controller::driver;
use ottla_controller::quorum::driver::mismatch::CONTROLLER_ENDPOINTS;
use ottla_controller::quorum::voters::{ReplicaKey, Voter, VoterEndpoint, VoterSet};
use ottla_metadata::image::Endpoint;
use ottla_protocol::messages::MetadataRecord;
use ottla_protocol::messages::describe_cluster_request::DescribeClusterRequest;
use ottla_security::sasl::scram_argument;
use ottla_storage::directory::error::DirectoryError;
use ottla_storage::directory::{meta_properties, startup};

use super::RunError;
use super::security::{NodeSecurity, SecurityError};

/// The first voters of the metadata quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FirstVoters {
    /// Those of `controller.quorum.voters`, or this node if it is a cluster of its own.
    Configured,
    /// This node. It can add others later.
    Standalone,
    /// These controllers. Each of them is formatted with the same list.
    Initial(Vec<InitialController>),
    /// This node does not know them. It finds them by `controller.quorum.bootstrap.servers`.
    Unknown,
}

impl FirstVoters {
    /// The id that they give to the metadata directory of this node.
    pub(crate) fn directory_of(&self, node: NodeId) -> Option<DirectoryId> {
        let FirstVoters::Initial(controllers) = self else { return None };
        controllers.iter().find(|it| it.id == node.0).map(|it| it.directory)
    }
}

/// Formats the directories that are new, and returns them. On a controller it also writes the bootstrap
/// snapshot with the voters, if there is no metadata log yet.
pub async fn format(
    env: &DynEnv,
    start: &StartupConfig,
    first: &FirstVoters,
) -> Result<Vec<PathBuf>, RunError> {
    format_with(env, start, first, &[]).await
}

/// As `format`, with further records for a new cluster, such as its first users.
pub async fn format_with(
    env: &DynEnv,
    start: &StartupConfig,
    first: &FirstVoters,
    records: &[MetadataRecord],
) -> Result<Vec<PathBuf>, RunError> {
    format_erased(&DynEnv::new(env.clone()), start, first, records).await
}

#[inline(never)]
fn format_erased<'a>(
    env: &'a DynEnv,
    start: &'a StartupConfig,
    first: &'a FirstVoters,
    records: &'a [MetadataRecord],
) -> Boxed<'a, Result<Vec<PathBuf>, RunError>> {
    Box::pin(format_directories(env, start, first, records))
}

async fn format_directories(
    env: &DynEnv,
    start: &StartupConfig,
    first: &FirstVoters,
    records: &[MetadataRecord],
) -> Result<Vec<PathBuf>, RunError> {
    let StartupConfig { config, cluster, listeners, membership, .. } = start;
    let node = NodeId(config.node_id);
    let configured = scram_argument::first_users(&start.layers, || env.random_u64());
    let records = &[&configured.map_err(SecurityError::from)?, records].concat();

    let formatted = startup::format(env, config, cluster, first.directory_of(node)).await?;
    let own_endpoints = listeners.advertised_controllers.iter().map(|at| VoterEndpoint {
        name: at.listener.clone(),
        host: at.host.clone(),
        port: at.port,
    });
    // A node alone makes its snapshot at its first start, but the records must be in it.
    let is_sole = membership.voters.is_empty() && membership.bootstrap_servers.is_empty();
    let needs_snapshot = *first == FirstVoters::Configured && is_sole && !records.is_empty();
    let voters: VoterSet = match if needs_snapshot { &FirstVoters::Standalone } else { first } {
        FirstVoters::Configured => {
            // The snapshot tells a new directory from one that has lost all but its meta.properties.
            let metadata = Path::new(config.metadata_dir());
            let is_new = formatted.new.iter().any(|path| path == metadata);
            if is_new && membership.is_controller && !membership.voters.is_empty() {
                driver::format_with(env, metadata, None, records).await?;
            }
            return Ok(formatted.new);
        }
        FirstVoters::Standalone => {
            let key = ReplicaKey { id: node, directory: Some(formatted.metadata_id) };
            let mut endpoints: Vec<VoterEndpoint> = own_endpoints.collect();
            if endpoints.is_empty() && !records.is_empty() {
                let Endpoint { name, host, port, .. } = super::unserved_controller();
                endpoints.push(VoterEndpoint {
                    name: name.to_string(),
                    host: host.to_string(),
                    port,
                });
            }
            if endpoints.is_empty() {
                // Without a listener for controllers, the first start makes the snapshot.
                return Ok(formatted.new);
            }
            [Voter { key, endpoints, kraft_versions: 0..=1 }].into_iter().collect()
        }
        FirstVoters::Initial(controllers) => {
            let name = config.controller_listener_names.first().cloned().unwrap_or_default();
            controllers.iter().map(|controller| voter(controller, &name)).collect()
        }
        FirstVoters::Unknown => VoterSet::default(),
    };
    if membership.is_controller {
        driver::format_with(env, Path::new(config.metadata_dir()), Some(&voters), records).await?;
    }
    Ok(formatted.new)
}

/// The leader that a bootstrap server names for this cluster id, if this node has no metadata yet.
/// As the sole voter of a new log, the node would begin a second cluster beside that leader's.
pub async fn rival_leader(env: &DynEnv, start: &StartupConfig, cluster_id: &str) -> Option<NodeId> {
    let servers = &start.membership.bootstrap_servers;
    // The format itself reports a directory that cannot be read.
    if servers.is_empty() || startup::has_metadata_log(env, &start.config).ok()? {
        return None;
    }

    // A node may be formatted before it has its keys. It then cannot ask.
    let security = NodeSecurity::open(env, start).await.ok()?.to_controllers;
    let pool = ConnectionPool::new(env, ClientOptions::default()).with_security(security);
    let endpoint_type = CONTROLLER_ENDPOINTS;
    let request = DescribeClusterRequest { endpoint_type, ..DescribeClusterRequest::default() };
    let limit = Duration::from_millis(start.config.controller_quorum_request_timeout_ms as u64);

    for server in servers {
        if let Ok((_, response)) = pool.call(server, "format", &request, limit).await
            && *response.cluster_id == *cluster_id
            && response.controller_id >= 0
        {
            return Some(NodeId(response.controller_id));
        }
    }
    None
}

/// A node that names no other controller begins a cluster on an empty disk, without a format. That is refused if
/// it expects other nodes: they may be running with this cluster id, and its disk was lost.
pub(crate) fn check_may_found(env: &DynEnv, start: &StartupConfig) -> Result<(), DirectoryError> {
    let StartupConfig { config, layers, listeners, membership, .. } = start;
    // Without a controller listener no node can have joined. A static sole voter has no peer with a vote.
    let may_have_peers = membership.is_alone()
        && !listeners.controllers.is_empty()
        && config.controller_quorum_voters.is_empty();
    match quorum::sign_of_other_nodes(config, layers).filter(|_| may_have_peers) {
        Some(setting) if !startup::has_metadata_log(env, config)? => {
            Err(DirectoryError::NotFounded { path: config.metadata_dir().into(), setting })
        }
        _ if start.cluster == ExpectedCluster::Formatted => check_formatted(env, start),
        _ => Ok(()),
    }
}

/// Opening the directories would refuse them, too, but would first create them below a mount point.
fn check_formatted(env: &DynEnv, start: &StartupConfig) -> Result<(), DirectoryError> {
    // A directory that cannot be read gets its own error later.
    let is_formatted =
        |dir: &PathBuf| env.disk().exists(&dir.join(meta_properties::FILE_NAME)).unwrap_or(true);

    let paths = startup::paths(&start.config);
    if paths.iter().any(is_formatted) || startup::has_metadata_log(env, &start.config)? {
        return Ok(());
    }
    Err(DirectoryError::ClusterUnknown { path: paths[0].clone() })
}

fn voter(controller: &InitialController, listener: &str) -> Voter {
    let &InitialController { id, ref host, port, directory } = controller;
    let directory: Option<DirectoryId> = Some(directory);
    let (name, host) = (listener.to_owned(), host.clone());
    Voter {
        key: ReplicaKey { id: NodeId(id), directory },
        endpoints: vec![VoterEndpoint { name, host, port }],
        kraft_versions: 0..=1,
    }
}
