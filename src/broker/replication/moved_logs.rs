//! Removes the logs of replicas that a reassignment has taken off this broker.
//!
//! A move may rely on replicas whose damage nobody has seen. If one that stays knows of damage, the
//! removed log may have the last good copy, so it is kept as a stray log, and repairs read it there.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ottla_base::{error, warn};

use crate::env::Env;
use crate::peers::cluster::ClusterView;
use crate::peers::peer_call::{PeerCall, PeerReply};
use crate::storage::Storage;
use crate::storage::delete::MovedLog;
use crate::types::{NodeId, TopicIdPartition};

const LOG_TARGET: &str = "ottla::broker::corrupt_batches";

/// A full disk may wait for the removal.
const ANSWER_WAIT_MAX: Duration = Duration::from_secs(2);

/// Removes or keeps the logs in the background.
pub(crate) fn release(cluster: &Arc<ClusterView>, storage: &Arc<Storage>, logs: Vec<MovedLog>) {
    let releasing = remove_or_keep(cluster.clone(), storage.clone(), logs);
    cluster.env.spawn("release-moved-logs", releasing);
}

async fn remove_or_keep(cluster: Arc<ClusterView>, storage: Arc<Storage>, logs: Vec<MovedLog>) {
    // The image that has removed the replicas is published before this lock is free.
    drop(storage.lock_replicas().await);
    let damaged = damaged_elsewhere(&cluster, &logs).await;

    for log in logs {
        if !damaged.contains(&log.id) {
            log.remove();
            continue;
        }

        match log.keep().await {
            Ok(stray) => warn!(target: LOG_TARGET, kept_in = %stray.display(),
                "a moved replica is kept, because one that stays is damaged"),
            Err(error) => error!(target: LOG_TARGET, %error,
                "cannot keep a moved replica, although one that stays is damaged"),
        }
    }
}

/// The partitions of `logs` for which a live replica reports damage. Kafka and earlier releases
/// report none.
async fn damaged_elsewhere(cluster: &ClusterView, logs: &[MovedLog]) -> BTreeSet<TopicIdPartition> {
    let image = cluster.image();
    let mut by_peer: BTreeMap<NodeId, Vec<TopicIdPartition>> = BTreeMap::new();
    for log in logs {
        let Some(registration) = image.partition(log.id.0, log.id.1) else { continue };
        for &peer in &registration.replicas {
            if peer != cluster.node && image.active_epoch(peer).is_some() {
                by_peer.entry(peer).or_default().push(log.id);
            }
        }
    }

    let mut damaged = BTreeSet::new();
    for (peer, ids) in by_peer {
        let Some(address) = cluster.address_of(peer) else { continue };
        let asking =
            cluster.call_peer(&address, "moved-logs", PeerCall::Damaged(ids), ANSWER_WAIT_MAX);
        if let Ok(PeerReply::Damaged(ids)) = asking.await {
            damaged.extend(ids);
        }
    }
    damaged
}
