//! The parsers, printers and codecs of schemas, and the requests and records of the registry.

use ottla_base::types::Offset;
use ottla_coordinator::runtime::{Record as StoredRecord, StateMachine};
use ottla_coordinator::schemas::Registry;
use ottla_protocol::records::record::Record;
use ottla_schema::decoder::Decoder;
use ottla_schema::frame::{Frame, Part};
use ottla_schema::model::{Form, Policy, Roles, Selection, Strictness};
use ottla_schema::rest::{Call, Method};
use ottla_schema::{Format, Schema};

const ROLES: Roles<'_> = Roles { reader: "one", writer: "the other" };
const INTERNAL_TOPICS: [&str; 3] =
    ["__consumer_offsets", "__transaction_state", "__share_group_state"];

pub fn avro(data: &[u8]) {
    check_format(Format::Avro, data);
}

pub fn protobuf(data: &[u8]) {
    check_format(Format::Protobuf, data);
}

pub fn json_schema(data: &[u8]) {
    check_format(Format::Json, data);
}

/// A schema, and after a zero byte a payload, JSON or another schema.
fn check_format(format: Format, data: &[u8]) {
    let mut parts = data.splitn(2, |byte| *byte == 0);
    let text = String::from_utf8_lossy(parts.next().unwrap_or_default());
    let rest = parts.next().unwrap_or_default();
    let parse = |text: &str| Schema::parse(format, text, &[], Strictness::Stored);
    let Ok(schema) = parse(&text) else { return };

    for form in [Form::Normalized, Form::Serialized, Form::Pretty] {
        schema.text(form);
    }
    if Schema::parse(format, &text, &[], Strictness::New).is_ok() {
        let served = schema.text(Form::Served);
        let again =
            parse(&served).unwrap_or_else(|error| panic!("{served} is served, and {error}"));
        assert_eq!(again.text(Form::Served), served, "printing keeps the identity");
    }

    let value = Some([b"\0\0\0\0\x01", rest].concat().into());
    let record = Record { value, ..Record::default() };
    Frame::find(&record, Part::Value).expect("it has a prefix").message(&schema);

    let _ = schema.validate(rest, &[]);
    let mut json = Vec::new();
    if schema.decode(rest, &[], &Selection::All, &mut json).is_ok() {
        let _ = schema.encode(std::str::from_utf8(&json).expect("JSON is UTF-8"), None);
    }

    let rest = String::from_utf8_lossy(rest);
    if let Ok(encoded) = schema.encode(&rest, None) {
        schema.validate(&encoded.payload, &encoded.message).expect("what is encoded is valid");
    }
    if let Ok(other) = parse(&rest) {
        schema.cannot_read(&other, ROLES, Policy::Strict);
        schema.doubts(&other, ROLES);
    }
}

/// Lines: the target of a request, and then keys and values of records. The request's body is the last line.
pub fn registry(data: &[u8]) {
    let lines = Vec::from_iter(data.split(|byte| *byte == b'\n'));
    let mut registry = Registry::default();
    for (offset, pair) in (0..).zip(lines[1..].as_chunks::<2>().0) {
        let key = bytes::Bytes::copy_from_slice(pair[0]);
        let value = Some(bytes::Bytes::copy_from_slice(pair[1])).filter(|value| !value.is_empty());
        check_record(&Record { key: Some(key.clone()), value: value.clone(), ..Record::default() });
        registry
            .replay(Offset(offset), StoredRecord { key, value })
            .expect("it skips what it cannot read");
    }
    registry.size_bytes();

    let target = String::from_utf8_lossy(lines[0]).into_owned();
    let body = String::from_utf8_lossy(lines[lines.len() - 1]).into_owned();
    for method in [Method::Get, Method::Post, Method::Put, Method::Delete] {
        let _ = registry.read_offline(&Call::with_text(method, target.clone(), body.clone()));
    }
}

fn check_record(record: &Record) {
    for part in [Part::Key, Part::Value] {
        Frame::find(record, part);
        for topic in INTERNAL_TOPICS {
            let _ = Decoder::default().decode(topic, record, part, &Selection::All);
        }
    }
}
