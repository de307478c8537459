//! Runs that must fail, to prove that the alarm works.

use super::batch::{Arguments, Batch};
use super::{artifacts, process};
use crate::invariants::Kind;
use crate::plan::Plan;
use crate::run::Report;

pub fn run(arguments: &Arguments) -> i32 {
    if !arguments.with.is_empty() {
        return super::complain("a canary has no features: leave out --with");
    }
    if arguments.no_budget {
        return super::complain("a canary must not lose records: leave out --no-budget");
    }
    if arguments.nodes.is_some_and(|nodes| nodes > 1) {
        eprintln!("a canary runs on one node, because replicas would make up for its disk");
    }
    let arguments = Arguments { keep_going: true, ..arguments.clone() };
    // Several nodes have copies, and make good what one disk loses.
    let lying = |seed| Plan { canary: true, ..Plan::draw(seed, arguments.time * 1000) };
    let batch = Batch::over(&arguments, |seed| {
        let plan = lying(seed);
        process::run(&plan, Some(&artifacts::dir_of(&plan)), process::limit_of(&plan))
    });
    let missed: Vec<&Report> = batch.reports.iter().filter(|report| !is_caught(report)).collect();
    for report in &missed {
        let plan = lying(report.seed);
        let command = artifacts::replay_command(&plan, &artifacts::dir_of(&plan));
        println!("{}\n  {command}", artifacts::headline(report));
    }
    println!("{} of {} lies were caught", batch.reports.len() - missed.len(), arguments.seeds);
    if missed.is_empty() { 0 } else { Kind::Harness as i32 }
}

fn is_caught(report: &Report) -> bool {
    report.failure.as_ref().is_some_and(|failure| failure.kind == Kind::Safety)
}
