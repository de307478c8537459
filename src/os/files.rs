//! Keeps the number of open files below a limit.
//!
//! A handle has the directory and the name of its file, and opens the file again if its descriptor was
//! taken away. Renames and removals also go through this code, so that a handle always finds the same file.
//! When a directory is renamed, its handles follow. When a file is removed or replaced, its handles keep
//! their descriptors, because the file has no name any more.
//!
//! Each directory has a lock, which is held only while names in it are looked up or changed. A file is
//! unlinked after the lock was released.
//!
//! The kernel reports a failed write-back only to descriptors that were open at that time. A later
//! descriptor could sync "successfully" although data was lost. So files with unsynced writes keep their
//! descriptors if possible. If not, the next sync of such a file is a sync of its whole file system,
//! through a descriptor that is always open, and gets every error. Where no such sync can be trusted,
//! `shortage` syncs a file before it closes it.
//!
//! `eviction` chooses which descriptor to take. The order of locks is names, state, clock. While the clock is
//! locked, the state of another handle is only tried.

use std::collections::{BTreeMap, VecDeque};
use std::ffi::OsStr;
use std::ops::{Bound, Range};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Once, OnceLock, RwLock, RwLockWriteGuard, Weak};
use std::{fs, io};

use ottla_base::env::disk::Open;
use rustix::io::Errno;
use tokio::runtime;

use self::write_out::Unsent;
use super::WorkerThreads;
use super::blocking::BlockingCalls;
use super::permits::Permits;
use super::sys::System;

mod discard;
mod eviction;
mod shortage;
mod write_out;

/// A reader that catches up needs the same two files for each fetch. So the latest ones stay open.
const RECENT_MAX: usize = 64;

pub struct Files {
    pub(super) system: &'static dyn System,
    pub runtime: runtime::Handle,
    pub(super) blocking: Arc<BlockingCalls>,
    /// For files outside of log directories.
    permits: Permits,
    /// One thread for removals, because the kernel needs long to free the space of large files.
    pub(super) removals: WorkerThreads,
    open_max: usize,
    /// Files in use may exceed `open_max` while the process has fewer descriptors than this.
    pub(super) process_open_max: OnceLock<usize>,
    shortage_warning: Once,
    directories: Mutex<BTreeMap<Arc<Path>, Weak<Directory>>>,
    /// Directories whose whole file system is synced at once.
    roots: Mutex<BTreeMap<PathBuf, Arc<Root>>>,
    clock: Mutex<Clock>,
    /// The latest files that were opened to read them, oldest first.
    recent: Mutex<VecDeque<Arc<Handle>>>,
    recent_max: usize,
    devices: Mutex<BTreeMap<u64, Arc<Device>>>,
}

/// A directory with open files.
struct Directory {
    /// A start reads `meta.properties` before it locks its directory, so the root may come later.
    root: OnceLock<Arc<Root>>,
    names: RwLock<Names>,
}

struct Names {
    path: Arc<Path>,
    /// The handles by name. A name may have several, and some may be dropped already.
    handles: BTreeMap<(Arc<OsStr>, u64), Weak<Handle>>,
    handles_made: u64,
    /// Dropped handles are removed when there are this many entries.
    tidy_at: usize,
}

#[derive(Default)]
struct Clock {
    open: usize,
    /// One entry for each descriptor, and entries of dropped handles.
    queue: VecDeque<Weak<Handle>>,
}

/// A file system. Its epochs tell which writes a sync of the whole system has covered.
struct Device {
    /// Grows with each `sync_all` that begins.
    epoch: AtomicU64,
    /// Writes of this epoch and earlier ones are synced.
    epoch_synced: AtomicU64,
}

/// A descriptor that remains open, and gets the error of every failed write-back on its file system.
pub struct Root {
    dir: fs::File,
    device: Arc<Device>,
    pub(super) has_syncfs: bool,
    pub(super) permits: Permits,
    /// The thread that removes its large files.
    removals: WorkerThreads,
    /// The kernel reports a failed write-back to one call only, and every other must fail as well.
    failure: OnceLock<Errno>,
    /// Shared by the calls that may not have stored their failure yet.
    syncing: RwLock<()>,
}

