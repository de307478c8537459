//! Topics, their partitions and their options.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Value, json};

use super::brokers::{is_under_replicated, sizes};
use super::cluster::{CHANGE_MS, Cluster, Leaders, leaders_of};
use super::page::{Named, Paging};
use super::problem::{Outcome, Problem, check, only};
use crate::client::fetch::{EARLIEST, LATEST};
use crate::config::alter::ResourceType;
use crate::config::unit::Unit;
use crate::protocol::messages::create_partitions_request::{
    CreatePartitionsRequest, CreatePartitionsTopic,
};
use crate::protocol::messages::create_topics_request::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use crate::protocol::messages::delete_topics_request::{DeleteTopicState, DeleteTopicsRequest};
use crate::protocol::messages::describe_configs_request::{
    DescribeConfigsRequest, DescribeConfigsResource,
};
use crate::protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use crate::protocol::wire::Text;
use crate::types::cold::{ColdCollect, ColdSort};

/// The codes of Kafka's requests for options.
const TOPIC_RESOURCE: i8 = 2;
const SET_ON_TOPIC: i8 = 1;
const OPERATION_SET: i8 = 0;
const OPERATION_DELETE: i8 = 1;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NewTopic {
    name: String,
    partitions: Option<i32>,
    replication_factor: Option<i16>,
    #[serde(default)]
    options: BTreeMap<String, String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "snake_case")]
pub(super) enum Change {
    Partitions(i32),
    /// `None` removes an option.
    Options(BTreeMap<String, Option<String>>),
}

pub(super) async fn list(cluster: &Cluster, paging: Paging) -> Outcome<Value> {
    let mut topics = cluster.metadata(None).await?.topics;
    topics.retain(|topic| paging.matches(topic.name.as_deref().unwrap_or_default()));
    topics.cold_sort_by_key(|topic| topic.is_internal);
    let page = paging.cut(topics);
    let mut bytes = BTreeMap::<Text, i64>::new();
    for ((topic, _), sizes) in
        sizes(cluster, &Vec::from_iter(leaders_of(&page.items).into_keys())).await?
    {
        *bytes.entry(topic).or_default() += sizes.values().max().unwrap_or(&0);
    }
    Ok(page.to_json(&cluster.warnings(), |topic| {
        let partitions = &topic.partitions;
        json!({
            "name": topic.name.as_deref(),
            "is_internal": topic.is_internal,
            "partitions": partitions.len(),
            "replication_factor": partitions.first().map_or(0, |it| it.replica_nodes.len()),
            "under_replicated": partitions.iter().filter(|it| is_under_replicated(it)).count(),
            "offline": partitions.iter().filter(|it| it.leader_id < 0).count(),
            "size_bytes": topic.name.as_ref().and_then(|name| bytes.get(name)),
        })
    }))
}

pub(super) async fn describe(
    cluster: &Cluster,
    Named { name }: Named,
    paging: Paging,
) -> Outcome<Value> {
    let page = paging.cut(cluster.topic(&name).await?.partitions);
    let place = |index: i32| (Text::new(&name), index);
    let leaders: Leaders =
        page.items.iter().map(|it| (place(it.partition_index), it.leader_id)).cold_collect();
    let places = Vec::from_iter(leaders.keys().cloned());
    let (starts, ends, sizes) = tokio::join!(
        cluster.offsets(&leaders, EARLIEST, false),
        cluster.offsets(&leaders, LATEST, false),
        sizes(cluster, &places),
    );
    let sizes = sizes?;
    Ok(page.to_json(&cluster.warnings(), |it| {
        let place = place(it.partition_index);
        json!({
            "partition": it.partition_index,
            "leader": Some(it.leader_id).filter(|id| *id >= 0),
            "replicas": it.replica_nodes,
            "isr": it.isr_nodes,
            "start": starts.get(&place),
            "end": ends.get(&place),
            "size_bytes": sizes.get(&place).and_then(|sizes| sizes.values().max()),
        })
    }))
}

