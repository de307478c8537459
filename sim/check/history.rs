//! The black-box checkers: what clients were told, against what a broker promises.
//!
//! They need nothing but the history, so they also judge one that was recorded from a real process,
//! of any broker that speaks the protocol. Each takes time in proportion to the history, but for
//! sorting; only the order of administrators' requests has to be searched for.
//!
//! Where a leader answers acks=1 before the commit, as Kafka's always do, a power loss or an
//! election may remove such records, unless a consumer has read them. If such a batch may have been
//! sent twice, its offset sets no order for other batches: a later copy may have landed there. A run
//! without such an answer is judged as if acks=1 were acks=all. With acks=0, only the order and the
//! integrity of the records are guaranteed. A batch of a producer without idempotence may be stored
//! as often as it was sent, but not more. If records were deleted, the broker may forget their
//! producer. Then a repeated batch after a restart is a new one.
//!
//! The state checkers see all nodes at once: what one says to be committed must be on the disks of
//! those that make it so, at that moment. Clients do not know more than a client of a real cluster:
//! a node may answer from old metadata, and the next leader may still have records that the last
//! one has deleted, as in Kafka. A recorded history has no causes. There `--excuse stale-metadata`,
//! `--excuse cut-off` and `--leaders-change` excuse the same from its start to its end.

use std::collections::BTreeSet;

use ottla_sim_invariants::Violation;
use ottla_sim_invariants::cases::Cases;
use ottla_sim_invariants::causes::Causes;
use ottla_sim_world::history::{Entry, HistoryEvent};
use serde::{Deserialize, Serialize};

use self::history_index::{BatchOutcome, HistoryIndex};

mod admin;
mod deletions;
mod ends;
mod fault_free;
#[cfg(test)]
mod history_builder;
mod history_index;
mod linearizability;
mod order;
mod producers;
mod records;
mod times;
mod transactions;

/// Takes all excuses away from the batches with acks=1.
pub fn hold_acks_1_to_acks_all(entries: &mut [Entry]) {
    for entry in entries {
        if let HistoryEvent::Produce { acks: acks @ 1, .. } = &mut entry.what {
            *acks = -1;
        }
    }
}

/// What was true around the history and is not in it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Conditions {
    /// Nothing was broken, so nothing may go wrong.
    pub fault_free: bool,
    /// Power failed: what was acknowledged with acks=1 and never read may be gone.
    pub power_failed: bool,
    /// The broker's wall clock may have jumped.
    pub clock_jumped: bool,
    /// No replica was behind when it was elected, so an election excuses no loss.
    pub replicas_keep_up: bool,
    /// Partitions had other leaders meanwhile, and the history does not say when.
    pub leaders_change: bool,
    /// The order of an administrator's requests is not judged, because that needs excuses.
    pub is_gate: bool,
    pub excuses: BTreeSet<Excuse>,
}

/// Holes that a broker documents, or is known for. They hold for the whole history, so they are only for real
/// processes: in a simulated run each excuse has its cause in the history (`causes`).
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, clap::ValueEnum,
)]
#[serde(rename_all = "kebab-case")]
pub enum Excuse {
    /// What is said of topics may be some seconds old: brokers answer from what they know already.
    StaleMetadata,
    /// Brokers may have been cut off from the controllers: what they say of topics may be of any age.
    CutOff,
    /// Readers may ask the replica next to them. It hears of the high watermark later than the leader (KIP-392).
    FollowerReads,
    /// The start of a log is written down only now and then, and falls back when the process dies.
    StartForgotten,
    /// The high watermark that an answer names is from just before its records were read, and a search by time
    /// may find nothing above an old one.
    WatermarkBehind,
}

/// What a sound history holds, for the report and against vacuity.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// Records, by their fate.
    pub acknowledged: u64,
    pub unknown: u64,
    pub refused: u64,
    /// Records in the last reading, and in all others.
    pub read: u64,
    pub consumed: u64,
    /// Requests of administrators whose answers have a common order.
    pub administered: u64,
    /// Names whose requests have too many orders to try.
    pub undecided: u64,
    /// Searches by time that were compared with the records.
    pub looked_up: u64,
    /// Batches that were sent once more and known again.
    pub known_again: u64,
    #[serde(skip)]
    pub cases: Cases,
}

pub fn check(history: &[Entry], rules: &Conditions) -> Result<Summary, Violation> {
    let mut summary = Summary::default();
    let tables = HistoryIndex::build(history)?;
    fault_free::check(&tables, rules)?;
    check_logs(&tables, rules, &mut summary)?;
    deletions::check(&tables, rules, &mut summary.cases)?;
    if !rules.is_gate {
        admin::check(&tables, rules, &mut summary)?;
    }
    transactions::check(history)?;
    count(&tables, &mut summary);
    Ok(summary)
}

/// For the history of a run that goes on. Its logs have had no last reading, so they are judged as
/// those of deleted topics are: by what was read, and not by what is missing.
pub fn check_so_far(history: &[Entry], rules: &Conditions) -> Result<(), Violation> {
    check_logs(&HistoryIndex::build_so_far(history), rules, &mut Summary::default())
}

fn check_logs(
    tables: &HistoryIndex,
    rules: &Conditions,
    summary: &mut Summary,
) -> Result<(), Violation> {
    producers::check(tables, rules, summary)?;

    for log in 0..tables.logs.len() {
        let shown = records::read_records(tables, &tables.logs[log])?;
        let copies = records::check(tables, rules, log, &shown, &mut summary.cases)?;
        order::check(tables, log, &copies)?;
        ends::check(tables, rules, log, &mut summary.cases)?;
        times::check(tables, rules, log, &shown, summary)?;
    }
    Ok(())
}

/// For the history of a cluster up to a restore point, and then of the restored one. Only records and transactions
/// carry over: what a consumer or an administrator was told may be of a moment later.
pub fn check_restored(history: &[Entry]) -> Result<(), Violation> {
    let rules = Conditions { power_failed: true, ..Conditions::default() };
    let mut tables = HistoryIndex::build(history)?;
    // They do not have the restore, which ends all terms.
    tables.causes = Causes::default();
    for log in 0..tables.logs.len() {
        let shown = records::read_records(&tables, &tables.logs[log])?;
        let copies = records::check(&tables, &rules, log, &shown, &mut Cases::default())?;
        order::check(&tables, log, &copies)?;
    }
    transactions::check(history)
}

fn count(tables: &HistoryIndex, summary: &mut Summary) {
    for batch in &tables.batches {
        let records = batch.records.len() as u64;
        match batch.outcome {
            BatchOutcome::Acknowledged { .. } => summary.acknowledged += records,
            BatchOutcome::Unknown => summary.unknown += records,
            BatchOutcome::Refused { .. } => summary.refused += records,
        }
    }
    for log in &tables.logs {
        summary.read += log.read_last;
        summary.consumed += log.read - log.read_last;
    }
}

#[cfg(test)]
mod tests {
    use ottla_sim_invariants::Invariant;

    use super::history_builder::HistoryBuilder;

    #[test]
    fn a_wrong_answer_is_found_without_a_last_reading() {
        let sent = HistoryBuilder::new().send(0, &[1, 2, 3]).acknowledged(0, 0);
        let told = sent.listed(-1, Some(3), None);
        assert_eq!(told.first_early_violation(), None);

        let fallen = told.listed(-1, Some(2), None);
        assert_eq!(fallen.first_early_violation(), Some(Invariant::HighWatermarkNeverFalls));
    }
}
