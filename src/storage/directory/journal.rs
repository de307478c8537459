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
//! `frame` is the format, `file` writes it, `scan` finds frames and damage, and `replay` applies
//! them at a start. `flusher` decides what is written, and `flusher/writeback` frees the files.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::LogDirectory;
use super::reserve::{DiskReserve, ReserveUse};
use crate::env::Env;
use crate::env::disk::Disk;
use crate::env::erased::DynEnv;
use crate::env::erased::disk::DynDisk;
use crate::log::atomic_write::write_atomically;
use crate::log::write_error::WriteError;

pub(super) mod file;
pub mod frame;
pub(super) mod live_logs;
pub mod replay;
mod scan;
mod segment_replay;

/// While this file exists, the segments may lack acknowledged records. Without it, a journal that
/// was removed would look like none.
pub const MARKER: &str = "unsynced-segments";

/// The marker of a stale journal that is being removed.
const SET_ASIDE_TEXT: &[u8] = b"The files journal-* are stale, and their records were set aside.\n";

const FILE_PREFIX: &str = "journal-";

/// More generations than one process can use.
const GENERATIONS_MAX: u64 = 1 << 40;

pub(super) fn first_generation(env: &DynEnv) -> u64 {
    env.random_u64() >> 1
}

/// The directories of a node begin at nearby generations, which show that one run has written their
/// journals. The names of their files still differ, so a misplaced one overwrites no other.
pub(super) fn begin_run(env: &DynEnv, directories: &[Arc<LogDirectory>]) {
    if directories.len() < 2 {
        return;
    }

    let first = first_generation(env);
    let distance = GENERATIONS_MAX / directories.len() as u64;
    for (index, directory) in (0..).zip(directories) {
        directory.flusher.begin_journal_at(first + index * distance);
    }
}

fn is_same_run(generation: u64, other: u64) -> bool {
    generation.abs_diff(other) < GENERATIONS_MAX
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
        "{first_generation} {first_generation}\nThe files {FILE_PREFIX}* may have acknowledged \
         records that the segments lack.\nStart and stop Ottla before another program uses this \
         directory.\n"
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
    remove_in_order(disk, directory, &paths).await
}

/// What is left of a stale journal may not look stale. So the marker says it, and goes last.
async fn remove_stale(
    disk: &DynDisk,
    directory: &Path,
    generations: &[u64],
    reserve: &DiskReserve,
) -> io::Result<()> {
    let marker = directory.join(MARKER);
    loop {
        match write_atomically(disk, &marker, SET_ASIDE_TEXT).await {
            Err(WriteError::DiskFull(error))
                if reserve.release_if_full(&error, ReserveUse::Essential) => {}
            written => break written.map_err(WriteError::into_io)?,
        }
    }

    let files = generations.iter().map(|&generation| file_path(directory, generation));
    let paths: Vec<PathBuf> = files.chain([marker]).collect();
    remove_in_order(disk, directory, &paths).await
}

async fn remove_in_order(disk: &DynDisk, directory: &Path, paths: &[PathBuf]) -> io::Result<()> {
    for path in paths {
        match disk.remove(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            removed => removed?,
        }
        disk.sync_dir(directory).await?;
    }
    Ok(())
}
