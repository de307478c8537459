//! Every batch that a leader of one partition has written, and whether it was ever committed.
//!
//! Faults may destroy all copies of a record, and a later leader may use its offset again. So a batch
//! is known by its offset and its epoch, and nothing here asserts that the log only grows.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::BytesMut;
use ottla_base::env::probe::Event;
use ottla_base::types::{LeaderEpoch, Offset};
use ottla_metadata::image::MetadataImage;
use ottla_metadata::topic::PartitionRegistration;
use ottla_protocol::records::batch::Batch;
use ottla_protocol::records::record::Record;
use ottla_sim_world::disk::volume::Volume;
use ottla_sim_world::world::{World, node_of};
use ottla_storage::directory::name::TopicPartition;

use super::compaction::Compaction;
use super::places;
use crate::state::image::{View, segment_of, segment_path, segments};

const DECOMPRESSED_BYTES_MAX: usize = 16 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BatchId {
    pub base: Offset,
    pub epoch: LeaderEpoch,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordId {
    pub offset: Offset,
    pub batch: BatchId,
}

pub type Records = BTreeSet<RecordId>;

pub struct Ledger {
    pub name: TopicPartition,
    pub written: BTreeMap<BatchId, Batch>,
    committed: BTreeSet<BatchId>,
    /// The end of the batch that was committed last.
    committed_end: Offset,
    /// A client has requested the deletion of the records below.
    pub deleted_end: Offset,
    /// The records below have left the store, after a request to turn the tiers off.
    pub unstored_end: Offset,
    pub compaction: Compaction,
    pub replicas: BTreeMap<usize, Replica>,
    /// Where and in which epoch leaders went on that had lost the ends of their logs.
    pub short_leaders: BTreeSet<BatchId>,
}

#[derive(Default)]
pub struct Replica {
    dir: PathBuf,
    /// As far as its broker knows. A fault may have destroyed the records since.
    end: Offset,
    /// Its batches above its high watermark.
    uncommitted: BTreeSet<BatchId>,
    /// Where its next batch is expected in the active segment.
    next_position: u64,
    /// The incarnation of the process that has opened it last.
    pub opened_by: u64,
    /// The disks that its node had had before then.
    disk_replacements: u64,
    /// It came back shorter on the same disk, and has not caught up since.
    has_lost_end: bool,
    /// Its broker has removed the segments below, or never had them.
    pub removed_end: Offset,
    /// It came back without its segments below, and took their end for its start.
    pub vanished_end: Offset,
    /// It was taken off the partition while a live replica that stayed had the records below.
    pub handed_over_end: Offset,
}

impl BatchId {
    fn of(batch: &Batch) -> BatchId {
        BatchId { base: batch.base_offset(), epoch: batch.leader_epoch() }
    }
}

/// From the first of the records to the end of the last.
pub fn span(records: &Records) -> Option<Range<Offset>> {
    Some(records.first()?.offset..records.last()?.offset.plus(1))
}

pub fn records_of(batch: &Batch) -> impl Iterator<Item = Record> {
    batch.records(DECOMPRESSED_BYTES_MAX).map_while(Result::ok)
}

impl Ledger {
    pub fn new(name: TopicPartition) -> Ledger {
        Ledger {
            name,
            written: BTreeMap::new(),
            committed: BTreeSet::new(),
            committed_end: Offset(0),
            unstored_end: Offset(0),
            deleted_end: Offset(0),
            compaction: Compaction::default(),
            replicas: BTreeMap::new(),
            short_leaders: BTreeSet::new(),
        }
    }

    pub fn observe(&mut self, world: &World, node: usize, event: &Event) {
        let replica = self.replicas.entry(node).or_default();
        match *event {
            Event::LogOpened { ref dir, start, end, .. } => {
                self.on_opened(world, node, dir, start..end);
            }
            Event::Appended { base, end, epoch, .. } => {
                let id = BatchId { base, epoch };
                let batch = world.disk(node).with_volume(|volume| replica.read_new(volume, id));
                self.written.extend(batch.map(|batch| (id, batch)));
                replica.on_written(id, end, self.committed_end);
            }
            Event::Replicated { base, end, epoch, .. } => {
                replica.on_written(BatchId { base, epoch }, end, self.committed_end);
            }
            Event::Truncated { start, end, .. } => {
                replica.removed_end = start;
                replica.on_cut(&(start..end));
            }
            Event::SegmentsExpired { first, .. } => replica.removed_end = first,
            Event::LogDeleted { .. } => replica.on_cut(&(Offset(0)..Offset(0))),
            Event::HighWatermark { offset, .. } => self.on_high_watermark(node, offset),
            _ => {}
        }
    }

    fn on_opened(&mut self, world: &World, node: usize, dir: &Path, offsets: Range<Offset>) {
        let disk = world.disk(node);
        let replica = self.replicas.entry(node).or_default();

        // A process may end between a write and its probe.
        let unreported = replica.end..offsets.end;
        let found = disk.with_volume(|volume| places::in_dir(volume, dir, &unreported));
        for batch in found.into_iter().filter(|batch| unreported.contains(&batch.base_offset())) {
            replica.uncommitted.insert(BatchId::of(&batch));
            self.written.entry(BatchId::of(&batch)).or_insert(batch);
        }

        // A new disk has another directory id, so the controller can recognize that loss.
        let is_same_disk = replica.disk_replacements == disk.replacements();
        let is_shorter = offsets.end < replica.end;
        replica.has_lost_end = is_same_disk && (is_shorter || replica.has_lost_end);

        let first = disk.with_volume(|volume| segments(volume, dir).first().copied());
        let had_earlier = replica.removed_end < offsets.start && offsets.start <= replica.end;
        if had_earlier && first == Some(offsets.start) {
            replica.vanished_end = offsets.start;
        }

        replica.dir = dir.to_owned();
        replica.opened_by = world.incarnation(node);
        replica.disk_replacements = disk.replacements();
        replica.on_cut(&offsets);
    }

    fn on_high_watermark(&mut self, node: usize, offset: Offset) {
        let uncommitted = &mut self.replicas.entry(node).or_default().uncommitted;
        while let Some(id) = uncommitted.first().copied().filter(|id| id.base < offset) {
            uncommitted.remove(&id);

            if let Some(batch) = self.written.get(&id)
                && self.committed.insert(id)
            {
                self.committed_end = batch.next_offset();
                self.compaction.on_committed(batch.clone());
            }
        }
    }

    pub fn on_records_deleted(&mut self, start: Offset) {
        let committed_ends = self.committed.iter().map(|id| self.written[id].next_offset());
        let deletable_end = committed_ends.max().unwrap_or_default();
        self.deleted_end = self.deleted_end.max(start.min(deletable_end));
    }

    /// A broker may delete its log long after the controller's decision. What counts is which
    /// replicas were live at that decision.
    pub fn on_reassigned(
        &mut self,
        old: &PartitionRegistration,
        new: &PartitionRegistration,
        image: &MetadataImage,
    ) {
        let is_live = |id| image.broker(id).is_some_and(|broker| !broker.fenced);
        let live = new.replicas.iter().filter(|id| is_live(**id));
        let ends = live.filter_map(|id| Some(self.replicas.get(&node_of(*id))?.end));
        let kept_end = ends.max().unwrap_or_default();

        // The replicas that stay commit all later records by themselves.
        let is_complete = kept_end >= self.committed_end;
        let handed_over_end = if is_complete { Offset(i64::MAX) } else { kept_end };
        for id in old.replicas.iter().filter(|id| !new.replicas.contains(id)) {
            let replica = self.replicas.entry(node_of(*id)).or_default();
            replica.handed_over_end = replica.handed_over_end.max(handed_over_end);
        }

        for id in &new.isr {
            self.replicas.entry(node_of(*id)).or_default().handed_over_end = Offset(0);
        }
    }

    pub fn note_short_leader(&mut self, registration: &PartitionRegistration) {
        let leader = registration.leader.and_then(|id| self.replicas.get(&node_of(id)));
        if let Some(leader) = leader.filter(|leader| leader.has_lost_end)
            && leader.end < self.committed_end
        {
            self.short_leaders
                .insert(BatchId { base: leader.end, epoch: registration.leader_epoch });
        }
    }

    /// Whether an earlier process of the node had the log open, and the present one has not.
    pub fn is_unopened(&self, world: &World, node: usize) -> bool {
        self.replicas.get(&node).is_some_and(|replica| replica.opened_by != world.incarnation(node))
    }

    pub fn committed_records(&self) -> u64 {
        self.committed.iter().map(|id| u64::from(self.written[id].record_count())).sum()
    }

    /// The committed records that these batches have as they were written.
    pub fn committed_in(&self, batches: &[Batch]) -> Records {
        let mut records = Records::new();
        for batch in batches {
            let id = BatchId::of(batch);
            if self.committed.contains(&id) {
                let offsets = unchanged_offsets(&self.written[&id], batch);
                records.extend(offsets.into_iter().map(|offset| RecordId { offset, batch: id }));
            }
        }
        records
    }

    /// Takes the records out of `lost` that one place has. `read` gets the offsets that matter.
    pub fn subtract_copies(
        &self,
        lost: &mut Records,
        read: impl FnOnce(Range<Offset>) -> Vec<Batch>,
    ) {
        let Some(offsets) = span(lost) else { return };
        let copies = self.committed_in(&read(offsets));
        lost.retain(|record| !copies.contains(record));
    }
}

impl Replica {
    fn on_written(&mut self, id: BatchId, end: Offset, committed_end: Offset) {
        self.uncommitted.insert(id);
        self.end = end;
        self.has_lost_end &= end < committed_end;
    }

    fn on_cut(&mut self, kept: &Range<Offset>) {
        self.uncommitted.retain(|id| kept.contains(&id.base));
        self.end = kept.end;
    }

    /// `None` if a fault has taken the active segment from under the process.
    fn read_new(&mut self, volume: &Volume, id: BatchId) -> Option<Batch> {
        let segment = segment_of(volume, &self.dir, id.base)?;
        let file = View::Cache.file(volume, &segment_path(&self.dir, segment))?;
        let expected = std::mem::replace(&mut self.next_position, file.len());

        [expected, 0].into_iter().find_map(|position| {
            let mut rest = BytesMut::new();
            file.read(position, file.len() as usize, &mut rest);
            places::intact_batches(rest.freeze()).into_iter().find(|batch| BatchId::of(batch) == id)
        })
    }
}

/// The offsets at which `copy` has the records of `original`. Compaction may have rewritten it.
fn unchanged_offsets(original: &Batch, copy: &Batch) -> Vec<Offset> {
    if copy.crc() == original.crc() && copy.record_count() == copy.offset_count() {
        return (copy.base_offset().0..copy.next_offset().0).map(Offset).collect();
    }

    let content = |batch: &Batch, record: &Record| {
        (record.key.clone(), record.value.clone(), batch.timestamp_ms_of(record))
    };
    let mut originals = records_of(original);
    let is_unchanged = |record: &Record| {
        let written = originals.find(|written| written.offset_delta == record.offset_delta);
        written.is_some_and(|written| {
            content(original, &written) == content(copy, record)
                && written.headers == record.headers
        })
    };
    records_of(copy).filter(is_unchanged).map(|record| copy.offset_of(&record)).collect()
}
