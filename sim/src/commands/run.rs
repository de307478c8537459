//! Many seeds, each in a process of its own.

use super::batch::{self, Batch};
use super::summary::{self, Summary};
use super::{artifacts, process};
use crate::invariants::{Kind, cases};
use crate::run::Report;

pub type Arguments = batch::Arguments;

pub fn run(arguments: &Arguments) -> i32 {
    let batch = Batch::over(arguments, |seed| {
        let plan = arguments.plan(seed);
        process::run(&plan, Some(&artifacts::dir_of(&plan)), process::limit_of(&plan))
    });
    // A batch that a failure has cut short is read for that failure.
    if arguments.keep_going || !batch.reports.iter().any(Report::is_bad) {
        print_statistics(&batch, arguments);
    }
    println!("{}", batch.line());
    let never_reached = summary::never_reached(&batch.reports, arguments.mix());
    if !never_reached.is_empty() {
        println!("a vacuous batch, which never reached: {}", never_reached.join(", "));
    }
    let overdone = vacuous_runs(&batch.reports);
    if overdone > 0 {
        println!("{overdone} runs with so many faults that nothing was acknowledged or read");
    }
    let is_vacuous = !never_reached.is_empty() || is_overdone(overdone, batch.reports.len());
    let exit_code = exit_code(&batch.reports, is_vacuous);
    if let Some(path) = &arguments.json
        && let Err(error) = Summary::of(&batch, arguments, exit_code).write(path)
    {
        eprintln!("{} is not written: {error}", path.display());
    }
    for report in batch.reports.iter().filter(|report| report.is_bad()) {
        let plan = arguments.plan(report.seed);
        let dir = artifacts::dir_of(&plan);
        let command = artifacts::replay_command(&plan, &dir.join(artifacts::PLAN_FILE));
        println!("{}", artifacts::failure_text(report, &command, &dir));
    }
    exit_code
}

fn print_statistics(batch: &Batch, arguments: &Arguments) {
    println!("reached: {}", summary::milestones(&batch.reports));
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
    use super::*;
    use crate::run::Failure;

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
