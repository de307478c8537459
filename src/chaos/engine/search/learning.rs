//! Runs the program without faults until two runs agree, and notes what those runs cannot show.

use std::collections::BTreeSet;

use ottla_admin::words::{examples, plural};
use ottla_commands::escape::quoted;
use ottla_commands::failure::Failure;
use ottla_os::TokioEnv;

use super::show;
use super::trial::{add_hazards, note_changing_fields};
use crate::engine::baseline::{Baseline, find_ids};
use crate::engine::plan::{Comparison, Setup};
use crate::engine::report::{Report, Verdict};
use crate::engine::run::{Ending, Outcome, Output, run};
use crate::engine::values::{fields, is_within};
use crate::engine::verdict;

/// Two of them must agree. A rebalance at the start may double records even without a fault.
const BASELINE_RUNS_MAX: usize = 3;

/// Why nothing can be said about the program.
pub(super) struct Inconclusive {
    why: String,
    outcome: Box<Outcome>,
}

/// The runs without faults. `None` if they conclude the report.
pub(super) async fn begin(
    env: &TokioEnv,
    setup: &mut Setup,
    report: &mut Report,
) -> Result<Option<Baseline>, Failure> {
    show("running without faults");
    let (baseline, outcome) = match learn(env, setup).await? {
        Ok(learned) => learned,
        Err(Inconclusive { why, outcome }) => {
            report.conclude(Verdict::Inconclusive, format!("without faults: {why}"));
            report.timeline = Some(*outcome);
            return Ok(None);
        }
    };
    check_ignored_fields(setup, &outcome.outputs)?;

    let id = |expression: &Option<String>| expression.clone().unwrap_or_else(|| "key".to_owned());
    let mut line = format!("without faults: {}", plural(outcome.inputs.len(), "input"));
    if !setup.outputs.is_empty() {
        line += &format!(
            " by {}, {} by {}",
            id(&setup.input_id),
            plural(outcome.outputs.len(), "output"),
            id(&setup.output_id)
        );
    }
    show(&format!("{line}, in {:.1} s", outcome.took.as_secs_f64()));
    if !baseline.paths.is_empty() {
        let paths = Vec::from_iter(baseline.paths.iter().map(ToString::to_string));
        show(&format!("the program {}", paths.join(", ")));
    }

    note_limits(setup, &baseline, report);
    note_topics(setup, &baseline, report);
    note_changing_fields(setup, &baseline, report);
    add_hazards(setup, &outcome, report);
    report.timeline = Some(outcome);
    Ok(Some(baseline))
}

fn note_limits(setup: &Setup, baseline: &Baseline, report: &mut Report) {
    if setup.excuses_restarts() {
        report.add_note(
            "without --input and --reset the program is taken to have no state, so the duplicates of a restart do not count",
        );
    }
    if !baseline.commits_all && setup.waves.is_empty() {
        report.add_note("the program does not exit, so each run ends after a silence");
    } else if !baseline.commits_all {
        report.add_note(
            "the program does not commit all its input while it runs, so each run ends after a silence",
        );
    }
    let counts_outputs = setup.compare == Comparison::Counts && !setup.outputs.is_empty();
    if counts_outputs && verdict::has_indistinct_outputs(baseline) {
        report.add_note(
            "some outputs have the same id and cannot be told apart, so a duplicate can hide a loss. Add --output-id",
        );
    }
    if counts_outputs && baseline.matched_ids.is_empty() && !setup.waves.is_empty() {
        report.add_note(
            "no output has the id of an input, so explanations say less. Add --input-id and --output-id",
        );
    }
}

