//! Runs the shards of one type of coordinator. It loads a shard when this node becomes the leader of its
//! partition, executes its decisions, and drops it when another node leads.
//!
//! A shard decides under a short lock, and appends its records there. The response is sent outside of the
//! lock, when all records that it depends on are committed.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

use bytes::Bytes;
use ottla_base::cause;
use ottla_base::env::clock::Clock;
use ottla_base::env::counter::Counter;
use ottla_base::env::disk::{Disk, lock_of_writers};
use ottla_base::env::erased::DynEnv;
use ottla_base::env::{Branches, Env};
use ottla_base::limits::bound::{Bound, Work};
use ottla_base::limits::retry_warning::RetryWarning;
use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{Instant, LeaderEpoch, Offset, VerificationGuard};
use ottla_metadata::image::MetadataImage;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord, Producer};
use ottla_protocol::records::compression::Compression;
use ottla_storage::log::txn_marker::TxnMarker;
use tokio::sync::{Notify, oneshot};
use tracing::{debug, error, warn};

use self::warnings::{AppendWarnings, MemoryWarnings};
use crate::memory::{Growth, MemoryLimit};
use crate::notice::Notice;
use crate::replay::{Replay, ReplayFailure};
use crate::runtime::{
    Context, Decided, InTransaction, Journal, Moment, Record, RequestId, Shard, StateMachine,
    WriteError,
};

mod partition_log;

mod notices;
mod warnings;

const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// For the timers of a shard whose disk is blocked.
const BLOCKED_RETRY: Duration = Duration::from_secs(1);
const LOAD_RETRY: Duration = Duration::from_secs(1);
/// How long a shard that can serve reads without it waits for the commit of its log before it is loaded.
const LOAD_COMMIT_WAIT: Duration = Duration::from_secs(1);
/// The state is measured at most so often.
const MEASUREMENT_INTERVAL: Duration = Duration::from_secs(1);

/// A partition that this node leads, in one leader epoch. The broker implements this.
pub trait Log: Send + Sync + 'static {
    fn epoch(&self) -> LeaderEpoch;
    /// Whether there is no other replica that could take over.
    fn leads_alone(&self) -> bool;
    /// Whether a write to its disk hangs, perhaps under the lock of its shard.
    fn is_blocked(&self) -> bool {
        false
    }
    /// The start and the end of the log.
    fn range(&self) -> (Offset, Offset);
    /// `None` if the epoch is over.
    fn high_watermark(&self) -> Option<Offset>;
    /// Appends a batch, unless the epoch is over. Returns the new end of the log.
    fn append(&self, batch: &Bytes, guard: Option<VerificationGuard>)
    -> Result<Offset, WriteError>;
    fn append_marker(&self, marker: &TxnMarker) -> Result<Offset, WriteError>;
    /// Returns when everything below `end` is committed, or when the epoch is over.
    fn committed(&self, end: Offset) -> impl Future<Output = Result<(), WriteError>> + Send;
    /// Reads batches, committed or not, from the one that contains `from` on. The result is empty only if there are
    /// none.
    fn read(&self, from: Offset, bytes_max: u32) -> impl Future<Output = io::Result<Bytes>> + Send;
}

/// Why a coordinator cannot respond.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CoordinatorError {
    #[error("another node leads the partition")]
    NotCoordinator,
    #[error("the partition is still being loaded")]
    Loading,
    #[error(transparent)]
    Write(#[from] WriteError),
}

#[derive(Clone, Copy, Debug)]
pub struct Options<C> {
    /// The topic that stores the state.
    pub topic: &'static str,
    pub machine: C,
    pub compression: Compression,
    /// How long a response may wait for its records.
    pub commit_timeout: Duration,
    /// The most bytes of the log that are read at a time.
    pub load_bytes: u32,
    /// For the state of all shards, until `set_memory_max`.
    pub memory_bytes_max: usize,
}

pub struct Coordinator<S: StateMachine, L: Log> {
    env: DynEnv,
    options: Options<S::Config>,
    shards: RwLock<Shards<S, L>>,
    next_request: AtomicU64,
    /// The time when the task for timers wakes by itself, in nanoseconds.
    wakes_at: AtomicU64,
    earlier_timer: Notify,
    has_work: Notify,
    memory: MemoryLimit,
    measurement_due: Notify,
}

/// By the partition's index.
type Shards<S, L> = BTreeMap<i32, Arc<Led<S, L>>>;

