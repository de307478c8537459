//! Histories made by hand, for the tests of the checkers. They speak of one partition of `t#1`.

use ottla_sim_invariants::Invariant;
use ottla_sim_world::history::{Answer, Entry, Expected, HistoryEvent, Operation, Sequence};

use super::{Conditions, Excuse, Summary, check, check_so_far};

pub const TOPIC: &str = "t#1";

pub struct HistoryBuilder {
    entries: Vec<Entry>,
    rules: Conditions,
    ops: u64,
    metadata_end: i64,
}

/// How a batch differs from the usual one: idempotent, with acks=all.
pub struct Sent {
    pub acks: i16,
    pub once: bool,
    pub ordered: bool,
    pub bytes: u32,
    pub times: Vec<i64>,
    pub sequence: Option<Sequence>,
}

impl HistoryBuilder {
    /// Nothing is deleted, and the broker gives no times.
    pub fn new() -> HistoryBuilder {
        HistoryBuilder::expecting(|_| {})
    }

    pub fn expecting(change: impl FnOnce(&mut Expected)) -> HistoryBuilder {
        let mut expected = Expected {
            retention: false,
            records_deleted: false,
            deleted: false,
            append_time: false,
            batch_bytes_taken: 1000,
            batch_bytes_max: 2000,
            producers_expire: false,
            first_offset: 0,
        };
        change(&mut expected);
        let story = HistoryBuilder {
            entries: vec![],
            rules: Conditions::default(),
            ops: 0,
            metadata_end: 0,
        };
        story.add("run", HistoryEvent::Expect { name: "t".to_string(), expected })
    }

    pub fn with_conditions(mut self, change: impl FnOnce(&mut Conditions)) -> HistoryBuilder {
        change(&mut self.rules);
        self
    }

    pub fn with_excuse(self, excuse: Excuse) -> HistoryBuilder {
        self.with_conditions(|rules| _ = rules.excuses.insert(excuse))
    }

    /// One second after what was told before it.
    pub fn add(mut self, process: &str, what: HistoryEvent) -> HistoryBuilder {
        let (at, process) = (self.now(), process.to_string());
        self.entries.push(Entry { at, process, node: None, what });
        self
    }

    /// This node gave the last answer.
    pub fn by(mut self, node: i32) -> HistoryBuilder {
        self.entries.last_mut().expect("there is an answer").node = Some(node);
        self
    }

    pub fn cause(self, what: HistoryEvent, node: i32) -> HistoryBuilder {
        self.add("cluster", what).by(node)
    }

    pub fn commit(mut self) -> HistoryBuilder {
        self.metadata_end += 1;
        let end = self.metadata_end;
        self.add("cluster", HistoryEvent::Committed { end })
    }

    /// The node learns all that is committed.
    pub fn publish(self, node: i32) -> HistoryBuilder {
        let end = self.metadata_end;
        self.cause(HistoryEvent::Published { end }, node)
    }

    /// No node knows of it yet.
    pub fn elect(self, leader: i32) -> HistoryBuilder {
        let story = self.commit();
        let end = story.metadata_end;
        story.cause(HistoryEvent::Elected { topic: TOPIC.to_string(), partition: 0, end }, leader)
    }

    /// The nodes 1 and 2 both know of it.
    pub fn led_by(self, leader: i32) -> HistoryBuilder {
        self.elect(leader).publish(1).publish(2)
    }

    pub fn restart(self, node: i32) -> HistoryBuilder {
        self.cause(HistoryEvent::Started, node)
    }

    pub fn now(&self) -> u64 {
        1_000_000_000 * (self.entries.len() as u64 + 1)
    }

    pub fn send(self, batch: u64, records: &[u64]) -> HistoryBuilder {
        self.send_as("p", batch, records, |_| {})
    }

    pub fn send_as(
        self,
        process: &str,
        batch: u64,
        records: &[u64],
        change: impl FnOnce(&mut Sent),
    ) -> HistoryBuilder {
        let times = records.iter().map(|record| *record as i64).collect();
        let mut sent =
            Sent { acks: -1, once: true, ordered: true, bytes: 100, times, sequence: None };
        change(&mut sent);
        let Sent { acks, once, ordered, bytes, times, sequence } = sent;
        let what = HistoryEvent::Produce {
            topic: TOPIC.to_string(),
            partition: 0,
            batch,
            records: records.to_vec(),
            times,
            acks,
            idempotent: once,
            once,
            ordered,
            sequence,
            bytes,
        };
        self.add(process, what)
    }

