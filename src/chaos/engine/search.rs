//! Runs without faults, then seed by seed until the first violation, then shrinks and replays that plan.

use std::ops::ControlFlow;
use std::path::Path;
use std::time::{Duration, Instant};

use ottla_admin::words::plural;
use ottla_commands::escape::visible;
use ottla_commands::failure::Failure;
use ottla_commands::output;
use ottla_os::TokioEnv;

use self::learning::{begin, learn};
use self::trial::{Trial, Trials};
use super::baseline::Baseline;
use super::coverage::Coverage;
use super::explanation::explain;
use super::plan::{Plan, Planned, Setup};
use super::report::{Finding, Report, Verdict};
use super::run::{Ending, Outcome, run};
use super::seeds::{Choices, Seeds};
use super::shrink::{PARTS, Part, candidates};
use super::verdict::{self, Kind, Violation};

mod learning;
mod trial;

/// The default for a program with one input and one output.
const SEEDS: u64 = 20;
const REPLAYS: u32 = 5;
/// A smaller plan is kept if it fails in so many runs in a row.
const CONFIRMATIONS: usize = 2;
/// Of so many plans that fail only sometimes, the most reliable one is reported.
const FINDINGS_MAX: usize = 3;

pub struct Search<'a> {
    pub env: TokioEnv,
    pub first_seed: u64,
    pub seeds: Option<u32>,
    pub choices: Choices,
    pub shrink_time: Duration,
    pub replays: Option<u32>,
    pub save_dir: &'a Path,
}

/// A plan, and one of its runs that has failed.
struct Failed {
    plan: Plan,
    baseline: Baseline,
    outcome: Outcome,
    violation: Violation,
    is_repeated_stall: bool,
}

struct Replayed {
    plan: Plan,
    finding: Finding,
    outcome: Outcome,
}

/// What a search has learned so far.
struct State<'a> {
    setup: Setup,
    trials: Trials<'a>,
    findings: Vec<Replayed>,
    /// A plan that stalls, although the program is not known to owe anything.
    stalled: Option<Plan>,
}

fn show(text: &str) {
    output::print_line(&visible(text));
}

