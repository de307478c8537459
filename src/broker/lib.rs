//! The broker: it connects storage, controller and coordinators, and serves Kafka's requests.
//!
//! A frame comes in at `api::handle`, and a response goes out. The crate `server` owns the
//! connections. The modules, from the lowest to the highest:
//!
//! - `peers` has what all parts share: the view of the cluster (`peers/cluster`), the calls to
//!   other brokers, the counters of traffic (`peers/meters`), and the creation of topics on first
//!   use (`peers/on_demand`).
//! - `replication` copies from leaders. `replication/scrubber` looks for corrupt batches, and
//!   `replication/corrupt_batches` replaces them by intact copies. `replication/damaged_replicas`
//!   copies a log again that cannot be opened, if another broker has all of it.
//! - `coordination` runs the coordinators on the partitions that this broker leads.
//! - `tiers` moves records to the object store and back, for tiered topics and backups.
//! - `queues` serves share groups.
//! - [`Broker`] holds these parts, and `lifecycle` passes each new image to them. `membership`
//!   registers the broker with the controller, and `fetches` keeps the sessions of fetches.
//!   `metrics` computes what is not counted, when a scrape asks. `clients` knows who is connected.
//! - `api` has one file for each API, named as the protocol names it; what the controller decides
//!   has its file in `controller`. `api/table` lists the APIs with their versions, listeners and
//!   permissions, and `api/private_table` Ottla's own protocols.
//!
//! # Invariants
//!
//! - Clients see an image only after its partitions were opened here.
//! - A damaged partition answers with an error, and the others are served. A fetcher never pauses
//!   for one partition.
//! - Each row of the two tables has its permissions, and a forwarded request is judged as its
//!   client.
//! - A version that is not complete is not advertised.
//! - A response has only codes that the clients of its version know (`api/error/versions`).
//!   `api/error` maps the errors of the data path to them; the coordinators, the controller and the
//!   quorum map their own.
//! - A scrape unpacks an idle partition only for a group that is behind in it.
//!
//! # The ways through the files
//!
//! ## A produce request with several replicas
//!
//! 1. `api/produce` appends to every partition of the request before it waits for any. The crate
//!    `storage` describes an append. The high watermark waits for every in-sync replica.
//! 2. On each follower `replication/replica_fetchers` has tasks for each leader and log directory.
//!    Each fetches its partitions in one request; `replication/replica_fetchers/session` leaves out
//!    those that did not change.
//! 3. On the leader `api/fetch/read/limits` passes the follower's offset to `partition/replication`,
//!    and `partition/leader` notes it: the follower holds every record before that offset. If the
//!    logs differ, the response says where, and `partition/follower` truncates there.
//! 4. The follower appends the records (`partition/replication`, `log/append`), and fetches the next
//!    ones at once. When they are synced, `replication/replica_fetchers/syncing` acknowledges them to
//!    `api/peer_call`, on the same connection. `partition/eviction` has the synced pages dropped.
//! 5. `partition/replica` of the leader moves the high watermark, and the producer gets its
//!    response.
//! 6. A follower that falls behind, or has caught up, changes the in-sync set: `partition/isr`
//!    proposes it, `replication/isr` asks the controller, and `controller/alter_partition` decides.
//!
//! ## A fetch request
//!
//! 1. `api/fetch` takes its session from `fetches/fetch_sessions/cache`, and asks it which
//!    partitions are meant, and which of them may have news. Idle ones cost nothing.
//! 2. `api/fetch/read` reads them until there is enough or the time is up. `partition/watch` tells
//!    it which partitions changed while it waited.
//! 3. `partition/fetch` gives a slice of a file that `log/read` found. The slice ends at the high
//!    watermark, or at the last stable offset.
//! 4. `server/connection` sends the slice from the file, without a copy where the system can do
//!    that.
//!
//! ## A record of a queue
//!
//! 1. `api/share_fetch` finds the member's partitions in `queues/share_sessions`, and their windows
//!    in `queues/share_partitions`.
//! 2. For a new window `queues/share_partitions/task` reads the state through
//!    `coordination/share_state`. `coordinator/share` has it, on the broker that leads its
//!    partition of `__share_group_state`, and fences earlier leaders.
//! 3. `queues/share_partitions/read` scans the headers of the batches, `delivery/window/acquire`
//!    locks records, and their slice of the file is sent.
//! 4. `api/share_member` applies the acknowledgement, and responds when the task has written it to
//!    the coordinator.
//! 5. A rejected record stays in the window until `queues/share_partitions/dead_letters` has
//!    produced its letter.
//!
//! ## A record of a tiered topic
//!
//! 1. On the leader `tiers/tiering/claim` claims the manifest, and `tiers/tiering/upload` stores a
//!    closed segment and adds it.
//! 2. `partition/tier` lets local retention delete it. The followers follow the leader's local
//!    start.
//! 3. For a fetch below that start `tiers/tiering/read` begins a download, whose end wakes the
//!    fetch.
//! 4. Retention retires the segment, and `tiers/tiering/garbage` deletes its objects when no
//!    restore point needs them.
//!
//! ## A restore point
//!
//! 1. `tiers/backup` on one broker has all brokers hold their high watermarks for a moment
//!    (`partition/cut`).
//! 2. On each, `tiers/backup/pack` stores the records that the manifests lack. The point enters
//!    `remote/catalog`.
//! 3. `remote/point_reader` reads it without a cluster, and `server/restore` writes the directories
//!    of a new node.

#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::disallowed_types))]
#![cfg_attr(not(test), deny(clippy::unwrap_used))]

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use ottla_admin::groups::lag::beginnings::Beginnings;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_base::env::nonblocking::{NodeGuard, NodeMutex};
use ottla_base::limits::log_limiter::LogLimiter;
use ottla_base::types::client_key::ClientKey;
use ottla_base::types::{BrokerEpoch, Instant, NodeId, Offset, TopicId};
use ottla_client::envelope::Caller;
use ottla_config::settings;
use ottla_controller::handle::ControllerHandle;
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
use ottla_storage::replicas::Storage;
use ottla_storage::replicas::throttle::ReplicationThrottle;
use tokio::sync::{Notify, watch};

use self::clients::ClientTable;
use self::clients::client_throttle::ClientThrottle;
use self::clients::open_connections::OpenConnections;
use self::clients::telemetry::Telemetry;
use self::fetches::empty_responses::EmptyResponses;
use self::fetches::fetch_sessions::cache::FetchSessionCache;
use self::fetches::suspended_fetches::SuspendedFetches;
use self::membership::recently_fenced::RecentlyFenced;
use self::tls::NodeTls;
use crate::coordination::coordinators::{Coordinators, GroupCoordinator};
use crate::coordination::producer_ids::ProducerIds;
use crate::coordination::schemas::Schemas;
use crate::coordination::transactions::TransactionCoordinator;
use crate::membership::isolation;
use crate::metrics::console;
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

pub mod api;
pub mod clients;
pub mod coordination;
pub mod fetches;
pub mod lifecycle;
pub mod membership;
pub mod metrics;
pub mod peers;
pub mod queues;
pub mod replication;
pub mod tiers;
pub mod tls;
mod to_code;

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
    ) -> Result<Arc<Partition>, ottla_storage::replicas::NotHosted> {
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
