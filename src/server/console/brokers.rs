//! The brokers with their disks, the quorum and the reassignments.

use std::collections::BTreeMap;

use ottla_admin::cluster::{Partition, PartitionId, partitions};
use ottla_admin::disks::LogDirs;
use ottla_admin::survey::Survey;
use ottla_admin::{Error, quorum};
use ottla_base::types::cold::ColdCollect;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_log_dirs_response::DescribeLogDirsResult;
use ottla_protocol::messages::describe_quorum_response::ReplicaState;
use ottla_protocol::messages::list_partition_reassignments_request::ListPartitionReassignmentsRequest;
use serde::Serialize;

use super::cluster::Cluster;
use super::page::{Page, Paging};
use super::problem::{Outcome, check};

#[derive(Serialize)]
pub(super) struct Brokers {
    brokers: Vec<Broker>,
    /// `None` if it has no leader, or the user may not see it.
    quorum: Option<Quorum>,
    warnings: Vec<String>,
}

#[derive(Serialize)]
struct Broker {
    id: i32,
    address: String,
    rack: Option<String>,
    is_up: bool,
    leaders: usize,
    replicas: usize,
    disks: Vec<Disk>,
}

/// The sizes of a disk that has failed are unknown.
#[derive(Serialize)]
pub(super) struct Disk {
    path: String,
    total_bytes: Option<i64>,
    free_bytes: Option<i64>,
}

#[derive(Serialize)]
struct Quorum {
    epoch: i32,
    high_watermark: i64,
    replicas: Vec<QuorumReplica>,
}

#[derive(Serialize)]
struct QuorumReplica {
    id: i32,
    role: &'static str,
    lag: Option<i64>,
    is_up: bool,
}

#[derive(Serialize)]
pub(super) struct Reassignment {
    topic: String,
    partition: i32,
    replicas: Vec<i32>,
    adding: Vec<i32>,
    removing: Vec<i32>,
    copied_bytes: u64,
    total_bytes: u64,
}

/// This node knows whether it reaches the quorum, and what the user may see. So a page waits for no election, and
/// leaves no refusal in the audit log.
pub(super) async fn survey(cluster: &Cluster) -> Outcome<Survey> {
    let admin = cluster.admin();
    let quorum = if !cluster.backend.facts().is_current {
        Ok(None)
    } else if cluster.may_describe() {
        quorum::describe(&admin).await
    } else {
        Err(Error::refused(ErrorCode::ClusterAuthorizationFailed))
    };
    Ok(Survey::with_quorum(&admin, quorum).await?)
}

/// Empty if the user may not see them.
async fn log_dirs(cluster: &Cluster, brokers: &[i32], ids: &[PartitionId]) -> LogDirs {
    match cluster.may_describe() {
        true => LogDirs::describe(&cluster.admin(), brokers, Some(ids)).await,
        false => LogDirs::default(),
    }
}

pub(super) async fn disks(cluster: &Cluster, survey: &Survey) -> BTreeMap<i32, Vec<Disk>> {
    let up = Vec::from_iter(survey.up());
    let found = log_dirs(cluster, &up, &[]).await.dirs;
    found
        .into_iter()
        .map(|(node, dirs)| (node, Vec::from_iter(dirs.iter().map(disk))))
        .cold_collect()
}

fn disk(dir: &DescribeLogDirsResult) -> Disk {
    let space = |bytes: i64| (dir.error_code == 0 && bytes >= 0).then_some(bytes);
    Disk {
        path: dir.log_dir.to_string(),
        total_bytes: space(dir.total_bytes),
        free_bytes: space(dir.usable_bytes),
    }
}

/// With the sizes of these partitions on all brokers.
pub(super) async fn sizes(cluster: &Cluster, ids: &[PartitionId]) -> Outcome<LogDirs> {
    let brokers = if ids.is_empty() { vec![] } else { cluster.brokers().await? };
    Ok(log_dirs(cluster, &brokers, ids).await)
}

pub(super) async fn list(cluster: &Cluster) -> Outcome<Brokers> {
    let survey = survey(cluster).await?;
    let loads = loads(&partitions(&cluster.admin(), None).await?);
    let mut disks = disks(cluster, &survey).await;

    let brokers = survey.brokers.iter().map(|broker| Broker {
        id: broker.id,
        address: cluster
            .backend
            .client_address(broker.id)
            .unwrap_or_else(|| broker.address.clone()),
        rack: broker.rack.clone(),
        is_up: survey.is_up(broker.id),
        leaders: loads.get(&broker.id).map_or(0, |load| load.leaders),
        replicas: loads.get(&broker.id).map_or(0, |load| load.replicas),
        disks: disks.remove(&broker.id).unwrap_or_default(),
    });
    Ok(Brokers {
        brokers: brokers.collect(),
        quorum: quorum_of(&survey),
        warnings: cluster.warnings(),
    })
}

#[derive(Default)]
struct Load {
    leaders: usize,
    replicas: usize,
}

/// By broker, from one pass over the partitions.
fn loads(partitions: &[Partition]) -> BTreeMap<i32, Load> {
    let mut loads: BTreeMap<i32, Load> = BTreeMap::new();
    for partition in partitions {
        if let Some(leader) = partition.leader {
            loads.entry(leader).or_default().leaders += 1;
        }
        for &replica in &partition.replicas {
            loads.entry(replica).or_default().replicas += 1;
        }
    }
    loads
}

fn quorum_of(survey: &Survey) -> Option<Quorum> {
    let log = &survey.quorum.as_ref()?.state;
    let leader = log.current_voters.iter().find(|voter| voter.replica_id == log.leader_id)?;
    let replica = |state: &ReplicaState, role, is_up| QuorumReplica {
        id: state.replica_id,
        role: if state == leader { "leader" } else { role },
        lag: (state.log_end_offset >= 0)
            .then(|| (leader.log_end_offset - state.log_end_offset).max(0)),
        is_up,
    };

    let voters = log
        .current_voters
        .iter()
        .map(|voter| replica(voter, "follower", survey.live_voters.contains(&voter.replica_id)));
    let observers = log
        .observers
        .iter()
        .map(|observer| replica(observer, "observer", survey.has_fetched_lately(observer)));
    let replicas = voters.chain(observers).collect();
    Some(Quorum { epoch: log.leader_epoch, high_watermark: log.high_watermark, replicas })
}

pub(super) async fn reassignments(
    cluster: &Cluster,
    paging: Paging,
) -> Outcome<Page<Reassignment>> {
    let response = cluster.call(None, &ListPartitionReassignmentsRequest::default()).await?;
    check(response.error_code, response.error_message.as_ref())?;

    let mut running = BTreeMap::new();
    for topic in response.topics.iter().filter(|topic| paging.matches(&topic.name)) {
        for moving in &topic.partitions {
            running.insert((topic.name.to_string(), moving.partition_index), moving);
        }
    }
    let dirs = sizes(cluster, &Vec::from_iter(running.keys().cloned())).await?;

    let rows = running.into_iter().map(|(id, moving)| Reassignment {
        copied_bytes: moving
            .adding_replicas
            .iter()
            .filter_map(|node| dirs.sizes.get(&id)?.get(node))
            .sum(),
        total_bytes: dirs.size(&id).unwrap_or(0) * moving.adding_replicas.len() as u64,
        replicas: moving.replicas.clone(),
        adding: moving.adding_replicas.clone(),
        removing: moving.removing_replicas.clone(),
        topic: id.0,
        partition: id.1,
    });
    paging.page(rows.collect(), cluster.warnings())
}
