//! Why a write has failed, and whether it may be tried again.
//!
//! A full disk, too many open files and a kernel without memory are temporary: checkpoints wait,
//! and nothing is lost meanwhile. A failed sync is never repeated, whatever the error, because
//! written data may be lost.

use std::io;

#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// See `is_out_of_resources`. The write had no effect, and may succeed later.
    #[error("{0}")]
    DiskFull(io::Error),
    /// The state of the disk is unknown.
    #[error("{0}")]
    Failed(io::Error),
}

impl WriteError {
    /// The error of any call but a sync.
    pub fn of_write(error: io::Error) -> WriteError {
        if is_out_of_resources(&error) {
            WriteError::DiskFull(error)
        } else {
            WriteError::Failed(error)
        }
    }

    pub fn of_sync(error: io::Error) -> WriteError {
        WriteError::Failed(error)
    }

    pub fn into_io(self) -> io::Error {
        match self {
            WriteError::DiskFull(error) | WriteError::Failed(error) => error,
        }
    }
}

/// The disk is full, or the quota is used up.
pub fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// The process, or the system, has too many open files.
pub fn is_too_many_open_files(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(ENFILE | EMFILE))
}

/// The kernel had no memory for a call.
pub(crate) fn is_out_of_memory(error: &io::Error) -> bool {
    error.raw_os_error() == Some(ENOMEM)
}

/// The disk is full, too many files are open, or the kernel has no memory.
pub fn is_out_of_resources(error: &io::Error) -> bool {
    is_disk_full(error) || is_too_many_open_files(error) || is_out_of_memory(error)
}

/// Error numbers of Linux: no memory, too many open files in the system, and in this process.
const ENOMEM: i32 = 12;
const ENFILE: i32 = 23;
const EMFILE: i32 = 24;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_write_may_be_tried_again_and_only_for_want_of_room() {
        let error = |kind: io::ErrorKind| io::Error::from(kind);
        for kind in [io::ErrorKind::StorageFull, io::ErrorKind::QuotaExceeded] {
            assert!(matches!(WriteError::of_write(error(kind)), WriteError::DiskFull(_)));
            assert!(matches!(WriteError::of_sync(error(kind)), WriteError::Failed(_)));
        }
        let files = io::Error::from_raw_os_error(EMFILE);
        assert!(matches!(WriteError::of_write(files), WriteError::DiskFull(_)));
        let memory = io::Error::from_raw_os_error(ENOMEM);
        assert!(matches!(WriteError::of_write(memory), WriteError::DiskFull(_)));
        let other = error(io::ErrorKind::ReadOnlyFilesystem);
        assert!(matches!(WriteError::of_write(other), WriteError::Failed(_)));
    }
}
