//! Removes files that are not needed any more: segments that retention or compaction have renamed to `.deleted`,
//! and old or incomplete snapshots of the metadata.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::disk::Disk;
use ottla_base::env::erased::DynEnv;
use ottla_base::limits::bound::Bound;
use ottla_base::types::Offset;
use tracing::warn;

use crate::log::partition_metadata::PARTITION_METADATA_FILE;
use crate::log::segment::{FILE_KINDS, FileKind, deleted_segment_path, segment_path};
use crate::log::write_error::WriteError;

/// A file of this name marks a log that is deleted, although its directory is not renamed yet.
pub const DELETED_LOG_FILE: &str = "log-deleted";

/// The pauses between the attempts of a removal. They never end: the files hold disk space.
pub(crate) fn retry_pauses(env: &DynEnv) -> impl Iterator<Item = Duration> + use<> {
    let pause = env.duration(Bound::RemovalRetry);
    let retries = env.bound(Bound::RemovalRetries);
    std::iter::repeat_n(pause, retries).chain(std::iter::repeat(pause * retries as u32))
}

/// All files that the segments at `bases` may have had.
pub fn paths(dir: &Path, bases: &[Offset]) -> Vec<PathBuf> {
    let files = |&base: &Offset| FILE_KINDS.map(|kind| deleted_segment_path(dir, base, kind));
    bases.iter().flat_map(files).collect()
}

/// Removes the files of a segment. The records are removed last, because the other files are useless
/// without them.
pub(super) fn remove_segment(env: &DynEnv, dir: &Path, base: Offset) -> io::Result<()> {
    for kind in [FileKind::Index, FileKind::TimeIndex, FileKind::TxnIndex, FileKind::Log] {
        remove_if_exists(env, &segment_path(dir, base, kind))?;
    }
    Ok(())
}

/// Removes the index files of a segment. The next start rebuilds both if one is missing.
pub(super) fn remove_index(env: &DynEnv, dir: &Path, base: Offset) -> io::Result<()> {
    for kind in [FileKind::Index, FileKind::TimeIndex] {
        remove_if_exists(env, &segment_path(dir, base, kind))?;
    }
    Ok(())
}

pub(super) fn remove_if_exists(env: &DynEnv, path: &Path) -> io::Result<()> {
    match env.disk().remove(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Removes the files. Those that fail are tried again in the background, because they hold disk space.
pub async fn remove(env: &DynEnv, paths: Vec<PathBuf>) {
    let remaining = try_remove(env, paths).await;
    if !remaining.is_empty() {
        env.spawn("remove-segments", retry(env.clone(), remaining));
    }
}

/// As `remove`, for a caller that others wait for. The removals of a log directory share one queue,
/// which can be hours long.
pub fn remove_in_background(env: &DynEnv, paths: Vec<PathBuf>) {
    if paths.is_empty() {
        return;
    }

    let owner = env.clone();
    env.spawn("remove-segments", async move { remove(&owner, paths).await });
}

/// Frees the space of a deleted log that must keep its name for now. Its topic id stays.
///
/// The log is marked first. Otherwise, if the process ends and the partition comes back to this broker, the files
/// that are left would pass for the whole log. A full disk has no room for a new file, so a small one is renamed.
pub async fn empty_log(env: &DynEnv, dir: &Path) -> Result<(), WriteError> {
    free_space_of_log(env, dir, u64::MAX).await.map(drop)
}

/// As `empty_log`, until `wanted_bytes` are free. Returns the bytes of the removed files.
///
/// The files do not join the queue of large removals, because their caller waits for the space.
pub(crate) async fn free_space_of_log(
    env: &DynEnv,
    dir: &Path,
    wanted_bytes: u64,
) -> Result<u64, WriteError> {
    let disk = env.disk();
    let entries = disk.list(dir).map_err(WriteError::of_write)?;
    let mut names: Vec<&str> = entries.iter().map(|entry| &entry.name[..]).collect();
    let is_marked = names.contains(&DELETED_LOG_FILE);
    names.retain(|name| ![PARTITION_METADATA_FILE, DELETED_LOG_FILE].contains(name));
    // A log without such a file has one segment, and never had a checkpoint.
    if !is_marked && let Some(small) = names.iter().rposition(|name| !name.contains(".log")) {
        let renamed = disk.rename(&dir.join(names.remove(small)), &dir.join(DELETED_LOG_FILE));
        renamed.map_err(WriteError::of_write)?;
    }
    if !names.is_empty() {
        disk.sync_dir(dir).await.map_err(WriteError::of_sync)?;
    }

    let mut freed_bytes = 0;
    for path in names.iter().map(|name| dir.join(name)) {
        if freed_bytes >= wanted_bytes {
            break;
        }

        // A file that stays is tried again by the next attempt, or goes with its directory.
        let len = disk.len(&path).unwrap_or(0);
        if disk.remove(&path).is_ok() {
            freed_bytes += len;
        }
    }
    Ok(freed_bytes)
}

async fn retry(env: DynEnv, mut remaining: Vec<PathBuf>) {
    for pause in retry_pauses(&env) {
        env.clock().sleep(pause).await;
        remaining = try_remove(&env, remaining).await;
        if remaining.is_empty() {
            return;
        }
    }
}

/// Returns the files that remain.
async fn try_remove(env: &DynEnv, paths: Vec<PathBuf>) -> Vec<PathBuf> {
    let mut remaining = Vec::new();
    for path in paths {
        if let Err(error) = env.disk().remove_large(&path).await
            && error.kind() != io::ErrorKind::NotFound
        {
            if remaining.is_empty() {
                warn!(path = %path.display(), %error, "cannot remove a file that is not needed");
            }
            remaining.push(path);
        }
    }
    remaining
}

#[cfg(test)]
mod tests {
    use ottla_os::TokioEnv;
    use ottla_testkit::memory::MemoryEnv;
    use ottla_testkit::memory::settle;

    use super::*;

    #[tokio::test]
    async fn a_file_that_fails_holds_up_no_other_and_is_removed_later() {
        let real = TokioEnv::new(tokio::runtime::Handle::current());
        let (env, clock) = MemoryEnv::with_manual_clock(real);
        let files = paths(Path::new("/t-0"), &[Offset(0), Offset(7)]);
        files.iter().for_each(|path| env.disk().put(path, vec![1]));
        let (stuck, mut failures) = (files[1].clone(), 0..2);
        env.disk().set_fault(move |path| {
            (path == stuck && failures.next().is_some()).then_some(io::ErrorKind::Other)
        });
        let remaining = || files.iter().filter(|path| env.disk().contents(path).is_some()).count();
        remove(&env.erased(), files.clone()).await;
        for expected in [1, 1, 0] {
            settle().await;
            assert_eq!(remaining(), expected);
            clock.advance(Bound::RemovalRetry.production_duration());
        }
    }
}
