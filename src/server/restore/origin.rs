//! The files by which a restore marks its directories, and their comparison with the cluster that
//! a broker joins.
//!
//! A restore puts all brokers into the ISRs before any has run, so the controller knows none of
//! their disks. With `--cluster-id`, an empty node and one of another point also have the right id.

use std::path::Path;

use ottla_base::env::disk::Disk;
use ottla_base::types::NodeId;
use ottla_config::tables::broker::BrokerConfig;
use ottla_controller::brokers::EPOCH_WITHOUT_RESTORE;
use ottla_metadata::image::MetadataImage;
use ottla_protocol::messages::broker_registration_request::BrokerRegistrationRequest;
use ottla_storage::directory::error::{DirectoryError, RESTORE_ID_FILE};
use ottla_storage::directory::startup;
use ottla_storage::log::atomic_write::{self, write_atomically};
use ottla_storage::log::write_error::WriteError;
use tracing::warn;

/// Has the number of data directories over which the restore has spread the logs.
const COUNT_FILE: &str = "restore.directories";

pub(super) async fn mark_directory(
    disk: &impl Disk,
    path: &Path,
    restore_id: &str,
    config: &BrokerConfig,
) -> Result<(), WriteError> {
    let count = config.data_dirs().len().to_string();
    write_atomically(disk, &path.join(COUNT_FILE), count.as_bytes()).await?;
    write_atomically(disk, &path.join(RESTORE_ID_FILE), restore_id.as_bytes()).await
}

/// Refuses directories that were restored for another cluster, before any log is opened. If the
/// cluster expects restored logs that this broker lacks, `registration` tells the controller so.
pub(crate) async fn check(
    disk: &impl Disk,
    config: &BrokerConfig,
    image: &MetadataImage,
    registration: &mut BrokerRegistrationRequest,
) -> Result<(), DirectoryError> {
    let registered = image.broker(NodeId(config.node_id));
    let has_served_here = registered.is_some_and(|broker| {
        let is_own = |id| registration.log_dirs.contains(id);
        broker.directories.is_empty() || broker.directories.iter().any(is_own)
    });

    for path in startup::paths(config) {
        let Some(found) = read(disk, &path.join(RESTORE_ID_FILE)).await else { continue };
        match image.restore_id() {
            Some(expected) if found != expected => {
                return Err(DirectoryError::OtherRestore { path });
            }
            // An operator may have unset the option of a cluster that was restored.
            None if !has_served_here => return Err(DirectoryError::ClusterNotRestored { path }),
            _ => {}
        }
    }

    let expects_restored_logs =
        image.restore_id().is_some() && registered.is_some_and(|broker| broker.has_never_run());
    if expects_restored_logs && !has_all_restored_directories(disk, config).await {
        warn!(
            "this broker lacks the logs of its cluster's restore, and counts as one with a new disk: partitions that no other broker has stay offline"
        );
        registration.previous_broker_epoch = EPOCH_WITHOUT_RESTORE;
    }
    Ok(())
}

/// A directory that was added after the restore does no harm.
async fn has_all_restored_directories(disk: &impl Disk, config: &BrokerConfig) -> bool {
    let directories = config.data_dirs();
    // The restore of an earlier release has not noted the number.
    let mut expected = directories.len();
    let mut restored = 0;

    for path in directories.iter().map(Path::new) {
        if read(disk, &path.join(RESTORE_ID_FILE)).await.is_some() {
            restored += 1;
        }
        if let Some(count) = read(disk, &path.join(COUNT_FILE)).await {
            expected = count.parse().unwrap_or(usize::MAX);
        }
    }
    restored >= expected
}

/// `None` also if the file cannot be read. Its directory is offline then.
async fn read(disk: &impl Disk, path: &Path) -> Option<String> {
    if !disk.exists(path).ok()? {
        return None;
    }

    let contents = atomic_write::read(disk, path).await.ok()??;
    Some(String::from_utf8_lossy(&contents).into_owned())
}
