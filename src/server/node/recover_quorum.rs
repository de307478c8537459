//! Makes a quorum of the last controller, after a majority of the voters was lost for good. The node is stopped.

use std::path::{Path, PathBuf};

use ottla_base::env::erased::{Boxed, DynEnv};
use ottla_base::types::{NodeId, Offset};
use ottla_config::sources::builder::{ExpectedCluster, StartupConfig};
use ottla_controller::driver;
use ottla_controller::quorum::driver::error::QuorumError;
use ottla_controller::quorum::driver::recover::{StoppedReplica, StoredQuorum};
use ottla_storage::directory::startup::{self, LogDirectories};

use super::security::NodeSecurity;
use super::{self as node, RunError};

#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    #[error(
        "this node is not a controller that other nodes can reach: run the command with the \
         configuration of the controller that has survived"
    )]
    NotController,
    #[error(
        "there are no metadata records in {}. Run the command on the controller that has kept its \
         disk, and check log.dirs and metadata.log.dir", path.display()
    )]
    NoMetadata { path: PathBuf },
    #[error(
        "controller {} leads a running quorum with this cluster id, and a second one would split the \
         cluster. Stop the other controllers first, if their metadata is to be given up", leader.0
    )]
    QuorumIsRunning { leader: NodeId },
    #[error(transparent)]
    Node(#[from] RunError),
}

impl From<QuorumError> for RecoverError {
    fn from(error: QuorumError) -> RecoverError {
        RunError::Controller(error.into()).into()
    }
}

/// Makes this node the only voter, unless it is that already or this is a `dry_run`. Returns its metadata log as it
/// was before.
pub async fn recover_quorum(
    env: &DynEnv,
    start: &StartupConfig,
    dry_run: bool,
) -> Result<StoredQuorum, RecoverError> {
    recover_erased(&DynEnv::new(env.clone()), start, dry_run).await
}

#[inline(never)]
fn recover_erased<'a>(
    env: &'a DynEnv,
    start: &'a StartupConfig,
    dry_run: bool,
) -> Boxed<'a, Result<StoredQuorum, RecoverError>> {
    Box::pin(recover(env, start, dry_run))
}

async fn recover(
    env: &DynEnv,
    start: &StartupConfig,
    dry_run: bool,
) -> Result<StoredQuorum, RecoverError> {
    let StartupConfig { layers, config, listeners, membership, .. } = start;
    let path = Path::new(config.metadata_dir());
    // Opening would create directories.
    if !startup::has_metadata_log(env, config).map_err(RunError::from)? {
        return Err(RecoverError::NoMetadata { path: path.to_owned() });
    }
    if !membership.is_controller || listeners.controllers.is_empty() {
        return Err(RecoverError::NotController);
    }
    // Without its keys this node would not see a quorum that still runs.
    let security = NodeSecurity::open(env, start).await.map_err(RunError::from)?.to_controllers;
    let disks = LogDirectories::open(env, config, &ExpectedCluster::Formatted).await;
    let disks = disks.map_err(RunError::from)?;
    let endpoints = node::advertised(listeners, &listeners.advertised_controllers, &[]);
    let own = (&endpoints[..], listeners.is_controller_guessed());
    let options = node::controller_options(layers, config, &disks, membership, own);
    let options = driver::Options { security, ..options };
    let flusher = disks.get(path).flusher.clone();
    let replica = match StoppedReplica::open(env, flusher, driver::quorum_options(&options)).await {
        Ok(replica) => replica,
        Err(error) => {
            let error = driver::StartError::from(error);
            if error.is_unrecoverable() {
                disks.restore_clean_shutdown().await;
            }
            return Err(RunError::from(error).into());
        }
    };
    let stored = replica.stored();
    let mut outcome = Ok(());
    if stored.end == Offset(0) {
        outcome = Err(RecoverError::NoMetadata { path: path.to_owned() });
    } else if !dry_run && !stored.other_voters.is_empty() {
        match replica.find_leader().await {
            Some(leader) => outcome = Err(RecoverError::QuorumIsRunning { leader }),
            None => replica.make_sole_voter().await?,
        }
    }
    replica.close().await?;
    disks.restore_clean_shutdown().await;
    outcome.map(|()| stored)
}
