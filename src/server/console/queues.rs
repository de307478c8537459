//! Queues: their counts, dead letters and options.

use std::time::Duration;

use futures_util::future::join_all;
use ottla_admin::groups::{self, Kind};
use ottla_admin::options::Resource;
use ottla_admin::queues::letters::Letters;
use ottla_admin::queues::{self, Counts, Gap, PartitionStatus};
use ottla_config::checks::alter::ResourceType;
use serde::Serialize;

use super::Boxed;
use super::cluster::Cluster;
use super::options::{self, OptionChanges, Options};
use super::page::{Done, Named, Page, Paging};
use super::problem::{Outcome, Problem};

/// After so long a page does without the numbers that take reading records.
const READING_TIME_MAX: Duration = Duration::from_secs(3);
const QUEUES_AT_ONCE: usize = 8;
const WARNINGS_MAX: usize = 3;
/// What the name of a topic or a gap takes, which stay when a queue has been measured.
const LINE_BYTES: usize = 512;
/// The other options of a group are for other protocols.
const OPTION_PREFIXES: [&str; 2] = ["share.", "errors."];

#[derive(Default, Serialize)]
pub(super) struct QueueRow {
    name: String,
    members: Option<usize>,
    topics: Vec<String>,
    #[serde(flatten)]
    counts: Counts,
}

#[derive(Serialize)]
pub(super) struct Queue {
    #[serde(flatten)]
    row: QueueRow,
    partitions: Page<PartitionStatus>,
    letters: Option<Letters>,
    warnings: Vec<String>,
}

pub(super) async fn list(cluster: &Cluster, paging: Paging) -> Outcome<Page<QueueRow>> {
    let mut listing = groups::list(&cluster.admin()).await?;
    listing.items.retain(|group| group.kind == Kind::Share && paging.matches(&group.name));
    let mut rows = Vec::from_iter(
        listing
            .items
            .iter()
            .map(|group| QueueRow { name: group.name.clone(), ..QueueRow::default() }),
    );
    let mut warnings = listing.warnings();

    if paging.sorts_by("") || paging.sorts_by("name") {
        let mut page = paging.page(rows, warnings)?;
        let gaps = measure(cluster, &mut page.items).await?;
        page.warnings.extend(gaps);
        return Ok(page);
    }

    warnings.extend(measure(cluster, &mut rows).await?);
    paging.page(rows, warnings)
}

pub(super) async fn describe(
    cluster: &Cluster,
    Named { name }: Named,
    paging: Paging,
) -> Outcome<Queue> {
    let admin = cluster.for_part().admin();
    let mut status =
        queues::measure(&admin, &name, Some(admin.now().after(READING_TIME_MAX))).await?;
    status.partitions.retain(|partition| paging.matches(&partition.topic));

    Ok(Queue {
        row: QueueRow {
            name,
            members: Some(status.members),
            topics: status.topics,
            counts: status.counts,
        },
        partitions: paging.page(status.partitions, Vec::new())?,
        letters: status.letters,
        warnings: status.standstill.into_iter().chain(warnings_of(status.gaps)).collect(),
    })
}

pub(super) async fn options(cluster: &Cluster, Named { name }: Named) -> Outcome<Options> {
    let mut all = options::describe(cluster, ResourceType::Group, Resource::Group(name)).await?;
    all.options
        .retain(|option| OPTION_PREFIXES.into_iter().any(|prefix| option.name.starts_with(prefix)));
    Ok(all)
}

pub(super) async fn alter(
    cluster: &Cluster,
    Named { name }: Named,
    changes: OptionChanges,
) -> Outcome<Done> {
    options::alter(cluster, ResourceType::Group, Resource::Group(name), changes.options).await
}

/// Returns what it could not find out.
async fn measure(cluster: &Cluster, rows: &mut [QueueRow]) -> Outcome<Vec<String>> {
    let deadline = Some(cluster.backend.now().after(READING_TIME_MAX));

    let mut gaps = Vec::new();
    let mut standstills = Vec::new();
    for rows in rows.chunks_mut(QUEUES_AT_ONCE) {
        let admin = cluster.for_part().admin();
        let mut calls: Vec<Boxed<'_, _>> = Vec::new();
        for row in rows.iter() {
            calls.push(Box::pin(queues::measure(&admin, &row.name, deadline)));
        }
        let measured = join_all(calls).await;

        for (row, status) in rows.iter_mut().zip(measured) {
            match status {
                Ok(status) => {
                    let kept = status.topics.len() + status.gaps.len();
                    cluster.memory.charge(kept * LINE_BYTES)?;

                    row.members = Some(status.members);
                    row.topics = status.topics;
                    row.counts = status.counts;
                    gaps.extend(status.gaps);
                    standstills.extend(status.standstill);
                    standstills.truncate(WARNINGS_MAX);
                }
                Err(error) => {
                    gaps.push(Gap { what: format!("queue '{}' is not counted", row.name), error })
                }
            }
        }
    }
    Ok([standstills, warnings_of(gaps)].concat())
}

fn warnings_of(gaps: Vec<Gap>) -> Vec<String> {
    let more = gaps.len().saturating_sub(WARNINGS_MAX);
    let lines = gaps
        .into_iter()
        .take(WARNINGS_MAX)
        .map(|gap| format!("{}: {}", gap.what, Problem::from(gap.error).line));
    lines.chain((more > 0).then(|| format!("and {more} more"))).collect()
}
