//! `ssl.principal.mapping.rules`: from the subject of a certificate to the name of a user. The rules are Java's
//! regular expressions and replacements.

use regex::{Captures, Regex};

use super::certificate::Certificate;
use crate::principal::Principal;

#[derive(Clone, Debug)]
pub struct MappingRules(Vec<Option<Rule>>);

#[derive(Clone, Debug)]
struct Rule {
    /// The pattern between anchors, which decides whether the rule applies.
    whole: Regex,
    pattern: Regex,
    replacement: String,
    case: Option<char>,
}

impl MappingRules {
    pub fn parse(text: &str) -> Result<MappingRules, String> {
        let (mut rules, mut rest) = (Vec::new(), text.trim());
        while !rest.is_empty() {
            let number = rules.len() + 1;
            let malformed = || format!("rule {number} is not DEFAULT or RULE:pattern/replacement/");
            if let Some(after) = rest.strip_prefix("RULE:") {
                let (pattern, after) = until_slash(after).ok_or_else(malformed)?;
                let (replacement, after) = until_slash(after).ok_or_else(malformed)?;
                let case = after.chars().next().filter(|c| matches!(c, 'L' | 'U'));
                let rule = Rule::new(pattern, replacement, case).ok_or_else(|| {
                    format!("the pattern of rule {number} is invalid, looks around or refers back")
                })?;
                rules.push(Some(rule));
                rest = after.split_once(',').map_or("", |(_, next)| next);
            } else {
                let (word, next) = rest.split_once(',').unwrap_or((rest, ""));
                match word.trim() {
                    "DEFAULT" => rules.push(None),
                    "" => {}
                    _ => return Err(malformed()),
                }
                rest = next;
            }
            rest = rest.trim_start();
        }
        Ok(if rules.is_empty() { MappingRules::default() } else { MappingRules(rules) })
    }

    /// The user of a verified certificate in DER.
    pub fn principal(&self, certificate: &[u8]) -> Result<Principal, String> {
        let subject = Certificate::parse(certificate).ok_or("a malformed certificate")?.subject;
        match self.apply(&subject) {
            Some(name) => Ok(Principal::user(&name)),
            None => Err(format!("no rule of ssl.principal.mapping.rules matches {subject}")),
        }
    }

    pub fn apply(&self, subject: &str) -> Option<String> {
        self.0.iter().find_map(|rule| match rule {
            Some(rule) => rule.whole.is_match(subject).then(|| rule.apply(subject)),
            None => Some(subject.to_owned()),
        })
    }
}

impl Default for MappingRules {
    fn default() -> MappingRules {
        MappingRules(vec![None])
    }
}

impl Rule {
    fn new(pattern: &str, replacement: &str, case: Option<char>) -> Option<Rule> {
        let text = of_java(pattern);
        let (pattern, whole) =
            (Regex::new(&text).ok()?, Regex::new(&format!("^(?:{text})$")).ok()?);
        Some(Rule { whole, pattern, replacement: replacement.to_owned(), case })
    }

    /// Replaces every match, as Java does: an empty one may directly follow another.
    fn apply(&self, subject: &str) -> String {
        let (mut name, mut copied, mut from) = (String::new(), 0, 0);
        while let Some(groups) = self.pattern.captures_at(subject, from) {
            let found = groups.get(0).expect("group 0 is the match").range();
            name.push_str(&subject[copied..found.start]);
            expand(&self.replacement, &groups, &mut name);
            (copied, from) = (found.end, found.end);
            if found.is_empty() {
                let Some(next) = subject[from..].chars().next() else { break };
                from += next.len_utf8();
            }
        }
        name.push_str(&subject[copied..]);
        match self.case {
            Some('L') => name.to_lowercase(),
            Some(_) => name.to_uppercase(),
            None => name,
        }
    }
}

fn until_slash(text: &str) -> Option<(&str, &str)> {
    let mut chars = text.char_indices();
    loop {
        match chars.next()? {
            (_, '\\') => drop(chars.next()),
            (at, '/') => return Some((&text[..at], &text[at + 1..])),
            _ => {}
        }
    }
}

