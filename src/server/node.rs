//! Starts and stops the parts of one node in the order of their dependencies.
//!
//! Listeners are bound first, so that a port in use ends the start before any data is touched. They refuse
//! connections until all requests can be answered.

use std::future::Future;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::{Boxed, DynEnv};
use ottla_base::env::nonblocking::never_blocking;
use ottla_base::text::address::format_address;
use ottla_base::types::{IncarnationId, NodeId};
use ottla_broker::Broker;
use ottla_broker::lifecycle::{self, BrokerDeps, reload};
use ottla_broker::membership::registration::{self, RegisterError};
use ottla_client::security::ClientSecurity;
use ottla_config::layers::Layers;
use ottla_config::sources::builder::{ExpectedCluster, StartupConfig};
use ottla_config::tables::broker::BrokerConfig;
use ottla_config::values::listener::{self, ListenerRole, Listeners};
use ottla_config::values::quorum::Membership;
use ottla_config::values::replicas::{FACTOR, MIN_ISR};
use ottla_controller::context::Settings;
use ottla_controller::driver::{self, Controller, Started};
use ottla_controller::features;
use ottla_controller::quorum::driver::Quorum;
use ottla_controller::quorum::driver::error::QuorumError;
use ottla_controller::quorum::driver::mismatch::Mismatch;
use ottla_controller::quorum::raft;
use ottla_controller::quorum::voters::{ReplicaKey, Voter, VoterEndpoint};
use ottla_metadata::handle::Subscription;
use ottla_metadata::image::{Endpoint, MetadataImage};
use ottla_protocol::messages::broker_registration_request::BrokerRegistrationRequest;
use ottla_protocol::wire::Text;
use ottla_storage::directory::error::DirectoryError;
use ottla_storage::directory::flusher::DirectoryOffline;
use ottla_storage::directory::journal::lockout;
use ottla_storage::directory::removal_delay::RemovalDelay;
use ottla_storage::directory::startup::{Copies, LogDirectories};
use ottla_storage::directory::{LogDirectory, from_kafka};
use ottla_storage::log::LogConfig;
use tokio::sync::mpsc;
use tracing::{info, warn};

use self::controller_registration::ControllerRegistration;
use self::security::{NodeSecurity, SecurityError};
use super::listener::{BoundListener, Limits, ListenError, Server, bind};
use super::login::audit;
use super::monitor::health::Stage;
use super::monitor::{Monitor, Supervisor};
use super::restore::origin;

pub(crate) mod controller_registration;
pub mod format;
pub mod recover_quorum;
pub mod security;
pub(crate) mod store;
#[cfg(test)]
mod tests;

/// The port of the controller in Kafka's examples.
const CONTROLLER_PORT: u16 = 9093;

/// The longest time that a shutdown waits for clients to read their responses. The rest of the grace period
/// is for the disk.
const DRAIN_MAX: Duration = Duration::from_secs(10);
/// The same for a node of a cluster that has failed. It could not hand its partitions over, so they get
/// new leaders only when it ends. A request that waits for followers would never be answered anyway.
const DRAIN_AFTER_FAILURE_MAX: Duration = Duration::from_millis(500);

/// The longest time that a controlled shutdown waits for the controller. The last nodes of a cluster that
/// stops as a whole have none.
const LEAVE_MAX: Duration = Duration::from_secs(5);
/// It waits this much longer for each partition of the cluster, because the controller writes a record for many of them.
const LEAVE_PER_PARTITION: Duration = Duration::from_micros(100);

