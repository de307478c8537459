//! The value of an option, from Protobuf's text format to bytes and back.

use std::collections::{BTreeMap, BTreeSet};

use prost_reflect::prost_types::field_descriptor_proto::Type;

use super::names::{join, keyword, scopes};
use super::payload::{self, Occurrence};
use super::types::{Field, Message, Types};
use super::well_known::WellKnown;
use super::wire::Raw;
use super::{DEFINITIONS_MAX, literal, too_many_definitions};
use crate::model::{Invalid, quoted};

/// Of the messages in one option.
pub(super) const OPTION_DEPTH_MAX: usize = 32;

/// Reads tokens that protox has separated by spaces.
pub(super) struct Parser<'a> {
    pub types: &'a Types,
    pub rest: &'a str,
}

pub(super) struct Writer<'a> {
    pub types: &'a Types,
    /// Those written so far, in the whole file.
    pub values: usize,
}

pub(super) fn too_deep() -> Invalid {
    Invalid(format!("the value nests deeper than {OPTION_DEPTH_MAX} levels"))
}

/// The extension of the message that `name` means in `scope`.
pub(super) fn extension<'a>(message: &'a Message, scope: &str, name: &str) -> Option<&'a Field> {
    let scope = if name.starts_with('.') { "" } else { scope };
    let name = name.trim_start_matches('.');
    scopes(scope).find_map(|outer| message.field_named(&format!("[{}]", join(outer, name))))
}

impl<'a> Parser<'a> {
    /// Appends one value of the field, with its tag. `depth` is 0 outside of braces.
    pub fn value(&mut self, field: &Field, depth: usize, out: &mut Vec<u8>) -> Result<(), Invalid> {
        if let Some(message) = self.types.message_of(field) {
            Raw::nested(field.kind, &self.message(message, depth + 1)?).write(field.number, out);
            return Ok(());
        }

        let is_negative = self.takes("-");
        let token = self.token();
        let wrong = || {
            Invalid(format!("{} is no {} for {}", quoted(token), keyword(field.kind), field.name))
        };
        if !matches!(field.kind, Type::String | Type::Bytes) {
            let signed = if is_negative { format!("-{token}") } else { token.to_owned() };
            self.number(field, &signed, depth).ok_or_else(wrong)?.write(field.number, out);
            return Ok(());
        }

        let content =
            |string: &str| literal::unescape(string.strip_prefix('"')?.strip_suffix('"')?);
        let mut bytes = content(token).filter(|_| !is_negative).ok_or_else(wrong)?;
        while self.rest.trim_start().starts_with('"') {
            bytes.extend(content(self.token()).ok_or_else(wrong)?);
        }
        Raw::Bytes(&bytes).write(field.number, out);
        Ok(())
    }

    fn number(&self, field: &Field, token: &str, depth: usize) -> Option<Raw<'static>> {
        let is_in_braces = depth > 0;
        match (field.kind, token) {
            (Type::Bool, "true") => Some(Raw::Varint(1)),
            (Type::Bool, "false") => Some(Raw::Varint(0)),
            (Type::Bool, "True" | "t" | "1") if is_in_braces => Some(Raw::Varint(1)),
            (Type::Bool, "False" | "f" | "0") if is_in_braces => Some(Raw::Varint(0)),
            (Type::Float | Type::Double, _) => {
                Some(Raw::from_float(field.kind, token.parse().ok()?))
            }
            (Type::Enum, _) => {
                let named = self.types.enums[field.target].numbers.get(token).copied();
                let number = named.or(token.parse().ok().filter(|_| is_in_braces))?;
                Raw::from_integer(Type::Enum, number.into())
            }
            _ => Raw::from_integer(field.kind, token.parse().ok()?),
        }
    }

    fn message(&mut self, message: &Message, depth: usize) -> Result<Vec<u8>, Invalid> {
        if depth > OPTION_DEPTH_MAX {
            return Err(too_deep());
        }
        let end = match self.token() {
            "{" => "}",
            "<" => ">",
            _ => return Err(Invalid(format!("a value of {} is written in braces", message.name))),
        };

        let mut body = Vec::new();
        let mut numbers = BTreeSet::new();
        let mut oneofs = BTreeSet::new();
        while !self.takes(end) {
            let name = self.field_name();
            self.takes(":");
            if name.contains('/') {
                self.any(message, &name, depth, &mut body)?;
            } else {
                let field = self.field(message, &name)?;
                let is_first = numbers.insert(field.number)
                    && field.oneof.is_none_or(|oneof| oneofs.insert(oneof));
                if !is_first && !field.is_repeated() {
                    return Err(Invalid(format!("{} or its oneof is set twice", field.name)));
                }
                self.values(field, depth, &mut body)?;
            }
            _ = self.takes(",") || self.takes(";");
        }
        Ok(body)
    }

    fn values(&mut self, field: &Field, depth: usize, out: &mut Vec<u8>) -> Result<(), Invalid> {
        if !field.is_repeated() || !self.takes("[") {
            return self.value(field, depth, out);
        }

        let mut is_first = true;
        while !self.takes("]") {
            if !is_first && !self.takes(",") {
                return Err(Invalid(format!("the list of {} lacks a comma", field.name)));
            }
            self.value(field, depth, out)?;
            is_first = false;
        }
        Ok(())
    }

    /// `[type.googleapis.com/full.Name] { … }`
    fn any(
        &mut self,
        any: &Message,
        name: &str,
        depth: usize,
        out: &mut Vec<u8>,
    ) -> Result<(), Invalid> {
        let url = name.trim_matches(['[', ']']);
        let packed = url.rsplit('/').next().and_then(|name| self.types.message(name));
        let Some(packed) = packed.filter(|_| any.well_known == Some(WellKnown::Any)) else {
            return Err(Invalid(format!("{} cannot hold {}", any.name, quoted(url))));
        };

        Raw::Bytes(url.as_bytes()).write(1, out);
        Raw::Bytes(&self.message(packed, depth + 1)?).write(2, out);
        Ok(())
    }

    fn field<'m>(&self, message: &'m Message, name: &str) -> Result<&'m Field, Invalid> {
        let field = match name.strip_prefix('[') {
            Some(inner) => extension(message, &message.name, inner.trim_end_matches(']')),
            None => {
                let group = || {
                    message
                        .field_named(&name.to_ascii_lowercase())
                        .filter(|field| field.kind == Type::Group)
                };
                message.field_named(name).filter(|field| field.name == name).or_else(group)
            }
        };
        field.ok_or_else(|| Invalid(format!("{} has no field {}", message.name, quoted(name))))
    }

    fn field_name(&mut self) -> String {
        let mut name = self.token().to_owned();
        while name.starts_with('[') && !name.ends_with(']') && !self.rest.is_empty() {
            name.push_str(self.token());
        }
        name
    }

    fn takes(&mut self, expected: &str) -> bool {
        let after = self.rest.trim_start().strip_prefix(expected);
        self.rest = after.unwrap_or(self.rest);
        after.is_some()
    }

    /// Empty at the end.
    fn token(&mut self) -> &'a str {
        let rest = self.rest.trim_start();
        let len = if rest.starts_with('"') { literal::string_len(rest) } else { rest.find(' ') };
        let (token, after) = rest.split_at(len.unwrap_or(rest.len()));
        self.rest = after;
        token
    }
}

