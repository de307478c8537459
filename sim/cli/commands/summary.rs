//! A batch as JSON, and what it never reached.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use ottla_sim_invariants::{Invariant, Kind};
use ottla_sim_plan::draw::interruptions::INTERRUPTED_EVERY;
use ottla_sim_plan::fault::Class;
use ottla_sim_plan::features::Feature;
use ottla_sim_plan::store::FORM_LABEL;
use ottla_sim_plan::{bounds, operations};
use ottla_sim_run::drills::tally::Tally;
use ottla_sim_run::runner::Report;
use ottla_sim_world::triggers::Milestone;
use serde::Serialize;

use super::artifacts::{self, BuildInfo};
use super::batch::{Arguments, Batch, Mix};

/// Fewer seeds may well leave something out. Small worlds do not count: they lack most clients.
const SEEDS_THAT_REACH_ALL: usize = 300;
const GATE_SEEDS_THAT_REACH_ALL: usize = 50;
/// Some branches of long work are taken only by a part of the plans that aim at them.
const SEEDS_THAT_TAKE_ALL_BRANCHES: usize = 50 * INTERRUPTED_EVERY as usize;

#[derive(Serialize)]
pub struct Summary<'a> {
    /// The first seed.
    batch: u64,
    seeds: u64,
    time_s: u64,
    took_ms: u64,
    simulated_ms: u64,
    exit_code: i32,
    never_reached: Vec<String>,
    drills_skipped: usize,
    surroundings: BuildInfo,
    runs: Vec<Run<'a>>,
}

#[derive(Serialize)]
struct Run<'a> {
    seed: u64,
    /// Hexadecimal: not every reader of JSON has 64 bits.
    hash: String,
    events: u64,
    simulated_ms: u64,
    cpu_ms: u64,
    acknowledged: u64,
    unknown: u64,
    refused: u64,
    faults: &'a BTreeMap<Class, u64>,
    coverage: &'a BTreeMap<String, u64>,
    drills: &'a Tally,
    kind: Option<Kind>,
    invariant: Option<Invariant>,
    evidence: Option<&'a str>,
    /// Of a failed run.
    plan: Option<PathBuf>,
    command: Option<String>,
}

impl<'a> Summary<'a> {
    pub fn of(batch: &'a Batch, arguments: &Arguments, exit_code: i32) -> Summary<'a> {
        Summary {
            batch: batch.first_seed,
            seeds: batch.reports.len() as u64,
            time_s: arguments.seconds(),
            took_ms: batch.took.as_millis() as u64,
            simulated_ms: batch.simulated_ms(),
            exit_code,
            never_reached: never_reached(&batch.reports, arguments.mix()),
            drills_skipped: batch.reports.iter().map(|report| report.drills.skipped.len()).sum(),
            surroundings: BuildInfo::collect(),
            runs: batch.reports.iter().map(|report| run(report, arguments)).collect(),
        }
    }

    pub fn write(&self, path: &Path) -> io::Result<()> {
        std::fs::write(path, serde_json::to_string_pretty(self)?)
    }
}

fn run<'a>(report: &'a Report, arguments: &Arguments) -> Run<'a> {
    let Report { seed, hash, events, simulated_ms, acknowledged, unknown, refused, .. } = *report;
    let failure = report.failure.as_ref();
    let kept = failure.map(|_| {
        let plan = super::run::plan_of(report, arguments);
        let file = artifacts::dir_of(&plan).join(artifacts::PLAN_FILE);
        (artifacts::replay_command(&plan, &file), file)
    });
    let (command, plan) = kept.unzip();
    Run {
        seed,
        hash: format!("{hash:016x}"),
        events,
        simulated_ms,
        cpu_ms: report.cpu_ms,
        acknowledged,
        unknown,
        refused,
        faults: &report.faults,
        coverage: &report.coverage,
        drills: &report.drills,
        kind: failure.map(|failure| failure.kind),
        invariant: failure.and_then(|failure| failure.invariant),
        evidence: failure.map(|failure| &failure.evidence[..]),
        plan,
        command,
    }
}

