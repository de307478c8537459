//! Why a record does not match, and its one line. The line names places and rules, and quotes no
//! value of the record.

use serde_json::Number;

use super::graph::{Count, Types};
use crate::model::{Invalid, quoted};

const NAME_BYTES_MAX: usize = 60;
/// A longer path is shown without its middle.
const TOKENS_MAX: usize = 8;

/// Most violations are those of a branch that another one makes up for. So a violation only
/// borrows, and is put into words at the end.
#[derive(Default)]
pub(super) struct Violation<'a> {
    pub path_outwards: Vec<Token<'a>>,
    pub problem: Problem<'a>,
}

#[derive(Clone, Copy)]
pub(super) enum Token<'a> {
    Index(usize),
    Name(&'a str),
}

#[derive(Clone, Copy, Default)]
pub(super) enum Problem<'a> {
    #[default]
    NoValue,
    Type {
        wanted: Types,
        found: Types,
    },
    Constant,
    /// `relation` is such as "at least".
    Number {
        relation: &'static str,
        bound: &'a Number,
    },
    /// `noun` is such as "items".
    Count {
        noun: &'static str,
        found: usize,
        allowed: Count,
    },
    Pattern,
    Format(&'a str),
    Required(&'a str),
    Dependency {
        property: &'a str,
        needed: &'a str,
    },
    Name(&'a str),
    EqualItems(usize, usize),
    Not,
    /// With the keyword.
    NoBranch(&'static str),
    TwoBranches(usize, usize),
    NoSchema,
}

impl Violation<'_> {
    /// Whether the value itself has another type than the subschema wants.
    pub fn is_wrong_type(&self) -> bool {
        self.path_outwards.is_empty() && matches!(self.problem, Problem::Type { .. })
    }

    pub fn explain(&self) -> Invalid {
        let skipped = TOKENS_MAX / 2..self.path_outwards.len().saturating_sub(TOKENS_MAX / 2);

        let mut path = "$".to_owned();
        for (index, token) in self.path_outwards.iter().rev().enumerate() {
            match token {
                _ if skipped.contains(&index) => {
                    path.extend((index == skipped.start).then_some('…'))
                }
                Token::Index(index) => path.push_str(&format!("[{index}]")),
                Token::Name(name) => path.push_str(&segment(name)),
            }
        }
        Invalid(format!("the record does not match the schema at {path}: {}", self.problem.words()))
    }
}

impl Problem<'_> {
    fn words(self) -> String {
        match self {
            Problem::NoValue => "no value is allowed here".to_owned(),
            Problem::Type { wanted, found } => {
                let found = if found.overlaps(Types::NUMBER) { Types::NUMBER } else { found };
                format!(
                    "the type must be {}, and is {}",
                    wanted.names().join(" or "),
                    found.names().concat()
                )
            }
            Problem::Constant => "the value is not one that enum or const allows".to_owned(),
            Problem::Number { relation, bound } => format!("the number must be {relation} {bound}"),
            Problem::Count { noun, found, allowed } => match allowed.max {
                Some(max) if found as u64 > max => {
                    format!("it has {found} {noun}, and the maximum is {max}")
                }
                _ => format!("it has {found} {noun}, and the minimum is {}", allowed.min),
            },
            Problem::Pattern => "the string does not match the pattern".to_owned(),
            Problem::Format(format) => format!("the string must have the format {format}"),
            Problem::Required(name) => format!("the required property {} is missing", quoted(name)),
            Problem::Dependency { property, needed } => {
                format!("the property {} needs the property {}", quoted(property), quoted(needed))
            }
            Problem::Name(name) => format!("the name {} is not allowed", quoted(name)),
            Problem::EqualItems(first, second) => {
                format!("the items {first} and {second} are equal")
            }
            Problem::Not => "the value matches the subschema of not".to_owned(),
            Problem::NoBranch(keyword) => format!("the value matches no branch of {keyword}"),
            Problem::TwoBranches(first, second) => {
                format!("the branches {first} and {second} of oneOf both match")
            }
            Problem::NoSchema => "the value is not a valid JSON Schema".to_owned(),
        }
    }
}

/// A property in a path.
pub(super) fn segment(name: &str) -> String {
    let is_plain = |character: char| character.is_alphanumeric() || "_-$@".contains(character);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(is_plain) {
        return format!(".{name}");
    }
    format!("[{}]", quoted(name))
}
