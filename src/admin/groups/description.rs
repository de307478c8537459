//! Describes groups of any type in one form.
//!
//! Each type has an API of its own, which says GROUP_ID_NOT_FOUND about the other types.

use std::collections::BTreeMap;

use ottla_client::group::assignor::decode_assignment;
use ottla_client::group::tasks::Inputs;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::consumer_group_describe_request::ConsumerGroupDescribeRequest;
use ottla_protocol::messages::describe_groups_request::DescribeGroupsRequest;
use ottla_protocol::messages::share_group_describe_request::ShareGroupDescribeRequest;
use ottla_protocol::messages::streams_group_describe_request::StreamsGroupDescribeRequest;
use ottla_protocol::messages::{
    consumer_group_describe_response as consumer, describe_groups_response as classic,
    share_group_describe_response as share, streams_group_describe_response as streams,
};
use ottla_protocol::wire::Text;

use super::{COORDINATORS, Kind};
use crate::cluster::{self, PartitionId};
use crate::{Admin, Error, check};

/// What a partition of a streams member takes, if it is the only one of its topic.
const INPUT_PARTITION_BYTES: usize = 128;

/// The partitions of each topic, in order.
pub type Assignment = BTreeMap<Text, Vec<i32>>;

#[derive(Debug, Default)]
pub struct Group {
    pub name: String,
    pub kind: Kind,
    pub coordinator: i32,
    pub state: Text,
    /// Such as `consumer` or `connect`. Empty for a group that only has offsets.
    pub protocol: Text,
    pub assignor: Text,
    /// Only for the consumer protocol, like `target_epoch`.
    pub epoch: Option<i32>,
    pub target_epoch: Option<i32>,
    pub members: Vec<Member>,
}

#[derive(Debug, Default)]
pub struct Member {
    pub id: Text,
    pub instance_id: Option<Text>,
    pub client_id: Text,
    /// As Java writes it: `/10.0.0.7`.
    pub host: Text,
    pub assignment: Assignment,
    /// Only for the consumer protocol, like `epoch`.
    pub target: Assignment,
    pub epoch: Option<i32>,
    /// In a group of the consumer protocol: whether the member uses it.
    pub is_upgraded: Option<bool>,
    /// Only in a streams group, like `tasks`.
    pub process_id: Option<Text>,
    pub tasks: streams::Assignment,
}

impl Member {
    pub fn partitions(&self) -> impl Iterator<Item = PartitionId> {
        let topics = self.assignment.iter();
        topics.flat_map(|(topic, indexes)| {
            indexes.iter().map(move |index| (topic.to_string(), *index))
        })
    }

    pub fn address(&self) -> &str {
        self.host.trim_start_matches('/')
    }
}

/// The error for a group that does not exist is GROUP_ID_NOT_FOUND.
pub async fn describe(admin: &Admin, name: &str) -> Result<Group, Error> {
    admin.retry(|| describe_once(admin, name)).await
}

async fn describe_once(admin: &Admin, name: &str) -> Result<Group, Error> {
    let coordinator = COORDINATORS.find(admin, name).await?;

    // The first type comes again, because the group may be converted between the requests.
    for kind in [Kind::Consumer, Kind::Classic, Kind::Share, Kind::Streams, Kind::Consumer] {
        let mut found = match describe_at(admin, coordinator, kind, vec![Text::new(name)]).await {
            Err(error) if error.is_unsupported() || error.is(ErrorCode::GroupIdNotFound) => {
                continue;
            }
            found => found?,
        };
        if let Some(group) = found.pop() {
            return Ok(group);
        }
    }
    Err(Error::refused(ErrorCode::GroupIdNotFound))
}

/// Describes groups of one coordinator and type. It fails if one of them has an error.
pub(super) async fn describe_at(
    admin: &Admin,
    coordinator: i32,
    kind: Kind,
    group_ids: Vec<Text>,
) -> Result<Vec<Group>, Error> {
    let node = Some(coordinator);
    let groups: Vec<Result<Group, Error>> = match kind {
        Kind::Classic => {
            let request = DescribeGroupsRequest { groups: group_ids, ..Default::default() };
            let groups = admin.call(node, &request).await?.groups;
            groups.into_iter().map(|group| read_classic(admin, group)).collect()
        }
        Kind::Consumer => {
            let request = ConsumerGroupDescribeRequest { group_ids, ..Default::default() };
            admin.call(node, &request).await?.groups.into_iter().map(read_consumer).collect()
        }
        Kind::Share => {
            let request = ShareGroupDescribeRequest { group_ids, ..Default::default() };
            admin.call(node, &request).await?.groups.into_iter().map(read_share).collect()
        }
        Kind::Streams => {
            let request = StreamsGroupDescribeRequest { group_ids, ..Default::default() };
            let mut groups = Vec::new();
            for group in admin.call(node, &request).await?.groups {
                groups.push(read_streams(admin, &group).await);
            }
            groups
        }
    };
    groups
        .into_iter()
        .map(|group| group.map(|group| Group { coordinator, kind, ..group }))
        .collect()
}

