//! Registers this broker with the controller, sends heartbeats, and leaves the cluster at a stop (KIP-631).
//!
//! Each start registers again, and the broker is fenced first. The partitions that it led get new leader
//! epochs. So a leader epoch and an offset always name the same record, even if a crash lost some.
//! A running broker registers again only if the controller has another process in its place. If that one
//! serves, the broker stops.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_base::limits::retry_warning::RetryWarning;
use ottla_base::types::{BrokerEpoch, IncarnationId, NodeId, Offset};
use ottla_client::pool::Peer;
use ottla_config::tables::broker::BrokerConfig;
use ottla_controller::features;
use ottla_controller::handle::ControllerHandle;
use ottla_controller::request::{Committed, ControllerError, ControllerRequest};
use ottla_metadata::image::{Endpoint, MetadataImage};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use ottla_protocol::messages::broker_registration_request::{self, BrokerRegistrationRequest};
use ottla_protocol::messages::controller_registration_request::{
    self, ControllerRegistrationRequest,
};
use ottla_protocol::wire::{Message, Text};
use ottla_storage::directory::LogDirectory;
use ottla_storage::replicas::table::HostedPartition;
use tracing::{info, warn};

use crate::Broker;
use crate::membership::epoch_check::EpochCheck;
use crate::peers::contacts::{epoch_check_timeout, silence_timeout};

#[derive(Debug, thiserror::Error)]
pub enum RegisterError {
    #[error("the controller rejects this node: {0}")]
    Refused(ErrorCode),
    #[error("the controller does not respond: {0}")]
    Controller(#[from] ControllerError),
    #[error("broker {} was removed from the cluster: restart it to bring it back", .0.0)]
    Removed(NodeId),
    #[error(
        "another running process has node.id={} (DUPLICATE_BROKER_REGISTRATION): stop that one, or give this node \
         another id",
        .0.0
    )]
    IdInUse(NodeId),
    #[error(
        "stopped, another process has taken over node.id={} and serves at {addresses}: run only one of the two",
        id.0
    )]
    Replaced { id: NodeId, addresses: String },
}

/// The pause before the controller is asked again.
const RETRY_BACKOFF: Duration = Duration::from_millis(500);

/// Repeats a request until a controller decides. A starting node waits for the other nodes, and for free
/// space on their disks.
async fn ask<R: ControllerRequest + Clone>(
    env: &DynEnv,
    controller: &ControllerHandle,
    request: R,
) -> Committed<R> {
    let mut warning = RetryWarning::default();
    // The wait begins now, and not when the first attempt has timed out.
    warning.on_failure(env.clock().now());
    loop {
        match controller.commit(request.clone()).await {
            stopped @ Err(ControllerError::Stopped { .. }) => return stopped,
            Err(error) => {
                if warning.on_failure(env.clock().now()).is_some() {
                    warn!(%error, "no controller registers this node; it waits for one");
                }
                env.clock().sleep(RETRY_BACKOFF).await;
            }
            done => return done,
        }
    }
}

fn accepted(error_code: i16) -> Result<(), RegisterError> {
    match ErrorCode::from_code(error_code).unwrap_or(ErrorCode::UnknownServerError) {
        ErrorCode::None => Ok(()),
        error => Err(RegisterError::Refused(error)),
    }
}

/// Registers this node as a controller, with the features that it supports.
pub async fn register_controller(
    env: &DynEnv,
    controller: &ControllerHandle,
    node: NodeId,
    incarnation_id: IncarnationId,
    endpoints: &[Endpoint],
    is_also_broker: bool,
) -> Result<(), RegisterError> {
    let mut features = features::of_controller();
    features.extend(is_also_broker.then(features::also_broker));

    let listener = |endpoint: &Endpoint| controller_registration_request::Listener {
        name: Text::new(&endpoint.name),
        host: Text::new(&endpoint.host),
        port: endpoint.port,
        security_protocol: endpoint.security_protocol,
    };
    let request = ControllerRegistrationRequest {
        controller_id: node.0,
        incarnation_id,
        zk_migration_ready: false,
        listeners: endpoints.iter().map(listener).collect(),
        features,
    };
    let (response, _) = ask(env, controller, request).await?;
    accepted(response.error_code)
}

pub fn listener(endpoint: &Endpoint) -> broker_registration_request::Listener {
    broker_registration_request::Listener {
        name: Text::new(&endpoint.name),
        host: Text::new(&endpoint.host),
        port: endpoint.port,
        security_protocol: endpoint.security_protocol,
    }
}

