//! JSON whose objects keep their order, and whose numbers keep their digits. `serde_json::Value` does neither.

use std::collections::BTreeMap;

use super::model::{DEPTH_MAX, Invalid};

/// One type of a schema takes up to four levels of JSON.
const NESTING_MAX: usize = 4 * DEPTH_MAX;
/// Beyond this, an object finds repeated names through a map.
const SEARCHED_NAMES_MAX: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Json {
    Null,
    Bool(bool),
    /// As it was written.
    Number(String),
    String(String),
    Array(Vec<Json>),
    /// A repeated name has its first place and its last value.
    Object(Vec<(String, Json)>),
}

/// What a text may have beside JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comments {
    Refused,
    /// `//` and `/* */`, which Java's Avro allows.
    Allowed,
}

impl Json {
    pub fn parse(text: &str, comments: Comments) -> Result<Json, Invalid> {
        let text = text.strip_prefix('\u{feff}').unwrap_or(text);
        let mut parser = Parser { text, at: 0, comments };
        let value = parser.value(0)?;

        parser.skip_space();
        if parser.at < text.len() {
            return Err(parser.expected("the end"));
        }
        Ok(value)
    }

    pub fn get(&self, name: &str) -> Option<&Json> {
        let Json::Object(members) = self else { return None };
        members.iter().find(|(own, _)| own == name).map(|(_, value)| value)
    }

    pub fn as_str(&self) -> Option<&str> {
        match self {
            Json::String(text) => Some(text),
            _ => None,
        }
    }

    /// Sorts the members of all objects by name.
    pub fn sort(&mut self) {
        match self {
            Json::Array(items) => items.iter_mut().for_each(Json::sort),
            Json::Object(members) => {
                members.sort_by(|a, b| a.0.cmp(&b.0));
                members.iter_mut().for_each(|(_, value)| value.sort());
            }
            _ => {}
        }
    }

    /// Without white space.
    pub fn compact(&self) -> String {
        let mut text = String::new();
        self.write(None, &mut text);
        text
    }

    /// With one member or item a line.
    pub fn pretty(&self) -> String {
        let mut text = String::new();
        self.write(Some(0), &mut text);
        text
    }

    fn write(&self, level: Option<usize>, out: &mut String) {
        let inner = level.map(|level| level + 1);
        match self {
            Json::Null => out.push_str("null"),
            Json::Bool(value) => out.push_str(if *value { "true" } else { "false" }),
            Json::Number(digits) => out.push_str(digits),
            Json::String(text) => write_string(text, out),
            Json::Array(items) => {
                out.push('[');
                for (index, item) in items.iter().enumerate() {
                    separate(index, inner, out);
                    item.write(inner, out);
                }
                separate(0, level.filter(|_| !items.is_empty()), out);
                out.push(']');
            }
            Json::Object(members) => {
                out.push('{');
                for (index, (name, value)) in members.iter().enumerate() {
                    separate(index, inner, out);
                    write_string(name, out);
                    out.push_str(if level.is_some() { ": " } else { ":" });
                    value.write(inner, out);
                }
                separate(0, level.filter(|_| !members.is_empty()), out);
                out.push('}');
            }
        }
    }
}

fn separate(index: usize, level: Option<usize>, out: &mut String) {
    if index > 0 {
        out.push(',');
    }
    if let Some(level) = level {
        out.push('\n');
        out.extend(std::iter::repeat_n("  ", level));
    }
}

/// Escapes as Java's Jackson does, so that a GUID is the same as elsewhere.
fn write_string(text: &str, out: &mut String) {
    out.push('"');
    for character in text.chars() {
        match character {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            '\u{8}' => out.push_str("\\b"),
            '\u{c}' => out.push_str("\\f"),
            ..' ' => out.push_str(&format!("\\u{:04X}", u32::from(character))),
            _ => out.push(character),
        }
    }
    out.push('"');
}

struct Parser<'a> {
    text: &'a str,
    at: usize,
    comments: Comments,
}

impl<'a> Parser<'a> {
    fn value(&mut self, depth: usize) -> Result<Json, Invalid> {
        if depth > NESTING_MAX {
            return Err(self.error(&format!("it nests deeper than {NESTING_MAX} levels")));
        }

        if self.takes("{") {
            self.object(depth)
        } else if self.takes("[") {
            self.array(depth)
        } else if self.takes("null") {
            Ok(Json::Null)
        } else if self.takes("true") {
            Ok(Json::Bool(true))
        } else if self.takes("false") {
            Ok(Json::Bool(false))
        } else if self.rest().starts_with('"') {
            self.string().map(Json::String)
        } else {
            self.number()
        }
    }

    fn array(&mut self, depth: usize) -> Result<Json, Invalid> {
        let mut items = Vec::new();
        while !self.ends("]", items.is_empty())? {
            items.push(self.value(depth + 1)?);
        }
        Ok(Json::Array(items))
    }

