//! An environment in memory, for tests. Its disk can lose unsynced sectors, be full, and read slowly. Its
//! network counts reads and writes. Its clock can stand still. Tasks and random numbers are real, or those of
//! a `scheduler`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::{Bytes, BytesMut};
use ottla_base::env::disk::{Disk, Entry, File, Open, SleepingCalls, Space};
use ottla_base::env::erased::DynEnv;
use ottla_base::env::{Env, Task};
use ottla_os::TokioEnv;

use self::clock::{ManualClock, MemoryClock};
use self::net::MemoryNet;
use self::scheduler::Process;

pub mod clock;
mod env;
mod held_syncs;
pub mod net;
pub mod scheduler;
#[cfg(test)]
mod tests;

#[derive(Clone)]
pub struct MemoryEnv {
    runtime: Runtime,
    clock: MemoryClock,
    net: MemoryNet,
    disk: MemoryDisk,
    /// Set if the random numbers must be the same in each run.
    draws: Option<Arc<AtomicU64>>,
}

#[derive(Clone)]
enum Runtime {
    Real(TokioEnv),
    Scheduled(Process),
}

pub struct MemoryTask(Box<dyn Task>);

#[derive(Clone, Default)]
pub struct MemoryDisk(Arc<State>);

#[derive(Default)]
struct State {
    tree: Mutex<Tree>,
    /// Bytes that can still be written; `u64::MAX` when it does not matter.
    space: Mutex<Option<u64>>,
    /// Among the calls that need disk space: how many still succeed, and how many fail after that.
    shortage: Mutex<(u64, u64)>,
    fault: Mutex<Option<Box<Fault>>>,
    hook: Mutex<Option<Box<Hook>>>,
    /// Files that somebody holds.
    open_files: AtomicU64,
    open_files_max: Mutex<Option<u64>>,
    /// Every other read that must not wait says that it would.
    cold: AtomicBool,
    /// Each read and each sync of a directory yields once, so a test can act in the middle of it.
    are_calls_waiting: AtomicBool,
    /// Each removal of a large file takes this lock.
    removals: Arc<tokio::sync::RwLock<()>>,
    syncs: Arc<tokio::sync::RwLock<()>>,
    reads: AtomicU64,
    bytes_read: AtomicU64,
    sleeping: Mutex<Option<SleepingCalls>>,
    pub writes: AtomicU64,
    /// The time of the last write that every file reports.
    modified_ms: AtomicI64,
    locked: Mutex<BTreeSet<PathBuf>>,
    losses: Mutex<Option<(u64, Vec<MemoryDisk>)>>,
}

/// Says with which error a call on this path fails, if it does.
type Fault = dyn FnMut(&Path) -> Option<io::ErrorKind> + Send;

/// Runs before each call, and may let it fail.
type Hook = dyn FnMut(&MemoryDisk, Call) -> io::Result<()> + Send;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    Read,
    /// Changes bytes or names, and may need space.
    Write,
    Remove,
    Sync,
}

/// Released when it is dropped.
pub struct MemoryLock {
    disk: MemoryDisk,
    path: PathBuf,
}

impl Drop for MemoryLock {
    fn drop(&mut self) {
        self.disk.0.locked.lock().unwrap().remove(&self.path);
    }
}

#[derive(Default)]
struct Tree {
    entries: BTreeMap<PathBuf, Node>,
    /// The state of the disk after a power loss.
    durable: BTreeMap<PathBuf, Node>,
    /// Directories with their old and new names, since the last sync of their names.
    renamed: Vec<(PathBuf, PathBuf)>,
}

#[derive(Clone)]
enum Node {
    Directory,
    File(Arc<Mutex<Contents>>),
}

#[derive(Clone, Default)]
struct Contents {
    visible: Vec<u8>,
    durable: Vec<u8>,
    /// Later syncs write only `rewritten`, until the length is changed (fsyncgate).
    has_failed_sync: bool,
    /// The writes since the last failed sync.
    rewritten: Vec<std::ops::Range<usize>>,
    /// Reads that touch these bytes fail.
    bad_sector: std::ops::Range<u64>,
}

