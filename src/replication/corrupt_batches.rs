//! Has a replica with a corrupt batch replaced (decision 0044). The `scrubber` finds some, and reads find others.
//!
//! A follower refuses a corrupt batch and fetches it again, so the leader verifies what is fetched repeatedly. If
//! another complete replica has the batch intact, this one is given up: it is reported as lost, and leads until
//! the controller has elected another. Then it is closed, and `damaged_replicas` sets it aside.
//!
//! **Invariant.** A replica that is given up does not fetch, and is closed only in a later leader epoch. So no
//! leader can add it to the in-sync set for records that are about to be set aside.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tracing::error;

use self::repeated_reads::RepeatedReads;
use crate::env::Env;
use crate::env::clock::Clock;
use crate::env::nonblocking::{NodeGuard, NodeMutex};
use crate::env::shards::Shards;
use crate::log::verify::Corruption;
use crate::metadata::image::MetadataImage;
use crate::metadata::record::MetadataVersion;
use crate::metadata::topic::DIRECTORY_LOST;
use crate::metadata::topic::PartitionRegistration;
use crate::partition::Partition;
use crate::protocol::error::ErrorCode;
use crate::protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use crate::protocol::records::batch::Batch;
use crate::protocol::wire::{Records, Text};
use crate::replication::damaged_replicas::{ReplicaRepair, is_replaceable};
use crate::types::retry_warning::RetryWarning;
use crate::types::{Instant, LeaderEpoch, NodeId, Offset, TopicIdPartition};

mod repeated_reads;

const LOG_TARGET: &str = "ottla::broker::corrupt_batches";

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const PEER_WAIT_MAX: Duration = Duration::from_secs(2);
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
    given_up: BTreeMap<TopicIdPartition, GivenUp>,
}

/// A replica that waits to leave the ISR.
#[derive(Clone, Copy)]
struct GivenUp {
    /// Of its corrupt batch.
    offset: Offset,
    /// The last one in which it may have fetched.
    epoch: LeaderEpoch,
}

impl GivenUp {
    fn may_close(self, partition: &PartitionRegistration, node: NodeId) -> bool {
        is_replaceable(partition, node) && partition.leader_epoch > self.epoch
    }
}

impl CorruptBatches {
    pub fn is_given_up(&self, id: TopicIdPartition) -> bool {
        self.lock().given_up.contains_key(&id)
    }

    /// Has the batch at `offset` verified.
    pub fn suspect(&self, id: TopicIdPartition, offset: Offset) {
        self.lock().suspects.insert(id, offset);
        self.suspected.notify_one();
    }

    fn lock(&self) -> NodeGuard<'_, State> {
        self.state.lock()
    }
}

impl<E: Env> ReplicaRepair<E> {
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
        let (shared, clock) = (&self.corrupt_batches, self.cluster.env.clock());
        let (mut logged_at, mut warning) = (BTreeMap::new(), RetryWarning::default());
        loop {
            let suspects = std::mem::take(&mut shared.lock().suspects);
            for (id, offset) in suspects {
                self.verify_suspect(id, offset, &mut logged_at).await;
            }
            let given_up = shared.lock().given_up.clone();
            for (&id, &replica) in &given_up {
                self.report_given_up(id, replica, &mut warning).await;
            }
            match given_up.is_empty() {
                true => shared.suspected.notified().await,
                false => clock.sleep(RETRY_INTERVAL).await,
            }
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
        if self.corrupt_batches.is_given_up(id) || partition.find_corruption(offset).await.is_none()
        {
            return;
        }
        let Some(error) = partition.find_corruption(offset).await else { return };
        if self.give_up(&partition, offset, &error).await {
            return;
        }
        let now = self.cluster.env.clock().now();
        logged_at.retain(|_, at| now.since(*at) < ERROR_INTERVAL);
        logged_at.entry(id).or_insert_with(|| {
            log_unrepaired(&partition, offset, &error);
            now
        });
    }

    /// Returns false if no other replica has the batch intact.
    pub(super) async fn give_up(
        &self,
        partition: &Arc<Partition<E>>,
        offset: Offset,
        error: &Corruption,
    ) -> bool {
        let Some(peer) = self.peer_with_intact_batch(partition, offset).await else { return false };

        // No epoch begins meanwhile.
        let _locked = self.storage.lock_replicas().await;
        let id = (partition.topic_id, partition.index);
        let is_open =
            self.storage.partitions.get(id).is_some_and(|open| Arc::ptr_eq(&open, partition));
        if is_open && let Some(known) = self.cluster.image().partition(id.0, id.1) {
            error!(target: LOG_TARGET, %partition, %offset, %error, intact_on = peer.0,
                "corrupt batch: another replica takes over, and this one is copied again");
            self.corrupt_batches
                .lock()
                .given_up
                .insert(id, GivenUp { offset, epoch: known.leader_epoch });
            self.fetchers.update_fetcher(partition);
            self.corrupt_batches.suspected.notify_one();
        }
        true
    }

