//! A run in which nothing is broken: no error, no second attempt, nothing unknown.

use std::collections::{BTreeMap, BTreeSet};

use ottla_sim_invariants::Invariant::NoErrorsWithoutFaults;
use ottla_sim_invariants::Violation;
use ottla_sim_world::history::{HistoryEvent, topic_name};

use super::history_index::{BatchOutcome, HistoryIndex};
use super::{Conditions, Excuse};

/// What a sound broker answers when somebody else was faster: the topic is there already, is not
/// there, has as many partitions, has another id; or when records are to go that are not there.
const ORDINARY_ERRORS: [i16; 5] = [36, 3, 37, 100, 1];

/// Of a topic that is just being deleted, too.
const NOT_LEADER_OR_FOLLOWER: i16 = 6;
const MESSAGE_TOO_LARGE: i16 = 10;
const NOT_ENOUGH_REPLICAS: i16 = 19;
const OUT_OF_ORDER_SEQUENCE_NUMBER: i16 = 45;

/// A broker closes connections that were idle for so long, unless it is told otherwise
/// (`connections.max.idle.ms`).
const IDLE_MAX_NS: u64 = 600_000_000_000;

pub fn check(tables: &HistoryIndex, rules: &Conditions) -> Result<(), Violation> {
    if !rules.fault_free {
        return Ok(());
    }
    // Each node of a cluster learns of a new topic at its own time.
    let learns_late = rules.excuses.contains(&Excuse::StaleMetadata) || tables.causes.are_known();
    // Whoever had a batch refused for its size: those after it in the same numbering do not follow.
    let mut gaps = BTreeSet::new();
    let mut first_sequences = BTreeMap::new();
    for batch in &tables.batches {
        let numbering = batch.sequence.map(|s| (batch.log, s.producer_id, s.epoch));
        if let (BatchOutcome::Refused { code: MESSAGE_TOO_LARGE }, Some(numbering)) =
            (batch.outcome, numbering)
        {
            gaps.insert(numbering);
        }
        let name = topic_name(tables.logs[batch.log].topic);
        let expected = tables.expected_of(name);
        let may_be_deleted = expected.is_some_and(|expected| expected.deleted);
        // A broker refuses each sequence but 0 of a new producer once. One that has expired is not new.
        let may_be_unknown = numbering.zip(batch.sequence).is_some_and(|(numbering, sequence)| {
            *first_sequences.entry(numbering).or_insert(sequence.base) != 0
                || gaps.contains(&numbering)
        });
        let wrong = match batch.outcome {
            BatchOutcome::Acknowledged { .. }
            | BatchOutcome::Refused { code: NOT_ENOUGH_REPLICAS }
                if may_be_unknown =>
            {
                false
            }
            BatchOutcome::Acknowledged { .. } => batch.attempts > 1 && !learns_late,
            BatchOutcome::Refused { code: MESSAGE_TOO_LARGE } => false,
            BatchOutcome::Refused { code: OUT_OF_ORDER_SEQUENCE_NUMBER }
                if numbering.is_some_and(|numbering| gaps.contains(&numbering)) =>
            {
                false
            }
            // It waited for one that is too large: with acks=0 the broker only ends the connection.
            BatchOutcome::Refused { .. } if batch.acks == 0 && batch.attempts == 0 => false,
            BatchOutcome::Refused { .. } => !may_be_deleted,
            BatchOutcome::Unknown => batch.acks != 0 && !may_be_deleted,
        };
        if wrong {
            let place = batch.resolved.unwrap_or(batch.sent_at);
            return fail(tables, place);
        }
    }
    // Where topics come and go, clients run into topics that are gone.
    let passing = learns_late || tables.topics_are_deleted();
    for (place, entry) in tables.history.iter().enumerate() {
        let wrong = match entry.what {
            HistoryEvent::Denied { code: NOT_LEADER_OR_FOLLOWER, .. } => {
                !tables.topics_are_deleted()
            }
            HistoryEvent::Denied { code, .. } => !ORDINARY_ERRORS.contains(&code),
            HistoryEvent::Unanswered { .. } => true,
            HistoryEvent::Trouble { .. } => !passing && entry.at < IDLE_MAX_NS,
            _ => false,
        };
        if wrong {
            return fail(tables, place);
        }
    }
    Ok(())
}

