//! What holds for generated schemas, values and bytes.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

/// A type, and a value of it as the decoder writes it. Each `#` in the type becomes a number of its own.
#[derive(Clone, Debug)]
struct Sample {
    schema: String,
    value: String,
}

fn sample(schema: &str, value: impl ToString) -> Sample {
    Sample { schema: schema.to_owned(), value: value.to_string() }
}

fn leaves() -> impl Strategy<Value = Sample> {
    let decimal = "{'type':'bytes','scale':1,'logicalType':'decimal','precision':40}";
    let date = "{'logicalType':'date','type':'int','a':1e-7}";
    prop_oneof![
        any::<bool>().prop_map(|value| sample("'boolean'", value)),
        any::<i32>().prop_map(|value| sample("{'type':'int'}", value)),
        any::<i64>().prop_map(|value| sample("'long'", value)),
        proptest::num::f64::NORMAL.prop_map(|value| sample("'double'", serde_json::json!(value))),
        "[a-zé ]{0,5}".prop_map(|value| sample("'string'", format!("'{value}'"))),
        any::<i128>().prop_map(|value| sample(decimal, format!("{value}.5"))),
        (0..10_000, 1..13)
            .prop_map(|(year, month)| sample(date, format!("'{year:04}-{month:02}-28'"))),
        Just(sample(
            "{'type':'enum','name':'a.E#','symbols':['A','B'],'aliases':['Z','b.Y']}",
            "'B'"
        )),
        Just(sample("{'type':'fixed','name':'F#','namespace':'','size':2,'doc':''}", "'YWI='")),
    ]
}

fn samples() -> impl Strategy<Value = Sample> {
    let nested = leaves().prop_recursive(4, 12, 3, |inner| {
        prop_oneof![
            inner.clone().prop_map(|Sample { schema, value }| {
                sample(
                    &format!("{{'type':'array','items':{schema}}}"),
                    format!("[{value},{value}]"),
                )
            }),
            inner.clone().prop_map(|Sample { schema, value }| {
                sample(
                    &format!("{{'type':'map','values':['null',{schema}]}}"),
                    format!("{{'j':null,'k':{value}}}"),
                )
            }),
            (inner.clone(), inner, "(a\\.|b\\.)?R#").prop_map(|(a, b, name)| {
                let fields = format!("{},{}", field("a", &a.schema), field("b", &b.schema));
                sample(&record(&name, &fields), format!("{{'a':{},'b':{}}}", a.value, b.value))
            }),
        ]
    });
    nested.prop_map(|Sample { schema, value }| {
        let numbered = schema.split('#').enumerate().map(|(place, part)| match place {
            0 => part.to_owned(),
            _ => format!("{place}{part}"),
        });
        Sample { schema: numbered.collect(), value }
    })
}

