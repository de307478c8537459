//! Marks the places where the broker refuses a request or recognizes a repetition, so that runs of
//! the woven simulator write down which of them they reach.
//!
//! A refusal is a new `Err`, a failing `ok_or`, an `ErrorCode`, or a call of one of `HELPERS`. A
//! repetition is the statement or arm below a comment that begins with `REPETITION`. The insides of
//! macros are not parsed, so they have no marks.

use std::collections::BTreeMap;

use proc_macro2::Span;
use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{Arm, Attribute, BinOp, Block, Expr, Signature, Stmt};

use crate::at_path;
use crate::sites::is_test;
use crate::weave::Woven;
use crate::workshop::Workshop;

const LAYERS: [&str; 5] = [
    "src/client/delivery*.rs",
    "src/controller/controller*.rs",
    "src/coordinator/*.rs",
    "src/storage/partition*.rs",
    "src/storage/remote*.rs",
];

const HELPERS: [&str; 3] = ["invalid", "refuse", "refused"];
const REPETITION: &str = "// A repetition:";

/// A place is named by so much of its code.
const CODE_CHARS_MAX: usize = 90;

/// The marked copies of all files in `LAYERS`.
#[derive(Default)]
pub struct Refusals {
    pub(crate) files: BTreeMap<String, Woven>,
    /// The place of mark 1 comes first. A name has the file, the function and the code, and no line,
    /// so it outlasts changes around it.
    pub names: Vec<String>,
}

impl Refusals {
    pub fn read(workshop: &Workshop) -> Result<Refusals, String> {
        let mut refusals = Refusals::default();
        for path in workshop.list(&LAYERS)?.iter().filter(|path| !path.contains("/test")) {
            refusals.add(path, &workshop.read_text(path)?).map_err(at_path(path))?;
        }
        Ok(refusals)
    }

    fn add(&mut self, path: &str, source: &str) -> Result<(), syn::Error> {
        let mut finder = Finder {
            path: path.trim_start_matches("src/"),
            source,
            function: None,
            names: &mut self.names,
            insertions: Vec::new(),
        };
        finder.visit_file(&syn::parse_file(source)?);
        finder.insertions.sort_by_key(|insertion| insertion.at);

        // Only some marks need their parentheses, and the others would fill the log with warnings.
        let mut woven = Woven::default();
        if !finder.insertions.is_empty() {
            woven.text += "#![allow(unused_parens)] ";
        }

        let mut copied = 0;
        for Insertion { at, number, text } in finder.insertions {
            woven.text += &source[copied..at];
            woven.push(number, &text);
            copied = at;
        }
        woven.text += &source[copied..];

        self.files.insert(path.to_owned(), woven);
        Ok(())
    }
}

struct Insertion {
    at: usize,
    number: u32,
    text: String,
}

#[derive(Clone, Copy)]
enum Form {
    Expression,
    Statement,
    /// The error is built in any case, so only a `Result` that has it reaches the mark.
    OnError,
}

struct Finder<'a> {
    path: &'a str,
    source: &'a str,
    /// `None` in constants, where no mark can run.
    function: Option<String>,
    names: &'a mut Vec<String>,
    insertions: Vec<Insertion>,
}

impl Finder<'_> {
    fn mark(&mut self, span: Span, form: Form) {
        let Some(function) = &self.function else { return };
        let bytes = span.byte_range();

        let code = Vec::from_iter(self.source[bytes.clone()].split_whitespace()).join(" ");
        let code = String::from_iter(code.chars().take(CODE_CHARS_MAX));
        let name = format!("{} {function}: {}", self.path, code.trim_end());
        let earlier = self.names.iter().filter(|other| other.split(" #").next() == Some(&name));
        self.names.push(match earlier.count() {
            0 => name,
            count => format!("{name} #{}", count + 1),
        });

        let number = self.names.len() as u32;
        let call = format!("ottla_base::mutant::is({number});");
        let mut insert = |at, text| self.insertions.push(Insertion { at, number, text });
        match form {
            Form::Statement => insert(bytes.start, call),
            Form::OnError => insert(bytes.end, format!(".inspect_err(|_| {{ {call} }})")),
            Form::Expression => {
                insert(bytes.start, format!("({{ {call} "));
                insert(bytes.end, " })".to_owned());
            }
        }
    }

    fn is_repetition(&self, span: Span) -> bool {
        let before = self.source[..span.byte_range().start].trim_end();
        before.lines().next_back().is_some_and(|line| line.trim_start().starts_with(REPETITION))
    }

    fn enter(&mut self, attributes: &[Attribute], signature: &Signature, block: &Block) {
        if signature.constness.is_none() && !is_test(attributes) {
            let outer = self.function.replace(signature.ident.to_string());
            self.visit_block(block);
            self.function = outer;
        }
    }
}

