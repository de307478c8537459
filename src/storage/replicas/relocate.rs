//! Moves replicas from one log directory of this broker to another (KIP-113).
//!
//! A copy grows beside the log, in a directory that ends in `-future`. When it has almost everything, the
//! partition refuses requests for a moment, and the copy takes its place.
//!
//! | Durable step | A start after it |
//! |---|---|
//! | 1. The copy is synced, and has checkpoint entries | removes the copy, and begins the move again |
//! | 2. The old log is marked as moved | does the same |
//! | 3. The copy gets the name of the log | serves the copy, and deletes the marked log |
//! | 4. The old log is renamed to `-delete` | removes it |

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use ottla_base::env::clock::Clock;
use ottla_base::env::disk::Disk;
use ottla_base::env::{Branches, Env};
use ottla_base::limits::bound::{Bound, Work};
use ottla_base::limits::retry_warning::RetryWarning;
use ottla_base::types::{LeaderEpoch, Offset, TopicIdPartition, Uuid};
use ottla_protocol::records::batch::{Batch, BatchError};
use tracing::{info, warn};

use crate::directory::LogDirectory;
use crate::directory::name::{LogState, TopicPartition};
use crate::directory::removal_delay::RemovalDelay;
use crate::log::Log;
use crate::log::append::AppendError;
use crate::log::recovery::{CheckpointState, OpenError};
use crate::partition::Partition;
use crate::partition::maintenance::log_config;
use crate::partition::relocation::CopySource;
use crate::replicas::checkpoint::CheckpointOutcome;
use crate::replicas::state::ReplicaEvent;
use crate::replicas::table::HostedPartition;
use crate::replicas::{Change, Storage};

mod producers;

/// The pause while a partition is truncated, or its in-sync set changes.
const BUSY_BACKOFF: Duration = Duration::from_millis(100);
const THROTTLE_INTERVAL: Duration = Duration::from_millis(50);

/// One replica on its way.
pub struct LogMove {
    pub partition: Arc<Partition>,
    to: Arc<LogDirectory>,
    copied_end: AtomicI64,
    copied_bytes: AtomicU64,
}

/// The copy, while only this task knows it.
struct LogCopy {
    log: Log,
    path: PathBuf,
    source: CopySource,
    /// Batches below this offset may be missing, so the copy takes the producers of the log here.
    producers_due: Option<Offset>,
}

