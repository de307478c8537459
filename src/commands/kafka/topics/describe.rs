//! `kafka-topics --describe`: a line for each topic and for each partition.

use std::collections::BTreeMap;

use clap::Args;
use ottla_admin::options::{self, Source, TopicOption};
use ottla_admin::{Admin, health};
use ottla_base::types::NodeId;
use ottla_base::types::cold::ColdSort;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_topic_partitions_request::{
    Cursor, DescribeTopicPartitionsRequest, TopicRequest,
};
use ottla_protocol::messages::describe_topic_partitions_response::DescribeTopicPartitionsResponsePartition as Partition;
use ottla_protocol::messages::list_partition_reassignments_request::ListPartitionReassignmentsRequest;
use ottla_protocol::messages::list_partition_reassignments_response::OngoingPartitionReassignment as Reassignment;
use ottla_protocol::messages::metadata_response::MetadataResponseTopic;
use ottla_protocol::wire::Text;
use tokio::time::{Duration, timeout};

use crate::kafka::connection::{Brokers, read};
use crate::kafka::error::{Error, check};
use crate::kafka::{java, join, plain, print};

/// Only the controller knows reassignments. Without it a broker's metadata may be stale, so the tool fails.
const CONTROLLER_WAIT_MAX: Duration = Duration::from_secs(10);

#[derive(Args, Debug)]
#[command(next_help_heading = "With --describe", about = None)]
#[group(multiple = true, conflicts_with_all = ["create", "list", "alter", "delete"])]
pub struct Filters {
    /// Only partitions whose ISR lacks a replica
    #[arg(long)]
    under_replicated_partitions: bool,
    /// Only partitions without a live leader
    #[arg(long)]
    unavailable_partitions: bool,
    /// Only partitions whose ISR is smaller than min.insync.replicas
    #[arg(long)]
    under_min_isr_partitions: bool,
    /// Only partitions whose ISR is as large as min.insync.replicas
    #[arg(long)]
    at_min_isr_partitions: bool,
    /// Only topics with options that are not the default, without their partitions
    #[arg(long, conflicts_with_all = ["under_replicated_partitions", "unavailable_partitions"])]
    #[arg(conflicts_with_all = ["under_min_isr_partitions", "at_min_isr_partitions"])]
    topics_with_overrides: bool,
    /// The most partitions in one response [default: 2000]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    partition_size_limit_per_response: Option<i32>,
}

impl Filters {
    pub async fn describe(
        &self,
        client: &mut Brokers,
        topics: Vec<MetadataResponseTopic>,
    ) -> Result<(), Error> {
        let names: Vec<Text> = topics.iter().filter_map(|topic| topic.name.clone()).collect();
        let mut partitions = self.partitions(client, &names).await?;
        let wanted = Vec::from_iter(names.iter().map(Text::as_str));
        let mut configs = options::of_topics(&Admin::new(client), &wanted, None).await?;
        let reassignments = reassignments(client).await?;
        for (topic, name) in topics.iter().zip(&names) {
            let mut partitions = partitions.remove(name).unwrap_or_else(|| without_elr(topic));
            partitions.cold_sort_by_key(|partition| partition.partition_index);
            let configs = configs.remove(name.as_str()).unwrap_or_default();
            let reassignment = |partition: &Partition| {
                reassignments.get(&(name.clone(), partition.partition_index))
            };
            let mut text = String::new();
            let overrides = overrides(&configs);
            if !(self.selects_partitions() || self.topics_with_overrides && overrides.is_empty()) {
                let factor = partitions.first().map_or(0, |it| replica_count(it, reassignment(it)));
                text += &format!(
                    "Topic: {name}\tTopicId: {}\tPartitionCount: {}\tReplicationFactor: {factor}\t\
                     Configs: {overrides}\n",
                    topic.topic_id,
                    partitions.len()
                );
            }
            let isr_min = configs.get("min.insync.replicas");
            let isr_min = isr_min.and_then(|it| it.value.parse().ok()).unwrap_or(1);
            for partition in partitions.iter().filter(|_| !self.topics_with_overrides) {
                let has_leader = client.brokers().contains_key(&NodeId(partition.leader_id));
                let isr = partition.isr_nodes.len();
                let adding =
                    reassignment(partition).map_or(0, |moving| moving.adding_replicas.len());
                let is_under_replicated =
                    health::is_under_replicated(partition.replica_nodes.len(), isr, adding);
                if !self.selects_partitions()
                    || (self.under_replicated_partitions && is_under_replicated)
                    || (self.unavailable_partitions && !has_leader)
                    || (self.under_min_isr_partitions && (!has_leader || isr < isr_min))
                    || (self.at_min_isr_partitions && isr == isr_min)
                {
                    text += &partition_line(name, partition, reassignment(partition));
                }
            }
            print(text.as_bytes())?;
        }
        Ok(())
    }

