//! Cleans the logs of compacted topics in the background, `log.cleaner.threads` at a time.
//!
//! It works in rounds. A round cleans each dirty log once: the dirtiest first, and last those whose cleaning has
//! failed. So no log can take all the time of the cleaner, however fast it is written.
//!
//! | Durable step | A start after it finds |
//! |---|---|
//! | 1. The checkpoints allow gaps in the log | the old segments |
//! | 2. A new segment is written as `.cleaned` | the old segments, and removes the new one |
//! | 3. It is renamed to `.swap` | the new segment, and completes the swap |
//! | 4. The old segments lose their names, and the new one takes the first | the new segment |
//! | 5. The cleaned offset is checkpointed | nothing to clean again |

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::Poll;
use std::time::Duration;

use ottla_base::cause;
use ottla_base::env::clock::Clock;
use ottla_base::env::{Branches, Env};
use ottla_base::limits::bound::{Bound, Work};
use ottla_base::limits::retry_warning::RetryWarning;
use ottla_base::types::cold::ColdSort;
use ottla_base::types::{Instant, TopicIdPartition};
use ottla_config::tables::broker::BrokerConfig;
use tracing::{debug, error, warn};

use crate::directory::LogDirectory;
use crate::directory::disk_errors::Remedy;
use crate::log::cleaner::{CleanError, CleanerOptions};
use crate::log::read::ReadError;
use crate::log::write_error::{WriteError, is_out_of_resources};
use crate::partition::Partition;
use crate::partition::cleaning::DirtyLog;
use crate::replicas::Storage;
use crate::replicas::checkpoint::CheckpointOutcome;
use crate::replicas::table::HostedPartition;

/// So many failures in a row are a warning, and then each time that their number has doubled.
const FAILURES_PER_WARNING: u32 = 3;

/// What the last cleanings of a log mean for the next one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct LastCleanings {
    failures: u32,
    retry_at: Instant,
    /// The last failure is final, or one of several in a row.
    is_failing: bool,
    /// Tombstones or markers were kept beyond their time, for a replica that was out of sync.
    has_kept_expired: bool,
}

/// Only logs with something to remember are here. A replica that is moved or replaced starts without an entry.
pub(super) struct History(Mutex<Entries>);

type Entries = BTreeMap<TopicIdPartition, (Weak<Partition>, LastCleanings)>;

impl History {
    fn entries(&self) -> MutexGuard<'_, Entries> {
        self.0.lock().expect("nothing panics while it holds the history")
    }

    fn get(&self, partition: &Partition) -> LastCleanings {
        let entries = self.entries();
        let entry = entries.get(&(partition.topic_id, partition.index));
        entry.map(|(_, last)| *last).unwrap_or_default()
    }

    fn set(&self, partition: &Arc<Partition>, last: LastCleanings) {
        let id = (partition.topic_id, partition.index);
        match last == LastCleanings::default() {
            true => self.entries().remove(&id),
            false => self.entries().insert(id, (Arc::downgrade(partition), last)),
        };
    }
}

impl LastCleanings {
    /// Returns whether a warning is due.
    fn on_failure(&mut self, retry_at: Instant) -> bool {
        (self.failures, self.retry_at) = (self.failures.saturating_add(1), retry_at);
        self.failures.is_multiple_of(FAILURES_PER_WARNING)
            && (self.failures / FAILURES_PER_WARNING).is_power_of_two()
    }
}

impl Storage {
    pub(super) async fn clean_logs_periodically(self: Arc<Self>, directory: Arc<LogDirectory>) {
        let history = Arc::new(History(Mutex::default()));
        self.cleanings().push(history.clone());

        let mut warning = RetryWarning::default();
        let mut has_cleaned = false;
        loop {
            if !has_cleaned {
                self.env.clock().sleep(self.cleaner_backoff()).await;
            }
            history.entries().retain(|id, (partition, _)| {
                self.partitions.get(*id).is_some_and(|it| Arc::as_ptr(&it) == partition.as_ptr())
            });
            self.warn_of_kept_tombstones(&history, &mut warning);
            let mut round = Vec::new();
            for partition in self.partitions.in_directory(&directory) {
                let hosted = HostedPartition { partition, directory: directory.clone() };
                if let Some(dirty) = self.find_dirty_log(&hosted, &history).await {
                    round.push((
                        history.get(&hosted.partition).failures,
                        dirty.dirty_ratio,
                        hosted,
                    ));
                }
            }
            round.cold_sort_by(|one, other| one.0.cmp(&other.0).then(other.1.total_cmp(&one.1)));
            let round: Vec<_> = round.into_iter().map(|(_, _, hosted)| hosted).collect();
            has_cleaned = !round.is_empty() && {
                // The limits of the cleaner are for all directories together, but none waits for a slow one.
                let turn = self.cleaner_turn.lock().await;
                let mut cleaning = Box::pin(self.clean_round(round, &history));
                let cleaned = directory.condition().unless_slow(&mut cleaning).await;
                drop(turn);
                match cleaned {
                    Some(has_cleaned) => has_cleaned,
                    None => cleaning.await,
                }
            };
        }
    }

