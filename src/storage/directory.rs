//! One log directory in use: its files, and the loop that makes its logs durable.
//!
//! A checkpoint entry names a log only by topic and partition, and a deleted topic may be created again. So
//! the entries of a deleted log are removed before its directory is, and no log is created while the files
//! have entries of an earlier log with the same name.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex};

use ottla_base::env::disk::{Disk, lock_of_writers};
use ottla_base::env::erased::DynEnv;
use ottla_base::env::nonblocking::{NodeGuard, NodeMutex};
use ottla_base::types::Offset;
use ottla_base::types::partition_map::PartitionMap;
use ottla_config::tables::broker::BrokerConfig;
use tracing::{debug, warn};

use crate::directory::condition::DiskCondition;
use crate::directory::error::{DirectoryError, io_error};
use crate::directory::files::{DirectoryFiles, StoredOffsets};
use crate::directory::flusher::{FlushCounts, Flusher};
use crate::directory::health::Health;
use crate::directory::metadata_offset::MetadataOffsetFile;
use crate::directory::name::{LogState, TopicPartition};
use crate::directory::offset_checkpoint::{CheckpointOffsets, OffsetCheckpoint, Offsets};
use crate::directory::reserve::ReserveUse;

mod batch_sync;
pub mod condition;
pub(crate) mod delays;
pub mod disk_errors;
pub mod error;
pub mod file_kinds;
pub mod files;
pub mod flusher;
pub mod from_kafka;
pub mod health;
pub mod journal;
pub mod meta_properties;
pub mod metadata_offset;
pub mod name;
pub mod offset_checkpoint;
pub mod open;
pub mod preview;
pub mod removal_delay;
pub mod reserve;
pub mod startup;

pub struct LogDirectory {
    pub files: DirectoryFiles,
    pub flusher: Flusher,
    pub metadata_offset: MetadataOffsetFile,
    /// A task holds this for reading while it writes here. A stop takes it for writing before it aborts the
    /// tasks, so that no task is aborted in the middle of a checkpoint.
    pub work: Arc<tokio::sync::RwLock<()>>,
    /// The high watermarks that the start has read name only synced records. Those of Kafka and
    /// of earlier releases may be further.
    has_synced_high_watermarks: bool,
    /// The start has found our checksum in each of `from_kafka::CHECKPOINTS`.
    has_own_checkpoints: bool,
    /// Kafka has used the directory last before this start.
    is_left_by_kafka: bool,
    written: NodeMutex<Written>,
    /// So many logs may each keep the descriptor of an unsynced file.
    pub(crate) unsynced_logs_max: usize,
    /// Held while the offsets of logs are collected, so that older ones cannot replace newer ones.
    gathering: Mutex<()>,
    /// Held while a checkpoint is written, so that older offsets cannot replace newer ones.
    writing: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Written {
    /// The current contents of the checkpoint files.
    offsets: BTreeMap<OffsetCheckpoint, Arc<Offsets>>,
    /// The checkpoints whose files may be outdated.
    unwritten: BTreeSet<OffsetCheckpoint>,
    /// Entries that were removed and may still be in the files.
    removed: BTreeSet<(OffsetCheckpoint, TopicPartition)>,
    /// Logs of an earlier start that were neither opened nor deleted yet. Their entries are kept: without
    /// its recovery point, a damaged log would look like an interrupted write, and would be truncated.
    unclaimed: PartitionMap<TopicPartition, ()>,
    /// Set while offsets are collected: the logs that were deleted meanwhile.
    deleted_meanwhile: Option<BTreeSet<TopicPartition>>,
    /// The counters of the flusher at the last checkpoint.
    counts: FlushCounts,
}

impl LogDirectory {
    /// Whether it takes no new partitions.
    pub fn is_cordoned(&self, config: &BrokerConfig) -> bool {
        let is_this =
            |entry: &String| entry == "*" || self.files.path() == std::path::Path::new(entry);
        config.cordoned_log_dirs.iter().any(is_this)
    }

    pub fn is_healthy(&self) -> bool {
        self.flusher.offline().is_none() && self.condition().health() == Health::Healthy
    }

    /// Lists the directory, because operators remove stray logs. `None` if the disk is failing.
    pub fn stray_count(&self) -> Option<usize> {
        let condition = self.condition();
        if self.flusher.offline().is_some() || condition.is_blocked() || condition.is_stalled() {
            return None;
        }

        let logs = self.files.logs().ok()?;
        Some(logs.iter().filter(|log| log.state == LogState::Stray).count())
    }

    pub fn condition(&self) -> &DiskCondition {
        self.flusher.condition()
    }