/// A partition that this node leads.
struct Led<S: StateMachine, L> {
    partition: i32,
    log: L,
    state: Mutex<State<S>>,
}

enum State<S: StateMachine> {
    Loading,
    Active(Active<S>),
    /// The log could not be read, or another node leads now.
    Ended,
}

struct Active<S: StateMachine> {
    shard: Shard<S>,
    waiting: BTreeMap<RequestId, oneshot::Sender<(S::Response, Offset)>>,
    warnings: AppendWarnings,
}

pub struct Loading<S: StateMachine, L> {
    led: Arc<Led<S, L>>,
}

/// A request that a shard has accepted. It keeps no memory of the request's frame.
pub struct Submitted<S: StateMachine, L> {
    led: Arc<Led<S, L>>,
    response: oneshot::Receiver<(S::Response, Offset)>,
}

/// The output of a decision, which may be told once its records are committed.
type Pending<T, S, L> = (T, Uncommitted<S, L>);

/// A decision that is not committed yet.
#[must_use]
pub struct Uncommitted<S: StateMachine, L> {
    led: Arc<Led<S, L>>,
    end: Offset,
}

impl<S: StateMachine, L: Log> Uncommitted<S, L> {
    /// The leader epoch in which the decision was made.
    pub fn epoch(&self) -> LeaderEpoch {
        self.led.log.epoch()
    }

    /// The end of the log after the decision.
    pub fn end(&self) -> Offset {
        self.end
    }
}

impl<S: StateMachine, L> Led<S, L> {
    fn is_loading(&self, disk: &impl Disk) -> bool {
        matches!(*self.lock(disk), State::Loading)
    }

    fn lock(&self, disk: &impl Disk) -> MutexGuard<'_, State<S>> {
        lock_of_writers(disk, &self.state)
    }
}

/// Puts records into batches, as Kafka's coordinators do.
struct Batches<'a, DynEnv, L> {
    env: &'a DynEnv,
    log: &'a L,
    memory: &'a MemoryLimit,
    compression: Compression,
    wall_ms: i64,
}

impl<L: Log> Journal for Batches<'_, DynEnv, L> {
    fn append(
        &mut self,
        records: Vec<Record>,
        transaction: Option<InTransaction>,
    ) -> Result<Offset, WriteError> {
        let producer = transaction.map(|it| it.producer);
        let mut batch = BatchBuilder::new(BatchOptions {
            compression: self.compression,
            producer: producer.map(|it| Producer { id: it.id, epoch: it.epoch, base_sequence: 0 }),
            transactional: transaction.is_some(),
            ..BatchOptions::default()
        });
        for Record { key, value } in records {
            let timestamp_ms = self.wall_ms;
            batch.push(NewRecord { timestamp_ms, key: Some(key), value, headers: vec![] });
        }
        self.log.append(&batch.build(), transaction.and_then(|it| it.guard))
    }

    fn append_marker(&mut self, marker: &TxnMarker) -> Result<Offset, WriteError> {
        self.log.append_marker(marker)
    }

    fn batch_bytes(&self, wanted: usize) -> usize {
        self.env.fit(Bound::CoordinatorBatchBytes, wanted)
    }

    fn reserve(&mut self, growth: Growth) -> bool {
        self.memory.reserve(growth)
    }

    fn high_watermark(&self) -> Offset {
        self.log.high_watermark().unwrap_or(Offset(0))
    }

    fn report(&mut self, notice: Notice<'_>) {
        notices::log(notice);
    }
}

impl<S: StateMachine + Default, L: Log> Coordinator<S, L> {
    pub fn new(env: &DynEnv, options: Options<S::Config>) -> Coordinator<S, L> {
        Coordinator {
            env: env.clone(),
            options,
            shards: RwLock::default(),
            next_request: AtomicU64::new(0),
            wakes_at: AtomicU64::new(u64::MAX),
            earlier_timer: Notify::new(),
            has_work: Notify::new(),
            memory: MemoryLimit::new(options.memory_bytes_max),
            measurement_due: Notify::new(),
        }
    }

    pub fn options(&self) -> &Options<S::Config> {
        &self.options
    }

    pub fn memory(&self) -> &MemoryLimit {
        &self.memory
    }

    pub fn set_memory_max(&self, bytes_max: usize) {
        self.memory.set_bytes_max(bytes_max);
        self.wake_for_memory();
    }

