//! Batches in the store. They are unchanged, in blocks of about 1 MiB, which are the unit of a read. Pure.

use std::ops::Range;

use bytes::Bytes;
use ottla_base::limits::bound::Bound;
use ottla_base::types::Offset;
use ottla_protocol::records;
use ottla_protocol::records::batch::{Batch, BatchHeader};
use serde::{Deserialize, Serialize};

use super::format::{ObjectError, ObjectId, Stored, object_header};
use crate::log::txn_index::AbortedTxn;

pub const BLOCK_BYTES: u32 = Bound::BlockBytes.in_production() as u32;
pub(super) const RECORDS_KIND: u8 = b'r';

/// Bytes of an object.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Extent {
    pub object: ObjectId,
    pub at: u32,
    pub len: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteBlock {
    pub extent: Extent,
    /// The offset after its last batch.
    pub end: Offset,
    pub largest_timestamp_ms: i64,
    /// Of the headers of its batches. Each has the checksum of its records, which omits the offset and the epoch.
    pub crc: u32,
}

/// All that a reader needs of one segment. It follows the last block.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteIndex {
    pub blocks: Vec<RemoteBlock>,
    /// All that overlap the segment. They are known, because it ends at or below the last stable offset.
    pub aborted: Vec<AbortedTxn>,
}

impl Stored for RemoteIndex {
    const KIND: u8 = b'i';

    fn is_valid(&self) -> bool {
        let follows = |a: Extent, b: Extent| {
            a.object < b.object || (a.object == b.object && a.range().end == b.range().start)
        };
        self.blocks.is_sorted_by(|a, b| a.end < b.end && follows(a.extent, b.extent))
    }
}

/// An index as it is written. The offsets let a manifest be rebuilt. A reader of `RemoteIndex` ignores them, and
/// segments of release 0.2 lack them.
#[derive(Serialize, Deserialize)]
pub struct SegmentFooter {
    pub index: RemoteIndex,
    pub offsets: Range<Offset>,
}

impl Stored for SegmentFooter {
    const KIND: u8 = RemoteIndex::KIND;
}

/// That of a merged segment also has the revision of its first source.
#[derive(Serialize, Deserialize)]
pub struct MergedFooter {
    pub footer: SegmentFooter,
    pub added: u64,
}

impl Stored for MergedFooter {
    const KIND: u8 = RemoteIndex::KIND;
}

/// A whole object with records, read without knowing where its blocks are.
pub(super) struct ScannedObject {
    pub headers: Vec<BatchHeader>,
    /// Empty unless it is the last object of a segment.
    pub footer: Bytes,
    pub footer_at: u32,
}

impl ScannedObject {
    pub fn of(whole: Bytes) -> Result<ScannedObject, ObjectError> {
        let body = whole.strip_prefix(&*object_header(RECORDS_KIND)).ok_or(ObjectError::Corrupt)?;
        let footer_header = object_header(RemoteIndex::KIND);

        let mut rest = whole.slice(whole.len() - body.len()..);
        let mut headers = Vec::new();
        // As the offset of a batch, the footer's header would be above 8 * 10^18.
        while !rest.is_empty() && !rest.starts_with(&footer_header) {
            let batch = Batch::split(&mut rest).ok().flatten().ok_or(ObjectError::Corrupt)?;
            batch.verify_crc().map_err(|_| ObjectError::Corrupt)?;
            headers.push(*batch.header());
        }
        Ok(ScannedObject { headers, footer_at: (whole.len() - rest.len()) as u32, footer: rest })
    }
}

impl RemoteIndex {
    /// `None` if no record has a time.
    pub fn largest_timestamp_ms(&self) -> Option<i64> {
        self.blocks.iter().map(|block| block.largest_timestamp_ms).max().filter(|ms| *ms >= 0)
    }
}

impl Extent {
    pub fn range(self) -> Range<u64> {
        self.at.into()..u64::from(self.at) + u64::from(self.len)
    }

    /// Its bytes, out of those that were read from `at` on.
    pub fn slice(self, at: u32, bytes: &Bytes) -> Result<Bytes, ObjectError> {
        let start = self.at.checked_sub(at).ok_or(ObjectError::Corrupt)? as usize;
        let end = start + self.len as usize;
        (end <= bytes.len()).then(|| bytes.slice(start..end)).ok_or(ObjectError::Corrupt)
    }

    /// Of blocks that follow each other in one object.
    pub fn of_run(blocks: &[RemoteBlock]) -> Extent {
        let len = blocks.iter().fold(0, |sum: u32, it| sum.saturating_add(it.extent.len));
        Extent { len, ..blocks[0].extent }
    }
}

impl RemoteBlock {
    pub fn new(extent: Extent, batches: &[BatchHeader]) -> RemoteBlock {
        RemoteBlock {
            extent,
            end: batches.last().expect("a block has a batch").next_offset(),
            largest_timestamp_ms: batches
                .iter()
                .map(BatchHeader::max_timestamp_ms)
                .max()
                .unwrap_or(-1),
            crc: headers_crc(batches.iter()),
        }
    }

    /// Checks every byte. `bytes` were read from `at` on.
    pub fn batches(&self, at: u32, bytes: &Bytes) -> Result<Vec<Batch>, ObjectError> {
        let batches =
            Batch::split_all(self.extent.slice(at, bytes)?).map_err(|_| ObjectError::Corrupt)?;
        let is_intact = headers_crc(batches.iter().map(Batch::header)) == self.crc
            && batches.iter().all(|it| it.verify_crc().is_ok());
        is_intact.then_some(batches).ok_or(ObjectError::Corrupt)
    }
}

fn headers_crc<'a>(headers: impl Iterator<Item = &'a BatchHeader>) -> u32 {
    headers.fold(0, |crc, header| records::crc(crc, &header.encode()))
}

/// The blocks that one request can read together.
pub fn runs_of(blocks: &[RemoteBlock]) -> impl Iterator<Item = &[RemoteBlock]> {
    blocks.chunk_by(|a, b| {
        a.extent.object == b.extent.object && a.extent.range().end == b.extent.range().start
    })
}
