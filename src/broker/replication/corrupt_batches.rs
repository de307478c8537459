//! Reports corrupt batches. The `scrubber` finds some, and reads find others.
//!
//! A follower refuses a corrupt batch and fetches it again, so the leader verifies what is fetched
//! repeatedly. The replica stays as it is, because it may have the last intact copy of other batches.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::error;
use tokio::sync::Notify;

use self::repeated_reads::RepeatedReads;
use crate::env::Env;
use crate::env::clock::Clock;
use crate::env::nonblocking::{NodeGuard, NodeMutex};
use crate::env::shards::Shards;
use crate::log::verify::Corruption;
use crate::partition::Partition;
use crate::replication::damaged_replicas::ReplicaRepair;
use crate::types::{Instant, NodeId, Offset, TopicIdPartition};

mod repeated_reads;

const LOG_TARGET: &str = "ottla::broker::corrupt_batches";

/// For each partition, while its corrupt batch cannot be repaired.
const ERROR_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct CorruptBatches {
    reads: Shards<RepeatedReads>,
    state: NodeMutex<State>,
    suspected: Notify,
    /// The controller may not know the directory of a replica any more.
    pub directory_lost: Notify,
}

#[derive(Default)]
struct State {
    /// Offsets to verify.
    suspects: BTreeMap<TopicIdPartition, Offset>,
}

impl CorruptBatches {
    /// Has the batch at `offset` verified.
    pub fn suspect(&self, id: TopicIdPartition, offset: Offset) {
        self.lock().suspects.insert(id, offset);
        self.suspected.notify_one();
    }

    fn lock(&self) -> NodeGuard<'_, State> {
        self.state.lock()
    }
}

impl ReplicaRepair {
    /// To be called when a follower got records from `offset` on, or when any read there has failed.
    pub(crate) fn on_read(&self, id: TopicIdPartition, follower: Option<NodeId>, offset: Offset) {
        let now = self.cluster.env.clock().now();
        let (topic, index) = id;
        let shard = u32::from(topic.0[0]).wrapping_add_signed(index);
        let is_repeated = self.corrupt_batches.reads.lock(shard).on_read(id, follower, offset, now);
        if is_repeated {
            self.corrupt_batches.suspect(id, offset);
        }
    }

    /// Whether this broker leads the partition, and its batch at `offset` is what was written.
    pub(crate) async fn is_intact(&self, id: TopicIdPartition, offset: Offset) -> bool {
        let Some(partition) = self.storage.partitions.get(id) else { return false };
        if partition.find_corruption(offset).await.is_some() {
            self.corrupt_batches.suspect(id, offset);
            return false;
        }
        partition.is_serving_leader()
    }

    pub(crate) async fn repair_corrupt_batches(self: Arc<Self>) {
        let shared = &self.corrupt_batches;
        let mut logged_at = BTreeMap::new();
        loop {
            let suspects = std::mem::take(&mut shared.lock().suspects);
            for (id, offset) in suspects {
                self.verify_suspect(id, offset, &mut logged_at).await;
            }
            shared.suspected.notified().await;
        }
    }

    async fn verify_suspect(
        &self,
        id: TopicIdPartition,
        offset: Offset,
        logged_at: &mut BTreeMap<TopicIdPartition, Instant>,
    ) {
        let Some(partition) = self.storage.partitions.get(id) else { return };
        // One bad read may not be the fault of the disk.
        if partition.find_corruption(offset).await.is_none() {
            return;
        }
        let Some(error) = partition.find_corruption(offset).await else { return };
        let now = self.cluster.env.clock().now();
        logged_at.retain(|_, at| now.since(*at) < ERROR_INTERVAL);
        logged_at.entry(id).or_insert_with(|| {
            log_unrepaired(&partition, offset, &error);
            now
        });
    }
}

pub(super) fn log_unrepaired(partition: &Partition, offset: Offset, error: &Corruption) {
    error!(target: LOG_TARGET, %partition, %offset, %error,
        "corrupt batch: readers of this replica stop there; restore the segment from another replica");
}