/// How long a node waits for its controllers before it warns, and how often it warns then.
const QUORUM_PATIENCE: Duration = Duration::from_secs(5);
const QUORUM_WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The broker answers on all of `bound`.
#[derive(Clone, Debug)]
pub struct Ready {
    pub cluster_id: String,
    /// The data directory was formatted in this start.
    pub is_fresh: bool,
    /// Listener names and the addresses that they were given.
    pub bound: Vec<(String, SocketAddr)>,
    /// The advertised addresses, as HOST:PORT.
    pub advertised: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error(transparent)]
    Listen(#[from] ListenError),
    #[error(transparent)]
    Security(#[from] SecurityError),
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error("{}{}", .0, advice(.0))]
    Controller(#[from] driver::StartError),
    #[error(transparent)]
    Membership(#[from] RegisterError),
    #[error("the controller stopped before the metadata was published")]
    Unpublished,
    #[error("stopped, the metadata log cannot be written: {0}")]
    Offline(Arc<DirectoryOffline>),
}

fn advice(error: &driver::StartError) -> &'static str {
    if !error.is_damage() {
        return "";
    }
    ". The metadata log is damaged, or older than the data; nothing was changed. Restore \
     __cluster_metadata-0 as it was last, or all log directories from one backup"
}

/// Runs a node until `stop` is ready, or until it cannot continue.
///
/// Only this function is generated in the caller's crate. `on_ready` and `stop` stay in it, because they need not be
/// `Send`.
pub async fn run(
    env: impl Env,
    start: StartupConfig,
    supervisor: Supervisor,
    on_ready: impl FnOnce(Ready),
    stop: impl Future<Output = ()>,
) -> Result<(), RunError> {
    let mut stop = std::pin::pin!(stop);
    let mut running = tokio::select! {
        biased;
        () = &mut stop => {
            info!("stopped before it was ready; recovery follows at the next start");
            return Ok(());
        }
        running = Running::start(DynEnv::new(env), start, supervisor) => running?,
    };

    on_ready(running.node.ready.clone());
    running.on_announced();

    let failure = tokio::select! {
        biased;
        () = stop => None,
        failure = running.failure() => Some(failure),
    };
    running.stop(failure).await
}

/// A node with its monitor. Its methods are neither generic, `async` nor inlined: any of these would have the caller's
/// crate generate the code of the whole broker again.
struct Running {
    node: Node,
    monitor: Monitor,
    reloads: Option<mpsc::Receiver<Option<Layers>>>,
}

impl Running {
    #[inline(never)]
    fn start(
        env: DynEnv,
        start: StartupConfig,
        mut supervisor: Supervisor,
    ) -> Boxed<'static, Result<Running, RunError>> {
        Box::pin(async move {
            let reloads = supervisor.reloads.take();
            let monitor = Monitor::new(&env, supervisor);

            let node = start_up(&env, start, &monitor).await?;
            monitor.on_ready(&node.broker, &node.server.shared.logins, &node.ready);
            monitor.offer_gauges(&node.server.shared);
            Ok(Running { node, monitor, reloads })
        })
    }

    /// Begins what may write to the log, once the program has printed its banner.
    #[inline(never)]
    fn on_announced(&mut self) {
        let broker = &self.node.broker;
        if let Some(address) = self.node.ready.advertised.first()
            && let Some(advice) = features::upgrade_advice(&broker.image(), address)
        {
            info!("{advice}");
        }

        if let Some(mut reloads) = self.reloads.take() {
            let reloaded = broker.clone();
            let logins = self.node.server.shared.logins.clone();
            broker.track_task(broker.env().spawn("reload", async move {
                while let Some(layers) = reloads.recv().await {
                    let are_logins_current = logins.reload(reloaded.env()).await;
                    reload::reload(&reloaded, layers.as_ref(), are_logins_current).await;
                }
            }));
        }
    }

    /// Returns when the node cannot continue.
    #[inline(never)]
    fn failure(&self) -> Boxed<'_, RunError> {
        Box::pin(async {
            tokio::select! {
                biased;
                offline = failed(&self.node.metadata) => RunError::Offline(offline),
                replaced = registration::replaced(&self.node.broker) => replaced.into(),
            }
        })
    }

    #[inline(never)]
    fn stop(self, failure: Option<RunError>) -> Boxed<'static, Result<(), RunError>> {
        Box::pin(async move {
            info!("stopping");
            self.monitor.set_stage(Stage::Stopping);
            let mismatch = self.node.quorum.mismatch();
            if let Some(mismatch) = &mismatch {
                mark_diverged(self.node.broker.directories(), mismatch).await;
            }

            let metadata = self.node.metadata.clone();
            self.node.stop(failure.is_none()).await;
            info!("stopped");

            // The disk may also fail during a stop that was requested.
            let failure = failure.or(metadata.flusher.offline().cloned().map(RunError::Offline));
            match (failure, mismatch) {
                (None, _) => Ok(()),
                (Some(_), Some(mismatch)) => {
                    Err(RunError::Controller(QuorumError::from(mismatch).into()))
                }
                (Some(error), None) => Err(error),
            }
        })
    }
}

