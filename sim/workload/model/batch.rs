//! Batches as real producers send them, and some that no broker may take: each with what must be
//! answered to it.

use std::ops::Range;

use bytes::Bytes;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord, Producer};
use ottla_protocol::records::compression::Codec;
use ottla_protocol::records::crc;
use ottla_sim_world::prng::Prng;

const MAGIC_AT: usize = 16;
const CRC: Range<usize> = 17..21;
/// The checksum covers the bytes from here on.
const ATTRIBUTES: Range<usize> = 21..23;
const LAST_OFFSET_DELTA: Range<usize> = 23..27;
const MAX_TIMESTAMP: Range<usize> = 35..43;
const RECORD_COUNT: Range<usize> = 57..61;

const CONTROL_BIT: u8 = 0x20;
const TRANSACTIONAL_BIT: u8 = 0x10;
/// No codec has this number.
const UNKNOWN_CODEC: u8 = 7;

/// What is unusual about a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Oddity {
    // A broker takes these, and corrects them.
    LargestTimestamp,
    LeaderEpoch,
    /// Bytes behind it that are too few for another batch.
    Trailing,
    /// The second record says that it is the third.
    SkippedOffset,
    // These it refuses.
    NoBatch,
    Cut,
    Twice,
    Checksum,
    OldFormat,
    NewFormat,
    BaseOffset,
    Count,
    LastOffset,
    Missing,
    Control,
    Transactional,
    Codec,
}

pub const ODDITIES: [Oddity; 17] = [
    Oddity::LargestTimestamp,
    Oddity::LeaderEpoch,
    Oddity::Trailing,
    Oddity::SkippedOffset,
    Oddity::NoBatch,
    Oddity::Cut,
    Oddity::Twice,
    Oddity::Checksum,
    Oddity::OldFormat,
    Oddity::NewFormat,
    Oddity::BaseOffset,
    Oddity::Count,
    Oddity::LastOffset,
    Oddity::Missing,
    Oddity::Control,
    Oddity::Transactional,
    Oddity::Codec,
];

/// An error, and whether its answer says where the log starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refusal {
    pub code: ErrorCode,
    pub names_start: bool,
}

pub fn refusal(code: ErrorCode, names_start: bool) -> Option<Refusal> {
    Some(Refusal { code, names_start })
}

/// A batch on the wire.
pub fn encode(
    records: &[NewRecord],
    codec: Codec,
    producer: Option<Producer>,
    oddity: Option<Oddity>,
) -> Vec<u8> {
    let options = BatchOptions { compression: codec.into(), producer, ..BatchOptions::default() };
    let mut builder = BatchBuilder::new(options);
    for (at, record) in (0..).zip(records) {
        let skipped = i32::from(at > 0 && oddity == Some(Oddity::SkippedOffset));
        builder.push_at(at + skipped, record.clone());
    }
    builder.build().to_vec()
}

impl Oddity {
    /// `None` when the broker takes it.
    pub fn refusal(self, codec: Codec) -> Option<Refusal> {
        match self {
            Oddity::LargestTimestamp | Oddity::LeaderEpoch | Oddity::Trailing => None,
            Oddity::SkippedOffset if codec == Codec::None => None,
            Oddity::SkippedOffset | Oddity::Codec => refusal(ErrorCode::UnknownServerError, true),
            Oddity::NoBatch | Oddity::Cut | Oddity::Twice | Oddity::OldFormat => {
                refusal(ErrorCode::InvalidRecord, false)
            }
            Oddity::Checksum | Oddity::NewFormat => refusal(ErrorCode::CorruptMessage, false),
            Oddity::Transactional => refusal(ErrorCode::TransactionalIdAuthorizationFailed, false),
            Oddity::BaseOffset
            | Oddity::Count
            | Oddity::LastOffset
            | Oddity::Missing
            | Oddity::Control => refusal(ErrorCode::InvalidRecord, true),
        }
    }

    /// Whether a batch of so many records can have it.
    pub fn suits(self, records: usize) -> bool {
        self != Oddity::SkippedOffset || records > 1
    }

