//! DescribeConfigs (key 32), versions 1 to 4: every option of a topic or of this broker, with its value,
//! the source of the value, and the values of all other sources.
//!
//!    3  type and documentation
//!
//! A broker describes only itself. The broker resource with an empty name stands for all brokers: it has
//! only the options that are set dynamically for all brokers.

use std::collections::{BTreeMap, BTreeSet};

use ottla_admin::health::replicas::SparseTopic;
use ottla_admin::health::trouble::Report;
use ottla_base::env::Env;
use ottla_base::types::cold::ColdCollect;
use ottla_config::checks::alter::ResourceType;
use ottla_config::describe::{
    ConfigEntry, describe_broker, describe_cluster, describe_stored, describe_topic,
};
use ottla_config::values::replicas::FACTOR;
use ottla_config::values::share::DeliveryConfig;
use ottla_controller::topics::check_name;
use ottla_metadata::authorizer::{Access, refusal_message};
use ottla_metadata::image::{ConfigResource, MetadataImage};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_configs_request::{
    DescribeConfigsRequest, DescribeConfigsResource,
};
use ottla_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResponse, DescribeConfigsResult,
    DescribeConfigsSynonym,
};
use ottla_protocol::wire::Text;
use ottla_security::acl::Operation;

use crate::api::{RequestContext, broker_loggers};

pub async fn handle(
    ctx: RequestContext,
    request: DescribeConfigsRequest,
    access: Access,
) -> DescribeConfigsResponse {
    if request.resources == Report::request(ctx.broker.node().0).resources {
        return Box::pin(super::report::serve(&ctx, access)).await;
    }
    if request.resources == SparseTopic::request(ctx.broker.node().0).resources {
        return super::report::serve_sparse_topics(&ctx, &access);
    }

    let image = ctx.broker.image();
    // A resource that is named twice is described once, because a description is long.
    let mut answered = BTreeSet::new();
    let mut is_new = |resource: &&DescribeConfigsResource| {
        answered.insert((resource.resource_type, resource.resource_name.clone()))
    };
    let results = request.resources.iter().filter(|each| is_new(each)).map(|resource| {
        let result = DescribeConfigsResult {
            resource_type: resource.resource_type,
            resource_name: Text::new(&resource.resource_name),
            error_message: Some(Text::default()),
            ..DescribeConfigsResult::default()
        };
        let (kind, name) = (resource.resource_type, &resource.resource_name);
        let allowed = access.check_config(Operation::DescribeConfigs, kind, name);
        let allowed =
            allowed.map_err(|code| (code, refusal_message(code).unwrap_or_default().to_owned()));
        match allowed.and_then(|()| describe(&ctx, &image, resource)) {
            Ok(configs) => {
                let keys = resource.configuration_keys.iter().flatten();
                let keys: BTreeSet<&Text> = keys.cold_collect();
                let requested = |config: &&mut DescribeConfigsResourceResult| {
                    keys.is_empty() || keys.contains(&config.name)
                };
                let mut configs = configs;
                let mut shown: Vec<_> =
                    configs.iter_mut().filter(requested).map(std::mem::take).collect();
                for config in &mut shown {
                    if !request.include_synonyms {
                        config.synonyms.clear();
                    }
                    if !request.include_documentation {
                        config.documentation = None;
                    }
                }
                DescribeConfigsResult { configs: shown, ..result }
            }
            Err((error, message)) => DescribeConfigsResult {
                error_code: error.code(),
                error_message: Some(Text::from(message)),
                ..result
            },
        }
    });
    DescribeConfigsResponse { results: results.collect(), ..DescribeConfigsResponse::default() }
}

