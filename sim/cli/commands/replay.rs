//! One run in this process, told in full.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use ottla_sim_plan::Plan;
use ottla_sim_plan::features::Feature;
use ottla_sim_run::error_lines;
use ottla_sim_run::runner::RunOutcome;
use ottla_sim_world::trace;

use super::{artifacts, process, summary};
use crate::report;
use crate::report::explanation::explain;
use crate::report::names::TopicNames;

#[derive(Args)]
pub struct Arguments {
    #[command(flatten)]
    pub which: PlanSource,
    /// Write a page that shows the run to this file
    #[arg(long)]
    html: Option<PathBuf>,
    /// Write all events to this file
    #[arg(long)]
    events: Option<PathBuf>,
    /// Print the broker's log, in simulated time
    #[arg(long)]
    log: bool,
}

/// One plan: that of a seed, or one that was kept.
#[derive(Args)]
pub struct PlanSource {
    #[arg(required_unless_present = "plan")]
    seed: Option<u64>,
    /// Simulated seconds of faults. Up to 60, most seeds are tiny, and have only 5
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=u64::from(u32::MAX)))]
    time: u64,
    /// Nodes of the cluster; drawn when it is not given
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=7))]
    nodes: Option<u8>,
    /// Features that the plan must have
    #[arg(long, value_delimiter = ',')]
    with: Vec<Feature>,
    /// The plan that `run --no-budget` draws
    #[arg(long, conflicts_with_all = ["nodes", "with", "plan"])]
    no_budget: bool,
    /// The plan that `run --gate` draws
    #[arg(long, conflicts_with_all = ["time", "nodes", "with", "no_budget", "plan"])]
    gate: bool,
    /// This plan instead of a seed's own
    #[arg(long, conflicts_with_all = ["seed", "time", "nodes", "with"])]
    plan: Option<PathBuf>,
}

impl PlanSource {
    pub fn plan(&self) -> Result<Plan, String> {
        match (&self.plan, self.seed) {
            (Some(path), _) => process::read(path),
            (None, Some(seed)) if self.gate => Ok(Plan::draw_gate(seed)),
            (None, Some(seed)) if self.no_budget => {
                Ok(Plan::draw_without_budget(seed, self.time * 1000))
            }
            (None, Some(seed)) => {
                let nodes = self.nodes.map(usize::from);
                Ok(Plan::draw_with(seed, self.time * 1000, nodes, &self.with))
            }
            (None, None) => Err("give a seed, or a plan with --plan FILE".to_string()),
        }
    }

    /// The file that the plan was read from.
    pub fn file(&self) -> Option<&Path> {
        self.plan.as_deref()
    }
}

pub fn replay(arguments: &Arguments) -> i32 {
    let plan = match arguments.which.plan() {
        Ok(plan) => plan,
        Err(error) => return super::complain(&error),
    };
    if arguments.log {
        error_lines::print_log();
    }
    let all = arguments.html.is_some() || arguments.events.is_some();
    let kept_max = if all { report::TRACE_KEPT_MAX } else { trace::KEPT_MAX };
    let mut told = ottla_sim_run::runner::run_with_trace(plan.clone(), kept_max);
    explain(&mut told);
    let mut exit_code = 0;
    if let Some(path) = &arguments.html
        && let Err(error) = std::fs::write(path, page(&plan, arguments.which.file(), &told))
    {
        exit_code = super::complain(&format!("{} is not written: {error}", path.display()));
    }
    let RunOutcome { report, history, trace, .. } = told;
    if let Some(path) = &arguments.events
        && let Err(error) = write_events(path, &trace)
    {
        exit_code = super::complain(&format!("{} is not written: {error}", path.display()));
    }
    let Some(failure) = &report.failure else {
        summary::print_drills(std::slice::from_ref(&report));
        println!("{}", artifacts::headline(&report));
        return exit_code;
    };
    let dir = artifacts::dir_of(&plan);
    if let Err(error) = artifacts::write_artifacts(&dir, &plan, &report, &history) {
        eprintln!("the remains of the run are not kept: {error}");
    }
    if failure.is_vacuous() {
        // A shrunk plan ends so when its bug is fixed, and its user must not look for another one.
        println!("{}", artifacts::headline(&report));
        println!("nothing broke, but the run proves little; the exit code says so");
        return failure.kind as i32;
    }
    let kept = dir.join(artifacts::PLAN_FILE);
    let command = artifacts::replay_command(&plan, arguments.which.file().unwrap_or(&kept));
    println!("{}", artifacts::failure_text(&report, &command, &dir));
    failure.kind as i32
}

fn write_events(path: &Path, trace: &[trace::Entry]) -> io::Result<()> {
    let mut file = io::BufWriter::new(File::create(path)?);
    trace.iter().try_for_each(|event| writeln!(file, "{event}"))?;
    file.flush()
}

fn page(plan: &Plan, file: Option<&Path>, told: &RunOutcome) -> String {
    let kept = artifacts::dir_of(plan).join(artifacts::PLAN_FILE);
    let command = artifacts::replay_command(plan, file.unwrap_or(&kept));
    let (command, commit) = command.split_once("   # at commit ").unwrap_or((&command, "unknown"));
    let RunOutcome { report, history, trace, faults, topics, .. } = told;
    let plan = &Plan { faults: faults.clone(), ..plan.clone() };
    let names = &TopicNames::new(topics);
    report::page(&report::Source { plan, report, history, trace, names, command, commit })
}
