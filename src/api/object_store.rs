//! Serves the calls of `client/store`, on every listener of a broker.

use crate::api::RequestContext;
use crate::client::store::Finding;
use crate::env::Env;
use crate::metadata::authorizer::Access;
use crate::protocol::api::ApiKey;
use crate::protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResponse, DescribeConfigsResult,
};
use crate::protocol::messages::envelope_response::EnvelopeResponse;
use crate::protocol::wire::Text;
use crate::security::acl::Operation;

/// Needs Describe on the cluster, as the rest of a health check. The lines name URLs, so they need DescribeConfigs.
pub(super) async fn status<E: Env>(
    ctx: &RequestContext<E>,
    access: Access,
) -> DescribeConfigsResponse {
    let mut result = DescribeConfigsResult::default();
    match access.check_cluster(Operation::Describe) {
        Ok(()) => {
            let findings = ctx.broker.tiering().findings().await;
            let entry = |(finding, line): (Finding, String)| DescribeConfigsResourceResult {
                name: Text::new(finding.name()),
                value: access.allows_cluster(Operation::DescribeConfigs).then(|| Text::from(line)),
                ..DescribeConfigsResourceResult::default()
            };
            result.configs = findings.into_iter().map(entry).collect();
        }
        Err(code) => result.error_code = code.code(),
    }
    DescribeConfigsResponse { results: vec![result], ..DescribeConfigsResponse::default() }
}

/// Needs Alter on the cluster.
pub(super) async fn backup_now<E: Env>(ctx: &RequestContext<E>) -> EnvelopeResponse {
    if let Err(code) = ctx.access(ApiKey::Envelope).check_cluster(Operation::Alter) {
        return EnvelopeResponse { response_data: None, error_code: code.code() };
    }

    let outcome = ctx.broker.backup().request_point().await;
    let bytes = postcard::to_extend(&outcome, Vec::new()).expect("a vector takes all");
    EnvelopeResponse { response_data: Some(bytes.into()), error_code: 0 }
}
