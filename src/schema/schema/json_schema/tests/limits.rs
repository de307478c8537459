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
fn huge_patterns_and_too_many_are_refused() {
    assert!(refusal(json!({"pattern": "((a{999}){999}){999}"})).contains("states"));
    assert!(refusal(json!({"pattern": r"\d".repeat(3_000)})).contains("4096 bytes"));
    assert!(refusal(json!({"pattern": nested(100, "(", "a", ")")})).contains("nested"));
    assert!(refusal(json!({"allOf": vec![json!({"pattern": "a"}); 2_500]})).contains("states"));

    let slow = parse(json!({"pattern": "[ab]*a[ab]{2000}c"}));
    assert!(violation(&slow, json!("ab".repeat(10_000))).contains("steps"));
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
        assert!(violation(&union, record(33)).contains("does not match"));
        assert!(violation(&union, record(34)).contains("136 levels"));

        let meta = parse(json!({"$ref": DRAFT_2020}));
        assert!(violation(&meta, nested(32, r#"{"not":"#, "1", "}")).contains("does not match"));
        assert!(violation(&meta, nested(33, r#"{"not":"#, "1", "}")).contains("136 levels"));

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
fn records_that_make_validation_exponential_or_quadratic_are_refused() {
    let branch = json!({"items": {"$ref": "#"}});
    assert!(
        violation(&parse(json!({"oneOf": [branch, branch]})), nested(30, "[", "", "]"))
            .contains("steps")
    );

    // These differ only in their nesting, which boon's hash ignores.
    let shape = |index: usize| {
        (0..12).map(|bit| if index >> bit & 1 == 1 { json!([[]]) } else { json!([]) }).collect()
    };
    let unique = parse(json!({"uniqueItems": true}));
    assert!(violation(&unique, Value::Array((0..1_500).map(shape).collect())).contains("steps"));
    assert!(violation(&unique, json!(vec![0; 5_000])).contains("are equal"));

    let listed = parse(json!({"items": {"enum": (0..5_000).collect::<Vec<_>>()}}));
    assert!(violation(&listed, json!(vec![1; 10_000])).contains("steps"));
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
        crate::schema::model::FINDINGS_MAX
    );
    assert!(accepts(
        &reader,
        json!({"kind": 7, "parts": vec![json!({"p1": 1, "p999": 2.5}); 1_000]})
    ));
}
