//! Whether a reader accepts all that a writer allows. What cannot be proven is a finding.
//!
//! Each keyword of the reader must follow from the writer's keywords. To ignore one of the writer's is safe, because
//! the writer then only seems to allow more.

mod arrays;
mod objects;
mod scalars;
mod unchanged;
mod unions;
mod writer;

use std::collections::BTreeMap;

use self::unchanged::Pair;
use self::writer::Writer;
use super::JsonSchema;
use super::graph::{Graph, Node, NodeId, Types};
use super::violation::segment;
use crate::model::{COMPARISON_STEPS_MAX, DEPTH_MAX, FINDINGS_MAX, Finding, Roles};

/// Of the recursion. A level of a record often takes a union and an object.
const LEVELS_MAX: usize = 3 * DEPTH_MAX;
/// Names and values of this size cost a step.
const BYTES_PER_STEP: usize = 128;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tolerance {
    /// Each record of the writer is valid for the reader.
    Exact,
    /// As in other registries: `format` is an annotation, a property with a default may become required, and the
    /// branches of a `oneOf` are taken to exclude each other.
    Customary,
    /// Also, an optional property may be added to an open object, and removed from a closed one.
    Lenient,
}

/// The budget of steps or levels is used up.
struct Exhausted;

/// The paths of the findings are relative to the value that was compared.
type Outcome = Result<Vec<Finding>, Exhausted>;

/// The claim that a subschema of the reader accepts each value of these types that all of `writers` allow.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Goal {
    reader: NodeId,
    writers: Vec<NodeId>,
    types: Types,
}

struct Comparison<'a> {
    reader: &'a Graph,
    writer: &'a Graph,
    roles: Roles<'a>,
    tolerance: Tolerance,
    steps: u64,
    level: usize,
    /// A goal that is being proven has no findings yet, which ends a recursion.
    results: BTreeMap<Goal, Vec<Finding>>,
    /// The goals without findings, in order. Each may rest on earlier ones that are still being proven.
    assumed: Vec<Goal>,
    unchanged: BTreeMap<Pair, bool>,
    /// By their first branches.
    unchanged_unions: BTreeMap<Pair, bool>,
    /// The branch that matched last in each of the reader's unions, by its first branch.
    recent_branches: BTreeMap<NodeId, usize>,
}

pub(super) fn findings(
    reader: &JsonSchema,
    writer: &JsonSchema,
    roles: Roles<'_>,
    tolerance: Tolerance,
) -> Vec<Finding> {
    let mut comparison = Comparison::new(&reader.graph, &writer.graph, roles, tolerance);
    let findings = comparison.roots().unwrap_or_else(|Exhausted| {
        let limits = format!("{COMPARISON_STEPS_MAX} steps or {LEVELS_MAX} levels");
        let problem =
            format!("comparing {} with {} takes more than {limits}", roles.reader, roles.writer);
        vec![finding(
            problem,
            "change less at once, or set the compatibility level to NONE for this change",
        )]
    });

    let title = reader.title.as_deref().map(segment).unwrap_or_default();
    within(title.strip_prefix('.').unwrap_or("$"), findings)
}

