//! Reads a log: finds the slice of a file that begins at an offset.
//!
//! `Log::read` uses only memory. A read near the end gets its result at once. Any other read becomes a plan
//! that reads the index outside the lock. A slice has whole batches, except where the size limit cuts it,
//! and never goes beyond the offset limit of the request.
//!
//! An index entry counts only if the batches agree. A search that has to do without one notes an
//! `IndexFault`, so that the owner of the log can have the index rebuilt.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use ottla_base::env::disk::File;
use ottla_base::env::erased::DynEnv;
use ottla_base::env::erased::disk::DynFile;
use ottla_base::types::Offset;
use ottla_protocol::mirror::is_filler;
use ottla_protocol::records::batch::{Batch, BatchHeader, HEADER_BYTES};

use crate::log::active_segment::ActiveSegment;
use crate::log::handles::{self, HandleTable, Hold};
use crate::log::index::{self, OffsetEntry, UNINDEXED_BYTES_MAX};
use crate::log::index_check::IndexFault;
use crate::log::scan::{BatchScanner, Step};
use crate::log::segment::{ClosedSegment, FileKind, LargestTimestamp};
use crate::log::segments::Segments;
use crate::log::txn_blocks::TxnBlocks;
use crate::log::txn_index::{self, AbortedTxn, TxnChecksum};
use crate::log::unwritten_indexes::UnwrittenIndexes;
use crate::log::write_error::is_out_of_resources;

/// What to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadRequest {
    pub from: Offset,
    /// Only records below are read: high watermark, last stable offset, or the end of the log.
    pub limit: Offset,
    pub bytes_max: u32,
    /// The first batch is complete, however large it is.
    pub at_least_one: bool,
    /// For `read_committed`: the result has the aborted transactions that overlap.
    pub include_aborted_txns: bool,
}

/// Records in a file.
pub struct FileSlice {
    /// `None` if there are no records.
    pub file: Option<DynFile>,
    pub at: u64,
    pub len: u32,
    /// Bytes from `at` that could be read without a size limit, up to the end of the segment.
    /// `u32::MAX` if the request has no room for any batch, so that nothing was searched.
    pub available: u32,
    /// In the order of their markers.
    pub aborted_txns: Vec<AbortedTxn>,
    /// The slice is in a closed segment, and a later segment has more records.
    pub has_more: bool,
}

/// What a lookup has found. Users may build a `FileSlice`, so that struct cannot get further fields.
pub(crate) struct FoundSlice {
    pub slice: FileSlice,
    /// The offset behind the first batch, if that is a filler of a mirror, and the reader may go on there.
    pub after_filler: Option<Offset>,
    /// The offsets of the segment that has the slice. `None` if no batch was found.
    pub segment: Option<Range<Offset>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("offset {requested} is outside of the log, which holds {start} to {end}")]
pub struct OffsetOutOfRange {
    pub requested: Offset,
    pub start: Offset,
    pub end: Offset,
}

#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The file of the segment is missing.
    #[error("the segment was deleted")]
    SegmentMissing,
    #[error("{:020}.log has no batch where one must be, at byte {at}", base.0)]
    Damaged { base: Offset, at: u64 },
    /// The batches may be intact.
    #[error("{:020}.txnindex is missing or corrupt", base.0)]
    TxnIndex { base: Offset },
    #[error("cannot read: {0}")]
    Io(io::Error),
}

impl ReadError {
    /// Whether a segment has left the log long before the read came to it. A new read finds what
    /// has taken its place.
    pub(crate) fn is_overtaken(&self) -> bool {
        matches!(self, ReadError::Io(error) if handles::is_overtaken(error))
    }
}

impl From<io::Error> for ReadError {
    fn from(error: io::Error) -> ReadError {
        match error.kind() {
            io::ErrorKind::NotFound => ReadError::SegmentMissing,
            _ => ReadError::Io(error),
        }
    }
}

/// A read that has begun. `resolve` finishes it outside the lock.
pub enum ReadPlan {
    Ready(FileSlice),
    Lookup(Box<IndexLookup>),
}

