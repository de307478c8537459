//! OffsetForLeaderEpoch (key 23), versions 2 to 4: the end offset of a leader epoch. A consumer finds out
//! with it whether its records were truncated.

use ottla_base::types::LeaderEpoch;
use ottla_metadata::authorizer::Access;
use ottla_metadata::image::MetadataImage;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition,
};
use ottla_protocol::messages::offset_for_leader_epoch_response::{
    EpochEndOffset, OffsetForLeaderEpochResponse, OffsetForLeaderTopicResult,
};
use ottla_protocol::wire::Text;
use ottla_security::acl::Operation;

use crate::api::RequestContext;
use crate::to_code::ToCode;

pub async fn handle(
    ctx: RequestContext,
    request: OffsetForLeaderEpochRequest,
    access: Access,
) -> OffsetForLeaderEpochResponse {
    let image = ctx.broker.image();
    let is_node = access.allows_cluster(Operation::ClusterAction);
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in &request.topics {
        let allowed =
            if is_node { Ok(()) } else { access.check_topic(Operation::Describe, &topic.topic) };
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for requested in &topic.partitions {
            let found = match allowed {
                Ok(()) => end_of(&ctx, &image, &topic.topic, requested).await,
                Err(code) => Err(code),
            };
            let end =
                EpochEndOffset { partition: requested.partition, ..EpochEndOffset::default() };
            partitions.push(match found {
                Ok((leader_epoch, end_offset)) => {
                    EpochEndOffset { leader_epoch, end_offset, ..end }
                }
                Err(error) => EpochEndOffset { error_code: error.code(), ..end },
            });
        }
        topics.push(OffsetForLeaderTopicResult { topic: Text::new(&topic.topic), partitions });
    }
    OffsetForLeaderEpochResponse { topics, ..Default::default() }
}

const UNDEFINED: i32 = -1;

/// -1 and -1 when the epoch is unknown.
async fn end_of(
    ctx: &RequestContext,
    image: &MetadataImage,
    topic: &str,
    requested: &OffsetForLeaderPartition,
) -> Result<(i32, i64), ErrorCode> {
    let topic = image.topic(topic).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    let partition = ctx.partition(topic, requested.partition)?;
    let current = LeaderEpoch(requested.current_leader_epoch);
    if requested.leader_epoch == UNDEFINED {
        // Only the leader may answer, also when the epoch is unknown.
        partition.end_offset_for(current, LeaderEpoch(0)).map_err(|e| e.to_code())?;
        return Ok((UNDEFINED, -1));
    }
    let end = ctx
        .broker
        .tiering()
        .end_offset_for(&partition, current, LeaderEpoch(requested.leader_epoch))
        .await
        .map_err(|error| error.to_code())?;
    Ok(end.map_or((-1, -1), |end| (end.epoch.0, end.end.0)))
}
