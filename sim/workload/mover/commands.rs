//! The code of `ottla cluster reassign`, `balance`, `moves` and `decommission`, during the faults.
//! It moves the partitions of all topics, also those of the coordinators.
//!
//! A command may fail or be interrupted at any step. But if it would exit with 0, the committed
//! metadata must have all its moves (`DescriptionsMatchCluster`).

use std::collections::BTreeSet;
use std::ops::Bound;
use std::time::Duration;

use ottla_admin::cluster::Partition;
use ottla_admin::options::{self, Changes, Resource};
use ottla_admin::reassignment::file::Assignment;
use ottla_admin::reassignment::layout::{Balanced, Layout};
use ottla_admin::reassignment::running::Running;
use ottla_admin::reassignment::throttle::Rates;
use ottla_admin::reassignment::{self, Move, Report, removal};
use ottla_admin::{Admin, Error};
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::NodeId;
use ottla_base::types::cold::ColdCollect;
use ottla_metadata::image::MetadataImage;
use ottla_sim_invariants::Invariant::DescriptionsMatchCluster;
use ottla_sim_plan::commands::Command;
use ottla_sim_world::world::id_of;

use super::Mover;
use crate::RETRY;

const CORDON: &str = "cordoned.log.dirs";

/// So long after the last fault, the request of a drain may still take effect.
const CORDON_DELAY_MAX: Duration = Duration::from_secs(10);

/// An interrupted drain leaves its throttle behind, and followers must still catch up.
const DRAIN_BYTES_PER_SECOND: i64 = 1 << 20;

impl<E: Env> Mover<'_, E> {
    pub(super) async fn command(&mut self, clock: &E::Clock, command: &Command, limit: Duration) {
        let admin = Admin::new(&self.client);
        let before = self.workload.harness.committed_image();
        let mut report = Report::default();
        let outcome = clock.timeout(limit, Box::pin(carry_out(&admin, command, &mut report))).await;

        match outcome {
            Ok(Ok(moves)) if report.refusals.is_empty() => {
                self.workload
                    .note(self.name, format!("{command:?} has made {} moves", moves.len()));
                moves.iter().for_each(|done| self.check_done(done));

                if let Command::Drain { node } = *command {
                    self.check_drained(&before, id_of(node));
                    let _interrupted = clock
                        .timeout(limit, Box::pin(self.decommission(&admin, id_of(node))))
                        .await;
                }
            }
            Ok(outcome) => {
                let why = format!("{:?} {:?}", outcome.err(), report.refusals.first());
                self.workload.note(self.name, format!("{command:?} fails: {why}"));
            }
            Err(_) => self.workload.note(self.name, format!("{command:?} is interrupted")),
        }

        if let Command::Drain { node } = *command {
            self.drained.insert(node);
            Box::pin(self.lift_cordon(&admin, node)).await;
        }
    }

    /// A drain may have given up a request that a broker still holds. The broker forwards it when
    /// it reaches the controller again, which may be after the cordon was lifted.
    pub(super) async fn lift_late_cordons(&self, clock: &E::Clock) {
        if self.drained.is_empty() {
            return;
        }

        let admin = Admin::new(&self.client);
        let mut faults_seen_at = clock.now();
        while clock.now().since(faults_seen_at) < CORDON_DELAY_MAX {
            clock.sleep(RETRY).await;
            if !self.workload.is_healed() {
                faults_seen_at = clock.now();
            }

            for &node in &self.drained {
                let image = self.workload.harness.committed_image();
                if image.broker_config(id_of(node), CORDON).is_some() {
                    self.workload.note(self.name, format!("finds node {node} cordoned again"));
                    self.lift_cordon(&admin, node).await;
                }
            }
        }
    }

    /// Later moves and new topics need all brokers.
    async fn lift_cordon(&self, admin: &Admin, node: usize) {
        let broker = Resource::Broker(id_of(node).0);
        let changes = Changes::from([(CORDON.to_owned(), None)]);
        while options::alter(admin, &broker, &changes).await.is_err() {
            admin.sleep(RETRY).await;
        }

        let image = self.workload.harness.committed_image();
        let left = image.broker_config(id_of(node), CORDON).unwrap_or("none");
        self.workload
            .note(self.name, format!("lifts the cordon of node {node}, and {left} is left"));
    }

    /// A topic may have been created between the plan and the cordon, so only older ones count.
    fn check_drained(&self, before: &MetadataImage, broker: NodeId) {
        let image = self.workload.harness.committed_image();
        for topic in before.topics_by_name(Bound::Unbounded) {
            let mut partitions =
                (0..topic.partition_count()).filter_map(|index| image.partition(topic.id, index));
            if let Some(left) = partitions.find(|partition| partition.replicas.contains(&broker)) {
                let evidence = format!(
                    "broker {} counts as drained, with {left:?} of {}",
                    broker.0, topic.name
                );
                self.workload.broken(DescriptionsMatchCluster, evidence);
            }
        }
    }

    async fn decommission(&self, admin: &Admin, NodeId(id): NodeId) {
        while removal::fenced_broker(admin, id).await.is_err() {
            admin.sleep(RETRY).await;
        }

        self.judge_removal(NodeId(id), removal::decommission(admin, id)).await;
    }

    pub(super) async fn unregister(&self, id: NodeId) {
        self.judge_removal(id, removal::unregister(&Admin::new(&self.client), id.0)).await;
    }

    /// The broker may register again at once, but only with a new epoch.
    async fn judge_removal<T>(&self, id: NodeId, command: impl Future<Output = Result<T, Error>>) {
        let harness = &self.workload.harness;
        let epoch = || harness.committed_image().broker(id).map(|broker| broker.epoch);
        let before = epoch();

        let outcome = command.await.map(drop);
        self.workload.note(self.name, format!("unregisters broker {}: {outcome:?}", id.0));
        if outcome.is_ok() && before.is_some() && epoch() == before {
            let evidence = format!("broker {} counts as unregistered, and is registered", id.0);
            self.workload.broken(DescriptionsMatchCluster, evidence);
        }
    }

    fn check_done(&self, done: &Move) {
        let image = self.workload.harness.committed_image();
        let topic = image.topic(&done.topic);
        let Some(partition) = topic.and_then(|topic| topic.partition(done.partition)) else {
            return;
        };

        let has_target = partition.replicas.iter().map(|id| id.0).eq(done.to.iter().copied());
        if !has_target || !partition.adding_replicas.is_empty() {
            let evidence = format!("a command says that {done:?} is done, with {partition:?}");
            self.workload.broken(DescriptionsMatchCluster, evidence);
        }
    }
}

