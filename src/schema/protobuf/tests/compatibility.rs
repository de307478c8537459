//! Which changes of a schema are compatible.

use super::*;
use crate::model::{Policy, Roles};

const ROLES: Roles<'static> = Roles { reader: "the new schema", writer: "version 1" };

fn paths(old: &str, new: &str) -> String {
    let schema = |body: &str| {
        let syntax = if body.contains("required") { "proto2" } else { "proto3" };
        parse(&format!(
            "syntax = \"{syntax}\"; message M {{ {body} }} message N {{}} enum E {{ Z = 0; }}"
        ))
    };
    let findings = schema(new).cannot_read(&schema(old), ROLES, Policy::Strict);
    findings.iter().map(|finding| finding.path.as_str()).collect::<Vec<_>>().join(" ")
}

#[test]
fn each_rule_of_compatibility_holds() {
    for [old, new, expected] in [
        ["E a = 1; bool b = 2;", "int32 renamed = 1; N c = 3; message O {}", ""],
        [
            "sint32 a = 1; fixed64 b = 2; string c = 3;",
            "sint64 a = 1; fixed64 b = 2; bytes c = 3;",
            "",
        ],
        [
            "int32 a = 1; fixed32 b = 2; N c = 3;",
            "sint32 a = 1; fixed64 b = 2; bytes c = 3;",
            "M.a M.b M.c",
        ],
        ["N a = 1;", "M a = 1;", "M.a"],
        ["message O {}", "", "M.O"],
        ["map<int32, N> a = 1; map<bool, N> b = 2;", "map<int64, N> renamed = 1;", ""],
        ["map<int32, N> a = 1;", "map<string, M> a = 1;", "M.a.key M.a.value"],
        ["required bool a = 1;", "required bool b = 2;", "M.b M.a"],
        [
            "optional int32 a = 1; optional string b = 2;",
            "repeated int32 a = 1; repeated string b = 2;",
            "M.a",
        ],
        ["oneof o { bool a = 1; bool b = 2; }", "oneof o { bool a = 1; bool c = 3; }", "M.b"],
        ["oneof o { bool a = 1; bool b = 2; }", "oneof renamed { bool a = 1; bool b = 2; }", ""],
        ["oneof o { bool a = 1; } bool b = 2;", "oneof o { bool a = 1; bool b = 2; }", "M.b"],
        ["oneof o { bool a = 1; bool b = 2; }", "oneof renamed { bool a = 1; }", "M.b"],
        ["oneof o { bool a = 1; bool b = 2; }", "oneof o { bool a = 1; } bool b = 2;", ""],
        ["bool a = 1;", "oneof o { bool a = 1; bool b = 2; }", ""],
        ["bool a = 1; optional bool b = 2;", "oneof o { bool a = 1; bool b = 2; }", "M.b"],
    ] {
        assert_eq!(paths(old, new), expected, "from {old} to {new}");
    }
}

#[test]
fn a_change_in_a_reference_is_found_with_a_remedy() {
    let schema = |kind: &str| {
        let imports = [import("a", &proto3(&format!("message A {{ A a = 1; {kind} b = 2; }}")))];
        Protobuf::parse(&proto3("import \"a\"; message M { A a = 1; }"), &imports, Strictness::New)
            .unwrap()
    };
    assert_eq!(
        schema("string").cannot_read(&schema("int64"), ROLES, Policy::Strict)[0].to_string(),
        "A.b: field 2 is string in the new schema, and int64 in version 1; \
         keep the field as it was, and add another with a new number"
    );
}

#[test]
fn a_type_that_does_not_hold_all_old_values_is_refused() {
    for [old, new] in [
        ["int64", "int32"],
        ["int32", "uint32"],
        ["uint64", "int64"],
        ["int32", "bool"],
        ["int32", "E"],
        ["sint64", "sint32"],
        ["fixed64", "sfixed64"],
        ["bytes", "string"],
        ["repeated string", "string"],
        ["repeated N", "N"],
    ] {
        assert_eq!(paths(&format!("{old} a = 1;"), &format!("{new} a = 1;")), "M.a", "{old} {new}");
    }
    assert_eq!(paths("map<int64, N> a = 1;", "map<int32, N> a = 1;"), "M.a.key");
    assert_eq!(paths("uint32 a = 1; string b = 2;", "int64 a = 1; repeated bytes b = 2;"), "");
}

#[test]
fn fields_and_the_values_of_enums_may_be_renamed_but_not_renumbered() {
    let net_first = "int32 net = 1; int32 tax = 2;";
    assert_eq!(paths(net_first, "int32 tax = 1; int32 net = 2;"), "M.tax M.net");

    let inserted = "int32 net = 1; int32 discount = 2; int32 tax = 3;";
    assert_eq!([paths(net_first, inserted), paths(inserted, net_first)], ["M.tax", "M.tax"]);
    assert_eq!(paths("int32 net = 1;", "int32 net = 2;"), "M.net");

    let renamed = "int32 old_net = 1; int32 tax = 2; double exact_net = 3;";
    assert_eq!([paths(net_first, renamed), paths(renamed, net_first)], ["", ""]);

    let state = |name: &str, values: &str| format!("{name} a = 1; enum {name} {{ {values} }}");
    let old = state("S", "NEW = 0; PAID = 1;");
    for [name, values, expected] in [
        ["S", "NEW = 0; HELD = 1; PAID = 2;", "M.a"],
        ["S", "NEW = 0; SETTLED = 1; HELD = 2;", ""],
        ["T", "NEW = 0; PAID = 1; HELD = 2;", ""],
        ["T", "RED = 0; GREEN = 1;", "M.a"],
    ] {
        assert_eq!(paths(&old, &state(name, values)), expected, "{name} {values}");
    }
}

#[test]
fn an_imported_message_may_move_to_another_package_and_is_still_compared() {
    let schema = |package: &str, kind: &str| {
        let imports = [import(
            "a",
            &proto3(&format!("package {package}; message A {{ A a = 1; {kind} b = 2; }}")),
        )];
        let text = proto3(&format!("import \"a\"; message M {{ {package}.A a = 1; }}"));
        Protobuf::parse(&text, &imports, Strictness::New).unwrap()
    };
    let old = schema("v1", "int64");
    assert_eq!(schema("v2", "int64").cannot_read(&old, ROLES, Policy::Strict), []);
    assert_eq!(schema("v2", "string").cannot_read(&old, ROLES, Policy::Strict)[0].path, "v2.A.b");
}

#[test]
fn another_package_is_refused() {
    assert_eq!(
        parse("package a;").cannot_read(&parse("package b;"), ROLES, Policy::Strict)[0].path,
        "package"
    );
}
