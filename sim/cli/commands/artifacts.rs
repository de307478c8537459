//! What a failed run leaves behind: the files that hold it, and the command that replays it.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use ottla_sim_invariants::Kind;
use ottla_sim_plan::Plan;
use ottla_sim_plan::features::Feature;
use ottla_sim_run::runner::{Failure, Report};
use ottla_sim_world::history;
use ottla_weaver::weave::VARIABLE;
use serde::Serialize;

use crate::report;

/// Below the current directory.
pub const FAILURES_DIR: &str = "target/sim-failures";

pub const PLAN_FILE: &str = "plan.json";

/// What a run depends on beside its plan.
#[derive(Serialize)]
pub struct BuildInfo {
    pub commit: String,
    /// Something differs from the commit.
    pub changed: bool,
    /// As git names the file's content.
    pub lock_file: String,
    pub compiler: String,
}

impl BuildInfo {
    pub fn collect() -> BuildInfo {
        BuildInfo {
            commit: command_output("git", &["rev-parse", "--short=10", "HEAD"]),
            changed: !matches!(
                &command_output("git", &["status", "--porcelain", "--untracked-files=no"])[..],
                "" | UNKNOWN
            ),
            lock_file: command_output("git", &["hash-object", "Cargo.lock"]),
            compiler: command_output("rustc", &["--version"]),
        }
    }
}

const UNKNOWN: &str = "unknown";

fn command_output(program: &str, arguments: &[&str]) -> String {
    match Command::new(program).args(arguments).output() {
        Ok(output) if output.status.success() => {
            String::from_utf8_lossy(&output.stdout).trim().to_string()
        }
        _ => UNKNOWN.to_string(),
    }
}

/// Where the remains of a plan's run go.
pub fn dir_of(plan: &Plan) -> PathBuf {
    let kind = match drawn_by(plan) {
        Some(_) if plan.is_gate => "gate",
        Some(_) => "seed",
        None => "plan",
    };
    Path::new(FAILURES_DIR).join(format!("{kind}-{}", plan.seed))
}

/// The arguments that draw this plan, if it was drawn.
fn drawn_by(plan: &Plan) -> Option<String> {
    let Plan { seed, lasts_ms, .. } = *plan;
    if plan.is_gate {
        return (Plan::draw_gate(seed) == *plan).then(|| format!("{seed} --gate"));
    }
    if plan.has_no_budget && !plan.is_small {
        let is_drawn =
            lasts_ms.is_multiple_of(1000) && Plan::draw_without_budget(seed, lasts_ms) == *plan;
        return is_drawn.then(|| format!("{seed} --time {} --no-budget", lasts_ms / 1000));
    }

    let wanted: Vec<Feature> = plan.wanted.iter().copied().collect();
    let sizes = [None, Some(plan.nodes.len())];
    let mut choices =
        [&[][..], &wanted].into_iter().flat_map(|with| sizes.map(|nodes| (nodes, with)));
    let (nodes, with) = choices.find(|(nodes, with)| {
        lasts_ms.is_multiple_of(1000) && Plan::draw_with(seed, lasts_ms, *nodes, with) == *plan
    })?;

    let mut words = vec![format!("{seed} --time {}", lasts_ms / 1000)];
    words.extend(nodes.map(|nodes| format!("--nodes {nodes}")));
    let with: Vec<String> = with.iter().map(|feature| feature.name()).collect();
    words.extend((!with.is_empty()).then(|| format!("--with {}", with.join(","))));
    Some(words.join(" "))
}

/// The one command that shows the run again; `file` holds the plan.
pub fn replay_command(plan: &Plan, file: &Path) -> String {
    let what = drawn_by(plan).unwrap_or_else(|| format!("--plan {}", file.display()));
    let BuildInfo { commit, changed, .. } = BuildInfo::collect();
    let changed = if changed { ", with changes" } else { "" };
    format!("{} replay {what}   # at commit {commit}{changed}", program())
}

/// The words that start this simulator again. `cargo sim` builds it without the planted bugs.
pub fn program() -> String {
    match (std::env::var(VARIABLE), std::env::args().next()) {
        (Ok(bugs), Some(program)) => format!("{VARIABLE}={bugs} {program}"),
        _ => "cargo sim".to_string(),
    }
}

pub fn write_artifacts(
    dir: &Path,
    plan: &Plan,
    report: &Report,
    entries: &[history::Entry],
) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    fs::write(dir.join(PLAN_FILE), serde_json::to_string_pretty(plan)?)?;
    fs::write(dir.join("report.json"), serde_json::to_string_pretty(report)?)?;
    let surroundings = serde_json::to_string_pretty(&BuildInfo::collect())?;
    fs::write(dir.join("environment.json"), surroundings)?;
    let events = report.failure.iter().flat_map(|failure| &failure.events);
    let events: String = events.map(|event| format!("{event}\n")).collect();
    fs::write(dir.join("events.txt"), events)?;
    let mut file = io::BufWriter::new(fs::File::create(dir.join("history.jsonl"))?);
    history::write(entries, &mut file)?;
    file.flush()
}

