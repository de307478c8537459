//! The messages and enums of a schema and its imports, as tables for reading and comparing records.

use std::collections::BTreeMap;

use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::prost_types::{DescriptorProto, EnumDescriptorProto, FieldDescriptorProto};

use super::link::Source;
use super::names::{self, Declared, join, lower_camel};
use super::well_known::{WellKnown, is_decimal};

#[derive(Debug, Default)]
pub(super) struct Types {
    pub messages: Vec<Message>,
    pub enums: Vec<Enum>,
    /// The messages of the schema's own file, by the indexes with which records name them.
    pub positions: BTreeMap<Vec<u32>, usize>,
    message_names: BTreeMap<String, usize>,
    enum_names: BTreeMap<String, usize>,
}

#[derive(Debug, Default)]
pub(super) struct Message {
    pub name: String,
    /// Its name without the package, if it is of an import.
    pub imported_name: Option<String>,
    /// As they are declared, then the extensions.
    pub fields: Vec<Field>,
    pub oneofs: Vec<String>,
    pub required_count: usize,
    /// If so, its fields are a key and a value, in this order.
    pub is_map_entry: bool,
    pub well_known: Option<WellKnown>,
    numbers: BTreeMap<u32, usize>,
    names: BTreeMap<String, usize>,
}

#[derive(Debug)]
pub(super) struct Field {
    /// An extension has its full name in brackets.
    pub name: String,
    pub number: u32,
    pub kind: Type,
    /// The index of its message or enum.
    pub target: usize,
    /// As it is written: a plain field of proto3 and a member of a oneof have none.
    pub label: Option<Label>,
    pub oneof: Option<usize>,
    pub has_presence: bool,
    pub is_packed: bool,
    pub is_proto3: bool,
    /// False for an extension from a file that the schema does not import itself.
    pub is_visible: bool,
}

#[derive(Debug)]
pub(super) struct Enum {
    pub name: String,
    pub is_proto3: bool,
    pub numbers: BTreeMap<String, i32>,
    /// Of aliases, the first.
    pub names: BTreeMap<i32, String>,
}

impl Types {
    /// The positions are those of the last file. Of two types with one name, the later one counts.
    pub fn new(sources: &[&Source]) -> Types {
        let mut types = Types::default();
        let declared: Vec<Vec<Declared<'_>>> =
            sources.iter().map(|source| names::messages(&source.file)).collect();
        for (place, (source, messages)) in sources.iter().zip(&declared).enumerate() {
            types.declare(source, messages, place + 1 < sources.len());
        }

        let mut index = 0;
        for (source, messages) in sources.iter().zip(&declared) {
            for Declared { message, .. } in messages {
                for field in &message.field {
                    types.add_field(index, source, field, field.name().to_owned());
                }
                index += 1;
            }
        }

        for (source, messages) in sources.iter().zip(&declared) {
            types.add_extensions(source, source.file.package(), &source.file.extension);
            for Declared { name, message, .. } in messages {
                types.add_extensions(source, name, &message.extension);
            }
        }

        let own = declared.last().map_or(&[][..], Vec::as_slice);
        let first = types.messages.len() - own.len();
        types.positions =
            own.iter().zip(first..).map(|(own, index)| (own.position.clone(), index)).collect();
        types
    }

    pub fn message(&self, name: &str) -> Option<&Message> {
        self.message_names.get(name.trim_start_matches('.')).map(|&index| &self.messages[index])
    }

    pub fn enum_named(&self, name: &str) -> Option<&Enum> {
        self.enum_names.get(name.trim_start_matches('.')).map(|&index| &self.enums[index])
    }

    /// The field's type, if it is a message or a group.
    pub fn message_of(&self, field: &Field) -> Option<&Message> {
        matches!(field.kind, Type::Message | Type::Group).then(|| &self.messages[field.target])
    }

