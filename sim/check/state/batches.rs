//! What is known to be written in one log of one node: every batch, and what of it was found on the
//! disk. The other checkers compare with this, so each byte is read once when it is written, once
//! when it becomes durable, once after a restart, and once more in the end.

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;

use ottla_base::types::{LeaderEpoch, Offset};
use ottla_sim_invariants::Invariant::{
    DurableBeforeAck, EpochsNeverFall, OffsetsContiguous, RecoveryKeepsDurable,
};
use ottla_sim_invariants::Violation;
use ottla_sim_world::disk::volume::Volume;

use super::cleaning::CleanedSegment;
use super::image::{self, Batch, Flip, View, segment_path, segments};
use super::journal::JournalCursor;
use super::{Log, Verdict, broken};

/// Reads that began before a cleaning may go on in the old segments. So many of these are remembered.
const REPLACED_MAX: usize = 16;

#[derive(Clone, Default)]
pub struct Batches {
    /// Oldest first, without gaps but for those that compaction has left.
    list: VecDeque<Batch>,
    /// How many of `list`, from the first on, were found on the disk.
    durable: usize,
    journal: JournalCursor,
    /// How many of `list` were there at the last restart: they are looked at again in the end.
    compared: usize,
    /// What compaction removed or changed, as it was appended, by first offset.
    originals: BTreeMap<Offset, Batch>,
    /// It replaces old segments now, or will do so at the next start, or never.
    cleaned: Option<CleanedSegment>,
    /// The batches of segments that were replaced, the latest last.
    replaced: VecDeque<Vec<Batch>>,
}

/// How a log that was opened differs from what was known of it.
#[derive(Default)]
pub struct Change {
    pub lost: Vec<Batch>,
    /// Written by an append that failed, and there all the same.
    pub found: Vec<Batch>,
}

impl Batches {
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Batch> {
        self.list.iter()
    }

    /// All that was appended, also what compaction has removed.
    pub fn appended(&self) -> impl Iterator<Item = &Batch> {
        let (mut kept, mut originals) =
            (self.list.iter().peekable(), self.originals.values().peekable());
        std::iter::from_fn(move || {
            let next = originals.peek().map_or(Offset(i64::MAX), |original| original.base);
            kept.next_if(|batch| batch.base <= next)
                .filter(|batch| batch.base < next)
                .or_else(|| originals.next())
        })
    }

    /// Whether compaction has taken records from the batch at `base`, or all of it.
    pub fn is_cleaned(&self, base: Offset) -> bool {
        self.originals.contains_key(&base)
    }

    /// The batches of old segments that a reader may still see, and those of a new one that it may see
    /// already.
    pub fn replaced(&self) -> impl Iterator<Item = &[Batch]> {
        let new = self.cleaned.iter().map(|cleaned| &cleaned.batches[..]);
        self.replaced.iter().map(|batches| &batches[..]).chain(new)
    }

    /// A cleaned segment is complete, and nobody knows when it takes the place of the old ones.
    pub fn on_cleaned(&mut self, cleaned: CleanedSegment) {
        self.cleaned = Some(cleaned).filter(|cleaned| !cleaned.old.is_empty());
    }

    /// It has taken their place.
    pub fn on_replaced(&mut self) {
        if let Some(cleaned) = self.cleaned.take() {
            self.replace(cleaned);
        }
    }

    pub fn on_flipped(&mut self, base: Offset, flip: Flip) {
        let at = self.list.partition_point(|batch| batch.base < base);
        self.list[at].flip = Some(flip);
    }

    /// A cleaning or a repair has put a new segment in the place of old ones.
    pub fn replace(&mut self, CleanedSegment { old, batches }: CleanedSegment) {
        let first = self.list.partition_point(|batch| batch.segment < old[0]);
        let end = self.list.partition_point(|batch| batch.segment <= old[old.len() - 1]);
        let tail = self.list.split_off(end);
        let before: Vec<Batch> = self.list.split_off(first).into();
        for batch in &before {
            let is_kept = |after: &Batch| (after.base, after.hash) == (batch.base, batch.hash);
            if !batches.iter().any(is_kept) {
                self.originals.entry(batch.base).or_insert_with(|| batch.clone());
            }
        }
        for count in [&mut self.durable, &mut self.compared] {
            *count = match *count >= end {
                true => *count - end + first + batches.len(),
                false => (*count).min(first),
            };
        }
        self.list.extend(batches);
        self.list.extend(tail);
        self.replaced.push_back(before);
        if self.replaced.len() > REPLACED_MAX {
            self.replaced.pop_front();
        }
    }

