//! The metadata of a restored cluster, and which records its disks get. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{
    BrokerEpoch, IncarnationId, LeaderEpoch, NodeId, Offset, TopicId, TopicIdPartition, Uuid,
};
use ottla_config::checks::lifetimes::Lifetimes;
use ottla_config::layers::Layers;
use ottla_config::tables::broker::BrokerConfig;
use ottla_config::values::mirror;
use ottla_config::values::replicas::MIN_ISR;
use ottla_config::values::store::{
    CLUSTER_FACTS, RESTORE_ID, RESTORE_PRODUCER_ID_MIN, RESTORE_SOURCES, RETENTION_PAUSED,
    STORE_ID, TIERED,
};
use ottla_controller::features;
use ottla_controller::min_isr::MinIsrRule;
use ottla_controller::replication_factor::{self, FewReplicas};
use ottla_metadata::backup_options::RESTORE_EPOCH_JUMP;
use ottla_metadata::image::{BrokerRegistration, ConfigOverrides, ConfigResource, MetadataImage};
use ottla_metadata::image_writer;
use ottla_metadata::topic::{DIRECTORY_UNASSIGNED, PartitionRegistration, Topic};
use ottla_protocol::messages::MetadataRecord;
use ottla_storage::remote::point::RestorePoint;
use ottla_storage::remote::point_reader::StoredLog;
use serde::Serialize;
use siphasher::sip128::SipHasher;

/// Clients may know producer ids from after the restore point.
const PRODUCER_ID_JUMP: i64 = 1_000_000_000;
/// A partition whose end is unknown goes on so many offsets later, because groups may be ahead of
/// its last known end. One batch can span them.
pub const OFFSET_JUMP: i32 = 2_000_000_000;
/// They name the brokers of the old cluster.
const DROPPED_OPTIONS: [&str; 2] =
    ["leader.replication.throttled.replicas", "follower.replication.throttled.replicas"];

/// The same on each node.
#[derive(Clone, Debug, Default, Serialize)]
pub struct RestoreOptions {
    pub brokers: BTreeSet<NodeId>,
    /// All records go to the disks, also if the new cluster has a store.
    pub downloads: bool,
    /// Topics that were not tiered become so, and their older records are not downloaded.
    pub starts_fast: bool,
    /// Only this topic, under the second name.
    pub topic: Option<(String, String)>,
    /// These topics come back without their records.
    pub excluded: BTreeSet<String>,
    /// Records that cannot be read are left out.
    pub skips_damaged: bool,
}

pub(super) struct RestoreLayout {
    /// Nodes that were restored in different ways have different ones, and so do not join each other.
    pub id: String,
    pub image: MetadataImage,
    /// The topics whose older records stay in the store.
    pub tiered: BTreeSet<TopicId>,
    /// The partitions that go on after `OFFSET_JUMP`.
    pub jumping: BTreeSet<TopicIdPartition>,
}

