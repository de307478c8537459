//! The broker of this node. It connects its parts: the storage, the coordinators, the replica fetchers, and the
//! view of the cluster that they share. `lifecycle` starts and stops them, and has them follow the metadata.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use ottla_admin::groups::lag::beginnings::Beginnings;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_base::env::nonblocking::{NodeGuard, NodeMutex};
use ottla_base::types::client_key::ClientKey;
use ottla_base::types::log_limiter::LogLimiter;
use ottla_base::types::{BrokerEpoch, Instant, NodeId, Offset, TopicId};
use ottla_client::client::envelope::Caller;
use ottla_config::config::settings;
use ottla_controller::controller::handle::ControllerHandle;
use ottla_controller::quorum::driver::Quorum;
use ottla_metadata::authorizer::{Access, Authorizer};
use ottla_metadata::image::MetadataImage;
use ottla_metadata::topic::Topic;
use ottla_security::audit::Audit;
use ottla_security::budget::{Spender, Threads};
use ottla_security::codec_memory::CodecMemory;
use ottla_security::principal::Principal;
use ottla_storage::directory::LogDirectory;
use ottla_storage::partition::Partition;
use ottla_storage::storage::throttle::ReplicationThrottle;
use ottla_storage::storage::{self, Storage};
use tokio::sync::{Notify, watch};

use self::client_throttle::ClientThrottle;
use self::clients::ClientTable;
use self::empty_responses::EmptyResponses;
use self::fetch_sessions::cache::FetchSessionCache;
use self::open_connections::OpenConnections;
use self::recently_fenced::RecentlyFenced;
use self::suspended_fetches::SuspendedFetches;
use self::telemetry::Telemetry;
use self::tls::NodeTls;
use crate::coordination::coordinators::{Coordinators, GroupCoordinator};
use crate::coordination::producer_ids::ProducerIds;
use crate::coordination::schemas::Schemas;
use crate::coordination::transactions::TransactionCoordinator;
use crate::peers::cluster::ClusterView;
use crate::peers::meters::Meters;
use crate::peers::on_demand::OnDemandTopics;
use crate::peers::turns::Turns;
use crate::queues::Queues;
use crate::queues::share_partitions::SharePartitions;
use crate::replication::corrupt_batches::BatchRepair;
use crate::replication::damaged_replicas::ReplicaRepair;
use crate::replication::replica_fetchers::ReplicaFetchers;
use crate::tiers::backup::Backup;
use crate::tiers::tiering::Tiering;

pub(crate) mod client_throttle;
pub mod clients;
mod config_warnings;
pub mod console;
pub(crate) mod empty_responses;
mod epoch_check;
pub mod fetch_sessions;
mod group_jobs;
mod isolation;
pub mod lifecycle;
pub mod metrics;
mod missed_removals;
pub(crate) mod open_connections;
mod recently_fenced;
pub mod registration;
pub mod reload;
pub mod suspended_fetches;
pub(crate) mod telemetry;
pub mod tls;
pub(crate) mod trouble;
mod unconfirmed_leaders;

pub struct Broker {
    cluster_id: String,
    cluster: Arc<ClusterView>,
    storage: Arc<Storage>,
    coordinators: Arc<Coordinators>,
    /// The tasks that copy partitions from leaders on other brokers.
    fetchers: Arc<ReplicaFetchers>,
    repair: Arc<ReplicaRepair>,
    batch_repair: Arc<BatchRepair>,
    on_demand: Arc<OnDemandTopics>,
    tiering: Arc<Tiering>,
    backup: Arc<Backup>,
    tls: Arc<NodeTls>,
    threads: Threads,
    /// What followers that are behind get from this broker.
    leader_throttle: ReplicationThrottle,
    client_throttle: Arc<ClientThrottle>,
    telemetry: Telemetry,
    meters: Arc<Meters>,
    console: console::ConsoleState,
    fetch_sessions: FetchSessionCache,
    suspended_fetches: SuspendedFetches,
    empty_responses: EmptyResponses,
    beginnings: NodeMutex<Beginnings>,
    /// Limits the lines about refused batches, by the error code, the topic and the client.
    pub(crate) refusal_lines: NodeMutex<LogLimiter<(i16, TopicId, ClientKey)>>,
    queues: Arc<Queues>,
    recently_fenced: Mutex<RecentlyFenced>,
    open_connections: OpenConnections,
    clients: ClientTable,
    /// When this broker last began to lead a partition.
    leadership_gained: watch::Sender<Option<Instant>>,
    /// The controller should learn of a directory at once.
    health_changed: Notify,
    /// The metadata says that a leader on this broker waits for a peer.
    wait_recorded: Notify,
    /// Its controlled shutdown has begun. A heartbeat that did not say so would unfence it again.
    wants_shut_down: AtomicBool,
    /// When it last found that it reaches no other node.
    isolated_at: NodeMutex<Instant>,
    /// It is about to stop, so an impaired follower is better than none.
    needs_successors: AtomicBool,
    /// The addresses of the process that has taken over the id of this broker, if one has.
    replaced_at: watch::Sender<Option<String>>,
}

