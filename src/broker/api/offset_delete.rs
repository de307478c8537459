//! OffsetDelete (key 47), version 0: deletes offsets of topics that a group does not read.

use ottla_metadata::authorizer::Access;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::offset_delete_request::OffsetDeleteRequest;
use ottla_protocol::messages::offset_delete_response::{
    OffsetDeleteResponse, OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use ottla_protocol::wire::Text;
use ottla_security::acl::Operation;

use crate::api::RequestContext;
use crate::api::authorization::TopicRef;

pub async fn handle(
    ctx: RequestContext,
    request: OffsetDeleteRequest,
    access: Access,
) -> OffsetDeleteResponse {
    let image = ctx.broker.image();
    if let Err(code) = access.check_group(Operation::Delete, &request.group_id) {
        return OffsetDeleteResponse { error_code: code.code(), ..OffsetDeleteResponse::default() };
    }
    let exists = |topic: &str, partition: i32| {
        access.allows_topic(Operation::Read, topic)
            && image.topic(topic).is_some_and(|topic| topic.partition(partition).is_some())
    };
    let named = request.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|partition| (topic.name.clone(), partition.partition_index))
    });
    let known: Vec<(Text, i32)> = named.filter(|(topic, i)| exists(topic, *i)).collect();
    let deleted = match request.group_id.is_empty() {
        true => Err(ErrorCode::InvalidGroupId),
        false => {
            let partition = ctx.broker.partition_of_group(&request.group_id);
            let deleted = ctx.broker.groups().decide(partition, |groups, ctx| {
                groups.on_delete_offsets(&request.group_id, &known, ctx)
            });
            deleted.await.unwrap_or_else(|unavailable| Err(unavailable.to_code()))
        }
    };
    let mut codes = match deleted {
        Ok(codes) => codes.into_iter(),
        Err(error) => {
            let error_code = error.code();
            return OffsetDeleteResponse { error_code, ..OffsetDeleteResponse::default() };
        }
    };
    let topics = request.topics.iter().map(|topic| {
        let found = TopicRef::Name(&topic.name).find(&image, &access, Operation::Read);
        let partitions = topic.partitions.iter().map(|partition| {
            let partition_index = partition.partition_index;
            let code = match exists(&topic.name, partition_index) {
                true => codes.next().expect("each known partition has its code"),
                false => found.err().unwrap_or(ErrorCode::UnknownTopicOrPartition),
            };
            OffsetDeleteResponsePartition { partition_index, error_code: code.code() }
        });
        let partitions = partitions.collect();
        OffsetDeleteResponseTopic { name: topic.name.clone(), partitions }
    });
    let topics = topics.collect();
    OffsetDeleteResponse { topics, ..OffsetDeleteResponse::default() }
}
