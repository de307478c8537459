//! Starts reassignments and follows them to their end, and `ottla cluster moves`.
//!
//! The cluster does the work. If the command is interrupted the moves go on, and `moves --wait` takes up again.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use ottla::config::unit::Unit;
use ottla::protocol::messages::alter_partition_reassignments_request::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use ottla::protocol::messages::list_partition_reassignments_request::ListPartitionReassignmentsRequest;
use ottla::types::cold::{ColdCollect, ColdSort};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::{elect, throttle};
use crate::cli::failure::Failure;
use crate::cli::fanout::Fanout;
use crate::cli::log_dirs::LogDirs;
use crate::cli::partitions::{self, Partition, PartitionId, by_topic, plural};
use crate::cli::progress;
use crate::cli::refusal::{CONFLICT, Tally, check, failed};
use crate::cli::session::Session;

const PARTITIONS_PER_REQUEST: usize = 1000;
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long brokers may take to learn of what the controller has decided.
const PROPAGATION_MAX: Duration = Duration::from_secs(10);
const COLUMNS: [&str; 5] = ["topic", "partition", "from", "to", "to_copy_bytes"];

#[derive(Args, Clone, Copy, Debug)]
pub struct Pace {
    /// The most bytes a second that each broker sends or receives for the moves, such as 50MiB
    #[arg(long, value_name = "SIZE", value_parser = rate)]
    pub throttle: Option<i64>,
    /// Start the moves and exit; `cluster moves --wait` follows them and removes the throttle
    #[arg(long)]
    pub no_wait: bool,
    /// Show the moves, and change nothing
    #[arg(long)]
    pub dry_run: bool,
}

#[derive(Args, Clone, Debug)]
pub struct Arguments {
    /// Wait until all have ended
    #[arg(long, conflicts_with = "cancel")]
    wait: bool,
    /// Return each partition to the brokers that it had
    #[arg(long)]
    cancel: bool,
    /// Show them, and change nothing
    #[arg(long)]
    dry_run: bool,
}

#[derive(Clone, Debug, Serialize)]
pub struct Move {
    pub topic: String,
    pub partition: i32,
    pub from: Vec<i32>,
    pub to: Vec<i32>,
    to_copy_bytes: u64,
}

fn rate(text: &str) -> Result<i64, String> {
    let bytes = Unit::Bytes.number(text.trim_end_matches("/s"))?.or_else(|| text.parse().ok());
    bytes.filter(|&it| it > 0).ok_or_else(|| "write a size above zero, such as 50MiB".to_owned())
}

impl Move {
    pub fn new(partition: &Partition, to: Vec<i32>, size_bytes: u64) -> Move {
        let (topic, from) = (partition.topic.clone(), partition.replicas.clone());
        let new = Move { topic, partition: partition.index, from, to, to_copy_bytes: 0 };
        Move { to_copy_bytes: size_bytes * new.added().count() as u64, ..new }
    }

    pub fn id(&self) -> PartitionId {
        (self.topic.clone(), self.partition)
    }

    pub fn added(&self) -> impl Iterator<Item = i32> + '_ {
        self.to.iter().copied().filter(|broker| !self.from.contains(broker))
    }
}

impl Arguments {
    pub async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let mut changes = under_way(session).await?;
        measure(session, &mut Fanout::default(), &mut changes).await?;
        session.output.rows(&COLUMNS, &changes)?;
        if self.dry_run || !(self.wait || self.cancel) {
            return Ok(());
        }
        match self.cancel {
            true => alter(session, &changes, |_| None).await?.1.finish()?,
            false => follow(session, &changes).await?,
        }
        throttle::remove_all(session).await
    }
}

pub async fn execute(session: &mut Session, changes: &[Move], pace: Pace) -> Result<(), Failure> {
    session.output.rows(&COLUMNS, changes)?;
    if changes.is_empty() {
        return session.output.text("nothing to move");
    }
    if pace.dry_run {
        return Ok(());
    }
    if let Some(rate) = pace.throttle {
        throttle::set(session, changes, rate).await?;
    }
    let (started, mut tally) = alter(session, changes, |it| Some(it.to.clone())).await?;
    if !pace.no_wait {
        if let Err(failure) = follow(session, &started).await {
            tally.add(Err(failure));
        }
        if pace.throttle.is_some() && under_way(session).await?.is_empty() {
            throttle::remove(session, changes).await?;
        }
    }
    tally.finish()
}

pub async fn under_way(session: &mut Session) -> Result<Vec<Move>, Failure> {
    let request =
        ListPartitionReassignmentsRequest { timeout_ms: session.timeout_ms(), topics: None };
    let listed = session.client.retry(async |client| {
        let response = client.call(None, &request).await?;
        ottla::client::check_error_code(response.error_code).map(|()| response.topics)
    });
    let mut changes = Vec::new();
    for topic in listed.await.map_err(failed("reassignments cannot be listed"))? {
        changes.extend(topic.partitions.iter().map(|it| {
            let without =
                |ids: &[i32]| it.replicas.iter().copied().filter(|id| !ids.contains(id)).collect();
            let (from, to) = (without(&it.adding_replicas), without(&it.removing_replicas));
            let topic = topic.name.as_str().to_owned();
            Move { topic, partition: it.partition_index, from, to, to_copy_bytes: 0 }
        }));
    }
    changes.cold_sort_by_key(Move::id);
    Ok(changes)
}

