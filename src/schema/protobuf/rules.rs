//! The rules of the language that neither the parser nor the linker checks. Only a new schema must pass them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
};

use super::names::{self, Declared, entry_name, join, lower_camel, within};
use super::types::{Types, is_map_entry, is_number};
use crate::model::{Invalid, quoted};

struct Rules<'a> {
    types: &'a Types,
    is_proto3: bool,
}

/// The numbers and names that the members of a message or an enum must not have.
struct Reserved<'a> {
    /// Sorted, without overlaps.
    ranges: Vec<Range<i64>>,
    names: BTreeSet<&'a str>,
}

pub(super) fn check(file: &FileDescriptorProto, types: &Types) -> Result<(), Invalid> {
    let rules = Rules { types, is_proto3: file.syntax() == "proto3" };
    rules.scope(file.package(), &file.extension, &file.enum_type)?;
    check_entries(file.package(), &file.message_type, &[])?;

    for Declared { name, message, .. } in names::messages(file) {
        rules.scope(&name, &message.extension, &message.enum_type)?;
        rules.message(&name, message)?;
        check_entries(&name, &message.nested_type, &message.field)?;
    }
    Ok(())
}

fn require(holds: bool, path: &str, problem: &str) -> Result<(), Invalid> {
    if holds { Ok(()) } else { Err(Invalid(format!("{path}: {problem}"))) }
}

impl Rules<'_> {
    fn scope(
        &self,
        scope: &str,
        extensions: &[FieldDescriptorProto],
        enums: &[EnumDescriptorProto],
    ) -> Result<(), Invalid> {
        for extension in extensions {
            let path = join(scope, extension.name());
            self.field(scope, extension)?;

            let extendee = extension.extendee();
            let is_option =
                extendee.starts_with(".google.protobuf.") && extendee.ends_with("Options");
            require(
                is_option || !self.is_proto3,
                &path,
                "proto3 only extends options; use a field or proto2",
            )?;

            let owner = self
                .types
                .message(extendee)
                .and_then(|message| message.field(extension.number() as u32));
            let is_owner = owner.is_some_and(|field| field.extension_name() == Some(&path));
            require(is_owner, &path, "another extension has its number; choose a free one")?;

            let is_default = extension
                .json_name
                .as_ref()
                .is_none_or(|name| *name == lower_camel(extension.name()));
            require(is_default, &path, "an extension has no json_name; remove it")?;
        }
        enums
            .iter()
            .try_for_each(|declared| self.enumeration(&join(scope, declared.name()), declared))
    }

    fn message(&self, name: &str, message: &DescriptorProto) -> Result<(), Invalid> {
        let has_ranges = !message.extension_range.is_empty();
        require(
            !has_ranges || !self.is_proto3,
            name,
            "proto3 has no extension ranges; use Any or proto2",
        )?;

        let reserved =
            message.reserved_range.iter().map(|range| range.start().into()..range.end().into());
        let extensions =
            message.extension_range.iter().map(|range| range.start().into()..range.end().into());
        let reserved =
            Reserved::new(name, reserved.chain(extensions).collect(), &message.reserved_name)?;

        let mut json_names = BTreeSet::new();
        let mut default_json_names = BTreeSet::new();
        for field in &message.field {
            let path = join(name, field.name());
            self.field(name, field)?;
            reserved.check(&path, field.name(), field.number())?;

            let default = lower_camel(field.name());
            let own = field.json_name.clone().unwrap_or_else(|| default.clone());
            let is_unique = json_names.insert(own) && default_json_names.insert(default);
            require(
                is_unique || !self.is_proto3,
                &path,
                "another field has its name in JSON; rename one",
            )?;
        }
        Ok(())
    }

    fn field(&self, scope: &str, field: &FieldDescriptorProto) -> Result<(), Invalid> {
        let path = join(scope, field.name());
        let local_type = within(scope, field.type_name().trim_start_matches('.'));
        let is_repeated = field.label() == Label::Repeated;

        let is_packed = field.options.as_ref().is_some_and(|options| options.packed());
        let can_pack = is_repeated && is_number(field.r#type());
        require(
            can_pack || !is_packed,
            &path,
            "only repeated numbers can be packed; remove the option",
        )?;

        let is_closed =
            self.types.enum_named(field.type_name()).is_some_and(|used| !used.is_proto3);
        let is_allowed = !self.is_proto3 || !is_closed || field.extendee.is_some();
        require(
            is_allowed,
            &path,
            "proto3 cannot use an enum of proto2; declare the enum in proto3",
        )?;

        let message = self.types.message(field.type_name());
        if field.r#type() == Type::Group {
            let is_own = local_type.is_some_and(|name| name.to_ascii_lowercase() == field.name());
            require(
                is_own && message.is_some(),
                &path,
                "a group declares its own type; use a message",
            )?;
        }
        if message.is_some_and(|message| message.is_map_entry) {
            let is_own = local_type == Some(&entry_name(field.name())) && field.extendee.is_none();
            require(
                is_own && is_repeated,
                &path,
                "its type is the entry of another map; write map<key, value>",
            )?;
        }
        Ok(())
    }

    fn enumeration(&self, name: &str, declared: &EnumDescriptorProto) -> Result<(), Invalid> {
        let begins_with_zero = declared.value.first().is_some_and(|value| value.number() == 0);
        require(
            begins_with_zero || !self.is_proto3,
            name,
            "in proto3 the first value is the default; make it 0",
        )?;

        let ranges = declared
            .reserved_range
            .iter()
            .map(|range| range.start().into()..i64::from(range.end()) + 1);
        let reserved = Reserved::new(name, ranges.collect(), &declared.reserved_name)?;

        let allows_aliases = declared.options.as_ref().is_some_and(|options| options.allow_alias());
        let mut numbers = BTreeSet::new();
        for value in &declared.value {
            let path = join(name, value.name());
            reserved.check(&path, value.name(), value.number())?;
            let is_new = numbers.insert(value.number());
            require(
                is_new || allows_aliases,
                &path,
                "another value has its number; change it, or set allow_alias",
            )?;
        }

        let has_aliases = numbers.len() < declared.value.len();
        require(
            has_aliases || !allows_aliases,
            name,
            "it allows aliases and has none; remove allow_alias",
        )
    }
}

