//! What compaction may remove from a log: records that a later one of their key replaces, tombstones whose
//! time is over, and what aborted transactions left (`CompactionKeepsLatest`).
//!
//! Everything is read from the files: the old segments as they are, and the new one before it replaces them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use ottla_base::env::probe::CleaningRules;
use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{Offset, ProducerId};
use ottla_protocol::records::batch;
use ottla_protocol::records::record::Record;
use ottla_sim_invariants::Invariant::{
    CompactionKeepsLatest, EpochsNeverFall, RecoveryKeepsDurable,
};
use ottla_sim_invariants::Violation;
use ottla_sim_world::disk::NodeDisk;
use ottla_sim_world::disk::image::Image;
use ottla_sim_world::disk::volume::Volume;
use ottla_storage::log::txn_index;

use super::batches::Batches;
use super::image::{self, Batch, View, segment_path};
use super::{Log, LogState, State, Verdict, broken};

const DECOMPRESSED_BYTES_MAX: usize = 16 << 20;

/// A new segment that takes the place of old ones, or may do so after a crash.
#[derive(Clone, Debug, Default)]
pub struct CleanedSegment {
    /// Oldest first. The new one has the base of the first.
    pub old: Vec<Offset>,
    pub batches: Vec<Batch>,
}

impl State {
    /// A cleaned segment will take the place of `old`.
    pub(super) fn cleaned(
        &mut self,
        disk: &NodeDisk,
        log: Log,
        old: &[Offset],
        rules: &CleaningRules,
    ) -> Verdict {
        let State { logs, committed_logs, .. } = self;
        let LogState { replica, sequences, .. } =
            logs.entry(log).or_insert_with(|| LogState::new(log));
        let (batches, stable_end) = (&mut replica.batches, replica.high_watermark);
        let cleaned = disk.with_volume(|volume| {
            let files = (volume, replica.dir.as_path());
            CleanedSegment::check(log, batches, files, old, rules, stable_end)
        })?;
        let is_old = |batch: &&Batch| cleaned.old.contains(&batch.segment);
        let is_kept = |batch: &&Batch| cleaned.batches.iter().any(|after| after.base == batch.base);
        let removed = batches.iter().filter(is_old).filter(|batch| !is_kept(batch));
        sequences.on_removed(log, &removed.map(|batch| batch.base).cold_collect())?;
        let committed_log = committed_logs.entry((log.topic, log.partition)).or_default();
        committed_log.on_cleaned(batches.iter().filter(is_old), &cleaned.batches);
        batches.on_cleaned(cleaned);
        Ok(())
    }
}

/// A batch with its records.
struct Whole {
    known: Batch,
    batch: batch::Batch,
    is_aborted: bool,
    /// It belongs to a transaction whose marker is not in the log yet.
    is_open: bool,
}

/// What a log holds for each key.
struct Latest<'a> {
    offsets: BTreeMap<Bytes, Offset>,
    rules: &'a CleaningRules,
}

impl CleanedSegment {
    /// Reads the new segment, and compares it with the old ones. Records at or after `stable_end` replace
    /// nothing.
    pub fn check(
        log: Log,
        batches: &Batches,
        (volume, dir): (&Volume, &Path),
        old: &[Offset],
        rules: &CleaningRules,
        stable_end: Offset,
    ) -> Result<CleanedSegment, Violation> {
        let path = cleaned_path(dir, old[0]);
        let bytes = |view: View| view.file(volume, &path).map(Image::to_vec);
        if bytes(View::Cache) != bytes(View::Disk) {
            let evidence = format!("{log}: the cleaned segment at {} is not durable", old[0]);
            return broken(RecoveryKeepsDurable, evidence);
        }
        // After a crash in the middle of the replacement, a start would remove the new segment because of it.
        let own = format!("{:020}.", old[0].0);
        let mut names = volume.names(dir);
        if let Some(name) = names.find(|name| name.ends_with(".cleaned") && !name.starts_with(&own))
        {
            let evidence = format!("{log}: {name} lies beside the cleaned segment at {}", old[0]);
            return broken(RecoveryKeepsDurable, evidence);
        }
        // Earlier records replace none of these.
        let all = read_known(batches.after_offset(old[0].min(rules.first_dirty)), volume, dir);
        let is_old = |whole: &&Whole| old.contains(&whole.known.segment);
        let Some(first) = all.iter().find(is_old) else { return Ok(CleanedSegment::default()) };
        let mut cleaned: Vec<Batch> = read_segment(volume, &path, old[0]);
        // Nobody remembers what was deleted.
        cleaned.retain(|batch| batch.end > first.known.base);
        let replaced: Vec<&Whole> = all.iter().filter(is_old).collect();
        let file = View::Cache.file(volume, &path);
        let new: Vec<Whole> = cleaned.iter().filter_map(|it| Whole::read(file?, it)).collect();
        // The active one may be empty.
        let active = image::segments(volume, dir).last().copied().unwrap_or_default();
        Latest::of(&all, rules, stable_end, active).check(log, &replaced, &new)?;
        Ok(CleanedSegment { old: old.to_vec(), batches: cleaned })
    }

