//! Validates a record by walking it beside the graph, and pays for each step from a budget.
//!
//! A keyword that we cannot evaluate neither passes nor fails. The walk goes on, because another
//! keyword may still refuse the record, or another branch may accept it.
//!
//! This file has the keywords whose subschemas apply to the same value. `children` has those for
//! items and members, and `rules` those without a subschema.

mod children;
mod rules;

use super::graph::{Graph, Node, NodeId};
use super::instance::Instance;
use super::library::Library;
use super::violation::{Problem, Violation};
use crate::budget::{Budget, Spent};
use crate::model::Validity;

/// For applying a subschema to a value.
const VISIT_STEPS: usize = 3;
/// For each part of `allOf`, beside its visit. References can repeat those without reading a byte.
const PART_STEPS: usize = 3;
/// A search among more names than 2 to this power takes three steps for each further level.
const CHEAP_LEVELS_MAX: usize = 6;
/// Of the recursion. A record of the greatest depth may pass three subschemas at each level.
const LEVELS_MAX: usize = 200;

/// What a value comes to that has not failed. The lesser of two is their conjunction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Pass {
    Unknown,
    Valid,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stop {
    /// `Walk::violation` has the reason.
    Invalid,
    Spent,
}

type Outcome = Result<Pass, Stop>;

/// Which items or members of a value some subschema has evaluated. It is empty unless a keyword
/// `unevaluated*` asks for that.
type Marks = [bool];

struct Walk<'a> {
    graph: &'a Graph,
    library: &'a Library,
    budget: &'a mut Budget,
    /// The last one.
    violation: Violation<'a>,
    /// How often a keyword could not be evaluated.
    unknown_count: u64,
    level: usize,
}

pub(super) fn check(
    graph: &Graph,
    library: &Library,
    record: &Instance<'_>,
    budget: &mut Budget,
) -> Validity {
    assert!(!graph.is_tangled, "a graph with a cycle for the same value is not walked");
    let mut walk = Walk {
        graph,
        library,
        budget,
        violation: Violation::default(),
        unknown_count: 0,
        level: 0,
    };

    match walk.visit(Graph::ROOT, record, &mut []) {
        Ok(Pass::Valid) => Validity::Valid,
        Ok(Pass::Unknown) | Err(Stop::Spent) => Validity::Unchecked,
        Err(Stop::Invalid) => Validity::Invalid(walk.violation.explain()),
    }
}

impl<'a> Walk<'a> {
    fn visit(&mut self, id: NodeId, value: &'a Instance<'a>, marks: &mut Marks) -> Outcome {
        self.budget.spend(VISIT_STEPS)?;
        let node = self.graph.node(id);
        if self.level == LEVELS_MAX || !node.rules.opaque.is_empty() {
            return Ok(self.unknown());
        }
        let own = self.rules(node, value)?;

        self.level += 1;
        let inner = match unevaluated_of(node, value) {
            Some(rest) => self.with_unevaluated(node, rest, value, marks),
            None => self.subschemas(node, value, marks),
        };
        self.level -= 1;
        Ok(own.min(inner?))
    }

    fn subschemas(
        &mut self,
        node: &'a Node,
        value: &'a Instance<'a>,
        marks: &mut Marks,
    ) -> Outcome {
        let mut pass = match value {
            Instance::Array(items) => self.items(node, items, marks)?,
            Instance::Object(members) => self.members(node, members, marks)?,
            _ => Pass::Valid,
        };

        for &part in &node.all_of {
            self.budget.spend(PART_STEPS)?;
            pass = pass.min(self.visit(part, value, marks)?);
        }
        if let Instance::Object(members) = value {
            for (name, &dependent) in &node.dependent_schemas {
                if self.member(members, name)?.is_some() {
                    pass = pass.min(self.visit(dependent, value, marks)?);
                }
            }
        }
        if !node.any_of.is_empty() {
            pass = pass.min(self.union(Union::Any, &node.any_of, value, marks)?);
        }
        if !node.one_of.is_empty() {
            pass = pass.min(self.union(Union::One, &node.one_of, value, marks)?);
        }
        if let Some(negated) = node.not {
            match self.attempt(negated, value, &mut [])? {
                Some(Pass::Valid) => return Err(self.fail(Problem::Not)),
                Some(Pass::Unknown) => pass = Pass::Unknown,
                None => {}
            }
        }
        if let Some(condition) = node.condition {
            pass = pass.min(self.conditional(node, condition, value, marks)?);
        }
        Ok(pass)
    }

