//! Interprets the options of a schema's own file, so that all spellings of one give the same text.
//!
//! Afterwards each list of uninterpreted options holds the statements to print, each in an `aggregate_value`, and the
//! bytes for a descriptor in a `string_value`.

use std::collections::BTreeSet;

use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
    UninterpretedOption,
};

use super::link::{Linked, Source};
use super::names::{Names, each_message, join};
use super::option_values::{self, OPTION_DEPTH_MAX, Parser, Writer};
use super::payload::{self, Occurrence};
use super::types::{Field, Message, Types};
use super::wire::Raw;
use super::{builtin, literal, source};
use crate::budget::Budget;
use crate::model::{Invalid, Strictness, quoted};

/// What has options.
#[derive(Clone, Copy)]
struct Owner<'a> {
    /// `Field` for `google.protobuf.FieldOptions`.
    kind: &'static str,
    scope: &'a str,
    name: &'a str,
}

type OptionsVisitor<'a> =
    dyn FnMut(Owner<'_>, &mut Vec<UninterpretedOption>) -> Result<(), Invalid> + 'a;

struct Interpreter<'a> {
    types: &'a Types,
    names: &'a Names,
    strictness: Strictness,
    writer: Writer<'a>,
}

/// The list of an element's options, if it has any.
macro_rules! visit {
    ($visit:ident, $element:expr, $kind:literal, $scope:expr, $name:expr) => {
        if let Some(options) = &mut $element.options {
            $visit(
                Owner { kind: $kind, scope: $scope, name: $name },
                &mut options.uninterpreted_option,
            )?;
        }
    };
}

pub(super) fn interpret(
    linked: &mut Linked,
    names: &Names,
    strictness: Strictness,
) -> Result<(), Invalid> {
    let mut has_options = false;
    each_list(&mut linked.root.file, &mut |_, list| {
        has_options |= !list.is_empty();
        Ok(())
    })?;
    if !has_options {
        return Ok(());
    }

    // The implied files come last, so that an extension of the schema's keeps its number.
    let implied = implied_sources(linked);
    let types = Types::new(&linked.sources().into_iter().chain(&implied).collect::<Vec<_>>());
    let mut interpreter = Interpreter {
        types: &types,
        names,
        strictness,
        writer: Writer { types: &types, values: 0 },
    };
    each_list(&mut linked.root.file, &mut |owner, list| {
        interpreter.list(owner, list).map_err(|error| {
            let path = if owner.name.is_empty() {
                owner.scope.to_owned()
            } else {
                join(owner.scope, owner.name)
            };
            Invalid(format!(
                "in the options of {}: {error}",
                if owner.kind == "File" { "the file" } else { &path }
            ))
        })
    })
}

/// The statements of an interpreted list, such as `deprecated = true`.
pub(super) fn statements(list: Option<&Vec<UninterpretedOption>>) -> Vec<String> {
    list.into_iter().flatten().filter_map(|option| option.aggregate_value.clone()).collect()
}

/// The standard options need no import. Kafka Connect also writes Confluent's without one.
fn implied_sources(linked: &Linked) -> Vec<Source> {
    let mut files = Vec::new();
    if linked.imports.iter().all(|import| import.file.name() != builtin::DESCRIPTOR) {
        files.extend(builtin::standard(builtin::DESCRIPTOR));
    }
    if linked.sources().iter().all(|source| source.file.package() != "confluent") {
        files.extend(builtin::common(builtin::META));
    }
    files.into_iter().map(|file| Source { file, is_standard: false, is_visible: true }).collect()
}

impl<'a> Interpreter<'a> {
    fn list(
        &mut self,
        owner: Owner<'_>,
        list: &mut Vec<UninterpretedOption>,
    ) -> Result<(), Invalid> {
        let name = format!("google.protobuf.{}Options", owner.kind);
        let message = self.types.message(&name).expect("descriptor.proto has each kind of options");

        let mut bytes = Vec::new();
        let mut assigned = BTreeSet::new();
        let mut verbatim = Vec::new();
        for option in std::mem::take(list) {
            if option.name.is_empty() {
                bytes.extend_from_slice(option.string_value());
                continue;
            }
            match self.assign(message, owner.scope, &option, &mut assigned) {
                Ok(value) => bytes.extend(value),
                Err(_)
                    if self.strictness == Strictness::Stored
                        || is_undeclared(message, owner.scope, &option) =>
                {
                    verbatim.push(format!(
                        "{} = {}",
                        written_name(&option),
                        written_value(&option)
                    ));
                }
                Err(error) => {
                    return Err(Invalid(format!("{}: {error}", quoted(&written_name(&option)))));
                }
            }
        }
        if self.strictness == Strictness::New {
            payload::validate(self.types, message, &bytes, &mut Budget::unlimited())?;
        }

        let statements = self.statements(message, owner.scope, &bytes)?.into_iter().chain(verbatim);
        list.extend(
            statements.map(|text| UninterpretedOption {
                aggregate_value: Some(text),
                ..Default::default()
            }),
        );
        list.push(UninterpretedOption { string_value: Some(bytes), ..Default::default() });
        Ok(())
    }