    /// Whether a start found it in place of the old ones.
    pub fn is_in_place(&self, volume: &Volume, dir: &Path) -> bool {
        let len = View::Cache.file(volume, &segment_path(dir, self.old[0])).map(Image::len);
        len == self.batches.last().map(Batch::position_end)
            && self.batches.iter().all(|batch| batch.is_in(volume, View::Cache, dir))
    }
}

impl Latest<'_> {
    /// Only closed segments count, below `stable_end`, and none that is too young or follows such a one.
    fn of<'a>(
        all: &[Whole],
        rules: &'a CleaningRules,
        stable_end: Offset,
        active: Offset,
    ) -> Latest<'a> {
        let mut offsets = BTreeMap::new();
        let closed = &all[..all.partition_point(|whole| whole.known.segment < active)];
        let segments = closed.chunk_by(|one, next| one.known.segment == next.known.segment);
        for segment in segments {
            let end = segment.last().map_or(Offset(0), |last| last.known.end);
            let newest_ms = segment.iter().map(|whole| whole.known.max_timestamp_ms).max();
            let lag_ms = rules.min_compaction_lag_ms;
            let is_young = lag_ms > 0 && newest_ms > Some(rules.chosen_ms.saturating_sub(lag_ms));
            if end > stable_end || end > rules.first_dirty && is_young {
                break;
            }
            for whole in segment.iter().filter(|whole| !whole.is_aborted) {
                for record in whole.records() {
                    let offset = whole.batch.offset_of(&record);
                    record.key.and_then(|key| offsets.insert(key, offset));
                }
            }
        }
        Latest { offsets, rules }
    }

    fn check(&self, log: Log, old: &[&Whole], new: &[Whole]) -> Verdict {
        let lacks = |evidence: String| broken(CompactionKeepsLatest, format!("{log}: {evidence}"));
        let (before, after) =
            (old.last().map(|it| it.known.end), new.last().map(|it| it.known.end));
        if before != after {
            return lacks(format!("segments that end at {before:?} are cleaned up to {after:?}"));
        }
        if let Some(open) = old.iter().find(|whole| whole.is_open) {
            return lacks(format!("the open transaction at {} is cleaned", open.known.base));
        }
        let mut firsts = old
            .windows(2)
            .filter(|it| it[0].known.epoch < it[1].known.epoch)
            .map(|it| &it[1].known);
        if let Some(first) = firsts.find(|first| new.iter().all(|it| it.known.base != first.base)) {
            return broken(
                EpochsNeverFall,
                format!("{log}: the beginning of an epoch is removed: {first:?}"),
            );
        }
        let known: BTreeSet<Offset> = old.iter().map(|whole| whole.known.base).cold_collect();
        if let Some(invented) = new.iter().find(|whole| !known.contains(&whole.known.base)) {
            return lacks(format!(
                "no batch was at the offset of the cleaned {:?}",
                invented.known
            ));
        }
        for whole in old {
            let after = new.iter().find(|after| after.known.base == whole.known.base);
            if let Some(after) = after {
                self.check_batch(whole, after).or_else(lacks)?;
            }
            let kept: BTreeMap<Offset, Record> =
                after.into_iter().flat_map(Whole::by_offset).cold_collect();
            for (offset, record) in whole.by_offset() {
                if !kept.contains_key(&offset) && !self.may_go(whole, offset, &record) {
                    let rules = self.rules;
                    let latest = record.key.as_ref().and_then(|key| self.offsets.get(key));
                    return lacks(format!(
                        "the record at {offset} is removed by {rules:?}, and the latest of its key \
                         is at {latest:?}: {record:?}"
                    ));
                }
            }
        }
        Ok(())
    }

    /// What is left of a batch is as it was, and its tombstones stay for a time.
    fn check_batch(&self, before: &Whole, after: &Whole) -> Result<(), String> {
        let fields = |batch: &Batch| (batch.end, batch.epoch, batch.sent, batch.is_control);
        if fields(&before.known) != fields(&after.known) {
            return Err(format!("{:?} became {:?}", before.known, after.known));
        }
        let records: BTreeMap<Offset, Record> = before.by_offset().cold_collect();
        for (offset, record) in after.by_offset() {
            let is_same = records.get(&offset).is_some_and(|known| {
                (&known.key, &known.value, &known.headers)
                    == (&record.key, &record.value, &record.headers)
                    && before.batch.timestamp_ms_of(known) == after.batch.timestamp_ms_of(&record)
            });
            if !is_same {
                return Err(format!(
                    "the record at {offset} was {:?}, and is {record:?}",
                    records.get(&offset)
                ));
            }
        }
        let begun = self.rules.now_ms.saturating_add(self.rules.delete_retention_ms);
        let expected = self.horizon(before).or(Some(begun));
        let has_tombstone = after.records().any(|record| record.value.is_none());
        let horizon = after.batch.delete_horizon_ms();
        if has_tombstone && !after.known.is_control && horizon != expected {
            return Err(format!(
                "the tombstones at {} are to stay until {expected:?}, and stay until {horizon:?}",
                after.known.base
            ));
        }
        Ok(())
    }

    /// The time of a tombstone begins only when it has been cleaned in this log.
    fn horizon(&self, whole: &Whole) -> Option<i64> {
        let counts = whole.known.is_control || whole.known.end <= self.rules.first_dirty;
        whole.batch.delete_horizon_ms().filter(|_| counts)
    }

    fn may_go(&self, whole: &Whole, offset: Offset, record: &Record) -> bool {
        let horizon = self.horizon(whole);
        let is_over = horizon.is_some_and(|horizon| horizon <= self.rules.now_ms);
        if whole.known.is_control {
            return is_over;
        }
        let Some(key) = &record.key else { return true };
        let latest = self.offsets.get(key);
        whole.is_aborted
            || latest.is_some_and(|latest| *latest > offset)
            || latest == Some(&offset) && record.value.is_none() && is_over
    }
}

