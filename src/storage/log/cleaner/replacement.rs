//! Replaces old segments by a cleaned one, so that after a crash at any point either the old segments or
//! the new one exist.
//!
//!   1. All files get the ending `.swap` instead of `.cleaned`. While one of the latter is left, a start
//!      removes both.
//!   2. The old files get the ending `.deleted`. A start that finds a complete set of `.swap` files removes
//!      the old segments, and continues with step 3.
//!   3. the new files, which lose their endings: the records first.
//!
//! Kafka does the same, so each of the two can complete a replacement that the other one began.

use std::io;
use std::path::Path;
use std::sync::Arc;

use ottla_base::env::Env;
use ottla_base::env::disk::Disk;
use ottla_base::env::erased::DynEnv;
use ottla_base::env::erased::disk::DynFile;
use ottla_base::types::Offset;

use crate::log::deleted_files;
use crate::log::handles::{self, Hold};
use crate::log::segment::{
    ClosedSegment, FILE_KINDS, FileKind, cleaned_segment_path, deleted_segment_path, segment_path,
    swap_segment_path,
};
use crate::log::write_error::WriteError;

/// A cleaned segment whose files are durable, and end in `.cleaned`.
#[must_use = "it takes the place of others, or is discarded"]
pub struct SegmentReplacement {
    env: DynEnv,
    dir: Arc<Path>,
    /// The segments that it replaces, oldest first.
    old: Vec<Offset>,
    /// One for each of `old`. A copy that needs more segments than the log has lacks some.
    holds: Vec<Option<Hold<DynFile>>>,
    segment: ClosedSegment,
}

impl SegmentReplacement {
    pub(super) fn new(
        env: DynEnv,
        dir: Arc<Path>,
        old: Vec<Offset>,
        holds: Vec<Option<Hold<DynFile>>>,
        segment: ClosedSegment,
    ) -> SegmentReplacement {
        assert_eq!(old.first(), Some(&segment.base), "it begins where the first one did");
        assert_eq!(holds.len(), old.len(), "each old segment is retired for its readers");
        SegmentReplacement { env, dir, old, holds, segment }
    }

    pub fn old(&self) -> &[Offset] {
        &self.old
    }

    pub fn segment(&self) -> &ClosedSegment {
        &self.segment
    }

    fn kinds(&self) -> impl Iterator<Item = FileKind> {
        let has_txn_index = self.segment.txn_index.is_some();
        let is_there = move |kind: &FileKind| match kind {
            FileKind::Snapshot => false,
            FileKind::TxnIndex => has_txn_index,
            _ => true,
        };
        FILE_KINDS.into_iter().filter(is_there)
    }

    /// Step 1. After an error it is undone, or the directory must not be used any more.
    pub async fn prepare(&self) -> Result<(), WriteError> {
        SegmentReplacement::prepare_all(std::slice::from_ref(self)).await
    }

    /// Step 1 for several segments, oldest first, of which a start must find all or none. It
    /// ignores all `.swap` files behind a `.cleaned` one, so the rename of the oldest decides.
    pub(crate) async fn prepare_all(all: &[SegmentReplacement]) -> Result<(), WriteError> {
        for segment in all.iter().rev() {
            if let Err(error) = segment.rename_to_swap() {
                SegmentReplacement::discard_all(all).await.map_err(WriteError::Failed)?;
                return Err(WriteError::of_write(error));
            }
            segment.sync_names().await?;
        }
        Ok(())
    }

    /// The oldest goes last, because its `.cleaned` files make a start ignore the others.
    pub(crate) async fn discard_all(all: &[SegmentReplacement]) -> io::Result<()> {
        for segment in all.iter().rev() {
            segment.discard().await?;
        }
        Ok(())
    }

    fn rename_to_swap(&self) -> io::Result<()> {
        let base = self.segment.base;
        self.kinds().try_for_each(|kind| {
            let from = cleaned_segment_path(&self.dir, base, kind);
            self.env.disk().rename(&from, &swap_segment_path(&self.dir, base, kind))
        })
    }

    /// Removes the files of the cleaned segment, before `prepare` has succeeded.
    pub async fn discard(&self) -> io::Result<()> {
        let base = self.segment.base;
        for kind in self.kinds() {
            deleted_files::remove_if_exists(&self.env, &swap_segment_path(&self.dir, base, kind))?;
        }
        // The remaining files alone would look like a complete replacement, so this is synced first.
        self.env.disk().sync_dir(&self.dir).await?;
        for kind in self.kinds() {
            deleted_files::remove_if_exists(
                &self.env,
                &cleaned_segment_path(&self.dir, base, kind),
            )?;
        }
        Ok(())
    }

    /// Steps 2 and 3. After `DiskFull` this must be called again, because it cannot be undone.
    pub async fn publish(&self) -> Result<(), WriteError> {
        let is_pending =
            self.env.disk().exists(&swap_segment_path(&self.dir, self.segment.base, FileKind::Log));
        if is_pending.map_err(WriteError::of_write)? {
            self.retire_old()?;
            self.sync_names().await?;
            self.name(FileKind::Log)?;
            self.sync_names().await?;
        }
        for kind in self.kinds().filter(|kind| *kind != FileKind::Log) {
            self.name(kind)?;
        }
        self.sync_names().await
    }

    /// Renames the old files. The snapshot at the base of the new segment is kept.
    fn retire_old(&self) -> Result<(), WriteError> {
        for (&base, hold) in self.old.iter().zip(&self.holds) {
            if let Some(hold) = hold {
                handles::retire(&self.env, &self.dir, base, hold);
            }

            let goes = |kind: &FileKind| *kind != FileKind::Snapshot || base != self.segment.base;
            for kind in FILE_KINDS.into_iter().filter(goes) {
                let from = segment_path(&self.dir, base, kind);
                self.rename(&from, &deleted_segment_path(&self.dir, base, kind))?;
            }
        }
        Ok(())
    }

    fn name(&self, kind: FileKind) -> Result<(), WriteError> {
        let base = self.segment.base;
        let from = swap_segment_path(&self.dir, base, kind);
        self.rename(&from, &segment_path(&self.dir, base, kind))
    }

    /// Renames a file. If it is missing, it was renamed earlier, or never existed.
    fn rename(&self, from: &Path, to: &Path) -> Result<(), WriteError> {
        match self.env.disk().rename(from, to) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(WriteError::of_write(error))
            }
            _ => Ok(()),
        }
    }

    async fn sync_names(&self) -> Result<(), WriteError> {
        self.env.disk().sync_dir(&self.dir).await.map_err(WriteError::of_sync)
    }

    /// Removes the old files, after a pause for readers that still use them.
    pub async fn remove_old(self) {
        drop(self.holds);
        deleted_files::remove(&self.env, deleted_files::paths(&self.dir, &self.old)).await;
    }
}
