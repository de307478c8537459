//! Reads the members and the committed offsets of a group, of the classic or the consumer protocol.

use std::collections::BTreeMap;

use ottla::client::group::Assignment;
use ottla::client::group::assignor::decode_assignment;
use ottla::client::{CallError, check_error_code};
use ottla::protocol::error::ErrorCode;
use ottla::protocol::messages::consumer_group_describe_request::ConsumerGroupDescribeRequest;
use ottla::protocol::messages::describe_groups_request::DescribeGroupsRequest;
use ottla::protocol::messages::metadata_response::MetadataResponseTopic;
use ottla::protocol::messages::offset_fetch_request::{
    OffsetFetchRequest, OffsetFetchRequestGroup,
};
use ottla::protocol::messages::{consumer_group_describe_response, describe_groups_response};
use ottla::protocol::wire::Text;
use ottla::types::cold::ColdCollect;
use ottla::types::{NodeId, TopicId};

use crate::cli::kafka::connection::Brokers;
use crate::cli::kafka::error::{Error, fail};
use crate::cli::kafka::plain;

/// A topic and a partition.
pub type Key = (String, u32);

pub struct Group {
    pub name: String,
    pub coordinator: NodeId,
    pub state: Text,
    pub assignor: Text,
    /// Only the consumer protocol has epochs.
    pub epoch: Option<i32>,
    pub target_epoch: Option<i32>,
    pub members: Vec<Member>,
}

#[derive(Default)]
pub struct Member {
    pub id: Text,
    pub instance_id: Text,
    pub host: Text,
    pub client_id: Text,
    pub assignment: Assignment,
    pub target: Assignment,
    pub epoch: Option<i32>,
    /// In a group of the consumer protocol: whether the member uses it.
    pub is_upgraded: Option<bool>,
}

impl Member {
    pub fn partitions(&self) -> impl Iterator<Item = Key> {
        let topics = self.assignment.iter();
        topics.flat_map(|(topic, indexes)| indexes.iter().map(|index| (topic.clone(), *index)))
    }
}

#[derive(Clone, Copy)]
pub struct Commit {
    pub offset: i64,
    pub leader_epoch: Option<i32>,
}

/// The error for a group that does not exist is GROUP_ID_NOT_FOUND.
pub async fn group(client: &mut Brokers, name: &str) -> Result<Group, Error> {
    let not_found = ErrorCode::GroupIdNotFound;
    let described = client.retry(async |client| {
        let (node, names) = (client.coordinator(name).await?, vec![Text::new(name)]);
        let request =
            ConsumerGroupDescribeRequest { group_ids: names.clone(), ..Default::default() };
        let found = match client.call(Some(node), &request).await {
            Err(CallError::Unsupported { .. }) => None,
            response => response?.groups.pop(),
        };
        let of_other_type = [not_found.code(), ErrorCode::UnsupportedVersion.code()];
        if let Some(group) = found.filter(|group| !of_other_type.contains(&group.error_code)) {
            check_error_code(group.error_code)?;
            return Ok(Ok(of_consumer_protocol(node, group)));
        }
        let request = DescribeGroupsRequest { groups: names, ..Default::default() };
        let group = client.call(Some(node), &request).await?.groups.pop();
        let group = group.ok_or(CallError::IncompleteResponse)?;
        if group.error_code == not_found.code()
            || (group.error_code == 0 && group.group_state == "Dead")
        {
            return Ok(Err(Error::refused(not_found, Some(&format!("Group {name} not found.")))));
        }
        check_error_code(group.error_code)?;
        Ok(of_classic_protocol(node, group))
    });
    described.await?
}

fn of_consumer_protocol(
    coordinator: NodeId,
    group: consumer_group_describe_response::DescribedGroup,
) -> Group {
    let assignment = |assigned: consumer_group_describe_response::Assignment| {
        let topics = assigned.topic_partitions.into_iter().map(|topic| {
            (topic.topic_name.to_string(), topic.partitions.iter().map(|it| *it as u32).collect())
        });
        sorted(topics.cold_collect())
    };
    let members = group.members.into_iter().map(|member| Member {
        id: member.member_id,
        instance_id: member.instance_id.unwrap_or_default(),
        host: member.client_host,
        client_id: member.client_id,
        assignment: assignment(member.assignment),
        target: assignment(member.target_assignment),
        epoch: Some(member.member_epoch),
        is_upgraded: (member.member_type >= 0).then_some(member.member_type == 1),
    });
    Group {
        name: group.group_id.to_string(),
        coordinator,
        state: group.group_state,
        assignor: group.assignor_name,
        epoch: Some(group.group_epoch),
        target_epoch: Some(group.assignment_epoch),
        members: members.collect(),
    }
}

fn of_classic_protocol(
    coordinator: NodeId,
    group: describe_groups_response::DescribedGroup,
) -> Result<Group, Error> {
    if !["", "consumer"].contains(&group.protocol_type.as_str()) {
        let (name, protocol) = (plain(&group.group_id), plain(&group.protocol_type));
        return fail(format!("GroupId {name} is not a consumer group ({protocol})."));
    }
    let members = group.members.into_iter().map(|member| Member {
        id: member.member_id,
        instance_id: member.group_instance_id.unwrap_or_default(),
        host: member.client_host,
        client_id: member.client_id,
        // It is empty during a rebalance.
        assignment: sorted(decode_assignment(&member.member_assignment).unwrap_or_default()),
        ..Member::default()
    });
    Ok(Group {
        name: group.group_id.to_string(),
        coordinator,
        state: group.group_state,
        assignor: group.protocol_data,
        epoch: None,
        target_epoch: None,
        members: members.collect(),
    })
}

fn sorted(mut assignment: Assignment) -> Assignment {
    assignment.retain(|_, partitions| !partitions.is_empty());
    assignment.values_mut().for_each(|partitions| partitions.sort_unstable());
    assignment
}

/// The names of all topics. Newer brokers name the topic of a committed offset only by its id.
pub async fn topic_names(client: &mut Brokers) -> Result<BTreeMap<TopicId, Text>, Error> {
    let topics = client.retry(async |client| client.describe_topics(None).await).await?;
    let named = |topic: MetadataResponseTopic| Some((topic.topic_id, topic.name?));
    Ok(topics.into_iter().filter_map(named).cold_collect())
}

pub async fn commits(
    client: &mut Brokers,
    group: &str,
    names: &BTreeMap<TopicId, Text>,
) -> Result<BTreeMap<Key, Commit>, Error> {
    let group_id = Text::new(group);
    let groups = vec![OffsetFetchRequestGroup { group_id, topics: None, ..Default::default() }];
    let request = OffsetFetchRequest { groups, ..OffsetFetchRequest::default() };
    let fetched = client.retry(async |client| {
        let node = client.coordinator(group).await?;
        let found = client.call(Some(node), &request).await?.groups.pop();
        let found = found.ok_or(CallError::IncompleteResponse)?;
        check_error_code(found.error_code).map(|()| found.topics)
    });
    let mut commits = BTreeMap::new();
    for topic in fetched.await? {
        let name = names.get(&topic.topic_id).unwrap_or(&topic.name);
        for partition in topic.partitions.iter().filter(|_| !name.is_empty()) {
            check_error_code(partition.error_code)?;
            let (offset, epoch) = (partition.committed_offset, partition.committed_leader_epoch);
            if offset >= 0 {
                let commit = Commit { offset, leader_epoch: (epoch >= 0).then_some(epoch) };
                commits.insert((name.to_string(), partition.partition_index as u32), commit);
            }
        }
    }
    Ok(commits)
}
