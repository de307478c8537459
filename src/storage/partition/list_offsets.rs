//! Finds offsets by position or timestamp (ListOffsets).

use ottla_base::types::{LeaderEpoch, Offset};
use ottla_security::codec_memory::CodecMemory;

use crate::log::timestamp_lookup::{OffsetAndTimestamp, SearchMemory};
use crate::partition::fetch::FetchError;
use crate::partition::gauges::Gauges;
use crate::partition::replica::LeadershipError;
use crate::partition::{Partition, State};

/// Who asks for an offset.
#[derive(Clone, Copy, Debug)]
pub struct ListOffsetsParams {
    /// The leader epoch that the client knows; -1 if the client does not send it.
    pub current_epoch: LeaderEpoch,
    pub leader_only: bool,
    /// Others see everything that was written.
    pub from_consumer: bool,
    pub read_committed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListedOffset {
    pub offset: Offset,
    /// The timestamp of the record; -1 if the offset was not found by timestamp.
    pub timestamp_ms: i64,
    pub leader_epoch: Option<LeaderEpoch>,
}

#[derive(Debug, thiserror::Error)]
pub enum ListOffsetsError {
    #[error(transparent)]
    Fetch(#[from] FetchError),
    #[error("the end is unknown until the new leader's first records are committed")]
    OffsetNotAvailable,
}

impl From<LeadershipError> for ListOffsetsError {
    fn from(error: LeadershipError) -> ListOffsetsError {
        ListOffsetsError::Fetch(error.into())
    }
}

impl From<OffsetAndTimestamp> for ListedOffset {
    fn from(found: OffsetAndTimestamp) -> ListedOffset {
        ListedOffset {
            offset: found.offset,
            timestamp_ms: found.timestamp_ms,
            leader_epoch: Some(found.leader_epoch),
        }
    }
}

impl Partition {
    /// The end for this reader: the last stable offset, the high watermark, or the end of the log.
    pub fn latest_offset(
        &self,
        params: ListOffsetsParams,
    ) -> Result<ListedOffset, ListOffsetsError> {
        if let Some(gauges) = self.listable_gauges(params) {
            let offset =
                if params.read_committed { gauges.last_stable } else { gauges.high_watermark };
            return Ok(ListedOffset { offset, timestamp_ms: -1, leader_epoch: gauges.listed_in });
        }

        let state = self.lock();
        let offset = state.last_fetchable_offset(params)?;
        let leader_epoch = Some(state.replica.leader_epoch());
        Ok(ListedOffset { offset, timestamp_ms: -1, leader_epoch })
    }

    pub fn earliest_offset(
        &self,
        params: ListOffsetsParams,
    ) -> Result<ListedOffset, ListOffsetsError> {
        if let Some(gauges) = self.listable_gauges(params).filter(|gauges| gauges.is_start_local) {
            let leader_epoch = gauges.start_epoch;
            return Ok(ListedOffset { offset: gauges.start, timestamp_ms: -1, leader_epoch });
        }

        let state = self.lock();
        state.check_listable(params)?;
        let offset = state.log.start();
        let leader_epoch = state.log.epochs().epoch_for_offset(offset);
        Ok(ListedOffset { offset, timestamp_ms: -1, leader_epoch })
    }

    /// Of a packed partition that may answer this reader. Monitors ask for every partition, which must not unpack
    /// them all.
    fn listable_gauges(&self, params: ListOffsetsParams) -> Option<Gauges> {
        let gauges = self.gauges_if_packed()?;
        let is_current = [LeaderEpoch(-1), gauges.listed_in?].contains(&params.current_epoch);
        (params.from_consumer && is_current).then_some(gauges)
    }

    /// The first record with a timestamp of `timestamp_ms` or later.
    pub async fn offset_for_timestamp(
        &self,
        timestamp_ms: i64,
        params: ListOffsetsParams,
    ) -> Result<Option<ListedOffset>, ListOffsetsError> {
        self.search_by_time(Some(timestamp_ms), params).await
    }

    /// Without a time: the first record with the largest one. It begins again if segments have left meanwhile.
    pub async fn search_by_time(
        &self,
        timestamp_ms: Option<i64>,
        params: ListOffsetsParams,
    ) -> Result<Option<ListedOffset>, ListOffsetsError> {
        self.search_by_time_within(timestamp_ms, params, None).await
    }

    /// As `search_by_time`. The batch that has the record is decompressed within `memory`.
    pub async fn search_by_time_within(
        &self,
        timestamp_ms: Option<i64>,
        params: ListOffsetsParams,
        memory: Option<&CodecMemory>,
    ) -> Result<Option<ListedOffset>, ListOffsetsError> {
        let memory = memory.map(|pool| SearchMemory { pool, topic: self.topic_id });

        // Afterwards the largest timestamp of each segment is in memory. Without that, the search
        // reads them itself, and reports what fails.
        self.lock().check_listable(params)?;
        let _ = Box::pin(self.measure()).await;

        // The answer must be a record that the log still has, so the search follows a deletion.
        loop {
            let limit;
            let version;
            let lookup = {
                let state = self.lock();
                limit = state.last_fetchable_offset(params)?;
                version = state.layout_version();
                state.log.timestamp_lookup()
            };

            let found = match timestamp_ms {
                Some(timestamp_ms) => lookup.at_or_after_within(timestamp_ms, limit, memory).await,
                None => lookup.largest_timestamp_within(limit, memory).await,
            };
            if let Some(fault) = lookup.index_fault().filter(|_| found.is_ok()) {
                self.report_index_fault(fault, version);
            }

            match found.map_err(|error| self.on_read_error(lookup.start(), &error)) {
                Err(FetchError::Overtaken | FetchError::OutOfRange(_)) => {}
                Ok(Some(found)) if self.lock().has_deleted(found.offset, lookup.start()) => {}
                found => return Ok(found?.map(ListedOffset::from)),
            }
        }
    }
}

impl State {
    /// Whether `offset` was deleted since the log began at `start_before`. The object store may still
    /// have a record that has left the disk.
    fn has_deleted(&self, offset: Offset, start_before: Offset) -> bool {
        (start_before..self.log.start()).contains(&offset) && !self.config.is_tiered()
    }

    fn check_listable(&self, params: ListOffsetsParams) -> Result<(), FetchError> {
        self.check_readable_by(params.current_epoch, params.leader_only)
    }

    /// Not available while the high watermark is behind the start of the leader's epoch: the previous
    /// leader may have answered a higher offset (KIP-207).
    pub(super) fn last_fetchable_offset(
        &self,
        params: ListOffsetsParams,
    ) -> Result<Offset, ListOffsetsError> {
        self.check_listable(params)?;
        self.check_store_end().map_err(FetchError::from)?;
        if !params.from_consumer {
            return Ok(self.log.end());
        }
        if self.replica.is_behind_epoch_start() {
            return Err(ListOffsetsError::OffsetNotAvailable);
        }
        let high_watermark = self.replica.high_watermark();
        Ok(if params.read_committed {
            self.log.last_stable_offset(high_watermark)
        } else {
            high_watermark
        })
    }
}
