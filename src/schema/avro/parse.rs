//! Reads the text of a schema and of its references. It accepts what Java's parser accepts, and drops what that drops.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use md5::{Digest, Md5};

use super::defaults;
use super::logical::Logical;
use super::types::{
    Definition, Enum, Field, Kind, Name, PRIMITIVES, Record, Schema, Type, TypeId, json_string,
    primitive,
};
use crate::json::{Comments, Json};
use crate::model::{DEPTH_MAX, Import, Invalid, Strictness, checked_text, quoted};

/// Of a name, a namespace, a symbol or an alias. It bounds what comparing two of them costs.
pub(super) const NAME_BYTES_MAX: usize = 512;

/// Of the types that are used and not yet defined. Each holds a message with its path.
const AWAITED_MAX: usize = 1_000;

const TYPE_MEMBERS: [&str; 10] =
    ["type", "name", "namespace", "doc", "aliases", "fields", "symbols", "items", "values", "size"];
const FIELD_MEMBERS: [&str; 6] = ["name", "type", "doc", "default", "order", "aliases"];

pub(super) fn parse(
    text: &str,
    imports: &[Import],
    strictness: Strictness,
) -> Result<Schema, Invalid> {
    let schema = Schema {
        types: PRIMITIVES.into_iter().map(Type::plain).collect(),
        names: BTreeMap::new(),
        root: TypeId(0),
        imported_end: TypeId(0),
        wrong_default: None,
        size_bytes: 0,
    };
    let mut parser = Parser {
        schema,
        strictness,
        text_strictness: Strictness::Stored,
        path: Vec::new(),
        open_records: Vec::new(),
        awaited: BTreeMap::new(),
        has_forward_uses: false,
        unchecked_defaults: Vec::new(),
    };

    for import in imports {
        parser.text(&import.text).map_err(|error| {
            Invalid(format!("in the reference {}: {error}", quoted(&import.name)))
        })?;
    }
    parser.text_strictness = strictness;
    parser.text(text)?;
    parser.schema.wrong_default = parser.first_wrong_default();

    let mut schema = parser.schema;
    let is_rearranged = !imports.is_empty() || parser.has_forward_uses;
    if is_rearranged && !is_shallow_inline(&schema, schema.root, 0, &mut BTreeSet::new()) {
        return Err(Invalid(format!(
            "with its references written out the schema nests deeper than {DEPTH_MAX} levels: flatten it"
        )));
    }
    schema.size_bytes += schema.types.capacity() * size_of::<Type>();
    Ok(schema)
}

struct Parser {
    schema: Schema,
    strictness: Strictness,
    /// Of the text that is being read. A reference is stored already, also if its user is new.
    text_strictness: Strictness,
    /// The outermost definition and the fields that lead here, for messages.
    path: Vec<String>,
    /// The records whose fields are being read.
    open_records: Vec<TypeId>,
    /// The types that this text has used, and not yet defined.
    awaited: BTreeMap<Name, Awaited>,
    has_forward_uses: bool,
    /// They are checked at the end of the text, when all types are known.
    unchecked_defaults: Vec<FieldDefault>,
}

struct Awaited {
    id: TypeId,
    /// For its first use, if no definition follows.
    error: Invalid,
}

struct FieldDefault {
    /// The records around the field. The last one has it.
    open_records: Vec<TypeId>,
    index: usize,
}

#[derive(Clone, Copy)]
struct Scope<'a> {
    space: &'a Arc<str>,
    /// How many records, arrays and maps are around.
    depth: usize,
}

impl Parser {
    fn text(&mut self, text: &str) -> Result<(), Invalid> {
        let mut json = Json::parse(checked_text(text)?, Comments::Allowed)?;
        defaults::respell_numbers(&mut json);

        // A reference is a version of its own, and its defaults are reported there.
        self.unchecked_defaults.clear();

        self.schema.size_bytes += size_bytes(&json);
        self.schema.imported_end = TypeId(self.schema.types.len());
        self.schema.root = self.any_type(&json, Scope { space: &Arc::from(""), depth: 0 })?;

        if let Some(undefined) = self.awaited.values().min_by_key(|awaited| awaited.id) {
            return Err(undefined.error.clone());
        }
        Ok(())
    }

