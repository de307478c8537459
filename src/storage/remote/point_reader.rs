//! Reads a restore point without a cluster: its metadata, and the batches of each partition.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use ottla_base::env::Branches;
use ottla_base::limits::bound::Bound;
use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{LeaderEpoch, Offset, TopicIdPartition};
use ottla_metadata::image::MetadataImage;
use ottla_protocol::records::batch::Batch;
use ottla_protocol::records::build::{BatchBuilder, BatchOptions};
use tokio::sync::OnceCell;

use super::block::{Extent, RemoteBlock, runs_of};
use super::bucket::{Bucket, RemoteError, split_damage};
use super::format::{ObjectError, ObjectId, PACKS, folder_of, point_key};
use super::manifest::RemoteSegment;
use super::point::{CutOffsets, RestorePoint, StoredMetadata};
use crate::log::parallel::try_each;

const POINTS_AT_ONCE: usize = 16;
const SMALL_READ_BYTES: u32 = 256 << 10;

pub struct PointReader {
    pub bucket: Bucket,
    pub point: RestorePoint,
    pub image: MetadataImage,
    shared_packs: Mutex<BTreeMap<ObjectId, Arc<OnceCell<Bytes>>>>,
}

/// Where the records of one partition are.
#[derive(Clone, Debug)]
pub struct StoredLog {
    pub id: TopicIdPartition,
    pub cut: CutOffsets,
    pub segments: Vec<RemoteSegment>,
    /// They follow the segments, and may overlap the last one.
    pub packed: Vec<RemoteBlock>,
    /// In order. A reader gets batches without records for them.
    pub holes: Vec<Hole>,
}

/// Records that cannot be restored.
#[derive(Clone, Debug)]
pub struct Hole {
    pub offsets: Range<Offset>,
    pub error: RemoteError,
}

pub struct StoredBatches<'a> {
    reader: &'a PointReader,
    log: &'a StoredLog,
    /// After an error: the end of what could not be read.
    pub(super) next: Offset,
    last_epoch: LeaderEpoch,
    /// Of the segment with `next`, or of the packs.
    runs: VecDeque<Vec<RemoteBlock>>,
}

impl StoredLog {
    pub fn empty(id: TopicIdPartition, cut: CutOffsets) -> StoredLog {
        StoredLog { id, cut, segments: Vec::new(), packed: Vec::new(), holes: Vec::new() }
    }

    /// Intact segments have all records below, and know how their transactions have ended.
    pub fn decided_end(&self) -> Offset {
        self.segments
            .last()
            .filter(|last| self.holes.iter().all(|hole| hole.offsets.start >= last.end))
            .map_or(self.cut.start, |it| it.end.min(self.cut.stable_end).max(self.cut.start))
    }

    /// About what a read from this offset on takes.
    pub fn bytes_from(&self, offset: Offset) -> u64 {
        let segments = self.segments.iter().filter(|it| it.end > offset).map(|it| it.bytes);
        segments.chain(self.packed.iter().map(|it| it.extent.len.into())).sum()
    }
}

impl PointReader {
    pub async fn open(bucket: &Bucket, point: RestorePoint) -> Result<PointReader, RemoteError> {
        let key = point.metadata.key(PACKS);
        let image = bucket
            .load::<StoredMetadata>(&key)
            .await?
            .into_image()
            .ok_or_else(|| bucket.error(&key, ObjectError::Corrupt))?;
        Ok(PointReader { bucket: bucket.clone(), point, image, shared_packs: Mutex::default() })
    }

    /// The wanted partitions that ever had a record.
    pub async fn logs(
        &self,
        is_wanted: &(dyn Fn(TopicIdPartition) -> bool + Sync),
    ) -> Result<Vec<StoredLog>, RemoteError> {
        let logs = self.logs_with_holes(is_wanted).await?;
        match logs.iter().find_map(|log| log.holes.first()) {
            Some(hole) => Err(hole.error.clone()),
            None => Ok(logs),
        }
    }

