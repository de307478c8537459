//! The health of a cluster as one list: what the metadata shows, and what each broker reports of itself.
//!
//! What could not be checked is a warning: it is no trouble, and it is not passed over in silence.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_base::types::cold::{ColdCollect, ColdSort};
use ottla_protocol::messages::describe_configs_response::DescribeConfigsResponse;
use ottla_protocol::messages::list_partition_reassignments_request::ListPartitionReassignmentsRequest;

use self::remedies::Means;
use self::replicas::SparseTopics;
use self::trouble::{Kind, REPORT_KEY, Report, Trouble};
use super::cluster::{self, Partition, PartitionId};
use super::quorum::NO_LEADER;
use super::survey::Survey;
use super::words::{examples, joined, plural};
use super::{Admin, Error, Responses};

mod remedies;
pub mod replicas;
pub mod stop;
pub mod trouble;

/// Only the controller knows reassignments, and it may be down.
const CONTROLLER_WAIT_MAX: Duration = Duration::from_secs(2);
const OUT_OF_SYNC: &str = "with a replica out of sync";

pub struct Health {
    pub survey: Survey,
    pub partitions: Vec<Partition>,
    /// The worst first.
    pub troubles: Vec<Trouble>,
    /// What was not checked, and what may be a mistake.
    pub warnings: Vec<String>,
    /// The stores of a backup that is not copied yet.
    pub needed_stores: BTreeSet<String>,
}

/// How many replicas of each partition a reassignment is still adding.
#[derive(Default)]
pub struct Adding(BTreeMap<PartitionId, usize>);

/// Kafka's rule, for the metrics, too: replicas that a reassignment still adds do not count.
pub fn is_under_replicated(replicas: usize, in_sync: usize, adding: usize) -> bool {
    in_sync + adding < replicas
}

impl Adding {
    /// Asks only if a replica is out of sync. If the controller does not say, every such replica is missing.
    pub async fn list(admin: &Admin, partitions: &[Partition]) -> Adding {
        let mut adding = Adding::default();
        if partitions.iter().any(|partition| adding.is_under_replicated(partition)) {
            adding.ask(&admin.within(CONTROLLER_WAIT_MAX), partitions).await;
        }
        adding
    }

    async fn ask(&mut self, admin: &Admin, partitions: &[Partition]) {
        let Ok(response) = admin.call(None, &ListPartitionReassignmentsRequest::default()).await
        else {
            return;
        };
        for topic in response.topics {
            for moving in topic.partitions {
                self.0.insert(
                    (topic.name.to_string(), moving.partition_index),
                    moving.adding_replicas.len(),
                );
            }
        }

        // A move may have ended since `partitions` were described. Then the partition is whole now.
        let mut lacking = BTreeMap::new();
        for partition in partitions.iter().filter(|partition| self.is_under_replicated(partition)) {
            lacking.insert(partition.id(), partition.replicas.len() - partition.isr.len());
        }
        let mut topics = Vec::from_iter(lacking.keys().map(|(topic, _)| topic.clone()));
        topics.dedup();
        for partition in cluster::partitions(admin, Some(&topics)).await.unwrap_or_default() {
            if partition.isr.len() == partition.replicas.len() {
                self.0.extend(lacking.remove_entry(&partition.id()));
            }
        }
    }

    pub fn is_under_replicated(&self, partition: &Partition) -> bool {
        self.lacks_replicas(partition, partition.isr.len())
    }

    fn lacks_replicas(&self, partition: &Partition, in_sync: usize) -> bool {
        if in_sync >= partition.replicas.len() {
            return false;
        }

        let adding = self.0.get(&partition.id()).copied().unwrap_or(0);
        is_under_replicated(partition.replicas.len(), in_sync, adding)
    }
}

impl Health {
    pub async fn check(admin: &Admin, survey: Survey) -> Result<Health, Error> {
        let mut health = Health::of_quorum(admin, survey).await?;
        let may_describe = health.survey.undisclosed.as_ref().is_none_or(Error::is_unsupported);

        let adding = match may_describe && !health.survey.is_stale() {
            true => Adding::list(admin, &health.partitions).await,
            false => Adding::default(),
        };
        let unknown = health.check_addresses();
        health.check_nodes(&unknown);
        health.check_partitions(&adding, &unknown);

        if health.survey.is_backup_behind {
            let detail =
                "there is no recent complete restore point: see the warnings of the brokers";
            health.troubles.push(Trouble::new(Kind::BackupBehind, detail.to_owned()));
        }

        if may_describe {
            let up = Vec::from_iter(health.survey.up());
            let reports = reports(admin, &up).await;
            health.add_sparse_topics(SparseTopics::of_reports(admin, &reports).await);
            health.add_reports(reports);
        } else {
            let line = "the quorum and the brokers' own reports are not checked: that needs Describe on the cluster";
            health.warnings.push(line.to_owned());
        }

        health.troubles.cold_sort_by_key(|trouble| trouble.kind);
        health.complete_remedies(health.means());
        Ok(health)
    }

