//! The coordinators of this node. It coordinates the groups in the partitions of `__consumer_offsets` that
//! it leads, the transactions in those of `__transaction_state`, and the share partitions in those of
//! `__share_group_state`. If it leads `_schemas`, it has the schema registry.

use std::sync::Arc;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::erased::DynEnv;
use ottla_base::types::NodeId;
use ottla_config::tables::broker::BrokerConfig;
use ottla_config::values::{GroupMigration, schemas};
use ottla_coordinator::driver::{Coordinator, Options};
use ottla_coordinator::group::assigned::settings::MembershipConfig;
use ottla_coordinator::group::consumer::assignor::Assignor;
use ottla_coordinator::group::consumer::settings::{ConsumerConfig, MigrationPolicy};
use ottla_coordinator::group::streams::settings::StreamsConfig;
use ottla_coordinator::group::{self, GroupConfig, Groups};
use ottla_coordinator::memory::MemoryLimit;
use ottla_coordinator::runtime::{StateMachine, partition_of};
use ottla_coordinator::{share, transaction};
use ottla_metadata::delta::MetadataDelta;
use ottla_metadata::image::{ConfigResource, MetadataImage};
use ottla_metadata::topic::Topic;
use ottla_protocol::records::compression::{Codec, Compression};
use ottla_protocol::wire::Text;
use ottla_storage::directory::name::TopicPartition;
use ottla_storage::partition::led_partition::LedPartition;
use ottla_storage::replicas::Storage;

use crate::coordination::producer_ids::ProducerIds;
use crate::coordination::schemas::Schemas;
use crate::coordination::share_state::{self, RemoteCalls, ShareCoordinator};
use crate::coordination::transactions::{
    JoinCall, TransactionCoordinator, transaction_coordinator,
};
use crate::coordination::txn_markers::MarkerCall;
use crate::peers::batched_calls::BatchedCalls;
use crate::peers::cluster::ClusterView;
use crate::peers::on_demand::OnDemandTopics;

pub type GroupCoordinator = Coordinator<Groups, LedPartition>;

pub struct Coordinators {
    pub(super) cluster: Arc<ClusterView>,
    pub(super) storage: Arc<Storage>,
    pub(super) groups: Arc<GroupCoordinator>,
    pub(super) transactions: Arc<TransactionCoordinator>,
    pub(super) join_calls: Arc<BatchedCalls<JoinCall>>,
    pub(super) marker_calls: Arc<BatchedCalls<MarkerCall>>,
    pub(crate) producer_ids: ProducerIds,
    pub(super) shares: Arc<ShareCoordinator>,
    pub(super) share_calls: RemoteCalls,
    pub(super) on_demand: Arc<OnDemandTopics>,
    pub(crate) schemas: Schemas,
}

/// By the number that the options of the internal topics have.
pub(super) fn compression(id: i32) -> Compression {
    let codec = match id {
        1 => Codec::Gzip,
        2 => Codec::Snappy,
        3 => Codec::Lz4,
        4 => Codec::Zstd,
        _ => Codec::None,
    };
    Compression::from(codec)
}

pub(super) fn group_coordinator(env: &DynEnv, config: &BrokerConfig) -> Arc<GroupCoordinator> {
    let at_least_0 = |ms: i64| ms.max(0) as u64;
    let machine = GroupConfig {
        session_timeout_min_ms: config.group_min_session_timeout_ms,
        session_timeout_max_ms: config.group_max_session_timeout_ms,
        initial_rebalance_delay_ms: at_least_0(config.group_initial_rebalance_delay_ms.into()),
        size_max: config.group_max_size.max(1) as usize,
        offset_metadata_max: config.offset_metadata_max_bytes.max(0) as usize,
        offsets_retention_ms: i64::from(config.offsets_retention_minutes) * 60_000,
        expiration_interval_ms: at_least_0(config.offsets_retention_check_interval_ms),
        consumer: consumer_config(config),
        share: MembershipConfig {
            node: NodeId(config.node_id),
            session_timeout_ms: config.group_share_session_timeout_ms,
            heartbeat_interval_ms: config.group_share_heartbeat_interval_ms,
            assignment_interval_ms: config.group_share_assignment_interval_ms,
            size_max: config.group_share_max_size.max(1) as usize,
        },
        streams: StreamsConfig {
            membership: MembershipConfig {
                node: NodeId(config.node_id),
                session_timeout_ms: config.group_streams_session_timeout_ms,
                heartbeat_interval_ms: config.group_streams_heartbeat_interval_ms,
                assignment_interval_ms: config.group_streams_assignment_interval_ms,
                size_max: config.group_streams_max_size.max(1) as usize,
            },
            initial_rebalance_delay_ms: config.group_streams_initial_rebalance_delay_ms,
            standby_replicas: config.group_streams_num_standby_replicas,
        },
    };
    let options = Options {
        topic: group::TOPIC,
        machine,
        compression: compression(config.offsets_topic_compression_codec),
        commit_timeout: Duration::from_millis(at_least_0(config.offsets_commit_timeout_ms.into())),
        load_bytes: config.offsets_load_buffer_size.max(1) as u32,
        memory_bytes_max: config.coordinator_memory_max_bytes as usize,
    };
    Arc::new(Coordinator::new(env, options))
}

