//! Finds a schema's imports, and has prost-reflect resolve the names of types in all of them.

use std::collections::{BTreeMap, BTreeSet};

use prost_reflect::DescriptorPool;
use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto, SourceCodeInfo,
};

use super::names::each_message;
use super::{builtin, source};
use crate::model::{IMPORT_BYTES_MAX, IMPORTS_MAX, Import, Invalid, quoted};

pub(super) struct Source {
    pub file: FileDescriptorProto,
    /// One of our own `google/protobuf/*`, whose messages have the known shapes.
    pub is_standard: bool,
    /// Whether the schema may use its names.
    pub is_visible: bool,
}

/// Files in which all names of types are absolute.
pub(super) struct Linked {
    pub imports: Vec<Source>,
    pub root: Source,
}

/// A file that waits for its imports.
struct Pending {
    source: Source,
    next_import: usize,
}

#[derive(Default)]
struct Linker {
    pool: DescriptorPool,
    /// For each linked file, itself and all that it imports publicly, also through others.
    exports: BTreeMap<String, BTreeSet<String>>,
    definitions: usize,
    /// The imports without a reference. They count as empty files.
    unknown_imports: Vec<String>,
}

impl Linked {
    /// The schema's own file is the last.
    pub fn sources(&self) -> Vec<&Source> {
        self.imports.iter().chain([&self.root]).collect()
    }
}

pub(super) fn link(text: &str, imports: &[Import]) -> Result<Linked, Invalid> {
    let import_bytes: usize = imports.iter().map(|import| import.text.len()).sum();
    if imports.len() > IMPORTS_MAX || import_bytes > IMPORT_BYTES_MAX {
        return Err(Invalid(format!(
            "the schema has {} imports of {import_bytes} bytes, and the limits are \
             {IMPORTS_MAX} and {IMPORT_BYTES_MAX}",
            imports.len()
        )));
    }

    let mut linker = Linker::default();
    let file = FileDescriptorProto { name: None, ..source::read(text, &mut linker.definitions)? };
    let mut stack = vec![Pending {
        source: Source { file, is_standard: false, is_visible: true },
        next_import: 0,
    }];
    let mut linked: Vec<Source> = Vec::new();
    loop {
        let pending = stack.last_mut().expect("the loop ends with the schema's own file");
        if let Some(name) = pending.source.file.dependency.get(pending.next_import).cloned() {
            pending.next_import += 1;
            if stack.iter().any(|open| open.source.file.name() == name) {
                return Err(Invalid(format!(
                    "the import {} leads back to itself: break the cycle",
                    quoted(&name)
                )));
            }
            if !linker.exports.contains_key(&name) {
                stack.push(Pending { source: linker.open(&name, imports)?, next_import: 0 });
            }
            continue;
        }

        let mut source = stack.pop().expect("it was the last a moment ago").source;
        let visible =
            linker.add(&mut source.file).map_err(|error| in_file(source.file.name(), error))?;
        if stack.is_empty() {
            linked
                .iter_mut()
                .for_each(|import| import.is_visible = visible.contains(import.file.name()));
            return Ok(Linked { imports: linked, root: source });
        }
        linked.push(source);
    }
}

impl Linker {
    fn open(&mut self, name: &str, imports: &[Import]) -> Result<Source, Invalid> {
        if name.len() > super::NAME_BYTES_MAX {
            return Err(Invalid(format!(
                "the import {} has too long a path: shorten it",
                quoted(name)
            )));
        }
        if let Some(file) = builtin::standard(name) {
            return Ok(Source { file, is_standard: true, is_visible: false });
        }

        let file = match imports.iter().find(|import| import.name == name) {
            Some(import) => source::read(&import.text, &mut self.definitions)
                .map_err(|error| in_file(name, error))?,
            None => match builtin::common(name) {
                Some(file) => file,
                // Most such files only declare options. A type from one is missed when it is linked.
                None if self.unknown_imports.len() < IMPORTS_MAX => {
                    self.unknown_imports.push(name.to_owned());
                    FileDescriptorProto::default()
                }
                None => return Err(Invalid(unknown_import(name))),
            },
        };
        let file = FileDescriptorProto { name: Some(name.to_owned()), ..file };
        Ok(Source { file, is_standard: false, is_visible: false })
    }

