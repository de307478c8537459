//! At most once in a sweep, one broker thins out the old restore points. `remote/deletion` decides which stay.

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::limits::bound::Bound;
use ottla_storage::remote::bucket::{Bucket, RemoteError, split_damage};
use ottla_storage::remote::catalog::Catalog;
use ottla_storage::remote::deletion::Thinning;
use ottla_storage::remote::point::{PointId, RestorePoint};
use ottla_storage::remote::thinning::{NextKept, ThinningStep};

use crate::peers::peer_call::{BackupCall, PeerReply};
use crate::tiers::tiering::{TierError, Tiering};

/// What one sweep may thin out.
#[derive(Clone, Copy)]
struct Pass {
    rules: Thinning,
    last_old: PointId,
    last_complete: Option<PointId>,
}

impl Tiering {
    pub(in crate::tiers) fn own_thinning(&self) -> Option<Thinning> {
        let settings = self.cluster.settings();
        let after_ms = Some(settings.config.backup_thin_after_ms).filter(|ms| *ms >= 0)?;
        let interval_ms = settings.config.backup_thin_interval_ms;
        settings.config.backup_enable.then_some(Thinning { after_ms, interval_ms })
    }

    pub(super) async fn thin_points(&self, bucket: &Bucket) -> Result<(), TierError> {
        let Some(rules) = self.agreed_thinning().await? else { return Ok(()) };
        self.writable_bucket()?;
        self.check_room()?;
        let (catalog, _) = bucket.own_catalog().await?;
        let Some(pass) = self.plan_pass(bucket, catalog, rules).await? else { return Ok(()) };

        // The numbers begin again in a new store.
        let resumed = Some(self.state().thinned_end).filter(|end| *end < catalog.end);
        let mut from = resumed.unwrap_or(0).max(catalog.first);
        let mut packs = None;
        let mut must_return = false;
        let listed = bucket.list_points().await?;
        let deadline = self.now().after(self.cluster.env.duration(Bound::ThinningPass));

        while let Some(number) = first_with_successor(&listed, from)
            && self.now() < deadline
        {
            let Some(kept) = bucket.readable_point(&mut (number..pass.last_old.number)).await?
            else {
                break;
            };
            let Some(next) = pass.next_kept(bucket, &kept).await? else { break };

            if next.number > kept.id.number + 1 {
                if packs.is_none() {
                    packs = Some(bucket.packs_below(pass.last_old.number + 1).await?);
                }
                let packs = packs.as_ref().expect("they were just listed");
                match split_damage(bucket.thin_between(&kept, next, packs).await)? {
                    Ok(ThinningStep::Repacked) => must_return = true,
                    Ok(ThinningStep::Deleted | ThinningStep::Late) => {}
                    Err(damage) => self.warn("thinning restore points", &damage.into()),
                }
            }
            from = next.number;
            if !must_return {
                self.state().thinned_end = next.number;
            }
        }

        let names = listed.len() + packs.map_or(0, |packs| packs.len());
        let has_backlog = self.now() >= deadline;
        self.state().points_listing.on_listed(if has_backlog { 0 } else { names });
        Ok(())
    }

    /// One broker with a wrong file must not delete what the others want to keep.
    async fn agreed_thinning(&self) -> Result<Option<Thinning>, TierError> {
        let Some(mut rules) = self.own_thinning() else {
            return Ok(None);
        };
        for reply in self.ask_for_options(BackupCall::Thinning).await? {
            let PeerReply::Thinning(Some(theirs)) = reply else { return Ok(None) };
            rules = rules.gentler(theirs);
        }
        Ok(Some(rules))
    }

    async fn plan_pass(
        &self,
        bucket: &Bucket,
        catalog: Catalog,
        rules: Thinning,
    ) -> Result<Option<Pass>, RemoteError> {
        let Some(newest) = bucket.point_before(catalog, catalog.end).await? else {
            return Ok(None);
        };

        // Counting the young points keeps a wrong clock from deleting early. New points must not lose their packs either.
        let young = rules.after_ms / self.cluster.settings().config.backup_interval_ms;
        let end = catalog.end.saturating_sub(young as u64).min(*newest.packing_points().start());
        let time_ms = self.cluster.env.clock().wall_ms().saturating_sub(rules.after_ms);

        let old =
            bucket.point_at(Catalog { end: end.max(catalog.first), ..catalog }, time_ms).await?;
        Ok(old.map(|old| Pass { rules, last_old: old.id, last_complete: newest.last_complete }))
    }
}

impl Pass {
    /// `None` until the whole interval of `kept` is old.
    async fn next_kept(
        self,
        bucket: &Bucket,
        kept: &RestorePoint,
    ) -> Result<Option<NextKept>, RemoteError> {
        if self.rules.is_same_interval(kept.id, self.last_old) {
            return Ok(None);
        }

        let mut previous = kept.id.number;
        let mut thinned_from = previous + 1;

        // Without a listing, which may lack the point that is to stay.
        for number in kept.id.number + 1..=self.last_old.number {
            let Ok(point) = split_damage(bucket.point(number).await)? else { continue };

            // Points that are lost within the interval of `kept` would not have stayed.
            let gap = point.unexplained_gap(previous);
            if !gap.is_empty() && !self.rules.is_same_interval(kept.id, point.id) {
                thinned_from = gap.end;
            }
            if self.rules.keeps(kept, &point, self.last_complete) {
                return Ok(Some(NextKept { number, thinned_from }));
            }
            previous = number;
        }
        Ok(None)
    }
}

/// Where the thinning has not been yet, or was interrupted.
fn first_with_successor(listed: &[u64], from: u64) -> Option<u64> {
    let later = &listed[listed.partition_point(|number| *number < from)..];
    later.windows(2).find(|pair| pair[0] + 1 == pair[1]).map(|pair| pair[0])
}
