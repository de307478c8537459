//! Serves the calls of `client/store`, on every listener of a broker.

use crate::api::Stage;
use crate::api::private_table::PrivateCall;

pub(super) fn backup_now(call: PrivateCall) -> Stage {
    Stage::Submitted(Box::pin(async move {
        let outcome = call.ctx.broker.backup().request_point().await;
        let bytes = postcard::to_vec(&outcome).expect("a vector takes all");
        call.respond(Ok(bytes.into()))
    }))
}
