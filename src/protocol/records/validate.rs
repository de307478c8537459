//! Validates the records of one partition in a Produce request, and makes the batch to append.
//!
//! The checks are in Kafka's order, because the first error is answered: one whole batch, base offset, size,
//! checksum, codec, counts, then every record. A batch that needs no change is appended as it came, and
//! nothing is allocated for its records.
//!
//! Kafka stores wrong offsets within an uncompressed batch. Here the records get new offsets.

use bytes::Bytes;

use super::batch::{
    Batch, BatchError, BatchHeader, HEADER_BYTES, MAGIC, MAGIC_AT, OVERHEAD_BYTES, TimestampType,
};
use super::compression::{
    Codec, Compression, CompressionError, Compressor, Decompressor, UnknownCodec, demand,
};
use super::crc;
use super::iter::{CompressedSource, RecordSource};
use super::record::RecordError;

/// The most invalid records that a response lists. More are only counted.
pub const INVALID_RECORDS_REPORTED_MAX: usize = 10_000;

/// The shortest message of any format of Kafka. Anything shorter is corrupt.
const LENGTH_MIN: i32 = 14;

/// The topic's configuration and the time, as far as they concern a batch.
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    pub now_ms: i64,
    pub timestamp_type: TimestampType,
    pub timestamp_before_max_ms: i64,
    pub timestamp_after_max_ms: i64,
    pub message_bytes_max: u32,
    pub segment_bytes: u32,
    /// Every record needs a key.
    pub compacted: bool,
    /// `None` keeps what the producer chose.
    pub compression: Option<Compression>,
    /// The request is of a version whose consumers know zstd.
    pub zstd_allowed: bool,
    /// `max.decompressed.message.bytes`: of each record in a compressed batch.
    pub decompressed_record_bytes_max: u32,
    /// The most bytes of all records of a batch together. Kafka has no such limit.
    pub decompressed_bytes_max: usize,
}

/// Why a batch is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ValidationError {
    #[error("no whole batch in {have} bytes")]
    NoBatch { have: usize },
    #[error("more than one batch for one partition")]
    SecondBatch,
    #[error("a message of format {magic}, which is no longer supported")]
    OldMagic { magic: i8 },
    #[error(transparent)]
    Corrupt(BatchError),
    #[error("zstd needs a later version of the request")]
    ZstdVersion,
    #[error("a base offset of {base_offset}, 0 expected")]
    BaseOffset { base_offset: i64 },
    #[error("a batch of {size} bytes or more, at most {size_max} allowed")]
    BatchTooLarge { size: u64, size_max: u32 },
    #[error("a batch of {size} bytes, a segment holds {segment_bytes}")]
    SegmentTooSmall { size: u32, segment_bytes: u32 },
    #[error(transparent)]
    UnknownCodec(#[from] UnknownCodec),
    #[error("{record_count} records, and a last offset {last_offset_delta} after the first")]
    Count { record_count: i32, last_offset_delta: i32 },
    #[error("producer {producer_id} with a base sequence of {base_sequence}")]
    Sequence { producer_id: i64, base_sequence: i32 },
    #[error("a control batch, which only brokers write")]
    Control,
    #[error(transparent)]
    Compression(CompressionError),
    #[error("compressed records whose offsets are not 0, 1, 2 and so on")]
    NonSequentialOffsets,
    #[error(transparent)]
    Record(RecordError),
    #[error("{} of the batch's records are not valid", .0.count)]
    Records(InvalidRecords),
}