/// A node that serves.
pub(crate) struct Node {
    pub ready: Ready,
    metadata: Arc<LogDirectory>,
    membership: Membership,
    quorum: Quorum,
    pub broker: Arc<Broker>,
    server: Server,
    shutdown_grace: Duration,
}

impl Node {
    /// Shuts down cleanly. With `announce` the controller is informed; this is impossible when the metadata
    /// log has failed.
    async fn stop(self, announce: bool) {
        let Node { metadata, membership, quorum, broker, server, shutdown_grace, .. } = self;
        let leaves = announce && membership.is_broker;
        let is_alone = broker.is_alone();
        let began = broker.env().clock().now();
        if leaves && !is_alone {
            // Other brokers must lead the partitions before the connections are closed.
            leave(&broker, shutdown_grace, broker.image().partition_count).await;
        }
        broker.controller().heartbeat_connections().on_stop();

        // What many partitions have added is taken from the clients' time, and never from the disk's.
        let leaving = broker.env().clock().now().since(began);
        let spent = leaving.saturating_sub(2 * leave_max(shutdown_grace, 0));
        let mut for_clients = drain_max(shutdown_grace).saturating_sub(spent);
        if !announce && !is_alone {
            for_clients = for_clients.min(DRAIN_AFTER_FAILURE_MAX);
        }
        server.stop_within(for_clients).await;

        if leaves && is_alone {
            leave(&broker, shutdown_grace, 0).await;
        }
        broker.audit().flush();
        if quorum.disk().is_blocked() {
            return broker.stop(Some(&metadata)).await;
        }
        let closed = quorum.close().await;
        if let Err(error) = &closed {
            warn!(%error, "the metadata log is not closed cleanly");
        }
        broker.stop(closed.is_err().then_some(&metadata)).await;
    }
}

async fn leave(broker: &Broker, shutdown_grace: Duration, partitions: u64) {
    broker.backup().make_last_point(leave_max(shutdown_grace, 0)).await;

    let wait_max = leave_max(shutdown_grace, partitions);
    let leaving = registration::controlled_shutdown(broker);
    match broker.env().clock().timeout(wait_max, leaving).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => warn!(%error, "controlled shutdown failed"),
        Err(_) => warn!("controlled shutdown timed out: no controller responds"),
    }
}

fn drain_max(shutdown_grace: Duration) -> Duration {
    DRAIN_MAX.min(shutdown_grace / 2)
}

pub(crate) fn leave_max(shutdown_grace: Duration, partitions: u64) -> Duration {
    let for_partitions = LEAVE_PER_PARTITION * u32::try_from(partitions).unwrap_or(u32::MAX);
    LEAVE_MAX.min(shutdown_grace / 6) + for_partitions.min(drain_max(shutdown_grace))
}

pub(crate) async fn start_up(
    env: &DynEnv,
    mut start: StartupConfig,
    monitor: &Monitor,
) -> Result<Node, RunError> {
    let security = NodeSecurity::open(env, &start).await?;
    let bound = bind_all(env, &start.listeners).await?;
    monitor.listen(&start, &security.tls).await?;
    if !start.membership.is_alone() && start.cluster == ExpectedCluster::Existing {
        start.cluster = ExpectedCluster::Formatted;
    }
    format::check_may_found(env, &start)?;
    super::node::store::check(env, &start).await.map_err(SecurityError::from)?;
    let disks =
        LogDirectories::open_with(env, &start.config, &start.cluster, Copies::of(&start)).await?;
    let metadata = disks.get(Path::new(start.config.metadata_dir())).clone();
    monitor.set_stage(Stage::OpeningMetadata);
    tokio::select! {
        biased;
        started = start_on(env, (start, security), bound, disks, monitor) => started,
        // What waits for other nodes would wait for ever.
        offline = failed(&metadata) => Err(RunError::Offline(offline)),
    }
}

