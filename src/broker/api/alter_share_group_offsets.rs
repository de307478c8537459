//! AlterShareGroupOffsets (key 91), version 0: sets the start offsets of a share group without members. All
//! that was known of the records behind them is forgotten.

use std::collections::BTreeMap;

use ottla_coordinator::group::GroupError;
use ottla_coordinator::share::FEATURE;
use ottla_metadata::authorizer::Access;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::alter_share_group_offsets_request::AlterShareGroupOffsetsRequest as Request;
use ottla_protocol::messages::alter_share_group_offsets_response::{
    AlterShareGroupOffsetsResponse as Response,
    AlterShareGroupOffsetsResponsePartition as PartitionResult,
    AlterShareGroupOffsetsResponseTopic as TopicResult,
};
use ottla_security::acl::Operation;

use crate::api::RequestContext;
use crate::api::authorization::TopicRef;
use crate::api::group_request::{check_id, item_fields};
use crate::queues::share_groups::change_state;

pub async fn handle(ctx: RequestContext, request: Request, access: Access) -> Response {
    alter(&ctx, &request, &access).await.unwrap_or_else(|error| {
        let (error_code, error_message) = error.fields();
        Response { error_code, error_message, ..Response::default() }
    })
}

async fn alter(
    ctx: &RequestContext,
    request: &Request,
    access: &Access,
) -> Result<Response, GroupError> {
    ctx.require_feature(FEATURE)?;
    let (id, image) = (&request.group_id, ctx.broker.image());
    access.check_group(Operation::Read, id).and(check_id(id))?;
    let found = request
        .topics
        .iter()
        .map(|it| TopicRef::Name(&it.topic_name).find(&image, access, Operation::Read));
    let found: Vec<_> = found.collect();
    let mut offsets = BTreeMap::new();
    for (requested, topic) in request.topics.iter().zip(&found) {
        let Ok(topic) = topic else { continue };
        let existing =
            requested.partitions.iter().filter(|it| topic.partition(it.partition_index).is_some());
        offsets.extend(existing.map(|it| ((topic.id, it.partition_index), it.start_offset)));
    }
    let changed = change_state(ctx.broker.queues(), id, |it, ctx| {
        it.begin_share_reset(id, offsets.clone(), &image, ctx)
    });
    let (_, outcome) = changed.await?;
    // Clients repeat the request only if all of it has this error.
    if outcome.errors.values().any(|code| *code == ErrorCode::CoordinatorNotAvailable) {
        return Err(ErrorCode::CoordinatorNotAvailable.into());
    }
    let responses = request.topics.iter().zip(found).map(|(requested, topic)| {
        let partitions = requested.partitions.iter().map(|it| {
            let (error_code, error_message) =
                item_fields(match topic.map(|topic| (topic.id, it.partition_index)) {
                    Ok(partition) if offsets.contains_key(&partition) => {
                        outcome.errors.get(&partition).copied()
                    }
                    Ok(_) => Some(ErrorCode::UnknownTopicOrPartition),
                    Err(code) => Some(code),
                });
            PartitionResult { partition_index: it.partition_index, error_code, error_message }
        });
        TopicResult {
            topic_name: requested.topic_name.clone(),
            topic_id: topic.map(|topic| topic.id).unwrap_or_default(),
            partitions: partitions.collect(),
        }
    });
    Ok(Response { responses: responses.collect(), ..Response::default() })
}
