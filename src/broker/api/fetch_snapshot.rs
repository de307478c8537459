//! FetchSnapshot (key 59), versions 0 to 1: a part of a snapshot of the metadata log (KIP-630).
//!
//!    1  directory ids, and where the leader listens

use ottla_protocol::api::ApiKey;
use ottla_protocol::messages::fetch_snapshot_request::FetchSnapshotRequest;

use super::refusals::Refusable;
use super::{FileSlice, ReceivedRequest, Response, Stage};

pub(super) fn handle(request: ReceivedRequest) -> Stage {
    Stage::Submitted(Box::pin(respond(request)))
}

async fn respond(request: ReceivedRequest) -> Response {
    let (ctx, request, encoder) = match request.decode::<FetchSnapshotRequest>() {
        Ok(decoded) => decoded,
        Err(error) => return Response::Close(error),
    };
    if let Err(code) = ctx.check_whole(ApiKey::FetchSnapshot) {
        return encoder.encode(&request.refused(code), Vec::new());
    }
    let (response, slice) = ctx.broker.quorum().send_snapshot(request).await;
    encoder.encode(&response, slice.map(FileSlice::from).into_iter().collect())
}
