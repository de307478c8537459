//! Loads one segment: its end, its indexes, and its leader epochs. It changes nothing.
//!
//! `load_tail` trusts the segment, and reads only the headers after the last index entry. `scan_segment`
//! trusts only the part before the recovery point, and verifies every checksum after it.

use std::io;
use std::ops::Range;
use std::path::Path;

use ottla_base::env::Env;
use ottla_base::env::disk::{Disk, File, Open};
use ottla_base::env::erased::DynEnv;
use ottla_base::env::erased::disk::DynFile;
use ottla_base::types::{LeaderEpoch, Offset};
use ottla_protocol::records::batch::BatchHeader;

use super::LogLocation;
use super::facts::{Flaw, LoadedSegment, LogFacts, SegmentFiles};
use super::plan::batch::{self, learn_epoch, out_of_place};
use crate::log::LogConfig;
use crate::log::epochs::LeaderEpochs;
use crate::log::index::{self, OffsetEntry, SegmentIndex, TimeEntry};
use crate::log::largest_timestamp::TIME_CHECK_BYTES_MAX;
use crate::log::read::ignore_unreadable;
use crate::log::scan::{BatchScanner, Step};
use crate::log::segment::{FileKind, segment_path};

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
pub async fn load_tail(
    env: &DynEnv,
    dir: &Path,
    base: Offset,
    files: SegmentFiles,
    config: &LogConfig,
    limit: Option<Offset>,
) -> io::Result<LoadedSegment> {
    let log = env.disk().open(&segment_path(dir, base, FileKind::Log), Open::Existing)?;
    let file_bytes = log.len()?;
    let below = limit.map(|limit| Offset(limit.0 - 1));
    let mut entry = entry(env, dir, base, files, below, &log, false).await?;
    let (at, valid_bytes) = (entry.position, file_bytes.min(SEGMENT_BYTES_MAX));
    let mut scanner = BatchScanner::new(log.clone(), at, valid_bytes);
    let first_timestamp_ms = first_timestamp(&log, file_bytes).await?;
    let mut end = entry.start;
    let flaw = loop {
        match scanner.header().await? {
            Step::Batch(batch) if limit.is_some_and(|limit| batch.last_offset() >= limit) => {
                break None;
            }
            Step::Batch(batch) => {
                if let Some(flaw) = out_of_place(&batch, base, end) {
                    break Some(flaw);
                }
                entry.take(&batch, base, scanner.at(), config.index_interval_bytes);
                end = batch.next_offset();
                scanner.skip(&batch);
            }
            Step::End => break None,
            Step::Invalid(error) => break Some(Flaw::Corrupt(error)),
        }
    };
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
        flaw,
        scanned_bytes: 0,
    })
}

/// Verifies the checksums of a segment, beginning with the last index entry before the recovery point.
/// `next` is the base of the following segment.
pub(super) async fn scan_segment(
    place: &LogLocation<'_>,
    known: &LogFacts,
    base: Offset,
    files: SegmentFiles,
    next: Option<Offset>,
    epochs: &mut LeaderEpochs,
) -> io::Result<LoadedSegment> {
    let LogLocation { env, dir, config } = place;
    let log = env.disk().open(&segment_path(dir, base, FileKind::Log), Open::Existing)?;
    let file_bytes = log.len()?;
    let below = Some(Offset(known.recovery_point.0 - 1));
    let mut entry = entry(env, dir, base, files, below, &log, true).await?;

    let mut segment = LoadedSegment {
        file_bytes,
        end: entry.start,
        certain_end: entry.start,
        first_timestamp_ms: first_timestamp(&log, file_bytes).await?,
        ..LoadedSegment::empty(base)
    };
    let mut scanner =
        BatchScanner::thorough(log, entry.position, file_bytes.min(SEGMENT_BYTES_MAX));

    segment.flaw = loop {
        let batch = match scanner.header().await? {
            Step::Batch(batch) => batch,
            Step::End => break None,
            Step::Invalid(error) => break Some(Flaw::Corrupt(error)),
        };

        // A follower of a compacted log may begin a segment below its first batch.
        let end = segment.end;
        let is_first = scanner.at() == entry.position;
        let misplaced = out_of_place(&batch, base, end)
            .or_else(|| batch::lost_batches(known, &batch, end).filter(|_| !is_first))
            .or_else(|| batch::older_leader(known, &batch, epochs));
        if misplaced.is_some() {
            break misplaced;
        }
        if batch::may_have_flipped_offset(known, &batch, end)
            && !is_gap_confirmed(&mut scanner, known, base, &batch, next).await?
        {
            break Some(batch::unexpected_offset(&batch, end));
        }

        if let Err(error) = scanner.verify(&batch).await? {
            let awaits_repair = batch::was_synced(known, &batch)
                && following_offset(&mut scanner, &batch, next).await? == Some(batch.next_offset());
            if !awaits_repair {
                break Some(Flaw::Corrupt(error));
            }
            segment.has_corrupt_batch = true;
        }

        // The next start trusts an entry below the recovery point. A power loss could keep a new one in
        // the offset index, and take its timestamp from the time index.
        let is_indexed = entry.last.is_some() && batch.last_offset() < known.recovery_point;
        let interval_bytes = if is_indexed { u32::MAX } else { config.index_interval_bytes };
        entry.take(&batch, base, scanner.at(), interval_bytes);
        learn_epoch(&batch, epochs, known.epoch_max);

        segment.certain_end = if batch.base_offset() > end { end } else { batch.next_offset() };
        segment.end = batch.next_offset();
        scanner.skip(&batch);
    };

    segment.size = scanner.at();
    segment.scanned_bytes = segment.size - entry.position;
    segment.index = entry.index;
    segment.index.add_time();
    Ok(segment)
}

