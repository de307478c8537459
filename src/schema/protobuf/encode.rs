//! A record from JSON: from what `decode` gives, or from proto3's JSON mapping.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use prost_reflect::prost_types::field_descriptor_proto::Type;

use super::names::keyword;
use super::types::{Field, Message, Types};
use super::well_known::{self, ANY_BYTES, ANY_TYPE, NULL_VALUE, Time, WellKnown};
use super::wire::{self, Raw};
use crate::json::Json;
use crate::model::{DEPTH_MAX, Invalid, quoted};

/// Up to here a double holds each integer.
const EXACT_DOUBLE_MAX: f64 = (1_u64 << 53) as f64;

struct Encoder<'a> {
    types: &'a Types,
    /// The outermost message, and the fields that lead to the present value.
    path: Vec<&'a str>,
    depth: usize,
}

/// It does not check required fields.
pub(super) fn encode(types: &Types, message: &Message, json: &Json) -> Result<Vec<u8>, Invalid> {
    Encoder { types, path: vec![&message.name], depth: 0 }.message(message, json)
}

impl<'a> Encoder<'a> {
    fn message(&mut self, message: &'a Message, json: &Json) -> Result<Vec<u8>, Invalid> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(wire::too_deep());
        }

        let mut body = Vec::new();
        match (message.well_known, json) {
            (Some(WellKnown::Transparent), _) => self.field(&message.fields[0], json, &mut body)?,
            (Some(WellKnown::Value), _) => {
                let member = match json {
                    Json::Null => 0,
                    Json::Number(_) => 1,
                    Json::String(_) => 2,
                    Json::Bool(_) => 3,
                    Json::Object(_) => 4,
                    Json::Array(_) => 5,
                };
                self.field(&message.fields[member], json, &mut body)?;
            }
            (Some(WellKnown::Any), Json::Object(members)) if !members.is_empty() => {
                body = self.any(json, members)?
            }
            (Some(WellKnown::FieldMask), Json::String(paths)) => {
                for path in paths.split(',').filter(|path| !path.is_empty()) {
                    Raw::Bytes(well_known::snake(path).as_bytes()).write(1, &mut body);
                }
            }
            (Some(WellKnown::Timestamp), Json::String(text)) => {
                let expected = || self.expected("a time such as \"2030-01-31T12:00:00Z\"", json);
                body = time(Time::from_timestamp(text).ok_or_else(expected)?);
            }
            (Some(WellKnown::Duration), Json::String(text)) => {
                let expected = || self.expected("a duration such as \"1.5s\"", json);
                body = time(Time::from_duration(text).ok_or_else(expected)?);
            }
            (Some(WellKnown::Decimal), Json::Number(text) | Json::String(text)) => {
                body = well_known::decimal_message(text)
                    .ok_or_else(|| self.expected("a decimal", json))?;
            }
            (_, Json::Object(members)) => body = self.members(message, members, None)?,
            _ => return Err(self.expected(&message.name, json)),
        }
        self.depth -= 1;
        Ok(body)
    }

    /// In the order of their numbers, as other encoders write them.
    fn members(
        &mut self,
        message: &'a Message,
        members: &[(String, Json)],
        ignored: Option<&str>,
    ) -> Result<Vec<u8>, Invalid> {
        let mut encoded = BTreeMap::new();
        let mut oneofs = BTreeSet::new();
        for (name, value) in members.iter().filter(|(name, _)| Some(name.as_str()) != ignored) {
            let Some(field) = message.field_named(name) else {
                return Err(self.error(&format!(
                    "{} has no field {}; remove or rename it",
                    message.name,
                    quoted(name)
                )));
            };
            if *value == Json::Null && !self.takes_null(field) {
                continue;
            }

            self.path.push(&field.name);
            if let Some(oneof) = message.oneof_of(field).filter(|oneof| !oneofs.insert(*oneof)) {
                return Err(
                    self.error(&format!("another field of the oneof {oneof} is set; keep one"))
                );
            }
            let mut bytes = Vec::new();
            self.field(field, value, &mut bytes)?;
            if encoded.insert(field.number, bytes).is_some() {
                return Err(self.error("it is set under two names; keep one"));
            }
            self.path.pop();
        }
        Ok(encoded.into_values().flatten().collect())
    }

    /// For other fields, null is the same as leaving them out.
    fn takes_null(&self, field: &Field) -> bool {
        let is_value = self
            .types
            .message_of(field)
            .is_some_and(|message| message.well_known == Some(WellKnown::Value));
        let is_null = field.kind == Type::Enum && self.types.enums[field.target].name == NULL_VALUE;
        (is_value || is_null) && !field.is_repeated()
    }

    fn field(&mut self, field: &Field, json: &Json, out: &mut Vec<u8>) -> Result<(), Invalid> {
        if let Some(entry) = self.types.entry_of(field) {
            let Json::Object(members) = json else { return Err(self.expected("an object", json)) };
            for (key, value) in members {
                let mut body = Vec::new();
                let flag = key.parse().ok().filter(|_| entry.fields[0].kind == Type::Bool);
                self.single(
                    &entry.fields[0],
                    &flag.map_or_else(|| Json::String(key.clone()), Json::Bool),
                    &mut body,
                )?;
                self.single(&entry.fields[1], value, &mut body)?;
                Raw::Bytes(&body).write(field.number, out);
            }
            return Ok(());
        }

        if !field.is_repeated() {
            let start = out.len();
            self.single(field, json, out)?;
            let mut zero = Vec::new();
            Raw::zero(field.kind).write(field.number, &mut zero);
            if !field.has_presence && out[start..] == zero {
                out.truncate(start);
            }
            return Ok(());
        }

        let Json::Array(items) = json else { return Err(self.expected("an array", json)) };
        if !field.is_packed || items.is_empty() {
            return items.iter().try_for_each(|item| self.single(field, item, out));
        }
        let mut packed = Vec::new();
        for item in items {
            self.number(field, item)?.write_bare(&mut packed);
        }
        Raw::Bytes(&packed).write(field.number, out);
        Ok(())
    }

    fn single(&mut self, field: &Field, json: &Json, out: &mut Vec<u8>) -> Result<(), Invalid> {
        if let Some(message) = self.types.message_of(field) {
            Raw::nested(field.kind, &self.message(message, json)?).write(field.number, out);
            return Ok(());
        }

        match (field.kind, json) {
            (Type::String, Json::String(text)) => {
                Raw::Bytes(text.as_bytes()).write(field.number, out)
            }
            (Type::Bytes, _) => Raw::Bytes(&self.base64(json)?).write(field.number, out),
            _ => self.number(field, json)?.write(field.number, out),
        }
        Ok(())
    }

    fn number(&self, field: &Field, json: &Json) -> Result<Raw<'static>, Invalid> {
        let declared = (field.kind == Type::Enum).then(|| &self.types.enums[field.target]);
        let raw = match (field.kind, json) {
            (Type::Bool, Json::Bool(value)) => Some(Raw::Varint((*value).into())),
            (Type::Enum, Json::Null)
                if declared.is_some_and(|declared| declared.name == NULL_VALUE) =>
            {
                Some(Raw::Varint(0))
            }
            (Type::Float | Type::Double, Json::Number(text) | Json::String(text)) => {
                float(field.kind, text)
            }
            (kind, Json::Number(text) | Json::String(text)) => {
                let named = declared
                    .and_then(|declared| declared.numbers.get(text))
                    .map(|&number| number.into());
                named.or_else(|| integer(text)).and_then(|value| Raw::from_integer(kind, value))
            }
            _ => None,
        };
        raw.ok_or_else(|| {
            let name =
                declared.map_or_else(|| keyword(field.kind), |declared| declared.name.clone());
            self.expected(&format!("a value of {name}"), json)
        })
    }

    fn any(&mut self, json: &Json, members: &[(String, Json)]) -> Result<Vec<u8>, Invalid> {
        let Some(url) = json.get(ANY_TYPE).and_then(Json::as_str) else {
            return Err(self.error(&format!("an Any names its type; add \"{ANY_TYPE}\"")));
        };
        let packed = url.rsplit('/').next().and_then(|name| self.types.message(name));
        let only = |name: &str| json.get(name).filter(|_| members.len() == 2);

        let bytes = match (only(ANY_BYTES), packed) {
            (Some(bytes), _) => self.base64(bytes)?,
            (None, Some(packed)) if packed.well_known.is_some() => {
                let value = only("value")
                    .ok_or_else(|| self.error("an Any of this type has only a \"value\""))?;
                self.message(packed, value)?
            }
            (None, Some(packed)) => self.members(packed, members, Some(ANY_TYPE))?,
            (None, None) => {
                let problem = format!(
                    "the type {} is unknown; give its bytes as \"{ANY_BYTES}\"",
                    quoted(url)
                );
                return Err(self.error(&problem));
            }
        };

        let mut body = Vec::new();
        Raw::Bytes(url.as_bytes()).write(1, &mut body);
        if !bytes.is_empty() {
            Raw::Bytes(&bytes).write(2, &mut body);
        }
        Ok(body)
    }

    /// In either alphabet, with or without padding.
    fn base64(&self, json: &Json) -> Result<Vec<u8>, Invalid> {
        let digits = json
            .as_str()
            .map(|text| text.trim_end_matches('=').replace('-', "+").replace('_', "/"));
        digits
            .and_then(|digits| STANDARD_NO_PAD.decode(digits).ok())
            .ok_or_else(|| self.expected("base64", json))
    }

    fn expected(&self, what: &str, found: &Json) -> Invalid {
        let found = match found {
            Json::Array(_) => "an array".to_owned(),
            Json::Object(_) => "an object".to_owned(),
            Json::String(text) => quoted(text),
            Json::Number(digits) => format!("the number {}", quoted(digits)),
            Json::Null | Json::Bool(_) => found.compact(),
        };
        self.error(&format!("{what} is expected, not {found}"))
    }

    fn error(&self, problem: &str) -> Invalid {
        Invalid(format!("{}: {problem}", self.path.join(".")))
    }
}

/// Also `1e3` and `1.0`.
fn integer(text: &str) -> Option<i128> {
    let is_whole = |value: &f64| value.fract() == 0.0 && value.abs() < EXACT_DOUBLE_MAX;
    text.parse().ok().or_else(|| text.parse().ok().filter(is_whole).map(|value: f64| value as i128))
}

/// Digits that are too large for the type do not become infinity.
fn float(kind: Type, text: &str) -> Option<Raw<'static>> {
    let value: f64 =
        if kind == Type::Float { text.parse::<f32>().ok()?.into() } else { text.parse().ok()? };
    (value.is_finite() || matches!(text, "NaN" | "Infinity" | "-Infinity"))
        .then(|| Raw::from_float(kind, value))
}

fn time(time: Time) -> Vec<u8> {
    let mut body = Vec::new();
    for (number, value) in [(1, time.seconds), (2, time.nanos.into())] {
        if value != 0 {
            Raw::Varint(value as u64).write(number, &mut body);
        }
    }
    body
}
