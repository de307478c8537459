//! The state of each idempotent producer. With it the log recognizes duplicates, rejects gaps in the
//! sequence, and knows the open transactions.
//!
//! Pure. `check` is called before a write, `on_data_batch` and `on_marker` after it has succeeded, so a
//! failed write changes nothing. Replaying the batches of a log gives the same state.
//!
//! A producer expires when it has been idle for long. The timestamps of its records do not tell
//! that, and a wall clock may jump. So the log adds up the time between its checks for idle
//! producers, and each batch sets that sum back to zero.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_base::types::{Offset, ProducerId, ProducerIdAndEpoch};
use ottla_protocol::records::batch::{BatchHeader, sequence_plus};
use serde::{Deserialize, Serialize};

use crate::log::forgotten_producers::ForgottenProducers;

/// A duplicate is recognized if it repeats one of this many latest batches of a producer.
pub const BATCHES_RETAINED: usize = 5;

const NO_SEQUENCE: i32 = -1;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ProducerStates {
    by_id: BTreeMap<ProducerId, ProducerState>,
    /// The first offset of each open transaction.
    ongoing_txns: BTreeMap<Offset, ProducerId>,
    /// First offset and marker offset of ended transactions whose marker may not be replicated yet.
    unreplicated_txns: BTreeMap<Offset, Offset>,
    pub(super) forgotten: ForgottenProducers,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ProducerState {
    pub(super) epoch: i16,
    /// Oldest first.
    batches: [BatchMetadata; BATCHES_RETAINED],
    batch_count: u8,
    pub(super) timestamp_ms: i64,
    /// The coordinator epoch of the last marker; -1 before the first.
    pub(super) coordinator_epoch: i32,
    pub(super) current_txn_first_offset: Option<Offset>,
    /// The producer has written nothing for at least this long. Never negative.
    pub(super) idle_ms: i32,
    /// The log has had this state since its last check, so all the time since then is idle time.
    was_checked: bool,
}

/// The fields of an appended batch by which a duplicate is recognized.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchMetadata {
    pub last_sequence: i32,
    pub last_offset: Offset,
    pub offset_delta: i32,
    pub timestamp_ms: i64,
}

/// The origin of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendOrigin {
    /// A producer sent the batch. Everything is checked.
    Client,
    /// As `Client`, but the log cannot know the next sequence, and the leader has accepted this one.
    UnknownClient,
    /// A coordinator of this cluster writes its own records or transaction markers.
    Coordinator,
    /// The batch is from the leader's log, or from our own log at recovery. It was checked when it was
    /// first written.
    Replication,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProducerCheck {
    Append,
    /// The batch is in the log already.
    Duplicate(BatchMetadata),
}

