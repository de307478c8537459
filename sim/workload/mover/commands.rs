//! The code of `ottla cluster reassign`, `balance` and `moves`, during the faults. It moves the
//! partitions of all topics, also those of the coordinators.
//!
//! A command may fail or be interrupted at any step. But if it would exit with 0, the committed
//! metadata must have all its moves (`DescriptionsMatchCluster`).

use std::collections::BTreeSet;
use std::time::Duration;

use ottla::admin::cluster::Partition;
use ottla::admin::reassignment::file::Assignment;
use ottla::admin::reassignment::layout::{Balanced, Layout};
use ottla::admin::reassignment::running::Running;
use ottla::admin::reassignment::throttle::Rates;
use ottla::admin::reassignment::{self, Move, Report};
use ottla::admin::{Admin, Error};
use ottla::env::Env;
use ottla::env::clock::Clock;
use ottla::types::cold::ColdCollect;

use super::Mover;
use crate::invariants::Invariant::DescriptionsMatchCluster;
use crate::plan::commands::Command;

impl<E: Env> Mover<'_, E> {
    pub(super) async fn command(&mut self, clock: &E::Clock, command: &Command, limit: Duration) {
        let admin = Admin::new(&self.client);
        let mut report = Report::default();
        let outcome = clock.timeout(limit, Box::pin(carry_out(&admin, command, &mut report))).await;

        match outcome {
            Ok(Ok(moves)) if report.refusals.is_empty() => {
                self.workload
                    .note(self.name, format!("{command:?} has made {} moves", moves.len()));
                moves.iter().for_each(|done| self.check_done(done));
            }
            Ok(outcome) => {
                let why = format!("{:?} {:?}", outcome.err(), report.refusals.first());
                self.workload.note(self.name, format!("{command:?} fails: {why}"));
            }
            Err(_) => self.workload.note(self.name, format!("{command:?} is interrupted")),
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

    let unthrottled = Rates::of(&plan.changes, None);
    plan.start(admin, unthrottled, report).await?;
    plan.follow(admin, unthrottled, None, report).await?;
    Ok(plan.changes)
}
