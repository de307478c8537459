//! A checkpoint syncs everything that recovery would otherwise compute again: indexes, leader epochs and
//! producers. Only then does the recovery point rise, so that recovery can trust everything below it.

use std::convert::Infallible;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ottla_base::env::Env;
use ottla_base::env::disk::{Disk, File};
use ottla_base::env::erased::DynEnv;
use ottla_base::env::erased::disk::DynFile;
use ottla_base::limits::bound::Bound;
use ottla_base::types::Offset;
use serde::{Deserialize, Serialize};

use crate::log::Log;
use crate::log::atomic_write::write_unsynced;
use crate::log::checksums::{CHECKSUMS_FILE, LogChecksums};
use crate::log::epochs::LeaderEpochs;
use crate::log::offsets::LogOffsets;
use crate::log::packed::no_files;
use crate::log::parallel::{BACKGROUND_CALLS_MAX, try_at_once};
use crate::log::segments::Segments;
use crate::log::unwritten_indexes::{self, UnwrittenIndexes};
use crate::log::write_error::WriteError;

pub const LEADER_EPOCH_FILE: &str = "leader-epoch-checkpoint";

/// The records since the last producer snapshot must be this many times its size, because it has all producers of the log.
const RECORD_BYTES_PER_SNAPSHOT_BYTE: u64 = 8;

/// Those of offsets and of times.
const INDEXES_PER_SEGMENT: usize = 2;

/// No segment has this base. An `Option` would take 8 bytes more in every log.
const NO_SEGMENT: Offset = Offset(-1);

/// What the next checkpoint of a log has to make durable.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub struct PendingCheckpoint<F> {
    /// Index files and snapshots that are no longer written to.
    #[serde(serialize_with = "no_files", skip_deserializing)]
    files: Vec<PendingFile<F>>,
    /// The segment whose transaction index is among `files`.
    txn_index_of: Offset,
    /// The segment whose two indexes have durable names, or get them by the next checkpoint.
    named_indexes: Offset,
    has_new_indexes: bool,
    epochs_changed: bool,
    /// `partition.checksums` exists, and so must be kept up to date.
    has_checksums: bool,
    /// The disk has no inode for that file. A start does without it, as after Kafka.
    leaves_out_checksums: bool,
    /// The file ends with an epoch without records. That becomes wrong if older records are copied there.
    has_empty_epoch: bool,
    /// Producer snapshots on the disk, by their offsets; ascending.
    snapshots: Vec<Offset>,
    bytes_since_snapshot: u64,
    bytes_since_checkpoint: u64,
    /// A checkpoint is in progress, and has taken over some files.
    in_progress: bool,
    /// The log was created by this process, and may have no index files yet.
    is_new_log: bool,
}

/// A file that a checkpoint has to sync.
struct PendingFile<F> {
    file: F,
    /// The offset in its name. `None` for the few files of a recovery, a repair or a truncation.
    offset: Option<Offset>,
}

impl<F> PendingFile<F> {
    fn at(offset: Offset, file: F) -> PendingFile<F> {
        PendingFile { file, offset: Some(offset) }
    }

    fn anywhere(file: F) -> PendingFile<F> {
        PendingFile { file, offset: None }
    }

    fn file(&self) -> &F {
        &self.file
    }
}

impl<F: Clone> PendingCheckpoint<F> {
    pub fn created() -> PendingCheckpoint<F> {
        PendingCheckpoint { is_new_log: true, ..PendingCheckpoint::recovered(vec![], vec![], 0) }
    }

