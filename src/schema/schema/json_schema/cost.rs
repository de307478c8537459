//! Bounds the time, memory and stack that boon will need for a record, before it is called.
//!
//! The walk visits each pair of subschema and value that boon may visit. It follows boon's order of checks, and must be
//! compared with boon's `validator.rs` when that crate is updated.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::graph::{Graph, Node, NodeId, Types};
use super::number;
use crate::schema::model::Invalid;

/// How many of an object's tags are checked before its properties.
pub(super) const TAGS_MAX: usize = 4;

/// A record may take these steps, and more for each of its bytes. A step is some tens of nanoseconds.
const STEPS_BASE: u64 = 1_000_000;
const STEPS_PER_BYTE: u64 = 200;
const STEPS_MAX: u64 = 20_000_000;
/// For applying a subschema to a value. It also pays for the memory of an error.
const VISIT_STEPS: u64 = 20;
/// Of boon's recursion. Two levels take up to 23 KB of stack in a debug build, so all fit into 1.6 MB. A record of the
/// greatest depth takes 130 if its schema refers to itself directly.
const LEVELS_MAX: usize = 136;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pass {
    /// boon leaves an object at its first error.
    Verdict,
    /// boon collects all errors, each with its path.
    Explanation,
}

struct Walk<'a> {
    graph: &'a Graph,
    pass: Pass,
    steps: u64,
    steps_max: u64,
}

/// The items of an array that have one fingerprint.
struct Collisions<'a> {
    first: &'a Value,
    count: u64,
}

pub(super) fn check(
    graph: &Graph,
    record: &Value,
    bytes: usize,
    pass: Pass,
) -> Result<(), Invalid> {
    let steps_max = (STEPS_BASE + STEPS_PER_BYTE * bytes as u64).min(STEPS_MAX);
    Walk { graph, pass, steps: 0, steps_max }.visit(Graph::ROOT, record, 0)
}