/// A read that needs the index of a segment.
pub struct IndexLookup {
    pub(super) view: LogView,
    request: ReadRequest,
    /// Offsets may be missing between batches.
    has_gaps: bool,
    /// Positions in the active segment that were found in memory.
    from_position: Option<u32>,
    limit_position: Option<u32>,
}

/// The segments of a log at one moment. Reads use this view without the lock, while new records are
/// appended, and while segments are deleted or replaced; see `handles`.
pub(super) struct LogView {
    pub env: DynEnv,
    pub dir: Arc<Path>,
    pub closed: Arc<Vec<ClosedSegment>>,
    pub active: ActiveSegmentView<DynFile>,
    pub handles: HandleTable<DynFile>,
    /// The segment in which the reader begins.
    pub _first: Option<Hold<DynFile>>,
    pub unwritten: Arc<UnwrittenIndexes>,
    pub txn_blocks: Arc<TxnBlocks>,
    pub end: Offset,
    /// The first fault that a search through this view has met.
    pub index_fault: OnceLock<IndexFault>,
}

pub(super) struct ActiveSegmentView<F> {
    pub base: Offset,
    pub size: u32,
    pub txn_index: Option<TxnChecksum>,
    pub log: Option<F>,
    pub offsets_written: u32,
    pub times_written: u32,
    pub max_timestamp_ms: Option<i64>,
    /// The best index entries for the offsets asked for, among those not in the file.
    pub floors: [Option<OffsetEntry>; 2],
}

/// One segment of a view.
#[derive(Clone, Copy)]
pub(super) struct SegmentView {
    pub base: Offset,
    /// The next segment's base, or the log's end.
    pub end: Offset,
    pub is_active: bool,
    pub txn_index: Option<TxnChecksum>,
    pub expected_timestamp_ms: Option<i64>,
    pub largest_timestamp: Option<LargestTimestamp>,
}

impl<F: Clone> ActiveSegmentView<F> {
    /// `requested`: the offsets that will be searched.
    pub fn new(active: &ActiveSegment<F>, requested: [Offset; 2]) -> ActiveSegmentView<F> {
        let index = active.index();
        let floor = |offset: Offset| {
            let inside = offset >= active.base();
            inside.then(|| index.floor_pending(active.relative(offset))).flatten()
        };
        ActiveSegmentView {
            base: active.base(),
            size: active.size(),
            txn_index: active.txn_index(),
            log: active.log_if_open().cloned(),
            offsets_written: index.offsets_written(),
            times_written: index.times_written(),
            max_timestamp_ms: index.max_time().map(|max| max.timestamp_ms),
            floors: requested.map(floor),
        }
    }
}

impl FileSlice {
    pub fn empty() -> FileSlice {
        let (at, len, available) = (0, 0, 0);
        FileSlice { file: None, at, len, available, aborted_txns: Vec::new(), has_more: false }
    }
}

impl ReadRequest {
    /// The length of a slice that begins at `from`. The first batch ends at `first_end`, and nothing past
    /// `limit` may be read.
    fn cut(&self, from: u32, first_end: u32, limit: u32) -> u32 {
        let whole = limit.saturating_sub(from);
        let first = first_end.min(limit).saturating_sub(from);
        match whole.min(self.bytes_max) {
            // A part of a batch is useless for the reader.
            len if len < first => {
                if self.at_least_one {
                    first
                } else {
                    0
                }
            }
            len => len,
        }
    }
}

