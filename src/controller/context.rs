//! The input of a decision: the image with all decisions so far, the controller's configuration,
//! and random numbers. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{Instant, NodeId, Offset};
use ottla_client::envelope::Caller;
use ottla_config::layers::Layers;
use ottla_metadata::authorizer::Access;
use ottla_metadata::image::{ConfigOverrides, ConfigResource, MetadataImage};

use crate::heartbeat_scans::HeartbeatScans;
use crate::mutation_quota::MutationQuota;
use crate::quorum::raft::voter_changes::KRaftVersion;
use crate::sessions::Sessions;
use crate::topic_index::TopicIndex;

/// The input of `ControllerRequest::decide`.
pub struct Context<'a> {
    pub image: &'a MetadataImage,
    /// The index of the topics of `image`.
    pub(crate) index: &'a TopicIndex,
    /// Who sent the request, also if a broker forwarded it. `None` for the controller's own work.
    pub caller: Option<&'a Caller>,
    /// What the caller may do, by the ACLs of `image`.
    pub access: Access,
    pub has_authorizer: bool,
    /// The offset that the first record of the decision gets.
    pub next_offset: Offset,
    pub settings: &'a Settings,
    /// The configuration layers of the broker, with the dynamic ones from the image.
    pub layers: &'a Layers,
    pub sessions: &'a Sessions,
    /// The time up to which `sessions` has all heartbeats. Behind a long decision it is in the past.
    pub now: Instant,
    /// Milliseconds since 1970.
    pub wall_ms: i64,
    pub mutations: &'a mut MutationQuota,
    pub scans: &'a mut HeartbeatScans,
    /// It is in the quorum's own records, not in the image.
    pub kraft_version: KRaftVersion,
    /// The voters of the quorum, without this node.
    pub other_voters: &'a [NodeId],
    pub rng: &'a mut Rng,
    pub(crate) first_values: FirstValues,
}

/// Where the counters start that the controller hands out. Only a simulation has others than 0.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FirstValues {
    pub leader_epoch: i32,
    pub partition_epoch: i32,
    pub producer_id: i64,
}

impl Context<'_> {
    /// Why a request of this broker gets STALE_BROKER_EPOCH.
    pub(crate) fn describe_stale_epoch(&self, id: i32, epoch: i64) -> String {
        match self.image.broker(NodeId(id)).map(|broker| broker.epoch.0) {
            Some(current) => format!("broker {id} sent epoch {epoch}, but has epoch {current}"),
            None => format!("broker {id} is not registered"),
        }
    }
}

/// The configuration of this controller.
#[derive(Clone, Debug)]
pub struct Settings {
    pub node: NodeId,
    pub cluster_id: String,
    /// The layers that do not change while the process runs.
    pub layers: Layers,
    pub num_partitions: i32,
    /// `None` if `default.replication.factor` is not set.
    pub default_replication_factor: Option<i16>,
    pub delete_topics: bool,
    /// How often partitions are given back to their preferred leaders. `None`: only on request.
    pub balance_interval: Option<Duration>,
    /// The longest time without a new record, if there are other nodes. `None`: no bound.
    pub idle_interval: Option<Duration>,
}

impl Settings {
    /// The configuration layers, with the dynamic ones from `image`.
    pub fn layers_at(&self, image: &MetadataImage) -> Layers {
        self.layers_of(self.node, image)
    }

    /// The configuration layers of another broker. Its start-up configuration is unknown here, and is taken
    /// to be like that of this node.
    pub fn layers_of(&self, broker: NodeId, image: &MetadataImage) -> Layers {
        let mut layers = self.layers.clone();
        layers.set_cluster(owned_overrides(image.config(&ConfigResource::all_brokers())));
        layers.set_broker(owned_overrides(image.config(&ConfigResource::broker(broker))));
        layers
    }
}

pub fn owned_overrides(overrides: &ConfigOverrides) -> BTreeMap<String, String> {
    overrides.iter().map(|(name, value)| (name.to_string(), value.to_string())).cold_collect()
}

/// A random number generator. The same seed gives the same placement of replicas.
#[derive(Clone, Debug)]
pub struct Rng(u64);

impl Rng {
    pub fn new(seed: u64) -> Rng {
        Rng(seed)
    }

    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut bits = self.0;
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        bits ^ (bits >> 31)
    }

    /// A random number in `0..bound`.
    pub fn below(&mut self, bound: usize) -> usize {
        assert!(bound > 0, "nothing to choose from");
        (self.next_u64() % bound as u64) as usize
    }
}
