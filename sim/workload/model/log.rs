//! What one partition must hold, as its only writer knows it. Pure.

use ottla_protocol::records::batch::{Batch, BatchHeader, TimestampType};
use ottla_protocol::records::build::NewRecord;

const DECOMPRESSED_BYTES_MAX: usize = 64 << 20;

#[derive(Clone, Debug, Default)]
pub struct Log {
    pub start: i64,
    /// Everything below is stored, and may be read.
    pub end: i64,
    batches: Vec<Stored>,
    /// Leader epochs and where their records begin: both grow.
    epochs: Vec<(i32, i64)>,
    /// Where the last comparison ended.
    pub compared_to: i64,
}

/// A batch that was acknowledged.
#[derive(Clone, Debug)]
pub struct Stored {
    pub base: i64,
    pub leader_epoch: i32,
    /// As it was sent.
    pub sent: BatchHeader,
    pub records: Vec<NewRecord>,
    /// The broker's time, on a topic that wants it.
    pub append_ms: Option<i64>,
    /// Its size in the log, once somebody saw it.
    pub bytes: Option<usize>,
}

/// A record that a search by time finds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Found {
    pub offset: i64,
    pub timestamp_ms: i64,
    pub leader_epoch: i32,
}

impl Stored {
    fn end(&self) -> i64 {
        self.base + self.records.len() as i64
    }

    fn timestamps_ms(&self) -> impl Iterator<Item = i64> {
        let append_ms = self.append_ms;
        self.records.iter().map(move |record| append_ms.unwrap_or(record.timestamp_ms))
    }

    /// Says what of `batch`, as it was read, is not as it was sent.
    fn difference(&self, batch: &Batch) -> Option<String> {
        let (header, sent) = (batch.header(), &self.sent);
        let append_ms = header.log_append_time_ms();
        let latest_ms = self.timestamps_ms().max();
        let timestamp_type = match self.append_ms {
            Some(_) => TimestampType::LogAppendTime,
            None => TimestampType::CreateTime,
        };
        let producer =
            |of: &BatchHeader| (of.producer_id(), of.producer_epoch(), of.base_sequence());
        let numbers = [
            ("base offset", header.base_offset().0, self.base),
            ("next offset", header.next_offset().0, self.end()),
            ("record count", header.record_count().into(), self.records.len() as i64),
            ("leader epoch", header.leader_epoch().0.into(), self.leader_epoch.into()),
            ("largest timestamp", header.max_timestamp_ms(), latest_ms.unwrap_or(-1)),
        ];
        if let Some((name, got, wanted)) =
            numbers.into_iter().find(|(_, got, wanted)| got != wanted)
        {
            return Some(format!("{name} {got} instead of {wanted}"));
        }
        if producer(header) != producer(sent) {
            return Some(format!(
                "producer {:?} instead of {:?}",
                producer(header),
                producer(sent)
            ));
        }
        if header.timestamp_type() != timestamp_type || append_ms != self.append_ms {
            return Some(format!("append time {append_ms:?} instead of {:?}", self.append_ms));
        }
        if header.is_control() || header.is_transactional() || header.delete_horizon_ms().is_some()
        {
            return Some(format!("attributes {:?}", header.attributes()));
        }
        let mut records = batch.records(DECOMPRESSED_BYTES_MAX);
        for (at, wanted) in (0..).zip(&self.records) {
            let record = match records.next() {
                Some(Ok(record)) => record,
                other => return Some(format!("record {at}: {other:?}")),
            };
            let got = NewRecord {
                // The broker's time stands in the header; the producer's is still in the record.
                timestamp_ms: header.base_timestamp_ms().wrapping_add(record.timestamp_delta),
                key: record.key.clone(),
                value: record.value.clone(),
                headers: record.headers.to_vec(),
            };
            if got != *wanted || record.offset_delta != at {
                return Some(format!("record {at}: {got:?} instead of {wanted:?}"));
            }
        }
        records.next().map(|_| "more records than were sent".to_string())
    }
}

