//! Looks for intact batches behind damage, before recovery decides whether it may cut a log there.

use std::io;
use std::path::Path;
use std::sync::Arc;

use ottla_base::env::erased::DynEnv;
use ottla_base::types::Offset;

use crate::log::active_segment::ActiveSegment;
use crate::log::epochs::LeaderEpochs;
use crate::log::segment::ClosedSegment;
use crate::log::segments::Segments;
use crate::log::verify::{Expected, Piece, SegmentVerifier, UNKNOWN_END};

/// The segments at `bases`, for reads before the end of the log is known. All count as closed ones.
pub(super) fn segments_of_unknown_end(env: &DynEnv, dir: &Path, bases: &[Offset]) -> Segments {
    let possible = bases.iter().copied().filter(|base| *base < UNKNOWN_END);
    let closed = possible.map(ClosedSegment::found).collect();
    Segments::new(env, dir, closed, ActiveSegment::new(UNKNOWN_END, 0), Arc::default())
}

/// Whether an intact batch lies at or after `position` of the first of the segments at `bases`, or in
/// a later one. With `has_gaps`, offsets may be missing between batches.
pub(super) async fn has_intact_batch_from(
    env: &DynEnv,
    dir: &Path,
    has_gaps: bool,
    bases: &[Offset],
    position: u64,
) -> io::Result<bool> {
    let base = bases[0];
    let segments = segments_of_unknown_end(env, dir, bases);

    for at in bases.iter().copied().filter(|at| *at < UNKNOWN_END) {
        let view = segments.view(UNKNOWN_END, [UNKNOWN_END; 2]);
        let segment = at..view.segment_for(at).end;
        let epochs = LeaderEpochs::default();
        let expected = Expected { log_start: Offset(0), segment, has_gaps, epochs };

        let mut verifier = SegmentVerifier::new(view, expected)?;
        while let Some(piece) = verifier.next_piece().await? {
            if matches!(piece, Piece::Batch(_)) && (at > base || verifier.position() > position) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}