impl ReadPlan {
    /// Plans a read. This uses only memory.
    pub(super) fn new(
        segments: &Segments,
        request: &ReadRequest,
        log_end: Offset,
        has_gaps: bool,
    ) -> ReadPlan {
        let (from, limit) = (request.from, request.limit.min(log_end));
        if from >= limit {
            return ReadPlan::Ready(FileSlice::empty());
        }
        let active = segments.active();
        let (mut from_position, mut limit_position) = (None, None);
        if from >= active.base() {
            from_position = active.recent_position(from, log_end);
        }
        if limit > active.base() {
            limit_position = active.recent_position(limit, log_end);
        }
        if let (Some(from_at), Some(limit_at), Some(log)) =
            (from_position, limit_position, active.log_if_open())
            && !(request.include_aborted_txns && active.txn_index().is_some())
        {
            // The end of the first batch is needed only when the size limit cuts the slice.
            let available = limit_at - from_at;
            let takes_all = available <= request.bytes_max;
            let first_end = if takes_all { None } else { active.recent_batch_end(from_at) };
            // Only a lookup reads the header of an empty batch, which may be a filler.
            if takes_all || first_end.is_some_and(|end| end - from_at > HEADER_BYTES as u32) {
                let len = request.cut(from_at, first_end.unwrap_or(limit_at), limit_at);
                let (file, at) = ((len > 0).then(|| log.clone()), u64::from(from_at));
                let (aborted_txns, has_more) = (Vec::new(), false);
                let slice = FileSlice { file, at, len, available, aborted_txns, has_more };
                return ReadPlan::Ready(slice);
            }
        }

        // A full response names many more partitions, whose files need not be opened.
        if !request.at_least_one && (request.bytes_max as usize) < HEADER_BYTES {
            let has_more = limit > segments.range_of(from, log_end).1;
            let slice = FileSlice { available: u32::MAX, has_more, ..FileSlice::empty() };
            return ReadPlan::Ready(slice);
        }

        let request = ReadRequest { limit, ..*request };
        let view = segments.view(log_end, [from, limit]);
        let lookup = IndexLookup { view, request, has_gaps, from_position, limit_position };
        ReadPlan::Lookup(Box::new(lookup))
    }

    /// Returns the slice if it was found in memory.
    pub fn ready(self) -> Result<FileSlice, Box<IndexLookup>> {
        match self {
            ReadPlan::Ready(slice) => Ok(slice),
            ReadPlan::Lookup(lookup) => Err(lookup),
        }
    }

    pub async fn resolve(self) -> Result<FileSlice, ReadError> {
        match self {
            ReadPlan::Ready(slice) => Ok(slice),
            ReadPlan::Lookup(lookup) => lookup.resolve().await,
        }
    }
}

impl IndexLookup {
    /// Finds the slice with the index.
    pub async fn resolve(&self) -> Result<FileSlice, ReadError> {
        Ok(self.search().await?.slice)
    }

    /// As `resolve`, and also says whether the slice begins with a filler.
    pub(crate) async fn search(&self) -> Result<FoundSlice, ReadError> {
        let mut from = self.request.from;
        while from < self.request.limit {
            let part = self.view.segment_for(from);
            let known = if part.is_active { self.from_position } else { None };
            if let Some(mut found) = self.find(&part, from, known).await? {
                if self.request.include_aborted_txns && found.slice.len > 0 {
                    found.slice.aborted_txns = Box::pin(self.aborted(&part, &found.slice)).await?;
                }
                return Ok(found);
            }
            // After compaction a segment may end before the next one begins.
            from = part.end;
        }
        Ok(FoundSlice { slice: FileSlice::empty(), after_filler: None, segment: None })
    }

    /// To be asked after `search`.
    pub(crate) fn index_fault(&self) -> Option<IndexFault> {
        self.view.index_fault.get().copied()
    }

