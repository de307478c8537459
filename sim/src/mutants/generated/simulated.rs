//! What the simulator says of changes: each is tried in the seeds that come by it.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

use ottla_weaver::weave::{REACHED_VARIABLE, VARIABLE};

use super::pool::Pool;
use super::reached::Reached;
use super::report::Noticed;
use crate::commands::in_parallel;
use crate::commands::process::{self, Program};
use crate::mutants::{Mutant, Verdict};
use crate::plan::Plan;

/// Many short runs come by more code than a few long ones.
const FAULTS_MS: u64 = 20_000;

/// A changed broker may take all the memory there is.
const MEMORY_KIB_MAX: u64 = 6 << 20;

/// A changed broker may run for ever. This is its limit, where the unchanged one took `unchanged`.
pub fn time_limit(unchanged: Duration) -> Duration {
    5 * unchanged + Duration::from_secs(5)
}

/// Returns the number of seeds that judged.
pub fn judge(
    pool: &Pool,
    program: &Path,
    runs: &Path,
    seeds: Range<u64>,
    limit: Duration,
    jobs: u64,
) -> Result<usize, String> {
    let deadline = Instant::now() + limit;
    let judged = in_parallel(jobs, &seeds.collect::<Vec<_>>(), |seed| {
        let goes_on = Instant::now() < deadline && pool.unnoticed() > 0;
        Ok(goes_on && judge_with(&Plan::draw_any(*seed, FAULTS_MS), pool, program, runs)?)
    });
    judged.into_iter().map(|judged| judged.map(usize::from)).sum()
}

/// Returns false if the plan fails without a change, and so proves nothing.
fn judge_with(plan: &Plan, pool: &Pool, program: &Path, runs: &Path) -> Result<bool, String> {
    let json = serde_json::to_string(plan).expect("a plan is plain data");
    let run = |variable, limit| {
        let (path, memory_kib_max) = (program.to_owned(), Some(MEMORY_KIB_MAX));
        let program = Program { path, variables: vec![variable], memory_kib_max, until_ms: None };
        process::run_program(&program, json.clone(), None, limit)
    };
    let seed = plan.seed;
    let written = runs.join(format!("reached-{seed}"));
    let _ = std::fs::remove_file(&written);
    let unchanged =
        run((REACHED_VARIABLE, written.display().to_string()), process::limit_of(plan))?;
    if unchanged.is_bad() {
        println!("fails unchanged: cargo sim replay {seed} --time {}", plan.lasts_ms / 1000);
        return Ok(false);
    }
    let mutant = Mutant::bare("", "");
    let limit = time_limit(Duration::from_millis(unchanged.cpu_ms));
    pool.judge(&Reached::read(&written)?, seed, |numbers| {
        let verdict = match run((VARIABLE, numbers.to_string()), limit) {
            Err(_) => mutant.judge_silence(),
            Ok(report) => mutant.judge(report.failure.as_ref()),
        };
        let Verdict::Caught(by) = verdict else { return None };
        Some(Noticed::Simulator { by, seed })
    });
    Ok(true)
}