impl Root {
    /// Makes a call that may take the kernel's report of a failed write-back away from others.
    fn sync(&self, call: impl FnOnce(&fs::File) -> Result<(), Errno>) -> Result<(), Errno> {
        let syncing = self.syncing.read().expect(NO_PANIC);
        if let Err(error) = call(&self.dir) {
            self.failure.get_or_init(|| error);
        }
        drop(syncing);
        self.wait_for_failure()
    }

    /// As `known_failure`, after the calls of `sync` that run now have ended. It blocks its thread.
    pub(super) fn wait_for_failure(&self) -> Result<(), Errno> {
        drop(self.syncing.write().expect(NO_PANIC));
        self.known_failure()
    }

    fn known_failure(&self) -> Result<(), Errno> {
        self.failure.get().map_or(Ok(()), |error| Err(*error))
    }

    fn can_sync(&self, device: &Arc<Device>) -> bool {
        self.has_syncfs && Arc::ptr_eq(&self.device, device)
    }
}

/// Closes the latest files. Their handles refer to `Files`, which would never be dropped otherwise.
pub struct CloseRecent(pub Arc<Files>);

impl Drop for CloseRecent {
    fn drop(&mut self) {
        let recent = std::mem::take(&mut *self.0.recent.lock().expect(NO_PANIC));
        drop(recent);
    }
}

pub struct Handle {
    files: Arc<Files>,
    directory: Arc<Directory>,
    device: Arc<Device>,
    writable: bool,
    used: AtomicBool,
    state: Mutex<State>,
}

struct State {
    /// `None` after the file was removed or replaced.
    name: Option<Arc<OsStr>>,
    descriptor: Option<Arc<fs::File>>,
    writes: u64,
    writes_synced: u64,
    /// The device's epoch after the last write.
    epoch_written: u64,
    /// The same for writes that were unsynced when the descriptor was taken away. Only a sync of the whole
    /// device can make them durable safely.
    epoch_unseen: u64,
    unsent: Unsent,
}

impl Files {
    pub fn new(
        system: &'static dyn System,
        runtime: runtime::Handle,
        open_max: usize,
    ) -> Arc<Files> {
        Arc::new(Files {
            system,
            blocking: BlockingCalls::new(runtime.clone()),
            permits: Permits::new(&runtime, open_max),
            runtime,
            removals: WorkerThreads::new("ottla-remove", 1),
            open_max,
            process_open_max: OnceLock::new(),
            shortage_warning: Once::new(),
            directories: Mutex::default(),
            roots: Mutex::default(),
            clock: Mutex::default(),
            recent: Mutex::default(),
            recent_max: RECENT_MAX.min(open_max / 16),
            devices: Mutex::default(),
        })
    }

    pub fn open(self: &Arc<Files>, path: &Path, how: Open) -> io::Result<Arc<Handle>> {
        let (dir, name) = split(path)?;
        let directory = self.directory(dir);
        let handle = {
            let mut names = directory.names_mut();
            if *names.path != *dir {
                // The directory was renamed just now.
                return Err(io::ErrorKind::NotFound.into());
            }
            if how == Open::Existing
                && let Some(handle) = names.find(name)
            {
                return Ok(handle);
            }
            let (descriptor, writable) = self.open_descriptor(path, how)?;
            let device = self.device(descriptor.metadata()?.dev());
            let name: Arc<OsStr> = name.into();
            let state = State {
                name: Some(name.clone()),
                descriptor: Some(Arc::new(descriptor)),
                writes: 0,
                writes_synced: 0,
                epoch_written: 0,
                epoch_unseen: 0,
                unsent: Unsent::default(),
            };
            let handle = Arc::new(Handle {
                files: self.clone(),
                directory: directory.clone(),
                device,
                writable,
                used: AtomicBool::new(true),
                state: Mutex::new(state),
            });
            names.insert(name, &handle);
            handle
        };
        self.admit(&handle);
        if how == Open::Existing && self.recent_max > 0 {
            let mut recent = self.recent.lock().expect(NO_PANIC);
            recent.push_back(handle.clone());
            let oldest = (recent.len() > self.recent_max).then(|| recent.pop_front());
            drop(recent);
            drop(oldest);
        }
        Ok(handle)
    }

