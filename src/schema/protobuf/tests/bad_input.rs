//! Deep, huge and mutated schemas and records. A test's thread has a stack of 2 MB.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed, TestRunner};

use super::*;
use crate::json::{Comments, Json};
use crate::model::{DEPTH_MAX, Form, IMPORTS_MAX};
use crate::protobuf::NESTING_MAX;
use crate::protobuf::wire::Raw;

fn wrapped(number: u32, body: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    Raw::Bytes(body).write(number, &mut bytes);
    bytes
}

fn nested(number: u32, levels: usize) -> Vec<u8> {
    (0..levels).fold(Vec::new(), |body, _| wrapped(number, &body))
}

/// Calls `check` with copies of `pieces` in which some are replaced by one of `others`, or removed.
fn mutate(pieces: &[&[u8]], others: &[&[u8]], cases: u32, check: &dyn Fn(&[u8])) {
    let config = Config {
        cases,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..Config::default()
    };
    let edits = prop::collection::vec((0..pieces.len(), 0..=others.len()), 1..3);
    let outcome = TestRunner::new(config).run(&edits, |edits| {
        let mut mutated = pieces.to_vec();
        for (place, other) in edits {
            mutated[place] = others.get(other).copied().unwrap_or_default();
        }
        check(&mutated.concat());
        Ok(())
    });
    outcome.unwrap();
}

fn mutate_bytes(bytes: &[u8], cases: u32, check: &dyn Fn(&[u8])) {
    let others: Vec<u8> = (0..64).chain([b'a', b'Z', 0x80, 0xff]).collect();
    mutate(
        &bytes.chunks(1).collect::<Vec<_>>(),
        &others.chunks(1).collect::<Vec<_>>(),
        cases,
        check,
    );
}

fn assert_refused_or_stable(text: &str) {
    let Ok(schema) = Protobuf::parse(text, &[], Strictness::New) else {
        _ = Protobuf::parse(text, &[], Strictness::Stored);
        return;
    };
    assert_eq!(parse(&schema.text(Form::Served)).text(Form::Served), schema.text(Form::Served));
    assert_eq!(parse(&schema.text(Form::Serialized)).text(Form::Served), schema.text(Form::Served));
    assert_eq!(
        parse(&schema.text(Form::Normalized)).text(Form::Normalized),
        schema.text(Form::Normalized)
    );
}

#[test]
fn a_mutated_schema_is_refused_or_keeps_its_text_when_printed_and_parsed() {
    // Linking descriptor.proto is slow without optimisation, so its user gets fewer cases.
    for (text, cases) in [(ORDER, 50), (LEGACY, 10)] {
        let words: Vec<&[u8]> = text.split_inclusive([' ', '\n']).map(str::as_bytes).collect();
        mutate(&words, &words, cases, &|text| {
            assert_refused_or_stable(str::from_utf8(text).unwrap())
        });

        let descriptor = STANDARD.decode(parse(text).text(Form::Serialized)).unwrap();
        mutate_bytes(&descriptor, cases, &|bytes| {
            assert_refused_or_stable(&STANDARD.encode(bytes))
        });
    }
}