    /// Reads the checkpoints. An invalid one is logged and ignored, unless it has the log starts.
    pub async fn open(
        env: &DynEnv,
        directory: DirectoryFiles,
    ) -> Result<LogDirectory, DirectoryError> {
        let mut offsets = BTreeMap::new();
        let mut foreign = BTreeSet::new();
        for which in OffsetCheckpoint::ALL {
            let file = read_checkpoint(&directory, which).await?;
            if file.as_ref().is_some_and(|file| file.is_foreign) {
                foreign.insert(which);
            }

            let stored = file.map(|file| file.offsets);
            offsets.insert(which, Arc::new(stored.unwrap_or_default()));
        }
        let path = directory.path();
        let opened = MetadataOffsetFile::open(env, path).await;
        let metadata_offset =
            opened.map_err(io_error("read", &path.join(metadata_offset::FILE_NAME)))?;

        let is_own =
            |which: &OffsetCheckpoint| !foreign.contains(which) && !offsets[which].is_empty();
        let has_own_checkpoints = from_kafka::CHECKPOINTS.iter().all(is_own);
        let is_left_by_kafka =
            from_kafka::is_last_user(&directory, |which| foreign.contains(&which))?;

        let mut opened = LogDirectory::new(env, directory, offsets, metadata_offset);
        opened.is_left_by_kafka = is_left_by_kafka;
        opened.has_own_checkpoints = has_own_checkpoints;
        opened.has_synced_high_watermarks = !foreign.contains(&OffsetCheckpoint::Replication);
        // Otherwise the files of an idle directory would never get their checksums.
        opened.written().unwritten = foreign;
        opened.unsynced_logs_max = journal::unsynced_logs_max(&opened.files);
        Ok(opened)
    }

    /// A directory whose disk has failed before this start.
    fn offline(env: &DynEnv, files: DirectoryFiles) -> LogDirectory {
        let why = files.failure.as_ref().expect("its disk has failed").to_string();
        let offsets = OffsetCheckpoint::ALL.map(|which| (which, Arc::new(Offsets::new()))).into();
        let metadata_offset = MetadataOffsetFile::unread(env, files.path());

        let directory = LogDirectory::new(env, files, offsets, metadata_offset);
        directory.flusher.take_offline(io::Error::other(why));
        directory
    }

    fn new(
        env: &DynEnv,
        directory: DirectoryFiles,
        offsets: BTreeMap<OffsetCheckpoint, Arc<Offsets>>,
        metadata_offset: MetadataOffsetFile,
    ) -> LogDirectory {
        let flusher = Flusher::start(env, directory.path(), directory.id());
        let untouched =
            offsets.values().flat_map(|offsets| offsets.keys()).map(|name| (name, ())).collect();
        let written =
            NodeMutex::new(Written { offsets, unclaimed: untouched, ..Written::default() });
        let writing = tokio::sync::Mutex::default();
        LogDirectory {
            files: directory,
            flusher,
            metadata_offset,
            has_synced_high_watermarks: false,
            has_own_checkpoints: false,
            is_left_by_kafka: false,
            written,
            unsynced_logs_max: usize::MAX,
            work: Arc::default(),
            gathering: Mutex::default(),
            writing,
        }
    }

    /// The checkpoint entries of a log that was not opened yet, if it has any.
    pub fn startup_offsets(&self, name: &TopicPartition) -> Option<CheckpointOffsets> {
        let written = self.written();
        let at = |which| written.offsets[&which].get(name).copied();
        written.unclaimed.get(name).map(|()| CheckpointOffsets::from_entries(at))
    }

    /// Whether a crashed Kafka has left records in the log that no checkpoint of Ottla covers.
    pub(crate) fn has_kafka_mark(&self, name: &TopicPartition) -> bool {
        self.written().kafka_end(name).is_some()
    }

    /// Marks a log of a crashed Kafka, until its recovery point reaches `end`.
    pub(crate) fn mark_kafka_end(&self, name: &TopicPartition, end: Offset) {
        self.written().set(OffsetCheckpoint::RecoveryPoint, &from_kafka::mark_of(name), Some(end));
    }

    /// Makes the marks of the logs durable, if this start has made any.
    async fn write_kafka_marks(&self) -> Result<(), DirectoryError> {
        if self.is_left_by_kafka {
            self.write_checkpoint(OffsetCheckpoint::RecoveryPoint).await?;
        }
        Ok(())
    }

    /// To be called when the log was opened or deleted. From then on its owner updates the entries.
    pub fn claim(&self, name: &TopicPartition) {
        self.written().unclaimed.remove(name);
    }