impl Search<'_> {
    pub async fn run(&self, mut setup: Setup) -> Result<Report, Failure> {
        let mut report = Report::new(&setup);
        let Some(baseline) = begin(&self.env, &mut setup, &mut report).await? else {
            return Ok(report);
        };

        report.coverage = Coverage::new(&baseline);
        let trials = Trials { env: &self.env, baseline, report };
        let mut state = State { setup, trials, findings: Vec::new(), stalled: None };
        self.try_seeds(&mut state).await?;

        let mut report = state.trials.report;
        let best =
            state.findings.into_iter().max_by_key(|replayed| replayed.finding.replays_failed);
        match (best, state.stalled) {
            (Some(Replayed { plan, finding, outcome }), _) => {
                report.conclude_with(finding, outcome);
                report.save(self.save_dir, &plan);
            }
            (None, Some(plan)) => report.save(self.save_dir, &plan),
            (None, None) => report.conclude_without_violation("seed"),
        }
        Ok(report)
    }

    /// Tries the requested seeds, and then what the coverage still lacks.
    async fn try_seeds(&self, state: &mut State<'_>) -> Result<(), Failure> {
        let default_count = SEEDS + state.trials.report.coverage.further_cells() as u64;
        let requested =
            self.first_seed..self.first_seed + self.seeds.map_or(default_count, u64::from);
        for seed in requested.clone() {
            let faults = self.seeds(state).draw(seed);
            if self.try_plan(state, seed, faults).await?.is_break() {
                return Ok(());
            }
        }

        let gaps = Vec::from_iter(state.trials.report.coverage.gaps().cloned());
        if gaps.is_empty() || !state.findings.is_empty() {
            return Ok(());
        }

        show(&format!("a pass needs {}, so the search goes on", plural(gaps.len(), "more seed")));
        for gap in gaps {
            let seeds = self.seeds(state);
            let drawn = (!requested.contains(&gap.seed)).then(|| seeds.draw(gap.seed));

            for faults in drawn.into_iter().chain([seeds.at_first_call(&gap)]) {
                let is_open = state.trials.report.coverage.gaps().any(|open| open.seed == gap.seed);
                if is_open && self.try_plan(state, gap.seed, faults).await?.is_break() {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    fn seeds<'s>(&'s self, state: &'s State<'_>) -> Seeds<'s> {
        Seeds { setup: &state.setup, baseline: &state.trials.baseline, choices: &self.choices }
    }

    /// Returns whether the search goes on.
    async fn try_plan(
        &self,
        state: &mut State<'_>,
        seed: u64,
        faults: Vec<Planned>,
    ) -> Result<ControlFlow<()>, Failure> {
        let plan = Plan::new(seed, state.setup.clone(), faults);
        let Trial { outcome, violation, is_repeated_stall, .. } =
            state.trials.run(&plan, &format!("seed {seed}")).await?;

        if let Some(violation) = violation {
            let baseline = state.trials.baseline.clone();
            let replayed = self
                .pursue(Failed { plan, baseline, outcome, violation, is_repeated_stall })
                .await?;
            let is_reliable = replayed.finding.replays_failed == replayed.finding.replays;

            state.findings.push(replayed);
            if is_reliable || state.findings.len() == FINDINGS_MAX {
                return Ok(ControlFlow::Break(()));
            }
            show("it does not fail each time, so the search goes on");
            return Ok(ControlFlow::Continue(()));
        }

        let report = &mut state.trials.report;
        let ending = report.timeline.insert(outcome).ending.clone();
        if let Ending::Stalled(why, _) = ending
            && state.findings.is_empty()
        {
            report.conclude(Verdict::Inconclusive, format!("seed {seed} stalls: {why}"));
            state.stalled = Some(plan);
            return Ok(ControlFlow::Break(()));
        }
        Ok(ControlFlow::Continue(()))
    }

    async fn pursue(&self, mut failed: Failed) -> Result<Replayed, Failure> {
        let faults_before = failed.plan.faults.len();
        let records_before = failed.plan.setup.inputs().count();
        let deadline = Instant::now().checked_add(self.shrink_time);

        // Each run of a stall takes all of `--patience`, which less input is not worth.
        let parts = if failed.is_repeated_stall { &[Part::Faults][..] } else { &PARTS };
        for &part in parts {
            for candidate in candidates(&failed.plan, part) {
                let has_time = deadline.is_none_or(|deadline| Instant::now() < deadline);
                if has_time && self.try_smaller(&mut failed, candidate, part).await? {
                    break;
                }
            }
        }

        let Failed { plan, baseline, outcome, violation, is_repeated_stall } = failed;
        let replays = replay_count(self.replays, is_repeated_stall);
        let replays_done = u32::from(is_repeated_stall);
        let mut replays_failed = replays_done;
        for replay in replays_done + 1..=replays {
            let again = run(&self.env, &plan.setup, &plan.faults, Some(&baseline)).await?;
            let has_failed = find_kind(&plan, &baseline, &again, violation.kind).is_some();
            replays_failed += u32::from(has_failed);
            let result = if has_failed { "violated" } else { "not violated" };
            show(&format!("replay {replay} of {replays}: {result}"));
        }

        let explanation = explain(&plan, &baseline, &outcome, &violation);
        let finding = Finding::new(&plan, explanation, replays, replays_failed);
        Ok(Replayed {
            plan,
            finding: Finding { faults_before, records_before, ..finding },
            outcome,
        })
    }

    /// Returns whether `failed` is the candidate now.
    async fn try_smaller(
        &self,
        failed: &mut Failed,
        mut candidate: Plan,
        part: Part,
    ) -> Result<bool, Failure> {
        let setup = &candidate.setup;
        show(&format!(
            "shrinking: {}, {}, {}",
            plural(candidate.faults.len(), "fault"),
            plural(setup.inputs().count(), "record"),
            plural(setup.instances as usize, "instance")
        ));

        let own_baseline = match part {
            Part::Faults => None,
            Part::Instances | Part::Input => match learn(&self.env, &mut candidate.setup).await? {
                Ok((mut baseline, _)) => {
                    baseline.stable_part.inherit(&failed.baseline.stable_part);
                    Some(baseline)
                }
                Err(_) => return Ok(false),
            },
        };
        let baseline = own_baseline.as_ref().unwrap_or(&failed.baseline);

        for confirmation in 1..=CONFIRMATIONS {
            let outcome =
                run(&self.env, &candidate.setup, &candidate.faults, Some(baseline)).await?;
            let Some(violation) = find_kind(&candidate, baseline, &outcome, failed.violation.kind)
            else {
                return Ok(false);
            };
            if confirmation == CONFIRMATIONS {
                failed.outcome = outcome;
                failed.violation = violation;
            }
        }

        failed.plan = candidate;
        if let Some(baseline) = own_baseline {
            failed.baseline = baseline;
        }
        Ok(true)
    }
}

fn find_kind(plan: &Plan, baseline: &Baseline, outcome: &Outcome, kind: Kind) -> Option<Violation> {
    verdict::find(&plan.setup, baseline, outcome)
        .or_else(|| verdict::of_stall(&plan.setup, baseline, outcome))
        .filter(|violation| violation.kind == kind)
}

fn replay_count(requested: Option<u32>, is_repeated_stall: bool) -> u32 {
    requested.unwrap_or(if is_repeated_stall { 1 } else { REPLAYS })
}

pub async fn replay(
    env: &TokioEnv,
    mut plan: Plan,
    path: &Path,
    requested: Option<u32>,
) -> Result<Report, Failure> {
    show(&format!("replaying: {}", plan.setup.command.join(" ")));
    let mut report = Report::new(&plan.setup);
    let Some(baseline) = begin(env, &mut plan.setup, &mut report).await? else { return Ok(report) };

    let mut trials = Trials { env, baseline, report };
    let mut first_failure = None;
    let mut replays = 0;
    let mut replays_failed = 0;
    let mut has_stalled = false;
    while replays < replay_count(requested, has_stalled) {
        replays += 1;
        let trial = trials.run(&plan, &format!("replay {replays}")).await?;
        has_stalled |= trial.is_repeated_stall;

        match trial.violation {
            Some(violation) => {
                replays_failed += 1;
                first_failure.get_or_insert((trial.outcome, violation));
            }
            None => trials.report.timeline = Some(trial.outcome),
        }
    }

    let Trials { baseline, mut report, .. } = trials;
    match first_failure {
        None => report.conclude_without_violation("replay"),
        Some((outcome, violation)) => {
            let explanation = explain(&plan, &baseline, &outcome, &violation);
            report
                .conclude_with(Finding::new(&plan, explanation, replays, replays_failed), outcome);
        }
    }
    report.plan = Some(path.display().to_string());
    Ok(report)
}
