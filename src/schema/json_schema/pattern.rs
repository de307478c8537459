//! The regular expressions of a schema: translated from ECMA-262 to the `regex` crate's syntax, and measured.
//!
//! Other registries use the dialects of Java and Python. So a pattern that we cannot compile is a
//! gap in validation, and only one that is malformed in any dialect, or explodes, is refused.

use std::collections::BTreeMap;
use std::sync::Arc;

use regex::Regex;
use regex_automata::hybrid::dfa::DFA;
use regex_automata::nfa::thompson::{self, WhichCaptures};
use regex_syntax::ast::ErrorKind;
use regex_syntax::hir::{Class, Hir, HirKind, Look};

const PATTERN_BYTES_MAX: usize = 4096;
const NESTING_MAX: u32 = 40;
/// Of one pattern, with its repetitions written out.
const POSITIONS_MAX: u64 = 1_000_000;
/// Of the automata of all patterns in a schema.
const STATES_MAX: u64 = 500_000;
/// What the smallest pattern costs. A schema can so have about 2,000.
const STATES_MIN: u64 = 200;
const STATE_BYTES: usize = 32;
const SPACES: &str = r"\t-\r \xA0\u1680\u2000-\u200A\u2028\u2029\u202F\u205F\u3000\uFEFF";

#[derive(Debug, Default)]
pub(super) struct Patterns {
    by_source: BTreeMap<String, Pattern>,
    states: u64,
}

#[derive(Debug)]
pub(super) struct Pattern {
    translated: String,
    /// For records.
    pub automaton: Arc<DFA>,
    /// For comparisons, which only match the names of `patternProperties`.
    pub regex: Option<Regex>,
    size: Size,
    /// A search reads no more of a text.
    reach_bytes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Subject {
    Values,
    Names,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    Invalid(String),
    /// It may be valid, but we cannot match it.
    Unsupported(String),
}

#[derive(Clone, Copy, Debug, Default)]
struct Size {
    states: u64,
    /// How many states may be active at once.
    positions: u64,
}

impl Patterns {
    pub fn add(&mut self, source: &str, subject: Subject) -> Result<(), Refusal> {
        if !self.by_source.contains_key(source) {
            let pattern = self.compile(source)?;
            self.by_source.insert(source.to_owned(), pattern);
        }

        let pattern = &self.by_source[source];
        let needs_regex = subject == Subject::Names && pattern.regex.is_none();
        if needs_regex && self.charge(STATES_MIN + pattern.size.states).is_ok() {
            let pattern = self.by_source.get_mut(source).expect("the pattern was inserted");
            pattern.regex = Regex::new(&pattern.translated).ok();
        }
        Ok(())
    }

    pub fn count(&self) -> usize {
        self.by_source.len()
    }

    /// `None` if it was refused.
    pub fn get(&self, source: &str) -> Option<&Pattern> {
        self.by_source.get(source)
    }

    pub fn size_bytes(&self) -> usize {
        self.states as usize * STATE_BYTES
    }

    fn compile(&mut self, source: &str) -> Result<Pattern, Refusal> {
        // Patterns that fail are charged, too.
        let classes = source.matches(r"\p").count() + source.matches(r"\P").count();
        self.charge(STATES_MIN + (source.len().min(PATTERN_BYTES_MAX) + 100 * classes) as u64)?;
        if source.len() > PATTERN_BYTES_MAX {
            return Err(Refusal::Unsupported(format!("has more than {PATTERN_BYTES_MAX} bytes")));
        }
        let translated = translate(source)?;

        let mut parser = regex_syntax::ParserBuilder::new().nest_limit(NESTING_MAX).build();
        let hir = parser.parse(&translated).map_err(|error| refusal(&error))?;
        let size = size(&hir);
        if size.positions > POSITIONS_MAX {
            let problem = format!("has more than {POSITIONS_MAX} states with its repetitions");
            return Err(Refusal::Invalid(format!("{problem}: use maxLength instead")));
        }
        self.charge(size.states)?;

        let automaton =
            automaton(&hir).ok_or_else(|| Refusal::Unsupported("is too large".to_owned()))?;
        let is_anchored = hir.properties().look_set_prefix().contains(Look::Start);
        let reach_bytes =
            hir.properties().maximum_len().filter(|_| is_anchored).unwrap_or(usize::MAX);
        Ok(Pattern { translated, automaton: Arc::new(automaton), regex: None, size, reach_bytes })
    }

