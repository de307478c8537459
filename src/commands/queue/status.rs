//! `ottla queue list` and `describe`. A number that cannot be found is left empty, and an error says why.

use ottla_admin::Admin;
use ottla_admin::groups::Kind;
use ottla_admin::queues::{self, Counts, PartitionStatus};
use ottla_admin::words::age;
use serde::Serialize;

use crate::failure::Failure;
use crate::group::list_groups;
use crate::output;
use crate::refusal::{OrFail, Tally, not_done};
use crate::session::Session;

const COUNTS: [&str; 5] = ["waiting", "locked", "delayed", "dead", "oldest"];

#[derive(Serialize)]
struct GroupRow {
    group: String,
    members: usize,
    topics: Vec<String>,
    #[serde(flatten)]
    counts: Counts,
    /// `oldest_ms` for people.
    oldest: Option<String>,
    #[serde(skip)]
    partitions: Vec<PartitionRow>,
}

#[derive(Serialize)]
struct PartitionRow {
    group: String,
    #[serde(flatten)]
    status: PartitionStatus,
    oldest: Option<String>,
}

pub async fn list(mut session: Session) -> Result<(), Failure> {
    let mut tally = Tally::default();
    let groups = list_groups(&session.admin, &mut tally).await?;
    let queues = groups.into_iter().filter(|group| group.kind == Kind::Share);
    let names = Vec::from_iter(queues.map(|group| group.name));
    let rows = measure_all(&session.admin, &names, &mut tally).await;

    let unwritten = unwritten_column(rows.iter().map(|row| &row.counts));
    session
        .output
        .rows(&[&["group", "members"][..], &COUNTS, &["topics"], unwritten].concat(), &rows)?;
    tally.finish()
}

pub async fn describe(mut session: Session, names: &[String]) -> Result<(), Failure> {
    let mut tally = Tally::default();
    let groups = measure_all(&session.admin, names, &mut tally).await;
    let rows = Vec::from_iter(groups.into_iter().flat_map(|group| group.partitions));

    let unwritten = unwritten_column(rows.iter().map(|row| &row.status.counts));
    session
        .output
        .rows(&[&["group", "topic", "partition"][..], &COUNTS, unwritten].concat(), &rows)?;
    tally.finish()
}

/// A healthy queue has no such records, so its table has no such column.
fn unwritten_column<'a>(mut counts: impl Iterator<Item = &'a Counts>) -> &'static [&'static str] {
    if counts.any(|counts| counts.unwritten > Some(0)) { &["unwritten"] } else { &[] }
}

async fn measure_all(admin: &Admin, names: &[String], tally: &mut Tally) -> Vec<GroupRow> {
    let mut rows = Vec::new();
    for group in names {
        let measured = measure(admin, group, tally).await;
        tally.add(measured.map(|row| rows.push(row)));
    }
    rows
}

async fn measure(admin: &Admin, group: &str, tally: &mut Tally) -> Result<GroupRow, Failure> {
    let queue = queues::measure(admin, group, None)
        .await
        .or_fail(&format!("queue '{group}' not described"))?;
    if let Some(line) = &queue.standstill {
        output::warn(line);
    }
    for gap in queue.gaps {
        tally.add(Err(not_done(&gap.what, gap.error)));
    }

    let row = |status: PartitionStatus| PartitionRow {
        group: group.to_owned(),
        oldest: status.counts.oldest_ms.map(age),
        status,
    };
    Ok(GroupRow {
        group: group.to_owned(),
        members: queue.members,
        topics: queue.topics,
        counts: queue.counts,
        oldest: queue.counts.oldest_ms.map(age),
        partitions: queue.partitions.into_iter().map(row).collect(),
    })
}
