//! Writes a schema as Java does. It differs only where Java's text would be another schema, or none.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::defaults;
use super::logical::Logical;
use super::types::{Definition, Field, Kind, Name, Record, Schema, Type, TypeId, json_string};
use crate::json::Json;
use crate::model::{DEPTH_MAX, Form};

/// A type with one of these names is always used by its full name.
const TYPE_WORDS: [&str; 14] = [
    "null", "boolean", "int", "long", "float", "double", "bytes", "string", "array", "map",
    "union", "record", "enum", "fixed",
];

pub(super) fn text(schema: &Schema, form: Form) -> String {
    let mut printer = Printer {
        schema,
        form,
        defaults: defaults::Check::new(schema),
        defined: BTreeSet::new(),
        record_depth: 0,
        text: String::new(),
    };
    printer.any_type(schema.root, &Arc::from(""));
    printer.text
}

struct Printer<'a> {
    schema: &'a Schema,
    form: Form,
    defaults: defaults::Check<'a>,
    defined: BTreeSet<&'a Name>,
    record_depth: usize,
    text: String,
}

impl<'a> Printer<'a> {
    fn any_type(&mut self, id: TypeId, space: &Arc<str>) {
        let printed = &self.schema[id];
        match (&printed.kind, &printed.definition) {
            (_, Some(definition)) if self.is_known(id) => self.reference(&definition.name, space),
            (_, Some(definition)) => self.definition(printed, definition, space),
            (Kind::Union(branches), None) => {
                self.list(branches, |printer, branch| printer.any_type(*branch, space));
            }
            (kind @ (Kind::Array(element) | Kind::Map(element)), None) => {
                self.open("type", kind.word());
                self.key(if matches!(kind, Kind::Array(_)) { "items" } else { "values" });
                self.any_type(*element, space);
                self.properties(&printed.properties, &[]);
                self.text.push('}');
            }
            (kind, None) if printed.properties.is_empty() => self.string(kind.word()),
            (kind, None) => {
                self.open("type", kind.word());
                self.properties(&printed.properties, leading_properties(printed));
                self.text.push('}');
            }
        }
    }

    /// Whether a parser of the text knows the named type at this point.
    fn is_known(&self, id: TypeId) -> bool {
        let is_inline = matches!(self.form, Form::Resolved | Form::ResolvedNormalized);
        let is_defined = self.schema[id].name().is_some_and(|name| self.defined.contains(name));
        is_defined || (id < self.schema.imported_end && !is_inline)
    }

    fn reference(&mut self, name: &Name, space: &Arc<str>) {
        // Without a dot, a name of no namespace would mean its namesake in the enclosing one.
        if name.space.is_empty() && !space.is_empty() {
            let namesake = self.schema.names.get(&Name::new(&name.simple, space));
            if namesake.is_some_and(|id| self.is_known(*id)) {
                return self.string(&format!(".{name}"));
            }
        }
        self.qualified(name, space);
    }

    fn qualified(&mut self, name: &Name, space: &Arc<str>) {
        if name.space == *space && !TYPE_WORDS.contains(&name.simple.as_str()) {
            self.string(&name.simple);
        } else {
            self.string(&name.to_string());
        }
    }

    fn definition(&mut self, printed: &'a Type, definition: &'a Definition, space: &Arc<str>) {
        let name = &definition.name;
        self.defined.insert(name);

        let is_error = matches!(&printed.kind, Kind::Record(record) if record.is_error);
        let word = if is_error && !self.is_normalized() { "error" } else { printed.kind.word() };
        self.open("type", word);
        self.member("name", Some(&name.simple));
        self.member("namespace", (name.space != *space).then_some(&*name.space));
        let doc = definition.doc.as_deref();
        self.member("doc", doc.filter(|doc| !(doc.is_empty() && self.is_normalized())));

        match &printed.kind {
            Kind::Record(record) => self.fields(record, &name.space),
            Kind::Enum(enumeration) => {
                self.key("symbols");
                self.list(&enumeration.symbols, |printer, symbol| printer.string(symbol));
                self.member("default", enumeration.default.as_deref());
            }
            Kind::Fixed(size) => {
                self.key("size");
                self.text.push_str(&size.to_string());
            }
            _ => unreachable!("only records, enums and fixed have a definition"),
        }
        self.properties(&printed.properties, leading_properties(printed));

        let mut aliases: Vec<&Name> = definition.aliases.iter().collect();
        if self.is_normalized() {
            aliases.sort_by(|a, b| compare_full_names(a, b));
        }
        if !aliases.is_empty() {
            self.key("aliases");
            self.list(aliases, |printer, alias| printer.qualified(alias, &name.space));
        }
        self.text.push('}');
    }

