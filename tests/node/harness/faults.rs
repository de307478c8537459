//! The real world with a disk that fails when it is told to.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use ottla_base::env::disk::{Disk, Entry, File, Open, Space};
use ottla_base::env::{Env, FileOf};
use ottla_os::TokioEnv;
use ottla_os::disk::{TokioDisk, TokioFile};
use ottla_testkit::with_disk::WithDisk;
use tokio::runtime::Handle;

/// What goes wrong; shared between a test and the node it watches.
#[derive(Clone, Default)]
pub struct Faults {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    syncs_fail_under: Mutex<Option<PathBuf>>,
    disk_full: AtomicBool,
    full_under: Mutex<Option<PathBuf>>,
    torn_bytes: AtomicU64,
    read_only: AtomicBool,
    read_ms: AtomicU64,
    syncs: AtomicU64,
    limit: Mutex<Option<(PathBuf, Used)>>,
    stalled: Mutex<Option<PathBuf>>,
    stalls: AtomicU64,
    sync_ms: AtomicU64,
    synced: Mutex<Vec<PathBuf>>,
}

/// What a directory takes of a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Used {
    blocks: u64,
    files: u64,
}

const BLOCK_BYTES: u64 = 4096;

impl Used {
    fn below(path: &Path) -> Used {
        let mut used = Used { blocks: 0, files: 1 };
        let Ok(metadata) = path.symlink_metadata() else { return Used::default() };
        if !metadata.is_dir() {
            used.blocks = metadata.len().div_ceil(BLOCK_BYTES);
            return used;
        }
        for entry in path.read_dir().into_iter().flatten().flatten() {
            let below = Used::below(&entry.path());
            used = Used { blocks: used.blocks + below.blocks, files: used.files + below.files };
        }
        used
    }
}

impl Faults {
    /// Syncs of the directory `path` last until `None` is said.
    pub fn stall_directory(&self, path: Option<&Path>) {
        *self.shared.stalled.lock().unwrap() = path.map(Path::to_owned);
    }

    /// Syncs that had to wait because of that.
    pub fn stalls(&self) -> u64 {
        self.shared.stalls.load(Ordering::SeqCst)
    }

