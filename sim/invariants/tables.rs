//! What a reader of a compacted topic may find: of each key the latest value, or a tombstone that is gone
//! when its time is over (`CompactionKeepsLatest`).
//!
//! One client writes to a partition, one batch after another, so it knows the order of the values.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Invariant, Violation};

type Verdict = Result<(), Violation>;

/// A written record. Its number says when it was written, compared with others.
#[derive(Clone, Debug)]
struct Write {
    key: u32,
    is_tombstone: bool,
    outcome: WriteOutcome,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteOutcome {
    /// At this offset, unless the broker only said that it had the record before.
    Stored {
        offset: Option<i64>,
    },
    NotStored,
    /// It may appear at any time.
    Unknown,
}

/// One partition.
#[derive(Default)]
pub struct TableChecker {
    writes: Vec<Write>,
    /// How long tombstones stay; `None` if nobody can say it, because clocks jump.
    tombstones_stay: Option<Duration>,
}

/// What a reader finds from the start to the end that it asked for before.
#[derive(Debug, Default)]
pub struct TableReading {
    /// By key: offset and number of the last record.
    latest: BTreeMap<u32, (i64, usize)>,
    last_offset: Option<i64>,
}

impl TableChecker {
    pub fn new(tombstones_stay: Option<Duration>) -> TableChecker {
        TableChecker { tombstones_stay, ..TableChecker::default() }
    }

    /// Gives the number of the record.
    pub fn on_write(&mut self, key: u32, is_tombstone: bool) -> usize {
        self.writes.push(Write { key, is_tombstone, outcome: WriteOutcome::Unknown });
        self.writes.len() - 1
    }

    pub fn on_outcome(&mut self, number: usize, outcome: WriteOutcome) {
        self.writes[number].outcome = outcome;
    }

    /// Whether a record was acknowledged at `end` or beyond it.
    pub fn has_stored_from(&self, end: i64) -> bool {
        self.writes.iter().any(|write| {
            matches!(write.outcome, WriteOutcome::Stored { offset: Some(offset) } if offset >= end)
        })
    }

    /// A record was read. `number` is `None` when it does not say who wrote it.
    pub fn on_read(
        &self,
        reading: &mut TableReading,
        offset: i64,
        key: Option<u32>,
        number: Option<usize>,
        is_tombstone: bool,
    ) -> Verdict {
        let known = number.and_then(|number| Some((number, self.writes.get(number)?)));
        let known = known.filter(|(_, write)| {
            (Some(write.key), write.is_tombstone) == (key, is_tombstone)
                && write.outcome != WriteOutcome::NotStored
        });
        let Some((number, write)) = known else {
            let evidence = format!("key {key:?}, record {number:?} is at {offset}: nobody sent it");
            return Err(Violation::new(Invariant::OnlySentIsRead, evidence));
        };
        let stored = match write.outcome {
            WriteOutcome::Stored { offset } => offset,
            _ => None,
        };
        if stored.is_some_and(|stored| stored != offset) {
            let evidence = format!("record {number} is at {offset}: {write:?}");
            return Err(Violation::new(Invariant::OffsetNeverChanges, evidence));
        }
        if reading.last_offset.is_some_and(|last| last >= offset) {
            let evidence = format!("offset {offset} is read after {:?}", reading.last_offset);
            return Err(Violation::new(Invariant::OffsetsContiguous, evidence));
        }
        reading.last_offset = Some(offset);
        reading.latest.insert(write.key, (offset, number));
        Ok(())
    }

