//! Reads the subschemas that can be reached from the root into a graph, and checks their keywords.
//!
//! A defect does not end the reading, because a stored schema must be usable with it.

use std::collections::{BTreeMap, BTreeSet};

use boon::Draft;
use serde_json::Value;

use super::graph::{Bound, Constant, Graph, Node, NodeId, Rules, Types};
use super::pattern::{Refusal, Subject};
use super::references::{Document, Index, Place, Target};
use super::{document, number};
use crate::json::{Comments, Json};
use crate::model::{
    DEPTH_MAX, IMPORT_BYTES_MAX, IMPORTS_MAX, Import, Invalid, checked_text, quoted,
};

const SUBSCHEMAS_MAX: usize = 50_000;
/// Of the names and values in a graph. References into values can make it larger than its text.
const GRAPH_BYTES_MAX: usize = 32 << 20;
/// What a name or a value takes beside its text.
const ENTRY_BYTES: usize = 64;

/// What is wrong with a keyword, as the rest of a sentence.
type Problem = String;

struct Reader<'a> {
    index: Index<'a>,
    graph: Graph,
    /// One for each node, also for those that are not read yet.
    sources: Vec<Source<'a>>,
    ids: BTreeMap<*const Value, NodeId>,
    /// The node and the keyword that are being read.
    current: NodeId,
    keyword: &'a str,
}

#[derive(Clone, Copy)]
struct Source<'a> {
    place: Place<'a>,
    origin: Origin<'a>,
    depth: usize,
}

/// How a subschema was first reached.
#[derive(Clone, Copy)]
enum Origin<'a> {
    Reference(&'a str),
    Child { parent: NodeId, keyword: &'a str, token: Token<'a> },
}

#[derive(Clone, Copy)]
enum Token<'a> {
    None,
    Name(&'a str),
    Index(usize),
}

pub(super) fn graph(schema: Json, imports: &[Import]) -> Result<Graph, Invalid> {
    let schema = document::value(schema);
    let documents = documents(imports)?;
    let mut index = Index::new(&schema, &documents);
    let root = index.root();

    let graph = Graph {
        defect: index.defect.take(),
        unsupported: index.unsupported.take(),
        ..Graph::default()
    };
    let mut reader = Reader {
        index,
        graph,
        sources: Vec::new(),
        ids: BTreeMap::new(),
        current: Graph::ROOT,
        keyword: "",
    };
    reader.enqueue(Source { place: root, origin: Origin::Reference("#"), depth: 0 });

    let mut bytes = 0;
    while reader.graph.nodes.len() < reader.sources.len() {
        reader.current = NodeId(reader.graph.nodes.len());
        let node = reader.node();
        bytes += node.bytes;
        if reader.sources.len() > SUBSCHEMAS_MAX || bytes > GRAPH_BYTES_MAX {
            let limits =
                format!("{SUBSCHEMAS_MAX} subschemas or {GRAPH_BYTES_MAX} bytes of memory");
            return Err(Invalid(format!(
                "the schema and its references exceed {limits}: make them smaller"
            )));
        }
        reader.graph.nodes.push(node);
    }
    Ok(reader.graph)
}

fn documents(imports: &[Import]) -> Result<Vec<Document<'_>>, Invalid> {
    let bytes: usize = imports.iter().map(|import| import.text.len()).sum();
    if imports.len() > IMPORTS_MAX || bytes > IMPORT_BYTES_MAX {
        let limits = format!("{IMPORTS_MAX} schemas or {IMPORT_BYTES_MAX} bytes");
        return Err(Invalid(format!("the references exceed {limits}: use fewer")));
    }

    let mut documents = Vec::new();
    for import in imports {
        let json = checked_text(&import.text)
            .and_then(|text| Json::parse(text, Comments::Refused))
            .map_err(|error| {
                Invalid(format!("in the reference {}: {error}", quoted(&import.name)))
            })?;
        documents.push(Document { name: &import.name, value: document::value(json) });
    }
    Ok(documents)
}

impl<'a> Reader<'a> {
    fn node(&mut self) -> Node {
        let source = self.sources[self.current.0];
        let mut node = Node::default();
        match source.place.value {
            value if source.depth > DEPTH_MAX => {
                let problem =
                    format!("nests deeper than {DEPTH_MAX} levels: use definitions and $ref");
                self.refuse(&mut node, "the subschema", value, &problem);
            }
            Value::Bool(true) => {}
            Value::Bool(false) => node.rules.types = Types::NONE,
            Value::Object(members) => {
                // Before 2019-09 a reference hides the keywords beside it.
                let is_reference = self.draft() < Draft::V2019_09 && members.contains_key("$ref");
                for (keyword, value) in
                    members.iter().filter(|(keyword, _)| !is_reference || *keyword == "$ref")
                {
                    self.keyword = keyword;
                    if let Err(problem) = self.read_keyword(&mut node, value) {
                        self.refuse(&mut node, keyword, value, &problem);
                    }
                }
                node.has_default = members.contains_key("default");
                simplify(&mut node);
            }
            value => {
                self.refuse(&mut node, "the subschema", value, "must be an object, true or false")
            }
        }

        node.bytes = bytes(&node);
        node
    }