impl<'ast> Visit<'ast> for Finder<'_> {
    fn visit_item_mod(&mut self, item: &'ast syn::ItemMod) {
        if !is_test(&item.attrs) {
            visit::visit_item_mod(self, item);
        }
    }

    fn visit_item_fn(&mut self, item: &'ast syn::ItemFn) {
        self.enter(&item.attrs, &item.sig, &item.block);
    }

    fn visit_impl_item_fn(&mut self, item: &'ast syn::ImplItemFn) {
        self.enter(&item.attrs, &item.sig, &item.block);
    }

    fn visit_item_const(&mut self, _: &'ast syn::ItemConst) {}
    fn visit_pat(&mut self, _: &'ast syn::Pat) {}

    fn visit_stmt(&mut self, statement: &'ast Stmt) {
        if self.is_repetition(statement.span()) {
            self.mark(statement.span(), Form::Statement);
        }
        visit::visit_stmt(self, statement);
    }

    fn visit_arm(&mut self, arm: &'ast Arm) {
        match self.is_repetition(arm.pat.span()) {
            true => self.mark(arm.body.span(), Form::Expression),
            false => visit::visit_arm(self, arm),
        }
    }

    fn visit_expr(&mut self, expression: &'ast Expr) {
        match expression {
            // An error code that is only compared refuses nothing.
            Expr::Binary(binary) if matches!(binary.op, BinOp::Eq(_) | BinOp::Ne(_)) => {}
            Expr::MethodCall(call) if call.method == "contains" => {}

            Expr::MethodCall(call) if supplies_error(call) => {
                self.visit_expr(&call.receiver);
                self.mark(call.paren_token.span.join(), Form::OnError);
            }
            _ if is_refusal(expression) => self.mark(expression.span(), Form::Expression),
            _ => visit::visit_expr(self, expression),
        }
    }
}

fn supplies_error(call: &syn::ExprMethodCall) -> bool {
    match call.method.to_string().as_str() {
        "ok_or" | "ok_or_else" => true,
        "unwrap_or" => matches!(&call.args[0], Expr::Call(made) if path_of(&made.func) == "Err"),
        _ => false,
    }
}

fn is_refusal(expression: &Expr) -> bool {
    let Expr::Call(call) = expression else {
        return path_of(expression)
            .strip_prefix("ErrorCode::")
            .is_some_and(|code| code != "None" && code.starts_with(char::is_uppercase));
    };

    let function = path_of(&call.func);
    HELPERS.contains(&function.as_str()) || (function == "Err" && !is_passed_on(&call.args[0]))
}

/// Whether an error is a variable or its conversion, and so was made in another place.
fn is_passed_on(error: &Expr) -> bool {
    match error {
        Expr::MethodCall(call) => call.args.is_empty() && is_passed_on(&call.receiver),
        _ => path_of(error).starts_with(char::is_lowercase),
    }
}

/// Empty for any other expression than a path.
fn path_of(expression: &Expr) -> String {
    let Expr::Path(path) = expression else { return String::new() };
    Vec::from_iter(path.path.segments.iter().map(|segment| segment.ident.to_string())).join("::")
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str = "
        const KNOWN: ErrorCode = ErrorCode::Fenced;
        fn decide(id: u8) -> Result<ErrorCode, ErrorCode> {
            let known = find(id).ok_or(ErrorCode::Unknown)?;
            match known {
                Err(error) if error == ErrorCode::Fenced => Err(error.into()),
                Err(ErrorCode::Full) => Err(ErrorCode::Fenced),
                Ok(0) => Err(ErrorCode::Fenced),
                // A repetition: it is known.
                Ok(1) => Ok(KNOWN),
                _ => Ok(ErrorCode::None),
            }
        }";

    #[test]
    fn new_errors_and_repetitions_are_marked_and_nothing_else() {
        let mut refusals = Refusals::default();
        refusals.add("src/a.rs", SOURCE).unwrap();

        let expected = [
            "a.rs decide: (ErrorCode::Unknown)",
            "a.rs decide: Err(ErrorCode::Fenced)",
            "a.rs decide: Err(ErrorCode::Fenced) #2",
            "a.rs decide: Ok(KNOWN)",
        ];
        assert_eq!(refusals.names, expected);

        let woven = &refusals.files["src/a.rs"].text;
        syn::parse_file(woven).unwrap();
        assert!(woven.contains("Unknown).inspect_err(|_| { ottla_base::mutant::is(1); })?"));
    }
}
