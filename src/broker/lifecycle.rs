//! Starts and stops the broker: directories, partitions, background tasks.
//!
//! A start opens all partitions of the metadata before it serves clients. A stop syncs all logs, then
//! writes the checkpoints, and marks the directories as clean last.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Mutex, Weak};

use arc_swap::ArcSwap;
use ottla_base::env::clock::Clock;
use ottla_base::env::counter::Counter;
use ottla_base::env::erased::{DynEnv, DynTask};
use ottla_base::env::nonblocking::NodeMutex;
use ottla_base::env::{Env, probe};
use ottla_base::limits::bound::Bound;
use ottla_base::limits::retry_warning::RetryWarning;
use ottla_base::types::{BrokerEpoch, NodeId};
use ottla_client::security::ClientSecurity;
use ottla_config::layers::Layers;
use ottla_config::settings::Settings;
use ottla_config::tables::broker::BrokerConfig;
use ottla_config::tables::quota::ReplicationQuotas;
use ottla_controller::handle::ControllerHandle;
use ottla_controller::quorum::driver::Quorum;
use ottla_metadata::delta::MetadataDelta;
use ottla_metadata::handle::{MetadataHandle, Publisher, Subscription};
use ottla_metadata::image::{ConfigResource, MetadataImage};
use ottla_security::budget::{Budget, Threads};
use ottla_security::codec_memory::CodecMemory;
use ottla_storage::directory::LogDirectory;
use ottla_storage::directory::disk_errors::DISK_FULL_RETRY_INTERVAL;
use ottla_storage::directory::name::TopicPartition;
use ottla_storage::directory::startup::{LocatedLogs, LogDirectories};
use ottla_storage::replicas::throttle::ReplicationThrottle;
use ottla_storage::replicas::{Change, OnChange, Storage};
use tokio::sync::Notify;

use self::config_warnings::UnsupportedConfigWarnings;
use self::reload::apply_broker_config;
use crate::Broker;
use crate::clients::client_throttle::ClientThrottle;
use crate::clients::telemetry::Telemetry;
use crate::coordination::coordinators::Coordinators;
use crate::fetches::empty_responses::EmptyResponses;
use crate::fetches::fetch_sessions::cache::FetchSessionCache;
use crate::fetches::suspended_fetches::SuspendedFetches;
use crate::membership::registration;
use crate::membership::unconfirmed_leaders::report_unconfirmed_leaders;
use crate::peers::cluster::ClusterView;
use crate::peers::meters::Meters;
use crate::peers::on_demand::OnDemandTopics;
use crate::queues::Queues;
use crate::replication::corrupt_batches::BatchRepair;
use crate::replication::damaged_replicas::ReplicaRepair;
use crate::replication::isr::IsrUpdates;
use crate::replication::replica_fetchers::ReplicaFetchers;
use crate::replication::scrubber;
use crate::tiers::backup::Backup;
use crate::tiers::tiering::Tiering;
use crate::tls::NodeTls;

pub(crate) mod config_warnings;
pub(crate) mod group_jobs;
pub(crate) mod missed_removals;
pub mod reload;

/// The parts that a broker needs.
pub struct BrokerDeps {
    pub layers: Layers,
    pub config: BrokerConfig,
    pub metadata: MetadataHandle,
    pub controller: ControllerHandle,
    pub quorum: Quorum,
    pub tls: Arc<NodeTls>,
    /// How this node connects to other brokers.
    pub peer_security: ClientSecurity,
}

/// The logs that the metadata assigns to `node`.
pub fn assigned_logs(
    image: &MetadataImage,
    node: NodeId,
) -> impl Iterator<Item = TopicPartition> + '_ {
    image.topics.values().flat_map(move |topic| {
        let mine = topic.partitions.iter().filter(move |(_, at)| at.replicas.contains(&node));
        mine.map(move |(&index, _)| TopicPartition::new(&*topic.name, index))
    })
}

