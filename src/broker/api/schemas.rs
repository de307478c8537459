//! The schema registry on a Kafka connection, for the command line. A call has the rights of the connection.

use crate::api::RequestContext;
use crate::coordination::schemas::User;
use crate::protocol::error::ErrorCode;
use crate::protocol::messages::envelope_response::EnvelopeResponse;
use crate::schema::rest::Call;

/// As on the registry's own listener.
const CALL_BYTES_MAX: usize = 2 << 20;

pub(super) async fn serve(ctx: &RequestContext, call: &[u8]) -> EnvelopeResponse {
    let refused =
        |code: ErrorCode| EnvelopeResponse { response_data: None, error_code: code.code() };
    if call.len() > CALL_BYTES_MAX {
        return refused(ErrorCode::MessageTooLarge);
    }
    let Ok(call) = postcard::from_bytes::<Call>(call) else {
        return refused(ErrorCode::InvalidRequest);
    };

    let user = User { principal: ctx.client.principal().clone(), host: ctx.client.peer.ip() };
    let reply = Box::pin(ctx.broker.schemas().serve(&user, &call)).await;
    let bytes = postcard::to_extend(&reply, Vec::new()).expect("a vector takes all");
    EnvelopeResponse { response_data: Some(bytes.into()), error_code: 0 }
}
