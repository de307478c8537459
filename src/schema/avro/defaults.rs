//! The JSON values in a schema, defaults and properties: which defaults are valid, and how Java spells them.

use std::fmt::LowerExp;
use std::str::FromStr;

use super::types::{Kind, Schema, TypeId};
use crate::json::Json;
use crate::model::COMPARISON_STEPS_MAX;

pub(super) fn integer<T: FromStr>(json: &Json) -> Option<T> {
    let Json::Number(digits) = json else { return None };
    digits.parse().ok()
}

/// The number that JSON has no notation for, by Java's word for it.
pub(super) fn non_finite(word: &str) -> Option<f64> {
    match word {
        "NaN" => Some(f64::NAN),
        "Infinity" => Some(f64::INFINITY),
        "-Infinity" => Some(f64::NEG_INFINITY),
        _ => None,
    }
}

pub(super) fn non_finite_word(number: f64) -> Option<&'static str> {
    match number {
        f64::INFINITY => Some("Infinity"),
        f64::NEG_INFINITY => Some("-Infinity"),
        _ => number.is_nan().then_some("NaN"),
    }
}

/// Java keeps integers, and reads each other number as a double.
pub(super) fn respell_numbers(json: &mut Json) {
    match json {
        Json::Number(digits) if digits == "-0" => *digits = "0".to_owned(),
        Json::Number(digits) if digits.contains(['.', 'e', 'E']) => {
            if let Ok(number) = digits.parse::<f64>() {
                *json = java_number(number);
            }
        }
        Json::Array(items) => items.iter_mut().for_each(respell_numbers),
        Json::Object(members) => members.iter_mut().for_each(|(_, value)| respell_numbers(value)),
        _ => {}
    }
}

/// The default as Java keeps it: a field of floating point may give its number as a string.
pub(super) fn of_field(kind: &Kind, written: &Json) -> Json {
    let (Kind::Float | Kind::Double, Json::String(text)) = (kind, written) else {
        return written.clone();
    };
    let finite = text.trim().parse::<f64>().ok().filter(|number| number.is_finite());
    finite.map_or_else(|| written.clone(), java_number)
}

/// The default in a normalised text: its numbers have the type that the schema gives them, and its objects are sorted.
pub(super) fn normalized(check: &mut Check<'_>, id: TypeId, default: &Json) -> Json {
    let mut value = default.clone();
    convert(check, id, &mut value);
    value.sort();
    value
}

/// Checks the defaults of one schema.
pub(super) struct Check<'a> {
    schema: &'a Schema,
    /// Trying the branches of nested unions can take exponential time. What is left when these
    /// are spent passes.
    steps_remaining: u64,
    /// The records around the field whose default is checked.
    open_records: Vec<TypeId>,
}

impl<'a> Check<'a> {
    pub fn new(schema: &'a Schema) -> Check<'a> {
        Check { schema, steps_remaining: COMPARISON_STEPS_MAX, open_records: Vec::new() }
    }

    /// Whether Java accepts the default of a field. It checks neither symbols nor the size of a
    /// fixed, and it knows no value of a record around the field. Since Avro 1.12 the default of a
    /// union may be of any branch.
    pub fn is_valid(&mut self, id: TypeId, value: &Json, open_records: &[TypeId]) -> bool {
        open_records.clone_into(&mut self.open_records);
        match (&self.schema[id].kind, value) {
            (Kind::Float | Kind::Double, Json::String(word)) => non_finite(word).is_some(),
            _ => self.fits(id, value),
        }
    }

    fn fits(&mut self, id: TypeId, value: &Json) -> bool {
        let width = match value {
            Json::Object(members) => members.len(),
            Json::Number(digits) => digits.len() / 16,
            _ => 0,
        };
        self.steps_remaining = self.steps_remaining.saturating_sub(1 + width as u64);
        if self.steps_remaining == 0 {
            return true;
        }

        match (&self.schema[id].kind, value) {
            (Kind::Null, Json::Null)
            | (Kind::Boolean, Json::Bool(_))
            | (Kind::Float | Kind::Double, Json::Number(_))
            | (Kind::Bytes | Kind::String | Kind::Enum(_) | Kind::Fixed(_), Json::String(_)) => {
                true
            }
            (Kind::Int, _) => integer::<i32>(value).is_some(),
            (Kind::Long, _) => integer::<i64>(value).is_some(),
            (Kind::Union(branches), _) => branches.iter().any(|branch| self.fits(*branch, value)),
            (Kind::Array(element), Json::Array(items)) => {
                items.iter().all(|item| self.fits(*element, item))
            }
            (Kind::Map(element), Json::Object(members)) => {
                members.iter().all(|(_, value)| self.fits(*element, value))
            }
            (Kind::Record(record), Json::Object(members)) if !self.open_records.contains(&id) => {
                // The defaults of absent fields are checked with those fields. Following them could take exponential time.
                let mut required_count = 0;
                for (name, value) in members {
                    let Some(field) = record.field(name) else { continue };
                    if !self.fits(field.type_id, value) {
                        return false;
                    }
                    required_count += usize::from(field.default.is_none());
                }
                required_count == record.required_count
            }
            _ => false,
        }
    }
}

fn convert(check: &mut Check<'_>, id: TypeId, value: &mut Json) {
    let schema = check.schema;
    match (&schema[id].kind, &mut *value) {
        (Kind::Union(branches), _) => {
            if let Some(branch) = branches.iter().find(|branch| check.fits(**branch, value)) {
                convert(check, *branch, value);
            }
        }
        (kind @ (Kind::Float | Kind::Double), Json::Number(digits)) => {
            let Ok(number) = digits.parse::<f64>() else { return };
            let is_float = matches!(kind, Kind::Float);
            let converted = if is_float { java_number(number as f32) } else { java_number(number) };

            // A word for infinity would be no valid default inside a union or an array.
            if matches!(converted, Json::Number(_)) {
                *value = converted;
            }
        }
        (Kind::Bytes | Kind::Fixed(_), Json::String(text)) => {
            *text = latin1(text).map(char::from).collect();
        }
        (Kind::Array(element), Json::Array(items)) => {
            items.iter_mut().for_each(|item| convert(check, *element, item));
        }
        (Kind::Map(element), Json::Object(members)) => {
            members.iter_mut().for_each(|(_, value)| convert(check, *element, value));
        }
        (Kind::Record(record), Json::Object(members)) => {
            for (name, value) in members {
                if let Some(field) = record.field(name) {
                    convert(check, field.type_id, value);
                }
            }
        }
        _ => {}
    }
}

/// The bytes that a default stands for. Java puts a question mark for a character beyond 255.
pub(super) fn latin1(text: &str) -> impl Iterator<Item = u8> {
    text.chars().map(|character| u8::try_from(character).unwrap_or(b'?'))
}

/// As `Double.toString` and `Float.toString` are specified: the shortest digits, with an exponent outside of 0.001 to
/// 10,000,000.
fn java_number<T: Copy + Into<f64> + LowerExp + ToString>(number: T) -> Json {
    if let Some(word) = non_finite_word(number.into()) {
        return Json::String(word.to_owned());
    }

    let with_point =
        |digits: &str| format!("{digits}{}", if digits.contains('.') { "" } else { ".0" });
    let scientific = format!("{number:e}");
    let (mantissa, exponent) = scientific.split_once('e').expect("the notation has an exponent");
    if matches!(exponent.parse(), Ok(-3..7)) {
        return Json::Number(with_point(&number.to_string()));
    }
    Json::Number(format!("{}E{exponent}", with_point(mantissa)))
}