    fn first_wrong_default(&mut self) -> Option<String> {
        let mut check = defaults::Check::new(&self.schema);
        for FieldDefault { open_records, index } in std::mem::take(&mut self.unchecked_defaults) {
            let owner = &self.schema[*open_records.last().expect("a field is in a record")];
            let Kind::Record(record) = &owner.kind else {
                unreachable!("only records have fields")
            };
            let field = &record.fields[index];

            if let Some(default) = field
                .default
                .as_ref()
                .filter(|default| !check.is_valid(field.type_id, default, &open_records))
            {
                return Some(format!(
                    "{}.{}: the default {} is no value of {}: change it, or remove it",
                    owner.branch_name(),
                    field.name,
                    quoted(&default.compact()),
                    self.schema.describe(field.type_id)
                ));
            }
        }
        None
    }

    fn any_type(&mut self, json: &Json, scope: Scope<'_>) -> Result<TypeId, Invalid> {
        match json {
            Json::String(name) => self.resolve(name, scope),
            Json::Array(branches) => self.union(branches, scope),
            Json::Object(_) => self.object(json, scope),
            _ => Err(self.error("a type must be a name, an object, or an array for a union")),
        }
    }

    /// A name that its namespace lacks may be that of a type of no namespace.
    fn resolve(&mut self, written: &str, scope: Scope<'_>) -> Result<TypeId, Invalid> {
        let found = primitive(written).or_else(|| self.find(written, scope.space));
        let found = found.or_else(|| self.find(written, &Arc::from("")));
        found.map_or_else(|| self.await_definition(written, scope), Ok)
    }

    fn find(&self, written: &str, space: &Arc<str>) -> Option<TypeId> {
        self.schema.names.get(&Name::new(written, space)).copied()
    }

    /// Since Avro 1.12 a type may be used before its definition, which then takes this id.
    fn await_definition(&mut self, written: &str, scope: Scope<'_>) -> Result<TypeId, Invalid> {
        let name = Name::new(written, scope.space);
        if let Some(awaited) = self.awaited.get(&name) {
            return Ok(awaited.id);
        }

        let error = self.error(&format!(
            "the type {} is not defined: define it, or add a reference",
            quoted(written)
        ));
        if self.awaited.len() == AWAITED_MAX {
            return Err(error);
        }

        let id = self.add(placeholder(Definition {
            name: name.clone(),
            doc: None,
            aliases: Vec::new(),
        }));
        self.awaited.insert(name, Awaited { id, error });
        self.has_forward_uses = true;
        Ok(id)
    }

    fn union(&mut self, written: &[Json], scope: Scope<'_>) -> Result<TypeId, Invalid> {
        let mut branches = Vec::with_capacity(written.len());
        let mut names = BTreeSet::new();
        for branch in written {
            if matches!(branch, Json::Array(_)) {
                return Err(self.error("a union has a union as a branch: merge the two"));
            }

            let id = self.any_type(branch, scope)?;
            let name = self.schema[id].branch_name();
            if let Some(name) = names.replace(name) {
                return Err(self.error(&format!("a union has {} twice: remove one", quoted(&name))));
            }
            branches.push(id);
        }
        Ok(self.add(Type::plain(Kind::Union(branches))))
    }

    fn object(&mut self, json: &Json, scope: Scope<'_>) -> Result<TypeId, Invalid> {
        let word = self.required_text(json, "type")?;
        let kind = match word {
            "record" | "error" | "enum" | "fixed" => return self.named(json, word, scope),
            "array" => Kind::Array(self.element(json, "items", scope)?),
            "map" => Kind::Map(self.element(json, "values", scope)?),
            _ => match PRIMITIVES.into_iter().find(|kind| kind.word() == word) {
                Some(kind) => kind,
                // For `{"type": "Name"}`, Java looks only in the enclosing namespace.
                None => {
                    let found = self.find(word, scope.space);
                    return found.map_or_else(|| self.await_definition(word, scope), Ok);
                }
            },
        };

        let properties = properties(json, &TYPE_MEMBERS);
        let logical = Logical::of(&kind, json);
        Ok(self.add(Type { kind, logical, definition: None, properties }))
    }

