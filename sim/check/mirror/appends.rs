//! Judges a batch that a leader of the copy appends, by what the source has committed (MI1 to MI4).

use std::collections::BTreeMap;
use std::ops::Range;

use ottla_admin::mirror::promotion::OpenTransaction;
use ottla_protocol::records::batch::Batch;
use ottla_sim_invariants::Invariant::{
    MirrorDestroysNothing, MirrorMatchesSource, MirrorSkipsNothing, OnlyMirrorAppends,
};
use ottla_sim_invariants::Violation;
use ottla_storage::log::txn_index;

use super::logs::{Partition, Record, Written, records};
use super::{Verdict, broken};

/// What a log of the copy has, up to some batch.
#[derive(Clone, Default)]
pub struct CopyState {
    /// The last batch of the source that was copied.
    pub original: Option<usize>,
    /// The first offsets of the open mirrored transactions, by their producer's id in the copy.
    pub open: BTreeMap<i64, i64>,
    /// The end of what the mirror has appended.
    pub end: i64,
    /// The mirror has appended no open transaction below.
    pub stable_end: i64,
    /// A producer of the copy's own cluster has written.
    pub has_own: bool,
    /// What was added to the ids of the source's producers.
    pub shift: Option<i64>,
}

/// What the commands have told the operator about one partition.
#[derive(Default)]
pub struct Listed {
    pub aborted: Vec<OpenTransaction>,
    pub losses: Vec<Range<i64>>,
}

/// A batch that no producer of the copy's own cluster has written.
pub struct Append<'a> {
    pub source: &'a Partition,
    pub copy: &'a Partition,
    /// Its state is still that before it.
    pub written: &'a Written,
    pub listed: &'a Listed,
    /// Whether the committed metadata has `mirror.source`.
    pub is_mirror: bool,
}

