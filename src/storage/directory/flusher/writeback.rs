//! Syncs the segments whose records are in the journal, and frees the journal.
//!
//! The logs stay in the journal meanwhile, so no acknowledgement waits for their writeback. All
//! segments go to the device first, within the budget for bulk work. Then each is synced up to
//! where it had ended, so that one commit of the file system serves them all.
//!
//! When the journal fills faster than it is freed, the loop keeps pace with the writeback. So it
//! runs out of room only if the disk is full or the writeback hangs. Then, and while it does not
//! exist, all logs sync in place. That is much slower, and loses nothing.

use std::convert::Infallible;
use std::sync::Arc;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::disk::{Disk, File};
use ottla_base::env::erased::disk::DynFile;
use ottla_base::limits::bound::Bound;

use super::{DirectoryOffline, Flushable, Flusher, Phase, Queue, Shared, WRITE_BACK};
use crate::directory::disk_errors::{DISK_FULL_RETRY_INTERVAL, Remedy};
use crate::directory::journal;
use crate::directory::journal::file::JournalFile;
use crate::directory::journal::live_logs::{LiveLogs, WritebackStep};
use crate::directory::reserve::ReserveUse;
use crate::log::parallel::{BACKGROUND_CALLS_MAX, try_at_once, try_each};
use crate::log::writeback::{SegmentPrefix, Writeback};

/// Each file of the journal has at most this fraction of the disk.
const DISK_PARTS: u64 = 64;

type Outcome = Result<(), Arc<DirectoryOffline>>;

impl Flusher {
    /// Further logs sync in place. With 0, the directory gets no journal.
    pub(crate) fn limit_journal(&self, logs_max: usize) {
        let mut queue = self.shared.queue();
        assert!(!queue.wants_journal, "no partition is flushed before its directory is locked");
        queue.journaled_logs_max = logs_max;
    }

    /// Whether small appends were flushed lately. A burst of other writes would delay the next ones.
    pub(crate) fn is_journal_in_use(&self) -> bool {
        !self.shared.queue().journaled.is_empty()
    }

    /// As `write_back`, beside the flushes of `logs`. It covers what was durable before this call.
    pub(crate) async fn write_back_gently(&self, logs: &[Arc<dyn Flushable>]) -> Outcome {
        self.write_back_in_steps(logs, |_| {}).await
    }

    /// Calls `on_step` twice for each log. All steps come before the flushes in place, because
    /// those need the loop, and the loop may be waiting for a step.
    async fn write_back_in_steps(
        &self,
        logs: &[Arc<dyn Flushable>],
        on_step: impl Fn(WritebackStep),
    ) -> Outcome {
        let written = try_at_once(BACKGROUND_CALLS_MAX, logs, |log| async {
            let plan = self.write_prefix(log).await;
            on_step(WritebackStep::Written);
            plan
        });
        let Ok(plans) = written.await;

        let mut prefixes = Vec::new();
        let mut in_place = Vec::new();
        for (log, plan) in logs.iter().zip(plans) {
            match plan {
                Writeback::Nothing => on_step(WritebackStep::Synced),
                Writeback::Prefix(prefix) => prefixes.push((log, prefix)),
                Writeback::InPlace => {
                    in_place.push(log.clone());
                    on_step(WritebackStep::Synced);
                }
            }
        }

        let synced = try_at_once(BACKGROUND_CALLS_MAX, &prefixes, |(log, prefix)| async {
            let synced = self.sync_prefix(log, prefix).await;
            on_step(WritebackStep::Synced);
            synced
        });
        let Ok(_) = synced.await;
        self.write_back(&in_place).await
    }

    async fn write_prefix(
        &self,
        log: &Arc<dyn Flushable>,
    ) -> Result<Writeback<DynFile>, Infallible> {
        // A stop waits for all logs, and they then share a syncfs.
        if !self.is_running() {
            return Ok(Writeback::InPlace);
        }

        let plan = log.plan_writeback();
        if let Writeback::Prefix(prefix) = &plan {
            prefix.file.write_back().await;
        }
        Ok(plan)
    }

    async fn sync_prefix(
        &self,
        log: &Arc<dyn Flushable>,
        prefix: &SegmentPrefix<DynFile>,
    ) -> Result<(), Infallible> {
        let sync = || self.timed(prefix.file.sync_prefix(prefix.bytes));
        self.shared.sync_alone(&[log.flush_flags()], sync()).await;

        if self.offline().is_none() {
            log.on_written_back(prefix);
        }
        Ok(())
    }

    /// Returns when all that `logs` had in the journal is synced in place.
    pub(super) async fn write_back(&self, logs: &[Arc<dyn Flushable>]) -> Outcome {
        write_out(logs).await;

        for log in logs {
            log.flush_flags().set(WRITE_BACK);
            self.shared.request(log.flush_flags(), || log.clone())?;
        }

        for log in logs {
            self.shared.until(|_| !log.flush_flags().has(WRITE_BACK)).await?;
        }

        // An offline directory has forgotten which logs are in its journal, so `logs` may lack some.
        self.offline().cloned().map_or(Ok(()), Err)
    }

    /// The task that creates, recycles and removes the files. An offline directory keeps them.
    pub(super) async fn maintain_journal(self) {
        let is_wanted = |queue: &Queue| {
            (queue.wants_journal && queue.journaled_logs_max > 0) || queue.phase != Phase::Running
        };
        if self.shared.until(is_wanted).await.is_ok() && self.is_running() {
            _ = self.run_journal().await;
        }

        self.shared.journal.lock().await.take();
        self.shared.enter(Phase::Draining);
    }