    fn element(&mut self, json: &Json, member: &str, scope: Scope<'_>) -> Result<TypeId, Invalid> {
        let depth = self.deeper(scope)?;
        let element = self.required(json, member)?;
        self.any_type(element, Scope { depth, ..scope })
    }

    fn named(&mut self, json: &Json, word: &str, scope: Scope<'_>) -> Result<TypeId, Invalid> {
        let definition = self.definition(json, scope)?;
        let space = Arc::clone(&definition.name.space);
        let is_outermost = self.path.is_empty();
        if is_outermost {
            self.path.push(definition.name.simple.clone());
        }

        // The name is known before the fields are read, because they may use it.
        let id = self.declare(definition)?;
        let mut properties = properties(json, &TYPE_MEMBERS);
        let kind = match word {
            "enum" => {
                properties.retain(|(name, _)| name != "default");
                Kind::Enum(Box::new(self.enumeration(json)?))
            }
            "fixed" => Kind::Fixed(self.fixed_size(json)?),
            _ => {
                let depth = self.deeper(scope)?;
                self.open_records.push(id);
                let record = self.record(json, Scope { space: &space, depth })?;
                self.open_records.pop();
                Kind::Record(Box::new(Record { is_error: word == "error", ..record }))
            }
        };

        let declared = &mut self.schema.types[id.0];
        declared.logical = Logical::of(&kind, json);
        declared.kind = kind;
        declared.properties = properties;
        if is_outermost {
            self.path.pop();
        }
        Ok(id)
    }

    fn definition(&self, json: &Json, scope: Scope<'_>) -> Result<Definition, Invalid> {
        let space = optional_text(json, "namespace").map_or_else(|| scope.space.clone(), Arc::from);
        let name = self.name(self.required_text(json, "name")?, &space)?;
        if name.space.is_empty() && primitive(&name.simple).is_some() {
            return Err(self.error(&format!("{name} is the name of a primitive type: rename it")));
        }

        let mut aliases = Vec::new();
        let mut known = BTreeSet::new();
        for written in self.aliases(json)? {
            let alias = self.name(written, &name.space)?;
            if known.insert(alias.clone()) {
                aliases.push(alias);
            }
        }
        Ok(Definition { name, doc: optional_text(json, "doc").map(str::to_owned), aliases })
    }

    fn declare(&mut self, definition: Definition) -> Result<TypeId, Invalid> {
        let name = definition.name.clone();
        if let Some(earlier) = self.schema.names.get(&name) {
            // Java repeats the definition of a type that is nested in a reference, and registries have stored that.
            let is_imported = *earlier < self.schema.imported_end;
            if !is_imported || self.strictness == Strictness::New {
                let place = if is_imported { "in a reference already" } else { "twice" };
                return Err(self.error(&format!(
                    "the type {name} is defined {place}: define it once, and then use its name"
                )));
            }
        }

        let id = match self.awaited.remove(&name) {
            Some(Awaited { id, .. }) => {
                self.schema.types[id.0] = placeholder(definition);
                id
            }
            None => self.add(placeholder(definition)),
        };
        self.schema.names.insert(name, id);
        Ok(id)
    }

    fn record(&mut self, json: &Json, scope: Scope<'_>) -> Result<Record, Invalid> {
        let mut record = Record::default();
        for written in self.required_array(json, "fields")? {
            let name = self.required_text(written, "name")?;
            self.check_identifier(name)?;

            self.path.push(name.to_owned());
            if record.places.insert(name.to_owned(), record.fields.len()).is_some() {
                return Err(self.error("the record has two fields of this name: rename one"));
            }
            let type_id = self.any_type(self.required(written, "type")?, scope)?;
            let field = self.field(written, name, type_id)?;
            self.path.pop();

            if field.default.is_some() {
                let open_records = self.open_records.clone();
                self.unchecked_defaults
                    .push(FieldDefault { open_records, index: record.fields.len() });
            }
            record.required_count += usize::from(field.default.is_none());
            record.fields.push(field);
        }

        let digest = record
            .places
            .keys()
            .fold(Md5::new(), |digest, name| digest.chain_update(name).chain_update([0]));
        record.names_digest = digest.finalize().into();
        Ok(record)
    }

