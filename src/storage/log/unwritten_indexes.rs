//! Indexes that recovery rebuilt, and could not write because the disk was full.
//!
//! They are complete, and searched in memory, so that a log can be read on a full disk. The next
//! checkpoint that finds disk space writes them. Until then nothing is appended to the log.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use ottla_base::env::disk::Disk;
use ottla_base::types::Offset;

use crate::log::atomic_write::write_unsynced;
use crate::log::index::SegmentIndex;
use crate::log::segment::{FileKind, segment_path};

/// By the base offsets of their segments.
pub type UnwrittenIndexes = BTreeMap<Offset, SegmentIndex>;

/// Writes them to temporary files. When those are synced, `publish` renames them.
pub fn write<D: Disk>(
    disk: &D,
    dir: &Path,
    unwritten: &UnwrittenIndexes,
) -> io::Result<Vec<D::File>> {
    let mut files = Vec::with_capacity(2 * unwritten.len());
    for (&base, index) in unwritten {
        let pending = index.pending();
        files.push(write_unsynced(
            disk,
            &temporary(dir, base, FileKind::TimeIndex),
            &pending.times,
        )?);
        files.push(write_unsynced(disk, &temporary(dir, base, FileKind::Index), &pending.offsets)?);
    }
    Ok(files)
}

/// After a crash in between, one of the two is missing, and recovery rebuilds both.
pub fn publish<D: Disk>(disk: &D, dir: &Path, unwritten: &UnwrittenIndexes) -> io::Result<()> {
    for &base in unwritten.keys() {
        for kind in [FileKind::TimeIndex, FileKind::Index] {
            disk.rename(&temporary(dir, base, kind), &segment_path(dir, base, kind))?;
        }
    }
    Ok(())
}

fn temporary(dir: &Path, base: Offset, kind: FileKind) -> PathBuf {
    segment_path(dir, base, kind).with_extension(format!("{}.tmp", kind.ending()))
}
