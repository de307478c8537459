//! Stores the last records of all partitions that this broker led at a cut. They share objects, because a request
//! for each partition and point would cost a thousand times more.

use std::sync::Arc;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::limits::bound::Bound;
use ottla_base::types::{Instant, LeaderEpoch, Offset};
use ottla_storage::partition::Partition;
use ottla_storage::partition::upload::LocalLog;
use ottla_storage::remote::block::RemoteBlock;
use ottla_storage::remote::bucket::RemoteError;
use ottla_storage::remote::catalog::Catalog;
use ottla_storage::remote::format::PACKS;
use ottla_storage::remote::manifest::Manifest;
use ottla_storage::remote::point::{CutOffsets, PartitionPoint, RestorePoint};
use ottla_storage::remote::writer::ObjectWriter;
use tokio::sync::Semaphore;

use super::{Backup, Report, last_point};
use crate::tiers::tiering::leader::LedManifest;
use crate::tiers::tiering::schedule::eager_bytes;
use crate::tiers::tiering::{TierError, Tiering};

/// On a slow link so many bytes become a segment. That is progress, and a pack that comes too late is none.
const SLOW_EAGER_BYTES: u64 = 256 << 10;
/// Records that were deleted since the cut get no segment any more. So many of one partition are packed.
const DELETED_BYTES_MAX: u64 = 64 << 20;

struct Packing<'a> {
    tiering: &'a Arc<Tiering>,
    writer: ObjectWriter,
    previous: RestorePoint,
    /// The number of the point, and how far it may reach back.
    numbers: (u64, u64),
    /// Until then a partition waits for its segments.
    uploads_due: Instant,
}

impl Backup {
    /// A partition that fails, is late or is damaged has no report, and makes the point partial.
    pub(super) async fn pack(&self, cut: u64, catalog: Catalog) -> Result<Vec<Report>, TierError> {
        let (tiering, clock) = (&self.tiering, self.cluster.env.clock());
        let (bucket, begun, time_max) = (tiering.bucket()?, clock.now(), self.pack_time_max());
        let mut packing = Packing {
            tiering,
            writer: ObjectWriter::new(
                bucket,
                PACKS.to_owned(),
                catalog.end,
                Arc::new(Semaphore::new(self.cluster.env.bound(Bound::PackedObjects))),
            ),
            previous: last_point(bucket, catalog).await?,
            numbers: (catalog.end, self.reach()),
            uploads_due: begun.after(time_max / 2),
        };
        let (mut reports, mut changed) = (Vec::new(), Vec::new());
        let image = self.cluster.image();
        for (partition, epoch) in tiering.led_partitions() {
            if image.is_excluded_from_backup(&partition.topic) {
                continue;
            }
            if let Some(report) = packing.if_unchanged(&partition, epoch) {
                reports.push(((partition.topic_id, partition.index), report));
                continue;
            }
            let led = tiering.led(&partition, epoch);
            // This begins all claims at once.
            if let Ok(manifest) = tiering.try_claimed(&led) {
                changed.extend(
                    partition
                        .offsets_at_cut(cut)
                        .filter(|it| it.leader_epoch == led.epoch)
                        .map(|it| (led, it, manifest)),
                );
            }
        }
        // If the time is too short for all, it is not always the same ones that miss it.
        let mut changed = tiering.rotated(changed);
        while let Some((led, cut, manifest)) = changed.pop()
            && clock.now().since(begun) < time_max
        {
            if let Some(plan) = packing.plan(&led, cut, manifest).await {
                reports.extend(packing.add(&led, plan).await?.map(|it| (led.id(), it)));
            }
        }
        packing.writer.finish().await?;
        reports.retain(|(id, _)| !tiering.is_damaged(*id));
        Ok(reports)
    }

    /// Without its end, a restore would neither count the records that a partition lacks, nor continue after them.
    pub(super) async fn excluded_ends(&self) -> Vec<Report> {
        let tiering = &self.tiering;
        let image = self.cluster.image();

        let mut excluded = Vec::new();
        for (partition, epoch) in tiering.led_partitions() {
            if !image.is_excluded_from_backup(&partition.topic) {
                continue;
            }
            let led = tiering.led(&partition, epoch);
            // This begins all claims at once.
            if tiering.try_claimed(&led).is_ok() {
                excluded.push(led);
            }
        }

        let mut reports = Vec::new();
        for led in excluded {
            let Ok(manifest) = tiering.until(|| tiering.try_claimed(&led)).await else { continue };
            let gauges = led.partition.gauges(true);
            let Some(gauges) = gauges.filter(|gauges| gauges.listed_in == Some(led.epoch)) else {
                continue;
            };

            let end = gauges.high_watermark;
            let point = PartitionPoint {
                cut: CutOffsets { leader_epoch: led.epoch, end, ..CutOffsets::default() },
                revisions: (manifest.revision, manifest.revision),
                ..PartitionPoint::default()
            };
            reports.push((led.id(), point.emptied()));
        }
        reports
    }
}