    /// All positions that a read which is under way may have found, the latest last.
    pub fn layouts(&self) -> Vec<Vec<Batch>> {
        let current = self.list.iter().cloned().collect();
        self.replaced().map(<[Batch]>::to_vec).chain([current]).collect()
    }

    /// A read that began before the log was moved goes on in the old files, whose segments may begin elsewhere.
    pub fn on_moved(&mut self, mut earlier: Vec<Vec<Batch>>) {
        self.replaced = earlier.split_off(earlier.len().saturating_sub(REPLACED_MAX)).into();
    }

    /// Whether the files of a segment may be old or new ones.
    pub fn is_being_replaced(&self, segment: Offset) -> bool {
        self.cleaned.as_ref().is_some_and(|cleaned| cleaned.old.contains(&segment))
    }

    /// Whether compaction has removed batches, here or where these were replicated from.
    fn has_gaps(&self) -> bool {
        let mut pairs = self.list.iter().zip(self.list.iter().skip(1));
        !self.originals.is_empty() || pairs.any(|(batch, next)| batch.end != next.base)
    }

    pub fn end(&self) -> Option<Offset> {
        self.list.back().map(|batch| batch.end)
    }

    /// Those that end after `offset`.
    pub fn after_offset(&self, offset: Offset) -> impl Iterator<Item = &Batch> {
        let first = self.list.partition_point(|batch| batch.end <= offset);
        self.list.range(first..)
    }

    /// The process says that it wrote `base` to `end` as the leader of `epoch`.
    pub fn append(
        &mut self,
        log: Log,
        (volume, dir): (&Volume, &Path),
        (base, end): (Offset, Offset),
        epoch: LeaderEpoch,
    ) -> Result<&Batch, Violation> {
        let Some(batch) = self.next(volume, dir, base) else {
            let evidence = format!("{log} says that it wrote {base} to {end}; no batch is there");
            return broken(OffsetsContiguous, evidence);
        };
        if (batch.base, batch.end) != (base, end) {
            let found = (batch.base, batch.end);
            let evidence =
                format!("{log} says that it wrote {base} to {end}; written is {found:?}");
            return broken(OffsetsContiguous, evidence);
        }
        let before = self.list.back().map_or(LeaderEpoch(-1), |last| last.epoch);
        if batch.epoch != epoch || epoch < before {
            let evidence = format!(
                "{log} leads epoch {}, and wrote offset {base} with epoch {} behind epoch {}",
                epoch.0, batch.epoch.0, before.0
            );
            return broken(EpochsNeverFall, evidence);
        }
        self.list.push_back(batch);
        Ok(self.list.back().expect("it was just pushed"))
    }

    /// The batch at `base` behind the last one: in the same segment, or the first of its own.
    fn next(&self, volume: &Volume, dir: &Path, base: Offset) -> Option<Batch> {
        let read = |segment: Offset, position| {
            let image = View::Cache.file(volume, &segment_path(dir, segment))?;
            image::read(image, segment, position).filter(|batch| batch.base == base)
        };
        let follows = self.list.back().and_then(|last| read(last.segment, last.position_end()));
        // Where the leader's log was compacted, the first batch of a segment may begin after it.
        let found = follows.or_else(|| read(image::segment_of(volume, dir, base)?, 0));
        // A power loss may bring back the segment of a log that was begun anew at its end.
        let after_unknown =
            || read_all(volume, dir, base, true).into_iter().find(|it| it.base == base);
        found.or_else(|| self.list.is_empty().then(after_unknown)?)
    }

