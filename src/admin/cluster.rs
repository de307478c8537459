//! The brokers and the partitions of a cluster.

use std::collections::BTreeMap;

use ottla_base::text::address::format_address;
use ottla_base::types::cold::ColdSort;
use ottla_client::CallError;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_cluster_request::DescribeClusterRequest;
use ottla_protocol::messages::metadata_request::{MetadataRequest, MetadataRequestTopic};
use ottla_protocol::messages::metadata_response::{MetadataResponse, MetadataResponseTopic};
use ottla_protocol::wire::{EncodeError, Text};

use super::{Admin, Error, check};

/// What a topic takes in a request, and in the broker that serves it.
const NAMED_TOPIC_BYTES: usize = 512;
/// A `PartitionId` has its own copy of the name, and an operation keeps several for each partition.
const NAME_COPIES: usize = 8;

/// A topic and the index of one of its partitions.
pub type PartitionId = (String, i32);

#[derive(Clone, Debug, Default)]
pub struct Partition {
    pub topic: String,
    pub index: i32,
    pub leader: Option<i32>,
    pub replicas: Vec<i32>,
    pub isr: Vec<i32>,
}

impl Partition {
    pub fn id(&self) -> PartitionId {
        (self.topic.clone(), self.index)
    }

    pub fn name(&self) -> String {
        format!("{}-{}", self.topic, self.index)
    }
}

#[derive(Clone, Debug)]
pub struct RegisteredBroker {
    pub id: i32,
    pub address: String,
    pub rack: Option<String>,
    pub is_fenced: bool,
}

pub struct Description {
    pub cluster_id: String,
    /// In the order of their ids, also the fenced ones.
    pub brokers: Vec<RegisteredBroker>,
    /// The age of the last restore point, if there is a backup.
    pub backup_age_ms: Option<u64>,
    pub is_backup_behind: bool,
}

pub async fn describe(admin: &Admin) -> Result<Description, Error> {
    admin.retry(|| describe_once(admin)).await
}

async fn describe_once(admin: &Admin) -> Result<Description, Error> {
    // The transport learns from this where the brokers listen now.
    admin.call(None, &metadata_request(Some(&[]))).await?;

    let request = DescribeClusterRequest { include_fenced_brokers: true, ..Default::default() };
    let response = match admin.call(None, &request).await {
        // Kafka before 4.0 does not show fenced brokers.
        Err(Error::Call { source: CallError::Encode(EncodeError::Lacks { .. }), .. }) => {
            admin.call(None, &DescribeClusterRequest::default()).await?
        }
        response => response?,
    };
    check(response.error_code, response.error_message.as_ref())?;

    let brokers = response.brokers.iter().map(|broker| RegisteredBroker {
        id: broker.broker_id,
        address: format_address(&broker.host, broker.port),
        rack: broker.rack.as_ref().map(Text::to_string),
        is_fenced: broker.is_fenced,
    });
    let mut brokers: Vec<_> = brokers.collect();
    brokers.cold_sort_by_key(|broker| broker.id);

    Ok(Description {
        cluster_id: response.cluster_id.to_string(),
        brokers,
        backup_age_ms: response.backup_age_ms.try_into().ok(),
        is_backup_behind: response.is_backup_behind,
    })
}

pub fn active(brokers: &[RegisteredBroker]) -> impl Iterator<Item = i32> + '_ {
    brokers.iter().filter(|broker| !broker.is_fenced).map(|broker| broker.id)
}

/// The ids of the brokers that are not fenced.
pub async fn active_ids(admin: &Admin) -> Result<Vec<i32>, Error> {
    let response = metadata(admin, Some(&[])).await?;
    Ok(response.brokers.iter().map(|broker| broker.node_id).collect())
}

/// The named topics, or all that the user may see, in the order of names and indexes. A topic may have an error.
pub async fn metadata(admin: &Admin, names: Option<&[String]>) -> Result<MetadataResponse, Error> {
    admin.charge(names.map_or(0, <[String]>::len) * NAMED_TOPIC_BYTES)?;
    let mut response = admin.ask(None, &metadata_request(names)).await?;

    let name_bytes = response
        .topics
        .iter()
        .map(|topic| topic.name.as_deref().unwrap_or_default().len() * topic.partitions.len());
    admin.charge(NAME_COPIES * name_bytes.sum::<usize>())?;

    response.topics.cold_sort_by(|one, other| one.name.cmp(&other.name));
    for topic in &mut response.topics {
        topic.partitions.cold_sort_by_key(|partition| partition.partition_index);
    }
    Ok(response)
}

/// Whether a response for all topics would have this topic of a response for named ones.
pub fn is_listed(topic: &MetadataResponseTopic) -> bool {
    let absent = [
        ErrorCode::UnknownTopicOrPartition,
        ErrorCode::InvalidTopicException,
        ErrorCode::TopicAuthorizationFailed,
    ];
    !absent.map(ErrorCode::code).contains(&topic.error_code)
}

pub(super) fn metadata_request(names: Option<&[String]>) -> MetadataRequest {
    let topic =
        |name: &String| MetadataRequestTopic { name: Some(Text::new(name)), ..Default::default() };
    let topics = names.map(|names| names.iter().map(topic).collect());
    MetadataRequest { topics, allow_auto_topic_creation: false, ..Default::default() }
}

/// The partitions of the named topics that exist, or of all, also the internal ones.
pub async fn partitions(admin: &Admin, names: Option<&[String]>) -> Result<Vec<Partition>, Error> {
    Ok(of_topics(&metadata(admin, names).await?.topics))
}

pub fn of_topics(topics: &[MetadataResponseTopic]) -> Vec<Partition> {
    let mut all = Vec::new();
    for topic in topics {
        let name = topic.name.as_ref().map_or("", Text::as_str);
        all.extend(topic.partitions.iter().map(|partition| Partition {
            topic: name.to_owned(),
            index: partition.partition_index,
            leader: (partition.leader_id >= 0).then_some(partition.leader_id),
            replicas: partition.replica_nodes.clone(),
            isr: partition.isr_nodes.clone(),
        }));
    }
    all
}

/// Groups items by topic, as requests have them.
pub fn by_topic<'a, T>(items: impl IntoIterator<Item = (&'a str, T)>) -> Vec<(Text, Vec<T>)> {
    let mut topics: BTreeMap<&str, Vec<T>> = BTreeMap::new();
    for (topic, item) in items {
        topics.entry(topic).or_default().push(item);
    }
    topics.into_iter().map(|(topic, items)| (Text::new(topic), items)).collect()
}
