//! Brokers whose log directories are all cordoned (KIP-1066) get no new replicas. Pure.
//!
//! A broker names its cordoned directories in its heartbeats. From metadata.version 30 on they are in its
//! registration; below, only the session of the active controller has them.

use std::collections::BTreeSet;

use ottla_base::limits::steps;
use ottla_base::types::NodeId;
use ottla_base::types::cold::ColdCollect;
use ottla_config::values::cordon::CORDONED_LOG_DIRS;
use ottla_metadata::image::{BrokerRegistration, ConfigResource, MetadataImage};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::MetadataRecord;
use ottla_protocol::messages::config_record::ConfigRecord;
use ottla_protocol::wire::Text;

use crate::api_error::ApiError;
use crate::context::Context;

pub(crate) fn cordoned_brokers(context: &Context<'_>) -> BTreeSet<NodeId> {
    let brokers = context.image.brokers.values();
    brokers.filter(|broker| is_cordoned(context, broker)).map(|broker| broker.id).cold_collect()
}

/// Lifts the cordon of a broker that is unregistered. Otherwise the next broker with its id would get no replicas.
pub(crate) fn lift(image: &MetadataImage, broker: NodeId) -> Option<MetadataRecord> {
    let resource = ConfigResource::broker(broker);
    let record = ConfigRecord {
        resource_type: resource.kind,
        resource_name: Text::new(&resource.name),
        name: Text::new(CORDONED_LOG_DIRS),
        value: None,
    };
    image.config(&resource).contains_key(CORDONED_LOG_DIRS).then(|| record.into())
}

fn is_cordoned(context: &Context<'_>, broker: &BrokerRegistration) -> bool {
    steps::count();

    let recorded = broker.cordoned_directories.as_deref().unwrap_or_default();
    let is_recorded =
        !recorded.is_empty() && broker.directories.iter().all(|id| recorded.contains(id));
    // The option needs no heartbeat: a broker that is drained may be down.
    let is_set =
        context.image.broker_config(broker.id, "cordoned.log.dirs").map(str::trim) == Some("*");
    is_recorded
        || is_set
        || context.sessions.cordoned_directories(broker.id) >= broker.directories.len().max(1)
}

/// Refuses new replicas on brokers that a client has chosen.
pub(crate) fn check(
    context: &Context<'_>,
    new_replicas: impl IntoIterator<Item = NodeId>,
) -> Result<(), ApiError> {
    let brokers = new_replicas.into_iter().filter_map(|id| context.image.broker(id));
    let Some(id) = brokers.filter(|it| is_cordoned(context, it)).map(|it| it.id.0).min() else {
        return Ok(());
    };
    let message = format!(
        "The manual partition assignment includes broker {id}, but all its log directories are cordoned."
    );
    Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, message))
}
