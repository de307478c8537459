//! Decoding, validating and encoding.

use super::*;
use crate::avro::wire::write_long;
use crate::budget::Budget;
use crate::model::Validity;

fn logical(base: &str, name: &str) -> String {
    format!("{{'type':'{base}','logicalType':'{name}'}}")
}

fn long(number: i64) -> Vec<u8> {
    let mut payload = Vec::new();
    write_long(number, &mut payload);
    payload
}

fn assert_both_ways(schema: &str, payload: &[u8], value: &str) {
    let schema = parsed(schema);
    assert_eq!(decoded(&schema, payload), Ok(json(value)));
    assert_eq!(encoded(&schema, value).as_deref(), Ok(payload), "{value}");
}

#[test]
fn a_false_count_of_items_is_invalid_although_it_exceeds_the_budget() {
    let schema = parsed("{'type':'array','items':'string'}");
    let payload = [long(700_000), vec![0xff; 45_000]].concat();

    let validity = schema.check(&payload, &[], &mut Budget::for_bytes(payload.len()));
    assert!(matches!(validity, Validity::Invalid(_)), "{validity:?}");
}

#[test]
fn values_have_the_bytes_of_the_specification() {
    assert_both_ways("'long'", &[0x81, 0x01], "-65");
    assert_both_ways("'int'", &[0xff, 0xff, 0xff, 0xff, 0x0f], "-2147483648");
    assert_both_ways("'float'", &0.1_f32.to_le_bytes(), "0.1");
    assert_both_ways("'double'", &f64::NEG_INFINITY.to_le_bytes(), "'-Infinity'");
    assert_both_ways("'bytes'", b"ab", "'YWI='");
    assert_both_ways("['null','bytes']", b"\x02\x04ab", "'YWI='");
    assert_both_ways("{'type':'enum','name':'E','symbols':['A','B']}", &[2], "'B'");
    assert_both_ways("{'type':'map','values':'boolean'}", b"\x02\x02k\x01\x00", "{'k':true}");
    assert_both_ways(
        &record("R", &field("a", "{'type':'array','items':'null'}")),
        &[4, 0],
        "{'a':[null,null]}",
    );
}

#[test]
fn logical_types_are_readable() {
    assert_both_ways(&logical("int", "date"), &long(19_782), "'2024-02-29'");
    assert_both_ways(&logical("int", "date"), &long(-719_528), "'0000-01-01'");
    assert_both_ways(&logical("int", "date"), &long(2_932_896), "'9999-12-31'");
    assert_both_ways(&logical("int", "date"), &long(2_932_897), "2932897");
    assert_both_ways(&logical("int", "time-millis"), &long(3_723_004), "'01:02:03.004'");
    assert_both_ways(&logical("long", "time-micros"), &long(-1), "-1");
    assert_both_ways(&logical("long", "timestamp-millis"), &long(-1), "'1969-12-31T23:59:59.999Z'");
    assert_both_ways(
        &logical("long", "local-timestamp-nanos"),
        &long(i64::MIN),
        "'1677-09-21T00:12:43.145224192'",
    );
    assert_both_ways(&logical("int", "timestamp-millis"), &long(1), "1");

    let uuid = "{'type':'fixed','name':'F','size':16,'logicalType':'uuid'}";
    assert_both_ways(uuid, &[0xab; 16], "'abababab-abab-abab-abab-abababababab'");
    let decimal =
        "{'type':'fixed','name':'F','size':3,'logicalType':'decimal','precision':6,'scale':3}";
    assert_both_ways(decimal, &[0xff, 0xff, 0xfb], "-0.005");
    let wide = "{'type':'bytes','logicalType':'decimal','precision':400,'scale':400}";
    assert_both_ways(wide, &[12], "12e-400");
    assert_both_ways(wide, &[], "''");
    assert_eq!(decoded(&parsed(wide), &[0x80; 128]).unwrap().len(), 1 + 308 + 5);
}

