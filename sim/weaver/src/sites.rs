//! Where a source file can be changed by rule, and how. Pure: text in, changes out.
//!
//! Tests, constants, patterns, types and the insides of macros are left alone: there a changed
//! expression would not compile beside the one that it replaces.

use std::collections::BTreeSet;
use std::ops::Range;

use proc_macro2::Span;
use quote::ToTokens;
use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{Attribute, BinOp, Block, Expr, ExprLit, Lit, Meta, ReturnType, Signature, Stmt, Type};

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
    /// Bytes of the file that it replaces; empty where something is only added.
    pub at: Range<usize>,
    pub line: usize,
    /// For a number, the line up to it: a function may have the same number several times.
    pub before: String,
    pub original: String,
    pub mutated: String,
    form: Form,
}

/// How both versions stand in the file, side by side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    /// `(if C { mutated } else { original })`
    Expression,
    /// `if C { mutated } else { original }`
    Statement,
    /// `if C { mutated }`, before what is there
    Entry,
    /// ` if !C`, behind the pattern of an arm
    Guard,
}

impl Change {
    /// What stands in the file instead of `at`. `condition` is true when the change is in force.
    pub fn woven(&self, condition: &str) -> String {
        let Change { original, mutated, .. } = self;
        match self.form {
            Form::Expression => format!("(if {condition} {{ {mutated} }} else {{ {original} }})"),
            Form::Statement => format!("if {condition} {{ {mutated} }} else {{ {original} }}"),
            Form::Entry => format!(" if {condition} {{ {mutated} }} "),
            Form::Guard => format!(" if !{condition} "),
        }
    }
}

/// All changes of `source` that the rules know.
pub fn find(source: &str) -> Result<Vec<Change>, syn::Error> {
    let file = syn::parse_file(source)?;
    let mut finder = Finder { source, function: String::new(), found: vec![] };
    finder.visit_file(&file);
    Ok(finder.found)
}

struct Finder<'a> {
    source: &'a str,
    function: String,
    found: Vec<Change>,
}

impl Finder<'_> {
    fn text(&self, span: Span) -> &str {
        &self.source[span.byte_range()]
    }

    fn add(&mut self, rule: Rule, form: Form, span: Span, mutated: String) {
        let (at, line) = (span.byte_range(), span.start().line);
        let original = self.source[at.clone()].to_string();
        let function = self.function.clone();
        let before = self.source[..at.start].lines().next_back().filter(|_| rule == Rule::Constant);
        let before = before.unwrap_or_default().trim_start().to_string();
        self.found.push(Change { rule, function, at, line, before, original, mutated, form });
    }

    /// Adds something at the beginning of `block`.
    fn enter(&mut self, block: &Block, signature: &Signature) {
        let ReturnType::Type(_, returned) = &signature.output else { return };
        let open = block.brace_token.span.open();
        for value in replacements(returned) {
            let at = open.byte_range().end;
            self.found.push(Change {
                rule: Rule::ReturnValue,
                function: self.function.clone(),
                at: at..at,
                line: open.start().line,
                before: String::new(),
                original: String::new(),
                mutated: format!("return {value};"),
                form: Form::Entry,
            });
        }
    }

    fn function(&mut self, signature: &Signature, block: &Block) {
        if signature.constness.is_some() {
            return;
        }
        let outer = std::mem::replace(&mut self.function, signature.ident.to_string());
        self.enter(block, signature);
        self.visit_block(block);
        self.function = outer;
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
    fn visit_pat(&mut self, _: &'ast syn::Pat) {}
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
            self.add(Rule::ConditionNegated, Form::Expression, item.cond.span(), negated);
        }
        visit::visit_expr_if(self, item);
    }

    fn visit_expr_match(&mut self, item: &'ast syn::ExprMatch) {
        let is_wild = |arm: &syn::Arm| matches!(arm.pat, syn::Pat::Wild(_)) && arm.guard.is_none();
        if let Some((last, others)) = item.arms.split_last()
            && is_wild(last)
        {
            for arm in others.iter().filter(|arm| arm.guard.is_none()) {
                let at = arm.pat.span().byte_range().end;
                self.found.push(Change {
                    rule: Rule::ArmLeftOut,
                    function: self.function.clone(),
                    at: at..at,
                    line: arm.pat.span().start().line,
                    before: String::new(),
                    original: self.text(arm.pat.span()).to_string(),
                    mutated: "(never)".to_string(),
                    form: Form::Guard,
                });
            }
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
            self.add(rule, Form::Expression, binary.span(), mutated);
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
        let found = find(source).unwrap();
        found.iter().map(|change| (change.rule, change.woven("C"))).collect()
    }

    #[test]
    fn finds_what_each_rule_changes() {
        let source = "fn f(a: u32) -> bool { go(); if a < 7 && ok(a.min(b)) { x = 1; } a == b }";
        let found = changes(source);
        for expected in [
            (Rule::ReturnValue, " if C { return true; } "),
            (Rule::StatementLeftOut, "if C {  } else { go(); }"),
            (Rule::Comparison, "(if C { a <= 7 } else { a < 7 })"),
            (Rule::Logic, "(if C { a < 7 || ok(a.min(b)) } else { a < 7 && ok(a.min(b)) })"),
            (Rule::Bound, "(if C { a.max(b) } else { a.min(b) })"),
            (Rule::Constant, "(if C { 8 } else { 7 })"),
            (Rule::Comparison, "(if C { a != b } else { a == b })"),
        ] {
            let expected = (expected.0, expected.1.to_string());
            assert!(found.contains(&expected), "{expected:?} is not in {found:#?}");
        }
    }

    #[test]
    fn swaps_neighbours_and_knows_what_waits() {
        let found = changes("async fn f() { a(); b().await?; }");
        let swapped = "if C { b().await?; a(); } else { a(); b().await?; }".to_string();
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
        assert!(!found.iter().any(|(_, text)| text.contains("{ 8 }")));
    }
}
