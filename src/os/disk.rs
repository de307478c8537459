//! Files by positional calls into the page cache; what waits for a device runs on another thread.

use std::fs;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use bytes::{Bytes, BytesMut};
use ottla_base::env::disk::{Disk, Entry, File, Open, SleepingCalls, Space, write_zeroes};
use tokio::runtime;

use super::files::{CloseRecent, Files, Handle};
use super::lock::TokioLock;
use super::sys::{NATIVE, Source, System, is_missing};
use super::transfer::{self, ReadCall, WriteCall};

/// The size of the first read. Most small files are not longer.
const SMALL_BYTES: u32 = 512;

/// The kernel's read-ahead would pass the budget for bulk work. Larger reads do without it.
const READ_AHEAD_FOR_BYTES_MAX: u32 = 64 << 10;

#[derive(Clone)]
pub struct TokioDisk {
    pub(super) files: Arc<Files>,
    _close_recent: Arc<CloseRecent>,
}

impl TokioDisk {
    pub(super) fn blocking_calls(&self) -> &super::blocking::BlockingCalls {
        &self.files.blocking
    }

    pub fn new(runtime: runtime::Handle, files_open_max: usize) -> TokioDisk {
        TokioDisk::on_system(NATIVE, runtime, files_open_max)
    }

    pub(super) fn on_system(
        system: &'static dyn System,
        runtime: runtime::Handle,
        files_open_max: usize,
    ) -> TokioDisk {
        let files = Files::new(system, runtime, files_open_max);
        TokioDisk { _close_recent: Arc::new(CloseRecent(files.clone())), files }
    }

    pub(super) fn system(&self) -> &'static dyn System {
        self.files.system
    }

    pub(super) fn join_threads(&self) {
        self.files.join_threads();
    }
}

impl Disk for TokioDisk {
    type File = TokioFile;
    type Lock = TokioLock;

    fn may_block<R>(&self, call: impl FnOnce() -> R) -> R {
        self.files.blocking.run(call)
    }

    async fn run_detached(&self, calls: Box<dyn FnOnce() + Send>) {
        super::offload(&self.files.runtime, calls).await;
    }

    fn sleeping_calls(&self, dir: &Path) -> Option<SleepingCalls> {
        self.files.root_above(dir).map(|root| root.permits.sleeping_calls())
    }