#[derive(Debug, thiserror::Error)]
enum MoveError {
    #[error("it was cancelled, or the partition was removed")]
    Cancelled,
    #[error("the log was trimmed, truncated or compacted meanwhile")]
    LogChanged,
    #[error("{} could not be deleted; a restart quarantines it", .0.display())]
    NameTaken(PathBuf),
    #[error("cannot write a checkpoint: {0}")]
    Checkpoint(CheckpointOutcome),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Append(#[from] AppendError),
    #[error(transparent)]
    Batch(#[from] BatchError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl LogMove {
    pub fn copied_bytes(&self) -> u64 {
        self.copied_bytes.load(Ordering::Relaxed)
    }

    /// How many offsets the copy is behind.
    pub fn lag(&self) -> i64 {
        let copied = self.copied_end.load(Ordering::Relaxed);
        (self.partition.copy_source().end.0 - copied).max(0)
    }
}

impl Storage {
    /// Moves a replica to the directory `to`, instead of where it may be moving now.
    pub fn move_log(&self, partition: &Arc<Partition>, to: &Arc<LogDirectory>) {
        self.partitions.change_move(partition, |from, current| match current {
            Some(moving) if Arc::ptr_eq(&moving.to, to) => None,
            _ if Arc::ptr_eq(from, to) => current.map(|_| ReplicaEvent::MoveAbandoned),
            _ => {
                let (copied_end, copied_bytes) = (AtomicI64::new(0), AtomicU64::new(0));
                let (partition, to) = (partition.clone(), to.clone());
                let moving = LogMove { partition, to, copied_end, copied_bytes };
                Some(ReplicaEvent::MoveBegun(Arc::new(moving)))
            }
        });
    }

    /// Begins the moves again that the last process did not finish.
    pub fn resume_moves(&self, unfinished: Vec<(TopicPartition, Arc<LogDirectory>)>) {
        let image = self.image();
        for (name, to) in unfinished {
            let topic = image.topic(&name.topic);
            if let Some(partition) = topic.and_then(|it| self.partition(it, name.partition).ok()) {
                self.move_log(&partition, &to);
            }
        }
    }

    /// The replicas on their way to `directory`.
    pub fn moves_to(&self, directory: &LogDirectory) -> Vec<Arc<LogMove>> {
        self.partitions
            .all_moves()
            .into_iter()
            .filter(|moving| std::ptr::eq(&*moving.to, directory))
            .collect()
    }

    fn is_current_move(&self, key: TopicIdPartition, moving: &Arc<LogMove>) -> bool {
        self.partitions.move_of(key).is_some_and(|current| Arc::ptr_eq(&current, moving))
    }

    /// Carries out the moves to `directory`, one after another.
    pub(super) async fn move_logs(self: Arc<Self>, directory: Arc<LogDirectory>) {
        let mut warning = RetryWarning::default();
        loop {
            let moving =
                self.partitions.wait_for(|| self.moves_to(&directory).into_iter().next()).await;
            let key = (moving.partition.topic_id, moving.partition.index);
            let (partition, to) = (&moving.partition, moving.to.files.path().display());
            let moved = self.move_one(key, &moving).await;
            if let Err(MoveError::LogChanged | MoveError::Cancelled) = moved {
                self.env.on_interrupted(Work::DirectoryMove);
            }

            match moved {
                Ok(()) => info!(%partition, %to, "replica moved to another log directory"),
                Err(error @ MoveError::LogChanged) => {
                    if let Some(time) = warning.on_failure(self.env.clock().now()) {
                        warn!(%partition, %to, %error, seconds = time.as_secs(),
                            "the move of a replica keeps restarting");
                    }
                    continue;
                }
                Err(error) => warn!(%partition, %to, %error, "replica not moved"),
            }
            warning.on_success();
            self.partitions.change_move(partition, |_, current| {
                current.filter(|it| Arc::ptr_eq(it, &moving)).map(|_| ReplicaEvent::MoveAbandoned)
            });
        }
    }

    async fn move_one(
        self: &Arc<Self>,
        key: TopicIdPartition,
        moving: &Arc<LogMove>,
    ) -> Result<(), MoveError> {
        let mut copy = self.begin_copy(moving).await?;
        let mut unsynced = 0;
        let copied = loop {
            if !self.is_current_move(key, moving) || moving.partition.unavailable().is_some() {
                break Err(MoveError::Cancelled);
            }
            match self.copy_some(moving, &mut copy).await {
                Ok(0) => break Ok(()),
                Ok(bytes) => unsynced += bytes,
                Err(error) => break Err(error),
            }
            if self.env.reaches(Bound::UnsyncedCopyBytes, unsynced as usize) {
                unsynced = 0;
                self.sync(moving, &mut copy).await?;
            }
            self.throttle_copy().await;
        };
        let path = copy.path.clone();
        let done = match copied {
            Ok(()) => self.replace_log(key, moving, copy).await,
            Err(error) => Err(error),
        };
        if done.is_err() {
            moving.to.files.remove_log_later(path, RemovalDelay::NONE);
        }
        done
    }

    /// Creates the copy. It begins with the batch that has the first offset.
    async fn begin_copy(&self, moving: &LogMove) -> Result<LogCopy, MoveError> {
        let LogMove { partition, to, .. } = moving;
        let name = TopicPartition::new(&*partition.topic, partition.index);
        let source = partition.copy_source();
        let mut first = read_unless_changed(partition, source, source.start).await?;
        let first = Batch::split(&mut first)?.map(|batch| batch.header().base_offset());
        // Compaction may have removed the first batches. The log begins where it did all the same.
        let log_start = first.map_or(source.start, |first| first.min(source.start));
        let unique = u128::from_be_bytes(Uuid::random(|| self.env.random_u64()).0);
        let path = to.files.path().join(name.directory_name(LogState::Future, unique));
        let expiration_ms = i64::from(self.settings().config.producer_id_expiration_ms);
        let config = log_config(&partition.config(), expiration_ms, self.env.random_u64());
        let known = CheckpointState { log_start, ..CheckpointState::default() };
        let now_ms = self.env.clock().wall_ms();
        let opened =
            Log::open(self.env.clone(), &path, partition.topic_id, config.into(), known, now_ms);
        // On a full disk the directory may be there without its files.
        let remove = |_: &OpenError| to.files.remove_log_later(path.clone(), RemovalDelay::NONE);
        let log = opened.await.inspect_err(remove)?.log;

        // A new replica of a tiered log asks for the producers at its first local batch.
        let complete_from = match source.is_cleaned && !partition.config().is_tiered() {
            true => partition.last_committed_base().max(log_start),
            false => log_start,
        };
        let producers_due = Some(complete_from).filter(|offset| *offset > Offset(0));
        Ok(LogCopy { log, path, source, producers_due })
    }

    /// Copies the next records. Returns how many bytes they have; 0 if there are no more.
    async fn copy_some(&self, moving: &LogMove, copy: &mut LogCopy) -> Result<u64, MoveError> {
        let source = moving.partition.copy_source();
        let from = copy.log.end();
        if source.truncations != copy.source.truncations
            || source.start > from.max(copy.source.start)
        {
            return Err(MoveError::LogChanged);
        }
        if copy.producers_due.take_if(|due| *due <= from).is_some() {
            Box::pin(producers::hand_over(moving, copy)).await?;
        }
        let mut bytes = match from < source.end {
            // The log may begin in the middle of its first batch.
            true => read_unless_changed(&moving.partition, source, from.max(source.start)).await?,
            false => return Ok(0),
        };
        let (mut batches, len) = (Vec::new(), bytes.len() as u64);
        // The last batch may be incomplete.
        while let Ok(Some(batch)) = Batch::split(&mut bytes) {
            let is_due = copy.producers_due.is_some_and(|due| due <= batch.next_offset());
            batches.push(batch);
            if is_due {
                break;
            }
        }
        if batches.is_empty() {
            // Damaged records must not be copied for ever, nor offsets be given out a second time.
            return Err(io::Error::from(io::ErrorKind::InvalidData).into());
        }
        let now_ms = self.env.clock().wall_ms();
        let Offset(end) = moving.to.flusher.append_if_space(&mut copy.log, |log| {
            log.append_as_follower(&batches, LeaderEpoch(i32::MAX), now_ms)
        })?;
        moving.copied_end.store(end, Ordering::Relaxed);
        moving.copied_bytes.store(copy.log.size_bytes(), Ordering::Relaxed);
        self.copy_throttle.record(len, false, self.copy_rate(), self.env.clock().now());
        Ok(len)
    }

    fn copy_rate(&self) -> Option<i64> {
        let rate = self.settings().quotas.replica_alter_log_dirs_io_max_bytes_per_second;
        Some(rate).filter(|rate| *rate < i64::MAX)
    }

    async fn throttle_copy(&self) {
        while self.copy_throttle.is_exceeded(self.copy_rate(), self.env.clock().now()) {
            self.env.clock().sleep(THROTTLE_INTERVAL).await;
        }
        self.env.yield_now().await;
    }

    async fn sync(&self, moving: &LogMove, copy: &mut LogCopy) -> Result<(), MoveError> {
        Ok(moving.to.flusher.check_sync(copy.log.flush().await)?)
    }

    /// Completes the copy, and serves it instead of the log. No metadata is applied meanwhile.
    async fn replace_log(
        self: &Arc<Self>,
        key: TopicIdPartition,
        moving: &Arc<LogMove>,
        mut copy: LogCopy,
    ) -> Result<(), MoveError> {
        let LogMove { partition, to, .. } = &**moving;
        let mut warning = RetryWarning::default();
        let (from, _locks) = loop {
            let locks = self.lock_replicas().await;
            let hosted = self.partitions.get(key).filter(|hosted| Arc::ptr_eq(hosted, partition));
            let from = self.partitions.directory_of(key).filter(|_| hosted.is_some());
            let from = from.ok_or(MoveError::Cancelled)?;
            if !self.is_current_move(key, moving) || partition.unavailable().is_some() {
                return Err(MoveError::Cancelled);
            }
            let epoch = self.image().partition(key.0, key.1).map_or(-1, |it| it.partition_epoch);
            if partition.begin_replacement(epoch) {
                break (from, locks);
            }
            drop(locks);
            if let Some(time) = warning.on_failure(self.env.clock().now()) {
                warn!(%partition, seconds = time.as_secs(),
                    "the move of a replica waits for a truncation, or for a change of its ISR");
            }
            self.env.clock().sleep(BUSY_BACKOFF).await;
        };
        let name = TopicPartition::new(&*partition.topic, partition.index);
        if let Err(error) = self.complete_copy(moving, &mut copy, &name, &from).await {
            to.remove_entries(&name);
            partition.abandon_replacement();
            self.report(Change::Moved(&name));
            return Err(error);
        }
        // There is no way back now: the next start may find the copy under its name, and remove the old log.
        let _ = to.sync_names().await;
        partition.on_replaced();
        copy.log.on_renamed(&to.files.log_path(&name));
        self.partitions.apply(&from, key, ReplicaEvent::Removed);
        self.serve_copy(key, partition, copy.log, to, &name);
        // After an error the next start may also find only the old log. Then both stay, and neither is served.
        if to.flusher.offline().is_none() {
            self.remove_moved(&from, &name, partition).await;
        } else {
            // Only the next start knows which one to delete.
            self.partitions.apply(&from, key, ReplicaEvent::Deleted);
        }
        Ok(())
    }

    /// The mark in the old log must last as long as its name: without it a start finds two logs, and cannot
    /// choose. The next start removes what an error leaves.
    async fn remove_moved(&self, from: &Arc<LogDirectory>, name: &TopicPartition, old: &Partition) {
        let renamed = from.files.rename_log(name, LogState::Deleted);
        from.remove_entries(name);
        self.rewrite_checkpoints(from).await;
        let _ = from.sync_names().await;
        match renamed {
            Ok(_) if from.flusher.offline().is_some() => {}
            Ok(path) => from.files.remove_log_later(path, old.file_delete_delay()),
            Err(error) => {
                warn!(log = %name, %error, "cannot remove a log that was moved");
                return self.on_undeleted(from, old.topic_id, name.clone(), LogState::Deleted);
            }
        }
        self.partitions.apply(from, (old.topic_id, old.index), ReplicaEvent::Deleted);
    }

    /// Copies the last records, and gives the copy the name of the log. Up to the rename the old log counts
    /// after a crash, and then the new one.
    async fn complete_copy(
        &self,
        moving: &LogMove,
        copy: &mut LogCopy,
        name: &TopicPartition,
        from: &LogDirectory,
    ) -> Result<(), MoveError> {
        let LogMove { partition, to, .. } = moving;
        // A start would take another log of this name for the copy, and remove the marked log.
        for other in self.directories.iter().filter(|other| !std::ptr::eq(&***other, from)) {
            let path = other.files.log_path(name);
            if self.deletions.has(other, name) {
                return Err(MoveError::NameTaken(path));
            }
            match self.env.disk().exists(&path) {
                Ok(true) => return Err(MoveError::NameTaken(path)),
                // A dead disk must not prevent moves between the others.
                Err(error) if other.flusher.offline().is_none() => return Err(error.into()),
                Ok(false) | Err(_) => {}
            }
        }
        while self.copy_some(moving, copy).await? > 0 {}
        let source = partition.copy_source();
        copy.log.raise_start(source.start);
        if source.is_cleaned {
            copy.log.allow_gaps();
        }
        self.sync(moving, copy).await?;
        partition.wait_until_unused().await;
        // A cleaning that began before the move has ended now, and no other one begins.
        if partition.copy_source().replacements != copy.source.replacements {
            return Err(MoveError::LogChanged);
        }
        let offsets = partition.offsets_of_copy(&copy.log);
        to.update_offsets(|| vec![(name.clone(), offsets)]);
        match self.rewrite_checkpoints(to).await {
            CheckpointOutcome::Written => {}
            failed => return Err(MoveError::Checkpoint(failed)),
        }
        from.files.mark_moved(name).await?;
        to.files.adopt_log(&copy.path, name)?;
        Ok(())
    }

    fn serve_copy(
        self: &Arc<Self>,
        key: TopicIdPartition,
        old: &Arc<Partition>,
        log: Log,
        directory: &Arc<LogDirectory>,
        name: &TopicPartition,
    ) {
        // In an offline directory the name of the copy may not be durable, and it is never served.
        if directory.flusher.offline().is_none() {
            self.report_opened(key, &log, directory.files.log_path(name), None);
        }
        let (image, config) = (self.image(), old.config());
        let flusher = directory.flusher.clone();
        let id = (old.topic.clone(), old.topic_id, old.index);
        let high_watermark = old.high_watermark();
        let partition =
            Partition::new(&self.env, id, self.node, log, high_watermark, config.clone(), flusher);
        let expiration_ms = i64::from(self.settings().config.producer_id_expiration_ms);
        partition.set_mirrored(old.is_mirrored());
        partition.on_configured(config, expiration_ms);
        if let Some(last_stop) = old.unconfirmed() {
            partition.on_restarted(last_stop);
        }
        let topic = image.topic_by_id(key.0);
        if let Some(registration) = topic.and_then(|topic| topic.partition(key.1)) {
            partition.on_registration(registration, |id| image.active_epoch(id));
        }
        if let Some(offline) = directory.flusher.offline() {
            partition.on_offline(offline);
        }

        self.report(Change::Role(old));
        self.host(key, HostedPartition { partition, directory: directory.clone() }, name);
        self.report(Change::Moved(name));
    }
}

/// Reads from `from` on, which was within the log at the time of `source`. If the log has lost that
/// offset or its file since, the move must begin again, and has not failed.
async fn read_unless_changed(
    partition: &Partition,
    source: CopySource,
    from: Offset,
) -> Result<Bytes, MoveError> {
    let read = partition.read_to_copy(from).await;
    if read.as_ref().is_ok_and(|bytes| !bytes.is_empty()) {
        return Ok(read?);
    }

    let now = partition.copy_source();
    let has_changed = now.start > from
        || now.truncations != source.truncations
        || now.replacements != source.replacements;
    if has_changed { Err(MoveError::LogChanged) } else { Ok(read?) }
}