impl Whole {
    fn read(image: &Image, known: &Batch) -> Option<Whole> {
        let batch = batch::Batch::parse(&known.bytes_in(image).freeze()).ok()?;
        Some(Whole { known: known.clone(), batch, is_aborted: false, is_open: false })
    }

    fn records(&self) -> impl Iterator<Item = Record> {
        self.batch.records(DECOMPRESSED_BYTES_MAX).map_while(Result::ok)
    }

    fn by_offset(&self) -> impl Iterator<Item = (Offset, Record)> {
        self.records().map(|record| (self.batch.offset_of(&record), record))
    }
}

/// The batches with what is in the files.
fn read_known<'a>(
    batches: impl Iterator<Item = &'a Batch>,
    volume: &Volume,
    dir: &Path,
) -> Vec<Whole> {
    let (batches, mut all) = (batches.collect::<Vec<_>>(), Vec::new());
    for segment in batches.chunk_by(|one, next| one.segment == next.segment) {
        let image = View::Cache.file(volume, &segment_path(dir, segment[0].segment));
        all.extend(segment.iter().filter_map(|known| Whole::read(image?, known)));
    }
    // The next marker of a producer says what becomes of the records before it.
    let mut aborts: BTreeMap<ProducerId, bool> = BTreeMap::new();
    for whole in all.iter_mut().rev().filter(|whole| whole.batch.header().is_transactional()) {
        let Some(producer) = whole.batch.producer_id() else { continue };
        match txn_index::marker(&whole.batch) {
            Some(marker) => {
                aborts.insert(producer, marker.aborts);
            }
            None => {
                whole.is_open = !whole.known.is_control && !aborts.contains_key(&producer);
                whole.is_aborted =
                    !whole.known.is_control && aborts.get(&producer).copied().unwrap_or(false);
            }
        }
    }
    all
}

fn read_segment(volume: &Volume, path: &Path, base: Offset) -> Vec<Batch> {
    let (mut batches, mut position) = (vec![], 0);
    let image = View::Cache.file(volume, path);
    while let Some(batch) = image.and_then(|image| image::read(image, base, position)) {
        position = batch.position_end();
        batches.push(batch);
    }
    batches
}

