//! TxnOffsetCommit (key 28), versions 0 to 6: commits offsets as a part of a transaction.
//!
//!    2  the leader epoch of the last record
//!    3  the membership in the group is checked, if the request has it
//!    4  a producer must abort if it did not add the offsets to its transaction
//!    5  the broker adds the offsets to the transaction (KIP-890)
//!    6  topics named by id; an outdated member epoch has an error of its own

use std::collections::BTreeSet;

use ottla_base::types::{ProducerId, ProducerIdAndEpoch};
use ottla_coordinator::group;
use ottla_coordinator::runtime::InTransaction;
use ottla_coordinator::transaction::TopicPartitions;
use ottla_coordinator::transaction::partitions::AddPartitions;
use ottla_coordinator::transaction::state::EPOCHS_RAISED_SINCE;
use ottla_metadata::authorizer::Access;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ottla_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestTopic,
};
use ottla_protocol::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponse, TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use ottla_protocol::wire::Text;
use ottla_security::acl::Operation;
use ottla_storage::partition::verification::Verification;

use crate::api::error::versions;
use crate::api::offset_commit::{Commit, commit};
use crate::api::{RequestContext, error};
use crate::coordination::transactions::Join;

const JOINS_SINCE: i16 = 5;
const IDS_SINCE: i16 = 6;

pub async fn handle(
    ctx: RequestContext,
    request: TxnOffsetCommitRequest,
    access: Access,
) -> TxnOffsetCommitResponse {
    let producer =
        ProducerIdAndEpoch { id: ProducerId(request.producer_id), epoch: request.producer_epoch };
    let image = ctx.broker.image();
    let allowed = access.check_transaction(Operation::Write, &request.transactional_id);
    let allowed = allowed.and_then(|()| access.check_group(Operation::Read, &request.group_id));
    let exists = |topic: &TxnOffsetCommitRequestTopic| {
        let found = match ctx.version >= IDS_SINCE {
            true => image.topic_by_id(topic.topic_id),
            false => image.topic(&topic.name),
        };
        allowed.is_ok() && found.is_some_and(|it| access.allows_topic(Operation::Read, &it.name))
    };
    let verified = match request.group_id.is_empty() {
        true => Err(ErrorCode::InvalidGroupId),
        // The group does not join a transaction for nothing.
        false if !request.topics.iter().any(exists) => Ok(None),
        false => verify(&ctx, &request, producer).await,
    };
    let by = match &verified {
        Ok(verification) => {
            let guard = verification.as_ref().map(|it| it.guard);
            Commit::InTransaction(InTransaction { producer, guard })
        }
        Err(code) => Commit::Refused(*code),
    };
    let topics = (ctx.version >= IDS_SINCE, allowed.map(|()| &access));
    let mut topics = commit(&ctx, to_offset_commit(request), topics, by).await;
    for partition in topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
        versions::translate(ApiKey::TxnOffsetCommit, ctx.version, &mut partition.error_code);
    }
    // The guard is needed until the offsets are in the log.
    drop(verified);
    let topics = topics.into_iter().map(|topic| TxnOffsetCommitResponseTopic {
        name: topic.name,
        topic_id: topic.topic_id,
        partitions: topic
            .partitions
            .into_iter()
            .map(|partition| TxnOffsetCommitResponsePartition {
                partition_index: partition.partition_index,
                error_code: partition.error_code,
            })
            .collect(),
    });
    TxnOffsetCommitResponse { topics: topics.collect(), ..TxnOffsetCommitResponse::default() }
}

/// Checks that the group's partition belongs to the transaction. `None`: the transaction has records there
/// already.
async fn verify(
    ctx: &RequestContext,
    request: &TxnOffsetCommitRequest,
    producer: ProducerIdAndEpoch,
) -> Result<Option<Verification>, ErrorCode> {
    let broker = &ctx.broker;
    let (image, index) = (broker.image(), broker.partition_of_group(&request.group_id));
    let topic = image.topic(group::TOPIC).ok_or(ErrorCode::NotCoordinator)?;
    let index = index.ok_or(ErrorCode::NotCoordinator)?;
    let partition = broker.partition(topic, index).map_err(|_| ErrorCode::NotCoordinator)?;
    let Some(verification) = partition.begin_verification(producer, 0) else { return Ok(None) };
    let version = if ctx.version >= JOINS_SINCE { EPOCHS_RAISED_SINCE } else { 0 };
    let join = Join::by(version);
    if join == Join::Verify && !broker.settings().config.transaction_partition_verification_enable {
        return Ok(Some(verification));
    }
    let requested = AddPartitions {
        id: request.transactional_id.clone(),
        producer,
        partitions: TopicPartitions::from([(Text::from(group::TOPIC), BTreeSet::from([index]))]),
        version,
    };
    match broker.coordinators().join_transaction(requested, join).await {
        Ok(missing) if missing.is_empty() => Ok(Some(verification)),
        Ok(_) => Err(ErrorCode::TransactionAbortable),
        // With the original error the client would look for another coordinator of its group.
        Err(code) => Err(error::of_verification(code, ErrorCode::CoordinatorLoadInProgress)),
    }
}

fn to_offset_commit(request: TxnOffsetCommitRequest) -> OffsetCommitRequest {
    let topics = request.topics.into_iter().map(|topic| OffsetCommitRequestTopic {
        name: topic.name,
        topic_id: topic.topic_id,
        partitions: topic
            .partitions
            .into_iter()
            .map(|partition| OffsetCommitRequestPartition {
                partition_index: partition.partition_index,
                committed_offset: partition.committed_offset,
                committed_leader_epoch: partition.committed_leader_epoch,
                committed_metadata: partition.committed_metadata,
            })
            .collect(),
    });
    OffsetCommitRequest {
        group_id: request.group_id,
        generation_id_or_member_epoch: request.generation_id_or_member_epoch,
        member_id: request.member_id,
        group_instance_id: request.group_instance_id,
        topics: topics.collect(),
        ..OffsetCommitRequest::default()
    }
}
