//! Deletes the restore points between two that stay.
//!
//! 1. The later one gets a pack of its own, with all records that it had in the packs of earlier points.
//! 2. That is read back, and the point is replaced by one that lists it.
//! 3. A sweep later, because a restore may be reading it, the points between are deleted
//!    from the last to the first, each before its packs.
//!
//! **Invariant.** After each step, every point that the store still has can be restored.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::Semaphore;

use super::block::RemoteBlock;
use super::bucket::{Bucket, RemoteError, split_damage};
use super::format::{ObjectError, ObjectId, PACKS, point_key};
use super::parallel::try_each;
use super::point::RestorePoint;
use super::writer::ObjectWriter;
use crate::env::Env;
use crate::env::store::ObjectVersion;
use crate::protocol::records::batch::Batch;
use crate::types::cold::ColdCollect;
use crate::types::{Offset, TopicIdPartition};

/// So many bytes of packs are gathered, so that a partition gets few blocks.
const GATHERED_BYTES_MAX: u64 = 32 << 20;

type PackBlocks = Vec<(TopicIdPartition, RemoteBlock)>;

pub(crate) enum ThinningStep {
    /// The same call deletes the points next time.
    Repacked,
    Deleted,
}

struct Repacking<'a, E: Env> {
    bucket: &'a Bucket<E>,
    writer: ObjectWriter<E>,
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

impl<E: Env> Bucket<E> {
    pub(crate) async fn packs_below(&self, end: u64) -> Result<BTreeSet<ObjectId>, RemoteError> {
        let names = self.list_below(PACKS, end).await?;
        Ok(names.iter().filter_map(|name| ObjectId::parse(name)).cold_collect())
    }

    /// Both points stay. `packs` were listed before. Nothing is deleted if either point is damaged.
    pub(crate) async fn thin_between(
        &self,
        earlier: &RestorePoint,
        later: u64,
        packs: &BTreeSet<ObjectId>,
    ) -> Result<ThinningStep, RemoteError> {
        let found = self.inspect::<RestorePoint>(&point_key(later)).await?;
        let kept = found.value?;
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

    async fn make_self_contained(
        &self,
        old: RestorePoint,
        version: Option<ObjectVersion>,
    ) -> Result<(), RemoteError> {
        let number = old.id.number;
        let mut repacking = Repacking::new(self, old.clone());
        for earlier in *old.packing_points().start()..number {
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

impl<'a, E: Env> Repacking<'a, E> {
    fn new(bucket: &'a Bucket<E>, mut point: RestorePoint) -> Repacking<'a, E> {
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
            if self.bytes >= GATHERED_BYTES_MAX {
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
