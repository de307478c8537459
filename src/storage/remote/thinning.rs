//! Deletes the restore points between two that stay.
//!
//! 1. The later one gets a pack of its own, with all records that it had in the packs of earlier points.
//! 2. That is read back, and the point is replaced by one that lists it. It also records the
//!    thinning, so that a restore can tell the gap from a loss.
//! 3. A sweep later, because a restore may be reading it, the points between are deleted
//!    from the last to the first, each before its packs.
//!
//! **Invariant.** After each step, every point that the store still has can be restored.
//!
//! A frozen driver or a slow store may still create a point under a number that was thinned out. Such a late point may
//! be damaged itself. No other point reads it, and no deletion goes by what it needs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use ottla_base::env::Branches;
use ottla_base::env::store::ObjectVersion;
use ottla_base::limits::bound::Bound;
use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{Offset, TopicIdPartition};
use ottla_protocol::records::batch::Batch;
use tokio::sync::Semaphore;

use super::block::RemoteBlock;
use super::bucket::{Bucket, RemoteError, split_damage};
use super::catalog::Catalog;
use super::format::{ObjectError, ObjectId, PACKS, point_key};
use super::point::{REACH_MAX, RestorePoint};
use super::writer::ObjectWriter;
use crate::log::parallel::try_each;

type PackBlocks = Vec<(TopicIdPartition, RemoteBlock)>;

pub enum ThinningStep {
    /// The same call deletes the points next time.
    Repacked,
    Deleted,
    /// The later point is a late one, so it cannot stand for the others.
    Late,
}

/// The later of two points that stay.
#[derive(Clone, Copy)]
pub struct NextKept {
    pub number: u64,
    /// No point from this number on was lost before it could be thinned out.
    pub thinned_from: u64,
}

struct Repacking<'a> {
    bucket: &'a Bucket,
    writer: ObjectWriter,
    /// As it will be stored.
    point: RestorePoint,
    partitions: BTreeMap<TopicIdPartition, Gathered>,
    bytes: u64,
}

struct Gathered {
    first_pack: u64,
    end: Offset,
    unwritten: Vec<Batch>,
}

impl Bucket {
    pub async fn packs_below(&self, end: u64) -> Result<BTreeSet<ObjectId>, RemoteError> {
        let names = self.list_below(PACKS, end).await?;
        Ok(names.iter().filter_map(|name| ObjectId::parse(name)).cold_collect())
    }

    /// Both points stay. `packs` were listed before. Nothing is deleted if either point is damaged.
    pub async fn thin_between(
        &self,
        earlier: &RestorePoint,
        next: NextKept,
        packs: &BTreeSet<ObjectId>,
    ) -> Result<ThinningStep, RemoteError> {
        let later = next.number;
        let found = self.inspect::<RestorePoint>(&point_key(later)).await?;
        let mut kept = found.value?;
        if self.is_late_point(&kept).await? {
            return Ok(ThinningStep::Late);
        }

        let is_recorded = kept.thinned_from.is_some_and(|from| from <= next.thinned_from);
        if !is_recorded {
            kept.thinned_from = Some(next.thinned_from);
        }
        if !kept.is_self_contained() {
            self.make_self_contained(kept, found.version).await?;
            return Ok(ThinningStep::Repacked);
        }

        self.check_packs(&kept).await?;
        self.require(&earlier.metadata.key(PACKS)).await?;
        let losses = self.pack_losses(&Vec::from_iter(earlier.packing_points()), 0).await?;
        if let Some(loss) = losses.into_iter().find(|loss| loss.spoils(earlier)) {
            return Err(loss.error);
        }

        if !is_recorded {
            self.swap(&point_key(later), &Arc::new(kept.clone()), found.version).await?;
        }

        let needed = blocks_by_pack(&kept);
        for serial in (earlier.id.number + 1..=later).rev() {
            if serial < later {
                self.delete(&point_key(serial)).await?;
            }

            let keys: Vec<String> = packs
                .range(ObjectId { serial, ..ObjectId::default() }..)
                .take_while(|pack| pack.serial == serial)
                .filter(|&pack| *pack != kept.metadata && !needed.contains_key(pack))
                .map(|pack| pack.key(PACKS))
                .collect();
            try_each(&keys, |key| self.delete(key)).await?;
        }
        Ok(ThinningStep::Deleted)
    }

    /// Whether later points need metadata from before this one that it does not name. In an unbroken row each point has the
    /// metadata of the previous one, or its own.
    async fn is_late_point(&self, point: &RestorePoint) -> Result<bool, RemoteError> {
        let number = point.id.number;
        let (catalog, _) = self.catalog().await?;
        let mut numbers = number + 1..catalog.end.min(number + REACH_MAX);
        while let Some(later) = self.readable_point(&mut numbers).await? {
            // One with metadata of its own may be late itself.
            if later.metadata.serial < later.id.number {
                return Ok(later.metadata.serial <= number && later.metadata != point.metadata);
            }
        }
        Ok(false)
    }

