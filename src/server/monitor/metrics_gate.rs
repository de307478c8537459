//! Decides who gets `/metrics`, which name topics, groups and users.
//!
//! **Invariant.** On a node with logins, no name leaves without one. While the node starts it knows
//! no accounts, and answers with the series that name nothing.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use hyper::StatusCode;
use ottla_base::metrics::exposition::CONTENT_TYPE;
use ottla_security::acl::Operation;
use ottla_security::principal::Principal;

use super::console::NodeBackend;
use super::scrape::Scraper;
use crate::console::guard::Guard;
use crate::http::message::{Body, Request, Response, response, text};
use crate::login::header_logins::{self, HeaderLogins, NotAdmitted};

pub(crate) struct MetricsGate {
    guard: Guard,
    scraper: Arc<Scraper>,
    logins: HeaderLogins,
    /// Set when the node serves.
    backend: OnceLock<Arc<NodeBackend>>,
}

#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error(transparent)]
    NotAdmitted(#[from] NotAdmitted),
    #[error("without a login the metrics are not given to this host name: add it to console.hosts")]
    ForeignHost,
    #[error(
        "this user may not read the metrics: add it to metrics.readers, or allow it Describe on the cluster"
    )]
    NotAllowed,
}

impl MetricsGate {
    pub fn new(guard: Guard, scraper: Arc<Scraper>) -> MetricsGate {
        MetricsGate { guard, scraper, logins: HeaderLogins::new(), backend: OnceLock::new() }
    }

    pub fn on_ready(&self, backend: Arc<NodeBackend>) {
        self.backend.get_or_init(|| backend);
    }

    pub async fn respond(self: Arc<Self>, request: Request) -> Response {
        if let Some(refusal) = request.refuse_unless_get() {
            return refusal;
        }

        let metrics = match self.backend.get() {
            None => Bytes::from(self.scraper.without_names()),
            Some(backend) => match self.admit(backend, &request).await {
                Ok(()) => self.scraper.clone().bytes().await,
                Err(refusal) => return refusal.into_response(),
            },
        };
        response(StatusCode::OK, CONTENT_TYPE, Body::full(metrics))
    }

    async fn admit(&self, backend: &NodeBackend, request: &Request) -> Result<(), Refusal> {
        let broker = backend.broker();
        let readers = broker.settings().config.metrics_readers.clone();
        let is_listed = |user: &Principal| {
            readers.as_ref().is_some_and(|readers| readers.0.contains(&user.to_string()))
        };

        // Without logins the gate would ask for TLS and for the address of a Kafka listener, which
        // protect records. Prometheus needs neither.
        let gate = backend.gate();
        let user = if gate.needs_login && !is_listed(&Principal::anonymous()) {
            self.logins.admit(backend, &gate, request).await?
        } else if self.guard.may_be_from_web_page(request) {
            return Err(Refusal::ForeignHost);
        } else {
            Principal::anonymous()
        };

        let access = broker.access(&user, request.peer.ip(), "Metrics");
        let is_allowed = is_listed(&user) || access.check_cluster(Operation::Describe).is_ok();
        is_allowed.then_some(()).ok_or(Refusal::NotAllowed)
    }
}

impl Refusal {
    fn into_response(self) -> Response {
        let status = match self {
            Refusal::NotAdmitted(NotAdmitted::Busy) => StatusCode::TOO_MANY_REQUESTS,
            Refusal::NotAdmitted(_) => StatusCode::UNAUTHORIZED,
            Refusal::ForeignHost | Refusal::NotAllowed => StatusCode::FORBIDDEN,
        };

        let mut response = text(status, &self.to_string());
        if status == StatusCode::UNAUTHORIZED {
            header_logins::ask_for_login(&mut response);
        }
        response
    }
}
