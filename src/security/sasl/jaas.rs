//! Java's login configuration: a line `CLASS FLAG key=value ... ;`, or a file of sections with such lines. Pure.
//!
//! No class is loaded: four are known by their names. An error says where the text is wrong and never what stands
//! there, because that may be a password.

use std::collections::BTreeMap;
use std::fmt;

use crate::secret::Secret;

const FLAGS: [&str; 4] = ["required", "requisite", "sufficient", "optional"];

/// The login modules that Kafka and the JDK bring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Plain,
    Scram,
    Bearer,
    Kerberos,
}

const CLASSES: [(&str, Kind); 5] = [
    ("org.apache.kafka.common.security.plain.PlainLoginModule", Kind::Plain),
    ("org.apache.kafka.common.security.scram.ScramLoginModule", Kind::Scram),
    ("org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule", Kind::Bearer),
    ("com.sun.security.auth.module.Krb5LoginModule", Kind::Kerberos),
    ("com.ibm.security.auth.module.Krb5LoginModule", Kind::Kerberos),
];

#[derive(Clone)]
pub struct Module {
    class: String,
    options: BTreeMap<String, Secret>,
}

/// The modules of each section.
#[derive(Clone, Debug, Default)]
pub struct JaasFile(BTreeMap<String, Vec<Module>>);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}, column {column}: expected {expected}")]
pub struct JaasError {
    line: usize,
    column: usize,
    expected: &'static str,
}

impl Module {
    /// Reads the value of `sasl.jaas.config`.
    pub fn parse(text: &str) -> Result<Module, JaasError> {
        let mut scanner = Scanner { text, rest: text, is_file: false };
        let module = scanner.module()?;
        while scanner.take(';')? {}
        match scanner.rest.is_empty() {
            true => Ok(module),
            false => Err(scanner.error("the end: only one login module is allowed here")),
        }
    }

    /// The error says that the class is unknown.
    pub fn kind(&self) -> Result<Kind, String> {
        let found = CLASSES.iter().find(|(class, _)| *class == self.class);
        found.map(|(_, kind)| *kind).ok_or_else(|| {
            format!(
                "the login module {} is not supported: only Kafka's PlainLoginModule, ScramLoginModule and \
                 OAuthBearerLoginModule and the JDK's Krb5LoginModule are, by their full names",
                self.class
            )
        })
    }

    /// `None` also if it is empty.
    pub fn option(&self, key: &str) -> Option<&str> {
        self.options.get(key).map(Secret::expose_text).filter(|value| !value.is_empty())
    }

    pub fn is_set(&self, key: &str) -> bool {
        self.option(key).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// The options whose keys begin with `prefix`, without it.
    pub fn prefixed<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
        let options = self.options.iter();
        options
            .filter_map(move |(key, value)| Some((key.strip_prefix(prefix)?, value.expose_text())))
    }
}

impl fmt::Debug for Module {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.class)
    }
}

impl JaasFile {
    pub fn parse(text: &str) -> Result<JaasFile, JaasError> {
        let mut scanner = Scanner { text, rest: text, is_file: true };
        let mut sections = BTreeMap::new();
        scanner.skip()?;
        while !scanner.rest.is_empty() {
            let name = scanner.word(true, "the name of a section, such as KafkaServer")?;
            if sections.contains_key(&name) {
                return Err(scanner.error("a section with a name of its own"));
            }
            scanner.require('{', "{")?;
            let mut modules = Vec::new();
            while !scanner.take('}')? {
                modules.push(scanner.module()?);
            }
            while scanner.take(';')? {}
            sections.insert(name, modules);
        }
        Ok(JaasFile(sections))
    }

    pub fn section(&self, name: &str) -> Option<&[Module]> {
        self.0.get(name).map(Vec::as_slice)
    }
}

struct Scanner<'a> {
    text: &'a str,
    rest: &'a str,
    is_file: bool,
}