/// Controllers need each other before one of them can lead. Their other listeners open when the metadata is
/// loaded, and those for clients last.
fn by_opening_time(bound: Vec<BoundListener>, config: &BrokerConfig) -> [Vec<BoundListener>; 3] {
    let is_controller = |it: &BoundListener| it.info.role == ListenerRole::Controller;
    let (for_controllers, for_clients): (Vec<_>, _) = bound.into_iter().partition(is_controller);
    let (early, late) =
        for_controllers.into_iter().partition(|it| config.starts_early(&it.info.name));
    [early, late, for_clients]
}

async fn start_on(
    env: &DynEnv,
    (start, security): (StartupConfig, NodeSecurity),
    bound: Vec<BoundListener>,
    mut disks: LogDirectories,
    monitor: &Monitor,
) -> Result<Node, RunError> {
    let StartupConfig { layers, config, listeners, membership, shutdown_grace, .. } = start;
    let limits = limits(&config, &listeners, shutdown_grace);
    let endpoints = advertised(&listeners, &listeners.advertised, &bound);
    let (deleted, unfinished_moves) = (disks.take_deleted(), disks.take_unfinished_moves());
    let metadata = disks.get(Path::new(config.metadata_dir())).clone();
    let id = NodeId(config.node_id);
    let incarnation_id = IncarnationId::random(|| env.random_u64());
    let registration = registration_request(&config, &layers, &disks, incarnation_id, &endpoints);
    let ready = Ready::new(&disks, &bound, &endpoints);
    let controllers = advertised(&listeners, &listeners.advertised_controllers, &bound);
    let own = (&controllers[..], listeners.is_controller_guessed());
    let NodeSecurity { tls, logins, to_controllers, to_brokers: peer_security, first_users } =
        security;
    let options = controller_options(&layers, &config, &disks, &membership, own);
    let options = driver::Options { security: to_controllers, first_users, ..options };
    let (started, mut controller) =
        restore_on_failure(&disks, driver::open(env, metadata.flusher.clone(), options).await)
            .await?;
    let Started { controller: handle, metadata: published, publisher, mut updates, quorum, .. } =
        started;
    let broker = {
        let (metadata, controller, quorum) = (published.clone(), handle.clone(), quorum.clone());
        let parts = BrokerDeps { layers, config, metadata, controller, quorum, tls, peer_security };
        Broker::new(env, &disks, parts)
    };
    monitor.on_broker(&broker);
    let server = Server::new(env, broker.clone(), limits, logins);
    let [early, late, for_clients] = by_opening_time(bound, &broker.settings().config);
    check_may_join(&quorum, &disks, id).await?;
    server.accept(early)?;
    audit::count_repeats(&broker, &listeners);
    let caught_up = catch_up(env, &mut controller, &quorum).await;
    let image = restore_on_failure(&disks, caught_up).await?;
    quorum.pool().confirm_cluster();
    env.spawn_urgent("controller", controller.run());
    restore_trust(&server, monitor, &image, &disks).await?;
    server.accept(late)?;

    check_directories(&disks, &image, id, (&quorum, &membership)).await?;
    monitor.set_stage(Stage::Registering);
    if membership.is_controller {
        let endpoints =
            quorum.own_endpoints().iter().map(|at| registered(&listeners, at)).collect();
        let is_also_broker = membership.is_broker;
        let registration = ControllerRegistration { incarnation_id, endpoints, is_also_broker };
        registration.begin(&broker, &mut updates, &published).await?;
    }
    if membership.is_broker {
        let registration = with_origin(registration, &broker, &mut updates).await?;
        let (epoch, at) = registration::register(env, &handle, registration.clone()).await?;
        // With older metadata, logs of newer topics would look stray.
        require_published(updates.wait_until_committed(at).await)?;
        monitor.set_stage(Stage::RecoveringLogs);
        lockout::lock_all(&disks.directories, &metadata).await?;
        broker.start(Some(epoch), updates, publisher, disks.logs);
        require_published(published.wait_until_published(at).await)?;
        monitor.set_stage(Stage::Unfencing);
        let had_elr = broker.image().elr_enabled();
        serve_clients(&broker, &server, for_clients, registration).await?;
        broker.storage().resume_moves(unfinished_moves);
        broker.start_uploads();
        let assigning = broker.repair().clone().assign_directories(had_elr);
        broker.track_task(env.spawn("assign-directories", assigning));
    } else {
        broker.start(None, updates, publisher, disks.logs);
    }
    for (directory, path) in deleted {
        directory.files.remove_log_later(path, RemovalDelay::NONE);
    }
    Ok(Node { ready, metadata, membership, quorum, broker, server, shutdown_grace })
}

