//! A partition: a handle, and a short lock around its log and its replica.
//!
//! It is not a task, so an idle partition needs only its memory. Under the lock, records are appended, and
//! the effects of the pure `replica` are executed. Nothing is awaited there. Tasks that wait for a change
//! register a waker, and are woken once for each flush.
//!
//! `produce` and `fetch` serve clients, `replication` serves and fetches from other brokers, `list_offsets`
//! finds offsets, `maintenance` has checkpoints and retention. `events` writes all log lines and probes.
//! `packed` has the lock, and makes the state of an idle partition small.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Poll};
use std::{fmt, io};

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_base::env::erased::disk::DynFile;
use ottla_base::env::probe::Cause;
use ottla_base::limits::bound::Bound;
use ottla_base::types::{BrokerEpoch, NodeId, Offset, TopicId, TopicIdPartition};
use ottla_config::tables::topic::TopicConfig;
use ottla_metadata::topic::PartitionRegistration;
use tokio::sync::RwLock;

use crate::directory::condition::DiskCondition;
use crate::directory::flusher::{DirectoryOffline, FlushFlags, Flushable, Flusher};
use crate::log::Log;
use crate::log::flush_batch::FlushBatch;
use crate::log::small_appends::Unflushed;
use crate::log::write_error::WriteError;
use crate::log::writeback::{SegmentPrefix, Writeback};
use crate::partition::changes::ChangedPartitions;
use crate::partition::corruption::ReportedSegments;
use crate::partition::cut::CutGate;
use crate::partition::eviction::Eviction;
use crate::partition::isr_changes::IsrChanges;
use crate::partition::maintenance::log_config;
use crate::partition::packed::{StoredState, Usage};
use crate::partition::replica::{Effect, Replica};
use crate::partition::tier::RemoteState;
use crate::partition::unknown_producers::UnknownProducers;
use crate::partition::verification::Verifications;
use crate::partition::waiters::{WaiterId, Waiters};

mod blocked;
pub mod changes;
pub mod cleaning;
pub mod corruption;
pub(crate) mod cut;
mod events;
mod eviction;
pub mod fetch;
pub mod follower;
pub mod gauges;
pub mod indexes;
mod isr;
pub mod isr_changes;
pub mod leader;
pub mod led_partition;
pub mod list_offsets;
pub mod maintenance;
pub mod mirror;
pub mod next_record;
mod packed;
pub mod produce;
pub mod recopy;
pub mod relocation;
pub mod repair;
pub mod replica;
pub mod replication;
mod store_end;
pub mod tier;
mod unknown_producers;
pub mod upload;
pub mod validation;
pub mod verification;
pub mod waiters;
pub mod watch;

pub struct Partition {
    env: DynEnv,
    pub topic: Arc<str>,
    pub topic_id: TopicId,
    pub index: i32,
    flusher: Flusher,
    flush_flags: FlushFlags,
    /// The log is being compacted or repaired, and retention must not delete its segments meanwhile.
    is_retention_paused: AtomicBool,
    is_outdated: AtomicBool,
    /// The topic has `mirror.source`. This changes only under the lock.
    is_mirrored: AtomicBool,
    /// Set on a broker with a backup.
    cut_gate: OnceLock<Arc<CutGate>>,
    state: Mutex<StoredState>,
}

struct State {
    log: Log,
    /// Only `Partition::apply` changes this, because it also executes the effects.
    replica: Replica,
    /// A buffer for the effects of one event.
    effects: Vec<Effect>,
    waiters: Waiters,
    verifications: Verifications,
    unknown_producers: UnknownProducers,
    config: Arc<TopicConfig>,
    /// The list of changed partitions for the next checkpoint. `None` before `on_hosted`.
    changes: Option<Arc<ChangedPartitions>>,
    /// The partition is in that list already.
    is_changed: bool,
    /// The list of partitions that need another in-sync set. `None` before `on_hosted`.
    isr_changes: Option<Arc<IsrChanges>>,
    /// Tasks that write or rename files of the log hold this for reading, so that the directory is not
    /// renamed meanwhile.
    directory_in_use: Arc<RwLock<()>>,
    /// Held by a task that deletes, truncates or replaces segments, so that there is only one at a time.
    segment_changes: Arc<tokio::sync::Mutex<()>>,
    truncation: Option<Box<replication::PendingTruncation>>,
    unavailable: Option<Unavailable>,
    /// By the metadata, a replica is not in sync.
    is_under_replicated: bool,
    /// How many cleaned or repaired segments have taken the place of old ones.
    replacements: u64,
    /// Segments whose damage was logged.
    damage_reported: BTreeSet<Offset>,
    reported: ReportedSegments,
    remote: Option<Box<RemoteState>>,
    unstable: Option<gauges::Unstable>,
    eviction: Eviction,
}