    async fn run_journal(&self) -> Outcome {
        let shared = &self.shared;
        let mut oldest = journal::first_generation(&shared.env);

        if let Some(mut spare) = self.create_journal(oldest).await {
            while self.wait_for_switch().await? {
                self.switch_and_write_back(&mut spare).await?;
                self.recycle(&mut spare).await?;
                oldest += 1;
            }

            shared.journal.lock().await.take();
            let logs = shared.queue().journaled.on_switched();
            self.write_back(&logs).await?;
        }

        if self.offline().is_none() {
            let generations = [oldest, oldest + 1];
            let removed = journal::remove(shared.env.disk(), &shared.directory, &generations).await;
            _ = self.check_sync(removed);
        }
        Ok(())
    }

    /// Returns the spare file. `None` if the directory is closed or goes offline first.
    async fn create_journal(&self, generation: u64) -> Option<JournalFile> {
        let shared = &self.shared;
        let disk = shared.env.disk();
        let [first, spare] = loop {
            // The space that the reserve has freed is not for the journal.
            if self.reserve().has_free_space() {
                let created =
                    JournalFile::create_both(disk, &shared.directory, shared.id, generation);
                match created.await {
                    Ok(files) => break files,
                    Err(error) => _ = self.on_error(&error, None),
                }
            }

            let is_closed = shared.until(|queue| queue.phase != Phase::Running);
            _ = shared.env.clock().timeout(DISK_FULL_RETRY_INTERVAL, is_closed).await;
            if !self.is_running() {
                return None;
            }
        };

        let total_bytes = disk.space(&shared.directory).map_or(0, |space| space.total_bytes);
        let bound = shared.env.bound(Bound::JournalFileBytes);
        let bytes_max = match total_bytes / DISK_PARTS {
            // Some file systems do not tell their size.
            0 => bound,
            share => bound.min(share as usize),
        };
        let time_max = shared.env.duration(Bound::JournalGeneration);
        shared.queue().journaled = LiveLogs::new(bytes_max, time_max);
        *shared.journal.lock().await = Some(first);
        Some(spare)
    }

    /// Returns false if the directory is being closed.
    async fn wait_for_switch(&self) -> Result<bool, Arc<DirectoryOffline>> {
        let clock = self.shared.env.clock();
        while self.is_running() {
            let switch_at = self.shared.queue().journaled.switch_at();
            let changed = self.shared.until(|queue| {
                queue.journaled.switch_at() != switch_at || queue.phase != Phase::Running
            });

            match switch_at {
                None => changed.await?,
                Some(deadline) if deadline <= clock.now() => return Ok(true),
                Some(deadline) => tokio::select! {
                    biased;
                    changed = changed => changed?,
                    () = clock.sleep_until(deadline) => return Ok(true),
                },
            }
        }
        Ok(false)
    }

    async fn switch_and_write_back(&self, spare: &mut JournalFile) -> Outcome {
        let mut journal = self.shared.journal.lock().await;
        journal.as_mut().expect("only this task takes the file").switch_to(spare);
        let logs = {
            let journaled = &mut self.shared.queue().journaled;
            let logs = journaled.on_switched();
            journaled.on_writeback_begun(self.shared.env.clock().now());
            logs
        };
        drop(journal);

        self.write_back_in_steps(&logs, |step| self.shared.on_writeback_step(step)).await
    }

    async fn recycle(&self, file: &mut JournalFile) -> Outcome {
        let shared = &self.shared;
        while let Err(error) = file.recycle(shared.env.disk(), &shared.directory).await {
            let remedy = self.on_error(&error, Some(ReserveUse::Essential));
            if remedy == Remedy::Retry {
                continue;
            }
            if !self.is_running() {
                self.take_offline(error.into_io());
                return Err(shared.why_ended());
            }
            shared.env.clock().sleep(DISK_FULL_RETRY_INTERVAL).await;
        }

        shared.queue().journaled.on_recycled();
        shared.changed.notify_waiters();
        Ok(())
    }

    fn is_running(&self) -> bool {
        self.offline().is_none() && self.shared.queue().phase == Phase::Running
    }
}

impl Shared {
    /// Lets the loop wait while the journal fills faster than it is freed.
    pub(super) async fn keep_pace_with_writeback(&self) {
        let clock = self.env.clock();
        loop {
            let Some(deadline) = self.queue().journaled.held_back_until(clock.now()) else {
                return;
            };
            tokio::select! {
                biased;
                () = self.work.notified() => {}
                () = clock.sleep_until(deadline) => {}
            }
        }
    }

    fn on_writeback_step(&self, step: WritebackStep) {
        let now = self.env.clock().now();
        let journaled = &mut self.queue().journaled;
        let was_held_back = journaled.held_back_until(now).is_some();
        journaled.on_writeback_step(step, now);

        if was_held_back && journaled.held_back_until(now).is_none() {
            self.work.notify_one();
        }
    }
}

/// Writes the bulk of `logs` while their appends still go to the journal. Appends wait for the sync
/// that follows, which then is short.
async fn write_out(logs: &[Arc<dyn Flushable>]) {
    let files: Vec<_> = logs.iter().filter_map(|log| log.bulk_to_write()).collect();
    let write = async |file: &DynFile| {
        file.write_out().await;
        Ok::<(), Infallible>(())
    };
    let Ok(_) = try_each(&files, write).await;
}
