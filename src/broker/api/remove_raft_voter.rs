//! RemoveRaftVoter (key 81), version 0: a controller loses its vote in the metadata quorum (KIP-853).
//!
//! The leader of the quorum decides. A broker sends the request on to it.

use ottla_config::values::listener::ListenerRole;
use ottla_protocol::messages::remove_raft_voter_request::RemoveRaftVoterRequest;
use ottla_protocol::messages::remove_raft_voter_response::RemoveRaftVoterResponse;

use crate::api::RequestContext;

pub async fn handle(
    ctx: RequestContext,
    request: RemoveRaftVoterRequest,
) -> RemoveRaftVoterResponse {
    let quorum = ctx.broker.quorum();
    let is_controller = ctx.client.listener.role == ListenerRole::Controller;
    if !is_controller
        && let Some(response) = quorum.forward(&ctx.caller(), &request, |it| it.error_code).await
    {
        return response;
    }
    quorum.remove_voter(request).await
}
