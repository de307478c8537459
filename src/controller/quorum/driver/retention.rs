//! Deletes old snapshots, and the log below them.
//!
//! The log always starts at the end of a snapshot, or at 0. The latest snapshot is never deleted.

use std::io;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::disk::{Disk, File, Open};
use ottla_storage::log::deleted_files;
use ottla_storage::log::write_error::WriteError;

use crate::quorum::driver::error::QuorumError;
use crate::quorum::driver::open::io_error;
use crate::quorum::driver::{Quorum, Shared, probes};
use crate::quorum::snapshot::SnapshotId;

impl Quorum {
    /// Deletes the oldest snapshots, and the log up to the next one, while everything together is larger or
    /// older than allowed.
    pub async fn delete_old_snapshots(&self) -> Result<(), QuorumError> {
        let _closed = self.shared.closed.lock().await;
        self.delete_expired_snapshots().await
    }

    pub(super) async fn delete_expired_snapshots(&self) -> Result<(), QuorumError> {
        while let Some((oldest, next)) = self.expired_snapshot()? {
            let Shared { env, dir, .. } = &*self.shared;
            let measuring = self.shared.replica().log.begin_measure();
            if let Some(measuring) = measuring {
                let measured = measuring.execute().await.map_err(io_error("measure", dir))?;
                self.shared.replica().log.on_measured(measured);
            }
            let removal = {
                let mut replica = self.shared.replica();
                let end = replica.raft.high_watermark();
                replica.raft.on_log_start(next.end);
                if replica.log.raise_start(next.end) {
                    probes::start_moved(env, next.end);
                }
                replica
                    .log
                    .begin_delete_old_segments(end, env.clock().wall_ms())
                    .map_err(io_error("roll", dir))?
            };
            if let Some(removal) = removal {
                match removal.rename_files().await {
                    Ok(()) => self.shared.replica().log.on_segments_deleted(&removal),
                    Err(WriteError::DiskFull(error)) => {
                        self.shared.flusher.warn_disk_full(&error);
                        return Ok(());
                    }
                    Err(WriteError::Failed(error)) => {
                        self.shared
                            .flusher
                            .take_offline(io::Error::new(error.kind(), error.to_string()));
                        return Err(io_error("rename in", dir)(error));
                    }
                }
                let renamed = deleted_files::paths(dir, removal.bases());
                deleted_files::remove_in_background(env, renamed);
            }
            self.shared.replica().snapshots.retain(|&id| id != oldest);
            self.shared.remove_snapshots(&[oldest]);
        }
        Ok(())
    }

    /// The oldest snapshot and the next one, if the oldest must be deleted.
    fn expired_snapshot(&self) -> Result<Option<(SnapshotId, SnapshotId)>, QuorumError> {
        let Shared { env, dir, options, .. } = &*self.shared;
        let replica = self.shared.replica();
        let &[oldest, next, ..] = &replica.snapshots[..] else { return Ok(None) };
        let path = dir.join(oldest.to_string());
        let written_ms = env.disk().modified_ms(&path).map_err(io_error("look at", &path))?;
        let age_ms = env.clock().wall_ms().saturating_sub(written_ms);
        let too_old = options.retention_ms.is_some_and(|max| age_ms > max as i64);
        let mut bytes = replica.log.size_bytes();
        for id in &replica.snapshots {
            let path = dir.join(id.to_string());
            let file = env.disk().open(&path, Open::Existing);
            let len = file.and_then(|file| file.len()).map_err(io_error("look at", &path))?;
            bytes += len;
        }
        let too_large = options.retention_bytes.is_some_and(|max| bytes > max);
        Ok((too_old || too_large).then_some((oldest, next)))
    }
}

impl Shared {
    /// Removes the files of snapshots that are not in use any more. A start that still finds one
    /// deletes it again.
    pub(super) fn remove_snapshots(&self, ids: &[SnapshotId]) {
        let paths = ids.iter().map(|id| self.dir.join(id.to_string()));
        deleted_files::remove_in_background(&self.env, paths.collect());
    }
}