    /// Whether a file may still have an entry of a deleted log of that name.
    pub fn has_stale_entries(&self, name: &TopicPartition) -> bool {
        let removed = &self.written().removed;
        // There are none at most times, and a start asks for each log.
        !removed.is_empty()
            && OffsetCheckpoint::ALL.iter().any(|&which| removed.contains(&(which, name.clone())))
    }

    /// Removes the entries of a deleted log. The files change when they are written next.
    pub fn remove_entries(&self, name: &TopicPartition) {
        let written = &mut *self.written();
        written.unclaimed.remove(name);
        if let Some(deleted) = &mut written.deleted_meanwhile {
            deleted.insert(name.clone());
        }
        written.remove_kafka_mark(name);
        for which in OffsetCheckpoint::ALL {
            // An entry that was removed before may still be in the file, too.
            if written.set(which, name, None) || written.unwritten.contains(&which) {
                written.removed.insert((which, name.clone()));
            }
        }
    }

    /// Removes the entries of logs that `is_known` does not know. Returns whether the files must be written.
    pub fn forget_unknown_logs(&self, is_known: impl Fn(&TopicPartition) -> bool) -> bool {
        let names: BTreeSet<TopicPartition> = {
            let written = self.written();
            let names =
                OffsetCheckpoint::ALL.iter().flat_map(|which| written.offsets[which].keys());
            names.map(|entry| from_kafka::log_of(&entry)).filter(|name| !is_known(name)).collect()
        };
        names.iter().for_each(|name| self.remove_entries(name));
        !self.written().removed.is_empty()
    }

    /// Updates the entries of changed logs. `gather` may wait for their locks. A log that is deleted meanwhile
    /// gets no entries.
    pub fn update_offsets(
        &self,
        gather: impl FnOnce() -> Vec<(TopicPartition, CheckpointOffsets)>,
    ) {
        let _gathering = lock_of_writers(self.files.disk(), &self.gathering);
        self.written().deleted_meanwhile = Some(BTreeSet::new());
        let gathered = gather();

        let written = &mut *self.written();
        let deleted = written.deleted_meanwhile.take().expect("one call gathers at a time");
        for (name, offsets) in gathered.into_iter().filter(|(name, _)| !deleted.contains(name)) {
            written.set(OffsetCheckpoint::RecoveryPoint, &name, Some(offsets.recovery_point));
            written.set(OffsetCheckpoint::LogStart, &name, offsets.log_start);
            written.set(OffsetCheckpoint::Replication, &name, Some(offsets.high_watermark));
            written.set(OffsetCheckpoint::Cleaner, &name, offsets.cleaned_end);
            if written.kafka_end(&name).is_some_and(|end| end <= offsets.recovery_point) {
                written.remove_kafka_mark(&name);
            }
        }
    }

    /// Writes a checkpoint file durably, if its entries have changed. Returns the entries.
    pub async fn write_checkpoint(
        &self,
        which: OffsetCheckpoint,
    ) -> Result<Arc<Offsets>, DirectoryError> {
        let _writing = self.writing.lock().await;
        let offsets = {
            let written = self.written();
            let offsets = written.offsets[&which].clone();
            if !written.unwritten.contains(&which) {
                return Ok(offsets);
            }
            offsets
        };
        loop {
            match self.flusher.timed(self.files.write_offsets(which, &offsets)).await {
                Err(DirectoryError::DiskFull { error, .. })
                    if self.flusher.reserve().release_if_full(&error, ReserveUse::Essential) => {}
                done => break done?,
            }
        }
        let written = &mut *self.written();
        // If the entries changed meanwhile, the next call writes them.
        if Arc::ptr_eq(&written.offsets[&which], &offsets) {
            written.unwritten.remove(&which);
            written.removed.retain(|(removed_from, _)| *removed_from != which);
        }
        Ok(offsets)
    }

    /// Makes the names of the logs durable. After an error the directory is offline.
    pub async fn sync_names(&self) -> io::Result<()> {
        self.flusher.check_sync(self.flusher.timed(self.files.sync_names()).await)
    }

    /// Records how far the metadata log is committed. To be called before this node acts on the commit.
    /// A blocked directory keeps its earlier offset, and the others have the new one.
    pub async fn record_metadata_offset(self: &Arc<Self>, end: Offset) {
        if self.files.has_failed_at_start() {
            return;
        }

        let directory = self.clone();
        let write = Box::new(move || directory.write_metadata_offset(end));
        self.condition().unless_blocked(self.files.disk().run_detached(write)).await;
    }

