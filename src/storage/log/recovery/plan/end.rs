//! Decides where a log ends: by the tail of its newest segment if that is enough, or by a scan.

use std::cmp::Ordering;

use ottla_base::types::Offset;

use super::sync;
use crate::log::recovery::cut::{Cut, Evidence, Reason};
use crate::log::recovery::facts::{
    Damage, LastStop, LoadedSegment, LogFacts, LogFiles, LogKind, SegmentFiles, Syncer, Writer,
};
use crate::log::recovery::step::{FileName, Role, Step};
use crate::log::segment::FileKind;

/// More than a power loss can take, and less than the gap that a follower cannot put into one segment.
const UNSYNCED_RECORDS_MAX: i64 = 1 << 30;

/// What is read first of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FirstLook {
    /// The headers after the last index entry of the newest segment, below `limit` if there is one.
    Tail {
        limit: Option<Offset>,
    },
    Scan,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TailShape {
    /// The file ends with the last batch that was read.
    Whole,
    HasExcess,
}

/// The segments from the one of the recovery point on.
pub struct Scan {
    /// The base of the oldest segment of the log, which may not be among the scanned ones.
    pub first_base: Offset,
    /// Each of these goes on where the one before it ends. There is at least one.
    pub segments: Vec<LoadedSegment>,
    /// The segments behind the first break, which were not read.
    pub unreached: Vec<Offset>,
    pub behind: AfterLastBatch,
}

/// What follows the last valid batch of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AfterLastBatch {
    /// The search reads all that is left, so it is made only if the plan asks for it.
    NotSearched,
    NoIntactBatch,
    IntactBatch,
    /// Records of format 0 or 1.
    OldFormat,
}

#[derive(Debug, PartialEq)]
pub enum Verdict {
    Open(Vec<Step>),
    SearchBehind,
    Refuse(Damage),
}

impl Scan {
    pub fn last(&self) -> &LoadedSegment {
        self.segments.last().expect("the segment of the recovery point is scanned")
    }
}

/// What is known once the names of the segments are. Only a crash of Kafka changes anything.
///
/// Kafka truncates a log, its indexes first, and only then lowers its recovery point. Its own start
/// therefore reads the whole segment of that point, and lets the log end earlier. `synced_end`
/// stays, and protects intact batches behind a flaw.
pub fn with_segments(known: &LogFacts, files: &LogFiles) -> LogFacts {
    if (known.writer, known.stop) != (Writer::Kafka, LastStop::Crash) {
        return *known;
    }

    let at_point = files.segments.range(..=known.recovery_point).next_back();
    let recovery_point = at_point.map_or(Offset(0), |(base, _)| *base);
    LogFacts { recovery_point, durable_end: recovery_point, ..*known }
}

pub fn first_look(known: &LogFacts, newest_base: Offset) -> FirstLook {
    match known.stop {
        LastStop::Clean => FirstLook::Tail { limit: None },
        LastStop::Crash if newest_base > known.recovery_point => FirstLook::Scan,
        // Index entries above the recovery point may name batches that the crash has taken.
        LastStop::Crash => FirstLook::Tail { limit: Some(known.recovery_point) },
    }
}

/// The steps for a log that ends with `tail`. `None` if the log must be scanned.
pub fn after_tail(
    known: &LogFacts,
    tail: &LoadedSegment,
    files: SegmentFiles,
) -> Option<Vec<Step>> {
    let shape = if tail.has_excess() { TailShape::HasExcess } else { TailShape::Whole };
    let is_enough = match (known.stop, shape, tail.end.cmp(&known.recovery_point)) {
        (_, TailShape::HasExcess, _) | (_, TailShape::Whole, Ordering::Less) => false,
        (_, TailShape::Whole, Ordering::Equal) => true,
        (LastStop::Crash, TailShape::Whole, Ordering::Greater) => false,
        // A clean stop puts the recovery point of a partition at its end. Unless that entry is lost,
        // a later end comes from a corrupt header, and no checksum of the tail was verified.
        (LastStop::Clean, TailShape::Whole, Ordering::Greater) => {
            known.kind() == LogKind::Metadata || known.recovery_point == Offset(0)
        }
    };
    if !is_enough || tail.end < known.durable_end {
        return None;
    }

    let mut steps = Vec::new();
    if known.stop == LastStop::Crash && known.syncer == Syncer::Log {
        // The last process truncated, and was killed before its sync. The log looks whole, and this
        // replica reports its end. A power loss would then bring the removed records back.
        if may_be_cut_at_recovery_point(known) {
            steps.push(Step::SetLengthAgain {
                file: FileName::records(tail.base),
                bytes: tail.size,
            });
        }
        steps.extend([Step::Sync(vec![FileName::records(tail.base)]), Step::SyncDirectory]);
    }

    if tail.index.has_pending() {
        steps.push(Step::ReplaceIndexes { base: tail.base, index: tail.index.clone() });
    } else if known.stop == LastStop::Crash && (files.index || files.time_index) {
        steps.push(Step::TrimIndexes { base: tail.base, index: tail.index.clone() });

        // Nothing else syncs the trimmed indexes until their next entry. After a second power loss
        // they would get their old length back, and name records that the first one has taken.
        let kinds = [(FileKind::Index, files.index), (FileKind::TimeIndex, files.time_index)];
        let existing = kinds.into_iter().filter(|(_, exists)| *exists);
        let names = existing.map(|(kind, _)| FileName::live(tail.base, kind));
        steps.extend(sync(known, names.collect()));
    }
    Some(steps)
}

