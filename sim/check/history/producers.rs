//! What producers are told by idempotence and by limits: identities, batches that come once more,
//! sizes.

use std::collections::BTreeMap;

use ottla_sim_invariants::Invariant::{
    NoFailureWithoutCause, ProducerIdsUnique, SequencesContiguous,
};
use ottla_sim_invariants::Violation;
use ottla_sim_world::history::{HistoryEvent, topic_name};

use super::history_index::{Batch, BatchOutcome, HistoryIndex};
use super::{Conditions, Summary};

const OK: i16 = 0;
const MESSAGE_TOO_LARGE: i16 = 10;
const OUT_OF_ORDER_SEQUENCE_NUMBER: i16 = 45;

/// A broker knows as many batches of a producer again.
const BATCHES_REMEMBERED: usize = 5;

pub fn check(
    tables: &HistoryIndex,
    rules: &Conditions,
    summary: &mut Summary,
) -> Result<(), Violation> {
    check_producer_ids(tables)?;
    for (place, entry) in tables.history.iter().enumerate() {
        if let HistoryEvent::Resent { batch, .. } = entry.what
            && let Some(batch) = tables.find_batch(&entry.process, batch)
        {
            summary.known_again += u64::from(check_resent(tables, rules, batch, place)?);
        }
    }
    tables.batches.iter().try_for_each(|batch| check_size(tables, batch))
}

/// No producer id is given twice.
fn check_producer_ids(tables: &HistoryIndex) -> Result<(), Violation> {
    let mut given: BTreeMap<i64, usize> = BTreeMap::new();
    for (place, entry) in tables.history.iter().enumerate() {
        let HistoryEvent::Identity { producer_id, .. } = entry.what else { continue };
        if let Some(before) = given.insert(producer_id, place) {
            let evidence = format!(
                "producer id {producer_id} was given twice:\n{}\n{}",
                tables.describe_entry(before),
                tables.describe_entry(place)
            );
            return Err(Violation::new(ProducerIdsUnique, evidence));
        }
    }
    Ok(())
}

/// A batch that comes once more is answered as it was the first time. That it is not stored again
/// shows in the log.
fn check_resent(
    tables: &HistoryIndex,
    rules: &Conditions,
    batch: &Batch,
    place: usize,
) -> Result<bool, Violation> {
    let HistoryEvent::Resent { code, base, append_ms, .. } = *tables.what(place) else {
        return Ok(false);
    };
    let BatchOutcome::Acknowledged { base: first, append_ms: stamped } = batch.outcome else {
        return Ok(false);
    };
    let may_be_lost = tables.may_be_lost(batch, rules);
    // Of records that were deleted nobody need remember the producer.
    let deleted = tables.deleted_below(&tables.logs[batch.log]).unwrap_or(i64::MAX);
    let is_deleted = first.unwrap_or(0) + (batch.records.len() as i64) <= deleted;
    if !batch.at_most_once || may_be_lost || is_deleted {
        return Ok(false);
    }
    let answered_otherwise = code == OK
        && ((first.is_some() && base != first)
            || (stamped.is_some() && batch.attempts == 1 && append_ms != stamped));
    let forgotten = code == OUT_OF_ORDER_SEQUENCE_NUMBER
        && rules.fault_free
        && later_batches(tables, batch, place) < BATCHES_REMEMBERED;
    if answered_otherwise || forgotten {
        let told = batch.resolved.map_or(String::new(), |settled| tables.describe_entry(settled));
        let evidence = format!(
            "{batch} was sent once more and not answered as before:\n{told}\n{}",
            tables.describe_entry(place)
        );
        return Err(Violation::new(SequencesContiguous, evidence));
    }
    Ok(code == OK)
}

/// Of the same identity and log, up to `place`.
fn later_batches(tables: &HistoryIndex, batch: &Batch, place: usize) -> usize {
    let identity = |batch: &Batch| batch.sequence.map(|it| (it.producer_id, it.epoch));
    tables.logs[batch.log]
        .batches
        .iter()
        .map(|&index| &tables.batches[index])
        .filter(|later| batch.sent_at < later.sent_at && later.sent_at < place)
        .filter(|later| identity(later) == identity(batch))
        .count()
}

