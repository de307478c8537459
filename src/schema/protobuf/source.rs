//! Reads one file of a schema, and refuses what would make protox or prost-reflect slow or large.

use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
    UninterpretedOption,
};

use super::names::{each_message, join};
use super::{
    DEFINITIONS_MAX, NAME_BYTES_MAX, NESTING_MAX, descriptor, literal, too_many_definitions,
};
use crate::model::{Invalid, TEXT_BYTES_MAX, checked_text, quoted};

/// A name is looked up once for each part of its scope.
const PACKAGE_PARTS_MAX: usize = 32;
/// Of one message. prost-reflect searches them for each field.
const EXTENSION_RANGES_MAX: usize = 1_000;

/// `definitions` counts those of all files of one schema.
pub(super) fn read(text: &str, definitions: &mut usize) -> Result<FileDescriptorProto, Invalid> {
    let text = checked_text(text)?;
    let mut file =
        if descriptor::is_base64(text) { descriptor::decode(text)? } else { parse(text)? };

    if !matches!(file.syntax.as_deref(), None | Some("" | "proto2" | "proto3")) {
        return Err(Invalid(format!(
            "the syntax {} is unknown: use proto2 or proto3",
            quoted(file.syntax())
        )));
    }
    Census { definitions }.file(&mut file)?;
    Ok(file)
}

fn parse(text: &str) -> Result<FileDescriptorProto, Invalid> {
    let plain = simplify(text)?;
    check_statements(&plain)?;

    match protox::file::File::from_source("", &plain.text) {
        Ok(file) => Ok(file.into()),
        Err(error) => {
            // Only the debug form has the place, as `:line:column: `.
            let placed = format!("{error:?}");
            let mut parts = placed.splitn(4, ':');
            let mut problem = shortened(&error.to_string());
            if brace_depth(&plain.outline) > NESTING_MAX {
                // protox does not state its limit.
                problem.push_str(&format!("; messages may be declared {NESTING_MAX} levels deep"));
            }
            Err(Invalid(match [parts.next(), parts.next(), parts.next()] {
                [Some(""), Some(line), Some(column)] => {
                    format!("line {line}, column {column}: {problem}")
                }
                _ => problem,
            }))
        }
    }
}

/// The libraries' errors quote a user's text in full.
pub(super) fn shortened(error: &str) -> String {
    error[..error.floor_char_boundary(NAME_BYTES_MAX)].replace(char::is_control, " ")
}

pub(super) fn editions() -> Invalid {
    Invalid("Protobuf editions are not supported: use syntax = \"proto3\" or \"proto2\"".to_owned())
}

/// A text without comments, in ASCII.
struct Plain {
    text: String,
    /// The same with blanks for its strings, so that their content is not taken for syntax.
    outline: String,
}

impl Plain {
    fn push(&mut self, syntax: &str) {
        self.text.push_str(syntax);
        self.outline.push_str(syntax);
    }
}

/// Without optimisation, protox's lexer recurses for each character beyond ASCII in a comment or a string.
fn simplify(text: &str) -> Result<Plain, Invalid> {
    let mut plain = Plain { text: String::new(), outline: String::new() };
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let error = |problem: &str| {
            let line = 1 + text[..text.len() - rest.len()].matches('\n').count();
            Invalid(format!("line {line}: {problem}"))
        };
        let len = match rest.as_bytes() {
            [b'/', b'/', ..] => rest.find('\n').unwrap_or(rest.len()),
            [b'/', b'*', ..] => {
                4 + rest[2..].find("*/").ok_or_else(|| error("a comment has no end"))?
            }
            [b'"' | b'\'', ..] => {
                literal::string_len(rest).ok_or_else(|| error("a string has no end"))?
            }
            [b'#' | 0x80.., ..] => {
                return Err(error(&format!("{} is no Protobuf", quoted(&first.to_string()))));
            }
            _ => 1,
        };

        let (token, after) = rest.split_at(len);
        if len == 1 {
            plain.push(token);
        } else if first == '/' {
            token
                .chars()
                .for_each(|character| plain.push(if character == '\n' { "\n" } else { " " }));
        } else {
            let bytes = literal::unescape(&token[1..len - 1])
                .ok_or_else(|| error("a string has an invalid escape"))?;
            plain.text.push_str(&format!("\"{}\"", literal::escape(&bytes)));
            plain.outline.extend(std::iter::repeat_n(' ', len));
        }
        rest = after;
    }
    Ok(plain)
}

/// protox copies an extendee's name for each field, and the options of `extensions` for each range.
fn check_statements(plain: &Plain) -> Result<(), Invalid> {
    let outline = &plain.outline;
    if outline.trim_start().starts_with("edition") {
        return Err(editions());
    }
    if outline.bytes().filter(|byte| b"=,{;".contains(byte)).count() > 2 * DEFINITIONS_MAX {
        return Err(too_many_definitions());
    }

    let mut name_len = 0;
    let mut previous = b' ';
    let mut is_separated = false;
    for byte in outline.bytes() {
        if byte.is_ascii_whitespace() || byte == 0x0b {
            is_separated = true;
            continue;
        }
        let continues = byte == b'.' || previous == b'.' || !is_separated;
        name_len = if is_word(byte) || byte == b'.' {
            1 + if continues { name_len } else { 0 }
        } else {
            0
        };
        if name_len > 2 * NAME_BYTES_MAX {
            return Err(long_name());
        }
        previous = byte;
        is_separated = false;
    }

    let mut copied_bytes = 0;
    for (start, word) in outline.match_indices("extensions") {
        let rest = &outline[start + word.len()..];
        if rest
            .trim_start()
            .starts_with(|character: char| character.is_ascii_digit() || character == '-')
        {
            copied_bytes += copied_option_bytes(rest);
        }
        if copied_bytes > 4 * TEXT_BYTES_MAX {
            return Err(Invalid(
                "too many extension ranges share their options: merge the ranges".to_owned(),
            ));
        }
    }
    Ok(())
}

