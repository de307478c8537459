//! Runs without faults, then seed by seed until the first violation, then shrinks and replays that plan.

use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

use ottla_admin::words::plural;
use ottla_os::TokioEnv;
use ottla_tools::escape::visible;
use ottla_tools::failure::Failure;
use ottla_tools::output;

use super::baseline::{Baseline, find_ids};
use super::explanation::explain;
use super::hazards::{self, Hazard};
use super::narration;
use super::plan::{Comparison, Disturbance, Plan, Promise, Setup};
use super::report::{Finding, Report, RunReport, RunResult, Verdict};
use super::run::{Ending, Outcome, run};
use super::seeds::{Choices, Seeds};
use super::shrink::{PARTS, Part, candidates};
use super::verdict::{self, Doubt, Kind, Violation};
use crate::fault::{Action, Point, Until};
use crate::history::{Cause, Event};

/// Two of them must agree. A rebalance at the start may double records even without a fault.
const BASELINE_RUNS_MAX: usize = 3;
/// A smaller plan is kept if it fails in so many runs in a row.
const CONFIRMATIONS: usize = 2;
/// Of so many plans that fail only sometimes, the most reliable one is reported.
const FINDINGS_MAX: usize = 3;

pub struct Search<'a> {
    pub env: TokioEnv,
    pub seeds: Range<u64>,
    pub choices: Choices,
    pub shrink_time: Duration,
    pub replays: u32,
    pub save_dir: &'a Path,
}

/// A plan, and one of its runs that has failed.
struct Failed {
    plan: Plan,
    baseline: Baseline,
    outcome: Outcome,
    violation: Violation,
}

struct Replayed {
    plan: Plan,
    finding: Finding,
    outcome: Outcome,
}

/// Why nothing can be said about the program.
struct Inconclusive {
    why: String,
    outcome: Box<Outcome>,
}

fn show(text: &str) {
    output::print_line(&visible(text));
}

