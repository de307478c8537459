//! A schema with its imports as a graph of subschemas. It has no annotations, and is the same for all drafts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use boon::Draft;
use serde_json::{Number, Value};

use super::pattern::Patterns;

#[derive(Debug, Default)]
pub(super) struct Graph {
    pub nodes: Vec<Node>,
    pub patterns: Patterns,
    /// The first reason to refuse the schema, if it is new.
    pub defect: Option<String>,
    /// The first valid construct with which no record can be checked.
    pub unsupported: Option<String>,
    /// The first keyword that cannot be evaluated. It concerns only the values that reach it.
    pub gap: Option<String>,
    /// Subschemas that apply to the same value form a cycle or exceed a limit, so they must not be expanded.
    pub is_tangled: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NodeId(pub usize);

#[derive(Debug, Default)]
pub(super) struct Node {
    pub rules: Rules,
    pub properties: BTreeMap<String, NodeId>,
    pub pattern_properties: BTreeMap<String, NodeId>,
    pub additional_properties: Option<NodeId>,
    pub unevaluated_properties: Option<NodeId>,
    pub property_names: Option<NodeId>,
    pub dependent_schemas: BTreeMap<String, NodeId>,
    pub prefix_items: Vec<NodeId>,
    /// For the items after the prefix.
    pub items: Option<NodeId>,
    pub unevaluated_items: Option<NodeId>,
    pub contains: Option<NodeId>,
    /// The targets of references are among them.
    pub all_of: Vec<NodeId>,
    pub any_of: Vec<NodeId>,
    pub one_of: Vec<NodeId>,
    pub not: Option<NodeId>,
    pub condition: Option<NodeId>,
    pub then: Option<NodeId>,
    pub otherwise: Option<NodeId>,
    pub has_default: bool,
    /// About the bytes of its own names and values.
    pub bytes: usize,
    /// What it stands for, if it is only a reference.
    pub alias: Option<NodeId>,
    /// The properties that have one possible string. They distinguish the branches of a union.
    pub tags: BTreeMap<String, String>,
    /// A few properties with one possible value, also from the parts of `all_of`. Validation looks
    /// at these first.
    pub selectors: Vec<Selector>,
}

#[derive(Clone, Debug)]
pub(super) struct Selector {
    pub name: Arc<str>,
    /// The subschema of the property. It lists one constant.
    pub property: NodeId,
}

/// The keywords that have no subschema.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Rules {
    pub types: Types,
    /// `enum` and `const`, sorted by their text.
    pub constants: Option<Vec<Constant>>,
    pub minimum: Option<Bound>,
    pub maximum: Option<Bound>,
    pub multiple_of: Option<Number>,
    pub length: Count,
    pub pattern: Option<String>,
    /// Only from the drafts in which it is an assertion.
    pub format: Option<String>,
    pub item_count: Count,
    pub contains_count: Count,
    pub has_unique_items: bool,
    pub property_count: Count,
    pub required: BTreeSet<String>,
    pub dependent_required: BTreeMap<String, BTreeSet<String>>,
    /// The value must itself be a schema of this draft.
    pub metaschema: Option<Draft>,
    /// The text of what we could not interpret. It can only be compared for equality.
    pub opaque: String,
}

/// A set of types. JSON Schema's `number` is `INTEGER` and `FRACTION` together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Types(u8);

#[derive(Debug, PartialEq)]
pub(super) struct Constant {
    /// Equal values have equal texts.
    pub text: String,
    pub value: Value,
}

#[derive(Debug, PartialEq)]
pub(super) struct Bound {
    pub value: Number,
    pub is_exclusive: bool,
}

/// Both ends are included.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Count {
    pub min: u64,
    pub max: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Child<'a> {
    /// As draft 2020-12 spells it.
    pub keyword: &'static str,
    pub key: Key<'a>,
    pub id: NodeId,
}

/// Where a subschema stands in the value of its keyword.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Key<'a> {
    Whole,
    Listed,
    Name(&'a str),
}

impl Graph {
    pub const ROOT: NodeId = NodeId(0);

    pub fn target(&self, id: NodeId) -> NodeId {
        self.nodes[id.0].alias.unwrap_or(id)
    }

    /// It looks through references.
    pub fn node(&self, id: NodeId) -> &Node {
        &self.nodes[self.target(id).0]
    }

    pub fn has_default(&self, id: NodeId) -> bool {
        self.nodes[id.0].has_default || self.node(id).has_default
    }

    pub fn size_bytes(&self) -> usize {
        let nodes: usize = self.nodes.iter().map(|node| size_of::<Node>() + node.bytes).sum();
        nodes + self.patterns.size_bytes()
    }
}