#[derive(Clone)]
pub struct MemoryFile {
    contents: Arc<Mutex<Contents>>,
    disk: MemoryDisk,
    _holder: Arc<Holder>,
}

/// Counts its file among the open ones for as long as it lives.
struct Holder(MemoryDisk);

impl Drop for Holder {
    fn drop(&mut self) {
        self.0.0.open_files.fetch_sub(1, Ordering::Relaxed);
    }
}

pub const SECTOR_BYTES: usize = 512;

/// Too many open files.
const EMFILE: i32 = 24;

impl MemoryEnv {
    /// This environment in the form that the broker takes.
    pub fn erased(&self) -> DynEnv {
        DynEnv::new(self.clone())
    }

    pub fn new(real: TokioEnv) -> MemoryEnv {
        let clock = MemoryClock::Real(real.clock().clone());
        MemoryEnv::empty(Runtime::Real(real), clock)
    }

    /// A world in virtual time, whose tasks belong to `process`.
    pub fn scheduled(process: Process) -> MemoryEnv {
        let clock = MemoryClock::Held(process.clock().clone());
        MemoryEnv::empty(Runtime::Scheduled(process), clock)
    }

    fn empty(runtime: Runtime, clock: MemoryClock) -> MemoryEnv {
        MemoryEnv {
            runtime,
            clock,
            net: MemoryNet::default(),
            disk: MemoryDisk::default(),
            draws: None,
        }
    }

    /// A world whose time stands still until `ManualClock` moves it.
    pub fn with_manual_clock(real: TokioEnv) -> (MemoryEnv, ManualClock) {
        let held = ManualClock::default();
        let clock = MemoryClock::Held(held.clone());
        (MemoryEnv { clock, ..MemoryEnv::new(real) }, held)
    }

    /// The same world with another disk.
    pub fn with_disk(&self, disk: MemoryDisk) -> MemoryEnv {
        MemoryEnv { disk, ..self.clone() }
    }

    /// The same world, with random numbers that follow from `seed`.
    pub fn with_seed(&self, seed: u64) -> MemoryEnv {
        MemoryEnv { draws: Some(Arc::new(AtomicU64::new(seed << 32))), ..self.clone() }
    }

    /// The same world as another process of its scheduler has it.
    pub fn with_process(&self, process: Process) -> MemoryEnv {
        MemoryEnv { runtime: Runtime::Scheduled(process), ..self.clone() }
    }
}

