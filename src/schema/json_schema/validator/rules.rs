//! The keywords that have no subschema.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use serde_json::Number;

use super::{Outcome, Pass, Stop, Walk, search_steps};
use crate::budget::Spent;
use crate::json_schema::graph::{Constant, Count, Node, Rules, Selector};
use crate::json_schema::instance::{Instance, Members};
use crate::json_schema::number::{self, Decimal};
use crate::json_schema::violation::{Problem, Token};

/// Up to so many constants are compared one by one.
const SHORT_LIST_MAX: usize = 8;
/// For writing a value as text, beside the steps for its bytes.
const TEXT_STEPS: usize = 8;
/// For turning a number into a decimal, if it has few digits and if it has many.
const SHORT_DECIMAL_STEPS: usize = 4;
const LONG_DECIMAL_STEPS: usize = 90;

impl<'a> Walk<'a> {
    pub(super) fn rules(&mut self, node: &'a Node, value: &'a Instance<'a>) -> Outcome {
        let rules = &node.rules;
        if node.accepts_none() {
            return Err(self.fail(Problem::NoValue));
        }
        if !rules.types.overlaps(value.types()) {
            return Err(self.fail(Problem::Type { wanted: rules.types, found: value.types() }));
        }
        if let Some(constants) = &rules.constants
            && !self.is_listed(constants, value)?
        {
            return Err(self.fail(Problem::Constant));
        }

        let mut pass = Pass::Valid;
        match value {
            Instance::Null | Instance::Bool(_) => {}
            Instance::Number(number) => self.number(rules, number)?,
            Instance::String(text) => pass = self.string(rules, text)?,
            Instance::Array(items) => self.array(rules, items)?,
            Instance::Object(members) => self.object(node, members)?,
        }

        let Some(draft) = rules.metaschema else { return Ok(pass) };
        match self.library.is_schema(value, draft, self.budget)? {
            Some(true) => Ok(pass),
            Some(false) => Err(self.fail(Problem::NoSchema)),
            None => Ok(self.unknown()),
        }
    }

    /// `None` if the pattern cannot be evaluated.
    pub(super) fn matches(&mut self, source: &str, text: &str) -> Result<Option<bool>, Spent> {
        self.budget.spend(search_steps(source, self.graph.patterns.count()))?;
        match self.graph.patterns.get(source) {
            Some(pattern) => self.budget.search(&pattern.automaton, text),
            None => Ok(None),
        }
    }

    fn is_listed(&mut self, constants: &[Constant], value: &Instance<'_>) -> Result<bool, Spent> {
        if value.is_scalar() && constants.len() <= SHORT_LIST_MAX {
            self.budget
                .spend(constants.iter().map(|constant| 1 + constant.text.len() / 256).sum())?;
            return Ok(constants
                .iter()
                .any(|constant| value.equals_scalar(&constant.value) == Some(true)));
        }

        let text = self.text_of(value, constants.len())?;
        Ok(constants.binary_search_by(|constant| constant.text.cmp(&text)).is_ok())
    }

    /// It also pays for finding the text among `count` others.
    fn text_of(&mut self, value: &Instance<'_>, count: usize) -> Result<String, Spent> {
        let text = value.text();
        self.budget.spend(TEXT_STEPS + text.len() + search_steps(&text, count))?;
        Ok(text)
    }

    fn number(&mut self, rules: &'a Rules, number: &Number) -> Result<(), Stop> {
        let sides = [
            (&rules.minimum, Ordering::Less, ["at least", "above"]),
            (&rules.maximum, Ordering::Greater, ["at most", "below"]),
        ];
        for (bound, beyond, [inclusive, exclusive]) in sides {
            let Some(bound) = bound else { continue };
            let order = number::order(number, &bound.value);
            if order == beyond || (order.is_eq() && bound.is_exclusive) {
                let relation = if bound.is_exclusive { exclusive } else { inclusive };
                return Err(self.fail(Problem::Number { relation, bound: &bound.value }));
            }
        }

        match &rules.multiple_of {
            Some(step) if !self.is_multiple(number, step)? => {
                Err(self.fail(Problem::Number { relation: "a multiple of", bound: step }))
            }
            _ => Ok(()),
        }
    }

