//! Compares the outputs of a run with those of the run without faults. Pure.
//!
//! The broker sees fetches, not processing. So only the committed records of the output topics count, and the
//! user's `--check`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ottla_tools::escape::quoted;
use serde::Serialize;

use super::baseline::{Baseline, Mark};
use super::letters::Letters;
use super::plan::{Comparison, Promise, Setup};
use super::run::{Ending, Outcome, Output};
use super::values::StablePart;
use crate::history::{Call, Event};
use crate::ids::short_text;

/// In the order in which they are reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// An acknowledged record is not in the log. That is Ottla's fault.
    BrokerLoss,
    Lost,
    Doubled,
    Reordered,
    WrongValue,
    Unexpected,
    CheckFailed,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    pub topic: String,
    /// An id, or a key.
    pub id: String,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Violation {
    pub kind: Kind,
    /// Empty for a failed check.
    pub names: Vec<Name>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Doubt {
    /// Each has excused one missing output.
    UnknownLetters,
    /// It may only say which process has written it, or when.
    OtherValue { id: String, value: String },
}

type Groups<'a> = BTreeMap<Name, Vec<&'a Output>>;

pub fn by_id(outputs: &[Output]) -> Groups<'_> {
    group(outputs, &|output| output.id.clone())
}

/// Records without a key have no order, so each id is a group.
pub fn by_key(outputs: &[Output]) -> Groups<'_> {
    group(outputs, &|output| {
        output.record.key.as_deref().map_or_else(|| output.id.clone(), short_text)
    })
}

fn group<'a>(outputs: &'a [Output], id_of: &dyn Fn(&Output) -> String) -> Groups<'a> {
    let mut groups = Groups::new();
    for output in outputs {
        groups
            .entry(Name { topic: output.topic.clone(), id: id_of(output) })
            .or_default()
            .push(output);
    }
    groups
}

/// The first kind that the run has.
pub fn find(setup: &Setup, baseline: &Baseline, run: &Outcome) -> Option<Violation> {
    let mut found = differences(setup, baseline, &run.outputs);
    found.retain(|kind, _| match kind {
        Kind::Lost | Kind::WrongValue => setup.expect != Promise::AtMostOnce,
        Kind::Doubled => setup.expect != Promise::AtLeastOnce,
        _ => true,
    });

    if let Ending::Stalled(_) = run.ending {
        let inputs =
            |name: &Name| Vec::from_iter(run.inputs.iter().filter(|fed| fed.id == name.id));
        let has_all_inputs = run.inputs.len() >= setup.inputs().count();
        let is_settled = |name: &Name| {
            has_all_inputs
                && baseline.matched_ids.contains_key(&name.id)
                && inputs(name).iter().all(|fed| fed.is_committed)
        };
        for kind in [Kind::Lost, Kind::WrongValue] {
            found.entry(kind).or_default().retain(is_settled);
        }
    }
    if setup.ordered {
        let keys = swaps(baseline, &run.outputs).into_iter().map(|swap| swap.key);
        found.insert(Kind::Reordered, keys.collect());
    }
    found.insert(Kind::BrokerLoss, lost_by_broker(setup, run));

    let violation = found.into_iter().find(|(_, names)| !names.is_empty());
    let violation = violation.map(|(kind, names)| Violation { kind, names });
    violation.or(run
        .check_failure
        .as_ref()
        .map(|_| Violation { kind: Kind::CheckFailed, names: Vec::new() }))
}

/// What is no violation, and yet not known to be right.
pub fn doubts(setup: &Setup, baseline: &Baseline, outputs: &[Output]) -> Vec<Doubt> {
    let mut doubts = Vec::new();
    if Letters::beyond(setup, &baseline.outputs, outputs).unknown > 0 {
        doubts.push(Doubt::UnknownLetters);
    }

    let mark = |output: &Output| Mark::of(output, &baseline.stable_part);
    let known: BTreeSet<Mark> = baseline.outputs.iter().map(mark).collect();
    let mut compared = outputs.iter().filter(|output| {
        setup.compare == Comparison::Counts && setup.outputs.contains(&output.topic)
    });
    if let Some(changed) = compared.find(|output| !known.contains(&mark(output))) {
        let value = quoted(changed.record.value.as_deref().unwrap_or_default());
        doubts.push(Doubt::OtherValue { id: changed.id.clone(), value });
    }
    doubts
}

/// Whether waiting could bring no further output.
pub fn has_all_outputs(setup: &Setup, baseline: &Baseline, outputs: &[Output]) -> bool {
    let found = differences(setup, baseline, outputs);
    !found.contains_key(&Kind::Lost) && !found.contains_key(&Kind::WrongValue)
}

