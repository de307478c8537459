//! Where batches stand, against when they were sent.

use std::collections::BTreeMap;

use ottla_sim_invariants::Invariant::{
    HighWatermarkNeverFalls, OffsetsContiguous, ProducerOrderKept,
};
use ottla_sim_invariants::Violation;
use ottla_sim_world::history::HistoryEvent;

use super::history_index::{Batch, BatchOutcome, HistoryIndex, Log};
use super::records::BatchCopy;

/// What is handed over now must stand at `offset` or behind it, because of what was told at `place`.
#[derive(Clone, Copy)]
struct OffsetFloor {
    offset: i64,
    place: usize,
}

pub fn check(tables: &HistoryIndex, log: usize, copies: &[BatchCopy]) -> Result<(), Violation> {
    check_real_time_order(tables, &tables.logs[log], copies)?;
    check_send_order(tables, &tables.logs[log], copies)
}

/// A batch stands behind all that was there before it was handed over: what was acknowledged by
/// then, to anybody, and what lay below a high watermark.
fn check_real_time_order(
    tables: &HistoryIndex,
    log: &Log,
    copies: &[BatchCopy],
) -> Result<(), Violation> {
    let mut floors = floors(tables, log, copies);
    floors.sort_unstable_by_key(|floor| floor.place);
    let mut highest = 0;
    for floor in &mut floors {
        highest = highest.max(floor.offset);
        floor.offset = highest;
    }
    for copy in copies {
        let batch = &tables.batches[copy.batch];
        let before = floors.partition_point(|floor| floor.place < batch.sent_at);
        let Some(floor) = before.checked_sub(1).map(|last| floors[last]) else { continue };
        if copy.base >= floor.offset {
            continue;
        }
        // The one that said so first.
        let floor = floors.iter().find(|it| it.offset == floor.offset).unwrap_or(&floor);
        let acknowledged = matches!(tables.what(floor.place), HistoryEvent::Produced { .. });
        let evidence = format!(
            "{log}: {batch} is at {}, and before it was handed over the log reached {}:\n{}\n{}",
            copy.base,
            floor.offset,
            tables.describe_entry(floor.place),
            tables.describe_entry(batch.sent_at)
        );
        return Err(Violation::new(
            if acknowledged { OffsetsContiguous } else { HighWatermarkNeverFalls },
            evidence,
        ));
    }
    Ok(())
}

/// A batch with acks=1 may be lost with its leader. If it was sent more than once, as producers with sequences
/// do on purpose, a later copy may land at the offset that was acknowledged.
fn may_have_come_again(batch: &Batch) -> bool {
    batch.acks == 1 && (batch.attempts > 1 || batch.sequence.is_some())
}

fn floors(tables: &HistoryIndex, log: &Log, copies: &[BatchCopy]) -> Vec<OffsetFloor> {
    let end_told = |&place: &usize| match *tables.what(place) {
        HistoryEvent::Read { high_watermark, .. } => {
            Some(OffsetFloor { offset: high_watermark, place })
        }
        HistoryEvent::Listed { timestamp: -1, offset: Some(offset), .. } => {
            Some(OffsetFloor { offset, place })
        }
        _ => None,
    };
    let mut floors: Vec<OffsetFloor> = log.entries.iter().filter_map(end_told).collect();
    for copy in copies {
        let batch = &tables.batches[copy.batch];
        // One that was acknowledged elsewhere and is lost says nothing.
        if let (BatchOutcome::Acknowledged { base: Some(base), .. }, Some(place)) =
            (batch.outcome, batch.resolved)
            && base == copy.base
            && !may_have_come_again(batch)
        {
            floors.push(OffsetFloor { offset: base + batch.records.len() as i64, place });
        }
    }
    floors
}

