//! Explains a violation by its first record. Pure, with its submodules.

use std::collections::BTreeSet;

use ottla_admin::words::plural;
use ottla_base::text::shell;
use serde::Serialize;

use self::story::Story;
use super::baseline::Baseline;
use super::hazards;
use super::plan::{Comparison, Plan};
use super::run::{Ending, Outcome};
use super::verdict::{Kind, Name, Swap, Violation, by_id, by_key, changes, swaps};
use crate::history::Position;

mod mistakes;
mod story;

const IDS_MAX: usize = 100;

#[derive(Serialize)]
pub struct Explanation {
    pub kind: Kind,
    pub summary: String,
    /// The first ones.
    pub ids: Vec<String>,
    pub steps: Vec<String>,
    pub mistake: String,
    /// The indexes in the history of all steps of the story.
    #[serde(skip)]
    pub indexes: BTreeSet<usize>,
}

pub fn explain(
    plan: &Plan,
    baseline: &Baseline,
    run: &Outcome,
    violation: &Violation,
) -> Explanation {
    let first_input =
        |name: &&Name| run.inputs.iter().position(|fed| fed.id == name.id).unwrap_or(usize::MAX);
    let first = violation.names.iter().min_by_key(first_input);
    let mut summary = summary(plan, baseline, run, violation, first);
    let mut ids: BTreeSet<String> = first.iter().map(|name| name.id.clone()).collect();

    let is_of_first = |swap: &Swap| violation.kind == Kind::Reordered && Some(&swap.key) == first;
    if let Some(Swap { late, early, .. }) =
        swaps(baseline, &run.outputs).into_iter().find(is_of_first)
        && late != early
    {
        summary += &format!(", where {late} comes after {early}");
        ids = BTreeSet::from([late, early]);
    }
    let story = Story::new(plan, run, ids);
    let mut mistake = story.mistake(violation.kind, &hazards::find(&run.steps)).to_owned();

    if violation.kind == Kind::WrongValue {
        let changed = changes(&plan.setup, baseline, &run.outputs);
        if let Some(change) = changed.iter().find(|change| Some(&change.name) == first) {
            summary += &format!(", where {}", change.text());
            mistake += &format!(
                " If the field may differ, add --ignore-field {}",
                shell::word(&change.field)
            );
        }
    }

    Explanation {
        kind: violation.kind,
        summary,
        ids: violation.names.iter().take(IDS_MAX).map(|name| name.id.clone()).collect(),
        steps: story.lines(),
        mistake,
        indexes: story.indexes.iter().copied().collect(),
    }
}

fn summary(
    plan: &Plan,
    baseline: &Baseline,
    run: &Outcome,
    violation: &Violation,
    first: Option<&Name>,
) -> String {
    if let (Kind::Stalled, Ending::Stalled(why, _)) = (violation.kind, &run.ending) {
        return format!("the program stalls: {why}");
    }
    let Some(Name { topic, id }) = first else {
        return format!("the check fails: {}", run.check_failure.as_deref().unwrap_or_default());
    };
    let is_by_key =
        violation.kind == Kind::Reordered || plan.setup.compare == Comparison::LastValue;
    let all = if is_by_key { by_key(&baseline.outputs) } else { by_id(&baseline.outputs) };
    let total = all.keys().filter(|name| name.topic == *topic).count();
    let count = violation.names.iter().filter(|name| name.topic == *topic).count();

    let is_unique = all.values().all(|outputs| outputs.len() == 1);
    let some = format!("{count} of {}", plural(total, if is_unique { "record" } else { "id" }));
    let what = match violation.kind {
        Kind::BrokerLoss => {
            format!("{topic} lacks {} that a broker has acknowledged", plural(count, "record"))
        }
        Kind::Lost => format!("{topic} has lost {some}"),
        Kind::Doubled => format!("{topic} has duplicates of {some}"),
        Kind::Reordered => {
            format!("{topic} is out of order in {count} of {}", plural(total, "key"))
        }
        Kind::WrongValue if !is_by_key => format!("{topic} has a wrong value in {some}"),
        Kind::WrongValue => {
            format!("{topic} ends with another value in {count} of {}", plural(total, "key"))
        }
        Kind::Unexpected | Kind::CheckFailed | Kind::Stalled => {
            format!("{topic} has {} that the run without faults lacks", plural(count, "record"))
        }
    };

    let inputs: Vec<&Position> =
        run.inputs.iter().filter(|fed| fed.id == *id).map(|fed| &fed.position).collect();
    match inputs[..] {
        [position] => format!("{what}; the first is {id} ({position})"),
        _ => format!("{what}; the first is {id}"),
    }
}
