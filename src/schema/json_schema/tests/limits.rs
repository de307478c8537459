//! Hostile schemas and records are refused by a limit, and ordinary large ones pass.

use serde_json::Map;

use super::*;

/// The definition `d0` refers to `d1`, and so on.
fn chain(length: usize, link: impl Fn(Value) -> Value, end: Value) -> Value {
    let reference = |index| json!({"$ref": format!("#/definitions/d{index}")});
    let mut definitions: Map<_, _> =
        (0..length).map(|index| (format!("d{index}"), link(reference(index + 1)))).collect();
    definitions.insert(format!("d{length}"), end);
    json!({"$ref": "#/definitions/d0", "definitions": definitions})
}

fn nested(depth: usize, open: &str, core: &str, close: &str) -> String {
    format!("{}{core}{}", open.repeat(depth), close.repeat(depth))
}

/// Threads have 2 MB. The rest is for the callers.
fn on_small_stack(test: impl FnOnce() + Send + 'static) {
    std::thread::Builder::new().stack_size(1_700_000).spawn(test).unwrap().join().unwrap();
}

#[test]
fn deep_cyclic_and_exponential_schemas_are_refused() {
    on_small_stack(|| {
        assert!(refusal(nested(65, r#"{"items":"#, "{}", "}")).contains("deeper than 64"));
        assert!(refusal(nested(255, r#"{"items":"#, "{}", "}")).contains("deeper than 64"));
        assert!(refusal("[".repeat(100_000)).contains("deeper"));
        assert!(refusal(json!({"anyOf": [{"not": {"$ref": "#"}}]})).contains("leads back"));
        assert!(refusal(chain(300, |next| next, json!({}))).contains("longer than 64"));
        assert!(
            refusal(chain(30, |next| json!({"oneOf": [next, next]}), json!({})))
                .contains("apply to one value")
        );
        assert!(
            refusal(format!(r#"{{"allOf":[{}true]}}"#, "0,".repeat(50_000)))
                .contains("50000 subschemas")
        );
        assert!(!accepts(&parse(format!(r#"{{"const":{}}}"#, nested(250, "[", "", "]"))), 1));
    });
}

#[test]
fn exploding_patterns_are_refused_and_costly_ones_are_not_evaluated() {
    assert!(refusal(json!({"pattern": "((a{999}){999}){999}"})).contains("states"));
    assert!(refusal(json!({"pattern": nested(100, "(", "a", ")")})).contains("nested"));

    let long = parse(json!({"pattern": r"\d".repeat(3_000)}));
    assert!(long.validation_gap().unwrap().contains("4096 bytes"));
    let many = Vec::from_iter((0..2_500).map(|index| json!({"pattern": format!("a{index}")})));
    assert!(parse(json!({"allOf": many})).validation_gap().unwrap().contains("states"));

    let slow = parse(json!({"pattern": "[ab]*a[ab]{2000}c"}));
    let counted = String::from_iter((0..2_000).map(|number| format!("{number:b}")));
    let never_repeating = counted.replace('0', "a").replace('1', "b");
    assert_eq!(check(&slow, json!(never_repeating)), Validity::Unchecked);
}

#[test]
fn the_deepest_validation_and_comparison_fit_the_stack() {
    on_small_stack(|| {
        let list = parse(json!({"type": "array", "items": {"$ref": "#"}}));
        assert!(violation(&list, nested(65, "[", "1", "]")).contains("deeper than 64"));
        assert!(
            violation(&list, nested(64, "[", "1", "]"))
                .contains("at $[0][0][0][0]…[0][0][0][0]: the type")
        );

        let union =
            parse(json!({"type": "object", "properties": {"a": {"oneOf": [{"$ref": "#"}]}}}));
        let record = |depth| nested(depth, r#"{"a":"#, "1", "}");
        assert!(violation(&union, record(64)).contains("does not match"));

        // The metaschema is reached at the greatest depth of our own walk.
        let mut text = chain(190, |next| json!({"items": next}), json!({}));
        text["definitions"]["d40"] = json!({"$ref": DRAFT_2020});
        for index in 0..40 {
            let link = text["definitions"][format!("d{index}")].take();
            text["definitions"][format!("d{index}")] =
                json!({"anyOf": [{"anyOf": [{"anyOf": [link]}]}]});
        }
        let meta = parse(text);
        let record = |depth| nested(40, "[", &nested(depth, r#"{"not":"#, "1", "}"), "]");
        assert!(violation(&meta, record(15)).contains("not a valid JSON Schema"));
        assert_eq!(check(&meta, record(16)), Validity::Unchecked);

        for link in [
            |next| json!({"properties": {"a": next}}),
            |next| json!({"anyOf": [{"additionalProperties": next}]}),
        ] {
            let reader = parse(chain(195, link, json!({})));
            let writer = parse(chain(195, link, json!({"type": "null"})));
            assert!(
                reader.cannot_read(&writer, ROLES, Policy::Strict)[0].problem.contains("levels")
            );
            assert_eq!(reader.cannot_read(&reader, ROLES, Policy::Strict), []);
        }
    });
}

#[test]
fn records_that_would_make_validation_exponential_or_quadratic_end_early() {
    let branch = json!({"items": {"$ref": "#"}});
    let doubling = parse(json!({"allOf": [branch, branch]}));
    assert_eq!(check(&doubling, nested(30, "[", "", "]")), Validity::Unchecked);

    // These differ only in their nesting.
    let shape = |index: usize| {
        (0..12).map(|bit| if index >> bit & 1 == 1 { json!([[]]) } else { json!([]) }).collect()
    };
    let unique = parse(json!({"uniqueItems": true}));
    assert!(accepts(&unique, Value::Array((0..1_000).map(shape).collect())));
    assert!(violation(&unique, json!(vec![0; 5_000])).contains("are equal"));

    let listed = parse(json!({"items": {"enum": (0..5_000).collect::<Vec<_>>()}}));
    assert!(accepts(&listed, json!(vec![1; 10_000])));
    assert!(violation(&listed, format!("[{}1]", "1,".repeat(500_000))).contains("500000 values"));
}

#[test]
fn a_deep_tree_of_tagged_unions_is_valid() {
    let branch =
        |tag| json!({"type": "object", "properties": {"arg": {"$ref": "#"}, "op": {"const": tag}}});
    let schema =
        parse(json!({"oneOf": [branch("abs"), branch("neg"), branch("sqrt"), {"type": "number"}]}));
    assert!(accepts(&schema, nested(32, r#"{"op":"neg","arg":"#, "1", "}")));
    assert!(!accepts(&schema, nested(32, r#"{"op":"neg","arg":"#, "null", "}")));
}

#[test]
fn large_schemas_and_records_pass() {
    let wide = |name: &str| {
        let mut properties: Map<_, _> =
            (0..1_000).map(|index| (format!("p{index}"), json!({"type": name}))).collect();
        properties.insert(
            "kind".to_owned(),
            json!({"oneOf": (0..200).map(|index| json!({"const": index})).collect::<Vec<_>>()}),
        );
        properties.insert("parts".to_owned(), json!({"items": {"$ref": "#"}}));
        parse(json!({"properties": properties, "additionalProperties": false}))
    };
    let reader = wide("number");
    let writer = wide("integer");
    assert_eq!(reader.cannot_read(&writer, ROLES, Policy::Strict), []);
    assert_eq!(
        writer.cannot_read(&reader, ROLES, Policy::Strict).len(),
        crate::model::FINDINGS_MAX
    );
    assert!(accepts(
        &reader,
        json!({"kind": 7, "parts": vec![json!({"p1": 1, "p999": 2.5}); 1_000]})
    ));
}
