//! `ottla cluster elect`: preferred and unclean elections.

use clap::Args;
use ottla_admin::reassignment::leaders::{self, Election};
use ottla_admin::reassignment::{Report, layout};
use ottla_admin::words::plural;
use serde::Serialize;

use super::reassignments::conclude;
use crate::failure::Failure;
use crate::freshness;
use crate::partitions::{self, Selection, selection};
use crate::refusal::OrFail;
use crate::session::{Caution, Session};

const WHAT: &str = "no leader elected";

#[derive(Args, Clone, Debug)]
pub struct Arguments {
    /// The partitions [default: all]
    #[arg(value_name = "TOPIC[:N,...]", value_parser = selection)]
    topics: Vec<Selection>,
    /// Give partitions without a leader any replica that runs; records that it lacks are lost
    #[arg(long)]
    unclean: bool,
    #[command(flatten)]
    caution: Caution,
}

#[derive(Serialize)]
struct Row<'a> {
    topic: &'a str,
    partition: i32,
    from: Option<i32>,
    /// `None` in the dry run of an unclean election, in which the controller chooses.
    to: Option<i32>,
}

impl Arguments {
    pub async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let election = if self.unclean { Election::Unclean } else { Election::Preferred };
        let mut due = partitions::selected(&session.admin, &self.topics, WHAT).await?;
        due.retain(|partition| election.is_due(partition));
        if due.is_empty() {
            return freshness::nothing_to_do(session, "no election is needed").await;
        }

        let count = plural(due.len(), "partition");
        let question = format!("Elect leaders of {count} that may lack acknowledged records?");
        let caution = Caution { yes: self.caution.yes || !self.unclean, ..self.caution };
        let mut report = Report::default();
        let mut outcome = Ok(());
        if caution.proceeds(session, &question)? {
            outcome = election.hold(&session.admin, &due, &mut report).await.or_fail(WHAT);
            due.retain(|partition| report.done.contains(&partition.id()));
        }

        let mut elected = Vec::new();
        if self.unclean {
            match leaders::describe(&session.admin, &report.done).await {
                Ok(partitions) => elected = partitions,
                Err(error) => report.warnings.push(format!("the new leaders are unknown: {error}")),
            }
        }

        let rows = due.iter().map(|partition| Row {
            topic: &partition.topic,
            partition: partition.index,
            from: partition.leader,
            to: match election {
                Election::Preferred => partition.replicas.first().copied(),
                Election::Unclean => layout::find(&elected, &partition.topic, partition.index)
                    .and_then(|found| found.leader),
            },
        });
        session.output.rows(&["topic", "partition", "from", "to"], &rows.collect::<Vec<_>>())?;
        conclude(report, outcome)
    }
}
