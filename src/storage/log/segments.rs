//! The segments of one log, the oldest first: the closed ones, and the active one.
//!
//! They are in order and do not overlap. Reads use a view of them, without the log.

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::{Arc, OnceLock};

use ottla_base::env::disk::{Disk, File, Open};
use ottla_base::env::erased::DynEnv;
use ottla_base::env::erased::disk::DynFile;
use ottla_base::env::{Branches, Env};
use ottla_base::limits::bound::Bound;
use ottla_base::types::Offset;
use ottla_protocol::records::batch::BatchHeader;

use crate::log::active_segment::ActiveSegment;
use crate::log::atomic_write::write_unsynced;
use crate::log::checksums::{self, LogChecksums, SMALL_SEGMENT_BYTES_MAX};
use crate::log::epochs::LeaderEpochs;
use crate::log::handles::{HandleTable, Hold};
use crate::log::packed::{Packer, Unpacker};
use crate::log::read::{ActiveSegmentView, LogView, SegmentView};
use crate::log::recovery::facts::LoadedSegment;
use crate::log::recovery::index_files::{self, LongerIndex};
use crate::log::retention::SegmentSummary;
use crate::log::segment::{
    ClosedSegment, FileKind, LargestTimestamp, Measured, deleted_segment_path, segment_path,
};
use crate::log::txn_blocks::TxnBlocks;
use crate::log::txn_index::TxnChecksum;
use crate::log::unwritten_indexes::UnwrittenIndexes;
use crate::log::write_error::is_out_of_resources;
use crate::log::{LogConfig, deleted_files};

/// A segment whose files are open, so that truncating them needs no more file descriptors.
pub struct ReopenedSegment {
    active: ActiveSegment<DynFile>,
    longer_indexes: Vec<LongerIndex<DynFile>>,
}

pub struct Segments {
    env: DynEnv,
    dir: Arc<Path>,
    /// Oldest first; shared with the views.
    closed: Arc<Vec<ClosedSegment>>,
    active: ActiveSegment<DynFile>,
    handles: HandleTable<DynFile>,
    unwritten_indexes: Arc<UnwrittenIndexes>,
    txn_blocks: Arc<TxnBlocks>,
}

impl Segments {
    pub fn new(
        env: &DynEnv,
        dir: &Path,
        closed: Vec<ClosedSegment>,
        active: ActiveSegment<DynFile>,
        unwritten_indexes: Arc<UnwrittenIndexes>,
    ) -> Segments {
        let (env, dir, closed) = (env.clone(), dir.into(), Arc::new(closed));
        let txn_blocks = Arc::default();
        let handles = HandleTable::new(closed.iter().map(|each| each.base).chain([active.base()]));
        let segments =
            Segments { env, dir, closed, active, handles, unwritten_indexes, txn_blocks };
        segments.check();
        segments
    }

    /// See `Log::pack`. A log with unwritten indexes waits for a checkpoint, so it is not idle.
    #[must_use]
    pub fn pack(&self, parent: &Path, to: &mut Packer<'_>) -> Option<()> {
        let Segments { env: _, dir, closed, active, handles, unwritten_indexes, txn_blocks } = self;

        // The unpacked log would not know the view, and could not retire a segment for it.
        if handles.is_shared() {
            return None;
        }

        let name = dir.strip_prefix(parent).ok().filter(|_| unwritten_indexes.is_empty())?;
        to.put(&(name, active, &**closed, &**txn_blocks))
    }

    pub fn unpack(env: &DynEnv, parent: &Path, from: &mut Unpacker<'_>) -> Segments {
        let (name, active, closed, txn_blocks): (&Path, _, _, _) = from.take();
        let segments = Segments::new(env, &parent.join(name), closed, active, Arc::default());
        Segments { txn_blocks: Arc::new(txn_blocks), ..segments }
    }

