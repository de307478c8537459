//! Linux's own calls. No other file makes one, or reads `/proc`: `tests/repository/tidy.rs` holds that.
//!
//! A kernel, a file system or a sandbox may refuse any of them. The way of `portable` is then
//! taken. `required_calls` has the few calls that nothing replaces.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use ottla_base::env::disk::Entry;
use rustix::fs::{Advice, FallocateFlags, FileType, FlockOperation, Mode, OFlags, RawDir};
use rustix::io::{Errno, retry_on_intr};
use rustix::process::{Pid, Signal};

use super::portable::Portable;
use super::{MemoryLimit, ProcessEntry, ProcessUsage, Source, System, is_missing, is_unsupported};

mod cgroup;
mod file_systems;
mod procfs;
mod reads;
mod required_calls;
#[cfg(test)]
mod sandbox;
#[cfg(test)]
mod tests;

/// Holds the names of a whole log, mostly.
const LISTING_BYTES: usize = 4096;

pub(super) struct Linux;

// SAFETY: `read_at` reports what the kernel has written.
unsafe impl System for Linux {
    fn open_to_look(&self, path: &Path) -> io::Result<File> {
        let opened = match open_without_access_time(path, OFlags::NONBLOCK) {
            // A file server has a lease on the file, and an open that may wait makes it end that.
            Err(Errno::WOULDBLOCK) => open_without_access_time(path, OFlags::empty()),
            opened => opened,
        };
        Ok(opened?.into())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        let mut buffer = [MaybeUninit::uninit(); LISTING_BYTES];
        let opened = open_without_access_time(dir, OFlags::DIRECTORY)?;
        let mut listing = RawDir::new(opened, &mut buffer);

        while let Some(entry) = listing.next() {
            let entry = match entry {
                Err(Errno::INTR) => continue,
                entry => entry?,
            };
            let name = entry.file_name().to_bytes();
            if name == b"." || name == b".." {
                continue;
            }

            let name = String::from_utf8_lossy(name).into_owned();
            let is_dir = match entry.file_type() {
                FileType::Symlink | FileType::Unknown => leads_to_directory(&dir.join(&name))?,
                kind => kind.is_dir(),
            };
            entries.push(Entry { name, is_dir });
        }
        Ok(entries)
    }

    fn names_of_mount_points(&self) -> Option<BTreeSet<OsString>> {
        procfs::names_of_mount_points()
    }

    fn check_calls(&self, dir: &Path) -> io::Result<()> {
        required_calls::check(dir)
    }

