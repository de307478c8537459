//! Makes appends durable: one loop per log directory, group commit across all its logs.
//!
//! A log with unflushed bytes is queued. The loop takes all queued logs, and each goes one of two ways:
//!
//! - `small_flushes` copies a few appended bytes of each log into the journal, by one write and one
//!   fsync. Logs that are queued meanwhile share the next one, and
//!   `gathering` decides whether that waits for more.
//! - `in_place` syncs the files of any other log, in a task for which no small log waits. The
//!   metadata log goes there without the loop, because votes wait for it.
//!
//! `writeback` later syncs the segments of the journal's logs beside their flushes, and so frees it.
//! `leaving` takes a log out of the journal before any change other than an append.
//!
//! 1. A flush covers only what was written before it began. The simulator's `DurableBeforeAck`
//!    compares each durable end with the disk.
//! 2. A log is in one flush at a time: `begin_flush` and `finish` assert the flag `FLUSHING`. Its
//!    segments are in one sync at a time, because Linux reports a failed write to only one of
//!    them: each sync runs inside `sync_alone`.
//! 3. A failed sync is never retried: the pages may be lost although they still read back. The
//!    directory is offline from then on, and every request fails at once. The simulator's
//!    `FailedSyncNeverDurable` checks this.
//! 4. The queues are bounded by the number of logs: each is in them at most once. `begin_flush`
//!    asserts that each entry has the flag `QUEUED`, and clears it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use ottla_base::env::clock::Clock;
use ottla_base::env::disk::lock_of_writers;
use ottla_base::env::erased::DynEnv;
use ottla_base::env::erased::disk::DynFile;
use ottla_base::env::nonblocking::assert_may_block;
use ottla_base::env::{Env, probe};
use ottla_base::metrics::histogram::{Distribution, Histogram};
use ottla_base::types::{DirectoryId, Instant, Offset, TopicIdPartition};
use tokio::sync::Notify;
use tracing::warn;

use self::gathering::{Gathering, Wait};
use self::in_place::InPlaceQueue;
use self::small_flushes::SmallFlushes;
use crate::directory::condition::{DiskCondition, RunningCall};
use crate::directory::health::SLOW;
use crate::directory::journal::file::JournalFile;
use crate::directory::journal::live_logs::LiveLogs;
use crate::directory::reserve::DiskReserve;
use crate::log::Log;
use crate::log::append::AppendError;
use crate::log::flush_batch::FlushBatch;
use crate::log::small_appends::Unflushed;
use crate::log::write_error::{is_disk_full, is_out_of_memory, is_too_many_open_files};
use crate::log::writeback::{SegmentPrefix, Writeback};

mod gathering;
mod in_place;
mod leaving;
mod small_flushes;
mod writeback;

/// A log, or its owner. The loop makes one call at a time for each log. The call may take a short lock, but
/// must not wait for anything else.
pub trait Flushable: Send + Sync + 'static {
    fn flush_flags(&self) -> &FlushFlags;

    /// The name of the log in the journal. `None` for the metadata log: it always syncs in place, so
    /// that a damaged journal cannot cost a voter what it has acknowledged.
    fn journal_id(&self) -> Option<TopicIdPartition> {
        None
    }

    fn begin_small_flush(&self) -> Unflushed<DynFile> {
        Unflushed::InPlace
    }

    /// The active segment, if it needs a `write_out`. The metadata log never waits for one.
    fn bulk_to_write(&self) -> Option<DynFile> {
        None
    }

    fn plan_writeback(&self) -> Writeback<DynFile> {
        Writeback::InPlace
    }

    /// The prefix that `plan_writeback` has named is synced.
    fn on_written_back(&self, _prefix: &SegmentPrefix<DynFile>) {}

    /// Adds the files and directories that hold unsynced bytes, and answers the end that is durable once
    /// they are synced. `None` if the log need not be told.
    fn begin_flush(&self, batch: &mut FlushBatch<DynFile>) -> Option<Offset>;

    /// Everything below `end`, for which the flush was begun, survives a power loss.
    fn on_flushed(self: Arc<Self>, end: Offset);

    /// This sync or an earlier one has failed. The log will not become more durable.
    fn on_flush_failed(&self, offline: &Arc<DirectoryOffline>);
}

