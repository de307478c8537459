//! The cluster as a whole: its health and traffic, the brokers, the quorum and the reassignments.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::Boxed;
use super::cluster::{CHANGE_MS, Cluster, Place};
use super::page::Paging;
use super::problem::{Outcome, Problem, check, only};
use crate::admin::join_all;
use crate::api::console::{Answer, Call};
use crate::broker::console::{SAMPLE_INTERVAL, Sample};
use crate::protocol::error::ErrorCode;
use crate::protocol::messages::describe_cluster_request::DescribeClusterRequest;
use crate::protocol::messages::describe_cluster_response::DescribeClusterBroker;
use crate::protocol::messages::describe_log_dirs_request::{
    DescribableLogDirTopic, DescribeLogDirsRequest,
};
use crate::protocol::messages::describe_log_dirs_response::DescribeLogDirsResult;
use crate::protocol::messages::describe_quorum_request::{
    DescribeQuorumRequest, PartitionData, TopicData,
};
use crate::protocol::messages::describe_quorum_response::ReplicaState;
use crate::protocol::messages::list_partition_reassignments_request::ListPartitionReassignmentsRequest;
use crate::protocol::messages::metadata_response::MetadataResponsePartition;
use crate::protocol::wire::Text;
use crate::types::address::format_address;
use crate::types::cold::{ColdCollect, ColdFromIter, ColdSort};

/// A voter that has not fetched for so long counts as down.
const VOTER_SILENCE_MS_MAX: i64 = 5000;

pub(super) fn is_under_replicated(partition: &MetadataResponsePartition) -> bool {
    partition.leader_id >= 0 && partition.isr_nodes.len() < partition.replica_nodes.len()
}

async fn registered(cluster: &Cluster) -> Outcome<Vec<DescribeClusterBroker>> {
    let request = DescribeClusterRequest { include_fenced_brokers: true, ..Default::default() };
    let mut response = cluster.call(None, &request).await?;
    check(response.error_code, response.error_message.as_ref())?;
    response.brokers.cold_sort_by_key(|it| it.broker_id);
    Ok(response.brokers)
}

pub(super) async fn overview(cluster: &Cluster) -> Outcome<Value> {
    let (brokers, topics) = (registered(cluster).await?, cluster.metadata(None).await?.topics);
    let partitions = || topics.iter().flat_map(|topic| &topic.partitions);
    let offline = partitions().filter(|it| it.leader_id < 0).count();
    let under_replicated = partitions().filter(|it| is_under_replicated(it)).count();
    let fenced = || brokers.iter().filter(|it| it.is_fenced).map(|it| it.broker_id);
    let mut problems: Vec<String> = fenced().map(|id| format!("Broker {id} is down")).collect();
    if !cluster.backend.facts().is_current {
        problems.insert(0, "This node reaches no leader of the quorum".to_owned());
    } else if let Some(quorum) = quorum(cluster).await {
        let down = quorum.replicas.iter().filter(|it| it.role == "follower" && !it.is_up);
        let down = down.filter(|voter| fenced().all(|id| id != voter.id));
        problems.extend(down.map(|voter| format!("Controller {} is down", voter.id)));
    }
    for (count, what) in
        [(offline, "without a leader"), (under_replicated, "with a replica out of sync")]
    {
        let plural = if count == 1 { "" } else { "s" };
        problems.extend((count > 0).then(|| format!("{count} partition{plural} {what}")));
    }
    Ok(json!({
        "problems": problems,
        "brokers": brokers.len(),
        "brokers_up": brokers.len() - fenced().count(),
        "topics": topics.iter().filter(|it| !it.is_internal).count(),
        "partitions": partitions().count(),
        "under_replicated": under_replicated,
        "offline": offline,
    }))
}

/// The brokers' clocks may differ, so their samples are added up from the newest one back.
pub(super) async fn traffic(cluster: &Cluster) -> Outcome<Value> {
    if !cluster.may_describe() {
        return Err(Problem::of_code(ErrorCode::ClusterAuthorizationFailed, None));
    }
    let ask = |node| Box::pin(cluster.send(Some(node), Call::Samples)) as Boxed<'_, _>;
    let mut sums: Vec<Sample> = Vec::new();
    for answer in join_all(cluster.brokers().await?.into_iter().map(ask).collect()).await {
        let Ok(Answer::Samples(samples)) = answer else { continue };
        sums.resize(sums.len().max(samples.len()), Sample::default());
        for (sum, sample) in sums.iter_mut().zip(samples.iter().rev()) {
            sum.records_in += sample.records_in;
            sum.bytes_in += sample.bytes_in;
            sum.bytes_out += sample.bytes_out;
        }
    }
    sums.reverse();
    let interval_ms = SAMPLE_INTERVAL.as_millis() as u64;
    Ok(json!({ "interval_ms": interval_ms, "samples": sums, "warnings": cluster.warnings() }))
}

#[derive(serde::Serialize)]
struct Quorum {
    epoch: i32,
    high_watermark: i64,
    replicas: Vec<QuorumReplica>,
}

#[derive(serde::Serialize)]
struct QuorumReplica {
    id: i32,
    role: &'static str,
    lag: Option<i64>,
    is_up: bool,
}