    /// `files`: indexes that recovery wrote. `replayed_bytes` follow the newest of `snapshots`.
    pub fn recovered(
        files: Vec<F>,
        snapshots: Vec<Offset>,
        replayed_bytes: u64,
    ) -> PendingCheckpoint<F> {
        PendingCheckpoint {
            files: files.into_iter().map(PendingFile::anywhere).collect(),
            txn_index_of: NO_SEGMENT,
            named_indexes: NO_SEGMENT,
            has_new_indexes: false,
            epochs_changed: false,
            has_checksums: false,
            leaves_out_checksums: false,
            has_empty_epoch: false,
            snapshots,
            bytes_since_snapshot: replayed_bytes,
            bytes_since_checkpoint: 0,
            in_progress: false,
            is_new_log: false,
        }
    }

    /// Whether there is something to write even if the recovery point does not move.
    pub fn has_changes(&self) -> bool {
        self.epochs_changed || self.holds_files()
    }

    pub fn holds_files(&self) -> bool {
        !self.files.is_empty()
    }

    pub fn is_new_log(&self) -> bool {
        self.is_new_log
    }

    pub fn bytes_since_checkpoint(&self) -> u64 {
        self.bytes_since_checkpoint
    }

    pub fn bytes_since_snapshot(&self) -> u64 {
        self.bytes_since_snapshot
    }

    /// Whether the records since the last snapshot justify writing one of this size.
    pub(crate) fn justifies_snapshot(&self, snapshot_bytes: u64) -> bool {
        self.bytes_since_snapshot / RECORD_BYTES_PER_SNAPSHOT_BYTE >= snapshot_bytes
    }

    pub fn snapshots(&self) -> &[Offset] {
        &self.snapshots
    }

    pub fn on_appended(&mut self, bytes: u32) {
        self.epochs_changed |= std::mem::take(&mut self.has_empty_epoch);
        self.bytes_since_snapshot += u64::from(bytes);
        self.bytes_since_checkpoint += u64::from(bytes);
    }

    /// To be called when the index files of the active segment are complete.
    pub fn on_index_completed(&mut self) {
        self.is_new_log = false;
    }

    /// To be called before `begin`, with the open indexes of the active segment at `base`.
    pub(super) fn on_indexes_open(&mut self, base: Offset, count: usize) {
        self.has_new_indexes |= count > 0 && self.named_indexes != base;
        if count == INDEXES_PER_SEGMENT {
            self.named_indexes = base;
        }
    }

    pub fn on_epochs_changed(&mut self) {
        self.epochs_changed = true;
    }

    /// The epochs are written, too: the checksums must describe their file.
    pub(super) fn on_checksums_changed(&mut self) {
        self.epochs_changed = true;
    }

    pub(super) fn on_checksums_found(&mut self) {
        self.has_checksums = true;
    }

    pub(super) fn on_txn_index_rewritten(&mut self, file: F) {
        self.files.push(PendingFile::anywhere(file));
        self.on_checksums_changed();
    }

    pub fn on_empty_epoch_in_file(&mut self) {
        self.has_empty_epoch = true;
    }

