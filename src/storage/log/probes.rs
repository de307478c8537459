//! The events that a log reports to the simulator.

use ottla_base::env::probe;
use ottla_base::types::{LeaderEpoch, Offset};
use ottla_protocol::records::batch::BatchHeader;

use crate::log::Log;
use crate::log::producer_state::BatchMetadata;

impl Log {
    pub fn probe_epochs(&self) -> Vec<(LeaderEpoch, Offset)> {
        self.epochs.entries().iter().map(|entry| (entry.epoch, entry.start)).collect()
    }

    /// The state of all producers. `expired_at_ms` is set if `expire_producers` was just called.
    pub fn probe_producers(&self, expired_at_ms: Option<i64>) -> probe::ProducerStates {
        let known = self.producers.iter().map(|(id, producer)| probe::ProducerState {
            id,
            epoch: producer.epoch(),
            timestamp_ms: producer.timestamp_ms(),
            batches: producer.batches().iter().map(probe_batch).collect(),
        });
        let expiration_ms = self.config.producer_id_expiration_ms;
        probe::ProducerStates { expired_at_ms, expiration_ms, known: known.collect() }
    }
}

fn probe_batch(batch: &BatchMetadata) -> probe::ProducerBatch {
    probe::ProducerBatch {
        first_sequence: batch.first_sequence(),
        last_sequence: batch.last_sequence,
        base: batch.base_offset(),
        end: batch.last_offset.plus(1),
    }
}

/// The producer id, epoch and sequence of `batch`. `None` without a producer.
pub fn probe_sequence(batch: &BatchHeader) -> Option<probe::BatchSequence> {
    Some(probe::BatchSequence {
        producer: batch.producer_id()?,
        epoch: batch.producer_epoch(),
        first_sequence: batch.base_sequence(),
        last_sequence: batch.last_sequence(),
    })
}
