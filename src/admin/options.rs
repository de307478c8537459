//! The options of topics, groups, brokers and the other resources that have some.

use std::collections::BTreeMap;
use std::fmt;

use ottla_base::types::cold::ColdCollect;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_configs_request::{
    DescribeConfigsRequest, DescribeConfigsResource,
};
use ottla_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult,
};
use ottla_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use ottla_protocol::messages::list_config_resources_request::ListConfigResourcesRequest;
use ottla_protocol::wire::Text;

use super::{Admin, Error, check, cluster, only};

pub mod effect;
pub mod freeing;

const TOPICS_PER_REQUEST: usize = 500;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Resource {
    Topic(String),
    Group(String),
    Broker(i32),
    /// The cluster-wide defaults.
    AllBrokers,
    /// The log levels of a broker.
    Loggers(i32),
    ClientMetrics(String),
}

/// Where a value comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    Topic,
    Broker,
    AllBrokers,
    /// The configuration that the broker was started with.
    Static,
    Default,
    Loggers,
    ClientMetrics,
    Group,
    Unknown,
}

#[derive(Clone, Debug)]
pub struct Setting {
    pub name: String,
    /// `None` if the value is null or secret.
    pub value: Option<String>,
    pub source: Source,
    pub is_read_only: bool,
    pub is_sensitive: bool,
    /// The value of each source that has one, the strongest first.
    pub synonyms: Vec<Synonym>,
}

#[derive(Clone, Debug)]
pub struct Synonym {
    pub name: String,
    pub value: Option<String>,
    pub source: Source,
}

/// Options with their new values; those without one are unset.
pub type Changes = BTreeMap<String, Option<String>>;

pub struct TopicOption {
    pub value: String,
    /// Whether it is set on the topic, and not inherited from the broker.
    pub is_set: bool,
    pub source: Source,
}

/// By topic, and then by the name of the option.
pub type TopicOptions = BTreeMap<String, BTreeMap<String, TopicOption>>;

impl Resource {
    /// The source of the values that are set on this resource itself.
    pub fn own_source(&self) -> Source {
        match self {
            Resource::Topic(_) => Source::Topic,
            Resource::Group(_) => Source::Group,
            Resource::Broker(_) => Source::Broker,
            Resource::AllBrokers => Source::AllBrokers,
            Resource::Loggers(_) => Source::Loggers,
            Resource::ClientMetrics(_) => Source::ClientMetrics,
        }
    }

    fn type_code(&self) -> i8 {
        match self {
            Resource::Topic(_) => 2,
            Resource::Broker(_) | Resource::AllBrokers => 4,
            Resource::Loggers(_) => 8,
            Resource::ClientMetrics(_) => 16,
            Resource::Group(_) => 32,
        }
    }

    fn name(&self) -> Text {
        match self {
            Resource::Topic(name) | Resource::Group(name) | Resource::ClientMetrics(name) => {
                Text::new(name)
            }
            Resource::Broker(node) | Resource::Loggers(node) => Text::from(node.to_string()),
            Resource::AllBrokers => Text::default(),
        }
    }