impl Scanner<'_> {
    fn module(&mut self) -> Result<Module, JaasError> {
        const CLASS: &str = "the class of a login module, with its package";
        const FLAG: &str = "required, requisite, sufficient or optional";
        let class = self.word(true, CLASS)?;
        if !class.contains('.') || !class.chars().all(|c| c.is_alphanumeric() || "._$".contains(c))
        {
            return Err(self.error(CLASS));
        }
        if !FLAGS.contains(&&*self.word(true, FLAG)?.to_ascii_lowercase()) {
            return Err(self.error(FLAG));
        }
        let mut options = BTreeMap::new();
        while !self.take(';')? {
            let key = self.word(true, "key=\"value\", or the ; that ends a login module")?;
            self.require('=', "= after the key; put a value with spaces in double quotes")?;
            let value = self.word(false, "a value")?;
            // Java would replace it. Taken as it is, it would be a password that everybody can guess.
            if self.is_file && value.split_once("${").is_some_and(|(_, rest)| rest.contains('}')) {
                return Err(self.error("a value without ${...}: there are no system properties"));
            }
            options.insert(key, Secret::new(value));
        }
        Ok(Module { class, options })
    }

    /// Passes over white space and comments.
    fn skip(&mut self) -> Result<(), JaasError> {
        loop {
            self.rest =
                self.rest.trim_start_matches(|c: char| c.is_whitespace() || c == '\u{feff}');
            if let Some(comment) = self.rest.strip_prefix("/*") {
                self.rest =
                    comment.split_once("*/").ok_or_else(|| self.error("the */ of a comment"))?.1;
            } else if self.rest.starts_with("//") {
                self.rest = self.rest.trim_start_matches(|c| c != '\n' && c != '\r');
            } else {
                return Ok(());
            }
        }
    }

    fn take(&mut self, wanted: char) -> Result<bool, JaasError> {
        self.skip()?;
        let rest = self.rest.strip_prefix(wanted);
        self.rest = rest.unwrap_or(self.rest);
        Ok(rest.is_some())
    }

    fn require(&mut self, wanted: char, expected: &'static str) -> Result<(), JaasError> {
        if self.take(wanted)? { Ok(()) } else { Err(self.error(expected)) }
    }

    /// A word, or a text in quotes. Only a name ends at `=`, so a value may be base64.
    fn word(&mut self, is_name: bool, expected: &'static str) -> Result<String, JaasError> {
        for quote in ['"', '\''] {
            if self.take(quote)? {
                return self.quoted(quote);
            }
        }
        let ends =
            |c: char| c.is_whitespace() || ";\"'".contains(c) || (is_name && "={}/".contains(c));
        let (word, rest) = self.rest.split_at(self.rest.find(ends).unwrap_or(self.rest.len()));
        // Quotes that a word processor has curled would become part of a password.
        if word.is_empty() || word.starts_with(['“', '”', '„', '‘', '’']) {
            return Err(self.error(expected));
        }
        self.rest = rest;
        Ok(word.to_owned())
    }

    fn quoted(&mut self, quote: char) -> Result<String, JaasError> {
        let (mut value, mut chars) = (String::new(), self.rest.chars());
        loop {
            match chars.next() {
                None | Some('\n' | '\r') => return Err(self.error("a closing quote in this line")),
                Some('\\') => value.extend(unescape(&mut chars)),
                Some(c) if c == quote => break,
                Some(c) => value.push(c),
            }
        }
        self.rest = chars.as_str();
        Ok(value)
    }

    fn error(&self, expected: &'static str) -> JaasError {
        let before = &self.text[..self.text.len() - self.rest.len()];
        let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
        JaasError { line: before.matches('\n').count() + 1, column, expected }
    }
}

/// What follows a backslash, by the rules of Java's `StreamTokenizer`.
fn unescape(chars: &mut std::str::Chars<'_>) -> Option<char> {
    let first = chars.next()?;
    let Some(mut code) = first.to_digit(8) else {
        let at = "abfnrtv".find(first);
        return Some(at.map_or(first, |at| char::from(b"\x07\x08\x0c\n\r\t\x0b"[at])));
    };
    for _ in 0..if code <= 3 { 2 } else { 1 } {
        let Some(digit) = chars.clone().next().and_then(|c| c.to_digit(8)) else { break };
        code = code * 8 + digit;
        chars.next();
    }
    char::from_u32(code)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: &str = CLASSES[0].0;

    #[test]
    fn values_are_words_or_quoted_with_escapes() {
        let text = format!(
            r#"{PLAIN} Required /* c */ a=b1= user_x.y-z = "q\"\\\101\n;" c='it"s' url="http://h//p";"#
        );
        let module = Module::parse(&text).unwrap();
        assert_eq!(module.kind(), Ok(Kind::Plain));
        let values = ["a", "user_x.y-z", "c", "url"].map(|key| module.option(key).unwrap());
        assert_eq!(values, ["b1=", "q\"\\A\n;", "it\"s", "http://h//p"]);
    }

    #[test]
    fn a_file_has_sections_with_several_modules() {
        let text = format!(
            "\u{feff}// c\r\nKafkaServer {{\r\n {PLAIN} required\r\n user_a=\"1\"; // c\r\n a.B optional;\r\n}};\
             Client{{ c.D required; }}"
        );
        let file = JaasFile::parse(&text).unwrap();
        let [plain, other] = file.section("KafkaServer").unwrap() else { panic!("two modules") };
        assert_eq!(plain.prefixed("user_").collect::<Vec<_>>(), [("a", "1")]);
        assert!(other.kind().unwrap_err().contains("a.B is not supported"));
        assert!(JaasFile::parse("A { a.B required password=\"${x}\"; };").is_err());
        assert!(JaasFile::parse("A { a.B required; }; A { a.B required; };").is_err());
    }

    #[test]
    fn an_error_has_a_position_and_none_of_the_text() {
        for bad in [
            "a.B required password=hunter2",
            "a.B required password=\"hunter2;",
            "a.B required password=my hunter2;",
            "a.B required password=“hunter2”;",
            "a.B hunter2;",
            "hunter2 required;",
            "a.B required; a.C required password=hunter2;",
            "a.B required /* hunter2",
            "",
        ] {
            let said = Module::parse(bad).unwrap_err().to_string();
            assert!(
                said.starts_with("line 1, column ") && !said.contains("hunter2"),
                "{bad}: {said}"
            );
        }
    }
}
