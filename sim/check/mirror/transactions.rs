//! Judges what a failover has left of the source's transactions (MI9).
//!
//! The writers say which batches belong together, so nothing here pairs markers as the mirror does.

use std::collections::BTreeMap;

use ottla_admin::cluster::PartitionId;
use ottla_base::types::{Offset, TopicIdPartition};
use ottla_sim_invariants::Invariant::FailoverTearsNothing;
use ottla_storage::log::txn_index;

use super::logs::Partition;
use super::{State, Verdict, broken};

/// A batch of a transaction, as the source has acknowledged it.
#[derive(Clone, Debug)]
pub struct TransactionBatch {
    pub partition: PartitionId,
    pub offset: i64,
}

/// A batch of a transaction whose producer has asked for the commit.
#[derive(Debug)]
pub(super) struct Part {
    pub source: TopicIdPartition,
    pub batch: TransactionBatch,
    /// `Partition::elected_at` of the source when the producer asked.
    pub elected_at: Offset,
}

/// What a reader with `read_committed` gets of a part in the copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Committed,
    Missing,
    /// `invariants/causes.rs` has the cause, or the source has removed the batch before it was copied.
    Excused,
}

/// Whether the partition has a commit, and also records of its transaction.
pub(super) fn commits_records(partition: &Partition) -> bool {
    // The batches come from the newest on, so each marker comes before its records.
    let mut commits = BTreeMap::new();
    for batch in partition.committed().map(|written| &written.batch) {
        if batch.is_control() {
            let is_commit = txn_index::marker(batch).is_some_and(|marker| !marker.aborts);
            commits.insert(batch.producer_id(), is_commit);
        } else if batch.is_transactional() && commits.get(&batch.producer_id()) == Some(&true) {
            return true;
        }
    }
    false
}

impl State {
    pub(super) fn check_transactions(&mut self) -> Verdict {
        let mut is_cut = false;
        for parts in &self.transactions {
            let outcomes = Vec::from_iter(parts.iter().map(|part| self.outcome(part)));
            let is_missing = outcomes.contains(&Outcome::Missing);
            if is_missing && outcomes.contains(&Outcome::Committed) {
                let batches = parts.iter().map(|part| &part.batch);
                let evidence =
                    format!("a transaction has {:?}", Vec::from_iter(batches.zip(outcomes)));
                return broken(FailoverTearsNothing, evidence);
            }
            is_cut |= is_missing && parts.len() > 1;
        }

        if is_cut {
            self.count("mirror: transaction left out whole");
        }
        Ok(())
    }

    fn outcome(&self, Part { source, batch, elected_at }: &Part) -> Outcome {
        let original = &self.partitions[source];
        let losses = self.listed.get(&batch.partition).map(|listed| &listed.losses);
        if original.has_lost_records
            || original.elected_at != *elected_at
            || self.source_image.topic_by_id(source.0).is_none()
            || losses.is_some_and(|losses| !losses.is_empty())
        {
            return Outcome::Excused;
        }

        let Some(copy) = self.copy_of(*source).filter(|copy| copy.state().end > batch.offset)
        else {
            let may_be_removed = batch.offset < original.cleaned_end.max(original.start);
            return if may_be_removed { Outcome::Excused } else { Outcome::Missing };
        };
        let from_part =
            Vec::from_iter(copy.committed().take_while(|written| written.end() > batch.offset));
        let mut batches = from_part.into_iter().rev().map(|written| &written.batch);
        let Some(producer) = batches.next().and_then(|first| first.producer_id()) else {
            return Outcome::Excused;
        };

        let mut of_producer = batches.filter(|later| later.producer_id() == Some(producer));
        match of_producer.find(|later| later.is_control()).map(txn_index::marker) {
            Some(Some(marker)) if !marker.aborts => Outcome::Committed,
            Some(None) => Outcome::Excused,
            Some(Some(_)) | None => Outcome::Missing,
        }
    }
}