    /// The bytes of one statement, such as `(a).b.c = 1`. `assigned` has the paths of the earlier ones.
    fn assign(
        &self,
        options: &'a Message,
        scope: &str,
        option: &UninterpretedOption,
        assigned: &mut BTreeSet<Vec<u32>>,
    ) -> Result<Vec<u8>, Invalid> {
        if option.name.len() > OPTION_DEPTH_MAX {
            return Err(option_values::too_deep());
        }

        let mut path: Vec<&Field> = Vec::new();
        for part in &option.name {
            let message = match path.last() {
                None => Some(options),
                Some(outer) => self.types.message_of(outer).filter(|_| !outer.is_repeated()),
            };
            let field = message.and_then(|message| match part.is_extension {
                true => option_values::extension(message, scope, &part.name_part)
                    .filter(|field| field.is_visible),
                false => message
                    .field_named(&part.name_part)
                    .filter(|field| field.name == part.name_part),
            });
            let field = field.filter(|field| field.name != "uninterpreted_option");
            path.push(field.ok_or_else(|| {
                Invalid("it is unknown; import the file that declares it".to_owned())
            })?);
        }
        if path[0].name == "features" {
            return Err(source::editions());
        }

        let numbers = path.iter().map(|field| field.number).collect();
        let last = path.pop().expect("the option has a name");
        if !assigned.insert(numbers) && !last.is_repeated() {
            return Err(Invalid("it is set twice; remove one".to_owned()));
        }

        let mut bytes = Vec::new();
        let depth = if option.aggregate_value.is_some() { path.len() } else { 0 };
        Parser { types: self.types, rest: &written_value(option) }
            .value(last, depth, &mut bytes)?;
        for outer in path.iter().rev() {
            let body = std::mem::take(&mut bytes);
            Raw::nested(outer.kind, &body).write(outer.number, &mut bytes);
        }
        Ok(bytes)
    }

    /// In the order of their numbers, since a descriptor knows no other. An option that no import declares has no
    /// name, and is dropped.
    fn statements(
        &mut self,
        options: &Message,
        scope: &str,
        bytes: &[u8],
    ) -> Result<Vec<String>, Invalid> {
        let mut occurrences = payload::collect(options, &[Occurrence::whole(bytes)])?;
        occurrences.sort_by_key(|occurrence| options.fields[occurrence.field].number as usize);

        let mut statements = Vec::new();
        for values in occurrences.chunk_by(|a, b| a.field == b.field) {
            let field = &options.fields[values[0].field];
            let name = match field.extension_name() {
                _ if !field.is_visible => continue,
                Some(name) => format!("({})", self.names.spell_extension(scope, name)),
                None => field.name.clone(),
            };
            statements.extend(
                self.writer
                    .values(field, values, "", 0)?
                    .iter()
                    .map(|value| format!("{name} = {value}")),
            );
        }
        Ok(statements)
    }
}

/// Whether the option is a custom one that no import declares. Other registries keep it as text.
fn is_undeclared(options: &Message, scope: &str, option: &UninterpretedOption) -> bool {
    let first = &option.name[0];
    let declared = option_values::extension(options, scope, &first.name_part);
    first.is_extension && !declared.is_some_and(|field| field.is_visible)
}

fn written_name(option: &UninterpretedOption) -> String {
    let parts = option.name.iter().map(|part| match part.is_extension {
        true => format!("({})", part.name_part),
        false => part.name_part.clone(),
    });
    parts.collect::<Vec<_>>().join(".")
}

fn written_value(option: &UninterpretedOption) -> String {
    match option {
        UninterpretedOption { aggregate_value: Some(tokens), .. } => format!("{{ {tokens} }}"),
        UninterpretedOption { string_value: Some(bytes), .. } => literal::quote(bytes),
        UninterpretedOption { positive_int_value: Some(number), .. } => number.to_string(),
        UninterpretedOption { negative_int_value: Some(number), .. } => number.to_string(),
        // The debug form keeps the point, so an integer's field refuses it.
        UninterpretedOption { double_value: Some(number), .. } => {
            format!("{number:?}").replace("inf", "1e999")
        }
        _ => option.identifier_value().to_owned(),
    }
}

fn each_list(
    file: &mut FileDescriptorProto,
    visit: &mut OptionsVisitor<'_>,
) -> Result<(), Invalid> {
    let package = file.package().to_owned();
    visit!(visit, file, "File", &package, "");
    each_member_list(&package, &mut file.extension, &mut file.enum_type, visit)?;

    for service in &mut file.service {
        let scope = join(&package, service.name());
        visit!(visit, service, "Service", &scope, "");
        for method in &mut service.method {
            visit!(visit, method, "Method", &scope, method.name.as_deref().unwrap_or_default());
        }
    }
    each_message(&package, &mut file.message_type, &mut |name, message| {
        each_message_list(name, message, visit)
    })
}

fn each_message_list(
    name: &str,
    message: &mut DescriptorProto,
    visit: &mut OptionsVisitor<'_>,
) -> Result<(), Invalid> {
    visit!(visit, message, "Message", name, "");
    for range in &mut message.extension_range {
        visit!(visit, range, "ExtensionRange", name, "");
    }
    for oneof in &mut message.oneof_decl {
        visit!(visit, oneof, "Oneof", name, oneof.name.as_deref().unwrap_or_default());
    }
    each_member_list(name, &mut message.field, &mut [], visit)?;
    each_member_list(name, &mut message.extension, &mut message.enum_type, visit)
}

fn each_member_list(
    scope: &str,
    fields: &mut [FieldDescriptorProto],
    enums: &mut [EnumDescriptorProto],
    visit: &mut OptionsVisitor<'_>,
) -> Result<(), Invalid> {
    for field in fields {
        visit!(visit, field, "Field", scope, field.name.as_deref().unwrap_or_default());
    }
    for declared in enums {
        visit!(visit, declared, "Enum", scope, declared.name.as_deref().unwrap_or_default());
        for value in &mut declared.value {
            visit!(visit, value, "EnumValue", scope, value.name.as_deref().unwrap_or_default());
        }
    }
    Ok(())
}
