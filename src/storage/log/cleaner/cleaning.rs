//! Cleans one log: finds the latest offset of each key in its dirty part, then writes new segments without
//! the outdated records.
//!
//! It works on a view of the log, without its lock. Memory is bounded by the map of keys and a few chunks
//! of batches.

use std::path::Path;
use std::sync::Arc;

use ottla_base::env::Env;
use ottla_base::env::erased::disk::DynFile;
use ottla_base::types::{LeaderEpoch, Offset, ProducerId};
use ottla_protocol::records::batch::Batch;

use crate::log::LogConfig;
use crate::log::cleaner::cleanable::CleanableRange;
use crate::log::cleaner::cleaned_segment::CleanedSegment;
use crate::log::cleaner::dirty_keys::DirtyKeys;
use crate::log::cleaner::filter::{Filter, LastOfProducer};
use crate::log::cleaner::offset_map::OffsetMap;
use crate::log::cleaner::replacement::SegmentReplacement;
use crate::log::cleaner::throttle::Throttle;
use crate::log::cleaner::transactions::Transactions;
use crate::log::cleaner::{CleanError, CleanerOptions};
use crate::log::deletion::sync_producers;
use crate::log::read::{LogView, ReadError, SegmentView};
use crate::log::scan::{BatchScanner, Step};
use crate::log::segment::Measured;

pub struct LogCleaning {
    pub(super) view: LogView,
    pub(super) config: Arc<LogConfig>,
    pub(super) range: CleanableRange,
    pub(super) producers: std::collections::BTreeMap<ProducerId, LastOfProducer>,
    pub(super) options: CleanerOptions,
    pub(super) throttle: Throttle,
    pub(super) now_ms: i64,
    /// The number of truncations of the log when this cleaning began.
    pub(super) truncations: u32,
    /// Set after the first pass.
    pub(super) filter: Option<Filter>,
    /// The number of the segment that is filtered next.
    pub(super) next: usize,
    /// An offset of the segment that was read last.
    pub(crate) reading: Offset,
}

impl LogCleaning {
    /// Writes the next cleaned segment. `None` at the end of what is cleaned.
    pub async fn next_segment(&mut self) -> Result<Option<SegmentReplacement>, CleanError> {
        if self.filter.is_none() {
            // A roll at the recovery point may have come after the checkpoint.
            sync_producers(&self.view.env, &self.view.dir, self.range.end).await?;

            let filter = self.map_keys().await?;
            self.filter = Some(filter);
        }
        while let Some((first, measured)) = self.segment_to_filter()? {
            let dir: &Arc<Path> = &self.view.dir;
            let mut cleaned =
                CleanedSegment::create(&self.view.env, dir, &self.config, first.base)?;
            cleaned.begin(&self.view, &first, measured);
            if let Err(error) = self.fill(&mut cleaned, first).await {
                cleaned.discard()?;
                return Err(error);
            }
            let filter = self.filter.as_mut().expect("made by the first pass");
            let aborted = std::mem::take(&mut filter.transactions.remaining);
            if let Some(replacement) = cleaned.finish(aborted).await? {
                return Ok(Some(replacement));
            }
        }
        Ok(None)
    }

    /// The end of the cleaned part, once `next_segment` has returned `None`.
    pub fn cleaned_end(&self) -> Offset {
        self.filter.as_ref().map_or(self.range.first_dirty, |filter| filter.mapped_end)
    }

    /// Whether `keeps_tombstones` has kept any tombstone or marker.
    pub(crate) fn has_kept_expired(&self) -> bool {
        self.filter.as_ref().is_some_and(|filter| filter.has_kept_expired)
    }

    pub(super) fn truncations(&self) -> u32 {
        self.truncations
    }

    /// Fills a cleaned segment from one old segment, and from the following ones that fit.
    async fn fill(
        &mut self,
        cleaned: &mut CleanedSegment,
        first: SegmentView,
    ) -> Result<(), CleanError> {
        self.filter_segment(&first, cleaned).await?;
        self.next += 1;
        while let Some((segment, measured)) = self.segment_to_filter()?
            && cleaned.has_room_for(&segment, measured)
        {
            cleaned.begin(&self.view, &segment, measured);
            self.filter_segment(&segment, cleaned).await?;
            self.next += 1;
        }
        Ok(())
    }

    fn segment_to_filter(&self) -> Result<Option<(SegmentView, Measured)>, CleanError> {
        let Some(closed) = self.view.closed.get(self.next) else { return Ok(None) };
        if closed.base >= self.cleaned_end() {
            return Ok(None);
        }
        let measured = closed.measured.expect("a log is measured before it is cleaned");
        Ok(Some((self.view.segment(self.next), measured)))
    }

