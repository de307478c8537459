//! Iterates over the records of a batch: whole records for readers, summaries for validation.
//!
//! A summary copies no key and no value, allocates nothing per record, and reads compressed data through one
//! bounded buffer. `summarize_common` reads an ordinary record in a few dozen instructions. It leaves
//! unusual and invalid records to the slower path.

use bytes::Bytes;
use ottla_base::types::Offset;

use super::batch::Batch;
use super::compression::{Codec, CompressionError, Decompressor, decompress};
use super::record::{Record, RecordError};
use super::varint::{read_varint, read_varlong};

/// The records of one batch, in order. Ends after the first error.
pub struct RecordIter {
    body: Bytes,
    remaining: u32,
    state: State,
}

enum State {
    Reading,
    Failed(RecordError),
    Ended,
}

impl RecordIter {
    pub(super) fn new(batch: &Batch, decompressed_bytes_max: usize) -> RecordIter {
        let remaining = batch.record_count();
        match plain_body(batch, decompressed_bytes_max) {
            Ok(body) => RecordIter { body, remaining, state: State::Reading },
            Err(error) => {
                let state = State::Failed(RecordError::Compression(error));
                RecordIter { body: Bytes::new(), remaining, state }
            }
        }
    }
}

fn plain_body(batch: &Batch, decompressed_bytes_max: usize) -> Result<Bytes, CompressionError> {
    match batch.codec()? {
        Codec::None => Ok(batch.body().clone()),
        // Compaction leaves headers without records behind.
        _ if batch.body().is_empty() && batch.record_count() == 0 => Ok(Bytes::new()),
        codec => Ok(decompress(codec, batch.body(), decompressed_bytes_max)?.into()),
    }
}

impl Iterator for RecordIter {
    type Item = Result<Record, RecordError>;

    fn next(&mut self) -> Option<Self::Item> {
        let result = match std::mem::replace(&mut self.state, State::Ended) {
            State::Ended => return None,
            State::Failed(error) => Err(error),
            State::Reading if self.remaining > 0 => Record::split(&mut self.body),
            State::Reading if self.body.is_empty() => return None,
            State::Reading => Err(RecordError::TrailingRecords),
        };
        if result.is_ok() {
            self.remaining -= 1;
            self.state = State::Reading;
        }
        Some(result)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordTime {
    pub offset: Offset,
    pub timestamp_ms: i64,
}

impl Batch {
    /// The first record that is wanted. Unlike `records`, it holds only a chunk of the batch in memory.
    pub fn find_time(
        &self,
        decompressed_bytes_max: usize,
        is_wanted: &dyn Fn(RecordTime) -> bool,
    ) -> Result<Option<RecordTime>, RecordError> {
        // Compaction leaves headers without records behind.
        if self.record_count() == 0 {
            return Ok(None);
        }

        let codec = self.codec().map_err(CompressionError::from)?;
        let bytes_max = decompressed_bytes_max.max(self.body().len());
        let mut source =
            CompressedSource::new(Decompressor::new(codec, self.body(), bytes_max)?, u32::MAX);
        for _ in 0..self.record_count() {
            let summary = source.read_summary()?;
            let record = RecordTime {
                offset: Offset(
                    self.base_offset().0.saturating_add(i64::from(summary.offset_delta)),
                ),
                timestamp_ms: self.timestamp_ms(summary.timestamp_delta),
            };
            if is_wanted(record) {
                return Ok(Some(record));
            }
        }
        Ok(None)
    }
}

/// The fields of a record that validation needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RecordSummary {
    pub timestamp_delta: i64,
    pub offset_delta: i32,
    pub has_key: bool,
}

/// Records that are read once, front to back.
pub(super) trait RecordSource {
    /// Reads one record, and checks its structure.
    fn read_summary(&mut self) -> Result<RecordSummary, RecordError>;
    fn is_at_end(&mut self) -> Result<bool, RecordError>;
}

impl RecordSource for &[u8] {
    #[inline]
    fn read_summary(&mut self) -> Result<RecordSummary, RecordError> {
        match summarize_common(self) {
            Some((outline, size)) => {
                *self = &self[size..];
                Ok(outline)
            }
            None => summarize_any(self),
        }
    }

