//! Any `Disk` and its files behind concrete types.

use std::any::Any;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use super::{Boxed, Erased};
use crate::env::disk::{Disk, Entry, File, Open, SleepingCalls, Space};

#[derive(Clone)]
pub struct DynDisk(Arc<dyn DiskObject>);

#[derive(Clone)]
pub struct DynFile(Arc<dyn FileObject>);

type DynLock = Box<dyn Send + Sync>;

impl DynDisk {
    pub(super) fn new(disk: impl Disk) -> DynDisk {
        DynDisk(Arc::new(Erased(disk)))
    }
}

impl DynFile {
    pub(super) fn downcast<F: File>(&self) -> &F {
        let file: &dyn Any = &*self.0;
        &file.downcast_ref::<Erased<F>>().expect("a file is sent by the Env that opened it").0
    }
}

impl Disk for DynDisk {
    type File = DynFile;
    type Lock = DynLock;

    fn open(&self, path: &Path, how: Open) -> io::Result<DynFile> {
        self.0.open(path, how)
    }

    fn lock(&self, path: &Path) -> io::Result<DynLock> {
        self.0.lock(path)
    }

    async fn run_detached(&self, calls: Box<dyn FnOnce() + Send>) {
        self.0.run_detached(calls).await;
    }

    fn may_block<R>(&self, call: impl FnOnce() -> R) -> R {
        let mut call = Some(call);
        let mut result = None;
        self.0.may_block(&mut || result = call.take().map(|call| call()));
        result.expect("the disk makes the call once")
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.0.create_dir_all(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.remove(path)
    }

    async fn remove_large(&self, path: &Path) -> io::Result<()> {
        self.0.remove_large(path).await
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.0.remove_dir_all(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<Entry>> {
        self.0.list(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.0.exists(path)
    }

    fn len(&self, path: &Path) -> io::Result<u64> {
        self.0.len(path)
    }

    async fn read(&self, path: &Path, len_max: u32) -> io::Result<Bytes> {
        self.0.read(path, len_max).await
    }

    async fn read_foreign(&self, path: &Path, len_max: u32) -> io::Result<Bytes> {
        self.0.read_foreign(path, len_max).await
    }

    fn modified_ms(&self, path: &Path) -> io::Result<i64> {
        self.0.modified_ms(path)
    }

    fn space(&self, dir: &Path) -> io::Result<Space> {
        self.0.space(dir)
    }

    fn foreign_dirs(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        self.0.foreign_dirs(dir)
    }

    fn check_calls(&self, dir: &Path) -> io::Result<()> {
        self.0.check_calls(dir)
    }

    fn remote_file_system(&self, dir: &Path) -> Option<&'static str> {
        self.0.remote_file_system(dir)
    }

    fn is_open_to_others(&self, dir: &Path) -> io::Result<bool> {
        self.0.is_open_to_others(dir)
    }

    async fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.sync_dir(dir).await
    }

    fn has_syncfs(&self, dir: &Path) -> bool {
        self.0.has_syncfs(dir)
    }

    fn sleeping_calls(&self, dir: &Path) -> Option<SleepingCalls> {
        self.0.sleeping_calls(dir)
    }

    async fn sync_all(&self, dir: &Path) -> io::Result<()> {
        self.0.sync_all(dir).await
    }
}

impl File for DynFile {
    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn is_empty(&self) -> io::Result<bool> {
        self.0.is_empty()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.0.allocate(len)
    }

    fn write_at(&self, at: u64, parts: &[IoSlice<'_>]) -> io::Result<()> {
        self.0.write_at(at, parts)
    }

    fn try_read_at(&self, at: u64, len_max: u32, into: &mut BytesMut) -> io::Result<Option<u32>> {
        self.0.try_read_at(at, len_max, into)
    }

    fn read_at(&self, at: u64, len_max: u32) -> impl Future<Output = io::Result<Bytes>> + Send {
        self.0.read_at(at, len_max)
    }

    fn read_plainly(
        &self,
        at: u64,
        len_max: u32,
    ) -> impl Future<Output = io::Result<Bytes>> + Send {
        self.0.read_plainly(at, len_max)
    }

    fn drop_cache(&self) -> io::Result<()> {
        self.0.drop_cache()
    }

    fn evict(&self, bytes: Range<u64>) {
        self.0.evict(bytes);
    }

    fn sync(&self) -> impl Future<Output = io::Result<()>> + Send {
        self.0.sync()
    }

    fn sync_ahead_of_bulk(&self) -> impl Future<Output = io::Result<()>> + Send {
        self.0.sync_ahead_of_bulk()
    }

    fn needs_write_out(&self) -> bool {
        self.0.needs_write_out()
    }

    fn write_out(&self) -> impl Future<Output = ()> + Send {
        self.0.write_out()
    }

    fn write_back(&self) -> impl Future<Output = ()> + Send {
        self.0.write_back()
    }

    fn sync_prefix(&self, end: u64) -> impl Future<Output = io::Result<()>> + Send {
        self.0.sync_prefix(end)
    }
}

trait DiskObject: Send + Sync {
    fn open(&self, path: &Path, how: Open) -> io::Result<DynFile>;
    fn lock(&self, path: &Path) -> io::Result<DynLock>;
    fn may_block(&self, call: &mut dyn FnMut());
    fn run_detached(&self, calls: Box<dyn FnOnce() + Send>) -> Boxed<'_, ()>;
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    fn remove(&self, path: &Path) -> io::Result<()>;
    fn remove_large<'a>(&'a self, path: &'a Path) -> Boxed<'a, io::Result<()>>;
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;
    fn list(&self, dir: &Path) -> io::Result<Vec<Entry>>;
    fn exists(&self, path: &Path) -> io::Result<bool>;
    fn len(&self, path: &Path) -> io::Result<u64>;
    fn read<'a>(&'a self, path: &'a Path, len_max: u32) -> Boxed<'a, io::Result<Bytes>>;
    fn read_foreign<'a>(&'a self, path: &'a Path, len_max: u32) -> Boxed<'a, io::Result<Bytes>>;
    fn modified_ms(&self, path: &Path) -> io::Result<i64>;
    fn space(&self, dir: &Path) -> io::Result<Space>;
    fn foreign_dirs(&self, dir: &Path) -> io::Result<Vec<PathBuf>>;
    fn check_calls(&self, dir: &Path) -> io::Result<()>;
    fn remote_file_system(&self, dir: &Path) -> Option<&'static str>;
    fn is_open_to_others(&self, dir: &Path) -> io::Result<bool>;
    fn sync_dir<'a>(&'a self, dir: &'a Path) -> Boxed<'a, io::Result<()>>;
    fn has_syncfs(&self, dir: &Path) -> bool;
    fn sleeping_calls(&self, dir: &Path) -> Option<SleepingCalls>;
    fn sync_all<'a>(&'a self, dir: &'a Path) -> Boxed<'a, io::Result<()>>;
}

impl<D: Disk> DiskObject for Erased<D> {
    fn open(&self, path: &Path, how: Open) -> io::Result<DynFile> {
        Ok(DynFile(Arc::new(Erased(self.0.open(path, how)?))))
    }

    fn lock(&self, path: &Path) -> io::Result<DynLock> {
        Ok(Box::new(self.0.lock(path)?))
    }

    fn run_detached(&self, calls: Box<dyn FnOnce() + Send>) -> Boxed<'_, ()> {
        Box::pin(self.0.run_detached(calls))
    }

    fn may_block(&self, call: &mut dyn FnMut()) {
        self.0.may_block(call);
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.0.create_dir_all(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.remove(path)
    }

    fn remove_large<'a>(&'a self, path: &'a Path) -> Boxed<'a, io::Result<()>> {
        Box::pin(self.0.remove_large(path))
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.0.remove_dir_all(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<Entry>> {
        self.0.list(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.0.exists(path)
    }

    fn len(&self, path: &Path) -> io::Result<u64> {
        self.0.len(path)
    }

    fn read<'a>(&'a self, path: &'a Path, len_max: u32) -> Boxed<'a, io::Result<Bytes>> {
        Box::pin(self.0.read(path, len_max))
    }

    fn read_foreign<'a>(&'a self, path: &'a Path, len_max: u32) -> Boxed<'a, io::Result<Bytes>> {
        Box::pin(self.0.read_foreign(path, len_max))
    }

    fn modified_ms(&self, path: &Path) -> io::Result<i64> {
        self.0.modified_ms(path)
    }

    fn space(&self, dir: &Path) -> io::Result<Space> {
        self.0.space(dir)
    }

    fn foreign_dirs(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        self.0.foreign_dirs(dir)
    }

    fn check_calls(&self, dir: &Path) -> io::Result<()> {
        self.0.check_calls(dir)
    }

    fn remote_file_system(&self, dir: &Path) -> Option<&'static str> {
        self.0.remote_file_system(dir)
    }

    fn is_open_to_others(&self, dir: &Path) -> io::Result<bool> {
        self.0.is_open_to_others(dir)
    }

    fn sync_dir<'a>(&'a self, dir: &'a Path) -> Boxed<'a, io::Result<()>> {
        Box::pin(self.0.sync_dir(dir))
    }

    fn has_syncfs(&self, dir: &Path) -> bool {
        self.0.has_syncfs(dir)
    }

    fn sleeping_calls(&self, dir: &Path) -> Option<SleepingCalls> {
        self.0.sleeping_calls(dir)
    }

    fn sync_all<'a>(&'a self, dir: &'a Path) -> Boxed<'a, io::Result<()>> {
        Box::pin(self.0.sync_all(dir))
    }
}

trait FileObject: Any + Send + Sync {
    fn len(&self) -> io::Result<u64>;
    fn is_empty(&self) -> io::Result<bool>;
    fn set_len(&self, len: u64) -> io::Result<()>;
    fn allocate(&self, len: u64) -> io::Result<()>;
    fn write_at(&self, at: u64, parts: &[IoSlice<'_>]) -> io::Result<()>;
    fn try_read_at(&self, at: u64, len_max: u32, into: &mut BytesMut) -> io::Result<Option<u32>>;
    fn read_at(&self, at: u64, len_max: u32) -> Boxed<'_, io::Result<Bytes>>;
    fn read_plainly(&self, at: u64, len_max: u32) -> Boxed<'_, io::Result<Bytes>>;
    fn drop_cache(&self) -> io::Result<()>;
    fn evict(&self, bytes: Range<u64>);
    fn sync(&self) -> Boxed<'_, io::Result<()>>;
    fn sync_ahead_of_bulk(&self) -> Boxed<'_, io::Result<()>>;
    fn needs_write_out(&self) -> bool;
    fn write_out(&self) -> Boxed<'_, ()>;
    fn write_back(&self) -> Boxed<'_, ()>;
    fn sync_prefix(&self, end: u64) -> Boxed<'_, io::Result<()>>;
}

impl<F: File> FileObject for Erased<F> {
    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn is_empty(&self) -> io::Result<bool> {
        self.0.is_empty()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.0.allocate(len)
    }

    fn write_at(&self, at: u64, parts: &[IoSlice<'_>]) -> io::Result<()> {
        self.0.write_at(at, parts)
    }

    fn try_read_at(&self, at: u64, len_max: u32, into: &mut BytesMut) -> io::Result<Option<u32>> {
        self.0.try_read_at(at, len_max, into)
    }

    fn read_at(&self, at: u64, len_max: u32) -> Boxed<'_, io::Result<Bytes>> {
        Box::pin(self.0.read_at(at, len_max))
    }

    fn read_plainly(&self, at: u64, len_max: u32) -> Boxed<'_, io::Result<Bytes>> {
        Box::pin(self.0.read_plainly(at, len_max))
    }

    fn drop_cache(&self) -> io::Result<()> {
        self.0.drop_cache()
    }

    fn evict(&self, bytes: Range<u64>) {
        self.0.evict(bytes);
    }

    fn sync(&self) -> Boxed<'_, io::Result<()>> {
        Box::pin(self.0.sync())
    }

    fn sync_ahead_of_bulk(&self) -> Boxed<'_, io::Result<()>> {
        Box::pin(self.0.sync_ahead_of_bulk())
    }

    fn needs_write_out(&self) -> bool {
        self.0.needs_write_out()
    }

    fn write_out(&self) -> Boxed<'_, ()> {
        Box::pin(self.0.write_out())
    }

    fn write_back(&self) -> Boxed<'_, ()> {
        Box::pin(self.0.write_back())
    }

    fn sync_prefix(&self, end: u64) -> Boxed<'_, io::Result<()>> {
        Box::pin(self.0.sync_prefix(end))
    }
}
