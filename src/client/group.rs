//! Finds the coordinator of a consumer group, and reads and commits its offsets.

use std::collections::BTreeMap;

use ottla_base::env::Env;
use ottla_base::types::cold::ColdSort;
use ottla_base::types::{NodeId, TopicId};
use ottla_protocol::messages::find_coordinator_request::FindCoordinatorRequest;
use ottla_protocol::messages::metadata_request::MetadataRequestTopic;
use ottla_protocol::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ottla_protocol::messages::offset_fetch_request::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use ottla_protocol::wire::Text;

use super::offsets::PartitionOffsets;
use super::{CallError, Client, Topic, check_error_code, read_topic};

pub mod assignor;
pub mod member;
pub mod share_offsets;
pub mod tasks;

/// The sender of a commit: a member in its generation, or an administrator while the group has no members.
#[derive(Clone, Debug)]
pub struct Committer {
    pub member_id: Text,
    pub generation: i32,
}

impl Committer {
    pub fn administrator() -> Committer {
        Committer { member_id: Text::default(), generation: -1 }
    }
}

impl<E: Env> Client<E> {
    /// Finds the coordinator of `group`. The first request in a cluster creates the topic for groups, so
    /// callers should retry.
    pub async fn coordinator(&mut self, group: &str) -> Result<NodeId, CallError> {
        let request = FindCoordinatorRequest {
            coordinator_keys: vec![Text::new(group)],
            ..FindCoordinatorRequest::default()
        };
        let response = self.call(None, &request).await?;
        let found = response.coordinators.first().ok_or(CallError::IncompleteResponse)?;
        check_error_code(found.error_code)?;
        let port = u16::try_from(found.port).map_err(|_| CallError::IncompleteResponse)?;
        let node = NodeId(found.node_id);
        self.brokers.insert(node, (found.host.as_str().to_owned(), port));
        Ok(node)
    }

    /// The committed offsets of `group`, in all partitions or in those of `topic`.
    pub async fn committed_offsets(
        &mut self,
        group: &str,
        topic: Option<&Topic>,
    ) -> Result<Vec<(Topic, PartitionOffsets)>, CallError> {
        let node = self.coordinator(group).await?;
        let topics = topic.map(|topic| {
            vec![OffsetFetchRequestTopics {
                name: Text::new(&topic.name),
                topic_id: topic.id,
                partition_indexes: (0..topic.leaders.len() as i32).collect(),
            }]
        });
        let group =
            OffsetFetchRequestGroup { group_id: Text::new(group), topics, ..Default::default() };
        let request = OffsetFetchRequest { groups: vec![group], ..OffsetFetchRequest::default() };
        let response = self.call(Some(node), &request).await?;
        let found = response.groups.into_iter().next().ok_or(CallError::IncompleteResponse)?;
        check_error_code(found.error_code)?;
        let mut all = Vec::new();
        for committed in found.topics {
            let mut offsets = PartitionOffsets::new();
            for partition in committed.partitions {
                check_error_code(partition.error_code)?;
                // -1 means that there is no committed offset.
                if partition.committed_offset >= 0 {
                    let offset = ottla_base::types::Offset(partition.committed_offset);
                    offsets.insert(partition.partition_index as u32, offset);
                }
            }
            if offsets.is_empty() {
                continue;
            }
            let described = match topic {
                Some(topic) => Some(topic.clone()),
                None => self.topic_of(committed.topic_id, &committed.name).await?,
            };
            all.extend(described.map(|topic| (topic, offsets)));
        }
        all.cold_sort_by(|(a, _), (b, _)| a.name.cmp(&b.name));
        Ok(all)
    }

    /// Finds the topic of a result. Older brokers send its name, newer ones its id. `None` if it was
    /// deleted.
    async fn topic_of(
        &mut self,
        topic_id: TopicId,
        name: &Text,
    ) -> Result<Option<Topic>, CallError> {
        let name = (topic_id == TopicId::ZERO).then(|| name.clone());
        let found =
            self.metadata(Some(vec![MetadataRequestTopic { topic_id, name }]), false).await?;
        match read_topic(found.first().ok_or(CallError::IncompleteResponse)?) {
            Ok(topic) => Ok(Some(topic)),
            Err(error) if error.is_transient() => Err(error),
            Err(_) => Ok(None),
        }
    }

    pub async fn commit_offsets(
        &mut self,
        group: &str,
        committer: &Committer,
        offsets: &[(Topic, PartitionOffsets)],
    ) -> Result<(), CallError> {
        let node = self.coordinator(group).await?;
        let topics = offsets.iter().map(|(topic, offsets)| OffsetCommitRequestTopic {
            name: Text::new(&topic.name),
            topic_id: topic.id,
            partitions: offsets.iter().map(committed_partition).collect(),
        });
        let request = OffsetCommitRequest {
            group_id: Text::new(group),
            generation_id_or_member_epoch: committer.generation,
            member_id: committer.member_id.clone(),
            topics: topics.collect(),
            ..OffsetCommitRequest::default()
        };
        let response = self.call(Some(node), &request).await?;
        let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        partitions.try_for_each(|partition| check_error_code(partition.error_code))
    }
}

fn committed_partition(
    (&partition, offset): (&u32, &ottla_base::types::Offset),
) -> OffsetCommitRequestPartition {
    OffsetCommitRequestPartition {
        partition_index: partition as i32,
        committed_offset: offset.0,
        committed_metadata: Some(Text::default()),
        ..OffsetCommitRequestPartition::default()
    }
}

/// The partitions of an assignment, by topic name.
pub type Assignment = BTreeMap<String, Vec<u32>>;