impl Walk<'_> {
    fn visit(&mut self, id: NodeId, value: &Value, outer_level: usize) -> Result<(), Invalid> {
        let node = self.graph.node(id);
        // boon reaches a subschema that is not inline through a reference.
        let hops = if node.is_inline { 1 } else { 2 };
        let level = outer_level + hops;
        self.enter(level, hops as u64)?;

        if self.graph.has_unevaluated {
            self.spend(hops as u64 * 2 * breadth(value))?;
        }
        if !node.rules.types.overlaps(Types::of(value)) {
            return Ok(());
        }
        self.rules(node, value, level)?;

        match value {
            Value::Object(members) if self.pass == Pass::Verdict && is_ruled_out(node, members) => {
                return Ok(());
            }
            Value::Object(members) => self.object(node, members, level)?,
            Value::Array(items) => self.array(node, items, level)?,
            _ => {}
        }
        for child in node.in_place() {
            self.visit(child, value, level)?;
        }
        Ok(())
    }

    fn rules(&mut self, node: &Node, value: &Value, level: usize) -> Result<(), Invalid> {
        let rules = &node.rules;
        if rules.constants.is_some() {
            // Scalars are compared quickly. Arrays and objects are compared member by member.
            let bytes_per_step = if value.is_array() || value.is_object() { 4 } else { 512 };
            self.spend(node.bytes as u64 / bytes_per_step)?;
        }
        if rules.multiple_of.is_some() {
            self.enter(level + 1, 2)?;
        }
        if rules.metaschema.is_some() {
            self.metaschema(value, level)?;
        }

        match value {
            Value::String(text) => {
                let steps_per_byte = match rules.format.as_deref() {
                    Some(format) if format.starts_with("idn-") || format.starts_with("iri") => 64,
                    Some("uri-template") => 64,
                    Some(_) => 1,
                    None => 0,
                };
                let pattern =
                    rules.pattern.as_ref().and_then(|source| self.graph.patterns.get(source));
                self.spend(pattern.map_or(0, |pattern| pattern.steps(text)))?;
                self.spend(text.len() as u64 * steps_per_byte + text.len() as u64 / 64)
            }
            Value::Object(_) => {
                let dependents = rules
                    .dependent_required
                    .iter()
                    .flat_map(|(name, needed)| needed.iter().chain([name]));
                let tags = node.tags.keys().take(TAGS_MAX);
                let names = rules
                    .required
                    .iter()
                    .chain(dependents)
                    .chain(node.dependent_schemas.keys())
                    .chain(tags);
                self.spend(names.map(|name| name_steps(name)).sum())?;

                let tag_count = node.tags.len().min(TAGS_MAX) as u64;
                self.spend(tag_count * (VISIT_STEPS + 2 * breadth(value)))
            }
            _ => Ok(()),
        }
    }

    fn object(
        &mut self,
        node: &Node,
        members: &Map<String, Value>,
        level: usize,
    ) -> Result<(), Invalid> {
        for (name, member) in members {
            self.spend(name_steps(name))?;
            let mut is_declared = false;
            if let Some(&property) = node.properties.get(name) {
                is_declared = true;
                self.visit(property, member, level)?;
            }

            for (source, &property) in &node.pattern_properties {
                let pattern = self
                    .graph
                    .patterns
                    .get(source)
                    .expect("a validated graph has all its patterns");
                self.spend(2 * pattern.steps(name) + name_steps(source))?;
                if pattern.regex.as_ref().is_none_or(|regex| regex.is_match(name)) {
                    is_declared = true;
                    self.visit(property, member, level)?;
                }
            }

            if let Some(rest) =
                node.additional_properties.or(node.unevaluated_properties).filter(|_| !is_declared)
            {
                self.visit(rest, member, level)?;
            }
            if let Some(names) = node.property_names {
                // boon explains each failure here, and copies the name for it.
                let before = self.steps;
                self.visit(names, &Value::String(name.clone()), level)?;
                self.spend((self.steps - before).saturating_mul(name.len() as u64 / 256))?;
            }
        }
        Ok(())
    }

    fn array(&mut self, node: &Node, items: &[Value], level: usize) -> Result<(), Invalid> {
        if node.rules.has_unique_items {
            self.unique(items)?;
        }
        for (&prefix, item) in node.prefix_items.iter().zip(items) {
            self.visit(prefix, item, level)?;
        }
        if let Some(rest) = node.items.or(node.unevaluated_items) {
            for item in items.iter().skip(node.prefix_items.len()) {
                self.visit(rest, item, level)?;
            }
        }
        if let Some(contains) = node.contains {
            for item in items {
                self.visit(contains, item, level)?;
            }
        }
        Ok(())
    }

    /// boon's hash ignores how arrays are nested, so a record can make all items collide.
    fn unique(&mut self, items: &[Value]) -> Result<(), Invalid> {
        /// Up to this length boon compares all pairs.
        const SHORT: usize = 20;

        let mut groups = BTreeMap::new();
        for item in items {
            let mut steps = 0;
            let hash = fingerprint(item, 0, &mut steps);
            let group = groups.entry(hash).or_insert(Collisions { first: item, count: 0 });
            let comparisons =
                if items.len() <= SHORT { items.len() as u64 / 4 } else { group.count };
            self.spend(steps * (4 + comparisons))?;

            if group.count > 0 && items.len() > SHORT && group.first == item {
                break;
            }
            group.count += 1;
        }
        Ok(())
    }

    /// A metaschema applies a bounded number of subschemas to each value, in up to four levels.
    fn metaschema(&mut self, value: &Value, level: usize) -> Result<(), Invalid> {
        // Any text may be a pattern, which boon parses once more for each escape.
        let text_steps =
            |text: &str| text.len() as u64 * (8 + 8 * text.matches('\\').count() as u64);
        self.enter(level + 4, if value.is_object() { 20 } else { 4 })?;
        match value {
            Value::String(text) => self.spend(text_steps(text))?,
            Value::Array(items) => {
                self.unique(items)?;
                for item in items {
                    self.metaschema(item, level + 4)?;
                }
            }
            Value::Object(members) => {
                for (name, member) in members {
                    self.spend(text_steps(name))?;
                    self.metaschema(member, level + 4)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn enter(&mut self, level: usize, visits: u64) -> Result<(), Invalid> {
        if level > LEVELS_MAX {
            let limit = format!("more than {LEVELS_MAX} levels of subschemas");
            return Err(Invalid(format!("checking the record takes {limit}: nest it less deeply")));
        }
        let path_steps =
            if self.pass == Pass::Explanation { level as u64 } else { level as u64 / 8 };
        self.spend(visits * (VISIT_STEPS + path_steps))
    }

    fn spend(&mut self, steps: u64) -> Result<(), Invalid> {
        self.steps = self.steps.saturating_add(steps);
        if self.steps > self.steps_max {
            let limit = format!("more than {} steps", self.steps_max);
            let remedy = "make it smaller, or simplify the schema's unions, enums and patterns";
            return Err(Invalid(format!("checking the record takes {limit}: {remedy}")));
        }
        Ok(())
    }
}

/// Whether boon fails before it looks at any property or any subschema for the same value.
fn is_ruled_out(node: &Node, members: &Map<String, Value>) -> bool {
    let mut tags = node.tags.iter().take(TAGS_MAX);
    node.rules.required.iter().any(|name| !members.contains_key(name))
        || tags.any(|(name, tag)| members.get(name).is_some_and(|member| member != tag))
}

fn name_steps(name: &str) -> u64 {
    2 + name.len() as u64 / 32
}

fn breadth(value: &Value) -> u64 {
    match value {
        Value::Array(items) => items.len() as u64,
        Value::Object(members) => members.keys().map(|name| 1 + name.len() as u64 / 64).sum(),
        _ => 0,
    }
}

/// Values that boon's hash cannot distinguish get the same fingerprint. It adds the value's size to `steps`.
fn fingerprint(value: &Value, state: u64, steps: &mut u64) -> u64 {
    const NULL: u64 = 3_221_225_473;
    let mix = |state: u64, word: u64| {
        (state ^ word).wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29)
    };
    let mix_text = |state, text: &str| mix(text.bytes().map(u64::from).fold(state, mix), 0xff);

    *steps += 1;
    match value {
        Value::Null => mix(state, NULL),
        Value::Bool(flag) => mix(state, u64::from(*flag)),
        Value::Number(value) => mix(state, number::float(value).to_bits()),
        Value::String(text) => {
            *steps += text.len() as u64 / 32;
            mix_text(state, text)
        }
        Value::Array(items) => {
            items.iter().fold(state, |state, item| fingerprint(item, state, steps))
        }
        Value::Object(members) => {
            let mut sum = 0;
            for (name, member) in members {
                *steps += name.len() as u64 / 32;
                sum ^= fingerprint(member, mix_text(0, name), steps);
            }
            mix(state, sum)
        }
    }
}