/// What is small enough is not refused for its size, what is too large is not taken.
fn check_size(tables: &HistoryIndex, batch: &Batch) -> Result<(), Violation> {
    let topic = tables.logs[batch.log].topic;
    let Some(expected) = tables.expected_of(topic_name(topic)) else { return Ok(()) };
    if batch.bytes == 0 {
        return Ok(());
    }
    let wrong = match batch.outcome {
        BatchOutcome::Refused { code: MESSAGE_TOO_LARGE } => {
            batch.bytes <= expected.batch_bytes_taken
        }
        BatchOutcome::Acknowledged { .. } => batch.bytes > expected.batch_bytes_max,
        _ => false,
    };
    if !wrong {
        return Ok(());
    }
    let (taken, max, bytes) = (expected.batch_bytes_taken, expected.batch_bytes_max, batch.bytes);
    let evidence = format!(
        "{batch} has {bytes} bytes, {topic} takes {taken} and at most {max}, and came to {:?}",
        batch.outcome
    );
    Err(Violation::new(NoFailureWithoutCause, evidence))
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::HistoryBuilder;
    use super::*;

    fn resent(code: i16, base: Option<i64>) -> HistoryEvent {
        HistoryEvent::Resent { batch: 0, code, base, append_ms: None }
    }

    fn sent_once_more(answer: HistoryEvent) -> HistoryBuilder {
        let sent = HistoryBuilder::new().send(0, &[1]).acknowledged(0, 0);
        sent.add("p", HistoryEvent::Resend { batch: 0 }).add("p", answer).log(&[1])
    }

    #[test]
    fn a_batch_that_comes_once_more_is_answered_as_before() {
        assert_eq!(sent_once_more(resent(OK, Some(0))).passes().known_again, 1);
        sent_once_more(resent(OK, Some(1))).breaks(SequencesContiguous);
        sent_once_more(resent(OK, None)).breaks(SequencesContiguous);
        assert_eq!(sent_once_more(resent(6, None)).passes().known_again, 0);
    }

    #[test]
    fn a_broker_that_was_left_alone_remembers_five_batches() {
        let forgotten = |later: u64| {
            let mut story = HistoryBuilder::new().send(0, &[1]).acknowledged(0, 0);
            let mut all = vec![1];
            for batch in 1..=later {
                story = story.send(batch, &[batch + 1]).acknowledged(batch, batch as i64);
                all.push(batch + 1);
            }
            story.add("p", resent(OUT_OF_ORDER_SEQUENCE_NUMBER, None)).log(&all)
        };
        forgotten(1).passes();
        forgotten(4).with_conditions(|rules| rules.fault_free = true).breaks(SequencesContiguous);
        forgotten(5).with_conditions(|rules| rules.fault_free = true).passes();
    }

    #[test]
    fn a_producer_id_that_is_given_twice_is_found() {
        let given = |producer_id| HistoryEvent::Identity { producer_id, epoch: 0 };
        let two = |other| HistoryBuilder::new().add("p", given(7)).add("q", given(other)).log(&[]);
        two(8).passes();
        two(7).breaks(ProducerIdsUnique);
    }

    #[test]
    fn limits_of_size_hold_both_ways() {
        let sized = |bytes| HistoryBuilder::new().send_as("p", 0, &[1], |sent| sent.bytes = bytes);
        let refused = |bytes| {
            let answer = HistoryEvent::Refused { batch: 0, code: MESSAGE_TOO_LARGE, attempts: 1 };
            sized(bytes).add("p", answer).log(&[])
        };
        refused(1001).passes();
        refused(1000).breaks(NoFailureWithoutCause);
        sized(2000).acknowledged(0, 0).log(&[1]).passes();
        sized(2001).acknowledged(0, 0).log(&[1]).breaks(NoFailureWithoutCause);
    }
}
