//! The segment that is written to: its files, its index, and the positions of its latest batches.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::path::Path;

use ottla_base::env::disk::{Disk, File, Open};
use ottla_base::types::Offset;
use ottla_protocol::records::batch::BatchHeader;
use serde::{Deserialize, Serialize};

use crate::log::LogConfig;
use crate::log::index::{OFFSET_ENTRY_BYTES, OffsetEntry, SegmentIndex, TIME_ENTRY_BYTES};
use crate::log::packed::no_files;
use crate::log::recovery::facts::LoadedSegment;
use crate::log::segment::{ClosedSegment, FileKind, Measured, segment_path};
use crate::log::txn_index::TxnChecksum;

#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub struct ActiveSegment<F> {
    base: Offset,
    /// Bytes of whole batches. The file may be longer after a failed write.
    size: u32,
    /// The timestamp of the first batch. `segment.ms` counts from there. Negative if there is none.
    first_timestamp_ms: i64,
    created_ms: i64,
    /// When the first batch came, or the segment was reopened. `segment.ms` also counts from there.
    filling_since_ms: i64,
    index: SegmentIndex,
    txn_index: Option<TxnChecksum>,
    /// A write has failed, so there may be bytes beyond `size`.
    has_partial_write: bool,
    /// The transaction index may end with the entry of a marker that was never written.
    pub(super) has_stale_txn_entry: bool,
    /// See `ClosedSegment`.
    pub(super) has_index_fault: bool,
    /// The positions of the latest batches, the newest last. Reads near the end need no index file because
    /// of this.
    recent: VecDeque<RecentBatch>,
    /// The positions at which the latest flushes began. The high watermark is often at one of these.
    flushes: [(Offset, u32); FLUSHES_REMEMBERED],
    #[serde(serialize_with = "no_files", skip_deserializing)]
    log: Option<F>,
    #[serde(serialize_with = "no_files", skip_deserializing)]
    offset_index: Option<F>,
    #[serde(serialize_with = "no_files", skip_deserializing)]
    time_index: Option<F>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct RecentBatch {
    first: Offset,
    end: Offset,
    position: u32,
}

const FLUSHES_REMEMBERED: usize = 4;

const RECENT_MAX: usize = 128;

impl<F> ActiveSegment<F> {
    pub fn new(base: Offset, created_ms: i64) -> ActiveSegment<F> {
        ActiveSegment {
            base,
            size: 0,
            first_timestamp_ms: -1,
            created_ms,
            filling_since_ms: created_ms,
            index: SegmentIndex::default(),
            txn_index: None,
            has_partial_write: false,
            has_stale_txn_entry: false,
            has_index_fault: false,
            recent: VecDeque::new(),
            flushes: [(base, 0); FLUSHES_REMEMBERED],
            log: None,
            offset_index: None,
            time_index: None,
        }
    }

    /// Continues a segment that recovery has loaded.
    pub fn reopened(
        loaded: LoadedSegment,
        txn_index: Option<TxnChecksum>,
        now_ms: i64,
    ) -> ActiveSegment<F> {
        let mut segment = ActiveSegment::new(loaded.base, now_ms);
        segment.size = u32::try_from(loaded.size).expect("segments stay below 2 GiB");
        if let Some(first_ms @ 0..) = loaded.first_timestamp_ms.filter(|_| segment.size > 0) {
            segment.first_timestamp_ms = first_ms;
            segment.created_ms = first_ms.min(now_ms);
        }
        segment.index = loaded.index;
        segment.index.on_opened();
        segment.txn_index = txn_index;
        segment.has_partial_write = loaded.file_bytes > loaded.size;
        segment
    }

    pub fn base(&self) -> Offset {
        self.base
    }

    /// Bytes of whole batches.
    pub fn size(&self) -> u32 {
        self.size
    }

    /// Whether there may be a part of a batch after the last one.
    pub fn has_partial_write(&self) -> bool {
        self.has_partial_write
    }

    pub fn index(&self) -> &SegmentIndex {
        &self.index
    }

    pub fn txn_index(&self) -> Option<TxnChecksum> {
        self.txn_index
    }

    pub fn set_txn_index(&mut self, checksum: TxnChecksum) {
        self.txn_index = Some(checksum);
    }

    /// Size and age of the segment. Without a record with a timestamp, its age counts from `created_ms`.
    pub fn measured(&self) -> Measured {
        self.measured_or(self.created_ms)
    }

    /// The closed segment. Without a record with a timestamp, its records count as new.
    pub fn closed(&self, now_ms: i64) -> ClosedSegment {
        ClosedSegment {
            txn_index: self.txn_index,
            has_index_fault: self.has_index_fault,
            ..ClosedSegment::new(self.base, self.measured_or(now_ms), &self.index, &[])
        }
    }

    fn measured_or(&self, timestamp_ms: i64) -> Measured {
        let largest_timestamp_ms =
            self.index.max_time().map_or(timestamp_ms, |max| max.timestamp_ms);
        Measured { bytes: u64::from(self.size), largest_timestamp_ms }
    }