impl Writer<'_> {
    /// One text for each value of the field. `indent` is that of the line on which they begin.
    pub fn values(
        &mut self,
        field: &Field,
        occurrences: &[Occurrence<'_>],
        indent: &str,
        depth: usize,
    ) -> Result<Vec<String>, Invalid> {
        self.values += occurrences.len();
        if self.values > DEFINITIONS_MAX {
            return Err(too_many_definitions());
        }

        let Some(message) = self.types.message_of(field) else {
            let first = if field.is_repeated() { 0 } else { occurrences.len() - 1 };
            return Ok(occurrences[first..]
                .iter()
                .map(|occurrence| self.scalar(field, occurrence.raw))
                .collect());
        };
        if !field.is_repeated() {
            return Ok(vec![self.message(message, occurrences, indent, depth + 1)?]);
        }

        // Some clients write a map in another order each time, so its entries are sorted.
        let mut texts = BTreeMap::new();
        for (index, occurrence) in occurrences.chunks(1).enumerate() {
            let key = if message.is_map_entry {
                payload::entry(message, occurrence)?.key
            } else {
                format!("{index:020}")
            };
            texts.insert(key, self.message(message, occurrence, indent, depth + 1)?);
        }
        Ok(texts.into_values().collect())
    }

    fn message(
        &mut self,
        message: &Message,
        parts: &[Occurrence<'_>],
        indent: &str,
        depth: usize,
    ) -> Result<String, Invalid> {
        if depth > OPTION_DEPTH_MAX {
            return Err(too_deep());
        }

        let mut occurrences = payload::collect(message, parts)?;
        occurrences.sort_by_key(|occurrence| message.fields[occurrence.field].number as usize);
        let inner = format!("{indent}  ");
        let mut members = Vec::new();
        for values in occurrences.chunk_by(|a, b| a.field == b.field) {
            let field = &message.fields[values[0].field];
            let is_zero = values[values.len() - 1].raw == Raw::zero(field.kind);
            let group = self.types.message_of(field).filter(|_| field.kind == Type::Group);
            let group = group.filter(|_| field.extension_name().is_none());
            let name = group.and_then(|group| group.name.rsplit('.').next()).unwrap_or(&field.name);

            if field.is_repeated() {
                let item_indent = format!("{inner}  ");
                let items = self
                    .values(field, values, &item_indent, depth)?
                    .join(&format!(",\n{item_indent}"));
                members.push(format!("{inner}{name}: [\n{item_indent}{items}\n{inner}]"));
            } else if !is_zero || (field.has_presence && !message.is_map_entry) {
                members.push(format!(
                    "{inner}{name}: {}",
                    self.values(field, values, &inner, depth)?.concat()
                ));
            }
        }
        Ok(if members.is_empty() {
            "{}".to_owned()
        } else {
            format!("{{\n{}\n{indent}}}", members.join(",\n"))
        })
    }

    fn scalar(&self, field: &Field, raw: Raw<'_>) -> String {
        match field.kind {
            Type::String | Type::Bytes => literal::quote(raw.bytes()),
            Type::Bool => (raw.bits() != 0).to_string(),
            // Older compilers do not take `inf` in an option, and all of them round this to it.
            Type::Float | Type::Double => literal::float(raw).replace("inf", "1e999"),
            Type::Enum => {
                let number = raw.integer(Type::Enum) as i32;
                self.types.enums[field.target]
                    .names
                    .get(&number)
                    .cloned()
                    .unwrap_or_else(|| number.to_string())
            }
            kind => raw.integer(kind).to_string(),
        }
    }
}