    async fn find(
        &self,
        part: &SegmentView,
        from: Offset,
        known: Option<u32>,
    ) -> Result<Option<FoundSlice>, ReadError> {
        let view = &self.view;
        let (log, size) = view.open_log(part)?;
        let (at, first) = match known {
            Some(at) => (u64::from(at), None),
            None => match view.position(part, &log, size, from).await? {
                // Records are missing here, and the reader must not skip them.
                Some((at, batch)) if batch.base_offset() > from && !self.has_gaps => {
                    return Err(ReadError::Damaged { base: part.base, at });
                }
                Some((at, batch)) => (at, Some(batch)),
                None if self.has_gaps && !view.is_shortened(part, &log, size).await? => {
                    return Ok(None);
                }
                None => return Err(ReadError::Damaged { base: part.base, at: size }),
            },
        };
        let limit_at = if self.request.limit >= part.end {
            size
        } else if let Some(known) = self.limit_position.filter(|_| part.is_active) {
            known.into()
        } else {
            let found = view.position(part, &log, size, self.request.limit).await?;
            found.map_or(size, |(at, _)| at)
        };
        if at >= limit_at {
            return Ok(None);
        }
        let first = match first {
            Some(first) => first,
            None => first_header(part, &log, at, size).await?,
        };
        let first_end = at + u64::from(first.size_bytes());
        let after_filler = filler_end(&first).filter(|end| *end < self.request.limit);
        let narrow = |position: u64| u32::try_from(position).unwrap_or(u32::MAX);
        let len = self.request.cut(narrow(at), narrow(first_end), narrow(limit_at));
        let (file, available) = ((len > 0).then_some(log), narrow(limit_at - at));
        let has_more = !part.is_active && self.request.limit > part.end;
        let slice = FileSlice { file, at, len, available, aborted_txns: Vec::new(), has_more };
        Ok(Some(FoundSlice { slice, after_filler, segment: Some(part.base..part.end) }))
    }

    /// The aborted transactions that overlap the slice. Some may begin between its end and the next
    /// index entry, which does no harm.
    async fn aborted(
        &self,
        part: &SegmentView,
        slice: &FileSlice,
    ) -> Result<Vec<AbortedTxn>, ReadError> {
        let mut upper = self.request.limit.min(part.end);
        if slice.len < slice.available && self.view.has_txn_index_from(part) {
            let log = slice.file.as_ref().expect("a slice with records has a file");
            let after = self.view.offset_after(part, log, slice.at + u64::from(slice.len)).await?;
            upper = after.map_or(upper, |after| after.min(upper));
        }

        self.view.aborted_txns(self.request.from.max(part.base), upper).await
    }
}

/// The offset behind the batch, if it is a filler. No reader will verify a filler that is passed, so
/// a corrupt one does not count.
fn filler_end(batch: &BatchHeader) -> Option<Offset> {
    if !is_filler(batch) {
        return None;
    }

    let whole = Batch::parse(&Bytes::copy_from_slice(&batch.encode())).ok()?;
    whole.verify_crc().is_ok().then(|| batch.next_offset())
}

async fn first_header<F: File>(
    part: &SegmentView,
    log: &F,
    at: u64,
    size: u64,
) -> Result<BatchHeader, ReadError> {
    match BatchScanner::new(log.clone(), at, size).header().await? {
        Step::Batch(header) => Ok(header),
        _ => Err(ReadError::Damaged { base: part.base, at }),
    }
}

impl LogView {
    /// The segment whose range contains `offset`.
    pub fn segment_for(&self, offset: Offset) -> SegmentView {
        if offset >= self.active.base || self.closed.is_empty() {
            return self.active_segment();
        }
        let above = self.closed.partition_point(|closed| closed.base <= offset);
        self.segment(above.saturating_sub(1))
    }

    pub fn active_segment(&self) -> SegmentView {
        let ActiveSegmentView { base, txn_index, .. } = self.active;
        SegmentView {
            base,
            end: self.end,
            is_active: true,
            txn_index,
            expected_timestamp_ms: None,
            largest_timestamp: None,
        }
    }

    /// The segment with this index. The active one comes after the closed ones.
    pub fn segment(&self, at: usize) -> SegmentView {
        let Some(closed) = self.closed.get(at) else { return self.active_segment() };
        let end = self.closed.get(at + 1).map_or(self.active.base, |next| next.base);
        SegmentView {
            base: closed.base,
            end,
            is_active: false,
            txn_index: closed.txn_index,
            expected_timestamp_ms: closed.expected_timestamp_ms,
            largest_timestamp: closed.largest_timestamp,
        }
    }

    /// Opens a file that the segment had when the view was taken.
    fn open(&self, base: Offset, kind: FileKind) -> io::Result<DynFile> {
        self.handles.open(&self.env, &self.dir, base, kind)
    }

