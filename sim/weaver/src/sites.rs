//! Where a source file can be changed by rule, and how. Pure: text in, changes out.
//!
//! Tests, constants, patterns, types and the insides of macros are left alone: there a changed
//! expression would not compile beside the one that it replaces.

use std::collections::BTreeSet;
use std::ops::{Range, RangeInclusive};

use proc_macro2::Span;
use quote::ToTokens;
use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{Attribute, BinOp, Block, Expr, ExprLit, Lit, Meta, ReturnType, Signature, Stmt, Type};

/// How the woven code names the module of `switch.rs`.
const SWITCH_PATH: &str = "ottla_base::mutant";

/// What is done to the code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "snake_case"))]
pub enum Rule {
    Comparison,
    Logic,
    Bound,
    Constant,
    ConditionNegated,
    ConditionDropped,
    StatementLeftOut,
    AwaitLeftOut,
    StatementsSwapped,
    ArmLeftOut,
    ReturnValue,
}

/// One small change of one file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub rule: Rule,
    /// The function it is in.
    pub function: String,
    /// The first and the last line of that function.
    pub function_lines: RangeInclusive<usize>,
    /// Bytes of the file that it replaces; empty where something is only added.
    pub at: Range<usize>,
    pub line: usize,
    /// For a number, the line up to it: a function may have the same number several times.
    pub before: String,
    pub original: String,
    pub mutated: String,
    form: Form,
}

/// How both versions stand in the file. `C` is true when the change is in force.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Form {
    /// `(if C { mutated } else { original })`
    Expression,
    /// `if C { mutated } else { original }`
    Statement,
    /// `if C { mutated }`, before what is there
    Entry,
    /// ` if !C`, behind the pattern of an arm
    Guard,
    /// `(C != (original))`
    Negation,
    /// A call of the switch, which counts the change only where the condition has another value
    /// than `mutated`.
    Dropped,
    /// A call of this function of the switch, which counts the change only where both sides are
    /// equal. Its comma replaces the operator.
    Comparison { function: &'static str, operator: Range<usize> },
}

/// The text around the original code, which stays in its place. So changes can nest.
#[derive(Debug, PartialEq)]
pub struct Wrapping {
    pub before: String,
    /// These bytes inside the original are replaced.
    pub within: Option<(Range<usize>, &'static str)>,
    pub after: &'static str,
}

impl Change {
    pub fn wrapping(&self, number: u32) -> Wrapping {
        let mutated = &self.mutated;
        let is_on = format!("{SWITCH_PATH}::is({number})");

        let (before, after) = match &self.form {
            Form::Expression => (format!("(if {is_on} {{ {mutated} }} else {{ "), " })"),
            Form::Statement => (format!("if {is_on} {{ {mutated} }} else {{ "), " }"),
            Form::Entry => (format!(" if {is_on} {{ {mutated} }} "), ""),
            Form::Guard => (format!(" if !{is_on} "), ""),
            Form::Negation => (format!("({is_on} != ("), "))"),
            Form::Dropped => (format!("{SWITCH_PATH}::dropped({number}, {mutated}, "), ")"),
            Form::Comparison { function, operator } => {
                let before = format!("{SWITCH_PATH}::{function}({number}, &(");
                return Wrapping { before, within: Some((operator.clone(), "), &(")), after: "))" };
            }
        };
        Wrapping { before, within: None, after }
    }

    /// Whether the change moves the bound of `<`, `<=`, `>` or `>=`.
    pub fn moves_bound(&self) -> bool {
        matches!(self.form, Form::Comparison { .. })
    }
}

/// All changes of `source` that the rules know.
pub fn find(source: &str) -> Result<Vec<Change>, syn::Error> {
    let file = syn::parse_file(source)?;
    let mut finder =
        Finder { source, function: String::new(), function_lines: 0..=0, found: vec![] };
    finder.visit_file(&file);
    Ok(finder.found)
}

fn guard_of(arm: &syn::Arm) -> Option<&Expr> {
    match &arm.pat {
        syn::Pat::Guard(guarded) => Some(&guarded.guard),
        _ => None,
    }
}

struct Finder<'a> {
    source: &'a str,
    function: String,
    function_lines: RangeInclusive<usize>,
    found: Vec<Change>,
}

