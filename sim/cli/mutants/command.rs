//! `cargo sim mutants`: makes each mutant, runs it, and says whether the right alarm rang.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Parser;
use ottla_sim_invariants::Kind;
use ottla_sim_plan::Plan;
use ottla_weaver::patch::{PATCHES_DIR, Patch};
use ottla_weaver::workshop::Workshop;
use serde::Serialize;

use super::generated::Generated;
use super::planted::{Planted, open_workshop};
use super::table::{Row, Summary};
use super::trial::{self, Alarm, Effort, Trial};
use super::{Mutant, Outcome, Share, Verdict, kept, list, share_of};
use crate::commands::in_parallel;
use crate::commands::process::Program;

/// Somebody's words are wrong: a patch, a name, an option.
const MISUSED: i32 = 2;

/// Of the evidence, where the right alarm rang.
const LINES_IF_GOOD: usize = 3;
const LINE_CHARS_MAX: usize = 300;

/// With `--forgive-stale`, for the search after a stale plan.
const STALE_SEARCH_CPU_SECONDS: u64 = 30;

/// Seeds whose plans are tried before a refresh gives up.
const PLANS_TRIED_MAX: usize = 3;

#[derive(Parser, Clone)]
pub struct Arguments {
    /// Print a table of the planted bugs, and run nothing
    #[arg(long, conflicts_with = "patch")]
    list: bool,
    /// Only these, by their names
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Every third one, beginning with this; any number will do
    #[arg(long, conflicts_with = "share")]
    third: Option<u64>,
    /// Share I of N, from 0: I/N
    #[arg(long)]
    share: Option<Share>,
    /// A patch from elsewhere: which invariant catches it?
    #[arg(long, conflicts_with_all = ["only", "third", "share"])]
    patch: Option<PathBuf>,
    /// The first seed; drawn when it is not given
    #[arg(long)]
    seed: Option<u64>,
    /// Seeds for each, instead of what it says itself
    #[arg(long)]
    seeds_max: Option<u64>,
    /// Simulated seconds of faults per seed, instead of what it says itself
    #[arg(long)]
    time: Option<u64>,
    /// Minutes for the seeds of each planted bug [default: 10]
    #[arg(long)]
    minutes_max: Option<u64>,
    /// CPU seconds for the seeds of each planted bug
    #[arg(long, requires = "search")]
    cpu_seconds_max: Option<u64>,
    /// Processes at once
    #[arg(long, default_value_t = 2)]
    jobs: u64,
    /// Write a summary to this file: of the generated changes, if there are any
    #[arg(long)]
    json: Option<PathBuf>,
    /// Draw seeds until one catches the bug, instead of replaying the plan that is kept
    #[arg(long)]
    search: bool,
    /// Search, then shrink and keep the plan that caught the bug
    #[arg(long, conflicts_with = "patch")]
    refresh: bool,
    /// Do so with the plan that this folder has as NAME.json, instead of searching for one
    #[arg(long, requires = "refresh")]
    plans: Option<PathBuf>,
    /// Only report a bug that neither its plan nor the short search after that has caught
    #[arg(long, conflicts_with_all = ["search", "refresh", "patch"])]
    forgive_stale: bool,
    #[command(flatten)]
    generated: Generated,
}

impl Arguments {
    fn searches(&self) -> bool {
        self.search || self.refresh || self.patch.is_some()
    }

    fn minutes_max(&self) -> u64 {
        self.minutes_max.unwrap_or(10)
    }

    /// Whether an option is given that only planted bugs follow.
    fn concerns_planted(&self) -> bool {
        self.searches() || self.seeds_max.or(self.time).or(self.minutes_max).is_some()
    }

    fn wants_planted(&self) -> bool {
        let has_choice = !self.only.is_empty() || self.third.is_some() || self.share.is_some();
        has_choice || !self.generated.is_wanted()
    }
}

