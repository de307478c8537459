//! Ordinary batches are checked whole, and nothing passes that was not checked.

use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord};
use ottla_protocol::records::compression::Codec;
use serde_json::{Value, json};

use super::*;
use crate::Format;
use crate::content::Content;

/// librdkafka puts up to so many into a batch.
const RECORDS: usize = 10_000;
const PAYLOADS: SchemaRules =
    SchemaRules { key: None, value: Some(NameStrategy::Topic), mode: ValidationMode::Payload };

/// Of a compressed batch with these values.
fn report_of(rules: SchemaRules, format: Format, text: &str, payloads: &[&[u8]]) -> Report {
    let content = Content { format, text: text.to_owned(), ..Content::default() };
    let mut resolved = Resolved::new(content, Vec::new());
    resolved.subjects.insert("t-value".to_owned());
    let resolved = Arc::new(resolved);

    let options = BatchOptions { compression: Codec::Lz4.into(), ..BatchOptions::default() };
    let mut builder = BatchBuilder::new(options);
    for payload in payloads {
        let value = Some([&b"\0\0\0\0\x01"[..], payload].concat().into());
        builder.push(NewRecord { timestamp_ms: 0, key: None, value, headers: Vec::new() });
    }
    let batch = Batch::parse(&builder.build()).unwrap();

    check(&batch, "t", &rules, &mut |_| Lookup::Found(resolved.clone()))
}

#[track_caller]
fn assert_last_record_is_found(format: Format, text: &str, valid: &[u8], invalid: &[u8]) {
    let mut payloads = vec![valid; RECORDS - 1];
    payloads.push(invalid);

    let report = report_of(PAYLOADS, format, text, &payloads);
    assert_eq!((report.unchecked_count, report.violation_count), (0, 1), "{report:?}");
    assert_eq!(report.violations[0].index as usize, RECORDS - 1);
}

#[track_caller]
fn assert_union_is_checked(kinds: usize, branch: impl Fn(usize) -> Value, valid: &Value) {
    let text = json!({"oneOf": Vec::from_iter((0..kinds).map(branch))}).to_string();
    assert_last_record_is_found(Format::Json, &text, valid.to_string().as_bytes(), b"{}");
}

#[test]
fn a_full_batch_of_a_union_of_events_is_checked_whole() {
    let tagged = |kind| {
        json!({"type": "object", "required": ["id", "kind"], "additionalProperties": false,
            "properties": {"id": {"type": "integer"}, "kind": {"const": format!("kind-{kind}")}}})
    };
    assert_union_is_checked(24, tagged, &json!({"id": 1, "kind": "kind-1"}));

    let untagged = |kind| json!({"required": [format!("k{kind}")]});
    assert_union_is_checked(200, untagged, &json!({"k7": 1}));
}

#[test]
fn a_wrong_branch_is_left_before_the_part_that_all_branches_share() {
    let pattern = json!({"items": {"pattern": "^[a-z]+$"}});
    let extended = |kind| {
        json!({"allOf": [
            {"properties": {"labels": pattern}},
            {"properties": {"type": {"const": kind}}, "required": ["type"]},
        ]})
    };
    assert_union_is_checked(60, extended, &json!({"labels": vec!["a"; 20], "type": 7}));
}

#[test]
fn a_full_batch_that_compresses_well_is_checked_whole() {
    let fields = Vec::from_iter(
        (0..300).map(|field| json!({"name": format!("f{field}"), "type": ["null", "int"]})),
    );
    let sparse = json!({"type": "record", "name": "R", "fields": fields}).to_string();
    assert_last_record_is_found(Format::Avro, &sparse, &[0; 300], &[0; 299]);

    let nested = r#"syntax = "proto3"; message M { repeated M m = 1; }"#;
    let valid = [&b"\0"[..], &b"\x0a\0".repeat(100)].concat();
    assert_last_record_is_found(Format::Protobuf, nested, &valid, b"\0\x0a");
}

#[test]
fn what_the_budget_does_not_cover_is_not_clean() {
    let ten_thousand_nulls: &[u8] = b"\xa0\x9c\x01\0";
    let text = r#"{"type": "array", "items": "null"}"#;

    let report = report_of(PAYLOADS, Format::Avro, text, &[ten_thousand_nulls; 200]);
    assert!((1..200).contains(&report.unchecked_count) && !report.is_clean(), "{report:?}");
}

#[test]
fn a_record_without_a_verdict_is_a_violation_unless_the_topic_only_reports() {
    let names =
        SchemaRules { value: Some(NameStrategy::Record), mode: ValidationMode::Id, key: None };
    for (rules, format, text, reason) in [
        (PAYLOADS, Format::Json, r#"{"pattern": "^(?!x)"}"#, "looks ahead"),
        (PAYLOADS, Format::Json, r#"{"$ref": "other.json"}"#, "not among the references"),
        (PAYLOADS, Format::Json, r#"{"$schema": "urn:own"}"#, "is unknown"),
        (PAYLOADS, Format::Avro, "{", "cannot be parsed"),
        (names, Format::Avro, "{", "cannot be parsed"),
    ] {
        let refused = report_of(rules, format, text, &[br#""x""#]);
        assert!(refused.violations[0].why.contains(reason), "{refused:?}");

        let rules = SchemaRules { mode: ValidationMode::Report, ..rules };
        let counted = report_of(rules, format, text, &[br#""x""#]);
        assert_eq!((counted.unchecked_count, counted.violation_count), (1, 0), "{text}");
    }
}