fn read_classic(admin: &Admin, group: classic::DescribedGroup) -> Result<Group, Error> {
    check(group.error_code, None)?;
    // Older brokers have this state for a group that does not exist.
    if group.group_state == "Dead" {
        return Err(Error::refused(ErrorCode::GroupIdNotFound));
    }

    // Only consumers have an assignment with a known format. It is empty during a rebalance.
    let has_consumers = group.protocol_type == Kind::Consumer.name();
    if has_consumers {
        let costs = group.members.iter().map(|member| decoding_cost(&member.member_assignment));
        admin.charge(costs.sum())?;
    }

    let members = group.members.into_iter().map(|member| {
        let assigned = has_consumers.then_some(&member.member_assignment);
        let topics = assigned.and_then(|assigned| decode_assignment(assigned).ok());
        let topics = topics.into_iter().flatten().map(|(topic, indexes)| {
            (Text::from(topic), Vec::from_iter(indexes.into_iter().map(|index| index as i32)))
        });
        Member {
            id: member.member_id,
            instance_id: member.group_instance_id,
            client_id: member.client_id,
            host: member.client_host,
            assignment: sorted(topics),
            ..Member::default()
        }
    });
    Ok(Group {
        name: group.group_id.to_string(),
        state: group.group_state,
        protocol: group.protocol_type,
        assignor: group.protocol_data,
        members: members.collect(),
        ..Group::default()
    })
}

/// An assignment begins with its version and its number of topics. A topic takes six bytes at least,
/// and far more once it is decoded.
fn decoding_cost(assignment: &[u8]) -> usize {
    const TOPIC_BYTES: usize = 256;

    let count = assignment.get(2..).and_then(<[u8]>::first_chunk);
    let topics = count.map_or(0, |count| u32::from_be_bytes(*count) as usize);
    topics.min(assignment.len() / 6) * TOPIC_BYTES
}

fn read_consumer(group: consumer::DescribedGroup) -> Result<Group, Error> {
    check(group.error_code, None)?;

    let read = |assigned: consumer::Assignment| {
        sorted(
            assigned.topic_partitions.into_iter().map(|topic| (topic.topic_name, topic.partitions)),
        )
    };
    let members = group.members.into_iter().map(|member| Member {
        id: member.member_id,
        instance_id: member.instance_id,
        client_id: member.client_id,
        host: member.client_host,
        assignment: read(member.assignment),
        target: read(member.target_assignment),
        epoch: Some(member.member_epoch),
        is_upgraded: (member.member_type >= 0).then_some(member.member_type == 1),
        ..Member::default()
    });
    Ok(Group {
        name: group.group_id.to_string(),
        state: group.group_state,
        protocol: Kind::Consumer.name().into(),
        assignor: group.assignor_name,
        epoch: Some(group.group_epoch),
        target_epoch: Some(group.assignment_epoch),
        members: members.collect(),
        ..Group::default()
    })
}

fn read_share(group: share::DescribedGroup) -> Result<Group, Error> {
    check(group.error_code, None)?;

    let members = group.members.into_iter().map(|member| {
        let topics = member.assignment.topic_partitions.into_iter();
        Member {
            id: member.member_id,
            client_id: member.client_id,
            host: member.client_host,
            assignment: sorted(topics.map(|topic| (topic.topic_name, topic.partitions))),
            ..Member::default()
        }
    });
    Ok(Group {
        name: group.group_id.to_string(),
        state: group.group_state,
        protocol: Kind::Share.name().into(),
        assignor: group.assignor_name,
        members: members.collect(),
        ..Group::default()
    })
}

async fn read_streams(admin: &Admin, group: &streams::DescribedGroup) -> Result<Group, Error> {
    check(group.error_code, None)?;

    let names = Vec::from_iter(Inputs::of(group).topics().iter().map(Text::to_string));
    let topics = cluster::metadata(admin, Some(&names)).await?.topics;

    let inputs = Inputs::of(group);
    let partitions: usize = group.members.iter().map(|member| inputs.partitions_max(member)).sum();
    admin.charge(partitions.saturating_mul(INPUT_PARTITION_BYTES))?;

    let members = group.members.iter().cloned().map(|member| Member {
        assignment: inputs.partitions(&member, &topics),
        id: member.member_id,
        instance_id: member.instance_id,
        client_id: member.client_id,
        host: member.client_host,
        process_id: Some(member.process_id),
        tasks: member.assignment,
        ..Member::default()
    });
    Ok(Group {
        name: group.group_id.to_string(),
        state: group.group_state.clone(),
        protocol: Kind::Streams.name().into(),
        assignor: group.assignor_name.clone().unwrap_or_default(),
        members: members.collect(),
        ..Group::default()
    })
}

fn sorted(topics: impl Iterator<Item = (Text, Vec<i32>)>) -> Assignment {
    let mut assignment = Assignment::new();
    for (topic, mut indexes) in topics.filter(|(_, indexes)| !indexes.is_empty()) {
        indexes.sort_unstable();
        assignment.insert(topic, indexes);
    }
    assignment
}
