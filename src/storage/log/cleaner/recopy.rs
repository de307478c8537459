//! Writes another replica's batches beside closed segments, into the files that a cleaning would
//! write. Nothing is read from the old segments, and they serve until all new ones are complete.
//!
//! Each old base stays the base of a segment, so the producer snapshots stay valid. The transaction
//! indexes are derived, because the other replica may have other aborted batches left.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use ottla_base::types::Offset;
use ottla_protocol::records::batch::Batch;

use crate::log::cleaner::CleanError;
use crate::log::cleaner::cleaned_segment::CleanedSegment;
use crate::log::cleaner::filter::FilteredBatches;
use crate::log::cleaner::replacement::SegmentReplacement;
use crate::log::derive::SegmentDeriver;
use crate::log::patch::{Excerpt, PatchError};
use crate::log::producer_state::ProducerStates;
use crate::log::read::{LogView, SegmentView};
use crate::log::segment::Measured;
use crate::log::verify::Expected;
use crate::log::write_error::WriteError;
use crate::log::{Log, LogConfig, txn_index};

#[must_use = "it is finished or discarded"]
pub(crate) struct Recopy {
    view: LogView,
    config: Arc<LogConfig>,
    /// Its segment is the old one whose batches come next.
    expected: Expected,
    /// The offsets that are not copied yet.
    rest: Range<Offset>,
    /// The producers behind the complete segments.
    producers: ProducerStates,
    current: Option<NewSegment>,
    complete: Vec<SegmentReplacement>,
    now_ms: i64,
}

struct NewSegment {
    base: Offset,
    files: CleanedSegment,
    deriver: SegmentDeriver,
    unwritten: FilteredBatches,
}

impl Log {
    /// Begins to copy the segments with `offsets`, of which `producers` precede the first. `None`
    /// unless they are closed, and below the recovery point.
    pub(crate) fn begin_recopy(
        &self,
        offsets: Range<Offset>,
        producers: ProducerStates,
        now_ms: i64,
    ) -> Option<Recopy> {
        let (base, first_end) = self.segment_of(offsets.start);
        let is_ready = offsets.start.max(self.start()) < first_end.min(offsets.end)
            && self.segments.is_base(offsets.end)
            && offsets.end <= self.recovery_point()
            && !self.has_unwritten_indexes();

        is_ready.then(|| Recopy {
            view: self.segments.view(self.end(), [base; 2]),
            config: self.config.clone(),
            expected: Expected {
                log_start: self.start(),
                segment: base..first_end,
                has_gaps: self.has_gaps(),
                epochs: self.epochs.clone(),
            },
            rest: base..offsets.end,
            producers,
            current: None,
            complete: Vec::new(),
            now_ms,
        })
    }

    /// Returns the directory of the log, which the caller syncs.
    pub(crate) fn remove_snapshots_before(&mut self, end: Offset) -> io::Result<Arc<Path>> {
        while let Some(&offset) =
            self.pending_checkpoint.snapshots().first().filter(|at| **at < end)
        {
            self.segments.remove_snapshot(offset)?;
            self.pending_checkpoint.on_snapshots_deleted(&[offset]);
        }
        Ok(self.segments.shared_dir())
    }
}

impl Recopy {
    /// The offsets to ask the source for. `None` if the copy is complete.
    pub fn missing(&self) -> Option<Range<Offset>> {
        let from = self.rest.start.max(self.expected.log_start);
        (!self.rest.is_empty()).then_some(from..self.expected.segment.end)
    }

    /// Verifies the source's answer for the missing offsets.
    pub fn check(&self, excerpt: Excerpt) -> Result<Vec<Batch>, PatchError> {
        let missing = self.missing().expect("a complete copy is not extended");
        if excerpt.end <= missing.start {
            return Err(PatchError::NoCopy(missing.start));
        }
        Ok(excerpt.into_batches(self.rest.start..missing.end, &self.expected)?)
    }

    /// Appends the checked batches of an excerpt that reaches up to `end`.
    pub async fn append(&mut self, batches: &[Batch], end: Offset) -> Result<(), CleanError> {
        if self.current.is_none() {
            self.begin_segment(self.rest.start)?;
        }

        let bytes_max = u64::from(self.config.segment_bytes);
        for batch in batches {
            if !self.current().has_room_for(batch, bytes_max) {
                self.finish_segment().await?;
                self.begin_segment(batch.base_offset())?;
            }
            self.current().push(batch);
        }
        self.current().write().await?;

        self.rest.start = end;
        if end == self.expected.segment.end {
            self.finish_segment().await?;
            self.expected.segment = end..self.view.segment_for(end).end;
        }
        Ok(())
    }

    /// The new segments, oldest first. The caller swaps all of them in, or discards them.
    pub fn finish(&mut self) -> Vec<SegmentReplacement> {
        assert!(self.rest.is_empty(), "a part of a copy could bring deleted records back");
        std::mem::take(&mut self.complete)
    }

    /// Removes the files of a copy that was not finished.
    pub async fn discard(self) -> Result<(), WriteError> {
        self.current.map_or(Ok(()), |current| current.files.discard())?;
        SegmentReplacement::discard_all(&self.complete).await.map_err(WriteError::Failed)
    }

    fn current(&mut self) -> &mut NewSegment {
        self.current.as_mut().expect("a segment was begun")
    }

    fn begin_segment(&mut self, base: Offset) -> Result<(), WriteError> {
        let mut files = CleanedSegment::create(&self.view.env, &self.view.dir, &self.config, base)?;
        files.follows_others = !self.complete.is_empty();

        // Only a segment that stays empty takes this age.
        let measured = Measured { bytes: 0, largest_timestamp_ms: self.now_ms };
        files.begin(&self.view, &SegmentView { base, ..self.view.segment_for(base) }, measured);

        let deriver = SegmentDeriver::new(base, std::mem::take(&mut self.producers), u32::MAX);
        let unwritten = FilteredBatches { has_rewritten: true, ..FilteredBatches::default() };
        self.current = Some(NewSegment { base, files, deriver, unwritten });
        Ok(())
    }

    async fn finish_segment(&mut self) -> Result<(), CleanError> {
        self.current().write().await?;
        let NewSegment { files, deriver, .. } = self.current.take().expect("it was just written");
        let derived = deriver.finish();
        self.producers = derived.producers;

        let replacement = files.finish(derived.aborted).await?;
        self.complete.push(replacement.expect("a segment with rewritten batches is replaced"));
        Ok(())
    }
}

impl NewSegment {
    fn has_room_for(&self, batch: &Batch, bytes_max: u64) -> bool {
        let size = self.deriver.size();
        let is_near = i32::try_from(batch.last_offset().0 - self.base.0).is_ok();
        is_near && (size == 0 || size + u64::from(batch.size_bytes()) <= bytes_max)
    }

    fn push(&mut self, batch: &Batch) {
        self.deriver.on_batch(batch, txn_index::marker(batch));
        self.unwritten.push(batch);
    }

    async fn write(&mut self) -> Result<(), CleanError> {
        self.files.append(std::mem::take(&mut self.unwritten)).await
    }
}
