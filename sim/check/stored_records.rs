//! The tiered records that a store has had. Nobody may delete them, so they must stay there whichever disks the
//! cluster has. An error is the evidence.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{Offset, TopicIdPartition};
use ottla_protocol::records::batch::Batch;

use super::objects::format::Manifest;
use super::objects::{Key, Read, StoreReader};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct BatchId {
    end: Offset,
    base: Offset,
    crc: u32,
}

#[derive(Clone, Default)]
struct StoredPartition {
    /// A client has deleted the records below.
    start: Offset,
    manifest: Manifest,
    /// Clones may have stored several with the same offsets.
    batches: BTreeSet<BatchId>,
}

#[derive(Clone)]
pub struct StoredRecords(BTreeMap<TopicIdPartition, StoredPartition>);

/// What a consumer gets of a partition.
pub struct ServedLog {
    pub start: Offset,
    pub batches: Vec<Batch>,
}

fn id_of(batch: &Batch) -> BatchId {
    BatchId { end: batch.next_offset(), base: batch.base_offset(), crc: batch.crc() }
}

impl StoredPartition {
    /// Whether the store has had another batch at one of its offsets.
    fn has_rival(&self, id: BatchId) -> bool {
        self.batches.iter().any(|other| *other != id && other.base < id.end && id.base < other.end)
    }
}

impl StoredRecords {
    /// Those of these partitions, from these offsets on.
    pub fn of(
        store: StoreReader<'_>,
        starts: &BTreeMap<TopicIdPartition, Offset>,
    ) -> Read<StoredRecords> {
        let empty = |(&id, &start)| (id, StoredPartition { start, ..StoredPartition::default() });
        let mut records = StoredRecords(starts.iter().map(empty).cold_collect());
        for &id in starts.keys().filter(|id| store.has(Key::Manifest(**id))) {
            records.on_manifest(store, id)?;
        }
        Ok(records)
    }

    pub fn partitions(&self) -> impl Iterator<Item = TopicIdPartition> {
        self.0.keys().copied()
    }

    /// The manifest of this partition was written.
    pub fn on_manifest(&mut self, store: StoreReader<'_>, id: TopicIdPartition) -> Read<()> {
        let Some(partition) = self.0.get_mut(&id) else { return Ok(()) };
        let manifest = store.manifest(id)?;
        for segment in manifest.new_segments(&partition.manifest) {
            let ends = partition.start.plus(1)..=segment.end;
            let batches = store.segment(id, segment)?.batches;
            partition.batches.extend(batches.iter().map(id_of).filter(|id| ends.contains(&id.end)));
        }
        partition.manifest = manifest;
        Ok(())
    }

    /// Each batch is still in some object, although no manifest need name that.
    pub fn check_kept(&self, store: StoreReader<'_>) -> Read<()> {
        for (&id, partition) in &self.0 {
            let found: BTreeSet<BatchId> = store.scan(id)?.iter().map(id_of).cold_collect();
            if let Some(lost) = partition.batches.difference(&found).next() {
                return Err(format!("the store has lost {lost:?} of {id:?}"));
            }
        }
        Ok(())
    }

    /// The log has no gap, and all stored batches. It may go its own way from a batch on that `may_win` over them.
    pub fn check_served(
        &self,
        id: TopicIdPartition,
        log: &ServedLog,
        may_win: impl Fn(&Batch) -> bool,
    ) -> Read<()> {
        let partition = &self.0[&id];
        if log.start > partition.start {
            return Err(format!("it begins at {} instead of {}", log.start, partition.start));
        }

        let stored_end = partition.batches.last().map_or(Offset(0), |last| last.end);
        let mut next = log.start;
        for batch in &log.batches {
            if batch.base_offset() > next {
                return Err(format!("it skips from {next} to {}", batch.base_offset()));
            }
            next = batch.next_offset();

            // A batch that has won may have been stored since.
            if partition.has_rival(id_of(batch)) && may_win(batch) {
                return Ok(());
            }

            let is_at_stored_offsets = partition.start < next && batch.base_offset() < stored_end;
            if is_at_stored_offsets && !partition.batches.contains(&id_of(batch)) {
                return match may_win(batch) {
                    true => Ok(()),
                    false => Err(format!("the store had other records than {:?}", batch.header())),
                };
            }
        }

        match next >= stored_end {
            true => Ok(()),
            false => {
                Err(format!("it ends at {next}, and the store had records up to {stored_end}"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::tests::{ID, TestStore, batch};

    fn records_of(store: &TestStore, start: i64) -> StoredRecords {
        StoredRecords::of(StoreReader(&store.objects), &[(ID, Offset(start))].into()).unwrap()
    }

    #[test]
    fn records_may_leave_the_manifest_and_only_deleted_ones_the_store() {
        let mut store = TestStore::with_segments(3);
        let mut records = records_of(&store, 1);
        let mut next = store.manifest.next();
        next.restart_at(Offset(0));
        store.swap(next);
        records.on_manifest(StoreReader(&store.objects), ID).unwrap();

        store.objects.pop_first();
        assert_eq!(records.check_kept(StoreReader(&store.objects)), Ok(()));
        store.objects.pop_first();
        assert!(records.check_kept(StoreReader(&store.objects)).is_err());
    }

    #[test]
    fn a_served_log_has_all_stored_records_up_to_one_that_may_win() {
        let records = records_of(&TestStore::with_segments(2), 0);
        let may_win = |found: &Batch| found.crc() == batch(0, b"early").crc();
        let passes = |start, batches| {
            records.check_served(ID, &ServedLog { start: Offset(start), batches }, may_win).is_ok()
        };
        let stored = |offset| batch(offset, b"stored");

        assert!(passes(0, vec![stored(0), stored(1), batch(2, b"late")]));
        assert!(passes(0, vec![batch(0, b"early")]));
        assert!(!passes(0, vec![stored(0), batch(1, b"late")]), "an offset is used again");
        assert!(!passes(0, vec![stored(0)]), "it ends early");
        assert!(!passes(0, vec![stored(1)]), "it has a gap");
        assert!(!passes(1, vec![stored(1)]), "it begins late");
    }

    #[test]
    fn a_batch_that_has_won_may_be_in_the_store_itself() {
        let mut records = records_of(&TestStore::with_segments(2), 0);
        let early = batch(0, b"early");
        records.0.get_mut(&ID).unwrap().batches.insert(id_of(&early));
        let passes = |first: Batch| {
            let log = ServedLog { start: Offset(0), batches: vec![first, batch(1, b"late")] };
            records.check_served(ID, &log, |found| found.crc() == early.crc()).is_ok()
        };

        assert!(passes(early.clone()));
        assert!(!passes(batch(0, b"stored")));
    }
}
