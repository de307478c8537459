//! Creates, changes and deletes topics, their options and their records. Each call is one request, which is
//! sent once.

use std::collections::BTreeMap;

use ottla_base::env::Env;
use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{Offset, TopicId};
use ottla_protocol::messages::create_partitions_request::{
    CreatePartitionsRequest, CreatePartitionsTopic,
};
use ottla_protocol::messages::create_topics_request::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use ottla_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use ottla_protocol::messages::delete_topics_request::{DeleteTopicState, DeleteTopicsRequest};
use ottla_protocol::messages::describe_configs_request::{
    DescribeConfigsRequest, DescribeConfigsResource,
};
use ottla_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use ottla_protocol::wire::Text;

use super::fetch::leader;
use super::{CallError, Client, Topic, check_error_code};

/// Resource types in requests about options.
pub(crate) const TOPIC: i8 = 2;

const SET: i8 = 0;
const DELETE: i8 = 1;

/// The source of an option that is set on the topic itself.
const OF_TOPIC: i8 = 1;

impl<E: Env> Client<E> {
    /// Creates a topic, and returns its id.
    pub async fn create_topic(
        &mut self,
        name: &str,
        partitions: i32,
        configs: &[(&str, &str)],
    ) -> Result<TopicId, CallError> {
        let config = |(name, value): &(&str, &str)| CreatableTopicConfig {
            name: Text::new(name),
            value: Some(Text::new(value)),
        };
        let topic = CreatableTopic {
            name: Text::new(name),
            num_partitions: partitions,
            replication_factor: -1,
            configs: configs.iter().map(config).collect(),
            ..CreatableTopic::default()
        };
        let request = CreateTopicsRequest {
            topics: vec![topic],
            timeout_ms: self.timeout_ms(),
            ..CreateTopicsRequest::default()
        };
        let response = self.call(None, &request).await?;
        let created = response.topics.first().ok_or(CallError::IncompleteResponse)?;
        check_error_code(created.error_code)?;
        Ok(created.topic_id)
    }

    pub async fn delete_topic(&mut self, name: &str) -> Result<(), CallError> {
        let name = Some(Text::new(name));
        self.delete(DeleteTopicState { name, ..DeleteTopicState::default() }).await
    }

    pub async fn delete_topic_by_id(&mut self, topic_id: TopicId) -> Result<(), CallError> {
        self.delete(DeleteTopicState { topic_id, ..DeleteTopicState::default() }).await
    }

    async fn delete(&mut self, topic: DeleteTopicState) -> Result<(), CallError> {
        let request = DeleteTopicsRequest {
            topics: vec![topic],
            timeout_ms: self.timeout_ms(),
            ..DeleteTopicsRequest::default()
        };
        let response = self.call(None, &request).await?;
        check_error_code(
            response.responses.first().ok_or(CallError::IncompleteResponse)?.error_code,
        )
    }

    /// Raises the number of partitions to `count`.
    pub async fn create_partitions(&mut self, name: &str, count: i32) -> Result<(), CallError> {
        let topic = CreatePartitionsTopic { name: Text::new(name), count, assignments: None };
        let request = CreatePartitionsRequest {
            topics: vec![topic],
            timeout_ms: self.timeout_ms(),
            ..CreatePartitionsRequest::default()
        };
        let response = self.call(None, &request).await?;
        check_error_code(response.results.first().ok_or(CallError::IncompleteResponse)?.error_code)
    }

    /// Sets options of a topic. Those without a value are removed.
    pub async fn alter_topic(
        &mut self,
        name: &str,
        changes: &BTreeMap<String, Option<String>>,
    ) -> Result<(), CallError> {
        let change = |(name, value): (&String, &Option<String>)| AlterableConfig {
            name: Text::new(name),
            config_operation: if value.is_some() { SET } else { DELETE },
            value: value.as_deref().map(Text::new),
        };
        let resource = AlterConfigsResource {
            resource_type: TOPIC,
            resource_name: Text::new(name),
            configs: changes.iter().map(change).collect(),
        };
        let request = IncrementalAlterConfigsRequest {
            resources: vec![resource],
            ..IncrementalAlterConfigsRequest::default()
        };
        let response = self.call(None, &request).await?;
        check_error_code(
            response.responses.first().ok_or(CallError::IncompleteResponse)?.error_code,
        )
    }

    /// The options that are set on the topic itself.
    pub async fn topic_configs(
        &mut self,
        name: &str,
    ) -> Result<BTreeMap<String, String>, CallError> {
        let resource = DescribeConfigsResource {
            resource_type: TOPIC,
            resource_name: Text::new(name),
            configuration_keys: None,
        };
        let request = DescribeConfigsRequest {
            resources: vec![resource],
            ..DescribeConfigsRequest::default()
        };
        let response = self.call(None, &request).await?;
        let described = response.results.into_iter().next().ok_or(CallError::IncompleteResponse)?;
        check_error_code(described.error_code)?;
        let own = described.configs.into_iter().filter(|config| config.config_source == OF_TOPIC);
        let pair = own.map(|config| {
            let value = config.value.as_ref().map_or("", |value| value.as_str());
            (config.name.as_str().to_string(), value.to_string())
        });
        Ok(pair.cold_collect())
    }

    /// Deletes the records below `before`, or all committed records without it. Returns the first remaining
    /// offset.
    pub async fn delete_records(
        &mut self,
        topic: &Topic,
        partition: u32,
        before: Option<Offset>,
    ) -> Result<Offset, CallError> {
        let requested = DeleteRecordsPartition {
            partition_index: partition as i32,
            offset: before.map_or(-1, |before| before.0),
        };
        let requested =
            DeleteRecordsTopic { name: Text::new(&topic.name), partitions: vec![requested] };
        let request =
            DeleteRecordsRequest { topics: vec![requested], timeout_ms: self.timeout_ms() };
        let response = self.call(leader(topic, partition)?, &request).await?;
        let topic = response.topics.into_iter().next().ok_or(CallError::IncompleteResponse)?;
        let answer = topic.partitions.into_iter().next().ok_or(CallError::IncompleteResponse)?;
        check_error_code(answer.error_code)?;
        Ok(Offset(answer.low_watermark))
    }

    pub(crate) fn timeout_ms(&self) -> i32 {
        i32::try_from(self.options.request_timeout_ms).unwrap_or(i32::MAX)
    }
}