/// How long a start waits for the session of an earlier one to end.
const REGISTRATION_MAX: Duration = Duration::from_secs(60);
const REGISTRATION_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The same when the other process is probably alive. The controller logs each refusal.
const DUPLICATE_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Registers this broker. Returns its broker epoch, and the metadata offset that contains the registration.
pub async fn register(
    env: &DynEnv,
    controller: &ControllerHandle,
    registration: BrokerRegistrationRequest,
) -> Result<(BrokerEpoch, Offset), RegisterError> {
    let mut warning = RetryWarning::default();
    // Only the pauses after a refusal count. Time without a controller, or in which this machine
    // was suspended, says nothing about the other process.
    let mut waited = Duration::ZERO;
    let (id, mut pause) = (NodeId(registration.broker_id), REGISTRATION_RETRY_INTERVAL);
    loop {
        let (response, end) = ask(env, controller, registration.clone()).await?;
        match accepted(response.error_code) {
            Err(RegisterError::Refused(ErrorCode::DuplicateBrokerRegistration)) => {
                if waited >= REGISTRATION_MAX {
                    return Err(RegisterError::IdInUse(id));
                }
                if warning.on_failure(env.clock().now()).is_some() {
                    warn!(
                        node = id.0,
                        "another process has this node.id: waiting up to a minute for its end"
                    );
                    pause = DUPLICATE_RETRY_INTERVAL;
                }
                env.clock().sleep(pause).await;
                waited += pause;
            }
            done => return done.map(|()| (BrokerEpoch(response.broker_epoch), end)),
        }
    }
}

/// Returns when a controller answers this broker, which stays fenced.
pub async fn wait_for_controller(broker: &Broker) -> Result<(), RegisterError> {
    let request = BrokerHeartbeatRequest { want_fence: true, ..heartbeat(broker) };
    ask(broker.env(), broker.controller(), request).await?;
    Ok(())
}

/// To be called before an image is applied. If a later process serves under the id of this broker, it must
/// not be: both would act as the leader of the same partitions.
pub(crate) fn check_replaced(broker: &Broker, image: &MetadataImage) -> bool {
    let own = broker.epoch();
    let other = image.broker(broker.node()).filter(|it| own.0 >= 0 && it.epoch > own && !it.fenced);
    other.inspect(|it| drop(broker.replaced_at.send_replace(Some(it.addresses())))).is_some()
}

/// Returns when another process has taken over the id of this broker.
pub async fn replaced(broker: &Broker) -> RegisterError {
    let mut changes = broker.replaced_at.subscribe();
    let addresses = changes.wait_for(Option::is_some).await.ok().and_then(|it| it.clone());
    let addresses = addresses.expect("the broker keeps the sender");
    RegisterError::Replaced { id: broker.node(), addresses }
}

/// To be called when the logs are open and the registration is published. Returns when the published
/// metadata has this broker unfenced.
pub async fn unfence(
    broker: &Broker,
    registration: &BrokerRegistrationRequest,
) -> Result<(), RegisterError> {
    tokio::select! {
        biased;
        error = replaced(broker) => Err(error),
        done = heartbeat_until_unfenced(broker, registration) => done,
    }
}

async fn heartbeat_until_unfenced(
    broker: &Broker,
    registration: &BrokerRegistrationRequest,
) -> Result<(), RegisterError> {
    let end = loop {
        let (response, end) = ask(broker.env(), broker.controller(), heartbeat(broker)).await?;
        match accepted(response.error_code) {
            Err(RegisterError::Refused(ErrorCode::StaleBrokerEpoch)) => {
                register_again(broker, registration).await?;
            }
            done => {
                done?;
                break end;
            }
        }
    };
    published(broker, end).await
}

async fn published(broker: &Broker, end: Offset) -> Result<(), RegisterError> {
    match broker.cluster.metadata.wait_until_published(end).await {
        true => Ok(()),
        false => Err(ControllerError::Stopped { why: "the broker stopped".into() }.into()),
    }
}

