//! Beside each mutant a plan that is known to catch it: `sim/data/mutants/plans/NAME.json`.
//!
//! A search by random seeds finds a bug sooner or later; a verdict must not wait for luck. So the plan
//! that found it is shrunk and kept, and replayed. How tasks and answers of the disk fall into place
//! changes with the code, so a replay goes through a fixed number of seeds for these small things,
//! and one that catches is enough. When none does, a search begins, and `--refresh` keeps
//! another plan.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Instant;

use ottla_sim_plan::Plan;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::trial::{Alarm, Trial};
use super::{Mutant, Verdict};
use crate::commands::artifacts::{self, PLAN_FILE};
use crate::commands::process::{self, Program};

pub const PLANS_DIR: &str = "sim/data/mutants/plans";

/// Seeds for the small things, beginning with the plan's own.
const VARIATIONS: u64 = 20;

/// A plan that catches less often than this is a matter of luck, too.
const CATCHING_MIN: u64 = 5;

/// For one plan.
const SHRINK_MINUTES: &str = "0.3";

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Kept {
    /// At least so many of the variations caught the bug when the plan was found.
    pub catching: u64,
    plan: Value,
}

pub fn path_of(mutant: &Mutant) -> PathBuf {
    Path::new(PLANS_DIR).join(format!("{}.json", mutant.name))
}

pub fn read(mutant: &Mutant) -> Result<Kept, String> {
    let path = path_of(mutant);
    let told = |error: String| format!("{}: {error}", path.display());
    let text = fs::read_to_string(&path).map_err(|error| told(error.to_string()))?;
    serde_json::from_str(&text).map_err(|error| told(error.to_string()))
}

fn write(mutant: &Mutant, kept: &Kept) -> std::io::Result<()> {
    fs::create_dir_all(PLANS_DIR)?;
    let text = serde_json::to_string(kept)?;
    fs::write(path_of(mutant), text + "\n")
}

/// The plan with other small things.
fn variation(plan: &Plan, number: u64) -> Plan {
    Plan { seed: plan.seed.wrapping_add(number), ..plan.clone() }
}

fn verdict(mutant: &Mutant, program: &Program, plan: &Plan) -> (Verdict, String) {
    let json = json!(plan).to_string();
    match process::run_program(program, json, None, process::limit_of(plan)) {
        Err(error) => (mutant.judge_silence(), error),
        Ok(report) => {
            let evidence = report.failure.as_ref().map(|failure| failure.evidence.clone());
            (mutant.judge(report.failure.as_ref()), evidence.unwrap_or_default())
        }
    }
}

/// Shrinking, or a new checker, may leave a plan that fails in the same way without the bug.
fn controlled_verdict(mutant: &Mutant, program: &Program, plan: &Plan) -> (Verdict, String) {
    let (verdict, evidence) = verdict(mutant, program, plan);
    let control = || process::run(plan, None, process::limit_of(plan)).failure;
    if matches!(verdict, Verdict::Caught(_)) && mutant.judge(control().as_ref()) == verdict {
        return (Verdict::Green, String::new());
    }
    (verdict, evidence)
}

/// Runs the variations of the plan until one catches the bug.
pub fn replay(mutant: &Mutant, program: &Program, kept: &Kept) -> Result<Trial, String> {
    let plan = Plan::parse(&kept.plan.to_string())?;
    let begun = Instant::now();
    let (mut alarm, mut seeds, mut seen_by_others) = (None, 0, 0);
    for number in 0..VARIATIONS {
        let plan = variation(&plan, number);
        // The plan itself needs no control, because it must pass as a part of the corpus.
        let (verdict, evidence) = match number {
            0 => verdict(mutant, program, &plan),
            _ => controlled_verdict(mutant, program, &plan),
        };
        seeds += 1;
        if verdict == Verdict::Green {
            continue;
        }
        let is_decided = mutant.is_decided_by(&verdict);
        seen_by_others += u64::from(!is_decided);
        alarm = Some(Alarm { seed: plan.seed, verdict, evidence });
        if is_decided {
            break;
        }
    }
    let core_seconds = begun.elapsed().as_secs_f64();
    Ok(Trial { alarm, seeds, seen_by_others, unsound: 0, core_seconds })
}

/// Keeps a plan that caught the bug: the shrunk one, or else the `whole` one, if it catches often enough.
pub fn keep(
    mutant: &Mutant,
    program: &Program,
    runs: &Path,
    whole: Plan,
    jobs: u64,
) -> Result<u64, String> {
    let catching = |plan: &Plan| {
        let catches = |number: &u64| {
            let (verdict, _) = controlled_verdict(mutant, program, &variation(plan, *number));
            matches!(verdict, Verdict::Caught(_))
        };
        (0..VARIATIONS).filter(catches).take(CATCHING_MIN as usize).count() as u64
    };
    let mut seen = 0;
    let shrunk = shrunk(mutant, program, runs, &whole, jobs).inspect_err(|why| eprintln!("{why}"));
    for plan in shrunk.into_iter().chain([whole]) {
        // The corpus runs it without the bug, and a shrunk plan may mislead a checker.
        if process::run(&plan, None, process::limit_of(&plan)).is_bad() {
            eprintln!("{}: a plan that fails without the bug is not kept", mutant.name);
            continue;
        }

        seen = catching(&plan);
        if seen >= CATCHING_MIN {
            let kept = Kept { catching: seen, plan: json!(plan) };
            return write(mutant, &kept).map(|()| seen).map_err(|error| error.to_string());
        }
    }
    Err(format!("its plan catches in {seen} of {VARIATIONS} variations"))
}

fn shrunk(
    mutant: &Mutant,
    program: &Program,
    runs: &Path,
    whole: &Plan,
    jobs: u64,
) -> Result<Plan, String> {
    let dir = runs.join(&mutant.name);
    fs::create_dir_all(&dir).map_err(|error| error.to_string())?;
    fs::write(dir.join(PLAN_FILE), json!(whole).to_string()).map_err(|error| error.to_string())?;
    let plan = dir.join(artifacts::dir_of(whole)).join("shrunk").join(PLAN_FILE);
    // The mutant's own simulator shrinks it: only there it fails.
    let mut command = program.command();
    command.args(["shrink", "--plan", PLAN_FILE]);
    command.args(["--minutes", SHRINK_MINUTES, "--jobs", &jobs.to_string()]);
    let output = command.current_dir(&dir).stdin(Stdio::null()).output();
    let output = output.map_err(|error| error.to_string())?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into_owned());
    }
    let text = fs::read_to_string(&plan).map_err(|error| format!("{}: {error}", plan.display()))?;
    Plan::parse(&text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_plan_that_is_kept_can_be_read_and_has_its_mutant() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../data/mutants");
        for entry in fs::read_dir(root.join("plans")).unwrap() {
            let path = entry.unwrap().path();
            if path.extension().is_none_or(|extension| extension != "json") {
                continue;
            }
            let kept: Kept = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
            assert!(kept.catching >= CATCHING_MIN, "{}", path.display());
            Plan::parse(&kept.plan.to_string()).unwrap();
            let patch = root.join(path.with_extension("patch").file_name().unwrap());
            assert!(patch.exists(), "{} catches nothing", path.display());
        }
    }
}
