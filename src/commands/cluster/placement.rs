//! `ottla cluster balance`, `drain` and `reassign`: each asks for a plan, which `reassignments` shows and runs.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::{ArgGroup, Args};
use ottla_admin::cluster::{Partition, PartitionId};
use ottla_admin::health::replicas::SparseTopics;
use ottla_admin::reassignment::file::{self, Assignment};
use ottla_admin::reassignment::layout::{self, Balanced, Layout};
use ottla_admin::words::plural;
use ottla_base::types::cold::ColdCollect;
use ottla_protocol::error::ErrorCode;

use super::reassignments::Pace;
use crate::failure::Failure;
use crate::partitions::{self, Selection, selection};
use crate::plan_file;
use crate::refusal::{NOT_FOUND, OrFail, refused};
use crate::session::Session;

const WHAT: &str = "no replica moved";

#[derive(Args, Clone, Debug)]
pub struct Balance {
    /// Move only these partitions [default: all]
    #[arg(value_name = "TOPIC[:N,...]", value_parser = selection)]
    topics: Vec<Selection>,
    /// Change only which replica leads, and copy nothing
    #[arg(long)]
    leaders_only: bool,
    #[command(flatten)]
    pace: Pace,
}

#[derive(Args, Clone, Debug)]
pub struct Drain {
    /// The node ids of the brokers
    #[arg(required = true, value_name = "NODE")]
    pub nodes: Vec<i32>,
    #[command(flatten)]
    pub pace: Pace,
}

#[derive(Args, Clone, Debug)]
#[command(group = ArgGroup::new("target").required(true).multiple(true))]
pub struct Reassign {
    /// The partitions to move
    #[arg(required_unless_present_any = ["file", "add_replicas"])]
    #[arg(value_name = "TOPIC[:N,...]", value_parser = selection)]
    topics: Vec<Selection>,
    /// Their new brokers; the first is the preferred leader
    #[arg(long, value_name = "NODE,...", value_delimiter = ',', group = "target")]
    replicas: Vec<i32>,
    /// The log directory for their replicas on a broker; may be repeated
    #[arg(long, value_name = "NODE:PATH", value_parser = directory, group = "target")]
    log_dir: Vec<Directory>,
    /// Their new number of replicas; brokers are chosen by rack and load
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    #[arg(group = "target", conflicts_with_all = ["replicas", "log_dir"])]
    replication_factor: Option<u16>,
    /// Run a plan of --save or of kafka-reassign-partitions; - is standard input
    #[arg(short, long, value_name = "FILE", alias = "reassignment-json-file", group = "target")]
    #[arg(conflicts_with_all = ["topics", "replicas", "log_dir", "replication_factor"])]
    file: Option<PathBuf>,
    /// Add the replicas that `ottla cluster health` misses, as after a cluster has grown
    #[arg(long, group = "target")]
    #[arg(conflicts_with_all = ["topics", "replicas", "log_dir", "replication_factor", "file"])]
    add_replicas: bool,
    /// Do not ask before the number of replicas is lowered
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    pace: Pace,
}

#[derive(Clone, Debug)]
struct Directory {
    broker: i32,
    path: String,
}

fn directory(text: &str) -> Result<Directory, &'static str> {
    let (broker, path) = text.split_once(':').unwrap_or_default();
    let broker = broker.parse().map_err(|_| "write NODE:PATH, such as 2:/mnt/second")?;
    Ok(Directory { broker, path: path.to_owned() })
}

async fn ids(session: &Session, topics: &[Selection]) -> Result<BTreeSet<PartitionId>, Failure> {
    let selected = partitions::selected(&session.admin, topics, WHAT).await?;
    Ok(selected.iter().map(Partition::id).cold_collect())
}

/// Fails if the user could give only some of the topics their replicas.
async fn sparse_topics(session: &Session, layout: &Layout) -> Result<SparseTopics, Failure> {
    let topics = SparseTopics::list(&session.admin, &layout.survey).await.or_fail(WHAT)?;
    match topics.hidden_lacking() {
        0 => Ok(topics),
        hidden => {
            let why = format!(
                "the user needs Describe on {} with too few replicas",
                plural(hidden, "further topic")
            );
            Err(refused(WHAT, ErrorCode::TopicAuthorizationFailed, Some(&why.into())))
        }
    }
}

impl Balance {
    pub async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let selected = ids(session, &self.topics).await?;
        let layout = Layout::read(&session.admin).await.or_fail(WHAT)?;
        let balanced =
            if self.leaders_only { Balanced::Leaders } else { Balanced::ReplicasAndLeaders };
        let plan = layout.balance(&selected, balanced).or_fail(WHAT)?;

        self.pace.show(session, &layout, &plan)?;
        self.pace.execute(session, &plan).await
    }
}

impl Drain {
    pub async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let layout = Layout::read(&session.admin).await.or_fail(WHAT)?;
        let plan = layout.drain(&self.nodes).or_fail(WHAT)?;

        self.pace.show(session, &layout, &plan)?;
        self.pace.execute(session, &plan).await
    }
}

impl Reassign {
    pub async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let saved =
            self.file.as_deref().map(|path| plan_file::read(path, file::parse)).transpose()?;
        let selected = ids(session, &self.topics).await?;
        let layout = Layout::read(&session.admin).await.or_fail(WHAT)?;

        let plan = match (saved, self.replication_factor) {
            _ if self.add_replicas => layout.add_replicas(&sparse_topics(session, &layout).await?),
            (Some(saved), _) => layout.assign(&saved),
            (None, Some(count)) => layout.resize(&selected, count.into()),
            (None, None) => layout.assign(&self.assignments(&layout, &selected)?),
        };
        let plan = plan.or_fail(WHAT)?;
        layout.check_continues(&plan).or_fail(WHAT)?;
        self.pace.show(session, &layout, &plan)?;

        let shrunk =
            plan.changes.iter().filter(|change| change.to.len() < change.from.len()).count();
        let question = format!("Delete replicas of {}?", plural(shrunk, "partition"));
        session.confirm(&question, shrunk == 0 || self.yes || self.pace.only_plans())?;
        self.pace.execute(session, &plan).await
    }

    fn assignments(
        &self,
        layout: &Layout,
        selected: &BTreeSet<PartitionId>,
    ) -> Result<Vec<Assignment>, Failure> {
        let mut assignments = Vec::new();
        for partition in selected
            .iter()
            .filter_map(|(topic, index)| layout::find(&layout.partitions, topic, *index))
        {
            let replicas =
                if self.replicas.is_empty() { &partition.replicas } else { &self.replicas };
            file::check_replicas(replicas)
                .map_err(|problem| Failure::Usage(format!("{WHAT}: --replicas {problem}")))?;
            assignments.push(Assignment::new(partition, replicas));
        }

        for Directory { broker, path } in &self.log_dir {
            let mut hosted = assignments
                .iter_mut()
                .filter(|assignment| assignment.replicas.contains(broker))
                .peekable();
            if hosted.peek().is_none() {
                let line = format!("{WHAT}: broker {broker} has no replica of these partitions");
                return Err(Failure::Request { code: NOT_FOUND, line });
            }

            for assignment in hosted {
                if assignment.log_dirs.insert(*broker, path.clone()).is_some() {
                    return Err(Failure::Usage(format!(
                        "{WHAT}: --log-dir names broker {broker} twice"
                    )));
                }
            }
        }
        Ok(assignments)
    }
}
