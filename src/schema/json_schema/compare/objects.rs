//! Compares the rules for objects: open, closed and partly open ones, required properties and dependencies.

use std::collections::BTreeSet;

use super::writer::Writer;
use super::{BYTES_PER_STEP, Comparison, Exhausted, Outcome, Tolerance, add, finding, within};
use crate::json_schema::graph::{Graph, Node, NodeId, Types};
use crate::json_schema::pattern;
use crate::json_schema::violation::segment;
use crate::model::{Finding, Roles, quoted};

/// The subschemas that apply to a property.
#[derive(Default)]
struct Applied {
    ids: Vec<NodeId>,
    /// By its name or by a pattern.
    is_declared: bool,
    /// A pattern could not be matched, so there may be more.
    is_incomplete: bool,
}

impl<'a> Comparison<'a> {
    pub(super) fn object(
        &mut self,
        reader: &Node,
        writer: &Writer<'a>,
        findings: &mut Vec<Finding>,
    ) -> Result<(), Exhausted> {
        let parts = self.parts(writer);
        let mut names: BTreeSet<&String> = reader.properties.keys().collect();
        if reader.additional_properties.is_some() || !reader.pattern_properties.is_empty() {
            self.spend(parts.clone().map(|part| part.bytes / BYTES_PER_STEP).sum())?;
            names.extend(parts.clone().flat_map(|part| part.properties.keys()));
        }
        for name in names {
            let inner = self.property(name, reader, writer)?;
            add(findings, within(&segment(name), inner));
        }

        for (source, &read) in &reader.pattern_properties {
            let inner = self.undeclared(read, writer, |part| matching_pattern(part, source))?;
            add(findings, within(&format!("[pattern {}]", quoted(source)), inner));
        }
        add(findings, self.additional(reader, writer)?);

        if let Some(read) = reader.property_names {
            let written: Vec<NodeId> =
                parts.clone().filter_map(|part| part.property_names).collect();
            add(findings, within("[propertyNames]", self.value(read, &written, Types::STRING)?));
        }
        add(
            findings,
            self.count(
                "Properties",
                reader.rules.property_count,
                parts.map(|part| part.rules.property_count),
            ),
        );
        self.required(reader, writer, findings);
        self.dependencies(reader, writer, findings)
    }

    fn property(&mut self, name: &str, reader: &Node, writer: &Writer<'a>) -> Outcome {
        let mut read = Applied::default();
        self.apply(self.reader, reader, name, &mut read)?;
        if read.is_incomplete {
            return Ok(vec![self.undecided("a pattern that cannot be matched")]);
        }

        let written = self.written(writer, name)?;
        let mut findings = Vec::new();
        for &id in &read.ids {
            add(&mut findings, self.value(id, &written.ids, Types::ALL)?);
        }
        if findings.is_empty() {
            return Ok(findings);
        }

        let is_added = reader.properties.contains_key(name)
            && !written.is_declared
            && written.ids.iter().all(|id| self.writer.node(*id).accepts_all());
        let is_removed =
            !read.is_declared && read.ids.iter().any(|id| self.reader.node(*id).accepts_none());
        // A branch of a union that is not chosen yet may still declare or require the property.
        let is_lenient = self.tolerance == Tolerance::Lenient && writer.unions.is_empty();
        Ok(match self.requires(writer, name) {
            _ if is_added && is_lenient => Vec::new(),
            _ if is_added => vec![self.added_to_open_object()],
            false if is_removed && is_lenient => Vec::new(),
            false if is_removed => vec![self.removed_from_closed_object()],
            _ => findings,
        })
    }

    fn additional(&mut self, node: &Node, written: &Writer<'a>) -> Outcome {
        let Some(read) = node.additional_properties else { return Ok(Vec::new()) };
        let findings = self.undeclared(read, written, |part| {
            let patterns = part.pattern_properties.iter();
            let own = patterns.filter(|(source, _)| !node.pattern_properties.contains_key(*source));
            own.map(|(_, id)| Some(*id)).chain([part.additional_properties]).collect()
        })?;

        if !findings.is_empty() && self.reader.node(read).accepts_none() {
            let Roles { reader, writer } = self.roles;
            let problem = format!(
                "{writer} allows further properties, and {reader} has additionalProperties false"
            );
            return Ok(vec![finding(problem, "allow the same further properties in both")]);
        }
        Ok(within(".*", findings))
    }

    /// Compares the properties that no schema names. `cases` gives the subschemas of a part of the writer, of which one
    /// applies to each such property. It is enough that one part restricts them sufficiently.
    fn undeclared(
        &mut self,
        read: NodeId,
        writer: &Writer<'a>,
        cases: impl Fn(&Node) -> Vec<Option<NodeId>>,
    ) -> Outcome {
        let mut reported = self.value(read, &[], Types::ALL)?;
        let is_restricting = |part: &&Node| {
            part.additional_properties.is_some() || !part.pattern_properties.is_empty()
        };
        for part in self.parts(writer).filter(is_restricting) {
            if reported.is_empty() {
                break;
            }
            self.spend(
                1 + part
                    .pattern_properties
                    .keys()
                    .map(|source| 1 + source.len() / BYTES_PER_STEP)
                    .sum::<usize>(),
            )?;

            reported.clear();
            for case in cases(part) {
                add(&mut reported, self.value(read, case.as_slice(), Types::ALL)?);
            }
        }
        Ok(reported)
    }

