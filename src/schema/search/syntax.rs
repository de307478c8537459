//! Parses an expression, and tells what can be known of it without a record.

use cel::IdedExpr;
use cel::common::ast::{CallExpr, Expr, LiteralValue, operators};
use cel::parser::PrattParser;

use super::InvalidExpression;
use super::compare::Class;

const TEXT_BYTES_MAX: usize = 4096;
/// Evaluation recurses, on a stack of 2 MiB.
pub(super) const DEPTH_MAX: u16 = 24;

pub(super) fn check_length(text: &str) -> Result<(), InvalidExpression> {
    let len = text.len();
    if len > TEXT_BYTES_MAX {
        return Err(InvalidExpression(format!(
            "the expression has {len} bytes, the limit is {TEXT_BYTES_MAX}"
        )));
    }
    Ok(())
}

pub(super) fn parse(text: &str) -> Result<IdedExpr, InvalidExpression> {
    check_length(text)?;
    let parser =
        || PrattParser::new().max_recursion_depth(DEPTH_MAX).enable_ident_escape_syntax(true);

    parser().parse(text).or_else(|_| parser().parse(&with_wide_integers(text))).map_err(|all| {
        let first = all.errors.first();
        let (column, message) = first.map_or((0, "syntax error"), |error| (error.pos.1, &error.msg));
        let hint = if has_lone_equals_sign(text) { "To compare, write ==. " } else { "" };
        InvalidExpression(format!(
            "{message} (at column {column} of the expression). {hint}To search for a text, put it in quotes"
        ))
    })
}

fn has_lone_equals_sign(text: &str) -> bool {
    text.split(|character| !"=!<>".contains(character)).any(|operator| operator == "=")
}

/// Gives integers that are too large for CEL the type that they have in a record.
fn with_wide_integers(text: &str) -> String {
    let tokens = regex::Regex::new(r#""(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*'|-?[0-9A-Za-z_.]+"#);
    let widened =
        tokens.expect("the pattern is valid").replace_all(text, |found: &regex::Captures<'_>| {
            let token = &found[0];
            let is_integer =
                token.trim_start_matches('-').bytes().all(|byte| byte.is_ascii_digit());
            if !is_integer || token.parse::<i64>().is_ok() {
                return token.to_owned();
            }
            if token.parse::<u64>().is_ok() {
                format!("{token}u")
            } else {
                format!("double('{token}')")
            }
        });
    widened.into_owned()
}

/// Makes strings of integers beyond 64 bits. As fractions, neighbours would be equal.
pub(super) fn quote_wide_integers(node: &mut IdedExpr) {
    match &mut node.expr {
        Expr::List(list) => list.elements.iter_mut().for_each(quote_wide_integers),
        Expr::Call(call)
            if call.func_name == "double" && call.args.first().and_then(literal).is_some() =>
        {
            *node = call.args.remove(0);
        }
        _ => {}
    }
}

/// `a.b["c"]` is `[a, b, c]`.
pub(super) fn path(mut node: &IdedExpr) -> Option<Vec<&str>> {
    let mut fields = Vec::new();
    loop {
        let (operand, field) = match &node.expr {
            Expr::Ident(name) => return Some([name.as_str()].into_iter().chain(fields).collect()),
            Expr::Select(select) if !select.test => (&*select.operand, select.field.as_str()),
            Expr::Call(CallExpr { func_name, args, .. }) if func_name == operators::INDEX => {
                (args.first()?, literal(args.get(1)?)?)
            }
            _ => return None,
        };
        fields.insert(0, field);
        node = operand;
    }
}

pub(super) fn literal(node: &IdedExpr) -> Option<&str> {
    match &node.expr {
        Expr::Literal(LiteralValue::String(text)) => Some(text.inner()),
        _ => None,
    }
}

/// What a message calls this operand.
pub(super) fn name_of(node: &IdedExpr) -> Option<String> {
    path(node).map(|path| path.join(".")).or_else(|| match &node.expr {
        Expr::Select(select) => Some(format!("the field {}", select.field)),
        _ => None,
    })
}

/// The class that it has for every record. The variables of loops hide those of the record.
pub(super) fn class_of(node: &IdedExpr, hidden: &[String]) -> Option<Class> {
    match &node.expr {
        Expr::Literal(value) => Class::of(value.to_val().as_ref()),
        Expr::Ident(name) if !hidden.contains(name) => match name.as_str() {
            "partition" | "offset" | "timestamp" | "now" => Some(Class::Number),
            "topic" => Some(Class::Text),
            "headers" => Some(Class::Object),
            _ => None,
        },
        Expr::Call(call) => match call.func_name.as_str() {
            "size" | "int" | "uint" | "double" | "timestamp" | "duration" => Some(Class::Number),
            _ => None,
        },
        _ => None,
    }
}

/// Whether it is a whole key, value or header, perhaps in another letter case.
pub(super) fn is_untyped(mut node: &IdedExpr, hidden: &[String]) -> bool {
    while let Expr::Call(CallExpr { func_name, target: Some(target), .. }) = &node.expr
        && matches!(func_name.as_str(), "lowerAscii" | "upperAscii")
    {
        node = &**target;
    }
    path(node).is_some_and(|path| {
        matches!(path[..], ["key" | "text"] | ["headers", _])
            && hidden.iter().all(|name| name != path[0])
    })
}

/// Describes one like `key == "a" && key == "b"`.
pub(super) fn contradiction(filter: &IdedExpr) -> Option<String> {
    let mut terms = vec![filter];
    let mut required: Vec<(Vec<&str>, &LiteralValue)> = Vec::new();
    while let Some(term) = terms.pop() {
        let Expr::Call(CallExpr { func_name, args, .. }) = &term.expr else { continue };
        if func_name == operators::LOGICAL_AND {
            terms.extend(args);
        } else if func_name == operators::EQUALS
            && let [lhs, IdedExpr { expr: Expr::Literal(value), .. }] = &args[..]
            && let Some(field) = path(lhs)
        {
            let differs = |other: &LiteralValue| {
                std::mem::discriminant(other) == std::mem::discriminant(value) && other != value
            };
            if required.iter().any(|(other_field, other)| *other_field == field && differs(other)) {
                let field = field.join(".");
                return Some(format!("{field} never has two values at once: join them with ||"));
            }
            required.push((field, value));
        }
    }
    None
}
