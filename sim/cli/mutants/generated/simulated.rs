//! What the simulator says of changes. A trial is one command of the simulator, and each change
//! meets only the trials to which it would make a difference.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use ottla_sim_invariants::Kind;
use ottla_sim_plan::drills::Drill;
use ottla_weaver::weave::{REACHED_VARIABLE, VARIABLE};

use super::pool::Pool;
use super::reached::Reached;
use super::report::Noticed;
use crate::commands::corpus::CASES_DIR;
use crate::commands::in_parallel;

/// Each round has so many seeds of the gate and of the whole mix.
const SEEDS_PER_ROUND: u64 = 10;
/// The walks through the core, and how many of each a round takes.
const WALKS: [(&str, u64); 3] = [("--specification", 100), ("--log", 10), ("--journal", 20)];
/// The trials that need no seed, beside the drills and the corpus.
const FIXED: [&str; 6] = [
    "explore --elections replicas=3",
    "explore --quorum epochs=7,timeouts=7,writes=3,voter_changes=3,overtaking=1 --walks 100",
    "explore --quorum epochs=7,timeouts=7,writes=5,rollbacks=1,twins=1 --walks 100",
    "explore --replicas writes=6,crashes=4,restarts=2,fencings=3,lags=3,terms=2,overtaking=1,isr_min=2 --walks 100",
    "explore --replicas brokers=2,writes=6,crashes=3,rollbacks=1,lags=3,narrow=1,isr_min=2 --walks 100",
    "files --nodes 1",
];

/// A changed broker may take all the memory there is.
const MEMORY_KIB_MAX: u64 = 6 << 20;
const UNCHANGED_MAX: Duration = Duration::from_secs(300);

/// Below the workshop's runs: for the name of each change, the trial that has caught it last.
const CATCHES_FILE: &str = "catches.json";

/// A changed broker may run for ever. This is its limit, where the unchanged one took `unchanged`.
pub fn time_limit(unchanged: Duration) -> Duration {
    5 * unchanged + Duration::from_secs(5)
}

/// A simulator that holds the changes, and the directory in which its runs leave their remains.
pub struct Bench {
    pub program: PathBuf,
    pub runs: PathBuf,
}

/// Returns the number of trials that judged.
pub fn judge(
    pool: &Pool,
    bench: &Bench,
    seeds: Range<u64>,
    limit: Duration,
    jobs: u64,
) -> Result<usize, String> {
    let deadline = Instant::now() + limit;
    let path = bench.runs.join(CATCHES_FILE);
    let text = fs::read_to_string(&path).unwrap_or_default();
    let mut catches: BTreeMap<String, String> = serde_json::from_str(&text).unwrap_or_default();

    // A known catch is only a hint. If its trial catches no more, the change meets all others.
    let mut trials: Vec<Trial> = Vec::new();
    for (number, key) in pool.unnoticed_keys() {
        let Some(command) = catches.get(&key) else { continue };
        match trials.iter_mut().find(|trial| trial.command == *command) {
            Some(trial) => trial.only.push(number),
            None => trials.push(Trial { command: command.clone(), only: vec![number] }),
        }
    }
    trials.extend(commands(seeds)?.into_iter().map(|command| Trial { command, only: vec![] }));

    let judged = in_parallel(jobs, &Vec::from_iter((0..).zip(trials)), |(index, trial)| {
        let goes_on = Instant::now() < deadline && pool.unnoticed() > 0;
        Ok(goes_on && bench.judge(pool, trial, *index, deadline)?)
    });

    catches.extend(pool.catches());
    let text = serde_json::to_string(&catches).expect("texts are plain data");
    fs::write(&path, text).map_err(|error| format!("{}: {error}", path.display()))?;
    judged.into_iter().map(|judged| judged.map(usize::from)).sum()
}

struct Trial {
    /// The arguments of the simulator.
    command: String,
    /// The numbers of the changes that it tries; all if there are none.
    only: Vec<u32>,
}

