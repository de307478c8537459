//! Compiles the regular expressions that peers send, in bounded time and memory. Pure.
//!
//! The regex crate bounds the program, but not the work before it. It expands each named class, and to ignore case it
//! visits each character of a class, once more for each bracket around it. So that work is estimated first.

use regex::{Regex, RegexBuilder};
use regex_syntax::ast::{self, Ast, ClassSetItem, Flag, Flags, Span};
use regex_syntax::hir::{Class, HirKind};

const TEXT_BYTES_MAX: usize = 32 << 10;
/// Such as `\w` and `\p{L}`. Each has up to a thousand ranges.
const NAMED_CLASSES_MAX: usize = 256;
const ALL_CHARS: usize = char::MAX as usize + 1;
/// Some tens of milliseconds.
const FOLDED_CHARS_MAX: usize = 4 * ALL_CHARS;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    #[error("{0}")]
    Invalid(String),
    #[error("it is too long, or has too many large classes of characters")]
    TooCostly,
}

/// An expression that matches anywhere in a text.
pub fn compile(pattern: &str, program_bytes_max: usize) -> Result<Regex, PatternError> {
    check_cost(pattern)?;
    build(pattern, program_bytes_max)
}

/// An expression that must match the whole text.
pub fn compile_whole(pattern: &str, program_bytes_max: usize) -> Result<Regex, PatternError> {
    check_cost(pattern)?;
    build(&format!(r"\A(?:{pattern})\z"), program_bytes_max)
}

fn build(pattern: &str, program_bytes_max: usize) -> Result<Regex, PatternError> {
    RegexBuilder::new(pattern).size_limit(program_bytes_max).build().map_err(|error| {
        let text = error.to_string();
        PatternError::Invalid(
            text.lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned(),
        )
    })
}

fn check_cost(pattern: &str) -> Result<(), PatternError> {
    if pattern.len() > TEXT_BYTES_MAX {
        return Err(PatternError::TooCostly);
    }
    let tree = ast::parse::Parser::new()
        .parse(pattern)
        .map_err(|error| PatternError::Invalid(error.kind().to_string()))?;
    ast::visit(
        &tree,
        Cost { pattern, ignores_case: false, depth: 0, named_classes: 0, folded_chars: 0 },
    )
}

struct Cost<'a> {
    pattern: &'a str,
    /// Once set, it is taken to hold to the end.
    ignores_case: bool,
    /// Brackets and operators around the current item.
    depth: usize,
    named_classes: usize,
    folded_chars: usize,
}

impl Cost<'_> {
    fn on_flags(&mut self, flags: Option<&Flags>) {
        self.ignores_case |=
            flags.and_then(|flags| flags.flag_state(Flag::CaseInsensitive)) == Some(true);
    }

    fn on_named(&mut self, span: &Span, is_negated: bool) -> Result<(), PatternError> {
        self.named_classes += 1;
        let text = &self.pattern[span.start.offset..span.end.offset];
        let chars = match regex_syntax::parse(text).as_ref().map(|tree| tree.kind()) {
            Ok(HirKind::Class(Class::Unicode(class))) if !is_negated => {
                class.iter().map(|range| range.len()).sum()
            }
            _ => ALL_CHARS,
        };
        self.on_chars(chars)
    }

    fn on_chars(&mut self, count: usize) -> Result<(), PatternError> {
        if self.ignores_case {
            self.folded_chars += count * self.depth.max(1);
        }
        let is_cheap =
            self.named_classes <= NAMED_CLASSES_MAX && self.folded_chars <= FOLDED_CHARS_MAX;
        if is_cheap { Ok(()) } else { Err(PatternError::TooCostly) }
    }
}

impl ast::Visitor for Cost<'_> {
    type Output = ();
    type Err = PatternError;

    fn finish(self) -> Result<(), PatternError> {
        Ok(())
    }

    fn visit_pre(&mut self, node: &Ast) -> Result<(), PatternError> {
        self.depth = usize::from(matches!(node, Ast::ClassBracketed(_)));
        match node {
            Ast::Flags(set) => self.on_flags(Some(&set.flags)),
            Ast::Group(group) => self.on_flags(group.flags()),
            Ast::ClassUnicode(class) => return self.on_named(&class.span, class.is_negated()),
            // Outside of brackets these have both cases already.
            Ast::ClassPerl(_) => self.named_classes += 1,
            _ => {}
        }
        self.on_chars(0)
    }

    fn visit_class_set_item_pre(&mut self, item: &ClassSetItem) -> Result<(), PatternError> {
        match item {
            ClassSetItem::Unicode(class) => self.on_named(&class.span, class.is_negated()),
            ClassSetItem::Perl(class) => self.on_named(&class.span, class.negated),
            ClassSetItem::Range(range) => {
                self.on_chars(range.end.c as usize - range.start.c as usize)
            }
            ClassSetItem::Ascii(class) if class.negated => self.on_chars(ALL_CHARS),
            ClassSetItem::Bracketed(class) => {
                self.depth += 1;
                self.on_chars(if class.negated { ALL_CHARS } else { 0 })
            }
            _ => Ok(()),
        }
    }

    fn visit_class_set_binary_op_pre(
        &mut self,
        _: &ast::ClassSetBinaryOp,
    ) -> Result<(), PatternError> {
        self.depth += 1;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_slow_to_compile_is_refused_before_that() {
        for class in
            [r"\p{Any}", r"\P{Any}", r"[\S]", r"[\x00-\x{10ffff}]", "[a[^b]]", "[a[:^alpha:]]"]
        {
            assert_eq!(
                check_cost(&format!("(?i){}", class.repeat(50))),
                Err(PatternError::TooCostly),
                "{class}"
            );
            assert_eq!(check_cost(&class.repeat(50)), Ok(()), "{class}");
        }
        let nested = format!(r"(?i:{}\S{})", "[a".repeat(50), "]".repeat(50));
        for pattern in [nested, r"\w".repeat(5000), "a".repeat(1 << 20)] {
            assert_eq!(check_cost(&pattern), Err(PatternError::TooCostly));
        }
    }

    #[test]
    fn usual_patterns_match() {
        let regex = compile_whole(r"(?i)[\w.]+@\p{L}+-[^/]\d|other", 1 << 20).unwrap();
        assert!(regex.is_match("A.b@Ünï-x1") && !regex.is_match("others"));
    }
}
