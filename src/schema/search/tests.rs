use bytes::Bytes;
use ottla_protocol::records::record::Header;
use proptest::prelude::{Strategy, any, prop_oneof, proptest};

use super::*;

const NOW_MS: i64 = 1_769_846_400_000;
const ORDER: &str = r#"{"id": 7, "total": 19.5, "user": {"name": "Ad\u00e9le", "tags": ["a", "b"]},
    "content-type": null, "items": [{"sku": "x", "n": 1}, {"sku": "y", "n": 3}], "big": 18446744073709551615}"#;

fn record(key: &[u8], value: &[u8]) -> Record {
    let header = |key: &'static str, value: Option<&'static str>| Header {
        key: key.into(),
        value: value.map(Bytes::from),
    };
    let headers = vec![header("a", Some("1")), header("a", Some("2")), header("trace-id", None)];
    let (key, value) = (Some(key.to_vec().into()), Some(value.to_vec().into()));
    Record { key, value, headers: headers.into(), ..Record::default() }
}

fn run(filter: Option<&str>, count_by: Option<&str>, record: &Record) -> String {
    let mut query = match Query::compile(filter, count_by, NOW_MS) {
        Ok(query) => query,
        Err(error) => return format!("invalid: {error}"),
    };
    let timestamp_ms = NOW_MS - 60_000;
    match query.evaluate(Candidate { topic: "t", partition: 2, offset: 40, timestamp_ms, record }) {
        Ok(Verdict::Match(group)) => group.unwrap_or("match".into()),
        Ok(Verdict::NoMatch) => "no match".into(),
        Ok(Verdict::Skipped(skip)) => query.explain(&skip),
        Err(_) => "too costly".into(),
    }
}

fn filter(text: &str, record: &Record) -> String {
    run(Some(text), None, record)
}