impl Search<'_> {
    pub async fn run(&self, mut setup: Setup) -> Result<Report, Failure> {
        let mut report = Report::new(&setup);
        let Some(baseline) = begin(&self.env, &mut setup, &mut report).await? else {
            return Ok(report);
        };

        let mut findings = Vec::<Replayed>::new();
        for seed in self.seeds.clone() {
            let faults =
                Seeds { setup: &setup, baseline: &baseline, choices: &self.choices }.draw(seed);
            let plan = Plan::new(seed, setup.clone(), faults);
            let outcome = self.try_seed(&plan, &baseline, &mut report).await?;

            if let Some(violation) = verdict::find(&setup, &baseline, &outcome) {
                let replayed = self
                    .pursue(Failed { plan, baseline: baseline.clone(), outcome, violation })
                    .await?;
                let is_reliable = replayed.finding.replays_failed == self.replays;
                findings.push(replayed);
                if is_reliable || findings.len() == FINDINGS_MAX {
                    break;
                }
                show("it does not fail each time, so the search goes on");
            } else if let Ending::Stalled(why) = &outcome.ending
                && findings.is_empty()
            {
                report.conclude(Verdict::Inconclusive, format!("seed {seed} stalls: {why}"));
                report.timeline = Some(outcome);
                report.save(self.save_dir, &plan);
                return Ok(report);
            } else {
                report.timeline = Some(outcome);
            }
        }

        match findings.into_iter().max_by_key(|replayed| replayed.finding.replays_failed) {
            Some(Replayed { plan, finding, outcome }) => {
                report.conclude_with(finding, outcome);
                report.save(self.save_dir, &plan);
            }
            None => report.conclude_without_violation("seed"),
        }
        Ok(report)
    }

    /// A client library may hang by itself now and then, so a run that stalls is repeated once.
    async fn try_seed(
        &self,
        plan: &Plan,
        baseline: &Baseline,
        report: &mut Report,
    ) -> Result<Outcome, Failure> {
        let name = format!("seed {}", plan.seed);
        let outcome = attempt(&self.env, plan, baseline, &name, report).await?;
        if report.runs.pop_if(|run| run.result == RunResult::Stalled).is_none() {
            return Ok(outcome);
        }

        report.notes.push(format!("{name} has stalled, and was run again"));
        attempt(&self.env, plan, baseline, &name, report).await
    }

    async fn pursue(&self, mut failed: Failed) -> Result<Replayed, Failure> {
        let faults_before = failed.plan.faults.len();
        let records_before = failed.plan.setup.inputs().count();
        let deadline = Instant::now().checked_add(self.shrink_time);

        for part in PARTS {
            for candidate in candidates(&failed.plan, part) {
                let has_time = deadline.is_none_or(|deadline| Instant::now() < deadline);
                if has_time && self.try_smaller(&mut failed, candidate, part).await? {
                    break;
                }
            }
        }

        let Failed { plan, baseline, outcome, violation } = failed;
        let mut replays_failed = 0;
        for replay in 1..=self.replays {
            let again = run(&self.env, &plan.setup, &plan.faults, Some(&baseline)).await?;
            let has_failed = find_kind(&plan, &baseline, &again, violation.kind).is_some();
            replays_failed += u32::from(has_failed);
            let result = if has_failed { "violated" } else { "not violated" };
            show(&format!("replay {replay} of {}: {result}", self.replays));
        }

        let explanation = explain(&plan, &baseline, &outcome, &violation);
        let finding = Finding::new(&plan, explanation, self.replays, replays_failed);
        Ok(Replayed {
            plan,
            finding: Finding { faults_before, records_before, ..finding },
            outcome,
        })
    }

    /// Returns whether `failed` is the candidate now.
    async fn try_smaller(
        &self,
        failed: &mut Failed,
        mut candidate: Plan,
        part: Part,
    ) -> Result<bool, Failure> {
        let setup = &candidate.setup;
        show(&format!(
            "shrinking: {}, {}, {}",
            plural(candidate.faults.len(), "fault"),
            plural(setup.inputs().count(), "record"),
            plural(setup.instances as usize, "instance")
        ));

        let own_baseline = match part {
            Part::Faults => None,
            Part::Instances | Part::Input => match learn(&self.env, &mut candidate.setup).await? {
                Ok((baseline, _)) => Some(baseline),
                Err(_) => return Ok(false),
            },
        };
        let baseline = own_baseline.as_ref().unwrap_or(&failed.baseline);

        for confirmation in 1..=CONFIRMATIONS {
            let outcome =
                run(&self.env, &candidate.setup, &candidate.faults, Some(baseline)).await?;
            let Some(violation) = find_kind(&candidate, baseline, &outcome, failed.violation.kind)
            else {
                return Ok(false);
            };
            if confirmation == CONFIRMATIONS {
                failed.outcome = outcome;
                failed.violation = violation;
            }
        }

        failed.plan = candidate;
        if let Some(baseline) = own_baseline {
            failed.baseline = baseline;
        }
        Ok(true)
    }
}

fn find_kind(plan: &Plan, baseline: &Baseline, outcome: &Outcome, kind: Kind) -> Option<Violation> {
    verdict::find(&plan.setup, baseline, outcome).filter(|violation| violation.kind == kind)
}

pub async fn replay(
    env: &TokioEnv,
    mut plan: Plan,
    path: &Path,
    replays: u32,
) -> Result<Report, Failure> {
    show(&format!("replaying: {}", plan.setup.command.join(" ")));
    let mut report = Report::new(&plan.setup);
    let Some(baseline) = begin(env, &mut plan.setup, &mut report).await? else { return Ok(report) };

    let mut first_failure = None;
    let mut replays_failed = 0;
    for replay in 1..=replays {
        let outcome =
            attempt(env, &plan, &baseline, &format!("replay {replay}"), &mut report).await?;
        match verdict::find(&plan.setup, &baseline, &outcome) {
            Some(violation) => {
                replays_failed += 1;
                first_failure.get_or_insert((outcome, violation));
            }
            None => report.timeline = Some(outcome),
        }
    }

    match first_failure {
        None => report.conclude_without_violation("replay"),
        Some((outcome, violation)) => {
            let explanation = explain(&plan, &baseline, &outcome, &violation);
            report
                .conclude_with(Finding::new(&plan, explanation, replays, replays_failed), outcome);
        }
    }
    report.plan = Some(path.display().to_string());
    Ok(report)
}

