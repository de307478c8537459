//! AddOffsetsToTxn (key 25), versions 0 to 4: the offsets of a group join a transaction.
//!
//!    2  a fenced producer has an error of its own

use std::collections::BTreeSet;

use ottla_base::types::{ProducerId, ProducerIdAndEpoch};
use ottla_coordinator::group;
use ottla_coordinator::transaction::TopicPartitions;
use ottla_coordinator::transaction::partitions::AddPartitions;
use ottla_metadata::authorizer::Access;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::add_offsets_to_txn_request::AddOffsetsToTxnRequest;
use ottla_protocol::messages::add_offsets_to_txn_response::AddOffsetsToTxnResponse;
use ottla_protocol::wire::Text;
use ottla_security::acl::Operation;

use crate::api::RequestContext;
use crate::api::error::versions;
use crate::coordination::transactions::Join;

pub async fn handle(
    ctx: RequestContext,
    request: AddOffsetsToTxnRequest,
    access: Access,
) -> AddOffsetsToTxnResponse {
    let code = match add(&ctx, request, access).await {
        Ok(()) => ErrorCode::None,
        Err(code) => versions::for_version(ApiKey::AddOffsetsToTxn, ctx.version, code),
    };
    AddOffsetsToTxnResponse { error_code: code.code(), ..AddOffsetsToTxnResponse::default() }
}

async fn add(
    ctx: &RequestContext,
    request: AddOffsetsToTxnRequest,
    access: Access,
) -> Result<(), ErrorCode> {
    access.check_transaction(Operation::Write, &request.transactional_id)?;
    access.check_group(Operation::Read, &request.group_id)?;
    if request.transactional_id.is_empty() {
        return Err(ErrorCode::InvalidRequest);
    }
    let Some(partition) = ctx.broker.partition_of_group(&request.group_id) else {
        ctx.broker.create_missing_topics([group::TOPIC].into_iter());
        return Err(ErrorCode::CoordinatorNotAvailable);
    };
    let requested = AddPartitions {
        id: request.transactional_id,
        producer: ProducerIdAndEpoch {
            id: ProducerId(request.producer_id),
            epoch: request.producer_epoch,
        },
        partitions: TopicPartitions::from([(
            Text::from(group::TOPIC),
            BTreeSet::from([partition]),
        )]),
        version: 0,
    };
    ctx.broker.coordinators().join_transaction_here(requested, Join::Add).await.map(drop)
}