    fn write_metadata_offset(&self, end: Offset) {
        let _running = self.flusher.begin_write();
        if let Err(error) = self.metadata_offset.write(end) {
            // The previous offset remains valid, and protects a shorter part of the metadata log.
            debug!(directory = %self.files.path().display(), %error, "metadata offset not written");
        }
    }

    /// Syncs the offset that `record_metadata_offset` wrote.
    pub async fn sync_metadata_offset(&self) {
        if self.flusher.offline().is_none() {
            let _ = self.flusher.check_sync(self.flusher.timed(self.metadata_offset.sync()).await);
        }
    }

    /// Whether the flusher has synced anything since the last call.
    pub fn has_flushed(&self) -> bool {
        let counts = self.flusher.counts();
        std::mem::replace(&mut self.written().counts, counts) != counts
    }

    fn written(&self) -> NodeGuard<'_, Written> {
        self.written.lock()
    }
}

async fn read_checkpoint(
    directory: &DirectoryFiles,
    which: OffsetCheckpoint,
) -> Result<Option<StoredOffsets>, DirectoryError> {
    match directory.read_offsets_in(which.file_name()).await {
        // No batch says where its log starts, so deleted records would be served again.
        Err(DirectoryError::Malformed { path, error }) if which == OffsetCheckpoint::LogStart => {
            Err(DirectoryError::CorruptLogStarts { path, error })
        }
        Err(error @ DirectoryError::Malformed { .. }) => {
            warn!(%error, "invalid checkpoint ignored: recovery takes longer");
            Ok(None)
        }
        read => read,
    }
}

impl Written {
    fn kafka_end(&self, name: &TopicPartition) -> Option<Offset> {
        self.offsets[&OffsetCheckpoint::RecoveryPoint].get(&from_kafka::mark_of(name)).copied()
    }

    fn remove_kafka_mark(&mut self, name: &TopicPartition) {
        self.set(OffsetCheckpoint::RecoveryPoint, &from_kafka::mark_of(name), None);
    }

    /// Changes an entry. Returns whether it was different.
    fn set(&mut self, which: OffsetCheckpoint, name: &TopicPartition, to: Option<Offset>) -> bool {
        let offsets = self.offsets.get_mut(&which).expect("every checkpoint was read");
        if offsets.get(name).copied() == to {
            return false;
        }
        // This copies the entries only while a writer holds them.
        let offsets = Arc::make_mut(offsets);
        match to {
            Some(offset) => offsets.insert(name, offset),
            None => offsets.remove(name),
        };
        self.unwritten.insert(which);
        true
    }
}

#[cfg(test)]
mod tests {
    use ottla_os::TokioEnv;

    use super::*;
    use crate::directory::files::tests::OWNER;
    use crate::directory::open::open_all;

    #[tokio::test]
    async fn the_entries_of_a_deleted_log_are_stale_until_the_files_are_written() {
        let env = DynEnv::new(TokioEnv::new(tokio::runtime::Handle::current()));
        let dir = tempfile::tempdir().unwrap();
        let files = open_all(&env, &[dir.path().join("data")], &OWNER).await.unwrap().remove(0);
        files.format().await.unwrap();
        let directory = LogDirectory::open(&env, files).await.unwrap();
        let (deleted, kept) = (TopicPartition::new("t", 0), TopicPartition::new("t", 1));
        let offsets = |offset| CheckpointOffsets {
            recovery_point: Offset(offset),
            log_start: Some(Offset(offset)),
            high_watermark: Offset(offset),
            cleaned_end: Some(Offset(offset)),
        };
        directory
            .update_offsets(|| vec![(deleted.clone(), offsets(1)), (kept.clone(), offsets(2))]);
        assert!(!directory.has_stale_entries(&deleted), "it is open");
        for which in OffsetCheckpoint::ALL {
            let written = directory.write_checkpoint(which).await.unwrap();
            assert_eq!(written.get(&deleted), Some(&Offset(1)));
        }
        // The log does not need the entry for its start any more, but the file still has it.
        let without_start = CheckpointOffsets { log_start: None, ..offsets(1) };
        directory.update_offsets(|| vec![(deleted.clone(), without_start)]);
        directory.remove_entries(&deleted);
        for which in OffsetCheckpoint::ALL {
            let is_removed = (which, deleted.clone());
            assert!(directory.written().removed.contains(&is_removed), "{which:?}");
            assert!(directory.has_stale_entries(&deleted));
            assert!(!directory.has_stale_entries(&kept));
            directory.write_checkpoint(which).await.unwrap();
            let read = directory.files.read_offsets(which).await.unwrap();
            assert_eq!(read, Offsets::from_iter([(kept.clone(), Offset(2))]));
        }
        assert!(!directory.has_stale_entries(&deleted));
    }
}
