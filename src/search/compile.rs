//! Parses an expression, rejects unknown names, and rewrites it for speed and for the limit on work.
//!
//! Paths into the record become slots. Patterns, times and durations are converted once. Each read of a loop
//! variable is charged by its size, because a few loops could otherwise double a value until memory ends.

use std::sync::Arc;

use cel::common::ast::{CallExpr, EntryExpr, Expr, LiteralValue, operators};
use cel::common::types::{CelBool, CelString, DYN_TYPE, STRING_TYPE};
use cel::common::value::CowVal;
use cel::parser::PrattParser;
use cel::{Context, ExecutionError, IdedExpr};
use regex_syntax::hir::{Hir, HirKind};

use super::fields::{Slot, Slots, size_of};
use super::{InvalidExpression, Query, Work};
use crate::types::date::{duration_ms, timestamp_ms};

const TEXT_BYTES_MAX: usize = 4096;
/// Evaluation recurses, on a stack of 2 MiB.
const DEPTH_MAX: u16 = 24;
const PATTERNS_MAX: usize = 8;
const PATTERN_MEMORY_MAX: usize = 1 << 20;
/// The charge for each node of the expression, in each iteration of a loop.
const NODE_COST: usize = 32;
const CHARGE: &str = "@charge";
/// These read `value` as text, also if it is JSON.
const TEXT_FUNCTIONS: [&str; 6] =
    ["contains", "startsWith", "endsWith", "matches", "lowerAscii", "upperAscii"];

pub(super) struct Compiler {
    now_ms: i64,
    functions: cel::Env,
    slots: Slots,
    work: Work,
    loop_variables: Vec<String>,
    has_loops: bool,
    cost: usize,
    patterns: usize,
}

fn invalid<T>(message: String) -> Result<T, InvalidExpression> {
    Err(InvalidExpression(message))
}

impl Compiler {
    pub fn new(now_ms: i64) -> Compiler {
        let (mut functions, work) = (cel::Env::stdlib(), Work::default());
        let charged = work.clone();
        let declared = [
            functions.add_overload_with(CHARGE, CHARGE, vec![DYN_TYPE], move |mut arguments| {
                let value = arguments.remove(0);
                let is_within = charged.charge(size_of(value.as_ref()));
                if is_within { Ok(value) } else { Err(ExecutionError::Interrupted) }
            }),
            functions.add_member_overload("lowerAscii", "lower", STRING_TYPE, vec![], |it| {
                Ok(CowVal::owned(CelString::from(text_of(&it).to_ascii_lowercase())))
            }),
            functions.add_member_overload("upperAscii", "upper", STRING_TYPE, vec![], |it| {
                Ok(CowVal::owned(CelString::from(text_of(&it).to_ascii_uppercase())))
            }),
        ];
        assert!(declared.iter().all(Result::is_ok), "the standard library lacks these names");
        let (slots, loop_variables) = (Slots::default(), Vec::new());
        let (has_loops, cost, patterns) = (false, 0, 0);
        Compiler { now_ms, functions, slots, work, loop_variables, has_loops, cost, patterns }
    }

    pub fn compile(&mut self, text: &str) -> Result<IdedExpr, InvalidExpression> {
        if text.len() > TEXT_BYTES_MAX {
            let len = text.len();
            return invalid(format!(
                "the expression has {len} bytes, the limit is {TEXT_BYTES_MAX}"
            ));
        }
        let parser = PrattParser::new().max_recursion_depth(DEPTH_MAX);
        let mut expression =
            parser.enable_ident_escape_syntax(true).parse(text).map_err(|all| {
                let first = all.errors.first();
                let (column, message) = first.map_or((0, "syntax error"), |it| (it.pos.1, &it.msg));
                InvalidExpression(format!("{message} (at column {column} of the expression)"))
            })?;
        self.cost += text.len();
        self.rewrite(&mut expression, 0)?;
        Ok(expression)
    }

    pub fn finish(self, filter: Option<IdedExpr>, count_by: Option<IdedExpr>) -> Query {
        let Compiler { functions, slots, work, has_loops, cost, .. } = self;
        let functions = Context::with_env(Arc::new(functions));
        let iteration_cost = has_loops.then_some(cost);
        Query { filter, count_by, slots, functions, work, iteration_cost }
    }