    async fn wait_for(&self, dir: &Path) {
        let is_stalled = || self.shared.stalled.lock().unwrap().as_deref() == Some(dir);
        if is_stalled() {
            self.shared.stalls.fetch_add(1, Ordering::SeqCst);
        }
        while is_stalled() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Nothing can be created, changed or removed.
    pub fn make_read_only(&self) {
        self.shared.read_only.store(true, Ordering::SeqCst);
    }

    /// Nothing is in the page cache any more, and the device takes its time.
    pub fn slow_reads(&self, read_ms: u64) {
        self.shared.read_ms.store(read_ms, Ordering::SeqCst);
    }

    /// Each sync of a file takes that long at least.
    pub fn slow_syncs(&self, sync_ms: u64) {
        self.shared.sync_ms.store(sync_ms, Ordering::SeqCst);
    }

    /// Whether a file under `path` was synced since this was last asked.
    pub fn take_synced(&self, path: &Path) -> bool {
        let synced = std::mem::take(&mut *self.shared.synced.lock().unwrap());
        synced.iter().any(|synced| synced.starts_with(path) || path.starts_with(synced))
    }

    fn check_change(&self) -> io::Result<()> {
        match self.shared.read_only.load(Ordering::SeqCst) {
            true => Err(io::ErrorKind::ReadOnlyFilesystem.into()),
            false => Ok(()),
        }
    }

    /// How often anything was synced.
    pub fn syncs(&self) -> u64 {
        self.shared.syncs.load(Ordering::SeqCst)
    }

    /// Syncs of what is under `path` fail from now on.
    pub fn fail_syncs(&self, path: &Path) {
        *self.shared.syncs_fail_under.lock().unwrap() = Some(path.to_owned());
    }

    /// Writes to logs fail from now on, after `torn_bytes` of each were written.
    pub fn fill_disk(&self, torn_bytes: u64) {
        self.shared.torn_bytes.store(torn_bytes, Ordering::SeqCst);
        self.shared.disk_full.store(true, Ordering::SeqCst);
    }

    /// Nothing under `path` can be written or created from now on. What is there can be renamed and
    /// removed.
    pub fn fill_disk_under(&self, path: &Path) {
        *self.shared.full_under.lock().unwrap() = Some(path.to_owned());
    }

    /// Under `path` there is not a block and not a file more from now on than there are. What is
    /// removed makes room.
    pub fn fill_up(&self, path: &Path) {
        *self.shared.limit.lock().unwrap() = Some((path.to_owned(), Used::below(path)));
    }

    /// What is left of the limit for a change at `path`.
    fn left(&self, path: &Path) -> Option<Used> {
        let limit = self.shared.limit.lock().unwrap().clone();
        let (root, most) = limit.filter(|(root, _)| path.starts_with(root))?;
        let used = Used::below(&root);
        Some(Used {
            blocks: most.blocks.saturating_sub(used.blocks),
            files: most.files.saturating_sub(used.files),
        })
    }

    /// How much of a file at `path` can be as long as that: the rest of it needs room.
    fn reach(&self, path: &Path, len: u64, end: u64) -> u64 {
        match self.left(path) {
            Some(left) => end.min((len.div_ceil(BLOCK_BYTES) + left.blocks) * BLOCK_BYTES),
            None => end,
        }
    }

    pub fn free_disk(&self) {
        *self.shared.limit.lock().unwrap() = None;
        self.shared.disk_full.store(false, Ordering::SeqCst);
        *self.shared.full_under.lock().unwrap() = None;
    }

    /// For a new file.
    fn check_file(&self, path: &Path) -> io::Result<()> {
        match self.left(path) {
            Some(Used { files: 0, .. }) => Err(io::ErrorKind::StorageFull.into()),
            _ => self.check_room(path),
        }
    }

    fn check_room(&self, path: &Path) -> io::Result<()> {
        let full = self.shared.full_under.lock().unwrap();
        match &*full {
            Some(under) if path.starts_with(under) => Err(io::ErrorKind::StorageFull.into()),
            _ => Ok(()),
        }
    }

    fn check_sync(&self, path: &Path) -> io::Result<()> {
        self.shared.syncs.fetch_add(1, Ordering::SeqCst);
        let failing = self.shared.syncs_fail_under.lock().unwrap();
        match &*failing {
            Some(under) if path.starts_with(under) => Err(io::Error::from_raw_os_error(5)),
            _ => Ok(()),
        }
    }

    /// How much of a write succeeds; all of it, or the bytes before the disk is full.
    fn check_write(&self, path: &Path) -> Result<(), u64> {
        let of_a_topic = path.extension().is_some_and(|extension| extension == "log")
            && !path.to_string_lossy().contains("__cluster_metadata");
        match of_a_topic && self.shared.disk_full.load(Ordering::SeqCst) {
            true => Err(self.shared.torn_bytes.load(Ordering::SeqCst)),
            false => Ok(()),
        }
    }
}

pub type FaultyEnv = WithDisk<FaultyDisk>;

pub fn faulty_env(runtime: Handle, faults: &Faults) -> FaultyEnv {
    let real = TokioEnv::new(runtime);
    let disk = FaultyDisk { inner: real.disk().clone(), faults: faults.clone() };
    WithDisk::new(real, disk)
}

#[derive(Clone)]
pub struct FaultyDisk {
    inner: TokioDisk,
    faults: Faults,
}

#[derive(Clone)]
pub struct FaultyFile {
    inner: TokioFile,
    path: Arc<Path>,
    faults: Faults,
}

impl Disk for FaultyDisk {
    type File = FaultyFile;
    type Lock = <TokioDisk as Disk>::Lock;

