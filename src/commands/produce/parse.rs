//! Makes a record of one piece of the input: a value, a key and a value, or an object of `consume --json`.

use std::sync::Arc;

use bytes::Bytes;
use ottla_admin::schemas::Encoder;
use ottla_protocol::records::build::NewRecord;
use ottla_protocol::records::record::Header;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};

use super::input::find;
use super::kcat;
use crate::escape::quoted;
use crate::position::now_ms;
use crate::record_format::JsonBytes;

#[derive(Clone, Debug, Default)]
pub struct Parser {
    pub is_json: bool,
    /// The key of all records.
    pub key: Option<Bytes>,
    /// Not empty.
    pub key_delimiter: Option<Vec<u8>>,
    /// Added to each record.
    pub headers: Vec<Header>,
    pub empty_is_null: bool,
    pub key_encoder: Option<Arc<Encoder>>,
    pub value_encoder: Option<Arc<Encoder>>,
}

#[derive(Debug)]
pub struct Parsed {
    pub record: NewRecord,
    /// The partition that the record was read from.
    pub partition: Option<u32>,
    /// Whether the input gave the timestamp. Otherwise it is the present time.
    pub has_own_timestamp: bool,
}

/// Unknown fields are refused, and `value` is required. Otherwise any other JSON would become tombstones.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonInput {
    #[serde(rename = "topic")]
    _topic: Option<IgnoredAny>,
    #[serde(rename = "offset")]
    _offset: Option<IgnoredAny>,
    #[serde(rename = "decoded_key")]
    _decoded_key: Option<IgnoredAny>,
    #[serde(rename = "decoded_value")]
    _decoded_value: Option<IgnoredAny>,
    partition: Option<u32>,
    timestamp_ms: Option<i64>,
    key: Option<JsonBytes>,
    #[serde(deserialize_with = "required")]
    value: Option<JsonBytes>,
    headers: Option<Vec<(JsonBytes, Option<JsonBytes>)>>,
}

fn required<'de, D: Deserializer<'de>>(from: D) -> Result<Option<JsonBytes>, D::Error> {
    Option::deserialize(from)
}

impl Parser {
    /// Whether a piece of text is no record. With `--null` an empty line is a tombstone.
    pub fn is_blank(&self, piece: &[u8]) -> bool {
        if self.is_json {
            return piece.trim_ascii().is_empty();
        }
        match &self.key_delimiter {
            Some(delimiter) => piece.trim_ascii().is_empty() && find(piece, delimiter).is_none(),
            None if self.value_encoder.is_some() && !self.empty_is_null => {
                piece.trim_ascii().is_empty()
            }
            None => piece.is_empty() && !self.empty_is_null,
        }
    }

    pub fn parse(&self, piece: Bytes) -> Result<Parsed, String> {
        let mut parsed =
            if self.is_json { self.parse_json(&piece) } else { self.parse_text(piece) }?;
        let NewRecord { key, value, .. } = &mut parsed.record;
        for (part, encoder) in [(key, &self.key_encoder), (value, &self.value_encoder)] {
            if let Some((json, encoder)) = part.as_mut().zip(encoder.as_ref()) {
                *json = encoder.encode(json).map_err(|error| error.0)?;
            }
        }
        Ok(parsed)
    }

    fn parse_text(&self, mut value: Bytes) -> Result<Parsed, String> {
        let mut key = self.key.clone();
        if let Some(delimiter) = &self.key_delimiter {
            let at = find(&value, delimiter).ok_or_else(|| {
                format!("there is no key delimiter {} in {}", quoted(delimiter), quoted(&value))
            })?;
            key = Some(value.split_to(at));
            value = value.split_off(delimiter.len());
        }
        let value = (!(self.empty_is_null && value.is_empty())).then_some(value);
        let headers = self.headers.clone();
        let record = NewRecord { timestamp_ms: now_ms(), key, value, headers };
        Ok(Parsed { record, partition: None, has_own_timestamp: false })
    }

    fn parse_json(&self, text: &[u8]) -> Result<Parsed, String> {
        let expected = r#"--input json takes one object a line, such as {"key":"k","value":"v"}"#;
        // Serde would read an array as the fields in their order.
        if !text.trim_ascii_start().starts_with(b"{") {
            return Err(format!("{} is not a JSON object. {expected}", quoted(text)));
        }

        // The caller names the line.
        let explain = |error: serde_json::Error| {
            format!(
                "{}. {expected}",
                error.to_string().replace(" at line 1 column ", " at column ")
            )
        };
        let input: JsonInput = match serde_json::from_slice(text) {
            Ok(input) => input,
            Err(_) if kcat::is_envelope(text).map_err(explain)? => {
                let mut parsed = kcat::parse(text).map_err(explain)?;
                parsed.record.headers.extend(self.headers.iter().cloned());
                return Ok(parsed);
            }
            Err(error) => return Err(explain(error)),
        };

        let bytes = |field: Option<JsonBytes>| field.map(JsonBytes::into_bytes).transpose();
        let mut headers = Vec::new();
        for (key, value) in input.headers.unwrap_or_default() {
            headers.push(Header { key: key.into_bytes()?, value: bytes(value)? });
        }
        headers.extend(self.headers.iter().cloned());
        let record = NewRecord {
            timestamp_ms: input.timestamp_ms.unwrap_or_else(now_ms),
            key: bytes(input.key)?,
            value: bytes(input.value)?,
            headers,
        };
        let has_own_timestamp = input.timestamp_ms.is_some();
        Ok(Parsed { record, partition: input.partition, has_own_timestamp })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dump_of_kcat_keeps_its_bytes_and_nulls() {
        let parser = Parser { is_json: true, ..Parser::default() };
        let start = br#"{"partition":2,"tstype":"create","ts":7,"headers":["a",null],"payload":null,"key":"\u0001"#;
        let Parsed { record, partition, .. } =
            parser.parse([&start[..], &b"\xff\"}"[..]].concat().into()).unwrap();

        assert_eq!((partition, record.timestamp_ms, record.value), (Some(2), 7, None));
        assert_eq!(record.key, Some(Bytes::from_static(b"\x01\xff")));
        assert!(record.headers[0].key == "a" && record.headers[0].value.is_none());
    }

    #[test]
    fn json_that_is_not_a_record_is_refused_with_its_cause() {
        let parser = Parser { is_json: true, ..Parser::default() };
        for (text, cause) in [
            (r#"{"key":"k"}"#, "missing field `value`"),
            (r#"{"value":"v","payload":"p"}"#, "unknown field `payload`"),
            (r#"{"value":{"id":1}}"#, "must be a string"),
            (r#"{"value":{"base64":"YQ==","id":1}}"#, "must be a string"),
            (r#"{"value":7}"#, "must be a string"),
            (r#"{"value":{"base64":"a"}}"#, "'a' is not base64"),
            (r#"{"value":"a"} {"value":"b"}"#, "trailing characters at column 15"),
            (r#"{"payload":"p","value_schema_id":1}"#, "unknown field `value_schema_id`"),
            (r#"{"payload":"p","headers":["a"]}"#, "in turn"),
            (r#"{"tstype":"create","payload":"cut o"#, "EOF while parsing a string"),
            (r#"{"tstype":"create","key":"k"}"#, "missing field `payload`"),
            ("{", "one object a line"),
            (r#"[null,null,0,0,"k","v",null]"#, "not a JSON object"),
        ] {
            let said = parser.parse(Bytes::from(text)).unwrap_err();
            assert!(said.contains(cause), "{text}: {said}");
        }
    }
}
