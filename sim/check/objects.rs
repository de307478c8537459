//! Reads the object store by the description of its formats, without any code of `ottla_storage::remote`. So a mistake there is not
//! made on both sides, and a change of the format that keeps its number is noticed. An error is the evidence.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;

use bytes::Bytes;
use ottla_base::types::{LeaderEpoch, Offset, TopicId, TopicIdPartition};
use ottla_protocol::records::batch::Batch;
use ottla_sim_plan::store::STORE_URL;
use ottla_sim_world::store::Objects;
use serde::de::DeserializeOwned;

use self::format::{
    Block, Extent, Index, Manifest, ObjectName, Page, PageRef, PartitionPoint, Point, Segment,
};

pub mod format;
#[cfg(test)]
pub(super) mod tests;

/// `ottla`, a byte for the kind, and the format.
const HEADER_BYTES: usize = 8;
const RECORDS: u8 = b'r';
const MANIFEST: u8 = b'm';
const PAGED_MANIFEST: &[u8] = b"ottlam\x00\x02";

/// The fields of a batch of Kafka.
const BATCH_LENGTH: Range<usize> = 8..12;
const BATCH_CRC: Range<usize> = 17..21;
const BATCH_HEADER_BYTES: usize = 61;

pub type Read<T> = Result<T, String>;

/// An object that describes others.
pub trait Description: DeserializeOwned {
    const KIND: u8;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Key {
    Identity,
    Mark(i32),
    Manifest(TopicIdPartition),
    /// Or a page of its manifest.
    Segment(TopicIdPartition, ObjectName),
    Catalog,
    Point(u64),
    Pack(ObjectName),
}

impl Key {
    /// `None` for an object that nothing names: a probe, the reserve, the tombstone of a topic.
    pub fn parse(url: &str) -> Option<Key> {
        let path = url.strip_prefix(STORE_URL)?.strip_prefix('/')?;
        match path.split('/').collect::<Vec<_>>()[..] {
            ["cluster"] => Some(Key::Identity),
            ["brokers", id] => id.parse().ok().map(Key::Mark),
            ["backup"] => Some(Key::Catalog),
            ["points", number] => number.parse().ok().map(Key::Point),
            ["packs", name] => ObjectName::parse(name).map(Key::Pack),
            ["topics", topic, index, name] => {
                let id = (TopicId::parse(topic)?, index.parse().ok()?);
                match name {
                    "manifest" => Some(Key::Manifest(id)),
                    name => Some(Key::Segment(id, ObjectName::parse(name)?)),
                }
            }
            _ => None,
        }
    }

    pub fn url(self) -> String {
        match self {
            Key::Identity => format!("{STORE_URL}/cluster"),
            Key::Mark(id) => format!("{STORE_URL}/brokers/{id}"),
            Key::Manifest(id) => format!("{}manifest", folder_of(id)),
            Key::Segment(id, name) => format!("{}{name}", folder_of(id)),
            Key::Catalog => format!("{STORE_URL}/backup"),
            Key::Point(number) => format!("{STORE_URL}/points/{number:012}"),
            Key::Pack(name) => format!("{STORE_URL}/packs/{name}"),
        }
    }
}

fn folder_of((topic, index): TopicIdPartition) -> String {
    format!("{STORE_URL}/topics/{topic}/{index}/")
}

/// The store at one moment.
#[derive(Clone, Copy)]
pub struct StoreReader<'a>(pub &'a Objects);

pub struct SegmentContents {
    pub batches: Vec<Batch>,
    pub index: Index,
}