impl Log {
    pub fn new(leader_epoch: i32) -> Log {
        Log { epochs: vec![(leader_epoch, 0)], ..Log::default() }
    }

    /// The log of a new partition, before its leader epoch is known.
    pub fn starting_at(start: i64) -> Log {
        Log { start, end: start, compared_to: start, epochs: vec![(0, start)], ..Log::default() }
    }

    pub fn leader_epoch(&self) -> i32 {
        self.epochs.last().expect("it has a leader").0
    }

    /// A leader that wrote nothing leaves no trace.
    pub fn begin_epoch(&mut self, leader_epoch: i32) {
        if leader_epoch == self.leader_epoch() {
            return;
        }
        self.epochs.retain(|(_, start)| *start < self.end);
        self.epochs.push((leader_epoch, self.end));
    }

    pub fn append(&mut self, stored: Stored) {
        assert_eq!(stored.base, self.end, "batches follow each other");
        self.end = stored.end();
        self.batches.push(stored);
    }

    pub fn delete_before(&mut self, start: i64) {
        self.start = start.max(self.start);
        let start = self.start;
        self.batches.retain(|batch| batch.end() > start);
        let covering = self.epochs.iter().rposition(|(_, first)| *first <= start).unwrap_or(0);
        self.epochs.drain(..covering);
        self.epochs[0].1 = start.max(self.epochs[0].1);
    }

    pub fn epoch_at(&self, offset: i64) -> i32 {
        let epoch = self.epochs.iter().rev().find(|(_, start)| *start <= offset);
        epoch.map_or(-1, |(epoch, _)| *epoch)
    }

    /// What OffsetForLeaderEpoch says: an epoch and where it ends, -1 and -1 for one that is
    /// unknown.
    pub fn end_of_epoch(&self, asked: i32) -> (i32, i64) {
        let above = self.epochs.iter().position(|(epoch, _)| *epoch > asked);
        match above {
            _ if asked < 0 => (-1, -1),
            None if asked == self.leader_epoch() => (asked, self.end),
            None => (-1, -1),
            Some(0) => (asked, self.epochs[0].1),
            Some(above) => (self.epochs[above - 1].0, self.epochs[above].1),
        }
    }

    /// The first record that is not older.
    pub fn at_or_after(&self, timestamp_ms: i64) -> Option<Found> {
        self.records().find(|found| found.timestamp_ms >= timestamp_ms)
    }

    /// The first of the records with the largest timestamp.
    pub fn latest_record(&self) -> Option<Found> {
        let largest_ms = self.records().map(|found| found.timestamp_ms).max()?;
        self.at_or_after(largest_ms)
    }

    fn records(&self) -> impl Iterator<Item = Found> {
        let of_batch = |batch: &Stored| {
            let leader_epoch = batch.leader_epoch;
            let times: Vec<i64> = batch.timestamps_ms().collect();
            (batch.base..).zip(times).map(move |(offset, timestamp_ms)| Found {
                offset,
                timestamp_ms,
                leader_epoch,
            })
        };
        self.batches.iter().flat_map(of_batch).filter(|found| found.offset >= self.start)
    }

    /// The time of one of the records.
    pub fn some_time_ms(&self, draw: u64) -> Option<i64> {
        let count = self.end - self.start;
        let at = usize::try_from(draw % count.max(1) as u64).ok()?;
        self.records().nth(at).map(|found| found.timestamp_ms)
    }

    /// The size of the batch that a fetch from `offset` begins with, if it is known.
    pub fn first_bytes(&self, offset: i64) -> Option<usize> {
        self.batches.iter().find(|batch| batch.end() > offset)?.bytes
    }

