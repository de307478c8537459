//! Decides whether `leader-epoch-checkpoint` is believed. One wrong digit in it would make followers
//! truncate their logs.
//!
//! A file with its recorded checksum is right. Any other may have been written by Kafka, or just
//! before a crash. So it is compared with the batches on both sides of each entry. No checksum covers
//! the epoch of a batch either, so one batch alone never overrules a file without a checksum.

use std::ops::Range;

use ottla_base::types::Offset;
use ottla_protocol::records::batch::BatchHeader;

use crate::log::checksums::{self, LogChecksums};
use crate::log::epochs::LeaderEpochs;
use crate::log::recovery::facts::{LastStop, LogFacts};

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

/// Asks for batches one by one, and counts those that contradict the file.
pub struct Comparison {
    in_file: LeaderEpochs,
    doubt: Doubt,
    /// The offsets for which the file speaks.
    valid: Range<Offset>,
    /// The offsets whose batches are still to be read, the next one last.
    wanted: Vec<Offset>,
    /// The base offsets of the batches that contradict the file.
    contradicting: Vec<Offset>,
}

impl Comparison {
    /// `None` if the file has its recorded checksum.
    pub fn begin(
        known: &LogFacts,
        in_file: &LeaderEpochs,
        recorded: &LogChecksums,
        first_base: Offset,
    ) -> Option<Comparison> {
        if checksums::of_epochs(in_file) == recorded.epochs {
            return None;
        }

        let mut in_file = in_file.clone();
        let (doubt, entries_max) = if recorded.epochs.is_some() {
            // A wrong digit may give the first epoch an earlier start, which would pass for lost segments.
            in_file.truncate_start(first_base);
            (Doubt::WrongChecksum, usize::MAX)
        } else {
            (Doubt::NoChecksum, UNRECORDED_ENTRIES_COMPARED)
        };

        let (known_end, valid_end) = match known.stop {
            // The file is valid as a whole, and the metadata log ends far above its recovery point.
            LastStop::Clean => (known.recovery_point.max(known.durable_end), Offset(i64::MAX)),
            LastStop::Crash => (known.recovery_point, known.recovery_point),
        };
        let valid = known.log_start.max(first_base)..valid_end;

        let mut wanted = vec![Offset(known_end.0 - 1)];
        for entry in in_file.entries().iter().rev().take(entries_max) {
            wanted.extend([entry.start, Offset(entry.start.0 - 1)]);
        }
        wanted.retain(|offset| valid.contains(offset));
        wanted.reverse();

        Some(Comparison { in_file, doubt, valid, wanted, contradicting: Vec::new() })
    }

    pub fn next_offset(&mut self) -> Option<Offset> {
        self.wanted.pop()
    }

    /// `batch` is the first one that ends after `offset`.
    pub fn on_batch(&mut self, known: &LogFacts, offset: Offset, batch: &BatchHeader) {
        let found = batch.leader_epoch();
        let is_possible = (0..=known.epoch_max.0).contains(&found.0);
        if !is_possible || batch.base_offset() >= self.valid.end {
            return;
        }

        let is_contradicted = match self.in_file.epoch_for_offset(offset.max(batch.base_offset())) {
            Some(stated) => stated != found,
            None => self.doubt == Doubt::WrongChecksum && !self.in_file.entries().is_empty(),
        };
        if !is_contradicted || self.contradicting.contains(&batch.base_offset()) {
            return;
        }

        // A wrong entry also contradicts a neighbour of the batch, and a wrong batch does not.
        if self.contradicting.is_empty() {
            let neighbours = [Offset(batch.base_offset().0 - 1), batch.next_offset()];
            self.wanted.extend(neighbours.into_iter().filter(|at| self.valid.contains(at)));
        }
        self.contradicting.push(batch.base_offset());
    }

    /// The entries that are believed. `None` if the batches overrule the file.
    pub fn finish(self) -> Option<LeaderEpochs> {
        let tolerated = match self.doubt {
            Doubt::WrongChecksum => 0,
            Doubt::NoChecksum => 1,
        };
        (self.contradicting.len() <= tolerated).then_some(self.in_file)
    }
}

/// The offset below which the batches must tell their epochs. `None` if the file covers the log.
///
/// The first entry begins later if compaction has removed the first records. It also does if the
/// start of the log had risen, and a crash has undone that.
pub fn unknown_end(known: &LogFacts, in_file: &LeaderEpochs, first_base: Offset) -> Option<Offset> {
    match in_file.entries().first() {
        None => Some(Offset(i64::MAX)),
        Some(first) => (first.start > known.log_start.max(first_base)).then_some(first.start),
    }
}

/// The epochs of the batches below `unknown_end`, and then those of the file. `None` if the batches
/// add nothing, or cannot precede the file.
pub fn joined(mut of_batches: LeaderEpochs, in_file: &LeaderEpochs) -> Option<LeaderEpochs> {
    let first = in_file.entries().first();
    let can_precede = first.is_none_or(|first| of_batches.check_follows(first.epoch).is_ok());
    if of_batches.entries().is_empty() || !can_precede {
        return None;
    }

    for entry in in_file.entries() {
        of_batches.assign(entry.epoch, entry.start);
    }
    Some(of_batches)
}

/// The epochs with which a scan begins. `synced` are those of the file below the recovery point.
///
/// The recovery point rises with the start of the log, without a checkpoint of the epochs. The file
/// may then name an epoch that wrote nothing, and the scan would take the batches of an older epoch
/// for removed ones. But all records that are left are scanned, and tell their own epochs.
pub fn before_scan(known: &LogFacts, synced: &LeaderEpochs, first_base: Offset) -> LeaderEpochs {
    let is_scanned_whole = known.log_start.max(first_base) >= known.recovery_point;
    if is_scanned_whole { LeaderEpochs::default() } else { synced.clone() }
}
