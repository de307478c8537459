//! Checks a payload, and writes it as plain JSON. It allocates nothing but its result, unless it fails.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::defaults::non_finite_word;
use super::logical::{self, Logical};
use super::types::{Enum, Kind, Record, Schema, Type, TypeId};
use super::unions::{self, Naming};
use super::wire::{Malformed, Reader};
use crate::branches::Branches;
use crate::budget::{Budget, Spent};
use crate::decimal::is_number;
use crate::model::{DECODED_BYTES_MAX, DEPTH_MAX, Invalid, Selection};

/// A null or an empty record takes no bytes, so the size of a payload does not bound the work. It may have this many
/// fields and items, and `VALUES_PER_BYTE_MAX` more for each of its bytes.
pub(super) const FREE_VALUES_MAX: u64 = 10_000;
const VALUES_PER_BYTE_MAX: u64 = 16;

pub(super) fn validate(
    schema: &Schema,
    payload: &[u8],
    budget: &mut Budget,
) -> Result<(), Invalid> {
    if schema.is_bare_bytes() {
        return Ok(());
    }

    let mut decoder = Decoder::new(schema, payload, 0, budget);
    let result = decoder.skip(schema.root, 0);
    decoder.finish(payload, result)
}

pub(super) fn decode(
    schema: &Schema,
    payload: &[u8],
    selection: &Selection,
    json: &mut Vec<u8>,
) -> Result<Branches, Invalid> {
    let mut budget = Budget::unlimited();
    let mut decoder = Decoder::new(schema, payload, json.len() + DECODED_BYTES_MAX, &mut budget);
    let result = if schema.is_bare_bytes() {
        write_binary(&schema[schema.root], std::mem::take(&mut decoder.reader.rest), json);
        Ok(())
    } else {
        decoder.write(schema.root, selection, 0, json)
    };

    let result = result.and_then(|()| decoder.check_size(json));
    decoder.finish(payload, result)?;
    Ok(decoder.named)
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Malformed(Malformed),
    Branch,
    Symbol,
    BlockSize,
    TrailingBytes,
    TooDeep,
    TooManyValues,
    TooLarge,
    Spent,
}

struct Decoder<'a> {
    schema: &'a Schema,
    reader: Reader<'a>,
    /// How many more fields and items the payload may have.
    value_budget: u64,
    /// That of the whole batch.
    budget: &'a mut Budget,
    json_len_max: usize,
    /// The fields around a fault. Each adds itself while the fault is returned.
    fields_outwards: Vec<&'a str>,
    named: Branches,
}

impl<'a> Decoder<'a> {
    fn new(
        schema: &'a Schema,
        payload: &'a [u8],
        json_len_max: usize,
        budget: &'a mut Budget,
    ) -> Self {
        Decoder {
            schema,
            reader: Reader { rest: payload },
            value_budget: values_max(payload),
            budget,
            json_len_max,
            fields_outwards: Vec::new(),
            named: Branches::default(),
        }
    }

    /// Checks a value as `write` does.
    fn skip(&mut self, id: TypeId, depth: usize) -> Result<(), Fault> {
        // The batch pays for the values that are there, and not for a count that a payload claims.
        self.budget.spend(1).map_err(|Spent| Fault::Spent)?;

        match &self.chosen(id)?.kind {
            Kind::Null => {}
            Kind::Boolean => _ = self.reader.boolean()?,
            Kind::Int => _ = self.reader.int()?,
            Kind::Long => _ = self.reader.long()?,
            Kind::Float => _ = self.reader.take(size_of::<f32>())?,
            Kind::Double => _ = self.reader.take(size_of::<f64>())?,
            Kind::Bytes => _ = self.reader.bytes()?,
            Kind::String => self.reader.skip_string()?,
            Kind::Fixed(size) => _ = self.reader.take(*size)?,
            Kind::Enum(enumeration) => _ = self.symbol(enumeration)?,
            Kind::Array(element) => {
                self.items(depth, |decoder| decoder.skip(*element, depth + 1))?
            }
            Kind::Map(element) => self.items(depth, |decoder| {
                decoder.reader.skip_string()?;
                decoder.skip(*element, depth + 1)
            })?,
            Kind::Record(record) => {
                self.enter(record, depth)?;
                for field in &record.fields {
                    let result = self.skip(field.type_id, depth + 1);
                    result.inspect_err(|_| self.fields_outwards.push(&field.name))?;
                }
            }
            Kind::Union(_) => unreachable!("no branch of a union is a union"),
        }
        Ok(())
    }