/// `None` if it has no leader, or the user may not see it.
async fn quorum(cluster: &Cluster) -> Option<Quorum> {
    if !cluster.may_describe() || !cluster.backend.facts().is_current {
        return None;
    }
    let partitions = vec![PartitionData { partition_index: 0 }];
    let topics = vec![TopicData { topic_name: Text::from("__cluster_metadata"), partitions }];
    let response = cluster.call(None, &DescribeQuorumRequest { topics }).await.ok()?;
    let log = only(response.topics.into_iter().flat_map(|it| it.partitions)).ok()?;
    let leader = log.current_voters.iter().find(|it| it.replica_id == log.leader_id)?;
    let replica = |state: &ReplicaState, role| QuorumReplica {
        id: state.replica_id,
        role: if state == leader { "leader" } else { role },
        lag: (state.log_end_offset >= 0)
            .then(|| (leader.log_end_offset - state.log_end_offset).max(0)),
        is_up: leader.last_fetch_timestamp - state.last_fetch_timestamp < VOTER_SILENCE_MS_MAX,
    };
    let voters = log.current_voters.iter().map(|it| replica(it, "follower"));
    let replicas = voters.chain(log.observers.iter().map(|it| replica(it, "observer"))).collect();
    Some(Quorum { epoch: log.leader_epoch, high_watermark: log.high_watermark, replicas })
}

/// The log directories of each broker with these partitions. Empty if the user may not see them.
async fn directories(
    cluster: &Cluster,
    brokers: impl Iterator<Item = i32>,
    places: impl Iterator<Item = &Place>,
) -> BTreeMap<i32, Vec<DescribeLogDirsResult>> {
    let mut topics = BTreeMap::<&Text, Vec<i32>>::new();
    places.for_each(|(topic, index)| topics.entry(topic).or_default().push(*index));
    let topic = |(topic, partitions): (&Text, _)| DescribableLogDirTopic {
        topic: topic.clone(),
        partitions,
    };
    let request = DescribeLogDirsRequest { topics: Some(topics.into_iter().map(topic).collect()) };
    let brokers = brokers.take(if cluster.may_describe() { usize::MAX } else { 0 });
    let requests = Vec::from_iter(brokers.map(|node| (node, request.clone())));
    cluster
        .call_each(requests)
        .await
        .into_iter()
        .map(|(node, it)| (node, it.results))
        .cold_collect()
}

/// The bytes of each replica, by place and broker.
pub(super) async fn sizes(
    cluster: &Cluster,
    places: &[Place],
) -> Outcome<BTreeMap<Place, BTreeMap<i32, i64>>> {
    let mut sizes = BTreeMap::<Place, BTreeMap<i32, i64>>::new();
    let brokers = if places.is_empty() { vec![] } else { cluster.brokers().await? };
    for (node, found) in directories(cluster, brokers.into_iter(), places.iter()).await {
        for topic in found.iter().flat_map(|directory| &directory.topics) {
            for it in topic.partitions.iter().filter(|it| !it.is_future_key) {
                let place = (topic.name.clone(), it.partition_index);
                sizes.entry(place).or_default().insert(node, it.partition_size);
            }
        }
    }
    Ok(sizes)
}

pub(super) async fn list(cluster: &Cluster) -> Outcome<Value> {
    let (brokers, topics) = (registered(cluster).await?, cluster.metadata(None).await?.topics);
    let up = Vec::from_iter(brokers.iter().filter(|it| !it.is_fenced).map(|it| it.broker_id));
    let (disks, quorum) =
        tokio::join!(directories(cluster, up.into_iter(), [].iter()), quorum(cluster));
    let partitions = || topics.iter().flat_map(|topic| &topic.partitions);
    let disk = |it: &DescribeLogDirsResult| {
        let space = |bytes: i64| (it.error_code == 0 && bytes >= 0).then_some(bytes);
        json!({ "path": &*it.log_dir, "total_bytes": space(it.total_bytes), "free_bytes": space(it.usable_bytes) })
    };
    let broker = |it: &DescribeClusterBroker| {
        let id = it.broker_id;
        json!({
            "id": id,
            "address": format_address(&it.host, it.port),
            "rack": it.rack.as_deref(),
            "is_up": !it.is_fenced,
            "leaders": partitions().filter(|it| it.leader_id == id).count(),
            "replicas": partitions().filter(|it| it.replica_nodes.contains(&id)).count(),
            "disks": Vec::from_iter(disks.get(&id).into_iter().flatten().map(disk)),
        })
    };
    let brokers: Vec<Value> = brokers.iter().map(broker).collect();
    Ok(json!({ "brokers": brokers, "quorum": quorum, "warnings": cluster.warnings() }))
}

pub(super) async fn reassignments(cluster: &Cluster, paging: Paging) -> Outcome<Value> {
    let request = ListPartitionReassignmentsRequest { timeout_ms: CHANGE_MS, topics: None };
    let response = cluster.call(None, &request).await?;
    check(response.error_code, response.error_message.as_ref())?;
    let topics = response.topics.iter().filter(|topic| paging.matches(&topic.name));
    let all = topics.flat_map(|topic| {
        topic.partitions.iter().map(|it| ((topic.name.clone(), it.partition_index), it))
    });
    let page = paging.cut(Vec::from_iter(BTreeMap::cold_from_iter(all)));
    let sizes = sizes(cluster, &Vec::from_iter(page.items.iter().map(|it| it.0.clone()))).await?;
    Ok(page.to_json(&cluster.warnings(), |(place, it)| {
        let size_on =
            |node: &i32| sizes.get(place).and_then(|sizes| sizes.get(node)).copied().unwrap_or(0);
        let size = it.replicas.iter().map(size_on).max().unwrap_or(0);
        json!({
            "topic": &*place.0,
            "partition": place.1,
            "replicas": it.replicas,
            "adding": it.adding_replicas,
            "removing": it.removing_replicas,
            "copied_bytes": it.adding_replicas.iter().map(size_on).sum::<i64>(),
            "total_bytes": size * it.adding_replicas.len() as i64,
        })
    }))
}
