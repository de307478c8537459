//! Collects the intact batches of a segment that another replica needs for its repair.

use std::io;
use std::ops::Range;

use ottla_base::env::Branches;
use ottla_base::limits::bound::Bound;
use ottla_base::types::Offset;

use super::{Piece, SegmentVerifier};
use crate::log::patch::Excerpt;

impl SegmentVerifier {
    /// The first intact batches of `offsets`, up to a hole or to the end of the segment. `on_hole`
    /// is called for each hole that the read meets, also for one before `offsets`.
    pub async fn read_excerpt(
        &mut self,
        offsets: Range<Offset>,
        on_hole: &(dyn Fn() + Sync),
    ) -> io::Result<Excerpt> {
        let limit = offsets.end.min(self.expected.segment.end);
        let mut excerpt = Excerpt { end: offsets.start, ..Excerpt::default() };

        self.seek(offsets.start).await;
        while excerpt.end < limit
            && !self.view.env.reaches(Bound::CopyStepBytes, excerpt.batches.len())
        {
            match self.next_piece().await? {
                Some(Piece::Batch(batch)) if batch.next_offset() <= offsets.start => {}
                Some(Piece::Batch(batch)) if batch.base_offset() < limit => {
                    excerpt.batches.extend_from_slice(&batch.to_bytes());
                    excerpt.end = batch.next_offset();
                }
                Some(Piece::Batch(_)) | None => excerpt.end = limit,
                Some(Piece::Hole(hole)) => {
                    on_hole();
                    if hole.offsets.end > offsets.start {
                        break;
                    }
                }
            }
        }
        Ok(excerpt)
    }
}
