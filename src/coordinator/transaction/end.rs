//! EndTxn: a transaction is committed or aborted, by its producer or because it took too long.
//!
//! A response may be lost, so a repeated request must get the same response. Up to transaction version 1
//! all transactions of a producer have the same epoch, so a late retry may end the next transaction
//! (KAFKA-17754). Since version 2 each end raises the epoch, which prevents this.

use ottla_base::types::{ProducerId, ProducerIdAndEpoch};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::wire::Text;

use crate::runtime::WriteError;
use crate::transaction::state::{
    EPOCH_MAX, EPOCHS_RAISED_SINCE, EndedBy, NO_EPOCH, Transaction, TransactionState,
};
use crate::transaction::{Refusal, TopicPartitions, TransactionContext, Transactions};

/// For so long after the end of a transaction, the commit of an empty one may be ahead of its
/// records. With Kafka, the writing of the markers mostly hides that race.
const EARLY_COMMIT_MS_MAX: u64 = 5000;

#[derive(Clone, Debug)]
pub struct EndTransaction {
    pub id: Text,
    pub producer: ProducerIdAndEpoch,
    pub aborts: bool,
    /// The transaction version of the client.
    pub version: i16,
}

/// A decided transaction whose partitions need markers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ending {
    pub producer: ProducerIdAndEpoch,
    pub aborts: bool,
    pub raises_epoch: bool,
    /// The time of the decision. It is stored, so each later coordinator has the same one.
    pub decided_ms: i64,
    pub partitions: TopicPartitions,
}

/// The state of the transaction that a request wants to end.
enum Found {
    Open,
    /// An earlier request has ended it in the same way.
    Ended,
}

impl Transactions {
    /// Ends a transaction. Returns the producer id and epoch for the next one. `spare` is an unused
    /// producer id.
    pub fn on_end(
        &mut self,
        requested: &EndTransaction,
        spare: Option<ProducerId>,
        ctx: &mut TransactionContext<'_>,
    ) -> Result<ProducerIdAndEpoch, Refusal> {
        let EndTransaction { id, aborts, version, .. } = requested;
        self.check_restore(requested.producer)?;
        let known = self.by_id.get(id).ok_or(ErrorCode::InvalidProducerIdMapping)?;
        let found = match *version < EPOCHS_RAISED_SINCE {
            true => known.find_by_state(requested)?,
            false => known.find_by_epoch(requested, ctx.wall_ms)?,
        };
        if let Found::Ended = found {
            // A repetition: all markers are written.
            return Ok(known.producer);
        }
        let by = EndedBy::Producer { version: *version };
        let next = known.decided(*aborts, by, spare, ctx.wall_ms)?;
        let producer = next.next_producer();
        self.store(id, next, ctx)?;
        Ok(producer)
    }

    /// Aborts a transaction that takes too long, if it is still open.
    pub fn on_timeout(
        &mut self,
        id: &Text,
        spare: Option<ProducerId>,
        ctx: &mut TransactionContext<'_>,
    ) -> Result<(), Refusal> {
        let Some(late) = self.by_id.get(id).filter(|it| self.is_late(id, it, ctx)) else {
            return Ok(());
        };
        // With the older protocol the producer would not notice that its transaction was aborted, so it is
        // fenced.
        let keeps_epoch = self.version >= EPOCHS_RAISED_SINCE;
        let last_epoch = if keeps_epoch { late.producer.epoch } else { NO_EPOCH };
        let by = EndedBy::Coordinator { version: self.version, last_epoch };
        let next = late.decided(true, by, spare, ctx.wall_ms)?;
        self.store(id, next, ctx)?;
        Ok(())
    }

    /// The markers that a transaction needs. `None` if it has ended.
    pub fn ending(&self, id: &str) -> Option<Ending> {
        let known = self.by_id.get(id).filter(|it| it.state.is_prepared())?;
        Some(Ending {
            producer: known.producer,
            aborts: known.state.aborts(),
            raises_epoch: known.version >= EPOCHS_RAISED_SINCE,
            decided_ms: known.updated_ms,
            partitions: known.partitions.clone(),
        })
    }