    fn remote_file_system(&self, dir: &Path) -> Option<&'static str> {
        file_systems::remote_name(&File::open(dir).ok()?)
    }

    fn lock(&self, file: &File) -> io::Result<()> {
        let exclusive = FlockOperation::NonBlockingLockExclusive;

        // NFS and SMB turn a flock into a lock of the other kind, which would then exclude our own.
        if file_systems::remote_name(file).is_none() {
            match retry_on_intr(|| rustix::fs::flock(file, exclusive)) {
                Err(error) if is_unsupported(error) => {}
                outcome => outcome?,
            }
        }

        match retry_on_intr(|| rustix::fs::fcntl_lock(file, exclusive)) {
            Err(Errno::ACCESS) => Err(io::ErrorKind::WouldBlock.into()),
            outcome => Ok(outcome?),
        }
    }

    fn allocate(&self, file: &File, len: u64) -> io::Result<()> {
        match retry_on_intr(|| rustix::fs::fallocate(file, FallocateFlags::empty(), 0, len)) {
            Err(error) if is_unsupported(error) => Portable.allocate(file, len),
            outcome => Ok(outcome?),
        }
    }

    fn read_at(
        &self,
        file: &File,
        into: &mut [MaybeUninit<u8>],
        at: u64,
        source: Source,
    ) -> io::Result<usize> {
        reads::read_at(file, into, at, source)
    }

    fn are_cached(&self, file: &File, bytes: Range<u64>) -> bool {
        reads::are_cached(file, bytes)
    }

    fn drop_pages(&self, file: &File, bytes: Option<Range<u64>>) -> io::Result<()> {
        let start = bytes.as_ref().map_or(0, |bytes| bytes.start);
        let len = bytes.map(|bytes| NonZeroU64::new(bytes.end - bytes.start));
        if len == Some(None) {
            return Ok(());
        }

        match rustix::fs::fadvise(file, start, len.flatten(), Advice::DontNeed) {
            Err(error) if is_unsupported(error) => Ok(()),
            outcome => Ok(outcome?),
        }
    }

    fn stop_read_ahead(&self, file: &File) {
        // If this fails, the device's queue is only longer.
        let _ = rustix::fs::fadvise(file, 0, None, Advice::Random);
    }

    fn write_out(&self, file: &File, bytes: Range<u64>) -> io::Result<()> {
        let start = i64::try_from(bytes.start).map_err(io::Error::other)?;
        let len = i64::try_from(bytes.end - bytes.start).map_err(io::Error::other)?;
        let flags = libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;

        // SAFETY: `file` is open, and the call touches no memory of the process.
        match unsafe { libc::sync_file_range(file.as_raw_fd(), start, len, flags) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }

    /// `msync` is the one call that syncs a range with its metadata. The mapping only names that
    /// range, and no page of it is touched.
    fn sync_prefix(&self, file: &File, len: u64) -> io::Result<()> {
        let len = usize::try_from(len).map_err(io::Error::other)?;
        // For a file that is only open for reading, `msync` would succeed and do nothing. With this
        // access, the mapping of such a file fails instead.
        let access = libc::PROT_READ | libc::PROT_WRITE;
        let anywhere = std::ptr::null_mut();

        // SAFETY: `file` is open, and a new mapping changes no memory that is in use.
        let mapping =
            unsafe { libc::mmap(anywhere, len, access, libc::MAP_SHARED, file.as_raw_fd(), 0) };
        if mapping == libc::MAP_FAILED {
            return file.sync_data();
        }

        // SAFETY: `mapping` has `len` bytes.
        let synced = match unsafe { libc::msync(mapping, len, libc::MS_SYNC) } {
            0 => Ok(()),
            _ => Err(last_error()),
        };
        // SAFETY: nothing refers to the mapping.
        unsafe { libc::munmap(mapping, len) };

        match synced {
            Err(error) if is_missing(error) => Portable.sync_prefix(file, len as u64),
            synced => Ok(synced?),
        }
    }

    fn honours_syncfs(&self, root: &File) -> bool {
        file_systems::honours_syncfs(root)
    }

    fn syncfs(&self, root: &File) -> Result<(), Errno> {
        rustix::fs::syncfs(root)
    }

    fn send_file(&self, to: BorrowedFd<'_>, file: &File, at: u64, len: usize) -> io::Result<usize> {
        let mut from = at;
        match rustix::fs::sendfile(to, file, Some(&mut from), len) {
            Err(error) if is_unsupported(error) => Portable.send_file(to, file, at, len),
            outcome => Ok(outcome?),
        }
    }

    fn set_cork(&self, socket: BorrowedFd<'_>, more: bool) {
        // If this fails, there are only more packets.
        let _ = rustix::net::sockopt::set_tcp_cork(socket, more);
    }

    fn shares_bound_ports(&self) -> bool {
        true
    }

    fn open_files_max(&self) -> Option<u64> {
        None
    }

    fn host_name(&self) -> String {
        Portable.host_name()
    }

    fn usage(&self) -> ProcessUsage {
        procfs::usage()
    }

    fn memory_limit(&self) -> Option<MemoryLimit> {
        cgroup::memory_limit()
    }

    fn lower_thread_priority(&self, niceness: i32) {
        // If this fails, the thread keeps the normal priority.
        let _ = rustix::process::nice(niceness);
    }

    fn thread_id(&self) -> Option<u64> {
        procfs::thread_id()
    }

    fn is_runnable(&self, thread_id: u64) -> Option<bool> {
        procfs::is_runnable(thread_id)
    }

    fn signal_when_orphaned(&self, command: &mut Command, signal: Signal) {
        let request = move || Ok(rustix::process::set_parent_process_death_signal(Some(signal))?);

        // SAFETY: between fork and exec it makes one system call, and allocates nothing.
        unsafe { command.pre_exec(request) };
    }

    fn adopt_orphans(&self) {
        // Only Linux before 3.4 refuses it.
        let _ = rustix::process::set_child_subreaper(Some(rustix::process::getpid()));
    }

    fn processes(&self) -> Vec<ProcessEntry> {
        procfs::processes()
    }

    fn owner_of_connection(&self, client: SocketAddr, candidates: &[Pid]) -> Option<Pid> {
        procfs::owner_of_connection(client, candidates)
    }
}

/// The error of this thread's last call through the C library.
fn last_error() -> Errno {
    Errno::from_io_error(&io::Error::last_os_error()).unwrap_or(Errno::IO)
}

/// False for a broken link. A failing disk is an error, or a log would seem to be missing.
fn leads_to_directory(path: &Path) -> io::Result<bool> {
    match fs::metadata(path) {
        Ok(target) => Ok(target.is_dir()),
        Err(error) => match Errno::from_io_error(&error) {
            Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::ACCESS) => Ok(false),
            _ => Err(error),
        },
    }
}

/// The time of the access would be written to the inode of each file that a start reads.
fn open_without_access_time(path: &Path, flags: OFlags) -> Result<OwnedFd, Errno> {
    let flags = flags | OFlags::CLOEXEC;
    let open = |flags: OFlags| retry_on_intr(|| rustix::fs::open(path, flags, Mode::empty()));

    match open(flags | OFlags::NOATIME) {
        // Only the owner of the file may ask for that.
        Err(Errno::PERM) => open(flags),
        opened => opened,
    }
}
