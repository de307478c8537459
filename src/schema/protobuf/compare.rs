//! Whether one schema reads the records of another. Fields are matched by number, and messages by name.
//!
//! An imported message may move to another package, because no record names it. A pair of messages is
//! compared once. A change that can be parsed is refused, too, if a value is then read as another.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};

use super::Protobuf;
use super::names::{join, keyword};
use super::types::{Enum, Field, Message, Types, is_number};
use crate::model::{COMPARISON_STEPS_MAX, FINDINGS_MAX, Finding, Roles};

const NEW_NUMBER: &str = "keep the field as it was, and add another with a new number";

struct Comparison<'a> {
    reader: &'a Types,
    writer: &'a Types,
    roles: Roles<'a>,
    /// The messages that are still to be compared.
    queue: VecDeque<Pair<'a>>,
    /// The reader's name and the writer's.
    queued: BTreeSet<[&'a str; 2]>,
    /// The result of `altered_value` for each pair of the reader's and the writer's enums so far.
    altered_values: BTreeMap<[usize; 2], Option<&'a str>>,
    findings: Vec<Finding>,
}

struct Pair<'a> {
    /// `None` if the reader has no such message.
    read: Option<&'a Message>,
    written: &'a Message,
}

/// Where the writer has a field that the reader has in a oneof.
#[derive(PartialEq, Eq)]
enum Origin {
    Oneof(usize),
    Field(u32),
}

pub(super) fn findings(reader: &Protobuf, writer: &Protobuf, roles: Roles<'_>) -> Vec<Finding> {
    let mut comparison = Comparison {
        reader: &reader.types,
        writer: &writer.types,
        roles,
        queue: VecDeque::new(),
        queued: BTreeSet::new(),
        altered_values: BTreeMap::new(),
        findings: Vec::new(),
    };
    if reader.package != writer.package {
        let shown =
            |package: &str| if package.is_empty() { "none".to_owned() } else { package.to_owned() };
        let problem =
            comparison.differs("the package", &shown(&reader.package), &shown(&writer.package));
        comparison.refuse("package", problem, "keep the package, or use a new subject");
        return comparison.findings;
    }

    // The entry of a map comes and goes with its field.
    let own = writer.types.positions.values().map(|&index| &writer.types.messages[index]);
    for written in own.filter(|message| !message.is_map_entry) {
        comparison.enqueue(Pair { read: reader.types.message(&written.name), written });
    }

    let mut steps = 0;
    while let Some(Pair { read, written }) = comparison.queue.pop_front() {
        steps += 1 + written.fields.len() + read.map_or(0, |read| read.fields.len());
        if steps as u64 > COMPARISON_STEPS_MAX {
            let problem = format!("the comparison takes more than {COMPARISON_STEPS_MAX} steps");
            comparison.refuse(
                &written.name,
                problem,
                "move fewer messages to other packages at once",
            );
            break;
        }

        match read {
            Some(read) => comparison.message(read, written),
            None => {
                let problem =
                    format!("{} has this message, and {} does not", roles.writer, roles.reader);
                comparison.refuse(
                    &written.name,
                    problem,
                    "keep the message in both, even if it is unused",
                );
            }
        }
    }
    comparison.findings
}

impl<'a> Comparison<'a> {
    fn enqueue(&mut self, pair: Pair<'a>) {
        if self.queued.insert([pair.read.map_or("", |read| &read.name), &pair.written.name]) {
            self.queue.push_back(pair);
        }
    }

