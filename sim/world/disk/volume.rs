//! One node's file system: the page cache that processes see, and what is really on the disk.
//!
//! Pure: no time passes here. `begin_sync` notes what a sync will cover, `finish_sync` makes it
//! durable; what happens between, and whether it fails, is the business of `disk.rs`.
//!
//! Invariants:
//!   a byte is durable only through a sync that began after its write, write-back, or chance at a
//!   power loss; a synced byte that was not rewritten since survives everything but rot and wipe

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::{Bytes, BytesMut};
use ottla_base::env::disk::{Entry, Open};

use super::image::Image;
use super::power_loss::{Loss, SurvivingWrites};
use super::tree::{DirEntry, InodeId, ROOT, Tree};
use crate::prng::Prng;

/// What a file may leave unsynced before the kernel writes the oldest of it back by itself.
const DIRTY_BYTES_MAX: usize = 1 << 20;

/// How often the pages of a failed sync are dropped from memory: file systems differ.
const EVICTED_AFTER_FAILURE: f64 = 0.3;

#[derive(Clone)]
pub struct Volume {
    tree: Tree,
    files: BTreeMap<InodeId, Box<FileData>>,
    /// Orders every change of the volume.
    seq: u64,
    capacity_bytes: u64,
    used_bytes: u64,
    files_max: Option<usize>,
    /// Open handles; an unlinked file lives until the last is closed.
    open: BTreeMap<InodeId, u32>,
    locked: BTreeSet<InodeId>,
    /// Directories that are reported to be on another file system.
    pub mounts: Vec<PathBuf>,
}

#[derive(Clone, Default)]
struct FileData {
    cache: Image,
    durable: Image,
    pending: VecDeque<(u64, Change)>,
    pending_bytes: usize,
    modified_ms: i64,
    /// Nothing of the file is in memory: the next read waits for the device.
    evicted: bool,
    /// Pages were lost to a failed sync, and the next sync of this file must report it.
    corrupted: bool,
    /// The bytes that the device cannot read.
    bad_sectors: Vec<Range<u64>>,
}

#[derive(Clone, Debug)]
pub enum Change {
    Write { at: u64, data: Bytes },
    SetLen(u64),
}

impl Volume {
    pub fn new(capacity_bytes: u64) -> Volume {
        Volume {
            tree: Tree::default(),
            files: BTreeMap::new(),
            seq: 0,
            capacity_bytes,
            used_bytes: 0,
            files_max: None,
            open: BTreeMap::new(),
            locked: BTreeSet::new(),
            mounts: vec![],
        }
    }

    pub fn open(&mut self, path: &Path, how: Open, wall_ms: i64) -> io::Result<InodeId> {
        let ino = match (self.tree.find(path), how) {
            (Some(_), Open::New) => return Err(ErrorKind::AlreadyExists.into()),
            (Some(ino), _) if self.tree.is_dir(ino) => {
                return Err(ErrorKind::IsADirectory.into());
            }
            (Some(ino), _) => ino,
            (None, Open::Existing) => return Err(self.not_found_error(path)),
            (None, Open::OrCreate | Open::New) => {
                let Some(place) = self.tree.place(path) else {
                    return Err(self.not_found_error(path));
                };
                if self.is_full() {
                    self.commit_journal();
                }
                if self.is_full() {
                    return Err(ErrorKind::StorageFull.into());
                }
                let seq = self.next_seq();
                let ino = self.tree.create(seq, place, false);
                self.files.insert(
                    ino,
                    Box::new(FileData { modified_ms: wall_ms, ..FileData::default() }),
                );
                ino
            }
        };
        *self.open.entry(ino).or_default() += 1;
        Ok(ino)
    }

    pub fn close(&mut self, ino: InodeId) {
        let handles = self.open.get_mut(&ino).expect("closed once per open");
        *handles -= 1;
        if *handles == 0 {
            self.open.remove(&ino);
            self.free(ino);
        }
    }

