//! Reads the fields of a message from its bytes, and checks them against its type.

use std::collections::{BTreeMap, BTreeSet};

use prost_reflect::prost_types::field_descriptor_proto::Type;

use super::names::keyword;
use super::types::{Field, Message, Types, is_number};
use super::wire::{self, Raw, Reader};
use crate::budget::Budget;
use crate::model::{DEPTH_MAX, Invalid};

/// Of one message that is decoded, without those of the messages in it. Each takes 32 bytes meanwhile.
const VALUES_MAX: usize = 2_000_000;

/// One value of a field.
#[derive(Clone, Copy, Debug)]
pub(super) struct Occurrence<'a> {
    /// The index in its message.
    pub field: usize,
    pub raw: Raw<'a>,
}

pub(super) struct Entry<'a> {
    /// As JSON names it.
    pub key: String,
    /// Never empty.
    pub value: Vec<Occurrence<'a>>,
}

/// Whether each part of each message has its required fields.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Required {
    Present,
    Doubtful,
}

type ValueVisitor<'v, 'a> = dyn FnMut(Occurrence<'a>) -> Result<(), Invalid> + 'v;

impl<'a> Occurrence<'a> {
    /// A message that is in no other.
    pub fn whole(bytes: &'a [u8]) -> Self {
        Occurrence { field: 0, raw: Raw::Bytes(bytes) }
    }
}

pub(super) fn validate(
    types: &Types,
    message: &Message,
    bytes: &[u8],
    budget: &mut Budget,
) -> Result<(), Invalid> {
    match check_within(types, message, bytes, 1, budget)? {
        Required::Present => Ok(()),
        // A message may come in several parts, which need the required fields only together.
        Required::Doubtful => check_required(types, message, &[Occurrence::whole(bytes)], budget),
    }
}

/// Checks all but required fields, in one pass. The outermost message has the depth 1.
pub(super) fn check(
    types: &Types,
    message: &Message,
    bytes: &[u8],
    depth: usize,
) -> Result<Required, Invalid> {
    check_within(types, message, bytes, depth, &mut Budget::unlimited())
}

fn check_within(
    types: &Types,
    message: &Message,
    bytes: &[u8],
    depth: usize,
    budget: &mut Budget,
) -> Result<Required, Invalid> {
    if depth > DEPTH_MAX {
        return Err(wire::too_deep());
    }

    let mut verdict = Required::Present;
    let mut required = BTreeSet::new();
    each_value(message, bytes, &mut |occurrence| {
        let field = &message.fields[occurrence.field];
        budget.spend(steps(field, occurrence.raw))?;
        if field.is_required() {
            required.insert(occurrence.field);
        }

        let content = occurrence.raw.bytes();
        if let Some(inner) = types.message_of(field) {
            if check_within(types, inner, content, depth + 1, budget)? == Required::Doubtful {
                verdict = Required::Doubtful;
            }
        } else if field.kind == Type::String && field.is_proto3 && str::from_utf8(content).is_err()
        {
            return Err(Invalid(format!(
                "{}.{}: the string is not UTF-8",
                message.name, field.name
            )));
        }
        Ok(())
    })?;
    Ok(if required.len() < message.required_count { Required::Doubtful } else { verdict })
}

/// The values of a message that came in these parts, by field and then as they came. Of a oneof only the last member
/// remains.
pub(super) fn collect<'a>(
    message: &Message,
    parts: &[Occurrence<'a>],
) -> Result<Vec<Occurrence<'a>>, Invalid> {
    /// The member of a oneof that came last, and the index from which no other came.
    struct Choice {
        field: usize,
        start: usize,
    }

    let mut all = Vec::new();
    let mut choices: BTreeMap<usize, Choice> = BTreeMap::new();
    for part in parts {
        each_value(message, part.raw.bytes(), &mut |occurrence| {
            if all.len() == VALUES_MAX {
                return Err(Invalid(format!("{} has more than {VALUES_MAX} values", message.name)));
            }
            if let Some(oneof) = message.fields[occurrence.field].oneof
                && choices.get(&oneof).is_none_or(|choice| choice.field != occurrence.field)
            {
                choices.insert(oneof, Choice { field: occurrence.field, start: all.len() });
            }
            all.push(occurrence);
            Ok(())
        })?;
    }

    let mut index = 0;
    all.retain(|occurrence| {
        index += 1;
        message.fields[occurrence.field].oneof.is_none_or(|oneof| index > choices[&oneof].start)
    });
    all.sort_by_key(|occurrence| occurrence.field);
    Ok(all)
}

