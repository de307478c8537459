//! Reads a partition for a fetch. If records are missing or damaged, the read fails, so that no consumer
//! skips them.
//!
//! A follower serves consumers, too, up to its own high watermark (KIP-392). That of the leader may be
//! higher, so a consumer may get nothing for a moment.

use std::ops::Range;
use std::{io, mem};

use bytes::{Bytes, BytesMut};
use ottla_base::env::clock::Clock;
use ottla_base::env::disk::File;
use ottla_base::env::{Branches, Env};
use ottla_base::limits::bound::Work;
use ottla_base::types::{LeaderEpoch, NodeId, Offset};

use super::tier::TieredRead;
use crate::log::epochs::EpochEndOffset;
use crate::log::read::{FileSlice, FoundSlice, OffsetOutOfRange, ReadError, ReadPlan, ReadRequest};
use crate::partition::corruption::cut_before_hole;
use crate::partition::replica::LeadershipError;
use crate::partition::{Partition, State, Unavailable};

#[cfg(test)]
mod tests;

/// The parameters of a fetch for one partition.
#[derive(Clone, Copy, Debug)]
pub struct FetchParams {
    pub fetch_offset: Offset,
    pub bytes_max: u32,
    /// The first batch is complete, even if it is larger than the limit.
    pub at_least_one: bool,
    /// Reads only up to the last stable offset.
    pub read_committed: bool,
    /// A follower reads everything that was written.
    pub from_follower: bool,
    /// Only the leader may serve this reader.
    pub leader_only: bool,
    /// The leader epoch that the client knows; -1 if the client does not send it.
    pub current_epoch: LeaderEpoch,
    /// The leader epoch of the client's last record. It shows whether the logs diverge.
    pub last_fetched_epoch: Option<LeaderEpoch>,
}

pub struct LogReadInfo {
    pub high_watermark: Offset,
    /// For a follower, while the high watermark is behind the start of this leader's epoch.
    pub epoch_start: Option<Offset>,
    pub last_stable_offset: Offset,
    pub log_start: Offset,
    pub leader_epoch: LeaderEpoch,
    /// How often the partition had changed (`poll_changed`).
    pub version: u64,
    /// Set if the client's log diverges from ours. Then nothing is read.
    pub diverging: Option<EpochEndOffset>,
    /// The reader has everything that it may read.
    pub is_at_end: bool,
    pub plan: ReadPlan,
}

pub struct FoundRecords {
    /// Its plan is spent.
    pub log: LogReadInfo,
    pub slice: FileSlice,
    /// Where the reader may go on, if the slice begins with a mirror's filler.
    pub after_filler: Option<Offset>,
    /// The offsets that the segment of the slice had when the read was planned.
    pub segment: Range<Offset>,
}

