//! Reads a restore point without a cluster: its metadata, and the batches of each partition.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use tokio::sync::OnceCell;

use super::block::{Extent, RemoteBlock, runs_of};
use super::bucket::{Bucket, RemoteError};
use super::format::{ObjectError, ObjectId, PACKS, folder_of, manifest_key, point_key};
use super::manifest::{Manifest, RemoteSegment};
use super::parallel::try_each;
use super::point::{CutOffsets, RestorePoint, StoredMetadata};
use crate::env::Env;
use crate::metadata::image::MetadataImage;
use crate::protocol::records::batch::Batch;
use crate::types::cold::ColdCollect;
use crate::types::{Offset, TopicIdPartition};

const POINTS_AT_ONCE: usize = 16;
/// Many partitions have a few bytes in one pack. Such packs are read once, as far as they fit into this.
const SHARED_PACK_BYTES_MAX: u64 = 512 << 20;
const SMALL_READ_BYTES: u32 = 256 << 10;

pub struct PointReader<E: Env> {
    pub bucket: Bucket<E>,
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
}

pub struct StoredBatches<'a, E: Env> {
    reader: &'a PointReader<E>,
    log: &'a StoredLog,
    next: Offset,
    /// Of the segment with `next`, or of the packs.
    runs: VecDeque<Vec<RemoteBlock>>,
}

impl StoredLog {
    /// The segments have all records below, and know how their transactions have ended.
    pub fn decided_end(&self) -> Offset {
        self.segments
            .last()
            .map_or(self.cut.start, |it| it.end.min(self.cut.stable_end).max(self.cut.start))
    }

    /// About what a read from this offset on takes.
    pub fn bytes_from(&self, offset: Offset) -> u64 {
        let segments = self.segments.iter().filter(|it| it.end > offset).map(|it| it.bytes);
        segments.chain(self.packed.iter().map(|it| it.extent.len.into())).sum()
    }
}

impl<E: Env> PointReader<E> {
    pub async fn open(
        bucket: &Bucket<E>,
        point: RestorePoint,
    ) -> Result<PointReader<E>, RemoteError> {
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
        let ids: Vec<_> =
            self.point.partitions.keys().copied().filter(|id| is_wanted(*id)).collect();
        let mut logs = try_each(&ids, |id| self.find_segments(*id)).await?;
        let points: Vec<_> = ids.iter().map(|id| &self.point.partitions[id]).collect();
        let mut missing_ends: Vec<Offset> = points.iter().map(|it| it.cut.end).collect();
        let mut end = self.point.id.number + 1;
        while let Some(first) = points
            .iter()
            .zip(&missing_ends)
            .filter(|(it, end)| it.segments_end < **end)
            .map(|it| it.0.first_pack)
            .min()
        {
            let numbers: Vec<u64> = (first..end).rev().take(POINTS_AT_ONCE).collect();
            let corrupt = |number| self.bucket.error(&point_key(number), ObjectError::Corrupt);
            end = *numbers.last().ok_or_else(|| corrupt(first))?;
            for earlier in try_each(&numbers, |number| self.bucket.point(*number)).await? {
                for ((log, point), missing_end) in
                    logs.iter_mut().zip(&points).zip(&mut missing_ends)
                {
                    if point.segments_end < *missing_end {
                        let found =
                            earlier.partitions.get(&log.id).filter(|it| it.cut.end == *missing_end);
                        let found = found.ok_or_else(|| corrupt(earlier.id.number))?;
                        log.packed.extend(
                            found.blocks.iter().rev().filter(|it| it.end > point.segments_end),
                        );
                        *missing_end = found.packed_from;
                    }
                }
            }
        }
        logs.iter_mut().for_each(|log| log.packed.reverse());
        self.choose_shared_packs(&logs);
        Ok(logs)
    }

    async fn find_segments(&self, id: TopicIdPartition) -> Result<StoredLog, RemoteError> {
        let (point, key) = (&self.point.partitions[&id], manifest_key(id));
        let mut log = StoredLog { id, cut: point.cut, segments: Vec::new(), packed: Vec::new() };
        if point.cut.start < point.segments_end.min(point.cut.end) {
            let manifest: Manifest = self.bucket.load(&key).await?;
            let segments =
                manifest.segments_at(point.revisions, (point.cut.start, point.segments_end));
            let segments =
                segments.ok_or_else(|| self.bucket.error(&key, ObjectError::Corrupt))?.into_iter();
            log.segments = segments
                .filter(|it| it.start < point.cut.end)
                .map(|it| it.cut_at(point.cut.end))
                .collect();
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
                sum <= SHARED_PACK_BYTES_MAX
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
    pub fn batches<'a>(&'a self, log: &'a StoredLog, from: Offset) -> StoredBatches<'a, E> {
        StoredBatches { reader: self, log, next: from, runs: VecDeque::new() }
    }

    /// Reads and checks every batch of these logs. `on_read` gets their bytes. Returns the error of each log.
    pub async fn verify(
        &self,
        logs: &[StoredLog],
        on_read: &(dyn Fn(u64) + Sync),
    ) -> Result<Vec<Option<RemoteError>>, RemoteError> {
        let read = async |log: &StoredLog| {
            let mut batches = self.batches(log, log.cut.start);
            loop {
                match batches.next().await {
                    Ok(Some(some)) => {
                        on_read(some.iter().map(|it| u64::from(it.size_bytes())).sum())
                    }
                    Err(error) if error.is_damage() => return Ok(Some(error)),
                    done => return done.map(|_| None),
                }
            }
        };
        try_each(logs, &read).await
    }
}

impl<E: Env> StoredBatches<'_, E> {
    /// The next batches, checked. `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Vec<Batch>>, RemoteError> {
        let (log, folder) = (self.log, folder_of(self.log.id));
        while self.next < log.cut.end {
            let from = self.next;
            let segment = log.segments.get(log.segments.partition_point(|it| it.end <= from));
            let bucket =
                self.reader.bucket.of_source(segment.and_then(|it| it.source.as_deref()))?;
            if self.runs.is_empty() {
                let blocks = match segment {
                    Some(segment) => bucket.index(&folder, segment.index).await?.blocks,
                    None => log.packed.clone(),
                };
                self.runs = runs_of(&blocks[blocks.partition_point(|it| it.end <= from)..])
                    .map(<[_]>::to_vec)
                    .collect();
            }
            let end = segment.map_or(log.cut.end, |it| it.end);
            let bytes = match self.runs.pop_front() {
                Some(run) if segment.is_some() => bucket.blocks(&folder, run).await?,
                Some(run) => self.reader.read_pack(run).await?,
                None => Bytes::new(),
            };
            let mut batches = Batch::split_all(bytes).expect("they were checked");
            self.next = batches
                .last()
                .filter(|_| !self.runs.is_empty())
                .map_or(end, |it| it.next_offset().min(end));
            if self.next == end {
                self.runs.clear();
            }
            batches.retain(|it| from < it.next_offset() && it.next_offset() <= end);
            if !batches.is_empty() {
                return Ok(Some(batches));
            }
        }
        Ok(None)
    }
}
