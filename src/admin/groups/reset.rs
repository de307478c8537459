//! Moves a group to a position. All new offsets are found before the first is set, so a partition without a leader
//! changes none.

use std::collections::BTreeSet;

use ottla_base::types::cold::ColdCollect;
use ottla_client::fetch::LATEST;
use ottla_client::offsets::Position;
use ottla_protocol::error::ErrorCode;
use serde::Serialize;

use super::description::{Group, describe};
use super::{Kind, progress};
use crate::cluster::{self, Partition, PartitionId};
use crate::offsets::{self, Offsets};
use crate::words::{examples, plural};
use crate::{Admin, Error};

#[derive(Debug, Serialize)]
pub struct NewOffset {
    pub topic: String,
    pub partition: i32,
    pub from: Option<i64>,
    pub to: i64,
    /// The high watermark.
    #[serde(skip)]
    pub end: i64,
}

/// The group, or the empty one of this type that a reset would create.
pub async fn group_or_new(admin: &Admin, name: &str, kind: Kind) -> Result<Group, Error> {
    match describe(admin, name).await {
        Err(error) if error.is(ErrorCode::GroupIdNotFound) => {
            Ok(Group { name: name.to_owned(), kind, state: "Empty".into(), ..Group::default() })
        }
        described => described,
    }
}

/// For these partitions, or for all in which the group has an offset. It changes nothing.
pub async fn plan(
    admin: &Admin,
    group: &Group,
    ids: Option<BTreeSet<PartitionId>>,
    to: Position,
) -> Result<Vec<NewOffset>, Error> {
    let current = progress::of_group(admin, group).await?;
    let ids = ids.unwrap_or_else(|| current.keys().cloned().cold_collect());

    let ends = admin.retry(|| offsets::find_all(admin, &ids, LATEST)).await?;
    let targets = admin.retry(|| offsets::resolve(admin, &ends, to)).await?;

    let rows = ids.into_iter().map(|id| NewOffset {
        from: current.get(&id).and_then(|progress| progress.offset),
        to: targets[&id],
        end: ends[&id],
        topic: id.0,
        partition: id.1,
    });
    Ok(rows.collect())
}

/// A warning if the topics of `included` have further partitions. A reset of all committed offsets
/// leaves those out, and the group may then read them from their start.
pub async fn omissions(
    admin: &Admin,
    group: &str,
    included: &BTreeSet<PartitionId>,
) -> Result<Option<String>, Error> {
    let mut topics = Vec::from_iter(included.iter().map(|(topic, _)| topic.clone()));
    topics.dedup();

    let mut omitted = cluster::partitions(admin, Some(&topics)).await?;
    omitted.retain(|partition| !included.contains(&partition.id()));
    Ok((!omitted.is_empty()).then(|| {
        format!(
            "group '{group}' has no committed offset in {} of its topics, so the reset leaves out \
             {}. To reset all partitions, name the topic",
            plural(omitted.len(), "partition"),
            examples(omitted.iter().map(Partition::name))
        )
    }))
}

pub fn partitions_of(plan: &[NewOffset]) -> BTreeSet<PartitionId> {
    plan.iter().map(|row| (row.topic.clone(), row.partition)).cold_collect()
}

pub async fn execute(admin: &Admin, group: &Group, plan: &[NewOffset]) -> Result<(), Error> {
    let offsets: Offsets =
        plan.iter().map(|row| ((row.topic.clone(), row.partition), row.to)).cold_collect();
    progress::set(admin, group, &offsets).await
}
