//! A batch of seeds: so many at once, and a line that says how far it is.
//!
//! A run must be much faster than real time, so that many can be run: at least 50 simulated seconds
//! in one second of one core, with faults, and no seed much slower. To measure this on an idle
//! machine:
//!
//! ```text
//! cargo sim run --seed 90001 --seeds 20 --time 600 --jobs 1     # the last line says how many simulated seconds a second
//! ```
//!
//! A slow seed has usually met work that grows with the square of the run, such as a walk over all
//! files at each probe. Look for it with `perf record --call-graph dwarf target/sim/sim/ottla-sim
//! replay SEED --time 600`.

use std::io::IsTerminal;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use clap::Args;
use ottla_base::types::cold::ColdSort;
use ottla_sim_plan::Plan;
use ottla_sim_plan::draw::gate;
use ottla_sim_plan::draw::stories::STORY_MS;
use ottla_sim_plan::features::Feature;
use ottla_sim_run::runner::Report;

/// Between two lines of progress where nobody looks on.
const LINE_EVERY: Duration = Duration::from_secs(10);

#[derive(Args, Clone)]
pub struct Arguments {
    /// How many seeds
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..))]
    pub seeds: u64,
    /// The first of them; drawn when it is not given
    #[arg(long)]
    pub seed: Option<u64>,
    /// Simulated seconds of faults per seed. Up to 60, most seeds are tiny, and have only 5
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..))]
    pub time: u64,
    /// Nodes of the cluster; drawn when it is not given
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=7))]
    pub nodes: Option<u8>,
    /// Features that every plan must have
    #[arg(long, value_delimiter = ',')]
    pub with: Vec<Feature>,
    /// Only plans whose faults may destroy every copy; they are checked for safety alone
    #[arg(long, conflicts_with_all = ["nodes", "with"])]
    pub no_budget: bool,
    /// Only worlds of the gate: the core under failovers, and no excuse for any check
    #[arg(long, conflicts_with_all = ["time", "nodes", "with", "no_budget"])]
    pub gate: bool,
    /// Processes at once
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..))]
    pub jobs: u64,
    /// Write a summary to this file
    #[arg(long)]
    pub json: Option<PathBuf>,
    /// Go on after a failure
    #[arg(long)]
    pub keep_going: bool,
}

/// The kinds of plans that a batch draws.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mix {
    Whole,
    /// Its flags rule out some of the plans that aim at the branches of long work.
    Narrowed,
    /// Its plans have few kinds of clients and faults.
    WithoutBudget,
    Gate,
}

impl Arguments {
    pub fn plan(&self, seed: u64) -> Plan {
        if self.gate {
            return Plan::draw_gate(seed);
        }
        if self.no_budget {
            return Plan::draw_without_budget(seed, self.time * 1000);
        }
        Plan::draw_with(seed, self.time * 1000, self.nodes.map(usize::from), &self.with)
    }

    /// The simulated seconds of faults that a seed has at most.
    pub fn seconds(&self) -> u64 {
        if self.gate { gate::LASTS_MS.div_ceil(1000) } else { self.time }
    }

    pub fn mix(&self) -> Mix {
        if self.gate {
            return Mix::Gate;
        }
        if self.no_budget {
            return Mix::WithoutBudget;
        }
        let is_whole = self.nodes.is_none() && self.with.is_empty() && self.time * 1000 >= STORY_MS;
        if is_whole { Mix::Whole } else { Mix::Narrowed }
    }
}

/// What a batch of seeds came to.
pub struct Batch {
    pub first_seed: u64,
    /// In the order of their seeds.
    pub reports: Vec<Report>,
    pub took: Duration,
    speeds: Vec<f64>,
}

