//! Deletes the logs that were moved away, or whose topic was deleted, while this node was down.
//!
//! That the image lacks a replica is no reason to delete it, because damaged metadata looks the
//! same. So a start renames each such log to `-stray`, and then searches the metadata log for the
//! record that has removed it. The retained log may have any size, so the node serves meanwhile.
//! A start without strays reads nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_base::env::Env;
use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{NodeId, Offset, TopicIdPartition};
use ottla_metadata::image::MetadataImage;
use ottla_metadata::replay::decode_batch;
use ottla_metadata::topic::LeaderRecoveryState;
use ottla_protocol::messages::MetadataRecord;
use ottla_storage::replicas::quarantine::StrayLog;
use tracing::warn;

use crate::Broker;

/// What the metadata log says of a stray. Each variant overrules those before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    Unknown,
    MovedAway,
    /// The stray may have records that the partition has lost.
    ElectedUncleanly,
    TopicDeleted,
}

struct Search {
    node: NodeId,
    /// The offset of the next record to read.
    next: Offset,
    outcomes: BTreeMap<TopicIdPartition, Outcome>,
}

/// To be called once, when the first `image` is applied.
pub(crate) async fn start_search(broker: &Arc<Broker>, image: &Arc<MetadataImage>) {
    let strays = broker.storage.take_new_strays().await;
    if !strays.is_empty() {
        let deleting = delete_logs(broker.clone(), image.clone(), strays);
        broker.storage.track_task(broker.env().spawn("missed-removals", deleting));
    }
}

async fn delete_logs(
    broker: Arc<Broker>,
    image: Arc<MetadataImage>,
    strays: Vec<(TopicIdPartition, StrayLog)>,
) {
    let outcomes = strays.iter().map(|(id, _)| (*id, Outcome::Unknown)).cold_collect();
    let mut search = Search { node: broker.node(), next: broker.quorum().log_start(), outcomes };
    let image = match search.catch_up(&broker, image).await {
        Ok(image) => image,
        Err(error) => {
            warn!(%error, "stray logs are kept, because the metadata log cannot be searched for them");
            return;
        }
    };

    let removed = strays.into_iter().filter(|(id, _)| search.is_removed(*id, &image));
    let removed = Vec::from_iter(removed.map(|(_, stray)| stray));
    broker.storage.delete_strays(&removed).await;
}

impl Search {
    /// Returns the image up to which it has read. A long search must not miss that the new replicas
    /// were lost meanwhile.
    async fn catch_up(
        &mut self,
        broker: &Broker,
        first: Arc<MetadataImage>,
    ) -> Result<Arc<MetadataImage>, String> {
        self.read_log(broker, first.provenance.end).await?;

        let latest = broker.image();
        if latest.provenance.end <= first.provenance.end {
            return Ok(first);
        }
        self.read_log(broker, latest.provenance.end).await?;
        Ok(latest)
    }

    async fn read_log(&mut self, broker: &Broker, end: Offset) -> Result<(), String> {
        let quorum = broker.quorum();
        while self.next < end {
            let at = self.next;
            let batches = match quorum.read_some(at, end).await {
                Ok(batches) => batches,
                Err(_) if quorum.log_start() > at => {
                    self.on_overtaken(quorum.log_start());
                    continue;
                }
                Err(error) => return Err(error.to_string()),
            };
            self.next =
                batches.last().ok_or_else(|| format!("it lacks offset {at}"))?.next_offset();

            for decoded in batches.iter().flat_map(|batch| decode_batch(batch, Offset(0))) {
                self.on_record(&decoded.map_err(|error| error.to_string())?.record);
            }
            broker.env().yield_now().await;
        }
        Ok(())
    }

    /// Retention has deleted the metadata log up to `start`, and the rest may still tell of removals.
    /// The deleted part may have had an unclean election, so the moves before it no longer count.
    fn on_overtaken(&mut self, start: Offset) {
        assert!(start > self.next, "a search only goes forward");
        self.next = start;

        for outcome in self.outcomes.values_mut().filter(|outcome| **outcome == Outcome::MovedAway)
        {
            *outcome = Outcome::Unknown;
        }
    }

    fn on_record(&mut self, record: &MetadataRecord) {
        match record {
            MetadataRecord::RemoveTopic(removal) => {
                let partitions = (removal.topic_id, 0)..=(removal.topic_id, i32::MAX);
                self.outcomes
                    .range_mut(partitions)
                    .for_each(|(_, outcome)| *outcome = Outcome::TopicDeleted);
            }
            MetadataRecord::PartitionChange(change) => {
                let id = (change.topic_id, change.partition_id);
                let Some(outcome) = self.outcomes.get_mut(&id) else { return };

                if change.replicas.as_ref().is_some_and(|nodes| !nodes.contains(&self.node.0)) {
                    *outcome = Outcome::MovedAway.max(*outcome);
                }
                if change.leader_recovery_state == LeaderRecoveryState::Recovering.to_wire() {
                    *outcome = Outcome::ElectedUncleanly.max(*outcome);
                }
            }
            _ => {}
        }
    }

    /// The image must agree, because the record may be of an aborted metadata transaction. While a
    /// moved partition has no leader, the stray may be its last copy.
    fn is_removed(&self, id @ (topic, index): TopicIdPartition, image: &MetadataImage) -> bool {
        match (self.outcomes[&id], image.partition(topic, index)) {
            (Outcome::TopicDeleted, None) => true,
            (Outcome::MovedAway, Some(partition)) => {
                partition.leader.is_some() && !partition.replicas.contains(&self.node)
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use ottla_base::types::TopicId;

    use super::*;

    #[test]
    fn a_search_that_retention_overtakes_forgets_only_the_moves() {
        let known = [Outcome::MovedAway, Outcome::ElectedUncleanly, Outcome::TopicDeleted];
        let outcomes = (0..).zip(known).map(|(index, outcome)| ((TopicId::ZERO, index), outcome));
        let mut search = Search { node: NodeId(1), next: Offset(48), outcomes: outcomes.collect() };

        search.on_overtaken(Offset(51));
        assert_eq!(search.next, Offset(51));
        assert!(search.outcomes.into_values().eq([Outcome::Unknown, known[1], known[2]]));
    }
}
