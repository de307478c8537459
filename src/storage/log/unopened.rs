//! Looks for intact batches behind damage, before recovery decides whether it may cut a log there.

use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::env::Env;
use crate::env::disk::Disk;
use crate::log::active_segment::ActiveSegment;
use crate::log::epochs::LeaderEpochs;
use crate::log::segment::{ClosedSegment, FileKind, parse_name};
use crate::log::segments::Segments;
use crate::log::verify::{Expected, Piece, SegmentVerifier, UNKNOWN_END};
use crate::types::Offset;

/// Whether an intact batch lies at or after `position` of the segment at `base`, or in a later one.
/// With `has_gaps`, offsets may be missing between batches.
pub(crate) async fn has_intact_batch_from<E: Env>(
    env: &E,
    dir: &Path,
    has_gaps: bool,
    base: Offset,
    position: u64,
) -> io::Result<bool> {
    let entries = env.disk().list(dir)?;
    let files = entries.iter().filter_map(|entry| parse_name(&entry.name));
    let logs =
        files.filter(|(at, kind)| *kind == FileKind::Log && (base..UNKNOWN_END).contains(at));
    let mut bases = Vec::from_iter(logs.map(|(at, _)| at));
    bases.sort_unstable();

    // All segments count as closed ones.
    let closed = bases.iter().copied().map(ClosedSegment::found).collect();
    let active = ActiveSegment::new(UNKNOWN_END, 0);
    let segments = Segments::new(env, dir, closed, active, Arc::default());

    for at in bases {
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
