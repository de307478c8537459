//! DescribeProducers (key 61), version 0: the producers of a partition, and their open transactions.

use ottla_metadata::authorizer::{Access, refusal_message};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_producers_request::DescribeProducersRequest;
use ottla_protocol::messages::describe_producers_response::{
    DescribeProducersResponse, PartitionResponse, ProducerState, TopicResponse,
};
use ottla_protocol::wire::Text;
use ottla_security::acl::Operation;

use crate::api::RequestContext;
use crate::to_code::ToCode;

pub async fn handle(
    ctx: RequestContext,
    request: DescribeProducersRequest,
    access: Access,
) -> DescribeProducersResponse {
    let image = ctx.broker.image();
    let topics = request.topics.into_iter().map(|topic| {
        let allowed = access.check_topic(Operation::Read, &topic.name);
        let message = match allowed {
            Ok(()) => image.topic(&topic.name).is_none().then_some("there is no such topic"),
            Err(code) => refusal_message(code),
        };
        let partitions = topic.partition_indexes.iter().map(|&partition_index| {
            let described = allowed.and_then(|()| describe(&ctx, &topic.name, partition_index));
            let error_code = described.as_ref().err().map_or(0, |code| code.code());
            let active_producers = described.unwrap_or_default();
            let error_message = message.map(Text::from);
            PartitionResponse { partition_index, error_code, error_message, active_producers }
        });
        TopicResponse { partitions: partitions.collect(), name: topic.name }
    });
    DescribeProducersResponse { topics: topics.collect(), ..DescribeProducersResponse::default() }
}

fn describe(
    ctx: &RequestContext,
    topic: &str,
    index: i32,
) -> Result<Vec<ProducerState>, ErrorCode> {
    let image = ctx.broker.image();
    let topic = image.topic(topic).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    let producers = ctx.partition(topic, index)?.active_producers();
    let producers = producers.map_err(|error| error.to_code())?;
    let described = producers.into_iter().map(|(id, producer)| ProducerState {
        producer_id: id.0,
        producer_epoch: i32::from(producer.epoch()),
        last_sequence: producer.last().map_or(-1, |batch| batch.last_sequence),
        last_timestamp: producer.timestamp_ms(),
        coordinator_epoch: producer.coordinator_epoch(),
        current_txn_start_offset: producer.current_txn_first_offset().map_or(-1, |first| first.0),
    });
    Ok(described.collect())
}
