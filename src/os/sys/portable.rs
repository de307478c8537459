//! Only calls that every Unix has. It is slower than `linux`, and knows less about processes.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;

use ottla_base::env::disk::Entry;
use rustix::fs::{FlockOperation, Mode, OFlags};
use rustix::io::Errno;
use rustix::process::{Pid, Signal};

use super::{MemoryLimit, ProcessEntry, ProcessUsage, Source, System};

/// What a full socket does not take is read again, so this is about the size of its buffer.
const SEND_BYTES_MAX: usize = 64 << 10;

/// `OPEN_MAX` of macOS, which refuses an unlimited number.
const OPEN_FILES_MAX: u64 = 10_240;

pub(crate) struct Portable;

// SAFETY: `read_at` fails, or reports what `pread` has written.
unsafe impl System for Portable {
    fn open_to_look(&self, path: &Path) -> io::Result<File> {
        Ok(rustix::fs::open(path, OFlags::CLOEXEC | OFlags::NONBLOCK, Mode::empty())?.into())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<Entry>> {
        let describe = |entry: fs::DirEntry| Entry {
            name: entry.file_name().to_string_lossy().into_owned(),
            is_dir: entry.path().is_dir(),
        };
        fs::read_dir(dir)?.map(|entry| entry.map(describe)).collect()
    }

    fn names_of_mount_points(&self) -> Option<BTreeSet<OsString>> {
        None
    }

    fn check_calls(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }

    fn remote_file_system(&self, _dir: &Path) -> Option<&'static str> {
        None
    }

    /// On BSD and macOS both kinds of locks exclude each other, even within one process.
    fn lock(&self, file: &File) -> io::Result<()> {
        Ok(rustix::fs::flock(file, FlockOperation::NonBlockingLockExclusive)?)
    }

    fn allocate(&self, _file: &File, _len: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn read_at(
        &self,
        file: &File,
        into: &mut [MaybeUninit<u8>],
        at: u64,
        source: Source,
    ) -> io::Result<usize> {
        if source == Source::Cache {
            return Err(io::ErrorKind::WouldBlock.into());
        }

        let (filled, _unused) = rustix::io::pread(file, into, at)?;
        Ok(filled.len())
    }

    fn are_cached(&self, _file: &File, _bytes: Range<u64>) -> bool {
        false
    }

    fn drop_pages(&self, _file: &File, _bytes: Option<Range<u64>>) -> io::Result<()> {
        Ok(())
    }

    fn stop_read_ahead(&self, _file: &File) {}

    fn write_out(&self, _file: &File, _bytes: Range<u64>) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync_prefix(&self, file: &File, _len: u64) -> io::Result<()> {
        file.sync_data()
    }

    fn honours_syncfs(&self, _root: &File) -> bool {
        false
    }

    fn syncfs(&self, _root: &File) -> Result<(), Errno> {
        Err(Errno::NOSYS)
    }

    fn send_file(&self, to: BorrowedFd<'_>, file: &File, at: u64, len: usize) -> io::Result<usize> {
        let mut bytes = vec![0; len.min(SEND_BYTES_MAX)];
        let count = file.read_at(&mut bytes, at)?;
        Ok(rustix::io::write(to, &bytes[..count])?)
    }

    fn set_cork(&self, _socket: BorrowedFd<'_>, _more: bool) {}

    fn shares_bound_ports(&self) -> bool {
        false
    }

    fn open_files_max(&self) -> Option<u64> {
        Some(OPEN_FILES_MAX)
    }

    fn host_name(&self) -> String {
        rustix::system::uname().nodename().to_string_lossy().into_owned()
    }

    fn usage(&self) -> ProcessUsage {
        ProcessUsage::default()
    }

    fn memory_limit(&self) -> Option<MemoryLimit> {
        None
    }

    /// `nice` would slow down the whole process.
    fn lower_thread_priority(&self, _niceness: i32) {}

    fn thread_id(&self) -> Option<u64> {
        None
    }

    fn is_runnable(&self, _thread_id: u64) -> Option<bool> {
        None
    }

    fn signal_when_orphaned(&self, _command: &mut Command, _signal: Signal) {}

    fn adopt_orphans(&self) {}

    fn processes(&self) -> Vec<ProcessEntry> {
        Vec::new()
    }

    fn owner_of_connection(&self, _client: SocketAddr, _candidates: &[Pid]) -> Option<Pid> {
        None
    }
}