/// Whether what follows the batch at the scanner's position shows that its offset is right. `base` is
/// that of its segment, and `next` that of the following one.
///
/// A batch that the scan is going to cut confirms nothing. The next opening would not find it, and
/// would cut a batch that this opening has reported as durable.
async fn is_gap_confirmed<F: File>(
    scanner: &mut BatchScanner<F>,
    known: &LogFacts,
    base: Offset,
    batch: &BatchHeader,
    next: Option<Offset>,
) -> io::Result<bool> {
    let position = scanner.at();
    let end = batch.next_offset();
    scanner.skip(batch);

    let is_confirmed = match scanner.header().await? {
        Step::Batch(following) => {
            out_of_place(&following, base, end).is_none()
                && batch::lost_batches(known, &following, end).is_none()
                && following.leader_epoch() >= batch.leader_epoch()
                && (batch::was_synced(known, &following)
                    || scanner.verify(&following).await?.is_ok())
        }
        Step::End => next >= Some(end),
        Step::Invalid(_) => false,
    };
    scanner.seek(position);

    Ok(is_confirmed)
}

/// Where the log goes on after the batch at the scanner's position. `next` is the base of the
/// following segment.
async fn following_offset<F: File>(
    scanner: &mut BatchScanner<F>,
    batch: &BatchHeader,
    next: Option<Offset>,
) -> io::Result<Option<Offset>> {
    let position = scanner.at();
    scanner.skip(batch);
    let following = match scanner.header().await? {
        Step::Batch(following) => Some(following.base_offset()),
        Step::End => next,
        Step::Invalid(_) => None,
    };
    scanner.seek(position);

    Ok(following)
}

/// Reads the epochs, up to `max`, of the batches in `log` that begin below `end`. A batch outside the
/// offsets of its `segment` is damaged, so its epoch is ignored.
pub(super) async fn learn_epochs<F: File>(
    log: &F,
    segment: Range<Offset>,
    end: Offset,
    max: LeaderEpoch,
    epochs: &mut LeaderEpochs,
) -> io::Result<()> {
    let mut scanner = BatchScanner::new(log.clone(), 0, log.len()?);
    let mut found_end = segment.start;
    while let Step::Batch(batch) = scanner.header().await? {
        let is_beyond = batch.base_offset() >= end || batch.last_offset() >= segment.end;
        if is_beyond || out_of_place(&batch, segment.start, found_end).is_some() {
            break;
        }
        learn_epoch(&batch, epochs, max);
        found_end = batch.next_offset();
        scanner.skip(&batch);
    }
    Ok(())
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
async fn entry(
    env: &DynEnv,
    dir: &Path,
    base: Offset,
    files: SegmentFiles,
    below: Option<Offset>,
    log: &DynFile,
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