pub(super) async fn options(cluster: &Cluster, Named { name }: Named) -> Outcome<Value> {
    let (resource_type, resource_name) = (TOPIC_RESOURCE, Text::new(&name));
    let resources =
        vec![DescribeConfigsResource { resource_type, resource_name, configuration_keys: None }];
    let request = DescribeConfigsRequest { resources, ..Default::default() };
    let mut result = only(cluster.call(None, &request).await?.results)?;
    check(result.error_code, result.error_message.as_ref())?;
    result.configs.cold_sort_by_key(|it| (it.config_source != SET_ON_TOPIC, it.name.clone()));
    let options = result.configs.iter().map(|it| {
        json!({
            "name": &*it.name,
            "value": it.value.as_deref(),
            "is_set": it.config_source == SET_ON_TOPIC,
            "help": ResourceType::Topic.option(&it.name).map_or("", |option| option.doc_text()),
        })
    });
    Ok(json!({ "options": Vec::from_iter(options) }))
}

/// The number that brokers take for `7d` or `1GiB`.
fn without_unit(name: &str, value: &str) -> Outcome<Text> {
    let unit = ResourceType::Topic.option(name).and_then(Unit::of);
    let number = unit.map_or(Ok(None), |unit| unit.number(value.trim()));
    let number =
        number.map_err(|problem| Problem::invalid(format!("{name}={value}: {problem}")))?;
    Ok(number.map_or_else(|| Text::new(value.trim()), |number| number.to_string().into()))
}

pub(super) async fn create(cluster: &Cluster, new: NewTopic) -> Outcome<Value> {
    let mut configs = Vec::new();
    for (name, value) in &new.options {
        configs.push(CreatableTopicConfig {
            name: Text::new(name),
            value: Some(without_unit(name, value)?),
        });
    }
    let topic = CreatableTopic {
        name: Text::new(&new.name),
        num_partitions: new.partitions.unwrap_or(-1),
        replication_factor: new.replication_factor.unwrap_or(-1),
        assignments: vec![],
        configs,
    };
    let request =
        CreateTopicsRequest { topics: vec![topic], timeout_ms: CHANGE_MS, validate_only: false };
    let result = only(cluster.change(None, &request).await?.topics)?;
    check(result.error_code, result.error_message.as_ref()).map(|()| json!({}))
}

pub(super) async fn alter(
    cluster: &Cluster,
    Named { name }: Named,
    change: Change,
) -> Outcome<Value> {
    let name = Text::new(&name);
    match change {
        Change::Partitions(count) => {
            let topics = vec![CreatePartitionsTopic { name, count, assignments: None }];
            let request =
                CreatePartitionsRequest { topics, timeout_ms: CHANGE_MS, validate_only: false };
            let result = only(cluster.change(None, &request).await?.results)?;
            check(result.error_code, result.error_message.as_ref())?;
        }
        Change::Options(options) => {
            let mut configs = Vec::new();
            for (key, value) in &options {
                let value = value.as_ref().map(|value| without_unit(key, value)).transpose()?;
                let config_operation =
                    if value.is_some() { OPERATION_SET } else { OPERATION_DELETE };
                configs.push(AlterableConfig { name: Text::new(key), config_operation, value });
            }
            let resources = vec![AlterConfigsResource {
                resource_type: TOPIC_RESOURCE,
                resource_name: name,
                configs,
            }];
            let request = IncrementalAlterConfigsRequest { resources, validate_only: false };
            let result = only(cluster.change(None, &request).await?.responses)?;
            check(result.error_code, result.error_message.as_ref())?;
        }
    }
    Ok(json!({}))
}

pub(super) async fn delete(cluster: &Cluster, Named { name }: Named) -> Outcome<Value> {
    let topics = vec![DeleteTopicState { name: Some(Text::new(&name)), ..Default::default() }];
    let request = DeleteTopicsRequest { topics, timeout_ms: CHANGE_MS, ..Default::default() };
    let result = only(cluster.change(None, &request).await?.responses)?;
    check(result.error_code, result.error_message.as_ref()).map(|()| json!({}))
}
