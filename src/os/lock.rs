//! The lock file of a log directory.
//!
//! It excludes other brokers in this process and in other processes. Kafka uses `fcntl` locks, so this
//! does, too. Such a lock ends when the process closes any descriptor of the file. So there is a list of
//! the held locks, and no lock file is opened twice. `flock` does not have this problem, and is used in
//! addition.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use rustix::fs::FlockOperation;

use super::sys::{NATIVE, System};

/// Each further attempt needs another owner that removes the file at just the wrong moment.
const ATTEMPTS_MAX: usize = 100;

#[derive(Debug)]
pub struct TokioLock {
    path: PathBuf,
    file: Option<fs::File>,
}

static LOCKS_HELD: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

impl TokioLock {
    pub fn take(path: &Path) -> io::Result<TokioLock> {
        TokioLock::take_on(NATIVE, path)
    }

    pub(super) fn take_on(system: &dyn System, path: &Path) -> io::Result<TokioLock> {
        let parent = match path.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => parent,
            _ => Path::new("."),
        };
        let name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
        let path = parent.canonicalize()?.join(name);
        let mut held = LOCKS_HELD.lock().expect("nothing panics while it holds the list");
        if held.contains(&path) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        for _ in 0..ATTEMPTS_MAX {
            let mut options = crate::private::options();
            let file = options.read(true).write(true).create(true).truncate(false).open(&path)?;
            system.lock(&file)?;
            // Its last owner may have removed the file after we opened it.
            if fs::metadata(&path).is_ok_and(|named| Some(named.ino()) == inode(&file)) {
                held.insert(path.clone());
                return Ok(TokioLock { path, file: Some(file) });
            }
        }
        Err(io::Error::other("the file system does not keep the identity of an open file"))
    }
}

impl Drop for TokioLock {
    fn drop(&mut self) {
        let mut held = LOCKS_HELD.lock().expect("nothing panics while it holds the list");
        if let Some(file) = self.file.take() {
            // Closing is not enough. A child process that another thread is starting has a copy of the
            // descriptor until it executes its program, and the copy would keep the lock.
            let _ = rustix::fs::flock(&file, FlockOperation::Unlock);
        }
        held.remove(&self.path);
    }
}

fn inode(file: &fs::File) -> Option<u64> {
    Some(file.metadata().ok()?.ino())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_owner_holds_a_lock() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(".lock");
        let kind = || TokioLock::take(&path).map_err(|error| error.kind()).err();
        let lock = TokioLock::take(&path).unwrap();
        assert_eq!(kind(), Some(io::ErrorKind::WouldBlock));
        // A clean stop also removes the name first.
        fs::remove_file(&path).unwrap();
        drop(lock);
        assert_eq!(kind(), None);
        assert_eq!(kind(), None);
    }

    #[test]
    fn other_processes_see_the_lock_and_so_does_a_kafka() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(".lock");
        let _lock = TokioLock::take(&path).unwrap();
        let locks = fs::read_to_string("/proc/locks").unwrap();
        let inode = format!(":{} ", fs::metadata(&path).unwrap().ino());
        let held = |kind| locks.lines().any(|line| line.contains(&inode) && line.contains(kind));
        assert!(held("FLOCK") && held("POSIX"), "{locks}");
    }

    #[test]
    fn a_copy_of_the_descriptor_does_not_keep_the_lock() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(".lock");
        let lock = TokioLock::take(&path).unwrap();
        let _inherited = lock.file.as_ref().unwrap().try_clone().unwrap();
        drop(lock);
        TokioLock::take(&path).unwrap();
    }
}
