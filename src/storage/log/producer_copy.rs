//! `partition.producers`: a second copy of the one producer snapshot that cannot be derived again.
//!
//! Retention and compaction remove batches, and afterwards only the snapshot behind those batches
//! has their sequences and open transactions. So that snapshot is copied before they go.
//!
//! The file has the offset (i64), the CRC-32C of those eight bytes, and the snapshot. Kafka and
//! earlier releases ignore it, so a start after one of them removes it.
//!
//! **Invariant.** Its offset is not past the end of the log: a truncation or a start removes it then.

use std::io;
use std::path::Path;

use crate::env::Env;
use crate::env::disk::Disk;
use crate::log::atomic_write::{self, write_atomically};
use crate::log::producer_snapshot;
use crate::log::producer_state::ProducerStates;
use crate::log::read::ignore_unreadable;
use crate::log::recovery::listing::remove_if_exists;
use crate::log::write_error::WriteError;
use crate::protocol::records;
use crate::types::Offset;

pub const PRODUCER_COPY_FILE: &str = "partition.producers";

/// The producers of the batches below `offset`.
#[derive(Debug, PartialEq)]
pub struct ProducerCopy {
    pub offset: Offset,
    pub producers: ProducerStates,
}

impl ProducerCopy {
    /// `None` if the file is missing, corrupt or unreadable.
    pub(super) async fn read<E: Env>(env: &E, dir: &Path) -> io::Result<Option<ProducerCopy>> {
        let read = atomic_write::read(env.disk(), &dir.join(PRODUCER_COPY_FILE)).await;
        Ok(ignore_unreadable(read)?.and_then(|bytes| ProducerCopy::decode(&bytes)))
    }

    /// Returns when this copy, or one of a later offset, is durable. The log must not be truncated
    /// meanwhile. A log that never had a producer gets no file.
    pub async fn store<E: Env>(&self, env: &E, dir: &Path) -> Result<(), WriteError> {
        if self.producers == ProducerStates::default() {
            return Ok(());
        }

        let stored = ProducerCopy::read(env, dir).await.map_err(WriteError::of_write)?;
        if stored.is_some_and(|stored| stored.offset >= self.offset) {
            return Ok(());
        }

        write_atomically(env.disk(), &dir.join(PRODUCER_COPY_FILE), &self.encode()).await
    }

    /// Whether the file may stay in a log that ends at `end`.
    pub(super) async fn is_within<E: Env>(env: &E, dir: &Path, end: Offset) -> io::Result<bool> {
        Ok(ProducerCopy::read(env, dir).await?.is_some_and(|copy| copy.offset <= end))
    }

    pub(super) fn exists<E: Env>(env: &E, dir: &Path) -> io::Result<bool> {
        env.disk().exists(&dir.join(PRODUCER_COPY_FILE))
    }

    pub(super) fn remove<E: Env>(env: &E, dir: &Path) -> io::Result<()> {
        remove_if_exists(env, &dir.join(PRODUCER_COPY_FILE))
    }

    fn encode(&self) -> Vec<u8> {
        let offset = self.offset.0.to_be_bytes();
        let crc = records::crc(0, &offset).to_be_bytes();
        [&offset[..], &crc, &producer_snapshot::encode(&self.producers)].concat()
    }

    fn decode(bytes: &[u8]) -> Option<ProducerCopy> {
        let (offset, rest) = bytes.split_first_chunk::<8>()?;
        let (crc, snapshot) = rest.split_first_chunk::<4>()?;
        if u32::from_be_bytes(*crc) != records::crc(0, offset) {
            return None;
        }

        let producers = producer_snapshot::decode(snapshot).ok()?;
        Some(ProducerCopy { offset: Offset(i64::from_be_bytes(*offset)), producers })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::producer_state::ProducerState;
    use crate::types::ProducerId;

    #[test]
    fn each_flipped_bit_and_each_shorter_file_is_noticed() {
        let mut copy = ProducerCopy { offset: Offset(17), producers: ProducerStates::default() };
        copy.producers.restore(ProducerId(3), ProducerState::new(1));
        let bytes = copy.encode();
        assert_eq!(ProducerCopy::decode(&bytes), Some(copy));

        for bit in 0..8 * bytes.len() {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(ProducerCopy::decode(&flipped), None, "bit {bit}");
            assert_eq!(ProducerCopy::decode(&bytes[..bit / 8]), None);
        }
    }
}
