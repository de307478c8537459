//! Decides on the sparse indexes of the closed segments that no scan has read, and on
//! when missing indexes are written.

use ottla_base::types::Offset;

use super::end::cut_failed_write;
use super::sync;
use crate::log::recovery::facts::{LastStop, LoadedSegment, LogFacts, LogFiles, SegmentFiles};
use crate::log::recovery::step::{FileName, Role, Step};

/// What must be read of a closed segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    AllBatches,
    /// The batches from the last entry of the offset index on.
    LastBatches,
}

/// `next` is the base of the following segment.
pub fn need(known: &LogFacts, files: SegmentFiles, next: Offset) -> Option<Need> {
    if !files.has_indexes() {
        return Some(Need::AllBatches);
    }

    // A checkpoint ends at offset 120. The next append closes the segment there, which adds the
    // largest timestamp to its time index, and the power fails before another checkpoint syncs that.
    // Retention would take the segment for older than it is.
    let may_be_closed_late = known.stop == LastStop::Crash && next == known.recovery_point;
    may_be_closed_late.then_some(Need::LastBatches)
}

/// No steps are planned for a damaged segment. Reads find its intact batches, and a repair the others.
pub fn plan(known: &LogFacts, need: Need, segment: &LoadedSegment, next: Offset) -> Vec<Step> {
    let is_usable = match need {
        // A compacted segment may end before the next one, but then it has no flaw.
        Need::AllBatches => segment.end == next || segment.flaw.is_none(),
        // A compaction has synced the indexes of a segment that ends earlier.
        Need::LastBatches => segment.end == next && !segment.has_corrupt_batch,
    };
    if !is_usable {
        return Vec::new();
    }

    let base = segment.base;
    let index = segment.index.clone();
    let mut steps = Vec::from_iter(cut_failed_write(segment, next));

    if index.is_unwritten() {
        steps.push(Step::ReplaceIndexes { base, index });
    } else {
        steps.push(Step::ExtendIndexes { base, index, role: Role::Closed });
        steps.extend(sync(known, FileName::sparse_indexes(base).into()));
    }
    steps
}

/// Takes those steps out of `steps` that must wait until the transaction indexes are right.
///
/// An operator removes `*index`, and a start rebuilds the sparse indexes, and is killed. The next
/// start would take the missing transaction index for that of a segment without aborts, and show
/// aborted records as committed. So missing sparse indexes are written last.
pub fn take_late_steps(steps: &mut Vec<Step>, files: &LogFiles) -> Vec<Step> {
    let is_late = |step: &mut Step| match step {
        Step::ReplaceIndexes { base, .. } => !files.segments[base].has_indexes(),
        _ => false,
    };
    steps.extract_if(.., is_late).collect()
}
