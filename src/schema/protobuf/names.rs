//! Full names, the scopes that they form, and how the printer spells them.

use std::collections::BTreeSet;

use prost_reflect::prost_types::field_descriptor_proto::Type;
use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
};

use super::link::Linked;
use crate::model::Invalid;

/// At the start of a type's name, a parser would take these for something else.
const KEYWORDS: &str = "bool bytes double enum extend extensions fixed32 fixed64 float group int32 int64 map message \
    oneof option optional repeated required reserved sfixed32 sfixed64 sint32 sint64 stream string uint32 uint64";

/// All that a schema and its imports define.
pub(super) struct Names {
    package: String,
    defined: BTreeSet<String>,
}

pub(super) struct Declared<'a> {
    pub name: String,
    /// The indexes by which a record names it.
    pub position: Vec<u32>,
    pub message: &'a DescriptorProto,
}

pub(super) type MessageVisitor<'a> =
    dyn FnMut(&str, &mut DescriptorProto) -> Result<(), Invalid> + 'a;

impl Names {
    pub fn new(linked: &Linked) -> Names {
        let mut names =
            Names { package: linked.root.file.package().to_owned(), defined: BTreeSet::new() };
        for source in linked.sources() {
            let file = &source.file;
            names.defined.extend(scopes(file.package()).map(str::to_owned));
            names.add_members(file.package(), &file.extension, &file.enum_type);
            for service in &file.service {
                let scope = join(file.package(), service.name());
                names
                    .defined
                    .extend(service.method.iter().map(|method| join(&scope, method.name())));
                names.defined.insert(scope);
            }
            for Declared { name, message, .. } in messages(file) {
                names.add_members(&name, &message.field, &[]);
                names.add_members(&name, &message.extension, &message.enum_type);
                names
                    .defined
                    .extend(message.oneof_decl.iter().map(|oneof| join(&name, oneof.name())));
                names.defined.insert(name);
            }
        }
        names
    }

    /// A type as people write it in `scope`: short within the package, and in full beyond it. A descriptor does not
    /// say how it was written, and both forms of a schema must give one text.
    pub fn spell_type(&self, scope: &str, absolute: &str) -> String {
        let name = absolute.trim_start_matches('.');
        let mut inner = scopes(scope).take_while(|outer| outer.len() >= self.package.len());
        let shared = inner.find(|outer| within(outer, name).is_some());
        self.spell(scope, name, shared.unwrap_or_default())
    }

    /// An option's name. Compilers differ in the scope of a message's own options, so it is never relative to one.
    pub fn spell_extension(&self, scope: &str, name: &str) -> String {
        self.spell(scope, name, &self.package)
    }

    fn spell(&self, scope: &str, name: &str, base: &str) -> String {
        for base in [base, &self.package, ""] {
            let Some(relative) = within(base, name) else { continue };
            let first = relative.split('.').next().unwrap_or_default();

            let mut inner = scopes(scope).take_while(|outer| outer.len() > base.len());
            let is_hidden = inner.any(|outer| self.defined.contains(&join(outer, first)));
            if !is_hidden && !KEYWORDS.split(' ').any(|keyword| keyword == first) {
                return relative.to_owned();
            }
        }
        format!(".{name}")
    }

    fn add_members(
        &mut self,
        scope: &str,
        fields: &[FieldDescriptorProto],
        enums: &[EnumDescriptorProto],
    ) {
        self.defined.extend(fields.iter().map(|field| join(scope, field.name())));
        for declared in enums {
            self.defined.insert(join(scope, declared.name()));
            self.defined.extend(declared.value.iter().map(|value| join(scope, value.name())));
        }
    }
}

pub(super) fn join(scope: &str, name: &str) -> String {
    if scope.is_empty() { name.to_owned() } else { [scope, name].join(".") }
}

/// The name relative to the scope, if it is in it.
pub(super) fn within<'a>(scope: &str, name: &'a str) -> Option<&'a str> {
    if scope.is_empty() { Some(name) } else { name.strip_prefix(scope)?.strip_prefix('.') }
}

/// From the scope itself to the outermost, which has no name.
pub(super) fn scopes(scope: &str) -> impl Iterator<Item = &str> {
    let outer = |inner: &&str| (!inner.is_empty()).then(|| &scope[..inner.rfind('.').unwrap_or(0)]);
    std::iter::successors(Some(scope), outer)
}

/// All messages of a file, each before those that it contains.
pub(super) fn messages(file: &FileDescriptorProto) -> Vec<Declared<'_>> {
    fn add<'a>(
        scope: &str,
        outer: &[u32],
        messages: &'a [DescriptorProto],
        all: &mut Vec<Declared<'a>>,
    ) {
        for (index, message) in messages.iter().enumerate() {
            let name = join(scope, message.name());
            let position = [outer, &[index as u32]].concat();
            all.push(Declared { name: name.clone(), position: position.clone(), message });
            add(&name, &position, &message.nested_type, all);
        }
    }

    let mut all = Vec::new();
    add(file.package(), &[], &file.message_type, &mut all);
    all
}

/// Visits each message with its full name, before those that it contains.
pub(super) fn each_message(
    scope: &str,
    messages: &mut [DescriptorProto],
    visit: &mut MessageVisitor<'_>,
) -> Result<(), Invalid> {
    for message in messages {
        let name = join(scope, message.name());
        visit(&name, message)?;
        each_message(&name, &mut message.nested_type, visit)?;
    }
    Ok(())
}

/// A field's default name in JSON.
pub(super) fn lower_camel(name: &str) -> String {
    let mut camel = String::with_capacity(name.len());
    for (index, word) in name.split('_').enumerate() {
        let mut characters = word.chars();
        camel.extend(
            characters
                .next()
                .map(|first| if index == 0 { first } else { first.to_ascii_uppercase() }),
        );
        camel.push_str(characters.as_str());
    }
    camel
}

/// The name of a map's entries.
pub(super) fn entry_name(field: &str) -> String {
    lower_camel(&format!("_{field}")) + "Entry"
}

/// Such as `int32`.
pub(super) fn keyword(kind: Type) -> String {
    kind.as_str_name().trim_start_matches("TYPE_").to_ascii_lowercase()
}
