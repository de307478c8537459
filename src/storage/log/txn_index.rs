//! Markers of transactions in a log, and the index of aborted transactions.
//!
//! Transaction index: 34 bytes an entry: version i16 = 0, producer id i64, first offset i64,
//! marker offset i64, last stable offset i64 once this transaction was over. In the order of the
//! markers. A segment has the file only if an abort marker lies in it. Pure.

use bytes::Buf;
use ottla_base::types::{Offset, ProducerId};
use ottla_protocol::records;
use ottla_protocol::records::batch::{Batch, BatchHeader};
use ottla_protocol::records::control::ControlType;

use crate::log::producer_state::{EndTxnMarker, ProducerStates};

pub const ENTRY_BYTES: usize = 34;
const VERSION: i16 = 0;

/// A marker is one small record.
pub const MARKER_BYTES_MAX: usize = 1 << 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct AbortedTxn {
    pub producer: ProducerId,
    pub first: Offset,
    /// The offset of the abort marker.
    pub last: Offset,
    pub last_stable_offset: Offset,
}

/// What a transaction index must contain. Kafka's format has no room for it, so it is kept in memory
/// and in `partition.checksums`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct TxnChecksum {
    bytes: u32,
    crc: u32,
}

impl TxnChecksum {
    /// No file matches it, also after more entries. The first reader has the index rebuilt.
    pub(super) const UNKNOWN: TxnChecksum = TxnChecksum { bytes: 0, crc: 1 };

    pub(super) fn of(entries: &[u8]) -> TxnChecksum {
        TxnChecksum::default().extended(entries)
    }

    pub(super) fn extended(self, entries: &[u8]) -> TxnChecksum {
        TxnChecksum {
            bytes: self.bytes + entries.len() as u32,
            crc: records::crc(self.crc, entries),
        }
    }

    pub(super) fn bytes(self) -> u32 {
        self.bytes
    }

    /// The beginning of a file, if it has this checksum. Entries may have been added since.
    pub(super) fn matching_part(self, file: &[u8]) -> Option<&[u8]> {
        file.get(..self.bytes as usize).filter(|part| TxnChecksum::of(part) == self)
    }
}

impl AbortedTxn {
    /// The entry for a marker that aborts a transaction. `producers` have not taken the marker yet.
    pub(super) fn of_marker(
        producers: &ProducerStates,
        batch: &BatchHeader,
        marker: EndTxnMarker,
    ) -> Option<AbortedTxn> {
        let aborted = producers.ended_by(batch, marker).filter(|ended| ended.aborted)?;
        Some(AbortedTxn {
            producer: aborted.producer,
            first: aborted.first,
            last: aborted.last,
            last_stable_offset: producers.last_stable_offset_after(&aborted),
        })
    }

    pub fn encode(&self) -> [u8; ENTRY_BYTES] {
        let mut bytes = [0; ENTRY_BYTES];
        bytes[..2].copy_from_slice(&VERSION.to_be_bytes());
        let fields = [self.producer.0, self.first.0, self.last.0, self.last_stable_offset.0];
        for (part, field) in bytes[2..].as_chunks_mut::<8>().0.iter_mut().zip(fields) {
            *part = field.to_be_bytes();
        }
        bytes
    }

    fn decode(mut bytes: &[u8]) -> Option<AbortedTxn> {
        let version = bytes.get_i16();
        let mut field = || bytes.get_i64();
        let entry = AbortedTxn {
            producer: ProducerId(field()),
            first: Offset(field()),
            last: Offset(field()),
            last_stable_offset: Offset(field()),
        };
        // A power loss may leave zeros. The marker comes after its records, so they are no entry.
        (version == VERSION && entry.first.0 >= 0 && entry.first < entry.last).then_some(entry)
    }
}

pub(super) fn encode(entries: &[AbortedTxn]) -> Vec<u8> {
    entries.iter().flat_map(AbortedTxn::encode).collect()
}

/// The entries of a file, up to the first one that is not valid.
pub fn decode(bytes: &[u8]) -> Vec<AbortedTxn> {
    let (entries, _) = bytes.as_chunks::<ENTRY_BYTES>();
    entries.iter().map_while(|entry| AbortedTxn::decode(entry)).collect()
}

/// The marker in `batch` that ends a transaction. `None` for data, and for other control records.
pub fn marker(batch: &Batch) -> Option<EndTxnMarker> {
    if !batch.is_control() || batch.producer_id().is_none() {
        return None;
    }
    let record = batch.records(MARKER_BYTES_MAX).next()?.ok()?;
    let aborts = match ControlType::from_key(record.key.as_ref()).ok()? {
        ControlType::Abort => true,
        ControlType::Commit => false,
        _ => return None,
    };
    let mut value = record.value?;
    let _version = value.try_get_i16().ok()?;
    let coordinator_epoch = value.try_get_i32().ok()?;
    Some(EndTxnMarker { aborts, coordinator_epoch })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(n: i64) -> AbortedTxn {
        AbortedTxn {
            producer: ProducerId(n),
            first: Offset(n * 10),
            last: Offset(n * 10 + 5),
            last_stable_offset: Offset(n * 10 + 6),
        }
    }

    #[test]
    fn entries_read_back_up_to_the_first_torn_one() {
        let mut file: Vec<u8> = (0..3).flat_map(|n| entry(n).encode()).collect();
        assert_eq!(file.len(), 3 * ENTRY_BYTES);
        assert_eq!(decode(&file), [entry(0), entry(1), entry(2)]);
        assert_eq!(decode(&file[..ENTRY_BYTES * 2 + 7]), [entry(0), entry(1)]);
        file[ENTRY_BYTES] = 1;
        assert_eq!(decode(&file), [entry(0)]);
    }
}
