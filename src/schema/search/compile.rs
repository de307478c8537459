//! Parses an expression, rejects unknown names, and rewrites it for speed and for the limit on work.
//!
//! Paths into the record become slots. Patterns, times and durations are converted once. Each read of a loop
//! variable is charged by its size, because a few loops could otherwise double a value until memory ends.

use std::collections::BTreeMap;
use std::sync::Arc;

use cel::common::ast::{CallExpr, EntryExpr, Expr, LiteralValue, operators};
use cel::common::types::{CelBool, DYN_TYPE, STRING_TYPE};
use cel::common::value::CowVal;
use cel::{Context, ExecutionError, IdedExpr};
use ottla_base::text::date::{duration_ms, timestamp_ms};
use regex_syntax::hir::{Hir, HirKind};

use super::compare::{EQUALITIES, Met, ORDERINGS, Untyped, mismatch};
use super::fields::{Slot, Slots};
use super::functions::{self, ARITHMETIC, CHARGE, TEXT_TESTS, TIMES, text_of};
use super::syntax::{self, DEPTH_MAX, class_of, is_untyped, literal, name_of, path};
use super::text::{Words, in_any_spelling, is_meant_as_expression};
use super::{InvalidExpression, Query, Work};

const PATTERNS_MAX: usize = 8;
const PATTERN_MEMORY_MAX: usize = 1 << 20;
/// The charge for each node of the expression, in each iteration of a loop.
const NODE_COST: usize = 32;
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
    comparisons: usize,
    met: BTreeMap<String, Arc<Met>>,
    words: Option<Words>,
    contradiction: Option<String>,
}

fn invalid<T>(message: String) -> Result<T, InvalidExpression> {
    Err(InvalidExpression(message))
}

impl Compiler {
    pub fn new(now_ms: i64) -> Compiler {
        let work = Work::default();
        Compiler {
            now_ms,
            functions: functions::library(work.clone()),
            slots: Slots::default(),
            work,
            loop_variables: Vec::new(),
            has_loops: false,
            cost: 0,
            patterns: 0,
            comparisons: 0,
            met: BTreeMap::new(),
            words: None,
            contradiction: None,
        }
    }

    /// `None` if it is plain words, which the query then looks for.
    pub fn compile_filter(&mut self, text: &str) -> Result<Option<IdedExpr>, InvalidExpression> {
        syntax::check_length(text)?;
        let parsed = syntax::parse(text);

        let quoted = parsed.as_ref().ok().and_then(literal);
        let bare = Some(text.trim()).filter(|text| !is_meant_as_expression(text));
        if let Ok(IdedExpr { expr: Expr::Literal(LiteralValue::Bytes(bytes)), .. }) = &parsed {
            self.words = Some(Words::Bytes(bytes.inner().to_vec()));
        } else {
            self.words = quoted.or(bare).map(Words::new);
        }
        if self.words.is_some() {
            return Ok(None);
        }

        self.contradiction = syntax::contradiction(&parsed?);
        self.compile(text).map(Some)
    }

    pub fn compile(&mut self, text: &str) -> Result<IdedExpr, InvalidExpression> {
        let mut expression = syntax::parse(text)?;
        self.cost += text.len();
        self.rewrite(&mut expression, 0)?;
        Ok(expression)
    }