    fn is_at_end(&mut self) -> Result<bool, RecordError> {
        Ok(self.is_empty())
    }
}

#[inline(never)]
fn summarize_any(bytes: &mut &[u8]) -> Result<RecordSummary, RecordError> {
    let length = read_varint(|| bytes.byte())?;
    let remaining = bytes.len();
    let size = usize::try_from(length).ok().filter(|&size| size <= remaining);
    let (record, rest) = bytes.split_at(size.ok_or(RecordError::Length { length, remaining })?);
    *bytes = rest;
    outline(&mut { record })
}

/// The summary of the first record in `bytes`, and its size with the length before it. `None` for a record
/// with long numbers or headers, for one at the very end of `bytes`, and for an invalid one.
#[inline(always)]
fn summarize_common(bytes: &[u8]) -> Option<(RecordSummary, usize)> {
    let head: &[u8; 16] = bytes.first_chunk()?;
    let word = u64::from_le_bytes(*head.first_chunk()?);
    let (length, length_bytes) = short_varint(word)?;
    // Attributes, which mean nothing yet, take one byte.
    let (timestamp, timestamp_bytes) = short_varint(word >> (8 * length_bytes + 8))?;
    let at = length_bytes + 1 + timestamp_bytes;
    let word = u64::from_le_bytes(*head[at..].first_chunk()?);
    let (offset, offset_bytes) = short_varint(word)?;
    let (key, key_bytes) = short_varint(word >> (8 * offset_bytes))?;
    let at = at + offset_bytes + key_bytes + size_or_null(key);
    let word = u64::from_le_bytes(*bytes.get(at..)?.first_chunk()?);
    let (value, value_bytes) = short_varint(word)?;
    let at = at + value_bytes + size_or_null(value);

    let (end, is_negative) = (length_bytes + (length >> 1) as usize, length & 1 == 1);
    // The number of headers is the last byte: there are none.
    if is_negative || at + 1 != end || bytes.get(at) != Some(&0) {
        return None;
    }
    let zigzag = |raw: u64| (raw >> 1) as i64 ^ -((raw & 1) as i64);
    let outline = RecordSummary {
        timestamp_delta: zigzag(timestamp),
        offset_delta: zigzag(offset) as i32,
        has_key: key & 1 == 0,
    };
    Some((outline, end))
}

/// A varint of up to three bytes, before its sign is read, and how many. The branches go one way
/// for nearly all records of a batch, so they cost next to nothing.
#[inline(always)]
fn short_varint(word: u64) -> Option<(u64, usize)> {
    if word & 0x80 == 0 {
        Some((word & 0x7f, 1))
    } else if word & 0x8000 == 0 {
        Some((word & 0x7f | word >> 1 & 0x3f80, 2))
    } else if word & 0x80_0000 == 0 {
        Some((word & 0x7f | word >> 1 & 0x3f80 | word >> 2 & 0x1f_c000, 3))
    } else {
        None
    }
}

/// The bytes that follow a length. Any negative one means null.
#[inline(always)]
fn size_or_null(raw: u64) -> usize {
    if raw & 1 == 0 { (raw >> 1) as usize } else { 0 }
}

/// Compressed records, decompressed chunk by chunk.
pub(super) struct CompressedSource<'a> {
    decompressor: Decompressor<'a>,
    at: usize,
    record_bytes_max: u32,
}