    fn read_keyword(&mut self, node: &mut Node, value: &'a Value) -> Result<(), Problem> {
        if self.draft() < first_draft(self.keyword) {
            return Ok(());
        }

        let siblings = self.sources[self.current.0].place.value;
        let has_old_tuples = self.draft() < Draft::V2020_12;
        match self.keyword {
            "$ref" | "$dynamicRef" | "$recursiveRef" => self.reference(node, text(value)?)?,
            "allOf" => node.all_of.extend(self.list(value)?),
            "anyOf" | "oneOf" if value.as_array().is_some_and(Vec::is_empty) => {
                return Err("must have at least one subschema".to_owned());
            }
            "anyOf" => node.any_of = self.list(value)?,
            "oneOf" => node.one_of = self.list(value)?,
            "not" => node.not = self.single(value),
            "if" => node.condition = self.single(value),
            "then" if siblings.get("if").is_some() => node.then = self.single(value),
            "else" if siblings.get("if").is_some() => node.otherwise = self.single(value),
            "properties" => node.properties = self.map(value)?,
            "patternProperties" => {
                node.pattern_properties = self.map(value)?;
                node.pattern_properties
                    .keys()
                    .for_each(|source| self.pattern(source, Subject::Names));
            }
            "additionalProperties" => node.additional_properties = self.single(value),
            "unevaluatedProperties" => node.unevaluated_properties = self.single(value),
            "propertyNames" => node.property_names = self.single(value),
            "dependencies" | "dependentRequired" | "dependentSchemas" => {
                self.dependencies(node, value)?
            }
            "prefixItems" => node.prefix_items = self.list(value)?,
            "items" if has_old_tuples && value.is_array() => {
                node.prefix_items = self.list(value)?
            }
            "items" => node.items = self.single(value),
            "additionalItems" if has_old_tuples && siblings["items"].is_array() => {
                node.items = self.single(value)
            }
            "unevaluatedItems" => node.unevaluated_items = self.single(value),
            "contains" => {
                node.contains = self.single(value);
                node.rules.contains_count.min = 1;
            }
            "pattern" => {
                node.rules.pattern = Some(text(value)?.to_owned());
                self.pattern(text(value)?, Subject::Values);
            }
            keyword => read_rule(&mut node.rules, keyword, siblings, self.draft())?,
        }
        Ok(())
    }

    fn reference(&mut self, node: &mut Node, reference: &'a str) -> Result<(), Problem> {
        let from = self.sources[self.current.0].place;
        let mut place = match self.index.resolve(from, reference) {
            Some(Target::Place(place)) => place,
            Some(Target::Metaschema(draft)) => {
                node.rules.metaschema = Some(draft);
                return Ok(());
            }
            // No other document can supply this target, so it is a typo that would admit anything.
            None if reference.starts_with('#') => {
                return Err(format!("names {}, which is not found: correct it", quoted(reference)));
            }
            // Other registries fetch it, or leave that to their clients.
            None => {
                node.rules.opaque.push_str(&format!(
                    "{}:{},",
                    self.keyword,
                    Value::from(reference)
                ));
                self.mark_gap(&format!(
                    "names {}, which is not in the schema and not among the references",
                    quoted(reference)
                ));
                return Ok(());
            }
        };

        if self.keyword != "$ref" {
            place = self.index.resolve_dynamic(place, reference).unwrap_or_else(|| {
                self.mark_unsupported("has several possible targets");
                place
            });
        }
        node.all_of.push(self.enqueue(Source {
            place,
            origin: Origin::Reference(reference),
            depth: 0,
        }));
        Ok(())
    }

    fn dependencies(&mut self, node: &mut Node, value: &'a Value) -> Result<(), Problem> {
        for (name, dependency) in value.as_object().ok_or("must be an object")? {
            if self.keyword == "dependentRequired"
                || self.keyword == "dependencies" && dependency.is_array()
            {
                node.rules
                    .dependent_required
                    .entry(name.clone())
                    .or_default()
                    .extend(names(dependency)?);
            } else {
                node.dependent_schemas
                    .insert(name.clone(), self.child(dependency, Token::Name(name)));
            }
        }
        Ok(())
    }

