//! Decides which producer snapshots are believed, and which are written again.

use ottla_base::types::Offset;

use super::sync;
use crate::log::recovery::facts::{LastStop, LogFacts};
use crate::log::recovery::step::{FileName, Step};
use crate::log::segment::FileKind;

/// How the end of the log was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reading {
    Tail,
    Scan,
}

/// The segments of a log, once its end is decided.
#[derive(Clone, Copy, Debug)]
pub struct Extent {
    pub first_base: Offset,
    pub end: Offset,
    pub reading: Reading,
}

pub struct SnapshotsPlan {
    pub steps: Vec<Step>,
    /// The snapshots that may be read, ascending.
    pub usable: Vec<Offset>,
    /// From here on, transaction indexes and the snapshots of rolls come from the batches.
    pub rewrite_from: Option<Offset>,
}

/// `snapshots` are those in the directory, ascending.
pub fn plan(known: &LogFacts, extent: Extent, snapshots: &[Offset]) -> SnapshotsPlan {
    let synced_end = synced_end(known, extent.end);
    let usable_end = match extent.reading {
        Reading::Tail => extent.end,
        // A follower truncates, and writes other records up to the offset of a removed snapshot. A
        // power loss brings that snapshot back. The one at the oldest segment is right in any case,
        // because it was synced before the older segments were deleted.
        Reading::Scan => extent.end.min(synced_end.max(extent.first_base)),
    };

    let (usable, unusable) = snapshots.split_at(snapshots.partition_point(|at| *at <= usable_end));
    let mut steps = remove(unusable);

    // A checkpoint ends at offset 120. A roll writes its snapshot there, and the process is killed.
    // No later checkpoint knows that the file is unsynced, and retention then takes the batches.
    if known.stop == LastStop::Crash && usable.contains(&known.recovery_point) {
        steps.extend(sync(known, vec![snapshot(known.recovery_point)]));
    }

    // An entry of a transaction index is written before its marker. So a crash may leave one that
    // aborts nothing, although the log is whole.
    let is_doubtful = extent.reading == Reading::Scan || known.stop == LastStop::Crash;
    SnapshotsPlan {
        steps,
        usable: usable.to_vec(),
        rewrite_from: is_doubtful.then_some(synced_end),
    }
}

pub fn remove(snapshots: &[Offset]) -> Vec<Step> {
    snapshots.iter().map(|offset| Step::Remove(snapshot(*offset))).collect()
}

/// Replaces the snapshot of the roll at `base`. Retention and compaction will take batches from the
/// segments before it, and a later replay of those would miss sequences and markers. The checkpoint
/// that raises the recovery point syncs the name.
pub fn at_roll(known: &LogFacts, base: Offset, bytes: Vec<u8>) -> Vec<Step> {
    let write = Step::WriteSnapshot { offset: base, bytes };
    [write].into_iter().chain(sync(known, vec![snapshot(base)])).collect()
}

/// Up to this offset, snapshots and transaction indexes are synced in a log that ends at `end`.
///
/// A truncation leaves the recovery point one below its cut. If the cleaned batches end at that
/// cut, an earlier checkpoint has covered them, and only the snapshot has their producers.
fn synced_end(known: &LogFacts, end: Offset) -> Offset {
    let point = known.recovery_point;
    let is_cut_there = |cleaned: &Offset| cleaned.0 - 1 == point.0 && *cleaned <= end;
    known.cleaned_end.filter(is_cut_there).unwrap_or(point)
}

fn snapshot(offset: Offset) -> FileName {
    FileName::live(offset, FileKind::Snapshot)
}
