//! A history, sorted by what it speaks of: logs, batches, records.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::types::cold::ColdCollect;
use ottla_sim_invariants::Invariant::AcknowledgedNeverLost;
use ottla_sim_invariants::Violation;
use ottla_sim_invariants::causes::{Causes, LogName, Standing};
use ottla_sim_world::history::{self, Entry, Expected, HistoryEvent, Sequence};

use super::Conditions;

/// A place is an index into the history; the entries stand in the order of real time.
pub struct HistoryIndex<'a> {
    pub history: &'a [Entry],
    pub logs: Vec<Log<'a>>,
    /// In the order in which they were handed over.
    pub batches: Vec<Batch<'a>>,
    pub causes: Causes,
    expected: BTreeMap<&'a str, &'a Expected>,
    existing_topics: Option<BTreeSet<&'a str>>,
    log_of: BTreeMap<(&'a str, u32), usize>,
    batch_of: BTreeMap<(&'a str, u64), usize>,
    /// Each record's batch and its index there, sorted by record.
    batch_of_record: Vec<(u64, u32, u32)>,
}

/// One partition of one incarnation of a topic.
pub struct Log<'a> {
    pub topic: &'a str,
    pub partition: u32,
    /// Of what consumers were told of it.
    pub entries: Vec<usize>,
    pub batches: Vec<usize>,
    /// What the last reading found it to hold.
    pub bounds: Option<(i64, i64)>,
    /// Records that were read, and those of them that the last reading gave.
    pub read: u64,
    pub read_last: u64,
    pub ends: Highest,
}

/// One bound of a log as somebody was told it.
#[derive(Clone, Copy)]
pub struct ReportedOffset {
    pub offset: i64,
    pub place: usize,
    /// When the question was begun.
    pub asked: u64,
    /// When the answer was there.
    pub at: u64,
}

/// The answers that were higher than all before them.
#[derive(Default)]
pub struct Highest(Vec<ReportedOffset>);

pub struct Batch<'a> {
    pub process: &'a str,
    pub number: u64,
    pub log: usize,
    pub records: &'a [u64],
    pub times: &'a [i64],
    pub acks: i16,
    /// The log may hold it only once.
    pub at_most_once: bool,
    pub ordered: bool,
    pub sequence: Option<Sequence>,
    pub bytes: u32,
    /// Where it was handed over, and where its fate was told.
    pub sent_at: usize,
    pub resolved: Option<usize>,
    /// 0 where that is not known.
    pub attempts: u32,
    pub outcome: BatchOutcome,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchOutcome {
    Acknowledged { base: Option<i64>, append_ms: Option<i64> },
    Refused { code: i16 },
    Unknown,
}

