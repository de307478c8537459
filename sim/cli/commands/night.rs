//! Runs new seeds for a given time, and keeps one shrunk plan for each kind of failure.
//!
//! Each kind is printed and kept when it is found, so an interrupted night loses nothing. Later
//! failures of that kind are only counted, so neither the memory nor the disk fills up.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use clap::Args;
use ottla_sim_invariants::Kind;
use ottla_sim_plan::Plan;
use ottla_sim_plan::draw::stories::STORY_MS;
use ottla_sim_run::runner::{Failure, Report};

use super::batch::Mix;
use super::run::is_overdone;
use super::summary::CoverageTotals;
use super::{artifacts, batch, process, shrink};

const LINE_EVERY: Duration = Duration::from_secs(30);
const SHRINKING_MAX: Duration = Duration::from_secs(240);
const HOURS_MAX: f64 = 10_000.0;

#[derive(Args)]
pub struct Arguments {
    /// Real time after which no further seed begins
    #[arg(long = "hours", value_name = "HOURS", default_value = "8", value_parser = parse_hours)]
    lasts: Duration,
    /// The first seed; drawn when it is not given
    #[arg(long)]
    seed: Option<u64>,
    /// Simulated seconds of faults per seed. Up to 60, most seeds are tiny, and have only 5
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    time: u64,
    /// Processes at once
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=1024))]
    jobs: u64,
}

struct Night {
    faults_ms: u64,
    ends_at: Instant,
    next_seed: AtomicU64,
    tally: Mutex<Tally>,
    last_line: Mutex<Instant>,
}

#[derive(Default)]
struct Tally {
    runs: usize,
    vacuous: usize,
    coverage: CoverageTotals,
    /// By the signature that the shrinker preserves.
    findings: BTreeMap<String, Finding>,
}

struct Finding {
    kind: Kind,
    first_seed: u64,
    runs: usize,
    /// Empty while the plan is being shrunk.
    replay_command: String,
}

pub fn run(arguments: &Arguments) -> i32 {
    let first_seed = arguments.seed.unwrap_or_else(batch::draw_seed);
    eprintln!("seeds from {first_seed} on, of {} simulated seconds each", arguments.time);

    let night = Night {
        faults_ms: arguments.time * 1000,
        ends_at: Instant::now() + arguments.lasts,
        next_seed: AtomicU64::new(first_seed),
        tally: Mutex::default(),
        last_line: Mutex::new(Instant::now()),
    };
    std::thread::scope(|scope| {
        for _ in 0..arguments.jobs {
            scope.spawn(|| night.work());
        }
    });

    let tally = night.tally();
    for (signature, Finding { first_seed, runs, replay_command, .. }) in &tally.findings {
        println!("{signature}\n  in {runs} runs, first with seed {first_seed}\n  {replay_command}");
    }
    println!("{}", tally.line());

    let mix = if night.faults_ms >= STORY_MS { Mix::Whole } else { Mix::Narrowed };
    for name in tally.coverage.never_reached(mix) {
        println!("never reached: {name}");
    }
    tally.exit_code(mix)
}

impl Night {
    fn work(&self) {
        while !self.time_left().is_zero() {
            let seed = self.next_seed.fetch_add(1, Ordering::Relaxed);
            let plan = Plan::draw_with(seed, self.faults_ms, None, &[]);
            let report = process::run(&plan, None, process::limit_of(&plan));

            let new_kind = self.tally().add(&report);
            if let Some(signature) = new_kind {
                let command = self.keep(&plan, &report);
                let mut tally = self.tally();
                tally.findings.get_mut(&signature).expect("it was added").replay_command = command;
            }
            self.print_progress();
        }
    }

    /// Keeps the whole run and a shrunk one. Returns the command that replays the latter.
    fn keep(&self, plan: &Plan, report: &Report) -> String {
        process::run(plan, Some(&artifacts::dir_of(plan)), process::limit_of(plan));

        // The other jobs go on with their seeds meanwhile.
        shrink::shrink_failed(plan, report, SHRINKING_MAX.min(self.time_left()), 1)
    }