    fn means(&self) -> Means {
        Means::of(&self.survey, &self.partitions, &self.troubles)
    }

    fn complete_remedies(&mut self, means: Means) {
        self.troubles.iter_mut().for_each(|trouble| means.complete(trouble));
    }

    /// With the one trouble that makes all other answers doubtful.
    async fn of_quorum(admin: &Admin, survey: Survey) -> Result<Health, Error> {
        let partitions = cluster::partitions(admin, None).await?;

        let cause = match survey.quorum {
            None => NO_LEADER,
            Some(_) => "the leader of the controller quorum has lost its majority",
        };
        let stale = Trouble::new(Kind::Quorum, format!("{cause}; the metadata may be out of date"));
        let troubles = Vec::from_iter(survey.is_stale().then_some(stale));
        Ok(Health {
            survey,
            partitions,
            troubles,
            warnings: Vec::new(),
            needed_stores: BTreeSet::new(),
        })
    }

    /// Returns the brokers that share their address. They may well run, so no remedy may take them
    /// for lost.
    fn check_addresses(&mut self) -> BTreeSet<i32> {
        let survey = &self.survey;
        let mut by_address = BTreeMap::<&str, Vec<i32>>::new();
        for broker in survey.brokers.iter().filter(|broker| !broker.is_fenced) {
            by_address.entry(&broker.address).or_default().push(broker.id);
        }
        by_address.retain(|_, brokers| brokers.len() > 1);

        for (address, brokers) in &by_address {
            let detail = format!("brokers {} all advertise {address}", joined(brokers));
            let trouble = Trouble::new(Kind::AddressShared, detail);
            self.troubles.push(Trouble { count: brokers.len(), ..trouble });
        }
        by_address.into_values().flatten().cold_collect()
    }

    fn check_nodes(&mut self, unknown: &BTreeSet<i32>) {
        let survey = &self.survey;
        let ids = survey.brokers.iter().map(|broker| broker.id);
        for id in ids.filter(|id| !survey.is_up(*id) && !unknown.contains(id)) {
            let detail = match survey.unreachable.get(&id) {
                Some(why) => format!("broker {id} is unreachable: {why}"),
                None => format!("broker {id} is fenced"),
            };
            self.troubles.push(Trouble::new(Kind::BrokerDown, detail).on(id));
        }

        for id in survey.voters().iter().map(|voter| voter.replica_id) {
            if !survey.live_voters.contains(&id) && !unknown.contains(&id) {
                let detail = format!("voter {id} does not fetch from the leader of the quorum");
                self.troubles.push(Trouble::new(Kind::VoterDown, detail).on(id));
            }
        }
    }

    /// A broker that is down may still lead and be in the ISR, until it is fenced.
    fn check_partitions(&mut self, adding: &Adding, unknown: &BTreeSet<i32>) {
        let mut up = unknown.clone();
        up.extend(self.survey.up());

        let mut offline = Vec::new();
        let mut lacking = Vec::new();
        for partition in &self.partitions {
            if partition.leader.is_none_or(|leader| !up.contains(&leader)) {
                offline.push(partition.name());
            }
            if adding.lacks_replicas(
                partition,
                partition.isr.iter().filter(|id| up.contains(*id)).count(),
            ) {
                lacking.push(partition.name());
            }
        }

        self.troubles.extend(Trouble::of_partitions(
            Kind::Offline,
            "without a leader that responds",
            offline,
        ));
        self.troubles.extend(Trouble::of_partitions(Kind::UnderReplicated, OUT_OF_SYNC, lacking));
    }

    /// Each broker counts for the whole cluster. Their metadata may differ, so the worst counts.
    fn check_hidden(&mut self, reports: &[&Report]) {
        let hidden = Vec::from_iter(reports.iter().filter_map(|report| report.hidden_faults));
        if hidden.is_empty() && reports.iter().any(|report| report.hides_topics) {
            let line = "some topics are not checked: that needs Describe on all topics";
            self.warnings.push(line.to_owned());
        }

        let offline = hidden.iter().map(|faults| faults.offline).max().unwrap_or(0);
        let lacking = hidden.iter().map(|faults| faults.under_replicated).max().unwrap_or(0);
        self.troubles.extend(Trouble::of_hidden(Kind::Offline, "without a leader", offline));
        self.troubles.extend(Trouble::of_hidden(Kind::UnderReplicated, OUT_OF_SYNC, lacking));
    }