impl<'a> Comparison<'a> {
    fn new(
        reader: &'a Graph,
        writer: &'a Graph,
        roles: Roles<'a>,
        tolerance: Tolerance,
    ) -> Comparison<'a> {
        Comparison {
            reader,
            writer,
            roles,
            tolerance,
            steps: 0,
            level: 0,
            results: BTreeMap::new(),
            assumed: Vec::new(),
            unchanged: BTreeMap::new(),
            unchanged_unions: BTreeMap::new(),
            recent_branches: BTreeMap::new(),
        }
    }

    fn roots(&mut self) -> Outcome {
        if self.is_unchanged(Graph::ROOT, Graph::ROOT)? {
            return Ok(Vec::new());
        }
        if self.reader.is_tangled || self.writer.is_tangled {
            return Ok(vec![self.undecided("a cycle or a long chain of $ref")]);
        }
        self.value(Graph::ROOT, &[Graph::ROOT], Types::ALL)
    }

    /// Compares the subschemas for another value than the current one, such as a property.
    fn value(&mut self, reader: NodeId, writers: &[NodeId], types: Types) -> Outcome {
        let writers = writers.iter().map(|id| self.writer.target(*id)).collect();
        let goal = Goal { reader: self.reader.target(reader), writers, types };
        if let Some(findings) = self.results.get(&goal).cloned() {
            self.spend(1 + goal.writers.len() + findings.len())?;
            return Ok(findings);
        }

        let mark = self.assumed.len();
        self.results.insert(goal.clone(), Vec::new());
        self.assumed.push(goal.clone());
        let writer = self.narrowed(&Writer::of_types(types), &goal.writers)?;
        let findings = self.covers(goal.reader, &writer)?;

        if !findings.is_empty() {
            for doubtful in self.assumed.drain(mark..) {
                self.results.remove(&doubtful);
            }
            self.results.insert(goal, findings.clone());
        }
        Ok(findings)
    }

    /// Compares a subschema of the reader with all that the writer says about the current value.
    fn covers(&mut self, reader: NodeId, writer: &Writer<'a>) -> Outcome {
        if writer.types == Types::NONE {
            return Ok(Vec::new());
        }
        for &part in &writer.parts {
            if self.is_unchanged(reader, part)? {
                return Ok(Vec::new());
            }
        }
        if self.level >= LEVELS_MAX {
            return Err(Exhausted);
        }

        self.level += 1;
        let mut findings = self.keywords(self.reader.node(reader), writer)?;
        if !findings.is_empty() && !writer.unions.is_empty() {
            findings = self.each_branch(reader, writer)?;
        }
        self.level -= 1;

        self.spend(2 * findings.len())?;
        Ok(findings)
    }

    fn keywords(&mut self, reader: &'a Node, writer: &Writer<'a>) -> Outcome {
        // Each keyword is looked for in each part of the writer.
        self.spend((1 + reader.bytes / BYTES_PER_STEP) * writer.parts.len().max(1))?;
        let mut findings = self.types_and_constants(reader, writer)?;
        if !findings.is_empty() {
            return Ok(findings);
        }

        self.scalars(reader, writer, &mut findings);
        if writer.types.overlaps(Types::OBJECT) {
            self.object(reader, writer, &mut findings)?;
        }
        if writer.types.overlaps(Types::ARRAY) {
            self.array(reader, writer, &mut findings)?;
        }
        self.combinations(reader, writer, &mut findings)?;

        if let Some(what) = undecidable(reader, writer) {
            add(&mut findings, [self.undecided(what)]);
        }
        Ok(findings)
    }

    /// The writer's subschemas that all apply to the value.
    fn parts<'w>(
        &self,
        writer: &'w Writer<'a>,
    ) -> impl Iterator<Item = &'a Node> + Clone + use<'a, 'w> {
        let graph = self.writer;
        writer.parts.iter().map(move |id| graph.node(*id))
    }

    fn spend(&mut self, steps: usize) -> Result<(), Exhausted> {
        self.steps = self.steps.saturating_add(steps as u64);
        if self.steps > COMPARISON_STEPS_MAX { Err(Exhausted) } else { Ok(()) }
    }

    /// The finding for a rule that the reader has, and that does not follow from the writer's.
    fn stricter(&self, rule: &str) -> Finding {
        let Roles { reader, writer } = self.roles;
        finding(
            format!("{reader} demands {rule}, and {writer} does not"),
            "keep this rule the same in both, or loosen it only in the schema that reads",
        )
    }

    fn undecided(&self, what: &str) -> Finding {
        let Roles { reader, writer } = self.roles;
        finding(
            format!("{reader} differs from {writer}, and {what} prevents a comparison"),
            "keep this part unchanged, or set the compatibility level to NONE for this change",
        )
    }
}

fn undecidable(reader: &Node, writer: &Writer<'_>) -> Option<&'static str> {
    if !reader.rules.opaque.is_empty() {
        Some("an invalid keyword or an unknown $ref")
    } else if reader.rules.metaschema.is_some() {
        Some("a $ref to a metaschema")
    } else if reader.unevaluated_properties.is_some() && writer.types.overlaps(Types::OBJECT) {
        Some("unevaluatedProperties")
    } else if reader.unevaluated_items.is_some() && writer.types.overlaps(Types::ARRAY) {
        Some("unevaluatedItems")
    } else {
        None
    }
}

fn finding(problem: String, remedy: &str) -> Finding {
    Finding { path: String::new(), problem, remedy: remedy.to_owned() }
}

fn within(segment: &str, mut findings: Vec<Finding>) -> Vec<Finding> {
    findings.iter_mut().for_each(|finding| finding.path.insert_str(0, segment));
    findings
}

fn add(findings: &mut Vec<Finding>, more: impl IntoIterator<Item = Finding>) {
    for finding in more {
        if findings.len() < FINDINGS_MAX && !findings.contains(&finding) {
            findings.push(finding);
        }
    }
}
