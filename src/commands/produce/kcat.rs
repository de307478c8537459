//! Reads a record as `kcat -J` prints it.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use ottla_protocol::records::build::NewRecord;
use ottla_protocol::records::record::Header;
use serde::de::{self, IgnoredAny, Visitor};
use serde::{Deserialize, Deserializer};

use super::parse::Parsed;
use crate::position::now_ms;

const OWN_FIELDS: [&str; 4] = ["payload", "tstype", "ts", "broker"];

/// Unknown fields are refused: kcat adds some if it has decoded a record, whose bytes are then lost.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Envelope {
    #[serde(rename = "topic")]
    _topic: Option<IgnoredAny>,
    #[serde(rename = "offset")]
    _offset: Option<IgnoredAny>,
    #[serde(rename = "broker")]
    _broker: Option<IgnoredAny>,
    #[serde(rename = "tstype")]
    _timestamp_type: Option<IgnoredAny>,
    partition: Option<u32>,
    ts: Option<i64>,
    /// Names and values in turn.
    headers: Option<Vec<Option<RawString>>>,
    key: Option<RawString>,
    #[serde(deserialize_with = "Option::deserialize")]
    payload: Option<RawString>,
}

/// kcat writes bytes that are not UTF-8 into a string as they are.
struct RawString(Bytes);

struct RawStringVisitor;

impl Visitor<'_> for RawStringVisitor {
    type Value = RawString;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a string")
    }

    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<RawString, E> {
        Ok(RawString(Bytes::copy_from_slice(bytes)))
    }
}

impl<'de> Deserialize<'de> for RawString {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<RawString, D::Error> {
        from.deserialize_bytes(RawStringVisitor)
    }
}

/// Whether the object has a field that only kcat writes, and no `value`. It fails for bad JSON,
/// which has no form.
pub fn is_envelope(text: &[u8]) -> Result<bool, serde_json::Error> {
    let fields: BTreeMap<String, IgnoredAny> = serde_json::from_slice(text)?;
    Ok(!fields.contains_key("value") && OWN_FIELDS.iter().any(|name| fields.contains_key(*name)))
}

pub fn parse(text: &[u8]) -> Result<Parsed, serde_json::Error> {
    let envelope: Envelope = serde_json::from_slice(text)?;
    let bytes = |field: &Option<RawString>| field.as_ref().map(|RawString(bytes)| bytes.clone());

    let mut headers = Vec::new();
    for pair in envelope.headers.unwrap_or_default().chunks(2) {
        let [Some(RawString(name)), value] = pair else {
            return Err(de::Error::custom("kcat's headers are names and values in turn"));
        };
        headers.push(Header { key: name.clone(), value: bytes(value) });
    }

    let timestamp_ms = envelope.ts.filter(|&timestamp_ms| timestamp_ms >= 0);
    let record = NewRecord {
        timestamp_ms: timestamp_ms.unwrap_or_else(now_ms),
        key: bytes(&envelope.key),
        value: bytes(&envelope.payload),
        headers,
    };
    Ok(Parsed { record, partition: envelope.partition, has_own_timestamp: timestamp_ms.is_some() })
}
