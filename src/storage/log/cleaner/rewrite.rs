//! Copies one damaged segment, batch by batch, into the files that a cleaning would write. The caller
//! fills the holes.

use ottla_base::env::Env;
use ottla_base::env::disk::{Disk, File, Open};
use ottla_base::types::Offset;
use ottla_protocol::records::batch::Batch;

use crate::log::Log;
use crate::log::cleaner::CleanError;
use crate::log::cleaner::cleaned_segment::CleanedSegment;
use crate::log::cleaner::filter::{FilteredBatches, UnreadableBatch};
use crate::log::cleaner::replacement::SegmentReplacement;
use crate::log::derive::SegmentDeriver;
use crate::log::read::ReadError;
use crate::log::recovery::replay;
use crate::log::segment::{FileKind, Measured, cleaned_segment_path};
use crate::log::txn_index::{self, AbortedTxn};
use crate::log::verify::{Hole, Piece, SegmentVerifier};
use crate::log::write_error::WriteError;

const WRITE_BYTES: usize = 1 << 20;
const UNFINISHED: &str = "a finished rewrite is not used again";

#[must_use = "it is finished or discarded"]
pub(crate) struct SegmentRewrite {
    old: SegmentVerifier,
    /// Of the old segment, or the present time if that is unknown.
    largest_timestamp_ms: i64,
    snapshots: Vec<Offset>,
    new: Option<CleanedSegment>,
    unwritten: FilteredBatches,
    /// The holes that were filled, and the abort markers that came with their batches.
    filled: Vec<Hole>,
    filled_aborts: Vec<Offset>,
}

impl Log {
    /// Rolls first if the segment at `base` is active. `None` if that has to wait.
    pub(crate) fn begin_rewrite(
        &mut self,
        base: Offset,
        now_ms: i64,
    ) -> Result<Option<SegmentRewrite>, CleanError> {
        assert!(self.segments.is_base(base), "only what is there is rewritten");
        let is_active = base == self.segments.active().base();
        let awaits_flush = self.is_truncation_pending() || (is_active && self.wants_flush());
        if awaits_flush || self.has_unwritten_indexes() {
            return Ok(None);
        }
        if is_active {
            self.roll(self.end(), now_ms).map_err(WriteError::of_write)?;
        }

        let old = self.verifier(base)?;
        let closed = old.view.closed.iter().find(|closed| closed.base == base);
        let unmeasured = Measured { bytes: old.size_bytes(), largest_timestamp_ms: now_ms };
        let measured = closed.and_then(|closed| closed.measured).unwrap_or(unmeasured);
        let mut new = CleanedSegment::create(self.env(), &old.view.dir, &self.config, base)?;
        new.begin(&old.view, &old.segment, measured);

        Ok(Some(SegmentRewrite {
            old,
            largest_timestamp_ms: measured.largest_timestamp_ms,
            snapshots: self.pending_checkpoint.snapshots().to_vec(),
            new: Some(new),
            unwritten: FilteredBatches::default(),
            filled: Vec::new(),
            filled_aborts: Vec::new(),
        }))
    }

    /// Has the records from `offset` on compacted again.
    pub(crate) fn mark_dirty_from(&mut self, offset: Offset) {
        self.cleaned_end = self.cleaned_end.map(|end| end.min(offset));
    }
}

impl SegmentRewrite {
    /// Copies the intact batches up to the next hole. `None` at the end of the segment.
    pub async fn next_hole(&mut self) -> Result<Option<Hole>, CleanError> {
        loop {
            match self.old.next_piece().await? {
                Some(Piece::Batch(batch)) => self.push(&batch).await?,
                Some(Piece::Hole(hole)) => {
                    self.filled.push(hole.clone());
                    return Ok(Some(hole));
                }
                None => return Ok(None),
            }
        }
    }

    /// Appends checked batches in place of the last hole.
    pub async fn fill(&mut self, batches: &[Batch]) -> Result<(), CleanError> {
        for batch in batches {
            if txn_index::marker(batch).is_some_and(|marker| marker.aborts) {
                self.filled_aborts.push(batch.last_offset());
            }
            self.push(batch).await?;
        }
        Ok(())
    }

    /// Copies the last hole as it is, so that readers still notice it. That fails unless its headers
    /// are credible: the indexes are made of them, and recovery reads the end of a swap from them.
    pub async fn keep(&mut self) -> Result<(), CleanError> {
        let hole = self.filled.pop().expect("`next_hole` has returned one");
        let unreadable = UnreadableBatch { at: hole.offsets.start, why: hole.cause };
        if !hole.has_valid_headers {
            return Err(unreadable.into());
        }

        let mut position = hole.bytes.start;
        let mut next = hole.offsets.start;
        while position < hole.bytes.end {
            let batch = self.old.unverified_batch(position).await.ok().filter(|batch| {
                self.old.expected.check(batch, next).is_ok()
                    && batch.max_timestamp_ms() <= self.largest_timestamp_ms
            });
            let Some(batch) = batch else { return Err(unreadable.into()) };

            position += u64::from(batch.size_bytes());
            next = batch.next_offset();
            self.push(&batch).await?;
        }
        Ok(())
    }

    /// Completes and syncs the files.
    pub async fn finish(&mut self) -> Result<SegmentReplacement, CleanError> {
        self.unwritten.has_rewritten = true;
        self.write().await?;

        let aborted = match self.stored_aborts().await {
            Some(aborted) => aborted,
            None => self.derived_aborts().await?,
        };
        let replacement = self.new.take().expect(UNFINISHED).finish(aborted).await?;
        Ok(replacement.expect("a segment with rewritten batches is replaced"))
    }

    /// The old transaction index, if it is intact and agrees with the fetched batches.
    async fn stored_aborts(&self) -> Option<Vec<AbortedTxn>> {
        let stored = self.old.view.aborted_in(&self.old.segment).await.ok()?;
        let is_filled =
            |marker: &Offset| self.filled.iter().any(|hole| hole.offsets.contains(marker));
        let markers = stored.iter().map(|aborted| aborted.last).filter(is_filled);
        markers.eq(self.filled_aborts.iter().copied()).then_some(stored)
    }

    async fn derived_aborts(&self) -> Result<Vec<AbortedTxn>, ReadError> {
        let SegmentVerifier { view, segment, .. } = &self.old;
        let restored = replay::producers_at(view, &self.snapshots, segment.base).await?;
        let path = cleaned_segment_path(&view.dir, segment.base, FileKind::Log);
        let file = view.env.disk().open(&path, Open::Existing)?;

        let mut deriver = SegmentDeriver::new(segment.base, restored.producers, u32::MAX);
        deriver.read(&file, file.len()?, segment.end, segment.end).await?;
        Ok(deriver.finish().aborted)
    }

    async fn push(&mut self, batch: &Batch) -> Result<(), CleanError> {
        let base = self.old.segment.base;
        if i32::try_from(batch.last_offset().0 - base.0).is_err() {
            return Err(CleanError::SegmentTooLarge { base });
        }

        self.unwritten.push(batch);
        if self.unwritten.bytes.len() >= WRITE_BYTES {
            self.write().await?;
        }
        Ok(())
    }

    async fn write(&mut self) -> Result<(), CleanError> {
        let batches = std::mem::take(&mut self.unwritten);
        self.new.as_mut().expect(UNFINISHED).append(batches).await
    }

    /// Removes the files of a rewrite that was not finished.
    pub fn discard(self) -> Result<(), WriteError> {
        self.new.map_or(Ok(()), |new| new.discard())
    }
}
