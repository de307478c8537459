//! Properties of generated schemas and records.

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::RngSeed;

use super::*;

fn name() -> impl Strategy<Value = String> {
    select(&["a", "b", "ab"][..]).prop_map(str::to_owned)
}

fn record() -> BoxedStrategy<Value> {
    let scalars = json!([null, true, 0, 1, 2, 4, 1.5, "", "a", "ab", "ba"]);
    let scalar = select(scalars.as_array().unwrap().clone());
    let nest = |inner: BoxedStrategy<Value>| {
        let object = btree_map(name(), inner.clone(), 0..3).prop_map(|members| json!(members));
        prop_oneof![vec(inner, 0..3).prop_map(Value::Array), object]
    };
    scalar.prop_recursive(2, 8, 3, nest).boxed()
}

/// It has no `default` and no `format`, which pass by custom.
fn schema() -> BoxedStrategy<Value> {
    let rules = json!([
        {}, {"type": "integer"}, {"type": "number"}, {"type": ["string", "null"]}, {"type": "object"}, {"type": "array"},
        {"enum": [1, "a"]}, {"enum": [1, 2, "a", null]}, {"const": "a"}, {"const": "ab"}, {"minimum": 1},
        {"exclusiveMinimum": 1}, {"maximum": 2}, {"multipleOf": 2}, {"multipleOf": 0.5}, {"minLength": 1},
        {"maxLength": 1}, {"required": ["a"]}, {"required": ["a", "b"]}, {"maxProperties": 1}, {"minItems": 1},
        {"maxItems": 1}, {"uniqueItems": true}, {"dependencies": {"a": ["b"]}}, {"additionalProperties": false},
        {"additionalItems": false}, {"items": {"$ref": "#"}}, {"properties": {"b": {"$ref": "#"}}},
    ]);
    let leaf = select(rules.as_array().unwrap().clone());
    let nest = |inner: BoxedStrategy<Value>| {
        let singles = [
            "items",
            "additionalItems",
            "additionalProperties",
            "contains",
            "propertyNames",
            "not",
            "if",
            "then",
            "else",
        ];
        let lists = ["allOf", "anyOf", "oneOf", "items"];
        let maps = ["properties", "properties", "dependencies", "patternProperties"];
        let keyword = prop_oneof![
            inner.clone(),
            (select(singles.to_vec()), inner.clone())
                .prop_map(|(keyword, one)| json!({keyword: one})),
            (select(lists.to_vec()), vec(inner.clone(), 1..3))
                .prop_map(|(keyword, list)| json!({keyword: list})),
            (select(maps.to_vec()), btree_map(name(), inner, 1..3))
                .prop_map(|(keyword, map)| json!({keyword: map})),
        ];
        vec(keyword, 1..3).prop_map(|parts| {
            parts.iter().flat_map(|part| part.as_object().unwrap().clone()).collect()
        })
    };
    leaf.prop_recursive(2, 12, 3, nest).boxed()
}

/// Follows the choices down the subschemas, and there removes a keyword and adds others.
fn change(schema: &mut Value, choices: &[Index], added: &Value) {
    let members = schema.as_object_mut().unwrap();
    if let [choice, rest @ ..] = choices
        && !members.is_empty()
    {
        let keyword = members.keys().nth(choice.index(members.len())).unwrap().clone();
        let is_map =
            ["properties", "dependencies", "patternProperties"].contains(&keyword.as_str());
        let inner = match &mut members[&keyword] {
            Value::Array(items) => items.last_mut(),
            Value::Object(map) if is_map => map.values_mut().next(),
            other => Some(other),
        };
        match inner
            .filter(|inner| inner.is_object() && inner.get("$ref").is_none() && !rest.is_empty())
        {
            Some(inner) => return change(inner, rest, added),
            None => _ = members.remove(&keyword),
        }
    }
    members.extend(added.as_object().unwrap().clone());
}

