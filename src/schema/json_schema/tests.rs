//! Texts, drafts, references and records.

mod compatibility;
mod generated;
mod limits;

use serde_json::{Value, json};

use super::*;

const ROLES: Roles<'static> = Roles { reader: "the new schema", writer: "version 1" };
const DRAFT_2020: &str = "https://json-schema.org/draft/2020-12/schema";

fn parse(text: impl ToString) -> JsonSchema {
    JsonSchema::parse(&text.to_string(), &[], Strictness::New).unwrap()
}

fn refusal(text: impl ToString) -> String {
    JsonSchema::parse(&text.to_string(), &[], Strictness::New).unwrap_err().0
}

fn accepts(schema: &JsonSchema, record: impl ToString) -> bool {
    let validity = check(schema, record);
    assert_ne!(validity, Validity::Unchecked, "{}", schema.served);
    validity == Validity::Valid
}

fn check(schema: &JsonSchema, record: impl ToString) -> Validity {
    let text = record.to_string();
    schema.check(text.as_bytes(), &[], &mut Budget::for_bytes(text.len()))
}

fn violation(schema: &JsonSchema, record: impl ToString) -> String {
    schema.validate(record.to_string().as_bytes(), &[]).unwrap_err().0
}

fn import(name: &str, schema: Value) -> Import {
    Import { name: name.to_owned(), text: schema.to_string().into() }
}

