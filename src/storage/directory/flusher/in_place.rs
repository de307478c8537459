//! Flushes that sync the files of a log. Each log has a flush of its own, unless many are waiting.
//!
//! While small appends come, a log with much to sync first writes that out within the directory's
//! budget for bulk work. It takes none of the flushes' tasks meanwhile, so no small log waits for it.

use std::collections::VecDeque;
use std::sync::Arc;

use ottla_base::env::Env;
use ottla_base::env::disk::File;
use ottla_base::limits::bound::Bound;

use super::{DirectoryOffline, FLUSHING, Flushable, Phase, Shared, WRITE_BACK};
use crate::directory::batch_sync::sync_batch;
use crate::log::flush_batch::FlushBatch;

#[derive(Default)]
pub(super) struct InPlaceQueue {
    /// Logs wait only while all tasks are busy.
    waiting: VecDeque<Arc<dyn Flushable>>,
    tasks: usize,
    /// The logs that are in a `write_out`, and will be synced afterwards.
    writing_out: usize,
    /// The tasks that flush the metadata log. They take no waiting log.
    urgent_tasks: usize,
}

impl InPlaceQueue {
    pub fn is_idle(&self) -> bool {
        self.tasks == 0 && self.writing_out == 0 && self.urgent_tasks == 0
    }
}

impl Shared {
    /// `log` has the flag `FLUSHING`, and its flush has not begun.
    pub(super) fn flush_in_place(self: &Arc<Self>, log: Arc<dyn Flushable>) {
        let Some(file) = log.bulk_to_write() else { return self.sync_in_place(log) };
        self.queue().in_place.writing_out += 1;

        let shared = self.clone();
        self.env.spawn("write-out", async move {
            file.write_out().await;
            shared.sync_in_place(log);

            let mut queue = shared.queue();
            queue.in_place.writing_out -= 1;
            if queue.phase == Phase::Draining {
                shared.work.notify_one();
            }
        });
    }

    /// `log` has the flag `QUEUED`.
    pub(super) fn flush_urgently(
        self: &Arc<Self>,
        log: Arc<dyn Flushable>,
    ) -> Result<(), Arc<DirectoryOffline>> {
        let mut queue = self.queue();
        if queue.phase == Phase::Ended {
            return Err(self.why_ended());
        }
        queue.in_place.urgent_tasks += 1;
        drop(queue);

        let shared = self.clone();
        self.env.spawn_urgent("flush", async move {
            log.flush_flags().begin_flush();
            shared.sync_logs(vec![log]).await;

            let mut queue = shared.queue();
            queue.in_place.urgent_tasks -= 1;
            if queue.phase == Phase::Draining {
                shared.work.notify_one();
            }
        });
        Ok(())
    }

    fn sync_in_place(self: &Arc<Self>, log: Arc<dyn Flushable>) {
        let is_partition = log.journal_id().is_some();
        let mut queue = self.queue();
        if is_partition && !std::mem::replace(&mut queue.wants_journal, true) {
            self.changed.notify_waiters();
        }

        if is_partition && queue.in_place.tasks >= self.env.bound(Bound::FlushTasks) {
            return queue.in_place.waiting.push_back(log);
        }
        queue.in_place.tasks += 1;
        drop(queue);

        let shared = self.clone();
        self.env.spawn("flush", async move {
            let mut logs = vec![log];
            while !logs.is_empty() {
                shared.sync_logs(logs).await;
                logs = shared.take_waiting();
            }
        });
    }

    async fn sync_logs(self: &Arc<Self>, logs: Vec<Arc<dyn Flushable>>) {
        let mut batch = FlushBatch::default();
        let ends: Vec<_> = logs.iter().map(|log| log.begin_flush(&mut batch)).collect();

        if !batch.is_empty() {
            let flags: Vec<_> = logs.iter().map(|log| log.flush_flags()).collect();
            let sync = || sync_batch(&self.env, &self.directory, &batch);
            self.sync_alone(&flags, self.timed_flush(sync())).await;
        }
        drop(batch);

        // A log gets no entry in the journal during its flush. So this flush also serves a request
        // for a writeback that came after it began.
        for (log, end) in logs.into_iter().zip(ends) {
            self.finish(log, end, FLUSHING | WRITE_BACK);
        }
    }

    /// The logs for the next flush of a task. Without any, the task must end.
    fn take_waiting(&self) -> Vec<Arc<dyn Flushable>> {
        let mut queue = self.queue();
        let InPlaceQueue { waiting, tasks, .. } = &mut queue.in_place;
        if waiting.len() >= self.env.bound(Bound::FilesSyncedTogether) {
            return std::mem::take(waiting).into();
        }
        if let Some(log) = waiting.pop_front() {
            return vec![log];
        }

        *tasks -= 1;
        if queue.phase == Phase::Draining {
            self.work.notify_one();
        }
        Vec::new()
    }
}
