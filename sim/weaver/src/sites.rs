//! Where a source file can be changed by rule, and how. Pure: text in, changes out.
//!
//! Tests, constants, patterns, types and the insides of macros are left alone: there a changed
//! expression would not compile beside the one that it replaces.

use std::ops::{Range, RangeInclusive};

use proc_macro2::Span;
use quote::ToTokens;
use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{Attribute, BinOp, Block, Expr, Meta, Signature, Stmt, Type};

/// How the woven code names the module of `switch.rs`.
const SWITCH_PATH: &str = "ottla_base::mutant";

/// What is done to the code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "snake_case"))]
pub enum Rule {
    Comparison,
    ConditionNegated,
    ConditionDropped,
    StatementLeftOut,
    AwaitLeftOut,
}

/// One small change of one file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub rule: Rule,
    /// The function it is in.
    pub function: String,
    /// The first and the last line of that function.
    pub function_lines: RangeInclusive<usize>,
    /// Bytes of the file that it replaces.
    pub at: Range<usize>,
    pub line: usize,
    pub original: String,
    pub mutated: String,
    form: Form,
}

/// How both versions stand in the file. `C` is true when the change is in force.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Form {
    /// `if C { mutated } else { original }`
    Statement,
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
            Form::Statement => (format!("if {is_on} {{ {mutated} }} else {{ "), " }"),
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

        Change {
            rule,
            function: self.function.clone(),
            function_lines: self.function_lines.clone(),
            line: span.start().line,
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

    fn function(&mut self, signature: &Signature, block: &Block) {
        if signature.constness.is_some() {
            return;
        }

        let lines = signature.span().start().line..=block.span().end().line;
        let outer = std::mem::replace(&mut self.function, signature.ident.to_string());
        let outer_lines = std::mem::replace(&mut self.function_lines, lines);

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
        for guard in item.arms.iter().filter_map(guard_of) {
            self.drop_condition(guard, true);
        }
        visit::visit_expr_match(self, item);
    }

    fn visit_expr_binary(&mut self, binary: &'ast syn::ExprBinary) {
        if let Some(MovedBound { operator, function }) = moved_bound(&binary.op) {
            let left = self.text(binary.left.span());
            let right = self.text(binary.right.span());
            let form = Form::Comparison { function, operator: binary.op.span().byte_range() };
            self.add(Rule::Comparison, form, binary.span(), format!("{left} {operator} {right}"));
        }

        if let BinOp::And(_) | BinOp::Or(_) = binary.op {
            for operand in [&binary.left, &binary.right] {
                self.drop_condition(operand, matches!(binary.op, BinOp::And(_)));
            }
        }
        visit::visit_expr_binary(self, binary);
    }
}

fn is_test(attributes: &[Attribute]) -> bool {
    attributes.iter().any(|attribute| match &attribute.meta {
        Meta::List(list) => list.path.is_ident("cfg") && list.tokens.to_string().contains("test"),
        Meta::Path(path) => path.is_ident("test"),
        Meta::NameValue(_) => false,
    })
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

/// A comparison with its bound moved by one.
struct MovedBound {
    operator: &'static str,
    /// The function of the switch that stands for both versions.
    function: &'static str,
}

fn moved_bound(operator: &BinOp) -> Option<MovedBound> {
    Some(match operator {
        BinOp::Lt(_) => MovedBound { operator: "<=", function: "less" },
        BinOp::Le(_) => MovedBound { operator: "<", function: "at_most" },
        BinOp::Gt(_) => MovedBound { operator: ">=", function: "greater" },
        BinOp::Ge(_) => MovedBound { operator: ">", function: "at_least" },
        _ => return None,
    })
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
        let source = "async fn f() { go(); if a < 7 { b().await?; } match x { _ if c > d => {} } }";
        let found = changes(source);
        for expected in [
            (Rule::StatementLeftOut, "go(); => "),
            (Rule::AwaitLeftOut, "b().await?; => "),
            (Rule::ConditionNegated, "a < 7 => !(a < 7)"),
            (Rule::Comparison, "a < 7 => a <= 7"),
            (Rule::Comparison, "c > d => c >= d"),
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
    fn leaves_alone_what_must_be_constant_and_what_tests() {
        let source = "const A: bool = 1 < 2; #[cfg(test)] mod tests { fn f() { go(); } } \
                      const fn g() { go(); } fn h() { let _ = [0; (1 < 2) as usize]; }";
        assert_eq!(changes(source), []);
    }
}
