//! One partition as a log without tiers, retention or compaction would have it. An error is the evidence.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use ottla_base::env::probe::{Event, ProducerStates, RetentionRules};
use ottla_base::types::Offset;
use ottla_base::types::cold::ColdCollect;
use ottla_protocol::records::batch::Batch;
use ottla_storage::log::txn_index;

use crate::objects::format::Aborted;
use crate::state::expected_producers::may_expire_in;

const DECOMPRESSED_BYTES_MAX: usize = 16 << 20;

type Checked = Result<(), String>;

#[derive(Default)]
pub struct LogModel {
    /// As they were committed, by their ends.
    batches: BTreeMap<Offset, Batch>,
    /// When the high watermark first reached each of its values.
    commits: BTreeMap<Offset, Duration>,
    /// A committed batch could not be read, so no contents are compared.
    is_incomplete: bool,
    /// The nodes whose logs were emptied at this offset, and have not got the producers of a leader since.
    emptied: BTreeMap<usize, Offset>,
    /// One of those was elected, so no replica need know the producers below (decision 0061).
    forgotten_end: Offset,
    pub is_compacted: bool,
    /// A client or the total retention has let go of the records below.
    pub deleted_end: Offset,
}

/// Whether a consumer with read_committed gets each batch of data. `None` while its transaction is open.
fn visibility<'a>(
    batches: impl DoubleEndedIterator<Item = &'a Batch>,
) -> BTreeMap<Offset, (&'a Batch, Option<bool>)> {
    let (mut commits, mut all) = (BTreeMap::new(), BTreeMap::new());
    for batch in batches.rev() {
        commits.extend(txn_index::marker(batch).map(|it| (batch.producer_id(), !it.aborts)));
        let is_visible = if batch.is_transactional() {
            commits.get(&batch.producer_id()).copied()
        } else {
            Some(true)
        };
        all.extend((!batch.is_control()).then_some((batch.base_offset(), (batch, is_visible))));
    }
    all
}

/// The offset of the value of each key.
fn table<'a>(
    batches: impl DoubleEndedIterator<Item = &'a Batch>,
    start: Offset,
) -> BTreeSet<Offset> {
    let mut latest = BTreeMap::new();
    for (batch, _) in visibility(batches).into_values().filter(|it| it.1 == Some(true)) {
        for record in batch.records(DECOMPRESSED_BYTES_MAX).map_while(Result::ok) {
            let offset = batch.offset_of(&record);
            latest.extend(record.key.map(|key| (key, record.value.map(|_| offset))));
        }
    }
    latest.into_values().flatten().filter(|it| *it >= start).cold_collect()
}

impl LogModel {
    pub fn end(&self) -> Offset {
        self.commits.keys().next_back().copied().unwrap_or_default()
    }

    pub fn on_high_watermark(&mut self, offset: Offset, now: Duration) {
        self.commits.extend((offset > self.end()).then_some((offset, now)));
    }

    pub fn on_committed(&mut self, base: Offset, read: impl FnOnce() -> Option<Batch>) {
        let end = self.batches.keys().next_back().copied().unwrap_or_default();
        if base >= end && !self.is_incomplete {
            match read().filter(|it| base == end && it.verify_crc().is_ok()) {
                Some(batch) => _ = self.batches.insert(batch.next_offset(), batch),
                None => self.is_incomplete = true,
            }
        }
    }

    /// When all below `end` was committed.
    pub fn committed_at(&self, end: Offset) -> Duration {
        if end == Offset(0) {
            Duration::ZERO
        } else {
            self.commits.range(end..).next().map_or(Duration::MAX, |it| *it.1)
        }
    }

    fn within(&self, span: Range<Offset>) -> impl DoubleEndedIterator<Item = &Batch> {
        self.batches.range(span.start.plus(1)..span.end.max(span.start).plus(1)).map(|it| it.1)
    }

    /// They are those of `span`, but for what compaction has removed.
    pub fn compare(&self, batches: &[Batch], span: Range<Offset>) -> Checked {
        let is_same = |batch: &&Batch| {
            self.batches.get(&batch.next_offset()).is_some_and(|it| match self.is_compacted {
                true => {
                    (it.base_offset(), it.leader_epoch())
                        == (batch.base_offset(), batch.leader_epoch())
                }
                false => it.to_bytes() == batch.to_bytes(),
            })
        };
        match (batches.iter().find(|it| !is_same(it)), self.within(span.clone()).count()) {
            _ if span.end > self.end() => {
                Err(format!("only the records below {} are committed", self.end()))
            }
            _ if self.is_incomplete => Ok(()),
            (Some(other), _) => Err(format!("this is not committed: {:?}", other.header())),
            (_, count) if count != batches.len() && !self.is_compacted => {
                Err(format!("it has {} batches of {count}", batches.len()))
            }
            _ => Ok(()),
        }
    }

