//! Writes the offset index and the time index of a segment that was loaded.

use std::io::{self, IoSlice};
use std::path::Path;

use ottla_base::env::Env;
use ottla_base::env::disk::{Disk, File, Open};
use ottla_base::env::erased::DynEnv;
use ottla_base::env::erased::disk::DynFile;
use ottla_base::types::Offset;

use crate::log::atomic_write::write_atomically;
use crate::log::index::SegmentIndex;
use crate::log::segment::{FileKind, segment_path};
use crate::log::write_error::WriteError;

/// An index file with more entries than its segment needs.
pub struct LongerIndex<F> {
    pub file: F,
    pub kind: FileKind,
    pub kept_bytes: u64,
}

/// Writes the pending entries. The files are overwritten first and truncated afterwards, so that
/// this also works on a full disk if the old files were as large.
pub fn extend(
    env: &DynEnv,
    dir: &Path,
    base: Offset,
    index: &SegmentIndex,
) -> io::Result<[DynFile; 2]> {
    let write = |kind: FileKind, at: u64, entries: &[u8]| {
        let file = env.disk().open(&segment_path(dir, base, kind), Open::OrCreate)?;
        file.write_at(at, &[IoSlice::new(entries)])?;
        file.set_len(at + entries.len() as u64)?;
        io::Result::Ok(file)
    };

    let pending = index.pending();
    let offsets = write(FileKind::Index, pending.offsets_at, &pending.offsets)?;
    let times = write(FileKind::TimeIndex, pending.times_at, &pending.times)?;
    Ok([offsets, times])
}

/// Writes both files durably. Later starts trust them if both exist. After an interruption one of
/// them is missing or unchanged, and both are rebuilt.
pub async fn replace(
    env: &DynEnv,
    dir: &Path,
    base: Offset,
    index: &SegmentIndex,
) -> io::Result<()> {
    assert!(index.is_unwritten(), "only a whole index replaces the files");

    let pending = index.pending();
    for (kind, entries) in
        [(FileKind::TimeIndex, pending.times), (FileKind::Index, pending.offsets)]
    {
        let path = segment_path(dir, base, kind);
        write_atomically(env.disk(), &path, &entries).await.map_err(WriteError::into_io)?;
    }
    Ok(())
}

/// Opens the files that have more entries than `index` counts as written.
pub fn open_longer(
    env: &DynEnv,
    dir: &Path,
    base: Offset,
    index: &SegmentIndex,
) -> io::Result<Vec<LongerIndex<DynFile>>> {
    let pending = index.pending();
    let kept = [(FileKind::Index, pending.offsets_at), (FileKind::TimeIndex, pending.times_at)];

    let mut longer = Vec::new();
    for (kind, kept_bytes) in kept {
        let path = segment_path(dir, base, kind);
        match env.disk().len(&path) {
            Ok(len) if len > kept_bytes => {
                let file = env.disk().open(&path, Open::Existing)?;
                longer.push(LongerIndex { file, kind, kept_bytes });
            }
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(longer)
}
