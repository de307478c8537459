//! The part of an output's value that is the same in each run, without timestamps and random numbers. Pure.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde_json::{Map, Value};

use super::run::Output;
use super::verdict::by_id;

/// Further fields count as changing.
const FIELDS_MAX: usize = 50;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StablePart {
    Whole,
    /// Of an object of JSON.
    Fields(BTreeSet<String>),
    /// Only ids tell outputs apart.
    Nothing,
}

impl StablePart {
    /// Of two runs without faults.
    pub fn between(first: &[Output], second: &[Output]) -> StablePart {
        let is_stable = |part: &StablePart| part.by_id(first) == part.by_id(second);
        if is_stable(&StablePart::Whole) {
            return StablePart::Whole;
        }

        let mut names = BTreeSet::new();
        names.extend(second.iter().filter_map(object).flatten().map(|(name, _)| name));
        let alone = |name: &String| StablePart::Fields(BTreeSet::from([name.clone()]));
        let stable: BTreeSet<String> =
            names.into_iter().take(FIELDS_MAX).filter(|name| is_stable(&alone(name))).collect();

        let has_fields = !stable.is_empty();
        Some(StablePart::Fields(stable))
            .filter(|part| has_fields && is_stable(part))
            .unwrap_or(StablePart::Nothing)
    }

    pub fn of(&self, output: &Output) -> Option<Bytes> {
        match (self, object(output)) {
            (StablePart::Nothing, _) => None,
            (StablePart::Fields(names), Some(mut fields)) => {
                fields.retain(|name, _| names.contains(name));
                Some(Value::Object(fields).to_string().into())
            }
            _ => output.record.value.clone(),
        }
    }

    fn by_id(&self, outputs: &[Output]) -> Vec<BTreeSet<Option<Bytes>>> {
        let parts =
            |same_id: Vec<&Output>| same_id.into_iter().map(|output| self.of(output)).collect();
        by_id(outputs).into_values().map(parts).collect()
    }
}

fn object(output: &Output) -> Option<Map<String, Value>> {
    serde_json::from_slice(output.record.value.as_ref()?).ok()
}
