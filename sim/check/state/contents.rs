//! What a compacted log means as a whole, after any number of cleanings, copies and failovers
//! (`CompactedLogKeepsMeaning`): a `read_committed` consumer of any replica finds the latest committed value of
//! each key, no aborted record, no deleted key, and the end of each transaction.
//!
//! The expected contents come from the batches as they were first committed. So this also finds the harm of
//! several steps of which each one looks right.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{Offset, ProducerId};
use ottla_protocol::records::batch::Batch;
use ottla_protocol::records::record::Record;
use ottla_storage::log::txn_index::{self, AbortedTxn};

const DECOMPRESSED_BYTES_MAX: usize = 16 << 20;

#[derive(Default)]
pub struct Contents {
    /// All batches below are known.
    end: Offset,
    /// A committed batch could not be read, or was forgotten. Nothing is checked any more.
    is_incomplete: bool,
    latest: BTreeMap<Bytes, Latest>,
    open: BTreeMap<ProducerId, OpenTransaction>,
    /// By the offsets of the transactions' batches.
    markers: BTreeMap<Offset, Marker>,
    /// From the first record to the marker, in the order of the markers.
    transactions: Vec<Range<Offset>>,
    /// A replica may never have seen the tombstones and markers below (the open case of decision 0028).
    may_be_missed_end: Offset,
}

#[derive(Clone, Copy, Debug)]
struct Latest {
    offset: Offset,
    is_tombstone: bool,
    /// Its own offset, or that of its transaction's marker.
    committed_at: Offset,
}

#[derive(Default)]
struct OpenTransaction {
    batches: Vec<Offset>,
    records: Vec<(Bytes, Latest)>,
}

#[derive(Clone, Copy, Debug)]
struct Marker {
    offset: Offset,
    aborts: bool,
}

/// The records that have a key, with it.
fn keyed(batch: &Batch) -> impl Iterator<Item = (Bytes, Latest)> + '_ {
    batch.records(DECOMPRESSED_BYTES_MAX).map_while(Result::ok).filter_map(|record: Record| {
        let (offset, is_tombstone) = (batch.offset_of(&record), record.value.is_none());
        Some((record.key?, Latest { offset, is_tombstone, committed_at: offset }))
    })
}

impl Contents {
    /// The high watermark of some replica covers the batch at `base`.
    pub fn on_committed(&mut self, base: Offset, read: impl FnOnce() -> Option<Batch>) {
        if self.is_incomplete || base < self.end {
            return;
        }
        let Some(batch) = read().filter(|it| base == self.end && it.verify_crc().is_ok()) else {
            self.is_incomplete = true;
            return;
        };
        self.end = batch.next_offset();
        let producer = batch.producer_id().filter(|_| batch.is_transactional());
        match (producer, txn_index::marker(&batch)) {
            (Some(producer), Some(marker)) => {
                self.on_marker(producer, Marker { offset: base, aborts: marker.aborts });
            }
            _ if batch.is_control() => {}
            (Some(producer), None) => {
                let open = self.open.entry(producer).or_default();
                open.batches.push(base);
                open.records.extend(keyed(&batch));
            }
            (None, _) => self.latest.extend(keyed(&batch)),
        }
    }

    fn on_marker(&mut self, producer: ProducerId, marker: Marker) {
        let Some(OpenTransaction { batches, records }) = self.open.remove(&producer) else {
            return;
        };
        self.transactions.push(batches[0]..marker.offset);
        self.markers.extend(batches.into_iter().map(|base| (base, marker)));
        for (key, record) in records.into_iter().filter(|_| !marker.aborts) {
            if self.latest.get(&key).is_none_or(|latest| latest.offset < record.offset) {
                self.latest.insert(key, Latest { committed_at: marker.offset, ..record });
            }
        }
    }

    /// What was committed from `end` on may be lost.
    pub fn forget_from(&mut self, end: Offset) {
        self.is_incomplete |= end < self.end;
    }

    /// A replica is new, or a node compacts without knowing that one is out of sync.
    pub fn excuse_missed_deletions(&mut self) {
        self.may_be_missed_end = self.end;
    }

    /// Reads the `batches` of a replica as a consumer does that gets `aborted` with them. The replica must be
    /// complete and committed in `span`, and have each key once below `cleaned_end`. An error is the evidence.
    pub fn check(
        &self,
        batches: &[Batch],
        aborted: &[AbortedTxn],
        span: Range<Offset>,
        cleaned_end: Offset,
    ) -> Result<(), String> {
        if self.is_incomplete {
            return Ok(());
        }
        let span = span.start..span.end.min(self.end);
        let markers = batches.iter().filter(|batch| txn_index::marker(batch).is_some());
        let markers: BTreeSet<Offset> = markers.map(|batch| batch.base_offset()).cold_collect();
        let mut found: BTreeMap<Bytes, Latest> = BTreeMap::new();
        for batch in batches.iter().filter(|it| !it.is_control() && it.record_count() > 0) {
            if batch.base_offset() < span.end
                && self.is_visible(batch, aborted, &markers, span.end)?
            {
                for (key, record) in keyed(batch).filter(|(_, it)| it.offset >= span.start) {
                    // It would be back when a tombstone that has replaced it is removed.
                    if let Some(old) = found.insert(key, record)
                        && record.offset < cleaned_end
                    {
                        return Err(format!(
                            "cleaned below {cleaned_end}, with {old:?} before {record:?}"
                        ));
                    }
                }
            }
        }
        for (key, latest) in &self.latest {
            // A replica that is behind may have copied a log in which a later record has replaced this one.
            if latest.offset < span.start || latest.committed_at >= span.end {
                continue;
            }
            let last = found.get(key).map(|record| record.offset);
            let is_deleted =
                latest.is_tombstone && (last.is_none() || latest.offset < self.may_be_missed_end);
            if last != Some(latest.offset) && !is_deleted {
                return Err(format!(
                    "the latest of key {key:?} is {latest:?}; a reader finds {last:?} last"
                ));
            }
        }
        Ok(())
    }

