//! Deletes what nothing needs any more. Each leader does that for its partitions, and one broker for deleted topics
//! and old restore points. Only the expiry of a point looks at a clock; all else follows from numbers that only rise.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::env::Env;
use crate::env::clock::Clock;
use crate::remote::bucket::{Bucket, RemoteError};
use crate::remote::catalog::Catalog;
use crate::remote::format::{MANIFEST, ObjectId, PACKS, POINTS, Stored, TOPICS, folder_of};
use crate::remote::manifest::Manifest;
use crate::tiers::tiering::audit::live_objects;
use crate::tiers::tiering::leader::{Claim, LedManifest};
use crate::tiers::tiering::{TierError, Tiering};
use crate::types::cold::ColdCollect;
use crate::types::{TopicId, TopicIdPartition};

/// A write may land long after it was given up, and a listing may miss an object. So one sweep in this many lists
/// a partition without a reason.
const FULL_SWEEP_EVERY: u64 = 24;
const TOMBSTONE: &str = "deleted";

/// What a broker has last read of the store as a whole.
#[derive(Default)]
pub(super) struct Sweep {
    pub number: u64,
    /// Those with a folder.
    pub topics: BTreeSet<TopicId>,
    /// The restore points need the segments that were retired after these revisions. `None` without a backup.
    revisions: Option<BTreeMap<TopicIdPartition, u64>>,
}

/// No restore point after this one has the topic.
#[derive(Serialize, Deserialize)]
struct Tombstone(u64);

impl Stored for Tombstone {
    const KIND: u8 = b't';
}

impl<E: Env> Tiering<E> {
    pub(super) async fn collect_garbage(&self, mut claim: Claim<'_, E>) -> Result<(), TierError> {
        let (sweep, led) = (self.state().sweep.clone(), claim.led);
        // Reads that have begun get the time between two sweeps.
        let (number, unread) = led.status().swept;
        if number == sweep.number {
            return Ok(());
        }
        let unneeded = sweep
            .revisions
            .as_ref()
            .map_or(u64::MAX, |all| all.get(&led.id()).copied().unwrap_or(0));
        let mut next = claim.manifest.next();
        next.retired.retain(|it| it.revision > unread.min(unneeded));
        if next.retired.len() < claim.manifest.retired.len() {
            led.status().may_have_orphans = true;
            claim.commit(next).await?;
        }
        let manifest = claim.manifest.clone();
        drop(claim);
        led.status().swept = (sweep.number, manifest.revision);
        let has_reason = std::mem::take(&mut led.status().may_have_orphans);
        if has_reason
            || led.status().is_damaged
            || sweep.number / FULL_SWEEP_EVERY > number / FULL_SWEEP_EVERY
        {
            let listed = self.list_partition(led, &manifest).await;
            listed.inspect_err(|_| led.status().may_have_orphans = true)?;
        }
        Ok(())
    }

    /// One listing shows what is too much, and what is missing.
    async fn list_partition(
        &self,
        led: &LedManifest<E>,
        manifest: &Manifest,
    ) -> Result<(), TierError> {
        let (is_garbage, mut unlisted) = (manifest.garbage(), live_objects(manifest));
        self.bucket()?
            .delete_if(&folder_of(led.id()), &mut |name| {
                ObjectId::parse(name).is_some_and(|it| !unlisted.remove(&it) && is_garbage(it))
            })
            .await?;
        self.audit(led, unlisted).await
    }

    pub(super) async fn sweep_periodically(self: Arc<Self>) {
        let interval = Duration::from_millis(
            self.cluster.settings().config.object_store_sweep_interval_ms as u64,
        );
        loop {
            self.cluster.env.clock().sleep(interval).await;
            if let Ok(bucket) = self.bucket()
                && let Err(error) = self.sweep(bucket).await
            {
                self.warn("collecting garbage", &error);
            }
        }
    }

    async fn sweep(&self, bucket: &Bucket<E>) -> Result<(), TierError> {
        let topics: BTreeSet<_> = bucket
            .list_all(TOPICS)
            .await?
            .iter()
            .filter_map(|it| TopicId::parse(it))
            .cold_collect();
        let (catalog, _) = bucket.own_catalog().await?;
        let (mut revisions, mut first_needed) =
            (self.has_backup().then(BTreeMap::new), catalog.first);
        if catalog.last().is_some() {
            let oldest = bucket.point(catalog.first).await?;
            revisions =
                Some(oldest.partitions.iter().map(|(id, it)| (*id, it.revisions.0)).cold_collect());
            first_needed = oldest.first_needed();
        }
        let number = self.state().sweep.number + 1;
        self.state().sweep = Arc::new(Sweep { number, topics: topics.clone(), revisions });
        if !self.is_driver() {
            return Ok(());
        }
        if first_needed > 0 {
            bucket
                .delete_if(POINTS, &mut |name| name.parse().is_ok_and(|it: u64| it < first_needed))
                .await?;
            bucket
                .delete_if(PACKS, &mut |name| {
                    ObjectId::parse(name).is_some_and(|it| it.serial < first_needed)
                })
                .await?;
        }
        self.expire_points(bucket, catalog).await?;
        self.delete_topics(bucket, topics).await
    }

    /// A point goes when it is too old and enough later ones exist, so a wrong clock deletes nothing early.
    async fn expire_points(&self, bucket: &Bucket<E>, catalog: Catalog) -> Result<(), RemoteError> {
        let config = &self.cluster.settings().config;
        let window_start_ms =
            self.cluster.env.clock().wall_ms().saturating_sub(config.backup_retention_ms);
        let Some(old) = bucket.point_at(catalog, window_start_ms).await? else { return Ok(()) };
        let kept = (config.backup_retention_ms / config.backup_interval_ms) as u64;
        let first = match config.backup_enable {
            true => old
                .last_complete
                .map_or(old.id.number, |it| it.number)
                .min(catalog.end.saturating_sub(kept)),
            false => old.id.number + 1,
        };
        match bucket.own_catalog().await? {
            (now, version) if (now.first + 1..=now.end).contains(&first) => {
                bucket.swap_catalog(Catalog { first, ..now }, version).await
            }
            _ => Ok(()),
        }
    }

    async fn delete_topics(
        &self,
        bucket: &Bucket<E>,
        mut listed: BTreeSet<TopicId>,
    ) -> Result<(), TierError> {
        listed.retain(|id| self.cluster.image().topic_by_id(*id).is_none());
        if listed.is_empty() {
            return Ok(());
        }
        // An image from before the listing may lack a topic because that is new.
        let image = self.cluster.current_image().await?;
        listed.retain(|id| image.topic_by_id(*id).is_none());
        let (catalog, _) = bucket.own_catalog().await?;
        for id in listed {
            let (folder, tombstone) =
                (format!("{TOPICS}/{id}"), format!("{TOPICS}/{id}/{TOMBSTONE}"));
            if self.has_backup() || catalog.last().is_some() {
                let found = bucket.find::<Tombstone>(&tombstone).await?;
                if found.is_none() {
                    bucket.swap(&tombstone, &Arc::new(Tombstone(catalog.end)), None).await?;
                }
                if found.is_none_or(|(Tombstone(last), _)| last >= catalog.first) {
                    continue;
                }
            }
            for name in bucket.list_all(&folder).await? {
                if let Ok(index) = name.parse() {
                    bucket
                        .delete_if(&folder_of((id, index)), &mut |name| {
                            name == MANIFEST || ObjectId::parse(name).is_some()
                        })
                        .await?;
                }
            }
            bucket.delete(&tombstone).await?;
        }
        Ok(())
    }
}
