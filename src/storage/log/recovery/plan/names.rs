//! Completes or undoes a deletion or a compaction that the last process has not finished.

use std::collections::BTreeSet;

use ottla_base::types::Offset;

use crate::log::checkpoint::LEADER_EPOCH_FILE;
use crate::log::checksums::CHECKSUMS_FILE;
use crate::log::deleted_files::DELETED_LOG_FILE;
use crate::log::recovery::cut::{Cut, Evidence, Reason};
use crate::log::recovery::facts::{Damage, LogFacts, LogFiles, LogKind, SegmentFiles, Writer};
use crate::log::recovery::step::{FileName, Stage, Step};
use crate::log::segment::FileKind;

/// Nobody updates this copy of a snapshot. After a rollback, an outdated one would be believed.
const RETIRED_PRODUCER_COPY: &str = "partition.producers";

const INDEX_KINDS: [FileKind; 3] = [FileKind::Index, FileKind::TimeIndex, FileKind::TxnIndex];

/// The files in the directory of a log.
pub struct Names(BTreeSet<FileName>);

/// A `.swap` file with records, which is ready to replace segments.
pub struct Swap {
    pub base: Offset,
    pub evidence: Evidence,
}

pub struct NamesPlan {
    pub steps: Vec<Step>,
    /// The files after the steps.
    pub files: LogFiles,
}

/// Keeps the names as the steps so far will leave them.
struct Planner {
    names: Names,
    steps: Vec<Step>,
}

impl Names {
    pub fn new(names: impl Iterator<Item = String>) -> Names {
        let mut all = BTreeSet::new();
        all.extend(names.map(FileName::parse));
        Names(all)
    }

    /// Whether the whole log was being deleted. Any of its files may be missing then.
    pub fn is_deleted(&self) -> bool {
        self.others().any(|name| name == DELETED_LOG_FILE)
    }

    /// The bases of the `.swap` files whose ends `plan` needs.
    pub fn ready_swaps(&self) -> Vec<Offset> {
        let records = self.in_stage(Stage::Swap).filter(|(_, kind)| *kind == FileKind::Log);
        records.map(|(base, _)| base).filter(|base| self.is_swap_ready(*base)).collect()
    }

    /// A cleaning renames its files from `.cleaned` to `.swap` one by one, and the oldest segment
    /// last. So a `.cleaned` file shows that the `.swap` files from its base on are no whole set.
    fn is_swap_ready(&self, base: Offset) -> bool {
        self.in_stage(Stage::Cleaned).next().is_none_or(|(unfinished, _)| base < unfinished)
    }

    /// Ascending by base.
    fn in_stage(&self, wanted: Stage) -> impl Iterator<Item = (Offset, FileKind)> {
        let first = FileName::OfSegment { stage: wanted, base: Offset(0), kind: FileKind::Log };
        self.0.range(first..).map_while(move |name| match *name {
            FileName::OfSegment { stage, base, kind } if stage == wanted => Some((base, kind)),
            _ => None,
        })
    }

    fn has_stage(&self, stage: Stage) -> bool {
        self.in_stage(stage).next().is_some()
    }

    fn has(&self, stage: Stage, base: Offset, kind: FileKind) -> bool {
        self.0.contains(&FileName::OfSegment { stage, base, kind })
    }

    fn others(&self) -> impl Iterator<Item = &str> {
        self.0.iter().rev().map_while(|name| match name {
            FileName::Other(name) => Some(&name[..]),
            FileName::OfSegment { .. } => None,
        })
    }

    fn files(&self) -> LogFiles {
        let mut files = LogFiles {
            has_epochs: self.others().any(|name| name == LEADER_EPOCH_FILE),
            has_checksums: self.others().any(|name| name == CHECKSUMS_FILE),
            ..LogFiles::default()
        };

        for (base, kind) in self.in_stage(Stage::Live) {
            let segments = &mut files.segments;
            match kind {
                FileKind::Log => segments.entry(base).or_default().log = true,
                FileKind::Index => segments.entry(base).or_default().index = true,
                FileKind::TimeIndex => segments.entry(base).or_default().time_index = true,
                FileKind::TxnIndex => segments.entry(base).or_default().txn_index = true,
                FileKind::Snapshot => files.snapshots.push(base),
            }
        }
        files
    }
}

