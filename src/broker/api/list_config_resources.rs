//! ListConfigResources (key 74), versions 0 to 1: the resources that have a configuration of their own.
//!
//!    0  client metrics subscriptions
//!    1  topics, brokers, loggers, client metrics, groups; no type asks for all of them

use std::collections::BTreeSet;
use std::ops::Bound;

use ottla_base::types::cold::ColdCollect;
use ottla_metadata::image::ConfigResource;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::list_config_resources_request::ListConfigResourcesRequest;
use ottla_protocol::messages::list_config_resources_response::{self, ListConfigResourcesResponse};
use ottla_protocol::wire::Text;

use crate::api::RequestContext;

const ALL: [i8; 5] = [
    ConfigResource::TOPIC,
    ConfigResource::BROKER,
    ConfigResource::BROKER_LOGGER,
    ConfigResource::CLIENT_METRICS,
    ConfigResource::GROUP,
];

pub async fn handle(
    ctx: RequestContext,
    request: ListConfigResourcesRequest,
) -> ListConfigResourcesResponse {
    let requested: BTreeSet<i8> = match ctx.version {
        0 => BTreeSet::from([ConfigResource::CLIENT_METRICS]),
        _ if request.resource_types.is_empty() => BTreeSet::from(ALL),
        _ => request.resource_types.iter().copied().cold_collect(),
    };
    if requested.iter().any(|kind| !ALL.contains(kind)) {
        let error_code = ErrorCode::UnsupportedVersion.code();
        return ListConfigResourcesResponse { error_code, ..Default::default() };
    }
    let image = ctx.broker.image();
    let mut found: Vec<(i8, String)> = Vec::new();
    for kind in [ConfigResource::BROKER_LOGGER, ConfigResource::BROKER] {
        if requested.contains(&kind) {
            found.extend(image.brokers.keys().map(|node| (kind, node.0.to_string())));
        }
    }
    if requested.contains(&ConfigResource::TOPIC) {
        let topics = image.topics_by_name(Bound::Unbounded);
        found.extend(topics.map(|topic| (ConfigResource::TOPIC, topic.name.to_string())));
    }
    for kind in [ConfigResource::CLIENT_METRICS, ConfigResource::GROUP] {
        if requested.contains(&kind) {
            let named = image.configs.iter().filter(|(resource, _)| resource.kind == kind);
            found.extend(named.map(|(resource, _)| (kind, resource.name.to_string())));
        }
    }
    let resources = found.into_iter().map(|(resource_type, name)| {
        let resource_name = Text::from(name);
        list_config_resources_response::ConfigResource { resource_name, resource_type }
    });
    ListConfigResourcesResponse { config_resources: resources.collect(), ..Default::default() }
}
