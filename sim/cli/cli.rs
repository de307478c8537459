//! The command line: many seeds in processes of their own, one seed in this one.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use clap::{Parser, Subcommand};
use ottla_sim_invariants::Invariant;
use ottla_sim_plan::draw::stories::STORIES;
use ottla_sim_plan::drills::Drill;
use ottla_sim_plan::fault::Class;
use ottla_weaver::weave::VARIABLE;

use crate::commands::{
    artifacts, batch, complain, corpus, determinism, drill, files, judge, night, process, replay,
    run, shrink, stories,
};
use crate::mutants;

#[derive(Parser)]
#[command(name = "cargo sim", about = "Ottla's broker under a seed, with every fault")]
struct Cli {
    #[command(subcommand)]
    command: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Run seeds, each in a process of its own
    Run(run::Arguments),
    /// Run new seeds for hours, and keep one shrunk plan for each kind of failure
    Night(night::Arguments),
    /// Run one seed here, and tell all about it
    Replay(replay::Arguments),
    /// Print the plans of seeds, one line of JSON each, for `replay --plan`
    Plans(batch::Arguments),
    /// Make a failing plan small
    Shrink(shrink::Arguments),
    /// Run all kept plans: those of fixed bugs, those of planted bugs, and the stories
    Corpus(corpus::Arguments),
    /// Run only the stories of the corpus, with all clients that their seeds draw
    Stories(stories::Arguments),
    /// Run one drill, or list all of them
    Drill(drill::Arguments),
    /// Damage each kind of file in each way: the answers must stay right
    Files(files::Arguments),
    /// Run each seed in two processes and compare everything that happened
    Determinism(batch::Arguments),
    /// Plant bugs in a copy of the broker: each must be caught by the invariant that it names
    Mutants(Box<mutants::command::Arguments>),
    /// Walk every state that the cores can reach in a small world
    Explore(ottla_sim_explore::Arguments),
    /// Write down what clients see of a real broker
    Record(super::commands::record::Arguments),
    /// Check what was written down
    Judge(judge::Arguments),
    /// Show the invariants, the classes of faults, the stories and the drills
    List,
    /// Run one plan and print its report as JSON
    #[command(hide = true)]
    One(process::Arguments),
}

pub fn main() -> i32 {
    let command = Cli::parse().command;
    if let Err(error) = check_planted_bugs(&std::env::var(VARIABLE).unwrap_or_default()) {
        return complain(&error);
    }

    match command {
        Verb::Run(arguments) => run::run(&arguments),
        Verb::Night(arguments) => night::run(&arguments),
        Verb::Replay(arguments) => replay::replay(&arguments),
        Verb::Plans(arguments) => print_plans(&arguments),
        Verb::Shrink(arguments) => shrink::shrink(&arguments),
        Verb::Corpus(arguments) => corpus::replay(&arguments),
        Verb::Stories(arguments) => stories::run(&arguments),
        Verb::Drill(arguments) => drill::run(&arguments),
        Verb::Files(arguments) => files::run(&arguments),
        Verb::Determinism(arguments) => determinism::compare(&arguments),
        Verb::Mutants(arguments) => mutants::command::run(&arguments, batch::draw_seed()),
        Verb::Explore(arguments) => run_explore(&arguments),
        Verb::Record(arguments) => super::commands::record::record(&arguments),
        Verb::Judge(arguments) => judge::judge(&arguments),
        Verb::List => list(),
        Verb::One(arguments) => process::one(&arguments),
    }
}

/// The switch passes over what is no number, so a run would seem to pass with the bug.
fn check_planted_bugs(numbers: &str) -> Result<(), String> {
    match numbers.split(',').find(|number| !number.is_empty() && number.parse::<u16>().is_err()) {
        Some(other) => Err(format!(
            "{VARIABLE} has {other:?}, and takes numbers. Planted bugs are numbered from 60001, in the order of `mutants --list`"
        )),
        None => Ok(()),
    }
}

fn run_explore(arguments: &ottla_sim_explore::Arguments) -> i32 {
    let planted = if arguments.has_scope() { Ok(vec![]) } else { mutants::command::scopes() };
    match planted {
        Ok(planted) => ottla_sim_explore::run(arguments, &planted, &artifacts::program()),
        Err(error) => complain(&error),
    }
}

fn print_plans(arguments: &batch::Arguments) -> i32 {
    let first = arguments.seed.unwrap_or_else(batch::draw_seed);
    for seed in first..first.saturating_add(arguments.seeds) {
        println!("{}", serde_json::json!(arguments.plan(seed)));
    }
    0
}

fn list() -> i32 {
    println!("invariants");
    for invariant in Invariant::ALL {
        let name = format!("{invariant:?}");
        println!("  {name:<23} {}", invariant.describe());
    }
    println!("classes of faults");
    for class in Class::ALL {
        println!("  {:<12} {}", format!("{class:?}"), class.describe());
    }
    println!("stories");
    for story in STORIES {
        println!("  {:<34} {:?}", story.name, story.expectation);
    }
    println!("drills");
    for drill in Drill::ALL {
        println!("  {:<34} on {}", drill.name(), drill::requirements(*drill));
    }
    0
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    #[test]
    fn the_command_line_is_sound() {
        super::Cli::command().debug_assert();
    }

    #[test]
    fn a_planted_bug_is_turned_on_by_its_number_and_not_by_its_name() {
        for numbers in ["", "0", "60009,60010"] {
            assert_eq!(super::check_planted_bugs(numbers), Ok(()));
        }
        for other in ["ack-after-local-append", "60009, 60010", "600009"] {
            assert!(super::check_planted_bugs(other).is_err(), "{other}");
        }
    }
}
