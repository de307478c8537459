//! What each part of a broker knows of its cluster, and how it reaches the other nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_base::env::shards::Shards;
use ottla_base::types::{BrokerEpoch, Instant, NodeId};
use ottla_client::CallError;
use ottla_client::connection::Connection;
use ottla_client::pool::{ConnectionPool, Peer};
use ottla_config::settings::Settings;
use ottla_controller::handle::ControllerHandle;
use ottla_controller::quorum::driver::Quorum;
use ottla_controller::replication_factor;
use ottla_metadata::handle::MetadataHandle;
use ottla_metadata::image::MetadataImage;
use ottla_security::budget::{Budget, Spender};
use ottla_security::codec_memory::CodecMemory;

use crate::peers::contacts::Contacts;
use crate::peers::turns::Turns;

pub struct ClusterView {
    pub env: DynEnv,
    pub node: NodeId,
    /// The broker epoch of the last registration; -1 before the first one.
    pub epoch: AtomicI64,
    pub metadata: MetadataHandle,
    pub controller: ControllerHandle,
    pub quorum: Quorum,
    /// The connections to other brokers. Those to controllers are the quorum's.
    pub peers: ConnectionPool<DynEnv>,
    pub settings: Arc<ArcSwap<Settings>>,
    pub contacts: Shards<Contacts>,
    pub record_threads: Budget,
    pub codec_memory: CodecMemory,
}

impl ClusterView {
    /// The published metadata: all partitions of this broker in it are open.
    pub fn image(&self) -> Arc<MetadataImage> {
        self.metadata.image()
    }

    pub fn settings(&self) -> Arc<Settings> {
        self.settings.load_full()
    }

    pub fn epoch(&self) -> BrokerEpoch {
        BrokerEpoch(self.epoch.load(Ordering::Relaxed))
    }

    /// For work on users' stored records, which must not hold up the node's own.
    pub fn record_turns(&self, spender: Spender) -> Turns<'_> {
        Turns { env: &self.env, budget: &self.record_threads, spender }
    }

    /// Whether this node is the only one of its cluster.
    pub fn is_alone(&self) -> bool {
        self.image().brokers.len() == 1 && self.quorum.describe().voters.len() == 1
    }

    /// The replicas that a new topic gets if no option has a number.
    pub fn default_replication_factor(&self) -> usize {
        let other_voters = Vec::from_iter(self.quorum.other_voters().iter().map(|voter| voter.id));
        replication_factor::by_default(&self.image(), &other_voters, &self.settings().layers)
    }

    /// To be called for each fetch of a follower, and each response of a leader.
    pub fn on_heard(&self, broker: NodeId) {
        if self.image().broker(broker).is_some() {
            self.contacts.lock(broker.0.cast_unsigned()).on_heard(broker, self.env.clock().now());
        }
    }

    pub(crate) fn has_heard_any(&self, within: Duration, now: Instant) -> bool {
        self.contacts.each().any(|contacts| contacts.has_heard_any(within, now))
    }

    /// The ids of the brokers that were heard within `timeout`, and of those that were not.
    pub(crate) fn heard_and_silent(&self, timeout: Duration) -> (Vec<i32>, Vec<i32>) {
        let now = self.env.clock().now();
        let mut heard = Vec::new();
        let mut silent = Vec::new();
        for mut contacts in self.contacts.each() {
            let (more_heard, more_silent) = contacts.heard_and_silent(timeout, now);
            heard.extend(more_heard);
            silent.extend(more_silent);
        }
        (heard, silent)
    }

    /// The listener of a broker that brokers use among themselves.
    pub fn address_of(&self, broker: NodeId) -> Option<Peer> {
        let listener = self.settings().config.inter_broker_listener();
        let image = self.image();
        let endpoint = image.broker(broker)?.endpoint(&listener)?;
        Some(Peer { id: broker, address: (endpoint.host.to_string(), endpoint.port) })
    }

    /// A new connection to the listener that brokers use among themselves. `None` if `node` has none.
    pub async fn connect_to_broker(
        &self,
        node: NodeId,
    ) -> Option<Result<Connection<DynEnv>, CallError>> {
        let peer: Peer = self.address_of(node)?;
        Some(self.peers.connect(&peer).await)
    }

    /// Ends the calls to brokers that were fenced, removed or restarted since the published image. Fetches
    /// and transaction markers would otherwise wait for a dead connection, and all later ones behind them.
    pub fn abort_calls_to_fenced(&self, next: &MetadataImage) {
        for broker in self.image().brokers_alive() {
            if next.broker(broker.id).is_none_or(|now| now.fenced || now.epoch != broker.epoch)
                && let Some(address) = self.address_of(broker.id)
            {
                self.peers.abort_calls_to_node(&address);
            }
        }
    }
}
