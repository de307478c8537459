//! Loads one segment: its end, its indexes, and its leader epochs.
//!
//! `load_tail` trusts the segment, and reads only the headers after the last index entry. `scan_segment`
//! trusts only the part before the recovery point, and verifies every checksum after it.

use std::io;
use std::path::Path;

use crate::env::disk::{Disk, File, Open};
use crate::env::{Env, FileOf};
use crate::log::LogConfig;
use crate::log::atomic_write::write_atomically;
use crate::log::epochs::LeaderEpochs;
use crate::log::index::{self, OffsetEntry, SegmentIndex, TimeEntry};
use crate::log::largest_timestamp::TIME_CHECK_BYTES_MAX;
use crate::log::read::ignore_unreadable;
use crate::log::recovery::listing::SegmentFiles;
use crate::log::scan::{BatchScanner, Step};
use crate::log::segment::{FileKind, segment_path};
use crate::log::write_error::WriteError;
use crate::protocol::records::batch::BatchHeader;
use crate::types::{LeaderEpoch, Offset};

/// A segment that was loaded.
pub struct LoadedSegment {
    pub base: Offset,
    /// Bytes of whole, valid batches.
    pub size: u64,
    /// Bytes of the file.
    pub file_bytes: u64,
    /// The offset after the last batch; the base of an empty segment.
    pub end: Offset,
    /// As `end`, but before the last batch if that follows a gap. Its offset may be corrupt then.
    pub certain_end: Offset,
    /// A synced batch with a wrong checksum is among the valid ones, and waits for its repair.
    pub has_corrupt_batch: bool,
    pub first_timestamp_ms: Option<i64>,
    pub index: SegmentIndex,
    /// Why the valid part ends before the end of the file.
    pub invalid: Option<String>,
    pub scanned_bytes: u64,
}

/// How much of the log can be trusted.
#[derive(Clone, Copy)]
pub struct ScanPolicy {
    pub recovery_point: Offset,
    /// Offsets may be missing between batches.
    pub gaps: bool,
    /// See `KnownState`.
    pub trusts_base_offsets: bool,
    /// The log has ended at the recovery point, unless that entry is lost.
    pub clean_shutdown: bool,
    /// Later leader epochs are ignored.
    pub epoch_max: LeaderEpoch,
    /// A wrong checksum below this offset is no torn write.
    pub synced_end: Offset,
    pub log_start: Offset,
    /// Where the segment after the scanned one begins.
    pub next_base: Option<Offset>,
}

/// The index entry at which to begin.
struct Entry {
    position: u64,
    /// The first offset of the batch, or the segment's base for the first batch.
    start: Offset,
    /// The offset in the index entry. The batches up to it need no new one.
    last: Option<u32>,
    index: SegmentIndex,
    /// The index must be rebuilt from here on.
    rebuild: bool,
}

/// Segments are much smaller, so later bytes are not part of one.
const SEGMENT_BYTES_MAX: u64 = i32::MAX as u64;

/// Loads a segment after a clean shutdown: reads only its end, up to `limit`.
pub async fn load_tail<E: Env>(
    env: &E,
    dir: &Path,
    base: Offset,
    files: SegmentFiles,
    config: &LogConfig,
    limit: Option<Offset>,
) -> io::Result<LoadedSegment> {
    let log = env.disk().open(&segment_path(dir, base, FileKind::Log), Open::Existing)?;
    let file_bytes = log.len()?;
    let below = limit.map(|limit| Offset(limit.0 - 1));
    let mut entry = entry::<E>(env, dir, base, files, below, &log, false).await?;
    let (at, valid_bytes) = (entry.position, file_bytes.min(SEGMENT_BYTES_MAX));
    let mut scanner = BatchScanner::new(log.clone(), at, valid_bytes);
    let first_timestamp_ms = first_timestamp(&log, file_bytes).await?;
    let mut end = entry.start;
    let mut invalid = None;
    loop {
        match scanner.header().await? {
            Step::Batch(batch) if limit.is_some_and(|limit| batch.last_offset() >= limit) => break,
            Step::Batch(batch) => {
                if let Some(error) = out_of_place(&batch, base, end) {
                    invalid = Some(error);
                    break;
                }
                entry.take(&batch, base, scanner.at(), config.index_interval_bytes);
                end = batch.next_offset();
                scanner.skip(&batch);
            }
            Step::End => break,
            Step::Invalid(error) => {
                invalid = Some(error.to_string());
                break;
            }
        }
    }
    let size = scanner.at();
    let index = entry.index;
    Ok(LoadedSegment {
        base,
        size,
        file_bytes,
        end,
        certain_end: end,
        has_corrupt_batch: false,
        first_timestamp_ms,
        index,
        invalid,
        scanned_bytes: 0,
    })
}

