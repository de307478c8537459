//! `ottla cluster health` and `can-stop`: checks for scripts, and the gates of a rolling restart.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::Args;
use ottla::client::store::{Finding, status_request};
use ottla::client::{CallError, Client};
use ottla::config::unit::duration;
use ottla::env::tokio::TokioEnv;
use ottla::protocol::messages::describe_cluster_request::DescribeClusterRequest;
use ottla::types::cold::ColdCollect;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::cli::backup::still_needed;
use crate::cli::config::batch;
use crate::cli::escape::visible;
use crate::cli::failure::Failure;
use crate::cli::fanout::Fanout;
use crate::cli::freshness::NO_LEADER;
use crate::cli::partitions::{self, Partition, joined, plural};
use crate::cli::progress;
use crate::cli::refusal::{CHECK_FAILED, NO_ANSWER, NOT_FOUND, failed};
use crate::cli::session::Session;
use crate::cli::survey::Survey;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The partitions that a problem names. It counts all of them.
const EXAMPLES_MAX: usize = 3;
const MIN_ISR: &str = "min.insync.replicas";

#[derive(Args, Clone, Debug)]
pub struct Wait {
    /// Repeat the check until it passes: without a limit, or for this long
    #[arg(short, long, value_name = "DURATION", value_parser = duration)]
    #[arg(num_args = 0..=1, require_equals = true)]
    wait: Option<Option<Duration>>,
}

#[derive(Args, Clone, Debug)]
pub struct CanStop {
    /// The node id of a broker or controller
    #[arg(value_name = "NODE")]
    node: i32,
    /// Pass although partitions whose only replica is on this node go offline
    #[arg(long)]
    ignore_unreplicated: bool,
    #[command(flatten)]
    wait: Wait,
}

#[derive(Debug, Serialize)]
pub struct Problem {
    problem: &'static str,
    /// Of nodes or partitions.
    count: usize,
    pub detail: String,
}

#[derive(Serialize)]
struct Report<'a> {
    ok: bool,
    cluster_id: &'a str,
    quorum_leader: Option<i32>,
    brokers: usize,
    brokers_up: usize,
    partitions: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    backup_age_ms: Option<u64>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    needed_stores: &'a BTreeSet<String>,
    problems: &'a [Problem],
}

struct Findings {
    survey: Survey,
    partitions: usize,
    backup_age_ms: Option<u64>,
    needed_stores: BTreeSet<String>,
    problems: Vec<Problem>,
}

pub async fn health(session: Session, wait: &Wait) -> Result<(), Failure> {
    let verdicts = ["healthy".to_owned(), "not healthy".to_owned()];
    check(session, wait, None, verdicts).await
}

impl CanStop {
    pub async fn run(&self, session: Session) -> Result<(), Failure> {
        let verdicts = ["can", "must not"].map(|it| format!("node {} {it} be stopped", self.node));
        check(session, &self.wait, Some(self), verdicts).await
    }