    /// Records of transactions that are open at `end` are not.
    fn is_visible(
        &self,
        batch: &Batch,
        aborted: &[AbortedTxn],
        markers: &BTreeSet<Offset>,
        end: Offset,
    ) -> Result<bool, String> {
        let base = batch.base_offset();
        let Some(producer) = batch.producer_id().filter(|_| batch.is_transactional()) else {
            return Ok(true);
        };
        let Some(marker) = self.markers.get(&base).filter(|it| it.offset < end) else {
            return Ok(false);
        };
        if !markers.contains(&marker.offset) {
            return match marker.offset < self.may_be_missed_end {
                true => Ok(!marker.aborts),
                false => Err(format!("the records at {base} have lost their {marker:?}")),
            };
        }
        let hides = |it: &AbortedTxn| {
            it.producer == producer && it.first <= batch.last_offset() && base < it.last
        };
        match (aborted.iter().any(hides), marker.aborts) {
            (false, true) => Err(format!("the records at {base} are visible, despite {marker:?}")),
            (true, false) => Err(format!("the records at {base} are hidden, despite {marker:?}")),
            (is_hidden, _) => Ok(!is_hidden),
        }
    }
}

#[cfg(test)]
mod tests {
    use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord, Producer};
    use ottla_protocol::records::control::ControlType;

    use super::*;

    const ABORTED: AbortedTxn = AbortedTxn {
        producer: ProducerId(7),
        first: Offset(3),
        last: Offset(4),
        last_stable_offset: Offset(5),
    };

    /// Key a gets two values and an aborted one, key b a value and a committed tombstone.
    fn log() -> Vec<Batch> {
        let steps = ["a=1", "b=1", "a=2", "tx a=3", "abort", "tx b=", "commit"];
        let batch = |(offset, step): (i64, &'static str)| {
            let record = step.trim_start_matches("tx ").split_once('=');
            let transactional = record.is_none() || step.starts_with("tx");
            let producer = Producer { id: ABORTED.producer, epoch: 0, base_sequence: 0 };
            let mut batch = BatchBuilder::new(BatchOptions {
                base_offset: Offset(offset),
                producer: transactional.then_some(producer),
                transactional,
                control: record.is_none(),
                ..BatchOptions::default()
            });
            if let Some((key, value)) = record {
                let value = (!value.is_empty()).then(|| Bytes::from(value));
                batch.push(NewRecord { key: Some(key.into()), value, ..NewRecord::default() });
            } else {
                let kind = if step == "abort" { ControlType::Abort } else { ControlType::Commit };
                batch.push_control(kind, 0, Bytes::from_static(&[0; 6]));
            }
            batch.build_batch()
        };
        (0..).zip(steps).map(batch).collect()
    }

    fn contents() -> Contents {
        let mut contents = Contents::default();
        log().into_iter().for_each(|it| contents.on_committed(it.base_offset(), || Some(it)));
        contents
    }

    fn is_sound(kept: &[usize], aborted: &[AbortedTxn], span: Range<i64>) -> bool {
        let batches: Vec<Batch> = kept.iter().map(|at| log()[*at].clone()).collect();
        contents().check(&batches, aborted, Offset(span.start)..Offset(span.end), Offset(0)).is_ok()
    }

    #[test]
    fn whatever_compaction_and_retention_may_leave_passes() {
        assert!(is_sound(&[0, 1, 2, 3, 4, 5, 6], &[ABORTED], 0..7));
        assert!(is_sound(&[2, 4, 5, 6], &[], 0..7));
        assert!(is_sound(&[2], &[], 0..7));
        assert!(is_sound(&[3, 4, 5, 6], &[ABORTED], 3..7));
        assert!(is_sound(&[1, 2, 3], &[], 0..4), "a follower that is behind");
    }

    #[test]
    fn any_other_meaning_is_caught() {
        assert!(!is_sound(&[0, 5, 6], &[], 0..7), "an old value");
        assert!(!is_sound(&[5, 6], &[], 0..7), "a lost key");
        assert!(!is_sound(&[1, 2], &[], 0..7), "a deleted key is back");
        assert!(!is_sound(&[2, 3, 4], &[], 0..7), "an aborted record is visible");
        assert!(!is_sound(&[2, 5], &[], 0..7), "a transaction has no end");
        let too_long = AbortedTxn { last: Offset(6), ..ABORTED };
        assert!(!is_sound(&[2, 5, 6], &[too_long], 0..7), "a committed record is hidden");
    }

    #[test]
    fn a_replaced_value_in_the_cleaned_part_is_caught() {
        let check = |end| contents().check(&log(), &[ABORTED], Offset(0)..Offset(7), Offset(end));
        assert!(check(2).is_ok() && check(3).is_err());
    }
}