pub fn headline(report: &Report) -> String {
    let faults: u64 = report.faults.values().sum();
    let verdict = match &report.failure {
        None => "ok".to_string(),
        // A plan that was made small often has no producer any more.
        Some(failure) if failure.is_vacuous() => format!("ok, {}", failure.evidence),
        // A broker that gave up has the exit code of a panic, although nothing has panicked.
        Some(Failure { kind: Kind::Panic, invariant: Some(_), .. }) => "FAILED (Stop)".to_string(),
        Some(failure) => format!("FAILED ({:?})", failure.kind),
    };
    format!(
        "seed {} {verdict}: {:.1} s simulated, {} events, {faults} faults, {} records \
         acknowledged, {} unknown, trace {:016x}",
        report.seed,
        report.simulated_ms as f64 / 1000.0,
        report.events,
        report.acknowledged,
        report.unknown,
        report.hash
    )
}

/// First the broken promise, last the command that replays the failure.
pub fn failure_text(report: &Report, command: &str, dir: &Path) -> String {
    let Some(failure) = &report.failure else { return String::new() };
    let mut lines = vec![match failure.invariant {
        Some(invariant) => format!("seed {} breaks {invariant}", report.seed),
        None => report::title(report),
    }];
    lines.extend(failure.evidence.lines().map(|line| format!("  {line}")));
    lines.push(String::new());
    lines.extend(report.explanation.iter().cloned());
    lines.push(String::new());
    lines.push(format!("  {}", headline(report)));
    lines.push(format!("  plan, history, events and report are in {}", dir.display()));
    lines.push(
        "  this replays it; --html FILE draws it, and `shrink` for `replay` makes it small:"
            .to_string(),
    );
    lines.push(command.to_string());
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use ottla_sim_invariants::Invariant;

    use super::*;

    const FILE: &str = "target/x/plan.json";

    fn command(plan: &Plan) -> String {
        let command = replay_command(plan, Path::new(FILE));
        command.split_once("   # at commit ").expect("it names the commit").0.to_string()
    }

    #[test]
    fn the_command_has_all_that_the_run_needs() {
        let tiny = Plan::draw_any(17, 60_000);
        assert_eq!(command(&tiny), "cargo sim replay 17 --time 5");
        let plan = Plan::draw_any(17, 90_000);
        assert_eq!(command(&plan), "cargo sim replay 17 --time 90");
        let larger = Plan::draw_with(17, 60_000, Some(7), &[]);
        assert_eq!(command(&larger), "cargo sim replay 17 --time 60 --nodes 7");
        let tiered = Plan::draw_with(16, 60_000, None, &[Feature::Queues, Feature::Tiers]);
        assert_eq!(command(&tiered), "cargo sim replay 16 --time 60 --with tiers,queues");
        assert_eq!(command(&Plan::draw_gate(17)), "cargo sim replay 17 --gate");
        let shorter = Plan { lasts_ms: 12_345, ..plan.clone() };
        assert_eq!(command(&shorter), format!("cargo sim replay --plan {FILE}"));
        let other = Plan { faults: vec![], producers: vec![], ..plan };
        assert_eq!(command(&other), format!("cargo sim replay --plan {FILE}"));
    }

    #[test]
    fn only_a_panic_is_called_one() {
        let headline_of = |invariant| {
            let failure =
                Failure { kind: Kind::Panic, invariant, evidence: String::new(), events: vec![] };
            headline(&Report { failure: Some(failure), ..Report::default() })
        };

        assert!(headline_of(None).contains("FAILED (Panic)"));
        assert!(headline_of(Some(Invariant::NoFailureWithoutCause)).contains("FAILED (Stop)"));
    }

    #[test]
    fn a_failure_begins_with_the_promise_and_ends_with_the_command() {
        let evidence = "it is gone\nfor good".to_string();
        let invariant = Some(Invariant::AcknowledgedNeverLost);
        let failure = Failure { kind: Kind::Safety, invariant, evidence, events: vec![] };
        let explanation = vec!["  event".to_string()];
        let report = Report { failure: Some(failure), explanation, ..Report::default() };
        let story = failure_text(&report, "cargo sim replay 17", Path::new("target/x"));
        let lines: Vec<_> = story.lines().collect();
        assert!(lines[0].starts_with("seed 0 breaks AcknowledgedNeverLost ("), "{story}");
        assert_eq!(lines[lines.len() - 1], "cargo sim replay 17");
        for part in ["Safety", "  it is gone", "  for good", "  event", "target/x"] {
            assert!(story.contains(part), "{part} is not told");
        }
    }
}
