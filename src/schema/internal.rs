//! The records of Kafka's internal topics as JSON, by the tables of `protocol/schema`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use ottla_base::types::Uuid;
use ottla_protocol::layouts::{Field, Kind, Layout};
use ottla_protocol::records::record::Record;
use ottla_protocol::wire::reader::Reader;
use ottla_protocol::wire::{DecodeError, Text};

use super::frame::Part;
use super::json::Json;

/// Of one record. Each takes about a hundred bytes here.
const VALUES_MAX: usize = 200_000;

/// A key begins with the type of its record, and a value with its version.
pub(crate) fn decode(layouts: &[Layout], record: &Record, part: Part) -> Option<Vec<u8>> {
    let key = i16::from_be_bytes(*record.key.as_ref()?.first_chunk()?);
    let layout =
        layouts.iter().find(|layout| layout.is_key == (part == Part::Key) && layout.key == key)?;

    let mut reader = Reader::new(part.of(record)?.clone());
    let first: i16 = reader.get("version").ok()?;
    let version = if part == Part::Key { 0 } else { first };
    if !layout.versions.contains(&version) {
        return None;
    }

    let is_flexible = version >= layout.flexible_from;
    reader.set_version(version, is_flexible);
    let mut walk = Walk { is_flexible, values: 0 };
    let mut members = walk.members(&mut reader, layout.fields).ok()?;
    reader.finish().ok()?;

    if part == Part::Key {
        let name = layout.name.strip_suffix("Key").unwrap_or(layout.name);
        members.insert(0, ("type".to_owned(), Json::String(name.to_owned())));
    }
    Some(Json::Object(members).compact().into())
}

struct Walk {
    is_flexible: bool,
    values: usize,
}

impl Walk {
    fn members(
        &mut self,
        reader: &mut Reader,
        fields: &[Field],
    ) -> Result<Vec<(String, Json)>, DecodeError> {
        let version = reader.version();
        let present = || fields.iter().filter(|field| field.versions.contains(&version));
        let mut members = Vec::new();
        for field in present().filter(|field| field.tag.is_none()) {
            members.push((field.name.to_owned(), self.field(reader, field)?));
        }

        if self.is_flexible {
            reader.tags(|tagged, tag| {
                let Some(field) = present().find(|field| field.tag == Some(tag)) else {
                    return Ok(false);
                };
                members.push((field.name.to_owned(), self.field(tagged, field)?));
                Ok(true)
            })?;
        }
        Ok(members)
    }

    fn field(&mut self, reader: &mut Reader, field: &Field) -> Result<Json, DecodeError> {
        if !field.is_array {
            return self.value(reader, field);
        }

        let count = match self.is_flexible {
            true => i64::from(reader.unsigned_varint(field.name)?) - 1,
            false => reader.get::<i32>(field.name)?.into(),
        };
        if count < 0 {
            return Ok(Json::Null);
        }
        (0..count).map(|_| self.value(reader, field)).collect::<Result<_, _>>().map(Json::Array)
    }

    fn value(&mut self, reader: &mut Reader, field: &Field) -> Result<Json, DecodeError> {
        let name = field.name;
        self.values += 1;
        if self.values > VALUES_MAX {
            return Err(DecodeError::Null { field: name });
        }

        let number = |number: i64| Json::Number(number.to_string());
        let text = |text: Option<String>| text.map_or(Json::Null, Json::String);
        Ok(match field.kind {
            Kind::I8 => number(reader.get::<i8>(name)?.into()),
            Kind::I16 => number(reader.get::<i16>(name)?.into()),
            Kind::I32 => number(reader.get::<i32>(name)?.into()),
            Kind::I64 => number(reader.get(name)?),
            Kind::U16 => number(reader.get::<u16>(name)?.into()),
            Kind::Uuid => Json::String(reader.get::<Uuid>(name)?.to_string()),
            Kind::Text => text(reader.nullable::<Text>(name, true)?.map(|text| text.to_string())),
            Kind::Bytes => {
                text(reader.nullable::<Bytes>(name, true)?.map(|bytes| STANDARD.encode(bytes)))
            }
            Kind::Struct { is_nullable: true, .. } if self.is_null(reader, field)? => Json::Null,
            Kind::Struct { fields, .. } => Json::Object(self.members(reader, fields)?),
        })
    }

    fn is_null(&self, reader: &mut Reader, field: &Field) -> Result<bool, DecodeError> {
        match field.tag {
            Some(_) => Ok(reader.unsigned_varint(field.name)? == 0),
            None => Ok(reader.get::<i8>(field.name)? < 0),
        }
    }
}
