//! What would go wrong if a node stopped now: the gate of a rolling restart.
//!
//! **Invariant.** The metadata alone says what the stop takes away. A broker that does not answer
//! this client may serve all others, so a failed probe only makes the verdict stricter.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::trouble::{Kind, Replication, Report, Trouble};
use super::{Health, reports};
use crate::cluster::{self, Partition};
use crate::protocol::messages::describe_cluster_request::DescribeClusterRequest;
use crate::survey::Survey;
use crate::{Admin, Error, Responses, disks, options};

pub const MIN_ISR: &str = "min.insync.replicas";

/// A healthy broker learns of a commit by its next fetch.
const METADATA_WAIT_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug)]
pub struct Stop {
    pub node: i32,
    /// Partitions whose only replica is on this node may go offline, and so may a quorum of one.
    pub accepts_unreplicated: bool,
}

impl Stop {
    /// The troubles are those that the stop would cause.
    pub async fn check(self, admin: &Admin, survey: Survey) -> Result<Health, Error> {
        let mut health = self.examine(admin, survey).await?;
        health.complete_remedies();
        Ok(health)
    }

    async fn examine(self, admin: &Admin, survey: Survey) -> Result<Health, Error> {
        let current = current_broker(admin, &survey).await;
        let source = current.map_or_else(|| admin.clone(), |broker| admin.at(broker));

        let mut health = Health::of_quorum(&source, survey).await?;
        let Health { survey, partitions, troubles, .. } = &mut health;
        if survey.is_stale() {
            return Ok(health);
        }

        let node = self.node;
        let hosted = Vec::from_iter(
            partitions.iter().filter(|partition| partition.replicas.contains(&node)),
        );
        if hosted.is_empty() && !survey.has_node(node) {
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
        if survey.is_fenced(node) {
            return Ok(health);
        }

        troubles.extend(self.of_partitions(&source, survey, &hosted).await?);
        troubles.extend(self.of_damage(admin, survey).await);
        if survey.is_up(node) {
            troubles.extend(self.of_hidden(admin, survey, partitions).await?);
        } else if survey.unreachable.contains_key(&node) || !hosted.is_empty() {
            troubles.extend(self.of_unreachable(admin, survey).await);
        }
        Ok(health)
    }

    fn of_quorum(self, survey: &Survey) -> Option<Trouble> {
        let is_voter = survey.voters().iter().any(|voter| voter.replica_id == self.node);
        let others = survey.live_voters.iter().filter(|&&voter| voter != self.node).count();
        let voters = survey.voters().len();

        let is_lost =
            is_voter && others * 2 <= voters && !(voters == 1 && self.accepts_unreplicated);
        let detail = format!("only {others} of {voters} voters would be up: no majority");
        is_lost.then(|| Trouble::new(Kind::Quorum, detail))
    }

    async fn of_partitions(
        self,
        admin: &Admin,
        survey: &Survey,
        hosted: &[&Partition],
    ) -> Result<Vec<Trouble>, Error> {
        let mut topics = Vec::from_iter(hosted.iter().map(|partition| partition.topic.as_str()));
        topics.dedup();
        let options = options::of_topics(admin, &topics, Some(&[MIN_ISR])).await?;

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
            if let Some(kind) = self.impact(&replication, &|id| survey.is_up(id)) {
                affected.entry(kind).or_default().push(partition.name());
            }
        }

        let troubles = affected
            .into_iter()
            .filter_map(|(kind, names)| Trouble::of_partitions(kind, outcome(kind), names));
        Ok(troubles.collect())
    }

    /// A damaged replica stays in the ISR, and the stop may take the last intact copy away. The
    /// node's own damage does not count, because its remedy may need the stop. Nor does damage in
    /// partitions of which the node has no replica.
    async fn of_damage(self, admin: &Admin, survey: &Survey) -> Vec<Trouble> {
        let is_broker = cluster::active(&survey.brokers).any(|broker| broker == self.node);
        let others = Vec::from_iter(survey.up().filter(|broker| is_broker && *broker != self.node));

        let mut found = Vec::new();
        for (broker, report) in reports(admin, &others).await {
            match report {
                Ok(Some(Report { repair_sources: Some(sources), .. }))
                    if !sources.contains(&self.node) => {}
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

    /// For the topics that the user may not describe. It fails if there are some, and the broker does not count them.
    async fn of_hidden(
        self,
        admin: &Admin,
        survey: &Survey,
        visible: &[Partition],
    ) -> Result<Vec<Trouble>, Error> {
        let report = reports(admin, &[self.node]).await.into_values().flatten().flatten().next();
        if report
            .as_ref()
            .is_some_and(|report| report.hides_topics && is_behind(report, committed_end(survey)))
        {
            let detail = format!("broker {} lacks the latest metadata of hidden topics", self.node);
            return Ok(vec![Trouble::new(Kind::BrokerDown, detail).on(self.node)]);
        }

        let Some(hidden) = report.and_then(|report| report.hidden_partitions) else {
            return disks::check_sees_all(admin, self.node, visible).await.map(|()| Vec::new());
        };

        let mut affected = BTreeMap::<Kind, usize>::new();
        for (replication, count) in hidden {
            if let Some(kind) = self.impact(&replication, &|id| survey.is_up(id)) {
                *affected.entry(kind).or_default() += count;
            }
        }

        let troubles = affected
            .into_iter()
            .filter_map(|(kind, count)| Trouble::of_hidden(kind, outcome(kind), count));
        Ok(troubles.collect())
    }

    /// Only the broker itself counts its replicas in hidden topics. Without its answer, another
    /// broker must confirm that no topic is hidden.
    async fn of_unreachable(self, admin: &Admin, survey: &Survey) -> Option<Trouble> {
        let reports = reports(admin, &Vec::from_iter(survey.up())).await;
        if reports.values().flatten().flatten().any(|report| !report.hides_topics) {
            return None;
        }

        let detail = format!(
            "broker {} does not answer, and may serve topics that the user may not describe",
            self.node
        );
        Some(Trouble::new(Kind::BrokerDown, detail).on(self.node))
    }

    /// What a partition loses. Another broker that is down may still be in the ISR, and does not
    /// count.
    fn impact(self, partition: &Replication, is_up: &dyn Fn(i32) -> bool) -> Option<Kind> {
        let others = partition.isr.iter().filter(|&&id| id != self.node && is_up(id)).count();
        if !partition.isr.contains(&self.node) {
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
        let stop = Stop { node: 1, accepts_unreplicated: false };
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
}
