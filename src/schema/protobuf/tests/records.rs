//! Records to JSON and back.

use super::*;
use crate::protobuf::wire::Raw;

fn round_trip(schema: &Protobuf, json: &str) -> String {
    decode(schema, &schema.encode(json, None).unwrap().payload).unwrap()
}

#[test]
fn a_record_has_exact_numbers_and_its_defaults() {
    let schema = parse(ORDER);
    let empty = r#"{"total":0,"steps":[],"items":{},"state":"NEW","blob":"","unit_price":0}"#;
    assert_eq!(decode(&schema, &[]).unwrap(), empty);
    assert_eq!(schema.encode(empty, None).unwrap().payload, b"");

    let full = concat!(
        r#"{"total":-9223372036854775807,"user_name":"","steps":[-1,2],"items":{"-3":{"count":18446744073709551615}},"#,
        r#""state":"PAID","blob":"/w==","at":"2030-01-31T12:00:00.250Z","unit_price":0.1,"card":"é"}"#
    );
    assert_eq!(round_trip(&schema, full), full);

    let encoded = schema
        .encode(r#"{"unitPrice":1,"user":"a","total":"150","steps":[-1,1],"at":null}"#, None)
        .unwrap();
    assert_eq!(encoded.payload, b"\x08\x96\x01\x12\x01a\x1a\x02\x01\x02\x45\x00\x00\x80\x3f");
    assert_eq!(schema.encode("{}", Some("Order.Item")).unwrap().message, [0, 1]);
    assert_eq!(schema.encode("{}", Some("shop.Nothing")).unwrap().message, [1]);
}

#[test]
fn later_values_replace_earlier_ones_and_messages_merge() {
    let payload = b"\x08\x01\x18\x02\x1a\x01\x04\x08\x02\x52\x02\x12\x00\x4a\x00\
        \x52\x02\x08\x07\x52\x00\x28\x09\x78\x01";
    let expected = r#"{"total":2,"steps":[1,2],"items":{},"state":9,"blob":"","unit_price":0,"voucher":{"count":7}}"#;
    let schema = parse(ORDER);
    assert_eq!(decode(&schema, payload).unwrap(), expected);

    let mut json = Vec::new();
    schema
        .decode(
            payload,
            &[0],
            &Selection::Fields(vec![("total".to_owned(), Selection::All)]),
            &mut json,
        )
        .unwrap();
    assert_eq!(json, br#"{"total":2}"#);
}

#[test]
fn json_that_does_not_fit_is_refused_by_name() {
    let schema = parse(ORDER);
    for [json, expected] in [
        [
            r#"{"voucher":{"cuont":1}}"#,
            r#"shop.Order.voucher: shop.Order.Item has no field "cuont""#,
        ],
        [r#"{"total":9223372036854775808}"#, "shop.Order.total: a value of int64 is expected"],
        [r#"{"state":"LOST"}"#, "shop.Order.state: a value of shop.State is expected"],
        [r#"{"unit_price":1e39}"#, "shop.Order.unit_price: a value of float is expected"],
        [r#"{"card":"","voucher":{}}"#, "shop.Order.voucher: another field of the oneof payment"],
        [r#"{"user":"","user_name":""}"#, "shop.Order.user_name: it is set under two names"],
        [r#"{"at":"2030-02-30T00:00:00Z"}"#, "shop.Order.at: a time such as"],
    ] {
        let error = schema.encode(json, None).unwrap_err().0;
        assert!(error.starts_with(expected), "{error}");
    }
}

#[test]
fn a_valid_record_is_whole_and_has_its_required_fields() {
    let schema = parse(LEGACY);
    let json = r#"{"id":1,"line":[{"text":"YQ=="},{}],"[extra]":"NaN"}"#;
    assert_eq!(round_trip(&schema, json), json);

    assert_eq!(schema.validate(b"\x08\x01\x78\x01", &[]), Ok(()));
    assert_eq!(schema.validate(b"\x08\x01\x22\x00\x22\x02\x08\x01", &[]), Ok(()));
    assert_eq!(
        schema.validate(b"\x08\x01\x22\x00", &[]).unwrap_err().0,
        "Legacy.id: the required field is missing"
    );
    assert!(schema.encode("{}", None).is_err());
    for payload in
        [&b"\x08\x01\x08"[..], b"\x08\x01\x00", b"\x0a\x00", b"\x08\x01\x13\x1c", b"\x08\x01\x14"]
    {
        assert!(schema.validate(payload, &[]).is_err(), "{payload:?}");
    }
    assert!(parse(ORDER).validate(b"\x12\x01\xff", &[]).unwrap_err().0.contains("UTF-8"));
}

#[test]
fn well_known_types_have_their_own_json() {
    let files = ["any", "duration", "field_mask", "struct", "timestamp", "wrappers"];
    let imports = files.map(|name| format!("import \"google/protobuf/{name}.proto\";")).concat();
    let schema = parse(&proto3(&format!(
        "package google.protobuf; {imports} message M {{ Any a = 1; Duration d = 2; FieldMask f = 3; Struct s = 4;
         Timestamp t = 5; Int64Value w = 6; Value v = 7; }}"
    )));
    for json in [
        r#"{"d":"-0.000001s","f":"a.userName,b","s":{"a":[1.5,null,{},"",false]},"w":0,"v":null}"#,
        r#"{"a":{"@type":"x/google.protobuf.M","t":"0001-01-01T00:00:00Z"}}"#,
        r#"{"a":{"@type":"x/google.protobuf.Duration","value":"3s"}}"#,
        r#"{"a":{"@type":"x/Unknown","@value":"AQ=="},"t":{"seconds":1,"nanos":-1}}"#,
    ] {
        assert_eq!(round_trip(&schema, json), json);
    }
    assert_eq!(
        round_trip(&schema, r#"{"t":"1970-01-01T00:00:00.5+01:30"}"#),
        r#"{"t":"1969-12-31T22:30:00.500Z"}"#
    );
}

#[test]
fn confluents_decimal_is_a_number_with_all_its_digits() {
    let schema = parse(&proto3(
        "import \"confluent/type/decimal.proto\"; message M { confluent.type.Decimal d = 1; }",
    ));
    assert_eq!(
        decode(&schema, b"\x0a\x08\x0a\x02\x2f\x12\x10\x05\x18\x02").unwrap(),
        r#"{"d":120.50}"#
    );

    // Readers round the last one to two digits, so it is not the number 120.50.
    let rounded = r#"{"value":"LxI=","precision":2,"scale":2}"#;
    for number in
        ["120.50", "-0.001", "0", "12e3", "7e-400", "123456789012345678901234567890.5", rounded]
    {
        let json = format!(r#"{{"d":{number}}}"#);
        assert_eq!(round_trip(&schema, &json), json);
    }
}

proptest::proptest! {
    /// The members of the oneof have values that look alike, also their defaults.
    #[test]
    fn decoding_and_encoding_again_keeps_the_value_and_the_member_of_a_oneof(
        member in 1..=8_u32,
        number in proptest::prop_oneof![0..2_u64, proptest::num::u64::ANY],
        text in "[a-z0-9]{0,4}",
    ) {
        let schema = parse(&proto3(
            "message M { oneof o { int64 a = 1; uint64 b = 2; sint64 c = 3; fixed64 d = 4;
             string e = 5; bytes f = 6; Paid g = 7; Cancelled h = 8; } }
             message Paid { optional uint64 order = 1; } message Cancelled { optional uint64 order = 1; }",
        ));
        let mut event = Vec::new();
        Raw::Varint(number).write(1, &mut event);

        let raw = match member {
            1..=3 => Raw::Varint(number),
            4 => Raw::Fixed64(number),
            5 | 6 => Raw::Bytes(text.as_bytes()),
            _ => Raw::Bytes(&event),
        };
        let mut payload = Vec::new();
        raw.write(member, &mut payload);

        let shown = decode(&schema, &payload).unwrap();
        proptest::prop_assert_eq!(schema.encode(&shown, None).unwrap().payload, payload);
    }
}
