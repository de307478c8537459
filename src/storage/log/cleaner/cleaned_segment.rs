//! The new segment that a cleaning writes, with the remaining records of one or more old ones.
//!
//! Its files end in `.cleaned` until all of them are durable, so a start after a crash removes them.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ottla_base::env::disk::{Disk, File, Open};
use ottla_base::env::erased::DynEnv;
use ottla_base::env::erased::disk::DynFile;
use ottla_base::env::{Branches, Env};
use ottla_base::limits::bound::Bound;
use ottla_base::types::Offset;
use ottla_protocol::records::batch::{Batch, BatchHeader};

use crate::log::cleaner::CleanError;
use crate::log::cleaner::filter::FilteredBatches;
use crate::log::cleaner::replacement::SegmentReplacement;
use crate::log::handles::Hold;
use crate::log::index::{OffsetEntry, SegmentIndex};
use crate::log::read::{LogView, SegmentView};
use crate::log::segment::{ClosedSegment, FileKind, Measured, cleaned_segment_path};
use crate::log::txn_index::AbortedTxn;
use crate::log::write_error::WriteError;
use crate::log::{LogConfig, deleted_files};

const KINDS: [FileKind; 4] =
    [FileKind::Log, FileKind::Index, FileKind::TimeIndex, FileKind::TxnIndex];

pub(super) struct CleanedSegment {
    env: DynEnv,
    dir: Arc<Path>,
    config: Arc<LogConfig>,
    /// The bases of the old segments. The new segment has the base of the first one.
    bases: Vec<Offset>,
    holds: Vec<Option<Hold<DynFile>>>,
    old_bytes: u64,
    log: DynFile,
    size: u64,
    unsynced_bytes: u64,
    index: SegmentIndex,
    /// The largest timestamp of the old segments, in case the new one is empty.
    largest_timestamp_ms: i64,
    has_rewritten: bool,
    /// The last batch of the old segments, if all its records were removed.
    removed_last: Option<Batch>,
    /// Earlier `.cleaned` segments wait to be swapped in together with this one.
    pub follows_others: bool,
}

impl CleanedSegment {
    pub fn create(
        env: &DynEnv,
        dir: &Arc<Path>,
        config: &Arc<LogConfig>,
        base: Offset,
    ) -> Result<CleanedSegment, WriteError> {
        let path = cleaned_segment_path(dir, base, FileKind::Log);
        let created = || {
            let log = env.disk().open(&path, Open::OrCreate)?;
            log.set_len(0)?;
            io::Result::Ok(log)
        };
        Ok(CleanedSegment {
            env: env.clone(),
            dir: dir.clone(),
            config: config.clone(),
            bases: Vec::new(),
            holds: Vec::new(),
            old_bytes: 0,
            log: created().map_err(WriteError::of_write)?,
            size: 0,
            unsynced_bytes: 0,
            index: SegmentIndex::default(),
            largest_timestamp_ms: i64::MIN,
            has_rewritten: false,
            removed_last: None,
            follows_others: false,
        })
    }

    fn base(&self) -> Offset {
        self.bases[0]
    }

    /// Whether all of the next old segment fits in this one as well.
    pub fn has_room_for(&self, segment: &SegmentView, measured: Measured) -> bool {
        let fits = self.size + measured.bytes <= u64::from(self.config.segment_bytes);
        let is_near = segment.end.0 - self.base().0 <= i64::from(i32::MAX);
        fits && is_near && !self.index.is_full(&self.config)
    }

    /// Begins to take the batches of this old segment.
    pub fn begin(&mut self, view: &LogView, segment: &SegmentView, measured: Measured) {
        assert!(self.bases.last().is_none_or(|last| *last < segment.base), "oldest first");
        self.bases.push(segment.base);
        self.holds.push(view.handles.hold(segment.base));
        self.old_bytes += measured.bytes;
        self.largest_timestamp_ms = self.largest_timestamp_ms.max(measured.largest_timestamp_ms);
    }

    pub async fn append(&mut self, batches: FilteredBatches) -> Result<(), CleanError> {
        let FilteredBatches { bytes, headers, has_rewritten, removed_last } = batches;
        let size = self.size + bytes.len() as u64;
        if i32::try_from(size).is_err() {
            // A delete horizon makes the encoded timestamps longer, so the new segment may be larger.
            return Err(CleanError::SegmentTooLarge { base: self.base() });
        }
        if !bytes.is_empty() {
            let written = self.log.write_at(self.size, &[IoSlice::new(&bytes)]);
            written.map_err(WriteError::of_write)?;
        }
        headers.iter().for_each(|header| self.on_written(header));
        assert_eq!(self.size, size, "the headers are those of the bytes");
        self.has_rewritten |= has_rewritten;
        self.removed_last = removed_last;
        self.unsynced_bytes += bytes.len() as u64;
        if self.env.reaches(Bound::UnsyncedCleanedBytes, self.unsynced_bytes as usize) {
            self.log.write_out().await;
            self.log.sync().await.map_err(WriteError::of_sync)?;
            self.unsynced_bytes = 0;
        }
        Ok(())
    }

