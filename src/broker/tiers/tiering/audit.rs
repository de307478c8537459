//! Finds segments that something else has deleted or changed, and uploads them again while the disk has their records.
//!
//! **Invariant.** Records leave the disk only just after their objects were seen. While a partition is known to be
//! damaged, no restore point counts as complete.

use std::sync::Arc;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::{Offset, TopicIdPartition};
use ottla_storage::partition::upload::LocalLog;
use ottla_storage::remote::bucket::{RemoteError, split_damage};
use ottla_storage::remote::format::ObjectId;
use ottla_storage::remote::manifest::{Manifest, RemoteSegment};
use tracing::{info, warn};

use crate::tiers::tiering::garbage::FULL_SWEEP_EVERY;
use crate::tiers::tiering::leader::{Claim, LedManifest};
use crate::tiers::tiering::schedule::offloaded_end;
use crate::tiers::tiering::upload::SegmentPlan;
use crate::tiers::tiering::{TierError, Tiering};

/// A smaller segment counts as so many bytes of the scrub, for its calls.
const SCRUB_BYTES_MIN: u64 = 256 << 10;

impl LedManifest {
    /// To be called when a call for an object of this upload has failed.
    pub(super) fn on_unreadable(&self, upload: ObjectId, error: &RemoteError) {
        // The objects of a deleted topic are meant to be gone.
        if !error.is_damage() || self.partition.led_epoch(self.epoch).is_err() {
            return;
        }

        let mut status = self.status();
        let is_live =
            |manifest: &Manifest| manifest.segments.iter().any(|live| live.upload() == upload);
        if status.damaged.contains_key(&upload) || !status.manifest.as_deref().is_some_and(is_live)
        {
            return;
        }
        if status.damaged.is_empty() {
            warn!(partition = %self.partition, %error, "the object store has lost records");
        }

        status.damaged.insert(upload, error.clone());
        status.is_repair_due = true;
        status.checked_end = Offset(0);
        self.partition.on_store_checked(self.epoch, status.checked_end);
    }

    /// New points do not need the pages, so they stay complete.
    pub(super) fn on_pages_checked(&self, damage: Option<&RemoteError>) {
        let damage = damage.filter(|_| self.partition.led_epoch(self.epoch).is_ok());
        let earlier = std::mem::replace(&mut self.status().lost_page, damage.cloned());
        if let Some(error) = damage.filter(|_| earlier.is_none()) {
            warn!(partition = %self.partition, %error, "a page of the manifest is damaged");
        }
    }
}

impl Tiering {
    pub(in crate::tiers) fn is_damaged(&self, id: TopicIdPartition) -> bool {
        let Some(led) = self.led_manifest(id) else { return false };
        let status = led.status();
        status.disagreement.is_some() || !status.damaged.is_empty()
    }

    /// Looks for all live segments now, and not with the next full sweep.
    pub(in crate::tiers) async fn find_lost_segments(&self) -> Result<(), TierError> {
        let bucket = self.bucket()?;
        for led in self.all_led() {
            let Some(manifest) = led.status().manifest.clone() else { continue };
            for (upload, error) in bucket.missing_objects(led.id(), &manifest.segments).await? {
                led.on_unreadable(upload, &error);
            }
        }

        self.work_due.notify_one();
        Ok(())
    }

    /// Lets the records go that local retention wants to delete before the next turn, if the store has them.
    pub(super) async fn check_before_offload(
        &self,
        claim: &Claim<'_>,
        log: &LocalLog,
    ) -> Result<(), TierError> {
        let led = claim.led;
        let soon_ms =
            self.cluster.env.clock().wall_ms().saturating_add(self.interval().as_millis() as i64);
        let from = led.status().checked_end.max(log.start);
        let Some(end) = offloaded_end(&claim.manifest, log, soon_ms).filter(|end| *end > from)
        else {
            return Ok(());
        };

        let is_first = led.status().checked_end == Offset(0);
        self.state().is_mark_due |= is_first;

        let later = claim.manifest.segments_from(from);
        for segment in &later[..later.partition_point(|segment| segment.start < end)] {
            if let Err(error) = split_damage(claim.bucket.look_up_segment(led.id(), segment).await)?
            {
                led.on_unreadable(segment.upload(), &error);
            }
        }

        let mut status = led.status();
        let mut on_disk = claim.manifest.segments_from(log.start).iter();
        let damaged = on_disk.find(|segment| status.damaged.contains_key(&segment.upload()));
        status.checked_end = damaged.map_or(end, |segment| segment.start.min(end));
        led.partition.on_store_checked(led.epoch, status.checked_end);
        Ok(())
    }

