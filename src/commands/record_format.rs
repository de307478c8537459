//! How `ottla consume` writes a record: by a format like that of kcat, or as JSON, which `ottla produce` reads back.

use base64::engine::general_purpose::{GeneralPurpose, NO_PAD, STANDARD};
use base64::{Engine, alphabet};
use bytes::Bytes;
use ottla_client::consumer::ConsumedRecord;
use serde::{Deserialize, Serialize};

use super::escape::{quoted, split_escape};

pub const HELP: &str = "\
Formats:
  %t topic   %p partition   %o offset   %T timestamp in milliseconds   %h headers
  %k key     %s value       %K %S their lengths, -1 for null           %% a percent sign
  \\n \\t \\r \\0 \\\\ and \\x7c are escapes, as in printf";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordFormat(Vec<Piece>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Piece {
    Plain(Vec<u8>),
    Field(char),
}

const FIELDS: &str = "tpoThksvKS";

impl RecordFormat {
    pub fn parse(text: &str) -> Result<RecordFormat, String> {
        let (mut pieces, mut plain) = (Vec::new(), Vec::new());
        let mut letters = text.chars();
        while let Some(letter) = letters.next() {
            match letter {
                '%' => match letters.next() {
                    Some('%') => plain.push(b'%'),
                    Some(field) if FIELDS.contains(field) => {
                        if !plain.is_empty() {
                            pieces.push(Piece::Plain(std::mem::take(&mut plain)));
                        }
                        pieces.push(Piece::Field(field));
                    }
                    other => {
                        let field = other.map(String::from).unwrap_or_default();
                        return Err(format!(
                            "unknown field %{field}: use %t %p %o %T %h %k %s %K %S or %%"
                        ));
                    }
                },
                '\\' => {
                    let unknown = r"unknown escape: use \n \t \r \0 \\ or \x and two hex digits";
                    let (byte, rest) = split_escape(letters.as_str()).ok_or(unknown)?;
                    plain.push(byte);
                    letters = rest.chars();
                }
                letter => plain.extend(letter.encode_utf8(&mut [0; 4]).bytes()),
            }
        }
        if !plain.is_empty() {
            pieces.push(Piece::Plain(plain));
        }
        Ok(RecordFormat(pieces))
    }

    pub fn write(&self, record: &ConsumedRecord, out: &mut Vec<u8>) {
        let length = |bytes: Option<&[u8]>| bytes.map_or(-1, |bytes| bytes.len() as i64);
        let (key, value) = (record.record.key.as_deref(), record.record.value.as_deref());
        for piece in &self.0 {
            match piece {
                Piece::Plain(bytes) => out.extend_from_slice(bytes),
                Piece::Field('t') => out.extend_from_slice(record.topic.as_bytes()),
                Piece::Field('p') => write_number(out, record.partition.into()),
                Piece::Field('o') => write_number(out, record.offset.0),
                Piece::Field('T') => write_number(out, record.timestamp_ms),
                Piece::Field('K') => write_number(out, length(key)),
                Piece::Field('S') => write_number(out, length(value)),
                Piece::Field('k') => out.extend_from_slice(key.unwrap_or_default()),
                Piece::Field('h') => write_headers(record, out),
                Piece::Field(_) => out.extend_from_slice(value.unwrap_or_default()),
            }
        }
    }
}

fn write_number(out: &mut Vec<u8>, number: i64) {
    out.extend_from_slice(number.to_string().as_bytes());
}

/// `name=value,name=value`
fn write_headers(record: &ConsumedRecord, out: &mut Vec<u8>) {
    for (at, header) in record.record.headers.iter().enumerate() {
        if at > 0 {
            out.push(b',');
        }
        out.extend_from_slice(&header.key);
        out.push(b'=');
        out.extend_from_slice(header.value.as_deref().unwrap_or_default());
    }
}

#[derive(Serialize)]
pub struct JsonRecord<'a> {
    topic: &'a str,
    partition: u32,
    offset: i64,
    timestamp_ms: i64,
    key: Option<JsonBytes>,
    value: Option<JsonBytes>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    headers: Vec<(JsonBytes, Option<JsonBytes>)>,
}

/// Text is a string. Other bytes are an object, so that they cannot be confused with text.
#[derive(Deserialize, Serialize)]
#[serde(untagged, deny_unknown_fields)]
#[serde(expecting = r#"a key, value or header must be a string or {"base64":"..."}"#)]
pub enum JsonBytes {
    Text(String),
    Binary { base64: String },
}