/// Returns the moves that the controller has taken. `target` gives `None` to cancel one.
async fn alter(
    session: &mut Session,
    changes: &[Move],
    target: fn(&Move) -> Option<Vec<i32>>,
) -> Result<(Vec<Move>, Tally), Failure> {
    let (what, mut tally, mut taken) =
        ("partitions not reassigned", Tally::default(), BTreeSet::new());
    for chunk in changes.chunks(PARTITIONS_PER_REQUEST) {
        let partitions = chunk.iter().map(|it| {
            (
                it.topic.as_str(),
                ReassignablePartition { partition_index: it.partition, replicas: target(it) },
            )
        });
        let topics = by_topic(partitions).into_iter();
        let request = AlterPartitionReassignmentsRequest {
            timeout_ms: session.timeout_ms(),
            topics: topics
                .map(|(name, partitions)| ReassignableTopic { name, partitions })
                .collect(),
            ..AlterPartitionReassignmentsRequest::default()
        };
        let response = session.ask(&request, what).await?;
        check(what, response.error_code, response.error_message.as_ref())?;
        for topic in &response.responses {
            for result in &topic.partitions {
                let what = format!("{}-{} not reassigned", topic.name, result.partition_index);
                let checked = check(&what, result.error_code, result.error_message.as_ref());
                taken.extend(
                    checked
                        .is_ok()
                        .then(|| (topic.name.as_str().to_owned(), result.partition_index)),
                );
                tally.add(checked);
            }
        }
    }
    Ok((changes.iter().filter(|it| taken.contains(&it.id())).cloned().collect(), tally))
}

/// Sets what is left to copy for each move, as far as brokers tell it.
async fn measure(
    session: &mut Session,
    fanout: &mut Fanout,
    changes: &mut [Move],
) -> Result<(), Failure> {
    let found = partitions::brokers(&mut session.client).await;
    let (_, brokers) = found.map_err(failed("brokers cannot be found"))?;
    let active = partitions::active(&brokers).filter(|_| !changes.is_empty());
    let dirs = LogDirs::describe(fanout, &session.client, active, PROPAGATION_MAX).await;
    for it in changes {
        let (sizes, whole) = (dirs.sizes.get(&it.id()), dirs.size(&it.id()).unwrap_or(0));
        let copied = |broker| sizes.and_then(|sizes| sizes.get(&broker)).copied().unwrap_or(0);
        it.to_copy_bytes = it.added().map(|broker| whole - copied(broker)).sum();
    }
    Ok(())
}

/// Waits until `moves` have ended, and lets their preferred replicas lead.
async fn follow(session: &mut Session, changes: &[Move]) -> Result<(), Failure> {
    let ids: BTreeSet<PartitionId> = changes.iter().map(Move::id).cold_collect();
    let total = changes.iter().map(|it| it.to_copy_bytes).sum();
    let (bar, fanout) = (progress::bytes(total), &mut Fanout::default());
    loop {
        let mut remaining = under_way(session).await?;
        remaining.retain(|it| ids.contains(&it.id()));
        if remaining.is_empty() {
            break;
        }
        if !bar.is_hidden() {
            measure(session, fanout, &mut remaining).await?;
            bar.set_message(format!("{} to go", plural(remaining.len(), "partition")));
            bar.set_position(
                total.saturating_sub(remaining.iter().map(|it| it.to_copy_bytes).sum()),
            );
        }
        sleep(POLL_INTERVAL).await;
    }
    drop(bar);
    wait_for_metadata(session, changes).await?;
    elect::preferred(session, ids).await
}

/// A move that is no longer listed may also have been cancelled.
async fn wait_for_metadata(session: &mut Session, changes: &[Move]) -> Result<(), Failure> {
    let deadline = Instant::now() + PROPAGATION_MAX;
    loop {
        let all =
            partitions::selected(&mut session.client, &[], "the moves cannot be checked").await?;
        let is_undone = |it: &&Move| {
            let found = all.binary_search_by(|other| {
                (&other.topic, other.index).cmp(&(&it.topic, it.partition))
            });
            found.is_ok_and(|at| all[at].replicas != it.to)
        };
        let Some(undone) = changes.iter().find(is_undone) else { return Ok(()) };
        if Instant::now() >= deadline {
            let line = format!("the move of {}-{} was cancelled", undone.topic, undone.partition);
            return Err(Failure::Request { code: CONFLICT, line });
        }
        sleep(POLL_INTERVAL / 5).await;
    }
}
