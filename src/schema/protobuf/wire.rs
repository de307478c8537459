//! Protobuf's binary encoding, without a schema: <https://protobuf.dev/programming-guides/encoding/>.

use prost_reflect::prost::encoding::encode_varint;
use prost_reflect::prost_types::field_descriptor_proto::Type;

use crate::model::{DEPTH_MAX, Invalid};

const VARINT: u64 = 0;
const FIXED64: u64 = 1;
const BYTES: u64 = 2;
const GROUP_START: u64 = 3;
const GROUP_END: u64 = 4;
const FIXED32: u64 = 5;

/// A value as the wire has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Raw<'a> {
    Varint(u64),
    Fixed64(u64),
    Fixed32(u32),
    Bytes(&'a [u8]),
    Group(&'a [u8]),
}

#[derive(Clone, Copy, Debug)]
pub struct Item<'a> {
    pub number: u32,
    pub raw: Raw<'a>,
}

pub struct Reader<'a> {
    rest: &'a [u8],
}

struct Tag {
    number: u32,
    wire_type: u64,
}

impl<'a> Raw<'a> {
    /// The default of a type. It also stands for the type's wire type.
    pub(super) fn zero(kind: Type) -> Raw<'static> {
        match kind {
            Type::Double | Type::Fixed64 | Type::Sfixed64 => Raw::Fixed64(0),
            Type::Float | Type::Fixed32 | Type::Sfixed32 => Raw::Fixed32(0),
            Type::String | Type::Bytes | Type::Message => Raw::Bytes(&[]),
            Type::Group => Raw::Group(&[]),
            _ => Raw::Varint(0),
        }
    }

    /// `None` if the type is no integer or enum, or cannot hold the value.
    pub(super) fn from_integer(kind: Type, value: i128) -> Option<Raw<'static>> {
        let zigzag = |signed: i64| Raw::Varint(((signed << 1) ^ (signed >> 63)) as u64);
        Some(match kind {
            Type::Int32 | Type::Enum => Raw::Varint(i64::from(i32::try_from(value).ok()?) as u64),
            Type::Int64 => Raw::Varint(i64::try_from(value).ok()? as u64),
            Type::Uint32 => Raw::Varint(u32::try_from(value).ok()?.into()),
            Type::Uint64 => Raw::Varint(value.try_into().ok()?),
            Type::Sint32 => zigzag(i32::try_from(value).ok()?.into()),
            Type::Sint64 => zigzag(value.try_into().ok()?),
            Type::Fixed32 => Raw::Fixed32(value.try_into().ok()?),
            Type::Fixed64 => Raw::Fixed64(value.try_into().ok()?),
            Type::Sfixed32 => Raw::Fixed32(i32::try_from(value).ok()? as u32),
            Type::Sfixed64 => Raw::Fixed64(i64::try_from(value).ok()? as u64),
            _ => return None,
        })
    }

    pub(super) fn from_float(kind: Type, value: f64) -> Raw<'static> {
        match kind {
            Type::Float => Raw::Fixed32((value as f32).to_bits()),
            _ => Raw::Fixed64(value.to_bits()),
        }
    }

    /// A value that is too wide for the type is cut, as the encoding prescribes.
    pub(super) fn integer(self, kind: Type) -> i128 {
        let bits = self.bits();
        let unzigzag = |coded: u64| i128::from((coded >> 1) as i64 ^ -((coded & 1) as i64));
        match kind {
            Type::Int32 | Type::Sfixed32 | Type::Enum => (bits as i32).into(),
            Type::Int64 | Type::Sfixed64 => (bits as i64).into(),
            Type::Uint32 => (bits as u32).into(),
            Type::Sint32 => unzigzag((bits as u32).into()),
            Type::Sint64 => unzigzag(bits),
            _ => bits.into(),
        }
    }

    pub(super) fn bits(self) -> u64 {
        match self {
            Raw::Varint(bits) | Raw::Fixed64(bits) => bits,
            Raw::Fixed32(bits) => bits.into(),
            Raw::Bytes(_) | Raw::Group(_) => 0,
        }
    }

    pub(super) fn bytes(self) -> &'a [u8] {
        match self {
            Raw::Bytes(bytes) | Raw::Group(bytes) => bytes,
            _ => &[],
        }
    }

    pub(super) fn fits(self, kind: Type) -> bool {
        self.wire_type() == Raw::zero(kind).wire_type()
    }

    pub(super) fn write(self, number: u32, out: &mut Vec<u8>) {
        let shifted = u64::from(number) << 3;
        encode_varint(shifted | self.wire_type(), out);
        self.write_bare(out);
        if let Raw::Group(_) = self {
            encode_varint(shifted | GROUP_END, out);
        }
    }

    /// Without a tag, as in a packed field.
    pub(super) fn write_bare(self, out: &mut Vec<u8>) {
        match self {
            Raw::Varint(bits) => encode_varint(bits, out),
            Raw::Fixed64(bits) => out.extend_from_slice(&bits.to_le_bytes()),
            Raw::Fixed32(bits) => out.extend_from_slice(&bits.to_le_bytes()),
            Raw::Bytes(bytes) => {
                encode_varint(bytes.len() as u64, out);
                out.extend_from_slice(bytes);
            }
            Raw::Group(bytes) => out.extend_from_slice(bytes),
        }
    }

    /// The body of a message or of a group.
    pub(super) fn nested(kind: Type, body: &'a [u8]) -> Raw<'a> {
        if kind == Type::Group { Raw::Group(body) } else { Raw::Bytes(body) }
    }

    fn wire_type(self) -> u64 {
        match self {
            Raw::Varint(_) => VARINT,
            Raw::Fixed64(_) => FIXED64,
            Raw::Fixed32(_) => FIXED32,
            Raw::Bytes(_) => BYTES,
            Raw::Group(_) => GROUP_START,
        }
    }
}

