//! Reads the batches of a segment one after another, in chunks of bounded size.
//!
//! It reads only headers, unless the caller needs more. Checksums are computed chunk by chunk, so that a
//! wrong length in a header costs no memory.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use ottla_base::env::disk::File;
use ottla_base::types::Offset;
use ottla_protocol::records;
use ottla_protocol::records::batch::{Batch, BatchError, BatchHeader, HEADER_BYTES};

use crate::log::index;
use crate::log::read::ReadError;

/// The first size of a chunk when only headers are read. It grows if the batches are small.
const CHUNK_BYTES_MIN: u32 = 4 << 10;
pub(super) const CHUNK_BYTES_MAX: u32 = 1 << 20;

/// The checksum covers a batch from this position on.
pub(super) const CHECKED_AT: usize = 21;

pub struct BatchScanner<F> {
    file: F,
    at: u64,
    /// Bytes of the file that are valid.
    end: u64,
    chunk: Bytes,
    chunk_at: u64,
    chunk_bytes: u32,
    chunk_bytes_min: u32,
}

/// The result at the scanner's position.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    Batch(BatchHeader),
    /// The file ends exactly after a batch.
    End,
    /// There is no batch, or only a part of one.
    Invalid(BatchError),
}

impl<F: File> BatchScanner<F> {
    pub fn new(file: F, at: u64, end: u64) -> BatchScanner<F> {
        let (chunk_bytes, chunk_bytes_min) = (CHUNK_BYTES_MIN, CHUNK_BYTES_MIN);
        BatchScanner {
            file,
            at,
            end,
            chunk: Bytes::new(),
            chunk_at: 0,
            chunk_bytes,
            chunk_bytes_min,
        }
    }

    /// A scanner for callers that read all bytes.
    pub fn thorough(file: F, at: u64, end: u64) -> BatchScanner<F> {
        let chunk_bytes_min = CHUNK_BYTES_MAX;
        BatchScanner { chunk_bytes_min, ..BatchScanner::new(file, at, end) }
    }

    pub fn at(&self) -> u64 {
        self.at
    }

    pub fn seek(&mut self, at: u64) {
        self.at = at;
    }

    /// Moves from the beginning of `batch` to its end.
    pub fn skip(&mut self, batch: &BatchHeader) {
        self.at += u64::from(batch.size_bytes());
    }

    /// Reads the header at the scanner's position. An incomplete batch at the end of the file is invalid.
    pub async fn header(&mut self) -> io::Result<Step> {
        if self.at >= self.end {
            return Ok(Step::End);
        }
        let bytes = self.bytes(HEADER_BYTES as u32).await?;
        let header = match BatchHeader::parse(&bytes) {
            Ok(header) => header,
            Err(error) => return Ok(Step::Invalid(error)),
        };
        let (have, size) = (self.end - self.at, u64::from(header.size_bytes()));
        if have < size {
            let (have, size) = (have as usize, size as usize);
            return Ok(Step::Invalid(BatchError::Truncated { have, size }));
        }
        Ok(Step::Batch(header))
    }

    /// Moves from the position of an index entry to the batch that ends at its offset, `named`.
    /// `None` if the entry is wrong.
    ///
    /// That is the first batch, except in the files of a Kafka without the fix of KAFKA-806. Its
    /// entries have the first position of an append, and the last offset.
    pub(super) async fn skip_to_named(&mut self, named: Offset) -> io::Result<Option<BatchHeader>> {
        loop {
            match self.header().await? {
                Step::Batch(batch) if batch.last_offset() < named => self.skip(&batch),
                Step::Batch(batch) if batch.last_offset() == named => return Ok(Some(batch)),
                _ => return Ok(None),
            }
        }
    }

    /// The header at the scanner's position in the segment at `base`, if its batch is intact. `None`
    /// at the end.
    pub async fn verified_header(
        &mut self,
        base: Offset,
    ) -> Result<Option<BatchHeader>, ReadError> {
        let damaged = ReadError::Damaged { base, at: self.at };
        match self.header().await? {
            Step::Batch(header) => {
                self.verify(&header).await?.map(|()| Some(header)).or(Err(damaged))
            }
            Step::End => Ok(None),
            Step::Invalid(_) => Err(damaged),
        }
    }