    /// The last point up to this number that may become the first one of the catalog.
    pub async fn point_to_keep(
        &self,
        catalog: Catalog,
        number: u64,
    ) -> Result<Option<RestorePoint>, RemoteError> {
        let mut end = number + 1;
        while let Some(point) = self.point_before(catalog, end).await? {
            if !self.is_late_point(&point).await? {
                return Ok(Some(point));
            }
            end = point.id.number;
        }
        Ok(None)
    }

    /// The first point that has blocks which `point` needs. Those before a self-contained one may be thinned out, or late.
    async fn first_packing_point(&self, point: &RestorePoint) -> Result<u64, RemoteError> {
        let first = *point.packing_points().start();
        for number in (first + 1..point.id.number).rev() {
            let earlier = split_damage(self.point(number).await)?;
            if earlier.is_ok_and(|earlier| earlier.is_self_contained()) {
                return Ok(number);
            }
        }
        Ok(first)
    }

    async fn make_self_contained(
        &self,
        old: RestorePoint,
        version: Option<ObjectVersion>,
    ) -> Result<(), RemoteError> {
        let number = old.id.number;
        let mut repacking = Repacking::new(self, old.clone());
        for earlier in self.first_packing_point(&old).await?..number {
            // One that is needed leaves a gap, which `gather` notices.
            if let Ok(earlier) = split_damage(self.point(earlier).await)? {
                repacking.gather(earlier).await?;
            }
        }
        repacking.gather(old).await?;
        repacking.write().await?;
        repacking.writer.finish().await?;

        let new = Arc::new(repacking.point);
        self.check_packs(&new).await?;
        self.swap(&point_key(number), &new, version).await.map(drop)
    }

    async fn check_packs(&self, point: &RestorePoint) -> Result<(), RemoteError> {
        self.require(&point.metadata.key(PACKS)).await?;
        for (pack, blocks) in blocks_by_pack(point) {
            self.read_blocks(pack, blocks).await?;
        }
        Ok(())
    }

    async fn read_blocks(
        &self,
        pack: ObjectId,
        blocks: PackBlocks,
    ) -> Result<Vec<(TopicIdPartition, Batch)>, RemoteError> {
        let range = 0..end_of(&blocks);
        let decode = move |whole: Bytes| -> Result<_, ObjectError> {
            let mut all = Vec::new();
            for (id, block) in &blocks {
                all.extend(block.batches(0, &whole)?.into_iter().map(|batch| (*id, batch)));
            }
            Ok(all)
        };
        Ok(self.get(&pack.key(PACKS), Some(range), decode).await?.0)
    }
}

