//! AddRaftVoter (key 80), versions 0 to 1: a controller gets a vote in the metadata quorum (KIP-853).
//!
//!    1  the sender may choose to be answered before the change is committed
//!
//! The leader of the quorum decides. A broker sends the request on to it.

use ottla_base::types::NodeId;
use ottla_config::values::listener::ListenerRole;
use ottla_controller::quorum::voters::VoterEndpoint;
use ottla_protocol::messages::add_raft_voter_request::AddRaftVoterRequest;
use ottla_protocol::messages::add_raft_voter_response::AddRaftVoterResponse;

use crate::api::RequestContext;

pub async fn handle(ctx: RequestContext, request: AddRaftVoterRequest) -> AddRaftVoterResponse {
    let quorum = ctx.broker.quorum();
    let is_controller = ctx.client.listener.role == ListenerRole::Controller;
    if !is_controller
        && let Some(response) = quorum.forward(&ctx.caller(), &request, |it| it.error_code).await
    {
        return response;
    }

    let image = ctx.broker.image();
    let registration = image.controllers.get(&NodeId(request.voter_id));
    let endpoints = registration.iter().flat_map(|controller| &controller.endpoints);
    let registered = Vec::from_iter(endpoints.map(|at| VoterEndpoint {
        name: at.name.to_string(),
        host: at.host.to_string(),
        port: at.port,
    }));
    quorum.add_voter(request, &registered).await
}
