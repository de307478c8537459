//! DescribeTransactions (key 65), version 0: the state of transactional ids.

use ottla_metadata::authorizer::Access;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_transactions_request::DescribeTransactionsRequest;
use ottla_protocol::messages::describe_transactions_response::{
    DescribeTransactionsResponse, TransactionState,
};
use ottla_security::acl::Operation;

use crate::api::RequestContext;

pub async fn handle(
    ctx: RequestContext,
    request: DescribeTransactionsRequest,
    access: Access,
) -> DescribeTransactionsResponse {
    let (ids, coordinator) = (request.transactional_ids, ctx.broker.transactions());
    let decisions = ids.iter().map(|id| {
        access.check_transaction(Operation::Describe, id)?;
        if id.is_empty() {
            return Err(ErrorCode::InvalidRequest);
        }
        let partition = ctx.broker.coordinators().partition_of_transaction(id);
        let begun = coordinator.begin(partition, |transactions, _| transactions.describe(id));
        begun.map_err(|unavailable| unavailable.to_code())
    });
    let described = coordinator.all_committed(decisions.collect()).await;
    let states = ids.into_iter().zip(described).map(|(transactional_id, described)| {
        described.unwrap_or_else(|code| TransactionState {
            error_code: code.code(),
            transactional_id,
            ..TransactionState::default()
        })
    });
    let mut transaction_states: Vec<_> = states.collect();
    for state in &mut transaction_states {
        state.topics.retain(|it| access.allows_topic(Operation::Describe, &it.topic));
    }
    DescribeTransactionsResponse { transaction_states, ..DescribeTransactionsResponse::default() }
}
