//! The cluster at one offset of the metadata log. Immutable once shared. Pure.
//!
//! Everything iterates in a fixed order. It holds all that a snapshot must contain.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use ottla_base::text::address::format_address;
use ottla_base::types::{
    BrokerEpoch, DirectoryId, IncarnationId, LeaderEpoch, NodeId, Offset, TopicId,
};
use ottla_config::checks::alter::ResourceType;
use ottla_config::checks::substitute::Substitute;

use crate::acls::Acls;
use crate::credentials::Credentials;
use crate::map::CowMap;
use crate::quotas::ClientQuotas;
use crate::topic::{PartitionRegistration, Topic};
use crate::unmanaged::UnmanagedRecords;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct MetadataImage {
    /// The position of this image in the metadata log.
    pub provenance: Provenance,
    pub features: BTreeMap<Arc<str>, i16>,
    pub brokers: BTreeMap<NodeId, Arc<BrokerRegistration>>,
    pub controllers: BTreeMap<NodeId, Arc<ControllerRegistration>>,
    pub topics: CowMap<TopicId, Arc<Topic>>,
    pub topic_ids: CowMap<Arc<str>, TopicId>,
    /// The number of all partitions, which is updated with each change.
    pub partition_count: u64,
    /// The options as they are stored. `config` gives those that are in force.
    pub configs: CowMap<ConfigResource, Arc<ConfigOverrides>>,
    /// The resources of `configs` that have an invalid value. `store_config` keeps both in step.
    pub substituted: CowMap<ConfigResource, Arc<Substituted>>,
    /// The first producer id that is not allocated yet.
    pub next_producer_id: i64,
    pub acls: Acls,
    pub credentials: Credentials,
    pub quotas: ClientQuotas,
    pub unmanaged: UnmanagedRecords,
}

pub type ConfigOverrides = BTreeMap<Arc<str>, Arc<str>>;

/// The options of a resource that stores invalid values.
#[derive(Debug, PartialEq)]
pub struct Substituted {
    pub in_force: ConfigOverrides,
    /// By the names of the invalid options.
    pub substitutes: BTreeMap<Arc<str>, Substitute>,
}

/// The position of an image in the log. Two images with different positions may have the same
/// contents.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Provenance {
    /// The first offset that the image does not contain.
    pub end: Offset,
    /// The leader epoch of the last record in the image.
    pub epoch: LeaderEpoch,
    /// The timestamp of the last record's batch, in milliseconds since 1970.
    pub timestamp_ms: i64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerRegistration {
    pub id: NodeId,
    pub epoch: BrokerEpoch,
    /// A random id for each start of the process.
    pub incarnation: IncarnationId,
    pub endpoints: Vec<Endpoint>,
    pub features: BTreeMap<Arc<str>, FeatureRange>,
    pub rack: Option<Arc<str>>,
    pub fenced: bool,
    pub in_controlled_shutdown: bool,
    pub is_migrating_zk: bool,
    pub directories: Vec<DirectoryId>,
    /// `None`: the broker's version does not report them.
    pub cordoned_directories: Option<Vec<DirectoryId>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ControllerRegistration {
    pub id: NodeId,
    pub incarnation: IncarnationId,
    pub zk_migration_ready: bool,
    pub endpoints: Vec<Endpoint>,
    pub features: BTreeMap<Arc<str>, FeatureRange>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// The listener's name.
    pub name: Arc<str>,
    pub host: Arc<str>,
    pub port: u16,
    /// 0 PLAINTEXT, 1 SSL, 2 SASL_PLAINTEXT, 3 SASL_SSL.
    pub security_protocol: i16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FeatureRange {
    pub min: i16,
    pub max: i16,
}

/// The resource that a configuration belongs to. Unknown types are stored too.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConfigResource {
    pub kind: i8,
    pub name: Arc<str>,
}

impl ConfigResource {
    pub const TOPIC: i8 = 2;
    pub const BROKER: i8 = 4;
    pub const BROKER_LOGGER: i8 = 8;
    pub const CLIENT_METRICS: i8 = 16;
    pub const GROUP: i8 = 32;

    /// The table of options for this type of resource; `None` if there is none.
    pub fn owner(&self) -> Option<ResourceType> {
        Some(match self.kind {
            ConfigResource::TOPIC => ResourceType::Topic,
            ConfigResource::BROKER => ResourceType::Broker,
            ConfigResource::CLIENT_METRICS => ResourceType::ClientMetrics,
            ConfigResource::GROUP => ResourceType::Group,
            _ => return None,
        })
    }

    pub fn new(kind: i8, name: &str) -> ConfigResource {
        ConfigResource { kind, name: name.into() }
    }

    pub fn topic(name: &str) -> ConfigResource {
        ConfigResource::new(ConfigResource::TOPIC, name)
    }

    pub fn broker(id: NodeId) -> ConfigResource {
        ConfigResource::new(ConfigResource::BROKER, &id.0.to_string())
    }

    /// `None` for other kinds, and for the default of all brokers.
    pub fn broker_id(&self) -> Option<NodeId> {
        let id = (self.kind == ConfigResource::BROKER).then(|| self.name.parse().ok());
        id.flatten().map(NodeId)
    }

    /// False for the options of another node.
    pub fn concerns(&self, node: NodeId) -> bool {
        self.broker_id().is_none_or(|id| id == node)
    }

    /// The default of all brokers: the empty name.
    pub fn all_brokers() -> ConfigResource {
        ConfigResource::new(ConfigResource::BROKER, "")
    }
}

impl fmt::Display for ConfigResource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.name;
        match self.kind {
            ConfigResource::TOPIC => write!(f, "topic {name}"),
            ConfigResource::BROKER if name.is_empty() => f.write_str("all brokers"),
            ConfigResource::BROKER => write!(f, "broker {name}"),
            ConfigResource::GROUP => write!(f, "group {name}"),
            _ => write!(f, "subscription {name}"),
        }
    }
}