    pub fn env(&self) -> &DynEnv {
        &self.env
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub fn shared_dir(&self) -> Arc<Path> {
        self.dir.clone()
    }

    pub fn on_renamed(&mut self, dir: &Path) {
        self.dir = dir.into();
        self.end_views();
    }

    /// To be called when the directory loses its name. Another log may take that, and the views so
    /// far must not read its files.
    pub fn end_views(&mut self) {
        self.handles.remove(..);
        self.handles = HandleTable::new(self.bases());
    }

    /// See `handles::retire`.
    pub fn hold(&self, base: Offset) -> Option<Hold<DynFile>> {
        self.handles.hold(base)
    }

    pub fn active(&self) -> &ActiveSegment<DynFile> {
        &self.active
    }

    /// The base offsets, in order.
    pub fn bases(&self) -> impl Iterator<Item = Offset> {
        self.closed.iter().map(|closed| closed.base).chain([self.active.base()])
    }

    pub fn first_base(&self) -> Offset {
        self.closed.first().map_or(self.active.base(), |oldest| oldest.base)
    }

    pub fn closed_count(&self) -> usize {
        self.closed.len()
    }

    pub fn is_base(&self, offset: Offset) -> bool {
        offset == self.active.base()
            || self.closed.binary_search_by_key(&offset, |closed| closed.base).is_ok()
    }

    /// The segment whose range contains `offset`: its base, and the base of the next one.
    pub fn range_of(&self, offset: Offset, log_end: Offset) -> (Offset, Offset) {
        let above = self.closed.partition_point(|closed| closed.base <= offset);
        let base_of =
            |at: usize| self.closed.get(at).map_or(self.active.base(), |closed| closed.base);
        match offset >= self.active.base() {
            true => (self.active.base(), log_end),
            false => (base_of(above.saturating_sub(1)), base_of(above)),
        }
    }

    pub fn has_txn_index(&self) -> bool {
        self.active.txn_index().is_some()
            || self.closed.iter().any(|closed| closed.txn_index.is_some())
    }

    pub(super) fn checksums(&self, epochs: &LeaderEpochs) -> LogChecksums {
        let mut all = LogChecksums { epochs: checksums::of_epochs(epochs), ..Default::default() };
        for closed in self.closed.iter() {
            let Offset(base) = closed.base;
            all.txn_indexes.extend(closed.txn_index.map(|checksum| (base, checksum)));
            if closed.measured.is_none_or(|measured| measured.bytes > SMALL_SEGMENT_BYTES_MAX) {
                all.largest_timestamps.extend(closed.expected_timestamp_ms.map(|ms| (base, ms)));
            }
        }

        let Offset(base) = self.active.base();
        all.txn_indexes.extend(self.active.txn_index().map(|checksum| (base, checksum)));
        all
    }

    /// A view of the current segments, which can be read without the log. `requested` are the offsets that
    /// will be searched. The segment of the first one stays readable for as long as the view lives.
    pub fn view(&self, log_end: Offset, requested: [Offset; 2]) -> LogView {
        LogView {
            env: self.env.clone(),
            dir: self.dir.clone(),
            closed: self.closed.clone(),
            active: ActiveSegmentView::new(&self.active, requested),
            handles: self.handles.clone(),
            _first: self.handles.hold(self.range_of(requested[0], log_end).0),
            unwritten: self.unwritten_indexes.clone(),
            txn_blocks: self.txn_blocks.clone(),
            end: log_end,
            index_fault: OnceLock::new(),
        }
    }

    /// Segments whose size and age are unknown, because an earlier process wrote them.
    pub fn unmeasured(&self) -> Vec<Offset> {
        let unmeasured = self.closed.iter().filter(|closed| closed.measured.is_none());
        unmeasured.map(|closed| closed.base).collect()
    }

    /// The first segment from the one with `from` on whose age is unchecked, among those that seem
    /// to have only records before `before_ms`. The search ends at a segment that does not.
    pub(super) fn first_unchecked(&self, from: Offset, before_ms: i64) -> Option<Offset> {
        let first = self.closed.partition_point(|closed| closed.base <= from).saturating_sub(1);
        let seems_old = |closed: &&ClosedSegment| {
            closed.measured.is_some_and(|measured| measured.largest_timestamp_ms < before_ms)
        };

        let mut old = self.closed[first..].iter().take_while(seems_old);
        old.find(|closed| closed.has_unchecked_timestamp()).map(|closed| closed.base)
    }

    /// Stores the size and age of a segment. Returns false if it does not exist any more, or was
    /// replaced by one of which all is known.
    pub(super) fn set_measured(
        &mut self,
        base: Offset,
        measured: Measured,
        largest_timestamp: Option<LargestTimestamp>,
    ) -> bool {
        let Some(closed) = self.closed_mut(base) else { return false };
        let is_checked = closed.largest_timestamp.is_some_and(|largest| largest.is_checked);
        if is_checked && closed.measured.is_some() {
            return false;
        }

        closed.measured = Some(measured);
        closed.largest_timestamp = largest_timestamp;
        true
    }

    /// Returns whether the segment exists, and had no such fault before.
    pub(super) fn set_index_fault(&mut self, base: Offset) -> bool {
        if base == self.active.base() {
            return !std::mem::replace(&mut self.active.has_index_fault, true);
        }

        self.closed_mut(base)
            .is_some_and(|closed| !std::mem::replace(&mut closed.has_index_fault, true))
    }

    fn closed_mut(&mut self, base: Offset) -> Option<&mut ClosedSegment> {
        let at = self.closed.binary_search_by_key(&base, |closed| closed.base).ok()?;
        Some(&mut Arc::make_mut(&mut self.closed)[at])
    }

    /// Stores what the batches of a closed segment have shown. Returns whether that is news.
    pub(super) fn set_largest_timestamp(&mut self, base: Offset, timestamp_ms: i64) -> bool {
        let Some(closed) = self.closed_mut(base) else { return false };

        closed.largest_timestamp = Some(LargestTimestamp::checked(timestamp_ms));
        if let Some(measured) = closed.measured.as_mut().filter(|_| timestamp_ms >= 0) {
            measured.largest_timestamp_ms = timestamp_ms;
        }
        closed.expected_timestamp_ms.replace(timestamp_ms) != Some(timestamp_ms)
    }

    /// Bytes of records on the disk, without segments whose size is unknown.
    pub fn size_bytes(&self) -> u64 {
        let closed = self.closed.iter().filter_map(ClosedSegment::size_bytes);
        closed.sum::<u64>() + u64::from(self.active.size())
    }

    pub(super) fn is_size_known(&self) -> bool {
        self.closed.iter().all(|closed| closed.size_bytes().is_some())
    }

    /// As `summaries`, for a decision that removes records. A segment whose age is unchecked counts
    /// as new.
    pub(super) fn checked_summaries(&self, log_end: Offset) -> Option<Vec<SegmentSummary>> {
        let mut summaries = self.summaries(log_end)?;
        for (summary, closed) in summaries.iter_mut().zip(self.closed.iter()) {
            if closed.has_unchecked_timestamp() {
                summary.largest_timestamp_ms = i64::MAX;
            }
        }
        Some(summaries)
    }

    /// The sizes and ages of the segments. `None` if one was not measured yet.
    pub fn summaries(&self, log_end: Offset) -> Option<Vec<SegmentSummary>> {
        let measured = self.closed.iter().map(|closed| closed.measured);
        let ends = self.bases().skip(1).chain([log_end]);
        let summary = |(measured, end): (Option<Measured>, Offset)| {
            let Measured { bytes, largest_timestamp_ms } = measured?;
            Some(SegmentSummary { end, bytes, largest_timestamp_ms })
        };
        measured.chain([Some(self.active.measured())]).zip(ends).map(summary).collect()
    }
}

/// Writing.
impl Segments {
    /// Whether `batch` belongs to a new segment; see [`ActiveSegment::should_roll`].
    pub fn should_roll(
        &self,
        batch: &BatchHeader,
        pending_bytes: u32,
        now_ms: i64,
        config: &LogConfig,
        durable_end: Offset,
    ) -> bool {
        // The name of the first segment must be durable before there is a second one. Otherwise a power
        // loss could keep only the second name, and the log would begin in the middle.
        let must_stay = self.closed.is_empty() && durable_end <= self.active.base();
        self.active.should_roll(batch, pending_bytes, now_ms, config, must_stay)
    }