impl Broker {
    /// Creates a broker without partitions. It can send requests to the controller already.
    pub fn new(env: &DynEnv, disks: &LogDirectories, parts: BrokerDeps) -> Arc<Broker> {
        let BrokerDeps { layers, config, metadata, controller, quorum, tls, peer_security } = parts;
        let peers = quorum.pool().clone().with_security(peer_security);
        // Brokers are known from the metadata, so they are called only after the quorum has accepted this node.
        peers.confirm_cluster();
        let quotas = ReplicationQuotas::resolve(&layers).unwrap_or_default();
        let client_throttle = Arc::new(ClientThrottle::new(&config));
        let fetch_sessions = fetch_session_cache(env, &config);
        let cluster = Arc::new(ClusterView {
            env: env.clone(),
            node: NodeId(config.node_id),
            epoch: AtomicI64::new(-1),
            contacts: Default::default(),
            record_threads: Budget::of_threads(env.cores()),
            codec_memory: CodecMemory::new(config.queued_bytes_max()),
            metadata,
            controller,
            quorum,
            peers,
            settings: Arc::new(ArcSwap::from_pointee(Settings { layers, config, quotas })),
        });
        Arc::new_cyclic(|broker: &Weak<Broker>| {
            let on_change = Broker::storage_listener(broker.clone());
            let (metadata, settings) = (cluster.metadata.clone(), cluster.settings.clone());
            let storage = Storage::new(env, disks, metadata, settings, on_change);
            let meters = Arc::<Meters>::default();
            let fetchers = ReplicaFetchers::new(cluster.clone(), storage.clone(), meters.clone());
            let on_demand = OnDemandTopics::new(cluster.clone());
            let id = disks.cluster_id();
            let coordinators =
                Coordinators::new(cluster.clone(), storage.clone(), on_demand.clone(), id);
            let tiering = Tiering::new(&cluster, &storage, id);
            let store = tiering.store_reader();
            Broker {
                batch_repair: BatchRepair::new(cluster.clone(), storage.clone(), store),
                backup: Backup::new(&tiering),
                queues: Queues::new(&cluster, &storage, &coordinators, &tiering),
                tiering,
                console: super::metrics::console::ConsoleState::new(&cluster.settings().config),
                cluster_id: id.to_owned(),
                coordinators,
                repair: replica_repair(&cluster, &storage),
                on_demand,
                cluster,
                storage,
                fetchers,
                tls,
                threads: Threads::new(env.cores()),
                leader_throttle: ReplicationThrottle::default(),
                client_throttle,
                telemetry: Telemetry::default(),
                meters,
                fetch_sessions,
                suspended_fetches: SuspendedFetches::new(),
                empty_responses: EmptyResponses::default(),
                beginnings: NodeMutex::default(),
                refusal_lines: NodeMutex::default(),
                recently_fenced: Mutex::default(),
                open_connections: Default::default(),
                clients: super::clients::ClientTable::new(env.clock().now()),
                leadership_gained: tokio::sync::watch::Sender::default(),
                health_changed: Notify::new(),
                wait_recorded: Notify::new(),
                isolated_at: NodeMutex::default(),
                wants_shut_down: AtomicBool::new(false),
                needs_successors: AtomicBool::new(false),
                replaced_at: tokio::sync::watch::Sender::default(),
            }
        })
    }

    /// Opens the partitions that the metadata names and publishes it; from then on both follow the
    /// metadata log. `logs` were found on the disks.
    pub fn start(
        self: &Arc<Self>,
        epoch: Option<BrokerEpoch>,
        updates: Subscription,
        publisher: Publisher,
        logs: LocatedLogs,
    ) {
        let (broker, env) = (self, &self.cluster.env);
        if let Some(epoch) = epoch {
            self.cluster.epoch.store(epoch.0, Ordering::Relaxed);
        }
        let following = broker.clone().follow_metadata(updates, publisher, logs);
        broker.track_task(env.spawn("follow-metadata", following));

        broker.coordinators.start(super::lifecycle::group_jobs::run(broker.clone()));
        let isr =
            Arc::new(IsrUpdates { cluster: self.cluster.clone(), storage: self.storage.clone() });
        broker.track_task(env.spawn("alter-partitions", isr.clone().alter_partitions()));
        let checking = isr.clone().check_replicas_periodically();
        broker.track_task(env.spawn("check-replicas", checking));
        broker.batch_repair.start();
        let reporting = report_unconfirmed_leaders(broker.clone());
        broker.track_task(env.spawn("unconfirmed-leaders", reporting));

        broker.storage.start_maintenance();
        scrubber::start(&broker.cluster, &broker.storage);
    }

    /// To be called when the broker serves.
    pub fn start_uploads(&self) {
        self.tiering.start();
        self.backup.start();
        if self.settings().config.log_retention_time_paused {
            tracing::warn!(
                "retention by time is paused: unset log.retention.time.paused before the disks fill up"
            );
        }
    }

