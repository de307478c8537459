//! Keys and values as JSON, for people and for filters: those with a schema, integers, and those of internal topics.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use ottla_protocol::layouts::layouts_of;
use ottla_protocol::records::record::Record;

use super::branches::{Branches, RecordBranches};
use super::content::{Resolved, SchemaKey};
use super::frame::{Frame, Part};
use super::model::{Invalid, Selection};
use super::{Format, internal};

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
    /// About the first key or value that could be read in two ways.
    first_guess: OnceLock<String>,
}

/// The caller must `add` this schema, and call again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Missing(pub SchemaKey);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decoded {
    /// Compact, and valid UTF-8.
    pub json: Vec<u8>,
    pub origin: Origin,
    pub branches: Branches,
}

/// A record as a filter sees it.
pub struct Visible {
    pub record: Record,
    pub branches: RecordBranches,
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

/// What a schema has to do with the topic of a record that fits it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Claim {
    OfTopic,
    /// Its subject is the name of its record, so any topic may use it.
    OfAnyTopic,
    None,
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
            return Ok(json.map(|json| Decoded::without_branches(json, Origin::InternalTopic)));
        }

        let as_integer =
            |number: i64| Decoded::without_branches(number.to_string().into(), Origin::Integer);
        let Some(frame) = Frame::find(record, part).filter(Frame::may_have_schema) else {
            return Ok(integer(bytes).map(as_integer));
        };

        let key = frame.schema;
        let resolved = self.schemas.get(&key).ok_or(Missing(key))?.as_deref();
        let decoded = resolved.and_then(|resolved| by_schema(resolved, &frame, selection).ok());

        // Eight bytes are also a long, and then only the subjects of the schema can decide.
        let Some(number) = integer(bytes).filter(|_| !frame.is_in_header()) else {
            return Ok(decoded);
        };
        let claim = resolved
            .filter(|_| decoded.is_some())
            .map_or(Claim::None, |resolved| claim(resolved, &frame, topic, part));
        if claim != Claim::OfTopic {
            self.first_guess.get_or_init(|| guess(claim, topic, part, key));
        }
        Ok(if claim == Claim::None { Some(as_integer(number)) } else { decoded })
    }

    /// For a caller that shows no integers, so eight bytes that fit their schema are not ambiguous.
    pub fn decode_by_schema(&self, record: &Record, part: Part) -> Option<Decoded> {
        let frame = Frame::find(record, part).filter(Frame::may_have_schema)?;
        let resolved = self.schemas.get(&frame.schema)?.as_deref()?;
        by_schema(resolved, &frame, &Selection::All).ok()
    }

    /// A warning, once bytes have been shown in one of two possible ways.
    pub fn first_guess(&self) -> Option<&str> {
        self.first_guess.get().map(String::as_str)
    }

    /// The record as a filter should see it. `None` if that is the record itself.
    pub fn for_filter(
        &self,
        topic: &str,
        record: &Record,
        wanted: &Wanted,
    ) -> Result<Option<Visible>, Missing> {
        let decode = |part, selection: &Option<Selection>| match selection {
            Some(selection) => self.decode(topic, record, part, selection),
            None => Ok(None),
        };
        let mut key = decode(Part::Key, &wanted.key)?;
        let mut value = decode(Part::Value, &wanted.value)?;
        if key.is_none() && value.is_none() {
            return Ok(None);
        }

        let take = |part: &mut Option<Decoded>| {
            part.as_mut().map(|decoded| std::mem::take(&mut decoded.branches)).unwrap_or_default()
        };
        let branches = RecordBranches { key: take(&mut key), value: take(&mut value) };
        Ok(Some(Visible { record: with_decoded(record, key, value), branches }))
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

impl Decoded {
    fn without_branches(json: Vec<u8>, origin: Origin) -> Decoded {
        Decoded { json, origin, branches: Branches::default() }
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

fn claim(resolved: &Resolved, frame: &Frame<'_>, topic: &str, part: Part) -> Claim {
    let has = |subject: String| resolved.subjects.contains(&subject);
    if has(format!("{topic}-{}", part.name())) {
        return Claim::OfTopic;
    }

    match resolved.parsed().and_then(|schema| schema.record_name(&frame.message(schema).path)) {
        Some(name) if has(format!("{topic}-{name}")) => Claim::OfTopic,
        Some(name) if resolved.subjects.contains(&name) => Claim::OfAnyTopic,
        _ => Claim::None,
    }
}

fn guess(claim: Claim, topic: &str, part: Part, key: SchemaKey) -> String {
    let part = part.name();
    if claim == Claim::OfAnyTopic {
        return format!(
            "a {part} of eight bytes in {topic} is shown by schema {key}, as may others, but it could be an integer"
        );
    }
    format!(
        "a {part} of eight bytes in {topic} is shown as an integer, as may others, but it could name schema {key}: \
         the registry has no such schema under the subject {topic}-{part} that fits it"
    )
}

fn by_schema(
    resolved: &Resolved,
    frame: &Frame<'_>,
    selection: &Selection,
) -> Result<Decoded, Invalid> {
    let schema = resolved.schema()?;
    let message = frame.message(schema);

    let mut json = Vec::with_capacity(64);
    let branches = schema.decode(message.payload, &message.path, selection, &mut json)?;
    Ok(Decoded { json, origin: Origin::Schema(resolved.content.format, frame.schema), branches })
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
    use crate::content::Content;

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
        let mut resolved = Resolved::new(content, Vec::new());
        resolved.subjects.insert("orders-value".to_owned());
        decoder.add(SchemaKey::Id(1), Some(Arc::new(resolved)));
        assert_eq!(shown(&decoder, b"\0\0\0\0\x01\x04ab"), Ok(Some("\"ab\"".into())));
        assert_eq!(shown(&decoder, b"\0\0\0\0\x01\0\0\x01"), Ok(Some("16777217".into())));
        assert_eq!(shown(&decoder, b"\0\0\0\0\x01\x04abc"), Ok(None));
    }

    #[test]
    fn eight_bytes_are_a_record_only_by_a_schema_of_their_topic_and_a_guess_has_a_warning() {
        let record = r#"{"type":"record","name":"Key","fields":[{"name":"id","type":"int"}]}"#;
        for (subject, expected, is_guess) in [
            (Some("orders-value"), r#"{"id":100000}"#, false),
            (Some("orders-Key"), r#"{"id":100000}"#, false),
            (Some("Key"), r#"{"id":100000}"#, true),
            (Some("users-value"), "29399564", true),
            (None, "29399564", true),
        ] {
            let source = subject.map(|subject| {
                let content = Content { text: record.into(), ..Content::default() };
                let mut resolved = Resolved::new(content, Vec::new());
                resolved.subjects.insert(subject.to_owned());
                Arc::new(resolved)
            });
            let mut decoder = Decoder::default();
            decoder.add(SchemaKey::Id(1), source);

            assert_eq!(shown(&decoder, b"\0\0\0\0\x01\xc0\x9a\x0c"), Ok(Some(expected.into())));
            assert_eq!(decoder.first_guess().is_some(), is_guess, "{subject:?}");
        }
    }

    #[test]
    fn integers_need_no_registry_and_text_stays_text() {
        let decoder = Decoder::default();
        assert_eq!(shown(&decoder, b"\0\0\0\0\0\0\0\x29"), Ok(Some("41".into())));
        assert_eq!(shown(&decoder, b"\xff\xff\xff\xfe"), Ok(Some("-2".into())));
        assert_eq!(shown(&decoder, b"1234"), Ok(None));
    }
}