/// Compares the directories with the restore that the cluster comes from, if any.
async fn with_origin(
    mut registration: BrokerRegistrationRequest,
    broker: &Broker,
    updates: &mut Subscription,
) -> Result<BrokerRegistrationRequest, RunError> {
    let image = updates.wait_for_first_records().await.ok_or(RunError::Unpublished)?;
    let settings = broker.settings();
    origin::check(broker.env().disk(), &settings.config, &image, &mut registration).await?;
    Ok(registration)
}

fn require_published(has_arrived: bool) -> Result<(), RunError> {
    if has_arrived { Ok(()) } else { Err(RunError::Unpublished) }
}

/// Puts the ACLs and the stores of the dynamic options in force before any client is admitted, and begins to watch their files.
async fn restore_trust(
    server: &Server,
    monitor: &Monitor,
    image: &MetadataImage,
    disks: &LogDirectories,
) -> Result<(), RunError> {
    let broker = &server.shared.broker;
    if let Err(error) = super::node::security::check_acls_apply(&broker.settings().layers, image) {
        return Err(refuse_start(broker, disks, error).await);
    }
    if broker.tls().is_empty() {
        return Ok(());
    }

    let layers = reload::layers_at(broker, image);
    let has_changed = match broker.tls().restore(broker.env(), &layers).await {
        Ok(has_changed) => has_changed,
        Err(error) => {
            return Err(refuse_start(broker, disks, SecurityError::DynamicTls(error)).await);
        }
    };
    if has_changed {
        server.shared.first_trust_replaced.set();
        monitor.close_connections();
    }

    let own = broker.clone();
    broker.track_task(
        broker.env().spawn("certificates", async move { own.tls().watch_files(own.env()).await }),
    );
    Ok(())
}

/// Leaves the directories as the start has found them.
async fn refuse_start(broker: &Broker, disks: &LogDirectories, error: SecurityError) -> RunError {
    if let Err(error) = broker.quorum().close().await {
        return driver::StartError::from(error).into();
    }
    disks.restore_clean_shutdown().await;
    error.into()
}

/// Has the broker unfenced, opens its listeners, and begins to send heartbeats.
async fn serve_clients(
    broker: &Arc<Broker>,
    server: &Server,
    mut listeners: Vec<BoundListener>,
    registration: BrokerRegistrationRequest,
) -> Result<(), RunError> {
    registration::wait_for_controller(broker).await?;
    // Others learn that this broker is unfenced as soon as it does, and must not be refused then.
    listeners.iter_mut().try_for_each(BoundListener::listen)?;
    registration::unfence(broker, &registration).await?;
    server.accept(listeners)?;
    let interval = registration::heartbeat_interval(&broker.settings().config);
    let heartbeats = registration::send_heartbeats(broker.clone(), interval, registration);
    broker.track_task(broker.env().spawn_urgent("heartbeats", never_blocking(heartbeats)));
    Ok(())
}