    fn pattern(&mut self, source: &str, subject: Subject) {
        match self.graph.patterns.add(source, subject) {
            Ok(()) => {}
            Err(Refusal::Unsupported(problem)) => self.mark_gap(&problem),
            Err(Refusal::Invalid(problem)) => {
                self.mark_defect(&format!("the pattern {}", quoted(source)), &problem)
            }
        }
    }

    fn single(&mut self, value: &'a Value) -> Option<NodeId> {
        Some(self.child(value, Token::None))
    }

    fn list(&mut self, value: &'a Value) -> Result<Vec<NodeId>, Problem> {
        let items = value.as_array().ok_or("must be an array of subschemas")?;
        Ok(items
            .iter()
            .enumerate()
            .map(|(index, item)| self.child(item, Token::Index(index)))
            .collect())
    }

    fn map(&mut self, value: &'a Value) -> Result<BTreeMap<String, NodeId>, Problem> {
        let members = value.as_object().ok_or("must be an object of subschemas")?;
        Ok(members
            .iter()
            .map(|(name, member)| (name.clone(), self.child(member, Token::Name(name))))
            .collect())
    }

    fn child(&mut self, value: &'a Value, token: Token<'a>) -> NodeId {
        let parent = self.sources[self.current.0];
        let origin = Origin::Child { parent: self.current, keyword: self.keyword, token };
        self.enqueue(Source {
            place: self.index.inner(parent.place, value),
            origin,
            depth: parent.depth + 1,
        })
    }

    fn enqueue(&mut self, source: Source<'a>) -> NodeId {
        *self.ids.entry(source.place.value).or_insert_with(|| {
            self.sources.push(source);
            NodeId(self.sources.len() - 1)
        })
    }

    fn draft(&self) -> Draft {
        self.index.draft(self.sources[self.current.0].place)
    }

    fn refuse(&mut self, node: &mut Node, what: &str, value: &Value, problem: &str) {
        node.rules.opaque.push_str(&format!("{what}:{value},"));
        self.mark_defect(what, problem);
    }

    fn mark_defect(&mut self, what: &str, problem: &str) {
        if self.graph.defect.is_none() {
            self.graph.defect = Some(format!("{what} at {} {problem}", self.pointer()));
        }
    }

    fn mark_unsupported(&mut self, problem: &str) {
        if self.graph.unsupported.is_none() {
            self.graph.unsupported =
                Some(format!("{} at {} {problem}", self.keyword, self.pointer()));
        }
    }

    fn mark_gap(&mut self, problem: &str) {
        if self.graph.gap.is_none() {
            self.graph.gap = Some(format!("{} at {} {problem}", self.keyword, self.pointer()));
        }
    }

    /// Of the current node, for a message.
    fn pointer(&self) -> String {
        let mut pointer = String::new();
        let mut id = self.current;
        loop {
            match self.sources[id.0].origin {
                Origin::Reference(reference) => return quoted(&format!("{reference}{pointer}")),
                Origin::Child { parent, keyword, token } => {
                    pointer = match token {
                        Token::None => format!("/{keyword}{pointer}"),
                        Token::Name(name) => format!("/{keyword}/{name}{pointer}"),
                        Token::Index(index) => format!("/{keyword}/{index}{pointer}"),
                    };
                    id = parent;
                }
            }
        }
    }
}

/// In earlier drafts the keyword is an annotation.
fn first_draft(keyword: &str) -> Draft {
    match keyword {
        "const" | "contains" | "propertyNames" => Draft::V6,
        "if" | "then" | "else" => Draft::V7,
        "$recursiveRef"
        | "dependentRequired"
        | "dependentSchemas"
        | "minContains"
        | "maxContains"
        | "unevaluatedItems"
        | "unevaluatedProperties" => Draft::V2019_09,
        "$dynamicRef" | "prefixItems" => Draft::V2020_12,
        _ => Draft::V4,
    }
}