impl MemoryDisk {
    fn tree(&self) -> MutexGuard<'_, Tree> {
        self.0.tree.lock().unwrap()
    }

    /// No large file is removed while the result lives, as behind the deletion of a large topic.
    pub async fn hold_removals(&self) -> tokio::sync::OwnedRwLockWriteGuard<()> {
        self.0.removals.clone().write_owned().await
    }

    /// Sets the free space in bytes. `None` means no limit.
    pub fn set_space(&self, bytes: Option<u64>) {
        *self.0.space.lock().unwrap() = bytes;
    }

    /// After `calls` more that take room, `failing` of them find none.
    pub fn set_shortage(&self, calls: u64, failing: u64) {
        *self.0.shortage.lock().unwrap() = (calls, failing);
    }

    /// From now on `fault` decides which files cannot be opened or removed.
    pub fn set_fault(&self, fault: impl FnMut(&Path) -> Option<io::ErrorKind> + Send + 'static) {
        *self.0.fault.lock().unwrap() = Some(Box::new(fault));
    }

    pub fn set_hook(&self, hook: impl FnMut(&MemoryDisk, Call) -> io::Result<()> + Send + 'static) {
        *self.0.hook.lock().unwrap() = Some(Box::new(hook));
    }

    /// As the end of the process does.
    pub fn release_locks(&self) {
        self.0.locked.lock().unwrap().clear();
    }

    fn on_call(&self, call: Call) -> io::Result<()> {
        self.0.hook.lock().unwrap().as_mut().map_or(Ok(()), |hook| hook(self, call))
    }

    fn check_fault(&self, path: &Path) -> io::Result<()> {
        let error = self.0.fault.lock().unwrap().as_mut().and_then(|fault| fault(path));
        error.map_or(Ok(()), |kind| Err(kind.into()))
    }

    /// Calls that are still to find no room.
    pub fn failing(&self) -> u64 {
        self.0.shortage.lock().unwrap().1
    }

    /// With so many open files, no other can be opened. `None` means no limit.
    pub fn set_open_files_max(&self, max: Option<u64>) {
        *self.0.open_files_max.lock().unwrap() = max;
    }

    pub fn open_files(&self) -> u64 {
        self.0.open_files.load(Ordering::Relaxed)
    }

    fn check_room(&self) -> io::Result<()> {
        match &mut *self.0.shortage.lock().unwrap() {
            (0, 0) => Ok(()),
            (0, failing) => {
                *failing -= 1;
                Err(io::ErrorKind::StorageFull.into())
            }
            (calls, _) => {
                *calls -= 1;
                Ok(())
            }
        }
    }

    pub fn set_modified_ms(&self, modified_ms: i64) {
        self.0.modified_ms.store(modified_ms, Ordering::Relaxed);
    }

    pub fn set_sleeping_calls(&self, calls: SleepingCalls) {
        *self.0.sleeping.lock().unwrap() = Some(calls);
    }

    pub fn set_calls_waiting(&self, are_waiting: bool) {
        self.0.are_calls_waiting.store(are_waiting, Ordering::Relaxed);
    }

    async fn yield_if_waiting(&self) {
        if self.0.are_calls_waiting.load(Ordering::Relaxed) {
            tokio::task::yield_now().await;
        }
    }

    pub fn set_cold(&self, cold: bool) {
        self.0.cold.store(cold, Ordering::Relaxed);
    }

    /// Bytes that all reads have returned so far.
    pub fn bytes_read(&self) -> u64 {
        self.0.bytes_read.load(Ordering::Relaxed)
    }

    /// Calls of `write_at` so far.
    pub fn writes(&self) -> u64 {
        self.0.writes.load(Ordering::Relaxed)
    }

    /// Another disk with the same contents, all of it synced.
    pub fn copy(&self) -> MemoryDisk {
        let copy = MemoryDisk::default();
        for (path, node) in &self.tree().entries {
            let node = match node {
                Node::Directory => Node::Directory,
                Node::File(contents) => {
                    let visible = contents.lock().unwrap().visible.clone();
                    let durable = visible.clone();
                    Node::File(Arc::new(Mutex::new(Contents {
                        visible,
                        durable,
                        ..Contents::default()
                    })))
                }
            };
            copy.tree().entries.insert(path.clone(), node.clone());
            copy.tree().durable.insert(path.clone(), node);
        }
        copy
    }

    /// The disk after a power loss. Each change of a name and each sector that was not synced is as `draw`
    /// has it: old, new, or, for a sector, noise.
    pub fn after_power_loss(&self, mut draw: impl FnMut(u32) -> u32) -> MemoryDisk {
        let copy = MemoryDisk::default();
        for (path, node) in self.tree().after_power_loss(&mut draw) {
            let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
            if parent.is_some_and(|parent| !copy.tree().entries.contains_key(parent)) {
                // Lost with its directory.
                continue;
            }
            let node = match node {
                Node::Directory => Node::Directory,
                Node::File(contents) => {
                    let visible = contents.lock().unwrap().torn(&mut draw);
                    let durable = visible.clone();
                    Node::File(Arc::new(Mutex::new(Contents {
                        visible,
                        durable,
                        ..Contents::default()
                    })))
                }
            };
            copy.tree().entries.insert(path.clone(), node.clone());
            copy.tree().durable.insert(path, node);
        }
        copy
    }

    /// From now on, records the state that a power loss before each sync would leave, in `power_losses`.
    pub fn record_power_losses(&self, seed: u64) {
        *self.0.losses.lock().unwrap() = Some((seed | 1, Vec::new()));
    }

    pub fn power_losses(&self) -> Vec<MemoryDisk> {
        let recorded = self.0.losses.lock().unwrap().take();
        recorded.map_or(Vec::new(), |(_, losses)| losses)
    }

    fn on_sync(&self) {
        if let Some((random, losses)) = &mut *self.0.losses.lock().unwrap() {
            losses.push(self.after_power_loss(|bound| {
                *random =
                    random.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
                (*random >> 33) as u32 % bound
            }));
        }
    }

    /// The whole file.
    pub fn contents(&self, path: &Path) -> Option<Vec<u8>> {
        match self.tree().entries.get(path)? {
            Node::File(contents) => Some(contents.lock().unwrap().visible.clone()),
            Node::Directory => None,
        }
    }

    /// Reads of these bytes fail until the file is replaced.
    pub fn add_bad_sector(&self, path: &Path, bytes: std::ops::Range<u64>) {
        self.damage(path, |contents| contents.bad_sector = bytes);
    }

    /// Flips the lowest bit of a byte. This is no call, so a hook may do it.
    pub fn flip_bit(&self, path: &Path, at: usize) {
        self.damage(path, |contents| contents.visible[at] ^= 1);
    }

    fn damage(&self, path: &Path, change: impl FnOnce(&mut Contents)) {
        let Node::File(contents) = self.tree().entries[path].clone() else {
            panic!("{} is a directory", path.display())
        };
        change(&mut contents.lock().unwrap());
    }

    /// Puts a file there, synced.
    pub fn put(&self, path: &Path, bytes: Vec<u8>) {
        let mut tree = self.tree();
        for dir in path.ancestors().skip(1) {
            tree.entries.insert(dir.to_owned(), Node::Directory);
            tree.durable.insert(dir.to_owned(), Node::Directory);
        }
        let contents = Contents { durable: bytes.clone(), visible: bytes, ..Contents::default() };
        let node = Node::File(Arc::new(Mutex::new(contents)));
        tree.entries.insert(path.to_owned(), node.clone());
        tree.durable.insert(path.to_owned(), node);
    }

    pub fn paths(&self) -> Vec<PathBuf> {
        self.tree().entries.keys().cloned().collect()
    }

    fn take_space(&self, wanted: u64) -> u64 {
        match &mut *self.0.space.lock().unwrap() {
            None => wanted,
            Some(remaining) => {
                let taken = wanted.min(*remaining);
                *remaining -= taken;
                taken
            }
        }
    }
}

