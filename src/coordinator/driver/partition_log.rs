//! A partition that this broker leads, as the log of a coordinator.

use std::io;

use bytes::Bytes;
use ottla_base::types::{LeaderEpoch, Offset, VerificationGuard};
use ottla_protocol::records::validate::ValidationError;
use ottla_storage::log::append::AppendError;
use ottla_storage::log::producer_state::ProducerError;
use ottla_storage::log::txn_marker::TxnMarker;
use ottla_storage::partition::led_partition::LedPartition;
use ottla_storage::partition::produce::ProduceError;
use ottla_storage::partition::replica::LeadershipError;

use super::Log;
use crate::runtime::WriteError;

impl Log for LedPartition {
    fn epoch(&self) -> LeaderEpoch {
        LedPartition::epoch(self)
    }

    fn leads_alone(&self) -> bool {
        LedPartition::leads_alone(self)
    }

    fn is_blocked(&self) -> bool {
        LedPartition::is_blocked(self)
    }

    fn range(&self) -> (Offset, Offset) {
        LedPartition::range(self)
    }

    fn high_watermark(&self) -> Option<Offset> {
        LedPartition::high_watermark(self)
    }

    fn append(
        &self,
        batch: &Bytes,
        guard: Option<VerificationGuard>,
    ) -> Result<Offset, WriteError> {
        LedPartition::append(self, batch, guard).map_err(write_error)
    }

    fn append_marker(&self, marker: &TxnMarker) -> Result<Offset, WriteError> {
        LedPartition::append_marker(self, marker).map_err(write_error)
    }

    async fn committed(&self, end: Offset) -> Result<(), WriteError> {
        LedPartition::committed(self, end).await.map_err(write_error)
    }

    async fn read(&self, from: Offset, bytes_max: u32) -> io::Result<Bytes> {
        LedPartition::read(self, from, bytes_max).await
    }
}

fn write_error(error: ProduceError) -> WriteError {
    match error {
        ProduceError::Leadership(LeadershipError::NotEnoughReplicas { .. }) => {
            WriteError::Unavailable
        }
        ProduceError::Leadership(_) | ProduceError::Unavailable(_) => WriteError::NotLeader,
        ProduceError::NotInTransaction { .. } => WriteError::NotInTransaction,
        ProduceError::Append(AppendError::Producer(error)) => match error {
            ProducerError::InvalidProducerEpoch { .. } => WriteError::ProducerFenced,
            ProducerError::CoordinatorFenced { .. } => WriteError::CoordinatorFenced,
            ProducerError::InvalidTxnState { .. } => WriteError::NotInTransaction,
            // The marker of the previous transaction is not written yet.
            ProducerError::ConcurrentTransactions { .. }
            | ProducerError::OutOfOrderSequence { .. } => WriteError::Unavailable,
        },
        ProduceError::Append(AppendError::BatchTooLarge { .. }) => WriteError::TooLarge,
        ProduceError::Invalid(
            ValidationError::BatchTooLarge { .. } | ValidationError::SegmentTooSmall { .. },
        ) => WriteError::TooLarge,
        // The clock jumped between the creation of the batch and its validation.
        ProduceError::Invalid(_) => WriteError::Unavailable,
        // The disk is full, or has failed. In the second case the next attempt does not find the partition.
        ProduceError::Append(_) | ProduceError::UnknownProducer { .. } => WriteError::Unavailable,
        // The controller lets no topic of a coordinator be a mirror.
        ProduceError::Mirrored => WriteError::Unavailable,
    }
}
