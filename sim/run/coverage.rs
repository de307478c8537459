//! Counts what happened in a run, by name. When something never happened in a whole batch of runs,
//! the batch proves less than it seems to.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::types::cold::ColdCollect;
use ottla_sim_plan::operations;
use ottla_sim_plan::store::RestoreForm;
use ottla_sim_world::history::{Answer, Entry, HistoryEvent, Operation};

/// All that should come about in some run of a batch.
const NAMES: [&str; 80] = [
    "produced",
    "produced, acks 1",
    "produced, not idempotent",
    "produced, stamped by the broker",
    "unknown",
    "unknown, acks 0",
    "refused",
    "refused, too large",
    "sent once more",
    "sent once more, known again",
    "identity",
    "read along",
    "read at the end",
    "read, stamped by the broker",
    "out of range",
    "position",
    "listed the start",
    "listed the end",
    "listed by time",
    "listed by time, nothing",
    "created",
    "deleted",
    "deleted by id",
    "grown",
    "configured",
    "records deleted",
    "described",
    "configs described",
    "denied",
    "unanswered",
    "hostile: garbage",
    "hostile: oversized",
    "hostile: truncated",
    "hostile: half",
    "hostile: silent",
    "hostile: greedy",
    "hostile: break_off",
    "hostile: stall",
    "hostile: last_word",
    "compared: produce",
    "compared: fetch",
    "compared: fetch_in_session",
    "compared: list_offsets",
    "compared: offset_for_leader_epoch",
    "compared: delete_records",
    "compared: metadata",
    "compared: configure",
    "compared: create_partitions",
    "compared: recreate",
    "compared: unknown",
    "compared: table",
    "compared: restored cluster",
    "compared: old disks refused",
    "compared: clone beside its original",
    "compared: tiers on other disks",
    "compared: queue",
    "compared: queue reset",
    "compared: dead letter",
    "compared: library",
    "compared: redrive",
    "compared: offsets",
    "compared: assignments",
    "compared: tasks",
    "compared: fewest rights",
    "compared: within quota",
    "compared: above quota",
    "compared: login refused",
    "compared: request allowed",
    "compared: request denied",
    "compared: proxy, disconnect",
    "compared: proxy, delay",
    "compared: proxy, late",
    "compared: proxy, refuse",
    "compared: proxy, timeout",
    "compared: proxy, trickle",
    "transaction committed",
    "transaction not committed",
    "transaction perhaps committed",
    "transactional id taken over",
    "record copied",
];

const MESSAGE_TOO_LARGE: i16 = 10;

/// How often each came about, also those that did not.
pub fn count(entries: &[Entry]) -> BTreeMap<String, u64> {
    let mut coverage: BTreeMap<String, u64> =
        NAMES.iter().map(|name| (name.to_string(), 0)).cold_collect();
    for form in RestoreForm::all() {
        coverage.insert(format!("compared: {}", form.label()), 0);
    }
    for operation in operations::Operation::all() {
        coverage.insert(format!("compared: {}", operation.label()), 0);
    }

    let mut teller = CoverageCounter::default();
    for entry in entries {
        for name in teller.names_of(entry) {
            *coverage.get_mut(&name).expect("the list has all names") += 1;
        }
    }
    coverage
}