    /// A file within its directory, or a directory.
    pub fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        if from == to {
            return fs::rename(from, to);
        }
        if fs::symlink_metadata(from)?.is_dir() {
            return self.rename_directory(from, to);
        }
        let ((dir, name), (dir_to, name_to)) = (split(from)?, split(to)?);
        if dir != dir_to {
            self.forget(from)?;
            self.forget(to)?;
            return fs::rename(from, to);
        }
        let directory = self.directory(dir);
        let mut names = directory.names_mut();
        self.forget_name(&mut names, name_to);
        fs::rename(from, to)?;
        names.renamed(name, &name_to.into());
        Ok(())
    }

    fn rename_directory(&self, from: &Path, to: &Path) -> io::Result<()> {
        // Somebody who opens a file in it from now on waits for the lock, and does not find the old name.
        let directory = self.directory(from);
        let below: Vec<Arc<Directory>> = {
            let directories = self.directories.lock().expect(NO_PANIC);
            let from_on = directories.range::<Path, _>((Bound::Excluded(from), Bound::Unbounded));
            let below = from_on.take_while(|(path, _)| path.starts_with(from));
            below.filter_map(|(_, directory)| directory.upgrade()).collect()
        };
        let moved: Vec<&Arc<Directory>> = [&directory].into_iter().chain(&below).collect();
        let mut moved_names: Vec<_> = moved.iter().map(|each| each.names_mut()).collect();
        fs::rename(from, to)?;
        let mut directories = self.directories.lock().expect(NO_PANIC);
        for (directory, names) in moved.iter().zip(&mut moved_names) {
            let Ok(rest) = names.path.strip_prefix(from) else { continue };
            let at_end = rest.as_os_str().is_empty();
            let path: Arc<Path> = if at_end { to.into() } else { to.join(rest).into() };
            directories.remove(&names.path);
            directories.insert(path.clone(), Arc::downgrade(directory));
            names.path = path;
        }
        Ok(())
    }

    /// Removes a file with `unlink`. Its handles remain usable. Returns whether there are any. Unlinking
    /// may take a second for each GB, so no lock is held meanwhile.
    pub fn remove(
        &self,
        path: &Path,
        unlink: impl FnOnce(&Path) -> io::Result<()>,
    ) -> io::Result<bool> {
        let was_open = self.forget(path)?;
        unlink(path)?;
        // Once more, because the file may have been opened meanwhile.
        Ok(self.forget(path)? || was_open)
    }

    /// The descriptor through which the file system of `dir` is synced as a whole. It is kept, and serves the
    /// directories below, too.
    pub fn root(&self, dir: &Path) -> io::Result<Arc<Root>> {
        let mut roots = self.roots.lock().expect(NO_PANIC);
        if let Some(root) = roots.get(dir) {
            return Ok(root.clone());
        }
        let device = self.device(fs::metadata(dir)?.dev());
        let mut above = dir.ancestors().filter_map(|above| roots.get(above));
        if let Some(root) = above.find(|root| Arc::ptr_eq(&root.device, &device)) {
            return Ok(root.clone());
        }
        let dir_file = fs::File::open(dir)?;
        let has_syncfs = self.system.honours_syncfs(&dir_file);
        let root = Arc::new(Root {
            dir: dir_file,
            permits: Permits::new(&self.runtime, self.open_max),
            removals: WorkerThreads::new("ottla-remove", 1),
            device,
            has_syncfs,
            failure: OnceLock::new(),
            syncing: RwLock::default(),
        });
        roots.insert(dir.to_owned(), root.clone());
        drop(roots);

        let directories = self.directories.lock().expect(NO_PANIC);
        let below = directories.iter().filter(|(path, _)| path.starts_with(dir));
        for directory in below.filter_map(|(_, directory)| directory.upgrade()) {
            directory.root.get_or_init(|| root.clone());
        }
        Ok(root)
    }

    /// The entries of `dir`.
    pub async fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.sync_with_descriptor(|| self.try_sync_dir(dir)).await
    }

    async fn try_sync_dir(&self, dir: &Path) -> io::Result<()> {
        let path = dir.to_owned();
        let root = self.root_above(dir);
        match self
            .permits(root.as_deref())
            .syncs
            .run(move || fs::File::open(path)?.sync_all())
            .await
        {
            Err(error) if is_no_descriptor(&error) => {
                let device = self.device(fs::metadata(dir)?.dev());
                let root = root.filter(|root| root.can_sync(&device));
                self.sync_all(root.ok_or(error)?).await
            }
            synced => synced,
        }
    }

    /// Everything that was written to the file system.
    pub async fn sync_all(&self, root: Arc<Root>) -> io::Result<()> {
        let device = root.device.clone();
        let epoch = device.epoch.fetch_add(1, Ordering::SeqCst);
        let synced = root.clone();
        let system = self.system;
        root.permits.file_system.run(move || synced.sync(|dir| system.syncfs(dir))).await?;
        device.epoch_synced.fetch_max(epoch, Ordering::SeqCst);
        Ok(())
    }

    /// Descriptors held now.
    pub fn open_count(&self) -> usize {
        self.clock.lock().expect(NO_PANIC).open
    }

    fn directory(&self, path: &Path) -> Arc<Directory> {
        let mut directories = self.directories.lock().expect(NO_PANIC);
        if let Some(directory) = directories.get(path).and_then(Weak::upgrade) {
            return directory;
        }
        if directories.len().is_power_of_two() {
            directories.retain(|_, directory| directory.strong_count() > 0);
        }
        let root = self.root_above(path).map_or_else(OnceLock::new, OnceLock::from);
        let path: Arc<Path> = path.into();
        let handles = BTreeMap::new();
        let names = Names { path: path.clone(), handles, handles_made: 0, tidy_at: 16 };
        let directory = Arc::new(Directory { root, names: RwLock::new(names) });
        directories.insert(path, Arc::downgrade(&directory));
        directory
    }

    /// Makes a call on `path` that may block its thread.
    pub(super) fn call<R>(&self, path: &Path, call: impl FnOnce() -> R) -> R {
        let root = self.root_above(path);
        self.blocking.run(|| self.permits(root.as_deref()).blocking.run(call))
    }

    pub(super) fn root_above(&self, path: &Path) -> Option<Arc<Root>> {
        let roots = self.roots.lock().expect(NO_PANIC);
        path.ancestors().find_map(|above| roots.get(above)).cloned()
    }

    fn permits<'a>(&'a self, root: Option<&'a Root>) -> &'a Permits {
        root.map_or(&self.permits, |root| &root.permits)
    }

    fn removals<'a>(&'a self, root: Option<&'a Root>) -> &'a runtime::Handle {
        root.map_or(&self.removals, |root| &root.removals).threads()
    }

    pub(super) fn join_threads(&self) {
        self.blocking.stop();
        let roots: Vec<_> = self.roots.lock().expect(NO_PANIC).values().cloned().collect();
        roots.iter().for_each(|root| root.removals.join());
        self.removals.join();
    }

    fn device(&self, number: u64) -> Arc<Device> {
        let mut devices = self.devices.lock().expect(NO_PANIC);
        let new = || Arc::new(Device { epoch: AtomicU64::new(1), epoch_synced: AtomicU64::new(0) });
        devices.entry(number).or_insert_with(new).clone()
    }

    /// Removes a name. Returns whether there are handles, which now keep their descriptors.
    fn forget(&self, path: &Path) -> io::Result<bool> {
        let (dir, name) = split(path)?;
        let directory = self.directory(dir);
        let had_handles = self.forget_name(&mut directory.names_mut(), name);
        Ok(had_handles)
    }

    /// Removes `name` from its handles, which keep their descriptors instead.
    fn forget_name(&self, names: &mut Names, name: &OsStr) -> bool {
        let mut handles = names.take(name);
        let is_one =
            |recent: &Arc<Handle>| handles.iter().any(|removed| Arc::ptr_eq(recent, removed));
        self.recent.lock().expect(NO_PANIC).retain(|recent| !is_one(recent));
        handles.retain(|handle| Arc::strong_count(handle) > 1);
        for handle in &handles {
            let mut state = handle.state();
            let opened = state.descriptor.is_none() && {
                // If the file cannot be opened, later uses of the handle return `NotFound`.
                let opened = self.open_descriptor(&names.path.join(name), Open::Existing);
                state.descriptor = opened.ok().map(|(descriptor, _)| Arc::new(descriptor));
                state.descriptor.is_some()
            };
            state.name = None;
            drop(state);
            if opened {
                self.admit(handle);
            }
        }
        !handles.is_empty()
    }

    /// Opens a file. If the process has no free descriptor, some are taken from unused files.
    fn open_descriptor(&self, path: &Path, how: Open) -> io::Result<(fs::File, bool)> {
        match open_descriptor(path, how) {
            Err(error) if is_no_descriptor(&error) => {
                self.free_some_descriptors();
                open_descriptor(path, how)
            }
            opened => opened,
        }
    }
}

