//! Leaves out the records of aborted transactions. A broker sends them all the same, with a list of who aborted
//! what from which offset on (KIP-98). Pure.

use std::collections::{BTreeSet, VecDeque};

use ottla_base::types::cold::ColdSort;
use ottla_base::types::{Offset, ProducerId};
use ottla_protocol::messages::fetch_response::AbortedTransaction;
use ottla_protocol::records::batch::BatchHeader;

/// The aborted transactions in one response.
pub struct AbortedTransactions {
    /// By first offset: those that begin further on.
    ahead: VecDeque<(Offset, ProducerId)>,
    /// Their records are being passed over.
    open: BTreeSet<ProducerId>,
}

impl AbortedTransactions {
    pub fn new(aborted: &[AbortedTransaction]) -> AbortedTransactions {
        let ahead = aborted.iter();
        let mut ahead: Vec<_> =
            ahead.map(|it| (Offset(it.first_offset), ProducerId(it.producer_id))).collect();
        ahead.cold_sort();
        AbortedTransactions { ahead: ahead.into(), open: BTreeSet::new() }
    }

    /// Whether the records of the next batch are to be seen. To be asked of each batch, in order.
    pub fn is_committed(&mut self, batch: &BatchHeader) -> bool {
        while let Some((_, producer)) =
            self.ahead.pop_front_if(|(first, _)| *first <= batch.last_offset())
        {
            self.open.insert(producer);
        }
        let Some(producer) = batch.producer_id() else { return true };
        if batch.is_control() {
            // The marker that ends the transaction. What comes then belongs to the next one.
            self.open.remove(&producer);
        }
        !(batch.is_transactional() && self.open.contains(&producer))
    }
}

#[cfg(test)]
mod tests {
    use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord, Producer};
    use ottla_protocol::records::control::ControlType;

    use super::*;

    fn batch(id: i64, at: i64, transactional: bool, marker: Option<ControlType>) -> BatchHeader {
        let mut builder = BatchBuilder::new(BatchOptions {
            base_offset: Offset(at),
            producer: Some(Producer { id: ProducerId(id), epoch: 0, base_sequence: 0 }),
            transactional,
            control: marker.is_some(),
            ..BatchOptions::default()
        });
        match marker {
            Some(kind) => builder.push_control(kind, 0, bytes::Bytes::new()),
            None => builder.push(NewRecord::default()),
        }
        *builder.build_batch().header()
    }

    #[test]
    fn only_the_batches_of_an_aborted_transaction_are_passed_over() {
        let aborted = AbortedTransaction { producer_id: 7, first_offset: 2 };
        let mut filter = AbortedTransactions::new(&[aborted]);
        let batches = [
            (batch(7, 1, true, None), true),
            (batch(7, 2, true, None), false),
            (batch(8, 3, true, None), true),
            (batch(7, 4, false, None), true),
            (batch(7, 5, true, None), false),
            (batch(7, 6, true, Some(ControlType::Abort)), true),
            (batch(7, 7, true, None), true),
        ];
        for (batch, expected) in batches {
            assert_eq!(filter.is_committed(&batch), expected, "{:?}", batch.base_offset());
        }
    }
}
