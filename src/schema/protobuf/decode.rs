//! A record as JSON for people and filters.
//!
//! Unlike in proto3's JSON mapping, fields have the names of the schema, 64-bit integers are numbers, and a field
//! without presence appears also with its default. A well-known type that its own JSON cannot express is an object.

use std::collections::BTreeMap;
use std::io::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost_reflect::prost_types::field_descriptor_proto::Type;

use super::literal;
use super::payload::{self, Occurrence};
use super::types::{Field, Message, Types};
use super::well_known::{self, ANY_BYTES, ANY_TYPE, NULL_VALUE, Time, WellKnown};
use super::wire::{self, Raw};
use crate::model::{DECODED_BYTES_MAX, DEPTH_MAX, Invalid, Selection};

/// The fields of all messages of one record, also the absent ones: two bytes are a message with thousands of those.
const FIELD_VISITS_MAX: usize = 16_000_000;

struct Decoder<'a> {
    types: &'a Types,
    json: &'a mut Vec<u8>,
    json_end: usize,
    field_visits: usize,
    depth: usize,
}

pub(super) fn decode(
    types: &Types,
    message: &Message,
    bytes: &[u8],
    selection: &Selection,
    json: &mut Vec<u8>,
) -> Result<(), Invalid> {
    // This also covers what is not selected, and what a later value replaces.
    payload::check(types, message, bytes, 1)?;

    let json_end = json.len() + DECODED_BYTES_MAX;
    let mut decoder = Decoder { types, json, json_end, field_visits: 0, depth: 0 };
    decoder.message(message, &[Occurrence::whole(bytes)], selection)?;
    decoder.check_room(0)
}