    fn write(
        &mut self,
        id: TypeId,
        selection: &Selection,
        depth: usize,
        json: &mut Vec<u8>,
    ) -> Result<(), Fault> {
        self.check_size(json)?;

        let chosen = self.chosen(id)?;
        let Kind::Union(branches) = &self.schema[id].kind else {
            return self.write_plain(chosen, selection, depth, json);
        };

        match unions::naming(self.schema, branches, chosen, self.reader.rest) {
            Naming::Plain => self.write_plain(chosen, selection, depth, json)?,
            Naming::Named => {
                let name = chosen.branch_name();
                // A filter may reach the fields both through the name and without it.
                let inner = selection.of_field(&name).map_or(selection, |_| &Selection::All);

                let branch = self.named.open(&name, json);
                self.write_plain(chosen, inner, depth, json)?;
                self.named.close(branch, json);
            }
            Naming::IfMistakable => {
                let start = json.len();
                self.write_plain(chosen, selection, depth, json)?;
                if unions::is_taken_by_other(self.schema, branches, chosen, &json[start..]) {
                    let value = json.split_off(start);
                    let branch = self.named.open(&chosen.branch_name(), json);
                    json.extend(value);
                    self.named.close(branch, json);
                }
            }
        }
        Ok(())
    }

    fn write_plain(
        &mut self,
        chosen: &'a Type,
        selection: &Selection,
        depth: usize,
        json: &mut Vec<u8>,
    ) -> Result<(), Fault> {
        match &chosen.kind {
            Kind::Null => json.extend_from_slice(b"null"),
            Kind::Boolean => write_scalar(&self.reader.boolean()?, json),
            Kind::Int => write_integer(chosen, self.reader.int()?, json),
            Kind::Long => write_integer(chosen, self.reader.long()?, json),
            Kind::Float => write_float(f32::from_le_bytes(self.reader.array()?), json),
            Kind::Double => write_float(f64::from_le_bytes(self.reader.array()?), json),
            Kind::Bytes => write_binary(chosen, self.reader.bytes()?, json),
            Kind::String => write_scalar(self.reader.string()?, json),
            Kind::Fixed(size) => write_binary(chosen, self.reader.take(*size)?, json),
            Kind::Enum(enumeration) => write_scalar(self.symbol(enumeration)?, json),
            Kind::Array(element) => {
                json.push(b'[');
                self.items(depth, |decoder| {
                    decoder.write(*element, &Selection::All, depth + 1, json)?;
                    json.push(b',');
                    Ok(())
                })?;
                close(b']', json);
            }
            Kind::Map(element) => self.write_map(*element, selection, depth, json)?,
            Kind::Record(record) => self.write_record(record, selection, depth, json)?,
            Kind::Union(_) => unreachable!("no branch of a union is a union"),
        }
        Ok(())
    }

    fn write_record(
        &mut self,
        record: &'a Record,
        selection: &Selection,
        depth: usize,
        json: &mut Vec<u8>,
    ) -> Result<(), Fault> {
        self.enter(record, depth)?;

        json.push(b'{');
        for field in &record.fields {
            let result = match selection.of_field(&field.name) {
                Some(inner) => {
                    json.extend_from_slice(field.json_key.as_bytes());
                    self.write(field.type_id, inner, depth + 1, json).map(|()| json.push(b','))
                }
                None => self.skip(field.type_id, depth + 1),
            };
            result.inspect_err(|_| self.fields_outwards.push(&field.name))?;
        }
        close(b'}', json);
        Ok(())
    }

    fn write_map(
        &mut self,
        element: TypeId,
        selection: &Selection,
        depth: usize,
        json: &mut Vec<u8>,
    ) -> Result<(), Fault> {
        json.push(b'{');
        self.items(depth, |decoder| {
            let key = decoder.reader.string()?;
            let Some(inner) = selection.of_field(key) else {
                return decoder.skip(element, depth + 1);
            };

            write_scalar(key, json);
            json.push(b':');
            decoder.write(element, inner, depth + 1, json)?;
            json.push(b',');
            Ok(())
        })?;
        close(b'}', json);
        Ok(())
    }

    /// The type itself, or the branch of a union that the payload names.
    #[inline]
    fn chosen(&mut self, id: TypeId) -> Result<&'a Type, Fault> {
        let declared = &self.schema[id];
        let Kind::Union(branches) = &declared.kind else { return Ok(declared) };