pub fn run(arguments: &Arguments, first_seed: u64) -> i32 {
    if arguments.list {
        let printed = chosen(arguments).map(|mutants| print!("{}", list(&mutants)));
        return printed.inspect_err(|error| eprintln!("{error}")).map_or(MISUSED, |()| 0);
    }
    let first_seed = arguments.seed.unwrap_or(first_seed);
    let (mutants, workshop) = match chosen(arguments).and_then(|all| Ok((all, open_workshop()?))) {
        Ok(ready) => ready,
        Err(error) => {
            eprintln!("{error}");
            return MISUSED;
        }
    };
    let mut generated_passed = true;
    if arguments.generated.is_wanted()
        && let Err(error) = run_generated(arguments, &workshop, first_seed)
    {
        eprintln!("{error}");
        generated_passed = false;
    }
    if !arguments.wants_planted() {
        return if generated_passed { 0 } else { Kind::Harness as i32 };
    }
    let planted = match arguments.patch.is_none().then(|| Planted::current(&workshop)).transpose() {
        Ok(planted) => planted,
        Err(error) => {
            eprintln!("{error}");
            return Kind::Harness as i32;
        }
    };
    println!("{} mutants, searches begin with seed {first_seed}", mutants.len());
    let rows = try_all(&mutants, planted.as_ref(), &workshop, arguments, first_seed);
    let summary = Summary::new(first_seed, rows);
    println!("\n{}", summary.text());
    if let Some(path) = arguments.json.as_ref().filter(|_| !arguments.generated.is_wanted())
        && let Err(error) = write(path, &summary)
    {
        eprintln!("{}: {error}", path.display());
        return MISUSED;
    }
    match &summary.rows[..] {
        [only] if arguments.patch.is_some() && only.outcome == Outcome::Broken => MISUSED,
        rows if generated_passed && rows.iter().all(|row| row.outcome.is_good()) => 0,
        _ => Kind::Harness as i32,
    }
}

fn run_generated(arguments: &Arguments, workshop: &Workshop, seed: u64) -> Result<(), String> {
    let summary = arguments.generated.run(workshop, seed, arguments.jobs)?;
    println!("\n{}", summary.text());
    if let Some(path) = &arguments.json {
        write(path, &summary).map_err(|error| format!("{}: {error}", path.display()))?;
    }
    Ok(())
}

fn chosen(arguments: &Arguments) -> Result<Vec<Mutant>, String> {
    if arguments.concerns_planted() && !arguments.wants_planted() {
        return Err("--time, --seeds-max, --minutes-max, --search and --refresh are for planted bugs: choose \
                    some, or limit generated changes with --generated-seeds and --generated-minutes"
            .to_owned());
    }
    if let Some(path) = &arguments.patch {
        let patch = Patch::read(path)?;
        return Ok(vec![Mutant::bare(&patch.name, &patch.text)]);
    }
    let mut all = read_all(Path::new(PATCHES_DIR))?;
    if let Some(stranger) =
        arguments.only.iter().find(|name| all.iter().all(|mutant| mutant.name != **name))
    {
        return Err(format!("no mutant is called {stranger}; see {PATCHES_DIR}"));
    }
    if !arguments.only.is_empty() {
        all.retain(|mutant| arguments.only.contains(&mutant.name));
    }
    let third = arguments.third.map(|third| Share { index: third % 3, count: 3 });
    Ok(match third.or(arguments.share) {
        Some(share) => share_of(all, share),
        None => all,
    })
}

/// All mutants of `dir`, in the order of their names.
pub(super) fn read_all(dir: &Path) -> Result<Vec<Mutant>, String> {
    let parse = |Patch { name, text }: &Patch| {
        Mutant::parse(name, text).map_err(|why| format!("{}/{name}.patch: {why}", dir.display()))
    };
    Patch::read_all(dir)?.iter().map(parse).collect()
}

/// The arguments of `cargo sim explore` that the planted bugs name.
pub fn scopes() -> Result<Vec<ottla_sim_explore::Arguments>, String> {
    scopes_of(&read_all(Path::new(PATCHES_DIR))?)
}