/// Classes of faults and kinds of work that no run of a large batch came to: it tested less than it
/// seems. A run that failed came to nothing more, so that a batch is judged when all are sound.
pub fn never_reached(reports: &[Report], mix: Mix) -> Vec<String> {
    if mix == Mix::Gate {
        return never_reached_in_gate(reports);
    }

    let mut totals = CoverageTotals::default();
    reports.iter().for_each(|report| totals.add(report));
    totals.never_reached(mix)
}

/// The gate is there for failovers, so a batch without them has proved nothing.
fn never_reached_in_gate(reports: &[Report]) -> Vec<String> {
    let is_missed = |name: &String| {
        let lacks = |report: &Report| report.coverage.get(name).is_none_or(|count| *count == 0);
        reports.len() >= GATE_SEEDS_THAT_REACH_ALL && reports.iter().all(lacks)
    };

    let wanted = [Milestone::ReplicaTruncated, Milestone::LeaderChanged, Milestone::IsrGrown];
    wanted.iter().map(|milestone| milestone.name()).filter(is_missed).collect()
}

/// The faults and the coverage of many runs. Its size does not grow with their number.
#[derive(Default)]
pub struct CoverageTotals {
    counts: BTreeMap<String, u64>,
    large_plans: usize,
    has_failure: bool,
}

impl CoverageTotals {
    pub fn add(&mut self, report: &Report) {
        self.has_failure |= report.is_bad();
        self.large_plans += usize::from(!report.is_small);

        // A batch of single nodes has no faults of addresses.
        for class in Class::ALL.iter().filter(|class| **class != Class::Addresses) {
            *self.counts.entry(format!("{class:?}")).or_default() +=
                report.faults.get(class).unwrap_or(&0);
        }
        for (name, count) in &report.coverage {
            *self.counts.entry(name.clone()).or_default() += count;
        }
    }

    pub fn never_reached(&self, mix: Mix) -> Vec<String> {
        if self.large_plans < SEEDS_THAT_REACH_ALL || self.has_failure || mix == Mix::WithoutBudget
        {
            return vec![];
        }

        let branches = bounds::coverage(&BTreeMap::new());
        let needs_branches = mix == Mix::Whole && self.large_plans >= SEEDS_THAT_TAKE_ALL_BRANCHES;
        // Only small worlds have an operator, and some mixes have no small worlds. Short runs have
        // too little in their store for some forms of a restore.
        let is_rare = |name: &String| {
            branches.contains_key(name)
                || name.contains(operations::LABEL)
                || name.contains(FORM_LABEL)
        };
        let is_due = |name| needs_branches || !is_rare(name);
        let missed = self.counts.iter().filter(|(name, count)| **count == 0 && is_due(*name));
        missed.map(|(name, _)| name.clone()).collect()
    }
}

/// The branches of long work that no run took.
pub fn branches_not_taken(reports: &[Report]) -> Vec<String> {
    let was_taken = |name: &String| {
        reports.iter().any(|report| report.coverage.get(name).is_some_and(|count| *count > 0))
    };
    bounds::coverage(&BTreeMap::new()).into_keys().filter(|name| !was_taken(name)).collect()
}

/// Prints how many drills passed, and which were skipped.
pub fn print_drills(reports: &[Report]) {
    if let Some(text) = Tally::summary(reports.iter().map(|report| &report.drills)) {
        println!("{text}");
    }
}