impl Broker {
    pub fn env(&self) -> &DynEnv {
        &self.cluster.env
    }

    pub fn node(&self) -> NodeId {
        self.cluster.node
    }

    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    /// The published metadata: all partitions of this broker in it are open.
    pub fn image(&self) -> Arc<MetadataImage> {
        self.cluster.metadata.image()
    }

    /// The published image contains the metadata log below this offset.
    pub fn metadata_end(&self) -> Offset {
        self.cluster.metadata.published_end()
    }

    pub fn controller(&self) -> &ControllerHandle {
        &self.cluster.controller
    }

    pub fn authorizer(&self) -> &Arc<Authorizer> {
        self.cluster.controller.authorizer()
    }

    pub fn audit(&self) -> &Audit {
        self.authorizer().audit()
    }

    /// What a principal at a host may do now. `api` names the request in the audit log.
    pub fn access(&self, principal: &Principal, host: IpAddr, api: &'static str) -> Access {
        self.authorizer().access((principal, host), api, || self.cluster.env.clock().now())
    }

    pub fn quorum(&self) -> &Quorum {
        &self.cluster.quorum
    }

    pub fn tls(&self) -> &NodeTls {
        &self.tls
    }

    pub fn threads(&self) -> &Threads {
        &self.threads
    }

    pub(crate) fn request_turns(&self, spender: Spender) -> Turns<'_> {
        Turns { env: self.env(), budget: &self.threads.requests, spender }
    }

    pub(crate) fn record_turns(&self, spender: Spender) -> Turns<'_> {
        self.cluster.record_turns(spender)
    }

    pub(crate) fn codec_memory(&self) -> &CodecMemory {
        &self.cluster.codec_memory
    }

    pub fn login_turns(&self, address: IpAddr) -> Turns<'_> {
        Turns { env: self.env(), budget: &self.threads.logins, spender: Spender::at(address) }
    }

    pub fn settings(&self) -> Arc<settings::Settings> {
        self.cluster.settings.load_full()
    }

    pub fn directories(&self) -> &[Arc<LogDirectory>] {
        &self.storage.directories
    }

    pub(crate) fn fetch_sessions(&self) -> &FetchSessionCache {
        &self.fetch_sessions
    }

    pub(crate) fn suspended_fetches(&self) -> &SuspendedFetches {
        &self.suspended_fetches
    }

    pub(crate) fn empty_responses(&self) -> &EmptyResponses {
        &self.empty_responses
    }

    pub(crate) fn beginnings(&self) -> NodeGuard<'_, Beginnings> {
        self.beginnings.lock()
    }

    pub(crate) fn share_partitions(&self) -> &SharePartitions {
        self.queues.share_partitions()
    }

    pub(crate) fn queues(&self) -> &Arc<Queues> {
        &self.queues
    }

    pub(crate) fn needs_successors(&self) -> bool {
        self.needs_successors.load(Ordering::Relaxed)
    }

    pub fn open_connections(&self) -> &OpenConnections {
        &self.open_connections
    }

    pub fn clients(&self) -> &ClientTable {
        &self.clients
    }

    /// Whether this broker cannot follow the metadata, and must assume that leaders have changed meanwhile.
    pub fn has_outdated_image(&self) -> bool {
        isolation::is_newly_isolated(self) || self.storage.ended_epochs.outdates(&self.image())
    }

    pub fn recently_fenced(&self) -> MutexGuard<'_, RecentlyFenced> {
        self.recently_fenced.lock().expect("nobody panics while holding them")
    }

    pub fn leadership_gained(&self) -> watch::Receiver<Option<Instant>> {
        self.leadership_gained.subscribe()
    }

    pub fn producer_ids(&self) -> &ProducerIds {
        &self.coordinators.producer_ids
    }

    pub fn epoch(&self) -> BrokerEpoch {
        self.cluster.epoch()
    }

    pub fn client_throttle(&self) -> &Arc<ClientThrottle> {
        &self.client_throttle
    }

    pub fn meters(&self) -> &Meters {
        &self.meters
    }

    pub(crate) fn telemetry(&self) -> &Telemetry {
        &self.telemetry
    }

    /// Whether followers that are behind have to wait (`leader.replication.throttled.rate`).
    pub fn throttles_followers(&self) -> bool {
        let rate = self.settings().quotas.leader_replication_throttled_rate;
        self.leader_throttle.is_exceeded(rate, self.cluster.env.clock().now())
    }

    /// A follower got this many bytes of a throttled partition.
    pub fn on_replicated(&self, bytes: u64, is_in_sync: bool) {
        let rate = self.settings().quotas.leader_replication_throttled_rate;
        self.leader_throttle.record(bytes, is_in_sync, rate, self.cluster.env.clock().now());
    }

    /// Finds the partition, if this broker serves it. `topic` is of the published image.
    pub fn partition(
        &self,
        topic: &Topic,
        index: i32,
    ) -> Result<Arc<Partition>, storage::NotHosted> {
        self.storage.partition(topic, index)
    }

    /// The open partitions whose files are in `directory`, in the order of topic ids.
    pub fn partitions_in(&self, directory: &LogDirectory) -> Vec<Arc<Partition>> {
        self.storage.partitions.in_directory(directory)
    }

    /// Whether this node is the only one of its cluster.
    pub fn is_alone(&self) -> bool {
        self.cluster.is_alone()
    }

    pub fn console(&self) -> &console::ConsoleState {
        &self.console
    }

    pub fn cluster(&self) -> &Arc<ClusterView> {
        &self.cluster
    }

    pub fn storage(&self) -> &Arc<Storage> {
        &self.storage
    }

    pub(crate) fn tiering(&self) -> &Arc<Tiering> {
        &self.tiering
    }

    pub fn backup(&self) -> &Backup {
        &self.backup
    }

    pub fn coordinators(&self) -> &Arc<Coordinators> {
        &self.coordinators
    }

    pub fn schemas(&self) -> &Schemas {
        &self.coordinators.schemas
    }

    pub fn repair(&self) -> &Arc<ReplicaRepair> {
        &self.repair
    }

    pub fn groups(&self) -> &GroupCoordinator {
        self.coordinators.groups()
    }

    pub fn transactions(&self) -> &Arc<TransactionCoordinator> {
        self.coordinators.transactions()
    }

    /// The partition that stores the group. `None` while the topic does not exist.
    pub fn partition_of_group(&self, group_id: &str) -> Option<i32> {
        self.coordinators.partition_of_group(group_id)
    }

    /// Has the controller create topics that a client requested and that do not exist. Does not wait for
    /// that: the client retries. Topics above the limit are created at a later attempt.
    pub fn create_missing_topics<'a>(&self, missing: impl Iterator<Item = &'a str>) {
        self.create_missing_topics_for(None, missing);
    }

    /// With a caller, the controller judges the request as that client's.
    pub(crate) fn create_missing_topics_for<'a>(
        &self,
        caller: Option<Arc<Caller>>,
        missing: impl Iterator<Item = &'a str>,
    ) {
        self.on_demand.create_missing_topics_for(caller, missing);
    }
}
