//! What would go wrong if some nodes stopped now, all together: the gate of a rolling restart.
//!
//! **Invariant.** The metadata alone says what the stop takes away. A broker that does not answer
//! this client may serve all others, so a failed probe only makes the verdict stricter.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_config::values::replicas::MIN_ISR;
use ottla_protocol::messages::describe_cluster_request::DescribeClusterRequest;

use super::trouble::{Kind, Replication, Report, Trouble};
use super::{Health, reports};
use crate::cluster::{self, Partition};
use crate::survey::Survey;
use crate::words::joined;
use crate::{Admin, Error, Responses, disks, options};

/// A healthy broker learns of a commit by its next fetch.
const METADATA_WAIT_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, Default)]
pub struct Stop {
    pub nodes: BTreeSet<i32>,
    /// All brokers in these racks stop, too.
    pub racks: Vec<String>,
    /// Partitions whose only replica is on such a node may go offline, and so may a quorum of one.
    pub accepts_unreplicated: bool,
}

impl Stop {
    pub fn of_node(node: i32) -> Stop {
        Stop { nodes: [node].into(), ..Stop::default() }
    }

    /// The troubles are those that the stop would cause.
    pub async fn check(&self, admin: &Admin, survey: Survey) -> Result<Health, Error> {
        let stop = self.with_brokers_of_racks(&survey)?;
        let mut health = stop.examine(admin, survey).await?;

        if !self.racks.is_empty() {
            health.warnings.extend(stop.of_unplaced_voters(&health.survey));
        }
        health.complete_remedies(health.means().of_stop());
        Ok(health)
    }

    fn with_brokers_of_racks(&self, survey: &Survey) -> Result<Stop, Error> {
        let mut stop = self.clone();
        for rack in &self.racks {
            let in_rack = survey.brokers.iter().filter(|broker| broker.rack.as_ref() == Some(rack));
            let ids = Vec::from_iter(in_rack.map(|broker| broker.id));
            if ids.is_empty() {
                return Err(Error::NotFound(format!(
                    "no broker is in rack '{rack}': see `ottla cluster describe`"
                )));
            }
            stop.nodes.extend(ids);
        }
        Ok(stop)
    }

    /// Only brokers register a rack, so the rack of a node that is only a controller is unknown.
    fn of_unplaced_voters(&self, survey: &Survey) -> Option<String> {
        let is_broker = |node: &i32| survey.brokers.iter().any(|broker| broker.id == *node);
        let voters = survey.voters().iter().map(|voter| voter.replica_id);
        let unplaced =
            Vec::from_iter(voters.filter(|node| !is_broker(node) && !self.nodes.contains(node)));

        (!unplaced.is_empty()).then(|| {
            format!(
                "the racks of the controllers {} are unknown: add the ids of those that stop, too",
                joined(unplaced)
            )
        })
    }

    async fn examine(&self, admin: &Admin, survey: Survey) -> Result<Health, Error> {
        let current = current_broker(admin, &survey).await;
        let source = current.map_or_else(|| admin.clone(), |broker| admin.at(broker));

        let mut health = Health::of_quorum(&source, survey).await?;
        let Health { survey, partitions, troubles, .. } = &mut health;
        if survey.is_stale() {
            return Ok(health);
        }

        let hosts = BTreeSet::from_iter(partitions.iter().flat_map(|each| &each.replicas));
        let is_known = |node: &i32| hosts.contains(node) || survey.has_node(*node);
        if let Some(node) = self.nodes.iter().find(|node| !is_known(node)) {
            return Err(Error::NotFound(format!(
                "the cluster has no node {node}: see `ottla cluster describe`"
            )));
        }

        troubles.extend(self.of_quorum(survey));
        troubles.extend(disagreement(admin, survey).await);
        if current.is_none() {
            let detail = "no active broker has the latest metadata, so the ISRs may be out of date";
            troubles.push(Trouble::new(Kind::BrokerDown, detail.to_owned()));
        }

        // The controller has taken all work from a fenced broker.
        let mut serving = self.clone();
        serving.nodes.retain(|node| !survey.is_fenced(*node));
        if serving.nodes.is_empty() {
            return Ok(health);
        }

        troubles.extend(serving.of_partitions(&source, survey, partitions).await?);
        troubles.extend(serving.of_damage(admin, survey).await);
        troubles.extend(serving.of_hidden(admin, survey, partitions).await?);

        let is_silent = |node: &&i32| {
            !survey.is_up(**node) && (survey.unreachable.contains_key(node) || hosts.contains(node))
        };
        let silent = Vec::from_iter(serving.nodes.iter().filter(is_silent).copied());
        troubles.extend(of_unreachable(admin, survey, &silent).await);
        Ok(health)
    }

