//! What an operator does to a store. Each write has a condition, so the cluster may run meanwhile.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::store::ObjectVersion;
use ottla_base::types::{Offset, TopicIdPartition};

use super::block::{Extent, MergedFooter, RemoteIndex, ScannedObject, SegmentFooter};
use super::bucket::{Bucket, Inspected, RemoteError, split_damage};
use super::catalog::{CATALOG_KEY, Catalog};
use super::format::{ObjectError, ObjectId, Stored, folder_of, manifest_key};
use super::identity::BROKERS;
use super::manifest::{Manifest, RemoteSegment};
use super::point::RestorePoint;
use crate::log::parallel::try_each;

/// A manifest that is to replace a lost, corrupt or outdated one.
pub struct ManifestRepair {
    pub id: TopicIdPartition,
    /// Those that the new manifest has.
    pub offsets: Range<Offset>,
    /// Segments before `offsets` are intact, or the newest point needs them.
    pub leaves_out_segments: bool,
    manifest: Arc<Manifest>,
    replaces: Option<ObjectVersion>,
}

pub struct CatalogRepair {
    pub catalog: Catalog,
    pub replaces: Option<ObjectVersion>,
}

impl Bucket {
    /// `None` if the catalog fits the points.
    pub async fn plan_catalog_repair(&self) -> Result<Option<CatalogRepair>, RemoteError> {
        let stored = self.inspect::<Catalog>(CATALOG_KEY).await?;
        let Catalog { first, end } = self.checked_catalog().await?;
        let oldest = self.readable_point(&mut (first..end)).await?;
        let catalog = Catalog { first: oldest.map_or(end, |point| point.id.number), end };

        let is_right =
            stored.value.map_or(stored.version.is_none() && end == 0, |stored| stored == catalog);
        let was_written_meanwhile =
            self.inspect::<Catalog>(CATALOG_KEY).await?.version != stored.version;
        Ok((!is_right && !was_written_meanwhile)
            .then_some(CatalogRepair { catalog, replaces: stored.version }))
    }

    pub async fn plan_manifest_repairs(&self) -> Result<Vec<ManifestRepair>, RemoteError> {
        let catalog = self.checked_catalog().await?;
        let newest = self.point_before(catalog, catalog.end).await?.unwrap_or_default();
        let ids = self.list_partitions().await?;
        let marked = self.expected_revisions().await?;

        let plan =
            |id| self.plan_manifest_repair(id, &newest, marked.get(&id).copied().unwrap_or(0));
        let repairs = try_each(&ids, |id| plan(*id)).await?;
        Ok(repairs.into_iter().flatten().collect())
    }

    async fn plan_manifest_repair(
        &self,
        id: TopicIdPartition,
        newest: &RestorePoint,
        marked_revision: u64,
    ) -> Result<Option<ManifestRepair>, RemoteError> {
        // The manifest is read last, so it is at most one upload behind the listing.
        let listed = self.list_objects(id).await?;
        let Inspected { value, version } = self.inspect::<Manifest>(&manifest_key(id)).await?;
        if version.is_none() && listed.is_empty() {
            // Nothing is there to rebuild a manifest from. `lost_partitions` tells if that is a loss.
            return Ok(None);
        }

        let point = newest.partitions.get(&id).cloned().unwrap_or_default();
        let last_serial = listed.last().map_or(0, |object| object.serial);
        let reached = point.revisions.1.max(last_serial.saturating_sub(1)).max(marked_revision);
        let is_current = value.as_ref().is_ok_and(|stored| stored.revision >= reached);

        let stored = value.unwrap_or_default();
        let recovered = self.recover_lost_pages(id, &stored, &listed).await?;
        if is_current {
            return Ok(recovered.map(|manifest| ManifestRepair {
                id,
                offsets: manifest.start..manifest.end,
                leaves_out_segments: false,
                manifest: Arc::new(manifest.next()),
                replaces: version,
            }));
        }

        let mut base = recovered.unwrap_or(stored);
        let found = self.find_segments(id, &listed, base.revision).await?;
        let least_start = base.segments.iter().chain(&found).map(|segment| segment.start).min();
        base.revision = base.revision.max(reached);
        let manifest = Arc::new(base.rebuilt(found).next());

        let deleted_end = base.start.max(point.cut.start);
        let needed_start = if point.has_segments() { Some(point.cut.start) } else { least_start };
        let leaves_out_segments =
            needed_start.is_some_and(|start| start.max(deleted_end) < manifest.start);
        let offsets = manifest.start..manifest.end;
        Ok(Some(ManifestRepair { id, offsets, leaves_out_segments, manifest, replaces: version }))
    }

