//! Validates records with boon, against a flat schema of draft 2020-12 that is generated from the graph.
//!
//! boon never sees a user's `$ref`, `$id` or `$schema`. Its time to compile them is quadratic, its check against the
//! metaschema recurses deeply, and it may panic when it reports a cycle.

use std::error::Error;
use std::fmt;

use boon::{Compiler, Draft, Format, SchemaIndex, Schemas, SchemeUrlLoader};
use serde_json::{Map, Number, Value, json};

use super::cost::{self, Pass};
use super::graph::{Graph, Key, Node, NodeId, Rules, Types};
use super::number::{self, Decimal};
use super::{link, violation};
use crate::schema::model::Invalid;

/// Only a name. boon does not check a schema of this host against the metaschema, and ours needs no check.
pub(super) const URL: &str = "https://json-schema.org/generated";
/// Of the subschemas that boon must compile in one call, because they lead to a recursion. That time is quadratic.
const RECURSIVE_MAX: usize = 5_000;

macro_rules! steps {
    ($($exponent:literal)*) => {
        &[$(
            Format { name: concat!("1e", $exponent), func: check_step::<1, { $exponent }> },
            Format { name: concat!("5e", $exponent), func: check_step::<5, { $exponent }> },
        )*]
    };
}

/// boon divides doubles, and so refuses 19.99 as a multiple of 0.01. A format is the only way to give it a check of
/// ours, and a format has no parameter.
const STEPS: &[Format] = steps!(-12 -11 -10 -9 -8 -7 -6 -5 -4 -3 -2 -1 0 1 2 3 4 5 6 7 8 9);

pub(super) struct Validator {
    schemas: Schemas,
    root: SchemaIndex,
    /// The root within `not`, where boon stops early and builds no details.
    negation: SchemaIndex,
}

impl Validator {
    pub fn new(graph: &Graph) -> Result<Validator, String> {
        assert!(!graph.is_tangled, "boon gets no schema with a cycle for the same value");
        let root = graph.target(Graph::ROOT);
        let is_defined =
            |id: &NodeId| *id == root || graph.target(*id) == *id && !graph.node(*id).is_inline;
        let defined: Vec<NodeId> = (0..graph.nodes.len()).map(NodeId).filter(is_defined).collect();

        // boon searches a list of all that one call compiles, so each call gets as little as possible.
        let mut order = link::children_first(graph, |id| {
            graph.nodes[id.0].children().map(|child| child.id).collect()
        });
        order.retain(is_defined);
        let size = |ids: &[NodeId]| ids.iter().map(|id| linked_size(graph, *id)).sum::<usize>();
        if size(&defined) - size(&order) > RECURSIVE_MAX {
            return Err(format!(
                "more than {RECURSIVE_MAX} subschemas take part in a recursion or lead to one"
            ));
        }

        let mut definitions: Map<String, Value> =
            defined.iter().map(|id| (id.0.to_string(), schema(graph, *id))).collect();
        definitions.insert("negation".to_owned(), json!({ "not": reference(root) }));
        let document =
            Value::Object(Map::from_iter([("$defs".to_owned(), Value::Object(definitions))]));

        // The errors of boon name places in the generated schema, which would mislead.
        let failure = |_| "a pattern is too large: simplify it".to_owned();
        let mut compiler = compiler();
        compiler.add_resource(URL, document).map_err(failure)?;

        let mut schemas = Schemas::new();
        let mut compile = |pointer: String| {
            compiler.compile(&format!("{URL}#/$defs/{pointer}"), &mut schemas).map_err(failure)
        };
        for &id in &defined {
            for pointer in child_pointers(graph, id, |child| child.is_inline) {
                compile(pointer)?;
            }
        }
        for id in order {
            for pointer in child_pointers(graph, id, |child| !child.is_inline) {
                compile(pointer)?;
            }
            compile(id.0.to_string())?;
        }
        let root = compile(root.0.to_string())?;
        let negation = compile("negation".to_owned())?;
        Ok(Validator { schemas, root, negation })
    }