    /// The same, also if manifests or earlier points are damaged.
    pub async fn logs_with_holes(
        &self,
        is_wanted: &(dyn Fn(TopicIdPartition) -> bool + Sync),
    ) -> Result<Vec<StoredLog>, RemoteError> {
        let ids: Vec<_> =
            self.point.partitions.keys().copied().filter(|id| is_wanted(*id)).collect();
        let mut logs = try_each(&ids, |id| self.find_segments(*id)).await?;

        let packed =
            ids.iter().map(|id| &self.point.partitions[id]).filter(|point| point.has_packs());
        let first = packed.map(|point| point.first_pack).min().unwrap_or(u64::MAX);
        let numbers: Vec<u64> = (first..self.point.id.number).collect();
        let mut lost = self.bucket.error(&point_key(first), ObjectError::Corrupt);
        for some in numbers.chunks(POINTS_AT_ONCE) {
            let read = |&number: &u64| async move { split_damage(self.bucket.point(number).await) };
            for earlier in try_each(some, read).await? {
                match earlier {
                    Ok(earlier) => {
                        logs.iter_mut().for_each(|log| self.add_packed(log, &earlier, &lost))
                    }
                    Err(error) => lost = error,
                }
            }
        }
        logs.iter_mut().for_each(|log| self.add_packed(log, &self.point, &lost));

        self.choose_shared_packs(&logs);
        Ok(logs)
    }

    /// Adds the blocks that `earlier` lists. `lost` explains a gap before them.
    fn add_packed(&self, log: &mut StoredLog, earlier: &RestorePoint, lost: &RemoteError) {
        let point = &self.point.partitions[&log.id];
        let is_needed = point.has_packs() && earlier.id.number >= point.first_pack;
        let Some(found) = earlier.partitions.get(&log.id).filter(|_| is_needed) else { return };
        if found.packed_from <= point.segments_end {
            // It lists all blocks so far. The points before it may be thinned out, or late.
            log.packed.clear();
            log.holes.retain(|hole| hole.offsets.start < point.segments_end);
        }

        let ends = [
            log.packed.last().map(|block| block.end),
            log.holes.last().map(|hole| hole.offsets.end),
        ];
        let end = ends.into_iter().flatten().fold(point.segments_end, Offset::max);
        if end < found.packed_from {
            log.holes.push(Hole { offsets: end..found.packed_from, error: lost.clone() });
        }
        log.packed.extend(found.blocks.iter().filter(|block| block.end > end));
    }

    async fn find_segments(&self, id: TopicIdPartition) -> Result<StoredLog, RemoteError> {
        let point = &self.point.partitions[&id];
        let mut log = StoredLog::empty(id, point.cut);
        if !point.has_segments() {
            return Ok(log);
        }

        let manifest = self.bucket.manifest_for(id, &[point]).await?;
        match manifest.and_then(|manifest| self.bucket.segments_of(id, point, &manifest)) {
            Ok(segments) => log.segments = segments,
            Err(error) => {
                let offsets = point.cut.start..point.segments_end.min(point.cut.end);
                log.holes.push(Hole { offsets, error });
            }
        }
        Ok(log)
    }

    fn choose_shared_packs(&self, logs: &[StoredLog]) {
        let mut packs = BTreeMap::<ObjectId, (u32, u64)>::new();
        for block in logs.iter().flat_map(|it| &it.packed) {
            let (small_reads, bytes) = packs.entry(block.extent.object).or_default();
            *small_reads += u32::from(block.extent.len < SMALL_READ_BYTES);
            *bytes = block.extent.range().end.max(*bytes);
        }
        let mut sum = 0;
        let shared = packs.into_iter().filter(|(_, (small_reads, _))| *small_reads > 1).take_while(
            |(_, (_, bytes))| {
                sum += bytes;
                !self.bucket.env.reaches(Bound::SharedPackBytes, sum as usize)
            },
        );
        *self.shared_packs.lock().expect("nothing panics while it holds them") =
            shared.map(|it| (it.0, Arc::default())).cold_collect();
    }

