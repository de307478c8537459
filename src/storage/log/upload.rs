//! What a log does for an object store: it is read for uploads, gives up what is uploaded, and begins in the middle.

use std::future::Future;
use std::io;

use ottla_base::env::erased::disk::DynFile;
use ottla_base::types::Offset;

use super::producer_state::ProducerStates;
use super::read::ReadError;
use super::recovery::replay::{self, RestoredProducers};
use super::retention::SegmentSummary;
use super::txn_index::AbortedTxn;
use super::{Log, producer_snapshot};

impl Log {
    /// The active segment is the last. `None` if one was not measured yet.
    pub(crate) fn summaries(&self) -> Option<Vec<SegmentSummary>> {
        self.segments.summaries(self.end())
    }

    /// As `summaries`, for a decision that removes records; see `begin_check_age`.
    pub(crate) fn checked_summaries(&self) -> Option<Vec<SegmentSummary>> {
        self.segments.checked_summaries(self.end())
    }

    /// Those that overlap `from..to`. They are read outside the lock.
    pub fn aborted_txns(
        &self,
        from: Offset,
        to: Offset,
    ) -> impl Future<Output = Result<Vec<AbortedTxn>, ReadError>> + use<> {
        let view = self.segments.view(self.end(), [from, to]);
        async move { view.aborted_txns(from, to).await }
    }

    /// The producers as they were at `end`. They are computed outside the lock.
    pub fn producers_at(
        &self,
        end: Offset,
    ) -> impl Future<Output = Result<RestoredProducers, ReadError>> + use<> {
        let view = self.segments.view(self.end(), [self.start(), end]);
        let snapshots = self.pending_checkpoint.snapshots().to_vec();
        async move { replay::producers_at(&view, &snapshots, end).await }
    }

    /// In place of the lost snapshot of the segment at `base`. It is not yet durable.
    pub(crate) fn rewrite_snapshot(
        &mut self,
        base: Offset,
        producers: &ProducerStates,
    ) -> io::Result<DynFile> {
        let file = self.segments.write_snapshot(base, &producer_snapshot::encode(producers))?;
        self.pending_checkpoint.on_snapshot_rewritten(base);
        Ok(file)
    }

    /// Whether the log is empty, and knows nothing of the records before it.
    pub fn lacks_producers(&self) -> bool {
        let end = self.end();
        end > Offset(0)
            && self.first_base() == end
            && self.pending_checkpoint.snapshots().last() != Some(&end)
    }

    /// Stores the producers at the end of the log, as another replica knows them. The caller calls
    /// `on_producers_written`, and makes the file and its name durable, before it appends.
    pub(crate) fn write_producers(&self, snapshot: &[u8]) -> io::Result<DynFile> {
        self.segments.write_snapshot(self.end(), snapshot)
    }

    pub(crate) fn on_producers_written(&mut self, producers: ProducerStates, file: DynFile) {
        self.pending_checkpoint.on_snapshot(self.end(), file);
        self.producers = producers;
    }
}