impl Tree {
    /// The names that are left, and what they lead to. A rename is one change: the file has its old name, or
    /// the new one.
    fn after_power_loss(&self, draw: &mut impl FnMut(u32) -> u32) -> BTreeMap<PathBuf, Node> {
        let mut renamed = Vec::new();
        for (from, node) in &self.durable {
            let is_moved = matches!(node, Node::File(_))
                && !self.entries.get(from).is_some_and(|now| now.is_same(node));
            let has_come = |(to, now): &(&PathBuf, &Node)| {
                now.is_same(node) && !self.durable.get(*to).is_some_and(|old| old.is_same(node))
            };
            if is_moved && let Some((to, _)) = self.entries.iter().find(has_come) {
                renamed.push((from, to, node));
            }
        }
        let mut remaining = BTreeMap::new();
        for path in self.durable.keys().chain(self.entries.keys()) {
            // A directory that gets its old name back has its files as they are under the new one.
            let moved = self
                .renamed
                .iter()
                .filter(|(from, _)| from != path && !self.entries.contains_key(from));
            let moved = moved
                .filter_map(|(from, to)| Some(to.join(path.strip_prefix(from).ok()?)))
                .next_back();
            let (old, new) =
                (self.durable.get(path), self.entries.get(moved.as_ref().unwrap_or(path)));
            let is_renamed = renamed.iter().any(|(from, to, _)| [*from, *to].contains(&path));
            let node = match (old, new) {
                _ if remaining.contains_key(path) => continue,
                _ if is_renamed => old,
                (Some(old), Some(new)) if old.is_same(new) => Some(new),
                (old, new) => [old, new][draw(2) as usize],
            };
            remaining.insert(path.clone(), node.cloned());
        }
        for (from, to, node) in renamed {
            if draw(2) == 1 {
                if remaining[from].as_ref().is_some_and(|remaining| remaining.is_same(node)) {
                    remaining.insert(from.clone(), None);
                }
                remaining.insert(to.clone(), Some(node.clone()));
            }
        }
        for (from, to) in self.renamed.iter().filter(|(_, to)| self.entries.contains_key(to)) {
            let (present, missing) = if draw(2) == 0 { (from, to) } else { (to, from) };
            remaining.insert(present.clone(), Some(Node::Directory));
            remaining.insert(missing.clone(), None);
        }
        remaining.into_iter().filter_map(|(path, node)| Some((path, node?))).collect()
    }
}