impl RestoreLayout {
    pub fn new(
        point: &RestorePoint,
        old: &MetadataImage,
        options: &RestoreOptions,
        config: &BrokerConfig,
    ) -> RestoreLayout {
        let RestoreOptions { brokers, downloads, topic: only, .. } = options;
        let store = config.object_store_url.as_ref().map(|it| &it.0);
        assert!(!brokers.is_empty(), "a cluster has a broker");
        let id = layout_id(point, options, store);
        let image = MetadataImage {
            brokers: brokers.iter().map(|&id| (id, Arc::new(awaited_broker(id)))).cold_collect(),
            controllers: BTreeMap::new(),
            topics: Default::default(),
            configs: Default::default(),
            substituted: Default::default(),
            next_producer_id: point.next_producer_id + PRODUCER_ID_JUMP,
            ..old.clone()
        };
        let jumping = jumping_partitions(point, old);
        let mut layout =
            RestoreLayout { id: id.to_string(), image, tiered: BTreeSet::new(), jumping };
        for (resource, overrides) in old
            .configs
            .iter()
            .filter(|(it, _)| it.kind != ConfigResource::TOPIC && it.broker_id().is_none())
        {
            layout.configure(resource.clone(), overrides, None);
        }
        let cluster = ConfigResource::all_brokers();
        layout.configure(
            cluster.clone(),
            old.stored_config(&cluster),
            Some((RETENTION_PAUSED, true)),
        );
        let mut placed = 0;
        for topic in
            old.topics.values().filter(|it| only.as_ref().is_none_or(|only| only.0 == *it.name))
        {
            let name = only.as_ref().map_or(topic.name.clone(), |it| it.1.as_str().into());
            let logs =
                || point.partitions.range((topic.id, 0)..=(topic.id, i32::MAX)).map(|it| it.1);
            let has_segments =
                logs().any(|it| it.cut.start < it.segments_end.min(it.cut.stable_end));
            let is_compacted = logs().any(|it| it.is_compacted)
                || old
                    .topic_config(&topic.name, "cleanup.policy")
                    .is_some_and(|it| it.contains("compact"));
            let is_tiered = store.is_some()
                && !downloads
                && (options.starts_fast || old.has_remote_storage(&topic.name))
                && has_segments
                && !options.excluded.contains(&*topic.name)
                && !is_compacted
                && !Topic::is_internal(&name);
            layout.tiered.extend(is_tiered.then_some(topic.id));
            let change = (is_tiered || store.is_none()).then_some((TIERED, is_tiered));
            // A single topic gets markers for its open transactions, at offsets of a mirror's source.
            let mut overrides = old.stored_config(&ConfigResource::topic(&topic.name)).clone();
            overrides.retain(|option, _| only.is_none() || **option != *mirror::SOURCE);
            let replicas_min = replicas_min(old, topic, brokers.len());
            let mut new = Topic { id: topic.id, name, partitions: Default::default() };
            for (&index, partition) in topic.partitions.iter() {
                let are_old = old.brokers.keys().eq(brokers);
                new.set_partition(index, place(partition, brokers, placed, are_old, replicas_min));
                placed += 1;
            }
            if new.replication_factor() != topic.replication_factor() {
                derive_min_isr(&mut overrides, &new, old, brokers.len());
            }
            layout.configure(ConfigResource::topic(&new.name), &overrides, change);
            layout.image.topics.insert(new.id, Arc::new(new));
        }
        layout
    }

    /// Notes what the new cluster must know of its restore. `sources` are the stores that its segments may be in.
    pub fn with_facts(mut self, config: &BrokerConfig, sources: &[&str]) -> RestoreLayout {
        let cluster = ConfigResource::all_brokers();
        let mut overrides = self.image.stored_config(&cluster).clone();
        let mut set = |name: &str, value: &str| overrides.insert(name.into(), value.into());

        set(RESTORE_ID, &self.id);
        set(RESTORE_PRODUCER_ID_MIN, &self.image.next_producer_id.to_string());
        if config.object_store_url.is_some() {
            set(STORE_ID, &self.id);
        }
        if !self.tiered.is_empty() {
            set(RESTORE_SOURCES, &sources.join(", "));
        }

        self.image.store_config(cluster, overrides);
        self
    }

    /// Sets these options for all brokers.
    pub fn with_lifetimes(mut self, lifetimes: &Lifetimes) -> RestoreLayout {
        let cluster = ConfigResource::all_brokers();
        let mut overrides = self.image.stored_config(&cluster).clone();
        overrides.extend(
            lifetimes.iter().map(|(name, value)| (name.as_str().into(), value.as_str().into())),
        );
        self.image.store_config(cluster, overrides);
        self
    }

    /// `flag` is set to true, or removed.
    fn configure(
        &mut self,
        resource: ConfigResource,
        old: &ConfigOverrides,
        flag: Option<(&str, bool)>,
    ) {
        let mut overrides = old.clone();
        overrides.retain(|name, _| {
            !DROPPED_OPTIONS.contains(&&**name)
                && !CLUSTER_FACTS.contains(&&**name)
                && flag.is_none_or(|it| *it.0 != **name)
        });
        overrides.extend(flag.filter(|it| it.1).map(|it| (it.0.into(), "true".into())));
        self.image.store_config(resource, overrides);
    }

