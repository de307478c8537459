//! Uploads records as segments: first their objects, then the manifest that names them.
//!
//! Compacted records never continue older segments, which may have the values of tombstones that are gone. Such a
//! log is uploaded whole, and replaces them. So is one that compaction has halved, and one whose
//! copy has kept for long enough what compaction has removed.

use std::collections::BTreeSet;
use std::ops::Range;

use ottla_base::env::clock::Clock;
use ottla_base::env::{Branches, Env};
use ottla_base::limits::bound::{Bound, Work};
use ottla_base::types::Offset;
use ottla_storage::log::parallel::try_each;
use ottla_storage::partition::fetch::FetchError;
use ottla_storage::partition::upload::{LocalBatches, LocalLog};
use ottla_storage::remote::block::{RemoteBlock, RemoteIndex, SegmentFooter};
use ottla_storage::remote::bucket::{REWRITE_INTERVAL, split_damage};
use ottla_storage::remote::format::{Stored, folder_of};
use ottla_storage::remote::identity::IDENTITY_KEY;
use ottla_storage::remote::manifest::{Manifest, RemoteSegment};
use ottla_storage::remote::writer::ObjectWriter;
use tracing::warn;

use crate::tiers::tiering::leader::{Claim, LedManifest};
use crate::tiers::tiering::schedule::{
    KeptCopy, closed_end, eager_bytes, is_copy_outdated, rewrites_max, segment_bytes_max,
};
use crate::tiers::tiering::{TierError, Tiering};

/// What one segment is to have.
pub(super) struct SegmentPlan {
    pub offsets: Range<Offset>,
    /// It ends earlier when it has so many bytes.
    pub bytes_max: u64,
    pub takes_compacted: bool,
}

impl Tiering {
    /// Needs no store, so that the metric grows during an outage.
    pub(super) async fn measure_lag(&self, led: &LedManifest) -> Result<(), TierError> {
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
        claim: &mut Claim<'_>,
        log: &LocalLog,
    ) -> Result<bool, TierError> {
        let partition = &claim.led.partition;
        self.check_room()?;
        let is_stopped = !self.backs_up(partition) && log.config.remote_log_copy_disable;
        if is_stopped {
            partition.release_cleaner();
        } else if self.copy_throttle.is_exceeded(self.copy_rate(), self.now()) {
            return Ok(true);
        }
        let is_replacement_due = self.is_replacement_due(claim, log).await?;
        let uploaded = match self.due_end(claim, log).await? {
            _ if is_stopped => return self.copy_restored(claim).await,
            _ if is_replacement_due => self.replace_all(claim, log).await,
            None => return self.copy_restored(claim).await,
            Some(end) => match self.append_due(claim, log, end).await {
                Err(TierError::Compacted) => self.replace_all(claim, log).await,
                next => next,
            },
        };
        // The next claim makes the objects of a failed upload garbage.
        let next = uploaded.inspect_err(|_| *claim.version = None)?;
        claim.commit_replacement(next).await?;

        if is_replacement_due {
            let sweep = self.state().sweep.number;
            claim.led.status().replaced_in_sweep = sweep;
        }
        Ok(true)
    }

    /// Whether the copy of a compacted log is to be uploaded again as a whole.
    async fn is_replacement_due(
        &self,
        claim: &Claim<'_>,
        log: &LocalLog,
    ) -> Result<bool, TierError> {
        let Claim { led, manifest, .. } = claim;
        if manifest.is_tiered || !log.has_gaps {
            return Ok(false);
        }
        let local_bytes = led.partition.bytes_between(log, log.start..manifest.end).await?;

        // The points tell the age of the copy, which a restart or an election does not reset.
        let sweep = self.state().sweep.clone();
        let oldest_revision = sweep.kept_revisions(led.id()).oldest;
        let keeps = if sweep.number <= led.status().replaced_in_sweep {
            KeptCopy::Any
        } else if self.backs_up(&led.partition) {
            KeptCopy::AddedAfter { revision: oldest_revision }
        } else {
            KeptCopy::None
        };
        Ok(is_copy_outdated(manifest, local_bytes, keeps))
    }

    async fn due_end(
        &self,
        claim: &Claim<'_>,
        log: &LocalLog,
    ) -> Result<Option<Offset>, TierError> {
        let (manifest, wanted_end) = (&claim.manifest, claim.led.status().wanted_end);
        let closed = closed_end(manifest, log, self.cluster.env.clock().wall_ms());
        if closed.is_some()
            || !self.backs_up(&claim.led.partition)
            || manifest.end >= log.stable_end
        {
            return Ok(closed);
        }
        let bytes = claim.led.partition.bytes_between(log, manifest.end..log.stable_end).await?;
        Ok((manifest.end < wanted_end || bytes >= eager_bytes(manifest)).then_some(log.stable_end))
    }

    /// Stores the segment that ends at `end`, and a backlog of closed ones after it. They share a
    /// swap, because a store that limits the swaps would otherwise limit the bytes a second.
    async fn append_due(
        &self,
        claim: &Claim<'_>,
        log: &LocalLog,
        mut end: Offset,
    ) -> Result<Manifest, TierError> {
        let swap_at = self.now().after(REWRITE_INTERVAL);
        let mut next = claim.manifest.next();
        loop {
            next = self.append_segment(claim, next, end, claim.manifest.is_tiered).await?;

            let may_go_on = self.now() < swap_at
                && !self.copy_throttle.is_exceeded(self.copy_rate(), self.now());
            match closed_end(&next, log, self.cluster.env.clock().wall_ms()) {
                Some(later) if may_go_on => end = later,
                _ => return Ok(next),
            }
        }
    }

