//! Makes appends durable: one loop per log directory, group commit across all its logs.
//!
//! A log with unsynced bytes is queued. The loop takes all queued logs, syncs them together, and tells each
//! one how far it is durable. Logs that are queued meanwhile wait for the next flush. So a flush covers
//! more logs when the load is higher, and no timer is needed. Beside a slow flush, others for a few logs may
//! run one after another, so that a large log holds up the metadata log or a small one only if they share its flush.
//!
//! 1. A flush covers only what was written before `begin_flush`.
//! 2. A failed sync is never retried: the pages may be lost although they still read back. The
//!    directory is offline from then on, and every request fails at once.
//! 3. The queue is bounded by the number of logs: each is in it at most once.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use ottla_base::warn;
use tokio::sync::Notify;

use self::flush::Flush;
use crate::directory::condition::{DiskCondition, RunningCall};
use crate::directory::reserve::DiskReserve;
use crate::directory::sync_policy::SyncPolicy;
use crate::env::clock::Clock;
use crate::env::disk::{Disk, lock_of_writers};
use crate::env::erased::DynEnv;
use crate::env::erased::disk::DynFile;
use crate::env::nonblocking::assert_may_block;
use crate::env::{Env, probe};
use crate::log::append::AppendError;
use crate::log::flush_batch::FlushBatch;
use crate::log::write_error::{is_disk_full, is_out_of_resources, is_too_many_open_files};
use crate::metrics::histogram::{Distribution, Histogram};
use crate::types::{DirectoryId, Instant, Offset};

mod flush;

/// A log, or its owner. The loop makes one call at a time for each log. The call may take a short lock, but
/// must not wait for anything else.
pub trait Flushable: Send + Sync + 'static {
    fn flush_flags(&self) -> &FlushFlags;

    /// Adds the files and directories that hold unsynced bytes, and answers the end that is durable once
    /// they are synced. `None` when there is nothing to do.
    fn begin_flush(&self, batch: &mut FlushBatch<DynFile>) -> Option<Offset>;

    /// Everything below `end`, the answer of `begin_flush`, survives a power loss.
    fn on_flushed(self: Arc<Self>, end: Offset);

    /// This sync or an earlier one has failed. The log will not become more durable.
    fn on_flush_failed(&self, offline: &Arc<DirectoryOffline>);
}

/// Whether a log is queued, now or for later, and whether it is being flushed. Each `Flushable` holds one.
#[derive(Debug, Default)]
pub struct FlushFlags(AtomicU8);

const QUEUED: u8 = 1;
const SCHEDULED: u8 = 2;
const FLUSHING: u8 = 4;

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
    /// Held while a batch is gathered and synced.
    flushing: tokio::sync::Mutex<()>,
    /// Wakes the loop when it waits.
    work: Notify,
    /// Wakes `Flush::overtake`: the first log is held up.
    overtake: Notify,
    offline: OnceLock<Arc<DirectoryOffline>>,
    /// Wakes those who wait for the loop to end.
    ended: Notify,
    /// When the last warning about the full disk was logged.
    disk_full_warned: Mutex<Option<Instant>>,
    flushes: AtomicU64,
    logs_flushed: AtomicU64,
    sync_times: Histogram,
    condition: DiskCondition,
}

struct Queue {
    /// The queued logs, in the order of their requests.
    queued: Vec<Arc<dyn Flushable>>,
    /// Logs to be queued at a deadline. The number distinguishes logs with the same deadline.
    scheduled: BTreeMap<(Instant, u64), Arc<dyn Flushable>>,
    scheduled_count: u64,
    is_waiting: bool,
    /// Set during the loop's flush: when it begins to count as slow.
    overtaken_from: Option<Instant>,
    /// How many logs were queued during that flush, and are in none.
    held_up: usize,
    closing: bool,
    ended: bool,
}

/// A flush of so many logs begins at once.
const LOGS_MANY: usize = 32;

