//! Which failures of fresh seeds block a landing, and the file that keeps the others.
//!
//! About one fresh seed in a thousand fails somewhere. If each of them blocked, the cheapest way to
//! land would be an excuse in a checker. So a failure blocks only if records are at stake, or if it
//! is common. The others are findings, which must be fixed or published before a release.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use ottla_sim_invariants::{Invariant, Kind};
use ottla_sim_plan::Plan;
use ottla_sim_run::runner::{Failure, Report};

use crate::mutants::name_of;

/// A kind repeats if it fails more than one seed, and more than one in so many.
const SEEDS_PER_FINDING: usize = 500;
const EVIDENCE_CHARS_MAX: usize = 200;

/// These say that something comes too late or too early.
const OF_TIMING: [Invariant; 18] = [
    Invariant::ServesOnceHealed,
    Invariant::EveryPartyAdvances,
    Invariant::ProgressDuringFault,
    Invariant::DueStateExpires,
    Invariant::TransactionsEnd,
    Invariant::QueueDrains,
    Invariant::StoreCatchesUp,
    Invariant::MirrorCatchesUp,
    Invariant::BackgroundWorkDone,
    Invariant::CommitsWithoutDelay,
    Invariant::DeadBrokerFenced,
    Invariant::HealthyBrokerKept,
    Invariant::FetchWaitsOnlyForNews,
    Invariant::BulkWorkInOrder,
    Invariant::DrillsSucceed,
    Invariant::RetriesWait,
    Invariant::ShutdownReachesAll,
    Invariant::StableGroupRunsAllTasks,
];

/// These judge what the broker says of itself, and what it refuses.
const OF_REPORTS: [Invariant; 16] = [
    Invariant::NothingLeaked,
    Invariant::NoErrorsWithoutFaults,
    Invariant::ErrorLinesHaveCause,
    Invariant::ErrorCodesKnown,
    Invariant::FatalErrorsHaveCause,
    Invariant::MembersSurvive,
    Invariant::DescriptionsMatchCluster,
    Invariant::AdminLinearizable,
    Invariant::GroupTypeFollowsMembers,
    Invariant::QuotaLimitsRate,
    Invariant::QuotaTakesNoMore,
    Invariant::NoTasksUnlessReady,
    Invariant::InternalTopicsFitTopology,
    Invariant::ReadyNodeServes,
    Invariant::HealthyClusterTakesWrites,
    Invariant::ResultsWhole,
];

/// Returns the report that decides about a seed. `run` runs another plan.
///
/// A failed check ends its run, so a finding could hide a loss that comes later. The seed therefore
/// runs once more without the checks of hygiene.
pub fn look_behind(report: Report, plan: &Plan, run: impl Fn(&Plan) -> Report) -> Report {
    let bare = plan.clone().without_hygiene();
    if !report.is_bad() || risks_records(&report) || bare == *plan {
        return report;
    }

    let second = Report { lacks_hygiene: true, ..run(&bare) };
    if risks_records(&second) { second } else { report }
}

/// Only the failures that are known to cost no record are listed, so a new invariant blocks.
fn risks_records(report: &Report) -> bool {
    let Some(failure) = &report.failure else { return false };
    match failure.invariant {
        Some(invariant) => !OF_TIMING.contains(&invariant) && !OF_REPORTS.contains(&invariant),
        // The broker's assertions guard its records, too.
        None => matches!(failure.kind, Kind::Safety | Kind::Panic),
    }
}

/// The failed runs of a batch.
#[derive(Default)]
pub struct Verdicts<'a> {
    pub blocking: Vec<&'a Report>,
    pub findings: Vec<&'a Report>,
}

impl<'a> Verdicts<'a> {
    pub fn of(reports: &'a [Report]) -> Verdicts<'a> {
        let mut by_kind: BTreeMap<String, Vec<&Report>> = BTreeMap::new();
        for report in reports.iter().filter(|report| report.is_bad()) {
            by_kind.entry(name_of(failure_of(report))).or_default().push(report);
        }

        let mut verdicts = Verdicts::default();
        for failed in by_kind.into_values() {
            let repeats = failed.len() > (reports.len() / SEEDS_PER_FINDING).max(1);
            if repeats || risks_records(failed[0]) {
                verdicts.blocking.extend(failed);
            } else {
                verdicts.findings.extend(failed);
            }
        }
        verdicts
    }
}

fn failure_of(report: &Report) -> &Failure {
    report.failure.as_ref().expect("the run has failed")
}

pub fn open(path: &Path) -> io::Result<File> {
    File::options().append(true).create(true).open(path)
}

/// Adds a line to the file, unless it has that finding. `replay` is the command that shows it.
pub fn record(path: &Path, report: &Report, replay: &str) -> io::Result<()> {
    let failure = failure_of(report);
    let command = replay.split('#').next().unwrap_or_default().trim_end();
    let name = format!(" | {} | {command} ", name_of(failure));

    let known = match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        read => read?,
    };
    if known.contains(&name) {
        return Ok(());
    }

