//! `ottla cluster balance`, `drain` and `reassign`: each makes a goal of the cluster as it is, and `moves` carries
//! out the plan for it.

use std::collections::BTreeSet;

use clap::Args;
use ottla::protocol::error::ErrorCode;
use ottla::types::cold::{ColdCollect, ColdFromIter};

use super::plan::{self, Goal, Placement, TooFewBrokers};
use super::reassignments::{self, Move, Pace};
use crate::cli::config::{self, Changes, Resource};
use crate::cli::failure::Failure;
use crate::cli::fanout::Fanout;
use crate::cli::log_dirs::LogDirs;
use crate::cli::partitions::{self, Partition, Selection, joined, plural, selection};
use crate::cli::refusal::{CONFLICT, NOT_FOUND, failed, refused};
use crate::cli::session::Session;
use crate::cli::survey::Survey;
use crate::cli::{freshness, output};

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
pub struct Reassign {
    /// The partitions to move
    #[arg(required = true, value_name = "TOPIC[:N,...]", value_parser = selection)]
    topics: Vec<Selection>,
    /// Their new brokers; the first is the preferred leader
    #[arg(long, value_name = "NODE,...", value_delimiter = ',')]
    #[arg(required_unless_present = "replication_factor", conflicts_with = "replication_factor")]
    replicas: Vec<i32>,
    /// Their new number of replicas; brokers are chosen by rack and size
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    replication_factor: Option<u16>,
    /// Do not ask before the number of replicas is lowered
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    pace: Pace,
}

/// A cluster in which nothing moves.
struct Layout {
    survey: Survey,
    dirs: LogDirs,
    partitions: Vec<Partition>,
}

const WHAT: &str = "no replica moved";

impl Layout {
    async fn read(session: &mut Session) -> Result<Layout, Failure> {
        let (fanout, timeout) = (&mut Fanout::default(), session.timeout);
        let survey =
            Survey::take(&mut session.client, fanout, timeout).await.map_err(failed(WHAT))?;
        if survey.is_stale() {
            return Err(freshness::stale());
        }
        let moving = reassignments::under_way(session).await?.len();
        if moving > 0 {
            let count = plural(moving, "reassignment");
            let line = format!("{WHAT}: {count} under way. See `ottla cluster moves --help`");
            return Err(Failure::Request { code: CONFLICT, line });
        }
        let mut dirs = LogDirs::describe(fanout, &session.client, survey.up(), timeout).await;
        dirs.take_tally().finish()?;
        let partitions = partitions::selected(&mut session.client, &[], WHAT).await?;
        Ok(Layout { survey, dirs, partitions })
    }

    /// Replicas may go to the brokers that are up and not cordoned.
    fn goal(&self, drained: &[i32]) -> Goal {
        let mut goal = Goal { drained: drained.iter().copied().cold_collect(), ..Goal::default() };
        for broker in &self.survey.brokers {
            let id = broker.id;
            let takes =
                self.survey.is_up(id) && !self.dirs.is_cordoned(id) && !drained.contains(&id);
            let racks = if takes { &mut goal.targets } else { &mut goal.other_racks };
            racks.insert(id, broker.rack.clone());
        }
        goal
    }

    fn plan(
        &self,
        goal: &Goal,
        may_change: impl Fn(&Partition) -> bool,
    ) -> Result<Vec<Move>, Failure> {
        let placements = self.partitions.iter().map(|partition| Placement {
            replicas: partition.replicas.clone(),
            bytes: self.dirs.size(&partition.id()).unwrap_or(0),
            may_change: may_change(partition),
        });
        let planned = plan::plan(&placements.collect::<Vec<_>>(), goal).map_err(|TooFewBrokers(at)| {
            let (name, targets) = (self.partitions[at].name(), plural(goal.targets.len(), "broker"));
            let line = format!(
                "{WHAT}: {name} needs more than the {targets} that can take replicas. Add a broker, or \
                 lower the replication factor with `ottla cluster reassign`"
            );
            Failure::Request { code: CONFLICT, line }
        })?;
        self.changes(self.partitions.iter().zip(planned))
    }