    /// `bytes` is the size of the record's text.
    pub fn validate(&self, graph: &Graph, record: &Value, bytes: usize) -> Result<(), Invalid> {
        cost::check(graph, record, bytes, Pass::Verdict)?;
        if self.schemas.validate(record, self.negation).is_err() {
            return Ok(());
        }

        let unexplained = || {
            Invalid(
                "the record does not match the schema, at a place too costly to find".to_owned(),
            )
        };
        cost::check(graph, record, bytes, Pass::Explanation).map_err(|_| unexplained())?;
        match self.schemas.validate(record, self.root) {
            Err(error) => Err(violation::first(graph, &error)),
            Ok(()) => Err(unexplained()),
        }
    }
}

impl fmt::Debug for Validator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Validator").finish_non_exhaustive()
    }
}

fn compiler() -> Compiler {
    let mut compiler = Compiler::new();
    // The default loader reads files. This one knows no scheme.
    compiler.use_loader(Box::new(SchemeUrlLoader::new()));
    compiler.set_default_draft(Draft::V2020_12);
    compiler.enable_format_assertions();
    STEPS.iter().for_each(|step| compiler.register_format(*step));
    compiler
}

/// How many of boon's subschemas a node needs beside its inline children.
fn linked_size(graph: &Graph, id: NodeId) -> usize {
    let node = graph.node(id);
    let references = node.children().filter(|child| !graph.node(child.id).is_inline).count();
    1 + references + 2 * node.tags.len().min(cost::TAGS_MAX)
}

/// The places of the wanted children under the keywords that may have many.
fn child_pointers(graph: &Graph, id: NodeId, is_wanted: fn(&Node) -> bool) -> Vec<String> {
    let node = graph.node(id);
    let mut pointers = Vec::new();
    for (keyword, map) in
        [("properties", &node.properties), ("dependentSchemas", &node.dependent_schemas)]
    {
        for (name, _) in map.iter().filter(|(_, child)| is_wanted(graph.node(**child))) {
            let token = name.replace('~', "~0").replace('/', "~1").replace('%', "%25");
            pointers.push(format!("{}/{keyword}/{token}", id.0));
        }
    }

    let lists = [
        ("prefixItems", &node.prefix_items),
        ("allOf", &node.all_of),
        ("anyOf", &node.any_of),
        ("oneOf", &node.one_of),
    ];
    for (keyword, list) in lists {
        let wanted = (0..list.len()).filter(|index| is_wanted(graph.node(list[*index])));
        pointers.extend(wanted.map(|index| format!("{}/{keyword}/{index}", id.0)));
    }
    pointers
}

fn reference(id: NodeId) -> Value {
    json!({ "$ref": format!("#/$defs/{}", id.0) })
}

fn schema(graph: &Graph, id: NodeId) -> Value {
    let node = graph.node(id);
    if node.accepts_none() {
        return Value::Bool(false);
    }

    let mut out = rules(graph, &node.rules);
    for (index, child) in node.children().enumerate() {
        let target = graph.target(child.id);
        let subschema =
            if graph.node(target).is_inline { schema(graph, target) } else { reference(target) };
        match child.key {
            Key::Whole => out[child.keyword] = subschema,
            Key::Listed => push(&mut out[child.keyword], subschema),
            Key::Name(source) if child.keyword == "patternProperties" => {
                let mut pattern = translated(graph, source).to_owned();
                if out[child.keyword].get(&pattern).is_some() {
                    // Two spellings of one pattern need two keys.
                    pattern.push_str(&format!("(?:){{{index}}}"));
                }
                out[child.keyword][pattern] = subschema;
            }
            Key::Name(name) => out[child.keyword][name] = subschema,
        }
    }

    // boon checks dependencies before properties. So it leaves the wrong branch of a union before it descends.
    for (name, tag) in node.tags.iter().take(cost::TAGS_MAX) {
        out["dependencies"][name] = json!({ "properties": { name: { "const": tag } } });
    }
    if let Some(step) = node.rules.multiple_of.as_ref().and_then(multiple_of) {
        push(&mut out["allOf"], step);
    }
    if node.contains.is_some() {
        out["minContains"] = node.rules.contains_count.min.into();
    }
    out
}

