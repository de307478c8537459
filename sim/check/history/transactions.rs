//! What must become of transactions: all of them are there or nothing is (`TransactionsAtomic`), who reads
//! committed records sees nothing else (`OnlyCommittedIsRead`), a fenced producer has no effect
//! (`FencedProducerSilent`), and records that are copied with their offsets are copied once (`CopiedOnce`).

use std::collections::{BTreeMap, BTreeSet};

use ottla_sim_invariants::Invariant::{
    self, CopiedOnce, FencedProducerSilent, OffsetNeverChanges, OnlyCommittedIsRead,
    OnlySentIsRead, ProducerOrderKept, TransactionsAtomic,
};
use ottla_sim_invariants::Violation;
use ottla_sim_world::history::{Entry, HistoryEvent};

type Verdict = Result<(), Violation>;

/// One partition of a topic.
type Log<'a> = (&'a str, u32);

/// A place is an index into the history.
#[derive(Default)]
struct Transaction<'a> {
    process: &'a str,
    number: u64,
    producer_id: i64,
    epoch: i16,
    records: Vec<u64>,
    /// By partition, the first offset that was not copied yet.
    offsets: Vec<(u32, i64)>,
    commit_sent: Option<usize>,
    /// What the producer was told: none while it does not know.
    committed: Option<bool>,
}

/// A record that was sent.
struct Sent<'a> {
    transaction: usize,
    log: Log<'a>,
    /// Where the history says so.
    at: usize,
    copied: Option<u64>,
}

