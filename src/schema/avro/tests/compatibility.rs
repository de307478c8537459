//! Resolution, and the words of its findings.

use super::*;

fn findings(reader: &str, writer: &str) -> Vec<Finding> {
    parsed(reader).cannot_read(&parsed(writer), ROLES, Policy::Strict)
}

#[test]
fn resolution_follows_the_specification() {
    let symbols = |rest: &str| format!("{{'type':'enum','name':'E','symbols':{rest}}}");
    let fixed =
        |name: &str, rest: &str| format!("{{'type':'fixed','name':'{name}','size':{rest}}}");
    let old = record("R", &field("a", "'int'"));

    // The first of each pair reads the second, and not the other way round.
    for (wide, narrow) in [
        ("'double'".to_owned(), "'long'".to_owned()),
        ("['null','long']".to_owned(), "'int'".to_owned()),
        ("['null','bytes','int']".to_owned(), "['string','null']".to_owned()),
        ("{'type':'map','values':'float'}".to_owned(), "{'type':'map','values':'int'}".to_owned()),
        (symbols("['A','B']"), symbols("['B']")),
        (symbols("['A'],'default':'A'"), symbols("['B']")),
        (fixed("G", "2,'aliases':['n.F']"), fixed("n.F", "2")),
        (record("other.R", ""), old.clone()),
        (record("R", &field("b", "'int','aliases':['a']")), old.clone()),
        (record("R", &field("b", "'int','default':0")), old.clone()),
    ] {
        assert_eq!(findings(&wide, &narrow), [], "{wide}");
        assert_ne!(findings(&narrow, &wide), [], "{wide}");
    }
    assert_eq!(findings(&fixed("F", "2"), &fixed("F", "3")).len(), 1);
}

#[test]
fn a_finding_names_the_path_the_versions_and_a_remedy() {
    let order = |fields: &str| {
        let items = format!("['null',{{'type':'array','items':{}}}]", record("Item", fields));
        record("Order", &field("items", &items))
    };
    let reader =
        order(&[field("price", "'int'"), field("tax", "'int'"), field("unit", "'int'")].join(","));
    let writer = order(&[field("price", "'long'"), field("tax", "'long'")].join(","));

    let found = findings(&reader, &writer);
    let paths: Vec<&str> = found.iter().map(|finding| finding.path.as_str()).collect();
    assert_eq!(paths, ["Order.items.unit", "Order.items.price", "Order.items.tax"]);
    assert_eq!(
        found[0].problem,
        "the field has no default in the new schema, and version 1 does not write it"
    );
    assert!(found[0].remedy.starts_with("it needs a default or an alias"));
}

#[test]
fn a_defect_behind_a_cycle_is_found() {
    let list = |value: &str| {
        record("Node", &format!("{},{}", field("next", "['null','Node']"), field("value", value)))
    };
    assert_eq!(findings(&list("'long'"), &list("'int'")), []);
    assert_eq!(findings(&list("'int'"), &list("'long'"))[0].path, "Node.value");
}

#[test]
fn long_chains_and_shared_types_take_no_stack_and_no_exponential_time() {
    let reader = parsed(&chain(2_000, 2, "'int'"));
    let writer = parsed(&chain(2_000, 2, "'long'"));
    assert_eq!(writer.cannot_read(&reader, ROLES, Policy::Strict), []);
    assert_eq!(reader.cannot_read(&writer, ROLES, Policy::Strict)[0].path, "Root.all.x");
    assert_eq!(reader.text(Form::Served), json(&chain(2_000, 2, "'int'")));
}

#[test]
fn a_comparison_beyond_its_budget_is_a_finding() {
    let symbols: Vec<String> = (0..1_001).map(|place| format!("'S{place}'")).collect();
    let enumeration = |name: &str, symbols: &str| {
        format!("{{'type':'enum','name':'{name}','symbols':[{symbols}]}}")
    };
    let namesakes: Vec<String> =
        (0..1_000).map(|place| enumeration(&format!("n{place}.E"), "")).collect();

    let found =
        findings(&format!("[{}]", namesakes.join(",")), &enumeration("E", &symbols.join(",")));
    assert!(found[0].problem.contains("more than 1000000 steps"), "{}", found[0]);
}

#[test]
fn a_logical_type_that_alters_values_is_refused() {
    let decimal = |precision: u32, scale: u32| {
        format!(
            "{{'type':'bytes','logicalType':'decimal','precision':{precision},'scale':{scale}}}"
        )
    };
    let logical = |kind: &str, name: &str| format!("{{'type':'{kind}','logicalType':'{name}'}}");
    let millis = logical("long", "timestamp-millis");

    for (old, new, is_refused) in [
        (decimal(9, 2), decimal(9, 3), true),
        (decimal(9, 2), decimal(8, 2), true),
        (decimal(9, 2), decimal(12, 2), false),
        (decimal(9, 2), "'bytes'".to_owned(), true),
        ("'bytes'".to_owned(), logical("bytes", "big-decimal"), true),
        (millis.clone(), logical("long", "timestamp-micros"), true),
        (millis.clone(), logical("long", "local-timestamp-millis"), true),
        (logical("int", "date"), millis.clone(), true),
        ("'long'".to_owned(), millis, true),
        ("'string'".to_owned(), logical("string", "uuid"), true),
        (logical("string", "uuid"), "'string'".to_owned(), false),
    ] {
        for place in ["T", "['null',T]", "{'type':'map','values':{'type':'array','items':T}}"] {
            let schema = |kind: &str| record("R", &field("a", &place.replace('T', kind)));
            let found = findings(&schema(&new), &schema(&old));

            let paths = Vec::from_iter(found.iter().map(|finding| finding.path.as_str()));
            assert_eq!(paths, Vec::from_iter(is_refused.then_some("R.a")), "{old} {new} {place}");
        }
    }
}

#[test]
fn a_default_that_does_not_fit_fills_no_missing_field() {
    let unfit = record("R", &field("b", "'int','default':null"));
    assert_eq!(findings(&unfit, &unfit), []);

    let found = findings(&unfit, &record("R", ""));
    assert!(found[0].problem.contains("does not fit"), "{found:?}");
}