impl Node {
    fn is_same(&self, other: &Node) -> bool {
        match (self, other) {
            (Node::Directory, Node::Directory) => true,
            (Node::File(one), Node::File(other)) => Arc::ptr_eq(one, other),
            _ => false,
        }
    }
}

impl Contents {
    fn read(&self, at: u64, len_max: u32) -> io::Result<&[u8]> {
        if at < self.bad_sector.end && self.bad_sector.start < at + u64::from(len_max) {
            return Err(io::Error::other("bad sector"));
        }

        let start = (at as usize).min(self.visible.len());
        Ok(&self.visible[start..self.visible.len().min(start + len_max as usize)])
    }

    fn sync(&mut self) {
        let rewritten = std::mem::take(&mut self.rewritten);
        if !self.has_failed_sync {
            self.durable.clone_from(&self.visible);
            return;
        }

        for part in rewritten {
            self.durable.resize(self.durable.len().max(part.end), 0);
            self.durable[part.clone()].copy_from_slice(&self.visible[part]);
        }
    }

    fn torn(&self, draw: &mut impl FnMut(u32) -> u32) -> Vec<u8> {
        if self.visible == self.durable {
            return self.visible.clone();
        }
        let lengths = [self.durable.len(), self.visible.len()];
        let mut torn = vec![0; lengths[draw(2) as usize]];
        for (at, sector) in torn.chunks_mut(SECTOR_BYTES).enumerate() {
            let start = at * SECTOR_BYTES;
            let side = |bytes: &[u8]| {
                let from = start.min(bytes.len());
                bytes[from..(start + sector.len()).clamp(from, bytes.len())].to_vec()
            };
            let (old, new) = (side(&self.durable), side(&self.visible));
            if old == new {
                sector[..new.len()].copy_from_slice(&new);
                continue;
            }
            match draw(3) {
                0 => sector[..old.len()].copy_from_slice(&old),
                1 => sector[..new.len()].copy_from_slice(&new),
                // Bytes that no write changed stay: disks write sectors whole.
                _ => {
                    for (at, byte) in sector.iter_mut().enumerate() {
                        *byte = match (old.get(at), new.get(at)) {
                            (Some(old), Some(new)) if old == new => *old,
                            _ => draw(256) as u8,
                        };
                    }
                }
            }
        }
        torn
    }
}

impl Disk for MemoryDisk {
    type File = MemoryFile;
    type Lock = MemoryLock;

    fn sleeping_calls(&self, _dir: &Path) -> Option<SleepingCalls> {
        *self.0.sleeping.lock().unwrap()
    }

