//! Decides where a log starts, and when it begins anew without records.

use ottla_base::types::Offset;

use crate::log::epochs::LeaderEpochs;
use crate::log::recovery::cut::{Cut, Evidence, Reason};
use crate::log::recovery::facts::{
    Damage, LastStop, LoadedSegment, LogFacts, LogFiles, LogKind, Writer,
};
use crate::log::recovery::step::{FileName, Step};
use crate::log::segment::FileKind;

/// A trimmed log may start within a batch, so its new segment begins this many offsets earlier.
const BATCH_OFFSETS_MAX: i64 = 1 << 20;

/// For a log that has no segment, or no directory.
pub fn without_segments(known: &LogFacts) -> Result<Vec<Step>, Damage> {
    let start = known.log_start;
    if known.lacks_records(start, known.durable_end) {
        let what = "there are no records".to_owned();
        return Err(Damage { offset: start, segment: start, position: 0, what });
    }

    Ok(vec![Step::CreateLog { start }])
}

/// The steps for a log whose records are all deleted. `None` for any other log.
///
/// A follower checkpoints a later start, and is killed before it removes its records. They may have
/// diverged from the leader's, so their producers and their epochs must go with them.
pub fn below_start(known: &LogFacts, files: &LogFiles, last: &LoadedSegment) -> Option<Vec<Step>> {
    let start = known.log_start;
    let is_deleted = last.end < start || (last.end == start && known.is_start_uncommitted);

    is_deleted.then(|| anew(known, files, Reason::BelowStart, Some(Evidence::of(last))))
}

/// For a caller that wants an empty log in the place of whatever is there.
pub fn on_request(known: &LogFacts, files: &LogFiles) -> Vec<Step> {
    anew(known, files, Reason::Requested, None)
}

fn anew(
    known: &LogFacts,
    files: &LogFiles,
    reason: Reason,
    evidence: Option<Evidence>,
) -> Vec<Step> {
    let mut steps = Vec::new();
    let segments = Vec::from_iter(files.segments.keys().copied());
    if !segments.is_empty() {
        steps.push(Step::Cut(Box::new(Cut { reason, evidence, segments })));
    }

    let snapshots = files.snapshots.iter().map(|at| FileName::live(*at, FileKind::Snapshot));
    steps.extend(snapshots.chain(files.has_epochs.then(FileName::epochs)).map(Step::Remove));
    steps.push(Step::CreateLog { start: known.log_start });
    steps
}

/// The first offset of a log whose oldest segment begins at `first_base`.
pub fn start(known: &LogFacts, first_base: Offset, epochs: &LeaderEpochs) -> Offset {
    let first_epoch = match (known.writer, known.stop) {
        // A clean stop writes the first epoch with the start of the log. If the oldest segment
        // begins later, somebody has removed records.
        (Writer::Ottla, LastStop::Clean) => epochs.entries().first(),
        // Retention may have deleted segments since the file of the epochs was written. Kafka
        // does not make up for that at its next start.
        (Writer::Ottla, LastStop::Crash) | (Writer::Kafka, _) => None,
    };

    let begins = first_epoch.map_or(first_base, |first| first.start.min(first_base));
    known.log_start.max(begins)
}

/// The base of an empty segment for the lost records between `start` and `first_base`. A repair
/// works on a segment, and offsets below the oldest one would belong to none.
pub fn lost_base(known: &LogFacts, start: Offset, first_base: Offset) -> Option<Offset> {
    if start >= first_base || known.kind() == LogKind::Metadata {
        return None;
    }

    let is_trimmed = start == known.log_start;
    Some(if is_trimmed { Offset((start.0 - BATCH_OFFSETS_MAX).max(0)) } else { start })
}

/// `next_written_ms` is when the segment at `next` was last written.
pub fn mark_lost(base: Offset, next: Offset, next_written_ms: i64) -> Vec<Step> {
    // The lost records were written before the next segment. A later time would keep retention from
    // all segments if no copy is left, and an entry of zeros counts as none.
    let timestamp_ms = next_written_ms.max(1);

    // In a compacted log, only an index that names a lost record tells the loss from a gap.
    let last = i32::try_from(next.0 - 1 - base.0).unwrap_or(i32::MAX);
    let time_index = [&timestamp_ms.to_be_bytes()[..], &last.to_be_bytes()].concat();

    // Without the durable name, a power loss would leave indexes whose loss is reported once more.
    vec![Step::MarkMissing { base, time_index: Some(time_index) }, Step::SyncDirectory]
}