    fn message(&mut self, read: &'a Message, written: &'a Message) {
        let Roles { reader, writer } = self.roles;
        let old_numbers: BTreeMap<&str, u32> =
            written.fields.iter().map(|field| (field.name.as_str(), field.number)).collect();

        for field in &read.fields {
            let path = join(&read.name, &field.name);
            let old = written.field(field.number);
            if field.is_required() && !old.is_some_and(Field::is_required) {
                let problem =
                    format!("{reader} requires field {}, and {writer} does not", field.number);
                self.refuse(
                    &path,
                    problem,
                    "keep the same required fields, and make new ones optional",
                );
            } else if let Some(number) =
                old_numbers.get(&*field.name).filter(|number| **number != field.number)
            {
                let problem =
                    self.differs("its number", &field.number.to_string(), &number.to_string());
                let problem = problem + ", so its values are lost, or read as another field";
                self.refuse(
                    &path,
                    problem,
                    "keep the number of each field, and give a new field a new name",
                );
            } else if let Some(old) = old {
                self.labels(&path, field, old);
                self.field_types(&path, field, old);
            }
        }

        for old in written
            .fields
            .iter()
            .filter(|old| old.is_required() && read.field(old.number).is_none())
        {
            let problem =
                format!("{writer} requires field {}, and {reader} does not have it", old.number);
            self.refuse(&join(&written.name, &old.name), problem, "keep the same required fields");
        }
        self.oneofs(read, written);
    }

    fn labels(&mut self, path: &str, read: &Field, written: &Field) {
        if read.label == written.label {
            return;
        }

        let problem = self.differs(&format!("field {}", read.number), label(read), label(written));
        if is_number(read.kind) && read.label.is_some() && written.label.is_some() {
            self.refuse(path, problem, NEW_NUMBER);
        } else if written.is_repeated() {
            self.refuse(path, problem + ", so values can be lost", NEW_NUMBER);
        }
    }

    fn field_types(&mut self, path: &str, read: &Field, written: &Field) {
        let mut messages = self.reader.message_of(read).zip(self.writer.message_of(written));
        messages = messages.filter(|_| read.kind == written.kind);
        match messages {
            // The name of an entry follows that of its field, which may change.
            Some((entry, old)) if entry.is_map_entry && old.is_map_entry => {
                for (member, old_member) in entry.fields.iter().zip(&old.fields) {
                    self.value_types(&join(path, &member.name), member, old_member);
                }
            }
            _ => self.value_types(path, read, written),
        }
    }

    fn enums(&mut self, path: &str, read: &Field, written: &Field) {
        let own = &self.reader.enums[read.target];
        let old = &self.writer.enums[written.target];
        let known = self.altered_values.entry([read.target, written.target]);
        let Some(name) = *known.or_insert_with(|| altered_value(own, old)) else { return };

        let Roles { reader, writer } = self.roles;
        let problem = format!(
            "{writer} writes {name} as {}, which is another value of the enum {} in {reader}",
            old.numbers[name], own.name
        );
        self.refuse(path, problem, "keep the enum, and the number of each of its values");
    }

    fn value_types(&mut self, path: &str, read: &Field, written: &Field) {
        if read.kind == Type::Enum && written.kind == Type::Enum {
            return self.enums(path, read, written);
        }

        let read_type = type_name(self.reader, read);
        let written_type = type_name(self.writer, written);
        let message = self.writer.message_of(written);
        let counterpart = self.reader.message_of(read);
        let has_moved = message.zip(counterpart).is_some_and(|(old, new)| {
            old.imported_name.is_some() && old.imported_name == new.imported_name
        });
        if read.kind == written.kind && (read_type == written_type || has_moved) {
            if let Some(written) = message {
                self.enqueue(Pair { read: counterpart, written });
            }
            return;
        }

        let problem = self.differs(&format!("field {}", read.number), &read_type, &written_type);
        if message.is_some() || family(read.kind) != family(written.kind) {
            self.refuse(path, problem, NEW_NUMBER);
        } else if !holds_all(read.kind, written.kind) {
            self.refuse(path, problem + ", so some values are read as others", NEW_NUMBER);
        }
    }

