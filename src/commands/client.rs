//! `ottla client`: who is connected, and who writes and reads a topic.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, Subcommand};
use ottla_admin::clients::{self, Filter, Gap, Listing, Row, Rows};
use ottla_admin::words::{ago, joined, plural};
use ottla_config::values::unit::duration;
use ottla_protocol::error::ErrorCode;
use serde::Serialize;

use super::escape::{quoted, visible};
use super::failure::Failure;
use super::refusal::{NO_ANSWER, OrFail, PARTLY_DONE, not_done};
use super::session::{Flags, Session};
use super::table::Printer;
use super::{output, user};

const EXAMPLES: &str = "\
Examples:
  ottla client list                                    the busiest client first
  ottla client list --topic orders                     who writes and reads it
  ottla client list --listener PLAINTEXT               who still uses a listener
  ottla client list --user billing --connections";

const COLUMNS: &str = "\
A row has all connections with one client id, user and address. Closed ones count, as far back as the
brokers remember. Connections between the nodes are listed only with a filter.

Columns:
  CONNECTIONS    those that are open
  WRITES, READS  the topics that the client has used; --json has all names
  IN/S, OUT/S    the bytes from and to the client, in the last 5 to 10 seconds
  TROUBLE        its last refusal, and whether a quota slows it";

const NOT_LISTED: &str = "clients cannot be listed";
/// A cell of the table names so many topics.
const TOPICS_SHOWN_MAX: usize = 3;
/// A confirmation names so many clients.
const CLIENTS_NAMED_MAX: usize = 10;
/// A confirmation does without a broker that takes longer.
const CONFIRMATION_WAIT_MAX: Duration = Duration::from_secs(3);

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
    /// List the clients with their topics, their traffic and their last refusal
    #[command(after_help = [EXAMPLES, COLUMNS].join("\n\n"))]
    List(List),
}

#[derive(Args, Clone, Debug)]
struct List {
    /// Only clients that write or read this topic, or were last refused it
    #[arg(short, long)]
    topic: Option<String>,
    /// Only clients of this user
    #[arg(short, long, value_name = "NAME", value_parser = user::name)]
    user: Option<String>,
    /// Only connections to this listener
    #[arg(short, long, value_name = "NAME")]
    listener: Option<String>,
    /// Only clients that are members of this group or commit for it, or were last refused it
    #[arg(short, long)]
    group: Option<String>,
    /// One row for each open connection, with its broker, listener and port
    #[arg(long)]
    connections: bool,
    /// Refresh until Ctrl-C: every second, or at this interval
    #[arg(short, long, value_name = "INTERVAL", value_parser = duration)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "1s")]
    watch: Option<Duration>,
}

/// A row as people read it.
#[derive(Serialize)]
struct Line<'a> {
    client: &'a str,
    user: &'a str,
    address: &'a str,
    port: Option<u16>,
    broker: Option<i32>,
    listener: Option<&'a str>,
    software: &'a BTreeSet<String>,
    connections: usize,
    writes: String,
    reads: String,
    #[serde(rename = "in/s_bytes")]
    in_rate: u64,
    #[serde(rename = "out/s_bytes")]
    out_rate: u64,
    last_seen: String,
    trouble: Option<String>,
}

pub async fn run(mut session: Session, arguments: Arguments) -> Result<(), Failure> {
    let Command::List(List { topic, user, listener, group, connections, watch }) =
        arguments.command;
    let filter = Filter { topics: topic.into_iter().collect(), user, listener, group };
    let rows = if connections { Rows::Connections } else { Rows::Clients };

    loop {
        let listing = clients::list(&session.observer, &filter, rows).await.or_fail(NOT_LISTED)?;
        if watch.is_some() {
            session.output.clear()?;
        }
        print(&mut session.output, &listing, rows)?;

        let outcome = check_gaps(listing);
        let Some(interval) = watch else { return outcome };
        match outcome {
            // A broker that restarts must not end the watch.
            Err(failure) if [PARTLY_DONE, NO_ANSWER].contains(&failure.code()) => {
                failure.lines().iter().for_each(|line| output::warn(line));
            }
            outcome => outcome?,
        }
        session.admin.sleep(interval).await;
    }
}

/// Names the clients that a deletion would hit, before its confirmation. They use `subject`.
/// A failure here is only a warning, because the deletion does not depend on the list.
pub async fn warn_of_active(session: &Session, filter: &Filter, subject: &str) {
    let admin = session.observer.within(CONFIRMATION_WAIT_MAX);
    let lines = match clients::list(&admin, filter, Rows::Clients).await {
        Ok(listing) => describe_active(listing, subject),
        // The deletion itself reports a topic that does not exist.
        Err(error) if error.is(ErrorCode::UnknownTopicOrPartition) => Vec::new(),
        Err(error) => not_done(&format!("the clients of {subject} are unknown"), error).lines(),
    };

    lines.iter().for_each(|line| output::warn(line));
    // Another thread writes the warnings, and they must come before the question.
    output::finish();
}

