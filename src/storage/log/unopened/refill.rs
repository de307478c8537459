//! Fills the holes that keep a log from opening, with the very bytes that they had.
//!
//! Recovery cannot restore the producers across a hole, so such a log is repaired before it is
//! opened. Every batch keeps its position, and so the indexes and the snapshots stay valid.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::PathBuf;

use super::UnopenedLog;
use super::seen_epochs::{LearnedEpochs, SeenEpochs};
use crate::env::disk::{Disk, File, Open};
use crate::env::{Env, FileOf};
use crate::log::checkpoint::LEADER_EPOCH_FILE;
use crate::log::epochs::LeaderEpochs;
use crate::log::patch::{Patch, PatchRules};
use crate::log::read::ignore_unreadable;
use crate::log::segment::{FileKind, segment_path};
use crate::log::verify::{Hole, Piece, UNKNOWN_END};
use crate::log::write_error::WriteError;
use crate::log::{atomic_write, index};
use crate::types::{LeaderEpoch, Offset};

/// Of one segment. Later holes wait for the next attempt.
const HOLES_MAX: usize = 10_000;
const COPY_BYTES: u64 = 1 << 20;

/// What the checkpoints and the metadata say of the log.
#[derive(Clone, Copy)]
pub(crate) struct KnownOffsets {
    /// The file of leader epochs is complete below this offset.
    pub recovery_point: Offset,
    /// A hole from here on may be a torn write, which recovery cuts off.
    pub synced_end: Offset,
    pub epoch_max: LeaderEpoch,
}

/// The holes of one segment that a copy from elsewhere can fill.
pub(crate) struct RefillableHoles {
    pub size_bytes: u64,
    pub holes: Vec<Hole>,
    pub rules: PatchRules,
}

impl<E: Env> UnopenedLog<E> {
    /// Reads the segment at `base`. A lost end of the log is no hole: nothing says how long it was.
    pub async fn survey(&self, base: Offset, known: KnownOffsets) -> io::Result<RefillableHoles> {
        if !self.bases.contains(&base) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let LearnedEpochs { epochs, uncertain_starts } = self.learn_epochs(known).await?;

        let mut verifier = self.verifier(base, epochs)?;
        let mut holes = Vec::new();
        while holes.len() < HOLES_MAX
            && let Some(piece) = verifier.next_piece().await?
        {
            if let Piece::Hole(hole) = piece
                && hole.offsets.start < known.synced_end
                && hole.offsets.end != UNKNOWN_END
                && !uncertain_starts.contains(&hole.offsets.end)
            {
                holes.push(hole);
            }
        }

        // The rules on compaction refuse all that they can, because only an exact fit is of use.
        let size_bytes = verifier.size_bytes();
        let rules = PatchRules {
            expected: verifier.expected,
            needed_end: UNKNOWN_END,
            cleaned_end: Offset(0),
            unexpired_since_ms: i64::MAX,
            has_transactions: true,
        };
        Ok(RefillableHoles { size_bytes, holes, rules })
    }

    /// Takes the epochs below the recovery point from their file, and the others from the batches.
    async fn learn_epochs(&self, known: KnownOffsets) -> io::Result<LearnedEpochs> {
        let in_file = self.epochs_in_file().await?;
        let from = if in_file.is_some() { known.recovery_point } else { Offset(0) };
        let mut earlier = in_file.unwrap_or_default();
        earlier.truncate_end(from);

        let first = self.bases.partition_point(|base| *base <= from).saturating_sub(1);
        let mut seen = SeenEpochs::default();
        for &base in &self.bases[first..] {
            let mut verifier = self.verifier(base, LeaderEpochs::default())?;
            verifier.seek(from).await;

            while let Some(piece) = verifier.next_piece().await? {
                match piece {
                    Piece::Batch(batch) => seen.on_batch(batch.base_offset(), batch.leader_epoch()),
                    Piece::Hole(_) => seen.on_hole(),
                }
            }
        }
        Ok(seen.learn(earlier, self.bases[0], known.epoch_max))
    }

    async fn epochs_in_file(&self) -> io::Result<Option<LeaderEpochs>> {
        let path = self.segments.dir().join(LEADER_EPOCH_FILE);
        let bytes = ignore_unreadable(atomic_write::read(self.disk(), &path).await)?;
        Ok(bytes.and_then(|bytes| LeaderEpochs::parse(str::from_utf8(&bytes).ok()?)))
    }

    /// Writes and syncs a copy of the segment with `patches` in place of their holes. A start
    /// removes the copy unless `publish_copy` has given it its name.
    pub async fn write_copy(&self, base: Offset, patches: Vec<Patch>) -> Result<(), WriteError> {
        let copy = self.fill_copy(base, patches).await.map_err(|error| {
            self.discard_copy(base);
            WriteError::of_write(error)
        })?;
        copy.sync().await.map_err(WriteError::of_sync)
    }

    async fn fill_copy(&self, base: Offset, patches: Vec<Patch>) -> io::Result<FileOf<E>> {
        let old = self.disk().open(&self.path(base), Open::Existing)?;
        let copy = self.disk().open(&self.copy_path(base), Open::OrCreate)?;
        copy.set_len(0)?;

        let mut read = 0;
        let mut written = 0;
        for mut patch in patches {
            written = self.copy_bytes(&old, read..patch.hole.bytes.start, &copy, written).await?;
            read = patch.hole.bytes.end;

            for batch in patch.take_batches() {
                copy.write_at(written, &[IoSlice::new(&batch.to_bytes())])?;
                written += u64::from(batch.size_bytes());
            }
        }

        self.copy_bytes(&old, read..old.len()?, &copy, written).await?;
        Ok(copy)
    }

    /// Appends `bytes` of `old` to `copy`, which has `written` bytes. Returns its new size.
    async fn copy_bytes(
        &self,
        old: &FileOf<E>,
        bytes: Range<u64>,
        copy: &FileOf<E>,
        written: u64,
    ) -> io::Result<u64> {
        assert!(bytes.start <= bytes.end, "the holes are in the order of the file");

        for at in bytes.clone().step_by(COPY_BYTES as usize) {
            let len = COPY_BYTES.min(bytes.end - at);
            let chunk = index::read(old, at, len as u32).await?;
            if chunk.len() as u64 != len {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }

            copy.write_at(written + (at - bytes.start), &[IoSlice::new(&chunk)])?;
            self.segments.env().yield_now().await;
        }
        Ok(written + (bytes.end - bytes.start))
    }

    /// Replaces the segment by its copy, durably.
    pub async fn publish_copy(&self, base: Offset) -> Result<(), WriteError> {
        self.disk().rename(&self.copy_path(base), &self.path(base)).map_err(|error| {
            self.discard_copy(base);
            WriteError::of_write(error)
        })?;
        self.disk().sync_dir(self.segments.dir()).await.map_err(WriteError::of_sync)
    }

    fn discard_copy(&self, base: Offset) {
        // The next start removes a copy that stays.
        let _ = self.disk().remove(&self.copy_path(base));
    }

    fn disk(&self) -> &E::Disk {
        self.segments.env().disk()
    }

    fn path(&self, base: Offset) -> PathBuf {
        segment_path(self.segments.dir(), base, FileKind::Log)
    }

    fn copy_path(&self, base: Offset) -> PathBuf {
        self.path(base).with_extension("log.tmp")
    }
}
