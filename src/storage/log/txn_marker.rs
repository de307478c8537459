//! The marker that ends a transaction in one partition, as the coordinator sends it. Pure.
//!
//! It is one control record. The key says whether the transaction is committed or aborted. The value has
//! the epoch of the coordinator: i16 version = 0, i32 epoch.

use bytes::Bytes;

use crate::protocol::records::batch::Batch;
use crate::protocol::records::build::{BatchBuilder, BatchOptions, Producer};
use crate::protocol::records::control::ControlType;
use crate::types::ProducerIdAndEpoch;

const NO_SEQUENCE: i32 = -1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TxnMarker {
    pub producer: ProducerIdAndEpoch,
    pub aborts: bool,
    /// The leader epoch of the coordinator's partition. -1 if an operator ends the transaction, because it
    /// has no coordinator any more.
    pub coordinator_epoch: i32,
    /// The end of the transaction raised the producer's epoch (transaction version 2): no record of the
    /// transaction has that of the marker.
    pub raises_epoch: bool,
}

impl TxnMarker {
    pub fn to_batch(self, now_ms: i64) -> Batch {
        let TxnMarker { producer, aborts, coordinator_epoch, .. } = self;
        let mut batch = BatchBuilder::new(BatchOptions {
            producer: Some(Producer {
                id: producer.id,
                epoch: producer.epoch,
                base_sequence: NO_SEQUENCE,
            }),
            transactional: true,
            control: true,
            ..BatchOptions::default()
        });
        let [a, b, c, d] = coordinator_epoch.to_be_bytes();
        let kind = if aborts { ControlType::Abort } else { ControlType::Commit };
        batch.push_control(kind, now_ms, Bytes::copy_from_slice(&[0, 0, a, b, c, d]));
        batch.build_batch()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::producer_state::EndTxnMarker;
    use crate::log::txn_index;
    use crate::types::ProducerId;

    #[test]
    fn a_log_reads_the_marker_that_was_asked_for() {
        let producer = ProducerIdAndEpoch { id: ProducerId(7), epoch: 3 };
        for aborts in [false, true] {
            let coordinator_epoch = 259;
            let marker = TxnMarker { producer, aborts, coordinator_epoch, raises_epoch: true };
            let batch = marker.to_batch(5);
            assert_eq!(txn_index::marker(&batch), Some(EndTxnMarker { aborts, coordinator_epoch }));
            assert_eq!((batch.producer_epoch(), batch.is_transactional()), (3, true));
        }
    }
}