    /// No record of the segment has arrived before this time. `None` if it is empty. Timestamps
    /// count only after a restart, because producers may set them far in the past or the future.
    pub fn begun_ms(&self) -> Option<i64> {
        (self.size > 0).then_some(self.created_ms)
    }

    /// Whether `batch` belongs to a new segment, by Kafka's rules in Kafka's order. `pending_bytes` will be
    /// written to this segment before it. If the segment `must_stay`, it is closed only if the batch does
    /// not fit.
    pub fn should_roll(
        &self,
        batch: &BatchHeader,
        pending_bytes: u32,
        now_ms: i64,
        config: &LogConfig,
        must_stay: bool,
    ) -> bool {
        let size = self.size.saturating_add(pending_bytes);

        // Retention goes by timestamps, so their span limits a segment. But timestamps that stand
        // still, or a first one in the future, must not keep it open. Nor must a clock that was
        // ahead when the segment began, so the clock's time counts in both directions.
        let span_ms = match self.first_timestamp_ms {
            first_ms @ 0.. => batch.max_timestamp_ms().saturating_sub(first_ms),
            _ => 0,
        };
        let waited_ms = span_ms.max(now_ms.saturating_sub(self.filling_since_ms).saturating_abs());
        let wait_max = config.segment_ms.saturating_sub(config.segment_jitter_ms);
        let far = batch.last_offset().0 - self.base.0 > i64::from(i32::MAX);
        let has_advanced = size > 0 || batch.base_offset() > self.base;
        let fits = i32::try_from(size.saturating_add(batch.size_bytes())).is_ok();
        if must_stay && !far && fits {
            return false;
        }
        size > config.segment_bytes - batch.size_bytes().min(config.segment_bytes)
            || (size > 0 && waited_ms > i64::try_from(wait_max).unwrap_or(i64::MAX))
            || (size > 0 && self.index.is_full(config))
            || (far && has_advanced)
    }

    /// To be called before a write, when it is decided that the segment takes it.
    pub fn on_append_begun(&mut self, now_ms: i64) {
        if self.size == 0 {
            self.filling_since_ms = now_ms;
        }
    }

    /// Updates the state after `batch` was written at the end.
    pub fn on_appended(&mut self, batch: &BatchHeader, index_interval_bytes: u32) {
        let (first, end) = (batch.base_offset(), batch.next_offset());
        let (position, size) = (self.size, batch.size_bytes());
        let entry = OffsetEntry { last: self.relative(batch.last_offset()), position };
        if position == 0 {
            self.first_timestamp_ms = batch.max_timestamp_ms();
        }
        self.index.on_batch(entry, size, batch.max_timestamp_ms(), index_interval_bytes);
        if self.recent.len() == RECENT_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back(RecentBatch { first, end, position });
        self.size = position.checked_add(size).expect("a segment stays below 2 GiB");
    }

    /// A flush of everything up to `end` begins.
    pub fn on_flush_begun(&mut self, end: Offset) {
        self.flushes.rotate_left(1);
        self.flushes[FLUSHES_REMEMBERED - 1] = (end, self.size);
    }

    /// To be called when the unwritten index entries are in their files.
    pub fn on_index_written(&mut self) {
        self.index.on_written();
    }

    /// `offset` relative to the base, as in the indexes.
    pub fn relative(&self, offset: Offset) -> u32 {
        let relative = offset.0 - self.base.0;
        u32::try_from(relative).expect("a segment spans fewer than 2^31 offsets")
    }

    /// The position of the batch that contains `offset`, or of the next one. `None` if it is not among the
    /// latest batches.
    pub fn recent_position(&self, offset: Offset, log_end: Offset) -> Option<u32> {
        if offset == log_end {
            return Some(self.size);
        }
        if let Some((_, position)) = self.flushes.iter().find(|(end, _)| *end == offset) {
            return Some(*position);
        }
        let at = self.recent.partition_point(|batch| batch.end <= offset);
        let found = self.recent.get(at)?;
        (at > 0 || found.first <= offset).then_some(found.position)
    }

    /// The end of the batch at `position`, if it is among the latest ones.
    pub fn recent_batch_end(&self, position: u32) -> Option<u32> {
        let after = self.recent.partition_point(|batch| batch.position <= position);
        let next = self.recent.get(after).map_or(self.size, |next| next.position);
        (after > 0).then_some(next)
    }

    /// The start of the batch that has the byte at `position`, if that is a recent one.
    pub(super) fn recent_batch_start(&self, position: u32) -> Option<u32> {
        let after = self.recent.partition_point(|batch| batch.position <= position);
        Some(self.recent.get(after.checked_sub(1)?)?.position)
    }

    /// The file of records, if it is open.
    pub fn log_if_open(&self) -> Option<&F> {
        self.log.as_ref()
    }

    /// The index files that are open.
    pub fn index_files(&self) -> impl Iterator<Item = &F> {
        self.offset_index.iter().chain(&self.time_index)
    }

    /// Closes the files, and frees the buffers.
    pub fn release(&mut self) {
        self.log = None;
        self.offset_index = None;
        self.time_index = None;
        self.recent = VecDeque::new();
        self.index.shrink();
    }
}

