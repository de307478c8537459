//! AddPartitionsToTxn (key 24), versions 0 to 5: partitions join a transaction before records are written to them.
//!
//!    2  a fenced producer has an error of its own
//!    4  brokers may name several transactions, or only ask whether they contain the partitions
//!    5  brokers understand the error that tells a producer to abort
//!
//! All partitions of a transaction join it, or none.

use crate::api::RequestContext;
use crate::api::error::versions;
use crate::broker::transactions::Join;
use crate::coordinator::transaction::TopicPartitions;
use crate::coordinator::transaction::partitions::AddPartitions;
use crate::env::Env;
use crate::metadata::image::MetadataImage;
use crate::protocol::api::ApiKey;
use crate::protocol::error::ErrorCode;
use crate::protocol::messages::add_partitions_to_txn_request::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use crate::protocol::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnResponse, AddPartitionsToTxnResult,
    AddPartitionsToTxnTopicResult,
};
use crate::types::{ProducerId, ProducerIdAndEpoch};

const BY_BROKERS_SINCE: i16 = 4;
/// Brokers add partitions only for clients that do not do it themselves.
const VERSION_OF_BROKERS: i16 = 2;

pub async fn handle<E: Env>(
    ctx: RequestContext<E>,
    request: AddPartitionsToTxnRequest,
) -> AddPartitionsToTxnResponse {
    if ctx.version >= BY_BROKERS_SINCE {
        let mut results = Vec::with_capacity(request.transactions.len());
        for transaction in request.transactions {
            let transactional_id = transaction.transactional_id.clone();
            let topic_results = add(&ctx, transaction, VERSION_OF_BROKERS).await;
            results.push(AddPartitionsToTxnResult { transactional_id, topic_results });
        }
        return AddPartitionsToTxnResponse {
            results_by_transaction: results,
            ..AddPartitionsToTxnResponse::default()
        };
    }
    let transaction = AddPartitionsToTxnTransaction {
        transactional_id: request.v3_and_below_transactional_id,
        producer_id: request.v3_and_below_producer_id,
        producer_epoch: request.v3_and_below_producer_epoch,
        verify_only: false,
        topics: request.v3_and_below_topics,
    };
    let results_by_topic_v3_and_below = add(&ctx, transaction, 0).await;
    AddPartitionsToTxnResponse {
        results_by_topic_v3_and_below,
        ..AddPartitionsToTxnResponse::default()
    }
}

async fn add<E: Env>(
    ctx: &RequestContext<E>,
    requested: AddPartitionsToTxnTransaction,
    version: i16,
) -> Vec<AddPartitionsToTxnTopicResult> {
    let image = ctx.broker.image();
    let topics = requested.topics;
    if topics.iter().any(|topic| topic.partitions.iter().any(|&i| !exists(&image, topic, i))) {
        return results(&topics, |topic, index| match exists(&image, topic, index) {
            true => ErrorCode::OperationNotAttempted,
            false => ErrorCode::UnknownTopicOrPartition,
        });
    }
    if requested.transactional_id.is_empty() {
        return results(&topics, |_, _| ErrorCode::InvalidRequest);
    }
    let mut partitions = TopicPartitions::new();
    // A topic without partitions may have any name.
    for topic in topics.iter().filter(|topic| !topic.partitions.is_empty()) {
        partitions.entry(topic.name.clone()).or_default().extend(&topic.partitions);
    }
    let producer = ProducerIdAndEpoch {
        id: ProducerId(requested.producer_id),
        epoch: requested.producer_epoch,
    };
    let join = if requested.verify_only { Join::Verify } else { Join::Add };
    let requested = AddPartitions { id: requested.transactional_id, producer, partitions, version };
    match ctx.broker.join_transaction_here(requested, join).await {
        Ok(missing) => results(&topics, |topic, index| {
            match missing.get(&topic.name).is_some_and(|missing| missing.contains(&index)) {
                true => ErrorCode::TransactionAbortable,
                false => ErrorCode::None,
            }
        }),
        Err(code) => results(&topics, |_, _| {
            versions::for_version(ApiKey::AddPartitionsToTxn, ctx.version, code)
        }),
    }
}

fn exists(image: &MetadataImage, topic: &AddPartitionsToTxnTopic, index: i32) -> bool {
    image.topic(&topic.name).is_some_and(|topic| topic.partition(index).is_some())
}

fn results(
    topics: &[AddPartitionsToTxnTopic],
    code: impl Fn(&AddPartitionsToTxnTopic, i32) -> ErrorCode,
) -> Vec<AddPartitionsToTxnTopicResult> {
    let results = topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|&index| AddPartitionsToTxnPartitionResult {
            partition_index: index,
            partition_error_code: code(topic, index).code(),
        });
        let results_by_partition = partitions.collect();
        AddPartitionsToTxnTopicResult { name: topic.name.clone(), results_by_partition }
    });
    results.collect()
}