/// One run with faults, with a line of progress.
async fn attempt(
    env: &TokioEnv,
    plan: &Plan,
    baseline: &Baseline,
    name: &str,
    report: &mut Report,
) -> Result<Outcome, Failure> {
    let outcome = run(env, &plan.setup, &plan.faults, Some(baseline)).await?;
    let is_violated = verdict::find(&plan.setup, baseline, &outcome).is_some();
    let reported = RunReport::new(name, plan, &outcome, is_violated);

    let faults = Vec::from_iter(plan.faults.iter().map(narration::planned)).join("; ");
    show(&format!("{name}: {} in {:.1} s: {faults}", reported.result.name(), reported.seconds));
    report.runs.push(reported);

    add_hazards(&plan.setup, &outcome, report);
    note_outages(plan, &outcome, report);
    for doubt in verdict::doubts(&plan.setup, baseline, &outcome.outputs)
        .into_iter()
        .filter(|_| !is_violated)
    {
        match doubt {
            Doubt::UnknownLetters => report.add_note(
                "some dead letters have the id of no output, so each has excused any one missing output. Keep the input's key in them",
            ),
            Doubt::OtherValue { id, value } => {
                let example = format!("in {name} the output {id} is {value}, unlike without faults");
                report.add_hazard(Hazard::OtherValue, &example);
            }
        }
    }
    Ok(outcome)
}

fn add_hazards(setup: &Setup, outcome: &Outcome, report: &mut Report) {
    for (hazard, example) in hazards::find(&outcome.steps) {
        let is_intended = setup.expect == Promise::AtMostOnce
            && matches!(hazard, Hazard::EarlyCommit | Hazard::WeakAcks);
        if !is_intended {
            report.add_hazard(hazard, &example);
        }
    }
}

fn note_outages(plan: &Plan, outcome: &Outcome, report: &mut Report) {
    for step in &outcome.steps {
        if let Event::Ended { number, cause: Cause::Limit } = step.event
            && let Disturbance::Traffic(fault) = &plan.faults[number].fault
            && (fault.action, fault.when.point, fault.until)
                == (Action::Refuse, Point::Produce, Until::ClientGivesUp)
        {
            let note = format!(
                "a failed delivery may be untested: the program has retried throughout an outage of {} s. If that is its \
                 client library, lower delivery.timeout.ms (librdkafka: message.timeout.ms), or raise --outage",
                fault.limit_ms as f64 / 1000.0
            );
            report.add_note(&note);
        }
    }
}

/// The runs without faults. `None` if they conclude the report.
async fn begin(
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

    if !baseline.commits_all {
        report.add_note(
            "the program does not commit all its input while it runs, so each run ends after a silence",
        );
    }
    let counts_outputs = setup.compare == Comparison::Counts && !setup.outputs.is_empty();
    if counts_outputs && verdict::has_indistinct_outputs(&baseline) {
        report.add_note(
            "some outputs have the same id and cannot be told apart, so a duplicate can hide a loss. Add --output-id",
        );
    }
    if counts_outputs && baseline.matched_ids.is_empty() && !setup.waves.is_empty() {
        report.add_note(
            "no output has the id of an input, so explanations say less. Add --input-id and --output-id",
        );
    }
    add_hazards(setup, &outcome, report);
    report.timeline = Some(outcome);
    Ok(Some(baseline))
}

/// Fills in the ids that the setup leaves open. Also returns the last run.
async fn learn(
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
            let found = find_ids(setup, &outcome.outputs);
            setup.input_id = found.input;
            setup.output_id = found.output;

            let mut ids = setup.ids();
            outcome
                .outputs
                .iter_mut()
                .for_each(|output| output.id = ids.of(&output.topic, &output.record));
        }

        let compared =
            earlier.iter().map(|outputs: &Vec<_>| Baseline::new(setup, outputs, &outcome));
        match compared.reduce(Result::or) {
            Some(Ok(baseline)) if setup.ordered && !verdict::has_order(&baseline) => {
                let why = "--ordered needs keys with several different outputs, in the same order in each run";
                return inconclusive(why.to_owned(), outcome);
            }
            Some(Ok(baseline)) => return Ok(Ok((baseline, outcome))),
            Some(Err(difference)) if earlier.len() + 1 == BASELINE_RUNS_MAX => {
                return inconclusive(format!("the runs differ: {difference}"), outcome);
            }
            Some(Err(_)) | None => earlier.push(outcome.outputs),
        }
    }
}

fn defect_of_baseline(setup: &Setup, outcome: &Outcome) -> Option<String> {
    if let Ending::Stalled(why) = &outcome.ending {
        return Some(why.clone());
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
