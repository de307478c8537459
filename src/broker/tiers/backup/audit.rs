//! Each restore point builds on earlier ones and their packs. When one of those is lost or corrupt, the next point packs
//! its records again from the disks.

use std::sync::MutexGuard;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_storage::remote::bucket::{Bucket, RemoteError, split_damage};
use ottla_storage::remote::catalog::Catalog;
use ottla_storage::remote::format::PACKS;
use ottla_storage::remote::point::{RestorePoint, StoredMetadata};
use tracing::warn;

use super::{Backup, Report, last_point};
use crate::peers::peer_call::BackupCall;

/// An audit looks at no more than so many points for each new one, however short the sweeps are.
const AUDITED_PER_POINT: u64 = 4;

#[derive(Default)]
pub(super) struct PackDamage {
    /// No point may build on one below this number.
    end: u64,
    must_repack: bool,
    /// Since the store was last refused, a point has begun without the earlier ones.
    pub has_own_packs: bool,
}

impl PackDamage {
    pub fn take_repack(&mut self) -> bool {
        std::mem::take(&mut self.must_repack)
    }

    /// These come from a leader that has missed the repacking.
    pub fn remove_spoiled(&mut self, reports: &mut Vec<Report>) {
        let count = reports.len();
        reports.retain(|(_, report)| !report.has_packs() || report.first_pack >= self.end);
        self.must_repack |= reports.len() < count;
    }
}

impl Backup {
    /// Returns the catalog, and its last point that can be read.
    pub(super) async fn read_previous(
        &self,
        bucket: &Bucket,
    ) -> Result<(Catalog, RestorePoint), RemoteError> {
        let (stored, _) = bucket.own_catalog().await?;
        // The numbers go back in a new store, and in a rebuilt catalog.
        let end = self.damage().end.min(stored.end);
        self.damage().end = end;

        // After old disks were accepted, the packs may have other records with the same offsets and epochs.
        if self.cluster.image().object_store_compare_records() && !self.damage().has_own_packs {
            *self.damage() = PackDamage { end: stored.end, must_repack: true, has_own_packs: true };
        }

        match split_damage(last_point(bucket, stored).await)? {
            Ok(previous) if !self.may_precede_gap(&previous) => Ok((stored, previous)),
            // The catalog may have been put back, and no point refuses a number that was thinned out.
            Ok(previous) => {
                let newest = bucket.list_points().await?.last().copied();
                let Some(newest) = newest.filter(|newest| *newest > stored.end) else {
                    return Ok((stored, previous));
                };
                let catalog = Catalog { end: newest + 1, ..stored };
                Ok((catalog, bucket.point_before(catalog, catalog.end).await?.unwrap_or(previous)))
            }
            Err(error) => {
                let catalog = bucket.checked_catalog().await?;
                self.on_damage(catalog.end, &error);
                Ok((catalog, bucket.point_before(catalog, catalog.end).await?.unwrap_or_default()))
            }
        }
    }

    /// Whether the points after this one are old enough to be thinned out.
    fn may_precede_gap(&self, point: &RestorePoint) -> bool {
        let age_ms = self.cluster.env.clock().wall_ms().saturating_sub(point.id.time_ms);
        self.tiering.own_thinning().is_some_and(|thinning| age_ms >= thinning.after_ms)
    }

    pub(super) async fn audit_periodically(&self) {
        let mut audited = None;
        let bytes = self.cluster.settings().config.object_store_check_bytes as u64;
        loop {
            self.cluster.env.clock().sleep(self.tiering.sweep_interval()).await;
            if let Some(bucket) = self.tiering.bucket().ok().filter(|_| self.tiering.is_driver())
                && let Err(error) = self.audit(bucket, &mut audited, bytes).await
            {
                self.tiering.warn("checking restore points", &error.into());
            }
        }
    }

    /// Whoever asks for a point may give up the disks next, so its objects are looked up at once.
    pub(super) async fn has_all_objects(&self, bucket: &Bucket, point: &RestorePoint) -> bool {
        if self.audit(bucket, &mut None, 0).await.is_err() || self.damage().must_repack {
            return false;
        }

        let Ok(lacking) = bucket.points_without_segments(std::slice::from_ref(point)).await else {
            return false;
        };
        let Some(error) = lacking.values().next() else { return true };
        warn!(%error, "the restore point lacks a segment; the leaders look for theirs");

        let brokers = self.tiering.brokers_with_store().into_iter();
        let calls = brokers.map(|node| (node, BackupCall::FindLostSegments)).collect();
        self.call_all(calls, self.pack_time_max()).await;
        false
    }

    /// `audited` is the newest point of the last audit. About `bytes` of the packs are read.
    async fn audit(
        &self,
        bucket: &Bucket,
        audited: &mut Option<u64>,
        bytes: u64,
    ) -> Result<(), RemoteError> {
        let (catalog, _) = bucket.own_catalog().await?;
        let Some(last) = catalog.last() else { return Ok(()) };
        let point = bucket.point(last).await?;
        let numbers: Vec<u64> = point.packing_points().collect();
        if audited.is_some_and(|audited| {
            audited.abs_diff(last) * AUDITED_PER_POINT < numbers.len() as u64
        }) {
            return Ok(());
        }

        if let Err(error) =
            bucket.inspect::<StoredMetadata>(&point.metadata.key(PACKS)).await?.value
        {
            self.on_damage(point.metadata.serial + 1, &error);
        }
        let losses = bucket.pack_losses(&self.tiering.rotated(numbers), bytes).await?;
        if let Some(loss) =
            losses.iter().filter(|loss| loss.spoils(&point)).max_by_key(|loss| loss.number)
        {
            self.on_damage(loss.number + 1, &loss.error);
        }
        *audited = Some(last);
        Ok(())
    }

    fn on_damage(&self, end: u64, error: &RemoteError) {
        let mut damage = self.damage();
        if end > damage.end {
            warn!(%error, "restore points are damaged; the next one does not build on them");
            damage.end = end;
        }
        damage.must_repack = true;
    }

    pub(super) fn damage(&self) -> MutexGuard<'_, PackDamage> {
        self.damage.lock().expect("nothing panics while it holds the damage")
    }
}