    /// Checks the checksum of the batch at the scanner's position.
    pub async fn verify(&mut self, header: &BatchHeader) -> io::Result<Result<(), BatchError>> {
        let start = self.at;
        let mut crc = records::crc(0, &header.encode()[CHECKED_AT..]);
        let end = start + u64::from(header.size_bytes());
        self.at = start + HEADER_BYTES as u64;
        while self.at < end {
            let want = (end - self.at).min(u64::from(CHUNK_BYTES_MAX)) as u32;
            let bytes = self.some(want).await?;
            if bytes.is_empty() {
                break;
            }
            crc = records::crc(crc, &bytes);
            self.at += bytes.len() as u64;
        }
        self.at = start;
        let (stored, computed) = (header.crc(), crc);
        Ok(if stored == computed { Ok(()) } else { Err(BatchError::Crc { stored, computed }) })
    }

    /// Whether the checksum of the batch at the scanner's position is wrong because of one flipped
    /// bit in its attributes or its producer id. Those fields assign a batch to a transaction.
    pub(super) async fn has_flipped_txn_field(&mut self, header: &BatchHeader) -> io::Result<bool> {
        const ATTRIBUTES: Range<usize> = 21..23;
        const PRODUCER_ID: Range<usize> = 43..51;

        if self.verify(header).await?.is_ok() {
            return Ok(false);
        }

        for byte in ATTRIBUTES.chain(PRODUCER_ID) {
            for bit in 0..u8::BITS {
                let mut corrected = header.encode();
                corrected[byte] ^= 1 << bit;

                if let Ok(corrected) = BatchHeader::parse(&corrected)
                    && self.verify(&corrected).await?.is_ok()
                {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Reads the whole batch at the scanner's position, of at most `bytes_max` bytes.
    pub async fn batch(
        &mut self,
        header: &BatchHeader,
        bytes_max: u32,
    ) -> io::Result<Option<Batch>> {
        if header.size_bytes() > bytes_max {
            return Ok(None);
        }
        let bytes = self.bytes(header.size_bytes()).await?;
        Ok(Batch::parse(&bytes).ok())
    }

    /// Reads `len` bytes from the scanner's position, or fewer at the end of the file.
    async fn bytes(&mut self, len: u32) -> io::Result<Bytes> {
        let have = self.cached();
        if have.len() >= len as usize || have.len() as u64 == self.end - self.at {
            return Ok(have.slice(..have.len().min(len as usize)));
        }
        self.fill(len).await?;
        Ok(self.chunk.slice(..self.chunk.len().min(len as usize)))
    }

    /// Reads between one and `len` bytes from the scanner's position, or none at the end.
    async fn some(&mut self, len: u32) -> io::Result<Bytes> {
        let mut have = self.cached();
        if have.is_empty() {
            self.fill(len).await?;
            have = self.chunk.clone();
        }
        Ok(have.slice(..have.len().min(len as usize)))
    }

    /// The bytes of the current chunk from the scanner's position on.
    fn cached(&self) -> Bytes {
        let chunk_end = self.chunk_at + self.chunk.len() as u64;
        if (self.chunk_at..chunk_end).contains(&self.at) {
            return self.chunk.slice((self.at - self.chunk_at) as usize..);
        }
        Bytes::new()
    }

    async fn fill(&mut self, len: u32) -> io::Result<()> {
        // With small batches, larger chunks save reads. With large ones, only the headers are needed.
        let sequential = self.at <= self.chunk_at + self.chunk.len() as u64;
        let grown = if sequential { self.chunk_bytes * 4 } else { 0 };
        self.chunk_bytes = grown.clamp(self.chunk_bytes_min, CHUNK_BYTES_MAX);
        let remaining = self.end.saturating_sub(self.at);
        let want = u64::from(len.max(self.chunk_bytes)).min(remaining) as u32;
        self.chunk = match index::read(&self.file, self.at, want).await {
            // The bad sector may be among the bytes that were only read ahead.
            Err(_) if len < want => index::read(&self.file, self.at, len).await?,
            read => read?,
        };
        self.chunk_at = self.at;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use ottla_base::env::Env;
    use ottla_base::env::disk::{Disk, Open};
    use ottla_os::TokioEnv;
    use ottla_testkit::memory::MemoryEnv;

    use super::*;

    #[tokio::test]
    async fn chunks_grow_until_the_scanner_leaps_over_one() {
        let env = MemoryEnv::new(TokioEnv::new(tokio::runtime::Handle::current()));
        env.disk().put(Path::new("/log"), vec![0; 1 << 20]);
        let file = env.disk().open(Path::new("/log"), Open::Existing).unwrap();
        let mut scanner = BatchScanner::new(file, 0, 1 << 20);
        for (at, chunk_bytes) in [(0, 16 << 10), (16 << 10, 64 << 10), (1 << 19, 4 << 10)] {
            scanner.seek(at);
            scanner.fill(1).await.unwrap();
            assert_eq!(scanner.chunk.len(), chunk_bytes);
        }
    }
}
