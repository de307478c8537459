//! Says how much a new retention frees, so that a change that frees nothing does not look like a remedy.
//!
//! No request tells where segments begin, so the amounts are upper limits.

use std::collections::BTreeSet;

use ottla_client::fetch::LATEST;
use ottla_client::offsets::Position;

use super::{Changes, Resource, describe};
use crate::cluster::{self, Partition, PartitionId};
use crate::disks::LogDirs;
use crate::{Admin, Error, offsets, only};

const POLICY: &str = "cleanup.policy";

/// What lies beyond a new limit. Retention deletes it as far as it fills whole segments.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Excess {
    /// Beyond `retention.bytes`, in the largest replica of each partition.
    pub bytes: u64,
    /// Older than `retention.ms`.
    pub records: u64,
}

pub async fn excess(admin: &Admin, topic: &str, changes: &Changes) -> Result<Excess, Error> {
    // A negative value means no limit.
    let limit = |key: &str| changes.get(key)?.as_ref()?.trim().parse::<u64>().ok();
    let bytes_max = limit("retention.bytes");
    let age_ms_max = limit("retention.ms");

    let mut excess = Excess::default();
    if bytes_max.is_none() && age_ms_max.is_none() {
        return Ok(excess);
    }

    // Retention does not apply to a topic that is only compacted.
    let policy = match changes.get(POLICY) {
        Some(policy) => policy.clone(),
        None => {
            let described =
                describe(admin, &Resource::Topic(topic.to_owned()), Some(&[POLICY])).await?;
            only(described)?.value
        }
    };
    if policy.is_some_and(|policy| !policy.contains("delete")) {
        return Ok(excess);
    }

    let partitions = cluster::partitions(admin, Some(&[topic.to_owned()])).await?;
    let ids = Vec::from_iter(partitions.iter().map(Partition::id));
    if let Some(bytes_max) = bytes_max {
        let leaders = Vec::from_iter(offsets::by_leader(&partitions).into_keys());
        let dirs = LogDirs::describe(admin, &leaders, Some(&ids)).await;
        let sizes = ids.iter().filter_map(|id| dirs.size(id));
        excess.bytes = sizes.map(|bytes| bytes.saturating_sub(bytes_max)).sum();
    }
    if let Some(age_ms_max) = age_ms_max {
        let timestamp_ms = admin.wall_ms().saturating_sub_unsigned(age_ms_max).max(0);
        excess.records = records_before(admin, ids, timestamp_ms).await?;
    }
    Ok(excess)
}

async fn records_before(
    admin: &Admin,
    ids: Vec<PartitionId>,
    timestamp_ms: i64,
) -> Result<u64, Error> {
    let mut wanted = BTreeSet::new();
    wanted.extend(ids);

    let ends = offsets::find_all(admin, &wanted, LATEST).await?;
    let starts = offsets::resolve(admin, &ends, Position::Start).await?;
    let kept = offsets::resolve(admin, &ends, Position::Time { timestamp_ms }).await?;
    Ok(kept.iter().map(|(id, first)| (first - starts[id]).max(0).unsigned_abs()).sum())
}