impl<'a> CompressedSource<'a> {
    pub fn new(decompressor: Decompressor<'a>, record_bytes_max: u32) -> CompressedSource<'a> {
        CompressedSource { decompressor, at: 0, record_bytes_max }
    }

    fn chunk(&self) -> &[u8] {
        &self.decompressor.chunk()[self.at..]
    }

    #[cold]
    fn refill(&mut self) -> Result<(), RecordError> {
        self.at = 0;
        self.decompressor.next_chunk()?;
        Ok(())
    }

    fn byte(&mut self) -> Result<u8, RecordError> {
        if self.chunk().is_empty() {
            self.refill()?;
        }
        let byte = *self.chunk().first().ok_or(RecordError::Truncated)?;
        self.at += 1;
        Ok(byte)
    }

    fn skip(&mut self, mut size: usize) -> Result<(), RecordError> {
        while size > self.chunk().len() {
            size -= self.chunk().len();
            self.refill()?;
            if self.chunk().is_empty() {
                return Err(RecordError::Truncated);
            }
        }
        self.at += size;
        Ok(())
    }
}

impl RecordSource for CompressedSource<'_> {
    fn read_summary(&mut self) -> Result<RecordSummary, RecordError> {
        if let Some((outline, size)) = summarize_common(self.chunk())
            && size <= self.record_bytes_max as usize
        {
            self.at += size;
            return Ok(outline);
        }
        let length = read_varint(|| self.byte())?;
        let remaining =
            usize::try_from(length).map_err(|_| RecordError::Length { length, remaining: 0 })?;
        let size_max = self.record_bytes_max;
        if length as u32 > size_max {
            return Err(RecordError::TooLarge { length, size_max });
        }
        // Most records lie within one chunk.
        if let Some(mut record) = self.chunk().get(..remaining) {
            let outline = outline(&mut record)?;
            self.at += remaining;
            return Ok(outline);
        }
        outline(&mut SplitRecord { source: self, remaining })
    }

    fn is_at_end(&mut self) -> Result<bool, RecordError> {
        if self.chunk().is_empty() {
            self.refill()?;
        }
        Ok(self.chunk().is_empty())
    }
}

/// The bytes of one record, after its length.
trait Body {
    fn remaining(&self) -> usize;
    fn byte(&mut self) -> Result<u8, RecordError>;
    /// At most what is left.
    fn skip(&mut self, size: usize) -> Result<(), RecordError>;
}

impl Body for &[u8] {
    #[inline]
    fn remaining(&self) -> usize {
        self.len()
    }

    #[inline]
    fn byte(&mut self) -> Result<u8, RecordError> {
        let (&byte, rest) = self.split_first().ok_or(RecordError::Truncated)?;
        *self = rest;
        Ok(byte)
    }

    #[inline]
    fn skip(&mut self, size: usize) -> Result<(), RecordError> {
        *self = &self[size..];
        Ok(())
    }
}

/// A record that begins in one chunk and ends in another.
struct SplitRecord<'a, 'b> {
    source: &'a mut CompressedSource<'b>,
    remaining: usize,
}

impl Body for SplitRecord<'_, '_> {
    fn remaining(&self) -> usize {
        self.remaining
    }

    fn byte(&mut self) -> Result<u8, RecordError> {
        self.remaining = self.remaining.checked_sub(1).ok_or(RecordError::Truncated)?;
        self.source.byte()
    }

    fn skip(&mut self, size: usize) -> Result<(), RecordError> {
        self.remaining -= size;
        self.source.skip(size)
    }
}

#[inline]
fn outline(body: &mut impl Body) -> Result<RecordSummary, RecordError> {
    body.byte()?;
    let timestamp_delta = read_varlong(|| body.byte())?;
    let offset_delta = read_varint(|| body.byte())?;
    let has_key = skip_bytes_or_null(body)?;
    skip_bytes_or_null(body)?;
    let count = read_varint(|| body.byte())?;
    if count < 0 {
        return Err(RecordError::HeaderCount { count, remaining: body.remaining() });
    }
    for _ in 0..count {
        if !skip_bytes_or_null(body)? {
            return Err(RecordError::HeaderKey);
        }
        skip_bytes_or_null(body)?;
    }
    match body.remaining() {
        0 => Ok(RecordSummary { timestamp_delta, offset_delta, has_key }),
        remaining => Err(RecordError::TrailingBytes { remaining }),
    }
}