    pub(super) async fn repair_segments(
        &self,
        claim: &mut Claim<'_>,
        log: &LocalLog,
    ) -> Result<(), TierError> {
        let led = claim.led;
        if !std::mem::take(&mut led.status().is_repair_due) {
            return Ok(());
        }

        let manifest = claim.manifest.clone();
        for segment in &manifest.segments {
            if led.status().damaged.contains_key(&segment.upload()) {
                let repaired = self.repair_segment(claim, log, segment).await;
                repaired.inspect_err(|_| led.status().is_repair_due = true)?;
            }
        }
        self.adopt_merged(claim).await
    }

    async fn repair_segment(
        &self,
        claim: &mut Claim<'_>,
        log: &LocalLog,
        segment: &RemoteSegment,
    ) -> Result<(), TierError> {
        let led = claim.led;
        // It may have been put back.
        if split_damage(claim.bucket.read_segment(led.id(), segment, None).await)?.is_ok() {
            led.status().damaged.remove(&segment.upload());
            return Ok(());
        }
        if segment.start.max(claim.manifest.start) < log.readable_start {
            return Ok(());
        }

        self.check_room()?;
        let mut next = claim.manifest.next();
        let offsets = segment.start.max(log.readable_start)..segment.end;
        let plan = SegmentPlan { offsets, bytes_max: u64::MAX, takes_compacted: next.is_tiered };
        let written = match self.write_segment(claim, &mut next, plan).await {
            Ok(copy) => {
                next.on_repaired(segment.index, copy);
                Ok(next)
            }
            Err(TierError::Compacted) => self.replace_all(claim, log).await,
            Err(error) => Err(error),
        };
        let next = written.inspect_err(|_| *claim.version = None)?;
        claim.commit_replacement(next).await?;

        info!(partition = %led.partition, from = %segment.start, to = %segment.end,
            "lost records were uploaded again from the disk");
        Ok(())
    }

    /// Reads all segments back, `object.store.check.bytes` in the time of each sweep.
    pub(super) async fn scrub_periodically(&self) {
        let clock = self.cluster.env.clock();
        let bytes_per_sweep = self.cluster.settings().config.object_store_check_bytes as u64;
        if bytes_per_sweep == 0 {
            return;
        }

        let mut bytes = 0;
        loop {
            clock.sleep(self.sweep_interval().saturating_mul(FULL_SWEEP_EVERY as u32)).await;
            let ids: Vec<_> = self.state().led.keys().copied().collect();
            for id in self.rotated(ids) {
                let manifest = self.led_manifest(id).and_then(|led| led.status().manifest.clone());
                let starts = manifest
                    .unwrap_or_default()
                    .segments
                    .iter()
                    .map(|segment| segment.start)
                    .collect();
                for start in self.rotated(starts) {
                    bytes += self.scrub_segment(id, start).await.unwrap_or(0);
                    while bytes >= bytes_per_sweep {
                        clock.sleep(self.sweep_interval()).await;
                        bytes -= bytes_per_sweep;
                    }
                }
            }
        }
    }

    /// Returns the bytes that it counts for.
    async fn scrub_segment(&self, id: TopicIdPartition, start: Offset) -> Option<u64> {
        let led = self.led_manifest(id)?;
        let segment = led.status().manifest.as_ref()?.segments_from(start).first()?.clone();
        match self.bucket().ok()?.read_segment(id, &segment, None).await {
            Err(error) if error.is_damage() => led.on_unreadable(segment.upload(), &error),
            Err(error) => self.warn("checking segments", &error.into()),
            Ok(()) => {}
        }
        Some(segment.bytes.max(SCRUB_BYTES_MIN))
    }

    /// A check that never gets through all items must not always begin with the same ones.
    pub(in crate::tiers) fn rotated<T>(&self, mut items: Vec<T>) -> Vec<T> {
        let first = self.cluster.env.random_u64() % items.len().max(1) as u64;
        items.rotate_left(first as usize);
        items
    }

    fn led_manifest(&self, id: TopicIdPartition) -> Option<Arc<LedManifest>> {
        self.state().led.get(&id).cloned()
    }
}