    pub fn on_segment_closed<'a>(&mut self, base: Offset, index_files: impl Iterator<Item = &'a F>)
    where
        F: 'a,
    {
        self.files.extend(index_files.map(|file| PendingFile::at(base, file.clone())));
    }

    /// A snapshot of the producers was written at `offset`, the end of the log.
    pub fn on_snapshot(&mut self, offset: Offset, file: F) {
        self.files.push(PendingFile::at(offset, file));
        self.bytes_since_snapshot = 0;
        if self.snapshots.last() != Some(&offset) {
            self.snapshots.push(offset);
        }
        self.check();
    }

    pub(super) fn on_snapshot_rewritten(&mut self, offset: Offset) {
        if let Err(at) = self.snapshots.binary_search(&offset) {
            self.snapshots.insert(at, offset);
        }
    }

    /// An entry was added to the transaction index of the segment at `base`.
    pub fn on_aborted_txn(&mut self, base: Offset, file: F) {
        self.on_checksums_changed();
        if self.txn_index_of != base {
            self.txn_index_of = base;
            self.files.push(PendingFile::at(base, file));
        }
    }

    pub fn on_snapshots_deleted(&mut self, deleted: &[Offset]) {
        self.snapshots.retain(|offset| !deleted.contains(offset));
    }

    /// The segments before `first_base` are gone for good, so their files need no sync. A removed
    /// file cannot give up its descriptor, and the checkpoint that would close it needs some itself.
    pub(super) fn on_segments_deleted(&mut self, first_base: Offset) {
        let is_removed =
            |offset| offset < first_base && self.snapshots.binary_search(&offset).is_err();
        self.files.retain(|pending| !pending.offset.is_some_and(is_removed));
    }

    /// The log was truncated, so a checkpoint in progress is invalid. `files` became shorter, and must be
    /// synced.
    pub fn on_truncated(&mut self, files: Vec<F>, snapshots: Vec<Offset>, replayed_bytes: u64) {
        self.files.extend(files.into_iter().map(PendingFile::anywhere));
        // A segment at the same base may come again, with another file.
        self.txn_index_of = NO_SEGMENT;
        self.named_indexes = NO_SEGMENT;
        self.snapshots = snapshots;
        self.bytes_since_snapshot = replayed_bytes;
        self.bytes_since_checkpoint = 0;
        self.check();
    }

    /// The log was deleted. Nothing is written any more.
    pub fn abandon(&mut self) {
        self.files = Vec::new();
    }

    /// Recovery uses the newest snapshot at or below the recovery point, so older ones are not needed. Those
    /// at the base of a segment remain, as in Kafka.
    pub fn obsolete_snapshots(
        &self,
        recovery_point: Offset,
        is_segment_base: impl Fn(Offset) -> bool,
    ) -> Vec<Offset> {
        let usable = self.snapshots.partition_point(|offset| *offset <= recovery_point);
        let older = self.snapshots[..usable.saturating_sub(1)].iter().copied();
        older.filter(|offset| !is_segment_base(*offset)).collect()
    }

    /// Moves the pending changes to a checkpoint.
    pub(super) fn begin(&mut self, checksums: impl FnOnce() -> LogChecksums) -> Changes<F> {
        let others = std::mem::replace(&mut self.in_progress, true);
        assert!(!others, "one checkpoint at a time, so that it covers what came before");
        self.txn_index_of = NO_SEGMENT;

        let is_needed = |checksums: &LogChecksums| {
            self.has_checksums
                || (!self.leaves_out_checksums && *checksums != LogChecksums::default())
        };
        let checksums = self.epochs_changed.then(checksums).filter(is_needed);
        self.has_checksums |= checksums.is_some();
        Changes {
            checksums,
            files: std::mem::take(&mut self.files),
            has_new_indexes: std::mem::take(&mut self.has_new_indexes),
            epochs_changed: std::mem::take(&mut self.epochs_changed),
            bytes: self.bytes_since_checkpoint,
        }
    }

    /// The checkpoint in progress is on the disk.
    pub fn finish(&mut self, bytes: u64) {
        assert!(self.in_progress, "a checkpoint ends once");
        self.in_progress = false;
        assert!(
            bytes <= self.bytes_since_checkpoint,
            "a checkpoint covers what was written before"
        );
        self.bytes_since_checkpoint -= bytes;
    }

    /// The checkpoint in progress found no disk space. Its changes are pending again.
    pub fn abandon_checkpoint(&mut self, changes: Changes<F>) {
        assert!(self.in_progress, "a checkpoint ends once");
        self.in_progress = false;
        self.files.extend(changes.files);
        self.has_new_indexes |= changes.has_new_indexes;
        self.epochs_changed |= changes.epochs_changed;
    }

    /// The log was truncated during a checkpoint, so the checkpoint is ignored.
    pub fn discard(&mut self) {
        self.in_progress = false;
    }

    fn check(&self) {
        assert!(self.snapshots.is_sorted(), "the newest snapshot is the last one");
    }
}