/// Whether a log is queued, now or for later, and whether it is being flushed. Each `Flushable` holds one.
#[derive(Debug, Default)]
pub struct FlushFlags(AtomicU8);

/// With `FLUSHING`, the log enters the queue when that flush ends.
const QUEUED: u8 = 1;
const SCHEDULED: u8 = 2;
const FLUSHING: u8 = 4;
/// Somebody waits for the end of a flush in place.
const WRITE_BACK: u8 = 8;
/// The segments are in a sync, of a flush or of the writeback.
const SYNCING: u8 = 16;
/// Another sync waits for the end of that one.
const SYNC_AWAITED: u8 = 32;

/// Why a log directory takes no more writes.
#[derive(Debug, thiserror::Error)]
#[error("log directory {} is offline: {error}", directory.display())]
pub struct DirectoryOffline {
    pub directory: PathBuf,
    pub error: io::Error,
}

/// Counters of the loop. They show how many logs a flush covers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FlushCounts {
    /// Flushes that synced something.
    pub flushes: u64,
    /// Logs made durable, summed over the flushes.
    pub logs: u64,
}

/// The handle of a log directory's loop; clones share it.
pub struct Flusher {
    shared: Arc<Shared>,
}

impl Clone for Flusher {
    fn clone(&self) -> Flusher {
        Flusher { shared: self.shared.clone() }
    }
}

struct Shared {
    env: DynEnv,
    directory: PathBuf,
    id: DirectoryId,
    reserve: Arc<DiskReserve>,

    queue: Mutex<Queue>,
    /// The file that takes the next frame. The lock is held during each flush through the journal.
    journal: tokio::sync::Mutex<Option<JournalFile>>,
    /// Wakes the loop when it waits.
    work: Notify,
    /// The requests since the loop last took the queue, and the number at which it wants a wake-up.
    requests: AtomicUsize,
    requests_awaited: AtomicUsize,
    offline: OnceLock<Arc<DirectoryOffline>>,
    /// Wakes all callers of `until`.
    changed: Notify,
    /// When the last warning about the full disk was logged.
    disk_full_warned: Mutex<Option<Instant>>,
    flushes: AtomicU64,
    logs_flushed: AtomicU64,
    sync_times: Histogram,
    latest_sync_micros: AtomicU64,
    condition: DiskCondition,
}

struct Queue {
    /// The queued logs, in the order of their requests.
    queued: Vec<Arc<dyn Flushable>>,
    /// Logs to be queued at a deadline. The number distinguishes logs with the same deadline.
    scheduled: BTreeMap<(Instant, u64), Arc<dyn Flushable>>,
    scheduled_count: u64,
    /// The logs that get a void in the next frame. Each is synced in place, and is in `leaving`.
    voids: BTreeSet<TopicIdPartition>,
    /// The logs that must not use the journal now, each with the number of callers that say so.
    leaving: BTreeMap<TopicIdPartition, usize>,
    in_place: InPlaceQueue,
    journaled: LiveLogs<Arc<dyn Flushable>>,
    journaled_logs_max: usize,
    /// A partition was flushed. Until then the directory has no journal.
    wants_journal: bool,
    is_waiting: bool,
    phase: Phase,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Running,
    RemovingJournal,
    /// The loop ends when all logs are flushed.
    Draining,
    Ended,
}

/// A flush of so many logs begins at once.
const LOGS_MANY: usize = 32;

/// Operators are warned of a full disk this often, however many writes fail.
const DISK_FULL_WARNING_INTERVAL: Duration = Duration::from_secs(60);

impl FlushFlags {
    /// Sets a bit. Returns whether it was set before.
    fn set(&self, bit: u8) -> bool {
        self.0.fetch_or(bit, Ordering::AcqRel) & bit != 0
    }

    fn has(&self, bit: u8) -> bool {
        self.0.load(Ordering::Acquire) & bit != 0
    }

    /// Clears bits. Returns all bits as they were before.
    fn clear(&self, bit: u8) -> u8 {
        self.0.fetch_and(!bit, Ordering::AcqRel)
    }