/// Verifies the checksums of a segment, beginning with the last index entry before the recovery point.
/// `expected` is the end of the previous segment.
pub async fn scan_segment<E: Env>(
    env: &E,
    dir: &Path,
    base: Offset,
    files: SegmentFiles,
    config: &LogConfig,
    trust: ScanPolicy,
    epochs: &mut LeaderEpochs,
) -> io::Result<LoadedSegment> {
    let log = env.disk().open(&segment_path(dir, base, FileKind::Log), Open::Existing)?;
    let file_bytes = log.len()?;
    let below = Some(Offset(trust.recovery_point.0 - 1));
    let mut entry = entry::<E>(env, dir, base, files, below, &log, true).await?;
    let (started_at, valid_bytes) = (entry.position, file_bytes.min(SEGMENT_BYTES_MAX));
    let mut scanner = BatchScanner::thorough(log.clone(), started_at, valid_bytes);
    let first_timestamp_ms = first_timestamp(&log, file_bytes).await?;
    let mut end = entry.start;
    let mut certain_end = end;
    let mut has_corrupt_batch = false;
    let mut invalid = None;
    while invalid.is_none() {
        match scanner.header().await? {
            Step::Batch(batch) => {
                let expected = if scanner.at() == started_at { None } else { Some(end) };
                invalid = out_of_place(&batch, base, end)
                    .or_else(|| gap(&batch, expected, trust))
                    .or_else(|| older_leader(&batch, epochs, trust))
                    .or(flipped_base_offset(&mut scanner, &batch, end, trust).await?);
                if invalid.is_some() {
                    break;
                }
                if let Err(error) = scanner.verify(&batch).await? {
                    if !may_await_repair(&mut scanner, &batch, trust).await? {
                        invalid = Some(error.to_string());
                        break;
                    }
                    has_corrupt_batch = true;
                }
                // The next start trusts an entry below the recovery point. A power loss could keep a new one in
                // the offset index, and take its timestamp from the time index.
                let is_indexed = entry.last.is_some() && batch.last_offset() < trust.recovery_point;
                let interval_bytes =
                    if is_indexed { u32::MAX } else { config.index_interval_bytes };
                entry.take(&batch, base, scanner.at(), interval_bytes);
                learn_epoch(&batch, epochs, trust.epoch_max);
                certain_end = if batch.base_offset() > end { end } else { batch.next_offset() };
                end = batch.next_offset();
                scanner.skip(&batch);
            }
            Step::End => break,
            Step::Invalid(error) => invalid = Some(error.to_string()),
        }
    }
    let size = scanner.at();
    let scanned_bytes = size - started_at;
    let mut index = entry.index;
    index.add_time();
    Ok(LoadedSegment {
        base,
        size,
        file_bytes,
        end,
        certain_end,
        has_corrupt_batch,
        first_timestamp_ms,
        index,
        invalid,
        scanned_bytes,
    })
}

/// Whether the batch at the scanner's position, whose checksum is wrong, stays in the log. It must
/// have been synced, and what follows it must confirm its length and its offsets.
async fn may_await_repair<F: File>(
    scanner: &mut BatchScanner<F>,
    batch: &BatchHeader,
    trust: ScanPolicy,
) -> io::Result<bool> {
    if batch.next_offset() > trust.synced_end {
        return Ok(false);
    }

    Ok(following_offset(scanner, batch, trust).await? == Some(batch.next_offset()))
}

/// Where the log goes on after the batch at the scanner's position.
async fn following_offset<F: File>(
    scanner: &mut BatchScanner<F>,
    batch: &BatchHeader,
    trust: ScanPolicy,
) -> io::Result<Option<Offset>> {
    let position = scanner.at();
    scanner.skip(batch);
    let following = match scanner.header().await? {
        Step::Batch(next) => Some(next.base_offset()),
        Step::End => trust.next_base,
        Step::Invalid(_) => None,
    };
    scanner.seek(position);

    Ok(following)
}

