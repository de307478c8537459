//! The JSON of records: checked against the limits, and made compact.

use serde::de::IgnoredAny;
use serde_json::Value;

use super::number;
use crate::json::Json;
use crate::model::{DECODED_BYTES_MAX, DEPTH_MAX, Invalid};

/// Of a record that is validated. A parsed value takes many times the memory of its text.
const VALUES_MAX: usize = 500_000;

/// Appends the payload without white space. Digits and escapes stay as they are.
pub(super) fn compact(payload: &[u8], json: &mut Vec<u8>) -> Result<(), Invalid> {
    let text = text(payload)?;
    check_syntax(text)?;

    json.reserve(text.len());
    scan(text, |byte| json.push(byte)).map(|_| ())
}

/// The text of a record that may be validated, and an upper bound on the number of its values.
pub(super) fn checked(payload: &[u8]) -> Result<(&str, usize), Invalid> {
    let text = text(payload)?;
    let values = scan(text, |_| ())?;
    if values > VALUES_MAX {
        return Err(Invalid(format!(
            "the record has more than {VALUES_MAX} values, the limit for validation"
        )));
    }

    check_syntax(text)?;
    Ok((text, values))
}

fn check_syntax(text: &str) -> Result<(), Invalid> {
    let parsed = serde_json::from_str::<IgnoredAny>(text);
    parsed.map(drop).map_err(|error| Invalid(format!("the record is not JSON: {error}")))
}

/// With sorted names, and with one representation for equal numbers.
pub(super) fn value(json: Json) -> Value {
    match json {
        Json::Null => Value::Null,
        Json::Bool(flag) => Value::Bool(flag),
        Json::Number(digits) => Value::Number(number::parse(&digits)),
        Json::String(text) => Value::String(text),
        Json::Array(items) => {
            // Plain loops keep the frames of the recursion small in a debug build.
            let mut values = Vec::with_capacity(items.len());
            for item in items {
                values.push(value(item));
            }
            Value::Array(values)
        }
        Json::Object(members) => {
            let mut values = serde_json::Map::new();
            for (name, member) in members {
                values.insert(name, value(member));
            }
            Value::Object(values)
        }
    }
}

fn text(payload: &[u8]) -> Result<&str, Invalid> {
    let size = payload.len();
    if size > DECODED_BYTES_MAX {
        return Err(Invalid(format!(
            "the record has {size} bytes, and the limit is {DECODED_BYTES_MAX}"
        )));
    }

    let text = str::from_utf8(payload)
        .map_err(|error| Invalid(format!("the record is not JSON: {error}")))?;
    Ok(text.strip_prefix('\u{feff}').unwrap_or(text))
}

/// Checks the depth, and passes on all but white space. Returns an upper bound on the number of values.
fn scan(text: &str, mut keep: impl FnMut(u8)) -> Result<usize, Invalid> {
    let mut values = 1;
    let mut depth = 0_usize;
    let mut is_in_string = false;
    let mut is_escaped = false;
    for byte in text.bytes() {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'"' => is_in_string = !is_in_string,
            _ if is_in_string => is_escaped = byte == b'\\',
            b' ' | b'\t' | b'\r' | b'\n' => continue,
            b'[' | b'{' if depth == DEPTH_MAX => {
                return Err(Invalid(format!("the record nests deeper than {DEPTH_MAX} levels")));
            }
            b'[' | b'{' => {
                depth += 1;
                values += 1;
            }
            b']' | b'}' => depth = depth.saturating_sub(1),
            b',' => values += 1,
            _ => {}
        }
        keep(byte);
    }
    Ok(values)
}
