//! A log's batches as they lie in its files: in the page cache, or on the disk itself.
//!
//! Of the broker's own code this uses only the parser of batches and the names of segments.

use std::hash::Hasher;
use std::path::{Path, PathBuf};

use bytes::BytesMut;
use ottla_base::env::probe::BatchSequence;
use ottla_base::types::{LeaderEpoch, Offset};
use ottla_protocol::records::batch::{self, BatchHeader, HEADER_BYTES};
use ottla_sim_world::disk::image::Image;
use ottla_sim_world::disk::volume::Volume;
use ottla_sim_world::trace::TraceHasher;
use ottla_storage::log::segment::FileKind;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum View {
    /// What processes read.
    Cache,
    /// What a power loss would leave at least.
    Disk,
}

/// One batch, and where it lies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    pub base: Offset,
    pub end: Offset,
    pub epoch: LeaderEpoch,
    /// Of everything but the leader epoch and the checksum.
    pub hash: u64,
    pub segment: Offset,
    pub position: u64,
    pub size: u64,
    pub max_timestamp_ms: i64,
    pub sent: Option<BatchSequence>,
    pub is_control: bool,
    /// A fault has damaged the batch. A repair may have undone that since.
    pub flip: Option<Flip>,
}

/// A bit of a batch, by the number of its byte in the batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flip {
    pub at: u64,
    pub bit: u8,
}

impl View {
    pub fn file<'a>(self, volume: &'a Volume, path: &Path) -> Option<&'a Image> {
        match self {
            View::Cache => volume.find(path).map(|ino| volume.image(ino)),
            View::Disk => volume.durable(path),
        }
    }
}

pub fn segment_path(dir: &Path, segment: Offset) -> PathBuf {
    ottla_storage::log::segment::segment_path(dir, segment, FileKind::Log)
}

/// The first offsets of the segments that processes see, oldest first.
pub fn segments(volume: &Volume, dir: &Path) -> Vec<Offset> {
    offsets_in_names(volume, dir, ".log").collect()
}

/// The base of the newest segment that begins at or below `offset`.
pub fn segment_of(volume: &Volume, dir: &Path, offset: Offset) -> Option<Offset> {
    offsets_in_names(volume, dir, ".log").rfind(|base| *base <= offset)
}

/// The offset of the newest snapshot of the producers' state at or below `end`; 0 without one.
pub fn newest_snapshot(volume: &Volume, dir: &Path, end: Offset) -> Offset {
    offsets_in_names(volume, dir, ".snapshot").rfind(|offset| *offset <= end).unwrap_or_default()
}

fn offsets_in_names(
    volume: &Volume,
    dir: &Path,
    ending: &str,
) -> impl DoubleEndedIterator<Item = Offset> {
    volume.names(dir).filter_map(move |name| name.strip_suffix(ending)?.parse().ok().map(Offset))
}

/// The whole, sound batch at `position`; `None` when there is none.
pub fn read(image: &Image, segment: Offset, position: u64) -> Option<Batch> {
    let mut bytes = BytesMut::new();
    image.read(position, HEADER_BYTES, &mut bytes);
    let header = BatchHeader::parse(&bytes).ok()?;
    let size = u64::from(header.size_bytes());
    if position + size > image.len() {
        return None;
    }
    image.read(position + HEADER_BYTES as u64, size as usize - HEADER_BYTES, &mut bytes);
    let bytes = bytes.freeze();
    let batch = batch::Batch::parse(&bytes).ok()?;
    batch.verify_crc().ok()?;
    let sent = header.producer_id().map(|producer| BatchSequence {
        producer,
        epoch: header.producer_epoch(),
        first_sequence: header.base_sequence(),
        last_sequence: header.last_sequence(),
    });
    Some(Batch {
        base: header.base_offset(),
        end: header.next_offset(),
        epoch: header.leader_epoch(),
        hash: hash(&bytes),
        segment,
        position,
        size,
        max_timestamp_ms: header.max_timestamp_ms(),
        sent,
        is_control: header.is_control(),
        flip: None,
    })
}

impl Batch {
    pub fn position_end(&self) -> u64 {
        self.position + self.size
    }

    /// The bytes after the header.
    pub fn records(&self) -> std::ops::Range<u64> {
        HEADER_BYTES as u64..self.size
    }

    /// What lies at the batch's place in the file of its segment, without the damage of a fault.
    pub fn bytes_in(&self, image: &Image) -> BytesMut {
        let mut bytes = BytesMut::new();
        image.read(self.position, self.size as usize, &mut bytes);
        if let Some(Flip { at, bit }) = self.flip
            && bytes.len() as u64 == self.size
            && !self.has_bytes(&bytes)
        {
            bytes[at as usize] ^= 1 << bit;
        }
        bytes
    }

    /// Whether the batch is there with its flipped bit.
    pub fn is_damaged(&self, volume: &Volume, dir: &Path) -> bool {
        self.flip.is_some()
            && self.is_in(volume, View::Cache, dir)
            && !Batch { flip: None, ..self.clone() }.is_in(volume, View::Cache, dir)
    }

    /// With its records.
    pub fn whole(&self, volume: &Volume, view: View, dir: &Path) -> Option<batch::Batch> {
        let image = view.file(volume, &segment_path(dir, self.segment))?;
        batch::Batch::parse(&self.bytes_in(image).freeze()).ok()
    }

    /// The batch is there, byte for byte. Spares the checksum: it is part of the bytes that were
    /// sound when they were first read.
    pub fn is_in(&self, volume: &Volume, view: View, dir: &Path) -> bool {
        let path = segment_path(dir, self.segment);
        let Some(image) = view.file(volume, &path) else { return false };
        self.has_bytes(&self.bytes_in(image))
    }

    pub fn has_bytes(&self, bytes: &[u8]) -> bool {
        bytes.len() as u64 == self.size
            && hash(bytes) == self.hash
            && bytes[EPOCH] == self.epoch.0.to_be_bytes()
    }
}

const EPOCH: std::ops::Range<usize> = 12..16;
const CRC: std::ops::Range<usize> = 17..21;

fn hash(batch: &[u8]) -> u64 {
    let parts = [&batch[..EPOCH.start], &batch[EPOCH.end..CRC.start], &batch[CRC.end..]];
    let mut hasher = TraceHasher::default();
    parts.into_iter().for_each(|part| hasher.write(part));
    hasher.finish()
}