    pub fn acknowledged(self, batch: u64, base: i64) -> HistoryBuilder {
        self.acknowledged_to("p", batch, base)
    }

    pub fn acknowledged_to(self, process: &str, batch: u64, base: i64) -> HistoryBuilder {
        let (base, append_ms, attempts) = (Some(base), None, 1);
        self.add(process, HistoryEvent::Produced { batch, base, append_ms, attempts })
    }

    pub fn read(self, base: i64, records: &[u64]) -> HistoryBuilder {
        self.read_as("c", base, records, |_| {})
    }

    pub fn read_as(
        self,
        process: &str,
        base: i64,
        records: &[u64],
        change: impl FnOnce(&mut HistoryEvent),
    ) -> HistoryBuilder {
        let mut what = HistoryEvent::Read {
            topic: TOPIC.to_string(),
            partition: 0,
            // A position of its own, so that readings go on where they like.
            session: self.entries.len() as u64,
            base,
            records: records.to_vec(),
            append_ms: None,
            high_watermark: base + records.len() as i64,
            asked: self.now(),
            last: process == "last",
        };
        change(&mut what);
        self.add(process, what)
    }

    /// An answer of ListOffsets that was asked for just before.
    pub fn listed(
        self,
        timestamp: i64,
        offset: Option<i64>,
        found_ms: Option<i64>,
    ) -> HistoryBuilder {
        let (topic, asked) = (TOPIC.to_string(), self.now());
        let what = HistoryEvent::Listed {
            topic,
            partition: 0,
            timestamp,
            offset,
            found_ms,
            asked,
            is_volatile: false,
        };
        self.add("c", what)
    }

    /// A start that the manifest of a tiered log does not have yet.
    pub fn listed_volatile_start(self, start: i64) -> HistoryBuilder {
        let what = HistoryEvent::Listed {
            topic: TOPIC.to_string(),
            partition: 0,
            timestamp: -2,
            offset: Some(start),
            found_ms: None,
            asked: self.now(),
            is_volatile: true,
        };
        self.add("c", what)
    }

    /// The last reading, of all that there is.
    pub fn log(self, records: &[u64]) -> HistoryBuilder {
        self.log_from(0, records)
    }

    pub fn log_from(self, start: i64, records: &[u64]) -> HistoryBuilder {
        let (topic, end) = (TOPIC.to_string(), start + records.len() as i64);
        self.read_as("last", start, records, |_| {})
            .add("last", HistoryEvent::Bounds { topic, partition: 0, start, end })
            .add("last", HistoryEvent::Standing { topics: vec![TOPIC.to_string()] })
    }

    pub fn ask(mut self, process: &str, operation: Operation) -> HistoryBuilder {
        self.ops += 1;
        let op = self.ops;
        self.add(process, HistoryEvent::Ask { op, operation })
    }

    /// The answer to what was asked last.
    pub fn answer(self, process: &str, answer: Answer) -> HistoryBuilder {
        let op = self.ops;
        self.add(process, HistoryEvent::Answered { op, answer })
    }

    /// The answer to what was asked as the `op`th, from 1.
    pub fn answer_to(self, op: u64, process: &str, answer: Answer) -> HistoryBuilder {
        self.add(process, HistoryEvent::Answered { op, answer })
    }

    pub fn denied(self, process: &str, code: i16) -> HistoryBuilder {
        let op = self.ops;
        self.add(process, HistoryEvent::Denied { op, code })
    }

    pub fn verdict(&self) -> Result<Summary, Invariant> {
        check(&self.entries, &self.rules).map_err(|violation| violation.invariant)
    }

    /// What a run would have been stopped for, at any moment before its last reading.
    pub fn first_early_violation(&self) -> Option<Invariant> {
        let is_early = |entry: &&Entry| {
            !matches!(
                entry.what,
                HistoryEvent::Read { last: true, .. } | HistoryEvent::Bounds { .. }
            )
        };
        let mut ends = 0..=self.entries.iter().take_while(is_early).count();

        let violation = ends.find_map(|end| check_so_far(&self.entries[..end], &self.rules).err());
        violation.map(|violation| violation.invariant)
    }

    pub fn passes(&self) -> Summary {
        assert_eq!(self.first_early_violation(), None, "each part of a sound history is sound");

        match check(&self.entries, &self.rules) {
            Ok(summary) => summary,
            Err(violation) => panic!("{}: {}", violation.invariant, violation.evidence),
        }
    }

    pub fn breaks(&self, invariant: Invariant) {
        assert_eq!(self.verdict(), Err(invariant));
    }
}
