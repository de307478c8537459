//! What the broker needs from a disk, and what it does not rely on.
//!
//! 1. A write is visible to reads at once, and durable only when a later `sync` of the file, or
//!    `sync_all`, returns `Ok`. A sync covers the writes that ended before it began, no others.
//! 2. After a crash each unsynced sector (512 bytes) holds its old bytes, its new bytes, or noise;
//!    the length may be old or new.
//! 3. `create`, `rename` and `remove` are durable only after `sync_dir` on the parent (or
//!    `sync_all`). A rename replaces its target atomically.
//! 4. After a failed `sync`, written pages may be lost although they can still be read from the cache.
//!    Another sync could succeed without them (fsyncgate), so it is never retried: the directory goes
//!    offline. Only after `drop_cache` do reads show what is on the disk.
//! 5. Any call may fail, with no space, or stall. A failed write may have been carried out in part. If too
//!    many files are open, `open`, `list` and `lock` fail. A sync then waits, and fails only after a minute.
//!
//! The calls that are not `async` touch the kernel's caches and return in microseconds on a warm
//! machine; long runs of them belong in `Env::offload`. If one that writes blocks all the same, other tasks go on.

use std::future::Future;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use bytes::{Bytes, BytesMut};

pub trait Disk: Clone + Send + Sync + 'static {
    type File: File;
    /// Held while the process uses a directory; released when dropped or when the process dies.
    type Lock: Send + Sync + 'static;

    fn open(&self, path: &Path, how: Open) -> io::Result<Self::File>;

    /// Runs a call that may have to wait for a write, as for a lock that a writer holds. Other tasks go on
    /// meanwhile.
    fn may_block<R>(&self, call: impl FnOnce() -> R) -> R {
        call()
    }

    /// Makes calls that are not `async` on another thread, so that the caller can stop waiting for them. They
    /// then go on.
    fn run_detached(&self, calls: Box<dyn FnOnce() + Send>) -> impl Future<Output = ()> + Send {
        async { calls() }
    }

    /// The calls below the locked directory `dir` that wait for the device now. This one never does. `None` if that
    /// is unknown: all the time that a call takes then counts as the disk's.
    fn sleeping_calls(&self, _dir: &Path) -> Option<SleepingCalls> {
        None
    }

    /// Creates `path` and its missing parents; no error when it exists.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;

    /// Renames a directory, or a file within its directory. An open file stays open under its new name.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a small file. Open handles can still use it. The caller must not create the same name at the
    /// same time.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Removes a file of any size. This may take a second for each GB. Files are removed one at a time, and
    /// no other call waits for it.
    fn remove_large(&self, path: &Path) -> impl Future<Output = io::Result<()>> + Send {
        async { self.remove(path) }
    }

    /// A directory and everything in it.
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;

    /// Sorted by name, so that recovery visits files in the same order everywhere.
    fn list(&self, dir: &Path) -> io::Result<Vec<Entry>>;

    fn exists(&self, path: &Path) -> io::Result<bool>;

    /// The length of a file. It need not be open.
    fn len(&self, path: &Path) -> io::Result<u64> {
        self.open(path, Open::Existing)?.len()
    }

    /// The first `len_max` bytes of a file that is read only once.
    fn read(&self, path: &Path, len_max: u32) -> impl Future<Output = io::Result<Bytes>> + Send {
        async move { self.open(path, Open::Existing)?.read_at(0, len_max).await }
    }

    /// As `read`, for a file of the operator's, such as a keystore. It may be read-only, and on a slow mount.
    fn read_foreign(
        &self,
        path: &Path,
        len_max: u32,
    ) -> impl Future<Output = io::Result<Bytes>> + Send {
        self.read(path, len_max)
    }

    /// Milliseconds since 1970 of the last write.
    fn modified_ms(&self, path: &Path) -> io::Result<i64>;

    /// An error does not mean that the disk has failed: some file systems do not tell.
    fn space(&self, dir: &Path) -> io::Result<Space>;

    /// Fails, with advice, if the kernel, a sandbox or the file system refuses a call that logs in
    /// `dir` need. It changes no file, and `dir` need not exist.
    fn check_calls(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }

    /// The name of the file system of `dir`, if that is a network file system.
    fn remote_file_system(&self, _dir: &Path) -> Option<&'static str> {
        None
    }

    /// Whether users of the machine other than its owner and its group can look into `dir`.
    fn is_open_to_others(&self, _dir: &Path) -> io::Result<bool> {
        Ok(false)
    }

    /// The directories in `dir` that are on another file system.
    fn foreign_dirs(&self, _dir: &Path) -> io::Result<Vec<PathBuf>> {
        Ok(Vec::new())
    }

    /// Takes the advisory lock file at `path`, creating it. `WouldBlock` when another process (or
    /// another broker in this one) holds it.
    fn lock(&self, path: &Path) -> io::Result<Self::Lock>;

    fn sync_dir(&self, dir: &Path) -> impl Future<Output = io::Result<()>> + Send;

    /// Whether `sync_all` is one system call. Otherwise it syncs each file below `dir`, and a caller that
    /// knows the written files should sync only those.
    fn has_syncfs(&self, _dir: &Path) -> bool {
        true
    }

    /// Syncs everything that was written or renamed on the file system of `dir`, or at least below `dir`.
    fn sync_all(&self, dir: &Path) -> impl Future<Output = io::Result<()>> + Send;
}