/// The trials come in rounds, each with some of every kind. So a time limit leaves no kind out.
fn commands(seeds: Range<u64>) -> Result<Vec<String>, String> {
    let corpus = fs::canonicalize(CASES_DIR).and_then(fs::read_dir);
    let corpus = corpus.map_err(|error| format!("{CASES_DIR}: {error}"))?.flatten();
    let mut plans = Vec::from_iter(corpus.map(|entry| entry.path()));
    plans.retain(|path| path.extension().is_some_and(|extension| extension == "json"));
    plans.sort();

    let mut fixed = Vec::from(FIXED.map(str::to_owned));
    fixed.extend(Drill::ALL.iter().map(|drill| format!("drill {}", drill.name())));
    fixed.extend(plans.iter().map(|path| format!("{REPLAY_PLAN}{}", path.display())));

    let rounds = (seeds.end - seeds.start).div_ceil(SEEDS_PER_ROUND).max(1);
    let mut shares = fixed.chunks(fixed.len().div_ceil(rounds as usize));
    let mut all = Vec::new();
    for round in 0..rounds {
        for (scope, count) in WALKS {
            let first = seeds.start + round * count;
            all.push(format!("explore {scope} --walks {count} --seed {first}"));
        }

        let first = seeds.start + round * SEEDS_PER_ROUND;
        for seed in first..seeds.end.min(first + SEEDS_PER_ROUND) {
            all.extend([format!("replay {seed} --gate"), format!("replay {seed} --time 20")]);
        }
        all.extend_from_slice(shares.next().unwrap_or_default());
    }
    Ok(all)
}

/// The rest of such a command is one path, which may have spaces.
const REPLAY_PLAN: &str = "replay --plan ";

impl Bench {
    /// Returns false if the trial fails without a change, and so proves nothing.
    fn judge(
        &self,
        pool: &Pool,
        Trial { command, only }: &Trial,
        index: u64,
        deadline: Instant,
    ) -> Result<bool, String> {
        let written = self.runs.join(format!("reached-{}-{index}", std::process::id()));
        let begun = Instant::now();
        let unchanged = self.run(command, (REACHED_VARIABLE, &written), UNCHANGED_MAX)?;
        let limit = time_limit(begun.elapsed());

        let mut reached = Reached::read(&written)?;
        // No file was written if no change would make a difference.
        let _ = fs::remove_file(&written);
        if !unchanged.status.success() {
            if caught_by(&unchanged).is_some() {
                println!("fails unchanged: cargo sim {command}");
            }
            return Ok(false);
        }

        reached.0.retain(|number| only.is_empty() || only.contains(number));
        pool.judge_until(&reached, index, Some(deadline), |numbers| {
            let by = caught_by(&self.run(command, (VARIABLE, numbers.as_ref()), limit).ok()?)?;
            Some(Noticed { by, seed: seed_of(command), command: command.clone() })
        });
        Ok(true)
    }

    /// The limit is one of CPU time, so a busy machine changes no verdict.
    fn run(
        &self,
        command: &str,
        (variable, value): (&str, &Path),
        limit: Duration,
    ) -> Result<Output, String> {
        let limits = format!("ulimit -v {MEMORY_KIB_MAX}; ulimit -t {}", limit.as_secs());
        let mut shell = Command::new("sh");
        shell.arg("-c").arg(format!("{limits}; exec \"$0\" \"$@\"")).arg(&self.program);
        match command.strip_prefix(REPLAY_PLAN) {
            Some(path) => shell.args(REPLAY_PLAN.split_whitespace()).arg(path),
            None => shell.args(command.split(' ')),
        };

        shell.env(variable, value).current_dir(&self.runs).stdin(Stdio::null());
        shell.output().map_err(|error| format!("{}: {error}", self.program.display()))
    }
}

/// 0 for a trial that names none.
fn seed_of(command: &str) -> u64 {
    let mut rest = command.split("--seed ").chain(command.strip_prefix("replay "));
    rest.find_map(|text| text.split(' ').next()?.parse().ok()).unwrap_or(0)
}

/// The invariant that fired, or what else ended the run. `None` if it passed, or proved nothing.
fn caught_by(output: &Output) -> Option<String> {
    let Some(code) = output.status.code() else { return Some("no report".to_owned()) };
    let mut kinds = [Kind::Safety, Kind::Liveness, Kind::Panic].into_iter();
    let kind = kinds.find(|kind| *kind as i32 == code)?;

    let printed = String::from_utf8_lossy(&output.stdout);
    let named = printed.split_once(" breaks ").and_then(|(_, rest)| rest.split(' ').next());
    Some(named.map_or_else(|| format!("{kind:?}").to_lowercase(), str::to_owned))
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::ExitStatus;

    use super::*;

    #[test]
    fn only_a_failure_of_the_broker_is_a_catch() {
        let caught = |status, printed: &str| {
            let status = ExitStatus::from_raw(status);
            caught_by(&Output { status, stdout: printed.into(), stderr: vec![] })
        };

        assert_eq!(caught(20 << 8, "seed 1 breaks NoDuplicates (no").unwrap(), "NoDuplicates");
        assert_eq!(caught(22 << 8, "the broker panics").unwrap(), "panic");
        assert_eq!(caught(9, "").unwrap(), "no report");
        assert_eq!([0, 2 << 8, 24 << 8].map(|status| caught(status, "")), [None, None, None]);
    }
}