    fn object(&mut self, depth: usize) -> Result<Json, Invalid> {
        let mut members: Vec<(String, Json)> = Vec::new();
        let mut later_places = BTreeMap::new();
        while !self.ends("}", members.is_empty())? {
            self.skip_space();
            let name = self.string()?;
            if !self.takes(":") {
                return Err(self.expected("a colon"));
            }
            let value = self.value(depth + 1)?;

            let early = members.iter().take(SEARCHED_NAMES_MAX).position(|(own, _)| *own == name);
            match early.or_else(|| later_places.get(&name).copied()) {
                Some(place) => members[place].1 = value,
                None if members.len() < SEARCHED_NAMES_MAX => members.push((name, value)),
                None => {
                    later_places.insert(name.clone(), members.len());
                    members.push((name, value));
                }
            }
        }
        Ok(Json::Object(members))
    }

    /// Takes the closing bracket, or the comma before the next element.
    fn ends(&mut self, bracket: &str, is_first: bool) -> Result<bool, Invalid> {
        if self.takes(bracket) {
            return Ok(true);
        }
        if !is_first && !self.takes(",") {
            return Err(self.expected(&format!("a comma or {bracket}")));
        }
        Ok(false)
    }

    fn string(&mut self) -> Result<String, Invalid> {
        let rest = self.rest();
        let mut strings = serde_json::Deserializer::from_str(rest).into_iter::<String>();
        let Some(Ok(text)) = strings.next().filter(|_| rest.starts_with('"')) else {
            return Err(self.expected("a valid string in double quotes"));
        };

        self.at += strings.byte_offset();
        Ok(text)
    }

    fn number(&mut self) -> Result<Json, Invalid> {
        let rest = self.rest();
        let is_other =
            |character: char| !character.is_ascii_digit() && !"+-.eE".contains(character);
        let digits = &rest[..rest.find(is_other).unwrap_or(rest.len())];
        if serde_json::from_str::<serde::de::IgnoredAny>(digits).is_err() {
            return Err(self.expected("a value"));
        }

        self.at += digits.len();
        Ok(Json::Number(digits.to_owned()))
    }

    fn takes(&mut self, word: &str) -> bool {
        self.skip_space();
        let is_next = self.rest().starts_with(word);
        if is_next {
            self.at += word.len();
        }
        is_next
    }

    fn skip_space(&mut self) {
        loop {
            let rest = self.rest().trim_start_matches([' ', '\t', '\r', '\n']);
            self.at = self.text.len() - rest.len();
            let comment_len = match rest.as_bytes() {
                _ if self.comments == Comments::Refused => None,
                [b'/', b'/', ..] => Some(rest.find('\n').unwrap_or(rest.len())),
                [b'/', b'*', ..] => rest[2..].find("*/").map(|end| end + 4),
                _ => None,
            };
            let Some(len) = comment_len else { return };
            self.at += len;
        }
    }

    fn rest(&self) -> &'a str {
        &self.text[self.at..]
    }

    fn expected(&self, what: &str) -> Invalid {
        if self.comments == Comments::Refused && matches!(self.rest().get(..2), Some("//" | "/*")) {
            return self.error("JSON has no comments, so remove this one");
        }
        self.error(&format!("{what} is expected"))
    }

    fn error(&self, what: &str) -> Invalid {
        let before = &self.text[..self.at];
        let line = 1 + before.matches('\n').count();
        let column = 1 + before.rsplit('\n').next().unwrap_or_default().chars().count();
        Invalid(format!("invalid JSON at line {line}, column {column}: {what}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_and_digits_survive_and_white_space_does_not() {
        let text =
            "\u{feff}{ \"b\": [1.50, -2e3, {}],\r\n \"a\": \"\\u001f\\u00e9\", \"b2\": null }";
        let json = Json::parse(text, Comments::Refused).unwrap();
        assert_eq!(json.compact(), r#"{"b":[1.50,-2e3,{}],"a":"\u001Fé","b2":null}"#);
        assert_eq!(Json::parse(&json.pretty(), Comments::Refused), Ok(json));
    }

    #[test]
    fn what_is_no_json_is_refused_with_its_place() {
        for text in ["", "[1,]", "{\"a\":1,}", "01", "[1 2]", "{a:1}", "\"\n\"", "1 // no", "-"] {
            assert!(Json::parse(text, Comments::Refused).is_err(), "{text}");
        }
        let error = Json::parse("{\n  \"a\" 1}", Comments::Refused).unwrap_err();
        assert_eq!(error.0, "invalid JSON at line 2, column 7: a colon is expected");
        assert!(Json::parse(&"[".repeat(100_000), Comments::Refused).is_err());
        assert!(Json::parse("/* a */ 1 // b", Comments::Allowed).is_ok());
    }
}