    async fn map_keys(&mut self) -> Result<Filter, CleanError> {
        let CleanableRange { first_dirty, end, .. } = self.range;
        let (env, options) = (self.view.env.clone(), self.options);
        let keys_max = (end.0 - first_dirty.0) as u64;
        let mut hash_key = [0; 16];
        hash_key[..8].copy_from_slice(&env.random_u64().to_be_bytes());
        hash_key[8..].copy_from_slice(&env.random_u64().to_be_bytes());
        let latest = OffsetMap::new(keys_max, options.dedupe_bytes, options.load_factor, hash_key);
        let aborted = self.view.aborted_txns(first_dirty, end).await?;
        let mut keys = DirtyKeys::new(latest, Transactions::new(aborted), first_dirty);
        let mut segment = self.view.segment_for(first_dirty);
        'log: while segment.base < end {
            let mut reader = self.reader(&segment, first_dirty).await?;
            while let Some(batches) = reader.next(&mut self.throttle).await? {
                keys = env.offload(move || keys.on_batches(&batches)).await?;
                if keys.is_full() {
                    break 'log;
                }
            }
            keys.on_segment_end(segment.end);
            segment = self.view.segment_for(segment.end);
        }
        let mapped_end = keys.mapped_end();
        if mapped_end <= first_dirty && first_dirty < end {
            return Err(CleanError::TooManyKeys { at: first_dirty });
        }
        let first = self.view.segment(0).base;
        let last = self.view.segment_for(Offset(mapped_end.0 - 1));
        // The last segment is filtered completely, so its transactions are needed up to its end.
        let aborted = self.view.aborted_txns(first, last.end).await?;
        Ok(Filter {
            latest: keys.latest,
            mapped_end,
            first_dirty,
            now_ms: self.now_ms,
            delete_retention_ms: self.options.delete_retention_ms,
            keeps_tombstones: self.options.keeps_tombstones,
            has_kept_expired: false,
            producers: std::mem::take(&mut self.producers),
            transactions: Transactions::new(aborted),
            last_epoch: LeaderEpoch(0),
        })
    }

    async fn filter_segment(
        &mut self,
        segment: &SegmentView,
        cleaned: &mut CleanedSegment,
    ) -> Result<(), CleanError> {
        let mut reader = self.reader(segment, segment.base).await?;
        while let Some(batches) = reader.next(&mut self.throttle).await? {
            let filter = self.filter.take().expect("it comes back with each result");
            let filtered = self.view.env.offload(move || filter.on_batches(&batches)).await;
            let (filter, output) = filtered?;
            self.filter = Some(filter);
            let written = output.bytes.len() as u64;
            cleaned.append(output).await?;
            self.throttle.on_bytes(written).await?;
        }
        Ok(())
    }

    /// Reads a segment, beginning with the batch that contains `from` or the first one after it.
    async fn reader(
        &mut self,
        segment: &SegmentView,
        from: Offset,
    ) -> Result<SegmentReader<DynFile>, CleanError> {
        self.reading = segment.base;
        let (log, size) = self.view.open_log(segment)?;
        // The new segment would hide that records were lost.
        self.view.check_end(segment.base, &log, true).await?;
        let at = match from > segment.base {
            true => self.view.position(segment, &log, size, from).await?.map_or(size, |(at, _)| at),
            false => 0,
        };
        let scanner = BatchScanner::thorough(log, at, size);
        let unread = segment.base..segment.end;
        Ok(SegmentReader { scanner, base: segment.base, unread, bytes: self.options.io_bytes })
    }
}

/// Reads the batches of one segment, some at a time.
struct SegmentReader<F> {
    scanner: BatchScanner<F>,
    base: Offset,
    /// The next batch lies within these offsets, which its checksum does not cover.
    unread: std::ops::Range<Offset>,
    /// The bytes that are read at a time, at least.
    bytes: u32,
}

impl<F: ottla_base::env::disk::File> SegmentReader<F> {
    async fn next(&mut self, throttle: &mut Throttle) -> Result<Option<Vec<Batch>>, CleanError> {
        let begin = self.scanner.at();
        let mut batches = Vec::new();
        while self.scanner.at() - begin < u64::from(self.bytes.max(1)) {
            let damaged = ReadError::Damaged { base: self.base, at: self.scanner.at() };
            let header = match self.scanner.header().await.map_err(ReadError::from)? {
                Step::Batch(header) => header,
                Step::End => break,
                Step::Invalid(_) => return Err(damaged.into()),
            };
            if header.base_offset() < self.unread.start || header.next_offset() > self.unread.end {
                return Err(damaged.into());
            }
            self.unread.start = header.next_offset();

            let batch = self.scanner.batch(&header, u32::MAX).await.map_err(ReadError::from)?;
            batches.push(batch.ok_or(damaged)?);
            self.scanner.skip(&header);
        }
        throttle.on_bytes(self.scanner.at() - begin).await?;
        Ok((!batches.is_empty()).then_some(batches))
    }
}
