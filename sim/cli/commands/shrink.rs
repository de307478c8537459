//! Shrinks a failing plan, each candidate in a process of its own.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use clap::Args;
use ottla_sim_plan::Plan;
use ottla_sim_run::runner::{Failure, Report};
use ottla_sim_world::disk::DiskLatency;
use ottla_sim_world::net::link::Link;
use serde_json::{Value, json};

use super::{artifacts, process, replay};
use crate::shrink::{self, Oracle};

/// Between two lines of progress.
const LINE_EVERY: Duration = Duration::from_secs(10);

/// A smaller plan may fail so much later than the plan that it replaces, in simulated time.
const LATER_MS_MAX: u64 = 5000;

#[derive(Args)]
pub struct Arguments {
    #[command(flatten)]
    which: replay::PlanSource,
    /// Real time to spend on it
    #[arg(long, default_value_t = 15.0)]
    minutes: f64,
    /// Processes at once
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..))]
    jobs: u64,
}

pub fn shrink(arguments: &Arguments) -> i32 {
    let Ok(time_max) = Duration::try_from_secs_f64(arguments.minutes * 60.0) else {
        return super::complain("--minutes needs a number of 0 or more, such as 15 or 0.5");
    };
    let plan = match arguments.which.plan() {
        Ok(plan) => plan,
        Err(error) => return super::complain(&error),
    };
    let before = process::run(&plan, Some(&artifacts::dir_of(&plan)), process::limit_of(&plan));
    if before.failure.is_none() {
        return super::complain(&format!("{}: nothing to shrink", artifacts::headline(&before)));
    }

    shrink_failed(&plan, &before, time_max, arguments.jobs);
    0
}

/// Prints and keeps the failure of the smallest plan. Returns the command that replays it.
pub fn shrink_failed(plan: &Plan, before: &Report, time_max: Duration, jobs: u64) -> String {
    let begun = Instant::now();
    let failure = before.failure.as_ref().expect("only a failed run is shrunk");
    let dir = artifacts::dir_of(plan).join("shrunk");
    let value = json!(plan);
    let mut court = RunningOracle {
        best: Failed {
            sign: signature_of(failure),
            at_ms: before.simulated_ms,
            events: before.events,
        },
        limit: Duration::from_secs(2) + Duration::from_millis(before.cpu_ms) * 2,
        until: begun + time_max,
        jobs,
        runs: AtomicUsize::new(0),
        begun,
        last_line: begun,
        events: shrink::events(&value),
        file: dir.join(artifacts::PLAN_FILE),
    };
    eprintln!("{}\n  {}", artifacts::headline(before), court.best.sign);
    let defaults =
        [("link", json!(Link::default())), ("nodes/*/latency", json!(DiskLatency::default()))];
    let small = shrink::shrink(value.clone(), before.simulated_ms, &defaults, &mut court);
    if Instant::now() >= court.until {
        eprintln!("the time is up, and the plan may become smaller: see `shrink --minutes`");
    }
    let runs = court.runs.into_inner();
    let plan: Plan = serde_json::from_value(small.clone()).expect("it has been run");
    let after = process::run(&plan, Some(&dir), process::limit_of(&plan));
    let command = artifacts::replay_command(&plan, &dir.join(artifacts::PLAN_FILE));
    eprintln!("{}", figures([&value, &small], [before, &after], runs, begun.elapsed()));
    println!("{}", artifacts::failure_text(&after, &command, &dir));
    command
}

fn figures(plans: [&Value; 2], reports: [&Report; 2], runs: usize, took: Duration) -> String {
    let [events_before, events_after] = plans.map(shrink::events);
    let [before, after] = reports;
    format!(
        "shrunk from {events_before} to {events_after} events of the plan ({:.1} %), from {} to {} \
         events of the trace, from {:.1} to {:.1} simulated seconds, by {runs} runs in {:.0} s",
        100.0 * events_after as f64 / events_before.max(1) as f64,
        before.events,
        after.events,
        before.simulated_ms as f64 / 1000.0,
        after.simulated_ms as f64 / 1000.0,
        took.as_secs_f64(),
    )
}

/// What two failures have in common that are the same: the invariant, and of liveness who waited in
/// vain; or the place of the panic; or the words but for their numbers.
pub fn signature_of(failure: &Failure) -> String {
    let first = failure.evidence.lines().next().unwrap_or_default();
    let words = first.split(|c: char| c.is_ascii_digit()).filter(|word| !word.is_empty());
    let words = words.collect::<Vec<_>>().join("#");
    match failure.invariant {
        Some(invariant) if invariant.is_liveness() => format!("{invariant}: {words}"),
        Some(invariant) => invariant.to_string(),
        None if first.starts_with("panicked at ") => first.to_string(),
        None => format!("{:?}: {words}", failure.kind),
    }
}

/// How the run of a plan has failed.
struct Failed {
    sign: String,
    at_ms: u64,
    /// The length of the trace.
    events: u64,
}

impl Failed {
    /// `None` unless the run fails in the same way, with no longer a trace. Otherwise a plan with
    /// fewer events could replace this failure by a later one, which is harder to read.
    fn successor(&self, report: &Report) -> Option<Failed> {
        let sign = signature_of(report.failure.as_ref()?);
        let failed = Failed { sign, at_ms: report.simulated_ms, events: report.events };
        (failed.sign == self.sign && failed.events <= self.events).then_some(failed)
    }
}

