//! Describes a group of any type in one form.
//!
//! Each type has an API of its own, which says GROUP_ID_NOT_FOUND about the other types.

use ottla::client::group::Assignment;
use ottla::client::group::assignor::decode_assignment;
use ottla::client::group::tasks::Inputs;
use ottla::client::{CallError, Client, check_error_code};
use ottla::env::tokio::TokioEnv;
use ottla::protocol::error::ErrorCode;
use ottla::protocol::messages::consumer_group_describe_request::ConsumerGroupDescribeRequest;
use ottla::protocol::messages::describe_groups_request::DescribeGroupsRequest;
use ottla::protocol::messages::share_group_describe_request::ShareGroupDescribeRequest;
use ottla::protocol::messages::streams_group_describe_request::StreamsGroupDescribeRequest;
use ottla::protocol::messages::streams_group_describe_response::TaskIds;
use ottla::protocol::wire::Text;
use ottla::types::NodeId;
use ottla::types::cold::ColdCollect;
use serde::{Serialize, Serializer};

pub const CLASSIC: &str = "classic";
pub const SHARE: &str = "share";
pub const STREAMS: &str = "streams";
/// A type of group, and also the protocol type of classic groups of consumers.
const CONSUMER: &str = "consumer";

#[derive(Serialize)]
pub struct Group {
    group: String,
    pub state: String,
    protocol: String,
    assignor: String,
    pub coordinator: i32,
    pub members: Vec<Member>,
    pub r#type: &'static str,
}

#[derive(Serialize)]
pub struct Member {
    pub member: String,
    pub instance: Option<String>,
    client: String,
    host: String,
    #[serde(serialize_with = "by_topic")]
    pub partitions: Assignment,
    #[serde(flatten)]
    tasks: Option<Tasks>,
}

/// Of a member of a streams group. A task has the name that Kafka Streams gives it: `0_3`.
#[derive(Serialize)]
struct Tasks {
    process: String,
    active: Vec<String>,
    standby: Vec<String>,
}

/// `["orders:0,3", ...]`
fn by_topic<S: Serializer>(assignment: &Assignment, to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(assignment.iter().map(|(topic, partitions)| {
        let partitions: Vec<String> = partitions.iter().map(u32::to_string).collect();
        format!("{topic}:{}", partitions.join(","))
    }))
}

/// The error for a group that does not exist is GROUP_ID_NOT_FOUND.
pub async fn describe_group(client: &mut Client<TokioEnv>, name: &str) -> Result<Group, CallError> {
    let described = client.retry(async |client| {
        let node = client.coordinator(name).await?;
        if let Some(group) = of_consumer_protocol(client, node, name).await? {
            return Ok(group);
        }
        if let Some(group) = of_classic_protocol(client, node, name).await? {
            return Ok(group);
        }
        if let Some(group) = of_share_protocol(client, node, name).await? {
            return Ok(group);
        }
        if let Some(group) = of_streams_protocol(client, node, name).await? {
            return Ok(group);
        }
        // The group may have been converted between the requests.
        let converted = of_consumer_protocol(client, node, name).await?;
        converted.ok_or(CallError::ErrorResponse { code: ErrorCode::GroupIdNotFound })
    });
    described.await
}

async fn of_consumer_protocol(
    client: &mut Client<TokioEnv>,
    node: NodeId,
    name: &str,
) -> Result<Option<Group>, CallError> {
    let request = ConsumerGroupDescribeRequest {
        group_ids: vec![Text::new(name)],
        ..ConsumerGroupDescribeRequest::default()
    };
    let response = match client.call(Some(node), &request).await {
        Err(CallError::Unsupported { .. }) => return Ok(None),
        response => response?,
    };
    let group = response.groups.into_iter().next().ok_or(CallError::IncompleteResponse)?;
    if !is_found(group.error_code)? {
        return Ok(None);
    }
    let members = group.members.iter().map(|member| {
        let topics = member
            .assignment
            .topic_partitions
            .iter()
            .map(|it| assigned((&it.topic_name, &it.partitions)));
        Member {
            member: text(&member.member_id),
            instance: member.instance_id.as_ref().map(text),
            client: text(&member.client_id),
            host: host(&member.client_host),
            partitions: topics.cold_collect(),
            tasks: None,
        }
    });
    Ok(Some(Group {
        group: name.to_owned(),
        state: text(&group.group_state),
        protocol: CONSUMER.to_owned(),
        assignor: text(&group.assignor_name),
        coordinator: node.0,
        members: members.collect(),
        r#type: CONSUMER,
    }))
}

