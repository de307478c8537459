//! Tests of Avro through `Dialect`, and what they share.

mod compatibility;
mod properties;
mod records;
mod texts;

use super::*;

const ROLES: Roles<'static> = Roles { reader: "the new schema", writer: "version 1" };

/// Single quotes stand for double ones in all texts of these tests.
fn json(text: &str) -> String {
    text.replace('\'', "\"")
}

fn parsed(text: &str) -> Avro {
    Avro::parse(&json(text), &[], Strictness::New).unwrap()
}

fn refusal(text: &str) -> String {
    Avro::parse(&json(text), &[], Strictness::New).unwrap_err().0
}

fn import(name: &str, text: &str) -> Import {
    Import { name: name.to_owned(), text: json(text).into() }
}

fn record(name: &str, fields: &str) -> String {
    format!("{{'type':'record','name':'{name}','fields':[{fields}]}}")
}

fn field(name: &str, field_type: &str) -> String {
    format!("{{'name':'{name}','type':{field_type}}}")
}

/// A flat text in which `T<n>` has `width` fields of `T<n-1>`. The root's last field has the last of them.
fn chain(len: usize, width: usize, innermost: &str) -> String {
    let mut definitions = vec![record("T0", &field("x", innermost))];
    for level in 1..len {
        let inner = format!("'T{}'", level - 1);
        let fields: Vec<String> =
            (0..width).map(|place| field(&format!("f{place}"), &inner)).collect();
        definitions.push(record(&format!("T{level}"), &fields.join(",")));
    }

    let all = field("all", &format!("{{'type':'array','items':[{}]}}", definitions.join(",")));
    record("Root", &format!("{all},{}", field("last", &format!("'T{}'", len - 1))))
}

fn decoded(schema: &Avro, payload: &[u8]) -> Result<String, Invalid> {
    let mut text = Vec::new();
    schema.decode(payload, &[], &Selection::All, &mut text)?;
    Ok(String::from_utf8(text).unwrap())
}

fn encoded(schema: &Avro, value: &str) -> Result<Vec<u8>, Invalid> {
    schema.encode(&json(value), None).map(|encoded| encoded.payload)
}