    pub fn on_append_begun(&mut self, now_ms: i64) {
        self.active.on_append_begun(now_ms);
    }

    /// Writes batches at the end, into the page cache.
    pub fn write(&mut self, parts: &[IoSlice<'_>]) -> io::Result<()> {
        self.active.write(self.env.disk(), &self.dir, parts)
    }

    pub fn on_appended(&mut self, batch: &BatchHeader, index_interval_bytes: u32) {
        self.active.on_appended(batch, index_interval_bytes);
        if self.env.reaches(Bound::PendingIndexEntries, self.active.index().pending_count()) {
            // If this fails, the entries remain in memory. A roll reports the error.
            let _ = self.write_index();
        }
    }

    /// A flush of everything up to `end` begins.
    pub fn on_flush_begun(&mut self, end: Offset) {
        self.active.on_flush_begun(end);
    }

    /// Opens the transaction index of the active segment. Returns its file, and whether the file is new.
    pub fn open_txn_index(&mut self) -> io::Result<(DynFile, bool)> {
        let path = segment_path(&self.dir, self.active.base(), FileKind::TxnIndex);
        let file = self.env.disk().open(&path, Open::OrCreate)?;
        let before = self.active.txn_index();
        self.active.set_txn_index(before.unwrap_or_default());
        Ok((file, before.is_none()))
    }

    /// To be called when an abort was not written, although its entry may be in the index.
    pub fn on_abort_failed(&mut self) {
        self.active.has_stale_txn_entry = true;
    }

    /// Removes the entry of a failed abort, if there is one. That must succeed before any append,
    /// roll or checkpoint, because the transaction is still open and may commit.
    pub fn cut_txn_index(&mut self) -> io::Result<()> {
        if self.active.has_stale_txn_entry {
            let kept = self.active.txn_index().expect("an abort opens the index first");
            let path = segment_path(&self.dir, self.active.base(), FileKind::TxnIndex);
            self.env.disk().open(&path, Open::Existing)?.set_len(kept.bytes().into())?;
            self.active.has_stale_txn_entry = false;
        }
        Ok(())
    }

    /// To be called when the transaction index of the segment at `base` was written or checked.
    pub fn set_txn_index(&mut self, base: Offset, checksum: TxnChecksum) {
        match self.closed.binary_search_by_key(&base, |closed| closed.base) {
            Ok(at) => Arc::make_mut(&mut self.closed)[at].txn_index = Some(checksum),
            Err(_) => {
                assert_eq!(base, self.active.base(), "the segment exists");
                self.active.set_txn_index(checksum);
            }
        }
    }

    pub fn write_index(&mut self) -> io::Result<()> {
        self.active.write_index(self.env.disk(), &self.dir)
    }

    /// See [`ActiveSegment::complete_index`].
    pub fn complete_index(&mut self) -> io::Result<()> {
        self.active.complete_index(self.env.disk(), &self.dir)
    }

    /// For a full disk: removes the index files of the active segment, which the next start rebuilds.
    /// Returns false if they have entries already.
    pub fn remove_unwritten_index(&mut self) -> io::Result<bool> {
        self.unwritten_indexes = Arc::default();
        let is_unwritten = self.active.index().is_unwritten();
        if is_unwritten {
            deleted_files::remove_index(&self.env, &self.dir, self.active.base())?;
        }
        Ok(is_unwritten)
    }

    /// Writes a producer snapshot at `offset`, not yet durable.
    pub fn write_snapshot(&self, offset: Offset, snapshot: &[u8]) -> io::Result<DynFile> {
        let path = segment_path(&self.dir, offset, FileKind::Snapshot);
        write_unsynced(self.env.disk(), &path, snapshot)
    }

    pub fn remove_snapshot(&self, offset: Offset) -> io::Result<()> {
        let path = segment_path(&self.dir, offset, FileKind::Snapshot);
        deleted_files::remove_if_exists(&self.env, &path)
    }

    /// Completes the files of the active segment, so that it can be closed.
    pub fn complete_active(&mut self) -> io::Result<()> {
        self.check_indexes_written()?;
        self.cut_txn_index()?;
        if self.active.has_partial_write() {
            self.active.cut_file(self.env.disk(), &self.dir)?;
        }
        self.complete_index()
    }

    /// Closes the active segment and begins one at `base`. Returns the closed one, whose files are still
    /// open. After an error the old segment is still active.
    pub fn roll(&mut self, base: Offset, now_ms: i64) -> io::Result<ActiveSegment<DynFile>> {
        assert!(base > self.active.base(), "segments do not overlap");
        let mut next = ActiveSegment::new(base, now_ms);
        next.create_next(self.env.disk(), &self.dir)?;
        let old = std::mem::replace(&mut self.active, next);
        Arc::make_mut(&mut self.closed).push(old.closed(now_ms));
        self.handles.add(base);
        self.check();
        Ok(old)
    }

    /// Removes the file that a failed `roll` may have left. A full disk may refuse even a removal,
    /// so none is tried if there is no file.
    pub fn remove_unused(&self, base: Offset) -> io::Result<()> {
        assert!(base > self.active.base(), "only a segment that was never active is unused");
        let path = segment_path(&self.dir, base, FileKind::Log);
        if matches!(self.env.disk().exists(&path), Ok(false)) {
            return Ok(());
        }

        deleted_files::remove_if_exists(&self.env, &path)
    }

    /// Closes the files, and frees the buffers.
    pub fn release(&mut self) {
        self.active.release();
    }

    /// Whether some indexes are only in memory, because they did not fit on the disk. Nothing is appended
    /// before they are written.
    pub fn has_unwritten_indexes(&self) -> bool {
        !self.unwritten_indexes.is_empty()
    }

    pub fn unwritten_indexes(&self) -> &Arc<UnwrittenIndexes> {
        &self.unwritten_indexes
    }

    pub fn check_indexes_written(&self) -> io::Result<()> {
        match self.has_unwritten_indexes() {
            true => Err(io::ErrorKind::StorageFull.into()),
            false => Ok(()),
        }
    }

    /// To be called when the `unwritten_indexes` are in their files.
    pub fn on_indexes_written(&mut self) {
        if self.unwritten_indexes.contains_key(&self.active.base()) {
            self.active.on_index_written();
        }
        self.unwritten_indexes = Arc::default();
    }
}

/// The last round of recovery.
impl Segments {
    pub(super) fn set_found_bytes(&mut self, base: Offset, bytes: u64) {
        self.closed_mut(base).expect("recovery has listed the segment").found_bytes = Some(bytes);
    }

