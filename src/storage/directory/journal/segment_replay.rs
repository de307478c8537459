//! Writes the batches of the journal back into one segment.
//!
//! A void may be lost, and another program may have used a directory that was not locked. So a
//! batch is written only behind the very batch that it followed, and never over another intact one.

use std::io::{self, IoSlice};
use std::ops::Range;

use bytes::Bytes;
use ottla_base::env::disk::File;
use ottla_base::env::erased::disk::DynFile;
use ottla_base::types::Offset;
use ottla_protocol::records::batch::{Batch, BatchHeader, HEADER_BYTES};

use super::frame::{Append, BLOCK_BYTES};
use crate::log::small_appends::BatchMark;
use crate::log::write_error::is_out_of_resources;

const READ_BYTES: usize = 1 << 20;

/// Adjacent batches of one segment.
pub(super) struct Run {
    position: u64,
    follows: BatchMark,
    bytes: Vec<u8>,
}

/// Joins adjacent appends. A flush in place lies between two runs.
pub(super) fn runs(appends: &[Append<'_>]) -> Vec<Run> {
    let mut runs: Vec<Run> = Vec::new();
    for &Append { position, follows, batches, .. } in appends {
        let position = u64::from(position);
        match runs.last_mut().filter(|run| run.position + run.bytes.len() as u64 == position) {
            Some(run) => run.bytes.extend_from_slice(batches),
            None => runs.push(Run { position, follows, bytes: batches.to_vec() }),
        }
    }
    runs
}

/// Where the batches of a run belong.
#[derive(Default)]
pub(super) struct Placement {
    /// The parts of the run that go into the segment.
    writes: Vec<Range<usize>>,
    /// The batches that the segment lacks, and does not take.
    pub unplaced: Vec<u8>,
    /// A failed read may be the only reason why a writable batch is unplaced.
    pub read_error: Option<io::Error>,
}

/// Bytes of a file. A block that has failed twice reads as zeros, which no checksum accepts.
pub(super) struct Readable {
    pub bytes: Vec<u8>,
    pub error: Option<io::Error>,
}

impl Run {
    /// Changes nothing. Only damaged batches, and those whose offsets are `writable`, may be written.
    pub async fn place(&self, file: &DynFile, writable: &Range<Offset>) -> io::Result<Placement> {
        let found = read_readable(file, self.position, self.bytes.len()).await?;
        let anchor_at = self.position.saturating_sub(self.follows.size_bytes.into());
        let anchor = read_readable(file, anchor_at, HEADER_BYTES).await?;

        let mut is_anchored = has_header(&anchor.bytes, self.follows);
        let mut read_error = anchor.error.or(found.error);
        let mut placement = Placement::default();

        let mut at = 0;
        while at < self.bytes.len() {
            let header = BatchHeader::parse(&self.bytes[at..]).map_err(io::Error::other)?;
            let part = at..at + header.size_bytes() as usize;
            let batch = self.bytes.get(part.clone()).ok_or(io::ErrorKind::InvalidData)?;

            let rest = found.bytes.get(at..).unwrap_or_default();
            let is_intact = rest.starts_with(batch);
            // A batch with the same header is this very batch, so it is written over wherever it
            // lies. Otherwise its damage would also cost all acknowledged batches behind it.
            let is_damaged = !is_intact && has_header(rest, BatchMark::of(&header));
            let is_writable = is_damaged || writable.contains(&header.last_offset());

            if is_intact || is_damaged {
                is_anchored = true;
            } else if is_anchored {
                let position = self.position + at as u64;
                is_anchored =
                    is_writable && !has_other_batch(file, position, rest, &header).await?;
            }
            at = part.end;

            // A batch that is there is written again: after a failed fsync only the cache may have it.
            if is_anchored && is_writable {
                placement.add_write(part);
            } else if !is_anchored {
                placement.unplaced.extend_from_slice(batch);
                placement.read_error = placement.read_error.or(read_error.take_if(|_| is_writable));
            }
        }
        Ok(placement)
    }

    /// The batches that have `offset` or later ones.
    pub fn batches_from(&self, offset: Offset) -> io::Result<&[u8]> {
        let mut rest = &self.bytes[..];
        while !rest.is_empty() {
            let header = BatchHeader::parse(rest).map_err(io::Error::other)?;
            if header.last_offset() >= offset {
                break;
            }
            rest = rest.get(header.size_bytes() as usize..).ok_or(io::ErrorKind::InvalidData)?;
        }
        Ok(rest)
    }

    /// The caller syncs the file.
    pub fn write(&self, file: &DynFile, placement: &Placement) -> io::Result<()> {
        for part in &placement.writes {
            let bytes = IoSlice::new(&self.bytes[part.clone()]);
            file.write_at(self.position + part.start as u64, &[bytes])?;
        }
        Ok(())
    }
}

impl Placement {
    fn add_write(&mut self, part: Range<usize>) {
        match self.writes.last_mut().filter(|last| last.end == part.start) {
            Some(last) => last.end = part.end,
            None => self.writes.push(part),
        }
    }
}

/// Whether `found` begins with the header that `mark` identifies.
fn has_header(found: &[u8], mark: BatchMark) -> bool {
    BatchHeader::parse(found).is_ok_and(|header| BatchMark::of(&header) == mark)
}

/// Whether an intact batch other than `ours` begins at `position`, where the file has `found`.
async fn has_other_batch(
    file: &DynFile,
    position: u64,
    found: &[u8],
    ours: &BatchHeader,
) -> io::Result<bool> {
    let Ok(header) = BatchHeader::parse(found) else { return Ok(false) };
    let size = header.size_bytes();

    // The CRC does not cover the base offset, so a torn write may leave ours intact with another one.
    let is_ours = header.crc() == ours.crc() && header.leader_epoch() == ours.leader_epoch();
    if is_ours || position + u64::from(size) > file.len()? {
        return Ok(false);
    }

    let bytes = Bytes::from(read_readable(file, position, size as usize).await?.bytes);
    Ok(Batch::parse(&bytes).is_ok_and(|batch| batch.verify_crc().is_ok()))
}

pub(super) async fn read_readable(file: &DynFile, from: u64, len: usize) -> io::Result<Readable> {
    let end = file.len()?.clamp(from, from + len as u64);
    let mut bytes = Vec::with_capacity((end - from) as usize);
    let mut error = None;
    // The bytes below this position are read block by block, because a larger read has failed.
    let mut suspect_end = from;

    let mut at = from;
    while at < end {
        let is_suspect = at < suspect_end;
        let step = if is_suspect { BLOCK_BYTES } else { READ_BYTES };
        let next = end.min((at + 1).next_multiple_of(step as u64));

        match file.read_at(at, (next - at) as u32).await {
            Ok(read) => bytes.extend_from_slice(&read),
            Err(error) if is_out_of_resources(&error) => return Err(error),
            Err(failed) if is_suspect => error = Some(failed),
            Err(_) => {
                suspect_end = next;
                continue;
            }
        }
        bytes.resize((next - from) as usize, 0);
        at = next;
    }
    Ok(Readable { bytes, error })
}