    fn open(&self, path: &Path, how: Open) -> io::Result<TokioFile> {
        self.files.call(path, || self.files.open(path, how)).map(TokioFile)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.files.call(path, || super::private::create_dir_all(path))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.files.call(from, || self.files.rename(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.files.call(path, || self.files.remove(path, |path| fs::remove_file(path))).map(|_| ())
    }

    async fn remove_large(&self, path: &Path) -> io::Result<()> {
        self.files.discard(path).await
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        // Some file systems skip names if a directory changes while it is listed.
        let entries: Vec<fs::DirEntry> = fs::read_dir(path)?.collect::<io::Result<_>>()?;
        for entry in entries {
            if entry.file_type()?.is_dir() {
                self.remove_dir_all(&entry.path())?;
            } else {
                self.remove(&entry.path())?;
            }
        }
        self.files.call(path, || fs::remove_dir(path))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<Entry>> {
        let mut entries = self.files.call(dir, || self.system().list(dir))?;
        entries.sort();
        Ok(entries)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.files.call(path, || path.try_exists())
    }

    fn len(&self, path: &Path) -> io::Result<u64> {
        Ok(self.files.call(path, || fs::metadata(path))?.len())
    }

    /// Past the handles: a start reads tens of thousands of small files. Their one block is read on this
    /// thread, like their names: handing that over would cost more than waiting for it.
    async fn read(&self, path: &Path, len_max: u32) -> io::Result<Bytes> {
        let mut bytes = BytesMut::new();
        let first_read = {
            let file = self.system().open_to_look(path)?;
            let calls = FileCalls { system: self.system(), file: &file };
            transfer::fill_from_device(&calls, 0, SMALL_BYTES.min(len_max), &mut bytes)
        };
        if first_read.is_ok() && bytes.len() < SMALL_BYTES as usize {
            return Ok(bytes.freeze());
        }

        self.open(path, Open::Existing)?.read_at(0, len_max).await
    }

    async fn read_foreign(&self, path: &Path, len_max: u32) -> io::Result<Bytes> {
        let path = path.to_owned();
        let system = self.system();
        let read = move || {
            let file = system.open_to_look(&path)?;
            let mut bytes = Vec::new();
            io::Read::read_to_end(&mut io::Read::take(file, len_max.into()), &mut bytes)?;
            Ok(bytes.into())
        };
        tokio::task::spawn_blocking(read).await?
    }

    fn modified_ms(&self, path: &Path) -> io::Result<i64> {
        let ms = |age: std::time::Duration| i64::try_from(age.as_millis()).unwrap_or(i64::MAX);
        let modified = self.files.call(path, || fs::metadata(path))?.modified()?;
        Ok(match modified.duration_since(UNIX_EPOCH) {
            Ok(after) => ms(after),
            Err(before) => -ms(before.duration()),
        })
    }

    fn space(&self, dir: &Path) -> io::Result<Space> {
        let found = self.files.call(dir, || rustix::fs::statvfs(dir))?;
        if found.f_blocks == 0 {
            let why = "the file system does not tell its size";
            return Err(io::Error::new(io::ErrorKind::Unsupported, why));
        }

        Ok(Space {
            total_bytes: found.f_blocks.saturating_mul(found.f_frsize),
            usable_bytes: found.f_bavail.saturating_mul(found.f_frsize),
            // File systems that make room for them as they go count none.
            usable_files: if found.f_files == 0 { u64::MAX } else { found.f_favail },
        })
    }

    /// There may be thousands of directories, so only those are looked at that can lead elsewhere: links and
    /// mount points.
    fn foreign_dirs(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        let home = fs::metadata(dir)?.dev();
        let mounted = self.system().names_of_mount_points();
        let mut found = Vec::new();
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            let may_be_mounted =
                || mounted.as_ref().is_none_or(|names| names.contains(&entry.file_name()));
            if (entry.file_type()?.is_symlink() || may_be_mounted())
                && fs::metadata(entry.path()).is_ok_and(|at| at.is_dir() && at.dev() != home)
            {
                found.push(entry.path());
            }
        }
        Ok(found)
    }

    fn check_calls(&self, dir: &Path) -> io::Result<()> {
        self.files.call(dir, || self.system().check_calls(dir))
    }

    fn remote_file_system(&self, dir: &Path) -> Option<&'static str> {
        self.files.call(dir, || self.system().remote_file_system(dir))
    }

    fn is_open_to_others(&self, dir: &Path) -> io::Result<bool> {
        self.files.call(dir, || super::private::is_open_to_others(dir))
    }

    fn lock(&self, path: &Path) -> io::Result<TokioLock> {
        let lock = TokioLock::take_on(self.system(), path)?;
        // The directory will be written soon, and must learn of failed write-backs from now on.
        self.files.root(path.parent().unwrap_or(Path::new("")))?;
        Ok(lock)
    }

    async fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.files.sync_dir(dir).await
    }

    fn has_syncfs(&self, dir: &Path) -> bool {
        self.files.root(dir).is_ok_and(|root| root.has_syncfs)
    }

    async fn sync_all(&self, dir: &Path) -> io::Result<()> {
        let root = self.files.root(dir)?;
        if !root.has_syncfs {
            let sync_each = || {
                let (dir, checked) = (dir.to_owned(), root.clone());
                root.permits.file_system.run(move || {
                    sync_below(&dir)?;
                    Ok(checked.wait_for_failure()?)
                })
            };
            return self.files.sync_with_descriptor(sync_each).await;
        }
        self.files.sync_all(root).await
    }
}

/// Syncs each file and directory below `dir`. What is removed meanwhile needs no sync.
fn sync_below(dir: &Path) -> io::Result<()> {
    let is_removed = |error: &io::Error| error.kind() == io::ErrorKind::NotFound;
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let synced = match path.is_dir() {
            true => sync_below(&path),
            false => fs::File::open(&path).and_then(|file| file.sync_data()),
        };
        synced.or_else(|error| if is_removed(&error) { Ok(()) } else { Err(error) })?;
    }
    fs::File::open(dir)?.sync_all()
}

#[derive(Clone)]
pub struct TokioFile(Arc<Handle>);

impl TokioFile {
    pub fn descriptor(&self) -> io::Result<Arc<fs::File>> {
        self.0.descriptor()
    }