fn describe_active(listing: Listing, subject: &str) -> Vec<String> {
    let mut lines = Vec::new();
    for row in listing.rows.iter().take(CLIENTS_NAMED_MAX) {
        lines.push(format!(
            "{subject} has the client {} of user {} at {}: {} open, last seen {}",
            quoted(&row.client_id),
            quoted(&row.user),
            row.address,
            plural(row.connections, "connection"),
            ago(row.idle_ms),
        ));
    }
    if listing.rows.len() > CLIENTS_NAMED_MAX {
        let all = listing.rows.len();
        lines.push(format!("{subject} has {all} clients in all: see `ottla client list`"));
    }

    lines.extend(listing.warnings.iter().cloned());
    lines.extend(check_gaps(listing).err().iter().flat_map(Failure::lines));
    lines
}

/// Fails if the clients of a broker are unknown.
fn check_gaps(listing: Listing) -> Result<(), Failure> {
    let failures = Vec::from_iter(listing.gaps.into_iter().map(|(broker, gap)| {
        let what = format!("the clients of broker {broker} are unknown");
        match gap {
            Gap::Failed(error) => not_done(&what, error),
            Gap::Fenced => Failure::Request { code: NO_ANSWER, line: format!("{what}: {gap}") },
            Gap::Unsupported => Failure::Other(format!("{what}: {gap}")),
        }
    }));

    let Some(first) = failures.first() else { return Ok(()) };
    let code = if listing.reported > 0 { PARTLY_DONE } else { first.code() };
    Err(Failure::Several { code, lines: failures.iter().flat_map(Failure::lines).collect() })
}

fn print(output: &mut Printer, listing: &Listing, rows: Rows) -> Result<(), Failure> {
    if output.json {
        output.rows(&[], &listing.rows)?;
        for note in &listing.notes {
            output::print_line(&format!("note: {note}"));
        }
    } else if listing.reported > 0 {
        print_table(output, listing, rows)?;
    }

    listing.warnings.iter().for_each(|line| output::warn(line));
    Ok(())
}

fn print_table(output: &mut Printer, listing: &Listing, rows: Rows) -> Result<(), Failure> {
    let lines = Vec::from_iter(listing.rows.iter().map(Line::of));

    let mut columns = vec!["client", "user", "address"];
    columns.extend_from_slice(match rows {
        Rows::Clients => &["software", "connections"],
        Rows::Connections => &["port", "broker", "listener", "software"],
    });
    columns.extend(["writes", "reads", "in/s_bytes", "out/s_bytes", "last_seen"]);
    if lines.iter().any(|line| line.trouble.is_some()) {
        columns.push("trouble");
    }
    output.rows(&columns, &lines)?;

    output.text(match (lines.is_empty(), listing.is_complete()) {
        (false, _) => "",
        (true, true) => "No client matches.",
        (true, false) => "None of the known clients matches, but not all are known.",
    })?;

    let mut notes = listing.notes.clone();
    if listing.rows.iter().any(|row| row.is_truncated) {
        notes
            .push("a list that ends in ... lacks topics or groups that no broker keeps".to_owned());
    }
    if listing.rows.iter().any(|row| row.has_hidden_topics) {
        notes.push("some of these clients also use topics that you may not describe".to_owned());
    }
    notes.iter().try_for_each(|note| output.text(&format!("note: {}", visible(note))))
}

impl Line<'_> {
    fn of(row: &Row) -> Line<'_> {
        let connection = row.connection.as_ref();
        Line {
            client: &row.client_id,
            user: &row.user,
            address: &row.address,
            port: connection.map(|connection| connection.port),
            broker: connection.map(|connection| connection.broker),
            listener: connection.map(|connection| connection.listener.as_str()),
            software: &row.software,
            connections: row.connections,
            writes: topics_cell(&row.writes, row),
            reads: topics_cell(&row.reads, row),
            in_rate: row.in_bytes_per_second,
            out_rate: row.out_bytes_per_second,
            last_seen: ago(row.idle_ms),
            trouble: row.trouble(),
        }
    }
}

/// `a,b,c and 2 more`. A `?` stands where an empty cell would claim that there is no topic.
fn topics_cell(topics: &BTreeSet<Arc<str>>, row: &Row) -> String {
    let mut cell = joined(topics.iter().take(TOPICS_SHOWN_MAX));
    if topics.len() > TOPICS_SHOWN_MAX {
        cell.push_str(&format!(" and {} more", topics.len() - TOPICS_SHOWN_MAX));
    }

    if row.is_truncated {
        cell.push_str("...");
    } else if row.has_hidden_topics && cell.is_empty() {
        cell.push('?');
    }
    cell
}
