//! Checks `leader-epoch-checkpoint`. One wrong digit in it would make followers truncate their logs.
//!
//! A file with its recorded checksum is right. Any other may have been written by Kafka, or just
//! before a crash. So it is compared with the batches on both sides of each entry. No checksum covers
//! the epoch of a batch either, so one batch alone never overrules a file without a checksum.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;

use super::listing::SegmentFiles;
use super::{CheckpointState, Opening};
use crate::env::Env;
use crate::log::active_segment::ActiveSegment;
use crate::log::checkpoint::LEADER_EPOCH_FILE;
use crate::log::checksums::{self, LogChecksums};
use crate::log::epochs::LeaderEpochs;
use crate::log::index_check::warn_rebuilt;
use crate::log::read::ReadError;
use crate::log::segment::ClosedSegment;
use crate::log::segments::Segments;
use crate::types::Offset;

/// So many of the newest entries are compared if a log has never had a checksum. That is true of
/// all logs after an upgrade, and followers truncate by the newest entries.
const UNRECORDED_ENTRIES_COMPARED: usize = 4;

/// Why the file is compared with the batches.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Doubt {
    WrongChecksum,
    /// Kafka may have begun such a file after the first batches of its log.
    NoChecksum,
}

impl<E: Env> Opening<'_, E> {
    /// The entries of the file. There are none if the batches contradict them.
    pub(super) async fn checked_epochs(
        &self,
        mut in_file: LeaderEpochs,
        recorded: &LogChecksums,
        segments: &[(Offset, SegmentFiles)],
    ) -> io::Result<LeaderEpochs> {
        if checksums::of_epochs(&in_file) == recorded.epochs {
            return Ok(in_file);
        }

        let is_wrong = if recorded.epochs.is_some() {
            // An earlier start would pass for lost segments.
            in_file.truncate_start(segments[0].0);
            self.contradicting_batches(&in_file, Doubt::WrongChecksum, segments).await? > 0
        } else {
            self.contradicting_batches(&in_file, Doubt::NoChecksum, segments).await? > 1
        };
        if is_wrong {
            warn_rebuilt(&self.dir.join(LEADER_EPOCH_FILE));
            in_file.clear();
        }
        Ok(in_file)
    }

    async fn contradicting_batches(
        &self,
        epochs: &LeaderEpochs,
        doubt: Doubt,
        segments: &[(Offset, SegmentFiles)],
    ) -> io::Result<usize> {
        // After a crash the file is only valid below the recovery point. After a clean stop it is
        // valid as a whole, and the metadata log ends far above that point.
        let CheckpointState { recovery_point, durable_end, clean_shutdown, .. } = self.known;
        let beyond = Offset(i64::MAX);
        let (known_end, end) = match clean_shutdown {
            true => (recovery_point.max(durable_end), beyond),
            false => (recovery_point, recovery_point),
        };
        let valid = self.known.log_start.max(segments[0].0)..end;
        let entries_max = match doubt {
            Doubt::WrongChecksum => usize::MAX,
            Doubt::NoChecksum => UNRECORDED_ENTRIES_COMPARED,
        };
        let mut offsets = VecDeque::from([Offset(known_end.0 - 1)]);
        for entry in epochs.entries().iter().rev().take(entries_max) {
            offsets.extend([entry.start, Offset(entry.start.0 - 1)]);
        }
        offsets.retain(|offset| valid.contains(offset));

        // The end of the log is not known yet, so all segments are read as closed ones.
        let closed = segments.iter().map(|(base, _)| ClosedSegment::found(*base)).collect();
        let active = ActiveSegment::new(beyond, self.now_ms);
        let view = Segments::new(&self.env, self.dir, closed, active, Arc::default())
            .view(beyond, [beyond; 2]);

        let mut contradicting = BTreeSet::new();
        while let Some(offset) = offsets.pop_front() {
            let segment = view.segment_for(offset);
            let (log, size) = view.open_log(&segment)?;
            let batch = match view.position(&segment, &log, size, offset).await {
                Ok(Some((_, batch))) if batch.base_offset() < end => batch,
                Err(ReadError::Io(error)) => return Err(error),
                Ok(_) | Err(_) => continue,
            };

            let found = batch.leader_epoch();
            let is_possible = (0..=self.epoch_max().0).contains(&found.0);
            let stated = epochs.epoch_for_offset(offset.max(batch.base_offset()));
            let must_cover = doubt == Doubt::WrongChecksum && !epochs.entries().is_empty();
            if is_possible && stated.map_or(must_cover, |stated| stated != found) {
                // A wrong entry also contradicts a neighbour of the batch, and a wrong batch does not.
                if contradicting.is_empty() {
                    let neighbours = [Offset(batch.base_offset().0 - 1), batch.next_offset()];
                    offsets.extend(neighbours.into_iter().filter(|offset| valid.contains(offset)));
                }
                contradicting.insert(batch.base_offset());
            }
        }
        Ok(contradicting.len())
    }
}
