//! `cargo sim stories`: runs each failure story, and checks that it came about.

use std::ops::Range;

use ottla_sim_plan::Plan;
use ottla_sim_plan::draw::stories::{Expectation, STORIES, STORY_MS, Story};
use ottla_sim_run::runner::Report;
use ottla_sim_world::triggers::Milestone;

use super::{artifacts, in_parallel, process, run};

/// A story that comes about with none of this many seeds does not fit the broker any more.
const ATTEMPTS_MAX: u64 = 30;

/// Scripts may still name this story, whose bugs ordinary seeds catch. They get the nearest one.
const RETIRED: &str = "lost_truncation";
const SUCCESSOR: &str = "lost_full_truncation";

#[derive(clap::Args)]
pub struct Arguments {
    /// Only the story of this name
    #[arg(value_parser = STORIES.iter().map(|story| story.name).chain([RETIRED]).collect::<Vec<_>>())]
    name: Option<String>,
    /// Seeds for each story, and more if it has not come about with these
    #[arg(long, default_value_t = 2)]
    seeds: u64,
    /// The first of them
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Processes at once
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..))]
    jobs: u64,
}

pub fn run(arguments: &Arguments) -> i32 {
    let name = arguments.name.as_deref().map(|name| if name == RETIRED { SUCCESSOR } else { name });
    let is_wanted = |story: &&Story| name.is_none_or(|name| name == story.name);
    let stories: Vec<&Story> = STORIES.iter().filter(is_wanted).collect();
    let seeds = arguments.seed..arguments.seed.saturating_add(arguments.seeds);
    let ended = in_parallel(arguments.jobs, &stories, |story| {
        run_story(story, seeds.clone(), &|seed| story.plan(seed, STORY_MS))
    });
    ended.into_iter().filter_map(Result::err).min().unwrap_or(0)
}

/// Runs the plans of these seeds, and of further ones until the story has come about. The error is
/// an exit code.
pub fn run_story(
    story: &Story,
    seeds: Range<u64>,
    plan_of: &dyn Fn(u64) -> Plan,
) -> Result<(), i32> {
    let (name, expectation) = (story.name, story.expectation);
    let (mut runs, mut met) = (0, 0);
    while runs < seeds.end - seeds.start || (met == 0 && runs < ATTEMPTS_MAX) {
        let plan = plan_of(seeds.start.wrapping_add(runs));
        // The restarts at the end of other runs would reach milestones by themselves.
        let plan = Plan { idles: false, last_stop: false, last_kill: None, drills: vec![], ..plan };
        let dir = artifacts::dir_of(&plan).with_file_name(name);
        let report = process::run(&plan, Some(&dir), process::limit_of(&plan));
        if report.is_bad() {
            let command = artifacts::replay_command(&plan, &dir.join(artifacts::PLAN_FILE));
            println!("{name}: {}", artifacts::failure_text(&report, &command, &dir));
            return Err(run::exit_code(&[report], false));
        }
        runs += 1;
        met += u64::from(is_met(expectation, &plan, &report));
    }
    println!("{name}: {expectation:?} in {met} of {runs} runs");
    if met == 0 {
        println!("cargo sim stories {name} --seed {}   # it never came about", seeds.start);
        return Err(run::exit_code(&[], true));
    }
    Ok(())
}

fn is_met(expectation: Expectation, plan: &Plan, report: &Report) -> bool {
    let is_reached =
        |it: &Milestone| report.coverage.get(&it.name()).is_some_and(|count| *count > 0);
    report.faults.values().sum::<u64>() == plan.faults.len() as u64
        && match expectation {
            Expectation::Reaches(milestone) => is_reached(&milestone),
            Expectation::Never(milestones) => !milestones.iter().any(is_reached),
        }
}
