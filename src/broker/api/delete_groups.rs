//! DeleteGroups (key 42), versions 0 to 3: deletes groups without members, and their offsets.

use std::collections::BTreeSet;

use ottla_base::types::cold::ColdCollect;
use ottla_coordinator::group::Groups;
use ottla_coordinator::group::kind::GroupKind;
use ottla_metadata::authorizer::Access;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::delete_groups_request::DeleteGroupsRequest;
use ottla_protocol::messages::delete_groups_response::{
    DeletableGroupResult, DeleteGroupsResponse,
};
use ottla_protocol::wire::Text;
use ottla_security::acl::Operation;

use crate::api::RequestContext;
use crate::queues::share_groups::change_state;

pub async fn handle(
    ctx: RequestContext,
    request: DeleteGroupsRequest,
    access: Access,
) -> DeleteGroupsResponse {
    let ids: BTreeSet<_> = request.groups_names.iter().cold_collect();
    let coordinator = ctx.broker.groups();
    let (mut prepared, mut is_stuck) = (Vec::with_capacity(ids.len()), false);
    for &id in &ids {
        let mut result = access.check_group(Operation::Delete, id);
        // After one timeout the other share groups get the same error from their coordinators, at once.
        if result.is_ok() && !is_stuck {
            result = delete_share_state(&ctx, id).await;
            is_stuck = result == Err(ErrorCode::CoordinatorNotAvailable);
        }
        prepared.push(result);
    }
    // All groups are deleted before this waits for the first commit.
    let decisions = ids.iter().zip(prepared).map(|(id, prepared)| {
        prepared?;
        let partition = ctx.broker.partition_of_group(id);
        let begun = coordinator.begin(partition, |groups, ctx| groups.on_delete(id, ctx));
        begun.map_err(|unavailable| unavailable.to_code())
    });
    let deleted = coordinator.all_committed(decisions.collect()).await;
    let results = ids.into_iter().zip(deleted).map(|(id, deleted)| DeletableGroupResult {
        group_id: id.clone(),
        error_code: deleted.flatten().err().unwrap_or(ErrorCode::None).code(),
        error_message: None,
    });
    DeleteGroupsResponse { results: results.collect(), ..DeleteGroupsResponse::default() }
}

/// The share coordinators forget a share group before its own coordinator does.
async fn delete_share_state(ctx: &RequestContext, id: &Text) -> Result<(), ErrorCode> {
    let is_share = |groups: &Groups, _| {
        groups.get(id).is_some_and(|it| matches!(it.kind, GroupKind::Share(_)))
    };
    if ctx.broker.groups().read(ctx.broker.partition_of_group(id), is_share) != Ok(true) {
        return Ok(());
    }
    let (_, outcome) =
        change_state(ctx.broker.queues(), id, |it, ctx| it.begin_share_deletion(id, None, ctx))
            .await?;
    outcome.errors.into_values().next().map_or(Ok(()), Err)
}