impl<'a> Reader<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Reader { rest: bytes }
    }

    pub fn item(&mut self) -> Result<Option<Item<'a>>, Invalid> {
        if self.rest.is_empty() {
            return Ok(None);
        }

        let tag = self.tag()?;
        let raw = if tag.wire_type == GROUP_START {
            self.group(tag.number)?
        } else {
            self.value(tag.wire_type)?
        };
        Ok(Some(Item { number: tag.number, raw }))
    }

    /// The next value of a packed field.
    pub(super) fn packed(&mut self, kind: Type) -> Result<Option<Raw<'a>>, Invalid> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        self.value(Raw::zero(kind).wire_type()).map(Some)
    }

    fn tag(&mut self) -> Result<Tag, Invalid> {
        match u32::try_from(self.varint()?) {
            Ok(tag @ 8..) => Ok(Tag { number: tag >> 3, wire_type: u64::from(tag & 7) }),
            _ => Err(Invalid("a field's number is out of range".to_owned())),
        }
    }

    fn value(&mut self, wire_type: u64) -> Result<Raw<'a>, Invalid> {
        let little_endian =
            |bytes: &[u8]| bytes.iter().rev().fold(0, |bits, &byte| bits << 8 | u64::from(byte));
        match wire_type {
            VARINT => self.varint().map(Raw::Varint),
            FIXED64 => Ok(Raw::Fixed64(little_endian(self.take(8)?))),
            FIXED32 => Ok(Raw::Fixed32(little_endian(self.take(4)?) as u32)),
            BYTES => {
                let len = self.varint()?;
                self.take(len).map(Raw::Bytes)
            }
            _ => Err(Invalid(format!("no value begins with wire type {wire_type}"))),
        }
    }

    fn group(&mut self, number: u32) -> Result<Raw<'a>, Invalid> {
        let start = self.rest;
        let mut open = vec![number];
        loop {
            let body = &start[..start.len() - self.rest.len()];
            let tag = self.tag()?;
            match tag.wire_type {
                GROUP_START if open.len() == DEPTH_MAX => return Err(too_deep()),
                GROUP_START => open.push(tag.number),
                GROUP_END => {
                    if open.pop() != Some(tag.number) {
                        return Err(Invalid(format!(
                            "group {} ends where it is not open",
                            tag.number
                        )));
                    }
                    if open.is_empty() {
                        return Ok(Raw::Group(body));
                    }
                }
                other => _ = self.value(other)?,
            }
        }
    }

    fn varint(&mut self) -> Result<u64, Invalid> {
        let mut bits = 0;
        for (index, &byte) in self.rest.iter().take(10).enumerate() {
            bits |= u64::from(byte & 0x7f) << (7 * index);
            if byte < 0x80 {
                self.rest = &self.rest[index + 1..];
                return Ok(bits);
            }
        }
        Err(Invalid("a varint has no end".to_owned()))
    }

    fn take(&mut self, len: u64) -> Result<&'a [u8], Invalid> {
        let remaining = self.rest.len();
        if len > remaining as u64 {
            return Err(Invalid(format!("a value announces {len} bytes, and {remaining} follow")));
        }

        let (taken, rest) = self.rest.split_at(len as usize);
        self.rest = rest;
        Ok(taken)
    }
}

pub(super) fn too_deep() -> Invalid {
    Invalid(format!("messages nest deeper than {DEPTH_MAX} levels"))
}
