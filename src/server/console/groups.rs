//! Groups: their members, their lag, and the reset of their offsets.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use ottla_admin::Error;
use ottla_admin::cluster::PartitionId;
use ottla_admin::groups::lag::{self, Lags};
use ottla_admin::groups::reset::{self, NewOffset};
use ottla_admin::groups::{self, Kind, Listed, description};
use ottla_admin::offsets::Target;
use ottla_base::types::cold::{ColdCollect, ColdSort};
use ottla_protocol::error::ErrorCode;
use serde::{Deserialize, Serialize};

use super::cluster::Cluster;
use super::page::{Done, Named, Page, Paging};
use super::problem::{Outcome, Problem};
use super::records::position;

pub(super) mod details;

/// The groups that the overview names.
const SLOWEST_MAX: usize = 5;
/// The copies of a group's name that its measurement keeps beside the answers.
const NAME_COPIES: usize = 4;

#[derive(Serialize)]
pub(super) struct GroupRow {
    name: String,
    kind: Kind,
    state: String,
    coordinator: i32,
    /// `None` if the group could not be described.
    members: Option<usize>,
    topics: Vec<String>,
    /// `None` if it is unknown, or the group reads no topic.
    lag: Option<i64>,
    #[serde(skip)]
    listed: Listed,
}

