//! The journal of a log directory, which makes the small appends of all its logs durable by one
//! write and one fsync. Reads never use it. Decision 0097 has the reasons.
//!
//! The journal is two files, `journal-<generation>`. Flushes append frames to one of them, while the
//! segments that the other one covers are synced. That file is then renamed to the next generation,
//! which makes its frames void, and is overwritten in its turn.
//!
//! | Durable step | A start after it |
//! |---|---|
//! | 1. Both files are created | removes them |
//! | 2. `unsynced-segments` is created | needs both files, and replays them |
//! | 3. All segments are synced, and `unsynced-segments` is removed | replays what it finds |
//! | 4. The older file is removed, and then the newer one, which may void its entries | finds no journal |
//!
//! `frame` is the format, and `file` writes it. `flusher` decides what is written, and
//! `flusher/writeback` frees the files. At a start, `scan` finds frames and damage, `decision` is
//! the table of what follows, and `replay` carries that out. `lockout` keeps other programs away.

use std::fmt::Display;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use ottla_base::env::Env;
use ottla_base::env::disk::Disk;
use ottla_base::env::erased::DynEnv;
use ottla_base::env::erased::disk::DynDisk;

use super::files::DirectoryFiles;

mod decision;
pub(super) mod file;
pub mod frame;
pub(super) mod live_logs;
pub mod lockout;
pub mod replay;
mod scan;
mod segment_replay;
mod target;

/// While this file exists, the segments may lack acknowledged records. Without it, a journal that
/// was removed would look like none.
pub const MARKER: &str = "unsynced-segments";

const FILE_PREFIX: &str = "journal-";

/// More generations than one process can use.
const GENERATIONS_MAX: u64 = 1 << 40;

/// Unsynced segments may hold this fraction of the descriptors. Half of all are for connections,
/// and flushes in place, indexes and readers need theirs, too.
const DESCRIPTOR_PARTS: u64 = 8;

pub(super) fn first_generation(env: &DynEnv) -> u64 {
    env.random_u64() >> 1
}

/// Without syncfs, only its own descriptor learns of a failed write, so an unsynced segment cannot
/// give that up.
pub(super) fn unsynced_logs_max(files: &DirectoryFiles) -> usize {
    if files.disk().has_syncfs(files.path()) {
        return usize::MAX;
    }

    let descriptors_max = files.env().usage().and_then(|usage| usage.descriptors_max);
    descriptors_max.map_or(usize::MAX, |max| (max / DESCRIPTOR_PARTS).max(1) as usize)
}

/// The generation in the name of a file of the journal.
pub fn generation_of(name: &str) -> Option<u64> {
    let digits = name.strip_prefix(FILE_PREFIX)?;
    let is_ours = digits.len() == 20 && digits.bytes().all(|digit| digit.is_ascii_digit());
    digits.parse().ok().filter(|_| is_ours)
}

fn file_path(directory: &Path, generation: u64) -> PathBuf {
    directory.join(format!("{FILE_PREFIX}{generation:020}"))
}

/// The generations of the files in `directory`, the oldest first.
fn generations(disk: &DynDisk, directory: &Path) -> io::Result<Vec<u64>> {
    let files = disk.list(directory)?.into_iter().filter(|entry| !entry.is_dir);
    Ok(files.filter_map(|entry| generation_of(&entry.name)).collect())
}

/// The first generation stands twice, so that a damaged digit does not disown the journal.
fn marker_text(first_generation: u64) -> String {
    format!(
        "{first_generation} {first_generation}\nThe journal may have acknowledged records that the \
         segments lack.\nRun `ottla storage replay` before another program uses this directory.\n"
    )
}

/// The generations of the process that has written this marker.
fn parse_marker(text: &[u8]) -> Option<Range<u64>> {
    let mut words = str::from_utf8(text).ok()?.split_whitespace();
    let first: u64 = words.next()?.parse().ok()?;
    let repeated: u64 = words.next()?.parse().ok()?;
    (first == repeated).then(|| first..first.saturating_add(GENERATIONS_MAX))
}

/// Steps 3 and 4. All entries must be synced in their segments.
pub(super) async fn remove(
    disk: &DynDisk,
    directory: &Path,
    generations: &[u64],
) -> io::Result<()> {
    assert!(generations.is_sorted(), "the oldest file goes first");
    let files = generations.iter().map(|&generation| file_path(directory, generation));
    let paths: Vec<PathBuf> = [directory.join(MARKER)].into_iter().chain(files).collect();

    for path in paths {
        match disk.remove(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            removed => removed?,
        }
        disk.sync_dir(directory).await?;
    }
    Ok(())
}

/// Adds the remedy to a read error that has stopped a replay.
fn unreadable(directory: &Path, error: &dyn Display) -> io::Error {
    io::Error::other(format!(
        "{error}. Check the disk, or remove {} to start with the records that can be read",
        directory.join(MARKER).display()
    ))
}