/// Which features met each other in a cluster with faults, and what the CPU time went into.
pub fn spending(reports: &[Report], arguments: &Arguments) -> String {
    let features = Feature::all();
    let mut met = vec![vec![0; features.len()]; features.len()];
    let mut faults_ms = 0;
    let mut drills_cpu_ms = 0;
    let mut tiny_cpu_ms = Vec::new();
    for report in reports {
        let plan = arguments.plan(report.seed);
        for (row, one) in met.iter_mut().zip(features) {
            row.iter_mut()
                .zip(features)
                .for_each(|(n, other)| *n += u64::from(plan.meet(*one, *other)));
        }
        faults_ms +=
            if plan.faults.is_empty() { 0 } else { plan.lasts_ms.min(report.simulated_ms) };
        drills_cpu_ms += if plan.has_drills_alone() { report.cpu_ms } else { 0 };
        tiny_cpu_ms.extend(plan.focus.map(|_| report.cpu_ms));
    }

    let mut text = format!("of {} seeds, in a cluster with faults:\n{:14}", reports.len(), "");
    text.extend(features.iter().map(|feature| format!("  {}", feature.name())));
    for (count, (row, one)) in (1..).zip(met.iter().zip(features)) {
        text += &format!("\n  {:<12}", one.name());
        let cells = row.iter().zip(features).take(count);
        text.extend(cells.map(|(met, other)| format!("  {met:>0$}", other.name().len())));
    }

    let cpu_ms = reports.iter().map(|report| report.cpu_ms).sum::<u64>().max(1);
    let small = reports.iter().filter(|report| report.is_small);
    let small_cpu_ms: u64 = small.map(|report| report.cpu_ms).sum();
    if let Some(mean_ms) = tiny_cpu_ms.iter().sum::<u64>().checked_div(tiny_cpu_ms.len() as u64) {
        text += &format!("\n{} tiny worlds took {mean_ms} ms of CPU time each", tiny_cpu_ms.len());
    }
    format!(
        "{text}\n{:.1} simulated seconds under faults for each of {} CPU seconds; seeds of drills took {} %, and small worlds {} %",
        faults_ms as f64 / cpu_ms as f64,
        cpu_ms / 1000,
        100 * drills_cpu_ms / cpu_ms,
        100 * small_cpu_ms / cpu_ms
    )
}

/// For each milestone, the share of runs that reached it, of those that could.
pub fn milestones(reports: &[Report]) -> String {
    let share = |name: String| {
        let counts = reports.iter().filter_map(|report| report.coverage.get(&name));
        let reached = counts.clone().filter(|count| **count > 0).count();
        Some(format!("{name} {} %", (100 * reached).checked_div(counts.count())?))
    };
    Milestone::ALL.iter().filter_map(|it| share(it.name())).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn full() -> Report {
        let coverage = [("produced", 3), ("deleted", 0)];
        Report {
            faults: Class::ALL.iter().map(|class| (*class, 1)).collect(),
            coverage: coverage.map(|(name, count)| (name.to_string(), count)).into(),
            ..Report::default()
        }
    }

    #[test]
    fn a_branch_that_no_run_took_is_named_and_fails_a_batch_of_a_thousand() {
        let branch = "Interrupted(Flush)".to_owned();
        let mut reports = vec![full(); SEEDS_THAT_REACH_ALL];
        reports[0].coverage.insert(branch.clone(), 0);
        assert_eq!(never_reached(&reports, Mix::Whole), ["deleted"]);
        assert!(branches_not_taken(&reports).contains(&branch));

        reports.resize(SEEDS_THAT_TAKE_ALL_BRANCHES, full());
        assert_eq!(never_reached(&reports, Mix::Whole), [&branch, "deleted"]);
        assert_eq!(never_reached(&reports, Mix::Narrowed), ["deleted"]);

        reports[1].coverage.insert(branch.clone(), 1);
        assert_eq!(never_reached(&reports, Mix::Whole), ["deleted"]);
        assert!(!branches_not_taken(&reports).contains(&branch));
    }

    #[test]
    fn a_gate_in_which_no_replica_truncates_is_vacuous() {
        let mut reports = vec![full(); GATE_SEEDS_THAT_REACH_ALL];
        for milestone in [Milestone::LeaderChanged, Milestone::IsrGrown] {
            reports[0].coverage.insert(milestone.name(), 1);
        }

        assert_eq!(never_reached(&reports, Mix::Gate), [Milestone::ReplicaTruncated.name()]);
        assert!(never_reached(&reports[1..], Mix::Gate).is_empty(), "too few to say");
    }

    #[test]
    fn a_large_batch_that_left_something_out_is_vacuous() {
        let mut reports = vec![full(); SEEDS_THAT_REACH_ALL - 1];
        assert_eq!(never_reached(&reports, Mix::Whole), Vec::<String>::new(), "too few to say");
        reports.push(full());
        assert_eq!(never_reached(&reports, Mix::Whole), ["deleted"]);
        reports[7].coverage.insert("deleted".to_string(), 1);
        assert_eq!(never_reached(&reports, Mix::Whole), Vec::<String>::new());
        for report in &mut reports {
            report.faults.remove(&Class::Clock);
        }
        assert_eq!(never_reached(&reports, Mix::Whole), ["Clock"]);
    }
}