    pub(super) fn system(&self) -> &'static dyn System {
        self.0.system()
    }
}

impl File for TokioFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.0.descriptor()?.metadata()?.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let descriptor = self.0.descriptor_to_write()?;
        let outcome = self.0.call(|| descriptor.set_len(len));
        self.0.wrote(descriptor, None);
        outcome
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        let descriptor = self.0.descriptor_to_write()?;
        let allocated = self.0.call(|| self.system().allocate(&descriptor, len));
        self.0.wrote(descriptor, None);
        match allocated {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => write_zeroes(self, len),
            allocated => allocated,
        }
    }

    fn write_at(&self, at: u64, parts: &[IoSlice<'_>]) -> io::Result<()> {
        let descriptor = self.0.descriptor_to_write()?;
        let mut calls = FileCalls { system: self.system(), file: &descriptor };
        let outcome = self.0.call(|| transfer::write_all(&mut calls, at, parts));
        let len: u64 = parts.iter().map(|part| part.len() as u64).sum();
        self.0.wrote(descriptor, Some(at..at.saturating_add(len)));
        outcome
    }

    fn try_read_at(&self, at: u64, len_max: u32, into: &mut BytesMut) -> io::Result<Option<u32>> {
        let descriptor = self.0.descriptor()?;
        let calls = FileCalls { system: self.system(), file: &descriptor };
        Ok(transfer::read_cached(&calls, at, len_max, into))
    }

    async fn read_at(&self, at: u64, len_max: u32) -> io::Result<Bytes> {
        let descriptor = self.0.descriptor()?;
        let remaining = descriptor.metadata()?.len().saturating_sub(at);
        let len_max = u32::try_from(remaining).map_or(len_max, |remaining| remaining.min(len_max));
        let mut bytes = BytesMut::with_capacity(len_max as usize);
        let system = self.system();
        let permits = self.0.permits();

        // Even a read from the cache alone starts the read-ahead, unless it is far from the last.
        let is_bulk = len_max > READ_AHEAD_FOR_BYTES_MAX && permits.bulk.is_in_force();
        let end = at + u64::from(len_max);
        let is_cold = is_bulk && !system.are_cached(&descriptor, end - 1..end);
        let calls = FileCalls { system, file: &descriptor };
        let mut is_whole = !is_cold && transfer::fill_from_cache(&calls, at, len_max, &mut bytes);

        while !is_whole {
            let read_len = bytes.len() as u32;
            let piece = permits.bulk.take((len_max - read_len).into()).await;
            let len = piece.as_ref().map_or(len_max, |piece| read_len + piece.bytes() as u32);

            let handle = self.0.clone();
            let descriptor = descriptor.clone();
            let read = move || {
                let _under_way = piece;
                // A file that was removed has only its first descriptor.
                let own = is_bulk.then(|| handle.open_again().ok()).flatten();
                own.iter().for_each(|own| system.stop_read_ahead(own));

                let calls = FileCalls { system, file: own.as_ref().unwrap_or(&descriptor) };
                transfer::fill_from_device(&calls, at, len, &mut bytes).map(|()| bytes)
            };
            bytes = permits.reads.run(read).await?;
            // The file may have been truncated meanwhile.
            is_whole = len == len_max || bytes.len() < len as usize;
        }
        Ok(bytes.freeze())
    }

    async fn read_plainly(&self, at: u64, len_max: u32) -> io::Result<Bytes> {
        let descriptor = self.0.descriptor()?;
        let system = self.system();

        let read = move || {
            let mut bytes = BytesMut::with_capacity(len_max as usize);
            let calls = FileCalls { system, file: &descriptor };
            transfer::fill_from_device(&calls, at, len_max, &mut bytes).map(|()| bytes.freeze())
        };
        self.0.permits().reads.run(read).await
    }

    fn drop_cache(&self) -> io::Result<()> {
        self.system().drop_pages(&*self.0.descriptor()?, None)
    }

    fn evict(&self, bytes: Range<u64>) {
        let Ok(descriptor) = self.0.descriptor() else { return };
        let system = self.system();

        // Linux keeps pages that are not synced, and a failure only leaves the others in the cache.
        self.0.runtime().spawn_blocking(move || system.drop_pages(&descriptor, Some(bytes)));
    }

    async fn sync(&self) -> io::Result<()> {
        self.0.sync().await
    }

    async fn sync_ahead_of_bulk(&self) -> io::Result<()> {
        self.0.permits().bulk.run_small_sync(self.0.sync()).await
    }

    fn needs_write_out(&self) -> bool {
        self.0.needs_write_out()
    }

    async fn write_out(&self) {
        self.0.write_out().await;
    }

    async fn write_back(&self) {
        // After a failure the sync writes the rest, or reports why it cannot.
        _ = self.0.write_unsent().await;
    }

    async fn sync_prefix(&self, end: u64) -> io::Result<()> {
        self.0.sync_prefix(end).await
    }
}

