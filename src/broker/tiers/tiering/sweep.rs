//! Reads which topics and restore points the store has. One broker also deletes old points and deleted topics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::store::StoreError;
use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{TopicId, TopicIdPartition};
use ottla_client::CallError;
use ottla_storage::remote::bucket::{Bucket, RemoteCause, RemoteError, split_damage};
use ottla_storage::remote::catalog::Catalog;
use ottla_storage::remote::deletion::{KeptRevisions, PointRetention, Quarantine};
use ottla_storage::remote::format::{MANIFEST, ObjectId, Stored, TOMBSTONE, TOPICS, folder_of};
use ottla_storage::remote::identity::IDENTITY_KEY;
use ottla_storage::remote::point::RestorePoint;
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::peers::peer_call::{BackupCall, PeerCall, PeerReply};
use crate::tiers::tiering::garbage::FULL_SWEEP_EVERY;
use crate::tiers::tiering::{TierError, Tiering, backup_switch};

/// The health check shall pass soon after a repair.
const DAMAGED_INTERVAL_MAX: Duration = Duration::from_secs(30);
const PEER_WAIT_MAX: Duration = Duration::from_secs(2);

type Revisions = BTreeMap<TopicIdPartition, u64>;

/// What a broker has last read of the store as a whole.
#[derive(Default)]
pub(super) struct Sweep {
    pub number: u64,
    /// Those with a folder.
    pub topics: BTreeSet<TopicId>,
    points: KeptPoints,
}

/// By default everything is needed.
#[derive(Default)]
struct KeptPoints {
    catalog: Catalog,
    first_needed: u64,
    oldest: Revisions,
    /// `None` while points are being made.
    newest: Option<Revisions>,
    /// The oldest point is the last complete one.
    is_last: bool,
}

/// The metadata has deleted the topic. No restore point after this one has it.
#[derive(Serialize, Deserialize)]
struct Tombstone(u64);

impl Stored for Tombstone {
    const KIND: u8 = b't';
}

impl Sweep {
    pub fn kept_revisions(&self, id: TopicIdPartition) -> KeptRevisions {
        let of = |revisions: &Revisions| revisions.get(&id).copied().unwrap_or(0);
        KeptRevisions {
            oldest: of(&self.points.oldest),
            newest: self.points.newest.as_ref().map_or(u64::MAX, of),
        }
    }
}

impl KeptPoints {
    /// The last point of a backup that was turned off stays for ever, and must not keep later topics.
    fn may_have(&self, topic: TopicId) -> bool {
        let has = |revisions: &Revisions| {
            revisions.range((topic, 0)..=(topic, i32::MAX)).next().is_some()
        };
        !self.is_last || has(&self.oldest) || self.newest.as_ref().is_none_or(has)
    }
}

impl Tiering {
    pub(super) async fn sweep_periodically(&self) {
        loop {
            let limit = if self.state().catalog_damage.is_some() {
                DAMAGED_INTERVAL_MAX
            } else {
                Duration::MAX
            };
            self.cluster.env.clock().sleep(self.sweep_interval().min(limit)).await;
            if let Ok(bucket) = self.bucket()
                && let Err(error) = self.sweep(&bucket.with_one_listing()).await
            {
                self.warn("collecting garbage", &error);
            }
        }
    }

    async fn sweep(&self, bucket: &Bucket) -> Result<(), TierError> {
        let topics = bucket.list_topics().await?;
        let points = split_damage(self.read_kept_points(bucket).await)?;
        let damage = match &points {
            Ok(_) => None,
            Err(error) if bucket.exists(IDENTITY_KEY).await? => {
                Some(TierError::NeedsRepair(error.clone()))
            }
            Err(_) => Some(TierError::Remote(bucket.error(IDENTITY_KEY, RemoteCause::OtherStore))),
        };
        let sweep = {
            let image = self.cluster.image();
            let mut state = self.state();
            state.known_topics.retain(|id| topics.contains(id) || image.topic_by_id(*id).is_some());
            state.tombstones.retain(|id, _| topics.contains(id));
            state.empty_folders.retain(|id, _| topics.contains(id));
            state.catalog_damage = damage.clone();
            state.is_mark_due = true;
            state.sweep = Arc::new(Sweep {
                number: state.sweep.number + 1,
                topics,
                points: points.unwrap_or_default(),
            });
            state.sweep.clone()
        };
        if let Some(error) = damage {
            return Err(error);
        }
        if !self.is_driver() {
            self.state().unknown_topics = Quarantine::default();
            self.state().kept_point_damage = None;
            return Ok(());
        }

        if sweep.points.first_needed > 0 {
            bucket.delete_points_below(sweep.points.first_needed).await?;
        }
        self.state().points_listing.on_sweep();
        let is_paid = self.state().points_listing.is_paid();
        if !is_paid && self.check_room().is_ok() {
            return self.delete_topics(bucket, &sweep).await;
        }

        let expired = self.expire_points(bucket, sweep.points.catalog).await;
        let expired = expired.map(|damage| self.state().kept_point_damage = damage);
        self.state().points_listing.on_listed(bucket.listed_point_count());
        self.delete_topics(bucket, &sweep).await.and(expired)?;
        Box::pin(self.thin_points(bucket)).await
    }

