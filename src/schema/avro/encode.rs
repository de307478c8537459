//! Turns the JSON that the decoder writes back into a payload.

use std::collections::BTreeMap;

use super::scalar::{self, Notation};
use super::types::{Kind, Record, Schema, Type, TypeId};
use super::unions::{self, is_called};
use super::wire::{write_bytes, write_size};
use crate::json::Json;
use crate::model::{DECODED_BYTES_MAX, DEPTH_MAX, Invalid, quoted};

/// Defaults and the trials of branches make work that the size of the JSON does not bound. Encoding may take this many
/// steps, and `STEPS_PER_BYTE_MAX` more for each byte of the JSON.
const FREE_STEPS_MAX: usize = 200_000;
const STEPS_PER_BYTE_MAX: usize = 16;
/// Reading this many bytes of a string or a number is a step.
const STEP_BYTES: usize = 32;
/// What it costs to put a mismatch into words.
const MISMATCH_STEPS: usize = 4;

pub(super) fn encode(schema: &Schema, value: &Json, json_bytes: usize) -> Result<Vec<u8>, Invalid> {
    let mut encoder = Encoder {
        schema,
        payload: Vec::new(),
        steps: 0,
        steps_max: FREE_STEPS_MAX + STEPS_PER_BYTE_MAX * json_bytes,
        choices: BTreeMap::new(),
    };

    let result = if schema.is_bare_bytes() {
        let bytes = scalar::binary(&schema[schema.root], value, Notation::Plain);
        bytes.ok_or_else(|| encoder.mismatch(schema.root, value))
    } else {
        let context = Context { notation: Notation::Plain, depth: 0 };
        encoder.value(schema.root, value, context).map(|()| encoder.payload)
    };
    result.map_err(|refusal| {
        Invalid(format!(
            "{}: {}",
            schema.path(refusal.fields_outwards.into_iter()),
            refusal.problem
        ))
    })
}

#[derive(Clone)]
struct Refusal<'a> {
    cause: Cause,
    problem: String,
    fields_outwards: Vec<&'a str>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    /// Another branch of a union may fit.
    Mismatch,
    Limit,
}

#[derive(Clone, Copy)]
struct Context {
    notation: Notation,
    depth: usize,
}

/// A branch of a union, and the value for it: the union's own, or the one inside `{"branch": value}`.
#[derive(Clone, Copy)]
struct Choice<'a> {
    index: usize,
    value: &'a Json,
}

struct Encoder<'a> {
    schema: &'a Schema,
    payload: Vec<u8>,
    steps: usize,
    steps_max: usize,
    /// By a union and the address of an object or an array. A value is encoded again for each branch that an outer
    /// union tries, and without this it would repeat its own trials each time.
    choices: BTreeMap<(TypeId, *const Json), Result<Choice<'a>, Refusal<'a>>>,
}

impl<'a> Encoder<'a> {
    fn value(&mut self, id: TypeId, value: &'a Json, context: Context) -> Result<(), Refusal<'a>> {
        self.spend(1 + text_len(value) / STEP_BYTES)?;

        let declared = &self.schema[id];
        match (&declared.kind, value) {
            (Kind::Union(branches), _) => self.union(id, branches, value, context),
            (Kind::Record(record), Json::Object(members)) => {
                self.record(record, members, context.deeper()?)
            }
            (Kind::Array(element), Json::Array(items)) => {
                let inner = context.deeper()?;
                self.block(items, |encoder, item| encoder.value(*element, item, inner))
            }
            (Kind::Map(element), Json::Object(members)) => {
                let inner = context.deeper()?;
                self.block(members, |encoder, (key, value)| {
                    encoder.spend(key.len() / STEP_BYTES)?;
                    write_bytes(key.as_bytes(), &mut encoder.payload);
                    let shown = &key[..key.floor_char_boundary(100)];
                    encoder.value(*element, value, inner).map_err(|refusal| refusal.within(shown))
                })
            }
            _ => scalar::write(declared, value, context.notation, &mut self.payload)
                .ok_or_else(|| self.mismatch(id, value)),
        }
    }

    fn block<T>(
        &mut self,
        items: &'a [T],
        mut write_item: impl FnMut(&mut Self, &'a T) -> Result<(), Refusal<'a>>,
    ) -> Result<(), Refusal<'a>> {
        if !items.is_empty() {
            write_size(items.len(), &mut self.payload);
        }
        for item in items {
            write_item(self, item)?;
        }
        write_size(0, &mut self.payload);
        Ok(())
    }

    fn record(
        &mut self,
        record: &'a Record,
        members: &'a [(String, Json)],
        context: Context,
    ) -> Result<(), Refusal<'a>> {
        self.spend(members.len() + record.fields.len())?;
        let mut values = vec![None; record.fields.len()];
        for (name, value) in members {
            match record.places.get(name) {
                Some(place) => values[*place] = Some(value),
                None if context.notation == Notation::Default => {}
                None => {
                    let problem = format!("the schema has no field {}: remove it", quoted(name));
                    return Err(Refusal::new(Cause::Mismatch, problem));
                }
            }
        }

        for (field, value) in record.fields.iter().zip(values) {
            let result = match (value, &field.default) {
                (Some(value), _) => self.value(field.type_id, value, context),
                (None, Some(default)) => self.value(
                    field.type_id,
                    default,
                    Context { notation: Notation::Default, ..context },
                ),
                (None, None) => {
                    let problem = "the field is missing, and has no default: add it".to_owned();
                    Err(Refusal::new(Cause::Mismatch, problem))
                }
            };
            result.map_err(|refusal| refusal.within(&field.name))?;
        }
        Ok(())
    }

