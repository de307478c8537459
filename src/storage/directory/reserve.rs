//! Disk space that a log directory reserves for the case that its disk is full.
//!
//! Some operations must work on a full disk: the deletion of a topic writes a record to the metadata log,
//! and a clean shutdown writes checkpoints. So each log directory keeps hidden files that hold nothing and
//! take an inode and some blocks each. A write that must not fail on a full disk removes one of them and is
//! tried again, if necessary several times. From then on ordinary writes are rejected until all the files
//! are there again, so that they do not use the free space.
//!
//! Kafka ignores these files.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};

use ottla_base::env::Env;
use ottla_base::env::disk::{Disk, File, Open, Space, lock_of_writers};
use ottla_base::env::erased::DynEnv;

use crate::directory::offset_checkpoint::OffsetCheckpoint;
use crate::log::write_error::is_disk_full;

pub const FILE_PREFIX: &str = ".ottla-reserve-";

const FILES: usize = 32;

/// The number of files that a shutdown keeps for the next start.
const FILES_FOR_START: usize = FILES / 4;

/// All files together have this fraction of the disk.
const DISK_PARTS: u64 = 128;
/// The size of one file is between these.
const FILE_BYTES_MAX: u64 = 512 << 10;
const FILE_BYTES_MIN: u64 = 4 << 10;

/// With less free space than this no new topics are created.
const USABLE_BYTES_MIN: u64 = 64 << 10;
const USABLE_FILES_MIN: u64 = 4;

/// The purpose of a write, which decides how much of the reserve it may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReserveUse {
    /// The write completes the files of logs, for example at a shutdown. It may use three quarters.
    Shutdown,
    /// The write is for metadata or for a deletion. It may use the whole reserve.
    Essential,
}

pub struct DiskReserve {
    env: DynEnv,
    directory: PathBuf,
    /// Files with this number and higher ones do not exist.
    files_remaining: Mutex<usize>,
    is_intact: AtomicBool,
}

impl DiskReserve {
    /// Uses the files of an earlier process, and checks only the last one.
    pub fn new(env: &DynEnv, directory: &Path) -> DiskReserve {
        let (env, directory) = (env.clone(), directory.to_owned());
        let reserve = DiskReserve {
            env,
            directory,
            files_remaining: Mutex::new(FILES),
            is_intact: AtomicBool::new(true),
        };
        // The last process may have used some of it. Then records must not take the space before `refill`.
        let disk = reserve.env.disk();
        let has_room = |space: Space| space.usable_bytes >= file_bytes(&space) * FILES as u64;
        let is_intact = disk.exists(&reserve.path(FILES - 1)).unwrap_or(true)
            || disk.space(&reserve.directory).map_or(true, has_room);
        DiskReserve { is_intact: AtomicBool::new(is_intact), ..reserve }
    }

    /// Whether the reserve was refilled since its last use. Ordinary writes are allowed only then.
    pub fn is_intact(&self) -> bool {
        self.is_intact.load(Ordering::Acquire)
    }

    /// Whether there is space for something new, such as a topic.
    pub fn has_free_space(&self) -> bool {
        let space = self.env.disk().space(&self.directory);
        let is_free = |space: Space| {
            space.usable_bytes >= USABLE_BYTES_MIN && space.usable_files >= USABLE_FILES_MIN
        };
        self.is_intact() && space.map_or(true, is_free)
    }

    /// How many files can be created without the reserve. A disk that does not tell has no limit.
    pub(crate) fn usable_files(&self) -> usize {
        let space = self.env.disk().space(&self.directory);
        space.map_or(usize::MAX, |space| space.usable_files.try_into().unwrap_or(usize::MAX))
    }

    /// Whether the disk has no inodes to spare, but bytes for the reserve and for records.
    pub(crate) fn lacks_only_inodes(&self) -> bool {
        self.env.disk().space(&self.directory).is_ok_and(|space| {
            let wanted_bytes = file_bytes(&space) * FILES as u64 + USABLE_BYTES_MIN;
            space.usable_files < USABLE_FILES_MIN && space.usable_bytes >= wanted_bytes
        })
    }

    /// To be called after a write has failed with `error`. If the disk is full, this removes a file of the
    /// reserve, and returns true: the write may be tried again.
    pub fn release_if_full(&self, error: &io::Error, reserve_use: ReserveUse) -> bool {
        let kept = match reserve_use {
            ReserveUse::Shutdown => FILES_FOR_START,
            ReserveUse::Essential => 0,
        };
        is_disk_full(error) && self.remove_file(kept)
    }

    /// Removes one file, unless only `kept` of them are left.
    fn remove_file(&self, kept: usize) -> bool {
        let mut remaining = self.files_remaining();
        self.is_intact.store(false, Ordering::Release);
        while *remaining > kept {
            *remaining -= 1;
            if self.env.disk().remove(&self.path(*remaining)).is_ok() {
                return true;
            }
        }
        false
    }

    /// Creates the missing files, as far as ordinary writes need them. After an error too many are
    /// still missing.
    pub fn refill(&self) -> io::Result<()> {
        let mut remaining = self.files_remaining();
        let disk = self.env.disk();
        // Records are rejected until the reserve is there, also if the disk's size is unknown.
        let file_bytes =
            disk.space(&self.directory).map_or(FILE_BYTES_MAX, |space| file_bytes(&space));
        for number in 0..FILES {
            let path = self.path(number);
            let filled = disk.open(&path, Open::OrCreate).and_then(|file| match file.len()? {
                // After a power loss a file may be shorter.
                len if len < file_bytes => file.allocate(file_bytes),
                _ => Ok(()),
            });
            if let Err(error) = filled {
                let _ = disk.remove(&path);
                *remaining = FILES;

                // Each checkpoint file that is written for the first time keeps an inode of the
                // reserve. Records need none, so they must not wait for those.
                let is_nearly_whole = FILES - number <= OffsetCheckpoint::ALL.len();
                if is_disk_full(&error) && is_nearly_whole && self.lacks_only_inodes() {
                    break;
                }
                if is_disk_full(&error) {
                    self.is_intact.store(false, Ordering::Release);
                }
                return Err(error);
            }
        }
        *remaining = FILES;
        self.is_intact.store(true, Ordering::Release);
        Ok(())
    }

    fn path(&self, number: usize) -> PathBuf {
        self.directory.join(format!("{FILE_PREFIX}{number:02}"))
    }

    fn files_remaining(&self) -> MutexGuard<'_, usize> {
        lock_of_writers(self.env.disk(), &self.files_remaining)
    }
}

fn file_bytes(space: &Space) -> u64 {
    (space.total_bytes / DISK_PARTS / FILES as u64).clamp(FILE_BYTES_MIN, FILE_BYTES_MAX)
}