    fn open(&self, path: &Path, how: Open) -> io::Result<MemoryFile> {
        self.on_call(if how == Open::Existing { Call::Read } else { Call::Write })?;
        self.check_fault(path)?;
        if self.0.open_files_max.lock().unwrap().is_some_and(|max| self.open_files() >= max) {
            return Err(io::Error::from_raw_os_error(EMFILE));
        }
        let mut tree = self.tree();
        let contents = match (tree.entries.get(path), how) {
            (Some(Node::File(_)), Open::New) => return Err(io::ErrorKind::AlreadyExists.into()),
            (Some(Node::File(contents)), _) => contents.clone(),
            (Some(Node::Directory), _) => return Err(io::ErrorKind::IsADirectory.into()),
            (None, Open::Existing) => return Err(io::ErrorKind::NotFound.into()),
            (None, _) => {
                let parent = path.parent().unwrap_or(Path::new(""));
                if !matches!(tree.entries.get(parent), Some(Node::Directory)) {
                    return Err(io::ErrorKind::NotFound.into());
                }
                self.check_room()?;
                let contents = Arc::<Mutex<Contents>>::default();
                tree.entries.insert(path.to_owned(), Node::File(contents.clone()));
                contents
            }
        };
        self.0.open_files.fetch_add(1, Ordering::Relaxed);
        Ok(MemoryFile { contents, disk: self.clone(), _holder: Arc::new(Holder(self.clone())) })
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.on_call(Call::Write)?;
        for dir in path.ancestors() {
            self.tree().entries.entry(dir.to_owned()).or_insert(Node::Directory);
        }
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.on_call(Call::Write)?;
        let Tree { entries, durable, renamed: directories } = &mut *self.tree();
        let node = entries.remove(from).ok_or(io::ErrorKind::NotFound)?;
        if matches!(node, Node::Directory) {
            directories.push((from.to_owned(), to.to_owned()));
        }
        entries.insert(to.to_owned(), node);
        // The files in a directory are renamed with it. The durable ones remain durable, under the durable
        // name of the directory.
        let renamed = |path: &Path| Some(to.join(path.strip_prefix(from).ok()?));
        let below = |tree: &BTreeMap<PathBuf, Node>| -> Vec<PathBuf> {
            tree.keys().filter(|path| path.starts_with(from) && *path != from).cloned().collect()
        };
        for path in below(entries) {
            let node = entries.remove(&path);
            entries.extend(renamed(&path).zip(node));
        }
        for path in below(durable) {
            let node = durable.get(&path).cloned();
            durable.extend(renamed(&path).zip(node));
        }
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.on_call(Call::Remove)?;
        self.check_fault(path)?;
        self.tree().entries.remove(path).map(drop).ok_or(io::ErrorKind::NotFound.into())
    }

    async fn remove_large(&self, path: &Path) -> io::Result<()> {
        if self.0.removals.try_read().is_err() {
            drop(self.0.removals.read().await);
        }
        self.remove(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.on_call(Call::Remove)?;
        self.tree().entries.retain(|at, _| !at.starts_with(path));
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<Entry>> {
        self.on_call(Call::Read)?;
        let tree = self.tree();
        if !matches!(tree.entries.get(dir), Some(Node::Directory)) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let inside = tree.entries.iter().filter(|(path, _)| path.parent() == Some(dir));
        let entry = |(path, node): (&PathBuf, &Node)| Entry {
            name: path.file_name().unwrap().to_string_lossy().into_owned(),
            is_dir: matches!(node, Node::Directory),
        };
        Ok(inside.map(entry).collect())
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.on_call(Call::Read)?;
        Ok(self.tree().entries.contains_key(path))
    }

    fn modified_ms(&self, path: &Path) -> io::Result<i64> {
        match self.exists(path)? {
            true => Ok(self.0.modified_ms.load(Ordering::Relaxed)),
            false => Err(io::ErrorKind::NotFound.into()),
        }
    }

    fn space(&self, _: &Path) -> io::Result<Space> {
        Ok(Space { total_bytes: 64 << 20, usable_bytes: 64 << 20, usable_files: 1 << 20 })
    }

    fn lock(&self, path: &Path) -> io::Result<MemoryLock> {
        self.check_fault(path)?;
        match self.0.locked.lock().unwrap().insert(path.to_owned()) {
            true => Ok(MemoryLock { disk: self.clone(), path: path.to_owned() }),
            false => Err(io::ErrorKind::WouldBlock.into()),
        }
    }

    async fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.yield_if_waiting().await;
        self.on_call(Call::Sync)?;
        self.on_sync();
        let Tree { entries, durable, renamed } = &mut *self.tree();
        let inside = |path: &PathBuf| path.parent() == Some(dir);
        renamed.retain(|(from, to)| !inside(from) && !inside(to));
        let removed = durable.keys().filter(|path| inside(path) && !entries.contains_key(*path));
        let removed: Vec<PathBuf> = removed.cloned().collect();
        durable.retain(|path, _| {
            !inside(path) && !removed.iter().any(|removed| path.starts_with(removed))
        });
        let now = entries.iter().filter(|(path, _)| inside(path));
        durable.extend(now.map(|(path, node)| (path.clone(), node.clone())));
        Ok(())
    }

    /// `sync_all` would hide a missing sync from a test that looks at each call.
    fn has_syncfs(&self, _: &Path) -> bool {
        self.0.hook.lock().unwrap().is_none()
    }

    async fn sync_all(&self, _: &Path) -> io::Result<()> {
        self.on_call(Call::Sync)?;
        self.on_sync();
        let Tree { entries, durable, renamed } = &mut *self.tree();
        renamed.clear();
        *durable = entries.clone();
        for node in entries.values() {
            if let Node::File(contents) = node {
                contents.lock().unwrap().sync();
            }
        }
        Ok(())
    }
}

impl File for MemoryFile {
    fn len(&self) -> io::Result<u64> {
        self.disk.on_call(Call::Read)?;
        Ok(self.contents.lock().unwrap().visible.len() as u64)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.disk.on_call(Call::Write)?;
        let contents = &mut *self.contents.lock().unwrap();
        contents.has_failed_sync &= contents.visible.len() as u64 == len;
        contents.visible.resize(len as usize, 0);
        Ok(())
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.disk.on_call(Call::Write)?;
        self.disk.check_room()?;
        match self.disk.take_space(len) < len {
            true => Err(io::ErrorKind::StorageFull.into()),
            false => self.set_len(len),
        }
    }

