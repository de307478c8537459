//! Appends the records of producers, and waits for their acknowledgement.

use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::{LeaderEpoch, Offset, ProducerId, ProducerIdAndEpoch, VerificationGuard};
use ottla_config::tables::topic::TopicConfig;
use ottla_protocol::records::batch::Batch;
use ottla_protocol::records::validate::ValidationError;

use crate::log::Log;
use crate::log::append::{AppendError, AppendInfo};
use crate::log::producer_state::{AppendOrigin, ProducerCheck};
use crate::log::txn_marker::TxnMarker;
use crate::partition::replica::LeadershipError;
use crate::partition::validation::Validation;
use crate::partition::waiters::WaiterId;
use crate::partition::{Partition, State, Unavailable};

/// When a batch is acknowledged (`acks`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acks {
    /// The producer does not wait.
    None,
    /// As `All`, except where `Replica::may_answer_early` says that the leader's copy is enough.
    Leader,
    /// Every in-sync replica has the batch.
    All,
}

/// The conditions of an append.
#[derive(Clone, Copy, Debug)]
pub struct AppendTerms {
    /// The leader epoch that the sender knows; -1 for any.
    pub epoch: LeaderEpoch,
    pub acks: Acks,
    pub origin: AppendOrigin,
    /// The records may begin a transaction here.
    pub guard: Option<VerificationGuard>,
    /// The producer takes a new epoch for each transaction, and so begins each at sequence 0.
    pub restarts_sequences: bool,
}

impl AppendTerms {
    pub fn client(acks: Acks, guard: Option<VerificationGuard>) -> AppendTerms {
        AppendTerms {
            epoch: LeaderEpoch(-1),
            acks,
            origin: AppendOrigin::Client,
            guard,
            restarts_sequences: false,
        }
    }
}

/// A batch in the log, not yet acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    pub base: Offset,
    pub end: Offset,
    epoch: LeaderEpoch,
    /// `Replica::may_answer_early` at the time of the append.
    pub may_answer_early: bool,
    /// The append time for the response: set for topics with LogAppendTime and for duplicates, else -1.
    pub log_append_time_ms: i64,
    pub log_start: Offset,
}

/// The result of an append.
pub enum AppendOutcome {
    Appended(Appended),
    /// Nothing was appended yet, because the records take long to validate.
    Deferred(Validation),
}