/// Remembers what answers speak of.
#[derive(Default)]
struct CoverageCounter<'a> {
    /// Batches that are not idempotent, or not with acks=all.
    plain: BTreeSet<(&'a str, u64)>,
    acks: BTreeMap<(&'a str, u64), i16>,
    requests: BTreeMap<(&'a str, u64), &'a Operation>,
}

impl<'a> CoverageCounter<'a> {
    fn names_of(&mut self, entry: &'a Entry) -> Vec<String> {
        let of = |number: u64| (&entry.process[..], number);
        let also = |first: &str, more: Option<&str>| -> Vec<String> {
            let more = more.map(|more| format!("{first}, {more}"));
            [first.to_string()].into_iter().chain(more).collect()
        };
        match &entry.what {
            HistoryEvent::Produce { batch, acks, idempotent, .. } => {
                self.acks.insert(of(*batch), *acks);
                if !idempotent {
                    self.plain.insert(of(*batch));
                }
                vec![]
            }
            HistoryEvent::Produced { batch, append_ms, .. } => {
                let is_leader_only = self.acks.get(&of(*batch)) == Some(&1);
                let mut names = also("produced", is_leader_only.then_some("acks 1"));
                if self.plain.contains(&of(*batch)) {
                    names.push("produced, not idempotent".to_string());
                }
                if append_ms.is_some() {
                    names.push("produced, stamped by the broker".to_string());
                }
                names
            }
            HistoryEvent::Unknown { batch, .. } => {
                let nobody_told = self.acks.get(&of(*batch)) == Some(&0);
                also("unknown", nobody_told.then_some("acks 0"))
            }
            HistoryEvent::Refused { code, .. } => {
                also("refused", (*code == MESSAGE_TOO_LARGE).then_some("too large"))
            }
            HistoryEvent::Resent { code, .. } => {
                also("sent once more", (*code == 0).then_some("known again"))
            }
            HistoryEvent::Read { last: true, .. } => vec!["read at the end".to_string()],
            HistoryEvent::Read { append_ms, .. } => {
                let mut names = vec!["read along".to_string()];
                if append_ms.is_some() {
                    names.push("read, stamped by the broker".to_string());
                }
                names
            }
            HistoryEvent::Listed { timestamp, offset, .. } => match timestamp {
                -2 => vec!["listed the start".to_string()],
                -1 => vec!["listed the end".to_string()],
                _ => also("listed by time", offset.is_none().then_some("nothing")),
            },
            HistoryEvent::Hostile { manner } => vec![format!("hostile: {manner}")],
            HistoryEvent::Compared { action } => vec![format!("compared: {action}")],
            HistoryEvent::Ask { op, operation } => {
                self.requests.insert(of(*op), operation);
                vec![]
            }
            HistoryEvent::Answered { op, answer } => {
                answered(self.requests.get(&of(*op)).copied(), answer).into_iter().collect()
            }
            what => not_idempotent(what).map(str::to_string).into_iter().collect(),
        }
    }
}

fn not_idempotent(what: &HistoryEvent) -> Option<&'static str> {
    match what {
        HistoryEvent::Identity { .. } => Some("identity"),
        HistoryEvent::OutOfRange { .. } => Some("out of range"),
        HistoryEvent::Position { .. } => Some("position"),
        HistoryEvent::Denied { .. } => Some("denied"),
        HistoryEvent::Unanswered { .. } => Some("unanswered"),
        HistoryEvent::Ended { committed: Some(true), .. } => Some("transaction committed"),
        HistoryEvent::Ended { committed: Some(false), .. } => Some("transaction not committed"),
        HistoryEvent::Ended { committed: None, .. } => Some("transaction perhaps committed"),
        HistoryEvent::Fenced { epoch: 1.., .. } => Some("transactional id taken over"),
        HistoryEvent::Write { copied, .. } if !copied.is_empty() => Some("record copied"),
        _ => None,
    }
}

fn answered(operation: Option<&Operation>, answer: &Answer) -> Option<String> {
    let name = match (answer, operation?) {
        (Answer::Created { .. }, _) => "created",
        (Answer::LowWatermark { .. }, _) => "records deleted",
        (Answer::Topic { .. }, _) => "described",
        (Answer::Configs { .. }, _) => "configs described",
        (Answer::Done, Operation::DeleteTopic { .. }) => "deleted",
        (Answer::Done, Operation::DeleteIncarnation { .. }) => "deleted by id",
        (Answer::Done, Operation::Grow { .. }) => "grown",
        (Answer::Done, Operation::Configure { .. }) => "configured",
        (Answer::Done, _) => return None,
    };
    Some(name.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_did_not_happen_counts_as_zero() {
        let process = "admin-0".to_string();
        let what = HistoryEvent::Denied { op: 0, code: 3 };
        let coverage = count(&[Entry { at: 0, process, node: None, what }]);
        assert_eq!(
            coverage.len(),
            NAMES.len() + RestoreForm::all().len() + operations::Operation::all().len()
        );
        assert_eq!((coverage["produced"], coverage["denied"]), (0, 1));
    }

    #[test]
    fn an_answer_counts_for_what_was_asked() {
        let entry = |what| Entry { at: 0, process: "admin-0".to_string(), node: None, what };
        let operation = Operation::Grow { name: "orders".to_string(), partitions: 2 };
        let asked = entry(HistoryEvent::Ask { op: 7, operation });
        let answered = entry(HistoryEvent::Answered { op: 7, answer: Answer::Done });
        let coverage = count(&[asked, answered]);
        assert_eq!((coverage["grown"], coverage["configured"]), (1, 0));
    }
}