impl Ready {
    fn new(disks: &LogDirectories, bound: &[BoundListener], endpoints: &[Endpoint]) -> Ready {
        let address = |endpoint: &Endpoint| format_address(&endpoint.host, endpoint.port);
        Ready {
            cluster_id: disks.cluster_id().to_owned(),
            is_fresh: disks.is_fresh,
            bound: bound.iter().flat_map(named_addresses).collect(),
            advertised: endpoints.iter().map(address).collect(),
        }
    }
}

async fn check_may_join(
    quorum: &Quorum,
    disks: &LogDirectories,
    id: NodeId,
) -> Result<(), RunError> {
    let diverged = quorum.refetched_in().and_then(|_| {
        disks.directories.iter().find_map(|directory| directory.files.check_not_diverged().err())
    });
    if let Some(error) = diverged {
        // With a complete log the next start would pass.
        quorum.close().await.map_err(driver::StartError::from)?;
        return Err(error.into());
    }

    if quorum.has_twin_at_address().await { Err(RegisterError::IdInUse(id).into()) } else { Ok(()) }
}

/// Waits for the committed metadata, and says now and then what it waits for.
async fn catch_up(
    env: &DynEnv,
    controller: &mut Controller,
    quorum: &Quorum,
) -> Result<Arc<MetadataImage>, driver::StartError> {
    let mut caught_up = std::pin::pin!(controller.catch_up());
    let mut pause = QUORUM_PATIENCE;
    loop {
        tokio::select! {
            biased;
            image = &mut caught_up => {
                if image.is_err() && quorum.mismatch().is_some() {
                    // The directories are marked as shut down cleanly again.
                    quorum.close().await?;
                }
                return image;
            }
            () = env.clock().sleep(pause) => {}
        }
        let unreachable = quorum.unreachable_voters().join("; ");
        warn!(%unreachable, "waiting for the controllers of the cluster: a majority must run");
        pause = QUORUM_WARNING_INTERVAL;
    }
}

/// Checks that no registered log directory of this node is missing. Only for a node alone: in a cluster the
/// others have the records, and the disk may have been replaced.
async fn check_directories(
    disks: &LogDirectories,
    image: &MetadataImage,
    id: NodeId,
    (quorum, membership): (&Quorum, &Membership),
) -> Result<(), RunError> {
    let registered = image.broker(id).map_or(&[][..], |broker| &broker.directories);
    let is_alone =
        membership.is_alone() && image.brokers.len() <= 1 && quorum.describe().voters.len() == 1;
    let assigned = lifecycle::assigned_logs(image, id).filter(|_| is_alone);
    let checked = async {
        from_kafka::check_migration_finished(image)?;
        if let Some(path) = quorum.refetched_in() {
            disks.check_metadata_end(path, image.provenance.end)?;
        }
        disks.directories.iter().for_each(|directory| directory.files.unmark_diverged());
        disks.check_and_format(registered, assigned).await
    };
    if let Err(error) = checked.await {
        quorum.close().await.map_err(driver::StartError::from)?;
        disks.restore_clean_shutdown().await;
        return Err(error.into());
    }
    Ok(())
}

async fn mark_diverged(directories: &[Arc<LogDirectory>], mismatch: &Mismatch) {
    if matches!(mismatch, Mismatch::Log { .. } | Mismatch::Committed(_)) {
        for directory in directories {
            directory.files.mark_diverged().await;
        }
    }
}

/// If a start fails for good, the directories are restored to their previous state.
async fn restore_on_failure<T>(
    disks: &LogDirectories,
    done: Result<T, driver::StartError>,
) -> Result<T, driver::StartError> {
    if let Err(error) = &done
        && error.is_unrecoverable()
    {
        if let driver::StartError::Quorum(QuorumError::Mismatch(mismatch)) = error {
            mark_diverged(&disks.directories, mismatch).await;
        }
        disks.restore_clean_shutdown().await;
    }
    done
}

