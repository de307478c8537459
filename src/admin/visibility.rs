//! Finds out whether the user sees every topic. Brokers leave out what the user may not describe,
//! without an error, so a check of "all topics" would pass over them.

use std::time::Duration;

use ottla_protocol::error::ErrorCode;

use super::health::reports;
use super::{Admin, Error, cluster, only};

/// No rule names this topic, so only a user who may describe all topics learns that it does not
/// exist.
pub const ANY_TOPIC: &str = "-any-topic-";
/// The broker that is asked may be down and not fenced yet.
const REPORT_WAIT_MAX: Duration = Duration::from_secs(2);

/// Fails if topics are hidden from the user, or may be. `advice` says how to check fewer topics.
pub async fn check_sees_all_topics(admin: &Admin, advice: &str) -> Result<(), Error> {
    let probe = cluster::metadata(admin, Some(&[ANY_TOPIC.to_owned()])).await?;
    let is_restricted =
        only(probe.topics)?.error_code == ErrorCode::TopicAuthorizationFailed.code();

    // A report is exact: it knows of rules that deny, and of a user who sees all that exists.
    let first_broker = Vec::from_iter(probe.brokers.first().map(|broker| broker.node_id));
    let reports = reports(&admin.within(REPORT_WAIT_MAX), &first_broker).await;
    let report = reports.into_values().flatten().flatten().next();

    if report.map_or(is_restricted, |report| report.hides_topics) {
        let line = format!("a check of all topics needs Describe on all of them. {advice}");
        return Err(Error::NotAllowed(line));
    }
    Ok(())
}