    fn is_multiple(&mut self, number: &Number, step: &Number) -> Result<bool, Spent> {
        if let (Some(number), Some(step)) = (number.as_i64(), step.as_i64()) {
            assert!(step > 0, "a step is positive");
            return Ok(number % step == 0);
        }

        let number = self.decimal(number)?;
        let step = self.decimal(step)?;

        // Each zero between the two exponents takes a division.
        self.budget.spend(4 + 4 * (number.exponent - step.exponent).clamp(0, 64) as usize)?;
        Ok(number.is_multiple_of(step))
    }

    fn decimal(&mut self, number: &Number) -> Result<Decimal, Spent> {
        let short = Decimal::of_short(number);
        self.budget.spend(if short.is_some() {
            SHORT_DECIMAL_STEPS
        } else {
            LONG_DECIMAL_STEPS
        })?;
        Ok(short.unwrap_or_else(|| Decimal::of(number)))
    }

    fn string(&mut self, rules: &'a Rules, text: &str) -> Outcome {
        if rules.length != Count::default() {
            self.budget.spend(1 + text.len() / 32)?;
            self.count("characters", text.chars().count(), rules.length)?;
        }
        if let Some(format) = &rules.format
            && !self.library.has_format(text, format, self.budget)?
        {
            return Err(self.fail(Problem::Format(format)));
        }

        let Some(source) = &rules.pattern else { return Ok(Pass::Valid) };
        match self.matches(source, text)? {
            Some(true) => Ok(Pass::Valid),
            Some(false) => Err(self.fail(Problem::Pattern)),
            None => Ok(self.unknown()),
        }
    }

    fn array(&mut self, rules: &Rules, items: &[Instance<'_>]) -> Result<(), Stop> {
        self.count("items", items.len(), rules.item_count)?;
        if !rules.has_unique_items {
            return Ok(());
        }

        let mut indexes = BTreeMap::new();
        for (index, item) in items.iter().enumerate() {
            // The map compares more texts than a binary search does.
            self.budget.spend(TEXT_STEPS + 4 * search_steps("", index))?;
            if let Some(earlier) = indexes.insert(self.text_of(item, index)?, index) {
                return Err(self.fail(Problem::EqualItems(earlier, index)));
            }
        }
        Ok(())
    }

    fn object(&mut self, node: &'a Node, members: &'a Members<'a>) -> Result<(), Stop> {
        let rules = &node.rules;
        self.count("properties", members.0.len(), rules.property_count)?;

        // The wrong branch of a union is left here, before the walk descends into its properties.
        for Selector { name, property } in &node.selectors {
            let constants = self.graph.node(*property).rules.constants.as_deref();
            let constants = constants.expect("a selector lists a constant");
            if let Some(member) = self.member(members, name)?
                && !(member.is_scalar() && self.is_listed(constants, member)?)
            {
                let stop = self.fail(Problem::Constant);
                self.violation.path_outwards.push(Token::Name(name));
                return Err(stop);
            }
        }

        for name in &rules.required {
            if self.member(members, name)?.is_none() {
                return Err(self.fail(Problem::Required(name)));
            }
        }
        for (property, names) in &rules.dependent_required {
            if self.member(members, property)?.is_none() {
                continue;
            }
            for needed in names {
                if self.member(members, needed)?.is_none() {
                    return Err(self.fail(Problem::Dependency { property, needed }));
                }
            }
        }
        Ok(())
    }

    fn count(&mut self, noun: &'static str, found: usize, allowed: Count) -> Result<(), Stop> {
        if allowed.allows(found) {
            Ok(())
        } else {
            Err(self.fail(Problem::Count { noun, found, allowed }))
        }
    }
}
