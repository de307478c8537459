//! The high watermarks of partitions anywhere in the cluster, for the lag of groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::types::{LeaderEpoch, NodeId, TopicId, TopicIdPartition};
use ottla_client::fetch::LATEST;
use ottla_protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use ottla_protocol::wire::Text;
use ottla_storage::partition::list_offsets::ListOffsetsParams;
use tokio::sync::mpsc;

use crate::queues::Queues;

const LEADER_WAIT_MAX: Duration = Duration::from_secs(2);

/// The partitions whose ends must be asked for, by their leaders.
pub(crate) type Remote = BTreeMap<NodeId, BTreeMap<TopicId, BTreeSet<i32>>>;

/// Partitions whose leader does not say are left out.
pub(super) async fn of_leaders(
    queues: &Arc<Queues>,
    partitions: BTreeSet<TopicIdPartition>,
) -> BTreeMap<TopicIdPartition, i64> {
    let (image, mut ends, mut remote) = (queues.cluster.image(), BTreeMap::new(), Remote::new());
    let params = ListOffsetsParams {
        current_epoch: LeaderEpoch(-1),
        leader_only: true,
        from_consumer: true,
        read_committed: false,
    };
    for (id, index) in partitions {
        let Some(topic) = image.topic_by_id(id) else { continue };
        let Some(leader) = topic.partition(index).and_then(|it| it.leader) else { continue };
        if leader != queues.cluster.node {
            remote.entry(leader).or_default().entry(id).or_default().insert(index);
        } else if let Ok(Ok(end)) =
            queues.storage.partition(topic, index).map(|it| it.latest_offset(params))
        {
            ends.insert((id, index), end.offset.0);
        }
    }
    ends.extend(ask_leaders(queues, remote, LATEST).await);
    ends
}

/// Asks all leaders at the same time, for a timestamp of ListOffsets. Those that do not answer are left out.
pub(crate) async fn ask_leaders(
    queues: &Arc<Queues>,
    remote: Remote,
    timestamp: i64,
) -> BTreeMap<TopicIdPartition, i64> {
    let (image, (results, mut answers)) =
        (queues.cluster.image(), mpsc::channel(remote.len().max(1)));
    for (leader, topics) in remote {
        let Some(peer) = queues.cluster.address_of(leader) else { continue };
        let topics = topics.into_iter().filter_map(|(id, indexes)| {
            let partitions = indexes.into_iter().map(|partition_index| ListOffsetsPartition {
                partition_index,
                current_leader_epoch: -1,
                timestamp,
            });
            let name = Text::new(&image.topic_by_id(id)?.name);
            Some(ListOffsetsTopic { name, partitions: partitions.collect() })
        });
        let request =
            ListOffsetsRequest { replica_id: -1, topics: topics.collect(), ..Default::default() };
        let (peers, results) = (queues.cluster.peers.clone(), results.clone());
        queues.cluster.env.spawn("lag", async move {
            if let Ok((_, response)) =
                peers.call_node(&peer, "lag", &request, LEADER_WAIT_MAX).await
            {
                let _ = results.try_send(response.topics);
            }
        });
    }
    drop(results);
    let mut ends = BTreeMap::new();
    while let Some(topics) = answers.recv().await {
        for topic in topics {
            let Some(id) = image.topic(&topic.name).map(|it| it.id) else { continue };
            let known = topic.partitions.iter().filter(|it| it.error_code == 0);
            ends.extend(known.map(|it| ((id, it.partition_index), it.offset)));
        }
    }
    ends
}