    fn of_quorum(&self, survey: &Survey) -> Option<Trouble> {
        let has_voter = survey.voters().iter().any(|voter| self.nodes.contains(&voter.replica_id));
        let others = survey.live_voters.difference(&self.nodes).count();
        let voters = survey.voters().len();

        let is_lost =
            has_voter && others * 2 <= voters && !(voters == 1 && self.accepts_unreplicated);
        let detail = format!("only {others} of {voters} voters would be up: no majority");
        let mut trouble = is_lost.then(|| Trouble::new(Kind::Quorum, detail))?;

        if survey.live_voters.len() == voters && voters > 2 {
            trouble.remedy = "Stop fewer controllers at a time.".to_owned();
        }
        Some(trouble)
    }

    async fn of_partitions(
        &self,
        admin: &Admin,
        survey: &Survey,
        partitions: &[Partition],
    ) -> Result<Vec<Trouble>, Error> {
        let is_hosted =
            |each: &&Partition| each.replicas.iter().any(|node| self.nodes.contains(node));
        let hosted = Vec::from_iter(partitions.iter().filter(is_hosted));

        let mut topics = Vec::from_iter(hosted.iter().map(|partition| partition.topic.as_str()));
        topics.dedup();
        let options = options::of_topics(admin, &topics, Some(&[MIN_ISR])).await?;

        let up = BTreeSet::from_iter(survey.up());
        let mut affected = BTreeMap::<Kind, Vec<String>>::new();
        for partition in hosted {
            let min_isr = options
                .get(&partition.topic)
                .and_then(|options| options.get(MIN_ISR)?.value.parse().ok());
            let replication = Replication {
                replicas: partition.replicas.len(),
                isr: partition.isr.clone(),
                min_isr: min_isr.unwrap_or(partition.replicas.len()),
            };
            if let Some(kind) = self.impact(&replication, &|id| up.contains(&id)) {
                affected.entry(kind).or_default().push(partition.name());
            }
        }

        let troubles = affected
            .into_iter()
            .filter_map(|(kind, names)| Trouble::of_partitions(kind, outcome(kind), names));
        Ok(troubles.map(with_remedy_of_stop).collect())
    }

    /// A damaged replica stays in the ISR, and the stop may take the last intact copy away. A
    /// node's own damage does not count, because its remedy may need the stop. Nor does damage in
    /// partitions of which no other stopping node has a replica.
    async fn of_damage(&self, admin: &Admin, survey: &Survey) -> Vec<Trouble> {
        let stopping =
            Vec::from_iter(cluster::active(&survey.brokers).filter(|id| self.nodes.contains(id)));
        let stopping_beside = |broker: i32| stopping.iter().filter(move |node| **node != broker);
        let reporting =
            Vec::from_iter(survey.up().filter(|broker| stopping_beside(*broker).next().is_some()));

        let mut found = Vec::new();
        for (broker, report) in reports(admin, &reporting).await {
            match report {
                Ok(Some(Report { repair_sources: Some(sources), .. }))
                    if !stopping_beside(broker).any(|node| sources.contains(node)) => {}
                Ok(report) => {
                    let troubles = report.unwrap_or_default().troubles.into_iter();
                    let damage = troubles.filter(|trouble| trouble.kind == Kind::ReplicaDamaged);
                    found.extend(damage.map(|trouble| trouble.on(broker)));
                }
                Err(error) => {
                    let detail = format!("broker {broker} may have damaged replicas: {error}");
                    found.push(Trouble::new(Kind::BrokerDown, detail).on(broker));
                }
            }
        }
        found
    }