/// To be called when the controller does not know the epoch of this broker. A registration that an earlier
/// process sent before its end may have arrived late, and have replaced that of this process. Nobody else
/// would ever unfence the broker then. One that an operator has removed stays away, as in Kafka.
async fn register_again(
    broker: &Broker,
    registration: &BrokerRegistrationRequest,
) -> Result<(), RegisterError> {
    let known = broker.image().broker(broker.node()).map(|known| (known.incarnation, known.epoch));
    match known {
        None => return Err(RegisterError::Removed(broker.node())),
        // This node has not read yet what the controller knows. Or an attempt of its own has arrived late.
        Some((incarnation, epoch)) if incarnation == registration.incarnation_id => {
            broker.cluster.epoch.fetch_max(epoch.0, Ordering::Relaxed);
            broker.env().clock().sleep(REGISTRATION_RETRY_INTERVAL).await;
            return Ok(());
        }
        Some(_) => {}
    }
    let (env, controller) = (broker.env(), broker.controller());
    // Two processes that start together would otherwise replace each other in lockstep.
    env.clock().sleep(REGISTRATION_RETRY_INTERVAL * (env.random_u64() % 100) as u32 / 100).await;
    let (epoch, end) = register(env, controller, registration.clone()).await?;
    warn!(
        epoch = epoch.0,
        "registered again: another process had registered with this node.id, and does not serve"
    );
    broker.cluster.epoch.store(epoch.0, Ordering::Relaxed);
    published(broker, end).await
}

/// The controller does not elect a broker that it has not heard for half of a session.
pub fn heartbeat_interval(config: &BrokerConfig) -> Duration {
    let ms = config.broker_heartbeat_interval_ms.min(config.broker_session_timeout_ms / 3);
    Duration::from_millis(ms.max(1) as u64)
}

/// So a pause of half the silence timeout is never taken for a silence.
const HEARTBEATS_PER_SILENCE: u32 = 4;
/// Longer than it takes to notice a slow disk, and to stop waiting for it.
const METADATA_LAG_MAX: Duration = Duration::from_secs(2);

/// Sends heartbeats to the controller, and one at once when the controller changes or their connection
/// closes. A broker that was fenced by a timeout is unfenced by its next heartbeat.
pub async fn send_heartbeats(
    broker: Arc<Broker>,
    interval: Duration,
    registration: BrokerRegistrationRequest,
) {
    let mut warning = RetryWarning::default();
    let mut sent_at = broker.env().clock().now();
    // An end of the controller's log that this broker has yet to publish, and since when it knows that.
    let mut awaited = (Offset(0), sent_at);
    let epoch_check = EpochCheck::new(broker.clone());
    loop {
        let interval = current_heartbeat_interval(&broker, interval);
        tokio::select! {
            biased;
            () = broker.env().clock().sleep_until(sent_at.after(interval)) => {}
            () = broker.health_changed.notified() => {}
            () = controller_changed(&broker) => {}
            () = connection_closed(&broker) => {}
        }
        sent_at = broker.env().clock().now();
        let is_behind = broker.metadata_end() < awaited.0;
        broker.storage.on_metadata_lag(is_behind && sent_at.since(awaited.1) >= METADATA_LAG_MAX);
        // The controller replaces no broker sooner, unless that has reported its disk.
        let patience = match broker.quorum().disk().is_blocked() {
            true => Duration::ZERO,
            false => epoch_check_timeout(&broker.settings().config).max(2 * interval),
        };
        let check_at = awaited.1.after(patience);
        let answer = epoch_check
            .during(check_at, broker.controller().send_heartbeat(heartbeat(&broker)))
            .await;
        if let Ok((_, end)) = &answer
            && !is_behind
        {
            awaited = (*end, broker.env().clock().now());
        }
        let done = match answer.map(|(response, _)| accepted(response.error_code)) {
            Ok(Err(RegisterError::Refused(ErrorCode::StaleBrokerEpoch))) => {
                unfence(&broker, &registration).await
            }
            Ok(done) => done,
            Err(error) => Err(error.into()),
        };
        match done {
            Ok(()) if warning.on_success() => info!("this broker is in the cluster again"),
            Ok(()) => {}
            // The node stops with this error.
            Err(RegisterError::Replaced { .. }) => return,
            Err(error) => {
                if warning.on_failed_attempt(sent_at, broker.env().clock().now()).is_some() {
                    warn!(%error, "this broker is not in the cluster");
                }
            }
        }
    }
}

/// Heartbeats are more frequent while this broker can be replaced before its session ends.
fn current_heartbeat_interval(broker: &Broker, configured: Duration) -> Duration {
    let config = &broker.settings().config;
    let is_impaired =
        || broker.directories().iter().any(|directory| broker.storage.is_impaired(directory));
    let can_be_replaced = !silence_timeout(config).is_zero() || is_impaired();

    match can_be_replaced && broker.image().brokers.len() > 1 {
        true => configured.min(epoch_check_timeout(config) / HEARTBEATS_PER_SILENCE),
        false => configured,
    }
}

