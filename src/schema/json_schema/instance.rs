//! A record that is being validated. It borrows its texts, because `serde_json::Value` would take
//! most of a batch's budget for its allocations.

use std::borrow::Cow;

use serde::{Serialize, Serializer};
use serde_json::{Number, Value};

use super::graph::Types;
use super::{document, number};
use crate::budget::Budget;
use crate::model::Invalid;

/// What building a value takes of a budget, and what an array, an object or an escaped string
/// takes for its memory.
const VALUE_STEPS: usize = 3;
const ALLOCATION_STEPS: usize = 8;

/// It serializes to the text that an equal constant of a schema has.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub(super) enum Instance<'a> {
    Null,
    Bool(bool),
    Number(Number),
    String(Cow<'a, str>),
    Array(Vec<Instance<'a>>),
    Object(Members<'a>),
}

/// Sorted by name. Of a repeated name the last value counts.
#[derive(Debug)]
pub(super) struct Members<'a>(pub Vec<(Cow<'a, str>, Instance<'a>)>);

/// Reads a text whose syntax and depth have been checked.
struct Builder<'a, 'b> {
    rest: &'a str,
    budget: &'b mut Budget,
}

impl<'a> Instance<'a> {
    pub fn parse(payload: &'a [u8], budget: &mut Budget) -> Result<Instance<'a>, Invalid> {
        let (text, values) = document::checked(payload)?;
        budget.spend(VALUE_STEPS * values)?;

        Builder { rest: text, budget }.value()
    }

    pub fn types(&self) -> Types {
        match self {
            Instance::Null => Types::NULL,
            Instance::Bool(_) => Types::BOOLEAN,
            Instance::Number(number) => Types::of_number(number),
            Instance::String(_) => Types::STRING,
            Instance::Array(_) => Types::ARRAY,
            Instance::Object(_) => Types::OBJECT,
        }
    }

    pub fn is_scalar(&self) -> bool {
        !matches!(self, Instance::Array(_) | Instance::Object(_))
    }

    /// Of its items or members.
    pub fn child_count(&self) -> usize {
        match self {
            Instance::Array(items) => items.len(),
            Instance::Object(members) => members.0.len(),
            _ => 0,
        }
    }

    /// `None` for an array and an object, which are compared by `text`.
    pub fn equals_scalar(&self, other: &Value) -> Option<bool> {
        Some(match self {
            Instance::Null => other.is_null(),
            Instance::Bool(flag) => other.as_bool() == Some(*flag),
            Instance::Number(number) => other.as_number() == Some(number),
            Instance::String(text) => other.as_str() == Some(text),
            Instance::Array(_) | Instance::Object(_) => return None,
        })
    }

    /// Equal values have equal texts.
    pub fn text(&self) -> String {
        serde_json::to_string(self).expect("all names are strings")
    }
}

impl<'a> Members<'a> {
    pub fn get(&self, name: &str) -> Option<&Instance<'a>> {
        let index = self.0.binary_search_by(|(own, _)| (**own).cmp(name)).ok()?;
        Some(&self.0[index].1)
    }
}

impl Serialize for Members<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, value)| (name, value)))
    }
}

impl<'a> Builder<'a, '_> {
    fn value(&mut self) -> Result<Instance<'a>, Invalid> {
        Ok(match self.next_token() {
            b'"' => Instance::String(self.string()?),
            b'[' => Instance::Array(self.items()?),
            b'{' => Instance::Object(self.members()?),
            _ => match self.word() {
                "null" => Instance::Null,
                "true" => Instance::Bool(true),
                "false" => Instance::Bool(false),
                digits => Instance::Number(number::parse(digits)),
            },
        })
    }

    fn items(&mut self) -> Result<Vec<Instance<'a>>, Invalid> {
        self.budget.spend(ALLOCATION_STEPS)?;
        self.take(1);

        let mut items = Vec::new();
        while self.next_token() != b']' {
            items.push(self.value()?);
        }
        self.take(1);
        Ok(items)
    }

    fn members(&mut self) -> Result<Members<'a>, Invalid> {
        self.budget.spend(ALLOCATION_STEPS)?;
        self.take(1);

        let mut members = Vec::new();
        while self.next_token() != b'}' {
            members.push((self.string()?, self.value()?));
        }
        self.take(1);

        // The sort is stable, and `dedup` keeps the first of equal names.
        self.budget.spend(members.len() * (1 + members.len().max(1).ilog2() as usize))?;
        members.reverse();
        members.sort_by(|a, b| a.0.cmp(&b.0));
        members.dedup_by(|a, b| a.0 == b.0);
        Ok(Members(members))
    }

    fn string(&mut self) -> Result<Cow<'a, str>, Invalid> {
        let bytes = self.rest.as_bytes();
        let mut end = 1;
        let mut has_escape = false;
        while bytes[end] != b'"' {
            has_escape |= bytes[end] == b'\\';
            end += if bytes[end] == b'\\' { 2 } else { 1 };
        }

        let quoted = self.take(end + 1);
        if !has_escape {
            return Ok(Cow::Borrowed(&quoted[1..end]));
        }
        self.budget.spend(ALLOCATION_STEPS + end / 4)?;
        let text = serde_json::from_str::<String>(quoted);
        text.map(Cow::Owned).map_err(|error| Invalid(format!("the record is not JSON: {error}")))
    }

    /// A number, or one of JSON's three words.
    fn word(&mut self) -> &'a str {
        let is_end = |byte: u8| matches!(byte, b',' | b']' | b'}') || byte.is_ascii_whitespace();
        self.take(self.rest.bytes().position(is_end).unwrap_or(self.rest.len()))
    }

    /// Skips white space, commas and colons, and returns the byte after them.
    fn next_token(&mut self) -> u8 {
        let is_token = |byte: u8| !matches!(byte, b',' | b':') && !byte.is_ascii_whitespace();
        self.take(self.rest.bytes().position(is_token).expect("the syntax has been checked"));
        self.rest.as_bytes()[0]
    }

    fn take(&mut self, len: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(len);
        self.rest = rest;
        taken
    }
}
