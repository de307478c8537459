//! Where a log starts and ends, as consumers are told: neither goes back, the start only moves for
//! a reason, and a consumer misses nothing in between.

use std::collections::BTreeMap;

use super::history_index::{HistoryIndex, Log};
use super::{Conditions, Excuse};
use crate::check::Invariant::{
    HighWatermarkNeverFalls, OffsetsContiguous, OnlySentIsRead, RetentionFollowsRules,
};
use crate::check::{Invariant, Violation};
use crate::history::{self, Entry, HistoryEvent, Operation};

/// One bound of a log as somebody was told it.
#[derive(Clone, Copy)]
struct ReportedOffset {
    offset: i64,
    place: usize,
    /// When the question was begun.
    asked: u64,
    /// When the answer was there.
    at: u64,
}

pub fn check(tables: &HistoryIndex, rules: &Conditions, index: usize) -> Result<(), Violation> {
    let log = &tables.logs[index];
    let checker = EndChecker { tables, log, rules };
    let starts = checker.reported(start_reported);
    let ends = checker.reported(end_reported);
    checker.check_never_falls("the high watermark", HighWatermarkNeverFalls, &ends)?;
    // The next leader may still have what the last one deleted: each broker applies retention by itself, and
    // hears of DeleteRecords from its leader.
    if !rules.leaders_change && !rules.excuses.contains(&Excuse::StartForgotten) {
        checker.check_never_falls("the start of the log", RetentionFollowsRules, &starts)?;
        checker.check_deleted_stays_deleted(&starts)?;
    }
    checker.check_deletions_have_reason(&starts)?;
    if !rules.excuses.contains(&Excuse::WatermarkBehind) {
        checker.check_reads_below_high_watermark()?;
    }
    checker.check_out_of_range(&ends)?;
    checker.check_consumer_sessions()
}

fn start_reported(entry: &Entry) -> Option<(i64, u64)> {
    match entry.what {
        HistoryEvent::Listed { timestamp: -2, offset: Some(offset), asked, .. } => {
            Some((offset, asked))
        }
        // Asked for before the last reading, told behind it.
        HistoryEvent::Bounds { start, .. } => Some((start, 0)),
        _ => None,
    }
}

fn end_reported(entry: &Entry) -> Option<(i64, u64)> {
    match entry.what {
        HistoryEvent::Read { high_watermark, asked, .. } => Some((high_watermark, asked)),
        HistoryEvent::Listed { timestamp: -1, offset: Some(offset), asked, .. } => {
            Some((offset, asked))
        }
        HistoryEvent::Bounds { end, .. } => Some((end, entry.at)),
        _ => None,
    }
}

struct EndChecker<'a> {
    tables: &'a HistoryIndex<'a>,
    log: &'a Log<'a>,
    rules: &'a Conditions,
}

