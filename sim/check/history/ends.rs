//! Where a log starts and ends, as consumers are told: neither goes back, the start only moves for
//! a reason, and a consumer misses nothing in between.

use std::collections::BTreeMap;

use ottla_sim_invariants::Invariant::{
    HighWatermarkNeverFalls, OffsetsContiguous, OnlySentIsRead, RetentionFollowsRules,
};
use ottla_sim_invariants::cases::{Cases, Rule};
use ottla_sim_invariants::causes::Standing;
use ottla_sim_invariants::{Invariant, Violation};
use ottla_sim_world::history::{self, Entry, HistoryEvent, Operation};

use super::history_index::{Highest, HistoryIndex, Log, ReportedOffset};
use super::{Conditions, Excuse};

pub fn check(
    tables: &HistoryIndex,
    rules: &Conditions,
    index: usize,
    cases: &mut Cases,
) -> Result<(), Violation> {
    let log = &tables.logs[index];
    let starts = log.entries.iter().filter_map(|&at| ReportedOffset::start(tables.history, at));
    let starts: Vec<ReportedOffset> = starts.collect();

    let mut checker = EndChecker { tables, log, rules, cases };
    checker.check_end_never_falls()?;
    if !rules.excuses.contains(&Excuse::StartForgotten) {
        checker.check_start_never_falls()?;
    }
    checker.check_deletions_have_reason(&starts)?;
    if !rules.excuses.contains(&Excuse::WatermarkBehind) {
        checker.check_reads_below_high_watermark()?;
    }
    checker.check_out_of_range(&starts)?;
    checker.check_consumer_sessions()
}

struct EndChecker<'a> {
    tables: &'a HistoryIndex<'a>,
    log: &'a Log<'a>,
    rules: &'a Conditions,
    cases: &'a mut Cases,
}