/// Keywords come in the order of their names, so `contains` is read before `minContains`.
fn read_rule(
    rules: &mut Rules,
    keyword: &str,
    schema: &Value,
    draft: Draft,
) -> Result<(), Problem> {
    let value = &schema[keyword];
    let has_contains = schema.get("contains").is_some();
    let bound = |is_exclusive| {
        value
            .as_number()
            .map(|value| Bound { value: value.clone(), is_exclusive })
            .ok_or("must be a number")
    };
    match keyword {
        "type" => {
            rules.types =
                types(value).ok_or("must name JSON types, such as \"string\" or \"object\"")?
        }
        "const" => restrict(rules, std::slice::from_ref(value)),
        "enum" => restrict(rules, value.as_array().ok_or("must be an array")?),
        "exclusiveMinimum" | "exclusiveMaximum" if draft == Draft::V4 => {
            value.as_bool().ok_or("must be true or false in draft 4")?;
        }
        "minimum" => raise(&mut rules.minimum, bound(schema["exclusiveMinimum"] == true)?),
        "maximum" => lower(&mut rules.maximum, bound(schema["exclusiveMaximum"] == true)?),
        "exclusiveMinimum" => raise(&mut rules.minimum, bound(true)?),
        "exclusiveMaximum" => lower(&mut rules.maximum, bound(true)?),
        "multipleOf" => {
            let step = value.as_number().filter(|step| number::float(step) > 0.0);
            rules.multiple_of = Some(step.ok_or("must be a number above 0")?.clone());
        }
        "minLength" => rules.length.min = count(value)?,
        "maxLength" => rules.length.max = Some(count(value)?),
        "minItems" => rules.item_count.min = count(value)?,
        "maxItems" => rules.item_count.max = Some(count(value)?),
        "minContains" if has_contains => rules.contains_count.min = count(value)?,
        "maxContains" if has_contains => rules.contains_count.max = Some(count(value)?),
        "minProperties" => rules.property_count.min = count(value)?,
        "maxProperties" => rules.property_count.max = Some(count(value)?),
        "uniqueItems" => rules.has_unique_items = value.as_bool().ok_or("must be true or false")?,
        "required" => rules.required = names(value)?,
        "format" if draft < Draft::V2019_09 => rules.format = Some(text(value)?.to_owned()),
        "$schema" => _ = text(value)?,
        _ => {}
    }
    Ok(())
}

/// Without subschemas for the same value, "unevaluated" means "additional", which can be compared.
fn simplify(node: &mut Node) {
    if node.in_place().next().is_some() || node.rules.metaschema.is_some() {
        return;
    }
    node.additional_properties = node.additional_properties.or(node.unevaluated_properties.take());
    if node.contains.is_none() {
        node.items = node.items.or(node.unevaluated_items.take());
    }
}

fn bytes(node: &Node) -> usize {
    let rules = &node.rules;
    let names =
        [&node.properties, &node.pattern_properties, &node.dependent_schemas].into_iter().flatten();
    let dependents =
        rules.dependent_required.iter().flat_map(|(name, needed)| needed.iter().chain([name]));
    let texts = (names.map(|(name, _)| name))
        .chain(dependents)
        .chain(rules.constants.iter().flatten().map(|constant| &constant.text))
        .chain(rules.required.iter().chain(&rules.pattern).chain(&rules.format));

    let listed = node.prefix_items.len() + node.in_place().count();
    texts.map(|text| ENTRY_BYTES + text.len()).sum::<usize>()
        + listed * ENTRY_BYTES
        + rules.opaque.len()
}

fn restrict(rules: &mut Rules, values: &[Value]) {
    let constants =
        values.iter().map(|value| Constant { text: value.to_string(), value: value.clone() });
    let mut constants: Vec<Constant> = constants.filter(|constant| rules.lists(constant)).collect();
    constants.sort_by(|a, b| a.text.cmp(&b.text));
    constants.dedup_by(|a, b| a.text == b.text);
    rules.constants = Some(constants);
}

/// An exclusive bound is read first, and so it stays if both are equal.
fn raise(minimum: &mut Option<Bound>, bound: Bound) {
    if minimum.as_ref().is_none_or(|own| number::order(&bound.value, &own.value).is_gt()) {
        *minimum = Some(bound);
    }
}

fn lower(maximum: &mut Option<Bound>, bound: Bound) {
    if maximum.as_ref().is_none_or(|own| number::order(&bound.value, &own.value).is_lt()) {
        *maximum = Some(bound);
    }
}

fn types(value: &Value) -> Option<Types> {
    let names = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    let types = names
        .iter()
        .try_fold(Types::NONE, |types, name| Some(types.or(Types::named(name.as_str()?)?)));
    types.filter(|types| *types != Types::NONE)
}

fn text(value: &Value) -> Result<&str, &'static str> {
    value.as_str().ok_or("must be a string")
}

fn count(value: &Value) -> Result<u64, &'static str> {
    value.as_u64().ok_or("must be an integer that is not negative")
}

fn names(value: &Value) -> Result<BTreeSet<String>, &'static str> {
    let names = value
        .as_array()
        .and_then(|items| items.iter().map(|item| item.as_str().map(str::to_owned)).collect());
    names.ok_or("must be an array of names")
}