    pub fn create_dir_all(&mut self, path: &Path) -> io::Result<()> {
        match self.tree.find(path) {
            Some(ino) if self.tree.is_dir(ino) => return Ok(()),
            Some(_) => return Err(ErrorKind::AlreadyExists.into()),
            None => {}
        }
        if let Some(parent) = path.parent() {
            match self.create_dir_all(parent) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                    return Err(ErrorKind::NotADirectory.into());
                }
                result => result?,
            }
        }
        let place = self.tree.place(path).ok_or(ErrorKind::InvalidInput)?;
        let seq = self.next_seq();
        self.tree.create(seq, place, true);
        Ok(())
    }

    pub fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        let source = self.tree.place(from).ok_or_else(|| self.not_found_error(from))?;
        let target = self.tree.place(to).ok_or_else(|| self.not_found_error(to))?;
        let moved = self.tree.at(&source).ok_or(ErrorKind::NotFound)?;
        if self.tree.is_dir(moved) && self.tree.contains(moved, target.dir) {
            return Err(ErrorKind::InvalidInput.into());
        }
        if let Some(replaced) = self.tree.at(&target) {
            if replaced == moved {
                return Ok(());
            }
            if self.tree.contains(replaced, source.dir) {
                return Err(ErrorKind::DirectoryNotEmpty.into());
            }
            match (self.tree.is_dir(moved), self.tree.entries(replaced)) {
                (true, None) => return Err(ErrorKind::NotADirectory.into()),
                (false, Some(_)) => return Err(ErrorKind::IsADirectory.into()),
                (true, Some(entries)) if !entries.is_empty() => {
                    return Err(ErrorKind::DirectoryNotEmpty.into());
                }
                _ => {}
            }
        }
        let seq = self.next_seq();
        self.tree.rename(seq, source, target);
        self.collect();
        Ok(())
    }

    pub fn remove(&mut self, path: &Path) -> io::Result<()> {
        let ino = self.tree.find(path).ok_or_else(|| self.not_found_error(path))?;
        if self.tree.is_dir(ino) {
            return Err(ErrorKind::IsADirectory.into());
        }
        let place = self.tree.place(path).ok_or(ErrorKind::InvalidInput)?;
        let seq = self.next_seq();
        self.tree.unlink(seq, place);
        self.collect();
        Ok(())
    }

    pub fn remove_dir_all(&mut self, path: &Path) -> io::Result<()> {
        let ino = self.tree.find(path).ok_or_else(|| self.not_found_error(path))?;
        if !self.tree.is_dir(ino) {
            return Err(ErrorKind::NotADirectory.into());
        }
        let place = self.tree.place(path).ok_or(ErrorKind::InvalidInput)?;
        self.unlink_all(ino);
        let seq = self.next_seq();
        self.tree.unlink(seq, place);
        self.collect();
        Ok(())
    }

    fn unlink_all(&mut self, dir: InodeId) {
        let children = self.tree.entries(dir).expect("a directory").clone();
        for (name, child) in children {
            if self.tree.is_dir(child) {
                self.unlink_all(child);
            }
            let seq = self.next_seq();
            self.tree.unlink(seq, DirEntry { dir, name });
        }
    }

    pub fn list(&self, path: &Path) -> io::Result<Vec<Entry>> {
        let dir = self.tree.find(path).ok_or_else(|| self.not_found_error(path))?;
        let entries = self.tree.entries(dir).ok_or(ErrorKind::NotADirectory)?;
        let entry = |(name, ino): (&String, &InodeId)| Entry {
            name: name.clone(),
            is_dir: self.tree.is_dir(*ino),
        };
        Ok(entries.iter().map(entry).collect())
    }

    /// The names in a directory, sorted. None if it does not exist.
    pub fn names(&self, dir: &Path) -> impl DoubleEndedIterator<Item = &str> {
        let entries = self.tree.find(dir).and_then(|dir| self.tree.entries(dir));
        entries.into_iter().flat_map(BTreeMap::keys).map(String::as_str)
    }

    pub fn exists(&self, path: &Path) -> bool {
        self.tree.find(path).is_some()
    }

    pub fn dir(&self, path: &Path) -> io::Result<InodeId> {
        let ino = self.tree.find(path).ok_or_else(|| self.not_found_error(path))?;
        if self.tree.is_dir(ino) { Ok(ino) } else { Err(ErrorKind::NotADirectory.into()) }
    }

    pub fn modified_ms(&self, path: &Path) -> io::Result<i64> {
        let ino = self.tree.find(path).ok_or_else(|| self.not_found_error(path))?;
        Ok(self.files.get(&ino).map_or(0, |file| file.modified_ms))
    }

    /// Whether no file can be made.
    fn is_full(&self) -> bool {
        self.space().1 == 0 || self.usable_files() == 0
    }

    /// What removed files held is free only when their removal is durable. So a file system that has no
    /// room left commits its journal, and tries again, before it says so.
    fn commit_journal(&mut self) {
        self.tree.commit(None, self.seq);
        self.collect();
    }

    /// Total and free bytes.
    pub fn space(&self) -> (u64, u64) {
        (self.capacity_bytes, self.capacity_bytes.saturating_sub(self.used_bytes))
    }

    /// Files that can still be made.
    pub fn usable_files(&self) -> u64 {
        self.files_max.map_or(u64::MAX, |max| max.saturating_sub(self.files.len()) as u64)
    }

    /// No more than so many files beside those that are there.
    pub fn limit_files(&mut self, spare: Option<usize>) {
        self.files_max = spare.map(|spare| self.files.len() + spare);
    }

    pub fn used_bytes(&self) -> u64 {
        self.used_bytes
    }

    /// Handles.
    pub fn open_files(&self) -> usize {
        self.open.values().sum::<u32>() as usize
    }

    pub fn set_capacity(&mut self, bytes: u64) {
        self.capacity_bytes = bytes;
    }

    pub fn lock(&mut self, ino: InodeId) -> io::Result<()> {
        if self.locked.insert(ino) { Ok(()) } else { Err(ErrorKind::WouldBlock.into()) }
    }

    pub fn unlock(&mut self, ino: InodeId) {
        self.locked.remove(&ino);
    }

    pub fn len(&self, ino: InodeId) -> u64 {
        self.files[&ino].cache.len()
    }

    pub fn set_len(&mut self, ino: InodeId, len: u64, wall_ms: i64) {
        let seq = self.next_seq();
        self.with_usage(ino, |file| {
            file.modified_ms = wall_ms;
            file.cache.set_len(len);
            file.clear_bad_sectors(len..u64::MAX);
            file.pending.push_back((seq, Change::SetLen(len)));
        });
    }

    /// Stores what fits and says how much that was.
    pub fn write(&mut self, ino: InodeId, at: u64, data: Bytes, wall_ms: i64) -> usize {
        let seq = self.next_seq();
        let lacks_room =
            |free| self.files[&ino].cache.bytes_that_fit(at, data.len(), free) < data.len();
        if lacks_room(self.space().1) {
            self.commit_journal();
        }
        let (_, free) = self.space();
        self.with_usage(ino, |file| {
            let fitting = file.cache.bytes_that_fit(at, data.len(), free);
            let data = data.slice(..fitting);
            file.modified_ms = wall_ms;
            file.cache.write(at, &data);
            file.clear_bad_sectors(at..at + data.len() as u64);
            file.pending_bytes += data.len();
            file.pending.push_back((seq, Change::Write { at, data }));
            while file.pending_bytes > DIRTY_BYTES_MAX {
                file.persist_oldest();
            }
            fitting
        })
    }

    pub fn read(&mut self, ino: InodeId, at: u64, len_max: usize, into: &mut BytesMut) -> usize {
        let file = self.file(ino);
        file.evicted = false;
        file.cache.read(at, len_max, into)
    }

    pub fn is_evicted(&self, ino: InodeId) -> bool {
        self.files[&ino].evicted
    }

    /// Notes what a sync that begins now will cover.
    pub fn begin_sync(&self) -> u64 {
        self.seq
    }

    pub fn finish_sync(&mut self, ino: InodeId, upto: u64) {
        self.file(ino).persist_before(upto);
    }

    /// As `finish_sync`, but stops at the first write from `end` on, unless a later change needs it.
    pub fn finish_sync_prefix(&mut self, ino: InodeId, upto: u64, end: u64) {
        let file = self.file(ino);
        let is_covered = |(seq, change): &(u64, Change)| {
            *seq < upto && !matches!(change, Change::Write { at, .. } if *at >= end)
        };

        let covered = file.pending.iter().rposition(is_covered).map_or(0, |last| last + 1);
        (0..covered).for_each(|_| file.persist_oldest());
    }

    pub fn finish_sync_dir(&mut self, dir: InodeId, upto: u64) {
        self.tree.commit(Some(dir), upto);
        self.collect();
    }

    pub fn finish_sync_all(&mut self, upto: u64) {
        self.files.values_mut().for_each(|file| file.persist_before(upto));
        self.tree.commit(None, upto);
        self.collect();
    }

    /// Not the entry of `dir` itself.
    pub fn finish_sync_below(&mut self, dir: &Path, upto: u64) {
        for entry in self.list(dir).unwrap_or_default() {
            let path = dir.join(entry.name);
            match self.find(&path) {
                Some(ino) if !entry.is_dir => self.finish_sync(ino, upto),
                _ => self.finish_sync_below(&path, upto),
            }
        }
        if let Ok(ino) = self.dir(dir) {
            self.finish_sync_dir(ino, upto);
        }
    }

    /// The device refused. The kernel marks the pages clean all the same: they read back, as they
    /// were written or as the disk has them; some of them reached it, and no later sync will write
    /// the others (fsyncgate).
    pub fn fail_sync(&mut self, ino: InodeId, upto: u64, prng: &mut Prng) {
        let is_evicted = prng.happens(EVICTED_AFTER_FAILURE);
        let mut loss = Loss::draw(SurvivingWrites::Scattered, 0, prng);
        self.with_usage(ino, |file| {
            let kept = file.pending.iter().take_while(|(seq, _)| *seq < upto).count();
            let covered: Vec<_> = file.pending.drain(..kept).collect();
            file.pending_bytes = file.pending.iter().map(|(_, change)| change.bytes()).sum();
            loss.apply(&covered, &mut file.durable);
            if is_evicted {
                file.read_back();
            }
        });
    }

    /// The same for every file. The next sync of each open file reports it once.
    pub fn fail_sync_all(&mut self, dir: &Path, upto: u64, prng: &mut Prng) {
        // Another log directory is spared: on the same file system it would be told of the error, too.
        let root: PathBuf = dir.components().take(2).collect();
        let others = super::files_below(self, Path::new("/")).into_iter();
        let others = others.filter(|path| !path.starts_with(&root));
        let spared: BTreeSet<InodeId> = others.filter_map(|path| self.find(&path)).collect();
        for ino in
            self.files.keys().copied().filter(|ino| !spared.contains(ino)).collect::<Vec<_>>()
        {
            let covers = |file: &FileData| file.pending.front().is_some_and(|(seq, _)| *seq < upto);
            if covers(&self.files[&ino]) {
                self.fail_sync(ino, upto, prng);
                self.file(ino).corrupted = self.open.contains_key(&ino);
            }
        }
    }

    /// Whether a sync must report that an earlier failure lost pages of this file.
    pub fn take_corruption(&mut self, ino: InodeId) -> bool {
        std::mem::take(&mut self.file(ino).corrupted)
    }

    /// The next read waits for the device, wherever it is in the file.
    pub fn make_cold(&mut self, ino: InodeId) {
        self.file(ino).evicted = true;
    }

    /// Clean pages leave the memory.
    pub fn evict(&mut self, ino: InodeId) {
        self.with_usage(ino, |file| {
            file.read_back();
            file.evicted = true;
        });
    }

    /// The last write stays in memory and never reaches the disk.
    pub fn lose_last_write(&mut self, ino: InodeId) {
        let file = self.file(ino);
        if let Some((_, lost)) = file.pending.pop_back() {
            file.pending_bytes -= lost.bytes();
        }
    }

    /// The process died and the kernel did not: the page cache stays.
    pub fn process_crash(&mut self) {
        self.locked.clear();
        for ino in std::mem::take(&mut self.open).into_keys() {
            self.file(ino).corrupted = false;
            self.free(ino);
        }
    }

    /// Every change that no sync covers survives or not, as `surviving` says and `prng` draws.
    pub fn power_loss(&mut self, surviving: SurvivingWrites, prng: &mut Prng) {
        self.open.clear();
        self.locked.clear();
        let cut = self.cut(surviving, prng);
        self.tree.power_loss(|seq, _| surviving.keeps_name(seq, cut, prng));
        self.files.retain(|ino, _| self.tree.is_referenced(*ino));
        for file in self.files.values_mut() {
            let mut loss = Loss::draw(surviving, cut, prng);
            let pending: Vec<_> = file.pending.drain(..).collect();
            loss.strike(&pending, file.cache.len(), &mut file.durable);
            file.pending_bytes = 0;
            file.cache = file.durable.clone();
            file.evicted = true;
            file.corrupted = false;
        }
        self.used_bytes = self.files.values().map(|file| file.cache.allocated_bytes()).sum();
    }

    /// A change at or after which an orderly disk kept nothing.
    fn cut(&self, surviving: SurvivingWrites, prng: &mut Prng) -> u64 {
        let pending = self.files.values().flat_map(|file| file.pending.iter().map(|(seq, _)| *seq));
        let first = pending.chain(self.tree.first_pending()).min().unwrap_or(self.seq);
        match surviving {
            SurvivingWrites::Everything => u64::MAX,
            SurvivingWrites::Nothing => 0,
            SurvivingWrites::InOrder | SurvivingWrites::Scattered => {
                prng.between(first..self.seq + 1)
            }
        }
    }

    /// Creates or replaces a file, as another program would.
    pub fn put(&mut self, path: &Path, content: impl Into<Bytes>) {
        let ino = self.open(path, Open::OrCreate, 0).expect("its directory exists");
        self.set_len(ino, 0, 0);
        self.write(ino, 0, content.into(), 0);
        self.close(ino);
    }

    /// The content of a file that exists.
    pub fn get(&self, path: &Path) -> Bytes {
        let (image, mut content) =
            (self.image(self.find(path).expect("it exists")), BytesMut::new());
        image.read(0, image.len() as usize, &mut content);
        content.freeze()
    }

    pub fn wipe(&mut self) {
        *self = Volume::new(self.capacity_bytes);
    }

    /// Flips one bit, on the disk and in memory: rot that sticks.
    pub fn flip_bit(&mut self, ino: InodeId, at: u64, bit: u8) {
        let file = self.file(ino);
        for image in [&mut file.cache, &mut file.durable] {
            let mut byte = BytesMut::new();
            if image.read(at, 1, &mut byte) == 1 {
                image.write(at, &[byte[0] ^ (1 << bit)]);
            }
        }
    }

    /// Forgets the second half of a file that was synced.
    pub fn lose_second_half(&mut self, ino: InodeId) {
        self.shorten(ino, self.len(ino) / 2);
    }

    /// Forgets the bytes from `len` on, although they were synced.
    pub fn shorten(&mut self, ino: InodeId, len: u64) {
        self.with_usage(ino, |file| {
            file.cache.set_len(len);
            file.durable.set_len(len);
            file.clear_bad_sectors(len..u64::MAX);
        });
    }

    /// These bytes become zeros, on the disk and in memory.
    pub fn zero(&mut self, ino: InodeId, bytes: Range<u64>) {
        let zeros = vec![0; (bytes.end - bytes.start) as usize];
        self.with_usage(ino, |file| {
            file.cache.write(bytes.start, &zeros);
            file.durable.write(bytes.start, &zeros);
        });
    }

    pub fn add_bad_sector(&mut self, ino: InodeId, bytes: Range<u64>) {
        // `readable` must invert each byte only once.
        self.file(ino).clear_bad_sectors(bytes.clone());
        self.file(ino).bad_sectors.push(bytes);
    }

    pub fn has_bad_sector(&self, ino: InodeId, bytes: Range<u64>) -> bool {
        let overlaps = |bad: &Range<u64>| bad.start.max(bytes.start) < bad.end.min(bytes.end);
        self.files[&ino].bad_sectors.iter().any(overlaps)
    }

    /// The content of a file. The bytes of bad sectors are inverted, so that they fit no checksum.
    pub fn readable(&self, ino: InodeId) -> Bytes {
        let file = &self.files[&ino];
        let mut content = file.cache.to_vec();
        for bad in &file.bad_sectors {
            let bytes = content.iter_mut().take(bad.end as usize).skip(bad.start as usize);
            bytes.for_each(|byte| *byte = !*byte);
        }
        content.into()
    }

    pub fn find(&self, path: &Path) -> Option<InodeId> {
        self.tree.find(path)
    }

    /// What processes read from an inode.
    pub fn image(&self, ino: InodeId) -> &Image {
        &self.files[&ino].cache
    }

    #[cfg_attr(not(test), allow(dead_code, reason = "tests look"))]
    pub fn files(&self) -> usize {
        self.files.len()
    }

    pub fn has_unsynced_writes(&self, path: &Path) -> bool {
        let file = self.find(path).and_then(|ino| self.files.get(&ino));
        file.is_some_and(|file| !file.pending.is_empty())
    }

    /// What `path` would hold after a power loss that keeps nothing unsynced.
    pub fn durable(&self, path: &Path) -> Option<&Image> {
        self.tree.find_durable(path).and_then(|ino| self.files.get(&ino)).map(|file| &file.durable)
    }

    fn file(&mut self, ino: InodeId) -> &mut FileData {
        self.files.get_mut(&ino).expect("an open file has data")
    }

    fn with_usage<R>(&mut self, ino: InodeId, change: impl FnOnce(&mut FileData) -> R) -> R {
        let file = self.files.get_mut(&ino).expect("an open file has data");
        let before = file.cache.allocated_bytes();
        let result = change(file);
        self.used_bytes = self.used_bytes - before + file.cache.allocated_bytes();
        result
    }

    fn next_seq(&mut self) -> u64 {
        self.seq += 1;
        self.seq - 1
    }

    /// Frees what no name, no pending change and no handle leads to.
    fn collect(&mut self) {
        while let Some(ino) = self.tree.pop_unreferenced() {
            self.free(ino);
        }
    }

    fn free(&mut self, ino: InodeId) {
        if !self.tree.is_referenced(ino)
            && !self.open.contains_key(&ino)
            && let Some(file) = self.files.remove(&ino)
        {
            self.used_bytes -= file.cache.allocated_bytes();
        }
    }

    /// Why `path` is not there: something on the way to it is a file, or is missing.
    fn not_found_error(&self, path: &Path) -> io::Error {
        let on_the_way = path.ancestors().skip(1).filter_map(|parent| self.tree.find(parent));
        match on_the_way.into_iter().next() {
            Some(ino) if ino != ROOT && !self.tree.is_dir(ino) => ErrorKind::NotADirectory.into(),
            _ => ErrorKind::NotFound.into(),
        }
    }
}

