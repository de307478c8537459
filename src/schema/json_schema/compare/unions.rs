//! Compares `allOf`, `anyOf`, `oneOf`, `not` and `if`.

use super::writer::Writer;
use super::{BYTES_PER_STEP, Comparison, Exhausted, Outcome, Tolerance, add, finding, within};
use crate::json_schema::graph::{Node, NodeId, Types};
use crate::model::{Finding, Roles};

impl<'a> Comparison<'a> {
    pub(super) fn combinations(
        &mut self,
        reader: &Node,
        writer: &Writer<'a>,
        findings: &mut Vec<Finding>,
    ) -> Result<(), Exhausted> {
        for &member in &reader.all_of {
            add(findings, self.covers(member, writer)?);
        }
        if !reader.any_of.is_empty()
            && !self.has_union(&reader.any_of, writer, |part| &part.any_of)?
        {
            add(findings, self.some_branch(&reader.any_of, writer)?);
        }
        if !reader.one_of.is_empty()
            && !self.has_union(&reader.one_of, writer, |part| &part.one_of)?
        {
            add(findings, self.some_branch(&reader.one_of, writer)?);
            add(findings, self.exclusive(&reader.one_of, writer)?);
        }
        if let Some(excluded) = reader.not {
            add(findings, self.not(excluded, writer)?);
        }
        add(findings, self.condition(reader, writer)?);
        Ok(())
    }

    /// Chooses each branch of one of the writer's unions in turn.
    pub(super) fn each_branch(&mut self, reader: NodeId, writer: &Writer<'a>) -> Outcome {
        let mut rest = writer.clone();
        let branches = rest.unions.pop().expect("the caller saw a union");
        for &branch in branches {
            let chosen = self.narrowed(&rest, &[branch])?;
            let findings = self.covers(reader, &chosen)?;
            if !findings.is_empty() {
                return Ok(findings);
            }
        }
        Ok(Vec::new())
    }