fn rules(graph: &Graph, rules: &Rules) -> Value {
    let mut out = json!({});
    if rules.types != Types::ALL {
        out["type"] = rules.types.names().into();
    }
    if let Some(constants) = &rules.constants {
        out["enum"] = constants.iter().map(|constant| constant.value.clone()).collect();
    }
    if let Some(bound) = &rules.minimum {
        out[if bound.is_exclusive { "exclusiveMinimum" } else { "minimum" }] =
            bound.value.clone().into();
    }
    if let Some(bound) = &rules.maximum {
        out[if bound.is_exclusive { "exclusiveMaximum" } else { "maximum" }] =
            bound.value.clone().into();
    }

    let counts = [
        ("Length", rules.length),
        ("Items", rules.item_count),
        ("Contains", rules.contains_count),
        ("Properties", rules.property_count),
    ];
    for (noun, count) in counts {
        if count.min > 0 {
            out[format!("min{noun}")] = count.min.into();
        }
        if let Some(max) = count.max {
            out[format!("max{noun}")] = max.into();
        }
    }

    if let Some(source) = &rules.pattern {
        out["pattern"] = translated(graph, source).into();
    }
    // boon takes quadratic time for the format `regex`. A name that begins with a digit may be one of `STEPS`.
    let is_checked = |format: &&str| *format != "regex" && format.starts_with(char::is_alphabetic);
    if let Some(format) = rules.format.as_deref().filter(is_checked) {
        out["format"] = format.into();
    }
    if rules.has_unique_items {
        out["uniqueItems"] = true.into();
    }
    if !rules.required.is_empty() {
        out["required"] = json!(rules.required);
    }
    if !rules.dependent_required.is_empty() {
        out["dependentRequired"] = json!(rules.dependent_required);
    }
    if let Some(draft) = rules.metaschema {
        out["$ref"] = metaschema(draft).into();
    }
    out
}

/// It never refuses a multiple. For a step like 0.3 it only checks the number of decimal places.
fn multiple_of(step: &Number) -> Option<Value> {
    let decimal = Decimal::of(step);
    let is_exact_in_binary = (number::float(step) * 1024.0).fract() == 0.0;
    let digits = if decimal.digits.is_multiple_of(5) { 5 } else { 1 };
    let name = format!("{digits}e{}", decimal.exponent);

    let has_format = STEPS.iter().any(|format| format.name == name);
    if has_format && (decimal.digits == digits || !is_exact_in_binary) {
        return Some(json!({ "format": name }));
    }
    is_exact_in_binary.then(|| json!({ "multipleOf": step }))
}

fn check_step<const DIGITS: u128, const EXPONENT: i32>(
    value: &Value,
) -> Result<(), Box<dyn Error>> {
    let step = Decimal { digits: DIGITS, exponent: EXPONENT };
    match value {
        Value::Number(number) if !Decimal::of(number).is_multiple_of(step) => {
            Err("not a multiple".into())
        }
        _ => Ok(()),
    }
}

fn translated<'a>(graph: &'a Graph, source: &str) -> &'a str {
    &graph.patterns.get(source).expect("a graph without a defect has all its patterns").translated
}

fn push(list: &mut Value, item: Value) {
    match list {
        Value::Array(items) => items.push(item),
        _ => *list = Value::Array(vec![item]),
    }
}

fn metaschema(draft: Draft) -> &'static str {
    match draft {
        Draft::V4 => "http://json-schema.org/draft-04/schema",
        Draft::V6 => "http://json-schema.org/draft-06/schema",
        Draft::V7 => "http://json-schema.org/draft-07/schema",
        Draft::V2019_09 => "https://json-schema.org/draft/2019-09/schema",
        _ => "https://json-schema.org/draft/2020-12/schema",
    }
}