/// Reads the epochs, up to `max`, of the batches of a segment that begin below `end`. Another segment begins at
/// `next`. A batch with an unexpected offset is damaged, so its epoch is ignored.
pub async fn learn_epochs<E: Env>(
    env: &E,
    dir: &Path,
    base: Offset,
    next: Option<Offset>,
    end: Offset,
    max: LeaderEpoch,
    epochs: &mut LeaderEpochs,
) -> io::Result<()> {
    let log = env.disk().open(&segment_path(dir, base, FileKind::Log), Open::Existing)?;
    let mut scanner = BatchScanner::new(log.clone(), 0, log.len()?);
    let mut found_end = base;
    while let Step::Batch(batch) = scanner.header().await? {
        let beyond =
            batch.base_offset() >= end || next.is_some_and(|next| batch.last_offset() >= next);
        if beyond || out_of_place(&batch, base, found_end).is_some() {
            break;
        }
        learn_epoch(&batch, epochs, max);
        found_end = batch.next_offset();
        scanner.skip(&batch);
    }
    Ok(())
}

/// Writes the indexes of a scanned segment. The files are overwritten first and truncated afterwards, so
/// that this also works on a full disk if the old files were as large.
pub fn write_index<E: Env>(
    env: &E,
    dir: &Path,
    loaded: &mut LoadedSegment,
) -> io::Result<[FileOf<E>; 2]> {
    let pending = loaded.index.pending();
    let write = |kind, at: u64, entries: &[u8]| {
        let file = env.disk().open(&segment_path(dir, loaded.base, kind), Open::OrCreate)?;
        file.write_at(at, &[io::IoSlice::new(entries)])?;
        file.set_len(at + entries.len() as u64)?;
        io::Result::Ok(file)
    };
    let offsets = write(FileKind::Index, pending.offsets_at, &pending.offsets)?;
    let times = write(FileKind::TimeIndex, pending.times_at, &pending.times)?;
    loaded.index.on_written();
    Ok([offsets, times])
}

/// Whether `loaded` has a complete index that is in no file yet.
pub fn is_index_new(loaded: &LoadedSegment) -> bool {
    loaded.index.has_pending() && loaded.index.is_unwritten()
}

/// Writes the index files of a segment durably. Later starts trust them if both exist. After an
/// interruption one of them is missing or unchanged, and both are rebuilt.
pub async fn replace_index<E: Env>(
    env: &E,
    dir: &Path,
    loaded: &mut LoadedSegment,
) -> io::Result<()> {
    assert!(is_index_new(loaded) || !loaded.index.has_pending(), "whole, or nothing to tell");
    let pending = loaded.index.pending();
    for (kind, entries) in
        [(FileKind::TimeIndex, &pending.times), (FileKind::Index, &pending.offsets)]
    {
        let replaced =
            write_atomically(env.disk(), &segment_path(dir, loaded.base, kind), entries).await;
        replaced.map_err(WriteError::into_io)?;
    }
    loaded.index.on_written();
    Ok(())
}

/// Truncates the index files of a segment to the entries of `index`. Returns the files that were longer.
pub fn trim_index<E: Env>(
    env: &E,
    dir: &Path,
    base: Offset,
    index: &SegmentIndex,
) -> io::Result<Vec<FileOf<E>>> {
    let longer = open_longer_indexes(env, dir, base, index)?;
    let trim = |(file, bytes): (FileOf<E>, u64)| file.set_len(bytes).map(|()| file);
    longer.into_iter().map(trim).collect()
}

