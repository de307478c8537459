//! Whether a batch can follow the one before it. No checksum covers its offset or its epoch.

use ottla_base::types::{LeaderEpoch, Offset};
use ottla_protocol::records::batch::BatchHeader;

use crate::log::epochs::LeaderEpochs;
use crate::log::recovery::facts::{Flaw, LastStop, LogFacts, Writer};

/// Checks that the batch lies behind `end`, and within reach of the indexes of the segment at `base`.
pub fn out_of_place(batch: &BatchHeader, base: Offset, end: Offset) -> Option<Flaw> {
    let first = batch.base_offset();
    if first < end.max(base) {
        return Some(misplaced(batch, format!("a batch at offset {first} after offset {end}")));
    }

    let last = batch.last_offset();
    let is_too_far = last.0 - base.0 > i64::from(i32::MAX);
    is_too_far.then(|| misplaced(batch, format!("a batch up to offset {last} in segment {base}")))
}

/// A power loss may keep a later page of a file and not an earlier one, where a truncated batch
/// then shows again. So above the recovery point a gap means that batches were lost. Below it, the
/// gap is older than the crash, and a read reports it.
pub fn lost_batches(known: &LogFacts, batch: &BatchHeader, expected: Offset) -> Option<Flaw> {
    let first = batch.base_offset();
    let is_lost = first > expected && first >= known.recovery_point && !known.may_have_gaps();
    is_lost.then(|| unexpected_offset(batch, expected))
}

/// A follower truncates, appends a batch of the new leader, and loses power before the truncation
/// is durable. The removed batches then follow the new one, with their older epoch. Kafka does not
/// compare the epochs of its batches, and goes on writing behind such a batch.
pub fn older_leader(known: &LogFacts, batch: &BatchHeader, epochs: &LeaderEpochs) -> Option<Flaw> {
    if known.writer == Writer::Kafka {
        return None;
    }

    let LeaderEpoch(epoch) = batch.leader_epoch();
    let LeaderEpoch(latest) = epochs.latest()?;

    let is_removed = epoch < latest && batch.base_offset() >= known.recovery_point;
    is_removed
        .then(|| misplaced(batch, format!("a batch of leader epoch {epoch} after epoch {latest}")))
}

/// Whether one flipped bit explains the gap before the batch, and no checkpoint confirms its
/// offset. Unless what follows the batch does, the log would go on at a wrong offset for good.
pub fn may_have_flipped_offset(known: &LogFacts, batch: &BatchHeader, expected: Offset) -> bool {
    let first = batch.base_offset();
    let is_doubtful = (first.0 ^ expected.0).count_ones() == 1
        && first > expected.max(known.log_start)
        && batch.next_offset() > known.recovery_point;

    // Where gaps are normal, only the known end of the log contradicts one.
    let fits_known_end = known.stop == LastStop::Clean
        && expected.plus(batch.offset_count().into()) == known.recovery_point;
    is_doubtful && (!known.may_have_gaps() || fits_known_end)
}

/// Whether a wrong checksum of the batch is damage, and no torn write. The batch then stays in the
/// log for its repair, if what follows it confirms its length and its offsets.
pub fn was_synced(known: &LogFacts, batch: &BatchHeader) -> bool {
    batch.next_offset() <= known.synced_end
}

pub fn unexpected_offset(batch: &BatchHeader, expected: Offset) -> Flaw {
    misplaced(batch, format!("a batch at offset {}, {expected} expected", batch.base_offset()))
}

pub fn misplaced(batch: &BatchHeader, what: String) -> Flaw {
    Flaw::Misplaced { batch: *batch, what }
}

/// An epoch above `max` is damage. Followers would truncate by it, so it is not learned.
pub fn learn_epoch(batch: &BatchHeader, epochs: &mut LeaderEpochs, max: LeaderEpoch) {
    let epoch = batch.leader_epoch();
    if (0..=max.0).contains(&epoch.0) && epochs.latest().is_none_or(|latest| latest < epoch) {
        epochs.assign(epoch, batch.base_offset());
    }
}
