//! Prints a linked file as `.proto` text, in the layout that clients know from Confluent's registry.
//!
//! The text is the schema's identity, so it depends only on what a descriptor holds, too. Records name messages by
//! their positions, in which the entries of maps and the types of groups count. So a nested message is printed before
//! the fields where that keeps its position.

use std::collections::BTreeMap;

use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
    ServiceDescriptorProto,
};

use super::literal::quote;
use super::names::{Names, entry_name, join, keyword, lower_camel, within};
use super::options;
use super::types::{is_map_entry, real_oneof, written_label};

const FIELD_NUMBER_MAX: i32 = (1 << 29) - 1;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    Declared,
    /// Imports, options, fields, values and ranges are sorted, and the names of types are absolute.
    Normalized,
}

/// A blank line separates two of these in a block.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Section {
    Header,
    Imports,
    Reserved,
    Options,
    Fields,
    Oneofs,
    Ranges,
    Types,
    Extensions,
    Services,
}

/// What prints a nested type.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Declarer {
    Itself,
    Field,
    /// The extension with this index.
    Extension(usize),
}

/// The messages and extensions of a file or a message, and how many of them are printed.
struct Scope<'a> {
    name: &'a str,
    nested: &'a [DescriptorProto],
    extensions: &'a [FieldDescriptorProto],
    indexes: BTreeMap<&'a str, usize>,
    declarers: Vec<Declarer>,
    next_nested: usize,
    next_extension: usize,
}

struct Printer<'a> {
    names: &'a Names,
    order: Order,
    is_proto3: bool,
    text: String,
    depth: usize,
    /// `None` at the start of a block.
    section: Option<Section>,
}

/// The interpreted options of any element.
macro_rules! options_of {
    ($element:expr) => {
        options::statements($element.options.as_ref().map(|options| &options.uninterpreted_option))
    };
}

pub(super) fn print(file: &FileDescriptorProto, names: &Names, order: Order) -> String {
    let is_proto3 = file.syntax() == "proto3";
    let mut printer =
        Printer { names, order, is_proto3, text: String::new(), depth: 0, section: None };
    printer.line(
        Section::Header,
        if is_proto3 { "syntax = \"proto3\";" } else { "syntax = \"proto2\";" },
    );
    if !file.package().is_empty() {
        printer.line(Section::Header, &format!("package {};", file.package()));
    }

    let imports = file.dependency.iter().zip(0..).map(|(path, index)| {
        let weak = if file.weak_dependency.contains(&index) { "weak " } else { "" };
        let modifier = if file.public_dependency.contains(&index) { "public " } else { weak };
        format!("import {modifier}{};", quote(path.as_bytes()))
    });
    for import in printer.sorted(imports.collect(), &|line| line) {
        printer.line(Section::Imports, &import);
    }
    printer.options(options_of!(file));

    printer.rest_of_scope(
        &mut Scope::new(file.package(), &file.message_type, &[], &file.extension),
        &file.enum_type,
    );
    file.service.iter().for_each(|service| printer.service(file.package(), service));
    printer.text
}

impl<'a> Scope<'a> {
    fn new(
        name: &'a str,
        nested: &'a [DescriptorProto],
        fields: &[FieldDescriptorProto],
        extensions: &'a [FieldDescriptorProto],
    ) -> Self {
        let indexes =
            nested.iter().enumerate().map(|(index, message)| (message.name(), index)).collect();
        let declarers = vec![Declarer::Itself; nested.len()];
        let mut scope = Scope {
            name,
            nested,
            extensions,
            indexes,
            declarers,
            next_nested: 0,
            next_extension: 0,
        };

        for field in fields {
            if let Some(index) = scope.declared_by(field) {
                scope.declarers[index] = Declarer::Field;
            }
        }
        for (place, extension) in extensions.iter().enumerate() {
            if let Some(index) = scope.declared_by(extension) {
                scope.declarers[index] = Declarer::Extension(place);
            }
        }
        scope
    }