    pub fn apply(self, mut batch: Vec<u8>, prng: &mut Prng) -> Bytes {
        match self {
            Oddity::LargestTimestamp => prng.fill(&mut batch[MAX_TIMESTAMP]),
            Oddity::LeaderEpoch => prng.fill(&mut batch[12..MAGIC_AT]),
            Oddity::Trailing => batch.extend([0; 7]),
            Oddity::SkippedOffset => add(&mut batch[LAST_OFFSET_DELTA], -1),
            Oddity::NoBatch => batch.clear(),
            Oddity::Cut => batch.truncate(batch.len() - 1),
            Oddity::Twice => batch.extend_from_within(..),
            Oddity::Checksum => *batch.last_mut().expect("it has records") ^= 1,
            Oddity::OldFormat => batch[MAGIC_AT] = 1,
            Oddity::NewFormat => batch[MAGIC_AT] = 3,
            Oddity::BaseOffset => batch[7] = 5,
            Oddity::Count => add(&mut batch[RECORD_COUNT], 1),
            Oddity::LastOffset => add(&mut batch[LAST_OFFSET_DELTA], 1),
            Oddity::Missing => {
                add(&mut batch[LAST_OFFSET_DELTA], 1);
                add(&mut batch[RECORD_COUNT], 1);
            }
            Oddity::Control => batch[ATTRIBUTES.end - 1] |= CONTROL_BIT,
            Oddity::Transactional => batch[ATTRIBUTES.end - 1] |= TRANSACTIONAL_BIT,
            Oddity::Codec => batch[ATTRIBUTES.end - 1] |= UNKNOWN_CODEC,
        }
        let keeps_checksum =
            [Oddity::NoBatch, Oddity::Cut, Oddity::Twice, Oddity::Checksum, Oddity::Trailing];
        if !keeps_checksum.contains(&self) {
            let checksum = crc(0, &batch[ATTRIBUTES.start..]);
            batch[CRC].copy_from_slice(&checksum.to_be_bytes());
        }
        batch.into()
    }
}

/// To a number of the header.
fn add(bytes: &mut [u8], more: i32) {
    let number = i32::from_be_bytes(bytes.try_into().expect("it has four bytes"));
    bytes.copy_from_slice(&(number + more).to_be_bytes());
}

#[cfg(test)]
mod tests {
    use ottla_protocol::records::batch::{HEADER_BYTES, TimestampType};
    use ottla_protocol::records::validate::{Rules, validate};
    use ottla_sim_world::prng::Subsystem;

    use super::*;

    const RULES: Rules = Rules {
        now_ms: 1000,
        timestamp_type: TimestampType::CreateTime,
        timestamp_before_max_ms: i64::MAX,
        timestamp_after_max_ms: i64::MAX,
        message_bytes_max: 1 << 20,
        segment_bytes: 1 << 20,
        compacted: false,
        compression: None,
        zstd_allowed: true,
        decompressed_record_bytes_max: 1 << 20,
        decompressed_bytes_max: 1 << 20,
    };

    #[test]
    fn each_oddity_is_what_it_says() {
        let mut prng = Prng::stream(1, Subsystem::Workload, 0, 0);
        let record = |timestamp_ms| NewRecord { timestamp_ms, ..NewRecord::default() };
        let records = [record(5), record(4), record(7)];
        for codec in [Codec::None, Codec::Gzip] {
            // The broker looks for transactions before it looks at the batch.
            for oddity in ODDITIES.into_iter().filter(|each| *each != Oddity::Transactional) {
                let batch = oddity.apply(encode(&records, codec, None, Some(oddity)), &mut prng);
                let got = validate(&batch, &RULES).err().map(|invalid| ErrorCode::from(&invalid));
                assert_eq!(got, oddity.refusal(codec).map(|it| it.code), "{oddity:?} {codec:?}");
            }
        }
        assert_eq!(encode(&records, Codec::None, None, None).len(), HEADER_BYTES + 3 * 7);
    }
}