impl StoreReader<'_> {
    pub fn has(self, key: Key) -> bool {
        self.0.contains_key(&key.url())
    }

    pub fn load<T: Description>(self, key: Key) -> Read<T> {
        decode(&header(T::KIND), &self.get(key)?).map_err(|error| format!("{}: {error}", key.url()))
    }

    pub fn manifest(self, id: TopicIdPartition) -> Read<Manifest> {
        self.manifest_with(id, &mut BTreeMap::new())
    }

    /// Reads only the pages that are not `known`, and adds them.
    pub fn manifest_with(
        self,
        id: TopicIdPartition,
        known: &mut BTreeMap<ObjectName, Page>,
    ) -> Read<Manifest> {
        let object = self.get(Key::Manifest(id))?;
        let (mut manifest, mut unread): (Manifest, Vec<PageRef>) =
            match object.starts_with(PAGED_MANIFEST) {
                true => decode(PAGED_MANIFEST, &object)?,
                false => (decode(&header(MANIFEST), &object)?, Vec::new()),
            };

        while let Some(PageRef { object: name, .. }) = unread.pop() {
            let page = match known.entry(name) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => entry.insert(self.load(Key::Segment(id, name))?),
            };
            manifest.retired.extend_from_slice(&page.retired);
            manifest.pages.push(name);
            unread.extend_from_slice(&page.pages);
        }
        manifest.check_contiguous()?;
        Ok(manifest)
    }

    /// All that its objects have, also beyond its offsets.
    pub fn segment(self, id: TopicIdPartition, segment: &Segment) -> Read<SegmentContents> {
        let key = |name| Key::Segment(id, name);
        let footer = self.extent(key(segment.index.object), segment.index)?;
        let index: Index = decode(&header(Index::KIND), &footer)?;

        let mut batches = Vec::new();
        for block in &index.blocks {
            if segment.objects().all(|name| name != block.extent.object) {
                return Err(format!("{block:?} is in the object of another upload"));
            }
            batches.extend(self.block(key(block.extent.object), block)?);
        }

        match batches.is_sorted_by(|a, b| a.next_offset() <= b.base_offset()) {
            true => Ok(SegmentContents { batches, index }),
            false => Err("its batches are out of order".to_string()),
        }
    }

    /// What a restore of `point` gets of one of its partitions.
    pub fn restored(self, point: &Point, id: TopicIdPartition) -> Read<Vec<Batch>> {
        let partition = &point.partitions[&id];
        let mut all: Vec<Batch> = Vec::new();
        let mut add = |batches: Vec<Batch>, end: Offset| {
            let start = all.last().map_or(partition.cut.start, |last| last.next_offset());
            let wanted = start.plus(1)..=end.min(partition.cut.end);
            all.extend(batches.into_iter().filter(|batch| wanted.contains(&batch.next_offset())));
        };

        if partition.cut.start < partition.segments_end {
            let manifest = self.manifest(id)?;
            for segment in manifest.segments_of(partition)? {
                add(self.segment(id, segment)?.batches, segment.end.min(partition.segments_end));
            }
        }
        for block in self.packed_blocks(point, id)? {
            add(self.block(Key::Pack(block.extent.object), &block)?, block.end);
        }
        Ok(all)
    }

    /// The batches of all objects in the folder of a partition, whether or not anything names them.
    pub fn scan(self, id: TopicIdPartition) -> Read<Vec<Batch>> {
        let folder = folder_of(id);
        let within = self.0.range(folder.clone()..).take_while(|(url, _)| url.starts_with(&folder));

        let mut all = Vec::new();
        for (_, object) in within.filter(|(_, object)| object.starts_with(&header(RECORDS))) {
            let mut rest = object.slice(HEADER_BYTES..);
            while !rest.is_empty() && !rest.starts_with(&header(Index::KIND)) {
                all.push(parse_batch(&take_batch(&mut rest)?)?);
            }
        }
        Ok(all)
    }

    /// Each point lists only the blocks that are new, so this goes back until they reach the segments.
    fn packed_blocks(self, point: &Point, id: TopicIdPartition) -> Read<Vec<Block>> {
        let own = &point.partitions[&id];
        let mut blocks = Vec::new();
        let mut listed = own.clone();
        let mut number = point.id.number;

        while own.has_packs() {
            let needed = listed.blocks.iter().filter(|block| block.end > own.segments_end);
            blocks.extend(needed.rev().copied());
            if listed.packed_from <= own.segments_end {
                break;
            }

            number = number.checked_sub(1).ok_or("the first point builds on another one")?;
            let mut earlier: Point = self.load(Key::Point(number))?;
            listed = earlier.partitions.remove(&id).ok_or(format!("point {number} lacks it"))?;
        }
        blocks.reverse();
        Ok(blocks)
    }

    fn block(self, key: Key, block: &Block) -> Read<Vec<Batch>> {
        let mut rest = self.extent(key, block.extent)?;
        let mut batches = Vec::new();
        let mut crc = 0;
        while !rest.is_empty() {
            let bytes = take_batch(&mut rest)?;
            crc = crc32c::crc32c_append(crc, &bytes[..BATCH_HEADER_BYTES]);
            batches.push(parse_batch(&bytes)?);
        }

        let found = Block {
            crc,
            end: batches.last().ok_or("a block is empty")?.next_offset(),
            largest_timestamp_ms: batches
                .iter()
                .fold(i64::MIN, |largest, batch| largest.max(batch.max_timestamp_ms())),
            ..*block
        };
        match found == *block {
            true => Ok(batches),
            false => Err(format!("{found:?} is listed as {block:?}")),
        }
    }

    fn extent(self, key: Key, Extent { at, len, .. }: Extent) -> Read<Bytes> {
        let object = self.get(key)?;
        let range = at as usize..at as usize + len as usize;
        match object.starts_with(&header(RECORDS)) && range.end <= object.len() {
            true => Ok(object.slice(range)),
            false => Err(format!("{} has no records at {range:?}", key.url())),
        }
    }

    fn get(self, key: Key) -> Read<Bytes> {
        let url = key.url();
        self.0.get(&url).cloned().ok_or_else(|| format!("{url} is missing"))
    }
}

