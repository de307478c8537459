//! A record as a line of a file, in pieces: escapes make the line up to six times as large as the record. Pure.

use std::borrow::Cow;
use std::iter::{from_fn, once};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ottla_base::text::date;
use ottla_broker::api::console::scan::{Field, Found};
use serde::Deserialize;
use serde_json::json;

use crate::console::records::text_of;

/// A multiple of three, so that the base64 of the pieces is that of the whole.
const PIECE_BYTES: usize = 48 << 10;

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Format {
    Jsonl,
    Csv,
}

type Piece<'a> = Cow<'a, str>;
pub(super) type Pieces<'a> = Box<dyn Iterator<Item = Piece<'a>> + Send + 'a>;

impl Format {
    /// JSON has the fields that `ottla produce --input json` reads. The bytes are there also if the search `decodes`.
    pub fn record<'a>(self, topic: &'a str, found: &'a Found, decodes: bool) -> Pieces<'a> {
        let Found { partition, offset, timestamp_ms, key, value, .. } = found;
        let headers = found.headers.iter().enumerate().flat_map(|(at, (name, value))| {
            joined([
                fixed(if at == 0 { "[" } else { ",[" }),
                to_json(Some(name)),
                fixed(","),
                to_json(value.as_ref()),
                fixed("]"),
            ])
        });
        let headers = joined([fixed("["), Box::new(headers), fixed("]")]);
        let [key_json, value_json] =
            [&found.decoded.key, &found.decoded.value].map(|part| Some(&part.as_ref()?.json));

        match self {
            Format::Jsonl => {
                let topic = json!(topic);
                let head = format!(
                    r#"{{"topic":{topic},"partition":{partition},"offset":{offset},"timestamp_ms":{timestamp_ms},"key":"#
                );
                joined([
                    fixed(head),
                    to_json(key.as_ref()),
                    fixed(",\"value\":"),
                    to_json(value.as_ref()),
                    fixed(",\"headers\":"),
                    headers,
                    member(",\"decoded_key\":", key_json),
                    member(",\"decoded_value\":", value_json),
                    fixed("}\n"),
                ])
            }
            Format::Csv => {
                let time =
                    date::format(*timestamp_ms).filter(|_| *timestamp_ms >= 0).unwrap_or_default();
                let place = fixed(format!(",{partition},{offset},{time},"));
                joined([
                    cell(topic),
                    place,
                    to_cell(key.as_ref()),
                    fixed(","),
                    to_cell(value.as_ref()),
                    fixed(","),
                    quoted("", headers),
                    if decodes {
                        joined([fixed(","), to_cell(key_json), fixed(","), to_cell(value_json)])
                    } else {
                        fixed("")
                    },
                    fixed("\r\n"),
                ])
            }
        }
    }

    pub fn count(self, value: &str, count: u64) -> Pieces<'_> {
        match self {
            Format::Jsonl => fixed(format!("{{\"value\":{},\"count\":{count}}}\n", json!(value))),
            Format::Csv => joined([cell(value), fixed(format!(",{count}\r\n"))]),
        }
    }
}

fn to_json(field: Option<&Field>) -> Pieces<'_> {
    let Some(field) = field else { return fixed("null") };
    let Some(text) = text_of(field) else {
        return joined([fixed("{\"base64\":\""), base64(field), fixed("\"}")]);
    };
    let escaped = split(text).map(|piece| {
        let quoted = serde_json::to_string(&piece).expect("every text is JSON");
        Piece::from(quoted[1..quoted.len() - 1].to_owned())
    });
    joined([fixed("\""), Box::new(escaped), fixed("\"")])
}

fn member<'a>(name: &'static str, json: Option<&'a Field>) -> Pieces<'a> {
    json.and_then(text_of).map_or_else(|| fixed(""), |json| joined([fixed(name), split(json)]))
}

fn to_cell(field: Option<&Field>) -> Pieces<'_> {
    let Some(field) = field else { return fixed("") };
    text_of(field).map_or_else(|| quoted("base64:", base64(field)), cell)
}

/// A spreadsheet takes a cell that begins with one of these for a formula, also in quotes.
fn cell(text: &str) -> Pieces<'_> {
    let is_formula =
        text.starts_with(['\t', '\r', '\n']) || text.trim_start().starts_with(['=', '+', '-', '@']);
    quoted(if is_formula { "'" } else { "" }, split(text))
}

fn quoted<'a>(prefix: &'static str, content: Pieces<'a>) -> Pieces<'a> {
    let escaped = content.map(|piece| Piece::from(piece.replace('"', "\"\"")));
    joined([fixed("\""), fixed(prefix), Box::new(escaped), fixed("\"")])
}

fn base64(field: &Field) -> Pieces<'_> {
    Box::new(field.bytes.chunks(PIECE_BYTES).map(|bytes| STANDARD.encode(bytes).into()))
}

fn split(mut text: &str) -> Pieces<'_> {
    Box::new(from_fn(move || {
        let (piece, rest) = text.split_at(text.floor_char_boundary(PIECE_BYTES));
        text = rest;
        (!piece.is_empty()).then_some(piece.into())
    }))
}

fn fixed<'a>(text: impl Into<Piece<'a>>) -> Pieces<'a> {
    Box::new(once(text.into()))
}

fn joined<'a, const N: usize>(parts: [Pieces<'a>; N]) -> Pieces<'a> {
    Box::new(Vec::from(parts).into_iter().flatten())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_cell_is_a_formula() {
        for formula in ["=1+1", " +1", "-1", "@A1", "\tx"] {
            assert_eq!(String::from_iter(cell(formula)), format!("\"'{formula}\""));
        }
        assert_eq!(String::from_iter(cell("a=1")), "\"a=1\"");
    }

    #[test]
    fn the_pieces_of_a_large_record_are_small_and_make_one_line() {
        let field = |bytes: &[u8]| Field { bytes: bytes.to_vec(), size: bytes.len() };
        let text = "\0€\"".repeat(PIECE_BYTES);
        let binary = vec![0xff; PIECE_BYTES + 1];
        let headers = vec![(field(b"a"), None), (field(b""), Some(field(b"b")))];
        let found = Found {
            partition: 1,
            offset: 2,
            timestamp_ms: 3,
            key: Some(field(&binary)),
            value: Some(field(text.as_bytes())),
            headers,
            header_count: 2,
            decoded: Default::default(),
        };
        assert!(
            Format::Jsonl.record("t", &found, false).all(|piece| piece.len() <= 6 * PIECE_BYTES)
        );

        let line: serde_json::Value =
            String::from_iter(Format::Jsonl.record("t", &found, false)).parse().unwrap();
        assert_eq!(line["value"], text);
        assert_eq!(line["key"]["base64"], STANDARD.encode(&binary));

        let line = String::from_iter(Format::Csv.record("t", &found, false));
        let row = csv::Reader::from_reader(line.as_bytes()).headers().unwrap().clone();
        assert_eq!([&row[5], &row[6]], [&text, r#"[["a",null],["","b"]]"#]);
    }
}