/// How many of the segments at `bases` lie wholly below the recovery point, and are not scanned.
pub fn unscanned_count(known: &LogFacts, bases: &[Offset]) -> usize {
    bases.partition_point(|base| *base <= known.recovery_point).saturating_sub(1)
}

/// A sync fails, and the kernel marks the pages as clean although the disk lacks them. A scan of the
/// cache would find intact batches, this replica would acknowledge them, and a power loss would take
/// them. So the segments at `bases` are synced, and then read from the device.
pub fn before_scan(known: &LogFacts, bases: &[Offset]) -> Vec<Step> {
    let files = bases.iter().copied().map(FileName::records).collect();
    let drops = bases.iter().copied().map(Step::DropCache);
    sync(known, files).into_iter().chain(drops).collect()
}

/// Whether the log goes on with the segment at `base`.
pub fn continues(known: &LogFacts, before: &LoadedSegment, base: Offset) -> bool {
    match base.cmp(&before.end) {
        // Bytes after the last batch do no harm here. A failed write or `SetLengthAgain` has left them.
        Ordering::Equal => true,
        // A power loss has undone the removal of a segment, whose offsets were written again.
        Ordering::Less => false,
        Ordering::Greater if before.flaw.is_some() => false,
        Ordering::Greater => match known.writer {
            Writer::Ottla => is_compacted_gap(known, before.end, base),
            // Kafka compacts above its recovery point, and notes that only after the whole
            // cleaning. Its followers begin a segment at the first batch behind a gap. It also goes
            // on writing behind any gap that its own recovery has found.
            Writer::Kafka => true,
        },
    }
}

/// Whether compaction explains a gap between two segments. If not, a power loss has taken the end of
/// the first, or whole segments, and other replicas may have these records.
fn is_compacted_gap(known: &LogFacts, from: Offset, to: Offset) -> bool {
    let is_cleaned = known.cleaned_end.is_some_and(|end| to <= end);
    let is_no_loss =
        known.stop == LastStop::Clean || is_cleaned || to.0 - from.0 > UNSYNCED_RECORDS_MAX;
    known.has_gaps && is_no_loss
}

pub fn after_scan(known: &LogFacts, scan: &Scan) -> Verdict {
    let last = scan.last();
    if scan.behind == AfterLastBatch::OldFormat {
        let what = "records of format 0 or 1, which only Kafka reads".to_owned();
        return Verdict::Refuse(Damage { what, ..damage_after(last) });
    }

    // The metadata log may end below its snapshot, which it then takes for its start. But a flaw
    // below that point is in synced bytes.
    let needed_end = match last.flaw {
        Some(_) => known.durable_end.max(known.recovery_point),
        None => known.durable_end,
    };
    if known.lacks_records(last.end, needed_end) {
        return Verdict::Refuse(damage_after(last));
    }

    if !last.has_excess() && scan.unreached.is_empty() {
        return Verdict::Open(steps_after_scan(known, scan, None));
    }

    let may_be_synced = last.certain_end < known.synced_end && known.log_start < known.synced_end;
    let reason = match (may_be_synced, scan.behind) {
        (false, _) => Reason::Unsynced,
        (true, AfterLastBatch::NotSearched) => return Verdict::SearchBehind,
        (true, AfterLastBatch::NoIntactBatch) => Reason::CorruptEnd,
        // A sector decays in a synced batch, and the node crashes before the next checkpoint. A cut
        // would take the acknowledged batches behind it, of which this may be the last copy.
        (true, AfterLastBatch::IntactBatch | AfterLastBatch::OldFormat) => {
            return Verdict::Refuse(damage_after(last));
        }
    };
    let cut = Cut { reason, evidence: Some(Evidence::of(last)), segments: scan.unreached.clone() };
    Verdict::Open(steps_after_scan(known, scan, Some(cut)))
}

