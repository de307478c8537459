//! Finds out whether the store still has what its manifests and points name. It changes nothing.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;
use ottla_base::env::store::{PutCondition, StoreError};
use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{Offset, TopicId, TopicIdPartition};

use super::block::RemoteIndex;
use super::bucket::{Bucket, RemoteError, split_damage};
use super::format::{
    MANIFEST, ObjectError, ObjectId, PACKS, Stored, TOMBSTONE, TOPICS, folder_of, manifest_key,
};
use super::manifest::{Manifest, RemoteSegment};
use super::page_reader::OpenedManifest;
use super::point::{RestorePoint, StoredMetadata};
use super::point_reader::StoredLog;
use super::thinning::blocks_by_pack;
use crate::log::parallel::try_each;

/// What the store has of a partition. An empty folder counts like none.
#[derive(PartialEq, Eq)]
enum Folder {
    HasObjects,
    /// It is empty, and no broker expects a manifest there: it is the rest of a deleted topic.
    Unused,
    /// It is empty, although a broker has noted its manifest.
    Lost,
}

/// By their uploads.
pub type DamagedSegments = BTreeMap<ObjectId, RemoteError>;

/// A point that is damaged, or one of its packs.
#[derive(Clone, Debug)]
pub struct PackLoss {
    pub number: u64,
    pub error: RemoteError,
    /// Where the lost blocks of each partition end. `None` if that is not known.
    pub ends: Option<BTreeMap<TopicIdPartition, Offset>>,
    /// The next self-contained point. From it on, no point reads this one, which may be thinned out or late.
    pub needed_end: u64,
}

struct CheckedPoint {
    losses: Vec<PackLoss>,
    is_self_contained: bool,
}

#[derive(Debug, Default)]
pub struct TierReport {
    pub partitions: usize,
    pub damage: Vec<RemoteError>,
    /// The other stores that have some of the segments.
    pub sources: BTreeSet<String>,
}

impl PackLoss {
    pub fn spoils(&self, point: &RestorePoint) -> bool {
        point.partitions.iter().any(|(id, partition)| {
            partition.has_packs()
                && point.id.number < self.needed_end
                && (partition.first_pack..=point.id.number).contains(&self.number)
                && self
                    .ends
                    .as_ref()
                    .is_none_or(|ends| ends.get(id) > Some(&partition.segments_end))
        })
    }
}

impl Bucket {
    pub async fn list_topics(&self) -> Result<BTreeSet<TopicId>, RemoteError> {
        Ok(self
            .list_all(TOPICS)
            .await?
            .iter()
            .filter_map(|name| TopicId::parse(name))
            .cold_collect())
    }

    /// Those with a folder. In some stores that stays when its objects are deleted.
    pub(super) async fn list_partitions(&self) -> Result<Vec<TopicIdPartition>, RemoteError> {
        let mut all = Vec::new();
        for topic in self.list_topics().await? {
            let names = self.list_all(&format!("{TOPICS}/{topic}")).await?;
            all.extend(
                names.iter().filter_map(|name| name.parse().ok()).map(|index| (topic, index)),
            );
        }
        Ok(all)
    }