/// A quicker flush is waited for, so that the next one covers more.
const SLOW_FLUSH: Duration = Duration::from_millis(5);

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

    /// Clears a bit. This happens before `begin_flush`, so a later append finds the bit clear and queues
    /// the log again.
    fn clear(&self, bit: u8) {
        self.0.fetch_and(!bit, Ordering::AcqRel);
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
                is_waiting: false,
                overtaken_from: None,
                held_up: 0,
                closing: false,
                ended: false,
            }),
            flushing: tokio::sync::Mutex::default(),
            work: Notify::new(),
            overtake: Notify::new(),
            offline: OnceLock::new(),
            ended: Notify::new(),
            disk_full_warned: Mutex::new(None),
            flushes: AtomicU64::new(0),
            logs_flushed: AtomicU64::new(0),
            sync_times: Histogram::default(),
            condition: DiskCondition::default(),
        });
        env.spawn("commit", run(shared.clone()));
        Flusher { shared }
    }

    /// Requests a flush of everything that was written to `log` so far. This is cheap, and may be called
    /// under the log's lock.
    pub fn request_flush<M: Flushable>(&self, log: &Arc<M>) -> Result<(), Arc<DirectoryOffline>> {
        if let Some(offline) = self.shared.offline.get() {
            return Err(offline.clone());
        }
        if log.flush_flags().set(QUEUED) {
            return Ok(());
        }
        let queued = self.shared.enqueue(|queue| {
            queue.queued.push(log.clone());
            if queue.overtaken_from.is_some() && !log.flush_flags().has(FLUSHING) {
                queue.held_up += 1;
                assert!(queue.held_up <= queue.queued.len(), "a log that is held up is queued");
                if queue.held_up == 1 {
                    self.shared.overtake.notify_one();
                }
            }
        });
        queued.inspect_err(|_| log.flush_flags().clear(QUEUED))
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
        queued.inspect_err(|_| log.flush_flags().clear(SCHEDULED))
    }

    /// Takes the directory offline. After a failed write or sync the state of the disk is unknown.
    pub fn take_offline(&self, error: io::Error) {
        self.shared.go_offline(error);
        self.shared.work.notify_one();
    }

    /// Logs from time to time that the disk is full, or that too many files are open. Writes are retried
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
        append: impl FnOnce() -> Result<T, AppendError>,
    ) -> Result<T, AppendError> {
        let _running = self.begin_write();
        let appended = match self.reserve().is_intact() {
            true => append(),
            false => Err(io::Error::from(io::ErrorKind::StorageFull).into()),
        };
        if let Err(AppendError::Io(error)) = &appended
            && is_out_of_resources(error)
        {
            self.warn_disk_full(error);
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
        loop {
            let ended = self.shared.ended.notified();
            if self.shared.queue().ended {
                return self.shared.offline.get().cloned();
            }
            ended.await;
        }
    }

    /// Returns when the current flush has ended, and holds the next one back until the result is dropped.
    /// A flush refers to logs by the names of their directories. So before a directory is renamed, its log
    /// must return `None` to later flushes, and the caller must wait for this.
    pub async fn between_flushes(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.shared.flushing.lock().await
    }

    /// Flushes all logs that are queued or scheduled, and ends the loop. `Err` when that failed.
    pub async fn close(&self) -> Result<(), Arc<DirectoryOffline>> {
        self.shared.queue().closing = true;
        self.shared.work.notify_one();
        self.ended().await.map_or(Ok(()), Err)
    }

    pub fn sync_times(&self) -> Distribution {
        self.shared.sync_times.get()
    }

    pub fn condition(&self) -> &DiskCondition {
        &self.shared.condition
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
    let mut policy = SyncPolicy::new(shared.env.disk().has_syncfs(&shared.directory));
    let mut flush = Flush::new(&shared);
    let mut overtaking = Flush::new(&shared);
    while shared.wait().await {
        shared.let_others_append().await;
        let _flushing = shared.flushing.lock().await;
        if !flush.begin() {
            continue;
        }

        shared.queue().overtaken_from = Some(shared.env.clock().now().after(SLOW_FLUSH));
        let first = async {
            flush.sync(&mut policy).await;
            shared.queue().overtaken_from = None;
        };
        tokio::join!(biased; first, overtaking.overtake());
    }
    shared.end(flush.into_logs().chain(overtaking.into_logs()));
}

impl Shared {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().expect("nothing panics while it holds the queue")
    }

    fn enqueue(&self, put: impl FnOnce(&mut Queue)) -> Result<(), Arc<DirectoryOffline>> {
        let wake = {
            let mut queue = self.queue();
            if queue.ended {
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
                if !queue.queued.is_empty() {
                    return true;
                }
                if queue.closing {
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

    /// A sync needs as much CPU time as many appends. So connections that are ready may append first, and
    /// this flush covers their records. There is no timer. With many logs there are enough records already,
    /// and busy connections would take up to 50 ms.
    async fn let_others_append(&self) {
        if self.queue().queued.len() < LOGS_MANY {
            self.env.yield_now().await;
        }
    }

    fn go_offline(&self, error: io::Error) {
        let directory = self.directory.clone();
        if self.offline.set(Arc::new(DirectoryOffline { directory, error })).is_ok() {
            self.env.probe(|| probe::Event::DirectoryOffline { directory: self.id });
        }
    }

    /// Ends the loop. Waiting logs and later requests fail.
    fn end(&self, covered: impl Iterator<Item = Arc<dyn Flushable>>) {
        let (queued, scheduled) = {
            let mut queue = self.queue();
            queue.ended = true;
            (std::mem::take(&mut queue.queued), std::mem::take(&mut queue.scheduled))
        };
        let why = self.why_ended();
        for log in covered.chain(queued).chain(scheduled.into_values()) {
            log.flush_flags().clear(QUEUED | SCHEDULED | FLUSHING);
            log.on_flush_failed(&why);
        }
        self.ended.notify_waiters();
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
            if first.key().0 > now && !self.closing {
                break;
            }
            let log = first.remove();
            log.flush_flags().clear(SCHEDULED);
            if !log.flush_flags().set(QUEUED) {
                self.queued.push(log);
            }
        }
    }
}

#[cfg(test)]
mod tests;
