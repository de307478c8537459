//! Comparisons. In CEL, values of different types are just unequal, so a filter would miss its records without a word.
//!
//! Keys and headers have no type, and are read as that of the other side. Fields of JSON keep theirs, and a comparison
//! that never meets two values of one type is reported.

use std::fmt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use cel::ExecutionError;
use cel::common::ast::operators::{
    EQUALS, GREATER, GREATER_EQUALS, IN, LESS, LESS_EQUALS, NOT_EQUALS,
};
use cel::common::types::{CelBool, CelBytes, CelDouble, CelInt, CelList, CelString, CelUInt, Kind};
use cel::common::value::Val;

use super::functions::wrong_types;
use super::text::in_any_spelling;

pub(super) const EQUALITIES: [&str; 3] = [EQUALS, NOT_EQUALS, IN];
pub(super) const ORDERINGS: [&str; 4] = [LESS, LESS_EQUALS, GREATER, GREATER_EQUALS];

/// Values of different classes are never equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    Bool,
    Number,
    Text,
    Bytes,
    List,
    Object,
}

/// What the comparisons of one field have met.
#[derive(Default)]
pub(super) struct Met {
    has_same_class: AtomicBool,
    other_classes: OnceLock<[Class; 2]>,
}

/// Which operands are bytes of the record, without a type.
#[derive(Clone, Copy)]
pub(super) struct Untyped {
    pub lhs: bool,
    pub rhs: bool,
}

impl Class {
    /// `None` for null, with which anything may be compared.
    pub fn of(value: &dyn Val) -> Option<Class> {
        match value.get_type().kind() {
            Kind::Boolean => Some(Class::Bool),
            Kind::Int | Kind::UInt | Kind::Double => Some(Class::Number),
            Kind::String => Some(Class::Text),
            Kind::Bytes => Some(Class::Bytes),
            Kind::List => Some(Class::List),
            Kind::Map => Some(Class::Object),
            _ => None,
        }
    }
}

impl fmt::Display for Class {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Class::Bool => "a boolean",
            Class::Number => "a number",
            Class::Text => "a string",
            Class::Bytes => "bytes",
            Class::List => "a list",
            Class::Object => "an object",
        })
    }
}

pub(super) fn mismatch(subject: &str, [lhs, rhs]: [Class; 2]) -> String {
    let advice = match (lhs, rhs) {
        (Class::Number, Class::Text) if subject == "timestamp" => {
            ": write timestamp(\"2026-01-31T08:00:00Z\")"
        }
        (Class::Text, Class::Number | Class::Bool) | (Class::Number | Class::Bool, Class::Text) => {
            ": only strings have quotes"
        }
        _ => "",
    };
    format!("the test of {subject} compares {lhs} with {rhs}, which never match{advice}")
}

impl Met {
    pub fn has_same_class(&self) -> bool {
        self.has_same_class.load(Ordering::Relaxed)
    }

    pub fn only_mismatch(&self) -> Option<[Class; 2]> {
        self.other_classes.get().copied().filter(|_| !self.has_same_class())
    }

    pub fn compare(
        &self,
        operator: &str,
        untyped: Untyped,
        lhs: &dyn Val,
        rhs: &dyn Val,
    ) -> Result<bool, ExecutionError> {
        let wrong = || wrong_types(operator, lhs, rhs);
        if operator == IN {
            let Some(list) = rhs.downcast_ref::<CelList>() else {
                return rhs.as_container().ok_or_else(wrong)?.contains(lhs);
            };
            let untyped = Untyped { rhs: false, ..untyped };
            return Ok(list.inner().iter().any(|item| {
                matches!(self.compare(EQUALS, untyped, lhs, item.as_ref()), Ok(true))
            }));
        }

        let typed = Untyped { lhs: false, rhs: false };
        if untyped.lhs
            && let Some(read) = read_like(lhs, rhs)
        {
            return self.compare(operator, typed, read.as_ref(), rhs);
        }
        if untyped.rhs
            && let Some(read) = read_like(rhs, lhs)
        {
            return self.compare(operator, typed, lhs, read.as_ref());
        }

        if matches!(operator, EQUALS | NOT_EQUALS) {
            self.note(lhs, rhs);
            let is_equal = lhs.equals(rhs)
                || (untyped.lhs && spells(lhs, rhs))
                || (untyped.rhs && spells(rhs, lhs));
            return Ok(is_equal == (operator == EQUALS));
        }

        let order = lhs.as_comparer().and_then(|lhs| lhs.compare(rhs).ok()).ok_or_else(wrong)?;
        Ok(match operator {
            LESS => order.is_lt(),
            LESS_EQUALS => order.is_le(),
            GREATER => order.is_gt(),
            _ => order.is_ge(),
        })
    }

    fn note(&self, lhs: &dyn Val, rhs: &dyn Val) {
        let (Some(lhs), Some(rhs)) = (Class::of(lhs), Class::of(rhs)) else { return };
        if lhs == rhs {
            self.has_same_class.store(true, Ordering::Relaxed);
        } else {
            self.other_classes.get_or_init(|| [lhs, rhs]);
        }
    }
}

/// A text as a value of the class of `other`, if it spells one.
fn read_like(value: &dyn Val, other: &dyn Val) -> Option<Box<dyn Val>> {
    let text = value.downcast_ref::<CelString>()?.inner();
    let read: Box<dyn Val> = match Class::of(other)? {
        Class::Bool => Box::new(CelBool::from(text.parse::<bool>().ok()?)),
        Class::Bytes => Box::new(CelBytes::from(text.as_bytes().to_vec())),
        Class::Number => return read_number(text),
        Class::Text | Class::List | Class::Object => return None,
    };
    Some(read)
}

fn read_number(text: &str) -> Option<Box<dyn Val>> {
    if let Ok(number) = text.parse::<i64>() {
        return Some(Box::new(CelInt::from(number)));
    }
    if let Ok(number) = text.parse::<u64>() {
        return Some(Box::new(CelUInt::from(number)));
    }

    let number = text.parse::<f64>().ok().filter(|number| number.is_finite())?;
    Some(Box::new(CelDouble::from(number)))
}

fn spells(value: &dyn Val, other: &dyn Val) -> bool {
    let texts = value.downcast_ref::<CelString>().zip(other.downcast_ref::<CelString>());
    texts.is_some_and(|(text, other)| in_any_spelling(text.inner(), &|text| text == other.inner()))
}