    /// `None` if all its pages are intact.
    async fn recover_lost_pages(
        &self,
        id: TopicIdPartition,
        stored: &Manifest,
        listed: &BTreeSet<ObjectId>,
    ) -> Result<Option<Manifest>, RemoteError> {
        let whole = self.open_pages(id, stored.clone(), &|_| true).await?;
        let Some(revision) = whole.lost.iter().map(|lost| *lost.page.retired.end()).max() else {
            return Ok(None);
        };

        let mut unnamed = listed.clone();
        unnamed.retain(|object| object.serial <= revision && !whole.opened.contains(object));
        for segment in whole.manifest.all_segments() {
            unnamed.remove(&segment.upload());
        }
        let found = self.find_segments(id, &unnamed, 0).await?;
        Ok(Some(whole.manifest.without_lost_pages(found)))
    }

    pub async fn repair_manifest(&self, repair: &ManifestRepair) -> Result<(), RemoteError> {
        self.swap(&manifest_key(repair.id), &repair.manifest, repair.replaces.clone())
            .await
            .map(drop)
    }

    /// Reads the `listed` uploads after this revision, and returns those that are whole.
    pub async fn find_segments(
        &self,
        id: TopicIdPartition,
        listed: &BTreeSet<ObjectId>,
        revision: u64,
    ) -> Result<Vec<RemoteSegment>, RemoteError> {
        let mut found = Vec::new();
        for &object in listed {
            if object.serial > revision && object == object.upload() {
                found.extend(split_damage(self.scan_upload(id, object).await)?);
            }
        }
        Ok(found)
    }

    async fn scan_upload(
        &self,
        id: TopicIdPartition,
        mut object: ObjectId,
    ) -> Result<RemoteSegment, RemoteError> {
        let folder = folder_of(id);
        let mut segment = RemoteSegment::default();
        let last = loop {
            let (scanned, _) = self.get(&object.key(&folder), None, ScannedObject::of).await?;
            segment.add_batches(&scanned.headers);
            if !scanned.footer.is_empty() {
                break scanned;
            }
            object.part += 1;
        };

        let corrupt = |error| self.error(&object.key(&folder), error);
        let index = RemoteIndex::from_object(&last.footer).map_err(corrupt)?;
        let of_batches =
            segment.epochs.first().map_or(segment.end, |first| first.start)..segment.end;
        let Range { start, end } =
            SegmentFooter::from_object(&last.footer).map_or(of_batches, |footer| footer.offsets);
        if start >= end {
            return Err(corrupt(ObjectError::Corrupt));
        }

        let largest_timestamp_ms =
            index.largest_timestamp_ms().unwrap_or(self.env.clock().wall_ms());
        let index = Extent { object, at: last.footer_at, len: last.footer.len() as u32 };
        let added =
            MergedFooter::from_object(&last.footer).map_or(object.serial, |footer| footer.added);
        Ok(RemoteSegment { start, end, largest_timestamp_ms, index, added, ..segment })
    }

    /// Has the store forget how far the metadata was, so that a cluster with older disks may use it.
    pub async fn accept_older_cluster(&self) -> Result<(), RemoteError> {
        self.delete_if(BROKERS, &mut |name| name.parse::<i32>().is_ok()).await
    }

    /// Deletes the points before `kept`, or all of the catalog. It writes last, so it also frees a full store.
    pub async fn delete_points(
        &self,
        catalog: Catalog,
        kept: Option<&RestorePoint>,
    ) -> Result<(), RemoteError> {
        self.delete_points_below(kept.map_or(catalog.end, RestorePoint::first_needed)).await?;

        // The points that were begun meanwhile build on the deleted ones.
        let (now, _) = self.catalog().await?;
        let first = kept.map_or(catalog.end.max(now.end) + 1, |point| point.id.number);
        self.raise_catalog(Catalog { first, end: first }).await
    }
}
