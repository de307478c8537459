//! What differs between operating systems. `linux` has all of Linux's own calls, and `portable` does without them,
//! for development on other Unix systems. Both are compiled on Linux, so that both are tested there.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::process::Command;

use ottla_base::env::disk::Entry;
use rustix::io::Errno;
use rustix::process::{Pid, Signal};

#[cfg(target_os = "linux")]
mod linux;
pub(crate) mod portable;

#[cfg(target_os = "linux")]
pub const NATIVE: &dyn System = &linux::Linux;
#[cfg(not(target_os = "linux"))]
pub const NATIVE: &dyn System = &portable::Portable;

/// Which bytes a read may return.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// It fails with `WouldBlock` if it would wait for the device, or if the system cannot tell.
    Cache,
    Device,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct ProcessUsage {
    pub resident_bytes: Option<u64>,
    pub open_descriptors: Option<u64>,
    pub disk_read_bytes: Option<u64>,
    pub disk_written_bytes: Option<u64>,
}

/// The most memory that the process may use, with its page cache.
#[derive(Clone, Debug)]
pub struct MemoryLimit {
    pub bytes: u64,
    /// The file that says so.
    pub file: PathBuf,
}

#[derive(Clone, Copy, Debug)]
pub struct ProcessEntry {
    pub id: Pid,
    pub parent: Option<Pid>,
    pub group: Option<Pid>,
    /// It only waits to be reaped.
    pub has_ended: bool,
}

/// # Safety
///
/// `read_at` must initialize as many bytes as it reports.
pub unsafe trait System: Sync {
    /// Opens a file to read it once. The open of a pipe does not wait for its writer.
    fn open_to_look(&self, path: &Path) -> io::Result<File>;

    /// In any order. A link is listed as what it leads to, and a broken one as a file.
    fn list(&self, dir: &Path) -> io::Result<Vec<Entry>>;

    /// The last parts of the paths of all mount points, if they are known.
    fn names_of_mount_points(&self) -> Option<BTreeSet<OsString>>;

    /// Fails, with advice, if a call is refused without which logs in `dir` would not be safe.
    fn check_calls(&self, dir: &Path) -> io::Result<()>;

    /// The name of the file system of `dir`, if that is known to be a network file system.
    fn remote_file_system(&self, dir: &Path) -> Option<&'static str>;

    /// Takes the lock that Kafka takes, until `file` is unlocked or closed. `WouldBlock` if it is held.
    fn lock(&self, file: &File) -> io::Result<()>;

    /// Reserves space without writing it. `Unsupported` if that cannot be done.
    fn allocate(&self, file: &File, len: u64) -> io::Result<()>;

    /// Returns the number of bytes that it has put at the start of `into`. `transfer` says what
    /// each answer means.
    fn read_at(
        &self,
        file: &File,
        into: &mut [MaybeUninit<u8>],
        at: u64,
        source: Source,
    ) -> io::Result<usize>;

    /// Whether these bytes, at least one, can probably be read without a wait for the device.
    fn are_cached(&self, file: &File, bytes: Range<u64>) -> bool;

    /// Drops the synced pages of these bytes, or of the whole file, from the cache, if the system can.
    fn drop_pages(&self, file: &File, bytes: Option<Range<u64>>) -> io::Result<()>;

    /// Reads through `file` bring only their own bytes into the cache from now on, if the system can.
    fn stop_read_ahead(&self, file: &File);

    /// Writes these bytes of the page cache to the device, and waits for that, if the system can.
    /// They are not durable yet. A failed write-back is reported to `file`, and then not again.
    fn write_out(&self, file: &File, bytes: Range<u64>) -> io::Result<()>;

    /// As fdatasync, for the first `len` bytes, if the system can. Otherwise it syncs them all.
    fn sync_prefix(&self, file: &File, len: u64) -> io::Result<()>;

    /// Whether one `syncfs` may replace the fsync of each file in the file system of `root`.
    fn honours_syncfs(&self, root: &File) -> bool;

    /// Only where it is honoured.
    fn syncfs(&self, root: &File) -> Result<(), Errno>;

    /// Sends some of the `len` bytes at `at` to a socket that does not block; 0 at the end of the file.
    fn send_file(&self, to: BorrowedFd<'_>, file: &File, at: u64, len: usize) -> io::Result<usize>;

    /// While `more` is set, the socket sends only full packets.
    fn set_cork(&self, socket: BorrowedFd<'_>, more: bool);

    /// Whether a socket may listen on a port that another one has bound, if both have `SO_REUSEADDR`.
    fn shares_bound_ports(&self) -> bool;

    /// The highest limit of open files that a process may set, if that is below its hard limit.
    fn open_files_max(&self) -> Option<u64>;

    fn host_name(&self) -> String;

    fn usage(&self) -> ProcessUsage;

    /// That of a container or a service.
    fn memory_limit(&self) -> Option<MemoryLimit>;

    fn lower_thread_priority(&self, niceness: i32);

    fn thread_id(&self) -> Option<u64>;

    /// Whether this thread runs or waits for a core, if that is known.
    fn is_runnable(&self, thread_id: u64) -> Option<bool>;

    /// Has the process of `command` get `signal` when the calling thread ends, if the system can.
    fn signal_when_orphaned(&self, command: &mut Command, signal: Signal);

    /// Makes this process the parent of each descendant whose parent ends, if the system can.
    fn adopt_orphans(&self);

    /// All processes, or none if the system does not list them.
    fn processes(&self) -> Vec<ProcessEntry>;

    /// The one of `candidates` that has opened the connection from `client` to a port of this machine.
    fn owner_of_connection(&self, client: SocketAddr, candidates: &[Pid]) -> Option<Pid>;
}

/// Whether the kernel or a sandbox lacks the call. A filter of system calls answers with either of
/// these, and a failing device with neither.
pub(crate) fn is_missing(error: Errno) -> bool {
    matches!(error, Errno::NOSYS | Errno::PERM)
}

/// Whether the call is missing, or this file system cannot do what it asks. That must not decide
/// about a sync, which may pass such an error on from the device.
#[cfg(target_os = "linux")]
fn is_unsupported(error: Errno) -> bool {
    is_missing(error) || matches!(error, Errno::OPNOTSUPP | Errno::INVAL)
}