    /// For the topics that the user may not describe. It fails if there are some, and a broker does not count them.
    async fn of_hidden(
        &self,
        admin: &Admin,
        survey: &Survey,
        visible: &[Partition],
    ) -> Result<Vec<Trouble>, Error> {
        let reporting = Vec::from_iter(survey.up().filter(|node| self.nodes.contains(node)));

        let mut troubles = Vec::new();
        let mut affected = BTreeMap::<Kind, usize>::new();
        for (node, report) in reports(admin, &reporting).await {
            let report = report.ok().flatten().unwrap_or_default();
            if report.hides_topics && is_behind(&report, committed_end(survey)) {
                let detail = format!("broker {node} lacks the latest metadata of hidden topics");
                troubles.push(Trouble::new(Kind::BrokerDown, detail).on(node));
                continue;
            }
            let Some(hidden) = report.hidden_partitions else {
                disks::check_sees_all(admin, node, visible).await?;
                continue;
            };

            for (replication, count) in hidden {
                // Each stopping broker in the ISR reports the partition, and the first one counts.
                let is_first =
                    !replication.isr.iter().any(|id| *id < node && reporting.contains(id));
                let impact = self.impact(&replication, &|id| survey.is_up(id));
                if let Some(kind) = impact.filter(|_| is_first) {
                    *affected.entry(kind).or_default() += count;
                }
            }
        }

        for (kind, count) in affected {
            troubles
                .extend(Trouble::of_hidden(kind, outcome(kind), count).map(with_remedy_of_stop));
        }
        Ok(troubles)
    }

    /// What a partition loses. Another broker that is down may still be in the ISR, and does not
    /// count.
    fn impact(&self, partition: &Replication, is_up: &dyn Fn(i32) -> bool) -> Option<Kind> {
        let stops = |node: &i32| self.nodes.contains(node);
        let others = partition.isr.iter().filter(|id| !stops(id) && is_up(**id)).count();

        if !partition.isr.iter().any(stops) {
            None
        } else if partition.replicas == 1 {
            (!self.accepts_unreplicated).then_some(Kind::Unreplicated)
        } else if others == 0 {
            Some(Kind::Offline)
        } else {
            (others < partition.min_isr.min(partition.replicas)).then_some(Kind::UnderMinIsr)
        }
    }
}

/// Only a broker itself counts its replicas in hidden topics. Without the answers of the `silent`
/// ones, another broker must confirm that no topic is hidden.
async fn of_unreachable(admin: &Admin, survey: &Survey, silent: &[i32]) -> Vec<Trouble> {
    if silent.is_empty() {
        return Vec::new();
    }

    let reports = reports(admin, &Vec::from_iter(survey.up())).await;
    if reports.values().flatten().flatten().any(|report| !report.hides_topics) {
        return Vec::new();
    }

    let trouble = |&node: &i32| {
        let detail = format!(
            "broker {node} does not answer, and may serve topics that the user may not describe"
        );
        Trouble::new(Kind::BrokerDown, detail).on(node)
    };
    silent.iter().map(trouble).collect()
}

/// The end of the metadata that the quorum had committed at the survey.
fn committed_end(survey: &Survey) -> Option<i64> {
    match survey.quorum.as_ref()?.state.high_watermark {
        // A new leader has no high watermark yet, but its log has all that was committed.
        ..0 => survey.voters().iter().map(|voter| voter.log_end_offset).max(),
        committed => Some(committed),
    }
}

/// Whether the broker says that it lacks committed metadata.
fn is_behind(report: &Report, committed_end: Option<i64>) -> bool {
    report.metadata_end.is_some() && report.metadata_end < committed_end
}

/// Kafka and earlier releases do not say how recent their metadata is. Such a broker is taken only
/// if all others are known to be like it.
fn choose_current(reports: &Responses<Option<Report>>, committed_end: Option<i64>) -> Option<i32> {
    let end_of = |report: &Option<Report>| report.as_ref()?.metadata_end;
    let is_unprovable =
        reports.values().all(|report| report.as_ref().is_ok_and(|report| end_of(report).is_none()));

    let is_current = |report: &Option<Report>| is_unprovable || end_of(report) >= committed_end;
    reports
        .iter()
        .find_map(|(broker, report)| report.as_ref().is_ok_and(is_current).then_some(*broker))
}

