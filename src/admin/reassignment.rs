//! Moves replicas to other brokers and disks. `layout` makes a plan, and this file carries it out:
//!
//! 1. cordon the brokers that are drained,
//! 2. set the throttle,
//! 3. start the moves,
//! 4. wait for their end, and elect the preferred leaders,
//! 5. remove the throttle.
//!
//! **Invariant.** Only the cluster has state. After an interruption at any step the moves go on, `finish` does
//! steps 4 and 5, and a new plan has what was not started.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_base::types::cold::ColdCollect;
use ottla_client::CallError;
use ottla_protocol::messages::alter_partition_reassignments_request::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use ottla_protocol::messages::alter_partition_reassignments_response::ReassignableTopicResponse;
use ottla_protocol::wire::EncodeError;
use serde::Serialize;

use self::running::Running;
use self::throttle::Rates;
use super::cluster::{self, Partition, PartitionId, by_topic};
use super::{Admin, Error, check};

pub mod directories;
pub mod file;
pub mod layout;
mod leaderless;
pub mod leaders;
pub mod load;
mod planner;
pub mod removal;
pub mod running;
pub mod throttle;

const PARTITIONS_PER_REQUEST: usize = 1000;
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long brokers may take to show what was decided.
const PROPAGATION_MAX: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, Default, Serialize)]
pub struct Move {
    pub topic: String,
    pub partition: i32,
    pub from: Vec<i32>,
    /// The first is the preferred leader.
    pub to: Vec<i32>,
    pub to_copy_bytes: u64,
    /// By broker, for the replicas that go to a certain log directory.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub log_dirs: BTreeMap<i32, String>,
}

#[derive(Debug, Default)]
pub struct Plan {
    /// In the order of topics and partitions.
    pub changes: Vec<Move>,
    /// What the plan leaves out, or cannot reach.
    pub warnings: Vec<String>,
    /// The controller then refuses to change one. A broker whose metadata lags shows the old and the new replicas
    /// of a finished move, and a plan would otherwise keep them all.
    pub keeps_replication_factors: bool,
    drained: Vec<i32>,
    /// The names of the partitions that would have to move, and have no leader.
    left_out: Vec<String>,
    /// They get their preferred leaders, also if they do not move.
    elected: BTreeSet<PartitionId>,
}

/// What an operation on many partitions has done so far. It is filled in also if the operation fails.
#[derive(Debug, Default)]
pub struct Report {
    pub done: BTreeSet<PartitionId>,
    pub refusals: Vec<Refusal>,
    pub warnings: Vec<String>,
}

#[derive(Debug)]
pub struct Refusal {
    /// What was not done.
    pub what: String,
    pub error: Error,
}

/// Is called with the moves that remain. Their sizes cost a request to each broker.
pub type Progress<'a> = Option<&'a (dyn Fn(&[Move]) + Sync)>;

impl Move {
    pub fn id(&self) -> PartitionId {
        (self.topic.clone(), self.partition)
    }

    pub fn name(&self) -> String {
        format!("{}-{}", self.topic, self.partition)
    }

    pub fn added(&self) -> Vec<i32> {
        without(&self.to, &self.from)
    }

    pub fn removed(&self) -> Vec<i32> {
        without(&self.from, &self.to)
    }
}

fn without(brokers: &[i32], others: &[i32]) -> Vec<i32> {
    brokers.iter().copied().filter(|broker| !others.contains(broker)).collect()
}

impl Report {
    fn add(&mut self, id: PartitionId, not_done: &str, outcome: Result<(), Error>) {
        match (id, outcome) {
            (id, Ok(())) => drop(self.done.insert(id)),
            ((topic, index), Err(error)) => {
                self.refusals.push(Refusal { what: format!("{topic}-{index} {not_done}"), error });
            }
        }
    }
}

