//! A partition that this broker leads in one leader epoch, for coordinators. An append fails if the epoch
//! is over, so all records were decided by the leader of this epoch.

use std::future::poll_fn;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::types::{LeaderEpoch, Offset, VerificationGuard};
use ottla_protocol::records::batch::Batch;

use crate::log::producer_state::AppendOrigin;
use crate::log::read::ReadError;
use crate::log::txn_marker::TxnMarker;
use crate::partition::Partition;
use crate::partition::fetch::{FetchParams, FoundRecords, read_bytes};
use crate::partition::produce::{Acks, AppendOutcome, AppendTerms, ProduceError};
use crate::partition::waiters::WaiterId;

pub struct LedPartition {
    partition: Arc<Partition>,
    epoch: LeaderEpoch,
}

impl LedPartition {
    /// `None` if this node does not lead the partition.
    pub fn new(partition: Arc<Partition>) -> Option<LedPartition> {
        let (is_leader, epoch) = {
            let state = partition.lock();
            (state.replica.is_elected(), state.replica.leader_epoch())
        };
        is_leader.then_some(LedPartition { partition, epoch })
    }

    pub fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    pub fn leads_alone(&self) -> bool {
        self.partition.lock().replica.leads_alone()
    }

    pub fn is_blocked(&self) -> bool {
        self.partition.disk().is_blocked()
    }

    /// The start and the end of the log.
    pub fn range(&self) -> (Offset, Offset) {
        let state = self.partition.lock();
        (state.log.start(), state.log.end())
    }

    /// `None` if the epoch is over.
    pub fn high_watermark(&self) -> Option<Offset> {
        let state = self.partition.lock();
        (state.replica.leader_epoch() == self.epoch).then(|| state.replica.high_watermark())
    }

    /// Appends one batch, and returns the new end of the log. With a `guard` it may begin a transaction.
    pub fn append(
        &self,
        batch: &Bytes,
        guard: Option<VerificationGuard>,
    ) -> Result<Offset, ProduceError> {
        let (epoch, origin) = (self.epoch, AppendOrigin::Coordinator);
        let terms =
            AppendTerms { epoch, acks: Acks::All, origin, guard, restarts_sequences: false };
        let appended = match self.partition.append(batch, terms, true)? {
            AppendOutcome::Appended(appended) => appended,
            AppendOutcome::Deferred(validation) => {
                let batch = validation.run()?;
                self.partition.append_validated(&batch, &validation, terms)?
            }
        };
        Ok(appended.end)
    }

    /// Ends a transaction, and returns the new end of the log.
    pub fn append_marker(&self, marker: &TxnMarker) -> Result<Offset, ProduceError> {
        self.partition.append_marker(marker, self.epoch)
    }

    /// Returns when this leader is confirmed and every in-sync replica has everything below `end`, or when the
    /// epoch is over.
    pub async fn committed(&self, end: Offset) -> Result<(), ProduceError> {
        let mut waiter = WaiterId::default();
        let poll = |cx: &mut Context<'_>| -> Poll<Result<(), ProduceError>> {
            let mut state = self.partition.lock();
            let is_current = state.replica.leader_epoch() == self.epoch;
            let is_unconfirmed = !state.replica.awaited_peers().is_empty();
            if is_current && !is_unconfirmed && state.replica.high_watermark() >= end {
                return Poll::Ready(Ok(()));
            }
            state.check_available()?;
            if !(is_current && is_unconfirmed) {
                state.replica.check_leader(self.epoch)?;
            }
            state.waiters.register(&mut waiter, cx.waker());
            Poll::Pending
        };
        poll_fn(poll).await
    }

    /// Reads batches, from the one that contains `from` on, also those that are not committed.
    pub async fn read(&self, from: Offset, bytes_max: u32) -> io::Result<Bytes> {
        let params = FetchParams {
            fetch_offset: from,
            bytes_max,
            at_least_one: true,
            read_committed: false,
            from_follower: true,
            leader_only: true,
            current_epoch: self.epoch,
            last_fetched_epoch: None,
        };
        let failed = |error| io::Error::other(self.partition.on_read_error(from, &error));
        let found = self.partition.find_records(&params).await.map_err(io::Error::other)?;
        let FoundRecords { slice, segment, .. } = found;
        let bytes = read_bytes(&slice).await.map_err(|error| failed(error.into()))?;

        let batches = bytes.clone();
        let unread = from..segment.end;
        let is_cut = slice.len < slice.available;
        match self.partition.env.offload(move || intact_bytes(batches, unread, is_cut)).await {
            Some(len) => Ok(bytes.slice(..len)),
            None => Err(failed(ReadError::Damaged { base: segment.start, at: slice.at })),
        }
    }
}

/// The length of the batches that a coordinator may replay. `None` if one is corrupt, or is not in
/// order within `unread`. With `is_cut`, the bytes end before their segment does.
fn intact_bytes(mut batches: Bytes, mut unread: Range<Offset>, is_cut: bool) -> Option<usize> {
    let mut len = 0;
    let mut last_at = 0;
    while let Some(batch) = Batch::split_complete(&mut batches).ok()? {
        // The first batch may begin before the offset that was asked for.
        let first = if len == 0 { batch.last_offset() } else { batch.base_offset() };
        if batch.verify_crc().is_err() || first < unread.start || batch.next_offset() > unread.end {
            return None;
        }
        unread.start = batch.next_offset();
        last_at = len;
        len += batch.size_bytes() as usize;
    }

    if !batches.is_empty() && (!is_cut || len == 0) {
        return None;
    }
    // Only the next batch shows that an offset is too high, so the last one is read again with it.
    Some(if is_cut && last_at > 0 { last_at } else { len })
}