    fn union(
        &mut self,
        kind: Union,
        branches: &[NodeId],
        value: &'a Instance<'a>,
        marks: &mut Marks,
    ) -> Outcome {
        let mut matching = None;
        let mut has_unknown = false;
        // If only one branch has the value's type, its violation says more than the union's.
        let mut closest = Violation::default();
        let mut close_count = 0;

        for (index, &branch) in branches.iter().enumerate() {
            match (self.attempt(branch, value, marks)?, matching) {
                // Further branches could only add marks.
                (Some(Pass::Valid), _) if kind == Union::Any && marks.is_empty() => {
                    return Ok(Pass::Valid);
                }
                (Some(Pass::Valid), Some(first)) if kind == Union::One => {
                    return Err(self.fail(Problem::TwoBranches(first, index)));
                }
                (Some(Pass::Valid), _) => matching = Some(index),
                (Some(Pass::Unknown), _) => has_unknown = true,
                (None, _) if self.violation.is_wrong_type() => {}
                (None, _) => {
                    std::mem::swap(&mut closest, &mut self.violation);
                    close_count += 1;
                }
            }
        }

        match matching {
            Some(_) if kind == Union::Any || !has_unknown => Ok(Pass::Valid),
            _ if has_unknown => Ok(Pass::Unknown),
            _ if close_count == 1 => {
                self.violation = closest;
                Err(Stop::Invalid)
            }
            _ => Err(self.fail(Problem::NoBranch(if kind == Union::Any {
                "anyOf"
            } else {
                "oneOf"
            }))),
        }
    }

    fn conditional(
        &mut self,
        node: &Node,
        condition: NodeId,
        value: &'a Instance<'a>,
        marks: &mut Marks,
    ) -> Outcome {
        let consequence = match self.attempt(condition, value, marks)? {
            Some(Pass::Valid) => node.then,
            Some(Pass::Unknown) => return Ok(Pass::Unknown),
            None => node.otherwise,
        };
        consequence.map_or(Ok(Pass::Valid), |id| self.visit(id, value, marks))
    }

    /// Applies a subschema that may fail, which gives `None`. Only a valid one leaves its marks.
    fn attempt(
        &mut self,
        id: NodeId,
        value: &'a Instance<'a>,
        marks: &mut Marks,
    ) -> Result<Option<Pass>, Spent> {
        let mut own_marks = self.new_marks(marks.len())?;
        match self.visit(id, value, &mut own_marks) {
            Ok(Pass::Valid) => {
                marks.iter_mut().zip(own_marks).for_each(|(mark, own)| *mark |= own);
                Ok(Some(Pass::Valid))
            }
            Ok(Pass::Unknown) => Ok(Some(Pass::Unknown)),
            Err(Stop::Invalid) => Ok(None),
            Err(Stop::Spent) => Err(Spent),
        }
    }

    fn new_marks(&mut self, len: usize) -> Result<Vec<bool>, Spent> {
        self.budget.spend(if len == 0 { 1 } else { 5 + len / 8 })?;
        Ok(vec![false; len])
    }

    fn fail(&mut self, problem: Problem<'a>) -> Stop {
        self.violation.path_outwards.clear();
        self.violation.problem = problem;
        Stop::Invalid
    }

    fn unknown(&mut self) -> Pass {
        self.unknown_count += 1;
        Pass::Unknown
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Union {
    Any,
    One,
}

impl From<Spent> for Stop {
    fn from(_: Spent) -> Stop {
        Stop::Spent
    }
}

/// The subschema for the items or members of this value that no other one evaluates.
fn unevaluated_of(node: &Node, value: &Instance<'_>) -> Option<NodeId> {
    match value {
        Instance::Array(_) => node.unevaluated_items,
        Instance::Object(_) => node.unevaluated_properties,
        _ => None,
    }
}

/// For finding a name among `count` others.
fn search_steps(name: &str, count: usize) -> usize {
    let levels = count.max(1).ilog2() as usize;
    (1 + levels + 2 * levels.saturating_sub(CHEAP_LEVELS_MAX)) * (1 + name.len() / 64)
}