    /// The reader has reached the end, and the log begins at `start` now. Nothing was written meanwhile.
    pub fn on_end(&self, reading: &TableReading, start: i64, took: Duration) -> Verdict {
        let mut latest: BTreeMap<u32, (usize, &Write)> = BTreeMap::new();
        // A later tombstone that was stored without an answer removes the value, and goes itself.
        let mut maybe_deleted = BTreeSet::new();
        for (number, write) in self.writes.iter().enumerate() {
            if let WriteOutcome::Stored { .. } = write.outcome {
                latest.insert(write.key, (number, write));
                maybe_deleted.remove(&write.key);
            } else if write.is_tombstone && write.outcome == WriteOutcome::Unknown {
                maybe_deleted.insert(write.key);
            }
        }
        for (key, (number, write)) in latest {
            let WriteOutcome::Stored { offset } = write.outcome else { continue };
            let found = reading.latest.get(&key);
            // Deleted by age, or nobody knows where it was.
            if offset.is_none_or(|offset| offset < start) && found.is_none_or(|it| it.1 < number) {
                continue;
            }
            let is_later = |&(_, found): &(i64, usize)| {
                found >= number || self.writes[found].outcome == WriteOutcome::Unknown
            };
            // Who reads slowly may see an old value and miss the tombstone.
            let may_miss = self.tombstones_stay.is_none_or(|stay| took >= stay * 9 / 10);
            let is_deleted = write.is_tombstone || maybe_deleted.contains(&key);
            let is_gone = is_deleted && (found.is_none() || may_miss);
            if !found.is_some_and(is_later) && !is_gone {
                let evidence = format!(
                    "the latest of key {key} is record {number}, {write:?}; a reader from {start} \
                     finds {found:?} last, after {took:?}"
                );
                return Err(Violation::new(Invariant::CompactionKeepsLatest, evidence));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STAY: Duration = Duration::from_secs(10);

    /// Key 1 gets a value at 0 and another at 1, key 2 a value at 2 and a tombstone at 3.
    fn table() -> TableChecker {
        let mut table = TableChecker::new(Some(STAY));
        for (offset, key, is_tombstone) in
            [(0, 1, false), (1, 1, false), (2, 2, false), (3, 2, true)]
        {
            let number = table.on_write(key, is_tombstone);
            table.on_outcome(number, WriteOutcome::Stored { offset: Some(offset) });
        }
        table
    }

    fn read(offsets: &[i64], start: i64, took: Duration) -> Option<Invariant> {
        let (table, mut reading) = (table(), TableReading::default());
        for &offset in offsets {
            let Write { key, is_tombstone, .. } = table.writes[offset as usize].clone();
            let number = Some(offset as usize);
            table.on_read(&mut reading, offset, Some(key), number, is_tombstone).unwrap();
        }
        table.on_end(&reading, start, took).err().map(|violation| violation.invariant)
    }

    #[test]
    fn the_latest_values_are_enough() {
        for found in [&[0, 1, 2, 3][..], &[1, 2, 3], &[1, 3], &[1]] {
            assert_eq!(read(found, 0, Duration::ZERO), None, "{found:?}");
        }
        assert_eq!(read(&[1, 2], 0, STAY), None, "the tombstone went meanwhile");
        assert_eq!(read(&[], 2, Duration::ZERO), None, "deleted by age");
    }

    #[test]
    fn an_old_value_without_the_latest_is_caught() {
        for found in [&[0, 3][..], &[3], &[1, 2]] {
            let caught = read(found, 0, Duration::ZERO);
            assert_eq!(caught, Some(Invariant::CompactionKeepsLatest), "{found:?}");
        }
    }

    #[test]
    fn a_record_that_is_elsewhere_or_was_never_sent_is_caught() {
        let (mut table, mut reading) = (table(), TableReading::default());
        let mut read = |table: &TableChecker, offset, key, number| {
            let read = table.on_read(&mut reading, offset, Some(key), Some(number), false);
            read.err().map(|violation| violation.invariant)
        };
        assert_eq!(read(&table, 1, 1, 0), Some(Invariant::OffsetNeverChanges));
        assert_eq!(read(&table, 0, 2, 0), Some(Invariant::OnlySentIsRead));
        let refused = table.on_write(1, false);
        table.on_outcome(refused, WriteOutcome::NotStored);
        assert_eq!(read(&table, 4, 1, refused), Some(Invariant::OnlySentIsRead));
    }

    #[test]
    fn a_tombstone_without_an_answer_may_delete_only_what_was_written_before() {
        let mut table = table();
        let finds_nothing =
            |table: &TableChecker| table.on_end(&TableReading::default(), 0, Duration::ZERO);
        table.on_write(1, false);
        assert!(finds_nothing(&table).is_err(), "a value deletes nothing");
        table.on_write(1, true);
        assert!(finds_nothing(&table).is_ok());
        let later = table.on_write(1, false);
        table.on_outcome(later, WriteOutcome::Stored { offset: Some(6) });
        assert!(finds_nothing(&table).is_err());
    }
}
