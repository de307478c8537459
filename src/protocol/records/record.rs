//! One record: what a producer sent, relative to its batch.

use bytes::{Buf, Bytes};

use super::compression::CompressionError;
use super::varint::{read_varint, read_varlong, varlong_bytes, write_varint, write_varlong};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// Unused so far, kept as it came.
    pub attributes: i8,
    /// After the batch's base timestamp; see `BatchHeader::timestamp_ms_of`.
    pub timestamp_delta: i64,
    /// After the batch's base offset.
    pub offset_delta: i32,
    pub key: Option<Bytes>,
    pub value: Option<Bytes>,
    pub headers: Headers,
}

/// The headers of a record in the producer's order; a key may come twice. They stay encoded, because a header
/// of two bytes would take 64 otherwise, and a record may have millions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Headers {
    count: u32,
    /// Exactly `count` valid headers.
    encoded: Bytes,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    /// UTF-8 by convention; it is not checked.
    pub key: Bytes,
    pub value: Option<Bytes>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    #[error("the data ends within a record")]
    Truncated,
    #[error("a varint that does not end within {bits} bits")]
    Varint { bits: u32 },
    #[error("a record says it has {length} bytes, {remaining} are left")]
    Length { length: i32, remaining: usize },
    #[error("a compressed record of {length} bytes, at most {size_max} allowed")]
    TooLarge { length: i32, size_max: u32 },
    #[error("a record holds {remaining} bytes more than its fields")]
    TrailingBytes { remaining: usize },
    #[error("{count} headers in {remaining} bytes")]
    HeaderCount { count: i32, remaining: usize },
    #[error("a header without a key")]
    HeaderKey,
    #[error("more bytes after the last record that the batch announced")]
    TrailingRecords,
    #[error(transparent)]
    Compression(#[from] CompressionError),
}

/// The smallest header: an empty key, a null value.
const HEADER_BYTES_MIN: usize = 2;

impl Record {
    /// Cuts one record off `bytes`. Keys and values share its memory.
    pub(super) fn split(bytes: &mut Bytes) -> Result<Record, RecordError> {
        let length = read_varint(|| next(bytes))?;
        let remaining = bytes.len();
        let size = usize::try_from(length).ok().filter(|&size| size <= remaining);
        let size = size.ok_or(RecordError::Length { length, remaining })?;
        let mut body = bytes.split_to(size);

        let attributes = next(&mut body)? as i8;
        let timestamp_delta = read_varlong(|| next(&mut body))?;
        let offset_delta = read_varint(|| next(&mut body))?;
        let key = bytes_or_null(&mut body)?;
        let value = bytes_or_null(&mut body)?;
        let headers = Headers::split(&mut body)?;
        match body.len() {
            0 => Ok(Record { attributes, timestamp_delta, offset_delta, key, value, headers }),
            remaining => Err(RecordError::TrailingBytes { remaining }),
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let body_bytes = self.body_bytes();
        write_varlong(out, body_bytes as i64);
        let start = out.len();
        out.push(self.attributes as u8);
        write_varlong(out, self.timestamp_delta);
        write_varint(out, self.offset_delta);
        write_bytes_or_null(out, self.key.as_ref());
        write_bytes_or_null(out, self.value.as_ref());
        write_varlong(out, self.headers.count.into());
        out.extend_from_slice(&self.headers.encoded);
        assert_eq!(out.len() - start, body_bytes, "a record is as long as it says");
    }

    /// Bytes in a batch, before compression.
    pub fn size_bytes(&self) -> usize {
        let body_bytes = self.body_bytes();
        varlong_bytes(body_bytes as i64) + body_bytes
    }

    fn body_bytes(&self) -> usize {
        1 + varlong_bytes(self.timestamp_delta)
            + varlong_bytes(i64::from(self.offset_delta))
            + field_bytes(self.key.as_ref())
            + field_bytes(self.value.as_ref())
            + varlong_bytes(self.headers.count.into())
            + self.headers.encoded.len()
    }
}

impl Headers {
    fn split(body: &mut Bytes) -> Result<Headers, RecordError> {
        let count = read_varint(|| next(body))?;
        let remaining = body.len();
        let fits = |count: &u32| *count as usize <= remaining / HEADER_BYTES_MIN;
        let fitting = u32::try_from(count).ok().filter(fits);
        let count = fitting.ok_or(RecordError::HeaderCount { count, remaining })?;
        if count == 0 {
            return Ok(Headers::default());
        }
        let mut encoded = body.clone();
        (0..count).try_for_each(|_| Header::split(body).map(drop))?;
        encoded.truncate(remaining - body.len());
        Ok(Headers { count, encoded })
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = Header> + use<> {
        let mut rest = self.encoded.clone();
        (0..self.count).map(move |_| Header::split(&mut rest).expect("they were read before"))
    }

    pub fn to_vec(&self) -> Vec<Header> {
        self.iter().collect()
    }
}

impl From<Vec<Header>> for Headers {
    fn from(headers: Vec<Header>) -> Headers {
        let mut encoded = Vec::new();
        for header in &headers {
            write_bytes_or_null(&mut encoded, Some(&header.key));
            write_bytes_or_null(&mut encoded, header.value.as_ref());
        }
        let count = u32::try_from(headers.len()).expect("a record has less than 2 GiB");
        Headers { count, encoded: encoded.into() }
    }
}

impl Header {
    fn split(body: &mut Bytes) -> Result<Header, RecordError> {
        let key = bytes_or_null(body)?.ok_or(RecordError::HeaderKey)?;
        Ok(Header { key, value: bytes_or_null(body)? })
    }
}

/// Any negative length means null.
fn bytes_or_null(body: &mut Bytes) -> Result<Option<Bytes>, RecordError> {
    let length = read_varint(|| next(body))?;
    let Ok(size) = usize::try_from(length) else { return Ok(None) };
    let remaining = body.len();
    if size > remaining {
        return Err(RecordError::Length { length, remaining });
    }
    Ok(Some(body.split_to(size)))
}

fn next(bytes: &mut Bytes) -> Result<u8, RecordError> {
    bytes.try_get_u8().map_err(|_| RecordError::Truncated)
}

fn write_bytes_or_null(out: &mut Vec<u8>, bytes: Option<&Bytes>) {
    match bytes {
        None => write_varint(out, -1),
        Some(bytes) => {
            write_varlong(out, bytes.len() as i64);
            out.extend_from_slice(bytes);
        }
    }
}

fn field_bytes(field: Option<&Bytes>) -> usize {
    field.map_or(1, |bytes| varlong_bytes(bytes.len() as i64) + bytes.len())
}