    fn rewrite(&mut self, node: &mut IdedExpr, depth: u16) -> Result<(), InvalidExpression> {
        if depth > DEPTH_MAX {
            return invalid(format!("the expression nests deeper than {DEPTH_MAX} levels"));
        }
        self.cost += NODE_COST;
        if let Some(replacement) = self.variable(node)? {
            node.expr = replacement;
            return Ok(());
        }
        let depth = depth + 1;
        match &mut node.expr {
            Expr::Literal(_) | Expr::Ident(_) => Ok(()),
            Expr::Select(select) => self.rewrite(&mut select.operand, depth),
            Expr::List(list) => list.elements.iter_mut().try_for_each(|it| self.rewrite(it, depth)),
            Expr::Map(map) => map.entries.iter_mut().try_for_each(|entry| match &mut entry.expr {
                EntryExpr::MapEntry(entry) => {
                    self.rewrite(&mut entry.key, depth)?;
                    self.rewrite(&mut entry.value, depth)
                }
                EntryExpr::StructField(_) => invalid("there are no message types".into()),
            }),
            Expr::Call(call) => {
                if let Some(constant) = constant(call)? {
                    node.expr = Expr::Literal(LiteralValue::Int(constant.into()));
                    return Ok(());
                }
                self.call(call, depth)
            }
            Expr::Comprehension(it) => {
                self.has_loops = true;
                self.rewrite(&mut it.iter_range, depth)?;
                self.loop_variables.push(it.iter_var.clone());
                self.rewrite(&mut it.loop_step, depth)?;
                self.loop_variables.pop();
                Ok(())
            }
            Expr::Struct(_) | Expr::Unspecified => invalid("there are no message types".into()),
        }
    }

    /// What replaces `node`, if it is a variable or a path into one.
    fn variable(&mut self, node: &IdedExpr) -> Result<Option<Expr>, InvalidExpression> {
        let (path, is_test) = match &node.expr {
            Expr::Select(select) if select.test => {
                let path = path(&select.operand);
                (path.map(|path| [path, vec![&select.field]].concat()), true)
            }
            _ => (path(node), false),
        };
        let Some((&name, fields)) = path.as_deref().and_then(<[_]>::split_first) else {
            return Ok(None);
        };
        if self.loop_variables.iter().any(|it| it == name) {
            self.cost += NODE_COST * fields.len();
            let (func_name, args) = (CHARGE.into(), vec![node.clone()]);
            return Ok(Some(Expr::Call(CallExpr { func_name, target: None, args })));
        }
        let owned = || fields.iter().map(|it| it.to_string()).collect();
        let slot = match (name, fields) {
            ("value", _) => Slot::Value(owned()),
            ("key", []) => Slot::Key,
            ("key", _) => Slot::KeyField(owned()),
            ("headers", []) => Slot::Headers,
            ("headers", [name]) => Slot::Header(name.to_string()),
            ("text", []) => Slot::Text,
            ("topic", []) => Slot::Topic,
            ("partition", []) => Slot::Partition,
            ("offset", []) => Slot::Offset,
            ("timestamp", []) => Slot::Timestamp,
            ("now", []) => return Ok(Some(Expr::Literal(LiteralValue::Int(self.now_ms.into())))),
            // The accumulator of a loop, and the name of a type.
            (_, [])
                if name.starts_with('@') || self.functions.types().find_type(name).is_some() =>
            {
                return Ok(None);
            }
            ("headers" | "text" | "topic" | "partition" | "offset" | "timestamp" | "now", _) => {
                return invalid(format!("{name} has no field {}", fields.join(".")));
            }
            _ => {
                return invalid(format!(
                    "{name} is unknown. A record has key, value, text, headers, timestamp, topic, \
                     partition and offset: write value.{name} for a field, or \"{name}\" for a text"
                ));
            }
        };
        if fields.len() > usize::from(DEPTH_MAX) {
            return invalid(format!("the expression nests deeper than {DEPTH_MAX} levels"));
        }
        Ok(Some(Expr::Ident(self.slots.add(slot, is_test))))
    }