    /// A compacted log has the values of the time of its end.
    pub fn compare_tables(&self, batches: &[Batch], span: Range<Offset>) -> Checked {
        if !self.is_compacted || self.is_incomplete {
            return Ok(());
        }
        let (found, expected) =
            (table(batches.iter(), span.start), table(self.within(span.clone()), span.start));
        let wrong = found.symmetric_difference(&expected).next();
        wrong.map_or(Ok(()), |at| {
            Err(format!(
                "the value at offset {at} is {}",
                if found.contains(at) { "back" } else { "lost" }
            ))
        })
    }

    /// All transactions of a segment have ended, and it knows how.
    pub fn check_segment(
        &self,
        batches: &[Batch],
        aborted: &[Aborted],
        span: Range<Offset>,
    ) -> Checked {
        self.compare(batches, span.clone())?;
        let expected = visibility(self.within(span.start..self.end()));
        for batch in batches
            .iter()
            .filter(|it| !self.is_incomplete && !it.is_control() && it.record_count() > 0)
        {
            let base = batch.base_offset();
            let is_aborted = aborted.iter().any(|it| {
                Some(it.producer) == batch.producer_id() && (it.first..it.marker).contains(&base)
            });
            if expected[&base].1 != Some(!is_aborted) {
                return Err(format!(
                    "the batch at {base} is visible: {:?}; aborted are {aborted:?}",
                    expected[&base].1
                ));
            }
        }
        Ok(())
    }

    /// The log is to begin at `start`: each earlier batch is too old, or enough bytes follow it.
    pub fn on_expired(&mut self, start: Offset, rules: RetentionRules) -> Checked {
        let mut rest: u64 =
            self.within(self.deleted_end..self.end()).map(|it| u64::from(it.size_bytes())).sum();
        for batch in self.within(self.deleted_end..start).filter(|_| !self.is_incomplete) {
            rest -= u64::from(batch.size_bytes());
            let is_old = rules.retention_ms.is_some_and(|max| {
                rules.now_ms.saturating_sub(batch.max_timestamp_ms()) > max as i64
            });
            if !is_old && rules.retention_bytes.is_none_or(|max| rest < max) {
                return Err(format!(
                    "it begins at {start}, by {rules:?}; {rest} bytes follow {:?}",
                    batch.header()
                ));
            }
        }
        self.deleted_end = start.max(self.deleted_end);
        Ok(())
    }

    pub fn track_emptied(&mut self, node: usize, is_leader: bool, event: &Event) {
        match *event {
            Event::Truncated { start, end, .. } if start == end => {
                _ = self.emptied.insert(node, end)
            }
            Event::ProducersInstalled { .. } => _ = self.emptied.remove(&node),
            _ => {}
        }
        if let Some(&end) = self.emptied.get(&node).filter(|_| is_leader) {
            self.forgotten_end = end.max(self.forgotten_end);
        }
    }

    /// A replica that begins at `end` knows the last batch of each producer that may retry it.
    /// Its leader may have counted as idle all the time that the run has `lasted`, or at a start
    /// the time since the producer's last timestamp.
    pub fn check_producers(
        &self,
        told: &ProducerStates,
        end: Offset,
        now_ms: i64,
        lasted: Duration,
    ) -> Checked {
        let last: BTreeMap<_, _> = self
            .within(self.deleted_end.max(self.forgotten_end)..end)
            .filter_map(|it| Some((it.producer_id()?, it)))
            .cold_collect();
        for (id, batch) in
            last.into_iter().filter(|(_, it)| !self.is_incomplete && !it.is_control())
        {
            let known = told
                .known
                .iter()
                .find(|it| it.id == id)
                .map(|it| (it.epoch, it.batches.last().map(|it| it.end)));
            let seems_old = now_ms.saturating_sub(batch.max_timestamp_ms()) >= told.expiration_ms;
            let has_expired =
                known.is_none() && (seems_old || may_expire_in(lasted, told.expiration_ms));
            if known != Some((batch.producer_epoch(), Some(batch.next_offset()))) && !has_expired {
                return Err(format!(
                    "it begins at {end}, and knows {known:?} of {:?}",
                    batch.header()
                ));
            }
        }
        Ok(())
    }
}
