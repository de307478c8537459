//! The options of topics, brokers, loggers, groups and client metrics.

use std::collections::BTreeSet;

use ottla::protocol::error::ErrorCode;
use ottla::protocol::messages::describe_configs_request::{
    DescribeConfigsRequest, DescribeConfigsResource,
};
use ottla::protocol::messages::describe_configs_response::DescribeConfigsResourceResult as Config;
use ottla::protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use ottla::protocol::messages::list_config_resources_request::ListConfigResourcesRequest;
use ottla::protocol::wire::Text;
use ottla::types::NodeId;
use ottla::types::cold::ColdSort;

use super::{Changes, Entity, Kind, Name};
use crate::cli::kafka::connection::{Brokers, change, read, wait_for_brokers};
use crate::cli::kafka::error::{Error, check, fail};
use crate::cli::kafka::{groups, join, plain, print_line};

const SET: i8 = 0;
const DELETE: i8 = 1;

/// By their number in the protocol.
const SOURCES: [&str; 9] = [
    "UNKNOWN",
    "DYNAMIC_TOPIC_CONFIG",
    "DYNAMIC_BROKER_CONFIG",
    "DYNAMIC_DEFAULT_BROKER_CONFIG",
    "STATIC_BROKER_CONFIG",
    "DEFAULT_CONFIG",
    "DYNAMIC_BROKER_LOGGER_CONFIG",
    "DYNAMIC_CLIENT_METRICS_CONFIG",
    "DYNAMIC_GROUP_CONFIG",
];

struct Resource {
    r#type: i8,
    /// Empty for the default of all brokers.
    name: Text,
    /// The source of the options that are set on the resource itself.
    source: i8,
    /// The only broker that can answer for it.
    node: Option<NodeId>,
}

