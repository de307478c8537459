//! Once in a sweep, the leader of a partition deletes what `remote/deletion` allows.

use ottla_storage::log::parallel::try_each;
use ottla_storage::remote::deletion::KeptRevisions;
use ottla_storage::remote::format::{folder_of, manifest_key};
use ottla_storage::remote::manifest::Manifest;

use crate::tiers::tiering::leader::{Claim, LedManifest};
use crate::tiers::tiering::{TierError, Tiering};

/// A write may land long after it was given up, and a listing may miss an object. So one sweep in this many lists
/// a partition without a reason.
pub(super) const FULL_SWEEP_EVERY: u64 = 24;

impl Tiering {
    pub(super) async fn collect_garbage(&self, mut claim: Claim<'_>) -> Result<(), TierError> {
        let sweep = self.state().sweep.clone();
        let led = claim.led;
        // Reads that have begun get the time between two sweeps.
        let (number, unread) = led.status().swept;
        if number == sweep.number {
            return Ok(());
        }

        self.prune(&mut claim, sweep.kept_revisions(led.id()), unread).await?;
        let manifest = claim.manifest.clone();
        drop(claim);

        let is_full = self.check_room().is_err();
        let is_listing_due = {
            let mut status = led.status();
            status.swept = (sweep.number, manifest.revision);
            status.is_repair_due = !status.damaged.is_empty();
            status.may_have_orphans |= status.deletions.is_due(self.now())
                || sweep.number / FULL_SWEEP_EVERY > number / FULL_SWEEP_EVERY;
            status.listing.on_sweep();
            (is_full || status.listing.is_paid()) && std::mem::take(&mut status.may_have_orphans)
        };
        if is_listing_due {
            let listed = self.list_partition(led, &manifest).await;
            led.status().may_have_orphans |= listed.is_err();
            listed?;
        }
        Ok(())
    }

    async fn prune(
        &self,
        claim: &mut Claim<'_>,
        kept: KeptRevisions,
        unread: u64,
    ) -> Result<(), TierError> {
        let opened = self.open_due_pages(claim, kept, unread).await?;
        let Some(next) = kept.prune(&claim.manifest, unread).or(opened) else { return Ok(()) };

        claim.led.status().may_have_orphans = true;
        claim.led.status().listing.on_released(claim.manifest.object_count() - next.object_count());
        claim.commit(next).await
    }

    /// One listing shows what is too much, and what is missing. Nothing is deleted while something is missing.
    async fn list_partition(
        &self,
        led: &LedManifest,
        manifest: &Manifest,
    ) -> Result<(), TierError> {
        let bucket = self.bucket()?;
        let mut listed = bucket.list_objects(led.id()).await?;
        let stored = bucket.inspect::<Manifest>(&manifest_key(led.id())).await?.value.ok();
        if stored.as_ref() != Some(manifest) && stored.as_ref() != led.status().manifest.as_deref()
        {
            // The next claim finds out why.
            *led.version.lock().await = None;
            return Ok(());
        }

        let mut unlisted = manifest.segments.clone();
        unlisted.retain(|segment| !segment.objects().all(|object| listed.contains(&object)));
        for (upload, error) in bucket.missing_objects(led.id(), &unlisted).await? {
            led.on_unreadable(upload, &error);
        }
        let whole = bucket.open_pages(led.id(), manifest.clone(), &|_| true).await?;
        led.on_pages_checked(whole.lost.first().map(|lost| &lost.error));
        if self.is_damaged(led.id()) || !whole.lost.is_empty() {
            led.status().may_have_orphans = true;
            return Ok(());
        }

        listed.retain(|object| !whole.opened.contains(object));
        let time = self.quarantine_time();
        let garbage = led.status().deletions.on_listed(&whole.manifest, &listed, self.now(), time);
        let keys: Vec<String> =
            garbage.iter().map(|object| object.key(&folder_of(led.id()))).collect();
        try_each(&keys, |key| bucket.delete(key)).await?;
        led.status().listing.on_listed(listed.len() - garbage.len());
        Ok(())
    }
}