/// How a transaction ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndTxnMarker {
    pub aborts: bool,
    pub coordinator_epoch: i32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompletedTxn {
    pub producer: ProducerId,
    pub first: Offset,
    /// The offset of the marker.
    pub last: Offset,
    pub aborted: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProducerError {
    #[error("producer {} has epoch {stored}, the batch {sent}", producer.0)]
    InvalidProducerEpoch { producer: ProducerId, sent: i16, stored: i16 },
    #[error("producer {} continues at sequence {expected}, the batch at {sent}", producer.0)]
    OutOfOrderSequence { producer: ProducerId, sent: i32, expected: i32 },
    #[error("producer {} is in a transaction, the batch is not", producer.0)]
    InvalidTxnState { producer: ProducerId },
    #[error("producer {}: a batch of epoch {sent}, while epoch {stored} has an open transaction", producer.0)]
    ConcurrentTransactions { producer: ProducerId, sent: i16, stored: i16 },
    #[error("producer {} has a marker of coordinator epoch {stored}, this one is of {sent}", producer.0)]
    CoordinatorFenced { producer: ProducerId, sent: i32, stored: i32 },
}

impl ProducerStates {
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    pub fn get(&self, id: ProducerId) -> Option<&ProducerState> {
        self.by_id.get(&id)
    }

    /// Whether the log has no state of the producer, and not because the state expired.
    pub fn is_new(&self, id: ProducerId) -> bool {
        !self.by_id.contains_key(&id) && !self.forgotten.may_contain(id)
    }

    /// Whether the log knows this epoch of the producer, but none of its sequences.
    pub(crate) fn has_only_markers(&self, producer: ProducerIdAndEpoch) -> bool {
        self.get(producer.id)
            .is_some_and(|known| known.epoch == producer.epoch && known.last().is_none())
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = (ProducerId, &ProducerState)> {
        self.by_id.iter().map(|(id, producer)| (*id, producer))
    }

    /// Whether a batch of data may be appended. Batches without a producer id are always allowed.
    pub fn check(
        &self,
        batch: &BatchHeader,
        origin: AppendOrigin,
    ) -> Result<ProducerCheck, ProducerError> {
        let Some(id) = batch.producer_id() else { return Ok(ProducerCheck::Append) };
        let Some(known) = self.by_id.get(&id) else { return Ok(ProducerCheck::Append) };
        if origin == AppendOrigin::Replication {
            return Ok(ProducerCheck::Append);
        }
        if origin == AppendOrigin::Client
            && let Some(duplicate) = known.find(batch)
        {
            return Ok(ProducerCheck::Duplicate(duplicate));
        }
        known.check_epoch(id, batch.producer_epoch())?;
        if origin == AppendOrigin::Client {
            known.check_sequence(id, batch)?;
        }
        if known.current_txn_first_offset.is_some() && !batch.is_transactional() {
            return Err(ProducerError::InvalidTxnState { producer: id });
        }
        let (sent, stored) = (batch.producer_epoch(), known.epoch);
        if known.current_txn_first_offset.is_some() && sent > stored {
            // The marker of the previous transaction is missing. It would also end this one.
            return Err(ProducerError::ConcurrentTransactions { producer: id, sent, stored });
        }
        Ok(ProducerCheck::Append)
    }

    /// Whether the producer has an open transaction in this very epoch.
    pub fn is_in_transaction(&self, producer: ProducerIdAndEpoch) -> bool {
        self.by_id.get(&producer.id).is_some_and(|known| {
            known.current_txn_first_offset.is_some() && known.epoch == producer.epoch
        })
    }

    /// Checks a marker that raises the producer epoch (KIP-1228). If the epoch was raised already, the
    /// marker is a duplicate or too late, and must not end the next transaction.
    pub fn check_raises_epoch(&self, producer: ProducerIdAndEpoch) -> Result<(), ProducerError> {
        let ProducerIdAndEpoch { id, epoch: sent } = producer;
        match self.by_id.get(&id).map(|known| known.epoch) {
            Some(stored) if sent <= stored => {
                Err(ProducerError::InvalidProducerEpoch { producer: id, sent, stored })
            }
            _ => Ok(()),
        }
    }

    /// Whether a marker may be appended.
    pub fn check_marker(
        &self,
        batch: &BatchHeader,
        marker: EndTxnMarker,
        origin: AppendOrigin,
    ) -> Result<(), ProducerError> {
        let Some(id) = batch.producer_id() else { return Ok(()) };
        let Some(known) = self.by_id.get(&id) else { return Ok(()) };
        if origin == AppendOrigin::Replication {
            return Ok(());
        }
        known.check_epoch(id, batch.producer_epoch())?;
        let (sent, stored) = (marker.coordinator_epoch, known.coordinator_epoch);
        // An operator who ends a hanging transaction by hand has no coordinator epoch.
        if sent >= 0 && sent < stored {
            return Err(ProducerError::CoordinatorFenced { producer: id, sent, stored });
        }
        Ok(())
    }

    /// To be called when a batch of data was written.
    pub fn on_data_batch(&mut self, batch: &BatchHeader) {
        let Some(id) = batch.producer_id() else { return };
        let producer =
            self.by_id.entry(id).or_insert_with(|| ProducerState::new(batch.producer_epoch()));
        producer.enter_epoch(batch.producer_epoch());
        producer.remember(BatchMetadata {
            last_sequence: batch.last_sequence(),
            last_offset: batch.last_offset(),
            offset_delta: batch.offset_count() as i32 - 1,
            timestamp_ms: batch.max_timestamp_ms(),
        });
        producer.on_written(batch);
        if batch.is_transactional() && producer.current_txn_first_offset.is_none() {
            producer.current_txn_first_offset = Some(batch.base_offset());
            self.ongoing_txns.insert(batch.base_offset(), id);
        }
    }

    /// The open transaction that a marker will end.
    pub fn ended_by(&self, batch: &BatchHeader, marker: EndTxnMarker) -> Option<CompletedTxn> {
        let producer = batch.producer_id()?;
        let first = self.by_id.get(&producer)?.current_txn_first_offset?;
        Some(CompletedTxn { producer, first, last: batch.last_offset(), aborted: marker.aborts })
    }

    /// To be called when a marker was written. It ends the open transaction, if there is one.
    pub fn on_marker(&mut self, batch: &BatchHeader, marker: EndTxnMarker) -> Option<CompletedTxn> {
        let id = batch.producer_id()?;
        let producer =
            self.by_id.entry(id).or_insert_with(|| ProducerState::new(batch.producer_epoch()));
        producer.enter_epoch(batch.producer_epoch());
        producer.coordinator_epoch = marker.coordinator_epoch;
        producer.on_written(batch);
        let first = producer.current_txn_first_offset.take()?;
        self.ongoing_txns.remove(&first);
        let last = batch.last_offset();
        self.unreplicated_txns.insert(first, last);
        Some(CompletedTxn { producer: id, first, last, aborted: marker.aborts })
    }

    /// The last stable offset: the first offset of the first transaction that is open, or whose marker is
    /// not below `high_watermark` yet.
    pub fn last_stable_offset(&self, high_watermark: Offset) -> Offset {
        let open = self.ongoing_txns.keys().next();
        let ended = self.unreplicated_txns.iter().find(|(_, marker)| **marker >= high_watermark);
        let unstable = [open, ended.map(|(first, _)| first)].into_iter().flatten().min();
        unstable.map_or(high_watermark, |&first| first.min(high_watermark))
    }

    /// The last stable offset after the transaction `ended`, for its entry in the transaction index.
    pub fn last_stable_offset_after(&self, ended: &CompletedTxn) -> Offset {
        let others = self.ongoing_txns.keys().find(|first| **first != ended.first);
        others.copied().unwrap_or(ended.last.plus(1))
    }

    /// To be called when the high watermark has moved. Markers below it are replicated, and no longer limit
    /// the last stable offset.
    pub fn on_high_watermark(&mut self, high_watermark: Offset) {
        if !self.unreplicated_txns.is_empty() {
            self.unreplicated_txns.retain(|_, marker| *marker >= high_watermark);
        }
    }

    /// Counts the time since the previous call as idle, for the producers that have not written
    /// since. `elapsed` must not be longer than that time.
    pub fn count_idle_time(&mut self, elapsed: Duration) {
        let elapsed_ms = i32::try_from(elapsed.as_millis()).unwrap_or(i32::MAX);
        for producer in self.by_id.values_mut() {
            if std::mem::replace(&mut producer.was_checked, true) {
                producer.idle_ms = producer.idle_ms.saturating_add(elapsed_ms);
            }
        }
    }

    /// Counts the age of the snapshot that had these producers as idle time. Only the wall clock
    /// knows that age, and the time of a file may be wrong. So the age counts only as far as the
    /// timestamp of a producer's last batch confirms it.
    pub(super) fn count_snapshot_age(&mut self, written_ms: i64, now_ms: i64) {
        let age_ms = now_ms.saturating_sub(written_ms);
        for producer in self.by_id.values_mut() {
            let by_file_ms = age_ms.saturating_add(producer.idle_ms.into());
            let by_batch_ms = now_ms.saturating_sub(producer.timestamp_ms);
            let idle_ms = by_file_ms.min(by_batch_ms).max(producer.idle_ms.into());
            producer.idle_ms = i32::try_from(idle_ms).unwrap_or(i32::MAX);
        }
    }

    /// Removes the producers that have no open transaction, and have been idle for `expiration_ms`.
    pub fn remove_expired(&mut self, expiration_ms: i64) {
        let is_expired = |_: &ProducerId, producer: &mut ProducerState| {
            producer.current_txn_first_offset.is_none()
                && i64::from(producer.idle_ms) >= expiration_ms
        };
        self.by_id.extract_if(.., is_expired).for_each(|(id, _)| self.forgotten.add(id));
    }

    pub(super) fn restore(&mut self, id: ProducerId, producer: ProducerState) {
        let first = producer.current_txn_first_offset;
        let replaced = self.by_id.insert(id, producer);
        if let Some(earlier) = replaced.and_then(|it| it.current_txn_first_offset) {
            self.ongoing_txns.remove(&earlier);
        }
        self.ongoing_txns.extend(first.map(|first| (first, id)));
    }
}

impl ProducerState {
    pub(super) fn new(epoch: i16) -> ProducerState {
        ProducerState {
            epoch,
            batches: [BatchMetadata::default(); BATCHES_RETAINED],
            batch_count: 0,
            timestamp_ms: -1,
            coordinator_epoch: -1,
            current_txn_first_offset: None,
            idle_ms: 0,
            was_checked: false,
        }
    }

    pub fn batches(&self) -> &[BatchMetadata] {
        &self.batches[..usize::from(self.batch_count)]
    }

    pub fn epoch(&self) -> i16 {
        self.epoch
    }

    pub fn last(&self) -> Option<&BatchMetadata> {
        self.batches().last()
    }

    pub fn timestamp_ms(&self) -> i64 {
        self.timestamp_ms
    }

    pub fn coordinator_epoch(&self) -> i32 {
        self.coordinator_epoch
    }

    pub fn current_txn_first_offset(&self) -> Option<Offset> {
        self.current_txn_first_offset
    }

    pub(super) fn is_transactional(&self) -> bool {
        self.coordinator_epoch >= 0 || self.current_txn_first_offset.is_some()
    }

    fn on_written(&mut self, batch: &BatchHeader) {
        self.timestamp_ms = batch.max_timestamp_ms();
        self.idle_ms = 0;
        self.was_checked = false;
    }

    pub(super) fn remember(&mut self, batch: BatchMetadata) {
        let count = usize::from(self.batch_count);
        if count == BATCHES_RETAINED {
            self.batches.rotate_left(1);
            self.batches[BATCHES_RETAINED - 1] = batch;
        } else {
            self.batches[count] = batch;
            self.batch_count += 1;
        }
    }

    fn enter_epoch(&mut self, epoch: i16) {
        if self.epoch != epoch {
            self.epoch = epoch;
            self.batch_count = 0;
        }
    }

    fn find(&self, batch: &BatchHeader) -> Option<BatchMetadata> {
        let same = |known: &&BatchMetadata| {
            known.first_sequence() == batch.base_sequence()
                && known.last_sequence == batch.last_sequence()
        };
        let same_epoch = self.epoch == batch.producer_epoch();
        same_epoch.then(|| self.batches().iter().find(same).copied()).flatten()
    }

    fn check_epoch(&self, producer: ProducerId, sent: i16) -> Result<(), ProducerError> {
        let stored = self.epoch;
        if sent < stored {
            return Err(ProducerError::InvalidProducerEpoch { producer, sent, stored });
        }
        Ok(())
    }

    fn check_sequence(
        &self,
        producer: ProducerId,
        batch: &BatchHeader,
    ) -> Result<(), ProducerError> {
        let sent = batch.base_sequence();
        let expected = match self.last() {
            Some(last) if self.epoch == batch.producer_epoch() => {
                sequence_plus(last.last_sequence.max(0), u32::from(last.last_sequence >= 0))
            }
            _ => 0,
        };
        if sent != expected {
            return Err(ProducerError::OutOfOrderSequence { producer, sent, expected });
        }
        Ok(())
    }
}

impl BatchMetadata {
    pub fn base_offset(&self) -> Offset {
        Offset(self.last_offset.0 - i64::from(self.offset_delta))
    }

    /// Sequences wrap from 2^31 - 1 to 0.
    pub fn first_sequence(&self) -> i32 {
        if self.last_sequence < 0 {
            return NO_SEQUENCE;
        }
        (i64::from(self.last_sequence) - i64::from(self.offset_delta)).rem_euclid(1 << 31) as i32
    }
}

#[cfg(test)]
mod tests;