    /// Takes a log out of the queue. An append from now on requests another flush.
    fn begin_flush(&self) {
        assert!(!self.set(FLUSHING), "a log enters the queue after its flush");
        let before = self.clear(QUEUED);
        assert!(before & QUEUED != 0, "a log is in the queue at most once");
    }

    /// Returns whether the caller has got the flag `SYNCING`. If not, its holder wakes the caller.
    fn take_sync(&self) -> bool {
        self.0.fetch_or(SYNCING | SYNC_AWAITED, Ordering::AcqRel) & SYNCING == 0
    }

    /// Returns whether the caller must put the log into the queue.
    fn request(&self) -> bool {
        self.0.fetch_or(QUEUED, Ordering::AcqRel) & (QUEUED | FLUSHING) == 0
    }
}

impl Flusher {
    /// Starts the loop of the log directory `id` at `directory`.
    pub fn start(env: &DynEnv, directory: &Path, id: DirectoryId) -> Flusher {
        let shared = Arc::new(Shared {
            env: env.clone(),
            directory: directory.to_owned(),
            id,
            reserve: Arc::new(DiskReserve::new(env, directory)),

            queue: Mutex::new(Queue {
                queued: Vec::new(),
                scheduled: BTreeMap::new(),
                scheduled_count: 0,
                voids: BTreeSet::new(),
                leaving: BTreeMap::new(),
                in_place: InPlaceQueue::default(),
                journaled: LiveLogs::default(),
                journaled_logs_max: usize::MAX,
                wants_journal: false,
                is_waiting: false,
                phase: Phase::Running,
            }),
            journal: tokio::sync::Mutex::default(),
            work: Notify::new(),
            requests: AtomicUsize::new(0),
            requests_awaited: AtomicUsize::new(0),
            offline: OnceLock::new(),
            changed: Notify::new(),
            disk_full_warned: Mutex::new(None),
            flushes: AtomicU64::new(0),
            logs_flushed: AtomicU64::new(0),
            sync_times: Histogram::default(),
            latest_sync_micros: AtomicU64::new(0),
            condition: DiskCondition::default(),
        });
        env.spawn("commit", run(shared.clone()));
        env.spawn("writeback", Flusher { shared: shared.clone() }.maintain_journal());
        Flusher { shared }
    }

    /// Requests a flush of everything that was written to `log` so far. This is cheap, and may be called
    /// under the log's lock.
    pub fn request_flush<M: Flushable>(&self, log: &Arc<M>) -> Result<(), Arc<DirectoryOffline>> {
        self.shared.request(log.flush_flags(), || log.clone())?;

        let requests = self.shared.requests.fetch_add(1, Ordering::SeqCst) + 1;
        if requests == self.shared.requests_awaited.load(Ordering::SeqCst) {
            self.shared.work.notify_one();
        }
        Ok(())
    }

    /// Queues `log` at `deadline` (`flush.ms`), unless it already has a deadline.
    pub fn request_flush_by<M: Flushable>(
        &self,
        log: &Arc<M>,
        deadline: Instant,
    ) -> Result<(), Arc<DirectoryOffline>> {
        if let Some(offline) = self.shared.offline.get() {
            return Err(offline.clone());
        }
        if log.flush_flags().set(SCHEDULED) {
            return Ok(());
        }
        let queued = self.shared.enqueue(|queue| {
            let number = queue.scheduled_count;
            queue.scheduled_count += 1;
            queue.scheduled.insert((deadline, number), log.clone());
        });
        queued.inspect_err(|_| _ = log.flush_flags().clear(SCHEDULED))
    }

    /// Takes the directory offline. After a failed write or sync the state of the disk is unknown.
    pub fn take_offline(&self, error: io::Error) {
        self.shared.go_offline(error);
    }