    fn oneofs(&mut self, read: &Message, written: &Message) {
        let Roles { reader, writer } = self.roles;
        let read_oneofs: BTreeSet<&str> =
            read.fields.iter().filter_map(|field| read.oneof_of(field)).collect();
        let old_oneofs: BTreeSet<&str> =
            written.fields.iter().filter_map(|old| written.oneof_of(old)).collect();

        // A oneof lives on under its name, or under another one with some of its members.
        let is_in_oneof =
            |old: &&Field| read.field(old.number).is_some_and(|field| field.oneof.is_some());
        let renamed =
            written.fields.iter().filter(is_in_oneof).filter_map(|old| written.oneof_of(old));
        let kept_oneofs: BTreeSet<&str> = renamed.chain(read_oneofs.iter().copied()).collect();

        let mut origins = BTreeMap::new();
        for old in &written.fields {
            let path = join(&written.name, &old.name);
            let from = written.oneof_of(old);
            let to = read.field(old.number).and_then(|field| read.oneof_of(field));

            // A field that only leaves its oneof is still read.
            let is_lost = |from: &&str| match to {
                Some(to) => to != *from && read_oneofs.contains(from),
                None => read.field(old.number).is_none() && kept_oneofs.contains(from),
            };
            if let Some(from) = from.filter(is_lost) {
                let problem = format!(
                    "field {} is in the oneof {from} in {writer}, and not in {reader}",
                    old.number
                );
                self.refuse(&path, problem, "keep the field in its oneof in both");
                continue;
            }

            let Some(to) = to.filter(|to| from != Some(to)) else { continue };
            let origin = || old.oneof.map_or(Origin::Field(old.number), Origin::Oneof);
            if old_oneofs.contains(to) || *origins.entry(to).or_insert_with(origin) != origin() {
                let problem = format!(
                    "{writer} may set field {} together with another that {reader} has in the oneof {to}",
                    old.number
                );
                self.refuse(
                    &path,
                    problem,
                    "keep the field out of the oneof, and add one with a new number there",
                );
            }
        }
    }

    fn differs(&self, what: &str, read: &str, written: &str) -> String {
        format!("{what} is {read} in {}, and {written} in {}", self.roles.reader, self.roles.writer)
    }

    fn refuse(&mut self, path: &str, problem: String, remedy: &str) {
        if self.findings.len() < FINDINGS_MAX {
            self.findings.push(Finding {
                path: path.to_owned(),
                problem,
                remedy: remedy.to_owned(),
            });
        }
    }
}

/// The name of a value of the writer's enum that the reader takes for another.
///
/// Values may be added to an enum, removed and renamed. An enum of another name may be about
/// something else, so it must have each of the writer's values.
fn altered_value<'a>(read: &Enum, written: &'a Enum) -> Option<&'a str> {
    let is_same_enum = read.name == written.name;
    let is_kept =
        |name: &str, number: &i32| read.numbers.get(name).map_or(is_same_enum, |own| own == number);

    let mut values = written.numbers.iter();
    values.find(|(name, number)| !is_kept(name, number)).map(|(name, _)| name.as_str())
}

/// One type for all that share an encoding.
fn family(kind: Type) -> Type {
    match kind {
        Type::Int32 | Type::Uint32 | Type::Uint64 | Type::Bool | Type::Enum => Type::Int64,
        Type::Sint32 => Type::Sint64,
        Type::Sfixed32 => Type::Fixed32,
        Type::Sfixed64 => Type::Fixed64,
        Type::String => Type::Bytes,
        other => other,
    }
}

/// Whether each value of the writer's type is the same in the reader's, which is another of its family.
fn holds_all(read: Type, written: Type) -> bool {
    matches!(
        (written, read),
        (Type::Bool, _)
            | (Type::Int32 | Type::Enum, Type::Int32 | Type::Int64)
            | (Type::Uint32, Type::Int64 | Type::Uint64)
            | (Type::Sint32, Type::Sint64)
            | (Type::String, Type::Bytes)
    )
}

fn type_name(types: &Types, field: &Field) -> String {
    match field.kind {
        Type::Message => types.messages[field.target].name.clone(),
        Type::Group => format!("the group {}", types.messages[field.target].name),
        Type::Enum => format!("the enum {}", types.enums[field.target].name),
        scalar => keyword(scalar),
    }
}

fn label(field: &Field) -> &'static str {
    match field.label {
        None => "singular",
        Some(Label::Optional) => "optional",
        Some(Label::Required) => "required",
        Some(Label::Repeated) => "repeated",
    }
}