impl<F: File> ActiveSegment<F> {
    /// Writes batches after the last one, into the page cache. A failed write has no effect, because the
    /// next one begins at the same position.
    pub fn write<D: Disk<File = F>>(
        &mut self,
        disk: &D,
        dir: &Path,
        parts: &[IoSlice<'_>],
    ) -> io::Result<()> {
        let at = u64::from(self.size);
        let log = self.log(disk, dir)?;
        let Err(error) = log.write_at(at, parts) else { return Ok(()) };
        // Frees the space at once. If this fails too, `cut_file` does it later.
        self.has_partial_write = log.set_len(at).is_err();
        Err(error)
    }

    /// Truncates the file of records after the last batch.
    pub fn cut_file<D: Disk<File = F>>(&mut self, disk: &D, dir: &Path) -> io::Result<()> {
        let size = u64::from(self.size);
        self.log(disk, dir)?.set_len(size)?;
        self.has_partial_write = false;
        Ok(())
    }

    /// Opens the file of records, if it is not open.
    pub fn open<D: Disk<File = F>>(&mut self, disk: &D, dir: &Path) -> io::Result<()> {
        self.log(disk, dir).map(drop)
    }

    /// Creates the file of a segment that follows another one. One call does that, so that no
    /// second call can fail and leave the file behind.
    pub fn create_next<D: Disk<File = F>>(&mut self, disk: &D, dir: &Path) -> io::Result<()> {
        assert_eq!(self.size, 0, "a segment is created before it is written to");
        match disk.open(&segment_path(dir, self.base, FileKind::Log), Open::New) {
            // The bytes of a file that has this name already are no part of the log.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => self.cut_file(disk, dir),
            created => created.map(|file| self.log = Some(file)),
        }
    }

    /// Creates the file of records.
    pub fn create<D: Disk<File = F>>(&mut self, disk: &D, dir: &Path) -> io::Result<()> {
        assert_eq!(self.size, 0, "a segment is created before it is written to");
        self.open(disk, dir)
    }

    /// Writes the index entries that are in memory only.
    pub fn write_index<D: Disk<File = F>>(&mut self, disk: &D, dir: &Path) -> io::Result<()> {
        if !self.index.has_pending() {
            return Ok(());
        }
        let pending = self.index.pending();
        if !pending.offsets.is_empty() {
            let file = self.offset_index(disk, dir)?;
            file.write_at(pending.offsets_at, &[IoSlice::new(&pending.offsets)])?;
        }
        if !pending.times.is_empty() {
            let file = self.time_index(disk, dir)?;
            file.write_at(pending.times_at, &[IoSlice::new(&pending.times)])?;
        }
        self.index.on_written();
        Ok(())
    }

    /// Completes the index files for a closed segment: adds the last entry of the time index, and truncates
    /// the unused space.
    pub fn complete_index<D: Disk<File = F>>(&mut self, disk: &D, dir: &Path) -> io::Result<()> {
        self.index.add_time();
        self.write_index(disk, dir)?;
        let offsets = u64::from(self.index.offsets_written());
        let times = u64::from(self.index.times_written());
        self.offset_index(disk, dir)?.set_len(offsets * u64::from(OFFSET_ENTRY_BYTES))?;
        self.time_index(disk, dir)?.set_len(times * u64::from(TIME_ENTRY_BYTES))
    }

    /// The file of records, which is opened if necessary. It is created only if the segment is empty.
    fn log<D: Disk<File = F>>(&mut self, disk: &D, dir: &Path) -> io::Result<&F> {
        let how = if self.size > 0 { Open::Existing } else { Open::OrCreate };
        opened(&mut self.log, || disk.open(&segment_path(dir, self.base, FileKind::Log), how))
    }

    fn offset_index<D: Disk<File = F>>(&mut self, disk: &D, dir: &Path) -> io::Result<&F> {
        let path = || segment_path(dir, self.base, FileKind::Index);
        opened(&mut self.offset_index, || disk.open(&path(), Open::OrCreate))
    }

    fn time_index<D: Disk<File = F>>(&mut self, disk: &D, dir: &Path) -> io::Result<&F> {
        let path = || segment_path(dir, self.base, FileKind::TimeIndex);
        opened(&mut self.time_index, || disk.open(&path(), Open::OrCreate))
    }
}

/// Every append asks for a file that is open already, so even its path is made only when it is not.
fn opened<F>(slot: &mut Option<F>, open: impl FnOnce() -> io::Result<F>) -> io::Result<&F> {
    if slot.is_none() {
        *slot = Some(open()?);
    }
    Ok(slot.as_ref().expect("opened above"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_positions_of_the_last_four_flushes_are_known() {
        let mut segment = ActiveSegment::<()>::new(Offset(0), 0);
        for end in 1..=5 {
            segment.size = 100 * end;
            segment.on_flush_begun(Offset(end.into()));
        }
        let known = [1, 2, 5].map(|end| segment.recent_position(Offset(end), Offset(9)));
        assert_eq!(known, [None, Some(200), Some(500)]);
    }
}