impl MetadataImage {
    pub fn topic(&self, name: &str) -> Option<&Arc<Topic>> {
        let id = self.topic_ids.get(name)?;
        Some(self.topics.get(id).expect("every name points at a topic"))
    }

    pub fn topic_by_id(&self, id: TopicId) -> Option<&Arc<Topic>> {
        self.topics.get(&id)
    }

    pub fn partition(&self, id: TopicId, index: i32) -> Option<&Arc<PartitionRegistration>> {
        self.topics.get(&id)?.partition(index)
    }

    /// The topics in the order of their names, from `start` on.
    pub fn topics_by_name(&self, start: Bound<&str>) -> impl Iterator<Item = &Arc<Topic>> {
        let topic = |id| self.topics.get(id).expect("every name points at a topic");
        self.topic_ids.range_from(start).map(move |(_, id)| topic(id))
    }

    pub fn broker(&self, id: NodeId) -> Option<&Arc<BrokerRegistration>> {
        self.brokers.get(&id)
    }

    /// The epoch of an active broker. `None` if the broker must not lead or be in sync.
    pub fn active_epoch(&self, id: NodeId) -> Option<BrokerEpoch> {
        self.broker(id).filter(|broker| broker.is_active()).map(|broker| broker.epoch)
    }

    /// Brokers that clients can connect to.
    pub fn brokers_alive(&self) -> impl Iterator<Item = &Arc<BrokerRegistration>> {
        self.brokers.values().filter(|broker| !broker.fenced)
    }

    /// The overrides that are in force on exactly this resource; empty when there are none.
    pub fn config(&self, resource: &ConfigResource) -> &ConfigOverrides {
        match self.substituted.get(resource) {
            Some(substituted) => &substituted.in_force,
            None => self.stored_config(resource),
        }
    }

    /// The overrides of this resource as they were written, also the invalid ones.
    pub fn stored_config(&self, resource: &ConfigResource) -> &ConfigOverrides {
        static NONE: ConfigOverrides = BTreeMap::new();
        self.configs.get(resource).map_or(&NONE, |overrides| overrides)
    }

    /// One override of a topic.
    pub fn topic_config(&self, topic: &str, key: &str) -> Option<&str> {
        self.config(&ConfigResource::topic(topic)).get(key).map(|value| &**value)
    }

    /// The value of `mirror.source`, if the topic is a mirror.
    pub fn mirror_source(&self, topic: &str) -> Option<&str> {
        self.topic_config(topic, ottla_config::values::mirror::SOURCE).map(str::trim)
    }

    /// The dynamic value of an option for `broker`: its own override, or else that of all brokers.
    pub fn broker_config(&self, broker: NodeId, key: &str) -> Option<&str> {
        let own = self.config(&ConfigResource::broker(broker)).get(key);
        own.or_else(|| self.config(&ConfigResource::all_brokers()).get(key)).map(|value| &**value)
    }

    /// 0 when the feature is not finalized.
    pub fn feature(&self, name: &str) -> i16 {
        self.features.get(name).copied().unwrap_or(0)
    }

    /// Whether eligible leader replicas are tracked (KIP-966).
    pub fn elr_enabled(&self) -> bool {
        self.feature("eligible.leader.replicas.version") >= 1
    }

    /// Whether both images describe the same cluster. Their positions in the log may differ.
    pub fn has_same_contents(&self, other: &MetadataImage) -> bool {
        MetadataImage { provenance: other.provenance, ..self.clone() } == *other
    }
}

impl BrokerRegistration {
    /// Its endpoints, for a message.
    pub fn addresses(&self) -> String {
        let addresses = self.endpoints.iter().map(|it| format_address(&it.host, it.port));
        addresses.collect::<Vec<_>>().join(", ")
    }

    /// A restore has registered this broker, and no process has done so since.
    pub fn has_never_run(&self) -> bool {
        self.epoch.0 == 0 && self.endpoints.is_empty()
    }

    /// An active broker may lead partitions and be in an ISR.
    pub fn is_active(&self) -> bool {
        !self.fenced && !self.in_controlled_shutdown
    }

    pub fn endpoint(&self, listener: &str) -> Option<&Endpoint> {
        self.endpoints.iter().find(|endpoint| &*endpoint.name == listener)
    }
}
