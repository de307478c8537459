//! DescribeShareGroupOffsets (key 90), versions 0 to 1: the start offsets of share groups.
//!
//!    1  the lag (KIP-1226)

use std::collections::BTreeSet;

use ottla_base::types::TopicId;
use ottla_coordinator::group::GroupError;
use ottla_coordinator::group::assigned::reconcile::by_topic;
use ottla_coordinator::share::FEATURE;
use ottla_metadata::authorizer::Access;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_share_group_offsets_request::{
    DescribeShareGroupOffsetsRequest as Request,
    DescribeShareGroupOffsetsRequestGroup as RequestedGroup,
};
use ottla_protocol::messages::describe_share_group_offsets_response::{
    DescribeShareGroupOffsetsResponse as Response,
    DescribeShareGroupOffsetsResponseGroup as GroupResult,
    DescribeShareGroupOffsetsResponsePartition as PartitionResult,
    DescribeShareGroupOffsetsResponseTopic as TopicResult,
};
use ottla_protocol::wire::Text;
use ottla_security::acl::Operation;

use crate::api::RequestContext;
use crate::api::authorization::TopicRef;
use crate::api::group_request::{item_fields, silent};
use crate::queues::share_groups::{Progress, key, progress};

/// The name of a topic, its id, and some of its partitions.
type Selection = (Text, Result<TopicId, ErrorCode>, Vec<i32>);

pub async fn handle(ctx: RequestContext, request: Request, access: Access) -> Response {
    let selected: Vec<_> =
        request.groups.iter().map(|it| (&it.group_id, select(&ctx, it, &access))).collect();
    // All groups wait for the other brokers together.
    let (image, mut keys) = (ctx.broker.image(), BTreeSet::new());
    for (group, topics) in &selected {
        for (_, topic, indexes) in topics.iter().flatten() {
            let Ok(topic) = *topic else { continue };
            let existing = indexes.iter().filter(|&&index| image.partition(topic, index).is_some());
            keys.extend(existing.map(|&index| key(group, (topic, index))));
        }
    }
    let found = progress(ctx.broker.queues(), Vec::from_iter(keys)).await;
    let groups = selected.into_iter().map(|(group, topics)| {
        let (error_code, error_message) =
            topics.as_ref().err().cloned().map_or((0, None), GroupError::fields);
        let topics = topics.into_iter().flatten().map(|(topic_name, topic, indexes)| {
            let partitions = indexes.into_iter().map(|index| {
                let known = |id| found.get(&key(group, (id, index))).copied();
                answer(index, topic.and_then(|id| known(id).unwrap_or(Ok(Progress::NONE))))
            });
            TopicResult {
                topic_name,
                topic_id: topic.unwrap_or_default(),
                partitions: partitions.collect(),
            }
        });
        GroupResult { group_id: group.clone(), topics: topics.collect(), error_code, error_message }
    });
    Response { groups: groups.collect(), ..Response::default() }
}

/// Only the list of all partitions needs the group's coordinator.
fn select(
    ctx: &RequestContext,
    group: &RequestedGroup,
    access: &Access,
) -> Result<Vec<Selection>, GroupError> {
    let (broker, image, id) = (&ctx.broker, ctx.broker.image(), &group.group_id);
    ctx.require_feature(FEATURE)?;
    access.check_group(Operation::Describe, id).map_err(silent)?;
    if let Some(topics) = &group.topics {
        let find =
            |name| TopicRef::Name(name).find(&image, access, Operation::Describe).map(|it| it.id);
        let topics = topics
            .iter()
            .map(|it| (it.topic_name.clone(), find(&it.topic_name), it.partitions.clone()));
        return Ok(topics.collect());
    }
    let all =
        broker.groups().read(broker.partition_of_group(id), |it, _| it.share_partitions(id))?;
    let visible = by_topic(&all).into_iter().filter_map(|(id, indexes)| {
        let name = &image.topic_by_id(id)?.name;
        access.allows_topic(Operation::Describe, name).then(|| (Text::new(name), Ok(id), indexes))
    });
    Ok(visible.collect())
}

fn answer(partition_index: i32, progress: Result<Progress, ErrorCode>) -> PartitionResult {
    // As in OffsetFetch, a partition that does not exist just has no offset.
    let error = progress.err().filter(|code| *code != ErrorCode::UnknownTopicOrPartition);
    let (error_code, error_message) = item_fields(error);
    let Progress { start_offset, leader_epoch, lag } = progress.unwrap_or(Progress::NONE);
    PartitionResult { partition_index, start_offset, leader_epoch, lag, error_code, error_message }
}