impl Directory {
    fn root(&self) -> Option<&Root> {
        self.root.get().map(Arc::as_ref)
    }

    fn names_mut(&self) -> RwLockWriteGuard<'_, Names> {
        self.names.write().expect(NO_PANIC)
    }
}

impl Names {
    fn insert(&mut self, name: Arc<OsStr>, handle: &Arc<Handle>) {
        if self.handles.len() >= self.tidy_at {
            self.handles.retain(|_, handle| handle.strong_count() > 0);
            self.tidy_at = 16.max(2 * self.handles.len());
        }
        self.handles.insert((name, self.handles_made), Arc::downgrade(handle));
        self.handles_made += 1;
    }

    fn keys(&self, name: &OsStr) -> Vec<(Arc<OsStr>, u64)> {
        let keys = self.handles.range((Arc::from(name), 0)..).map(|(key, _)| key);
        keys.take_while(|(at, _)| **at == *name).cloned().collect()
    }

    /// The newest handle of a file.
    fn find(&self, name: &OsStr) -> Option<Arc<Handle>> {
        let name: Arc<OsStr> = name.into();
        let of_name = self.handles.range((name.clone(), 0)..=(name, u64::MAX));
        of_name.rev().find_map(|(_, handle)| handle.upgrade())
    }

    fn take(&mut self, name: &OsStr) -> Vec<Arc<Handle>> {
        let keys = self.keys(name);
        keys.iter().filter_map(|key| self.handles.remove(key)?.upgrade()).collect()
    }

