//! Errors of the metadata log.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use ottla_base::types::{LeaderEpoch, Offset};
use ottla_protocol::records::batch::BatchError;
use ottla_storage::directory::flusher::DirectoryOffline;
use ottla_storage::log::append::AppendError;
use ottla_storage::log::read::{OffsetOutOfRange, ReadError};
use ottla_storage::log::recovery::OpenError;
use ottla_storage::log::write_error::{is_out_of_resources, is_too_many_open_files};

use crate::quorum::control::ControlError;
use crate::quorum::driver::mismatch::Mismatch;
use crate::quorum::snapshot::{SnapshotError, SnapshotId};
use crate::quorum::state::StateError;
use crate::quorum::voters::ReplicaKey;

#[derive(Debug, thiserror::Error)]
pub enum QuorumError {
    #[error("cannot {what} {}: {error}", path.display())]
    Io { what: &'static str, path: PathBuf, error: io::Error },
    #[error("the metadata log: {0}")]
    Open(#[from] OpenError),
    #[error("{}: {error}", path.display())]
    State { path: PathBuf, error: StateError },
    #[error(
        "{}: quorum-state says epoch {}, and the log has records of epoch {}", dir.display(), state.0, log.0
    )]
    StateBehind { dir: PathBuf, state: LeaderEpoch, log: LeaderEpoch },
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error("the metadata log at offset {at}: {error}")]
    Control { at: Offset, error: ControlError },
    #[error("the metadata log at offset {at}: {error}, in {:020}.log", segment.0)]
    Batch { at: Offset, segment: Offset, error: BatchError },
    #[error("the metadata log at offset {at}: a batch from offset {found}, in {:020}.log", segment.0)]
    Gap { at: Offset, segment: Offset, found: Offset },
    #[error("the metadata log at offset {at}: epoch {} is not what leader-epoch-checkpoint says, in {:020}.log", found.0, segment.0)]
    Epoch { at: Offset, segment: Offset, found: LeaderEpoch },
    #[error("the metadata log was committed up to offset {committed}, and ends before {snapshot}")]
    Diverged { snapshot: SnapshotId, committed: Offset },
    #[error("reading the metadata log: {0}")]
    Read(#[from] ReadError),
    #[error("reading the metadata log: {0}")]
    OutOfRange(#[from] OffsetOutOfRange),
    #[error(
        "the metadata log begins at offset {start}, and no snapshot contains the earlier records"
    )]
    NoSnapshot { start: Offset },
    #[error(
        "this replica is {me}; the metadata log names the voters {voters}: set controller.quorum.voters or controller.quorum.bootstrap.servers to reach them"
    )]
    NotSoleVoter { me: ReplicaKey, voters: String },
    #[error(
        "this controller was formatted with --no-initial-controllers, and its options name no other \
         controller: list them in controller.quorum.bootstrap.servers. A new cluster is formatted \
         with --standalone"
    )]
    NoQuorumToJoin,
    #[error(transparent)]
    Mismatch(#[from] Mismatch),
    #[error("appending to the metadata log: {0}")]
    Append(#[from] AppendError),
    #[error(transparent)]
    Offline(#[from] Arc<DirectoryOffline>),
    #[error("not the leader of epoch {}, which is {} now", epoch.0, current.0)]
    NotLeader { epoch: LeaderEpoch, current: LeaderEpoch },
}

impl QuorumError {
    /// Adds the name of the segment to an error of the disk, which does not say what was read.
    pub(super) fn of_read(segment: Offset, error: ReadError) -> QuorumError {
        match error {
            // A shortage is no fault of the segment, and only its error number causes a retry.
            ReadError::Io(error) if !is_too_many_open_files(&error) => {
                let named = format!("{:020}.log: {error}", segment.0);
                QuorumError::Read(ReadError::Io(io::Error::new(error.kind(), named)))
            }
            other => QuorumError::Read(other),
        }
    }

    /// The disk is full and nothing was written. A retry may succeed.
    pub fn is_disk_full(&self) -> bool {
        self.disk_full().is_some()
    }

    /// The error of the disk, if it is full.
    pub(super) fn disk_full(&self) -> Option<&io::Error> {
        match self {
            QuorumError::Snapshot(SnapshotError::DiskFull { error, .. }) => Some(error),
            QuorumError::Append(AppendError::Io(error))
            | QuorumError::Open(OpenError::Io { error, .. })
            | QuorumError::Io { error, .. } => {
                Some(error).filter(|error| is_out_of_resources(error))
            }
            _ => None,
        }
    }

    /// A read found too many open files. A retry may succeed.
    pub fn is_too_many_open_files(&self) -> bool {
        match self {
            QuorumError::Snapshot(SnapshotError::Io { error, .. })
            | QuorumError::Read(ReadError::Io(error)) => is_too_many_open_files(error),
            _ => false,
        }
    }

    /// The files differ from what was written.
    pub fn is_damage(&self) -> bool {
        match self {
            QuorumError::Open(error) => !matches!(error, OpenError::Io { .. }),
            QuorumError::Snapshot(error) => matches!(error, SnapshotError::Damaged { .. }),
            QuorumError::Read(error) => !matches!(error, ReadError::Io(_)),
            QuorumError::State { .. }
            | QuorumError::StateBehind { .. }
            | QuorumError::Control { .. }
            | QuorumError::Batch { .. }
            | QuorumError::Gap { .. }
            | QuorumError::Epoch { .. }
            | QuorumError::Diverged { .. }
            | QuorumError::OutOfRange(_)
            | QuorumError::NoSnapshot { .. } => true,
            QuorumError::Io { .. }
            | QuorumError::NotSoleVoter { .. }
            | QuorumError::Mismatch(_)
            | QuorumError::NoQuorumToJoin
            | QuorumError::Append(_)
            | QuorumError::Offline(_)
            | QuorumError::NotLeader { .. } => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EIO: i32 = 5;
    const EMFILE: i32 = 24;

    fn failed_read(errno: i32) -> QuorumError {
        QuorumError::of_read(Offset(42), ReadError::Io(io::Error::from_raw_os_error(errno)))
    }

    #[test]
    fn a_failed_read_names_its_segment() {
        let message = failed_read(EIO).to_string();
        assert!(message.contains("00000000000000000042.log"), "{message}");
    }

    #[test]
    fn a_read_that_found_too_many_open_files_is_still_retried() {
        assert!(failed_read(EMFILE).is_too_many_open_files());
    }
}
