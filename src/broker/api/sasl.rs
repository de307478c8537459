//! SaslHandshake (key 17) and SaslAuthenticate (key 36) where no login is due: after one, or on a listener without
//! SASL. The connection stays open. `server/login` serves them while a peer logs in.

use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::frame::RequestFrame;
use ottla_protocol::messages::api_versions_response::ApiVersionsResponse;
use ottla_protocol::messages::metadata_request::MetadataRequest;
use ottla_protocol::messages::metadata_response::{MetadataResponse, MetadataResponseTopic};
use ottla_protocol::messages::sasl_authenticate_request::SaslAuthenticateRequest;
use ottla_protocol::messages::sasl_authenticate_response::SaslAuthenticateResponse;
use ottla_protocol::messages::sasl_handshake_request::SaslHandshakeRequest;
use ottla_protocol::messages::sasl_handshake_response::SaslHandshakeResponse;
use ottla_protocol::wire::Text;

use crate::api::{EncodedResponse, RequestContext, Response, ResponseEncoder};

/// The response to a request that comes between a handshake and the end of its login, for the APIs that clients send
/// by mistake there.
pub(super) fn refuse(frame: RequestFrame) -> Option<EncodedResponse> {
    let RequestFrame { api, version, correlation_id, .. } = frame;
    let (encoder, error_code) =
        (ResponseEncoder::new(api, version, correlation_id), ErrorCode::IllegalSaslState.code());
    let response = match api {
        _ if !api.stable_versions().contains(&version) => return None,
        ApiKey::ApiVersions => {
            encoder.encode(&ApiVersionsResponse { error_code, ..Default::default() }, Vec::new())
        }
        ApiKey::SaslHandshake => encoder
            .encode(&SaslHandshakeResponse { error_code, mechanisms: Vec::new() }, Vec::new()),
        ApiKey::Metadata => {
            let topics =
                frame.body::<MetadataRequest>().ok()?.topics.into_iter().flatten().map(|it| {
                    let name = Some(it.name.unwrap_or_default());
                    MetadataResponseTopic {
                        error_code,
                        name,
                        topic_id: it.topic_id,
                        ..Default::default()
                    }
                });
            encoder.encode(
                &MetadataResponse { error_code, topics: topics.collect(), ..Default::default() },
                Vec::new(),
            )
        }
        _ => return None,
    };
    match response {
        Response::Send(response) => Some(response),
        Response::NoOp | Response::Close(_) => None,
    }
}

pub async fn handshake(_: RequestContext, _: SaslHandshakeRequest) -> SaslHandshakeResponse {
    SaslHandshakeResponse { error_code: ErrorCode::IllegalSaslState.code(), mechanisms: Vec::new() }
}

pub async fn authenticate(
    _: RequestContext,
    _: SaslAuthenticateRequest,
) -> SaslAuthenticateResponse {
    let message = "SaslAuthenticate request received after successful authentication";
    SaslAuthenticateResponse {
        error_code: ErrorCode::IllegalSaslState.code(),
        error_message: Some(Text::from(message)),
        ..SaslAuthenticateResponse::default()
    }
}
