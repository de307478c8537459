//! EndTxn (key 26), versions 0 to 5: a producer commits its transaction, or aborts it.
//!
//!    2  a fenced producer has an error of its own
//!    5  the response has the producer epoch for the next transaction (KIP-890)

use ottla_base::types::{ProducerId, ProducerIdAndEpoch};
use ottla_coordinator::transaction::end::EndTransaction;
use ottla_coordinator::transaction::state::EPOCHS_RAISED_SINCE;
use ottla_metadata::authorizer::Access;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::end_txn_request::EndTxnRequest;
use ottla_protocol::messages::end_txn_response::EndTxnResponse;
use ottla_security::acl::Operation;

use crate::api::RequestContext;
use crate::api::error::versions;

const EPOCH_SINCE: i16 = 5;

pub async fn handle(ctx: RequestContext, request: EndTxnRequest, access: Access) -> EndTxnResponse {
    let requested = EndTransaction {
        id: request.transactional_id,
        producer: ProducerIdAndEpoch {
            id: ProducerId(request.producer_id),
            epoch: request.producer_epoch,
        },
        aborts: !request.committed,
        version: if ctx.version >= EPOCH_SINCE { EPOCHS_RAISED_SINCE } else { 0 },
    };
    let ended = match access.check_transaction(Operation::Write, &requested.id) {
        Err(code) => Err(code),
        Ok(()) if requested.id.is_empty() => Err(ErrorCode::InvalidRequest),
        Ok(()) => {
            let ended = ctx
                .broker
                .coordinators()
                .decide_transaction(&requested.id, |transactions, spare, ctx| {
                    transactions.on_end(&requested, spare, ctx)
                });
            ended.await
        }
    };
    match ended {
        Ok(next) if ctx.version >= EPOCH_SINCE => EndTxnResponse {
            producer_id: next.id.0,
            producer_epoch: next.epoch,
            ..EndTxnResponse::default()
        },
        Ok(_) => EndTxnResponse::default(),
        Err(code) => {
            let code = versions::for_version(ApiKey::EndTxn, ctx.version, code);
            EndTxnResponse { error_code: code.code(), ..EndTxnResponse::default() }
        }
    }
}