#[derive(Serialize)]
pub(super) struct LagOverview {
    groups: usize,
    /// `None` if that of a group is unknown.
    lag: Option<i64>,
    slowest: Vec<GroupRow>,
    warnings: Vec<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Reset {
    group: String,
    /// Without it, all partitions that have a committed offset.
    topic: Option<String>,
    /// Only this one of `topic`.
    partition: Option<i32>,
    to: String,
}

#[derive(Serialize)]
pub(super) struct ResetRow {
    #[serde(flatten)]
    offset: NewOffset,
    lag: i64,
}

pub(super) async fn list(cluster: &Cluster, paging: Paging) -> Outcome<Page<GroupRow>> {
    let mut warnings = Vec::new();
    let mut rows = listed(cluster, &paging, &mut warnings).await?;
    if ["members", "topics", "lag"].iter().any(|field| paging.sorts_by(field)) {
        warnings.extend(measure(cluster, &mut rows, None).await?);
        return paging.page(rows, warnings);
    }

    let mut page = paging.page(rows, warnings)?;
    page.warnings.extend(measure(cluster, &mut page.items, None).await?);
    Ok(page)
}

/// The groups that read a topic, with their lag in it.
pub(super) async fn of_topic(
    cluster: &Cluster,
    Named { name }: Named,
    paging: Paging,
) -> Outcome<Page<GroupRow>> {
    cluster.topic(&name).await?;

    let mut warnings = Vec::new();
    let mut rows = listed(cluster, &paging, &mut warnings).await?;
    warnings.extend(measure(cluster, &mut rows, Some(&name)).await?);
    rows.retain(|row| !row.topics.is_empty());
    paging.page(rows, warnings)
}

pub(super) async fn overview(cluster: &Cluster) -> Outcome<LagOverview> {
    let mut warnings = Vec::new();
    let mut rows = listed(cluster, &Paging::default(), &mut warnings).await?;
    warnings.extend(measure(cluster, &mut rows, None).await?);
    let groups = rows.len();
    let lag = warnings.is_empty().then(|| rows.iter().filter_map(|row| row.lag).sum());

    rows.retain(|row| row.lag > Some(0));
    rows.cold_sort_by_key(|row| Reverse(row.lag));
    rows.truncate(SLOWEST_MAX);
    Ok(LagOverview { groups, lag, slowest: rows, warnings })
}

/// The rows have no members, topics and lag yet.
async fn listed(
    cluster: &Cluster,
    paging: &Paging,
    warnings: &mut Vec<String>,
) -> Outcome<Vec<GroupRow>> {
    let mut listing = groups::list(&cluster.admin()).await?;
    listing.items.retain(|group| paging.matches(&group.name));
    warnings.extend(listing.warnings());

    let rows = listing.items.into_iter().map(|group| GroupRow {
        name: group.name.clone(),
        kind: group.kind,
        state: group.state.clone(),
        coordinator: group.coordinator,
        members: None,
        topics: Vec::new(),
        lag: None,
        listed: group,
    });
    Ok(rows.collect())
}

/// Completes the rows. Returns a warning if a lag stays unknown, so that one group that is too large
/// does not take the page from the others.
async fn measure(
    cluster: &Cluster,
    rows: &mut [GroupRow],
    topic: Option<&str>,
) -> Outcome<Option<String>> {
    let part = cluster.for_part();
    let lags = match lags_of(&part, rows, topic).await {
        Err(error) if part.memory.check().is_err() => {
            return Ok(Some(format!("the lag of the groups is unknown ({error})")));
        }
        lags => lags?,
    };

    for row in rows {
        let Some(Ok(measured)) = lags.get(&row.name) else { continue };
        row.members = Some(measured.group.members.len());
        row.topics = measured.topics();
        row.lag = measured.total().filter(|_| !row.topics.is_empty());
    }

    let reason = part.memory.check().err().map(|error| format!(" ({error})"));
    Ok(lag::unknown(&lags).map(|line| line + reason.as_deref().unwrap_or_default()))
}

async fn lags_of(cluster: &Cluster, rows: &[GroupRow], topic: Option<&str>) -> Result<Lags, Error> {
    let name_bytes: usize = rows.iter().map(|row| row.name.len()).sum();
    cluster.memory.charge(NAME_COPIES * name_bytes)?;

    let listed = Vec::from_iter(rows.iter().map(|row| row.listed.clone()));
    lag::of_groups(&cluster.admin(), &listed, topic).await
}

pub(super) async fn reset(
    cluster: &Cluster,
    form: Reset,
    commits: bool,
) -> Outcome<Page<ResetRow>> {
    let admin = cluster.admin();
    let to = position(&form.to)?;
    let group = description::describe(&admin, &form.group).await?;
    if !group.members.is_empty() {
        return Err(Problem::of_code(ErrorCode::NonEmptyGroup, None));
    }

    let ids = form.partitions(cluster).await?;
    let is_of_all_offsets = ids.is_none();
    let plan = reset::plan(&admin, &group, ids, to).await?;
    let end_max = plan.iter().map(|row| row.end).max().unwrap_or(0);
    if let Some(line) = Target::Position(to).mistaken_time(end_max, admin.wall_ms()) {
        return Err(Problem::invalid(&line));
    }

    let mut warnings = Vec::new();
    if is_of_all_offsets {
        warnings.extend(reset::omissions(&admin, &form.group, &reset::partitions_of(&plan)).await?);
    }
    if commits {
        reset::execute(&admin, &group, &plan).await?;
    }

    let rows = plan.into_iter().map(|offset| ResetRow { lag: offset.end - offset.to, offset });
    Paging::default().page(rows.collect(), warnings)
}

impl Reset {
    async fn partitions(&self, cluster: &Cluster) -> Outcome<Option<BTreeSet<PartitionId>>> {
        let topic = match (&self.topic, self.partition) {
            (Some(topic), _) => topic,
            (None, Some(_)) => return Err(Problem::invalid("a partition needs its topic")),
            (None, None) => return Ok(None),
        };

        let all = 0..cluster.topic(topic).await?.partitions.len() as i32;
        let indexes = match self.partition {
            None => all,
            Some(index) if all.contains(&index) => index..index + 1,
            Some(index) => {
                return Err(Problem::not_found(format!("the topic has no partition {index}")));
            }
        };
        Ok(Some(indexes.map(|index| (topic.clone(), index)).cold_collect()))
    }
}

pub(super) async fn delete(cluster: &Cluster, Named { name }: Named) -> Outcome<Done> {
    groups::delete(&cluster.admin(), &name).await?;
    Ok(Done {})
}
