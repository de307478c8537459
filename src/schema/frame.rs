//! How a key or a value names its schema: in five bytes before the payload, or in a header.

use ottla_protocol::records::record::Record;

use super::content::{Guid, SchemaKey};
use super::model::{DEPTH_MAX, Encoded};
use super::{Format, Schema};

const BY_ID: u8 = 0;
const BY_GUID: u8 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    Key,
    Value,
}

pub struct Frame<'a> {
    pub schema: SchemaKey,
    /// What follows the id in a header. Without a header, that is at the start of `rest`.
    header_rest: Option<bytes::Bytes>,
    rest: &'a [u8],
}

pub struct Message<'a> {
    /// The indexes of a Protobuf message.
    pub path: Vec<u32>,
    pub payload: &'a [u8],
}

impl Part {
    /// As in the name of a subject.
    pub fn name(self) -> &'static str {
        match self {
            Part::Key => "key",
            Part::Value => "value",
        }
    }

    pub fn of(self, record: &Record) -> Option<&bytes::Bytes> {
        match self {
            Part::Key => record.key.as_ref(),
            Part::Value => record.value.as_ref(),
        }
    }

    fn header(self) -> &'static [u8] {
        match self {
            Part::Key => b"__key_schema_id",
            Part::Value => b"__value_schema_id",
        }
    }
}

impl<'a> Frame<'a> {
    /// `None` if the part is null, or names no schema.
    pub fn find(record: &'a Record, part: Part) -> Option<Frame<'a>> {
        let bytes = part.of(record)?;
        let named = record.headers.iter().filter(|header| header.key == part.header()).last();
        if let Some(header) = named.and_then(|header| header.value) {
            let (schema, rest) = split_key(&header)?;
            return Some(Frame { schema, header_rest: Some(header.slice_ref(rest)), rest: bytes });
        }

        // Serializers write a GUID only into a header.
        let (schema, rest) = split_key(bytes).filter(|_| bytes[0] == BY_ID)?;
        Some(Frame { schema, header_rest: None, rest })
    }

    /// A small number begins like a frame, and no registry has an id below 1.
    pub fn may_have_schema(&self) -> bool {
        self.schema > SchemaKey::Id(0)
    }

    /// Whether a header names the schema. Then the bytes are certainly no number.
    pub fn is_in_header(&self) -> bool {
        self.header_rest.is_some()
    }

    /// The payload, and for Protobuf the indexes of its message.
    ///
    /// KafkaJS's client writes no indexes, and means the first message. Its payload begins with the
    /// tag of a field, which reads as a count of four indexes or more. So such a count is believed
    /// only if the schema has a message at those indexes.
    pub fn message(&self, schema: &Schema) -> Message<'a> {
        const TAG_MIN: u8 = 8;

        let whole = Message { path: Vec::new(), payload: self.rest };
        if schema.format() != Format::Protobuf {
            return whole;
        }
        if let Some(indexes) = &self.header_rest {
            // No file has a message at the highest index, so malformed indexes name none.
            let malformed = || if indexes.is_empty() { Vec::new() } else { vec![u32::MAX] };
            let path = split_path(indexes).map_or_else(malformed, |message| message.path);
            return Message { path, ..whole };
        }

        let may_be_tag = self.rest.first().is_some_and(|first| *first >= TAG_MIN);
        let indexed = split_path(self.rest);
        indexed.filter(|message| !may_be_tag || schema.has_message(&message.path)).unwrap_or(whole)
    }
}

fn split_key(bytes: &[u8]) -> Option<(SchemaKey, &[u8])> {
    match bytes.split_first()? {
        (&BY_ID, rest) => {
            let (id, rest) = rest.split_first_chunk()?;
            Some((SchemaKey::Id(i32::from_be_bytes(*id)), rest))
        }
        (&BY_GUID, rest) => {
            let (guid, rest) = rest.split_first_chunk()?;
            Some((SchemaKey::Guid(Guid(*guid)), rest))
        }
        _ => None,
    }
}