impl Finder<'_> {
    fn text(&self, span: Span) -> &str {
        &self.source[span.byte_range()]
    }

    /// A change at `span`, which replaces all of it.
    fn change(&self, rule: Rule, form: Form, span: Span, mutated: String) -> Change {
        let at = span.byte_range();
        let before = self.source[..at.start].lines().next_back().filter(|_| rule == Rule::Constant);

        Change {
            rule,
            function: self.function.clone(),
            function_lines: self.function_lines.clone(),
            line: span.start().line,
            before: before.unwrap_or_default().trim_start().to_string(),
            original: self.source[at.clone()].to_string(),
            at,
            mutated,
            form,
        }
    }

    fn add(&mut self, rule: Rule, form: Form, span: Span, mutated: String) {
        self.found.push(self.change(rule, form, span, mutated));
    }

    /// Adds the change that gives a condition this value. A compound one is left to its parts.
    fn drop_condition(&mut self, condition: &Expr, value: bool) {
        if !has_let(condition) && !is_compound(condition) {
            self.add(Rule::ConditionDropped, Form::Dropped, condition.span(), value.to_string());
        }
    }

    /// Adds something at the beginning of `block`.
    fn enter(&mut self, block: &Block, signature: &Signature) {
        let ReturnType::Type(_, returned) = &signature.output else { return };
        let open = block.brace_token.span.open();
        let end = open.byte_range().end;

        for value in replacements(returned) {
            let change =
                self.change(Rule::ReturnValue, Form::Entry, open, format!("return {value};"));
            self.found.push(Change { at: end..end, original: String::new(), ..change });
        }
    }

    fn function(&mut self, signature: &Signature, block: &Block) {
        if signature.constness.is_some() {
            return;
        }

        let lines = signature.span().start().line..=block.span().end().line;
        let outer = std::mem::replace(&mut self.function, signature.ident.to_string());
        let outer_lines = std::mem::replace(&mut self.function_lines, lines);

        self.enter(block, signature);
        self.visit_block(block);

        self.function = outer;
        self.function_lines = outer_lines;
    }
}

