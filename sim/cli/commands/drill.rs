//! `cargo sim drill`: runs one drill or all on clusters without faults, or lists them.

use std::path::PathBuf;

use ottla_sim_plan::Plan;
use ottla_sim_plan::drills::Drill;
use ottla_sim_run::runner::Report;

use super::{artifacts, process, run, summary};

/// A drill that this many runs in a row have skipped does not fit the broker any more.
const ATTEMPTS_MAX: u64 = 20;

#[derive(clap::Args)]
pub struct Arguments {
    /// The drill, as `full_disk` or `FullDisk`; without it, all drills are listed
    #[arg(value_parser = parse_name)]
    name: Option<Drill>,
    /// Run every drill, many in each plan
    #[arg(long, conflicts_with_all = ["name", "nodes"])]
    all: bool,
    /// How often each drill must pass, with another seed each time
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// The first seed; those whose plan does not meet the drill's requirements are left out
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Nodes of the cluster; by default as few as the drill requires
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=7))]
    nodes: Option<u8>,
    /// Write the plan of the last run to this file, for `cargo sim replay --plan`
    #[arg(long)]
    save_plan: Option<PathBuf>,
}

fn parse_name(name: &str) -> Result<Drill, String> {
    let plain = |name: &str| name.replace(['_', '-'], "").to_lowercase();
    let drill = Drill::ALL.iter().find(|drill| plain(&drill.name()) == plain(name));
    drill.copied().ok_or_else(|| "no such drill; `cargo sim drill` lists them".to_string())
}

pub fn run(arguments: &Arguments) -> i32 {
    let wanted = match arguments.name {
        Some(drill) => vec![drill],
        None if arguments.all => Drill::ALL.to_vec(),
        None => {
            Drill::ALL.iter().for_each(|it| println!("{:<32} {}", it.name(), requirements(*it)));
            return 0;
        }
    };

    let mut left = wanted.clone();
    let mut rounds = 1;
    let mut skips = 0;
    let mut reports: Vec<Report> = vec![];
    while !left.is_empty() && skips < ATTEMPTS_MAX {
        let seed = reports.last().map_or(arguments.seed, |last| last.seed.wrapping_add(1));
        let report = match run_some(&left, seed, arguments) {
            Ok(report) => report,
            Err(exit_code) => return exit_code,
        };

        skips = if report.drills.passed.is_empty() { skips + 1 } else { 0 };
        left.retain(|drill| !report.drills.passed.contains(drill));
        reports.push(report);
        if left.is_empty() && rounds < arguments.seeds {
            left.clone_from(&wanted);
            rounds += 1;
        }
    }
    summary::print_drills(&reports);
    run::exit_code(&reports, !left.is_empty())
}

/// Runs the first of the drills, and those that can follow it. The error is an exit code.
fn run_some(drills: &[Drill], seed: u64, arguments: &Arguments) -> Result<Report, i32> {
    let name = drills[0].name();
    let Some(plan) = Plan::draw_for_drills(drills, seed, arguments.nodes.map(usize::from)) else {
        return Err(super::complain(&format!(
            "no plan of this size has {}",
            requirements(drills[0])
        )));
    };
    let json = serde_json::to_string_pretty(&plan).expect("a plan is plain data");
    if let Some(path) = &arguments.save_plan
        && let Err(error) = std::fs::write(path, json)
    {
        return Err(super::complain(&format!("cannot write {}: {error}", path.display())));
    }

    let dir = artifacts::dir_of(&plan).with_file_name(&name);
    let report = process::run(&plan, Some(&dir), process::limit_of(&plan));
    if report.is_bad() {
        let command = artifacts::replay_command(&plan, &dir.join(artifacts::PLAN_FILE));
        println!("{}", artifacts::failure_text(&report, &command, &dir));
        return Err(run::exit_code(&[report], false));
    }
    let more = plan.drills.len() - 1;
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    println!("{name}{more}: {}", artifacts::headline(&report));
    Ok(report)
}

pub fn requirements(drill: Drill) -> String {
    let described: Vec<_> = drill.requirements().iter().map(|it| it.describe()).collect();
    if described.is_empty() { "any plan".to_string() } else { described.join(", ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drill_is_found_by_its_name_in_a_plan_or_in_a_failure() {
        for &drill in Drill::ALL {
            assert_eq!(parse_name(&drill.name()), Ok(drill));
            assert_eq!(parse_name(&format!("{drill:?}")), Ok(drill));
        }
        assert!(parse_name("fire").unwrap_err().contains("no such drill"));
    }
}
