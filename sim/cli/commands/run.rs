//! Many seeds, each in a process of its own.

use std::path::{Path, PathBuf};

use clap::Args;
use ottla_sim_invariants::{Kind, cases};
use ottla_sim_plan::Plan;
use ottla_sim_run::runner::Report;

use super::batch::{self, Batch};
use super::findings::{self, Verdicts};
use super::summary::{self, Summary};
use super::{artifacts, complain, process};

#[derive(Args)]
pub struct Arguments {
    #[command(flatten)]
    batch: batch::Arguments,
    /// Fail only if a record may be lost or doubled, or if one kind of failure repeats. Add the other
    /// failures to this file, and go on after each
    #[arg(long, value_name = "FILE", conflicts_with = "gate")]
    findings: Option<PathBuf>,
}

pub fn run(Arguments { batch: arguments, findings: findings_file }: &Arguments) -> i32 {
    if let Some(path) = findings_file
        && let Err(error) = findings::open(path)
    {
        return complain(&format!("{} takes no finding: {error}", path.display()));
    }

    let keep_going = arguments.keep_going || findings_file.is_some();
    let arguments = &batch::Arguments { keep_going, ..arguments.clone() };
    let batch = Batch::over(arguments, |seed| {
        let plan = arguments.plan(seed);
        let report = run_plan(&plan);
        if findings_file.is_none() {
            return report;
        }
        findings::look_behind(report, &plan, run_plan)
    });

    // A batch that a failure has cut short is read for that failure.
    if keep_going || !batch.reports.iter().any(Report::is_bad) {
        print_statistics(&batch, arguments);
    }
    println!("{}", batch.line());
    let is_vacuous = report_vacuity(&batch, arguments);

    for report in batch.reports.iter().filter(|report| report.is_bad()) {
        let plan = plan_of(report, arguments);
        let dir = artifacts::dir_of(&plan);
        println!("{}", artifacts::failure_text(report, &replay_command(&plan), &dir));
    }

    let exit_code = match findings_file {
        None => exit_code(&batch.reports, is_vacuous),
        Some(path) => match keep_findings(path, &batch, arguments) {
            Ok(blocking) => exit_code(&blocking, is_vacuous),
            Err(error) => complain(&error),
        },
    };
    if let Some(path) = &arguments.json
        && let Err(error) = Summary::of(&batch, arguments, exit_code).write(path)
    {
        eprintln!("{} is not written: {error}", path.display());
    }
    exit_code
}

fn run_plan(plan: &Plan) -> Report {
    process::run(plan, Some(&artifacts::dir_of(plan)), process::limit_of(plan))
}

/// The plan whose run gave the report.
pub fn plan_of(report: &Report, arguments: &batch::Arguments) -> Plan {
    let plan = arguments.plan(report.seed);
    if report.lacks_hygiene { plan.without_hygiene() } else { plan }
}

fn replay_command(plan: &Plan) -> String {
    artifacts::replay_command(plan, &artifacts::dir_of(plan).join(artifacts::PLAN_FILE))
}

/// Prints what the batch has left out, and returns whether that is too much.
fn report_vacuity(batch: &Batch, arguments: &batch::Arguments) -> bool {
    let never_reached = summary::never_reached(&batch.reports, arguments.mix());
    if !never_reached.is_empty() {
        println!("a vacuous batch, which never reached: {}", never_reached.join(", "));
    }

    let overdone = vacuous_runs(&batch.reports);
    if overdone > 0 {
        println!("{overdone} runs with so many faults that nothing was acknowledged or read");
    }
    !never_reached.is_empty() || is_overdone(overdone, batch.reports.len())
}

/// Writes the findings to the file, and returns the failures that block.
fn keep_findings(
    path: &Path,
    batch: &Batch,
    arguments: &batch::Arguments,
) -> Result<Vec<Report>, String> {
    let Verdicts { blocking, findings } = Verdicts::of(&batch.reports);
    for report in &findings {
        findings::record(path, report, &replay_command(&plan_of(report, arguments)))
            .map_err(|error| format!("{} takes no finding: {error}", path.display()))?;
    }

    let seeds = |reports: &[&Report]| Vec::from_iter(reports.iter().map(|report| report.seed));
    println!("seeds that block: {:?}", seeds(&blocking));
    println!("findings, which are in {}: {:?}", path.display(), seeds(&findings));
    Ok(blocking.into_iter().cloned().collect())
}

fn print_statistics(batch: &Batch, arguments: &batch::Arguments) {
    println!("reached: {}", summary::milestones(&batch.reports));
    if arguments.gate {
        let cpu_ms: u64 = batch.reports.iter().map(|report| report.cpu_ms).sum();
        return println!(
            "a run took {} ms of CPU time",
            cpu_ms / batch.reports.len().max(1) as u64
        );
    }

    let not_taken = summary::branches_not_taken(&batch.reports);
    if !not_taken.is_empty() {
        println!("branches that no run took: {}", not_taken.join(", "));
    }
    println!("{}", cases::describe(batch.reports.iter().map(|report| &report.coverage)));
    println!("{}", summary::spending(&batch.reports, arguments));
    summary::print_drills(&batch.reports);
}

/// One run in so many may be left by its faults with nothing to check.
const VACUOUS_SHARE_MAX: usize = 50;

/// The allowance rounds up: rounded down, a small batch would have none, and its verdict would
/// hang on the seeds that it drew. A batch that checked nothing at all always fails.
pub fn is_overdone(vacuous: usize, runs: usize) -> bool {
    let checked_nothing = vacuous > 0 && vacuous == runs;

    checked_nothing || vacuous > runs.div_ceil(VACUOUS_SHARE_MAX)
}

fn vacuous_runs(reports: &[Report]) -> usize {
    let failures = reports.iter().filter_map(|report| report.failure.as_ref());
    failures.filter(|failure| failure.is_vacuous()).count()
}

/// That of the gravest failure.
pub fn exit_code(reports: &[Report], is_vacuous: bool) -> i32 {
    let bad = reports.iter().filter(|report| report.is_bad());
    let kinds = bad.flat_map(|report| &report.failure).map(|failure| failure.kind);
    kinds.chain(is_vacuous.then_some(Kind::Harness)).min().map_or(0, |kind| kind as i32)
}

#[cfg(test)]
mod tests {
    use ottla_sim_run::runner::Failure;

    use super::*;

    fn failed(kind: Kind) -> Report {
        let failure = Failure { kind, invariant: None, evidence: String::new(), events: vec![] };
        Report { failure: Some(failure), ..Report::default() }
    }

    #[test]
    fn a_small_batch_may_have_one_vacuous_run() {
        assert!(!is_overdone(1, 20));
        assert!(is_overdone(2, 20));

        assert!(!is_overdone(2, 100));
        assert!(is_overdone(3, 100));

        assert!(is_overdone(1, 1));
    }

    #[test]
    fn the_gravest_kind_is_the_exit_code() {
        let sound = Report::default;
        assert_eq!(exit_code(&[sound(), sound()], false), 0);
        assert_eq!(exit_code(&[sound(), failed(Kind::Harness)], false), 24);
        assert_eq!(exit_code(&[failed(Kind::Panic), failed(Kind::Liveness)], false), 21);
        assert_eq!(exit_code(&[failed(Kind::Panic), failed(Kind::Safety)], true), 20);
        assert_eq!(exit_code(&[failed(Kind::NonDeterminism), failed(Kind::Panic)], false), 22);
        assert_eq!(exit_code(&[failed(Kind::NonDeterminism)], true), 23);
        assert_eq!(exit_code(&[sound()], true), 24);
    }
}
