//! ListTransactions (key 66), versions 0 to 2: the transactional ids that this broker coordinates.
//!
//!    1  the client may filter by duration
//!    2  the client may filter by a pattern for the id

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::ProducerId;
use ottla_coordinator::driver::CoordinatorError;
use ottla_coordinator::transaction::admin::Filter;
use ottla_metadata::authorizer::Access;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::list_transactions_request::ListTransactionsRequest;
use ottla_protocol::messages::list_transactions_response::ListTransactionsResponse;
use ottla_security::acl::{Operation, ResourceType};
use ottla_security::pattern::compile_whole;

use crate::api::RequestContext;

const PROGRAM_BYTES_MAX: usize = 4 << 20;

pub async fn handle(
    ctx: RequestContext,
    request: ListTransactionsRequest,
    access: Access,
) -> ListTransactionsResponse {
    let failed = |code: ErrorCode| ListTransactionsResponse {
        error_code: code.code(),
        ..ListTransactionsResponse::default()
    };
    let pattern = request.transactional_id_pattern.filter(|pattern| !pattern.is_empty());
    let pattern = pattern.map(|pattern| compile_whole(&pattern, PROGRAM_BYTES_MAX));
    let Ok(pattern) = pattern.transpose() else {
        return failed(ErrorCode::InvalidRegularExpression);
    };
    let filter = Filter {
        states: request.state_filters,
        producers: request.producer_id_filters.into_iter().map(ProducerId).collect(),
        duration_ms: Some(request.duration_filter).filter(|&duration_ms| duration_ms >= 0),
    };
    let (coordinator, now_ms) = (ctx.broker.transactions(), ctx.broker.env().clock().wall_ms());
    if coordinator.has_blocked_shard() {
        return failed(ErrorCode::CoordinatorLoadInProgress);
    }
    let mut transaction_states = Vec::new();
    for partition in coordinator.led().into_keys() {
        let listed = coordinator.decide(Some(partition), |it, _| it.list(&filter, now_ms));
        match listed.await {
            Ok(listed) => transaction_states.extend(listed),
            // Another broker coordinates these transactions now.
            Err(CoordinatorError::NotCoordinator) => {}
            Err(unavailable) => return failed(unavailable.to_code()),
        }
    }
    transaction_states.retain(|it| {
        access.allows(Operation::Describe, ResourceType::TransactionalId, &it.transactional_id)
    });
    if let Some(pattern) = pattern {
        transaction_states.retain(|it| pattern.is_match(&it.transactional_id));
    }
    ListTransactionsResponse {
        unknown_state_filters: filter.unknown_states(),
        transaction_states,
        ..ListTransactionsResponse::default()
    }
}
