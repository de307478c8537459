//! Subscriptions by regular expression. The syntax is that of RE2, as in Kafka, and a name must match as a
//! whole. Pure, and slow for many topics: to be run beside the requests.

use ottla_protocol::wire::Text;
use regex::bytes::{Regex, RegexBuilder};

mod class;
mod translate;

/// The key of a record has no room for a longer expression.
const PATTERN_BYTES_MAX: usize = i16::MAX as usize;
/// A compiled expression takes no more memory than this.
const PROGRAM_BYTES_MAX: usize = 4 << 20;

/// What is wrong with an expression.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum RegexError {
    #[error("{problem} at character {position}")]
    Syntax { problem: &'static str, position: usize },
    #[error("it is too large")]
    TooLarge,
    #[error("it is nested too deeply")]
    TooDeep,
}

fn compile(pattern: &str) -> Result<Regex, RegexError> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(RegexError::TooLarge);
    }
    let whole = format!("^(?:{})$", translate::translate(pattern)?);
    let built = RegexBuilder::new(&whole).unicode(false).size_limit(PROGRAM_BYTES_MAX).build();
    built.map_err(|error| match error {
        regex::Error::CompiledTooBig(_) => RegexError::TooLarge,
        // The translation has no other fault that the parser could find.
        _ => RegexError::TooDeep,
    })
}

pub(super) fn check(pattern: &str) -> Result<(), RegexError> {
    compile(pattern).map(drop)
}

/// Those of `names` that `pattern` matches. An invalid one matches nothing.
pub(super) fn matching<'a>(pattern: &str, names: impl Iterator<Item = &'a str>) -> Vec<Text> {
    let Ok(regex) = compile(pattern) else { return Vec::new() };
    names.filter(|name| regex.is_match(name.as_bytes())).map(Text::new).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NAMES: [&str; 9] = ["a", "aa", "ab", "A", "k", "b.1", "b-1", "_", "7"];

    #[test]
    fn the_syntax_is_that_of_re2_and_a_name_matches_as_a_whole() {
        for (pattern, expected) in [
            ("a.*", "a aa ab"),
            ("a|b|", "a"),
            (r"b\.\d", "b.1"),
            (r"b[\w-.]+", "b.1 b-1"),
            (r"b[--.]1", "b.1 b-1"),
            (r"[a-z-_]", "a k _"),
            (r"[a&&b]|[k~~]", "a k"),
            (r"[[a]", "a"),
            (r"[]a]|[^]\D]", "a 7"),
            (r"\Qb.\E.*", "b.1"),
            (r"\Qaa\E?", "a aa"),
            (r"\Qb.1", "b.1"),
            (r"\pL", "a A k"),
            (r"\p{Lu}|\p{Nd}|\p{Pc}|\p{Greek}", "A _ 7"),
            (r"\P{Latin}", "_ 7"),
            (r"[\P{^Ll}\d]", "a k 7"),
            (r"[[:upper:][:^alnum:]]", "A _"),
            (r"a|x{,2}|${env}|{|a{01}", "a"),
            (r"a{2}|k{1,}?", "aa k"),
            (r"(?i)A", "a A"),
            (r"(?i:A)b|K", "ab"),
            (r"((?i)x)|a", "a"),
            (r"(?i)x|(?-i)A", "A"),
            (r"(?i)[^a\W]", "k _ 7"),
            (r"(?i)\x{212A}", "k"),
            (r"(?msU)^a+$", "a aa"),
            (r"\141\x62|\_|\x{37}", "ab _ 7"),
            (r"\Aa\z|\<a\>|b\b.\b1|a\Bb", "a ab b.1 b-1"),
            (r"(?P<1st>a)(?<n>b)", "ab"),
            (r"é|[^é]b|^*k", "ab k"),
        ] {
            assert_eq!(check(pattern), Ok(()), "{pattern}");
            let found = matching(pattern, NAMES.into_iter());
            assert_eq!(found.join(" "), expected, "{pattern}");
        }
    }

    #[test]
    fn what_re2_refuses_is_refused() {
        let bad = r"[ [] [a- [z-a] [a-\d] [\b] [[:word:][:x:]] ( a)(b (?=a) (?<!a) (?x)a (?i-) (?i
            (?P<>a) (?P<n>a)(?P<n>b) (a)\1 \8 \C \Z \E \e \u0041 \ \xZ1 \x{} \x{110000} \p \p{L \p{Nope}
            \p{Alphabetic} \p{greek} * (*) a|+ a** a++ a{2}{3} a{1001} a{2,1} {2}";
        for bad in bad.split_whitespace() {
            assert!(matches!(check(bad), Err(RegexError::Syntax { .. })), "{bad}");
        }
        assert_eq!(check("ab)").unwrap_err().to_string(), "unexpected ) at character 3");
        assert_eq!(check("(a{1000}){1000}"), Err(RegexError::TooLarge));
        assert_eq!(check(&"a".repeat(40_000)), Err(RegexError::TooLarge));
        assert_eq!(check(&("(".repeat(9000) + &")".repeat(9000))), Err(RegexError::TooDeep));
    }

    proptest! {
        #[test]
        fn whatever_is_translated_compiles(pattern in r"[\\\[\]()(){}?*+|^$.:,<>PpQExbiLa12é-]{0,10}") {
            prop_assert_ne!(check(&pattern), Err(RegexError::TooDeep));
        }
    }
}
