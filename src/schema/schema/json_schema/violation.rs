//! Turns boon's tree of errors into one line. The line names places and rules, and quotes no value of the record.

use boon::{ErrorKind, InstanceToken, ValidationError};

use super::graph::Graph;
use super::validator::URL;
use crate::schema::model::{Invalid, quoted};

const NAME_BYTES_MAX: usize = 60;
/// A longer path is shown without its middle.
const TOKENS_MAX: usize = 8;

/// The order of the fields decides which violation is the first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Violation<'a> {
    path: Vec<Token<'a>>,
    problem: String,
    is_wrong_type: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Token<'a> {
    Index(usize),
    Name(&'a str),
}

/// The first by the order of indexes and names.
pub(super) fn first(graph: &Graph, error: &ValidationError<'_, '_>) -> Invalid {
    let violation = least(graph, error, &[]);
    let skipped = TOKENS_MAX / 2..violation.path.len().saturating_sub(TOKENS_MAX / 2);

    let mut path = "$".to_owned();
    for (index, token) in violation.path.iter().enumerate() {
        match token {
            _ if skipped.contains(&index) => path.extend((index == skipped.start).then_some('…')),
            Token::Index(index) => path.push_str(&format!("[{index}]")),
            Token::Name(name) => path.push_str(&segment(name)),
        }
    }
    Invalid(format!("the record does not match the schema at {path}: {}", violation.problem))
}

/// A property in a path.
pub(super) fn segment(name: &str) -> String {
    let is_plain = |character: char| character.is_alphanumeric() || "_-$@".contains(character);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(is_plain) {
        return format!(".{name}");
    }
    format!("[{}]", quoted(name))
}

fn least<'a>(
    graph: &Graph,
    error: &'a ValidationError<'_, '_>,
    outer: &[Token<'a>],
) -> Violation<'a> {
    let path = path(graph, error, outer);
    let is_union = matches!(error.kind, ErrorKind::AnyOf | ErrorKind::OneOf(None));
    let is_group = matches!(
        error.kind,
        ErrorKind::Group
            | ErrorKind::Schema { .. }
            | ErrorKind::Reference { .. }
            | ErrorKind::AllOf
    );

    let mut best: Option<Violation<'a>> = None;
    let mut candidates = 0;
    for cause in error.causes.iter().filter(|_| is_union || is_group) {
        let violation = least(graph, cause, &path);
        // If only one branch of a union has the value's type, its violation says more than the union's.
        if is_union && violation.is_wrong_type && violation.path.len() == path.len() {
            continue;
        }
        candidates += 1;
        if best.as_ref().is_none_or(|best| violation < *best) {
            best = Some(violation);
        }
    }

    best.filter(|_| is_group || candidates == 1).unwrap_or_else(|| Violation {
        path,
        problem: problem(&error.kind),
        is_wrong_type: matches!(error.kind, ErrorKind::Type { .. }),
    })
}

/// It extends the outer error's path, because boon gives no path with the error about a property's name.
fn path<'a>(
    graph: &Graph,
    error: &'a ValidationError<'_, '_>,
    outer: &[Token<'a>],
) -> Vec<Token<'a>> {
    let mut path = outer.to_vec();
    for token in error.instance_location.tokens.iter().skip(outer.len()) {
        path.push(match token {
            InstanceToken::Prop(name) => {
                Token::Name(&name[..name.floor_char_boundary(2 * NAME_BYTES_MAX)])
            }
            InstanceToken::Item(index) => {
                Token::Index(index + prefix_len(graph, error).unwrap_or(0))
            }
        });
    }
    path
}

/// boon numbers the items after a prefix from 0.
fn prefix_len(graph: &Graph, error: &ValidationError<'_, '_>) -> Option<usize> {
    let (id, keyword) =
        error.schema_url.strip_prefix(URL)?.strip_prefix("#/$defs/")?.split_once('/')?;
    let node = graph.nodes.get(id.parse::<usize>().ok()?)?;
    (keyword == "items" || keyword.starts_with("items/")).then_some(node.prefix_items.len())
}

fn problem(kind: &ErrorKind<'_, '_>) -> String {
    let first = |names: &[&str]| quoted(names.first().copied().unwrap_or_default());
    match kind {
        ErrorKind::Type { got, want } => {
            let names: Vec<String> = want.iter().map(|name| name.to_string()).collect();
            format!("the type must be {}, and is {got}", names.join(" or "))
        }
        ErrorKind::Required { want } => format!("the required property {} is missing", first(want)),
        ErrorKind::Dependency { prop, missing }
        | ErrorKind::DependentRequired { prop, missing } => {
            format!("the property {} needs the property {}", quoted(prop), first(missing))
        }
        ErrorKind::PropertyName { prop } => format!("the name {} is not allowed", quoted(prop)),
        ErrorKind::AdditionalProperties { got } if !got.is_empty() => {
            format!("the property {} is not allowed", quoted(&got[0]))
        }
        ErrorKind::FalseSchema => "no value is allowed here".to_owned(),
        ErrorKind::Enum { .. } | ErrorKind::Const { .. } => {
            "the value is not one that enum or const allows".to_owned()
        }
        ErrorKind::Pattern { .. } => "the string does not match the pattern".to_owned(),
        ErrorKind::Format { want, .. } => match want.parse::<f64>() {
            Ok(step) => format!("the number must be a multiple of {step}"),
            Err(_) => format!("the string must have the format {want}"),
        },
        ErrorKind::MultipleOf { want, .. } => format!("the number must be a multiple of {want}"),
        ErrorKind::Minimum { want, .. } => format!("the number must be at least {want}"),
        ErrorKind::Maximum { want, .. } => format!("the number must be at most {want}"),
        ErrorKind::ExclusiveMinimum { want, .. } => format!("the number must be above {want}"),
        ErrorKind::ExclusiveMaximum { want, .. } => format!("the number must be below {want}"),
        ErrorKind::MinLength { got, want } => {
            format!("it has {got} characters, and the minimum is {want}")
        }
        ErrorKind::MaxLength { got, want } => {
            format!("it has {got} characters, and the maximum is {want}")
        }
        ErrorKind::MinItems { got, want } => {
            format!("it has {got} items, and the minimum is {want}")
        }
        ErrorKind::MaxItems { got, want } => {
            format!("it has {got} items, and the maximum is {want}")
        }
        ErrorKind::MinProperties { got, want } => {
            format!("it has {got} properties, and the minimum is {want}")
        }
        ErrorKind::MaxProperties { got, want } => {
            format!("it has {got} properties, and the maximum is {want}")
        }
        ErrorKind::UniqueItems { got: [first, second] } => {
            format!("the items {first} and {second} are equal")
        }
        ErrorKind::Contains | ErrorKind::MinContains { .. } => {
            "too few items match contains".to_owned()
        }
        ErrorKind::MaxContains { .. } => "too many items match contains".to_owned(),
        ErrorKind::Not => "the value matches the subschema of not".to_owned(),
        ErrorKind::AnyOf => "the value matches no branch of anyOf".to_owned(),
        ErrorKind::OneOf(None) => "the value matches no branch of oneOf".to_owned(),
        ErrorKind::OneOf(Some((first, second))) => {
            format!("the branches {first} and {second} of oneOf both match")
        }
        _ => "the value is not allowed".to_owned(),
    }
}
