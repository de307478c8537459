//! Compares the outputs of a run with those of the run without faults. Pure.
//!
//! The broker sees fetches, not processing. So only the committed records of the output topics count, and the
//! user's `--check`.

use std::collections::{BTreeMap, BTreeSet};

use ottla_commands::escape::quoted;
use serde::Serialize;

use super::baseline::{Baseline, Mark};
use super::letters::Letters;
use super::plan::{Comparison, Promise, Setup};
use super::run::{Ending, Outcome, Output, Stall};
use super::values::{Fields, StablePart, differing_names, fields};
use crate::fault::Action;
use crate::history::{Call, Event, Step};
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
    /// The program does not finish its work after a fault, in two runs.
    Stalled,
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
    /// Empty for a failed check and for a stall.
    pub names: Vec<Name>,
}

/// Why a run has neither passed nor failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Doubt {
    /// Outputs are missing, and dead letters that name no record may or may not be theirs.
    UnknownLetters,
    /// A service has further outputs, so the runs without faults may have ended in a pause.
    ShortBaseline,
    /// The check has failed, perhaps only for the duplicates of a producer without state.
    CheckAfterRestart,
}

/// An output with a field that differs from the runs without faults.
#[derive(Debug, PartialEq, Eq)]
pub struct Change {
    pub name: Name,
    pub field: String,
    pub expected: String,
    pub actual: String,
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
    let letters = Letters::beyond(setup, baseline, &run.outputs);
    let has_begun_again = has_begun_again(setup, run);

    let mut found = differences(setup, baseline, &run.outputs, &letters);
    if may_be_in_letters(baseline, &found, &letters) {
        found.remove(&Kind::Lost);
    }
    found.retain(|kind, _| match kind {
        Kind::Lost | Kind::WrongValue => setup.expect != Promise::AtMostOnce,
        Kind::Doubled => setup.expect != Promise::AtLeastOnce && !has_begun_again,
        _ => true,
    });

    if let Ending::Stalled(..) = run.ending {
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

    // A value may have the offset of its input, or a total that rightly lacks a dead letter.
    if setup.compares_fields() && !run.has_shifted_input && letters.is_empty() {
        let changed = changes(setup, baseline, &run.outputs).into_iter();
        found.insert(Kind::WrongValue, changed.map(|change| change.name).collect());
    }
    if goes_beyond_baseline(setup, baseline, &run.outputs) {
        found.clear();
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
        .filter(|_| !has_begun_again)
        .map(|_| Violation { kind: Kind::CheckFailed, names: Vec::new() }))
}

/// Whether a producer without state was restarted after a fault that no library could hide from it.
fn has_begun_again(setup: &Setup, run: &Outcome) -> bool {
    let is_fatal = |step: &Step| match &step.event {
        Event::Fired { fault, .. } => {
            fault.action.signals_process() || fault.action == Action::Deny
        }
        _ => false,
    };
    let mut later = run.steps.iter().skip_while(|step| !is_fatal(step));

    setup.excuses_restarts() && later.any(|step| matches!(step.event, Event::Started { .. }))
}

/// What a stall shows if it repeats. A program that only owes a commit has kept its promise.
pub fn of_stall(setup: &Setup, baseline: &Baseline, run: &Outcome) -> Option<Violation> {
    let Ending::Stalled(_, stall) = run.ending else { return None };
    if stall == Stall::Unproven || run.fired.is_empty() {
        return None;
    }

    let owes_outputs = !setup.outputs.is_empty() && setup.expect != Promise::AtMostOnce;
    let is_stuck = match setup.waves.last() {
        _ if owes_outputs => !has_all_outputs(setup, baseline, &run.outputs),
        Some(last_wave) => {
            let mut last_inputs = run.inputs.iter().rev().take(last_wave.len());
            baseline.commits_all && last_inputs.all(|fed| !fed.is_committed)
        }
        None => true,
    };
    if !is_stuck {
        return None;
    }

    // A service without input has no commit that would show that it has given a record up.
    let is_service_idle = setup.waves.is_empty() && !baseline.commits_all && stall == Stall::Silent;
    let letters = Letters::beyond(setup, baseline, &run.outputs);
    Some(match differences(setup, baseline, &run.outputs, &letters).remove(&Kind::Lost) {
        Some(names) if is_service_idle && owes_outputs => Violation { kind: Kind::Lost, names },
        _ => Violation { kind: Kind::Stalled, names: Vec::new() },
    })
}

pub fn doubt(setup: &Setup, baseline: &Baseline, run: &Outcome) -> Option<Doubt> {
    let outputs = &run.outputs;
    if run.check_failure.is_some() && has_begun_again(setup, run) {
        return Some(Doubt::CheckAfterRestart);
    }
    if goes_beyond_baseline(setup, baseline, outputs) {
        return Some(Doubt::ShortBaseline);
    }

    let letters = Letters::beyond(setup, baseline, outputs);
    let found = differences(setup, baseline, outputs, &letters);
    let may_have_lost =
        setup.expect != Promise::AtMostOnce && may_be_in_letters(baseline, &found, &letters);
    may_have_lost.then_some(Doubt::UnknownLetters)
}

/// Whether a service without input has written what it owes, and new outputs, too.
fn goes_beyond_baseline(setup: &Setup, baseline: &Baseline, outputs: &[Output]) -> bool {
    if !setup.waves.is_empty() || baseline.commits_all {
        return false;
    }

    // Under at-least-once a copy with another value is allowed, and so is no new output.
    let only_ids = StablePart::default();
    let allows_copies = setup.expect == Promise::AtLeastOnce && setup.compare == Comparison::Counts;
    let part = if allows_copies { &only_ids } else { &baseline.stable_part };
    let letters = Letters::beyond(setup, baseline, outputs);
    let marks = |outputs: &[Output]| {
        let results = outputs.iter().filter(|output| setup.outputs.contains(&output.topic));
        let results = results.filter(|output| letters.of(&output.id) == 0);
        BTreeSet::from_iter(results.map(|output| Mark::of(output, part)))
    };

    let expected = marks(&baseline.outputs);
    let actual = marks(outputs);
    !actual.is_subset(&expected)
        && (setup.expect == Promise::AtMostOnce || expected.is_subset(&actual))
}

impl Doubt {
    pub fn text(self) -> &'static str {
        match self {
            Doubt::UnknownLetters => {
                "outputs are missing, and the dead letters do not show whether they are theirs. Put the id of its input into each dead letter, and let --input-id and --output-id give an input and its outputs the same id"
            }
            Doubt::CheckAfterRestart => {
                "the check fails after a restart, which a producer without state may not be able to avoid. Add --reset to let that count"
            }
            Doubt::ShortBaseline => {
                "the program writes more than without faults, where it was stopped after a silence. Raise --patience to more than four times its longest pause"
            }
        }
    }
}