/// Whatever is promised.
fn differences(
    setup: &Setup,
    baseline: &Baseline,
    outputs: &[Output],
) -> BTreeMap<Kind, Vec<Name>> {
    let group = if setup.compare == Comparison::Counts { by_id } else { by_key };
    let expected = group(&baseline.outputs);
    let actual = group(outputs);
    let letters = Letters::beyond(setup, &baseline.outputs, outputs);
    let part = if setup.compare == Comparison::Counts {
        &baseline.stable_part
    } else {
        &StablePart::Whole
    };
    let of = |groups: &Groups<'_>, name: &Name| -> Vec<Option<Bytes>> {
        groups.get(name).into_iter().flatten().map(|output| part.of(output)).collect()
    };

    let mut found = BTreeMap::<Kind, Vec<Name>>::new();
    for (name, wanted) in &expected {
        // One letter stands for all outputs of its input.
        let inputs = baseline.matched_ids.get(&name.id).copied().unwrap_or(1);
        let dead = letters.of(&name.id) * wanted.len().div_ceil(inputs);
        let dead = if setup.outputs.contains(&name.topic) { dead } else { 0 };

        let pair = Pair { expected: of(&expected, name), actual: of(&actual, name), dead };
        let kinds = match setup.compare {
            Comparison::Counts => pair.by_counts(),
            Comparison::LastValue => pair.by_last_value(),
        };
        kinds.into_iter().for_each(|kind| found.entry(kind).or_default().push(name.clone()));
    }

    let lost_ids: BTreeSet<&String> =
        found.get(&Kind::Lost).into_iter().flatten().map(|name| &name.id).collect();
    if lost_ids.len() <= letters.unknown {
        found.remove(&Kind::Lost);
    }

    let is_letter = |name: &Name| Some(&name.topic) == setup.dead_letters.as_ref();
    for name in actual.keys().filter(|name| !expected.contains_key(name) && !is_letter(name)) {
        found.entry(Kind::Unexpected).or_default().push(name.clone());
    }
    found
}

/// The values of one name.
struct Pair {
    expected: Vec<Option<Bytes>>,
    actual: Vec<Option<Bytes>>,
    /// The outputs for which there are dead letters.
    dead: usize,
}

impl Pair {
    fn by_counts(&self) -> Vec<Kind> {
        let mut balance = BTreeMap::<&Option<Bytes>, isize>::new();
        self.expected.iter().for_each(|value| *balance.entry(value).or_default() += 1);

        // By their values, a doubled record of an id cannot hide a lost one. But a value may say which process wrote it.
        let has_known_values = self.actual.iter().all(|value| balance.contains_key(value));
        let mut missing = self.expected.len().saturating_sub(self.actual.len());
        if has_known_values {
            self.actual.iter().for_each(|value| *balance.entry(value).or_default() -= 1);
            missing = balance.values().map(|count| (*count).max(0) as usize).sum();
        }

        let is_lost = missing > self.dead;
        let is_doubled =
            self.actual.len() + missing > self.expected.len() || (self.dead > 0 && missing == 0);
        [is_lost.then_some(Kind::Lost), is_doubled.then_some(Kind::Doubled)]
            .into_iter()
            .flatten()
            .collect()
    }

    fn by_last_value(&self) -> Vec<Kind> {
        match self.actual.last() {
            _ if self.dead > 0 => Vec::new(),
            None => vec![Kind::Lost],
            last if last != self.expected.last() => vec![Kind::WrongValue],
            Some(_) => Vec::new(),
        }
    }
}

/// The first two outputs of a key that are in the wrong order, by their ids.
pub struct Swap {
    pub key: Name,
    pub late: String,
    pub early: String,
}

/// Only the first appearance of an output counts. A repetition is a duplicate, and no reordering.
pub fn swaps(baseline: &Baseline, outputs: &[Output]) -> Vec<Swap> {
    let mark = |output: &Output| Mark::of(output, &baseline.stable_part);
    let actual = by_key(outputs);
    let mut swaps = Vec::new();

    for (key, expected) in by_key(&baseline.outputs) {
        let mut ranks = BTreeMap::new();
        for (rank, output) in expected.iter().enumerate() {
            ranks.entry(mark(output)).or_insert(rank);
        }

        let written = actual.get(&key).into_iter().flatten();
        let first_ranks: Vec<usize> =
            written.filter_map(|output| ranks.remove(&mark(output))).collect();
        if let Some(pair) = first_ranks.windows(2).find(|pair| pair[0] > pair[1]) {
            swaps.push(Swap {
                key,
                late: expected[pair[1]].id.clone(),
                early: expected[pair[0]].id.clone(),
            });
        }
    }
    swaps
}

/// Whether some key has outputs that can be told apart, and so an order.
pub fn has_order(baseline: &Baseline) -> bool {
    let marks = |outputs: &[&Output]| -> BTreeSet<Mark> {
        outputs.iter().map(|output| Mark::of(output, &baseline.stable_part)).collect()
    };
    baseline.has_stable_order
        && by_key(&baseline.outputs).values().any(|outputs| marks(outputs).len() > 1)
}

pub fn has_indistinct_outputs(baseline: &Baseline) -> bool {
    by_id(&baseline.outputs).values().any(|outputs| {
        let values: BTreeSet<Option<Bytes>> =
            outputs.iter().map(|output| baseline.stable_part.of(output)).collect();
        values.len() < outputs.len()
    })
}

fn lost_by_broker(setup: &Setup, run: &Outcome) -> Vec<Name> {
    let stored = by_id(&run.outputs);
    let topics = setup.output_topics();
    let mut lost = BTreeSet::new();

    for step in &run.steps {
        if let Event::Applied(call) = &step.event
            && let Call::Produce(produce) = &**call
            && produce.acks == -1
            && produce.transaction.is_none()
            && topics.contains(produce.place.topic.as_str())
        {
            let names = produce
                .ids
                .iter()
                .map(|id| Name { topic: produce.place.topic.clone(), id: id.clone() });
            lost.extend(names.filter(|name| !stored.contains_key(name)));
        }
    }
    lost.into_iter().collect()
}