fn fail(tables: &HistoryIndex, place: usize) -> Result<(), Violation> {
    let evidence = format!("nothing was broken, and yet:\n{}", tables.describe_entry(place));
    Err(Violation::new(NoErrorsWithoutFaults, evidence))
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, TOPIC};
    use super::*;
    use ottla_sim_world::history::{Operation, Sequence};

    fn calm(story: HistoryBuilder) -> HistoryBuilder {
        story.with_conditions(|rules| rules.fault_free = true)
    }

    fn sent() -> HistoryBuilder {
        calm(HistoryBuilder::new()).send(0, &[1])
    }

    #[test]
    fn a_run_without_trouble_is_calm() {
        sent().acknowledged(0, 0).log(&[1]).passes();
        calm(HistoryBuilder::new()).send_as("p", 0, &[1], |sent| sent.acks = 0).log(&[1]).passes();
    }

    #[test]
    fn what_is_unknown_refused_or_sent_twice_is_found() {
        sent().log(&[1]).breaks(NoErrorsWithoutFaults);
        let refused = HistoryEvent::Refused { batch: 0, code: 2, attempts: 1 };
        sent().add("p", refused).log(&[]).breaks(NoErrorsWithoutFaults);
        let base = Some(0);
        let twice = HistoryEvent::Produced { batch: 0, base, append_ms: None, attempts: 2 };
        sent().add("p", twice).log(&[1]).breaks(NoErrorsWithoutFaults);
        let trouble = HistoryEvent::Trouble { text: "reset".to_string() };
        sent().acknowledged(0, 0).add("c", trouble).log(&[1]).breaks(NoErrorsWithoutFaults);
    }

    #[test]
    fn what_follows_a_batch_that_was_too_large_may_be_refused() {
        let refused = |batch, code| HistoryEvent::Refused { batch, code, attempts: 1 };
        let numbered = |story: HistoryBuilder, batch: u64| {
            let producer_id = 7;
            let what = HistoryEvent::Produce {
                topic: TOPIC.to_string(),
                partition: 0,
                batch,
                records: vec![batch + 1],
                times: vec![1],
                acks: -1,
                idempotent: true,
                once: true,
                ordered: true,
                sequence: Some(Sequence { producer_id, epoch: 0, base: batch as i32 }),
                bytes: if batch == 0 { 5000 } else { 100 },
            };
            story.add("p", what)
        };
        let both = || numbered(numbered(calm(HistoryBuilder::new()), 0), 1);
        both().add("p", refused(0, 10)).add("p", refused(1, 45)).log(&[]).passes();
        both()
            .add("p", refused(0, 3))
            .add("p", refused(1, 45))
            .log(&[])
            .breaks(NoErrorsWithoutFaults);
        sent().add("p", refused(0, 45)).log(&[]).breaks(NoErrorsWithoutFaults);
    }

    #[test]
    fn what_waits_for_a_batch_that_nobody_answers_may_never_be_sent() {
        let given_up = |acks, attempts| {
            let sent = calm(HistoryBuilder::new()).send_as("p", 0, &[1], |sent| sent.acks = acks);
            sent.add("p", HistoryEvent::Refused { batch: 0, code: 0, attempts }).log(&[])
        };
        given_up(0, 0).passes();
        given_up(0, 1).breaks(NoErrorsWithoutFaults);
        given_up(-1, 0).breaks(NoErrorsWithoutFaults);
    }

    #[test]
    fn a_no_that_a_request_earned_is_no_trouble() {
        let delete = Operation::DeleteTopic { name: "other".to_string() };
        let denied =
            |code| calm(HistoryBuilder::new()).ask("a", delete.clone()).denied("a", code).log(&[]);
        denied(3).passes();
        denied(41).breaks(NoErrorsWithoutFaults);
    }
}
