//! A broker that cannot follow the metadata asks the other replicas whether its leader epochs are over.
//!
//! It may be cut off from the controllers, or its disk may hang. Either way it would hold its
//! clients until their timeouts, and send them back to itself. If there is no controller at all, no
//! epoch ends, and it serves on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::nonblocking::NodeMutex;
use ottla_base::types::{Instant, NodeId};
use ottla_metadata::image::MetadataImage;
use ottla_metadata::topic::Topic;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use ottla_protocol::messages::offset_for_leader_epoch_response::OffsetForLeaderEpochResponse;
use ottla_protocol::wire::Text;
use ottla_storage::directory::name::TopicPartition;
use tracing::{info, warn};

use crate::Broker;
use crate::membership::isolation::IsolationCheck;

const INTERVAL: Duration = Duration::from_millis(500);
const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(2);
/// Bounds the load on a peer while the quorum is lost.
const PAUSE_PER_PARTITION: Duration = Duration::from_micros(100);

pub(crate) struct EpochCheck {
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
        let image = self.broker.image();
        for (peer, request) in requests_by_peer(&image, self.broker.node()) {
            if !self.busy_peers.lock().insert(peer) {
                continue;
            }

            let check = self.clone();
            let image = image.clone();
            self.broker.env().spawn("check-epochs", async move {
                check.ask(peer, &image, request).await;
                check.busy_peers.lock().remove(&peer);
            });
        }
    }

    /// `image` has the epochs of the request.
    async fn ask(&self, peer: NodeId, image: &MetadataImage, request: OffsetForLeaderEpochRequest) {
        let cluster = &self.broker.cluster;
        let Some(address) = cluster.address_of(peer) else { return };

        let call = cluster.peers.call_node(&address, "check-epochs", &request, RESPONSE_WAIT_MAX);
        if let Ok((_, response)) = call.await {
            self.on_response(peer, image, &response);
        }

        let count: usize = request.topics.iter().map(|topic| topic.partitions.len()).sum();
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

/// For each registered peer, the partitions that it shares with `node`. A replica that knows a
/// later epoch answers FENCED_LEADER_EPOCH, whether it leads or not.
///
/// One pass serves all peers. Every broker does this twice a second during an outage, on a thread
/// that also serves clients and applies the metadata.
fn requests_by_peer(
    image: &MetadataImage,
    node: NodeId,
) -> BTreeMap<NodeId, OffsetForLeaderEpochRequest> {
    let mut requests = BTreeMap::new();
    for topic in image.topics.values() {
        for (peer, partitions) in shared_partitions(topic, node) {
            let empty = || OffsetForLeaderEpochRequest { replica_id: node.0, topics: Vec::new() };
            let shared = OffsetForLeaderTopic { topic: Text::new(&topic.name), partitions };
            requests.entry(peer).or_insert_with(empty).topics.push(shared);
        }
    }

    requests.retain(|peer, _| image.brokers.contains_key(peer));
    requests
}

fn shared_partitions(
    topic: &Topic,
    node: NodeId,
) -> BTreeMap<NodeId, Vec<OffsetForLeaderPartition>> {
    let mut by_peer: BTreeMap<NodeId, Vec<_>> = BTreeMap::new();
    let own = topic.partitions.iter().filter(|(_, known)| known.replicas.contains(&node));
    for (&partition, known) in own {
        for &peer in known.replicas.iter().filter(|&&replica| replica != node) {
            by_peer.entry(peer).or_default().push(OffsetForLeaderPartition {
                partition,
                current_leader_epoch: known.leader_epoch.0,
                leader_epoch: -1,
            });
        }
    }
    by_peer
}

#[cfg(test)]
mod tests {
    use ottla_base::limits::steps;
    use ottla_controller::testing::TestController;

    use super::*;

    #[test]
    fn each_peer_is_asked_for_the_partitions_that_it_shares() {
        let mut cluster = TestController::with_brokers(4);
        cluster.create("t", &[&[1, 2], &[3, 1], &[2, 4], &[2, 1]]);

        let requests = requests_by_peer(&cluster.image, NodeId(1));

        let asked = requests.iter().map(|(peer, request)| {
            let [topic] = &request.topics[..] else { panic!("a topic is named once") };
            (peer.0, Vec::from_iter(topic.partitions.iter().map(|asked| asked.partition)))
        });
        assert_eq!(Vec::from_iter(asked), [(2, vec![0, 3]), (3, vec![1])]);
    }

    #[test]
    fn a_round_looks_at_each_partition_once_however_many_peers_there_are() {
        const PARTITIONS: usize = 200;

        for brokers in [3, 30] {
            let mut cluster = TestController::with_brokers(brokers);
            let pairs = (2..=brokers).cycle().take(PARTITIONS).map(|peer| [1, peer]);
            let pairs = Vec::from_iter(pairs);
            cluster.create("t", &Vec::from_iter(pairs.iter().map(|pair| &pair[..])));

            let mut peers = 0;
            let visited =
                steps::measure(|| peers = requests_by_peer(&cluster.image, NodeId(1)).len());

            assert_eq!((peers, visited), (brokers as usize - 1, 1 + PARTITIONS as u64));
        }
    }
}
