//! Strings, numbers and defaults as a `.proto` text writes them.

use prost_reflect::prost_types::field_descriptor_proto::Type;
use prost_reflect::prost_types::{FieldDescriptorProto, FileDescriptorProto};

use super::names::{each_message, join};
use super::types::Types;
use super::wire::Raw;
use crate::model::{Invalid, Strictness, quoted};

/// Of the string that the text begins with, with its quotes. It must end on its line.
pub(super) fn string_len(text: &str) -> Option<usize> {
    let bytes = text.as_bytes();
    let mut at = 1;
    loop {
        match *bytes.get(at)? {
            b'\n' => return None,
            b'\\' => at += 2,
            byte if byte == bytes[0] => return Some(at + 1),
            _ => at += 1,
        }
    }
}

/// In ASCII, without quotes around it.
pub(super) fn escape(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    bytes.iter().for_each(|&byte| push_escaped(byte, &mut text));
    text
}

/// In quotes. Letters beyond ASCII stay readable.
pub(super) fn quote(bytes: &[u8]) -> String {
    let mut text = String::from('"');
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            if character.is_ascii() {
                push_escaped(character as u8, &mut text);
            } else {
                text.push(character);
            }
        }
        text.push_str(&escape(chunk.invalid()));
    }
    text + "\""
}

fn push_escaped(byte: u8, text: &mut String) {
    match byte {
        b'"' | b'\\' | b'\n' | b'\r' | b'\t' => text.extend(byte.escape_ascii().map(char::from)),
        b' '..=b'~' => text.push(byte.into()),
        _ => text.extend(
            [b'\\', b'0' + (byte >> 6), b'0' + (byte >> 3 & 7), b'0' + (byte & 7)].map(char::from),
        ),
    }
}

/// Of a string without its quotes.
pub(super) fn unescape(text: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, escaped)) = rest.split_once('\\') {
        bytes.extend_from_slice(before.as_bytes());
        let first = *escaped.as_bytes().first()?;
        rest = escaped.get(1..)?;
        match first {
            b'0'..=b'7' => {
                rest = escaped;
                bytes.push(take_digits(&mut rest, 8, 3)? as u8);
            }
            b'x' | b'X' => bytes.push(take_digits(&mut rest, 16, 2)? as u8),
            b'u' | b'U' => {
                let mut code = take_digits(&mut rest, 16, if first == b'u' { 4 } else { 8 })?;
                if (0xd800..0xdc00).contains(&code) {
                    rest = rest.strip_prefix("\\u")?;
                    let low = take_digits(&mut rest, 16, 4)
                        .filter(|low| (0xdc00..0xe000).contains(low))?;
                    code = 0x10000 + ((code - 0xd800) << 10) + (low - 0xdc00);
                }
                bytes.extend_from_slice(char::from_u32(code)?.encode_utf8(&mut [0; 4]).as_bytes());
            }
            _ => {
                let place = br#"abfnrtv\?'""#.iter().position(|&letter| letter == first)?;
                bytes.push(b"\x07\x08\x0c\n\r\t\x0b\\?'\""[place]);
            }
        }
    }
    bytes.extend_from_slice(rest.as_bytes());
    Some(bytes)
}

fn take_digits(rest: &mut &str, radix: u32, len_max: usize) -> Option<u32> {
    let len = rest.chars().take(len_max).take_while(|digit| digit.is_digit(radix)).count();
    let (digits, after) = rest.split_at(len);
    *rest = after;
    u32::from_str_radix(digits, radix).ok()
}

/// The shortest digits that give the same float or double, or `inf`, `-inf` or `nan`.
pub(super) fn float(raw: Raw<'_>) -> String {
    // Unlike the plain form, the debug form has an exponent where that is shorter.
    let text = match raw {
        Raw::Fixed32(bits) => format!("{:?}", f32::from_bits(bits)),
        _ => format!("{:?}", f64::from_bits(raw.bits())),
    };
    match text.strip_suffix(".0") {
        Some(whole) if whole != "-0" => whole.to_owned(),
        _ => text.to_ascii_lowercase(),
    }
}

/// Gives each default one spelling. A stored schema loses a default that does not fit its field.
pub(super) fn rewrite_defaults(
    file: &mut FileDescriptorProto,
    types: &Types,
    strictness: Strictness,
) -> Result<(), Invalid> {
    let rewrite = |scope: &str, fields: &mut [FieldDescriptorProto]| {
        for field in fields {
            let Some(written) = field.default_value.take() else { continue };
            field.default_value = default(field, &written, types);
            if field.default_value.is_none() && strictness == Strictness::New {
                let path = join(scope, field.name());
                return Err(Invalid(format!(
                    "{path}: the default {} is not of its type; change it",
                    quoted(&written)
                )));
            }
        }
        Ok(())
    };

    let package = file.package().to_owned();
    rewrite(&package, &mut file.extension)?;
    each_message(&package, &mut file.message_type, &mut |name, message| {
        rewrite(name, &mut message.field)?;
        rewrite(name, &mut message.extension)
    })
}

fn default(field: &FieldDescriptorProto, written: &str, types: &Types) -> Option<String> {
    match field.r#type() {
        Type::String => Some(written.to_owned()),
        Type::Bytes => Some(escape(&unescape(written)?)),
        Type::Bool => written.parse::<bool>().ok().map(|value| value.to_string()),
        Type::Enum => types
            .enum_named(field.type_name())?
            .numbers
            .contains_key(written)
            .then(|| written.to_owned()),
        kind @ (Type::Float | Type::Double) => {
            Some(float(Raw::from_float(kind, written.parse().ok()?)))
        }
        kind => Some(Raw::from_integer(kind, written.parse().ok()?)?.integer(kind).to_string()),
    }
}