    /// The leader knows only its own list of voters, so each broker compares for itself.
    fn check_static_voters(&mut self, reports: &Responses<Option<Report>>) {
        let report_of = |node: i32| reports.get(&node)?.as_ref().ok()?.as_ref();

        let mut unlisted_by = BTreeMap::<i32, Vec<i32>>::new();
        for &broker in reports.keys() {
            for &controller in
                report_of(broker).iter().flat_map(|report| &report.unlisted_controllers)
            {
                unlisted_by.entry(controller).or_default().push(broker);
            }
        }

        for (controller, brokers) in unlisted_by {
            let only_observes = report_of(controller).is_some_and(|report| report.learns_voters);
            if only_observes || !self.survey.is_running(controller) {
                continue;
            }

            let detail = format!(
                "controller {controller} is not in controller.quorum.voters of broker {}: a split of \
                 the network can make two quorums, and lose records",
                joined(brokers)
            );
            self.troubles.push(Trouble::new(Kind::VotersDiffer, detail).on(controller));
        }
    }

    fn add_sparse_topics(&mut self, listed: Result<SparseTopics, Error>) {
        match listed {
            Ok(topics) => {
                self.troubles.extend(topics.trouble());
                self.warnings.extend(topics.warning());
            }
            Err(error) => {
                let detail =
                    format!("some topics have few replicas, and cannot be listed: {error}");
                self.troubles.push(Trouble::new(Kind::TooFewReplicas, detail));
            }
        }
    }

    fn add_reports(&mut self, reports: Responses<Option<Report>>) {
        self.check_static_voters(&reports);
        self.check_hidden(&Vec::from_iter(reports.values().flatten().flatten()));

        // All brokers warn of the same stored options.
        let mut warned_by = BTreeMap::<String, Vec<i32>>::new();
        for (node, report) in reports {
            let troubles = match report {
                Ok(Some(report)) => {
                    self.needed_stores.extend(report.needed_stores);
                    for line in report.warnings {
                        warned_by.entry(line).or_default().push(node);
                    }
                    report.troubles
                }
                Ok(None) => {
                    self.warnings.push(format!(
                        "broker {node} gives no report, like Kafka: its disks, store, compaction, \
                         transactions and certificates are not checked"
                    ));
                    continue;
                }
                Err(error) => vec![Trouble::new(Kind::BrokerDown, error.to_string())],
            };
            for trouble in troubles {
                let detail = format!("broker {node}: {}", trouble.detail);
                self.troubles.push(Trouble { detail, ..trouble }.on(node));
            }
        }

        for (line, brokers) in warned_by {
            let noun = if brokers.len() == 1 { "broker" } else { "brokers" };
            let ids = examples(brokers.iter().map(i32::to_string));
            self.warnings.push(format!("warning: {noun} {ids}: {line}"));
        }
    }

    /// `3 of 3 brokers up, active controller 1, 12 partitions`
    pub fn summary(&self) -> String {
        let survey = &self.survey;
        let absent = if survey.undisclosed.is_some() { "unknown" } else { "none" };
        format!(
            "{} of {} up, active controller {}, {}",
            survey.up().count(),
            plural(survey.brokers.len(), "broker"),
            survey.leader().map_or(absent.to_owned(), |leader| leader.to_string()),
            plural(self.partitions.len(), "partition")
        )
    }
}

/// `None` for a broker that cannot report.
pub async fn reports(admin: &Admin, brokers: &[i32]) -> Responses<Option<Report>> {
    let requests = Vec::from_iter(brokers.iter().map(|&node| (node, Report::request(node))));
    let responses = admin.call_each(requests).await;
    responses
        .into_iter()
        .map(|(node, response)| (node, response.and_then(read_report)))
        .cold_collect()
}

/// A report that cannot be read is an error, because it may name trouble.
fn read_report(response: DescribeConfigsResponse) -> Result<Option<Report>, Error> {
    let mut options = response.results.into_iter().flat_map(|result| result.configs);
    let text = options.find(|option| option.name == REPORT_KEY).and_then(|option| option.value);

    let report = text.map(|text| serde_json::from_str(&text)).transpose();
    report.map_err(|error| Error::Unavailable(format!("its report cannot be read: {error}")))
}
