//! AddRaftVoter (key 80), versions 0 to 1: a controller gets a vote in the metadata quorum (KIP-853).
//!
//!    1  the sender may choose to be answered before the change is committed
//!
//! The leader of the quorum decides. A broker sends the request on to it.

use crate::api::RequestContext;
use crate::config::listener::ListenerRole;
use crate::protocol::messages::add_raft_voter_request::AddRaftVoterRequest;
use crate::protocol::messages::add_raft_voter_response::AddRaftVoterResponse;

pub async fn handle(ctx: RequestContext, request: AddRaftVoterRequest) -> AddRaftVoterResponse {
    let quorum = ctx.broker.quorum();
    let is_controller = ctx.client.listener.role == ListenerRole::Controller;
    if !is_controller
        && let Some(response) = quorum.forward(&ctx.caller(), &request, |it| it.error_code).await
    {
        return response;
    }
    quorum.add_voter(request).await
}
