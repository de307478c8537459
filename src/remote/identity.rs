//! Whose store this is, and whether it can be trusted with fencing.
//!
//! The store names its cluster, and the cluster's metadata names the store. So neither an empty bucket nor an
//! empty cluster passes for the old one: the first would make consumers skip, the second would collect all as garbage.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::bucket::{Bucket, RemoteCause, RemoteError};
use super::format::{Stored, object_header};
use crate::env::Env;
use crate::env::store::{ObjectVersion, PutCondition, StoreError};

pub const IDENTITY_KEY: &str = "cluster";
const PROBE_KEY: &str = "probe";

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

    /// Sends two writes that the store must refuse.
    pub async fn check_conditions(&self) -> Result<(), RemoteError> {
        let wrong = ObjectVersion(format!("\"{:032}\"", 0));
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