    async fn read_pack(&self, run: Vec<RemoteBlock>) -> Result<Bytes, RemoteError> {
        let extent = Extent::of_run(&run);
        let shared = self
            .shared_packs
            .lock()
            .expect("nothing panics while it holds them")
            .get(&extent.object)
            .cloned();
        if let Some(shared) = shared {
            let read = || async {
                self.bucket.get(&extent.object.key(PACKS), None, Ok).await.map(|it| it.0)
            };
            let whole = shared.get_or_try_init(read).await?;
            if let Ok(bytes) = extent.slice(0, whole)
                && run.iter().all(|it| it.batches(0, whole).is_ok())
            {
                return Ok(bytes);
            }
        }
        self.bucket.blocks(PACKS, run).await
    }

    /// The batches from the one with `from` on.
    pub fn batches<'a>(&'a self, log: &'a StoredLog, from: Offset) -> StoredBatches<'a> {
        StoredBatches {
            reader: self,
            log,
            next: from,
            last_epoch: LeaderEpoch(0),
            runs: VecDeque::new(),
        }
    }

    /// Reads and checks every batch of these logs. `on_read` gets their bytes. Returns all damage.
    pub async fn verify(
        &self,
        logs: &[StoredLog],
        on_read: &(dyn Fn(u64) + Sync),
    ) -> Result<Vec<RemoteError>, RemoteError> {
        let holes = try_each(logs, |log| self.find_holes(log, log.cut.start, on_read)).await?;
        Ok(holes.into_iter().flatten().map(|hole| hole.error).collect())
    }
}

impl StoredBatches<'_> {
    /// The next batches, checked. `None` at the end. After an error it goes on behind what has failed.
    pub async fn next(&mut self) -> Result<Option<Vec<Batch>>, RemoteError> {
        let log = self.log;
        while self.next < log.cut.end {
            let from = self.next;
            let limit = match log.holes.iter().find(|hole| hole.offsets.end > from) {
                Some(hole) if hole.offsets.start <= from => {
                    return Ok(Some(vec![self.fill(hole.offsets.end)]));
                }
                Some(hole) => hole.offsets.start,
                None => log.cut.end,
            };

            let mut batches =
                Batch::split_all(self.read_run(limit).await?).expect("they were checked");
            batches.retain(|batch| from < batch.next_offset() && batch.next_offset() <= self.next);
            if let Some(last) = batches.last() {
                self.last_epoch = last.leader_epoch();
                return Ok(Some(batches));
            }
        }
        Ok(None)
    }

    async fn read_run(&mut self, limit: Offset) -> Result<Bytes, RemoteError> {
        let log = self.log;
        let from = self.next;
        let folder = folder_of(log.id);
        let segment = log.segments.get(log.segments.partition_point(|segment| segment.end <= from));
        let bucket =
            self.reader.bucket.of_source(segment.and_then(|segment| segment.source.as_deref()))?;

        self.next = segment.map_or(limit, |segment| segment.end.min(limit));
        if self.runs.is_empty() {
            let blocks = match segment {
                Some(segment) => bucket.index(&folder, segment.index).await?.blocks,
                None => log.packed.clone(),
            };
            let unread = &blocks[blocks.partition_point(|block| block.end <= from)..];
            self.runs = runs_of(unread).map(<[_]>::to_vec).collect();
        }

        let Some(run) = self.runs.pop_front() else { return Ok(Bytes::new()) };
        let run_end = run[run.len() - 1].end;
        if run_end < self.next && !self.runs.is_empty() {
            self.next = run_end;
        } else {
            self.runs.clear();
        }
        match segment {
            Some(_) => bucket.blocks(&folder, run).await,
            None => self.reader.read_pack(run).await,
        }
    }

    /// A batch without records, as compaction leaves them.
    fn fill(&mut self, end: Offset) -> Batch {
        let count = i32::try_from(end.0 - self.next.0).unwrap_or(i32::MAX);
        let options = BatchOptions {
            base_offset: self.next,
            leader_epoch: self.last_epoch,
            ..BatchOptions::default()
        };
        let mut builder = BatchBuilder::new(options);
        builder.extend_to(count - 1);

        let batch = builder.build_batch();
        self.next = batch.next_offset();
        batch
    }
}