impl<'a> Repacking<'a> {
    fn new(bucket: &'a Bucket, mut point: RestorePoint) -> Repacking<'a> {
        let number = point.id.number;
        let mut partitions = BTreeMap::new();
        for (id, partition) in
            point.partitions.iter_mut().filter(|(_, partition)| partition.has_packs())
        {
            let first_pack = std::mem::replace(&mut partition.first_pack, number);
            partition.packed_from = partition.segments_end;
            partition.blocks.clear();
            partitions.insert(
                *id,
                Gathered { first_pack, end: partition.segments_end, unwritten: Vec::new() },
            );
        }

        let writer =
            ObjectWriter::new(bucket, PACKS.to_owned(), number, Arc::new(Semaphore::new(1)));
        Repacking { bucket, writer, point, partitions, bytes: 0 }
    }

    /// To be called for the points in order. It reads each pack once, however many partitions share it.
    async fn gather(&mut self, mut earlier: RestorePoint) -> Result<(), RemoteError> {
        let number = earlier.id.number;
        for (id, partition) in &mut earlier.partitions {
            match self.partitions.get(id).filter(|gathered| gathered.first_pack <= number) {
                Some(gathered) if gathered.end < partition.packed_from => {
                    return Err(self
                        .bucket
                        .error(&point_key(number.saturating_sub(1)), ObjectError::Corrupt));
                }
                Some(gathered) => partition.blocks.retain(|block| block.end > gathered.end),
                None => partition.blocks.clear(),
            }
        }

        for (pack, blocks) in blocks_by_pack(&earlier) {
            self.bytes += end_of(&blocks);
            for (id, batch) in self.bucket.read_blocks(pack, blocks).await? {
                let gathered = self.partitions.get_mut(&id).expect("the others have no blocks");
                if batch.next_offset() > gathered.end {
                    gathered.end = batch.next_offset();
                    gathered.unwritten.push(batch);
                }
            }
            if self.bucket.env.reaches(Bound::GatheredBytes, self.bytes as usize) {
                self.write().await?;
            }
        }
        Ok(())
    }

    async fn write(&mut self) -> Result<(), RemoteError> {
        for (id, gathered) in &mut self.partitions {
            let blocks = self.writer.add_batches(&std::mem::take(&mut gathered.unwritten)).await?;
            self.point.partitions.get_mut(id).expect("it is of this point").blocks.extend(blocks);
        }
        self.bytes = 0;
        Ok(())
    }
}

/// One upload has all blocks that a point lists of a partition, so those stay in order.
pub(super) fn blocks_by_pack(point: &RestorePoint) -> BTreeMap<ObjectId, PackBlocks> {
    let mut packs = BTreeMap::<ObjectId, PackBlocks>::new();
    for (id, partition) in &point.partitions {
        for block in &partition.blocks {
            packs.entry(block.extent.object).or_default().push((*id, *block));
        }
    }
    packs
}

fn end_of(blocks: &[(TopicIdPartition, RemoteBlock)]) -> u64 {
    blocks.iter().map(|(_, block)| block.extent.range().end).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use ottla_base::env::erased::DynEnv;
    use ottla_base::env::store::PutCondition;
    use ottla_base::types::TopicId;
    use ottla_config::tables::broker::BrokerConfig;
    use ottla_metadata::image::MetadataImage;
    use ottla_os::TokioEnv;

    use super::*;
    use crate::remote::block::Extent;
    use crate::remote::format::Stored;
    use crate::remote::point::{CutOffsets, PartitionPoint, PointId, StoredMetadata};
    use crate::remote::point_reader::PointReader;

    const ID: TopicIdPartition = (TopicId::METADATA, 0);

    /// It has the offsets below its number, and lists those from `packed_from` on.
    fn point(number: u64, first_pack: u64, packed_from: i64, metadata: u64) -> RestorePoint {
        let object = |serial| ObjectId { serial, ..ObjectId::default() };
        let end = Offset(number as i64);
        let extent = Extent { object: ObjectId { random: 1, ..object(number) }, at: 0, len: 0 };
        let partition = PartitionPoint {
            cut: CutOffsets { end, ..CutOffsets::default() },
            first_pack,
            packed_from: Offset(packed_from),
            blocks: vec![RemoteBlock { extent, end, largest_timestamp_ms: 0, crc: 0 }],
            ..PartitionPoint::default()
        };
        RestorePoint {
            id: PointId { number, time_ms: 0 },
            metadata: object(metadata),
            partitions: [(ID, partition)].into(),
            ..RestorePoint::default()
        }
    }

    #[tokio::test]
    async fn a_late_point_between_thinned_ones_harms_no_other() {
        let dir = tempfile::tempdir().unwrap();
        let env = DynEnv::new(TokioEnv::new(tokio::runtime::Handle::current()));
        let url = format!("file://{}", dir.path().display());
        let bucket = Bucket::open(&env, &url, &BrokerConfig::default()).unwrap();
        let [first, late, kept, last] =
            [point(1, 1, 0, 1), point(3, 1, 2, 3), point(5, 5, 0, 1), point(6, 1, 5, 1)];
        let metadata = StoredMetadata::of(&MetadataImage::default()).to_object();
        for point in [&first, &late, &kept, &last] {
            bucket.swap(&point_key(point.id.number), &Arc::new(point.clone()), None).await.unwrap();
        }
        let packs = [&kept, &last].map(|point| point.partitions[&ID].blocks[0].extent.object);
        for object in packs.into_iter().chain([last.metadata]) {
            let parts = vec![metadata.clone()];
            bucket.put(&object.key(PACKS), parts, PutCondition::Always).await.unwrap();
        }
        let catalog = Catalog { first: 1, end: 7 };
        bucket.swap_catalog(catalog, None).await.unwrap();

        assert_eq!(bucket.point_to_keep(catalog, 3).await.unwrap(), Some(first.clone()));
        assert_eq!(bucket.point_to_keep(catalog, 5).await.unwrap(), Some(kept));
        let next = NextKept { number: 3, thinned_from: 2 };
        let step = bucket.thin_between(&first, next, &BTreeSet::new()).await.unwrap();
        assert!(matches!(step, ThinningStep::Late));

        let damaged = bucket.damaged_points(&[late, last.clone()]).await.unwrap();
        assert_eq!(Vec::from_iter(damaged.into_keys()), [3]);
        let reader = PointReader::open(&bucket, last).await.unwrap();
        let logs = reader.logs(&|_| true).await.unwrap();
        assert_eq!(Vec::from_iter(logs[0].packed.iter().map(|block| block.extent.object)), packs);
    }
}