async fn of_classic_protocol(
    client: &mut Client<TokioEnv>,
    node: NodeId,
    name: &str,
) -> Result<Option<Group>, CallError> {
    let request =
        DescribeGroupsRequest { groups: vec![Text::new(name)], ..DescribeGroupsRequest::default() };
    let response = client.call(Some(node), &request).await?;
    let group = response.groups.into_iter().next().ok_or(CallError::IncompleteResponse)?;
    // Older brokers return the state Dead for a group that does not exist.
    let is_dead = group.error_code == 0 && group.group_state == "Dead";
    if is_dead || group.error_code == ErrorCode::GroupIdNotFound.code() {
        return Ok(None);
    }
    check_error_code(group.error_code)?;
    let members = group.members.iter().map(|member| Member {
        member: text(&member.member_id),
        instance: member.group_instance_id.as_ref().map(text),
        client: text(&member.client_id),
        host: host(&member.client_host),
        // Only consumers have an assignment with a known format.
        partitions: match group.protocol_type == CONSUMER {
            true => decode_assignment(&member.member_assignment).unwrap_or_default(),
            false => Assignment::new(),
        },
        tasks: None,
    });
    Ok(Some(Group {
        group: name.to_owned(),
        state: text(&group.group_state),
        protocol: text(&group.protocol_type),
        assignor: text(&group.protocol_data),
        coordinator: node.0,
        members: members.collect(),
        r#type: CLASSIC,
    }))
}

async fn of_share_protocol(
    client: &mut Client<TokioEnv>,
    node: NodeId,
    name: &str,
) -> Result<Option<Group>, CallError> {
    let request =
        ShareGroupDescribeRequest { group_ids: vec![Text::new(name)], ..Default::default() };
    let group = match client.call(Some(node), &request).await {
        Err(CallError::Unsupported { .. }) => return Ok(None),
        response => response?.groups.pop().ok_or(CallError::IncompleteResponse)?,
    };
    if !is_found(group.error_code)? {
        return Ok(None);
    }
    let members = group.members.iter().map(|member| {
        let topics = member.assignment.topic_partitions.iter();
        Member {
            member: text(&member.member_id),
            instance: None,
            client: text(&member.client_id),
            host: host(&member.client_host),
            partitions: topics.map(|it| assigned((&it.topic_name, &it.partitions))).cold_collect(),
            tasks: None,
        }
    });
    Ok(Some(Group {
        group: name.to_owned(),
        state: text(&group.group_state),
        protocol: SHARE.to_owned(),
        assignor: text(&group.assignor_name),
        coordinator: node.0,
        members: members.collect(),
        r#type: SHARE,
    }))
}

async fn of_streams_protocol(
    client: &mut Client<TokioEnv>,
    node: NodeId,
    name: &str,
) -> Result<Option<Group>, CallError> {
    let request =
        StreamsGroupDescribeRequest { group_ids: vec![Text::new(name)], ..Default::default() };
    let group = match client.call(Some(node), &request).await {
        Err(CallError::Unsupported { .. }) => return Ok(None),
        response => response?.groups.pop().ok_or(CallError::IncompleteResponse)?,
    };
    if !is_found(group.error_code)? {
        return Ok(None);
    }
    let inputs = Inputs::of(&group);
    let topics =
        client.describe_topics(Some(&Vec::from_iter(inputs.topics().iter().map(text)))).await?;
    let members = group.members.iter().map(|member| Member {
        member: text(&member.member_id),
        instance: member.instance_id.as_ref().map(text),
        client: text(&member.client_id),
        host: host(&member.client_host),
        partitions: inputs.partitions(member, &topics).iter().map(assigned).cold_collect(),
        tasks: Some(Tasks {
            process: text(&member.process_id),
            active: task_names(&member.assignment.active_tasks),
            standby: task_names(&member.assignment.standby_tasks),
        }),
    });
    Ok(Some(Group {
        group: name.to_owned(),
        state: text(&group.group_state),
        protocol: STREAMS.to_owned(),
        assignor: group.assignor_name.as_ref().map(text).unwrap_or_default(),
        coordinator: node.0,
        members: members.collect(),
        r#type: STREAMS,
    }))
}

/// A cluster without the feature of a type says UNSUPPORTED_VERSION.
fn is_found(error_code: i16) -> Result<bool, CallError> {
    match ErrorCode::from_code(error_code) {
        Some(ErrorCode::GroupIdNotFound | ErrorCode::UnsupportedVersion) => Ok(false),
        _ => check_error_code(error_code).map(|()| true),
    }
}

fn assigned((topic, indexes): (&Text, &Vec<i32>)) -> (String, Vec<u32>) {
    (text(topic), indexes.iter().map(|&index| index as u32).collect())
}

fn task_names(tasks: &[TaskIds]) -> Vec<String> {
    let names = tasks
        .iter()
        .flat_map(|it| it.partitions.iter().map(|i| format!("{}_{i}", it.subtopology_id)));
    names.collect()
}

fn text(text: &Text) -> String {
    text.as_str().to_owned()
}

fn host(host: &Text) -> String {
    host.trim_start_matches('/').to_owned()
}