    /// Looks for all batches below `end` on the disk that were not found there yet. Segments that end
    /// at or before `start` may be on their way out.
    pub fn find_durable(
        &mut self,
        log: Log,
        (volume, dir): (&Volume, &Path),
        start: Offset,
        end: Offset,
    ) -> Verdict {
        while let Some(batch) = self.list.get(self.durable).filter(|batch| batch.base < end) {
            if batch.end > start
                && !batch.is_in(volume, View::Disk, dir)
                && !self.journal.finds(volume, dir, batch)
            {
                let Batch { base, segment, position, .. } = batch;
                let evidence = format!(
                    "{log} says that it is durable below {end}; the disk does not hold the batch \
                     at {base} (segment {segment}, byte {position})"
                );
                return broken(DurableBeforeAck, evidence);
            }
            self.durable += 1;
        }
        match self.end() {
            known if known.unwrap_or_default() < end && !self.list.is_empty() => {
                let evidence = format!("{log} says that it is durable below {end}, beyond its end");
                broken(DurableBeforeAck, evidence)
            }
            _ => Ok(()),
        }
    }

    /// The log was copied to `dir`, where its segments may begin elsewhere.
    pub fn relocate(
        &mut self,
        log: Log,
        (volume, dir): (&Volume, &Path),
        start: Offset,
    ) -> Verdict {
        self.on_replaced();
        self.forget_before(start);
        let found = read_all(volume, dir, start, self.has_gaps());
        let is_left = |batch: &&Batch| batch.end > start;
        // Records that retention was about to remove may be in the copy.
        let first = self.list.iter().find(is_left).map_or(start, |batch| batch.base);
        let known = self.list.iter().filter(is_left);
        for (copy, batch) in found.iter().filter(|batch| batch.end > first).zip(known) {
            if (copy.base, copy.end, copy.hash) != (batch.base, batch.end, batch.hash) {
                let evidence = format!("{log} was copied, and has {copy:?} instead of {batch:?}");
                return broken(RecoveryKeepsDurable, evidence);
            }
        }
        let end = found.back().map_or(start, |batch| batch.end);
        let copied = self.list.partition_point(|batch| batch.end <= end);
        let rest = self.list.split_off(copied);
        self.list = found;
        self.list.extend(rest);
        self.durable = self.durable.min(self.list.len());
        self.compared = self.compared.min(self.list.len());
        Ok(())
    }

    /// The log was opened again and holds `start` to `end`: all of that is as it was written.
    pub fn recover(
        &mut self,
        log: Log,
        (volume, dir): (&Volume, &Path),
        (start, end): (Offset, Offset),
    ) -> Result<Change, Violation> {
        if self.cleaned.as_ref().is_some_and(|cleaned| cleaned.is_in_place(volume, dir)) {
            self.on_replaced();
        }
        (self.cleaned, self.replaced) = Default::default();
        let has_gaps = self.has_gaps();
        let cut = self.list.partition_point(|batch| batch.end <= end);
        // A log that has lost all records after its start begins anew there, which may be within a lost batch.
        if start < end && self.list.get(cut).is_some_and(|batch| batch.base < end) {
            let evidence = format!("{log} was recovered to {end}, within a batch");
            return broken(RecoveryKeepsDurable, evidence);
        }
        let mut change = Change { lost: self.list.split_off(cut).into(), found: vec![] };
        let begins_anew = || segments(volume, dir).first() == Some(&end);
        if start == end && self.end().is_some_and(|known| known < start || begins_anew()) {
            self.truncate(start, end);
        }
        self.forget_before(start);
        let first = self.appended().next().map_or(Offset(i64::MAX), |batch| batch.base);
        if first > start && end > start {
            self.list = read_all(volume, dir, start, has_gaps);
            self.compared = 0;
        }
        let unsettled = self.compared.min(self.list.len());
        let is_left = |batch: &&Batch| batch.end > start;
        self.check(log, volume, dir, self.ends_of_segments(unsettled).filter(is_left))?;
        self.check(log, volume, dir, self.list.range(unsettled..).filter(is_left))?;
        while let Some(next) = self.end().filter(|next| *next < end) {
            let Some(batch) = self.next(volume, dir, next) else { break };
            change.found.push(batch.clone());
            self.list.push_back(batch);
        }
        if self.end().is_some_and(|known| known != end && known > start) {
            let known = self.end().unwrap_or_default();
            let evidence = format!("{log} was recovered to {end}; its batches end at {known}");
            return broken(RecoveryKeepsDurable, evidence);
        }
        let gone = self.list.partition_point(|batch| batch.end <= start);
        self.durable = self.durable.min(unsettled).max(gone);
        self.compared = self.list.len();
        Ok(change)
    }