fn cleaned_path(dir: &Path, base: Offset) -> PathBuf {
    dir.join(format!("{:020}.log.cleaned", base.0))
}

#[cfg(test)]
mod tests {
    use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord};
    use ottla_sim_invariants::Invariant;

    use super::super::tests::{LOG, broke};
    use super::*;

    const RULES: CleaningRules = CleaningRules {
        chosen_ms: 10_000,
        min_compaction_lag_ms: 1000,
        first_dirty: Offset(1),
        now_ms: 10_000,
        delete_retention_ms: 5000,
    };

    /// One record at `offset` and of that time, in a segment of its own. An empty value is a tombstone.
    fn record(offset: i64, key: &'static str, value: &'static str, horizon: Option<i64>) -> Whole {
        let mut batch = BatchBuilder::new(BatchOptions {
            base_offset: Offset(offset),
            delete_horizon_ms: horizon,
            ..BatchOptions::default()
        });
        let bytes = |text: &'static str| Bytes::from_static(text.as_bytes());
        batch.push(NewRecord {
            timestamp_ms: offset,
            key: Some(bytes(key)),
            value: Some(bytes(value)).filter(|value| !value.is_empty()),
            headers: vec![],
        });
        let known = Batch {
            segment: Offset(offset),
            ..super::super::tests::batch(offset, offset + 1, 0, 0)
        };
        let known = Batch { max_timestamp_ms: offset, ..known };
        Whole { known, batch: batch.build_batch(), is_aborted: false, is_open: false }
    }

    /// Cleans all but the last, which is in the active segment.
    fn verdict(all: &[Whole], kept: &[Whole]) -> Option<Invariant> {
        let old: Vec<&Whole> = all.iter().take(all.len() - 1).collect();
        let active = all[all.len() - 1].known.segment;
        broke(Latest::of(all, &RULES, Offset(i64::MAX), active).check(LOG, &old, kept))
    }

    #[test]
    fn only_what_a_later_record_replaces_may_go() {
        let all = || {
            let (first, second) = (record(0, "a", "1", None), record(1, "b", "1", None));
            [first, second, record(2, "a", "2", None), record(3, "b", "2", None)]
        };
        let keep = |offsets: &[usize]| {
            let kept = all().into_iter().enumerate().filter(|(at, _)| offsets.contains(at));
            verdict(&all(), &kept.map(|(_, whole)| whole).collect::<Vec<_>>())
        };
        assert_eq!((keep(&[0, 1, 2]), keep(&[1, 2])), (None, None));
        assert_eq!(
            keep(&[2]),
            Some(CompactionKeepsLatest),
            "the later one is in the active segment"
        );
        assert_eq!(keep(&[0, 1]), Some(CompactionKeepsLatest), "the end is gone");
    }

    #[test]
    fn young_records_replace_nothing() {
        let all =
            [record(0, "a", "1", None), record(9500, "a", "2", None), record(9600, "c", "", None)];
        let kept = [record(9500, "a", "2", None)];
        assert_eq!(verdict(&all, &kept), Some(CompactionKeepsLatest));
    }

    #[test]
    fn a_tombstone_stays_for_its_time() {
        let log = |horizon| {
            [record(0, "a", "", horizon), record(1, "b", "1", None), record(2, "c", "1", None)]
        };
        let rest = || vec![record(1, "b", "1", None)];
        assert_eq!(verdict(&log(None), &rest()), Some(CompactionKeepsLatest));
        assert_eq!(verdict(&log(Some(10_001)), &rest()), Some(CompactionKeepsLatest));
        assert_eq!(verdict(&log(Some(10_000)), &rest()), None);
        let marked =
            |horizon| verdict(&log(None), &[record(0, "a", "", horizon), rest().remove(0)]);
        assert_eq!(marked(Some(15_000)), None);
        assert_eq!(marked(Some(14_999)), Some(CompactionKeepsLatest));
        assert_eq!(marked(None), Some(CompactionKeepsLatest));
    }

    #[test]
    fn a_changed_record_is_caught() {
        let all = [record(0, "a", "1", None), record(1, "b", "1", None)];
        assert_eq!(verdict(&all, &[record(0, "a", "2", None)]), Some(CompactionKeepsLatest));
    }
}