impl Log {
    /// To be called before `begin_close` on a disk without inodes. The files of the epochs and of
    /// the checksums are then replaced if they exist, and not created. A start reads the epochs
    /// from the batches if their file is missing.
    pub(crate) fn leave_out_new_files(&mut self) -> io::Result<()> {
        let has_epochs = self.env().disk().exists(&self.dir().join(LEADER_EPOCH_FILE))?;
        let pending = &mut self.pending_checkpoint;
        pending.leaves_out_checksums = true;
        pending.epochs_changed &= has_epochs || pending.has_checksums;
        Ok(())
    }
}

/// The changes that a checkpoint has taken over from `PendingCheckpoint`.
pub struct Changes<F> {
    checksums: Option<LogChecksums>,
    files: Vec<PendingFile<F>>,
    has_new_indexes: bool,
    epochs_changed: bool,
    /// Bytes since the previous checkpoint.
    bytes: u64,
}

/// The files that must be written, synced and renamed before the recovery point may rise. This is executed
/// outside the lock. Then the caller calls `on_checkpointed` or `on_checkpoint_abandoned` of the log.
pub struct LogCheckpoint {
    env: DynEnv,
    dir: PathBuf,
    changes: Changes<DynFile>,
    /// Index files of the active segment, and those that the checkpoint writes.
    files: Vec<DynFile>,
    epochs: Option<LeaderEpochs>,
    indexes: Arc<UnwrittenIndexes>,
    recovery_point: Offset,
    truncations: u32,
}

/// A checkpoint that is on the disk.
#[must_use = "tell the log with on_checkpointed"]
pub struct CompletedCheckpoint {
    pub(super) recovery_point: Offset,
    pub(super) truncations: u32,
    pub(super) bytes: u64,
}

impl LogCheckpoint {
    /// A checkpoint with these `changes`.
    pub(super) fn new(
        segments: &Segments,
        offsets: &LogOffsets,
        changes: Changes<DynFile>,
        epochs: &LeaderEpochs,
    ) -> LogCheckpoint {
        LogCheckpoint {
            env: segments.env().clone(),
            dir: segments.dir().to_path_buf(),
            files: segments.active().index_files().cloned().collect(),
            epochs: changes.epochs_changed.then(|| epochs.clone()),
            indexes: segments.unwritten_indexes().clone(),
            recovery_point: offsets.in_place_end(),
            truncations: offsets.truncations(),
            changes,
        }
    }

    /// The recovery point once this is executed.
    pub fn recovery_point(&self) -> Offset {
        self.recovery_point
    }

    /// Returns the changes that the checkpoint took over.
    pub(super) fn into_changes(self) -> Changes<DynFile> {
        self.changes
    }

    /// Writes the files to the page cache.
    fn write(&mut self) -> io::Result<()> {
        let disk = self.env.disk();
        if let Some(epochs) = &self.epochs {
            let text = epochs.to_text();
            self.files.push(write_unsynced(disk, &self.temporary_epochs(), text.as_bytes())?);
        }
        if let Some(checksums) = &self.changes.checksums {
            let text = checksums.to_text();
            self.files.push(write_unsynced(disk, &self.temporary_checksums(), text.as_bytes())?);
        }
        self.files.extend(unwritten_indexes::write(disk, &self.dir, &self.indexes)?);
        Ok(())
    }

    /// Writes the files and closes them, because there may be more than can be open at once. The sync of
    /// the whole file system also covers closed files.
    fn write_and_close(&mut self) -> io::Result<()> {
        self.write()?;
        self.files = Vec::new();
        Ok(())
    }

    fn files_to_sync(&self) -> impl Iterator<Item = &DynFile> {
        self.changes.files.iter().map(PendingFile::file).chain(&self.files)
    }

    async fn write_back(&self) -> Result<(), Infallible> {
        for file in self.files_to_sync() {
            file.write_back().await;
        }
        Ok(())
    }