/// `swaps` are those that `Names::ready_swaps` has asked for.
pub fn plan(known: &LogFacts, names: Names, swaps: Vec<Swap>) -> Result<NamesPlan, Damage> {
    let found = names.files();
    let has_orphans = found.segments.values().any(|files| !files.log);
    let is_changing =
        [Stage::Cleaned, Stage::Swap, Stage::Deleted].iter().any(|stage| names.has_stage(*stage));
    let mut planner = Planner { names, steps: Vec::new() };

    // A cleaning renames its last file to `.swap`, and is killed before it syncs the directory. This
    // start removes the old segments. A power loss then keeps the removals and undoes the rename, and
    // the next start discards the only copy. So all names that were seen are made durable first.
    if is_changing || has_orphans {
        planner.steps.push(Step::SyncDirectory);
    }

    planner.remove_retired_copies();
    if has_orphans {
        planner.settle_orphans(known, &found);
    }
    planner.remove_leftovers();
    planner.swap_in(swaps)?;

    if planner.steps.is_empty() {
        return Ok(NamesPlan { steps: planner.steps, files: found });
    }

    // The indexes of a replacement are renamed even if its records were lost.
    for (base, _) in orphans(&planner.names.files()) {
        planner.remove_indexes(base);
    }
    Ok(NamesPlan { files: planner.names.files(), steps: planner.steps })
}

impl Planner {
    /// The copy misleads only after a truncation, which syncs this removal with its own.
    fn remove_retired_copies(&mut self) {
        let retired = self.names.others().filter(|name| name.starts_with(RETIRED_PRODUCER_COPY));
        for name in Vec::from_iter(retired.map(str::to_owned)) {
            self.remove(FileName::Other(name));
        }
    }

    /// Indexes without records are the rest of a deletion, or the only trace of a loss. Without an
    /// empty file in the place of lost records, the loss would pass for retention or compaction.
    fn settle_orphans(&mut self, known: &LogFacts, found: &LogFiles) {
        for (base, files) in orphans(found) {
            if files.has_indexes()
                && was_durable(known, found, base)
                && !self.is_explained(known, base)
            {
                self.names.0.insert(FileName::records(base));
                self.steps.push(Step::MarkMissing { base, time_index: None });
            } else {
                self.remove_indexes(base);
            }
        }

        // The `.deleted` and `.swap` files go next. If a power loss kept that and brought the indexes
        // back, the next start would find no explanation for them, and report a lost segment.
        self.steps.push(Step::SyncDirectory);
    }

    /// Whether a deletion or a replacement has taken the records of the segment at `base`.
    fn is_explained(&self, known: &LogFacts, base: Offset) -> bool {
        // A finished compaction also leaves deleted records beside live indexes, but with a deleted
        // index. Retention removes that one before it renames the records, and Kafka's does not.
        let is_expired = self.names.has(Stage::Deleted, base, FileKind::Log)
            && (known.writer == Writer::Kafka
                || !self.names.has(Stage::Deleted, base, FileKind::Index));

        is_expired || self.names.has_stage(Stage::Swap)
    }

    /// Removes deleted files, incomplete indexes, and the output of an interrupted cleaning.
    fn remove_leftovers(&mut self) {
        let deleted = self.files_in(Stage::Deleted, |_| true);
        if !deleted.is_empty() {
            self.steps.push(Step::RemoveLater(deleted));
        }

        // If a power loss kept the removal of the `.cleaned` files alone, the next start would take
        // the `.swap` files beside them for a whole set.
        let unready = self.files_in(Stage::Swap, |base| !self.names.is_swap_ready(base));
        if !unready.is_empty() {
            unready.into_iter().for_each(|file| self.remove(file));
            self.steps.push(Step::SyncDirectory);
        }

        for stage in [Stage::Cleaned, Stage::Temporary] {
            self.files_in(stage, |_| true).into_iter().for_each(|file| self.remove(file));
        }
    }

