//! Reads the log where a window has available records, and acquires them.
//!
//! Only the headers of the batches are read. The result is a slice of the file from the first acquired batch to the
//! last one, which is sent without a copy.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_base::env::erased::disk::DynFile;
use ottla_base::env::{Branches, Env};
use ottla_base::limits::bound::Work;
use ottla_base::types::Offset;
use ottla_base::types::cold::ColdFromIter;
use ottla_coordinator::delivery::window::Absence;
use ottla_coordinator::delivery::window::acquire::{Acquired, Demand, LogBatch};
use ottla_protocol::records::batch::{BatchHeader, HEADER_BYTES};
use ottla_storage::log::read::ReadError;
use ottla_storage::log::scan::{BatchScanner, Step};
use ottla_storage::log::txn_index::AbortedTxn;
use ottla_storage::partition::Partition;
use ottla_storage::partition::fetch::{FetchError, FetchParams, FoundRecords};
use ottla_storage::partition::tier::TieredRead;
use tracing::warn;

use super::{GroupOptions, Inactive, SharePartition, probes};
use crate::tiers::tiering::Tiering;
use crate::tiers::tiering::read::{RemoteRecords, Wanted};

pub(crate) struct ShareRead<'a> {
    pub env: &'a DynEnv,
    pub tiering: &'a Arc<Tiering>,
    pub partition: &'a Arc<Partition>,
    pub options: &'a GroupOptions,
    pub demand: &'a Demand,
    pub bytes_max: u32,
    /// With fewer bytes nothing is acquired.
    pub bytes_min: u32,
    /// The first batch is taken even if it is larger than the limit.
    pub at_least_one: bool,
}

pub(crate) struct Delivered {
    pub ranges: Vec<Acquired>,
    pub source: BatchSource,
    pub bytes: Range<u64>,
    /// Of the batches in these bytes.
    pub offsets: Range<i64>,
}

pub(crate) enum BatchSource {
    File(DynFile),
    /// From the object store, or trimmed.
    Memory(Bytes),
}