impl EndChecker<'_> {
    fn fail(&self, invariant: Invariant, evidence: String) -> Result<(), Violation> {
        Err(Violation::new(invariant, format!("{}: {evidence}", self.log)))
    }

    fn reported(&self, of: impl Fn(&Entry) -> Option<(i64, u64)>) -> Vec<ReportedOffset> {
        let history = self.tables.history;
        let told = |&place: &usize| {
            let (offset, asked) = of(&history[place])?;
            Some(ReportedOffset { offset, place, asked, at: history[place].at })
        };
        self.log.entries.iter().filter_map(told).collect()
    }

    /// Whoever asks after an answer was there is told no less.
    fn check_never_falls(
        &self,
        what: &str,
        invariant: Invariant,
        told: &[ReportedOffset],
    ) -> Result<(), Violation> {
        let highest = highest_so_far(told);
        // With its records a new leader tells what it knows to be committed, which may be behind; asked
        // for the end it waits until it knows (KIP-207). A former leader that is cut off knows of nothing
        // newer.
        let may_fall = |told: &&ReportedOffset| match self.tables.what(told.place) {
            HistoryEvent::Read { .. } => {
                self.rules.leaders_change || self.rules.excuses.contains(&Excuse::FollowerReads)
            }
            HistoryEvent::Listed { .. } => self.rules.excuses.contains(&Excuse::CutOff),
            _ => false,
        };
        for later in told.iter().filter(|told| !may_fall(told)) {
            let Some(before) = last_before(told, &highest, later.asked) else { continue };
            if later.offset < before.offset {
                let evidence = format!(
                    "{what} falls from {} to {}:\n{}\n{}",
                    before.offset,
                    later.offset,
                    self.tables.describe_entry(before.place),
                    self.tables.describe_entry(later.place)
                );
                return self.fail(invariant, evidence);
            }
        }
        Ok(())
    }

    /// Nothing is served below a start that was told before.
    fn check_deleted_stays_deleted(&self, starts: &[ReportedOffset]) -> Result<(), Violation> {
        let highest = highest_so_far(starts);
        for &place in &self.log.entries {
            let HistoryEvent::Read { base, asked, last, .. } = *self.tables.what(place) else {
                continue;
            };
            // A follower hears of the new start with its next fetch.
            let lagging = [Excuse::CutOff, Excuse::FollowerReads];
            if !last && lagging.iter().any(|excuse| self.rules.excuses.contains(excuse)) {
                continue;
            }
            let Some(start) = last_before(starts, &highest, asked) else { continue };
            if base < start.offset {
                let evidence = format!(
                    "offset {base} is served after it was deleted:\n{}\n{}",
                    self.tables.describe_entry(start.place),
                    self.tables.describe_entry(place)
                );
                return self.fail(RetentionFollowsRules, evidence);
            }
        }
        Ok(())
    }

    /// Old records go by retention, or because somebody asked for it.
    fn check_deletions_have_reason(&self, starts: &[ReportedOffset]) -> Result<(), Violation> {
        let Some(farthest) = starts.iter().max_by_key(|told| told.offset) else { return Ok(()) };
        let expected = self.tables.expected(self.log);
        if farthest.offset == 0 || expected.is_some_and(|expected| expected.retention) {
            return Ok(());
        }
        let name = history::topic_name(self.log.topic);
        let asked_so_far = |entry: &Entry| match &entry.what {
            HistoryEvent::Ask {
                operation: Operation::DeleteRecords { name: of, partition, before },
                ..
            } => {
                (of, *partition) == (&name.to_string(), self.log.partition)
                    && (*before == -1 || *before >= farthest.offset)
            }
            _ => false,
        };
        if self.tables.history[..farthest.place].iter().any(asked_so_far) {
            return Ok(());
        }
        let evidence = format!(
            "the log starts at {} without a reason: nobody asked for that, and it has no \
             retention:\n{}",
            farthest.offset,
            self.tables.describe_entry(farthest.place)
        );
        self.fail(Invariant::AcknowledgedNeverLost, evidence)
    }

    fn check_reads_below_high_watermark(&self) -> Result<(), Violation> {
        for &place in &self.log.entries {
            let HistoryEvent::Read { base, ref records, high_watermark, .. } =
                *self.tables.what(place)
            else {
                continue;
            };
            if base + records.len() as i64 > high_watermark {
                let evidence = format!(
                    "records are served above the high watermark:\n{}",
                    self.tables.describe_entry(place)
                );
                return self.fail(OnlySentIsRead, evidence);
            }
        }
        Ok(())
    }

    /// Nobody is sent away from an offset that is there.
    fn check_out_of_range(&self, ends: &[ReportedOffset]) -> Result<(), Violation> {
        let highest = highest_so_far(ends);
        let Some(start) = self.tables.deleted_below(self.log) else { return Ok(()) };
        if self.rules.excuses.contains(&Excuse::CutOff) {
            // A former leader that is cut off has less than the next one.
            return Ok(());
        }
        for &place in &self.log.entries {
            let HistoryEvent::OutOfRange { offset: at, asked, .. } = *self.tables.what(place)
            else {
                continue;
            };
            let reached = last_before(ends, &highest, asked).map_or(0, |told| told.offset);
            if (start..=reached).contains(&at) {
                let evidence = format!(
                    "offset {at} is said to be out of range, of a log that had reached {reached} \
                     and still starts at {start}:\n{}",
                    self.tables.describe_entry(place)
                );
                return self.fail(RetentionFollowsRules, evidence);
            }
        }
        Ok(())
    }

    /// A position moves on from record to record.
    fn check_consumer_sessions(&self) -> Result<(), Violation> {
        let mut positions: BTreeMap<(&str, u64), i64> = BTreeMap::new();
        for &place in &self.log.entries {
            let process = self.tables.history[place].process.as_str();
            match *self.tables.what(place) {
                HistoryEvent::Position { session, offset, .. } => {
                    positions.insert((process, session), offset);
                }
                HistoryEvent::Read { session, base, ref records, .. } => {
                    let next = base + records.len() as i64;
                    if let Some(at) = positions.insert((process, session), next)
                        && at != base
                    {
                        let evidence = format!(
                            "a consumer at {at} is given {base} as the next offset:\n{}",
                            self.tables.describe_entry(place)
                        );
                        return self.fail(OffsetsContiguous, evidence);
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// For each answer the index of the highest up to it.
fn highest_so_far(told: &[ReportedOffset]) -> Vec<usize> {
    let mut highest = 0;
    let of = |i: usize| {
        if told[i].offset > told[highest].offset {
            highest = i;
        }
        highest
    };
    (0..told.len()).map(of).collect()
}

/// The highest answer that was there before `asked`.
fn last_before(told: &[ReportedOffset], highest: &[usize], asked: u64) -> Option<ReportedOffset> {
    let answered = told.partition_point(|told| told.at < asked);
    answered.checked_sub(1).map(|last| told[highest[last]])
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, TOPIC};
    use super::*;

    fn sent() -> HistoryBuilder {
        sent_to(HistoryBuilder::new())
    }

    fn sent_to(story: HistoryBuilder) -> HistoryBuilder {
        story.send(0, &[1, 2, 3]).acknowledged(0, 0)
    }

    fn deletable() -> HistoryBuilder {
        sent_to(HistoryBuilder::expecting(|expected| expected.records_deleted = true))
    }

    fn delete(story: HistoryBuilder, before: i64) -> HistoryBuilder {
        let name = "t".to_string();
        story.ask("a", Operation::DeleteRecords { name, partition: 0, before })
    }

    #[test]
    fn a_high_watermark_that_falls_is_found() {
        let read = |high| {
            move |what: &mut HistoryEvent| {
                if let HistoryEvent::Read { high_watermark, .. } = what {
                    *high_watermark = high;
                }
            }
        };
        sent().read_as("c", 0, &[1], read(3)).listed(-1, Some(3), None).log(&[1, 2, 3]).passes();
        let fallen = sent().read_as("c", 0, &[1], read(3)).listed(-1, Some(2), None);
        fallen.log(&[1, 2, 3]).breaks(HighWatermarkNeverFalls);
        let of_another = sent().listed(-1, Some(3), None).read_as("d", 0, &[1], read(2));
        of_another.log(&[1, 2, 3]).breaks(HighWatermarkNeverFalls);
        sent().listed(-1, Some(4), None).log(&[1, 2, 3]).breaks(HighWatermarkNeverFalls);
    }

    #[test]
    fn a_leader_that_is_cut_off_tells_of_an_old_end_and_an_old_start() {
        let old_end = || sent().listed(-1, Some(3), None).listed(-1, Some(2), None);
        old_end().log(&[1, 2, 3]).breaks(HighWatermarkNeverFalls);
        old_end().with_excuse(Excuse::CutOff).log(&[1, 2, 3]).passes();
        let lost = sent().listed(-1, Some(4), None).with_excuse(Excuse::CutOff);
        lost.log(&[1, 2, 3]).breaks(HighWatermarkNeverFalls);
        let old_start = || delete(deletable(), 2).listed(-2, Some(2), None).read(1, &[2]);
        old_start().log_from(2, &[3]).breaks(RetentionFollowsRules);
        old_start().with_excuse(Excuse::CutOff).log_from(2, &[3]).passes();
        let back = old_start().with_excuse(Excuse::CutOff);
        back.log(&[1, 2, 3]).breaks(RetentionFollowsRules);
    }

    #[test]
    fn answers_to_questions_that_overlap_may_cross() {
        let slow = |what: &mut HistoryEvent| {
            if let HistoryEvent::Read { asked, .. } = what {
                *asked = 0;
            }
        };
        sent().listed(-1, Some(3), None).read_as("d", 0, &[1], slow).log(&[1, 2, 3]).passes();
    }

    #[test]
    fn records_above_the_high_watermark_are_found() {
        let early = |what: &mut HistoryEvent| {
            if let HistoryEvent::Read { high_watermark, .. } = what {
                *high_watermark = 2;
            }
        };
        let above = || sent().read_as("c", 0, &[1, 2, 3], early).log(&[1, 2, 3]);
        above().breaks(OnlySentIsRead);
        above().with_excuse(Excuse::WatermarkBehind).passes();
    }

    #[test]
    fn a_start_moves_only_for_a_reason() {
        delete(deletable(), 2).log_from(2, &[3]).passes();
        delete(deletable(), -1).log_from(3, &[]).passes();
        delete(deletable(), 1).log_from(2, &[3]).breaks(Invariant::AcknowledgedNeverLost);
        deletable().log_from(2, &[3]).breaks(Invariant::AcknowledgedNeverLost);
        let late = deletable().listed(-2, Some(1), None);
        delete(late, 1).log_from(1, &[2, 3]).passes();
        let retained = HistoryBuilder::expecting(|expected| expected.retention = true);
        sent_to(retained).log_from(2, &[3]).passes();
    }

    #[test]
    fn a_start_that_falls_is_found() {
        let fallen = || delete(deletable(), 2).listed(-2, Some(2), None).listed(-2, Some(0), None);
        fallen().log_from(2, &[3]).breaks(RetentionFollowsRules);
        let excused = fallen().with_excuse(Excuse::StartForgotten);
        let (topic, partition, session) = (TOPIC.to_string(), 0, 7);
        let away =
            HistoryEvent::OutOfRange { topic, partition, session, offset: 1, asked: u64::MAX };
        excused.add("c", away).log(&[1, 2, 3]).passes();
    }

    #[test]
    fn deleted_records_that_are_served_are_found() {
        let deleted = || delete(deletable(), 2).listed(-2, Some(2), None);
        deleted().read(1, &[2, 3]).log_from(2, &[3]).breaks(RetentionFollowsRules);
        deleted().read(2, &[3]).log_from(2, &[3]).passes();
        deleted().log(&[1, 2, 3]).breaks(RetentionFollowsRules);
    }

    #[test]
    fn an_offset_that_is_there_is_never_out_of_range() {
        let (topic, partition, session) = (TOPIC.to_string(), 0, 7);
        let away = |offset, asked| HistoryEvent::OutOfRange {
            topic: topic.clone(),
            partition,
            session,
            offset,
            asked,
        };
        let story = || sent().listed(-1, Some(3), None);
        story().add("c", away(1, u64::MAX)).log(&[1, 2, 3]).breaks(RetentionFollowsRules);
        story().add("c", away(3, u64::MAX)).log(&[1, 2, 3]).breaks(RetentionFollowsRules);
        story().add("c", away(4, u64::MAX)).log(&[1, 2, 3]).passes();
        story().add("c", away(3, 0)).log(&[1, 2, 3]).passes();
        delete(deletable(), 2).add("c", away(1, u64::MAX)).log_from(2, &[3]).passes();
    }

    #[test]
    fn a_consumer_that_misses_a_record_is_found() {
        let first = |what: &mut HistoryEvent| {
            if let HistoryEvent::Read { session, .. } = what {
                *session = 7;
            }
        };
        let position = HistoryEvent::Position {
            topic: TOPIC.to_string(),
            partition: 0,
            session: 7,
            offset: 0,
        };
        let at_start = || sent().add("c", position.clone()).read_as("c", 0, &[1], first);
        at_start().read_as("c", 1, &[2, 3], first).log(&[1, 2, 3]).passes();
        at_start().read_as("c", 2, &[3], first).log(&[1, 2, 3]).breaks(OffsetsContiguous);
        at_start().read_as("c", 0, &[1], first).log(&[1, 2, 3]).breaks(OffsetsContiguous);
        sent()
            .add("c", position)
            .read_as("c", 1, &[2], first)
            .log(&[1, 2, 3])
            .breaks(OffsetsContiguous);
    }
}