/// Branches whose values look alike as JSON, each with a payload.
fn alike_branches() -> Vec<(String, Vec<u8>)> {
    let of_one_field = |name: &str, only: &str| record(name, &field(only, "'long'"));
    let fixed = |name: &str, rest: &str| format!("{{'type':'fixed','name':'{name}',{rest}}}");
    let map = "{'type':'map','values':'long'}";

    let branches: [(String, &[u8]); 24] = [
        ("'null'".into(), b""),
        ("'int'".into(), b"\x0e"),
        ("{'type':'int','logicalType':'date'}".into(), b"\x00"),
        ("'long'".into(), b"\x0e"),
        ("{'type':'long','logicalType':'time-micros'}".into(), b"\x01"),
        ("'float'".into(), &7_f32.to_le_bytes()),
        ("'float'".into(), &f32::INFINITY.to_le_bytes()),
        ("'double'".into(), &7_f64.to_le_bytes()),
        ("'string'".into(), b"\x08YWJj"),
        ("'string'".into(), b"\x141970-01-01"),
        ("'string'".into(), b"\x10Infinity"),
        ("'bytes'".into(), b"\x06abc"),
        ("{'type':'bytes','logicalType':'decimal','precision':4}".into(), b"\x02\x07"),
        (fixed("F", "'size':3"), b"abc"),
        (fixed("D", "'size':1,'logicalType':'decimal','precision':2"), b"\x07"),
        ("{'type':'enum','name':'E','symbols':['YWJj']}".into(), b"\x00"),
        ("{'type':'enum','name':'b.E','symbols':['YWJj']}".into(), b"\x00"),
        (of_one_field("a.R", "x"), b"\x0e"),
        (of_one_field("R", "x"), b"\x0e"),
        (of_one_field("L", "long"), b"\x0e"),
        (map.into(), b"\x02\x02x\x0e\x00"),
        (map.into(), b"\x02\x08long\x0e\x00"),
        (map.into(), b"\x00"),
        ("{'type':'array','items':'long'}".into(), b"\x00"),
    ];
    branches.into_iter().map(|(text, payload)| (text, payload.to_vec())).collect()
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 128,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn printing_and_parsing_keeps_the_text(sample in samples()) {
        let schema = parsed(&sample.schema);
        let served = schema.text(Form::Served);
        let normalized = schema.text(Form::Normalized);

        prop_assert_eq!(&parsed(&served).text(Form::Served), &served);
        prop_assert_eq!(&parsed(&schema.text(Form::Pretty)).text(Form::Served), &served);
        prop_assert_eq!(&parsed(&served).text(Form::Normalized), &normalized);
        prop_assert_eq!(&parsed(&normalized).text(Form::Normalized), &normalized);
        prop_assert_eq!(parsed(&normalized).cannot_read(&schema, ROLES, Policy::Strict), []);
    }

    #[test]
    fn encoding_and_decoding_keeps_the_value(sample in samples()) {
        let schema = parsed(&sample.schema);
        let payload = encoded(&schema, &sample.value).unwrap();
        prop_assert_eq!(decoded(&schema, &payload), Ok(json(&sample.value)));
    }

    #[test]
    fn decoding_and_encoding_again_keeps_the_value_and_the_branch(
        candidates in proptest::sample::subsequence(alike_branches(), 2..12).prop_shuffle(),
    ) {
        // A union has each type without a name once.
        let mut texts = Vec::new();
        let mut payloads = Vec::new();
        for (text, payload) in candidates {
            texts.push(text);
            if Avro::parse(&json(&format!("[{}]", texts.join(","))), &[], Strictness::New).is_ok() {
                payloads.push([vec![2 * payloads.len() as u8], payload].concat());
            } else {
                texts.pop();
            }
        }

        let schema = parsed(&format!("[{}]", texts.join(",")));
        for payload in payloads {
            let shown = decoded(&schema, &payload).unwrap();
            prop_assert_eq!(encoded(&schema, &shown), Ok(payload), "{} of {:?}", shown, texts);
        }
    }

    #[test]
    fn any_bytes_are_decoded_if_they_are_valid(
        sample in samples(),
        noise in proptest::collection::vec(any::<u8>(), 0..24),
    ) {
        let schema = parsed(&sample.schema);
        let valid = encoded(&schema, &sample.value).unwrap();
        let mut payloads = vec![noise.clone()];
        for (place, byte) in noise.iter().enumerate() {
            let mut damaged = valid.clone();
            damaged[place * 7 % valid.len()] = *byte;
            payloads.push(damaged);
        }

        for payload in payloads {
            let text = decoded(&schema, &payload);
            prop_assert_eq!(text.clone().err(), schema.validate(&payload, &[]).err());
            prop_assert!(text.map_or(true, |text| Json::parse(&text, Comments::Refused).is_ok()));
        }
    }

    #[test]
    fn a_decimal_has_the_shortest_twos_complement(number in any::<i128>(), shift in 0..128_u32) {
        let number: i128 = number >> shift;
        let bits = 129 - number.leading_zeros().max(number.leading_ones()) as usize;
        let bytes = &number.to_be_bytes()[16 - bits.div_ceil(8)..];

        let schema = parsed("{'type':'bytes','logicalType':'decimal','precision':39}");
        prop_assert_eq!(encoded(&schema, &number.to_string()), Ok(bytes.to_vec()));
        prop_assert_eq!(decoded(&schema, bytes), Ok(number.to_string()));
    }
}