pub(super) fn scopes_of(mutants: &[Mutant]) -> Result<Vec<ottla_sim_explore::Arguments>, String> {
    let scope = |mutant: &Mutant| {
        let parsed = ottla_sim_explore::Arguments::of_planted_bug(mutant.explore.as_ref()?);
        Some(parsed.map_err(|why| format!("{PATCHES_DIR}/{}.patch: {why}", mutant.name)))
    };
    mutants.iter().filter_map(scope).collect()
}

/// The planted bugs run at the same time. A patch from elsewhere is built and run alone.
fn try_all(
    mutants: &[Mutant],
    planted: Option<&Planted>,
    workshop: &Workshop,
    arguments: &Arguments,
    first_seed: u64,
) -> Vec<Row> {
    let built = |mutant: &Mutant| planted.and_then(|planted| planted.program(mutant));
    let (together, alone): (Vec<_>, Vec<_>) =
        mutants.iter().partition(|mutant| built(mutant).is_some());
    let one_process = Arguments { jobs: 1, ..arguments.clone() };
    let mut rows = in_parallel(arguments.jobs, &together, |mutant| {
        let row = try_out(mutant, built(mutant), workshop, &one_process, first_seed);
        tell(&row);
        row
    });
    for mutant in alone {
        let row = try_out(mutant, None, workshop, arguments, first_seed);
        tell(&row);
        rows.push(row);
    }
    rows.sort_by(|a, b| a.name.cmp(&b.name));
    rows
}

fn try_out(
    mutant: &Mutant,
    built: Option<Program>,
    workshop: &Workshop,
    arguments: &Arguments,
    first_seed: u64,
) -> Row {
    let begun = Instant::now();
    let mut row = Row {
        name: mutant.name.clone(),
        expected: mutant.expected(),
        outcome: Outcome::Broken,
        by: None,
        seeds: 0,
        seen_by_others: 0,
        unsound: 0,
        seed: None,
        core_seconds: 0.0,
        build_seconds: 0.0,
        evidence: String::new(),
    };
    let program = match built.map_or_else(|| workshop.build(&mutant.patch).map(Program::at), Ok) {
        Ok(program) => program,
        Err(evidence) => return Row { evidence, ..row },
    };
    row.build_seconds = begun.elapsed().as_secs_f64();
    let tried = match &mutant.explore {
        Some(scope) => trial::explore(&program, scope, arguments.minutes_max()),
        None if mutant.harmless || arguments.searches() => {
            search(mutant, &program, workshop, arguments, first_seed)
        }
        None => replay_or_search(mutant, &program, workshop, arguments, first_seed),
    };
    let trial = match tried {
        Ok(trial) => trial,
        Err(evidence) => return Row { outcome: Outcome::Missed, evidence, ..row },
    };
    let verdict = trial.alarm.as_ref().map(|alarm| &alarm.verdict);
    row.outcome = mutant.outcome(verdict, trial.seeds.saturating_sub(trial.unsound));
    if arguments.forgive_stale && !mutant.harmless && row.outcome != Outcome::Caught {
        row.outcome = Outcome::Stale;
    }
    (row.seeds, row.seen_by_others) = (trial.seeds, trial.seen_by_others);
    (row.unsound, row.core_seconds) = (trial.unsound, trial.core_seconds);
    if let Some(alarm) = trial.alarm {
        row.seed = Some(alarm.seed);
        row.evidence = alarm.evidence;
        row.by = match alarm.verdict {
            Verdict::Caught(by) | Verdict::Wrong(by) => Some(by),
            Verdict::Green => None,
        };
    }
    row
}