/// Skips bytes behind their length, and says whether they were not null. A negative length means null.
#[inline]
fn skip_bytes_or_null(body: &mut impl Body) -> Result<bool, RecordError> {
    let length = read_varint(|| body.byte())?;
    let Ok(size) = usize::try_from(length) else { return Ok(false) };
    let remaining = body.remaining();
    if size > remaining {
        return Err(RecordError::Length { length, remaining });
    }
    body.skip(size)?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Just, Strategy, any, prop_assert_eq, prop_oneof, proptest};

    use super::*;
    use crate::records::record::Header;

    fn field(bytes_max: usize) -> impl Strategy<Value = Option<Bytes>> {
        let bytes = proptest::collection::vec(any::<u8>(), 0..bytes_max).prop_map(Bytes::from);
        prop_oneof![Just(None), bytes.prop_map(Some)]
    }

    fn record() -> impl Strategy<Value = Record> {
        let timestamp_delta = prop_oneof![-100i64..100, -20_000_000i64..20_000_000, any::<i64>()];
        let offset_delta = prop_oneof![0..70i32, 0..3_000_000i32, any::<i32>()];
        let header = (any::<u8>(), field(3)).prop_map(|(key, value)| {
            let key = Bytes::copy_from_slice(&[key]);
            Header { key, value }
        });
        let headers = prop_oneof![Just(vec![]), proptest::collection::vec(header, 0..3)];
        let numbers = (any::<i8>(), timestamp_delta, offset_delta);
        (numbers, field(200), field(20_000), headers).prop_map(
            |((attributes, timestamp_delta, offset_delta), key, value, headers)| Record {
                attributes,
                timestamp_delta,
                offset_delta,
                key,
                value,
                headers: headers.into(),
            },
        )
    }

    /// Where `common` has a word, `any_record` has the same one.
    fn agrees(bytes: &[u8]) -> bool {
        let Some((outline, size)) = summarize_common(bytes) else { return false };
        let mut rest = bytes;
        assert_eq!(summarize_any(&mut rest), Ok(outline));
        assert_eq!(bytes.len() - rest.len(), size);
        true
    }

    #[test]
    fn the_everyday_record_is_a_common_one() {
        for (value_bytes, offset_delta) in [(0, 0), (63, 1), (100, 5000), (1000, 9999)] {
            for key in [None, Some(Bytes::new()), Some(Bytes::from_static(&[1; 300]))] {
                let value = Some(vec![7; value_bytes].into());
                let record = Record { offset_delta, key, value, ..Record::default() };
                let mut bytes = Vec::new();
                (0..4).for_each(|_| record.encode(&mut bytes));
                assert!(agrees(&bytes), "{record:?}");
            }
        }
    }

    proptest! {
        #[test]
        fn the_short_way_finds_what_the_long_way_finds(records in proptest::collection::vec(record(), 1..4)) {
            let mut bytes = Vec::new();
            records.iter().for_each(|record| record.encode(&mut bytes));
            let mut rest = &bytes[..];
            for record in &records {
                agrees(rest);
                let outline = rest.read_summary().unwrap();
                prop_assert_eq!(outline.offset_delta, record.offset_delta);
                prop_assert_eq!(outline.timestamp_delta, record.timestamp_delta);
                prop_assert_eq!(outline.has_key, record.key.is_some());
            }
            assert!(rest.is_empty());
        }

        #[test]
        fn of_what_is_wrong_the_short_way_says_nothing(
            record in record(),
            changes in proptest::collection::vec((any::<u16>(), any::<u8>()), 1..4),
            cut in any::<u16>(),
        ) {
            let mut bytes = Vec::new();
            record.encode(&mut bytes);
            record.encode(&mut bytes);
            for (at, to) in changes {
                // Mostly among the numbers at the beginning.
                let at = at as usize % if at % 4 == 0 { bytes.len() } else { 16.min(bytes.len()) };
                bytes[at] = to;
            }
            agrees(&bytes);
            bytes.truncate(cut as usize % bytes.len());
            agrees(&bytes);
        }
    }
}
