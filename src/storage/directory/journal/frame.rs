//! The bytes of one flush in the journal. Pure.
//!
//! A frame begins at a block, and is filled up with zeros, so no write touches a block of an
//! earlier flush. Numbers are big-endian. The first block of a file is its label, a frame without
//! entries that is never overwritten. It tells an unused file from a destroyed or foreign one.
//!
//! | Part | Fields, with their bytes |
//! |---|---|
//! | Header | `OTJ1` 4, CRC-32C of the rest 4, length 4, directory id 16, generation 8, previous end 4, file length 4 |
//! | Each entry | kind 1, topic id 16, partition 4 |
//! | After kind 0, an append | segment 8, position 4, size 4 and header CRC 4 of the batch before, length 4 and name of the log, length 4 and batches |
//! | After kind 1, a void | nothing |

use bytes::{Buf, BufMut};
use ottla_base::types::{DirectoryId, Offset, TopicId, TopicIdPartition};
use ottla_protocol::records;

use crate::log::small_appends::BatchMark;

pub const BLOCK_BYTES: usize = 4096;
/// The label, and one block of zeros.
pub(super) const NEW_FILE_BYTES: usize = 2 * BLOCK_BYTES;
pub const HEADER_BYTES: usize = 44;

const MAGIC: [u8; 4] = *b"OTJ1";
/// Where the bytes under the CRC begin.
const CHECKED_FROM: usize = 8;

const APPEND: u8 = 0;
const VOID: u8 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    pub directory: DirectoryId,
    /// The first generation is random, so the value of a record cannot pass for a frame.
    pub generation: u64,
    /// Where the synced frames of the generation before end.
    pub previous_end: u32,
    /// The durable length of this file before the frame was written.
    pub file_bytes: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entry<'a> {
    Append(Append<'a>),
    /// The earlier appends of this log are synced in place, and must not be replayed.
    Void(TopicIdPartition),
}

/// Whole batches, and their place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Append<'a> {
    pub log: TopicIdPartition,
    /// The name of the log's directory.
    pub name: &'a str,
    pub segment: Offset,
    pub position: u32,
    pub follows: BatchMark,
    pub batches: &'a [u8],
}

/// A frame that is being filled. Its memory is used again for the next one.
#[derive(Default)]
pub(crate) struct FrameBuilder(Vec<u8>);

impl FrameBuilder {
    pub fn size_bytes(&self) -> usize {
        self.0.len()
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }

    pub fn push_append(&mut self, append: &Append<'_>) {
        self.begin_entry(APPEND, append.log);
        self.0.put_i64(append.segment.0);
        self.0.put_u32(append.position);
        self.0.put_u32(append.follows.size_bytes);
        self.0.put_u32(append.follows.header_crc);

        for bytes in [append.name.as_bytes(), append.batches] {
            self.0.put_u32(bytes.len() as u32);
            self.0.put_slice(bytes);
        }
    }

    pub fn push_void(&mut self, log: TopicIdPartition) {
        self.begin_entry(VOID, log);
    }

    /// Returns whole blocks.
    pub fn finish(&mut self, header: Header) -> &[u8] {
        let len = self.0.len().max(HEADER_BYTES);
        self.0.resize(len, 0);

        let mut fields = &mut self.0[CHECKED_FROM..HEADER_BYTES];
        fields.put_u32(len as u32);
        fields.put_slice(&header.directory.0);
        fields.put_u64(header.generation);
        fields.put_u32(header.previous_end);
        fields.put_u32(header.file_bytes);

        let crc = records::crc(0, &self.0[CHECKED_FROM..]);
        let mut prefix = &mut self.0[..CHECKED_FROM];
        prefix.put_slice(&MAGIC);
        prefix.put_u32(crc);

        self.0.resize(len.next_multiple_of(BLOCK_BYTES), 0);
        &self.0
    }

    fn begin_entry(&mut self, kind: u8, (topic, partition): TopicIdPartition) {
        if self.0.is_empty() {
            self.0.resize(HEADER_BYTES, 0);
        }

        self.0.put_u8(kind);
        self.0.put_slice(&topic.0);
        self.0.put_i32(partition);
    }
}

/// The beginning of a frame. Nothing in it is to be trusted before `entries` has succeeded.
pub struct UncheckedFrame {
    pub header: Header,
    len: usize,
    crc: u32,
}

impl UncheckedFrame {
    pub fn parse(bytes: &[u8]) -> Option<UncheckedFrame> {
        let mut rest = bytes.get(..HEADER_BYTES)?.strip_prefix(&MAGIC)?;
        let crc = rest.get_u32();
        let len = rest.get_u32() as usize;
        let header = Header {
            directory: DirectoryId(rest.get_u128().to_be_bytes()),
            generation: rest.get_u64(),
            previous_end: rest.get_u32(),
            file_bytes: rest.get_u32(),
        };
        (len >= HEADER_BYTES).then_some(UncheckedFrame { header, len, crc })
    }

    /// The distance to the next frame.
    pub fn padded_bytes(&self) -> usize {
        self.len.next_multiple_of(BLOCK_BYTES)
    }

    /// `bytes` begin with this frame. `None` if it is incomplete or corrupt.
    pub fn entries<'a>(&self, bytes: &'a [u8]) -> Option<Vec<Entry<'a>>> {
        let frame = bytes.get(..self.len)?;
        if records::crc(0, &frame[CHECKED_FROM..]) != self.crc {
            return None;
        }

        let mut rest = &frame[HEADER_BYTES..];
        let mut entries = Vec::new();
        while !rest.is_empty() {
            entries.push(take_entry(&mut rest)?);
        }
        Some(entries)
    }
}

fn take_entry<'a>(rest: &mut &'a [u8]) -> Option<Entry<'a>> {
    let kind = rest.try_get_u8().ok()?;
    let topic = TopicId(rest.try_get_u128().ok()?.to_be_bytes());
    let partition = rest.try_get_i32().ok()?;
    let log = (topic, partition);

    match kind {
        VOID => Some(Entry::Void(log)),
        APPEND => Some(Entry::Append(Append {
            log,
            segment: Offset(rest.try_get_i64().ok()?),
            position: rest.try_get_u32().ok()?,
            follows: BatchMark {
                size_bytes: rest.try_get_u32().ok()?,
                header_crc: rest.try_get_u32().ok()?,
            },
            name: str::from_utf8(take_bytes(rest)?).ok()?,
            batches: take_bytes(rest)?,
        })),
        _ => None,
    }
}

fn take_bytes<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = rest.try_get_u32().ok()? as usize;
    rest.split_off(..len)
}
