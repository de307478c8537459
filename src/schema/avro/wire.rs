//! The numbers, lengths and strings of Avro's binary encoding.

/// Why bytes are no value. It is small, because each step of the decoder returns one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Malformed {
    Truncated,
    Varint,
    NegativeLength,
    Boolean,
    Utf8,
}

/// What is still to be read of a payload.
pub(super) struct Reader<'a> {
    pub rest: &'a [u8],
}

impl<'a> Reader<'a> {
    #[inline]
    pub fn long(&mut self) -> Result<i64, Malformed> {
        self.varint(u64::BITS)
    }

    #[inline]
    pub fn int(&mut self) -> Result<i64, Malformed> {
        self.varint(u32::BITS)
    }

    pub fn boolean(&mut self) -> Result<bool, Malformed> {
        match self.array()? {
            [0] => Ok(false),
            [1] => Ok(true),
            _ => Err(Malformed::Boolean),
        }
    }

    #[inline]
    pub fn bytes(&mut self) -> Result<&'a [u8], Malformed> {
        let len = self.length()?;
        self.take(len)
    }

    #[inline]
    pub fn length(&mut self) -> Result<usize, Malformed> {
        usize::try_from(self.long()?).map_err(|_| Malformed::NegativeLength)
    }

    pub fn string(&mut self) -> Result<&'a str, Malformed> {
        str::from_utf8(self.bytes()?).map_err(|_| Malformed::Utf8)
    }

    /// Most strings are short and ASCII, and for those this is faster than `string`.
    pub fn skip_string(&mut self) -> Result<(), Malformed> {
        let bytes = self.bytes()?;
        if bytes.is_ascii() || str::from_utf8(bytes).is_ok() {
            Ok(())
        } else {
            Err(Malformed::Utf8)
        }
    }

    #[inline]
    pub fn take(&mut self, len: usize) -> Result<&'a [u8], Malformed> {
        self.rest.split_off(..len).ok_or(Malformed::Truncated)
    }

    pub fn array<const LEN: usize>(&mut self) -> Result<[u8; LEN], Malformed> {
        let (bytes, rest) = self.rest.split_first_chunk().ok_or(Malformed::Truncated)?;
        self.rest = rest;
        Ok(*bytes)
    }

    #[inline]
    fn varint(&mut self, bits: u32) -> Result<i64, Malformed> {
        let mut zigzag = 0;
        let mut shift = 0;
        loop {
            let [byte] = self.array()?;
            // The last byte that the type allows has fewer bits, and none that says "more".
            if bits - shift < 7 && byte >> (bits - shift) != 0 {
                return Err(Malformed::Varint);
            }

            zigzag |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed());
            }
            shift += 7;
        }
    }
}

impl Malformed {
    pub fn describe(self) -> &'static str {
        match self {
            Malformed::Truncated => "the payload ends inside the value",
            Malformed::Varint => "a number is too large for its type",
            Malformed::NegativeLength => "a length is negative",
            Malformed::Boolean => "a boolean is neither 0 nor 1",
            Malformed::Utf8 => "a string is not UTF-8",
        }
    }
}

pub(super) fn write_long(number: i64, payload: &mut Vec<u8>) {
    let mut zigzag = ((number << 1) ^ (number >> 63)).cast_unsigned();
    while zigzag >= 0x80 {
        payload.push(zigzag as u8 | 0x80);
        zigzag >>= 7;
    }
    payload.push(zigzag as u8);
}

/// A length, a count or an index.
pub(super) fn write_size(size: usize, payload: &mut Vec<u8>) {
    write_long(i64::try_from(size).expect("what is in memory has fewer than 2^63 parts"), payload);
}

pub(super) fn write_bytes(bytes: &[u8], payload: &mut Vec<u8>) {
    write_size(bytes.len(), payload);
    payload.extend_from_slice(bytes);
}