/// The single reads and writes of one descriptor.
struct FileCalls<'a> {
    system: &'static dyn System,
    file: &'a fs::File,
}

impl ReadCall for FileCalls<'_> {
    fn read(&self, at: u64, len_max: u32, into: &mut BytesMut, source: Source) -> io::Result<u32> {
        into.reserve(len_max as usize);
        let spare = &mut into.spare_capacity_mut()[..len_max as usize];
        let count = self.system.read_at(self.file, spare, at, source)?;

        // SAFETY: `System` promises that it has filled that many bytes behind the old length.
        unsafe { into.set_len(into.len() + count) };
        Ok(count as u32)
    }
}

impl WriteCall for FileCalls<'_> {
    fn write(&mut self, at: u64, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        match rustix::io::pwritev(self.file, parts, at) {
            Err(error) if is_missing(error) => Ok(rustix::io::pwrite(self.file, &parts[0], at)?),
            outcome => Ok(outcome?),
        }
    }
}

#[cfg(test)]
mod tests {
    use ottla_testkit::disk_conformance as conformance;
    use tempfile::TempDir;

    use super::*;
    use crate::sys::portable::Portable;

    /// A disk with room for four descriptors.
    fn disk() -> (TokioDisk, TempDir) {
        let disk = TokioDisk::new(runtime::Handle::current(), 4);
        (disk, tempfile::tempdir().unwrap())
    }

    fn write(file: &TokioFile, at: u64, text: &str) {
        file.write_at(at, &[IoSlice::new(text.as_bytes())]).unwrap();
    }

    async fn text(file: &TokioFile) -> String {
        String::from_utf8(file.read_at(0, 1 << 20).await.unwrap().to_vec()).unwrap()
    }

    #[tokio::test]
    async fn it_does_what_every_disk_does() {
        let (disk, dir) = disk();
        conformance::check(&disk, dir.path()).await;
    }

    #[tokio::test]
    async fn it_does_the_same_with_portable_calls() {
        let disk = TokioDisk::on_system(&Portable, runtime::Handle::current(), 4);
        conformance::check(&disk, tempfile::tempdir().unwrap().path()).await;
    }

    #[tokio::test]
    async fn without_syncfs_every_file_below_is_synced() {
        let (disk, dir) = disk();
        disk.create_dir_all(&dir.path().join("t-0")).unwrap();
        write(&disk.open(&dir.path().join("t-0/log"), Open::New).unwrap(), 0, "kept");
        std::os::unix::fs::symlink("nowhere", dir.path().join("broken")).unwrap();
        sync_below(dir.path()).unwrap();
        assert_eq!(sync_below(Path::new("/nowhere")).unwrap_err().kind(), io::ErrorKind::NotFound);
        // Answers every syncfs with success.
        assert!(!disk.has_syncfs(Path::new("/proc")));
    }

    #[tokio::test]
    async fn a_read_from_the_device_brings_the_same_bytes() {
        let (disk, dir) = disk();
        let file = disk.open(&dir.path().join("log"), Open::New).unwrap();
        let line = "a line of thirty-two characters\n".repeat(4 << 10);
        write(&file, 0, &line);
        file.sync().await.unwrap();
        file.drop_cache().unwrap();
        assert_eq!(file.read_at(0, line.len() as u32).await.unwrap(), line);
    }