/// The bytes of a statement `extensions`, with its options once for each range. At least what was scanned.
fn copied_option_bytes(statement: &str) -> usize {
    /// About the memory of an option for each byte of its text.
    const OPTION_WEIGHT: usize = 8;

    let ranges_len = statement.find([';', '[']).unwrap_or(statement.len());
    let (ranges, options) = statement.split_at(ranges_len);
    let mut braces = 0;
    let options_len = options.bytes().position(|byte| {
        braces = open_braces(braces, byte);
        braces == 0 && byte == b';'
    });
    let options_len = options_len.unwrap_or(options.len());
    ranges_len + options_len * (1 + OPTION_WEIGHT * ranges.matches(',').count())
}

fn brace_depth(outline: &str) -> usize {
    let mut open = 0;
    let mut deepest = 0;
    for byte in outline.bytes() {
        open = open_braces(open, byte);
        deepest = deepest.max(open);
    }
    deepest
}

fn open_braces(before: usize, byte: u8) -> usize {
    (before + usize::from(byte == b'{')).saturating_sub(usize::from(byte == b'}'))
}

fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

fn long_name() -> Invalid {
    Invalid(format!("a full name has more than {NAME_BYTES_MAX} bytes: shorten it"))
}

/// Counts the definitions and checks their names. A descriptor may have any text as a name, and that would be printed.
struct Census<'a> {
    definitions: &'a mut usize,
}

impl Census<'_> {
    fn file(&mut self, file: &mut FileDescriptorProto) -> Result<(), Invalid> {
        let package = file.package().to_owned();
        if package.split('.').count() > PACKAGE_PARTS_MAX {
            return Err(Invalid(format!(
                "the package has more than {PACKAGE_PARTS_MAX} parts: shorten it"
            )));
        }
        if !package.is_empty() {
            package.split('.').try_for_each(|part| self.name(&package, part))?;
        }

        self.members(&package, &mut file.extension, &mut file.enum_type)?;
        for service in &file.service {
            self.name(&package, service.name())?;
            let scope = join(&package, service.name());
            service.method.iter().try_for_each(|method| self.name(&scope, method.name()))?;
        }
        file.message_type.iter().try_for_each(|message| self.name(&package, message.name()))?;
        each_message(&package, &mut file.message_type, &mut |name, message| {
            self.message(name, message)
        })
    }

    fn message(&mut self, name: &str, message: &mut DescriptorProto) -> Result<(), Invalid> {
        if message.extension_range.len() > EXTENSION_RANGES_MAX {
            return Err(Invalid(format!(
                "{name} has more than {EXTENSION_RANGES_MAX} extension ranges: merge them"
            )));
        }
        if let Some(options) = &mut message.options {
            options.map_entry =
                options.map_entry.or(flag(&options.uninterpreted_option, "map_entry"));
        }

        self.count(
            message.reserved_range.len()
                + message.reserved_name.len()
                + message.extension_range.len(),
        )?;
        message.nested_type.iter().try_for_each(|nested| self.name(name, nested.name()))?;
        message.oneof_decl.iter().try_for_each(|oneof| self.name(name, oneof.name()))?;
        self.members(name, &mut message.field, &mut [])?;
        self.members(name, &mut message.extension, &mut message.enum_type)
    }

    fn members(
        &mut self,
        scope: &str,
        fields: &mut [FieldDescriptorProto],
        enums: &mut [EnumDescriptorProto],
    ) -> Result<(), Invalid> {
        for field in fields {
            self.name(scope, field.name())?;
            if field.type_name().len().max(field.extendee().len()) > NAME_BYTES_MAX + 1 {
                return Err(long_name());
            }
            if let Some(options) = &mut field.options {
                options.packed = options.packed.or(flag(&options.uninterpreted_option, "packed"));
            }
        }

        for declared in enums {
            self.name(scope, declared.name())?;
            self.count(declared.reserved_range.len() + declared.reserved_name.len())?;
            declared.value.iter().try_for_each(|value| self.name(scope, value.name()))?;
            if let Some(options) = &mut declared.options {
                options.allow_alias =
                    options.allow_alias.or(flag(&options.uninterpreted_option, "allow_alias"));
            }
        }
        Ok(())
    }

    fn name(&mut self, scope: &str, name: &str) -> Result<(), Invalid> {
        if scope.len() + 1 + name.len() > NAME_BYTES_MAX {
            return Err(long_name());
        }
        if !name.bytes().all(is_word)
            || name.bytes().next().is_none_or(|first| first.is_ascii_digit())
        {
            return Err(Invalid(format!(
                "{} is no name: use letters, digits and underscores",
                quoted(name)
            )));
        }
        self.count(1)
    }

    fn count(&mut self, more: usize) -> Result<(), Invalid> {
        *self.definitions += more;
        if *self.definitions > DEFINITIONS_MAX { Err(too_many_definitions()) } else { Ok(()) }
    }
}

/// An option that shapes the types, and so is needed before options are interpreted.
fn flag(options: &[UninterpretedOption], name: &str) -> Option<bool> {
    let is_named = |option: &&UninterpretedOption| match &option.name[..] {
        [part] => !part.is_extension && part.name_part == name,
        _ => false,
    };
    options.iter().find(is_named)?.identifier_value().parse().ok()
}