    fn fields(&mut self, record: &Record, space: &Arc<str>) {
        assert!(self.record_depth < DEPTH_MAX, "the parser bounds the nesting of definitions");
        self.key("fields");
        self.text.push('[');

        self.record_depth += 1;
        for (place, field) in record.fields.iter().enumerate() {
            if place > 0 {
                self.text.push(',');
            }
            self.break_line();
            self.field(field, space);
        }
        self.record_depth -= 1;

        if !record.fields.is_empty() {
            self.break_line();
        }
        self.text.push(']');
    }

    fn field(&mut self, field: &Field, space: &Arc<str>) {
        self.open("name", &field.name);
        self.key("type");
        self.any_type(field.type_id, space);
        self.member("doc", field.doc.as_deref());

        if let Some(default) = &field.default {
            let text = if self.is_normalized() {
                defaults::normalized(&mut self.defaults, field.type_id, default).compact()
            } else {
                default.compact()
            };
            self.key("default");
            self.text.push_str(&text);
        }
        self.member("order", field.order);

        let mut aliases: Vec<&String> = field.aliases.iter().collect();
        if self.is_normalized() {
            aliases.sort();
        }
        if !aliases.is_empty() {
            self.key("aliases");
            self.list(aliases, |printer, alias| printer.string(alias));
        }
        self.properties(&field.properties, &[]);
        self.text.push('}');
    }

    /// In a normalised text `leading` come first, and the others follow by name.
    fn properties(&mut self, properties: &[(String, Json)], leading: &[&str]) {
        let mut properties = properties.to_vec();
        if self.is_normalized() {
            let rank =
                |name: &str| leading.iter().position(|own| *own == name).unwrap_or(usize::MAX);
            properties.sort_by(|(a, _), (b, _)| rank(a).cmp(&rank(b)).then_with(|| a.cmp(b)));
            properties.iter_mut().for_each(|(_, value)| value.sort());
        }

        for (name, value) in properties {
            self.key(&name);
            self.text.push_str(&value.compact());
        }
    }

    fn is_normalized(&self) -> bool {
        matches!(self.form, Form::Normalized | Form::ResolvedNormalized)
    }

    fn list<T>(&mut self, items: impl IntoIterator<Item = T>, print: impl Fn(&mut Self, T)) {
        self.text.push('[');
        for (place, item) in items.into_iter().enumerate() {
            if place > 0 {
                self.text.push(',');
            }
            print(self, item);
        }
        self.text.push(']');
    }

    /// Begins an object with its first member.
    fn open(&mut self, name: &str, value: &str) {
        self.text.push('{');
        self.string(name);
        self.text.push(':');
        self.string(value);
    }

    fn member(&mut self, name: &str, value: Option<&str>) {
        if let Some(value) = value {
            self.key(name);
            self.string(value);
        }
    }

    fn key(&mut self, name: &str) {
        self.text.push(',');
        self.string(name);
        self.text.push(':');
    }

    fn string(&mut self, text: &str) {
        self.text.push_str(&json_string(text));
    }

    fn break_line(&mut self) {
        if self.form == Form::Pretty {
            self.text.push('\n');
            self.text.extend(std::iter::repeat_n("  ", self.record_depth));
        }
    }
}

/// The properties of a logical type that Java's Avro 1.11 knows. It takes `uuid` on any type.
fn leading_properties(printed: &Type) -> &'static [&'static str] {
    let is_uuid =
        |(name, value): &(String, Json)| name == "logicalType" && value.as_str() == Some("uuid");
    match printed.logical {
        _ if matches!(printed.kind, Kind::Record(_) | Kind::Enum(_)) => &[],
        Some(Logical::Decimal(decimal)) if decimal.scale == 0 => &["logicalType", "precision"],
        Some(Logical::Decimal(_)) => &["logicalType", "precision", "scale"],
        Some(Logical::Temporal(temporal)) if !temporal.has_nanoseconds() => &["logicalType"],
        _ if printed.properties.iter().any(is_uuid) => &["logicalType"],
        _ => &[],
    }
}

/// Most aliases share one namespace, which then need not be copied.
fn compare_full_names(a: &Name, b: &Name) -> std::cmp::Ordering {
    if a.space == b.space { a.simple.cmp(&b.simple) } else { a.to_string().cmp(&b.to_string()) }
}
