//! The places that Ottla reads records from: the segments in a directory that has the name of its
//! partition, and the live segments of a manifest. No `-delete` or `.deleted` is one.
//!
//! Only an operator reads a `-stray` directory. So it counts as a place only for a
//! damaged log that was not open, and whose records no client could read before either.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;

use bytes::{Buf, Bytes};
use ottla_base::types::{Offset, TopicId, TopicIdPartition};
use ottla_protocol::records::batch::{Batch, HEADER_BYTES};
use ottla_sim_plan::{DATA_DIR, SECOND_DIR};
use ottla_sim_world::disk::removals::is_segment;
use ottla_sim_world::disk::volume::Volume;
use ottla_sim_world::store::Objects;
use ottla_storage::directory::name::{LogState, TopicPartition};
use ottla_storage::log::partition_metadata::{self, PARTITION_METADATA_FILE};

use crate::objects::format::{ObjectName, Page, Segment};
use crate::objects::{Key, StoreReader};
use crate::state::image::segment_of;

/// The partition that is served from this directory.
pub fn log_name(dir: &Path) -> Option<TopicPartition> {
    TopicPartition::parse(dir.file_name()?.to_str()?)
}

/// All batches with a right checksum, also those behind a damaged one.
pub fn intact_batches(mut content: Bytes) -> Vec<Batch> {
    let mut batches = Vec::new();
    while content.len() >= HEADER_BYTES {
        match Batch::split(&mut content.clone()) {
            Ok(Some(batch)) if batch.verify_crc().is_ok() => {
                content.advance(batch.size_bytes() as usize);
                batches.push(batch);
            }
            _ => content.advance(1),
        }
    }
    batches
}

/// The intact batches of a node's segments that may have these offsets.
pub fn on_disk(volume: &Volume, name: &TopicPartition, offsets: &Range<Offset>) -> Vec<Batch> {
    let dirs = [DATA_DIR, SECOND_DIR].map(|root| Path::new(root).join(name.to_string()));
    dirs.iter().flat_map(|dir| in_dir(volume, dir, offsets)).collect()
}

/// The same for a stray log. An operator finds it by its name, and by the id of its topic.
pub fn in_stray(
    volume: &Volume,
    dir: &Path,
    topic: TopicId,
    offsets: &Range<Offset>,
) -> Vec<Batch> {
    let name =
        dir.file_name().and_then(|name| TopicPartition::parse_directory_name(name.to_str()?));
    let identity = volume.find(&dir.join(PARTITION_METADATA_FILE)).map(|ino| volume.readable(ino));
    let owner = identity.and_then(|text| partition_metadata::parse(str::from_utf8(&text).ok()?));

    match name {
        Some((_, LogState::Stray)) if owner == Some(topic) => in_dir(volume, dir, offsets),
        _ => vec![],
    }
}

/// The same for one directory.
pub fn in_dir(volume: &Volume, dir: &Path, offsets: &Range<Offset>) -> Vec<Batch> {
    if offsets.is_empty() {
        return vec![];
    }

    let bases = segment_of(volume, dir, offsets.start).unwrap_or_default()..offsets.end;
    let may_overlap = |name: &&str| match name.strip_suffix(".log") {
        Some(base) => base.parse().is_ok_and(|base| bases.contains(&Offset(base))),
        // A segment that is being swapped in spans several others.
        None => is_segment(name),
    };
    let files =
        volume.names(dir).filter(may_overlap).filter_map(|name| volume.find(&dir.join(name)));
    files.flat_map(|ino| intact_batches(volume.readable(ino))).collect()
}

/// What the manifests lead to.
#[derive(Default)]
pub struct StoredSegments {
    live: BTreeMap<TopicIdPartition, Vec<StoredSegment>>,
    pages: BTreeMap<ObjectName, Page>,
    /// The objects that a fault has damaged, as they were before. Local retention may rely on them,
    /// and a broker that drops one destroys nothing.
    pub originals: Objects,
}

struct StoredSegment {
    listed: Segment,
    batches: Vec<Batch>,
}

impl StoredSegments {
    /// Follows a change of one object. Returns the former batches of the segments that it concerns.
    pub fn on_changed(&mut self, id: TopicIdPartition, key: Key, store: StoreReader) -> Vec<Batch> {
        let undamaged = (!self.originals.is_empty()).then(|| {
            let mut objects = store.0.clone();
            objects.append(&mut self.originals.clone());
            objects
        });
        let store = undamaged.as_ref().map_or(store, StoreReader);

        let live = self.live.entry(id).or_default();
        let listed: Vec<Segment> = match key {
            Key::Manifest(_) => {
                let manifest = store.manifest_with(id, &mut self.pages);
                manifest.map(|manifest| manifest.segments).unwrap_or_default()
            }
            _ => live.iter().map(|segment| segment.listed.clone()).collect(),
        };

        let is_concerned = |segment: &mut StoredSegment| {
            !listed.contains(&segment.listed)
                || segment.listed.objects().any(|object| key == Key::Segment(id, object))
        };
        let is_intact = |segment: &StoredSegment| {
            let mut urls = segment.listed.objects().map(|object| Key::Segment(id, object).url());
            !urls.any(|url| self.originals.contains_key(&url))
        };
        let concerned = live.extract_if(.., is_concerned);
        let former = concerned.filter(is_intact).flat_map(|segment| segment.batches).collect();

        for listed in listed {
            if live.iter().all(|segment| segment.listed != listed) {
                let mut batches = store.segment(id, &listed).map_or(vec![], |read| read.batches);
                batches.retain(|batch| overlaps(batch, &(listed.start..listed.end)));
                live.push(StoredSegment { listed, batches });
            }
        }
        former
    }

    pub fn batches(&self, id: TopicIdPartition, offsets: &Range<Offset>) -> Vec<Batch> {
        let all = self.live.get(&id).into_iter().flatten().flat_map(|segment| &segment.batches);
        all.filter(|batch| overlaps(batch, offsets)).cloned().collect()
    }
}

fn overlaps(batch: &Batch, offsets: &Range<Offset>) -> bool {
    batch.base_offset() < offsets.end && offsets.start < batch.next_offset()
}