#[test]
fn encoding_takes_other_spellings_and_loses_no_digit() {
    let timestamp = parsed(&logical("long", "timestamp-millis"));
    assert_eq!(encoded(&timestamp, "'1970-01-01T01:00:01.5+01:00'"), Ok(long(1_500)));
    assert_eq!(encoded(&timestamp, "'1970-01-01T00:00:01.5+0000'"), Ok(long(1_500)));
    assert_eq!(encoded(&timestamp, "1500"), Ok(long(1_500)));
    for value in ["'1970-01-01T00:00:00'", "'1970-01-01T00:00:00.0001Z'", "'1970-02-30T00:00:00Z'"]
    {
        assert!(encoded(&timestamp, value).is_err(), "{value}");
    }

    let decimal = parsed("{'type':'bytes','logicalType':'decimal','precision':4,'scale':2}");
    for value in ["1.2", "1.200", "12e-1", "'1.20'"] {
        assert_eq!(encoded(&decimal, value), Ok(vec![120]), "{value}");
    }
    for value in ["1.234", "100", "1e2000000000", "'ten'"] {
        assert!(encoded(&decimal, value).is_err(), "{value}");
    }
}

#[test]
fn encoding_chooses_the_branch_that_keeps_the_value() {
    let schema =
        parsed("['bytes','float','double','long','string',{'type':'map','values':'string'}]");
    for (value, index) in [
        ("0.5", 1),
        ("0.123456789012", 2),
        ("9007199254740993", 3),
        ("'abcd'", 4),
        ("{'string':'a'}", 4),
        ("{'other':'a'}", 5),
        ("{'double':1}", 2),
    ] {
        assert_eq!(encoded(&schema, value).unwrap()[0], 2 * index, "{value}");
    }
}

#[test]
fn a_value_names_its_branch_only_if_it_could_be_taken_for_another() {
    let event = |name| record(name, &field("order", "'long'"));
    let events = format!("['null',{},{}]", event("shop.Paid"), event("shop.Cancelled"));
    assert_both_ways(&events, &[0], "null");
    assert_both_ways(&events, &[2, 14], "{'shop.Paid':{'order':7}}");
    assert_both_ways(&events, &[4, 14], "{'shop.Cancelled':{'order':7}}");
    assert_both_ways(&format!("['null',{}]", event("Paid")), &[2, 14], "{'order':7}");

    assert_both_ways("['int','long']", &[0, 14], "7");
    assert_both_ways("['int','long']", &[2, 14], "{'long':7}");
    assert_both_ways("['string','bytes']", b"\x02\x04ab", "{'bytes':'YWI='}");
    assert_both_ways("['string','long','double']", b"\x00\x02a", "'a'");
}

#[test]
fn a_record_of_a_union_stands_alone_if_no_other_has_the_same_fields() {
    let order = field("order", "'long'");
    let note = "{'name':'note','type':'long','default':0}";
    let mut events = vec![record("Noted", &format!("{order},{note}")), record("Paid", &order)];
    events.extend(
        (0..30)
            .map(|number| record(&format!("E{number}"), &field(&format!("f{number}"), "'long'"))),
    );

    let union = format!("[{}]", events.join(","));
    assert_both_ways(&union, &[0, 14, 2], "{'order':7,'note':1}");
    assert_both_ways(&union, &[2, 14], "{'order':7}");
    assert_both_ways(&union, &[4, 14], "{'f0':7}");

    let reordered = record("Reordered", &format!("{note},{order}"));
    let union = format!("[{},{reordered}]", events[0]);
    assert_both_ways(&union, &[2, 2, 14], "{'Reordered':{'note':1,'order':7}}");
}

#[test]
fn encoding_applies_defaults_and_names_what_is_wrong() {
    let inner = format!("['null',{}],'default':null", record("n.S", &field("x", "'int'")));
    let fields =
        [field("a", "'int'"), field("b", "'bytes','default':'\\u00ff'"), field("c", &inner)];
    let schema = parsed(&record("R", &fields.join(",")));
    assert_eq!(encoded(&schema, "{'a':1}"), Ok(vec![2, 2, 0xff, 0]));
    assert_eq!(encoded(&schema, "{'c':{'n.S':{'x':2}},'a':1}"), Ok(vec![2, 2, 0xff, 2, 4]));

    for (value, expected) in [
        ("{}", "R.a: the field is missing"),
        ("{'a':1,'d':1}", "R: the schema has no field \"d\""),
        ("{'a':1,'c':{'x':2147483648}}", "R.c.x: 2147483648 is no value of int"),
        ("{'a':1,'c':true}", "R.c: true is no value of [null, n.S]"),
    ] {
        let error = encoded(&schema, value).unwrap_err();
        assert!(error.0.starts_with(expected), "{error}");
    }
}

