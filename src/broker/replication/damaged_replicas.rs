//! Mends damaged replicas from their peers.
//!
//! A log that lacks synced records is not opened. If another in-sync or eligible replica has everything, this
//! one leaves the in-sync set, and others lead. Its files are then quarantined, and it is copied again. The only
//! copy of a partition is never touched, and no copy while the others may be damaged, too: they are asked before.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::types::{NodeId, TopicId};
use ottla_metadata::topic::{DIRECTORY_LOST, PartitionRegistration, Topic};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use ottla_protocol::wire::Text;
use ottla_storage::replicas::Storage;
use ottla_storage::replicas::open::LogToOpen;
use tokio::sync::Notify;

use crate::peers::cluster::ClusterView;

/// How long a peer may take to say whether its replica is whole.
const ANSWER_WAIT_MAX: Duration = Duration::from_secs(1);

/// Whether the records of `node` are not needed: another broker leads, and has all that are committed.
pub(super) fn is_replaceable(partition: &PartitionRegistration, node: NodeId) -> bool {
    let others_lead = partition.leader.is_some_and(|leader| leader != node);
    others_lead && partition.complete_replicas().all(|id| id != node)
}

/// Whether the controller has to learn that `node` has lost its records. `is_active` knows the brokers that
/// serve.
fn must_report(
    partition: &PartitionRegistration,
    node: NodeId,
    is_active: impl Fn(NodeId) -> bool,
) -> bool {
    let mut others = partition.complete_replicas().filter(|id| *id != node);
    !is_replaceable(partition, node)
        && partition.directory_of(node).is_some_and(|known| known != DIRECTORY_LOST)
        && others.any(is_active)
}

/// Finds damaged replicas, reports them to the controller, and has them copied again.
pub struct ReplicaRepair {
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) storage: Arc<Storage>,
    /// The controller must know soon which replicas are in an unhealthy directory.
    pub(crate) health_changed: Notify,
}

impl ReplicaRepair {
    /// Sets the damaged logs aside whose records others have.
    pub(crate) async fn replace_damaged(&self) {
        let image = self.cluster.image();
        for log in self.storage.partitions.damaged() {
            let partition = image.partition(log.topic.id, log.index);
            let Some(partition) = partition.filter(|it| is_replaceable(it, self.cluster.node))
            else {
                continue;
            };
            // One leader that does not answer is waited for, not each of thousands of partitions.
            if !self.has_whole_replica(partition.leader, &log.topic, log.index).await {
                return;
            }
            self.storage.quarantine_damaged(log).await;
        }
    }

    /// The damaged replicas that the controller has to learn of.
    pub(super) async fn lost_replicas(&self) -> BTreeMap<TopicId, Vec<i32>> {
        let image = self.cluster.image();
        let mut lost: BTreeMap<TopicId, Vec<i32>> = BTreeMap::new();
        let is_active = |id| image.active_epoch(id).is_some();
        let damaged = self.storage.partitions.damaged();
        for (id, index) in damaged.iter().map(LogToOpen::id) {
            let Some(topic) = image.topic_by_id(id) else { continue };
            let Some(partition) = topic.partition(index) else { continue };
            if !must_report(partition, self.cluster.node, is_active) {
                continue;
            }
            for peer in partition.complete_replicas().filter(|peer| *peer != self.cluster.node) {
                if self.has_whole_replica(Some(peer), topic, index).await {
                    lost.entry(id).or_default().push(index);
                    break;
                }
            }
        }
        lost
    }

    /// Whether the replica on `peer` could be opened there. A follower says that it does not lead.
    async fn has_whole_replica(&self, peer: Option<NodeId>, topic: &Topic, index: i32) -> bool {
        let Some(address) = peer.and_then(|peer| self.cluster.address_of(peer)) else {
            return false;
        };
        let end = ListOffsetsPartition {
            partition_index: index,
            current_leader_epoch: -1,
            timestamp: -1,
        };
        let name = Text::new(&topic.name);
        let request = ListOffsetsRequest {
            replica_id: self.cluster.node.0,
            topics: vec![ListOffsetsTopic { name, partitions: vec![end] }],
            ..ListOffsetsRequest::default()
        };
        let pool = &self.cluster.peers;
        let answer = pool.call_node(&address, "damaged-replicas", &request, ANSWER_WAIT_MAX).await;
        let Ok((_, answer)) = answer else { return false };
        let mut partitions = answer.topics.iter().flat_map(|topic| &topic.partitions);
        let open = [ErrorCode::None.code(), ErrorCode::NotLeaderOrFollower.code()];
        partitions.next().is_some_and(|partition| open.contains(&partition.error_code))
    }
}

#[cfg(test)]
mod tests {
    use ottla_base::types::DirectoryId;

    use super::*;

    fn partition(leader: Option<i32>, isr: &[i32], elr: &[i32]) -> PartitionRegistration {
        let ids = |ids: &[i32]| ids.iter().copied().map(NodeId).collect();
        PartitionRegistration {
            replicas: ids(&[1, 2, 3]),
            directories: vec![DirectoryId([7; 16]); 3],
            leader: leader.map(NodeId),
            isr: ids(isr),
            elr: ids(elr),
            ..PartitionRegistration::default()
        }
    }

    #[test]
    fn a_copy_is_replaced_only_when_others_have_everything() {
        let replaceable =
            |leader, isr, elr| is_replaceable(&partition(leader, isr, elr), NodeId(1));
        assert!(replaceable(Some(2), &[2, 3], &[]));
        assert!(!replaceable(Some(2), &[1, 2], &[]), "it is counted on");
        assert!(!replaceable(Some(2), &[2], &[1]), "it may be elected");
        assert!(!replaceable(Some(1), &[1, 2], &[]));
        assert!(!replaceable(None, &[2], &[]), "nobody serves the records");
    }

    #[test]
    fn a_damaged_copy_is_given_up_only_while_another_one_can_lead() {
        let reports = |partition: &PartitionRegistration| {
            must_report(partition, NodeId(1), |id| id == NodeId(2))
        };
        assert!(reports(&partition(Some(1), &[1, 2], &[])));
        assert!(reports(&partition(Some(2), &[2], &[1])));
        assert!(reports(&partition(Some(1), &[1], &[2])), "2 has all that is committed");
        assert!(!reports(&partition(Some(1), &[1], &[])), "the only copy");
        assert!(!reports(&partition(Some(1), &[1, 3], &[])), "3 does not serve");
        assert!(!reports(&partition(Some(2), &[2, 3], &[])), "nobody counts on it");
        let mut told = partition(Some(1), &[1, 2], &[]);
        told.directories[0] = DIRECTORY_LOST;
        assert!(!reports(&told));
    }
}