    fn renamed(&mut self, from: &OsStr, to: &Arc<OsStr>) {
        for key in self.keys(from) {
            let Some(handle) = self.handles.remove(&key) else { continue };
            if let Some(handle) = handle.upgrade() {
                handle.state().name = Some(to.clone());
            }
            self.handles.insert((to.clone(), key.1), handle);
        }
    }
}

impl Handle {
    /// The open file.
    pub fn descriptor(self: &Arc<Handle>) -> io::Result<Arc<fs::File>> {
        self.used.store(true, Ordering::Relaxed);
        if let Some(descriptor) = &self.state().descriptor {
            return Ok(descriptor.clone());
        }
        self.call(|| self.reopen())
    }

    fn reopen(self: &Arc<Handle>) -> io::Result<Arc<fs::File>> {
        let descriptor = {
            // No rename between reading the path and opening it.
            let names = self.directory.names.read().expect(NO_PANIC);
            let mut state = self.state();
            if let Some(descriptor) = &state.descriptor {
                return Ok(descriptor.clone());
            }
            let name = state.name.as_ref().ok_or(io::ErrorKind::NotFound)?;
            let opened = self.files.open_descriptor(&names.path.join(&**name), Open::Existing)?;
            state.descriptor.insert(Arc::new(opened.0)).clone()
        };
        self.files.admit(self);
        Ok(descriptor)
    }