/// Opens the index files of a segment that are longer than the entries of `index`, with the bytes of those.
pub fn open_longer_indexes<E: Env>(
    env: &E,
    dir: &Path,
    base: Offset,
    index: &SegmentIndex,
) -> io::Result<Vec<(FileOf<E>, u64)>> {
    let pending = index.pending();
    let mut longer = Vec::new();
    for (kind, at) in
        [(FileKind::Index, pending.offsets_at), (FileKind::TimeIndex, pending.times_at)]
    {
        let path = segment_path(dir, base, kind);
        match env.disk().len(&path) {
            Ok(len) if len > at => {
                longer.push((env.disk().open(&path, Open::Existing)?, at));
            }
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(longer)
}

impl LoadedSegment {
    pub fn empty(base: Offset) -> LoadedSegment {
        LoadedSegment {
            base,
            size: 0,
            file_bytes: 0,
            end: base,
            certain_end: base,
            has_corrupt_batch: false,
            first_timestamp_ms: None,
            index: SegmentIndex::default(),
            invalid: None,
            scanned_bytes: 0,
        }
    }
}

impl Entry {
    fn start(base: Offset) -> Entry {
        let index = SegmentIndex::default();
        Entry { position: 0, start: base, last: None, index, rebuild: true }
    }

    fn take(&mut self, batch: &BatchHeader, base: Offset, at: u64, interval_bytes: u32) {
        let last = u32::try_from(batch.last_offset().0 - base.0).expect("checked by out_of_place");
        let position = u32::try_from(at).expect("no batch is read beyond SEGMENT_BYTES_MAX");
        let found = OffsetEntry { last, position };
        let (size, timestamp_ms) = (batch.size_bytes(), batch.max_timestamp_ms());
        if self.rebuild && self.last < Some(last) {
            self.index.on_batch(found, size, timestamp_ms, interval_bytes);
        } else {
            self.index.on_known_batch(found, size, timestamp_ms);
        }
    }
}

/// The last index entry at or below `below` that matches the log, or the beginning of the segment. Without
/// `below` all entries are trusted, as after a clean stop. With `rebuild` the index is rebuilt after the
/// entry.
async fn entry<E: Env>(
    env: &E,
    dir: &Path,
    base: Offset,
    files: SegmentFiles,
    below: Option<Offset>,
    log: &FileOf<E>,
    rebuild: bool,
) -> io::Result<Entry> {
    if !files.has_indexes() || below.is_some_and(|below| below < base) {
        return Ok(Entry::start(base));
    }
    let most = i64::from(i32::MAX);
    let relative = below.map_or(most, |below| (below.0 - base.0).min(most));
    let relative = u32::try_from(relative).expect("bounded");
    let offsets = env.disk().open(&segment_path(dir, base, FileKind::Index), Open::Existing)?;
    let found = index::floor_offset(&offsets, u32::MAX, relative).await;
    let Some(found) = ignore_unreadable(found.map(Some))? else { return Ok(Entry::start(base)) };
    let (mut position, mut start, mut last, mut offsets_written) = (0, base, None, 0);
    if let Some((at, entry)) = found {
        let mut scanner = BatchScanner::new(log.clone(), entry.position.into(), log.len()?);
        let Step::Batch(first) = scanner.header().await? else { return Ok(Entry::start(base)) };
        if scanner.skip_to_named(base.plus(entry.last.into())).await?.is_none() {
            return Ok(Entry::start(base));
        }
        start = first.base_offset();
        (position, last, offsets_written) = (entry.position.into(), Some(entry.last), at + 1);
    } else if rebuild {
        return Ok(Entry::start(base));
    }
    let times = env.disk().open(&segment_path(dir, base, FileKind::TimeIndex), Open::Existing)?;
    // A checkpoint has synced the times up to that entry. A later one is from a roll or a stop: if its sync
    // failed, it can be read although it is not on the disk.
    let times_to = if below.is_some() { last } else { Some(relative) };
    let time = index::floor_time(&times, u32::MAX, |time| Some(time.last) <= times_to).await;
    let Some(time) = ignore_unreadable(time.map(Some))? else { return Ok(Entry::start(base)) };
    if contradicts(log, base, &offsets, time.map(|(_, time)| time), position).await? {
        return Ok(Entry::start(base));
    }
    if rebuild && time.is_none() {
        // Each entry of the offset index must have one in the time index. It is missing here.
        return Ok(Entry::start(base));
    }
    let times_written = time.map_or(0, |(at, _)| at + 1);
    let index = SegmentIndex::resume(offsets_written, times_written, time.map(|(_, entry)| entry));
    Ok(Entry { position, start, last, index, rebuild })
}

/// Whether an intact batch shows that `time` is not the largest timestamp up to the batch at
/// `position`. The file may be corrupt or shortened, or end with half an entry after a power loss.
async fn contradicts<F: File>(
    log: &F,
    base: Offset,
    offsets: &F,
    time: Option<TimeEntry>,
    position: u64,
) -> io::Result<bool> {
    let mut at = 0;
    if let Some(time) = time.filter(|_| position > 0) {
        let floor = ignore_unreadable(index::floor_offset(offsets, u32::MAX, time.last).await)?;
        at = floor.map_or(0, |(_, entry)| entry.position.into());
    }
    // An index that has only timestamp 0 looks empty.
    let largest_ms = time.map_or(0, |time| time.timestamp_ms);
    let mut unconfirmed = time.map(|time| base.plus(time.last.into()));

    let mut scanner = BatchScanner::new(log.clone(), at, log.len()?);
    while unconfirmed.is_some() || (position > 0 && scanner.at() <= position) {
        if unconfirmed.is_none() && scanner.at() > at + TIME_CHECK_BYTES_MAX {
            scanner.seek(position);
        }
        let batch = match scanner.header().await? {
            Step::Batch(batch) => batch,
            // A corrupt batch before `position` is no reason to refuse the log, as a rebuild would.
            Step::Invalid(_) if scanner.at() < position => return Ok(false),
            Step::Invalid(_) | Step::End => return Ok(unconfirmed.is_some()),
        };

        let is_wrong = match unconfirmed.take_if(|named| *named <= batch.last_offset()) {
            // An older Kafka names the record with the timestamp, and not the end of its batch.
            Some(named) => named < batch.base_offset() || batch.max_timestamp_ms() != largest_ms,
            None => batch.max_timestamp_ms() > largest_ms,
        };
        if is_wrong && scanner.verify(&batch).await?.is_ok() {
            return Ok(true);
        }
        scanner.skip(&batch);
    }
    Ok(false)
}

async fn first_timestamp<F: File>(log: &F, file_bytes: u64) -> io::Result<Option<i64>> {
    match BatchScanner::new(log.clone(), 0, file_bytes).header().await? {
        Step::Batch(batch) => Ok(Some(batch.max_timestamp_ms())),
        _ => Ok(None),
    }
}

fn out_of_place(batch: &BatchHeader, base: Offset, end: Offset) -> Option<String> {
    let (first, last) = (batch.base_offset(), batch.last_offset());
    if first < end || first < base {
        return Some(format!("a batch at offset {first} after offset {end}"));
    }
    let far = last.0 - base.0 > i64::from(i32::MAX);
    far.then(|| format!("a batch up to offset {last} in segment {base}"))
}

/// A gap after the recovery point means that batches were lost.
fn gap(batch: &BatchHeader, expected: Option<Offset>, trust: ScanPolicy) -> Option<String> {
    let expected = expected?;
    let first = batch.base_offset();
    let lost = first > expected && first >= trust.recovery_point && !trust.gaps;
    lost.then(|| format!("a batch at offset {first}, {expected} expected"))
}

/// No checksum covers a base offset. So a gap that one flipped bit explains must be confirmed, by a
/// checkpoint or by what follows the batch.
async fn flipped_base_offset<F: File>(
    scanner: &mut BatchScanner<F>,
    batch: &BatchHeader,
    expected: Offset,
    trust: ScanPolicy,
) -> io::Result<Option<String>> {
    let first = batch.base_offset();
    let is_doubtful = !trust.trusts_base_offsets
        && (first.0 ^ expected.0).count_ones() == 1
        && first > expected.max(trust.log_start)
        && batch.next_offset() > trust.recovery_point;

    // Where gaps are normal, only the known end of the log contradicts one.
    let fits_known_end =
        trust.clean_shutdown && expected.plus(batch.offset_count().into()) == trust.recovery_point;
    if !is_doubtful || (trust.gaps && !fits_known_end) {
        return Ok(None);
    }

    let is_confirmed = following_offset(scanner, batch, trust).await? >= Some(batch.next_offset());
    Ok((!is_confirmed).then(|| format!("a batch at offset {first}, {expected} expected")))
}

/// Removed records may appear again after a truncation that was not synced. They have an older leader
/// epoch.
fn older_leader(batch: &BatchHeader, epochs: &LeaderEpochs, trust: ScanPolicy) -> Option<String> {
    let epoch = batch.leader_epoch();
    let latest = epochs.latest().filter(|latest| epoch < *latest)?;
    let past = batch.base_offset() >= trust.recovery_point;
    past.then(|| format!("a batch of leader epoch {} after epoch {}", epoch.0, latest.0))
}

fn learn_epoch(batch: &BatchHeader, epochs: &mut LeaderEpochs, max: LeaderEpoch) {
    let epoch = batch.leader_epoch();
    if (0..=max.0).contains(&epoch.0) && epochs.latest().is_none_or(|latest| latest < epoch) {
        epochs.assign(epoch, batch.base_offset());
    }
}