/// The records that were refused. One of them refuses the whole batch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InvalidRecords {
    /// The first of them, in order.
    pub reported: Vec<InvalidRecord>,
    pub count: u32,
    /// Whether a timestamp is invalid: then the error code is another one.
    pub has_timestamp_error: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidRecord {
    /// Which record of the batch, from 0.
    pub index: u32,
    pub kind: InvalidRecordKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRecordKind {
    #[error("a record without a key, in a compacted topic")]
    MissingKey,
    #[error("timestamp {timestamp_ms} is not within {from_ms} and {to_ms}")]
    Timestamp { timestamp_ms: i64, from_ms: i64, to_ms: i64 },
    #[error("the batch has the timestamp type LogAppendTime, which only brokers set")]
    LogAppendTime,
}

/// Validating more bytes of records takes a millisecond or more.
const INLINE_BYTES_MAX: usize = 1 << 20;
/// Larger compressed batches are expected to decompress to more than that.
const INLINE_COMPRESSED_BYTES_MAX: usize = 128 << 10;
/// Compressing takes many times as long.
const INLINE_RECOMPRESSED_BYTES_MAX: usize = 32 << 10;
/// An encoder that needs more is slow, too.
const INLINE_ENCODER_BYTES_MAX: usize = 8 << 20;
/// Uncompressed records are only read through.
const INLINE_UNCOMPRESSED_BYTES_MAX: usize = 4 << 20;

/// As `validate`, if that is quick. `None` if it would take long: then it should run on another thread.
pub fn try_validate_inline(
    records: &Bytes,
    rules: &Rules,
) -> Result<Option<Batch>, ValidationError> {
    if !is_cheap(records, rules) {
        return Ok(None);
    }
    let decompressed_bytes_max = rules.decompressed_bytes_max.min(INLINE_BYTES_MAX);
    match validate(records, &Rules { decompressed_bytes_max, ..*rules }) {
        Err(ValidationError::Compression(CompressionError::TooLarge { .. }))
            if decompressed_bytes_max < rules.decompressed_bytes_max =>
        {
            Ok(None)
        }
        done => done.map(Some),
    }
}

/// Bytes that are not a batch are refused quickly.
fn is_cheap(records: &Bytes, rules: &Rules) -> bool {
    let Ok(codec) = BatchHeader::parse(records).map(|header| header.codec()) else { return true };
    let Ok(codec) = codec else { return true };
    let bytes_max = match rules.compression {
        Some(target) if target.codec != codec => match demand::to_compress(target) {
            ..=INLINE_ENCODER_BYTES_MAX => INLINE_RECOMPRESSED_BYTES_MAX,
            _ => 0,
        },
        _ if codec == Codec::None => INLINE_UNCOMPRESSED_BYTES_MAX,
        _ => INLINE_COMPRESSED_BYTES_MAX,
    };
    records.len() <= bytes_max
}

/// The most memory that the codecs of `validate` will need.
pub fn codec_bytes(records: &Bytes, rules: &Rules) -> usize {
    // A batch that is refused for its form or its size reaches no codec.
    let Ok(Some(batch)) = Batch::split(&mut records.clone()) else { return 0 };
    if batch.size_bytes() > rules.message_bytes_max {
        return 0;
    }

    let target = rules.compression.filter(|target| batch.codec() != Ok(target.codec));
    demand::to_stream(&batch) + target.map_or(0, demand::to_compress)
}

/// Checks the records of a Produce request for one partition. Returns the batch to store, except for its
/// offset and leader epoch.
pub fn validate(records: &Bytes, rules: &Rules) -> Result<Batch, ValidationError> {
    let whole = single_batch(records, rules)?;
    let header = check_batch(&whole, rules)?;
    let codec = header.codec()?;
    let batch = Batch::new(header, whole.slice(HEADER_BYTES..));

    let checked = match codec {
        Codec::None => check_records(&mut &batch.body()[..], &batch, rules)?,
        codec => {
            let decompressor = Decompressor::new(codec, batch.body(), rules.decompressed_bytes_max);
            let decompressor = decompressor.map_err(compressed)?;
            let record_bytes_max = rules.decompressed_record_bytes_max;
            check_records(
                &mut CompressedSource::new(decompressor, record_bytes_max),
                &batch,
                rules,
            )?
        }
    };

    if checked.misnumbered && codec != Codec::None {
        return Err(ValidationError::NonSequentialOffsets);
    }
    let target = rules.compression.filter(|target| target.codec != codec);
    let batch = if target.is_some() || checked.misnumbered {
        rebuild(&batch, codec, target.unwrap_or(codec.into()), checked.misnumbered, rules)?
    } else {
        batch
    };
    let batch = match rules.timestamp_type {
        TimestampType::CreateTime => {
            batch.with_timestamps(TimestampType::CreateTime, checked.max_timestamp_ms)
        }
        TimestampType::LogAppendTime => batch.with_log_append_time(rules.now_ms),
    };

    check_size(u64::from(batch.size_bytes()), rules)?;
    let (size, segment_bytes) = (batch.size_bytes(), rules.segment_bytes);
    if size > segment_bytes {
        return Err(ValidationError::SegmentTooSmall { size, segment_bytes });
    }
    Ok(batch)
}

/// The only batch in `records`. Bytes behind it are ignored if they are too short for another one.
fn single_batch(records: &Bytes, rules: &Rules) -> Result<Bytes, ValidationError> {
    let size = first_size(records)?.ok_or(ValidationError::NoBatch { have: records.len() })?;
    let magic = records[MAGIC_AT] as i8;
    if magic != MAGIC {
        return Err(ValidationError::OldMagic { magic });
    }
    if size < HEADER_BYTES {
        let length = (size - OVERHEAD_BYTES) as i32;
        return Err(ValidationError::Corrupt(BatchError::Length { length }));
    }
    let (first, rest) = (records.slice(..size), &records[size..]);
    let header = first.first_chunk().expect("the batch is longer than its header");
    if !rules.zstd_allowed && BatchHeader::read(header).codec() == Ok(Codec::Zstd) {
        return Err(ValidationError::ZstdVersion);
    }
    match first_size(rest)? {
        None => Ok(first),
        Some(_) => Err(ValidationError::SecondBatch),
    }
}

/// How long the first batch or message in `bytes` is, if it is all there.
fn first_size(bytes: &[u8]) -> Result<Option<usize>, ValidationError> {
    let Some((overhead, _)) = bytes.split_at_checked(OVERHEAD_BYTES) else { return Ok(None) };
    let length = overhead[8..].try_into().expect("the length is 4 bytes");
    let length = i32::from_be_bytes(length);
    if length < LENGTH_MIN {
        return Err(ValidationError::Corrupt(BatchError::Length { length }));
    }
    let Some(&magic) = bytes.get(MAGIC_AT) else { return Ok(None) };
    if magic as i8 > MAGIC || (magic as i8) < 0 {
        return Err(ValidationError::Corrupt(BatchError::Magic { magic: magic as i8 }));
    }
    let size = length as usize + OVERHEAD_BYTES;
    Ok((size <= bytes.len()).then_some(size))
}

fn check_batch(whole: &Bytes, rules: &Rules) -> Result<BatchHeader, ValidationError> {
    let header = whole.first_chunk().expect("the batch is longer than its header");
    let header = BatchHeader::read(header);
    let BatchHeader { base_offset, last_offset_delta, record_count, .. } = header;
    let BatchHeader { producer_id, base_sequence, .. } = header;
    if base_offset != 0 {
        return Err(ValidationError::BaseOffset { base_offset });
    }
    check_size(whole.len() as u64, rules)?;
    let (stored, computed) = (header.crc, crc(0, &whole[BatchHeader::CRC_DATA_AT..]));
    if stored != computed {
        return Err(ValidationError::Corrupt(BatchError::Crc { stored, computed }));
    }
    header.codec()?;
    if record_count <= 0 || last_offset_delta != record_count - 1 {
        return Err(ValidationError::Count { record_count, last_offset_delta });
    }
    if producer_id >= 0 && base_sequence < 0 {
        return Err(ValidationError::Sequence { producer_id, base_sequence });
    }
    if header.is_control() {
        return Err(ValidationError::Control);
    }
    Ok(header)
}

fn check_size(size: u64, rules: &Rules) -> Result<(), ValidationError> {
    match rules.message_bytes_max {
        size_max if size > u64::from(size_max) => {
            Err(ValidationError::BatchTooLarge { size, size_max })
        }
        _ => Ok(()),
    }
}

struct RecordScan {
    /// -1 when no record has one.
    max_timestamp_ms: i64,
    /// The offsets within the batch are not 0, 1, 2 and so on.
    misnumbered: bool,
}

fn check_records(
    source: &mut impl RecordSource,
    header: &BatchHeader,
    rules: &Rules,
) -> Result<RecordScan, ValidationError> {
    let mut faults = InvalidRecords::default();
    let (mut max_timestamp_ms, mut misnumbered) = (-1, false);
    let times = TimestampCheck::of(header, rules);
    for index in 0..header.record_count() {
        let record = source.read_summary().map_err(structure)?;
        misnumbered |= record.offset_delta as u32 != index;
        let timestamp_ms = header.timestamp_ms(record.timestamp_delta);
        max_timestamp_ms = timestamp_ms.max(max_timestamp_ms);
        let no_key = rules.compacted && !record.has_key;
        if no_key || times.rejects(timestamp_ms) {
            let kind =
                if no_key { InvalidRecordKind::MissingKey } else { times.explain(timestamp_ms) };
            faults.add(InvalidRecord { index, kind });
        }
    }
    if !source.is_at_end().map_err(structure)? {
        return Err(ValidationError::Record(RecordError::TrailingRecords));
    }
    if faults.count > 0 {
        return Err(ValidationError::Records(faults));
    }
    Ok(RecordScan { max_timestamp_ms, misnumbered })
}

/// The rules for the timestamps of one batch.
struct TimestampCheck {
    from_ms: i64,
    to_ms: i64,
    /// The topic uses the timestamps of producers, so they are checked if there are any.
    of_creation: bool,
    /// The batch claims the time of the append.
    claimed: bool,
}

impl TimestampCheck {
    fn of(header: &BatchHeader, rules: &Rules) -> TimestampCheck {
        TimestampCheck {
            from_ms: rules.now_ms.saturating_sub(rules.timestamp_before_max_ms),
            to_ms: rules.now_ms.saturating_add(rules.timestamp_after_max_ms),
            of_creation: rules.timestamp_type == TimestampType::CreateTime,
            claimed: header.timestamp_type() == TimestampType::LogAppendTime,
        }
    }

    /// As in Kafka, a batch that claims to have log append time passes if its timestamp is within the limits.
    /// The claim is removed afterwards.
    #[inline]
    fn rejects(&self, timestamp_ms: i64) -> bool {
        match self.of_creation && timestamp_ms != -1 {
            true => timestamp_ms < self.from_ms || timestamp_ms > self.to_ms,
            false => self.claimed,
        }
    }

    /// The error for an invalid timestamp.
    fn explain(&self, timestamp_ms: i64) -> InvalidRecordKind {
        let TimestampCheck { from_ms, to_ms, of_creation, .. } = *self;
        match of_creation && timestamp_ms != -1 {
            true => InvalidRecordKind::Timestamp { timestamp_ms, from_ms, to_ms },
            false => InvalidRecordKind::LogAppendTime,
        }
    }
}

impl InvalidRecords {
    fn add(&mut self, fault: InvalidRecord) {
        self.count += 1;
        self.has_timestamp_error |= fault.kind != InvalidRecordKind::MissingKey;
        if self.reported.len() < INVALID_RECORDS_REPORTED_MAX {
            self.reported.push(fault);
        }
    }
}

/// Builds a batch with the same records, with another codec or new offsets. Stops if the result is too
/// large.
fn rebuild(
    batch: &Batch,
    codec: Codec,
    target: Compression,
    misnumbered: bool,
    rules: &Rules,
) -> Result<Batch, ValidationError> {
    let mut compressor = Compressor::new(target, Vec::new());
    let mut push = |bytes: &[u8]| {
        compressor.push(bytes);
        check_size((HEADER_BYTES + compressor.written_bytes()) as u64, rules)
    };
    if misnumbered {
        let mut encoded = Vec::new();
        for (offset_delta, record) in (0..).zip(batch.records(rules.decompressed_bytes_max)) {
            let mut record = record.map_err(structure)?;
            record.offset_delta = offset_delta;
            encoded.clear();
            record.encode(&mut encoded);
            push(&encoded)?;
        }
    } else {
        let decompressor = Decompressor::new(codec, batch.body(), rules.decompressed_bytes_max);
        let mut decompressor = decompressor.map_err(compressed)?;
        while let chunk = decompressor.next_chunk().map_err(compressed)?
            && !chunk.is_empty()
        {
            push(chunk)?;
        }
    }
    let attributes = batch.attributes().with_codec(target.codec);
    let header = BatchHeader { attributes, ..*batch.header() };
    Ok(Batch::with_checksum(header, compressor.finish().into()))
}

fn structure(error: RecordError) -> ValidationError {
    match error {
        RecordError::Compression(error) => compressed(error),
        error => ValidationError::Record(error),
    }
}

fn compressed(error: CompressionError) -> ValidationError {
    ValidationError::Compression(error)
}

#[cfg(test)]
mod tests;