    pub(super) async fn replace_all(
        &self,
        claim: &Claim<'_>,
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
            false => {
                self.cluster.env.on_interrupted(Work::Upload);
                Err(TierError::Compacted)
            }
        }
    }

    /// Stores the objects of one segment that ends at `limit`, or earlier if it is large.
    async fn append_segment(
        &self,
        claim: &Claim<'_>,
        mut next: Manifest,
        limit: Offset,
        takes_compacted: bool,
    ) -> Result<Manifest, TierError> {
        // A quota is kept between segments, so they are small under one.
        let upload_bytes = self.cluster.env.bound(Bound::UploadBytes) as u64;
        let bytes_max = segment_bytes_max(&next, upload_bytes)
            .min(self.copy_rate().map_or(u64::MAX, |it| eager_bytes(&next).max(it as u64)));
        let plan = SegmentPlan { offsets: next.end..limit, bytes_max, takes_compacted };
        let segment = self.write_segment(claim, &mut next, plan).await?;
        next.append(segment);
        Ok(next)
    }

    /// Stores the objects of a segment that `next` may name.
    pub(super) async fn write_segment(
        &self,
        claim: &Claim<'_>,
        next: &mut Manifest,
        plan: SegmentPlan,
    ) -> Result<RemoteSegment, TierError> {
        let led = claim.led;
        let Range { start, end: limit } = plan.offsets;
        let mut writer = ObjectWriter::new(
            claim.bucket,
            folder_of(led.id()),
            next.revision,
            self.uploads.clone(),
        );
        led.status().deletions.on_redundant(writer.upload());

        let mut segment = RemoteSegment { start, end: start, ..RemoteSegment::default() };
        let mut blocks = Vec::new();
        let mut has_compacted = false;
        while segment.end < limit && segment.bytes < plan.bytes_max {
            let LocalBatches { bytes, headers, is_compacted } =
                self.read_block(led, segment.end..limit).await?;
            has_compacted |= is_compacted;
            if is_compacted && !plan.takes_compacted {
                return Err(TierError::Compacted);
            }
            if headers.is_empty() {
                segment.end = limit;
            } else {
                segment.add_batches(&headers);
                blocks.push(RemoteBlock::new(writer.add(bytes).await?, &headers));
            }
        }
        self.cluster.env.note_amount(Bound::UploadBytes, segment.bytes as usize);
        self.copy_throttle.record(segment.bytes, false, self.copy_rate(), self.now());

        let aborted = led.partition.aborted_between(led.epoch, start..segment.end).await?;
        let index = RemoteIndex { blocks, aborted };
        segment.largest_timestamp_ms =
            index.largest_timestamp_ms().unwrap_or_else(|| self.cluster.env.clock().wall_ms());
        segment.index =
            writer.add_to_last(SegmentFooter { index, offsets: start..segment.end }.to_object());
        if has_compacted {
            next.compacted_to = led.partition.local_log(led.epoch).await?.committed_end;
        }
        writer.finish().await?;
        Ok(segment)
    }

    pub(in crate::tiers) async fn read_block(
        &self,
        led: &LedManifest,
        offsets: Range<Offset>,
    ) -> Result<LocalBatches, FetchError> {
        led.partition.read_block(led.epoch, offsets, &self.buffers).await
    }

    /// Copies segments from the store that this cluster was restored from. Returns whether there were some.
    async fn copy_restored(&self, claim: &mut Claim<'_>) -> Result<bool, TierError> {
        let Claim { led, bucket, .. } = *claim;
        let mut due = Vec::new();
        let mut bytes = 0;
        for segment in claim.manifest.all_segments().filter(|segment| segment.source.is_some()) {
            if due.len() < rewrites_max(&claim.manifest)
                && bytes < eager_bytes(&claim.manifest)
                && !led.status().damaged.contains_key(&segment.upload())
            {
                bytes += segment.bytes;
                due.push(segment.clone());
            }
        }
        if due.is_empty() {
            return Ok(false);
        }

        let copies = try_each(&due, |segment| async move {
            let _permit = self.uploads.acquire().await;
            split_damage(bucket.read_segment(led.id(), segment, Some(bucket)).await)
        });
        let copies = copies.await?;
        self.copy_throttle.record(bytes, false, self.copy_rate(), self.now());

        let mut copied = BTreeSet::new();
        for (segment, copy) in due.iter().zip(&copies) {
            match copy {
                Ok(()) => _ = copied.insert(segment.index),
                Err(error) if is_given_up(claim, segment).await? => {
                    warn!(partition = %led.partition, %error,
                        "deleted records cannot be copied, so the restore points that have them are damaged");
                    copied.insert(segment.index);
                }
                Err(error) => led.on_unreadable(segment.upload(), error),
            }
        }
        if copied.is_empty() {
            copies[0].clone()?;
        }

        let mut next = claim.manifest.next();
        next.on_copied(&copied);
        claim.commit(next).await.map(|()| true)
    }

    pub(super) fn copy_rate(&self) -> Option<i64> {
        Some(self.cluster.settings().config.remote_log_manager_copy_max_bytes_per_second)
            .filter(|it| *it < i64::MAX)
    }
}

/// For a segment that is damaged in the old store: its records are deleted, and that store is not just unmounted.
async fn is_given_up(claim: &Claim<'_>, segment: &RemoteSegment) -> Result<bool, TierError> {
    if segment.end > claim.manifest.start {
        return Ok(false);
    }

    let source = claim.bucket.of_source(segment.source.as_deref())?;
    Ok(source.exists(IDENTITY_KEY).await?)
}
