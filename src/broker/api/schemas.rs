//! The schema registry on a Kafka connection, for the command line. A call has the rights of the connection.

use bytes::Bytes;
use ottla_protocol::error::ErrorCode;
use ottla_schema::rest::Call;

use crate::api::private_table::PrivateCall;
use crate::api::{RequestContext, Stage};
use crate::coordination::schemas::User;

/// As on the registry's own listener.
const CALL_BYTES_MAX: usize = 2 << 20;

pub(super) fn handle(call: PrivateCall) -> Stage {
    Stage::Submitting(Box::pin(async move {
        Stage::Answered(call.respond(serve(&call.ctx, &call.body).await))
    }))
}

async fn serve(ctx: &RequestContext, call: &[u8]) -> Result<Bytes, ErrorCode> {
    if call.len() > CALL_BYTES_MAX {
        return Err(ErrorCode::MessageTooLarge);
    }
    let call: Call = postcard::from_bytes(call).map_err(|_| ErrorCode::InvalidRequest)?;

    let user = User { principal: ctx.client.principal().clone(), host: ctx.client.peer.ip() };
    let reply = Box::pin(ctx.broker.schemas().serve(&user, &call)).await;
    Ok(postcard::to_vec(&reply).expect("a vector takes all").into())
}