    /// Returns the files whose names this one may use.
    fn add(&mut self, file: &mut FileDescriptorProto) -> Result<BTreeSet<String>, Invalid> {
        let mut listed = BTreeSet::new();
        if let Some(twice) = file.dependency.iter().find(|name| !listed.insert(*name)) {
            return Err(Invalid(format!("{} is imported twice: remove one import", quoted(twice))));
        }

        // prost-reflect does not follow a chain of public imports, so it gets each visible file as a plain import.
        let mut visible = BTreeSet::new();
        let mut exported = BTreeSet::from([file.name().to_owned()]);
        for (index, name) in file.dependency.iter().enumerate() {
            for reached in &self.exports[name] {
                if !visible.contains(reached) {
                    visible.insert(reached.clone());
                }
            }
            if file.public_dependency.contains(&(index as i32)) {
                exported.extend(self.exports[name].iter().cloned());
            }
        }
        self.exports.insert(file.name().to_owned(), exported);

        let places = file.source_code_info.take();
        let skeleton = FileDescriptorProto {
            dependency: visible.iter().cloned().collect(),
            ..skeleton(file)?
        };
        if let Err(error) = self.pool.add_file_descriptor_proto(skeleton) {
            let place = line(places.as_ref(), error.path()).map(|line| format!("line {line}: "));
            let unknown = self.unknown_imports.iter().find(|name| visible.contains(*name));
            let hint = unknown.map(|name| format!("; {}", unknown_import(name)));
            return Err(Invalid(
                place.unwrap_or_default()
                    + &source::shortened(&error.to_string())
                    + &hint.unwrap_or_default(),
            ));
        }

        let resolved =
            self.pool.file_descriptor_protos().last().expect("the pool has just taken a file");
        copy_names(resolved, file);
        Ok(visible)
    }
}

fn unknown_import(name: &str) -> String {
    format!("the import {} is unknown: register it, and add a reference of that name", quoted(name))
}

fn in_file(name: &str, error: Invalid) -> Invalid {
    if name.is_empty() {
        error
    } else {
        Invalid(format!("in the import {}: {error}", quoted(name)))
    }
}

fn line(places: Option<&SourceCodeInfo>, path: Option<&[i32]>) -> Option<i32> {
    let location = places?.location.iter().find(|location| Some(&location.path[..]) == path)?;
    Some(location.span.first()? + 1)
}

/// The names and numbers alone. On options, defaults, reserved ranges and source locations, prost-reflect panics or
/// takes quadratic time. As proto2, the file is spared the checks that a stored schema need not pass.
fn skeleton(file: &FileDescriptorProto) -> Result<FileDescriptorProto, Invalid> {
    let mut bare = FileDescriptorProto {
        name: Some(file.name().to_owned()),
        package: file.package.clone(),
        message_type: file.message_type.clone(),
        enum_type: file.enum_type.clone(),
        service: file.service.clone(),
        extension: file.extension.clone(),
        ..FileDescriptorProto::default()
    };

    bare.extension.iter_mut().for_each(strip_field);
    bare.enum_type.iter_mut().for_each(strip_enum);
    for service in &mut bare.service {
        service.options = None;
        service.method.iter_mut().for_each(|method| method.options = None);
    }
    each_message("", &mut bare.message_type, &mut |_, message| {
        message.options = None;
        message.reserved_range.clear();
        message.extension_range.iter_mut().for_each(|range| range.options = None);
        message.oneof_decl.iter_mut().for_each(|oneof| oneof.options = None);
        message.field.iter_mut().for_each(|field| field.extendee = None);
        message.field.iter_mut().chain(&mut message.extension).for_each(strip_field);
        message.enum_type.iter_mut().for_each(strip_enum);
        Ok(())
    })?;
    Ok(bare)
}

fn strip_field(field: &mut FieldDescriptorProto) {
    field.options = None;
    field.default_value = None;
    field.json_name = field.name.clone();
}

fn strip_enum(declared: &mut EnumDescriptorProto) {
    declared.options = None;
    declared.reserved_range.clear();
    // Without its options an enum may have no aliases.
    for (index, value) in declared.value.iter_mut().enumerate() {
        value.options = None;
        value.number = Some(index as i32);
    }
}

fn copy_names(resolved: &FileDescriptorProto, file: &mut FileDescriptorProto) {
    copy_field_names(&resolved.extension, &mut file.extension);
    copy_message_names(&resolved.message_type, &mut file.message_type);

    let methods = file.service.iter_mut().flat_map(|service| &mut service.method);
    for (from, method) in resolved.service.iter().flat_map(|service| &service.method).zip(methods) {
        method.input_type = from.input_type.clone();
        method.output_type = from.output_type.clone();
    }
}

fn copy_message_names(resolved: &[DescriptorProto], messages: &mut [DescriptorProto]) {
    for (from, message) in resolved.iter().zip(messages) {
        copy_field_names(&from.field, &mut message.field);
        copy_field_names(&from.extension, &mut message.extension);
        copy_message_names(&from.nested_type, &mut message.nested_type);
    }
}

fn copy_field_names(resolved: &[FieldDescriptorProto], fields: &mut [FieldDescriptorProto]) {
    for (from, field) in resolved.iter().zip(fields) {
        field.r#type = from.r#type;
        field.type_name = from.type_name.clone();
        field.extendee = from.extendee.clone();
    }
}
