//! Lists the files of a log, and cleans up after an interrupted deletion or compaction.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::Path;

use ottla_base::error;

use crate::env::Env;
use crate::env::disk::{Disk, File, Open};
use crate::log::checkpoint::LEADER_EPOCH_FILE;
use crate::log::checksums::CHECKSUMS_FILE;
use crate::log::deleted_files;
use crate::log::scan::{BatchScanner, Step};
use crate::log::segment::{FileKind, parse_name, segment_path, swap_segment_path};
use crate::types::Offset;

/// Files have these endings while a compaction or a deletion is under way.
const CHANGING_ENDINGS: [&str; 3] = [".cleaned", ".swap", ".deleted"];

/// Nobody updates this copy of a snapshot. After a rollback, an outdated one would be believed.
const RETIRED_PRODUCER_COPY: &str = "partition.producers";

/// The files that belong to the log.
#[derive(Debug, Default, PartialEq)]
pub struct LogFiles {
    /// By base offset, oldest first.
    pub segments: BTreeMap<Offset, SegmentFiles>,
    /// Ascending.
    pub snapshots: Vec<Offset>,
    pub has_epochs: bool,
    pub has_checksums: bool,
    /// Any of the files may be missing; see `deleted_files::empty_log`.
    pub is_deleted: bool,
}

/// Which files of one segment exist.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SegmentFiles {
    pub log: bool,
    pub index: bool,
    pub time_index: bool,
    pub txn_index: bool,
}

impl SegmentFiles {
    pub fn has_indexes(&self) -> bool {
        self.index && self.time_index
    }
}

/// Lists the files of a log. Removes files that do not belong to it any more, and completes an interrupted
/// replacement of segments. The checkpoints say that the records at `durable` must exist.
pub async fn list<E: Env>(env: &E, dir: &Path, durable: Range<Offset>) -> io::Result<LogFiles> {
    let names = names(env, dir)?;
    let mut listing = sort(&names);
    let is_changing = |name: &String| CHANGING_ENDINGS.iter().any(|ending| name.ends_with(ending));
    if names.iter().any(is_changing) || listing.segments.values().any(|files| !files.log) {
        // The last process may have ended before it had synced these names. A power loss could take them back,
        // and keep the removals that follow from them.
        env.disk().sync_dir(dir).await?;
    }
    for retired in names.iter().filter(|name| name.starts_with(RETIRED_PRODUCER_COPY)) {
        // The copy misleads only after a truncation, which syncs this removal with its own.
        remove_if_exists(env, &dir.join(retired))?;
    }

    let mut changed = settle_orphans(env, dir, &listing, &names, durable).await?;
    changed |= remove_leftovers(env, dir, &names).await?;
    let swapped = swapped(&names);
    if !swapped.is_empty() {
        swap_in(env, dir, &swapped, &names).await?;
        changed = true;
    }
    if changed {
        listing = sort(&self::names(env, dir)?);
    }
    let orphans: Vec<Offset> =
        listing.segments.iter().filter(|(_, files)| !files.log).map(|(base, _)| *base).collect();
    for base in orphans {
        remove_segment(env, dir, base)?;
        listing.segments.remove(&base);
    }
    Ok(listing)
}

/// Removes the indexes that a deletion has left without records. Returns whether there were any.
///
/// If no deletion explains them, the records were lost, and an empty file takes their place. Reads
/// of it fail until it is repaired. Without it, the loss would pass for retention or compaction.
async fn settle_orphans<E: Env>(
    env: &E,
    dir: &Path,
    listing: &LogFiles,
    names: &[String],
    durable: Range<Offset>,
) -> io::Result<bool> {
    let mut has_orphans = false;
    for (&base, files) in listing.segments.iter().filter(|(_, files)| !files.log) {
        has_orphans = true;
        let has_deleted = |kind: FileKind| {
            names.iter().any(|name| with_ending(name, ".deleted") == Some((base, kind)))
        };
        // A compaction also leaves deleted records beside indexes, but with a deleted index.
        let is_expired = has_deleted(FileKind::Log) && !has_deleted(FileKind::Index);
        let is_explained =
            listing.is_deleted || is_expired || names.iter().any(|name| name.ends_with(".swap"));
        let next = listing.segments.range(base..).find(|(_, files)| files.log);
        let was_durable =
            next.is_some_and(|(next, _)| base.max(durable.start) < durable.end.min(*next));

        if files.has_indexes() && was_durable && !is_explained {
            let path = segment_path(dir, base, FileKind::Log);
            error!(file = %path.display(), "a segment is missing, and reads of it are refused");
            env.disk().open(&path, Open::OrCreate)?;
        } else {
            remove_segment(env, dir, base)?;
        }
    }

    if has_orphans {
        // The files that explain them are removed next.
        env.disk().sync_dir(dir).await?;
    }
    Ok(has_orphans)
}

/// Removes the files of a segment. The records are removed last, because the other files are useless
/// without them.
pub fn remove_segment<E: Env>(env: &E, dir: &Path, base: Offset) -> io::Result<()> {
    for kind in [FileKind::Index, FileKind::TimeIndex, FileKind::TxnIndex, FileKind::Log] {
        remove_if_exists(env, &segment_path(dir, base, kind))?;
    }
    Ok(())
}

/// Removes the index files of a segment. The next start rebuilds both if one is missing.
pub fn remove_index<E: Env>(env: &E, dir: &Path, base: Offset) -> io::Result<()> {
    for kind in [FileKind::Index, FileKind::TimeIndex] {
        remove_if_exists(env, &segment_path(dir, base, kind))?;
    }
    Ok(())
}

