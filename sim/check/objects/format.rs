//! The descriptions in the store, field by field as their formats have them. A later release may append fields.

use std::collections::BTreeMap;
use std::fmt;

use ottla_base::types::{IncarnationId, LeaderEpoch, Offset, ProducerId, TopicIdPartition};
use serde::{Deserialize, Serialize};

use super::Description;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ObjectName {
    /// The revision of a manifest, or the number of a point.
    pub serial: u64,
    random: u64,
    part: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extent {
    pub object: ObjectName,
    pub at: u32,
    pub len: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub struct Block {
    pub extent: Extent,
    pub end: Offset,
    pub largest_timestamp_ms: i64,
    /// Of the headers of its batches.
    pub crc: u32,
}

#[derive(Debug, PartialEq, Eq, Deserialize)]
pub struct Aborted {
    pub producer: ProducerId,
    pub first: Offset,
    pub marker: Offset,
    last_stable_offset: Offset,
}

#[derive(Deserialize)]
pub struct Index {
    pub blocks: Vec<Block>,
    pub aborted: Vec<Aborted>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Segment {
    pub start: Offset,
    pub end: Offset,
    bytes: u64,
    largest_timestamp_ms: i64,
    epochs: Vec<(LeaderEpoch, Offset)>,
    /// In its last object.
    pub index: Extent,
    /// The first revision that has it.
    pub added: u64,
    source: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retired {
    pub segment: Segment,
    pub revision: u64,
    pub is_expired: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub revision: u64,
    pub leader_epoch: LeaderEpoch,
    pub is_tiered: bool,
    pub start: Offset,
    pub end: Offset,
    pub compacted_to: Offset,
    pub segments: Vec<Segment>,
    /// With those of its pages.
    pub retired: Vec<Retired>,
    /// Of all levels. In format 2 the references to the highest ones follow the manifest.
    #[serde(skip)]
    pub pages: Vec<ObjectName>,
}

#[derive(Clone, Deserialize)]
pub struct Page {
    pub retired: Vec<Retired>,
    pub pages: Vec<PageRef>,
}

#[derive(Clone, PartialEq, Eq, Deserialize)]
pub struct PageRef {
    pub object: ObjectName,
    level: u8,
    added: [u64; 2],
    retired: [u64; 2],
    segments: u64,
    bytes: u64,
}

#[derive(Clone, Copy, Debug, Deserialize)]
pub struct Catalog {
    pub first: u64,
    pub end: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub struct PointId {
    pub number: u64,
    pub time_ms: i64,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Point {
    pub id: PointId,
    last_complete: Option<PointId>,
    pub stale: Vec<TopicIdPartition>,
    pub metadata: ObjectName,
    pub next_producer_id: i64,
    pub partitions: BTreeMap<TopicIdPartition, PartitionPoint>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub struct Cut {
    leader_epoch: LeaderEpoch,
    pub start: Offset,
    stable_end: Offset,
    pub end: Offset,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct PartitionPoint {
    pub cut: Cut,
    last_epoch: Option<LeaderEpoch>,
    is_compacted: bool,
    /// Of the manifest, at the point before.
    pub previous_revision: u64,
    pub revision: u64,
    pub segments_end: Offset,
    first_pack: u64,
    pub packed_from: Offset,
    pub blocks: Vec<Block>,
}

/// The values of the records of a metadata snapshot.
#[derive(Deserialize)]
pub struct PointMetadata(pub Vec<Vec<u8>>);

/// The first fields of a broker's mark.
#[derive(PartialEq, Eq, Deserialize)]
pub struct Mark {
    incarnation: IncarnationId,
    pub metadata_end: Offset,
}

impl Description for Index {
    const KIND: u8 = b'i';
}

impl Description for Page {
    const KIND: u8 = b'g';
}

impl Description for Catalog {
    const KIND: u8 = b'b';
}

impl Description for Point {
    const KIND: u8 = b'p';
}

impl Description for PointMetadata {
    const KIND: u8 = b's';
}

impl Description for Mark {
    const KIND: u8 = b'k';
}

impl ObjectName {
    pub fn parse(name: &str) -> Option<ObjectName> {
        let [serial, random, part] = name.split('-').collect::<Vec<_>>()[..] else { return None };
        Some(ObjectName {
            serial: serial.parse().ok()?,
            random: u64::from_str_radix(random, 16).ok()?,
            part: part.parse().ok()?,
        })
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:012}-{:016x}-{}", self.serial, self.random, self.part)
    }
}

impl Segment {
    pub fn objects(&self) -> impl Iterator<Item = ObjectName> {
        let last = self.index.object;
        (0..=last.part).map(move |part| ObjectName { part, ..last })
    }
}

impl PartitionPoint {
    pub fn has_packs(&self) -> bool {
        self.segments_end < self.cut.end
    }
}
