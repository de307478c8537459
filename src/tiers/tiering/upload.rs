//! Uploads records as segments: first their objects, then the manifest that names them.
//!
//! Compacted records never continue older segments, which may have the values of tombstones that are gone. Such a
//! log is uploaded whole, and replaces them. So is one that compaction has halved.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::env::Env;
use crate::env::clock::Clock;
use crate::env::store::PutCondition;
use crate::log::epochs::EpochEntry;
use crate::partition::fetch::FetchError;
use crate::partition::upload::{LocalBatches, LocalLog};
use crate::protocol::records::batch::BatchHeader;
use crate::remote::block::{RemoteBlock, RemoteIndex};
use crate::remote::format::{Stored, folder_of};
use crate::remote::manifest::{Manifest, RemoteSegment};
use crate::remote::writer::ObjectWriter;
use crate::tiers::tiering::leader::{Claim, LedManifest};
use crate::tiers::tiering::schedule::{closed_end, eager_bytes, segment_bytes_max};
use crate::tiers::tiering::{TierError, Tiering};
use crate::types::Offset;

impl<E: Env> Tiering<E> {
    /// Needs no store, so that the metric grows during an outage.
    pub(super) async fn measure_lag(&self, led: &LedManifest<E>) -> Result<(), TierError> {
        let log = led.partition.local_log(led.epoch).await?;
        let mut status = led.status();
        let end = status.manifest.as_ref().map_or(log.start, |it| it.end);
        let closed = log.segments.iter().rev().skip(1).take_while(|it| it.end > end);
        status.lag = closed.fold((0, 0), |(bytes, count), it| (bytes + it.bytes, count + 1));
        Ok(())
    }

    /// Returns whether something was due.
    pub(super) async fn upload(
        &self,
        claim: &mut Claim<'_, E>,
        log: &LocalLog,
    ) -> Result<bool, TierError> {
        let (partition, manifest) = (&claim.led.partition, claim.manifest.clone());
        let is_stopped = !self.has_backup() && log.config.remote_log_copy_disable;
        if is_stopped {
            partition.release_cleaner();
        } else if self.copy_throttle.is_exceeded(self.copy_rate(), self.now()) {
            return Ok(true);
        }
        let may_replace = !manifest.is_tiered && log.has_gaps;
        let is_halved = may_replace
            && manifest.bytes() > 2 * partition.bytes_between(log, log.start..manifest.end).await?;
        let uploaded = match self.due_end(claim, log).await? {
            _ if is_stopped => return self.copy_restored(claim).await,
            _ if is_halved => self.replace_all(claim, log).await,
            None => return self.copy_restored(claim).await,
            Some(end) => {
                match self.append_segment(claim, manifest.next(), end, manifest.is_tiered).await {
                    Err(TierError::Compacted) => self.replace_all(claim, log).await,
                    next => next,
                }
            }
        };
        // The next claim makes the objects of a failed upload garbage.
        let next = uploaded.inspect_err(|_| *claim.version = None)?;
        claim.commit(next).await.map(|()| true)
    }

    async fn due_end(
        &self,
        claim: &Claim<'_, E>,
        log: &LocalLog,
    ) -> Result<Option<Offset>, TierError> {
        let (manifest, wanted_end) = (&claim.manifest, claim.led.status().wanted_end);
        let closed = closed_end(manifest, log, self.cluster.env.clock().wall_ms());
        if closed.is_some() || !self.has_backup() || manifest.end >= log.stable_end {
            return Ok(closed);
        }
        let bytes = claim.led.partition.bytes_between(log, manifest.end..log.stable_end).await?;
        Ok((manifest.end < wanted_end || bytes >= eager_bytes(manifest)).then_some(log.stable_end))
    }

    async fn replace_all(
        &self,
        claim: &Claim<'_, E>,
        log: &LocalLog,
    ) -> Result<Manifest, TierError> {
        let mut next = claim.manifest.next();
        next.restart_at(log.start);
        claim.led.status().may_have_orphans = true;
        while next.end < log.stable_end {
            while self.copy_throttle.is_exceeded(self.copy_rate(), self.now()) {
                self.cluster.env.clock().sleep(super::TICK_MIN).await;
            }
            next = self.append_segment(claim, next, log.stable_end, true).await?;
        }
        match claim.led.partition.local_log(claim.led.epoch).await?.replacements == log.replacements
        {
            true => Ok(next),
            false => Err(TierError::Compacted),
        }
    }