fn steps_after_scan(known: &LogFacts, scan: &Scan, last_cut: Option<Cut>) -> Vec<Step> {
    let mut steps = Vec::from_iter(last_cut.map(|cut| Step::Cut(Box::new(cut))));
    let mut extended = Vec::new();

    for (at, segment) in scan.segments.iter().enumerate() {
        let next = scan.segments.get(at + 1).map(|next| next.base);
        steps.extend(next.and_then(|next| cut_failed_write(segment, next)));

        let base = segment.base;
        let index = segment.index.clone();
        if base < known.recovery_point && index.has_pending() && index.is_unwritten() {
            // The next start trusts the entries below the recovery point if both files exist. A power
            // loss during a write in place could leave it a torn file.
            steps.push(Step::ReplaceIndexes { base, index });
        } else {
            let role = if next.is_some() { Role::Closed } else { Role::Active };
            steps.push(Step::ExtendIndexes { base, index, role });
            extended.extend(FileName::sparse_indexes(base));
        }
    }

    steps.extend(make_lengths_durable(known, &scan.segments));

    // A file that this start has created is empty after a power loss, beside an old one with entries.
    // The next start would trust the pair below the recovery point.
    steps.extend(sync(known, extended));
    steps.extend(make_names_durable(known, scan.first_base));
    steps
}

/// The cut of the bytes after the last batch of a closed segment, if the segment at `next` goes on there.
pub(super) fn cut_failed_write(segment: &LoadedSegment, next: Offset) -> Option<Step> {
    let cut = || Cut {
        reason: Reason::FailedWrite { next },
        evidence: Some(Evidence::of(segment)),
        segments: Vec::new(),
    };
    (segment.has_excess() && segment.end == next).then(|| Step::Cut(Box::new(cut())))
}

/// A sync fails, so the disk has an older length of a file than the cache. The missing part reads as
/// zeroes, and a batch that ends in zeroes looks valid. It is acknowledged, and a power loss then
/// takes its end. Records that may have been acknowledged are not written again, but their length is.
fn make_lengths_durable(known: &LogFacts, segments: &[LoadedSegment]) -> Vec<Step> {
    let is_doubtful = |segment: &LoadedSegment| match segment.end.cmp(&known.recovery_point) {
        _ if segment.size == 0 => false,
        Ordering::Greater => true,
        Ordering::Equal => may_be_cut_at_recovery_point(known),
        // A crash within the step leaves one more byte, which would pass for damage here.
        Ordering::Less => false,
    };

    let mut steps = Vec::new();
    let mut files = Vec::new();
    for (at, segment) in segments.iter().enumerate() {
        // Before a gap, that byte would pass for a torn batch, and cost all later segments.
        let precedes_gap = segments.get(at + 1).is_some_and(|next| next.base > segment.end);
        if precedes_gap || !is_doubtful(segment) {
            continue;
        }

        let file = FileName::records(segment.base);
        steps.push(Step::SetLengthAgain { file: file.clone(), bytes: segment.size });
        files.push(file);
    }

    steps.extend(sync(known, files));
    steps
}

/// The last process may have been killed before it synced the name of a new segment, or a removal.
/// If no checkpoint covers a record of the log, the same holds for the log itself.
fn make_names_durable(known: &LogFacts, first_base: Offset) -> Vec<Step> {
    match known.syncer {
        Syncer::Owner => Vec::new(),
        Syncer::Log if known.recovery_point > first_base => vec![Step::SyncDirectory],
        Syncer::Log => {
            vec![Step::Sync(vec![FileName::topic_id()]), Step::SyncParent, Step::SyncDirectory]
        }
    }
}

/// Whether a truncation can end exactly at the recovery point. A partition first moves its recovery
/// point below the cut, so it cannot. The metadata log's point is its snapshot, which never moves back.
fn may_be_cut_at_recovery_point(known: &LogFacts) -> bool {
    known.kind() == LogKind::Metadata
}

fn damage_after(last: &LoadedSegment) -> Damage {
    let what = match &last.flaw {
        Some(flaw) => flaw.to_string(),
        None => {
            format!("the records end here, and no {} continues them", FileName::records(last.end))
        }
    };
    Damage { offset: last.end, segment: last.base, position: last.size, what }
}