    /// Opens the file for reading, with its own read-ahead and its own record of errors.
    pub fn open_again(&self) -> io::Result<fs::File> {
        // No rename between reading the path and opening it.
        let names = self.directory.names.read().expect(NO_PANIC);
        let name = self.state().name.clone().ok_or(io::ErrorKind::NotFound)?;
        fs::File::open(names.path.join(&*name))
    }

    pub fn descriptor_to_write(self: &Arc<Handle>) -> io::Result<Arc<fs::File>> {
        if !self.writable {
            let why = "we may not write this file, it was opened for reading";
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
        }
        self.descriptor()
    }

    /// To be called after each write through `descriptor`, also after a failed one, which may have written
    /// a part.
    pub fn wrote(self: &Arc<Handle>, descriptor: Arc<fs::File>, bytes: Option<Range<u64>>) {
        let mut state = self.state();
        state.writes += 1;
        // Read after the write: a sync of all that began before it ended has an older epoch.
        let epoch = self.device.epoch.load(Ordering::SeqCst);
        if std::mem::replace(&mut state.epoch_written, epoch) != epoch {
            state.unsent.take();
        }
        if let Some(bytes) = bytes {
            state.unsent.add(bytes);
        }

        if state.descriptor.is_none() {
            // The descriptor was taken away during the write.
            state.descriptor = Some(descriptor);
            drop(state);
            self.files.admit(self);
        }
    }

    /// Makes the writes so far durable.
    pub async fn sync(self: &Arc<Handle>) -> io::Result<()> {
        self.files.sync_with_descriptor(|| self.try_sync()).await
    }

    async fn try_sync(self: &Arc<Handle>) -> io::Result<()> {
        let (writes, is_unseen) = {
            let mut state = self.state();
            state.unsent.take();
            let epoch_synced = self.device.epoch_synced.load(Ordering::SeqCst);
            (state.writes, state.epoch_unseen > epoch_synced)
        };
        let descriptor = match (self.descriptor(), self.root()) {
            (_, Some(root)) if is_unseen => {
                self.files.warn_of_shortage();
                return self.files.sync_all(root.clone()).await;
            }
            (Err(error), Some(root)) if is_no_descriptor(&error) => {
                return self.files.sync_all(root.clone()).await;
            }
            (descriptor, _) => descriptor?,
        };
        self.permits().syncs.run(move || descriptor.sync_data()).await?;
        let mut state = self.state();
        if let Some(root) = self.directory.root() {
            root.known_failure()?;
        }
        assert!(writes <= state.writes, "synced {writes} writes of {}", state.writes);
        state.writes_synced = state.writes_synced.max(writes);
        Ok(())
    }

    /// Makes a call on this file that may block its thread.
    pub(super) fn call<R>(&self, call: impl FnOnce() -> R) -> R {
        self.files.blocking.run(|| self.permits().blocking.run(call))
    }

