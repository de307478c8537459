//! AddPartitionsToTxn: partitions join the transaction before records are written to them.
//!
//! The first partition begins the transaction. If the previous transaction has not ended yet, the request
//! waits a moment for that, because the client would retry only after a pause.

use ottla_base::types::ProducerIdAndEpoch;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::wire::Text;

use crate::runtime::RequestId;
use crate::transaction::state::{EPOCH_MAX, TransactionState};
use crate::transaction::{TopicPartitions, TransactionContext, TransactionTimer, Transactions};

/// Requests that wait for the end of one transaction.
const WAITING_MAX: usize = 16;

#[derive(Clone, Debug)]
pub struct AddPartitions {
    pub id: Text,
    pub producer: ProducerIdAndEpoch,
    pub partitions: TopicPartitions,
    /// The transaction version of the client.
    pub version: i16,
}

impl Transactions {
    /// Responds when the partitions are in the transaction, or cannot be.
    pub fn on_add_partitions(
        &mut self,
        requested: AddPartitions,
        request: RequestId,
        ctx: &mut TransactionContext<'_>,
    ) {
        let added = self.add_partitions(&requested, ctx);
        let waits = added == Err(ErrorCode::ConcurrentTransactions);
        if !waits || ctx.config.wait_for_end_ms == 0 {
            return ctx.respond(request, added);
        }
        let waiting = self.waiting.entry(requested.id.clone()).or_default();
        if waiting.requests.len() >= WAITING_MAX {
            return ctx.respond(request, added);
        }
        if waiting.requests.is_empty() {
            let until = ctx.after_ms(ctx.config.wait_for_end_ms);
            waiting.deadline.set(until, TransactionTimer::WaitForEnd(requested.id.clone()), ctx);
        }
        waiting.requests.push((request, requested));
    }

    /// To be called when the previous transaction has ended.
    pub(super) fn on_next_may_begin(&mut self, id: &str, ctx: &mut TransactionContext<'_>) {
        let Some((id, mut waiting)) = self.waiting.remove_entry(id) else { return };
        // Else it would end the wait of a later transaction.
        waiting.deadline.clear(&TransactionTimer::WaitForEnd(id), ctx);
        for (request, requested) in waiting.requests {
            let added = self.add_partitions(&requested, ctx);
            ctx.respond(request, added);
        }
    }

    /// As `on_add_partitions`, but does not wait for the end of the previous transaction.
    pub fn add_partitions(
        &mut self,
        requested: &AddPartitions,
        ctx: &mut TransactionContext<'_>,
    ) -> Result<(), ErrorCode> {
        let AddPartitions { id, producer, partitions, version } = requested;
        self.check_producer(id, *producer)?;
        let known = &self.by_id[id];
        if known.state == TransactionState::Ongoing && known.contains(partitions) {
            // A repetition: the transaction has these partitions.
            return Ok(());
        }
        let next = known.with_partitions(partitions, *version, ctx.wall_ms);
        self.store(id, next, ctx).map_err(|error| error.code())
    }

    /// The partitions of `requested` that are not in the producer's transaction.
    pub fn missing_partitions(
        &self,
        requested: &AddPartitions,
    ) -> Result<TopicPartitions, ErrorCode> {
        self.check_producer(&requested.id, requested.producer)?;
        let known = &self.by_id[&requested.id].partitions;
        let mut missing = requested.partitions.clone();
        for (topic, partitions) in &mut missing {
            partitions.retain(|index| !known.get(topic).is_some_and(|it| it.contains(index)));
        }
        missing.retain(|_, partitions| !partitions.is_empty());
        Ok(missing)
    }

    /// Whether the producer may take part in a transaction now.
    fn check_producer(&self, id: &str, producer: ProducerIdAndEpoch) -> Result<(), ErrorCode> {
        self.check_restore(producer)?;
        let known = self.by_id.get(id).ok_or(ErrorCode::InvalidProducerIdMapping)?;
        if known.state.is_prepared() && producer == known.next_producer() {
            return Err(ErrorCode::ConcurrentTransactions);
        }
        if producer.id != known.producer.id {
            return Err(ErrorCode::InvalidProducerIdMapping);
        }
        if producer.epoch != known.producer.epoch || producer.epoch > EPOCH_MAX {
            return Err(ErrorCode::ProducerFenced);
        }
        Ok(())
    }
}