/// Returns when there is a new controller, also if it is on this node.
async fn controller_changed(broker: &Broker) {
    let mut status = broker.quorum().status();
    let known = status.borrow().leader;
    while status.changed().await.is_ok() {
        if status.borrow().leader.is_some_and(|leader| Some(leader) != known) {
            return;
        }
    }
    std::future::pending().await
}

/// Bounds the rate of heartbeats if each connection is closed after one.
const RECONNECT_BACKOFF: Duration = Duration::from_millis(10);

/// Returns when the connection of the heartbeats has closed. To the controller that looks like the end of this
/// process.
async fn connection_closed(broker: &Broker) {
    let Some((id, Some(address))) = broker.quorum().other_leader() else {
        return std::future::pending().await;
    };
    broker.quorum().pool().closed(&Peer { id, address }, BrokerHeartbeatRequest::NAME).await;
    broker.env().clock().sleep(RECONNECT_BACKOFF).await;
}

/// The pause before the controller is asked again whether this broker may stop.
const SHUTDOWN_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Asks for a controlled shutdown. Returns when other brokers lead the partitions of this one, as far as
/// there are other replicas.
pub async fn controlled_shutdown(broker: &Broker) -> Result<(), RegisterError> {
    take_back_successors(broker).await;
    broker.wants_shut_down.store(true, Ordering::Relaxed);
    loop {
        let response = broker.controller().handle(heartbeat(broker)).await;
        accepted(response.error_code)?;
        if response.should_shut_down {
            return Ok(());
        }
        broker.env().clock().sleep(SHUTDOWN_RETRY_INTERVAL).await;
    }
}

/// A follower fetches at least twice in this time.
const SUCCESSORS_WAIT_MAX: Duration = Duration::from_millis(1500);

/// Lets impaired followers into the ISR, if partitions would have no leader without them.
async fn take_back_successors(broker: &Broker) {
    let mut alone = Vec::new();
    for HostedPartition { partition, .. } in broker.storage.partitions.all() {
        if partition.is_responsive().await && partition.keeps_out_successor() {
            alone.push((partition.topic_id, partition.index));
        }
    }
    broker.needs_successors.store(!alone.is_empty(), Ordering::Relaxed);

    let clock = broker.env().clock();
    let deadline = clock.now().after(SUCCESSORS_WAIT_MAX);
    while !alone.is_empty() && clock.now() < deadline {
        clock.sleep(SHUTDOWN_RETRY_INTERVAL).await;
        let image = broker.image();
        alone.retain(|&(topic, index)| {
            image.partition(topic, index).is_some_and(|known| known.isr.len() == 1)
        });
    }
}

fn heartbeat(broker: &Broker) -> BrokerHeartbeatRequest {
    // Others take over the partitions of a failed directory (KIP-858). A single broker keeps it registered, so
    // that its next start notices if the directory is missing.
    let has_peers = broker.image().brokers.len() > 1;
    let offline =
        broker.storage.directories.iter().filter(|it| has_peers && it.flusher.offline().is_some());
    let config = &broker.settings().config;
    let cordoned = broker.storage.directories.iter().filter(|it| it.is_cordoned(config));
    let cordoned: Vec<_> = cordoned.map(|directory| directory.files.id()).collect();
    // Null means no change of what the registration has.
    let image = broker.image();
    let recorded = image.broker(broker.node()).and_then(|it| it.cordoned_directories.as_ref());
    let has_cordon = !cordoned.is_empty() || recorded.is_some_and(|it| !it.is_empty());
    let ids_where = |fits: &dyn Fn(&LogDirectory) -> bool| {
        broker.directories().iter().filter(|it| fits(it)).map(|it| it.files.id()).collect()
    };
    let silence = silence_timeout(config);
    let (heard_brokers, silent_brokers) = broker.cluster.heard_and_silent(silence);
    BrokerHeartbeatRequest {
        suspect_log_dirs: Some(ids_where(&|it| broker.storage.is_suspect(it))),
        impaired_log_dirs: ids_where(&|it| broker.storage.is_impaired(it)),
        silence_timeout_ms: silence.as_millis() as i32,
        heard_brokers,
        silent_brokers,
        cordoned_log_dirs: has_cordon.then_some(cordoned),
        broker_id: broker.node().0,
        broker_epoch: broker.epoch().0,
        current_metadata_offset: broker.metadata_end().0 - 1,
        offline_log_dirs: offline.map(|directory| directory.files.id()).collect(),
        want_shut_down: broker.wants_shut_down.load(Ordering::Relaxed),
        ..BrokerHeartbeatRequest::default()
    }
}