#[test]
fn a_mutated_record_is_refused_or_gives_json_that_encodes_the_same_values() {
    let order = r#"{"total":1,"steps":[1,2],"items":{"1":{"parent":{"card":"a"}}},"at":"2030-01-01T00:00:00.1Z"}"#;
    for [text, json] in
        [[ORDER, order], [LEGACY, r#"{"id":1,"line":[{"text":"YQ"}],"next":{"id":2},"[extra]":1}"#]]
    {
        let schema = parse(text);
        mutate_bytes(&schema.encode(json, None).unwrap().payload, 500, &|payload| {
            let decoded = decode(&schema, payload);
            assert!(decoded.iter().all(|json| Json::parse(json, Comments::Refused).is_ok()));
            if schema.validate(payload, &[]).is_ok() {
                let again = schema.encode(decoded.as_ref().unwrap(), None).unwrap();
                assert_eq!(decode(&schema, &again.payload), decoded);
            }
        });
    }
}

#[test]
fn deep_schemas_are_refused_beyond_the_limit() {
    let messages =
        |levels: usize| "message M {".repeat(levels) + "map<bool, M> m = 1;" + &"}".repeat(levels);
    assert_refused_or_stable(&parse(&proto3(&messages(NESTING_MAX))).text(Form::Served));
    assert!(refusal(&proto3(&messages(2_000))).contains("31"));
    assert!(refusal(&STANDARD.encode(wrapped(4, &nested(3, 2_000)))).contains("31 levels"));

    let option = |value: String| {
        proto3(&format!(
            "import \"google/protobuf/descriptor.proto\"; message M {{ M m = 1; }}
             extend google.protobuf.FileOptions {{ M o = 5000; }} option (o){value};"
        ))
    };
    let braces =
        |levels: usize| format!(" = {{ {}{} }}", "m <".repeat(levels - 1), ">".repeat(levels - 1));
    let deepest = parse(&option(braces(32)));
    assert!(refusal(&option(braces(2_000))).contains("32 levels"));
    assert!(refusal(&option(".m".repeat(400) + " = {}")).contains("32 levels"));

    let mut descriptor = STANDARD.decode(deepest.text(Form::Serialized)).unwrap();
    descriptor.extend(wrapped(8, &wrapped(5000, &nested(1, 2_000))));
    assert!(refusal(&STANDARD.encode(descriptor)).contains("levels"));
}

#[test]
fn schemas_that_would_multiply_in_memory_are_refused() {
    assert!(
        refusal(&format!("message M {{ reserved {}1; }}", "1,".repeat(100_000))).contains("50000")
    );
    assert!(refusal(&STANDARD.encode(b"\x22\x00".repeat(100_001))).contains("50000"));
    assert!(refusal(&format!("extend {}a {{}}", "a . ".repeat(1_000))).contains("512 bytes"));
    assert!(refusal(&format!("package {}a;", "a.".repeat(40))).contains("32 parts"));

    let ranges = format!(
        "message M {{ extensions {}1 to 2 [a = \"{}\"]; }}",
        "1,".repeat(900),
        "a".repeat(10_000)
    );
    assert!(refusal(&ranges).contains("share their options"));
}

#[test]
fn long_strings_and_chains_of_imports_need_no_stack() {
    let letters = "é".repeat(10_000);
    assert!(
        parse(&format!("// {letters}\noption go_package = '{letters}';"))
            .text(Form::Served)
            .contains(&letters)
    );

    let text = |index: usize| {
        if index == 0 { ";".to_owned() } else { format!("import \"{}\";", index - 1) }
    };
    let imports: Vec<Import> =
        (0..IMPORTS_MAX).map(|index| import(&index.to_string(), &text(index))).collect();
    assert!(Protobuf::parse(&text(IMPORTS_MAX), &imports, Strictness::Stored).is_ok());
}

#[test]
fn a_name_in_a_descriptor_cannot_add_to_the_text() {
    assert!(
        refusal(&STANDARD.encode(wrapped(4, &wrapped(1, b"A {} message B"))))
            .contains("is no name")
    );
}

#[test]
fn deep_records_and_those_that_expand_are_refused() {
    let schema =
        parse(&proto3(&format!("message M {{ repeated M m = 1; bool {} = 2; }}", "a".repeat(500))));
    let deepest = decode(&schema, &nested(1, DEPTH_MAX - 1)).unwrap();
    assert_eq!(schema.encode(&deepest, None).unwrap().payload, nested(1, DEPTH_MAX - 1));
    assert!(
        schema.encode(&format!("{{\"m\":[{deepest}]}}"), None).unwrap_err().0.contains("64 levels")
    );
    assert!(decode(&schema, &nested(1, DEPTH_MAX)).unwrap_err().contains("64 levels"));
    assert!(decode(&schema, &[0x1b; 10_000]).unwrap_err().contains("64 levels"));

    assert!(
        decode(&schema, b"\x0a\xff\xff\xff\xff\x7f")
            .unwrap_err()
            .contains("announces 34359738367 bytes")
    );
    assert!(decode(&schema, &b"\x0a\x00".repeat(40_000)).unwrap_err().contains("bytes as JSON"));
}
