//! Registers a controller as soon as the cluster's metadata.version has a record for that.
//!
//! Below 3.7, Kafka's controllers refuse the request or do not know it, and ours write nothing.

use std::sync::Arc;

use ottla_base::env::Env;
use ottla_base::types::IncarnationId;
use ottla_broker::Broker;
use ottla_broker::membership::registration::{self, RegisterError};
use ottla_metadata::handle::{MetadataHandle, Subscription};
use ottla_metadata::image::Endpoint;
use ottla_metadata::record::MetadataVersion;
use tracing::warn;

use super::RunError;

pub(crate) struct ControllerRegistration {
    pub incarnation_id: IncarnationId,
    pub endpoints: Vec<Endpoint>,
    pub is_also_broker: bool,
}

impl ControllerRegistration {
    /// Returns when the controller is registered. With an older level it returns at once, and
    /// leaves a task that waits for the upgrade.
    pub async fn begin(
        self,
        broker: &Arc<Broker>,
        updates: &mut Subscription,
        published: &MetadataHandle,
    ) -> Result<(), RunError> {
        let image = updates.wait_for_first_records().await.ok_or(RunError::Unpublished)?;
        if MetadataVersion::of(&image).has_controller_registration() {
            return Ok(self.send(broker).await?);
        }

        let later = self.send_after_upgrade(broker.clone(), published.clone());
        broker.track_task(broker.env().spawn("register-controller", later));
        Ok(())
    }

    async fn send_after_upgrade(self, broker: Arc<Broker>, published: MetadataHandle) {
        loop {
            let end = published.published_end();
            if MetadataVersion::of(&published.image()).has_controller_registration() {
                break;
            }
            if !published.wait_until_published(end.plus(1)).await {
                return;
            }
        }

        if let Err(error) = self.send(&broker).await {
            warn!(%error, "this controller is not registered; its next start tries again");
        }
    }

    async fn send(&self, broker: &Broker) -> Result<(), RegisterError> {
        registration::register_controller(
            broker.env(),
            broker.controller(),
            broker.node(),
            self.incarnation_id,
            &self.endpoints,
            self.is_also_broker,
        )
        .await
    }
}