    /// To be called when this node becomes the leader of `partition`. Its coordinator serves requests once
    /// it is loaded.
    pub fn lead(&self, partition: i32, log: L) -> Loading<S, L> {
        let led = Arc::new(Led { partition, log, state: Mutex::new(State::Loading) });
        let replaced = self.write_shards().insert(partition, led.clone());
        if let Some(before) = replaced {
            assert!(before.log.epoch() < led.log.epoch(), "each epoch is led once");
            self.end(before);
        }
        Loading { led }
    }

    /// Loads a coordinator from the log of its partition. `image` returns the newest metadata.
    pub async fn load(&self, loading: Loading<S, L>, image: impl FnOnce() -> Arc<MetadataImage>) {
        let Loading { led } = loading;
        let (topic, partition) = (self.options.topic, led.partition);
        let (begun, mut warning) = (self.env.clock().now(), RetryWarning::default());
        let loaded = loop {
            let replayed = tokio::select! {
                biased;
                replayed = self.replay(&led.log) => replayed,
                never = self.warn_while_loading(&led) => match never {},
            };
            match replayed {
                // The cause may be temporary, for example too many open files.
                Err(ReplayFailure::Io(error)) if led.is_loading(self.env.disk()) => {
                    if let Some(failing_for) = warning.on_failure(self.env.clock().now()) {
                        let seconds = failing_for.as_secs();
                        warn!(topic, partition, seconds, %error, "cannot load the coordinator yet");
                    }
                    self.env.clock().sleep(LOAD_RETRY).await;
                }
                loaded => break loaded,
            }
        };
        let mut state = led.lock(self.env.disk());
        if !matches!(*state, State::Loading) {
            self.env.on_interrupted(Work::CoordinatorLoad);
            return;
        }
        match loaded {
            Ok((mut shard, end)) => {
                let moment = self.moment();
                let journal = &mut self.journal(&led.log, moment);
                shard.on_event(moment, journal, |machine, _| machine.on_metadata(&image()));
                shard.on_loaded(end, moment, journal);
                self.memory.on_loaded(shard.machine().size_bytes());
                self.wake_for(&shard);
                let (waiting, warnings) = (BTreeMap::new(), AppendWarnings::default());
                *state = State::Active(Active { shard, waiting, warnings });
                let took_ms = self.env.clock().now().since(begun).as_millis() as u64;
                debug!(
                    partition,
                    epoch = led.log.epoch().0,
                    end = end.0,
                    took_ms,
                    "coordinator loaded"
                );
            }
            // The log may end its epoch before `resign` is called. The next leader loads it.
            Err(ReplayFailure::NotCommitted(WriteError::NotLeader)) => {
                debug!(topic, partition, "the partition was lost while its coordinator loaded");
                *state = State::Ended;
            }
            Err(failure) => {
                error!(name: cause::FAILED_CALL, topic, partition, error = %failure,
                    "cannot load the coordinator");
                *state = State::Ended;
            }
        }
    }

    /// To be called when this node does not lead `partition` any more. Waiting requests fail.
    pub fn resign(&self, partition: i32) {
        let removed = self.write_shards().remove(&partition);
        if let Some(led) = removed {
            self.end(led);
            self.memory.on_unloaded();
            self.wake_for_memory();
        }
    }

    /// The metadata must not wait for a write that hangs under the lock of the shard.
    fn end(&self, led: Arc<Led<S, L>>) {
        if !led.log.is_blocked() {
            *led.lock(self.env.disk()) = State::Ended;
            return;
        }

        let disk = self.env.disk().clone();
        self.env.spawn("end-shard", async move { *led.lock(&disk) = State::Ended });
    }

    pub fn has_blocked_shard(&self) -> bool {
        self.read_shards().values().any(|led| led.log.is_blocked())
    }

    /// The partitions that this node coordinates, without those whose disk is blocked.
    pub fn responsive(&self) -> Vec<i32> {
        let shards = self.read_shards();
        shards.values().filter(|led| !led.log.is_blocked()).map(|led| led.partition).collect()
    }

    /// The requests whose responses come with a later event.
    pub fn waiting_count(&self) -> usize {
        let shards: Vec<Arc<Led<S, L>>> = self.read_shards().values().cloned().collect();
        let mut count = 0;
        for led in shards.iter().filter(|led| !led.log.is_blocked()) {
            if let State::Active(active) = &*led.lock(self.env.disk()) {
                count += active.waiting.len();
            }
        }
        count
    }