    pub(super) fn on_active_index_written(&mut self) {
        self.active.on_index_written();
    }

    pub(super) fn set_unwritten_indexes(&mut self, indexes: Arc<UnwrittenIndexes>) {
        self.unwritten_indexes = indexes;
    }
}

/// Deletions, replacements and truncations.
impl Segments {
    /// To be called when the segments before `base` were deleted.
    pub fn delete_before(&mut self, base: Offset) {
        Arc::make_mut(&mut self.closed).retain(|closed| closed.base >= base);
        self.handles.remove(..base);
        self.txn_blocks.retain(|at| at >= base);
        if self.has_unwritten_indexes() {
            Arc::make_mut(&mut self.unwritten_indexes).retain(|at, _| *at >= base);
        }
        self.check();
    }

    /// Whether these are consecutive closed segments.
    pub fn has_closed(&self, bases: &[Offset]) -> bool {
        let from = self.closed.partition_point(|closed| closed.base < bases[0]);
        let found = self.closed[from..].iter().map(|closed| closed.base);
        found.take(bases.len()).eq(bases.iter().copied())
    }

    /// To be called when the segment `by` has replaced the segments `old`.
    pub fn replace(&mut self, old: &[Offset], by: ClosedSegment) {
        assert!(self.has_closed(old), "only what is there is replaced");
        assert_eq!(by.base, old[0], "a swap moves the start of no segment");
        self.handles.remove(old[0]..=old[old.len() - 1]);
        self.handles.add(by.base);

        let closed = Arc::make_mut(&mut self.closed);
        let from = closed.partition_point(|closed| closed.base < by.base);
        closed.splice(from..from + old.len(), [by]);
        self.txn_blocks.retain(|base| !old.contains(&base));
        self.check();
    }

