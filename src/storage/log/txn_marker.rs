//! The marker that ends a transaction in one partition, as the coordinator sends it. Pure.
//!
//! It is one control record. The key says whether the transaction is committed or aborted. The value has
//! the epoch of the coordinator: i16 version = 0, i32 epoch.

use bytes::Bytes;
use ottla_base::types::ProducerIdAndEpoch;
use ottla_protocol::records::batch::Batch;
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, Producer};
use ottla_protocol::records::control::ControlType;

const NO_SEQUENCE: i32 = -1;
/// A timestamp in the future delays the retention of its segment. So a leader takes the time of the
/// decision only if the coordinator's clock is at most so far ahead of its own.
const DECIDED_AHEAD_MS_MAX: i64 = 3_600_000;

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
    /// When the coordinator decided the end. It becomes the timestamp of all markers of the
    /// transaction, and a mirror pairs them by that. `None` if the sender does not say.
    pub decided_ms: Option<i64>,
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
        let latest_ms = now_ms.saturating_add(DECIDED_AHEAD_MS_MAX);
        let timestamp_ms =
            self.decided_ms.filter(|decided_ms| (0..=latest_ms).contains(decided_ms));
        batch.push_control(
            kind,
            timestamp_ms.unwrap_or(now_ms),
            Bytes::copy_from_slice(&[0, 0, a, b, c, d]),
        );
        batch.build_batch()
    }
}

#[cfg(test)]
mod tests {
    use ottla_base::types::ProducerId;

    use super::*;
    use crate::log::producer_state::EndTxnMarker;
    use crate::log::txn_index;

    #[test]
    fn a_log_reads_the_marker_that_was_asked_for() {
        let producer = ProducerIdAndEpoch { id: ProducerId(7), epoch: 3 };
        for aborts in [false, true] {
            let coordinator_epoch = 259;
            let marker = TxnMarker {
                producer,
                aborts,
                coordinator_epoch,
                raises_epoch: true,
                decided_ms: None,
            };
            let batch = marker.to_batch(5);
            assert_eq!(txn_index::marker(&batch), Some(EndTxnMarker { aborts, coordinator_epoch }));
            assert_eq!((batch.producer_epoch(), batch.is_transactional()), (3, true));
        }
    }

    #[test]
    fn a_marker_has_the_time_of_its_decision_unless_that_is_far_in_the_future() {
        let producer = ProducerIdAndEpoch { id: ProducerId(7), epoch: 3 };
        let timestamp_ms = |decided_ms| {
            let marker = TxnMarker {
                producer,
                aborts: false,
                coordinator_epoch: 0,
                raises_epoch: false,
                decided_ms,
            };
            marker.to_batch(1000).max_timestamp_ms()
        };

        assert_eq!(timestamp_ms(Some(990)), 990);
        assert_eq!(timestamp_ms(Some(1010)), 1010);
        assert_eq!(timestamp_ms(Some(i64::MAX)), 1000);
        assert_eq!(timestamp_ms(None), 1000);
    }
}
