//! Verifies that a producer may begin a transaction in this partition (KIP-890).
//!
//! The first records of a transaction are appended only after the coordinator has confirmed that the
//! partition belongs to it. The transaction may end between this response and the append. Then its marker
//! revokes the permission, because records after the marker would remain in an open transaction for ever.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_base::types::{LeaderEpoch, ProducerId, ProducerIdAndEpoch, VerificationGuard};
use ottla_protocol::records::batch::BatchHeader;
use serde::{Deserialize, Serialize};

use crate::log::append::AppendError;
use crate::log::producer_state::{AppendOrigin, ProducerError, ProducerState, ProducerStates};
use crate::log::txn_marker::TxnMarker;
use crate::partition::fetch::FetchError;
use crate::partition::produce::{AppendTerms, ProduceError};
use crate::partition::replica::LeadershipError;
use crate::partition::{Partition, State};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Verifications {
    /// The permission is valid only in this leader epoch, because another leader may have written markers.
    leader_epoch: LeaderEpoch,
    by_producer: BTreeMap<ProducerId, Entry>,
    last_guard: u64,
    /// The last guard of an earlier leader epoch.
    last_outdated_guard: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Entry {
    guard: VerificationGuard,
    epoch: i16,
    /// The lowest sequence of all waiting appends, which must be appended first.
    sequence_min: i32,
    /// The number of waiting appends.
    holders: u32,
}

impl Verifications {
    /// An append begins to wait for the coordinator.
    pub fn begin(
        &mut self,
        leader_epoch: LeaderEpoch,
        producer: ProducerIdAndEpoch,
        sequence: i32,
    ) -> VerificationGuard {
        if self.leader_epoch != leader_epoch {
            self.by_producer.clear();
            (self.leader_epoch, self.last_outdated_guard) = (leader_epoch, self.last_guard);
        }
        let ProducerIdAndEpoch { id, epoch } = producer;
        if let Some(entry) = self.by_producer.get_mut(&id)
            && entry.epoch == epoch
        {
            entry.holders += 1;
            entry.sequence_min = entry.sequence_min.min(sequence);
            return entry.guard;
        }
        self.last_guard += 1;
        let guard = VerificationGuard(self.last_guard);
        let entry = Entry { guard, epoch, sequence_min: sequence, holders: 1 };
        let is_newer = self.by_producer.get(&id).is_none_or(|known| known.epoch < epoch);
        if is_newer {
            self.by_producer.insert(id, entry);
        }
        guard
    }

    /// The append has ended, or was given up.
    pub fn end(&mut self, producer: ProducerId, guard: VerificationGuard) {
        let Some(entry) = self.by_producer.get_mut(&producer) else { return };
        if entry.guard == guard {
            entry.holders -= 1;
            if entry.holders == 0 {
                self.by_producer.remove(&producer);
            }
        }
    }

    /// To be called when a transaction has ended. The next one may be waiting already, with the epoch of
    /// the marker.
    pub fn on_marker(&mut self, marker: &TxnMarker) {
        let ProducerIdAndEpoch { id, epoch } = marker.producer;
        let is_next = |waiting: i16| waiting > epoch || (marker.raises_epoch && waiting == epoch);
        if self.by_producer.get(&id).is_some_and(|entry| !is_next(entry.epoch)) {
            self.by_producer.remove(&id);
        }
    }

    /// The first sequence that may be appended, if `guard` is still valid.
    fn sequence_min(
        &self,
        leader_epoch: LeaderEpoch,
        producer: ProducerId,
        guard: VerificationGuard,
    ) -> Option<i32> {
        let entry = self.by_producer.get(&producer).filter(|it| it.guard == guard)?;
        (self.leader_epoch == leader_epoch).then_some(entry.sequence_min)
    }

    /// Checks that `batch` belongs to an open transaction, or may begin one.
    pub fn check(
        &self,
        leader_epoch: LeaderEpoch,
        producers: &ProducerStates,
        batch: &BatchHeader,
        terms: &AppendTerms,
    ) -> Result<(), ProduceError> {
        let Some(id) = batch.producer_id().filter(|_| batch.is_transactional()) else {
            return Ok(());
        };
        if producers.is_in_transaction(ProducerIdAndEpoch { id, epoch: batch.producer_epoch() }) {
            return Ok(());
        }
        // The epoch is checked first, because a fenced producer can continue if it gets the right error.
        producers.check(batch, AppendOrigin::Coordinator).map_err(AppendError::from)?;
        let is_outdated = |guard: VerificationGuard| {
            self.leader_epoch != leader_epoch || guard.0 <= self.last_outdated_guard
        };
        if terms.guard.is_some_and(is_outdated) {
            // The transaction may well be open. The producer tries again, and is verified again.
            return Err(LeadershipError::NotLeader(leader_epoch).into());
        }
        let allowed = terms.guard.and_then(|guard| self.sequence_min(leader_epoch, id, guard));
        let expected = allowed.ok_or(ProduceError::NotInTransaction { producer: id })?;
        let sent = batch.base_sequence();
        if terms.origin == AppendOrigin::Client && producers.get(id).is_none() && sent > expected {
            let error = ProducerError::OutOfOrderSequence { producer: id, sent, expected };
            return Err(AppendError::from(error).into());
        }
        Ok(())
    }
}

/// The permission. It is held from the request to the coordinator until the append.
pub struct Verification {
    partition: Arc<Partition>,
    producer: ProducerId,
    pub guard: VerificationGuard,
}

impl Drop for Verification {
    fn drop(&mut self) {
        self.partition.lock().verifications.end(self.producer, self.guard);
    }
}

impl Partition {
    /// The state of all producers of the log.
    pub fn active_producers(&self) -> Result<Vec<(ProducerId, ProducerState)>, FetchError> {
        let state = self.lock();
        state.check_available()?;
        let producers = state.log.producers().iter();
        Ok(producers.map(|(id, producer)| (id, producer.clone())).collect())
    }

    /// To be called before the request to the coordinator. `None` if the transaction has records here
    /// already, so that no request is needed. `sequence` is the one of the first record.
    pub fn begin_verification(
        self: &Arc<Self>,
        producer: ProducerIdAndEpoch,
        sequence: i32,
    ) -> Option<Verification> {
        let mut state = self.lock();
        if state.log.producers().is_in_transaction(producer) {
            return None;
        }
        let leader_epoch = state.replica.leader_epoch();
        let guard = state.verifications.begin(leader_epoch, producer, sequence);
        drop(state);
        Some(Verification { partition: self.clone(), producer: producer.id, guard })
    }
}

impl State {
    pub(super) fn check_transaction(
        &self,
        batch: &BatchHeader,
        terms: &AppendTerms,
    ) -> Result<(), ProduceError> {
        let (epoch, producers) = (self.replica.leader_epoch(), self.log.producers());
        self.verifications.check(epoch, producers, batch, terms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EPOCH: LeaderEpoch = LeaderEpoch(4);
    const ID: ProducerId = ProducerId(7);

    fn begin(verifications: &mut Verifications, epoch: i16, sequence: i32) -> VerificationGuard {
        verifications.begin(EPOCH, ProducerIdAndEpoch { id: ID, epoch }, sequence)
    }

    fn marker(epoch: i16, raises_epoch: bool) -> TxnMarker {
        let producer = ProducerIdAndEpoch { id: ID, epoch };
        TxnMarker { producer, aborts: true, coordinator_epoch: 0, raises_epoch, decided_ms: None }
    }

    #[test]
    fn the_next_transaction_may_wait_for_the_marker_of_the_last_one() {
        let mut verifications = Verifications::default();
        let next = begin(&mut verifications, 1, 0);
        verifications.on_marker(&marker(1, true));
        assert_eq!(verifications.sequence_min(EPOCH, ID, next), Some(0));
        verifications.on_marker(&marker(2, true));
        assert_eq!(verifications.sequence_min(EPOCH, ID, next), None);
    }

    #[test]
    fn a_marker_takes_the_permission_back() {
        let mut verifications = Verifications::default();
        let before = begin(&mut verifications, 0, 0);
        verifications.on_marker(&marker(0, false));
        assert_eq!(verifications.sequence_min(EPOCH, ID, before), None);
        let next = begin(&mut verifications, 0, 0);
        assert_eq!(verifications.sequence_min(EPOCH, ID, before), None, "nor with the next one");
        assert_eq!(verifications.sequence_min(EPOCH, ID, next), Some(0));
        assert_eq!(verifications.sequence_min(LeaderEpoch(5), ID, next), None, "another leader");
    }

    #[test]
    fn who_waits_together_begins_with_the_first_sequence() {
        let mut verifications = Verifications::default();
        let (second, first) = (begin(&mut verifications, 0, 5), begin(&mut verifications, 0, 0));
        assert_eq!(first, second);
        verifications.end(ID, second);
        assert_eq!(verifications.sequence_min(EPOCH, ID, first), Some(0));
        verifications.end(ID, first);
        assert!(verifications.by_producer.is_empty(), "nobody waits");
    }

    #[test]
    fn an_older_epoch_does_not_take_the_place_of_a_newer_one() {
        let mut verifications = Verifications::default();
        let newer = begin(&mut verifications, 1, 0);
        let older = begin(&mut verifications, 0, 0);
        assert_eq!(verifications.sequence_min(EPOCH, ID, older), None);
        verifications.end(ID, older);
        assert_eq!(verifications.sequence_min(EPOCH, ID, newer), Some(0));
    }
}