/// Returns the moves that the command has waited for.
async fn carry_out(
    admin: &Admin,
    command: &Command,
    report: &mut Report,
) -> Result<Vec<Move>, Error> {
    let plan = match command {
        Command::CancelMoves => {
            reassignment::cancel(admin, &Running::read(admin).await?, report).await?;
            return Ok(Vec::new());
        }
        Command::AwaitMoves => {
            let running = Running::read(admin).await?;
            reassignment::finish(admin, &running.changes, None, report).await?;
            return Ok(running.changes);
        }
        Command::Drain { node } => Layout::read(admin).await?.drain(&[id_of(*node).0])?,
        Command::Balance => {
            let layout = Layout::read(admin).await?;
            let all: BTreeSet<_> = layout.partitions.iter().map(Partition::id).cold_collect();
            layout.balance(&all, Balanced::ReplicasAndLeaders)?
        }
        Command::Reassign { brokers } => {
            let layout = Layout::read(admin).await?;
            let assign = |partition: &Partition| {
                let ids = brokers.iter().map(|node| *node as i32 + 1);
                Assignment::new(partition, &Vec::from_iter(ids.take(partition.replicas.len())))
            };
            layout.assign(&Vec::from_iter(layout.partitions.iter().map(assign)))?
        }
    };

    let throttle = matches!(command, Command::Drain { .. }).then_some(DRAIN_BYTES_PER_SECOND);
    let rates = Rates::of(&plan.changes, throttle);
    plan.start(admin, rates, report).await?;
    plan.follow(admin, rates, None, report).await?;
    Ok(plan.changes)
}
