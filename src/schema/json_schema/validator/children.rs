//! The keywords whose subschemas apply to the items or the members of a value.

use super::{Marks, Outcome, Pass, Stop, Walk, search_steps};
use crate::budget::Spent;
use crate::json_schema::graph::{Node, NodeId};
use crate::json_schema::instance::{Instance, Members};
use crate::json_schema::violation::{Problem, Token, Violation};

impl<'a> Walk<'a> {
    pub(super) fn items(
        &mut self,
        node: &Node,
        items: &'a [Instance<'a>],
        marks: &mut Marks,
    ) -> Outcome {
        let mut pass = Pass::Valid;
        for (index, item) in items.iter().enumerate() {
            let Some(id) = node.prefix_items.get(index).copied().or(node.items) else { break };
            pass = pass.min(self.child(id, item, Token::Index(index))?);
            mark(marks, index);
        }

        match node.contains {
            Some(contained) => Ok(pass.min(self.contains(node, contained, items, marks)?)),
            None => Ok(pass),
        }
    }

    fn contains(
        &mut self,
        node: &Node,
        contained: NodeId,
        items: &'a [Instance<'a>],
        marks: &mut Marks,
    ) -> Outcome {
        let mut found = 0;
        let mut unknown = 0;
        for (index, item) in items.iter().enumerate() {
            match self.attempt(contained, item, &mut [])? {
                Some(Pass::Valid) => {
                    found += 1;
                    mark(marks, index);
                }
                Some(Pass::Unknown) => unknown += 1,
                None => {}
            }
        }

        let allowed = node.rules.contains_count;
        let allowed_counts =
            (found..=found + unknown).filter(|count| allowed.allows(*count)).count();
        match allowed_counts {
            0 => {
                Err(self.fail(Problem::Count { noun: "items that match contains", found, allowed }))
            }
            _ if allowed_counts > unknown => Ok(Pass::Valid),
            _ => Ok(Pass::Unknown),
        }
    }

    pub(super) fn members(
        &mut self,
        node: &'a Node,
        members: &'a Members<'a>,
        marks: &mut Marks,
    ) -> Outcome {
        let mut pass = Pass::Valid;
        for (index, (name, member)) in members.0.iter().enumerate() {
            self.budget.spend(search_steps(name, node.properties.len()))?;
            let token = Token::Name(name);

            let declared = node.properties.get(&**name);
            if let Some(&id) = declared {
                pass = pass.min(self.child(id, member, token)?);
            }

            let mut is_covered = declared.is_some();
            for (source, &id) in &node.pattern_properties {
                let is_match = self.matches(source, name)?;
                is_covered |= is_match != Some(false);
                pass = pass.min(match is_match {
                    Some(true) => self.child(id, member, token)?,
                    Some(false) => Pass::Valid,
                    None => self.unknown(),
                });
            }

            if let Some(id) = node.additional_properties.filter(|_| !is_covered) {
                pass = pass.min(self.child(id, member, token)?);
                is_covered = true;
            }
            if is_covered {
                mark(marks, index);
            }
            if let Some(id) = node.property_names {
                pass = pass.min(self.name(id, name)?);
            }
        }
        Ok(pass)
    }

    /// The name is a value only for this call, so a walk of its own borrows it.
    fn name(&mut self, id: NodeId, name: &'a str) -> Outcome {
        let value = Instance::String(name.into());
        let mut walk = Walk {
            graph: self.graph,
            library: self.library,
            budget: self.budget,
            violation: Violation::default(),
            unknown_count: 0,
            level: self.level,
        };

        match walk.attempt(id, &value, &mut [])? {
            Some(Pass::Valid) => Ok(Pass::Valid),
            Some(Pass::Unknown) => Ok(self.unknown()),
            None => Err(self.fail(Problem::Name(name))),
        }
    }

    /// Applies all other subschemas of the node, and then `rest` to what they have left.
    pub(super) fn with_unevaluated(
        &mut self,
        node: &'a Node,
        rest: NodeId,
        value: &'a Instance<'a>,
        outer_marks: &mut Marks,
    ) -> Outcome {
        let unknown_before = self.unknown_count;
        let mut marks = self.new_marks(value.child_count())?;
        let mut pass = self.subschemas(node, value, &mut marks)?;
        outer_marks.fill(true);

        // A subschema that could not be evaluated may have left marks, and so may a metaschema.
        if self.unknown_count > unknown_before || node.rules.metaschema.is_some() {
            return Ok(if marks.contains(&false) { self.unknown() } else { pass });
        }

        for index in (0..marks.len()).filter(|index| !marks[*index]) {
            pass = pass.min(match value {
                Instance::Array(items) => self.child(rest, &items[index], Token::Index(index))?,
                Instance::Object(Members(members)) => {
                    let (name, member) = &members[index];
                    self.child(rest, member, Token::Name(name))?
                }
                _ => unreachable!("only arrays and objects have marks"),
            });
        }
        Ok(pass)
    }

    pub(super) fn member(
        &mut self,
        members: &'a Members<'a>,
        name: &str,
    ) -> Result<Option<&'a Instance<'a>>, Spent> {
        self.budget.spend(search_steps(name, members.0.len()))?;
        Ok(members.get(name))
    }

    fn child(&mut self, id: NodeId, value: &'a Instance<'a>, token: Token<'a>) -> Outcome {
        let outcome = self.visit(id, value, &mut []);
        if outcome == Err(Stop::Invalid) {
            self.violation.path_outwards.push(token);
        }
        outcome
    }
}

fn mark(marks: &mut Marks, index: usize) {
    if let Some(mark) = marks.get_mut(index) {
        *mark = true;
    }
}
