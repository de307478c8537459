//! The page of one group: its partitions and its members.

use ottla_admin::cluster::partitions;
use ottla_admin::groups::Kind;
use ottla_admin::groups::description::{self, Member};
use ottla_admin::groups::lag::{self, GroupLag};
use ottla_admin::offsets::{Offsets, by_leader};
use ottla_broker::api::console::{Answer, Call};
use serde::Serialize;

use crate::console::cluster::Cluster;
use crate::console::page::{Named, Page, Paging};
use crate::console::problem::Outcome;

/// What a topic of a member takes in its row, and as the JSON that rows are sorted by.
const ASSIGNED_TOPIC_BYTES: usize = 768;

#[derive(Serialize)]
pub(in crate::console) struct Details {
    kind: Kind,
    state: String,
    coordinator: i32,
    members: usize,
    lag: Option<i64>,
    topics: Vec<String>,
    partitions: Page<PartitionRow>,
}

#[derive(Serialize)]
struct PartitionRow {
    topic: String,
    partition: i32,
    committed: Option<i64>,
    end: Option<i64>,
    lag: Option<i64>,
    /// The age of the first record that waits.
    lag_ms: Option<i64>,
    client_id: Option<String>,
}

#[derive(Serialize)]
pub(in crate::console) struct MemberRow {
    id: String,
    instance_id: Option<String>,
    client_id: String,
    host: String,
    assignment: Vec<TopicPartitions>,
    tasks: Vec<Tasks>,
}

#[derive(Serialize)]
pub(in crate::console) struct TopicPartitions {
    pub topic: String,
    pub partitions: Vec<i32>,
}

#[derive(Serialize)]
struct Tasks {
    role: &'static str,
    subtopology: String,
    partitions: Vec<i32>,
}

pub(in crate::console) async fn describe(
    cluster: &Cluster,
    Named { name }: Named,
    paging: Paging,
) -> Outcome<Details> {
    let measured = lag::of_group(&cluster.admin(), &name).await?;
    cluster.memory.charge(cost_of_rows(&measured))?;

    let mut rows = Vec::from_iter(measured.partitions().map(|(topic, partition)| PartitionRow {
        topic: topic.to_owned(),
        partition: partition.index,
        committed: partition.progress.offset,
        end: partition.end,
        lag: partition.lag,
        lag_ms: partition.lag.filter(|lag| *lag == 0),
        client_id: measured.owner(partition).map(|member| member.client_id.to_string()),
    }));
    rows.retain(|row| paging.matches(&row.topic));

    // Each age costs a read of a disk.
    if paging.sorts_by("lag_ms") {
        add_ages(cluster, &mut rows).await?;
    }
    let mut page = paging.page(rows, Vec::new())?;
    add_ages(cluster, &mut page.items).await?;
    page.warnings = cluster.warnings();
    page.warnings.extend(measured.omissions.clone());

    Ok(Details {
        kind: measured.group.kind,
        state: measured.group.state.to_string(),
        coordinator: measured.group.coordinator,
        members: measured.group.members.len(),
        lag: measured.total(),
        topics: measured.topics(),
        partitions: page,
    })
}

/// Each row has its own copies of the names, and so has the key that it is sorted by.
fn cost_of_rows(measured: &GroupLag) -> usize {
    let costs = measured.partitions().map(|(topic, partition)| {
        let client_id = measured.owner(partition).map_or(0, |member| member.client_id.len());
        3 * (size_of::<PartitionRow>() + topic.len() + client_id)
    });
    costs.sum()
}

async fn add_ages(cluster: &Cluster, rows: &mut [PartitionRow]) -> Outcome<()> {
    let mut unread = Offsets::new();
    for row in rows.iter().filter(|row| row.lag.is_some() && row.lag_ms.is_none()) {
        // Without a commit, the lag counts from the start of the log.
        let start = row.end.zip(row.lag).map(|(end, lag)| end - lag);
        unread.extend(
            row.committed.or(start).map(|offset| ((row.topic.clone(), row.partition), offset)),
        );
    }

    let mut topics = Vec::from_iter(unread.keys().map(|(topic, _)| topic.clone()));
    topics.dedup();
    let mut behind = partitions(&cluster.admin(), Some(&topics)).await?;
    behind.retain(|partition| unread.contains_key(&partition.id()));

    let mut times = Offsets::new();
    for (leader, ids) in by_leader(&behind) {
        let places = Vec::from_iter(ids.iter().map(|id| (id.0.clone(), id.1, unread[id])));
        if let Ok(Answer::Times(found)) = cluster.send(Some(leader), Call::Times(places)).await {
            times.extend(ids.into_iter().zip(found).filter_map(|(id, time)| Some((id, time?))));
        }
    }

    let now_ms = cluster.backend.now_ms();
    for row in rows {
        if let Some(&time) = times.get(&(row.topic.clone(), row.partition)) {
            row.lag_ms = Some(now_ms.saturating_sub(time).max(0));
        }
    }
    Ok(())
}

pub(in crate::console) async fn members(
    cluster: &Cluster,
    Named { name }: Named,
    paging: Paging,
) -> Outcome<Page<MemberRow>> {
    let mut members = description::describe(&cluster.admin(), &name).await?.members;
    members.retain(|member| paging.matches(&member.id) || paging.matches(&member.client_id));

    let topics: usize = members.iter().map(|member| member.assignment.len()).sum();
    cluster.memory.charge(topics * ASSIGNED_TOPIC_BYTES)?;
    paging.page(members.iter().map(member_row).collect(), Vec::new())
}

fn member_row(member: &Member) -> MemberRow {
    let mut tasks = Vec::new();
    for (role, of_role) in [
        ("active", &member.tasks.active_tasks),
        ("standby", &member.tasks.standby_tasks),
        ("warmup", &member.tasks.warmup_tasks),
    ] {
        tasks.extend(of_role.iter().map(|ids| Tasks {
            role,
            subtopology: ids.subtopology_id.to_string(),
            partitions: ids.partitions.clone(),
        }));
    }

    let assignment = member.assignment.iter().map(|(topic, indexes)| TopicPartitions {
        topic: topic.to_string(),
        partitions: indexes.clone(),
    });
    MemberRow {
        id: member.id.to_string(),
        instance_id: member.instance_id.as_deref().map(str::to_owned),
        client_id: member.client_id.to_string(),
        host: member.address().to_owned(),
        assignment: assignment.collect(),
        tasks,
    }
}