impl JsonBytes {
    pub fn new(bytes: &[u8]) -> JsonBytes {
        match std::str::from_utf8(bytes) {
            Ok(text) => JsonBytes::Text(text.to_owned()),
            Err(_) => JsonBytes::Binary { base64: STANDARD.encode(bytes) },
        }
    }

    pub fn into_bytes(self) -> Result<Bytes, String> {
        match self {
            JsonBytes::Text(text) => Ok(text.into()),
            JsonBytes::Binary { base64 } => from_base64(&base64)
                .map(Bytes::from)
                .ok_or_else(|| format!("{} is not base64", quoted(&base64))),
        }
    }
}

impl<'a> JsonRecord<'a> {
    pub fn new(record: &'a ConsumedRecord) -> JsonRecord<'a> {
        let headers = record.record.headers.iter();
        JsonRecord {
            topic: &record.topic,
            partition: record.partition,
            offset: record.offset.0,
            timestamp_ms: record.timestamp_ms,
            key: record.record.key.as_deref().map(JsonBytes::new),
            value: record.record.value.as_deref().map(JsonBytes::new),
            headers: headers
                .map(|it| (JsonBytes::new(&it.key), it.value.as_deref().map(JsonBytes::new)))
                .collect(),
        }
    }
}

/// RFC 4648, with or without padding.
fn from_base64(text: &str) -> Option<Vec<u8>> {
    const LENIENT: GeneralPurpose =
        GeneralPurpose::new(&alphabet::STANDARD, NO_PAD.with_decode_allow_trailing_bits(true));

    let digits = text.strip_suffix("==").or(text.strip_suffix('=')).unwrap_or(text);
    LENIENT.decode(digits).ok()
}

#[cfg(test)]
mod tests {
    use ottla_base::types::{Offset, TopicId};
    use ottla_protocol::records::record::{Header, Record};

    use super::*;

    fn record(key: Option<&'static [u8]>) -> ConsumedRecord {
        let header =
            Header { key: Bytes::from_static(b"a"), value: Some(Bytes::from_static(b"b")) };
        ConsumedRecord {
            topic: "t".into(),
            topic_id: TopicId::ZERO,
            partition: 3,
            offset: Offset(42),
            timestamp_ms: 7,
            record: Record {
                key: key.map(Bytes::from_static),
                value: Some(Bytes::from_static(b"v")),
                headers: vec![header].into(),
                ..Record::default()
            },
        }
    }

    #[test]
    fn a_format_names_the_parts_of_a_record() {
        let written = |format: &str| {
            let mut out = Vec::new();
            RecordFormat::parse(format).unwrap().write(&record(None), &mut out);
            String::from_utf8(out).unwrap()
        };
        assert_eq!(
            written(r"%t[%p]@%o %T %k:%s %K %S %h\t100%%\x7c\n"),
            "t[3]@42 7 :v -1 1 a=b\t100%|\n"
        );
        for wrong in ["%", "%q", r"\", r"\q", r"\xzz"] {
            assert!(RecordFormat::parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn json_keeps_every_byte() {
        let text = |key| serde_json::to_string(&JsonRecord::new(&record(key))).unwrap();
        let expected = r#"{"topic":"t","partition":3,"offset":42,"timestamp_ms":7,"key":"ü","value":"v","headers":[["a","b"]]}"#;
        assert_eq!(text(Some("ü".as_bytes())), expected);
        assert!(text(Some(b"\xff\x00")).contains(r#""key":{"base64":"/wA="}"#));
        assert!(text(None).contains(r#""key":null"#));
    }

    #[test]
    fn base64_is_read_back() {
        let all: Vec<u8> = (0..=255).rev().collect();
        for length in 0..=all.len() {
            assert_eq!(from_base64(&STANDARD.encode(&all[..length])).unwrap(), all[..length]);
        }
        for lax in ["YQ", "YQ=", "YR=="] {
            assert_eq!(from_base64(lax).unwrap(), b"a", "{lax}");
        }
        for wrong in ["Y", "YQ=a", "Y Q==", "YQ===", "ü"] {
            assert_eq!(from_base64(wrong), None, "{wrong}");
        }
    }
}