/// Java's classes are ASCII, it has `\Q...\E`, and `\<` is no boundary there.
fn of_java(mut pattern: &str) -> String {
    let mut text = String::new();
    while let Some((before, after)) = pattern.split_once('\\') {
        text.push_str(before);
        let mut chars = after.chars();
        let escaped = chars.next();
        pattern = chars.as_str();
        match escaped {
            Some('d') => text.push_str("[[:digit:]]"),
            Some('D') => text.push_str("[[:^digit:]]"),
            Some('s') => text.push_str("[[:space:]]"),
            Some('S') => text.push_str("[[:^space:]]"),
            Some('w') => text.push_str("[[:word:]]"),
            Some('W') => text.push_str("[[:^word:]]"),
            Some(c @ ('<' | '>')) => text.push(c),
            Some('Q') => {
                let (quoted, rest) = pattern.split_once("\\E").unwrap_or((pattern, ""));
                text.push_str(&regex::escape(quoted));
                pattern = rest;
            }
            other => text.extend(['\\'].into_iter().chain(other)),
        }
    }
    text + pattern
}

/// `$` takes as many digits as name a group. Kafka leaves a reference to no group as it is.
fn expand(replacement: &str, groups: &Captures<'_>, name: &mut String) {
    let mut chars = replacement.chars();
    while let Some(c) = chars.next() {
        let rest = chars.as_str();
        let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
        let number =
            |len: usize| Some((len, rest[..len].parse().ok().filter(|n| *n < groups.len())?));
        let named = rest.strip_prefix('{').and_then(|rest| rest.split_once('}'));
        let (group, after) = match (c, (1..=digits).rev().find_map(number), named) {
            ('$', Some((len, number)), _) => (groups.get(number), &rest[len..]),
            ('$', _, Some((label, after))) => (groups.name(label), after),
            _ => {
                name.extend(if c == '\\' { chars.next() } else { Some(c) });
                continue;
            }
        };
        name.push_str(group.map_or("", |group| group.as_str()));
        chars = after.chars();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mapped(rules: &str, subject: &str) -> Option<String> {
        MappingRules::parse(rules).unwrap().apply(subject)
    }

    #[test]
    fn the_first_rule_that_matches_the_whole_name_decides() {
        let rules = "RULE:^CN=(.*?),OU=Service.*$/$1/L , RULE:CN=(\\w+),O=(.*)/$1@$2/U,\n DEFAULT";
        assert_eq!(mapped(rules, "CN=App,OU=Services,O=x").unwrap(), "app");
        assert_eq!(mapped(rules, "CN=a,O=b").unwrap(), "A@B");
        assert_eq!(mapped(rules, "CN=é,O=b").unwrap(), "CN=é,O=b");
        assert_eq!(mapped("RULE:CN=a/b/", "CN=ab"), None);
        assert_eq!(mapped("", "CN=a").unwrap(), "CN=a");
    }

    #[test]
    fn replacements_are_read_as_in_java() {
        for (rule, name) in [
            ("RULE:^CN=(.*)$/$1a/", "xa"),
            ("RULE:^CN=(.*)$/$12$3/", "x2$3"),
            ("RULE:^CN=(?<cn>.*)$/\\$1\\/${cn}/", "$1/x"),
            ("RULE:CN=(.*?)/$1/", "x"),
            ("RULE:.*/a/", "aa"),
            ("RULE:\\QCN=\\E(x)|\\</$1/", "x"),
        ] {
            assert_eq!(mapped(rule, "CN=x").unwrap(), name, "{rule}");
        }
    }

    #[test]
    fn a_rule_that_is_not_understood_is_an_error() {
        for rules in ["DEFAULTS", "RULE:a", "RULE:a/b", "RULE:(/b/", "RULE:(?=a)/b/", "DEFAULT,x"] {
            assert!(MappingRules::parse(rules).is_err(), "{rules}");
        }
    }
}