impl<'a> HistoryIndex<'a> {
    pub fn build(history: &'a [Entry]) -> Result<HistoryIndex<'a>, Violation> {
        let tables = HistoryIndex::build_so_far(history);
        tables.check_everything_read()?;
        Ok(tables)
    }

    /// For a history that may lack its last reading.
    pub fn build_so_far(history: &'a [Entry]) -> HistoryIndex<'a> {
        let mut tables = HistoryIndex {
            history,
            logs: vec![],
            batches: vec![],
            causes: Causes::default(),
            expected: BTreeMap::new(),
            existing_topics: None,
            log_of: BTreeMap::new(),
            batch_of: BTreeMap::new(),
            batch_of_record: vec![],
        };
        for (place, entry) in history.iter().enumerate() {
            tables.add(place, &entry.process, &entry.what);
            tables.causes.observe(entry);
        }
        for log in &mut tables.logs {
            let ends = log.entries.iter().filter_map(|&place| ReportedOffset::end(history, place));
            ends.for_each(|end| log.ends.add(end));
        }
        tables.batch_of_record.sort_unstable();
        tables
    }

    fn add(&mut self, place: usize, process: &'a str, what: &'a HistoryEvent) {
        match what {
            HistoryEvent::Expect { name, expected } => {
                self.expected.insert(name, expected);
            }
            HistoryEvent::Produce { .. } => self.add_batch(place, process, what),
            HistoryEvent::Produced { batch, base, append_ms, attempts } => {
                let fate = BatchOutcome::Acknowledged { base: *base, append_ms: *append_ms };
                self.resolve(place, process, *batch, fate, *attempts);
            }
            HistoryEvent::Refused { batch, code, attempts } => {
                self.resolve(
                    place,
                    process,
                    *batch,
                    BatchOutcome::Refused { code: *code },
                    *attempts,
                );
            }
            HistoryEvent::Unknown { batch, attempts, .. } => {
                self.resolve(place, process, *batch, BatchOutcome::Unknown, *attempts);
            }
            HistoryEvent::Read { topic, partition, records, last, .. } => {
                let log = self.add_to_log(place, topic, *partition);
                log.read += records.len() as u64;
                log.read_last += if *last { records.len() as u64 } else { 0 };
            }
            HistoryEvent::Position { topic, partition, .. }
            | HistoryEvent::OutOfRange { topic, partition, .. }
            | HistoryEvent::Listed { topic, partition, .. } => {
                self.add_to_log(place, topic, *partition);
            }
            HistoryEvent::Bounds { topic, partition, start, end } => {
                self.add_to_log(place, topic, *partition).bounds = Some((*start, *end));
            }
            HistoryEvent::Standing { topics } => {
                self.existing_topics = Some(topics.iter().map(String::as_str).cold_collect());
            }
            _ => {}
        }
    }

    fn add_to_log(&mut self, place: usize, topic: &'a str, partition: u32) -> &mut Log<'a> {
        let log = self.log(topic, partition);
        self.logs[log].entries.push(place);
        &mut self.logs[log]
    }

    fn log(&mut self, topic: &'a str, partition: u32) -> usize {
        *self.log_of.entry((topic, partition)).or_insert_with(|| {
            let (places, batches) = (vec![], vec![]);
            let (bounds, read, read_last) = (None, 0, 0);
            self.logs.push(Log {
                topic,
                partition,
                entries: places,
                batches,
                bounds,
                read,
                read_last,
                ends: Highest::default(),
            });
            self.logs.len() - 1
        })
    }

    fn add_batch(&mut self, place: usize, process: &'a str, what: &'a HistoryEvent) {
        let HistoryEvent::Produce { topic, partition, batch, records, .. } = what else { return };
        let HistoryEvent::Produce { times, acks, once, ordered, sequence, bytes, .. } = what else {
            return;
        };
        let (log, index) = (self.log(topic, *partition), self.batches.len());
        self.logs[log].batches.push(index);
        self.batch_of.insert((process, *batch), index);
        let sender = |(i, record): (usize, &u64)| (*record, index as u32, i as u32);
        self.batch_of_record.extend(records.iter().enumerate().map(sender));
        self.batches.push(Batch {
            process,
            number: *batch,
            log,
            records,
            times,
            acks: *acks,
            at_most_once: *once,
            ordered: *ordered,
            sequence: *sequence,
            bytes: *bytes,
            sent_at: place,
            resolved: None,
            attempts: 0,
            outcome: BatchOutcome::Unknown,
        });
    }

    fn resolve(
        &mut self,
        place: usize,
        process: &'a str,
        number: u64,
        fate: BatchOutcome,
        attempts: u32,
    ) {
        if let Some(&index) = self.batch_of.get(&(process, number)) {
            let batch = &mut self.batches[index];
            (batch.resolved, batch.outcome, batch.attempts) = (Some(place), fate, attempts);
        }
    }

    /// What stands at the end must have been looked at, and what does not must have been deleted.
    fn check_everything_read(&self) -> Result<(), Violation> {
        for log in self.logs.iter().filter(|log| log.bounds.is_none()) {
            let evidence = match (&self.existing_topics, self.expected(log)) {
                (Some(standing), _) if standing.contains(log.topic) => {
                    format!("{log} stands and was never read to its end")
                }
                (_, Some(expected)) if expected.deleted => continue,
                _ => format!("{log} was never read to its end, and nobody deletes it"),
            };
            return Err(Violation::new(AcknowledgedNeverLost, evidence));
        }
        Ok(())
    }

    /// From here on a log holds all that it ever held: as far as its start ever moved. None where
    /// nobody knows.
    pub fn deleted_below(&self, log: &Log) -> Option<i64> {
        let told = |&place: &usize| match *self.what(place) {
            HistoryEvent::Listed { timestamp: -2, offset, .. } => offset,
            HistoryEvent::Bounds { start, .. } => Some(start),
            _ => None,
        };
        let farthest = log.entries.iter().filter_map(told).fold(self.first_offset(log), i64::max);
        let expected = self.expected(log);
        let stays = expected.is_some_and(|it| !it.retention && !it.records_deleted);
        (log.bounds.is_some() || stays).then_some(farthest)
    }

    /// What the node that gave this answer was for the log, since it was `asked`.
    pub fn standing(&self, log: &Log, place: usize, asked: u64) -> Standing {
        let Entry { at, node, .. } = self.history[place];
        self.causes.standing(node, log.name(), asked..=at)
    }

    /// Whether only its leader had a batch with acks=1 when that lost its power or its place. If it is sent once
    /// more it may be stored elsewhere.
    pub fn may_be_lost(&self, batch: &Batch, rules: &Conditions) -> bool {
        if batch.acks != 1 {
            return false;
        }
        let log = &self.logs[batch.log];
        let sent = self.history[batch.sent_at].at;
        let has_handover = |until| self.causes.has_handover(log.name(), sent..=until);

        let committed = match batch.outcome {
            BatchOutcome::Acknowledged { base: Some(base), .. } if self.causes.are_known() => {
                log.ends.first_from(base + batch.records.len() as i64)
            }
            _ => None,
        };
        let acknowledged = self.history[batch.resolved.unwrap_or(batch.sent_at)].at;
        let is_safe = committed.is_some_and(|end| !has_handover(end.at.max(acknowledged)));
        let has_cause = rules.power_failed || !rules.replicas_keep_up && has_handover(u64::MAX);
        rules.leaders_change || has_cause && !is_safe
    }

    pub fn find_batch(&self, process: &str, number: u64) -> Option<&Batch<'a>> {
        self.batch_of.get(&(process, number)).map(|&index| &self.batches[index])
    }

    /// The batch in which a record was sent, and its index there.
    pub fn sender_of(&self, record: u64) -> Option<(usize, usize)> {
        let at = self.batch_of_record.partition_point(|(other, ..)| *other < record);
        let (other, batch, index) = *self.batch_of_record.get(at)?;
        (other == record).then_some((batch as usize, index as usize))
    }

    pub fn expected(&self, log: &Log) -> Option<&'a Expected> {
        self.expected_of(history::topic_name(log.topic))
    }

    /// The offset at which the log has started.
    pub fn first_offset(&self, log: &Log) -> i64 {
        self.expected(log).map_or(0, |expected| expected.first_offset)
    }

    pub fn expected_of(&self, name: &str) -> Option<&'a Expected> {
        self.expected.get(name).copied()
    }

