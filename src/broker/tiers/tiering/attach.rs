//! Ties the store and the cluster to each other, before the broker uses it (`remote/identity`).
//!
//! 1. The store gets an id. 2. The metadata gets that id. 3. The store is marked as used.
//!
//! Each broker also keeps a mark of its metadata there. If any mark is ahead of the cluster, that runs on old disks. It then
//! changes the id in its own metadata, so that all its brokers refuse the store until an operator deletes the mark.

use std::sync::Arc;

use ottla_base::env::Env;
use ottla_base::types::{Offset, Uuid};
use ottla_client::{CallError, check_error_code};
use ottla_config::values::store::{COMPARE_RECORDS, STORE_ID};
use ottla_metadata::image::{ConfigResource, MetadataImage};
use ottla_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use ottla_protocol::wire::Text;
use ottla_storage::remote::bucket::{Bucket, Inspected, RemoteCause};
use ottla_storage::remote::identity::{
    BROKERS, BrokerMark, IDENTITY_KEY, OwnMetadata, StoreIdentity,
};

use crate::tiers::tiering::{TierError, Tiering};

/// In `object.store.id`, between the id and the key of the mark that is ahead.
const BEHIND: &str = ":behind:";
/// The operations of IncrementalAlterConfigs.
const SET: i8 = 0;
const DELETE: i8 = 1;

impl Tiering {
    /// The store, if it is known to be this cluster's.
    pub(in crate::tiers) fn bucket(&self) -> Result<&Bucket, TierError> {
        let bucket = self.bucket.as_ref().ok_or(TierError::NoStore)?;
        let id = self.state().attached.clone()?;
        match self.store_id() {
            Some(known) if known == id => Ok(bucket),
            Some(known) if known.contains(BEHIND) => {
                Err(bucket.error("", RemoteCause::LaterMetadata).into())
            }
            _ => Err(bucket.error("", RemoteCause::OtherStore).into()),
        }
    }

    /// The same for a write that relies on its condition.
    pub(in crate::tiers) fn writable_bucket(&self) -> Result<&Bucket, TierError> {
        let bucket = self.bucket()?;
        self.state().writable.clone().map(|()| bucket)
    }

    fn store_id(&self) -> Option<String> {
        self.cluster.settings().config.object_store_id.clone()
    }

    /// The cluster runs on old disks, which no operator has accepted yet.
    pub(super) fn is_behind_store(&self) -> bool {
        self.store_id().is_some_and(|id| id.contains(BEHIND))
    }

    /// Returns whether the store may be used.
    pub(super) async fn attach(&self) -> bool {
        if self.is_behind_store() {
            self.hold_tiered_partitions();
        }

        if let Some(bucket) = self.bucket.as_ref().filter(|_| self.bucket().is_err()) {
            let attached = self
                .try_attach(bucket)
                .await
                .inspect_err(|error| self.warn("checking the store", error));
            self.state().attached = attached;
            self.progress.notify_waiters();
        } else if let (Ok(bucket), Err(error)) = (self.bucket(), self.writable_bucket()) {
            self.warn("checking the store", &error);
            let checked = bucket.check_conditions().await;
            self.state().writable = checked.map_err(TierError::from);
        }
        self.bucket().is_ok()
    }

    /// New records would get offsets, and even epochs, that those in the store have.
    fn hold_tiered_partitions(&self) {
        for (partition, epoch) in self.led_partitions() {
            // A partition in its first epoch was created on these disks.
            if epoch.0 > 0 && !partition.disk().is_blocked() && partition.peek_config().is_tiered()
            {
                partition.await_store();
            }
        }
    }

    async fn try_attach(&self, bucket: &Bucket) -> Result<String, TierError> {
        let refused = |cause| Err(bucket.error("", cause).into());
        let known = self.store_id();
        let found = bucket.identity(Some(&self.cluster_id)).await?;
        let found_id = found.as_ref().map(|(identity, _)| identity.store_id.as_str());
        let noted = known.as_deref().unwrap_or_default();
        if let Some((id, mark)) = noted.split_once(BEHIND).filter(|(id, _)| Some(*id) == found_id) {
            if bucket.exists(mark).await? {
                return refused(RemoteCause::LaterMetadata);
            }
            self.set_cluster_option(COMPARE_RECORDS, Some("true")).await?;
            self.set_cluster_option(STORE_ID, Some(id)).await?;
            return Err(TierError::Slow);
        }
        if known.is_some() && known.as_deref() != found_id {
            return refused(RemoteCause::OtherStore);
        }

        match bucket.check_conditions().await {
            Err(error) if error.is_refusal() || known.is_none() => return Err(error.into()),
            checked => self.state().writable = checked.map_err(TierError::from),
        }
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
            self.state().long_tiered.clear();
            self.cluster.current_image().await?;
        }
        match self.store_id() {
            None if identity.is_used => return refused(RemoteCause::UsedBefore),
            None => self.set_cluster_option(STORE_ID, Some(&identity.store_id)).await?,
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

        // The own mark may be an old one, or missing, if this broker was down while the others went on.
        for (key, mark) in bucket.marks().await? {
            self.refuse_if_ahead(bucket, &key, &mark).await?;
        }
        self.check_mark(bucket).await?;
        Ok(identity.store_id)
    }

