//! Loads all segments of a log: decides which to scan, and where to truncate, and finds damage.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::listing::{self, LogFiles, SegmentFiles};
use super::load::{self, LoadedSegment, ScanPolicy};
use super::{
    CheckpointState, LoadedSegments, OpenError, Opening, PARTITION_METADATA_FILE, RecoveryReport,
};
use crate::env::disk::{Disk, File, Open};
use crate::env::{Env, FileOf};
use crate::log::checkpoint::LEADER_EPOCH_FILE;
use crate::log::checksums::LogChecksums;
use crate::log::derive::SegmentDeriver;
use crate::log::epochs::LeaderEpochs;
use crate::log::index::SegmentIndex;
use crate::log::old_format;
use crate::log::producer_state::ProducerStates;
use crate::log::read::{ReadError, ignore_unreadable};
use crate::log::segment::{ClosedSegment, FileKind, segment_path};
use crate::log::unopened::has_intact_batch_from;
use crate::log::write_error::is_disk_full;
use crate::types::{LeaderEpoch, Offset, TopicId};

/// Up to this many files are synced one by one. More are synced with one sync of the whole file system.
const SINGLE_MAX: usize = 4;

/// More than a power loss can take, and less than the gap that a follower cannot put into one segment.
const UNSYNCED_RECORDS_MAX: i64 = 1 << 30;