/// A handle; clones share the file. Positional: there is no cursor.
pub trait File: Clone + Send + Sync + 'static {
    fn len(&self) -> io::Result<u64>;

    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Changes the length of the file. New bytes are zeroes.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Makes the file `len` bytes long, filled with zeroes, and reserves the disk space for them.
    fn allocate(&self, len: u64) -> io::Result<()> {
        write_zeroes(self, len)
    }

    /// Writes all of `parts`, one after another, at `at`, into the page cache.
    fn write_at(&self, at: u64, parts: &[IoSlice<'_>]) -> io::Result<()>;

    /// Reads from the page cache only. Appends at most `len_max` bytes to `into`, and returns how many; 0
    /// only at the end of the file. `None` if only `read_at` can answer, which may also be so at the end.
    fn try_read_at(&self, at: u64, len_max: u32, into: &mut BytesMut) -> io::Result<Option<u32>>;

    /// Reads, and waits for the device if necessary. The result is shorter than `len_max` only at the end
    /// of the file.
    fn read_at(&self, at: u64, len_max: u32) -> impl Future<Output = io::Result<Bytes>> + Send;

    /// As `read_at`, by the plainest call that the system has. Recovery confirms with it what faster
    /// reads have shown, before it removes records.
    fn read_plainly(
        &self,
        at: u64,
        len_max: u32,
    ) -> impl Future<Output = io::Result<Bytes>> + Send {
        self.read_at(at, len_max)
    }

    /// Drops the synced pages of the file from the page cache, also those that only seem synced after a failed
    /// sync. Later reads come from the device, and show what survives a power loss.
    fn drop_cache(&self) -> io::Result<()> {
        Ok(())
    }

    /// A hint that nobody will read these synced bytes soon, so that the next writes may have their pages. It does not wait.
    fn evict(&self, _bytes: Range<u64>) {}

    /// Data and length (fdatasync).
    fn sync(&self) -> impl Future<Output = io::Result<()>> + Send;

    /// As `sync`, for a few bytes that clients wait for. While such syncs come, cold reads,
    /// removals and `write_out` in the same log directory keep the device's queue short.
    fn sync_ahead_of_bulk(&self) -> impl Future<Output = io::Result<()>> + Send {
        self.sync()
    }

    /// Whether a `sync` would write so much at once that it delays a `sync_ahead_of_bulk`.
    fn needs_write_out(&self) -> bool {
        false
    }

    /// Sends such bytes to the device in pieces, so that the next `sync` has little to write. It
    /// makes nothing durable, and that `sync` still learns of each failure.
    fn write_out(&self) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// As `write_out`, however few the bytes are. Files that are all written back before the first
    /// of them is synced share one commit of the file system.
    fn write_back(&self) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// As `sync`, for the bytes below `end`. Later appends would need a commit of their own.
    fn sync_prefix(&self, _end: u64) -> impl Future<Output = io::Result<()>> + Send {
        self.sync()
    }
}

/// Takes a lock under which others write to `disk`.
pub fn lock_of_writers<'a, T>(disk: &impl Disk, lock: &'a Mutex<T>) -> MutexGuard<'a, T> {
    super::nonblocking::assert_may_block();
    let locked = lock.try_lock().ok().or_else(|| disk.may_block(|| lock.lock().ok()));
    locked.expect("a panic under the lock ends the process")
}

pub fn write_zeroes<F: File>(file: &F, len: u64) -> io::Result<()> {
    let zeroes = [0; 64 << 10];
    let mut at = 0;
    while at < len {
        let piece = &zeroes[..zeroes.len().min((len - at) as usize)];
        file.write_at(at, &[IoSlice::new(piece)])?;
        at += piece.len() as u64;
    }
    Ok(())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Open {
    /// The error is `NotFound` if the file does not exist.
    Existing,
    /// The file is created if it does not exist.
    OrCreate,
    /// The file is created, and the error is `AlreadyExists` if it exists.
    New,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    pub name: String,
    pub is_dir: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Space {
    pub total_bytes: u64,
    pub usable_bytes: u64,
    /// The number of files that can still be created.
    pub usable_files: u64,
}

/// For each kind of call, the age of the oldest one whose thread is neither running nor waiting for a core.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SleepingCalls {
    /// Those that are not `async`.
    pub blocking: Option<Duration>,
    pub sync: Option<Duration>,
    pub read: Option<Duration>,
}

impl SleepingCalls {
    pub fn new(
        blocking: Option<Duration>,
        sync: Option<Duration>,
        read: Option<Duration>,
    ) -> SleepingCalls {
        SleepingCalls { blocking, sync, read }
    }
}