#[test]
fn branches_that_differ_late_take_no_exponential_time() {
    let second =
        record("B", &format!("{},{}", field("next", "['null','A','B']"), field("x", "'string'")));
    let next = field("next", &format!("['null','A',{second}]"));
    let schema = parsed(&record("A", &format!("{next},{}", field("x", "'int'"))));
    let value =
        |innermost: &str| "{'next':".repeat(64) + innermost + &",'x':'b'}".repeat(63) + ",'x':1}";

    let payload = encoded(&schema, &value("null")).unwrap();
    let named = decoded(&schema, &payload).unwrap();
    assert_eq!(named.matches(r#"{"B":"#).count(), 63);
    assert_eq!(encoded(&schema, &named), Ok(payload));
    assert!(encoded(&schema, &value("7")).unwrap_err().0.contains("7 is no value"));
    assert!(encoded(&schema, &value("{'next':null,'x':1}")).unwrap_err().0.contains("64 levels"));
}

#[test]
fn defaults_that_multiply_are_refused() {
    let text = chain(40, 2, "'null','default':null");
    let text = (0..40).fold(text, |text, level| {
        text.replace(&format!("'type':'T{level}'"), &format!("'type':'T{level}','default':{{}}"))
    });
    assert!(encoded(&parsed(&text), "{'all':[]}").unwrap_err().0.contains("steps"));
}

#[test]
fn a_selection_leaves_out_the_other_fields() {
    let fields =
        [field("a", "'string'"), field("b", "{'type':'map','values':'int'}"), field("c", "'int'")];
    let schema = parsed(&record("R", &fields.join(",")));
    let payload = encoded(&schema, "{'a':'x','b':{'j':1,'k':2},'c':3}").unwrap();
    let only = |name: &str, inner| Selection::Fields(vec![(name.to_owned(), inner)]);

    let mut text = b"1,".to_vec();
    schema.decode(&payload, &[], &only("b", only("k", Selection::All)), &mut text).unwrap();
    assert_eq!(text, br#"1,{"b":{"k":2}}"#);
}

#[test]
fn malformed_payloads_are_refused() {
    let ints = "{'type':'array','items':'int'}";
    assert_eq!(decoded(&parsed(ints), &[3, 4, 2, 4, 2, 6, 0]).as_deref(), Ok("[1,2,3]"));

    for (schema, payload, expected) in [
        ("'boolean'", &[2][..], "neither 0 nor 1"),
        ("'int'", &[0xff, 0xff, 0xff, 0xff, 0x10], "too large"),
        ("'long'", &[0x80; 11], "too large"),
        ("'int'", &[0, 0], "goes on after"),
        ("'string'", &[2, 0xff], "not UTF-8"),
        ("'string'", &[1], "negative"),
        ("'string'", &long(i64::MAX), "ends inside"),
        ("['null']", &[2], "no branch"),
        ("{'type':'enum','name':'E','symbols':['A']}", &[1], "no symbol"),
        (ints, &[1, 4, 2, 0], "another size"),
        ("{'type':'array','items':'null'}", &long(1 << 40), "values are announced"),
        ("{'type':'array','items':'null'}", &long(i64::MIN), "values are announced"),
        (&record("R", &field("a", "'R'")), &[], "deeper than 64"),
        (&chain(60, 2, "'null'"), &[0], "values are announced"),
    ] {
        let schema = parsed(schema);
        let error = schema.validate(payload, &[]).unwrap_err();
        assert!(error.0.contains(expected), "{error}");
        assert_eq!(decoded(&schema, payload), Err(error));
    }
}

#[test]
fn the_json_of_a_record_is_bounded() {
    let item = record("R", &field(&"a".repeat(512), "'null'"));
    let fields = [
        field("padding", "'bytes'"),
        field("items", &format!("{{'type':'array','items':{item}}}")),
    ];
    let schema = parsed(&record("Outer", &fields.join(",")));
    let payload = [long(5_000), vec![0; 5_000], long(40_000), vec![0]].concat();

    assert_eq!(schema.validate(&payload, &[]), Ok(()));
    assert!(decoded(&schema, &payload).unwrap_err().0.contains("more than 16777216 bytes"));
}