    pub fn entry_of(&self, field: &Field) -> Option<&Message> {
        self.message_of(field).filter(|message| message.is_map_entry && field.is_repeated())
    }

    /// Whether records name the same messages in both. No record is the entry of a map.
    pub fn has_positions_of(&self, other: &Types) -> bool {
        self.positions.iter().all(|(position, &index)| {
            let own = &self.messages[index];
            own.is_map_entry
                || other
                    .positions
                    .get(position)
                    .is_some_and(|&same| other.messages[same].name == own.name)
        })
    }

    pub fn size_bytes(&self) -> usize {
        /// The first nodes of a type's maps.
        const TYPE_BYTES: usize = 800;
        const MEMBER_BYTES: usize = 150;

        let messages = self.messages.iter().map(|message| &message.name);
        let types = messages.chain(self.enums.iter().map(|declared| &declared.name));
        let fields = self.messages.iter().flat_map(|message| message.names.keys());
        let members = fields.chain(self.enums.iter().flat_map(|declared| declared.numbers.keys()));
        types
            .map(|name| TYPE_BYTES + 2 * name.len())
            .chain(members.map(|name| MEMBER_BYTES + 2 * name.len()))
            .sum()
    }

    fn declare(&mut self, source: &Source, messages: &[Declared<'_>], is_import: bool) {
        self.add_enums(source, source.file.package(), &source.file.enum_type);
        for Declared { name, message, .. } in messages {
            self.add_enums(source, name, &message.enum_type);
            self.message_names.insert(name.clone(), self.messages.len());

            let standard = WellKnown::of(name).filter(|_| source.is_standard);
            self.messages.push(Message {
                name: name.clone(),
                imported_name: names::within(source.file.package(), name)
                    .filter(|_| is_import)
                    .map(str::to_owned),
                oneofs: message.oneof_decl.iter().map(|oneof| oneof.name().to_owned()).collect(),
                is_map_entry: is_map_entry(message),
                well_known: standard.or(is_decimal(name, message).then_some(WellKnown::Decimal)),
                ..Message::default()
            });
        }
    }

    fn add_enums(&mut self, source: &Source, scope: &str, enums: &[EnumDescriptorProto]) {
        for declared in enums {
            let name = join(scope, declared.name());
            let is_proto3 = source.file.syntax() == "proto3";
            let mut added = Enum {
                name: name.clone(),
                is_proto3,
                numbers: BTreeMap::new(),
                names: BTreeMap::new(),
            };
            for value in &declared.value {
                added.numbers.insert(value.name().to_owned(), value.number());
                added.names.entry(value.number()).or_insert_with(|| value.name().to_owned());
            }

            self.enum_names.insert(name, self.enums.len());
            self.enums.push(added);
        }
    }

    fn add_extensions(
        &mut self,
        source: &Source,
        scope: &str,
        extensions: &[FieldDescriptorProto],
    ) {
        for extension in extensions {
            let Some(&extendee) =
                self.message_names.get(extension.extendee().trim_start_matches('.'))
            else {
                continue;
            };
            // The fields of an entry stay a key and a value.
            if !self.messages[extendee].is_map_entry {
                self.add_field(
                    extendee,
                    source,
                    extension,
                    format!("[{}]", join(scope, extension.name())),
                );
            }
        }
    }

    fn add_field(
        &mut self,
        owner: usize,
        source: &Source,
        field: &FieldDescriptorProto,
        name: String,
    ) {
        let type_name = field.type_name().trim_start_matches('.');
        let (kind, target) =
            match (self.message_names.get(type_name), self.enum_names.get(type_name)) {
                (Some(&target), _) if field.r#type() == Type::Group => (Type::Group, target),
                (Some(&target), _) => (Type::Message, target),
                (None, Some(&target)) => (Type::Enum, target),
                (None, None) => {
                    assert!(type_name.is_empty(), "linking has found the type {type_name}");
                    (field.r#type(), 0)
                }
            };

        let is_proto3 = source.file.syntax() == "proto3";
        let is_extension = field.extendee.is_some();
        let label = written_label(field, is_proto3);
        let is_repeated = label == Some(Label::Repeated);
        let oneof = real_oneof(field);
        let packed_option = field.options.as_ref().and_then(|options| options.packed);
        let is_explicit =
            label.is_some() || oneof.is_some() || is_extension || kind == Type::Message;

        let message = &mut self.messages[owner];
        let index = message.fields.len();
        message.numbers.entry(field.number() as u32).or_insert(index);
        message.names.insert(name.clone(), index);
        if !is_extension {
            message.names.entry(lower_camel(&name)).or_insert(index);
            message
                .names
                .entry(field.json_name.clone().unwrap_or_else(|| name.clone()))
                .or_insert(index);
        }
        message.required_count += usize::from(label == Some(Label::Required));
        message.fields.push(Field {
            name,
            number: field.number() as u32,
            kind,
            target,
            label,
            oneof,
            has_presence: is_explicit && !is_repeated,
            is_packed: is_repeated && is_number(kind) && packed_option.unwrap_or(is_proto3),
            is_proto3,
            is_visible: source.is_visible || !is_extension,
        });
    }
}

impl Message {
    pub fn index_of_number(&self, number: u32) -> Option<usize> {
        self.numbers.get(&number).copied()
    }

    pub fn field(&self, number: u32) -> Option<&Field> {
        self.index_of_number(number).map(|index| &self.fields[index])
    }

    /// Also by its name in JSON.
    pub fn field_named(&self, name: &str) -> Option<&Field> {
        self.names.get(name).map(|&index| &self.fields[index])
    }

    pub fn oneof_of(&self, field: &Field) -> Option<&str> {
        field.oneof.map(|index| self.oneofs[index].as_str())
    }
}

impl Field {
    pub fn is_repeated(&self) -> bool {
        self.label == Some(Label::Repeated)
    }

    pub fn is_required(&self) -> bool {
        self.label == Some(Label::Required)
    }

    /// The full name, if it is an extension.
    pub fn extension_name(&self) -> Option<&str> {
        self.name.strip_prefix('[')?.strip_suffix(']')
    }
}

/// Whether repeated values of the type can be packed.
pub(super) fn is_number(kind: Type) -> bool {
    !matches!(kind, Type::String | Type::Bytes | Type::Message | Type::Group)
}

/// An `optional` field of proto3 has a oneof of its own, which nobody wrote.
pub(super) fn real_oneof(field: &FieldDescriptorProto) -> Option<usize> {
    let is_real = !field.proto3_optional() && field.extendee.is_none();
    field.oneof_index.filter(|_| is_real).map(|index| index as usize)
}

pub(super) fn written_label(field: &FieldDescriptorProto, is_proto3: bool) -> Option<Label> {
    let is_implied = real_oneof(field).is_some() || (is_proto3 && !field.proto3_optional());
    Some(field.label()).filter(|label| *label != Label::Optional || !is_implied)
}

/// Whether the message says that it is the entry of a map, and has that shape.
pub(super) fn is_map_entry(message: &DescriptorProto) -> bool {
    let [key, value] = &message.field[..] else { return false };
    let is_member = |field: &FieldDescriptorProto, name: &str, number: i32| {
        field.name() == name && field.number() == number && field.label() == Label::Optional
    };
    let is_key = key.type_name().is_empty()
        && !matches!(key.r#type(), Type::Float | Type::Double | Type::Bytes);
    let has_more = !(message.nested_type.is_empty()
        && message.enum_type.is_empty()
        && message.extension.is_empty());

    message.options.as_ref().is_some_and(|options| options.map_entry())
        && is_member(key, "key", 1)
        && is_member(value, "value", 2)
        && is_key
        && value.r#type() != Type::Group
        && !has_more
}