/// What is missing in the entry of a map is zero.
pub(super) fn entry<'a>(message: &Message, parts: &[Occurrence<'a>]) -> Result<Entry<'a>, Invalid> {
    assert!(message.is_map_entry, "only the entry of a map has a key and a value");
    let mut value = collect(message, parts)?;
    let keys = value.partition_point(|occurrence| occurrence.field == 0);

    let kind = message.fields[0].kind;
    let raw = value.drain(..keys).next_back().map_or(Raw::zero(kind), |occurrence| occurrence.raw);
    let key = match kind {
        Type::String => String::from_utf8_lossy(raw.bytes()).into_owned(),
        Type::Bool => (raw.bits() != 0).to_string(),
        _ => raw.integer(kind).to_string(),
    };

    if value.is_empty() {
        value.push(Occurrence { field: 1, raw: Raw::zero(message.fields[1].kind) });
    }
    Ok(Entry { key, value })
}

/// `check` has bounded the depth.
fn check_required(
    types: &Types,
    message: &Message,
    parts: &[Occurrence<'_>],
    budget: &mut Budget,
) -> Result<(), Invalid> {
    // Each level reads the bytes of its values again, and sorts them.
    budget.spend(10 + parts.iter().map(|part| 1 + part.raw.bytes().len()).sum::<usize>())?;
    let occurrences = collect(message, parts)?;
    budget.spend(4 * occurrences.len())?;

    let mut required_count = 0;
    for values in occurrences.chunk_by(|a, b| a.field == b.field) {
        let field = &message.fields[values[0].field];
        required_count += usize::from(field.is_required());
        if let Some(inner) = types.message_of(field) {
            let parts_each = if field.is_repeated() { 1 } else { values.len() };
            values
                .chunks(parts_each)
                .try_for_each(|parts| check_required(types, inner, parts, budget))?;
        }
    }
    if required_count == message.required_count {
        return Ok(());
    }

    budget.spend(message.fields.len())?;
    let is_missing = |(index, field): &(usize, &Field)| {
        field.is_required()
            && occurrences.binary_search_by_key(index, |occurrence| occurrence.field).is_err()
    };
    let (_, missing) =
        message.fields.iter().enumerate().find(is_missing).expect("fewer came than are required");
    Err(Invalid(format!("{}.{}: the required field is missing", message.name, missing.name)))
}

/// What one value takes of a budget.
fn steps(field: &Field, raw: Raw<'_>) -> usize {
    match raw {
        // A group has no length, so each group around it has scanned its bytes, too.
        Raw::Group(body) => 6 + body.len(),
        _ if field.kind == Type::Message || field.is_required() => 6,
        _ if field.is_packed => 1,
        _ => 3,
    }
}

/// Unpacks packed fields, and skips unknown ones.
fn each_value<'a>(
    message: &Message,
    bytes: &'a [u8],
    visit: &mut ValueVisitor<'_, 'a>,
) -> Result<(), Invalid> {
    let mut reader = Reader::new(bytes);
    while let Some(item) =
        reader.item().map_err(|error| Invalid(format!("{}: {error}", message.name)))?
    {
        let Some(index) = message.index_of_number(item.number) else { continue };
        let field = &message.fields[index];
        let in_field =
            |problem: String| Invalid(format!("{}.{}: {problem}", message.name, field.name));

        match item.raw {
            raw if raw.fits(field.kind) => visit(Occurrence { field: index, raw })?,
            Raw::Bytes(packed) if field.is_repeated() && is_number(field.kind) => {
                let mut values = Reader::new(packed);
                while let Some(raw) =
                    values.packed(field.kind).map_err(|error| in_field(error.0))?
                {
                    visit(Occurrence { field: index, raw })?;
                }
            }
            _ => {
                return Err(in_field(format!(
                    "the value is not encoded as {}",
                    keyword(field.kind)
                )));
            }
        }
    }
    Ok(())
}
