//! The times of records: kept as they were sent or given by the broker, and found again by
//! ListOffsets.

use std::collections::BTreeMap;

use ottla_sim_invariants::Invariant::{IndexMatchesLog, RecordsIntact};
use ottla_sim_invariants::cases::{Cases, Rule};
use ottla_sim_invariants::causes::Standing;
use ottla_sim_invariants::{Invariant, Violation};
use ottla_sim_world::history::{HistoryEvent, Operation, topic_name};

use super::history_index::{BatchOutcome, HistoryIndex, Log};
use super::records::ReadRecord;
use super::{Conditions, Excuse, Summary};

pub fn check(
    tables: &HistoryIndex,
    rules: &Conditions,
    index: usize,
    shown: &[ReadRecord],
    summary: &mut Summary,
) -> Result<(), Violation> {
    let cut_off =
        [Excuse::CutOff, Excuse::WatermarkBehind].iter().any(|it| rules.excuses.contains(it));
    let checker = TimestampChecker { tables, log: &tables.logs[index], shown, cut_off };
    checker.check_append_time_present()?;
    checker.check_append_time_reported()?;
    let has_any_clock = rules.clock_jumped || rules.leaders_change;
    checker.check_append_time_order(has_any_clock, &mut summary.cases)?;
    summary.looked_up += checker.check_lookups(&mut summary.cases)?;
    Ok(())
}

struct TimestampChecker<'a> {
    tables: &'a HistoryIndex<'a>,
    log: &'a Log<'a>,
    shown: &'a [ReadRecord],
    /// Any answer may be of a former leader that does not have the latest records.
    cut_off: bool,
}

/// A leader may have moved its start for this request, and lost its place before a follower heard of
/// that. Its searches then pass over records that the next leader serves again.
struct UncertainDeletion {
    /// The place of the request in the history.
    place: usize,
    /// The request may have deleted the records below this offset.
    before: i64,
}

