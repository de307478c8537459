//! A broker that cannot follow the metadata asks the other replicas whether its leader epochs are over.
//!
//! It may be cut off from the controllers, or its disk may hang. Either way it would go on acknowledging records
//! that the next leader never gets. If there is no controller at all, no epoch ends, and it serves on.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ottla_base::{info, warn};

use crate::broker::Broker;
use crate::broker::isolation::IsolationCheck;
use crate::directory::name::TopicPartition;
use crate::env::Env;
use crate::env::clock::Clock;
use crate::env::nonblocking::NodeMutex;
use crate::metadata::image::MetadataImage;
use crate::protocol::error::ErrorCode;
use crate::protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use crate::protocol::messages::offset_for_leader_epoch_response::OffsetForLeaderEpochResponse;
use crate::protocol::wire::Text;
use crate::types::{Instant, NodeId};

const INTERVAL: Duration = Duration::from_millis(500);
const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(2);
/// Bounds the load on a peer while the quorum is lost.
const PAUSE_PER_PARTITION: Duration = Duration::from_micros(100);

pub(super) struct EpochCheck {
    broker: Arc<Broker>,
    /// The peers for which a task is running.
    busy_peers: NodeMutex<BTreeSet<NodeId>>,
    isolation: Arc<IsolationCheck>,
    is_verifying: AtomicBool,
}

impl EpochCheck {
    pub fn new(broker: Arc<Broker>) -> Arc<EpochCheck> {
        let isolation = IsolationCheck::new(broker.clone());
        let is_verifying = AtomicBool::new(false);
        Arc::new(EpochCheck { broker, busy_peers: NodeMutex::default(), isolation, is_verifying })
    }

    /// Runs `work`. From `due` on, the peers are asked meanwhile.
    pub async fn during<T>(self: &Arc<Self>, mut due: Instant, work: impl Future<Output = T>) -> T {
        let clock = self.broker.env().clock();
        if clock.now() < due {
            self.isolation.on_contact();
            self.start_verification();
        }

        let mut work = std::pin::pin!(work);
        loop {
            if clock.now() >= due {
                self.ask_all_peers();
                self.isolation.on_metadata_overdue();
                due = clock.now().after(INTERVAL);
            }
            tokio::select! {
                biased;
                done = &mut work => return done,
                () = clock.sleep_until(due) => {}
            }
        }
    }

    fn start_verification(self: &Arc<Self>) {
        if !self.has_ended_epochs() || self.is_verifying.swap(true, Ordering::Relaxed) {
            return;
        }

        let check = self.clone();
        self.broker.env().spawn("verify-epochs", async move {
            // The next image usually replaces them.
            check.broker.env().clock().sleep(INTERVAL).await;
            if check.has_ended_epochs() {
                check.verify().await;
            }
            check.is_verifying.store(false, Ordering::Relaxed);
        });
    }

    fn has_ended_epochs(&self) -> bool {
        self.broker.storage.ended_epochs.outdates(&self.broker.image())
    }

    /// The request names topics without their ids, so a peer that lags may have answered for a deleted topic of the
    /// same name. An epoch that is still in an image from after that answer has not ended.
    async fn verify(&self) {
        let broker = &self.broker;
        let reported = broker.storage.ended_epochs.all();
        if broker.cluster.current_image().await.is_err() {
            return;
        }

        let _locked = broker.storage.lock_replicas().await;
        if broker.storage.ended_epochs.withdraw(&reported) {
            info!(
                "the metadata is current, and has leaders that a peer took for replaced: they serve again"
            );
            broker.coordinators.follow_coordinators(&broker.image());
        }
    }

    fn ask_all_peers(self: &Arc<Self>) {
        for &peer in self.broker.image().brokers.keys() {
            if peer == self.broker.node() || !self.busy_peers.lock().insert(peer) {
                continue;
            }
            let check = self.clone();
            self.broker.env().spawn("check-epochs", async move {
                check.ask(peer).await;
                check.busy_peers.lock().remove(&peer);
            });
        }
    }

    async fn ask(&self, peer: NodeId) {
        let cluster = &self.broker.cluster;
        let image = cluster.image();
        let request = request_for(&image, cluster.node, peer);
        let count: usize = request.topics.iter().map(|topic| topic.partitions.len()).sum();
        let Some(address) = cluster.address_of(peer).filter(|_| count > 0) else { return };

        let call = cluster.peers.call_node(&address, "check-epochs", &request, RESPONSE_WAIT_MAX);
        if let Ok((_, response)) = call.await {
            self.on_response(peer, &image, &response);
        }

        cluster.env.clock().sleep(PAUSE_PER_PARTITION * count as u32).await;
    }

    /// `image` has the epochs of the request.
    fn on_response(
        &self,
        peer: NodeId,
        image: &MetadataImage,
        response: &OffsetForLeaderEpochResponse,
    ) {
        let broker = &self.broker;
        let current = broker.image();
        let mut ended = Vec::new();
        let mut deposed = Vec::new();
        for result in &response.topics {
            let Some(topic) = image.topic(&result.topic) else { continue };
            let fenced = result
                .partitions
                .iter()
                .filter(|end| end.error_code == ErrorCode::FencedLeaderEpoch.code());
            for index in fenced.map(|end| end.partition) {
                let Some(sent) = topic.partition(index) else { continue };
                let is_published = current
                    .partition(topic.id, index)
                    .is_some_and(|now| now.leader_epoch == sent.leader_epoch);
                if !is_published
                    || broker.storage.ended_epochs.contains((topic.id, index), sent.leader_epoch)
                {
                    continue;
                }

                ended.push(((topic.id, index), sent.leader_epoch));
                if sent.leader == Some(broker.node()) {
                    deposed.push(TopicPartition::new(&*topic.name, index));
                }
            }
        }
        broker.storage.ended_epochs.add(&ended);

        let Some(first) = deposed.first() else { return };
        warn!(partitions = deposed.len(), %first, peer = peer.0,
            "this broker cannot follow the metadata, and others lead its partitions now: check its \
            disks, and its connection to the controllers");
        broker.open_connections.close_all();
        for name in &deposed {
            broker.coordinators.resign(name);
        }
    }
}

/// Names the partitions that both brokers have. A replica that knows a later epoch answers FENCED_LEADER_EPOCH,
/// whether it leads or not.
fn request_for(image: &MetadataImage, node: NodeId, peer: NodeId) -> OffsetForLeaderEpochRequest {
    let mut topics = Vec::new();
    for topic in image.topics.values() {
        let shared = topic
            .partitions
            .iter()
            .filter(|(_, known)| known.replicas.contains(&node) && known.replicas.contains(&peer));
        let partitions: Vec<_> = shared
            .map(|(&partition, known)| OffsetForLeaderPartition {
                partition,
                current_leader_epoch: known.leader_epoch.0,
                leader_epoch: -1,
            })
            .collect();
        if !partitions.is_empty() {
            topics.push(OffsetForLeaderTopic { topic: Text::new(&topic.name), partitions });
        }
    }
    OffsetForLeaderEpochRequest { replica_id: node.0, topics }
}