    fn write_at(&self, at: u64, parts: &[IoSlice<'_>]) -> io::Result<()> {
        self.disk.on_call(Call::Write)?;
        self.disk.0.writes.fetch_add(1, Ordering::Relaxed);
        let data: Vec<u8> = parts.iter().flat_map(|part| part.iter().copied()).collect();
        let mut room = self.disk.take_space(data.len() as u64) as usize;
        if self.disk.check_room().is_err() {
            room /= 2;
        }
        let (at, end) = (at as usize, at as usize + room);
        let Contents { visible, has_failed_sync, rewritten, .. } =
            &mut *self.contents.lock().unwrap();
        rewritten.extend(has_failed_sync.then_some(at..end));
        if visible.len() < end {
            visible.resize(end, 0);
        }
        visible[at..end].copy_from_slice(&data[..room]);
        if room < data.len() { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn try_read_at(&self, at: u64, len_max: u32, into: &mut BytesMut) -> io::Result<Option<u32>> {
        self.disk.on_call(Call::Read)?;
        let reads = self.disk.0.reads.fetch_add(1, Ordering::Relaxed);
        let is_cold = self.disk.0.cold.load(Ordering::Relaxed) && reads.is_multiple_of(2);
        if is_cold || self.disk.0.are_calls_waiting.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let contents = self.contents.lock().unwrap();
        let found = contents.read(at, len_max)?;
        self.disk.0.bytes_read.fetch_add(found.len() as u64, Ordering::Relaxed);
        into.extend_from_slice(found);
        Ok(Some(found.len() as u32))
    }

    async fn read_at(&self, at: u64, len_max: u32) -> io::Result<Bytes> {
        self.disk.yield_if_waiting().await;
        self.disk.on_call(Call::Read)?;
        let found = Bytes::copy_from_slice(self.contents.lock().unwrap().read(at, len_max)?);
        self.disk.0.bytes_read.fetch_add(found.len() as u64, Ordering::Relaxed);
        Ok(found)
    }

    async fn sync(&self) -> io::Result<()> {
        self.disk.wait_while_syncs_are_held().await;
        self.disk.on_sync();
        let outcome = self.disk.on_call(Call::Sync);
        let contents = &mut *self.contents.lock().unwrap();
        if outcome.is_err() {
            contents.has_failed_sync = true;
            contents.rewritten.clear();
        }
        contents.sync();
        outcome
    }
}

/// On a runtime with one thread: runs every task until none has anything to do.
pub async fn settle() {
    for _ in 0..50 {
        tokio::task::yield_now().await;
    }
}