    fn field(&self, json: &Json, name: &str, type_id: TypeId) -> Result<Field, Invalid> {
        let order = json.get("order").map(|order| order.as_str().unwrap_or_default());
        let order = match order.map(str::to_ascii_lowercase).as_deref() {
            None | Some("ascending") => None,
            Some("descending") => Some("descending"),
            Some("ignore") => Some("ignore"),
            Some(_) => return Err(self.error("\"order\" must be ascending, descending or ignore")),
        };

        let kind = &self.schema[type_id].kind;
        let default = json.get("default").map(|written| defaults::of_field(kind, written));

        Ok(Field {
            name: name.to_owned(),
            json_key: json_string(name) + ":",
            type_id,
            doc: optional_text(json, "doc").map(str::to_owned),
            default,
            order,
            aliases: self.aliases(json)?.into_iter().map(str::to_owned).collect(),
            properties: properties(json, &FIELD_MEMBERS),
        })
    }

    fn enumeration(&self, json: &Json) -> Result<Enum, Invalid> {
        let mut symbols = Vec::new();
        let mut places = BTreeMap::new();
        for written in self.required_array(json, "symbols")? {
            let symbol = written.as_str().ok_or_else(|| self.error("a symbol must be a string"))?;
            self.check_identifier(symbol)?;
            if places.insert(symbol.to_owned(), symbols.len()).is_some() {
                let symbol = quoted(symbol);
                return Err(self.error(&format!("the symbol {symbol} occurs twice: remove one")));
            }
            symbols.push(symbol.to_owned());
        }

        let default = optional_text(json, "default");
        if let Some(default) = default {
            self.check_length(default)?;
            if self.text_strictness == Strictness::New && !places.contains_key(default) {
                let default = quoted(default);
                return Err(self.error(&format!("the default {default} is no symbol: add it")));
            }
        }
        Ok(Enum { symbols, places, default: default.map(str::to_owned) })
    }

    fn fixed_size(&self, json: &Json) -> Result<usize, Invalid> {
        let size = defaults::integer::<i32>(self.required(json, "size")?);
        size.and_then(|size| usize::try_from(size).ok()).ok_or_else(|| {
            self.error(&format!("\"size\" must be an integer from 0 to {}", i32::MAX))
        })
    }