    /// Only a broker itself knows its own options; any broker can answer for everything else.
    async fn node(&self, admin: &Admin) -> Result<Option<i32>, Error> {
        let (Resource::Broker(node) | Resource::Loggers(node)) = self else { return Ok(None) };
        match cluster::active_ids(admin).await {
            Ok(active) if active.contains(node) => Ok(Some(*node)),
            Ok(_) => Err(Error::NotFound(format!(
                "broker {node} is not active: see `ottla cluster describe`"
            ))),
            // The connection leads to a controller, which answers for itself.
            Err(error) if error.is_unsupported() => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub(super) fn to_describe(&self, keys: Option<&[&str]>) -> DescribeConfigsResource {
        DescribeConfigsResource {
            resource_type: self.type_code(),
            resource_name: self.name(),
            configuration_keys: keys.map(|keys| keys.iter().copied().map(Text::new).collect()),
        }
    }

    fn to_alter(&self, changes: &Changes) -> AlterConfigsResource {
        const SET: i8 = 0;
        const DELETE: i8 = 1;

        let configs = changes.iter().map(|(name, value)| AlterableConfig {
            name: Text::new(name),
            config_operation: if value.is_some() { SET } else { DELETE },
            value: value.as_deref().map(Text::new),
        });
        AlterConfigsResource {
            resource_type: self.type_code(),
            resource_name: self.name(),
            configs: configs.collect(),
        }
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Resource::Topic(name) => write!(out, "topic '{name}'"),
            Resource::Group(name) => write!(out, "group '{name}'"),
            Resource::Broker(node) => write!(out, "broker {node}"),
            Resource::AllBrokers => write!(out, "all brokers"),
            Resource::Loggers(node) => write!(out, "the loggers of broker {node}"),
            Resource::ClientMetrics(name) => write!(out, "subscription '{name}'"),
        }
    }
}

impl Source {
    fn from_code(code: i8) -> Source {
        match code {
            1 => Source::Topic,
            2 => Source::Broker,
            3 => Source::AllBrokers,
            4 => Source::Static,
            5 => Source::Default,
            6 => Source::Loggers,
            7 => Source::ClientMetrics,
            8 => Source::Group,
            _ => Source::Unknown,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Source::Topic => "topic",
            Source::Broker => "broker",
            Source::AllBrokers => "all brokers",
            Source::Static => "start of the broker",
            Source::Default => "default",
            Source::Group => "group",
            Source::Loggers | Source::ClientMetrics | Source::Unknown => "other",
        }
    }
}

/// The effective values of `keys`, or of all options.
pub async fn describe(
    admin: &Admin,
    resource: &Resource,
    keys: Option<&[&str]>,
) -> Result<Vec<Setting>, Error> {
    let node = resource.node(admin).await?;
    let resources = vec![resource.to_describe(keys)];
    let request =
        DescribeConfigsRequest { resources, include_synonyms: true, ..Default::default() };

    let described = only(admin.ask(node, &request).await?.results)?;
    check(described.error_code, described.error_message.as_ref())?;
    Ok(described.configs.iter().map(read_setting).collect())
}

pub(super) fn read_setting(config: &DescribeConfigsResourceResult) -> Setting {
    let synonyms = config.synonyms.iter().map(|synonym| Synonym {
        name: synonym.name.to_string(),
        value: synonym.value.as_ref().map(Text::to_string),
        source: Source::from_code(synonym.source),
    });
    Setting {
        name: config.name.to_string(),
        value: config.value.as_ref().map(Text::to_string),
        source: Source::from_code(config.config_source),
        is_read_only: config.read_only,
        is_sensitive: config.is_sensitive,
        synonyms: synonyms.collect(),
    }
}

pub async fn alter(admin: &Admin, resource: &Resource, changes: &Changes) -> Result<(), Error> {
    let resources = vec![resource.to_alter(changes)];
    send(admin, resource, &IncrementalAlterConfigsRequest { resources, validate_only: false }).await
}

/// As `alter`, also for a broker that is down. Kafka refuses that.
pub(super) async fn alter_registered_broker(
    admin: &Admin,
    node: i32,
    changes: &Changes,
) -> Result<(), Error> {
    let is_active = cluster::active_ids(admin).await?.contains(&node);
    let resources = vec![Resource::Broker(node).to_alter(changes)];
    let request = IncrementalAlterConfigsRequest { resources, validate_only: false };

    let result = only(admin.change(is_active.then_some(node), &request).await?.responses)?;
    check(result.error_code, result.error_message.as_ref())
}

/// Fails as `alter` would, and changes nothing.
pub async fn validate(admin: &Admin, resource: &Resource, changes: &Changes) -> Result<(), Error> {
    let resources = vec![resource.to_alter(changes)];
    send(admin, resource, &IncrementalAlterConfigsRequest { resources, validate_only: true }).await
}

async fn send(
    admin: &Admin,
    resource: &Resource,
    request: &IncrementalAlterConfigsRequest,
) -> Result<(), Error> {
    let node = resource.node(admin).await?;
    let altered = admin.submit(node, request, |response| {
        let result = only(response.responses)?;
        check(result.error_code, result.error_message.as_ref())
    });
    altered.await
}

/// The names of all resources of the same type as `example` that have options.
pub async fn names(admin: &Admin, example: &Resource) -> Result<Vec<String>, Error> {
    let code = example.type_code();
    let response =
        admin.ask(None, &ListConfigResourcesRequest { resource_types: vec![code] }).await?;
    check(response.error_code, None)?;

    let listed =
        response.config_resources.into_iter().filter(|resource| resource.resource_type == code);
    Ok(listed.map(|resource| resource.resource_name.to_string()).collect())
}

/// The effective values of `keys`, or of all options, in few requests. Topics that do not exist are left out.
pub async fn of_topics(
    admin: &Admin,
    topics: &[&str],
    keys: Option<&[&str]>,
) -> Result<TopicOptions, Error> {
    let mut found = TopicOptions::new();
    for topics in topics.chunks(TOPICS_PER_REQUEST) {
        let resources = topics
            .iter()
            .map(|&topic| Resource::Topic(topic.to_owned()).to_describe(keys))
            .collect();
        let request = DescribeConfigsRequest { resources, ..Default::default() };

        for topic in admin.ask(None, &request).await?.results {
            if topic_exists(&topic.resource_name, topic.error_code, topic.error_message.as_ref())? {
                found.insert(topic.resource_name.to_string(), read_topic(&topic));
            }
        }
    }
    Ok(found)
}

fn read_topic(topic: &DescribeConfigsResult) -> BTreeMap<String, TopicOption> {
    let options = topic.configs.iter().map(read_setting).map(|setting| {
        let is_set = setting.source == Source::Topic;
        (
            setting.name,
            TopicOption {
                value: setting.value.unwrap_or_default(),
                is_set,
                source: setting.source,
            },
        )
    });
    options.cold_collect()
}

/// Topics that were deleted meanwhile are skipped.
pub async fn alter_topics(admin: &Admin, changes: &[(String, Changes)]) -> Result<(), Error> {
    for changes in changes.chunks(TOPICS_PER_REQUEST) {
        let resources = changes
            .iter()
            .map(|(topic, changes)| Resource::Topic(topic.clone()).to_alter(changes))
            .collect();
        let request = IncrementalAlterConfigsRequest { resources, validate_only: false };

        for topic in admin.ask(None, &request).await?.responses {
            topic_exists(&topic.resource_name, topic.error_code, topic.error_message.as_ref())?;
        }
    }
    Ok(())
}

/// For one of many topics in a response. An error names the topic.
fn topic_exists(name: &str, code: i16, message: Option<&Text>) -> Result<bool, Error> {
    if code == ErrorCode::UnknownTopicOrPartition.code() {
        return Ok(false);
    }

    let reason = message.map_or_else(String::new, |message| format!(": {message}"));
    check(code, Some(&Text::from(format!("topic '{name}'{reason}")))).map(|()| true)
}
