//! Which changes of a schema are compatible.

use super::*;
use crate::schema::model::{Policy, Roles};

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
        ["int32 a = 1; bool b = 2;", "E renamed = 1; N c = 3; message O {}", ""],
        [
            "sint32 a = 1; fixed64 b = 2; string c = 3;",
            "sint64 a = 1; sfixed64 b = 2; bytes c = 3;",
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
    assert_eq!(schema("int32").doubts(&schema("int64"), ROLES).len(), 1);
    assert_eq!(schema("int64").doubts(&schema("int32"), ROLES), []);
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
