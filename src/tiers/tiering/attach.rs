//! Ties the store and the cluster to each other, before the broker uses it (`remote/identity`).
//!
//! 1. The store gets an id. 2. The metadata gets that id. 3. The store is marked as used.

use std::sync::Arc;

use crate::client::{CallError, check_error_code};
use crate::config::store::STORE_ID;
use crate::env::Env;
use crate::metadata::image::ConfigResource;
use crate::protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use crate::protocol::wire::Text;
use crate::remote::bucket::{Bucket, RemoteCause};
use crate::remote::identity::{IDENTITY_KEY, StoreIdentity};
use crate::tiers::tiering::{TierError, Tiering};
use crate::types::Uuid;

impl<E: Env> Tiering<E> {
    /// The store, if it is known to be this cluster's.
    pub(in crate::tiers) fn bucket(&self) -> Result<&Bucket<E>, TierError> {
        let bucket = self.bucket.as_ref().ok_or(TierError::NoStore)?;
        let id = self.state().attached.clone()?;
        match Some(id) == self.store_id() {
            true => Ok(bucket),
            false => Err(bucket.error("", RemoteCause::OtherStore).into()),
        }
    }

    fn store_id(&self) -> Option<String> {
        self.cluster.settings().config.object_store_id.clone()
    }

    /// Returns whether the store may be used.
    pub(super) async fn attach(&self) -> bool {
        if let Some(bucket) = self.bucket.as_ref().filter(|_| self.bucket().is_err()) {
            let attached = self
                .try_attach(bucket)
                .await
                .inspect_err(|error| self.warn("checking the store", error));
            self.state().attached = attached;
            self.progress.notify_waiters();
        }
        self.bucket().is_ok()
    }

    async fn try_attach(&self, bucket: &Bucket<E>) -> Result<String, TierError> {
        let refused = |cause| Err(bucket.error("", cause).into());
        let (known, found) = (self.store_id(), bucket.identity(Some(&self.cluster_id)).await?);
        if known.is_some() && known.as_ref() != found.as_ref().map(|it| &it.0.store_id) {
            return refused(RemoteCause::OtherStore);
        }
        bucket.check_conditions().await?;
        let (identity, version) = match found {
            Some(found) => found,
            None => {
                bucket
                    .create_identity(
                        &self.cluster_id,
                        Uuid::random(|| self.cluster.env.random_u64()).to_string(),
                    )
                    .await?
            }
        };
        if known.is_none() {
            self.cluster.current_image().await?;
        }
        match self.store_id() {
            None if identity.is_used => return refused(RemoteCause::UsedBefore),
            None => self.set_store_id(&identity.store_id).await?,
            Some(id) if id != identity.store_id => return refused(RemoteCause::OtherStore),
            Some(_) => {}
        }
        let used = Arc::new(StoreIdentity { is_used: true, ..identity.clone() });
        if !identity.is_used
            && let Err(error) = bucket.swap(IDENTITY_KEY, &used, Some(version)).await
        {
            // Another broker may have done the same.
            bucket
                .identity(Some(&self.cluster_id))
                .await?
                .filter(|it| it.0 == *used)
                .ok_or(error)?;
        }
        Ok(identity.store_id)
    }

    async fn set_store_id(&self, id: &str) -> Result<(), CallError> {
        let configs = vec![AlterableConfig {
            name: Text::new(STORE_ID),
            value: Some(Text::new(id)),
            ..Default::default()
        }];
        let resources = vec![AlterConfigsResource {
            resource_type: ConfigResource::BROKER,
            configs,
            ..Default::default()
        }];
        let response = self
            .cluster
            .controller
            .handle(IncrementalAlterConfigsRequest { resources, validate_only: false })
            .await;
        response.responses.iter().try_for_each(|it| check_error_code(it.error_code))
    }
}
