//! `ottla cluster disks`, `decommission` and `unregister`.

use clap::Args;
use ottla_admin::cluster::{self, RegisteredBroker};
use ottla_admin::disks::{LogDirs, used_bytes};
use ottla_admin::reassignment::removal;
use ottla_admin::{health, quorum};
use serde::Serialize;

use super::placement::Drain;
use super::reassignments::Pace;
use crate::failure::Failure;
use crate::log_dirs::take_tally;
use crate::output;
use crate::refusal::{NO_ANSWER, OrFail, error_of};
use crate::session::{Caution, Session};

const BROKER_COLUMNS: [&str; 3] = ["broker", "address", "state"];

#[derive(Serialize)]
pub struct Broker {
    broker: i32,
    address: String,
    rack: Option<String>,
    state: &'static str,
}

#[derive(Serialize)]
struct Disk<'a> {
    broker: i32,
    directory: &'a str,
    state: &'static str,
    replicas: usize,
    used_bytes: u64,
    free_bytes: Option<u64>,
    total_bytes: Option<u64>,
    /// `None` if the broker does not count its `-stray` directories.
    strays: Option<usize>,
}

#[derive(Args, Clone, Debug)]
pub struct Decommission {
    /// The node id of the broker
    #[arg(value_name = "NODE")]
    node: i32,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    pace: Pace,
}

impl Broker {
    pub fn new(broker: &RegisteredBroker, state: &'static str) -> Broker {
        let RegisteredBroker { id, address, rack, .. } = broker.clone();
        Broker { broker: id, address, rack, state }
    }
}

pub async fn disks(mut session: Session) -> Result<(), Failure> {
    let brokers =
        cluster::describe(&session.admin).await.or_fail("the disks cannot be described")?.brokers;
    let active: Vec<i32> = cluster::active(&brokers).collect();
    let mut found = LogDirs::describe(&session.admin, &active, None).await;
    let reports =
        health::reports(&session.admin, &Vec::from_iter(found.dirs.keys().copied())).await;
    let is_full = |broker: i32, directory: &str| matches!(reports.get(&broker), Some(Ok(Some(report))) if report.full_directories.contains(directory));
    let strays = |broker: i32, directory: &str| {
        let report = reports.get(&broker)?.as_ref().ok()?.as_ref()?;
        report.stray_directories.get(directory).copied()
    };

    let mut rows = Vec::new();
    for (&broker, dirs) in &found.dirs {
        rows.extend(dirs.iter().map(|dir| Disk {
            broker,
            directory: &dir.log_dir,
            state: match (error_of(dir.error_code), dir.is_cordoned) {
                (Some(_), _) => "offline",
                (None, _) if is_full(broker, dir.log_dir.as_str()) => "full",
                (None, true) => "cordoned",
                (None, false) => "online",
            },
            replicas: dir.topics.iter().map(|topic| topic.partitions.len()).sum(),
            used_bytes: used_bytes(dir),
            free_bytes: dir.usable_bytes.try_into().ok(),
            total_bytes: dir.total_bytes.try_into().ok(),
            strays: strays(broker, dir.log_dir.as_str()),
        }));
    }
    let columns = [
        "broker",
        "directory",
        "state",
        "replicas",
        "used_bytes",
        "free_bytes",
        "total_bytes",
        "strays",
    ];
    session.output.rows(&columns, &rows)?;

    let mut tally = take_tally(&mut found);
    for broker in brokers.iter().filter(|broker| broker.is_fenced) {
        let line = format!("broker {} is fenced, so its disks are not shown", broker.id);
        tally.add(Err(Failure::Request { code: NO_ANSWER, line }));
    }
    tally.finish()
}

impl Decommission {
    pub async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let Decommission { node, yes, pace } = self;
        let what = format!("broker {node} not decommissioned");
        if pace.no_wait {
            return Err(Failure::Usage(format!(
                "{what}: it must wait. Use `cluster drain --no-wait`"
            )));
        }

        let only_plans = pace.only_plans();
        let question =
            format!("Move all replicas off broker {node}, and remove it from the cluster?");
        session.confirm(&question, yes || only_plans)?;
        Drain { nodes: vec![node], pace }.run(session).await?;
        if only_plans {
            return Ok(());
        }

        if let Ok(Some(quorum)) = quorum::describe(&session.admin).await
            && quorum.state.current_voters.iter().any(|voter| voter.replica_id == node)
        {
            output::warn(&format!(
                "node {node} is a voter: see `ottla cluster voters remove --help`"
            ));
        }

        let broker = removal::decommission(&session.admin, node).await.or_fail(&what)?;
        session.output.text("")?;
        session.output.rows(&BROKER_COLUMNS, &[Broker::new(&broker, "unregistered")])
    }
}

pub async fn unregister(session: &mut Session, node: i32, caution: Caution) -> Result<(), Failure> {
    let what = format!("broker {node} not unregistered");
    let broker = removal::fenced_broker(&session.admin, node).await.or_fail(&what)?;

    let question = format!("Unregister broker {node}, and lose the records that only it has?");
    if caution.proceeds(session, &question)? {
        removal::unregister(&session.admin, node).await.or_fail(&what)?;
    }

    let state = if caution.dry_run { "fenced" } else { "unregistered" };
    session.output.rows(&BROKER_COLUMNS, &[Broker::new(&broker, state)])
}