impl Packing<'_> {
    /// A partition that is as it was before the cut needs no look at its log, and stays packed.
    fn if_unchanged(
        &self,
        partition: &Arc<Partition>,
        leader_epoch: LeaderEpoch,
    ) -> Option<PartitionPoint> {
        let gauges = partition.gauges(true).filter(|it| it.listed_in == Some(leader_epoch))?;
        let Some(previous) = self.previous.partitions.get(&(partition.topic_id, partition.index))
        else {
            let cut = CutOffsets { leader_epoch, ..CutOffsets::default() };
            return (gauges.high_watermark == Offset(0))
                .then(|| PartitionPoint { cut, ..PartitionPoint::default() });
        };
        let manifest = self.tiering.led(partition, leader_epoch).status().manifest.clone()?;
        let is_same = previous.cut
            == CutOffsets {
                leader_epoch,
                start: gauges.start,
                end: gauges.high_watermark,
                ..previous.cut
            }
            && (previous.revisions.1, previous.cut.start) == (manifest.revision, manifest.start)
            && previous.is_compacted == partition.peek_config().cleanup_policy.compact;
        (is_same && !self.is_old(previous)).then(|| PartitionPoint {
            revisions: (manifest.revision, manifest.revision),
            ..previous.unchanged()
        })
    }

    /// Its first pack will soon be out of reach.
    fn is_old(&self, point: &PartitionPoint) -> bool {
        point.has_packs() && self.numbers.0 >= point.first_pack + self.numbers.1 * 3 / 4
    }

    /// `at_cut` is the manifest from just after the cut. DeleteRecords may have moved the start of a later one.
    async fn plan(
        &self,
        led: &Arc<LedManifest>,
        cut: CutOffsets,
        at_cut: Option<Arc<Manifest>>,
    ) -> Option<PartitionPoint> {
        let tiering = self.tiering;
        let clock = tiering.cluster.env.clock();
        let current = tiering.until(|| tiering.try_claimed(led)).await.ok()?;
        let mut manifest = at_cut.filter(|_| current.start > cut.start).unwrap_or(current);

        let previous = self.previous.partitions.get(&led.id());
        if let Some(previous) = previous.filter(|previous| previous.revisions.1 > manifest.revision)
        {
            led.status().revision_min = previous.revisions.1;
            tiering.request_upload(led, previous.segments_end);
        }

        loop {
            let log = led.partition.local_log(led.epoch).await.ok()?;
            let plan = PartitionPoint::plan(self.numbers, cut, (&manifest, &log.epochs), previous)?;
            let bytes_max = match tiering.bucket().ok()?.has_slow_uploads() {
                _ if plan.packed_from < log.start => DELETED_BYTES_MAX,
                true => SLOW_EAGER_BYTES,
                false => eager_bytes(&manifest),
            };

            let log = LocalLog { start: log.readable_start, ..log };
            let is_offloaded = plan.packed_from < log.start.min(cut.end);
            let is_large =
                led.partition.bytes_between(&log, plan.packed_from..cut.stable_end).await.ok()?
                    >= bytes_max;
            if is_large || self.is_old(&plan) {
                tiering.request_upload(led, cut.stable_end);
            }
            if !is_large && !is_offloaded {
                return Some(PartitionPoint {
                    is_compacted: log.config.cleanup_policy.compact,
                    ..plan
                });
            }

            let newer =
                || led.status().manifest.clone().filter(|it| it.revision > manifest.revision);
            manifest = match is_offloaded {
                true => newer()?,
                false => clock
                    .timeout(self.uploads_due.since(clock.now()), tiering.until(|| Ok(newer())))
                    .await
                    .ok()?
                    .ok()?,
            };
        }
    }

    async fn add(
        &mut self,
        led: &LedManifest,
        mut point: PartitionPoint,
    ) -> Result<Option<PartitionPoint>, RemoteError> {
        let mut next = point.packed_from;
        if next < point.cut.end && self.tiering.check_room().is_err() {
            return Ok(None);
        }
        while next < point.cut.end {
            let Some(read) = self
                .tiering
                .read_block(led, next..point.cut.end)
                .await
                .ok()
                .filter(|it| !it.is_compacted)
            else {
                self.tiering.request_upload(led, point.cut.stable_end);
                return Ok(None);
            };
            let block = RemoteBlock::new(self.writer.add(read.bytes).await?, &read.headers);
            next = block.end;
            point.blocks.push(block);
        }
        Ok(Some(point))
    }
}
