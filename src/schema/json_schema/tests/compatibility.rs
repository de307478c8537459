//! Which changes pass, and what a refusal says.

use super::*;

/// The text has `'` for quotes.
fn schema(text: &str) -> JsonSchema {
    parse(text.replace('\'', "\""))
}

fn findings(reader: &str, writer: &str, policy: Policy) -> Vec<Finding> {
    schema(reader).cannot_read(&schema(writer), ROLES, policy)
}

/// Each line has a schema, then `<` and a wider one, `=` and an equal one, or `!` and one that is neither.
fn check(lines: &str) {
    for line in lines.trim().lines() {
        let [first, relation, second] = line.split_whitespace().collect::<Vec<_>>()[..] else {
            panic!("{line}")
        };
        let first = schema(first);
        let second = schema(second);
        let forward = second.cannot_read(&first, ROLES, Policy::Strict);
        let backward = first.cannot_read(&second, ROLES, Policy::Strict);
        assert_eq!(forward.is_empty(), relation != "!", "{line} {forward:?}");
        assert_eq!(backward.is_empty(), relation == "=", "{line} {backward:?}");
    }
}

#[test]
fn types_values_and_bounds_may_loosen() {
    check(
        "
        false < {'type':'integer'}
        {'type':'integer'} < {'type':'number'}
        {'type':'string'} < {'type':['null','string']}
        {'type':'string'} ! {'type':'number'}
        {'title':'a','default':1,'format':'date'} = true
        {'const':1.0} < {'enum':[2,1]}
        {'enum':['a']} < {'type':'string'}
        {'enum':['a']} ! {'enum':['b']}
        {'exclusiveMinimum':1} < {'minimum':1}
        {'maximum':9007199254740992} < {'maximum':9007199254740993}
        {'multipleOf':0.3} < {'multipleOf':0.1}
        {'multipleOf':2} ! {'multipleOf':3}
        {'minLength':2,'maxLength':3} < {'minLength':1,'maxLength':4}
        {'pattern':'a'} < {}
        {'pattern':'a'} ! {'pattern':'a|b'}
        ",
    );
}

#[test]
fn objects_depend_on_whether_they_are_open() {
    check(
        "
        {'properties':{'a':{'type':'null'}}} < {}
        {'properties':{'a':{}}} = {}
        {'additionalProperties':false} < {'properties':{'a':{'type':'null'}},'additionalProperties':false}
        {'additionalProperties':false} < {'additionalProperties':{'type':'null'}}
        {'additionalProperties':{'type':'integer'}} < {'properties':{'a':{'type':'number'}},'additionalProperties':{'type':'integer'}}
        {'patternProperties':{'^a':{'type':'null'}}} = {'properties':{'ab':{'type':'null'}},'patternProperties':{'^a':{'type':'null'}}}
        {'patternProperties':{'^a':{'type':'null'}},'additionalProperties':false} < {'patternProperties':{'^a':{'type':'null'},'^b':{'type':'string'}},'additionalProperties':false}
        {'required':['a']} < {}
        {'properties':{'a':{'default':1}},'required':['a']} = {}
        {'minProperties':1,'propertyNames':{'maxLength':1}} < {'propertyNames':{'type':'string','maxLength':2}}
        {'dependencies':{'a':['b','c']}} < {'dependencies':{'a':['b']}}
        {'dependencies':{'a':{'maxProperties':1}}} < {'dependencies':{'a':{'maxProperties':2}}}
        ",
    );
}

#[test]
fn arrays_and_tuples_follow_the_rules_of_objects() {
    check(
        "
        {'items':{'type':'integer'},'uniqueItems':true,'maxItems':2} < {'items':{'type':'number'}}
        {'items':[{},{'type':'null'}]} < {'items':[{}]}
        {'items':[{}],'additionalItems':false} < {'items':[{},{'type':'null'}],'additionalItems':false}
        {'items':[{'type':'null'}],'additionalItems':{'type':'null'}} = {'items':{'type':'null'}}
        {'items':[{'type':'null'}]} = {'$schema':'https://json-schema.org/draft/2020-12/schema','prefixItems':[{'type':'null'}]}
        {'contains':{'type':'integer'}} < {'contains':{'type':'number'}}
        ",
    );
}

