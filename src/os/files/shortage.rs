//! Frees descriptors when the process has none left.
//!
//! Without syncfs an unsynced file must keep its descriptor, and the checkpoint that would sync it
//! needs descriptors itself. So whoever finds none syncs a few files, and closes them.

use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use rustix::io::Errno;
use tokio::time::Instant;

use super::eviction::Pressure;
use super::{Files, Handle, NO_PANIC, is_no_descriptor};

/// One lack of descriptors syncs at most so many files, because its caller may hold a log's lock.
const SYNCED_MAX: usize = 16;

/// A sync tries so long to get a descriptor. Connections or other programs may have all of them.
const PATIENCE: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

impl Files {
    /// To be called when an open has found no descriptor. It may block its thread.
    pub(super) fn free_some_descriptors(&self) {
        let open = self.open_count();
        let kept = open - open.div_ceil(8);
        self.take_descriptors(kept, Pressure::Insist);
        if self.open_count() < open {
            return;
        }

        let clock = self.clock.lock().expect(NO_PANIC);
        let oldest_first = Vec::from_iter(clock.queue.iter().cloned());
        drop(clock);

        let handles = oldest_first.iter().filter_map(Weak::upgrade);
        let synced = handles.filter(|handle| handle.sync_to_close()).take(SYNCED_MAX).count();
        if synced > 0 {
            self.warn_of_shortage();
            self.take_descriptors(kept, Pressure::Insist);
        }
    }

    /// Runs a sync that may have to open what it syncs, and repeats it while no descriptor is free.
    /// That is safe, because only the open has failed. Its error would take a sound disk offline.
    pub(crate) async fn sync_with_descriptor<F>(&self, sync: impl Fn() -> F) -> io::Result<()>
    where
        F: Future<Output = io::Result<()>>,
    {
        self.sync_within(PATIENCE, sync).await
    }

    async fn sync_within<F>(&self, patience: Duration, sync: impl Fn() -> F) -> io::Result<()>
    where
        F: Future<Output = io::Result<()>>,
    {
        let mut first_lack = None;
        loop {
            let lack = match sync().await {
                Err(error) if is_no_descriptor(&error) => error,
                synced => return synced,
            };
            if first_lack.get_or_insert_with(Instant::now).elapsed() >= patience {
                return Err(lack);
            }

            // The pause comes first, or others would take what is freed.
            tokio::time::sleep(RETRY_INTERVAL).await;
            self.blocking.run(|| self.free_some_descriptors());
        }
    }
}

impl Handle {
    /// Syncs the file, so that it can give up its descriptor. Returns whether it has tried that.
    ///
    /// The kernel reports a failed write-back to only one sync of a descriptor. So this one runs
    /// only while nobody else has the descriptor, and the log directory keeps its error: a later
    /// sync may open the file anew, after this handle is gone.
    fn sync_to_close(&self) -> bool {
        let Some(root) = self.directory.root() else { return false };
        let Ok(mut state) = self.state.try_lock() else { return false };
        let needs_sync = state.writes > state.writes_synced;
        let unshared = state.descriptor.as_ref().filter(|it| Arc::strong_count(it) == 1);
        let Some(descriptor) = unshared.filter(|_| needs_sync && state.name.is_some()) else {
            return false;
        };

        let as_errno = |error: io::Error| Errno::from_io_error(&error).unwrap_or(Errno::IO);
        // After an error each sync in the directory fails, so the descriptor is not needed either.
        let _kept_by_root = root.sync(|_| descriptor.sync_data().map_err(as_errno));
        state.writes_synced = state.writes;
        true
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::fs;
    use std::future::ready;
    use std::os::unix::fs::symlink;
    use std::path::Path;

    use ottla_base::env::disk::{Disk, Open};
    use tokio::runtime;

    use super::*;
    use crate::disk::TokioDisk;
    use crate::sys::portable::Portable;

    /// The file is in a log directory without syncfs.
    fn unsynced_file(path: &Path) -> (TokioDisk, Arc<Handle>) {
        let disk = TokioDisk::on_system(&Portable, runtime::Handle::current(), 8);
        assert!(!disk.has_syncfs(path.parent().unwrap()));

        let handle = disk.files.open(path, Open::OrCreate).unwrap();
        handle.wrote(handle.descriptor().unwrap(), None);
        (disk, handle)
    }

    #[tokio::test]
    async fn an_unsynced_file_is_synced_and_closed_unless_its_descriptor_is_in_use() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, handle) = unsynced_file(&dir.path().join("file"));

        let in_use = handle.descriptor().unwrap();
        disk.files.free_some_descriptors();
        assert!(handle.is_open());

        drop(in_use);
        disk.files.free_some_descriptors();
        assert!(!handle.is_open());
        handle.sync().await.unwrap();
        disk.sync_all(dir.path()).await.unwrap();
    }

    #[tokio::test]
    async fn a_sync_that_finds_no_descriptor_is_repeated_until_its_patience_ends() {
        let files = Files::new(&Portable, runtime::Handle::current(), 8);
        let attempts = Cell::new(0);
        let lacking_before = |attempt_that_works| {
            attempts.set(attempts.get() + 1);
            let works = attempts.get() == attempt_that_works;
            ready(if works { Ok(()) } else { Err(Errno::MFILE.into()) })
        };
        files.sync_with_descriptor(|| lacking_before(3)).await.unwrap();
        assert_eq!(attempts.replace(0), 3);

        let (patience, began) = (5 * RETRY_INTERVAL, Instant::now());
        let error = files.sync_within(patience, || lacking_before(100)).await.unwrap_err();
        assert!(is_no_descriptor(&error));
        assert!(began.elapsed() >= patience);
    }

    #[tokio::test]
    async fn the_error_of_a_sync_that_was_to_free_a_descriptor_fails_all_later_ones() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        symlink("/dev/null", &path).unwrap();
        let (disk, handle) = unsynced_file(&path);
        disk.files.free_some_descriptors();

        // As after a failed write-back, the kernel has nothing more to report.
        fs::remove_file(&path).unwrap();
        fs::File::create(&path).unwrap();
        assert!(handle.sync().await.is_err());

        drop(handle);
        assert!(disk.sync_all(dir.path()).await.is_err());
        assert!(disk.files.open(&path, Open::Existing).unwrap().sync().await.is_err());
    }
}
