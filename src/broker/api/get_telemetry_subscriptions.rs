//! GetTelemetrySubscriptions (key 71), version 0: which of its metrics a client should push, and how often
//! (KIP-714). A client that has no instance id yet gets one.

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::Uuid;
use ottla_protocol::messages::get_telemetry_subscriptions_request::GetTelemetrySubscriptionsRequest;
use ottla_protocol::messages::get_telemetry_subscriptions_response::GetTelemetrySubscriptionsResponse;
use ottla_protocol::records::compression::Codec;
use ottla_protocol::wire::Text;

use super::RequestContext;
use crate::clients::telemetry::subscriptions::TelemetryClient;
use crate::to_code::ToCode;

/// A client takes the first one that it has.
const CODECS: [Codec; 4] = [Codec::Zstd, Codec::Lz4, Codec::Gzip, Codec::Snappy];

pub async fn handle(
    ctx: RequestContext,
    request: GetTelemetrySubscriptionsRequest,
) -> GetTelemetrySubscriptionsResponse {
    let (broker, env) = (&ctx.broker, ctx.broker.env());
    let client_instance_id = match request.client_instance_id {
        Uuid::ZERO => Uuid::random(|| env.random_u64()),
        id => id,
    };
    let client = client(&ctx, client_instance_id);
    match broker.telemetry().subscribe(&broker.image(), &client, env.clock().now()) {
        Ok(subscription) => GetTelemetrySubscriptionsResponse {
            client_instance_id,
            subscription_id: subscription.id,
            accepted_compression_types: CODECS.map(|codec| codec.id() as i8).to_vec(),
            push_interval_ms: subscription.interval.as_millis() as i32,
            telemetry_max_bytes: broker.settings().config.telemetry_max_bytes,
            delta_temporality: true,
            requested_metrics: subscription.prefixes.iter().map(|it| Text::new(it)).collect(),
            ..GetTelemetrySubscriptionsResponse::default()
        },
        Err(error) => GetTelemetrySubscriptionsResponse {
            error_code: error.to_code().code(),
            ..GetTelemetrySubscriptionsResponse::default()
        },
    }
}

pub(super) fn client(ctx: &RequestContext, instance_id: Uuid) -> TelemetryClient<'_> {
    let software = ctx.client.software.get().map(|(name, version)| (&**name, &**version));
    let (software_name, software_version) = software.unwrap_or(("unknown", "unknown"));
    TelemetryClient {
        instance_id,
        user: ctx.client.principal().name(),
        client_id: ctx.client_id.as_deref().unwrap_or_default(),
        software_name,
        software_version,
        peer: ctx.client.peer,
    }
}
