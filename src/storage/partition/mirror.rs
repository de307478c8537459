//! Appends the batches of another cluster to a mirror, at the offsets that they have there.
//!
//! **Invariant.** While the partition is a mirror, only this file appends to it as the leader.
//! Afterwards it never does. Both are decided under the lock of the partition.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::Offset;
use ottla_protocol::mirror::mirrored_batch;
use ottla_protocol::records::batch::{Batch, BatchError};
use ottla_protocol::records::compression::UnknownCodec;

use crate::log::producer_state::AppendOrigin;
use crate::log::txn_index;
use crate::partition::Partition;
use crate::partition::produce::{Acks, Appended, ProduceError};

/// A batch of the source that has passed the checks, in the form in which the copy stores it.
pub struct MirroredBatch(Batch);

#[derive(Debug, thiserror::Error)]
pub enum MirrorError {
    #[error(transparent)]
    Produce(#[from] ProduceError),
    #[error(transparent)]
    Batch(#[from] BatchError),
    #[error(transparent)]
    Codec(#[from] UnknownCodec),
    #[error("a control batch that is no marker of a transaction")]
    NotAMarker,
    #[error("a batch at offset {found}, the log ends at {end}")]
    NotAtEnd { found: Offset, end: Offset },
    #[error("the topic has just been promoted")]
    Promoted,
}

impl MirroredBatch {
    /// The source has validated the records. Doing that again would renumber and stamp them.
    pub fn new(at_source: Batch) -> Result<MirroredBatch, MirrorError> {
        at_source.verify_crc()?;
        at_source.codec()?;

        // Compaction leaves the header of some markers.
        let has_control_record = at_source.is_control() && at_source.record_count() > 0;
        if has_control_record && txn_index::marker(&at_source).is_none() {
            return Err(MirrorError::NotAMarker);
        }

        Ok(MirroredBatch(mirrored_batch(at_source)))
    }

    pub fn batch(&self) -> &Batch {
        &self.0
    }
}

impl Partition {
    /// To be called before `on_registration`, so that a new leader never acts on an older answer.
    pub fn set_mirrored(&self, is_mirrored: bool) {
        if self.is_mirrored() != is_mirrored {
            let _state = self.lock();
            self.is_mirrored.store(is_mirrored, Ordering::Relaxed);
        }
    }

    /// Whether the topic has `mirror.source`. The answer holds as long as the caller has the lock.
    pub fn is_mirrored(&self) -> bool {
        self.is_mirrored.load(Ordering::Relaxed)
    }

    pub fn append_mirrored(
        self: &Arc<Self>,
        MirroredBatch(batch): &MirroredBatch,
    ) -> Result<Appended, MirrorError> {
        let now_ms = self.env.clock().wall_ms();
        let mut state = self.lock();
        state.check_writable(Acks::All)?;
        if !self.is_mirrored() {
            return Err(MirrorError::Promoted);
        }

        let end = state.log.end();
        if batch.base_offset() != end {
            return Err(MirrorError::NotAtEnd { found: batch.base_offset(), end });
        }

        // The source has checked the sequences, and compaction may have left gaps in them.
        let epoch = state.replica.leader_epoch();
        let info = self.write(&mut state, |log| {
            log.append_as_leader(batch, epoch, AppendOrigin::Replication, now_ms)
        })?;
        assert_eq!(info.end, batch.next_offset(), "a mirrored batch keeps its offsets");
        Ok(state.appended_from(end))
    }

    /// `None` while the partition is a mirror. Afterwards, what is returned is acknowledged when all
    /// mirrored batches are committed, so that no later leader has other open transactions.
    pub fn end_of_mirroring(&self) -> Result<Option<Appended>, ProduceError> {
        let state = self.lock();
        state.check_writable(Acks::All)?;
        Ok((!self.is_mirrored()).then(|| state.appended_from(state.log.end())))
    }
}
