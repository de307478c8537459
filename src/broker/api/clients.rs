//! The clients of this broker, for `ottla client list` and the console (`admin/clients/report`).
//!
//! The sender needs Describe on the cluster, and gets only the topics that it may describe.

use bytes::Bytes;
use ottla_admin::clients::report::Query;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_metadata::authorizer::Access;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_security::acl::{Operation, ResourceType};

use super::private_table::PrivateCall;
use super::{RequestContext, Stage};
use crate::Broker;
use crate::clients::activity::Refusal;
use crate::peers::turns::Turns;

/// The error that a response has for a topic, or for one of its partitions.
pub(super) struct TopicError<'a> {
    pub topic: &'a str,
    pub partition: Option<i32>,
    pub code: ErrorCode,
    pub message: Option<&'a str>,
}

pub(super) fn handle(call: PrivateCall) -> Stage {
    Stage::Submitted(Box::pin(async move {
        let RequestContext { broker, client, .. } = &call.ctx;
        let access = call.ctx.access(ApiKey::Envelope);
        let budget = &broker.clients().reports;
        let turns = Turns { env: broker.env(), budget, spender: client.spender() };

        let own = broker.clone();
        let query = call.body.clone();
        let report = turns.run(move || serve(&own, &access, &query)).await;
        call.respond(report)
    }))
}

/// Whether an operator should see this error as a client's last refusal.
pub(super) fn is_refusal(code: ErrorCode) -> bool {
    !matches!(
        code,
        ErrorCode::None
            // These are part of a move of a leader or the end of a transaction. Clients retry.
            | ErrorCode::NotLeaderOrFollower
            | ErrorCode::FencedLeaderEpoch
            | ErrorCode::UnknownLeaderEpoch
            | ErrorCode::ConcurrentTransactions
            // The authorizer has noted these already, with the right that is missing.
            | ErrorCode::TopicAuthorizationFailed
            | ErrorCode::TransactionalIdAuthorizationFailed
    )
}

impl RequestContext {
    /// Notes the error as the last refusal of the client. An unknown id has an empty `topic`.
    #[cold]
    pub(super) fn on_refused(&self, api: ApiKey, error: TopicError<'_>) {
        let now = self.broker.env().clock().now();
        let mut refusal = Refusal::new(api.name(), error.code, now).because(error.message);
        if !error.topic.is_empty() {
            refusal = refusal.on(ResourceType::Topic, error.topic, error.partition);
        }
        self.client.record.on_refused(refusal);
    }
}

fn serve(broker: &Broker, access: &Access, query: &[u8]) -> Result<Bytes, ErrorCode> {
    let query: Query = postcard::from_bytes(query).map_err(|_| ErrorCode::InvalidRequest)?;
    query.topics.iter().try_for_each(|topic| access.check_topic(Operation::Describe, topic))?;

    let image = broker.image();
    let now = broker.env().clock().now();
    let mut report = broker.clients().report(&image, access, now);
    report.has_queried_topic = query.topics.iter().any(|topic| image.topic(topic).is_some());

    let settings = broker.settings();
    let listeners = settings.config.listeners.iter().filter_map(|url| url.split_once("://"));
    report.listeners = listeners.map(|(name, _)| name.to_owned()).collect();

    Ok(postcard::to_vec(&report).expect("a vector takes all").into())
}
