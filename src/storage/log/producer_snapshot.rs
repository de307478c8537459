//! The file `<offset>.snapshot`: the state of all producers at an offset.
//!
//! version i16 = 1, CRC-32C u32 of all that follows, count i32, then for each entry: producer id i64,
//! epoch i16, last sequence i32, last offset i64, offset delta i32, timestamp i64, coordinator
//! epoch i32 (-1 before any marker), first offset of the open transaction i64 (-1 without one).
//! Pure.
//!
//! A producer has an entry for each batch that it may still send again, the oldest first. Kafka writes only the last
//! one, and keeps only the last one when it reads ours (decision 0033).
//!
//! The first entries may stand for producers that expired (decision 0035). They have no batch, and -1 as their
//! epoch and timestamp. So Kafka, and releases that do not know them, drop them as expired.
//!
//! Such an entry also precedes the batches of an idle producer. It has the idle time, in
//! milliseconds, in place of a coordinator epoch. Those readers drop it, or replace it by the next.

use bytes::Buf;
use ottla_base::types::{Offset, ProducerId};
use ottla_protocol::records;

use crate::log::producer_state::{BatchMetadata, ProducerState, ProducerStates};

const VERSION: i16 = 1;
const HEAD_BYTES: usize = 6;
const ENTRY_BYTES: usize = 46;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProducerSnapshotError {
    #[error("{0} bytes are too few for a producer snapshot")]
    Cut(usize),
    #[error("producer snapshot version {0}, {VERSION} expected")]
    Version(i16),
    #[error("checksum {stored:#010x} in the snapshot, {computed:#010x} over its bytes")]
    Crc { stored: u32, computed: u32 },
    #[error("{count} entries in {bytes} bytes")]
    Count { count: i32, bytes: usize },
    #[error("a producer with an impossible sequence, offset or delta")]
    Producer,
}

pub(crate) fn encoded_len(producers: &ProducerStates) -> usize {
    HEAD_BYTES + 4 + entry_count(producers) * ENTRY_BYTES
}

fn entry_count(producers: &ProducerStates) -> usize {
    let entries = |producer: &ProducerState| {
        producer.batches().len().max(1) + usize::from(producer.idle_ms > 0)
    };
    let known: usize = producers.iter().map(|(_, producer)| entries(producer)).sum();
    known + producers.forgotten.highest().len()
}

pub fn encode(producers: &ProducerStates) -> Vec<u8> {
    let count = entry_count(producers);
    let mut out = Vec::with_capacity(HEAD_BYTES + 4 + count * ENTRY_BYTES);
    out.extend(VERSION.to_be_bytes());
    out.extend([0; 4]);
    out.extend((count as i32).to_be_bytes());
    for id in producers.forgotten.highest() {
        write_entry(&mut out, (*id, &forgotten()), None, -1);
    }
    for (id, producer) in producers.iter() {
        if producer.idle_ms > 0 {
            write_entry(&mut out, (id, &idle_time(producer.idle_ms)), None, -1);
        }
        for batch in producer.batches().split_last().map_or(&[][..], |(_, earlier)| earlier) {
            write_entry(&mut out, (id, producer), Some(batch), batch.timestamp_ms);
        }
        write_entry(&mut out, (id, producer), producer.last(), producer.timestamp_ms());
    }
    let crc = records::crc(0, &out[HEAD_BYTES..]);
    out[2..HEAD_BYTES].copy_from_slice(&crc.to_be_bytes());
    out
}

fn forgotten() -> ProducerState {
    ProducerState::new(-1)
}

fn idle_time(idle_ms: i32) -> ProducerState {
    let mut entry = forgotten();
    entry.coordinator_epoch = idle_ms;
    entry
}

fn write_entry(
    out: &mut Vec<u8>,
    (id, producer): (ProducerId, &ProducerState),
    batch: Option<&BatchMetadata>,
    timestamp_ms: i64,
) {
    let (sequence, offset, delta) =
        batch.map_or((-1, -1, 0), |it| (it.last_sequence, it.last_offset.0, it.offset_delta));
    out.extend(id.0.to_be_bytes());
    out.extend(producer.epoch().to_be_bytes());
    out.extend(sequence.to_be_bytes());
    out.extend(offset.to_be_bytes());
    out.extend(delta.to_be_bytes());
    out.extend(timestamp_ms.to_be_bytes());
    out.extend(producer.coordinator_epoch().to_be_bytes());
    out.extend(producer.current_txn_first_offset().map_or(-1, |first| first.0).to_be_bytes());
}

pub fn decode(mut bytes: &[u8]) -> Result<ProducerStates, ProducerSnapshotError> {
    if bytes.len() < HEAD_BYTES + 4 {
        return Err(ProducerSnapshotError::Cut(bytes.len()));
    }
    let version = bytes.get_i16();
    if version != VERSION {
        return Err(ProducerSnapshotError::Version(version));
    }
    let stored = bytes.get_u32();
    let computed = records::crc(0, bytes);
    if stored != computed {
        return Err(ProducerSnapshotError::Crc { stored, computed });
    }
    let count = bytes.get_i32();
    if usize::try_from(count).ok().and_then(|n| n.checked_mul(ENTRY_BYTES)) != Some(bytes.len()) {
        return Err(ProducerSnapshotError::Count { count, bytes: bytes.len() });
    }
    let mut producers = ProducerStates::default();
    let mut idle = None;
    for _ in 0..count {
        let (id, mut producer) = read_entry(&mut bytes, &producers)?;
        if producer == forgotten() {
            producers.forgotten.add(id);
        } else if producer == idle_time(producer.coordinator_epoch) {
            idle = Some((id, producer.coordinator_epoch.max(0)));
        } else {
            producer.idle_ms = idle.filter(|(of, _)| *of == id).map_or(0, |(_, idle_ms)| idle_ms);
            producers.restore(id, producer);
        }
    }
    Ok(producers)
}

