//! Puts an empty segment in the place of first segments that were removed with their indexes.
//!
//! A repair works on a segment, and offsets below the first one would belong to none.

use std::io;

use ottla_base::error;

use super::listing::{LogFiles, SegmentFiles};
use super::{LoadedSegments, Opening};
use crate::env::disk::Disk;
use crate::env::{Env, FileOf};
use crate::log::atomic_write::write_atomically;
use crate::log::segment::{ClosedSegment, FileKind, segment_path};
use crate::log::write_error::WriteError;
use crate::types::{Offset, TopicId};

/// A trimmed log may start within a batch, so its new segment begins this many offsets earlier.
const BATCH_OFFSETS_MAX: i64 = 1 << 20;

impl<E: Env> Opening<'_, E> {
    /// After a clean stop the first epoch begins at the start of the log. If the first segment
    /// begins later, records are missing.
    pub(super) fn start_of(&self, loaded: &LoadedSegments<FileOf<E>>) -> Offset {
        let first_base = loaded.first_base();
        let first_epoch = loaded.epochs.entries().first().filter(|_| self.known.clean_shutdown);
        let begins = first_epoch.map_or(first_base, |first| first.start.min(first_base));
        self.known.log_start.max(begins)
    }

    /// Returns the base of the new segment, if the log needs one.
    pub(super) async fn replace_lost_start(
        &self,
        listing: &mut LogFiles,
        loaded: &mut LoadedSegments<FileOf<E>>,
    ) -> io::Result<Option<Offset>> {
        let start = self.start_of(loaded);
        let next = loaded.first_base();
        if start >= next || self.topic_id == TopicId::METADATA {
            return Ok(None);
        }

        let is_trimmed = start == self.known.log_start;
        let base = if is_trimmed { Offset((start.0 - BATCH_OFFSETS_MAX).max(0)) } else { start };

        // The lost records were written before the next segment. A later time would keep retention
        // from all segments if no copy is left, and an entry of zeros counts as none.
        let next_path = segment_path(self.dir, next, FileKind::Log);
        let written_ms = self.env.disk().modified_ms(&next_path)?.max(1);

        // In a compacted log, only an index that names a lost record tells the loss from a gap.
        let last = i32::try_from(next.0 - 1 - base.0).unwrap_or(i32::MAX);
        let time_entry = [&written_ms.to_be_bytes()[..], &last.to_be_bytes()].concat();
        let contents =
            [(FileKind::TimeIndex, &time_entry[..]), (FileKind::Index, &[]), (FileKind::Log, &[])];
        for (kind, bytes) in contents {
            let path = segment_path(self.dir, base, kind);
            write_atomically(self.env.disk(), &path, bytes).await.map_err(WriteError::into_io)?;
        }

        let path = segment_path(self.dir, base, FileKind::Log);
        error!(file = %path.display(), %next, "a segment is missing, and reads of it are refused");

        let files = SegmentFiles { log: true, index: true, time_index: true, txn_index: false };
        listing.segments.insert(base, files);
        loaded.closed.insert(0, ClosedSegment::found(base));
        Ok(Some(base))
    }
}
