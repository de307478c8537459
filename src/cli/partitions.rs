//! The brokers and partitions of a cluster as operators' commands need them, and the flags that select some.

use std::collections::{BTreeMap, BTreeSet};

use ottla::client::{CallError, Client, check_error_code};
use ottla::env::tokio::TokioEnv;
use ottla::protocol::messages::describe_cluster_request::DescribeClusterRequest;
use ottla::protocol::messages::metadata_response::MetadataResponseTopic;
use ottla::protocol::wire::{EncodeError, Text};
use ottla::types::address::format_address;
use ottla::types::cold::{ColdCollect, ColdSort};

use super::escape::quoted;
use super::failure::Failure;
use super::refusal::{NOT_FOUND, error_of, failed, refused};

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

/// `TOPIC` or `TOPIC:0,3`.
#[derive(Clone, Debug)]
pub struct Selection {
    pub topic: String,
    pub partitions: Option<Vec<u32>>,
}

pub fn selection(text: &str) -> Result<Selection, String> {
    let Some((topic, partitions)) = text.split_once(':') else {
        return Ok(Selection { topic: text.to_owned(), partitions: None });
    };
    let partitions = partitions.split(',').map(|partition| partition.trim().parse::<u32>());
    match partitions.collect() {
        Ok(partitions) => Ok(Selection { topic: topic.to_owned(), partitions: Some(partitions) }),
        Err(_) => Err(format!("{} is not TOPIC:N,... such as orders:0,3", quoted(text))),
    }
}

/// The id of the cluster, and its brokers in the order of their ids. `client` learns their addresses.
pub async fn brokers(
    client: &mut Client<TokioEnv>,
) -> Result<(String, Vec<RegisteredBroker>), CallError> {
    let described = client.retry(async |client| {
        client.describe_topics(Some(&[])).await?;
        let request = DescribeClusterRequest { include_fenced_brokers: true, ..Default::default() };
        let response = match client.call(None, &request).await {
            // Kafka before 4.0 does not show fenced brokers.
            Err(CallError::Encode(EncodeError::Lacks { .. })) => {
                client.call(None, &DescribeClusterRequest::default()).await?
            }
            response => response?,
        };
        check_error_code(response.error_code).map(|()| response)
    });
    let cluster = described.await?;
    let brokers = cluster.brokers.iter().map(|broker| RegisteredBroker {
        id: broker.broker_id,
        address: format_address(&broker.host, broker.port),
        rack: broker.rack.as_ref().map(|rack| rack.as_str().to_owned()),
        is_fenced: broker.is_fenced,
    });
    let mut brokers: Vec<_> = brokers.collect();
    brokers.cold_sort_by_key(|broker| broker.id);
    Ok((cluster.cluster_id.as_str().to_owned(), brokers))
}

pub fn active(brokers: &[RegisteredBroker]) -> impl Iterator<Item = i32> + '_ {
    brokers.iter().filter(|broker| !broker.is_fenced).map(|broker| broker.id)
}

/// The partitions of `topics`, in the order of their names.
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
    all.cold_sort_by(|a, b| (&a.topic, a.index).cmp(&(&b.topic, b.index)));
    all
}

/// The selected partitions; without a selection all, also the internal ones.
pub async fn selected(
    client: &mut Client<TokioEnv>,
    selections: &[Selection],
    what: &str,
) -> Result<Vec<Partition>, Failure> {
    let names: BTreeSet<String> = selections.iter().map(|it| it.topic.clone()).cold_collect();
    let names: Vec<String> = names.into_iter().collect();
    let names = (!names.is_empty()).then_some(&names[..]);
    let topics = client.retry(async |client| client.describe_topics(names).await).await;
    let topics = topics.map_err(failed(what))?;
    if selections.is_empty() {
        return Ok(of_topics(&topics));
    }
    let mut counts = BTreeMap::new();
    for topic in &topics {
        let name = topic.name.as_ref().map_or("", Text::as_str);
        if let Some(code) = error_of(topic.error_code) {
            return Err(refused(&format!("{what}: topic '{name}'"), code, None));
        }
        counts.insert(name, topic.partitions.len());
    }
    let mut wanted = BTreeSet::new();
    for Selection { topic, partitions } in selections {
        let count = counts.get(topic.as_str()).copied().unwrap_or(0) as u32;
        for index in partitions.clone().unwrap_or_else(|| (0..count).collect()) {
            if index >= count {
                let line = format!(
                    "{what}: topic '{topic}' has no partition {index}: its partition count is {count}"
                );
                return Err(Failure::Request { code: NOT_FOUND, line });
            }
            wanted.insert((topic.clone(), index as i32));
        }
    }
    let mut all = of_topics(&topics);
    all.retain(|partition| wanted.contains(&partition.id()));
    Ok(all)
}

/// Groups items by topic, as requests have them.
pub fn by_topic<'a, T>(items: impl IntoIterator<Item = (&'a str, T)>) -> Vec<(Text, Vec<T>)> {
    let mut topics: BTreeMap<&str, Vec<T>> = BTreeMap::new();
    for (topic, item) in items {
        topics.entry(topic).or_default().push(item);
    }
    topics.into_iter().map(|(topic, items)| (Text::new(topic), items)).collect()
}

/// `1,2,3`
pub fn joined<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(",")
}

/// `1 partition`, `2 partitions`
pub fn plural(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