    /// Returns whether a log was cleaned. The cleanings share this task, and compute on other threads.
    async fn clean_round(&self, round: Vec<HostedPartition>, history: &History) -> bool {
        let workers = (self.settings().config.log_cleaner_threads as usize).min(round.len());
        let queue = Mutex::new(round.into_iter());
        let next = || queue.lock().expect("nothing panics while it holds the queue").next();
        let work = || async {
            let mut has_cleaned = false;
            while let Some(hosted) = next() {
                has_cleaned |= self.clean_log(&hosted, history, workers).await;
                // Retention may have passed this log over.
                let _working = hosted.directory.work.read().await;
                self.apply_retention(&hosted).await;
            }
            has_cleaned
        };
        let mut running: Vec<_> = (0..workers).map(|_| Box::pin(work())).collect();
        let mut has_cleaned = false;
        poll_fn(|cx| {
            running.retain_mut(|worker| {
                worker.as_mut().poll(cx).map(|it| has_cleaned |= it).is_pending()
            });
            if running.is_empty() { Poll::Ready(has_cleaned) } else { Poll::Pending }
        })
        .await
    }

    /// The names of the compacted partitions whose cleaning fails.
    pub fn uncleanable(&self) -> Vec<String> {
        let mut failing: Vec<Arc<Partition>> = Vec::new();
        for history in self.cleanings().iter() {
            let entries = history.entries();
            failing.extend(
                entries
                    .values()
                    .filter(|(_, last)| last.is_failing)
                    .filter_map(|(partition, _)| partition.upgrade()),
            );
        }

        if self.may_wait_for_locks() {
            failing.retain(|partition| partition.peek_config().cleanup_policy.compact);
        }
        failing.iter().map(|partition| partition.to_string()).collect()
    }

    /// To be called after a repair, which may have removed the cause of the failures.
    pub(super) fn resume_cleaning(&self, partition: &Arc<Partition>) {
        for history in self.cleanings().iter() {
            let last = history.get(partition);
            let retry_at = Instant::default();
            history
                .set(partition, LastCleanings { failures: 0, retry_at, is_failing: false, ..last });
        }
    }