    /// The partitions that this node coordinates, with their leader epochs.
    pub fn led(&self) -> BTreeMap<i32, LeaderEpoch> {
        let shards = self.read_shards();
        shards.iter().map(|(&partition, led)| (partition, led.log.epoch())).cold_collect()
    }

    async fn replay(&self, log: &L) -> Result<(Shard<S>, Offset), ReplayFailure> {
        let (start, end) = log.range();
        // Records of an earlier leader are valid only once they are committed.
        let committed = log.committed(end);
        if !S::HAS_READS_WITHOUT_COMMIT {
            committed.await?;
        } else if let Ok(committed) = self.env.clock().timeout(LOAD_COMMIT_WAIT, committed).await {
            committed?;
        } else {
            // The earlier leader may have acknowledged any of them, so readers get them all (decision 0047).
            // This returns as soon as the partition serves reads.
            log.committed(start).await?;
        }
        let mut shard = Shard::new(S::default(), self.options.machine);
        shard.first_group_epoch = self.env.first_value(Counter::GroupEpoch) as i32;
        let mut replay = Replay::new(shard, start);
        while replay.next() < end {
            let batches = log.read(replay.next(), self.options.load_bytes).await?;
            if batches.is_empty() {
                // Compaction may have removed all remaining records.
                break;
            }
            // There may be thousands of records, so they are replayed on another thread.
            replay = self.env.offload(move || replay.read(batches)).await?;
        }
        let (shard, skipped) = replay.finish();
        if skipped > 0 {
            warn!(skipped, "records of unknown types ignored");
        }
        Ok((shard, end))
    }

