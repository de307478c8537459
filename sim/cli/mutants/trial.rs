//! Runs seeds of a mutant until what must fire does, each in a process of its own.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ottla_sim_invariants::Kind;
use ottla_sim_plan::Plan;

use super::{Mutant, Verdict};
use crate::commands::process::{self, Program};

/// How long and how hard to try.
#[derive(Clone, Copy)]
pub struct Effort {
    pub first_seed: u64,
    pub seeds_max: u64,
    pub seconds: u64,
    pub minutes_max: u64,
    pub cpu_max: Duration,
    pub jobs: u64,
}

/// A seed that was not green.
#[derive(Clone, Debug, PartialEq)]
pub struct Alarm {
    pub seed: u64,
    pub verdict: Verdict,
    pub evidence: String,
}

pub struct Trial {
    /// The first, in the order of seeds, that decides; without one, the first of any kind.
    pub alarm: Option<Alarm>,
    /// Up to the alarm that decides, with it; all that were run when there was none.
    pub seeds: u64,
    /// Of these, so many were seen by an invariant that is not named.
    pub seen_by_others: u64,
    /// Of these, so many fail without the mutant, too, and prove nothing.
    pub unsound: u64,
    /// Of a search: the CPU time of its runs. Otherwise real time.
    pub core_seconds: f64,
}

pub fn run(mutant: &Mutant, program: &Program, runs: &Path, effort: Effort) -> Trial {
    let until = Instant::now() + Duration::from_secs(effort.minutes_max * 60);
    let (next, stopped) = (AtomicU64::new(effort.first_seed), AtomicBool::new(false));
    let end = effort.first_seed.saturating_add(effort.seeds_max);
    let alarms: Mutex<Vec<Alarm>> = Mutex::default();
    let (done, unsound) = (AtomicU64::new(0), AtomicU64::new(0));
    let cpu = Mutex::new(Duration::ZERO);
    let has_time = || Instant::now() < until && *cpu.lock().unwrap() < effort.cpu_max;
    let work = || {
        while !stopped.load(Ordering::Relaxed) && has_time() {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= end {
                return;
            }
            let (verdict, evidence) = one(mutant, program, runs, seed, effort, &cpu);
            done.fetch_add(1, Ordering::Relaxed);
            if verdict == Verdict::Green {
                continue;
            }
            let decided = mutant.is_decided_by(&verdict);
            if decided && fails_anyway(&mutant.plan(seed, effort.seconds)) {
                unsound.fetch_add(1, Ordering::Relaxed);
            } else {
                alarms.lock().unwrap().push(Alarm { seed, verdict, evidence });
                stopped.fetch_or(decided, Ordering::Relaxed);
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..effort.jobs.max(1) {
            scope.spawn(work);
        }
    });
    let alarms = alarms.into_inner().expect("nobody panicked with it");
    let (deciding, others): (Vec<Alarm>, Vec<Alarm>) =
        alarms.into_iter().partition(|alarm| mutant.is_decided_by(&alarm.verdict));
    let first = |alarms: Vec<Alarm>| alarms.into_iter().min_by_key(|alarm| alarm.seed);
    let decider = first(deciding);
    let seeds = match &decider {
        Some(alarm) => alarm.seed - effort.first_seed + 1,
        None => done.into_inner(),
    };
    let seen_by_others = others.len() as u64;
    let alarm = decider.or_else(|| first(others));
    let unsound = unsound.into_inner();
    let core_seconds = cpu.lock().unwrap().as_secs_f64();
    Trial { alarm, seeds, seen_by_others, unsound, core_seconds }
}

fn one(
    mutant: &Mutant,
    program: &Program,
    runs: &Path,
    seed: u64,
    effort: Effort,
    cpu: &Mutex<Duration>,
) -> (Verdict, String) {
    let plan = mutant.plan(seed, effort.seconds);
    let limit = process::limit_of(&plan);
    let json = serde_json::to_string(&plan).expect("a plan is plain data");
    let dir = runs.join(&mutant.name).join(format!("seed-{seed}"));
    match process::run_program(program, json, Some(&dir), limit) {
        // It died without a word, or turns in circles.
        Err(error) => (mutant.judge_silence(), error),
        Ok(report) => {
            *cpu.lock().unwrap() += Duration::from_millis(report.cpu_ms);
            let evidence = report.failure.as_ref().map(|failure| failure.evidence.clone());
            (mutant.judge(report.failure.as_ref()), evidence.unwrap_or_default())
        }
    }
}

/// Does the broker fall over this seed as it is? This very program runs it.
fn fails_anyway(plan: &Plan) -> bool {
    process::run(plan, None, process::limit_of(plan)).is_bad()
}

/// Searches a scope as far as `cargo sim explore` does, or takes its seeded walks. That command is
/// also the control: it must find nothing there without the bug.
pub fn explore(program: &Program, scope: &str, minutes_max: u64) -> Result<Trial, String> {
    let begun = Instant::now();
    let mut command = program.command();
    command.arg("explore").args(scope.split_whitespace());
    if let Some(states) = ottla_sim_explore::Arguments::of_planted_bug(scope)?.states_covered() {
        command.args(["--minutes", &minutes_max.to_string(), "--states-max", &states.to_string()]);
    }

    let output = command.output().map_err(|error| format!("no process: {error}"))?;
    let evidence = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.code() != Some(Kind::Safety as i32) {
        return Err(evidence);
    }

    let alarm = Some(Alarm { seed: 0, verdict: Verdict::Caught("explore".to_string()), evidence });
    let core_seconds = begun.elapsed().as_secs_f64();
    Ok(Trial { alarm, seeds: 0, seen_by_others: 0, unsound: 0, core_seconds })
}