fn may_be_in_letters(
    baseline: &Baseline,
    found: &BTreeMap<Kind, Vec<Name>>,
    letters: &Letters,
) -> bool {
    let lost_ids = found.get(&Kind::Lost).into_iter().flatten().map(|name| &name.id);
    letters.may_stand_for(baseline, &BTreeSet::from_iter(lost_ids))
}

/// The first changed output of each id.
pub fn changes(setup: &Setup, baseline: &Baseline, outputs: &[Output]) -> Vec<Change> {
    let stable = |outputs: &[&Output]| {
        Vec::from_iter(outputs.iter().map(|output| baseline.stable_part.of(output)))
    };
    let expected = by_id(&baseline.outputs);
    let mut actual = by_id(outputs);
    actual.retain(|name, _| {
        setup.compare == Comparison::Counts && setup.outputs.contains(&name.topic)
    });

    let change = |(name, written): (Name, Vec<&Output>)| {
        let known = stable(expected.get(&name)?);
        Change::first(name, &known, &stable(&written))
    };
    actual.into_iter().filter_map(change).collect()
}

impl Change {
    fn first(name: Name, expected: &[Fields], actual: &[Fields]) -> Option<Change> {
        let known = BTreeSet::from_iter(expected);
        let changed = actual.iter().find(|fields| !known.contains(fields))?;

        let written = BTreeSet::from_iter(actual);
        let distance =
            |fields: &&Fields| (written.contains(fields), differing_names(fields, changed).len());
        let closest = expected.iter().min_by_key(distance)?;
        let field = differing_names(closest, changed).pop_first()?;

        let shown = |fields: &Fields| match fields.get(&field) {
            Some(items) if !items.is_empty() => quoted(items.join(&b',')),
            _ => "missing".to_owned(),
        };
        Some(Change { name, expected: shown(closest), actual: shown(changed), field })
    }

    pub fn text(&self) -> String {
        format!("{} is {}, and without faults {}", self.field, self.actual, self.expected)
    }
}

/// Whether waiting could bring no further output.
pub fn has_all_outputs(setup: &Setup, baseline: &Baseline, outputs: &[Output]) -> bool {
    let letters = Letters::beyond(setup, baseline, outputs);
    let found = differences(setup, baseline, outputs, &letters);

    let is_missing =
        found.contains_key(&Kind::Lost) && !may_be_in_letters(baseline, &found, &letters);
    !is_missing && !found.contains_key(&Kind::WrongValue)
}

/// Whatever is promised.
fn differences(
    setup: &Setup,
    baseline: &Baseline,
    outputs: &[Output],
    letters: &Letters,
) -> BTreeMap<Kind, Vec<Name>> {
    let group = if setup.compare == Comparison::Counts { by_id } else { by_key };
    let expected = group(&baseline.outputs);
    let actual = group(outputs);
    let compared = |output: &&Output| match setup.compare {
        Comparison::Counts => baseline.stable_part.of(output),
        Comparison::LastValue => fields(output, &setup.ignored_fields),
    };
    let of = |groups: &Groups<'_>, name: &Name| -> Vec<Fields> {
        groups.get(name).into_iter().flatten().map(compared).collect()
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

    let is_letter = |name: &Name| Some(&name.topic) == setup.dead_letters.as_ref();
    for name in actual.keys().filter(|name| !expected.contains_key(name) && !is_letter(name)) {
        found.entry(Kind::Unexpected).or_default().push(name.clone());
    }
    found
}

/// The values of one name.
struct Pair {
    expected: Vec<Fields>,
    actual: Vec<Fields>,
    /// The outputs for which there are dead letters.
    dead: usize,
}

impl Pair {
    fn by_counts(&self) -> Vec<Kind> {
        let mut balance = BTreeMap::<&Fields, isize>::new();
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
        let values: BTreeSet<Fields> =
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