    /// To be called when all partitions have the marker.
    pub fn on_ended(
        &mut self,
        id: &Text,
        producer: ProducerIdAndEpoch,
        ctx: &mut TransactionContext<'_>,
    ) -> Result<(), WriteError> {
        let is_it = |it: &&Transaction| it.state.is_prepared() && it.producer == producer;
        if let Some(known) = self.by_id.get(id).filter(is_it) {
            self.store(id, known.ended(ctx.wall_ms), ctx)?;
            self.on_next_may_begin(id, ctx);
        }
        Ok(())
    }
}

impl Transaction {
    /// Finds the transaction by its state, up to transaction version 1.
    fn find_by_state(&self, requested: &EndTransaction) -> Result<Found, ErrorCode> {
        if requested.producer.id != self.producer.id {
            return Err(ErrorCode::InvalidProducerIdMapping);
        }
        if requested.producer.epoch != self.producer.epoch {
            return Err(ErrorCode::ProducerFenced);
        }
        match self.state {
            TransactionState::Ongoing => Ok(Found::Open),
            TransactionState::Empty => Err(ErrorCode::InvalidTxnState),
            // A repetition: the transaction is decided.
            _ => self.find_decided(requested.aborts),
        }
    }

    /// Finds the transaction by the producer epoch, since transaction version 2.
    fn find_by_epoch(&self, requested: &EndTransaction, now_ms: i64) -> Result<Found, ErrorCode> {
        let ProducerIdAndEpoch { id, epoch } = requested.producer;
        let is_current = requested.producer == self.producer;
        let is_exchanged =
            epoch == EPOCH_MAX && self.previous_producer_id == Some(id) && self.producer.epoch == 0;
        let is_retry = match id == self.producer.id {
            // With the older protocol the end of a transaction did not raise the epoch: another producer did,
            // which has fenced this one.
            true if self.version < EPOCHS_RAISED_SINCE => false,
            true => epoch.checked_add(1) == Some(self.producer.epoch),
            false => is_exchanged,
        };
        if self.state.is_prepared() && requested.producer == self.next_producer() {
            // The request is for the next transaction, which cannot have begun.
            return Err(ErrorCode::ConcurrentTransactions);
        }
        if id != self.producer.id && !is_retry {
            return Err(ErrorCode::InvalidProducerIdMapping);
        }
        match self.state {
            TransactionState::Ongoing if is_current => Ok(Found::Open),
            TransactionState::Ongoing | TransactionState::Empty if !is_current => {
                Err(ErrorCode::ProducerFenced)
            }
            // A producer repeats only its own decision, so the coordinator has aborted this one for
            // its timeout. Kafka Streams survives this code, and not INVALID_TXN_STATE (KAFKA-20785).
            _ if is_retry && self.state.aborts() && !requested.aborts => {
                Err(ErrorCode::ProducerFenced)
            }
            // A repetition: the first request has raised the epoch.
            _ if is_retry => self.find_decided(requested.aborts),
            // The transaction is empty, perhaps because adding partitions failed. Clients abort in this
            // case.
            _ if is_current && requested.aborts => Ok(Found::Open),
            // Java's producer may send a commit ahead of its records. After this code it sends the
            // records first, and then the commit again.
            _ if is_current && self.has_just_ended(now_ms) => {
                Err(ErrorCode::ConcurrentTransactions)
            }
            _ if is_current => Err(ErrorCode::InvalidTxnState),
            _ => Err(ErrorCode::ProducerFenced),
        }
    }

    fn has_just_ended(&self, now_ms: i64) -> bool {
        let has_ended =
            self.state != TransactionState::Empty && self.version >= EPOCHS_RAISED_SINCE;
        has_ended && now_ms.abs_diff(self.updated_ms) < EARLY_COMMIT_MS_MAX
    }

    fn find_decided(&self, aborts: bool) -> Result<Found, ErrorCode> {
        if self.state.aborts() != aborts {
            return Err(ErrorCode::InvalidTxnState);
        }
        match self.state.is_prepared() {
            true => Err(ErrorCode::ConcurrentTransactions),
            false => Ok(Found::Ended),
        }
    }
}