impl<'ast> Visit<'ast> for Finder<'_> {
    fn visit_item_mod(&mut self, item: &'ast syn::ItemMod) {
        if !is_test(&item.attrs) {
            visit::visit_item_mod(self, item);
        }
    }

    fn visit_item_fn(&mut self, item: &'ast syn::ItemFn) {
        if !is_test(&item.attrs) {
            self.function(&item.sig, &item.block);
        }
    }

    fn visit_impl_item_fn(&mut self, item: &'ast syn::ImplItemFn) {
        if !is_test(&item.attrs) {
            self.function(&item.sig, &item.block);
        }
    }

    fn visit_trait_item_fn(&mut self, item: &'ast syn::TraitItemFn) {
        if let Some(block) = &item.default {
            self.function(&item.sig, block);
        }
    }

    fn visit_item_const(&mut self, _: &'ast syn::ItemConst) {}
    fn visit_impl_item_const(&mut self, _: &'ast syn::ImplItemConst) {}
    fn visit_item_static(&mut self, _: &'ast syn::ItemStatic) {}
    fn visit_pat(&mut self, pattern: &'ast syn::Pat) {
        if let syn::Pat::Guard(guarded) = pattern {
            self.visit_expr(&guarded.guard);
        }
    }

    fn visit_type(&mut self, _: &'ast Type) {}
    fn visit_attribute(&mut self, _: &'ast Attribute) {}
    fn visit_generic_argument(&mut self, _: &'ast syn::GenericArgument) {}

    fn visit_expr_repeat(&mut self, repeat: &'ast syn::ExprRepeat) {
        self.visit_expr(&repeat.expr);
    }

    fn visit_block(&mut self, block: &'ast Block) {
        for statement in &block.stmts {
            if let Some(rule) = leaving_out(statement) {
                self.add(rule, Form::Statement, statement.span(), String::new());
            }
        }
        for pair in block.stmts.windows(2) {
            if let [first, second] = pair
                && leaving_out(first).is_some()
                && leaving_out(second).is_some()
                && interfere(first, second)
            {
                let span = first.span().join(second.span()).expect("both are in one file");
                let swapped = format!("{} {}", self.text(second.span()), self.text(first.span()));
                self.add(Rule::StatementsSwapped, Form::Statement, span, swapped);
            }
        }
        visit::visit_block(self, block);
    }

    fn visit_expr_if(&mut self, item: &'ast syn::ExprIf) {
        if !has_let(&item.cond) {
            let negated = format!("!({})", self.text(item.cond.span()));
            self.add(Rule::ConditionNegated, Form::Negation, item.cond.span(), negated);
        }

        // Without its condition, an early exit is never taken, and any other block always runs.
        if item.else_branch.is_none() {
            self.drop_condition(&item.cond, !leaves(&item.then_branch));
        }
        visit::visit_expr_if(self, item);
    }

    fn visit_expr_match(&mut self, item: &'ast syn::ExprMatch) {
        let is_wild = |arm: &syn::Arm| matches!(arm.pat, syn::Pat::Wild(_));
        if let Some((last, others)) = item.arms.split_last()
            && is_wild(last)
        {
            for arm in others.iter().filter(|arm| guard_of(arm).is_none()) {
                let never = "(never)".to_string();
                let change = self.change(Rule::ArmLeftOut, Form::Guard, arm.pat.span(), never);
                self.found.push(Change { at: change.at.end..change.at.end, ..change });
            }
        }

        for guard in item.arms.iter().filter_map(guard_of) {
            self.drop_condition(guard, true);
        }
        visit::visit_expr_match(self, item);
    }

    fn visit_expr_binary(&mut self, binary: &'ast syn::ExprBinary) {
        if let Some((rule, operator)) = other_operator(&binary.op)
            && !has_let(&binary.left)
            && !has_let(&binary.right)
        {
            let (left, right) = (self.text(binary.left.span()), self.text(binary.right.span()));
            let mutated = format!("{left} {operator} {right}");
            let form = match comparing_function(&binary.op) {
                Some(function) => {
                    Form::Comparison { function, operator: binary.op.span().byte_range() }
                }
                None => Form::Expression,
            };
            self.add(rule, form, binary.span(), mutated);
        }

        if let BinOp::And(_) | BinOp::Or(_) = binary.op {
            for operand in [&binary.left, &binary.right] {
                self.drop_condition(operand, matches!(binary.op, BinOp::And(_)));
            }
        }
        visit::visit_expr_binary(self, binary);
    }

    fn visit_expr_method_call(&mut self, call: &'ast syn::ExprMethodCall) {
        let other = match (call.method.to_string().as_str(), call.args.len()) {
            ("min", 1) => Some("max"),
            ("max", 1) => Some("min"),
            _ => None,
        };
        if let Some(other) = other {
            let receiver = self.text(call.receiver.span());
            let argument = self.text(call.args[0].span());
            let mutated = format!("{receiver}.{other}({argument})");
            self.add(Rule::Bound, Form::Expression, call.span(), mutated);
        }
        if !is_size_hint(&call.method) {
            visit::visit_expr_method_call(self, call);
        }
    }

    fn visit_expr_call(&mut self, call: &'ast syn::ExprCall) {
        let is_hint =
            |path: &syn::ExprPath| path.path.segments.last().map(|it| is_size_hint(&it.ident));
        if !matches!(&*call.func, Expr::Path(path) if is_hint(path) == Some(true)) {
            visit::visit_expr_call(self, call);
        }
    }

    fn visit_expr_lit(&mut self, item: &'ast ExprLit) {
        let Lit::Int(number) = &item.lit else { return };
        if let Ok(value) = number.base10_parse::<u64>() {
            let mutated = format!("{}{}", value + 1, number.suffix());
            self.add(Rule::Constant, Form::Expression, item.span(), mutated);
        }
    }
}

fn is_test(attributes: &[Attribute]) -> bool {
    attributes.iter().any(|attribute| match &attribute.meta {
        Meta::List(list) => list.path.is_ident("cfg") && list.tokens.to_string().contains("test"),
        Meta::Path(path) => path.is_ident("test"),
        Meta::NameValue(_) => false,
    })
}

/// Memory that is asked for in advance: nobody notices how much.
fn is_size_hint(function: &syn::Ident) -> bool {
    function == "with_capacity" || function == "reserve"
}

/// Whether the order of two statements can matter.
fn interfere(first: &Stmt, second: &Stmt) -> bool {
    match (touched(first), touched(second)) {
        (Some(first), Some(second)) => !first.is_disjoint(&second),
        _ => true,
    }
}

/// The variables and own fields in a statement. `None`: it may wait, return, or touch all of `self`.
fn touched(statement: &Stmt) -> Option<BTreeSet<String>> {
    let text = statement.to_token_stream().to_string();
    let text = text.replace('(', " ( ").replace([')', '[', ']', '{', '}', '&', ',', ';'], " ");
    let words: Vec<&str> = text.split_whitespace().collect();
    let (mut found, mut at) = (BTreeSet::new(), 0);
    while let Some(&word) = words.get(at) {
        let after = |steps: usize| words.get(at + steps).copied().unwrap_or_default();
        if word == "?" || word == "await" || (word == "self" && after(1) != ".") {
            return None;
        }
        if word == "self" {
            if after(3).starts_with('(') {
                return None;
            }
            found.insert(format!("self.{}", after(2)));
            at += 3;
            continue;
        }
        let is_name = word.starts_with(|first: char| first.is_ascii_lowercase() || first == '_');
        let is_member = at > 0 && words[at - 1] == ".";
        if is_name && !is_member {
            found.insert(word.to_string());
        }
        at += 1;
    }
    Some(found)
}

/// How a statement that is run for what it does may be left out; `None`: it is none.
fn leaving_out(statement: &Stmt) -> Option<Rule> {
    let Stmt::Expr(expression, Some(_)) = statement else { return None };
    let does_something = match expression {
        Expr::Call(_) | Expr::MethodCall(_) | Expr::Await(_) | Expr::Try(_) | Expr::Assign(_) => {
            true
        }
        Expr::Binary(binary) => is_assignment(&binary.op),
        _ => false,
    };
    let awaits = expression.to_token_stream().to_string().contains(". await");
    let rule = if awaits { Rule::AwaitLeftOut } else { Rule::StatementLeftOut };
    does_something.then_some(rule)
}

fn is_assignment(operator: &BinOp) -> bool {
    matches!(
        operator,
        BinOp::AddAssign(_)
            | BinOp::SubAssign(_)
            | BinOp::MulAssign(_)
            | BinOp::DivAssign(_)
            | BinOp::RemAssign(_)
            | BinOp::BitXorAssign(_)
            | BinOp::BitAndAssign(_)
            | BinOp::BitOrAssign(_)
            | BinOp::ShlAssign(_)
            | BinOp::ShrAssign(_)
    )
}

/// `let` in a condition: its names are wanted further on.
fn has_let(expression: &Expr) -> bool {
    match expression {
        Expr::Let(_) => true,
        Expr::Binary(binary) => has_let(&binary.left) || has_let(&binary.right),
        _ => false,
    }
}

fn is_compound(condition: &Expr) -> bool {
    matches!(condition, Expr::Binary(binary) if matches!(binary.op, BinOp::And(_) | BinOp::Or(_)))
}

/// Whether the block ends by leaving its function or its turn of a loop.
fn leaves(block: &Block) -> bool {
    let is_exit =
        |last: &Expr| matches!(last, Expr::Return(_) | Expr::Break(_) | Expr::Continue(_));
    matches!(block.stmts.last(), Some(Stmt::Expr(last, _)) if is_exit(last))
}

fn comparing_function(operator: &BinOp) -> Option<&'static str> {
    Some(match operator {
        BinOp::Lt(_) => "less",
        BinOp::Le(_) => "at_most",
        BinOp::Gt(_) => "greater",
        BinOp::Ge(_) => "at_least",
        _ => return None,
    })
}

fn other_operator(operator: &BinOp) -> Option<(Rule, &'static str)> {
    Some(match operator {
        BinOp::Lt(_) => (Rule::Comparison, "<="),
        BinOp::Le(_) => (Rule::Comparison, "<"),
        BinOp::Gt(_) => (Rule::Comparison, ">="),
        BinOp::Ge(_) => (Rule::Comparison, ">"),
        BinOp::Eq(_) => (Rule::Comparison, "!="),
        BinOp::Ne(_) => (Rule::Comparison, "=="),
        BinOp::And(_) => (Rule::Logic, "||"),
        BinOp::Or(_) => (Rule::Logic, "&&"),
        BinOp::Add(_) => (Rule::Bound, "-"),
        BinOp::Sub(_) => (Rule::Bound, "+"),
        _ => return None,
    })
}

/// What a function could say at once instead of doing its work.
fn replacements(returned: &Type) -> Vec<&'static str> {
    let text = returned.to_token_stream().to_string().replace(' ', "");
    match text.as_str() {
        "bool" => vec!["true", "false"],
        "u8" | "u16" | "u32" | "u64" | "usize" | "i8" | "i16" | "i32" | "i64" => vec!["0"],
        _ if text.starts_with("Option<") => vec!["None"],
        _ if text.starts_with("Result<(),") || text == "io::Result<()>" => vec!["Ok(())"],
        _ if text.starts_with("Vec<") => vec!["Vec::new()"],
        _ => vec![],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changes(source: &str) -> Vec<(Rule, String)> {
        let describe = |change: &Change| format!("{} => {}", change.original, change.mutated);
        find(source).unwrap().iter().map(|change| (change.rule, describe(change))).collect()
    }

    #[test]
    fn finds_what_each_rule_changes() {
        let source = "fn f(a: u32) -> bool { go(); if a < 7 && ok(a.min(b)) { x = 1; } a == b }";
        let found = changes(source);
        for expected in [
            (Rule::ReturnValue, " => return true;"),
            (Rule::StatementLeftOut, "go(); => "),
            (Rule::Comparison, "a < 7 => a <= 7"),
            (Rule::Logic, "a < 7 && ok(a.min(b)) => a < 7 || ok(a.min(b))"),
            (Rule::Bound, "a.min(b) => a.max(b)"),
            (Rule::Constant, "7 => 8"),
            (Rule::Comparison, "a == b => a != b"),
        ] {
            let expected = (expected.0, expected.1.to_string());
            assert!(found.contains(&expected), "{expected:?} is not in {found:#?}");
        }
    }

    #[test]
    fn each_part_of_a_condition_is_dropped_once() {
        let source = "fn f() { if a && (b || c) && let Some(x) = y { go() } if d { return } \
                      if e { go() } match x { _ if g => {} } }";
        let mut found = changes(source);
        found.retain(|(rule, _)| *rule == Rule::ConditionDropped);

        let dropped = Vec::from_iter(found.iter().map(|(_, text)| text.as_str()));
        let expected = [
            "a => true",
            "(b || c) => true",
            "b => false",
            "c => false",
            "d => false",
            "e => true",
            "g => true",
        ];
        assert_eq!(dropped, expected);
    }

    #[test]
    fn swaps_neighbours_and_knows_what_waits() {
        let found = changes("async fn f() { a(); b().await?; }");
        let swapped = "a(); b().await?; => b().await?; a();".to_string();
        assert!(found.contains(&(Rule::StatementsSwapped, swapped)));
        assert!(found.iter().any(|(rule, _)| *rule == Rule::AwaitLeftOut));
    }

    #[test]
    fn swaps_only_what_can_interfere_and_leaves_size_hints_alone() {
        let swaps = |source| {
            changes(source).iter().filter(|(rule, _)| *rule == Rule::StatementsSwapped).count()
        };
        assert_eq!(swaps("fn f(&mut self) { self.a.push(b); self.c = b; }"), 1, "b may move");
        assert_eq!(swaps("fn f(&mut self) { self.a.push(1); self.c = 2; }"), 0);
        assert_eq!(swaps("fn f(&mut self) { self.a.push(1); self.go(); }"), 1);
        assert!(changes("fn f() { let _ = Vec::with_capacity(7); x.reserve(8); }").len() < 2);
    }

    #[test]
    fn an_arm_can_go_only_where_another_takes_its_cases() {
        let arms =
            |source| changes(source).iter().filter(|(rule, _)| *rule == Rule::ArmLeftOut).count();
        assert_eq!(arms("fn f() { match x { A => a, B => b, _ => c } }"), 2);
        assert_eq!(arms("fn f() { match x { A => a, B => b } }"), 0);
    }

    #[test]
    fn leaves_alone_what_must_be_constant_and_what_tests() {
        let source = "const A: u32 = 1; #[cfg(test)] mod tests { fn f() { go(); } } \
                      fn g(x: [u8; 4]) { let _ = [0u8; 9]; match x { 7 => {} _ => {} } }";
        let found = changes(source);
        assert!(found.iter().all(|(_, text)| !text.contains("go") && !text.contains("10")));
        assert!(!found.iter().any(|(_, text)| text.contains("=> 8")));
    }
}