fn consumer_config(config: &BrokerConfig) -> ConsumerConfig {
    let migration = config.group_consumer_migration_policy;
    let mut assignors = [None; 2];
    for (place, name) in assignors.iter_mut().zip(&config.group_consumer_assignors.0) {
        *place = Assignor::find(name);
    }
    ConsumerConfig {
        membership: MembershipConfig {
            node: NodeId(config.node_id),
            session_timeout_ms: config.group_consumer_session_timeout_ms,
            heartbeat_interval_ms: config.group_consumer_heartbeat_interval_ms,
            assignment_interval_ms: config.group_consumer_assignment_interval_ms,
            size_max: config.group_consumer_max_size.max(1) as usize,
        },
        assignors,
        has_authorizer: config.authorizer_class_name.is_set,
        migration: MigrationPolicy {
            upgrades: matches!(migration, GroupMigration::Upgrade | GroupMigration::Bidirectional),
            downgrades: matches!(
                migration,
                GroupMigration::Downgrade | GroupMigration::Bidirectional
            ),
        },
    }
}

impl Coordinators {
    pub(crate) fn new(
        cluster: Arc<ClusterView>,
        storage: Arc<Storage>,
        on_demand: Arc<OnDemandTopics>,
        cluster_id: &str,
    ) -> Arc<Self> {
        let (env, settings) = (&cluster.env, cluster.settings());
        Arc::new(Coordinators {
            groups: group_coordinator(env, &settings.config),
            transactions: transaction_coordinator(env, &settings.config),
            join_calls: BatchedCalls::new(env, &cluster.peers),
            marker_calls: BatchedCalls::new(env, &cluster.peers),
            producer_ids: ProducerIds::default(),
            shares: share_state::share_coordinator(env, &settings.config),
            share_calls: RemoteCalls::new(env, &cluster.peers),
            schemas: Schemas::new(&cluster, cluster_id, &on_demand),
            on_demand,
            cluster,
            storage,
        })
    }

    /// Starts the tasks; they end with the broker.
    pub(crate) fn start(self: &Arc<Self>, group_jobs: impl Future<Output = ()> + Send + 'static) {
        let (env, storage) = (&self.cluster.env, &self.storage);
        let (own, transactions) = (self.clone(), self.transactions.clone());
        storage.track_task(env.spawn("group-timers", async move {
            tokio::select! {
                biased;
                () = own.groups.run() => {}
                () = share_state::run(&own) => {}
                () = own.schemas.coordinator.run() => {}
            }
        }));
        storage.track_task(env.spawn("group-jobs", group_jobs));
        storage.track_task(env.spawn("txn-timers", async move { transactions.run().await }));
        storage.track_task(env.spawn("end-transactions", self.clone().end_transactions()));
    }

    pub fn groups(&self) -> &GroupCoordinator {
        &self.groups
    }

    /// The partition that stores the group. `None` while the topic does not exist.
    pub fn partition_of_group(&self, group_id: &str) -> Option<i32> {
        self.coordinating_partition(group::TOPIC, group_id)
    }

    pub(super) fn coordinating_partition(&self, topic: &str, name: &str) -> Option<i32> {
        let image = self.cluster.image();
        Some(partition_of(name, image.topic(topic)?.partition_count()))
    }