impl Plan {
    /// Steps 1 to 3.
    pub async fn start(
        &self,
        admin: &Admin,
        rates: Rates,
        report: &mut Report,
    ) -> Result<(), Error> {
        report.refusals.extend(leaderless::left_out_refusal(&self.left_out));

        for &node in &self.drained {
            removal::cordon(admin, node, report).await?;
        }
        throttle::set(admin, &self.changes, rates, report).await?;

        let action = Action::Start { keeps_replication_factors: self.keeps_replication_factors };
        alter(admin, &self.changes, action, report).await?;
        directories::start(admin, &self.started(report), report).await
    }

    /// Steps 4 and 5, with the arguments that `start` had.
    pub async fn follow(
        &self,
        admin: &Admin,
        rates: Rates,
        progress: Progress<'_>,
        report: &mut Report,
    ) -> Result<(), Error> {
        let started = self.started(report);
        wait(admin, &started, progress, report).await?;
        leaders::elect_preferred(admin, Some(&(&self.elected | &ids(&started))), report).await?;

        // `cluster moves --throttle` may have set one meanwhile.
        let mut keys = rates.keys();
        if rates.between_brokers.is_none() && throttle::is_set_for(admin, &started).await? {
            keys.extend(throttle::BROKER_RATES);
        }
        if !keys.is_empty() && may_remove_throttle(admin, report).await? {
            throttle::remove(admin, &self.changes, &keys, report).await?;
        }
        Ok(())
    }

    fn started(&self, report: &Report) -> Vec<Move> {
        self.changes.iter().filter(|change| report.done.contains(&change.id())).cloned().collect()
    }
}

/// Steps 4 and 5 for moves that are under way, whoever has started them.
pub async fn finish(
    admin: &Admin,
    changes: &[Move],
    progress: Progress<'_>,
    report: &mut Report,
) -> Result<(), Error> {
    wait(admin, changes, progress, report).await?;
    // Nobody knows any more which other moves of the same plan have ended already.
    leaders::elect_preferred(admin, None, report).await?;

    if may_remove_throttle(admin, report).await? {
        throttle::remove_all(admin, report).await?;
    }
    Ok(())
}

/// Leaves each replica on the broker and the disk where it was. The throttle stays.
pub async fn cancel(admin: &Admin, running: &Running, report: &mut Report) -> Result<(), Error> {
    directories::cancel(admin, running, report).await?;

    let mut between_brokers = running.changes.clone();
    between_brokers.retain(|change| change.from != change.to);
    alter(admin, &between_brokers, Action::Cancel, report).await
}

/// Brokers have one rate for all moves, so it stays while any of them runs.
pub async fn may_remove_throttle(admin: &Admin, report: &mut Report) -> Result<bool, Error> {
    let is_idle = Running::read(admin).await?.changes.is_empty();
    if !is_idle {
        let warning =
            "other moves are under way, so the throttle stays until `ottla cluster moves --wait`";
        report.warnings.push(warning.to_owned());
    }
    Ok(is_idle)
}

fn ids(changes: &[Move]) -> BTreeSet<PartitionId> {
    changes.iter().map(Move::id).cold_collect()
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Start { keeps_replication_factors: bool },
    Cancel,
}

async fn alter(
    admin: &Admin,
    changes: &[Move],
    action: Action,
    report: &mut Report,
) -> Result<(), Error> {
    for chunk in changes.chunks(PARTITIONS_PER_REQUEST) {
        let request = alter_request(chunk, action, admin.timeout_ms());

        for topic in admin.retry(|| send(admin, &request)).await? {
            for result in topic.partitions {
                let outcome = check(result.error_code, result.error_message.as_ref());
                report.add(
                    (topic.name.to_string(), result.partition_index),
                    "not reassigned",
                    outcome,
                );
            }
        }
    }
    Ok(())
}

fn alter_request(
    changes: &[Move],
    action: Action,
    timeout_ms: i32,
) -> AlterPartitionReassignmentsRequest {
    let topics = by_topic(changes.iter().map(|change| {
        let replicas = (action != Action::Cancel).then(|| change.to.clone());
        (
            change.topic.as_str(),
            ReassignablePartition { partition_index: change.partition, replicas },
        )
    }));

    AlterPartitionReassignmentsRequest {
        timeout_ms,
        allow_replication_factor_change: action
            != Action::Start { keeps_replication_factors: true },
        topics: topics
            .into_iter()
            .map(|(name, partitions)| ReassignableTopic { name, partitions })
            .collect(),
    }
}