fn config(cases: u32) -> ProptestConfig {
    ProptestConfig {
        cases,
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::default()
    }
}

proptest! {
    #![proptest_config(config(48))]

    #[test]
    fn printing_and_parsing_keeps_the_text(text in schema()) {
        let schema = parse(&text);
        prop_assert_eq!(parse(schema.text(Form::Pretty)).text(Form::Served), text.to_string());
    }

    #[test]
    fn validation_agrees_with_boon(
        mut text in schema(),
        rest in proptest::option::of(schema()),
        records in vec(record(), 24),
    ) {
        if let Some(rest) = rest {
            text["$schema"] = "https://json-schema.org/draft/2019-09/schema".into();
            text["unevaluatedProperties"] = rest;
        }

        let mut compiler = boon::Compiler::new();
        let mut schemas = boon::Schemas::new();
        compiler.set_default_draft(boon::Draft::V7);
        compiler.add_resource("urn:original", text.clone()).unwrap();
        let original = compiler.compile("urn:original", &mut schemas).unwrap();

        let schema = parse(&text);
        for record in records {
            prop_assert_eq!(accepts(&schema, &record), schemas.validate(&record, original).is_ok(), "{}", record);
        }
    }

    #[test]
    fn decoding_and_encoding_again_keeps_the_value(record in record()) {
        let schema = parse(true);
        let mut json = Vec::new();
        schema.decode(format!("{record:#}").as_bytes(), &[], &Selection::All, &mut json).unwrap();

        let again = schema.encode(str::from_utf8(&json).unwrap(), None).unwrap();
        prop_assert_eq!(again.payload, record.to_string().into_bytes());
    }

    #[test]
    fn a_reader_that_passes_accepts_the_records_of_the_writer(
        old in schema(),
        added in prop_oneof![Just(json!({})), schema()],
        choices in vec(any::<Index>(), 0..4),
        records in vec(record(), 24),
    ) {
        let mut new = old.clone();
        change(&mut new, &choices, &added);
        let schemas = [parse(&old), parse(&new)];

        for (reader, writer) in [(&schemas[0], &schemas[1]), (&schemas[1], &schemas[0])] {
            // The known exception: the branches of a oneOf may overlap. That must then be a doubt.
            let is_excepted = reader.served.contains("oneOf") && !reader.doubts(writer, ROLES).is_empty();
            if is_excepted || !reader.cannot_read(writer, ROLES, Policy::Strict).is_empty() {
                continue;
            }
            for record in records.iter().filter(|record| accepts(writer, record)) {
                prop_assert!(accepts(reader, record), "{} refuses {} of {}", reader.served, record, writer.served);
            }
        }
    }

    #[test]
    fn a_mutated_text_is_refused_or_usable(
        text in schema(),
        place in any::<Index>(),
        piece in select(&["null", "-1", "1e999", "[]", "[[]]", "\"#\"", "\"#/x\"", "\"(\"", "{\"$ref\":\"#\"}", "é"][..]),
        keyword in select(&["$ref", "$id", "$schema", "pattern", "enum", "items", "oneOf", "not", "multipleOf"][..]),
        record in record(),
    ) {
        let mut mutated = text.to_string();
        let ends: Vec<usize> = mutated.match_indices('}').map(|(at, _)| at).collect();
        mutated.insert_str(*place.get(&ends), &format!(",\"{keyword}\":{piece}"));

        if let Ok(schema) = JsonSchema::parse(&mutated, &[], Strictness::Stored) {
            prop_assert_eq!(schema.cannot_read(&schema, ROLES, Policy::Strict), []);
            let findings = schema.cannot_read(&parse(&text), ROLES, Policy::Lenient);
            prop_assert!(findings.iter().all(|finding| finding.path.starts_with('$')));
            let is_refused = matches!(check(&schema, &record), Validity::Invalid(_));
            prop_assert_eq!(is_refused, schema.encode(&record.to_string(), None).is_err());
        }
    }
}
