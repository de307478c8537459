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
fn another_logical_type_or_scale_passes_with_a_doubt() {
    let schema = |precision: u32, scale: u32, unit: &str| {
        let price = format!(
            "{{'type':'bytes','logicalType':'decimal','precision':{precision},'scale':{scale}}}"
        );
        let at = format!("['null',{{'type':'long','logicalType':'timestamp-{unit}'}}]");
        parsed(&record("R", &format!("{},{}", field("price", &price), field("at", &at))))
    };
    let old = schema(9, 2, "millis");
    let new = schema(9, 3, "micros");

    assert_eq!(new.cannot_read(&old, ROLES, Policy::Strict), []);
    let paths: Vec<String> = new.doubts(&old, ROLES).into_iter().map(|doubt| doubt.path).collect();
    assert_eq!(paths, ["R.price", "R.at"]);
    assert_eq!(schema(12, 2, "millis").doubts(&old, ROLES), []);
}

#[test]
fn a_default_that_does_not_fit_fills_no_missing_field() {
    let unfit = record("R", &field("b", "'int','default':null"));
    assert_eq!(findings(&unfit, &unfit), []);

    let found = findings(&unfit, &record("R", ""));
    assert!(found[0].problem.contains("does not fit"), "{found:?}");
}