    /// Stores the objects of one segment that ends at `limit`, or earlier if it is large.
    async fn append_segment(
        &self,
        claim: &Claim<'_, E>,
        mut next: Manifest,
        limit: Offset,
        takes_compacted: bool,
    ) -> Result<Manifest, TierError> {
        let (led, start) = (claim.led, next.end);
        let mut writer = ObjectWriter::new(
            claim.bucket,
            folder_of(led.id()),
            next.revision,
            self.uploads.clone(),
        );
        let (mut segment, mut blocks) =
            (RemoteSegment { start, end: start, ..RemoteSegment::default() }, Vec::new());
        // A quota is kept between segments, so they are small under one.
        let bytes_max = segment_bytes_max(&next)
            .min(self.copy_rate().map_or(u64::MAX, |it| eager_bytes(&next).max(it as u64)));
        let mut has_compacted = false;
        while segment.end < limit && segment.bytes < bytes_max {
            let LocalBatches { bytes, headers, is_compacted } =
                self.read_block(led, segment.end..limit).await?;
            has_compacted |= is_compacted;
            if is_compacted && !takes_compacted {
                return Err(TierError::Compacted);
            }
            for header in &headers {
                if segment.epochs.last().is_none_or(|it| it.epoch < header.leader_epoch()) {
                    segment.epochs.push(EpochEntry {
                        epoch: header.leader_epoch(),
                        start: header.base_offset().max(start),
                    });
                }
            }
            segment.end = headers.last().map_or(limit, BatchHeader::next_offset);
            segment.bytes += bytes.len() as u64;
            if !headers.is_empty() {
                blocks.push(RemoteBlock::new(writer.add(bytes).await?, &headers));
            }
        }
        self.copy_throttle.record(segment.bytes, false, self.copy_rate(), self.now());
        let largest = blocks.iter().map(|it| it.largest_timestamp_ms).max().filter(|ms| *ms >= 0);
        segment.largest_timestamp_ms =
            largest.unwrap_or_else(|| self.cluster.env.clock().wall_ms());
        let aborted = led.partition.aborted_between(led.epoch, start..segment.end).await?;
        segment.index = writer.add_to_last(RemoteIndex { blocks, aborted }.to_object());
        if has_compacted {
            next.compacted_to = led.partition.local_log(led.epoch).await?.committed_end;
        }
        writer.finish().await?;
        next.append(segment);
        Ok(next)
    }

    pub(in crate::tiers) async fn read_block(
        &self,
        led: &LedManifest<E>,
        offsets: Range<Offset>,
    ) -> Result<LocalBatches, FetchError> {
        let (from, read) =
            (offsets.start, led.partition.read_block(led.epoch, offsets, &self.buffers).await);
        if let Err(FetchError::Damaged) = read {
            self.corrupt_batches.suspect(led.id(), from);
        }
        read
    }

    /// Copies one segment from the store that this cluster was restored from. Returns whether there was one.
    async fn copy_restored(&self, claim: &mut Claim<'_, E>) -> Result<bool, TierError> {
        let (manifest, folder) = (claim.manifest.clone(), folder_of(claim.led.id()));
        let Some(segment) = manifest.all_segments().find(|it| it.source.is_some()) else {
            return Ok(false);
        };
        let (source, at) = (claim.bucket.of_source(segment.source.as_deref())?, segment.index);
        let index = Arc::new(source.index(&folder, at).await?);
        for object in segment.objects() {
            let (key, index) = (object.key(&folder), index.clone());
            let check = move |bytes: Bytes| {
                index
                    .blocks
                    .iter()
                    .filter(|it| it.extent.object == object)
                    .try_for_each(|it| it.batches(0, &bytes).map(drop))?;
                if object == at.object {
                    RemoteIndex::from_object(&at.slice(0, &bytes)?)?;
                }
                Ok(bytes)
            };
            let (bytes, _) = source.get(&key, None, check).await?;
            claim.bucket.put(&key, vec![bytes], PutCondition::Always).await?;
        }
        self.copy_throttle.record(segment.bytes, false, self.copy_rate(), self.now());
        let mut next = manifest.next();
        next.on_copied(at);
        claim.commit(next).await.map(|()| true)
    }

    fn copy_rate(&self) -> Option<i64> {
        Some(self.cluster.settings().config.remote_log_manager_copy_max_bytes_per_second)
            .filter(|it| *it < i64::MAX)
    }
}