/// Why a partition is not served any more.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Unavailable {
    #[error("the topic was deleted")]
    Deleted,
    #[error("the partition moved to other brokers")]
    MovedAway,
    #[error("the broker is stopping")]
    Stopping,
    /// The partition is served again at once, perhaps from another directory.
    #[error("the log moves to another directory")]
    Moving,
    #[error(transparent)]
    Offline(Arc<DirectoryOffline>),
}

impl Partition {
    pub fn new(
        env: &DynEnv,
        name: (Arc<str>, TopicId, i32),
        local_id: NodeId,
        log: Log,
        high_watermark: Offset,
        config: Arc<TopicConfig>,
        flusher: Flusher,
    ) -> Arc<Partition> {
        let (topic, topic_id, index) = name;
        // The checkpoint of the high watermark may be older than the start of the log.
        let high_watermark = high_watermark.max(log.start());
        let replica = Replica::new(local_id, &config, high_watermark, log.end());
        let mut state = State {
            log,
            replica,
            effects: Vec::new(),
            waiters: Waiters::default(),
            verifications: Verifications::default(),
            unknown_producers: UnknownProducers::default(),
            config,
            changes: None,
            is_changed: false,
            isr_changes: None,
            directory_in_use: Arc::default(),
            segment_changes: Arc::default(),
            truncation: None,
            unavailable: None,
            is_under_replicated: false,
            replacements: 0,
            damage_reported: BTreeSet::new(),
            reported: ReportedSegments::default(),
            remote: None,
            unstable: None,
            eviction: Eviction::default(),
        };
        state.track_unstable(high_watermark);
        let partition = Partition {
            env: env.clone(),
            topic,
            topic_id,
            index,
            flusher,
            flush_flags: FlushFlags::default(),
            cut_gate: OnceLock::new(),
            is_retention_paused: AtomicBool::new(false),
            is_outdated: AtomicBool::new(false),
            is_mirrored: AtomicBool::new(false),
            state: Mutex::new(StoredState::Unpacked(Box::new(state), Usage::Unlisted)),
        };
        Arc::new(partition)
    }

    /// To be called when the log is durable and the broker serves it. From now on its changes are in the
    /// checkpoints.
    pub fn on_hosted(
        self: &Arc<Self>,
        changes: Arc<ChangedPartitions>,
        isr_changes: Arc<IsrChanges>,
    ) {
        let mut state = self.lock();
        assert!(state.changes.is_none(), "a log has one owner");
        self.queue_early_surveys(&state, &changes);
        state.changes = Some(changes);
        state.isr_changes = Some(isr_changes);
        self.queue_isr_proposal(&state);
        self.mark_changed(&mut state);
    }

    /// To be called after an error of the log. If its files may differ from its state now, only a start can
    /// mend it, and other brokers must take over until then.
    fn take_offline_if_failed(&self, state: &State, error: &impl fmt::Display) {
        if state.log.is_failed() {
            let error = io::Error::other(format!("{self}: {error}"));
            self.flusher.on_error(&WriteError::Failed(error), None);
        }
    }

    /// Adds this partition to the next checkpoint.
    fn mark_changed(self: &Arc<Self>, state: &mut State) {
        if !state.is_changed
            && let Some(changes) = &state.changes
        {
            changes.add(self);
            state.is_changed = true;
        }
    }

    /// Passes an event to the replica, and executes the effects in order.
    fn apply(
        self: &Arc<Self>,
        state: &mut State,
        event: impl FnOnce(&mut Replica, &mut Vec<Effect>),
    ) {
        assert!(state.effects.is_empty(), "the effects of one event are executed before the next");
        self.pass_gate(state);

        let committed_end = state.replica.high_watermark();
        event(&mut state.replica, &mut state.effects);
        assert!(
            state.replica.high_watermark() >= committed_end.min(state.replica.log_end()),
            "the high watermark falls only by a truncation"
        );

        self.execute_effects(state);
    }

    fn execute_effects(self: &Arc<Self>, state: &mut State) {
        for at in 0..state.effects.len() {
            self.execute(state, state.effects[at]);
        }
        state.effects.clear();
        self.mark_changed(state);
        // After a truncation that failed half-way the directory goes offline, and the broker goes on.
        if !state.log.is_failed() {
            assert_eq!(state.replica.log_end(), state.log.end(), "the replica knows its log");
        }
    }

