//! The part of a partition in its move to another log directory. Its log is copied while it is in use. For the
//! last records, and until the copy has taken its place, the partition refuses all requests.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use ottla_base::env::{Branches, Env};
use ottla_base::limits::bound::Bound;
use ottla_base::types::Offset;

use crate::directory::offset_checkpoint::CheckpointOffsets;
use crate::log::Log;
use crate::log::read::ReadRequest;
use crate::partition::fetch::read_bytes;
use crate::partition::{Partition, Unavailable};

/// The log that is copied, at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopySource {
    pub start: Offset,
    pub end: Offset,
    /// After another truncation the copy may have records that the log has not.
    pub truncations: u32,
    /// After another cleaned segment the copy may have a value, and lack the tombstone that has deleted it.
    pub replacements: u64,
    /// Offsets may be missing between batches.
    pub is_cleaned: bool,
}

impl Partition {
    pub fn copy_source(&self) -> CopySource {
        let state = self.lock();
        let log = &state.log;
        CopySource {
            start: log.start(),
            end: log.end(),
            truncations: log.truncations(),
            replacements: state.replacements,
            is_cleaned: log.cleaned_end().is_some(),
        }
    }

    /// The start of the last segment that no truncation removes. No cleaning has reached that segment.
    pub(crate) fn last_committed_base(&self) -> Offset {
        let state = self.lock();
        let log = &state.log;

        // After a start the high watermark may be lower than it has been.
        let committed = state.replica.high_watermark().max(log.cleaned_end().unwrap_or_default());
        log.segment_of(committed.clamp(log.first_base(), log.end())).0
    }

    /// Reads batches from `from` on, also those that are not committed yet.
    pub async fn read_to_copy(&self, from: Offset) -> io::Result<Bytes> {
        let plan = {
            let log = &self.lock().log;
            let request = ReadRequest {
                from,
                limit: log.end(),
                bytes_max: self.env.bound(Bound::CopyStepBytes) as u32,
                at_least_one: true,
                include_aborted_txns: false,
            };
            log.read(&request).map_err(io::Error::other)?
        };
        let slice = plan.resolve().await.map_err(io::Error::other)?;
        self.env.note_amount(Bound::CopyStepBytes, slice.available as usize);
        read_bytes(&slice).await
    }

    /// Refuses all requests from now on. Returns false if the partition is not served anyway, or is busy.
    ///
    /// Its successor has only the metadata of `partition_epoch`. It would commit records without a replica that
    /// this one has proposed for the in-sync set.
    pub fn begin_replacement(&self, partition_epoch: i32) -> bool {
        let mut state = self.lock();
        let is_ready = state.unavailable.is_none()
            && state.truncation.is_none()
            && !state.replica.must_truncate()
            && state.replica.is_isr_settled(partition_epoch);
        if is_ready {
            state.unavailable = Some(Unavailable::Moving);
            state.waiters.wake_all();
        }
        is_ready
    }

    /// The copy could not be completed: this log is served again.
    pub fn abandon_replacement(self: &Arc<Self>) {
        let mut state = self.lock();
        if matches!(state.unavailable, Some(Unavailable::Moving)) {
            state.unavailable = None;
        }
        state.waiters.wake_all();
        self.mark_changed(&mut state);
        self.queue_isr_proposal(&state);
        // Flushes of the last moments did nothing.
        if let Err(offline) = self.flusher.request_flush(self) {
            state.set_offline(offline);
        }
    }

    /// The checkpoint entries of the log that takes the place of this one.
    pub fn offsets_of_copy(&self, copy: &Log) -> CheckpointOffsets {
        let state = self.lock();
        CheckpointOffsets {
            recovery_point: copy.recovery_point(),
            log_start: copy.start_to_checkpoint(),
            high_watermark: state.replica.high_watermark(),
            cleaned_end: copy.cleaned_end(),
        }
    }

    pub fn high_watermark(&self) -> Offset {
        self.lock().replica.high_watermark()
    }

    /// The copy is served from now on, and the files of this log may go.
    pub fn on_replaced(&self) {
        self.lock().log.abandon();
    }
}