    async fn read_kept_points(&self, bucket: &Bucket) -> Result<KeptPoints, RemoteError> {
        let is_off = !self.has_backup();
        let (catalog, _) = bucket.own_catalog().await?;
        let mut kept = KeptPoints { catalog, first_needed: catalog.first, ..KeptPoints::default() };
        if catalog.last().is_some() {
            let oldest = self.oldest_point(bucket, catalog).await?;
            kept.first_needed = oldest.first_needed();
            kept.oldest = oldest
                .partitions
                .iter()
                .map(|(id, partition)| (*id, partition.revisions.0))
                .cold_collect();
        }

        if is_off {
            let newest: RestorePoint =
                bucket.point_before(catalog, catalog.end).await?.unwrap_or_default();
            kept.is_last = newest.last_complete.unwrap_or(newest.id).number <= catalog.first;
            kept.newest = Some(
                newest
                    .partitions
                    .iter()
                    .map(|(id, partition)| (*id, partition.revisions.1))
                    .cold_collect(),
            );
        }
        Ok(kept)
    }

    /// A point may become the first one while another broker thins it out.
    async fn oldest_point(
        &self,
        bucket: &Bucket,
        catalog: Catalog,
    ) -> Result<RestorePoint, RemoteError> {
        match bucket.point(catalog.first).await {
            Err(error) if error.is(&StoreError::NotFound) && self.own_thinning().is_some() => {
                let next = bucket.readable_point(&mut (catalog.first..catalog.end)).await?;
                next.filter(RestorePoint::is_self_contained).ok_or(error)
            }
            found => found,
        }
    }

    /// Returns the damage that keeps points from expiring.
    async fn expire_points(
        &self,
        bucket: &Bucket,
        catalog: Catalog,
    ) -> Result<Option<RemoteError>, TierError> {
        // While the brokers with a backup are away, their retention is unknown.
        if catalog.last().is_none()
            || self.has_backup() != self.cluster.settings().config.backup_enable
        {
            return Ok(None);
        }

        let retention = self.point_retention().await?;
        let window_start_ms = self.cluster.env.clock().wall_ms().saturating_sub(retention.ms);
        let Some(old) = bucket.point_at(catalog, window_start_ms).await? else { return Ok(None) };
        let complete = bucket.complete_point(catalog, &old).await?;
        let first =
            retention.first_kept(old.id, complete.as_ref().map(|point| point.id), catalog.end);
        if first <= catalog.first {
            return Ok(None);
        }

        // The audit keeps new points intact. Without such, the earlier ones may be the last that can be restored.
        if !self.makes_complete_points(bucket, catalog).await?
            && let Some((_, damage)) =
                Box::pin(bucket.damaged_points(complete.as_slice())).await?.pop_first()
        {
            return Ok(Some(damage));
        }

        // The next sweep reads the first point.
        if let Some(kept) = bucket.point_to_keep(catalog, first).await? {
            self.writable_bucket()?
                .raise_catalog(Catalog { first: kept.id.number, ..catalog })
                .await?;
        }
        Ok(None)
    }

    async fn makes_complete_points(
        &self,
        bucket: &Bucket,
        catalog: Catalog,
    ) -> Result<bool, RemoteError> {
        if !self.has_backup() {
            return Ok(false);
        }

        let newest = bucket.point_before(catalog, catalog.end).await?;
        Ok(newest.is_some_and(|point| point.stale.is_empty()))
    }

    /// The replies of the other running brokers with a backup.
    pub(super) async fn ask_for_options(
        &self,
        call: BackupCall,
    ) -> Result<Vec<PeerReply>, CallError> {
        let image = self.cluster.image();
        let peers: Vec<_> = image
            .brokers_alive()
            .filter(|broker| broker.id != self.cluster.node && backup_switch(broker) == Some(true))
            .filter_map(|broker| self.cluster.address_of(broker.id))
            .collect();

        let mut replies = Vec::new();
        for peer in &peers {
            let call = PeerCall::Backup(call);
            replies
                .push(self.cluster.call_peer(peer, "backup-retention", call, PEER_WAIT_MAX).await?);
        }
        Ok(replies)
    }