    fn execute(self: &Arc<Self>, state: &mut State, effect: Effect) {
        match effect {
            Effect::BeginEpoch(epoch) => {
                state.log.begin_epoch(epoch).expect("a log is opened in the epoch of its records");
            }
            Effect::ForgetEmptyEpoch => state.log.forget_empty_epoch(),
            Effect::Flush => {
                if let Err(offline) = self.flusher.request_flush(self) {
                    state.set_offline(offline);
                }
            }
            Effect::FlushWithin(wait) => {
                let deadline = self.env.clock().now().after(wait);
                if let Err(offline) = self.flusher.request_flush_by(self, deadline) {
                    state.set_offline(offline);
                }
            }
            Effect::HighWatermark(offset) => {
                state.log.on_high_watermark(offset);
                state.track_unstable(offset);
                // After a truncation that failed half-way the replica does not know its log any more.
                if !state.log.is_failed() {
                    self.report_high_watermark(state.replica.leader_epoch(), offset);
                }
            }
            Effect::Wake => state.waiters.wake_all(),
            Effect::RaiseLogStart(start) => {
                if state.unavailable.is_none() && state.log.raise_start(start) {
                    self.report_log_start(start, Cause::DeleteRecords);
                }
            }
            Effect::AlterPartition => {
                // One that is gone would take the place of its successor in the queue.
                if state.unavailable.is_none() {
                    self.queue_isr_proposal(state);
                }
            }
            // `replication` handles these effects.
            Effect::Append | Effect::Truncate(_) | Effect::TruncateFullyAndStartAt(_) => {}
        }
    }

    /// To be called when the metadata of this partition has changed. `active` returns the epochs of brokers
    /// that are neither fenced nor shutting down.
    pub fn on_registration(
        self: &Arc<Self>,
        registration: &PartitionRegistration,
        active: impl Fn(NodeId) -> Option<BrokerEpoch>,
    ) {
        let now = self.env.clock().now();
        let mut state = self.lock();
        state.replica.on_isr_from_controller(registration);
        state.await_store_end(registration, now.after(self.env.duration(Bound::StoreEndWait)));
        state.is_under_replicated = registration.isr.len() < registration.replicas.len();
        self.apply(&mut state, |replica, effects| {
            replica.on_registration(registration, active, now, effects);
        });
    }

    /// The topic's options changed.
    pub fn on_configured(
        self: &Arc<Self>,
        config: Arc<TopicConfig>,
        producer_id_expiration_ms: i64,
    ) {
        let draw = self.env.random_u64();
        let log_config = log_config(&config, producer_id_expiration_ms, draw);
        let mut state = self.lock();
        state.log.set_config(Arc::new(log_config));
        state.log.use_journal(config.flush_messages <= 1);
        self.report_configured(&config);
        self.apply(&mut state, |replica, effects| replica.on_configured(&config, effects));
        state.tier_mut().into_iter().for_each(|tier| tier.is_tiered &= config.is_tiered());
        state.config = config;
    }

    /// Begins to sync each record, and to need more replicas, if `config` says so. To be called before
    /// `on_registration`, because a new epoch may rely on that. Other options follow afterwards: a lower
    /// `min.insync.replicas` must not reach a leader that is deposed.
    pub fn tighten_durability(self: &Arc<Self>, config: &TopicConfig) {
        let mut state = self.lock();
        let old = &state.config;
        let flush_messages = if config.flush_messages == 1 { 1 } else { old.flush_messages };
        let min_insync_replicas = config.min_insync_replicas.max(old.min_insync_replicas);
        if (flush_messages, min_insync_replicas) != (old.flush_messages, old.min_insync_replicas) {
            let config =
                TopicConfig { flush_messages, min_insync_replicas, ..TopicConfig::clone(old) };
            self.apply(&mut state, |replica, effects| replica.on_configured(&config, effects));
        }
    }

    /// Returns when everything written so far is durable as the current options require, or when this can
    /// no longer happen. So stricter options are confirmed only when they hold.
    pub async fn wait_until_acked(&self) {
        self.wait_until_acked_to(Offset(i64::MAX)).await;
    }