    /// Logs from time to time that space, descriptors or memory are lacking. Writes are retried
    /// meanwhile.
    pub fn warn_disk_full(&self, error: &io::Error) {
        if is_disk_full(error) {
            self.condition().on_full();
        }
        let now = self.shared.env.clock().now();
        let mut warned_at =
            self.shared.disk_full_warned.lock().expect("nothing panics while it holds it");
        if warned_at.is_none_or(|warned_at| now.since(warned_at) >= DISK_FULL_WARNING_INTERVAL) {
            *warned_at = Some(now);
            let directory = self.shared.directory.display();
            if is_too_many_open_files(error) {
                warn!(%directory, %error, "too many open files: records are rejected, and checkpoints \
                    wait, until others are closed; raise the limit (ulimit -n)");
            } else if is_out_of_memory(error) {
                warn!(%directory, %error, "out of memory: records are rejected, and checkpoints \
                    wait, until the kernel has some; give the machine or the container more");
            } else {
                warn!(%directory, %error,
                    "out of disk space: records are rejected, and checkpoints wait, until there is some");
            }
        }
    }

    /// Runs an append to a log of this directory, unless the disk reserve is in use: the free space is then for
    /// operations that free more. Leaders, followers and moves all append through this.
    pub(crate) fn append_if_space<T>(
        &self,
        log: &mut Log,
        append: impl FnOnce(&mut Log) -> Result<T, AppendError>,
    ) -> Result<T, AppendError> {
        let _running = self.begin_write();
        let appended = match self.reserve().is_intact() {
            true => append(log),
            false => Err(io::Error::from(io::ErrorKind::StorageFull).into()),
        };
        if let Err(AppendError::Io(error)) = &appended {
            self.on_append_error(log, error);
        }
        appended
    }

    /// Takes a lock under which others write to this directory. A long wait shows that a write hangs.
    pub fn lock_of_writers<'a, T>(&self, lock: &'a Mutex<T>) -> MutexGuard<'a, T> {
        assert_may_block();
        lock.try_lock().unwrap_or_else(|_| {
            let _waiting = self.begin_write();
            lock_of_writers(self.shared.env.disk(), lock)
        })
    }

    /// Times a call that blocks its thread if the disk hangs.
    pub fn begin_write(&self) -> RunningCall<'_> {
        self.condition().appends.begin(self.shared.env.clock().now())
    }

    /// Disk space that is kept for a full disk.
    pub fn reserve(&self) -> &Arc<DiskReserve> {
        &self.shared.reserve
    }

    pub fn directory(&self) -> &Path {
        &self.shared.directory
    }

    pub fn offline(&self) -> Option<&Arc<DirectoryOffline>> {
        self.shared.offline.get()
    }

    /// Returns when the loop has ended: with the error if the directory went offline, `None` if it was
    /// closed.
    pub async fn ended(&self) -> Option<Arc<DirectoryOffline>> {
        _ = self.shared.until(|_| false).await;
        self.shared.offline.get().cloned()
    }

    /// Syncs in place all logs that are queued, scheduled or in the journal, removes the journal, and
    /// ends the loop. `Err` when that failed.
    pub async fn close(&self) -> Result<(), Arc<DirectoryOffline>> {
        self.shared.enter(Phase::RemovingJournal);
        self.ended().await.map_or(Ok(()), Err)
    }

    pub fn sync_times(&self) -> Distribution {
        self.shared.sync_times.get()
    }

    /// How long the sync of the latest flush has taken, through the journal or in place.
    pub fn latest_sync_time(&self) -> Duration {
        Duration::from_micros(self.shared.latest_sync_micros.load(Ordering::Relaxed))
    }

    pub fn condition(&self) -> &DiskCondition {
        &self.shared.condition
    }

    /// Whether records find no space, or are about to. It asks the file system, unless that may hang.
    pub(crate) fn is_full(&self) -> bool {
        let reserve = self.reserve();
        let may_hang = self.waiting_for() >= SLOW;

        self.condition().is_full()
            || !reserve.is_intact()
            || !(may_hang || reserve.has_free_space())
    }

    /// How long the oldest sync or append has taken so far.
    pub fn waiting_for(&self) -> Duration {
        self.condition().delays(self.shared.env.clock().now()).longest()
    }

    /// Runs a sync of a few bytes, whose time shows the health of the disk.
    pub(super) async fn timed<T>(&self, sync: impl Future<Output = T>) -> T {
        let _running = self.condition().syncs.begin(self.shared.env.clock().now());
        sync.await
    }

    pub fn counts(&self) -> FlushCounts {
        FlushCounts {
            flushes: self.shared.flushes.load(Ordering::Relaxed),
            logs: self.shared.logs_flushed.load(Ordering::Relaxed),
        }
    }
}