async fn current_broker(admin: &Admin, survey: &Survey) -> Option<i32> {
    let admin = &admin.within(METADATA_WAIT_MAX);
    let up = Vec::from_iter(survey.up());
    let deadline = admin.now().after(METADATA_WAIT_MAX);
    loop {
        if let Some(broker) = choose_current(&reports(admin, &up).await, committed_end(survey)) {
            return Some(broker);
        }

        if up.is_empty() || admin.now() >= deadline {
            return None;
        }
        admin.sleep(POLL_INTERVAL).await;
    }
}

/// The survey's list of brokers comes from any broker. One that was paused or cut off may not know
/// that it is fenced.
async fn disagreement(admin: &Admin, survey: &Survey) -> Option<Trouble> {
    let active: BTreeSet<i32> = cluster::active(&survey.brokers).collect();
    let requests = survey.up().map(|node| (node, DescribeClusterRequest::default())).collect();

    for (node, response) in admin.call_each(requests).await {
        let listed = response.iter().flat_map(|response| &response.brokers);
        if listed.map(|broker| broker.broker_id).collect::<BTreeSet<_>>() != active {
            let detail = format!(
                "broker {node} does not confirm which brokers are active, so the ISRs may be out of date"
            );
            return Some(Trouble::new(Kind::BrokerDown, detail));
        }
    }
    None
}

/// The partitions are not offline yet, so they need no election, but patience.
fn with_remedy_of_stop(mut trouble: Trouble) -> Trouble {
    if trouble.kind == Kind::Offline {
        trouble.remedy = Kind::UnderMinIsr.remedy().to_owned();
    }
    trouble
}

fn outcome(kind: Kind) -> &'static str {
    match kind {
        Kind::Offline => "would have no replica in sync",
        Kind::UnderMinIsr => "would refuse writes with acks=all",
        _ => "with no other replica (--ignore-unreplicated accepts that)",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_that_cannot_prove_its_metadata_is_taken_only_among_its_like() {
        let at = |end| Ok(Some(Report { metadata_end: Some(end), ..Report::default() }));
        let earlier_release = || Ok(Some(Report::default()));
        let kafka = || Ok(None);
        let failed = Err(Error::NotFound(String::new()));
        let chosen = |reports: Vec<_>| choose_current(&(1..).zip(reports).collect(), Some(10));

        assert_eq!(chosen(vec![earlier_release(), at(9), at(10)]), Some(3));
        assert_eq!(chosen(vec![kafka(), at(9)]), None);
        assert_eq!(chosen(vec![kafka(), failed]), None);
        assert_eq!(chosen(vec![kafka(), earlier_release()]), Some(1));
    }

    #[test]
    fn a_stop_is_weighed_by_the_replicas_that_are_in_sync_and_up() {
        let stop = Stop::of_node(1);
        let of = |replicas, isr: &[i32], min_isr, down: i32| {
            stop.impact(&Replication { replicas, isr: isr.to_vec(), min_isr }, &|id| id != down)
        };
        assert_eq!(of(3, &[1, 2, 3], 2, 0), None);
        assert_eq!(of(3, &[1, 2], 2, 0), Some(Kind::UnderMinIsr));
        assert_eq!(of(3, &[1, 2, 3], 2, 3), Some(Kind::UnderMinIsr), "not fenced yet");
        assert_eq!(of(3, &[1, 2], 2, 1), Some(Kind::UnderMinIsr), "it may serve other clients");
        assert_eq!(of(3, &[1, 2], 1, 2), Some(Kind::Offline));
        assert_eq!(of(3, &[2], 2, 0), None, "it is out of sync anyway");
        assert_eq!(of(2, &[1, 2], 2, 0), Some(Kind::UnderMinIsr));
        assert_eq!(of(1, &[1], 2, 0), Some(Kind::Unreplicated));
    }

    #[test]
    fn nodes_that_stop_together_do_not_stand_in_for_each_other() {
        let stop = Stop { nodes: [1, 2].into(), accepts_unreplicated: true, ..Stop::default() };
        let of = |isr: &[i32]| {
            let partition = Replication { replicas: isr.len(), isr: isr.to_vec(), min_isr: 2 };
            stop.impact(&partition, &|_| true)
        };

        assert_eq!(of(&[1, 3, 4]), None);
        assert_eq!(of(&[1, 2, 3]), Some(Kind::UnderMinIsr));
        assert_eq!(of(&[1, 2]), Some(Kind::Offline));
    }
}