    /// The same for the records below `end`.
    pub async fn wait_until_acked_to(&self, mut end: Offset) {
        let mut waiter = WaiterId::default();
        let poll = |cx: &mut Context<'_>| {
            let mut state = self.lock();
            // Another thread may have truncated the log.
            end = end.min(state.log.end());
            if state.is_acked_to(end) {
                return Poll::Ready(());
            }
            state.waiters.register(&mut waiter, cx.waker());
            Poll::Pending
        };
        poll_fn(poll).await;
    }

    /// Whether `wait_until_acked_to` would return at once.
    pub fn is_acked_to(&self, end: Offset) -> bool {
        self.lock().is_acked_to(end)
    }

    /// Ready when the partition has changed since a read at `version`: there are more records, a new
    /// leader, or it is not served any more.
    pub fn poll_changed(
        &self,
        version: u64,
        waiter: &mut WaiterId,
        cx: &mut Context<'_>,
    ) -> Poll<()> {
        let mut state = self.lock();
        if state.waiters.version() != version {
            return Poll::Ready(());
        }
        state.waiters.register(waiter, cx.waker());
        Poll::Pending
    }

    /// Why the partition is not served any more. `None` if it is.
    pub fn unavailable(&self) -> Option<Unavailable> {
        self.lock().unavailable.clone()
    }

    pub fn config(&self) -> Arc<TopicConfig> {
        self.lock().config.clone()
    }

    pub fn disk(&self) -> &DiskCondition {
        self.flusher.condition()
    }

    /// To be called when the directory has failed.
    pub fn on_offline(&self, offline: &Arc<DirectoryOffline>) {
        self.lock().set_offline(offline.clone());
    }

    /// To be called when the log is not needed any more: `why` tells those who wait.
    pub fn on_deleted(&self, why: Unavailable) {
        let mut state = self.lock();
        state.unavailable = Some(why);
        state.log.abandon();
        self.report_deleted();
        state.waiters.wake_all();
    }
}

impl State {
    /// Whether the records below `end` are as durable as they will get.
    fn is_acked_to(&self, end: Offset) -> bool {
        self.replica.acked_end() >= end.min(self.log.end()) || self.unavailable.is_some()
    }

    /// Whether the files of the log are not ours any more, or will not be soon.
    fn is_deleted(&self) -> bool {
        match self.unavailable {
            Some(Unavailable::Deleted | Unavailable::MovedAway | Unavailable::Moving) => true,
            None | Some(Unavailable::Stopping | Unavailable::Offline(_)) => false,
        }
    }

    fn check_available(&self) -> Result<(), Unavailable> {
        self.unavailable.clone().map_or(Ok(()), Err)
    }

    fn set_offline(&mut self, offline: Arc<DirectoryOffline>) {
        self.unavailable.get_or_insert(Unavailable::Offline(offline));
        self.waiters.wake_all();
    }
}

impl Flushable for Partition {
    fn flush_flags(&self) -> &FlushFlags {
        &self.flush_flags
    }

    fn journal_id(&self) -> Option<TopicIdPartition> {
        Some((self.topic_id, self.index))
    }

    fn begin_small_flush(&self) -> Unflushed<DynFile> {
        let mut state = self.lock();
        // Such a log has left the journal, or is about to: see `leave_journal`.
        if state.truncation.is_some() || state.unavailable.is_some() {
            return Unflushed::InPlace;
        }
        state.log.begin_small_flush()
    }

    fn bulk_to_write(&self) -> Option<DynFile> {
        self.lock_if_unpacked()?.log.bulk_to_write()
    }

    fn plan_writeback(&self) -> Writeback<DynFile> {
        match self.lock_if_unpacked() {
            None => Writeback::Nothing,
            Some(state) if state.unavailable.is_some() => Writeback::InPlace,
            Some(state) => state.log.plan_writeback(),
        }
    }

    fn on_written_back(&self, prefix: &SegmentPrefix<DynFile>) {
        let mut state = self.lock();
        if !state.is_deleted() {
            state.log.on_written_back(prefix);
        }
    }

    fn begin_flush(&self, batch: &mut FlushBatch<DynFile>) -> Option<Offset> {
        let mut state = self.lock();
        // After the deletion another log may use the same directory name.
        if state.is_deleted() {
            state.log.add_journaled_segments(batch);
            return None;
        }
        state.log.begin_flush(batch)
    }

    fn on_flushed(self: Arc<Self>, end: Offset) {
        let mut state = self.lock();
        let end = state.log.on_flushed(end);
        self.report_durable(end);
        if state.truncation.is_some() {
            state.waiters.wake_all();
        }
        self.apply(&mut state, |replica, effects| replica.on_durable(end, effects));
        self.evict_copied_pages(&mut state);
    }

    fn on_flush_failed(&self, offline: &Arc<DirectoryOffline>) {
        self.lock().set_offline(offline.clone());
    }
}

impl fmt::Display for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.index)
    }
}