    pub(super) fn system(&self) -> &'static dyn System {
        self.files.system
    }

    pub(super) fn runtime(&self) -> &runtime::Handle {
        &self.files.runtime
    }

    pub(super) fn permits(&self) -> &Permits {
        self.files.permits(self.directory.root())
    }

    #[cfg(test)]
    pub fn is_open(&self) -> bool {
        self.state().descriptor.is_some()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect(NO_PANIC)
    }

    /// The descriptor that learns of failed write-backs of this file.
    fn root(&self) -> Option<&Arc<Root>> {
        let root = self.directory.root.get();
        root.filter(|root| root.can_sync(&self.device))
    }

    /// Gives up the descriptor. `None` if the file needs it. With `insists` only unavoidable reasons count.
    fn give_up_descriptor(&self, insists: bool) -> Option<Arc<fs::File>> {
        if self.used.swap(false, Ordering::Relaxed) && !insists {
            return None;
        }
        let mut state = self.state.try_lock().ok()?;
        let epoch_synced = self.device.epoch_synced.load(Ordering::SeqCst);
        let synced = state.writes == state.writes_synced || state.epoch_written <= epoch_synced;
        if state.name.is_none() || !(synced || insists && self.root().is_some()) {
            return None;
        }
        if !synced {
            state.epoch_unseen = state.epoch_written;
        }
        let taken = state.descriptor.take();
        assert!(taken.is_some(), "the clock holds one entry per descriptor");
        taken
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        let state = self.state.get_mut().expect(NO_PANIC);
        let Some(descriptor) = state.descriptor.take() else { return };
        self.files.clock.lock().expect(NO_PANIC).open -= 1;
        if state.name.is_none() && is_removed(&descriptor) {
            // Closing the last descriptor gives the space back, which takes as long as unlinking.
            self.files.removals(self.directory.root()).spawn_blocking(move || drop(descriptor));
        }
    }
}

const NO_PANIC: &str = "nothing panics while it holds this lock";

fn split(path: &Path) -> io::Result<(&Path, &OsStr)> {
    let (dir, name) = (path.parent(), path.file_name());
    dir.zip(name).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "no name of a file"))
}

/// A file that may not be written, such as a snapshot of Kafka's metadata, is opened for reading.
/// Says whether it can be written.
fn open_descriptor(path: &Path, how: Open) -> io::Result<(fs::File, bool)> {
    let mut options = crate::private::options();
    options.read(true).write(true);
    match how {
        Open::Existing => &mut options,
        Open::OrCreate => options.create(true),
        Open::New => options.create_new(true),
    };
    match options.open(path) {
        Err(error) if how == Open::Existing && may_not_write(&error) => {
            Ok((fs::File::open(path)?, false))
        }
        opened => Ok((opened?, true)),
    }
}

fn may_not_write(error: &io::Error) -> bool {
    use io::ErrorKind::{PermissionDenied, ReadOnlyFilesystem};
    matches!(error.kind(), PermissionDenied | ReadOnlyFilesystem)
}

fn is_removed(file: &fs::File) -> bool {
    file.metadata().is_ok_and(|found| found.nlink() == 0)
}

/// Whether the process or the system has no free descriptor.
fn is_no_descriptor(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn a_failed_write_back_fails_the_syncs_beside_it_and_after_it() {
        let (files, dir) = (
            Files::new(crate::sys::NATIVE, runtime::Handle::current(), 16),
            tempfile::tempdir().unwrap(),
        );
        let root = files.root(dir.path()).unwrap();
        let both = std::sync::Barrier::new(2);
        std::thread::scope(|threads| {
            let slow_failure = |_: &fs::File| {
                both.wait();
                std::thread::sleep(Duration::from_millis(50));
                Err(Errno::IO)
            };
            let root = &root;
            threads.spawn(move || root.sync(slow_failure));
            both.wait();
            assert_eq!(root.sync(|_| Ok(())), Err(Errno::IO));
        });
        fs::create_dir(dir.path().join("log")).unwrap();
        let below = files.root(&dir.path().join("log")).unwrap();
        assert!(files.sync_all(below).await.is_err());
    }

    #[tokio::test]
    async fn files_share_the_budget_of_their_root_also_if_one_was_open_before_it() {
        let files = Files::new(crate::sys::NATIVE, runtime::Handle::current(), 16);
        let dir = tempfile::tempdir().unwrap();
        let _early = files.open(&dir.path().join("meta.properties"), Open::New).unwrap();

        let root = files.root(dir.path()).unwrap();
        let journal = files.open(&dir.path().join("journal"), Open::New).unwrap();
        assert!(std::ptr::eq(journal.permits(), &root.permits));
    }
}