async fn bind_all(env: &DynEnv, listeners: &Listeners) -> Result<Vec<BoundListener>, ListenError> {
    let mut bound = Vec::with_capacity(listeners.clients.len() + listeners.controllers.len());
    for endpoint in &listeners.clients {
        bound.push(bind(env, listeners, endpoint, listeners.client_role(endpoint)).await?);
    }
    for endpoint in &listeners.controllers {
        bound.push(bind(env, listeners, endpoint, ListenerRole::Controller).await?);
    }
    Ok(bound)
}

fn registration_request(
    config: &BrokerConfig,
    layers: &Layers,
    disks: &LogDirectories,
    incarnation_id: IncarnationId,
    endpoints: &[Endpoint],
) -> BrokerRegistrationRequest {
    BrokerRegistrationRequest {
        broker_id: config.node_id,
        cluster_id: Text::new(disks.cluster_id()),
        incarnation_id,
        listeners: endpoints.iter().map(registration::listener).collect(),
        features: features::of_broker()
            .into_iter()
            .chain([features::schemas(), features::mirror()])
            .chain(layers.chosen_replicas(MIN_ISR).map(features::min_isr_in_file))
            .chain(config.object_store_url.as_ref().map(|_| features::object_store()))
            .chain(config.object_store_url.as_ref().map(|_| features::backup(config.backup_enable)))
            .collect(),
        rack: config.broker_rack.as_deref().map(Text::new),
        log_dirs: disks
            .directories
            .iter()
            .filter(|each| each.files.has_known_id())
            .map(|each| each.files.id())
            .collect(),
        previous_broker_epoch: disks.previous_epoch().map_or(-1, |epoch| epoch.0),
        flush_messages: config.log_flush_interval_messages,
        ..BrokerRegistrationRequest::default()
    }
}

/// The endpoint of a controller without a listener. No node uses it, but Kafka expects an address for each
/// voter if it opens this directory.
pub(crate) fn unserved_controller() -> Endpoint {
    let (name, host) = ("CONTROLLER".into(), "localhost".into());
    Endpoint { name, host, port: CONTROLLER_PORT, security_protocol: 0 }
}

fn registered(listeners: &Listeners, at: &VoterEndpoint) -> Endpoint {
    let (name, host) = (at.name.as_str().into(), at.host.as_str().into());
    Endpoint { name, host, port: at.port, security_protocol: listeners.protocol(&at.name).code() }
}

