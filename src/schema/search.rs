//! Filters and groups records by expressions in CEL, the Common Expression Language. Pure, with its submodules.
//!
//! `compile` checks an expression, and replaces each part of the record that it names by a slot. `fields` fills
//! the slots of one record when they are first read, so that only the named parts of a JSON value are built.
//! **Invariant.** The time and the memory for one record are bounded by its size and by `WORK_MAX`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use cel::{Context, ExecutionError, IdedExpr, Value};
use ottla_protocol::records::record::Record;

use self::compare::{Met, mismatch};
use self::compile::Compiler;
use self::fields::{Fields, Slots};
use self::text::Words;
use crate::branches::RecordBranches;
use crate::decoder::Wanted;
use crate::model::Selection;

mod compare;
mod compile;
mod fields;
mod functions;
mod syntax;
#[cfg(test)]
mod tests;
mod text;
mod unions;

/// What the expressions may spend on one record: bytes read or built, and an estimate for each loop iteration.
const WORK_MAX: u64 = 64 << 20;
/// Longer names of groups are cut.
const GROUP_BYTES_MAX: usize = 256;

/// A record, and where it is.
#[derive(Clone, Copy)]
pub struct Candidate<'a> {
    pub topic: &'a str,
    pub partition: i32,
    pub offset: i64,
    pub timestamp_ms: i64,
    pub record: &'a Record,
}

#[derive(Debug)]
pub enum Verdict {
    /// With the record's group, if the query counts by an expression and that has a value.
    Match(Option<String>),
    NoMatch,
    /// The filter has no result for this record, for example because a field is missing.
    Skipped(Skip),
}

/// Why a record was skipped. [`Query::explain`] puts it in words.
#[derive(Debug)]
pub struct Skip(Cause);

#[derive(Debug)]
enum Cause {
    /// Names the key or the value.
    NotJson(&'static str),
    NotBoolean,
    /// The filter holds only for the JSON as it is shown.
    NeedsBranchNames,
    Failed(Box<ExecutionError>),
}

impl Skip {
    /// Whether the filter names a field of a key or a value that is no JSON.
    pub fn is_not_json(&self) -> bool {
        matches!(self.0, Cause::NotJson(_))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidExpression(String);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the expression is too costly for the record at offset {offset} of partition {partition}: the limit is \
     {} MiB of data or about 100,000 loop iterations a record. Name single fields, and avoid nested loops",
    WORK_MAX >> 20
)]
pub struct TooCostly {
    partition: i32,
    offset: i64,
}

/// The work for the current record.
#[derive(Clone, Default)]
struct Work(Arc<AtomicU64>);

impl Work {
    /// Whether the work is still within its limit.
    fn charge(&self, amount: usize) -> bool {
        // One thread evaluates, so the sum need not be atomic.
        let sum = self.0.load(Ordering::Relaxed).saturating_add(amount as u64);
        self.0.store(sum, Ordering::Relaxed);
        sum <= WORK_MAX
    }
}

pub struct Query {
    words: Option<Words>,
    filter: Option<IdedExpr>,
    count_by: Option<IdedExpr>,
    slots: Slots,
    functions: Context<'static, 'static>,
    work: Work,
    /// The charge for one iteration of a loop; `None` without loops.
    iteration_cost: Option<usize>,
    /// By the name of the field.
    met: BTreeMap<String, Arc<Met>>,
    contradiction: Option<String>,
}

impl Query {
    /// Without a `filter` every record matches. `now_ms` is the value of `now`.
    pub fn compile(
        filter: Option<&str>,
        count_by: Option<&str>,
        now_ms: i64,
    ) -> Result<Query, InvalidExpression> {
        let mut compiler = Compiler::new(now_ms);
        let filter = filter.map(|text| compiler.compile_filter(text)).transpose()?.flatten();
        let count_by = count_by.map(|text| compiler.compile(text)).transpose()?;

        Ok(compiler.finish(filter, count_by))
    }

    /// Says why no record can match, if the filter alone shows that. It is no error: a program may generate such filters.
    pub fn never_matches(&self) -> Option<String> {
        let is_constant = self.slots.is_empty() && self.iteration_cost.is_none();
        let is_false =
            |filter| !matches!(Value::resolve(filter, &self.functions), Ok(Value::Bool(true)));

        let why = match &self.contradiction {
            Some(why) => why,
            None if is_constant && self.filter.as_ref().is_some_and(is_false) => {
                "it names no part of a record, such as value.id without quotes"
            }
            None => return None,
        };
        Some(cut(format!("the filter can never match: {why}")))
    }

    /// Whether the filter is a text to look for, and no expression.
    pub fn is_text_search(&self) -> bool {
        self.words.is_some()
    }

    /// Whether it looks at the key, at the value, or at a header for which `is_wanted` holds.
    pub fn reads_content(&self, is_wanted: fn(&str) -> bool) -> bool {
        self.words.is_some() || self.slots.has_content(is_wanted)
    }

    /// What must be decoded of a record before it is evaluated.
    pub fn wanted(&self) -> Wanted {
        match self.words {
            Some(Words::Text(_)) => {
                Wanted { key: Some(Selection::All), value: Some(Selection::All) }
            }
            Some(Words::Bytes(_)) if self.count_by.is_none() => Wanted::default(),
            _ => self.slots.wanted(),
        }
    }

    /// Whether each comparison has had two sides of one type in some record.
    pub fn has_met_types(&self) -> bool {
        self.met.values().all(|met| met.has_same_class())
    }

