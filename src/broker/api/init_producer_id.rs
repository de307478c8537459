//! InitProducerId (key 22), versions 0 to 5: a producer id for an idempotent producer, or the next epoch of a
//! transactional one.
//!
//!    3  a producer may send its id and epoch to get the next epoch (KIP-360)
//!    4  a fenced producer has an error of its own

use ottla_base::env::Env;
use ottla_base::types::{ProducerId, ProducerIdAndEpoch};
use ottla_coordinator::transaction::init::InitProducer;
use ottla_metadata::authorizer::Access;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::init_producer_id_request::InitProducerIdRequest;
use ottla_protocol::messages::init_producer_id_response::InitProducerIdResponse;
use ottla_security::acl::Operation;

use crate::api::RequestContext;
use crate::api::error::versions;

const NONE: i64 = -1;

pub async fn handle(
    ctx: RequestContext,
    request: InitProducerIdRequest,
    access: Access,
) -> InitProducerIdResponse {
    match init(&ctx, request, access).await {
        Ok(producer) => InitProducerIdResponse {
            producer_id: producer.id.0,
            producer_epoch: producer.epoch,
            ..InitProducerIdResponse::default()
        },
        Err(code) => InitProducerIdResponse {
            error_code: versions::for_version(ApiKey::InitProducerId, ctx.version, code).code(),
            producer_id: NONE,
            producer_epoch: NONE as i16,
            ..InitProducerIdResponse::default()
        },
    }
}

async fn init(
    ctx: &RequestContext,
    request: InitProducerIdRequest,
    access: Access,
) -> Result<ProducerIdAndEpoch, ErrorCode> {
    match &request.transactional_id {
        Some(id) => access.check_transaction(Operation::Write, id)?,
        None if access.may_write_some_topic() => {}
        None => access.check_cluster(Operation::IdempotentWrite)?,
    }
    let InitProducerIdRequest { producer_id, producer_epoch, .. } = request;
    // A producer has both an id and an epoch, or neither.
    let expected = match (producer_id == NONE, producer_epoch == NONE as i16) {
        (true, true) => None,
        (false, false) => {
            Some(ProducerIdAndEpoch { id: ProducerId(producer_id), epoch: producer_epoch })
        }
        _ => return Err(ErrorCode::InvalidRequest),
    };
    let Some(id) = request.transactional_id else {
        return Ok(ProducerIdAndEpoch {
            id: ctx.broker.coordinators().next_producer_id().await?,
            epoch: 0,
        });
    };
    if id.is_empty() {
        return Err(ErrorCode::InvalidRequest);
    }
    let timeout_ms_max = ctx.broker.settings().config.transaction_max_timeout_ms;
    if !(1..=timeout_ms_max).contains(&request.transaction_timeout_ms) {
        return Err(ErrorCode::InvalidTransactionTimeout);
    }
    let (timeout_ms, first_epoch) =
        (request.transaction_timeout_ms, ctx.broker.env().first_producer_epoch(&id));
    let requested = InitProducer { id, timeout_ms, expected, first_epoch };
    let begun =
        ctx.broker.coordinators().decide_transaction(&requested.id, |transactions, spare, ctx| {
            transactions.on_init(&requested, spare, ctx)
        });
    begun.await
}