    async fn sync_files(&self) -> io::Result<()> {
        for file in self.files_to_sync() {
            file.sync().await?;
        }
        Ok(())
    }

    /// On ext4 each sync of a directory commits the file system, also if no name has changed.
    async fn sync_names(&self) -> io::Result<()> {
        let Changes { files, has_new_indexes, epochs_changed, .. } = &self.changes;
        if files.is_empty() && self.indexes.is_empty() && !has_new_indexes && !epochs_changed {
            return Ok(());
        }

        self.env.disk().sync_dir(&self.dir).await
    }

    /// Renames the synced files to their final names.
    fn publish(&self) -> io::Result<()> {
        let disk = self.env.disk();
        if self.epochs.is_some() {
            disk.rename(&self.temporary_epochs(), &self.dir.join(LEADER_EPOCH_FILE))?;
        }
        if self.changes.checksums.is_some() {
            disk.rename(&self.temporary_checksums(), &self.dir.join(CHECKSUMS_FILE))?;
        }
        unwritten_indexes::publish(disk, &self.dir, &self.indexes)
    }

    fn temporary_epochs(&self) -> PathBuf {
        self.dir.join(format!("{LEADER_EPOCH_FILE}.tmp"))
    }

    fn temporary_checksums(&self) -> PathBuf {
        self.dir.join(format!("{CHECKSUMS_FILE}.tmp"))
    }

    fn complete(self) -> CompletedCheckpoint {
        CompletedCheckpoint {
            recovery_point: self.recovery_point,
            truncations: self.truncations,
            bytes: self.changes.bytes,
        }
    }
}

/// Replaces `Bound::LogsSyncedSingly` where a syncfs would sync each file of the directory. Each log
/// keeps a descriptor meanwhile.
pub(crate) const SYNCED_SINGLY_WITHOUT_SYNCFS_MAX: usize = 32;

/// The files of more logs are written on another thread.
const WRITTEN_INLINE_MAX: usize = 2;

/// How the files of several checkpoints are synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pace {
    /// By a syncfs, if they are many. That fills the device's queue with all unsynced segments.
    Quick,
    /// Within the budget for bulk work, because clients wait for flushes.
    Gentle,
}

/// Executes checkpoints of logs in one log directory. Returns a `CompletedCheckpoint` for each. If the disk
/// is full, `checkpoints` still has all of them, and the caller abandons them. After any other error the
/// directory must go offline.
pub async fn write_checkpoints(
    env: &DynEnv,
    directory: &Path,
    checkpoints: &mut Vec<LogCheckpoint>,
) -> Result<Vec<CompletedCheckpoint>, WriteError> {
    write_checkpoints_at(Pace::Quick, env, directory, checkpoints).await
}

pub(crate) async fn write_checkpoints_at(
    pace: Pace,
    env: &DynEnv,
    directory: &Path,
    checkpoints: &mut Vec<LogCheckpoint>,
) -> Result<Vec<CompletedCheckpoint>, WriteError> {
    let at_once = env.bound(Bound::LogsSyncedSingly);
    let single_max =
        if env.disk().has_syncfs(directory) { at_once } else { SYNCED_SINGLY_WITHOUT_SYNCFS_MAX };
    let single = pace == Pace::Gentle || checkpoints.len() <= single_max;
    let all = || env.disk().sync_all(directory);
    let write = if single { LogCheckpoint::write } else { LogCheckpoint::write_and_close };
    for_each(env, checkpoints, write).await?;

    // The first sync then commits the file system for all these files.
    if pace == Pace::Gentle {
        let Ok(_) = try_at_once(BACKGROUND_CALLS_MAX, checkpoints, LogCheckpoint::write_back).await;
    }
    if single {
        let synced = try_at_once(at_once, checkpoints, LogCheckpoint::sync_files).await;
        synced.map_err(WriteError::of_sync)?;
    } else {
        all().await.map_err(WriteError::of_sync)?;
    }
    for_each(env, checkpoints, |checkpoint| checkpoint.publish()).await?;
    if single {
        let synced = try_at_once(at_once, checkpoints, LogCheckpoint::sync_names).await;
        synced.map_err(WriteError::of_sync)?;
    } else {
        all().await.map_err(WriteError::of_sync)?;
    }
    Ok(checkpoints.drain(..).map(LogCheckpoint::complete).collect())
}