    fn mark_key(&self) -> String {
        format!("{BROKERS}/{}", self.cluster.node.0)
    }

    /// Returns this broker's mark, unless that is ahead.
    async fn check_mark(&self, bucket: &Bucket) -> Result<Inspected<BrokerMark>, TierError> {
        let key = self.mark_key();
        let found = bucket.inspect::<BrokerMark>(&key).await?;
        let Ok(mark) = &found.value else { return Ok(found) };

        self.refuse_if_ahead(bucket, &key, mark).await?;
        if self.bucket().is_err() {
            self.state().known_topics.extend(&mark.topics);
        }
        Ok(found)
    }

    async fn refuse_if_ahead(
        &self,
        bucket: &Bucket,
        key: &str,
        mark: &BrokerMark,
    ) -> Result<(), TierError> {
        if !self.is_ahead(key, mark, &self.cluster.image()).await {
            return Ok(());
        }
        // A process that was replaced sees the mark of its successor, and gets no current image.
        let current = self.cluster.current_image().await?;
        if !self.is_ahead(key, mark, &current).await {
            return Ok(());
        }

        self.hold_tiered_partitions();
        if let Some(id) = self.store_id().filter(|id| !id.contains(BEHIND)) {
            self.set_cluster_option(STORE_ID, Some(&format!("{id}{BEHIND}{key}"))).await?;
        }
        Err(bucket.error("", RemoteCause::LaterMetadata).into())
    }

    async fn is_ahead(&self, key: &str, mark: &BrokerMark, image: &MetadataImage) -> bool {
        // The epoch of a broker is the offset of its registration, which follows all that earlier processes have known.
        let end = match image.broker(self.cluster.node).filter(|_| key == self.mark_key()) {
            Some(own) if own.incarnation != mark.incarnation => Offset(own.epoch.0),
            _ => image.provenance.end,
        };

        let quorum = &self.cluster.quorum;
        let crc = quorum.crc_before(mark.metadata_end).await;
        mark.is_ahead_of(OwnMetadata {
            end,
            epoch: image.provenance.epoch,
            has_ended_before: quorum.has_ended_before(mark.metadata_epoch, mark.metadata_end),
            crc,
        })
    }

    pub(super) async fn write_mark(&self) -> Result<(), TierError> {
        let bucket = self.writable_bucket()?;
        let Inspected { value: earlier, version } = self.check_mark(bucket).await?;
        if version.is_none() {
            bucket.load::<StoreIdentity>(IDENTITY_KEY).await?;
        }

        let topics = self.state().known_topics.clone();
        let mut revisions = earlier.map(|mark| mark.revisions).unwrap_or_default();
        revisions.retain(|id, _| topics.contains(&id.0));
        for led in self.all_led() {
            let tiered = led.status().manifest.clone().filter(|manifest| manifest.is_tiered);
            revisions.extend(tiered.map(|manifest| (led.id(), manifest.revision)));
        }

        let image = self.cluster.image();
        let own = image.broker(self.cluster.node).filter(|own| own.epoch == self.cluster.epoch());
        let Some(own) = own else { return Ok(()) };
        let mark = BrokerMark {
            incarnation: own.incarnation,
            metadata_end: image.provenance.end,
            metadata_epoch: image.provenance.epoch,
            topics,
            revisions,
            metadata_crc: self.cluster.quorum.crc_before(image.provenance.end).await,
        };
        bucket.swap(&self.mark_key(), &Arc::new(mark), version).await?;
        Ok(())
    }

    pub(super) async fn set_cluster_option(
        &self,
        name: &str,
        value: Option<&str>,
    ) -> Result<(), CallError> {
        let configs = vec![AlterableConfig {
            name: Text::new(name),
            value: value.map(Text::new),
            config_operation: if value.is_some() { SET } else { DELETE },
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
