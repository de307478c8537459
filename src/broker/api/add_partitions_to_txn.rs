//! AddPartitionsToTxn (key 24), versions 0 to 5: partitions join a transaction before records are written to them.
//!
//!    2  a fenced producer has an error of its own
//!    4  brokers may name several transactions, or only ask whether they contain the partitions
//!    5  brokers understand the error that tells a producer to abort
//!
//! All partitions of a transaction join it, or none. The transactions of one request are decided together, and
//! none of them waits here for the end of its predecessor: the others would wait with it.

use ottla_base::types::{ProducerId, ProducerIdAndEpoch};
use ottla_coordinator::transaction::TopicPartitions;
use ottla_coordinator::transaction::partitions::AddPartitions;
use ottla_metadata::authorizer::Access;
use ottla_metadata::image::MetadataImage;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::add_partitions_to_txn_request::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use ottla_protocol::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnResponse, AddPartitionsToTxnResult,
    AddPartitionsToTxnTopicResult,
};
use ottla_security::acl::Operation;

use crate::api::RequestContext;
use crate::api::error::versions;
use crate::coordination::transactions::Join;

const BY_BROKERS_SINCE: i16 = 4;
/// Brokers add partitions only for clients that do not do it themselves.
const VERSION_OF_BROKERS: i16 = 2;

pub async fn handle(
    ctx: RequestContext,
    request: AddPartitionsToTxnRequest,
    access: Access,
) -> AddPartitionsToTxnResponse {
    if ctx.version >= BY_BROKERS_SINCE {
        if let Err(code) = access.check_cluster(Operation::ClusterAction) {
            return AddPartitionsToTxnResponse { error_code: code.code(), ..Default::default() };
        }
        let results_by_transaction = add_all(&ctx, request.transactions).await;
        return AddPartitionsToTxnResponse {
            results_by_transaction,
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
    let image = ctx.broker.image();
    let allowed = authorize(&access, &transaction);
    let joined = match allowed.and_then(|()| check(&image, &transaction, 0)) {
        Ok(requested) => {
            ctx.broker.coordinators().join_transaction_here(requested, Join::Add).await
        }
        Err(code) => Err(code),
    };
    let results_by_topic_v3_and_below =
        results(&ctx, (&image, &access), &transaction.topics, &joined);
    AddPartitionsToTxnResponse {
        results_by_topic_v3_and_below,
        ..AddPartitionsToTxnResponse::default()
    }
}

async fn add_all(
    ctx: &RequestContext,
    transactions: Vec<AddPartitionsToTxnTransaction>,
) -> Vec<AddPartitionsToTxnResult> {
    let image = ctx.broker.image();
    let decisions = transactions.iter().map(|transaction| {
        let join = if transaction.verify_only { Join::Verify } else { Join::Add };
        ctx.broker.coordinators().begin_join(&check(&image, transaction, VERSION_OF_BROKERS)?, join)
    });
    let joined = ctx.broker.transactions().all_committed(decisions.collect()).await;
    let results = transactions.into_iter().zip(joined).map(|(transaction, joined)| {
        let topic_results =
            results(ctx, (&image, &Access::ALL), &transaction.topics, &joined.flatten());
        AddPartitionsToTxnResult { transactional_id: transaction.transactional_id, topic_results }
    });
    results.collect()
}

/// OPERATION_NOT_ATTEMPTED: one of the topics is denied.
fn authorize(access: &Access, requested: &AddPartitionsToTxnTransaction) -> Result<(), ErrorCode> {
    access.check_transaction(Operation::Write, &requested.transactional_id)?;
    let topics = requested.topics.iter().filter(|topic| !topic.partitions.is_empty());
    match topics.filter(|it| access.check_topic(Operation::Write, &it.name).is_err()).count() {
        0 => Ok(()),
        _ => Err(ErrorCode::OperationNotAttempted),
    }
}

/// OPERATION_NOT_ATTEMPTED: one of the partitions does not exist.
fn check(
    image: &MetadataImage,
    requested: &AddPartitionsToTxnTransaction,
    version: i16,
) -> Result<AddPartitions, ErrorCode> {
    let topics = &requested.topics;
    if topics.iter().any(|topic| topic.partitions.iter().any(|&i| !exists(image, topic, i))) {
        return Err(ErrorCode::OperationNotAttempted);
    }
    if requested.transactional_id.is_empty() {
        return Err(ErrorCode::InvalidRequest);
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
    Ok(AddPartitions { id: requested.transactional_id.clone(), producer, partitions, version })
}

fn exists(image: &MetadataImage, topic: &AddPartitionsToTxnTopic, index: i32) -> bool {
    image.topic(&topic.name).is_some_and(|topic| topic.partition(index).is_some())
}

/// `joined` has the partitions that are not in the transaction.
fn results(
    ctx: &RequestContext,
    (image, access): (&MetadataImage, &Access),
    topics: &[AddPartitionsToTxnTopic],
    joined: &Result<TopicPartitions, ErrorCode>,
) -> Vec<AddPartitionsToTxnTopicResult> {
    let code = |topic: &AddPartitionsToTxnTopic, index: i32| match joined {
        Ok(missing) if missing.get(&topic.name).is_some_and(|it| it.contains(&index)) => {
            ErrorCode::TransactionAbortable
        }
        Ok(_) => ErrorCode::None,
        Err(code @ ErrorCode::TransactionalIdAuthorizationFailed) => *code,
        Err(_) if !access.allows_topic(Operation::Write, &topic.name) => {
            ErrorCode::TopicAuthorizationFailed
        }
        Err(_) if !exists(image, topic, index) => ErrorCode::UnknownTopicOrPartition,
        Err(code) => versions::for_version(ApiKey::AddPartitionsToTxn, ctx.version, *code),
    };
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
