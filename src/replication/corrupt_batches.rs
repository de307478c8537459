//! Finds corrupt batches in the logs that this broker leads, and has such a replica replaced (decision 0044).
//!
//! A follower refuses a corrupt batch and fetches it again, so the leader verifies what is fetched repeatedly. If
//! another complete replica has the batch intact, this one is given up: it is reported as lost, and leads until
//! the controller has elected another. Then it is closed, and `damaged_replicas` sets it aside.
//!
//! **Invariant.** A replica is given up only while it leads, and does not fetch from then on. So no leader can
//! add it to the in-sync set for records that are about to be set aside.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::Notify;
use tracing::error;

use self::repeated_reads::RepeatedReads;
use crate::env::Env;
use crate::env::clock::Clock;
use crate::metadata::image::MetadataImage;
use crate::metadata::record::MetadataVersion;
use crate::metadata::topic::DIRECTORY_LOST;
use crate::partition::Partition;
use crate::protocol::error::ErrorCode;
use crate::protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use crate::protocol::records::batch::Batch;
use crate::protocol::wire::{Records, Text};
use crate::replication::damaged_replicas::{ReplicaRepair, is_replaceable, must_report};
use crate::types::retry_warning::RetryWarning;
use crate::types::{Instant, NodeId, Offset, TopicIdPartition};

mod repeated_reads;

const LOG_TARGET: &str = "ottla::broker::corrupt_batches";

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const PEER_WAIT_MAX: Duration = Duration::from_secs(2);
/// For each partition, while its corrupt batch cannot be repaired.
const ERROR_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct CorruptBatches {
    state: Mutex<State>,
    suspected: Notify,
    /// The controller may not know the directory of a replica any more.
    pub directory_lost: Notify,
}

#[derive(Default)]
struct State {
    reads: RepeatedReads,
    /// Offsets to verify.
    suspects: BTreeMap<TopicIdPartition, Offset>,
    /// Replicas that wait for another leader, with the offset of their corrupt batch.
    given_up: BTreeMap<TopicIdPartition, Offset>,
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

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics while it holds the state")
    }
}

impl<E: Env> ReplicaRepair<E> {
    /// To be called when a follower got records from `offset` on, or when any read there has failed.
    pub(crate) fn on_read(&self, id: TopicIdPartition, follower: Option<NodeId>, offset: Offset) {
        let now = self.cluster.env.clock().now();
        let is_repeated = self.corrupt_batches.lock().reads.on_read(id, follower, offset, now);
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
            for (&id, &offset) in &given_up {
                self.report_given_up(id, offset, &mut warning).await;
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
        if let Some(peer) = self.peer_with_intact_batch(&partition, offset).await {
            // Under the lock, so that `update_fetcher` sees the entry when the replica stops leading.
            let mut state = self.corrupt_batches.lock();
            if partition.is_serving_leader() {
                error!(target: LOG_TARGET, %partition, %offset, %error, intact_on = peer.0,
                    "corrupt batch: another replica takes over, and this one is copied again");
                state.given_up.insert(id, offset);
            }
            return;
        }
        let now = self.cluster.env.clock().now();
        logged_at.retain(|_, at| now.since(*at) < ERROR_INTERVAL);
        logged_at.entry(id).or_insert_with(|| {
            error!(target: LOG_TARGET, %partition, %offset, %error,
                "corrupt batch, and no in-sync replica has it intact: \
                readers and new replicas stop there; restore the segment, or delete the records up to it");
            now
        });
    }

    /// Asks the controller for another leader. A replica that cannot be replaced any more is kept.
    async fn report_given_up(
        self: &Arc<Self>,
        id: TopicIdPartition,
        offset: Offset,
        warning: &mut RetryWarning,
    ) {
        let (image, hosted) = (self.cluster.image(), self.storage.partitions.get(id));
        if let Some((partition, registration)) = hosted.as_ref().zip(image.partition(id.0, id.1)) {
            if is_replaceable(registration, self.cluster.node) {
                // `close_given_up` follows each image.
                return;
            }
            if self.peer_with_intact_batch(partition, offset).await.is_some() {
                if must_report(registration, self.cluster.node, |peer| {
                    image.active_epoch(peer).is_some()
                }) {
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
        let is_replaced = |id: &TopicIdPartition, _: &mut Offset| {
            image.partition(id.0, id.1).is_none_or(|it| {
                !it.replicas.contains(&self.cluster.node) || is_replaceable(it, self.cluster.node)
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
