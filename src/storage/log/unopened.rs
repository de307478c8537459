//! Looks for intact batches behind damage, before recovery decides whether it may cut a log there.

use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::env::Env;
use crate::env::disk::Disk;
use crate::log::active_segment::ActiveSegment;
use crate::log::epochs::LeaderEpochs;
use crate::log::read::LogView;
use crate::log::segment::{ClosedSegment, FileKind, parse_name};
use crate::log::segments::Segments;
use crate::log::verify::{Expected, Piece, SegmentVerifier, UNKNOWN_END};
use crate::types::Offset;

pub(crate) struct UnopenedLog<E: Env> {
    /// All segments count as closed ones.
    segments: Segments<E>,
    /// Ascending.
    bases: Vec<Offset>,
    has_gaps: bool,
}

impl<E: Env> UnopenedLog<E> {
    /// Lists the segments in `dir`, and changes nothing. With `has_gaps`, offsets may be missing
    /// between batches.
    pub fn list(env: &E, dir: &Path, has_gaps: bool) -> io::Result<UnopenedLog<E>> {
        let entries = env.disk().list(dir)?;
        let files = entries.iter().filter_map(|entry| parse_name(&entry.name));
        let mut bases: Vec<Offset> = files
            .filter(|(base, kind)| *kind == FileKind::Log && *base < UNKNOWN_END)
            .map(|(base, _)| base)
            .collect();
        bases.sort_unstable();

        let closed = bases.iter().map(|base| ClosedSegment::found(*base)).collect();
        let active = ActiveSegment::new(UNKNOWN_END, 0);
        let segments = Segments::new(env, dir, closed, active, Arc::default());
        Ok(UnopenedLog { segments, bases, has_gaps })
    }

    /// Whether an intact batch lies at or after `position` of the segment at `base`, or in a later one.
    pub async fn has_intact_batch_from(&self, base: Offset, position: u64) -> io::Result<bool> {
        for &segment in self.bases.iter().filter(|segment| **segment >= base) {
            let mut verifier = self.verifier(segment)?;
            while let Some(piece) = verifier.next_piece().await? {
                let is_behind = segment > base || verifier.position() > position;
                if is_behind && matches!(piece, Piece::Batch(_)) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    fn verifier(&self, base: Offset) -> io::Result<SegmentVerifier<E>> {
        let view = self.view();
        let segment = base..view.segment_for(base).end;
        let epochs = LeaderEpochs::default();
        let expected = Expected { log_start: Offset(0), segment, has_gaps: self.has_gaps, epochs };
        SegmentVerifier::new(view, expected)
    }

    fn view(&self) -> LogView<E> {
        self.segments.view(UNKNOWN_END, [UNKNOWN_END; 2])
    }
}