    fn call(&mut self, call: &mut CallExpr, depth: u16) -> Result<(), InvalidExpression> {
        if call.func_name == "matches" && call.target.is_none() && call.args.len() == 2 {
            call.target = Some(Box::new(call.args.remove(0)));
        }
        if let Some(target) = &mut call.target
            && TEXT_FUNCTIONS.contains(&call.func_name.as_str())
            && matches!(&target.expr, Expr::Ident(name) if name == "value")
            && !self.loop_variables.iter().any(|it| it == "value")
        {
            target.expr = Expr::Ident("text".into());
        }
        let name = &call.func_name;
        if name == "matches" {
            let (Some(pattern), Some(target)) = (only_literal(call), &call.target) else {
                return invalid("matches takes one pattern in quotes: key.matches(\"^a\")".into());
            };
            let (func_name, args) = (self.pattern(pattern)?, vec![(**target).clone()]);
            *call = CallExpr { func_name, target: None, args };
        } else if !name.starts_with(['_', '!', '-', '@']) && self.functions.function(name).is_none()
        {
            return invalid(format!(
                "there is no function {name}. Common ones are contains, startsWith, endsWith, \
                 matches, lowerAscii, size, has, exists, int, double and string"
            ));
        }
        let operands = call.target.as_deref_mut().into_iter().chain(&mut call.args);
        operands.into_iter().try_for_each(|operand| self.rewrite(operand, depth))
    }

    /// Declares a function that matches this pattern, and returns its name.
    fn pattern(&mut self, pattern: &str) -> Result<String, InvalidExpression> {
        self.patterns += 1;
        if self.patterns > PATTERNS_MAX {
            return invalid(format!("an expression may have {PATTERNS_MAX} patterns at most"));
        }
        let regex =
            crate::security::pattern::compile(pattern, PATTERN_MEMORY_MAX).map_err(|reason| {
                InvalidExpression(format!("the pattern {pattern:?} is invalid: {reason}"))
            })?;
        let weight = regex_syntax::parse(pattern).map_or(1, |hir| 1 + states(&hir) / 4);
        let (name, work) = (format!("@matches{}", self.patterns), self.work.clone());
        let declared =
            self.functions.add_overload_with(&name, &name, vec![STRING_TYPE], move |it| {
                let text = text_of(&it);
                match work.charge(text.len().saturating_mul(weight)) {
                    true => Ok(CowVal::owned(CelBool::from(regex.is_match(text)))),
                    false => Err(ExecutionError::Interrupted),
                }
            });
        declared.expect("each pattern has a name of its own");
        Ok(name)
    }
}

/// `a.b["c"]` is `[a, b, c]`.
fn path(node: &IdedExpr) -> Option<Vec<&str>> {
    let (mut fields, mut node) = (Vec::new(), node);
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

fn literal(node: &IdedExpr) -> Option<&str> {
    match &node.expr {
        Expr::Literal(LiteralValue::String(text)) => Some(text.inner()),
        _ => None,
    }
}

fn only_literal(call: &CallExpr) -> Option<&str> {
    if let [only] = &call.args[..] { literal(only) } else { None }
}

/// The milliseconds of `timestamp("…")` and `duration("…")`.
fn constant(call: &CallExpr) -> Result<Option<i64>, InvalidExpression> {
    let text = only_literal(call);
    let (ms, example) = match call.func_name.as_str() {
        "timestamp" => (text.and_then(timestamp_ms), "2026-01-31T08:00:00Z"),
        "duration" => (text.and_then(duration_ms), "1h30m"),
        _ => return Ok(None),
    };
    let name = &call.func_name;
    ms.map_or_else(
        || invalid(format!("write {name} like this: {name}(\"{example}\")")),
        |ms| Ok(Some(ms)),
    )
}

/// The first argument of a function that was declared for strings.
fn text_of<'a>(arguments: &'a [CowVal<'_, '_>]) -> &'a str {
    arguments[0].downcast_ref::<CelString>().map_or("", CelString::inner)
}

/// How many states of a pattern can be active at once. Matching takes that many steps for a byte at most.
fn states(pattern: &Hir) -> usize {
    match pattern.kind() {
        HirKind::Empty | HirKind::Look(_) | HirKind::Class(_) => 1,
        HirKind::Literal(literal) => literal.0.len(),
        HirKind::Capture(it) => states(&it.sub),
        HirKind::Repetition(it) => {
            states(&it.sub).saturating_mul(it.max.unwrap_or(it.min).max(1) as usize)
        }
        HirKind::Concat(all) | HirKind::Alternation(all) => {
            all.iter().map(states).fold(0, usize::saturating_add)
        }
    }
}