    async fn follow_metadata(
        self: Arc<Self>,
        mut updates: Subscription,
        publisher: Publisher,
        mut places: LocatedLogs,
    ) {
        let mut first = true;

        let mut notices = UnsupportedConfigWarnings::default();
        let clock = self.cluster.env.clock();
        let (mut retry_at, mut warning) = (clock.now(), RetryWarning::default());
        loop {
            let retry = async {
                self.storage.wait_for_retries().await;
                clock.sleep_until(retry_at).await;
            };
            let next = tokio::select! {
                biased;
                // Images may follow each other faster than this.
                () = retry => {
                    let _locked = self.storage.lock_replicas().await;
                    self.storage.update_outdated(&self.image()).await;
                    self.repair.replace_damaged().await;
                    self.storage.retry_deletions().await;
                    self.storage.retry_opening().await;
                    self.storage.warn_of_unopened(&mut warning);
                    self.coordinators.follow_coordinators(&self.image());
                    retry_at = clock.now().after(DISK_FULL_RETRY_INTERVAL);
                    continue;
                }
                next = updates.next() => next,
            };
            let Some((delta, image)) = next else { return };
            if registration::check_replaced(&self, &image) {
                return;
            }
            let _locked = self.storage.lock_replicas().await;
            let end = image.provenance.end;
            // After a power loss, a log without records that it never synced is not damaged.
            let kept = end.min(self.cluster.quorum.durable_end());
            for directory in &self.storage.directories {
                directory.record_metadata_offset(kept).await;
            }
            notices.warn(&delta, &image);
            apply_broker_config(&self, &delta, &image);
            self.storage.apply_metadata(&delta, &image, &mut places).await;
            if delta.configs_changed.contains(&ConfigResource::broker(self.cluster.node)) {
                self.tls.follow(&self.cluster.env, &self.settings().layers, &[]).await;
            }
            if std::mem::take(&mut first) {
                config_warnings::warn_at_start(&image, self.cluster.node);
                self.storage.quarantine_stray_logs(std::mem::take(&mut places), &image).await;
                Box::pin(missed_removals::start_search(&self, &image)).await;
            } else {
                config_warnings::warn_of_changes(&delta, &self.image(), &image, self.cluster.node);
            }
            self.storage.warn_of_unopened(&mut warning);
            self.recently_fenced().on_image(&self.image(), &image, clock.now());
            self.cluster.abort_calls_to_fenced(&image);
            self.client_throttle.on_image(&image.quotas);
            self.share_partitions().on_image(&image, self.cluster.node);
            self.schemas().on_image(&delta, &image);
            publisher.publish(image.clone());
            self.storage.ended_epochs.forget_replaced(&image);
            self.announce_leaders(&delta);
            self.coordinators.forget_offsets(&delta);
            self.meters.on_metadata(&delta, (self.cluster.node, self.cluster.quorum.is_leader()));
            if !delta.topics_removed.is_empty() {
                self.meters.forget_deleted(&image);
            }
            self.coordinators.follow_coordinators(&image);
            self.cluster.env.probe(|| probe::Event::MetadataPublished { end });
        }
    }

    fn announce_leaders(&self, delta: &MetadataDelta) {
        if delta.begins_leader_epoch_of(self.node()) {
            self.leadership_gained.send_replace(Some(self.env().clock().now()));
        }

        let mut changed = delta.partitions_changed.iter().map(|change| &change.new);
        if changed.any(|partition| partition.leader == Some(self.node()) && partition.awaits_peer())
        {
            self.wait_recorded.notify_one();
        }
    }

    fn storage_listener(broker: Weak<Broker>) -> OnChange {
        Box::new(move |change| {
            if let Some(broker) = broker.upgrade() {
                broker.on_storage_change(change);
            }
        })
    }

    fn on_storage_change(&self, change: Change<'_>) {
        match change {
            Change::Role(partition) => self.fetchers.update_fetcher(partition),
            Change::LogStart(partition) => self.fetchers.send_log_start_to_leader(partition),
            Change::Moved(name) => self.coordinators.reload_coordinator(name),
            Change::Health => {
                self.health_changed.notify_one();
                self.repair.health_changed.notify_one();
            }
            // With one broker and one disk, clients have nowhere else to go.
            Change::Blocked if self.image().brokers.len() == 1 && self.directories().len() == 1 => {
            }
            Change::Blocked => self.open_connections.close_all(),
        }
    }

    /// Keeps a task that must end with the broker.
    pub fn track_task(&self, task: DynTask) {
        self.storage.track_task(task);
    }

    /// Syncs all logs and marks the directories as clean. `unclosed` is the directory of a metadata log
    /// that could not be closed, and is not marked. Clients must not be served any more.
    pub async fn stop(&self, unclosed: Option<&Arc<LogDirectory>>) {
        let durable = || {
            let committed_end = self.quorum().status().borrow().committed_end;
            let durable_end = self.quorum().durable_end();
            // With an epoch whose registration is not durable, the next start would report a corrupt metadata log.
            let epoch = Some(self.epoch()).filter(|epoch| epoch.0 < durable_end.0);
            (committed_end.min(durable_end), epoch)
        };
        self.storage.stop(unclosed, durable).await;
    }
}

fn replica_repair(cluster: &Arc<ClusterView>, storage: &Arc<Storage>) -> Arc<ReplicaRepair> {
    let health_changed = Notify::new();
    Arc::new(ReplicaRepair { cluster: cluster.clone(), storage: storage.clone(), health_changed })
}

fn fetch_session_cache(env: &DynEnv, config: &BrokerConfig) -> FetchSessionCache {
    let slots = config.max_incremental_fetch_session_cache_slots.max(0) as usize;
    FetchSessionCache::new(slots, env.duration(Bound::IdleFetchSession))
        .with_first_epoch(env.first_value(Counter::SessionEpoch) as i32)
}