    async fn problems(
        &self,
        client: &mut Client<TokioEnv>,
        survey: &Survey,
        partitions: &[Partition],
    ) -> Result<Vec<Problem>, Failure> {
        let node = self.node;
        if survey.is_stale() {
            return Ok(quorum_problem(survey).into_iter().collect());
        }
        let hosted: Vec<&Partition> =
            partitions.iter().filter(|partition| partition.replicas.contains(&node)).collect();
        let is_voter = survey.voters().iter().any(|voter| voter.replica_id == node);
        let mut observers = survey.quorum.iter().flat_map(|quorum| &quorum.state.observers);
        let is_known = survey.brokers.iter().any(|broker| broker.id == node)
            || observers.any(|observer| observer.replica_id == node);
        if !is_known && !is_voter && hosted.is_empty() {
            let line = format!("the cluster has no node {node}: see `ottla cluster describe`");
            return Err(Failure::Request { code: NOT_FOUND, line });
        }
        let topics: BTreeSet<&str> = hosted.iter().map(|it| it.topic.as_str()).cold_collect();
        let options = batch::topic_options(client, topics, Some(&[MIN_ISR])).await?;
        let min_isr = |topic: &str| {
            let value = options.get(topic).and_then(|options| options.get(MIN_ISR));
            value.and_then(|option| option.value.parse().ok()).unwrap_or(1)
        };
        let mut problems = Vec::new();
        let others = survey.live_voters.iter().filter(|&&voter| voter != node).count();
        let voters = survey.voters().len();
        if is_voter && others * 2 <= voters && !(voters == 1 && self.ignore_unreplicated) {
            let detail = format!("only {others} of {voters} voters would be up: no majority");
            problems.push(Problem { problem: "quorum", count: 1, detail });
        }
        let mut affected: BTreeMap<Impact, Vec<&Partition>> = BTreeMap::new();
        for partition in hosted {
            let impact = impact(partition, node, min_isr(&partition.topic), &|it| survey.is_up(it));
            if let Some(impact) = impact {
                affected.entry(impact).or_default().push(partition);
            }
        }
        if self.ignore_unreplicated {
            affected.remove(&Impact::Unreplicated);
        }
        problems.extend(affected.into_iter().filter_map(|(impact, partitions)| {
            let (problem, what) = match impact {
                Impact::Offline => ("offline", "would have no replica in sync"),
                Impact::UnderMinIsr => ("under_min_isr", "would refuse writes with acks=all"),
                Impact::Unreplicated => {
                    ("unreplicated", "with no other replica (--ignore-unreplicated accepts that)")
                }
            };
            of_partitions(problem, what, partitions)
        }));
        Ok(problems)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Impact {
    Offline,
    UnderMinIsr,
    Unreplicated,
}

/// What `partition` loses when `node` stops. A broker that is down may still be in the ISR, and does not count.
fn impact(
    partition: &Partition,
    node: i32,
    min_isr: usize,
    is_up: &dyn Fn(i32) -> bool,
) -> Option<Impact> {
    let others = partition.isr.iter().filter(|&&id| id != node && is_up(id)).count();
    if !partition.isr.contains(&node) || !is_up(node) {
        None
    } else if partition.replicas.len() == 1 {
        Some(Impact::Unreplicated)
    } else if others == 0 {
        Some(Impact::Offline)
    } else {
        (others < min_isr.min(partition.replicas.len())).then_some(Impact::UnderMinIsr)
    }
}

/// `verdicts` are the words for a check that passes, and for one that fails.
async fn check(
    mut session: Session,
    wait: &Wait,
    stop: Option<&CanStop>,
    verdicts: [String; 2],
) -> Result<(), Failure> {
    let began = Instant::now();
    let (mut fanout, bar) = (Fanout::default(), progress::waiting());
    let Findings { survey, partitions, backup_age_ms, needed_stores, problems } = loop {
        let found = examine(&mut session, &mut fanout, stop).await;
        let reason = match &found {
            Ok(findings) => findings.problems.first().map(|problem| problem.detail.clone()),
            Err(failure) => (failure.code() == NO_ANSWER).then(|| failure.to_string()),
        };
        let waits = wait.wait.is_some_and(|limit| limit.is_none_or(|it| began.elapsed() < it));
        let Some(reason) = reason.filter(|_| waits) else { break found? };
        bar.set_message(visible(&reason));
        sleep(POLL_INTERVAL).await;
    };
    drop(bar);
    let report = Report {
        ok: problems.is_empty(),
        cluster_id: &survey.cluster_id,
        quorum_leader: survey.quorum.as_ref().map(|quorum| quorum.state.leader_id),
        brokers: survey.brokers.len(),
        brokers_up: survey.up().count(),
        partitions,
        backup_age_ms,
        needed_stores: &needed_stores,
        problems: &problems,
    };
    let [passed, not_passed] = verdicts;
    if session.output.json {
        session.output.object(&report)?;
    } else {
        let verdict = if report.ok { &passed } else { &not_passed };
        session.output.text(&format!("{verdict}: {}", summary(&survey, partitions)))?;
        if let Some(age_ms) = backup_age_ms {
            session.output.text(&format!("the last restore point is {} s old", age_ms / 1000))?;
        }
        needed_stores.iter().try_for_each(|url| session.output.text(&still_needed(url)))?;
        session.output.rows(&["problem", "detail"], &problems)?;
    }
    let line = format!("the check failed: {not_passed}");
    if report.ok { Ok(()) } else { Err(Failure::Request { code: CHECK_FAILED, line }) }
}

pub fn summary(survey: &Survey, partitions: usize) -> String {
    let leader = survey.quorum.as_ref().map(|quorum| quorum.state.leader_id.to_string());
    let absent = if survey.undisclosed.is_some() { "unknown" } else { "none" };
    format!(
        "{} of {} up, active controller {}, {}",
        survey.up().count(),
        plural(survey.brokers.len(), "broker"),
        leader.as_deref().unwrap_or(absent),
        plural(partitions, "partition")
    )
}

async fn examine(
    session: &mut Session,
    fanout: &mut Fanout,
    stop: Option<&CanStop>,
) -> Result<Findings, Failure> {
    let what = "the cluster cannot be checked";
    let client = &mut session.client;
    let mut survey = Survey::take(client, fanout, session.timeout).await.map_err(failed(what))?;
    // A cluster without a quorum, such as one with ZooKeeper, can be checked all the same.
    if let Some(error) =
        survey.undisclosed.take_if(|it| !matches!(it, CallError::Unsupported { .. }))
    {
        return Err(failed(what)(error));
    }
    let partitions = partitions::selected(client, &[], what).await?;
    let mut problems = match stop {
        Some(stop) => stop.problems(client, &survey, &partitions).await?,
        None => problems(&survey, &partitions),
    };
    let cluster = session.ask(&DescribeClusterRequest::default(), what).await?;
    if cluster.is_backup_behind && stop.is_none() {
        let detail =
            "there is no recent complete restore point: see the warnings of the brokers".to_owned();
        problems.push(Problem { problem: "backup_behind", count: 1, detail });
    }
    let mut findings = Findings {
        survey,
        partitions: partitions.len(),
        backup_age_ms: cluster.backup_age_ms.try_into().ok(),
        needed_stores: BTreeSet::new(),
        problems,
    };
    if stop.is_none() {
        examine_store(session, fanout, &mut findings).await;
    }
    Ok(findings)
}

/// Each broker knows only of its own options, and of the partitions that it leads.
async fn examine_store(session: &Session, fanout: &mut Fanout, findings: &mut Findings) {
    let requests: Vec<_> =
        findings.survey.up().map(|broker| (broker, status_request(broker))).collect();
    for (broker, response) in fanout.call(&session.client, requests, session.timeout).await {
        let mut report = |problem, line: &str| {
            findings.problems.push(Problem {
                problem,
                count: 1,
                detail: format!("broker {broker}: {line}"),
            });
        };
        let response = response.inspect_err(|error| report("broker_down", &error.to_string()));

        for entry in response
            .into_iter()
            .flat_map(|response| response.results)
            .flat_map(|result| result.configs)
        {
            let line =
                entry.value.as_deref().unwrap_or("(hidden without DescribeConfigs on the cluster)");
            match Finding::parse(&entry.name) {
                Some(Finding::NeededStore) => _ = findings.needed_stores.insert(line.to_owned()),
                Some(finding) => report(finding.name(), line),
                None => {}
            }
        }
    }
}

fn quorum_problem(survey: &Survey) -> Option<Problem> {
    let detail = match survey.quorum {
        None => NO_LEADER,
        Some(_) => "the leader of the controller quorum has lost its majority",
    };
    let detail = format!("{detail}; the metadata may be out of date");
    survey.is_stale().then_some(Problem { problem: "quorum", count: 1, detail })
}

/// All that is wrong with a cluster, the worst first.
pub fn problems(survey: &Survey, partitions: &[Partition]) -> Vec<Problem> {
    let mut problems: Vec<Problem> = quorum_problem(survey).into_iter().collect();
    for broker in survey.brokers.iter().filter(|broker| !survey.is_up(broker.id)) {
        let detail = match survey.unreachable.get(&broker.id) {
            Some(why) => format!("broker {} is unreachable: {why}", broker.id),
            None => format!("broker {} is fenced", broker.id),
        };
        problems.push(Problem { problem: "broker_down", count: 1, detail });
    }
    for id in survey.voters().iter().map(|voter| voter.replica_id) {
        if !survey.live_voters.contains(&id) {
            let detail = format!("voter {id} does not fetch from the leader of the quorum");
            problems.push(Problem { problem: "voter_down", count: 1, detail });
        }
    }
    let is_offline = |it: &&Partition| !it.leader.is_some_and(|leader| survey.is_up(leader));
    let lacks_replica = |it: &&Partition| {
        it.replicas.iter().any(|replica| !it.isr.contains(replica) || !survey.is_up(*replica))
    };
    let offline = partitions.iter().filter(is_offline).collect();
    problems.extend(of_partitions("offline", "without a leader that responds", offline));
    let lacking = partitions.iter().filter(lacks_replica).collect();
    problems.extend(of_partitions("under_replicated", "with a replica out of sync", lacking));
    problems
}

fn of_partitions(problem: &'static str, what: &str, all: Vec<&Partition>) -> Option<Problem> {
    let count = all.len();
    let names = joined(all.into_iter().take(EXAMPLES_MAX).map(Partition::name)).replace(',', ", ");
    let more = if count > EXAMPLES_MAX { ", ..." } else { "" };
    let detail = format!("{} {what}: {names}{more}", plural(count, "partition"));
    (count > 0).then_some(Problem { problem, count, detail })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stop_is_weighed_by_the_replicas_that_are_in_sync_and_up() {
        let of = |replicas: &[i32], isr: &[i32], min_isr, down: i32| {
            let (replicas, isr) = (replicas.to_vec(), isr.to_vec());
            impact(&Partition { replicas, isr, ..Partition::default() }, 1, min_isr, &|id| {
                id != down
            })
        };
        assert_eq!(of(&[1, 2, 3], &[1, 2, 3], 2, 0), None);
        assert_eq!(of(&[1, 2, 3], &[1, 2], 2, 0), Some(Impact::UnderMinIsr));
        assert_eq!(of(&[1, 2, 3], &[1, 2, 3], 2, 3), Some(Impact::UnderMinIsr), "not fenced yet");
        assert_eq!(of(&[1, 2, 3], &[1, 2], 1, 2), Some(Impact::Offline));
        assert_eq!(of(&[1, 2, 3], &[2], 2, 0), None, "it is out of sync anyway");
        assert_eq!(of(&[1, 2], &[1, 2], 2, 0), Some(Impact::UnderMinIsr));
        assert_eq!(of(&[1], &[1], 2, 0), Some(Impact::Unreplicated));
    }
}
