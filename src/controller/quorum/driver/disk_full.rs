//! Writes to the metadata's log directory when its disk is full, with the help of the disk reserve.

use std::io;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_base::types::{Instant, Offset};
use ottla_protocol::records::batch::Batch;
use ottla_storage::directory::flusher::Flusher;
use ottla_storage::directory::reserve::ReserveUse;
use ottla_storage::log::append::AppendError;
use ottla_storage::log::write_error::{WriteError, is_out_of_resources};
use ottla_storage::log::{Log, checkpoint};
use tracing::warn;

use crate::quorum::driver::open::io_error;
use crate::quorum::driver::{Quorum, QuorumError, Replica, Shared};

/// Without any reserve left, the write is tried again after this pause.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Returns when a write may be tried again that must not fail. Any other error than a full disk is returned.
pub(super) async fn make_room(
    env: &DynEnv,
    flusher: &Flusher,
    error: QuorumError,
) -> Result<(), QuorumError> {
    let Some(full) = error.disk_full() else { return Err(error) };
    if !flusher.reserve().release_if_full(full, ReserveUse::Essential) {
        flusher.warn_disk_full(full);
        env.clock().sleep(RETRY_INTERVAL).await;
    }
    Ok(())
}

/// As `make_room`, but does not wait: the error is returned when the reserve is used up.
pub(super) fn use_reserve(flusher: &Flusher, error: QuorumError) -> Result<(), QuorumError> {
    match error.disk_full() {
        Some(full) if flusher.reserve().release_if_full(full, ReserveUse::Essential) => Ok(()),
        _ => Err(error),
    }
}

impl Quorum {
    /// Writes a checkpoint of the log.
    pub(super) async fn checkpoint(
        &self,
        begin: impl Fn(&mut Log) -> io::Result<Option<checkpoint::LogCheckpoint>>,
        reserve_use: Option<ReserveUse>,
    ) -> Result<(), QuorumError> {
        let Shared { dir, flusher, .. } = &*self.shared;
        let _checkpointing = self.shared.checkpointing.lock().await;
        loop {
            match self.try_checkpoint(&begin).await {
                Ok(()) => return Ok(()),
                Err(WriteError::DiskFull(error))
                    if reserve_use.is_some_and(|reserve_use| {
                        flusher.reserve().release_if_full(&error, reserve_use)
                    }) => {}
                Err(error) => {
                    if let WriteError::DiskFull(error) = &error {
                        flusher.warn_disk_full(error);
                    }
                    return Err(io_error("checkpoint", dir)(error.into_io()));
                }
            }
        }
    }

    async fn try_checkpoint(
        &self,
        begin: impl Fn(&mut Log) -> io::Result<Option<checkpoint::LogCheckpoint>>,
    ) -> Result<(), WriteError> {
        let Shared { env, options, flusher, .. } = &*self.shared;
        if self.shared.replica().log.is_failed() {
            return Err(WriteError::Failed(io::Error::other("a change of the log failed halfway")));
        }
        let begun = begin(&mut self.shared.replica().log).map_err(WriteError::of_write)?;
        let mut begun: Vec<_> = begun.into_iter().collect();
        let done = checkpoint::write_checkpoints(env, &options.metadata_dir, &mut begun).await;
        let log = &mut self.shared.replica().log;
        let done = done.inspect_err(|error| {
            begun.into_iter().for_each(|begun| log.on_checkpoint_abandoned(begun));
            if let WriteError::Failed(error) = error {
                flusher.take_offline(io::Error::new(error.kind(), error.to_string()));
            }
        });
        done?.into_iter().for_each(|done| log.on_checkpointed(done));
        Ok(())
    }
}

impl Shared {
    /// To be called before each tick, which may start an election or end a leadership.
    pub(super) fn check_free_space(&self, replica: &mut Replica, now: Instant) {
        replica.raft.on_free_space(self.flusher.reserve().has_free_space(), now);
        if replica.raft.is_full_for_too_long(now) {
            warn!(directory = %self.options.metadata_dir.display(),
                "out of disk space: the active controller resigns, so that another one can lead");
        }
    }

    /// Handles records of the leader that could not be appended. The next fetch brings them again.
    pub(super) fn on_fetched_not_appended(
        &self,
        replica: &mut Replica,
        id: u64,
        error: &AppendError,
        now: Instant,
    ) {
        match error {
            AppendError::Io(error) if is_out_of_resources(error) => {
                let has_room = self.flusher.reserve().release_if_full(error, ReserveUse::Essential);
                if !has_room {
                    self.flusher.warn_disk_full(error);
                    return replica.raft.on_no_room_for_fetched(now);
                }
            }
            AppendError::Io(error) => self.flusher.on_append_error(&mut replica.log, error),
            _ if replica.fetch_warning.on_failure(now).is_some() => {
                warn!(%error, "cannot append fetched records of the metadata log");
            }
            _ => {}
        }
        replica.raft.on_fetch_failed(id, now);
    }

    /// Appends a batch. Uses the whole disk reserve if necessary.
    pub(super) fn append(
        &self,
        replica: &mut Replica,
        batch: &Batch,
        now_ms: i64,
    ) -> Result<Offset, AppendError> {
        let _running = self.flusher.begin_write();
        loop {
            match replica.append(batch, now_ms) {
                Err(AppendError::Io(error)) if is_out_of_resources(&error) => {
                    if !self.flusher.reserve().release_if_full(&error, ReserveUse::Essential) {
                        self.flusher.warn_disk_full(&error);
                        replica.raft.on_append_failed(self.env.clock().now());
                        return Err(error.into());
                    }
                }
                appended => return appended,
            }
        }
    }
}
