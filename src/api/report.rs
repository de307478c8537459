//! Serves the report of a broker's own trouble, which `admin/health` asks for as an option.

use crate::admin::health::trouble::{REPORT_KEY, Report};
use crate::api::RequestContext;
use crate::broker::trouble;
use crate::env::Env;
use crate::metadata::authorizer::Access;
use crate::protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResponse, DescribeConfigsResult,
};
use crate::protocol::wire::Text;
use crate::security::acl::Operation;

const HIDDEN: &str = "(hidden without DescribeConfigs on the cluster)";

/// Needs Describe on the cluster, as the rest of a health check.
pub(super) async fn serve<E: Env>(
    ctx: &RequestContext<E>,
    access: Access,
) -> DescribeConfigsResponse {
    let mut result = DescribeConfigsResult::default();
    match access.check_cluster(Operation::Describe) {
        Ok(()) => {
            let mut report = trouble::report(&ctx.broker).await;
            let image = ctx.broker.image();
            report.hides_topics = image
                .topics
                .values()
                .any(|topic| !access.allows_topic(Operation::Describe, &topic.name));
            if !access.allows_cluster(Operation::DescribeConfigs) {
                hide_details(&mut report);
            }

            let text = serde_json::to_string(&report).expect("a report has text keys");
            result.configs.push(DescribeConfigsResourceResult {
                name: Text::from(REPORT_KEY),
                value: Some(Text::from(text)),
                ..DescribeConfigsResourceResult::default()
            });
        }
        Err(code) => result.error_code = code.code(),
    }
    DescribeConfigsResponse { results: vec![result], ..DescribeConfigsResponse::default() }
}

/// They name URLs and listeners.
fn hide_details(report: &mut Report) {
    for trouble in &mut report.troubles {
        trouble.detail = format!("{} {HIDDEN}", trouble.kind.name());
    }
    if !std::mem::take(&mut report.needed_stores).is_empty() {
        report.needed_stores.insert(HIDDEN.to_owned());
    }
}
