//! Compares the manifest that a new leader finds with its log, and decides which of them gives way. Pure.
//!
//! **Invariant.** A gap between the store and the disk proves nothing. The start of a tiered log passes records only
//! for retention or DeleteRecords.

use std::ops::Range;

use ottla_base::types::{LeaderEpoch, Offset};

use super::manifest::Manifest;
use crate::log::epochs::LeaderEpochs;

#[derive(Clone, Debug)]
pub struct LeaderLog<'a> {
    pub epoch: LeaderEpoch,
    /// On the disk.
    pub offsets: Range<Offset>,
    pub epochs: &'a LeaderEpochs,
    pub is_tiered: bool,
    /// Retention or DeleteRecords lets go of the records below.
    pub deleted_end: Offset,
    /// Its batch at this offset is not that of the store, whatever their epochs say.
    pub diverges_at: Option<Offset>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Reconciled {
    /// The leader swaps this manifest in. It lacks the records from `cut_at` on, where the log has others.
    Claim { next: Manifest, cut_at: Option<Offset> },
    /// The log is a prefix of what the store has, and goes on at this offset.
    LogBehind(Offset),
    /// Neither has these records, and nothing says that they were deleted.
    Gap(Range<Offset>),
}

pub fn reconcile(found: &Manifest, log: &LeaderLog<'_>) -> Reconciled {
    let Range { start, end } = log.offsets;
    let is_one_log = found.is_tiered && log.is_tiered;
    if is_one_log && found.end < start && log.deleted_end < start {
        return Reconciled::Gap(found.end..start);
    }

    let has_written =
        log.epochs.entries().last().is_some_and(|last| last.epoch == log.epoch && last.start < end);
    let is_prefix = start == end || found.common_end((start, end), log.epochs) >= end;
    if is_one_log && end < found.end && is_prefix && !has_written && log.diverges_at.is_none() {
        return Reconciled::LogBehind(found.end);
    }

    let mut next = found.next();
    if found.is_rebuilt() {
        next.compacted_to = found.end;
        // Its start is a guess, for which the disk must not delete records.
        if !log.is_tiered || start < found.start {
            next.restart_at(start);
        }
    }

    let diverges_at = log.diverges_at.filter(|offset| *offset < next.end);
    if let Some(offset) = diverges_at {
        next.truncate(offset);
    }
    let cut_at = next.claim(log.epoch, (start, end), log.epochs).or(diverges_at);
    if cut_at.is_some() && next.end < start {
        next.restart_at(start);
    }
    next.raise_start(if is_one_log { log.deleted_end.min(start) } else { start });
    next.is_tiered = log.is_tiered;
    Reconciled::Claim { next, cut_at }
}
