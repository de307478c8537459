//! Keeps Kafka and earlier releases out of log directories that may need their journals.
//!
//! A locked `meta.properties` has a node id that those programs refuse before they change a file.
//! Kafka would go on without a directory that it cannot read, unless that has the metadata log. So
//! the metadata directory is locked first, and unlocked last.
//!
//! | Durable step | Another program after it |
//! |---|---|
//! | 1. The metadata directory is locked, and then the others | refuses to start |
//! | 2. Journals are created, and removed by a clean stop or a replay | refuses to start |
//! | 3. The other directories are unlocked, and then the metadata directory | finds all records |

use std::io;
use std::path::Path;
use std::sync::Arc;

use tracing::warn;

use super::replay::replay;
use crate::directory::LogDirectory;
use crate::directory::error::DirectoryError;
use crate::directory::meta_properties::Access;
use crate::directory::reserve::ReserveUse;
use crate::directory::startup::Copies;

/// Step 1, before any partition is opened. Only a failure of the metadata directory is an error.
pub async fn lock_all(
    directories: &[Arc<LogDirectory>],
    metadata: &LogDirectory,
) -> Result<(), DirectoryError> {
    try_lock(metadata).await?;

    for directory in directories {
        let may_journal =
            metadata.files.access() == Access::Locked && directory.flusher.offline().is_none();
        if may_journal && let Err(error) = try_lock(directory).await {
            directory.flusher.take_offline(io::Error::other(error));
        }

        let logs_max = match may_journal && directory.files.access() == Access::Locked {
            true => directory.unsynced_logs_max.div_ceil(directories.len()),
            false => 0,
        };
        directory.flusher.limit_journal(logs_max);
    }
    Ok(())
}

/// Step 3 for one directory, whose journal is gone.
pub(crate) async fn unlock(
    directory: &LogDirectory,
    directories: &[Arc<LogDirectory>],
    metadata: &Path,
) -> Result<(), DirectoryError> {
    let may_have_journal = |other: &&Arc<LogDirectory>| {
        other.files.access() == Access::Locked || other.flusher.offline().is_some()
    };
    let mut others = directories.iter().filter(|other| other.files.path() != metadata);

    if directory.files.path() == metadata
        && directory.files.access() == Access::Locked
        && let Some(other) = others.find(may_have_journal)
    {
        warn!(directory = %other.files.path().display(),
            "this log directory may still need its journal: run `ottla storage replay` before \
            Kafka or an earlier release starts on this node");
        return Ok(());
    }
    set_access(directory, Access::Unlocked).await
}

/// Steps 2 and 3 for a node that does not run.
pub(crate) async fn replay_and_unlock(
    mut directories: Vec<Arc<LogDirectory>>,
    metadata: &Path,
) -> Result<(), DirectoryError> {
    // The next program may not compare its logs with those of its peers, so damage is refused.
    for directory in &directories {
        replay(directory, Copies::OnlyHere).await?;
    }

    directories.sort_by_key(|directory| directory.files.path() == metadata);
    for directory in &directories {
        unlock(directory, &directories, metadata).await?;
    }
    Ok(())
}

/// A node must also start on a full disk, or with a `meta.properties` that is a mount point.
async fn try_lock(directory: &LogDirectory) -> Result<(), DirectoryError> {
    // A locked directory no longer shows that Kafka has written its logs.
    let locked = match directory.write_kafka_marks().await {
        Ok(()) => set_access(directory, Access::Locked).await,
        failed => failed,
    };
    let error = match locked {
        Err(DirectoryError::DiskFull { error, .. }) => error,
        Err(DirectoryError::Io { error, .. }) if error.kind() == io::ErrorKind::ResourceBusy => {
            error
        }
        done => return done,
    };

    warn!(directory = %directory.files.path().display(), %error,
        "cannot replace meta.properties, so the journal is not used, and small writes are slower. \
        Remove the cause, and restart the node");
    Ok(())
}

async fn set_access(directory: &LogDirectory, access: Access) -> Result<(), DirectoryError> {
    let flusher = &directory.flusher;
    loop {
        match flusher.timed(directory.files.set_access(access)).await {
            Err(DirectoryError::DiskFull { error, .. })
                if flusher.reserve().release_if_full(&error, ReserveUse::Essential) => {}
            done => return done,
        }
    }
}