    /// Lets a closed segment begin at `base`, unless one does. The copy of a segment may need more
    /// files than one.
    pub fn split_at(&mut self, base: Offset) {
        if let Err(at) = self.closed.binary_search_by_key(&base, |closed| closed.base) {
            assert!(at > 0, "only a segment of the log is split");
            Arc::make_mut(&mut self.closed).insert(at, ClosedSegment::found(base));
            self.handles.add(base);
            self.check();
        }
    }

    /// Opens the segment that `loaded` describes, to be the active one. Its transaction index keeps
    /// the entries of `txn_index`.
    pub fn reopen(
        &self,
        segment: &SegmentView,
        loaded: LoadedSegment,
        txn_index: Option<TxnChecksum>,
        now_ms: i64,
    ) -> io::Result<ReopenedSegment> {
        let disk = self.env.disk();
        let mut active = ActiveSegment::reopened(loaded, txn_index, now_ms);
        active.open(disk, &self.dir)?;
        let index = active.index();
        let mut longer = index_files::open_longer(&self.env, &self.dir, segment.base, index)?;
        if let Some(kept) = txn_index {
            let kind = FileKind::TxnIndex;
            let file = disk.open(&segment_path(&self.dir, segment.base, kind), Open::OrCreate)?;
            longer.push(LongerIndex { file, kind, kept_bytes: kept.bytes().into() });
        }
        Ok(ReopenedSegment { active, longer_indexes: longer })
    }