    /// Whether the writer has the same union.
    fn has_union(
        &mut self,
        read: &[NodeId],
        writer: &Writer<'a>,
        union: fn(&Node) -> &Vec<NodeId>,
    ) -> Result<bool, Exhausted> {
        for written in self.parts(writer).map(union) {
            if self.is_union_unchanged(read, written)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Each value of the writer needs a branch. Its types and its listed values may have different ones.
    fn some_branch(&mut self, branches: &[NodeId], writer: &Writer<'a>) -> Outcome {
        let findings = self.one_branch(branches, writer)?;
        if findings.is_empty() || !writer.unions.is_empty() {
            return Ok(findings);
        }

        let case = |types, constants| Writer {
            parts: writer.parts.clone(),
            unions: Vec::new(),
            types,
            constants,
        };
        let count = writer.constants.as_ref().map_or(writer.types.each().count(), Vec::len);
        if count < 2 {
            return Ok(findings);
        }
        self.spend(count * writer.parts.len().max(1))?;
        let cases: Vec<Writer<'a>> = match &writer.constants {
            Some(constants) => {
                constants.iter().map(|own| case(Types::of(&own.value), Some(vec![*own]))).collect()
            }
            None => writer.types.each().map(|types| case(types, None)).collect(),
        };

        for case in &cases {
            let findings = self.one_branch(branches, case)?;
            if !findings.is_empty() {
                return Ok(findings);
            }
        }
        Ok(Vec::new())
    }

    fn one_branch(&mut self, branches: &[NodeId], written: &Writer<'a>) -> Outcome {
        // Branches mostly keep their order, so the search goes on from the last match.
        let start =
            self.recent_branches.get(&branches[0]).map_or(0, |recent| recent % branches.len());
        let mut candidates = 0;
        let mut findings = Vec::new();
        for index in (start..branches.len()).chain(0..start) {
            if !self.is_candidate(self.reader.node(branches[index]), written)? {
                continue;
            }
            candidates += 1;
            findings = self.covers(branches[index], written)?;
            if findings.is_empty() {
                self.recent_branches.insert(branches[0], index);
                return Ok(findings);
            }
        }

        if candidates == 1 {
            return Ok(findings);
        }
        let Roles { reader, writer } = self.roles;
        let types = written.types.names().join(" or ");
        let problem = format!(
            "{writer} allows values of type {types} that no single branch of the union in {reader} accepts"
        );
        Ok(vec![finding(
            problem,
            "keep each branch, and add or loosen branches only in the schema that reads",
        )])
    }

    /// A quick look at the types and tags.
    fn is_candidate(&mut self, branch: &Node, writer: &Writer<'a>) -> Result<bool, Exhausted> {
        self.spend(1 + branch.tags.len() * writer.parts.len())?;
        let is_other = |part: &Node| {
            branch.tags.iter().any(|(name, tag)| part.tags.get(name).is_some_and(|own| own != tag))
        };
        Ok(branch.rules.types.overlaps(writer.types)
            && !(writer.types == Types::OBJECT && self.parts(writer).any(is_other)))
    }

    /// A value that matches two branches of a `oneOf` is invalid. By custom that only matters if it was an `anyOf`.
    fn exclusive(&mut self, branches: &[NodeId], writer: &Writer<'a>) -> Outcome {
        let had_any_of = self.parts(writer).any(|part| part.any_of.len() > 1);
        let had_one_of = self.parts(writer).any(|part| !part.one_of.is_empty());
        if self.tolerance != Tolerance::Exact && (had_one_of || !had_any_of) {
            return Ok(Vec::new());
        }

        let graph = self.reader;
        for (second, &id) in branches.iter().enumerate() {
            for (first, &earlier) in branches[..second].iter().enumerate() {
                self.spend(1 + graph.node(id).bytes / BYTES_PER_STEP)?;
                if !are_disjoint(graph.node(id), graph.node(earlier), writer.types) {
                    let Roles { reader, writer } = self.roles;
                    let problem = format!(
                        "a value of {writer} may match both branch {first} and branch {second} of the oneOf in {reader}"
                    );
                    return Ok(vec![finding(
                        problem,
                        "use anyOf, or give the branches a required property with a const",
                    )]);
                }
            }
        }
        Ok(Vec::new())
    }

    /// The writer must exclude all that the reader excludes, so the two change places.
    fn not(&mut self, excluded: NodeId, writer: &Writer<'a>) -> Outcome {
        if !self.reader.node(excluded).rules.types.overlaps(writer.types) {
            return Ok(Vec::new());
        }

        for written in self.parts(writer).filter_map(|part| part.not) {
            let mut reverse =
                Box::new(Comparison::new(self.writer, self.reader, self.roles, Tolerance::Exact));
            reverse.steps = self.steps;
            reverse.level = self.level;
            let findings = reverse.value(written, &[excluded], writer.types)?;

            self.steps = reverse.steps;
            if findings.is_empty() {
                return Ok(findings);
            }
        }
        Ok(vec![self.stricter("that values do not match its not")])
    }

    fn condition(&mut self, reader: &Node, writer: &Writer<'a>) -> Outcome {
        let Some(condition) = reader.condition else { return Ok(Vec::new()) };
        let mut then = Vec::new();
        let mut otherwise = Vec::new();
        for part in self.parts(writer) {
            if let Some(written) = part.condition
                && self.is_unchanged(condition, written)?
            {
                then.extend(part.then);
                otherwise.extend(part.otherwise);
            }
        }

        let mut findings = Vec::new();
        for (segment, read, written) in
            [("[then]", reader.then, then), ("[else]", reader.otherwise, otherwise)]
        {
            let Some(read) = read else { continue };
            let case = self.narrowed(writer, &written)?;
            add(&mut findings, within(segment, self.covers(read, &case)?));
        }
        Ok(findings)
    }
}

/// Whether no value of these types satisfies both.
fn are_disjoint(a: &Node, b: &Node, types: Types) -> bool {
    let shared = types.and(a.rules.types).and(b.rules.types);
    let has_other_tag = |(name, tag): (&String, &String)| {
        b.tags.get(name).is_some_and(|own| own != tag)
            && (a.rules.required.contains(name) || b.rules.required.contains(name))
    };

    shared == Types::NONE
        || shared == Types::OBJECT && a.tags.iter().any(has_other_tag)
        || a.rules
            .constants
            .as_ref()
            .is_some_and(|own| !own.iter().any(|constant| b.rules.lists(constant)))
}
