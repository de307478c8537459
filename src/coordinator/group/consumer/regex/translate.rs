//! Translates the syntax of RE2 into that of the `regex` crate. The two look alike, but differ in quoting, in
//! braces and in much of what stands between brackets. So nothing is passed on as it was written.
//!
//! The result serves only to test whole names of topics. They have no line breaks and nothing is captured, so of
//! the flags only `i` has an effect.

use std::collections::BTreeSet;

use crate::group::consumer::regex::RegexError;
use crate::group::consumer::regex::class::Class;

const REPETITIONS_MAX: u32 = 1000;

/// What is wrong at the position of the translator.
type Problem = &'static str;

struct Translator<'a> {
    rest: &'a str,
    output: String,
    ignores_case: bool,
    /// For each open group: whether the case was ignored before it.
    groups: Vec<bool>,
    names: BTreeSet<&'a str>,
    /// The output ends with something that can be repeated.
    has_operand: bool,
}

pub(super) fn translate(pattern: &str) -> Result<String, RegexError> {
    let mut translator = Translator {
        rest: pattern,
        output: String::new(),
        ignores_case: false,
        groups: Vec::new(),
        names: BTreeSet::new(),
        has_operand: false,
    };
    match translator.run() {
        Ok(()) => Ok(translator.output),
        Err(problem) => {
            let position = pattern[..pattern.len() - translator.rest.len()].chars().count();
            Err(RegexError::Syntax { problem, position })
        }
    }
}

impl<'a> Translator<'a> {
    fn run(&mut self) -> Result<(), Problem> {
        let mut follows_repetition = false;
        while let Some(next) = self.take() {
            let repetition = self.repetition(next)?;
            match &repetition {
                Some(_) if follows_repetition => return Err("nested repetition"),
                Some(_) if !self.has_operand => return Err("nothing to repeat"),
                Some(repetition) => self.output.push_str(repetition),
                None => self.element(next)?,
            }
            follows_repetition = repetition.is_some();
        }
        if self.groups.is_empty() { Ok(()) } else { Err("missing )") }
    }

    fn take(&mut self) -> Option<char> {
        let next = self.rest.chars().next()?;
        self.rest = &self.rest[next.len_utf8()..];
        Some(next)
    }

