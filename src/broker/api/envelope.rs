//! Envelope (key 58), version 0: a broker forwards the request of a client to the active controller (KIP-590).
//!
//! The envelope contains a whole request with its header; the response contains a whole response. It names the
//! client's principal and address, so the controller decides as if the client had asked it.

use std::sync::Arc;

use ottla_client::envelope::{Caller, LENGTH_BYTES};
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::frame::RequestFrame;
use ottla_protocol::messages::envelope_request::EnvelopeRequest;
use ottla_protocol::messages::envelope_response::EnvelopeResponse;

use crate::api::{ReceivedRequest, RequestContext, RequestError, Response, Stage, table};

/// What brokers forward. Nothing else may be sent in the name of another principal.
const FORWARDED: &[ApiKey] = &[
    ApiKey::AddRaftVoter,
    ApiKey::AllocateProducerIds,
    ApiKey::AlterClientQuotas,
    ApiKey::AlterConfigs,
    ApiKey::AlterPartitionReassignments,
    ApiKey::AlterUserScramCredentials,
    ApiKey::CreateAcls,
    ApiKey::CreateDelegationToken,
    ApiKey::CreatePartitions,
    ApiKey::CreateTopics,
    ApiKey::DeleteAcls,
    ApiKey::DeleteTopics,
    ApiKey::DescribeQuorum,
    ApiKey::ElectLeaders,
    ApiKey::ExpireDelegationToken,
    ApiKey::IncrementalAlterConfigs,
    ApiKey::ListPartitionReassignments,
    ApiKey::RemoveRaftVoter,
    ApiKey::RenewDelegationToken,
    ApiKey::UnregisterBroker,
    ApiKey::UnregisterController,
    ApiKey::UpdateFeatures,
];

pub async fn handle(ctx: RequestContext, request: EnvelopeRequest) -> EnvelopeResponse {
    let failed = |error: ErrorCode| EnvelopeResponse {
        error_code: error.code(),
        ..EnvelopeResponse::default()
    };
    if !ctx.broker.quorum().is_leader() {
        return failed(ErrorCode::NotController);
    }
    let Ok(frame) = RequestFrame::decode(request.request_data.clone()) else {
        return failed(ErrorCode::InvalidRequest);
    };
    if !FORWARDED.contains(&frame.api) {
        return failed(ErrorCode::InvalidRequest);
    }
    let (version, client_id) = (frame.version, frame.client_id.clone());
    let forwarded_for = match Caller::of_envelope(&request, client_id.clone()) {
        Ok(caller) => Some(Arc::new(caller)),
        Err(error) => return failed(error),
    };
    let ctx = RequestContext { version, client_id, forwarded_for, ..ctx };
    let mut stage = table::dispatch(ReceivedRequest { ctx, frame });
    std::future::poll_fn(|cx| stage.poll_answered(cx)).await;
    match stage {
        Stage::Answered(Response::Send(response)) if response.file_slices.is_empty() => {
            let frame = response.encoded.to_bytes();
            let response_data = Some(frame.slice(LENGTH_BYTES..));
            EnvelopeResponse { response_data, error_code: ErrorCode::None.code() }
        }
        Stage::Answered(Response::Close(RequestError::NotController)) => {
            failed(ErrorCode::NotController)
        }
        Stage::Answered(Response::Close(_)) => failed(ErrorCode::UnsupportedVersion),
        _ => failed(ErrorCode::InvalidRequest),
    }
}
