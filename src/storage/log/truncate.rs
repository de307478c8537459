//! Truncation: a follower removes records that its leader does not have.
//!
//! The position and the state of the log at that offset are read outside the lock; the truncation itself is
//! quick. The owner must lower the recovery point in the checkpoint first, because a log that ends before
//! it looks damaged.

use std::io;
use std::sync::Arc;

use ottla_base::env::Env;
use ottla_base::env::disk::Disk;
use ottla_base::types::Offset;

use crate::log::LogConfig;
use crate::log::read::{LogView, ReadError, SegmentView};
use crate::log::recovery::facts::{LoadedSegment, SegmentFiles};
use crate::log::recovery::load;
use crate::log::recovery::replay::{self, RestoredProducers};
use crate::log::segment::{FileKind, segment_path};
use crate::log::txn_index::{self, TxnChecksum};

/// A truncation that is being prepared.
pub struct Truncation {
    view: LogView,
    config: Arc<LogConfig>,
    snapshots: Vec<Offset>,
    to: Offset,
    truncations: u32,
}

/// A truncation that can be made now.
pub struct PreparedTruncation {
    /// The segment that is active afterwards.
    pub(super) segment: SegmentView,
    pub(super) loaded: LoadedSegment,
    pub(super) restored: RestoredProducers,
    pub(super) txn_index: Option<TxnChecksum>,
    pub(super) log_end: Offset,
    to: Offset,
    pub(super) truncations: u32,
    /// The new end of the log. It is lower than `to` if a batch contains `to`, because batches are removed
    /// as a whole.
    end: Offset,
}

#[derive(Debug, thiserror::Error)]
pub enum TruncateError {
    #[error("the log changed while the truncation was prepared")]
    LogChanged,
    /// The checkpoints were prepared for a later offset.
    #[error("the log would end at offset {0} already")]
    EndsEarlier(Offset),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("cannot truncate: {0}")]
    Io(#[from] io::Error),
}

impl TruncateError {
    /// A full disk is still known as that.
    pub fn into_io(self) -> io::Error {
        match self {
            TruncateError::Io(error) | TruncateError::Read(ReadError::Io(error)) => error,
            error => io::Error::other(error.to_string()),
        }
    }
}

impl Truncation {
    pub(super) fn new(
        view: LogView,
        config: Arc<LogConfig>,
        snapshots: Vec<Offset>,
        to: Offset,
        truncations: u32,
    ) -> Truncation {
        Truncation { view, config, snapshots, to, truncations }
    }

    /// Reads the state of the log at the offset.
    pub async fn resolve(self) -> Result<PreparedTruncation, TruncateError> {
        let (view, to) = (&self.view, self.to);
        let mut segment = view.segment_for(to);
        if segment.base == to && segment.base > view.segment(0).base {
            // The whole segment is removed, and the previous one becomes active.
            segment = view.segment_for(Offset(to.0 - 1));
        }
        let files = self.files(&segment)?;
        let limit = Some(to);
        let loaded =
            load::load_tail(&view.env, &view.dir, segment.base, files, &self.config, limit).await?;
        if loaded.flaw.is_some() {
            return Err(ReadError::Damaged { base: segment.base, at: loaded.size }.into());
        }
        let end = loaded.end;
        let restored = replay::producers_at(view, &self.snapshots, end).await?;
        let txn_index = match view.aborted_in(&segment).await {
            Ok(mut aborted) => {
                aborted.retain(|txn| txn.last < end);
                segment.txn_index.map(|_| TxnChecksum::of(&txn_index::encode(&aborted)))
            }
            Err(ReadError::TxnIndex { .. }) => Some(TxnChecksum::UNKNOWN),
            Err(error) => return Err(error.into()),
        };
        let (log_end, truncations) = (view.end, self.truncations);
        Ok(PreparedTruncation {
            segment,
            loaded,
            restored,
            txn_index,
            log_end,
            to,
            truncations,
            end,
        })
    }

    fn files(&self, segment: &SegmentView) -> io::Result<SegmentFiles> {
        let disk = self.view.env.disk();
        let has = |kind| disk.exists(&segment_path(&self.view.dir, segment.base, kind));
        let (index, time_index) = (has(FileKind::Index)?, has(FileKind::TimeIndex)?);
        Ok(SegmentFiles { log: true, index, time_index, txn_index: segment.txn_index.is_some() })
    }
}

impl PreparedTruncation {
    /// The new end of the log. It is before the requested offset if a batch contains that.
    pub fn end(&self) -> Offset {
        assert!(self.end <= self.to, "a truncation leaves nothing past its offset");
        self.end
    }
}