/// Each message with the option `map_entry` must be what a field `map<key, value>` would declare.
fn check_entries(
    scope: &str,
    nested: &[DescriptorProto],
    fields: &[FieldDescriptorProto],
) -> Result<(), Invalid> {
    let users: BTreeMap<String, &str> = fields
        .iter()
        .map(|field| (entry_name(field.name()), field.type_name().trim_start_matches('.')))
        .collect();
    for message in nested
        .iter()
        .filter(|message| message.options.as_ref().is_some_and(|options| options.map_entry()))
    {
        let name = join(scope, message.name());
        let is_used = users.get(message.name()) == Some(&name.as_str());
        require(
            is_used && is_map_entry(message),
            &name,
            "it is no entry of a map; write map<key, value>",
        )?;
    }
    Ok(())
}

impl<'a> Reserved<'a> {
    fn new(
        owner: &str,
        mut ranges: Vec<Range<i64>>,
        listed: &'a [String],
    ) -> Result<Self, Invalid> {
        ranges.sort_unstable_by_key(|range| range.start);
        require(
            !ranges.iter().any(Range::is_empty),
            owner,
            "a range ends before it starts; swap its ends",
        )?;
        let overlap = ranges.windows(2).any(|pair| pair[1].start < pair[0].end);
        require(!overlap, owner, "two of its ranges overlap; merge them")?;

        let mut names = BTreeSet::new();
        match listed.iter().find(|name| !names.insert(name.as_str())) {
            Some(twice) => {
                Err(Invalid(format!("{owner}: {} is reserved twice; remove one", quoted(twice))))
            }
            None => Ok(Reserved { ranges, names }),
        }
    }

    fn check(&self, path: &str, name: &str, number: i32) -> Result<(), Invalid> {
        let number = i64::from(number);
        let candidate = self.ranges.get(self.ranges.partition_point(|range| range.end <= number));
        require(
            !candidate.is_some_and(|range| range.contains(&number)),
            path,
            "its number is reserved; change it",
        )?;
        require(!self.names.contains(name), path, "its name is reserved; change it")
    }
}
