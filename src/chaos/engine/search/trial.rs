//! Runs one plan and reports its verdict. A stall and a wrong value need a further run as proof.

use ottla_admin::words::examples;
use ottla_commands::failure::Failure;
use ottla_os::TokioEnv;

use super::show;
use crate::engine::baseline::Baseline;
use crate::engine::hazards::{self, Hazard};
use crate::engine::narration;
use crate::engine::plan::{Disturbance, Plan, Promise, Setup};
use crate::engine::report::{Report, RunReport, RunResult};
use crate::engine::run::{Ending, Outcome, run};
use crate::engine::verdict::{self, Kind, Violation};
use crate::fault::{Action, Point, Until};
use crate::history::{Cause, Event};

pub(super) struct Trials<'a> {
    pub env: &'a TokioEnv,
    pub baseline: Baseline,
    pub report: Report,
}

pub(super) struct Trial {
    pub outcome: Outcome,
    pub violation: Option<Violation>,
    /// Whether the violation rests on two runs that have stalled.
    pub is_repeated_stall: bool,
    /// Why a run without a violation has not passed.
    doubt: Option<String>,
}

impl Trial {
    fn result(&self) -> RunResult {
        match self.outcome.ending {
            _ if self.violation.is_some() => RunResult::Violated,
            Ending::Stalled(..) => RunResult::Stalled,
            _ if self.doubt.is_some() => RunResult::Undecided,
            _ if self.outcome.fired.is_empty() => RunResult::NoFaultFired,
            _ => RunResult::Passed,
        }
    }
}

impl Trials<'_> {
    pub async fn run(&mut self, plan: &Plan, name: &str) -> Result<Trial, Failure> {
        let mut trial = self.attempt(plan).await?;

        // A client library may hang by itself now and then.
        if trial.result() == RunResult::Stalled {
            show(&format!("{name} has stalled, and is run again"));
            self.report.notes.push(format!("{name} has stalled, and was run again"));
            let was_stuck =
                verdict::of_stall(&plan.setup, &self.baseline, &trial.outcome).is_some();

            trial = self.attempt(plan).await?;
            if was_stuck && trial.violation.is_none() {
                trial.violation = verdict::of_stall(&plan.setup, &self.baseline, &trial.outcome);
                trial.is_repeated_stall = trial.violation.is_some();
            }
        }

        self.add_to_report(plan, name, &trial);
        Ok(trial)
    }

    async fn attempt(&mut self, plan: &Plan) -> Result<Trial, Failure> {
        let setup = &plan.setup;
        let outcome = run(self.env, setup, &plan.faults, Some(&self.baseline)).await?;
        let mut violation = verdict::find(setup, &self.baseline, &outcome);
        let mut doubt =
            verdict::doubt(setup, &self.baseline, &outcome).map(|doubt| doubt.text().to_owned());

        let has_wrong_value =
            violation.as_ref().is_some_and(|found| found.kind == Kind::WrongValue);
        if has_wrong_value && setup.compares_fields() {
            doubt = verdict::changes(setup, &self.baseline, &outcome.outputs).first().map(|change| {
                format!(
                    "{}, but that field also depends on the time or on the order between partitions. Give the input its keys with -K, or add --partitions 1 or --ignore-field",
                    change.text()
                )
            });

            self.drop_changing_fields(setup).await?;
            violation = verdict::find(setup, &self.baseline, &outcome);
        }
        Ok(Trial { outcome, violation, is_repeated_stall: false, doubt })
    }

    /// Two runs in a row may agree in the minute of the day, or in a number that depends on the
    /// order between partitions. A later run with another order shows such fields.
    async fn drop_changing_fields(&mut self, setup: &Setup) -> Result<(), Failure> {
        show("a value differs, so the program runs without faults once more");
        let control = run(self.env, &setup.with_partitions_reversed(), &[], None).await?;

        self.baseline.stable_part.narrow(&self.baseline.outputs, &control.outputs);
        note_changing_fields(setup, &self.baseline, &mut self.report);
        Ok(())
    }

    fn add_to_report(&mut self, plan: &Plan, name: &str, trial: &Trial) {
        let outcome = &trial.outcome;
        let result = trial.result();
        let reported = RunReport::new(name, plan, outcome, result);
        let faults = Vec::from_iter(plan.faults.iter().map(narration::planned)).join("; ");
        show(&format!("{name}: {} in {:.1} s: {faults}", result.name(), reported.seconds));

        let report = &mut self.report;
        report.runs.push(reported);
        if result != RunResult::Stalled && !outcome.fired.is_empty() {
            report.coverage.on_fired(plan.seed);
        }
        if let Some(doubt) = &trial.doubt {
            report.doubt.get_or_insert_with(|| format!("in {name} {doubt}"));
        }

        add_hazards(&plan.setup, outcome, report);
        note_outages(plan, outcome, report);
        if trial.violation.is_none()
            && let Some(change) =
                verdict::changes(&plan.setup, &self.baseline, &outcome.outputs).first()
        {
            let example = format!("in the output {} of {name}, {}", change.name.id, change.text());
            report.add_hazard(Hazard::OtherValue, &example);
        }
    }
}

pub(super) fn note_changing_fields(setup: &Setup, baseline: &Baseline, report: &mut Report) {
    for (topic, names) in &baseline.stable_part.changing {
        if setup.compares_fields() && setup.outputs.contains(topic) {
            report.add_note(&format!(
                "these fields of {topic} change even without faults, and are not compared: {}. If one is a total over several partitions, add --partitions 1",
                examples(names.iter().cloned())
            ));
        }
    }
}

pub(super) fn add_hazards(setup: &Setup, outcome: &Outcome, report: &mut Report) {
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
                "the program has retried throughout an outage of {} s. To see what it does when its delivery timeout is over, lower that timeout or raise --outage",
                fault.limit_ms as f64 / 1000.0
            );
            report.add_note(&note);
        }
    }
}