impl<E: Env> Opening<'_, E> {
    /// Loads the segments. Afterwards everything after the recovery point is complete and synced.
    pub(super) async fn load(
        &self,
        listing: &LogFiles,
        recorded: &LogChecksums,
        report: &mut RecoveryReport,
        corrupt_segments: &mut Vec<Offset>,
    ) -> Result<LoadedSegments<FileOf<E>>, OpenError> {
        let all: Vec<(Offset, SegmentFiles)> =
            listing.segments.iter().map(|(base, files)| (*base, *files)).collect();
        // Most logs of a large broker are empty, and their start is quick.
        let (newest, closed) = all.split_last().expect("a listing without segments is not loaded");
        let newest = segment_path(self.dir, newest.0, FileKind::Log);
        let is_newest_empty = self.env.disk().len(&newest).map_err(|error| self.io(error))? == 0;
        let with_records = if is_newest_empty { closed } else { &all[..] };
        let (mut epochs, mut epochs_changed) = self
            .epochs(listing, recorded, &all, with_records)
            .await
            .map_err(|error| self.io(error))?;
        let unscanned = self.load_without_scan(&all, is_newest_empty, report).await?;
        let (count, last, index_files) = match unscanned {
            Some(last) => (all.len(), last, None),
            None => {
                epochs.truncate_end(self.known.recovery_point);
                epochs_changed = true;
                // The recovery point rises with the start of the log. Then the file may be older, and name
                // epochs that wrote nothing. All records that are left are scanned, and tell their own.
                let is_scanned_whole =
                    self.known.log_start.max(all[0].0) >= self.known.recovery_point;
                let mut found =
                    if is_scanned_whole { LeaderEpochs::default() } else { epochs.clone() };
                let (count, last, index_files) =
                    self.scan_all(&all, &mut found, report, corrupt_segments).await?;
                if found.latest().is_some() {
                    epochs = found;
                }
                (count, last, Some(index_files))
            }
        };
        // An epoch without records is forgotten, as in Kafka. The file need not be written for that.
        let closed = all[..count - 1].iter().map(|(base, _)| ClosedSegment {
            expected_timestamp_ms: recorded.largest_timestamps.get(&base.0).copied(),
            found_bytes: self.env.disk().len(&segment_path(self.dir, *base, FileKind::Log)).ok(),
            ..ClosedSegment::found(*base)
        });
        let closed = closed.collect();
        Ok(LoadedSegments { closed, last, epochs, epochs_changed, index_files })
    }

    /// Reads the epochs from the file, and those that it does not have from the batches in `with_records`.
    /// Returns whether the file must be written again.
    async fn epochs(
        &self,
        listing: &LogFiles,
        recorded: &LogChecksums,
        all: &[(Offset, SegmentFiles)],
        with_records: &[(Offset, SegmentFiles)],
    ) -> io::Result<(LeaderEpochs, bool)> {
        let text = match listing.has_epochs {
            true => ignore_unreadable(
                super::read_text(&self.env, &self.dir.join(LEADER_EPOCH_FILE)).await,
            )?,
            false => None,
        };
        let in_file = text.as_deref().and_then(LeaderEpochs::parse).unwrap_or_default();
        let in_file = self.checked_epochs(in_file, recorded, all).await?;
        let Some(first) = in_file.entries().first() else {
            let epochs = self.epochs_of_batches(with_records, Offset(i64::MAX)).await?;
            let is_news = !epochs.entries().is_empty();
            return Ok((epochs, is_news));
        };
        if first.start <= self.known.log_start.max(all[0].0) {
            return Ok((in_file, false));
        }
        // Compaction has removed the first records. Or the first epoch belongs to a later start of the log,
        // which was lost in a crash: then the batches before it have epochs of their own.
        let mut epochs = self.epochs_of_batches(with_records, first.start).await?;
        if epochs.entries().is_empty() || epochs.check_follows(first.epoch).is_err() {
            return Ok((in_file, false));
        }
        for entry in in_file.entries() {
            epochs.assign(entry.epoch, entry.start);
        }
        Ok((epochs, true))
    }

    pub(super) fn epoch_max(&self) -> LeaderEpoch {
        self.known.epoch_max.unwrap_or(LeaderEpoch(i32::MAX))
    }

    /// The epochs of the batches that begin below `end`.
    async fn epochs_of_batches(
        &self,
        all: &[(Offset, SegmentFiles)],
        end: Offset,
    ) -> io::Result<LeaderEpochs> {
        let mut epochs = LeaderEpochs::default();
        let below = all.partition_point(|(base, _)| *base < end);
        for (n, (base, _)) in all[..below].iter().enumerate() {
            let next = all.get(n + 1).map(|(next, _)| *next);
            let max = self.epoch_max();
            load::learn_epochs(&self.env, self.dir, *base, next, end, max, &mut epochs).await?;
        }
        Ok(epochs)
    }

    /// Loads a log without a scan: after a clean shutdown, or after a crash if the log has nothing after
    /// its recovery point. `None` if the last segment shows that a scan is necessary.
    async fn load_without_scan(
        &self,
        all: &[(Offset, SegmentFiles)],
        is_newest_empty: bool,
        report: &mut RecoveryReport,
    ) -> Result<Option<LoadedSegment>, OpenError> {
        let (last, closed) = all.split_last().expect("a listing without segments is not loaded");
        let (base, files) = *last;
        let CheckpointState { clean_shutdown: clean, recovery_point, durable_end, .. } = self.known;
        if base > recovery_point {
            // Segments that begin after the recovery point must be scanned.
            if !clean {
                return Ok(None);
            }
        }
        // After a crash the indexes may have entries of lost records, past the recovery point.
        let limit = if clean { None } else { Some(recovery_point) };
        let loaded = match is_newest_empty {
            true => Ok(LoadedSegment::empty(base)),
            false => load::load_tail(&self.env, self.dir, base, files, &self.config, limit).await,
        };
        let mut loaded = loaded.map_err(|error| self.io_in_segment(base, error))?;
        let whole = loaded.invalid.is_none() && loaded.size == loaded.file_bytes;
        // A clean stop puts the recovery point of a partition at its end. Unless that entry is lost,
        // a later end may come from a corrupt header.
        let may_end_later =
            clean && (self.topic_id == TopicId::METADATA || recovery_point == Offset(0));
        let at_point =
            loaded.end == recovery_point || (may_end_later && loaded.end > recovery_point);
        if !whole || !at_point || loaded.end < durable_end {
            return Ok(None);
        }
        if !clean && !self.known.synced_by_owner {
            self.sync_end(base).await.map_err(|error| self.io(error))?;
        }
        for (n, (base, files)) in closed.iter().enumerate() {
            let closed_late = !clean && n + 1 == closed.len() && loaded.base == recovery_point;
            if !files.has_indexes() {
                self.rebuild_index(*base, all[n + 1].0, report).await?;
            } else if closed_late {
                self.complete_index(*base, *files, report).await?;
            }
        }
        if loaded.index.has_pending() {
            let replaced = self.replace_index(&mut loaded, report).await;
            replaced.map_err(|error| self.io(error))?;
            report.rebuilt_indexes.push(base);
        } else if !clean && (files.index || files.time_index) {
            let trimmed = load::trim_index(&self.env, self.dir, base, &loaded.index);
            trimmed.map_err(|error| self.io(error))?;
            if !self.known.synced_by_owner {
                self.sync_indexes(base, files).await.map_err(|error| self.io(error))?;
            }
        }
        Ok(Some(loaded))
    }

    /// No checkpoint syncs them before they get another entry, so entries that were cut off could come back.
    async fn sync_indexes(&self, base: Offset, files: SegmentFiles) -> io::Result<()> {
        let kinds = [(FileKind::Index, files.index), (FileKind::TimeIndex, files.time_index)];
        for (kind, _) in kinds.into_iter().filter(|(_, exists)| *exists) {
            let path = segment_path(self.dir, base, kind);
            self.env.disk().open(&path, Open::Existing)?.sync().await?;
        }
        Ok(())
    }

    /// The last process may have ended before a truncation was durable.
    async fn sync_end(&self, last: Offset) -> io::Result<()> {
        let disk = self.env.disk();
        let log = disk.open(&segment_path(self.dir, last, FileKind::Log), Open::Existing)?;
        if self.may_be_cut_at_recovery_point() {
            set_len_again(&log, log.len()?)?;
        }
        log.sync().await?;
        disk.sync_dir(self.dir).await
    }

    /// A partition lowers its recovery point below a cut. That of the metadata log is its snapshot, and stays.
    fn may_be_cut_at_recovery_point(&self) -> bool {
        self.topic_id == TopicId::METADATA
    }

    /// An index file of a closed segment is missing: it is rebuilt from the batches. Bytes after the last
    /// batch are the remains of a failed write, if the `next` segment continues there.
    async fn rebuild_index(
        &self,
        base: Offset,
        next: Offset,
        report: &mut RecoveryReport,
    ) -> Result<(), OpenError> {
        let mut loaded =
            self.scan_whole(base).await.map_err(|error| self.io_in_segment(base, error))?;
        if loaded.end != next && loaded.invalid.is_some() {
            // The segment may be damaged. Reads find its intact batches, and a repair the others.
            return Ok(());
        }
        let cut = self.cut(&mut loaded).await.map_err(|error| self.io(error))?;
        report.truncated_bytes += cut;
        let replaced = self.replace_index(&mut loaded, report).await;
        replaced.map_err(|error| self.io(error))?;
        report.rebuilt_indexes.push(base);
        Ok(())
    }

    /// The segment ends at the recovery point, and may have been closed after the checkpoint. Only
    /// the last entry of its time index is in doubt, so it is read from its last index entry on.
    async fn complete_index(
        &self,
        base: Offset,
        files: SegmentFiles,
        report: &mut RecoveryReport,
    ) -> Result<(), OpenError> {
        let Opening { env, dir, config, .. } = self;
        let next = self.known.recovery_point;
        let trust = ScanPolicy { next_base: Some(next), ..self.scan_policy() };

        let mut epochs = LeaderEpochs::default();
        let loaded = load::scan_segment(env, dir, base, files, config, trust, &mut epochs).await;
        let mut loaded = loaded.map_err(|error| self.io_in_segment(base, error))?;
        if loaded.end != next || loaded.has_corrupt_batch {
            // The segment is compacted or damaged. Reads find its intact batches.
            return Ok(());
        }

        report.truncated_bytes += self.cut(&mut loaded).await.map_err(|error| self.io(error))?;
        self.write_last_entries(&mut loaded, report).await.map_err(|error| self.io(error))?;
        report.rebuilt_indexes.push(base);
        Ok(())
    }

    async fn write_last_entries(
        &self,
        loaded: &mut LoadedSegment,
        report: &mut RecoveryReport,
    ) -> io::Result<()> {
        if loaded.index.is_unwritten() {
            return self.replace_index(loaded, report).await;
        }

        match load::write_index(&self.env, self.dir, loaded) {
            Err(error) if is_disk_full(&error) => {
                let whole = self.scan_whole(loaded.base).await?;
                self.keep_index(loaded.base, whole.index, report)
            }
            written => self.sync(&written?).await,
        }
    }

    /// Derives the offset index and the time index of a closed segment. `txn_indexes` derives the
    /// third one when the producers are known.
    async fn scan_whole(&self, base: Offset) -> io::Result<LoadedSegment> {
        let log =
            self.env.disk().open(&segment_path(self.dir, base, FileKind::Log), Open::Existing)?;
        let file_bytes = log.len()?;
        let interval_bytes = self.config.index_interval_bytes;
        let mut deriver = SegmentDeriver::new(base, ProducerStates::default(), interval_bytes);

        let unbounded = Offset(i64::MAX);
        let invalid = match deriver.read(&log, file_bytes, unbounded, unbounded).await {
            Err(ReadError::Io(error)) => return Err(error),
            read => read.err().map(|error| error.to_string()),
        };
        Ok(LoadedSegment {
            size: deriver.size(),
            file_bytes,
            end: deriver.end(),
            invalid,
            index: deriver.finish().index,
            ..LoadedSegment::empty(base)
        })
    }

    /// Makes the indexes of a segment durable, or keeps them in memory when the disk is full.
    async fn replace_index(
        &self,
        loaded: &mut LoadedSegment,
        report: &mut RecoveryReport,
    ) -> io::Result<()> {
        match load::replace_index(&self.env, self.dir, loaded).await {
            Err(error) if is_disk_full(&error) => {
                self.keep_index(loaded.base, loaded.index.clone(), report)
            }
            replaced => replaced,
        }
    }

    /// Keeps an index in memory that does not fit on the disk. Both files are removed, so that an old one
    /// is never used with a new one.
    fn keep_index(
        &self,
        base: Offset,
        index: SegmentIndex,
        report: &mut RecoveryReport,
    ) -> io::Result<()> {
        listing::remove_index(&self.env, self.dir, base)?;
        Arc::make_mut(&mut report.unwritten_indexes).insert(base, index);
        Ok(())
    }

    fn scan_policy(&self) -> ScanPolicy {
        ScanPolicy {
            recovery_point: self.known.recovery_point,
            gaps: self.has_gaps(),
            trusts_base_offsets: self.trusts_base_offsets,
            clean_shutdown: self.known.clean_shutdown,
            epoch_max: self.epoch_max(),
            synced_end: self.synced_end,
            log_start: self.known.log_start,
            next_base: None,
        }
    }

    /// Scans the log after a crash. Returns the number of remaining segments, and the last one.
    async fn scan_all(
        &self,
        all: &[(Offset, SegmentFiles)],
        epochs: &mut LeaderEpochs,
        report: &mut RecoveryReport,
        corrupt_segments: &mut Vec<Offset>,
    ) -> Result<(usize, LoadedSegment, Vec<FileOf<E>>), OpenError> {
        let point = self.known.recovery_point;
        let trust = self.scan_policy();
        let first = all.partition_point(|(base, _)| *base <= point).saturating_sub(1);
        for (n, (base, files)) in all[..first].iter().enumerate() {
            // A segment that ends at the recovery point may have been closed after the checkpoint. The last
            // entry of its time index was not synced then.
            let closed_late = n + 1 == first && all[first].0 == point;
            if !files.has_indexes() {
                self.rebuild_index(*base, all[n + 1].0, report).await?;
            } else if closed_late {
                self.complete_index(*base, *files, report).await?;
            }
        }
        let unmasked = self.unmask(&all[first..]).await;
        unmasked.map_err(|error| self.io(error))?;
        let mut scanned: Vec<LoadedSegment> = Vec::new();
        for (base, files) in &all[first..] {
            if let Some(before) = scanned.last() {
                let lost = *base > before.end
                    && *base > point
                    && !(trust.gaps && self.is_compacted_gap(before.end, *base));
                let overlap = *base < before.end;
                // Bytes after the last batch do no harm if the next segment continues there. They are the
                // remains of a failed write, or of `make_sizes_durable`.
                let torn = before.invalid.is_some() && *base != before.end;
                if torn || lost || overlap {
                    break;
                }
            }
            let config = &self.config;
            let next_base = all.get(first + scanned.len() + 1).map(|(next, _)| *next);
            let trust = ScanPolicy { next_base, ..trust };
            let loaded =
                load::scan_segment(&self.env, self.dir, *base, *files, config, trust, epochs).await;
            scanned.push(loaded.map_err(|error| self.io_in_segment(*base, error))?);
        }
        let count = first + scanned.len();
        let last = scanned.last().expect("the segment of the recovery point was scanned");
        self.check_format(last).await?;
        self.check_undamaged(last)?;
        if last.invalid.is_some() || count < all.len() {
            self.check_cut(last).await?;
        }
        let corrupt = scanned.iter().filter(|loaded| loaded.has_corrupt_batch);
        corrupt_segments.extend(corrupt.map(|loaded| loaded.base));
        let finished = self.finish_scan(&mut scanned, &all[count..], report).await;
        let index_files = finished.map_err(|error| self.io(error))?;

        // Neither the names of new segments nor the removal of truncated ones may be durable yet.
        self.sync_entries(all[0].0).await.map_err(|error| self.io(error))?;
        Ok((count, scanned.pop().expect("looked at above"), index_files))
    }

    /// Whether compaction explains a gap between two segments. If not, a power loss has taken the end of the first,
    /// or whole segments, and other replicas may have these records.
    fn is_compacted_gap(&self, from: Offset, to: Offset) -> bool {
        let is_cleaned = self.known.cleaned_end.is_some_and(|end| to <= end);
        self.known.clean_shutdown || is_cleaned || to.0 - from.0 > UNSYNCED_RECORDS_MAX
    }

    /// Syncs the records, and drops them from the page cache, so that they are read from the disk. After a
    /// failed sync, in this process or the one before, the cache may differ from the disk.
    async fn unmask(&self, segments: &[(Offset, SegmentFiles)]) -> io::Result<()> {
        let disk = self.env.disk();
        let open = |(base, _): &(Offset, SegmentFiles)| {
            disk.open(&segment_path(self.dir, *base, FileKind::Log), Open::Existing)
        };
        let logs = segments.iter().map(open).collect::<io::Result<Vec<_>>>()?;
        self.sync(&logs).await?;
        logs.iter().try_for_each(File::drop_cache)
    }

    async fn sync(&self, files: &[FileOf<E>]) -> io::Result<()> {
        if self.known.synced_by_owner {
            return Ok(());
        }
        if files.len() > SINGLE_MAX {
            return self.env.disk().sync_all(self.dir).await;
        }
        for file in files {
            file.sync().await?;
        }
        Ok(())
    }

    /// A roll at the recovery point may have begun after the checkpoint. Then nobody has synced its snapshot, and
    /// its segment may not exist.
    pub(super) async fn sync_snapshot(&self, base: Offset) -> io::Result<()> {
        let path = segment_path(self.dir, base, FileKind::Snapshot);
        self.sync(&[self.env.disk().open(&path, Open::Existing)?]).await
    }

    /// Refuses a log whose batches are followed by records of an old format. Those are no torn write.
    async fn check_format(&self, last: &LoadedSegment) -> Result<(), OpenError> {
        if last.invalid.is_none() {
            return Ok(());
        }

        let path = segment_path(self.dir, last.base, FileKind::Log);
        match old_format::is_at(self.env.disk(), &path, last.size).await {
            Ok(true) => {
                let what = "records of format 0 or 1, which only Kafka reads".to_owned();
                Err(self.damaged(last.end, last.base, last.size, what))
            }
            // A sector that cannot be read is damage, which the other checks decide on.
            Ok(false) | Err(_) => Ok(()),
        }
    }

    /// A log that ends before its durable end has lost synced records, unless they were deleted. An invalid
    /// batch below the recovery point was synced, too.
    fn check_undamaged(&self, last: &LoadedSegment) -> Result<(), OpenError> {
        let CheckpointState { recovery_point, durable_end, .. } = self.known;
        let needed =
            if last.invalid.is_some() { durable_end.max(recovery_point) } else { durable_end };
        if last.end >= needed || needed <= self.known.log_start {
            return Ok(());
        }
        Err(self.damaged_after(last))
    }

    /// Refuses a cut after `last` that would remove intact batches because of damage among the
    /// synced ones. This replica may have their last copy.
    async fn check_cut(&self, last: &LoadedSegment) -> Result<(), OpenError> {
        if last.certain_end >= self.synced_end || self.synced_end <= self.known.log_start {
            return Ok(());
        }

        match has_intact_batch_from(&self.env, self.dir, self.has_gaps(), last.base, last.size)
            .await
        {
            Ok(true) => Err(self.damaged_after(last)),
            Ok(false) => Ok(()),
            Err(error) => Err(self.io(error)),
        }
    }

    fn damaged_after(&self, last: &LoadedSegment) -> OpenError {
        let what = last.invalid.clone().unwrap_or_else(|| {
            format!("the records end here, and no {:020}.log continues them", last.end.0)
        });
        self.damaged(last.end, last.base, last.size, what)
    }

    /// Removes an incomplete end and the segments after it, and writes the indexes of the segments that are
    /// left. Returns the index files, which must be synced before the recovery point rises.
    async fn finish_scan(
        &self,
        scanned: &mut [LoadedSegment],
        dropped: &[(Offset, SegmentFiles)],
        report: &mut RecoveryReport,
    ) -> io::Result<Vec<FileOf<E>>> {
        // The newest one is removed first, so that an interruption leaves no gap.
        for (base, _) in dropped.iter().rev() {
            listing::remove_segment(&self.env, self.dir, *base)?;
            report.deleted_segments.push(*base);
        }
        report.deleted_segments.reverse();
        let mut index_files = Vec::new();
        let last = scanned.len() - 1;
        for (n, loaded) in scanned.iter_mut().enumerate() {
            report.scanned_bytes += loaded.scanned_bytes;
            report.truncated_bytes += self.cut(loaded).await?;
            // The next start trusts an index below the recovery point.
            if loaded.base < self.known.recovery_point && load::is_index_new(loaded) {
                self.replace_index(loaded, report).await?;
                continue;
            }
            match load::write_index(&self.env, self.dir, loaded) {
                // The entries remain in memory, as if they had just been added.
                Err(error) if is_disk_full(&error) && n == last => {
                    let trimmed = load::trim_index(&self.env, self.dir, loaded.base, &loaded.index);
                    index_files.extend(trimmed?);
                }
                Err(error) if is_disk_full(&error) => {
                    let whole = self.scan_whole(loaded.base).await?;
                    self.keep_index(loaded.base, whole.index, report)?;
                }
                written => index_files.extend(written?),
            }
        }
        self.make_sizes_durable(scanned).await?;
        // The next start trusts these files below the recovery point, so a power loss must not leave a new
        // file and an old one.
        self.sync(&index_files).await?;
        Ok(index_files)
    }

    /// Removes the bytes after the last batch. Returns how many.
    async fn cut(&self, loaded: &mut LoadedSegment) -> io::Result<u64> {
        assert!(loaded.size <= loaded.file_bytes, "batches lie within their file");
        let cut = loaded.file_bytes - loaded.size;
        if cut > 0 {
            let path = segment_path(self.dir, loaded.base, FileKind::Log);
            let log = self.env.disk().open(&path, Open::Existing)?;
            log.set_len(loaded.size)?;

            // After a failed sync the next start must cut again, and not trust the length in memory.
            log.sync().await.inspect_err(|_| _ = log.set_len(loaded.size + 1))?;
            loaded.file_bytes = loaded.size;
        }
        Ok(cut)
    }

    /// After a failed sync the length of a file in memory may differ from that on the disk. After a crash the
    /// missing part would read as zeroes, and a batch that ends in zeroes would look valid. So the length
    /// is changed and set again. Records that may have been acknowledged are not written again.
    async fn make_sizes_durable(&self, scanned: &[LoadedSegment]) -> io::Result<()> {
        let disk = self.env.disk();
        let point = self.known.recovery_point;
        let mut logs = Vec::new();
        let is_doubtful = |end: Offset| end > point || self.may_be_cut_at_recovery_point();
        for loaded in scanned.iter().filter(|loaded| is_doubtful(loaded.end) && loaded.size > 0) {
            let log =
                disk.open(&segment_path(self.dir, loaded.base, FileKind::Log), Open::Existing)?;
            set_len_again(&log, loaded.size)?;
            logs.push(log);
        }
        self.sync(&logs).await
    }

    /// Makes the names of the files and of their directory durable.
    async fn sync_entries(&self, first_base: Offset) -> io::Result<()> {
        if self.known.synced_by_owner {
            return Ok(());
        }
        let disk = self.env.disk();
        if self.known.recovery_point <= first_base {
            disk.open(&self.dir.join(PARTITION_METADATA_FILE), Open::Existing)?.sync().await?;
            disk.sync_dir(self.dir.parent().unwrap_or(Path::new("."))).await?;
        }
        disk.sync_dir(self.dir).await
    }
}

/// The next sync writes the length, also if an earlier one has failed.
fn set_len_again(file: &impl File, len: u64) -> io::Result<()> {
    file.set_len(len + 1)?;
    file.set_len(len)
}
