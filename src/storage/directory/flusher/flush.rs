//! One flush: the logs that it covers, their sync, and what they are told.

use std::future::{pending, poll_fn};
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;

use super::{FLUSHING, Flushable, QUEUED, Shared};
use crate::directory::batch_sync::sync_batch;
use crate::directory::sync_policy::{PARALLEL_SYNCS_MAX, SyncPolicy};
use crate::env::Env;
use crate::env::clock::Clock;
use crate::env::erased::disk::DynFile;
use crate::log::flush_batch::FlushBatch;
use crate::types::Offset;

/// It is used again for the next flush, and keeps its memory.
pub(super) struct Flush<'a> {
    shared: &'a Shared,
    taken: Vec<Arc<dyn Flushable>>,
    batch: FlushBatch<DynFile>,
    /// With their ends. They stay here if the directory goes offline.
    covered: Vec<(Arc<dyn Flushable>, Offset)>,
}

impl<'a> Flush<'a> {
    pub fn new(shared: &'a Shared) -> Flush<'a> {
        Flush { shared, taken: Vec::new(), batch: FlushBatch::default(), covered: Vec::new() }
    }

    /// Takes the queued logs that are in no other flush. Returns whether there is anything to sync.
    pub fn begin(&mut self) -> bool {
        assert!(self.covered.is_empty(), "the last flush has succeeded");
        let is_free = |log: &mut Arc<dyn Flushable>| !log.flush_flags().has(FLUSHING);
        let mut queue = self.shared.queue();
        self.taken.extend(queue.queued.extract_if(.., is_free));
        queue.held_up = 0;
        drop(queue);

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
        // A syncfs would wait for the slow log, too.
        let mut policy = SyncPolicy::new(false);
        let mut has_flushed = false;
        while !self.is_offline() && self.during_loop_flush(self.wait_until_due(has_flushed)).await {
            has_flushed = self.begin();
            if !has_flushed {
                continue;
            }

            // Both may sync the same directory, or the whole file system, and only one would learn of a failure.
            if self.batch.sync_count() > self.batch.files().len() {
                self.during_loop_flush(pending()).await;
            }
            if !self.is_offline() {
                self.sync(&mut policy).await;
            }
        }
    }

    pub fn into_logs(self) -> impl Iterator<Item = Arc<dyn Flushable>> + use<> {
        self.covered.into_iter().map(|(log, _)| log)
    }

    /// Until a few logs wait for a flush that is slow. Many are cheaper in the loop's next one. With `has_flushed`,
    /// those of the last flush may have been queued again meanwhile.
    async fn wait_until_due(&self, has_flushed: bool) {
        let shared = self.shared;
        while !has_flushed && shared.queue().held_up == 0 {
            shared.overtake.notified().await;
        }

        let slow_from =
            shared.queue().overtaken_from.expect("it is polled only during the loop's flush");
        if shared.env.clock().now() < slow_from {
            shared.env.clock().sleep_until(slow_from).await;
        }
        if shared.queue().held_up > PARALLEL_SYNCS_MAX {
            pending::<()>().await;
        }
    }

    /// Returns false if the loop's flush ends first. That is polled before this in the same task, so it needs no
    /// wake-up, which would also wake another thread.
    async fn during_loop_flush(&self, wait: impl Future<Output = ()>) -> bool {
        let mut wait = pin!(wait);
        poll_fn(|context| {
            let has_ended = self.shared.queue().overtaken_from.is_none();
            if has_ended { Poll::Ready(false) } else { wait.as_mut().poll(context).map(|()| true) }
        })
        .await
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