impl Batch {
    /// Runs `each` for every seed, so many at once.
    pub fn over(arguments: &Arguments, each: impl Fn(u64) -> Report + Sync) -> Batch {
        let first_seed = arguments.seed.unwrap_or_else(draw_seed);
        let end = first_seed.saturating_add(arguments.seeds);
        let seconds = arguments.seconds();
        eprintln!("seeds {first_seed} to {} of {seconds} simulated seconds each", end - 1);
        let work = Work {
            next: AtomicU64::new(first_seed),
            end,
            keep_going: arguments.keep_going,
            stopped: AtomicBool::new(false),
            progress: Mutex::new(Progress::default()),
        };
        std::thread::scope(|scope| {
            for _ in 0..arguments.jobs {
                scope.spawn(|| work.go_on(&each));
            }
        });
        let progress = work.progress.into_inner().expect("its threads are gone without a panic");
        let took = progress.begun.elapsed();
        progress.end_line();
        let mut reports = progress.reports;
        reports.cold_sort_by_key(|report| report.seed);
        Batch { first_seed, reports, took, speeds: progress.speeds }
    }

    pub fn line(&self) -> String {
        line(&self.reports, &self.speeds, self.took)
    }

    pub fn simulated_ms(&self) -> u64 {
        self.reports.iter().map(|report| report.simulated_ms).sum()
    }
}

struct Work {
    next: AtomicU64,
    end: u64,
    keep_going: bool,
    stopped: AtomicBool,
    progress: Mutex<Progress>,
}

impl Work {
    fn go_on(&self, each: impl Fn(u64) -> Report) {
        while !self.stopped.load(Ordering::Relaxed) {
            let seed = self.next.fetch_add(1, Ordering::Relaxed);
            if seed >= self.end {
                return;
            }
            let begun = Instant::now();
            let report = each(seed);
            if report.is_bad() && !self.keep_going {
                self.stopped.store(true, Ordering::Relaxed);
            }
            self.progress().add(report, begun.elapsed());
        }
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().expect("nobody panics with it")
    }
}

struct Progress {
    begun: Instant,
    is_terminal: bool,
    last_line: Instant,
    reports: Vec<Report>,
    /// How many times faster than real time each seed ran; ascending.
    speeds: Vec<f64>,
}

impl Default for Progress {
    fn default() -> Progress {
        let (begun, is_terminal) = (Instant::now(), std::io::stderr().is_terminal());
        Progress { begun, is_terminal, last_line: begun, reports: vec![], speeds: vec![] }
    }
}

impl Progress {
    fn add(&mut self, report: Report, took: Duration) {
        let speed = report.simulated_ms as f64 / 1000.0 / took.as_secs_f64().max(0.001);
        self.speeds.insert(self.speeds.partition_point(|other| *other < speed), speed);
        if let Some(failure) = report.failure.as_ref().filter(|_| report.is_bad()) {
            // A long batch may be ended before its summary.
            self.end_line();
            eprintln!(
                "seed {} failed: {}",
                report.seed,
                failure.evidence.lines().next().unwrap_or_default()
            );
        }
        self.reports.push(report);
        if self.is_terminal {
            eprint!("\r{}", line(&self.reports, &self.speeds, self.begun.elapsed()));
        } else if self.last_line.elapsed() >= LINE_EVERY {
            self.last_line = Instant::now();
            eprintln!("{}", line(&self.reports, &self.speeds, self.begun.elapsed()));
        }
    }

    fn end_line(&self) {
        if self.is_terminal {
            eprintln!();
        }
    }
}

fn line(reports: &[Report], speeds: &[f64], took: Duration) -> String {
    let seconds = took.as_secs_f64().max(0.001);
    let simulated: u64 = reports.iter().map(|report| report.simulated_ms).sum();
    let faults: u64 = reports.iter().flat_map(|report| report.faults.values()).sum();
    let failures = reports.iter().filter(|report| report.is_bad()).count();
    let [median, slowest] = [speeds.len() / 2, 0].map(|at| speeds.get(at).copied().unwrap_or(0.0));
    format!(
        "{} seeds, {:.1} seeds/s, {:.0} simulated seconds/s (a seed: median {median:.0}, slowest \
         {slowest:.0}), {faults} faults, {failures} failures",
        reports.len(),
        reports.len() as f64 / seconds,
        simulated as f64 / 1000.0 / seconds,
    )
}

/// A batch that nobody asked for by number is a new one each time, and says which.
pub fn draw_seed() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.map_or(1, |now| now.as_millis() as u64 % 1_000_000_000)
}