/// What a producer sends in order stands in order: every copy of a batch behind the place where one
/// that was sent before it was acknowledged. Batches without an answer may be anywhere, and set no
/// order for others.
fn check_send_order(
    tables: &HistoryIndex,
    log: &Log,
    copies: &[BatchCopy],
) -> Result<(), Violation> {
    let mut last: BTreeMap<&str, (&Batch, i64)> = BTreeMap::new();
    for &index in &log.batches {
        let batch = &tables.batches[index];
        if !batch.ordered {
            continue;
        }
        let from = copies.partition_point(|copy| copy.batch < index);
        let first = copies.get(from).filter(|copy| copy.batch == index);
        if let (Some(first), Some((before, at))) = (first, last.get(batch.process))
            && first.base <= *at
        {
            let base = first.base;
            let evidence =
                format!("{log}: {before} is at offset {at}, and {batch}, sent after it, at {base}");
            return Err(Violation::new(ProducerOrderKept, evidence));
        }
        if let (Some(first), BatchOutcome::Acknowledged { base, .. }) = (first, batch.outcome) {
            let base = base.unwrap_or(first.base);
            // One that is not where it was acknowledged is lost, and says nothing.
            if copies.binary_search(&BatchCopy { batch: index, base }).is_ok()
                && !may_have_come_again(batch)
            {
                last.insert(batch.process, (batch, base));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, Sent};
    use super::*;
    use ottla_sim_world::history::Sequence;

    #[test]
    fn batches_of_one_producer_that_change_places_are_found() {
        let turned = HistoryBuilder::new().send(0, &[1]).send(1, &[2]);
        turned.acknowledged(0, 1).acknowledged(1, 0).log(&[2, 1]).breaks(ProducerOrderKept);
        let unknown = HistoryBuilder::new().send(0, &[1]).send(1, &[2]).acknowledged(0, 1);
        unknown.log(&[2, 1]).breaks(ProducerOrderKept);
    }

    #[test]
    fn what_is_not_ordered_and_what_is_unknown_may_change_places() {
        let plain = |story: HistoryBuilder, batch, record| {
            story.send_as("p", batch, &[record], |sent| sent.ordered = false)
        };
        let turned = plain(plain(HistoryBuilder::new(), 0, 1), 1, 2);
        turned.acknowledged(0, 1).acknowledged(1, 0).log(&[2, 1]).passes();
        let late = HistoryBuilder::new().send(0, &[1]).send(1, &[2]).acknowledged(1, 0);
        late.log(&[2, 1]).passes();
    }

    #[test]
    fn a_batch_that_stands_before_what_was_there_is_found() {
        let first =
            || HistoryBuilder::new().send_as("q", 0, &[1], |_| {}).acknowledged_to("q", 0, 1);
        first().send(0, &[2]).acknowledged(0, 0).log(&[2, 1]).breaks(OffsetsContiguous);
        let overlapping = HistoryBuilder::new().send_as("q", 0, &[1], |_| {}).send(0, &[2]);
        overlapping.acknowledged_to("q", 0, 1).acknowledged(0, 0).log(&[2, 1]).passes();
    }

    #[test]
    fn a_batch_with_one_acknowledgement_may_be_lost_and_come_again() {
        let repeatable = |sent: &mut Sent| {
            (sent.acks, sent.sequence) = (1, Some(Sequence { producer_id: 1, epoch: 0, base: 0 }));
        };
        let lost =
            HistoryBuilder::new().send_as("q", 0, &[1], repeatable).acknowledged_to("q", 0, 1);
        lost.send(0, &[2]).acknowledged(0, 0).log(&[2, 1]).passes();
    }

    #[test]
    fn a_batch_below_a_high_watermark_that_was_told_before_is_found() {
        let told = HistoryBuilder::new().listed(-1, Some(2), None).send(0, &[1, 2]).send(1, &[3]);
        told.log(&[1, 2, 3]).breaks(HighWatermarkNeverFalls);
        let told = HistoryBuilder::new().send(0, &[1, 2]).listed(-1, Some(2), None).send(1, &[3]);
        told.log(&[1, 2, 3]).passes();
    }
}