impl Resource {
    fn new(entity: &Entity, is_direct: bool) -> Resource {
        let (r#type, source) = match (entity.kind, &entity.name) {
            (Kind::Topics, _) => (2, 1),
            (Kind::Brokers, Name::Is(_)) => (4, 2),
            (Kind::Brokers, _) => (4, 3),
            (Kind::BrokerLoggers, _) => (8, 6),
            (Kind::ClientMetrics, _) => (16, 7),
            (Kind::Groups, _) => (32, 8),
            (Kind::Users | Kind::Clients | Kind::Ips, _) => unreachable!("these have quotas"),
        };
        let name = match &entity.name {
            Name::Is(name) => Text::new(name),
            Name::Any | Name::Default => Text::default(),
        };
        Resource { r#type, name, source, node: entity.node().filter(|_| !is_direct) }
    }

    fn request(&self) -> DescribeConfigsRequest {
        let resources = vec![DescribeConfigsResource {
            resource_type: self.r#type,
            resource_name: self.name.clone(),
            configuration_keys: None,
        }];
        DescribeConfigsRequest { resources, include_synonyms: true, ..Default::default() }
    }

    /// Sorted by name.
    async fn configs(&self, client: &mut Brokers) -> Result<Vec<Config>, Error> {
        self.check_node(client)?;
        let mut configs = Vec::new();
        for result in read(client, self.node, &self.request()).await?.results {
            check(result.error_code, result.error_message.as_ref())?;
            configs.extend(result.configs);
        }
        configs.cold_sort_by(|a, b| a.name.cmp(&b.name));
        Ok(configs)
    }

    fn check_node(&self, client: &Brokers) -> Result<(), Error> {
        match self.node.filter(|node| !client.brokers().contains_key(node)) {
            Some(node) => fail(format!("broker {} is not running", node.0)),
            None => Ok(()),
        }
    }
}

pub async fn describe(
    client: &mut Brokers,
    entity: &Entity,
    shows_all: bool,
    is_direct: bool,
) -> Result<(), Error> {
    let (kind, singular) = (entity.kind, entity.kind.singular());
    let names = match &entity.name {
        Name::Is(name)
            if !shows_all && !is_direct && !existing(client, kind).await?.contains(name) =>
        {
            let name = plain(name);
            return print_line(&format!(
                "The {singular} '{name}' doesn't exist and doesn't have dynamic config."
            ));
        }
        Name::Any => {
            let named = existing(client, kind).await?.into_iter().map(Name::Is);
            named.chain((kind == Kind::Brokers).then_some(Name::Default)).collect()
        }
        name => vec![name.clone()],
    };
    for name in names {
        print_line(&match &name {
            Name::Is(name) => {
                let which = if shows_all { "All" } else { "Dynamic" };
                format!("{which} configs for {singular} {} are:", plain(name))
            }
            _ => format!("Default configs for {} in the cluster are:", kind.plural()),
        })?;
        let resource = Resource::new(&Entity { kind, name }, is_direct);
        for config in resource.configs(client).await? {
            if shows_all || kind == Kind::BrokerLoggers || config.config_source == resource.source {
                print_line(&line(&config))?;
            }
        }
    }
    Ok(())
}

fn line(config: &Config) -> String {
    let pair = |name: &Text, value: &Option<Text>| {
        plain(&format!("{name}={}", value.as_deref().unwrap_or("null")))
    };
    let synonyms = config.synonyms.iter().map(|synonym| {
        let source = SOURCES.get(synonym.source as usize).unwrap_or(&SOURCES[0]);
        format!("{source}:{}", pair(&synonym.name, &synonym.value))
    });
    let (pair, synonyms) = (pair(&config.name, &config.value), join(synonyms, ", "));
    format!("  {pair} sensitive={} synonyms={{{synonyms}}}", config.is_sensitive)
}

/// The names of all entities of a kind.
async fn existing(client: &mut Brokers, kind: Kind) -> Result<Vec<String>, Error> {
    let mut names = BTreeSet::new();
    match kind {
        Kind::Brokers | Kind::BrokerLoggers => {
            return Ok(client.brokers().keys().map(|node| node.0.to_string()).collect());
        }
        Kind::Topics => {
            let topics = client.retry(async |client| client.describe_topics(None).await).await?;
            names.extend(topics.into_iter().filter_map(|topic| topic.name));
        }
        Kind::Groups => {
            names.extend(groups::list_all(client).await?.into_iter().map(|group| group.group_id));
            match with_options(client, kind).await {
                Err(error) if error.is(ErrorCode::UnsupportedVersion) => {}
                Err(error) if error.is(ErrorCode::ClusterAuthorizationFailed) => {}
                listed => names.extend(listed?),
            }
        }
        _ => names.extend(with_options(client, kind).await?),
    }
    Ok(names.iter().map(Text::to_string).collect())
}

async fn with_options(client: &mut Brokers, kind: Kind) -> Result<Vec<Text>, Error> {
    let r#type = Resource::new(&Entity { kind, name: Name::Any }, false).r#type;
    let request = ListConfigResourcesRequest { resource_types: vec![r#type] };
    let response = read(client, None, &request).await?;
    check(response.error_code, None)?;
    let listed = response.config_resources.into_iter().filter(|it| it.resource_type == r#type);
    Ok(listed.map(|resource| resource.resource_name).collect())
}

pub async fn alter(
    client: &mut Brokers,
    entity: &Entity,
    changes: &Changes,
    is_direct: bool,
) -> Result<(), Error> {
    let resource = Resource::new(entity, is_direct);
    resource.check_node(client)?;
    let configs = changes.iter().map(|(name, value)| AlterableConfig {
        name: Text::new(name),
        config_operation: if value.is_some() { SET } else { DELETE },
        value: Some(Text::new(value.as_deref().unwrap_or_default())),
    });
    let resources = vec![AlterConfigsResource {
        resource_type: resource.r#type,
        resource_name: resource.name.clone(),
        configs: configs.collect(),
    }];
    let request = IncrementalAlterConfigsRequest { resources, validate_only: false };
    let altered = change(client, resource.node, &request, |response| {
        response.responses.into_iter().map(|it| (it.error_code, it.error_message)).collect()
    });
    altered.await?;
    if entity.kind != Kind::BrokerLoggers {
        // Other brokers refuse to describe a broker, and so have nothing to wait for.
        let is_applied = |config: &Config| shows(config, changes, resource.source);
        wait_for_brokers(client, &resource.request(), |response| {
            response.results.iter().flat_map(|result| &result.configs).all(is_applied)
        })
        .await;
    }
    Ok(())
}

fn shows(config: &Config, changes: &Changes, source: i8) -> bool {
    let is_own = config.config_source == source;
    // Brokers print a value in their own way: `0.50` as `0.5`, `a, b` as `a,b`.
    let is_same = |shown: &str, set: &str| match (shown.parse::<f64>(), set.parse::<f64>()) {
        (Ok(shown), Ok(set)) => shown == set,
        _ => shown.replace(' ', "").eq_ignore_ascii_case(&set.replace(' ', "")),
    };
    match changes.get(config.name.as_str()) {
        None => true,
        Some(None) => !is_own,
        Some(Some(set)) => is_own && config.value.as_ref().is_none_or(|shown| is_same(shown, set)),
    }
}
