//! The result of a search or a replay: as text or JSON on standard output, and as files.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::path::{Path, PathBuf};

use clap::Args;
use ottla_admin::words::{examples, plural};
use ottla_base::text::shell;
use ottla_commands::escape::visible;
use ottla_commands::failure::Failure;
use ottla_commands::output;
use ottla_commands::refusal::{CHECK_FAILED, INCONCLUSIVE};
use ottla_os::private;
use serde::Serialize;

use super::coverage::Coverage;
use super::explanation::Explanation;
use super::hazards::Hazard;
use super::narration;
use super::plan::{Plan, Promise, Setup};
use super::run::Outcome;

mod markup;

#[derive(Args, Debug)]
pub struct Destinations {
    /// Print the report as one object of JSON
    #[arg(long)]
    json: bool,
    /// Also write it as JUnit XML, with a test for each run
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
    /// Also write it as one HTML page, with the timeline of the failed run or the last one
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    Passed,
    Violated,
    Inconclusive,
}

#[derive(Serialize)]
pub struct Report {
    result: Verdict,
    summary: String,
    command: Vec<String>,
    expect: Promise,
    violation: Option<Finding>,
    /// The file of the plan that has failed or stalled.
    pub plan: Option<String>,
    hazards: Vec<HazardReport>,
    pub notes: Vec<String>,
    pub runs: Vec<RunReport>,
    /// Empty for a replay, which only speaks for its plan.
    pub coverage: Coverage,
    #[serde(skip)]
    excuses_restarts: bool,
    /// The doubt of the first undecided run.
    #[serde(skip)]
    pub doubt: Option<String>,
    /// The run that the page shows.
    #[serde(skip)]
    pub timeline: Option<Outcome>,
}

#[derive(Serialize)]
pub struct Finding {
    pub seed: u64,
    #[serde(flatten)]
    pub explanation: Explanation,
    pub faults: usize,
    pub records: usize,
    /// Before the shrinking.
    pub faults_before: usize,
    pub records_before: usize,
    pub replays: u32,
    pub replays_failed: u32,
}

#[derive(Serialize)]
struct HazardReport {
    kind: Hazard,
    text: String,
}

#[derive(Serialize)]
pub struct RunReport {
    name: String,
    pub result: RunResult,
    pub seconds: f64,
    faults: Vec<FaultReport>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RunResult {
    Passed,
    Violated,
    Stalled,
    NoFaultFired,
    /// The run has a doubt.
    Undecided,
}

#[derive(Serialize)]
struct FaultReport {
    text: String,
    fired: bool,
}

impl Verdict {
    fn name(self) -> &'static str {
        match self {
            Verdict::Passed => "passed",
            Verdict::Violated => "violated",
            Verdict::Inconclusive => "inconclusive",
        }
    }
}

impl RunResult {
    pub fn name(self) -> &'static str {
        match self {
            RunResult::Passed => "passed",
            RunResult::Violated => "violated",
            RunResult::Stalled => "stalled",
            RunResult::NoFaultFired => "no fault fired",
            RunResult::Undecided => "undecided",
        }
    }
}

impl RunReport {
    pub fn new(name: &str, plan: &Plan, outcome: &Outcome, result: RunResult) -> RunReport {
        let faults = plan.faults.iter().enumerate();
        let faults = faults.map(|(number, planned)| FaultReport {
            text: narration::planned(planned),
            fired: outcome.fired.contains(&number),
        });
        let seconds = outcome.took.as_millis() as f64 / 1000.0;
        RunReport { name: name.to_owned(), result, seconds, faults: faults.collect() }
    }
}

impl Finding {
    pub fn new(
        plan: &Plan,
        explanation: Explanation,
        replays: u32,
        replays_failed: u32,
    ) -> Finding {
        let faults = plan.faults.len();
        let records = plan.setup.inputs().count();
        Finding {
            seed: plan.seed,
            explanation,
            faults,
            records,
            faults_before: faults,
            records_before: records,
            replays,
            replays_failed,
        }
    }