    fn union(
        &mut self,
        id: TypeId,
        branches: &[TypeId],
        value: &'a Json,
        context: Context,
    ) -> Result<(), Refusal<'a>> {
        let key = (id, std::ptr::from_ref(value));
        if let Some(known) = self.choices.get(&key) {
            let choice = known.clone()?;
            return self.branch(branches, choice, context);
        }

        let outcome = self.try_branches(id, branches, value, context);
        if matches!(value, Json::Array(_) | Json::Object(_)) {
            self.choices.insert(key, outcome.clone());
        }
        outcome.map(|_| ())
    }

    /// Writes the first candidate that fits. If none does, the refusal is that of the one that came farthest.
    fn try_branches(
        &mut self,
        id: TypeId,
        branches: &[TypeId],
        value: &'a Json,
        context: Context,
    ) -> Result<Choice<'a>, Refusal<'a>> {
        self.spend(branches.len() / 4)?;

        let start = self.payload.len();
        let mut closest: Option<Refusal<'a>> = None;
        for choice in self.candidates(branches, value, context.notation) {
            let refusal = match self.branch(branches, choice, context) {
                Ok(()) => return Ok(choice),
                Err(refusal) if refusal.cause == Cause::Limit => return Err(refusal),
                Err(refusal) => refusal,
            };

            self.payload.truncate(start);
            self.spend(MISMATCH_STEPS)?;
            let depth = refusal.fields_outwards.len();
            if closest.as_ref().is_none_or(|closest| depth > closest.fields_outwards.len()) {
                closest = Some(refusal);
            }
        }
        Err(closest.unwrap_or_else(|| self.mismatch(id, value)))
    }

    /// The branches that may fit, the best first. Avro's own wrapping comes first where the decoder
    /// uses it. Elsewhere it comes last, because a map or a record can look the same.
    fn candidates(
        &self,
        branches: &[TypeId],
        value: &'a Json,
        notation: Notation,
    ) -> Vec<Choice<'a>> {
        let types = branches.iter().map(|branch| &self.schema[*branch]).enumerate();
        if notation == Notation::Default {
            return types.map(|(index, _)| Choice { index, value }).collect();
        }

        let mut ranked: Vec<(u8, usize)> = types
            .clone()
            .filter_map(|(index, branch)| Some((rank(branch, value)?, index)))
            .collect();
        ranked.sort_unstable();
        let mut choices: Vec<Choice<'a>> =
            ranked.into_iter().map(|(_, index)| Choice { index, value }).collect();

        if let Json::Object(members) = value
            && let [(name, value)] = members.as_slice()
        {
            // A full name goes before the simple name of a type in a namespace.
            let mut named = Vec::from_iter(types.filter(|(_, branch)| is_called(branch, name)));
            named.sort_by_key(|(_, branch)| branch.branch_name() != *name);

            let place = if unions::may_name(self.schema, branches) { 0 } else { choices.len() };
            choices
                .splice(place..place, named.into_iter().map(|(index, _)| Choice { index, value }));
        }
        choices
    }

    fn branch(
        &mut self,
        branches: &[TypeId],
        choice: Choice<'a>,
        context: Context,
    ) -> Result<(), Refusal<'a>> {
        write_size(choice.index, &mut self.payload);
        self.value(branches[choice.index], choice.value, context)
    }

    fn spend(&mut self, steps: usize) -> Result<(), Refusal<'a>> {
        self.steps += steps;
        let problem = if self.steps > self.steps_max {
            let limit = self.steps_max;
            format!(
                "encoding takes more than {limit} steps: write out defaults, or split the record"
            )
        } else if self.payload.len() > DECODED_BYTES_MAX {
            format!("the payload has more than {DECODED_BYTES_MAX} bytes: split the record")
        } else {
            return Ok(());
        };
        Err(Refusal::new(Cause::Limit, problem))
    }

    fn mismatch(&self, id: TypeId, value: &Json) -> Refusal<'a> {
        let found = match value {
            Json::Array(_) => "an array".to_owned(),
            Json::Object(_) => "an object".to_owned(),
            Json::String(text) => quoted(text),
            Json::Number(digits) if digits.len() > 100 => "the number".to_owned(),
            _ => value.compact(),
        };
        let expected = self.schema.describe(id);
        let remedy = scalar::expectation(&self.schema[id]);
        Refusal::new(Cause::Mismatch, format!("{found} is no value of {expected}: write {remedy}"))
    }
}

impl<'a> Refusal<'a> {
    fn new(cause: Cause, problem: String) -> Self {
        Refusal { cause, problem, fields_outwards: Vec::new() }
    }

    fn within(mut self, field: &'a str) -> Self {
        self.fields_outwards.push(field);
        self
    }
}

impl Context {
    fn deeper<'a>(self) -> Result<Context, Refusal<'a>> {
        if self.depth == DEPTH_MAX {
            let problem = format!("values nest deeper than {DEPTH_MAX} levels: split the record");
            return Err(Refusal::new(Cause::Limit, problem));
        }
        Ok(Context { depth: self.depth + 1, ..self })
    }
}

/// The order in which branches are tried, so that decoding gives the same JSON again. `None` cannot fit.
fn rank(branch: &Type, value: &Json) -> Option<u8> {
    match (&branch.kind, value) {
        (Kind::Array(_), Json::Array(_)) => Some(0),
        (Kind::Record(record), Json::Object(members)) if record.fields.len() == members.len() => {
            Some(0)
        }
        (Kind::Map(_), Json::Object(_)) => Some(1),
        (Kind::Record(_), Json::Object(_)) => Some(2),
        _ => scalar::rank(branch, value),
    }
}

fn text_len(value: &Json) -> usize {
    match value {
        Json::String(text) | Json::Number(text) => text.len(),
        _ => 0,
    }
}