/// A count and the indexes. No index stands for the first message.
fn split_path(mut payload: &[u8]) -> Option<Message<'_>> {
    let count = take_index(&mut payload).filter(|count| *count as usize <= DEPTH_MAX)?;
    let path = (0..count).map(|_| take_index(&mut payload)).collect::<Option<_>>()?;
    Some(Message { path, payload })
}

/// A zigzag varint that is not negative.
fn take_index(bytes: &mut &[u8]) -> Option<u32> {
    let len = 1 + bytes.iter().take(4).position(|byte| byte & 0x80 == 0)?;
    let digits = bytes.split_off(..len)?;
    let zigzag = digits.iter().rev().fold(0, |sum, byte| sum << 7 | u32::from(byte & 0x7f));
    zigzag.is_multiple_of(2).then_some(zigzag / 2)
}

/// The bytes of a key or a value, as Confluent's serializers write them.
pub fn write(id: i32, format: Format, encoded: &Encoded) -> Vec<u8> {
    let mut bytes = vec![BY_ID];
    bytes.extend(id.to_be_bytes());

    if format == Format::Protobuf {
        let path: &[u32] = if encoded.message == [0] { &[] } else { &encoded.message };
        for number in [path.len() as u32].iter().chain(path) {
            let mut zigzag = u64::from(*number) * 2;
            while zigzag >= 0x80 {
                bytes.push(zigzag as u8 | 0x80);
                zigzag >>= 7;
            }
            bytes.push(zigzag as u8);
        }
    }
    bytes.extend(&encoded.payload);
    bytes
}

#[cfg(test)]
mod tests {
    use ottla_protocol::records::record::Header;

    use super::*;
    use crate::model::Strictness;

    fn protobuf() -> Schema {
        let text = "syntax = \"proto3\"; message Payment { int32 cents = 1; string card = 2; }";
        Schema::parse(Format::Protobuf, text, &[], Strictness::New).unwrap()
    }

    #[test]
    fn a_payload_without_indexes_is_the_first_message_whatever_its_values_are() {
        let schema = protobuf();
        for cents in 1..=127 {
            let payload = [&[8, cents][..], b"\x12\x04visa"].concat();
            let value = Some([b"\0\0\0\0\x07", &payload[..]].concat().into());
            let record = Record { value, ..Record::default() };

            let message = Frame::find(&record, Part::Value).unwrap().message(&schema);
            assert_eq!((message.path, message.payload), (Vec::new(), &payload[..]));
        }
    }

    #[test]
    fn the_path_of_a_message_is_read_as_it_was_written() {
        for (path, indexes) in
            [(vec![], &b"\0"[..]), (vec![1], b"\x02\x02"), (vec![0, 64], b"\x04\0\x80\x01")]
        {
            let encoded = Encoded { message: path.clone(), payload: b"x".to_vec() };
            let value = write(7, Format::Protobuf, &encoded);
            assert_eq!(value, [b"\0\0\0\0\x07", indexes, b"x"].concat());

            let record = Record { value: Some(value.into()), ..Record::default() };
            let frame = Frame::find(&record, Part::Value).unwrap();
            let message = frame.message(&protobuf());
            assert_eq!(
                (frame.schema, message.path, message.payload),
                (SchemaKey::Id(7), path, &b"x"[..])
            );
        }
    }

    #[test]
    fn a_header_goes_before_the_prefix() {
        let value = Some([&[1][..], &[9; 16], b"\x02\x02"].concat().into());
        let headers = vec![Header { key: "__value_schema_id".into(), value }].into();
        let record = Record { value: Some("\0\0\0\0\x07".into()), headers, ..Record::default() };

        let frame = Frame::find(&record, Part::Value).unwrap();
        let message = frame.message(&protobuf());
        assert_eq!(frame.schema, SchemaKey::Guid(Guid([9; 16])));
        assert_eq!((message.path, message.payload.len()), (vec![1], 5));
        assert!(Frame::find(&record, Part::Key).is_none());
    }
}