    fn replay_line(&self, plan: Option<&str>) -> String {
        let sizes = |faults: usize, records: usize| {
            format!("{} and {}", plural(faults, "fault"), plural(records, "record"))
        };
        let before = sizes(self.faults_before, self.records_before);
        let after = sizes(self.faults, self.records);
        let lead = if before == after {
            "It".to_owned()
        } else {
            format!("Shrunk from {before} to {after}; it")
        };

        let command = plan
            .map(|plan| format!(": ottla chaos replay {}", shell::last_argument(plan)))
            .unwrap_or_default();
        format!(
            "{lead} failed in {} of {}{command}",
            self.replays_failed,
            plural(self.replays as usize, "replay")
        )
    }
}

impl Report {
    pub fn new(setup: &Setup) -> Report {
        Report {
            result: Verdict::Inconclusive,
            summary: String::new(),
            command: setup.command.clone(),
            expect: setup.expect,
            violation: None,
            plan: None,
            hazards: Vec::new(),
            notes: Vec::new(),
            runs: Vec::new(),
            coverage: Coverage::default(),
            excuses_restarts: setup.excuses_restarts(),
            doubt: None,
            timeline: None,
        }
    }

    pub fn add_hazard(&mut self, kind: Hazard, example: &str) {
        if self.hazards.iter().all(|known| known.kind != kind) {
            self.hazards.push(HazardReport { kind, text: format!("{example}. {}", kind.advice()) });
        }
    }

    pub fn add_note(&mut self, note: &str) {
        if self.notes.iter().all(|known| known != note) {
            self.notes.push(note.to_owned());
        }
    }

    pub fn conclude(&mut self, result: Verdict, summary: String) {
        self.result = result;
        self.summary = summary;
    }

    pub fn conclude_with(&mut self, finding: Finding, outcome: Outcome) {
        self.conclude(
            Verdict::Violated,
            format!("seed {}: {}", finding.seed, finding.explanation.summary),
        );
        self.violation = Some(finding);
        self.timeline = Some(outcome);
    }

    /// `noun` is what the runs are.
    pub fn conclude_without_violation(&mut self, noun: &str) {
        let runs = plural(self.runs.len(), noun);
        let stalled = self.runs.iter().filter(|run| run.result == RunResult::Stalled).count();
        let fired =
            self.runs.iter().flat_map(|run| &run.faults).filter(|fault| fault.fired).count();
        let gaps = self.coverage.gaps().map(|gap| gap.path.to_string());
        let gaps = BTreeSet::from_iter(gaps);

        if stalled > 0 {
            self.conclude(Verdict::Inconclusive, format!("{stalled} of {runs} have stalled"));
        } else if fired == 0 {
            self.conclude(Verdict::Inconclusive, format!("no fault has fired in {runs}"));
        } else if let Some(doubt) = self.doubt.take() {
            self.conclude(Verdict::Inconclusive, doubt);
        } else if !gaps.is_empty() {
            let summary = format!(
                "some faults were not tried where the program {}. It must do that in each run, before it is stopped",
                examples(gaps)
            );
            self.conclude(Verdict::Inconclusive, summary);
        } else {
            let faults = plural(fired, "fault");
            let limit =
                if self.excuses_restarts { ", apart from the duplicates of restarts" } else { "" };
            self.conclude(
                Verdict::Passed,
                format!("no violation of {} in {runs}, with {faults}{limit}", self.expect.name()),
            );
        }
    }

