//! The objects of these tests are written by the broker's code.

use bytes::Bytes;
use ottla_base::types::{Offset, TopicId, TopicIdPartition};
use ottla_protocol::records::batch::Batch;
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord};
use ottla_sim_plan::store::STORE_URL;
use ottla_sim_world::store::Objects;
use ottla_storage::remote::block::{Extent, RemoteBlock, RemoteIndex};
use ottla_storage::remote::format::{ObjectId, PACKS, Stored, folder_of, manifest_key, point_key};
use ottla_storage::remote::manifest::{Manifest, RemoteSegment};
use ottla_storage::remote::point::{CutOffsets, PartitionPoint, PointId, RestorePoint};

use super::{Key, Read, StoreReader};

pub const ID: TopicIdPartition = (TopicId([7; 16]), 0);
const HEADER: &[u8] = b"ottlar\x00\x01";

#[derive(Clone, Default)]
pub struct TestStore {
    pub objects: Objects,
    pub manifest: Manifest,
}

pub fn batch(offset: i64, value: &'static [u8]) -> Batch {
    let mut batch =
        BatchBuilder::new(BatchOptions { base_offset: Offset(offset), ..Default::default() });
    batch.push(NewRecord { value: Some(Bytes::from_static(value)), ..NewRecord::default() });
    batch.build_batch()
}

fn block_of(batch: &Batch, object: ObjectId) -> RemoteBlock {
    let extent = Extent { object, at: HEADER.len() as u32, len: batch.size_bytes() };
    RemoteBlock::new(extent, &[*batch.header()])
}

impl TestStore {
    /// Each segment has one record.
    pub fn with_segments(count: i64) -> TestStore {
        let mut store = TestStore::default();
        for offset in 0..count {
            let mut next = store.manifest.next();
            let batch = batch(offset, b"stored");
            let object = ObjectId { serial: next.revision, random: 0xabc, part: 0 };
            let block = block_of(&batch, object);
            let footer = RemoteIndex { blocks: vec![block], aborted: vec![] }.to_object();
            let index =
                Extent { object, at: block.extent.range().end as u32, len: footer.len() as u32 };

            store.put(&object.key(&folder_of(ID)), [HEADER, &batch.to_bytes(), &footer].concat());
            next.append(RemoteSegment {
                start: Offset(offset),
                end: block.end,
                index,
                ..Default::default()
            });
            store.swap(next);
        }
        store
    }

    pub fn swap(&mut self, next: Manifest) {
        self.put(&manifest_key(ID), next.to_object());
        self.manifest = next;
    }

    fn put(&mut self, key: &str, object: impl Into<Bytes>) {
        self.objects.insert(format!("{STORE_URL}/{key}"), object.into());
    }

    /// Two segments, and two points that each pack one more record.
    fn with_points() -> TestStore {
        let mut store = TestStore::with_segments(2);
        for number in 0..2 {
            let batch = batch(2 + number as i64, b"packed");
            let pack = ObjectId { serial: number, random: 1, part: 0 };
            store.put(&pack.key(PACKS), [HEADER, &batch.to_bytes()].concat());

            let partition = PartitionPoint {
                cut: CutOffsets { end: batch.next_offset(), ..CutOffsets::default() },
                revisions: (2, 2),
                segments_end: Offset(2),
                packed_from: batch.base_offset(),
                blocks: vec![block_of(&batch, pack)],
                ..PartitionPoint::default()
            };
            let id = PointId { number, time_ms: 5 };
            let point =
                RestorePoint { id, partitions: [(ID, partition)].into(), ..Default::default() };
            store.put(&point_key(number), point.to_object());
        }
        store
    }

    fn restored_offsets(&self) -> Read<Vec<i64>> {
        let store = StoreReader(&self.objects);
        let batches = store.restored(&store.load(Key::Point(1))?, ID)?;
        Ok(batches.iter().map(|batch| batch.base_offset().0).collect())
    }
}

#[test]
fn a_point_is_read_from_segments_and_from_the_packs_of_earlier_points() {
    let store = TestStore::with_points();
    assert_eq!(store.restored_offsets(), Ok(vec![0, 1, 2, 3]));
    for url in store.objects.keys() {
        assert_eq!(Key::parse(url).map(Key::url).as_ref(), Some(url));
    }
}

#[test]
fn the_loss_of_any_object_and_the_change_of_any_byte_are_noticed() {
    let whole = TestStore::with_points();
    for (url, object) in &whole.objects {
        let mut store = whole.clone();
        store.objects.remove(url);
        assert!(store.restored_offsets().is_err(), "without {url}");

        for at in 0..object.len() {
            let mut changed = object.to_vec();
            changed[at] ^= 1;
            store.objects.insert(url.clone(), changed.into());
            assert!(store.restored_offsets().is_err(), "byte {at} of {url}");
        }
    }
}

#[test]
fn a_point_needs_the_segments_that_were_retired_after_it() {
    let mut store = TestStore::with_points();
    let mut next = store.manifest.next();
    next.raise_start(Offset(1));
    store.swap(next);
    assert_eq!(store.restored_offsets(), Ok(vec![0, 1, 2, 3]));

    store.swap(Manifest { retired: vec![], ..store.manifest.next() });
    assert!(store.restored_offsets().unwrap_err().starts_with("no segment has offset 0"));
}

#[test]
fn a_manifest_with_a_gap_is_refused() {
    let store = TestStore::with_segments(3);
    for at in 0..3 {
        let mut manifest = StoreReader(&store.objects).manifest(ID).unwrap();
        manifest.segments.remove(at);
        assert!(manifest.check_contiguous().is_err(), "without segment {at}");
    }
}
