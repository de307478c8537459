//! A restore point: the metadata, and the high watermark of every partition at one instant. Pure.
//!
//! That is a state which a power loss of all nodes could have left, and the coordinators recover from those. The
//! records of a partition are in the segments of its manifest, and after those in packs. Each point lists only the
//! blocks that are new since the previous one.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};
use std::time::Duration;

use bytes::Bytes;
use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{LeaderEpoch, Offset, TopicIdPartition};
use ottla_config::checks::lifetimes::Lifetimes;
use ottla_metadata::image::{MetadataImage, Provenance};
use ottla_metadata::image_writer;
use ottla_metadata::record::{self, MetadataVersion};
use ottla_metadata::replay::Replay;
use serde::{Deserialize, Serialize};

use super::block::RemoteBlock;
use super::format::{ObjectId, Stored, appended_field};
use super::manifest::{Manifest, RemoteSegment};
use crate::log::epochs::LeaderEpochs;

/// A point relies on at most so many earlier ones. That bounds what a restore reads.
pub const REACH_MAX: u64 = 360;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PointId {
    pub number: u64,
    pub time_ms: i64,
}

impl PointId {
    /// A point from the future was taken by a wrong clock, and must not count as new until that
    /// time comes. So its distance from now counts in both directions.
    pub fn age(self, now_ms: i64) -> Duration {
        Duration::from_millis(now_ms.abs_diff(self.time_ms))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestorePoint {
    pub id: PointId,
    /// The newest point without stale partitions, up to this one.
    pub last_complete: Option<PointId>,
    /// These had no leader that took part. They are as in the previous point.
    pub stale: Vec<TopicIdPartition>,
    pub metadata: ObjectId,
    pub next_producer_id: i64,
    /// Without those that never had a record.
    pub partitions: BTreeMap<TopicIdPartition, PartitionPoint>,
    /// The points from this number up to this point are thinned out. Any other absent point is
    /// lost. `None` in a point of an earlier release.
    #[serde(deserialize_with = "appended_field")]
    pub thinned_from: Option<u64>,
    /// The partitions of excluded topics that had no leader that took part. They make no point
    /// partial, and may have grown beyond their ends here. `None` in a point of an earlier release.
    #[serde(deserialize_with = "appended_field")]
    pub stale_excluded: Option<Vec<TopicIdPartition>>,
    /// How long the broker that made the point kept records and offsets, unless a topic had its own
    /// option. `None` in a point of an earlier release.
    #[serde(deserialize_with = "appended_field")]
    pub lifetimes: Option<Lifetimes>,
}

/// A partition on its leader, at the instant of a restore point.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CutOffsets {
    pub leader_epoch: LeaderEpoch,
    pub start: Offset,
    pub stable_end: Offset,
    pub end: Offset,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionPoint {
    pub cut: CutOffsets,
    /// Of the last record. With it the next leader finds out whether its log continues this one.
    pub last_epoch: Option<LeaderEpoch>,
    /// It is compacted, so a restore needs all of it on the disk.
    pub is_compacted: bool,
    /// The revisions of the manifest at the previous point and at this one. No later point needs a segment that was
    /// retired up to the first.
    pub revisions: (u64, u64),
    /// The records below are in segments, the later ones in packs.
    pub segments_end: Offset,
    /// The first point that lists some of those.
    pub first_pack: u64,
    /// Where `blocks` begin.
    pub packed_from: Offset,
    pub blocks: Vec<RemoteBlock>,
}

/// The values of the records of a metadata snapshot.
#[derive(Serialize, Deserialize)]
pub struct StoredMetadata(Vec<Vec<u8>>);

impl Stored for RestorePoint {
    const KIND: u8 = b'p';
}

impl Stored for StoredMetadata {
    const KIND: u8 = b's';
}

impl StoredMetadata {
    pub fn of(image: &MetadataImage) -> StoredMetadata {
        let level = MetadataVersion::of(image);
        let encode = |it| {
            record::encode(&it, level).expect("an image fits its own metadata.version").to_vec()
        };
        StoredMetadata(image_writer::lazy_records(image).map(encode).collect())
    }

    pub fn into_image(self) -> Option<MetadataImage> {
        Replay::from_snapshot(self.0.into_iter().map(Bytes::from), Provenance::default())
            .ok()
            .map(Replay::into_image)
    }
}

impl RestorePoint {
    /// Of all partitions together.
    pub fn offset_count(&self) -> i64 {
        self.partitions.values().map(|partition| partition.cut.end.0 - partition.cut.start.0).sum()
    }

    /// Takes the reports of those leaders that `image` confirms.
    pub fn new(
        id: PointId,
        previous: &RestorePoint,
        (image, metadata): (&MetadataImage, ObjectId),
        reports: Vec<(TopicIdPartition, PartitionPoint)>,
    ) -> RestorePoint {
        let mut reports: BTreeMap<_, _> =
            reports.into_iter().map(|(id, it)| ((id, it.cut.leader_epoch), it)).cold_collect();
        let mut point = RestorePoint {
            id,
            metadata,
            next_producer_id: image.next_producer_id,
            thinned_from: Some(id.number),
            ..RestorePoint::default()
        };
        let mut stale_excluded = Vec::new();
        for topic in image.topics.values() {
            let is_excluded = image.is_excluded_from_backup(&topic.name);
            for (&index, registration) in topic.partitions.iter() {
                let id = (topic.id, index);
                let report = reports.remove(&(id, registration.leader_epoch));
                match report {
                    None if is_excluded => stale_excluded.push(id),
                    None => point.stale.push(id),
                    Some(_) => {}
                }
                let known =
                    report.or_else(|| previous.partitions.get(&id).map(PartitionPoint::unchanged));
                let known = known.map(|known| if is_excluded { known.emptied() } else { known });
                point.partitions.extend(known.filter(|it| it.revisions.1 > 0).map(|it| (id, it)));
            }
        }
        point.stale_excluded = Some(stale_excluded);
        point.last_complete =
            if point.stale.is_empty() { Some(id) } else { previous.last_complete };
        point
    }

    /// The numbers between the point `earlier` and this one that no thinning is known to explain.
    pub fn unexplained_gap(&self, earlier: u64) -> Range<u64> {
        earlier + 1..self.thinned_from.unwrap_or(self.id.number)
    }

    /// The partitions that may have had more records than this point says. Its groups may have
    /// committed the offsets of those. `image` is the metadata of this point.
    pub fn unknown_ends(&self, image: &MetadataImage) -> BTreeSet<TopicIdPartition> {
        let mut unknown: BTreeSet<TopicIdPartition> = self.stale.iter().copied().cold_collect();
        if let Some(excluded) = &self.stale_excluded {
            unknown.extend(excluded);
            return unknown;
        }

        for topic in
            image.topics.values().filter(|topic| image.is_excluded_from_backup(&topic.name))
        {
            unknown.extend(topic.partitions.iter().map(|(&index, _)| (topic.id, index)));
        }
        unknown
    }

    /// Neither this point nor a later one needs an earlier point, or its packs.
    pub fn first_needed(&self) -> u64 {
        self.metadata.serial.min(*self.packing_points().start())
    }

    /// It lists all its blocks itself. Then later points need no earlier one either.
    pub fn is_self_contained(&self) -> bool {
        *self.packing_points().start() == self.id.number
    }

    /// The points that list its blocks.
    pub fn packing_points(&self) -> RangeInclusive<u64> {
        let packed = self.partitions.values().filter(|partition| partition.has_packs());
        packed.map(|partition| partition.first_pack).fold(self.id.number, u64::min)..=self.id.number
    }
}

impl CutOffsets {
    pub fn has_open_transaction(self) -> bool {
        self.stable_end < self.end
    }
}

impl PartitionPoint {
    pub fn has_packs(&self) -> bool {
        self.segments_end < self.cut.end
    }

    pub(super) fn has_segments(&self) -> bool {
        self.cut.start < self.segments_end.min(self.cut.end)
    }

    /// `None` if the manifest lacks some.
    pub(super) fn segments(&self, manifest: &Manifest) -> Option<Vec<RemoteSegment>> {
        let end = self.segments_end.min(self.cut.end);
        let found = match manifest.segments_at(self.revisions, (self.cut.start, self.segments_end))
        {
            None if !self.is_compacted => {
                manifest.substitutes(self.cut.start..end, self.cut.leader_epoch)
            }
            own => own,
        };
        let needed = found?.into_iter().filter(|segment| segment.start < end);
        Some(needed.map(|segment| segment.cut_at(end)).collect())
    }

    /// Without its records. It keeps its end, so that no group is ahead of it.
    pub fn emptied(&self) -> PartitionPoint {
        let end = self.cut.end;
        let cut = CutOffsets { start: end, stable_end: end, ..self.cut };
        PartitionPoint { cut, segments_end: end, ..self.unchanged() }
    }

    /// The same records in the next point.
    pub fn unchanged(&self) -> PartitionPoint {
        PartitionPoint { packed_from: self.cut.end, blocks: Vec::new(), ..*self }
    }

    /// Decides which records point `number` must pack: those from `packed_from` on. It relies on at most `reach`
    /// earlier points. `None` if this manifest cannot serve the cut.
    pub fn plan(
        (number, reach): (u64, u64),
        cut: CutOffsets,
        (manifest, epochs): (&Manifest, &LeaderEpochs),
        previous: Option<&PartitionPoint>,
    ) -> Option<PartitionPoint> {
        let revisions = (previous.map_or(0, |it| it.revisions.1), manifest.revision);
        if manifest.compacted_to > cut.end || revisions.0 > revisions.1 {
            return None;
        }
        let is_covered = manifest.start <= cut.start
            || manifest.segments_at(revisions, (cut.start, manifest.end)).is_some();
        let segments_end = if is_covered { manifest.end.max(cut.start) } else { cut.start };
        let epoch_before = |end: Offset| epochs.epoch_for_offset(Offset(end.0 - 1));
        let is_continued = |it: &&PartitionPoint| {
            let is_same_log = it.cut.leader_epoch == cut.leader_epoch
                || (it.last_epoch.is_some() && it.last_epoch == epoch_before(it.cut.end));
            is_same_log
                && (it.segments_end..it.cut.end).contains(&segments_end)
                && it.cut.end <= cut.end
                && number < it.first_pack + reach
        };
        let (first_pack, packed_from) = previous
            .filter(is_continued)
            .map_or((number, segments_end), |it| (it.first_pack, it.cut.end));
        let last_epoch = epoch_before(cut.end);
        Some(PartitionPoint {
            cut,
            last_epoch,
            revisions,
            segments_end,
            first_pack,
            packed_from,
            ..PartitionPoint::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_point_of_a_clock_that_was_ahead_does_not_count_as_new() {
        let point = PointId { number: 1, time_ms: 5000 };
        assert_eq!([7000, 5000, 1000].map(|now_ms| point.age(now_ms).as_secs()), [2, 0, 4]);
    }
}