    /// The memory of each coordinator, with the words for what it keeps there.
    pub(crate) fn memories(&self) -> [(&'static str, &MemoryLimit); 4] {
        [
            ("groups", self.groups.memory()),
            ("transactional ids", self.transactions.memory()),
            ("states of share groups", self.shares.memory()),
            ("schemas", self.schemas.coordinator.memory()),
        ]
    }

    /// Takes over what is kept in partitions that this node leads now, and gives up the rest.
    pub(crate) fn follow_coordinators(self: &Arc<Self>, image: &Arc<MetadataImage>) {
        self.follow_coordinator(&self.groups, image.topic(group::TOPIC), image);
        self.follow_coordinator(&self.transactions, image.topic(transaction::TOPIC), image);
        self.follow_coordinator(&self.shares, image.topic(share::TOPIC), image);

        let owned = image.registry_owner(schemas::TOPIC).and(image.topic(schemas::TOPIC));
        self.follow_coordinator(&self.schemas.coordinator, owned, image);
    }

    fn follow_coordinator<S: StateMachine + Default>(
        self: &Arc<Self>,
        coordinator: &Arc<Coordinator<S, LedPartition>>,
        topic: Option<&Arc<Topic>>,
        image: &Arc<MetadataImage>,
    ) {
        coordinator
            .set_memory_max(self.cluster.settings().config.coordinator_memory_max_bytes as usize);
        let mut led = coordinator.led();
        for (&index, partition) in topic.iter().flat_map(|topic| topic.partitions.iter()) {
            let before = led.remove(&index);
            if partition.leader != Some(self.cluster.node) {
                if before.is_some() {
                    coordinator.resign(index);
                }
                continue;
            }
            if before == Some(partition.leader_epoch) {
                continue;
            }
            // If the partition is not open yet, this runs again when it is.
            let open = topic.and_then(|topic| self.storage.partition(topic, index).ok());
            if let Some(log) = open.and_then(LedPartition::new) {
                let (coordinator, loading) = (coordinator.clone(), coordinator.lead(index, log));
                let cluster = self.cluster.clone();
                self.cluster.env.spawn("load-coordinator", async move {
                    coordinator.load(loading, || cluster.image()).await;
                });
            }
        }
        // The topic was deleted.
        for (index, _) in led {
            coordinator.resign(index);
        }
        for index in coordinator.responsive() {
            // One that is loading learns it then.
            let _ = coordinator.notify(Some(index), |it, _| it.on_metadata(image));
        }
    }

    /// Deletes the committed offsets of deleted topics.
    pub(crate) fn forget_offsets(&self, delta: &MetadataDelta) {
        // A topic of the same name may be there already, with the same partitions and epochs.
        let is_removed = |name: &str| delta.topics_removed.iter().any(|topic| *topic.name == *name);
        if is_removed(group::TOPIC) {
            self.groups.led().into_keys().for_each(|index| self.groups.resign(index));
        }
        if is_removed(transaction::TOPIC) {
            self.transactions.led().into_keys().for_each(|index| self.transactions.resign(index));
        }
        if is_removed(share::TOPIC) {
            self.shares.led().into_keys().for_each(|index| self.shares.resign(index));
        }
        // While it had no owner, others may have written to the topic.
        if is_removed(schemas::TOPIC)
            || delta.configs_changed.contains(&ConfigResource::topic(schemas::TOPIC))
        {
            self.schemas.coordinator.resign(0);
        }
        let topics: Vec<Text> =
            delta.topics_removed.iter().map(|topic| Text::new(&topic.name)).collect();
        if topics.is_empty() {
            return;
        }
        for index in self.groups.responsive() {
            // A coordinator that is not loaded yet keeps these offsets. OffsetFetch ignores them, because
            // their topic id differs.
            let _ = self
                .groups
                .notify(Some(index), |groups, ctx| groups.on_topics_deleted(&topics, ctx));
        }
    }

    /// A coordinator still has the old partition, or has found it unavailable.
    pub(crate) fn reload_coordinator(self: &Arc<Self>, name: &TopicPartition) {
        if Topic::is_internal(&name.topic) || name.topic == schemas::TOPIC {
            self.resign(name);
            self.follow_coordinators(&self.cluster.image());
        }
    }

    /// Stops coordinating what is kept in this partition, if anything is.
    pub(crate) fn resign(&self, name: &TopicPartition) {
        match name.topic.as_str() {
            group::TOPIC => self.groups.resign(name.partition),
            transaction::TOPIC => self.transactions.resign(name.partition),
            share::TOPIC => self.shares.resign(name.partition),
            schemas::TOPIC => self.schemas.coordinator.resign(name.partition),
            _ => {}
        }
    }
}