    pub fn records(&self) -> Vec<MetadataRecord> {
        let mut image = self.image.clone();
        // A format would give a feature that is off its default.
        for feature in features::FEATURES.iter().filter(|it| it.name != features::KRAFT_VERSION) {
            image.features.entry(feature.name.into()).or_insert(0);
        }
        image_writer::records(&image)
    }

    /// The disks have all open transactions, and all after them.
    pub fn local_start(&self, log: &StoredLog) -> Offset {
        if !self.tiered.contains(&log.id.0) {
            return log.cut.start;
        }

        // A merged segment may go on with records from after the point, which the new store must not get.
        let merged = log.segments.last().filter(|last| last.is_rewritten());
        log.decided_end().min(merged.map_or(log.cut.end, |last| last.start.max(log.cut.start)))
    }
}

/// No group reads the topics of the coordinators and of the registry.
fn jumping_partitions(point: &RestorePoint, old: &MetadataImage) -> BTreeSet<TopicIdPartition> {
    let has_groups = |name: &str| !Topic::is_internal(name) && old.registry_owner(name).is_none();

    let mut jumping = point.unknown_ends(old);
    jumping.retain(|(id, _)| old.topic_by_id(*id).is_some_and(|topic| has_groups(&topic.name)));
    jumping
}

fn layout_id(point: &RestorePoint, options: &RestoreOptions, store: Option<&String>) -> Uuid {
    let inputs =
        postcard::to_vec(&(point.id, point.metadata, options, store)).expect("a vector takes all");
    let mut key = 0;
    Uuid::random(|| {
        key += 1;
        SipHasher::new_with_keys(key, 0).hash(&inputs).h1
    })
}

/// A broker that the controller does not know would count as one that has lost its records.
fn awaited_broker(id: NodeId) -> BrokerRegistration {
    BrokerRegistration {
        id,
        epoch: BrokerEpoch(0),
        incarnation: IncarnationId::ZERO,
        endpoints: Vec::new(),
        features: features::supported(),
        rack: None,
        fenced: true,
        in_controlled_shutdown: false,
        is_migrating_zk: false,
        directories: Vec::new(),
        cordoned_directories: Some(Vec::new()),
    }
}

/// A topic gets more replicas than it had if only the size of the old cluster kept them low. No
/// option has a say, because all nodes must come to the same layout.
fn replicas_min(old: &MetadataImage, topic: &Topic, brokers: usize) -> usize {
    match replication_factor::few_replicas(old, topic, brokers, &Layers::default()) {
        Some(FewReplicas::Unintended { wanted }) if brokers > old.brokers.len() => wanted,
        _ => 1,
    }
}

/// Gives a topic whose replication factor has changed the value that a controller would derive.
/// The new controller corrects it if the nodes' files have another.
fn derive_min_isr(
    options: &mut ConfigOverrides,
    topic: &Topic,
    old: &MetadataImage,
    brokers: usize,
) {
    let stored = options.remove(MIN_ISR);
    let rule = MinIsrRule { brokers, ..MinIsrRule::new(old, None) };
    let value = rule.after_resize(&topic.name, stored.as_deref(), topic.replication_factor());
    options.extend(value.map(|value| (MIN_ISR.into(), value.into())));
}

/// A cluster with the old brokers keeps their places, and so their racks.
fn place(
    old: &PartitionRegistration,
    brokers: &BTreeSet<NodeId>,
    number: usize,
    are_old: bool,
    replicas_min: usize,
) -> PartitionRegistration {
    let count =
        (old.replicas.len() - old.removing_replicas.len()).clamp(replicas_min, brokers.len());
    let replicas: Vec<NodeId> = match are_old && old.replicas.iter().all(|id| brokers.contains(id))
    {
        true => old.replicas[..count].to_vec(),
        false => brokers.iter().copied().cycle().skip(number % brokers.len()).take(count).collect(),
    };
    PartitionRegistration {
        directories: vec![DIRECTORY_UNASSIGNED; replicas.len()],
        isr: replicas.clone(),
        replicas,
        leader_epoch: LeaderEpoch(old.leader_epoch.0.saturating_add(RESTORE_EPOCH_JUMP)),
        ..PartitionRegistration::default()
    }
}
