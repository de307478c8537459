//! Parsing and printing.

use super::*;

#[test]
fn the_served_text_has_one_spelling() {
    let written = "\u{feff}{ 'fields': [ // why\r\n {'x': 1e3, 'type': {'type': 'string'}, 'name': 'a', \
        'order': 'ASCENDING'}, {'name': 'b', 'type': ['null', 'shop.Order']}, {'name': 'c', 'default': '1', \
        'type': 'double'}], 'aliases': ['shop.Old'], 'z': 0.00010, 'doc': 'd', 'name': 'shop.Order', 'type': 'record'}";
    let served = "{'type':'record','name':'Order','namespace':'shop','doc':'d','fields':[\
        {'name':'a','type':'string','x':1000.0},{'name':'b','type':['null','Order']},\
        {'name':'c','type':'double','default':1.0}],'z':1.0E-4,'aliases':['Old']}";
    assert_eq!(parsed(written).text(Form::Served), json(served));
    assert_eq!(parsed(written).record_name(&[]).as_deref(), Some("shop.Order"));
}

#[test]
fn normalising_sorts_properties_and_types_the_defaults() {
    let written = "{'name':'a','type':{'type':'map','values':'float','z':1,'b':{'y':1,'x':2}},\
        'default':{'k':16777217,'j':1},'aliases':['q','p']}";
    let normalized = "{'name':'a','type':{'type':'map','values':'float','b':{'x':2,'y':1},'z':1},\
        'default':{'j':1.0,'k':1.6777216E7},'aliases':['p','q']}";
    assert_eq!(
        parsed(&record("R", written)).text(Form::Normalized),
        json(&record("R", normalized))
    );
}

#[test]
fn the_pretty_text_has_one_field_a_line() {
    let inner = record("S", &field("b", "['null','int']"));
    let pretty = "{'type':'record','name':'R','fields':[\n  {'name':'a','type':{'type':'record','name':'S',\
        'fields':[\n    {'name':'b','type':['null','int']}\n  ]}}\n]}";
    assert_eq!(parsed(&record("R", &field("a", &inner))).text(Form::Pretty), json(pretty));
}

#[test]
fn a_reference_is_served_by_name_and_resolved_inline() {
    let state = "{'type':'enum','name':'State','symbols':['A']}";
    let item = record("Item", &field("state", state));
    let imports = [import("Item", &item)];
    let order = |fields: &str| json(&record("Order", fields));

    let text = order(&format!("{},{}", field("item", "'Item'"), field("state", "'State'")));
    let schema = Avro::parse(&text, &imports, Strictness::New).unwrap();
    let inline = order(&format!("{},{}", field("item", &item), field("state", "'State'")));
    assert_eq!(schema.text(Form::Served), text);
    assert_eq!(schema.text(Form::Resolved), inline);

    let repeated = order(&field("state", state));
    let error = Avro::parse(&repeated, &imports, Strictness::New).unwrap_err();
    assert!(error.0.contains("State is defined in a reference already"), "{error}");
    assert_eq!(
        Avro::parse(&repeated, &imports, Strictness::Stored).unwrap().text(Form::Served),
        repeated
    );
}

#[test]
fn a_type_of_no_namespace_is_not_confused_with_its_namesake() {
    let fields = "{'name':'a','type':{'type':'fixed','name':'R','namespace':'','size':1}},{'name':'b','type':'.R'}";
    let text = json(&format!("{{'type':'record','name':'R','namespace':'n','fields':[{fields}]}}"));
    assert_eq!(parsed(&text).text(Form::Served), text);
    assert_eq!(parsed(&text).text(Form::Normalized), text);
}

