//! The search for plain words, and texts as people read them: JSON may spell `ü` as `\u00fc`.

use ottla_protocol::records::record::Record;

use super::fields::lossy;

const OPERATORS: [&str; 7] = ["=", "<", ">", "(", "&&", "||", " in ["];
const VARIABLES: [&str; 8] =
    ["value", "key", "headers", "text", "topic", "partition", "offset", "timestamp"];

/// What is looked for in all parts of a record.
pub(super) enum Words {
    /// Its spellings, in lower case.
    Text(Vec<String>),
    Bytes(Vec<u8>),
}

impl Words {
    pub fn new(text: &str) -> Words {
        let mut spellings = vec![folded(text), folded(&unescaped(text))];
        spellings.dedup();
        Words::Text(spellings)
    }

    pub fn are_in(&self, record: &Record) -> bool {
        let has = |bytes: &[u8]| match self {
            Words::Text(spellings) => in_any_spelling(&lossy(bytes), &|text| {
                let text = folded(text);
                spellings.iter().any(|words| text.contains(words.as_str()))
            }),
            Words::Bytes(part) => {
                part.len() <= bytes.len() && latin1(bytes).contains(&latin1(part))
            }
        };

        record.value.as_deref().is_some_and(has)
            || record.key.as_deref().is_some_and(has)
            || record
                .headers
                .iter()
                .any(|header| has(&header.key) || header.value.as_deref().is_some_and(has))
    }
}

/// A mistake in an expression must be an error, and no search for its text.
pub(super) fn is_meant_as_expression(text: &str) -> bool {
    let has_quotes = text.contains(['"', '\'']);
    let names_variable = |word: &str| {
        let mut rests = VARIABLES.iter().filter_map(|name| word.strip_prefix(*name));
        rests.any(|rest| {
            (rest.len() > 1 && rest.starts_with(['.', '['])) || (rest.is_empty() && has_quotes)
        })
    };

    if serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok() {
        return matches!(text, "true" | "false");
    }
    matches!(text.trim_start_matches('!'), "" | "value" | "true" | "false")
        || text.ends_with(" in value")
        || OPERATORS.iter().any(|operator| text.contains(*operator))
        || text.split(|letter: char| letter.is_whitespace() || letter == '!').any(names_variable)
}

/// Whether the test holds for the text as it is, or without the escapes of JSON.
pub(super) fn in_any_spelling(text: &str, test: &dyn Fn(&str) -> bool) -> bool {
    test(text) || (text.contains('\\') && text.contains('"') && test(&unescaped(text)))
}

/// Only for strings has the standard library a search in linear time.
fn latin1(bytes: &[u8]) -> String {
    bytes.iter().copied().map(char::from).collect()
}

fn folded(text: &str) -> String {
    if text.is_ascii() {
        return text.to_ascii_lowercase();
    }
    // The small sigma depends on its place in the word.
    text.to_lowercase().replace('ς', "σ")
}

/// A backslash that begins no escape stays.
fn unescaped(mut text: &str) -> String {
    let mut plain = String::with_capacity(text.len());
    while let Some((before, after)) = text.split_once('\\') {
        let (letter, rest) = split_escape(after).unwrap_or(('\\', after));
        plain.push_str(before);
        plain.push(letter);
        text = rest;
    }
    plain + text
}

/// `text` follows a backslash.
fn split_escape(text: &str) -> Option<(char, &str)> {
    let unit = |at: usize| u16::from_str_radix(text.get(at..at + 4)?, 16).ok();
    let letter = match text.chars().next()? {
        letter @ ('"' | '\\' | '/') => letter,
        'b' => '\u{8}',
        'f' => '\u{c}',
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        'u' => {
            let second = unit(7).filter(|_| text.get(5..7) == Some("\\u"));
            let letter = char::decode_utf16([unit(1)?].into_iter().chain(second)).next()?.ok()?;
            return Some((letter, &text[6 * letter.len_utf16() - 1..]));
        }
        _ => return None,
    };
    Some((letter, &text[1..]))
}
