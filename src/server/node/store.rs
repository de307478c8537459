//! Stops the start of a node whose object store is another cluster's, or ignores conditions. A store that does not
//! answer stops nothing: the broker makes the same checks before it uses it.

use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::disk::Disk;
use ottla_base::env::erased::DynEnv;
use ottla_config::sources::builder::{ExpectedCluster, StartupConfig};
use ottla_storage::directory::error::UNFINISHED_RESTORE;
use ottla_storage::directory::meta_properties::{self, MetaProperties};
use ottla_storage::directory::startup;
use ottla_storage::log::atomic_write;
use ottla_storage::remote::bucket::{Bucket, RemoteCause, RemoteError};

const WAIT_MAX: Duration = Duration::from_secs(1);

/// Changes nothing on the disks.
pub(crate) async fn check(env: &DynEnv, start: &StartupConfig) -> Result<(), RemoteError> {
    let Some(bucket) = Bucket::of_node(env, &start.config)?.filter(|_| start.membership.is_broker)
    else {
        return Ok(());
    };
    let mut stored = None;
    for path in startup::paths(&start.config) {
        // The start reports a directory that cannot be read.
        let Ok(text) = atomic_write::read(env.disk(), &path.join(meta_properties::FILE_NAME)).await
        else {
            return Ok(());
        };
        let Ok(properties) =
            text.map(|it| MetaProperties::parse(&String::from_utf8_lossy(&it))).transpose()
        else {
            return Ok(());
        };
        stored = stored.or(properties.map(|it| it.cluster_id));
    }
    let is_new_cluster = stored.is_none() && start.membership.is_alone();
    let checking = async {
        match bucket.identity(stored.as_deref().or(given_cluster_id(start))).await? {
            Some((identity, _)) if identity.is_used && is_new_cluster => {
                Err(bucket.error("", RemoteCause::UsedBefore))
            }
            _ => bucket.check_conditions().await,
        }
    };

    // The start refuses such a directory with better advice.
    let is_unfinished = || {
        let paths = startup::paths(&start.config);
        paths.iter().any(|path| env.disk().list(&path.join(UNFINISHED_RESTORE)).is_ok())
    };
    match env.clock().timeout(WAIT_MAX, Box::pin(checking)).await {
        Ok(Err(error)) if error.is_refusal() && !is_unfinished() => Err(error),
        _ => Ok(()),
    }
}

pub(crate) fn given_cluster_id(start: &StartupConfig) -> Option<&str> {
    match &start.cluster {
        ExpectedCluster::Exactly(id) | ExpectedCluster::ExistingOrNew(id) => Some(id),
        ExpectedCluster::Existing | ExpectedCluster::Formatted => None,
    }
}
