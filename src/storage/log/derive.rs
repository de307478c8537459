//! Derives the three indexes of a segment from its batches, for recovery, the scrubber and repairs.
//!
//! A segment may be read in several steps, so that the caller can pause between them.

use ottla_base::env::disk::File;
use ottla_base::types::Offset;
use ottla_protocol::records::batch::BatchHeader;

use crate::log::index::{OffsetEntry, SegmentIndex};
use crate::log::producer_state::{EndTxnMarker, ProducerStates};
use crate::log::read::{LogView, ReadError, SegmentView};
use crate::log::scan::BatchScanner;
use crate::log::txn_index::{self, AbortedTxn, MARKER_BYTES_MAX};

/// The indexes of the batches so far.
pub struct SegmentDeriver {
    base: Offset,
    index_interval_bytes: u32,
    /// The offset after the last batch.
    end: Offset,
    size: u64,
    derived: DerivedIndexes,
}

pub struct DerivedIndexes {
    /// All its entries are pending.
    pub index: SegmentIndex,
    pub aborted: Vec<AbortedTxn>,
    /// After the last batch, and so at the base of the next segment.
    pub producers: ProducerStates,
}

/// Is told the place and the largest timestamp of each batch.
pub(super) type BatchObserver<'a> = &'a mut (dyn FnMut(OffsetEntry, i64) + Send);

impl SegmentDeriver {
    /// `producers` are those at `base`: a transaction may begin in an earlier segment.
    pub fn new(base: Offset, producers: ProducerStates, index_interval_bytes: u32) -> Self {
        let derived =
            DerivedIndexes { index: SegmentIndex::default(), aborted: Vec::new(), producers };
        SegmentDeriver { base, index_interval_bytes, end: base, size: 0, derived }
    }

    /// The offset after the last batch.
    pub fn end(&self) -> Offset {
        self.end
    }

    /// Bytes of the batches so far.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Takes the next batch, which the caller has verified. Returns its place in the segment.
    pub fn on_batch(&mut self, batch: &BatchHeader, marker: Option<EndTxnMarker>) -> OffsetEntry {
        assert!(self.can_take(batch), "a batch follows the one before it, and fits the indexes");
        let DerivedIndexes { index, aborted, producers } = &mut self.derived;
        let place = OffsetEntry {
            last: (batch.last_offset().0 - self.base.0) as u32,
            position: self.size as u32,
        };

        let interval_bytes = self.index_interval_bytes;
        index.on_batch(place, batch.size_bytes(), batch.max_timestamp_ms(), interval_bytes);
        match marker {
            Some(marker) => {
                aborted.extend(AbortedTxn::of_marker(producers, batch, marker));
                producers.on_marker(batch, marker);
                // The state would otherwise keep every transaction of the segment.
                producers.on_high_watermark(batch.next_offset());
            }
            // Compaction leaves the header of some markers.
            None if batch.is_control() => {}
            None => producers.on_data_batch(batch),
        }

        self.end = batch.next_offset();
        self.size += u64::from(batch.size_bytes());
        place
    }

    /// Reads and verifies the batches of `file`, until the offset `until` or the end of its `size`
    /// bytes. The segment has no offsets from `segment_end` on. After an error, the batches before
    /// the corrupt one have been taken.
    pub async fn read<F: File>(
        &mut self,
        file: &F,
        size: u64,
        segment_end: Offset,
        until: Offset,
    ) -> Result<(), ReadError> {
        let scanner = BatchScanner::thorough(file.clone(), self.size, size);
        self.scan(scanner, segment_end, until, &mut |_, _| {}).await
    }

    /// As `read`, for a segment of a log. It also fails if that has lost its last records.
    pub(super) async fn read_segment(
        &mut self,
        view: &LogView,
        segment: &SegmentView,
        until: Offset,
        has_gaps: bool,
        observer: BatchObserver<'_>,
    ) -> Result<(), ReadError> {
        let until = until.min(segment.end);
        let (file, size) = view.open_log(segment)?;
        let scanner = BatchScanner::thorough(file.clone(), self.size, size);
        self.scan(scanner, segment.end, until, observer).await?;

        if self.end < until {
            view.check_end(segment.base, &file, has_gaps).await?;
        }
        Ok(())
    }

    pub fn aborted(&self) -> &[AbortedTxn] {
        &self.derived.aborted
    }

    pub fn finish(mut self) -> DerivedIndexes {
        self.derived.index.add_time();
        self.derived
    }

    async fn scan<F: File>(
        &mut self,
        mut scanner: BatchScanner<F>,
        segment_end: Offset,
        until: Offset,
        observer: BatchObserver<'_>,
    ) -> Result<(), ReadError> {
        while self.end < until {
            let Some(batch) = scanner.verified_header(self.base).await? else { break };
            if !self.can_take(&batch) || batch.next_offset() > segment_end {
                return Err(ReadError::Damaged { base: self.base, at: self.size });
            }

            let mut marker = None;
            if batch.is_control() {
                let whole = scanner.batch(&batch, MARKER_BYTES_MAX as u32).await?;
                marker = whole.as_ref().and_then(txn_index::marker);
            }
            observer(self.on_batch(&batch, marker), batch.max_timestamp_ms());
            scanner.skip(&batch);
        }
        Ok(())
    }

    /// No checksum covers the offset of a batch.
    fn can_take(&self, batch: &BatchHeader) -> bool {
        batch.base_offset() >= self.end
            && i32::try_from(batch.last_offset().0 - self.base.0).is_ok()
            && i32::try_from(self.size).is_ok()
    }
}
