//! A FileDescriptorProto in base64.
//!
//! prost's structs drop custom options. So the bytes of all options travel through them in the `string_value` of an
//! uninterpreted option without a name.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use prost_reflect::prost::Message as _;
use prost_reflect::prost_types::FileDescriptorProto;

use super::wire::{Raw, Reader};
use super::{DEFINITIONS_MAX, NESTING_MAX, source, too_many_definitions};
use crate::model::Invalid;

/// What clients call a file that is no import.
const FILE_NAME: &str = "default";
const UNINTERPRETED_OPTION: u32 = 999;
const STRING_VALUE: u32 = 7;
const MAP_ENTRY: u32 = 7;

/// The parts of `google/protobuf/descriptor.proto` that lead to options.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    File,
    Message,
    Field,
    Oneof,
    ExtensionRange,
    Enum,
    EnumValue,
    Service,
    Method,
    Options,
    SourceInfo,
    Edition,
}

#[derive(Clone, Copy)]
enum Direction {
    Wrap,
    Unwrap,
}

struct Rewriter {
    direction: Direction,
    items: usize,
}

/// A `.proto` text that defines anything has a brace or a semicolon.
pub(super) fn is_base64(text: &str) -> bool {
    text.trim().bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/=\r\n".contains(&byte))
}

pub(super) fn decode(text: &str) -> Result<FileDescriptorProto, Invalid> {
    let neither = |problem: String| {
        Invalid(format!(
            "the schema is no .proto text, and as a FileDescriptorProto in base64: {problem}"
        ))
    };
    let digits = text.trim().trim_end_matches('=').replace(['\r', '\n'], "");
    let bytes = STANDARD_NO_PAD.decode(digits).map_err(|error| neither(error.to_string()))?;

    let mut rewriter = Rewriter { direction: Direction::Wrap, items: 0 };
    let wrapped = rewriter.rewrite(Part::File, &bytes, 0).map_err(|error| neither(error.0))?;
    let file =
        FileDescriptorProto::decode(&wrapped[..]).map_err(|error| neither(error.to_string()))?;
    if file.syntax() == "editions" {
        return Err(source::editions());
    }
    Ok(file)
}

/// The file's options must have been interpreted.
pub(super) fn encode(file: &FileDescriptorProto) -> Result<String, Invalid> {
    let mut named = Vec::new();
    Raw::Bytes(FILE_NAME.as_bytes()).write(1, &mut named);
    assert!(file.name.is_none(), "a schema's own file has no name");

    let mut rewriter = Rewriter { direction: Direction::Unwrap, items: 0 };
    named.extend(rewriter.rewrite(Part::File, &file.encode_to_vec(), 0)?);
    Ok(STANDARD.encode(named))
}

impl Part {
    fn child(self, number: u32) -> Option<Part> {
        Some(match (self, number) {
            (Part::File, 4) | (Part::Message, 3) => Part::Message,
            (Part::File, 5) | (Part::Message, 4) => Part::Enum,
            (Part::File, 6) => Part::Service,
            (Part::File, 7) | (Part::Message, 2 | 6) => Part::Field,
            (Part::File, 9) => Part::SourceInfo,
            (Part::File, 14) => Part::Edition,
            (Part::Message, 5) => Part::ExtensionRange,
            (Part::Message, 8) => Part::Oneof,
            (Part::Enum, 2) => Part::EnumValue,
            (Part::Service, 2) => Part::Method,
            (Part::File | Part::Field, 8)
            | (Part::Message, 7)
            | (Part::Oneof, 2)
            | (Part::ExtensionRange | Part::Enum | Part::EnumValue | Part::Service, 3)
            | (Part::Method, 4) => Part::Options,
            _ => return None,
        })
    }
}

impl Rewriter {
    fn rewrite(&mut self, part: Part, bytes: &[u8], depth: usize) -> Result<Vec<u8>, Invalid> {
        // The entry of a map is one level below the innermost message.
        if part == Part::Message && depth > NESTING_MAX + 1 {
            return Err(Invalid(format!(
                "messages are declared more than {NESTING_MAX} levels deep"
            )));
        }
        self.items += 1;
        if self.items > 2 * DEFINITIONS_MAX {
            return Err(too_many_definitions());
        }

        let mut out = Vec::new();
        let mut reader = Reader::new(bytes);
        while let Some(item) = reader.item()? {
            let body = match (part.child(item.number), item.raw) {
                (Some(Part::SourceInfo), _) => continue,
                (Some(Part::Edition), _) => return Err(source::editions()),
                (Some(Part::Options), Raw::Bytes(options)) => match self.direction {
                    Direction::Wrap => wrap(options)?,
                    Direction::Unwrap => unwrap(part, options)?,
                },
                (Some(child), Raw::Bytes(body)) => self.rewrite(child, body, depth + 1)?,
                _ => {
                    item.raw.write(item.number, &mut out);
                    continue;
                }
            };
            Raw::Bytes(&body).write(item.number, &mut out);
        }
        Ok(out)
    }
}

fn wrap(options: &[u8]) -> Result<Vec<u8>, Invalid> {
    let mut reader = Reader::new(options);
    while let Some(item) = reader.item()? {
        if item.number == UNINTERPRETED_OPTION {
            return Err(Invalid(
                "it has uninterpreted options: send the text, or what protoc makes of it"
                    .to_owned(),
            ));
        }
    }

    let mut carrier = Vec::new();
    Raw::Bytes(options).write(STRING_VALUE, &mut carrier);
    let mut out = options.to_vec();
    Raw::Bytes(&carrier).write(UNINTERPRETED_OPTION, &mut out);
    Ok(out)
}

fn unwrap(owner: Part, options: &[u8]) -> Result<Vec<u8>, Invalid> {
    let mut out = Vec::new();
    let mut reader = Reader::new(options);
    while let Some(item) = reader.item()? {
        if owner == Part::Message && item.number == MAP_ENTRY {
            item.raw.write(MAP_ENTRY, &mut out);
        }
        if item.number != UNINTERPRETED_OPTION {
            continue;
        }

        let mut carrier = Reader::new(item.raw.bytes());
        while let Some(member) = carrier.item()? {
            if member.number == STRING_VALUE {
                out.extend_from_slice(member.raw.bytes());
            }
        }
    }
    Ok(out)
}
