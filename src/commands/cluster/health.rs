//! `ottla cluster health` and `can-stop`: checks for scripts, and the gates of a rolling restart.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use ottla_admin::Admin;
use ottla_admin::health::Health;
use ottla_admin::health::stop::Stop;
use ottla_admin::health::trouble::Trouble;
use ottla_admin::survey::Survey;
use ottla_admin::words::joined;
use ottla_config::values::unit::duration;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::escape::visible;
use crate::failure::Failure;
use crate::progress;
use crate::refusal::{CHECK_FAILED, NO_ANSWER, OrFail};
use crate::session::Session;
use crate::table::Printer;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const REGISTRATION_WAIT: Duration = Duration::from_secs(2);

#[derive(Args, Clone, Debug)]
pub struct Wait {
    /// Repeat the check until a rolling restart may go on: without a limit, or for this long
    #[arg(short, long, value_name = "DURATION", value_parser = duration)]
    #[arg(num_args = 0..=1, require_equals = true)]
    wait: Option<Option<Duration>>,
}

#[derive(Args, Clone, Debug)]
pub struct CanStop {
    /// The ids of the brokers and controllers that would stop together
    #[arg(value_name = "NODE", required_unless_present = "racks", value_delimiter = ',')]
    nodes: Vec<i32>,
    /// All brokers with this broker.rack stop, too; may be repeated
    #[arg(long = "rack", value_name = "RACK")]
    racks: Vec<String>,
    /// Pass although partitions whose only replica is on such a node go offline
    #[arg(long)]
    ignore_unreplicated: bool,
    #[command(flatten)]
    wait: Wait,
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
    problems: &'a [Trouble],
    /// What was not checked.
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    warnings: &'a [String],
}

pub async fn health(session: Session, wait: &Wait) -> Result<(), Failure> {
    let verdicts = ["healthy".to_owned(), "not healthy".to_owned()];
    check(session, wait, None, verdicts).await
}

impl CanStop {
    pub async fn run(&self, session: Session) -> Result<(), Failure> {
        let stop = Stop {
            nodes: self.nodes.iter().copied().collect(),
            racks: self.racks.clone(),
            accepts_unreplicated: self.ignore_unreplicated,
        };

        let subject = subject(&stop);
        let verdicts = ["can", "must not"].map(|verb| format!("{subject} {verb} be stopped"));
        check(session, &self.wait, Some(&stop), verdicts).await
    }
}

/// `node 2`, or `nodes 2,3 and rack a`.
fn subject(stop: &Stop) -> String {
    let mut parts = Vec::new();
    match stop.nodes.len() {
        0 => {}
        1 => parts.push(format!("node {}", joined(&stop.nodes))),
        _ => parts.push(format!("nodes {}", joined(&stop.nodes))),
    }
    parts.extend(stop.racks.iter().map(|rack| format!("rack {}", visible(rack))));
    parts.join(" and ")
}

/// `verdicts` are the words for a check that passes, and for one that fails.
async fn check(
    mut session: Session,
    wait: &Wait,
    stop: Option<&Stop>,
    verdicts: [String; 2],
) -> Result<(), Failure> {
    let began = Instant::now();
    let bar = progress::waiting();
    let mut has_awaited_registrations = false;
    let health = loop {
        let found = examine(&session.admin, stop).await.or_fail("the cluster cannot be checked");
        let reason = match &found {
            Ok(health) => obstacle(health).map(|trouble| trouble.detail.clone()),
            Err(failure) => (failure.code() == NO_ANSWER).then(|| failure.to_string()),
        };
        let waits = wait.wait.is_some_and(|limit| limit.is_none_or(|it| began.elapsed() < it));

        // A node votes a moment before it registers as a broker, and the metadata does not tell its
        // roles. So a cluster that starts for the first time may look whole with one broker.
        let may_lack_brokers = found.as_ref().is_ok_and(|health| health.survey.has_mixed_voters());
        if waits && reason.is_none() && may_lack_brokers && !has_awaited_registrations {
            has_awaited_registrations = true;
            sleep(REGISTRATION_WAIT).await;
            continue;
        }

        let Some(reason) = reason.filter(|_| waits) else { break found? };
        bar.set_message(visible(&reason));
        sleep(POLL_INTERVAL).await;
    };
    drop(bar);

    let [passed, not_passed] = verdicts;
    if health.troubles.is_empty() {
        return print(&mut session.output, &passed, &health);
    }
    print(&mut session.output, &not_passed, &health)?;
    if wait.wait.is_some() && obstacle(&health).is_none() {
        return session
            .output
            .text("\nnone of this holds up a rolling restart, so --wait ends with success");
    }
    Err(Failure::Request { code: CHECK_FAILED, line: format!("the check failed: {not_passed}") })
}

/// What `--wait` waits for.
fn obstacle(health: &Health) -> Option<&Trouble> {
    health.troubles.iter().find(|trouble| trouble.kind.holds_up_restarts())
}

async fn examine(admin: &Admin, stop: Option<&Stop>) -> Result<Health, ottla_admin::Error> {
    let mut survey = Survey::take(admin).await?;
    // A cluster without a quorum, such as one with ZooKeeper, can be checked all the same.
    if let Some(error) = survey.undisclosed.take_if(|error| !error.is_unsupported()) {
        return Err(error);
    }

    match stop {
        Some(stop) => stop.check(admin, survey).await,
        None => Health::check(admin, survey).await,
    }
}

fn print(output: &mut Printer, verdict: &str, health: &Health) -> Result<(), Failure> {
    let Health { survey, partitions, troubles, warnings, needed_stores } = health;
    if output.json {
        return output.object(&Report {
            ok: troubles.is_empty(),
            cluster_id: &survey.cluster_id,
            quorum_leader: survey.leader(),
            brokers: survey.brokers.len(),
            brokers_up: survey.up().count(),
            partitions: partitions.len(),
            backup_age_ms: survey.backup_age_ms,
            needed_stores,
            problems: troubles,
            warnings,
        });
    }

    output.text(&format!("{verdict}: {}", health.summary()))?;
    if let Some(age_ms) = survey.backup_age_ms {
        output.text(&format!("the last restore point is {} s old", age_ms / 1000))?;
    }
    needed_stores.iter().try_for_each(|url| output.text(&still_needed(url)))?;
    warnings.iter().try_for_each(|line| output.text(line))?;
    output.rows(&["problem", "detail"], troubles)?;

    let mut remedies = troubles.clone();
    remedies.dedup_by_key(|trouble| trouble.kind);
    if !remedies.is_empty() {
        output.text("")?;
    }
    output.rows(&["problem", "remedy"], &remedies)
}

pub fn still_needed(url: &str) -> String {
    format!("{url} is still needed: not all its records are copied")
}
