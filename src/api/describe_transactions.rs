//! DescribeTransactions (key 65), version 0: the state of transactional ids.

use crate::api::RequestContext;
use crate::env::Env;
use crate::protocol::error::ErrorCode;
use crate::protocol::messages::describe_transactions_request::DescribeTransactionsRequest;
use crate::protocol::messages::describe_transactions_response::{
    DescribeTransactionsResponse, TransactionState,
};

pub async fn handle<E: Env>(
    ctx: RequestContext<E>,
    request: DescribeTransactionsRequest,
) -> DescribeTransactionsResponse {
    let (ids, coordinator) = (request.transactional_ids, ctx.broker.transactions());
    let decisions = ids.iter().map(|id| {
        if id.is_empty() {
            return Err(ErrorCode::InvalidRequest);
        }
        let partition = ctx.broker.partition_of_transaction(id);
        let begun = coordinator.begin(partition, |transactions, _| transactions.describe(id));
        begun.map_err(|unavailable| ErrorCode::from(&unavailable))
    });
    let described = coordinator.all_committed(decisions.collect()).await;
    let states = ids.into_iter().zip(described).map(|(transactional_id, described)| {
        described.unwrap_or_else(|code| TransactionState {
            error_code: code.code(),
            transactional_id,
            ..TransactionState::default()
        })
    });
    let transaction_states = states.collect();
    DescribeTransactionsResponse { transaction_states, ..DescribeTransactionsResponse::default() }
}