    /// Whether the folder of a topic has more than empty folders.
    pub async fn has_objects_of(&self, topic: TopicId) -> Result<bool, RemoteError> {
        for name in self.list_all(&format!("{TOPICS}/{topic}")).await? {
            let has_objects = match name.parse() {
                Ok(index) => self.has_objects_in((topic, index)).await?,
                Err(_) => name == TOMBSTONE,
            };
            if has_objects {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn has_objects_in(&self, id: TopicIdPartition) -> Result<bool, RemoteError> {
        let names = self.list_all(&folder_of(id)).await?;
        Ok(names.iter().any(|name| name == MANIFEST || ObjectId::parse(name).is_some()))
    }

    /// `marked_revision` is the latest that a broker has noted of the manifest, or 0.
    async fn inspect_folder(
        &self,
        id: TopicIdPartition,
        marked_revision: u64,
    ) -> Result<Folder, RemoteError> {
        if self.has_objects_in(id).await? {
            return Ok(Folder::HasObjects);
        }

        let is_unused = marked_revision == 0 || self.is_deleted(id.0).await?;
        Ok(if is_unused { Folder::Unused } else { Folder::Lost })
    }

    async fn is_deleted(&self, topic: TopicId) -> Result<bool, RemoteError> {
        self.exists(&format!("{TOPICS}/{topic}/{TOMBSTONE}")).await
    }

    /// The partitions that have lost all their objects, so that no manifest can be rebuilt.
    pub async fn lost_partitions(&self) -> Result<Vec<TopicIdPartition>, RemoteError> {
        let expected = Vec::from_iter(self.expected_revisions().await?);
        let folders =
            try_each(&expected, |(id, revision)| self.inspect_folder(*id, *revision)).await?;

        let lost = expected.iter().zip(folders).filter(|(_, folder)| *folder == Folder::Lost);
        Ok(lost.map(|((id, _), _)| *id).collect())
    }

    pub async fn list_objects(
        &self,
        id: TopicIdPartition,
    ) -> Result<BTreeSet<ObjectId>, RemoteError> {
        Ok(self
            .list_all(&folder_of(id))
            .await?
            .iter()
            .filter_map(|name| ObjectId::parse(name))
            .cold_collect())
    }

    pub async fn require(&self, key: &str) -> Result<(), RemoteError> {
        self.exists(key).await?.then_some(()).ok_or_else(|| self.error(key, StoreError::NotFound))
    }

    /// Takes a listing of each store, and a call for each object that the listing lacks.
    pub async fn missing_objects(
        &self,
        id: TopicIdPartition,
        segments: &[RemoteSegment],
    ) -> Result<DamagedSegments, RemoteError> {
        let mut listings = BTreeMap::new();
        let mut missing = DamagedSegments::new();
        for segment in segments {
            let bucket = self.of_source(segment.source.as_deref())?;
            let listed = match listings.entry(&segment.source) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => new.insert(bucket.list_objects(id).await?),
            };
            if !segment.objects().all(|object| listed.contains(&object))
                && let Err(error) = split_damage(self.look_up_segment(id, segment).await)?
            {
                missing.insert(segment.upload(), error);
            }
        }
        Ok(missing)
    }

    /// Its index is read, which shows whether the last object is truncated.
    pub async fn look_up_segment(
        &self,
        id: TopicIdPartition,
        segment: &RemoteSegment,
    ) -> Result<(), RemoteError> {
        let bucket = self.of_source(segment.source.as_deref())?;
        let folder = folder_of(id);
        let earlier = segment.objects().filter(|object| *object != segment.index.object);
        let keys: Vec<String> = earlier.map(|object| object.key(&folder)).collect();

        try_each(&keys, |key| bucket.require(key)).await?;
        bucket.index(&folder, segment.index).await.map(drop)
    }

    /// Checks every byte of a segment, and writes it to `target` if there is one.
    pub async fn read_segment(
        &self,
        id: TopicIdPartition,
        segment: &RemoteSegment,
        target: Option<&Bucket>,
    ) -> Result<(), RemoteError> {
        let source = self.of_source(segment.source.as_deref())?;
        let folder = folder_of(id);
        let footer = segment.index;
        let index = Arc::new(source.index(&folder, footer).await?);

        for object in segment.objects() {
            let index = index.clone();
            let check = move |bytes: Bytes| {
                let mut blocks = index.blocks.iter().filter(|block| block.extent.object == object);
                blocks.try_for_each(|block| block.batches(0, &bytes).map(drop))?;
                if object == footer.object {
                    RemoteIndex::from_object(&footer.slice(0, &bytes)?)?;
                }
                Ok(bytes)
            };

            let key = object.key(&folder);
            let (bytes, _) = source.get(&key, None, check).await?;
            if let Some(target) = target {
                target.put(&key, vec![bytes], PutCondition::Always).await?;
            }
        }
        Ok(())
    }

    /// Looks at these points and their packs. It reads about `bytes` of the packs, and only looks up the others.
    pub async fn pack_losses(
        &self,
        numbers: &[u64],
        bytes: u64,
    ) -> Result<Vec<PackLoss>, RemoteError> {
        let budget = AtomicI64::new(bytes as i64);
        let checked = try_each(numbers, |number| self.check_point(*number, &budget)).await?;
        let self_contained: BTreeSet<u64> = numbers
            .iter()
            .zip(&checked)
            .filter(|(_, point)| point.is_self_contained)
            .map(|(number, _)| *number)
            .cold_collect();

        let mut losses = Vec::from_iter(checked.into_iter().flat_map(|point| point.losses));
        for loss in &mut losses {
            loss.needed_end = *self_contained.range(loss.number + 1..).next().unwrap_or(&u64::MAX);
        }
        Ok(losses)
    }

    async fn check_point(
        &self,
        number: u64,
        budget: &AtomicI64,
    ) -> Result<CheckedPoint, RemoteError> {
        let loss = |error, ends| PackLoss { number, error, ends, needed_end: u64::MAX };
        let point = match split_damage(self.point(number).await)? {
            Ok(point) => point,
            Err(error) => {
                return Ok(CheckedPoint {
                    losses: vec![loss(error, None)],
                    is_self_contained: false,
                });
            }
        };

        let mut losses = Vec::new();
        for (pack, blocks) in blocks_by_pack(&point) {
            let key = pack.key(PACKS);
            let ends = Some(blocks.iter().map(|(id, block)| (*id, block.end)).cold_collect());
            let bytes = blocks.iter().map(|(_, block)| i64::from(block.extent.len)).sum();
            let check = move |whole: Bytes| {
                blocks.iter().try_for_each(|(_, block)| block.batches(0, &whole).map(drop))
            };
            let checked = match budget.fetch_sub(bytes, Ordering::Relaxed) > 0 {
                true => self.get(&key, None, check).await.map(drop),
                false => self.require(&key).await,
            };
            losses.extend(split_damage(checked)?.err().map(|error| loss(error, ends)));
        }
        Ok(CheckedPoint { losses, is_self_contained: point.is_self_contained() })
    }

    /// By their numbers: an object that each of these points needs and lacks. No records are read.
    pub async fn damaged_points(
        &self,
        points: &[RestorePoint],
    ) -> Result<BTreeMap<u64, RemoteError>, RemoteError> {
        let numbers: BTreeSet<u64> =
            points.iter().flat_map(RestorePoint::packing_points).cold_collect();
        let losses = self.pack_losses(&Vec::from_iter(numbers), 0).await?;

        let mut damaged = BTreeMap::new();
        for sharing in points.chunk_by(|a, b| a.metadata == b.metadata) {
            let metadata = self.inspect::<StoredMetadata>(&sharing[0].metadata.key(PACKS)).await?;
            for point in sharing {
                let lost = losses.iter().find(|loss| loss.spoils(point)).map(|loss| &loss.error);
                let error = lost.or(metadata.value.as_ref().err());
                damaged.extend(error.map(|error| (point.id.number, error.clone())));
            }
        }

        damaged.extend(self.points_without_segments(points).await?);
        Ok(damaged)
    }

    /// By their numbers: a manifest or a segment that each of these points needs and lacks.
    pub async fn points_without_segments(
        &self,
        points: &[RestorePoint],
    ) -> Result<BTreeMap<u64, RemoteError>, RemoteError> {
        let partitions = points.iter().flat_map(|point| &point.partitions);
        let ids: BTreeSet<_> = partitions
            .filter(|(_, partition)| partition.has_segments())
            .map(|(id, _)| *id)
            .cold_collect();
        let ids = Vec::from_iter(ids);
        let lacking = try_each(&ids, |id| self.lacking_segments(*id, points)).await?;
        Ok(lacking.into_iter().flatten().cold_collect())
    }

    async fn lacking_segments(
        &self,
        id: TopicIdPartition,
        points: &[RestorePoint],
    ) -> Result<BTreeMap<u64, RemoteError>, RemoteError> {
        let partitions: Vec<_> =
            points.iter().filter_map(|point| point.partitions.get(&id)).collect();
        let manifest = self.manifest_for(id, &partitions).await?;
        let named: Vec<_> =
            manifest.iter().flat_map(|opened| opened.manifest.all_segments()).cloned().collect();
        let missing = self.missing_objects(id, &named).await?;

        let damage = |point: &RestorePoint| {
            let partition =
                point.partitions.get(&id).filter(|partition| partition.has_segments())?;
            let error =
                match manifest.as_ref().map(|opened| self.segments_of(id, partition, opened)) {
                    Ok(Ok(segments)) => {
                        segments.iter().find_map(|segment| missing.get(&segment.upload()))?.clone()
                    }
                    Ok(Err(error)) => error,
                    Err(error) => error.clone(),
                };
            Some((point.id.number, error))
        };
        Ok(points.iter().filter_map(damage).cold_collect())
    }

    /// Reads all segments of tiered partitions, but for those that the `verified` logs have, and the pages of all manifests.
    pub async fn verify_tiers(
        &self,
        verified: &[StoredLog],
        on_read: &(dyn Fn(u64) + Sync),
    ) -> Result<TierReport, RemoteError> {
        let known =
            verified.iter().flat_map(|log| &log.segments).map(RemoteSegment::upload).cold_collect();
        let mut expected = self.expected_revisions().await?;
        for id in self.list_partitions().await? {
            expected.entry(id).or_default();
        }

        let expected = Vec::from_iter(expected);
        let reports =
            try_each(&expected, |(id, revision)| self.verify_tier(*id, *revision, &known, on_read));
        let mut all = TierReport::default();
        for report in reports.await? {
            all.partitions += report.partitions;
            all.damage.extend(report.damage);
            all.sources.extend(report.sources);
        }
        Ok(all)
    }

    async fn verify_tier(
        &self,
        id: TopicIdPartition,
        marked_revision: u64,
        verified: &BTreeSet<ObjectId>,
        on_read: &(dyn Fn(u64) + Sync),
    ) -> Result<TierReport, RemoteError> {
        let mut report = TierReport::default();
        if self.is_deleted(id.0).await? {
            return Ok(report);
        }
        let manifest = match self.inspect::<Manifest>(&manifest_key(id)).await?.value {
            Ok(manifest) => manifest,
            Err(error)
                if error.is(&StoreError::NotFound)
                    && self.inspect_folder(id, marked_revision).await? == Folder::Unused =>
            {
                return Ok(report);
            }
            Err(error) => return Ok(TierReport { damage: vec![error], ..report }),
        };
        if manifest.revision < marked_revision {
            report.damage.push(self.error(&manifest_key(id), ObjectError::Outdated));
        }

        let OpenedManifest { manifest, lost, .. } =
            self.open_pages(id, manifest, &|_| true).await?;
        report.damage.extend(lost.into_iter().map(|lost| lost.error));
        if !manifest.is_tiered {
            return Ok(report);
        }

        let mut damaged = DamagedSegments::new();
        for segment in
            manifest.segments.iter().filter(|segment| !verified.contains(&segment.upload()))
        {
            let read = split_damage(self.read_segment(id, segment, None).await)?;
            damaged.extend(read.err().map(|error| (segment.upload(), error)));
            on_read(segment.bytes);
        }
        if !damaged.is_empty() {
            // Retention may have deleted them meanwhile.
            let now: Manifest = self.load(&manifest_key(id)).await?;
            report.damage.extend(
                now.segments.iter().filter_map(|segment| damaged.remove(&segment.upload())),
            );
        }

        report.sources.extend(manifest.all_segments().filter_map(|segment| segment.source.clone()));
        Ok(TierReport { partitions: 1, ..report })
    }
}