    pub fn finish(self, filter: Option<IdedExpr>, count_by: Option<IdedExpr>) -> Query {
        let Compiler { functions, slots, work, has_loops, cost, met, words, contradiction, .. } =
            self;
        let functions = Context::with_env(Arc::new(functions));
        let iteration_cost = has_loops.then_some(cost);
        Query {
            words,
            filter,
            count_by,
            slots,
            functions,
            work,
            iteration_cost,
            met,
            contradiction,
        }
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
        self.note_names(&node.expr);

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

    /// Notes how an expression that is no path may name the branch of a union.
    fn note_names(&mut self, expression: &Expr) {
        let name = match expression {
            Expr::Select(select) => Some(select.field.as_str()),
            Expr::Call(call) if call.func_name == operators::IN => {
                call.args.first().and_then(literal)
            }
            Expr::Call(call) if call.func_name == operators::INDEX => {
                call.args.last().and_then(literal)
            }
            _ => None,
        };
        if let Some(name) = name {
            self.slots.spelled.add(name);
        }

        self.slots.quotes_json |= matches!(expression, Expr::Map(_));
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
            fields.iter().for_each(|field| self.slots.spelled.add(field));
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
        self.slots.quotes_json |= matches!(slot, Slot::Text);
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

        if let Some(replacement) = self.replacement(call)? {
            call.func_name = replacement;
            if let Some(target) = call.target.take() {
                call.args.insert(0, *target);
            }
        }

        let name = &call.func_name;
        if !name.starts_with(['_', '!', '-', '@']) && self.functions.function(name).is_none() {
            return invalid(format!(
                "there is no function {name}. Common ones are contains, startsWith, endsWith, \
                 matches, lowerAscii, size, has, exists, int, double and string"
            ));
        }
        let operands = call.target.as_deref_mut().into_iter().chain(&mut call.args);
        operands.into_iter().try_for_each(|operand| self.rewrite(operand, depth))
    }

    /// The name of our own function for this call, if there is one.
    fn replacement(&mut self, call: &mut CallExpr) -> Result<Option<String>, InvalidExpression> {
        let name = call.func_name.as_str();
        let has_escapes =
            call.target.as_deref().is_some_and(|target| is_untyped(target, &self.loop_variables));

        if name == "matches" {
            let (Some(pattern), Some(_)) = (only_literal(call), &call.target) else {
                return invalid("matches takes one pattern in quotes: key.matches(\"^a\")".into());
            };
            let function = self.pattern(pattern, has_escapes)?;
            call.args.clear();
            return Ok(Some(function));
        }
        if let Some(operator) =
            EQUALITIES.into_iter().chain(ORDERINGS).find(|operator| *operator == name)
            && let [lhs, rhs] = &mut call.args[..]
        {
            return self.comparison(operator, lhs, rhs);
        }

        // The library appends to the result of a loop without a copy.
        let accumulates =
            call.args.first().and_then(path).is_some_and(|path| path[0].starts_with('@'));
        let is_replaced = TIMES.contains(&name)
            || (ARITHMETIC.contains(&name) && !accumulates)
            || (TEXT_TESTS.contains(&name) && has_escapes);
        Ok(is_replaced.then(|| format!("@{name}")))
    }

    /// Declares a function for this comparison, unless that of the library hides no mistake.
    fn comparison(
        &mut self,
        operator: &'static str,
        lhs: &mut IdedExpr,
        rhs: &mut IdedExpr,
    ) -> Result<Option<String>, InvalidExpression> {
        let hidden = &self.loop_variables;
        let subject = name_of(lhs).or_else(|| name_of(rhs)).unwrap_or_else(|| "a value".to_owned());
        let classes = class_of(lhs, hidden).zip(class_of(rhs, hidden));
        if let Some((one, other)) = classes.filter(|_| operator != operators::IN) {
            return if one == other { Ok(None) } else { invalid(mismatch(&subject, [one, other])) };
        }

        let mut untyped = Untyped { lhs: is_untyped(lhs, hidden), rhs: is_untyped(rhs, hidden) };
        if ORDERINGS.contains(&operator) && !untyped.lhs && !untyped.rhs {
            return Ok(None);
        }

        if untyped.lhs && EQUALITIES.contains(&operator) {
            syntax::quote_wide_integers(rhs);
        }

        let is_whole_value = subject == "value" && !hidden.contains(&subject);
        if is_whole_value && literal(rhs).is_some() {
            lhs.expr = Expr::Ident(self.slots.add(Slot::ValueAsString, false));
        }
        untyped.lhs |= is_whole_value && matches!(rhs.expr, Expr::Literal(_));

        self.comparisons += 1;
        let name = format!("@compare{}", self.comparisons);
        let met = self.met.entry(subject).or_default().clone();
        let declared = self.functions.add_overload_with(
            &name,
            &name,
            vec![DYN_TYPE, DYN_TYPE],
            move |arguments| {
                let holds =
                    met.compare(operator, untyped, arguments[0].as_ref(), arguments[1].as_ref())?;
                Ok(CowVal::owned(CelBool::from(holds)))
            },
        );
        declared.expect("each comparison has a name of its own");
        Ok(Some(name))
    }

    /// Declares a function that matches this pattern, and returns its name.
    fn pattern(&mut self, pattern: &str, has_escapes: bool) -> Result<String, InvalidExpression> {
        self.patterns += 1;
        if self.patterns > PATTERNS_MAX {
            return invalid(format!("an expression may have {PATTERNS_MAX} patterns at most"));
        }
        let regex =
            ottla_security::pattern::compile(pattern, PATTERN_MEMORY_MAX).map_err(|reason| {
                InvalidExpression(format!("the pattern {pattern:?} is invalid: {reason}"))
            })?;
        let weight = regex_syntax::parse(pattern).map_or(1, |hir| 1 + states(&hir) / 4);
        let (name, work) = (format!("@matches{}", self.patterns), self.work.clone());
        let declared =
            self.functions.add_overload_with(&name, &name, vec![STRING_TYPE], move |it| {
                let text = text_of(&it);
                if !work.charge(text.len().saturating_mul(weight)) {
                    return Err(ExecutionError::Interrupted);
                }

                let test = |text: &str| regex.is_match(text);
                let holds = if has_escapes { in_any_spelling(text, &test) } else { test(text) };
                Ok(CowVal::owned(CelBool::from(holds)))
            });
        declared.expect("each pattern has a name of its own");
        Ok(name)
    }
}

fn only_literal(call: &CallExpr) -> Option<&str> {
    if let [only] = &call.args[..] { literal(only) } else { None }
}

/// The milliseconds of `timestamp("…")` and `duration("…")`.
fn constant(call: &CallExpr) -> Result<Option<i64>, InvalidExpression> {
    let text = only_literal(call);
    if text.is_none() && call.args.len() == 1 {
        return Ok(None);
    }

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