    /// The file of records, and how many of its bytes are valid.
    pub fn open_log(&self, part: &SegmentView) -> io::Result<(DynFile, u64)> {
        if part.is_active {
            let log = match &self.active.log {
                Some(log) => log.clone(),
                None => self.open(part.base, FileKind::Log)?,
            };
            return Ok((log, u64::from(self.active.size)));
        }
        let log = self.open(part.base, FileKind::Log)?;
        let size = log.len()?;
        Ok((log, size))
    }

    /// The position and header of the first batch that ends at or after `offset`. `None` if the segment has
    /// none.
    pub async fn position(
        &self,
        part: &SegmentView,
        log: &DynFile,
        size: u64,
        offset: Offset,
    ) -> Result<Option<(u64, BatchHeader)>, ReadError> {
        let relative = u32::try_from(offset.0 - part.base.0).unwrap_or(0);
        let mut scanner = BatchScanner::new(log.clone(), 0, size);
        let mut start = 0;
        if let Some(entry) = self.floor(part, relative).await? {
            match self.confirm_entry(part, &mut scanner, entry).await? {
                Some(_) => start = entry.position.into(),
                None => scanner.seek(0),
            }
        }

        loop {
            match scanner.header().await? {
                Step::Batch(batch) if batch.last_offset() >= offset => {
                    return Ok(Some((scanner.at(), batch)));
                }
                Step::Batch(batch) => {
                    if scanner.at() - start > UNINDEXED_BYTES_MAX {
                        self.index_fault.get_or_init(|| IndexFault::Sparse(part.base));
                    }
                    scanner.skip(&batch);
                }
                Step::End => return Ok(None),
                Step::Invalid(_) => {
                    return Err(ReadError::Damaged { base: part.base, at: scanner.at() });
                }
            }
        }
    }

    /// Moves `scanner` to the batch that `entry` names. `None` if the entry is wrong.
    pub(super) async fn confirm_entry(
        &self,
        part: &SegmentView,
        scanner: &mut BatchScanner<DynFile>,
        entry: OffsetEntry,
    ) -> io::Result<Option<BatchHeader>> {
        scanner.seek(entry.position.into());
        let named = scanner.skip_to_named(part.base.plus(entry.last.into())).await?;
        if named.is_none() {
            self.note_wrong_index(part);
        }
        Ok(named)
    }

    pub(super) fn note_wrong_index(&self, part: &SegmentView) {
        self.index_fault.get_or_init(|| IndexFault::Wrong(part.base));
    }

    /// An offset above those of all batches that begin before `position`, and near them. `None` if
    /// the index tells none.
    async fn offset_after(
        &self,
        part: &SegmentView,
        log: &DynFile,
        position: u64,
    ) -> Result<Option<Offset>, ReadError> {
        if self.unwritten.contains_key(&part.base) {
            return Ok(None);
        }
        let Some(file) = self.open_index(part.base, FileKind::Index)? else { return Ok(None) };

        let entries_max = if part.is_active { self.active.offsets_written } else { u32::MAX };
        let found = index::ceiling_position(&file, entries_max, position).await;
        let Some(entry) = ignore_unreadable(found)? else { return Ok(None) };

        // The batch is behind the slice, so a bad sector in it must not fail the read.
        let size = if part.is_active { self.active.size.into() } else { log.len()? };
        let mut scanner = BatchScanner::new(log.clone(), 0, size);
        let named = ignore_unreadable(self.confirm_entry(part, &mut scanner, entry).await)?;
        Ok(named.map(|batch| batch.base_offset()))
    }

    /// Whether this segment or a later one has aborted transactions.
    fn has_txn_index_from(&self, part: &SegmentView) -> bool {
        let first = self.closed.partition_point(|closed| closed.base < part.base);
        self.active.txn_index.is_some()
            || self.closed[first..].iter().any(|closed| closed.txn_index.is_some())
    }

