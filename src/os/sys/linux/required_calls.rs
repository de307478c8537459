//! Finds out, without changing a file, whether a call is missing for which there is no substitute.

use std::ffi::c_int;
use std::fs::File;
use std::io;
use std::path::Path;
use std::ptr::{null, null_mut};

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

use super::{file_systems, last_error};
use crate::sys::is_missing;

const NO_DESCRIPTOR: c_int = -1;

struct RequiredCall {
    name: &'static str,
    /// Makes the call for no file, so that it fails wherever it exists. Returns whether it did.
    fails: fn() -> bool,
}

// SAFETY: no call has a file to work on, so each fails before it touches memory or a disk.
const REQUIRED: [RequiredCall; 9] = unsafe {
    [
        RequiredCall { name: "pread", fails: || libc::pread(NO_DESCRIPTOR, null_mut(), 0, 0) < 0 },
        RequiredCall { name: "pwrite", fails: || libc::pwrite(NO_DESCRIPTOR, null(), 0, 0) < 0 },
        RequiredCall { name: "fsync", fails: || libc::fsync(NO_DESCRIPTOR) < 0 },
        RequiredCall { name: "fdatasync", fails: || libc::fdatasync(NO_DESCRIPTOR) < 0 },
        RequiredCall { name: "ftruncate", fails: || libc::ftruncate(NO_DESCRIPTOR, 0) < 0 },
        RequiredCall { name: "rename", fails: || libc::rename(c"".as_ptr(), c"".as_ptr()) < 0 },
        RequiredCall { name: "unlink", fails: || libc::unlink(c"".as_ptr()) < 0 },
        RequiredCall { name: "mkdir", fails: || libc::mkdir(c"".as_ptr(), 0) < 0 },
        RequiredCall { name: "rmdir", fails: || libc::rmdir(c"".as_ptr()) < 0 },
    ]
};

/// `dir` need not exist yet.
pub(super) fn check(dir: &Path) -> io::Result<()> {
    let is_refused = |call: &&RequiredCall| (call.fails)() && is_missing(last_error());
    if let Some(call) = REQUIRED.iter().find(is_refused) {
        let name = call.name;
        return Err(unsupported(format!(
            "the kernel or a sandbox refuses the system call {name}, which Ottla needs. Allow it \
             in the seccomp profile of the container, or in SystemCallFilter of the service"
        )));
    }

    // Other errors show again at the first real use of the directory, with their own advice.
    let open = |dir| rustix::fs::open(dir, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty());
    let nearest = dir.ancestors().find_map(|above| open(above).ok().map(File::from));
    match nearest.filter(|nearest| !file_systems::syncs_directories(nearest)) {
        Some(nearest) if rustix::fs::fsync(&nearest) == Err(Errno::INVAL) => Err(unsupported(
            "its file system cannot sync a directory, so a power cut could lose whole files. \
             Choose a directory on ext4, XFS or Btrfs"
                .to_owned(),
        )),
        _ => Ok(()),
    }
}

fn unsupported(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, message)
}