pub(crate) enum Found {
    Records(Delivered),
    /// The log had only so many bytes at this version.
    TooLittle {
        bytes: u32,
        version: u64,
    },
    WindowFull,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ShareReadError {
    #[error(transparent)]
    Inactive(#[from] Inactive),
    #[error("at offset {0}: {1}")]
    Log(Offset, FetchError),
}

impl SharePartition {
    pub async fn fetch(&self, read: &ShareRead<'_>) -> Result<Found, ShareReadError> {
        let (_turn, rules) = (self.reading.lock().await, &read.options.rules);
        // A round without a result has completed some offsets, so the window is full after a few.
        while let Some(wanted) = self.view(|window| window.wanted_by(read.demand, rules))? {
            match self.fetch_at(wanted, read).await {
                Ok(Some(found)) => return Ok(found),
                Ok(None) | Err(ShareReadError::Log(_, FetchError::Overtaken)) => {}
                Err(ShareReadError::Log(from, FetchError::OutOfRange(log))) if from < log.start => {
                    self.change(rules, |window| {
                        window.skip(from.0..log.start.0, Absence::Deleted)
                    })?;
                }
                Err(ShareReadError::Log(from, FetchError::OutOfRange(log))) => {
                    self.warn_beyond_log(from, log.end);
                    let at_end = read.partition.read(&self.params(log.end));
                    let version = at_end.map_err(|it| ShareReadError::Log(from, it))?.version;
                    return Ok(Found::TooLittle { bytes: 0, version });
                }
                Err(error) => return Err(error),
            }
        }
        Ok(Found::WindowFull)
    }

    /// Reads the one batch at `fetch_offset`.
    pub(super) fn params(&self, fetch_offset: Offset) -> FetchParams {
        FetchParams {
            fetch_offset,
            bytes_max: 0,
            at_least_one: true,
            read_committed: false,
            from_follower: false,
            leader_only: true,
            current_epoch: self.latest_epoch(),
            last_fetched_epoch: None,
        }
    }

    async fn fetch_at(
        &self,
        wanted: Range<i64>,
        read: &ShareRead<'_>,
    ) -> Result<Option<Found>, ShareReadError> {
        let ShareRead { partition, options, bytes_max, at_least_one, .. } = *read;
        let (from, rules) = (Offset(wanted.start), &options.rules);
        let failed = |error| ShareReadError::Log(from, error);
        let unreadable = |error| failed(partition.on_read_error(from, &error));
        let read_committed = options.config.read_committed;
        let params = FetchParams { bytes_max, at_least_one, read_committed, ..self.params(from) };
        let FoundRecords { log, slice, .. } = match partition.find_records(&params).await {
            Err(FetchError::Tiered(log)) => {
                return self.fetch_tiered(wanted, read, &log, &params).await;
            }
            found => found.map_err(failed)?,
        };
        let limit = if read_committed { log.last_stable_offset } else { log.high_watermark };
        let is_short = slice.available < read.bytes_min && !slice.has_more;
        if log.is_at_end || (slice.available > 0 && (is_short || slice.len == 0)) {
            return Ok(Some(Found::TooLittle { bytes: slice.available, version: log.version }));
        }
        let (source, bytes) =
            (slice.file.map(BatchSource::File), slice.at..slice.at + u64::from(slice.len));
        let scanned = scan(
            source.as_ref(),
            bytes,
            &slice.aborted_txns,
            (wanted, limit),
            partition.may_have_gaps(),
        )
        .await
        .map_err(unreadable)?;
        // A former leader may have truncated the file meanwhile.
        partition
            .end_offset_for(self.latest_epoch(), self.epoch)
            .inspect_err(|_| read.env.on_interrupted(Work::ShareRead))
            .map_err(failed)?;
        let Some(source) = source else {
            self.change(rules, |window| window.skip(from.0..limit.0, Absence::Compacted))?;
            return Ok(None);
        };
        self.acquire(read, from, source, scanned)
    }

    async fn fetch_tiered(
        &self,
        wanted: Range<i64>,
        read: &ShareRead<'_>,
        log: &TieredRead,
        params: &FetchParams,
    ) -> Result<Option<Found>, ShareReadError> {
        let from = params.fetch_offset;
        let part = Wanted { end: Offset(wanted.end), is_exact: read.demand.is_exact };
        let records = read
            .tiering
            .try_read_part(read.partition, log, params, Some(part))
            .map_err(|it| ShareReadError::Log(from, it.into()))?;
        let Some(RemoteRecords { bytes, aborted }) = records.filter(|it| !it.bytes.is_empty())
        else {
            return Ok(Some(Found::TooLittle { bytes: 0, version: log.version }));
        };
        let (all, source) = (0..bytes.len() as u64, BatchSource::Memory(bytes));
        let scanned = scan(Some(&source), all, &aborted, (wanted, log.high_watermark), true).await;
        self.acquire(
            read,
            from,
            source,
            scanned.map_err(|_| ShareReadError::Log(from, FetchError::Damaged))?,
        )
    }

    fn acquire(
        &self,
        read: &ShareRead<'_>,
        from: Offset,
        source: BatchSource,
        (batches, positions): (Vec<LogBatch>, Vec<u64>),
    ) -> Result<Option<Found>, ShareReadError> {
        let (now, rules) = (read.env.clock().now(), &read.options.rules);
        let ranges =
            self.change(rules, |it| it.acquire(read.demand, (from.0, &batches), rules, now))?;
        let (Some(first), Some(last)) = (ranges.first(), ranges.last()) else { return Ok(None) };
        self.report(read.env, || probes::acquired(&read.demand.member, &ranges, rules, now));
        let first = batches.partition_point(|it| it.offsets.end <= first.offsets.start);
        let end = batches.partition_point(|it| it.offsets.start < last.offsets.end);
        let bytes = positions[first]..positions[end];
        let offsets = batches[first].offsets.start..batches[end - 1].offsets.end;
        Ok(Some(Found::Records(Delivered { ranges, source, bytes, offsets })))
    }

    fn warn_beyond_log(&self, from: Offset, log_end: Offset) {
        if !std::mem::replace(&mut self.lock().is_beyond_log, true) {
            warn!(
                group = %self.key.group, topic_id = %self.key.topic, partition = self.key.partition,
                offset = from.0, log_end = log_end.0,
                "a share group is beyond the end of the log, and skips the records up to its offset; \
                reset its offsets"
            );
        }
    }
}

/// The whole batches of the slice, until `wanted` is covered. Also returns where each begins, and the last one ends.
async fn scan(
    source: Option<&BatchSource>,
    Range { start: mut at, end }: Range<u64>,
    aborted: &[AbortedTxn],
    (mut wanted, limit): (Range<i64>, Offset),
    has_gaps: bool,
) -> Result<(Vec<LogBatch>, Vec<u64>), ReadError> {
    let (mut batches, mut positions) = (Vec::<LogBatch>::new(), vec![at]);
    let Some(source) = source else { return Ok((batches, positions)) };
    let aborted = aborted.iter().map(|it| ((it.producer, it.last), it.first));
    let aborted = BTreeMap::cold_from_iter(aborted);
    let mut scanner = None;
    let mut next = wanted.start;
    while next < wanted.end && at + HEADER_BYTES as u64 <= end {
        let step = match source {
            BatchSource::Memory(bytes) => {
                BatchHeader::parse(&bytes[at as usize..]).map_or_else(Step::Invalid, Step::Batch)
            }
            BatchSource::File(file) => {
                let scanner =
                    scanner.get_or_insert_with(|| BatchScanner::new(file.clone(), at, end));
                scanner.seek(at);
                scanner.header().await?
            }
        };
        let Step::Batch(batch) = step else { break };
        let offsets = batch.base_offset().0..batch.next_offset().0;
        // No checksum covers the offsets of a batch, and wrong ones would make the window skip records.
        let overlaps = !batches.is_empty() && offsets.start < next;
        if overlaps
            || (offsets.start > next && !has_gaps)
            || offsets.end <= next
            || offsets.end > limit.0
        {
            break;
        }
        let producer = batch.producer_id().filter(|_| batch.is_transactional());
        let is_aborted = producer.is_some_and(|producer| {
            let ending = aborted.range((producer, batch.base_offset())..).next();
            ending.is_some_and(|((it, _), first)| *it == producer && first.0 <= offsets.start)
        });
        let is_skipped = is_aborted || batch.is_control() || batch.record_count() == 0;
        // The consumer verifies the batches that it gets, but nobody gets this one.
        if let Some(scanner) = scanner.as_mut().filter(|_| is_skipped)
            && scanner.verify(&batch).await?.is_err()
        {
            break;
        }
        let skipped = if is_skipped { offsets.end } else { offsets.start } - next;
        (next, wanted.end) = (offsets.end, wanted.end.saturating_add(skipped.max(0)));
        at += u64::from(batch.size_bytes());
        batches.push(LogBatch { offsets, is_skipped });
        positions.push(at);
    }
    match batches.is_empty() {
        true => Err(ReadError::Damaged { base: Offset(wanted.start), at }),
        false => Ok((batches, positions)),
    }
}