    /// Describes a comparison whose two sides have had different types in all records so far.
    pub fn type_mismatch(&self) -> Option<String> {
        self.met
            .iter()
            .find_map(|(subject, met)| Some(cut(mismatch(subject, met.only_mismatch()?))))
    }

    pub fn evaluate(&mut self, candidate: Candidate<'_>) -> Result<Verdict, TooCostly> {
        self.evaluate_decoded(candidate, &RecordBranches::default())
    }

    /// `branches` are those of the decoded key and value that the candidate has.
    pub fn evaluate_decoded(
        &mut self,
        candidate: Candidate<'_>,
        branches: &RecordBranches,
    ) -> Result<Verdict, TooCostly> {
        if let Some(words) = &self.words
            && !words.are_in(candidate.record)
            && !unions::without_names(candidate.record, branches)
                .is_some_and(|record| words.are_in(&record))
        {
            return Ok(Verdict::NoMatch);
        }
        if self.filter.is_none() && self.count_by.is_none() {
            return Ok(Verdict::Match(None));
        }
        self.work.0.store(0, Ordering::Relaxed);
        let fields = Fields::new(&self.slots, candidate, branches, &self.work);
        let mut verdict = self.judge(&fields);

        // Neither a match nor a miss is safe then: a negation holds for the shown form by accident.
        if matches!(verdict, Verdict::NoMatch) && fields.may_expect_branches() {
            let none = RecordBranches::default();
            let as_shown = Fields::new(&self.slots, candidate, &none, &self.work);
            if matches!(self.judge(&as_shown), Verdict::Match(_)) {
                verdict = Verdict::Skipped(Skip(Cause::NeedsBranchNames));
            }
        }

        let Candidate { partition, offset, .. } = candidate;
        if self.work.charge(0) { Ok(verdict) } else { Err(TooCostly { partition, offset }) }
    }

    fn judge(&self, fields: &Fields<'_>) -> Verdict {
        let (work, iteration_cost) = (&self.work, self.iteration_cost);
        let is_exhausted = || !work.charge(iteration_cost.unwrap_or(0));
        let mut scope = self.functions.new_inner_scope();
        scope.set_variable_resolver(fields);
        if iteration_cost.is_some() {
            scope.set_interrupt(&is_exhausted);
        }
        match self.filter.as_ref().map(|filter| Value::resolve(filter, &scope)) {
            None | Some(Ok(Value::Bool(true))) => {
                let group = self.count_by.as_ref().map(|it| Value::resolve(it, &scope));
                Verdict::Match(group.and_then(Result::ok).map(|value| group_name(&value)))
            }
            Some(result) => match (fields.not_json.get().copied(), result) {
                (Some(part), _) => Verdict::Skipped(Skip(Cause::NotJson(part))),
                (None, Ok(Value::Bool(_))) => Verdict::NoMatch,
                (None, Ok(_)) => Verdict::Skipped(Skip(Cause::NotBoolean)),
                (None, Err(error)) => Verdict::Skipped(Skip(Cause::Failed(Box::new(error)))),
            },
        }
    }

    /// The crate's own messages have debug output of whole values.
    pub fn explain(&self, skip: &Skip) -> String {
        let error = match &skip.0 {
            Cause::NotJson(part) => return format!("the {part} is no JSON"),
            Cause::NotBoolean => return "the filter is neither true nor false".into(),
            Cause::NeedsBranchNames => {
                return "the filter matches only with the name of a union's branch, which text and \
                        whole objects lack: ask for it with \"NAME\" in FIELD".into();
            }
            Cause::Failed(error) => error,
        };
        let text = match &**error {
            ExecutionError::UndeclaredReference(slot) => {
                format!("{} is missing", self.slots.describe(slot))
            }
            ExecutionError::NoSuchKey(name) => format!("the field {name} is missing"),
            ExecutionError::ValuesNotComparable(a, b)
            | ExecutionError::UnsupportedBinaryOperator(_, a, b) => {
                format!("an operator does not take the types {} and {}", a.type_of(), b.type_of())
            }
            ExecutionError::NoSuchOverload(it) => {
                let (name, types) = (it.function(), it.argument_types().join(" and "));
                let name = name.trim_matches(|it: char| "_@".contains(it) || it.is_ascii_digit());
                format!("{name} does not take the types {types}")
            }
            ExecutionError::FunctionError { function, message } => format!("{function}: {message}"),
            ExecutionError::DivisionByZero(_) | ExecutionError::RemainderByZero(_) => {
                "division by zero".into()
            }
            ExecutionError::Overflow(..) => "a number overflows".into(),
            ExecutionError::IndexOutOfBounds(_) => "an index is out of range".into(),
            _ => "a value has the wrong type".into(),
        };
        cut(text)
    }
}

fn group_name(value: &Value) -> String {
    cut(match value {
        Value::String(text) => text[..text.floor_char_boundary(GROUP_BYTES_MAX + 4)].to_owned(),
        Value::Int(number) => number.to_string(),
        Value::UInt(number) => number.to_string(),
        Value::Float(number) => number.to_string(),
        Value::Bool(value) => value.to_string(),
        Value::Null => "null".into(),
        Value::Bytes(bytes) => {
            format!("0x{}", hex::encode(&bytes[..bytes.len().min(GROUP_BYTES_MAX)]))
        }
        Value::List(items) => {
            let items: Vec<_> = items.iter().take(GROUP_BYTES_MAX).map(group_name).collect();
            items.join(", ")
        }
        other => format!("({})", other.type_of()),
    })
}

fn cut(mut text: String) -> String {
    if text.len() > GROUP_BYTES_MAX {
        text.truncate(text.floor_char_boundary(GROUP_BYTES_MAX));
        text.push('…');
    }
    text
}