impl TimestampChecker<'_> {
    fn fail<T>(&self, invariant: Invariant, evidence: String) -> Result<T, Violation> {
        Err(Violation::new(invariant, format!("{}: {evidence}", self.log)))
    }

    /// That a producer's own time is kept needs no look here: it is part of a record's name.
    fn check_append_time_present(&self) -> Result<(), Violation> {
        if self.tables.expected(self.log).is_none_or(|expected| expected.append_time) {
            return Ok(());
        }
        match self.shown.iter().find(|shown| shown.append_ms.is_some()) {
            Some(shown) => self.fail(
                RecordsIntact,
                format!("the broker's time instead of the producer's at offset {}", shown.offset),
            ),
            None => Ok(()),
        }
    }

    fn check_append_time_reported(&self) -> Result<(), Violation> {
        for &index in &self.log.batches {
            let batch = &self.tables.batches[index];
            let BatchOutcome::Acknowledged { base: Some(base), append_ms: Some(told) } =
                batch.outcome
            else {
                continue;
            };
            let at = self.shown.partition_point(|shown| shown.offset < base);
            // What stood there may be gone, and the next one shown be the same record, sent again.
            let found = self.shown.get(at).filter(|shown| shown.offset == base);
            let Some(first) = found else { continue };
            // To a batch that it knows again a broker says the time it has, whosever that is.
            let known_again = first.append_ms.is_none() && batch.attempts != 1;
            // With acks=1 it may be lost, and come to the same offset when it is sent once more.
            let may_be_resent =
                batch.acks != -1 && (batch.sequence.is_some() || batch.attempts != 1);
            let stands = first.record == batch.records[0] && !known_again && !may_be_resent;
            if stands && first.append_ms != Some(told) {
                let evidence = format!(
                    "{batch} was told the time {told} and stands at {base} with {:?}",
                    first.append_ms
                );
                return self.fail(RecordsIntact, evidence);
            }
        }
        Ok(())
    }

    /// While its clock goes forward, so do the times that a leader gives. The next one has a clock of its own.
    fn check_append_time_order(
        &self,
        has_any_clock: bool,
        cases: &mut Cases,
    ) -> Result<(), Violation> {
        let tables = self.tables;
        let sent = |shown: &ReadRecord| {
            let (batch, _) = tables.sender_of(shown.record).expect("all that is read was sent");
            tables.history[tables.batches[batch].sent_at].at
        };
        let stamped = self.shown.iter().filter_map(|shown| Some((shown, shown.append_ms?)));
        for ((last, last_ms), (next, next_ms)) in stamped.clone().zip(stamped.skip(1)) {
            if next_ms == last_ms {
                continue;
            }
            let during = sent(last)..=tables.history[next.place].at;
            let is_excused = has_any_clock || tables.causes.has_handover(self.log.name(), during);
            if cases.judges(Rule::AppendTime, is_excused) && next_ms < last_ms {
                let evidence = format!(
                    "the broker's time falls from {last_ms} at offset {} to {next_ms} at {}",
                    last.offset, next.offset
                );
                return self.fail(RecordsIntact, evidence);
            }
        }
        Ok(())
    }

    /// The answer to a time is the first record that is not older, of those that are still there.
    fn check_lookups(&self, cases: &mut Cases) -> Result<u64, Violation> {
        let kept = self.kept();
        let mut newest_ms = i64::MIN;
        let newest: Vec<i64> = kept
            .iter()
            .map(|(_, ms)| {
                newest_ms = newest_ms.max(*ms);
                newest_ms
            })
            .collect();
        let deletions = self.uncertain_deletions();
        let mut compared = 0;
        for &place in &self.log.entries {
            let HistoryEvent::Listed { timestamp, offset, found_ms, asked, .. } =
                *self.tables.what(place)
            else {
                continue;
            };
            if timestamp < 0 {
                continue;
            }
            let is_outdated =
                self.cut_off || self.tables.standing(self.log, place, asked) == Standing::Outdated;
            // Everything below this was there when the question was asked.
            let reached = match offset {
                Some(offset) => offset,
                None if !cases.judges(Rule::SearchByTime, is_outdated) => 0,
                None => self.log.ends.before(asked).map_or(0, |end| end.offset),
            };
            let below = kept.partition_point(|(offset, _)| *offset < reached);
            let earlier = deletions.iter().filter(|deletion| deletion.place < place);
            let start_max = earlier.map(|deletion| deletion.before).max().unwrap_or(i64::MIN);
            let is_missed = |(offset, ms): &(i64, i64)| *offset >= start_max && *ms >= timestamp;
            let missed =
                below > 0 && newest[below - 1] >= timestamp && kept[..below].iter().any(is_missed);
            let wrong = offset.is_some_and(|offset| {
                let answer = kept.get(below).filter(|(at, _)| *at == offset);
                let is_right = |(_, ms): &(i64, i64)| *ms >= timestamp && found_ms == Some(*ms);
                answer.is_some_and(|answer| !is_right(answer))
            });
            if missed || wrong {
                let first = newest.partition_point(|ms| *ms < timestamp);
                let first = kept.get(first).map_or("none".to_string(), |(offset, ms)| {
                    format!("the one at {offset} with {ms}")
                });
                let evidence = format!(
                    "of the records that are there, {first} is the first that is not older:\n{}",
                    self.tables.describe_entry(place)
                );
                return self.fail(IndexMatchesLog, evidence);
            }
            compared += 1;
        }
        Ok(compared)
    }

    /// The requests to delete records of this log whose outcome nobody was told.
    fn uncertain_deletions(&self) -> Vec<UncertainDeletion> {
        let mut open = BTreeMap::new();
        for (place, entry) in self.tables.history.iter().enumerate() {
            match &entry.what {
                HistoryEvent::Ask {
                    op,
                    operation: Operation::DeleteRecords { name, partition, before },
                } if name == topic_name(self.log.topic) && *partition == self.log.partition => {
                    let before = if *before < 0 { i64::MAX } else { *before };
                    open.insert((&entry.process, *op), UncertainDeletion { place, before });
                }
                HistoryEvent::Answered { op, .. } | HistoryEvent::Denied { op, .. } => {
                    open.remove(&(&entry.process, *op));
                }
                _ => {}
            }
        }
        open.into_values().collect()
    }

    /// Offsets and times of the records that were there from when they were stored to the end.
    fn kept(&self) -> Vec<(i64, i64)> {
        let Some(start) = self.tables.deleted_below(self.log) else { return vec![] };
        let time_of = |shown: &ReadRecord| match shown.append_ms {
            Some(append_ms) => Some(append_ms),
            None => {
                let (batch, index) = self.tables.sender_of(shown.record)?;
                self.tables.batches[batch].times.get(index).copied()
            }
        };
        let kept = self.shown.iter().filter(|shown| shown.offset >= start);
        kept.filter_map(|shown| Some((shown.offset, time_of(shown)?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::HistoryBuilder;
    use super::*;

    /// Records 1 to 3 at offsets 0 to 2, sent at the times 10, 30, 20.
    fn sent_to(story: HistoryBuilder) -> HistoryBuilder {
        let sent = story.send_as("p", 0, &[1, 2, 3], |sent| sent.times = vec![10, 30, 20]);
        sent.acknowledged(0, 0).listed(-1, Some(3), None)
    }

    fn sent() -> HistoryBuilder {
        sent_to(HistoryBuilder::new())
    }

    #[test]
    fn a_search_by_time_finds_the_first_that_is_not_older() {
        let found = |timestamp, offset, ms| sent().listed(timestamp, offset, ms).log(&[1, 2, 3]);
        for (timestamp, offset, ms) in [(0, 0, 10), (10, 0, 10), (11, 1, 30), (20, 1, 30)] {
            assert_eq!(found(timestamp, Some(offset), Some(ms)).passes().looked_up, 1);
        }
        found(31, None, None).passes();
        found(11, Some(0), Some(10)).breaks(IndexMatchesLog);
        found(11, Some(2), Some(20)).breaks(IndexMatchesLog);
        found(20, Some(2), Some(20)).breaks(IndexMatchesLog);
        found(11, Some(1), Some(29)).breaks(IndexMatchesLog);
        found(30, None, None).breaks(IndexMatchesLog);
    }

    #[test]
    fn only_a_former_leader_finds_nothing() {
        let nothing = |node| sent().led_by(1).elect(2).publish(2).listed(30, None, None).by(node);
        nothing(1).log(&[1, 2, 3]).passes();
        nothing(2).log(&[1, 2, 3]).breaks(IndexMatchesLog);
    }

    #[test]
    fn a_search_need_not_see_what_came_meanwhile() {
        let early = HistoryBuilder::new().listed(5, None, None);
        sent_to(early).log(&[1, 2, 3]).passes();
    }

    #[test]
    fn a_search_need_not_see_what_was_deleted() {
        let retained = sent_to(HistoryBuilder::expecting(|expected| expected.retention = true));
        retained.listed(5, Some(2), Some(20)).log_from(2, &[3]).passes();
    }

    #[test]
    fn a_search_may_pass_over_what_an_unanswered_deletion_has_named() {
        let asked = |before| {
            let story = sent_to(HistoryBuilder::expecting(|topic| topic.records_deleted = true));
            story.ask("a", Operation::DeleteRecords { name: "t".to_string(), partition: 0, before })
        };
        let searched = |story: HistoryBuilder| story.listed(5, Some(2), Some(20)).log(&[1, 2, 3]);

        searched(asked(2)).passes();
        searched(asked(1)).breaks(IndexMatchesLog);
        searched(asked(2).denied("a", 1)).breaks(IndexMatchesLog);
    }

    fn stamped(ms: i64) -> impl FnOnce(&mut HistoryEvent) {
        move |what| {
            if let HistoryEvent::Read { append_ms, high_watermark, .. } = what {
                (*append_ms, *high_watermark) = (Some(ms), 2);
            }
        }
    }

    fn two_stamped(first: i64, second: i64) -> HistoryBuilder {
        let story = HistoryBuilder::expecting(|expected| expected.append_time = true);
        let story = story.send(0, &[1]).send(1, &[2]);
        let (base, append_ms, attempts) = (Some(0), Some(100), 1);
        let story = story.add("p", HistoryEvent::Produced { batch: 0, base, append_ms, attempts });
        story.read_as("c", 0, &[1], stamped(first)).read_as("c", 1, &[2], stamped(second))
    }

    fn to_the_end(story: HistoryBuilder, first: i64, second: i64) -> HistoryBuilder {
        let story = story.read_as("last", 0, &[1], stamped(first));
        let story = story.read_as("last", 1, &[2], stamped(second));
        let topic = super::super::history_builder::TOPIC.to_string();
        story.add("last", HistoryEvent::Bounds { topic, partition: 0, start: 0, end: 2 })
    }

    #[test]
    fn times_that_the_broker_gives_go_forward_with_its_clock() {
        to_the_end(two_stamped(100, 100), 100, 100).passes();
        to_the_end(two_stamped(100, 99), 100, 99).breaks(RecordsIntact);
        let jumped = two_stamped(100, 99).with_conditions(|rules| rules.clock_jumped = true);
        to_the_end(jumped, 100, 99).passes();
    }

    #[test]
    fn the_time_falls_only_from_one_leader_to_the_next() {
        let cluster =
            || HistoryBuilder::expecting(|expected| expected.append_time = true).led_by(1);
        to_the_end(cluster().send(0, &[1]).led_by(2).send(1, &[2]), 100, 99).passes();
        to_the_end(cluster().led_by(2).send(0, &[1]).send(1, &[2]), 100, 99).breaks(RecordsIntact);
    }

    #[test]
    fn a_time_that_changes_or_was_not_wanted_is_found() {
        to_the_end(two_stamped(101, 102), 101, 102).breaks(RecordsIntact);
        to_the_end(two_stamped(100, 102), 100, 103).breaks(Invariant::OffsetNeverChanges);
        let (base, append_ms) = (Some(0), Some(100));
        let told = |attempts| {
            let story = HistoryBuilder::new().send(0, &[1]);
            story.add("p", HistoryEvent::Produced { batch: 0, base, append_ms, attempts }).log(&[1])
        };
        told(1).breaks(RecordsIntact);
        told(2).passes();
        let unwanted = HistoryBuilder::new().send(0, &[1]).send(1, &[2]);
        let unwanted = unwanted.read_as("last", 0, &[1], stamped(5));
        let topic = super::super::history_builder::TOPIC.to_string();
        let unwanted = unwanted.read_as("last", 1, &[2], stamped(5));
        let bounds = HistoryEvent::Bounds { topic, partition: 0, start: 0, end: 2 };
        unwanted.add("last", bounds).breaks(RecordsIntact);
    }

    #[test]
    fn the_copy_of_a_record_that_is_gone_has_its_own_time() {
        let story = HistoryBuilder::expecting(|expected| {
            (expected.append_time, expected.retention) = (true, true);
        });
        let story = story.send_as("p", 0, &[1], |sent| {
            (sent.once, sent.ordered) = (false, false);
        });
        let (base, append_ms, attempts) = (Some(0), Some(100), 2);
        let story = story.add("p", HistoryEvent::Produced { batch: 0, base, append_ms, attempts });
        let story = story.read_as("last", 1, &[1], stamped(200));
        let topic = super::super::history_builder::TOPIC.to_string();
        story.add("last", HistoryEvent::Bounds { topic, partition: 0, start: 1, end: 2 }).passes();
    }
}
