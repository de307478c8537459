//! Keys and values as JSON, for people and for filters: those with a schema, integers, and those of internal topics.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::content::{Resolved, SchemaKey};
use super::frame::{Frame, Part};
use super::model::{Invalid, Selection};
use super::{Format, internal};
use crate::protocol::layouts::layouts_of;
use crate::protocol::records::record::Record;

/// Beyond these a decoder forgets all schemas, and asks for them again.
const SCHEMAS_MAX: usize = 10_000;
const SCHEMA_BYTES_MAX: usize = 64 << 20;

/// `None`: the registry does not have it.
pub type Source = Option<Arc<Resolved>>;

#[derive(Default)]
pub struct Decoder {
    schemas: BTreeMap<SchemaKey, Source>,
    bytes: usize,
    /// Of the schema that was added last, so that the key and the value of one record stay together.
    last: Option<SchemaKey>,
}

/// The caller must `add` this schema, and call again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Missing(pub SchemaKey);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decoded {
    /// Compact, and valid UTF-8.
    pub json: Vec<u8>,
    pub origin: Origin,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    Schema(Format, SchemaKey),
    Integer,
    InternalTopic,
}

/// What a filter reads of each record. `None`: nothing of that part.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wanted {
    pub key: Option<Selection>,
    pub value: Option<Selection>,
}

impl Decoder {
    pub fn add(&mut self, key: SchemaKey, schema: Source) {
        if self.schemas.len() >= SCHEMAS_MAX || self.bytes >= SCHEMA_BYTES_MAX {
            self.schemas.retain(|own, _| Some(*own) == self.last);
            self.bytes = 0;
        }

        if let Some(resolved) = schema.as_ref().filter(|resolved| resolved.schema().is_ok()) {
            self.bytes += resolved.size_bytes();
        }
        self.schemas.insert(key, schema);
        self.last = Some(key);
    }

    /// Why a frame was not decoded.
    pub fn explain(&self, frame: &Frame<'_>) -> String {
        let key = frame.schema;
        let resolved = self.schemas.get(&key).and_then(Option::as_ref);
        match resolved.and_then(|resolved| by_schema(resolved, frame, &Selection::All).err()) {
            Some(error) => format!("it does not fit schema {key}: {error}"),
            None => format!("the registry has no schema {key}"),
        }
    }

    /// `None` if the bytes are to be shown as they are.
    pub fn decode(
        &self,
        topic: &str,
        record: &Record,
        part: Part,
        selection: &Selection,
    ) -> Result<Option<Decoded>, Missing> {
        let Some(bytes) = part.of(record) else { return Ok(None) };
        if let Some(layouts) = layouts_of(topic) {
            let json = internal::decode(layouts, record, part);
            return Ok(json.map(|json| Decoded { json, origin: Origin::InternalTopic }));
        }

        if let Some(frame) = Frame::find(record, part).filter(Frame::may_have_schema)
            && let Some(resolved) = self.schemas.get(&frame.schema).ok_or(Missing(frame.schema))?
            && let Ok(json) = by_schema(resolved, &frame, selection)
        {
            let origin = Origin::Schema(resolved.content.format, frame.schema);
            return Ok(Some(Decoded { json, origin }));
        }
        Ok(integer(bytes)
            .map(|number| Decoded { json: number.to_string().into(), origin: Origin::Integer }))
    }

    /// The record as a filter should see it. `None` if that is the record itself.
    pub fn for_filter(
        &self,
        topic: &str,
        record: &Record,
        wanted: &Wanted,
    ) -> Result<Option<Record>, Missing> {
        let decode = |part, selection: &Option<Selection>| match selection {
            Some(selection) => self.decode(topic, record, part, selection),
            None => Ok(None),
        };
        let key = decode(Part::Key, &wanted.key)?;
        let value = decode(Part::Value, &wanted.value)?;
        if key.is_none() && value.is_none() {
            return Ok(None);
        }

        Ok(Some(with_decoded(record, key, value)))
    }
}

/// A key that is a string loses its quotes, as if it had been written as text.
pub fn with_decoded(record: &Record, key: Option<Decoded>, value: Option<Decoded>) -> Record {
    let text = |key: Decoded| {
        serde_json::from_slice::<String>(&key.json).map_or(key.json.into(), Bytes::from)
    };
    Record {
        key: key.map(text).or_else(|| record.key.clone()),
        value: value.map(|value| value.json.into()).or_else(|| record.value.clone()),
        headers: record.headers.clone(),
        ..*record
    }
}

impl Origin {
    /// For people.
    pub fn label(self) -> String {
        match self {
            Origin::Schema(Format::Avro, key) => format!("Avro schema {key}"),
            Origin::Schema(Format::Protobuf, key) => format!("Protobuf schema {key}"),
            Origin::Schema(Format::Json, key) => format!("JSON schema {key}"),
            Origin::Integer => "big-endian integer".to_owned(),
            Origin::InternalTopic => "internal record".to_owned(),
        }
    }
}

fn by_schema(
    resolved: &Resolved,
    frame: &Frame<'_>,
    selection: &Selection,
) -> Result<Vec<u8>, Invalid> {
    let schema = resolved.schema()?;
    let message = frame.message(schema);

    let mut json = Vec::with_capacity(64);
    schema.decode(message.payload, &message.path, selection, &mut json).map(|()| json)
}

/// As Java's serializers write them. No text begins with one of these two bytes.
fn integer(bytes: &[u8]) -> Option<i64> {
    if !matches!(bytes.first(), Some(0x00 | 0xff)) {
        return None;
    }
    let long = bytes.try_into().map(i64::from_be_bytes);
    long.or_else(|_| bytes.try_into().map(|int| i32::from_be_bytes(int).into())).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::content::Content;

    fn shown(decoder: &Decoder, value: &'static [u8]) -> Result<Option<String>, Missing> {
        let record = Record { value: Some(Bytes::from_static(value)), ..Record::default() };
        let decoded = decoder.decode("orders", &record, Part::Value, &Selection::All)?;
        Ok(decoded.map(|decoded| String::from_utf8(decoded.json).unwrap()))
    }

    #[test]
    fn a_schema_counts_only_if_the_payload_ends_exactly() {
        let mut decoder = Decoder::default();
        assert_eq!(shown(&decoder, b"\0\0\0\0\x01\x04ab"), Err(Missing(SchemaKey::Id(1))));

        let content = Content { text: "\"string\"".into(), ..Content::default() };
        decoder.add(SchemaKey::Id(1), Some(Arc::new(Resolved::new(content, Vec::new()))));
        assert_eq!(shown(&decoder, b"\0\0\0\0\x01\x04ab"), Ok(Some("\"ab\"".into())));
        assert_eq!(shown(&decoder, b"\0\0\0\0\x01\0\0\x01"), Ok(Some("16777217".into())));
        assert_eq!(shown(&decoder, b"\0\0\0\0\x01\x04abc"), Ok(None));
    }

    #[test]
    fn integers_need_no_registry_and_text_stays_text() {
        let decoder = Decoder::default();
        assert_eq!(shown(&decoder, b"\0\0\0\0\0\0\0\x29"), Ok(Some("41".into())));
        assert_eq!(shown(&decoder, b"\xff\xff\xff\xfe"), Ok(Some("-2".into())));
        assert_eq!(shown(&decoder, b"1234"), Ok(None));
    }
}