    pub fn topics_are_deleted(&self) -> bool {
        self.expected.values().any(|expected| expected.deleted)
    }

    pub fn what(&self, place: usize) -> &'a HistoryEvent {
        &self.history[place].what
    }

    /// An entry, as evidence.
    pub fn describe_entry(&self, place: usize) -> String {
        let Entry { at, process, node, what } = &self.history[place];
        let what = match what {
            HistoryEvent::Read { base, records, high_watermark, .. } => format!(
                "read {} records from {base} on, high watermark {high_watermark}",
                records.len()
            ),
            other => format!("{other:?}"),
        };
        let from = node.map_or(String::new(), |id| format!(", from NodeId({id})"));
        format!("at {:.6} s {process}{from}: {what}", *at as f64 / 1e9)
    }
}

impl Log<'_> {
    pub fn name(&self) -> LogName<'_> {
        (self.topic, self.partition)
    }
}

impl ReportedOffset {
    pub fn start(history: &[Entry], place: usize) -> Option<ReportedOffset> {
        let (offset, asked) = match history[place].what {
            HistoryEvent::Listed { timestamp: -2, offset, asked, .. } => (offset?, asked),
            // Asked for before the last reading, told behind it.
            HistoryEvent::Bounds { start, .. } => (start, 0),
            _ => return None,
        };
        Some(ReportedOffset { offset, place, asked, at: history[place].at })
    }

    pub fn end(history: &[Entry], place: usize) -> Option<ReportedOffset> {
        let at = history[place].at;
        let (offset, asked) = match history[place].what {
            HistoryEvent::Read { high_watermark, asked, .. } => (high_watermark, asked),
            HistoryEvent::Listed { timestamp: -1, offset, asked, .. } => (offset?, asked),
            HistoryEvent::Bounds { end, .. } => (end, at),
            _ => return None,
        };
        Some(ReportedOffset { offset, place, asked, at })
    }
}

impl Highest {
    /// In the order of the history.
    pub fn add(&mut self, told: ReportedOffset) {
        if self.0.last().is_none_or(|highest| highest.offset < told.offset) {
            self.0.push(told);
        }
    }

    /// The highest answer that was there before `asked`.
    pub fn before(&self, asked: u64) -> Option<ReportedOffset> {
        self.0[..self.0.partition_point(|told| told.at < asked)].last().copied()
    }

    /// The first answer of at least `offset`.
    fn first_from(&self, offset: i64) -> Option<ReportedOffset> {
        self.0.get(self.0.partition_point(|told| told.offset < offset)).copied()
    }
}

impl std::fmt::Display for Log<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}-{}", self.topic, self.partition)
    }
}

impl std::fmt::Display for Batch<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "batch {} of {}", self.number, self.process)
    }
}