/// The topics in which a loss would not show.
fn note_topics(setup: &Setup, baseline: &Baseline, report: &mut Report) {
    let named = setup.output_topics();
    let is_read = |topic: &String| baseline.groups.values().any(|topics| topics.contains(topic));
    let written = baseline.calls.writes.keys();
    let unchecked = Vec::from_iter(
        written.filter(|topic| !named.contains(topic.as_str()) && !is_read(topic)).cloned(),
    );

    if !unchecked.is_empty() {
        report.add_note(&format!(
            "the records of {} are not compared. If a topic is a result of the program, name it with --output",
            examples(unchecked)
        ));
    }
    if !baseline.irregular_topics.is_empty() {
        report.add_note(&format!(
            "only one of the runs without faults writes to {}, so no seed aims there",
            examples(baseline.irregular_topics.iter().cloned())
        ));
    }
}

fn check_ignored_fields(setup: &Setup, outputs: &[Output]) -> Result<(), Failure> {
    let names =
        BTreeSet::from_iter(outputs.iter().flat_map(|output| fields(output, &[]).into_keys()));
    let is_unknown = |ignored: &&String| !names.iter().any(|name| is_within(name, ignored));
    let Some(unknown) = setup.ignored_fields.iter().find(is_unknown) else { return Ok(()) };

    let advice = match names.is_empty() {
        true => "Add --output".to_owned(),
        false => format!("The outputs have {}", examples(names)),
    };
    Err(Failure::Usage(format!(
        "--ignore-field {}: no output has this field. {advice}",
        quoted(unknown)
    )))
}

/// Fills in the ids that the setup leaves open. Also returns the last run.
pub(super) async fn learn(
    env: &TokioEnv,
    setup: &mut Setup,
) -> Result<Result<(Baseline, Outcome), Inconclusive>, Failure> {
    let mut earlier = Vec::new();
    loop {
        let mut outcome = run(env, setup, &[], None).await?;
        let inconclusive = |why: String, outcome: Outcome| {
            Ok(Err(Inconclusive { why, outcome: Box::new(outcome) }))
        };
        if let Some(why) = defect_of_baseline(setup, &outcome) {
            return inconclusive(why, outcome);
        }

        if earlier.is_empty() {
            for (input, fed) in setup.waves.iter_mut().flatten().zip(&outcome.inputs) {
                input.decoded = Some(fed.record.clone());
            }

            let found = find_ids(setup, &outcome.outputs);
            setup.input_id = found.input;
            setup.output_id = found.output;

            let mut ids = setup.ids();
            outcome
                .outputs
                .iter_mut()
                .for_each(|output| output.id = ids.of(&output.topic, &output.record));
        }

        let compared = earlier.iter().map(|first: &Outcome| Baseline::new(setup, first, &outcome));
        match compared.reduce(Result::or) {
            Some(Ok(baseline)) if setup.ordered && !verdict::has_order(&baseline) => {
                let why = "--ordered needs keys with several different outputs, in the same order in each run";
                return inconclusive(why.to_owned(), outcome);
            }
            Some(Ok(baseline)) => return Ok(Ok((baseline, outcome))),
            Some(Err(difference)) if earlier.len() + 1 == BASELINE_RUNS_MAX => {
                return inconclusive(format!("the runs differ: {difference}"), outcome);
            }
            Some(Err(_)) | None => earlier.push(outcome),
        }
    }
}

fn defect_of_baseline(setup: &Setup, outcome: &Outcome) -> Option<String> {
    if let Ending::Stalled(why, _) = &outcome.ending {
        return Some(why.clone());
    }
    if outcome.has_late_instance {
        let why = "an instance began to read only after the input had come. Raise --patience to more than twice the time of its start";
        return Some(why.to_owned());
    }
    if let Some(said) = &outcome.check_failure {
        return Some(format!("the check fails: {said}"));
    }

    let is_empty = |topic: &&String| outcome.outputs.iter().all(|output| output.topic != **topic);
    if let Some(topic) = setup.outputs.iter().find(is_empty) {
        return Some(format!("the program has written nothing to {topic}"));
    }

    let mut ids = setup.ids();
    let mut outputs = outcome.outputs.iter().filter(|output| setup.outputs.contains(&output.topic));
    let unnamed = outputs.find(|output| ids.try_of(&output.topic, &output.record).is_none())?;
    Some(format!("--output-id has no value for the output {}", unnamed.id))
}