impl FileData {
    /// A device replaces the bad sectors that are written to.
    fn clear_bad_sectors(&mut self, bytes: Range<u64>) {
        for bad in std::mem::take(&mut self.bad_sectors) {
            let around = [bad.start..bad.end.min(bytes.start), bad.start.max(bytes.end)..bad.end];
            self.bad_sectors.extend(around.into_iter().filter(|part| !part.is_empty()));
        }
    }

    /// Clean pages are read from the disk again; the length is kept in memory.
    fn read_back(&mut self) {
        let len = self.cache.len();
        self.cache = self.durable.clone();
        self.cache.set_len(len);
        for (_, change) in &self.pending {
            match change {
                Change::Write { at, data } => self.cache.write(*at, data),
                Change::SetLen(len) => self.cache.set_len(*len),
            }
        }
    }

    fn persist_before(&mut self, upto: u64) {
        while self.pending.front().is_some_and(|(seq, _)| *seq < upto) {
            self.persist_oldest();
        }
    }

    fn persist_oldest(&mut self) {
        let (_, change) = self.pending.pop_front().expect("the caller has looked");
        self.pending_bytes -= change.bytes();
        match change {
            Change::Write { at, data } => self.durable.write(at, &data),
            Change::SetLen(len) => self.durable.set_len(len),
        }
    }
}

impl Change {
    fn bytes(&self) -> usize {
        match self {
            Change::Write { data, .. } => data.len(),
            Change::SetLen(_) => 0,
        }
    }
}