/// Decides by running.
struct RunningOracle {
    /// The failure of the present plan.
    best: Failed,
    /// CPU time for one run.
    limit: Duration,
    until: Instant,
    jobs: u64,
    runs: AtomicUsize,
    begun: Instant,
    last_line: Instant,
    /// Of the plan, before.
    events: usize,
    file: PathBuf,
}

impl RunningOracle {
    /// The failure of a candidate, if it may replace the present plan.
    fn failure_of(&self, plan: &Value) -> Option<Failed> {
        // What is no plan needs no process to say so.
        let text = plan.to_string();
        Plan::parse(&text).ok()?;

        self.runs.fetch_add(1, Ordering::Relaxed);
        // Most candidates pass, and need not run to their end for that.
        let until_ms = self.best.at_ms + LATER_MS_MAX;
        let report = process::run_json(text, None, self.limit, Some(until_ms)).ok()?;
        self.best.successor(&report)
    }
}

impl Oracle for RunningOracle {
    /// Looks at several at once, and beyond the answer, which is the first all the same.
    fn first(
        &mut self,
        count: usize,
        candidate: &(dyn Fn(usize) -> Value + Sync),
    ) -> Option<usize> {
        let next = AtomicUsize::new(0);
        let found = Mutex::new(BTreeMap::<usize, Failed>::new());
        let look = || {
            while !self.is_over() {
                let index = next.fetch_add(1, Ordering::Relaxed);
                let is_late = !found.lock().expect("nobody panics with it").is_empty();
                if index >= count || is_late {
                    return;
                }
                if let Some(failed) = self.failure_of(&candidate(index)) {
                    found.lock().expect("nobody panics with it").insert(index, failed);
                }
            }
        };
        std::thread::scope(|scope| {
            for _ in 0..self.jobs.min(count as u64) {
                scope.spawn(look);
            }
        });

        let (index, failed) = found.into_inner().expect("nobody panicked with it").pop_first()?;
        self.best = failed;
        Some(index)
    }

    fn is_over(&self) -> bool {
        Instant::now() >= self.until
    }

    fn accept(&mut self, plan: &Value) {
        if let Err(error) = write(&self.file, plan) {
            eprintln!("{} is not written: {error}", self.file.display());
        }
        if self.last_line.elapsed() >= LINE_EVERY {
            self.last_line = Instant::now();
            let (before, now) = (self.events, shrink::events(plan));
            let runs = self.runs.load(Ordering::Relaxed);
            let seconds = self.begun.elapsed().as_secs();
            eprintln!("  {seconds} s, {runs} runs: {now} of {before} events");
        }
    }
}

fn write(file: &Path, plan: &Value) -> std::io::Result<()> {
    std::fs::create_dir_all(file.parent().expect("it is in a folder"))?;
    std::fs::write(file, serde_json::to_string_pretty(plan)?)
}

#[cfg(test)]
mod tests {
    use ottla_sim_invariants::{Invariant, Kind};

    use super::*;

    fn signature(kind: Kind, invariant: Option<Invariant>, evidence: &str) -> String {
        signature_of(&Failure { kind, invariant, evidence: evidence.to_string(), events: vec![] })
    }

    #[test]
    fn failures_are_the_same_by_invariant_place_or_words() {
        let i9 = |evidence| signature(Kind::Safety, Some(Invariant::DurableBeforeAck), evidence);
        assert_eq!(i9("offset 7"), i9("something else"));
        assert_ne!(
            i9("offset 7"),
            signature(Kind::Safety, Some(Invariant::AcknowledgedNeverLost), "offset 7")
        );
        let i50 = |evidence| signature(Kind::Liveness, Some(Invariant::ServesOnceHealed), evidence);
        assert_eq!(i50("producer-1 waits"), i50("producer-0 waits"));
        assert_ne!(i50("producer-1 waits"), i50("consumer-1 waits"));
        let panic = |evidence| signature(Kind::Panic, None, evidence);
        assert_eq!(
            panic("panicked at src/log.rs:1:2:\noffset 7"),
            panic("panicked at src/log.rs:1:2:\noffset 8")
        );
        assert_ne!(panic("panicked at src/log.rs:1:2:"), panic("panicked at src/log.rs:3:4:"));
        assert_eq!(panic("broker-0 stopped: offset 7"), panic("broker-0 stopped: offset 11"));
        assert_ne!(panic("broker-0 stopped: offset 7"), panic("broker-0 stopped: epoch 7"));
    }

    #[test]
    fn a_candidate_with_a_longer_trace_is_no_progress() {
        let report = |evidence: &str, events| {
            let evidence = evidence.to_string();
            let failure = Failure { kind: Kind::Panic, invariant: None, evidence, events: vec![] };
            Report { failure: Some(failure), events, ..Report::default() }
        };
        let best = Failed { sign: signature(Kind::Panic, None, "lost"), at_ms: 1900, events: 2306 };

        assert!(best.successor(&report("lost", 2306)).is_some());
        assert!(best.successor(&report("lost", 2307)).is_none());
        assert!(best.successor(&report("doubled", 100)).is_none());
    }
}