impl EndChecker<'_> {
    fn fail(&self, invariant: Invariant, evidence: String) -> Result<(), Violation> {
        Err(Violation::new(invariant, format!("{}: {evidence}", self.log)))
    }

    /// A former leader knows of nothing that the next one has done.
    fn is_outdated(&self, place: usize, asked: u64) -> bool {
        self.rules.excuses.contains(&Excuse::CutOff)
            || self.tables.standing(self.log, place, asked) == Standing::Outdated
    }

    /// The term of the leader that gave this answer. `None`: it may be of a follower, or of any leader.
    fn term(&self, place: usize, asked: u64) -> Option<u64> {
        let may_be_nearby = self.rules.excuses.contains(&Excuse::FollowerReads)
            && matches!(self.tables.what(place), HistoryEvent::Read { last: false, .. });
        match self.tables.standing(self.log, place, asked) {
            _ if self.rules.leaders_change || may_be_nearby => None,
            Standing::Leader { term } if !self.rules.replicas_keep_up => Some(term),
            Standing::Leader { .. } | Standing::Unknown => Some(0),
            Standing::Follower | Standing::Outdated => None,
        }
    }

    /// Whoever asks after an answer was there is told no less. With its records a new leader tells what it knows
    /// to be committed, which may be behind; asked for the end it waits until it knows (KIP-207).
    fn check_end_never_falls(&mut self) -> Result<(), Violation> {
        let mut terms: BTreeMap<u64, Highest> = BTreeMap::new();
        for &place in &self.log.entries {
            let Some(end) = ReportedOffset::end(self.tables.history, place) else { continue };
            let mut of_term =
                self.term(place, end.asked).map(|term| terms.entry(term).or_default());
            if let Some(of_term) = &mut of_term {
                of_term.add(end);
            }

            let (rule, earlier) = match self.tables.what(place) {
                HistoryEvent::Read { .. } => (Rule::HighWatermark, of_term.as_deref()),
                HistoryEvent::Listed { .. } => {
                    let is_current = !self.is_outdated(place, end.asked);
                    (Rule::LatestOffset, is_current.then_some(&self.log.ends))
                }
                _ => {
                    self.check_not_below(HighWatermarkNeverFalls, "the end", &self.log.ends, end)?;
                    continue;
                }
            };
            self.cases.judges(rule, earlier.is_none());
            if let Some(earlier) = earlier {
                self.check_not_below(HighWatermarkNeverFalls, "the high watermark", earlier, end)?;
            }
        }
        Ok(())
    }

    /// A leader names no lower start than before, and serves nothing below it. The next one may still have what
    /// this one deleted: each broker applies retention by itself, and hears of DeleteRecords with its next fetch.
    /// `state/deleted_records` holds the live replicas to a DeleteRecords that was answered.
    fn check_start_never_falls(&mut self) -> Result<(), Violation> {
        let may_be_cut_off = self.rules.excuses.contains(&Excuse::CutOff);
        let has_retention = self.tables.expected(self.log).is_some_and(|topic| topic.retention);
        let mut terms: BTreeMap<u64, Highest> = BTreeMap::new();
        for &place in &self.log.entries {
            let at = self.tables.history[place].at;
            let (rule, what, offset, asked) = match *self.tables.what(place) {
                HistoryEvent::Listed { timestamp: -2, offset: Some(offset), asked, .. } => {
                    (Rule::LogStart, "the start of the log", offset, asked)
                }
                HistoryEvent::Read { base, asked, last, .. } if last || !may_be_cut_off => {
                    (Rule::DeletedRecords, "the first offset that is served", base, asked)
                }
                _ => continue,
            };
            // Retention does not wait for followers, even if they keep up.
            let term = match self.tables.standing(self.log, place, asked) {
                Standing::Leader { term } if has_retention => {
                    self.term(place, asked).and(Some(term))
                }
                _ => self.term(place, asked),
            };
            self.cases.judges(rule, term.is_none());
            let Some(starts) = term.map(|term| terms.entry(term).or_default()) else { continue };

            let told = ReportedOffset { offset, place, asked, at };
            self.check_not_below(RetentionFollowsRules, what, starts, told)?;
            if matches!(self.tables.what(place), HistoryEvent::Listed { is_volatile: false, .. }) {
                starts.add(told);
            }
        }
        Ok(())
    }

    fn check_not_below(
        &self,
        invariant: Invariant,
        what: &str,
        earlier: &Highest,
        later: ReportedOffset,
    ) -> Result<(), Violation> {
        let higher = earlier.before(later.asked).filter(|before| later.offset < before.offset);
        let Some(before) = higher else { return Ok(()) };
        let evidence = format!(
            "{what} falls from {} to {}:\n{}\n{}",
            before.offset,
            later.offset,
            self.tables.describe_entry(before.place),
            self.tables.describe_entry(later.place)
        );
        self.fail(invariant, evidence)
    }

    /// Old records go by retention, or because somebody asked for it.
    fn check_deletions_have_reason(&self, starts: &[ReportedOffset]) -> Result<(), Violation> {
        let Some(farthest) = starts.iter().max_by_key(|told| told.offset) else { return Ok(()) };
        let expected = self.tables.expected(self.log);
        if farthest.offset == self.tables.first_offset(self.log)
            || expected.is_some_and(|expected| expected.retention)
        {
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
    fn check_out_of_range(&mut self, starts: &[ReportedOffset]) -> Result<(), Violation> {
        for &place in &self.log.entries {
            let HistoryEvent::OutOfRange { offset: at, asked, .. } = *self.tables.what(place)
            else {
                continue;
            };
            let start = self.start_max(place, asked, starts);
            let start = start.filter(|_| !self.is_outdated(place, asked));
            self.cases.judges(Rule::OutOfRange, start.is_none());
            let Some(start) = start else { continue };

            let reached = self.log.ends.before(asked).map_or(0, |told| told.offset);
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

    /// The node that gave this answer had all records from here on. `None`: its term ended before it told its start.
    fn start_max(&self, place: usize, asked: u64, starts: &[ReportedOffset]) -> Option<i64> {
        let expected = self.tables.expected(self.log);
        let stays = expected.is_some_and(|topic| !topic.retention && !topic.records_deleted);
        let standing = self.tables.standing(self.log, place, asked);
        if stays || standing == Standing::Unknown {
            return self.tables.deleted_below(self.log);
        }

        let answered = self.tables.history[place].at;
        let later = &starts[starts.partition_point(|start| start.place < place)..];
        let is_of_term = |start: &&ReportedOffset| {
            start.asked >= answered
                && self.tables.standing(self.log, start.place, start.asked) == standing
        };
        later.iter().find(is_of_term).map(|start| start.offset)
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

#[cfg(test)]
mod tests {
    use ottla_sim_invariants::cases::Count;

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
    fn only_a_node_that_has_missed_an_election_tells_of_an_old_end() {
        let elected = || sent().led_by(1).elect(2).publish(2).listed(-1, Some(3), None).by(2);
        let old_end = |story: HistoryBuilder, node| story.listed(-1, Some(2), None).by(node);
        let cases = old_end(elected(), 1).log(&[1, 2, 3]).passes().cases;
        assert_eq!(cases.of(Rule::LatestOffset), Count { judged: 1, excused: 1 });
        old_end(elected(), 2).log(&[1, 2, 3]).breaks(HighWatermarkNeverFalls);
        old_end(elected().publish(1), 1).log(&[1, 2, 3]).breaks(HighWatermarkNeverFalls);
        old_end(elected().led_by(1), 1).log(&[1, 2, 3]).breaks(HighWatermarkNeverFalls);
    }

    #[test]
    fn a_high_watermark_or_a_start_is_behind_only_on_a_follower_or_in_another_term() {
        let told = |timestamp| delete(deletable(), 2).led_by(1).listed(timestamp, Some(2), None);
        let read: fn(HistoryBuilder) -> HistoryBuilder = |story| story.read(0, &[1]);
        let start: fn(HistoryBuilder) -> HistoryBuilder = |story| story.listed(-2, Some(0), None);
        for (timestamp, behind, invariant) in [
            (-1, read, HighWatermarkNeverFalls),
            (-2, read, RetentionFollowsRules),
            (-2, start, RetentionFollowsRules),
        ] {
            let told = || told(timestamp).by(1);
            let ending = |story, node| behind(story).by(node).log_from(2, &[3]);
            ending(told(), 1).breaks(invariant);
            ending(told().restart(2), 1).breaks(invariant);
            ending(told(), 2).passes();
            ending(told().restart(1), 1).passes();
            ending(told().led_by(2), 2).passes();
            let in_step = told().with_conditions(|rules| rules.replicas_keep_up = true);
            ending(in_step.led_by(2), 2).breaks(invariant);
        }
    }

    #[test]
    fn only_the_next_leader_may_still_have_what_retention_has_deleted() {
        let told = || {
            let retained = HistoryBuilder::expecting(|expected| expected.retention = true);
            let in_step = sent_to(retained).with_conditions(|rules| rules.replicas_keep_up = true);
            in_step.led_by(1).listed(-2, Some(2), None).by(1)
        };
        let ending = |story: HistoryBuilder, node| {
            story.listed(-2, Some(0), None).by(node).log_from(2, &[3])
        };

        ending(told().led_by(2), 2).passes();
        ending(told(), 1).breaks(RetentionFollowsRules);
    }

    #[test]
    fn an_offset_is_out_of_range_only_for_a_former_leader_or_below_the_start_of_that_term() {
        let away = |story: HistoryBuilder| {
            let topic = TOPIC.to_string();
            let asked = story.now();
            let what =
                HistoryEvent::OutOfRange { topic, partition: 0, session: 7, offset: 1, asked };
            story.add("c", what).by(1)
        };
        let told = |story: HistoryBuilder| story.led_by(1).listed(-1, Some(3), None).by(1);
        away(told(sent())).log(&[1, 2, 3]).breaks(RetentionFollowsRules);
        away(told(sent()).elect(2)).log(&[1, 2, 3]).passes();

        let refused = || away(told(delete(deletable(), 2)));
        let start = |story: HistoryBuilder, at, node| story.listed(-2, Some(at), None).by(node);
        start(refused(), 2, 1).log_from(2, &[3]).passes();
        start(refused(), 0, 1).log_from(2, &[3]).breaks(RetentionFollowsRules);
        start(refused().led_by(2), 0, 2).log(&[1, 2, 3]).passes();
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
        let late = delete(late, 1).log_from(1, &[2, 3]);
        assert!(late.verdict().is_ok());
        assert_eq!(late.first_early_violation(), Some(Invariant::AcknowledgedNeverLost));
        let retained = HistoryBuilder::expecting(|expected| expected.retention = true);
        sent_to(retained).log_from(2, &[3]).passes();
    }

    #[test]
    fn only_a_start_that_the_store_lacks_may_fall() {
        let retained = || sent_to(HistoryBuilder::expecting(|expected| expected.retention = true));

        retained().listed_volatile_start(2).log(&[1, 2, 3]).passes();
        retained().listed(-2, Some(2), None).log(&[1, 2, 3]).breaks(RetentionFollowsRules);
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
