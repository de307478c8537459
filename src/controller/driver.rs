//! Follows the metadata log on every node. While this node leads the quorum, also decides requests.
//!
//! A term begins when everything before its epoch is committed and applied. The controller applies each
//! decision to its own image before it decides the next request (`term`). Everybody else sees an image only
//! when it is committed. When the term ends, decisions that are not committed are dropped with it.
//!
//! A single node writes no NoOp records, because there are no other brokers to keep informed. So an
//! idle broker does not write to its disk.

use std::future::poll_fn;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::cause;
use ottla_base::env::clock::Clock;
use ottla_base::env::disk::Disk;
use ottla_base::env::erased::DynEnv;
use ottla_base::env::{Branches, Env};
use ottla_base::limits::bound::Bound;
use ottla_base::types::{DirectoryId, Offset};
use ottla_client::pool::Address;
use ottla_client::security::ClientSecurity;
use ottla_config::option::find;
use ottla_config::tables::broker::BrokerConfig;
use ottla_config::tables::topic::{TOPIC_OPTIONS, inherited};
use ottla_metadata::authorizer::{Authorizer, Policy};
use ottla_metadata::credentials::Credentials;
use ottla_metadata::handle::{MetadataHandle, Publisher, Subscription, metadata_channel};
use ottla_metadata::image::{MetadataImage, Provenance};
use ottla_metadata::record::encode;
use ottla_metadata::replay::{Replay, ReplayError};
use ottla_protocol::messages::{MetadataRecord, decode_metadata_record};
use ottla_protocol::wire::{DecodeError, EncodeError};
use ottla_storage::directory::flusher::Flusher;
use ottla_storage::log::LogConfig;
use tokio::sync::{mpsc, watch};
use tracing::{error, info, warn};

use self::broker_watch::BrokerWatch;
use self::term::Term;
use crate::bootstrap;
use crate::context::Settings;
use crate::current_step::{CurrentStep, StepGuard};
use crate::features::{self, UnsupportedFeature};
use crate::handle::ControllerHandle;
use crate::quorum::driver::error::QuorumError;
use crate::quorum::driver::{self, LedEpoch, Quorum, QuorumStatus};
use crate::quorum::raft;
use crate::quorum::snapshot::{SnapshotContents, SnapshotId};
use crate::quorum::voters::{ReplicaKey, Voter, VoterEndpoint, VoterSet};
use crate::request::{ControllerError, Operation};
use crate::snapshot_generator::SnapshotGenerator;

mod broker_watch;
mod event_log;
mod term;
#[cfg(test)]
mod tests;

/// The pause between two attempts to read metadata while too many files are open.
const OPEN_FILES_RETRY: Duration = Duration::from_millis(100);

pub struct Options {
    /// How this node connects to controllers.
    pub security: ClientSecurity,
    /// Among the first records, if this node begins a cluster that was not formatted with any.
    pub first_users: Vec<MetadataRecord>,
    /// The log directory that holds the metadata log, its id, and the loop that commits it.
    pub metadata_dir: PathBuf,
    pub directory_id: DirectoryId,
    /// The addresses of this controller for other controllers.
    pub endpoints: Vec<VoterEndpoint>,
    pub is_address_guessed: bool,
    pub is_reachable: bool,
    pub auto_join: bool,
    /// Who the controllers are, and where; see [`driver::Options`].
    pub voters: VoterSet,
    pub bootstrap_servers: Vec<Address>,
    pub request_timeout: Duration,
    pub fetch_bytes_max: i32,
    pub snapshot_bytes_max: i32,
    pub raft: raft::Options,
    pub log: LogConfig,
    /// Whether the last shutdown was clean; see [`driver::Options`].
    pub clean: bool,
    pub committed_end: Offset,
    pub retention_bytes: Option<u64>,
    pub retention_ms: Option<u64>,
    /// `metadata.log.max.record.bytes.between.snapshots`
    pub snapshot_after_bytes: u64,
    /// `metadata.log.max.snapshot.interval.ms`; `None`: no bound.
    pub snapshot_interval: Option<Duration>,
    /// `broker.session.timeout.ms`
    pub session_timeout: Duration,
    pub settings: Settings,
}