#[test]
fn the_served_text_keeps_order_and_digits_and_the_normalized_one_is_sorted() {
    let schema = parse("\u{feff}{ \"title\": \"Order\",\r\n \"maximum\": 1.50 }");
    assert_eq!(schema.text(Form::Served), r#"{"title":"Order","maximum":1.50}"#);
    assert_eq!(schema.text(Form::Normalized), r#"{"maximum":1.50,"title":"Order"}"#);
    assert_eq!(schema.record_name(&[]).as_deref(), Some("Order"));
}

#[test]
fn each_draft_has_its_own_keywords_under_all_its_spellings() {
    let drafts = ["draft-04", "draft-06", "draft-07", "draft/2019-09", "draft/2020-12"];
    for (index, draft) in drafts.into_iter().enumerate() {
        for url in ["http://json-schema.org/D/schema#", "https://json-schema.org/D/schema"] {
            let schema = parse(json!({
                "$schema": url.replace('D', draft),
                "properties": {
                    "6": {"const": 1},
                    "7": {"if": {}, "then": {"type": "null"}},
                    "2019": {"$ref": "#/$defs/any", "type": "null"},
                    "2020": {"prefixItems": [{"type": "null"}]},
                },
                "$defs": {"any": {}},
            }));
            let refused = ["6", "7", "2019", "2020"]
                .into_iter()
                .filter(|name| !accepts(&schema, json!({*name: [2]})));
            assert_eq!(refused.count(), index, "{draft}");
        }
    }

    let old = parse(
        r#"{"$schema":"http://json-schema.org/draft-04/schema","minimum":1,"exclusiveMinimum":true}"#,
    );
    assert!(accepts(&old, 2) && !accepts(&old, 1));
}

#[test]
fn a_stored_schema_with_a_defect_prints_and_compares_and_says_why_it_cannot_validate() {
    let cases = [
        (json!({"pattern": "(a"}), "not a regular expression"),
        (
            json!({"properties": {"a": {"required": true}}}),
            r##"required at "#/properties/a" must be an array"##,
        ),
        (json!({"type": "text"}), "must name JSON types"),
        (json!({"minLength": -1}), "not negative"),
        (json!({"items": 3}), "must be an object"),
        (json!({"$ref": "#/definitions/missing"}), "not found"),
        (json!({"$ref": "#"}), "leads back to itself"),
    ];
    for (text, reason) in cases {
        assert!(refusal(&text).contains(reason), "{}", refusal(&text));

        let stored = JsonSchema::parse(&text.to_string(), &[], Strictness::Stored).unwrap();
        assert_eq!(stored.text(Form::Served), text.to_string());
        assert_eq!(stored.cannot_read(&stored, ROLES, Policy::Strict), []);
        assert!(stored.validation_gap().unwrap().contains(reason));
        assert_eq!(check(&stored, 1), Validity::Unchecked);
    }
}

#[test]
fn what_only_validation_needs_is_accepted_and_leaves_records_unchecked() {
    let cases = [
        (json!({"$schema": "http://example.com/self-describing/1-0-0#"}), "$schema"),
        (json!({"$ref": "https://example.com/name.json"}), "not among the references"),
        (json!({"$ref": "../missing.json#/a"}), "not among the references"),
        (json!({"pattern": "^(?!x)"}), "looks ahead"),
        (json!({"pattern": r"^\p{Alnum}+$"}), "not supported"),
        (json!({"pattern": r"\Q(a\E"}), "as Java does"),
        (json!({"pattern": r"^[\p{L} ]{1,255}$"}), "states"),
    ];
    for (text, reason) in cases {
        let schema = parse(&text);
        assert!(schema.validation_gap().unwrap().contains(reason), "{text}");
        assert_eq!(check(&schema, json!("a")), Validity::Unchecked, "{text}");
        assert!(violation(&schema, "no JSON").contains("not JSON"));
    }
}

#[test]
fn a_letter_beyond_ascii_does_not_leave_word_boundaries_unchecked() {
    let schema = parse(json!({"pattern": r"^\b\w+\B.$"}));
    assert!(accepts(&schema, json!("ab")));
    assert!(!accepts(&schema, json!("aé")));
}

#[test]
fn a_keyword_that_cannot_be_evaluated_decides_nothing() {
    let unknown = json!({"pattern": "(?=a)"});
    let schema = parse(json!({"$schema": DRAFT_2020, "properties": {
        "not": {"not": unknown},
        "any": {"anyOf": [unknown, {"maxLength": 1}]},
        "one": {"oneOf": [unknown, {"maxLength": 1}]},
        "if": {"if": unknown, "then": false},
        "names": {"patternProperties": {"(?=a)": {}}, "additionalProperties": false},
        "rest": {"anyOf": [{"properties": {"a": unknown}}, {}], "unevaluatedProperties": false},
        "count": {"type": "integer"},
    }}));

    for record in [
        json!({"not": "a"}),
        json!({"any": "ab"}),
        json!({"one": "a"}),
        json!({"if": "a"}),
        json!({"names": {"a": 1}}),
        json!({"rest": {"a": "a"}}),
    ] {
        assert_eq!(check(&schema, &record), Validity::Unchecked, "{record}");
    }
    assert!(accepts(&schema, json!({"any": "a", "count": 1})));
    assert!(!accepts(&schema, json!({"any": "ab", "count": "1"})));
}

#[test]
fn small_valid_records_are_checked_and_pass() {
    let countries = Vec::from_iter((0..250).map(|index| json!({"const": format!("C{index}")})));
    let cases = [
        (json!({"pattern": "^.{1,4000}$"}), json!("a".repeat(1_300)), json!("")),
        (json!({"items": {"oneOf": countries}}), json!(vec!["C7"; 300]), json!(["D"])),
        (json!({"pattern": r"^[\p{L} ]{1,50}$"}), json!("Zoë Ørsted"), json!("R2")),
        (json!({"multipleOf": 0.3}), json!(0.9), json!(0.4)),
        (json!({"format": "date"}), json!("2024-02-29"), json!("2023-02-29")),
    ];
    for (text, valid, invalid) in cases {
        let schema = parse(&text);
        assert!(accepts(&schema, valid) && !accepts(&schema, invalid), "{text}");
    }

    assert!(accepts(&parse(json!({"format": "iri"})), json!("https://bücher.example/")));
    assert!(accepts(&parse(json!({"format": "uri-template"})), json!("/orders{?page}")));
}

#[test]
fn references_resolve_through_imports_ids_and_anchors() {
    let imports = [
        import("money.json", json!({"definitions": {"a/b c": {"type": "integer"}}})),
        import("https://example.com/s/id.json", json!({"$id": "urn:id", "type": "string"})),
        import(
            "customer.json",
            json!({"properties": {"debt": {"$ref": "money.json#/definitions/a~1b%20c"}}}),
        ),
    ];
    for id in ["", "https://example.com/s/order.json", "urn:order"] {
        let text = json!({"$id": id, "definitions": {"x": {"$id": "#flag", "type": "boolean"}}, "properties": {
            "customer": {"$ref": "./customer.json"},
            "url": {"$ref": "https://example.com/s/id.json#"},
            "urn": {"$ref": "urn:id"},
            "#%/~ ": {"$ref": "#flag"},
        }});
        let schema = JsonSchema::parse(&text.to_string(), &imports, Strictness::New).unwrap();
        assert!(accepts(
            &schema,
            json!({"customer": {"debt": 1}, "url": "a", "urn": "b", "#%/~ ": true})
        ));
        for record in [
            json!({"customer": {"debt": ""}}),
            json!({"url": 1}),
            json!({"urn": 1}),
            json!({"#%/~ ": 1}),
        ] {
            assert!(!accepts(&schema, &record), "{record}");
        }
    }

    let meta = parse(json!({"$ref": "http://json-schema.org/draft-07/schema#"}));
    assert!(accepts(&meta, json!({"type": "string"})) && !accepts(&meta, json!({"type": 1})));
}

#[test]
fn a_dynamic_reference_leads_to_the_outermost_anchor() {
    let tree = json!({"$dynamicAnchor": "node", "properties": {"next": {"$dynamicRef": "#node"}}});
    let text = json!({"$schema": DRAFT_2020, "$dynamicAnchor": "node", "$ref": "tree", "unevaluatedProperties": false});
    let schema =
        JsonSchema::parse(&text.to_string(), &[import("tree", tree)], Strictness::New).unwrap();
    assert!(
        accepts(&schema, json!({"next": {"next": {}}}))
            && !accepts(&schema, json!({"next": {"other": 1}}))
    );
}

#[test]
fn no_name_is_resolved_through_a_file() {
    let path = std::env::temp_dir().join(format!("ottla-json-schema-{}.json", std::process::id()));
    std::fs::write(&path, json!({"$schema": DRAFT_2020}).to_string()).unwrap();
    let url = url::Url::from_file_path(&path).unwrap();

    // The file is one that boon's own loader would take.
    let is_loadable =
        boon::Compiler::new().compile(url.as_str(), &mut boon::Schemas::new()).is_ok();
    let texts = [
        json!({"$ref": url.as_str()}),
        json!({"$ref": path.to_str()}),
        json!({"$schema": url.as_str()}),
        json!({"$id": url.join("other.json").unwrap().as_str(), "items": {"$ref": path.file_name().unwrap().to_str()}}),
    ];
    let results = texts.map(|text| {
        let parsed = JsonSchema::parse(&text.to_string(), &[], Strictness::New);
        parsed.is_ok_and(|schema| schema.validation_gap().is_none())
    });
    std::fs::remove_file(&path).unwrap();

    assert!(is_loadable);
    assert_eq!(results, [false; 4]);
}

#[test]
fn decoding_checks_only_the_syntax_and_encoding_validates() {
    let schema = parse(json!({"type": "object"}));
    let mut json = Vec::new();
    schema
        .decode(
            b" [1.10, 18446744073709551617 ,\n\"a \\\" \\\\\" ] ",
            &[],
            &Selection::All,
            &mut json,
        )
        .unwrap();
    assert_eq!(json, br#"[1.10,18446744073709551617,"a \" \\"]"#);
    for payload in [&b""[..], b"{} 1", b"[1,]", b"\"\xff\""] {
        assert!(schema.decode(payload, &[], &Selection::All, &mut json).is_err());
    }

    assert_eq!(
        schema.encode("{ \"b\": 1.0, \"a\": 2 }", None).unwrap().payload,
        br#"{"b":1.0,"a":2}"#
    );
    assert!(schema.encode("[]", None).is_err());
}

#[test]
fn a_violation_names_its_first_place() {
    let schema = parse(
        json!({"$schema": DRAFT_2020, "allOf": [{}], "unevaluatedProperties": {"type": "null"}, "properties": {
            "lines": {"items": {"anyOf": [{"type": "null"}, {"type": "object", "required": ["sku"]}]}},
            "pair": {"prefixItems": [{}, {}], "items": {"type": "null"}},
            "tags": {"propertyNames": {"maxLength": 1}},
            "total": {"multipleOf": 0.01},
        }}),
    );
    let cases = [
        (json!({"lines": [null, {}, {}]}), r#"$.lines[1]: the required property "sku" is missing"#),
        (json!({"pair": [1, 2, null, 4]}), "$.pair[3]: the type must be null, and is number"),
        (json!({"tags": {"ab": 1}}), r#"$.tags: the name "ab" is not allowed"#),
        (json!({"total": 19.999}), "$.total: the number must be a multiple of 0.01"),
        (
            json!({"a b": 1, "c": 1, "d": 1, "e": 1, "f": 1}),
            r#"$["a b"]: the type must be null, and is number"#,
        ),
    ];
    for (record, expected) in cases {
        assert_eq!(
            violation(&schema, record),
            format!("the record does not match the schema at {expected}")
        );
    }
    assert!(accepts(&schema, json!({"total": 19.99})));
}
