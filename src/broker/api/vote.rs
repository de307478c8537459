//! Vote (key 52), versions 0 to 2: a candidate asks a voter of the metadata quorum.
//!
//! Version 1 adds directory ids and the address of the leader, and version 2 the pre-vote.

use ottla_protocol::messages::vote_request::VoteRequest;
use ottla_protocol::messages::vote_response::VoteResponse;

use crate::api::RequestContext;

const ENDPOINTS_SINCE: i16 = 1;

pub async fn handle(ctx: RequestContext, request: VoteRequest) -> VoteResponse {
    let mut response = ctx.broker.quorum().vote(request).await;
    if ctx.version < ENDPOINTS_SINCE {
        response.node_endpoints.clear();
    }
    response
}