    /// Compares what a fetch from `offset` brought: whole batches without a gap. Says what is wrong.
    pub fn compare(&mut self, offset: i64, batches: &[Batch]) -> Result<(), String> {
        let first = self.batches.partition_point(|batch| batch.end() <= offset);
        for (at, batch) in (first..).zip(batches) {
            let Some(stored) = self.batches.get_mut(at) else {
                return Err(format!(
                    "a batch at {}, and nothing was stored there",
                    batch.base_offset()
                ));
            };
            if let Some(difference) = stored.difference(batch) {
                return Err(format!("the batch at offset {}: {difference}", stored.base));
            }
            let bytes = batch.size_bytes() as usize;
            if *stored.bytes.get_or_insert(bytes) != bytes {
                return Err(format!("the batch at offset {} has another size now", stored.base));
            }
            self.compared_to = stored.end();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use ottla_base::types::{LeaderEpoch, Offset};
    use ottla_protocol::records::build::{BatchBuilder, BatchOptions};

    use super::*;

    fn batch(base: i64, timestamps_ms: &[i64]) -> (Batch, Vec<NewRecord>) {
        let record = |&timestamp_ms| NewRecord { timestamp_ms, ..NewRecord::default() };
        let records: Vec<NewRecord> = timestamps_ms.iter().map(record).collect();
        let mut builder = BatchBuilder::new(BatchOptions::default());
        records.iter().for_each(|record| builder.push(record.clone()));
        (builder.build_batch().at_offset(Offset(base), LeaderEpoch(3)), records)
    }

    /// Offsets 0 to 4 with the times 10, 30, 20, 30, 5.
    fn log() -> (Log, Vec<Batch>) {
        let (mut log, mut batches) = (Log::new(3), vec![]);
        for timestamps_ms in [&[10, 30][..], &[20, 30, 5]] {
            let (batch, records) = batch(log.end, timestamps_ms);
            let (sent, base) = (*batch.header(), log.end);
            let (append_ms, bytes) = (None, None);
            log.append(Stored { base, leader_epoch: 3, sent, records, append_ms, bytes });
            batches.push(batch);
        }
        (log, batches)
    }

    #[test]
    fn what_was_sent_is_what_is_read() {
        let (mut log, batches) = log();
        log.compare(0, &batches).unwrap();
        log.compare(2, &batches[1..]).unwrap();
        assert!(log.compare(0, &batches[1..]).is_err(), "a gap");
        let other = batch(0, &[10, 31]).0;
        assert!(log.compare(0, &[other]).is_err(), "another record");
        let other = batches[0].at_offset(Offset(0), LeaderEpoch(4));
        assert!(log.compare(0, &[other]).is_err(), "another epoch");
        assert!(log.compare(5, &batches[..1]).is_err(), "nothing is there");
    }

    #[test]
    fn a_search_by_time_finds_the_first_record_that_is_not_older() {
        let mut log = log().0;
        let at = |log: &Log, ms| log.at_or_after(ms).map(|found| found.offset);
        assert_eq!((at(&log, 0), at(&log, 11), at(&log, 31)), (Some(0), Some(1), None));
        assert_eq!(log.latest_record().unwrap().offset, 1);
        log.delete_before(2);
        assert_eq!((at(&log, 0), at(&log, 25)), (Some(2), Some(3)));
    }

    #[test]
    fn an_epoch_ends_where_the_next_one_wrote() {
        let mut log = log().0;
        log.begin_epoch(5);
        log.begin_epoch(6);
        assert_eq!(log.end_of_epoch(3), (3, 5));
        assert_eq!(log.end_of_epoch(5), (3, 5), "it wrote nothing");
        assert_eq!(log.end_of_epoch(6), (6, 5));
        assert_eq!((log.end_of_epoch(7), log.end_of_epoch(-1)), ((-1, -1), (-1, -1)));
        assert_eq!((log.epoch_at(4), log.epoch_at(5)), (3, 6));
        log.delete_before(5);
        assert_eq!(log.end_of_epoch(3), (3, 5), "before all that is known");
    }
}
