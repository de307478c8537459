//! DeleteShareGroupOffsets (key 92), version 0: a share group without members forgets some of its topics.

use ottla_base::types::cold::ColdCollect;
use ottla_coordinator::group::GroupError;
use ottla_coordinator::share::FEATURE;
use ottla_metadata::authorizer::Access;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::delete_share_group_offsets_request::DeleteShareGroupOffsetsRequest as Request;
use ottla_protocol::messages::delete_share_group_offsets_response::{
    DeleteShareGroupOffsetsResponse as Response,
    DeleteShareGroupOffsetsResponseTopic as TopicResult,
};
use ottla_security::acl::Operation;

use crate::api::RequestContext;
use crate::api::authorization::TopicRef;
use crate::api::group_request::{check_id, item_fields};
use crate::queues::share_groups::change_state;

pub async fn handle(ctx: RequestContext, request: Request, access: Access) -> Response {
    delete(&ctx, &request, &access).await.unwrap_or_else(|error| {
        let (error_code, error_message) = error.fields();
        Response { error_code, error_message, ..Response::default() }
    })
}

async fn delete(
    ctx: &RequestContext,
    request: &Request,
    access: &Access,
) -> Result<Response, GroupError> {
    ctx.require_feature(FEATURE)?;
    let (id, image) = (&request.group_id, ctx.broker.image());
    access.check_group(Operation::Delete, id).and(check_id(id))?;
    let find = |name| TopicRef::Name(name).find(&image, access, Operation::Read).map(|it| it.id);
    let found: Vec<_> = request.topics.iter().map(|it| find(&it.topic_name)).collect();
    let topics = found.iter().flatten().copied().cold_collect();
    let changed = change_state(ctx.broker.queues(), id, |it, ctx| {
        it.begin_share_deletion(id, Some(&topics), ctx)
    });
    let (change, outcome) = changed.await?;
    if let Some(&code) = outcome.errors.values().next() {
        return Err(code.into());
    }
    let had_state = |id| {
        change.delete.contains_key(&id).then_some(id).ok_or(ErrorCode::UnknownTopicOrPartition)
    };
    let responses = request.topics.iter().zip(found).map(|(requested, topic)| {
        let (topic_name, topic) = (requested.topic_name.clone(), topic.and_then(had_state));
        let (error_code, error_message) = item_fields(topic.err());
        TopicResult { topic_name, topic_id: topic.unwrap_or_default(), error_code, error_message }
    });
    Ok(Response { responses: responses.collect(), ..Response::default() })
}