    fn open(&self, path: &Path, how: Open) -> io::Result<FaultyFile> {
        if how == Open::New || (how == Open::OrCreate && !self.inner.exists(path)?) {
            self.faults.check_change()?;
            self.faults.check_file(path)?;
        }
        let inner: FileOf<TokioEnv> = self.inner.open(path, how)?;
        Ok(FaultyFile { inner, path: path.into(), faults: self.faults.clone() })
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.faults.check_change()?;
        if !self.inner.exists(path)? {
            self.faults.check_file(path)?;
        }
        self.inner.create_dir_all(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.faults.check_change()?;
        self.inner.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.faults.check_change()?;
        self.inner.remove(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.faults.check_change()?;
        self.inner.remove_dir_all(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<Entry>> {
        self.inner.list(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.inner.exists(path)
    }

    fn modified_ms(&self, path: &Path) -> io::Result<i64> {
        self.inner.modified_ms(path)
    }

    fn space(&self, dir: &Path) -> io::Result<Space> {
        let space = self.inner.space(dir)?;
        Ok(match self.faults.left(dir) {
            Some(Used { blocks, files }) => {
                Space { usable_bytes: blocks * BLOCK_BYTES, usable_files: files, ..space }
            }
            None => space,
        })
    }

    fn foreign_dirs(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        self.inner.foreign_dirs(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Self::Lock> {
        self.faults.check_change()?;
        self.inner.lock(path)
    }

    async fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.faults.wait_for(dir).await;
        self.faults.check_sync(dir)?;
        self.inner.sync_dir(dir).await
    }

    async fn sync_all(&self, dir: &Path) -> io::Result<()> {
        self.faults.check_sync(dir)?;
        self.inner.sync_all(dir).await?;
        self.faults.shared.synced.lock().unwrap().push(dir.to_owned());
        Ok(())
    }
}

impl File for FaultyFile {
    fn len(&self) -> io::Result<u64> {
        self.inner.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.inner.set_len(len)
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.faults.check_change()?;
        self.faults.check_room(&self.path)?;
        if self.faults.reach(&self.path, self.inner.len()?, len) < len {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.inner.allocate(len)
    }

    fn write_at(&self, at: u64, parts: &[IoSlice<'_>]) -> io::Result<()> {
        self.faults.check_change()?;
        self.faults.check_room(&self.path)?;
        let end = at + parts.iter().map(|part| part.len() as u64).sum::<u64>();
        let reach = self.faults.reach(&self.path, self.inner.len()?, end);
        let fitting = match self.faults.check_write(&self.path) {
            Ok(()) if reach == end => return self.inner.write_at(at, parts),
            Ok(()) => reach.saturating_sub(at),
            Err(fitting) => fitting,
        };
        let all: Vec<u8> = parts.iter().flat_map(|part| part.iter().copied()).collect();
        let fitting = (fitting as usize).min(all.len());
        self.inner.write_at(at, &[IoSlice::new(&all[..fitting])])?;
        Err(io::ErrorKind::StorageFull.into())
    }

    fn try_read_at(&self, at: u64, len_max: u32, into: &mut BytesMut) -> io::Result<Option<u32>> {
        match self.faults.shared.read_ms.load(Ordering::SeqCst) {
            0 => self.inner.try_read_at(at, len_max, into),
            _ => Ok(None),
        }
    }

    async fn read_at(&self, at: u64, len_max: u32) -> io::Result<Bytes> {
        let read_ms = self.faults.shared.read_ms.load(Ordering::SeqCst);
        tokio::time::sleep(Duration::from_millis(read_ms)).await;
        self.inner.read_at(at, len_max).await
    }

    async fn sync(&self) -> io::Result<()> {
        self.faults.check_sync(&self.path)?;
        let sync_ms = self.faults.shared.sync_ms.load(Ordering::SeqCst);
        if sync_ms > 0 {
            tokio::time::sleep(Duration::from_millis(sync_ms)).await;
        }
        self.inner.sync().await?;
        self.faults.shared.synced.lock().unwrap().push(self.path.to_path_buf());
        Ok(())
    }
}
