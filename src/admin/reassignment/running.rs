//! The moves that are under way.

use std::collections::BTreeMap;

use ottla_base::types::cold::{ColdCollect, ColdSort};
use ottla_protocol::messages::list_partition_reassignments_request::ListPartitionReassignmentsRequest;

use super::directories::Places;
use super::{Move, PROPAGATION_MAX, layout, without};
use crate::cluster::{self, PartitionId};
use crate::disks::LogDirs;
use crate::{Admin, Error, check};

pub struct Running {
    /// Between brokers and between disks, with the bytes that are still to copy.
    pub changes: Vec<Move>,
    pub places: Places,
    /// The brokers whose sizes and moves between disks are unknown.
    pub silent: Vec<i32>,
}

impl Running {
    pub async fn read(admin: &Admin) -> Result<Running, Error> {
        let listed = between_brokers(admin).await?;
        let brokers = cluster::active_ids(admin).await?;
        let dirs = LogDirs::describe(&admin.within(PROPAGATION_MAX), &brokers, None).await;
        let places = Places::of(&dirs);
        let partitions = match places.copies.is_empty() {
            true => Vec::new(),
            false => cluster::partitions(admin, None).await?,
        };

        let mut changes: BTreeMap<PartitionId, Move> =
            listed.into_iter().map(|change| (change.id(), change)).cold_collect();
        for (id, change) in &mut changes {
            let whole = dirs.size(id).unwrap_or(0);
            let copied = |broker: &i32| dirs.sizes.get(id)?.get(broker).copied();
            change.to_copy_bytes =
                change.added().iter().map(|broker| whole - copied(broker).unwrap_or(0)).sum();
        }

        for ((id @ (topic, index), broker), copy) in &places.copies {
            let Some(partition) = layout::find(&partitions, topic, *index) else { continue };

            let change = changes.entry(id.clone()).or_insert_with(|| layout::unmoved(partition));
            change.log_dirs.insert(*broker, copy.directory.to_string());
            change.to_copy_bytes += dirs.size(id).unwrap_or(0).saturating_sub(copy.bytes);
        }

        Ok(Running {
            changes: changes.into_values().collect(),
            places,
            silent: dirs.errors.into_keys().collect(),
        })
    }
}

/// As the controller has them, without sizes.
pub async fn between_brokers(admin: &Admin) -> Result<Vec<Move>, Error> {
    admin.retry(|| list_once(admin)).await
}

async fn list_once(admin: &Admin) -> Result<Vec<Move>, Error> {
    let request =
        ListPartitionReassignmentsRequest { timeout_ms: admin.timeout_ms(), topics: None };
    let response = admin.call(None, &request).await?;
    check(response.error_code, response.error_message.as_ref())?;

    let mut changes = Vec::new();
    for topic in &response.topics {
        changes.extend(topic.partitions.iter().map(|listed| Move {
            topic: topic.name.to_string(),
            partition: listed.partition_index,
            from: without(&listed.replicas, &listed.adding_replicas),
            to: without(&listed.replicas, &listed.removing_replicas),
            ..Move::default()
        }));
    }

    changes.cold_sort_by_key(Move::id);
    Ok(changes)
}