pub(crate) fn controller_options(
    layers: &Layers,
    config: &BrokerConfig,
    disks: &LogDirectories,
    membership: &Membership,
    (controllers, is_address_guessed): (&[Endpoint], bool),
) -> driver::Options {
    let is_reachable = !controllers.is_empty();
    let unserved = (!is_reachable && membership.is_controller).then(unserved_controller);
    let metadata = disks.get(Path::new(config.metadata_dir()));
    let voter = |endpoint: &Endpoint| VoterEndpoint {
        name: endpoint.name.to_string(),
        host: endpoint.host.to_string(),
        port: endpoint.port,
    };
    let at_least_0 = |value: i64| u64::try_from(value).ok();
    let ms = |value: i32| Duration::from_millis(value.max(0) as u64);
    let name = config.controller_listener_names.first().cloned().unwrap_or_default();
    let configured = membership.voters.iter().map(|(&id, (host, port))| Voter {
        key: ReplicaKey { id: NodeId(id), directory: None },
        endpoints: vec![VoterEndpoint { name: name.clone(), host: host.clone(), port: *port }],
        kraft_versions: 0..=1,
    });
    driver::Options {
        security: ClientSecurity::default(),
        first_users: Vec::new(),
        metadata_dir: metadata.files.path().to_owned(),
        directory_id: metadata.files.id(),
        endpoints: controllers.iter().chain(&unserved).map(voter).collect(),
        is_address_guessed,
        is_reachable,
        auto_join: membership.is_controller && config.controller_quorum_auto_join_enable,
        voters: configured.collect(),
        bootstrap_servers: membership.bootstrap_servers.clone(),
        request_timeout: ms(config.controller_quorum_request_timeout_ms),
        fetch_bytes_max: config.controller_quorum_fetch_max_bytes,
        snapshot_bytes_max: config.controller_quorum_fetch_snapshot_max_bytes,
        session_timeout: ms(config.broker_session_timeout_ms),
        raft: raft::Options {
            election_timeout: ms(config.controller_quorum_election_timeout_ms),
            fetch_timeout: ms(config.controller_quorum_fetch_timeout_ms),
            election_backoff_max: ms(config.controller_quorum_election_backoff_max_ms),
            retry_backoff: ms(config.controller_quorum_retry_backoff_ms),
            bootstrap_servers: membership.bootstrap_servers.len() as i32,
        },
        log: LogConfig {
            segment_bytes: config.metadata_log_segment_bytes.max(0) as u32,
            segment_ms: config.metadata_log_segment_ms.max(0) as u64,
            cleanup_delete: false,
            ..LogConfig::default()
        },
        clean: disks.was_clean_shutdown(metadata.files.path()),
        committed_end: disks.metadata_end_offset(),
        retention_bytes: at_least_0(config.metadata_max_retention_bytes),
        retention_ms: at_least_0(config.metadata_max_retention_ms),
        snapshot_after_bytes: config.metadata_log_max_record_bytes_between_snapshots.max(1) as u64,
        snapshot_interval: match config.metadata_log_max_snapshot_interval_ms {
            0 => None,
            ms => Some(Duration::from_millis(ms.max(0) as u64)),
        },
        settings: Settings {
            node: NodeId(config.node_id),
            cluster_id: disks.cluster_id().to_owned(),
            layers: layers.clone(),
            num_partitions: config.num_partitions,
            default_replication_factor: layers.chosen_replicas(FACTOR).map(|count| count as i16),
            delete_topics: config.delete_topic_enable,
            balance_interval: config.auto_leader_rebalance_enable.then(|| {
                Duration::from_secs(config.leader_imbalance_check_interval_seconds.max(1) as u64)
            }),
            idle_interval: match config.metadata_max_idle_interval_ms {
                0 => None,
                interval => Some(ms(interval)),
            },
        },
    }
}

/// Ready when the directory of the metadata log has failed: the node cannot go on without it.
async fn failed(metadata: &LogDirectory) -> Arc<DirectoryOffline> {
    match metadata.flusher.ended().await {
        Some(offline) => offline,
        None => std::future::pending().await,
    }
}

fn limits(config: &BrokerConfig, listeners: &Listeners, shutdown_grace: Duration) -> Limits {
    let idle_max = match u64::try_from(config.connections_max_idle_ms) {
        Ok(ms) => Duration::from_millis(ms),
        // Below 0: never.
        Err(_) => Duration::MAX,
    };
    Limits {
        frame_bytes_max: config.socket_request_max_bytes,
        idle_max,
        queued_bytes_max: config.queued_bytes_max(),
        drain_max: drain_max(shutdown_grace),
        has_controller_listener: !listeners.controllers.is_empty(),
        has_separate_inter_broker_listener: listeners.clients.len() > 1,
    }
}

/// The advertised endpoints, with the real ports of the listeners.
pub(crate) fn advertised(
    listeners: &Listeners,
    endpoints: &[listener::Endpoint],
    bound: &[BoundListener],
) -> Vec<Endpoint> {
    let port_of = |name: &str| {
        let bound = bound.iter().find(|bound| *bound.info.name == *name);
        bound.and_then(|bound| bound.addresses().first().map(SocketAddr::port)).unwrap_or(0)
    };
    let resolved = endpoints.iter().map(|endpoint| Endpoint {
        name: endpoint.listener.as_str().into(),
        host: endpoint.host.as_str().into(),
        port: if endpoint.port == 0 { port_of(&endpoint.listener) } else { endpoint.port },
        security_protocol: listeners.protocol(&endpoint.listener).code(),
    });
    resolved.collect()
}

fn named_addresses(bound: &BoundListener) -> Vec<(String, SocketAddr)> {
    let named = |address| (bound.info.name.to_string(), address);
    bound.addresses().into_iter().map(named).collect()
}