fn describe(
    ctx: &RequestContext,
    image: &MetadataImage,
    resource: &DescribeConfigsResource,
) -> Result<Vec<DescribeConfigsResourceResult>, (ErrorCode, String)> {
    let name = &*resource.resource_name;
    let settings = ctx.broker.settings();
    let stored = || stored(image, resource);
    match resource.resource_type {
        ConfigResource::TOPIC => {
            check_name(name).map_err(|bad| (bad.code, bad.message.unwrap_or_default()))?;
            if image.topic(name).is_none() {
                return Err((ErrorCode::UnknownTopicOrPartition, String::new()));
            }
            Ok(response_configs(describe_topic(&stored(), &settings.layers)))
        }
        ConfigResource::BROKER if name.is_empty() => {
            Ok(response_configs(describe_cluster(&settings.layers)))
        }
        ConfigResource::BROKER => {
            check_broker_name(ctx, name)?;
            let mut entries = with_broker_id(describe_broker(&settings.layers));
            show_default_factor(&mut entries, ctx.broker.cluster().default_replication_factor());
            Ok(response_configs(entries))
        }
        ConfigResource::CLIENT_METRICS | ConfigResource::GROUP if name.is_empty() => {
            Err((ErrorCode::InvalidRequest, "The name must not be empty".to_owned()))
        }
        ConfigResource::CLIENT_METRICS => {
            Ok(response_configs(describe_stored(ResourceType::ClientMetrics, &stored())))
        }
        ConfigResource::GROUP => {
            let own = image.config(&ConfigResource::new(ConfigResource::GROUP, name));
            let mut in_force = stored();
            for (name, value) in DeliveryConfig::resolve(own, &settings.config).bounded() {
                in_force.entry(name.to_owned()).and_modify(|text| *text = value.to_string());
            }
            Ok(response_configs(describe_stored(ResourceType::Group, &in_force)))
        }
        ConfigResource::BROKER_LOGGER => check_broker_name(ctx, name)
            .map(|()| broker_loggers::describe(ctx.broker.env().loggers())),
        other => {
            let message = format!("Unsupported resource type: {other}");
            Err((ErrorCode::InvalidRequest, message))
        }
    }
}

/// Some programs, such as Debezium, create their topics with the factor that a broker describes.
fn show_default_factor(entries: &mut [ConfigEntry], factor: usize) {
    let entry = entries.iter_mut().find(|entry| entry.name == FACTOR);
    let entry = entry.expect("each option is described");

    let default = entry.synonyms.last_mut().expect("the option has a default");
    default.value = Some(factor.to_string());
    entry.value.clone_from(&entry.synonyms[0].value);
}

/// Kafka also lists `node.id` under its old name, and tools read that one.
fn with_broker_id(mut entries: Vec<ConfigEntry>) -> Vec<ConfigEntry> {
    const NAME: &str = "broker.id";

    let node_id = entries.iter().find(|entry| entry.name == "node.id");
    let mut alias = node_id.expect("each option is described").clone();
    alias.name = NAME.to_owned();
    alias.synonyms.iter_mut().for_each(|synonym| synonym.name = NAME.to_owned());

    if let Err(place) = entries.binary_search_by(|entry| entry.name.as_str().cmp(NAME)) {
        entries.insert(place, alias);
    }
    entries
}

fn check_broker_name(ctx: &RequestContext, name: &str) -> Result<(), (ErrorCode, String)> {
    let own = ctx.broker.node().0;
    let message = match name.parse::<i32>() {
        Ok(node) if node == own => return Ok(()),
        Ok(node) => {
            format!("Unexpected broker id, expected {own} or empty string, but received {node}")
        }
        Err(_) => format!("Broker id must be an integer, but it is: {name}"),
    };
    Err((ErrorCode::InvalidRequest, message))
}

fn stored(image: &MetadataImage, resource: &DescribeConfigsResource) -> BTreeMap<String, String> {
    let resource = ConfigResource::new(resource.resource_type, &resource.resource_name);
    let overrides = image.config(&resource).iter();
    overrides.map(|(name, value)| (name.to_string(), value.to_string())).cold_collect()
}

fn response_configs(entries: Vec<ConfigEntry>) -> Vec<DescribeConfigsResourceResult> {
    let to_result = |entry: ConfigEntry| DescribeConfigsResourceResult {
        name: Text::from(entry.name),
        value: entry.value.map(Text::from),
        read_only: entry.is_read_only,
        config_source: entry.source as i8,
        is_sensitive: entry.is_sensitive,
        synonyms: entry
            .synonyms
            .into_iter()
            .map(|synonym| DescribeConfigsSynonym {
                name: Text::from(synonym.name),
                value: synonym.value.map(Text::from),
                source: synonym.source as i8,
            })
            .collect(),
        config_type: entry.kind.map_or(0, |kind| kind as i8),
        documentation: Some(Text::from(entry.doc)),
    };
    entries.into_iter().map(to_result).collect()
}