    fn on_written(&mut self, batch: &BatchHeader) {
        let last = u32::try_from(batch.last_offset().0 - self.base().0);
        let position = u32::try_from(self.size).expect("checked before the write");
        let entry = OffsetEntry { last: last.expect("see has_room_for"), position };
        let interval = self.config.index_interval_bytes;
        self.index.on_batch(entry, batch.size_bytes(), batch.max_timestamp_ms(), interval);
        self.size += u64::from(batch.size_bytes());
    }

    /// Completes and syncs the files. `None` if the cleaning changed nothing here.
    pub async fn finish(
        mut self,
        aborted: Vec<AbortedTxn>,
    ) -> Result<Option<SegmentReplacement>, CleanError> {
        let done = self.complete(&aborted).await;
        if !matches!(done, Ok(true)) {
            self.discard()?;
            return done.map(|_| None);
        }
        let largest_timestamp_ms =
            self.index.max_time().map_or(self.largest_timestamp_ms, |max| max.timestamp_ms);
        let measured = Measured { bytes: self.size, largest_timestamp_ms };
        let segment = ClosedSegment::new(self.base(), measured, &self.index, &aborted);
        Ok(Some(SegmentReplacement::new(self.env, self.dir, self.bases, self.holds, segment)))
    }

    async fn complete(&mut self, aborted: &[AbortedTxn]) -> Result<bool, CleanError> {
        // The last batch is kept without its records. With its offset, recovery finds out which segments
        // this one replaces, and consumers can read past the gap.
        if let Some(last) = self.removed_last.take() {
            let mut output = FilteredBatches::default();
            output.push(&last);
            self.append(output).await?;
        }
        if self.bases.len() == 1 && !self.has_rewritten && self.size == self.old_bytes {
            return Ok(false);
        }
        if !self.follows_others {
            self.remove_leftovers().map_err(WriteError::of_write)?;
        }
        self.index.add_time();
        let pending = self.index.pending();
        let mut files = vec![self.log.clone()];
        let write = |kind, bytes: &[u8]| {
            let path = self.path(kind);
            let file = self.env.disk().open(&path, Open::OrCreate)?;
            file.set_len(0)?;
            file.write_at(0, &[IoSlice::new(bytes)])?;
            io::Result::Ok(file)
        };
        files.push(write(FileKind::Index, &pending.offsets).map_err(WriteError::of_write)?);
        files.push(write(FileKind::TimeIndex, &pending.times).map_err(WriteError::of_write)?);
        if !aborted.is_empty() {
            let entries: Vec<u8> = aborted.iter().flat_map(AbortedTxn::encode).collect();
            files.push(write(FileKind::TxnIndex, &entries).map_err(WriteError::of_write)?);
        }
        for file in files {
            file.write_out().await;
            file.sync().await.map_err(WriteError::of_sync)?;
        }
        // The names must be durable before the files are renamed again, because a start decides by them.
        self.env.disk().sync_dir(&self.dir).await.map_err(WriteError::of_sync)?;
        Ok(true)
    }

    /// Removes what earlier cleanings could not. Beside any `.cleaned` file, a start takes the `.swap` files for
    /// incomplete and removes them, although the old segments may be gone by then.
    fn remove_leftovers(&self) -> io::Result<()> {
        let (own, entries) = (self.path(FileKind::Log), self.env.disk().list(&self.dir)?);
        let cleaned = entries.iter().filter(|entry| entry.name.ends_with(".cleaned"));
        let mut others =
            cleaned.map(|entry| self.dir.join(&entry.name)).filter(|path| *path != own);
        others.try_for_each(|path| deleted_files::remove_if_exists(&self.env, &path))
    }

    /// Removes the files. If even that needs space, they stay until the next replacement, or the next start.
    pub fn discard(&self) -> Result<(), WriteError> {
        let remove = |kind| deleted_files::remove_if_exists(&self.env, &self.path(kind));
        match KINDS.into_iter().try_for_each(remove).map_err(WriteError::of_write) {
            Err(WriteError::DiskFull(_)) => Ok(()),
            removed => removed,
        }
    }

    fn path(&self, kind: FileKind) -> PathBuf {
        cleaned_segment_path(&self.dir, self.base(), kind)
    }
}