impl Manifest {
    /// What the first leader begins with. The revisions of later epochs are above all earlier ones.
    pub fn empty(epoch: LeaderEpoch) -> Manifest {
        Manifest { revision: u64::from(epoch.0.unsigned_abs()) << 32, ..Manifest::default() }
    }

    /// The live ones and the retired ones.
    pub fn named_segments(&self) -> impl Iterator<Item = &Segment> {
        self.segments.iter().chain(self.retired.iter().map(|retired| &retired.segment))
    }

    pub fn names(&self, object: ObjectName) -> bool {
        self.pages.contains(&object)
            || self.named_segments().flat_map(Segment::objects).any(|named| named == object)
    }

    /// Its live segments that `earlier` does not have so.
    pub fn new_segments<'a>(&'a self, earlier: &'a Manifest) -> impl Iterator<Item = &'a Segment> {
        self.segments.iter().filter(|segment| {
            let found = earlier.segments.binary_search_by_key(&segment.end, |known| known.end);
            !found.is_ok_and(|at| earlier.segments[at] == **segment)
        })
    }

    /// The live segments must cover its offsets, and only the first may begin before them.
    fn check_contiguous(&self) -> Read<()> {
        let mut next = self.start;
        for (at, segment) in self.segments.iter().enumerate() {
            let follows = segment.start == next || (at == 0 && segment.start < next);
            if !follows || segment.end <= next {
                return Err(format!("{segment:?} does not go on at {next}"));
            }
            next = segment.end;
        }
        match next == self.end {
            true => Ok(()),
            false => Err(format!("it ends at {}, and its segments at {next}", self.end)),
        }
    }

    /// The segments that a restore point relies on: those of its revision, and those that had just expired.
    pub fn segments_of(&self, point: &PartitionPoint) -> Read<Vec<&Segment>> {
        let retired = self.retired.iter().filter(|retired| {
            let since = if retired.is_expired { point.previous_revision } else { point.revision };
            retired.revision > since
        });
        let mut by_start: BTreeMap<Offset, &Segment> = BTreeMap::new();
        for segment in retired.map(|retired| &retired.segment).chain(&self.segments) {
            let is_newer =
                by_start.get(&segment.start).is_none_or(|other| other.added <= segment.added);
            if is_newer && segment.added <= point.revision {
                by_start.insert(segment.start, segment);
            }
        }

        let mut found = Vec::new();
        let mut next = point.cut.start;
        while next < point.segments_end {
            let last = by_start.range(..=next).next_back().map(|(_, segment)| *segment);
            let Some(segment) = last.filter(|segment| next < segment.end) else {
                return Err(format!("no segment has offset {next} for {point:?} in {self:?}"));
            };
            found.push(segment);
            next = segment.end;
        }
        Ok(found)
    }
}

fn header(kind: u8) -> [u8; HEADER_BYTES] {
    let mut header = *b"ottla?\x00\x01";
    header[5] = kind;
    header
}

/// After the header come a CRC-32C of the rest, and a value in postcard's encoding, compressed by zstd.
fn decode<T: DeserializeOwned>(header: &[u8], object: &[u8]) -> Read<T> {
    let rest = object.strip_prefix(header).ok_or("it has another kind or format")?;
    let (crc, body) = rest.split_first_chunk().ok_or("it is short")?;
    if u32::from_be_bytes(*crc) != crc32c::crc32c(body) {
        return Err("its checksum is wrong".to_string());
    }

    let plain = zstd::decode_all(body).map_err(|error| error.to_string())?;
    postcard::from_bytes(&plain).map_err(|error| error.to_string())
}

fn take_batch(rest: &mut Bytes) -> Read<Bytes> {
    let number = |bytes: &[u8]| u32::from_be_bytes(bytes.try_into().expect("it has four bytes"));
    let size = rest.get(BATCH_LENGTH).map(|length| BATCH_LENGTH.end + number(length) as usize);
    let size = size.filter(|size| (BATCH_HEADER_BYTES..=rest.len()).contains(size));

    let batch = rest.split_to(size.ok_or("a batch is cut off")?);
    match number(&batch[BATCH_CRC]) == crc32c::crc32c(&batch[BATCH_CRC.end..]) {
        true => Ok(batch),
        false => Err("the checksum of a batch is wrong".to_string()),
    }
}

fn parse_batch(bytes: &Bytes) -> Read<Batch> {
    Batch::parse(bytes).map_err(|error| error.to_string())
}