    /// The plan, the page and the program's output. What cannot be written is noted, so that the result is not lost.
    pub fn save(&mut self, dir: &Path, plan: &Plan) {
        let path = |ending: &str| dir.join(format!("{}.{ending}", plan.seed));
        let json = serde_json::to_string_pretty(plan).expect("a plan is JSON") + "\n";
        let log = self.timeline.as_ref().map(|outcome| outcome.log.clone()).unwrap_or_default();
        self.plan = Some(path("json").display().to_string());

        let saved = private::create_dir_all(dir)
            .and_then(|()| private::write(path("json"), json))
            .and_then(|()| private::write(path("log"), log))
            .and_then(|()| private::write(path("html"), markup::html(self)));
        match saved {
            Ok(()) => self.notes.push(format!(
                "the timeline is {}, and the program's output {}",
                path("html").display(),
                path("log").display()
            )),
            Err(error) => {
                self.plan = None;
                self.notes.push(format!("the plan is not saved in {}: {error}", dir.display()));
            }
        }
    }

    /// A result other than a pass is a failure, with its exit code.
    pub fn publish(&self, destinations: &Destinations) -> Result<(), Failure> {
        // Standard error has a thread of its own, and the report must follow the progress.
        output::finish();
        let printed = match destinations.json {
            true => output::print_data(&visible(
                &serde_json::to_string(self).expect("a report is JSON"),
            )),
            false => output::print_data(&self.text()),
        };

        let write = |path: &Option<PathBuf>, render: fn(&Report) -> String| {
            let Some(path) = path else { return Ok(()) };
            private::write(path, render(self)).map_err(|error| {
                Failure::Other(format!("cannot write {}: {error}", path.display()))
            })
        };
        let written = write(&destinations.junit, markup::junit)
            .and(write(&destinations.html, markup::html))
            .and(printed);

        let lines = written.as_ref().err().map(Failure::lines).unwrap_or_default();
        match self.result {
            Verdict::Passed => written,
            Verdict::Violated => Err(Failure::Several { code: CHECK_FAILED, lines }),
            Verdict::Inconclusive => Err(Failure::Several { code: INCONCLUSIVE, lines }),
        }
    }

    fn text(&self) -> String {
        let mut text = String::new();
        for line in self.lines() {
            writeln!(text, "{}", visible(&line)).expect("a string takes all text");
        }
        text.trim_end().to_owned()
    }

    fn lines(&self) -> Vec<String> {
        let mut lines = vec![format!("{}: {}", self.result.name(), self.summary)];
        if let Some(finding) = &self.violation {
            let steps = (1..).zip(&finding.explanation.steps);
            lines.extend(
                steps.map(|(number, step): (usize, &String)| format!("{number:>4}. {step}")),
            );
            lines.push(finding.explanation.mistake.clone());
            lines.push(finding.replay_line(self.plan.as_deref()));
        } else if let Some(plan) =
            self.plan.as_ref().filter(|_| self.result == Verdict::Inconclusive)
        {
            lines.push(format!(
                "To see it again: ottla chaos replay {}",
                shell::last_argument(plan)
            ));
        }

        // A violation ends the search, so the gaps of its table say nothing.
        if self.violation.is_none() {
            lines.extend(self.coverage.lines());
        }
        lines.extend(self.hazards.iter().map(|hazard| format!("hazard: {}", hazard.text)));
        for run in &self.runs {
            let unfired = run.faults.iter().filter(|fault| !fault.fired);
            lines.extend(unfired.map(|fault| format!("not fired in {}: {}", run.name, fault.text)));
        }
        lines.extend(self.notes.iter().map(|note| format!("note: {note}")));
        lines
    }
}

impl Destinations {
    /// Before the runs, whose result would otherwise be lost.
    pub fn check(&self) -> Result<(), Failure> {
        for path in self.junit.iter().chain(&self.html) {
            let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
            if path.is_dir() || parent.is_some_and(|parent| !parent.is_dir()) {
                return Err(Failure::Usage(format!(
                    "cannot write {}: name a file in a directory that exists",
                    path.display()
                )));
            }
        }
        Ok(())
    }
}

pub fn check_directory(dir: &Path) -> Result<(), Failure> {
    match dir.ancestors().find(|above| above.exists()).filter(|above| !above.is_dir()) {
        Some(file) => {
            Err(Failure::Usage(format!("{} is a file: name another --save-dir", file.display())))
        }
        None => Ok(()),
    }
}
