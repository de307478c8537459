//! The texts of a schema, and its imports.

use super::*;
use crate::model::Form;
use crate::protobuf::builtin::GOOGLE_TYPES;

#[test]
fn the_text_and_the_descriptor_give_the_same_served_text() {
    for text in [ORDER, LEGACY] {
        let schema = parse(&format!("\u{feff}/* é */{}", text.replace('\n', " // é\r\n")));
        assert_eq!(schema.text(Form::Served), text);
        assert_eq!(parse(&schema.text(Form::Serialized)).text(Form::Served), text);
    }
}

#[test]
fn normalizing_sorts_fields_and_keeps_the_positions_of_messages() {
    let schema = parse(&proto3(
        "message Z { map<bool, Z> b = 2; message N {} map<bool, A> a = 1; } message A {}",
    ));
    let normalized = schema.text(Form::Normalized);
    let expected = "message Z {\n  map<bool, .A> a = 1;\n\n  message N {}\n\n  map<bool, .Z> b = 2;\n}\nmessage A {}\n";
    assert!(normalized.ends_with(expected), "{normalized}");
    assert_eq!(parse(&normalized).record_name(&[0, 1]).unwrap(), "Z.N");
    assert_eq!(schema.record_name(&[]).unwrap(), "Z");
    assert_eq!(schema.record_name(&[2]), None);
}

#[test]
fn what_java_sends_is_the_same_schema() {
    let declared = "package p; message M { oneof o { M a = 1; } map<string, M> by_id = 2; }";
    let from_java =
        "package p; message M { repeated .p.M.ByIdEntry by_id = 2; oneof o { .p.M a = 1; }
        message ByIdEntry { option map_entry = true; string key = 1; .p.M value = 2; } }";
    assert_eq!(
        parse(&proto3(from_java)).text(Form::Served),
        parse(&proto3(declared)).text(Form::Served)
    );
}

#[test]
fn the_built_in_files_need_no_reference() {
    let imports =
        GOOGLE_TYPES.map(|[name, _]| format!("import \"google/type/{name}.proto\";")).concat();
    let body = r#"import "confluent/type/decimal.proto"; message M { google.type.Money a = 1;
        confluent.type.Decimal b = 2 [(confluent.field_meta) = { params: [{ key: "scale", value: "2" }] }]; }"#;
    for meta in ["", "import \"confluent/meta.proto\";"] {
        let schema = parse(&proto3(&format!("{meta}{imports}{body}")));
        assert!(
            schema
                .text(Form::Served)
                .contains("b = 2 [(confluent.field_meta) = {\n    params: [\n")
        );
        assert_eq!(
            parse(&schema.text(Form::Serialized)).text(Form::Served),
            schema.text(Form::Served)
        );
    }
}

#[test]
fn imports_come_in_both_forms_and_through_public_imports() {
    let mut imports = vec![import("0", &parse(&proto3("message Far {}")).text(Form::Serialized))];
    imports.extend(
        (1..4)
            .map(|index| import(&index.to_string(), &format!("import public \"{}\";", index - 1))),
    );
    let text = proto3("import \"3\"; message M { Far far = 1; }");
    assert!(Protobuf::parse(&text, &imports, Strictness::New).is_ok());

    imports[2] = import("2", "import \"1\";");
    assert!(Protobuf::parse(&text, &imports, Strictness::New).unwrap_err().0.contains("Far"));
    imports[2] = import("2", "import \"3\";");
    assert!(Protobuf::parse(&text, &imports, Strictness::New).unwrap_err().0.contains("cycle"));
    assert!(
        refusal("import \"Cargo.toml\"; message M { optional N n = 1; }")
            .contains("add a reference")
    );
}

#[test]
fn a_refusal_names_the_place_or_the_feature() {
    assert!(refusal("// a\nedition = \"2023\";").contains("editions are not supported"));
    assert!(refusal("YghlZGl0aW9ucw==").contains("editions are not supported"));
    assert!(refusal("message M {\n  optional int32 = 1; }").starts_with("line 2, column 18: "));
    assert!(refusal("message M {\n  optional N n = 1; }").starts_with("line 2: "));
}

#[test]
fn options_that_nothing_declares_are_kept_and_their_imports_need_no_reference() {
    let schema = parse(&proto3(
        "import \"far/rules.proto\"; option (far.all) = true;
         message M { int32 a = 1 [(far.rule) = { min: 1 }, (far.use) = REQUIRED]; }",
    ));
    let served = schema.text(Form::Served);
    for part in [
        "import \"far/rules.proto\";",
        "(far.all) = true",
        "(far.rule) = { min : 1 }",
        "= REQUIRED",
    ] {
        assert!(served.contains(part), "{served}");
    }
    assert_eq!(parse(&served).text(Form::Served), served);
    assert_eq!(decode(&schema, b"\x08\x01").unwrap(), r#"{"a":1}"#);
}

#[test]
fn a_stored_schema_need_not_keep_the_rules_of_the_language() {
    let text = proto3("message M { int32 a = 1 [deprecated = 1]; reserved 1; }");
    assert!(Protobuf::parse(&text, &[], Strictness::New).is_err());
    assert!(Protobuf::parse(&text, &[], Strictness::Stored).is_ok());
}
