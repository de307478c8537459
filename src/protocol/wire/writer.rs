//! Encodes values into chunks that are ready to be sent.
//!
//! Small values are written to one buffer. Large ones are not copied: each becomes a chunk of its own, and
//! the buffer is split at its position. The split happens at the end, so earlier bytes can still be
//! changed: the length of a frame, or the number of tagged fields.

use bytes::{BufMut, Bytes, BytesMut};

use super::{EncodeError, Nullable, Records, STRING_BYTES_MAX, Value};

/// From this size on, it is cheaper to send bytes separately than to copy them.
const PIECE_BYTES_MIN: usize = 1 << 10;
/// Most messages fit, so their buffer never grows.
const INITIAL_BYTES: usize = 128;
const LENGTH_PREFIX_BYTES: usize = 4;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Chunk {
    Bytes(Bytes),
    /// The connection sends this many bytes of a file instead.
    Placeholder(u64),
}

impl Chunk {
    pub fn len(&self) -> u64 {
        match self {
            Chunk::Bytes(bytes) => bytes.len() as u64,
            Chunk::Placeholder(len) => *len,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// Something encoded; none of its pieces is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Encoded {
    pub chunks: Vec<Chunk>,
    pub len: u64,
}

impl Encoded {
    /// Copies everything into one buffer, for small messages and tests. There must be no placeholder.
    pub fn to_bytes(&self) -> Bytes {
        if let [Chunk::Bytes(bytes)] = &self.chunks[..] {
            return bytes.clone();
        }
        let mut all = BytesMut::with_capacity(self.len as usize);
        for piece in &self.chunks {
            match piece {
                Chunk::Bytes(bytes) => all.extend_from_slice(bytes),
                Chunk::Placeholder(len) => panic!("a hole of {len} bytes has no bytes yet"),
            }
        }
        all.freeze()
    }
}

/// The version that is written, and what was written so far. After `finish` or `reset` it is as
/// new, and keeps what is left of its buffer.
#[derive(Debug, Default)]
pub struct Writer {
    buffer: BytesMut,
    /// Chunks that are inserted into `buffer`, each with its position.
    inserted: Vec<(usize, Chunk)>,
    version: i16,
    flexible: bool,
    /// How many tagged fields we are in. Their size comes first, so nothing is cut there.
    tag_depth: u32,
    /// A smaller `throttle_time_ms` is written as this.
    throttle_time_ms_min: Option<i32>,
    /// The last `throttle_time_ms` that was written.
    throttle_time_ms: i32,
    /// The next string fails once `buffer` is longer.
    copied_bytes_max: Option<usize>,
}

/// The tagged fields of a structure while they are written.
#[derive(Debug)]
pub struct Tags {
    count_at: usize,
}

impl Writer {
    pub fn new() -> Writer {
        Writer { buffer: BytesMut::with_capacity(INITIAL_BYTES), ..Writer::default() }
    }

    /// For one response, whose `throttle_time_ms` is written as at least this.
    pub fn with_throttle_time(throttle_time_ms: i32) -> Writer {
        Writer { throttle_time_ms_min: Some(throttle_time_ms), throttle_time_ms, ..Writer::new() }
    }

    /// Gives a frame up early if it would be refused for its length, so that its strings are not
    /// all copied first.
    pub fn with_copied_bytes_max(self, copied_bytes_max: Option<usize>) -> Writer {
        Writer { copied_bytes_max, ..self }
    }

    /// The pause of the response, also if its version has no field for it.
    pub fn throttle_time_ms(&self) -> i32 {
        self.throttle_time_ms
    }

    pub(crate) fn put_throttle_time(
        &mut self,
        field: &'static str,
        value: i32,
    ) -> Result<(), EncodeError> {
        self.throttle_time_ms = self.throttle_time_ms_min.map_or(value, |min| value.max(min));
        self.put(field, &{ self.throttle_time_ms })
    }

    pub fn version(&self) -> i16 {
        self.version
    }

    pub fn flexible(&self) -> bool {
        self.flexible
    }

    pub fn set_version(&mut self, version: i16, flexible: bool) {
        self.version = version;
        self.flexible = flexible;
    }

    /// The number of all bytes so far.
    pub fn len(&self) -> u64 {
        self.buffer.len() as u64 + self.inserted.iter().map(|(_, piece)| piece.len()).sum::<u64>()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn finish(&mut self) -> Encoded {
        assert!(self.tag_depth == 0, "a tagged field is still open");
        let len = self.len();
        let buffer = self.buffer.split().freeze();
        let mut pieces = Vec::with_capacity(self.inserted.len() * 2 + 1);
        let mut from = 0;
        for (at, piece) in self.inserted.drain(..) {
            if at > from {
                pieces.push(Chunk::Bytes(buffer.slice(from..at)));
            }
            pieces.push(piece);
            from = at;
        }
        if buffer.len() > from {
            pieces.push(Chunk::Bytes(buffer.slice(from..)));
        }
        Encoded { chunks: pieces, len }
    }

    /// Removes everything that was written, after an error.
    pub fn reset(&mut self) {
        self.buffer.clear();
        self.inserted.clear();
        self.tag_depth = 0;
    }

    /// Starts a frame: its length is patched in by `finish_frame`.
    pub fn begin_frame(&mut self) {
        assert!(self.is_empty(), "a frame starts at the beginning");
        self.buffer.put_bytes(0, LENGTH_PREFIX_BYTES);
    }

    pub fn finish_frame(&mut self) -> Result<Encoded, EncodeError> {
        let (len, max) = (self.len() - LENGTH_PREFIX_BYTES as u64, i32::MAX as u64);
        if len > max {
            return Err(EncodeError::TooLong { field: "frame", len, max });
        }
        self.buffer[..LENGTH_PREFIX_BYTES].copy_from_slice(&(len as u32).to_be_bytes());
        Ok(self.finish())
    }

    pub fn put<T: Value>(&mut self, field: &'static str, value: &T) -> Result<(), EncodeError> {
        value.write(self, field)
    }

    pub fn put_nullable<T: Nullable>(
        &mut self,
        field: &'static str,
        value: &Option<T>,
        allowed: bool,
    ) -> Result<(), EncodeError> {
        match value {
            None if !allowed => Err(EncodeError::Null { field, version: self.version }),
            Some(value) if !allowed => value.write(self, field),
            value => T::write_nullable(value.as_ref(), self, field),
        }
    }

    /// A tagged structure that may be null, see [`Reader::nullable_tagged`].
    ///
    /// [`Reader::nullable_tagged`]: super::reader::Reader::nullable_tagged
    pub fn put_nullable_tagged<T: Value>(
        &mut self,
        field: &'static str,
        value: &Option<T>,
    ) -> Result<(), EncodeError> {
        self.put_unsigned_varint(u32::from(value.is_some()));
        value.iter().try_for_each(|value| value.write(self, field))
    }

    /// The error for a value that this version has no place for.
    pub fn lacks(&self, field: &'static str) -> EncodeError {
        EncodeError::Lacks { field, version: self.version }
    }

    /// Writes with the encoding of the versions before the flexible ones.
    pub fn plain<T>(
        &mut self,
        write: impl FnOnce(&mut Writer) -> Result<T, EncodeError>,
    ) -> Result<T, EncodeError> {
        let flexible = std::mem::replace(&mut self.flexible, false);
        let result = write(self);
        self.flexible = flexible;
        result
    }

    /// Bytes as they are.
    pub fn put_raw(&mut self, bytes: &Bytes) {
        if bytes.len() >= PIECE_BYTES_MIN && self.tag_depth == 0 {
            self.inserted.push((self.buffer.len(), Chunk::Bytes(bytes.clone())));
        } else {
            self.buffer.extend_from_slice(bytes);
        }
    }

    pub(super) fn put_fixed(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    pub fn put_unsigned_varint(&mut self, mut value: u32) {
        while value >= 0x80 {
            self.buffer.put_u8(value as u8 | 0x80);
            value >>= 7;
        }
        self.buffer.put_u8(value as u8);
    }

    pub fn no_tags(&mut self) {
        if self.flexible {
            self.buffer.put_u8(0);
        }
    }

    /// Opens the tagged fields of a structure; each follows through `tag`, in ascending order.
    pub fn tags(&mut self) -> Tags {
        assert!(self.flexible, "only flexible versions have tagged fields");
        self.buffer.put_u8(0);
        Tags { count_at: self.buffer.len() - 1 }
    }

    pub fn tag(
        &mut self,
        tags: &mut Tags,
        tag: u32,
        write: impl FnOnce(&mut Writer) -> Result<(), EncodeError>,
    ) -> Result<(), EncodeError> {
        self.buffer[tags.count_at] += 1;
        assert!(self.buffer[tags.count_at] < 0x80, "no structure has so many tagged fields");
        self.put_unsigned_varint(tag);
        let start = self.buffer.len();
        self.tag_depth += 1;
        write(self)?;
        self.tag_depth -= 1;

        // The size is known only now, and belongs in front.
        let end = self.buffer.len();
        self.put_unsigned_varint((end - start) as u32);
        let size_len = self.buffer.len() - end;
        self.buffer[start..].rotate_right(size_len);
        Ok(())
    }

    /// `None` for null.
    pub(super) fn put_text(
        &mut self,
        text: Option<&[u8]>,
        field: &'static str,
    ) -> Result<(), EncodeError> {
        if let Some(max) = self.copied_bytes_max.filter(|max| self.buffer.len() > *max) {
            return Err(EncodeError::TooLong { field: "frame", len: self.len(), max: max as u64 });
        }

        let len = text.map_or(0, <[u8]>::len);
        if len > STRING_BYTES_MAX {
            let (len, max) = (len as u64, STRING_BYTES_MAX as u64);
            return Err(EncodeError::TooLong { field, len, max });
        }
        match (self.flexible, text) {
            (true, None) => self.put_unsigned_varint(0),
            (true, Some(_)) => self.put_unsigned_varint(len as u32 + 1),
            (false, None) => self.buffer.put_i16(-1),
            (false, Some(_)) => self.buffer.put_i16(len as i16),
        }
        self.put_fixed(text.unwrap_or_default());
        Ok(())
    }

    /// The length of bytes or an array, `None` for null.
    pub(super) fn put_len(
        &mut self,
        len: Option<u64>,
        field: &'static str,
    ) -> Result<(), EncodeError> {
        let max = i32::MAX as u64 - 1;
        match (self.flexible, len) {
            (_, Some(len)) if len > max => return Err(EncodeError::TooLong { field, len, max }),
            (true, len) => self.put_unsigned_varint(len.map_or(0, |len| len as u32 + 1)),
            (false, len) => self.buffer.put_i32(len.map_or(-1, |len| len as i32)),
        }
        Ok(())
    }

    pub(super) fn put_records(&mut self, records: &Records) {
        match records {
            Records::Bytes(bytes) => self.put_raw(bytes),
            Records::Placeholder(0) => {}
            Records::Placeholder(len) => {
                assert!(self.tag_depth == 0, "no tagged field holds records");
                self.inserted.push((self.buffer.len(), Chunk::Placeholder(*len)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::Text;

    #[test]
    fn large_bytes_become_pieces_without_a_copy() {
        let large = Bytes::from(vec![7; PIECE_BYTES_MIN]);
        let mut w = Writer::new();
        w.begin_frame();
        w.put("before", &1i16).unwrap();
        w.put("large", &large).unwrap();
        w.put("hole", &Records::Placeholder(5000)).unwrap();
        w.put("after", &2i8).unwrap();
        let encoded = w.finish_frame().unwrap();

        let pieces = &encoded.chunks[..];
        let [Chunk::Bytes(head), Chunk::Bytes(middle), Chunk::Bytes(len), hole, tail] = pieces
        else {
            panic!("{pieces:?}")
        };
        assert_eq!(middle.as_ptr(), large.as_ptr());
        assert_eq!(*hole, Chunk::Placeholder(5000));
        assert_eq!(len[..], 5000i32.to_be_bytes());
        assert_eq!(*tail, Chunk::Bytes(Bytes::from_static(&[2])));
        assert_eq!(encoded.len, 4 + 2 + 4 + 1024 + 4 + 5000 + 1);
        assert_eq!(head[..4], (encoded.len as u32 - 4).to_be_bytes());
        assert_eq!(pieces.iter().map(Chunk::len).sum::<u64>(), encoded.len);
    }

    #[test]
    fn the_size_of_a_tagged_field_comes_before_it() {
        let mut w = Writer::new();
        w.set_version(0, true);
        let mut tags = w.tags();
        let text = Text::from("x".repeat(200));
        w.tag(&mut tags, 3, |w| w.put("text", &text)).unwrap();
        w.tag(&mut tags, 200, |w| w.put("number", &5i8)).unwrap();
        let bytes = w.finish().to_bytes();
        assert_eq!(bytes[..6], [2, 3, 0xca, 0x01, 0xc9, 0x01]);
        assert_eq!(bytes[206..], [0xc8, 0x01, 1, 5]);
    }

    #[test]
    fn bytes_in_a_tagged_field_stay_in_the_buffer() {
        let mut w = Writer::new();
        w.set_version(0, true);
        let mut tags = w.tags();
        let large = Bytes::from(vec![7; 4 * PIECE_BYTES_MIN]);
        w.tag(&mut tags, 0, |w| w.put("large", &large)).unwrap();
        assert_eq!(w.finish().chunks.len(), 1);
    }

    #[test]
    fn a_string_too_long_for_its_length_is_refused() {
        let text = Text::from("x".repeat(STRING_BYTES_MAX + 1));
        let error = Writer::new().put("name", &text);
        let (len, max) = (STRING_BYTES_MAX as u64 + 1, STRING_BYTES_MAX as u64);
        assert_eq!(error, Err(EncodeError::TooLong { field: "name", len, max }));
    }

    #[test]
    fn a_writer_is_as_new_after_finish_and_reset() {
        let mut w = Writer::new();
        w.put("number", &1i32).unwrap();
        w.reset();
        w.begin_frame();
        assert_eq!(w.finish_frame().unwrap().to_bytes(), [0; 4][..]);
        w.put("number", &7i8).unwrap();
        assert_eq!(w.finish().to_bytes(), [7][..]);
        assert_eq!(w.finish(), Encoded::default());
    }
}
