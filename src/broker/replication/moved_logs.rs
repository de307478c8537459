//! Removes the logs of replicas that a reassignment has taken off this broker.
//!
//! Until a replica that stays vouches for its own log (`storage/vouching`), the removed log may have
//! the last good copy. If none does, it is kept as a stray log, and repairs read it there.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ottla_base::{info, warn};

use crate::client::pool::Peer;
use crate::controller::features::INTEGRITY;
use crate::env::Env;
use crate::env::clock::Clock;
use crate::peers::cluster::ClusterView;
use crate::peers::peer_call::{PeerCall, PeerReply};
use crate::protocol::messages::metadata_request::MetadataRequest;
use crate::storage::Storage;
use crate::storage::delete::MovedLog;
use crate::storage::vouching::Integrity;
use crate::types::{NodeId, TopicIdPartition};

const LOG_TARGET: &str = "ottla::broker::corrupt_batches";

const ANSWER_WAIT_MAX: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// So long a removed log waits for a replica that is repaired, paused or restarted.
const PATIENCE: Duration = Duration::from_secs(10);

/// The answers of the live replicas in the ISRs, in one round of questions.
#[derive(Default)]
struct Answers {
    whole: BTreeSet<TopicIdPartition>,
    /// For a partition without a whole replica, the broker whose replica only lacks a scrub.
    unscrubbed: BTreeMap<TopicIdPartition, NodeId>,
}

/// Removes or keeps the logs in the background.
pub(crate) fn release(cluster: &Arc<ClusterView>, storage: &Arc<Storage>, logs: Vec<MovedLog>) {
    let releasing = remove_or_keep(cluster.clone(), storage.clone(), logs);
    cluster.env.spawn("release-moved-logs", releasing);
}

async fn remove_or_keep(cluster: Arc<ClusterView>, storage: Arc<Storage>, mut logs: Vec<MovedLog>) {
    // The image that has removed the replicas is published before this lock is free.
    drop(storage.lock_replicas().await);

    let clock = cluster.env.clock();
    let mut deadline = clock.now().after(PATIENCE);
    let mut has_awaited_scrub = false;
    loop {
        let is_last_round = clock.now() >= deadline;
        let answers = ask_replicas(&cluster, &logs).await;
        let image = cluster.image();
        let is_needless = |log: &mut MovedLog| {
            answers.whole.contains(&log.id) || image.partition(log.id.0, log.id.1).is_none()
        };
        MovedLog::remove_all(logs.extract_if(.., is_needless).collect(), &storage).await;

        if !answers.unscrubbed.is_empty() {
            if !std::mem::replace(&mut has_awaited_scrub, true) {
                info!(target: LOG_TARGET, partitions = answers.unscrubbed.len(),
                    "moved replicas keep their disk space until those that stay are scrubbed");
            }

            // A scrub takes as long as its log is large, so the patience begins at its end.
            request_scrubs(&cluster, answers.unscrubbed).await;
            deadline = clock.now().after(PATIENCE);
        } else if is_last_round {
            break;
        }

        if logs.is_empty() || storage.is_stopping() {
            break;
        }
        clock.sleep(RETRY_PAUSE).await;
    }

    for log in logs {
        warn!(target: LOG_TARGET, kept_in = %log.path().display(),
            "a moved replica is kept, because none that stays is known to be whole");
    }
}

async fn ask_replicas(cluster: &ClusterView, logs: &[MovedLog]) -> Answers {
    let image = cluster.image();

    // Kafka and earlier releases keep no account of damage. Only the registration tells them apart,
    // because any call can fail for other reasons.
    let keeps_account = |peer: &NodeId| {
        image.broker(*peer).is_some_and(|broker| broker.features.contains_key(INTEGRITY))
    };

    let mut by_peer: BTreeMap<NodeId, Vec<TopicIdPartition>> = BTreeMap::new();
    for log in logs {
        let Some(registration) = image.partition(log.id.0, log.id.1) else { continue };
        let mut live = registration.isr.to_vec();
        live.retain(|peer| image.active_epoch(*peer).is_some());

        // The older brokers serve no repair either, so they count only where no other one stays.
        if live.iter().any(keeps_account) {
            live.retain(keeps_account);
        }
        for peer in live {
            by_peer.entry(peer).or_default().push(log.id);
        }
    }

    let mut answers = Answers::default();
    for (peer, mut ids) in by_peer {
        ids.retain(|id| !answers.whole.contains(id));
        let Some(address) = cluster.address_of(peer).filter(|_| !ids.is_empty()) else { continue };

        if !keeps_account(&peer) {
            if responds(cluster, &address).await {
                answers.whole.extend(ids);
            }
            continue;
        }

        let call = PeerCall::Integrity(ids.clone());
        let reply = cluster.call_peer(&address, "moved-logs", call, ANSWER_WAIT_MAX).await;
        if let Ok(PeerReply::Integrity(replies)) = reply {
            for (id, integrity) in ids.into_iter().zip(replies) {
                match integrity {
                    Integrity::Whole => _ = answers.whole.insert(id),
                    Integrity::Unscrubbed => _ = answers.unscrubbed.insert(id, peer),
                    Integrity::Doubtful => {}
                }
            }
        }
    }

    answers.unscrubbed.retain(|id, _| !answers.whole.contains(id));
    answers
}

/// A broker whose machine has died stays unfenced until its session ends.
async fn responds(cluster: &ClusterView, peer: &Peer) -> bool {
    let request = MetadataRequest { topics: Some(Vec::new()), ..MetadataRequest::default() };
    cluster.peers.call_node(peer, "moved-logs", &request, ANSWER_WAIT_MAX).await.is_ok()
}

async fn request_scrubs(cluster: &ClusterView, unscrubbed: BTreeMap<TopicIdPartition, NodeId>) {
    let mut by_peer: BTreeMap<NodeId, Vec<TopicIdPartition>> = BTreeMap::new();
    for (id, peer) in unscrubbed {
        by_peer.entry(peer).or_default().push(id);
    }

    for (peer, ids) in by_peer {
        let Some(address) = cluster.address_of(peer) else { continue };

        // The next round repeats a call that has failed.
        _ = cluster.call_peer(&address, "moved-logs", PeerCall::Scrub(ids), ANSWER_WAIT_MAX).await;
    }
}