    fn print_progress(&self) {
        let mut last_line = self.last_line.lock().expect("nobody panics with it");
        if last_line.elapsed() >= LINE_EVERY {
            *last_line = Instant::now();
            let minutes = self.time_left().as_secs().div_ceil(60);
            eprintln!("{}; {minutes} minutes left", self.tally().line());
        }
    }

    fn time_left(&self) -> Duration {
        self.ends_at.saturating_duration_since(Instant::now())
    }

    fn tally(&self) -> MutexGuard<'_, Tally> {
        self.tally.lock().expect("nobody panics with it")
    }
}

impl Tally {
    /// Returns the signature of a failure that is the first of its kind.
    fn add(&mut self, report: &Report) -> Option<String> {
        self.runs += 1;
        self.coverage.add(report);
        self.vacuous += usize::from(report.failure.as_ref().is_some_and(Failure::is_vacuous));

        let failure = report.failure.as_ref().filter(|_| report.is_bad())?;
        let signature = shrink::signature_of(failure);
        let finding = self.findings.entry(signature.clone()).or_insert_with(|| Finding {
            kind: failure.kind,
            first_seed: report.seed,
            runs: 0,
            replay_command: String::new(),
        });

        finding.runs += 1;
        (finding.runs == 1).then_some(signature)
    }

    fn line(&self) -> String {
        let Tally { runs, vacuous, findings, .. } = self;
        let failures: usize = findings.values().map(|finding| finding.runs).sum();

        format!("{runs} seeds, {vacuous} vacuous, {failures} failures of {} kinds", findings.len())
    }

    /// That of the gravest failure, as for a batch.
    fn exit_code(&self, mix: Mix) -> i32 {
        let is_vacuous = self.runs == 0
            || is_overdone(self.vacuous, self.runs)
            || !self.coverage.never_reached(mix).is_empty();
        let kinds = self.findings.values().map(|finding| finding.kind);

        kinds.chain(is_vacuous.then_some(Kind::Harness)).min().map_or(0, |kind| kind as i32)
    }
}

fn parse_hours(text: &str) -> Result<Duration, String> {
    match text.parse::<f64>() {
        Ok(hours) if hours > 0.0 && hours <= HOURS_MAX => {
            Ok(Duration::from_secs_f64(hours * 3600.0))
        }
        _ => Err(format!("use a number above 0 and up to {HOURS_MAX}, such as 8 or 0.5")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failed(kind: Kind, evidence: &str) -> Report {
        let evidence = evidence.to_owned();
        let failure = Failure { kind, invariant: None, evidence, events: vec![] };
        Report { failure: Some(failure), ..Report::default() }
    }

    #[test]
    fn only_the_first_failure_of_each_kind_is_kept_and_all_are_counted() {
        let mut tally = Tally::default();

        assert!(tally.add(&Report::default()).is_none());
        assert!(tally.add(&failed(Kind::Panic, "broker-0 stopped")).is_some());
        assert!(tally.add(&failed(Kind::Panic, "broker-2 stopped")).is_none());
        assert!(tally.add(&failed(Kind::Liveness, "producer-0 waits")).is_some());

        assert_eq!(tally.line(), "4 seeds, 0 vacuous, 3 failures of 2 kinds");
        assert_eq!(tally.exit_code(Mix::Whole), Kind::Liveness as i32);
    }

    #[test]
    fn a_night_that_has_checked_nothing_fails() {
        let mut tally = Tally::default();
        assert_eq!(tally.exit_code(Mix::Whole), Kind::Harness as i32);

        assert!(tally.add(&failed(Kind::Harness, "a vacuous run")).is_none());
        assert_eq!(tally.exit_code(Mix::Whole), Kind::Harness as i32);

        tally.add(&Report::default());
        assert_eq!(tally.exit_code(Mix::Whole), 0);
    }

    #[test]
    fn a_long_night_in_which_no_fault_has_struck_fails() {
        let mut tally = Tally::default();
        for _ in 0..1000 {
            tally.add(&Report::default());
        }

        assert_eq!(tally.exit_code(Mix::Whole), Kind::Harness as i32);
    }

    #[test]
    fn hours_are_a_positive_number() {
        assert_eq!(parse_hours("0.5"), Ok(Duration::from_secs(1800)));

        for text in ["0", "-1", "nan", "inf", "8h", ""] {
            assert!(parse_hours(text).is_err(), "{text}");
        }
    }
}