        let index = usize::try_from(self.reader.int()?).ok();
        let branch = index.and_then(|index| branches.get(index)).ok_or(Fault::Branch)?;
        Ok(&self.schema[*branch])
    }

    fn symbol(&mut self, enumeration: &'a Enum) -> Result<&'a String, Fault> {
        let index = usize::try_from(self.reader.int()?).ok();
        index.and_then(|index| enumeration.symbols.get(index)).ok_or(Fault::Symbol)
    }

    /// Reads the blocks of an array or a map.
    fn items(
        &mut self,
        depth: usize,
        mut read_item: impl FnMut(&mut Self) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        if depth == DEPTH_MAX {
            return Err(Fault::TooDeep);
        }

        loop {
            let count = self.reader.long()?;
            if count == 0 {
                return Ok(());
            }
            self.spend(count.unsigned_abs())?;

            // After a negative count comes the size of the block, which other readers skip by.
            let size = if count < 0 { Some(self.reader.length()?) } else { None };
            let len_before = self.reader.rest.len();
            for _ in 0..count.unsigned_abs() {
                read_item(self)?;
            }
            let block_bytes = len_before - self.reader.rest.len();
            if size.is_some_and(|size| size != block_bytes) {
                return Err(Fault::BlockSize);
            }

            // Any other item has also paid a step for each of its bytes.
            let empty_items = (count.unsigned_abs() as usize).saturating_sub(block_bytes);
            self.budget.spend(empty_items).map_err(|Spent| Fault::Spent)?;
        }
    }

    fn enter(&mut self, record: &Record, depth: usize) -> Result<(), Fault> {
        if depth == DEPTH_MAX {
            return Err(Fault::TooDeep);
        }
        self.spend(record.fields.len() as u64)
    }

    fn spend(&mut self, values: u64) -> Result<(), Fault> {
        self.value_budget = self.value_budget.checked_sub(values).ok_or(Fault::TooManyValues)?;
        self.budget.spend(1).map_err(|Spent| Fault::Spent)
    }

    fn check_size(&self, json: &[u8]) -> Result<(), Fault> {
        if json.len() > self.json_len_max { Err(Fault::TooLarge) } else { Ok(()) }
    }

    fn finish(&self, payload: &[u8], result: Result<(), Fault>) -> Result<(), Invalid> {
        let fault = match result {
            Ok(()) if self.reader.rest.is_empty() => return Ok(()),
            Ok(()) => Fault::TrailingBytes,
            Err(fault) => fault,
        };

        let len = payload.len();
        let problem = match fault {
            Fault::Spent => return Err(Spent.into()),
            Fault::Malformed(malformed) => malformed.describe().to_owned(),
            Fault::Branch => "the union has no branch of this index".to_owned(),
            Fault::Symbol => "the enum has no symbol of this index".to_owned(),
            Fault::BlockSize => "a block has another size than it announces".to_owned(),
            Fault::TrailingBytes => "the payload goes on after the value".to_owned(),
            Fault::TooDeep => format!("values nest deeper than {DEPTH_MAX} levels"),
            Fault::TooManyValues => {
                format!(
                    "more than {} values are announced, the limit at this size",
                    values_max(payload)
                )
            }
            Fault::TooLarge => format!("the JSON has more than {DECODED_BYTES_MAX} bytes"),
        };
        let remedy = match fault {
            Fault::TooDeep | Fault::TooManyValues | Fault::TooLarge => "split the record",
            _ => "check that it was written with this schema",
        };

        let path = self.schema.path(self.fields_outwards.iter().copied());
        let position = len - self.reader.rest.len();
        Err(Invalid(format!("{path}: {problem} (byte {position} of {len}): {remedy}")))
    }
}

impl From<Malformed> for Fault {
    fn from(malformed: Malformed) -> Fault {
        Fault::Malformed(malformed)
    }
}

fn values_max(payload: &[u8]) -> u64 {
    FREE_VALUES_MAX + VALUES_PER_BYTE_MAX * payload.len() as u64
}

/// Each element is followed by a comma, and the bracket takes the place of the last one.
fn close(bracket: u8, json: &mut Vec<u8>) {
    json.pop_if(|last| *last == b',');
    json.push(bracket);
}

fn write_scalar<T: serde::Serialize + ?Sized>(value: &T, json: &mut Vec<u8>) {
    serde_json::to_writer(json, value).expect("a scalar is JSON, and a vector takes it");
}

fn write_float<T: Copy + Into<f64> + serde::Serialize>(number: T, json: &mut Vec<u8>) {
    match non_finite_word(number.into()) {
        Some(word) => write_scalar(word, json),
        None => write_scalar(&number, json),
    }
}

fn write_integer(declared: &Type, number: i64, json: &mut Vec<u8>) {
    match declared.logical {
        Some(Logical::Temporal(temporal)) if temporal.can_write(number) => {
            temporal.write(number, json)
        }
        _ => write_scalar(&number, json),
    }
}

fn write_binary(declared: &Type, bytes: &[u8], json: &mut Vec<u8>) {
    match declared.logical {
        Some(Logical::Decimal(decimal)) if is_number(bytes) => decimal.write(bytes, json),
        Some(Logical::Uuid) => logical::write_uuid(bytes, json),
        _ => {
            json.push(b'"');
            let start = json.len();
            json.resize(start + bytes.len().div_ceil(3) * 4, 0);
            STANDARD
                .encode_slice(bytes, &mut json[start..])
                .expect("three bytes take four characters");
            json.push(b'"');
        }
    }
}