    fn skip(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).map(|rest| self.rest = rest).is_some()
    }

    /// Returns the text before `end`, and goes on behind it.
    fn take_until(&mut self, end: &str) -> Option<&'a str> {
        let (before, rest) = self.rest.split_once(end)?;
        self.rest = rest;
        Some(before)
    }

    fn push(&mut self, text: &str, is_operand: bool) {
        self.output.push_str(text);
        self.has_operand = is_operand;
    }

    fn push_class(&mut self, class: Class) {
        self.push(&class.to_string(), true);
    }

    fn push_literal(&mut self, code: u32) {
        self.push_class(Class::range(code, code, self.ignores_case));
    }

    /// The repetition that begins with `first`, if one does.
    fn repetition(&mut self, first: char) -> Result<Option<String>, Problem> {
        let (min, max) = match first {
            '*' => (0, None),
            '+' => (1, None),
            '?' => (0, Some(1)),
            '{' => match self.counts() {
                Some(counts) => counts,
                None => return Ok(None),
            },
            _ => return Ok(None),
        };
        if !(min..=REPETITIONS_MAX).contains(&max.unwrap_or(min)) {
            return Err("invalid repeat count");
        }
        // A lazy repetition matches the same names.
        self.skip("?");
        Ok(Some(format!("{{{min},{}}}", max.map(|max| max.to_string()).unwrap_or_default())))
    }

    /// `n}`, `n,}` or `n,m}`. Before anything else a brace is an ordinary character.
    fn counts(&mut self) -> Option<(u32, Option<u32>)> {
        let end = self.rest.find(|c: char| !c.is_ascii_digit() && c != ',')?;
        let (text, rest) = (&self.rest[..end], self.rest[end..].strip_prefix('}')?);
        let number = |digits: &str| {
            let is_number = digits.starts_with(|c| matches!(c, '1'..='9')) && !digits.contains(',');
            (is_number || digits == "0").then(|| digits.parse().unwrap_or(u32::MAX))
        };
        let counts = match text.split_once(',') {
            None => (number(text)?, number(text)),
            Some((min, "")) => (number(min)?, None),
            Some((min, max)) => (number(min)?, Some(number(max)?)),
        };
        self.rest = rest;
        Some(counts)
    }

    fn element(&mut self, first: char) -> Result<(), Problem> {
        match first {
            '(' => self.open_group()?,
            ')' => {
                self.ignores_case = self.groups.pop().ok_or("unexpected )")?;
                self.push(")", true);
            }
            '|' => self.push("|", false),
            '^' => self.push("(?:^)", true),
            '$' => self.push("(?:$)", true),
            '.' => self.push_class(Class::ANY),
            '[' => {
                let class = self.brackets()?;
                self.push_class(class);
            }
            '\\' => self.escape()?,
            literal => self.push_literal(literal.into()),
        }
        Ok(())
    }

    /// Behind `(`. It may also turn out to set flags for the rest of the current group.
    fn open_group(&mut self) -> Result<(), Problem> {
        let before = self.ignores_case;
        if self.skip("?P<") || self.skip("?<") {
            let is_name = |name: &&str| {
                !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
            };
            let name = self.take_until(">").filter(is_name).ok_or("invalid name of a group")?;
            if !self.names.insert(name) {
                return Err("duplicate name of a group");
            }
        } else if self.skip("?") && self.flags()? == ')' {
            return Ok(());
        }
        self.groups.push(before);
        self.push("(?:", false);
        Ok(())
    }

    /// Returns the character that ends them.
    fn flags(&mut self) -> Result<char, Problem> {
        let (mut sets, mut needs_flag) = (true, false);
        loop {
            match self.take() {
                Some('i') => (self.ignores_case, needs_flag) = (sets, false),
                Some('m' | 's' | 'U') => needs_flag = false,
                Some('-') if sets => (sets, needs_flag) = (false, true),
                Some(end @ (':' | ')')) if !needs_flag => return Ok(end),
                _ => return Err("unsupported flag or kind of group"),
            }
        }
    }

    /// Behind a backslash outside of brackets.
    fn escape(&mut self) -> Result<(), Problem> {
        if let Some(assertion) = ["A", "z", "b", "B"].into_iter().find(|it| self.skip(it)) {
            self.push(&format!(r"(?:\{assertion})"), true);
        } else if self.skip("Q") {
            let quoted = self.take_until(r"\E").unwrap_or_else(|| std::mem::take(&mut self.rest));
            quoted.chars().for_each(|literal| self.push_literal(literal.into()));
        } else if let Some(class) = self.escaped_class()? {
            self.push_class(class);
        } else {
            let code = self.escaped_character()?;
            self.push_literal(code);
        }
        Ok(())
    }

    /// Behind a backslash: a class such as `d`, `W`, `pL` or `P{Greek}`, if one follows.
    fn escaped_class(&mut self) -> Result<Option<Class>, Problem> {
        let is_class = |c: &char| "dDsSwWpP".contains(*c);
        let Some(letter) = self.rest.chars().next().filter(is_class) else { return Ok(None) };
        self.take();
        let class = match Class::perl(letter.to_ascii_lowercase()) {
            Some(class) => class,
            None => {
                let name = match self.skip("{") {
                    true => self.take_until("}").map(str::to_owned),
                    false => self.take().map(String::from),
                };
                let class = name.and_then(|name| self.named_class(&name, Class::unicode));
                class.ok_or("unknown Unicode class")?
            }
        };
        Ok(Some(if letter.is_ascii_uppercase() { !class } else { class }))
    }

    /// A `^` before the name negates the class.
    fn named_class(&self, name: &str, find: fn(&str) -> Option<Class>) -> Option<Class> {
        let negated = name.strip_prefix('^');
        let class = find(negated.unwrap_or(name))?.folded(self.ignores_case);
        Some(if negated.is_some() { !class } else { class })
    }

    /// Behind a backslash: the code point that it stands for.
    fn escaped_character(&mut self) -> Result<u32, Problem> {
        let is_octal = |c: char| c.is_digit(8);
        let code = match self.take().ok_or("a backslash at the end")? {
            '1'..='7' if !self.rest.starts_with(is_octal) => {
                return Err("unsupported backreference");
            }
            first @ '0'..='7' => {
                let count = self.rest.chars().take(2).take_while(|&c| is_octal(c)).count();
                let (digits, rest) = self.rest.split_at(count);
                self.rest = rest;
                u32::from_str_radix(&format!("{first}{digits}"), 8).ok()
            }
            'x' => self.hexadecimal(),
            'a' => Some(0x07),
            't' => Some(0x09),
            'n' => Some(0x0a),
            'v' => Some(0x0b),
            'f' => Some(0x0c),
            'r' => Some(0x0d),
            other => (!other.is_ascii_alphanumeric()).then_some(other.into()),
        };
        code.ok_or("invalid escape sequence")
    }

    /// Two digits, or any number of them in braces.
    fn hexadecimal(&mut self) -> Option<u32> {
        let digits = match self.skip("{") {
            true => self.take_until("}")?.to_owned(),
            false => String::from_iter([self.take()?, self.take()?]),
        };
        let code = u32::from_str_radix(&digits, 16).ok()?;
        (!digits.starts_with('+') && code <= char::MAX.into()).then_some(code)
    }

    /// Behind `[`. A `]` at the start is an ordinary character.
    fn brackets(&mut self) -> Result<Class, Problem> {
        let is_negated = self.skip("^");
        let mut class = Class::NONE;
        loop {
            class = class | self.bracket_item()?;
            if self.skip("]") {
                return Ok(if is_negated { !class } else { class });
            }
        }
    }

    fn bracket_item(&mut self) -> Result<Class, Problem> {
        let start = self.rest;
        if self.skip("[:")
            && let Some(name) = self.take_until(":]")
        {
            return self.named_class(name, Class::posix).ok_or("unknown character class");
        }
        self.rest = start;
        if self.skip("\\")
            && let Some(class) = self.escaped_class()?
        {
            return Ok(class);
        }
        self.rest = start;
        let first = self.bracket_character()?;
        let is_range = !self.rest.starts_with("-]") && self.skip("-");
        let last = if is_range { self.bracket_character()? } else { first };
        if last < first {
            return Err("invalid range of characters");
        }
        Ok(Class::range(first, last, self.ignores_case))
    }

    fn bracket_character(&mut self) -> Result<u32, Problem> {
        match self.take().ok_or("missing ]")? {
            '\\' => self.escaped_character(),
            literal => Ok(literal.into()),
        }
    }
}
