//! Serves the calls of `client/store`, on every listener of a broker.

use crate::api::RequestContext;
use crate::protocol::api::ApiKey;
use crate::protocol::messages::envelope_response::EnvelopeResponse;
use crate::security::acl::Operation;

/// Needs Alter on the cluster.
pub(super) async fn backup_now(ctx: &RequestContext) -> EnvelopeResponse {
    if let Err(code) = ctx.access(ApiKey::Envelope).check_cluster(Operation::Alter) {
        return EnvelopeResponse { response_data: None, error_code: code.code() };
    }

    let outcome = ctx.broker.backup().request_point().await;
    let bytes = postcard::to_extend(&outcome, Vec::new()).expect("a vector takes all");
    EnvelopeResponse { response_data: Some(bytes.into()), error_code: 0 }
}