    fn selects_partitions(&self) -> bool {
        self.under_replicated_partitions
            || self.unavailable_partitions
            || self.under_min_isr_partitions
            || self.at_min_isr_partitions
    }

    /// Empty if the broker is too old to know eligible leader replicas.
    async fn partitions(
        &self,
        client: &mut Brokers,
        names: &[Text],
    ) -> Result<BTreeMap<Text, Vec<Partition>>, Error> {
        let mut all: BTreeMap<Text, Vec<Partition>> = BTreeMap::new();
        let mut request = DescribeTopicPartitionsRequest {
            topics: names.iter().map(|name| TopicRequest { name: name.clone() }).collect(),
            response_partition_limit: self.partition_size_limit_per_response.unwrap_or(2000),
            cursor: None,
        };
        loop {
            let response = match read(client, None, &request).await {
                Err(error) if error.is(ErrorCode::UnsupportedVersion) => return Ok(all),
                response => response?,
            };
            for topic in response.topics {
                check(topic.error_code, None)?;
                all.entry(topic.name.unwrap_or_default()).or_default().extend(topic.partitions);
            }
            let Some(next) = response.next_cursor else { return Ok(all) };
            request.topics.retain(|topic| topic.name >= next.topic_name);
            request.cursor =
                Some(Cursor { topic_name: next.topic_name, partition_index: next.partition_index });
        }
    }
}

fn without_elr(topic: &MetadataResponseTopic) -> Vec<Partition> {
    let partitions = topic.partitions.iter().map(|partition| Partition {
        partition_index: partition.partition_index,
        leader_id: partition.leader_id,
        replica_nodes: partition.replica_nodes.clone(),
        isr_nodes: partition.isr_nodes.clone(),
        ..Partition::default()
    });
    partitions.collect()
}

fn overrides(configs: &BTreeMap<String, TopicOption>) -> String {
    let mut configs = Vec::from_iter(configs);
    java::sort_by_hash(&mut configs, |(name, _)| name.as_str());
    configs.retain(|(_, option)| option.source != Source::Default);
    join(configs.iter().map(|(name, option)| format!("{name}={}", plain(&option.value))), ",")
}

/// Empty for a user who may not see them.
async fn reassignments(client: &mut Brokers) -> Result<BTreeMap<(Text, i32), Reassignment>, Error> {
    let request = ListPartitionReassignmentsRequest::default();
    let mut all = BTreeMap::new();
    let response = match timeout(CONTROLLER_WAIT_MAX, read(client, None, &request)).await {
        Ok(response) => response.and_then(|it| check(it.error_code, None).map(|()| it)),
        Err(_) => Err(Error::Other("the controller does not respond".to_owned())),
    };
    match response {
        Ok(response) => {
            for topic in response.topics {
                let key = |it: &Reassignment| (topic.name.clone(), it.partition_index);
                all.extend(topic.partitions.iter().map(|it| (key(it), it.clone())));
            }
        }
        Err(error) if error.is(ErrorCode::ClusterAuthorizationFailed) => {}
        Err(error) if error.is(ErrorCode::UnsupportedVersion) => {}
        Err(error) => return Err(error),
    }
    Ok(all)
}

/// Replicas that are still being added do not count.
fn replica_count(partition: &Partition, reassignment: Option<&Reassignment>) -> usize {
    let is_new = |id: &i32| reassignment.is_some_and(|it| it.adding_replicas.contains(id));
    partition.replica_nodes.iter().filter(|id| !is_new(id)).count()
}

fn partition_line(topic: &str, partition: &Partition, moving: Option<&Reassignment>) -> String {
    let leader = partition.leader_id;
    let mut line = format!(
        "\tTopic: {topic}\tPartition: {}\tLeader: {}\tReplicas: {}\tIsr: {}",
        partition.partition_index,
        if leader < 0 { "none".to_owned() } else { leader.to_string() },
        join(&partition.replica_nodes, ","),
        join(&partition.isr_nodes, ","),
    );
    if let Some(moving) = moving {
        let [adding, removing] =
            [&moving.adding_replicas, &moving.removing_replicas].map(|ids| join(ids, ","));
        line += &format!("\tAdding Replicas: {adding}\tRemoving Replicas: {removing}");
    }
    let [elr, last_known] = [&partition.eligible_leader_replicas, &partition.last_known_elr]
        .map(|ids| ids.as_ref().map_or("N/A".to_owned(), |ids| join(ids, ",")));
    format!("{line}\tElr: {elr}\tLastKnownElr: {last_known}\n")
}
