//! Every batch that a leader has written to one partition, as it was written.
//!
//! Each batch knows the one before it in that leader's log. So the batches form a tree, and a
//! partition that has lost committed records has several branches that were once committed.

use std::collections::BTreeMap;
use std::path::PathBuf;

use bytes::Bytes;
use ottla_base::env::probe::Event;
use ottla_base::types::Offset;
use ottla_protocol::records::batch::Batch;
use ottla_sim_world::disk::NodeDisk;
use ottla_sim_world::disk::volume::Volume;

use super::appends::CopyState;
use crate::state::image::{self, View};

const DECOMPRESSED_BYTES_MAX: usize = 1 << 20;

#[derive(Default)]
pub struct Partition {
    pub topic: String,
    /// Batches are known by their index here.
    pub batches: Vec<Written>,
    pub replicas: BTreeMap<usize, Replica>,
    pub last_committed: Option<usize>,
    /// Some replica has deleted the records below.
    pub start: i64,
    /// Some replica may have compacted the records below.
    pub cleaned_end: i64,
    /// A leader has lacked a committed batch.
    pub has_lost_records: bool,
    /// The end of the metadata in which the present leader was elected.
    pub elected_at: Offset,
}

pub struct Written {
    pub batch: Batch,
    pub parent: Option<usize>,
    pub is_committed: bool,
    /// Only in the copy: the state behind this batch.
    pub state: CopyState,
}

#[derive(Default)]
pub struct Replica {
    pub last: Option<usize>,
    pub start: i64,
    dir: PathBuf,
    /// The segment of the last batch, and the position in it up to which batches were read.
    segment: Offset,
    position: u64,
}

/// What a consumer sees of a record.
#[derive(Debug, PartialEq)]
pub struct Record {
    pub offset: i64,
    timestamp_ms: i64,
    pub key: Option<Bytes>,
    pub value: Option<Bytes>,
}

pub fn records(batch: &Batch) -> Vec<Record> {
    let read = batch.records(DECOMPRESSED_BYTES_MAX).map(|record| {
        let record = record.expect("no fault damages a batch");
        let offset = batch.offset_of(&record).0;
        let timestamp_ms = batch.timestamp_ms_of(&record);
        Record { offset, timestamp_ms, key: record.key, value: record.value }
    });
    read.collect()
}

impl Written {
    pub fn base(&self) -> i64 {
        self.batch.base_offset().0
    }

    pub fn end(&self) -> i64 {
        self.batch.next_offset().0
    }
}

impl Partition {
    /// The batch `last` and all before it, from the newest on.
    pub fn branch(&self, last: Option<usize>) -> impl Iterator<Item = &Written> {
        self.indexes(last).map(|at| &self.batches[at])
    }

    fn indexes(&self, last: Option<usize>) -> impl Iterator<Item = usize> {
        std::iter::successors(last, |at| self.batches[*at].parent)
    }

    pub fn committed(&self) -> impl Iterator<Item = &Written> {
        self.branch(self.last_committed)
    }

    pub fn committed_end(&self) -> i64 {
        self.committed().next().map_or(0, Written::end)
    }

    /// The node leads, or will when it has started.
    pub fn on_leader(&mut self, node: usize) {
        let last = self.replicas.get(&node).and_then(|replica| replica.last);
        let lacks = |committed| !self.indexes(last).any(|at| at == committed);
        self.has_lost_records |= self.last_committed.is_some_and(lacks);
    }

    /// Returns the batch that the node has written as the leader.
    pub fn observe(&mut self, disk: &NodeDisk, node: usize, event: &Event) -> Option<usize> {
        let mut replica = self.replicas.remove(&node).unwrap_or_default();
        let mut appended = None;

        match event {
            Event::LogOpened { start, end, .. } | Event::Truncated { start, end, .. } => {
                if let Event::LogOpened { dir, .. } = event {
                    replica.dir.clone_from(dir);
                }
                // A replica that begins anew at its leader's start keeps none of its own batches.
                replica.last = self.ending_at(replica.last.filter(|_| start < end), end.0);
                replica.start = start.0;
                replica.position = 0;
                // A crash may have come between a deletion and its event.
                self.start = self.start.max(start.0);
            }
            Event::Appended { base, .. } => {
                let batch = disk.with_volume(|volume| replica.read(volume, *base));
                let parent = self.ending_at(replica.last, base.0);
                let state = parent.map(|at| self.batches[at].state.clone()).unwrap_or_default();
                self.batches.push(Written { batch, parent, is_committed: false, state });
                appended = Some(self.batches.len() - 1);
                replica.last = appended;
            }
            Event::Replicated { base, epoch, .. } => {
                replica.last = self.batches.iter().rposition(|Written { batch, .. }| {
                    batch.base_offset() == *base && batch.leader_epoch() == *epoch
                });
            }
            Event::HighWatermark { offset, .. } => self.commit(replica.last, offset.0),
            Event::LogStartMoved { start, .. } => {
                replica.start = start.0;
                self.start = self.start.max(start.0);
            }
            Event::SegmentsCleaned { .. } => {
                let segments = disk.with_volume(|volume| image::segments(volume, &replica.dir));
                self.cleaned_end =
                    segments.iter().map(|base| base.0).fold(self.cleaned_end, i64::max);
            }
            _ => {}
        }

        self.replicas.insert(node, replica);
        appended
    }

    /// The batch that ends at `end` in the branch of `last`, or else the committed one.
    fn ending_at(&self, last: Option<usize>, end: i64) -> Option<usize> {
        let mut all = self.indexes(last).chain(self.indexes(self.last_committed));
        all.find(|at| self.batches[*at].end() == end)
    }

    fn commit(&mut self, last: Option<usize>, high_watermark: i64) {
        let covered = self.indexes(last).skip_while(|at| self.batches[*at].end() > high_watermark);
        let new = Vec::from_iter(covered.take_while(|at| !self.batches[*at].is_committed));

        self.last_committed = new.first().copied().or(self.last_committed);
        new.into_iter().for_each(|at| self.batches[at].is_committed = true);
    }
}

impl Replica {
    fn read(&mut self, volume: &Volume, base: Offset) -> Batch {
        let segment = image::segment_of(volume, &self.dir, base).expect("a log has a segment");
        if segment != self.segment {
            self.segment = segment;
            self.position = 0;
        }

        let file = View::Cache.file(volume, &image::segment_path(&self.dir, segment));
        loop {
            let batch = file.and_then(|file| image::read(file, segment, self.position));
            let batch = batch.expect("an appended batch is in its segment");
            self.position = batch.position_end();
            if batch.base == base {
                return batch.whole(volume, View::Cache, &self.dir).expect("it was just read");
            }
        }
    }
}