/// Returns the state of the producer after the entry.
fn read_entry(
    bytes: &mut &[u8],
    known: &ProducerStates,
) -> Result<(ProducerId, ProducerState), ProducerSnapshotError> {
    let (id, epoch) = (ProducerId(bytes.get_i64()), bytes.get_i16());
    let earlier = known.get(id).filter(|earlier| earlier.epoch() == epoch);
    let mut producer = earlier.cloned().unwrap_or_else(|| ProducerState::new(epoch));
    let last_sequence = bytes.get_i32();
    let last_offset = Offset(bytes.get_i64());
    let offset_delta = bytes.get_i32();
    producer.timestamp_ms = bytes.get_i64();
    producer.coordinator_epoch = bytes.get_i32();
    let first = bytes.get_i64();
    producer.current_txn_first_offset = (first >= 0).then_some(Offset(first));
    if last_offset.0 >= 0 {
        if offset_delta < 0 || i64::from(offset_delta) > last_offset.0 || last_sequence < -1 {
            return Err(ProducerSnapshotError::Producer);
        }
        let timestamp_ms = producer.timestamp_ms;
        producer.remember(BatchMetadata { last_sequence, last_offset, offset_delta, timestamp_ms });
    }
    Ok((id, producer))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn some() -> ProducerStates {
        let mut producers = ProducerStates::default();
        for n in 0..3i64 {
            let mut producer = ProducerState::new(n as i16);
            producer.timestamp_ms = 1000 * n;
            if n > 0 {
                let (last_sequence, last_offset) = (n as i32 + 5, Offset(100 * n));
                let timestamp_ms = 1000 * n;
                producer.remember(BatchMetadata {
                    last_sequence,
                    last_offset,
                    offset_delta: 2,
                    timestamp_ms,
                });
            }
            if n == 2 {
                producer.current_txn_first_offset = Some(Offset(198));
            }
            producers.restore(ProducerId(n), producer);
        }
        producers
    }

    #[test]
    fn reads_back_what_it_writes() {
        let producers = some();
        let bytes = encode(&producers);
        assert_eq!(bytes.len(), 10 + 46 * 3);
        let read = decode(&bytes).unwrap();
        assert_eq!(read, producers);
        assert_eq!(
            read.last_stable_offset(Offset(300)),
            Offset(198),
            "an open transaction stays open"
        );
    }

    #[test]
    fn a_batch_keeps_its_time_although_a_later_one_is_older() {
        let mut producer = ProducerState::new(0);
        for (n, timestamp_ms) in [(0, 2000), (1, 1000)] {
            let last_offset = Offset(n.into());
            producer.remember(BatchMetadata {
                last_sequence: n,
                last_offset,
                offset_delta: 0,
                timestamp_ms,
            });
            producer.timestamp_ms = timestamp_ms;
        }
        let mut producers = ProducerStates::default();
        producers.restore(ProducerId(1), producer);
        assert_eq!(decode(&encode(&producers)).unwrap(), producers);
    }

    #[test]
    fn a_producer_with_an_open_transaction_does_not_expire() {
        let mut read = decode(&encode(&some())).unwrap();
        read.count_snapshot_age(0, 9000);
        read.remove_expired(4000);
        let ids: Vec<_> = read.iter().map(|(id, _)| id.0).collect();
        assert_eq!(ids, [2], "0 and 1 expired; 2 has a transaction open");
    }

    #[test]
    fn a_snapshot_tells_expired_producers_from_new_ones() {
        let mut producers = some();
        producers.count_snapshot_age(0, 5000);
        producers.remove_expired(4000);
        // The highest one has come back.
        producers.restore(ProducerId(1), ProducerState::new(3));
        let read = decode(&encode(&producers)).unwrap();
        assert_eq!(read, producers);
        assert!(read.get(ProducerId(0)).is_none());
        assert_eq!([0, 1, 2, 3].map(|id| read.is_new(ProducerId(id))), [false, false, false, true]);
    }

    #[test]
    fn idle_times_are_kept_in_entries_that_kafka_drops() {
        let plain = encode(&some());
        let mut producers = some();
        producers.count_snapshot_age(0, 1500);
        let bytes = encode(&producers);
        assert_eq!((decode(&bytes).unwrap(), bytes.len()), (producers, plain.len() + 2 * 46));

        let has_timestamp = |entry: &&[u8]| entry[26..34] != (-1i64).to_be_bytes();
        let kept: Vec<&[u8]> = bytes[10..].chunks(ENTRY_BYTES).filter(has_timestamp).collect();
        assert_eq!(kept.concat(), plain[10..]);
    }

    #[test]
    fn every_changed_or_missing_byte_is_noticed() {
        let bytes = encode(&some());
        for len in 0..bytes.len() {
            assert!(decode(&bytes[..len]).is_err(), "cut to {len}");
        }
        for at in 0..bytes.len() {
            let mut bad = bytes.clone();
            bad[at] ^= 0x10;
            assert!(decode(&bad).is_err(), "byte {at}");
        }
    }
}
