//! InitProducerId: a producer starts, or continues after an error.
//!
//! A higher epoch fences every earlier producer with the same transactional id. Its open transaction is
//! aborted first.

use ottla_base::types::{ProducerId, ProducerIdAndEpoch};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::wire::Text;

use crate::transaction::state::{EPOCH_MAX, EndedBy, NO_EPOCH, Transaction, TransactionState};
use crate::transaction::{Refusal, TransactionContext, Transactions};

#[derive(Clone, Debug)]
pub struct InitProducer {
    pub id: Text,
    pub timeout_ms: i32,
    /// The current id and epoch of a producer that continues after an error (KIP-360).
    pub expected: Option<ProducerIdAndEpoch>,
    /// If the transactional id is new: the epoch of its producer.
    pub first_epoch: i16,
}

impl Transactions {
    /// Returns the id and epoch for the producer. `spare` is an unused producer id.
    pub fn on_init(
        &mut self,
        requested: &InitProducer,
        spare: Option<ProducerId>,
        ctx: &mut TransactionContext<'_>,
    ) -> Result<ProducerIdAndEpoch, Refusal> {
        let InitProducer { id, timeout_ms, expected, first_epoch } = requested;
        expected.map_or(Ok(()), |producer| self.check_restore(producer))?;
        let Some(known) = self.by_id.get(id) else {
            let producer_id = spare.ok_or(Refusal::NeedsProducerId)?;
            assert!((0..=EPOCH_MAX).contains(first_epoch), "a producer can have this epoch");
            let mut next = Transaction::new(producer_id, *timeout_ms, ctx.wall_ms);
            next.producer.epoch = *first_epoch;
            let producer = next.producer;
            self.store(id, next, ctx)?;
            return Ok(producer);
        };
        if known.state.is_prepared() {
            return Err(ErrorCode::ConcurrentTransactions.into());
        }
        // When the epochs of a producer id are used up, the coordinator assigns a new id. The producer may
        // not know it yet.
        let is_exchanged = |it: &ProducerIdAndEpoch| {
            it.epoch >= EPOCH_MAX && known.previous_producer_id == Some(it.id)
        };
        if expected.is_some_and(|it| it.id != known.producer.id && !is_exchanged(&it)) {
            return Err(ErrorCode::ProducerFenced.into());
        }
        let expected = expected.map(|it| it.epoch);
        if known.state == TransactionState::Ongoing {
            // A fenced producer must not abort the transaction of its successor.
            if expected.is_some_and(|epoch| epoch != known.producer.epoch) {
                return Err(ErrorCode::ProducerFenced.into());
            }
            let last_epoch = expected.unwrap_or(NO_EPOCH);
            let by = EndedBy::Coordinator { version: self.version, last_epoch };
            let next = known.decided(true, by, spare, ctx.wall_ms)?;
            self.store(id, next, ctx)?;
            return Err(ErrorCode::ConcurrentTransactions.into());
        }
        let mut known = known.clone();
        if self.predates_restore(known.producer) {
            // With its epochs used up, the producer gets a new id.
            known.producer.epoch = EPOCH_MAX;
        }
        let next = known.initialized(expected, spare, *timeout_ms, ctx.wall_ms)?;
        let producer = next.producer;
        self.store(id, next, ctx)?;
        Ok(producer)
    }
}