#[test]
fn a_filter_sees_every_part_of_a_record() {
    let order = record(br#"{"region":"eu"}"#, ORDER.as_bytes());
    for text in [
        "value.id == 7 && value.id == 7.0 && value.total > 19 && value.id < 7.5",
        "value.user.name == 'Adéle' && value['user']['name'].startsWith('A')",
        "value.user.tags[1] == 'b' && 'a' in value.user.tags && size(value.user) == 2",
        "value['content-type'] == null && value.`content-type` == null && value.big > 1",
        "value.items.exists(item, item.sku == 'y' && item.n > 2)",
        "value.items.map(value, value.n) == [1, 3] && value.items.all(it, has(it.sku))",
        "has(value.user.name) && !has(value.nothing) && !has(value.nothing.below)",
        "'id' in value && value.user.name != '' && type(value.id) == int",
        "value.missing == 1 || value.id == 7",
        "key.region == 'eu' && key.contains('region')",
        "value.contains('\"total\"') && text.lowerAscii().contains('ad')",
        "value.user.name.matches('(?i)^ad.le$') && matches(topic, 't')",
        "headers.a == '2' && headers['trace-id'] == null && 'a' in headers && !has(headers.b)",
        "headers.a == 2 && headers.a > 1.5 && 3 > headers.a && headers.a in [1, 2] && headers.a == partition",
        "value.total * 2 == 39 && value.id + 0.5 == 7.5 && value.id / 2 == 3 && topic + 's' == 'ts'",
        "value.contains('Adéle') && text.matches('Ad.le') && text.lowerAscii().contains('adé')",
        "topic == 't' && partition == 2 && offset == 40",
        "timestamp > now - duration('5m') && timestamp < timestamp('2026-01-31T08:00:00Z')",
    ] {
        assert_eq!(filter(text, &order), "match", "{text}");
        assert_eq!(filter(&format!("!({text})"), &order), "no match", "{text}");
    }
}

#[test]
fn what_is_no_json_is_text_or_bytes_or_null() {
    assert_eq!(filter("value == 'a b' && key == 'k'", &record(b"k", b"a b")), "match");
    let binary = record(b"\xff\x00", b"\xfeok");
    assert_eq!(filter(r"key == b'\xff\x00' && value.endsWith('ok')", &binary), "match");
    assert_eq!(filter("key == null && value == null && text == ''", &Record::default()), "match");
    assert_eq!(filter("value.id == 1", &record(b"", "\u{feff}{\"id\":1}\r\n".as_bytes())), "match");
    for broken in [&b"{\"id\":1"[..], b"{\"id\":1} x", b""] {
        assert_eq!(filter("value.id == 1", &record(b"", broken)), "the value is no JSON");
        assert_eq!(filter("has(value.id)", &record(b"", broken)), "the value is no JSON");
    }
    assert_eq!(filter("value.id == 1", &record(b"", b"[1]")), "value.id is missing");
}

#[test]
fn a_skipped_record_has_a_reason_without_its_content() {
    let order = record(b"k", ORDER.as_bytes());
    for (text, reason) in [
        ("headers.b == '1'", "the header b is missing"),
        ("value.items[0].price > 1", "the field price is missing"),
        ("value.id", "the filter is neither true nor false"),
        ("value.id / 0 == 1", "division by zero"),
        ("value.user.name > 1", "string and int"),
        ("value.id.matches('7')", "matches does not take"),
    ] {
        let found = filter(text, &order);
        assert!(found.contains(reason), "{text}: {found}");
    }
}

#[test]
fn a_filter_that_can_never_match_runs_with_a_warning() {
    let warning = |text| Query::compile(Some(text), None, NOW_MS).unwrap().never_matches();
    for (text, advice) in [
        ("false", "can never match"),
        ("'value.id' == '7'", "without quotes"),
        ("key == 'a' && offset > 1 && key == 'b'", "join them with ||"),
    ] {
        assert_eq!(filter(text, &record(b"a", b"")), "no match");
        assert!(warning(text).unwrap().contains(advice), "{text}");
    }
    for text in ["true", "Smith", "key == 'a' || key == 'b'"] {
        assert_eq!(warning(text), None, "{text}");
    }
}

#[test]
fn a_wrong_expression_is_refused_with_advice() {
    let deep = format!("key == {}1{}", "[".repeat(100), "]".repeat(100));
    let chain = format!("offset == 1{}", "+1".repeat(1000));
    let path = format!("value{}", ".a".repeat(1000));
    for (text, advice) in [
        ("value.id = 7", "column 10"),
        ("status == 'paid'", "write value.status"),
        ("key.includes('a')", "there is no function includes"),
        ("key.matches(text)", "one pattern in quotes"),
        ("key.matches('(')", "unclosed group"),
        ("timestamp > timestamp('noon')", "timestamp(\"2026-"),
        ("offset.x == 1", "offset has no field x"),
        ("Order{id: 1} == 1", "no message types"),
        ("", "column"),
        ("value.total = 5", "write =="),
        ("status = paid", "put it in quotes"),
        ("text contains 'a'", "column"),
        ("partition == '0'", "compares a number with a string"),
        ("timestamp > '2026-01-31'", "write timestamp("),
        (&"1".repeat(5000), "the limit is 4096"),
        (&deep, "24"),
        (&chain, "24"),
        (&path, "24"),
    ] {
        let found = filter(text, &Record::default());
        assert!(found.starts_with("invalid") && found.contains(advice), "{text}: {found}");
    }
}

#[test]
fn the_deepest_expression_fits_on_the_stack_and_a_long_disjunction_is_not_deep() {
    let deep = format!("{}true{}", "[1].all(x, ".repeat(11), ")".repeat(11));
    assert_eq!(filter(&deep, &Record::default()), "match");
    let deep = format!("size({}1{}) == 1", "[".repeat(21), "]".repeat(21));
    assert_eq!(filter(&deep, &Record::default()), "match");
    let terms: Vec<_> = (0..100).map(|it| format!("offset == {it}")).collect();
    assert_eq!(filter(&terms.join(" || "), &Record::default()), "match");
}

#[test]
fn no_expression_takes_unbounded_time_or_memory() {
    let hundred = format!("[{}0]", "0,".repeat(99));
    let loops = format!("{}true{}", format!("{hundred}.all(x, ").repeat(8), ")".repeat(8));
    let large = record(b"", &vec![b'a'; 1 << 20]);
    for text in [
        loops.clone(),
        format!("{loops} || true"),
        format!("size([text]{}) > 0", ".map(x, x + x + x + x)".repeat(12)),
        format!("size([text]{}) > 0", ".map(x, [x, x, x, x])".repeat(12)),
        format!("{hundred}.all(x, !text.contains('b'))"),
        "text.matches('a{1000}b')".into(),
    ] {
        assert_eq!(filter(&text, &large), "too costly", "{text}");
    }
}

#[test]
fn deep_json_is_skipped_over_and_never_built() {
    let nested = format!("{}{}", "[".repeat(100_000), "]".repeat(100_000));
    let deep = record(b"", format!(r#"{{"deep":{nested},"id":1}}"#).as_bytes());
    assert_eq!(filter("value.id == 1", &deep), "match");
    assert_eq!(filter("size(value.deep) == 1", &deep), "the value is no JSON");
}

#[test]
fn records_are_grouped_by_any_value() {
    let order = record(b"\xff", ORDER.as_bytes());
    for (text, group) in [
        ("value.user.name", "Adéle"),
        ("value.total", "19.5"),
        ("[partition, value.id > 1]", "2, true"),
        ("key", "0xff"),
        ("value.missing", "match"),
    ] {
        assert_eq!(run(Some("value.id == 7"), Some(text), &order), group);
    }
    let long = record("é".repeat(1000).as_bytes(), b"");
    assert_eq!(run(None, Some("key"), &long), "é".repeat(128) + "…");
}

#[test]
fn plain_words_are_found_in_any_part_and_letter_case() {
    let order = record("ОШИБКА in a@b.example".as_bytes(), ORDER.as_bytes());
    for words in
        ["ADÉLE", "'adéle'", " ошибка in a@b.example ", "19.5", "trace-id", r#""sku": "y""#]
    {
        assert_eq!(filter(words, &order), "match", "{words}");
        assert_eq!(filter(words, &Record::default()), "no match", "{words}");
    }
}

#[test]
fn a_key_of_twenty_digits_is_compared_exactly() {
    let card = record(b"89014103211118510721", b"");
    assert_eq!(filter("key == 89014103211118510720", &card), "no match");
    assert_eq!(filter("key in [1, 89014103211118510721]", &card), "match");
}

#[test]
fn a_field_is_read_as_a_time() {
    let times = record(
        b"",
        br#"{"all": ["2026-01-31T09:00:00+01:00", 1769846400, 1769846400000], "ttl": "1m"}"#,
    );
    assert_eq!(
        filter("value.all.all(at, timestamp(at) - duration(value.ttl) == timestamp)", &times),
        "match"
    );
    assert!(filter("timestamp(value.ttl) > 0", &times).contains("no time"));
}

#[test]
fn a_comparison_that_never_meets_its_type_is_reported() {
    let record = &record(b"k", br#"{"id": "7", "ids": ["7"], "none": null}"#);
    for (text, is_reported) in [
        ("value.id == 7", true),
        ("value.id != 7", true),
        ("value.id in [7, 8]", true),
        ("7 in value.ids", true),
        ("value.ids.exists(id, id == 7)", true),
        ("key == 7", true),
        ("value.id == 8 || value.id == '8'", false),
        ("value.none == 7 || value.id == null", false),
    ] {
        let mut query = Query::compile(Some(text), None, 0).unwrap();
        query
            .evaluate(Candidate { topic: "t", partition: 0, offset: 0, timestamp_ms: 0, record })
            .unwrap();
        assert_eq!(query.type_mismatch().is_some(), is_reported, "{text}");
    }
}

fn numbers() -> impl Strategy<Value = String> {
    let fractions = any::<f64>().prop_filter("JSON has no others", |number| number.is_finite());
    prop_oneof![
        fractions.prop_map(|number| serde_json::json!(number).to_string()),
        "-?[1-9][0-9]{0,24}",
        "-?[0-9]\\.[0-9]{1,20}([eE][+-]?[0-9]{1,2})?",
    ]
}

proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(48))]

    #[test]
    fn any_value_of_a_record_finds_it(
        number in numbers(), text in "(?s).{0,12}", is_escaped: bool, schema_id: Option<u32>,
    ) {
        let shown = serde_json::json!(text).to_string();
        let escapes = Vec::from_iter(text.encode_utf16().map(|unit| format!("\\u{unit:04x}"))).concat();
        let stored = if is_escaped { format!("\"{escapes}\"") } else { shown.clone() };

        let mut value = schema_id.map_or(vec![], |id| [&[0][..], &id.to_be_bytes()[..]].concat());
        value.extend(format!("{{{stored}: [{number}, {stored}]}}").bytes());
        let json = record(number.as_bytes(), &value);
        let fields = format!("value[{shown}][0] == {number} && value[{shown}][1] == {shown}");
        for copied in [&number, &shown, &format!("{fields} && key == {number} && text.contains({shown})")] {
            assert_eq!(filter(copied, &json), "match", "{copied}");
        }

        let plain = record(text.as_bytes(), number.as_bytes());
        assert_eq!(filter(&format!("key == {shown} && value == '{number}'"), &plain), "match");
    }

    #[test]
    fn any_bytes_find_their_record(bytes: Vec<u8>) {
        let escapes = Vec::from_iter(bytes.iter().map(|byte| format!("\\x{byte:02x}"))).concat();
        for copied in [format!("b'{escapes}'"), format!("key == b'{escapes}'")] {
            assert_eq!(filter(&copied, &record(&bytes, b"")), "match", "{copied}");
        }
    }
}
