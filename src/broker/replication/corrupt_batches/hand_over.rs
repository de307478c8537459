//! A leader that cannot repair a hole leaves the partition to a replica that serves it better.
//!
//! That helps if the other replica has the batch, and this one cannot take it. It also helps if the
//! batch was corrupt before any follower had it: then nothing after it can be committed here.

use ottla_base::types::NodeId;
use ottla_metadata::topic::PartitionRegistration;
use ottla_protocol::messages::alter_partition_request::{
    AlterPartitionRequest, BrokerState, PartitionData, TopicData,
};
use ottla_storage::log::verify::Hole;
use ottla_storage::partition::Partition;
use tracing::warn;

use super::sources::Sources;
use crate::peers::cluster::ClusterView;

/// This replica stays in the ISR. Kafka's controller ignores the successor, and changes nothing.
pub(super) async fn try_hand_over(
    cluster: &ClusterView,
    partition: &Partition,
    hole: &Hole,
    sources: &mut Sources<'_>,
) {
    let image = cluster.image();
    let Some(registration) = image.partition(partition.topic_id, partition.index) else { return };
    if registration.leader != Some(cluster.node) || !partition.is_serving_leader() {
        return;
    }

    let offset = hole.offsets.start.max(partition.log_start());
    for &peer in &registration.isr {
        let Some(reply) = sources.ask_peer(peer, offset..offset.plus(1)).await else { continue };
        let has_batch = reply.excerpt.end > offset;
        let is_uncommitted = reply.log_end.max(partition.high_watermark()) <= offset;

        // Two damaged replicas would pass the partition back and forth.
        if reply.is_whole && (has_batch || is_uncommitted) {
            warn!(%partition, %offset, successor = peer.0,
                "corrupt batch: asking the controller to let another replica lead");
            // If this fails, the next attempt of the repair asks again.
            _ = cluster.controller.commit(request(cluster, partition, registration, peer)).await;
            return;
        }
    }
}

fn request(
    cluster: &ClusterView,
    partition: &Partition,
    registration: &PartitionRegistration,
    successor: NodeId,
) -> AlterPartitionRequest {
    let member = |id: &NodeId| BrokerState { broker_id: id.0, broker_epoch: -1 };
    let proposal = PartitionData {
        partition_index: partition.index,
        leader_epoch: registration.leader_epoch.0,
        partition_epoch: registration.partition_epoch,
        new_isr_with_epochs: registration.isr.iter().map(member).collect(),
        successor_id: successor.0,
        ..PartitionData::default()
    };
    AlterPartitionRequest {
        broker_id: cluster.node.0,
        broker_epoch: cluster.epoch().0,
        topics: vec![TopicData { topic_id: partition.topic_id, partitions: vec![proposal] }],
    }
}