    /// Forgets what was cut off, and gives it. The log ends at `end` now, and its first segment begins at
    /// `first`.
    pub fn truncate(&mut self, first: Offset, end: Offset) -> Vec<Batch> {
        let cut = self.list.partition_point(|batch| batch.end <= end);
        let lost = self.list.split_off(cut).into();
        self.originals.retain(|_, batch| batch.end <= end && first != end);
        if first == end {
            // It goes on without any records before, also where its last one ended just there.
            self.list.clear();
        }
        self.durable = self.durable.min(self.list.len());
        self.compared = self.compared.min(self.list.len());
        lost
    }

    /// Compares all of it once more.
    pub fn check_all(&self, log: Log, volume: &Volume, dir: &Path, start: Offset) -> Verdict {
        let first = self.list.partition_point(|batch| batch.end <= start);
        let is_settled = |batch: &&Batch| !self.is_being_replaced(batch.segment);
        self.check(log, volume, dir, self.list.range(first..).filter(is_settled))
    }

    /// Of the first `count` batches, the last of each segment: where they are, the segment is whole.
    fn ends_of_segments(&self, count: usize) -> impl Iterator<Item = &Batch> {
        let next = self.list.iter().skip(1).map(Some).chain([None]);
        let ends = self.list.iter().zip(next).take(count);
        let is_last = |(batch, next): &(&Batch, Option<&Batch>)| {
            next.is_none_or(|next| next.segment != batch.segment)
        };
        ends.filter(is_last).map(|(batch, _)| batch)
    }

    fn check<'a>(
        &self,
        log: Log,
        volume: &Volume,
        dir: &Path,
        batches: impl Iterator<Item = &'a Batch>,
    ) -> Verdict {
        for batch in batches {
            if !batch.is_in(volume, View::Cache, dir) {
                let Batch { base, segment, position, .. } = batch;
                let evidence = format!(
                    "{log} holds something else than was written at offset {base} (segment \
                     {segment}, byte {position})"
                );
                return broken(RecoveryKeepsDurable, evidence);
            }
        }
        Ok(())
    }

    /// The last batch stays: what follows it is found by it.
    pub fn forget_before(&mut self, start: Offset) {
        while self.list.len() > 1 && self.list[0].end <= start {
            self.list.pop_front();
            self.durable = self.durable.saturating_sub(1);
            self.compared = self.compared.saturating_sub(1);
        }
        self.originals.retain(|_, batch| batch.end > start);
        // The last one stays in mind, and need not be on the disk.
        self.durable = self.durable.max(self.list.partition_point(|batch| batch.end <= start));
    }
}

#[cfg(test)]
impl FromIterator<Batch> for Batches {
    fn from_iter<I: IntoIterator<Item = Batch>>(batches: I) -> Batches {
        Batches { list: batches.into_iter().collect(), ..Batches::default() }
    }
}

/// The batches of the files, from the segment that holds `start` on. Only a log that was cleaned has gaps.
fn read_all(volume: &Volume, dir: &Path, start: Offset, has_gaps: bool) -> VecDeque<Batch> {
    let bases = segments(volume, dir);
    let first = bases.partition_point(|base| *base <= start).saturating_sub(1);
    let mut all: VecDeque<Batch> = VecDeque::new();
    for segment in bases.into_iter().skip(first) {
        let Some(image) = View::Cache.file(volume, &segment_path(dir, segment)) else { break };
        if !has_gaps && all.back().is_some_and(|last| last.end != segment) {
            break;
        }
        let mut position = 0;
        while let Some(batch) = image::read(image, segment, position) {
            if !has_gaps && all.back().is_some_and(|last| last.end != batch.base) {
                break;
            }
            position = batch.position_end();
            all.push_back(batch);
        }
    }
    all
}
