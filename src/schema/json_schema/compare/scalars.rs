//! Compares types, listed values, and the rules for numbers and strings.

use std::cmp::Ordering;

use super::writer::Writer;
use super::{Comparison, Outcome, Tolerance, add, finding};
use crate::json_schema::graph::{Bound, Count, Node, Rules, Types};
use crate::json_schema::number::{self, Decimal};
use crate::model::{Finding, Roles, quoted};

impl<'a> Comparison<'a> {
    pub(super) fn types_and_constants(&mut self, node: &Node, written: &Writer<'a>) -> Outcome {
        let Roles { reader, writer } = self.roles;
        let lost = written.types.without(node.rules.types);
        if node.accepts_none() {
            let problem = format!("{writer} allows a value here, and {reader} allows none");
            return Ok(vec![finding(problem, "allow it in both")]);
        }
        if lost != Types::NONE {
            let allowed = if written.types == Types::ALL {
                "any type".to_owned()
            } else {
                lost.names().join(" or ")
            };
            let accepted = node.rules.types.names().join(" or ");
            let problem =
                format!("{writer} allows {allowed}, and {reader} accepts only {accepted}");
            return Ok(vec![finding(
                problem,
                "keep the type, or list both types in the schema that reads",
            )]);
        }

        if node.rules.constants.is_none() {
            return Ok(Vec::new());
        }
        let Some(constants) = &written.constants else {
            return Ok(vec![self.stricter("one of the values in enum or const")]);
        };
        self.spend(constants.iter().map(|constant| 1 + constant.text.len() / 1024).sum())?;

        let missing =
            constants.iter().find(|constant| !node.rules.lists(constant)).map(|constant| {
                let value = quoted(constant.value.as_str().unwrap_or(&constant.text));
                let problem = format!("{writer} allows the value {value}, and {reader} does not");
                finding(problem, "list the value in the enum of both")
            });
        Ok(Vec::from_iter(missing))
    }

    pub(super) fn scalars(&self, reader: &Node, writer: &Writer<'a>, findings: &mut Vec<Finding>) {
        if writer.types.overlaps(Types::NUMBER) {
            self.number(&reader.rules, writer, findings);
        }
        if writer.types.overlaps(Types::STRING) {
            self.string(&reader.rules, writer, findings);
        }
    }

    /// Compares the keywords `min{noun}` and `max{noun}`.
    pub(super) fn count(
        &self,
        noun: &str,
        reader: Count,
        written: impl Iterator<Item = Count> + Clone,
    ) -> Vec<Finding> {
        let mut findings = Vec::new();
        if reader.min > written.clone().map(|count| count.min).max().unwrap_or(0) {
            findings.push(self.stricter(&format!("min{noun} {}", reader.min)));
        }
        if let Some(max) = reader.max
            && written.filter_map(|count| count.max).all(|written| written > max)
        {
            findings.push(self.stricter(&format!("max{noun} {max}")));
        }
        findings
    }

    fn number(&self, reader: &Rules, writer: &Writer<'a>, findings: &mut Vec<Finding>) {
        let written = || self.parts(writer).map(|part| &part.rules);
        if let Some(bound) = &reader.minimum
            && !written()
                .flat_map(|rules| &rules.minimum)
                .any(|own| implies(own, bound, Ordering::Greater))
        {
            let keyword = if bound.is_exclusive { "exclusiveMinimum" } else { "minimum" };
            add(findings, [self.stricter(&format!("{keyword} {}", bound.value))]);
        }
        if let Some(bound) = &reader.maximum
            && !written()
                .flat_map(|rules| &rules.maximum)
                .any(|own| implies(own, bound, Ordering::Less))
        {
            let keyword = if bound.is_exclusive { "exclusiveMaximum" } else { "maximum" };
            add(findings, [self.stricter(&format!("{keyword} {}", bound.value))]);
        }

        if let Some(step) = &reader.multiple_of {
            let implied = (!writer.types.overlaps(Types::FRACTION)).then_some(Decimal::ONE);
            let mut steps =
                written().flat_map(|rules| &rules.multiple_of).map(Decimal::of).chain(implied);
            if !steps.any(|own| own.is_multiple_of(Decimal::of(step))) {
                add(findings, [self.stricter(&format!("multipleOf {step}"))]);
            }
        }
    }

    fn string(&self, reader: &Rules, writer: &Writer<'a>, findings: &mut Vec<Finding>) {
        let written = || self.parts(writer).map(|part| &part.rules);
        add(findings, self.count("Length", reader.length, written().map(|rules| rules.length)));

        if let Some(pattern) = &reader.pattern
            && !written().any(|rules| rules.pattern == reader.pattern)
        {
            let remedy = "patterns cannot be compared: keep the same one, or have none in the schema that reads";
            let problem = self.stricter(&format!("the pattern {}", quoted(pattern))).problem;
            add(findings, [finding(problem, remedy)]);
        }
        if let Some(format) = reader.format.as_ref().filter(|_| self.tolerance == Tolerance::Exact)
            && !written().any(|rules| rules.format == reader.format)
        {
            add(findings, [self.stricter(&format!("the format {}", quoted(format)))]);
        }
    }
}

/// `inward` is how a tighter bound compares with a looser one.
fn implies(written: &Bound, read: &Bound, inward: Ordering) -> bool {
    match number::order(&written.value, &read.value) {
        Ordering::Equal => written.is_exclusive || !read.is_exclusive,
        order => order == inward,
    }
}