    fn required(&self, node: &Node, written: &Writer<'a>, findings: &mut Vec<Finding>) {
        let Roles { reader, writer } = self.roles;
        for name in node.rules.required.iter().filter(|name| !self.requires(written, name)) {
            let has_default =
                node.properties.get(name).is_some_and(|id| self.reader.has_default(*id));
            if has_default && self.tolerance != Tolerance::Exact {
                continue;
            }

            let problem = format!("{reader} requires this property, and {writer} may omit it");
            let remedy = if has_default {
                "consumers must fill in the default before they validate"
            } else {
                "give it a default, or require it in both or in neither"
            };
            add(findings, within(&segment(name), vec![finding(problem, remedy)]));
        }
    }

    fn dependencies(
        &mut self,
        reader: &Node,
        writer: &Writer<'a>,
        findings: &mut Vec<Finding>,
    ) -> Result<(), Exhausted> {
        let parts = self.parts(writer);
        for (name, needed) in &reader.rules.dependent_required {
            if self.forbids(writer, name)? {
                continue;
            }
            let written = parts.clone().filter_map(|part| part.rules.dependent_required.get(name));
            let is_implied = |other: &String| {
                other == name
                    || self.requires(writer, other)
                    || written.clone().any(|own| own.contains(other))
            };
            if let Some(other) = needed.iter().find(|other| !is_implied(other)) {
                add(
                    findings,
                    [self.stricter(&format!(
                        "the property {} beside {}",
                        quoted(other),
                        quoted(name)
                    ))],
                );
            }
        }

        for (name, &read) in &reader.dependent_schemas {
            if self.forbids(writer, name)? {
                continue;
            }
            let written: Vec<NodeId> = parts
                .clone()
                .filter_map(|part| part.dependent_schemas.get(name).copied())
                .collect();
            let objects =
                self.narrowed(&Writer { types: Types::OBJECT, ..writer.clone() }, &written)?;
            add(
                findings,
                within(&format!("[if it has {}]", quoted(name)), self.covers(read, &objects)?),
            );
        }
        Ok(())
    }

    fn requires(&self, writer: &Writer<'a>, name: &str) -> bool {
        self.parts(writer).any(|part| part.rules.required.contains(name))
    }

    fn forbids(&mut self, writer: &Writer<'a>, name: &str) -> Result<bool, Exhausted> {
        Ok(self.written(writer, name)?.ids.iter().any(|id| self.writer.node(*id).accepts_none()))
    }

    fn written(&mut self, writer: &Writer<'a>, name: &str) -> Result<Applied, Exhausted> {
        let mut applied = Applied::default();
        for part in self.parts(writer) {
            self.apply(self.writer, part, name, &mut applied)?;
        }
        Ok(applied)
    }

    fn apply(
        &mut self,
        graph: &Graph,
        node: &Node,
        name: &str,
        applied: &mut Applied,
    ) -> Result<(), Exhausted> {
        self.spend(1 + node.pattern_properties.len())?;
        let before = applied.ids.len();
        applied.ids.extend(node.properties.get(name));

        let mut is_incomplete = false;
        for (source, &id) in &node.pattern_properties {
            let pattern = graph.patterns.get(source);
            self.spend(pattern.map_or(0, |pattern| pattern.steps(name) / 16) as usize)?;
            match pattern.and_then(|pattern| pattern.regex.as_ref()) {
                Some(regex) => applied.ids.extend(regex.is_match(name).then_some(id)),
                None => is_incomplete = true,
            }
        }

        applied.is_incomplete |= is_incomplete;
        if applied.ids.len() > before || is_incomplete {
            applied.is_declared = true;
        } else {
            applied.ids.extend(node.additional_properties);
        }
        Ok(())
    }

    fn added_to_open_object(&self) -> Finding {
        let Roles { reader, writer } = self.roles;
        finding(
            format!(
                "only {reader} declares this property, and the object of {writer} is open, so its records may \
                 already have that name with any value: not even an optional property can be added to an open object"
            ),
            "set compatibilityPolicy=LENIENT on the subject to allow this, or close objects with \
             \"additionalProperties\": false from their first version on",
        )
    }

    fn removed_from_closed_object(&self) -> Finding {
        let Roles { reader, writer } = self.roles;
        finding(
            format!(
                "only {writer} declares this property, and the object of {reader} is closed, so it refuses it"
            ),
            "declare the property in both, or set compatibilityPolicy=LENIENT on the subject to allow this",
        )
    }
}

/// The subschemas of which one applies to each undeclared name that matches the pattern.
fn matching_pattern(part: &Node, source: &str) -> Vec<Option<NodeId>> {
    if let Some(&id) = part.pattern_properties.get(source) {
        return vec![Some(id)];
    }
    let overlapping =
        part.pattern_properties.iter().filter(|(own, _)| !pattern::are_disjoint(own, source));
    overlapping.map(|(_, id)| Some(*id)).chain([part.additional_properties]).collect()
}