    /// In their order, each once.
    fn aliases<'a>(&self, json: &'a Json) -> Result<Vec<&'a str>, Invalid> {
        if json.get("aliases").is_none() {
            return Ok(Vec::new());
        }

        let mut aliases = Vec::new();
        let mut known = BTreeSet::new();
        for written in self.required_array(json, "aliases")? {
            let alias = written.as_str().ok_or_else(|| self.error("an alias must be a string"))?;
            self.check_length(alias)?;
            if known.insert(alias) {
                aliases.push(alias);
            }
        }
        Ok(aliases)
    }

    /// Java does not check the characters of a namespace.
    fn name(&self, written: &str, space: &Arc<str>) -> Result<Name, Invalid> {
        let name = Name::new(written, space);
        self.check_length(&name.space)?;
        self.check_identifier(&name.simple)?;
        Ok(name)
    }

    /// Java takes the letters of all scripts, but only those that fit one unit of UTF-16.
    fn check_identifier(&self, name: &str) -> Result<(), Invalid> {
        self.check_length(name)?;

        let is_start = |letter: char| letter == '_' || letter.is_alphabetic();
        let is_part =
            |letter: char| letter.len_utf16() == 1 && (letter == '_' || letter.is_alphanumeric());
        let is_valid = name.starts_with(is_start) && name.chars().all(is_part);
        if !is_valid && self.text_strictness == Strictness::New {
            return Err(self.error(&format!(
                "{} is no valid name: use letters, digits and _, and begin with no digit",
                quoted(name)
            )));
        }
        Ok(())
    }

    fn check_length(&self, name: &str) -> Result<(), Invalid> {
        if name.len() > NAME_BYTES_MAX {
            return Err(self.error(&format!(
                "the name {} has {} bytes, and the limit is {NAME_BYTES_MAX}: shorten it",
                quoted(name),
                name.len()
            )));
        }
        Ok(())
    }

    fn deeper(&self, scope: Scope<'_>) -> Result<usize, Invalid> {
        if scope.depth == DEPTH_MAX {
            return Err(
                self.error(&format!("types nest deeper than {DEPTH_MAX} levels: flatten them"))
            );
        }
        Ok(scope.depth + 1)
    }

    fn required<'a>(&self, json: &'a Json, member: &str) -> Result<&'a Json, Invalid> {
        json.get(member).ok_or_else(|| self.error(&format!("\"{member}\" is missing: add it")))
    }

    fn required_text<'a>(&self, json: &'a Json, member: &str) -> Result<&'a str, Invalid> {
        let text = self.required(json, member)?.as_str();
        text.ok_or_else(|| self.error(&format!("\"{member}\" must be a string")))
    }

    fn required_array<'a>(&self, json: &'a Json, member: &str) -> Result<&'a [Json], Invalid> {
        match self.required(json, member)? {
            Json::Array(items) => Ok(items),
            _ => Err(self.error(&format!("\"{member}\" must be an array"))),
        }
    }

    fn add(&mut self, added: Type) -> TypeId {
        self.schema.types.push(added);
        TypeId(self.schema.types.len() - 1)
    }

    fn error(&self, what: &str) -> Invalid {
        if self.path.is_empty() {
            return Invalid(what.to_owned());
        }
        Invalid(format!("{}: {what}", self.path.join(".")))
    }
}

/// Whether the schema stays within the limit when each named type is defined at its first use. The printer relies on
/// this, and walks in the same order.
fn is_shallow_inline<'a>(
    schema: &'a Schema,
    id: TypeId,
    depth: usize,
    defined: &mut BTreeSet<&'a Name>,
) -> bool {
    if schema[id].name().is_some_and(|name| !defined.insert(name)) {
        return true;
    }

    let mut is_shallow = |inner, depth| is_shallow_inline(schema, inner, depth, defined);
    match &schema[id].kind {
        Kind::Array(_) | Kind::Map(_) | Kind::Record(_) if depth == DEPTH_MAX => false,
        Kind::Array(element) | Kind::Map(element) => is_shallow(*element, depth + 1),
        Kind::Record(record) => {
            record.fields.iter().all(|field| is_shallow(field.type_id, depth + 1))
        }
        Kind::Union(branches) => branches.iter().all(|branch| is_shallow(*branch, depth)),
        _ => true,
    }
}

/// A named type whose content is not read yet.
fn placeholder(definition: Definition) -> Type {
    Type { definition: Some(Box::new(definition)), ..Type::plain(Kind::Record(Box::default())) }
}

/// Java ignores a member of another type.
fn optional_text<'a>(json: &'a Json, member: &str) -> Option<&'a str> {
    json.get(member).and_then(Json::as_str)
}

fn properties(json: &Json, reserved: &[&str]) -> Vec<(String, Json)> {
    let Json::Object(members) = json else { return Vec::new() };
    members.iter().filter(|(name, _)| !reserved.contains(&name.as_str())).cloned().collect()
}

/// The definitions, fields and properties of a text take about as much memory as twice its JSON.
fn size_bytes(json: &Json) -> usize {
    let content = match json {
        Json::Null | Json::Bool(_) => 0,
        Json::Number(text) | Json::String(text) => 2 * text.len(),
        Json::Array(items) => items.iter().map(size_bytes).sum(),
        Json::Object(members) => {
            members.iter().map(|(name, value)| 2 * name.len() + size_bytes(value)).sum()
        }
    };
    2 * size_of::<Json>() + content
}
