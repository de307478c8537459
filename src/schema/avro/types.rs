//! A parsed schema. Its types lie in one list and refer to each other by place, so a cycle needs no pointer, and
//! dropping a long chain of them does not recurse.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Index;
use std::sync::Arc;

use super::logical::Logical;
use crate::json::Json;

/// A path in a message shows its root, and this many fields at its end.
pub(super) const PATH_FIELDS_MAX: usize = 16;

/// The first types of each schema. All uses without properties share them.
pub(super) const PRIMITIVES: [Kind; 8] = [
    Kind::Null,
    Kind::Boolean,
    Kind::Int,
    Kind::Long,
    Kind::Float,
    Kind::Double,
    Kind::Bytes,
    Kind::String,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TypeId(pub usize);

#[derive(Debug)]
pub(super) struct Schema {
    pub types: Vec<Type>,
    pub names: BTreeMap<Name, TypeId>,
    pub root: TypeId,
    /// The types before this one come from references.
    pub imported_end: TypeId,
    /// Describes the first default that is no value of its field. Other registries store it, too.
    pub wrong_default: Option<String>,
    pub size_bytes: usize,
}

#[derive(Debug)]
pub(super) struct Type {
    pub kind: Kind,
    pub logical: Option<Logical>,
    /// Of a record, an enum or a fixed.
    pub definition: Option<Box<Definition>>,
    /// The members that Avro does not reserve, `logicalType` among them.
    pub properties: Vec<(String, Json)>,
}

#[derive(Debug)]
pub(super) enum Kind {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Bytes,
    String,
    Array(TypeId),
    Map(TypeId),
    Union(Vec<TypeId>),
    Record(Box<Record>),
    Enum(Box<Enum>),
    Fixed(usize),
}

#[derive(Debug)]
pub(super) struct Definition {
    pub name: Name,
    pub doc: Option<String>,
    pub aliases: Vec<Name>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Name {
    pub simple: String,
    /// Empty for none. The names that inherit it share it.
    pub space: Arc<str>,
}

#[derive(Debug, Default)]
pub(super) struct Record {
    /// It was written as `"type": "error"`.
    pub is_error: bool,
    pub fields: Vec<Field>,
    pub places: BTreeMap<String, usize>,
    /// How many fields have no default.
    pub required_count: usize,
    /// Records with the same names of fields, in any order, have the same one.
    pub names_digest: [u8; 16],
}

#[derive(Debug)]
pub(super) struct Field {
    pub name: String,
    /// `"name":`, ready for the decoder to copy.
    pub json_key: String,
    pub type_id: TypeId,
    pub doc: Option<String>,
    pub default: Option<Json>,
    /// Unless it is ascending.
    pub order: Option<&'static str>,
    pub aliases: Vec<String>,
    pub properties: Vec<(String, Json)>,
}

#[derive(Debug)]
pub(super) struct Enum {
    pub symbols: Vec<String>,
    pub places: BTreeMap<String, usize>,
    pub default: Option<String>,
}

impl Schema {
    /// Such as `Order.items.price`, for fields that are given from the inside out.
    pub fn path<'a>(&'a self, fields_outwards: impl Iterator<Item = &'a str>) -> String {
        let root = &self[self.root];
        let mut parts: Vec<&str> = fields_outwards.take(PATH_FIELDS_MAX + 1).collect();
        if let Some(outermost) = parts.get_mut(PATH_FIELDS_MAX) {
            *outermost = "…";
        }

        parts.push(root.name().map_or(root.kind.word(), |name| &name.simple));
        parts.reverse();
        // The key of a map may be any text, and a message is one line.
        parts.join(".").replace(char::is_control, "\u{fffd}")
    }

    /// Confluent's serializers write a value of the schema `"bytes"` without its length.
    pub fn is_bare_bytes(&self) -> bool {
        matches!(self[self.root].kind, Kind::Bytes)
    }

    /// For a message: `long`, `record shop.Order`, `[null, string]`.
    pub fn describe(&self, id: TypeId) -> String {
        const BRANCHES_MAX: usize = 8;
        let described = &self[id];
        match (&described.kind, described.name()) {
            (Kind::Union(branches), _) => {
                let shown = branches.iter().take(BRANCHES_MAX);
                let names: Vec<String> = shown.map(|branch| self[*branch].branch_name()).collect();
                let rest = if branches.len() > BRANCHES_MAX { ", …" } else { "" };
                format!("[{}{rest}]", names.join(", "))
            }
            (kind, Some(name)) => format!("{} {name}", kind.word()),
            (kind, None) => kind.word().to_owned(),
        }
    }
}

impl Index<TypeId> for Schema {
    type Output = Type;

    fn index(&self, id: TypeId) -> &Type {
        &self.types[id.0]
    }
}

impl Type {
    pub fn plain(kind: Kind) -> Type {
        Type { kind, logical: None, definition: None, properties: Vec::new() }
    }

    pub fn name(&self) -> Option<&Name> {
        self.definition.as_ref().map(|definition| &definition.name)
    }

    /// What distinguishes it from the other branches of a union.
    pub fn branch_name(&self) -> String {
        self.name().map_or_else(|| self.kind.word().to_owned(), ToString::to_string)
    }
}

impl Kind {
    pub fn word(&self) -> &'static str {
        match self {
            Kind::Null => "null",
            Kind::Boolean => "boolean",
            Kind::Int => "int",
            Kind::Long => "long",
            Kind::Float => "float",
            Kind::Double => "double",
            Kind::Bytes => "bytes",
            Kind::String => "string",
            Kind::Array(_) => "array",
            Kind::Map(_) => "map",
            Kind::Union(_) => "union",
            Kind::Record(_) => "record",
            Kind::Enum(_) => "enum",
            Kind::Fixed(_) => "fixed",
        }
    }
}

impl Record {
    pub fn field(&self, name: &str) -> Option<&Field> {
        self.places.get(name).map(|place| &self.fields[*place])
    }
}

impl Name {
    /// A dotted name brings its own namespace.
    pub fn new(written: &str, space: &Arc<str>) -> Name {
        match written.rsplit_once('.') {
            Some((own, simple)) => Name { simple: simple.to_owned(), space: own.into() },
            None => Name { simple: written.to_owned(), space: Arc::clone(space) },
        }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let dot = if self.space.is_empty() { "" } else { "." };
        write!(f, "{}{dot}{}", self.space, self.simple)
    }
}

pub(super) fn primitive(word: &str) -> Option<TypeId> {
    const WORDS: [&str; PRIMITIVES.len()] =
        ["null", "boolean", "int", "long", "float", "double", "bytes", "string"];
    WORDS.iter().position(|own| *own == word).map(TypeId)
}

/// The text as a JSON string.
pub(super) fn json_string(text: &str) -> String {
    Json::String(text.to_owned()).compact()
}
