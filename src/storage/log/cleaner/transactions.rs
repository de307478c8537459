//! Follows the transactions of a log that is cleaned. The records of aborted transactions are removed, and
//! a marker is removed after all records of its transaction. Pure.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::types::{Offset, ProducerId};
use ottla_protocol::records::batch::Batch;

use crate::log::txn_index::{self, AbortedTxn};

/// The state after the batches so far.
#[derive(Clone, Debug, Default)]
pub struct Transactions {
    /// Aborted transactions that begin later, in the order of their first offsets.
    aborted: BTreeMap<(Offset, ProducerId), AbortedTxn>,
    /// Aborted transactions that have begun, and whose marker comes later.
    begun: BTreeMap<ProducerId, AbortedTxn>,
    /// Producers with a batch of data since their last marker.
    with_data: BTreeSet<ProducerId>,
    /// Aborted transactions of which some records are in the log. They are in the new transaction index.
    pub remaining: Vec<AbortedTxn>,
}

impl Transactions {
    /// `aborted` has all aborted transactions that overlap the next batches.
    pub fn new(aborted: impl IntoIterator<Item = AbortedTxn>) -> Transactions {
        let aborted = aborted.into_iter().map(|it| ((it.first, it.producer), it)).collect();
        Transactions { aborted, ..Transactions::default() }
    }

    /// Whether the records of this batch can be removed: it belongs to an aborted transaction, or is the
    /// marker of a transaction without records.
    pub fn on_batch(&mut self, batch: &Batch) -> bool {
        while let Some(next) = self.aborted.first_entry()
            && next.key().0 <= batch.last_offset()
        {
            let transaction = next.remove();
            self.begun.insert(transaction.producer, transaction);
        }
        let Some(producer) = batch.producer_id().filter(|_| batch.is_transactional()) else {
            return false;
        };
        if !batch.is_control() {
            self.with_data.insert(producer);
            return self.begun.contains_key(&producer);
        }
        let Some(marker) = txn_index::marker(batch) else {
            // An earlier cleaning has removed the marker from this batch.
            return batch.record_count() == 0;
        };
        let aborted = self.begun.remove(&producer).filter(|_| marker.aborts);
        let has_data = self.with_data.remove(&producer);
        self.remaining.extend(aborted.filter(|_| has_data));
        !has_data
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use ottla_protocol::records::build::{BatchBuilder, BatchOptions, Producer};
    use ottla_protocol::records::control::ControlType;

    use super::*;

    #[test]
    fn a_control_record_that_is_no_marker_stays() {
        let producer = Some(Producer { id: ProducerId(1), epoch: 0, base_sequence: -1 });
        let options =
            BatchOptions { producer, transactional: true, control: true, ..Default::default() };
        let mut batch = BatchBuilder::new(options);
        batch.push_control(ControlType::LeaderChange, 0, Bytes::new());
        assert!(!Transactions::default().on_batch(&batch.build_batch()));
    }
}
