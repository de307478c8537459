//! Reads the log of a leader for the object store. Every call fails when its leader epoch is over, because the log
//! may have been truncated since.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use ottla_base::env::disk::File;
use ottla_base::env::erased::DynEnv;
use ottla_base::env::{Branches, Env};
use ottla_base::limits::bound::{Bound, Work};
use ottla_base::types::{LeaderEpoch, Offset};
use ottla_config::tables::topic::TopicConfig;
use ottla_protocol::records::batch::{Batch, BatchHeader};

use crate::log::epochs::LeaderEpochs;
use crate::log::read::{FileSlice, ReadError, ReadRequest};
use crate::log::retention::SegmentSummary;
use crate::log::txn_index::AbortedTxn;
use crate::partition::Partition;
use crate::partition::fetch::FetchError;
use crate::remote::buffers::BlockBuffers;

/// The log on the disk at one moment.
#[derive(Clone, Debug, Default)]
pub struct LocalLog {
    pub config: Arc<TopicConfig>,
    /// In both tiers.
    pub known_start: Option<Offset>,
    pub start: Offset,
    pub stable_end: Offset,
    /// No replica has compared the keys of later records.
    pub committed_end: Offset,
    pub end: Offset,
    pub epochs: LeaderEpochs,
    /// The active one is the last.
    pub segments: Vec<SegmentSummary>,
    pub has_gaps: bool,
    pub replacements: u64,
    /// The segments still have the records from here on, also if DeleteRecords has moved the start.
    pub readable_start: Offset,
}

/// Whole batches with right checksums.
pub struct LocalBatches {
    pub bytes: Bytes,
    pub headers: Vec<BatchHeader>,
    /// Compaction has removed records before or in them.
    pub is_compacted: bool,
}

impl Partition {
    pub async fn local_log(&self, epoch: LeaderEpoch) -> Result<LocalLog, FetchError> {
        self.measure().await.map_err(|_| FetchError::Damaged)?;
        let state = self.lock();
        state.check_readable(epoch)?;
        let (log, high_watermark) = (&state.log, state.replica.high_watermark());
        Ok(LocalLog {
            config: state.config.clone(),
            known_start: state.known_start(),
            start: log.start(),
            stable_end: log.last_stable_offset(high_watermark),
            committed_end: state.replica.uncommitted_epoch_start().unwrap_or(high_watermark),
            end: log.end(),
            epochs: log.epochs().clone(),
            segments: log.summaries().ok_or(FetchError::Damaged)?,
            has_gaps: log.has_gaps(),
            replacements: state.replacements,
            readable_start: log.first_base().min(log.start()),
        })
    }

    pub fn epochs(&self) -> LeaderEpochs {
        self.lock().log.epochs().clone()
    }

    /// The epoch in which this replica leads, if that fits `current`.
    pub fn led_epoch(&self, current: LeaderEpoch) -> Result<LeaderEpoch, FetchError> {
        let state = self.lock();
        state.check_readable(current).map(|()| state.replica.leader_epoch())
    }

    async fn find_slice(
        &self,
        Range { start: from, end: limit }: Range<Offset>,
    ) -> Result<FileSlice, FetchError> {
        let request = ReadRequest {
            from,
            limit,
            bytes_max: self.env.bound(Bound::BlockBytes) as u32,
            at_least_one: true,
            include_aborted_txns: false,
        };
        let plan = self.lock().log.read_undeleted(&request)?;
        plan.resolve().await.map_err(|error| self.on_read_error(from, &error))
    }

    pub async fn bytes_between(
        &self,
        log: &LocalLog,
        offsets: Range<Offset>,
    ) -> Result<u64, FetchError> {
        let (mut bytes, mut base) = (0, None);
        for segment in &log.segments {
            let part = offsets.start.max(log.start).max(base.unwrap_or_default())
                ..offsets.end.min(segment.end);
            bytes += match base.replace(segment.end) {
                _ if part.is_empty() => 0,
                Some(base) if part == (base..segment.end) => segment.bytes,
                _ => self.find_slice(part).await?.available.into(),
            };
        }
        Ok(bytes)
    }

