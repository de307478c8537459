//! The character classes of RE2, reduced to the characters that the name of a topic can have.

use std::fmt::{self, Write};
use std::ops::{BitOr, Not};

/// One bit for each ASCII character.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Class(u128);

const UPPER: u128 = bits(b'A', b'Z');
const LOWER: u128 = bits(b'a', b'z');
const LETTERS: u128 = UPPER | LOWER;
const DIGITS: u128 = bits(b'0', b'9');
const DOT: u128 = 1 << b'.';
const HYPHEN: u128 = 1 << b'-';
const UNDERSCORE: u128 = 1 << b'_';
const PUNCTUATION: u128 = DOT | HYPHEN | UNDERSCORE;
const ALL: u128 = LETTERS | DIGITS | PUNCTUATION;

/// The characters outside of ASCII whose other case is inside: the Kelvin sign and the long s.
const FOLDS_TO_ASCII: [(u32, u8); 2] = [(0x212A, b'k'), (0x17F, b's')];

/// Unicode's general categories that have no character of a name.
const OTHER_CATEGORIES: &str =
    "C Cc Cf Co Cs Lm Lo Lt M Mc Me Mn Nl No Pe Pf Pi Ps S Sc Sk Sm So Z Zl Zp Zs";

const fn bits(first: u8, last: u8) -> u128 {
    (u128::MAX >> (127 - last)) & (u128::MAX << first)
}

impl Class {
    pub const NONE: Class = Class(0);
    pub const ANY: Class = Class(ALL);

    /// The code points from `first` to `last`.
    pub fn range(first: u32, last: u32, ignores_case: bool) -> Class {
        let mut set = if first < 128 { bits(first as u8, last.min(127) as u8) } else { 0 };
        for (code, letter) in FOLDS_TO_ASCII {
            if ignores_case && (first..=last).contains(&code) {
                set |= 1 << letter;
            }
        }
        Class(set & ALL).folded(ignores_case)
    }

    /// `\d`, `\s` or `\w`.
    pub fn perl(letter: char) -> Option<Class> {
        match letter {
            'd' => Class::posix("digit"),
            's' => Class::posix("space"),
            'w' => Class::posix("word"),
            _ => None,
        }
    }

    /// `[:name:]`
    pub fn posix(name: &str) -> Option<Class> {
        Some(Class(match name {
            "alnum" => LETTERS | DIGITS,
            "alpha" => LETTERS,
            "ascii" | "graph" | "print" => ALL,
            "blank" | "cntrl" | "space" => 0,
            "digit" => DIGITS,
            "lower" => LOWER,
            "punct" => PUNCTUATION,
            "upper" => UPPER,
            "word" => LETTERS | DIGITS | UNDERSCORE,
            "xdigit" => DIGITS | bits(b'A', b'F') | bits(b'a', b'f'),
            _ => return None,
        }))
    }

    /// `\p{name}`: a general category or a script.
    pub fn unicode(name: &str) -> Option<Class> {
        Some(Class(match name {
            "Any" => ALL,
            "L" | "Latin" => LETTERS,
            "Lu" => UPPER,
            "Ll" => LOWER,
            "N" | "Nd" => DIGITS,
            "P" => PUNCTUATION,
            "Pc" => UNDERSCORE,
            "Pd" => HYPHEN,
            "Po" => DOT,
            "Common" => DIGITS | PUNCTUATION,
            _ if OTHER_CATEGORIES.split(' ').any(|it| it == name) || is_other_script(name) => 0,
            _ => return None,
        }))
    }

    /// With both cases of each letter, if the case is ignored.
    pub fn folded(self, ignores_case: bool) -> Class {
        let other_case = ((self.0 & UPPER) << 32) | ((self.0 & LOWER) >> 32);
        if ignores_case { Class(self.0 | other_case) } else { self }
    }
}

/// Whether it names a script without ASCII characters. The parser would also take other spellings of Latin.
fn is_other_script(name: &str) -> bool {
    let is_name = name.starts_with(|c: char| c.is_ascii_uppercase())
        && name.chars().all(|c| c.is_ascii_alphabetic() || c == '_');
    is_name
        && regex_syntax::parse(&format!(r"[\p{{Script={name}}}&&a0]")).is_ok_and(|hir| {
            // An expression that cannot match has no shortest match.
            hir.properties().minimum_len().is_none()
        })
}

impl BitOr for Class {
    type Output = Class;

    fn bitor(self, other: Class) -> Class {
        Class(self.0 | other.0)
    }
}

impl Not for Class {
    type Output = Class;

    fn not(self) -> Class {
        Class(!self.0 & ALL)
    }
}

/// In the syntax of the `regex` crate.
impl fmt::Display for Class {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        // No name has this byte.
        let mut rest = if self.0 == 0 { 1 } else { self.0 };
        out.write_char('[')?;
        while rest != 0 {
            let first = rest.trailing_zeros();
            let last = first + (rest >> first).trailing_ones() - 1;
            write!(out, r"\x{first:02x}-\x{last:02x}")?;
            rest &= !bits(first as u8, last as u8);
        }
        out.write_char(']')
    }
}