#[derive(Default)]
struct Transactions<'a> {
    all: Vec<Transaction<'a>>,
    by_number: BTreeMap<(&'a str, u64), usize>,
    records: BTreeMap<u64, Sent<'a>>,
    /// By producer id: the epochs that were given out with a transactional id, and where.
    fences: BTreeMap<i64, Vec<(i16, usize)>>,
    by_offset: BTreeMap<(Log<'a>, i64), u64>,
    /// Committed records in the last reading, by offset.
    visible: BTreeMap<Log<'a>, BTreeMap<i64, u64>>,
    /// Seen by any reader of committed records.
    seen: BTreeSet<usize>,
    /// The topic that is copied, and how far.
    offsets_committed: Option<(&'a str, &'a [(u32, i64)])>,
    was_read_last: bool,
}

pub fn check(history: &[Entry]) -> Verdict {
    let mut transactions = Transactions::default();
    for (at, entry) in history.iter().enumerate() {
        transactions.add(at, entry)?;
    }
    if transactions.was_read_last {
        transactions.check_outcomes()?;
        transactions.check_order()?;
        transactions.check_copies()?;
    }
    Ok(())
}

fn broken<T>(invariant: Invariant, evidence: String) -> Result<T, Violation> {
    Err(Violation::new(invariant, evidence))
}

impl<'a> Transactions<'a> {
    fn add(&mut self, at: usize, entry: &'a Entry) -> Verdict {
        let process = &entry.process[..];
        match &entry.what {
            HistoryEvent::Fenced { producer_id, epoch, .. } => {
                self.fences.entry(*producer_id).or_default().push((*epoch, at));
            }
            HistoryEvent::Write {
                transaction,
                producer_id,
                epoch,
                topic,
                partition,
                records,
                copied,
            } => {
                let transaction = self.transaction(process, *transaction);
                let known = &mut self.all[transaction];
                (known.producer_id, known.epoch) = (*producer_id, *epoch);
                known.records.extend(records);
                for (index, record) in records.iter().enumerate() {
                    let (log, copied) = ((&topic[..], *partition), copied.get(index).copied());
                    self.records.insert(*record, Sent { transaction, log, at, copied });
                }
            }
            HistoryEvent::CommitOffsets { transaction, offsets, .. } => {
                let transaction = self.transaction(process, *transaction);
                self.all[transaction].offsets.clone_from(offsets);
            }
            HistoryEvent::End { transaction, commits } => {
                let transaction = self.transaction(process, *transaction);
                self.all[transaction].commit_sent = commits.then_some(at);
            }
            HistoryEvent::Ended { transaction, committed } => {
                let transaction = self.transaction(process, *transaction);
                self.all[transaction].committed = *committed;
                self.check_fenced_end(transaction)?;
            }
            HistoryEvent::ReadTransactions { .. } => self.on_read(entry)?,
            HistoryEvent::OffsetsCommitted { topic, offsets } => {
                self.offsets_committed = Some((topic, offsets));
            }
            _ => {}
        }
        Ok(())
    }

    fn transaction(&mut self, process: &'a str, number: u64) -> usize {
        *self.by_number.entry((process, number)).or_insert_with(|| {
            self.all.push(Transaction {
                process,
                number,
                producer_id: -1,
                ..Transaction::default()
            });
            self.all.len() - 1
        })
    }

    /// Where somebody else was told that this producer is fenced.
    fn fenced_at(&self, producer_id: i64, epoch: i16) -> Option<usize> {
        let fences = self.fences.get(&producer_id)?;
        fences.iter().filter(|(later, _)| *later > epoch).map(|(_, at)| *at).min()
    }

    fn check_fenced_end(&self, transaction: usize) -> Verdict {
        let Transaction { producer_id, epoch, commit_sent, committed, .. } = self.all[transaction];
        let fenced_at = self.fenced_at(producer_id, epoch);
        if committed == Some(true) && fenced_at.is_some_and(|fenced| commit_sent > Some(fenced)) {
            let evidence = format!(
                "{} was committed, whose producer had been fenced before it asked for that",
                self.name(transaction)
            );
            return broken(FencedProducerSilent, evidence);
        }
        Ok(())
    }

    fn on_read(&mut self, entry: &'a Entry) -> Verdict {
        let HistoryEvent::ReadTransactions { topic, partition, committed, base, records, last } =
            &entry.what
        else {
            return Ok(());
        };
        let log = (&topic[..], *partition);
        self.was_read_last |= last;
        for (offset, record) in (*base..).zip(records) {
            let place = format!("{topic}-{partition} has record {record} at offset {offset}");
            let Some(sent) = self.records.get(record).filter(|sent| sent.log == log) else {
                return broken(OnlySentIsRead, format!("{place}, which nobody sent there"));
            };
            let before = *self.by_offset.entry((log, offset)).or_insert(*record);
            if before != *record {
                return broken(OffsetNeverChanges, format!("{place}; before it had {before}"));
            }
            let known = &self.all[sent.transaction];
            if self.fenced_at(known.producer_id, known.epoch).is_some_and(|at| at < sent.at) {
                let of = self.name(sent.transaction);
                let evidence = format!("{place}, of {of}, whose producer had been fenced before");
                return broken(FencedProducerSilent, evidence);
            }
            if !committed {
                continue;
            }
            if known.commit_sent.is_none() || known.committed == Some(false) {
                let of = self.name(sent.transaction);
                let evidence = format!("{place}, for who reads committed records, of {of}");
                return broken(OnlyCommittedIsRead, evidence);
            }
            self.seen.insert(sent.transaction);
            if *last {
                self.visible.entry(log).or_default().insert(offset, *record);
            }
        }
        Ok(())
    }

    /// Committed transactions are there wholly, and those whose fate nobody knows wholly or not at all.
    fn check_outcomes(&mut self) -> Verdict {
        let mut counts: BTreeMap<u64, u32> = BTreeMap::new();
        for record in self.visible.values().flat_map(BTreeMap::values) {
            *counts.entry(*record).or_default() += 1;
        }
        for (index, transaction) in self.all.iter().enumerate() {
            let count = |record: &u64| counts.get(record).copied().unwrap_or_default();
            let is_there = transaction.records.iter().any(|record| count(record) > 0);
            let must_be = transaction.committed == Some(true) || self.seen.contains(&index);
            let wrong = transaction.records.iter().find(|record| count(record) != 1);
            if let Some(record) = wrong.filter(|_| is_there || must_be) {
                let log = &self.records[record].log;
                let evidence = format!(
                    "{} is committed, and {}-{} has its record {record} {} times",
                    self.name(index),
                    log.0,
                    log.1,
                    count(record)
                );
                return broken(TransactionsAtomic, evidence);
            }
        }
        Ok(())
    }

    /// The records of a process stand in the order in which it wrote them: their numbers grow.
    fn check_order(&self) -> Verdict {
        for ((topic, partition), records) in &self.visible {
            let mut latest: BTreeMap<&str, u64> = BTreeMap::new();
            for record in records.values() {
                let process = self.all[self.records[record].transaction].process;
                let before = latest.insert(process, *record);
                if before.is_some_and(|before| before >= *record) {
                    let before = before.unwrap_or_default();
                    let evidence = format!(
                        "{topic}-{partition} has record {record} of {process} behind {before}"
                    );
                    return broken(ProducerOrderKept, evidence);
                }
            }
        }
        Ok(())
    }

    /// Each partition of the copies has what the same partition of the originals has, in the same order,
    /// and the committed offsets are those of the last copies.
    fn check_copies(&self) -> Verdict {
        let Some((topic, offsets)) = self.offsets_committed else { return Ok(()) };
        for &(partition, offset) in offsets {
            let originals = self.visible.get(&(topic, partition));
            let originals: Vec<u64> =
                originals.into_iter().flat_map(|it| it.values().copied()).collect();
            let copies = self.visible.iter().filter(|((_, of), _)| *of == partition);
            let copied = copies.flat_map(|(_, records)| records.values());
            let copied: Vec<u64> =
                copied.filter_map(|record| self.records[record].copied).collect();
            if copied != originals {
                let same = copied.iter().zip(&originals).take_while(|(a, b)| a == b).count();
                let evidence = format!(
                    "{topic}-{partition} has {} committed records, and {} are copied; number {same} is \
                     {:?}, and its copy {:?}",
                    originals.len(),
                    copied.len(),
                    originals.get(same),
                    copied.get(same)
                );
                return broken(CopiedOnce, evidence);
            }
            let copying = self.seen.iter().flat_map(|index| &self.all[*index].offsets);
            let latest =
                copying.filter(|(of, _)| *of == partition).map(|(_, offset)| *offset).max();
            if offset != latest.unwrap_or_default() {
                let evidence = format!(
                    "offset {offset} of {topic}-{partition} is committed, and the last copies came with \
                     {latest:?}"
                );
                return broken(CopiedOnce, evidence);
            }
        }
        Ok(())
    }

    fn name(&self, transaction: usize) -> String {
        let Transaction { process, number, committed, commit_sent, .. } = &self.all[transaction];
        let fate = match (committed, commit_sent) {
            (Some(true), _) => "committed",
            (Some(false), Some(_)) => "refused",
            (None, Some(_)) => "perhaps committed",
            (_, None) => "never committed",
        };
        format!("transaction {number} of {process} ({fate})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Story {
        entries: Vec<Entry>,
    }

    impl Story {
        fn add(mut self, process: &str, what: HistoryEvent) -> Story {
            let at = self.entries.len() as u64;
            self.entries.push(Entry { at, process: process.to_string(), node: None, what });
            self
        }

        fn init(self, process: &str, epoch: i16) -> Story {
            self.add(process, HistoryEvent::Fenced { id: "id".to_string(), producer_id: 7, epoch })
        }

        /// Records in partition 0, and the ones after them in partition 1.
        fn write(self, process: &str, transaction: u64, epoch: i16, records: [u64; 2]) -> Story {
            let of = |partition, record| HistoryEvent::Write {
                transaction,
                producer_id: 7,
                epoch,
                topic: "originals".to_string(),
                partition,
                records: vec![record],
                copied: vec![],
            };
            let [first, second] = records;
            self.add(process, of(0, first)).add(process, of(1, second))
        }

        fn end(self, transaction: u64, commits: bool, committed: Option<bool>) -> Story {
            self.add("a", HistoryEvent::End { transaction, commits })
                .add("a", HistoryEvent::Ended { transaction, committed })
        }

        fn read(self, partition: u32, base: i64, records: &[u64]) -> Story {
            self.read_as(("originals", partition), base, records, (true, true))
        }

        fn read_as(
            self,
            (topic, partition): Log<'_>,
            base: i64,
            records: &[u64],
            (committed, last): (bool, bool),
        ) -> Story {
            let (topic, records) = (topic.to_string(), records.to_vec());
            let what =
                HistoryEvent::ReadTransactions { topic, partition, committed, base, records, last };
            self.add("reader", what)
        }

        fn broken(self) -> Option<Invariant> {
            check(&self.entries).err().map(|violation| violation.invariant)
        }
    }

    fn one() -> Story {
        Story::default().init("a", 0).write("a", 0, 0, [1, 2])
    }

    #[test]
    fn a_committed_transaction_is_there_wholly() {
        let committed = || one().end(0, true, Some(true));
        assert_eq!(committed().read(0, 0, &[1]).read(1, 0, &[2]).broken(), None);
        assert_eq!(committed().read(0, 0, &[1]).broken(), Some(TransactionsAtomic));
        assert_eq!(committed().read(0, 0, &[]).broken(), Some(TransactionsAtomic));
        let twice = committed().read(0, 0, &[1]).read(0, 1, &[1]).read(1, 0, &[2]);
        assert_eq!(twice.broken(), Some(TransactionsAtomic));
    }

    #[test]
    fn one_without_an_answer_is_there_wholly_or_not_at_all() {
        let unknown = || one().end(0, true, None);
        assert_eq!(unknown().read(0, 0, &[1]).read(1, 0, &[2]).broken(), None);
        assert_eq!(unknown().read(0, 0, &[]).broken(), None);
        assert_eq!(unknown().read(1, 0, &[2]).broken(), Some(TransactionsAtomic));
        let seen_before = unknown().read_as(("originals", 0), 0, &[1], (true, false));
        assert_eq!(seen_before.read(0, 0, &[]).broken(), Some(TransactionsAtomic));
    }

    #[test]
    fn who_reads_committed_records_sees_nothing_else() {
        assert_eq!(one().read(0, 0, &[1]).broken(), Some(OnlyCommittedIsRead), "it is open");
        let aborted = || one().end(0, false, Some(false));
        assert_eq!(aborted().read(0, 0, &[1]).broken(), Some(OnlyCommittedIsRead));
        assert_eq!(aborted().read_as(("originals", 0), 0, &[1], (false, true)).broken(), None);
        assert_eq!(one().read(0, 0, &[5]).broken(), Some(OnlySentIsRead));
        assert_eq!(one().read(1, 0, &[1]).broken(), Some(OnlySentIsRead), "another partition");
    }

    #[test]
    fn who_is_fenced_has_no_effect() {
        let fenced = || Story::default().init("a", 0).init("b", 1).write("a", 0, 0, [1, 2]);
        let all = |story: Story| story.read_as(("originals", 0), 0, &[1], (false, false)).broken();
        assert_eq!(all(fenced()), Some(FencedProducerSilent));
        assert_eq!(all(one().init("b", 1)), None, "it was written before");
        let committed = one().init("b", 1).end(0, true, Some(true));
        assert_eq!(committed.broken(), Some(FencedProducerSilent));
    }

    #[test]
    fn the_records_of_a_process_keep_their_order() {
        let two = one().end(0, true, Some(true)).write("a", 1, 1, [3, 4]).end(1, true, Some(true));
        let read = two.read(1, 0, &[2, 4]).read(0, 0, &[3]).read(0, 1, &[1]);
        assert_eq!(read.broken(), Some(ProducerOrderKept));
    }

    /// Copies the first record of `one`, once or twice, and commits `offset`.
    fn copied(times: u64, offset: i64) -> Option<Invariant> {
        let mut story = one().end(0, true, Some(true)).read(0, 0, &[1]).read(1, 0, &[2]);
        for transaction in 1..=times {
            let copy = HistoryEvent::Write {
                transaction,
                producer_id: 8,
                epoch: 0,
                topic: "copies".to_string(),
                partition: 0,
                records: vec![10 + transaction],
                copied: vec![1],
            };
            let topic = "originals".to_string();
            let offsets = HistoryEvent::CommitOffsets { transaction, topic, offsets: vec![(0, 1)] };
            story = story.add("a", copy).add("a", offsets).end(transaction, true, Some(true));
            let (base, record) = (transaction as i64, 10 + transaction);
            story = story.read_as(("copies", 0), base, &[record], (true, true));
        }
        let (topic, offsets) = ("originals".to_string(), vec![(0, offset)]);
        story.add("reader", HistoryEvent::OffsetsCommitted { topic, offsets }).broken()
    }

    #[test]
    fn what_is_copied_with_its_offsets_is_copied_once() {
        assert_eq!(copied(1, 1), None);
        assert_eq!(copied(2, 1), Some(CopiedOnce));
        assert_eq!(copied(0, 0), Some(CopiedOnce));
        assert_eq!(copied(1, 0), Some(CopiedOnce), "the offset was lost");
    }
}
