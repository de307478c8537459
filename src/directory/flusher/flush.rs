//! One flush: the logs that it covers, their sync, and what they are told.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;

use super::{FLUSHING, Flushable, QUEUED, Shared};
use crate::directory::batch_sync::sync_batch;
use crate::directory::sync_policy::SyncPolicy;
use crate::env::clock::Clock;
use crate::env::{Env, FileOf};
use crate::log::flush_batch::FlushBatch;
use crate::types::Offset;

/// It is used again for the next flush, and keeps its memory.
pub(super) struct Flush<'a, E: Env> {
    shared: &'a Shared<E>,
    taken: Vec<Arc<dyn Flushable<E>>>,
    batch: FlushBatch<FileOf<E>>,
    /// With their ends. They stay here if the directory goes offline.
    covered: Vec<(Arc<dyn Flushable<E>>, Offset)>,
}

impl<'a, E: Env> Flush<'a, E> {
    pub fn new(shared: &'a Shared<E>) -> Flush<'a, E> {
        Flush { shared, taken: Vec::new(), batch: FlushBatch::default(), covered: Vec::new() }
    }

    /// Takes the queued logs that are in no other flush. Returns whether there is anything to sync.
    pub fn begin(&mut self) -> bool {
        assert!(self.covered.is_empty(), "the last flush has succeeded");
        let is_free = |log: &mut Arc<dyn Flushable<E>>| !log.flush_flags().has(FLUSHING);
        self.taken.extend(self.shared.queue().queued.extract_if(.., is_free));

        for log in self.taken.drain(..) {
            log.flush_flags().clear(QUEUED);
            if let Some(end) = log.begin_flush(&mut self.batch) {
                log.flush_flags().set(FLUSHING);
                self.covered.push((log, end));
            }
        }
        assert!(
            !self.covered.is_empty() || self.batch.is_empty(),
            "a log with nothing to do adds nothing"
        );
        !self.covered.is_empty()
    }

    /// Syncs, and tells the logs. After a failure the directory is offline.
    pub async fn sync(&mut self, policy: &mut SyncPolicy) {
        if let Err(error) = self.timed_sync(policy).await {
            self.shared.go_offline(error);
        }
        // If another sync of the directory has failed meanwhile, this one may have skipped pages that were lost.
        if self.is_offline() {
            return;
        }

        self.shared.flushes.fetch_add(1, Ordering::Relaxed);
        self.shared.logs_flushed.fetch_add(self.covered.len() as u64, Ordering::Relaxed);
        self.batch.clear();
        for (log, end) in self.covered.drain(..) {
            log.flush_flags().clear(FLUSHING);
            log.on_flushed(end);
        }
    }

    /// Flushes the logs that are queued while the loop's flush is slow. Returns when both have ended.
    pub async fn overtake(&mut self) {
        let shared = self.shared;
        // A syncfs would wait for the slow log, too.
        let mut policy = SyncPolicy::new(false);
        while self.is_loop_flushing() && !self.is_offline() {
            let is_due = shared.queue().is_overtaken(&shared.env);
            if !is_due || !self.begin() {
                self.wait_for_news().await;
                continue;
            }

            // Both may sync the same directory, or the whole file system, and only one would learn of a failure.
            let is_apart = self.batch.sync_count() == self.batch.files().len();
            while !is_apart && self.is_loop_flushing() {
                self.wait_for_news().await;
            }
            if !self.is_offline() {
                self.sync(&mut policy).await;
            }
        }
    }

    pub fn into_logs(self) -> impl Iterator<Item = Arc<dyn Flushable<E>>> + use<E> {
        self.covered.into_iter().map(|(log, _)| log)
    }

    fn is_loop_flushing(&self) -> bool {
        self.shared.queue().overtaken_from.is_some()
    }

    /// Until a log is queued or the loop's flush has ended. That is polled before this in the same task, so it needs no
    /// wake-up, which would also wake another thread.
    async fn wait_for_news(&self) {
        let mut queued = pin!(self.shared.overtake.notified());
        poll_fn(|context| match self.is_loop_flushing() {
            true => queued.as_mut().poll(context),
            false => Poll::Ready(()),
        })
        .await;
    }

    fn is_offline(&self) -> bool {
        self.shared.offline.get().is_some()
    }

    async fn timed_sync(&self, policy: &mut SyncPolicy) -> io::Result<()> {
        let Shared { env, directory, condition, sync_times, .. } = self.shared;
        let begun = env.clock().now();
        let files = self.batch.sync_count();
        let method = policy.choose(files, begun);
        let _running = condition.syncs.begin(begun);
        let synced = sync_batch(env, directory, &self.batch, method).await;

        let now = env.clock().now();
        policy.on_synced(method, files, begun, now);
        sync_times.record(now.since(begun));
        synced
    }
}