    let words = Vec::from_iter(failure.evidence.split_whitespace()).join(" ");
    let evidence = String::from_iter(words.chars().take(EVIDENCE_CHARS_MAX));
    let separator = if known.is_empty() || known.ends_with('\n') { "" } else { "\n" };
    writeln!(open(path)?, "{separator}open | {} | {replay} | {evidence}", name_of(failure))
}

#[cfg(test)]
mod tests {
    use ottla_sim_invariants::Invariant::{AcknowledgedNeverLost, NothingLeaked, QueueDrains};

    use super::*;

    fn failed(seed: u64, invariant: Invariant) -> Report {
        let evidence = "one\nand two".to_owned();
        let failure =
            Failure { kind: Kind::Safety, invariant: Some(invariant), evidence, events: vec![] };
        Report { seed, failure: Some(failure), ..Report::default() }
    }

    fn seeds(reports: &[&Report]) -> Vec<u64> {
        reports.iter().map(|report| report.seed).collect()
    }

    #[test]
    fn a_lost_record_and_a_kind_that_repeats_block_and_nothing_else() {
        let mut reports = vec![
            failed(1, AcknowledgedNeverLost),
            failed(2, NothingLeaked),
            failed(3, NothingLeaked),
            failed(4, QueueDrains),
        ];
        let verdicts = Verdicts::of(&reports);
        assert_eq!(seeds(&verdicts.blocking), [1, 2, 3]);
        assert_eq!(seeds(&verdicts.findings), [4]);

        reports.resize(2 * SEEDS_PER_FINDING, Report::default());
        assert_eq!(seeds(&Verdicts::of(&reports).blocking), [1]);
    }

    #[test]
    fn what_leads_to_a_loss_blocks_and_so_does_a_panic() {
        for invariant in [Invariant::SequencesContiguous, Invariant::ProducerStateMatchesLog] {
            assert!(risks_records(&failed(1, invariant)), "{invariant:?}");
        }

        let ended_by = |kind| {
            let failure =
                Failure { kind, invariant: None, evidence: String::new(), events: vec![] };
            Report { failure: Some(failure), ..Report::default() }
        };
        assert!(risks_records(&ended_by(Kind::Panic)));
        assert!(!risks_records(&ended_by(Kind::Liveness)));
    }

    #[test]
    fn a_finding_hides_no_loss_behind_it() {
        let plan = Plan::draw_any(1, 20_000);
        let decided = |later: Report| {
            let report = look_behind(failed(1, NothingLeaked), &plan, |_| later.clone());
            report.failure.unwrap().invariant
        };

        assert_eq!(decided(failed(1, AcknowledgedNeverLost)), Some(AcknowledgedNeverLost));
        assert_eq!(decided(failed(1, QueueDrains)), Some(NothingLeaked));
        assert_eq!(decided(Report::default()), Some(NothingLeaked));
    }

    #[test]
    fn a_finding_gets_one_line_however_often_it_is_seen() {
        let path = std::env::temp_dir().join(format!("ottla-findings-{}", std::process::id()));
        fs::write(&path, "# no end of line").unwrap();

        for replay in ["replay 17 --time 5 # at a", "replay 17 --time 5 # at b", "replay 1 # at b"]
        {
            record(&path, &failed(17, NothingLeaked), replay).unwrap();
        }

        let text = fs::read_to_string(&path).unwrap();
        fs::remove_file(&path).unwrap();
        let lines = [
            "# no end of line",
            "open | NothingLeaked | replay 17 --time 5 # at a | one and two",
            "open | NothingLeaked | replay 1 # at b | one and two",
        ];
        assert_eq!(Vec::from_iter(text.lines()), lines);
    }
}