    fn cleanings(&self) -> MutexGuard<'_, Vec<Arc<History>>> {
        self.cleanings.lock().expect("nothing panics while it holds the histories")
    }

    fn cleaner_backoff(&self) -> Duration {
        Duration::from_millis(self.settings().config.log_cleaner_backoff_ms.max(1) as u64)
    }

    /// The ids of the brokers whose replicas are out of sync.
    fn absent_replicas(&self, (topic, index): TopicIdPartition) -> Vec<String> {
        let image = self.image();
        let Some(partition) = image.partition(topic, index) else { return Vec::new() };
        let absent = partition.replicas.iter().filter(|id| !partition.isr.contains(id));
        absent.map(|id| id.0.to_string()).collect()
    }

    /// One line for all logs, because one absent broker may have thousands.
    fn warn_of_kept_tombstones(&self, history: &History, warning: &mut RetryWarning) {
        let entries = history.entries();
        let kept = entries.iter().filter(|(_, (_, last))| last.has_kept_expired);
        let kept =
            kept.filter_map(|(id, (it, _))| Some((it.upgrade()?, self.absent_replicas(*id))));
        let mut waiting = kept.filter(|(_, absent)| !absent.is_empty());
        let Some((partition, absent)) = waiting.next() else {
            warning.on_success();
            return;
        };
        if warning.on_failure(self.env.clock().now()).is_some() {
            warn!(%partition, out_of_sync = %absent.join(","), partitions = 1 + waiting.count(),
                "compaction keeps tombstones and transaction markers beyond delete.retention.ms while a \
                replica is out of sync: bring its broker back, or reassign the partition");
        }
    }

    /// `None` if the log need not or cannot be cleaned now.
    async fn find_dirty_log(
        &self,
        hosted: &HostedPartition,
        history: &History,
    ) -> Option<DirtyLog> {
        let HostedPartition { partition, directory } = hosted;
        let (id, last) = ((partition.topic_id, partition.index), history.get(partition));
        let is_writable = directory.flusher.offline().is_none()
            && directory.flusher.reserve().is_intact()
            && !directory.condition().is_slow();
        // The copy of a log that moves would have to begin again.
        if !is_writable
            || self.partitions.move_of(id).is_some()
            || self.env.clock().now() < last.retry_at
        {
            return None;
        }

        // The closed segments can be cleaned even if this fails.
        let rolled = partition.roll_if_compaction_due().map_err(CleanError::from);
        if let Err(error) = &rolled {
            self.on_cleaning_failed(partition, error, Duration::ZERO, history);
        }

        let is_forced = last.has_kept_expired && self.absent_replicas(id).is_empty();
        match partition.find_dirty_log(is_forced).await {
            // Retention or a truncation has removed what could not be cleaned.
            Ok(None) if last.is_failing && rolled.is_ok() => {
                history.set(partition, LastCleanings { is_failing: false, ..last });
                None
            }
            Ok(dirty) => dirty,
            Err(error) => {
                self.on_cleaning_failed(partition, &error, self.cleaner_backoff(), history);
                None
            }
        }
    }

    /// Returns whether the log was cleaned.
    async fn clean_log(&self, hosted: &HostedPartition, history: &History, workers: usize) -> bool {
        let HostedPartition { partition, directory } = hosted;
        let Some(_paused) = partition.pause_retention().await else { return false };
        // The round may have begun long ago.
        let Some(dirty) = self.find_dirty_log(hosted, history).await else { return false };
        let begun = self.env.clock().now();
        let error = match self.try_clean_log(hosted, &dirty, workers).await {
            Ok(has_kept_expired) => {
                let took_ms = self.env.clock().now().since(begun).as_millis() as u64;
                debug!(%partition, took_ms, "compacted");
                history.set(partition, LastCleanings { has_kept_expired, ..Default::default() });
                return true;
            }
            Err(error) => error,
        };
        let mut pause = self.cleaner_backoff();
        match &error {
            CleanError::Interrupted => self.env.on_interrupted(Work::Compaction),
            CleanError::Write(error) => {
                if directory.flusher.on_error(error, None) == Remedy::Offline {
                    error!(name: cause::FAILED_CALL, %partition, %error,
                        "cannot write a compacted segment");
                }
            }
            CleanError::Read(ReadError::Io(error)) if is_out_of_resources(error) => {}
            _ if partition.is_truncated_since(&dirty) => self.env.on_interrupted(Work::Compaction),
            CleanError::Read(ReadError::Io(error)) => {
                error!(name: cause::FAILED_CALL, %partition, %error,
                    "cannot read a log for its compaction");
                pause = self.env.duration(Bound::CompactionRetry);
            }
            error => {
                error!(%partition, %error, "compaction failed; partition marked uncleanable");
                pause = Duration::MAX;
            }
        }
        self.on_cleaning_failed(partition, &error, pause, history);
        false
    }

    fn on_cleaning_failed(
        &self,
        partition: &Arc<Partition>,
        error: &CleanError,
        pause: Duration,
        history: &History,
    ) {
        let mut last = history.get(partition);
        if last.on_failure(self.env.clock().now().after(pause)) {
            warn!(%partition, %error, failures = last.failures,
                "compaction keeps failing, so the log grows");
        }
        last.is_failing = pause == Duration::MAX || last.failures >= FAILURES_PER_WARNING;
        history.set(partition, last);
    }

    /// Returns whether tombstones or markers were kept beyond their time.
    async fn try_clean_log(
        &self,
        hosted: &HostedPartition,
        dirty: &DirtyLog,
        workers: usize,
    ) -> Result<bool, CleanError> {
        let HostedPartition { partition, .. } = hosted;
        // The checkpoint must allow gaps before there are any: otherwise recovery would take them for
        // damage. It also has the recovery point, below which the cleaning stays.
        partition.allow_gaps();
        self.write_cleaner_checkpoint(hosted).await?;
        let settings = self.settings();
        // Memory and speed are limits for all cleanings together.
        let options = cleaner_options(&settings.config, workers);
        let bytes_per_second = settings.config.log_cleaner_io_max_bytes_per_second / workers as f64;
        let begun = partition.begin_cleaning(dirty, options, bytes_per_second);
        let mut cleaning = begun.ok_or(CleanError::Interrupted)?;
        while let Some(segment) = cleaning.next_segment().await? {
            // This must not wait for the lock: a stop may hold it, and wait for a deletion that waits for
            // this cleaning.
            let Ok(_working) = hosted.directory.work.try_read() else {
                return Err(CleanError::Interrupted);
            };
            cleaning.replace(segment).await?;
        }
        let has_kept_expired = cleaning.finish();
        self.write_cleaner_checkpoint(hosted).await?;
        Ok(has_kept_expired)
    }

    async fn write_cleaner_checkpoint(&self, hosted: &HostedPartition) -> Result<(), CleanError> {
        let _working = hosted.directory.work.read().await;
        match self.write_recovery_checkpoints(&hosted.directory, &[]).await {
            CheckpointOutcome::Written => Ok(()),
            CheckpointOutcome::DiskFull => {
                let error = io::Error::from(io::ErrorKind::StorageFull);
                Err(WriteError::DiskFull(error).into())
            }
            CheckpointOutcome::Offline => Err(CleanError::Interrupted),
        }
    }
}

fn cleaner_options(config: &BrokerConfig, workers: usize) -> CleanerOptions {
    CleanerOptions {
        dedupe_bytes: usize::try_from(config.log_cleaner_dedupe_buffer_size).unwrap_or(0) / workers,
        load_factor: config.log_cleaner_io_buffer_load_factor,
        io_bytes: config.log_cleaner_io_buffer_size.max(0) as u32,
        // The options of the topic decide this.
        delete_retention_ms: 0,
        keeps_tombstones: false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_third_failure_in_a_row_is_a_warning_and_later_ones_are_rarer() {
        let mut last = LastCleanings::default();
        let warned = (1..=50).filter(|_| last.on_failure(Instant::default()));
        assert_eq!(warned.collect::<Vec<_>>(), [3, 6, 12, 24, 48]);
    }
}