    /// Removes the segments after `reopened`, and truncates its files. Returns the index files that the next
    /// checkpoint must sync.
    pub fn truncate(&mut self, reopened: ReopenedSegment) -> io::Result<Vec<DynFile>> {
        let ReopenedSegment { mut active, longer_indexes } = reopened;
        self.remove_while(|base| base > active.base())?;
        active.cut_file(self.env.disk(), &self.dir)?;
        let mut cut = Vec::new();
        if self.active.base() == active.base() {
            // An index that keeps all its entries may have unsynced ones, too.
            cut.extend(self.active.index_files().cloned());
        }
        for LongerIndex { file, kept_bytes, .. } in longer_indexes {
            file.set_len(kept_bytes)?;
            cut.push(file);
        }
        Arc::make_mut(&mut self.closed).retain(|closed| closed.base < active.base());
        self.active = active;
        match self.write_index() {
            // The next entries bring these along.
            Err(error) if is_out_of_resources(&error) => {}
            written => written?,
        }
        self.check();
        Ok(cut)
    }

    /// Takes a file descriptor for `restart`. That of the active segment may be shared with a read or a flush.
    pub fn reserve_descriptor(&self) -> io::Result<DynFile> {
        let path = segment_path(&self.dir, self.active.base(), FileKind::Log);
        self.env.disk().open(&path, Open::OrCreate)
    }

    /// Removes all segments, and begins one at `base`.
    pub fn restart(&mut self, base: Offset, reserved: DynFile, now_ms: i64) -> io::Result<()> {
        self.remove_while(|_| true)?;
        drop(reserved);
        self.active = ActiveSegment::new(base, now_ms);
        self.handles.add(base);
        self.active.create(self.env.disk(), &self.dir)?;
        self.unwritten_indexes = Arc::default();
        Ok(())
    }

    /// Removes the files of segments. The newest ones are removed first, so that an interruption leaves no
    /// gap.
    fn remove_while(&mut self, goes: impl Fn(Offset) -> bool) -> io::Result<()> {
        if !goes(self.active.base()) {
            return Ok(());
        }

        self.txn_blocks.retain(|base| !goes(base));
        self.discard(self.active.base())?;
        while let Some(last) = self.closed.last().filter(|last| goes(last.base)) {
            self.discard(last.base)?;
            Arc::make_mut(&mut self.closed).pop();
        }
        Ok(())
    }

    /// Takes the files of a segment out of the log. The caller holds the lock of the partition, and
    /// an unlink takes up to a second for each GB. So a large file is only renamed here.
    fn discard(&mut self, base: Offset) -> io::Result<()> {
        self.handles.remove(base..=base);

        let Segments { env, dir, .. } = self;
        let records = segment_path(dir, base, FileKind::Log);
        let unlinked_max = env.bound(Bound::UnlinkedBytes) as u64;
        if !env.disk().len(&records).is_ok_and(|bytes| bytes > unlinked_max) {
            return deleted_files::remove_segment(env, dir, base);
        }

        deleted_files::remove_index(env, dir, base)?;
        deleted_files::remove_if_exists(env, &segment_path(dir, base, FileKind::TxnIndex))?;

        let renamed = deleted_segment_path(dir, base, FileKind::Log);
        if env.disk().rename(&records, &renamed).is_err() {
            // A full disk may have no room for the longer name.
            return deleted_files::remove_if_exists(env, &records);
        }
        deleted_files::remove_in_background(env, vec![renamed]);
        Ok(())
    }

    fn check(&self) {
        let newest = self.closed.last();
        assert!(
            newest.is_none_or(|newest| newest.base < self.active.base()),
            "segments are in order"
        );
    }
}