#[derive(Clone, Debug, thiserror::Error)]
pub enum FetchError {
    #[error(transparent)]
    Leadership(#[from] LeadershipError),
    #[error(transparent)]
    OutOfRange(#[from] OffsetOutOfRange),
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
    #[error("the records are missing or damaged")]
    Damaged,
    #[error("the records are only in the object store")]
    Tiered(TieredRead),
    /// A new read finds the records in a compacted segment, or in the object store.
    #[error("the records have left their files during the read")]
    Overtaken,
    #[error("a follower begins at offset {0}: earlier records are in the object store")]
    MovedToTier(Offset),
}

/// The bytes of a slice.
pub async fn read_bytes(slice: &FileSlice) -> io::Result<Bytes> {
    let Some(file) = &slice.file else { return Ok(Bytes::new()) };
    let mut batches = BytesMut::with_capacity(slice.len as usize);
    while batches.len() < slice.len as usize {
        let at = slice.at + batches.len() as u64;
        let read = file.read_at(at, slice.len - batches.len() as u32).await?;
        if read.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        batches.extend_from_slice(&read);
    }
    Ok(batches.freeze())
}

impl Partition {
    /// Plans a read. The caller resolves the plan outside the lock.
    pub fn read(&self, params: &FetchParams) -> Result<LogReadInfo, FetchError> {
        self.plan_read(&mut self.lock(), params)
    }

    /// Whether a read would need more than memory to find its records.
    pub fn needs_search(&self, params: &FetchParams) -> bool {
        !matches!(self.read(params), Ok(LogReadInfo { plan: ReadPlan::Ready(_), .. }))
    }

    /// Plans a read and resolves it.
    pub async fn find_records(&self, params: &FetchParams) -> Result<FoundRecords, FetchError> {
        let mut found = self.look_up(params).await?;
        let mut repaired = None;
        while let Err(error) = &found
            && Box::pin(self.repair_next_index(error, &mut repaired)).await
        {
            found = Box::pin(self.look_up(params)).await?;
        }

        found.map_err(|error| self.on_read_error(params.fetch_offset, &error))
    }

    /// The outer error refuses the read, and the inner one is that of the files.
    async fn look_up(
        &self,
        params: &FetchParams,
    ) -> Result<Result<FoundRecords, ReadError>, FetchError> {
        let version;
        let readable_end;
        let (base, end);
        let mut log = {
            let mut state = self.lock();
            version = state.layout_version();
            (base, end) = state.log.segment_of(params.fetch_offset);
            let log = self.plan_read(&mut state, params)?;
            let has_records = log.diverging.is_none() && !log.is_at_end;
            readable_end =
                if has_records { state.readable_end(params.fetch_offset)? } else { None };
            log
        };

        let found = match mem::replace(&mut log.plan, ReadPlan::Ready(FileSlice::empty())) {
            ReadPlan::Ready(slice) => Ok(FoundSlice { slice, after_filler: None, segment: None }),
            ReadPlan::Lookup(lookup) => {
                let found = lookup.search().await;
                if let Some(fault) = lookup.index_fault().filter(|_| found.is_ok()) {
                    self.report_index_fault(fault, version);
                }
                found
            }
        };

        Ok(found.map(|FoundSlice { slice, after_filler, segment }| FoundRecords {
            log,
            slice: cut_before_hole(slice, readable_end),
            after_filler,
            segment: segment.unwrap_or(base..end),
        }))
    }

    fn plan_read(
        &self,
        state: &mut State,
        params: &FetchParams,
    ) -> Result<LogReadInfo, FetchError> {
        if !params.leader_only && !state.replica.is_leader() {
            state.eviction.on_consumer_read(self.env.clock().now());
        }
        state.read(params)
    }

    /// The follower that a consumer should read instead of this replica, from `offset` on.
    pub fn nearest_replica(
        &self,
        offset: Offset,
        is_near: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        self.lock().replica.nearest_replica(offset, is_near)
    }

    /// The end offset of a leader epoch (OffsetForLeaderEpoch). `None` if the epoch is unknown.
    pub fn end_offset_for(
        &self,
        current: LeaderEpoch,
        requested: LeaderEpoch,
    ) -> Result<Option<EpochEndOffset>, FetchError> {
        let state = self.lock();
        state.check_readable(current)?;
        Ok(state.log.end_offset_for(requested))
    }

    /// Whether this replica leads, and is served.
    pub fn is_serving_leader(&self) -> bool {
        self.lock().check_readable(LeaderEpoch(-1)).is_ok()
    }

    /// The error of a read that failed after it was planned: the log has changed since, or its files are
    /// damaged.
    pub fn on_read_error(&self, from: Offset, error: &ReadError) -> FetchError {
        let mut state = self.lock();
        if let Err(refused) = state.check_readable(LeaderEpoch(-1)) {
            self.env.on_interrupted(Work::Read);
            return refused;
        }
        let (start, end) = (state.log.start(), state.log.end());
        if from < start {
            self.env.on_interrupted(Work::Read);
        }
        if from < start && state.config.is_tiered() {
            return FetchError::Overtaken;
        }
        if from < start {
            return OffsetOutOfRange { requested: from, start, end }.into();
        }
        if error.is_overtaken() {
            return FetchError::Overtaken;
        }
        self.report_damage(&mut state, from, error);
        FetchError::Damaged
    }
}

impl State {
    pub(super) fn check_readable(&self, current: LeaderEpoch) -> Result<(), FetchError> {
        self.check_available()?;
        Ok(self.replica.check_leader(current)?)
    }

    /// The same for a reader that may also ask a follower.
    pub(super) fn check_readable_by(
        &self,
        current: LeaderEpoch,
        leader_only: bool,
    ) -> Result<(), FetchError> {
        if leader_only {
            return self.check_readable(current);
        }
        self.check_available()?;
        Ok(self.replica.check_confirmed(current)?)
    }

    fn read(&self, params: &FetchParams) -> Result<LogReadInfo, FetchError> {
        self.check_readable_by(params.current_epoch, params.leader_only)?;
        self.check_local(params)?;
        let high_watermark = self.replica.high_watermark();
        let last_stable_offset = self.log.last_stable_offset(high_watermark);
        let mut read = LogReadInfo {
            high_watermark,
            epoch_start: self.replica.uncommitted_epoch_start().filter(|_| params.from_follower),
            last_stable_offset,
            log_start: match params.from_follower {
                true => self.log.start(),
                false => self.known_start().unwrap_or(Offset(-1)),
            },
            leader_epoch: self.replica.leader_epoch(),
            version: self.waiters.version(),
            diverging: self.diverging_epoch(params)?,
            is_at_end: false,
            plan: ReadPlan::Ready(FileSlice::empty()),
        };
        if read.diverging.is_none() {
            let limit = match params {
                FetchParams { from_follower: true, .. } => self.log.end(),
                FetchParams { read_committed: true, .. } => last_stable_offset,
                _ => high_watermark,
            };
            read.is_at_end = params.fetch_offset >= limit;
            read.plan = self.log.read(&ReadRequest {
                from: params.fetch_offset,
                limit,
                bytes_max: params.bytes_max,
                at_least_one: params.at_least_one,
                include_aborted_txns: params.read_committed,
            })?;
            if params.from_follower {
                self.log.cut_to_whole_batches(&mut read.plan);
            }
        }
        Ok(read)
    }

    /// The epoch and offset at which the reader's log diverges from this one.
    pub(super) fn diverging_epoch(
        &self,
        params: &FetchParams,
    ) -> Result<Option<EpochEndOffset>, FetchError> {
        let Some(fetched) = params.last_fetched_epoch else { return Ok(None) };
        let (requested, start, end) = (params.fetch_offset, self.log.start(), self.log.end());
        let out_of_range = OffsetOutOfRange { requested, start, end };
        let mut known = self.log.end_offset_for(fetched).ok_or(out_of_range)?;
        // A compacted log may start in a gap.
        let first = self.log.epochs().entries().first();
        if params.from_follower && first.is_some_and(|first| fetched < first.epoch) {
            if start == Offset(0) && known.end > start {
                // Compaction keeps the first batch of each epoch but 0, so the gap belongs to that one.
                known.epoch = LeaderEpoch(0);
            } else {
                // The first batches of other epochs may have been deleted. Nothing tells whose the gap is.
                known.end = known.end.min(start);
            }
        }
        if requested < start {
            return Err(out_of_range.into());
        }
        Ok((known.epoch < fetched || known.end < requested).then_some(known))
    }
}