impl Node {
    pub fn children(&self) -> impl Iterator<Item = Child<'_>> {
        let maps = [
            ("properties", &self.properties),
            ("patternProperties", &self.pattern_properties),
            ("dependentSchemas", &self.dependent_schemas),
        ];
        let lists = [
            ("prefixItems", &self.prefix_items),
            ("allOf", &self.all_of),
            ("anyOf", &self.any_of),
            ("oneOf", &self.one_of),
        ];
        let singles = [
            ("additionalProperties", self.additional_properties),
            ("unevaluatedProperties", self.unevaluated_properties),
            ("propertyNames", self.property_names),
            ("items", self.items),
            ("unevaluatedItems", self.unevaluated_items),
            ("contains", self.contains),
            ("not", self.not),
            ("if", self.condition),
            ("then", self.then),
            ("else", self.otherwise),
        ];

        let mut children = Vec::new();
        for (keyword, map) in maps {
            children.extend(map.iter().map(|(name, &id)| Child {
                keyword,
                key: Key::Name(name),
                id,
            }));
        }
        for (keyword, list) in lists {
            children.extend(list.iter().map(|&id| Child { keyword, key: Key::Listed, id }));
        }
        for (keyword, single) in singles {
            children.extend(single.map(|id| Child { keyword, key: Key::Whole, id }));
        }
        children.into_iter()
    }

    /// The subschemas that apply to the same value as this one.
    pub fn in_place(&self) -> impl Iterator<Item = NodeId> {
        let lists = self.all_of.iter().chain(&self.any_of).chain(&self.one_of);
        let singles = [self.not, self.condition, self.then, self.otherwise].into_iter().flatten();
        lists.chain(self.dependent_schemas.values()).copied().chain(singles)
    }

    pub fn accepts_all(&self) -> bool {
        self.rules == Rules::default() && self.children().next().is_none()
    }

    pub fn accepts_none(&self) -> bool {
        self.rules.types == Types::NONE
    }
}

impl Rules {
    /// Whether `enum` and `const` allow it.
    pub fn lists(&self, constant: &Constant) -> bool {
        let has =
            |own: &Vec<Constant>| own.binary_search_by(|own| own.text.cmp(&constant.text)).is_ok();
        self.constants.as_ref().is_none_or(has)
    }
}

impl Count {
    pub fn allows(self, count: usize) -> bool {
        (self.min..=self.max.unwrap_or(u64::MAX)).contains(&(count as u64))
    }
}

impl Types {
    pub const NONE: Types = Types(0);
    pub const NULL: Types = Types(1);
    pub const BOOLEAN: Types = Types(2);
    pub const INTEGER: Types = Types(4);
    pub const FRACTION: Types = Types(8);
    pub const NUMBER: Types = Types(4 | 8);
    pub const STRING: Types = Types(16);
    pub const ARRAY: Types = Types(32);
    pub const OBJECT: Types = Types(64);
    pub const ALL: Types = Types(127);

    const NAMES: [(&str, Types); 7] = [
        ("null", Types::NULL),
        ("boolean", Types::BOOLEAN),
        ("integer", Types::INTEGER),
        ("number", Types::NUMBER),
        ("string", Types::STRING),
        ("array", Types::ARRAY),
        ("object", Types::OBJECT),
    ];

    pub fn named(name: &str) -> Option<Types> {
        Types::NAMES.iter().find(|(own, _)| *own == name).map(|(_, types)| *types)
    }

    pub fn of(value: &Value) -> Types {
        match value {
            Value::Null => Types::NULL,
            Value::Bool(_) => Types::BOOLEAN,
            Value::Number(number) => Types::of_number(number),
            Value::String(_) => Types::STRING,
            Value::Array(_) => Types::ARRAY,
            Value::Object(_) => Types::OBJECT,
        }
    }

    pub fn of_number(number: &Number) -> Types {
        let is_whole = !number.is_f64() || super::number::float(number).fract() == 0.0;
        if is_whole { Types::INTEGER } else { Types::FRACTION }
    }

    pub fn names(self) -> Vec<&'static str> {
        let number = if self.overlaps(Types::FRACTION) { Types::NUMBER } else { Types::INTEGER };
        let is_shown = |types: Types| {
            self.overlaps(types) && (types == number || !types.overlaps(Types::NUMBER))
        };
        Types::NAMES.iter().filter(|(_, types)| is_shown(*types)).map(|(name, _)| *name).collect()
    }

    pub fn each(self) -> impl Iterator<Item = Types> {
        (0..7).map(|bit| Types(1 << bit)).filter(move |single| self.overlaps(*single))
    }

    pub fn and(self, other: Types) -> Types {
        Types(self.0 & other.0)
    }

    pub fn or(self, other: Types) -> Types {
        Types(self.0 | other.0)
    }

    pub fn without(self, other: Types) -> Types {
        Types(self.0 & !other.0)
    }

    pub fn overlaps(self, other: Types) -> bool {
        self.and(other) != Types::NONE
    }
}

impl Default for Types {
    fn default() -> Types {
        Types::ALL
    }
}