/// The loop.
async fn run(shared: Arc<Shared>) {
    let mut flushes = SmallFlushes::new(&shared);
    let mut gathering = Gathering::new();
    while shared.wait().await {
        shared.keep_pace_with_writeback().await;
        shared.let_others_append(gathering.next_wait()).await;
        if let Some(flushed) = flushes.flush_queued().await {
            gathering.on_flushed(flushed);
        }
    }
    shared.end();
}

impl Shared {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().expect("nothing panics while it holds the queue")
    }

    /// A busy log is mostly queued already, so `log` is called only if it is not.
    fn request(
        self: &Arc<Self>,
        flags: &FlushFlags,
        log: impl FnOnce() -> Arc<dyn Flushable>,
    ) -> Result<(), Arc<DirectoryOffline>> {
        if let Some(offline) = self.offline.get() {
            return Err(offline.clone());
        }
        if !flags.request() {
            return Ok(());
        }

        self.submit(log()).inspect_err(|_| _ = flags.clear(QUEUED))
    }

    /// `log` has the flag `QUEUED`, and is in no queue.
    fn submit(self: &Arc<Self>, log: Arc<dyn Flushable>) -> Result<(), Arc<DirectoryOffline>> {
        match log.journal_id() {
            Some(_) => self.enqueue(|queue| queue.queued.push(log)),
            None => self.flush_urgently(log),
        }
    }

    /// Ends the flush of `log`, which is durable up to `end`, and clears the flags `done`.
    fn finish(self: &Arc<Self>, log: Arc<dyn Flushable>, end: Option<Offset>, done: u8) {
        // If another sync of the directory has failed meanwhile, this one may have skipped lost pages.
        if let Some(offline) = self.offline.get() {
            return log.on_flush_failed(offline);
        }
        if let Some(end) = end {
            self.logs_flushed.fetch_add(1, Ordering::Relaxed);
            log.clone().on_flushed(end);
        }

        let before = log.flush_flags().clear(done);
        assert!(before & FLUSHING != 0, "a flush ends once");
        if before & done & WRITE_BACK != 0 {
            self.changed.notify_waiters();
        }
        if before & QUEUED != 0
            && let Err(offline) = self.submit(log.clone())
        {
            log.on_flush_failed(&offline);
        }
    }

    /// Runs `sync` when no other sync has the segments of these logs, unless the directory is
    /// offline by then. A failure takes it offline before the next sync can begin.
    async fn sync_alone(&self, logs: &[&FlushFlags], sync: impl Future<Output = io::Result<()>>) {
        for flags in logs {
            // The wait fails only after the end of the loop, when no result counts any more.
            if flags.set(SYNCING) && self.until(|_| flags.take_sync()).await.is_err() {
                return;
            }
        }

        if self.offline.get().is_none()
            && let Err(error) = sync.await
        {
            self.go_offline(error);
        }

        let before = logs.iter().fold(0, |all, flags| all | flags.clear(SYNCING | SYNC_AWAITED));
        if before & SYNC_AWAITED != 0 {
            self.changed.notify_waiters();
        }
    }

    /// Runs the sync of one flush.
    async fn timed_flush<T>(&self, sync: impl Future<Output = T>) -> T {
        let begun = self.env.clock().now();
        let _running = self.condition.syncs.begin(begun);
        let synced = sync.await;

        let time = self.env.clock().now().since(begun);
        self.sync_times.record(time);
        self.latest_sync_micros.store(time.as_micros() as u64, Ordering::Relaxed);
        self.flushes.fetch_add(1, Ordering::Relaxed);
        synced
    }

    /// Waits for a state that `changed` announces. `Err` if the loop ends first.
    async fn until(&self, holds: impl Fn(&Queue) -> bool) -> Result<(), Arc<DirectoryOffline>> {
        loop {
            let changed = self.changed.notified();
            {
                let queue = self.queue();
                if queue.phase == Phase::Ended {
                    return Err(self.why_ended());
                }
                if holds(&queue) {
                    return Ok(());
                }
            }
            changed.await;
        }
    }

    fn enter(&self, phase: Phase) {
        _ = self.enqueue(|queue| queue.phase = queue.phase.max(phase));
        self.changed.notify_waiters();
    }

    fn enqueue(&self, put: impl FnOnce(&mut Queue)) -> Result<(), Arc<DirectoryOffline>> {
        let wake = {
            let mut queue = self.queue();
            if queue.phase == Phase::Ended {
                return Err(self.why_ended());
            }
            put(&mut queue);
            std::mem::take(&mut queue.is_waiting)
        };
        if wake {
            self.work.notify_one();
        }
        Ok(())
    }

    fn why_ended(&self) -> Arc<DirectoryOffline> {
        let closed = || {
            let error = io::Error::other("the log directory was closed");
            Arc::new(DirectoryOffline { directory: self.directory.clone(), error })
        };
        self.offline.get().cloned().unwrap_or_else(closed)
    }

    /// Waits until a log is queued; false when the loop must end.
    async fn wait(&self) -> bool {
        loop {
            let deadline = {
                let mut queue = self.queue();
                if self.offline.get().is_some() {
                    return false;
                }
                queue.queue_due(|| self.env.clock().now());
                if !queue.queued.is_empty() || !queue.voids.is_empty() {
                    return true;
                }
                if queue.phase == Phase::Draining && queue.in_place.is_idle() {
                    return false;
                }
                queue.is_waiting = true;
                queue.scheduled.first_key_value().map(|(&(deadline, _), _)| deadline)
            };
            match deadline {
                None => self.work.notified().await,
                Some(deadline) => tokio::select! {
                    biased;
                    () = self.work.notified() => {}
                    () = self.env.clock().sleep_until(deadline) => {}
                },
            }
        }
    }

    async fn let_others_append(&self, wait: Wait) {
        match wait {
            Wait::Nothing => {}
            // With many logs there are enough records, and busy connections would take up to 50 ms.
            Wait::ReadyTasks if self.queue().queued.len() >= LOGS_MANY => {}
            Wait::ReadyTasks => self.env.yield_now().await,
            Wait::Requests { count, deadline } => self.wait_for_requests(count, deadline).await,
        }
    }

    async fn wait_for_requests(&self, count: usize, deadline: Instant) {
        let clock = self.env.clock();
        self.requests_awaited.store(count, Ordering::SeqCst);

        while self.requests.load(Ordering::SeqCst) < count && clock.now() < deadline {
            tokio::select! {
                biased;
                () = self.work.notified() => {}
                () = clock.sleep_until(deadline) => break,
            }
        }
        self.requests_awaited.store(0, Ordering::SeqCst);
    }

    fn go_offline(&self, error: io::Error) {
        let directory = self.directory.clone();
        if self.offline.set(Arc::new(DirectoryOffline { directory, error })).is_ok() {
            self.env.probe(|| probe::Event::DirectoryOffline { directory: self.id });
        }
        self.work.notify_one();
    }

    /// Ends the loop. Waiting logs and later requests fail.
    fn end(&self) {
        let mut queue = self.queue();
        queue.phase = Phase::Ended;
        let queued = std::mem::take(&mut queue.queued);
        let scheduled = std::mem::take(&mut queue.scheduled);
        // These logs refer to the flusher, so neither would ever be dropped.
        let _journaled = std::mem::take(&mut queue.journaled);
        drop(queue);

        let why = self.why_ended();
        for log in queued.into_iter().chain(scheduled.into_values()) {
            log.flush_flags().clear(QUEUED | SCHEDULED);
            log.on_flush_failed(&why);
        }
        self.changed.notify_waiters();
    }
}

impl Queue {
    /// Queues the logs whose deadline has come, or all of them if the loop must end.
    fn queue_due(&mut self, now: impl FnOnce() -> Instant) {
        if self.scheduled.is_empty() {
            return;
        }
        let now = now();
        while let Some(first) = self.scheduled.first_entry() {
            if first.key().0 > now && self.phase == Phase::Running {
                break;
            }
            let log = first.remove();
            log.flush_flags().clear(SCHEDULED);
            if log.flush_flags().request() {
                self.queued.push(log);
            }
        }
    }
}

#[cfg(test)]
mod tests;