impl Decoder<'_> {
    fn message(
        &mut self,
        message: &Message,
        parts: &[Occurrence<'_>],
        selection: &Selection,
    ) -> Result<(), Invalid> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(wire::too_deep());
        }

        let values = payload::collect(message, parts)?;
        match message.well_known {
            Some(WellKnown::Transparent) => {
                self.field(&message.fields[0], &values, &Selection::All)?
            }
            Some(WellKnown::Value) => match values.last() {
                // The string "NaN" would be another member of the oneof.
                Some(Occurrence { raw: Raw::Fixed64(bits), .. })
                    if !f64::from_bits(*bits).is_finite() =>
                {
                    return Err(Invalid(format!("{}: JSON has no such number", message.name)));
                }
                Some(member) => {
                    self.field(&message.fields[member.field], &values, &Selection::All)?
                }
                None => self.json.extend_from_slice(b"null"),
            },
            Some(WellKnown::Any) if !values.is_empty() => self.any(&values)?,
            Some(WellKnown::Decimal) => match as_number(&values) {
                Some(number) => self.json.extend(number),
                None => self.object(message, &values, selection)?,
            },
            other => match other.and_then(|kind| as_text(kind, &values)) {
                Some(text) => self.string(&text)?,
                None => self.object(message, &values, selection)?,
            },
        }
        self.depth -= 1;
        Ok(())
    }

    fn object(
        &mut self,
        message: &Message,
        values: &[Occurrence<'_>],
        selection: &Selection,
    ) -> Result<(), Invalid> {
        self.json.push(b'{');
        self.members(message, values, selection)?;
        self.json.push(b'}');
        Ok(())
    }

    fn members(
        &mut self,
        message: &Message,
        values: &[Occurrence<'_>],
        selection: &Selection,
    ) -> Result<(), Invalid> {
        self.field_visits += message.fields.len();
        if self.field_visits > FIELD_VISITS_MAX {
            return Err(Invalid(format!(
                "the record's messages have more than {FIELD_VISITS_MAX} fields together"
            )));
        }

        let mut rest = values;
        for (index, field) in message.fields.iter().enumerate() {
            let (own, later) =
                rest.split_at(rest.iter().take_while(|value| value.field == index).count());
            rest = later;
            if own.is_empty() && (field.has_presence || field.extension_name().is_some()) {
                continue;
            }
            if let Some(selection) = selection.of_field(&field.name) {
                self.name(&field.name);
                self.field(field, own, selection)?;
            }
        }
        Ok(())
    }

    fn field(
        &mut self,
        field: &Field,
        values: &[Occurrence<'_>],
        selection: &Selection,
    ) -> Result<(), Invalid> {
        self.check_room(0)?;
        if let Some(entry) = self.types.entry_of(field) {
            return self.map(entry, values);
        }
        if !field.is_repeated() {
            return self.single(field, values, selection);
        }

        self.json.push(b'[');
        for (index, value) in values.chunks(1).enumerate() {
            if index > 0 {
                self.json.push(b',');
            }
            self.single(field, value, &Selection::All)?;
        }
        self.json.push(b']');
        Ok(())
    }

    /// Sorted by key. Of two entries with one key the later counts.
    fn map(&mut self, message: &Message, values: &[Occurrence<'_>]) -> Result<(), Invalid> {
        let mut entries = BTreeMap::new();
        for value in values.chunks(1) {
            let entry = payload::entry(message, value)?;
            entries.insert(entry.key, entry.value);
        }

        self.json.push(b'{');
        for (key, value) in entries {
            self.separate();
            self.string(&key)?;
            self.json.push(b':');
            self.single(&message.fields[1], &value, &Selection::All)?;
        }
        self.json.push(b'}');
        Ok(())
    }

    /// The parts of a message are merged. Of other values the last counts.
    fn single(
        &mut self,
        field: &Field,
        values: &[Occurrence<'_>],
        selection: &Selection,
    ) -> Result<(), Invalid> {
        self.check_room(0)?;
        if let Some(message) = self.types.message_of(field) {
            return self.message(message, values, selection);
        }

        let raw = values.last().map_or(Raw::zero(field.kind), |value| value.raw);
        match field.kind {
            Type::String => self.string(&String::from_utf8_lossy(raw.bytes()))?,
            Type::Bytes => self.base64(raw.bytes())?,
            Type::Bool => {
                self.json.extend_from_slice(if raw.bits() == 0 { b"false" } else { b"true" })
            }
            Type::Float | Type::Double => match literal::float(raw).as_str() {
                "nan" => self.string("NaN")?,
                "inf" => self.string("Infinity")?,
                "-inf" => self.string("-Infinity")?,
                digits => self.json.extend_from_slice(digits.as_bytes()),
            },
            Type::Enum => {
                let declared = &self.types.enums[field.target];
                match declared.names.get(&(raw.integer(Type::Enum) as i32)) {
                    Some(_) if declared.name == NULL_VALUE => self.json.extend_from_slice(b"null"),
                    Some(name) => self.string(name)?,
                    None => self.integer(raw.integer(Type::Enum)),
                }
            }
            kind => self.integer(raw.integer(kind)),
        }
        Ok(())
    }

    fn any(&mut self, values: &[Occurrence<'_>]) -> Result<(), Invalid> {
        let url = String::from_utf8_lossy(last(values, 0).bytes());
        let bytes = last(values, 1).bytes();
        let packed = url.rsplit('/').next().and_then(|name| self.types.message(name));
        let packed = packed
            .filter(|packed| payload::check(self.types, packed, bytes, self.depth + 1).is_ok());

        self.json.push(b'{');
        self.name(ANY_TYPE);
        self.string(&url)?;
        match packed {
            Some(packed) if packed.well_known.is_some() => {
                self.name("value");
                self.message(packed, &[Occurrence::whole(bytes)], &Selection::All)?;
            }
            Some(packed) => {
                self.members(
                    packed,
                    &payload::collect(packed, &[Occurrence::whole(bytes)])?,
                    &Selection::All,
                )?;
            }
            None => {
                self.name(ANY_BYTES);
                self.base64(bytes)?;
            }
        }
        self.json.push(b'}');
        Ok(())
    }

    /// Begins a member of the open object. No name of a field needs an escape.
    fn name(&mut self, name: &str) {
        self.separate();
        self.json.push(b'"');
        self.json.extend_from_slice(name.as_bytes());
        self.json.extend_from_slice(b"\":");
    }

    fn separate(&mut self) {
        if self.json.last() != Some(&b'{') {
            self.json.push(b',');
        }
    }

    fn string(&mut self, text: &str) -> Result<(), Invalid> {
        self.check_room(text.len())?;
        serde_json::to_writer(&mut *self.json, text).expect("a vector takes all that is written");
        Ok(())
    }

    fn base64(&mut self, bytes: &[u8]) -> Result<(), Invalid> {
        self.check_room(bytes.len())?;
        self.string(&STANDARD.encode(bytes))
    }

    fn integer(&mut self, value: i128) {
        write!(self.json, "{value}").expect("a vector takes all that is written");
    }

    fn check_room(&self, more_bytes: usize) -> Result<(), Invalid> {
        if self.json.len() + more_bytes > self.json_end {
            return Err(Invalid(format!(
                "the record has more than {DECODED_BYTES_MAX} bytes as JSON"
            )));
        }
        Ok(())
    }
}

fn last<'a>(values: &[Occurrence<'a>], field: usize) -> Raw<'a> {
    values.iter().rfind(|value| value.field == field).map_or(Raw::Varint(0), |value| value.raw)
}

fn as_number(values: &[Occurrence<'_>]) -> Option<Vec<u8>> {
    let precision = last(values, 1).bits() as u32;
    let scale = last(values, 2).bits() as i32;
    well_known::decimal_number(last(values, 0).bytes(), precision, scale)
}

fn as_text(kind: WellKnown, values: &[Occurrence<'_>]) -> Option<String> {
    let time =
        Time { seconds: last(values, 0).bits() as i64, nanos: last(values, 1).bits() as i32 };
    match kind {
        WellKnown::Timestamp => time.timestamp(),
        WellKnown::Duration => time.duration(),
        WellKnown::FieldMask => {
            let paths = values
                .iter()
                .map(|value| well_known::mask_path(str::from_utf8(value.raw.bytes()).ok()?));
            Some(paths.collect::<Option<Vec<_>>>()?.join(","))
        }
        WellKnown::Any | WellKnown::Value | WellKnown::Transparent | WellKnown::Decimal => None,
    }
}