    #[tokio::test]
    async fn beside_small_syncs_a_large_file_is_written_and_read_in_pieces() {
        let (disk, dir) = disk();
        let [journal, file] =
            ["journal", "log"].map(|name| disk.open(&dir.path().join(name), Open::New).unwrap());
        let lines: String = (0..400_000).map(|line| format!("{line}\n")).collect();
        write(&file, 0, &lines);
        assert!(!file.needs_write_out(), "the disk has nothing else to do");

        write(&journal, 0, "a small append");
        journal.sync_ahead_of_bulk().await.unwrap();
        assert!(file.needs_write_out() && !journal.needs_write_out());
        file.write_out().await;
        assert!(!file.needs_write_out());

        file.sync().await.unwrap();
        file.drop_cache().unwrap();
        assert!(file.read_at(7, u32::MAX).await.unwrap() == lines[7..]);
    }

    #[tokio::test]
    async fn the_sync_of_a_prefix_leaves_later_appends_to_the_next_sync() {
        let (disk, dir) = disk();
        let _lock = disk.lock(&dir.path().join(".lock")).unwrap();
        let [journal, file] =
            ["journal", "log"].map(|name| disk.open(&dir.path().join(name), Open::New).unwrap());
        journal.sync_ahead_of_bulk().await.unwrap();
        let half = "a line of thirty-two characters\n".repeat(4 << 10);
        write(&file, 0, &half);
        file.write_back().await;
        assert!(!file.needs_write_out());

        write(&file, half.len() as u64, &half);
        file.sync_prefix(half.len() as u64).await.unwrap();
        assert_eq!(file.needs_write_out(), disk.has_syncfs(dir.path()));

        file.drop_cache().unwrap();
        assert_eq!(text(&file).await, half.repeat(2));
    }

    #[test]
    fn an_eviction_loses_no_byte_whether_it_is_synced_or_not() {
        let runtime =
            runtime::Builder::new_current_thread().max_blocking_threads(1).build().unwrap();
        runtime.block_on(async {
            let (disk, dir) = disk();
            let file = disk.open(&dir.path().join("log"), Open::New).unwrap();
            let half = "a line of thirty-two characters\n".repeat(4 << 10);
            write(&file, 0, &half);
            file.sync().await.unwrap();
            write(&file, half.len() as u64, &half);

            file.evict(0..2 * half.len() as u64);
            // The one thread takes its work in order.
            tokio::task::spawn_blocking(|| ()).await.unwrap();
            assert_eq!(text(&file).await, half.repeat(2));
        });
    }

    #[tokio::test]
    async fn a_full_disk_and_a_failed_sync_are_errors() {
        let (disk, _dir) = disk();
        let full = disk.open(Path::new("/dev/full"), Open::Existing).unwrap();
        let error = full.write_at(0, &[IoSlice::new(b"x")]).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
        assert!(full.sync().await.is_err(), "no device to sync");
        let none = Path::new("/proc/no such directory");
        assert!(disk.sync_dir(none).await.is_err());
        assert!(disk.sync_all(none).await.is_err());
    }

    #[tokio::test]
    async fn a_hundred_files_live_on_four_descriptors() {
        let (disk, dir) = disk();
        let mut files = Vec::new();
        for n in 0..100 {
            let file = disk.open(&dir.path().join(n.to_string()), Open::New).unwrap();
            write(&file, 0, &format!("file {n}"));
            file.sync().await.unwrap();
            files.push(file);
            assert!(disk.files.open_count() <= 4);
        }
        for (n, file) in files.iter().enumerate().rev() {
            assert_eq!(text(file).await, format!("file {n}"));
            assert!(disk.files.open_count() <= 4);
        }
        drop(files);
        assert_eq!(disk.files.open_count(), 0);
    }

