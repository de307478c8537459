//! Notices objects that something else has deleted, such as a lifecycle rule. Nothing reads a backup before it is needed.
//!
//! **Invariant.** While a partition is known to be damaged, no restore point counts as complete.

use std::collections::BTreeSet;

use tracing::warn;

use crate::env::Env;
use crate::env::store::StoreError;
use crate::remote::bucket::{Bucket, RemoteError};
use crate::remote::format::{ObjectId, folder_of, manifest_key};
use crate::remote::manifest::{Manifest, RemoteSegment};
use crate::tiers::tiering::leader::LedManifest;
use crate::tiers::tiering::{TierError, Tiering};
use crate::types::TopicIdPartition;
use crate::types::cold::ColdCollect;

const LOG_TARGET: &str = "ottla::broker::tiering::audit";

/// What a listing of the partition should have.
pub(super) fn live_objects(manifest: &Manifest) -> BTreeSet<ObjectId> {
    manifest
        .segments
        .iter()
        .filter(|it| it.source.is_none())
        .flat_map(RemoteSegment::objects)
        .cold_collect()
}

impl<E: Env> Tiering<E> {
    pub(in crate::tiers) fn is_damaged(&self, id: TopicIdPartition) -> bool {
        let led = self.state().led.get(&id).cloned();
        led.is_some_and(|it| it.status().is_damaged)
    }

    /// `unlisted` are the live objects that a listing has lacked.
    pub(super) async fn audit(
        &self,
        led: &LedManifest<E>,
        unlisted: BTreeSet<ObjectId>,
    ) -> Result<(), TierError> {
        let error = match check_stored(self.bucket()?, led.id(), unlisted).await {
            Ok(()) => {
                led.status().is_damaged = false;
                return Ok(());
            }
            Err(error) if error.is_damage() => error,
            Err(error) => return Err(error.into()),
        };
        // The objects of a deleted topic are meant to be gone.
        led.partition.led_epoch(led.epoch)?;
        if !std::mem::replace(&mut led.status().is_damaged, true) {
            warn!(
                target: LOG_TARGET,
                partition = %led.partition,
                %error,
                "the object store has lost records"
            );
        }
        let mut claim = self.claim(led).await?;
        if claim.manifest.is_tiered || !error.is(&StoreError::NotFound) {
            return Err(error.into());
        }
        // The disk has all records, so they are uploaded again.
        let mut next = claim.manifest.next();
        next.restart_at(next.start);
        claim.commit(next).await?;
        led.status().is_damaged = false;
        Ok(())
    }
}

async fn check_stored<E: Env>(
    bucket: &Bucket<E>,
    id: TopicIdPartition,
    unlisted: BTreeSet<ObjectId>,
) -> Result<(), RemoteError> {
    // A later leader may have removed segments.
    let live = live_objects(&bucket.load(&manifest_key(id)).await?);
    for object in unlisted.intersection(&live) {
        let key = object.key(&folder_of(id));
        if !bucket.exists(&key).await? {
            return Err(bucket.error(&key, StoreError::NotFound));
        }
    }
    Ok(())
}