/// A plan catches by the order of the broker's tasks, which changes with the code. So a plan that
/// catches no more says nothing about the checkers, and only starts a search.
fn replay_or_search(
    mutant: &Mutant,
    program: &Program,
    workshop: &Workshop,
    arguments: &Arguments,
    first_seed: u64,
) -> Result<Trial, String> {
    let remedy = format!("`--refresh --only {}` finds a plan to keep", mutant.name);
    let replayed = kept::read(mutant).and_then(|kept| kept::replay(mutant, program, &kept));
    let replayed = replayed.map_err(|why| format!("{why}; {remedy}"))?;
    if matches!(replayed.alarm, Some(Alarm { verdict: Verdict::Caught(_), .. })) {
        return Ok(replayed);
    }

    println!("{}: its plan is stale, so a search begins; {remedy}", mutant.name);
    let cpu_seconds_max = arguments.forgive_stale.then_some(STALE_SEARCH_CPU_SECONDS);
    let arguments = Arguments { cpu_seconds_max, ..arguments.clone() };
    search(mutant, program, workshop, &arguments, first_seed)
}

/// Draws seeds. With `--refresh`, until the plan of one can be kept.
fn search(
    mutant: &Mutant,
    program: &Program,
    workshop: &Workshop,
    arguments: &Arguments,
    first_seed: u64,
) -> Result<Trial, String> {
    let planned = arguments.plans.as_ref().map(|dir| dir.join(format!("{}.json", mutant.name)));
    if let Some(file) = planned.filter(|file| file.exists()) {
        let text =
            fs::read_to_string(&file).map_err(|error| format!("{}: {error}", file.display()))?;
        let catching =
            kept::keep(mutant, program, &workshop.runs(), Plan::parse(&text)?, arguments.jobs)?;
        println!("{}: kept a plan that catches it {catching} times", mutant.name);
        return kept::replay(mutant, program, &kept::read(mutant)?);
    }
    // A harmless one has no plan. The same seeds each time: new ones are the business of `run`.
    let is_fixed = mutant.harmless && !arguments.searches();
    let mut effort = Effort {
        first_seed: if is_fixed { 1 } else { first_seed },
        seeds_max: arguments.seeds_max.unwrap_or(mutant.seeds_max),
        seconds: arguments.time.unwrap_or(mutant.seconds),
        minutes_max: arguments.minutes_max(),
        cpu_max: arguments.cpu_seconds_max.map_or(Duration::MAX, Duration::from_secs),
        jobs: arguments.jobs,
    };
    let mut refused = String::new();
    for _ in 0..PLANS_TRIED_MAX {
        let trial = trial::run(mutant, program, &workshop.runs(), effort);
        let Some(Alarm { seed, verdict: Verdict::Caught(_), .. }) = trial.alarm else {
            return Ok(trial);
        };
        if !arguments.refresh {
            return Ok(trial);
        }
        let plan = mutant.plan(seed, effort.seconds);
        match kept::keep(mutant, program, &workshop.runs(), plan, effort.jobs) {
            Ok(catching) => {
                println!("{}: kept a plan that catches it {catching} times", mutant.name);
                return Ok(trial);
            }
            Err(why) => refused = format!("seed {seed}: {why}"),
        }
        effort.first_seed = seed + 1;
    }
    Err(refused)
}

/// One line for each, and all about what should not be.
fn tell(row: &Row) {
    let Row { name, seeds, core_seconds, build_seconds, .. } = row;
    let by = row.by.as_ref().map(|by| format!(" by {by}")).unwrap_or_default();
    let seed = row.seed.map(|seed| format!(", seed {seed}")).unwrap_or_default();
    println!(
        "{name}: {}{by} after {seeds} seeds{seed}, {core_seconds:.1} s; built in {build_seconds:.1} s",
        row.outcome.describe()
    );
    if row.unsound > 0 {
        println!("    {} of the seeds fail without it, too: they do not count", row.unsound);
    }
    let lines_max = if row.outcome.is_good() { LINES_IF_GOOD } else { usize::MAX };
    for line in row.evidence.lines().take(lines_max) {
        let line: String = line.chars().take(LINE_CHARS_MAX).collect();
        println!("    {line}");
    }
}

fn write(path: &Path, summary: &impl Serialize) -> std::io::Result<()> {
    fs::write(path, serde_json::to_string_pretty(summary)?)
}
