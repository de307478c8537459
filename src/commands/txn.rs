//! `ottla txn`: what `kafka-transactions` does.

use std::time::Duration;

use clap::{Args, Subcommand};
use ottla_admin::transactions::{self, Transaction};
use ottla_admin::words::joined;
use ottla_config::values::unit::duration;
use serde::Serialize;

use super::failure::Failure;
use super::position::now_ms;
use super::refusal::{OrFail, PARTLY_DONE, Tally};
use super::session::{Caution, Flags, Session};

mod hanging;

const EXAMPLES: &str = "\
Examples:
  ottla txn list --older-than 1min
  ottla txn describe payments-1
  ottla txn find-hanging";

const ABORT_EXAMPLES: &str = "\
Examples:
  ottla txn abort payments-1                            also fences its producer
  ottla txn abort --hanging orders:3 --offset 4711      one that find-hanging shows";

const FIND_HANGING_EXAMPLES: &str = "\
Examples:
  ottla txn find-hanging
  ottla txn find-hanging orders --older-than 1min

A transaction hangs if it is open in a partition, and no coordinator will end it. The exit code is 10 if one does.";

#[derive(Args, Clone, Debug)]
#[command(after_help = EXAMPLES)]
pub struct Arguments {
    #[command(flatten)]
    pub flags: Flags,
    #[command(subcommand)]
    command: Command,
}

#[derive(Clone, Debug, Subcommand)]
enum Command {
    /// List the transactional ids with their states
    #[command(after_help = "Examples:\n  ottla txn list\n  ottla txn list --older-than 1min")]
    List {
        /// Only open transactions that began so long ago
        #[arg(long, value_name = "DURATION", value_parser = duration)]
        older_than: Option<Duration>,
    },
    /// Show the producer, the age and the partitions of transactions
    #[command(after_help = "Examples:\n  ottla txn describe payments-1")]
    Describe {
        /// The transactional ids
        #[arg(required = true, value_name = "ID")]
        ids: Vec<String>,
    },
    /// Find transactions that block read_committed consumers for ever
    #[command(after_help = FIND_HANGING_EXAMPLES)]
    FindHanging(hanging::Find),
    /// Abort an open transaction
    #[command(after_help = ABORT_EXAMPLES)]
    Abort {
        /// Its transactional id
        #[arg(value_name = "ID", required_unless_present = "hanging", conflicts_with = "hanging")]
        id: Option<String>,
        #[command(flatten)]
        place: hanging::Place,
        #[command(flatten)]
        caution: Caution,
    },
}

#[derive(Serialize)]
struct Described<'a> {
    transactional_id: &'a str,
    state: &'a str,
    producer_id: i64,
    producer_epoch: i16,
    timeout_ms: i32,
    /// `None` unless it is open.
    age_ms: Option<i64>,
    partitions: Vec<String>,
}

impl Arguments {
    pub fn only_shows(&self) -> bool {
        !matches!(self.command, Command::Abort { .. })
    }
}

pub async fn run(mut session: Session, arguments: Arguments) -> Result<(), Failure> {
    match arguments.command {
        Command::List { older_than } => {
            let what = "transactions cannot be listed";
            let mut listing = transactions::list(&session.admin, older_than).await.or_fail(what)?;
            let offline = listing.offline.take();
            let rows = listing.of_all_brokers().or_fail(what)?;
            session
                .output
                .rows(&["transactional_id", "state", "producer_id", "coordinator"], &rows)?;
            offline.map_or(Ok(()), |line| Err(Failure::Request { code: PARTLY_DONE, line }))
        }
        Command::Describe { ids } => {
            let (mut states, mut tally) = (Vec::new(), Tally::default());
            for id in &ids {
                let what = format!("transaction '{id}' not described");
                let found = transactions::describe(&session.admin, id).await;
                tally.add(found.map(|state| states.push(state)).or_fail(&what));
            }
            print(&mut session, &states)?;
            tally.finish()
        }
        Command::FindHanging(find) => find.run(session).await,
        Command::Abort { id: Some(id), caution, .. } => abort(session, &id, caution).await,
        Command::Abort { id: None, place, caution } => place.abort(session, caution).await,
    }
}

fn print(session: &mut Session, all: &[Transaction]) -> Result<(), Failure> {
    let rows = all.iter().map(|transaction| Described {
        transactional_id: &transaction.id,
        state: &transaction.state,
        producer_id: transaction.producer_id,
        producer_epoch: transaction.producer_epoch,
        timeout_ms: transaction.timeout_ms,
        age_ms: transaction.age_ms(now_ms()),
        partitions: Vec::from_iter(
            transaction
                .partitions
                .iter()
                .map(|(topic, indexes)| format!("{topic}:{}", joined(indexes))),
        ),
    });
    let columns = [
        "transactional_id",
        "state",
        "producer_id",
        "producer_epoch",
        "timeout_ms",
        "age_ms",
        "partitions",
    ];
    session.output.rows(&columns, &rows.collect::<Vec<_>>())
}

async fn abort(mut session: Session, id: &str, caution: Caution) -> Result<(), Failure> {
    let what = format!("transaction '{id}' not aborted");
    let mut transaction = transactions::describe(&session.admin, id).await.or_fail(&what)?;
    transaction.check_abortable().or_fail(&what)?;

    if caution.proceeds(&session, &format!("Abort transaction {id}, and fence its producer?"))? {
        transaction.state =
            transactions::abort(&session.admin, &transaction).await.or_fail(&what)?;
    }
    print(&mut session, &[transaction])
}