    /// Completes a replacement in the order of `cleaner/replacement`.
    fn swap_in(&mut self, swaps: Vec<Swap>) -> Result<(), Damage> {
        if !self.names.has_stage(Stage::Swap) {
            return Ok(());
        }

        let bases = Vec::from_iter(swaps.iter().map(|swap| swap.base));
        swaps.into_iter().try_for_each(|swap| self.remove_replaced(swap))?;

        if !bases.is_empty() {
            // Only the `.swap` file of the records says which segments are replaced. If a power loss
            // kept its new name and undid a removal, an old segment would overlap the new one.
            self.steps.push(Step::SyncDirectory);
            bases.into_iter().for_each(|base| self.rename(base, FileKind::Log));

            // If a power loss kept the new name of an index and not that of the records, the next start
            // would remove the index as an old one. Aborted records would then look committed.
            self.steps.push(Step::SyncDirectory);
        }

        for (base, kind) in Vec::from_iter(self.names.in_stage(Stage::Swap)) {
            assert_ne!(kind, FileKind::Log, "the end of each ready swap was read");
            self.rename(base, kind);
        }
        self.steps.push(Step::SyncDirectory);
        Ok(())
    }

    fn remove_replaced(&mut self, Swap { base, evidence }: Swap) -> Result<(), Damage> {
        let is_replaced = |&(old, kind): &(Offset, FileKind)| {
            kind == FileKind::Log && (old == base || (base..evidence.end).contains(&old))
        };
        let replaced = self.names.in_stage(Stage::Live).filter(is_replaced);
        let segments = Vec::from_iter(replaced.map(|(old, _)| old));

        if segments.is_empty() {
            return Ok(());
        }

        // The copy was synced before it got its ending, so a flaw is damage. The old segments may be
        // the only ones with the records behind it.
        if let Some(flaw) = &evidence.flaw {
            let what = format!("{}, which is to replace it, is broken: {flaw}", evidence.file);
            let Evidence { end: offset, position, .. } = evidence;
            return Err(Damage { offset, segment: base, position, what });
        }

        // A cut removes the indexes with the records.
        for &old in &segments {
            for kind in INDEX_KINDS.into_iter().chain([FileKind::Log]) {
                self.names.0.remove(&FileName::live(old, kind));
            }
        }

        let cut = Cut { reason: Reason::Replaced { base }, evidence: Some(evidence), segments };
        self.steps.push(Step::Cut(Box::new(cut)));
        Ok(())
    }

    fn files_in(&self, stage: Stage, is_wanted: impl Fn(Offset) -> bool) -> Vec<FileName> {
        let wanted = self.names.in_stage(stage).filter(|(base, _)| is_wanted(*base));
        wanted.map(|(base, kind)| FileName::OfSegment { stage, base, kind }).collect()
    }

    fn remove_indexes(&mut self, base: Offset) {
        INDEX_KINDS.into_iter().for_each(|kind| self.remove(FileName::live(base, kind)));
    }

    fn remove(&mut self, file: FileName) {
        if self.names.0.remove(&file) {
            self.steps.push(Step::Remove(file));
        }
    }

    fn rename(&mut self, base: Offset, kind: FileKind) {
        self.names.0.remove(&FileName::OfSegment { stage: Stage::Swap, base, kind });
        self.names.0.insert(FileName::live(base, kind));
        self.steps.push(Step::SwapIn { base, kind });
    }
}

/// The segments that have an index, and no records.
fn orphans(files: &LogFiles) -> impl Iterator<Item = (Offset, SegmentFiles)> {
    let all = files.segments.iter().map(|(base, files)| (*base, *files));
    all.filter(|(_, files)| !files.log)
}

/// Whether the checkpoints vouch for a record between `base` and the next segment. Indexes behind
/// the last segment are those of an interrupted truncation, or `plan::end` finds the log too short.
fn was_durable(known: &LogFacts, found: &LogFiles, base: Offset) -> bool {
    let Some((&next, _)) = found.segments.range(base..).find(|(_, files)| files.log) else {
        return false;
    };

    match known.kind() {
        LogKind::Partition => {
            known.lacks_records(base, known.recovery_point.max(known.synced_end).min(next))
        }
        // The snapshot has all below the recovery point, and `plan::end` notices a gap above it.
        LogKind::Metadata => false,
    }
}
