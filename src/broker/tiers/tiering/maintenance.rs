//! Small duties that must not wait for a sweep: the broker's mark, the reserve, and the end of the copying after a restore.
//!
//! Most deletions need a small write first. So the store has a reserve, which goes when it takes no more writes. No
//! records are uploaded until there is room for it again.

use std::collections::BTreeMap;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::limits::bound::Bound;
use ottla_base::types::{Instant, LeaderEpoch, TopicIdPartition};
use ottla_config::values::store::RESTORE_SOURCES;
use ottla_storage::remote::bucket::{Bucket, RemoteError};
use ottla_storage::remote::format::manifest_key;
use ottla_storage::remote::identity::{IDENTITY_KEY, RESERVE_KEY, StoreIdentity};
use ottla_storage::remote::manifest::Manifest;

use crate::tiers::tiering::{TICK_MAX, TICK_MIN, TierError, Tiering};

#[derive(Default)]
struct RoomProbe {
    due_at: Instant,
    /// How many writes had failed after the last one.
    put_errors: Option<u64>,
}

impl Tiering {
    pub(super) async fn maintain(&self) {
        let mut probe = RoomProbe::default();
        let mut copied_up_to = None;
        loop {
            let image = self.cluster.image();
            self.state().known_topics.extend(image.topics.values().map(|topic| topic.id));
            self.state().long_tiered.retain(|id| {
                image.topic_by_id(*id).is_some_and(|topic| image.has_remote_storage(&topic.name))
            });
            drop(image);

            if let Ok(bucket) = self.bucket() {
                let outcomes = [
                    self.keep_mark().await,
                    self.keep_reserve(bucket, &mut probe).await.map_err(TierError::from),
                    self.release_sources(bucket, &mut copied_up_to).await,
                ];
                outcomes
                    .into_iter()
                    .filter_map(Result::err)
                    .for_each(|error| self.warn("checking the store", &error));
            }
            self.cluster.env.clock().sleep(self.interval().clamp(TICK_MIN, TICK_MAX)).await;
        }
    }

    pub(in crate::tiers) fn check_room(&self) -> Result<(), TierError> {
        self.state().full.clone().map_or(Ok(()), |error| Err(TierError::Full(error)))
    }

    async fn keep_mark(&self) -> Result<(), TierError> {
        if !std::mem::take(&mut self.state().is_mark_due) {
            return Ok(());
        }
        self.write_mark().await.inspect_err(|_| self.state().is_mark_due = true)
    }

    async fn keep_reserve(
        &self,
        bucket: &Bucket,
        probe: &mut RoomProbe,
    ) -> Result<(), RemoteError> {
        let errors = bucket.meters.put.errors.get();
        if self.now() < probe.due_at
            || (probe.put_errors == Some(errors) && self.check_room().is_ok())
        {
            return Ok(());
        }
        probe.due_at = self.now().after(self.cluster.env.duration(Bound::StoreProbeInterval));

        if errors > 0 {
            bucket.load::<StoreIdentity>(IDENTITY_KEY).await?;

            // A store may throttle the writes to a name that all brokers share, and is not full.
            let own_key = format!("reserve-probe-{}", self.cluster.node.0);
            let refusal = match refill_reserve(bucket).await? {
                None => bucket.put_reserve(&own_key).await.err(),
                refusal => refusal,
            };
            bucket.delete(if refusal.is_some() { RESERVE_KEY } else { &own_key }).await?;
            self.state().full = refusal;
        } else if let Some(refusal) = refill_reserve(bucket).await? {
            return Err(refusal);
        }
        probe.put_errors = Some(bucket.meters.put.errors.get());
        Ok(())
    }

    /// Notes in the metadata that no manifest names another store. A manifest that is lost or rebuilt may have named
    /// one. So each must be claimed by its leader, which fails while records are missing.
    async fn release_sources(
        &self,
        bucket: &Bucket,
        copied_up_to: &mut Option<TopicIdPartition>,
    ) -> Result<(), TierError> {
        let image = self.cluster.image();
        if image.restore_source_urls().next().is_none() || !self.is_driver() {
            return Ok(());
        }

        let mut claims = BTreeMap::new();
        for topic in image.topics.values().filter(|topic| image.has_remote_storage(&topic.name)) {
            let policy = image.topic_config(&topic.name, "cleanup.policy");
            let is_compacted = policy.is_some_and(|policy| policy.contains("compact"));
            for (&index, partition) in topic.partitions.iter() {
                // A restore raises the epochs, and brings compacted topics to the disks.
                let may_be_restored = partition.leader_epoch > LeaderEpoch(0) && !is_compacted;
                claims.insert((topic.id, index), may_be_restored.then_some(partition.leader_epoch));
            }
        }
        claims.retain(|id, _| Some(*id) > *copied_up_to);

        for (id, needed_claim) in claims {
            let manifest = bucket.find::<Manifest>(&manifest_key(id)).await?.map(|found| found.0);
            let mut segments = manifest.iter().flat_map(Manifest::all_segments);
            let claim = manifest.as_ref().map(|manifest| manifest.leader_epoch);
            if segments.any(|segment| segment.source.is_some()) || claim < needed_claim {
                return Ok(());
            }

            if manifest.is_none() {
                bucket.require(IDENTITY_KEY).await?;
            }
            *copied_up_to = Some(id);
        }
        Ok(self.set_cluster_option(RESTORE_SOURCES, None).await?)
    }
}

/// Writes the reserve if it is missing. Returns the error of that write if it is still missing.
async fn refill_reserve(bucket: &Bucket) -> Result<Option<RemoteError>, RemoteError> {
    if bucket.exists(RESERVE_KEY).await? {
        return Ok(None);
    }
    let Err(refusal) = bucket.put_reserve(RESERVE_KEY).await else { return Ok(None) };

    // Another broker may have been first.
    Ok((!bucket.exists(RESERVE_KEY).await?).then_some(refusal))
}
