//! Finds the id that each dead letter stands for. A letter may look like an output, or be a copy of its input. Pure.

use std::collections::{BTreeMap, BTreeSet};

use super::plan::Setup;
use super::run::Output;
use crate::ids::Ids;

#[derive(Default)]
pub struct Letters {
    counts: BTreeMap<String, usize>,
    /// Those that have the id of no expected output.
    pub unknown: usize,
}

impl Letters {
    /// Those of `actual` that `expected` lacks.
    pub fn beyond(setup: &Setup, expected: &[Output], actual: &[Output]) -> Letters {
        let known: BTreeSet<&String> = expected
            .iter()
            .filter(|output| !is_letter(setup, output))
            .map(|output| &output.id)
            .collect();
        let usual = Letters::count(setup, &known, expected);
        let mut letters = Letters::count(setup, &known, actual);

        for (id, count) in &mut letters.counts {
            *count = count.saturating_sub(usual.of(id));
        }
        letters.unknown = letters.unknown.saturating_sub(usual.unknown);
        letters
    }

    pub fn of(&self, id: &str) -> usize {
        self.counts.get(id).copied().unwrap_or(0)
    }

    fn count(setup: &Setup, known: &BTreeSet<&String>, outputs: &[Output]) -> Letters {
        let mut letters = Letters::default();
        let mut ids = setup.ids();

        for letter in outputs.iter().filter(|output| is_letter(setup, output)) {
            match possible_ids(setup, &mut ids, letter).into_iter().find(|id| known.contains(id)) {
                Some(id) => *letters.counts.entry(id).or_default() += 1,
                None => letters.unknown += 1,
            }
        }
        letters
    }
}

fn is_letter(setup: &Setup, output: &Output) -> bool {
    Some(&output.topic) == setup.dead_letters.as_ref()
}

/// As an output, as an input, and that of the only input with its key.
fn possible_ids(setup: &Setup, ids: &mut Ids, letter: &Output) -> Vec<String> {
    let mut possible = vec![letter.id.clone()];
    possible.extend(
        setup.input_topics().into_iter().filter_map(|topic| ids.try_of(topic, &letter.record)),
    );

    let key = letter.record.key.as_ref();
    let mut same_key = setup
        .inputs()
        .filter(|input| key.is_some() && input.key.as_ref().map(|data| &data.0) == key);
    if let (Some(input), None) = (same_key.next(), same_key.next()) {
        possible.push(ids.of(&input.topic, &input.record()));
    }
    possible
}