pub fn remove_if_exists<E: Env>(env: &E, path: &Path) -> io::Result<()> {
    match env.disk().remove(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

fn names<E: Env>(env: &E, dir: &Path) -> io::Result<Vec<String>> {
    let entries = env.disk().list(dir)?;
    Ok(entries.into_iter().filter(|entry| !entry.is_dir).map(|entry| entry.name).collect())
}

fn sort(names: &[String]) -> LogFiles {
    let mut listing = LogFiles::default();
    for name in names {
        listing.has_epochs |= name == LEADER_EPOCH_FILE;
        listing.has_checksums |= name == CHECKSUMS_FILE;
        listing.is_deleted |= name == deleted_files::DELETED_LOG_FILE;
        let Some((base, kind)) = parse_name(name) else { continue };
        if kind == FileKind::Snapshot {
            listing.snapshots.push(base);
            continue;
        }
        let files = listing.segments.entry(base).or_default();
        match kind {
            FileKind::Log => files.log = true,
            FileKind::Index => files.index = true,
            FileKind::TimeIndex => files.time_index = true,
            FileKind::TxnIndex => files.txn_index = true,
            FileKind::Snapshot => {}
        }
    }
    listing.snapshots.sort_unstable();
    listing
}

/// `<name of a segment's file>.<ending>`
fn with_ending(name: &str, ending: &str) -> Option<(Offset, FileKind)> {
    parse_name(name.strip_suffix(ending)?)
}

/// Removes deleted files, incomplete indexes, and the output of an interrupted cleaning.
async fn remove_leftovers<E: Env>(env: &E, dir: &Path, names: &[String]) -> io::Result<bool> {
    let deleted = names.iter().filter(|name| with_ending(name, ".deleted").is_some());
    deleted_files::remove_in_background(env, deleted.map(|name| dir.join(name)).collect());
    let unfinished =
        names.iter().filter_map(|name| with_ending(name, ".cleaned")).map(|(base, _)| base).min();
    let is_unfinished_swap = |name: &String| {
        let swap = with_ending(name, ".swap");
        swap.is_some_and(|(base, _)| unfinished.is_some_and(|first| base >= first))
    };
    let is_incomplete = |name: &String| {
        with_ending(name, ".cleaned").is_some() || with_ending(name, ".tmp").is_some()
    };
    let swaps: Vec<&String> = names.iter().filter(|name| is_unfinished_swap(name)).collect();
    for name in &swaps {
        remove_if_exists(env, &dir.join(name))?;
    }
    if !swaps.is_empty() {
        // The remaining files alone would look like a complete replacement, so this is synced first.
        env.disk().sync_dir(dir).await?;
    }
    let others: Vec<&String> = names.iter().filter(|name| is_incomplete(name)).collect();
    for name in &others {
        remove_if_exists(env, &dir.join(name))?;
    }
    Ok(!swaps.is_empty() || !others.is_empty())
}

/// The swap files whose replacement must be completed.
fn swapped(names: &[String]) -> Vec<(Offset, FileKind)> {
    let unfinished =
        names.iter().filter_map(|name| with_ending(name, ".cleaned")).map(|(base, _)| base).min();
    let swaps = names.iter().filter_map(|name| with_ending(name, ".swap"));
    swaps.filter(|(base, _)| unfinished.is_none_or(|first| *base < first)).collect()
}

/// Completes a replacement: removes the old segments, and renames the swap files. The records are renamed
/// first, so if they are in place, only the other files remain.
async fn swap_in<E: Env>(
    env: &E,
    dir: &Path,
    swaps: &[(Offset, FileKind)],
    names: &[String],
) -> io::Result<()> {
    let present: Vec<Offset> = names
        .iter()
        .filter_map(|name| parse_name(name))
        .filter(|(_, kind)| *kind == FileKind::Log)
        .map(|(base, _)| base)
        .collect();
    let disk = env.disk();
    let rename = |base: Offset, kind: FileKind| {
        disk.rename(&swap_segment_path(dir, base, kind), &segment_path(dir, base, kind))
    };
    let (logs, others): (Vec<_>, Vec<_>) =
        swaps.iter().copied().partition(|(_, kind)| *kind == FileKind::Log);
    for &(base, kind) in &logs {
        let file = disk.open(&swap_segment_path(dir, base, kind), Open::Existing)?;
        let end = end_of(&file, base).await?;
        for at in present.iter().filter(|at| base < **at && **at < end) {
            remove_segment(env, dir, *at)?;
        }
        for kind in [FileKind::Index, FileKind::TimeIndex, FileKind::TxnIndex] {
            remove_if_exists(env, &segment_path(dir, base, kind))?;
        }
    }
    if !logs.is_empty() {
        disk.sync_dir(dir).await?;
        logs.iter().try_for_each(|&(base, kind)| rename(base, kind))?;
        disk.sync_dir(dir).await?;
    }
    others.iter().try_for_each(|&(base, kind)| rename(base, kind))?;
    disk.sync_dir(dir).await
}

/// The offset after the last batch of a segment file.
async fn end_of<F: File>(file: &F, base: Offset) -> io::Result<Offset> {
    let mut scanner = BatchScanner::new(file.clone(), 0, file.len()?);
    let mut end = base;
    while let Step::Batch(batch) = scanner.header().await? {
        end = batch.next_offset();
        scanner.skip(&batch);
    }
    Ok(end)
}
