//! The first page: the health of the cluster, its counts, its disks and its traffic.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use ottla_admin::cluster::Partition;
use ottla_admin::health::Health;
use ottla_admin::health::trouble::{Kind, Trouble};
use ottla_admin::words::plural;
use ottla_base::env::erased::Boxed;
use ottla_broker::api::console::{Answer, Call};
use ottla_broker::metrics::console::{SAMPLE_INTERVAL, Sample};
use ottla_metadata::topic::Topic;
use ottla_protocol::error::ErrorCode;
use serde::Serialize;

use super::brokers::{self, Disk};
use super::cluster::Cluster;
use super::problem::{Outcome, Problem};

#[derive(Default, Serialize)]
pub(super) struct Overview {
    /// The troubles in short.
    problems: Vec<String>,
    /// Some partitions take no records, because all disks of their leader are full.
    writes_fail: bool,
    troubles: Vec<Trouble>,
    warnings: Vec<String>,
    brokers: usize,
    brokers_up: usize,
    /// Without the internal ones, like `partitions`.
    topics: usize,
    partitions: usize,
    internal_topics: usize,
    internal_partitions: usize,
    under_replicated: usize,
    offline: usize,
    disks: Vec<BrokerDisk>,
}

#[derive(Serialize)]
struct BrokerDisk {
    broker: i32,
    #[serde(flatten)]
    disk: Disk,
}

#[derive(Serialize)]
pub(super) struct Traffic {
    interval_ms: u64,
    samples: Vec<Sample>,
    warnings: Vec<String>,
}

pub(super) async fn describe(cluster: &Cluster) -> Outcome<Overview> {
    let survey = brokers::survey(cluster).await?;
    let Health { survey, partitions, troubles, warnings, .. } =
        Health::check(&cluster.admin(), survey).await?;
    let disks = brokers::disks(cluster, &survey).await;

    let count = |kind| {
        troubles.iter().filter(|trouble| trouble.kind == kind).map(|trouble| trouble.count).sum()
    };
    let mut overview = Overview {
        problems: troubles.iter().filter_map(|trouble| in_short(trouble, &troubles)).collect(),
        under_replicated: count(Kind::UnderReplicated),
        offline: count(Kind::Offline),
        brokers: survey.brokers.len(),
        brokers_up: survey.up().count(),
        troubles,
        warnings,
        ..Overview::default()
    };

    let full = full_brokers(&disks, &overview.troubles);
    if let Some(line) = failing_writes(&full, overview.brokers_up, &partitions) {
        overview.writes_fail = true;
        overview.problems.insert(0, line);
    }

    for topic in partitions.chunk_by(|one, other| one.topic == other.topic) {
        if Topic::is_internal(&topic[0].topic) {
            overview.internal_topics += 1;
            overview.internal_partitions += topic.len();
        } else {
            overview.topics += 1;
            overview.partitions += topic.len();
        }
    }
    for (broker, disks) in disks {
        overview.disks.extend(disks.into_iter().map(|disk| BrokerDisk { broker, disk }));
    }
    Ok(overview)
}

/// The brokers that have a full disk, and no disk that takes records.
fn full_brokers(disks: &BTreeMap<i32, Vec<Disk>>, troubles: &[Trouble]) -> Vec<i32> {
    let count = |broker: i32, kind: Kind| -> usize {
        let is_meant = |trouble: &&Trouble| trouble.broker == Some(broker) && trouble.kind == kind;
        troubles.iter().filter(is_meant).map(|trouble| trouble.count).sum()
    };
    let is_full = |broker: &i32| {
        let full = count(*broker, Kind::DiskFull);
        full > 0 && full + count(*broker, Kind::DiskOffline) >= disks[broker].len()
    };
    disks.keys().copied().filter(is_full).collect()
}

/// A full broker hands its partitions to others if it can. Writes fail where it still leads.
fn failing_writes(full: &[i32], brokers_up: usize, partitions: &[Partition]) -> Option<String> {
    if !full.is_empty() && full.len() == brokers_up {
        return Some("Writes fail, because all disks are full".to_owned());
    }

    let leaders = partitions.iter().filter_map(|partition| partition.leader);
    let count = leaders.filter(|leader| full.contains(leader)).count();
    let partitions = plural(count, "partition");
    (count > 0).then(|| format!("Writes fail in {partitions} whose leader has only full disks"))
}

/// A node that is down in both of its roles is named once.
fn in_short(trouble: &Trouble, all: &[Trouble]) -> Option<String> {
    let partitions = plural(trouble.count, "partition");
    let is_down_as_broker =
        all.iter().any(|other| other.kind == Kind::BrokerDown && other.broker == trouble.broker);

    Some(match (trouble.kind, trouble.broker) {
        (Kind::Quorum, _) => "This node reaches no leader of the quorum".to_owned(),
        (Kind::BrokerDown, Some(id)) => format!("Broker {id} is down"),
        (Kind::VoterDown, _) if is_down_as_broker => return None,
        (Kind::VoterDown, Some(id)) => format!("Controller {id} is down"),
        (Kind::Offline, _) => format!("{partitions} without a leader"),
        (Kind::UnderReplicated, _) => format!("{partitions} with a replica out of sync"),
        _ => trouble.detail.clone(),
    })
}

/// The brokers' clocks may differ, so their samples are added up from the newest one back.
pub(super) async fn traffic(cluster: &Cluster) -> Outcome<Traffic> {
    if !cluster.may_describe() {
        return Err(Problem::of_code(ErrorCode::ClusterAuthorizationFailed, None));
    }
    let ask = |node| Box::pin(cluster.send(Some(node), Call::Samples)) as Boxed<'_, _>;
    let mut sums: Vec<Sample> = Vec::new();
    for answer in join_all(cluster.brokers().await?.into_iter().map(ask)).await {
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
    Ok(Traffic { interval_ms, samples: sums, warnings: cluster.warnings() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_fail_only_where_a_full_broker_still_leads() {
        let led_by = |leader| Partition { leader: Some(leader), ..Partition::default() };
        let partitions = [led_by(1), led_by(1), led_by(2)];
        let line = |full: &[i32]| failing_writes(full, 3, &partitions);

        assert_eq!(line(&[]), None);
        assert_eq!(line(&[3]), None);
        assert!(line(&[1]).unwrap().starts_with("Writes fail in 2 partitions"));
        assert_eq!(line(&[1, 2, 3]).unwrap(), "Writes fail, because all disks are full");
    }
}