#[derive(Debug, thiserror::Error)]
pub enum ProduceError {
    #[error(transparent)]
    Leadership(#[from] LeadershipError),
    #[error(transparent)]
    Invalid(#[from] ValidationError),
    #[error(transparent)]
    Append(#[from] AppendError),
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
    #[error("producer {} has no transaction here", producer.0)]
    NotInTransaction { producer: ProducerId },
    #[error("producer {} is unknown here, and may have batches before sequence {sequence}", producer.0)]
    UnknownProducer { producer: ProducerId, sequence: i32 },
    #[error("the topic is a mirror, and takes records only after `ottla mirror promote`")]
    Mirrored,
}

impl Partition {
    /// Appends the records of one Produce request as the leader, unless it would take long to validate
    /// them. `zstd_allowed`: the request is of a version whose clients know zstd.
    pub fn append(
        self: &Arc<Self>,
        records: &Bytes,
        terms: AppendTerms,
        zstd_allowed: bool,
    ) -> Result<AppendOutcome, ProduceError> {
        self.append_if(records, terms, zstd_allowed, |_| true)
    }

    /// As `append`. A valid batch is deferred, too, unless `is_acceptable`.
    pub fn append_if(
        self: &Arc<Self>,
        records: &Bytes,
        terms: AppendTerms,
        zstd_allowed: bool,
        is_acceptable: impl FnOnce(&Batch) -> bool,
    ) -> Result<AppendOutcome, ProduceError> {
        let now_ms = self.env.clock().wall_ms();
        let config = self.check_writable(terms.acks)?;
        // The validation is the larger part of the work, so it happens outside the lock.
        let validation = Validation::new(records, &config, now_ms, zstd_allowed);
        match validation.try_run_inline()?.filter(is_acceptable) {
            Some(batch) => {
                self.append_validated(&batch, &validation, terms).map(AppendOutcome::Appended)
            }
            None => Ok(AppendOutcome::Deferred(validation)),
        }
    }

    /// As `append`, for a caller that validates on another thread in any case.
    pub fn defer_append(
        &self,
        records: &Bytes,
        terms: AppendTerms,
        zstd_allowed: bool,
    ) -> Result<AppendOutcome, ProduceError> {
        let config = self.check_writable(terms.acks)?;
        Ok(AppendOutcome::Deferred(Validation::new(
            records,
            &config,
            self.env.clock().wall_ms(),
            zstd_allowed,
        )))
    }

    /// Appends a validated batch.
    pub fn append_validated(
        self: &Arc<Self>,
        batch: &Batch,
        validation: &Validation,
        terms: AppendTerms,
    ) -> Result<Appended, ProduceError> {
        let mut state = self.lock();
        self.check_not_mirrored()?;
        state.check_writable(terms.acks)?;
        state.replica.check_leader(terms.epoch)?;
        state.check_transaction(batch, &terms)?;
        let origin = self.check_first_sequence(&mut state, batch, &terms)?;
        let stamped = validation.with_append_time(batch, self.env.clock());
        let batch = stamped.as_ref().unwrap_or(batch);
        let (epoch, now_ms) = (state.replica.leader_epoch(), validation.now_ms());
        let info = self.write(&mut state, |log| {
            let appended = log.append_as_leader(batch, epoch, origin, now_ms);
            appended.inspect_err(|error| self.report_refused(batch, error))
        })?;
        if info.duplicate {
            // A repetition: the log has this batch.
            self.report_duplicate(batch, &info);
        }
        let has_time = info.duplicate || validation.sets_append_time();
        Ok(Appended {
            base: info.base,
            end: info.end,
            epoch,
            may_answer_early: state.replica.may_answer_early(),
            log_append_time_ms: if has_time { info.max_timestamp_ms } else { -1 },
            log_start: state.known_start().unwrap_or(Offset(-1)),
        })
    }

    /// Whether an append would recognize the batch as a duplicate.
    pub fn has_batch(&self, batch: &Batch) -> bool {
        let checked = self.lock().log.producers().check(batch, AppendOrigin::Client);
        matches!(checked, Ok(ProducerCheck::Duplicate(_)))
    }

    /// Applies decision 0035 to a producer whose next sequence the log does not know. Returns the
    /// origin by which the log is to check the batch.
    fn check_first_sequence(
        &self,
        state: &mut State,
        batch: &Batch,
        terms: &AppendTerms,
    ) -> Result<AppendOrigin, ProduceError> {
        let can_retry = terms.origin == AppendOrigin::Client && terms.acks != Acks::None;
        let Some(id) = batch.producer_id().filter(|_| can_retry) else { return Ok(terms.origin) };
        let producer = ProducerIdAndEpoch { id, epoch: batch.producer_epoch() };

        // A log that was copied from behind deleted records may have only their marker.
        let producers = state.log.producers();
        let may_lack_batches = !terms.restarts_sequences
            && state.log.start() > Offset(0)
            && producers.has_only_markers(producer);
        if !may_lack_batches && !producers.is_new(id) {
            return Ok(terms.origin);
        }

        let (epoch, sequence) = (state.replica.leader_epoch(), batch.base_sequence());
        match state.unknown_producers.on_batch(epoch, producer, sequence, self.env.clock().now()) {
            true => Ok(AppendOrigin::UnknownClient),
            false => Err(ProduceError::UnknownProducer { producer: id, sequence }),
        }
    }

    /// Ends a transaction, as the leader of `epoch`. Returns the new end of the log.
    pub fn append_marker(
        self: &Arc<Self>,
        marker: &TxnMarker,
        epoch: LeaderEpoch,
    ) -> Result<Offset, ProduceError> {
        let now_ms = self.env.clock().wall_ms();
        let mut state = self.lock();
        state.check_writable(Acks::All)?;
        state.replica.check_leader(epoch)?;
        state.verifications.on_marker(marker);
        if self.is_mirrored() {
            // The transaction has no record here, and its marker would take an offset of the source.
            return Ok(state.log.end());
        }
        let epoch = state.replica.leader_epoch();
        let info = self.write(&mut state, |log| log.append_marker(marker, epoch, now_ms))?;
        Ok(info.end)
    }

    /// Appends as the leader, and updates the replica.
    pub(super) fn write(
        self: &Arc<Self>,
        state: &mut State,
        append: impl FnOnce(&mut Log) -> Result<AppendInfo, AppendError>,
    ) -> Result<AppendInfo, ProduceError> {
        let appended = self.flusher.append_if_space(&mut state.log, append);
        let info = appended.inspect_err(|error| self.take_offline_if_failed(state, error))?;
        if !info.duplicate {
            self.report_appended(&info, state.replica.leader_epoch());
            let wants_flush = state.log.wants_flush();
            self.apply(state, |replica, effects| {
                replica.on_appended(info.end, wants_flush, self.env.clock().now(), effects);
            });
            state.check_available()?;
        }
        Ok(info)
    }

    fn check_writable(&self, acks: Acks) -> Result<Arc<TopicConfig>, ProduceError> {
        let state = self.lock();
        state.check_writable(acks)?;
        self.check_not_mirrored()?;
        Ok(state.config.clone())
    }

    /// The caller holds the lock.
    fn check_not_mirrored(&self) -> Result<(), ProduceError> {
        if self.is_mirrored() { Err(ProduceError::Mirrored) } else { Ok(()) }
    }

    /// Ready when `appended` is acknowledged as `acks` requires, or when this cannot happen any more. After
    /// an error the outcome is unknown, and the records may still be read later.
    pub fn poll_acked(
        &self,
        appended: &Appended,
        acks: Acks,
        waiter: &mut WaiterId,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), ProduceError>> {
        let mut state = self.lock();
        // A batch that was sent to a partition with enough replicas gets their guarantee or an error,
        // also if the ISR has shrunk since.
        let is_early = appended.may_answer_early && state.replica.may_answer_early();
        let acked_end = match acks {
            Acks::None => return Poll::Ready(Ok(())),
            Acks::Leader if is_early => state.replica.acked_end(),
            Acks::Leader | Acks::All => state.replica.high_watermark(),
        };
        let epoch = state.replica.leader_epoch();
        if epoch == appended.epoch && acked_end >= appended.end {
            let enough = match acks {
                Acks::All => state.replica.check_isr_after_append(),
                _ => Ok(()),
            };
            return Poll::Ready(enough.map_err(ProduceError::from));
        }
        if let Some(unavailable) = &state.unavailable {
            return Poll::Ready(Err(unavailable.clone().into()));
        }
        if epoch != appended.epoch || !state.replica.is_leader() {
            return Poll::Ready(Err(LeadershipError::NotLeader(epoch).into()));
        }
        state.waiters.register(waiter, cx.waker());
        Poll::Pending
    }
}

impl State {
    /// The records from `base` to the end of the log, for `poll_acked`.
    pub(super) fn appended_from(&self, base: Offset) -> Appended {
        Appended {
            base,
            end: self.log.end(),
            epoch: self.replica.leader_epoch(),
            may_answer_early: false,
            log_append_time_ms: -1,
            log_start: self.log.start(),
        }
    }

    pub(super) fn check_writable(&self, acks: Acks) -> Result<(), ProduceError> {
        self.check_available()?;
        self.replica.check_leader(LeaderEpoch(-1))?;
        self.check_store_end()?;
        if acks == Acks::All {
            self.replica.check_isr()?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