    /// The longest that a running broker has.
    async fn point_retention(&self) -> Result<PointRetention, CallError> {
        let config = &self.cluster.settings().config;
        let mut ms = config.backup_retention_ms;
        for reply in self.ask_for_options(BackupCall::Retention).await? {
            match reply {
                PeerReply::RetentionMs(theirs) => ms = ms.max(theirs),
                _ => return Err(CallError::IncompleteResponse),
            }
        }
        let count = if config.backup_enable { (ms / config.backup_interval_ms) as u64 } else { 0 };
        Ok(PointRetention { ms, count })
    }

    async fn delete_topics(&self, bucket: &Bucket, sweep: &Sweep) -> Result<(), TierError> {
        let mut absent = sweep.topics.clone();
        absent.retain(|id| self.cluster.image().topic_by_id(*id).is_none());
        if !absent.is_empty() {
            // An image from before the listing may lack a topic because that is new.
            let image = self.cluster.current_image().await?;
            absent.retain(|id| image.topic_by_id(*id).is_none());
        }

        let mut unknown = BTreeSet::new();
        for id in absent.clone() {
            let is_known = self.state().known_topics.contains(&id);
            let has_tombstone = self.state().tombstones.contains_key(&id);
            let was_emptied = self.state().empty_folders.contains_key(&id);
            let is_unknown = !is_known && !has_tombstone;

            if (was_emptied || is_unknown) && self.is_folder_empty(bucket, sweep, id).await? {
                absent.remove(&id);
            } else if is_unknown && !bucket.exists(&tombstone_key(id)).await? {
                unknown.insert(id);
            }
        }
        if unknown.len() > self.state().unknown_topics.count() {
            warn!(
                topics = unknown.len(),
                first = unknown.first().map(ToString::to_string),
                "the object store has topics that this broker never knew; they stay for object.store.quarantine.ms"
            );
        }

        let overdue =
            self.state().unknown_topics.on_listed(&unknown, self.now(), self.quarantine_time());
        absent.retain(|id| !unknown.contains(id) || overdue.contains(id));
        if absent.is_empty() {
            return Ok(());
        }

        let (catalog, _) = bucket.own_catalog().await?;
        for id in absent {
            if !sweep.points.may_have(id) || self.has_left_points(bucket, catalog, id).await? {
                delete_topic(bucket, id).await?;

                // Other marks may still have it, and `verify` must not miss its manifests.
                let mut state = self.state();
                state.known_topics.remove(&id);
                state.is_mark_due = true;
                state.empty_folders.insert(id, sweep.number + 1);
            }
        }
        Ok(())
    }

    /// Azure with a hierarchical namespace keeps such folders for ever, so each is listed rarely.
    async fn is_folder_empty(
        &self,
        bucket: &Bucket,
        sweep: &Sweep,
        id: TopicId,
    ) -> Result<bool, RemoteError> {
        if self.state().empty_folders.get(&id).is_some_and(|due| sweep.number < *due) {
            return Ok(true);
        }

        let is_empty = !bucket.has_objects_of(id).await?;
        if is_empty {
            self.state().empty_folders.insert(id, sweep.number + FULL_SWEEP_EVERY);
        } else {
            self.state().empty_folders.remove(&id);
        }
        Ok(is_empty)
    }

    /// The first call for a deleted topic notes the last point that may have it. While that stays, no call asks the store.
    async fn has_left_points(
        &self,
        bucket: &Bucket,
        catalog: Catalog,
        id: TopicId,
    ) -> Result<bool, RemoteError> {
        if self.state().tombstones.get(&id).is_some_and(|last| *last >= catalog.first) {
            return Ok(false);
        }

        let found = bucket.inspect(&tombstone_key(id)).await?;
        let Ok(Tombstone(last)) = found.value else {
            bucket
                .swap(&tombstone_key(id), &Arc::new(Tombstone(catalog.end)), found.version)
                .await?;
            return Ok(false);
        };
        self.state().tombstones.insert(id, last);
        Ok(last < catalog.first)
    }
}

fn tombstone_key(id: TopicId) -> String {
    format!("{TOPICS}/{id}/{TOMBSTONE}")
}

async fn delete_topic(bucket: &Bucket, id: TopicId) -> Result<(), RemoteError> {
    for name in bucket.list_all(&format!("{TOPICS}/{id}")).await? {
        if let Ok(index) = name.parse() {
            let mut is_ours = |name: &str| name == MANIFEST || ObjectId::parse(name).is_some();
            bucket.delete_if(&folder_of((id, index)), &mut is_ours).await?;
        }
    }
    bucket.delete(&tombstone_key(id)).await
}