    fn read_shards(&self) -> RwLockReadGuard<'_, Shards<S, L>> {
        self.shards.read().expect("nobody panics while holding the shards")
    }

    fn write_shards(&self) -> RwLockWriteGuard<'_, Shards<S, L>> {
        self.shards.write().expect("nobody panics while holding the shards")
    }

    fn find(&self, partition: Option<i32>) -> Result<Arc<Led<S, L>>, CoordinatorError> {
        let shards = self.read_shards();
        let led = partition.and_then(|partition| shards.get(&partition).cloned());
        led.ok_or(CoordinatorError::NotCoordinator)
    }

    fn moment(&self) -> Moment {
        let clock = self.env.clock();
        Moment { now: clock.now(), wall_ms: clock.wall_ms() }
    }

    fn journal<'a>(&'a self, log: &'a L, moment: Moment) -> Batches<'a, DynEnv, L> {
        Batches {
            env: &self.env,
            log,
            memory: &self.memory,
            compression: self.options.compression,
            wall_ms: moment.wall_ms,
        }
    }

    /// Handles an event in a shard, and sends the responses that follow from it.
    fn on_event<T>(
        &self,
        led: &Led<S, L>,
        event: impl FnOnce(&mut Active<S>, Moment, &mut dyn Journal) -> Decided<S, T>,
    ) -> Result<(T, Offset), CoordinatorError> {
        let moment = self.moment();
        let mut state = led.lock(self.env.disk());
        let active = match &mut *state {
            State::Active(active) => active,
            State::Loading => return Err(CoordinatorError::Loading),
            State::Ended => return Err(CoordinatorError::NotCoordinator),
        };
        let mut journal = self.journal(&led.log, moment);
        let Decided { output, responses, end } = event(active, moment, &mut journal);
        for (request, response) in responses {
            if let Some(waiting) = active.waiting.remove(&request) {
                // The connection of the client may be closed.
                let _ = waiting.send((response, end));
            }
        }
        let failed = active.shard.take_failed_append();
        active.warnings.on_event((self.options.topic, led.partition), end, failed, moment.now);
        self.wake_for(&active.shard);
        Ok((output, end))
    }

    /// Handles an event, and returns at once, before its records are committed.
    pub fn notify<T>(
        &self,
        partition: Option<i32>,
        decide: impl FnOnce(&mut S, &mut Context<'_, S>) -> T,
    ) -> Result<T, CoordinatorError> {
        self.begin(partition, decide).map(|(output, _)| output)
    }

    /// As `notify`, and returns what `committed` needs. Callers must not reveal the result before it is
    /// committed.
    pub fn begin<T>(
        &self,
        partition: Option<i32>,
        decide: impl FnOnce(&mut S, &mut Context<'_, S>) -> T,
    ) -> Result<(T, Uncommitted<S, L>), CoordinatorError> {
        self.begin_in(self.find(partition)?, decide)
    }

    /// As `begin`, in the shard that has made the `earlier` decision. A shard that was loaded since then has
    /// begun the same work anew, also in the same epoch.
    pub fn begin_after<T>(
        &self,
        earlier: &Uncommitted<S, L>,
        decide: impl FnOnce(&mut S, &mut Context<'_, S>) -> T,
    ) -> Result<(T, Uncommitted<S, L>), CoordinatorError> {
        self.begin_in(earlier.led.clone(), decide)
    }

    fn begin_in<T>(
        &self,
        led: Arc<Led<S, L>>,
        decide: impl FnOnce(&mut S, &mut Context<'_, S>) -> T,
    ) -> Result<(T, Uncommitted<S, L>), CoordinatorError> {
        let (output, end) =
            self.on_event(&led, |active, moment, log| active.shard.on_event(moment, log, decide))?;
        Ok((output, Uncommitted { led, end }))
    }

    /// Handles an event, and returns when all records of the shard up to this decision are committed.
    pub async fn decide<T>(
        &self,
        partition: Option<i32>,
        decide: impl FnOnce(&mut S, &mut Context<'_, S>) -> T,
    ) -> Result<T, CoordinatorError> {
        let (output, uncommitted) = self.begin(partition, decide)?;
        self.committed(&uncommitted).await?;
        Ok(output)
    }

    /// Looks at the state without waiting for a commit. `read` gets the high watermark, too.
    pub fn read<T>(
        &self,
        partition: Option<i32>,
        read: impl FnOnce(&S, Offset) -> T,
    ) -> Result<T, CoordinatorError> {
        let led = self.find(partition)?;
        let state = led.lock(self.env.disk());
        match (&*state, led.log.high_watermark()) {
            (State::Active(active), Some(committed)) => Ok(read(active.shard.machine(), committed)),
            (State::Loading, _) => Err(CoordinatorError::Loading),
            _ => Err(CoordinatorError::NotCoordinator),
        }
    }

    /// Returns when it is certain that no other node had taken over `partition` at the time of the call. A former
    /// leader that is cut off does not know of its successor, but it cannot commit `no_change` (decision 0034).
    pub async fn confirm_leadership(
        &self,
        partition: Option<i32>,
        no_change: Record,
    ) -> Result<(), CoordinatorError> {
        let led = self.find(partition)?;
        if led.log.leads_alone() {
            return Ok(());
        }
        let (appended, uncommitted) = self.begin_in(led, |_, ctx| ctx.append(vec![no_change]))?;
        appended?;
        self.committed(&uncommitted).await
    }

    /// Handles a request whose response may come with a later event.
    pub fn submit(
        &self,
        partition: Option<i32>,
        decide: impl FnOnce(&mut S, RequestId, &mut Context<'_, S>),
    ) -> Result<Submitted<S, L>, CoordinatorError> {
        let led = self.find(partition)?;
        let request = RequestId(self.next_request.fetch_add(1, Ordering::Relaxed));
        let (sender, response) = oneshot::channel();
        self.on_event(&led, |active, moment, log| {
            active.waiting.insert(request, sender);
            active.shard.on_event(moment, log, |machine, ctx| decide(machine, request, ctx))
        })?;
        Ok(Submitted { led, response })
    }

    pub async fn response(
        &self,
        submitted: Submitted<S, L>,
    ) -> Result<S::Response, CoordinatorError> {
        let Submitted { led, response } = submitted;
        let (response, end) = response.await.map_err(|_| CoordinatorError::NotCoordinator)?;
        self.committed(&Uncommitted { led, end }).await?;
        Ok(response)
    }

    /// Returns when all records of the shard up to this decision are committed.
    pub async fn committed(&self, uncommitted: &Uncommitted<S, L>) -> Result<(), CoordinatorError> {
        let committed = uncommitted.led.log.committed(uncommitted.end);
        match self.env.clock().timeout(self.options.commit_timeout, committed).await {
            Ok(committed) => committed.map_err(CoordinatorError::Write),
            Err(_) => Err(WriteError::TimedOut.into()),
        }
    }

    /// Waits for decisions that were made together, and for all of them only as long as for one.
    pub async fn all_committed<T>(
        &self,
        decisions: Vec<Result<Pending<T, S, L>, ErrorCode>>,
    ) -> Vec<Result<T, ErrorCode>> {
        let clock = self.env.clock();
        let deadline = clock.now().after(self.options.commit_timeout);
        let mut results = Vec::with_capacity(decisions.len());
        for decision in decisions {
            results.push(match decision {
                Ok((output, Uncommitted { led, end })) => {
                    let committed = led.log.committed(end);
                    let committed = clock.timeout(deadline.since(clock.now()), committed).await;
                    let committed = committed.unwrap_or(Err(WriteError::TimedOut));
                    committed
                        .map(|()| output)
                        .map_err(|error| CoordinatorError::from(error).to_code())
                }
                Err(error) => Err(error),
            });
        }
        results
    }

    /// Returns when a shard has work for others, or had some since the last call.
    pub async fn wait_for_work(&self) {
        self.has_work.notified().await;
    }

    fn wake_for(&self, shard: &Shard<S>) {
        if shard.machine().has_work() {
            self.has_work.notify_one();
        }
        self.wake_for_memory();
        let Some(Instant(at)) = shard.next_deadline() else { return };
        if (at.as_nanos() as u64) < self.wakes_at.load(Ordering::Acquire) {
            self.earlier_timer.notify_one();
        }
    }

    fn wake_for_memory(&self) {
        if self.memory.is_measurement_due() {
            self.measurement_due.notify_one();
        }
    }

    /// Runs the timers of all shards and measures their memory, for ever.
    pub async fn run(&self) {
        tokio::select! {
            biased;
            () = self.run_timers() => {}
            () = self.measure_memory() => {}
        }
    }

    /// Waits until the lock of the shard is free, without blocking the thread. False if its disk is blocked.
    async fn is_responsive(&self, led: &Led<S, L>) -> bool {
        while !led.log.is_blocked() {
            if led.state.try_lock().is_ok() {
                return true;
            }
            self.env.clock().sleep(LOCK_POLL_INTERVAL).await;
        }
        false
    }

    async fn measure_memory(&self) {
        let mut warnings = MemoryWarnings::default();
        loop {
            let due = self.measurement_due.notified();
            if self.memory.is_above_half() {
                let interval = self.env.duration(Bound::MemoryShortageCheck);
                let _elapsed = self.env.clock().timeout(interval, due).await;
            } else {
                due.await;
            }

            let shards: Vec<Arc<Led<S, L>>> = self.read_shards().values().cloned().collect();
            for led in shards {
                // A write that has just begun to hang shows only after a moment.
                self.is_responsive(&led).await;
            }

            let usage = self.memory.measure(|| {
                let shards: Vec<Arc<Led<S, L>>> = self.read_shards().values().cloned().collect();
                let sizes = shards.into_iter().filter(|led| !led.log.is_blocked()).map(|led| {
                    match &*led.lock(self.env.disk()) {
                        State::Active(active) => active.shard.machine().size_bytes(),
                        State::Loading | State::Ended => 0,
                    }
                });
                sizes.sum()
            });
            warnings.on_measured(self.options.topic, usage, &self.memory, self.env.clock().now());
            self.env.clock().sleep(MEASUREMENT_INTERVAL).await;
        }
    }

    async fn run_timers(&self) {
        loop {
            let shards: Vec<Arc<Led<S, L>>> = self.read_shards().values().cloned().collect();
            self.wakes_at.store(u64::MAX, Ordering::Release);
            let mut next: Option<Instant> = None;
            for led in shards {
                if !self.is_responsive(&led).await {
                    next =
                        next.into_iter().chain([self.env.clock().now().after(BLOCKED_RETRY)]).min();
                    continue;
                }
                let now = self.env.clock().now();
                let is_due = |at: Instant| at <= now;
                let deadline = |state: &State<S>| match state {
                    State::Active(active) => active.shard.next_deadline(),
                    State::Loading | State::Ended => None,
                };
                if deadline(&led.lock(self.env.disk())).is_some_and(is_due) {
                    // The shard may have stopped meanwhile.
                    let _ = self
                        .on_event(&led, |active, moment, log| active.shard.on_time(moment, log));
                }
                next = next.into_iter().chain(deadline(&led.lock(self.env.disk()))).min();
            }
            let Some(next) = next else {
                self.earlier_timer.notified().await;
                continue;
            };
            self.wakes_at.store(next.0.as_nanos() as u64, Ordering::Release);
            tokio::select! {
                biased;
                () = self.earlier_timer.notified() => {}
                () = self.env.clock().sleep_until(next) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests;