/// Runs `work` for each log. For hundreds of logs these are many system calls, so they run on another
/// thread.
async fn for_each(
    env: &DynEnv,
    checkpoints: &mut Vec<LogCheckpoint>,
    step: fn(&mut LogCheckpoint) -> io::Result<()>,
) -> Result<(), WriteError> {
    if checkpoints.len() <= WRITTEN_INLINE_MAX {
        return checkpoints.iter_mut().try_for_each(step).map_err(WriteError::of_write);
    }
    let mut taken = std::mem::take(checkpoints);
    let run = move || {
        let done = taken.iter_mut().try_for_each(step);
        (taken, done)
    };
    let (taken, done) = env.offload(run).await;
    *checkpoints = taken;
    done.map_err(WriteError::of_write)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pending(snapshots: &[i64]) -> PendingCheckpoint<&'static str> {
        PendingCheckpoint::recovered(vec![], snapshots.iter().copied().map(Offset).collect(), 0)
    }

    fn synced_files(mut pending: PendingCheckpoint<&'static str>) -> Vec<&'static str> {
        let changes = pending.begin(LogChecksums::default);
        changes.files.into_iter().map(|pending| pending.file).collect()
    }

    #[test]
    fn the_snapshot_of_a_roll_is_synced_by_the_next_checkpoint() {
        let mut pending = pending(&[]);
        pending.on_snapshot(Offset(5), "snapshot");
        assert_eq!(synced_files(pending), ["snapshot"]);
    }

    #[test]
    fn the_files_of_deleted_segments_are_not_kept_for_the_next_checkpoint() {
        let mut pending = PendingCheckpoint::recovered(vec!["recovered"], vec![], 0);
        pending.on_segment_closed(Offset(0), ["0.index"].iter());
        pending.on_snapshot(Offset(3), "3.snapshot");
        pending.on_aborted_txn(Offset(3), "3.txnindex");
        pending.on_snapshot(Offset(4), "4.snapshot");
        pending.on_snapshot(Offset(5), "5.snapshot");
        pending.on_segment_closed(Offset(5), ["5.index"].iter());

        // The snapshot at 4 belongs to no segment, so it stays on the disk.
        pending.on_snapshots_deleted(&[Offset(0), Offset(3)]);
        pending.on_segments_deleted(Offset(5));
        assert_eq!(synced_files(pending), ["recovered", "4.snapshot", "5.snapshot", "5.index"]);
    }

    #[test]
    fn the_names_of_indexes_are_synced_until_both_are_durable() {
        let mut pending = pending(&[]);
        let mut begin = |base, open| {
            pending.on_indexes_open(Offset(base), open);
            let changes = pending.begin(LogChecksums::default);
            pending.finish(0);
            changes.has_new_indexes
        };

        let steps = [begin(0, 0), begin(0, 1), begin(0, 2), begin(0, 2), begin(9, 2)];
        assert_eq!(steps, [false, true, true, false, true]);
    }

    #[test]
    fn a_snapshot_is_obsolete_if_recovery_can_use_a_newer_one() {
        let obsolete = |point| {
            pending(&[2, 4, 6, 8]).obsolete_snapshots(Offset(point), |offset| offset == Offset(4))
        };
        assert_eq!(obsolete(3), []);
        assert_eq!(obsolete(7), [Offset(2)]);
        assert_eq!(obsolete(8), [Offset(2), Offset(6)]);
    }
}