impl Append<'_> {
    /// Returns the state behind the batch.
    pub fn check(&self) -> Result<CopyState, Violation> {
        let Written { batch, state: before, .. } = self.written;
        let mut state = before.clone();
        let producer = batch.producer_id().map(|id| id.0);
        let mut ended = None;
        match producer.filter(|_| batch.is_transactional()) {
            Some(id) if batch.is_control() => ended = state.open.remove(&id),
            Some(id) => _ = state.open.entry(id).or_insert(self.written.base()),
            None => {}
        }

        // A command that is repeated may write its marker twice.
        let is_listed_abort = txn_index::marker(batch).is_some_and(|marker| marker.aborts)
            && self.listed.aborted.iter().any(|listed| {
                Some(listed.producer_id) == producer && ended.is_none_or(|at| at == listed.offset)
            });
        if is_listed_abort && !self.is_mirror {
            return Ok(state);
        }
        if before.has_own {
            return broken(OnlyMirrorAppends, "it follows a batch of the copy's own producers");
        }

        let is_filler = producer.is_none() && batch.record_count() == 0;
        if is_filler || (is_listed_abort && self.is_listed_loss(self.written.base())) {
            let covers = |other: &Written| other.is_committed && other.end() >= self.written.end();
            if !self.source.batches.iter().rev().any(covers) {
                return broken(MirrorMatchesSource, "the source has never committed so much");
            }
        } else {
            let original = self.find_original()?;
            let at_source = self.source.batches[original].batch.producer_id();
            let shift = producer.zip(at_source).map(|(id, at_source)| id - at_source.0);
            if shift.is_some_and(|shift| *state.shift.get_or_insert(shift) != shift) {
                return broken(MirrorMatchesSource, "it is of another producer at the source");
            }
            state.original = Some(original);
        }
        self.check_omitted()?;

        state.end = self.written.end();
        state.stable_end = state.open.values().copied().fold(state.end, i64::min);
        Ok(state)
    }

    fn find_original(&self) -> Result<usize, Violation> {
        let Append { source, written, .. } = *self;
        let originals = Vec::from_iter((0..source.batches.len()).filter(|at| {
            let original = &source.batches[*at];
            original.is_committed && is_copy(&written.batch, &original.batch)
        }));
        if originals.is_empty() {
            let evidence = format!("the source never committed {:?}", records(&written.batch));
            return broken(MirrorMatchesSource, evidence);
        }

        match originals.into_iter().rfind(|at| continues(source, Some(*at), &written.state)) {
            Some(original) => Ok(original),
            None => broken(MirrorSkipsNothing, "the source has another batch before it"),
        }
    }

    /// Each record of the source in the offsets of the batch is in it, or gone for a good reason.
    fn check_omitted(&self) -> Verdict {
        let Append { source, written, .. } = *self;
        // After a loss it is unknown which of the source's branches a gap was in.
        if source.has_lost_records {
            return Ok(());
        }

        let kept = records(&written.batch);
        let reaching = source.committed().take_while(|other| other.end() > written.base());
        for original in reaching.filter(|other| other.base() < written.end()) {
            for record in records(&original.batch) {
                let offset = record.offset;
                if !(written.base()..written.end()).contains(&offset) || kept.contains(&record) {
                    continue;
                }

                if offset < source.start {
                    if written.state.original.is_some() && !self.is_listed_loss(offset) {
                        let evidence = format!("it passes the deleted {record:?} without a word");
                        return broken(MirrorDestroysNothing, evidence);
                    }
                } else if offset >= source.cleaned_end || !self.is_obsolete(original, &record) {
                    return broken(MirrorSkipsNothing, format!("it leaves out {record:?}"));
                }
            }
        }
        Ok(())
    }

    fn is_listed_loss(&self, offset: i64) -> bool {
        self.listed.losses.iter().any(|lost| lost.contains(&offset))
    }

    /// Whether the copy means the same without this record of `original`.
    fn is_obsolete(&self, original: &Written, record: &Record) -> bool {
        let Append { source, copy, written, .. } = *self;
        let producer = original.batch.producer_id();
        if original.batch.is_control() {
            let in_copy = producer.zip(written.state.shift).map(|(id, shift)| id.0 + shift);
            return in_copy.is_none_or(|id| !written.state.open.contains_key(&id));
        }

        let later = || source.committed().take_while(|other| other.base() >= original.base());
        let of_producer = later().filter(|other| other.batch.producer_id() == producer);
        let marker = of_producer.filter_map(|other| txn_index::marker(&other.batch)).last();
        let is_aborted = marker.is_some_and(|marker| marker.aborts);

        let last_of_key = |batches: &mut dyn Iterator<Item = &Written>| {
            let mut all = batches.flat_map(|other| records(&other.batch).into_iter().rev());
            all.find(|other| other.key == record.key)
        };
        let is_replaced = last_of_key(&mut later()).is_some_and(|last| last.offset > record.offset);
        let deletes_nothing = record.value.is_none()
            && last_of_key(&mut copy.branch(written.parent))
                .is_none_or(|last| last.value.is_none());
        is_aborted || is_replaced || deletes_nothing
    }
}

/// Whether the source's branch of `last` has the last batch that was copied. A mirror cannot see a
/// difference once the source has deleted or compacted that batch, so then this is true, too.
pub fn continues(source: &Partition, last: Option<usize>, state: &CopyState) -> bool {
    let Some(copied) = state.original.map(|at| &source.batches[at]) else { return true };
    let mut reaching = source.branch(last).take_while(|other| other.end() >= copied.end());
    reaching.any(|other| is_copy(&copied.batch, &other.batch))
        || copied.end() <= source.start
        || copied.base() < source.cleaned_end
}

/// Compaction may have removed records from `batch`.
fn is_copy(batch: &Batch, original: &Batch) -> bool {
    let fields = |batch: &Batch| {
        let kind = (batch.is_transactional(), batch.is_control(), batch.producer_id().is_some());
        (batch.next_offset(), batch.producer_epoch(), batch.base_sequence(), kind)
    };
    if batch.base_offset() != original.base_offset() || fields(batch) != fields(original) {
        return false;
    }

    let originals = records(original);
    records(batch).iter().all(|record| originals.contains(record))
}
