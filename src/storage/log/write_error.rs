//! Why a write has failed, and whether it may be tried again.
//!
//! A full disk and too many open files are temporary: checkpoints wait, and nothing is lost meanwhile. A
//! failed sync is never repeated, whatever the error, because written data may be lost.

use std::io;

#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// The disk is full, or too many files are open. The write had no effect, and may succeed later.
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

/// The disk is full, or too many files are open.
pub fn is_out_of_resources(error: &io::Error) -> bool {
    is_disk_full(error) || is_too_many_open_files(error)
}

/// Error numbers of Linux: too many open files in the system, in this process.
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
        let other = error(io::ErrorKind::ReadOnlyFilesystem);
        assert!(matches!(WriteError::of_write(other), WriteError::Failed(_)));
    }
}
