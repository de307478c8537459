//! Whose store this is, and whether it can be trusted with fencing.
//!
//! The store names its cluster, and the cluster's metadata names the store. So neither an empty bucket nor an
//! empty cluster passes for the old one: the first would make consumers skip, the second would collect all as garbage.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use siphasher::sip128::SipHasher;

use super::bucket::{Bucket, RemoteCause, RemoteError};
use super::format::{Stored, object_header};
use crate::env::Env;
use crate::env::store::{ObjectVersion, PutCondition, StoreError};
use crate::types::{IncarnationId, LeaderEpoch, Offset, TopicId, TopicIdPartition};

pub const IDENTITY_KEY: &str = "cluster";
const PROBE_KEY: &str = "probe";
pub const BROKERS: &str = "brokers";
pub(crate) const RESERVE_KEY: &str = "reserve";
const RESERVE_BYTES: u64 = 256 << 10;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreIdentity {
    pub cluster_id: String,
    pub store_id: String,
    /// The metadata has had `store_id`. No broker writes anything else before.
    pub is_used: bool,
}

impl Stored for StoreIdentity {
    const KIND: u8 = b'c';
}

/// The metadata that one broker has known. A cluster whose log lacks that has gone back in time.
#[derive(Serialize, Deserialize)]
pub(crate) struct BrokerMark {
    pub incarnation: IncarnationId,
    pub metadata_end: Offset,
    pub metadata_epoch: LeaderEpoch,
    /// If later metadata lacks one of these, its log has the deletion.
    pub topics: BTreeSet<TopicId>,
    /// Of the tiered manifests that it has written.
    pub revisions: BTreeMap<TopicIdPartition, u64>,
}

impl Stored for BrokerMark {
    const KIND: u8 = b'k';
}

impl<E: Env> Bucket<E> {
    /// `None` for a new store. `cluster_id` is `None` for a cluster that has no id yet.
    pub async fn identity(
        &self,
        cluster_id: Option<&str>,
    ) -> Result<Option<(StoreIdentity, ObjectVersion)>, RemoteError> {
        match self.find::<StoreIdentity>(IDENTITY_KEY).await? {
            Some((found, _)) if Some(&*found.cluster_id) != cluster_id => {
                Err(self.error("", RemoteCause::OtherCluster(found.cluster_id)))
            }
            found => Ok(found),
        }
    }

    /// Returns the identity that the store has afterwards. Another node may have been first.
    pub async fn create_identity(
        &self,
        cluster_id: &str,
        store_id: String,
    ) -> Result<(StoreIdentity, ObjectVersion), RemoteError> {
        let new = StoreIdentity { cluster_id: cluster_id.to_owned(), store_id, is_used: false };
        match self.swap(IDENTITY_KEY, &Arc::new(new.clone()), None).await {
            Ok(version) => Ok((new, version)),
            Err(error) => self.identity(Some(cluster_id)).await?.ok_or(error),
        }
    }

    /// The marks of all brokers that can be read, by their keys.
    pub(crate) async fn marks(&self) -> Result<BTreeMap<String, BrokerMark>, RemoteError> {
        let mut marks = BTreeMap::new();
        for name in self.list_all(BROKERS).await? {
            let key = format!("{BROKERS}/{name}");
            if let Ok(mark) = self.inspect(&key).await?.value {
                marks.insert(key, mark);
            }
        }
        Ok(marks)
    }

    /// The highest revision of each manifest that a broker has noted.
    pub(crate) async fn marked_revisions(
        &self,
    ) -> Result<BTreeMap<TopicIdPartition, u64>, RemoteError> {
        let mut highest = BTreeMap::new();
        for mark in self.marks().await?.into_values() {
            for (id, revision) in mark.revisions {
                let known = highest.entry(id).or_insert(revision);
                *known = revision.max(*known);
            }
        }
        Ok(highest)
    }

    /// Its bytes take their room also in a store that compresses.
    pub(crate) async fn put_reserve(&self, key: &str) -> Result<(), RemoteError> {
        let noise = |at: u64| SipHasher::new().hash(&at.to_be_bytes()).as_bytes();
        let blocks: Vec<[u8; 16]> = (0..RESERVE_BYTES / 16).map(noise).collect();
        self.put(key, vec![object_header(b'-'), blocks.concat().into()], PutCondition::Always)
            .await
            .map(drop)
    }

    /// Sends two writes that the store must refuse.
    pub async fn check_conditions(&self) -> Result<(), RemoteError> {
        // Google's versions are numbers, and there 0 stands for an absent object.
        let is_google = self.url().starts_with("gs:");
        let wrong =
            ObjectVersion(if is_google { "1".to_owned() } else { format!("\"{:032}\"", 0) });
        for (condition, must_fail) in [
            (PutCondition::IfAbsent, false),
            (PutCondition::IfAbsent, true),
            (PutCondition::IfVersion(wrong), true),
        ] {
            match self.put(PROBE_KEY, vec![object_header(b'-')], condition).await {
                Ok(_) if must_fail => {
                    self.delete(PROBE_KEY).await?;
                    return Err(self.error("", RemoteCause::IgnoresConditions));
                }
                Err(error) if !error.is(&StoreError::PreconditionFailed) => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }
}
