//! PushTelemetry (key 72), version 0: the metrics of a client, in the format of OpenTelemetry (KIP-714).

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::push_telemetry_request::PushTelemetryRequest;
use ottla_protocol::messages::push_telemetry_response::PushTelemetryResponse;

use super::{RequestContext, get_telemetry_subscriptions};
use crate::clients::telemetry::Push;
use crate::to_code::ToCode;

pub async fn handle(ctx: RequestContext, request: PushTelemetryRequest) -> PushTelemetryResponse {
    let response =
        |code: ErrorCode| PushTelemetryResponse { throttle_time_ms: 0, error_code: code.code() };
    // Kafka reserves these two ids.
    if u128::from_be_bytes(request.client_instance_id.0) <= 1 {
        return response(ErrorCode::InvalidRequest);
    }
    let broker = &ctx.broker;
    let client = get_telemetry_subscriptions::client(&ctx, request.client_instance_id);
    let push = Push {
        subscription_id: request.subscription_id,
        is_last: request.terminating,
        codec: request.compression_type,
        data: &request.metrics,
        bytes_max: broker.settings().config.telemetry_max_bytes as usize,
    };
    match broker.telemetry().push(&broker.image(), &client, &push, broker.env().clock().now()) {
        Ok(()) => response(ErrorCode::None),
        Err(error) => response(error.to_code()),
    }
}