/// The handles that the broker needs.
pub struct Started {
    pub controller: ControllerHandle,
    pub metadata: MetadataHandle,
    /// The broker uses this to publish images that it has applied.
    pub publisher: Publisher,
    /// The committed images, for the broker.
    pub updates: Subscription,
    pub quorum: Quorum,
    /// The committed image at the end of the start; empty after `open`.
    pub image: Arc<MetadataImage>,
}

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Quorum(#[from] QuorumError),
    #[error(transparent)]
    Replay(#[from] ReplayError),
    #[error(transparent)]
    Unsupported(#[from] UnsupportedFeature),
    #[error(transparent)]
    Encode(#[from] EncodeError),
    #[error("the bootstrap snapshot: {0}")]
    Decode(#[from] DecodeError),
    #[error("the metadata log could not be committed: {why}")]
    Failed { why: String },
    #[error("the controller is shutting down")]
    Unused,
}

impl StartError {
    /// Whether the metadata log is damaged.
    pub fn is_damage(&self) -> bool {
        match self {
            StartError::Quorum(error) => error.is_damage(),
            StartError::Replay(_) | StartError::Decode(_) => true,
            StartError::Unsupported(_)
            | StartError::Encode(_)
            | StartError::Failed { .. }
            | StartError::Unused => false,
        }
    }

    /// Whether a retry is useless: the metadata log is damaged, too new, or belongs to other voters.
    pub fn is_unrecoverable(&self) -> bool {
        let foreign = matches!(
            self,
            StartError::Quorum(
                QuorumError::NotSoleVoter { .. }
                    | QuorumError::Mismatch(_)
                    | QuorumError::NoQuorumToJoin
            )
        );
        self.is_damage() || foreign || matches!(self, StartError::Unsupported(_))
    }
}

/// Opens the metadata log, or formats a new one, and follows it until this node knows what is committed.
/// Only for a node that is a cluster of its own. Other nodes must serve requests of the quorum meanwhile.
pub async fn start(
    env: &DynEnv,
    flusher: Flusher,
    options: Options,
) -> Result<Started, StartError> {
    let (started, mut controller) = open(env, flusher, options).await?;
    let image = controller.catch_up().await?;
    env.spawn_urgent("controller", controller.run());
    Ok(Started { image, ..started })
}

/// Opens the metadata log, or formats a new one. Requests are decided only while the controller runs.
pub async fn open(
    env: &DynEnv,
    flusher: Flusher,
    options: Options,
) -> Result<(Started, Controller), StartError> {
    let first = bootstrap::with_defaults(&options.first_users, env.first_release());
    if options.voters.is_empty() && options.bootstrap_servers.is_empty() {
        format_alone(env, &options).await?;
    }
    let (quorum, opened) = Quorum::open(env, flusher, quorum_options(&options)).await?;
    if opened.cut_bytes > 0 {
        warn!(
            bytes = opened.cut_bytes,
            "truncated an incomplete write at the end of the metadata log"
        );
    }
    let (committed, bootstrap) = match opened.snapshot {
        // The records of the bootstrap snapshot are not in the log yet. The first active controller writes
        // them.
        Some((SnapshotId::BOOTSTRAP, contents)) => {
            let records = bootstrap_records(contents)?;
            (Replay::default(), if records.is_empty() { first } else { records })
        }
        Some((id, contents)) => (replay_snapshot(id, contents)?, first),
        None => (Replay::default(), first),
    };
    let (sender, queue) = mpsc::channel(env.bound(Bound::ControllerQueue));
    let (publisher, metadata) = metadata_channel(Arc::default());
    let (images, updates) = watch::channel(Arc::default());
    let snapshots = SnapshotGenerator {
        env: env.clone(),
        quorum: quorum.clone(),
        images: images.subscribe(),
        after_bytes: options.snapshot_after_bytes,
        interval: options.snapshot_interval,
    };
    env.spawn("metadata-snapshots", snapshots.run());
    let mut status = quorum.status();
    status.mark_changed();
    let authorizer = authorizer(&options.settings);
    let credentials = watch::Sender::new(match committed.image() {
        image if image.features.is_empty() => Credentials::of_bootstrap(&bootstrap),
        image => image.credentials.clone(),
    });
    let security = (authorizer.clone(), credentials.subscribe());
    let handle = ControllerHandle::new(env, sender, metadata.clone(), quorum.clone(), security);
    let controller = Controller {
        env: env.clone(),
        quorum: quorum.clone(),
        brokers: BrokerWatch::new(
            env,
            options.settings.node,
            quorum.pool(),
            handle.heartbeat_connections(),
            options.session_timeout,
        ),
        settings: options.settings,
        session_timeout: options.session_timeout,
        bootstrap,
        queue,
        current_step: handle.current_step.clone(),
        status,
        committed,
        images,
        term: None,
        authorizer,
        credentials,
        events: event_log::EventLog::default(),
    };
    let updates = Subscription::new(updates);
    let image = Arc::default();
    let started = Started { controller: handle, metadata, publisher, updates, quorum, image };
    Ok((started, controller))
}

/// Makes this node the only voter of a new cluster, unless it has a metadata log.
async fn format_alone(env: &DynEnv, options: &Options) -> Result<(), StartError> {
    let key = ReplicaKey { id: options.settings.node, directory: Some(options.directory_id) };
    let voter = Voter { key, endpoints: options.endpoints.clone(), kraft_versions: 0..=1 };
    let voters = [voter].into_iter().collect();
    if format_with(env, &options.metadata_dir, Some(&voters), &options.first_users).await? {
        info!(directory = %options.metadata_dir.display(), "formatted a new cluster");
    }
    Ok(())
}

/// Returns the image before.
fn publish(
    image: &Arc<MetadataImage>,
    (authorizer, credentials): (&Authorizer, &watch::Sender<Credentials>),
    images: &watch::Sender<Arc<MetadataImage>>,
) -> Arc<MetadataImage> {
    authorizer.follow(&image.acls);
    // An image without features is from before the bootstrap records.
    if !image.features.is_empty() && !credentials.borrow().is_same(&image.credentials) {
        credentials.send_replace(image.credentials.clone());
    }
    images.send_replace(image.clone())
}

fn authorizer(settings: &Settings) -> Arc<Authorizer> {
    let config =
        BrokerConfig::resolve(&settings.layers).expect("the start has checked the options");
    Authorizer::new(Policy::of(&config))
}

/// Makes the bootstrap snapshot of a new cluster with these voters, if there is no metadata log yet. `None`
/// stands for static voters.
pub async fn format(
    env: &DynEnv,
    metadata_dir: &Path,
    voters: Option<&VoterSet>,
) -> Result<bool, StartError> {
    format_with(env, metadata_dir, voters, &[]).await
}

/// As `format`, with further records for the new cluster.
pub async fn format_with(
    env: &DynEnv,
    metadata_dir: &Path,
    voters: Option<&VoterSet>,
    records: &[MetadataRecord],
) -> Result<bool, StartError> {
    let first = bootstrap::with_defaults(records, env.first_release());
    let level = bootstrap::default_metadata_version();
    let values = first.iter().map(|record| encode(record, level)).collect::<Result<_, _>>()?;
    Ok(driver::open::format(env, metadata_dir, voters, values).await?)
}

pub fn quorum_options(options: &Options) -> driver::Options {
    let me = ReplicaKey { id: options.settings.node, directory: Some(options.directory_id) };
    let config =
        BrokerConfig::resolve(&options.settings.layers).expect("the start has checked the options");
    driver::Options {
        security: options.security.clone(),
        restart_wait: Duration::from_millis(config.controller_quorum_restart_wait_ms as u64),
        listener: config.controller_listener_names.first().cloned().unwrap_or_default(),
        metadata_dir: options.metadata_dir.clone(),
        me,
        cluster_id: options.settings.cluster_id.clone(),
        endpoints: options.endpoints.clone(),
        is_reachable: options.is_reachable,
        is_address_guessed: options.is_address_guessed,
        auto_join: options.auto_join,
        voters: options.voters.clone(),
        bootstrap_servers: options.bootstrap_servers.clone(),
        request_timeout: options.request_timeout,
        fetch_bytes_max: options.fetch_bytes_max,
        snapshot_bytes_max: options.snapshot_bytes_max,
        raft: options.raft,
        log: options.log.clone(),
        clean: options.clean,
        committed_end: options.committed_end,
        retention_bytes: options.retention_bytes,
        retention_ms: options.retention_ms,
    }
}

/// The records that the cluster was formatted with, by us or by Kafka.
fn bootstrap_records(contents: SnapshotContents) -> Result<Vec<MetadataRecord>, StartError> {
    contents.values.into_iter().map(|value| Ok(decode_metadata_record(value)?.0)).collect()
}

fn replay_snapshot(id: SnapshotId, contents: SnapshotContents) -> Result<Replay, ReplayError> {
    let (end, epoch, timestamp_ms) = (id.end, id.epoch, contents.timestamp_ms);
    let provenance = Provenance { end, epoch, timestamp_ms };
    Replay::from_snapshot(contents.values.into_iter(), provenance)
}

/// The controller of a node. It is active while its node leads the quorum.
pub struct Controller {
    env: DynEnv,
    quorum: Quorum,
    settings: Settings,
    session_timeout: Duration,
    /// The first records of a new cluster.
    bootstrap: Vec<MetadataRecord>,
    queue: mpsc::Receiver<Box<dyn Operation>>,
    current_step: CurrentStep,
    status: watch::Receiver<QuorumStatus>,
    /// The state after all committed records that were read so far.
    committed: Replay,
    images: watch::Sender<Arc<MetadataImage>>,
    term: Option<Term>,
    authorizer: Arc<Authorizer>,
    credentials: watch::Sender<Credentials>,
    brokers: BrokerWatch,
    events: event_log::EventLog,
}

impl Controller {
    /// Follows the log until this node has all committed records. Returns the image.
    pub async fn catch_up(&mut self) -> Result<Arc<MetadataImage>, StartError> {
        while !self.is_caught_up() {
            self.step().await?;
        }
        let image = self.images.borrow().clone();
        info!(offset = image.provenance.end.0, topics = image.topics.len(), "metadata is current");
        self.events.begin();
        self.authorizer.load(&image.acls);
        Ok(image)
    }

    fn is_caught_up(&self) -> bool {
        let status = self.status.borrow();
        let is_settled = match &self.term {
            Some(term) => term.is_settled(),
            None => status.led.is_none(),
        };
        let end = self.images.borrow().provenance.end;
        status.is_current && is_settled && end > Offset(0) && end >= status.committed_end
    }

    /// Runs until the metadata log fails.
    pub async fn run(mut self) {
        let why: Arc<str> = loop {
            match self.step_beside_other_tasks().await {
                Ok(()) => {}
                Err(StartError::Unused) => return info!("controller shut down"),
                Err(error) => break error.to_string().into(),
            }
        };
        error!(name: cause::FAILED_OR_REFUSED_CALL, %why, "controller stops");
        self.quorum.take_offline(&why);
        self.queue.close();
        let stopped = ControllerError::Stopped { why };
        if let Some(term) = self.term.take() {
            term.end(&stopped);
        }
        while let Some(operation) = self.queue.recv().await {
            operation.fail(stopped.clone());
        }
    }

    /// A step of the active controller may compute for seconds. Its thread may be the one that polls
    /// the sockets and timers of votes and heartbeats, so it hands those over first.
    async fn step_beside_other_tasks(&mut self) -> Result<(), StartError> {
        if self.term.is_none() {
            return self.step().await;
        }

        let disk = self.env.disk().clone();
        let mut step = pin!(self.step());
        poll_fn(|context| disk.may_block(|| step.as_mut().poll(context))).await
    }

    /// Waits for one event, and handles it.
    async fn step(&mut self) -> Result<(), StartError> {
        let mut operations = Vec::new();
        let operations_max = self.env.bound(Bound::ControllerOperations);
        let wakes_at = self.term.as_ref().and_then(|term| term.next_wake(&self.settings));
        let clock = self.env.clock().clone();
        let wake = async {
            match wakes_at {
                Some(at) => clock.sleep_until(at).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            changed = self.status.changed() => {
                changed.map_err(|_| StartError::Failed { why: "it was closed".to_owned() })?;
                let _step = self.begin_step();
                self.on_status().await
            }
            taken = self.queue.recv_many(&mut operations, operations_max) => {
                if taken == 0 {
                    return Err(StartError::Unused);
                }
                self.env.note_amount(Bound::ControllerOperations, taken);
                self.on_operations(operations).await
            }
            () = wake, if self.brokers.can_hear() => {
                let _appending = self.quorum.hold_appends().await;
                if !self.brokers.can_hear() {
                    return Ok(());
                }
                let _step = self.begin_step();
                let term = self.term.as_mut().expect("only a term has plans");
                term.follow_quorum(&self.env, &self.quorum);
                let done = term.on_wake(&self.env, &self.quorum, &self.settings).await;
                self.continue_term(done)
            }
            broker = self.brokers.next_lost() => {
                if let Some(term) = &mut self.term {
                    term.on_broker_lost(broker, clock.now());
                }
                Ok(())
            }
        }
    }

    /// `None` without a term: only the active controller has a current image to answer by.
    fn begin_step(&self) -> Option<StepGuard> {
        self.term.as_ref()?;

        let committed = self.images.borrow().clone();
        Some(self.current_step.begin(committed, self.env.clock().now()))
    }

    async fn on_operations(
        &mut self,
        operations: Vec<Box<dyn Operation>>,
    ) -> Result<(), StartError> {
        let _appending = self.quorum.hold_appends().await;
        let _step = self.begin_step();
        if let Some(term) = &mut self.term {
            term.follow_quorum(&self.env, &self.quorum);
            term.follow_connections(|process| self.brokers.is_connected(process));
        }
        for operation in operations {
            let Some(term) = &mut self.term else {
                operation.fail(ControllerError::NotController);
                continue;
            };
            let done = term.on_operation(&self.env, &self.quorum, &self.settings, operation).await;
            self.continue_term(done)?;
        }
        Ok(())
    }

    /// Ends the term if another node leads now. This is no error of the controller.
    fn continue_term(&mut self, done: Result<(), StartError>) -> Result<(), StartError> {
        match done {
            Err(StartError::Quorum(QuorumError::NotLeader { .. })) => {
                self.end_term();
                Ok(())
            }
            done => done,
        }
    }

    fn end_term(&mut self) {
        if let Some(term) = self.term.take() {
            info!(epoch = term.epoch().0, "no longer the active controller");
            self.brokers.stop();
            term.end(&ControllerError::NotController);
        }
    }

    async fn on_status(&mut self) -> Result<(), StartError> {
        let status = self.status.borrow_and_update().clone();
        if let Some(mismatch) = status.mismatch {
            return Err(QuorumError::from(mismatch).into());
        }
        if let Some(failed) = status.failed {
            return Err(StartError::Failed { why: failed.to_string() });
        }
        self.events.on_quorum_leader(status.leader);
        if self.term.as_ref().is_some_and(|term| status.led != Some(term.led())) {
            self.end_term();
        }
        if let Some(term) = &mut self.term {
            term.follow_quorum(&self.env, &self.quorum);
            while let Some(committed) = term.next_committed(status.committed_end) {
                self.committed = committed.replay;
                if let Some(image) = self.committed.consistent_image() {
                    let old = publish(&image, (&self.authorizer, &self.credentials), &self.images);
                    self.events.on_image(&old, &image, self.env.clock().now());
                }
                committed.operations.into_iter().for_each(|it| it.complete(self.committed.end()));
            }
            self.brokers.follow(self.committed.image());
            return Ok(());
        }
        self.brokers.on_leader(self.quorum.other_leader());
        self.follow(status.committed_end).await?;
        match status.led {
            Some(led) if self.committed.end() > led.start => self.begin_term(led).await,
            _ => Ok(()),
        }
    }

    /// Applies what is committed, as every node does.
    async fn follow(&mut self, end: Offset) -> Result<(), StartError> {
        while self.committed.end() < end {
            match self.replay_next(end).await {
                // They will be closed: connections and partitions use fewer when they are scarce.
                Err(StartError::Quorum(error)) if error.is_too_many_open_files() => {
                    warn!(%error, "waiting for open files to be closed");
                    self.env.clock().sleep(OPEN_FILES_RETRY).await;
                }
                done => done?,
            }
            features::check(self.committed.image(), &features::supported())?;
        }
        let is_newer = self.images.borrow().provenance.end < self.committed.end();
        if let Some(image) = self.committed.consistent_image().filter(|_| is_newer) {
            let old = publish(&image, (&self.authorizer, &self.credentials), &self.images);
            self.events.on_image(&old, &image, self.env.clock().now());
        }
        Ok(())
    }

    /// Applies the next committed batches, or a snapshot that has replaced them.
    async fn replay_next(&mut self, end: Offset) -> Result<(), StartError> {
        match self.quorum.read(self.committed.end(), end).await {
            Ok(batches) => {
                for batch in batches {
                    self.committed.replay_batch(&batch)?;
                }
                Ok(())
            }
            Err(QuorumError::OutOfRange(error)) => {
                // The log was replaced by a snapshot of the leader.
                let snapshot = self.quorum.latest_snapshot();
                let snapshot = snapshot.filter(|id| id.end > self.committed.end());
                let id = snapshot.ok_or(QuorumError::OutOfRange(error))?;
                match self.quorum.read_snapshot(id).await {
                    Ok(contents) => self.committed = replay_snapshot(id, contents)?,
                    // A newer one has replaced it.
                    Err(_) if self.quorum.latest_snapshot() != Some(id) => {}
                    Err(error) => return Err(error.into()),
                }
                Ok(())
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Begins a term. All records before its epoch are committed, and in the image.
    async fn begin_term(&mut self, led: LedEpoch) -> Result<(), StartError> {
        let records = match &self.committed {
            replay if replay.is_in_transaction() => vec![bootstrap::abort_record()],
            replay if replay.is_empty() => {
                let option = find(TOPIC_OPTIONS, "min.insync.replicas");
                let layers = &self.settings.layers;
                let value = option.and_then(|option| inherited(option, layers).ok().flatten());
                bootstrap::activation_records(&self.bootstrap, value.as_deref().unwrap_or("1"))
            }
            _ => vec![],
        };
        let (replay, settings) = (self.committed.clone(), &self.settings);
        let _appending = self.quorum.hold_appends().await;
        let mut term = Term::new(
            &self.env,
            led,
            replay,
            settings,
            self.session_timeout,
            self.authorizer.clone(),
        );
        term.follow_quorum(&self.env, &self.quorum);
        let begun = loop {
            match term.append_all(&self.env, &self.quorum, settings, &records).await {
                Err(StartError::Quorum(error)) if error.is_disk_full() => {
                    self.env.clock().sleep(term::DISK_FULL_RETRY_INTERVAL).await;
                }
                Ok(()) => break term.follow_files(&self.env, &self.quorum, settings).await,
                failed => break failed,
            }
        };
        info!(epoch = led.epoch.0, offset = self.committed.end().0, "controller is active");
        self.term = Some(term);
        self.brokers.follow(self.committed.image());
        self.continue_term(begun)
    }
}