async fn send(
    admin: &Admin,
    request: &AlterPartitionReassignmentsRequest,
) -> Result<Vec<ReassignableTopicResponse>, Error> {
    let response = match admin.change(None, request).await {
        // Kafka before 4.1 does not check replication factors.
        Err(Error::Call { source: CallError::Encode(EncodeError::Lacks { .. }), .. }) => {
            let mut unchecked = request.clone();
            unchecked.allow_replication_factor_change = true;
            admin.change(None, &unchecked).await?
        }
        response => response?,
    };

    check(response.error_code, response.error_message.as_ref())?;
    Ok(response.responses)
}

/// Waits until the replicas are where `changes` say. A move that has ended elsewhere is a refusal.
///
/// So is a move whose partition has had no leader since the wait began, because it may never end.
/// A leader that goes away later, as in a restart, is waited for.
async fn wait(
    admin: &Admin,
    changes: &[Move],
    progress: Progress<'_>,
    report: &mut Report,
) -> Result<(), Error> {
    let ids = ids(changes);
    let has_directories = changes.iter().any(|change| !change.log_dirs.is_empty());
    let mut deadline = admin.now().after(PROPAGATION_MAX);
    let mut stalled = ids.clone();

    loop {
        retain_leaderless(admin, &mut stalled).await?;
        let mut remaining = match has_directories || progress.is_some() {
            true => Running::read(admin).await?.changes,
            false => running::between_brokers(admin).await?,
        };
        remaining.retain(|change| ids.contains(&change.id()));

        if remaining.iter().all(|change| stalled.contains(&change.id())) {
            let waiting = self::ids(&remaining);
            let mut undone = undone(admin, changes).await?;
            undone.retain(|id| !waiting.contains(id));

            if undone.is_empty() || admin.now() >= deadline {
                let names = Vec::from_iter(remaining.iter().map(Move::name));
                report.refusals.extend(leaderless::stalled_refusal(&names));
                for id in undone {
                    report.done.remove(&id);
                    let why = "its move was cancelled, or its broker has stopped";
                    report.add(id, "not moved", Err(Error::Conflict(why.to_owned())));
                }
                return Ok(());
            }
        } else {
            deadline = admin.now().after(PROPAGATION_MAX);
            if let Some(show) = progress {
                show(&remaining);
            }
        }

        admin.sleep(POLL_INTERVAL).await;
    }
}

async fn retain_leaderless(admin: &Admin, ids: &mut BTreeSet<PartitionId>) -> Result<(), Error> {
    let partitions = partitions_of(admin, ids).await?;
    let leaderless = partitions.iter().filter(|partition| partition.leader.is_none());
    *ids = leaderless.map(Partition::id).cold_collect();
    Ok(())
}

/// The present state of the partitions among `ids` that still exist.
async fn partitions_of(
    admin: &Admin,
    ids: &BTreeSet<PartitionId>,
) -> Result<Vec<Partition>, Error> {
    if ids.is_empty() {
        return Ok(Vec::new());
    }

    let mut topics = Vec::from_iter(ids.iter().map(|(topic, _)| topic.clone()));
    topics.dedup();
    let mut partitions = cluster::partitions(admin, Some(&topics)).await?;
    partitions.retain(|partition| ids.contains(&partition.id()));
    Ok(partitions)
}

/// The partitions that still exist, and are not seen where they should be.
async fn undone(admin: &Admin, changes: &[Move]) -> Result<Vec<PartitionId>, Error> {
    let places = directories::Places::read(admin, changes).await;
    let partitions = partitions_of(admin, &ids(changes)).await?;

    let is_undone = |change: &&Move| {
        layout::find(&partitions, &change.topic, change.partition)
            .is_some_and(|found| found.replicas != change.to || !places.has_arrived(change))
    };
    Ok(changes.iter().filter(is_undone).map(Move::id).collect())
}
