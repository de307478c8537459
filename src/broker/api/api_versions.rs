//! ApiVersions (key 18), versions 0 to 5: the APIs and versions of this listener. Clients send this request
//! first.
//!
//!    3  the client names its software; flexible request, but the oldest response header
//!    4  features whose minimum is 0 are listed too
//!    5  the client may say which cluster and node it expects (KIP-1242)
//!
//! A request of an unknown version is answered in version 0, with the versions of this API (KIP-511).

use ottla_controller::features::{FEATURES, KRAFT_VERSION};
use ottla_metadata::image::MetadataImage;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::api_versions_request::ApiVersionsRequest;
use ottla_protocol::messages::api_versions_response::{
    ApiVersion, ApiVersionsResponse, FinalizedFeatureKey, SupportedFeatureKey,
};
use ottla_protocol::wire::Text;

use super::table::{APIS, Api};
use super::{ReceivedRequest, RequestContext, ResponseEncoder, Stage};

const VERSION_MAX: i16 = 5;
/// What a connection keeps of the name of its client's software, and of the version.
const SOFTWARE_BYTES_MAX: usize = 256;

pub(super) fn handle(request: ReceivedRequest) -> Stage {
    let (api, correlation_id) = (request.frame.api, request.frame.correlation_id);
    if !(0..=VERSION_MAX).contains(&request.frame.version) {
        let own = APIS.iter().filter(|api| api.key == ApiKey::ApiVersions);
        let response = ApiVersionsResponse {
            error_code: ErrorCode::UnsupportedVersion.code(),
            api_keys: api_keys(own),
            ..ApiVersionsResponse::default()
        };
        let encoder = ResponseEncoder::new(api, 0, correlation_id);
        return Stage::Answered(encoder.encode(&response, Vec::new()));
    }
    Stage::Submitted(Box::pin(request.serve(respond)))
}

async fn respond(ctx: RequestContext, request: ApiVersionsRequest) -> ApiVersionsResponse {
    if let Err(error) = validate_client(&ctx, &request) {
        let error_code = error.code();
        return ApiVersionsResponse { error_code, ..ApiVersionsResponse::default() };
    }
    if ctx.version >= 3 {
        // Copies, because a text of the request would keep its whole frame. Both are ASCII.
        let kept = |text: &str| Text::new(&text[..text.len().min(SOFTWARE_BYTES_MAX)]);
        let software =
            (kept(&request.client_software_name), kept(&request.client_software_version));
        // If a client sends this twice, the first name stays.
        let _ = ctx.client.software.set(software);
        ctx.client
            .record
            .on_software(&request.client_software_name, &request.client_software_version);
    }
    let image = ctx.broker.image();
    ApiVersionsResponse {
        api_keys: api_keys(Api::served_to(ctx.client.listener.role)),
        supported_features: supported(ctx.version),
        finalized_features_epoch: image.provenance.end.0 - 1,
        finalized_features: finalized(&image, ctx.broker.quorum().kraft_level()),
        ..ApiVersionsResponse::default()
    }
}

fn validate_client(ctx: &RequestContext, request: &ApiVersionsRequest) -> Result<(), ErrorCode> {
    let (name, version) = (&request.client_software_name, &request.client_software_version);
    if ctx.version >= 3 && !(is_valid_software(name) && is_valid_software(version)) {
        return Err(ErrorCode::InvalidRequest);
    }
    match (&request.cluster_id, request.node_id) {
        (None, -1) => Ok(()),
        (None, _) | (Some(_), -1) => Err(ErrorCode::InvalidRequest),
        (Some(cluster), node) => {
            let ours = **cluster == *ctx.broker.cluster_id() && node == ctx.broker.node().0;
            if ours { Ok(()) } else { Err(ErrorCode::RebootstrapRequired) }
        }
    }
}

/// Letters and digits, with `-` and `.` between them.
fn is_valid_software(text: &str) -> bool {
    let ends = |end: Option<u8>| end.is_some_and(|byte| byte.is_ascii_alphanumeric());
    let inner = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'.';
    ends(text.bytes().next()) && ends(text.bytes().last()) && text.bytes().all(inner)
}

fn api_keys<'a>(apis: impl IntoIterator<Item = &'a Api>) -> Vec<ApiVersion> {
    let row = |api: &Api| ApiVersion {
        api_key: api.key.code(),
        min_version: *api.versions.start(),
        max_version: *api.versions.end(),
    };
    apis.into_iter().map(row).collect()
}

/// Clients below version 4 take a minimum of 0 for an error (KAFKA-17011).
fn supported(version: i16) -> Vec<SupportedFeatureKey> {
    let shown = FEATURES.iter().filter(|feature| version >= 4 || feature.range.min > 0);
    let shown = shown.map(|feature| SupportedFeatureKey {
        name: Text::new(feature.name),
        min_version: feature.range.min,
        max_version: feature.range.max,
    });
    shown.collect()
}

/// kraft.version is in the quorum's own records, not in the image. Level 0 is left out.
fn finalized(image: &MetadataImage, kraft_version: i16) -> Vec<FinalizedFeatureKey> {
    let features = image.features.iter().map(|(name, &level)| (&**name, level));
    let quorum = (kraft_version > 0).then_some((KRAFT_VERSION, kraft_version));
    let finalized = features.chain(quorum).map(|(name, level)| FinalizedFeatureKey {
        name: Text::new(name),
        max_version_level: level,
        min_version_level: level,
    });
    finalized.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn software_names_follow_the_pattern_of_kip_511() {
        for good in ["a", "apache-kafka-java", "4.4.0", "librdkafka", "1"] {
            assert!(is_valid_software(good), "{good}");
        }
        for bad in ["", "-a", "a-", ".a", "a b", "ä", "a_b"] {
            assert!(!is_valid_software(bad), "{bad}");
        }
    }
}