    fn changes<'a>(
        &self,
        planned: impl Iterator<Item = (&'a Partition, Vec<i32>)>,
    ) -> Result<Vec<Move>, Failure> {
        let changed = planned.filter(|(partition, to)| partition.replicas != *to);
        let changes = changed.map(|(partition, to)| match partition.leader {
            // There is nobody to copy from, so the reassignment would never end.
            None => Err(refused(
                &format!("{WHAT}: {}", partition.name()),
                ErrorCode::LeaderNotAvailable,
                None,
            )),
            Some(_) => Ok(Move::new(partition, to, self.dirs.size(&partition.id()).unwrap_or(0))),
        });
        changes.collect()
    }

    fn check_registered(&self, nodes: &[i32]) -> Result<(), Failure> {
        let is_known = |node: &i32| {
            self.survey.brokers.iter().any(|broker| broker.id == *node)
                || self.partitions.iter().any(|partition| partition.replicas.contains(node))
        };
        let Some(node) = nodes.iter().find(|node| !is_known(node)) else { return Ok(()) };
        let line =
            format!("{WHAT}: the cluster has no broker {node}. See `ottla cluster describe`");
        Err(Failure::Request { code: NOT_FOUND, line })
    }
}

async fn ids(
    session: &mut Session,
    topics: &[Selection],
) -> Result<BTreeSet<partitions::PartitionId>, Failure> {
    let selected = partitions::selected(&mut session.client, topics, WHAT).await?;
    Ok(selected.iter().map(Partition::id).cold_collect())
}

impl Balance {
    pub async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let (selected, layout) = (ids(session, &self.topics).await?, Layout::read(session).await?);
        let down =
            layout.survey.brokers.iter().map(|it| it.id).filter(|&it| !layout.survey.is_up(it));
        let down = joined(down);
        if !down.is_empty() {
            let line = format!("{WHAT}: broker {down} is down. Start it, or decommission it");
            return Err(Failure::Request { code: CONFLICT, line });
        }
        let balances_replicas = !self.leaders_only;
        let goal = Goal { balances_replicas, balances_leaders: true, ..layout.goal(&[]) };
        let planned = layout.plan(&goal, |partition| selected.contains(&partition.id()))?;
        reassignments::execute(session, &planned, self.pace).await?;
        if self.pace.dry_run || self.pace.no_wait {
            return Ok(());
        }
        // Also where the replicas were in order, and another one led.
        super::elect::preferred(session, selected).await
    }
}

impl Drain {
    pub async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let layout = Layout::read(session).await?;
        layout.check_registered(&self.nodes)?;
        let planned = layout.plan(&layout.goal(&self.nodes), |_| true)?;
        let running = self.nodes.iter().filter(|&&node| layout.survey.is_up(node));
        for &node in running.filter(|_| !self.pace.dry_run) {
            let cordon = Changes::parse(&["cordoned.log.dirs=*".to_owned()], &[])?;
            // Kafka before 4.3 has no such option.
            if let Err(failure) =
                config::alter(session, &Resource::of_broker(node), &cordon, false).await
            {
                output::warn(&format!("broker {node} may get replicas of new topics: {failure}"));
            }
        }
        reassignments::execute(session, &planned, self.pace).await
    }
}

impl Reassign {
    pub async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let (selected, layout) = (ids(session, &self.topics).await?, Layout::read(session).await?);
        let is_selected = |partition: &Partition| selected.contains(&partition.id());
        let planned = match self.replication_factor {
            Some(count) => {
                let goal = Goal { replication_factor: Some(count.into()), ..layout.goal(&[]) };
                layout.plan(&goal, is_selected)?
            }
            None if BTreeSet::cold_from_iter(&self.replicas).len() < self.replicas.len() => {
                return Err(Failure::Usage(format!("{WHAT}: --replicas names a broker twice")));
            }
            None => {
                layout.check_registered(&self.replicas)?;
                let named = layout.partitions.iter().filter(|it| is_selected(it));
                layout.changes(named.map(|partition| (partition, self.replicas.clone())))?
            }
        };
        let shrunk = planned.iter().filter(|it| it.to.len() < it.from.len()).count();
        let question = format!("Delete replicas of {}?", plural(shrunk, "partition"));
        session.confirm(&question, shrunk == 0 || self.yes || self.pace.dry_run)?;
        reassignments::execute(session, &planned, self.pace).await
    }
}
