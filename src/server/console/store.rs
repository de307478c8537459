//! The object store: tiered topics, and the backup.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use ottla_broker::api::console::{Answer, Call};
use ottla_broker::tiers::tiering::usage::{BackupStatus, Usage};
use ottla_client::CallError;
use ottla_protocol::error::ErrorCode;
use serde::Serialize;

use super::Boxed;
use super::cluster::Cluster;
use super::page::{Page, Paging};
use super::problem::{Outcome, Problem};
use super::topics::topic_sizes;

#[derive(Serialize)]
pub(super) struct TieredTopic {
    name: String,
    local_bytes: Option<i64>,
    #[serde(flatten)]
    usage: Usage,
}

#[derive(Serialize)]
pub(super) struct Backup {
    /// Of the last complete point.
    age_ms: Option<u64>,
    is_behind: bool,
    #[serde(flatten)]
    status: BackupStatus,
}

pub(super) async fn tiers(cluster: &Cluster, paging: Paging) -> Outcome<Page<TieredTopic>> {
    if !cluster.may_describe() {
        return Err(Problem::of_code(ErrorCode::ClusterAuthorizationFailed, None));
    }

    let brokers = cluster.brokers().await?;
    let mut calls: Vec<Boxed<'_, _>> = Vec::new();
    for broker in &brokers {
        calls.push(Box::pin(cluster.send(Some(*broker), Call::Tiers)));
    }
    let answers = join_all(calls).await;

    let mut sums = BTreeMap::<String, Usage>::new();
    let mut answered = Vec::new();
    let mut warnings = Vec::new();
    for (broker, answer) in brokers.into_iter().zip(answers) {
        let Ok(Answer::Tiers(topics)) = answer else {
            warnings.push(format!("the sums lack broker {broker}, which does not answer"));
            continue;
        };
        answered.push(broker);
        for (name, usage) in topics {
            sums.entry(name).or_default().include(usage);
        }
    }

    let names = Vec::from_iter(sums.keys().filter(|name| paging.matches(name)).cloned());
    let partitions = ottla_admin::cluster::partitions(&cluster.admin(), Some(&names)).await?;
    for partition in &partitions {
        if partition.leader.is_none_or(|leader| !answered.contains(&leader)) {
            sums.entry(partition.topic.clone()).or_default().unknown_partitions += 1;
        }
    }

    let sizes = topic_sizes(cluster, &partitions).await?;
    let row = |name: String| TieredTopic {
        local_bytes: sizes.get(&name).copied().flatten(),
        usage: sums[&name],
        name,
    };
    paging.page(names.into_iter().map(row).collect(), warnings)
}

pub(super) async fn backup(cluster: &Cluster) -> Outcome<Backup> {
    let Answer::Backup(status) = cluster.send(None, Call::Backup).await? else {
        return Err(Problem::of_call(None, CallError::IncompleteResponse));
    };

    let described = ottla_admin::cluster::describe(&cluster.admin()).await?;
    Ok(Backup { age_ms: described.backup_age_ms, is_behind: described.is_backup_behind, status })
}