    /// Asks the controller for a leader epoch without this replica. A replica that cannot be replaced any more is kept.
    async fn report_given_up(
        self: &Arc<Self>,
        id: TopicIdPartition,
        replica: GivenUp,
        warning: &mut RetryWarning,
    ) {
        let (image, hosted) = (self.cluster.image(), self.storage.partitions.get(id));
        if let Some((partition, registration)) = hosted.as_ref().zip(image.partition(id.0, id.1)) {
            if replica.may_close(registration, self.cluster.node) {
                // `close_given_up` follows each image.
                return;
            }
            let is_reported = registration.directory_of(self.cluster.node) == Some(DIRECTORY_LOST);
            // Kafka's controller, or an older one, begins no epoch for a follower.
            let is_stuck = is_reported && is_replaceable(registration, self.cluster.node);
            if !is_stuck && self.peer_with_intact_batch(partition, replica.offset).await.is_some() {
                if !is_reported {
                    let lost = BTreeMap::from([(id.0, vec![id.1])]);
                    self.assign([(DIRECTORY_LOST, lost)].into(), warning).await;
                    self.corrupt_batches.directory_lost.notify_one();
                }
                return;
            }
        }
        let is_kept = self.corrupt_batches.lock().given_up.remove(&id).is_some();
        if let Some(partition) = self.storage.partitions.get(id).filter(|_| is_kept) {
            self.fetchers.update_fetcher(&partition);
        }
    }

    /// Closes the replicas that were given up, and are not needed in `image`.
    pub(crate) async fn close_given_up(&self, image: &MetadataImage) {
        let is_replaced = |id: &TopicIdPartition, replica: &mut GivenUp| {
            image.partition(id.0, id.1).is_none_or(|it| {
                !it.replicas.contains(&self.cluster.node)
                    || replica.may_close(it, self.cluster.node)
            })
        };
        let replaced: Vec<_> =
            self.corrupt_batches.lock().given_up.extract_if(.., is_replaced).collect();
        for (id, _) in replaced {
            let Some(topic) = image.topic_by_id(id.0) else { continue };
            self.storage.close_damaged(topic, id.1).await;
        }
    }

    /// A live replica that has all committed records, and not the same corruption.
    async fn peer_with_intact_batch(
        &self,
        partition: &Partition<E>,
        offset: Offset,
    ) -> Option<NodeId> {
        let image = self.cluster.image();
        // Older versions have no way to report a lost replica.
        if !MetadataVersion::of(&image).has_directories() {
            return None;
        }
        let complete = image.partition(partition.topic_id, partition.index)?.complete_replicas();
        let is_live_peer =
            |id: &NodeId| *id != self.cluster.node && image.active_epoch(*id).is_some();
        for peer in complete.filter(is_live_peer).collect::<Vec<_>>() {
            if self.is_intact_on(peer, partition, offset).await == Some(true) {
                return Some(peer);
            }
        }
        None
    }

    /// Reads the batch as a consumer, which followers serve, too. One that the peer does not have is either
    /// deleted or not committed.
    async fn is_intact_on(
        &self,
        peer: NodeId,
        partition: &Partition<E>,
        offset: Offset,
    ) -> Option<bool> {
        let wanted = FetchPartition {
            partition: partition.index,
            fetch_offset: offset.0,
            partition_max_bytes: 1,
            ..FetchPartition::default()
        };
        let (topic, topic_id) = (Text::new(&partition.topic), partition.topic_id);
        let topics = vec![FetchTopic { topic, topic_id, partitions: vec![wanted] }];
        let request =
            FetchRequest { max_bytes: 1, session_epoch: -1, topics, ..Default::default() };
        let (address, pool) = (self.cluster.address_of(peer)?, &self.cluster.peers);
        let (_, response) =
            pool.call_node(&address, "corrupt-batches", &request, PEER_WAIT_MAX).await.ok()?;
        let data = response.responses.into_iter().next()?.partitions.into_iter().next()?;
        let Records::Bytes(mut bytes) = data.records.unwrap_or_default() else { return None };
        Some(match ErrorCode::from_code(data.error_code)? {
            ErrorCode::None => {
                Batch::split(&mut bytes).ok()?.is_none_or(|it| it.verify_crc().is_ok())
            }
            code => matches!(code, ErrorCode::OffsetOutOfRange | ErrorCode::OffsetNotAvailable),
        })
    }
}

pub(super) fn log_unrepaired<E: Env>(partition: &Partition<E>, offset: Offset, error: &Corruption) {
    error!(target: LOG_TARGET, %partition, %offset, %error,
        "corrupt batch, and no in-sync replica has it intact: \
        readers and new replicas stop there; restore the segment, or delete the records up to it");
}