#[test]
fn an_invalid_schema_is_refused_with_its_place() {
    for (fields, expected) in [
        (field("a", "'Missing'"), "R.a: the type \"Missing\" is not defined"),
        (field("a", "['int','int']"), "R.a: a union has \"int\" twice"),
        (field("a", "['int',['long']]"), "R.a: a union has a union"),
        (field("a", &record("R", "")), "R.a: the type R is defined twice"),
        (field("a", "{'type':'fixed','name':'F','size':-1}"), "R.a: \"size\" must be"),
        (
            field("a", "{'type':'enum','name':'E','symbols':['A','A']}"),
            "R.a: the symbol \"A\" occurs twice",
        ),
        (field("a", "'int'") + "," + &field("a", "'int'"), "R.a: the record has two fields"),
        (field(&"a".repeat(513), "'int'"), "R: the name"),
    ] {
        let message = refusal(&record("R", &fields));
        assert!(message.starts_with(expected), "{message}");
    }
}

#[test]
fn a_stored_schema_may_have_odd_names_and_defaults() {
    for fields in [
        field("a-b", "'int'"),
        field("a", "{'type':'enum','name':'E','symbols':['A'],'default':'B'}"),
    ] {
        let text = json(&record("R", &fields));
        assert!(Avro::parse(&text, &[], Strictness::New).is_err());
        assert_eq!(Avro::parse(&text, &[], Strictness::Stored).unwrap().text(Form::Served), text);
    }
}

#[test]
fn a_default_that_does_not_fit_is_kept_and_reported_and_never_written() {
    for wrong in ["['null','int'],'default':'one'", "'int','default':null"] {
        let text = record("R", &field("a", wrong));
        let schema = parsed(&text);
        assert_eq!(schema.text(Form::Normalized), json(&text));
        assert!(schema.wrong_default().unwrap().starts_with("R.a: the default"));

        assert!(encoded(&schema, "{'a':1}").is_ok());
        assert!(encoded(&schema, "{}").unwrap_err().0.contains("R.a"));
    }
}

#[test]
fn a_default_may_be_of_any_branch_and_a_type_may_precede_its_definition() {
    for union in ["['null','string'],'default':'none'", "['string','null'],'default':null"] {
        let text = record("R", &field("a", union));
        assert_eq!(parsed(&text).text(Form::Served), json(&text));
        assert_eq!(parsed(&text).wrong_default(), None);
    }

    let state = "{'type':'enum','name':'S','symbols':['X']}";
    let fields = |was: &str, now: &str| {
        record("R", &[field("was", &format!("{was},'default':'X'")), field("now", now)].join(","))
    };
    assert_eq!(parsed(&fields("'S'", state)).text(Form::Served), json(&fields(state, "'S'")));

    // Each type is defined where it is first used, which must not nest without a bound.
    let link =
        |level: usize| record(&format!("T{level}"), &field("next", &format!("'T{}'", level + 1)));
    let links = Vec::from_iter((0..100).map(link).chain([record("T100", "")]));
    assert!(refusal(&format!("[{}]", links.join(","))).contains("deeper than 64"));
}

#[test]
fn a_default_with_exponentially_many_readings_is_checked_within_a_bound() {
    let next = field("next", "['A','B']");
    let default = "{'next':".repeat(100) + "1" + &"}".repeat(100);
    let union = format!("[{},{}],'default':{default}", record("A", &next), record("B", &next));
    assert!(parsed(&record("R", &field("a", &union))).text(Form::Normalized).contains("default"));
}

#[test]
fn types_nest_64_levels_also_through_references() {
    let nested = |depth: usize| {
        (0..depth).fold("'int'".to_owned(), |inner, level| {
            record(&format!("T{level}"), &field("a", &format!("['null',{inner}]")))
        })
    };
    assert_eq!(parsed(&nested(64)).text(Form::Normalized), json(&nested(64)));
    let arrays = "{'type':'array','items':".repeat(65) + "'int'" + &"}".repeat(65);
    assert!(refusal(&arrays).contains("deeper than 64 levels"));

    let imports = [import("Root", &chain(100, 1, "'int'"))];
    assert!(Avro::parse("\"T63\"", &imports, Strictness::New).is_ok());
    let error = Avro::parse("\"T64\"", &imports, Strictness::New).unwrap_err();
    assert!(error.0.contains("with its references"), "{error}");
}