    #[tokio::test]
    async fn a_file_that_is_read_again_is_still_open_until_it_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let disk = TokioDisk::new(runtime::Handle::current(), 32);
        let [path, other] = ["log", "log.swap"].map(|name| dir.path().join(name));
        write(&disk.open(&path, Open::New).unwrap(), 0, "old");
        write(&disk.open(&other, Open::New).unwrap(), 0, "new");
        for _ in 0..3 {
            assert_eq!(text(&disk.open(&path, Open::Existing).unwrap()).await, "old");
            assert_eq!(disk.files.open_count(), 1);
        }
        disk.rename(&other, &path).unwrap();
        assert_eq!(disk.files.open_count(), 0, "the space of a replaced file is free");
        assert_eq!(text(&disk.open(&path, Open::Existing).unwrap()).await, "new");
        let open_and_remove = |path: &Path| {
            disk.open(path, Open::Existing)?;
            fs::remove_file(path)
        };
        disk.files.remove(&path, open_and_remove).unwrap();
        assert_eq!(disk.files.open_count(), 0);
        let removed = disk.open(&path, Open::Existing);
        assert_eq!(removed.err().unwrap().kind(), io::ErrorKind::NotFound);
        write(&disk.open(&path, Open::New).unwrap(), 0, "last");
        disk.open(&path, Open::Existing).unwrap();
        let files = Arc::downgrade(&disk.files);
        drop(disk);
        assert!(files.upgrade().is_none(), "nothing stays open without a disk");
    }

    #[tokio::test]
    async fn unsynced_files_keep_their_descriptors_until_a_sync_covers_them() {
        let (disk, dir) = disk();
        let open = |n: u32| disk.open(&dir.path().join(n.to_string()), Open::OrCreate).unwrap();
        let files: Vec<TokioFile> = (0..20).map(open).collect();
        files.iter().for_each(|file| write(file, 0, "unsynced"));
        let clean: Vec<TokioFile> = (100..120).map(open).collect();
        assert!(disk.files.open_count() >= 20);
        disk.sync_all(dir.path()).await.unwrap();
        write(&files[7], 0, "again");
        drop((0..200).map(open).collect::<Vec<_>>());
        assert!(disk.files.open_count() <= 4);
        assert!(files[7].0.is_open(), "written after the sync");
        files[7].sync().await.unwrap();
        drop((0..200).map(open).collect::<Vec<_>>());
        assert!(!files[7].0.is_open());
        assert_eq!(text(&files[7]).await, "againced");
        drop(clean);
    }

    #[tokio::test]
    async fn an_open_file_stays_open_under_its_new_name() {
        let (disk, dir) = disk();
        disk.create_dir_all(&dir.path().join("a/b")).unwrap();
        let at = |name: &str| dir.path().join(name);
        let file = disk.open(&at("a/b/log"), Open::New).unwrap();
        let beside = disk.open(&at("a-1"), Open::New).unwrap();
        write(&file, 0, "moved");
        write(&beside, 0, "beside");
        disk.sync_all(dir.path()).await.unwrap();
        let push_out = || {
            for n in 0..50 {
                disk.open(&at(&n.to_string()), Open::OrCreate).unwrap();
            }
            let others: Vec<_> =
                (0..50).map(|n| disk.open(&at(&n.to_string()), Open::Existing).unwrap()).collect();
            assert!(!file.0.is_open() && !beside.0.is_open());
            drop(others);
        };
        push_out();
        disk.rename(&at("a"), &at("c")).unwrap();
        assert_eq!(text(&file).await, "moved");
        push_out();
        disk.rename(&at("c/b/log"), &at("log")).unwrap();
        disk.rename(&at("c"), &at("d")).unwrap();
        assert_eq!(text(&file).await, "moved");
        assert_eq!(text(&beside).await, "beside");
        assert!(disk.rename(&at("nothing"), &at("log")).is_err());
        assert_eq!(text(&file).await, "moved", "a rename that failed changed nothing");
    }

    #[tokio::test]
    async fn unsynced_files_live_on_few_descriptors_where_a_sync_of_all_tells_of_failures() {
        let (disk, dir) = disk();
        let _lock = disk.lock(&dir.path().join(".lock")).unwrap();
        disk.create_dir_all(&dir.path().join("log")).unwrap();
        let open =
            |n: u32| disk.open(&dir.path().join(format!("log/{n}")), Open::OrCreate).unwrap();
        let files: Vec<TokioFile> = (0..100).map(open).collect();
        // On overlayfs, as in a container, each unsynced file must keep its descriptor.
        let open_max = if disk.has_syncfs(dir.path()) { 4 } else { files.len() };
        for round in ["one", "two"] {
            for file in &files {
                write(file, 0, round);
                assert!(disk.files.open_count() <= open_max);
            }
        }
        for file in &files {
            file.sync().await.unwrap();
            assert_eq!(text(file).await, "two");
            assert!(disk.files.open_count() <= open_max);
        }
    }

    #[tokio::test]
    async fn nobody_who_opens_or_renames_waits_for_a_removal() {
        let (disk, dir) = disk();
        let path = dir.path().join("log");
        let file = disk.open(&path, Open::New).unwrap();
        let removed = disk.files.remove(&path, |path| {
            disk.open(&dir.path().join("next"), Open::New)?;
            disk.rename(&dir.path().join("next"), &dir.path().join("last"))?;
            write(&file, 0, "readable");
            fs::remove_file(path)
        });
        assert!(removed.unwrap(), "somebody has it open");
        assert_eq!(text(&file).await, "readable");
    }

    #[tokio::test]
    async fn a_large_file_is_discarded_and_stays_with_its_readers() {
        let (disk, dir) = disk();
        let paths = ["read", "unread"].map(|name| dir.path().join(name));
        let [read, unread] = paths.each_ref().map(|path| disk.open(path, Open::New).unwrap());
        for file in [&read, &unread] {
            file.set_len(100 << 20).unwrap();
            write(file, 99 << 20, "the end");
        }
        drop(unread);
        for path in &paths {
            disk.remove_large(path).await.unwrap();
            assert!(!disk.exists(path).unwrap());
        }
        assert_eq!(read.read_at(99 << 20, 7).await.unwrap(), "the end");
        assert_eq!(disk.remove_large(&paths[0]).await.unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[tokio::test]
    async fn a_removed_or_replaced_file_stays_readable() {
        let (disk, dir) = disk();
        let at = |name: &str| dir.path().join(name);
        disk.create_dir_all(&at("sub")).unwrap();
        let names = ["removed", "replaced", "sub/with its directory"];
        let old: Vec<TokioFile> =
            names.iter().map(|name| disk.open(&at(name), Open::New).unwrap()).collect();
        old.iter().for_each(|file| write(file, 0, "old"));
        let new = disk.open(&at("new"), Open::New).unwrap();
        write(&new, 0, "new");
        disk.sync_all(dir.path()).await.unwrap();
        let push_out = || {
            let open = |n| disk.open(&at(&format!("{n}")), Open::OrCreate).unwrap();
            drop((0..50).map(open).collect::<Vec<_>>());
        };
        push_out();
        assert!(!old.iter().any(|file| file.0.is_open()));
        disk.remove(&at("removed")).unwrap();
        disk.rename(&at("new"), &at("replaced")).unwrap();
        disk.remove_dir_all(&at("sub")).unwrap();
        push_out();
        for file in &old {
            assert_eq!(text(file).await, "old");
            file.sync().await.unwrap();
        }
        assert_eq!(text(&new).await, "new");
        assert_eq!(text(&disk.open(&at("replaced"), Open::Existing).unwrap()).await, "new");
        assert!(!disk.exists(&at("removed")).unwrap());
        drop(old);
        assert!(disk.files.open_count() <= 4);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn handles_may_be_used_from_many_threads_while_descriptors_come_and_go() {
        let (disk, dir) = disk();
        let tasks: Vec<_> = (0..8)
            .map(|task| {
                let (disk, dir) = (disk.clone(), dir.path().to_owned());
                tokio::spawn(async move {
                    let path = |n: u32| dir.join(format!("{task}-{n}"));
                    let open = |n| disk.open(&path(n), Open::New).unwrap();
                    let files: Vec<TokioFile> = (0..8).map(open).collect();
                    for round in 0..20 {
                        for (n, file) in files.iter().enumerate() {
                            write(file, 0, &format!("{task} {n} {round:02}"));
                            file.sync().await.unwrap();
                        }
                        let (from, to) = (dir.join(format!("{task}-0")), dir.join("moved"));
                        let moved = to.with_extension(task.to_string());
                        disk.rename(&from, &moved).unwrap();
                        for (n, file) in files.iter().enumerate() {
                            assert_eq!(text(file).await, format!("{task} {n} {round:02}"));
                        }
                        disk.rename(&moved, &from).unwrap();
                    }
                })
            })
            .collect();
        for task in tasks {
            task.await.unwrap();
        }
        assert_eq!(disk.files.open_count(), 0);
    }

    #[tokio::test]
    async fn a_link_is_listed_as_what_it_leads_to() {
        let (disk, dir) = disk();
        disk.create_dir_all(&dir.path().join("a")).unwrap();
        std::os::unix::fs::symlink("a", dir.path().join("link")).unwrap();
        let found = disk.list(dir.path()).unwrap();
        assert!(found.iter().all(|entry| entry.is_dir), "{found:?}");
    }
}