    /// The index of a map's entry or of a group's type.
    fn declared_by(&self, field: &FieldDescriptorProto) -> Option<usize> {
        let name = within(self.name, field.type_name().strip_prefix('.')?)?;
        let index = *self.indexes.get(name)?;

        let is_group = field.r#type() == Type::Group && name.to_ascii_lowercase() == field.name();
        let is_list = field.label() == Label::Repeated && field.extendee.is_none();
        let is_map =
            is_list && is_map_entry(&self.nested[index]) && name == entry_name(field.name());
        (is_group || is_map).then_some(index)
    }
}

impl Printer<'_> {
    fn message(&mut self, section: Section, head: &str, name: &str, message: &DescriptorProto) {
        self.open(section, head);
        let ranges = message
            .reserved_range
            .iter()
            .map(|range| [range.start(), range.end().saturating_sub(1)]);
        self.reserved(ranges.collect(), FIELD_NUMBER_MAX, &message.reserved_name);
        self.options(options_of!(message));

        let mut scope = Scope::new(name, &message.nested_type, &message.field, &message.extension);
        for members in self.arranged(&message.field).chunk_by(|a, b| real_oneof(a) == real_oneof(b))
        {
            let Some(oneof) = real_oneof(members[0]).map(|index| &message.oneof_decl[index]) else {
                members.iter().for_each(|field| self.own_field(&mut scope, field));
                continue;
            };

            // Nothing else can be declared within a oneof.
            let declared =
                members.iter().filter(|field| scope.declared_by(field).is_some()).count();
            if declared > 0 {
                self.nested_until_field(&mut scope);
                scope.next_nested += declared;
            }
            self.open(Section::Oneofs, &format!("oneof {}", oneof.name()));
            self.options(options_of!(oneof));
            members.iter().for_each(|field| self.field(&scope, field));
            self.close(Section::Oneofs);
        }

        let mut ranges: Vec<_> = message.extension_range.iter().collect();
        if self.order == Order::Normalized {
            ranges.sort_by_key(|range| range.start());
        }
        for range in ranges {
            let options = self.brackets(options_of!(range));
            let mut numbers =
                span([range.start(), range.end().saturating_sub(1)], FIELD_NUMBER_MAX);
            if !options.is_empty() && !numbers.contains(' ') {
                // protox takes no options after a single number.
                numbers = format!("{numbers} to {numbers}");
            }
            self.line(Section::Ranges, &format!("extensions {numbers}{options};"));
        }
        self.rest_of_scope(&mut scope, &message.enum_type);
        self.close(section);
    }

    /// Plain fields come before oneofs: Java's clients send them so, and others as they were declared.
    fn arranged<'f>(&self, fields: &'f [FieldDescriptorProto]) -> Vec<&'f FieldDescriptorProto> {
        let mut arranged: Vec<&FieldDescriptorProto> = fields.iter().collect();
        // A group is a message, and must keep its position.
        if fields.iter().any(|field| field.r#type() == Type::Group) {
            return arranged;
        }

        if self.order == Order::Normalized {
            arranged.sort_by_key(|field| field.number() as usize);
        }
        let mut ranks = BTreeMap::new();
        for oneof in arranged.iter().filter_map(|field| real_oneof(field)) {
            let rank = ranks.len() + 1;
            ranks.entry(oneof).or_insert(rank);
        }
        arranged.sort_by_key(|field| real_oneof(field).map_or(0, |oneof| ranks[&oneof]));
        arranged
    }

    fn own_field(&mut self, scope: &mut Scope<'_>, field: &FieldDescriptorProto) {
        if scope.declared_by(field).is_some() {
            self.nested_until_field(scope);
            scope.next_nested += 1;
        }
        self.field(scope, field);
    }

    /// Prints the nested types up to the next one that a field declares.
    fn nested_until_field(&mut self, scope: &mut Scope<'_>) {
        while let Some(&declarer) = scope.declarers.get(scope.next_nested) {
            match declarer {
                Declarer::Field => return,
                Declarer::Extension(place) => self.extensions_until(scope, place + 1),
                Declarer::Itself => {
                    let message = &scope.nested[scope.next_nested];
                    let head = format!("message {}", message.name());
                    self.message(Section::Types, &head, &join(scope.name, message.name()), message);
                }
            }
            scope.next_nested += 1;
        }
    }

    fn rest_of_scope(&mut self, scope: &mut Scope<'_>, enums: &[EnumDescriptorProto]) {
        self.nested_until_field(scope);
        enums.iter().for_each(|declared| self.enumeration(declared));
        self.extensions_until(scope, scope.extensions.len());
    }

    fn extensions_until(&mut self, scope: &mut Scope<'_>, end: usize) {
        let extensions = scope.extensions.get(scope.next_extension..end).unwrap_or_default();
        scope.next_extension = scope.next_extension.max(end);
        for block in extensions.chunk_by(|a, b| a.extendee == b.extendee) {
            self.open(
                Section::Extensions,
                &format!("extend {}", self.type_name(scope.name, block[0].extendee())),
            );
            block.iter().for_each(|extension| self.field(scope, extension));
            self.close(Section::Extensions);
        }
    }

    fn field(&mut self, scope: &Scope<'_>, field: &FieldDescriptorProto) {
        let label = match written_label(field, self.is_proto3) {
            None => "",
            Some(Label::Optional) => "optional ",
            Some(Label::Required) => "required ",
            Some(Label::Repeated) => "repeated ",
        };
        let name = field.name();
        let tail = format!("= {}{}", field.number(), self.brackets(field_options(field)));

        let line = match scope.declared_by(field).map(|index| &scope.nested[index]) {
            Some(group) if field.r#type() == Type::Group => {
                let head = format!("{label}group {} {tail}", group.name());
                return self.message(
                    Section::Fields,
                    &head,
                    &join(scope.name, group.name()),
                    group,
                );
            }
            Some(entry) => {
                let key = keyword(entry.field[0].r#type());
                let value = self.field_type(&join(scope.name, entry.name()), &entry.field[1]);
                format!("map<{key}, {value}> {name} {tail};")
            }
            None => format!("{label}{} {name} {tail};", self.field_type(scope.name, field)),
        };
        self.line(Section::Fields, &line);
    }

    fn field_type(&self, scope: &str, field: &FieldDescriptorProto) -> String {
        if field.type_name().is_empty() {
            keyword(field.r#type())
        } else {
            self.type_name(scope, field.type_name())
        }
    }

    fn type_name(&self, scope: &str, absolute: &str) -> String {
        match self.order {
            Order::Declared => self.names.spell_type(scope, absolute),
            Order::Normalized => absolute.to_owned(),
        }
    }

    fn enumeration(&mut self, declared: &EnumDescriptorProto) {
        self.open(Section::Types, &format!("enum {}", declared.name()));
        let ranges = declared.reserved_range.iter().map(|range| [range.start(), range.end()]);
        self.reserved(ranges.collect(), i32::MAX, &declared.reserved_name);
        self.options(options_of!(declared));

        let mut values: Vec<_> = declared.value.iter().collect();
        if self.order == Order::Normalized {
            // The first value is the default, and the first of aliases names their number.
            values[1..].sort_by_key(|value| value.number());
        }
        for value in values {
            let options = self.brackets(options_of!(value));
            self.line(Section::Fields, &format!("{} = {}{options};", value.name(), value.number()));
        }
        self.close(Section::Types);
    }

    fn service(&mut self, package: &str, service: &ServiceDescriptorProto) {
        let scope = join(package, service.name());
        self.open(Section::Services, &format!("service {}", service.name()));
        self.options(options_of!(service));

        for method in &service.method {
            let stream = |is_streaming: bool| if is_streaming { "stream " } else { "" };
            let input = stream(method.client_streaming()).to_owned()
                + &self.type_name(&scope, method.input_type());
            let output = stream(method.server_streaming()).to_owned()
                + &self.type_name(&scope, method.output_type());
            let head = format!("rpc {} ({input}) returns ({output})", method.name());

            let options = options_of!(method);
            if options.is_empty() {
                self.line(Section::Fields, &format!("{head};"));
            } else {
                self.open(Section::Fields, &head);
                self.options(options);
                self.close(Section::Fields);
            }
        }
        self.close(Section::Services);
    }

    /// Each range is its first and its last number.
    fn reserved(&mut self, mut ranges: Vec<[i32; 2]>, number_max: i32, names: &[String]) {
        if self.order == Order::Normalized {
            ranges.sort_unstable();
        }
        let ranges: Vec<String> = ranges.into_iter().map(|range| span(range, number_max)).collect();
        let names =
            self.sorted(names.iter().map(|name| quote(name.as_bytes())).collect(), &|name| name);

        for list in [ranges, names].iter().filter(|list| !list.is_empty()) {
            self.line(Section::Reserved, &format!("reserved {};", list.join(", ")));
        }
    }

    fn options(&mut self, statements: Vec<String>) {
        for statement in self.sorted(statements, &option_name) {
            self.line(Section::Options, &format!("option {statement};"));
        }
    }

    fn brackets(&self, statements: Vec<String>) -> String {
        match &self.sorted(statements, &option_name)[..] {
            [] => String::new(),
            [only] => format!(" [{only}]"),
            several => format!(" [\n  {}\n]", several.join(",\n").replace('\n', "\n  ")),
        }
    }

    /// The sort is stable, so the values of a repeated option keep their order.
    fn sorted(&self, mut lines: Vec<String>, key: &dyn Fn(&str) -> &str) -> Vec<String> {
        if self.order == Order::Normalized {
            lines.sort_by(|a, b| key(a).cmp(key(b)));
        }
        lines
    }

    fn open(&mut self, section: Section, head: &str) {
        self.line(section, &format!("{head} {{"));
        self.depth += 1;
        self.section = None;
    }

    fn close(&mut self, section: Section) {
        self.depth -= 1;
        if self.section.replace(section).is_some() {
            self.line(section, "}");
        } else {
            self.text.pop();
            self.text.push_str("}\n");
        }
    }

    fn line(&mut self, section: Section, text: &str) {
        if self.section.replace(section).is_some_and(|previous| previous != section) {
            self.text.push('\n');
        }
        for line in text.split('\n') {
            self.text.extend(std::iter::repeat_n("  ", self.depth));
            self.text.push_str(line);
            self.text.push('\n');
        }
    }
}

/// With `default` and `json_name`, which are written as options and are none.
fn field_options(field: &FieldDescriptorProto) -> Vec<String> {
    let mut statements = Vec::new();
    if let Some(default) = &field.default_value {
        statements.push(match field.r#type() {
            Type::String => format!("default = {}", quote(default.as_bytes())),
            Type::Bytes => format!("default = \"{default}\""),
            _ => format!("default = {default}"),
        });
    }
    if let Some(name) = field.json_name.as_ref().filter(|name| **name != lower_camel(field.name()))
    {
        statements.push(format!("json_name = {}", quote(name.as_bytes())));
    }
    statements.extend(options_of!(field));
    statements
}

fn option_name(statement: &str) -> &str {
    statement.split(' ').next().unwrap_or_default().trim_start_matches('(')
}

fn span([first, last]: [i32; 2], number_max: i32) -> String {
    if first == last {
        first.to_string()
    } else if last >= number_max {
        format!("{first} to max")
    } else {
        format!("{first} to {last}")
    }
}