    /// The first block of these offsets. A corrupt batch must not become the only copy, so all are checked.
    pub async fn read_block(
        &self,
        epoch: LeaderEpoch,
        offsets: Range<Offset>,
        buffers: &BlockBuffers,
    ) -> Result<LocalBatches, FetchError> {
        let slice = self.find_slice(offsets.clone()).await?;
        let block = self.read_checked(epoch, &offsets, &slice, buffers).await?;

        let damaged = ReadError::Damaged { base: offsets.start, at: slice.at };
        block.ok_or_else(|| self.on_read_error(offsets.start, &damaged))
    }

    /// The whole batches of `slice`. `None` if the first is corrupt, or they do not fit `offsets`.
    async fn read_checked(
        &self,
        epoch: LeaderEpoch,
        offsets: &Range<Offset>,
        slice: &FileSlice,
        buffers: &BlockBuffers,
    ) -> Result<Option<LocalBatches>, FetchError> {
        let from = offsets.start;
        self.env.note_amount(Bound::BlockBytes, slice.available as usize);
        let read = match &slice.file {
            Some(file) => read_bytes(&self.env, file, (slice.at, slice.len), buffers)
                .await
                .map_err(|it| self.on_read_error(from, &it.into()))?,
            None => Bytes::new(),
        };
        let (mut rest, mut headers, mut len) = (read.clone(), Vec::<BatchHeader>::new(), 0);
        while let Ok(Some(batch)) = Batch::split(&mut rest)
            && batch.verify_crc().is_ok()
        {
            len += batch.size_bytes() as usize;
            headers.push(*batch.header());
        }
        self.led_epoch(epoch).inspect_err(|_| self.env.on_interrupted(Work::Upload))?;
        let ends = || std::iter::once(from).chain(headers.iter().map(BatchHeader::next_offset));
        let has_gap = headers.is_empty()
            || headers.iter().zip(ends()).any(|(it, end)| it.base_offset() > end);
        let is_ordered = headers.is_sorted_by(|a, b| {
            a.next_offset() <= b.base_offset() && a.leader_epoch() <= b.leader_epoch()
        }) && headers.iter().all(|it| {
            from < it.next_offset() && it.next_offset() <= offsets.end && it.leader_epoch() <= epoch
        });
        if !is_ordered || (len == 0 && slice.len > 0) || (has_gap && !self.may_have_gaps()) {
            return Ok(None);
        }
        let is_compacted =
            has_gap || headers.iter().any(|it| it.record_count() != it.offset_count());
        // A few bytes must not keep a large buffer.
        let bytes = if len < read.len() / 2 {
            Bytes::copy_from_slice(&read[..len])
        } else {
            read.slice(..len)
        };
        self.env.yield_now().await;
        Ok(Some(LocalBatches { bytes, headers, is_compacted }))
    }

    pub async fn aborted_between(
        &self,
        epoch: LeaderEpoch,
        offsets: Range<Offset>,
    ) -> Result<Vec<AbortedTxn>, FetchError> {
        let read = || self.lock().log.aborted_txns(offsets.start, offsets.end);
        let mut aborted = read().await;
        let mut repaired = None;
        while let Err(error) = &aborted
            && self.repair_next_index(error, &mut repaired).await
        {
            aborted = read().await;
        }

        let aborted = aborted.map_err(|error| self.on_read_error(offsets.start, &error))?;
        self.led_epoch(epoch).map(|_| aborted)
    }
}

async fn read_bytes(
    env: &DynEnv,
    file: &impl File,
    (at, len): (u64, u32),
    buffers: &BlockBuffers,
) -> io::Result<Bytes> {
    if let Some(mut buffer) = buffers.take(len as usize, env.bound(Bound::BlockBytes))
        && file.try_read_at(at, len, &mut buffer)? == Some(len)
    {
        return Ok(buffers.freeze(buffer));
    }
    crate::log::index::read(file, at, len).await
}