#[test]
fn unions_may_grow_and_intersections_shrink() {
    check(
        "
        {'type':'string'} < {'oneOf':[{'type':'null'},{'type':'string'}]}
        {'type':['null','string']} = {'anyOf':[{'type':'string'},{'type':'null'}]}
        {'enum':[1,2]} = {'oneOf':[{'const':2},{'const':1}]}
        {'oneOf':[{'required':['a']}]} < {'oneOf':[{'required':['b']},{'required':['a']}]}
        {'oneOf':[{'minimum':1},{'maximum':5}]} < {'anyOf':[{'minimum':1},{'maximum':5}]}
        {'allOf':[{'minimum':1},{'maximum':5}]} < {'allOf':[{'maximum':5}]}
        {'allOf':[{'minimum':1},{'maximum':5}]} = {'minimum':1,'maximum':5}
        {'not':{'type':'number'}} < {'not':{'type':'integer'}}
        {'if':{'minimum':1},'then':{'maximum':5}} < {'if':{'minimum':1},'then':{'maximum':6}}
        {'if':{'minimum':1},'then':{'maximum':5}} ! {'if':{'minimum':2},'then':{'maximum':4}}
        {'properties':{'n':{'$ref':'#'},'v':{'type':'integer'}}} < {'properties':{'n':{'$ref':'#'},'v':{'type':'number'}}}
        {'items':{'$ref':'#/definitions/a'},'definitions':{'a':{'type':'null'}}} = {'items':{'type':'null'}}
        ",
    );
}

#[test]
fn the_lenient_policy_allows_only_optional_properties_to_come_and_go() {
    let with = "{'title':'Order','properties':{'note':{'type':'string'}}}";
    let [added] = &findings(with, "{}", Policy::Strict)[..] else { panic!() };
    assert_eq!(added.path, "Order.note");
    assert!(
        added.problem.contains("version 1 is open")
            && added.remedy.contains("compatibilityPolicy=LENIENT")
    );
    assert_eq!(findings(with, "{}", Policy::Lenient), []);

    let closed = "{'additionalProperties':false}";
    let optional = "{'properties':{'a':{}},'additionalProperties':false}";
    assert!(findings(closed, optional, Policy::Strict)[0].remedy.contains("LENIENT"));
    assert_eq!(findings(closed, optional, Policy::Lenient), []);

    let required = "{'properties':{'a':{}},'required':['a'],'additionalProperties':false}";
    assert_eq!(findings(closed, required, Policy::Lenient)[0].path, "$.a");
    assert_eq!(findings(required, closed, Policy::Lenient)[0].path, "$.a");
    assert_eq!(
        findings(with, "{'anyOf':[{'properties':{'note':{'type':'null'}}}]}", Policy::Lenient)
            .len(),
        1
    );
}

#[test]
fn a_change_in_an_import_is_found_under_the_same_text() {
    let with = |name| {
        let imports = [import("a.json", json!({"items": {"type": name}}))];
        JsonSchema::parse(r#"{"properties":{"a":{"$ref":"a.json"}}}"#, &imports, Strictness::New)
            .unwrap()
    };
    let findings = with("string").cannot_read(&with("integer"), ROLES, Policy::Strict);
    assert!(
        findings[0].to_string().starts_with(
            "$.a[]: version 1 allows integer, and the new schema accepts only string;"
        )
    );
}

#[test]
fn what_passes_only_by_custom_is_a_doubt() {
    for reader in [
        "{'format':'date'}",
        "{'properties':{'a':{'default':1}},'required':['a']}",
        "{'oneOf':[{},{}]}",
    ] {
        assert_eq!(schema(reader).doubts(&schema("{}"), ROLES).len(), 1, "{reader}");
    }
    assert_eq!(schema("{}").doubts(&schema("{'format':'date'}"), ROLES), []);
}
