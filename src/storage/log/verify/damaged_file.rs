//! Reads batches at any position of a file in which any byte may be wrong or unreadable.

use std::io;

use bytes::{Buf, Bytes};
use ottla_base::env::disk::File;
use ottla_base::types::Offset;
use ottla_protocol::records::batch::{
    Batch, BatchError, BatchHeader, HEADER_BYTES, MAGIC, OVERHEAD_BYTES,
};

use crate::log::index;
use crate::log::scan::BatchScanner;
use crate::log::verify::Corruption;

const CHUNK_BYTES: u32 = 1 << 20;
/// The smallest unit in which a disk fails.
const SECTOR_BYTES: u64 = 512;

/// Positions in the header of a batch.
const MAGIC_AT: u64 = 16;
const LAST_OFFSET_DELTA_AT: usize = 23;

/// What a header says of its place, also if its other fields are invalid. Any of it may be wrong.
#[derive(Clone, Copy)]
pub(super) struct Claim {
    pub base: Offset,
    pub size_bytes: u64,
    pub offset_count: u32,
}

pub(super) struct DamagedFile<F> {
    /// `None` if it is missing.
    file: Option<F>,
    size: u64,
    chunk: Bytes,
    chunk_at: u64,
    /// A chunk that ends here could not be read, so reads before it take only what they need.
    failed_chunk_end: u64,
}

impl<F: File> DamagedFile<F> {
    pub fn new(file: Option<F>, size: u64) -> DamagedFile<F> {
        DamagedFile { file, size, chunk: Bytes::new(), chunk_at: 0, failed_chunk_end: 0 }
    }

    pub fn handle(&self) -> Option<&F> {
        self.file.as_ref()
    }

    pub fn size(&self) -> u64 {
        self.size
    }

    /// The header at `position`, whose length may be wrong.
    pub async fn header(&mut self, position: u64) -> Result<BatchHeader, Corruption> {
        Ok(BatchHeader::parse(&self.read(position, HEADER_BYTES as u32).await?)?)
    }

    /// The batch at `position`, if its checksum is right.
    pub async fn batch(&mut self, position: u64) -> Result<Batch, Corruption> {
        let header = self.header(position).await?;
        let size = header.size_bytes();
        let end = position + u64::from(size);
        if end > self.size {
            let have = (self.size - position) as usize;
            return Err(BatchError::Truncated { have, size: size as usize }.into());
        }

        // A wrong length must cost no memory, so a large batch is first verified in parts.
        if let Some(file) = self.file.as_ref().filter(|_| size > CHUNK_BYTES) {
            BatchScanner::new(file.clone(), position, end).verify(&header).await??;
        }

        let batch = Batch::parse(&self.read(position, size).await?)?;
        batch.verify_crc()?;
        Ok(batch)
    }

    pub async fn claim(&mut self, position: u64) -> Option<Claim> {
        let mut header = self.read(position, HEADER_BYTES as u32).await.ok()?;
        let last_offset_delta = header.get(LAST_OFFSET_DELTA_AT..)?.try_get_u32().ok()?;
        Some(Claim {
            base: Offset(header.get_i64()),
            size_bytes: u64::from(header.get_u32()) + OVERHEAD_BYTES as u64,
            offset_count: last_offset_delta.saturating_add(1),
        })
    }

    /// Searches one sector for the magic byte. Returns the positions from `from` on at which a batch
    /// may begin, and where to search next.
    pub async fn possible_headers(&mut self, from: u64) -> (Vec<u64>, u64) {
        let len = SECTOR_BYTES - (from + MAGIC_AT) % SECTOR_BYTES;
        let bytes = self.read(from + MAGIC_AT, len as u32).await.unwrap_or_default();
        let found = (from..).zip(bytes).filter(|(_, byte)| *byte == MAGIC as u8);
        (found.map(|(position, _)| position).collect(), from + len)
    }

    /// Reads `len` bytes, or fewer at the end of the file. It fails only if these bytes are bad.
    pub async fn read(&mut self, position: u64, len: u32) -> io::Result<Bytes> {
        let remaining = self.size.saturating_sub(position);
        let Some(file) = self.file.as_ref().filter(|_| remaining > 0) else {
            return Ok(Bytes::new());
        };

        let len = remaining.min(len.into());
        let chunk_end = self.chunk_at + self.chunk.len() as u64;
        if position < self.chunk_at || position + len > chunk_end {
            if position < self.failed_chunk_end {
                return index::read(file, position, len as u32).await;
            }

            let chunk_len = remaining.min(len.max(CHUNK_BYTES.into()));
            let Ok(chunk) = index::read(file, position, chunk_len as u32).await else {
                self.failed_chunk_end = position + chunk_len;
                return index::read(file, position, len as u32).await;
            };
            self.chunk = chunk;
            self.chunk_at = position;
        }

        let start = (position - self.chunk_at) as usize;
        Ok(self.chunk.slice(start..self.chunk.len().min(start + len as usize)))
    }
}
