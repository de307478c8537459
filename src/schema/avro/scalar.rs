//! Encodes the values that contain no others, and says which type suits such a value best.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::defaults::{integer, latin1, non_finite};
use super::logical::{Logical, parse_uuid};
use super::types::{Kind, Type};
use super::wire::{write_bytes, write_long, write_size};
use crate::decimal;
use crate::json::Json;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Notation {
    /// What the decoder writes.
    Plain,
    /// A default in a schema: each byte is a character, also in a logical type.
    Default,
}

/// `None` if the value is not of the type.
pub(super) fn write(
    declared: &Type,
    value: &Json,
    notation: Notation,
    payload: &mut Vec<u8>,
) -> Option<()> {
    match (&declared.kind, value) {
        (Kind::Null, Json::Null) => {}
        (Kind::Boolean, Json::Bool(is_true)) => payload.push(u8::from(*is_true)),
        (Kind::Int, _) => write_long(i32::try_from(whole(declared, value)?).ok()?.into(), payload),
        (Kind::Long, _) => write_long(whole(declared, value)?, payload),
        (Kind::Float, Json::Number(digits)) => {
            payload.extend(
                digits.parse::<f32>().ok().filter(|number| number.is_finite())?.to_le_bytes(),
            );
        }
        (Kind::Double, Json::Number(digits)) => {
            payload.extend(
                digits.parse::<f64>().ok().filter(|number| number.is_finite())?.to_le_bytes(),
            );
        }
        (Kind::Float, Json::String(word)) => {
            payload.extend((non_finite(word)? as f32).to_le_bytes())
        }
        (Kind::Double, Json::String(word)) => payload.extend(non_finite(word)?.to_le_bytes()),
        (Kind::String, Json::String(text)) => write_bytes(text.as_bytes(), payload),
        (Kind::Enum(enumeration), Json::String(symbol)) => {
            write_size(*enumeration.places.get(symbol)?, payload);
        }
        (Kind::Bytes, _) => write_bytes(&binary(declared, value, notation)?, payload),
        (Kind::Fixed(size), _) => {
            payload.extend(binary(declared, value, notation).filter(|bytes| bytes.len() == *size)?);
        }
        _ => return None,
    }
    Some(())
}

/// The content of bytes or of a fixed.
pub(super) fn binary(declared: &Type, value: &Json, notation: Notation) -> Option<Vec<u8>> {
    if notation == Notation::Default {
        return Some(latin1(value.as_str()?).collect());
    }

    match (declared.logical, value) {
        (Some(Logical::Decimal(decimal)), Json::Number(text) | Json::String(text)) => {
            let number = decimal.parse(text).and_then(|bytes| sign_extended(bytes, &declared.kind));
            let raw = || STANDARD.decode(value.as_str()?).ok();
            number.or_else(|| raw().filter(|bytes| !decimal::is_number(bytes)))
        }
        (Some(Logical::Uuid), Json::String(text)) => parse_uuid(text),
        (_, Json::String(text)) => STANDARD.decode(text).ok(),
        _ => None,
    }
}

/// Lower is better: the types that take few values, and keep them exactly, come first. `None` cannot fit.
pub(super) fn rank(branch: &Type, value: &Json) -> Option<u8> {
    let rank = match (value, &branch.kind, branch.logical) {
        (Json::Null, Kind::Null, _) | (Json::Bool(_), Kind::Boolean, _) => 0,

        (Json::Number(_), Kind::Int | Kind::Long, None) => 0,
        (Json::Number(_), _, Some(Logical::Decimal(_))) => 1,
        (Json::Number(_), _, Some(Logical::Temporal(_))) => 2,
        (Json::Number(digits), Kind::Float, _) if is_exact_float(digits) => 3,
        (Json::Number(_), Kind::Double, _) => 4,
        (Json::Number(_), Kind::Float, _) => 5,

        (Json::String(_), Kind::Enum(_), _) => 0,
        (Json::String(_), _, Some(Logical::Temporal(_))) => 1,
        (Json::String(_), Kind::Fixed(_), Some(Logical::Uuid)) => 1,
        (Json::String(_), Kind::String, _) => 2,
        (Json::String(_), _, Some(Logical::Decimal(_))) => 4,
        (Json::String(_), Kind::Bytes | Kind::Fixed(_), _) => 3,
        (Json::String(_), Kind::Float | Kind::Double, _) => 5,
        _ => return None,
    };
    Some(rank)
}

/// What to write for a type, in a refusal.
pub(super) fn expectation(declared: &Type) -> String {
    let words = match (&declared.kind, declared.logical) {
        (_, Some(logical @ Logical::Decimal(_))) => return logical.describe(),
        (_, Some(Logical::Temporal(temporal))) => {
            return format!("a string like \"{}\", or an integer", temporal.example());
        }
        (Kind::Fixed(_), Some(Logical::Uuid)) => "a UUID with its hyphens",
        (Kind::Fixed(size), _) => return format!("{size} bytes in base64"),
        (Kind::Null, _) => "null",
        (Kind::Boolean, _) => "true or false",
        (Kind::Int, _) => "an integer of 32 bits",
        (Kind::Long, _) => "an integer of 64 bits",
        (Kind::Float | Kind::Double, _) => "a number in its range",
        (Kind::Bytes, _) => "a string in base64",
        (Kind::String, _) => "a string",
        (Kind::Enum(_), _) => "one of its symbols",
        (Kind::Array(_), _) => "an array",
        (Kind::Map(_) | Kind::Record(_), _) => "an object",
        (Kind::Union(_), _) => "a value of one of its branches",
    };
    words.to_owned()
}

fn whole(declared: &Type, value: &Json) -> Option<i64> {
    match (declared.logical, value) {
        (Some(Logical::Temporal(temporal)), Json::String(text)) => temporal.parse(text),
        _ => integer(value),
    }
}

/// A decimal in a fixed fills it.
fn sign_extended(bytes: Vec<u8>, kind: &Kind) -> Option<Vec<u8>> {
    let Kind::Fixed(size) = *kind else { return Some(bytes) };
    if size > decimal::BYTES_MAX {
        return None;
    }

    let sign = if bytes[0] >= 0x80 { 0xff } else { 0 };
    let mut extended = vec![sign; size.checked_sub(bytes.len())?];
    extended.extend(bytes);
    Some(extended)
}

/// Whether a float is decoded to the same number again.
fn is_exact_float(digits: &str) -> bool {
    let printed = digits.parse::<f32>().ok().and_then(|number| serde_json::to_string(&number).ok());
    printed.is_some_and(|printed| printed.parse::<f64>() == digits.parse::<f64>())
}