    /// What does not fit is not charged, so that one large pattern leaves room for the others.
    fn charge(&mut self, states: u64) -> Result<(), Refusal> {
        let sum = self.states.saturating_add(states);
        if sum > STATES_MAX {
            let problem = format!("exceeds the limit of {STATES_MAX} states for all patterns");
            return Err(Refusal::Unsupported(problem));
        }

        self.states = sum;
        Ok(())
    }
}

impl Pattern {
    /// Of a search in the worst case, in steps of some tens of nanoseconds.
    pub fn steps(&self, text: &str) -> u64 {
        let bytes = text.len().min(self.reach_bytes) as u64;
        4 + bytes.saturating_mul(self.size.positions) / 4
    }
}

/// Whether no text matches both, as far as their first characters show.
pub(super) fn are_disjoint(a: &str, b: &str) -> bool {
    let a = literal_prefix(a);
    let b = literal_prefix(b);
    !a.starts_with(b) && !b.starts_with(a)
}

fn literal_prefix(source: &str) -> &str {
    let Some(rest) = source.strip_prefix('^').filter(|rest| !rest.contains('|')) else { return "" };
    let is_special =
        |character: char| !character.is_ascii_alphanumeric() && !"_-:/@".contains(character);
    let end = rest.find(is_special).unwrap_or(rest.len());

    // A quantifier may remove the last character. It may also follow another quantifier.
    let is_quantified = rest[end..].starts_with(['?', '*', '+', '{']);
    &rest[..end.saturating_sub(usize::from(is_quantified))]
}

/// Its states are built while it searches.
fn automaton(hir: &Hir) -> Option<DFA> {
    let config = thompson::Config::new().which_captures(WhichCaptures::None);
    let nfa = thompson::Compiler::new().configure(config).build_from_hir(hir).ok()?;

    let config = DFA::config().unicode_word_boundary(true).skip_cache_capacity_check(true);
    DFA::builder().configure(config).build_from_nfa(nfa).ok()
}

fn refusal(error: &regex_syntax::Error) -> Refusal {
    let problem = match error {
        regex_syntax::Error::Parse(error) => match error.kind() {
            ErrorKind::UnsupportedLookAround => "looks ahead or behind".to_owned(),
            ErrorKind::UnsupportedBackreference => "has a backreference".to_owned(),
            kind @ (ErrorKind::NestLimitExceeded(_)
            | ErrorKind::GroupUnclosed
            | ErrorKind::GroupUnopened
            | ErrorKind::ClassUnclosed
            | ErrorKind::RepetitionCountInvalid) => {
                return Refusal::Invalid(format!(
                    "is not a regular expression of ECMA-262: {kind}"
                ));
            }
            kind => format!("has a syntax that is not supported: {kind}"),
        },
        regex_syntax::Error::Translate(error) => {
            format!("has a syntax that is not supported: {}", error.kind())
        }
        _ => "has a syntax that is not supported".to_owned(),
    };
    Refusal::Unsupported(problem)
}

fn translate(source: &str) -> Result<String, Refusal> {
    check_flags(source)?;
    // What follows Java's `\Q` is no syntax, so it need not be balanced.
    if source.contains(r"\Q") {
        return Err(Refusal::Unsupported("quotes text as Java does".to_owned()));
    }

    let mut out = String::new();
    let mut is_in_class = false;
    let mut follows_set = false;
    let mut characters = source.chars();
    while let Some(character) = characters.next() {
        let rest = characters.as_str();
        match character {
            '\\' => translate_escape(&mut characters, is_in_class, &mut out),
            '[' if !is_in_class && rest.starts_with("^]") => {
                characters.nth(1);
                out.push_str("(?s:.)");
            }
            '[' | ']' if is_in_class == (character == ']') => {
                is_in_class = !is_in_class;
                out.push(character);
            }
            // In a class these are operators for `regex`, and plain characters for ECMA-262.
            '[' | '&' | '~' if is_in_class => out.extend(['\\', character]),
            '-' if is_in_class && (follows_set || out.ends_with('-') && !out.ends_with(r"\-")) => {
                out.push_str(r"\-");
            }
            '-' if is_in_class && rest.strip_prefix('\\').is_some_and(starts_with_set) => {
                out.push_str(r"\-")
            }
            '{' if !is_in_class && !starts_with_repetition(rest) => out.push_str(r"\{"),
            _ => out.push(character),
        }
        follows_set = character == '\\' && starts_with_set(rest);
    }
    Ok(out)
}

fn translate_escape(characters: &mut std::str::Chars<'_>, is_in_class: bool, out: &mut String) {
    let Some(letter) = characters.next() else { return out.push('\\') };
    let rest = characters.as_str();
    let negation = if letter.is_ascii_uppercase() { "^" } else { "" };
    match letter {
        'd' | 'D' => out.extend(["[", negation, "0-9]"]),
        'w' | 'W' => out.extend(["[", negation, "0-9A-Za-z_]"]),
        's' | 'S' => out.extend(["[", negation, SPACES, "]"]),
        'b' if is_in_class => out.push_str(r"\x08"),
        'b' => out.push_str(r"(?-u:\b)"),
        'B' if !is_in_class => out.push_str(r"(?-u:\B)"),
        '0' => out.push_str(r"\x00"),
        'a' => out.push_str(r"\x07"),
        'k' if rest.starts_with('<') => out.push_str(r"\1"),
        '<' | '>' => out.push(letter),
        'c' if rest.starts_with(|next: char| next.is_ascii_alphabetic()) => {
            let control = characters.next().map_or(0, |next| u32::from(next) % 32);
            out.push_str(&format!(r"\x{control:02X}"));
        }
        'p' | 'P' | 'u' | 'x' if rest.starts_with('{') => {
            out.extend(['\\', letter]);
            out.extend(characters.take_while(|next| *next != '}'));
            out.push('}');
        }
        _ => out.extend(['\\', letter]),
    }
}

/// Java's inline flags are common. Ignoring the case in a wide class takes milliseconds for each such class.
fn check_flags(source: &str) -> Result<(), Refusal> {
    for group in source.split("(?").skip(1) {
        let end = group
            .find(|next: char| !next.is_ascii_lowercase() && next != '-')
            .unwrap_or(group.len());
        let flags = &group[..end];
        if group[end..].starts_with([':', ')', 'U', 'R']) || flags.contains('x') {
            let wide = [r"\p", r"\P", r"\u", r"\U", r"\x", r"\D", r"\S", r"\W"];
            if flags.contains('i')
                && (!source.is_ascii() || wide.iter().any(|set| source.contains(set)))
            {
                return Err(Refusal::Unsupported(
                    "ignores the case of characters beyond ASCII".to_owned(),
                ));
            }
            if flags.contains('x') || group[end..].starts_with(['U', 'R']) {
                return Err(Refusal::Unsupported(
                    "has a flag that ECMA-262 does not have".to_owned(),
                ));
            }
        }
    }
    Ok(())
}

fn starts_with_set(escape: &str) -> bool {
    escape.starts_with(['d', 'D', 'w', 'W', 's', 'S', 'p', 'P'])
}

fn starts_with_repetition(rest: &str) -> bool {
    let after = rest.trim_start_matches(|next: char| next.is_ascii_digit() || next == ',');
    rest.starts_with(|next: char| next.is_ascii_digit()) && after.starts_with('}')
}

fn size(hir: &Hir) -> Size {
    match hir.kind() {
        HirKind::Literal(literal) => {
            Size { states: literal.0.len() as u64, positions: 1 + literal.0.len() as u64 / 2 }
        }
        HirKind::Class(Class::Unicode(class)) if !class.is_ascii() => {
            Size { states: 16 + 3 * class.ranges().len() as u64, positions: 1 }
        }
        HirKind::Empty | HirKind::Look(_) | HirKind::Class(_) => Size { states: 2, positions: 1 },
        HirKind::Capture(capture) => {
            let inner = size(&capture.sub);
            Size {
                states: inner.states.saturating_add(2),
                positions: inner.positions.saturating_add(1),
            }
        }
        HirKind::Repetition(repetition) => {
            let copies = u64::from(repetition.max.unwrap_or(repetition.min).max(1));
            let inner = size(&repetition.sub);
            Size {
                states: inner.states.saturating_mul(copies),
                positions: inner.positions.saturating_mul(copies),
            }
        }
        HirKind::Concat(parts) | HirKind::Alternation(parts) => {
            parts.iter().map(size).fold(Size::default(), |sum, part| Size {
                states: sum.states.saturating_add(part.states),
                positions: sum.positions.saturating_add(part.positions),
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::budget::Budget;

    #[test]
    fn a_pattern_means_what_it_means_in_javascript() {
        let cases = [
            (r"^\d+$", "12", "١٢"),
            (r"^[\w-.]+$", "a-b.c", "é"),
            (r"^[+-\d]$", "-", ","),
            (r"^[[&&]\/\<$", "&/<", "a/<"),
            (r"^{a}\cJ[^]b{2}$", "{a}\n\nbb", "{a}\n\nb"),
            (r"^\S\s\u{41}$", "x\u{a0}A", "  A"),
            (r"(?i)^[a-c]\b", "B é", "Bb"),
        ];
        for (source, matching, other) in cases {
            let pattern = Patterns::default().compile(source).unwrap();
            let search = |text| Budget::unlimited().search(&pattern.automaton, text).unwrap();
            assert_eq!([search(matching), search(other)], [Some(true), Some(false)], "{source}");
        }
    }

    #[test]
    fn only_different_prefixes_prove_that_patterns_are_disjoint() {
        assert!(are_disjoint("^s_", "^i_.*"));
        assert!(
            !are_disjoint("^ab?", "^ac") && !are_disjoint("^a|b", "^b") && !are_disjoint("a", "^b")
        );
    }
}
