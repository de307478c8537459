//! `ottla txn`: what `kafka-transactions` does.

use std::time::Duration;

use clap::{Args, Subcommand};
use ottla::client::{CallError, Client, check_error_code};
use ottla::config::unit::duration;
use ottla::env::tokio::TokioEnv;
use ottla::protocol::messages::describe_transactions_request::DescribeTransactionsRequest;
use ottla::protocol::messages::describe_transactions_response::TransactionState;
use ottla::protocol::messages::find_coordinator_request::FindCoordinatorRequest;
use ottla::protocol::messages::init_producer_id_request::InitProducerIdRequest;
use ottla::protocol::messages::list_transactions_request::ListTransactionsRequest;
use ottla::protocol::wire::Text;
use ottla::types::NodeId;
use ottla::types::cold::ColdSort;
use serde::Serialize;

use super::failure::Failure;
use super::partitions::{self, joined};
use super::position::now_ms;
use super::refusal::{CONFLICT, Tally, failed};
use super::session::{Caution, Flags, Session};

mod hanging;
mod visibility;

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

/// The type of key in FindCoordinator.
const TRANSACTION: i8 = 1;
const ONGOING: &str = "Ongoing";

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
struct Listed {
    transactional_id: String,
    state: String,
    producer_id: i64,
    coordinator: i32,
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
            let request = ListTransactionsRequest {
                state_filters: older_than.map(|_| Text::from(ONGOING)).into_iter().collect(),
                duration_filter: older_than.map_or(-1, |age| age.as_millis() as i64),
                ..ListTransactionsRequest::default()
            };
            let listed = list(&mut session.client, &request).await;
            let rows = listed.map_err(failed("transactions cannot be listed"))?;
            session.output.rows(&["transactional_id", "state", "producer_id", "coordinator"], &rows)
        }
        Command::Describe { ids } => {
            let (mut states, mut tally) = (Vec::new(), Tally::default());
            for id in &ids {
                let what = format!("transaction '{id}' not described");
                let found = describe(&mut session.client, id).await;
                tally.add(found.map(|state| states.push(state)).map_err(failed(&what)));
            }
            print(&mut session, &states)?;
            tally.finish()
        }
        Command::FindHanging(find) => find.run(session).await,
        Command::Abort { id: Some(id), caution, .. } => abort(session, &id, caution).await,
        Command::Abort { id: None, place, caution } => place.abort(session, caution).await,
    }
}

fn print(session: &mut Session, states: &[TransactionState]) -> Result<(), Failure> {
    let rows = states.iter().map(|it| Described {
        transactional_id: &it.transactional_id,
        state: &it.transaction_state,
        producer_id: it.producer_id,
        producer_epoch: it.producer_epoch,
        timeout_ms: it.transaction_timeout_ms,
        age_ms: (it.transaction_state == ONGOING)
            .then(|| (now_ms() - it.transaction_start_time_ms).max(0)),
        partitions: it
            .topics
            .iter()
            .map(|it| format!("{}:{}", it.topic, joined(&it.partitions)))
            .collect(),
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

/// Of all coordinators, or an error.
async fn list(
    client: &mut Client<TokioEnv>,
    request: &ListTransactionsRequest,
) -> Result<Vec<Listed>, CallError> {
    let listed = client.retry(async |client| {
        let (brokers, mut rows) = (partitions::brokers(client).await?.1, Vec::new());
        for coordinator in partitions::active(&brokers) {
            let response = client.call(Some(NodeId(coordinator)), request).await?;
            check_error_code(response.error_code)?;
            rows.extend(response.transaction_states.iter().map(|it| Listed {
                transactional_id: it.transactional_id.as_str().to_owned(),
                state: it.transaction_state.as_str().to_owned(),
                producer_id: it.producer_id,
                coordinator,
            }));
        }
        rows.cold_sort_by(|a, b| a.transactional_id.cmp(&b.transactional_id));
        Ok(rows)
    });
    listed.await
}

async fn coordinator(client: &mut Client<TokioEnv>, id: &str) -> Result<NodeId, CallError> {
    client.describe_topics(Some(&[])).await?;
    let coordinator_keys = vec![Text::new(id)];
    let request =
        FindCoordinatorRequest { key_type: TRANSACTION, coordinator_keys, ..Default::default() };
    let response = client.call(None, &request).await?;
    let found = response.coordinators.first().ok_or(CallError::IncompleteResponse)?;
    check_error_code(found.error_code).map(|()| NodeId(found.node_id))
}

async fn describe(client: &mut Client<TokioEnv>, id: &str) -> Result<TransactionState, CallError> {
    let request = DescribeTransactionsRequest { transactional_ids: vec![Text::new(id)] };
    let described = client.retry(async |client| {
        let node = coordinator(client, id).await?;
        let mut states = client.call(Some(node), &request).await?.transaction_states;
        let state = states.pop().ok_or(CallError::IncompleteResponse)?;
        check_error_code(state.error_code).map(|()| state)
    });
    described.await
}

/// A new producer with the same id makes the coordinator abort in all partitions.
async fn abort(mut session: Session, id: &str, caution: Caution) -> Result<(), Failure> {
    let what = format!("transaction '{id}' not aborted");
    let state = describe(&mut session.client, id).await.map_err(failed(&what))?;
    if state.transaction_state != ONGOING {
        let line = format!("{what}: it is not open, but {}", state.transaction_state);
        return Err(Failure::Request { code: CONFLICT, line });
    }
    if caution.proceeds(&session, &format!("Abort transaction {id}, and fence its producer?"))? {
        let request = InitProducerIdRequest {
            transactional_id: Some(Text::new(id)),
            transaction_timeout_ms: state.transaction_timeout_ms,
            ..InitProducerIdRequest::default()
        };
        let fenced = session.client.retry(async |client| {
            let node = coordinator(client, id).await?;
            check_error_code(client.call(Some(node), &request).await?.error_code)
        });
        fenced.await.map_err(failed(&what))?;
    }
    print(&mut session, &[state])
}
