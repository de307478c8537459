//! DescribeTopicPartitions (key 75), version 0: topics by name, page by page.
//!
//! An empty list asks for all topics. Topics are in the order of their names. If there are more partitions
//! than the limit, the cursor names the first one of the next page.

use std::collections::BTreeSet;
use std::ops::Bound;

use ottla_base::types::NodeId;
use ottla_base::types::cold::ColdCollect;
use ottla_controller::topics::check_name;
use ottla_metadata::authorizer::Access;
use ottla_metadata::image::MetadataImage;
use ottla_metadata::topic::{PartitionRegistration, Topic};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_topic_partitions_request::DescribeTopicPartitionsRequest;
use ottla_protocol::messages::describe_topic_partitions_response::{
    Cursor, DescribeTopicPartitionsResponse, DescribeTopicPartitionsResponsePartition,
    DescribeTopicPartitionsResponseTopic,
};
use ottla_protocol::wire::Text;
use ottla_security::acl::{Operation, ResourceType};

use crate::api::RequestContext;

pub async fn handle(
    ctx: RequestContext,
    request: DescribeTopicPartitionsRequest,
    access: Access,
) -> DescribeTopicPartitionsResponse {
    let image = ctx.broker.image();
    let requested: BTreeSet<&str> = request.topics.iter().map(|topic| &*topic.name).cold_collect();
    let (mut from, mut index) = ("", 0);
    if let Some(cursor) = &request.cursor {
        let known = requested.is_empty() || requested.contains(&*cursor.topic_name);
        if !known || cursor.partition_index < 0 {
            return invalid_cursor(&requested);
        }
        (from, index) = (&cursor.topic_name, cursor.partition_index);
    }
    // The names are found one by one, because a page may end after a few of them.
    let (names, refused): (Box<dyn Iterator<Item = &str>>, Vec<&str>) = if requested.is_empty() {
        let all = image.topics_by_name(Bound::Included(from)).map(|topic| &*topic.name);
        (Box::new(all.filter(|name| access.allows_topic(Operation::Describe, name))), Vec::new())
    } else {
        let is_allowed = |name: &&str| access.check_topic(Operation::Describe, name).is_ok();
        let (allowed, refused): (Vec<_>, _) =
            requested.range(from..).copied().partition(is_allowed);
        (Box::new(allowed.into_iter()), refused)
    };
    let partitions_max = ctx.broker.settings().config.max_request_partition_size_limit;
    let mut room = request.response_partition_limit.clamp(1, partitions_max) as usize;
    let mut response = DescribeTopicPartitionsResponse::default();
    for name in names {
        let start = if name == from { index } else { 0 };
        if room == 0 {
            response.next_cursor = Some(cursor_at(name, start));
            break;
        }
        let Some(topic) = image.topic(name) else {
            response.topics.push(unknown(name, &access));
            continue;
        };
        let partitions: Vec<_> = topic
            .partitions
            .range_from(Bound::Included(&start))
            .take(room)
            .map(|(&index, partition)| describe(&ctx, &image, index, partition))
            .collect();
        room -= partitions.len();
        let end = start + partitions.len() as i32;
        response.topics.push(DescribeTopicPartitionsResponseTopic {
            name: Some(Text::new(name)),
            topic_id: topic.id,
            is_internal: Topic::is_internal(name),
            partitions,
            topic_authorized_operations: access.authorized_operations(ResourceType::Topic, name),
            ..DescribeTopicPartitionsResponseTopic::default()
        });
        if end < topic.partition_count() {
            response.next_cursor = Some(cursor_at(name, end));
            break;
        }
    }
    response.topics.extend(refused.into_iter().map(|name| DescribeTopicPartitionsResponseTopic {
        error_code: ErrorCode::TopicAuthorizationFailed.code(),
        name: Some(Text::new(name)),
        ..DescribeTopicPartitionsResponseTopic::default()
    }));
    response
}

fn cursor_at(topic: &str, partition_index: i32) -> Cursor {
    Cursor { topic_name: Text::new(topic), partition_index }
}

fn invalid_cursor(requested: &BTreeSet<&str>) -> DescribeTopicPartitionsResponse {
    let topics = requested.iter().map(|name| DescribeTopicPartitionsResponseTopic {
        error_code: ErrorCode::InvalidRequest.code(),
        name: Some(Text::new(name)),
        ..DescribeTopicPartitionsResponseTopic::default()
    });
    DescribeTopicPartitionsResponse { topics: topics.collect(), ..Default::default() }
}

fn unknown(name: &str, access: &Access) -> DescribeTopicPartitionsResponseTopic {
    let error = match check_name(name) {
        Ok(()) => ErrorCode::UnknownTopicOrPartition,
        Err(_) => ErrorCode::InvalidTopicException,
    };
    DescribeTopicPartitionsResponseTopic {
        error_code: error.code(),
        name: Some(Text::new(name)),
        is_internal: Topic::is_internal(name),
        topic_authorized_operations: access.authorized_operations(ResourceType::Topic, name),
        ..DescribeTopicPartitionsResponseTopic::default()
    }
}

fn describe(
    ctx: &RequestContext,
    image: &MetadataImage,
    index: i32,
    partition: &PartitionRegistration,
) -> DescribeTopicPartitionsResponsePartition {
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect::<Vec<_>>();
    let (leader_id, error) = match ctx.leader(image, partition) {
        Ok(leader) => (leader.0, ErrorCode::None),
        Err(error) => (-1, error),
    };
    DescribeTopicPartitionsResponsePartition {
        error_code: error.code(),
        partition_index: index,
        leader_id,
        leader_epoch: partition.leader_epoch.0,
        replica_nodes: ids(&partition.replicas),
        isr_nodes: ids(&partition.isr),
        eligible_leader_replicas: Some(ids(&partition.elr)),
        last_known_elr: Some(ids(&partition.last_known_elr)),
        offline_replicas: ctx.offline_replicas(image, partition),
    }
}