    /// Checks that no records are missing between the last batch of a closed segment and the next one.
    pub(super) async fn check_end(
        &self,
        base: Offset,
        file: &DynFile,
        has_gaps: bool,
    ) -> Result<(), ReadError> {
        let (part, size) = (self.segment_for(base), file.len()?);
        match self.position(&part, file, size, Offset(part.end.0 - 1)).await? {
            None if !has_gaps || self.is_shortened(&part, file, size).await? => {
                Err(ReadError::Damaged { base, at: size })
            }
            _ => Ok(()),
        }
    }

    /// Whether an index names a batch after the last one. Only that tells lost records from
    /// compacted ones.
    async fn is_shortened(
        &self,
        part: &SegmentView,
        log: &DynFile,
        size: u64,
    ) -> Result<bool, ReadError> {
        if part.is_active {
            return Ok(false);
        }

        let by_time = self.last_time_entry(part.base).await?.map(|entry| entry.last);
        let by_offset = self.floor(part, u32::MAX).await?.map(|entry| entry.last);
        let named = by_time.max(by_offset).map(|last| part.base.plus(last.into()));
        match named.filter(|named| *named < part.end) {
            Some(named) => Ok(self.position(part, log, size, named).await?.is_none()),
            None => Ok(false),
        }
    }

    /// `None` if the file is missing or unreadable.
    pub(super) fn open_index(&self, base: Offset, kind: FileKind) -> io::Result<Option<DynFile>> {
        ignore_unreadable(self.open(base, kind).map(Some))
    }

    pub(super) async fn floor(
        &self,
        part: &SegmentView,
        relative: u32,
    ) -> Result<Option<OffsetEntry>, ReadError> {
        if let Some(index) = self.unwritten.get(&part.base) {
            return Ok(index.floor_pending(relative));
        }
        let mut entries_max = u32::MAX;
        if part.is_active {
            let pending = self.active.floors.iter().flatten();
            let best = pending.filter(|entry| entry.last <= relative).max_by_key(|e| e.last);
            if best.is_some() {
                return Ok(best.copied());
            }
            entries_max = self.active.offsets_written;
        }
        if entries_max == 0 {
            return Ok(None);
        }
        // Without an index the search begins at the first batch.
        let Some(file) = self.open_index(part.base, FileKind::Index)? else { return Ok(None) };
        let found = ignore_unreadable(index::floor_offset(&file, entries_max, relative).await)?;
        Ok(found.map(|(_, entry)| entry))
    }

    /// The aborted transactions that overlap the offsets from `from` up to `upper`.
    pub async fn aborted_txns(
        &self,
        from: Offset,
        upper: Offset,
    ) -> Result<Vec<AbortedTxn>, ReadError> {
        let mut found = Vec::new();
        let mut next = Some(self.segment_for(from));
        while let Some(part) = next {
            for entry in self.aborted_near(&part, from..upper).await? {
                if entry.last >= from && entry.first < upper {
                    found.push(entry);
                }
                if entry.last_stable_offset >= upper {
                    return Ok(found);
                }
            }
            next = (!part.is_active).then(|| self.segment_for(part.end));
        }
        Ok(found)
    }

    /// All entries of the segment's transaction index.
    pub(super) async fn aborted_in(
        &self,
        part: &SegmentView,
    ) -> Result<Vec<AbortedTxn>, ReadError> {
        let Some(checksum) = part.txn_index else { return Ok(Vec::new()) };
        let bytes = match self.open_index(part.base, FileKind::TxnIndex)? {
            Some(file) => {
                ignore_unreadable(index::read(&file, 0, checksum.bytes()).await.map(Some))?
            }
            None => None,
        };

        let entries = checksum.matching_part(bytes.as_deref().unwrap_or_default());
        entries.map(txn_index::decode).ok_or(ReadError::TxnIndex { base: part.base })
    }
}

/// For the read of a file that the batches can replace. A lack of file descriptors stays an error,
/// and so does the end of the segment's life, because they say nothing about the file.
pub(super) fn ignore_unreadable<T>(read: io::Result<Option<T>>) -> io::Result<Option<T>> {
    match read {
        Err(error) if !is_out_of_resources(&error) && !handles::is_overtaken(&error) => Ok(None),
        read => read,
    }
}
